//! Creates the files that only their owner may read: imported data, keys and passwords.

use std::fs::{self, DirBuilder, File, Permissions};
use std::io::{self, Write};
use std::os::unix::fs::{DirBuilderExt, OpenOptionsExt, PermissionsExt};
use std::path::Path;

/// Creates a directory that only its owner can enter. Missing parents get the usual permissions.
///
/// # Errors
/// Fails if a directory cannot be created.
pub fn create_dir(path: &Path) -> io::Result<()> {
    path.parent().map_or(Ok(()), fs::create_dir_all)?;
    DirBuilder::new().recursive(true).mode(0o700).create(path)?;
    fs::set_permissions(path, Permissions::from_mode(0o700))
}

/// Creates or truncates a file. Only its owner can read a new one.
///
/// # Errors
/// Fails if the file cannot be opened.
pub fn create(path: &Path) -> io::Result<File> {
    let mut options = File::options();
    options.write(true).create(true).truncate(true).mode(0o600);
    options.open(path)
}

/// Writes a file that [`create`] opens.
///
/// # Errors
/// Fails if the file cannot be written.
pub fn write(path: &Path, contents: impl AsRef<[u8]>) -> io::Result<()> {
    create(path)?.write_all(contents.as_ref())
}
