//! The steps of `zkd restore` in a stopped server's directories, and the ids that it must not reuse.
//!
//! Invariant: wherever a restore is interrupted, the server starts with all of its old data, with
//! the backup, or not at all.
//!
//! A restore's ensemble id keeps out all earlier data only if no history has grown under that id.
//! `dataDir/restored-ids` therefore lists the id of each restore. An id leaves the list only if
//! its database is set aside exactly as it was restored.

use zkd_proto::ids::{Epoch, Zxid};
use zkd_state::tree::DataTree;

use super::identity_files::{has_file, store_restored_id};
use super::{DataDirs, IdentityFiles, SetAside, StartSettings, discard_except};
use crate::storage::disk::{read_full, write_atomically};
use crate::storage::offline::list_snapshots;
use crate::storage::{Dir, Disk, DiskFile, StorageError, backup, salvage, spare_log};

/// The file in `dataDir` that lists the ensemble ids of restores, one on each line.
const RESTORED_IDS_FILE: &str = "restored-ids";
/// Number of bytes that are read of that file: about a million ids.
const RESTORED_IDS_BYTES_MAX: u64 = 16 << 20;

/// What a server's files show about an ensemble id.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum IdUse {
    /// The files have no trace of the id.
    Unused,
    /// The current database was restored with the id, and has never served.
    NeverServed,
    /// A database with the id has served, or was removed by hand.
    MayHaveServed,
}

/// Returns how the server has used the ensemble id `id`. Writes nothing.
pub fn find_id_use(dirs: &DataDirs<impl Disk>, id: &str) -> IdUse {
    match current_id(dirs) {
        Some((current, id_use)) if current == id => id_use,
        _ if read_ids(dirs).is_ok_and(|ids| ids.lines().any(|it| it == id)) => IdUse::MayHaveServed,
        _ => IdUse::Unused,
    }
}

/// Moves the database aside, and leaves the directories as [`backup::begin`] does.
///
/// # Errors
/// If the disk fails. The call can then be repeated.
pub fn begin_replacing<D: Disk>(
    dirs: &DataDirs<D>,
    aside: &mut impl SetAside<D>,
) -> Result<(), StorageError> {
    settle_current_id(dirs)?;
    backup::begin_replacing(&dirs.disk, || {
        // The files that are set aside stay a complete database.
        if salvage::stored_epochs(&dirs.disk).1 > Epoch(0)
            && !dirs.disk.is_missing(Dir::Snap, "acceptedEpoch")
        {
            aside.copy_file(&dirs.disk, Dir::Snap, "acceptedEpoch")?;
        }
        discard_except(dirs, aside, backup::outlasts_replacement)
    })
}

/// Writes `tree` after [`backup::begin`] or [`begin_replacing`], with a new ensemble id if there is
/// a `name`. `list_version` is the version of a dynamic member list. Returns the snapshot's name.
///
/// # Errors
/// If the disk fails. The directories then stay incomplete.
pub fn finish(
    dirs: &DataDirs<impl Disk>,
    tree: &DataTree,
    name: Option<&str>,
    list_version: Option<i64>,
) -> Result<String, StorageError> {
    // A new id keeps the old servers out. A kept epoch would only delay this server's joining
    // those that have new disks.
    if name.is_some() {
        backup::remove_kept_epoch(&dirs.disk)?;
    }
    if let Some(version) = list_version {
        backup::raise_epoch_above_config(&dirs.disk, tree, version)?;
    }
    if let Some(name) = name {
        store_restored_id(dirs, tree, name)?;
    }
    backup::finish(&dirs.disk, tree, dirs.separate_log_dir.is_some())
}

/// Lists the id of a restore. Call this after [`finish`], so that an interrupted restore can be
/// repeated.
///
/// # Errors
/// If the disk fails.
pub fn record_id(dirs: &DataDirs<impl Disk>, id: &str) -> Result<(), StorageError> {
    set_listed(dirs, id, true)
}

/// Records whether the database has served, before it is set aside. A server that was never
/// restored has no list, and gets none.
pub(super) fn settle_current_id(dirs: &DataDirs<impl Disk>) -> Result<(), StorageError> {
    match current_id(dirs) {
        Some((id, id_use)) if !dirs.parents.is_missing(Dir::Snap, RESTORED_IDS_FILE) => {
            set_listed(dirs, &id, id_use == IdUse::MayHaveServed)
        }
        _ => Ok(()),
    }
}

fn current_id(dirs: &DataDirs<impl Disk>) -> Option<(String, IdUse)> {
    let record = IdentityFiles::read(dirs, &StartSettings::default()).record;
    let id = record.ensemble?;
    let restore = record.restore.filter(|it| it.ensemble == id);
    match restore.is_some_and(|it| is_unchanged_since(&dirs.disk, Zxid(it.zxid))) {
        true => Some((id, IdUse::NeverServed)),
        false => Some((id, IdUse::MayHaveServed)),
    }
}

/// Returns true if the database is still the restored snapshot of `zxid`. Before a client is
/// served, a member stores its leader's epoch, and a standalone server logs the session. Apache
/// ZooKeeper does the same.
fn is_unchanged_since(disk: &impl Disk, zxid: Zxid) -> bool {
    list_snapshots(disk).is_ok_and(|all| all.iter().all(|(it, _)| *it == zxid))
        && salvage::stored_epochs(disk).1 <= zxid.epoch()
        && !has_file(disk, Dir::Log, "log.")
        && !has_file(disk, Dir::Snap, spare_log::PREFIX)
}

fn read_ids(dirs: &DataDirs<impl Disk>) -> Result<String, StorageError> {
    let disk = &dirs.parents;
    if disk.is_missing(Dir::Snap, RESTORED_IDS_FILE) {
        return Ok(String::new());
    }
    let read = disk.open(Dir::Snap, RESTORED_IDS_FILE).and_then(|file| {
        let mut bytes = vec![0; file.size()?.min(RESTORED_IDS_BYTES_MAX) as usize];
        read_full(&file, 0, &mut bytes)?;
        Ok(String::from_utf8_lossy(&bytes).into_owned())
    });
    read.map_err(|e| StorageError::io("read", &disk.path(Dir::Snap, RESTORED_IDS_FILE), e))
}

fn set_listed(dirs: &DataDirs<impl Disk>, id: &str, is_listed: bool) -> Result<(), StorageError> {
    let old = read_ids(dirs)?;
    let ids = old
        .lines()
        .filter(|it| *it != id)
        .chain(is_listed.then_some(id));
    let new: String = ids.flat_map(|id| [id, "\n"]).collect();
    write_atomically(&dirs.parents, Dir::Snap, RESTORED_IDS_FILE, |file| {
        file.write_at(0, new.as_bytes())
    })
}

#[cfg(test)]
mod tests;
