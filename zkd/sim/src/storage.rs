//! The simulator's counterpart of the storage thread: it feeds queued jobs to the production
//! [`Worker`](zkd_replication::storage::worker::Worker) and advances fuzzy snapshots in small steps, so that
//! transactions and crashes fall between the steps.

use std::sync::Arc;

use parking_lot::RwLock;
use zkd_proto::event::ServerState;
use zkd_proto::ids::{Epoch, LinkId, Zxid};
use zkd_replication::database::{
    COMMIT_WAIT_MAX_MS, SNAPSHOT_RETRY_MS, SetAside, SnapshotActivity, SnapshotPlan,
};
use zkd_replication::peer::Input;
use zkd_replication::storage::faulty_disk::FaultyDisk;
use zkd_replication::storage::worker::{Completion, FuzzySnapshot, Host, SnapshotStep};
use zkd_replication::storage::{Compression, Dir, Disk, RecoveredData, Storage, StorageError};
use zkd_replication::zab::{BatchId, Write};
use zkd_state::pipeline::ZkServer;
use zkd_state::quorum::CommittedAndNextViews;
use zkd_state::tree::DataTree;

use crate::driver_bugs::Mutation;
use crate::server::Process;

/// Number of znodes written in one step of a periodic snapshot.
const SNAPSHOT_STEP_NODES: usize = 4;
/// Number of znodes written in one step of the snapshot that follows a SNAP.
const SNAP_INSTALL_STEP_NODES: usize = 16;

/// Queued work for a server's storage.
pub(crate) enum Job {
    Batch(Vec<Write>, BatchId),
    Reload(BatchId),
    /// Write the dynamic configuration files.
    StoreViews(Box<CommittedAndNextViews>),
    /// Read the transactions after the first zxid up to the second for a learner, within a byte
    /// limit.
    ReadTxns(LinkId, Zxid, Zxid, u64),
    /// Replace the database of the leader of this epoch, as the admin command `restore` does.
    Restore(Box<DataTree>, Epoch),
    Upkeep(UpkeepJob),
}

/// Job that may start a snapshot, and does not wait for the disk itself.
pub(crate) enum UpkeepJob {
    /// The server has begun to serve, in this role and epoch.
    Serving(ServerState, Epoch),
    CheckFiles,
}

/// Counterpart of the `discarded.N` directories, whose files no server reads again.
pub(crate) struct DroppedFiles;

impl SetAside<FaultyDisk> for DroppedFiles {
    fn move_file(&mut self, disk: &FaultyDisk, dir: Dir, name: &str) -> Result<(), StorageError> {
        let moved = disk.remove(dir, name).and_then(|()| disk.sync_dir(dir));
        moved.map_err(|source| StorageError::Io {
            action: "set aside",
            path: disk.path(dir, name),
            source,
        })
    }

    fn copy_file(&mut self, _: &FaultyDisk, _: Dir, _: &str) -> Result<(), StorageError> {
        Ok(())
    }

    fn describe(&self) -> Option<String> {
        None
    }
}

/// Counterpart of the runtime's snapshot thread.
#[derive(Default)]
pub(crate) struct Snapshots {
    /// The current snapshot, and when it was requested, in µs.
    planned: Option<(SnapshotPlan<FaultyDisk>, u64)>,
    file: Option<FuzzySnapshot<FaultyDisk>>,
    failed_at_us: Option<u64>,
    /// Whether an event for the next step is scheduled.
    pub(crate) is_step_scheduled: bool,
}

impl Snapshots {
    pub(crate) fn is_busy(&self) -> bool {
        self.planned.is_some()
    }

    fn activity(&self, now_us: u64) -> SnapshotActivity {
        match self.failed_at_us {
            Some(at_us) if now_us - at_us < SNAPSHOT_RETRY_MS * 1_000 => SnapshotActivity::Failed,
            _ if self.is_busy() => SnapshotActivity::Busy,
            _ => SnapshotActivity::Idle,
        }
    }

    /// Starts a snapshot in the background, or writes it at once if writes must wait for it.
    fn start(&mut self, plan: Option<SnapshotPlan<FaultyDisk>>, zk: &ZkServer, now_us: u64) {
        match plan {
            Some(plan) if plan.blocks_writes => write_whole_snapshot(&plan, zk),
            Some(plan) if !self.is_busy() => self.planned = Some((plan, now_us)),
            _ => {}
        }
    }

    /// Writes the next few znodes.
    pub(crate) fn step(
        &mut self,
        zk: &ZkServer,
        mutation: Mutation,
        now_us: u64,
    ) -> Result<SnapshotStep, StorageError> {
        let step = self.write_chunk(zk, mutation, now_us);
        if !matches!(step, Ok(SnapshotStep::InProgress)) {
            (self.planned, self.file) = (None, None);
            self.failed_at_us = step.is_err().then_some(now_us);
        }
        step
    }

    fn write_chunk(
        &mut self,
        zk: &ZkServer,
        mutation: Mutation,
        now_us: u64,
    ) -> Result<SnapshotStep, StorageError> {
        let Some((plan, requested_us)) = &self.planned else {
            return Ok(SnapshotStep::Abandoned);
        };
        let may_wait = now_us - requested_us < COMMIT_WAIT_MAX_MS * 1_000;
        let file = match &mut self.file {
            Some(file) => file,
            None if may_wait && !plan.is_base_applied(zk) => return Ok(SnapshotStep::InProgress),
            None if mutation == Mutation::SnapshotOffByOne => {
                let zxid = Zxid(zk.tree().read().last_processed_zxid().0 + 1);
                let file = FuzzySnapshot::begin(plan.disk.clone(), zxid, Compression::None)?;
                self.file.insert(file)
            }
            None => self.file.insert(plan.begin(zk)?),
        };
        file.step(zk.tree(), SNAPSHOT_STEP_NODES, || plan.is_wanted(zk))
    }
}

/// Writes a snapshot in one go. As in the runtime, its failure does not stop the server.
fn write_whole_snapshot(plan: &SnapshotPlan<FaultyDisk>, zk: &ZkServer) {
    if let Ok(mut file) = plan.begin(zk) {
        while let Ok(SnapshotStep::InProgress) =
            file.step(zk.tree(), usize::MAX, || plan.is_wanted(zk))
        {}
    }
}

/// Result of a job.
pub(crate) enum JobResult {
    Input(Input),
    ViewsStored(Box<CommittedAndNextViews>),
    Restored(Box<RecoveredData>),
}

/// The worker's view of a simulated server during one run of its storage.
struct SimHost<'a> {
    zk: &'a ZkServer,
    results: Vec<JobResult>,
    /// Set for [`Mutation::NoSync`] while the fsync that ends a run is due.
    skips_fsync: bool,
    frees_old_tree_before_load: bool,
}

impl Host<FaultyDisk> for SimHost<'_> {
    fn tree(&self) -> &RwLock<DataTree> {
        self.zk.tree()
    }

    fn zkd_epoch(&self) -> Epoch {
        self.zk.zkd_epoch()
    }

    fn committed_zxid(&self) -> Option<Zxid> {
        self.zk.data_status().committed()
    }

    fn deliver_completion(&mut self, completion: Completion) {
        self.results.push(JobResult::Input(match completion {
            Completion::BatchDurable(batch_id) => Input::Wrote(batch_id),
            Completion::Reloaded(batch_id, recovered) => Input::Reloaded(batch_id, recovered),
        }));
    }

    fn fsync(&mut self, storage: &mut Storage<FaultyDisk>, _: u64) -> Result<(), StorageError> {
        if self.skips_fsync {
            return Ok(());
        }
        storage.sync()
    }

    fn run_database_load(
        &mut self,
        load: impl FnOnce() -> Result<RecoveredData, StorageError>,
    ) -> Result<RecoveredData, StorageError> {
        if self.frees_old_tree_before_load {
            self.zk
                .close_held_connections("this server frees its data tree");
            self.zk.replace_tree(DataTree::new());
        }
        load()
    }
}

impl Process {
    /// Returns whether the storage needs another run.
    pub(crate) fn has_storage_work(&self) -> bool {
        !self.jobs.is_empty() || self.worker.is_suspended() || !self.reads.held_results.is_empty()
    }

    /// Executes queued jobs and ends with one fsync. After an error the server must stop.
    pub(crate) fn run_storage(
        &mut self,
        mutation: Mutation,
        now_us: u64,
    ) -> Result<Vec<JobResult>, StorageError> {
        let zk = Arc::clone(&self.zk);
        let host = &mut SimHost {
            zk: &zk,
            results: Vec::new(),
            skips_fsync: false,
            frees_old_tree_before_load: self.frees_old_tree_before_load,
        };

        self.worker
            .resume_suspended_batch(SNAP_INSTALL_STEP_NODES, host)?;
        while let Some(job) = self.jobs.pop_front_if(|_| !self.worker.is_suspended()) {
            let worker = &mut self.worker;
            match job {
                Job::Batch(mut writes, batch_id) => {
                    if mutation == Mutation::ForgetAcceptedEpoch {
                        writes.retain(|write| !matches!(write, Write::AcceptedEpoch(_)));
                    }
                    if mutation == Mutation::EpochBeforeHistory
                        && let Some(at) = writes.iter().position(is_current_epoch_write)
                        && at > 0
                        && let Write::CurrentEpoch(epoch) = writes.remove(at)
                    {
                        worker.storage_mut().sync()?;
                        worker.storage_mut().set_current_epoch(epoch)?;
                        self.jobs.push_front(Job::Batch(writes, batch_id));
                        break;
                    }

                    (self.identity_files).clear_clean_stop_before(
                        &writes,
                        &self.dirs,
                        zk.data_status(),
                    );
                    if self.upkeep.must_preserve_files_from(&writes) {
                        let disk = worker.storage().disk();
                        self.upkeep.set_files_aside(disk, &mut DroppedFiles)?;
                    }
                    worker.submit(writes, batch_id, host)?;
                }
                Job::Upkeep(job) => self.run_upkeep(&job, now_us),
                Job::Reload(batch_id) => worker.reload(batch_id, host)?,
                Job::ReadTxns(link, after, until, bytes_max) => {
                    worker.flush(host)?;
                    let disk = worker.storage().disk();
                    let txns = self.reads.read(disk, (after, until), bytes_max);
                    let read = Input::TxnsRead(link, txns);
                    host.results.push(JobResult::Input(read));
                }
                Job::Restore(_, epoch) if worker.storage_mut().accepted_epoch() != epoch => {}
                Job::Restore(tree, _) => {
                    worker.flush(host)?;
                    let last = self.zk.tree().read().last_processed_zxid();
                    let restored = worker.storage_mut().restore(*tree, last)?;
                    host.results.push(JobResult::Restored(Box::new(restored)));
                }
                Job::StoreViews(views) => {
                    // The run ends here so that the power can fail before the next job.
                    host.results.push(JobResult::ViewsStored(views));
                    break;
                }
            }
        }

        host.skips_fsync = mutation == Mutation::NoSync;
        if !self.worker.is_suspended() && self.worker.flush(host)? {
            let storage = self.worker.storage_mut();
            let activity = self.snapshots.activity(now_us);
            let plan = self.upkeep.follow_schedule(storage, &zk, || activity);
            self.snapshots.start(plan, &zk, now_us);
        }
        Ok(std::mem::take(&mut host.results))
    }

    pub(crate) fn run_upkeep(&mut self, job: &UpkeepJob, now_us: u64) {
        let (storage, activity) = (self.worker.storage_mut(), self.snapshots.activity(now_us));
        let plan = match *job {
            UpkeepJob::Serving(state, epoch) => self.upkeep.on_serving(storage, state, epoch),
            UpkeepJob::CheckFiles => self.upkeep.check_files(storage, &self.zk, activity),
        };
        self.snapshots.start(plan, &self.zk, now_us);
    }

    /// Closes the storage of a server that has stopped serving and has no queued job.
    pub(crate) fn close_storage(&mut self, now_us: u64) -> Result<(), StorageError> {
        self.worker.storage_mut().close()?;
        while self.snapshots.is_busy() {
            let end_of_wait_us = now_us + COMMIT_WAIT_MAX_MS * 1_000;
            self.snapshots
                .step(&self.zk, Mutation::None, end_of_wait_us)?;
        }
        let write = |plan| write_whole_snapshot(&plan, &self.zk);
        self.upkeep
            .on_stop(self.worker.storage_mut(), &self.zk, write);
        Ok(())
    }
}

fn is_current_epoch_write(write: &Write) -> bool {
    matches!(write, Write::CurrentEpoch(_))
}
