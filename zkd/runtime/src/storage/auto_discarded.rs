//! Purges the directories `discarded.auto.N`, in which truncations save what they remove.
//!
//! Invariant: no other directory is removed. `discarded.N` belongs to the operator.

use std::fs;
use std::path::{Path, PathBuf};
use std::time::{Duration, SystemTime};

use zkd_proto::log;
use zkd_replication::storage::{AUTO_DISCARD_PREFIX, Dir, Disk};

/// Time for which a directory is kept, unless the server would stop for lack of its space.
const RETENTION: Duration = Duration::from_hours(7 * 24);

/// Returns the directories in and beside `version_dir`, each with the time of its last change.
pub(super) fn list(version_dir: &Path) -> Vec<(SystemTime, PathBuf)> {
    let beside = version_dir
        .parent()
        .filter(|_| version_dir.ends_with("version-2"));
    let parents = beside.into_iter().chain([version_dir]);
    let entries = parents.flat_map(fs::read_dir).flatten().flatten();

    let dirs = entries.filter_map(|entry| {
        let name = entry.file_name();
        let number = name.to_str()?.strip_prefix(AUTO_DISCARD_PREFIX)?;
        number.parse::<u64>().ok()?;
        // This does not follow a symbolic link.
        let metadata = entry.metadata().ok().filter(fs::Metadata::is_dir)?;
        Some((metadata.modified().ok()?, entry.path()))
    });
    dirs.collect()
}

/// Returns true if a directory that was last changed at this time need not be kept any longer.
pub(super) fn is_expired(changed_at: SystemTime) -> bool {
    changed_at.elapsed().is_ok_and(|age| age > RETENTION)
}

/// Returns the directories `discarded.auto.N` of a server that are older than seven days.
pub fn expired_discarded_dirs(disk: &impl Disk) -> Vec<PathBuf> {
    let all = [Dir::Snap, Dir::Log]
        .map(|dir| list(&disk.path(dir, "")))
        .concat();
    let expired = all
        .into_iter()
        .filter(|(changed_at, _)| is_expired(*changed_at));

    let mut dirs = Vec::from_iter(expired.map(|(_, dir)| dir));
    dirs.sort();
    dirs.dedup();
    dirs
}

/// Removes directories, and returns the paths of those that are gone, for the server log.
pub(super) fn remove(dirs: &[PathBuf]) -> Vec<String> {
    let mut removed = Vec::new();
    for dir in dirs {
        match fs::remove_dir_all(dir) {
            Ok(()) => removed.push(dir.display().to_string()),
            Err(error) if error.kind() == std::io::ErrorKind::NotFound => {}
            Err(error) => log::warn!(peer = "disk", %error, "failed to remove {}", dir.display()),
        }
    }
    removed
}

#[cfg(test)]
mod tests {
    use zkd_replication::storage::RealDisk;

    use super::*;

    #[test]
    fn only_automatic_directories_expire_and_only_after_seven_days() {
        let root = tempfile::tempdir().unwrap();
        let [data, logs] = ["data", "logs"].map(|name| root.path().join(name));
        let disk = RealDisk::open(&data, &logs, true).unwrap();

        let mut expected = Vec::new();
        for (name, age_hours, is_expired) in [
            ("data/discarded.1", 1000, false),
            ("data/discarded.auto.1", 169, true),
            ("data/discarded.auto.2", 167, false),
            ("data/discarded.auto.3.saved", 1000, false),
            ("logs/discarded.auto.1", 169, true),
            ("logs/version-2/discarded.auto.1", 169, true),
        ] {
            let dir = root.path().join(name);
            fs::create_dir(&dir).unwrap();
            let changed_at = SystemTime::now() - Duration::from_hours(age_hours);
            fs::File::open(&dir)
                .unwrap()
                .set_modified(changed_at)
                .unwrap();
            expected.extend(is_expired.then_some(dir));
        }
        assert_eq!(expired_discarded_dirs(&disk), expected);
    }
}
