//! Room for data in memory.
//!
//! Containers have a `/dev/shm` of 64 MB by default, shared with everything else in them.

use std::path::Path;

use nix::sys::statvfs::statvfs;

use crate::failure::Failure;

/// What a server needs to begin: its configuration, its log of messages and the first page of its data.
const FIRST: u64 = 64 << 10;
/// With less than this for all of them a lab fills it soon.
const SHORT: u64 = 32 << 20;

/// Bytes that are free below a path, or where it would be made.
#[must_use]
pub fn free(path: &Path) -> Option<u64> {
    let there = path.ancestors().find(|path| path.exists())?;
    let room = statvfs(there).ok()?;
    Some(room.blocks_available() * room.fragment_size())
}

/// Whether so many servers can begin there.
///
/// # Errors
/// If not.
pub fn check(path: &Path, servers: u8) -> Result<(), Failure> {
    match free(path) {
        Some(free) if free < FIRST * u64::from(servers) => Err(full(path, free)),
        _ => Ok(()),
    }
}

/// Whether a lab can work there for a while; how much there is.
///
/// # Errors
/// If not.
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
