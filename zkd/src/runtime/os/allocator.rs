//! Reuses the small blocks that the driver's thread frees, so that a steady stream of writes calls
//! `malloc` far less often.
//!
//! A write needs several such blocks for its path and identities, and a batch frees thousands at
//! once, whereas glibc's thread cache holds 7 of each size. mimalloc handles that well, but needed
//! 28 % more memory.

#![expect(unsafe_code, reason = "an allocator handles raw memory")]

use std::alloc::{GlobalAlloc, Layout, System};
use std::cell::Cell;
use std::ptr;

/// Number of size classes. Class `n` has blocks of `16 * n + 8` bytes, which are the sizes to which
/// glibc rounds up anyway.
const CLASSES: usize = 17;
const BLOCK_ALIGN: usize = 8;
/// Maximum bytes in the free lists of one thread.
const KEPT_BYTES_MAX: usize = 1 << 20;

/// Free blocks of one thread. Each block starts with a pointer to the next one of its class.
struct FreeLists {
    heads: [Cell<*mut u8>; CLASSES],
    /// Bytes that may still be added.
    capacity: Cell<usize>,
}

thread_local! {
    static FREE: FreeLists = const {
        FreeLists {
            heads: [const { Cell::new(ptr::null_mut()) }; CLASSES],
            capacity: Cell::new(0),
        }
    };
}

impl FreeLists {
    #[inline]
    fn pop(&self, class: usize) -> Option<*mut u8> {
        let block = Some(self.heads[class].get()).filter(|block| !block.is_null())?;
        // SAFETY: `dealloc` has written the pointer, and only this list refers to the block.
        self.heads[class].set(unsafe { block.cast::<*mut u8>().read() });
        self.capacity
            .update(|bytes| bytes + block_layout(class).size());
        Some(block)
    }
}

#[inline]
fn class_of(size: usize, align: usize) -> Option<usize> {
    Some((size + 7) / 16).filter(|&class| class < CLASSES && align <= BLOCK_ALIGN)
}

#[inline]
fn block_layout(class: usize) -> Layout {
    // SAFETY: the alignment is a power of two, and every class is small.
    unsafe { Layout::from_size_align_unchecked(16 * class + 8, BLOCK_ALIGN) }
}

/// Lets this thread keep free blocks. They would leak if it ended before the process.
pub(crate) fn keep_free_blocks() {
    release_free_blocks();
    FREE.with(|free| free.capacity.set(KEPT_BYTES_MAX));
}

/// Frees the blocks that this thread keeps, because each can keep a whole page resident.
pub(crate) fn release_free_blocks() {
    for class in 0..CLASSES {
        while let Some(block) = FREE.with(|free| free.pop(class)) {
            // SAFETY: every block of a class comes from `System`, with this layout.
            unsafe { System.dealloc(block, block_layout(class)) };
        }
    }
}

/// The system's allocator with free lists for small blocks.
#[derive(Debug)]
#[non_exhaustive]
pub struct RecyclingAllocator;

impl RecyclingAllocator {
    /// The value for `#[global_allocator]`.
    pub const GLOBAL: Self = Self;
}

// SAFETY: all memory comes from `System`. On every thread, a layout that has a class is allocated
// and freed as the class's layout, which is at least as large and as aligned.
unsafe impl GlobalAlloc for RecyclingAllocator {
    #[inline]
    unsafe fn alloc(&self, layout: Layout) -> *mut u8 {
        let class = class_of(layout.size(), layout.align());
        let kept = class.and_then(|class| FREE.with(|free| free.pop(class)));
        // SAFETY: neither layout is empty.
        kept.unwrap_or_else(|| unsafe { System.alloc(class.map_or(layout, block_layout)) })
    }

    #[inline]
    unsafe fn alloc_zeroed(&self, layout: Layout) -> *mut u8 {
        let class = class_of(layout.size(), layout.align());
        // SAFETY: neither layout is empty.
        unsafe { System.alloc_zeroed(class.map_or(layout, block_layout)) }
    }

    #[inline]
    unsafe fn dealloc(&self, block: *mut u8, layout: Layout) {
        let class = class_of(layout.size(), layout.align());
        let layout = class.map_or(layout, block_layout);
        FREE.with(
            |free| match (class, free.capacity.get().checked_sub(layout.size())) {
                (Some(class), Some(capacity)) => {
                    free.capacity.set(capacity);
                    // SAFETY: the caller has given up the block, which can hold an aligned pointer.
                    unsafe {
                        block
                            .cast::<*mut u8>()
                            .write(free.heads[class].replace(block))
                    };
                }
                // SAFETY: `System` has allocated the block with this layout.
                _ => unsafe { System.dealloc(block, layout) },
            },
        );
    }

    #[inline]
    unsafe fn realloc(&self, block: *mut u8, layout: Layout, size: usize) -> *mut u8 {
        // SAFETY: the caller guarantees that `block` has `layout`, and that `size` is valid with its
        // alignment. A block without a class is entirely managed by `System`.
        unsafe {
            let common = layout.size().min(size);
            if class_of(common, layout.align()).is_none() {
                return System.realloc(block, layout, size);
            }
            let new = self.alloc(Layout::from_size_align_unchecked(size, layout.align()));
            if !new.is_null() {
                ptr::copy_nonoverlapping(block, new, common);
                self.dealloc(block, layout);
            }
            new
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::prng::Prng;

    fn kept_bytes() -> usize {
        KEPT_BYTES_MAX - FREE.with(|free| free.capacity.get())
    }

    #[test]
    fn blocks_keep_their_contents_and_alignment_through_reuse() {
        keep_free_blocks();
        let (mut prng, mut live) = (Prng::new(1), Vec::<(*mut u8, Layout, u8)>::new());
        for fill in (0..=255).cycle().take(20_000) {
            let (size, mut align) = (prng.between(1, 400) as usize, 1 << prng.below(7));
            // SAFETY: each block is used within its layout, and only until it is freed.
            unsafe {
                let holds = |block: *mut u8, len, byte| (0..len).all(|at| *block.add(at) == byte);
                let block = if live.len() < 100 {
                    RecyclingAllocator.alloc(Layout::from_size_align(size, align).unwrap())
                } else {
                    let (old, layout, byte) = live.swap_remove(prng.below(100) as usize);
                    assert!(holds(old, layout.size(), byte));
                    if prng.one_in(2) {
                        RecyclingAllocator.dealloc(old, layout);
                        continue;
                    }
                    align = layout.align();
                    let block = RecyclingAllocator.realloc(old, layout, size);
                    assert!(holds(block, size.min(layout.size()), byte));
                    block
                };
                assert!(block.addr().is_multiple_of(align));
                block.write_bytes(fill, size);
                live.push((block, Layout::from_size_align(size, align).unwrap(), fill));
            }
        }
        assert!(kept_bytes() > 0);
    }

    #[test]
    fn kept_blocks_are_limited_reused_and_released() {
        keep_free_blocks();
        let layout = Layout::new::<[u8; 200]>();
        // SAFETY: each block is freed once, with its layout.
        unsafe {
            let blocks = Vec::from_iter((0..10_000).map(|_| RecyclingAllocator.alloc(layout)));
            (blocks.iter()).for_each(|block| RecyclingAllocator.dealloc(*block, layout));
            let kept = KEPT_BYTES_MAX / 200;
            assert_eq!(kept_bytes(), kept * 200);
            assert_eq!(RecyclingAllocator.alloc(layout), blocks[kept - 1]);
        }
        release_free_blocks();
        assert_eq!(kept_bytes(), 0);
    }
}
