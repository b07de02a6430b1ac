//! The snapshot that a stop writes only because `dataLogDir` may not outlive it.
//!
//! It is an ordinary snapshot, so Apache ZooKeeper can start from it too. But it would outrank a
//! backup that an operator copies over the files. The empty file `spare.<zxid>` therefore tells the
//! next start that the snapshot is only a copy of what the logs held.

use zkd_proto::ids::Zxid;

use super::disk::{Dir, Disk, write_atomically};
use super::spare_log::PREFIX;
use super::{LogReader, StorageError, snapshot, txn_log};

fn marker_name(zxid: Zxid) -> String {
    format!("{PREFIX}{:x}", zxid.0)
}

/// Records that the snapshot at `zxid` has nothing that the older snapshots and the logs lack.
pub(crate) fn mark(disk: &impl Disk, zxid: Zxid) -> Result<(), StorageError> {
    write_atomically(disk, Dir::Snap, &marker_name(zxid), |_| Ok(()))
}

/// Returns the zxid and the name of the newest snapshot if it is marked.
pub(crate) fn find(disk: &impl Disk) -> Option<(Zxid, String)> {
    let newest = snapshot::list(disk).ok()?.into_iter().next()?;
    disk.open(Dir::Snap, &marker_name(newest.zxid)).ok()?;
    Some((newest.zxid, newest.name))
}

/// Makes the snapshot at `zxid` an ordinary one.
pub(crate) fn unmark(disk: &impl Disk, zxid: Zxid) -> Result<(), StorageError> {
    let name = marker_name(zxid);
    (disk.remove(Dir::Snap, &name))
        .map_err(|error| StorageError::io("remove", &disk.path(Dir::Snap, &name), error))
}

/// Returns true if there are older snapshots, and logs that end before the snapshot at `zxid`.
pub(crate) fn hides_older_files(disk: &impl Disk, zxid: Zxid) -> bool {
    let last_log = txn_log::list(disk).unwrap_or_default().pop();
    let first_record = || LogReader::new(disk, zxid).and_then(|mut logs| logs.next_record());
    snapshot::list(disk).is_ok_and(|snapshots| snapshots.len() > 1)
        && last_log.is_some_and(|(start, _)| start <= zxid)
        && matches!(first_record(), Ok(None))
}
