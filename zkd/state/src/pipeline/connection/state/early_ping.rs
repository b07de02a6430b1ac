//! Ping responses that overtake a connection's pending requests.
//!
//! A client leaves a server that has sent nothing for 2/3 of the session timeout. If its write only
//! waits for a slow quorum, no other server is better, and resuming the session needs that same
//! quorum. The client should leave a server that is cut off from its leader, or that lags behind.

use zkd_proto::error::ErrorCode;
use zkd_proto::ids::Zxid;
use zkd_proto::record::opcode::OpCode;
use zkd_proto::record::proto::xid;
use zkd_proto::time::Instant;

use super::{ConnectionState, PendingRequest};
use crate::pipeline::reply;
use crate::session::{Leases, TouchCell};

impl ConnectionState {
    /// Returns true if a ping need not wait for the pending requests.
    pub(crate) fn can_answer_ping_early(
        &self,
        leases: &Leases,
        touch: &TouchCell,
        now: Instant,
    ) -> bool {
        let oldest_at = match self.pending.front() {
            _ if self.failover_deadline().is_some() => return false,
            Some(PendingRequest::AwaitingLeader { received, .. }) => *received,
            // A slow disk must not make a client that has just reconnected time out again.
            Some(PendingRequest::Attaching { .. }) if self.pending.len() == 1 => return true,
            Some(PendingRequest::Attaching { .. }) => self.session.served_since,
            _ => return false,
        };
        let timeout_ms = u64::from(self.session.timeout_ms.unsigned_abs());
        now.ms_since(oldest_at) < timeout_ms && leases.should_keep_client(touch, now)
    }

    /// Responds to the pings in the queue, ahead of the other requests. Returns their number.
    pub(crate) fn answer_queued_pings(&mut self, now: Instant) -> usize {
        let count = self.pending.remove_pings();
        for _ in 0..count {
            self.send_early_ping_response(now);
        }
        count
    }

    /// Encodes a ping response ahead of the pending requests.
    ///
    /// It repeats the zxid of the previous response. Some clients take their last zxid from a ping
    /// response, and a newer one would make them skip the events that a pending `setWatches` owes.
    pub(crate) fn send_early_ping_response(&mut self, now: Instant) {
        let zxid = (self.counters.last_response).map_or(Zxid::NONE, |last| last.zxid);
        reply::append_reply_with_body(&mut self.output.bytes, xid::PING, zxid, ErrorCode::Ok, &[]);
        self.counters
            .record_response(OpCode::Ping.code(), xid::PING, zxid, 0, now);
    }
}
