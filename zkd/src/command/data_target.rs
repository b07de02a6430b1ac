//! Finds and checks the data directories that a command is about to change.
//!
//! Invariant: a command does not write beside the data that the server uses, and the server's user
//! can use what the command has written.

use std::fs;
use std::path::{Path, PathBuf};

use zkd_config::Config;
use zkd_replication::storage::backup::{self, SnapshotOnlyDirKind};
use zkd_replication::storage::{IDENTITY_FILE, RealDisk, log_names, snapshot_names};
use zkd_runtime::config_files::{self, LoadMode};

use super::CommandError;
use super::data_dirs::{DataDirs, VERSION_DIR};
use super::data_owner::DataOwner;

/// Number of levels below a target that are searched for a server's directory. Bitnami's is two
/// levels below its volume.
const SEARCH_DEPTH: usize = 3;

/// The data directories that a command changes.
pub(super) struct DataTarget {
    pub(super) dirs: DataDirs,
    /// `None` if only the directory is known.
    pub(super) config: Option<Config>,
    pub(super) owner: DataOwner,
}

impl DataTarget {
    /// Resolves `path` as [`DataDirs::find`] does. `source` is the backup that the command will
    /// write there, which may be inside the target. The paths of the result may be aliases.
    pub(super) fn find(path: Option<&Path>, source: Option<&Path>) -> Result<Self, CommandError> {
        let mut target = Self::resolve(path, source)?;

        let dirs = &mut target.dirs;
        let data = target.owner.reachable_path(&dirs.data)?;
        dirs.logs = match dirs.logs == dirs.data {
            true => data.clone(),
            false => target.owner.reachable_path(&dirs.logs)?,
        };
        dirs.data = data;

        if let Some(config) = &mut target.config {
            config.data_dir.clone_from(&dirs.data);
            config.data_log_dir.clone_from(&dirs.logs);
        }
        Ok(target)
    }

    fn resolve(path: Option<&Path>, source: Option<&Path>) -> Result<Self, CommandError> {
        let Some(dir) = path.filter(|path| path.is_dir()) else {
            let loaded = config_files::load(path, LoadMode::Look, &config_files::env_var)?;
            return Self::from_config(&loaded.config);
        };
        let dirs = DataDirs::from_dir(dir);
        if let Some(config) = config_files::load_for_data_dir(&dirs.data, &config_files::env_var) {
            return Self::from_config(&config);
        }

        check_is_data_dir(&dirs.data, source)?;
        let owner = DataOwner::of(&dirs)?;
        Ok(Self {
            dirs,
            config: None,
            owner,
        })
    }

    pub(super) fn from_config(config: &Config) -> Result<Self, CommandError> {
        check_working_dir(config)?;
        let dirs = DataDirs::from_config(config);
        let owner = DataOwner::of(&dirs)?;
        Ok(Self {
            dirs,
            config: Some(config.clone()),
            owner,
        })
    }

    /// Rejects directories that a server is writing to, or that their owner cannot use.
    pub(super) fn check(&self) -> Result<(), CommandError> {
        // Only root can see the open files of every process.
        self.dirs.ensure_no_process_writing()?;
        self.owner
            .run(|| Ok(RealDisk::validate(&self.dirs.data, &self.dirs.logs, true)?))
    }

    /// Runs [`Self::check`], and makes root continue as the owner.
    pub(super) fn check_and_become_owner(&self) -> Result<(), CommandError> {
        self.check()?;
        self.owner.switch_permanently()
    }
}

/// Rejects a relative `dataDir` that exists only when the server's likely working directory is used.
fn check_working_dir(config: &Config) -> Result<(), CommandError> {
    if config.data_dir.exists() {
        return Ok(());
    }

    let file = std::path::absolute(&config.file).unwrap_or_default();
    // The file is in the server's directory, or in its subdirectory `conf`.
    for dir in file.ancestors().skip(1).take(2) {
        if is_server_dir(&dir.join(&config.data_dir)) {
            return Err(CommandError::invalid(format!(
                "{}: this relative dataDir does not exist here, but in {}; run the command in the \
                 server's working directory, or create the directory first",
                config.data_dir.display(),
                dir.display()
            )));
        }
    }
    Ok(())
}

/// Rejects a directory that is probably not a server's `dataDir`, such as the volume around it.
fn check_is_data_dir(dir: &Path, source: Option<&Path>) -> Result<(), CommandError> {
    if is_server_dir(dir) && has_logs(dir) {
        return Ok(());
    }

    // A server would replay the logs of a nested `dataLogDir` onto a restored backup. Without a
    // backup to write, only a second `dataDir` makes a `dataDir` ambiguous.
    let is_conflict: fn(&Path) -> bool = if source.is_none() && is_data_dir(dir) {
        is_data_dir
    } else {
        is_server_dir
    };

    let source = source.and_then(|path| DataDirs::from_dir(path).data.canonicalize().ok());
    let mut evidence = find_nested_dir(dir, source.as_deref(), SEARCH_DEPTH, is_conflict);
    if let Some(source) = &source
        && evidence.is_none()
        && !is_server_dir(dir)
        && !dir.join(VERSION_DIR).is_dir()
    {
        evidence = entries(dir).find(|entry| is_foreign_to_new_data_dir(entry, source));
    }

    match evidence {
        None => Ok(()),
        Some(path) => Err(CommandError::invalid(format!(
            "{}: this directory may not be the server's dataDir, because it contains {}. Pass the \
             server's zoo.cfg instead, or its dataDir if that also holds the transaction logs",
            dir.display(),
            path.display()
        ))),
    }
}

/// Returns a matching directory at most `depth` levels below `dir`, and outside `source`.
fn find_nested_dir(
    dir: &Path,
    source: Option<&Path>,
    depth: usize,
    is_match: fn(&Path) -> bool,
) -> Option<PathBuf> {
    let remaining_depth = depth.checked_sub(1)?;
    for child in entries(dir).filter(|entry| entry.is_dir()) {
        if child.canonicalize().ok().as_deref() == source {
            continue;
        }
        if is_match(&child) {
            return Some(child);
        }
        if let Some(found) = find_nested_dir(&child, source, remaining_depth, is_match) {
            return Some(found);
        }
    }
    None
}

/// Returns true for a directory, a configuration or a transaction log that is not the backup's.
fn is_foreign_to_new_data_dir(entry: &Path, source: &Path) -> bool {
    let name = entry.file_name().unwrap_or_default().to_string_lossy();
    let has_source = entry
        .canonicalize()
        .is_ok_and(|path| source.starts_with(path));
    !has_source && (entry.is_dir() || name.ends_with(".cfg") || name.starts_with("log."))
}

/// Returns true if `dir` is a `dataDir` or a `dataLogDir`, and not merely a backup.
fn is_server_dir(dir: &Path) -> bool {
    if dir.join("myid").exists() {
        return true;
    }
    if !dir.join(VERSION_DIR).is_dir() {
        return false;
    }

    let kind = backup::classify(&DataDirs::from_dir(dir).open_read_only());
    let is_backup = matches!(kind, Ok(SnapshotOnlyDirKind::Backup));
    !is_backup || has_logs(dir) || dir.join(IDENTITY_FILE).exists()
}

/// Returns true if `dir` is a `dataDir`, and not merely a `dataLogDir` or a backup.
fn is_data_dir(dir: &Path) -> bool {
    is_server_dir(dir) && (dir.join("myid").exists() || has_snapshots(dir))
}

fn has_snapshots(dir: &Path) -> bool {
    snapshot_names(&DataDirs::from_dir(dir).open_read_only()).is_ok_and(|names| !names.is_empty())
}

pub(super) fn has_logs(dir: &Path) -> bool {
    log_names(&DataDirs::from_dir(dir).open_read_only()).is_ok_and(|names| !names.is_empty())
}

/// Lists `dir` without the entries of the file system itself, such as `.snapshot`.
fn entries(dir: &Path) -> impl Iterator<Item = PathBuf> {
    let all = fs::read_dir(dir).into_iter().flatten().flatten();
    let visible = all.filter(|entry| !entry.file_name().to_string_lossy().starts_with('.'));
    visible
        .map(|entry| entry.path())
        .filter(|path| !path.ends_with("lost+found"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_nested_server_is_found_down_to_the_search_depth() {
        for depth in 1..=SEARCH_DEPTH + 1 {
            let volume = tempfile::tempdir().unwrap();
            let nested = volume.path().join("level/".repeat(depth));
            fs::create_dir_all(&nested).unwrap();
            fs::write(nested.join("myid"), "1").unwrap();

            let is_rejected = check_is_data_dir(volume.path(), None).is_err();
            assert_eq!(is_rejected, depth <= SEARCH_DEPTH, "{depth}");
        }
    }
}
