//! The name of an allocator that earlier releases exported. zkd itself uses the system's.

#![expect(unsafe_code, reason = "the trait of allocators is unsafe")]

use std::alloc::{GlobalAlloc, Layout, System};

/// Allocator that passes every call to the system's.
#[derive(Debug)]
pub struct RecyclingAllocator;

impl RecyclingAllocator {
    /// The value for `#[global_allocator]`.
    pub const GLOBAL: Self = Self;
}

// SAFETY: `System` does all the work.
unsafe impl GlobalAlloc for RecyclingAllocator {
    unsafe fn alloc(&self, layout: Layout) -> *mut u8 {
        // SAFETY: the caller meets the same conditions.
        unsafe { System.alloc(layout) }
    }

    unsafe fn alloc_zeroed(&self, layout: Layout) -> *mut u8 {
        // SAFETY: the caller meets the same conditions.
        unsafe { System.alloc_zeroed(layout) }
    }

    unsafe fn dealloc(&self, block: *mut u8, layout: Layout) {
        // SAFETY: the caller meets the same conditions.
        unsafe { System.dealloc(block, layout) }
    }

    unsafe fn realloc(&self, block: *mut u8, layout: Layout, size: usize) -> *mut u8 {
        // SAFETY: the caller meets the same conditions.
        unsafe { System.realloc(block, layout, size) }
    }
}
