//! The snapshot that a stop writes only because `dataLogDir` may not outlive it.
//!
//! It is an ordinary snapshot, so Apache ZooKeeper can start from it too. But it would outrank a
//! backup that an operator copies over the files. The empty file `spare.<zxid>` therefore tells the
//! next start that the snapshot is only a copy of what the logs held.

use super::disk::{Dir, Disk, write_atomically};
use super::spare_log::PREFIX;
use super::{LogReader, StorageError, snapshot, txn_log};
use crate::ids::Zxid;

fn marker_name(zxid: Zxid) -> String {
    format!("{PREFIX}{:x}", zxid.0)
}

/// Records that the snapshot at `zxid` has nothing that the older snapshots and the logs lack.
pub(crate) fn mark(disk: &impl Disk, zxid: Zxid) -> Result<(), StorageError> {
    write_atomically(disk, Dir::Snap, &marker_name(zxid), |_| Ok(()))
}

/// Returns the name of the newest snapshot if it is marked, and there are logs that end before it.
pub(crate) fn find_ahead_of_logs(disk: &impl Disk) -> Option<String> {
    let snapshots = snapshot::list(disk).ok()?;
    let newest = snapshots.first()?;
    let is_spare = snapshots.len() > 1 && disk.open(Dir::Snap, &marker_name(newest.zxid)).is_ok();
    let (last_log_start, _) = txn_log::list(disk).ok()?.pop()?;
    let is_unlogged = || {
        let record = LogReader::new(disk, newest.zxid).and_then(|mut logs| logs.next_record());
        matches!(record, Ok(None))
    };
    (is_spare && last_log_start <= newest.zxid && is_unlogged()).then(|| newest.name.clone())
}
