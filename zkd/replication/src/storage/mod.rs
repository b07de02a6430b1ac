//! Durable storage: the transaction log, snapshots and epochs, in Apache ZooKeeper's file formats.
//!
//! Invariants:
//! - Once [`Storage::sync`] or an epoch setter returns, the data survives any crash. Zab relies on
//!   this: a server that forgot a proposal it had acknowledged could let a committed write be lost.
//! - Recovery never hides a loss. A server that started silently from a shorter history could vote
//!   for a leader that lacks committed transactions.
//!
//! All calls block, so the driver runs them on a separate thread. This module applies transactions
//! to a [`zkd_state::tree::DataTree`] only during recovery. It knows nothing of quorums: the peer
//! decides what to write and when. Counterpart: `FileTxnSnapLog`.

use bytes::Bytes;
use parking_lot::RwLock;
use zkd_proto::ids::{Epoch, Zxid};
use zkd_proto::prng::Prng;
use zkd_state::tree::DataTree;

pub mod backup;
pub mod catch_up;
pub mod commit_search;
mod completeness;
mod corruption;
mod discarded;
pub mod disk;
mod epoch;
mod error;
mod evidence;
#[cfg(any(test, feature = "sim"))]
pub mod faulty_disk;
pub(crate) mod floor;
mod floor_updates;
mod inspect;
mod integrity;
mod log_chain;
mod log_format;
pub mod offline;
mod purge;
mod recover;
mod recovery_note;
mod repair;
mod replay;
mod restore;
pub mod restored;
pub mod salvage;
mod schedule;
mod snapshot;
pub(crate) mod spare_log;
pub(crate) mod spare_snapshot;
mod sync_marker;
mod truncation;
mod txn_log;
pub mod worker;

#[cfg(test)]
mod tests;

pub use backup::write_database;
pub use disk::{Dir, Disk, DiskFile, ReadOnlyDisk, RealDisk, VolumeSpace};
pub use error::StorageError;
pub use inspect::{LogFileScanner, LogItem, log_names, read_database, snapshot_names};
pub use integrity::IntegrityError;
pub use log_format::LogRecord;
pub use purge::{RETAIN_MIN, SpacePurge, purge, purge_for_space, purgeable, unneeded_files};
pub use recovery_note::RecoveryNote;
pub use schedule::{DueAction, snapshot_bytes};
pub use snapshot::{
    Compression, SalvagedSnapshot, SnapshotWriter, UNSYNCED_MAX_WHILE_SERVING, read_snapshot,
    read_snapshot_if_it_fits,
};
pub use spare_log::WithSpareLog;
pub use txn_log::LogReader;

use self::floor::{Epochs, Floor};
use self::replay::{ReadMode, ReplayedHistory};
use self::schedule::SnapshotSchedule;
use self::txn_log::LogWriter;

/// Name of the file in which the runtime records who wrote a directory.
pub const IDENTITY_FILE: &str = "identity";

/// Start of the name of a directory with files that the server no longer uses.
pub const SET_ASIDE_PREFIX: &str = "discarded.";

/// Start of the name of such a directory if a truncation has created it, and not an operator.
pub const AUTO_DISCARD_PREFIX: &str = "discarded.auto.";

/// Storage configuration. The defaults are those of Apache ZooKeeper.
#[derive(Clone, Debug)]
pub struct StorageOptions {
    /// `preAllocSize`: the step in bytes by which a log file grows; 0 disables preallocation.
    pub prealloc_bytes: u64,
    /// `forceSync`: whether the transaction log is fsynced.
    pub force_sync: bool,
    /// `snapshot.compression.method`: the compression of new snapshots.
    pub compression: Compression,
    /// `digest.enabled`: whether digests are written and compared.
    pub digest_enabled: bool,
    /// `commitLogCount`: how many of the newest transactions recovery returns for learner
    /// synchronization.
    pub commit_log_count: usize,
    /// `snapCount`: a snapshot is due after a random 50 to 100 % of this many transactions.
    pub snap_count: u32,
    /// `snapSizeLimitInKb`, in bytes: a snapshot is also due after a random 50 to 100 % of this
    /// much log data; 0 means no limit.
    pub snap_size_limit_bytes: u64,
    /// Whether the interval between snapshots follows the size of the tree. A snapshot then
    /// precedes the two limits above only if it is much smaller than the log.
    pub scales_snapshots: bool,
    /// `txnLogSizeLimitInKb`, in bytes: the size above which the next transaction starts a new log
    /// file.
    pub log_size_max: Option<u64>,
    /// Whether this server belongs to an ensemble and keeps epoch files.
    pub distributed: bool,
    /// `db.autocreate`: whether a server without a database creates an empty one. Otherwise it must
    /// copy a leader's data before it may vote.
    pub db_autocreate: bool,
    /// Whether the operator confirmed that an empty database is intended
    /// (the file `initialize`).
    pub initialize: bool,
    /// `snapshot.trust.empty`: whether logs may be replayed without a snapshot.
    pub trust_empty_snapshot: bool,
    /// Seed for randomizing when snapshots and zero fills are due, so that the servers of an ensemble
    /// do not write them at the same time.
    pub seed: u64,
}

impl Default for StorageOptions {
    fn default() -> Self {
        Self {
            prealloc_bytes: 64 << 20,
            force_sync: true,
            compression: Compression::None,
            digest_enabled: true,
            commit_log_count: 500,
            snap_count: 100_000,
            snap_size_limit_bytes: 4 << 30,
            scales_snapshots: false,
            log_size_max: None,
            distributed: false,
            db_autocreate: true,
            initialize: false,
            trust_empty_snapshot: false,
            seed: 0,
        }
    }
}

/// State that recovery read from disk.
#[derive(Debug)]
pub struct RecoveredData {
    /// The data tree with every logged transaction applied, committed or not.
    pub tree: DataTree,
    /// Zxid of the last applied transaction, or [`Zxid::NONE`] if there is no usable database.
    pub last_zxid: Zxid,
    /// The newest replayed transactions in order, at most `commit_log_count` of them.
    pub committed: Vec<(Zxid, Bytes)>,
    /// The `acceptedEpoch`. On a standalone server, the epoch of `last_zxid`.
    pub accepted_epoch: Epoch,
    /// The `currentEpoch`. On a standalone server, the epoch of `last_zxid`.
    pub current_epoch: Epoch,
    /// Zxid of the snapshot that recovery started from.
    pub snapshot_zxid: Zxid,
    /// Number of transactions replayed after the snapshot.
    pub replayed: u64,
    /// Set if the history is incomplete or has diverged from the leader's. The server must then
    /// copy its leader's data, and elections must prefer an intact history.
    pub untrusted: Option<IntegrityError>,
    /// Findings and repairs to report in the server log.
    pub notes: Vec<RecoveryNote>,
}

/// What the floor, the sync markers and `restoredEpoch` record about a server's past.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct StoredPast {
    /// True if this server wrote the files last, so that its roster still holds.
    pub has_own_floor: bool,
    pub restored_epoch: Option<Epoch>,
    pub committed: Option<Zxid>,
    /// True if the newest transactions may have come from an Apache leader.
    pub has_apache_data: bool,
}

/// Writer of one server's transaction log and epoch files.
///
/// After any error, every further call fails with [`StorageError::Failed`]. After a failed fsync
/// the kernel may drop the dirty pages, so a retry could succeed without the data.
#[derive(Debug)]
pub struct Storage<D: Disk> {
    disk: D,
    options: StorageOptions,
    log: LogWriter<D>,
    accepted_epoch: Epoch,
    current_epoch: Epoch,
    /// The floor as it was last written, or `None` while there is none to keep up to date.
    floor: Option<Floor>,
    /// True if the history lacked transactions when it was last read, until a leader's snapshot has
    /// replaced it. The floor does not rise meanwhile.
    is_incomplete: bool,
    /// Whether `history.trust.damaged` is set, so that an untrusted history is accepted.
    accepts_damaged_history: bool,
    /// Zxid of the last snapshot installed as the new base of the history, or [`Zxid::NONE`].
    /// Transactions up to it are not logged again.
    installed_snapshot_zxid: Zxid,
    /// Number of logs that startup replayed, unless an installed snapshot has replaced them.
    replayed_log_count: usize,
    /// Bytes of the logs that startup read, including the records before the snapshot.
    replayed_log_bytes: u64,
    /// What the files recorded about this server's past when they were opened.
    pub(crate) past: StoredPast,
    /// True while the files are unreadable, and count as no database.
    ignores_files: bool,
    failed: bool,
    schedule: SnapshotSchedule,
}

impl<D: Disk> Storage<D> {
    /// Opens the data directory: recovers the history, repairs what a crash left, and creates an
    /// empty database if there is none and the options allow it.
    ///
    /// # Errors
    /// If transactions are missing, a file is corrupt in a way that no crash explains, the epoch
    /// files contradict the history, or the disk fails.
    pub fn open(disk: D, options: StorageOptions) -> Result<(Self, RecoveredData), StorageError> {
        Self::open_with(disk, options, false, &mut |_| Ok(()))
    }

    /// Opens the data directory like [`Self::open`], but accepts an incomplete or diverged history
    /// (`history.trust.damaged`). An unreadable history is still rejected.
    ///
    /// # Errors
    /// The same as for [`Self::open`].
    pub fn open_trusting_damaged(
        disk: D,
        options: StorageOptions,
    ) -> Result<(Self, RecoveredData), StorageError> {
        Self::open_with(disk, options, true, &mut |_| Ok(()))
    }

    fn new(disk: D, options: StorageOptions, last: Zxid, epochs: Epochs) -> Self {
        Self {
            log: log_writer(&disk, &options, last),
            schedule: SnapshotSchedule::new(&options),
            disk,
            options,
            accepted_epoch: epochs.accepted,
            current_epoch: epochs.current,
            floor: None,
            is_incomplete: false,
            accepts_damaged_history: false,
            installed_snapshot_zxid: Zxid::NONE,
            replayed_log_count: 0,
            replayed_log_bytes: 0,
            past: StoredPast::default(),
            ignores_files: false,
            failed: false,
        }
    }

    /// Records a loss, counts the replayed transactions toward the next snapshot, and builds the
    /// result of recovery.
    fn finish_recovery(
        &mut self,
        history: ReplayedHistory,
        defect: Option<IntegrityError>,
        last_zxid: Zxid,
        notes: Vec<RecoveryNote>,
    ) -> RecoveredData {
        self.is_incomplete =
            last_zxid == Zxid::NONE || defect.as_ref().is_some_and(IntegrityError::is_loss);

        self.schedule.restart(&self.options);
        let framing = history.replayed * txn_log::RECORD_FRAMING_LEN as u64;
        self.schedule
            .record_logged(history.replayed, history.replayed_bytes + framing);
        RecoveredData {
            tree: history.tree,
            last_zxid,
            committed: history.recent,
            accepted_epoch: self.accepted_epoch,
            current_epoch: self.current_epoch,
            snapshot_zxid: history.snapshot_zxid.unwrap_or(Zxid::ZERO),
            replayed: history.replayed,
            untrusted: defect,
            notes,
        }
    }

    /// Appends a transaction to the current batch. It is durable only after [`Self::sync`].
    ///
    /// A transaction that an installed snapshot already contains is skipped. A leader may send a
    /// tree that is ahead of its transaction stream, and logging those transactions again could
    /// collide with an existing log file.
    ///
    /// # Errors
    /// If a new log file cannot be started, the disk fails, or an earlier call failed.
    pub fn append(&mut self, zxid: Zxid, txn: &[u8]) -> Result<(), StorageError> {
        self.unless_failed(|storage| {
            if zxid <= storage.installed_snapshot_zxid {
                return Ok(());
            }
            storage.log.append(zxid, txn)?;
            let bytes = txn.len() + txn_log::RECORD_FRAMING_LEN;
            storage.schedule.record_logged(1, bytes as u64);
            Ok(())
        })
    }

    /// Makes all appended transactions durable, with one write and one `fdatasync`.
    ///
    /// # Errors
    /// If the disk fails. The server must then stop.
    pub fn sync(&mut self) -> Result<(), StorageError> {
        self.unless_failed(|storage| {
            storage.log.sync()?;
            let max = storage.options.log_size_max;
            if max.is_some_and(|max| storage.log.current_file_bytes() > max) {
                storage.log.roll();
            }
            Ok(())
        })
    }

    /// Fsyncs like [`Self::sync`] and records a clean shutdown. Recovery then treats a missing tail
    /// as data loss and not as a torn write.
    ///
    /// # Errors
    /// The same as for [`Self::sync`].
    pub fn close(&mut self) -> Result<(), StorageError> {
        self.unless_failed(|storage| {
            storage.log.close()?;
            // A clean stop vouches for the whole history, and would make later markers look stale.
            if storage.is_incomplete {
                return Ok(());
            }

            let floor = storage.floor_at_end_of_log();
            storage.store_floor(floor.map(|floor| Floor {
                is_stopped: true,
                ..floor
            }))
        })
    }

    /// Removes every transaction after `to` and recovers the tree again.
    ///
    /// Nothing is removed if `to` is not in this server's history, if only a later snapshot covers
    /// it, or if the remainder would be untrusted. The data on disk may still be needed in those
    /// cases. The result's `last_zxid` then differs from `to`, and the caller must fetch a full
    /// snapshot. Apache ZooKeeper would keep one transaction too many instead.
    ///
    /// # Errors
    /// The same as for [`Self::open`].
    pub fn truncate(&mut self, to: Zxid) -> Result<RecoveredData, StorageError> {
        self.unless_failed(|storage| {
            storage.log.sync()?;
            let mut notes = Vec::new();
            // Drop an unusable history here, so that two trees are never in memory at once.
            let kept = match storage.load(Some(to), &mut notes) {
                Ok((history, None)) if history.last == to => Some(history),
                Err(error) if !error.is_damage() => return Err(error),
                _ => None,
            };
            let Some(history) = kept else {
                notes.clear();
                let (full, defect) = storage.load(None, &mut notes)?;
                let last = if defect.is_none() {
                    full.last
                } else {
                    Zxid::NONE
                };
                return Ok(storage.finish_recovery(full, defect, last, notes));
            };
            let base = history.snapshot_zxid.unwrap_or(Zxid::ZERO);
            storage.discard_after(base, to, history.truncate_at.as_ref())?;
            Ok(storage.finish_recovery(history, None, to, notes))
        })
    }

    /// Recovers the tree from disk again. This is needed after an aborted learner synchronization,
    /// which leaves the tree in memory inconsistent with the transaction log.
    ///
    /// # Errors
    /// The same as for [`Self::open`].
    pub fn reload(&mut self) -> Result<RecoveredData, StorageError> {
        self.unless_failed(|storage| {
            storage.log.sync()?;
            let mut notes = Vec::new();
            let (history, defect) = storage.load(None, &mut notes)?;
            storage.start_log_chain();
            // A server that started without a database must not vote as if it had an empty one.
            let is_missing =
                history.snapshot_zxid.is_none() && history.replayed == 0 && defect.is_none();
            let last = if is_missing { Zxid::NONE } else { history.last };
            Ok(storage.finish_recovery(history, defect, last, notes))
        })
    }

    /// Loads the history up to and including `until`, with its defect if it has one.
    fn load(
        &self,
        until: Option<Zxid>,
        notes: &mut Vec<RecoveryNote>,
    ) -> Result<(ReplayedHistory, Option<IntegrityError>), StorageError> {
        if self.ignores_files {
            return Ok((ReplayedHistory::empty(), None));
        }

        let options = &self.options;
        let (history, found) = recover::load(&self.disk, options, until, ReadMode::Strict, notes)?;
        let trusts_damaged = self.accepts_damaged_history;
        let defect = recover::admit(found.defect, options.distributed, trusts_damaged, notes)?;
        Ok((history, defect))
    }

    /// Truncates the log at `point`, which follows the transaction `last`, and removes the
    /// snapshots after `base`. The next transaction starts a new file.
    fn discard_after(
        &mut self,
        base: Zxid,
        last: Zxid,
        point: Option<&truncation::TruncatePoint>,
    ) -> Result<(), StorageError> {
        // A crash in between must not leave a floor above the history.
        self.lower_floor_to(last)?;
        truncation::discard_after(&self.disk, base, last, point, self.force_sync())?;

        let index = self.log.index.clone();
        self.log = log_writer(&self.disk, &self.options, last);
        self.log.index = index;
        self.installed_snapshot_zxid = Zxid::NONE;
        Ok(())
    }

    /// Durably stores `acceptedEpoch`: the promise not to follow a leader of an epoch before
    /// `epoch`.
    ///
    /// # Errors
    /// If the disk fails.
    pub fn set_accepted_epoch(&mut self, epoch: Epoch) -> Result<(), StorageError> {
        self.unless_failed(|storage| {
            // The zxid stays, so that a TRUNC in the new epoch rarely has to lower it.
            storage.accepted_epoch = epoch;
            let epochs = storage.epochs();
            storage.floor = storage.floor.map(|floor| Floor { epochs, ..floor });
            storage.store_epoch(epoch::ACCEPTED, epoch)
        })
    }

    /// Durably stores `currentEpoch`, which declares that this server has the history of the leader
    /// of `epoch`.
    ///
    /// That history must be durable first. Elections compare `currentEpoch` before the zxid, so
    /// after a crash the server could otherwise win with an incomplete history and truncate
    /// committed transactions on the others (ZOOKEEPER-3911, 4643).
    ///
    /// # Errors
    /// If the disk fails.
    ///
    /// # Panics
    /// If appended transactions have not been fsynced.
    pub fn set_current_epoch(&mut self, epoch: Epoch) -> Result<(), StorageError> {
        assert!(
            self.log.is_synced(),
            "currentEpoch {epoch} must not be stored before the history is"
        );
        self.unless_failed(|storage| {
            // A server that started without a floor may still have a damaged `acceptedEpoch`.
            let accepted = storage.accepted_epoch;
            if storage.floor.is_none() && epoch::load(&storage.disk, epoch::ACCEPTED).is_err() {
                epoch::store(&storage.disk, epoch::ACCEPTED, accepted)?;
            }

            storage.current_epoch = epoch;
            storage.floor = storage.floor_at_end_of_log();
            storage.store_epoch(epoch::CURRENT, epoch)?;
            restored::clear(&storage.disk)
        })
    }

    /// Durably writes a snapshot of an unchanging tree at its last processed zxid, as a learner
    /// does after a SNAP or TRUNC. Returns the file name.
    ///
    /// Transactions and snapshots after that zxid are then removed. They belong to a different
    /// history, and the next recovery would bring them back. Apache ZooKeeper leaves such
    /// transactions in the log. The next transaction starts a new log file.
    ///
    /// # Errors
    /// If the disk fails.
    pub fn write_snapshot(&mut self, tree: &DataTree) -> Result<String, StorageError> {
        self.unless_failed(|storage| {
            let zxid = tree.last_processed_zxid();
            storage.log.sync()?;
            let name = snapshot::write_tree(&storage.disk, tree, zxid, &storage.options)?;
            storage.rebase_on_snapshot(zxid)?;
            Ok(name)
        })
    }

    /// Makes the durable snapshot at `zxid`, written with [`SnapshotWriter`], the base of the
    /// history. Removes later transactions and snapshots like [`Self::write_snapshot`].
    ///
    /// # Errors
    /// If the disk fails.
    pub(crate) fn install_snapshot(&mut self, zxid: Zxid) -> Result<(), StorageError> {
        self.unless_failed(|storage| {
            storage.log.sync()?;
            storage.rebase_on_snapshot(zxid)
        })
    }

    /// Makes the snapshot at `zxid` the base of the history, and discards everything after it.
    fn rebase_on_snapshot(&mut self, zxid: Zxid) -> Result<(), StorageError> {
        self.on_snapshot_started();
        let point = truncation::truncate_point_after(&self.disk, &self.log.index, zxid)?;
        self.discard_after(zxid, zxid, point.as_ref())?;
        self.installed_snapshot_zxid = zxid;
        self.replayed_log_count = 0;
        self.ignores_files = false;
        self.is_incomplete = false;
        Ok(())
    }

    /// Returns true if enough has been logged for a new snapshot of a small tree.
    #[must_use]
    pub fn snapshot_due(&self) -> bool {
        self.schedule.is_limit_exceeded()
    }

    /// Returns what the amount that has been logged calls for, given the size of `tree`.
    pub(crate) fn poll_schedule(&mut self, tree: &RwLock<DataTree>) -> Option<DueAction> {
        if !self.options.scales_snapshots {
            return self.snapshot_due().then_some(DueAction::TakeSnapshot);
        }
        self.schedule.poll_scaled(|| snapshot_bytes(&tree.read()))
    }

    /// Records that a snapshot has been started with [`SnapshotWriter::begin`]. Resets the snapshot
    /// counters, and starts a new log file with the next transaction.
    pub fn on_snapshot_started(&mut self) {
        self.start_log_chain();
        self.restart_schedule();
    }

    /// Returns the stored `acceptedEpoch`.
    #[must_use]
    pub fn accepted_epoch(&self) -> Epoch {
        self.accepted_epoch
    }

    /// Returns the disk, for writing snapshots, purging and reading logs.
    #[must_use]
    pub fn disk(&self) -> &D {
        &self.disk
    }

    /// Returns the options that the storage was opened with.
    #[must_use]
    pub fn options(&self) -> &StorageOptions {
        &self.options
    }

    fn force_sync(&self) -> bool {
        self.options.force_sync
    }

    /// Runs `operation` unless an earlier one failed. A failure is permanent.
    fn unless_failed<T>(
        &mut self,
        operation: impl FnOnce(&mut Self) -> Result<T, StorageError>,
    ) -> Result<T, StorageError> {
        if self.failed {
            return Err(StorageError::Failed);
        }
        let result = operation(self);
        self.failed = result.is_err();
        result
    }
}

/// Creates a log writer that continues after the transaction `last`.
fn log_writer<D: Disk>(disk: &D, options: &StorageOptions, last: Zxid) -> LogWriter<D> {
    let mut writer = LogWriter::new(
        disk.clone(),
        options.prealloc_bytes,
        options.force_sync,
        last,
    );
    writer.fill_sizes = Prng::new(options.seed);
    writer
}

/// Estimated overhead in bytes of one transaction in memory and on the wire.
const TXN_OVERHEAD: u64 = 64;

/// Returns the size in bytes up to which a DIFF from the log files is preferred to a snapshot of
/// `data_size` bytes.
///
/// The result is the fraction `factor` (`snapshotSizeFactor`, in millionths) of `data_size`, and at
/// least 1 MiB. It is 0 if `factor` is 0 or `None`.
#[must_use]
pub(crate) fn diff_bytes_max(data_size: u64, factor: Option<u32>) -> u64 {
    match factor {
        None | Some(0) => 0,
        Some(factor) => (data_size / 1000 * u64::from(factor) / 1000).max(1 << 20),
    }
}

/// Returns the total sizes in bytes of the snapshots and of the transaction logs, for `conf` and
/// the admin server.
///
/// # Errors
/// If a directory cannot be listed or a file's size cannot be read.
pub fn disk_usage<D: Disk>(disk: &D) -> Result<(u64, u64), StorageError> {
    let total_size = |dir: Dir, is_included: fn(&str) -> bool| -> Result<u64, StorageError> {
        let mut total = 0;
        let names = disk
            .list(dir)
            .map_err(|e| StorageError::io("list", &disk.path(dir, ""), e))?;
        for name in names.iter().filter(|name| is_included(name)) {
            total += match disk.open(dir, name).and_then(|file| file.size()) {
                Ok(size) => size,
                // A concurrent purge may have removed the file.
                Err(e) if e.kind() == std::io::ErrorKind::NotFound => 0,
                Err(e) => {
                    return Err(StorageError::io(
                        "get the size of",
                        &disk.path(dir, name),
                        e,
                    ));
                }
            };
        }
        Ok(total)
    };

    Ok((
        total_size(Dir::Snap, |name| name.starts_with("snapshot."))?,
        total_size(Dir::Log, |name| name.starts_with("log."))?,
    ))
}
