//! Measures the space of a volume that this process can use.
//!
//! ext4 reserves 5 % of its blocks for root by default, and does not report them as available.

use std::fs;
use std::os::unix::fs::MetadataExt;
use std::sync::LazyLock;

use nix::sys::stat::{major, minor};
use nix::sys::statvfs::statvfs;
use zkd_replication::storage::{Dir, Disk, RealDisk, VolumeSpace};

/// Maximum number of blocks that ext4 keeps for itself. It keeps at most 2 % of a volume.
const INTERNAL_BLOCKS_MAX: u64 = 4096;

/// The devices, as `MAJOR:MINOR`, whose reserved blocks this process may use.
static RESERVED_FOR_PROCESS: LazyLock<Vec<String>> = LazyLock::new(|| {
    // Root of a user namespace has no such right.
    let users = fs::read_to_string("/proc/self/uid_map").unwrap_or_default();
    let is_mapped_to_root = users.split_ascii_whitespace().eq(["0", "0", "4294967295"]);
    if !is_mapped_to_root || !nix::unistd::geteuid().is_root() {
        return Vec::new();
    }
    devices_reserved_for_root(&fs::read_to_string("/proc/self/mountinfo").unwrap_or_default())
});

/// Returns the space of the volume of `dir`, if its file system reports any.
pub(in crate::storage) fn usable_space(disk: &RealDisk, dir: Dir) -> Option<VolumeSpace> {
    let mut space = disk.space(dir)?;
    space.free = space
        .free
        .max(free_with_reserved_blocks(disk, dir).unwrap_or(0));
    Some(space)
}

fn free_with_reserved_blocks(disk: &RealDisk, dir: Dir) -> Option<u64> {
    if RESERVED_FOR_PROCESS.is_empty() {
        return None;
    }
    let path = disk.path(dir, "");
    let device = path.metadata().ok()?.dev();
    if !RESERVED_FOR_PROCESS.contains(&format!("{}:{}", major(device), minor(device))) {
        return None;
    }

    let volume = statvfs(&path).ok()?;
    // The reported size lacks the metadata, so this rounds the 2 % up.
    let internal = INTERNAL_BLOCKS_MAX.min(volume.blocks() / 40);
    Some(volume.blocks_free().saturating_sub(internal) * volume.fragment_size())
}

fn devices_reserved_for_root(mountinfo: &str) -> Vec<String> {
    let devices = mountinfo.lines().filter_map(|line| {
        let (mount, file_system) = line.split_once(" - ")?;
        let is_for_root = file_system.starts_with("ext4 ") && !file_system.contains("resuid=");
        mount.split(' ').nth(2).filter(|_| is_for_root)
    });
    devices.map(str::to_owned).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_ext4_reserves_blocks_for_root_and_only_by_default() {
        let mountinfo = "32 2 254:0 / / rw - ext4 /dev/vda rw,resuid=65534\n\
                         33 32 254:16 / /data rw shared:1 - ext4 /dev/vdb rw,discard\n\
                         34 32 0:40 / /logs rw - btrfs /dev/vdc rw\n";
        assert_eq!(devices_reserved_for_root(mountinfo), ["254:16"]);
    }
}
