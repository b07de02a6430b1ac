//! Rejects creates before the process runs out of memory (`memorySoftLimitBytes`).
//!
//! After an OOM kill, a server reloads the same tree and is killed again, as are the other servers
//! of its ensemble. A server that still accepts deletes lets the operator recover.

use std::fs;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::{Duration, Instant};

use nix::unistd::{SysconfVar, sysconf};
use zkd_proto::log;
use zkd_state::pipeline::ZkServer;

use super::memory_budget::{MemoryBudget, default_client_budget};
use super::memory_limit::heap_limit;

/// Bounds of the interval between two checks.
const INTERVAL_MIN: Duration = Duration::from_millis(10);
const INTERVAL_MAX: Duration = Duration::from_secs(1);
/// Interval between checks while creates are rejected.
const INTERVAL_OVER_LIMIT: Duration = Duration::from_millis(50);
/// Interval at which the limits of the process and its cgroups are read again.
const REFRESH_INTERVAL: Duration = Duration::from_secs(2);
/// Assumed maximum growth in bytes per ms. The next check comes before that could reach the limit.
const GROWTH_PER_MS_MAX: u64 = 1 << 20;

/// Spawns a task that compares the process's memory use with the soft limit, which starts as
/// `limit` and follows the system's limits. With `sizes_client_budget`, the clients' budget follows
/// the memory that the data and the connections leave free.
pub(crate) fn spawn_monitor(server: Arc<ZkServer>, limit: u64, sizes_client_budget: bool) {
    let mut budget = MemoryBudget::from_config(&server.options().load);
    if let Some(bytes) = private_rss_bytes() {
        set_client_ceiling(&server, budget, bytes);
    }

    tokio::spawn(async move {
        let mut limit = SoftLimit::new(limit);
        let mut refreshed_at = Instant::now();
        let mut pause = INTERVAL_MIN;
        loop {
            tokio::time::sleep(pause).await;
            let Some(bytes) = private_rss_bytes() else {
                // The process may be out of file descriptors for a moment.
                pause = INTERVAL_MAX;
                continue;
            };

            if refreshed_at.elapsed() >= REFRESH_INTERVAL {
                let before = budget;
                budget = budget.refreshed();
                refreshed_at = Instant::now();
                if sizes_client_budget && budget != before {
                    let bytes = usize::try_from(budget.default_client_memory_max());
                    server.set_client_memory_max(bytes.unwrap_or(usize::MAX));
                }
            }
            if limit.limit != budget.soft_limit {
                limit = SoftLimit::new(budget.soft_limit);
                log::info!(
                    "the memory limit has changed; memorySoftLimitBytes is now {}",
                    limit.limit
                );
            }

            let tree = server.tree().read();
            let data = tree.memory().used + tree.acl_memory_bytes();
            drop(tree);
            if sizes_client_budget {
                let watches = server.watches().lock().memory_bytes() as u64;
                let heap = heap_limit(budget.available);
                let connections = server.stats().connections;
                let tls = server.budget().tls_connections.load(Ordering::Relaxed) as u64;
                let bytes = default_client_budget(heap, data + watches, connections, tls);
                server
                    .budget()
                    .set_limit(usize::try_from(bytes).unwrap_or(usize::MAX));
            }
            set_client_ceiling(&server, budget, bytes);

            let is_full = limit.update_and_check_limit(bytes, data);
            pause = limit.next_check_delay(bytes);
            if is_full != server.is_over_memory_limit() {
                server.set_over_memory_limit(is_full);
                log_limit_crossing(is_full, bytes, limit.limit);
            }
        }
    });
}

fn set_client_ceiling(server: &ZkServer, budget: MemoryBudget, resident_bytes: u64) {
    let free = heap_limit(budget.available).saturating_sub(resident_bytes);
    let max = budget.default_client_memory_max();
    server.budget().set_ceiling(free as usize, max as usize);
}

fn log_limit_crossing(is_full: bool, bytes: u64, limit: u64) {
    if is_full {
        log::error!(
            bytes,
            limit,
            "this process has reached memorySoftLimitBytes: while it leads or runs standalone, \
             creates and writes that grow a znode beyond 1 KiB are rejected (-125, QuotaExceeded) \
             until enough data is deleted"
        );
    } else {
        log::warn!(
            bytes,
            limit,
            "memory is available again (memorySoftLimitBytes); accepting creates"
        );
    }
}

/// Returns the process's resident memory in bytes, excluding file-backed pages.
pub(crate) fn private_rss_bytes() -> Option<u64> {
    let page = sysconf(SysconfVar::PAGE_SIZE).ok().flatten();
    let statm = fs::read_to_string("/proc/self/statm").ok()?;
    Some(private_pages(&statm)? * page.map_or(4096, i64::unsigned_abs))
}

/// Parses `/proc/self/statm`, and returns the resident pages that are not file-backed.
fn private_pages(statm: &str) -> Option<u64> {
    let mut fields = statm
        .split(' ')
        .skip(1)
        .map(|field| field.parse::<u64>().ok());
    let (resident, shared) = (fields.next()??, fields.next()??);
    Some(resident.saturating_sub(shared))
}

#[derive(Debug)]
struct SoftLimit {
    limit: u64,
    /// Bytes that the tree's contents took when the limit was reached.
    tree_bytes_at_limit: Option<u64>,
    is_over_limit: bool,
}

impl SoftLimit {
    fn new(limit: u64) -> Self {
        Self {
            limit,
            tree_bytes_at_limit: None,
            is_over_limit: false,
        }
    }

    /// Returns the time until the next check of a process that has `bytes`.
    fn next_check_delay(&self, bytes: u64) -> Duration {
        if self.is_over_limit {
            return INTERVAL_OVER_LIMIT;
        }
        let ms = self.limit.saturating_sub(bytes) / GROWTH_PER_MS_MAX;
        Duration::from_millis(ms).clamp(INTERVAL_MIN, INTERVAL_MAX)
    }

    /// Updates and returns whether creates must be rejected. Buffers may keep the process above the
    /// limit, so it also suffices that the tree's `data` has shrunk by 1/16. With less, every delete
    /// would let one create through.
    fn update_and_check_limit(&mut self, bytes: u64, data: u64) -> bool {
        if bytes < self.limit {
            self.tree_bytes_at_limit = None;
            self.is_over_limit = false;
            return false;
        }
        let data_at_limit = *self.tree_bytes_at_limit.get_or_insert(data);
        let threshold = if self.is_over_limit {
            data_at_limit - data_at_limit / 16
        } else {
            data_at_limit
        };
        self.is_over_limit = data >= threshold;
        self.is_over_limit
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn space_freed_by_deletes_can_be_reused() {
        let mut limit = SoftLimit::new(1000);
        for (bytes, data, is_full) in [
            (900, 300, false),
            (1000, 320, true),
            (1000, 310, true),
            (1000, 299, false),
            (1010, 319, false),
            (1010, 320, true),
            (990, 320, false),
            (1000, 400, true),
        ] {
            assert_eq!(
                limit.update_and_check_limit(bytes, data),
                is_full,
                "{bytes} {data}"
            );
        }
    }

    #[test]
    fn memory_is_checked_before_a_fast_client_can_reach_the_limit() {
        let limit = SoftLimit::new(2000 << 20);
        let intervals = [0, 1950, 2100].map(|mib| limit.next_check_delay(mib << 20).as_millis());
        assert_eq!(intervals, [1000, 50, 10]);
    }

    #[test]
    fn file_backed_pages_are_not_counted() {
        assert_eq!(private_pages("1000 300 100 9 0 80 0\n"), Some(200));
        assert_eq!(private_pages(""), None);
    }
}
