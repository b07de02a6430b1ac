//! Determines the user who owns a server's data, and lets root write as that user.
//!
//! Invariant: root changes its own ids and never those of a file, so a link in a data directory
//! cannot give its owner another user's file.

use std::fs::{self, Metadata};
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};

use nix::sys::stat::{Mode, umask};
use nix::unistd::{AccessFlags, Gid, Uid, access, setresgid, setresuid};

use super::CommandError;
use super::data_dirs::{DataDirs, VERSION_DIR};

/// The directory whose owner must also own a server's new files.
pub(super) struct DataOwner {
    dir: PathBuf,
    metadata: Metadata,
}

impl DataOwner {
    /// Returns the owner of the existing database. Without one, returns the first owner other than
    /// root of the directories that will contain it, because a new disk belongs to root.
    pub(super) fn of(dirs: &DataDirs) -> Result<Self, CommandError> {
        let database = dirs.data.join(VERSION_DIR);
        let of_database = Self::of_nearest_dir(&database)?;
        if fs::read_dir(&database).is_ok_and(|mut files| files.next().is_some()) {
            return Ok(of_database);
        }

        for dir in [&database, &dirs.data, &dirs.logs.join(VERSION_DIR)] {
            let owner = Self::of_nearest_dir(dir)?;
            if owner.metadata.uid() != 0 {
                return Ok(owner);
            }
        }
        Ok(of_database)
    }

    /// Returns the owner of `path`, or of the directory in which it would be created.
    fn of_nearest_dir(path: &Path) -> Result<Self, CommandError> {
        let existing = path.ancestors().find(|dir| dir.is_dir());
        let dir = existing.unwrap_or(Path::new(".")).to_owned();
        match dir.metadata() {
            Ok(metadata) => Ok(Self { dir, metadata }),
            Err(error) => Err(CommandError::invalid(format!("{}: {error}", dir.display()))),
        }
    }

    /// Makes new files private, except to a group that has access to the directory.
    pub(super) fn restrict_new_files(&self) {
        umask(Mode::from_bits_truncate(
            !self.metadata.mode() & 0o070 | 0o007,
        ));
    }

    /// Makes root continue as the owner. Other users keep their ids.
    pub(super) fn switch_permanently(&self) -> Result<(), CommandError> {
        if !self.is_switch_needed() {
            return Ok(());
        }
        let user = self.metadata.uid().into();
        self.set_ids(user, self.metadata.gid().into(), user)
    }

    /// Returns true if root is the caller, and the path leads through a directory of root's that the
    /// owner cannot enter. A container's volume can have such a path on its host.
    pub(super) fn is_path_only_for_root(&self) -> Result<bool, CommandError> {
        if !self.is_switch_needed() {
            return Ok(false);
        }
        self.run(|| Ok(self.dir.ancestors().any(is_closed_dir_of_root)))
    }

    /// Runs `action` as the owner if root is the caller, and then continues as root.
    pub(super) fn run<T>(
        &self,
        action: impl FnOnce() -> Result<T, CommandError>,
    ) -> Result<T, CommandError> {
        if !self.is_switch_needed() {
            return action();
        }

        let root = Uid::effective();
        let root_group = Gid::effective();
        self.set_ids(self.metadata.uid().into(), self.metadata.gid().into(), root)?;
        let result = action();
        let closed_dir = self.dir.ancestors().find(|dir| is_closed_dir_of_root(dir));
        setresuid(root, root, root).map_err(|errno| self.switch_error(errno))?;
        self.set_ids(root, root_group, root)?;

        result.map_err(|mut error| {
            error.problems += &format!(
                "\nzkd writes as user {}, who owns {}; the server's user must own dataDir, \
                 dataLogDir and their contents",
                self.metadata.uid(),
                self.dir.display()
            );
            if let Some(dir) = closed_dir {
                error.problems += &format!(
                    "\nthat user cannot enter {}; change to the data directory, and use relative \
                     paths",
                    dir.display()
                );
            }
            error
        })
    }

    fn is_switch_needed(&self) -> bool {
        Uid::effective().is_root() && self.metadata.uid() != 0
    }

    fn set_ids(&self, user: Uid, group: Gid, saved_user: Uid) -> Result<(), CommandError> {
        setresgid(group, group, group)
            .and_then(|()| setresuid(user, user, saved_user))
            .map_err(|errno| self.switch_error(errno))
    }

    fn switch_error(&self, errno: nix::Error) -> CommandError {
        let dir = self.dir.display();
        CommandError::invalid(format!("{dir}: failed to switch to its owner: {errno}"))
    }
}

/// Returns true if `dir` belongs to root, and the current user cannot enter it.
fn is_closed_dir_of_root(dir: &Path) -> bool {
    dir.metadata().is_ok_and(|stat| stat.uid() == 0) && access(dir, AccessFlags::X_OK).is_err()
}
