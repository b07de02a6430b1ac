//! Turns a history into the steps of its replay.
//!
//! The zookeeper-client crate hides most zxids. Its read is replayed at its lower bound, where the
//! znode had the same state. Its delete is a doubt that must have taken effect by its upper bound,
//! and each of its other outcomes must be possible somewhere in its range.

use hashbrown::HashMap;
use zkd_proto::ids::Zxid;

use super::Replay;
use super::outcomes::is_state_error;
use crate::bounds::{UNBOUNDED, has_no_zxid, is_ordered_write};
use crate::history::{Op, OpIndex, OpKind, Outcome, SessionIndex};
use crate::writes::WriteIndex;
use crate::{Rule, SessionOps, op_index};

/// Step of the replay. The steps at one zxid run in the order of these variants.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Step {
    /// A write that took effect at this zxid.
    Write(OpIndex),
    /// A close that had taken effect by this zxid.
    Close(OpIndex),
    /// A delete that took effect after the given zxid, and by this one.
    HiddenDelete(OpIndex, Zxid),
    Read(OpIndex),
    /// A rejected write, whose error transaction leaves the state unchanged.
    Rejection(OpIndex),
    /// An index into the history's final znodes.
    FinalZnode(usize),
    /// The first state that can explain an outcome with a hidden zxid.
    OutcomeRangeStart(OpIndex),
    /// The indexes of a connection and of one of its checkpoints.
    Events(u32, u32),
    /// A write that may take effect after this zxid, and by the given one.
    Doubt(OpIndex, Zxid),
    /// The last state that can explain an outcome with a hidden zxid.
    OutcomeRangeEnd(OpIndex),
    /// The final state is complete.
    End,
}

/// Returns the zxid at which a read is replayed.
pub(super) fn read_zxid(writes: &WriteIndex<'_>, index: OpIndex) -> Zxid {
    // The `session` module reports a read that is older than its lower bound.
    let lower_bound = writes.bounds.span(writes.history, index).from;
    let shown = writes.op(index).mzxid.max(writes.op(index).pzxid);
    lower_bound.min(writes.max_zxid_of(index).max(shown))
}

impl Replay<'_, '_> {
    /// Returns all steps with their zxids, in the order of the replay.
    pub(super) fn schedule(&mut self, sessions: &SessionOps) -> Vec<(Zxid, Step)> {
        let history = self.history;
        let mut steps = Vec::with_capacity(history.ops.len());
        let mut barriers = HashMap::new();

        for (index, op) in history.ops.iter().enumerate() {
            let index = op_index(index);
            if op.kind == OpKind::Multi && op.has_response() {
                self.findings.count_case(Rule::Multi);
            }

            if op.kind == OpKind::Close {
                let closed_by = self.sessions[op.session.0 as usize].close;
                let own = closed_by.filter(|(_, close)| *close == index);
                steps.extend(own.map(|(zxid, _)| (zxid, Step::Close(index))));
            } else if let Some(zxid) = self.writes.applied_zxid(index) {
                steps.push((zxid, Step::Write(index)));
            } else if op.has_response() {
                self.schedule_response(index, op, &mut steps);
            } else if op.kind.is_write() {
                let barriers = barriers
                    .entry(op.session)
                    .or_insert_with(|| self.order_barriers(sessions, op.session));
                let start = self.responses.committed_before(op.t0);
                steps.push((start, Step::Doubt(index, self.doubt_end(op, barriers))));
            }
        }

        let finals = history.finals.iter().enumerate();
        steps.extend(finals.map(|(index, last)| (last.zxid, Step::FinalZnode(index))));
        steps.extend(history.end.map(|end| (end, Step::End)));
        steps.extend(self.watches.steps());

        steps.sort_unstable();
        steps
    }

    /// Adds the steps for a response, other than that to a write whose zxid is known.
    fn schedule_response(&self, index: OpIndex, op: &Op, steps: &mut Vec<(Zxid, Step)>) {
        let shows_state = match op.outcome {
            Outcome::Failed(code) => is_state_error(code),
            _ => true,
        };
        if !shows_state || op.zxid < Zxid::ZERO || !(op.kind.is_read() || op.kind.is_write()) {
            return;
        }

        if op.kind.is_read() && (op.outcome == Outcome::Ok || !has_no_zxid(op)) {
            return steps.push((read_zxid(self.writes, index), Step::Read(index)));
        }
        if !has_no_zxid(op) {
            return steps.push((op.zxid, Step::Rejection(index)));
        }
        if op.kind == OpKind::Multi {
            return;
        }

        let range = self.outcome_range(index);
        steps.push((range.from, Step::OutcomeRangeStart(index)));
        steps.push((range.to.max(range.from), Step::OutcomeRangeEnd(index)));

        if op.kind == OpKind::Delete && op.outcome == Outcome::Ok {
            let after = range.from.max(self.responses.committed_before(op.t0));
            steps.push((after, Step::Doubt(index, range.to)));
            if after < range.to && range.to < UNBOUNDED {
                steps.push((range.to, Step::HiddenDelete(index, after)));
            }
        }
    }

    /// Returns the xids and zxids of the requests after which a session's earlier writes can no
    /// longer take effect. Apache ZooKeeper can apply a write after a later one of the same session
    /// (`moving-session.toml`), so it has none.
    fn order_barriers(&self, sessions: &SessionOps, session: SessionIndex) -> Vec<(i32, Zxid)> {
        if !self.is_zkd() {
            return Vec::new();
        }

        let barriers = sessions.of(session).iter().filter_map(|index| {
            let op = self.writes.op(*index);
            let is_close = op.kind == OpKind::Close && op.outcome == Outcome::Ok;
            let zxid = self.writes.bounds.span(self.history, *index).to;
            (is_close || is_ordered_write(op)).then_some((op.xid, zxid))
        });
        barriers.collect()
    }

    /// Returns the greatest zxid at which a write without a response can take effect.
    fn doubt_end(&self, op: &Op, barriers: &[(i32, Zxid)]) -> Zxid {
        let next = barriers.get(barriers.partition_point(|(xid, _)| *xid <= op.xid));
        let session_end = self.sessions[op.session.0 as usize].writes_until;
        next.map_or(session_end, |(_, zxid)| session_end.min(*zxid))
    }
}
