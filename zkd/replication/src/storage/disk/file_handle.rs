//! Tells two files with the same inode number apart, on a file system without creation times.

use std::fs::File;
use std::os::fd::AsRawFd;

use nix::libc::{AT_EMPTY_PATH, SYS_name_to_handle_at, c_int, syscall};

/// Linux's `MAX_HANDLE_SZ`.
const HANDLE_BYTES_MAX: usize = 128;

/// Linux's `struct file_handle`, with space for the longest handle.
#[repr(C)]
struct FileHandle {
    length: u32,
    kind: c_int,
    bytes: [u8; HANDLE_BYTES_MAX],
}

/// Returns a checksum of the handle by which NFS would name `file`. A handle outlasts renames and
/// reboots, and contains a generation number that changes when an inode is reused. Returns `None`
/// if the file system has no handles.
#[expect(
    unsafe_code,
    reason = "neither the standard library nor nix has this call"
)]
pub(super) fn checksum(file: &File) -> Option<u32> {
    let mut handle = FileHandle {
        length: HANDLE_BYTES_MAX as u32,
        kind: 0,
        bytes: [0; HANDLE_BYTES_MAX],
    };
    let mut mount_id: c_int = 0;

    // SAFETY: The descriptor is open, the path is a C string, and both pointers are valid for
    // writes. `length` states the size of `bytes`, beyond which the kernel does not write.
    let result = unsafe {
        syscall(
            SYS_name_to_handle_at,
            file.as_raw_fd(),
            c"".as_ptr(),
            &raw mut handle,
            &raw mut mount_id,
            AT_EMPTY_PATH,
        )
    };

    let bytes = handle.bytes.get(..handle.length as usize)?;
    (result == 0).then(|| crc32fast::hash(bytes))
}
