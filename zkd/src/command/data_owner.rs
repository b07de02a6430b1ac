//! Determines the user who owns a server's data, and lets root write as that user.
//!
//! Invariant: root changes its own ids and never those of a file, and a command that would follow a
//! user's link does not run as root.

use std::ffi::CString;
use std::fs::{self, Metadata};
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};

use nix::errno::Errno;
use nix::sys::stat::{Mode, umask};
use nix::unistd::{
    AccessFlags, Gid, Uid, User, access, getgrouplist, getgroups, setgroups, setresgid, setresuid,
};

use super::CommandError;
use super::data_dirs::{DataDirs, VERSION_DIR};
use super::path_walk::WalkedPath;

const GROUP_WRITE_BIT: u32 = 0o020;
const STICKY_BIT: u32 = 0o1000;
const SET_GROUP_ID_BIT: u32 = 0o2000;

/// The user who must own a server's new files.
pub(super) struct DataOwner {
    ids: ProcessIds,
    /// The directory, file or link that has determined the user.
    evidence: PathBuf,
    /// The directory that contains the database, or will contain it.
    dir: OwnedEntry,
    is_caller_root: bool,
}

/// The user and the groups of a process.
struct ProcessIds {
    user: Uid,
    group: Gid,
    groups: Vec<Gid>,
}

/// A directory, file or link, with its owner and mode.
#[derive(Clone)]
struct OwnedEntry {
    path: PathBuf,
    metadata: Metadata,
}

impl DataOwner {
    /// Returns the owner of the data, or of a link that may have been planted to redirect root.
    pub(super) fn of(dirs: &DataDirs) -> Result<Self, CommandError> {
        let version_dirs = [&dirs.data, &dirs.logs].map(|dir| dir.join(VERSION_DIR));
        let all_dirs = [&version_dirs[0], &version_dirs[1], &dirs.data, &dirs.logs];
        let dir = find_database_dir(dirs)?;

        let walked = version_dirs.iter().filter_map(|path| WalkedPath::new(path));
        let link = walked
            .filter_map(|path| path.foreign_link)
            .find_map(OwnedEntry::read);
        // An administrator may own a link to the data of a service user, but none inside dataDir.
        let is_of_root = dir.metadata.uid() == 0;
        let evidence = match link {
            Some(link) if is_of_root || link.path.ends_with(VERSION_DIR) => link,
            _ if !is_of_root => dir.clone(),
            _ => find_entry_of_user(&all_dirs, &dir).unwrap_or_else(|| dir.clone()),
        };

        let mut ids = ProcessIds::of_owner(&evidence.metadata);
        ids.groups.extend(
            all_dirs
                .iter()
                .filter_map(|path| granted_group(path, ids.user)),
        );
        Ok(Self {
            ids,
            evidence: evidence.path,
            dir,
            is_caller_root: Uid::effective().is_root(),
        })
    }

    /// Makes new files private, except to a group that has access to the directory.
    pub(super) fn restrict_new_files(&self) {
        let dir = &self.dir.metadata;
        let keeps_group =
            dir.gid() == self.ids.group.as_raw() || dir.mode() & SET_GROUP_ID_BIT != 0;
        let group_bits = if keeps_group {
            !dir.mode() & 0o070
        } else {
            0o070
        };
        umask(Mode::from_bits_truncate(group_bits | 0o007));
    }

    /// Makes root continue as the owner. Other users keep their ids.
    pub(super) fn switch_permanently(&self) -> Result<(), CommandError> {
        if !self.is_switch_needed() {
            return self.share_files_of_root();
        }
        self.set_ids(&self.ids, self.ids.user)
    }

    /// Returns a name under which the owner can reach `path`, even if only root can enter a
    /// directory above it.
    pub(super) fn reachable_path(&self, path: &Path) -> Result<PathBuf, CommandError> {
        let is_closed = || Ok(access(path, AccessFlags::F_OK) == Err(Errno::EACCES));
        if !self.is_switch_needed() || !self.run(is_closed)? {
            return Ok(path.to_owned());
        }

        // The text of a link in /proc does not show where the link leads.
        let id = |path: &Path| path.metadata().ok().map(|stat| (stat.dev(), stat.ino()));
        let alias = WalkedPath::new(path).map(WalkedPath::into_alias);
        let alias = alias.filter(|alias| id(alias) == id(path));
        Ok(alias.unwrap_or_else(|| path.to_owned()))
    }

    /// Runs `action` as the owner if root is the caller, and then continues as root.
    pub(super) fn run<T>(
        &self,
        action: impl FnOnce() -> Result<T, CommandError>,
    ) -> Result<T, CommandError> {
        if !self.is_switch_needed() {
            self.share_files_of_root()?;
            return action();
        }

        let root = ProcessIds {
            user: Uid::effective(),
            group: Gid::effective(),
            groups: getgroups().map_err(|errno| self.switch_error(errno))?,
        };
        self.set_ids(&self.ids, root.user)?;
        let result = action();
        let closed_dir = self.dir.path.ancestors().find(|dir| is_closed_dir(dir));
        setresuid(root.user, root.user, root.user).map_err(|errno| self.switch_error(errno))?;
        self.set_ids(&root, root.user)?;

        result.map_err(|error| {
            let mut error = self.explain(error);
            if let Some(dir) = closed_dir {
                error.problems += &format!(
                    "\nif the server reaches its data without entering {}, change to the data \
                     directory, and use relative paths",
                    dir.display()
                );
            }
            error
        })
    }

    /// Adds to the `error` of a command of root that it has run as another user, and why.
    pub(super) fn explain(&self, error: impl Into<CommandError>) -> CommandError {
        let mut error = error.into();
        if self.is_caller_root && !self.ids.user.is_root() {
            error.problems += &format!(
                "\nzkd writes as user {}, who owns {}; the server's user must own dataDir, \
                 dataLogDir and their contents",
                self.ids.user,
                self.evidence.display()
            );
        }
        error
    }

    fn is_switch_needed(&self) -> bool {
        Uid::effective().is_root() && !self.ids.user.is_root()
    }

    /// Gives root's new files to the group of a shared directory, so that a server can use them.
    fn share_files_of_root(&self) -> Result<(), CommandError> {
        if !Uid::effective().is_root() || !self.dir.is_for_a_group() {
            return Ok(());
        }

        self.restrict_new_files();
        let group = self.ids.group;
        setresgid(group, group, group).map_err(|errno| self.switch_error(errno))
    }

    fn set_ids(&self, ids: &ProcessIds, saved_user: Uid) -> Result<(), CommandError> {
        setgroups(&ids.groups)
            .and_then(|()| setresgid(ids.group, ids.group, ids.group))
            .and_then(|()| setresuid(ids.user, ids.user, saved_user))
            .map_err(|errno| self.switch_error(errno))
    }

    fn switch_error(&self, errno: nix::Error) -> CommandError {
        let path = self.evidence.display();
        CommandError::invalid(format!("{path}: failed to switch to its owner: {errno}"))
    }
}

impl ProcessIds {
    /// Returns the ids of the user who owns a file. A container's user may be unknown on the host.
    fn of_owner(file: &Metadata) -> Self {
        let user = Uid::from_raw(file.uid());
        let account = User::from_uid(user).ok().flatten();

        // `chown` without a group leaves root's group on the files.
        let group = match &account {
            Some(account) if file.gid() == 0 => account.gid,
            _ => Gid::from_raw(file.gid()),
        };
        let groups = account.and_then(|account| {
            let name = CString::new(account.name).ok()?;
            getgrouplist(&name, account.gid).ok()
        });
        Self {
            user,
            group,
            groups: groups.unwrap_or_default(),
        }
    }
}

impl OwnedEntry {
    /// Reads the entry at `path` without following a link.
    fn read(path: PathBuf) -> Option<Self> {
        let metadata = path.symlink_metadata().ok()?;
        Some(Self { path, metadata })
    }

    /// Reads the directory `path`, or the directory in which it would be created.
    fn nearest_dir(path: &Path) -> Result<Self, CommandError> {
        let existing = path.ancestors().find(|dir| dir.is_dir());
        let path = existing.unwrap_or(Path::new(".")).to_owned();
        match path.metadata() {
            Ok(metadata) => Ok(Self { path, metadata }),
            Err(error) => Err(CommandError::invalid(format!(
                "{}: {error}",
                path.display()
            ))),
        }
    }

    /// Returns true for a directory in which a group may write, other than one like `/tmp`.
    fn is_for_a_group(&self) -> bool {
        self.metadata.mode() & (GROUP_WRITE_BIT | STICKY_BIT) == GROUP_WRITE_BIT
    }
}

/// Returns true if the current user can see `dir`, but cannot enter it.
fn is_closed_dir(dir: &Path) -> bool {
    dir.is_dir() && access(dir, AccessFlags::X_OK).is_err()
}

/// Returns the directory of the existing database. Without one, returns the first directory that
/// will contain it and is not root's, because a new disk belongs to root.
fn find_database_dir(dirs: &DataDirs) -> Result<OwnedEntry, CommandError> {
    let database = dirs.data.join(VERSION_DIR);
    let of_database = OwnedEntry::nearest_dir(&database)?;
    if fs::read_dir(&database).is_ok_and(|mut files| files.next().is_some()) {
        return Ok(of_database);
    }

    for path in [&database, &dirs.data, &dirs.logs.join(VERSION_DIR)] {
        let dir = OwnedEntry::nearest_dir(path)?;
        if dir.metadata.uid() != 0 {
            return Ok(dir);
        }
    }
    Ok(of_database)
}

/// Returns an entry of `dirs` that is not root's: a link, or else a file that a server has created
/// as a member of the group of `database`.
fn find_entry_of_user(dirs: &[&PathBuf], database: &OwnedEntry) -> Option<OwnedEntry> {
    let listed = dirs.iter().flat_map(fs::read_dir).flatten().flatten();
    let entries = listed.filter_map(|entry| OwnedEntry::read(entry.path()));
    let entries = Vec::from_iter(entries.filter(|entry| entry.metadata.uid() != 0));

    let is_in_database = |entry: &&OwnedEntry| entry.path.parent() == Some(&database.path);
    let link = entries.iter().find(|entry| entry.metadata.is_symlink());
    let file = entries.iter().find(is_in_database);
    link.or(file.filter(|_| database.is_for_a_group())).cloned()
}

/// Returns the group to which another user than `user` has given write access to the directory
/// `path`. A service manager or a container can add groups that the user database does not list.
fn granted_group(path: &Path, user: Uid) -> Option<Gid> {
    let dir = OwnedEntry::nearest_dir(path).ok()?;
    let has_foreign_link = WalkedPath::new(path)?.foreign_link.is_some();
    let is_granted = dir.is_for_a_group() && dir.metadata.uid() != user.as_raw();
    (is_granted && !has_foreign_link).then(|| Gid::from_raw(dir.metadata.gid()))
}
