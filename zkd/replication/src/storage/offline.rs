//! Single steps of recovery, for offline tools that rebuild the data tree of an earlier time.
//!
//! Unlike [`super::read_database`], these functions leave the choice of the snapshot and the replay
//! to the caller.

use zkd_proto::ids::Zxid;
use zkd_state::tree::DataTree;

use super::disk::{Dir, Disk};
use super::snapshot::{self, SnapshotFile};
use super::{StorageError, sync_marker};

/// Contents of a snapshot whose checksums are valid.
#[derive(Debug)]
pub struct VerifiedSnapshot {
    /// The data tree, whose last processed zxid is the one in the file name.
    pub tree: DataTree,
    /// The tree's last zxid when the snapshot was complete, if the file records it.
    pub fuzzy_until: Option<Zxid>,
    /// The digest of the server's tree at `fuzzy_until`, if the file records it.
    pub digest: Option<i64>,
}

/// Returns the zxids and names of the snapshots, oldest first.
///
/// # Errors
/// If the directory cannot be listed.
pub fn list_snapshots<D: Disk>(disk: &D) -> Result<Vec<(Zxid, String)>, StorageError> {
    let files = snapshot::list(disk)?.into_iter().rev();
    Ok(files.map(|file| (file.zxid, file.name)).collect())
}

/// Returns true if the snapshot appears to be complete. Apache ZooKeeper writes snapshots in place,
/// so the newest one of a running server may be incomplete.
///
/// # Errors
/// If the file cannot be read.
pub fn is_complete_snapshot<D: Disk>(disk: &D, name: &str) -> Result<bool, StorageError> {
    let defect = snapshot::find_defect(disk, name)
        .map_err(|e| StorageError::io("read", &disk.path(Dir::Snap, name), e))?;
    Ok(defect.is_none())
}

/// Loads the snapshot `name`, which was started at `zxid`.
///
/// # Errors
/// If the file cannot be read or is corrupt.
pub fn load_snapshot<D: Disk>(
    disk: &D,
    zxid: Zxid,
    name: &str,
) -> Result<VerifiedSnapshot, StorageError> {
    let name = name.to_owned();
    let loaded = snapshot::load(disk, &SnapshotFile { zxid, name })?;
    Ok(VerifiedSnapshot {
        tree: loaded.tree,
        fuzzy_until: loaded.trailers.fuzzy_until,
        digest: loaded.trailers.digest.map(|(_, digest)| digest),
    })
}

/// Returns two zxids from the sync marker of the transaction log `name`: that of the last
/// transaction before the log, and that of its last fsynced transaction. The log need not exist.
///
/// # Errors
/// If the marker exists and cannot be read.
pub fn fsynced_range<D: Disk>(disk: &D, name: &str) -> Result<Option<(Zxid, Zxid)>, StorageError> {
    let marker = match disk.open(Dir::Log, name) {
        Ok(log) => sync_marker::read_if_matches_log(disk, name, &log)?,
        Err(_) => sync_marker::read(disk, name)?,
    };
    Ok(marker.map(|marker| (marker.prev_zxid, marker.last_fsynced_zxid)))
}
