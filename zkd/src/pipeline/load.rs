//! Backpressure: enforces `globalOutstandingLimit` and tracks the memory of all client connections.
//!
//! Invariant: a connection without pending requests or output is always read. A blocked connection
//! is woken only by its own progress, so an idle one would stay blocked forever.
//!
//! # Memory
//!
//! Unread responses and events, requests in flight and partly received requests share one limit.
//! Above 50 % of it, the server stops reading from connections that have anything pending. Above
//! 100 %, [`ZkServer`](super::ZkServer) aborts the connections that use the most. Usage is rounded
//! down to multiples of [`ACCOUNTING_UNIT`], so small requests and responses need no update of the
//! shared byte counters.
//!
//! # Fair shares
//!
//! At the limit, each busy connection gets an equal share of the outstanding requests. Without
//! shares, as in Apache ZooKeeper, the connection that is woken first after a commit takes all the
//! capacity every time, and the others get one request per round. With 256 clients of 64 writes
//! each, the p99 latency was 9 times the mean.
//!
//! A share is at least [`MIN_SHARE`] small requests. Admitting them one at a time costs a wake-up
//! and two system calls each, which halved the throughput of such clients.

use std::sync::atomic::{AtomicUsize, Ordering};

use super::lane::Lane;
use super::throttle::RequestQueue;

/// Number of small requests that any connection may have in flight, unless `globalOutstandingLimit`
/// is lower.
const GROUP: usize = 16;
/// Maximum size in bytes of a small request. [`MIN_SHARE`] of them take at most 64 KiB, whereas one
/// large request may take 1 MiB.
const SMALL: usize = 4 << 10;

/// Granularity in bytes of memory accounting. A connection that uses less is not counted.
const GRAIN: usize = 16 << 10;
/// Total size in bytes of requests in flight above which each connection gets only its share. It is
/// enough to keep any disk busy, and bounds the copies in the leader and on its quorum links.
const ASKED_MAX: usize = 32 << 20;
/// Default memory limit in bytes for all connections together.
const KEPT_MAX: usize = 1 << 30;

/// Rounds `bytes` down to a multiple of [`ACCOUNTING_UNIT`].
fn grains(bytes: usize) -> usize {
    bytes & !(GRAIN - 1)
}

/// One connection's contribution to the server-wide counters.
#[derive(Clone, Copy, Default)]
pub(super) struct LaneLoad {
    /// Number of pending requests.
    pub(super) pending: usize,
    /// Whether further requests have arrived and are blocked by the limit.
    pub(super) held: bool,
    /// Whether a response is ready and only needs space in the output buffer.
    pub(super) owes: bool,
    /// Total size in bytes of the pending requests.
    pub(super) asked: usize,
    /// Total memory in bytes, including `request_bytes`.
    pub(super) kept: usize,
    /// Total size in bytes of the pending requests above `largeRequestThreshold`.
    pub(super) large: usize,
}

impl LaneLoad {
    /// Returns true if this usage is too small to be counted.
    pub(super) fn is_none(self) -> bool {
        self.pending == 0 && !self.held && self.kept < GRAIN
    }

    fn busy(self) -> usize {
        usize::from(self.pending > 0 || self.held)
    }
}

/// Server-wide counters of outstanding requests and client memory.
pub(super) struct Load {
    outstanding: AtomicUsize,
    /// Number of connections with pending or blocked requests.
    busy: AtomicUsize,
    /// Number of connections that are blocked by the limit.
    held: AtomicUsize,
    /// Number of connections with a ready response that has not been encoded.
    owing: AtomicUsize,
    asked: AtomicUsize,
    kept: AtomicUsize,
    kept_max: AtomicUsize,
    /// Number of connections that hold or wait for a time slice to produce or send large output.
    turns: AtomicUsize,
    /// Total size in bytes of the large requests in flight.
    large: AtomicUsize,
    /// Connections that wait for `request_throttle_max_requests`.
    pub(super) queue: RequestQueue,
}

impl Default for Load {
    fn default() -> Self {
        Self {
            outstanding: AtomicUsize::default(),
            busy: AtomicUsize::default(),
            held: AtomicUsize::default(),
            owing: AtomicUsize::default(),
            asked: AtomicUsize::default(),
            kept: AtomicUsize::default(),
            kept_max: AtomicUsize::new(KEPT_MAX),
            turns: AtomicUsize::default(),
            large: AtomicUsize::default(),
            queue: RequestQueue::default(),
        }
    }
}

impl Load {
    /// Returns the number of pending requests of all connections.
    pub(super) fn outstanding(&self) -> usize {
        self.outstanding.load(Ordering::Relaxed)
    }

    /// Updates the counters after one connection's usage changed from `before` to `after`.
    pub(super) fn change(&self, before: LaneLoad, after: LaneLoad) {
        let change = |counter: &AtomicUsize, before: usize, after: usize| {
            if after > before {
                counter.fetch_add(after - before, Ordering::Relaxed);
            } else if after < before {
                counter.fetch_sub(before - after, Ordering::Relaxed);
            }
        };
        change(&self.outstanding, before.pending, after.pending);
        change(&self.busy, before.busy(), after.busy());
        change(&self.held, before.held.into(), after.held.into());
        change(&self.owing, before.owes.into(), after.owes.into());
        // `request_bytes` is part of `total_bytes`, and usually both round down to 0.
        if (before.kept | after.kept) >= GRAIN {
            change(&self.asked, grains(before.asked), grains(after.asked));
            change(&self.kept, grains(before.kept), grains(after.kept));
        }
        if (before.large | after.large) != 0 {
            change(&self.large, before.large, after.large);
        }
    }

    /// Returns the number of pending requests, including those that `state` has not reported yet.
    pub(super) fn outstanding_with(&self, lane: &Lane) -> usize {
        self.outstanding() + lane.load().pending - lane.counted.pending
    }

    /// Returns the size in bytes of the large requests in flight, including those that `state` has
    /// not reported yet.
    pub(super) fn large_with(&self, lane: &Lane) -> usize {
        self.large.load(Ordering::Relaxed) + lane.load().large - lane.counted.large
    }

    /// Returns true if any connection has a ready response that has not been encoded.
    pub(super) fn has_owing(&self) -> bool {
        self.owing.load(Ordering::Relaxed) > 0
    }

    /// Returns true if any connection holds or waits for a time slice.
    pub(super) fn has_turns(&self) -> bool {
        self.turns.load(Ordering::Relaxed) > 0
    }

    /// Counts a connection that starts waiting for a time slice (`begins`), or that has finished
    /// its slice.
    pub(super) fn change_turns(&self, begins: bool) {
        if begins {
            self.turns.fetch_add(1, Ordering::Relaxed);
        } else {
            self.turns.fetch_sub(1, Ordering::Relaxed);
        }
    }

    /// Sets the memory limit for all connections together.
    pub(super) fn set_kept_max(&self, bytes: usize) {
        self.kept_max.store(bytes, Ordering::Relaxed);
    }

    pub(super) fn kept_max(&self) -> usize {
        self.kept_max.load(Ordering::Relaxed)
    }

    /// Returns true if all connections together use more than `eighths` / 8 of the memory limit.
    pub(super) fn is_beyond(&self, parts: usize) -> bool {
        self.kept.load(Ordering::Relaxed) > self.kept_max() / 8 * parts
    }

    /// Returns true if a connection with `usage` must wait before it submits another request of
    /// size `bytes`.
    ///
    /// It must wait if it has its fair share and capacity is scarce: more than `limit` requests are
    /// outstanding, or another connection is blocked. Requests above [`SMALL_REQUEST_MAX`] also
    /// share a byte budget. `reported` is the part of `usage` that the counters already include.
    pub(super) fn is_full_for(
        &self,
        lane: LaneLoad,
        bytes: usize,
        counted: LaneLoad,
        limit: usize,
    ) -> bool {
        let waiting = lane.pending;
        if waiting == 0 {
            return false;
        }
        let over = self.outstanding() + (waiting - counted.pending) > limit;
        let others_wait = self.held.load(Ordering::Relaxed) > usize::from(counted.held);
        let busy = self.busy.load(Ordering::Relaxed) + 1 - counted.busy();
        if bytes > SMALL {
            let max = ASKED_MAX.min(self.kept_max() / 8);
            let others = self.asked.load(Ordering::Relaxed) - grains(counted.asked);
            if others + lane.asked + bytes > max && lane.asked + bytes > max / busy {
                return true;
            }
        }
        let group = if bytes <= SMALL { GROUP.min(limit) } else { 0 };
        (over || others_wait) && waiting >= group.max(limit / busy)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn asking(pending: usize, grains: usize) -> LaneLoad {
        let asked = grains * GRAIN;
        LaneLoad {
            pending,
            asked,
            kept: asked,
            ..LaneLoad::default()
        }
    }

    fn load_of(lanes: &[LaneLoad]) -> Load {
        let load = Load::default();
        load.set_kept_max(80 * GRAIN);
        for &lane in lanes {
            load.change(LaneLoad::default(), lane);
        }
        load
    }

    #[test]
    fn beyond_an_eighth_of_the_memory_large_requests_get_only_their_share() {
        for (mine, others, bytes, is_full) in [
            (7, 2, GRAIN, false),
            (7, 2, GRAIN + 1, true),
            (4, 9, GRAIN, false),
            (4, 9, GRAIN + 1, true),
            (9, 9, SMALL, false),
            (9, 9, SMALL + 1, true),
        ] {
            let lane = asking(1, mine);
            let load = load_of(&[lane, asking(1, others)]);
            assert_eq!(
                load.is_full_for(lane, bytes, lane, 1000),
                is_full,
                "{mine} {others} {bytes}"
            );
        }
    }

    #[test]
    fn a_share_counts_once_somebody_waits() {
        let waiter = LaneLoad {
            held: true,
            ..LaneLoad::default()
        };
        for (pending, other, is_full) in [
            (90, asking(1, 0), false),
            (49, waiter, false),
            (50, waiter, true),
        ] {
            let lane = asking(pending, 0);
            assert_eq!(
                load_of(&[lane, other]).is_full_for(lane, 10, lane, 100),
                is_full,
                "{pending}"
            );
        }
    }

    #[test]
    fn memory_is_counted_in_grains_and_judged_in_eighths() {
        assert!(asking(0, 0).is_none() && !asking(0, 1).is_none());
        let load = load_of(&[asking(0, 40)]);
        assert!(load.is_beyond(3) && !load.is_beyond(4));
    }

    #[test]
    fn what_is_asked_is_counted_also_while_what_is_kept_stays() {
        let asked = asking(1, 2);
        let answered = LaneLoad { asked: 0, ..asked };
        let load = load_of(&[asked]);
        load.change(asked, answered);
        assert_eq!(load.asked.load(Ordering::Relaxed), 0);
    }
}
