//! Checks the free space for lab data on tmpfs.
//!
//! By default, a container has a 64 MB `/dev/shm`, which all of its processes share.

use std::path::Path;

use nix::sys::statvfs::statvfs;
use nix::unistd::{AccessFlags, access};
use zklab_base::error::LabError;

/// Bytes that a server needs to start: its configuration, its server log and the first page of its
/// data.
const STARTUP_BYTES_PER_SERVER: u64 = 64 << 10;
/// Free bytes below which a lab would soon fill the file system.
const LOW_SPACE_BYTES: u64 = 32 << 20;

/// Returns the free bytes on the file system of `path`, or of its nearest existing ancestor.
#[must_use]
pub fn free_bytes(path: &Path) -> Option<u64> {
    let existing = path.ancestors().find(|path| path.exists())?;
    let stats = statvfs(existing).ok()?;
    Some(stats.blocks_available() * stats.fragment_size())
}

/// Returns the number of bytes that this user can store in a directory.
pub(crate) fn writable_bytes(dir: &Path) -> u64 {
    access(dir, AccessFlags::W_OK)
        .ok()
        .and_then(|()| free_bytes(dir))
        .unwrap_or(0)
}

/// Checks that `path` has enough free space to start this many servers.
///
/// # Errors
/// Fails if there is too little free space.
pub(crate) fn check_space_to_start(path: &Path, servers: u8) -> Result<(), LabError> {
    match free_bytes(path) {
        Some(free) if free < STARTUP_BYTES_PER_SERVER * u64::from(servers) => {
            Err(no_space_error(path, free))
        }
        _ => Ok(()),
    }
}

/// Checks that `path` has enough free space to run a lab for a while, and returns the free bytes.
///
/// # Errors
/// Fails if there is too little free space.
pub fn check_headroom(path: &Path) -> Result<u64, LabError> {
    match free_bytes(path) {
        Some(free) if free < LOW_SPACE_BYTES => Err(no_space_error(path, free)),
        free => Ok(free.unwrap_or(0)),
    }
}

fn no_space_error(path: &Path, free: u64) -> LabError {
    let dir = path.ancestors().find(|path| path.exists()).unwrap_or(path);
    LabError::environment(format!(
        "only {} KiB are free in {}, where labs store their data",
        free >> 10,
        dir.display()
    ))
    .hint("use `--data disk`, or enlarge /dev/shm (docker run --shm-size)")
}
