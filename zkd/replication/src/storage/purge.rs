//! Removes old snapshots and the transaction logs that only they need.
//!
//! The rule is that of Apache ZooKeeper's `PurgeTxnLog`. The requested number of newest complete
//! snapshots is kept, and at least 3. Older snapshots are removed, as are logs that end before the
//! oldest kept snapshot. Incomplete snapshots do not count; otherwise a run of failed snapshots
//! could displace the last usable one (ZOOKEEPER-3231).
//!
//! A purge may run concurrently with writes, but not with a truncation, which may need old files.

use super::StorageError;
use super::disk::{Dir, Disk};
use super::{snapshot, sync_marker, txn_log};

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
        disk.remove(dir, &name)
            .map_err(|e| StorageError::io("remove", &disk.path(dir, &name), e))?;
        if dir == Dir::Log {
            sync_marker::remove(disk, &name)?;
        }
        removed.push(name);
    }
    Ok(removed)
}

/// Returns the files that [`purge`] would remove, in order.
///
/// # Errors
/// If a directory cannot be listed or a snapshot cannot be read.
pub fn purgeable<D: Disk>(
    disk: &D,
    retain_count: usize,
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
        .rposition(|(first, _)| *first <= oldest)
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
