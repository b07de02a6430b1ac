//! The storage thread: runs [`zkd_replication::storage::worker`] on the real disk.
//!
//! It submits all queued batches and then flushes once (group commit). This module adds what the
//! worker leaves out: the job queue, metrics, and the threads for snapshots, purges and log reads.
//! Any error of the worker stops the server.
//!
//! The next fsync starts as soon as the previous one has finished. A pause of up to 750 µs between
//! them saved fsyncs, but cost 256 writers 15 % of their throughput. Holding new requests back
//! during an fsync gained nothing either.
//!
//! No fsync runs on the event loop, although that would save two context switches. A slow one would
//! delay this server's clients while the other servers form a quorum.

pub(crate) mod auto_discarded;
pub(crate) mod backlog;
pub(crate) mod identity_writer;
mod queue;
pub(crate) mod set_aside;
mod snapshot_task;
pub(crate) mod space;

use std::sync::Arc;
use std::sync::atomic::{AtomicI64, Ordering};
use std::sync::mpsc::Receiver;
use std::time::{Duration, Instant};

use parking_lot::{Mutex, RwLock};
use tokio::sync::oneshot;
use zkd_config::Config;
use zkd_proto::event::ServerState;
use zkd_proto::ids::{Epoch, LinkId, Zxid};
use zkd_proto::log;
use zkd_replication::database::{
    FILE_CHECK_INTERVAL_MS, SNAPSHOT_RETRY_MS, SnapshotActivity, SnapshotPlan, Upkeep,
};
use zkd_replication::peer::Input;
use zkd_replication::storage::catch_up::{CatchUpReader, durable_end};
use zkd_replication::storage::worker::{self, Completion, Host, WrittenSnapshot};
use zkd_replication::storage::{RealDisk, RecoveredData, Storage, StorageError, purge};
use zkd_replication::zab::{BatchId, Write};
use zkd_state::metrics::Metrics;
use zkd_state::pipeline::ZkServer;
use zkd_state::tree::DataTree;

use self::backlog::DiskBacklog;
use self::identity_writer::SharedIdentityFiles;
use self::queue::JobQueue;
use self::set_aside::DiscardedDirs;
use self::snapshot_task::SnapshotTask;
use self::space::{FreeSpace, SpaceMonitor};
use crate::error::SnapshotError;
use crate::inbox::DriverSender;
use crate::os::malloc_trim;
use crate::os::memory_budget::MemoryBudget;

/// Number of znodes that a snapshot serializes per acquisition of the tree's read lock.
const SNAPSHOT_CHUNK_NODES: usize = 256;

/// Size of the ensemble for which the chunks of the transaction log for learners are sized.
const TYPICAL_MEMBERS: usize = 5;

/// Work item for the storage thread.
pub(crate) enum Job {
    /// Writes that share one fsync, with their batch id and the time at which they were queued.
    Batch(Vec<Write>, BatchId, Instant),
    /// Reloads the database from disk.
    Reload(BatchId),
    /// Writes files outside the database that must be durable before any later job runs.
    DurableSideWrite(Box<dyn FnOnce() -> Result<(), StorageError> + Send>),
    /// Runs work on closed files in a background thread with this name. It starts once all earlier
    /// jobs are durable and delays no write.
    Background(&'static str, BackgroundWork),
    /// Takes a snapshot and sends the result.
    Snapshot(SnapshotReply),
    /// Replaces the database with this tree and returns its zxid. In an ensemble, this happens only
    /// if no later epoch than this one has been accepted.
    Restore(
        Box<DataTree>,
        Option<Epoch>,
        oneshot::Sender<Result<Zxid, SnapshotError>>,
    ),
    /// Records that the server has begun to serve, in this role and epoch.
    Serving(ServerState, Epoch),
    /// Replaces the files that a restart would need, if they are missing.
    CheckFiles,
    /// Records that a read for a learner has found corruption in the transaction log.
    CorruptLog,
    /// Flushes the pending writes and stops the thread.
    Stop,
}

/// Channel on which the result of a requested snapshot is sent.
type SnapshotReply = oneshot::Sender<Result<(WrittenSnapshot, SnapshotPause), SnapshotError>>;

/// Guard that skips periodic snapshots. They could replace a requested snapshot's file, or let a
/// purge remove the logs that it needs.
#[derive(Debug)]
pub(crate) struct SnapshotPause {
    _snapshot_lock: Arc<Mutex<()>>,
}

/// Handle for taking and restoring snapshots through the storage thread.
#[derive(Clone)]
pub(crate) struct SnapshotHandle(JobQueue);

impl SnapshotHandle {
    /// Takes a new snapshot, or returns why that failed.
    pub(crate) async fn take(&self) -> Result<(WrittenSnapshot, SnapshotPause), SnapshotError> {
        let (reply, result) = oneshot::channel();
        self.0.push(Job::Snapshot(reply));
        result.await.unwrap_or(Err(SnapshotError::ShuttingDown))
    }

    /// Runs `work` on closed files in a background thread. The files may be purged or truncated
    /// meanwhile. Returns `None` if the thread could not be started.
    pub(crate) async fn run_in_background<T: Send + 'static>(
        &self,
        work: impl FnOnce(&RealDisk) -> T + Send + 'static,
    ) -> Option<T> {
        let (reply, done) = oneshot::channel();
        let work = move |disk: &RealDisk, _: &DriverSender, _: &Mutex<()>| {
            let _ = reply.send(work(disk));
        };
        self.0.push(Job::Background("backup", Box::new(work)));
        done.await.ok()
    }

    /// Replaces this server's database with `tree`, and returns the database's new zxid.
    pub(crate) async fn restore(
        &self,
        tree: DataTree,
        epoch: Option<Epoch>,
    ) -> Result<Zxid, SnapshotError> {
        let (reply, restored) = oneshot::channel();
        self.0.push(Job::Restore(Box::new(tree), epoch, reply));
        restored.await.unwrap_or(Err(SnapshotError::ShuttingDown))
    }
}

/// Closure that a background thread runs. It can send its result to the driver. While it holds the
/// mutex, no other thread purges or truncates files, but learner synchronization may have to wait.
type BackgroundWork = Box<dyn FnOnce(&RealDisk, &DriverSender, &Mutex<()>) + Send>;

/// Handle for requesting purges from the storage thread.
pub(crate) struct PurgeHandle(JobQueue);

impl PurgeHandle {
    /// Purges all but the newest `retain` snapshots. This runs in the background, because removing
    /// the 17 files of a tree with 1,000,000 znodes has taken 0.6 s.
    pub(crate) fn purge(&self, retain: usize) {
        self.0.push(Self::job(retain));
    }

    fn job(retain: usize) -> Job {
        let purge = move |disk: &RealDisk, _: &DriverSender, old_files: &Mutex<()>| {
            let _old_files = old_files.lock();
            let expired = auto_discarded::remove(&auto_discarded::expired_discarded_dirs(disk));
            match purge(disk, retain).map(|files| [expired, files].concat()) {
                Ok(removed) if removed.is_empty() => {}
                Ok(removed) => {
                    let names = removed.join(", ");
                    log::info!(
                        "Purge task completed: purged {} old files: {names}",
                        removed.len()
                    );
                }
                // Leftover old files do not endanger the data.
                Err(error) => log::warn!(
                    %error,
                    "Error occurred while purging; retrying at the next purge interval"
                ),
            }
        };
        Job::Background("purge", Box::new(purge))
    }
}

/// Handles that a [`BackgroundWork`] needs to run without the storage thread.
#[derive(Clone)]
struct BackgroundContext {
    disk: RealDisk,
    driver: DriverSender,
    old_files: Arc<Mutex<()>>,
}

/// Handle of the storage thread.
pub(crate) struct StorageThread {
    queue: JobQueue,
    pub(crate) free_space: Arc<FreeSpace>,
    thread: std::thread::JoinHandle<()>,
    catch_up: CatchUpReader,
    background: BackgroundContext,
    durable_zxid: Arc<AtomicI64>,
}

impl StorageThread {
    pub(crate) fn start(
        storage: Storage<RealDisk>,
        (upkeep, clean_stop): (Upkeep, Option<SharedIdentityFiles>),
        server: Arc<ZkServer>,
        metrics: Arc<Metrics>,
        driver: DriverSender,
        config: &Config,
        backlog: Arc<DiskBacklog>,
    ) -> std::io::Result<Self> {
        let slow_sync = Duration::from_millis(config.fsync_warning_threshold_ms);
        let retain_count = config.snap_retain_count as usize;
        let worker = Worker {
            upkeep,
            clean_stop,
            space: SpaceMonitor {
                retain_count: (!config.never_purges).then_some(retain_count),
                ..SpaceMonitor::default()
            },
            ..Worker::new(storage, server, metrics, driver, slow_sync, backlog)
        };
        // The first DIFF must already fit.
        worker.check_space(None);
        let free_space = Arc::clone(&worker.space.free);

        let chunk_bytes = worker.host.budget.flow_limits(TYPICAL_MEMBERS).link_window;
        let catch_up = CatchUpReader::for_storage(worker.batch_executor.storage(), chunk_bytes);
        let host = &worker.host;
        let disk = worker.batch_executor.storage().disk().clone();
        let background = BackgroundContext {
            disk,
            driver: host.driver.clone(),
            old_files: Arc::clone(&host.old_files_lock),
        };
        let durable_zxid = Arc::clone(&host.durable_zxid);

        let (queue, thread) = JobQueue::spawn(worker)?;
        tokio::spawn(request_file_checks(queue.clone()));
        Ok(Self {
            queue,
            free_space,
            thread,
            catch_up,
            background,
            durable_zxid,
        })
    }

    /// Reads transactions for a learner ([`CatchUpReader::read_while`]), and reports them as
    /// [`Input::TxnsRead`]. Only those that are not durable yet wait for the queued jobs.
    pub(crate) fn read_txns(
        &self,
        link: LinkId,
        (after, until): (Zxid, Zxid),
        bytes_max: u64,
        is_wanted: impl Fn() -> bool + Clone + Send + 'static,
    ) {
        let reader = self.catch_up.clone();
        let durable = Zxid(self.durable_zxid.load(Ordering::Acquire));
        let end = durable_end((after, until), bytes_max, durable);

        let queue = self.queue.clone();
        let read = move |disk: &RealDisk, driver: &DriverSender, old_files: &Mutex<()>| {
            let _old_files = old_files.lock();
            let txns = reader.read_while(disk, (after, end.unwrap_or(until)), bytes_max, is_wanted);
            let txns = txns.unwrap_or_else(|error| {
                log::warn!(
                    %error,
                    "failed to read a DIFF from the transaction log; sending a SNAP instead"
                );
                if error.is_damage() {
                    queue.push(Job::CorruptLog);
                }
                None
            });
            driver.send_input(Input::TxnsRead(link, txns));
        };

        if end.is_some() {
            let BackgroundContext {
                disk,
                driver,
                old_files,
            } = self.background.clone();
            let read = read.clone();
            let thread = std::thread::Builder::new().name("history".to_owned());
            let spawned = thread.spawn(move || read(&disk, &driver, &old_files));
            if spawned.is_ok() {
                return;
            }
        }
        self.push(Job::Background("history", Box::new(read)));
    }

    /// Queues a job. If the thread has stopped, it has already reported why, and the job is
    /// dropped.
    pub(crate) fn push(&self, job: Job) {
        self.queue.push(job);
    }

    /// Returns a handle for the purge task.
    pub(crate) fn purge_handle(&self) -> PurgeHandle {
        PurgeHandle(self.queue.clone())
    }

    /// Returns a handle for taking and restoring snapshots.
    pub(crate) fn snapshots(&self) -> SnapshotHandle {
        SnapshotHandle(self.queue.clone())
    }

    /// Finishes the queued jobs and stops the thread.
    pub(crate) fn stop(self) {
        self.push(Job::Stop);
        let _ = self.thread.join();
    }
}

async fn request_file_checks(queue: JobQueue) {
    loop {
        tokio::time::sleep(Duration::from_millis(FILE_CHECK_INTERVAL_MS)).await;
        queue.push(Job::CheckFiles);
    }
}

/// The batch executor with the runtime state that it needs.
struct Worker {
    batch_executor: worker::Worker<RealDisk>,
    host: BatchExecutorContext,
    backlog: Arc<DiskBacklog>,
    snapshots: SnapshotThreads,
    upkeep: Upkeep,
    /// The `identity` files, while they record a clean stop.
    clean_stop: Option<SharedIdentityFiles>,
    space: SpaceMonitor,
    /// Bytes of the batches since the last flush, which the free space may not show yet.
    unflushed_bytes: u64,
    /// True if a snapshot is to follow the next flush, because the disk is nearly full.
    needs_early_snapshot: bool,
}

/// The state that the threads that write snapshots share.
#[derive(Default)]
struct SnapshotThreads {
    /// Held while a snapshot is written. Each snapshot thread owns a clone until it has finished.
    lock: Arc<Mutex<()>>,
    /// When the last snapshot failed, if it did.
    failed_at: Arc<Mutex<Option<Instant>>>,
    /// The thread of the latest snapshot that no caller has requested.
    latest: Option<std::thread::JoinHandle<()>>,
}

impl SnapshotThreads {
    /// Returns true if a snapshot is being written, waits for its turn, or is prepared for download.
    fn is_busy(&self) -> bool {
        Arc::strong_count(&self.lock) > 1
    }

    fn activity(&self) -> SnapshotActivity {
        let retry = Duration::from_millis(SNAPSHOT_RETRY_MS);
        match *self.failed_at.lock() {
            Some(at) if at.elapsed() < retry => SnapshotActivity::Failed,
            _ if self.is_busy() => SnapshotActivity::Busy,
            _ => SnapshotActivity::Idle,
        }
    }

    fn task(&self, server: &Arc<ZkServer>, plan: SnapshotPlan<RealDisk>) -> SnapshotTask {
        SnapshotTask {
            server: Arc::clone(server),
            plan,
            lock: Arc::clone(&self.lock),
            failed_at: Arc::clone(&self.failed_at),
        }
    }
}

/// The batch executor's access to the running server.
struct BatchExecutorContext {
    server: Arc<ZkServer>,
    metrics: Arc<Metrics>,
    driver: DriverSender,
    budget: MemoryBudget,
    /// Held while old files are removed or read.
    old_files_lock: Arc<Mutex<()>>,
    /// The last zxid that the last fsync has covered.
    durable_zxid: Arc<AtomicI64>,
    /// An fsync that takes longer is logged (`fsync.warningthresholdms`).
    fsync_warning_threshold: Duration,
}

impl Host<RealDisk> for BatchExecutorContext {
    fn tree(&self) -> &RwLock<DataTree> {
        self.server.tree()
    }

    fn zkd_epoch(&self) -> Epoch {
        self.server.zkd_epoch()
    }

    fn committed_zxid(&self) -> Option<Zxid> {
        self.server.data_status().committed()
    }

    fn deliver_completion(&mut self, completion: Completion) {
        let input = match completion {
            Completion::BatchDurable(space::PART_OF_BATCH) => return,
            Completion::BatchDurable(batch_id) => Input::Wrote(batch_id),
            Completion::Reloaded(batch_id, recovered) => Input::Reloaded(batch_id, recovered),
        };
        self.driver.send_input(input);
    }

    fn fsync(&mut self, storage: &mut Storage<RealDisk>, txns: u64) -> Result<(), StorageError> {
        let begin = Instant::now();
        let synced = storage.sync();
        let took = begin.elapsed();
        if synced.is_ok() {
            self.durable_zxid
                .store(storage.last_logged_zxid().0, Ordering::Release);
        }

        if txns > 0 {
            self.metrics.sync_processor_batch_size.record(txns);
            let flushed = &self.metrics.sync_processor_queue_flush_time_ms;
            flushed.record_us(micros(took));
        }

        if !storage.options().force_sync {
            return synced;
        }
        self.metrics.fsynctime.record_us(micros(took));
        if took >= self.fsync_warning_threshold {
            self.metrics.fsync_threshold_exceed_count.increment();
            log::warn!(
                took_ms = took.as_millis(),
                "fsync-ing the write ahead log took too long, which will adversely effect \
                 operation latency (fsync.warningthresholdms)"
            );
        }
        synced
    }

    fn run_database_load(
        &mut self,
        load: impl FnOnce() -> Result<RecoveredData, StorageError>,
    ) -> Result<RecoveredData, StorageError> {
        let _old_files = self.old_files_lock.lock();
        if !self.budget.fits_second_tree() {
            self.server
                .close_held_connections("this server is dropping its data tree to reload it");
            self.server.replace_tree(DataTree::new());
            malloc_trim::trim();
        }
        load()
    }
}

impl Worker {
    fn new(
        storage: Storage<RealDisk>,
        server: Arc<ZkServer>,
        metrics: Arc<Metrics>,
        driver: DriverSender,
        slow_sync: Duration,
        backlog: Arc<DiskBacklog>,
    ) -> Self {
        let durable_zxid = Arc::new(AtomicI64::new(storage.last_logged_zxid().0));
        Self {
            batch_executor: worker::Worker::new(storage),
            backlog,
            host: BatchExecutorContext {
                budget: MemoryBudget::from_config(&server.options().load),
                server,
                metrics,
                driver,
                old_files_lock: Arc::default(),
                durable_zxid,
                fsync_warning_threshold: slow_sync,
            },
            snapshots: SnapshotThreads::default(),
            upkeep: Upkeep::default(),
            clean_stop: None,
            space: SpaceMonitor::default(),
            unflushed_bytes: 0,
            needs_early_snapshot: false,
        }
    }

    /// Executes `first` and every job queued after it, with one fsync. Returns false after
    /// [`Job::Stop`].
    fn run_jobs_with_one_fsync(
        &mut self,
        first: Job,
        jobs: &Receiver<Job>,
    ) -> Result<bool, StorageError> {
        let mut next = Some(first);
        while let Some(job) = next {
            if matches!(job, Job::Stop) {
                self.flush_and_snapshot_if_due()?;
                self.close()?;
                return Ok(false);
            }
            self.execute(job)?;
            next = jobs.try_recv().ok();
        }
        self.flush_and_snapshot_if_due().map(|()| true)
    }

    fn close(&mut self) -> Result<(), StorageError> {
        let (storage, server) = (self.batch_executor.storage_mut(), &self.host.server);
        storage.close()?;
        // A background snapshot either completes or notices the stop.
        drop(self.snapshots.lock.lock());
        self.upkeep.on_stop(storage, server, |plan| {
            let _logged = self.snapshots.task(server, plan).run();
        });
        Ok(())
    }

    /// Returns the task of a snapshot that starts now.
    fn snapshot_task(&self) -> SnapshotTask {
        let plan = self.upkeep.plan(self.batch_executor.storage());
        self.snapshots.task(&self.host.server, plan)
    }

    fn take_snapshot(&mut self, plan: Option<SnapshotPlan<RealDisk>>) {
        match plan.map(|plan| self.snapshots.task(&self.host.server, plan)) {
            Some(task) if task.plan.blocks_writes => _ = task.run(),
            Some(task) => self.snapshots.latest = task.spawn(None),
            None => {}
        }
    }

    fn execute(&mut self, job: Job) -> Result<(), StorageError> {
        match job {
            Job::Batch(writes, batch_id, since) => self.write_batch(writes, batch_id, since)?,
            Job::Reload(batch_id) => self.batch_executor.reload(batch_id, &mut self.host)?,
            Job::Background(name, work) => {
                self.flush_and_snapshot_if_due()?;
                self.spawn_background(name, work);
            }
            Job::Restore(_, Some(epoch), reply)
                if self.batch_executor.storage_mut().accepted_epoch() != epoch =>
            {
                let _ = reply.send(Err(SnapshotError::LeadershipLost(epoch)));
            }
            Job::Restore(tree, _, reply) => {
                self.flush_and_snapshot_if_due()?;
                let _old_files = self.host.old_files_lock.lock();
                let last = self.host.tree().read().last_processed_zxid();
                let restored = self.batch_executor.storage_mut().restore(*tree, last)?;
                self.host.driver.send_restored_database(restored, reply);
            }
            Job::Snapshot(reply) => {
                self.flush_and_snapshot_if_due()?;
                self.batch_executor.storage_mut().on_snapshot_started();
                self.snapshot_task().spawn(Some(reply));
            }
            Job::Serving(state, epoch) => {
                let storage = self.batch_executor.storage_mut();
                let plan = self.upkeep.on_serving(storage, state, epoch);
                self.take_snapshot(plan);
            }
            Job::CheckFiles => {
                self.check_space_periodically();
                let storage = self.batch_executor.storage_mut();
                let server = &self.host.server;
                let activity = self.snapshots.activity();
                let plan = self.upkeep.check_files(storage, server, activity);
                self.take_snapshot(plan);
            }
            Job::CorruptLog => Upkeep::on_corrupt_log(self.batch_executor.storage_mut()),
            Job::DurableSideWrite(work) => work()?,
            Job::Stop => {}
        }
        Ok(())
    }

    fn write_batch(
        &mut self,
        mut writes: Vec<Write>,
        batch_id: BatchId,
        queued_at: Instant,
    ) -> Result<(), StorageError> {
        let begin = Instant::now();
        let is_txn = |write: &&Write| matches!(write, Write::Txn(_));
        let txns = writes.iter().filter(is_txn).count() as u64;
        let queued = &self.host.metrics.sync_processor_queue_time_ms;
        queued.record_us_repeated(micros(begin - queued_at), txns);

        self.clean_stop
            .take_if(|files| files.clear_clean_stop_before(&writes));
        if self.upkeep.must_preserve_files_from(&writes) {
            let _old_files = self.host.old_files_lock.lock();
            let disk = self.batch_executor.storage().disk();
            self.upkeep
                .set_files_aside(disk, &mut DiscardedDirs::default())?;
        }

        let accounted_bytes = self.backlog.accounted_bytes(&writes);
        self.make_space_for_batch(&mut writes)?;
        self.batch_executor
            .submit(writes, batch_id, &mut self.host)?;
        while self.batch_executor.is_suspended() {
            self.batch_executor
                .resume_suspended_batch(SNAPSHOT_CHUNK_NODES, &mut self.host)?;
        }
        self.backlog.remove(accounted_bytes);

        if let Some(per_txn_us) = micros(begin.elapsed()).checked_div(txns) {
            self.host.metrics.sync_process_time.record_us(per_txn_us);
        }
        Ok(())
    }

    /// Flushes the submitted batches, then starts a snapshot if one is due.
    fn flush_and_snapshot_if_due(&mut self) -> Result<(), StorageError> {
        self.unflushed_bytes = 0;
        if self.batch_executor.flush(&mut self.host)? {
            let (storage, server) = (self.batch_executor.storage_mut(), &self.host.server);
            let activity = || self.snapshots.activity();
            let plan = if std::mem::take(&mut self.needs_early_snapshot)
                && server.can_snapshot()
                && activity() == SnapshotActivity::Idle
            {
                storage.on_snapshot_started();
                Some(self.upkeep.plan(storage))
            } else {
                self.upkeep.follow_schedule(storage, server, activity)
            };
            self.take_snapshot(plan);
        }
        Ok(())
    }

    fn spawn_background(&self, name: &'static str, work: BackgroundWork) {
        let (disk, driver) = (
            self.batch_executor.storage().disk().clone(),
            self.host.driver.clone(),
        );
        let old_files = Arc::clone(&self.host.old_files_lock);
        let spawned = std::thread::Builder::new()
            .name(name.to_owned())
            .spawn(move || work(&disk, &driver, &old_files));
        if let Err(error) = spawned {
            log::warn!(%error, "failed to start the {name} thread; skipping this task");
        }
    }
}

/// Returns the total size of the transactions among `writes`.
pub(crate) fn txn_bytes(writes: &[Write]) -> u64 {
    let sizes = writes.iter().map(|write| match write {
        Write::Txn(proposal) => proposal.txn.len() as u64,
        _ => 0,
    });
    sizes.sum()
}

fn micros(time: Duration) -> u64 {
    u64::try_from(time.as_micros()).unwrap_or(u64::MAX)
}

#[cfg(test)]
mod tests {
    use zkd_proto::ids::{SessionId, Xid};
    use zkd_proto::record::opcode::OpCode;
    use zkd_proto::record::txn::{ErrorTxn, Txn, TxnHeader, TxnRecord};
    use zkd_replication::storage::StorageOptions;
    use zkd_replication::zab::Proposal;
    use zkd_state::pipeline::ServerOptions;

    use super::*;

    fn batch(first: i64) -> Job {
        let writes = (first..first + 20).map(|zxid| {
            Write::Txn(Proposal {
                zxid: Zxid(zxid),
                txn: bytes::Bytes::from_static(b"a txn"),
            })
        });
        Job::Batch(
            writes.collect(),
            BatchId(first.cast_unsigned()),
            Instant::now(),
        )
    }

    fn worker(dir: &tempfile::TempDir) -> Worker {
        let start = zkd_proto::time::Instant(0);
        let disk = RealDisk::open(dir.path(), dir.path(), true).unwrap();
        let options = StorageOptions {
            snap_count: 4,
            prealloc_bytes: 0,
            ..StorageOptions::default()
        };
        let (storage, _) = Storage::open(disk, options).unwrap();
        let (driver, _inputs) = DriverSender::new();
        let server = Arc::new(ZkServer::new(ServerOptions::default(), start));
        Worker::new(
            storage,
            server,
            Arc::default(),
            driver,
            Duration::from_secs(9),
            Arc::new(DiskBacklog::new(1 << 20)),
        )
    }

    /// Regression test: after a restart with 1,000,000 znodes, the first session waited 0.6 s for a
    /// purge.
    #[test]
    fn no_write_waits_for_a_purge() {
        let dir = tempfile::tempdir().unwrap();
        let mut worker = worker(&dir);
        let old_files = Arc::clone(&worker.host.old_files_lock);
        let guard = old_files.lock();
        worker.execute(PurgeHandle::job(3)).unwrap();
        worker.execute(batch(1)).unwrap();
        worker.flush_and_snapshot_if_due().unwrap();
        assert_eq!(worker.host.durable_zxid.load(Ordering::Acquire), 20);
        drop(guard);
    }

    /// Regression test: the admin command `snapshot` failed during a periodic snapshot.
    #[test]
    fn requested_snapshot_waits_for_the_previous_one_and_delays_no_write() {
        let dir = tempfile::tempdir().unwrap();
        let mut worker = worker(&dir);
        worker.host.server.start_serving(ServerState::Following);
        let previous = Arc::clone(&worker.snapshots.lock);
        let guard = previous.lock();
        let (reply, mut result) = oneshot::channel();
        worker.execute(Job::Snapshot(reply)).unwrap();
        worker.execute(batch(1)).unwrap();
        worker.flush_and_snapshot_if_due().unwrap();
        let early = result.try_recv().unwrap_err();
        assert_eq!(early, oneshot::error::TryRecvError::Empty);
        drop(guard);
        drop(previous);
        let (written, pause) = result.blocking_recv().unwrap().unwrap();
        assert_eq!(written.name, "snapshot.0");
        assert!(worker.snapshots.is_busy());
        drop(pause);
        assert!(!worker.snapshots.is_busy());
    }

    #[test]
    fn requested_snapshot_leaves_the_file_of_a_snap_alone() {
        let dir = tempfile::tempdir().unwrap();
        let mut worker = worker(&dir);
        let (executor, host) = (&mut worker.batch_executor, &mut worker.host);
        let snap = vec![Write::Snapshot(Zxid::ZERO)];
        executor.submit(snap, BatchId(1), host).unwrap();
        assert_eq!(worker.snapshot_task().run().unwrap(), None);
        let (executor, host) = (&mut worker.batch_executor, &mut worker.host);
        while executor.is_suspended() {
            executor.resume_suspended_batch(1, host).unwrap();
        }
    }

    /// Regression test: commits that came with NEWLEADER waited for the whole snapshot of a large
    /// tree, and so did the thread that responds to the leader's pings. The snapshot was also named
    /// after those commits, although they were logged after it.
    #[test]
    fn snap_is_named_after_its_own_zxid_and_later_txns_are_logged() {
        let dir = tempfile::tempdir().unwrap();
        let mut worker = worker(&dir);
        worker.execute(batch(1)).unwrap();
        worker.flush_and_snapshot_if_due().unwrap();
        let mut tree = DataTree::new();
        let error = TxnRecord {
            header: TxnHeader {
                client_id: SessionId(1),
                cxid: Xid(1),
                zxid: Zxid(25),
                time: 1,
                kind: OpCode::Error.code(),
            },
            txn: Txn::Error(ErrorTxn { code: -5 }),
            digest: None,
        };
        let _ = tree.apply(&error, &mut ());
        // By now the driver has applied the transactions up to 25, which are logged after the
        // snapshot at 21.
        worker.host.server.replace_tree(tree);
        let mut writes = vec![Write::Snapshot(Zxid(21))];
        if let Job::Batch(txns, ..) = batch(21) {
            writes.extend(txns);
        }
        worker
            .execute(Job::Batch(writes, BatchId(99), Instant::now()))
            .unwrap();
        worker.flush_and_snapshot_if_due().unwrap();
        let names = |prefix| {
            let names = std::fs::read_dir(dir.path().join("version-2")).unwrap();
            let mut names: Vec<_> = names
                .map(|entry| entry.unwrap().file_name().into_string().unwrap())
                .filter(|name| name.starts_with(prefix))
                .collect();
            names.sort();
            names
        };
        assert_eq!(names("snapshot."), ["snapshot.0", "snapshot.15"]);
        assert_eq!(names("log."), ["log.16"], "21 is in the snapshot");
    }

    /// After a restart, the tree may contain transactions that will be truncated. A snapshot taken
    /// during learner synchronization would bring back what a TRUNC removed.
    #[test]
    fn no_snapshot_is_taken_before_the_tree_is_known_to_be_committed() {
        let dir = tempfile::tempdir().unwrap();
        let mut worker = worker(&dir);
        worker.execute(batch(1)).unwrap();
        worker.flush_and_snapshot_if_due().unwrap();
        assert!(
            worker.batch_executor.storage().snapshot_due(),
            "due, and not begun"
        );

        worker.host.server.start_serving(ServerState::Following);
        worker.execute(batch(21)).unwrap();
        worker.flush_and_snapshot_if_due().unwrap();
        assert!(!worker.batch_executor.storage().snapshot_due(), "begun");
    }
}
