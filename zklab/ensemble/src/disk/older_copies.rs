//! Keeps earlier contents of the small files that a server rewrites.
//!
//! Transaction logs need no copy, because they only grow, and snapshots never change.

use std::collections::BTreeMap;
use std::fs;
use std::path::{Path, PathBuf};
use std::sync::{Mutex, MutexGuard};

use super::data_files::{self, DataFile};

/// The kinds of files that are copied.
const REWRITTEN_FILES: [DataFile; 5] = [
    DataFile::AcceptedEpoch,
    DataFile::CurrentEpoch,
    DataFile::SyncMarker,
    DataFile::Identity,
    DataFile::Floor,
];

/// Store of the last two different contents that each small file of a lab was seen to have.
#[derive(Debug, Default)]
pub(crate) struct OlderCopies(Mutex<BTreeMap<PathBuf, Vec<Vec<u8>>>>);

impl OlderCopies {
    /// Copies the small files below `root`. A file that cannot be read, for example because its
    /// server is replacing it, keeps its earlier copies.
    pub(crate) fn record(&self, root: &Path) {
        let Ok(paths) = data_files::list(root) else {
            return;
        };

        for path in REWRITTEN_FILES.iter().flat_map(|kind| kind.select(&paths)) {
            let Ok(contents) = fs::read(&path) else {
                continue;
            };
            let mut copies = self.copies();
            let versions = copies.entry(path).or_default();
            if versions.last() != Some(&contents) {
                *versions = versions.pop().into_iter().chain([contents]).collect();
            }
        }

        self.copies()
            .retain(|path, _| !path.starts_with(root) || paths.contains(path));
    }

    /// Returns the newest copy of a file that differs from its `current` contents.
    pub(super) fn find(&self, path: &Path, current: &[u8]) -> Option<Vec<u8>> {
        let copies = self.copies();
        copies
            .get(path)?
            .iter()
            .rfind(|copy| *copy != current)
            .cloned()
    }

    fn copies(&self) -> MutexGuard<'_, BTreeMap<PathBuf, Vec<Vec<u8>>>> {
        self.0.lock().expect("the copies mutex is not poisoned")
    }
}
