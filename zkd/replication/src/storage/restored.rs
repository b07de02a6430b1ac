//! The file `restoredEpoch`, which records that a member's history comes from a backup.
//!
//! Only the first start can see that, because it rewrites the floor and the epoch files. The file
//! holds the `currentEpoch` of that time, in the format of the epoch files. It is removed when the
//! server stores a leader's history, and has no effect once `currentEpoch` is later.

use zkd_proto::ids::Epoch;

use super::{Dir, Disk, StorageError, epoch};

/// Durably records that the history, which ends in the epoch `last`, is restored.
pub(super) fn record(disk: &impl Disk, last: Epoch) -> Result<(), StorageError> {
    let current = epoch::load(disk, epoch::CURRENT).ok().flatten();
    match current.unwrap_or(last).max(last) {
        // Such a server is blank anyway.
        Epoch(..=0) => Ok(()),
        current => epoch::store(disk, epoch::RESTORED, current),
    }
}

/// Returns the recorded epoch. A file that cannot be read stands for `current`.
pub(super) fn read(disk: &impl Disk, current: Epoch) -> Option<Epoch> {
    epoch::load(disk, epoch::RESTORED).unwrap_or(Some(current))
}

/// Ends the restored state. The removal needs no fsync: a file that returns can only make an
/// election wait for one more voter.
///
/// # Errors
/// If the file exists and cannot be removed.
pub fn clear(disk: &impl Disk) -> Result<(), StorageError> {
    if disk.is_missing(Dir::Snap, epoch::RESTORED) {
        return Ok(());
    }
    disk.remove(Dir::Snap, epoch::RESTORED)
        .map_err(|e| StorageError::io("remove", &disk.path(Dir::Snap, epoch::RESTORED), e))
}
