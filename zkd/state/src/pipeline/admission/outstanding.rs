//! Backpressure: enforces `globalOutstandingLimit`.
//!
//! Invariant: a connection without pending requests or output is always read. A blocked connection
//! is woken only by its own progress, so an idle one would stay blocked forever.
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

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use zkd_proto::time::Instant;

use super::budget::{Account, ClientBudget, TURN_BYTES, charged_request_bytes};
use super::throttle::ThrottledConnectionQueue;
use super::window::AdmissionWindow;

/// Number of small requests that make an efficient batch for one connection.
pub(super) const BATCH_REQUESTS: usize = 16;
/// Maximum size in bytes of a request of such a batch.
const SMALL_REQUEST_MAX: usize = TURN_BYTES / BATCH_REQUESTS;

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
    /// Total size in bytes of the pending requests above `largeRequestThreshold`.
    pub(crate) large_bytes: usize,
}

impl ConnectionUsage {
    /// Returns true if this usage is too small to be counted.
    pub(crate) fn is_negligible(self) -> bool {
        self.pending == 0 && !self.is_blocked
    }

    fn busy_count(self) -> usize {
        usize::from(self.pending > 0 || self.is_blocked)
    }
}

/// Server-wide counters of outstanding requests.
#[derive(Default)]
pub(crate) struct OutstandingTracker {
    outstanding: AtomicUsize,
    /// Number of connections with pending or blocked requests.
    busy: AtomicUsize,
    /// Number of connections that are blocked by the limit.
    blocked: AtomicUsize,
    /// Number of connections with a ready response that has not been encoded.
    with_ready_response: AtomicUsize,
    pub(crate) window: AdmissionWindow,
    pub(crate) budget: Arc<ClientBudget>,
    /// Total size in bytes of the large requests in flight.
    large_bytes: AtomicUsize,
    /// Connections that wait for `request_throttle_max_requests`.
    pub(crate) throttled_connections: ThrottledConnectionQueue,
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

        adjust(
            &self.budget.pending_bytes,
            before.request_bytes,
            after.request_bytes,
        );
        self.budget.adjust(
            Account::Requests,
            charged_request_bytes(before.request_bytes),
            charged_request_bytes(after.request_bytes),
        );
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

    /// Returns the size in bytes of all pending requests, counting one connection's current `usage`
    /// instead of what it has `reported`.
    pub(crate) fn request_bytes_with_own_usage(
        &self,
        usage: ConnectionUsage,
        reported: ConnectionUsage,
    ) -> usize {
        self.budget.pending_bytes.load(Ordering::Relaxed) + usage.request_bytes
            - reported.request_bytes
    }

    /// Returns true if a connection with `usage` must wait before it submits another request of
    /// size `bytes`.
    ///
    /// It must wait if it has its fair share and capacity is scarce: more than `limit` requests are
    /// outstanding, or another connection is blocked. It also has only its share of the working
    /// set's bytes. `reported` is the part of `usage` that the counters already include.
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
        let is_over_limit = self.outstanding_with_own_usage(usage, reported) > window;
        let others_wait = self.blocked.load(Ordering::Relaxed) > usize::from(reported.is_blocked);
        let busy = self.busy.load(Ordering::Relaxed) + 1 - reported.busy_count();

        // This also bounds the copies in the leader and on its quorum links.
        let max = self.budget.working_set(Account::Requests);
        if self.request_bytes_with_own_usage(usage, reported) + bytes > max
            && usage.request_bytes + bytes > max / busy
        {
            return true;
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
    use super::super::budget::ALLOWANCE_BYTES;
    use super::*;

    fn usage_of(pending: usize, units: usize) -> ConnectionUsage {
        let bytes = units * ALLOWANCE_BYTES;
        ConnectionUsage {
            pending,
            request_bytes: bytes,
            ..ConnectionUsage::default()
        }
    }

    fn tracker_with(usages: &[ConnectionUsage]) -> OutstandingTracker {
        let load = OutstandingTracker::default();
        load.budget.set_limit(80 * ALLOWANCE_BYTES);
        for &usage in usages {
            load.update(ConnectionUsage::default(), usage);
        }
        load
    }

    #[test]
    fn pipelined_requests_share_the_spare_memory_equally() {
        for (own, others, bytes, is_full) in [
            (7, 2, ALLOWANCE_BYTES, false),
            (7, 2, ALLOWANCE_BYTES + 1, true),
            (4, 9, ALLOWANCE_BYTES, false),
            (4, 9, ALLOWANCE_BYTES + 1, true),
            (0, 99, ALLOWANCE_BYTES, false),
            (9, 9, 1, true),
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
    fn pipelined_requests_are_limited_to_the_working_set_of_a_large_budget() {
        let usage = usage_of(1, 1023);
        let load = tracker_with(&[usage]);
        load.budget.set_limit(1 << 30);
        let must_wait = |bytes| load.must_wait(usage, bytes, usage, 1000, Instant(0));
        assert!(!must_wait(16 << 10) && must_wait((16 << 10) + 1));
    }

    #[test]
    fn requests_completed_since_the_last_report_do_not_count() {
        let reported = usage_of(200, 0);
        let load = tracker_with(&[reported]);
        assert!(!load.must_wait(usage_of(100, 0), 10, reported, 100, Instant(0)));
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
}
