//! Rejects creates before the process runs out of memory (`memorySoftLimitBytes`).
//!
//! After an OOM kill, a server reloads the same tree and is killed again, as are the other servers
//! of its ensemble. A server that still accepts deletes lets the operator recover.
//!
//! Writes trigger checks by their size, so the limit holds at any rate. A timer covers the memory
//! that grows without writes.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::{Duration, Instant};

use parking_lot::Mutex;
use zkd_proto::log;
use zkd_state::pipeline::ZkServer;

use super::memory_budget::{MemoryBudget, default_client_budget};
use super::memory_limit::{MemoryUse, heap_limit};

/// Bounds of the interval between two checks.
const INTERVAL_MIN: Duration = Duration::from_millis(10);
const INTERVAL_MAX: Duration = Duration::from_secs(1);
/// Interval between checks while creates are rejected.
const INTERVAL_OVER_LIMIT: Duration = Duration::from_millis(50);
/// Interval at which the limits of the process and its cgroups are read again.
const REFRESH_INTERVAL: Duration = Duration::from_secs(2);
/// Assumed maximum growth in bytes per ms. The next check comes before that could reach the limit.
const GROWTH_PER_MS_MAX: u64 = 1 << 20;
/// Ratio of the memory that is left to the bytes of transactions between two checks. An empty znode
/// or an ACL takes about 10 times its encoded size.
const MEMORY_PER_TXN_BYTE_MAX: u64 = 32;

/// Comparison of the process's memory use with the soft limit, which follows the system's limits.
pub(crate) struct MemoryMonitor {
    server: Arc<ZkServer>,
    budget: MemoryBudget,
    refreshed_at: Instant,
    limit: SoftLimit,
    /// Whether the clients' budget follows the memory that the data and the connections leave free.
    sizes_client_budget: bool,
    txn_bytes_until_check: u64,
}

impl MemoryMonitor {
    /// Creates a monitor, and spawns the task for its periodic checks.
    pub(crate) fn spawn(server: Arc<ZkServer>, sizes_client_budget: bool) -> Arc<Mutex<Self>> {
        let budget = MemoryBudget::from_config(&server.options().load);
        let mut monitor = Self {
            server,
            budget,
            refreshed_at: Instant::now(),
            limit: SoftLimit::new(budget.soft_limit),
            sizes_client_budget,
            txn_bytes_until_check: 0,
        };
        monitor.check();

        let monitor = Arc::new(Mutex::new(monitor));
        let periodic = Arc::clone(&monitor);
        tokio::spawn(async move {
            let mut pause = INTERVAL_MIN;
            loop {
                tokio::time::sleep(pause).await;
                pause = periodic.lock().check();
            }
        });
        monitor
    }

    /// Counts new transactions, and checks the memory before further ones could exhaust it.
    pub(crate) fn record_txns(&mut self, bytes: u64) {
        self.txn_bytes_until_check = self.txn_bytes_until_check.saturating_sub(bytes);
        if self.txn_bytes_until_check == 0 {
            self.check();
        }
    }

    /// Updates the server's limits, and returns the time until the next periodic check.
    fn check(&mut self) -> Duration {
        let Some(usage) = MemoryUse::measure() else {
            return INTERVAL_MAX;
        };
        if self.refreshed_at.elapsed() >= REFRESH_INTERVAL {
            self.refresh_budget();
        }

        let tree = self.server.tree().read();
        let data = tree.memory().used + tree.acl_memory_bytes();
        drop(tree);
        self.update_client_budget(usage, data);

        let bytes = self.budget.used_bytes(usage);
        let is_full = self.limit.update_and_check_limit(bytes, data);
        if is_full != self.server.is_over_memory_limit() {
            self.server.set_over_memory_limit(is_full);
            log_limit_crossing(is_full, bytes, self.limit.limit);
        }

        let headroom = self.limit.limit.saturating_sub(bytes);
        let left = headroom.max(self.budget.reserve_above_soft_limit);
        self.txn_bytes_until_check = left / MEMORY_PER_TXN_BYTE_MAX;
        self.limit.next_check_delay(bytes)
    }

    /// Follows the limits of the process and its cgroups, which an operator may change.
    fn refresh_budget(&mut self) {
        let before = self.budget;
        self.budget = before.refreshed();
        self.refreshed_at = Instant::now();

        if self.sizes_client_budget && self.budget != before {
            let bytes = usize::try_from(self.budget.default_client_memory_max());
            self.server
                .set_client_memory_max(bytes.unwrap_or(usize::MAX));
        }
        if self.limit.limit != self.budget.soft_limit {
            self.limit = SoftLimit::new(self.budget.soft_limit);
            log::info!(
                "the memory limit has changed; memorySoftLimitBytes is now {}",
                self.limit.limit
            );
        }
    }

    /// Gives the clients their share of the memory that `data` bytes of znodes leave free.
    fn update_client_budget(&self, usage: MemoryUse, data: u64) {
        let clients = self.server.budget();
        let heap = heap_limit(self.budget.available, usage);
        if self.sizes_client_budget {
            let watches = self.server.watches().lock().memory_bytes() as u64;
            let connections = self.server.stats().connections;
            let tls = clients.tls_connections.load(Ordering::Relaxed) as u64;
            let bytes = default_client_budget(heap, data + watches, connections, tls);
            clients.set_limit(usize::try_from(bytes).unwrap_or(usize::MAX));
        }

        let free = heap.saturating_sub(usage.resident);
        let max = self.budget.default_client_memory_max();
        clients.set_ceiling(free as usize, max as usize);
    }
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
}
