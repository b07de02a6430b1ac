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

use super::disk::{Dir, Disk};
use super::{StorageError, snapshot, sync_marker, txn_log};

/// Minimum number of snapshots that a purge keeps.
pub const RETAIN_MIN: usize = 3;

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

/// Offers `should_remove` each file that the `retain_count` newest snapshots do not need, oldest
/// first, and removes those that it selects. Returns their names. The count may be as low as 1.
///
/// Each transaction log is offered after the snapshots that need it.
///
/// # Errors
/// If a directory cannot be listed or a file cannot be removed.
pub fn purge_for_space<D: Disk>(
    disk: &D,
    retain_count: usize,
    mut should_remove: impl FnMut(Dir, &str) -> bool,
) -> Result<Vec<String>, StorageError> {
    let mut removed = Vec::new();
    // Unlike Apache's rule, this also frees a log that ends exactly at the oldest kept snapshot.
    let files = obsolete_files(disk, retain_count.max(1), |oldest| Zxid(oldest.0 + 1))?;
    for (dir, name) in oldest_first(disk, files)? {
        if should_remove(dir, &name) {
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
    obsolete_files(disk, retain_count.max(RETAIN_MIN), |oldest| oldest)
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
            if kept == retain_count {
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

    /// Removes all files that are offered.
    fn purged(retain_count: usize) -> Vec<String> {
        let dir = tempfile::tempdir().unwrap();
        let disk = RealDisk::open(dir.path(), dir.path(), true).unwrap();
        let sealed = [&[0; 100][..], b"\0\0\0\x01/"].concat();
        for name in OLD.iter().chain(&NEEDED) {
            std::fs::write(disk.path(Dir::Snap, name), &sealed).unwrap();
        }
        purge_for_space(&disk, retain_count, |_, _| true).unwrap()
    }

    #[test]
    fn files_are_offered_oldest_first_and_the_newest_snapshot_never() {
        assert_eq!(purged(5), OLD[..2]);
        assert_eq!(purged(3), OLD);
        let retained = ["snapshot.35", "log.31", "snapshot.45", "log.41"];
        for retain_count in [0, 1] {
            assert_eq!(purged(retain_count), [&OLD[..], &retained].concat());
        }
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
            let removed = purge_for_space(&disk, 3, |_, _| true).unwrap();
            assert_eq!(removed == ["log.31"], is_removed, "{removed:?}");
        }
    }
}
