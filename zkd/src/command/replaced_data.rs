//! Finds a server's old data after a repeated restore, which moves aside only what the earlier
//! attempt has left.

use std::cmp::Reverse;
use std::collections::BTreeSet;
use std::fs;
use std::path::{Path, PathBuf};

use zkd::ids::Zxid;
use zkd_replication::storage::{AUTO_DISCARD_PREFIX, SET_ASIDE_PREFIX};

use super::data_dirs::{DataDirs, VERSION_DIR};

/// What a restore finds in a server's directories.
pub(super) enum ReplacedData {
    /// The server's own data.
    Original,
    /// The part of that data which an interrupted restore has not moved.
    Remainder,
    /// The unused files of an earlier restore. Holds the directories that were set aside before.
    EarlierRestore(Vec<PathBuf>),
}

impl ReplacedData {
    /// Classifies the current files. Call this before they are moved.
    pub(super) fn inspect(dirs: &DataDirs) -> Self {
        let mut names = file_names(&dirs.data.join(VERSION_DIR));
        names.extend(file_names(&dirs.logs.join(VERSION_DIR)));

        if is_unused_restore(&names) {
            Self::EarlierRestore(discarded_dirs(dirs))
        } else if names.contains("replace.incomplete") {
            Self::Remainder
        } else {
            Self::Original
        }
    }

    /// Names the directories with old data, unless this run has moved all of it. `restored` is the
    /// last zxid of the backup.
    pub(super) fn describe(self, dirs: &DataDirs, restored: Zxid) -> Option<String> {
        let candidates = match self {
            Self::Original => return None,
            Self::Remainder => discarded_dirs(dirs),
            Self::EarlierRestore(earlier) => earlier,
        };

        let with_data = candidates.iter().filter(|dir| has_old_data(dir, restored));
        let paths = Vec::from_iter(with_data.map(|dir| dir.display().to_string()));
        let order = match paths.len() {
            0 => return None,
            1 => "",
            _ => " (newest first)",
        };
        Some(format!(
            "the old files are in {}{order}; remove them, and the {SET_ASIDE_PREFIX}N of repeated \
             restores, when they are no longer needed",
            paths.join(" and ")
        ))
    }
}

/// Returns true if `dir` has a part of a database other than the backup that ends at `restored`.
fn has_old_data(dir: &Path, restored: Zxid) -> bool {
    let names = file_names(dir);
    let is_backup = names.contains(&format!("snapshot.{:x}", restored.0));
    if is_unused_restore(&names) && (is_backup || names.contains("copy.incomplete")) {
        return false;
    }
    names.iter().any(|name| is_database_file(name))
}

/// Returns true for the files of a restore that did not finish, or whose server has logged nothing.
fn is_unused_restore(names: &BTreeSet<String>) -> bool {
    let is_restored = names.contains("backup.complete") || names.contains("backup.restored");
    let database_files = names.iter().filter(|name| is_database_file(name));
    let has_only_snapshot =
        matches!(Vec::from_iter(database_files)[..], [only] if only.starts_with("snapshot."));
    names.contains("copy.incomplete") || is_restored && has_only_snapshot
}

fn is_database_file(name: &str) -> bool {
    let prefixes = ["snapshot.", "log.", "synced.", "spare."];
    prefixes.iter().any(|prefix| name.starts_with(prefix))
}

/// Returns the server's `discarded.N` directories, newest first. Their numbers can be reused.
fn discarded_dirs(dirs: &DataDirs) -> Vec<PathBuf> {
    let mut found = Vec::new();
    for dir in BTreeSet::from([&dirs.data, &dirs.logs]) {
        for parent in [dir.clone(), dir.join(VERSION_DIR)] {
            let names = file_names(&parent);
            let discarded = names
                .iter()
                .filter(|name| name.starts_with(SET_ASIDE_PREFIX))
                .filter(|name| !name.starts_with(AUTO_DISCARD_PREFIX));
            found.extend(discarded.map(|name| parent.join(name)));
        }
    }

    found.sort_by_cached_key(|dir| Reverse(dir.metadata().and_then(|stat| stat.modified()).ok()));
    found
}

fn file_names(dir: &Path) -> BTreeSet<String> {
    let entries = fs::read_dir(dir).into_iter().flatten().flatten();
    entries
        .map(|entry| entry.file_name().to_string_lossy().into_owned())
        .collect()
}
