//! A connection's packet counts and latencies, for the `cons` command.

use zkd_proto::ids::{Xid, Zxid};
use zkd_proto::time::Instant;

use crate::pipeline::stats::Latency;

/// Statistics of one connection since it was accepted or since `crst`.
#[derive(Default)]
pub(crate) struct ConnectionCounters {
    /// Number of packets received.
    pub(crate) received: u64,
    /// Number of packets sent, including watch events.
    pub(crate) sent: u64,
    pub(super) last_response: Option<LastResponse>,
    pub(super) latency: Latency,
}

/// Statistics about a connection's most recent response.
#[derive(Clone, Copy)]
pub(super) struct LastResponse {
    pub(super) op: i32,
    pub(super) xid: Xid,
    pub(super) zxid: Zxid,
    pub(super) at: Instant,
    pub(super) latency_ms: u64,
}

impl ConnectionCounters {
    pub(crate) fn record_response(
        &mut self,
        op: i32,
        xid: Xid,
        zxid: Zxid,
        latency_ms: u64,
        at: Instant,
    ) {
        self.sent += 1;
        self.latency.add(latency_ms, 1);
        self.last_response = Some(LastResponse {
            op,
            xid,
            zxid,
            at,
            latency_ms,
        });
    }
}
