//! Backpressure: enforces `globalOutstandingLimit` and tracks the memory of all client connections.
//!
//! Invariant: a connection without pending requests or output is always read. A blocked connection
//! is woken only by its own progress, so an idle one would stay blocked forever.
//!
//! # Memory
//!
//! Unread responses and events, requests in flight and partly received requests share one limit.
//! Above 50 % of it, the server stops reading from connections that have anything pending. Above
//! 100 %, [`ZkServer`](crate::pipeline::ZkServer) aborts the connections that use the most. Usage
//! is rounded down to multiples of [`ACCOUNTING_UNIT`], so small requests and responses need no
//! update of the shared byte counters.
//!
//! While large responses take more than 3/8 of that limit, a read that needs over 64 KiB of new
//! memory waits until clients have received some of them. Above the whole limit, so does a read
//! that needs 16 KiB. With the default limit, shared values first use memory that the process has
//! to spare, so that slow readers delay no other client while memory is free.
//!
//! # Fair shares
//!
//! At the limit, each busy connection gets an equal share of the outstanding requests. Without
//! shares, as in Apache ZooKeeper, the connection that is woken first after a commit takes all the
//! capacity every time, and the others get one request per round. With 256 clients of 64 writes
//! each, the p99 latency was 9 times the mean.
//!
//! A share is at least [`BATCH_REQUESTS`] small requests, if the server can complete that many soon.
//! Admitting them one at a time costs a wake-up and two system calls each, which halved the
//! throughput of such clients.

use std::sync::atomic::{AtomicUsize, Ordering};

use super::gauge::Gauge;
use super::throttle::ThrottledConnectionQueue;
use super::window::AdmissionWindow;
use crate::time::Instant;

/// Number of small requests that make an efficient batch for one connection.
pub(super) const BATCH_REQUESTS: usize = 16;
/// Maximum size in bytes of a small request. [`BATCH_REQUESTS`] of them take at most 64
/// KiB, whereas one large request may take 1 MiB.
const SMALL_REQUEST_MAX: usize = 4 << 10;

/// Granularity in bytes of memory accounting. A connection that uses less is not counted.
const ACCOUNTING_UNIT: usize = 16 << 10;
/// Total size in bytes of requests in flight above which each connection gets only its share. It is
/// enough to keep any disk busy, and bounds the copies in the leader and on its quorum links.
const FAIR_SHARE_THRESHOLD_BYTES: usize = 32 << 20;
/// Share of the memory limit, in eighths, above which no further large response is encoded.
const OUTPUT_EIGHTHS_MAX: usize = 3;
/// Size in bytes of ready responses that a connection gets even if others have used up the limit.
const READY_BYTES_MIN: usize = 512 << 10;
/// Maximum size in bytes of a connection's ready responses. Commits wait while they are encoded.
const READY_BYTES_MAX: usize = 128 << 20;
/// Default memory limit in bytes for all connections together.
const DEFAULT_MEMORY_MAX: usize = 1 << 30;

/// Rounds `bytes` down to a multiple of [`ACCOUNTING_UNIT`].
fn round_to_accounting_unit(bytes: usize) -> usize {
    bytes & !(ACCOUNTING_UNIT - 1)
}

/// One connection's contribution to the server-wide counters.
#[derive(Clone, Copy, Default)]
pub(crate) struct ConnectionUsage {
    /// Number of pending requests.
    pub(crate) pending: usize,
    /// Whether further requests have arrived and are blocked by the limit.
    pub(crate) is_blocked: bool,
    /// Whether a response is ready and only needs space in the output buffer.
    pub(crate) has_ready_response: bool,
    /// Total size in bytes of the pending requests.
    pub(crate) request_bytes: usize,
    /// Total memory in bytes, including `request_bytes`.
    pub(crate) total_bytes: usize,
    /// Total size in bytes of the pending requests above `largeRequestThreshold`.
    pub(crate) large_bytes: usize,
}

impl ConnectionUsage {
    /// Returns true if this usage is too small to be counted.
    pub(crate) fn is_negligible(self) -> bool {
        self.pending == 0 && !self.is_blocked && self.total_bytes < ACCOUNTING_UNIT
    }

    fn busy_count(self) -> usize {
        usize::from(self.pending > 0 || self.is_blocked)
    }
}

/// Server-wide counters of outstanding requests and client memory.
pub(crate) struct OutstandingTracker {
    outstanding: AtomicUsize,
    /// Number of connections with pending or blocked requests.
    busy: AtomicUsize,
    /// Number of connections that are blocked by the limit.
    blocked: AtomicUsize,
    /// Number of connections with a ready response that has not been encoded.
    with_ready_response: AtomicUsize,
    request_bytes: AtomicUsize,
    total_bytes: AtomicUsize,
    memory_max: AtomicUsize,
    pub(crate) window: AdmissionWindow,
    /// Total size in bytes of the shared parts of responses. It is not part of `total_bytes`.
    pub(crate) shared_bytes: Gauge,
    /// Bytes of shared parts that do not count toward the limit.
    spare_bytes: AtomicUsize,
    /// Total size in bytes of the large, unshared output that connection tasks are sending.
    pub(crate) sending_bytes: Gauge,
    /// Total cost of the reads that are queued behind requests for the leader.
    pub(crate) queued_read_cost: Gauge,
    /// Total size in bytes of the large requests in flight.
    large_bytes: AtomicUsize,
    /// Connections that wait for `request_throttle_max_requests`.
    pub(crate) throttled_connections: ThrottledConnectionQueue,
}

impl Default for OutstandingTracker {
    fn default() -> Self {
        Self {
            outstanding: AtomicUsize::default(),
            busy: AtomicUsize::default(),
            blocked: AtomicUsize::default(),
            with_ready_response: AtomicUsize::default(),
            request_bytes: AtomicUsize::default(),
            total_bytes: AtomicUsize::default(),
            memory_max: AtomicUsize::new(DEFAULT_MEMORY_MAX),
            window: AdmissionWindow::default(),
            shared_bytes: Gauge::default(),
            spare_bytes: AtomicUsize::default(),
            sending_bytes: Gauge::default(),
            queued_read_cost: Gauge::default(),
            large_bytes: AtomicUsize::default(),
            throttled_connections: ThrottledConnectionQueue::default(),
        }
    }
}

impl OutstandingTracker {
    /// Returns the number of pending requests of all connections.
    pub(crate) fn outstanding(&self) -> usize {
        self.outstanding.load(Ordering::Relaxed)
    }

    /// Updates the counters after one connection's usage changed from `before` to `after`.
    pub(crate) fn update(&self, before: ConnectionUsage, after: ConnectionUsage) {
        let adjust = |counter: &AtomicUsize, before: usize, after: usize| {
            if after > before {
                counter.fetch_add(after - before, Ordering::Relaxed);
            } else if after < before {
                counter.fetch_sub(before - after, Ordering::Relaxed);
            }
        };
        adjust(&self.outstanding, before.pending, after.pending);
        adjust(&self.busy, before.busy_count(), after.busy_count());
        adjust(
            &self.blocked,
            before.is_blocked.into(),
            after.is_blocked.into(),
        );
        adjust(
            &self.with_ready_response,
            before.has_ready_response.into(),
            after.has_ready_response.into(),
        );
        // `request_bytes` is part of `total_bytes`, and usually both round down to 0.
        if (before.total_bytes | after.total_bytes) >= ACCOUNTING_UNIT {
            adjust(
                &self.request_bytes,
                round_to_accounting_unit(before.request_bytes),
                round_to_accounting_unit(after.request_bytes),
            );
            adjust(
                &self.total_bytes,
                round_to_accounting_unit(before.total_bytes),
                round_to_accounting_unit(after.total_bytes),
            );
        }
        if (before.large_bytes | after.large_bytes) != 0 {
            adjust(&self.large_bytes, before.large_bytes, after.large_bytes);
        }
    }

    /// Returns the number of pending requests, counting one connection's current `usage` instead of
    /// what it has `reported`.
    pub(crate) fn outstanding_with_own_usage(
        &self,
        usage: ConnectionUsage,
        reported: ConnectionUsage,
    ) -> usize {
        self.outstanding() + usage.pending - reported.pending
    }

    /// Returns the size in bytes of the large requests in flight, counting one connection's current
    /// `usage` instead of what it has `reported`.
    pub(crate) fn large_bytes_with_own_usage(
        &self,
        usage: ConnectionUsage,
        reported: ConnectionUsage,
    ) -> usize {
        self.large_bytes.load(Ordering::Relaxed) + usage.large_bytes - reported.large_bytes
    }

    /// Returns true if any connection has a ready response that has not been encoded.
    pub(crate) fn has_ready_responses(&self) -> bool {
        self.with_ready_response.load(Ordering::Relaxed) > 0
    }

    /// Sets the memory limit for all connections together.
    pub(crate) fn set_memory_max(&self, bytes: usize) {
        self.memory_max.store(bytes, Ordering::Relaxed);
    }

    pub(crate) fn memory_max(&self) -> usize {
        self.memory_max.load(Ordering::Relaxed)
    }

    /// Returns how many bytes of responses one connection may get while a transaction waits: 1/8 of
    /// the limit, or less if the connections together would exceed the limit.
    pub(crate) fn ready_responses_max(&self) -> usize {
        let max = self.memory_max();
        let unused = max.saturating_sub(self.total_bytes.load(Ordering::Relaxed));
        (unused.clamp(READY_BYTES_MIN, READY_BYTES_MAX)).min(max / 8)
    }

    /// Returns true if the connections' own buffers take more than half of the memory limit.
    pub(crate) fn is_half_full(&self) -> bool {
        self.total_bytes.load(Ordering::Relaxed) > self.memory_max() / 2
    }

    /// Returns true if a connection may add to its `bytes` of unprocessed input. Such input stops
    /// well before [`Self::is_half_full`], above which other clients cannot pipeline.
    pub(crate) fn can_read_ahead(&self, bytes: usize) -> bool {
        let max = self.memory_max();
        bytes < max / 8 && self.total_bytes.load(Ordering::Relaxed) < max / 4
    }

    /// Returns true if a new shared part would use spare memory, which no other output can take.
    pub(crate) fn has_spare_memory(&self) -> bool {
        self.shared_bytes.get() < self.spare_bytes.load(Ordering::Relaxed)
    }

    /// Returns true if all connections together use more than `eighths` / 8 of the memory limit.
    ///
    /// Shared parts count only up to their share, because closing the connections with the largest
    /// buffers would not free them. Reads wait instead.
    pub(crate) fn memory_exceeds_eighths(&self, eighths: usize) -> bool {
        let eighth = self.memory_max() / 8;
        let shared = self.counted_shared_bytes().min(eighth * OUTPUT_EIGHTHS_MAX);
        self.total_bytes.load(Ordering::Relaxed) + shared > eighth * eighths
    }

    /// Returns true if large responses take their whole share of the memory limit. Once shared parts
    /// exceed the spare memory, they count in full, which leaves room for the last large multiRead.
    pub(crate) fn is_output_memory_scarce(&self) -> bool {
        let shared = match self.counted_shared_bytes() {
            0 => 0,
            _ => self.shared_bytes.get(),
        };
        shared + self.sending_bytes.get() > self.memory_max() / 8 * OUTPUT_EIGHTHS_MAX
    }

    /// Returns true if large responses alone exceed the memory limit plus the spare memory.
    pub(crate) fn is_output_memory_exhausted(&self) -> bool {
        self.counted_shared_bytes() + self.sending_bytes.get() > self.memory_max()
    }

    fn counted_shared_bytes(&self) -> usize {
        (self.shared_bytes.get()).saturating_sub(self.spare_bytes.load(Ordering::Relaxed))
    }

    /// Lets shared parts use half of the memory that would be free below `soft_limit` without them,
    /// in a process that has `resident` bytes.
    pub(crate) fn lend_free_memory(&self, resident: usize, soft_limit: usize) {
        let free = soft_limit.saturating_sub(resident.saturating_sub(self.shared_bytes.get()));
        self.spare_bytes.store(free / 2, Ordering::Relaxed);
    }

    /// Returns true if a connection with `usage` must wait before it submits another request of
    /// size `bytes`.
    ///
    /// It must wait if it has its fair share and capacity is scarce: more than `limit` requests are
    /// outstanding, or another connection is blocked. Requests above [`SMALL_REQUEST_MAX`] also
    /// share a byte budget. `reported` is the part of `usage` that the counters already include.
    pub(crate) fn must_wait(
        &self,
        usage: ConnectionUsage,
        bytes: usize,
        reported: ConnectionUsage,
        limit: usize,
        now: Instant,
    ) -> bool {
        let pending = usage.pending;
        if pending == 0 {
            return false;
        }
        let window = self.window.size(limit, bytes, now);
        let is_over_limit = self.outstanding() + (pending - reported.pending) > window;
        let others_wait = self.blocked.load(Ordering::Relaxed) > usize::from(reported.is_blocked);
        let busy = self.busy.load(Ordering::Relaxed) + 1 - reported.busy_count();
        if bytes > SMALL_REQUEST_MAX {
            let max = FAIR_SHARE_THRESHOLD_BYTES.min(self.memory_max() / 8);
            let others = self.request_bytes.load(Ordering::Relaxed)
                - round_to_accounting_unit(reported.request_bytes);
            if others + usage.request_bytes + bytes > max
                && usage.request_bytes + bytes > max / busy
            {
                return true;
            }
        }
        // Apache ZooKeeper applies the limit to each of two queues.
        let affordable = || self.window.capacity(bytes, now).max(2 * limit) / busy;
        (is_over_limit || others_wait)
            && pending >= window / busy
            && (bytes > SMALL_REQUEST_MAX || pending >= BATCH_REQUESTS.min(limit).min(affordable()))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn usage_of(pending: usize, units: usize) -> ConnectionUsage {
        let bytes = units * ACCOUNTING_UNIT;
        ConnectionUsage {
            pending,
            request_bytes: bytes,
            total_bytes: bytes,
            ..ConnectionUsage::default()
        }
    }

    #[test]
    fn read_ahead_is_limited_per_connection_and_in_total() {
        let load = tracker_with(&[usage_of(1, 19)]);
        assert!(load.can_read_ahead(10 * ACCOUNTING_UNIT - 1));
        assert!(!load.can_read_ahead(10 * ACCOUNTING_UNIT));
        assert!(!tracker_with(&[usage_of(1, 20)]).can_read_ahead(0));
    }

    #[test]
    fn unshared_output_leaves_the_spare_memory_to_shared_parts() {
        let load = tracker_with(&[]);
        assert!(!load.has_spare_memory());
        load.lend_free_memory(100, 300);
        let _sending = load.sending_bytes.charge(load.memory_max());
        assert!(load.is_output_memory_scarce() && load.has_spare_memory());
        let _shared = load.shared_bytes.charge(100);
        assert!(!load.has_spare_memory());
    }

    #[test]
    fn ready_responses_use_only_memory_that_is_free() {
        for (max, used, expected) in [
            (800, 0, 100),
            (800, 750, 50),
            (800, 900, 32),
            (80_000, 0, 8192),
        ] {
            let load = tracker_with(&[usage_of(1, used)]);
            load.set_memory_max(max * ACCOUNTING_UNIT);
            assert_eq!(load.ready_responses_max(), expected * ACCOUNTING_UNIT);
        }
    }

    fn tracker_with(usages: &[ConnectionUsage]) -> OutstandingTracker {
        let load = OutstandingTracker::default();
        load.set_memory_max(80 * ACCOUNTING_UNIT);
        for &usage in usages {
            load.update(ConnectionUsage::default(), usage);
        }
        load
    }

    #[test]
    fn large_requests_get_only_their_share_above_an_eighth_of_memory() {
        for (own, others, bytes, is_full) in [
            (7, 2, ACCOUNTING_UNIT, false),
            (7, 2, ACCOUNTING_UNIT + 1, true),
            (4, 9, ACCOUNTING_UNIT, false),
            (4, 9, ACCOUNTING_UNIT + 1, true),
            (9, 9, SMALL_REQUEST_MAX, false),
            (9, 9, SMALL_REQUEST_MAX + 1, true),
        ] {
            let usage = usage_of(1, own);
            let load = tracker_with(&[usage, usage_of(1, others)]);
            assert_eq!(
                load.must_wait(usage, bytes, usage, 1000, Instant(0)),
                is_full,
                "{own} {others} {bytes}"
            );
        }
    }

    #[test]
    fn share_applies_once_another_connection_is_blocked() {
        let waiter = ConnectionUsage {
            is_blocked: true,
            ..ConnectionUsage::default()
        };
        for (pending, other, is_full) in [
            (90, usage_of(1, 0), false),
            (49, waiter, false),
            (50, waiter, true),
        ] {
            let usage = usage_of(pending, 0);
            assert_eq!(
                tracker_with(&[usage, other]).must_wait(usage, 10, usage, 100, Instant(0)),
                is_full,
                "{pending}"
            );
        }
    }

    #[test]
    fn many_connections_get_a_batch_each_only_while_writes_are_fast() {
        let (usage, now) = (usage_of(2, 0), Instant(200));
        let load = tracker_with(&[usage; 100]);
        assert!(load.must_wait(usage, 10, usage, 100, now));
        load.window.record_completed(1000, 10_000, now);
        assert!(!load.must_wait(usage, 10, usage, 100, now));
        assert!(load.must_wait(usage, 4000, usage, 100, now));
    }

    #[test]
    fn shared_parts_use_free_memory_first() {
        let load = tracker_with(&[]);
        let _parts = load.shared_bytes.charge(100 * ACCOUNTING_UNIT);
        for (resident, is_scarce, is_exhausted) in [
            (100, false, false),
            (900, false, false),
            (910, true, false),
            (1000, true, false),
            (1200, true, true),
        ] {
            load.lend_free_memory(resident * ACCOUNTING_UNIT, 1000 * ACCOUNTING_UNIT);
            assert_eq!(load.is_output_memory_scarce(), is_scarce, "{resident}");
            assert_eq!(
                load.is_output_memory_exhausted(),
                is_exhausted,
                "{resident}"
            );
        }
    }

    #[test]
    fn memory_is_counted_in_units_and_compared_in_eighths() {
        assert!(usage_of(0, 0).is_negligible() && !usage_of(0, 1).is_negligible());
        let load = tracker_with(&[usage_of(0, 40)]);
        assert!(load.memory_exceeds_eighths(3) && !load.memory_exceeds_eighths(4));
    }

    #[test]
    fn request_bytes_are_updated_when_total_bytes_stay_equal() {
        let pending = usage_of(1, 2);
        let completed = ConnectionUsage {
            request_bytes: 0,
            ..pending
        };
        let load = tracker_with(&[pending]);
        load.update(pending, completed);
        assert_eq!(load.request_bytes.load(Ordering::Relaxed), 0);
    }

    #[test]
    fn shared_parts_count_toward_eviction_up_to_their_share() {
        let load = tracker_with(&[]);
        let _parts = load.shared_bytes.charge(load.memory_max());
        assert!(load.memory_exceeds_eighths(OUTPUT_EIGHTHS_MAX - 1));
        assert!(!load.memory_exceeds_eighths(OUTPUT_EIGHTHS_MAX));
    }
}
