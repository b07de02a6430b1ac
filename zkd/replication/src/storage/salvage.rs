//! Reads as much of a damaged database as is consistent, and makes a server start from that or from
//! nothing. The caller moves the other files away.

use zkd_proto::ids::{Epoch, Zxid};
use zkd_state::data_state::DataReason;
use zkd_state::tree::DataTree;

use super::floor::{self, Epochs};
pub use super::replay::ReadMode;
use super::replay::ReplayedHistory;
use super::{
    Disk, IntegrityError, LogFileScanner, LogItem, RecoveredData, RecoveryNote, Storage,
    StorageError, StorageOptions, backup, epoch, recover, snapshot, sync_marker, txn_log,
};

/// The readable part of a database.
pub struct ReadableData {
    /// Empty with [`ReadMode::LogsOnly`].
    pub tree: DataTree,
    /// The zxid of the last readable transaction.
    pub last_zxid: Zxid,
    /// True if a snapshot or a transaction log exists.
    pub has_database: bool,
    /// True if this server wrote the files last, so that its roster still holds.
    pub has_own_floor: bool,
    /// True if reading met a corrupt record.
    pub has_corrupt_record: bool,
    /// True if the tree may also lack transactions before `last_zxid`.
    pub may_lack_earlier_txns: bool,
    /// What keeps a server from using the files as they are.
    pub findings: Vec<(DataReason, String)>,
}

impl StorageError {
    /// Returns what an error of recovery shows about the data, or the error if the disk has failed.
    pub(crate) fn into_finding(self) -> Result<(DataReason, String), Self> {
        match self {
            Self::Untrusted(why) => Ok(why.finding()),
            Self::Epoch { .. } | Self::Layout { .. } => {
                Ok((DataReason::InvalidFiles, self.to_string()))
            }
            _ if self.is_damage() => Ok((DataReason::Unreadable, self.to_string())),
            _ => Err(self),
        }
    }
}

/// Reads a database up to its first corruption or gap. Later transactions may depend on the missing
/// ones, so they are not applied. Writes nothing.
pub fn read<D: Disk>(
    disk: &D,
    options: &StorageOptions,
    mode: ReadMode,
) -> Result<ReadableData, StorageError> {
    let mut notes = Vec::new();
    let (mut history, found) = recover::load(disk, options, None, mode, &mut notes)?;

    let has_mismatch = matches!(found.defect, Some(IntegrityError::Digest { .. }))
        || notes
            .iter()
            .any(|note| matches!(note, RecoveryNote::DigestMismatchAccepted(_)));
    let lacks_snapshot = history.snapshot_zxid.is_none() && history.replayed > 0;
    let gap_after = match found.defect {
        Some(IntegrityError::Hole { last, .. }) => Some(last),
        _ => (lacks_snapshot && has_mismatch).then_some(Zxid::ZERO),
    };
    let mut may_lack_earlier_txns = has_mismatch || lacks_snapshot || gap_after.is_some();

    // A gap between two epochs can be replayed. A member must not vote with the zxids after it, or
    // its tree could replace a complete one.
    if gap_after.is_some() && options.distributed && mode == ReadMode::Salvage {
        history.tree = DataTree::new();
        let (before, _) = recover::load(disk, options, gap_after, mode, &mut notes)?;
        (history.tree, history.last, may_lack_earlier_txns) = (before.tree, before.last, false);
    }

    let of_floor = found.floor.and_then(|floor| floor.epochs);
    let epoch_error = epoch::read_epochs(disk, history.last, of_floor, &mut Vec::new()).err();
    let has_corrupt_record = matches!(history.damage, Some(StorageError::Corrupt { .. }));
    let errors = [
        backup::reject_incomplete(disk).err(),
        history.damage,
        found.defect.map(StorageError::Untrusted),
        epoch_error.filter(|_| options.distributed),
    ];
    let mut findings: Vec<_> = errors
        .into_iter()
        .flatten()
        .flat_map(StorageError::into_finding)
        .collect();

    let has_database = history.snapshot_zxid.is_some() || history.replayed > 0;
    let may_create =
        options.initialize || options.db_autocreate && stored_epochs(disk).0 == Epoch(0);
    if !has_database && !may_create {
        findings.push((DataReason::NoDatabase, String::new()));
    }

    Ok(ReadableData {
        tree: history.tree,
        last_zxid: history.last,
        has_database,
        has_own_floor: found.has_own_floor,
        has_corrupt_record,
        may_lack_earlier_txns,
        findings,
    })
}

/// Returns `acceptedEpoch` and `currentEpoch`, with 0 for a file that is missing or invalid.
pub fn stored_epochs<D: Disk>(disk: &D) -> (Epoch, Epoch) {
    let load = |name| epoch::load(disk, name).ok().flatten().unwrap_or(Epoch(0));
    let current = load(epoch::CURRENT);
    (load(epoch::ACCEPTED).max(current), current)
}

/// Returns true if the server may have been synchronized with a leader.
pub(crate) fn may_have_joined<D: Disk>(disk: &D) -> bool {
    epoch::may_be_set(disk, epoch::CURRENT).unwrap_or(false)
}

/// Returns the newest zxid of which the files have any trace, and the number of valid records after
/// `last`.
pub fn find_txns_after<D: Disk>(disk: &D, last: Zxid) -> Result<(Zxid, u64), StorageError> {
    let mut newest = snapshot::list(disk)?
        .first()
        .map_or(last, |file| file.zxid.max(last));
    let (logs, mut count) = (txn_log::list(disk)?, 0);
    let first = logs
        .iter()
        .rposition(|(first, _)| *first <= last)
        .unwrap_or(0);
    for (_, name) in &logs[first..] {
        let scanned = LogFileScanner::open(disk, name).and_then(|mut scanner| {
            while let Some(item) = scanner.next_item()? {
                if let LogItem::Txn(record) = item {
                    newest = newest.max(record.zxid);
                    count += u64::from(record.zxid > last);
                }
            }
            Ok(())
        });
        scanned.or_else(|error| {
            if error.is_damage() {
                Ok(())
            } else {
                Err(error)
            }
        })?;
    }

    newest = floor::read(disk).map_or(newest, |stored| newest.max(stored.floor.last_zxid));
    for log in sync_marker::logs_with_marker(disk)? {
        newest =
            sync_marker::read(disk, &log)?.map_or(newest, |it| newest.max(it.last_fsynced_zxid));
    }
    Ok((newest, count))
}

impl ReadableData {
    /// Writes the data as one snapshot, and returns its name. `currentEpoch` goes back to the epoch
    /// of the data, so that a server with more of the history wins the election.
    pub fn store<D: Disk>(
        &self,
        disk: &D,
        options: &StorageOptions,
    ) -> Result<String, StorageError> {
        let (accepted, epoch) = (stored_epochs(disk).0, self.last_zxid.epoch());
        if options.distributed || accepted > Epoch(0) {
            epoch::store(disk, epoch::ACCEPTED, accepted.max(epoch))?;
            epoch::store(disk, epoch::CURRENT, epoch)?;
        }
        let options = StorageOptions {
            force_sync: true,
            ..options.clone()
        };
        snapshot::write_tree(disk, &self.tree, self.last_zxid, &options)
    }
}

impl<D: Disk> Storage<D> {
    /// Opens a member's unreadable directories as if they had only the epoch files, and changes
    /// nothing. The other files must be moved away before the leader's snapshot is written.
    pub(crate) fn open_without_database(disk: D, options: StorageOptions) -> (Self, RecoveredData) {
        let (accepted, current) = stored_epochs(&disk);
        let mut storage = Self::new(disk, options, Zxid::NONE, Epochs { accepted, current });
        storage.ignores_files = true;
        let recovered =
            storage.finish_recovery(ReplayedHistory::empty(), None, Zxid::NONE, Vec::new());
        (storage, recovered)
    }

    /// Makes durable what [`Self::open_without_database`] has relied on: the sync markers that prove
    /// the damage and, if the server `will_start`, its epochs. It has left no unsynced data in files
    /// that it may not write.
    pub(crate) fn fsync_salvaged_files(&self, will_start: bool) -> Result<(), StorageError> {
        let unless_forbidden = |result| match result {
            Err(StorageError::Io { source, .. })
                if source.kind() == std::io::ErrorKind::PermissionDenied =>
            {
                Ok(())
            }
            result => result,
        };
        if self.ignores_files {
            unless_forbidden(sync_marker::fsync_all(self.disk()))?;
            if will_start {
                unless_forbidden(epoch::fsync_readable_epochs(self.disk()))?;
            }
        }
        Ok(())
    }
}
