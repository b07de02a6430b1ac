//! Finds the files and the data that a configuration names, which was often copied from its host.
//!
//! A copy in the configuration's directory comes first, under the longest end of the path: for
//! `/var/lib/zookeeper/data`, that is `var/lib/zookeeper/data`, then `lib/zookeeper/data`, and last
//! `data`. The path itself follows, and then the same ends beside a directory named `conf`.

use std::fs;
use std::io::ErrorKind;
use std::path::{Component, Path, PathBuf};

use zklab_base::error::LabError;

use super::entries::{self, Entry};
use crate::supervisor::import::{ImportSource, has_data_file};

/// The directory of a configuration file.
pub(super) struct ConfigDir(PathBuf);

impl ConfigDir {
    pub(super) fn of(file: &Path) -> Self {
        let parent = file.parent().filter(|dir| *dir != Path::new(""));
        Self(parent.unwrap_or(Path::new(".")).to_owned())
    }

    pub(super) fn path(&self) -> &Path {
        &self.0
    }

    /// Returns the places at which a path of the original's host may be, the most likely one first.
    fn candidates(&self, path: &str) -> Vec<PathBuf> {
        let path = Path::new(path);
        let is_name = |part: &Component<'_>| matches!(part, Component::Normal(_));
        let names = Vec::from_iter(path.components().filter(is_name));

        let ends_in = |dir: PathBuf| {
            let ends = (0..names.len()).map(|start| PathBuf::from_iter(&names[start..]));
            ends.map(move |end| dir.join(end))
        };

        // An absolute path replaces the directory to which it is joined.
        let mut candidates = Vec::from_iter(ends_in(self.0.clone()));
        candidates.extend([self.0.join(path), path.to_owned()]);
        if (self.0.canonicalize()).is_ok_and(|dir| dir.ends_with("conf")) {
            candidates.extend(ends_in(self.0.join("..")));
        }
        candidates
    }

    pub(super) fn find_file(&self, path: &str) -> Option<PathBuf> {
        self.candidates(path)
            .into_iter()
            .find(|file| file.is_file())
    }

    /// Returns the file that an entry names, or an error that says where to put it.
    pub(super) fn require_file(&self, entry: &Entry) -> Result<PathBuf, LabError> {
        self.find_file(&entry.value).ok_or_else(|| {
            let name = Path::new(&entry.value).file_name().unwrap_or_default();
            let error = entry.error(&format!("{} was not found", entry.value));
            error.hint(format!("copy it to {}", self.0.join(name).display()))
        })
    }

    /// Returns the data of a configuration, if this host has it. `logs` replaces its `dataLogDir`.
    pub(super) fn find_data(
        &self,
        entries: &[Entry],
        logs: Option<&Path>,
    ) -> Result<Option<ImportSource>, LabError> {
        let find = |key| entries::find(entries, key).filter(|entry| !entry.value.is_empty());
        let snapshots =
            find("dataDir").and_then(|entry| self.find_data_dir(entry, &["snapshot.", "log."]));
        let log_entry = find("dataLogDir").filter(|_| logs.is_none());
        let logs = logs.map(Path::to_owned);
        let logs = logs.or_else(|| self.find_data_dir(log_entry?, &["log."]));

        // Without its transaction logs, the copy would silently lack the latest writes.
        if let (Some(snapshots), Some(entry), None) = (&snapshots, log_entry, &logs) {
            let error = entry.error(&format!("no transaction log was found in {}", entry.value));
            return Err(error.hint(format!(
                "name their copy with --from-logs, or add --from {} to use only that directory",
                snapshots.display()
            )));
        }

        // A lightly used ZooKeeper 3.4 has no snapshot.
        let dir = snapshots.or_else(|| logs.clone());
        Ok(dir.map(|dir| ImportSource { dir, logs }))
    }

    /// Returns the first candidate that has a file of one of these `kinds`, or that is unreadable,
    /// which the import reports.
    fn find_data_dir(&self, entry: &Entry, kinds: &[&str]) -> Option<PathBuf> {
        let is_denied = |dir: &Path| {
            let entries = fs::read_dir(dir.join("version-2"));
            entries.is_err_and(|error| error.kind() == ErrorKind::PermissionDenied) && dir.exists()
        };
        let mut candidates = self.candidates(&entry.value).into_iter();
        candidates.find(|dir| kinds.iter().any(|kind| has_data_file(dir, kind)) || is_denied(dir))
    }
}
