//! Exact counters of one connection's recent activity.

use std::net::{IpAddr, Ipv4Addr};

use zkd_proto::prng::Prng;
use zkd_proto::time::Instant;

use super::window::Window;

/// Amount of activity of a client, a session or one request.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Counts {
    /// Number of requests, including pings and connection attempts.
    pub(crate) requests: u64,
    pub(crate) writes: u64,
    pub(crate) received_bytes: u64,
    pub(crate) sent_bytes: u64,
    /// Number of watch events sent.
    pub(crate) events: u64,
    /// Number of connection attempts.
    pub(crate) connects: u64,
    /// Number of completed requests that were queued: writes, `sync` requests and the reads after
    /// them. Other reads are served at once and have no measured latency.
    pub(crate) queued: u64,
    pub(crate) latency_total_ms: u64,
    pub(crate) latency_max_ms: u64,
    /// Number of watches that are set. Only snapshots have it.
    pub(crate) watches: u64,
}

impl Counts {
    pub(crate) fn add(&mut self, other: &Self) {
        self.requests += other.requests;
        self.writes += other.writes;
        self.received_bytes += other.received_bytes;
        self.sent_bytes += other.sent_bytes;
        self.events += other.events;
        self.connects += other.connects;
        self.queued += other.queued;
        self.latency_total_ms += other.latency_total_ms;
        self.latency_max_ms = self.latency_max_ms.max(other.latency_max_ms);
        self.watches += other.watches;
    }

    /// Counts the completion of a queued request.
    pub(crate) fn add_latency(&mut self, ms: u64) {
        self.queued += 1;
        self.latency_total_ms += ms;
        self.latency_max_ms = self.latency_max_ms.max(ms);
    }

    /// Returns the activity as one number, in units of a small read. It decides what the sample and
    /// the sketches keep, so every measure by which a report can be sorted contributes.
    #[inline]
    pub(crate) fn cost(&self) -> u64 {
        self.requests
            + 3 * self.writes
            + self.events
            + (self.received_bytes + self.sent_bytes) / 1024
            + self.latency_total_ms / 8
    }
}

/// Recent activity of one connection.
#[derive(Debug)]
pub(crate) struct ConnectionActivity {
    pub(crate) address: IpAddr,
    counts: Window<Counts>,
    /// State of a linear congruential generator, which takes half the instructions of [`Prng`].
    random_state: u64,
}

impl Default for ConnectionActivity {
    fn default() -> Self {
        Self {
            address: Ipv4Addr::UNSPECIFIED.into(),
            counts: Window::default(),
            random_state: 0,
        }
    }
}

impl ConnectionActivity {
    /// Creates the record of a connection that was accepted at `now`, and counts that as a request.
    pub(crate) fn new(address: IpAddr, seed: u64, now: Instant) -> Self {
        let mut activity = Self {
            address,
            counts: Window::default(),
            random_state: Prng::new(seed ^ now.0.rotate_left(32)).next_u64(),
        };
        let counts = activity.counts_mut(now);
        (counts.requests, counts.connects) = (1, 1);
        activity
    }

    /// Returns the counters for activity at `now`.
    #[inline]
    pub(crate) fn counts_mut(&mut self, now: Instant) -> &mut Counts {
        self.counts.current_mut(now)
    }

    /// Counts the requests of one batch.
    #[inline]
    pub(crate) fn record_input(&mut self, requests: u64, bytes: usize, now: Instant) {
        let counts = self.counts_mut(now);
        counts.requests += requests;
        counts.received_bytes += bytes as u64;
    }

    /// Counts output in the time slot of the request or event that produced it.
    #[inline]
    pub(crate) fn record_output(&mut self, bytes: usize) {
        self.counts.latest_mut().sent_bytes += bytes as u64;
    }

    /// Returns 32 random bits.
    #[inline]
    pub(crate) fn next_random(&mut self) -> u64 {
        // The multiplier of Knuth's MMIX generator. Only the high bits are random enough.
        let product = self.random_state.wrapping_mul(6_364_136_223_846_793_005);
        self.random_state = product.wrapping_add(1);
        self.random_state >> 32
    }

    /// Returns the activity in the window that ends at `now`.
    pub(crate) fn recent(&self, now: Instant) -> Counts {
        let mut sum = Counts::default();
        self.counts.recent(now).for_each(|counts| sum.add(counts));
        sum
    }

    pub(super) fn slots(&self) -> [(Instant, &Counts); 2] {
        self.counts.slots()
    }
}
