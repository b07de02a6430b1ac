//! Returns free heap memory to the system, for example after many clients have disconnected.
//!
//! glibc keeps freed memory that lies below a live allocation: 45 MiB after 10,000 sessions.
//! `malloc_trim` briefly blocks other threads' allocations, so it is called only when it is likely
//! to free much.

use std::sync::Arc;
use std::time::Duration;

use zkd_state::pipeline::ZkServer;

use super::memory_budget::{BYTES_PER_CONNECTION, MemoryBudget};
use super::memory_limit::MemoryUse;

const CHECK_INTERVAL: Duration = Duration::from_secs(2);
/// Minimum growth, in bytes, that justifies a trim.
const GROWTH_BEFORE_TRIM_BYTES: u64 = 4 << 20;
/// Memory that one session pins until it ends, because its allocation lies between connection
/// buffers.
const PINNED_BYTES_PER_SESSION: u64 = 2 << 10;

/// Spawns a task that trims the heap when memory use grows beyond what the tree and the clients
/// account for.
pub(crate) fn spawn_trimmer(server: Arc<ZkServer>) {
    tokio::spawn(async move {
        let budget = MemoryBudget::from_config(&server.options().load);
        let mut trim_again = false;
        let unexplained = || {
            let tree = server.tree().read();
            let tree_bytes = tree.memory().allocated;
            let sessions = tree.sessions().len() as u64;
            drop(tree);
            let needed = tree_bytes
                + server.stats().connections * BYTES_PER_CONNECTION
                + sessions * PINNED_BYTES_PER_SESSION
                + server.budget().total() as u64
                + server.watches().lock().memory_bytes() as u64;
            MemoryUse::measure().map_or(0, |usage| usage.resident.saturating_sub(needed))
        };

        // The minimum since the last trim of the memory that nothing accounts for.
        let mut baseline = unexplained();
        loop {
            tokio::time::sleep(CHECK_INTERVAL).await;
            let current = unexplained();
            baseline = baseline.min(current);
            let is_significant = current > baseline + GROWTH_BEFORE_TRIM_BYTES;
            let has_grown = is_significant
                && (current > baseline + baseline / 4 || !budget.is_below_soft_limit());

            // Trim once more at the next check, because the memory may still have been in use.
            if std::mem::replace(&mut trim_again, has_grown) || has_grown {
                let _ = tokio::task::spawn_blocking(trim).await;
                baseline = unexplained();
            }
        }
    });
}

/// Returns the allocator's free pages to the system.
#[cfg(target_env = "gnu")]
#[expect(unsafe_code, reason = "only the C library provides this call")]
pub(crate) fn trim() {
    // SAFETY: the call takes no pointer, locks what it touches, and releases only free memory.
    unsafe { nix::libc::malloc_trim(0) };
}

/// Returns how many of `wanted` bytes can be allocated in large blocks without mapping more memory.
///
/// A trim leaves the free memory below a live allocation mapped, and no statistic shows how
/// fragmented it is. This function therefore allocates blocks, without touching them.
pub(super) fn reusable_bytes(wanted: u64) -> u64 {
    const BLOCK_BYTES: u64 = 1 << 20;
    let mapped = || MemoryUse::measure().map(|usage| usage.data);

    let mut blocks = Vec::new();
    while blocks.len() as u64 * BLOCK_BYTES <= wanted && wanted > 0 {
        let before = mapped();
        let mut block = Vec::<u8>::new();
        if block.try_reserve_exact(BLOCK_BYTES as usize).is_err() {
            break;
        }
        let block = std::hint::black_box(block);
        if before.is_none() || mapped() != before {
            break;
        }
        blocks.push(block);
    }
    blocks.len() as u64 * BLOCK_BYTES
}

/// Trades some speed for less free memory held by the allocator.
///
/// - All threads that start later share one arena. Otherwise a tree that one thread loaded and
///   another overwrites would occupy its memory twice.
/// - Large blocks always get their own mapping. Otherwise the 1 MiB buffers of a log replay leave
///   holes between large znodes that no later znode fits into.
/// - If a limit `counts_mappings`, so does each chunk of the tree. Deleting znodes of one size then
///   makes room for those of any other.
#[cfg(target_env = "gnu")]
#[expect(unsafe_code, reason = "only the C library has this call")]
pub(crate) fn limit_fragmentation(counts_mappings: bool) {
    use nix::libc::{M_ARENA_MAX, M_MMAP_THRESHOLD, M_TRIM_THRESHOLD, mallopt};
    let large_block_kib = if counts_mappings { 256 } else { 512 };
    for (parameter, value) in [
        (M_ARENA_MAX, 1),
        (M_MMAP_THRESHOLD, large_block_kib << 10),
        // Setting the previous one stops glibc from raising this one from 128 KiB by itself.
        (M_TRIM_THRESHOLD, 2 << 20),
    ] {
        // SAFETY: the call takes no pointer, and sets a parameter under the allocator's own lock.
        unsafe { mallopt(parameter, value) };
    }
}

/// Other C libraries return memory by themselves.
#[cfg(not(target_env = "gnu"))]
pub(crate) fn trim() {}

/// Other C libraries have no such parameters.
#[cfg(not(target_env = "gnu"))]
pub(crate) fn limit_fragmentation(_counts_mappings: bool) {}
