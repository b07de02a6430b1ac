//! The simulator's counterpart of the storage thread: it feeds queued jobs to the production
//! [`Worker`](crate::storage::worker::Worker) and advances fuzzy snapshots in small steps, so that
//! transactions and crashes fall between the steps.

use parking_lot::RwLock;

use super::driver_bugs::Mutation;
use super::server::Process;
use crate::ids::{Epoch, LinkId, Zxid};
use crate::peer::Input;
use crate::pipeline::ZkServer;
use crate::quorum::CommittedAndNextViews;
use crate::storage::faulty_disk::FaultyDisk;
use crate::storage::worker::{Completion, FuzzySnapshot, Host, SnapshotStep};
use crate::storage::{Compression, RecoveredData, Storage, StorageError};
use crate::tree::DataTree;
use crate::zab::{BatchId, Write};

/// Number of znodes written in one step of a periodic snapshot.
const SNAPSHOT_STEP_NODES: usize = 4;
/// Number of znodes written in one step of the snapshot that follows a SNAP.
const SNAP_INSTALL_STEP_NODES: usize = 16;

/// Queued work for a server's storage.
pub(super) enum Job {
    Batch(Vec<Write>, BatchId),
    Reload(BatchId),
    /// Write the dynamic configuration files.
    StoreViews(Box<CommittedAndNextViews>),
    /// Read the transactions after the first zxid up to the second for a learner, within a byte
    /// limit.
    ReadTxns(LinkId, Zxid, Zxid, u64),
    /// Replace the database of the leader of this epoch, as the admin command `restore` does.
    Restore(Box<DataTree>, Epoch),
}

/// Result of a job.
pub(super) enum JobResult {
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

    fn deliver_completion(&mut self, completion: Completion) {
        self.results.push(JobResult::Input(match completion {
            Completion::BatchDurable(mark) => Input::Wrote(mark),
            Completion::Reloaded(mark, recovered) => Input::Reloaded(mark, recovered),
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
    pub(super) fn has_storage_work(&self) -> bool {
        !self.jobs.is_empty() || self.worker.is_suspended()
    }

    /// Executes queued jobs and ends with one fsync. After an error the server must stop.
    pub(super) fn run_storage(
        &mut self,
        mutation: Mutation,
    ) -> Result<Vec<JobResult>, StorageError> {
        let worker = &mut self.worker;
        let host = &mut SimHost {
            zk: &self.zk,
            results: Vec::new(),
            skips_fsync: false,
            frees_old_tree_before_load: self.frees_old_tree_before_load,
        };
        worker.resume_suspended_batch(SNAP_INSTALL_STEP_NODES, host)?;
        while let Some(job) = self.jobs.pop_front_if(|_| !worker.is_suspended()) {
            match job {
                Job::Batch(mut writes, mark) => {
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
                        self.jobs.push_front(Job::Batch(writes, mark));
                        break;
                    }
                    worker.submit(writes, mark, host)?;
                }
                Job::Reload(mark) => worker.reload(mark, host)?,
                Job::ReadTxns(link, after, until, bytes_max) => {
                    worker.flush(host)?;
                    // A read error does not stop the server: it sends a SNAP instead.
                    let disk = worker.storage().disk();
                    let txns = self.catch_up.read(disk, (after, until), bytes_max);
                    let read = Input::TxnsRead(link, txns.unwrap_or(None));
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
        let has_flushed = !worker.is_suspended() && worker.flush(host)?;
        let results = std::mem::take(&mut host.results);
        if has_flushed && worker.storage().snapshot_due() && self.zk.can_snapshot() {
            self.begin_snapshot(mutation)?;
        }
        Ok(results)
    }

    fn begin_snapshot(&mut self, mutation: Mutation) -> Result<(), StorageError> {
        self.worker.storage_mut().on_snapshot_started();
        if self.snapshot_in_progress.is_some() {
            return Ok(());
        }
        let mut zxid = self.zk.tree().read().last_processed_zxid();
        if mutation == Mutation::SnapshotOffByOne {
            zxid = Zxid(zxid.0 + 1);
        }
        let disk = self.worker.storage().disk().clone();
        self.snapshot_in_progress = Some(FuzzySnapshot::begin(disk, zxid, Compression::None)?);
        Ok(())
    }

    /// Writes the next few znodes of the periodic snapshot.
    pub(super) fn continue_snapshot(&mut self) -> Result<SnapshotStep, StorageError> {
        let Some(mut snapshot) = self.snapshot_in_progress.take() else {
            return Ok(SnapshotStep::Abandoned);
        };
        let is_wanted = || self.zk.can_snapshot();
        let step = snapshot.step(self.zk.tree(), SNAPSHOT_STEP_NODES, is_wanted)?;
        if step == SnapshotStep::InProgress {
            self.snapshot_in_progress = Some(snapshot);
        }
        Ok(step)
    }
}

fn is_current_epoch_write(write: &Write) -> bool {
    matches!(write, Write::CurrentEpoch(_))
}
