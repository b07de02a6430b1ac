//! The lifetimes of sessions, which decide when their ephemeral znodes may and must disappear.
//!
//! A session ends at one zxid, at which all its ephemerals are deleted. That zxid is greater than
//! those of the session's writes and of all responses that show one of its ephemerals.

use std::collections::BTreeSet;

use zkd_proto::ids::Zxid;

use super::Replay;
use super::doubts::DoubtKind;
use super::effects::EventOrder;
use crate::bounds::{UNBOUNDED, has_no_zxid};
use crate::history::{History, OpIndex, OpKind, Outcome, PathId, SessionIndex};
use crate::op_index;
use crate::writes::WriteIndex;

/// What the history shows about the end of one session.
#[derive(Clone, Debug)]
pub(super) struct SessionLifetime {
    /// The greatest zxid at which the session was certainly alive.
    pub(super) alive_at: Zxid,
    /// The operation that shows this, or `None` for the final state.
    pub(super) alive_proof: Option<OpIndex>,
    /// The acknowledged close of a global session, with the greatest zxid that it can have.
    pub(super) close: Option<(Zxid, OpIndex)>,
    /// True if the session was alive until the zxid of `close`.
    has_exact_close: bool,
    /// The greatest zxid that a write of the session can have.
    pub(super) writes_until: Zxid,
    /// True if a server has reported the session as expired.
    pub(super) has_expired: bool,
    /// The zxid by which the replay has found the session to have ended.
    pub(super) ended_by: Option<Zxid>,
    /// The znodes that the session has owned in the model.
    pub(super) ephemerals: BTreeSet<PathId>,
}

impl SessionLifetime {
    fn record_alive(&mut self, zxid: Zxid, proof: Option<OpIndex>) {
        if self.alive_at < zxid {
            self.alive_at = zxid;
            self.alive_proof = proof;
        }
    }
}

/// Returns for each session whether it is known to be global. A client cannot tell the kind of its
/// session, except that only a global one owns ephemerals.
pub(crate) fn global_sessions(history: &History) -> Vec<bool> {
    let mut is_global = vec![history.has_only_global_sessions; history.sessions.len()];
    for op in history.ops.iter().filter(|op| op.outcome == Outcome::Ok) {
        let has_ephemeral_part = || {
            history
                .details_of(op)
                .parts
                .iter()
                .any(|part| part.ephemeral)
        };
        if op.ephemeral || op.kind == OpKind::Multi && has_ephemeral_part() {
            is_global[op.session.0 as usize] = true;
        }
        if let Some(owner) = op.owner {
            is_global[owner.0 as usize] = true;
        }
    }

    for owner in history.finals.iter().filter_map(|last| last.owner) {
        is_global[owner.0 as usize] = true;
    }
    is_global
}

/// Collects the evidence about all sessions.
pub(super) fn lifetimes(writes: &WriteIndex<'_>) -> Vec<SessionLifetime> {
    let history = writes.history;
    let is_global = global_sessions(history);
    let unknown = SessionLifetime {
        alive_at: Zxid::ZERO,
        alive_proof: None,
        close: None,
        has_exact_close: true,
        writes_until: UNBOUNDED,
        has_expired: false,
        ended_by: None,
        ephemerals: BTreeSet::new(),
    };
    let mut lifetimes = vec![unknown; history.sessions.len()];

    for (index, op) in history.ops.iter().enumerate() {
        let index = op_index(index);
        let span = writes.bounds.span(history, index);
        if let Some(owner) = op.owner {
            lifetimes[owner.0 as usize].record_alive(span.from, Some(index));
        }

        let own = &mut lifetimes[op.session.0 as usize];
        match (op.kind, op.outcome) {
            // The close that a client repeats may find the session closed.
            (OpKind::Close, Outcome::Unknown) => own.has_exact_close = false,
            (OpKind::Close, Outcome::Ok) if is_global[op.session.0 as usize] => {
                own.has_exact_close &= !has_no_zxid(op);
                own.writes_until = span.to;
                own.close = (span.to < UNBOUNDED).then_some((span.to, index));
            }
            (OpKind::Close, _) => {}
            _ => own.record_alive(writes.applied_zxid(index).unwrap_or_default(), Some(index)),
        }
    }

    for lifetime in lifetimes
        .iter_mut()
        .filter(|lifetime| lifetime.has_exact_close)
    {
        if let Some((zxid, close)) = lifetime.close {
            lifetime.record_alive(Zxid(zxid.0 - 1), Some(close));
        }
    }
    for last in &history.finals {
        if let Some(owner) = last.owner {
            lifetimes[owner.0 as usize].record_alive(last.zxid, None);
        }
    }

    // A server also reports another server's local session as expired, which stops no write.
    for (session, at_us) in &history.expired {
        let lifetime = &mut lifetimes[session.0 as usize];
        lifetime.has_expired = true;
        if is_global[session.0 as usize] {
            let visible = writes.bounds.max_visible_at(history, *at_us);
            lifetime.writes_until = lifetime.writes_until.min(visible);
        }
    }
    lifetimes
}

impl Replay<'_, '_> {
    /// Deletes the ephemerals of a session whose close was acknowledged.
    pub(super) fn apply_close(&mut self, close: OpIndex) {
        let session = self.writes.op(close).session;
        let lifetime = &self.sessions[session.0 as usize];

        if lifetime.has_exact_close {
            for path in self.ephemerals_of(session) {
                if !self.has_doubt(path, DoubtKind::Deletion) && !self.may_appear(path) {
                    self.delete(close, path, EventOrder::Unspecified);
                }
            }
        }
        self.end_session(session, Some(close));
    }

    /// Records that a session has ended at an unknown zxid up to the current one.
    pub(super) fn end_session(&mut self, session: SessionIndex, close: Option<OpIndex>) {
        let ended_by = &mut self.sessions[session.0 as usize].ended_by;
        if ended_by.replace(self.now).is_some() {
            return;
        }

        for path in self.ephemerals_of(session) {
            self.discard(path, close);
        }
    }

    fn ephemerals_of(&self, session: SessionIndex) -> Vec<PathId> {
        let owned = self.sessions[session.0 as usize].ephemerals.iter().copied();
        owned
            .filter(|path| self.state(*path).session() == Some(session))
            .collect()
    }
}
