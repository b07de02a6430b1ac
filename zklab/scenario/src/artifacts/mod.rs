//! The run directory, which holds everything needed to analyze a run later.
//!
//! The same types write and read it. `upgrade` converts what an earlier release has saved.

pub(crate) mod account;
pub mod applications;
pub mod availability;
pub mod checksums;
pub mod coverage;
pub mod divergence;
pub(crate) mod evidence;
pub(crate) mod facts;
pub mod faults;
pub mod file_name;
pub mod load_series;
pub mod omission;
pub mod output;
pub mod planned;
pub mod read;
pub mod record;
pub mod recovery;
mod saved_plan;
pub mod saved_record;
pub mod situations;
pub mod source;
pub mod summary;
pub mod timestamp;
pub(crate) mod unreached;
pub mod upgrade;
pub(crate) mod write_pauses;

use std::fs;
use std::io::Write;
use std::path::{Path, PathBuf};

use serde::Serialize;
use zklab_base::error::{ErrorContext, LabError};
use zklab_ensemble::disk::damage::without_padding;

use self::record::RunRecord;
use self::saved_record::SavedRecord;

/// Handle for writing the files of a run directory.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct RunDir {
    dir: PathBuf,
}

impl RunDir {
    /// Creates a run directory.
    ///
    /// # Errors
    /// Fails if the directory cannot be created.
    pub fn create(dir: &Path) -> Result<Self, LabError> {
        fs::create_dir_all(dir).doing(|| format!("cannot create {}", dir.display()))?;
        Ok(Self {
            dir: dir.to_owned(),
        })
    }

    /// Opens an existing run directory.
    ///
    /// # Errors
    /// Fails if the directory has no `run.json`.
    pub fn open(dir: &Path) -> Result<Self, LabError> {
        let run_dir = Self {
            dir: dir.to_owned(),
        };
        if run_dir.file("run.json").is_file() {
            return Ok(run_dir);
        }
        Err(
            LabError::usage(format!("{} is not a run directory", dir.display())).hint(
                "specify the directory of one case, which contains run.json: runs/TIME_SEED or \
                 runs/TIME/CASE",
            ),
        )
    }

    /// Returns the path of the directory.
    #[must_use]
    pub fn path(&self) -> &Path {
        &self.dir
    }

    /// Returns the path of a file in the directory.
    #[must_use]
    pub fn file(&self, name: &str) -> PathBuf {
        self.dir.join(name)
    }

    /// Reads `run.json`.
    ///
    /// # Errors
    /// Fails if the file is unreadable or invalid.
    pub fn record(&self) -> Result<RunRecord, LabError> {
        let saved = SavedRecord::read(&self.dir).map_err(|error| error.to_string());
        let SavedRecord { record, damage } = saved.map_err(LabError::environment)?;
        match damage {
            Some(damage) => Err(LabError::environment(format!(
                "{}: {damage}",
                self.dir.display()
            ))),
            None => Ok(record),
        }
    }

    /// Writes a text file.
    ///
    /// # Errors
    /// Fails if the file cannot be written.
    pub fn write(&self, name: &str, text: &str) -> Result<(), LabError> {
        let file = self.file(name);
        fs::write(&file, text).doing(|| format!("cannot write {}", file.display()))
    }

    /// Writes a value as a JSON file.
    ///
    /// # Errors
    /// Fails if the file cannot be written.
    pub fn write_json(&self, name: &str, value: &impl Serialize) -> Result<(), LabError> {
        let text = serde_json::to_string_pretty(value).doing(|| format!("cannot write {name}"))?;
        self.write(name, &format!("{text}\n"))
    }

    /// Writes values as a file with one JSON value per line.
    ///
    /// # Errors
    /// Fails if the file cannot be written.
    pub(crate) fn write_ndjson<T: Serialize>(
        &self,
        name: &str,
        values: impl IntoIterator<Item = T>,
    ) -> Result<(), LabError> {
        let file = self.file(name);
        let context = || format!("cannot write {}", file.display());
        let mut out = std::io::BufWriter::new(fs::File::create(&file).doing(context)?);
        for value in values {
            serde_json::to_writer(&mut out, &value).doing(context)?;
            out.write_all(b"\n").doing(context)?;
        }
        out.flush().doing(context)
    }

    /// Removes the directory and its contents.
    pub fn remove(&self) {
        // Ignore the error: leftover files are harmless.
        let _ = fs::remove_dir_all(&self.dir);
    }
}

/// Copies a directory recursively.
///
/// Transaction logs are copied without their preallocated trailing zeros, which would add hundreds
/// of megabytes to a run. This is safe because a record never ends with a zero byte.
///
/// # Errors
/// Fails if a file cannot be read or written.
pub(crate) fn copy_tree(from: &Path, to: &Path) -> Result<(), LabError> {
    let context = || format!("cannot copy {} to {}", from.display(), to.display());
    fs::create_dir_all(to).doing(context)?;
    for entry in fs::read_dir(from).doing(context)? {
        let entry = entry.doing(context)?;
        let target = to.join(entry.file_name());
        if entry.file_type().doing(context)?.is_dir() {
            copy_tree(&entry.path(), &target)?;
        } else if entry.file_name().to_string_lossy().starts_with("log.") {
            let bytes = fs::read(entry.path()).doing(context)?;
            fs::write(&target, without_padding(&bytes)).doing(context)?;
        } else {
            fs::copy(entry.path(), &target).doing(context)?;
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn logs_are_copied_without_preallocated_zeros() {
        let from = tempfile::tempdir().unwrap();
        let inside = from.path().join("version-2");
        fs::create_dir(&inside).unwrap();
        fs::write(inside.join("log.1"), b"ab\0c\0\0\0").unwrap();
        fs::write(inside.join("snapshot.0"), b"s\0").unwrap();
        let to = tempfile::tempdir().unwrap();
        copy_tree(from.path(), &to.path().join("data")).unwrap();
        let read = |name| fs::read(to.path().join("data/version-2").join(name)).unwrap();
        assert_eq!(read("log.1"), b"ab\0c");
        assert_eq!(read("snapshot.0"), b"s\0");
    }
}
