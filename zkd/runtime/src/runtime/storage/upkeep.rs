//! Keeps a running server's files in the pattern that scripts for Apache ZooKeeper rely on.
//!
//! The rule: the newest snapshot reaches the start of the newest transaction log and, on a leader,
//! the start of its epoch (`ZooKeeperServer.loadData`). Whenever it does not, a snapshot is taken in
//! the background: after a start, an election, an abandoned snapshot or a deletion.

use std::fs::File;
use std::sync::Arc;
use std::time::{Duration, SystemTime};

use zkd_proto::log;

use super::queue::JobQueue;
use super::set_aside::{SetAside, outlasts_database};
use super::snapshot_task::{EpochStart, SNAPSHOT_RETRY, SnapshotTask};
use super::{Job, Worker};
use crate::data_state::DataReason;
use crate::event::ServerState;
use crate::ids::{Epoch, Zxid};
use crate::storage::offline::list_snapshots;
use crate::storage::{Dir, Disk, DueAction, RETAIN_MIN, RealDisk, StorageError, snapshot_bytes};

const CHECK_INTERVAL: Duration = Duration::from_secs(1);
/// Size up to which a stopping server writes a snapshot that only guards against the loss of a
/// container's log volume. A larger one would noticeably delay every restart.
const OPTIONAL_FINAL_SNAPSHOT_BYTES_MAX: u64 = 64 << 20;

/// What the storage thread knows about the snapshots.
#[derive(Default)]
pub(super) struct Upkeep {
    /// Zxid and name of the newest snapshot when the directory was last listed.
    newest: Option<(Zxid, String)>,
    /// `None` until the server has served.
    epoch_start: Option<EpochStart>,
    /// The last transaction before this server began to lead, or 0 in any other role.
    leader_base: Zxid,
    /// True from a learner's start until the next check.
    is_learner_starting: bool,
    /// See [`Job::PreserveFiles`].
    pub(super) preserves_files: bool,
}

pub(super) async fn request_checks(queue: JobQueue) {
    loop {
        tokio::time::sleep(CHECK_INTERVAL).await;
        queue.push(Job::CheckFiles);
    }
}

fn is_missing(disk: &RealDisk, dir: Dir, name: &str) -> bool {
    matches!(disk.path(dir, name).try_exists(), Ok(false))
}

/// Returns true if the logs are on the container image's second volume, which many Compose files do
/// not keep. Elsewhere, a stop leaves the files as Apache ZooKeeper does: a further snapshot would
/// outrank a backup that is copied over them.
fn has_container_log_volume(disk: &RealDisk) -> bool {
    let logs = disk.path(Dir::Log, "");
    logs != disk.path(Dir::Snap, "")
        && std::env::var_os("ZOO_DATA_LOG_DIR").is_some_and(|volume| logs.starts_with(volume))
}

impl Worker {
    /// Takes the snapshot of a start. That of a failover or of a learner is left to the checks, so
    /// that it does not compete with the first writes and with reconnecting clients.
    pub(super) fn on_serving(&mut self, state: ServerState, epoch: Epoch) {
        let storage = self.batch_executor.storage_mut();
        let (last, zxid) = (storage.last_logged_zxid(), Zxid::new(epoch, 0));
        let replayed_logs = storage.take_replayed_log_count();
        let previous_txn = last.min(zxid).max(Zxid::ZERO);
        self.upkeep.preserves_files = false;
        self.upkeep.epoch_start = Some(EpochStart { zxid, previous_txn });
        self.upkeep.leader_base = if state == ServerState::Leading {
            last
        } else {
            Zxid::ZERO
        };
        if replayed_logs == 0 {
            return self.touch_snapshot();
        }
        storage.restart_schedule();
        if state == ServerState::Standalone && replayed_logs >= RETAIN_MIN {
            // The server keeps being killed before its snapshot is complete. With one more log, the
            // usual purge would destroy the only copy of the data, so writes wait this time.
            let _logged = self.snapshot_task().run();
        } else if matches!(state, ServerState::Standalone | ServerState::Leading) {
            self.snapshot_task().spawn(None);
        } else {
            self.upkeep.is_learner_starting = true;
        }
    }

    /// Does what the amount of transaction log calls for.
    pub(super) fn follow_schedule(&mut self) {
        match self
            .batch_executor
            .storage_mut()
            .poll_schedule(self.host.server.tree())
        {
            None => {}
            Some(DueAction::TouchSnapshot) => self.touch_snapshot(),
            Some(DueAction::TakeSnapshot) if !self.may_snapshot() => {}
            Some(DueAction::TakeSnapshot) if self.is_snapshotting() => {
                self.batch_executor.storage_mut().restart_schedule();
                log::warn!(
                    "Too busy to snap, skipping: the previous snapshot is still being written"
                );
            }
            Some(DueAction::TakeSnapshot) => {
                self.batch_executor.storage_mut().on_snapshot_started();
                self.snapshot_task().spawn(None);
            }
        }
    }

    pub(super) fn check_files(&mut self) {
        if !self.host.server.can_snapshot() || self.upkeep.epoch_start.is_none() {
            return;
        }
        self.replace_deleted_files();
        let base = self.batch_executor.storage().log_chain().base;
        if !std::mem::take(&mut self.upkeep.is_learner_starting)
            && !self.is_snapshotting()
            && self.may_snapshot()
            && !self.has_snapshot_reaching(base.max(self.upkeep.leader_base))
        {
            self.batch_executor.storage_mut().restart_schedule();
            self.snapshot_task().spawn(None);
        }
    }

    /// Writes the snapshot that a stopping server still lacks.
    pub(super) fn write_final_snapshot(&mut self) {
        let last = self.batch_executor.storage().last_logged_zxid();
        let tree = self.host.server.tree().read();
        let (zxid, bytes) = (tree.last_processed_zxid(), snapshot_bytes(&tree));
        drop(tree);
        let last_applied = self.upkeep.epoch_start.map(|start| start.last_txn_at(zxid));
        let is_intact = self.host.metrics.data.facts().reason == DataReason::Intact;
        if last_applied != Some(last) || !is_intact || self.host.server.is_diverged() {
            return;
        }
        self.replace_deleted_files();
        let storage = self.batch_executor.storage();
        let has_log_volume = has_container_log_volume(storage.disk());
        let wanted = match bytes <= OPTIONAL_FINAL_SNAPSHOT_BYTES_MAX {
            true if has_log_volume => last,
            true => storage.log_chain().base.max(self.upkeep.leader_base),
            false => storage.log_chain().base,
        };
        // A background snapshot either completes or notices the stop.
        drop(self.snapshot_lock.lock());
        if !self.has_snapshot_reaching(wanted) {
            let _logged = SnapshotTask {
                is_final: true,
                ..self.snapshot_task()
            }
            .run();
        }
        if has_log_volume && self.has_snapshot_reaching(last) {
            self.host.metrics.data.facts().final_snapshot_zxid = Some(last);
        }
    }

    pub(super) fn set_files_aside(&mut self) -> Result<(), StorageError> {
        self.upkeep.preserves_files = false;
        let _old_files = self.host.old_files_lock.lock();
        let mut aside = SetAside::default();
        aside.move_database(self.batch_executor.storage().disk(), outlasts_database)?;
        if let Some(place) = aside.describe() {
            log::warn!("copying the leader's data; {place}");
        }
        Ok(())
    }

    /// Stops appending to a deleted transaction log, and rewrites deleted epoch files.
    fn replace_deleted_files(&mut self) {
        let storage = self.batch_executor.storage_mut();
        let disk = storage.disk().clone();
        // Without its directory, a new file would fail and stop the server.
        let is_deleted =
            |dir, name: &str| is_missing(&disk, dir, name) && !is_missing(&disk, dir, "");
        if let Some(name) = storage
            .log_chain()
            .names
            .iter()
            .find(|it| is_deleted(Dir::Log, it))
        {
            warn_of_deletion(&disk, Dir::Log, name);
            storage.start_log_chain();
        }
        if let Err(error) = storage.replace_epoch_files(is_deleted) {
            log::warn!(%error, "failed to replace a deleted epoch file");
        }
    }

    /// Returns true if a snapshot at or after `zxid` exists. Lists the directory only if the last
    /// known one does not suffice.
    fn has_snapshot_reaching(&mut self, zxid: Zxid) -> bool {
        let disk = self.batch_executor.storage().disk();
        let known = self.upkeep.newest.as_ref();
        let deleted = known.filter(|it| is_missing(disk, Dir::Snap, &it.1));
        if deleted.is_none() && known.is_some_and(|it| it.0 >= zxid) {
            return true;
        }
        let newest = list_snapshots(disk).unwrap_or_default().pop();
        let is_reached = newest.as_ref().is_some_and(|it| it.0 >= zxid);
        if !is_reached && (deleted.is_some() || newest.is_none()) {
            warn_of_deletion(disk, Dir::Snap, deleted.map_or("snapshot.*", |it| &it.1));
        }
        self.upkeep.newest = newest;
        is_reached
    }

    /// Gives the newest snapshot the current time. If that fails, only a purge by age is affected,
    /// and [`Self::check_files`] repairs that.
    fn touch_snapshot(&mut self) {
        let disk = self.batch_executor.storage().disk();
        self.upkeep.newest = list_snapshots(disk).unwrap_or_default().pop();
        if let Some((_, name)) = &self.upkeep.newest {
            let file = File::open(disk.path(Dir::Snap, name));
            let _ = file.and_then(|file| file.set_modified(SystemTime::now()));
        }
    }

    /// Returns true if the tree is committed, and no snapshot has failed so recently that a retry
    /// would probably fail too.
    fn may_snapshot(&self) -> bool {
        let failed = *self.snapshot_failed.lock();
        self.host.server.can_snapshot() && failed.is_none_or(|at| at.elapsed() >= SNAPSHOT_RETRY)
    }

    pub(super) fn snapshot_task(&self) -> SnapshotTask {
        let storage = self.batch_executor.storage();
        SnapshotTask {
            server: Arc::clone(&self.host.server),
            disk: storage.disk().clone(),
            options: storage.options().clone(),
            lock: Arc::clone(&self.snapshot_lock),
            failed_at: Arc::clone(&self.snapshot_failed),
            base: storage.log_chain().base,
            epoch_start: self.upkeep.epoch_start.unwrap_or_default(),
            is_final: false,
        }
    }
}

fn warn_of_deletion(disk: &RealDisk, dir: Dir, name: &str) {
    log::warn!(
        "{} was deleted, but a restart would need it; taking a new snapshot. Check the job that \
         removes old files, or use autopurge.purgeInterval",
        disk.path(dir, name).display()
    );
}
