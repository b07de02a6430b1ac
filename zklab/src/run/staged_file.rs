//! Replaces a file in one step, so that a killed command never leaves a part of it.

use std::fs;
use std::path::{Path, PathBuf};

use zklab_base::error::LabError;

use crate::report::run as page;

/// New contents of a file, which are in a hidden file next to it until they replace it.
pub(super) struct StagedFile {
    target: PathBuf,
    /// The hidden file, or `None` if the directory does not allow one.
    hidden: Option<PathBuf>,
    text: String,
}

impl StagedFile {
    /// Returns true for a path such as `/dev/stdout` or a pipe, which can be written only once.
    pub(super) fn is_stream(path: &Path) -> bool {
        let is_special = |metadata: fs::Metadata| !metadata.is_file() && !metadata.is_dir();
        // These lead to a regular file if the descriptor is redirected.
        let is_descriptor = path.parent() == Some(Path::new("/dev"))
            || path.starts_with("/dev/fd")
            || path.starts_with("/proc");
        fs::metadata(path).is_ok_and(|metadata| is_descriptor || is_special(metadata))
    }

    /// Writes the new contents of `target`, without changing it yet.
    pub(super) fn write(target: &Path, text: String) -> Result<Self, LabError> {
        // A link stays, and the file that it names is replaced.
        let target = match fs::read_link(target) {
            Ok(linked) => target.with_file_name(linked),
            Err(_) => target.to_owned(),
        };
        let name = target.file_name().unwrap_or_default().display();
        let hidden = target.with_file_name(format!(".{name}.{}.tmp", std::process::id()));

        let hidden = match page::write(&hidden, &text) {
            Ok(()) => Some(hidden),
            // The disk is full. Writing the file in place would lose its earlier results.
            Err(error) if fs::remove_file(&hidden).is_ok() => return Err(error),
            Err(_) => None,
        };
        Ok(Self {
            target,
            hidden,
            text,
        })
    }

    /// Replaces the file. One that cannot be replaced, such as a mount point, is written in place.
    pub(super) fn replace(self) -> Result<(), LabError> {
        if let Some(hidden) = &self.hidden {
            if fs::rename(hidden, &self.target).is_ok() {
                return Ok(());
            }
            let _ = fs::remove_file(hidden);
        }
        page::write(&self.target, &self.text)
    }
}
