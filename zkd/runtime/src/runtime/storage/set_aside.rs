//! Moves files that a server must no longer use into a new directory `discarded.N`.
//!
//! Invariant: nothing is deleted or overwritten, and an interrupted move leaves no shorter history
//! that looks complete.

use std::collections::BTreeMap;
use std::fs::{self, DirBuilder, File};
use std::io;
use std::os::unix::fs::DirBuilderExt;
use std::path::{Path, PathBuf};

use crate::storage::disk::fsync_directory;
use crate::storage::{
    Dir, Disk, RealDisk, SET_ASIDE_PREFIX, StorageError, log_names, snapshot_names,
};

/// The directories of one operation, by their parents.
#[derive(Default)]
pub(in crate::runtime) struct SetAside(BTreeMap<PathBuf, PathBuf>);

impl SetAside {
    /// Moves the files of both `version-2` directories, except those that `stays` selects.
    pub(in crate::runtime) fn move_database(
        &mut self,
        disk: &RealDisk,
        stays: impl Fn(&str) -> bool,
    ) -> Result<(), StorageError> {
        let mut move_all = |dir, names: Vec<String>| {
            let names = names.iter().rev();
            let mut names =
                names.filter(|name| !stays(name) && !name.starts_with(SET_ASIDE_PREFIX));
            names.try_for_each(|name| self.move_file(&disk.path(dir, name)))
        };
        // The oldest snapshot and the newest log go first, and the sync markers last.
        move_all(Dir::Snap, snapshot_names(disk)?)?;
        move_all(Dir::Log, log_names(disk)?)?;
        for dir in [Dir::Log, Dir::Snap] {
            let path = disk.path(dir, "");
            let mut names = disk.list(dir).map_err(|source| StorageError::Io {
                action: "list",
                path,
                source,
            })?;
            names.retain(|name| !disk.path(dir, name).is_dir());
            move_all(dir, names)?;
        }
        Ok(())
    }

    pub(in crate::runtime) fn move_file(&mut self, file: &Path) -> Result<(), StorageError> {
        self.transfer(file, |to| fs::rename(file, to))
    }

    /// Preserves a file that is about to be replaced.
    pub(in crate::runtime) fn copy_file(&mut self, file: &Path) -> Result<(), StorageError> {
        self.transfer(file, |to| {
            fs::copy(file, to).and_then(|_| File::open(to)?.sync_all())
        })
    }

    /// Uses a directory beside `version-2`, or inside it if that is a volume of its own.
    fn transfer(
        &mut self,
        file: &Path,
        transfer: impl Fn(&Path) -> io::Result<()>,
    ) -> Result<(), StorageError> {
        let from = file.parent().unwrap_or(file);
        let beside = from
            .parent()
            .filter(|_| from.ends_with("version-2"))
            .unwrap_or(from);
        let mut attempt = |parent: &Path| {
            let dir = self.directory_in(parent)?;
            let result = transfer(&dir.join(file.file_name().unwrap_or_default()));
            if result.is_err() && fs::remove_dir(&dir).is_ok() {
                self.0.remove(parent);
            }
            result.and_then(|()| fsync(&dir)).and_then(|()| fsync(from))
        };
        let result = attempt(beside).or_else(|_| attempt(from));
        result.map_err(|source| StorageError::Io {
            action: "set aside",
            path: file.to_owned(),
            source,
        })
    }

    fn directory_in(&mut self, parent: &Path) -> io::Result<PathBuf> {
        if let Some(dir) = self.0.get(parent) {
            return Ok(dir.clone());
        }
        let mut dirs = (1u64..).map(|number| parent.join(format!("{SET_ASIDE_PREFIX}{number}")));
        let dir = dirs
            .find(|dir| dir.symlink_metadata().is_err())
            .expect("the range is endless");
        DirBuilder::new().mode(0o700).create(&dir)?;
        fsync(parent)?;
        self.0.insert(parent.to_owned(), dir.clone());
        Ok(dir)
    }

    /// Returns a sentence that names the directories, if any file was set aside.
    pub(in crate::runtime) fn describe(&self) -> Option<String> {
        let dirs: Vec<_> = self
            .0
            .values()
            .map(|dir| dir.display().to_string())
            .collect();
        (!dirs.is_empty()).then(|| {
            format!(
                "the old files are in {}; remove them when they are no longer needed",
                dirs.join(" and ")
            )
        })
    }
}

/// Returns true for the files that stay valid when a server's snapshots and logs are replaced.
pub(in crate::runtime) fn outlasts_database(name: &str) -> bool {
    [
        "acceptedEpoch",
        "currentEpoch",
        crate::storage::IDENTITY_FILE,
    ]
    .iter()
    .any(|it| name.starts_with(it))
}

fn fsync(dir: &Path) -> io::Result<()> {
    fsync_directory(&File::open(dir)?)
}
