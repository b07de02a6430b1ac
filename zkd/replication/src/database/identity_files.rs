//! The `identity` files, which record who wrote a data directory.
//!
//! | copy | purpose |
//! |---|---|
//! | in `dataDir/version-2` | travels with the data |
//! | in `dataDir` | names the server, and stands in after a purge or a restore |
//! | in a separate `dataLogDir/version-2` | shows that the directory is the one that was used last |
//!
//! Invariant: a file that is damaged or unwritable never stops a server. Each has a checksum, so
//! that damage does not pass for the id of another ensemble.

use std::io;

use serde::{Deserialize, Serialize};
use zkd_proto::ids::{ServerId, Zxid};
use zkd_proto::log::warn;
use zkd_proto::prng::Prng;
use zkd_state::data_state::{DataReason, DataStatus, are_different_ids};
use zkd_state::quorum::Roster;
use zkd_state::tree::DataTree;

use super::{DataDirs, SetAside, StartSettings, checked_json};
use crate::identity::{RestoreOrigin, is_ensemble_id, shorten_restore_name};
use crate::storage::disk::{read_full, write_atomically};
use crate::storage::spare_log::{self, WithSpareLog};
use crate::storage::{Dir, Disk, DiskFile, IDENTITY_FILE, StorageError, floor, spare_snapshot};
use crate::zab::Write;

/// Size in bytes above which a file is invalid. A record has one path and a few short names.
const RECORD_BYTES_MAX: u64 = 64 << 10;

/// Contents of an `identity` file.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct IdentityRecord {
    /// The server's id; `None` for a standalone server.
    pub server: Option<i64>,
    /// The ensemble id.
    pub ensemble: Option<String>,
    /// The id that the operator has given up, until the new ensemble has its own.
    pub left_ensemble: Option<String>,
    /// `NAMESPACE/NAME`, if the server ran as a pod.
    pub stateful_set: Option<String>,
    /// `dataLogDir`, if it is not `dataDir`.
    log_dir: Option<String>,
    /// How often the server has replaced a lost `dataLogDir`.
    #[serde(default)]
    log_generation: u64,
    /// Zxid and digest of the tree when the server began to run standalone.
    pub standalone_since: Option<(i64, i64)>,
    /// The last zxid of a history that was in conflict with a leader's.
    pub conflict_at: Option<i64>,
    /// The last zxid at a clean stop, if `dataDir` alone has the history up to it. It stays until
    /// the history changes.
    pub stopped_at: Option<i64>,
    /// The file identities of the newest snapshot and its spare log at the last clean stop.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    spare_file_ids: Option<(u64, u64)>,
    /// The restore that wrote this database.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub restore: Option<RestoreOrigin>,
    /// The quorum rule under which `server` last served.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub roster: Option<Roster>,
    /// The last zxid of a history that `zkd data keep` has accepted as it is, until it is served.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub kept_at: Option<Zxid>,
    /// True if the server had rejected another ensemble, and did not serve. Only the tools report
    /// this; a starting server compares the ids again.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    has_met_other_ensemble: bool,
}

impl IdentityRecord {
    /// Reads the file in `dir`. Returns `None` if it is missing, unreadable or invalid.
    pub fn read(disk: &impl Disk, dir: Dir) -> Option<Self> {
        let record = checked_json::parse::<Self>(&read_bytes(disk, dir).ok()?).ok();
        let record = record.filter(|it| it.ensemble.as_deref().is_none_or(is_ensemble_id));
        if record.is_none() {
            let path = disk.path(dir, IDENTITY_FILE);
            warn!("ignoring {}: invalid contents", path.display());
        }
        record
    }

    /// Records that an empty `dataLogDir` replaces a lost one, before the leader's data arrives.
    /// Otherwise a crash before the next update would make that data look incomplete.
    pub(super) fn adopt_new_log_dir(disk: &impl Disk) {
        if disk.is_missing(Dir::Log, IDENTITY_FILE)
            && let Some(mut record) = Self::read(disk, Dir::Snap).filter(|it| it.log_dir.is_some())
        {
            record.log_generation += 1;
            if let Err(error) = record.store(disk, Dir::Log) {
                warn!("{error}; continuing without this file");
            }
        }
    }

    fn store(&self, disk: &impl Disk, dir: Dir) -> Result<(), StorageError> {
        let text = checked_json::to_line(self);
        if read_bytes(disk, dir).is_ok_and(|stored| stored == text.as_bytes()) {
            disk.touch(dir, IDENTITY_FILE);
            return Ok(());
        }
        write_atomically(disk, dir, IDENTITY_FILE, |file| {
            file.write_at(0, text.as_bytes())
        })
    }
}

fn read_bytes(disk: &impl Disk, dir: Dir) -> io::Result<Vec<u8>> {
    let file = disk.open(dir, IDENTITY_FILE)?;
    let mut bytes = vec![0; file.size()?.min(RECORD_BYTES_MAX) as usize];
    read_full(&file, 0, &mut bytes)?;
    Ok(bytes)
}

/// The identity files as a server found them, and what they are to record.
#[derive(Debug)]
pub struct IdentityFiles {
    /// What the files are to record.
    pub record: IdentityRecord,
    inner: IdentityRecord,
    outer: IdentityRecord,
    log_copy: IdentityRecord,
    /// True if there are snapshots, but the log directory has never been used.
    lacks_logs: bool,
    /// The result of the last attempt of [`Self::update`] to store the files, if there was one.
    last_succeeded: Option<bool>,
}

impl IdentityFiles {
    /// Reads the files. Call this before recovery, which may create a database.
    pub fn read<D: Disk>(dirs: &DataDirs<D>, settings: &StartSettings) -> Self {
        let disk = &dirs.disk;
        let is_separate = dirs.separate_log_dir.is_some();

        // Files that have outlived their database describe nothing.
        let has_logs = has_file(disk, Dir::Log, "log.");
        let has_data = has_logs || has_file(disk, Dir::Snap, "snapshot.");
        let read = |disk: &D, dir| has_data.then(|| IdentityRecord::read(disk, dir)).flatten();
        let inner = read(disk, Dir::Snap);
        let outer = read(&dirs.parents, Dir::Snap).unwrap_or_default();
        let log_copy = is_separate
            .then(|| read(disk, Dir::Log))
            .flatten()
            .unwrap_or_default();

        let lacks_logs =
            has_data && !has_logs && !(is_separate && has_file(disk, Dir::Log, IDENTITY_FILE));
        let stored = inner.clone().unwrap_or_else(|| outer.clone());
        let inner = inner.unwrap_or_default();
        let is_new_log_dir = lacks_logs && inner.log_dir.is_some()
            || find_replaced_logs(&log_copy, [&inner, &outer]).is_some();

        let server = settings.my_id.map(|id| id.0);
        let copies = [&inner, &outer, &log_copy];
        let mut ids = copies.iter().flat_map(|copy| &copy.ensemble);
        let record = IdentityRecord {
            server,
            ensemble: ids
                .find(|id| Some(*id) != stored.left_ensemble.as_ref())
                .cloned(),
            log_dir: dirs.separate_log_dir.clone(),
            log_generation: inner.log_generation.max(log_copy.log_generation)
                + u64::from(is_new_log_dir),
            // An operator who copies the data to other servers has chosen it.
            conflict_at: stored.conflict_at.filter(|_| stored.server == server),
            stopped_at: None,
            kept_at: inner.kept_at.filter(|_| inner.server == server),
            has_met_other_ensemble: false,
            // The copy in `dataDir` may describe a database that was removed by hand.
            restore: inner.restore.clone(),
            roster: (stored.roster.clone()).filter(|_| server.is_none() || stored.server == server),
            ..stored
        };

        Self {
            record,
            inner,
            outer,
            log_copy,
            lacks_logs,
            last_succeeded: None,
        }
    }

    /// Drops the roster unless this server wrote the database last. Emptied, restored and copied
    /// files are not the ones with which it served.
    pub fn keep_roster_if(&mut self, has_own_floor: bool) {
        self.record.roster.take_if(|_| !has_own_floor);
    }

    /// Marks a separate `dataLogDir` as used before a standalone server creates its database. After
    /// a crash in between, the directory would otherwise look like one that is not mounted.
    pub(super) fn claim_log_dir_of_new_database(
        &self,
        dirs: &DataDirs<impl Disk>,
    ) -> Result<(), StorageError> {
        let disk = &dirs.disk;
        let is_new = self.record.server.is_none()
            && dirs.separate_log_dir.is_some()
            && !has_file(disk, Dir::Snap, "snapshot.")
            && disk
                .list(Dir::Log)
                .is_ok_and(|names| names.iter().all(|name| !name.starts_with("log.")))
            && disk.is_missing(Dir::Log, IDENTITY_FILE);
        match is_new {
            true => self.record.store(disk, Dir::Log),
            false => Ok(()),
        }
    }

    /// Returns `disk` with the spare log of the last stop in place of a `dataLogDir` that is gone.
    pub(crate) fn with_spare_log<D: Disk>(&self, disk: &D) -> WithSpareLog<D> {
        self.with_spare_log_up_to(disk, self.inner.stopped_at.map(Zxid))
    }

    /// Like [`Self::with_spare_log`], even if the server has been started since that stop. It may
    /// then have logged further transactions.
    pub fn with_earlier_spare_log<D: Disk>(&self, disk: &D) -> WithSpareLog<D> {
        self.with_spare_log_up_to(disk, spare_log::last_zxid(disk))
    }

    fn with_spare_log_up_to<D: Disk>(&self, disk: &D, last: Option<Zxid>) -> WithSpareLog<D> {
        WithSpareLog::find(
            disk,
            last.filter(|_| self.lacks_logs && !self.is_restored(disk)),
        )
    }

    /// Returns true if the snapshot of the last stop was replaced, but not its spare log, which would
    /// undo that restore. In a copy of the whole volume, both files are new.
    fn is_restored(&self, disk: &impl Disk) -> bool {
        let ids = self.inner.spare_file_ids.zip(spare_log::file_ids(disk));
        ids.is_some_and(|(stored, found)| stored.0 != found.0 && stored.1 == found.1)
    }

    /// Removes the spare log of a history that the server is about to leave.
    pub(super) fn remove_spare_log_after_restore(&self, disk: &impl Disk) {
        if !self.lacks_logs && self.is_restored(disk) {
            spare_log::clear(disk);
        }
    }

    /// Moves the snapshot of the last stop aside if an operator has copied a backup over both
    /// directories since. Older logs alone may be a mistake, and must not cost the latest writes.
    pub(super) fn settle_spare_snapshot<D: Disk>(
        &self,
        disk: &D,
        aside: &mut impl SetAside<D>,
    ) -> Result<(), StorageError> {
        let Some((zxid, name)) = spare_snapshot::find(disk) else {
            return Ok(());
        };

        if spare_snapshot::hides_older_files(disk, zxid) {
            let path = disk.path(Dir::Snap, &name);
            let finding = format!("the transaction logs end before {}", path.display());
            if self.inner.stopped_at == Some(zxid.0) {
                warn!(
                    "{finding}; starting from that snapshot of the last stop. To restore a backup \
                     instead, stop the server and remove all logs and snapshots before you copy it"
                );
            } else {
                floor::remove(disk)?;
                aside.move_file(disk, Dir::Snap, &name)?;
                let moved_to = aside.describe().unwrap_or_default();
                warn!(
                    "{finding}, because a backup was restored; starting from the backup; {moved_to}"
                );
            }
        }

        spare_snapshot::unmark(disk, zxid)
    }

    /// Returns what the files show to be wrong with a database that ends at `last`.
    pub(super) fn findings(
        &self,
        dirs: &DataDirs<impl Disk>,
        settings: &StartSettings,
        last: Zxid,
        has_joined: bool,
    ) -> Vec<(DataReason, String)> {
        let replaced_logs = find_replaced_logs(&self.log_copy, [&self.inner, &self.outer]);
        let has_history = has_joined || last > Zxid::ZERO;
        let conflict = "the last leader had different client writes than this server";
        let findings = [
            (DataReason::MixedIds, self.find_mixed_ids()),
            (
                DataReason::LostLogDir,
                self.find_lost_logs(&dirs.disk, last).or(replaced_logs),
            ),
            (
                DataReason::OtherServer,
                self.find_other_owner(settings).filter(|_| has_history),
            ),
            (DataReason::OtherMemberList, self.find_abandoned_voters()),
            (
                DataReason::OtherHistory,
                (self.record.conflict_at == Some(last.0)).then(|| conflict.to_owned()),
            ),
        ];

        let data_dir = dirs.parents.path(Dir::Snap, "");
        let located = |(reason, what): (_, Option<String>)| {
            Some((
                reason,
                format!("{}: {}", data_dir.components().as_path().display(), what?),
            ))
        };
        findings.into_iter().filter_map(located).collect()
    }

    /// Returns the conflict with another ensemble that the server had when it last ran.
    pub fn last_met_ensemble(&self) -> Option<(DataReason, String)> {
        let details = "when this server last ran, a server in its member list belonged to another \
                       ensemble";
        let is_same_member =
            self.record.server.is_some() && self.inner.server == self.record.server;
        (self.inner.has_met_other_ensemble && is_same_member)
            .then(|| (DataReason::OtherEnsemble, details.to_owned()))
    }

    fn find_mixed_ids(&self) -> Option<String> {
        let own = self.record.ensemble.as_ref();
        // A standalone server's `dataDir` stands for no second history.
        let outer = self.record.server.and(self.outer.ensemble.as_ref());
        let mut copies = [
            ("dataDir", outer),
            ("dataLogDir", self.log_copy.ensemble.as_ref()),
        ]
        .into_iter();
        let (key, other) = copies.find(|(_, other)| are_different_ids(own, *other))?;
        Some(format!(
            "the snapshots belong to the ensemble {}, but {key} was last used by the ensemble {}",
            own?, other?
        ))
    }

    /// Describes the roster of a former member that is to run standalone, if the other voters are a
    /// quorum without it.
    fn find_abandoned_voters(&self) -> Option<String> {
        let roster = self.record.roster.as_ref()?;
        let former_id = ServerId(self.inner.server.or(self.outer.server)?);
        if self.record.server.is_some() || roster.is_covered_by(former_id) {
            return None;
        }

        let voters = Vec::from_iter(roster.verifier().voters().iter().map(ServerId::to_string));
        Some(format!(
            "this server is configured as standalone, but it last served as server {former_id} of an \
             ensemble with the voters {}, which can accept writes without it",
            voters.join(", ")
        ))
    }

    /// Describes the loss if the database had its transaction logs in a directory that is gone.
    fn find_lost_logs(&self, disk: &impl Disk, last: Zxid) -> Option<String> {
        if !self.lacks_logs || self.inner.stopped_at.is_some_and(|zxid| zxid <= last.0) {
            return None;
        }

        let paths = [Dir::Snap, Dir::Log].map(|dir| disk.path(dir, ""));
        let [snap_dir, log_dir] = paths.each_ref().map(|path| path.components().as_path());
        let Some(earlier) = &self.inner.log_dir else {
            if has_file(disk, Dir::Snap, "backup.")
                || has_file(disk, Dir::Snap, IDENTITY_FILE)
                || self.record.log_dir.is_none()
            {
                return None;
            }

            let finding = format!(
                "{} has snapshots, but {} has no transaction logs. If this server has had clients, \
                 their latest writes are missing; check dataLogDir",
                snap_dir.display(),
                log_dir.display()
            );
            // Members are restored by copying one snapshot to each, and must then elect a leader.
            if self.record.server.is_some() {
                warn!("{finding}");
                return None;
            }
            return Some(finding);
        };

        Some(format!(
            "the transaction logs of this database were in dataLogDir {earlier}, but {} is empty; \
             mount that volume or correct dataLogDir",
            log_dir.display()
        ))
    }

    /// Describes the other server that wrote the data, unless a `myid` file assigns it to this one.
    fn find_other_owner(&self, settings: &StartSettings) -> Option<String> {
        let (owner, me) = self.outer.server.zip(self.record.server)?;
        (owner != me && !settings.is_id_in_data_dir).then(|| {
            format!("server {owner} wrote these data, but this is server {me}; check the volume")
        })
    }

    /// Returns false for a standalone server with one directory that was never part of an ensemble.
    pub fn has_anything_to_record(&self) -> bool {
        [&self.record, &self.inner, &self.outer]
            .iter()
            .any(|it| **it != IdentityRecord::default())
    }

    /// Writes the copies that have changed, and renews the time of the others for purges by age.
    pub fn store(&self, dirs: &DataDirs<impl Disk>) -> Result<(), StorageError> {
        copies(dirs).try_for_each(|(disk, dir)| self.record.store(disk, dir))
    }

    /// Records what a running server has found out since the last call, and replaces the copies
    /// that a purge has deleted.
    pub fn update(&mut self, dirs: &DataDirs<impl Disk>, status: &DataStatus) {
        let facts = status.facts().clone();
        // The files may be the only evidence that the data is incomplete.
        if self.last_succeeded.is_none()
            && !matches!(facts.reason, DataReason::Intact | DataReason::NoDatabase)
        {
            return;
        }
        let record = &mut self.record;
        let before = record.clone();
        record.ensemble = facts.ensemble_id;
        record.roster = facts.roster;
        record.left_ensemble.take_if(|_| record.ensemble.is_some());
        record.standalone_since.take_if(|_| facts.was_synchronized);
        record.kept_at.take_if(|_| facts.was_synchronized);
        record.conflict_at = facts.conflict_zxid.map(|zxid| zxid.0);
        record.has_met_other_ensemble = facts.has_met_other_ensemble;
        if let Some(zxid) = facts.stopped_at {
            record.stopped_at = Some(zxid.0);
            record.spare_file_ids = spare_log::file_ids(&dirs.disk);
        }
        let is_any_missing = || copies(dirs).any(|(disk, dir)| disk.is_missing(dir, IDENTITY_FILE));
        if self.last_succeeded == Some(true) && *record == before && !is_any_missing() {
            return;
        }
        self.store_or_warn(dirs, status);
    }

    fn store_or_warn(&mut self, dirs: &DataDirs<impl Disk>, status: &DataStatus) {
        let result = self.store(dirs);
        if result.is_ok() && self.record.ensemble.is_some() {
            status.facts().is_id_unstored = false;
        }
        if self.last_succeeded.replace(result.is_ok()) != Some(false)
            && let Err(error) = result
        {
            warn!("{error}; continuing without this file");
        }
    }

    /// Keeps the record of the last clean stop if the server starts where it stopped.
    pub(super) fn keep_clean_stop(&mut self, last: Zxid) {
        self.record.stopped_at = self.inner.stopped_at.filter(|zxid| *zxid == last.0);
    }

    /// Durably clears the record of the last clean stop if `writes` change the history. Call this
    /// before they are executed, or a start without `dataLogDir` would not miss them.
    pub fn clear_clean_stop_before(
        &mut self,
        writes: &[Write],
        dirs: &DataDirs<impl Disk>,
        status: &DataStatus,
    ) {
        let is_epoch = |it: &Write| matches!(it, Write::AcceptedEpoch(_) | Write::CurrentEpoch(_));
        if self.record.stopped_at.is_some() && !writes.iter().all(is_epoch) {
            self.record.stopped_at = None;
            self.store_or_warn(dirs, status);
        }
    }

    /// Records that the server is empty on purpose, and belongs to no ensemble.
    pub(super) fn store_as_empty(self, dirs: &DataDirs<impl Disk>) -> Result<(), StorageError> {
        let record = IdentityRecord {
            stateful_set: self.record.stateful_set,
            ..IdentityRecord::default()
        };
        record.store(&dirs.parents, Dir::Snap)
    }
}

/// Removes the roster from the files of a stopped server, which then waits for none of its voters.
///
/// # Errors
/// If a file cannot be written.
pub fn remove_roster(dirs: &DataDirs<impl Disk>) -> Result<(), StorageError> {
    for (disk, dir) in copies(dirs) {
        if let Some(mut record) = IdentityRecord::read(disk, dir)
            && record.roster.take().is_some()
        {
            record.store(disk, dir)?;
        }
    }
    Ok(())
}

/// Returns the id for an ensemble that is restored from `tree` under `name`. Each server computes it
/// alone, possibly with another release, so the result must never change.
pub fn restored_ensemble_id(tree: &DataTree, name: &str) -> String {
    let source = [tree.last_processed_zxid().0, tree.digest()].map(i64::to_be_bytes);
    let bytes = source.into_iter().flatten().chain(name.bytes());
    let id = bytes.fold(0, |id, byte| Prng::new(id ^ u64::from(byte)).next_u64());
    format!("{id:016x}")
}

/// Gives an id to directories into which `tree` is being restored under `name`.
pub(super) fn store_restored_id(
    dirs: &DataDirs<impl Disk>,
    tree: &DataTree,
    name: &str,
) -> Result<(), StorageError> {
    let old = IdentityRecord::read(&dirs.parents, Dir::Snap).unwrap_or_default();
    let mut record = IdentityRecord {
        stateful_set: old.stateful_set,
        ..IdentityRecord::default()
    };
    // Only the copy beside the snapshot gets the id: a repeated restore removes both together.
    copies(dirs).try_for_each(|(disk, dir)| record.store(disk, dir))?;
    let ensemble = restored_ensemble_id(tree, name);
    record.ensemble = Some(ensemble.clone());
    record.restore = Some(RestoreOrigin {
        ensemble,
        name: shorten_restore_name(name),
        zxid: tree.last_processed_zxid().0,
    });
    record.store(&dirs.disk, Dir::Snap)
}

/// Returns the directories of the copies, in an order that leaves no false alarm after a crash.
fn copies<D: Disk>(dirs: &DataDirs<D>) -> impl Iterator<Item = (&D, Dir)> {
    let log_copy = dirs
        .separate_log_dir
        .as_ref()
        .map(|_| (&dirs.disk, Dir::Log));
    let others = [(&dirs.parents, Dir::Snap), (&dirs.disk, Dir::Snap)];
    log_copy.into_iter().chain(others)
}

/// Describes the loss if `dataLogDir` is one that its server has since replaced, such as a volume
/// that was not mounted during the last run.
fn find_replaced_logs(log_copy: &IdentityRecord, others: [&IdentityRecord; 2]) -> Option<String> {
    let dir = log_copy.log_dir.as_ref()?;
    let is_newer = |other: &IdentityRecord| {
        other.server == log_copy.server && other.log_generation > log_copy.log_generation
    };
    others.into_iter().all(is_newer).then(|| {
        format!(
            "the server has run without the volume that is now at dataLogDir {dir}, so the latest \
             transaction logs are elsewhere; check the mounts"
        )
    })
}

/// Returns true if `dir` has a complete file whose name starts with `prefix`.
pub(super) fn has_file(disk: &impl Disk, dir: Dir, prefix: &str) -> bool {
    let mut names = disk.list(dir).into_iter().flatten();
    names.any(|name| name.starts_with(prefix) && !name.ends_with(".tmp"))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::storage::faulty_disk::FaultyDisk;

    #[test]
    fn file_is_invalid_above_its_size_limit() {
        for excess in [0, 1] {
            let disk = FaultyDisk::default();
            let text = " ".repeat(RECORD_BYTES_MAX as usize - 2 + excess) + "{}";
            write_atomically(&disk, Dir::Snap, IDENTITY_FILE, |file| {
                file.write_at(0, text.as_bytes())
            })
            .unwrap();
            assert_eq!(
                IdentityRecord::read(&disk, Dir::Snap).is_some(),
                excess == 0
            );
        }
    }

    #[test]
    fn the_id_of_a_restore_depends_only_on_the_backup_and_the_name() {
        let id = |zxid, name| {
            let mut tree = DataTree::new();
            tree.set_last_processed_zxid(Zxid(zxid));
            restored_ensemble_id(&tree, name)
        };
        assert_eq!(id(1, "a"), "5f3c5d2aaa024257");
        let ids = [id(1, ""), id(1, "a"), id(1, "b"), id(2, ""), id(2, "a")];
        assert_eq!(std::collections::BTreeSet::from(ids).len(), 5);
    }

    #[test]
    fn a_clean_stop_is_recorded_until_the_history_changes() {
        let dirs = DataDirs {
            disk: FaultyDisk::default(),
            parents: FaultyDisk::default(),
            separate_log_dir: Some("log".to_owned()),
        };
        let read = || IdentityFiles::read(&dirs, &StartSettings::default());
        write_atomically(&dirs.disk, Dir::Snap, "snapshot.7", |_| Ok(())).unwrap();
        for (last, write, is_kept) in [
            (7, Write::CurrentEpoch(zkd_proto::ids::Epoch(2)), true),
            (8, Write::CurrentEpoch(zkd_proto::ids::Epoch(2)), false),
            (7, Write::TruncateLog(Zxid(6)), false),
            (7, Write::Snapshot(Zxid(9)), false),
        ] {
            let (stopped, status) = (DataStatus::default(), DataStatus::default());
            stopped.facts().stopped_at = Some(Zxid(7));
            read().update(&dirs, &stopped);
            let mut files = read();
            files.keep_clean_stop(Zxid(last));
            files.update(&dirs, &status);
            files.clear_clean_stop_before(&[write], &dirs, &status);
            assert_eq!(read().inner.stopped_at.is_some(), is_kept);
        }
    }

    #[test]
    fn a_replaced_log_directory_is_lost_only_until_the_leaders_data_arrives() {
        let dirs = DataDirs {
            disk: FaultyDisk::default(),
            parents: FaultyDisk::default(),
            separate_log_dir: Some("log".to_owned()),
        };
        let read = || IdentityFiles::read(&dirs, &StartSettings::default());
        let is_lost = || read().find_lost_logs(&dirs.disk, Zxid(1)).is_some();
        read().store(&dirs).unwrap();
        write_atomically(&dirs.disk, Dir::Snap, "snapshot.1", |_| Ok(())).unwrap();
        for generation in 1..3 {
            dirs.disk.lose_directory(Dir::Log);
            assert!(is_lost());
            IdentityRecord::adopt_new_log_dir(&dirs.disk);
            assert!(!is_lost());
            assert_eq!(read().record.log_generation, generation);
            read().store(&dirs).unwrap();
        }
    }
}
