//! Injects faults into a server's data: purges, bit flips, lost files and a diverged tree. Also
//! simulates the operator who repairs a corrupt database.

use zkd_proto::ids::{Epoch, ServerId, SessionId, Xid};
use zkd_proto::prng::Prng;
use zkd_proto::record::data::Acl;
use zkd_proto::record::opcode::OpCode;
use zkd_proto::record::txn::{CreateTxn, Txn, TxnHeader, TxnRecord};
use zkd_replication::storage::faulty_disk::FaultyDisk;
use zkd_replication::storage::{self, Dir, Disk};
use zkd_state::pipeline::Delivery;

use crate::lifecycle::Expectation;
use crate::profile::LogPlace;
use crate::server::SimServer;
use crate::world::{Event, World};

/// Znode that is injected to make a server's tree diverge from the leader's.
pub(crate) const DIVERGENT_ZNODE: &str = "/strange";

impl World {
    /// Purges the snapshots and logs that recovery no longer needs.
    pub(crate) fn purge(&mut self, id: ServerId) {
        let Some(process) = &self.server(id).process else {
            return;
        };
        match storage::purge(process.worker.storage().disk(), storage::RETAIN_MIN) {
            Ok(removed) => self.checks.coverage.purged += removed.len() as u64,
            Err(error) => self.trace(format_args!("n{id} cannot purge: {error}")),
        }
    }

    /// Damages a server's files. The server is killed, except after a script's purge.
    pub(crate) fn damage_files(&mut self, id: ServerId) {
        let mut prng = self.prng.fork();
        let is_standalone = self.profile.is_standalone;
        let has_log_volume = self.profile.log_place != LogPlace::DataDir;
        let server = self.server(id);
        let Some(process) = &server.process else {
            return;
        };
        // Unsynced writes can legitimately be lost without the server noticing.
        if !process.batches_awaiting_fsync.is_empty() || server.lost_its_data {
            return;
        }

        let served = process.zk.tree().read().last_processed_zxid();
        let served =
            Some(served).filter(|served| process.zk.is_tree_committed() && served.counter() > 0);
        let disk = &server.disk;
        if is_standalone {
            let copy = server.undamaged_files.insert(FaultyDisk::default());
            copy.copy_files(disk, |_| true);
        }

        let damage = match prng.below(12) {
            0 | 1 if !is_standalone => return self.purge_by_script(id, prng.between(1, 3)),
            2 | 3 => remove_random_log(disk, &mut prng).map(|name| format!("{name} is gone")),
            4 => {
                disk.remove_files(|name| name.starts_with("log."));
                Some("all logs are gone".to_owned())
            }
            5 if has_log_volume => {
                disk.lose_directory(Dir::Log);
                Some("the log volume is gone".to_owned())
            }
            _ => (disk.flip_bits_in_txn_log(&mut prng)).map(|at| format!("bits flip in {at}")),
        };

        if let Some(damage) = damage {
            server.has_unreported_corruption = true;
            server.expectation = served.map(Expectation::AtLeast);
            self.trace(format_args!("n{id}: {damage}"));
            self.kill(id);
        }
    }

    /// Deletes all but the newest `count` logs and snapshots of a running server, as cron jobs for
    /// Apache ZooKeeper do.
    fn purge_by_script(&mut self, id: ServerId, count: u64) {
        let server = self.server(id);
        let logs = storage::log_names(&server.disk).unwrap_or_default();
        let snapshots = storage::snapshot_names(&server.disk).unwrap_or_default();
        let old_logs = logs.into_iter().rev().skip(count as usize);
        let old: Vec<_> = old_logs
            .chain(snapshots.into_iter().skip(count as usize))
            .collect();
        server
            .disk
            .remove_files(|name| old.iter().any(|it| it == name));
        server.has_unreported_corruption = true;
        self.trace(format_args!("n{id}: a script deletes {old:?}"));
    }

    /// Makes a follower's tree diverge, just before it applies a transaction with the leader's
    /// digest.
    pub(crate) fn diverge_tree(&mut self, id: ServerId) {
        let now = self.now_at(id);
        let server = self.server(id);
        let Some(process) = &server.process else {
            return;
        };

        let epoch = process.peer.epoch();
        let follows = process.zk.is_tree_committed()
            && process.peer.zab_leader().is_none()
            && epoch == process.zk.zkd_epoch()
            && epoch != server.diverged_epoch;
        if !std::mem::replace(&mut server.will_diverge, !follows) || !follows {
            return;
        }

        server.diverged_epoch = epoch;
        server.has_diverged = true;

        let last = process.zk.tree().read().last_processed_zxid();
        let record = TxnRecord {
            header: TxnHeader {
                client_id: SessionId::NONE,
                cxid: Xid(0),
                zxid: last,
                time: now.wall_ms,
                kind: OpCode::Create.code(),
            },
            txn: Txn::Create(CreateTxn {
                path: DIVERGENT_ZNODE.to_owned(),
                data: None,
                acl: Some(Acl::open()),
                ephemeral: false,
                parent_cversion: -1,
            }),
            digest: None,
        };
        process
            .zk
            .apply(&[Delivery::Txn((&record).into())], now)
            .expect("our own txns decode");
        self.checks.coverage.diverged += 1;
        self.trace(format_args!(
            "n{id} has a znode that no transaction created"
        ));

        if let (Some(late), Some(leader)) = (self.unstarted_late_server(), self.leader()) {
            let strike_us = self.prng.below(5_000);
            self.schedule(strike_us, Event::PowerCut(leader));
            let start_us = self.prng.between(1_000, 300_000);
            self.schedule(start_us, Event::Start(late));
        }
    }

    /// Returns the server that starts late, if it has not started yet.
    fn unstarted_late_server(&mut self) -> Option<ServerId> {
        let late = self.profile.late_starting_server?;
        (self.server(late).incarnation == 0).then_some(late)
    }

    /// While the late server has not started, returns the follower whose tree should diverge first.
    pub(crate) fn next_to_diverge(&mut self, leader: Option<ServerId>) -> Option<ServerId> {
        let (late, leader) = (self.unstarted_late_server()?, leader?);
        if self.profile.leader_wiped_during_late_sync {
            return None;
        }
        let chosen = |server: &SimServer| server.will_diverge || server.has_diverged;
        if self.servers.iter().any(chosen) {
            return None;
        }
        let voters = self.profile.view.members().voters();
        voters.into_iter().find(|id| ![late, leader].contains(id))
    }

    /// Handles a server that found its history corrupt at startup and will copy its leader's.
    /// Reports a violation if no fault explains that.
    pub(crate) fn on_corruption_detected(&mut self, id: ServerId, reason: &str) {
        self.trace(format_args!("n{id} does not trust its files: {reason}"));
        let server = self.server(id);
        if !server.has_unreported_corruption
            && !server.lost_its_data
            && server.diverged_epoch == Epoch(0)
        {
            self.checks.on_client_violation(crate::Violation {
                rule: "NeedlessDoubt",
                evidence: format!(
                    "server {id} reports corruption, but its files were not modified: {reason}"
                ),
            });
        }
        self.checks.coverage.damage_told += 1;
        let server = self.server(id);
        server.has_unreported_corruption = false;
        server.lost_its_data = true;
    }

    /// Handles a server that refuses its damaged files. The operator puts those of a standalone
    /// server back. A member keeps only its epoch files, and must copy a leader before it may vote.
    pub(crate) fn repair_refused_files(&mut self, id: ServerId, reason: &str) {
        self.trace(format_args!("n{id} refuses its damaged files: {reason}"));
        self.checks.coverage.damage_told += 1;
        let server = self.server(id);
        match server.undamaged_files.take() {
            Some(files) => {
                server.disk.copy_files(&files, |_| true);
                server.has_unreported_corruption = false;
            }
            None => self.remove_data(id),
        }
    }

    /// Cuts a host's power and restarts it without its database, possibly before the others notice.
    pub(crate) fn power_cut_and_lose_database(&mut self, id: ServerId) {
        if !self.is_up(id) || self.server(id).lost_its_data {
            return;
        }
        self.power_cut(id);
        self.trace(format_args!("n{id} has lost its database"));
        self.remove_data(id);
        let soon_us = self.prng.between(1_000, 500_000);
        self.schedule(soon_us, Event::Start(id));
    }

    /// Removes the logs and snapshots of a server that is down, and keeps its epoch files.
    pub(crate) fn remove_data(&mut self, id: ServerId) {
        let server = self.server(id);
        server.has_unreported_corruption = false;
        server.expectation = None;
        server.lost_its_data = true;
        server.disk.remove_files(is_data_file);
    }
}

/// Returns whether a file is a transaction log or a snapshot.
pub(crate) fn is_data_file(name: &str) -> bool {
    name.starts_with("log.") || name.starts_with("snapshot.")
}

/// Removes a random transaction log, and returns its name.
fn remove_random_log(disk: &FaultyDisk, prng: &mut Prng) -> Option<String> {
    let mut names = disk.list(Dir::Log).ok()?;
    names.retain(|name| name.starts_with("log."));
    let index = prng.below(names.len().max(1) as u64);
    let name = names.get(usize::try_from(index).ok()?)?;
    disk.remove(Dir::Log, name).ok()?;
    disk.sync_dir(Dir::Log).ok()?;
    Some(name.clone())
}
