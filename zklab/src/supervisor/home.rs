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
//! not used, because it does not always exist and is removed when the login session ends.

use std::fs::{self, DirBuilder, File, TryLockError};
use std::io;
use std::os::unix::fs::{DirBuilderExt, MetadataExt};
use std::path::{Path, PathBuf};
use std::thread::sleep;
use std::time::{Duration, Instant};

use nix::unistd::{Pid, Uid, User, getuid};
use serde::{Deserialize, Serialize};

use crate::failure::{Context, Failure, nearest};
use crate::id::NodeId;
use crate::node::kin;

/// Overrides the root directory, for tests.
pub const ROOT_VARIABLE: &str = "ZKLAB_RUNTIME_DIR";

/// Maximum length of a lab name. The path of the lab's socket must fit in 108 bytes.
const NAME_MAX: usize = 40;

/// Path prefix of a user's root directory; the uid is appended.
const ROOTS: &str = "/tmp/zklab-";

/// Parent directories of lab data: on tmpfs, and on disk.
const BASES: [&str; 2] = ["/dev/shm", "/var/tmp"];

/// Maximum time to wait for the servers of a dead supervisor to exit.
const DYING_MAX: Duration = Duration::from_secs(10);
/// Polling interval while waiting for those servers.
const LOOK: Duration = Duration::from_millis(2);

/// The directory that contains the lab directories of the current user.
#[derive(Clone, Debug)]
pub struct Root {
    path: PathBuf,
    /// Appended to data directory names to keep those of different roots apart. Empty for the
    /// default root.
    suffix: String,
}

/// The runtime directory of one lab, with its socket and logs.
#[derive(Clone, Debug)]
pub struct Home {
    dir: PathBuf,
}

/// Locks on a lab's directory and data directory. A process owns the lab while it holds them.
#[derive(Debug)]
pub struct Held {
    _home: File,
    /// `None` if the file system does not support locks.
    _data: Option<File>,
}

/// What has to be removed with a lab. It is saved in `lab.json` before the nodes are created.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Belongings {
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
pub enum DataPlace {
    /// On tmpfs, where fsync costs nothing.
    Tmpfs,
    /// In a temporary directory on disk.
    Disk,
    /// In a directory chosen by the user, which `zklab down` keeps.
    Dir(PathBuf),
}

impl Root {
    /// Opens the root directory, and creates it if necessary.
    ///
    /// # Errors
    /// Fails if it cannot be created, belongs to another user or is writable by others.
    pub fn open() -> Result<Self, Failure> {
        let root = Self::meant();
        private_dir(&root.path)?;
        Ok(root)
    }

    /// Determines the path of the root directory without creating it.
    fn meant() -> Self {
        if let Some(path) = std::env::var_os(ROOT_VARIABLE) {
            let hash = path
                .as_encoded_bytes()
                .iter()
                .fold(0xcbf2_9ce4_8422_2325_u64, |hash, byte| {
                    (hash ^ u64::from(*byte)).wrapping_mul(0x100_0000_01b3)
                });
            return Self {
                path: path.into(),
                suffix: format!("-{hash:016x}"),
            };
        }
        Self {
            path: PathBuf::from(format!("{ROOTS}{}", getuid())),
            suffix: String::new(),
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
    pub fn home(&self, name: &str) -> Result<Home, Failure> {
        let good = !name.is_empty()
            && name.len() <= NAME_MAX
            && name.starts_with(|c: char| c.is_ascii_alphanumeric())
            && name
                .chars()
                .all(|c| c.is_ascii_alphanumeric() || "-_.".contains(c));
        if good {
            Ok(Home {
                dir: self.path.join(name),
            })
        } else {
            Err(Failure::usage(format!("invalid lab name {name:?}")).hint(format!(
                "use up to {NAME_MAX} letters, digits, '-', '_' and '.', starting with a letter \
                 or digit"
            )))
        }
    }

    /// Returns the names of the running labs, and removes the leftovers of dead supervisors.
    ///
    /// # Errors
    /// Fails if the root directory cannot be read or leftovers cannot be removed.
    pub fn labs(&self) -> Result<Vec<String>, Failure> {
        let lock = self.lock()?;
        let mut names = Vec::new();
        for (name, home) in self.homes()? {
            if home.is_held()? {
                names.push(name);
            } else {
                home.remove_left_behind()?;
            }
        }
        names.sort();
        self.leave(lock);
        Ok(names)
    }

    fn homes(&self) -> Result<Vec<(String, Home)>, Failure> {
        let cannot = || format!("cannot read {}", self.path.display());
        let mut homes = Vec::new();
        for entry in fs::read_dir(&self.path).doing(cannot)? {
            let name = entry.doing(cannot)?.file_name();
            let name = name.to_string_lossy().into_owned();
            if let Ok(home) = self.home(&name) {
                homes.push((name, home));
            }
        }
        Ok(homes)
    }

    /// Removes the leftovers of a supervisor that has just exited. Creates no directory.
    ///
    /// # Errors
    /// Fails if a file cannot be removed.
    pub fn sweep_after(supervisor: Pid) -> Result<(), Failure> {
        let root = Self::meant();
        // A child that the supervisor had just forked may hold the lab's lock for a moment.
        let deadline = Instant::now() + DYING_MAX;
        loop {
            let swept = root.sweep(supervisor);
            if swept.as_ref().is_ok_and(|done| *done) || Instant::now() >= deadline {
                remove_bases();
                return swept.map(drop);
            }
            sleep(LOOK);
        }
    }

    /// Removes all unlocked labs. Returns true if no lab of this supervisor remains.
    fn sweep(&self, supervisor: Pid) -> Result<bool, Failure> {
        let Some(lock) = self.lock_if_there()? else {
            return Ok(true);
        };
        let mut is_done = true;
        for (_, home) in self.homes()? {
            if !home.is_held()? {
                home.remove_left_behind()?;
            } else if home
                .belongings()
                .is_some_and(|of| of.is_held_by(supervisor))
            {
                is_done = false;
            }
        }
        self.leave(lock);
        Ok(is_done)
    }

    /// Creates and locks the directory of a new lab.
    ///
    /// # Errors
    /// Fails if the lab is already running, or another lab uses the same data directory. Nothing is
    /// written in these cases.
    pub fn claim(&self, name: &str, belongings: &Belongings) -> Result<(Home, Held), Failure> {
        let home = self.home(name)?;
        let _lock = self.lock()?;
        if home.dir.exists() {
            if home.is_held()? {
                return Err(Failure::usage(format!("lab {name} is already running")).hint(format!(
                    "inspect it with `zklab status -L {name}`, stop it with `zklab down {name}`, \
                     or use another name: `zklab up OTHER`"
                )));
            }
            home.remove_left_behind()?;
        }
        let data = belongings.claim_data()?;
        let cannot = || format!("cannot create {}", home.dir.display());
        DirBuilder::new()
            .mode(0o700)
            .create(&home.dir)
            .doing(cannot)?;
        let held = File::open(&home.dir).doing(cannot)?;
        held.try_lock().doing(cannot)?;
        home.note(belongings)?;
        self.forget_last_words(name);
        let held = Held {
            _home: held,
            _data: data,
        };
        Ok((home, held))
    }

    /// Removes a lab's directory and everything in its cleanup list.
    ///
    /// # Errors
    /// Fails if a file cannot be removed.
    pub fn remove(&self, home: &Home) -> Result<(), Failure> {
        let lock = self.lock()?;
        home.remove_with(home.belongings())?;
        self.leave(lock);
        Ok(())
    }

    /// Returns the data directory of a lab.
    ///
    /// # Errors
    /// Fails if the user's private parent directory cannot be created.
    pub fn data_dir(&self, place: &DataPlace, lab: &str) -> Result<PathBuf, Failure> {
        let base = match place {
            DataPlace::Dir(dir) => return Ok(dir.clone()),
            DataPlace::Tmpfs => BASES[0],
            DataPlace::Disk => BASES[1],
        };
        let shared = shared_dir(base);
        private_dir(&shared)?;
        Ok(shared.join(format!("{lab}{}", self.suffix)))
    }

    /// Returns the directory that keeps the server logs of a lab that failed to start.
    ///
    /// # Errors
    /// Fails if its parent directory cannot be created.
    pub fn last_words(&self, lab: &str) -> Result<PathBuf, Failure> {
        let all = self.all_last_words();
        private_dir(&all)?;
        Ok(all.join(lab))
    }

    fn all_last_words(&self) -> PathBuf {
        let name = self.path.file_name().unwrap_or_default().to_string_lossy();
        self.path.with_file_name(format!("{name}-logs"))
    }

    /// Removes the logs of an earlier failed startup of the lab with this name.
    fn forget_last_words(&self, lab: &str) {
        let all = self.all_last_words();
        // Ignore errors: usually these directories do not exist.
        let _ = fs::remove_dir_all(all.join(lab));
        let _ = fs::remove_dir(all);
    }

    /// Returns the error for an unknown lab name, with a hint on the labs that are running.
    ///
    /// # Errors
    /// Always fails.
    pub fn unknown_lab<T>(&self, name: &str) -> Result<T, Failure> {
        let labs = self.labs()?;
        let guess = nearest(name, labs.iter().map(String::as_str))
            .map(|other| format!("; did you mean {other}?"))
            .unwrap_or_default();
        let failure = Failure::usage(format!("there is no lab {name:?}{guess}"));
        let others = others_with_labs();
        let last_words = self.all_last_words().join(name);
        if last_words.is_dir() {
            return Err(failure.hint(format!(
                "the lab failed to start; see the server logs: {}/n*/server.log",
                last_words.display()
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

    fn lock(&self) -> Result<File, Failure> {
        loop {
            private_dir(&self.path)?;
            // Retry if a lab that is stopping has just removed the directory.
            if let Some(lock) = self.lock_if_there()? {
                return Ok(lock);
            }
        }
    }

    /// Locks the root directory. Returns `None` if it does not exist.
    fn lock_if_there(&self) -> Result<Option<File>, Failure> {
        let cannot = || format!("cannot lock {}", self.path.display());
        loop {
            let file = match File::open(&self.path) {
                Ok(file) => file,
                Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(None),
                Err(error) => return Err(error).doing(cannot),
            };
            file.lock().doing(cannot)?;
            let held = file.metadata().doing(cannot)?;
            check_private(&self.path, &held)?;
            let there = fs::symlink_metadata(&self.path);
            if there.is_ok_and(|there| there.ino() == held.ino()) {
                return Ok(Some(file));
            }
        }
    }

    /// Releases the lock, and removes the root directory if it is empty and the user did not choose
    /// it.
    fn leave(&self, lock: File) {
        if self.suffix.is_empty() {
            // This fails while the directory still contains labs.
            let _ = fs::remove_dir(&self.path);
        }
        drop(lock);
    }
}

impl Home {
    /// Returns the path of the supervisor's socket.
    #[must_use]
    pub fn socket(&self) -> PathBuf {
        self.dir.join("socket")
    }

    /// Returns the path of the supervisor's log.
    #[must_use]
    pub fn log_file(&self) -> PathBuf {
        self.dir.join("supervisor.log")
    }

    /// Returns the path of an application's log.
    #[must_use]
    pub fn app_log(&self, name: &str) -> PathBuf {
        self.dir.join(format!("app-{name}.log"))
    }

    fn belongings_file(&self) -> PathBuf {
        self.dir.join("lab.json")
    }

    fn belongings(&self) -> Option<Belongings> {
        let text = fs::read(self.belongings_file()).ok()?;
        serde_json::from_slice(&text).ok()
    }

    /// Saves the cleanup list, replacing the previous one atomically.
    ///
    /// # Errors
    /// Fails if the file cannot be written.
    pub fn note(&self, belongings: &Belongings) -> Result<(), Failure> {
        let cannot = || format!("cannot write {}", self.belongings_file().display());
        let text = serde_json::to_vec(belongings).doing(cannot)?;
        let new = self.dir.join("lab.json.new");
        fs::write(&new, text).doing(cannot)?;
        fs::rename(new, self.belongings_file()).doing(cannot)
    }

    /// Returns true if a supervisor holds the directory's lock.
    fn is_held(&self) -> Result<bool, Failure> {
        let dir = File::open(&self.dir).doing(|| format!("cannot read {}", self.dir.display()))?;
        Ok(dir.try_lock().is_err())
    }

    /// Removes the leftovers of a dead supervisor, once its servers have exited.
    fn remove_left_behind(&self) -> Result<(), Failure> {
        let mut belongings = self.belongings();
        if let Some(belongings) = &mut belongings {
            kin::end(belongings.supervisor, &belongings.data_dir);
            belongings.wait_unused();
            // Another lab may have claimed the data directory in the meantime.
            belongings.keep_data |= belongings.is_claimed();
        }
        self.remove_with(belongings)
    }

    fn remove_with(&self, belongings: Option<Belongings>) -> Result<(), Failure> {
        if let Some(belongings) = belongings.filter(|of| !of.keep_data) {
            for dir in belongings.dirs() {
                gone(fs::remove_dir_all(dir))?;
            }
            // This fails if the directory contains other files, in which case it must stay.
            let _ = fs::remove_dir(&belongings.data_dir);
            if let Some(shared) = belongings.data_dir.parent() {
                let _ = fs::remove_dir(shared);
            }
        }
        gone(fs::remove_dir_all(&self.dir))
    }
}

impl Belongings {
    fn is_held_by(&self, process: Pid) -> bool {
        i64::from(self.supervisor) == i64::from(process.as_raw())
    }

    /// Creates the data directory if necessary, and locks it.
    fn claim_data(&self) -> Result<Option<File>, Failure> {
        let dir = &self.data_dir;
        let cannot = || format!("cannot create {}", dir.display());
        fs::create_dir_all(dir).doing(cannot)?;
        let data = File::open(dir).doing(cannot)?;
        match data.try_lock() {
            Ok(()) => Ok(Some(data)),
            Err(TryLockError::WouldBlock) => Err(Failure::usage(format!(
                "another lab is using {} for its data; nothing was changed",
                dir.display()
            ))
            .hint("stop that lab, or use a different name or --data")),
            Err(TryLockError::Error(_)) => Ok(None),
        }
    }

    /// Returns true if a lab currently holds the lock on the data directory.
    fn is_claimed(&self) -> bool {
        let data = File::open(&self.data_dir);
        data.is_ok_and(|data| matches!(data.try_lock(), Err(TryLockError::WouldBlock)))
    }

    /// Returns the nodes' directories.
    fn dirs(&self) -> impl Iterator<Item = PathBuf> {
        let nodes = self.nodes.iter();
        nodes.map(|node| self.data_dir.join(node.to_string()))
    }

    /// Waits until no server runs in the nodes' directories. The kernel kills a dead supervisor's
    /// servers shortly after releasing its lock.
    fn wait_unused(&self) {
        // A server's working directory is its node directory. A missing directory has no server.
        let dirs = self.dirs().filter_map(|dir| dir.canonicalize().ok());
        let dirs: Vec<PathBuf> = dirs.collect();
        let deadline = Instant::now() + DYING_MAX;
        while is_at_work_in(&dirs) && Instant::now() < deadline {
            sleep(LOOK);
        }
    }
}

/// Returns the names of the other users on this host who have labs.
fn others_with_labs() -> Vec<String> {
    let Some((dir, prefix)) = ROOTS.rsplit_once('/') else {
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
fn is_at_work_in(dirs: &[PathBuf]) -> bool {
    let Ok(processes) = fs::read_dir("/proc") else {
        return false;
    };
    let places = processes.flatten().map(|entry| entry.path().join("cwd"));
    places
        .filter_map(|place| fs::read_link(place).ok())
        .any(|place| dirs.contains(&place))
}

/// Returns the parent of this user's data directories under `base`.
fn shared_dir(base: &str) -> PathBuf {
    Path::new(base).join(format!("zklab-{}", getuid()))
}

/// Removes this user's data parent directories if they are empty.
fn remove_bases() {
    for base in BASES {
        let _ = fs::remove_dir(shared_dir(base));
    }
}

/// Converts the result of a removal, treating a missing file as success.
fn gone(result: io::Result<()>) -> Result<(), Failure> {
    match result {
        Err(error) if error.kind() != io::ErrorKind::NotFound => Err(Failure::environment(
            format!("cannot remove the lab's files: {error}"),
        )),
        _ => Ok(()),
    }
}

/// Creates a directory that only this user can access, or validates the existing one.
fn private_dir(path: &Path) -> Result<(), Failure> {
    let made = DirBuilder::new().mode(0o700).create(path);
    if let Err(error) = made
        && error.kind() != io::ErrorKind::AlreadyExists
    {
        return Err(Failure::environment(format!(
            "cannot create {}: {error}",
            path.display()
        )));
    }
    let found = fs::symlink_metadata(path).doing(|| format!("cannot read {}", path.display()))?;
    check_private(path, &found)
}

/// Checks that the path is a directory that this user owns and no other user can write to.
fn check_private(path: &Path, found: &fs::Metadata) -> Result<(), Failure> {
    if found.is_dir() && found.uid() == getuid().as_raw() && found.mode() & 0o022 == 0 {
        return Ok(());
    }
    Err(Failure::environment(format!(
        "{} must be a directory that only you can write to",
        path.display()
    ))
    .hint(format!(
        "remove it, or set {ROOT_VARIABLE} to another directory"
    )))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn root(dir: &tempfile::TempDir) -> Root {
        Root {
            path: dir.path().to_owned(),
            suffix: String::new(),
        }
    }

    #[test]
    fn what_a_dead_supervisor_left_is_removed_and_the_rest_stays() {
        let dir = tempfile::tempdir().unwrap();
        let data = tempfile::tempdir().unwrap();
        let root = root(&dir);
        let belongings = Belongings {
            data_dir: data.path().to_owned(),
            nodes: vec![NodeId(1)],
            keep_data: false,
            supervisor: std::process::id(),
        };
        fs::create_dir_all(data.path().join("n1/data")).unwrap();
        fs::write(data.path().join("precious"), "").unwrap();
        let (_, held) = root.claim("a", &belongings).unwrap();
        let again = root.claim("a", &belongings).unwrap_err();
        assert_eq!(again.exit.code(), 2);
        assert_eq!(root.labs().unwrap(), ["a"]);
        drop(held);
        assert!(root.labs().unwrap().is_empty());
        assert!(!data.path().join("n1").exists());
        assert!(data.path().join("precious").exists());
        assert!(!dir.path().join("a").exists());
    }

    #[test]
    fn a_server_that_is_still_dying_is_waited_for() {
        let dir = tempfile::tempdir().unwrap();
        let data = tempfile::tempdir().unwrap();
        let node = data.path().join("n1");
        fs::create_dir(&node).unwrap();
        let root = root(&dir);
        let belongings = Belongings {
            data_dir: data.path().to_owned(),
            nodes: vec![NodeId(1)],
            keep_data: false,
            supervisor: 0,
        };
        drop(root.claim("a", &belongings).unwrap());
        let mut server = std::process::Command::new("cat")
            .current_dir(&node)
            .stdin(std::process::Stdio::piped())
            .spawn()
            .unwrap();
        let (tell, swept) = std::sync::mpsc::channel();
        std::thread::spawn(move || tell.send(root.sweep(Pid::this()).unwrap()));
        let silence = Duration::from_millis(200);
        assert!(swept.recv_timeout(silence).is_err() && node.exists());
        drop(server.stdin.take());
        server.wait().unwrap();
        assert!(swept.recv().unwrap());
        assert!(!node.exists());
    }

    #[test]
    fn a_guard_waits_for_its_own_lab_and_leaves_that_of_another() {
        let dir = tempfile::tempdir().unwrap();
        let data = tempfile::tempdir().unwrap();
        let root = root(&dir);
        let of = |supervisor| Belongings {
            data_dir: data.path().to_owned(),
            nodes: vec![NodeId(1)],
            keep_data: false,
            supervisor,
        };
        let node = data.path().join("n1");
        fs::create_dir(&node).unwrap();
        let (_, held) = root.claim("a", &of(7)).unwrap();
        assert!(!root.sweep(Pid::from_raw(7)).unwrap(), "the lab is still locked");
        drop(held);
        // A new lab with the same name was created before the reaper ran.
        let (_, held) = root.claim("a", &of(8)).unwrap();
        fs::create_dir_all(&node).unwrap();
        assert!(root.sweep(Pid::from_raw(7)).unwrap());
        assert_eq!(root.labs().unwrap(), ["a"]);
        assert!(node.exists());
        drop(held);
        assert!(root.sweep(Pid::from_raw(8)).unwrap());
        assert!(!node.exists() && !dir.path().exists());
        assert!(root.sweep(Pid::from_raw(8)).unwrap(), "the root directory does not exist");
        assert!(!dir.path().exists(), "the sweep must not create it");
    }

    #[test]
    fn two_labs_never_share_their_data_whatever_they_know_of_each_other() {
        let data = tempfile::tempdir().unwrap();
        let belongings = Belongings {
            data_dir: data.path().to_owned(),
            nodes: vec![NodeId(1)],
            keep_data: false,
            supervisor: 0,
        };
        let dirs = [tempfile::tempdir().unwrap(), tempfile::tempdir().unwrap()];
        let [one, two] = [root(&dirs[0]), root(&dirs[1])];
        drop(one.claim("a", &belongings).unwrap());
        let (_, held) = two.claim("a", &belongings).unwrap();
        fs::create_dir(data.path().join("n1")).unwrap();
        // The first lab's data directory now belongs to the second lab.
        assert!(one.labs().unwrap().is_empty());
        assert!(data.path().join("n1").exists());
        let refused = one.claim("b", &belongings).unwrap_err();
        assert_eq!(refused.exit.code(), 2, "{refused}");
        assert!(one.labs().unwrap().is_empty());
        drop(held);
        drop(one.claim("b", &belongings).unwrap());
    }

    #[test]
    fn names_that_could_leave_the_root_are_refused() {
        let dir = tempfile::tempdir().unwrap();
        for name in ["", "..", "a/b", ".a", "-x", "ä", &"x".repeat(41)] {
            assert!(root(&dir).home(name).is_err(), "{name:?}");
        }
    }
}
