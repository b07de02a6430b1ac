//! Writes a backup or a restored database so that an unfinished or partial one is recognized.
//! Otherwise a server could start from it and silently serve empty or stale data.
//!
//! A backup is a single snapshot, and so is the `dataDir` of a restored server whose logs are
//! elsewhere. An empty marker file next to the snapshot records which of these a directory is:
//!
//! | marker | meaning |
//! |---|---|
//! | `replace.incomplete` | A restore is moving the old database aside. No server starts. |
//! | `copy.incomplete` | A backup or restore has begun. No server starts; it can be repeated. |
//! | `backup.complete` | The snapshot is the whole database. |
//! | `backup.restored` | The directory is a server's, so its logs may hold later transactions. |
//!
//! Each step renames the marker, so a database has exactly one. Apache ZooKeeper ignores them.

use zkd_proto::ids::{Epoch, Zxid};
use zkd_state::tree::DataTree;

use super::disk::{Dir, Disk, DiskFile};
use super::{IDENTITY_FILE, StorageError, StorageOptions, epoch, floor, snapshot};

const REPLACING_MARKER_FILE: &str = "replace.incomplete";
const INCOMPLETE_MARKER_FILE: &str = "copy.incomplete";
const COMPLETE_MARKER_FILE: &str = "backup.complete";
const RESTORED_MARKER_FILE: &str = "backup.restored";

/// What a directory without transaction logs contains.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum SnapshotOnlyDirKind {
    /// A complete backup.
    Backup,
    /// One snapshot without a marker: a backup by an earlier build, or part of a server's data.
    Unmarked,
    /// Part of a server's data.
    PartialServerData,
}

/// Classifies a directory that has no transaction logs.
///
/// # Errors
/// If it cannot be listed, or a backup or restore into it did not finish.
pub fn classify<D: Disk>(disk: &D) -> Result<SnapshotOnlyDirKind, StorageError> {
    reject_incomplete(disk)?;
    let names = list(disk, Dir::Snap)?;
    let is_backup = names.iter().any(|name| name == COMPLETE_MARKER_FILE);
    // A restore may have kept `acceptedEpoch`.
    let is_server_file = |name: &String| {
        [RESTORED_MARKER_FILE, epoch::CURRENT].contains(&name.as_str())
            || name == epoch::ACCEPTED && !is_backup
            || name.starts_with("synced.")
    };
    Ok(match &snapshot::list(disk)?[..] {
        _ if names.iter().any(is_server_file) => SnapshotOnlyDirKind::PartialServerData,
        [_] if is_backup => SnapshotOnlyDirKind::Backup,
        // Every server writes `snapshot.0` at its first start.
        [only] if only.zxid.0 != 0 => SnapshotOnlyDirKind::Unmarked,
        _ => SnapshotOnlyDirKind::PartialServerData,
    })
}

/// Returns a file that prevents a backup or restore into these directories. Leftovers of an
/// interrupted attempt are ignored.
///
/// # Errors
/// If a directory cannot be listed.
pub fn find_blocking_file<D: Disk>(disk: &D) -> Result<Option<(Dir, String)>, StorageError> {
    let is_incomplete = has_marker(disk, INCOMPLETE_MARKER_FILE)?;
    let is_leftover = |name: &String| {
        [
            INCOMPLETE_MARKER_FILE,
            COMPLETE_MARKER_FILE,
            RESTORED_MARKER_FILE,
            IDENTITY_FILE,
            floor::FILE,
        ]
        .contains(&name.as_str())
            || snapshot::is_tmp(name)
            || name.starts_with(super::SET_ASIDE_PREFIX)
            || name.starts_with(super::spare_log::PREFIX)
            || is_incomplete && (name.starts_with("snapshot.") || name.starts_with(epoch::ACCEPTED))
    };
    for dir in [Dir::Snap, Dir::Log] {
        if let Some(name) = list(disk, dir)?.into_iter().find(|name| !is_leftover(name)) {
            return Ok(Some((dir, name)));
        }
    }
    Ok(None)
}

/// Durably marks the directory as incomplete and removes what an interrupted attempt has left.
///
/// # Errors
/// If the directories have [`find_blocking_file`], or the disk fails.
pub fn begin<D: Disk>(disk: &D) -> Result<(), StorageError> {
    if let Some((dir, name)) = find_blocking_file(disk)? {
        return Err(StorageError::Layout {
            path: disk.path(dir, &name),
            what: "refusing to overwrite existing data".to_owned(),
        });
    }
    create_marker(disk, INCOMPLETE_MARKER_FILE)?;
    for name in list(disk, Dir::Snap)? {
        if name != INCOMPLETE_MARKER_FILE && !name.starts_with(super::SET_ASIDE_PREFIX) {
            disk.remove(Dir::Snap, &name)
                .map_err(|e| StorageError::io("remove", &disk.path(Dir::Snap, &name), e))?;
        }
    }
    Ok(())
}

/// Returns true for the files that stay in place while a restore moves the old database aside.
///
/// The restored ensemble then starts above `acceptedEpoch`. A server that missed the restore would
/// otherwise have the later epoch, and undo the restore by winning an election.
pub(crate) fn outlasts_replacement(name: &str) -> bool {
    [REPLACING_MARKER_FILE, epoch::ACCEPTED].contains(&name)
}

/// Removes the `acceptedEpoch` that has outlasted a replacement. [`finish`] makes that durable.
pub(crate) fn remove_kept_epoch(disk: &impl Disk) -> Result<(), StorageError> {
    if disk.is_missing(Dir::Snap, epoch::ACCEPTED) {
        return Ok(());
    }
    disk.remove(Dir::Snap, epoch::ACCEPTED)
        .map_err(|e| StorageError::io("remove", &disk.path(Dir::Snap, epoch::ACCEPTED), e))
}

/// Like [`begin`], for directories that `move_old_files` empties. The marker differs meanwhile, so
/// that no later attempt removes an old snapshot as a leftover.
pub(crate) fn begin_replacing<D: Disk>(
    disk: &D,
    move_old_files: impl FnOnce() -> Result<(), StorageError>,
) -> Result<(), StorageError> {
    create_marker(disk, REPLACING_MARKER_FILE)?;
    move_old_files()?;
    rename_marker(disk, REPLACING_MARKER_FILE, INCOMPLETE_MARKER_FILE)
}

/// Makes the next leader of a restored ensemble choose an epoch above that of the configuration
/// `version`. Call it between [`begin`] and [`finish`].
///
/// A version is a zxid, and the zxids continue from those of `tree`. A reconfiguration would be
/// rejected until they pass the version. A leader must not skip epochs by itself: servers that lost
/// their disks would then overtake a server that still has the data, and overwrite it.
///
/// # Errors
/// If the disk fails.
pub fn raise_epoch_above_config<D: Disk>(
    disk: &D,
    tree: &DataTree,
    version: i64,
) -> Result<(), StorageError> {
    let accepted = Zxid(version).epoch();
    let can_rise = accepted.0 < i64::from(i32::MAX - 1);
    let stored = epoch::load(disk, epoch::ACCEPTED).ok().flatten();
    if can_rise && accepted > tree.last_processed_zxid().epoch() && Some(accepted) > stored {
        epoch::store(disk, epoch::ACCEPTED, accepted)?;
    }
    Ok(())
}

/// Writes `tree` after [`begin`] and returns the snapshot's name. `has_log_dir` is true for a
/// server whose logs will be in another directory.
///
/// # Errors
/// If the disk fails. The directory then stays incomplete.
pub fn finish<D: Disk>(
    disk: &D,
    tree: &DataTree,
    has_log_dir: bool,
) -> Result<String, StorageError> {
    // A kept `acceptedEpoch` must be valid, and not before the backup's epoch.
    let restored = tree.last_processed_zxid().epoch();
    let is_usable = |kept: Option<Epoch>| kept.is_none_or(|kept| kept >= restored);
    if !epoch::load(disk, epoch::ACCEPTED).is_ok_and(is_usable) {
        epoch::store(disk, epoch::ACCEPTED, restored)?;
    }

    let name = write_database(disk, tree)?;
    let marker = if has_log_dir {
        RESTORED_MARKER_FILE
    } else {
        COMPLETE_MARKER_FILE
    };
    rename_marker(disk, INCOMPLETE_MARKER_FILE, marker)?;
    Ok(name)
}

/// Fails if a backup or restore into the directory did not finish.
pub(super) fn reject_incomplete<D: Disk>(disk: &D) -> Result<(), StorageError> {
    let names = list(disk, Dir::Snap)?;
    let marker = names
        .iter()
        .find(|name| [INCOMPLETE_MARKER_FILE, REPLACING_MARKER_FILE].contains(&name.as_str()));
    // Earlier builds wrote no marker, and left only the unfinished snapshot. A server would have
    // written `snapshot.0` or its epochs before any other snapshot.
    let unfinished = match &names[..] {
        [only] if snapshot::is_tmp(only) && !only.starts_with("snapshot.0.") => Some(only),
        _ => None,
    };
    match marker.or(unfinished) {
        None => Ok(()),
        Some(name) => Err(StorageError::Layout {
            path: disk.path(Dir::Snap, name),
            what: "a restore or backup into this directory did not finish; repeat that command"
                .to_owned(),
        }),
    }
}

/// Durably writes `tree` as the database of an empty directory, and returns the snapshot's name.
///
/// # Errors
/// If the disk fails.
pub fn write_database<D: Disk>(disk: &D, tree: &DataTree) -> Result<String, StorageError> {
    let zxid = tree.last_processed_zxid();
    snapshot::write_tree(disk, tree, zxid, &StorageOptions::default())
}

/// Returns the marker of a finished backup or restore, if the directory has one.
pub(super) fn find_finished_marker(disk: &impl Disk) -> Option<&'static str> {
    let mut markers = [COMPLETE_MARKER_FILE, RESTORED_MARKER_FILE].into_iter();
    markers.find(|name| !disk.is_missing(Dir::Snap, name))
}

/// Records that a server uses the directory, so that it no longer counts as a complete backup.
pub(super) fn mark_in_use<D: Disk>(disk: &D) -> Result<(), StorageError> {
    if has_marker(disk, COMPLETE_MARKER_FILE)? {
        rename_marker(disk, COMPLETE_MARKER_FILE, RESTORED_MARKER_FILE)?;
    }
    Ok(())
}

fn create_marker<D: Disk>(disk: &D, name: &str) -> Result<(), StorageError> {
    disk.create(Dir::Snap, name)
        .and_then(|marker| marker.sync())
        .and_then(|()| disk.sync_dir(Dir::Snap))
        .map_err(|e| StorageError::io("create", &disk.path(Dir::Snap, name), e))
}

fn rename_marker<D: Disk>(disk: &D, from: &str, to: &str) -> Result<(), StorageError> {
    disk.rename(Dir::Snap, from, to)
        .and_then(|()| disk.sync_dir(Dir::Snap))
        .map_err(|e| StorageError::io("rename", &disk.path(Dir::Snap, from), e))
}

fn has_marker<D: Disk>(disk: &D, marker: &str) -> Result<bool, StorageError> {
    Ok(list(disk, Dir::Snap)?.iter().any(|name| name == marker))
}

fn list<D: Disk>(disk: &D, dir: Dir) -> Result<Vec<String>, StorageError> {
    disk.list(dir)
        .map_err(|e| StorageError::io("list", &disk.path(dir, ""), e))
}
