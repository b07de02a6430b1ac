//! Stops a server, damages any one of its files, and lets the servers start in any order.

use zkd_proto::ids::ServerId;
use zkd_proto::prng::Prng;
use zkd_replication::storage::faulty_disk::{FaultyDisk, FileDamage};
use zkd_replication::storage::{Dir, Disk};

use crate::lifecycle::Expectation;
use crate::world::{Event, World};

impl World {
    /// Sometimes copies the files of the corruptible server, as the source of older copies.
    pub(crate) fn remember_files(&mut self, id: ServerId) {
        if self.profile.corruptible != Some(id) || !self.prng.one_in(4) {
            return;
        }

        let server = self.server(id);
        server.earlier_files = [&server.disk, &server.data_dir].map(|disk| {
            let copy = FaultyDisk::default();
            copy.copy_files(disk, |_| true);
            copy
        });
    }

    /// Schedules damage for the moments after a learner synchronization, in which a snapshot may be
    /// the only file that has the history.
    pub(crate) fn maybe_damage_after_sync(&mut self, id: ServerId) {
        if self.profile.corruptible == Some(id) && self.prng.one_in(6) {
            let delay_us = self.prng.below(30_000);
            self.schedule(delay_us, Event::DamageFile(id));
        }
    }

    /// Stops or kills a server, and damages one of its files.
    pub(crate) fn damage_one_file(&mut self, id: ServerId) {
        let mut prng = self.prng.fork();
        let is_standalone = self.profile.is_standalone;
        let server = self.server(id);
        let Some(process) = &server.process else {
            return;
        };
        // A failed disk is a second fault, and writes that are not durable yet may be lost anyway.
        if !process.batches_awaiting_fsync.is_empty()
            || server.lost_its_data
            || server.disk.has_pending_fault()
        {
            return;
        }

        let logged = process.worker.storage().last_logged_zxid();
        let stopped_at = prng.one_in(2).then(|| self.stop(id)).flatten();
        self.kill(id);

        let server = self.server(id);
        if is_standalone {
            let copy = server.undamaged_files.insert(FaultyDisk::default());
            copy.copy_files(&server.disk, |_| true);
        }

        // A file of `version-2`, or rarely one of `dataDir`.
        let index = usize::from(prng.one_in(20));
        let disk = [&server.disk, &server.data_dir][index];
        let Some((dir, name)) = draw_file(disk, &mut prng) else {
            return;
        };
        let damage = *prng.pick(&FileDamage::ALL);
        if !disk.damage_file(
            (dir, &name),
            damage,
            &server.earlier_files[index],
            &mut prng,
        ) {
            return;
        }

        server.has_unreported_corruption = true;
        server.expectation = Some(Expectation::AtLeast(stopped_at.unwrap_or(logged)));
        self.checks.coverage.damaged_files += 1;
        self.trace(format_args!("n{id}: {damage:?} in {name}"));

        // Each of the others restarts at a random time, so the damaged server may meet a lagging one
        // first.
        if prng.one_in(2) {
            let others: Vec<_> = self.profile.servers().collect();
            others.into_iter().for_each(|other| self.kill(other));
        }
    }
}

/// Draws a kind of file, and then a file of that kind: the newest one in half of the cases.
fn draw_file(disk: &FaultyDisk, prng: &mut Prng) -> Option<(Dir, String)> {
    let mut files = Vec::new();
    for dir in [Dir::Snap, Dir::Log] {
        files.extend(disk.list(dir).ok()?.into_iter().map(|name| (dir, name)));
    }
    if files.is_empty() {
        return None;
    }

    let kind_of = |name: &str| name.split('.').next().unwrap_or(name).to_owned();
    let kind = kind_of(&prng.pick(&files).1);
    files.retain(|(_, name)| kind_of(name) == kind);

    match prng.one_in(2) {
        true => files.into_iter().max_by_key(|(_, name)| name.len()),
        false => Some(prng.pick(&files).clone()),
    }
}
