//! Computes the range of zxids from which each response may have been served.
//!
//! Most responses carry their zxid, which is then both bounds. The zookeeper-client crate hides the
//! zxid, so the range is derived from three facts: a session never sees an older state than before;
//! no response reflects a write that was sent after it arrived; and the session's next write has a
//! greater zxid.

use std::sync::OnceLock;

use zkd_proto::ids::Zxid;

use crate::SessionOps;
use crate::history::{History, Op, OpIndex, Outcome};

/// Upper bound that stands for "no bound".
pub(crate) const UNBOUNDED: Zxid = Zxid(i64::MAX);

/// Range of possible zxids for every response.
#[derive(Debug, Default)]
pub(crate) struct ZxidBounds {
    /// Indexed by operation. Empty if every response carries its zxid.
    spans: Vec<ZxidSpan>,
    /// For each write: its response time, and the greatest zxid that was acknowledged by then.
    acknowledged_by_time: Vec<(u64, Zxid)>,
    /// Computed on first use.
    writes_by_send_time: OnceLock<WritesBySendTime>,
}

/// Inclusive range of zxids.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct ZxidSpan {
    pub(crate) from: Zxid,
    pub(crate) to: Zxid,
}

/// Returns true if the operation has a response whose zxid the client did not expose.
pub(crate) fn has_no_zxid(op: &Op) -> bool {
    op.has_response() && op.zxid == Zxid::ZERO
}

/// Returns the greatest zxid in the response's `Stat`, a lower bound for the response's zxid.
fn max_stat_zxid(op: &Op) -> Zxid {
    match op.outcome {
        Outcome::Ok => op.mzxid.max(op.czxid).max(op.pzxid),
        _ => Zxid::ZERO,
    }
}

/// Returns true for a write whose response has the zxid of its transaction.
pub(crate) fn is_ordered_write(op: &Op) -> bool {
    op.zxid > Zxid::ZERO
        && op.kind.is_write()
        && (op.outcome == Outcome::Ok || op.failed_with_error_txn())
}

fn acknowledged_by_time(history: &History) -> Vec<(u64, Zxid)> {
    let writes = history.ops.iter().filter(|op| is_ordered_write(op));
    let mut acknowledged: Vec<(u64, Zxid)> = writes.map(|op| (op.t1, op.zxid)).collect();
    acknowledged.sort_unstable();
    let mut greatest = Zxid::ZERO;
    for (_, zxid) in &mut acknowledged {
        greatest = greatest.max(*zxid);
        *zxid = greatest;
    }
    acknowledged
}

impl ZxidBounds {
    pub(crate) fn new(history: &History, sessions: &SessionOps) -> Self {
        if !history.ops.iter().any(has_no_zxid) {
            return Self::default();
        }

        let writes = WritesBySendTime::new(history);
        let mut spans: Vec<ZxidSpan> = history
            .ops
            .iter()
            .map(|op| ZxidSpan {
                from: op.zxid,
                to: if has_no_zxid(op) { UNBOUNDED } else { op.zxid },
            })
            .collect();

        for (_, ops) in sessions.iter() {
            // Lower bounds: a session never sees an older state than before.
            let mut newest = Zxid::ZERO;
            for index in ops {
                let op = &history.ops[index.get()];
                let span = &mut spans[index.get()];
                if has_no_zxid(op) {
                    span.from = newest.max(max_stat_zxid(op));
                }
                newest = newest.max(span.from);
            }

            // Upper bounds: a response is no newer than the session's later responses, and reflects
            // no write that was sent after it arrived.
            let mut next = UNBOUNDED;
            for index in ops.iter().rev() {
                let op = &history.ops[index.get()];
                let span = &mut spans[index.get()];
                if has_no_zxid(op) {
                    span.to = next.min(writes.max_visible_at(op.t1));
                }
                let before = if is_ordered_write(op) {
                    Zxid(op.zxid.0 - 1)
                } else {
                    span.to
                };
                next = next.min(before);
            }
        }

        Self {
            spans,
            acknowledged_by_time: acknowledged_by_time(history),
            writes_by_send_time: writes.into(),
        }
    }

    /// Returns the greatest zxid that a client can have seen by the given time.
    pub(crate) fn max_visible_at(&self, history: &History, time: u64) -> Zxid {
        let writes = self
            .writes_by_send_time
            .get_or_init(|| WritesBySendTime::new(history));
        writes.max_visible_at(time)
    }

    /// Returns the range of zxids whose state may have caused the rejection of a write. Unlike a
    /// read, it follows every write that was acknowledged to any client before it was sent.
    pub(crate) fn span_before_write(&self, history: &History, index: OpIndex) -> ZxidSpan {
        let op = &history.ops[index.get()];
        if !has_no_zxid(op) {
            let zxid = Zxid(op.zxid.0 - 1);
            return ZxidSpan {
                from: zxid,
                to: zxid,
            };
        }
        let mut span = self.span(history, index);
        let writes = &self.acknowledged_by_time;
        if let Some((_, zxid)) = writes[..writes.partition_point(|(t1, _)| *t1 < op.t0)].last() {
            span.from = span.from.max(span.to.min(*zxid));
        }
        span
    }

    /// Returns the range of zxids from which the operation's response may have been served.
    pub(crate) fn span(&self, history: &History, index: OpIndex) -> ZxidSpan {
        let zxid = history.ops[index.get()].zxid;
        let exact = ZxidSpan {
            from: zxid,
            to: zxid,
        };
        self.spans.get(index.get()).copied().unwrap_or(exact)
    }
}

/// Index of writes by send time, which bounds the zxid that a client can have seen at a given time.
#[derive(Debug)]
struct WritesBySendTime {
    /// For each write: its send time, and the zxid just before the smallest zxid of this write and
    /// all writes sent later.
    visible_zxid_by_send_time: Vec<(u64, Zxid)>,
}

impl WritesBySendTime {
    fn new(history: &History) -> Self {
        let writes = history.ops.iter().filter(|op| is_ordered_write(op));
        let mut sent: Vec<(u64, Zxid)> = writes.map(|op| (op.t0, Zxid(op.zxid.0 - 1))).collect();
        sent.sort_unstable();
        let mut first = UNBOUNDED;
        for (_, before) in sent.iter_mut().rev() {
            first = first.min(*before);
            *before = first;
        }
        Self {
            visible_zxid_by_send_time: sent,
        }
    }

    /// Returns the greatest zxid that a client can have seen by the given time.
    fn max_visible_at(&self, time: u64) -> Zxid {
        let next = self
            .visible_zxid_by_send_time
            .partition_point(|(t0, _)| *t0 <= time);
        self.visible_zxid_by_send_time
            .get(next)
            .map_or(UNBOUNDED, |(_, before)| *before)
    }
}
