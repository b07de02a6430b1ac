//! Removes old snapshots and the transaction logs that only they need.
//!
//! The rule is that of Apache ZooKeeper's `PurgeTxnLog`. The requested number of newest complete
//! snapshots is kept, and at least 3. Older snapshots are removed, as are logs that end before the
//! oldest kept snapshot. Incomplete snapshots do not count; otherwise a run of failed snapshots
//! could displace the last usable one (ZOOKEEPER-3231).
//!
//! A purge may run concurrently with writes, but not with a truncation, which may need old files.

use std::collections::BTreeMap;

use zkd_proto::ids::Zxid;

use super::disk::{Dir, Disk, VolumeSpace};
use super::{StorageError, snapshot, sync_marker, txn_log};

/// Minimum number of snapshots that a purge keeps.
pub const RETAIN_MIN: usize = 3;

/// Bytes that a volume keeps free for transaction logs, unless that is over a quarter of it.
const LOG_RESERVE_BYTES: u64 = 256 << 20;

impl VolumeSpace {
    /// Returns the bytes that must stay free: space for the transactions that are logged during a
    /// purge and, on the volume of the snapshots, for two of `snapshot_bytes`.
    #[must_use]
    pub fn reserve(self, snapshot_bytes: u64) -> u64 {
        let snapshots = if self.has_snapshots { 2 } else { 0 };
        snapshot_bytes.saturating_mul(snapshots) + LOG_RESERVE_BYTES.min(self.total / 4)
    }
}

/// Removes the files that are not needed to recover from any of the `retain_count` newest
/// snapshots. Returns their names.
///
/// # Errors
/// If a directory cannot be listed or a file cannot be removed.
pub fn purge<D: Disk>(disk: &D, retain_count: usize) -> Result<Vec<String>, StorageError> {
    let mut removed = Vec::new();
    for (dir, name) in purgeable(disk, retain_count)? {
        remove(disk, dir, &name)?;
        removed.push(name);
    }
    Ok(removed)
}

/// Removes the oldest of the files that the `retain_count` newest snapshots do not need, until both volumes have their
/// [reserve](VolumeSpace::reserve) for snapshots of `snapshot_bytes`. Returns their names.
///
/// Every remaining snapshot keeps the transaction logs that follow it.
///
/// # Errors
/// If a directory cannot be listed or a file cannot be removed.
pub fn purge_for_space<D: Disk>(
    disk: &D,
    retain_count: usize,
    snapshot_bytes: u64,
) -> Result<Vec<String>, StorageError> {
    let lacks_space = |dir| {
        let space = disk.space(dir);
        space.is_some_and(|space| space.free < space.reserve(snapshot_bytes))
    };
    purge_while(disk, retain_count, lacks_space)
}

fn purge_while<D: Disk>(
    disk: &D,
    retain_count: usize,
    lacks_space: impl Fn(Dir) -> bool,
) -> Result<Vec<String>, StorageError> {
    let mut removed = Vec::new();
    // Unlike Apache's rule, this also frees a log that ends exactly at the oldest kept snapshot.
    let files = obsolete_files(disk, retain_count, |oldest| Zxid(oldest.0 + 1))?;
    for (dir, name) in oldest_first(disk, files)? {
        // An old snapshot also goes if only the volume of the logs is full: it needs them.
        if lacks_space(dir) || lacks_space(Dir::Log) {
            remove(disk, dir, &name)?;
            removed.push(name);
        }
    }
    Ok(removed)
}

/// Sorts `files` so that each transaction log follows the snapshots that need it.
fn oldest_first<D: Disk>(
    disk: &D,
    mut files: Vec<(Dir, String)>,
) -> Result<Vec<(Dir, String)>, StorageError> {
    let logs = txn_log::list(disk)?;
    let log_ends = logs.windows(2).map(|pair| (pair[0].1.clone(), pair[1].0));
    let snapshots = snapshot::list(disk)?.into_iter();
    let snapshot_zxids = snapshots.map(|file| (file.name, file.zxid));
    let ends: BTreeMap<String, Zxid> = log_ends.chain(snapshot_zxids).collect();

    files.sort_by_key(|(dir, name)| (ends.get(name).copied(), *dir == Dir::Snap));
    Ok(files)
}

fn remove<D: Disk>(disk: &D, dir: Dir, name: &str) -> Result<(), StorageError> {
    disk.remove(dir, name)
        .map_err(|e| StorageError::io("remove", &disk.path(dir, name), e))?;
    if dir == Dir::Log {
        sync_marker::remove(disk, name)?;
    }
    Ok(())
}

/// Returns the files that [`purge`] would remove, in order.
///
/// # Errors
/// If a directory cannot be listed or a snapshot cannot be read.
pub fn purgeable<D: Disk>(
    disk: &D,
    retain_count: usize,
) -> Result<Vec<(Dir, String)>, StorageError> {
    obsolete_files(disk, retain_count, |oldest| oldest)
}

/// Returns the files before the `retain_count` newest snapshots. `first_needed_txn` maps the zxid of
/// the oldest of those to the first transaction that the logs must keep.
fn obsolete_files<D: Disk>(
    disk: &D,
    retain_count: usize,
    first_needed_txn: fn(Zxid) -> Zxid,
) -> Result<Vec<(Dir, String)>, StorageError> {
    let snapshots = snapshot::list(disk)?;
    let mut kept = 0;
    let mut oldest = None;
    for file in &snapshots {
        let is_complete = snapshot::find_defect(disk, &file.name)
            .map_err(|e| StorageError::io("read", &disk.path(Dir::Snap, &file.name), e))?
            .is_none();
        if is_complete {
            oldest = Some(file.zxid);
            kept += 1;
            if kept == retain_count.max(RETAIN_MIN) {
                break;
            }
        }
    }
    let Some(oldest) = oldest else {
        return Ok(Vec::new());
    };

    // The last log that starts at or before the oldest kept snapshot may extend beyond it.
    let logs = txn_log::list(disk)?;
    let first_needed = logs
        .iter()
        .rposition(|(first, _)| *first <= first_needed_txn(oldest))
        .unwrap_or(0);

    let old_logs = logs[..first_needed]
        .iter()
        .map(|(_, name)| (Dir::Log, name.clone()));
    let old_snapshots = snapshots
        .iter()
        .rev()
        .filter(|file| file.zxid < oldest)
        .map(|file| (Dir::Snap, file.name.clone()));
    Ok(old_logs.chain(old_snapshots).collect())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::storage::RealDisk;

    /// The files that a purge may remove, in the order of a purge for space.
    const OLD: [&str; 6] = [
        "snapshot.0",
        "log.1",
        "snapshot.15",
        "log.11",
        "snapshot.25",
        "log.21",
    ];
    const NEEDED: [&str; 6] = [
        "log.31",
        "snapshot.35",
        "log.41",
        "snapshot.45",
        "log.51",
        "snapshot.55",
    ];

    /// Purges while `is_full` returns true for a directory and the number of removed files.
    fn purged(retain_count: usize, is_full: impl Fn(Dir, usize) -> bool) -> Vec<String> {
        let dir = tempfile::tempdir().unwrap();
        let disk = RealDisk::open(dir.path(), dir.path(), true).unwrap();
        let sealed = [&[0; 100][..], b"\0\0\0\x01/"].concat();
        for name in OLD.iter().chain(&NEEDED) {
            std::fs::write(disk.path(Dir::Snap, name), &sealed).unwrap();
        }
        let removed_count = || OLD.len() + NEEDED.len() - disk.list(Dir::Snap).unwrap().len();
        purge_while(&disk, retain_count, |dir| is_full(dir, removed_count())).unwrap()
    }

    #[test]
    fn a_full_disk_loses_its_oldest_files_only_until_it_has_space() {
        for needed in 0..=OLD.len() + 1 {
            let removed = purged(3, |_, removed| removed < needed);
            assert_eq!(removed, OLD[..needed.min(OLD.len())]);
        }
        assert_eq!(purged(5, |_, _| true), OLD[..2]);
    }

    #[test]
    fn a_log_goes_exactly_if_it_ends_at_or_before_the_oldest_kept_snapshot() {
        for (next_log, is_removed) in [("log.35", true), ("log.36", true), ("log.37", false)] {
            let dir = tempfile::tempdir().unwrap();
            let disk = RealDisk::open(dir.path(), dir.path(), true).unwrap();
            let sealed = [&[0; 100][..], b"\0\0\0\x01/"].concat();
            for name in NEEDED.iter().chain([&next_log]) {
                std::fs::write(disk.path(Dir::Snap, name), &sealed).unwrap();
            }
            let removed = purge_while(&disk, 3, |_| true).unwrap();
            assert_eq!(removed == ["log.31"], is_removed, "{removed:?}");
        }
    }

    #[test]
    fn a_volume_of_logs_reserves_no_space_for_snapshots() {
        let space = |has_snapshots| VolumeSpace {
            total: 400,
            free: 0,
            has_snapshots,
        };
        assert_eq!([false, true].map(|it| space(it).reserve(40)), [100, 180]);
    }

    #[test]
    fn a_full_snapshot_volume_costs_no_transaction_log() {
        let removed = purged(3, |dir, _| dir == Dir::Snap);
        assert_eq!(removed, ["snapshot.0", "snapshot.15", "snapshot.25"]);
    }
}
