//! Keeps a running server's files in the pattern that scripts for Apache ZooKeeper rely on.
//!
//! The rule: the newest snapshot reaches the start of the newest transaction log and, on a leader,
//! the start of its epoch (`ZooKeeperServer.loadData`). Whenever it does not, a snapshot is taken in
//! the background: after a start, an election, an abandoned snapshot or a deletion.

use zkd_proto::event::ServerState;
use zkd_proto::ids::{Epoch, Zxid};
use zkd_proto::log;
use zkd_state::data_state::{DataReason, DataState};
use zkd_state::pipeline::ZkServer;

use super::set_aside::{SetAside, move_database, outlasts_database};
use super::{IdentityRecord, StartSettings};
use crate::storage::offline::list_snapshots;
use crate::storage::worker::FuzzySnapshot;
use crate::storage::{
    Dir, Disk, DueAction, RETAIN_MIN, Storage, StorageError, StorageOptions, snapshot_bytes,
    spare_log, spare_snapshot,
};
use crate::zab::Write;

/// Interval in ms at which a running server checks its files.
pub const FILE_CHECK_INTERVAL_MS: u64 = 1_000;
/// Minimum delay in ms before a failed snapshot is retried.
pub const SNAPSHOT_RETRY_MS: u64 = 60_000;
/// Maximum time in ms that a snapshot waits for [`SnapshotPlan::is_base_applied`].
pub const COMMIT_WAIT_MAX_MS: u64 = 200;
/// Size of the tree up to which a stopping server writes files that it does not need itself. More
/// would noticeably delay every restart.
const OPTIONAL_WORK_BYTES_MAX: u64 = 64 << 20;

/// What the driver's writer of snapshots is doing.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum SnapshotActivity {
    /// A snapshot can start.
    Idle,
    /// A snapshot is being written, waits for its turn, or is prepared for download.
    Busy,
    /// A snapshot has failed less than [`SNAPSHOT_RETRY_MS`] ago, and a retry would probably fail.
    Failed,
}

/// The zxid with which an epoch starts, and the last transaction before it.
///
/// A snapshot between the two is named after the transaction. A name between two epochs looks like
/// that of a SNAP, across which no DIFF can be read from the logs.
#[derive(Clone, Copy, Debug, Default)]
struct EpochStart {
    zxid: Zxid,
    previous_txn: Zxid,
}

impl EpochStart {
    /// Returns the last transaction in a tree whose zxid is `zxid`.
    fn last_txn_at(self, zxid: Zxid) -> Zxid {
        if zxid == self.zxid {
            self.previous_txn
        } else {
            zxid
        }
    }
}

/// A snapshot that the driver is to write.
pub struct SnapshotPlan<D> {
    /// The disk that receives it.
    pub disk: D,
    /// The options that select its format.
    pub options: StorageOptions,
    /// True if no write may be logged until the snapshot is complete.
    pub blocks_writes: bool,
    /// The zxid that the snapshot has to reach to replace all logs but the newest.
    base: Zxid,
    epoch_start: EpochStart,
    /// True if the server has stopped serving, and its tree is known to match its log.
    is_final: bool,
}

impl<D: Disk> SnapshotPlan<D> {
    /// Names the snapshot after the zxid that clients see, even at the start of an epoch.
    pub fn use_zxid_of_clients(&mut self) {
        self.epoch_start = EpochStart::default();
    }

    /// Returns true once the transactions of the previous log are in the tree.
    pub fn is_base_applied(&self, server: &ZkServer) -> bool {
        server.tree().read().last_processed_zxid() >= self.base
    }

    /// Creates the file of the snapshot.
    pub fn begin(&self, server: &ZkServer) -> Result<FuzzySnapshot<D>, StorageError> {
        let zxid = server.tree().read().last_processed_zxid();
        let last_txn = self.epoch_start.last_txn_at(zxid);
        let mut snapshot =
            FuzzySnapshot::in_background(self.disk.clone(), last_txn, &self.options)?;
        snapshot.start_alias = zxid;
        Ok(snapshot)
    }

    /// Returns false once the snapshot must be abandoned.
    pub fn is_wanted(&self, server: &ZkServer) -> bool {
        self.is_final || server.can_snapshot()
    }
}

/// The storage thread's knowledge of the snapshots, from which it decides on the next one.
#[derive(Default)]
pub struct Upkeep {
    /// Zxid and name of the newest snapshot when the directory was last listed.
    newest: Option<(Zxid, String)>,
    /// Zxid of the newest snapshot when the floor was last refreshed.
    snapshot_in_floor: Option<Zxid>,
    /// `None` until the server has served.
    epoch_start: Option<EpochStart>,
    /// The last transaction before this server began to lead, or 0 in any other role.
    leader_base: Zxid,
    /// True from a learner's start until the next check.
    is_learner_starting: bool,
    /// True if a SNAP before the server first serves must move the old files aside.
    pub(super) preserves_files: bool,
    /// See [`StartSettings::has_disposable_logs`].
    has_disposable_logs: bool,
}

impl Upkeep {
    pub(super) fn new(settings: &StartSettings, preserves_files: bool) -> Self {
        Self {
            preserves_files,
            has_disposable_logs: settings.has_disposable_logs,
            ..Self::default()
        }
    }

    /// Returns the snapshot of a start. That of a failover or of a learner is left to the checks,
    /// so that it does not compete with the first writes and with reconnecting clients.
    pub fn on_serving<D: Disk>(
        &mut self,
        storage: &mut Storage<D>,
        state: ServerState,
        epoch: Epoch,
    ) -> Option<SnapshotPlan<D>> {
        let last = storage.last_logged_zxid();
        let zxid = Zxid::new(epoch, 0);
        let replayed_logs = storage.take_replayed_log_count();
        let previous_txn = last.min(zxid).max(Zxid::ZERO);

        self.preserves_files = false;
        self.epoch_start = Some(EpochStart { zxid, previous_txn });
        self.leader_base = if state == ServerState::Leading {
            last
        } else {
            Zxid::ZERO
        };

        if replayed_logs == 0 {
            self.touch_snapshot(storage.disk());
            return None;
        }

        storage.restart_schedule();
        if !matches!(state, ServerState::Standalone | ServerState::Leading) {
            self.is_learner_starting = true;
            return None;
        }

        Some(SnapshotPlan {
            // The server keeps being killed before its snapshot is complete. With one more log, the
            // usual purge would destroy the only copy of the data, so writes wait this time.
            blocks_writes: state == ServerState::Standalone && replayed_logs >= RETAIN_MIN,
            ..self.plan(storage)
        })
    }

    /// Does what the amount of transaction log calls for. Call this after each flush.
    pub fn follow_schedule<D: Disk>(
        &mut self,
        storage: &mut Storage<D>,
        server: &ZkServer,
        activity: impl FnOnce() -> SnapshotActivity,
    ) -> Option<SnapshotPlan<D>> {
        match storage.poll_schedule(server.tree())? {
            DueAction::TouchSnapshot => self.touch_snapshot(storage.disk()),
            DueAction::TakeSnapshot if !server.can_snapshot() => {}
            DueAction::TakeSnapshot => match activity() {
                SnapshotActivity::Failed => {}
                SnapshotActivity::Busy => {
                    storage.restart_schedule();
                    log::warn!(
                        "Too busy to snap, skipping: the previous snapshot is still being written"
                    );
                }
                SnapshotActivity::Idle => {
                    storage.on_snapshot_started();
                    return Some(self.plan(storage));
                }
            },
        }
        None
    }

    /// Replaces the files that a restart would need, if they are missing.
    pub fn check_files<D: Disk>(
        &mut self,
        storage: &mut Storage<D>,
        server: &ZkServer,
        activity: SnapshotActivity,
    ) -> Option<SnapshotPlan<D>> {
        record_committed(storage, server);
        if !server.can_snapshot() || self.epoch_start.is_none() {
            return None;
        }
        replace_deleted_files(storage);

        let newest = self.newest.as_ref().map(|(zxid, _)| *zxid);
        if std::mem::replace(&mut self.snapshot_in_floor, newest) != newest {
            refresh_floor(storage);
        }

        let wanted = storage.log_chain().base.max(self.leader_base);
        if std::mem::take(&mut self.is_learner_starting)
            || activity != SnapshotActivity::Idle
            || self.has_snapshot_reaching(storage.disk(), wanted)
        {
            return None;
        }
        storage.restart_schedule();
        Some(self.plan(storage))
    }

    /// Calls for a snapshot at the next check, because a transaction log has turned out to be
    /// corrupt. A restart then does not need that log.
    pub fn on_corrupt_log<D: Disk>(storage: &mut Storage<D>) {
        storage.start_log_chain();
    }

    /// Returns true if [`Self::set_files_aside`] must precede the batch `writes`.
    #[inline]
    pub fn must_preserve_files_from(&self, writes: &[Write]) -> bool {
        self.preserves_files && writes.iter().any(|it| matches!(it, Write::Snapshot(_)))
    }

    /// Moves the old files out of the way of a leader's snapshot.
    pub fn set_files_aside<D: Disk>(
        &mut self,
        disk: &D,
        aside: &mut impl SetAside<D>,
    ) -> Result<(), StorageError> {
        self.preserves_files = false;
        move_database(disk, aside, outlasts_database)?;
        IdentityRecord::adopt_new_log_dir(disk);
        if let Some(place) = aside.describe() {
            log::warn!("copying the leader's data; {place}");
        }
        Ok(())
    }

    /// Completes the files of a stopping server, whose log is closed and which has no snapshot in
    /// progress. `write` writes a whole snapshot.
    pub fn on_stop<D: Disk>(
        &mut self,
        storage: &mut Storage<D>,
        server: &ZkServer,
        write: impl FnOnce(SnapshotPlan<D>),
    ) {
        record_committed(storage, server);
        let last = storage.last_logged_zxid();
        let tree = server.tree().read();
        let zxid = tree.last_processed_zxid();
        let bytes = snapshot_bytes(&tree);
        drop(tree);

        let last_applied = self.epoch_start.map(|start| start.last_txn_at(zxid));
        let reason = server.data_status().facts().reason;
        if reason.state() == DataState::Incomplete || server.is_diverged() {
            return;
        }

        let is_small = bytes <= OPTIONAL_WORK_BYTES_MAX;
        let mut is_spare = false;
        if last_applied == Some(last) && reason == DataReason::Intact {
            replace_deleted_files(storage);
            let wanted = match is_small {
                true => storage.log_chain().base.max(self.leader_base),
                false => storage.log_chain().base,
            };
            let is_due = !self.has_snapshot_reaching(storage.disk(), wanted);
            is_spare = !is_due
                && is_small
                && self.has_disposable_logs
                && !self.has_snapshot_reaching(storage.disk(), last);
            if is_due || is_spare {
                write(SnapshotPlan {
                    is_final: true,
                    ..self.plan(storage)
                });
            }
        }

        if self.has_disposable_logs
            && last != Zxid::NONE
            && let Some(base) = spare_log::clear(storage.disk())
            && (base >= last || is_small && write_spare_log(storage.disk(), base, last))
        {
            server.data_status().facts().stopped_at = Some(last);
            if is_spare
                && base == last
                && let Err(error) = spare_snapshot::mark(storage.disk(), last)
            {
                log::warn!("{error}; continuing without this file");
            }
        }
    }

    /// Returns the plan of a snapshot that starts now.
    pub fn plan<D: Disk>(&self, storage: &Storage<D>) -> SnapshotPlan<D> {
        SnapshotPlan {
            disk: storage.disk().clone(),
            options: storage.options().clone(),
            blocks_writes: false,
            base: storage.log_chain().base,
            epoch_start: self.epoch_start.unwrap_or_default(),
            is_final: false,
        }
    }

    /// Returns true if a snapshot at or after `zxid` exists. Lists the directory only if the last
    /// known one does not suffice.
    fn has_snapshot_reaching(&mut self, disk: &impl Disk, zxid: Zxid) -> bool {
        let known = self.newest.as_ref();
        let deleted = known.filter(|it| disk.is_missing(Dir::Snap, &it.1));
        if deleted.is_none() && known.is_some_and(|it| it.0 >= zxid) {
            return true;
        }
        let newest = list_snapshots(disk).unwrap_or_default().pop();
        let is_reached = newest.as_ref().is_some_and(|it| it.0 >= zxid);
        if !is_reached && (deleted.is_some() || newest.is_none()) {
            warn_of_deletion(disk, Dir::Snap, deleted.map_or("snapshot.*", |it| &it.1));
        }
        self.newest = newest;
        is_reached
    }

    /// Gives the newest snapshot the current time. If that fails, only a purge by age is affected,
    /// and [`Self::check_files`] repairs that.
    fn touch_snapshot(&mut self, disk: &impl Disk) {
        self.newest = list_snapshots(disk).unwrap_or_default().pop();
        if let Some((_, name)) = &self.newest {
            disk.touch(Dir::Snap, name);
        }
    }
}

fn write_spare_log(disk: &impl Disk, base: Zxid, last: Zxid) -> bool {
    let written = spare_log::write(disk, base, last);
    let warn = |error: &_| log::warn!("{error}; the next start needs this dataLogDir");
    written.inspect_err(warn).is_ok()
}

/// Stops appending to a deleted transaction log, and rewrites a deleted epoch file or floor.
fn replace_deleted_files<D: Disk>(storage: &mut Storage<D>) {
    let disk = storage.disk().clone();
    // Without its directory, a new file would fail and stop the server.
    let is_deleted = |dir, name: &str| disk.is_missing(dir, name) && disk.list(dir).is_ok();
    let mut names = storage.log_chain().names.iter();
    if let Some(name) = names.find(|it| is_deleted(Dir::Log, it)) {
        warn_of_deletion(&disk, Dir::Log, name);
        storage.start_log_chain();
    }
    if let Err(error) = storage.replace_epoch_files(is_deleted) {
        log::warn!(%error, "failed to replace a deleted epoch file");
    }
    if storage.lacks_floor(is_deleted) {
        refresh_floor(storage);
    }
}

/// Records the commit of the last batch, which no further batch has carried into the sync marker.
fn record_committed<D: Disk>(storage: &mut Storage<D>, server: &ZkServer) {
    if let Err(error) = storage.record_committed(server.data_status().committed()) {
        log::warn!(%error, "failed to record the last commit");
    }
}

fn refresh_floor<D: Disk>(storage: &mut Storage<D>) {
    if let Err(error) = storage.refresh_floor() {
        log::warn!(%error, "failed to update the floor");
    }
}

fn warn_of_deletion(disk: &impl Disk, dir: Dir, name: &str) {
    log::warn!(
        "{} was deleted, but a restart would need it; taking a new snapshot. Correct the job that \
         removes old files; `zkd purge --online` keeps those that are needed",
        disk.path(dir, name).display()
    );
}
