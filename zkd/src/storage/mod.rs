//! Storage: the txn log, snapshots and epochs, in Apache ZooKeeper's own files.
//!
//! The law: what [`Storage::sync`] or an epoch's setter has returned for survives any crash, and
//! nothing that was lost is passed over in silence. Everything blocks; the driver gives it a thread.
//! It applies txns to a [`crate::tree::DataTree`] only while it recovers, and knows nothing of
//! quorums: when to write what is the business of the peer. Counterpart: `FileTxnSnapLog`.

use std::fmt;
use std::path::PathBuf;

use bytes::Bytes;

use crate::ids::{Epoch, Zxid};
use crate::prng::Prng;
use crate::tree::DataTree;

pub mod backup;
mod damage;
pub mod disk;
mod epoch;
mod error;
mod inspect;
mod purge;
mod recover;
mod restore;
mod snapshot;
mod synced;
mod trust;
mod txn_log;
pub mod worker;

#[cfg(test)]
mod test_disk;
#[cfg(test)]
mod tests;

pub use disk::{Dir, Disk, DiskFile, ReadOnlyDisk, RealDisk};
pub use error::StorageError;
pub use inspect::{LogFile, LogPiece, log_names, read_database, snapshot_names, write_database};
pub use purge::{RETAIN_MIN, purge, purgeable};
pub use restore::tree_at;
pub use snapshot::{Compression, ReadableSnapshot, SnapshotWriter, read_snapshot};
pub(crate) use snapshot::{SYNC_STEP, read_snapshot_while};
pub use trust::Untrusted;
pub use txn_log::{LogReader, LogRecord};

use trust::Trust;
use txn_log::LogWriter;

/// How storage works; every default is Apache's.
#[derive(Clone, Debug)]
pub struct StorageOptions {
    /// `preAllocSize`: how much a log grows at a time; 0 lets it grow txn by txn.
    pub prealloc_bytes: u64,
    /// `forceSync`: whether anything is synced at all.
    pub force_sync: bool,
    /// `snapshot.compression.method`.
    pub compression: Compression,
    /// `digest.enabled`: whether digests are written and compared.
    pub digest_enabled: bool,
    /// `commitLogCount`: how many of the last txns recovery gives back for synchronizing learners.
    pub commit_log_count: usize,
    /// `snapCount`: a snapshot is due after half to all of that many txns.
    pub snap_count: u32,
    /// `snapSizeLimitInKb`, in bytes: or after half to all of that many bytes of log; 0 is no limit.
    pub snap_size_limit_bytes: u64,
    /// `txnLogSizeLimitInKb`, in bytes: a log is followed by a new one once it is longer.
    pub log_size_max: Option<u64>,
    /// Whether this server is one of an ensemble and has epochs.
    pub distributed: bool,
    /// `db.autocreate`: whether a server without a database begins with an empty one. Otherwise it
    /// has none, and must copy a leader's before it may vote.
    pub db_autocreate: bool,
    /// Whether the operator said that an empty database is meant
    /// ([`RealDisk::has_initialize_marker`]).
    pub initialize: bool,
    /// `snapshot.trust.empty`: whether logs may be replayed without a snapshot.
    pub trust_empty_snapshot: bool,
    /// Seed of the choice when snapshots are due, so that the servers of an ensemble do not take
    /// them together.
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
            log_size_max: None,
            distributed: false,
            db_autocreate: true,
            initialize: false,
            trust_empty_snapshot: false,
            seed: 0,
        }
    }
}

/// What was on disk.
#[derive(Debug)]
pub struct Recovered {
    /// The tree with every logged txn applied, committed or not.
    pub tree: DataTree,
    /// The last of those txns; [`Zxid::NONE`] if there is no database and none was to be made.
    pub last_zxid: Zxid,
    /// The last replayed txns in order, at most `commit_log_count`.
    pub committed: Vec<(Zxid, Bytes)>,
    /// The highest epoch promised; that of `last_zxid` outside ensembles.
    pub accepted_epoch: Epoch,
    /// The epoch of the last leader synced with; that of `last_zxid` outside ensembles.
    pub current_epoch: Epoch,
    /// The zxid of the snapshot this was built on.
    pub snapshot_zxid: Zxid,
    /// How many txns were replayed on top of it.
    pub replayed: u64,
    /// Why this history is not what it was, or not what its leader's was: this server must not lead with it, and has to
    /// copy its leader's.
    pub untrusted: Option<Untrusted>,
    /// What is worth a line in the log.
    pub notes: Vec<RecoveryNote>,
}

/// The txn log's writing end and the epochs of one server.
///
/// After any error it refuses to go on ([`StorageError::Failed`]): what a failed sync left behind
/// cannot be known, and trying again may succeed without the data being there.
#[derive(Debug)]
pub struct Storage<D: Disk> {
    disk: D,
    options: StorageOptions,
    log: LogWriter<D>,
    accepted: Epoch,
    current: Epoch,
    /// Whether a damaged history is taken for the truth.
    told: bool,
    /// The zxid of the snapshot that was taken over from a leader since the start; [`Zxid::NONE`] without one.
    taken_over: Zxid,
    failed: bool,
    due: SnapshotDue,
}

/// When the next snapshot is due.
#[derive(Debug)]
struct SnapshotDue {
    prng: Prng,
    txns: u64,
    bytes: u64,
    /// Due beyond this many txns or bytes.
    txns_max: u64,
    bytes_max: u64,
}

impl SnapshotDue {
    fn new(options: &StorageOptions) -> Self {
        let mut due = Self {
            prng: Prng::new(options.seed),
            txns: 0,
            bytes: 0,
            txns_max: 0,
            bytes_max: 0,
        };
        due.restart(options);
        due
    }

    fn restart(&mut self, options: &StorageOptions) {
        let mut half_and_some = |limit: u64| limit / 2 + self.prng.below((limit / 2).max(1));
        self.txns_max = half_and_some(u64::from(options.snap_count.max(2)));
        self.bytes_max = match options.snap_size_limit_bytes {
            0 => u64::MAX,
            limit => half_and_some(limit),
        };
        self.txns = 0;
        self.bytes = 0;
    }
}

impl<D: Disk> Storage<D> {
    /// Opens the data directory: reads the history, repairs what a crash left, and begins an empty
    /// database where there is none and one is wanted.
    ///
    /// # Errors
    /// If the history has a hole, a file is damaged beyond what a crash does, the epochs contradict
    /// it, or the disk fails.
    pub fn open(disk: D, options: StorageOptions) -> Result<(Self, Recovered), StorageError> {
        Self::open_told(disk, options, false)
    }

    /// As [`Self::open`], but takes what is left for the truth where a history is known to be damaged
    /// (`history.trust.damaged`). A history that cannot be read is refused all the same.
    ///
    /// # Errors
    /// As for [`Self::open`].
    pub fn open_damaged(
        disk: D,
        options: StorageOptions,
    ) -> Result<(Self, Recovered), StorageError> {
        Self::open_told(disk, options, true)
    }

    fn open_told(
        disk: D,
        options: StorageOptions,
        told: bool,
    ) -> Result<(Self, Recovered), StorageError> {
        let mut notes = Vec::new();
        backup::refuse_incomplete(&disk)?;
        let mut history = recover::load(&disk, &options, None, &mut notes)?;
        let trust = trust::judge(&mut history, options.distributed, told, &mut notes)?;
        if trust == Trust::None && options.force_sync {
            synced::keep(&disk)?;
        }
        recover::repair(&disk, &history.passed, options.force_sync, &mut notes)?;
        if history.base.is_none() && history.replayed > 0 {
            // `snapshot.trust.empty`: store the empty tree that the logs were replayed on, so that
            // the next start needs no key. A snapshot of the result could hold uncommitted txns.
            snapshot::write_tree(&disk, &DataTree::new(), Zxid::ZERO, &options)?;
        }
        if trust == Trust::Told {
            // The next start begins behind the damage.
            snapshot::write_tree(&disk, &history.tree, history.last, &options)?;
        }
        if options.force_sync || trust == Trust::Told {
            recover::make_durable(&disk, &history.passed, trust)?;
        }
        let mut last = history.last;
        if trust != Trust::None && history.base.is_none() && history.replayed == 0 {
            let lost = options.distributed && epoch::any(&disk)?;
            if options.initialize || (options.db_autocreate && !lost) {
                snapshot::write_tree(&disk, &history.tree, Zxid::ZERO, &options)?;
            } else {
                last = Zxid::NONE;
                notes.push(RecoveryNote::NoDatabase {
                    path: disk.path(Dir::Snap, ""),
                    lost,
                });
            }
        }
        let (accepted, current) = if options.distributed {
            epoch::settle(&disk, last, options.force_sync, &mut notes)?
        } else {
            let epoch = Epoch(last.epoch().0.max(0));
            (epoch, epoch)
        };
        remove_tmp(&disk, &mut notes)?;
        backup::mark_in_use(&disk)?;
        let mut storage = Self {
            log: log_writer(&disk, &options, last),
            due: SnapshotDue::new(&options),
            disk,
            options,
            accepted,
            current,
            told,
            taken_over: Zxid::NONE,
            failed: false,
        };
        let recovered = storage.adopt(history, last, notes);
        Ok((storage, recovered))
    }

    /// Counts the replayed txns towards the next snapshot and hands the rest out.
    fn adopt(
        &mut self,
        history: recover::History,
        last_zxid: Zxid,
        notes: Vec<RecoveryNote>,
    ) -> Recovered {
        self.due.restart(&self.options);
        self.due.txns = history.replayed;
        self.due.bytes = history.replayed_bytes;
        Recovered {
            tree: history.tree,
            last_zxid,
            committed: history.recent,
            accepted_epoch: self.accepted,
            current_epoch: self.current,
            snapshot_zxid: history.base.unwrap_or(Zxid::ZERO),
            replayed: history.replayed,
            untrusted: history.untrusted,
            notes,
        }
    }

    /// Adds a txn to the log. Durable only after [`Self::sync`]; no copy of `txn` is kept but that
    /// in the batch. One that the snapshot taken over from a leader has is durable already: leaders send a tree that is
    /// newer than its place in their stream, and go on with txns that are in it.
    ///
    /// # Errors
    /// If a new log had to be started and could not, or storage failed before.
    pub fn append(&mut self, zxid: Zxid, txn: &[u8]) -> Result<(), StorageError> {
        self.guarded(|storage| {
            if zxid <= storage.taken_over {
                return Ok(());
            }
            storage.log.append(zxid, txn)?;
            storage.due.txns += 1;
            storage.due.bytes += (txn.len() + txn_log::FRAME_LEN) as u64;
            Ok(())
        })
    }

    /// Makes all appended txns durable, with one write and one `fdatasync`.
    ///
    /// # Errors
    /// If the disk fails. The server must stop then.
    pub fn sync(&mut self) -> Result<(), StorageError> {
        self.guarded(|storage| {
            storage.log.sync()?;
            let max = storage.options.log_size_max;
            if max.is_some_and(|max| storage.log.len() > max) {
                storage.log.roll();
            }
            Ok(())
        })
    }

    /// As [`Self::sync`], at an orderly end: what is missing in the log later was taken from it.
    ///
    /// # Errors
    /// As for [`Self::sync`].
    pub fn close(&mut self) -> Result<(), StorageError> {
        self.guarded(|storage| storage.log.close())
    }

    /// Forgets every txn after `to` and reads the history again. If `to` is not in this server's
    /// history, or only inside a snapshot that goes further, or what would be left cannot be trusted, nothing is
    /// forgotten, and the `last_zxid` of what is given is not `to`: what the disk holds may be needed, and the caller
    /// has to take over a whole database. (Apache would keep one txn too many.)
    ///
    /// # Errors
    /// As for [`Self::open`].
    pub fn truncate(&mut self, to: Zxid) -> Result<Recovered, StorageError> {
        self.guarded(|storage| {
            storage.log.sync()?;
            let mut notes = Vec::new();
            // A history that is of no use is dropped here, before another tree is loaded.
            let kept = match storage.load(Some(to), &mut notes) {
                Ok(history) if history.last == to && history.untrusted.is_none() => Some(history),
                Ok(_) | Err(StorageError::NoSnapshot { .. }) => None,
                Err(error) => return Err(error),
            };
            let Some(history) = kept else {
                notes.clear();
                let all = storage.load(None, &mut notes)?;
                let trusted = all.untrusted.is_none();
                let last = if trusted { all.last } else { Zxid::NONE };
                return Ok(storage.adopt(all, last, notes));
            };
            let base = history.base.unwrap_or(Zxid::ZERO);
            storage.forget_after(base, to, history.cut.as_ref())?;
            Ok(storage.adopt(history, to, notes))
        })
    }

    /// Reads the history again as it is on disk: a synchronization was given up half way, and the tree in
    /// memory is no longer what the log says.
    ///
    /// # Errors
    /// As for [`Self::open`].
    pub fn reload(&mut self) -> Result<Recovered, StorageError> {
        self.guarded(|storage| {
            storage.log.sync()?;
            let mut notes = Vec::new();
            let history = storage.load(None, &mut notes)?;
            storage.log.roll();
            // A server that started without a database must not vote as if it had an empty one.
            let is_missing =
                history.base.is_none() && history.replayed == 0 && history.untrusted.is_none();
            let last = if is_missing { Zxid::NONE } else { history.last };
            Ok(storage.adopt(history, last, notes))
        })
    }

    /// The history up to `until`.
    fn load(
        &self,
        until: Option<Zxid>,
        notes: &mut Vec<RecoveryNote>,
    ) -> Result<recover::History, StorageError> {
        let mut history = recover::load(&self.disk, &self.options, until, notes)?;
        trust::judge(&mut history, self.options.distributed, self.told, notes)?;
        Ok(history)
    }

    /// Removes the log from `cut` on, behind the txn `last`, and the snapshots behind `base`; the next txn goes into a
    /// new file.
    fn forget_after(
        &mut self,
        base: Zxid,
        last: Zxid,
        cut: Option<&recover::Cut>,
    ) -> Result<(), StorageError> {
        recover::forget_after(&self.disk, base, last, cut, self.force_sync())?;
        self.log = log_writer(&self.disk, &self.options, last);
        self.taken_over = Zxid::NONE;
        Ok(())
    }

    /// Makes the promise not to follow a leader of an epoch before `epoch`.
    ///
    /// # Errors
    /// If the disk fails.
    pub fn set_accepted_epoch(&mut self, epoch: Epoch) -> Result<(), StorageError> {
        self.guarded(|storage| {
            epoch::store(&storage.disk, epoch::ACCEPTED, epoch, storage.force_sync())?;
            storage.accepted = epoch;
            Ok(())
        })
    }

    /// Records that this server's history is that of the leader of `epoch`. All of that history
    /// must be durable before (ZOOKEEPER-3911, 4643).
    ///
    /// # Errors
    /// If the disk fails.
    ///
    /// # Panics
    /// If txns still wait for a sync: the promise would be ahead of the history.
    pub fn set_current_epoch(&mut self, epoch: Epoch) -> Result<(), StorageError> {
        assert!(
            self.log.is_synced(),
            "currentEpoch {epoch} must not be stored before the history is"
        );
        self.guarded(|storage| {
            epoch::store(&storage.disk, epoch::CURRENT, epoch, storage.force_sync())?;
            storage.current = epoch;
            Ok(())
        })
    }

    /// Writes a snapshot of a tree that stands still, at its last processed zxid: what a learner
    /// does after SNAP and TRUNC. Durable when this returns. Then whatever else the disk holds
    /// behind that zxid is removed: it is of another history, and a start would bring it back.
    /// (Apache leaves such txns in the log.) The log goes on in a new file.
    ///
    /// # Errors
    /// If the disk fails.
    pub fn write_snapshot(&mut self, tree: &DataTree) -> Result<String, StorageError> {
        self.guarded(|storage| {
            let zxid = tree.last_processed_zxid();
            storage.log.sync()?;
            let name = snapshot::write_tree(&storage.disk, tree, zxid, &storage.options)?;
            storage.begin_behind(zxid)?;
            Ok(name)
        })
    }

    /// What [`Self::write_snapshot`] does behind the snapshot, for one that was written at `zxid` with
    /// [`SnapshotWriter`] and is durable.
    ///
    /// # Errors
    /// If the disk fails.
    pub fn take_over(&mut self, zxid: Zxid) -> Result<(), StorageError> {
        self.guarded(|storage| {
            storage.log.sync()?;
            storage.begin_behind(zxid)
        })
    }

    /// The history begins with the snapshot at `zxid` from now on.
    fn begin_behind(&mut self, zxid: Zxid) -> Result<(), StorageError> {
        self.snapshot_started();
        let cut = recover::first_after(&self.disk, zxid)?;
        self.forget_after(zxid, zxid, cut.as_ref())?;
        self.taken_over = zxid;
        Ok(())
    }

    /// Whether enough has been logged for a new snapshot.
    #[must_use]
    pub fn snapshot_due(&self) -> bool {
        self.due.txns > self.due.txns_max || self.due.bytes > self.due.bytes_max
    }

    /// A snapshot has been begun (with [`SnapshotWriter::begin`]): starts a new log with the next
    /// txn and counts anew.
    pub fn snapshot_started(&mut self) {
        self.log.roll();
        self.due.restart(&self.options);
    }

    /// The highest epoch promised.
    #[must_use]
    pub fn accepted_epoch(&self) -> Epoch {
        self.accepted
    }

    /// The disk, for snapshots, purging and reading logs.
    #[must_use]
    pub fn disk(&self) -> &D {
        &self.disk
    }

    /// The options it was opened with.
    #[must_use]
    pub fn options(&self) -> &StorageOptions {
        &self.options
    }

    fn force_sync(&self) -> bool {
        self.options.force_sync
    }

    /// Runs `act` unless something failed before; notes whether it fails.
    fn guarded<T>(
        &mut self,
        act: impl FnOnce(&mut Self) -> Result<T, StorageError>,
    ) -> Result<T, StorageError> {
        if self.failed {
            return Err(StorageError::Failed);
        }
        let result = act(self);
        self.failed = result.is_err();
        result
    }
}

/// A log that goes on behind `last`.
fn log_writer<D: Disk>(disk: &D, options: &StorageOptions, last: Zxid) -> LogWriter<D> {
    LogWriter::new(
        disk.clone(),
        options.prealloc_bytes,
        options.force_sync,
        last,
    )
}

/// What a txn takes in memory and on the wire beside its own bytes.
const TXN_OVERHEAD: u64 = 64;

/// Up to how many bytes of txns from the log files are cheaper for a learner than a whole tree of `data_size` bytes: a
/// part of it (`snapshotSizeFactor`, in millionths), but never more than may lie in memory for one learner.
#[must_use]
pub fn diff_bytes_max(data_size: u64, factor: Option<u32>) -> u64 {
    match factor {
        None | Some(0) => 0,
        Some(factor) => (data_size / 1000 * u64::from(factor) / 1000).clamp(1 << 20, 64 << 20),
    }
}

/// The txns after `after` up to `until` from the log files, for a learner that is further behind
/// than memory reaches. `None` if `after` itself is not in the log, if a txn is missing behind it,
/// or if they are more than `bytes_max`: a snapshot must be sent then.
///
/// `until` must have been synced: behind it the log may be being written.
///
/// # Errors
/// If a log cannot be read.
pub fn txns_between<D: Disk>(
    disk: &D,
    after: Zxid,
    until: Zxid,
    bytes_max: u64,
) -> Result<Option<Vec<(Zxid, Bytes)>>, StorageError> {
    let mut logs = LogReader::new(disk, after)?;
    let mut txns: Vec<(Zxid, Bytes)> = Vec::new();
    let mut last = None;
    let mut bytes = 0;
    while last != Some(until) {
        let Some(record) = logs.next_record()? else {
            return Ok(None);
        };
        match last {
            None if record.zxid == after => {}
            None => return Ok(None),
            Some(last) if record.zxid <= last => continue,
            Some(last) if !recover::follows(record.zxid, last) || record.zxid > until => {
                return Ok(None);
            }
            Some(_) => {
                bytes += record.txn.len() as u64 + TXN_OVERHEAD;
                if bytes > bytes_max {
                    return Ok(None);
                }
                // Nearly all of what was read at once is kept, so it need not be copied.
                txns.push((record.zxid, record.txn));
            }
        }
        last = Some(record.zxid);
    }
    Ok(Some(txns))
}

/// Bytes of all files in the directories of snapshots and logs, for `conf` and the admin server.
///
/// # Errors
/// If a directory or file cannot be looked at.
pub fn disk_usage<D: Disk>(disk: &D) -> Result<(u64, u64), StorageError> {
    let of = |dir: Dir, ours: fn(&str) -> bool| -> Result<u64, StorageError> {
        let mut total = 0;
        let names = disk
            .list(dir)
            .map_err(|e| StorageError::io("list", &disk.path(dir, ""), e))?;
        for name in names.iter().filter(|name| ours(name)) {
            total += match disk.open(dir, name).and_then(|file| file.size()) {
                Ok(size) => size,
                // A purge may have been quicker.
                Err(e) if e.kind() == std::io::ErrorKind::NotFound => 0,
                Err(e) => return Err(StorageError::io("measure", &disk.path(dir, name), e)),
            };
        }
        Ok(total)
    };
    Ok((
        of(Dir::Snap, |name| name.starts_with("snapshot."))?,
        of(Dir::Log, |name| name.starts_with("log."))?,
    ))
}

/// The size of the newest snapshot that looks whole; what `snapshotSizeFactor` is a factor of.
///
/// # Errors
/// If the directory or a file cannot be looked at.
pub fn newest_snapshot_size<D: Disk>(disk: &D) -> Result<Option<u64>, StorageError> {
    for file in snapshot::list(disk)? {
        let failed = |e| StorageError::io("read", &disk.path(Dir::Snap, &file.name), e);
        if snapshot::implausible(disk, &file.name)
            .map_err(failed)?
            .is_none()
        {
            let size = disk
                .open(Dir::Snap, &file.name)
                .and_then(|file| file.size())
                .map_err(failed)?;
            return Ok(Some(size));
        }
    }
    Ok(None)
}

/// Removes what a crash left half-written.
fn remove_tmp<D: Disk>(disk: &D, notes: &mut Vec<RecoveryNote>) -> Result<(), StorageError> {
    let names = disk
        .list(Dir::Snap)
        .map_err(|e| StorageError::io("list", &disk.path(Dir::Snap, ""), e))?;
    for name in names {
        if snapshot::is_tmp(&name) || epoch::is_tmp(&name) {
            let path = disk.path(Dir::Snap, &name);
            disk.remove(Dir::Snap, &name)
                .map_err(|e| StorageError::io("remove", &path, e))?;
            notes.push(RecoveryNote::TmpRemoved { path });
        }
    }
    Ok(())
}

/// What was found and done while a data directory was opened; each is worth a line in the log.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum RecoveryNote {
    /// A newer snapshot could not be read; an older one and the logs since then stand in for it.
    SnapshotSkipped {
        /// The snapshot.
        path: PathBuf,
        /// What is wrong with it.
        why: String,
    },
    /// A log ended in the unfinished write of a crash, which was cut off.
    TornTail {
        /// The log.
        path: PathBuf,
        /// Where it ends now.
        offset: u64,
    },
    /// A log was being started when the server died, and was removed.
    UnfinishedLog {
        /// The log.
        path: PathBuf,
    },
    /// A file that was being written when the server died was removed.
    TmpRemoved {
        /// The file.
        path: PathBuf,
    },
    /// Txns with a zxid that had been passed already were skipped.
    Repeated {
        /// The first such zxid.
        zxid: Zxid,
        /// How many there are.
        count: u64,
    },
    /// The history cannot be trusted, or was told to be.
    Untrusted {
        /// What is wrong.
        why: Untrusted,
        /// Whether it was told to go on all the same.
        told: bool,
    },
    /// The history ends earlier than it did once, as it may after a backup was put back.
    Shorter(Untrusted),
    /// `currentEpoch` was brought up to date from `currentEpoch.tmp`.
    EpochFromTmp {
        /// What the file said.
        old: Epoch,
        /// What it says now.
        epoch: Epoch,
    },
    /// The history reaches beyond `currentEpoch`: the last synchronization was cut off before its end.
    SyncCutOff {
        /// What the file says.
        current: Epoch,
        /// The end of the history.
        last: Zxid,
    },
    /// There is no database and none was made: this server must not vote until it has copied its
    /// leader's.
    NoDatabase {
        /// The directory of the snapshots.
        path: PathBuf,
        /// Whether there was one once: the epochs are still there.
        lost: bool,
    },
}

impl fmt::Display for RecoveryNote {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::SnapshotSkipped { path, why } => {
                write!(f, "skipped the snapshot {}: {why}", path.display())
            }
            Self::TornTail { path, offset } => write!(
                f,
                "cut off an unfinished write at the end of {}, which ends at offset {offset} now",
                path.display()
            ),
            Self::UnfinishedLog { path } => {
                write!(
                    f,
                    "removed {}: it had not got its header yet",
                    path.display()
                )
            }
            Self::TmpRemoved { path } => {
                write!(f, "removed {}: it was never finished", path.display())
            }
            Self::Repeated { zxid, count } => write!(
                f,
                "skipped {count} txns from {zxid} on that stand in the log a second time"
            ),
            Self::Untrusted { why, told: true } => write!(
                f,
                "{why}; taken for the truth, because {} says so; turn it off again",
                trust::KEY
            ),
            Self::Untrusted { why, told: false } => write!(
                f,
                "{why}; this server does not lead until it has copied its leader's data (if all servers say so and \
                 nobody leads, start them once with {})",
                trust::KEY
            ),
            Self::Shorter(why) => write!(
                f,
                "{why}. After a backup was put back that is as it should be; if it was not, stop this server, put the log \
                 back and start it again: what is written from now on takes the place of those txns"
            ),
            Self::EpochFromTmp { old, epoch } => write!(
                f,
                "took currentEpoch {epoch} from the unfinished currentEpoch.tmp, instead of {old}"
            ),
            Self::SyncCutOff { current, last } => write!(
                f,
                "the history ends at {last}, beyond currentEpoch {current}: the last synchronization was cut \
                 off and will be done again"
            ),
            Self::NoDatabase { path, lost } => {
                let why = if *lost {
                    "there are epochs but neither snapshots nor logs: the history was lost"
                } else {
                    "there is no database and db.autocreate is off"
                };
                write!(
                    f,
                    "{}: {why}; this server will not vote until it has copied its leader's data \
                     (if the ensemble is meant to be empty, create a file `initialize` in dataDir)",
                    path.display()
                )
            }
        }
    }
}
