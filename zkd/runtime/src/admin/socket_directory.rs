//! The private directory that holds a server's Unix sockets.
//!
//! Invariants: only the server's user can enter the directory. The server holds a lock on it, so a
//! directory without a lock was left by a killed server, and the next server removes it.

use std::fs::{self, DirBuilder, File, OpenOptions};
use std::io;
use std::os::unix::fs::{DirBuilderExt, MetadataExt, OpenOptionsExt};
use std::path::{Path, PathBuf};

use nix::libc::{O_DIRECTORY, O_NOFOLLOW};
use tokio::net::UnixListener;

/// Start of the name of each directory. The rest is random, so no other user can take the name.
const NAME_PREFIX: &str = "zkd-socket-";

/// A locked directory for sockets. Dropping it removes the directory.
#[derive(Debug)]
pub(super) struct SocketDirectory {
    path: PathBuf,
    _lock: File,
}

impl SocketDirectory {
    /// Creates the directory in the first writable one of systemd's `RuntimeDirectory`, `/run`,
    /// `/tmp` and `data_dir`. The last is a poor place, because tools that copy it trip on sockets.
    pub(super) fn create(data_dir: &Path) -> io::Result<Self> {
        let runtime = std::env::var_os("RUNTIME_DIRECTORY").unwrap_or_default();
        let parents = std::env::split_paths(&runtime).filter(|it| it.is_absolute());
        let mut parents = parents.chain(["/run", "/tmp"].map(PathBuf::from));
        let created = parents.find_map(|parent| Self::create_in(&parent).ok());
        created.map_or_else(|| Self::create_in(&std::path::absolute(data_dir)?), Ok)
    }

    fn create_in(parent: &Path) -> io::Result<Self> {
        let name = format!(
            "{NAME_PREFIX}{:08x}",
            getrandom::u32().map_err(io::Error::other)?
        );
        // Until it is locked, the directory has a name that other servers do not remove.
        let (unlocked, path) = (parent.join(format!(".{name}")), parent.join(name));
        DirBuilder::new().mode(0o700).create(&unlocked)?;
        let locked = lock(&unlocked).and_then(|it| fs::rename(&unlocked, &path).map(|()| it));
        let _lock = locked.inspect_err(|_| drop(fs::remove_dir(&unlocked)))?;
        remove_abandoned(parent);
        Ok(Self { path, _lock })
    }

    /// Creates a socket at the relative path `name`.
    pub(super) fn bind(&self, name: &str) -> io::Result<UnixListener> {
        let path = self.path.join(name);
        fs::create_dir_all(path.parent().unwrap_or(&self.path))?;
        UnixListener::bind(path)
    }

    /// Removes all sockets.
    pub(super) fn clear(&self) {
        for entry in fs::read_dir(&self.path).into_iter().flatten().flatten() {
            // A socket that remains makes `bind` fail, which is reported.
            let _ = fs::remove_dir_all(entry.path());
        }
    }
}

impl Drop for SocketDirectory {
    fn drop(&mut self) {
        // The next server removes what remains.
        let _ = fs::remove_dir_all(&self.path);
    }
}

/// Locks a directory of this user.
fn lock(path: &Path) -> io::Result<File> {
    let mut options = OpenOptions::new();
    let directory = options
        .read(true)
        .custom_flags(O_DIRECTORY | O_NOFOLLOW)
        .open(path)?;
    if directory.metadata()?.uid() != nix::unistd::geteuid().as_raw() {
        return Err(io::ErrorKind::PermissionDenied.into());
    }
    directory.try_lock()?;
    Ok(directory)
}

fn remove_abandoned(parent: &Path) {
    for entry in fs::read_dir(parent).into_iter().flatten().flatten() {
        let has_prefix = entry.file_name().to_string_lossy().starts_with(NAME_PREFIX);
        if has_prefix && lock(&entry.path()).is_ok() {
            // Another server may be removing it too.
            let _ = fs::remove_dir_all(entry.path());
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn directory_is_private_and_outlives_only_its_server() {
        let parent = tempfile::tempdir().unwrap();
        let abandoned = parent.path().join(format!("{NAME_PREFIX}0"));
        fs::create_dir_all(abandoned.join("zkd")).unwrap();
        let first = SocketDirectory::create_in(parent.path()).unwrap();
        let second = SocketDirectory::create_in(parent.path()).unwrap();
        assert!(!abandoned.exists());
        assert_eq!(first.path.metadata().unwrap().mode() & 0o777, 0o700);
        drop(first.bind("zkd/*:1").unwrap());
        first.clear();
        first.bind("zkd/*:1").unwrap();
        drop((first, second));
        assert_eq!(fs::read_dir(parent.path()).unwrap().count(), 0);
    }
}
