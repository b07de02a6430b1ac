//! Lab directories: one per lab, under a per-user root directory, and locked by the lab's
//! supervisor.
//!
//! The lock is a `flock` on the directory itself, so it is released however the supervisor exits.
//! An unlocked directory belongs to a dead supervisor, whose servers die with it, and is removed by
//! its reaper or by the next command. Claiming and removing happen under a lock on the root
//! directory. The data directory is locked too, so that labs under different roots
//! (`ZKLAB_RUNTIME_DIR`) never share files.
//!
//! The root directory is the same for a login shell, cron and `docker exec`. `XDG_RUNTIME_DIR` is
//! not used, because it does not always exist and is removed when the login session ends. For the
//! same reasons, `TMPDIR` applies only if `/tmp` is not writable.

mod kept_data;

use std::fs::{self, DirBuilder, File, TryLockError};
use std::io;
use std::os::unix::fs::{DirBuilderExt, MetadataExt};
use std::path::{Path, PathBuf};
use std::thread::sleep;
use std::time::{Duration, Instant};

use nix::unistd::{AccessFlags, Pid, Uid, User, access, getuid};
use serde::{Deserialize, Serialize};
use zklab_base::error::{ErrorContext, LabError, closest_match};
use zklab_base::id::NodeId;
use zklab_base::process_stat;
use zklab_net::probe::login::Login;

pub(super) use self::kept_data::stored_nodes;
use crate::disk::free_space::writable_bytes;
use crate::node::descendants;

/// Overrides the root directory, for tests.
pub(crate) const RUNTIME_DIR_ENV_VAR: &str = "ZKLAB_RUNTIME_DIR";

/// Maximum length of a lab name. The path of the lab's socket must fit in 108 bytes.
const NAME_MAX: usize = 40;
/// Maximum length of a root directory's path with which every lab's socket fits.
const ROOT_PATH_MAX: usize = 107 - NAME_MAX - "//socket".len();

/// Path prefix of a user's root directory; the uid is appended.
const ROOT_PREFIX: &str = "/tmp/zklab-";

/// Parent directory of lab data on tmpfs.
const TMPFS_DIR: &str = "/dev/shm";
/// Parent directory of lab data on disk, unless it is not writable.
const DISK_DIR: &str = "/var/tmp";
/// Free space on tmpfs that lasts five servers for more than 20 minutes of `zklab load`.
const TMPFS_BYTES_MIN: u64 = 1000 << 20;

/// Maximum time to wait for the servers of a dead supervisor to exit.
const SERVER_EXIT_TIMEOUT: Duration = Duration::from_secs(10);
/// Polling interval while waiting for those servers.
const POLL_INTERVAL: Duration = Duration::from_millis(2);

/// The directory that contains the lab directories of the current user.
#[derive(Clone, Debug)]
pub struct RuntimeDir {
    path: PathBuf,
    /// Appended to data directory names to keep those of different roots apart. Empty for the
    /// default root.
    data_dir_suffix: String,
    /// Whether the user has named the directory, which may then contain other files.
    is_chosen: bool,
}

/// The runtime directory of one lab, with its socket and logs.
#[derive(Clone, Debug)]
pub struct LabDir {
    dir: PathBuf,
}

/// Locks on a lab's directory and data directory. A process owns the lab while it holds them.
#[derive(Debug)]
pub struct LabLock {
    _dir: File,
    /// `None` if the file system does not support locks.
    _data: Option<File>,
}

/// What has to be removed with a lab. It is saved in `lab.json` before the nodes are created.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct CleanupList {
    /// Parent of the nodes' directories.
    pub data_dir: PathBuf,
    /// The nodes whose directories are removed.
    pub nodes: Vec<NodeId>,
    /// Whether to keep the data.
    pub keep_data: bool,
    /// Process id of the supervisor that owns the lab.
    #[serde(default)]
    pub supervisor: u32,
}

/// Where a lab stores its data.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum DataLocation {
    /// On tmpfs, where fsync costs nothing.
    Tmpfs,
    /// In a temporary directory on disk.
    Disk,
    /// In a directory chosen by the user, which `zklab down` keeps.
    Dir(PathBuf),
}

impl DataLocation {
    /// Returns the default location: tmpfs, unless it is small and the disk has more space.
    pub fn with_enough_space() -> Self {
        let [tmpfs, disk] = user_data_parents().map(|dir| dir.parent().map_or(0, writable_bytes));
        if tmpfs >= disk.min(TMPFS_BYTES_MIN) {
            Self::Tmpfs
        } else {
            Self::Disk
        }
    }
}

impl RuntimeDir {
    /// Opens the root directory, and creates it if necessary.
    ///
    /// # Errors
    /// Fails if it cannot be created, belongs to another user or is writable by others.
    pub fn open() -> Result<Self, LabError> {
        let root = Self::locate()?;
        ensure_private_dir(&root.path).map_err(|failure| match failure.hint {
            Some(_) => failure,
            None => failure.hint(format!(
                "set {RUNTIME_DIR_ENV_VAR} to a directory in a writable location"
            )),
        })?;
        Ok(root)
    }

    /// Determines the path of the root directory without creating it.
    fn locate() -> Result<Self, LabError> {
        match std::env::var_os(RUNTIME_DIR_ENV_VAR).filter(|path| !path.is_empty()) {
            Some(path) => Self::chosen(path.into()),
            None => Ok(Self::default_among(&std::env::temp_dir(), is_writable)),
        }
    }

    /// Returns the root directory that the user has named. A relative path is rejected, because the
    /// supervisor, the applications and later commands have other working directories.
    fn chosen(path: PathBuf) -> Result<Self, LabError> {
        if path.is_relative() {
            let absolute = std::path::absolute(&path).unwrap_or_default();
            let cause = format!("{RUNTIME_DIR_ENV_VAR} is relative: {}", path.display());
            let hint = format!("set it to an absolute path, such as {}", absolute.display());
            return Err(LabError::usage(cause).hint(hint));
        }
        Ok(Self {
            data_dir_suffix: data_dir_suffix(&path),
            path,
            is_chosen: true,
        })
    }

    /// Returns the root directory in `/tmp`, or else in the first usable one of `temp_dir` and the
    /// parents of lab data.
    fn default_among(temp_dir: &Path, is_writable: impl Fn(&Path) -> bool) -> Self {
        let usual = PathBuf::from(format!("{ROOT_PREFIX}{}", getuid()));
        // The name differs from that of the data directories' parent.
        let name = format!("zklab-run-{}", getuid());
        let others = [temp_dir, Path::new(DISK_DIR), Path::new(TMPFS_DIR)].map(|it| it.join(&name));
        let is_usable = |root: &PathBuf| {
            root.as_os_str().len() <= ROOT_PATH_MAX && root.parent().is_some_and(&is_writable)
        };
        let other = others
            .into_iter()
            .find(|it| !is_usable(&usual) && is_usable(it));
        Self {
            data_dir_suffix: other.as_deref().map(data_dir_suffix).unwrap_or_default(),
            path: other.unwrap_or(usual),
            is_chosen: false,
        }
    }

    /// Returns the path of the root directory.
    #[must_use]
    pub fn path(&self) -> &Path {
        &self.path
    }

    /// Returns the directory of the lab with this name, which may not exist.
    ///
    /// # Errors
    /// Fails if the name is invalid.
    pub fn lab_dir(&self, name: &str) -> Result<LabDir, LabError> {
        let is_valid = !name.is_empty()
            && name.len() <= NAME_MAX
            && name.starts_with(|c: char| c.is_ascii_alphanumeric())
            && name
                .chars()
                .all(|c| c.is_ascii_alphanumeric() || "-_.".contains(c));
        if is_valid {
            Ok(LabDir {
                dir: self.path.join(name),
            })
        } else {
            Err(LabError::usage(format!("invalid lab name {name:?}")).hint(format!(
                "use up to {NAME_MAX} letters, digits, '-', '_' and '.', starting with a letter \
                 or digit"
            )))
        }
    }

    /// Returns the names of the running labs, and removes the leftovers of dead supervisors.
    ///
    /// # Errors
    /// Fails if the root directory cannot be read or leftovers cannot be removed.
    pub fn list_running_and_clean_up(&self) -> Result<Vec<String>, LabError> {
        let lock = self.lock()?;
        let mut names = Vec::new();
        for (name, lab_dir) in self.lab_dirs()? {
            if lab_dir.is_locked()? {
                names.push(name);
            } else {
                lab_dir.remove_stale()?;
            }
        }
        names.sort();
        self.unlock_and_remove_if_empty(lock);
        Ok(names)
    }

    fn lab_dirs(&self) -> Result<Vec<(String, LabDir)>, LabError> {
        let context = || format!("cannot read {}", self.path.display());
        let mut dirs = Vec::new();
        for entry in fs::read_dir(&self.path).doing(context)? {
            let name = entry.doing(context)?.file_name();
            let name = name.to_string_lossy().into_owned();
            // The user may have chosen a root directory that also has other files.
            if let Ok(home) = self.lab_dir(&name)
                && (!self.is_chosen || home.is_lab())
            {
                dirs.push((name, home));
            }
        }
        Ok(dirs)
    }

    /// Removes the leftovers of a supervisor that has just exited. Creates no directory.
    ///
    /// # Errors
    /// Fails if a file cannot be removed.
    pub(crate) fn clean_up_after_supervisor(supervisor: Pid) -> Result<(), LabError> {
        let root = Self::locate()?;
        // A child that the supervisor had just forked may hold the lab's lock for a moment.
        let deadline = Instant::now() + SERVER_EXIT_TIMEOUT;
        loop {
            let swept = root.remove_unlocked_labs(supervisor);
            if swept.as_ref().is_ok_and(|done| *done) || Instant::now() >= deadline {
                remove_empty_data_parents();
                return swept.map(drop);
            }
            sleep(POLL_INTERVAL);
        }
    }

    /// Removes all unlocked labs. Returns true if no lab of this supervisor remains.
    fn remove_unlocked_labs(&self, supervisor: Pid) -> Result<bool, LabError> {
        let Some(lock) = self.lock_if_exists()? else {
            return Ok(true);
        };
        let mut is_done = true;
        for (_, lab_dir) in self.lab_dirs()? {
            if !lab_dir.is_locked()? {
                lab_dir.remove_stale()?;
            } else if lab_dir
                .cleanup_list()
                .is_some_and(|of| of.is_held_by(supervisor))
            {
                is_done = false;
            }
        }
        self.unlock_and_remove_if_empty(lock);
        Ok(is_done)
    }

    /// Creates and locks the directory of a new lab.
    ///
    /// # Errors
    /// Fails if the lab is already running, or another lab uses the same data directory. Nothing is
    /// written in these cases.
    pub(crate) fn create_and_lock_lab_dir(
        &self,
        name: &str,
        cleanup: &CleanupList,
    ) -> Result<(LabDir, LabLock), LabError> {
        let lab_dir = self.lab_dir(name)?;
        let _lock = self.lock()?;
        if lab_dir.dir.exists() {
            if self.is_chosen && !lab_dir.is_lab() {
                let cause = format!("{} exists and is not a lab", lab_dir.dir.display());
                return Err(LabError::usage(cause).hint(format!(
                    "use another name, or another {RUNTIME_DIR_ENV_VAR}"
                )));
            }
            if lab_dir.is_locked()? {
                return Err(LabError::usage(format!("lab {name} is already running")).hint(format!(
                    "inspect it with `zklab status -L {name}`, stop it with `zklab down {name}`, \
                     or use another name: `zklab up OTHER`"
                )));
            }
            lab_dir.remove_stale()?;
        }

        let context = || format!("cannot create {}", lab_dir.dir.display());
        DirBuilder::new()
            .mode(0o700)
            .create(&lab_dir.dir)
            .doing(context)?;
        let held = File::open(&lab_dir.dir).doing(context)?;
        held.try_lock().doing(context)?;

        // Save the list first, so that the reaper knows the data directory as soon as it exists.
        lab_dir.save_cleanup_list(cleanup)?;
        let data = cleanup.create_and_lock_data_dir().inspect_err(|_| {
            let _ = lab_dir.remove_with(None);
        })?;
        self.remove_startup_logs(name);

        let held = LabLock {
            _dir: held,
            _data: data,
        };
        Ok((lab_dir, held))
    }

    /// Removes a lab's directory and everything in its cleanup list.
    ///
    /// # Errors
    /// Fails if a file cannot be removed.
    pub fn remove(&self, lab_dir: &LabDir) -> Result<(), LabError> {
        let lock = self.lock()?;
        lab_dir.remove_with(lab_dir.cleanup_list())?;
        self.unlock_and_remove_if_empty(lock);
        Ok(())
    }

    /// Returns the data directory of a lab.
    ///
    /// # Errors
    /// Fails if the user's private parent directory cannot be created.
    pub fn data_dir(&self, location: &DataLocation, lab: &str) -> Result<PathBuf, LabError> {
        let [tmpfs, disk] = user_data_parents();
        let shared = match location {
            DataLocation::Dir(dir) => return Ok(dir.clone()),
            DataLocation::Tmpfs => tmpfs,
            DataLocation::Disk => disk,
        };
        ensure_private_dir(&shared)?;
        Ok(shared.join(format!("{lab}{}", self.data_dir_suffix)))
    }

    /// Returns the directory that keeps the server logs of a lab that failed to start.
    ///
    /// # Errors
    /// Fails if its parent directory cannot be created.
    pub(crate) fn startup_logs_dir(&self, lab: &str) -> Result<PathBuf, LabError> {
        let all = self.startup_logs_root();
        ensure_private_dir(&all)?;
        Ok(all.join(lab))
    }

    fn startup_logs_root(&self) -> PathBuf {
        let name = self.path.file_name().unwrap_or_default().to_string_lossy();
        self.path.with_file_name(format!("{name}-logs"))
    }

    /// Removes the logs of an earlier failed startup of the lab with this name.
    fn remove_startup_logs(&self, lab: &str) {
        let all = self.startup_logs_root();
        // Ignore errors: usually these directories do not exist.
        let _ = fs::remove_dir_all(all.join(lab));
        let _ = fs::remove_dir(all);
    }

    /// Returns the error for an unknown lab name, with a hint on the labs that are running.
    ///
    /// # Errors
    /// Always fails.
    pub(crate) fn unknown_lab<T>(&self, name: &str) -> Result<T, LabError> {
        let labs = self.list_running_and_clean_up()?;
        let guess = closest_match(name, labs.iter().map(String::as_str))
            .map(|other| format!("; did you mean {other}?"))
            .unwrap_or_default();
        let failure = LabError::usage(format!("there is no lab {name:?}{guess}"));

        let others = other_users_with_labs();
        let logs_dir = self.startup_logs_root().join(name);
        if logs_dir.is_dir() {
            return Err(failure.hint(format!(
                "the lab failed to start; see the server logs: {}/n*/server.log",
                logs_dir.display()
            )));
        }

        Err(if labs.is_empty() && !others.is_empty() {
            failure.hint(format!(
                "you have no running lab, but {} has one; only the user who started a lab can use \
                 it (sudo -u …)",
                others.join(" and ")
            ))
        } else if labs.is_empty() {
            failure.hint("no lab is running; start one with `zklab up`")
        } else {
            failure.hint(format!("running labs: {}", labs.join(" ")))
        })
    }

    fn lock(&self) -> Result<File, LabError> {
        loop {
            ensure_private_dir(&self.path)?;
            // Retry if a lab that is stopping has just removed the directory.
            if let Some(lock) = self.lock_if_exists()? {
                return Ok(lock);
            }
        }
    }

    /// Locks the root directory. Returns `None` if it does not exist.
    fn lock_if_exists(&self) -> Result<Option<File>, LabError> {
        let context = || format!("cannot lock {}", self.path.display());
        loop {
            let file = match File::open(&self.path) {
                Ok(file) => file,
                Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(None),
                Err(error) => return Err(error).doing(context),
            };
            file.lock().doing(context)?;
            let held = file.metadata().doing(context)?;
            check_private(&self.path, &held)?;
            let current = fs::symlink_metadata(&self.path);
            if current.is_ok_and(|there| there.ino() == held.ino()) {
                return Ok(Some(file));
            }
        }
    }

    /// Releases the lock, and removes the root directory if it is empty and the user did not choose
    /// it.
    fn unlock_and_remove_if_empty(&self, lock: File) {
        if !self.is_chosen {
            // This fails while the directory still contains labs.
            let _ = fs::remove_dir(&self.path);
        }
        drop(lock);
    }
}

impl LabDir {
    /// Returns the path of the supervisor's socket.
    #[must_use]
    pub fn socket(&self) -> PathBuf {
        self.dir.join("socket")
    }

    /// Returns the identity of the lab's own clients.
    #[must_use]
    pub fn login(&self) -> Login {
        Login::new(self.socket().with_file_name("credentials.json"))
    }

    /// Returns the path of the supervisor's log.
    #[must_use]
    pub fn log_file(&self) -> PathBuf {
        self.dir.join("supervisor.log")
    }

    /// Returns the path of an application's log.
    #[must_use]
    pub(crate) fn app_log(&self, name: &str) -> PathBuf {
        self.dir.join(format!("app-{name}.log"))
    }

    fn cleanup_file(&self) -> PathBuf {
        self.dir.join("lab.json")
    }

    fn cleanup_list(&self) -> Option<CleanupList> {
        let text = fs::read(self.cleanup_file()).ok()?;
        serde_json::from_slice(&text).ok()
    }

    /// Saves the cleanup list, replacing the previous one atomically.
    ///
    /// # Errors
    /// Fails if the file cannot be written.
    pub(crate) fn save_cleanup_list(&self, cleanup: &CleanupList) -> Result<(), LabError> {
        let context = || format!("cannot write {}", self.cleanup_file().display());
        let text = serde_json::to_vec(cleanup).doing(context)?;
        let new = self.dir.join("lab.json.new");
        fs::write(&new, text).doing(context)?;
        fs::rename(new, self.cleanup_file()).doing(context)
    }

    /// Returns true if zklab created this directory. A supervisor that was killed while it created
    /// or removed the directory leaves it empty, or with half a cleanup list.
    fn is_lab(&self) -> bool {
        let is_private = fs::symlink_metadata(&self.dir).is_ok_and(|it| it.mode() & 0o777 == 0o700);
        let is_own =
            |entry: fs::DirEntry| entry.file_name().to_string_lossy().starts_with("lab.json");
        self.cleanup_list().is_some()
            || is_private && fs::read_dir(&self.dir).is_ok_and(|all| all.flatten().all(is_own))
    }

    /// Returns true if a supervisor holds the directory's lock.
    fn is_locked(&self) -> Result<bool, LabError> {
        let dir = File::open(&self.dir).doing(|| format!("cannot read {}", self.dir.display()))?;
        Ok(dir.try_lock().is_err())
    }

    /// Removes the leftovers of a dead supervisor, once its servers have exited.
    fn remove_stale(&self) -> Result<(), LabError> {
        let mut cleanup = self.cleanup_list();
        if let Some(cleanup) = &mut cleanup {
            descendants::kill_marked_processes(cleanup.supervisor, &cleanup.data_dir);
            cleanup.wait_for_servers_to_exit();
            // Another lab may have claimed the data directory in the meantime.
            cleanup.keep_data |= is_data_dir_locked(&cleanup.data_dir);
        }
        self.remove_with(cleanup)
    }

    fn remove_with(&self, cleanup: Option<CleanupList>) -> Result<(), LabError> {
        if let Some(cleanup) = cleanup.filter(|of| !of.keep_data) {
            remove_data(&cleanup.data_dir, &cleanup.nodes)?;
        }
        // The cleanup list marks the directory as a lab's, so it is removed last.
        for entry in fs::read_dir(&self.dir).into_iter().flatten().flatten() {
            if entry.path() != self.cleanup_file() {
                let _ = fs::remove_file(entry.path());
            }
        }
        ignore_not_found(fs::remove_dir_all(&self.dir))
    }
}

impl CleanupList {
    fn is_held_by(&self, process: Pid) -> bool {
        i64::from(self.supervisor) == i64::from(process.as_raw())
    }

    /// Creates the data directory if necessary, and locks it.
    fn create_and_lock_data_dir(&self) -> Result<Option<File>, LabError> {
        let dir = &self.data_dir;
        let context = || format!("cannot create {}", dir.display());
        let shared_parents = user_data_parents();
        match shared_parents.iter().find(|one| dir.parent() == Some(one)) {
            Some(parent) => create_in_private_dir(parent, dir)?,
            None => fs::create_dir_all(dir).doing(context)?,
        }
        let data = File::open(dir).doing(context)?;
        match data.try_lock() {
            Ok(()) => Ok(Some(data)),
            Err(TryLockError::WouldBlock) => Err(LabError::usage(format!(
                "another lab is using {} for its data; nothing was changed",
                dir.display()
            ))
            .hint("stop that lab, or use a different name or --data")),
            Err(TryLockError::Error(_)) => Ok(None),
        }
    }

    /// Returns the nodes' directories.
    fn dirs(&self) -> impl Iterator<Item = PathBuf> {
        let nodes = self.nodes.iter();
        nodes.map(|node| self.data_dir.join(node.to_string()))
    }

    /// Waits until no server runs in the nodes' directories. The kernel kills a dead supervisor's
    /// servers shortly after releasing its lock.
    fn wait_for_servers_to_exit(&self) {
        // A server's working directory is its node directory. A missing directory has no server.
        let dirs = self.dirs().filter_map(|dir| dir.canonicalize().ok());
        let dirs: Vec<PathBuf> = dirs.collect();
        let deadline = Instant::now() + SERVER_EXIT_TIMEOUT;
        while is_any_cwd_in(&dirs) && Instant::now() < deadline {
            sleep(POLL_INTERVAL);
        }
    }
}

/// Returns true if a lab currently holds the lock on a data directory.
fn is_data_dir_locked(data_dir: &Path) -> bool {
    let data = File::open(data_dir);
    data.is_ok_and(|data| matches!(data.try_lock(), Err(TryLockError::WouldBlock)))
}

/// Removes the directories of `nodes` from a data directory, and then that directory if it is empty.
fn remove_data(data_dir: &Path, nodes: &[NodeId]) -> Result<(), LabError> {
    for node in nodes {
        ignore_not_found(fs::remove_dir_all(data_dir.join(node.to_string())))?;
    }
    crate::node::tls::remove_authority(data_dir);

    // This fails if the directory contains other files, in which case it must stay.
    let _ = fs::remove_dir(data_dir);
    if let Some(shared) = data_dir.parent() {
        let _ = fs::remove_dir(shared);
    }
    Ok(())
}

/// Returns the names of the other users on this host who have labs.
fn other_users_with_labs() -> Vec<String> {
    let Some((dir, prefix)) = ROOT_PREFIX.rsplit_once('/') else {
        return Vec::new();
    };
    let entries = fs::read_dir(dir).into_iter().flatten().flatten();
    let users = entries.filter_map(|entry| {
        let name = entry.file_name();
        let number: u32 = name.to_str()?.strip_prefix(prefix)?.parse().ok()?;
        let is_theirs = entry
            .metadata()
            .is_ok_and(|dir| dir.is_dir() && dir.uid() == number);
        let user = Uid::from_raw(number);
        let name = User::from_uid(user).ok().flatten().map(|user| user.name);
        (is_theirs && user != getuid()).then(|| name.unwrap_or_else(|| format!("user {number}")))
    });
    users.collect()
}

/// Returns true if a process of this user has one of these directories as its working directory.
fn is_any_cwd_in(dirs: &[PathBuf]) -> bool {
    let cwds = process_stat::processes().map(|(_, entry)| entry.path().join("cwd"));
    cwds.filter_map(|place| fs::read_link(place).ok())
        .any(|place| dirs.contains(&place))
}

/// Returns true if this user can create files in a directory, and its path is absolute.
fn is_writable(dir: &Path) -> bool {
    dir.is_absolute() && dir.is_dir() && access(dir, AccessFlags::W_OK | AccessFlags::X_OK).is_ok()
}

/// Returns the suffix of the data directories of the labs under a root directory.
fn data_dir_suffix(root: &Path) -> String {
    let bytes = root.as_os_str().as_encoded_bytes().iter();
    let hash = bytes.fold(0xcbf2_9ce4_8422_2325_u64, |hash, byte| {
        (hash ^ u64::from(*byte)).wrapping_mul(0x100_0000_01b3)
    });
    format!("-{hash:016x}")
}

/// Returns the parents of this user's data directories: on tmpfs, and on disk.
fn user_data_parents() -> [PathBuf; 2] {
    let [tmpfs, disk] = [TMPFS_DIR, DISK_DIR].map(|it| format!("{it}/zklab-{}", getuid()).into());
    let temp_dir = std::env::temp_dir();
    if !is_writable(Path::new(DISK_DIR)) && is_writable(&temp_dir) {
        return [tmpfs, temp_dir.join(format!("zklab-data-{}", getuid()))];
    }
    [tmpfs, disk]
}

/// Removes this user's data parent directories if they are empty.
fn remove_empty_data_parents() {
    for dir in user_data_parents() {
        let _ = fs::remove_dir(dir);
    }
}

/// Converts the result of a removal, treating a missing file as success.
fn ignore_not_found(result: io::Result<()>) -> Result<(), LabError> {
    match result {
        Err(error) if error.kind() != io::ErrorKind::NotFound => Err(LabError::environment(
            format!("cannot remove the lab's files: {error}"),
        )),
        _ => Ok(()),
    }
}

/// Creates a directory that only this user can access, or validates the existing one. While it is
/// empty, the cleanup of another lab may remove it at any time.
fn ensure_private_dir(path: &Path) -> Result<(), LabError> {
    loop {
        if let Err(error) = DirBuilder::new().mode(0o700).create(path)
            && error.kind() != io::ErrorKind::AlreadyExists
        {
            return Err(error).doing(|| format!("cannot create {}", path.display()));
        }
        match fs::symlink_metadata(path) {
            Ok(found) => return check_private(path, &found),
            // `link/` is not found either if the link dangles, and a retry would not change that.
            Err(error)
                if error.kind() == io::ErrorKind::NotFound
                    && !path.components().as_path().is_symlink() => {}
            Err(error) => return Err(error).doing(|| format!("cannot read {}", path.display())),
        }
    }
}

/// Creates `dir` and its private parent, and retries if another lab removes the parent meanwhile.
fn create_in_private_dir(parent: &Path, dir: &Path) -> Result<(), LabError> {
    loop {
        ensure_private_dir(parent)?;
        match fs::create_dir(dir) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => {}
            Err(error) if error.kind() == io::ErrorKind::AlreadyExists => return Ok(()),
            result => return result.doing(|| format!("cannot create {}", dir.display())),
        }
    }
}

/// Checks that the path is a directory that this user owns and no other user can write to.
fn check_private(path: &Path, found: &fs::Metadata) -> Result<(), LabError> {
    if found.is_dir() && found.uid() == getuid().as_raw() && found.mode() & 0o022 == 0 {
        return Ok(());
    }
    Err(LabError::environment(format!(
        "{} must be a directory that only you can write to",
        path.display()
    ))
    .hint(format!(
        "remove it, or set {RUNTIME_DIR_ENV_VAR} to another directory"
    )))
}

#[cfg(test)]
mod tests;
