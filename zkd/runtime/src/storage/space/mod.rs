//! Keeps a server from filling its disk with obsolete files.
//!
//! The free space is checked before writes, by their size, and once a second. [`plan`] decides,
//! and the storage thread executes the result. The batches shrink with the free space, so a check
//! always comes in time.

mod plan;
mod survey;
pub(super) mod volume;

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use zkd_proto::log;
use zkd_replication::storage::{Compression, Dir, RealDisk, StorageError, snapshot_bytes};
use zkd_replication::zab::{BatchId, FlowLimits, Write};

use self::plan::{Demand, Shortage, ample_bytes};
use self::survey::{CorruptSnapshots, SpaceRemedy, Volume, newest_snapshot_and_log_bytes};
use super::{DriverSender, Mutex, SnapshotActivity, Worker, txn_bytes};

/// Bytes of transactions between two checks of the free space.
const CHECK_INTERVAL_BYTES: u64 = 256 << 10;
/// Upper bound on the bytes that the log adds to a transaction.
const RECORD_OVERHEAD_BYTES: u64 = 16;
/// A batch takes at most the free space divided by this.
const BATCHES_PER_FREE_SPACE: u64 = 8;
/// Id under which the first parts of a large batch are submitted. The peer never receives it.
pub(super) const PART_OF_BATCH: BatchId = BatchId(u64::MAX);

/// The result of the latest check, for other threads. They must not wait for a stalled disk.
#[derive(Debug)]
pub(crate) struct FreeSpace {
    /// Bytes in `dataDir` and `dataLogDir`, or `u64::MAX` if the file system reports none.
    bytes: [AtomicU64; 2],
    /// Bytes of a snapshot, if it shares the volume of the transaction log.
    shared_snapshot_bytes: AtomicU64,
}

impl Default for FreeSpace {
    fn default() -> Self {
        Self {
            bytes: [u64::MAX; 2].map(AtomicU64::new),
            shared_snapshot_bytes: AtomicU64::new(0),
        }
    }
}

impl FreeSpace {
    /// Lowers `limits` until a batch fits into the log's volume. A learner then stores a larger DIFF
    /// as a snapshot, unless that would take even more space.
    pub(crate) fn restrict(&self, limits: FlowLimits) -> FlowLimits {
        let batch_max = self.batch_bytes_max();
        let diff_max = batch_max.max(self.shared_snapshot_bytes.load(Ordering::Relaxed));
        let at_most = |limit: usize, bytes: u64| bytes.min(limit as u64) as usize;
        FlowLimits {
            unsettled_max: at_most(limits.unsettled_max, batch_max),
            held_diff_max: at_most(limits.held_diff_max, diff_max),
            ..limits
        }
    }

    fn batch_bytes_max(&self) -> u64 {
        let free = self.bytes[1].load(Ordering::Relaxed);
        CHECK_INTERVAL_BYTES.max(free / BATCHES_PER_FREE_SPACE)
    }

    /// Returns the free space as a Prometheus gauge.
    pub(crate) fn format_metric(&self) -> String {
        const NAME: &str = "zkd_disk_free_bytes";
        let mut text =
            format!("# HELP {NAME} Free space for the files of a directory\n# TYPE {NAME} gauge\n");
        for (dir, bytes) in ["dataDir", "dataLogDir"].iter().zip(&self.bytes) {
            match bytes.load(Ordering::Relaxed) {
                u64::MAX => {}
                bytes => text += &format!("{NAME}{{dir=\"{dir}\"}} {bytes}\n"),
            }
        }
        text
    }

    /// Measures the volumes of `disk`, on which the server is about to store `demand`.
    fn measure(&self, disk: &RealDisk, demand: Demand) -> Vec<Volume> {
        let spaces = [Dir::Snap, Dir::Log].map(|dir| volume::usable_space(disk, dir));
        for (gauge, space) in self.bytes.iter().zip(spaces) {
            gauge.store(
                space.map_or(u64::MAX, |space| space.free),
                Ordering::Relaxed,
            );
        }
        let is_shared = spaces[1].is_some_and(|space| space.has_snapshots);
        let shared_bytes = if is_shared { demand.snapshot } else { 0 };
        self.shared_snapshot_bytes
            .store(shared_bytes, Ordering::Relaxed);

        let volume = |index: usize, dirs: &'static [Dir], demand| {
            let free = spaces[index]?.free;
            Some(Volume { dirs, free, demand })
        };
        let of_log = Demand {
            write: demand.write,
            ..Demand::default()
        };
        // Transactions take no space beside the snapshots.
        let of_snapshots = Demand {
            write: demand.write.map(|_| 0),
            ..demand
        };
        let volumes = match is_shared {
            true => [volume(1, &[Dir::Snap, Dir::Log], demand), None],
            false => [
                volume(0, &[Dir::Snap], of_snapshots),
                volume(1, &[Dir::Log], of_log),
            ],
        };
        volumes.into_iter().flatten().collect()
    }
}

/// Schedule and settings of the checks of the free space.
#[derive(Default)]
pub(super) struct SpaceMonitor {
    /// `autopurge.snapRetainCount`, or `None` if the operator has turned purging off.
    pub(super) retain_count: Option<usize>,
    pub(super) free: Arc<FreeSpace>,
    pub(super) bytes_until_check: u64,
    pub(super) corrupt: CorruptSnapshots,
    /// True while space is made for a batch with a [`Write::Snapshot`].
    pub(super) writes_snapshot: bool,
}

/// Returns the remedy for the `volumes` that may lack space.
fn find_remedy(
    disk: &RealDisk,
    volumes: &[Volume],
    retain_count: usize,
    corrupt: &CorruptSnapshots,
) -> SpaceRemedy {
    let mut remedy = SpaceRemedy::new(corrupt);
    for mut volume in volumes.iter().copied().rev() {
        // The log's volume comes first. If it cannot go on without a snapshot, another volume must
        // make room for that.
        volume.demand.writes_snapshot |= remedy.plan.is_last_chance && volume.demand.snapshot > 0;
        if volume.free < ample_bytes(volume.demand)
            && let Err(error) = remedy.add(disk, &volume, retain_count)
        {
            log::warn!(peer = "disk", %error, "failed to measure the files of a nearly full disk");
        }
    }
    remedy
}

/// Purges a volume that is too full for a start, provided that the server `may_start` with its data.
pub(crate) fn purge_before_start(
    disk: &RealDisk,
    retain_count: usize,
    may_start: impl Fn() -> bool,
) {
    let demand = Demand {
        snapshot: newest_snapshot_and_log_bytes(disk).map_or(0, |(snapshot, _)| snapshot),
        write: Some(0),
        ..Demand::default()
    };
    let corrupt = CorruptSnapshots::default();
    loop {
        let volumes = FreeSpace::default().measure(disk, demand);
        let remedy = find_remedy(disk, &volumes, retain_count, &corrupt);
        let is_due = remedy.plan.shortage == Shortage::Full && remedy.removes_files();
        if !is_due || !may_start() || remedy.purge(disk) {
            return;
        }
    }
}

impl Worker {
    /// Makes space for a batch. If it is too large for that, as one from a leader with a larger disk
    /// can be, its first transactions are taken out and logged in parts.
    pub(super) fn make_space_for_batch(
        &mut self,
        writes: &mut Vec<Write>,
    ) -> Result<(), StorageError> {
        loop {
            let mut room = self.space.free.batch_bytes_max();
            let fitting = writes.iter().take_while(|write| {
                let has_room = room > 0;
                room = room.saturating_sub(txn_bytes(std::slice::from_ref(write)));
                has_room && matches!(write, Write::Txn(_))
            });
            let count = fitting.count();
            if count == 0 || !matches!(writes.get(count), Some(Write::Txn(_))) {
                return self.make_space_for(writes);
            }

            let part = Vec::from_iter(writes.drain(..count));
            self.make_space_for(&part)?;
            self.batch_executor
                .submit(part, PART_OF_BATCH, &mut self.host)?;
        }
    }

    /// Makes space for `writes`, if enough has been written since the last check.
    fn make_space_for(&mut self, writes: &[Write]) -> Result<(), StorageError> {
        let bytes = txn_bytes(writes) + writes.len() as u64 * RECORD_OVERHEAD_BYTES;
        let has_snapshot = writes
            .iter()
            .any(|write| matches!(write, Write::Snapshot(_)));
        self.unflushed_bytes += bytes;
        if bytes < self.space.bytes_until_check && !has_snapshot {
            self.space.bytes_until_check -= bytes;
            return Ok(());
        }
        self.space.bytes_until_check = CHECK_INTERVAL_BYTES;

        self.space.writes_snapshot = has_snapshot;
        let shortage = self.remedy_shortage(bytes);
        self.space.writes_snapshot = false;

        // A full volume has no margin for unchecked writes, or for zeros after them.
        let is_full = shortage? == Shortage::Full;
        if is_full {
            self.space.bytes_until_check = 0;
        }
        self.batch_executor
            .storage_mut()
            .set_log_fills_ahead(!is_full);
        Ok(())
    }

    /// Executes or starts the remedies for a write of `bytes`. Returns the remaining shortage.
    fn remedy_shortage(&mut self, bytes: u64) -> Result<Shortage, StorageError> {
        let mut remedy = self.check_space(Some(self.unflushed_bytes));
        if remedy.plan.shortage >= Shortage::Urgent {
            // The earlier batches must reach the tree, so that a snapshot can replace their log.
            self.batch_executor.flush(&mut self.host)?;
            self.unflushed_bytes = bytes;
            remedy = self.purge_and_check_space(bytes);
        }
        if remedy.plan.shortage >= Shortage::Urgent
            && let Some(snapshot) = self.snapshots.latest.take()
        {
            // The thread has logged any error.
            let _ = snapshot.join();
            remedy = self.purge_and_check_space(bytes);
        }

        let shortage = remedy.plan.shortage;
        if shortage < Shortage::Urgent {
            self.start_remedy(remedy);
        } else if remedy.plan.is_snapshot_due {
            self.snapshot_for_space(shortage);
            return Ok(self.purge_and_check_space(bytes).plan.shortage);
        }
        Ok(shortage)
    }

    /// Checks the space that other programs may have taken, without a pending write.
    pub(super) fn check_space_periodically(&mut self) {
        let remedy = self.check_space(None);
        if remedy.plan.shortage != Shortage::None {
            self.space.bytes_until_check = 0;
        }
        if self.host.server.can_snapshot() {
            self.start_remedy(remedy);
        }
    }

    /// Measures the volumes before a `write` of this many bytes.
    pub(super) fn check_space(&self, write: Option<u64>) -> SpaceRemedy {
        let storage = self.batch_executor.storage();
        let disk = storage.disk();
        let demand = Demand {
            snapshot: snapshot_bytes(&self.host.server.tree().read()),
            snapshot_saving: 0,
            writes_snapshot: self.space.writes_snapshot,
            write,
        };
        let mut volumes = self.space.free.measure(disk, demand);

        let is_short = |volume: &Volume| volume.free < ample_bytes(volume.demand);
        if storage.options().compression != Compression::None
            && volumes.iter().any(is_short)
            && let Some((newest, logged)) = newest_snapshot_and_log_bytes(disk)
        {
            volumes = self
                .space
                .free
                .measure(disk, demand.compressed(newest, logged));
        }

        let Some(retain_count) = self.space.retain_count else {
            return SpaceRemedy::default();
        };
        let mut remedy = find_remedy(disk, &volumes, retain_count, &self.space.corrupt);
        // The log before a snapshot looks current until a write has started the next one.
        remedy.plan.is_snapshot_due &= write.is_some() && !storage.log_chain().names.is_empty();
        remedy
    }

    /// Starts the purge in the background, and the snapshot after the next flush.
    fn start_remedy(&mut self, remedy: SpaceRemedy) {
        self.needs_early_snapshot |= remedy.plan.is_snapshot_due;
        if remedy.removes_files() && !self.host.old_files_lock.is_locked() {
            let work = move |disk: &RealDisk, _: &DriverSender, old_files: &Mutex<()>| {
                let _old_files = old_files.lock();
                remedy.purge(disk);
            };
            self.spawn_background("purge", Box::new(work));
        }
    }

    /// Purges for a write of `bytes`, and returns the remedy that is needed afterwards.
    fn purge_and_check_space(&self, bytes: u64) -> SpaceRemedy {
        loop {
            let remedy = self.check_space(Some(bytes));
            if !remedy.removes_files() {
                return remedy;
            }
            let _old_files = self.host.old_files_lock.lock();
            if remedy.purge(self.batch_executor.storage().disk()) {
                return self.check_space(Some(bytes));
            }
        }
    }

    /// Writes a snapshot while writes wait. In a critical `shortage`, it does not wait for the retry
    /// after a failure, or for a download.
    fn snapshot_for_space(&mut self, shortage: Shortage) {
        let is_idle = self.snapshots.activity() == SnapshotActivity::Idle;
        if !self.host.server.can_snapshot() || !is_idle && shortage < Shortage::Critical {
            return;
        }
        if self.snapshot_task().check_free_space().is_err() {
            return;
        }

        self.needs_early_snapshot = false;
        self.batch_executor.storage_mut().on_snapshot_started();
        let task = self.snapshot_task();
        task.wait_for_start();
        let _logged = task.run();
        // The next write starts a new log, and the one after it can purge this one.
        self.space.bytes_until_check = 0;
    }
}
