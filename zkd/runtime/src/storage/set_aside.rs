//! Moves files that a server must no longer use into a new directory `discarded.N`.
//!
//! Invariant: nothing is deleted or overwritten.

use std::collections::BTreeMap;
use std::fs::{self, DirBuilder, File};
use std::io;
use std::os::unix::fs::DirBuilderExt;
use std::path::{Path, PathBuf};

use zkd_replication::database::SetAside;
use zkd_replication::storage::disk::fsync_directory;
use zkd_replication::storage::{Dir, Disk, RealDisk, SET_ASIDE_PREFIX, StorageError};

/// The directories of one operation, by their parents.
#[derive(Default)]
pub(crate) struct DiscardedDirs(BTreeMap<PathBuf, PathBuf>);

impl DiscardedDirs {
    pub(crate) fn move_path(&mut self, file: &Path) -> Result<(), StorageError> {
        self.transfer(file, |to| fs::rename(file, to))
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
}

impl SetAside<RealDisk> for DiscardedDirs {
    fn move_file(&mut self, disk: &RealDisk, dir: Dir, name: &str) -> Result<(), StorageError> {
        match disk.path(dir, name) {
            path if path.is_dir() => Ok(()),
            path => self.move_path(&path),
        }
    }

    fn copy_file(&mut self, disk: &RealDisk, dir: Dir, name: &str) -> Result<(), StorageError> {
        let file = disk.path(dir, name);
        self.transfer(&file, |to| {
            fs::copy(&file, to).and_then(|_| File::open(to)?.sync_all())
        })
    }

    fn describe(&self) -> Option<String> {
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

fn fsync(dir: &Path) -> io::Result<()> {
    fsync_directory(&File::open(dir)?)
}
