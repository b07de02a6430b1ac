//! Resolves a server's data directories and checks whether a server is using them.
//!
//! Invariant: neither a tool nor a new server gets write access to a directory that a running
//! server uses. zkd locks its directories. Apache ZooKeeper does not, so it is detected by the
//! files that it has open for writing.

use std::collections::HashSet;
use std::fs::{self, File, Metadata};
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};

use zkd_config::Config;
use zkd_replication::storage::{Dir, Disk, ReadOnlyDisk, RealDisk, StorageError, log_names};
use zkd_runtime::config_files::{self, LoadMode};

use super::CommandError;

/// The subdirectory of `dataDir` and `dataLogDir` that holds snapshots and transaction logs.
pub(super) const VERSION_DIR: &str = "version-2";

/// The data directories of a server.
#[derive(Debug)]
pub(super) struct DataDirs {
    /// `dataDir`.
    pub(super) data: PathBuf,
    /// `dataLogDir`, which often equals `dataDir`.
    pub(super) logs: PathBuf,
    /// The version of the member list, if the configuration is known and allows `reconfig`.
    pub(super) config_version: Option<i64>,
}

impl DataDirs {
    /// Resolves `path`, which is a configuration file or a `dataDir` that also holds the
    /// transaction logs. Without a path, uses the configuration that `serve` would use. The
    /// `dataDir` of this container's running server leads to its `dataLogDir` too.
    pub(super) fn find(path: Option<&Path>) -> Result<Self, CommandError> {
        if let Some(dir) = path.filter(|path| path.is_dir()) {
            let dirs = Self::from_dir(dir);
            let config = config_files::load_for_data_dir(&dirs.data, &config_files::env_var);
            return Ok(config.map_or(dirs, |config| Self::from_config(&config)));
        }
        let config = config_files::load(path, LoadMode::Look, &config_files::env_var)?.config;
        Ok(Self::from_config(&config))
    }

    pub(super) fn from_config(config: &Config) -> Self {
        Self {
            data: config.data_dir.clone(),
            logs: config.data_log_dir.clone(),
            config_version: config
                .reconfig_enabled
                .then(|| zkd_runtime::latest_list_version(config)),
        }
    }

    /// Uses one directory for both snapshots and transaction logs.
    pub(super) fn from_dir(dir: &Path) -> Self {
        let data = match dir.parent() {
            Some(parent) if dir.ends_with(VERSION_DIR) => parent,
            _ => dir,
        };
        Self {
            data: data.to_owned(),
            logs: data.to_owned(),
            config_version: None,
        }
    }

    /// Opens the directories for reading, without locking them.
    pub(super) fn open_read_only(&self) -> ReadOnlyDisk {
        ReadOnlyDisk::new(&version_dir(&self.data), &version_dir(&self.logs))
    }

    /// Opens and locks the existing directories for writing.
    pub(super) fn open_writable(&self) -> Result<RealDisk, CommandError> {
        self.ensure_no_process_writing()?;
        Ok(RealDisk::open(&self.data, &self.logs, false)?)
    }

    /// Creates the directories if necessary, and locks them.
    pub(super) fn create_and_lock(&self) -> Result<RealDisk, CommandError> {
        self.ensure_no_process_writing()?;
        Ok(RealDisk::open(&self.data, &self.logs, true)?)
    }

    /// Like [`Self::create_and_lock`], but rejects directories that contain any file, with `advice`.
    pub(super) fn create_empty(&self, advice: &str) -> Result<RealDisk, CommandError> {
        let disk = self.create_and_lock()?;
        for dir in [Dir::Snap, Dir::Log] {
            let dir_path = disk.path(dir, "");
            let names = disk.list(dir).map_err(|source| StorageError::Io {
                action: "list",
                path: dir_path.clone(),
                source,
            })?;
            if let Some(name) = names.first() {
                return Err(not_empty_error(&dir_path, name, advice));
            }
        }
        Ok(disk)
    }

    /// Fails if a running Apache server is writing to the transaction log directory.
    ///
    /// Recovery truncates a torn tail, which in a live log would lose all later transactions. The
    /// check is skipped if zkd wrote the newest log, because an Apache server always starts a new
    /// one.
    pub(super) fn ensure_no_apache_server(&self) -> Result<(), CommandError> {
        let dir = self.logs.join(VERSION_DIR);
        let logs = log_names(&ReadOnlyDisk::new(&dir, &dir)).unwrap_or_default();
        match logs.last() {
            Some(newest) if !dir.join(newest.replacen("log.", "synced.", 1)).exists() => {
                ensure_no_writer(&dir)
            }
            _ => Ok(()),
        }
    }

    pub(super) fn ensure_no_process_writing(&self) -> Result<(), CommandError> {
        ensure_no_writer(&self.data.join(VERSION_DIR))?;
        ensure_no_writer(&self.logs.join(VERSION_DIR))
    }
}

/// Returns the error for a directory that must be empty but contains the file `name`.
pub(super) fn not_empty_error(directory: &Path, name: &str, advice: &str) -> CommandError {
    CommandError::invalid(format!(
        "{}: the directory already contains data ({name}), which zkd never overwrites; {advice}",
        directory.display()
    ))
}

/// Returns the `version-2` subdirectory of `dir` if it exists, and otherwise `dir` itself.
fn version_dir(dir: &Path) -> PathBuf {
    let inner = dir.join(VERSION_DIR);
    if inner.is_dir() {
        inner
    } else {
        dir.to_owned()
    }
}

/// Resolves `path` to a single file or, for a directory, to the files that `list` finds. `kind`
/// names the files in error messages.
pub(super) fn resolve_files(
    path: &Path,
    kind: &str,
    list: fn(&ReadOnlyDisk) -> Result<Vec<String>, StorageError>,
) -> Result<(ReadOnlyDisk, Vec<String>), CommandError> {
    if path.is_dir() {
        let dir = version_dir(path);
        let disk = ReadOnlyDisk::new(&dir, &dir);
        let names = list(&disk)?;
        if names.is_empty() {
            return Err(CommandError::invalid(format!(
                "{}: no {kind} in this directory",
                dir.display()
            )));
        }
        return Ok((disk, names));
    }

    let dir = path.parent().unwrap_or(Path::new(""));
    let Some(name) = path.file_name().and_then(|name| name.to_str()) else {
        return Err(CommandError::invalid(format!(
            "{}: not a file name",
            path.display()
        )));
    };
    Ok((ReadOnlyDisk::new(dir, dir), vec![name.to_owned()]))
}

/// Locks `dir` against servers until the returned handle is dropped. Fails if a server is using it.
pub(super) fn lock(dir: &Path) -> Result<File, CommandError> {
    let dir = if dir.as_os_str().is_empty() {
        Path::new(".")
    } else {
        dir
    };
    ensure_no_writer(dir)?;
    let handle = File::open(dir)
        .map_err(|error| CommandError::invalid(format!("{}: {error}", dir.display())))?;
    match handle.try_lock() {
        Ok(()) => Ok(handle),
        Err(_) => Err(in_use_error(dir, "a running server")),
    }
}

fn ensure_no_writer(dir: &Path) -> Result<(), CommandError> {
    match describe_writing_process(dir) {
        Some(process) => Err(in_use_error(dir, &process)),
        None => Ok(()),
    }
}

fn in_use_error(dir: &Path, by: &str) -> CommandError {
    CommandError::invalid(format!(
        "{}: the directory is in use by {by}; stop it first, or work on a copy",
        dir.display()
    ))
}

/// Describes a process that has a file in `dir` open for writing, if `/proc` shows one.
fn describe_writing_process(dir: &Path) -> Option<String> {
    let identity = |file: Metadata| (file.dev(), file.ino());
    let entries = fs::read_dir(dir).ok()?.flatten();
    let files: HashSet<_> = entries
        .filter_map(|entry| entry.metadata().ok())
        .map(identity)
        .collect();

    for process in fs::read_dir("/proc").ok()?.flatten() {
        let process = process.path();
        // Skip entries that are not processes, and processes of other users.
        let Ok(open) = fs::read_dir(process.join("fd")) else {
            continue;
        };
        let writes = open.flatten().any(|file| {
            fs::metadata(file.path()).is_ok_and(|found| files.contains(&identity(found)))
                && fs::read_to_string(process.join("fdinfo").join(file.file_name()))
                    .is_ok_and(|info| fdinfo_has_write_flag(&info))
        });
        if writes {
            let name = fs::read_to_string(process.join("comm")).unwrap_or_default();
            let id = process.file_name().unwrap_or_default().display();
            return Some(format!("process {id} ({})", name.trim()));
        }
    }
    None
}

/// Returns true if the octal flags in `/proc/PID/fdinfo/N` include `O_WRONLY` or `O_RDWR`.
fn fdinfo_has_write_flag(info: &str) -> bool {
    let flags = info.lines().find_map(|line| line.strip_prefix("flags:"));
    flags
        .and_then(|flags| u32::from_str_radix(flags.trim(), 8).ok())
        .is_some_and(|flags| flags & 3 != 0)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn detects_writer_that_holds_no_lock() {
        let dir = tempfile::tempdir().unwrap();
        let log = dir.path().join("log.1");
        fs::write(&log, b"x").unwrap();
        let reader = File::open(&log).unwrap();
        assert_eq!(describe_writing_process(dir.path()), None);
        drop(reader);
        let writer = File::options().append(true).open(&log).unwrap();
        let found = describe_writing_process(dir.path());
        assert!(found.is_some_and(|process| process.starts_with("process ")));
        drop(writer);
        assert!(lock(dir.path()).is_ok());
    }
}
