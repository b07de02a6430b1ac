//! A connection between two leaders.
//!
//! Txns go on being applied, those of the own log and then those of the synchronization, and answer requests and fire watches as
//! ever. Law kept here: none of that leaves before the gap ends, and if the connection is closed instead it never does.

use std::sync::Arc;

use super::{Lane, Pending, Phase, Scope, is_answered_by};
use crate::ids::ConnId;
use crate::pipeline::{Fault, Origin, Request, Submit};
use crate::planted::{self, Planted};
use crate::record::opcode::OpCode;
use crate::record::txn::TxnHeader;
use crate::time::Instant;

/// A connection waits for this part of its session's timeout. Clients ping after a third of it and give up after two.
const TIMEOUT_PART: u64 = 5;

const LEFT: Fault = Fault::Gap("its session has moved to another server");

/// The wait of one connection.
pub(super) struct Gap {
    until: Instant,
    /// So many bytes of the output are from before.
    certain: usize,
    /// A watch of it was used up, whether it may hear of that or not.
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
    /// Waits for up to `max_ms`, or closes. The audit log, if it `is_audited`, could not take a write back.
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

    /// Until when it waits for the next leader, if it does.
    pub(in crate::pipeline) fn waits_until(&self) -> Option<Instant> {
        self.gap.as_ref().map(|gap| gap.until)
    }

    /// Goes on. A reconfiguration is never asked again: the next leader may have finished it without its txn.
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
            self.break_off(Fault::Gap("its write cannot be handed on to the next one"));
        }
    }

    /// Whether its requests may be served; those that were lost with a leader go first.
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

    /// Whether a sync whose answer was lost stands before the write of this txn. It is done then: the txn was ordered
    /// after the sync had been asked.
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

    /// Its session has moved, to this server or away.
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

    /// Txns were cut off the history.
    pub(in crate::pipeline) fn on_truncated(&mut self) {
        let is_touched = self
            .gap
            .as_ref()
            .is_some_and(|gap| gap.has_fired || gap.certain < self.out.len());
        if is_touched && !planted::is(Planted::KeptThroughTrunc) {
            self.break_off(Fault::Gap("the next one lacks txns that concern it"));
        }
    }

    pub(in crate::pipeline) fn break_off(&mut self, fault: Fault) {
        self.fault = Some(fault);
        self.shut();
    }

    pub(super) fn forget_gap(&mut self) {
        if let Some(gap) = self.gap.take() {
            self.out.truncate(gap.certain);
        }
    }
}
