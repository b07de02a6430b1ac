//! Divides the process's memory between the data tree and the buffers of replication.
//!
//! The data may grow to the soft limit. Every buffer whose size depends on a peer or a disk gets a
//! fixed share of the *reserve*, the memory above that limit. The shares add up to well under the
//! reserve; the rest is for buffers of constant size, requests in flight and the page cache.

use zkd_config::ThrottleConfig;
use zkd_replication::zab::FlowLimits;
use zkd_state::pipeline::admission::budget::ClientBudget;

use super::memory_limit::MemoryUse;
use super::{malloc_trim, memory_limit};

const MIB: u64 = 1 << 20;
/// The default reserve of a small container, where 10 % would not hold the constant buffers.
const SMALL_CONTAINER_RESERVE: u64 = 32 * MIB;
/// The shares are never computed from less, or an ordinary burst of writes would be slowed down.
const RESERVE_MIN: u64 = 16 * MIB;
/// Below this reserve, free memory that the allocator holds could exhaust it.
const LOW_RESERVE_THRESHOLD: u64 = 512 * MIB;
/// Approximate memory use of one connection, with its session and its small, uncharged buffers.
pub(super) const BYTES_PER_CONNECTION: u64 = 8 << 10;
/// Memory that TLS adds to a connection while it transfers large messages: its session state, and
/// whole records. A client that waits for the budget has these too, so they cannot be part of it.
const BYTES_PER_TLS_SESSION: u64 = 56 << 10;

/// Memory limits of this process, in bytes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct MemoryBudget {
    /// `memorySoftLimitBytes`, or its default if that is unset or 0.
    pub(crate) soft_limit: u64,
    pub(super) reserve_above_soft_limit: u64,
    /// The limit that the system sets.
    pub(super) available: u64,
    configured: Option<u64>,
}

impl MemoryBudget {
    /// Returns the budget for this configuration and the limits that the process has now.
    pub(crate) fn from_config(load: &ThrottleConfig) -> Self {
        Self::new(memory_limit::process_limit(), load.memory_soft_limit_bytes)
    }

    pub(crate) fn new(available: u64, configured: Option<u64>) -> Self {
        let default_reserve = (available / 10).max(SMALL_CONTAINER_RESERVE.min(available / 4));
        let soft_limit = configured.filter(|&bytes| bytes != 0);
        let soft_limit = soft_limit.unwrap_or(available - default_reserve);
        let reserve = available.saturating_sub(soft_limit).min(soft_limit / 3);
        Self {
            soft_limit,
            reserve_above_soft_limit: reserve.max(RESERVE_MIN),
            available,
            configured,
        }
    }

    /// Returns the budget for the limits that the process has now, which an operator may change.
    pub(super) fn refreshed(self) -> Self {
        Self::new(memory_limit::process_limit(), self.configured)
    }

    /// Returns the default quota for watches, which is also the clients' budget until the data is
    /// measured, and the most that a single message may take in excess of a smaller budget.
    pub(crate) fn default_client_memory_max(self) -> u64 {
        self.available / 4
    }

    /// Returns the soft limit as a Prometheus gauge, or nothing if it is turned off.
    pub(crate) fn format_metric(self) -> String {
        if self.configured == Some(0) {
            return String::new();
        }
        let help = "Memory use above which creates are rejected";
        format_gauge("zkd_memory_soft_limit_bytes", help, self.soft_limit)
    }

    /// Returns the bytes to compare with the soft limit.
    ///
    /// A resource limit counts stacks and buffers that are mapped but not resident, which can
    /// exceed the reserve. The result therefore reaches the soft limit at the latest when only the
    /// reserve can still be allocated.
    pub(super) fn used_bytes(self, usage: MemoryUse) -> u64 {
        let Some(data_limit) = usage.data_limit() else {
            return usage.resident;
        };
        let unmapped = data_limit.saturating_sub(usage.data);
        let missing = self.reserve_above_soft_limit.saturating_sub(unmapped);
        let allocatable = unmapped + malloc_trim::reusable_bytes(missing);

        let limit = self
            .soft_limit
            .saturating_add(self.reserve_above_soft_limit);
        usage.resident.max(limit.saturating_sub(allocatable))
    }

    /// Returns true if the process uses less than `limit` bytes, or cannot be measured.
    fn uses_less_than(self, limit: u64) -> bool {
        MemoryUse::measure().is_none_or(|usage| self.used_bytes(usage) < limit)
    }

    /// Returns the limits of replication in an ensemble of `members` servers. A learner that is
    /// behind costs its window twice: in its send queue, and as a chunk of the transaction log.
    pub(crate) fn flow_limits(self, members: usize) -> FlowLimits {
        let link_window = self.reserve_divided_by(8) / members.max(1);
        FlowLimits {
            link_window: link_window.clamp(256 << 10, 16 << 20),
            unsettled_max: self.reserve_divided_by(8),
            held_diff_max: self.reserve_divided_by(8),
        }
    }

    /// Bytes received on one link that may wait for the event loop.
    pub(crate) fn link_input_max(self) -> usize {
        self.reserve_divided_by(16).min(16 << 20)
    }

    /// Bytes of transactions that may wait for the disk before a learner stops reading.
    ///
    /// This is twice what the leader may propose ahead of its quorum. While all disks are stalled,
    /// a learner therefore still reads the responses that its reconnecting clients wait for.
    pub(crate) fn disk_backlog_max(self) -> usize {
        self.reserve_divided_by(4)
    }

    /// Returns whether the process is below the soft limit.
    pub(crate) fn is_below_soft_limit(self) -> bool {
        let current = self.refreshed();
        current.uses_less_than(current.soft_limit)
    }

    /// Returns whether a tree that is being loaded may grow further. The margin lets an empty
    /// server load a tree that another server filled up to the same soft limit.
    pub(crate) fn has_room_to_load_tree(self) -> bool {
        let margin = self.reserve_above_soft_limit / 4;
        self.uses_less_than(self.soft_limit.saturating_add(margin))
    }

    /// Returns whether a second copy of the current tree would stay below the soft limit.
    pub(crate) fn fits_second_tree(self) -> bool {
        let current = self.refreshed();
        current.uses_less_than(current.soft_limit / 2)
    }

    fn reserve_divided_by(self, divisor: u64) -> usize {
        usize::try_from(self.reserve_above_soft_limit / divisor).unwrap_or(usize::MAX)
    }
}

/// Configures the allocator for the memory limits of this process.
///
/// Call it before the first thread is started. A thread that allocates earlier gets an arena of its
/// own, which takes 64 MiB of `ulimit -v` for the life of the process.
pub fn configure_allocator(load: &ThrottleConfig) {
    let reserve = MemoryBudget::from_config(load).reserve_above_soft_limit;
    let counts_mappings = memory_limit::resource_limit().is_some();
    if counts_mappings || reserve < LOW_RESERVE_THRESHOLD {
        malloc_trim::limit_fragmentation(counts_mappings);
    }
}

fn format_gauge(name: &str, help: &str, value: u64) -> String {
    format!("# HELP {name} {help}\n# TYPE {name} gauge\n{name} {value}\n")
}

/// Returns the state of the clients' budget as Prometheus gauges.
pub(crate) fn format_client_metrics(budget: &ClientBudget) -> String {
    let gauges = [
        (
            "limit_bytes",
            "Budget for the buffers of all clients",
            budget.limit(),
        ),
        (
            "used_bytes",
            "Buffered requests, responses and watch events",
            budget.total(),
        ),
        (
            "waiters",
            "Requests and responses that wait for memory",
            budget.waiter_count(),
        ),
    ];
    let format = |(name, help, value): (&str, &str, usize)| {
        format_gauge(&format!("zkd_client_memory_{name}"), help, value as u64)
    };
    gauges.map(format).concat()
}

/// Returns the default budget for client buffers: half of what `state` bytes of znodes and watches,
/// and the connections, leave free of `heap` bytes. The other half holds the transactions that the
/// requests become, and the unused capacity of buffers. `tls` of the `connections` use TLS.
pub(super) fn default_client_budget(heap: u64, state: u64, connections: u64, tls: u64) -> u64 {
    let clients = connections * BYTES_PER_CONNECTION + tls * BYTES_PER_TLS_SESSION;
    let free = heap.saturating_sub(state + clients);
    free.max(RESERVE_MIN) / 2
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn clients_get_half_of_the_free_memory_and_watches_a_quarter_of_all() {
        let budget = MemoryBudget::new(256 * MIB, None);
        let budgets =
            [0, 100, 238, 250].map(|mib| default_client_budget(256 * MIB, mib * MIB, 0, 0));
        assert_eq!(budgets, [128, 78, 9, 8].map(|mib| mib * MIB));
        assert_eq!(default_client_budget(256 * MIB, 0, 2048, 0), 120 * MIB);
        assert_eq!(default_client_budget(256 * MIB, 0, 2048, 2048), 64 * MIB);
        assert_eq!(budget.default_client_memory_max(), 64 * MIB);
    }

    #[test]
    fn the_reserve_follows_the_available_memory_and_the_configured_limit() {
        for (available, configured, soft_limit, reserve) in [
            (64, None, 48, 16),
            (128, None, 96, 32),
            (128, Some(0), 96, 32),
            (1000, None, 900, 100),
            (1000, Some(300), 300, 100),
            (1000, Some(950), 950, 50),
            (1000, Some(2000), 2000, 16),
        ] {
            let budget = MemoryBudget::new(available * MIB, configured.map(|mib| mib * MIB));
            let found = (
                budget.soft_limit / MIB,
                budget.reserve_above_soft_limit / MIB,
            );
            assert_eq!(found, (soft_limit, reserve), "{available} {configured:?}");
            // The leader exceeds its limit by at most one write.
            let uncommitted_max = budget.flow_limits(3).unsettled_max + (1 << 20);
            assert!(budget.disk_backlog_max() > uncommitted_max);
        }
    }
}
