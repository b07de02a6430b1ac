//! Examines what lies around a server's `version-2` directories, which a `Disk` does not show.

use std::fs;
use std::path::{Path, PathBuf};

use zkd_config::Config;
use zkd_proto::log::warn;
use zkd_replication::database::IdentityRecord;
use zkd_replication::storage::{Dir, IDENTITY_FILE, ReadOnlyDisk, StorageError};
use zkd_state::data_state::{DataReason, DataReport};

pub(crate) const VERSION_DIR: &str = "version-2";
/// Maximum number of entries of one directory that are examined in the search for a database.
const SEARCHED_ENTRIES_MAX: usize = 64;

/// Returns true if the last server on `data_dir` ran with `--kubernetes`.
pub(crate) fn is_volume_of_a_pod(data_dir: &Path) -> bool {
    let record = IdentityRecord::read(&ReadOnlyDisk::new(data_dir, data_dir), Dir::Snap);
    record.is_some_and(|record| record.stateful_set.is_some())
}

/// Returns true if the server has a snapshot or a transaction log.
pub(crate) fn has_database(config: &Config) -> bool {
    has_file(&config.data_dir.join(VERSION_DIR), "snapshot.")
        || has_file(&config.data_log_dir.join(VERSION_DIR), "log.")
}

/// Returns the directory of a database in the wrong place on the volume, if the server has none.
///
/// A server that has run here before was wiped on purpose, and only logs what it found.
pub(crate) fn find_database_elsewhere(config: &Config) -> Option<PathBuf> {
    let data = &config.data_dir;
    let expected = data.join(VERSION_DIR);
    if has_database(config) {
        return None;
    }
    let path = find_misplaced(data, "snapshot.")?;
    if [IDENTITY_FILE, "initialize"]
        .iter()
        .any(|name| data.join(name).exists())
    {
        warn!(
            "{}: found a database here, but none in {}; ignoring it",
            path.display(),
            expected.display()
        );
        return None;
    }
    Some(path)
}

/// Returns the directory of transaction logs in the wrong place in `dataLogDir`, if there are none in
/// the right place or beside `snapshots`.
pub(crate) fn find_logs_elsewhere(config: &Config, snapshots: &Path) -> Option<PathBuf> {
    let logs = &config.data_log_dir;
    let has_logs = has_file(snapshots, "log.") || has_file(&logs.join(VERSION_DIR), "log.");
    find_misplaced(logs, "log.").filter(|_| !has_logs)
}

/// Returns `root` or a `version-2` up to two levels too deep in it, if that has a file with `prefix`.
fn find_misplaced(root: &Path, prefix: &str) -> Option<PathBuf> {
    let children = subdirectories(root);
    let grandchildren = children.iter().flat_map(|dir| subdirectories(dir));
    let nested = children.iter().cloned().chain(grandchildren);
    let mut candidates =
        std::iter::once(root.to_owned()).chain(nested.map(|it| it.join(VERSION_DIR)));
    candidates.find(|dir| has_file(dir, prefix))
}

/// Fails if the server would start empty beside a database.
pub(crate) fn reject_database_elsewhere(config: &Config) -> Result<(), StorageError> {
    let Some(path) = find_database_elsewhere(config) else {
        return Ok(());
    };
    let expected = config.data_dir.join(VERSION_DIR);
    let report = DataReport {
        reason: DataReason::NoDatabase,
        is_fatal: true,
        ..DataReport::default()
    };
    let what = format!(
        "found a database here, but none in {}; check dataDir. {report}",
        expected.display()
    );
    Err(StorageError::Layout { path, what })
}

fn subdirectories(dir: &Path) -> Vec<PathBuf> {
    let entries = fs::read_dir(dir).into_iter().flatten().flatten();
    let paths = entries.take(SEARCHED_ENTRIES_MAX).map(|entry| entry.path());
    paths.filter(|path| path.is_dir()).collect()
}

/// Returns true if `dir` has a complete file whose name starts with `prefix`.
fn has_file(dir: &Path, prefix: &str) -> bool {
    let mut entries = fs::read_dir(dir).into_iter().flatten().flatten();
    entries.any(|entry| {
        let name = entry.file_name();
        let name = name.to_string_lossy();
        name.starts_with(prefix) && !name.ends_with(".tmp")
    })
}
