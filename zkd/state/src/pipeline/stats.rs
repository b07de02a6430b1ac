//! Client statistics for the `srvr`, `stat`, `mntr` and `cons` commands.

use std::net::IpAddr;

use zkd_proto::ids::{ConnId, SessionId, Xid, Zxid};
use zkd_proto::time::Instant;

use crate::metrics::Metrics;

/// Summary of request latencies, from arrival to response, in ms.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Latency {
    /// Minimum latency; 0 if there was no request.
    pub min_ms: u64,
    /// Maximum latency.
    pub max_ms: u64,
    /// Sum of all latencies.
    pub total_ms: u64,
    /// Number of requests.
    pub count: u64,
}

impl Latency {
    /// Adds `count` requests that each took `ms`.
    pub fn add(&mut self, ms: u64, count: u64) {
        if count == 0 {
            return;
        }
        self.min_ms = if self.count == 0 {
            ms
        } else {
            self.min_ms.min(ms)
        };
        self.max_ms = self.max_ms.max(ms);
        self.total_ms += ms * count;
        self.count += count;
    }

    /// Adds the requests counted in `other`.
    pub fn merge(&mut self, other: &Self) {
        if other.count == 0 {
            return;
        }
        self.min_ms = if self.count == 0 {
            other.min_ms
        } else {
            self.min_ms.min(other.min_ms)
        };
        self.max_ms = self.max_ms.max(other.max_ms);
        self.total_ms += other.total_ms;
        self.count += other.count;
    }

    /// Returns the mean latency in ms.
    #[must_use]
    #[expect(
        clippy::cast_precision_loss,
        reason = "the mean is only displayed, with four digits"
    )]
    pub fn avg_ms(&self) -> f64 {
        if self.count == 0 {
            0.0
        } else {
            self.total_ms as f64 / self.count as f64
        }
    }
}

/// Server-wide statistics since startup or the last reset.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct ServerStats {
    /// Number of frames received from clients.
    pub packets_received: u64,
    /// Number of frames sent to clients.
    pub packets_sent: u64,
    /// Number of requests that currently wait for a response.
    pub outstanding: u64,
    /// Number of open connections.
    pub connections: u64,
    /// Latency of all requests.
    pub latency: Latency,
}

/// Statistics of one connection, as reported by the `cons` command.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ConnectionStats {
    /// The connection's id.
    pub id: ConnId,
    /// The client's address.
    pub peer: IpAddr,
    /// The session id, or 0 before the handshake.
    pub session: SessionId,
    /// The negotiated timeout in ms.
    pub timeout_ms: i32,
    /// Time at which the connection was accepted.
    pub established: Instant,
    /// Time of the client's last activity.
    pub last_touch: Instant,
    /// Frames received.
    pub received: u64,
    /// Frames sent.
    pub sent: u64,
    /// Number of requests that currently wait for a response.
    pub queued: usize,
    /// Opcode of the last completed request, if any.
    pub last_op: Option<i32>,
    /// Xid of the last completed request.
    pub last_cxid: Xid,
    /// Zxid in the last response.
    pub last_zxid: Zxid,
    /// Time of the last response.
    pub last_response: Instant,
    /// Latency of the last completed request, in ms.
    pub last_latency_ms: u64,
    /// Latency of all requests on this connection.
    pub latency: Latency,
}

/// Counters for one batch of requests or transactions. They are added to the server's statistics at
/// the end, so that the statistics are locked only once.
pub(crate) struct BatchStats<'a> {
    pub(super) metrics: &'a Metrics,
    pub(super) received: u64,
    pub(super) sent: u64,
    pub(super) latency: Latency,
    /// Number of reads served immediately.
    pub(super) immediate_reads: u64,
    /// Number of reads that were queued first.
    pub(super) queued_reads: u64,
    /// Number of completed writes and `sync` requests.
    pub(super) writes: u64,
    /// Total size in bytes of the completed writes.
    pub(super) write_bytes: u64,
    /// The latency in ms of the latest writes, and their number, which the metrics still lack.
    equal_writes: (u64, u64),
}

impl<'a> BatchStats<'a> {
    pub(super) fn new(metrics: &'a Metrics) -> Self {
        Self {
            metrics,
            received: 0,
            sent: 0,
            latency: Latency::default(),
            immediate_reads: 0,
            queued_reads: 0,
            writes: 0,
            write_bytes: 0,
            equal_writes: (0, 0),
        }
    }

    /// Counts a completed write. Consecutive ones of equal latency update the metrics together.
    #[inline]
    pub(super) fn add_write(&mut self, latency_ms: u64) {
        if latency_ms != self.equal_writes.0 {
            self.record_latest_writes();
            self.equal_writes = (latency_ms, 0);
        }
        self.equal_writes.1 += 1;
        self.writes += 1;
    }

    pub(super) fn record_latest_writes(&self) {
        let (latency_ms, count) = self.equal_writes;
        self.metrics
            .updatelatency
            .record_us_repeated(latency_ms * 1000, count);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn add_counts_each_request() {
        let mut latency = Latency::default();
        latency.add(6, 3);
        assert_eq!((latency.total_ms, latency.count), (18, 3));
    }
}
