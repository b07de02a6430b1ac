//! The directories `discarded.auto.N`, which receive what a truncation removes.
//!
//! Invariant: nothing here fsyncs, and nothing is overwritten.

use std::collections::BTreeMap;
use std::fs::{self, DirBuilder, File};
use std::io;
use std::os::unix::fs::DirBuilderExt;
use std::path::{Path, PathBuf};

use super::{create_file, names_in};
use crate::storage::AUTO_DISCARD_PREFIX;

/// The new directories of one truncation, by their parents.
#[derive(Debug, Default)]
pub struct DiscardDirs(BTreeMap<PathBuf, PathBuf>);

impl DiscardDirs {
    /// Moves a file out of its `version-2` directory.
    pub(in crate::storage) fn move_file(&mut self, file: &Path) -> io::Result<()> {
        self.add(file, |to| fs::rename(file, to))
    }

    /// Creates a file that stands for the path `file`, with what `write` writes.
    pub(in crate::storage) fn write_file(
        &mut self,
        file: &Path,
        write: impl Fn(&File) -> io::Result<()>,
    ) -> io::Result<()> {
        self.add(file, |to| {
            let written = create_file(to, 0o600).and_then(|copy| write(&copy));
            // A part of the file could take the space that the server needs to continue.
            written.inspect_err(|_| _ = fs::remove_file(to))
        })
    }

    /// Returns the directories that have received a file.
    pub(in crate::storage) fn paths(&self) -> impl Iterator<Item = &PathBuf> {
        self.0.values()
    }

    /// Calls `create` with the new path of `file`. That is in a directory beside `version-2`, or
    /// inside it if that fails, as it does if `version-2` is a volume of its own.
    fn add(&mut self, file: &Path, create: impl Fn(&Path) -> io::Result<()>) -> io::Result<()> {
        let inside = file.parent().unwrap_or(file);
        let beside = inside.parent().unwrap_or(inside);

        let mut attempt = |parent: &Path| {
            let dir = self.directory_in(parent)?;
            let to = dir.join(file.file_name().unwrap_or_default());
            let result = match to.symlink_metadata() {
                Ok(_) => Err(io::ErrorKind::AlreadyExists.into()),
                Err(_) => create(&to),
            };
            if result.is_err() && fs::remove_dir(&dir).is_ok() {
                self.0.remove(parent);
            }
            result
        };
        attempt(beside).or_else(|_| attempt(inside))
    }

    /// Returns this truncation's directory in `parent`. A new one has the highest number there.
    fn directory_in(&mut self, parent: &Path) -> io::Result<PathBuf> {
        if let Some(dir) = self.0.get(parent) {
            return Ok(dir.clone());
        }

        // The parent of a relative `version-2` is the empty path.
        let names = names_in(&parent.join("."))?;
        let number_of = |name: &String| name.strip_prefix(AUTO_DISCARD_PREFIX)?.parse().ok();
        let highest: u64 = names.iter().filter_map(number_of).max().unwrap_or(0);

        let dir = parent.join(format!(
            "{AUTO_DISCARD_PREFIX}{}",
            highest.saturating_add(1)
        ));
        DirBuilder::new().mode(0o700).create(&dir)?;
        self.0.insert(parent.to_owned(), dir.clone());
        Ok(dir)
    }
}
