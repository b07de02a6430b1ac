//! Checks that ephemerals live exactly as long as their session and are deleted together.
//!
//! A session ends at one zxid. That zxid is greater than those of the session's acknowledged writes
//! and of all reads that found one of its ephemerals. It is at most that of the response to a
//! close, and of any read that missed an ephemeral that no client deleted. It therefore suffices to
//! compare the latest evidence that the session was alive with the earliest evidence that it had
//! ended.

use zkd::ids::Zxid;
use zkd::planted::{self, Planted};

use super::bounds::{NEVER, Span, is_hidden};
use super::timeline::{Change, Timeline};
use super::{Findings, Rule, op_index};
use crate::history::{Kind, Op, OpIndex, Outcome, PathId};

/// A zxid and the operation that observed it. `None` stands for the final state.
type Sign = (Zxid, Option<OpIndex>);

/// Bounds on the zxid at which one session ended.
#[derive(Clone, Copy, Default)]
struct Life {
    last_alive: Option<Sign>,
    first_gone: Option<Sign>,
    /// The create of the ephemeral whose absence showed that the session had ended.
    missing: Option<OpIndex>,
}

impl Life {
    fn alive(&mut self, zxid: Zxid, by: Option<OpIndex>) {
        if self.last_alive.is_none_or(|(known, _)| known < zxid) {
            self.last_alive = Some((zxid, by));
        }
    }

    fn gone(&mut self, zxid: Zxid, by: OpIndex, missing: Option<OpIndex>) {
        if self.first_gone.is_none_or(|(known, _)| zxid < known) {
            self.first_gone = Some((zxid, Some(by)));
            self.missing = missing;
        }
    }
}

pub(super) fn check(timeline: &Timeline<'_>, findings: &mut Findings<'_>) {
    let history = timeline.history;
    let mut lives = vec![Life::default(); history.sessions.len()];
    for (index, op) in history.ops.iter().enumerate() {
        let index = op_index(index);
        if op.ephemeral && timeline.zxid_of(index).is_some() && op.outcome != Outcome::Failed(-110)
        {
            findings.looked(Rule::Ephemerals);
        }
        signs(timeline, index, op, &mut lives);
        owner(timeline, index, op, findings);
    }
    for last in &history.finals {
        if let Some(owner) = last.owner {
            lives[owner.0 as usize].alive(last.zxid, None);
        }
    }
    for (index, life) in lives.iter().enumerate() {
        if let (Some((alive, seen)), Some((gone, by))) = (life.last_alive, life.first_gone)
            && alive >= gone
        {
            let what = || {
                let session = history.sessions[index];
                format!("session {session} had ended by {gone} but was alive at {alive}")
            };
            let witness: Vec<OpIndex> = life.missing.into_iter().chain(by).chain(seen).collect();
            findings.broken(Rule::Ephemerals, what, &witness);
        }
    }
    if history.end.is_some() && !planted::is(Planted::LabEndUnseen) {
        outlived(timeline, findings);
    }
}

/// Records what one operation shows about the lifetimes of sessions.
fn signs(timeline: &Timeline<'_>, index: OpIndex, op: &Op, lives: &mut [Life]) {
    let own = op.session.0 as usize;
    let span = timeline.bounds.span(timeline.history, index);
    match (op.kind, op.outcome) {
        (Kind::Close, Outcome::Ok) if span.to < NEVER => lives[own].gone(span.to, index, None),
        (Kind::Set | Kind::Create | Kind::Delete | Kind::Multi, Outcome::Ok | Outcome::Unknown) => {
            if let Some(zxid) = timeline.zxid_of(index) {
                lives[own].alive(zxid, Some(index));
            }
            if let (Kind::Create, Outcome::Ok, Some(path)) = (op.kind, op.outcome, op.target()) {
                let before = Zxid(op.zxid.0 - 1);
                let before = Span {
                    from: before,
                    to: before,
                };
                missing(timeline, path, before, index, lives);
            }
        }
        (Kind::Get | Kind::Exists, Outcome::Ok) => {
            if let Some(owner) = op.owner {
                lives[owner.0 as usize].alive(span.from, Some(index));
            }
        }
        (Kind::Get | Kind::Exists, Outcome::Failed(-101)) => {
            if let Some(path) = op.path {
                missing(timeline, path, span, index, lives);
            }
        }
        (Kind::Children, Outcome::Ok) => {
            let state = if is_hidden(op) { op.pzxid } else { op.zxid };
            let kids = timeline.history.parts_of(op);
            let all = op.path.map(|dir| timeline.family.kids(dir));
            for kid in all.into_iter().flatten() {
                if !kids.iter().any(|listed| listed.path == *kid) {
                    let span = Span {
                        from: state,
                        to: state,
                    };
                    missing(timeline, *kid, span, index, lives);
                }
            }
        }
        _ => {}
    }
}

/// Records that a znode was missing. If it was an ephemeral that no client deleted, its session
/// must have ended.
fn missing(timeline: &Timeline<'_>, path: PathId, span: Span, by: OpIndex, lives: &mut [Life]) {
    let history = timeline.history;
    let is_there = timeline
        .at(path, span.from)
        .is_some_and(|last| last.change != Change::Gone)
        && timeline
            .within(path, span)
            .all(|m| matches!(m.change, Change::Set(_)));
    let Some(birth) = timeline
        .birth(path, span.from)
        .filter(|_| is_there && span.to < NEVER)
    else {
        return;
    };
    let born = &history.ops[birth.op.at()];
    let t1 = history.ops[by.at()].t1;
    if born.ephemeral && !timeline.may_be_deleted(path, birth.zxid, span.to, t1) {
        lives[born.session.0 as usize].gone(span.to, by, Some(birth.op));
    }
}

/// Checks that a read returns the ephemeral owner with which the znode was created.
fn owner(timeline: &Timeline<'_>, index: OpIndex, op: &Op, findings: &mut Findings<'_>) {
    let history = timeline.history;
    let Some(path) = op
        .path
        .filter(|_| op.kind.is_read() && op.outcome == Outcome::Ok)
    else {
        return;
    };
    let Some(birth) = timeline
        .birth(path, op.zxid.max(op.mzxid))
        .filter(|birth| birth.zxid == op.czxid)
    else {
        return;
    };
    let born = &history.ops[birth.op.at()];
    let wanted = born.ephemeral.then_some(born.session);
    if born.kind == Kind::Create && op.owner != wanted {
        let what = || {
            format!(
                "{} has a different owner than the session that created it",
                history.path_text(path)
            )
        };
        findings.broken(Rule::Ephemerals, what, &[birth.op, index]);
    }
}

/// Checks that the final state has no ephemeral of an expired session. The workload waits for their
/// deletion before it reads the final state.
fn outlived(timeline: &Timeline<'_>, findings: &mut Findings<'_>) {
    let history = timeline.history;
    for last in &history.finals {
        let over = |owner| history.expired.iter().any(|(session, _)| *session == owner);
        if last.owner.is_some_and(over) {
            let born: Vec<OpIndex> = timeline
                .birth(last.path, last.zxid)
                .map(|birth| birth.op)
                .into_iter()
                .collect();
            let what = || {
                let path = history.path_text(last.path);
                format!(
                    "{path} still exists at the end, although its session was reported as \
                    ended"
                )
            };
            findings.broken(Rule::Ephemerals, what, &born);
        }
    }
}
