//! The data that `zklab down --keep-data` leaves on tmpfs or on disk.
//!
//! Its lab has no supervisor and no cleanup list, so the data is found by the lab's name. A
//! directory of `--data DIR` is never found this way.

use std::fs;
use std::path::{Path, PathBuf};

use zklab_base::error::LabError;
use zklab_base::id::NodeId;

use super::{RuntimeDir, check_private, is_data_dir_locked, remove_data, user_data_parents};

impl RuntimeDir {
    /// Returns the directories with data of the lab with this name that no running lab uses.
    #[must_use]
    pub fn kept_data_dirs(&self, lab: &str) -> Vec<PathBuf> {
        if self.lab_dir(lab).is_err() {
            return Vec::new();
        }

        let name = format!("{lab}{}", self.data_dir_suffix);
        let dirs = private_data_parents().map(|parent| parent.join(&name));
        dirs.filter(|dir| !stored_nodes(dir).is_empty() && !is_data_dir_locked(dir))
            .collect()
    }

    /// Returns the value of `--data` that selects the kept data of the lab with this name.
    #[must_use]
    pub fn kept_data_kind(&self, lab: &str) -> Option<&'static str> {
        let [tmpfs, _] = user_data_parents();
        let is_on_tmpfs = self.kept_data_dirs(lab).first()?.starts_with(tmpfs);
        Some(if is_on_tmpfs { "tmpfs" } else { "disk" })
    }

    /// Deletes the kept data of the lab with this name. Returns false if there is none.
    ///
    /// # Errors
    /// Fails if a file cannot be removed.
    pub fn remove_kept_data(&self, lab: &str) -> Result<bool, LabError> {
        // A starting lab claims its data directory under this lock.
        let lock = self.lock()?;
        let dirs = self.kept_data_dirs(lab);
        for dir in &dirs {
            remove_data(dir, &stored_nodes(dir))?;
        }

        self.unlock_and_remove_if_empty(lock);
        Ok(!dirs.is_empty())
    }
}

/// Returns the nodes that have a directory in a lab's data directory.
pub(crate) fn stored_nodes(data_dir: &Path) -> Vec<NodeId> {
    let entries = fs::read_dir(data_dir).into_iter().flatten().flatten();
    let dirs = entries.filter(|entry| entry.path().is_dir());
    let nodes = dirs.filter_map(|dir| dir.file_name().to_str()?.parse().ok());
    nodes.collect()
}

/// Returns the parents of this user's data directories that exist and that no other user controls.
fn private_data_parents() -> impl Iterator<Item = PathBuf> {
    user_data_parents().into_iter().filter(|parent| {
        fs::symlink_metadata(parent).is_ok_and(|found| check_private(parent, &found).is_ok())
    })
}
