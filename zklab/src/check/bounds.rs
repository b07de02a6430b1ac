//! Computes the range of zxids from which each response may have been served.
//!
//! Most responses carry their zxid, which is then both bounds. The zookeeper-client crate hides the
//! zxid, so the range is derived from three facts: a session never sees an older state than before;
//! no response reflects a write that was sent after it arrived; and the session's next write has a
//! greater zxid.

use zkd::ids::Zxid;

use super::Sessions;
use crate::history::{History, Op, OpIndex, Outcome};

/// Upper bound that stands for "no bound".
pub(super) const NEVER: Zxid = Zxid(i64::MAX);

/// Range of possible zxids for every response.
#[derive(Debug, Default)]
pub(super) struct Bounds {
    /// Indexed by operation. Empty if every response carries its zxid.
    spans: Vec<Span>,
}

/// Inclusive range of zxids.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Span {
    pub(super) from: Zxid,
    pub(super) to: Zxid,
}

/// Returns true if the operation has a response whose zxid the client did not expose.
pub(super) fn is_hidden(op: &Op) -> bool {
    op.is_answered() && op.zxid == Zxid::ZERO
}

/// Returns the greatest zxid in the response's `Stat`, a lower bound for the response's zxid.
fn shown(op: &Op) -> Zxid {
    match op.outcome {
        Outcome::Ok => op.mzxid.max(op.czxid).max(op.pzxid),
        _ => Zxid::ZERO,
    }
}

fn is_ordered(op: &Op) -> bool {
    op.zxid > Zxid::ZERO
        && op.kind.is_write()
        && (op.outcome == Outcome::Ok || op.is_ordered_failure())
}

impl Bounds {
    pub(super) fn of(history: &History, sessions: &Sessions) -> Self {
        if !history.ops.iter().any(is_hidden) {
            return Self::default();
        }
        let later = Later::of(history);
        let mut spans: Vec<Span> = history
            .ops
            .iter()
            .map(|op| Span {
                from: op.zxid,
                to: if is_hidden(op) { NEVER } else { op.zxid },
            })
            .collect();
        for (_, ops) in sessions.iter() {
            let mut newest = Zxid::ZERO;
            for index in ops {
                let (op, span) = (&history.ops[index.at()], &mut spans[index.at()]);
                if is_hidden(op) {
                    span.from = newest.max(shown(op));
                }
                newest = newest.max(span.from);
            }
            let mut next = NEVER;
            for index in ops.iter().rev() {
                let (op, span) = (&history.ops[index.at()], &mut spans[index.at()]);
                if is_hidden(op) {
                    span.to = next.min(later.first_after(op.t1));
                }
                let before = if is_ordered(op) {
                    Zxid(op.zxid.0 - 1)
                } else {
                    span.to
                };
                next = next.min(before);
            }
        }
        Self { spans }
    }

    /// Returns the range of zxids from which the operation's response may have been served.
    pub(super) fn span(&self, history: &History, index: OpIndex) -> Span {
        let told = history.ops[index.at()].zxid;
        let exact = Span {
            from: told,
            to: told,
        };
        self.spans.get(index.at()).copied().unwrap_or(exact)
    }
}

/// Index of writes by send time, which bounds the zxid that a client can have seen at a given time.
struct Later {
    /// For each write: its send time, and the zxid just before the smallest zxid of this write and
    /// all writes sent later.
    sent: Vec<(u64, Zxid)>,
}

impl Later {
    fn of(history: &History) -> Self {
        let writes = history.ops.iter().filter(|op| is_ordered(op));
        let mut sent: Vec<(u64, Zxid)> = writes.map(|op| (op.t0, Zxid(op.zxid.0 - 1))).collect();
        sent.sort_unstable();
        let mut first = NEVER;
        for (_, before) in sent.iter_mut().rev() {
            first = first.min(*before);
            *before = first;
        }
        Self { sent }
    }

    /// Returns the greatest zxid that a client can have seen by the given time.
    fn first_after(&self, moment: u64) -> Zxid {
        let next = self.sent.partition_point(|(t0, _)| *t0 <= moment);
        self.sent.get(next).map_or(NEVER, |(_, before)| *before)
    }
}
