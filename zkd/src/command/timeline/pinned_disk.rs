//! Read-only view of a data directory that a concurrent purge cannot change.
//!
//! All snapshots, transaction logs and sync markers are opened at once, so they stay readable after
//! a running server has removed them. Files that the server creates later are not in the view.

use std::collections::BTreeMap;
use std::fs::File;
use std::io::{self, ErrorKind};
use std::path::PathBuf;
use std::sync::Arc;

use nix::sys::resource::{Resource, getrlimit, setrlimit};
use zkd_replication::storage::{Dir, Disk, ReadOnlyDisk, StorageError};

/// Number of file descriptors that are left for other purposes.
const SPARE_DESCRIPTORS: u64 = 64;

/// [`Disk`] whose files are held open.
#[derive(Clone, Debug)]
pub(super) struct PinnedDisk {
    disk: ReadOnlyDisk,
    /// `None` marks a file that is opened by name when it is needed.
    files: Arc<BTreeMap<(Dir, String), Option<File>>>,
}

impl PinnedDisk {
    pub(super) fn new(disk: ReadOnlyDisk) -> Result<Self, StorageError> {
        let pinned_max = raise_descriptor_limit().saturating_sub(SPARE_DESCRIPTORS);
        let mut files = BTreeMap::new();
        // Snapshots are listed first, so that the logs reach at least as far as they do.
        for (dir, prefixes) in [
            (Dir::Snap, &["snapshot."][..]),
            (Dir::Log, &["log.", "synced."]),
        ] {
            let names = disk.list(dir).map_err(|source| StorageError::Io {
                action: "list",
                path: disk.path(dir, ""),
                source,
            })?;
            for name in names {
                if !prefixes.iter().any(|prefix| name.starts_with(prefix)) {
                    continue;
                }
                let file = match disk.open(dir, &name) {
                    Err(error) if error.kind() == ErrorKind::NotFound => continue,
                    // Any other error is reported when the file is needed.
                    opened => opened.ok().filter(|_| (files.len() as u64) < pinned_max),
                };
                files.insert((dir, name), file);
            }
        }

        let files = Arc::new(files);
        Ok(Self { disk, files })
    }
}

/// Raises the soft limit of open files to the hard limit, and returns the limit in effect.
fn raise_descriptor_limit() -> u64 {
    let (soft, hard) = getrlimit(Resource::RLIMIT_NOFILE).unwrap_or_default();
    setrlimit(Resource::RLIMIT_NOFILE, hard, hard).map_or(soft, |()| hard)
}

impl Disk for PinnedDisk {
    type File = File;

    fn list(&self, dir: Dir) -> io::Result<Vec<String>> {
        let in_dir = self.files.keys().filter(|(own_dir, _)| *own_dir == dir);
        Ok(in_dir.map(|(_, name)| name.clone()).collect())
    }

    fn open(&self, dir: Dir, name: &str) -> io::Result<File> {
        match self.files.get(&(dir, name.to_owned())) {
            Some(Some(file)) => file.try_clone(),
            Some(None) => self.disk.open(dir, name),
            None => Err(ErrorKind::NotFound.into()),
        }
    }

    fn create(&self, dir: Dir, name: &str) -> io::Result<File> {
        self.disk.create(dir, name)
    }

    fn rename(&self, dir: Dir, from: &str, to: &str) -> io::Result<()> {
        self.disk.rename(dir, from, to)
    }

    fn remove(&self, dir: Dir, name: &str) -> io::Result<()> {
        self.disk.remove(dir, name)
    }

    fn sync_dir(&self, dir: Dir) -> io::Result<()> {
        self.disk.sync_dir(dir)
    }

    fn path(&self, dir: Dir, name: &str) -> PathBuf {
        self.disk.path(dir, name)
    }
}

#[cfg(test)]
mod tests {
    use std::fs;

    use zkd_replication::storage::DiskFile;

    use super::*;

    #[test]
    fn purged_files_stay_readable_and_new_ones_are_hidden() {
        let dir = tempfile::tempdir().unwrap();
        fs::write(dir.path().join("log.1"), b"old").unwrap();
        let disk = PinnedDisk::new(ReadOnlyDisk::new(dir.path(), dir.path())).unwrap();
        fs::remove_file(dir.path().join("log.1")).unwrap();
        fs::write(dir.path().join("log.2"), b"new").unwrap();
        assert_eq!(disk.list(Dir::Log).unwrap(), ["log.1"]);
        assert_eq!(disk.open(Dir::Log, "log.1").unwrap().size().unwrap(), 3);
    }
}
