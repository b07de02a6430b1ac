//! Records who causes the server's load, for `zkd top` and the slow-request log.
//!
//! | data | structure | accuracy |
//! |---|---|---|
//! | open connections | `ConnectionActivity`, part of each connection | exact |
//! | closed connections | two heavy-hitters sketches, by address and by session | exact, or a lower bound after a sketch overflows |
//! | paths | a weighted random sample of the requests | exact at low load, otherwise an estimate |
//!
//! Invariant: apart from a fixed amount per connection, memory does not depend on what clients do.
//!
//! A read only updates its connection's counters and draws one random number. Grouping by path
//! happens when a report is requested. All locks here are leaves of the lock order.

mod counts;
mod heavy_hitters;
mod prefixes;
mod ranking;
mod report;
mod request;
mod sample;
#[cfg(test)]
mod tests;
mod window;

use std::collections::BTreeMap;
use std::net::IpAddr;
use std::sync::OnceLock;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};

use parking_lot::Mutex;
use zkd_proto::ids::{SessionId, Zxid};
use zkd_proto::record::opcode::OpCode;
use zkd_proto::time::Instant;

pub(crate) use self::counts::{ConnectionActivity, Counts};
use self::heavy_hitters::HeavyHitters;
pub(crate) use self::ranking::{ActivitySnapshot, OpenConnection};
pub use self::report::{ActivityReport, Load, Member, Row, ServerReport, SortKey, Table};
pub use self::request::{operation_name, operations, path_text, printable};
pub use self::sample::Requester;
use self::sample::Sampler;
pub(crate) use self::sample::{Sample, SampleTicket};
use self::window::Window;

/// Maximum number of slow requests that wait to be logged. Further ones are only counted.
const SLOW_REQUESTS_MAX: usize = 1024;
/// Maximum number of those that belong to one session.
const SLOW_REQUESTS_PER_SESSION_MAX: usize = 8;

/// Server-wide record of recent client activity.
#[derive(Debug, Default)]
pub struct Activity {
    pub(crate) sampler: Sampler,
    closed: Mutex<Window<ClosedConnections>>,
    /// Latency in ms from which a request is slow; 0 if slow requests are not recorded.
    slow_threshold_ms: AtomicU64,
    slow: Mutex<SlowRequests>,
    has_slow: AtomicBool,
    /// The clock with which costly reads are timed. A simulated server has none.
    pub clock: OnceLock<fn() -> Instant>,
}

/// Activity of the connections that were closed or rejected.
#[derive(Clone, Debug, Default)]
struct ClosedConnections {
    total: Counts,
    by_address: HeavyHitters<IpAddr>,
    by_session: HeavyHitters<(SessionId, IpAddr)>,
}

/// Request whose latency reached the threshold of the slow-request log.
#[derive(Clone, Debug)]
pub struct SlowRequest {
    /// The client that sent the request.
    pub requester: Requester,
    /// The request's operation.
    pub op: OpCode,
    /// The request's first path, if it has one.
    pub path: Option<String>,
    /// The zxid in the response, which for a write is that of its transaction.
    pub zxid: Zxid,
    /// When the server read the request.
    pub received: Instant,
    /// When the server had the response.
    pub completed: Instant,
    /// False for a read that took its time without waiting for an earlier request.
    pub was_queued: bool,
}

/// Slow requests that have not been logged yet.
#[derive(Debug, Default)]
pub struct SlowRequests {
    /// The requests that were kept for the server log.
    pub requests: Vec<SlowRequest>,
    count_by_session: BTreeMap<SessionId, usize>,
    /// Number of requests beyond the limits.
    pub omitted: u64,
}

impl Activity {
    /// Keeps the recent activity of a connection that is closing, so that a client cannot hide by
    /// reconnecting.
    pub(crate) fn record_closed(&self, connection: &ConnectionActivity, session: SessionId) {
        let mut closed = self.closed.lock();
        for (slot_end, counts) in connection.slots() {
            if *counts != Counts::default()
                && let Some(slot) = closed.slot_mut(slot_end)
            {
                slot.total.add(counts);
                slot.by_address.add(connection.address, counts);
                if session != SessionId::NONE {
                    slot.by_session.add((session, connection.address), counts);
                }
            }
        }
    }

    /// Counts a connection attempt that a connection limit rejected.
    pub fn record_rejected(&self, address: IpAddr, now: Instant) {
        let attempt = ConnectionActivity::new(address.to_canonical(), 0, now);
        self.record_closed(&attempt, SessionId::NONE);
    }

    /// Sets the latency in ms from which requests are recorded as slow; 0 records none.
    pub fn set_slow_threshold(&self, ms: u64) {
        self.slow_threshold_ms.store(ms, Ordering::Relaxed);
    }

    pub(crate) fn is_slow(&self, latency_ms: u64) -> bool {
        (1..=latency_ms).contains(&self.slow_threshold_ms.load(Ordering::Relaxed))
    }

    pub(crate) fn record_slow(&self, request: SlowRequest) {
        let mut slow = self.slow.lock();
        let session = request.requester.session;
        let count = slow.count_by_session.get(&session).copied().unwrap_or(0);
        if slow.requests.len() < SLOW_REQUESTS_MAX && count < SLOW_REQUESTS_PER_SESSION_MAX {
            slow.count_by_session.insert(session, count + 1);
            slow.requests.push(request);
        } else {
            slow.omitted += 1;
        }
        self.has_slow.store(true, Ordering::Relaxed);
    }

    /// Takes the slow requests since the last call, if there are any.
    pub fn take_slow(&self) -> Option<SlowRequests> {
        self.has_slow.load(Ordering::Relaxed).then(|| {
            let mut slow = self.slow.lock();
            self.has_slow.store(false, Ordering::Relaxed);
            std::mem::take(&mut *slow)
        })
    }

    /// Copies the recent samples and the activity of closed connections. The caller adds the open
    /// connections and their watches.
    pub(crate) fn snapshot(&self, now: Instant) -> ActivitySnapshot {
        let closed = self.closed.lock().recent(now).cloned().collect();
        let mut snapshot = ActivitySnapshot::new(window::length_ms(now), closed);
        snapshot.is_sampled = self.sampler.copy_recent(now, &mut snapshot.samples);
        snapshot
    }
}
