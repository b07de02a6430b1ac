//! Removes a database from a server's directories without destroying it.
//!
//! Invariant: an interrupted move leaves no shorter history that looks complete.

use crate::storage::offline::list_snapshots;
use crate::storage::salvage::ReadableData;
use crate::storage::{
    Dir, Disk, IDENTITY_FILE, SET_ASIDE_PREFIX, StorageError, StorageOptions, log_names,
    snapshot_names,
};

/// Place that receives the files that a server must no longer use.
pub trait SetAside<D: Disk> {
    /// Durably moves a file there. A subdirectory stays.
    fn move_file(&mut self, disk: &D, dir: Dir, name: &str) -> Result<(), StorageError>;

    /// Durably copies a file that is about to be replaced.
    fn copy_file(&mut self, disk: &D, dir: Dir, name: &str) -> Result<(), StorageError>;

    /// Returns a sentence that names the place, if any file was set aside.
    fn describe(&self) -> Option<String>;
}

/// Moves the files of both `version-2` directories, except those that `stays` selects.
pub(super) fn move_database<D: Disk>(
    disk: &D,
    aside: &mut impl SetAside<D>,
    stays: impl Fn(&str) -> bool,
) -> Result<(), StorageError> {
    let mut move_all = |dir, names: Vec<String>| {
        let names = names.iter().rev();
        let mut names = names.filter(|name| !stays(name) && !name.starts_with(SET_ASIDE_PREFIX));
        names.try_for_each(|name| aside.move_file(disk, dir, name))
    };
    // The oldest snapshot and the newest log go first, and the sync markers last.
    move_all(Dir::Snap, snapshot_names(disk)?)?;
    move_all(Dir::Log, log_names(disk)?)?;
    for dir in [Dir::Log, Dir::Snap] {
        let names = disk.list(dir);
        let names = names.map_err(|e| StorageError::io("list", &disk.path(dir, ""), e))?;
        move_all(dir, names)?;
    }
    Ok(())
}

/// Makes `data` the whole database. If this is interrupted, the same data can be read again.
pub fn replace_database<D: Disk>(
    disk: &D,
    data: &ReadableData,
    options: &StorageOptions,
    aside: &mut impl SetAside<D>,
) -> Result<(), StorageError> {
    for (zxid, name) in list_snapshots(disk)? {
        if zxid == data.last_zxid {
            aside.copy_file(disk, Dir::Snap, &name)?;
        }
    }
    let snapshot = data.store(disk, options)?;
    move_database(disk, aside, |name| {
        name == snapshot || outlasts_database(name)
    })
}

/// Returns true for the files that stay valid when a server's snapshots and logs are replaced.
pub(super) fn outlasts_database(name: &str) -> bool {
    ["acceptedEpoch", "currentEpoch", IDENTITY_FILE]
        .iter()
        .any(|it| name.starts_with(it))
}
