//! The storage thread: the one place that writes the log.
//!
//! It takes whatever batches wait, appends them all, and ends with one sync (group commit); only then are
//! their marks told. History reaches the disk before an epoch file is touched. Any error here stops the
//! server: after a failed sync the pages may be gone, and a retry would lie (ZOOKEEPER-2247).

mod desk;

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::mpsc::Receiver;
use std::time::{Duration, Instant};

use parking_lot::Mutex;
use tokio::sync::oneshot;

use crate::ids::Zxid;
use crate::metrics::Metrics;
use crate::peer::Input;
use crate::pipeline::ZkServer;
use crate::planted::{self, Planted};
use crate::storage::{Compression, RealDisk, SnapshotWriter, Storage, StorageError, purge};
use crate::tree::{DataTree, SnapshotCursor};
use crate::zab::{Mark, Write};

use self::desk::Desk;
use super::core::CoreSender;

/// Znodes per turn of a snapshot; the tree's read side is held for one turn.
const SNAPSHOT_CHUNK_NODES: usize = 256;

/// The next write begins a new log, with four syncs in a row. A snapshot of more than so many znodes leaves disk and processor
/// to that for so long; a smaller one is over too soon to be in its way.
const HEAD_START: (usize, Duration) = (10_000, Duration::from_millis(20));

/// More txns than this in one sync show that many clients write side by side.
const CROWD: u64 = 4;
/// The longest rest between two syncs of a crowd's writes.
const REST_MAX: Duration = Duration::from_micros(750);

/// Beside a longer sync two changes of thread do not count.
const QUICK: Duration = Duration::from_millis(1);

/// A snapshot that could not be written is not tried again sooner.
const SNAPSHOT_RETRY: Duration = Duration::from_secs(60);

/// Work for the thread.
pub(super) enum Job {
    /// Writes that end with one sync, and since when they wait.
    Batch(Vec<Write>, Mark, Instant),
    /// Load the database again.
    Reload(Mark),
    /// Files beside the database that have to be durable before any later job is done.
    First(Box<dyn FnOnce() -> Result<(), StorageError> + Send>),
    /// Work on files that are not written any more, by a thread of this name: no write waits for it, and no file that it
    /// looks at is cut meanwhile. It begins when all that was handed over before is on disk.
    Beside(&'static str, Work),
    /// Take a snapshot now, and tell what became of it.
    Snapshot(Told),
    /// Make this tree the database, and tell its zxid.
    Restore(Box<DataTree>, oneshot::Sender<Result<Zxid, String>>),
    /// Sync what is there and end.
    Stop,
}

/// Who waits for a snapshot.
type Told = oneshot::Sender<Result<Taken, String>>;

/// A snapshot that was written.
#[derive(Debug)]
pub(super) struct Taken {
    /// The name of its file.
    pub(super) name: String,
    /// The last txn when it was begun.
    pub(super) begun: Zxid,
    /// The last txn when it was finished; of those between it has a part.
    pub(super) last: Zxid,
}

/// Asks the thread for snapshots, and hands it others.
pub(super) struct SnapshotHandle(Desk);

impl SnapshotHandle {
    /// A new snapshot, or why there is none.
    pub(super) async fn take(&self) -> Result<Taken, String> {
        let (told, taken) = oneshot::channel();
        self.0.push(Job::Snapshot(told));
        taken
            .await
            .unwrap_or_else(|_| Err("the server is ending".to_owned()))
    }

    /// Does something with files that are not written any more, beside the log; `None` if there was no thread for it.
    pub(super) async fn beside<T: Send + 'static>(
        &self,
        work: impl FnOnce(&RealDisk) -> T + Send + 'static,
    ) -> Option<T> {
        let (told, done) = oneshot::channel();
        let work = move |disk: &RealDisk, _: &CoreSender| {
            let _ = told.send(work(disk));
        };
        self.0.push(Job::Beside("backup", Box::new(work)));
        done.await.ok()
    }

    /// Makes `tree` the database of this server, and gives the zxid that it has now.
    pub(super) async fn restore(&self, tree: DataTree) -> Result<Zxid, String> {
        let (told, restored) = oneshot::channel();
        self.0.push(Job::Restore(Box::new(tree), told));
        restored
            .await
            .unwrap_or_else(|_| Err("the server is ending".to_owned()))
    }
}

/// What is done beside the log; it tells the core what came of it.
type Work = Box<dyn FnOnce(&RealDisk, &CoreSender) + Send>;

/// Asks the thread to purge.
pub(super) struct PurgeHandle(Desk);

impl PurgeHandle {
    /// Keeps `retain` snapshots. A file system took 0.6 s to remove the seventeen files of a tree of a million znodes.
    pub(super) fn purge(&self, retain: usize) {
        self.0.push(Self::job(retain));
    }

    fn job(retain: usize) -> Job {
        let purge = move |disk: &RealDisk, _: &CoreSender| match purge(disk, retain) {
            Ok(removed) if removed.is_empty() => {}
            Ok(removed) => {
                let names = removed.join(", ");
                tracing::info!("purged {} old files: {names}", removed.len());
            }
            // Old files that stay are no harm to the data.
            Err(error) => tracing::warn!(
                %error,
                "purging failed; it is tried again at the next interval"
            ),
        };
        Job::Beside("purge", Box::new(purge))
    }
}

/// Handle on the thread.
pub(super) struct StorageThread {
    pub(super) desk: Desk,
    thread: std::thread::JoinHandle<()>,
}

impl StorageThread {
    pub(super) fn start(
        storage: Storage<RealDisk>,
        server: Arc<ZkServer>,
        metrics: Arc<Metrics>,
        core: CoreSender,
        slow_sync: Duration,
    ) -> std::io::Result<Self> {
        let worker = Worker {
            storage,
            server,
            metrics,
            core,
            snapshotting: Arc::default(),
            snapshot_failed: Arc::default(),
            old_files: Arc::default(),
            slow_sync,
            unsynced: 0,
            rest_until: None,
            last_sync: Duration::ZERO,
        };
        let (desk, thread) = Desk::open(worker)?;
        Ok(Self { desk, thread })
    }

    /// Hands over a job. A thread that has ended had a reason, which it told.
    pub(super) fn push(&self, job: Job) {
        self.desk.push(job);
    }

    /// A handle for the purge task.
    pub(super) fn purge_handle(&self) -> PurgeHandle {
        PurgeHandle(self.desk.clone())
    }

    /// A handle for whoever wants a snapshot.
    pub(super) fn snapshots(&self) -> SnapshotHandle {
        SnapshotHandle(self.desk.clone())
    }

    /// Finishes what waits and ends the thread.
    pub(super) fn stop(self) {
        self.push(Job::Stop);
        let _ = self.thread.join();
    }
}

struct Worker {
    storage: Storage<RealDisk>,
    server: Arc<ZkServer>,
    metrics: Arc<Metrics>,
    core: CoreSender,
    snapshotting: Arc<AtomicBool>,
    /// When the last snapshot failed, if it did.
    snapshot_failed: Arc<Mutex<Option<Instant>>>,
    /// Held by whoever removes old files, or goes back to them.
    old_files: Arc<Mutex<()>>,
    /// A sync that takes longer is told (`fsync.warningthresholdms`).
    slow_sync: Duration,
    /// Txns appended since the last sync.
    unsynced: u64,
    /// No sync begins before.
    rest_until: Option<Instant>,
    last_sync: Duration,
}

impl Worker {
    /// Does `first` and whatever waits behind it, with one sync; `false` if it was told to stop.
    fn round(&mut self, first: Job, jobs: &Receiver<Job>) -> Result<bool, StorageError> {
        let (mut next, mut done) = (Some(first), Vec::new());
        while let Some(job) = next {
            if matches!(job, Job::Stop) {
                self.finish(&mut done)?;
                return self.storage.close().map(|()| false);
            }
            self.carry_out(job, &mut done)?;
            next = match jobs.try_recv() {
                Err(_) if self.rest() => jobs.try_recv().ok(),
                more => more.ok(),
            };
        }
        self.finish(&mut done).map(|()| true)
    }

    /// Whether the next sync is likely to be over before anybody would notice.
    fn is_quick(&self) -> bool {
        self.last_sync < QUICK && !self.snapshotting.load(Ordering::Acquire)
    }

    /// Waits until the disk has had its rest; whether there was one. While many clients write side by side, a sync that
    /// begins a little later takes more of their writes along. With 32 of them on three servers that share a disk: 0.17
    /// syncs for a write instead of 0.30, a tenth more writes with a tenth less of the processor for each, and half the
    /// 99th percentile, because a disk that is synced without a pause stands still for 17 ms now and then.
    fn rest(&mut self) -> bool {
        let left = self
            .rest_until
            .take()
            .map(|until| until.saturating_duration_since(Instant::now()));
        let left = left.filter(|left| !left.is_zero());
        if let Some(left) = left {
            std::thread::sleep(left);
        }
        left.is_some()
    }

    fn carry_out(&mut self, job: Job, done: &mut Vec<Mark>) -> Result<(), StorageError> {
        match job {
            Job::Batch(writes, mark, since) => {
                let begin = Instant::now();
                let is_txn = |write: &&Write| matches!(write, Write::Txn(_));
                let txns = writes.iter().filter(is_txn).count() as u64;
                let queued = &self.metrics.sync_processor_queue_time_ms;
                queued.record_us_times(micros(begin - since), txns);
                for write in writes {
                    if let Write::Truncate(to) = write {
                        self.finish(done)?;
                        let _old_files = self.old_files.lock();
                        let recovered = self.storage.truncate(to)?;
                        self.core.peer(Input::Reloaded(mark, Box::new(recovered)));
                        return Ok(());
                    }
                    self.write(write)?;
                }
                if let Some(each) = micros(begin.elapsed()).checked_div(txns) {
                    self.metrics.sync_process_time.record_us(each);
                }
                done.push(mark);
            }
            Job::Reload(mark) => {
                self.finish(done)?;
                let _old_files = self.old_files.lock();
                let recovered = self.storage.reload()?;
                self.core.peer(Input::Reloaded(mark, Box::new(recovered)));
            }
            Job::Beside(name, work) => {
                self.finish(done)?;
                self.beside(name, work);
            }
            Job::Restore(tree, told) => {
                self.finish(done)?;
                let _old_files = self.old_files.lock();
                let last = self.server.tree().read().last_processed_zxid();
                let restored = self.storage.restore(*tree, last)?;
                self.core.restored(restored, told);
            }
            Job::Snapshot(told) => {
                self.finish(done)?;
                self.take_snapshot(Some(told));
            }
            Job::First(work) => work()?,
            Job::Stop => {}
        }
        Ok(())
    }

    fn write(&mut self, write: Write) -> Result<(), StorageError> {
        match write {
            Write::Txn(proposal) => {
                self.unsynced += 1;
                self.storage.append(proposal.zxid, &proposal.txn)
            }
            Write::AcceptedEpoch(epoch) => {
                self.sync()?;
                self.storage.set_accepted_epoch(epoch)
            }
            Write::CurrentEpoch(epoch) => {
                self.sync()?;
                self.storage.set_current_epoch(epoch)
            }
            Write::Snapshot(zxid) => self.take_over(zxid),
            Write::Truncate(_) => {
                unreachable!("a TRUNC stands alone in its batch and was handled before")
            }
        }
    }

    /// Writes the tree that a leader sent. Txns are applied to it meanwhile, and the core must not wait for the whole of
    /// a large tree: they go to the log behind the snapshot.
    fn take_over(&mut self, zxid: Zxid) -> Result<(), StorageError> {
        self.sync()?;
        let disk = self.storage.disk().clone();
        let compression = self.storage.options().compression;
        let mut writer = SnapshotWriter::begin(disk, zxid, compression)?;
        match write_body(&self.server, &mut writer, Meanwhile::Synchronization) {
            Ok(Some((last_zxid, digest))) => {
                writer.finish(Some((last_zxid, digest)), Some(last_zxid), true)?;
                self.storage.take_over(zxid)
            }
            // Another tree is in its place, which stands still until this is done.
            Ok(None) => {
                writer.abandon()?;
                let tree = self.server.tree().read();
                self.storage.write_snapshot(&tree).map(drop)
            }
            Err(error) => {
                // The first error is the one to tell.
                let _ = writer.abandon();
                Err(error)
            }
        }
    }

    fn sync(&mut self) -> Result<(), StorageError> {
        let begin = Instant::now();
        let synced = self.storage.sync();
        let took = begin.elapsed();
        let batch = std::mem::take(&mut self.unsynced);
        if batch > 0 {
            self.last_sync = took;
            self.metrics.sync_processor_batch_size.record(batch);
            let flushed = &self.metrics.sync_processor_queue_flush_time_ms;
            flushed.record_us(micros(took));
        }
        // Twice as long as the sync took: a disk that answers at once is hardly waited for.
        self.rest_until = (batch > CROWD).then(|| begin + took + (took * 2).min(REST_MAX));
        if !self.storage.options().force_sync {
            return synced;
        }
        self.metrics.fsynctime.record_us(micros(took));
        if took >= self.slow_sync {
            self.metrics.fsync_threshold_exceed_count.increment();
            tracing::warn!(
                took_ms = took.as_millis(),
                "a sync of the txn log was slow; clients wait for it"
            );
        }
        synced
    }

    /// One sync for everything that was appended, then the marks.
    fn finish(&mut self, done: &mut Vec<Mark>) -> Result<(), StorageError> {
        if done.is_empty() {
            return Ok(());
        }
        if !planted::is(Planted::AckBeforeSync) {
            self.sync()?;
        }
        for mark in done.drain(..) {
            self.core.peer(Input::Wrote(mark));
        }
        if planted::is(Planted::AckBeforeSync) && self.unsynced > 16 {
            self.sync()?;
        }
        if self.storage.snapshot_due()
            && self.server.is_worth_keeping()
            && !self.rests_from_snapshots()
        {
            self.take_snapshot(None);
        }
        Ok(())
    }

    fn beside(&self, name: &'static str, work: Work) {
        let (disk, core) = (self.storage.disk().clone(), self.core.clone());
        let old_files = Arc::clone(&self.old_files);
        let spawned = std::thread::Builder::new()
            .name(name.to_owned())
            .spawn(move || {
                let _old_files = old_files.lock();
                work(&disk, &core);
            });
        if let Err(error) = spawned {
            tracing::warn!(%error, "no thread for a {name}; it is left out");
        }
    }

    /// Whether the last snapshot failed so lately that another one would, too.
    fn rests_from_snapshots(&self) -> bool {
        let failed = *self.snapshot_failed.lock();
        failed.is_some_and(|at| at.elapsed() < SNAPSHOT_RETRY)
    }

    /// Begins a new log file and writes a snapshot on a thread of its own, while serving goes on. One that cannot be
    /// written is no harm to the data: the log has them all. Only starts take longer, and old logs have to stay.
    fn take_snapshot(&mut self, told: Option<Told>) {
        if self.snapshotting.load(Ordering::Acquire)
            && let Some(told) = told
        {
            let _ = told.send(Err("another snapshot is being written".to_owned()));
            return;
        }
        self.storage.snapshot_started();
        if self.snapshotting.swap(true, Ordering::AcqRel) {
            tracing::warn!("the last snapshot is still being written; this one is skipped");
            return;
        }
        let (server, disk) = (Arc::clone(&self.server), self.storage.disk().clone());
        let compression = self.storage.options().compression;
        let (metrics, busy, failed) = (
            Arc::clone(&self.metrics),
            Arc::clone(&self.snapshotting),
            Arc::clone(&self.snapshot_failed),
        );
        let spawned = std::thread::Builder::new()
            .name("snapshot".to_owned())
            .spawn(move || {
                if server.tree().read().node_count() > HEAD_START.0 {
                    std::thread::sleep(HEAD_START.1);
                }
                let begin = Instant::now();
                let zxid = server.tree().read().last_processed_zxid();
                let taken = write_snapshot(&server, &disk, compression, zxid);
                match &taken {
                    Ok(_) => {
                        let took_ms =
                            u64::try_from(begin.elapsed().as_millis()).unwrap_or(u64::MAX);
                        metrics.snapshottime.record_us(took_ms * 1000);
                        tracing::info!(%zxid, took_ms, "snapshot taken");
                        *failed.lock() = None;
                    }
                    Err(error) => {
                        metrics.snapshot_error_count.increment();
                        tracing::error!(
                            %error,
                            "no snapshot could be taken; clients are served on, for the txn log has every write. It is \
                             tried again with the first write after {} s",
                            SNAPSHOT_RETRY.as_secs()
                        );
                        *failed.lock() = Some(Instant::now());
                    }
                }
                busy.store(false, Ordering::Release);
                if let Some(told) = told {
                    let useless = "this server's znodes are being replaced";
                    let taken = taken.map_err(|error| error.to_string());
                    let _ = told.send(taken.and_then(|taken| taken.ok_or(useless.to_owned())));
                }
            });
        if let Err(error) = spawned {
            self.snapshotting.store(false, Ordering::Release);
            tracing::warn!(%error, "no thread for a snapshot; the log goes on without it");
        }
    }
}

fn micros(time: Duration) -> u64 {
    u64::try_from(time.as_micros()).unwrap_or(u64::MAX)
}

/// Writes the tree as it stands, turn by turn, named after `zxid`. What cannot be finished is removed at once: the room may be
/// needed.
pub(super) fn write_snapshot(
    server: &ZkServer,
    disk: &RealDisk,
    compression: Compression,
    zxid: Zxid,
) -> Result<Option<Taken>, StorageError> {
    let mut writer = SnapshotWriter::begin(disk.clone(), zxid, compression)?;
    match write_body(server, &mut writer, Meanwhile::Clients) {
        Ok(Some((last_zxid, digest))) => {
            let name = writer.finish(Some((last_zxid, digest)), Some(last_zxid), true)?;
            Ok(Some(Taken {
                name,
                begun: zxid,
                last: last_zxid,
            }))
        }
        Ok(None) => writer.abandon().map(|()| None),
        Err(error) => {
            // The first error is the one to tell.
            let _ = writer.abandon();
            Err(error)
        }
    }
}

/// What goes on while a snapshot is written.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Meanwhile {
    /// Clients are served, and their writes need the disk.
    Clients,
    /// The leader waits for this snapshot.
    Synchronization,
}

/// Writes every znode; gives the tree's last zxid then, and its digest. `None` if the snapshot is of no use: a
/// synchronization has put another tree in its place, or the reign ended and the tail of the log, which nobody may ever
/// commit, entered the tree, or the tree turned out to be another than the leader's.
fn write_body(
    server: &ZkServer,
    writer: &mut SnapshotWriter<RealDisk>,
    meanwhile: Meanwhile,
) -> Result<Option<(Zxid, i64)>, StorageError> {
    let mut cursor = SnapshotCursor::new();
    let mut bytes = Vec::with_capacity(64 << 10);
    loop {
        let end = {
            let tree = server.tree().read();
            let useless = meanwhile == Meanwhile::Clients && !server.is_worth_keeping();
            if useless || !cursor.is_of(&tree) {
                return Ok(None);
            }
            cursor
                .next_chunk(&tree, &mut bytes, SNAPSHOT_CHUNK_NODES)
                .then(|| (tree.last_processed_zxid(), tree.digest()))
        };
        writer.write_chunk(&bytes)?;
        let begin = Instant::now();
        if meanwhile == Meanwhile::Clients && writer.sync_in_steps()? {
            // The disk is left to the log for as long as it was held up.
            std::thread::sleep(begin.elapsed());
        }
        bytes.clear();
        if end.is_some() {
            return Ok(end);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::event::ServerState;
    use crate::ids::{SessionId, Xid};
    use crate::pipeline::ServerOptions;
    use crate::record::opcode::OpCode;
    use crate::record::txn::{ErrorTxn, Txn, TxnHeader, TxnRecord};
    use crate::storage::StorageOptions;
    use crate::zab::Proposal;

    fn batch(first: i64) -> Job {
        let writes = (first..first + 20).map(|zxid| {
            Write::Txn(Proposal {
                zxid: Zxid(zxid),
                txn: bytes::Bytes::from_static(b"a txn"),
            })
        });
        Job::Batch(
            writes.collect(),
            Mark(first.cast_unsigned()),
            Instant::now(),
        )
    }

    fn worker(dir: &tempfile::TempDir) -> Worker {
        let start = crate::time::Instant(0);
        let disk = RealDisk::open(dir.path(), dir.path(), true).unwrap();
        let options = StorageOptions {
            snap_count: 4,
            prealloc_bytes: 0,
            ..StorageOptions::default()
        };
        let (storage, _) = Storage::open(disk, options).unwrap();
        let (core, _told) = CoreSender::new();
        Worker {
            storage,
            server: Arc::new(ZkServer::new(ServerOptions::default(), start)),
            metrics: Arc::new(Metrics::default()),
            core,
            snapshotting: Arc::default(),
            snapshot_failed: Arc::default(),
            old_files: Arc::default(),
            slow_sync: Duration::from_secs(9),
            unsynced: 0,
            rest_until: None,
            last_sync: Duration::ZERO,
        }
    }

    /// A single client never waits for anybody else.
    #[test]
    fn only_the_syncs_of_a_crowd_are_followed_by_a_rest() {
        let dir = tempfile::tempdir().unwrap();
        let (mut worker, mut done) = (worker(&dir), Vec::new());
        worker.carry_out(batch(1), &mut done).unwrap();
        let before = Instant::now();
        worker.finish(&mut done).unwrap();
        let until = worker.rest_until.expect("twenty txns are a crowd");
        assert!(until >= before && until <= Instant::now() + REST_MAX);
        worker.rest();
        assert!(!worker.rest() && Instant::now() >= until, "once");
        let alone = Write::Txn(Proposal {
            zxid: Zxid(21),
            txn: bytes::Bytes::from_static(b"a txn"),
        });
        let alone = Job::Batch(vec![alone], Mark(21), Instant::now());
        worker.carry_out(alone, &mut done).unwrap();
        worker.finish(&mut done).unwrap();
        assert!(worker.rest_until.is_none());
    }

    /// Seen: a server that came back with a million znodes purged for 0.6 s, and its first session waited.
    #[test]
    fn no_write_waits_for_a_purge() {
        let dir = tempfile::tempdir().unwrap();
        let mut worker = worker(&dir);
        let (old_files, mut done) = (Arc::clone(&worker.old_files), Vec::new());
        let under_way = old_files.lock();
        worker.carry_out(PurgeHandle::job(3), &mut done).unwrap();
        worker.carry_out(batch(1), &mut done).unwrap();
        worker.finish(&mut done).unwrap();
        assert!(done.is_empty(), "written and synced");
        drop(under_way);
    }

    /// Seen: commits that came with NEWLEADER waited for the whole snapshot of a large tree, and with them the thread that
    /// answers the leader's pings; and the snapshot was named after them though they went to the log behind it.
    #[test]
    fn a_tree_taken_over_is_named_as_it_came_and_what_follows_is_logged() {
        let dir = tempfile::tempdir().unwrap();
        let (mut worker, mut done) = (worker(&dir), Vec::new());
        worker.carry_out(batch(1), &mut done).unwrap();
        worker.finish(&mut done).unwrap();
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
        // By now the core has applied up to 25 what is logged behind the snapshot at 21.
        worker.server.replace_tree(tree);
        let mut writes = vec![Write::Snapshot(Zxid(21))];
        if let Job::Batch(txns, ..) = batch(21) {
            writes.extend(txns);
        }
        worker
            .carry_out(Job::Batch(writes, Mark(99), Instant::now()), &mut done)
            .unwrap();
        worker.finish(&mut done).unwrap();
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

    /// What is in the tree after a start may have to be cut off: a snapshot of it, written beside the
    /// synchronization, brought txns back that a TRUNC had removed.
    #[test]
    fn no_snapshot_is_taken_of_a_tree_that_is_not_settled() {
        let dir = tempfile::tempdir().unwrap();
        let mut worker = worker(&dir);
        let mut done = Vec::new();
        worker.carry_out(batch(1), &mut done).unwrap();
        worker.finish(&mut done).unwrap();
        assert!(worker.storage.snapshot_due(), "due, and not begun");

        worker.server.start_serving(ServerState::Following);
        worker.carry_out(batch(21), &mut done).unwrap();
        worker.finish(&mut done).unwrap();
        assert!(!worker.storage.snapshot_due(), "begun");
    }
}
