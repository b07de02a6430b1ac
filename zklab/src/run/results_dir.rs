//! The directory under `runs` for the results of a command, and the link `runs/last`.

use std::fs;
use std::io::ErrorKind;
use std::path::{Path, PathBuf};

use zklab_base::error::{ErrorContext as _, LabError};
use zklab_ensemble::supervisor::protocol::HexSeed;
use zklab_scenario::utc_timestamp;

use crate::report::run::LAST_LINK;

/// New directory for results. When this is dropped, `runs/last` names the directory, unless it has
/// been deleted. If it is empty, it is removed instead.
#[derive(Debug)]
pub(crate) struct ResultsDir {
    path: PathBuf,
}

impl ResultsDir {
    /// Creates a directory under `runs`, named after the time and the seed of a single case.
    pub(crate) fn create(runs: &Path, seed: Option<HexSeed>) -> Result<Self, LabError> {
        let time = utc_timestamp().replace(':', "-");
        let time = time.trim_end_matches('Z');
        let name = seed.map_or_else(|| time.to_owned(), |seed| format!("{time}_{seed}"));
        fs::create_dir_all(runs).doing(|| format!("cannot create {}", runs.display()))?;

        let mut path = runs.join(&name);
        let mut number = 1;
        while let Err(error) = fs::create_dir(&path) {
            if error.kind() != ErrorKind::AlreadyExists {
                return Err(error).doing(|| format!("cannot create {}", path.display()));
            }
            number += 1;
            path = runs.join(format!("{name}.{number}"));
        }
        Ok(Self { path })
    }

    pub(crate) fn path(&self) -> &Path {
        &self.path
    }

    /// Makes `runs/last` name the directory, unless it has been deleted.
    pub(super) fn link_as_last(&self) {
        // The link is only a convenience, so errors are ignored.
        if let Some(name) = self.path.file_name().filter(|_| self.path.exists()) {
            let last = self.path.with_file_name(LAST_LINK);
            let _ = fs::remove_file(&last);
            let _ = std::os::unix::fs::symlink(name, &last);
        }
    }
}

impl Drop for ResultsDir {
    fn drop(&mut self) {
        // This fails unless the directory is empty.
        let _ = fs::remove_dir(&self.path);
        self.link_as_last();
    }
}

/// Replaces a path that leads through `runs/last` with the real one, because the link will change.
pub(super) fn resolve_last_link(path: &Path) -> PathBuf {
    let has_link = path.iter().any(|part| part == LAST_LINK);
    let real = path.canonicalize().ok().filter(|_| has_link);
    real.unwrap_or_else(|| path.to_owned())
}
