//! Keeps one client connection open during a leader change.
//!
//! Transactions are still applied during failover, first from the server's own log and then from
//! learner synchronization. They complete requests and fire watches as usual.
//!
//! Invariant: the resulting output is held back until the failover ends, and is discarded if the
//! connection closes first. These transactions may not be committed yet, and the new leader may
//! truncate them. Sending the output early could acknowledge a write that is then lost.

use std::sync::Arc;

use super::{Lane, Pending, Phase, Scope, is_answered_by};
use crate::ids::ConnId;
use crate::pipeline::{Fault, Origin, Request, Submit};
use crate::planted::{self, Planted};
use crate::record::opcode::OpCode;
use crate::record::txn::TxnHeader;
use crate::time::Instant;

/// A connection waits for at most its session timeout divided by this number. Clients ping after
/// 1/3 of the timeout and disconnect after 2/3, so the wait ends before they would.
const TIMEOUT_PART: u64 = 5;

const LEFT: Fault = Fault::Gap("its session has moved to another server");

/// State of a connection that waits for the next leader.
pub(super) struct Gap {
    until: Instant,
    /// Number of bytes at the front of the output buffer that predate the failover and may be sent.
    certain: usize,
    /// Whether one of the connection's watches fired during the failover, even if an ACL suppressed
    /// the event.
    has_fired: bool,
}

impl Gap {
    #[cold]
    pub(super) fn take_output(&mut self, from: &mut Vec<u8>, to: &mut Vec<u8>) {
        if planted::is(Planted::GapLeaks) {
            self.certain = from.len();
        }
        to.extend(from.drain(..std::mem::take(&mut self.certain)));
    }
}

impl Pending {
    fn is_write(&self) -> bool {
        matches!(self, Self::Submitted { op, .. } if *op != OpCode::Sync)
    }
}

impl Lane {
    /// Starts holding the connection's output for up to `max_ms`, or closes the connection if it
    /// cannot be kept.
    ///
    /// A connection is closed if it is still establishing its session, or if the session has moved
    /// away. If `is_audited` is set, it is also closed if it has a write in flight, because the
    /// audit log could not retract the line for a write that is truncated later.
    pub(in crate::pipeline) fn begin_gap(&mut self, now: Instant, max_ms: u64, is_audited: bool) {
        let is_attaching = self.scope == Scope::Upgrading
            || matches!(self.pending.front(), Some(Pending::Attaching { .. }));
        if self.phase != Phase::Serving
            || is_attaching
            || is_audited && self.pending.iter().any(Pending::is_write)
        {
            return self.shut();
        }
        if self.is_left {
            return self.break_off(LEFT);
        }
        let syncs = self.pending.iter().filter(|pending| !pending.is_write());
        self.syncs = syncs.filter_map(Pending::serial).collect();
        let wait_ms = max_ms.min(u64::from(self.timeout_ms.unsigned_abs()) / TIMEOUT_PART);
        self.gap = Some(Gap {
            until: now + wait_ms,
            certain: self.out.len(),
            has_fired: false,
        });
    }

    /// Returns the deadline for the next leader, or `None` if the connection is not waiting for
    /// one.
    pub(in crate::pipeline) fn waits_until(&self) -> Option<Instant> {
        self.gap.as_ref().map(|gap| gap.until)
    }

    /// Releases the held output and marks the pending requests for resending.
    ///
    /// Closes the connection instead if a pending request must not be resent: a write unless
    /// `resend_writes` is set, a request that was already resent once, or a reconfiguration. The
    /// new leader may have completed a reconfiguration without its transaction.
    pub(in crate::pipeline) fn end_gap(&mut self, hands_on: bool) {
        let is_stuck = |pending: &Pending| {
            pending.is_write() && !hands_on
                || matches!(
                    pending,
                    Pending::Submitted {
                        op: OpCode::Reconfig,
                        ..
                    }
                )
        };
        self.gap = None;
        self.asks_again = true;
        // A request that was lost twice may be what breaks the link, for example by its size.
        let oldest = self.pending.iter().find_map(Pending::serial);
        if oldest.is_some_and(|serial| serial < self.resent_below) {
            return self.break_off(Fault::Gap("a request of this client was lost twice"));
        }
        if self.pending.iter().any(is_stuck) {
            self.break_off(Fault::Gap("its pending write cannot be resent to the new leader"));
        }
    }

    /// Returns false during a failover. Otherwise submits the requests that were lost with the old
    /// leader, so that they precede new ones, and the `sync` request that checks for a session
    /// move.
    #[inline]
    pub(in crate::pipeline) fn goes_on(&mut self, conn: ConnId, submit: &mut Vec<Submit>) -> bool {
        if self.gap.is_some() {
            return false;
        }
        if self.asks_again {
            self.ask_again(conn, submit);
        }
        if std::mem::take(&mut self.doubt) {
            submit.push(Submit::Request(self.sync(conn)));
        }
        true
    }

    #[cold]
    fn ask_again(&mut self, conn: ConnId, submit: &mut Vec<Submit>) {
        self.asks_again = false;
        self.resent_below = self.next_serial;
        for pending in &self.pending {
            if let Pending::Submitted {
                xid, op, echo, ids, ..
            } = pending
            {
                submit.push(Submit::Request(Request {
                    session: self.session,
                    cxid: *xid,
                    op: *op,
                    payload: echo.clone(),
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
    pub(in crate::pipeline) fn has_sync_before(&self, header: &TxnHeader) -> bool {
        self.gap.is_some()
            && matches!(
                self.pending.front(),
                Some(Pending::Submitted {
                    op: OpCode::Sync,
                    ..
                })
            )
            && is_answered_by(
                self.pending.iter().find(|pending| pending.is_write()),
                header,
            )
            && !planted::is(Planted::SyncHidesWrite)
    }

    /// Records that the session has moved to this server (`is_here`) or to another one. In the
    /// second case a connection that waits for a leader is closed, because its resent writes could
    /// follow the session's newer ones.
    pub(in crate::pipeline) fn on_move(&mut self, is_here: bool) {
        self.is_left = !is_here && !planted::is(Planted::LateWrite);
        if self.is_left && self.gap.is_some() {
            self.break_off(LEFT);
        }
    }

    pub(in crate::pipeline) fn on_watch_fired(&mut self) {
        if let Some(gap) = &mut self.gap {
            gap.has_fired = true;
        }
    }

    /// Handles a truncation of the history. Closes the connection if it produced output or used up
    /// a watch during the failover, because the transaction that caused this may be gone.
    pub(in crate::pipeline) fn on_truncated(&mut self) {
        let is_touched = self
            .gap
            .as_ref()
            .is_some_and(|gap| gap.has_fired || gap.certain < self.out.len());
        if is_touched && !planted::is(Planted::KeptThroughTrunc) {
            self.break_off(Fault::Gap("the new leader lacks transactions that affect this connection"));
        }
    }

    pub(in crate::pipeline) fn break_off(&mut self, fault: Fault) {
        self.fault = Some(fault);
        self.shut();
    }

    /// Leaves the failover state and discards the output that was held back.
    pub(super) fn forget_gap(&mut self) {
        if let Some(gap) = self.gap.take() {
            self.out.truncate(gap.certain);
        }
    }
}
