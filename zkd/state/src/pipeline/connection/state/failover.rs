//! Keeps one client connection open during a leader change.
//!
//! Transactions are still applied during failover, first from the server's own log and then from
//! learner synchronization. They complete requests and fire watches as usual.
//!
//! Invariant: the resulting output is held back until the failover ends, and is discarded if the
//! connection closes first. These transactions may not be committed yet, and the new leader may
//! truncate them. Sending the output early could acknowledge a write that is then lost.

use std::sync::Arc;

use zkd_proto::ids::{ConnId, SessionId};
use zkd_proto::planted::{self, Planted};
use zkd_proto::record::opcode::OpCode;
use zkd_proto::record::txn::TxnHeader;
use zkd_proto::time::Instant;

use super::queue::{PendingRequest, is_completed_by};
use super::session::SessionScope;
use super::{ConnectionPhase, ConnectionState};
use crate::pipeline::output::Output;
use crate::pipeline::{CloseReason, DriverSubmission, Origin, Request};

/// A connection waits for at most its session timeout divided by this number. Clients ping after
/// 1/3 of the timeout and disconnect after 2/3, so the wait ends before they would.
const HOLD_SESSION_TIMEOUT_DIVISOR: u64 = 5;

const SESSION_MOVED: CloseReason = CloseReason::Gap("its session has moved to another server");

/// State that lets a connection outlast leader changes and detect that its session has moved.
#[derive(Default)]
pub(super) struct FailoverState {
    /// Set while the connection waits for the next leader.
    pub(super) hold: Option<FailoverHold>,
    /// Whether the requests in flight were lost in a failover and must be sent to the new leader.
    needs_resend: bool,
    /// Requests with a lower serial number have been sent a second time.
    resent_below: u64,
    /// Whether the session's latest move was to another server.
    has_moved_away: bool,
    /// Whether a newer connection on another server has taken over the session.
    pub(super) is_superseded: bool,
    /// Whether an observer master may drop this connection's writes, because it is superseded.
    pub(super) may_lose_writes: bool,
    /// Whether an internal `sync` request must be sent to find out if a pending write was rejected
    /// or dropped. A `SessionMoved` transaction that matched it may belong to another connection.
    pub(super) needs_move_check: bool,
}

/// State of a connection that waits for the next leader.
pub(super) struct FailoverHold {
    deadline: Instant,
    /// Offset in the output up to which it predates the failover and may be sent.
    pre_failover_output_len: usize,
    /// Whether one of the connection's watches fired during the failover, even if an ACL suppressed
    /// the event.
    has_fired: bool,
}

impl FailoverHold {
    /// Removes and returns the part of `from` that may be sent.
    #[cold]
    pub(super) fn take_output(&mut self, from: &mut Output) -> Output {
        if planted::is(Planted::GapLeaks) {
            self.pre_failover_output_len = from.bytes.len();
        }
        from.split_to(std::mem::take(&mut self.pre_failover_output_len))
    }
}

impl PendingRequest {
    fn is_write(&self) -> bool {
        matches!(self, Self::AwaitingLeader { op, .. } if *op != OpCode::Sync)
    }
}

impl ConnectionState {
    /// Starts holding the connection's output for up to `max_ms`, or closes the connection if it
    /// cannot be kept.
    ///
    /// A connection is closed if it is still establishing its session, or if the session has moved
    /// away. If `is_audited` is set, it is also closed if it has a write in flight, because the
    /// audit log could not retract the line for a write that is truncated later.
    pub(in crate::pipeline) fn begin_failover(
        &mut self,
        now: Instant,
        max_ms: u64,
        is_audited: bool,
    ) {
        let is_attaching = self.session.scope == SessionScope::Upgrading || self.takeover.is_some();
        if self.phase != ConnectionPhase::Serving
            || is_attaching
            || is_audited && self.pending.iter().any(PendingRequest::is_write)
        {
            return self.shut_down();
        }
        if self.failover.has_moved_away {
            return self.close_with(SESSION_MOVED);
        }

        let syncs = self.pending.iter().filter(|pending| !pending.is_write());
        self.pending.syncs = syncs
            .filter_map(PendingRequest::serial_if_awaiting_leader)
            .collect();

        let wait_ms = max_ms
            .min(u64::from(self.session.timeout_ms.unsigned_abs()) / HOLD_SESSION_TIMEOUT_DIVISOR);
        self.failover.hold = Some(FailoverHold {
            deadline: now + wait_ms,
            pre_failover_output_len: self.output.bytes.len(),
            has_fired: false,
        });
    }

    /// Returns the deadline for the next leader, or `None` if the connection is not waiting for
    /// one.
    pub(in crate::pipeline) fn failover_deadline(&self) -> Option<Instant> {
        self.failover.hold.as_ref().map(|hold| hold.deadline)
    }

    /// Releases the held output and marks the pending requests for resending.
    ///
    /// Closes the connection instead if a pending request must not be resent: a write unless
    /// `resend_writes` is set, a request that was already resent once, or a reconfiguration. The
    /// new leader may have completed a reconfiguration without its transaction.
    pub(in crate::pipeline) fn end_failover(&mut self, resend_writes: bool) {
        let cannot_resend = |pending: &PendingRequest| {
            pending.is_write() && !resend_writes
                || matches!(
                    pending,
                    PendingRequest::AwaitingLeader {
                        op: OpCode::Reconfig,
                        ..
                    }
                )
        };

        self.failover.hold = None;
        self.failover.needs_resend = true;

        // A request that was lost twice may be what breaks the link, for example by its size.
        let oldest = self
            .pending
            .iter()
            .find_map(PendingRequest::serial_if_awaiting_leader);
        if oldest.is_some_and(|serial| serial < self.failover.resent_below) {
            return self.close_with(CloseReason::Gap("a request of this client was lost twice"));
        }
        if self.pending.iter().any(cannot_resend) {
            self.close_with(CloseReason::Gap(
                "its pending write cannot be resent to the new leader",
            ));
        }
    }

    /// Returns false during a failover. Otherwise submits the requests that were lost with the old
    /// leader, so that they precede new ones, and the `sync` request that checks for a session
    /// move.
    #[inline]
    pub(in crate::pipeline) fn resubmit_unless_in_failover(
        &mut self,
        conn: ConnId,
        submit: &mut Vec<DriverSubmission>,
    ) -> bool {
        if self.failover.hold.is_some() {
            return false;
        }
        if self.failover.needs_resend {
            self.resend_pending(conn, submit);
        }
        self.submit_move_check(conn, submit);
        true
    }

    /// Submits the `sync` request that checks for a session move, if one is needed.
    #[inline]
    pub(in crate::pipeline) fn submit_move_check(
        &mut self,
        conn: ConnId,
        submit: &mut Vec<DriverSubmission>,
    ) {
        if std::mem::take(&mut self.failover.needs_move_check) {
            submit.push(DriverSubmission::Request(self.internal_sync(conn)));
        }
    }

    #[cold]
    fn resend_pending(&mut self, conn: ConnId, submit: &mut Vec<DriverSubmission>) {
        self.failover.needs_resend = false;
        self.failover.resent_below = self.pending.next_serial;
        for pending in self.pending.iter() {
            if let PendingRequest::AwaitingLeader {
                xid,
                op,
                request_body,
                ids,
                ..
            } = pending
            {
                submit.push(DriverSubmission::Request(Request {
                    session: self.session.id,
                    cxid: *xid,
                    op: *op,
                    payload: request_body.clone(),
                    ids: Arc::clone(ids),
                    origin: Origin::Local(conn),
                }));
            }
        }
    }

    /// Returns true if, during a failover, a pending `sync` request precedes the write that the
    /// transaction with `header` completes.
    ///
    /// The response to that `sync` request was lost, but the request is satisfied, because the
    /// leader ordered the write after receiving it. It must be completed first. Otherwise the
    /// transaction would not match the front of the queue, and the write would be resent and
    /// applied twice.
    pub(in crate::pipeline) fn has_pending_sync_before_write(&self, header: &TxnHeader) -> bool {
        self.failover.hold.is_some()
            && matches!(
                self.pending.front(),
                Some(PendingRequest::AwaitingLeader {
                    op: OpCode::Sync,
                    ..
                })
            )
            && is_completed_by(
                self.pending.iter().find(|pending| pending.is_write()),
                header,
            )
            && !planted::is(Planted::SyncHidesWrite)
    }

    /// Records that the session has moved to this server (`is_here`) or to another one. In the
    /// second case a connection that waits for a leader is closed, because its resent writes could
    /// follow the session's newer ones.
    pub(in crate::pipeline) fn on_move(&mut self, is_here: bool) {
        self.failover.has_moved_away = !is_here && !planted::is(Planted::LateWrite);
        // The move that attached this connection precedes its first `sync`. On an observer, that
        // move may name the observer master instead of this server.
        let is_attaching =
            matches!(self.phase, ConnectionPhase::Handshaking { .. }) || self.takeover.is_some();
        self.failover.is_superseded = self.failover.has_moved_away && !is_attaching;
        if self.failover.has_moved_away && self.failover.hold.is_some() {
            self.close_with(SESSION_MOVED);
        }
    }

    /// Returns the global session if this is its newest connection, according to the transactions
    /// that the current leader has delivered.
    pub(in crate::pipeline) fn attached_session(&self) -> Option<SessionId> {
        let is_newest = self.phase == ConnectionPhase::Serving
            && self.takeover.is_none()
            && self.failover.hold.is_none()
            && !self.failover.has_moved_away;
        let is_global = self.session.scope == SessionScope::Global && !self.session.read_only;
        (is_newest && is_global).then_some(self.session.id)
    }

    /// Follows the writes of a superseded connection with a `sync` request, whose completion closes
    /// it. An observer master drops those writes without a response, so the client would otherwise
    /// wait until it times out. An idle connection stays open, as in Apache ZooKeeper: its client
    /// would reconnect and take the session back from the newer connection.
    pub(in crate::pipeline) fn watch_for_dropped_writes(&mut self) {
        self.failover.may_lose_writes = self.failover.is_superseded;
        self.failover.needs_move_check |=
            self.failover.may_lose_writes && self.pending.iter().any(PendingRequest::is_write);
    }

    pub(in crate::pipeline) fn on_watch_fired(&mut self) {
        if let Some(hold) = &mut self.failover.hold {
            hold.has_fired = true;
        }
    }

    /// Handles a truncation of the history. Closes the connection if it produced output or used up
    /// a watch during the failover, because the transaction that caused this may be gone.
    pub(in crate::pipeline) fn on_truncated(&mut self) {
        let is_affected = self.failover.hold.as_ref().is_some_and(|hold| {
            hold.has_fired || hold.pre_failover_output_len < self.output.bytes.len()
        });
        // Another tree may have the same children in another order.
        let is_affected = is_affected || self.long_list.is_some();
        if is_affected && !planted::is(Planted::KeptThroughTrunc) {
            self.close_with(CloseReason::Gap(
                "the new leader lacks transactions that affect this connection",
            ));
        }
    }

    pub(in crate::pipeline) fn close_with(&mut self, reason: CloseReason) {
        self.close_reason = Some(reason);
        self.shut_down();
    }

    /// Leaves the failover state and discards the output that was held back.
    pub(super) fn discard_held_output(&mut self) {
        if let Some(hold) = self.failover.hold.take() {
            self.output.truncate(hold.pre_failover_output_len);
        }
    }
}
