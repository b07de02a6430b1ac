//! Ends a tool with an error, instead of an abort, if its input needs more memory than it may have.
//!
//! A small compressed snapshot can hold any amount of data, and a valid one can need all memory of
//! the host. No fixed limit tells the two apart, so the limit is that of the process.

#![expect(unsafe_code, reason = "the trait of allocators is unsafe")]

use std::alloc::{GlobalAlloc, Layout, System};
use std::sync::OnceLock;

use zkd::error::ExitStatus;
use zkd_runtime::status::ProcessStatus;

/// The error to print, which cannot be formatted once memory has run out.
static MESSAGE: OnceLock<String> = OnceLock::new();

#[global_allocator]
static ALLOCATOR: ReportingAllocator = ReportingAllocator;

/// Makes every failed allocation from now on end the process with an error.
pub(crate) fn report_as_error() {
    MESSAGE.get_or_init(|| {
        format!(
            "error: out of memory: the input needs more than the {} MiB that this process may \
             use; check that the file is intact, or raise the limit\n",
            ProcessStatus::memory_limit_bytes() >> 20
        )
    });
}

/// The system's allocator, with a check for failures.
struct ReportingAllocator;

#[inline]
fn checked(block: *mut u8) -> *mut u8 {
    if block.is_null() {
        exit_if_reporting();
    }
    block
}

#[cold]
fn exit_if_reporting() {
    if let Some(message) = MESSAGE.get() {
        let _ = nix::unistd::write(std::io::stderr(), message.as_bytes());
        // SAFETY: `_exit` has no preconditions. Unlike `exit`, it runs nothing that may allocate.
        unsafe { nix::libc::_exit(ExitStatus::Failure.code().into()) }
    }
}

// SAFETY: `System` does all the work.
unsafe impl GlobalAlloc for ReportingAllocator {
    #[inline]
    unsafe fn alloc(&self, layout: Layout) -> *mut u8 {
        // SAFETY: the caller meets the same conditions.
        checked(unsafe { System.alloc(layout) })
    }

    #[inline]
    unsafe fn alloc_zeroed(&self, layout: Layout) -> *mut u8 {
        // SAFETY: the caller meets the same conditions.
        checked(unsafe { System.alloc_zeroed(layout) })
    }

    #[inline]
    unsafe fn dealloc(&self, block: *mut u8, layout: Layout) {
        // SAFETY: the caller meets the same conditions.
        unsafe { System.dealloc(block, layout) }
    }

    #[inline]
    unsafe fn realloc(&self, block: *mut u8, layout: Layout, size: usize) -> *mut u8 {
        // SAFETY: the caller meets the same conditions.
        checked(unsafe { System.realloc(block, layout, size) })
    }
}
