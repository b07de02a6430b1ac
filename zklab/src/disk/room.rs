//! Checks the free space for lab data on tmpfs.
//!
//! By default, a container has a 64 MB `/dev/shm`, which all of its processes share.

use std::path::Path;

use nix::sys::statvfs::statvfs;

use crate::failure::Failure;

/// Bytes that a server needs to start: its configuration, its server log and the first page of its
/// data.
const FIRST: u64 = 64 << 10;
/// Free bytes below which a lab would soon fill the file system.
const SHORT: u64 = 32 << 20;

/// Returns the free bytes on the file system of `path`, or of its nearest existing ancestor.
#[must_use]
pub fn free(path: &Path) -> Option<u64> {
    let there = path.ancestors().find(|path| path.exists())?;
    let room = statvfs(there).ok()?;
    Some(room.blocks_available() * room.fragment_size())
}

/// Checks that `path` has enough free space to start this many servers.
///
/// # Errors
/// Fails if there is too little free space.
pub fn check(path: &Path, servers: u8) -> Result<(), Failure> {
    match free(path) {
        Some(free) if free < FIRST * u64::from(servers) => Err(full(path, free)),
        _ => Ok(()),
    }
}

/// Checks that `path` has enough free space to run a lab for a while, and returns the free bytes.
///
/// # Errors
/// Fails if there is too little free space.
pub fn is_enough(path: &Path) -> Result<u64, Failure> {
    match free(path) {
        Some(free) if free < SHORT => Err(full(path, free)),
        free => Ok(free.unwrap_or(0)),
    }
}

fn full(path: &Path, free: u64) -> Failure {
    let place = path.ancestors().find(|path| path.exists()).unwrap_or(path);
    Failure::environment(format!(
        "only {} KiB are free in {}, where labs store their data",
        free >> 10,
        place.display()
    ))
    .hint("use `--data disk`, or enlarge /dev/shm (docker run --shm-size)")
}
