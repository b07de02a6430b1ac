//! Checks that ephemerals live exactly as long as their session and are deleted together.
//!
//! A session ends at one zxid. That zxid is greater than those of the session's acknowledged writes
//! and of all reads that found one of its ephemerals. It is at most that of the response to a
//! close, and of any read that missed an ephemeral that no client deleted. It therefore suffices to
//! compare the latest evidence that the session was alive with the earliest evidence that it had
//! ended.

use zkd_proto::ids::Zxid;

use crate::bounds::{UNBOUNDED, ZxidSpan, has_no_zxid};
use crate::history::{History, Op, OpIndex, OpKind, Outcome, PathId};
use crate::timeline::{Change, Timeline};
use crate::{Findings, Rule, op_index};

/// A zxid and the operation that observed it. `None` stands for the final state.
type ZxidObservation = (Zxid, Option<OpIndex>);

/// Bounds on the zxid at which one session ended.
#[derive(Clone, Copy, Default)]
struct SessionLifetime {
    last_alive: Option<ZxidObservation>,
    first_ended: Option<ZxidObservation>,
    /// The create of the ephemeral whose absence showed that the session had ended.
    missing_ephemeral_create: Option<OpIndex>,
    /// Whether the session is known to have owned an ephemeral, which a local session cannot do.
    is_global: bool,
}

impl SessionLifetime {
    fn record_alive(&mut self, zxid: Zxid, by: Option<OpIndex>) {
        if self.last_alive.is_none_or(|(known, _)| known < zxid) {
            self.last_alive = Some((zxid, by));
        }
    }

    fn record_ended(&mut self, zxid: Zxid, by: OpIndex, missing: Option<OpIndex>) {
        if self.first_ended.is_none_or(|(known, _)| zxid < known) {
            self.first_ended = Some((zxid, Some(by)));
            self.missing_ephemeral_create = missing;
        }
    }
}

/// Returns for each session whether it is known to have owned an ephemeral, which makes it global.
pub(crate) fn global_sessions(history: &History) -> Vec<bool> {
    let succeeded = || history.ops.iter().filter(|op| op.outcome == Outcome::Ok);
    let creators = succeeded().filter(|op| op.ephemeral).map(|op| op.session);
    let read_owners = succeeded().filter_map(|op| op.owner);
    let final_owners = history.finals.iter().filter_map(|last| last.owner);
    let mut is_global = vec![false; history.sessions.len()];
    for session in creators.chain(read_owners).chain(final_owners) {
        is_global[session.0 as usize] = true;
    }
    is_global
}

pub(crate) fn check(timeline: &Timeline<'_>, findings: &mut Findings<'_>) {
    let history = timeline.history;
    let mut lifetimes: Vec<SessionLifetime> = global_sessions(history)
        .into_iter()
        .map(|is_global| SessionLifetime {
            is_global,
            ..SessionLifetime::default()
        })
        .collect();

    for (index, op) in history.ops.iter().enumerate() {
        let index = op_index(index);
        if op.ephemeral && timeline.zxid_of(index).is_some() && op.outcome != Outcome::Failed(-110)
        {
            findings.count_case(Rule::Ephemerals);
        }
        record_evidence(timeline, index, op, &mut lifetimes);
        check_owner(timeline, index, op, findings);
    }
    for last in &history.finals {
        if let Some(owner) = last.owner {
            lifetimes[owner.0 as usize].record_alive(last.zxid, None);
        }
    }

    for (index, lifetime) in lifetimes.iter().enumerate() {
        if let (Some((alive, alive_op)), Some((gone, ended_op))) =
            (lifetime.last_alive, lifetime.first_ended)
            && alive >= gone
        {
            let what = || {
                let session = history.sessions[index];
                match lifetime.missing_ephemeral_create {
                    Some(_) => format!(
                        "an ephemeral znode was missing at {gone}, but its session {session} was \
                         alive at {alive}"
                    ),
                    None => {
                        format!("session {session} had ended by {gone} but was alive at {alive}")
                    }
                }
            };
            let witness: Vec<OpIndex> = lifetime
                .missing_ephemeral_create
                .into_iter()
                .chain(ended_op)
                .chain(alive_op)
                .collect();
            findings.report(Rule::Ephemerals, what, &witness);
        }
    }

    if history.end.is_some() {
        check_no_leftover_ephemerals(timeline, findings);
    }
}

/// Records what one operation shows about the lifetimes of sessions.
fn record_evidence(
    timeline: &Timeline<'_>,
    index: OpIndex,
    op: &Op,
    lifetimes: &mut [SessionLifetime],
) {
    let own = op.session.0 as usize;
    let span = timeline.bounds.span(timeline.history, index);
    match (op.kind, op.outcome) {
        (OpKind::Close, Outcome::Ok) if span.to < UNBOUNDED => {
            // Closing a local session takes no transaction, so the session's last write may be at
            // `span.to` itself. A write at that zxid passes even if it followed the close.
            let may_be_local = has_no_zxid(op) && !lifetimes[own].is_global;
            let ended = Zxid(span.to.0 + i64::from(may_be_local));
            lifetimes[own].record_ended(ended, index, None);
        }
        (
            OpKind::Set | OpKind::Create | OpKind::Delete | OpKind::Multi,
            Outcome::Ok | Outcome::Unknown,
        ) => {
            if let Some(zxid) = timeline.zxid_of(index) {
                lifetimes[own].record_alive(zxid, Some(index));
            }

            // A successful create shows that the znode was missing just before it.
            if op.kind == OpKind::Create
                && op.outcome == Outcome::Ok
                && let Some(path) = op.affected_path()
            {
                let before = Zxid(op.zxid.0 - 1);
                let before = ZxidSpan {
                    from: before,
                    to: before,
                };
                record_missing(timeline, path, before, index, lifetimes);
            }
        }
        (OpKind::Get | OpKind::Exists, Outcome::Ok) => {
            if let Some(owner) = op.owner {
                lifetimes[owner.0 as usize].record_alive(span.from, Some(index));
            }
        }
        (OpKind::Get | OpKind::Exists, Outcome::Failed(-101)) => {
            if let Some(path) = op.path {
                record_missing(timeline, path, span, index, lifetimes);
            }
        }
        (OpKind::Children, Outcome::Ok) => {
            let state = if has_no_zxid(op) { op.pzxid } else { op.zxid };
            let children = timeline.history.parts_of(op);
            let all = op.path.map(|dir| timeline.parents.children(dir));
            for child in all.into_iter().flatten() {
                if !children.iter().any(|listed| listed.path == *child) {
                    let span = ZxidSpan {
                        from: state,
                        to: state,
                    };
                    record_missing(timeline, *child, span, index, lifetimes);
                }
            }
        }
        _ => {}
    }
}

/// Records that a znode was missing. If it was an ephemeral that no client deleted, its session
/// must have ended.
fn record_missing(
    timeline: &Timeline<'_>,
    path: PathId,
    span: ZxidSpan,
    by: OpIndex,
    lifetimes: &mut [SessionLifetime],
) {
    let history = timeline.history;
    let exists = timeline
        .last_change_at_or_before(path, span.from)
        .is_some_and(|last| last.change != Change::Deleted)
        && timeline
            .changes_within(path, span)
            .all(|mutation| matches!(mutation.change, Change::Set(_)));
    if !exists || span.to == UNBOUNDED {
        return;
    }
    let Some(creation) = timeline.last_create_at_or_before(path, span.from) else {
        return;
    };

    let create = &history.ops[creation.op.get()];
    let t1 = history.ops[by.get()].t1;
    if create.ephemeral && !timeline.may_be_deleted(path, creation.zxid, span.to, t1) {
        lifetimes[create.session.0 as usize].record_ended(span.to, by, Some(creation.op));
    }
}

/// Checks that a read returns the ephemeral owner with which the znode was created.
fn check_owner(timeline: &Timeline<'_>, index: OpIndex, op: &Op, findings: &mut Findings<'_>) {
    let history = timeline.history;
    let Some(path) = op.path else { return };
    if !op.kind.is_read() || op.outcome != Outcome::Ok {
        return;
    }

    let Some(creation) = timeline
        .last_create_at_or_before(path, op.zxid.max(op.mzxid))
        .filter(|creation| creation.zxid == op.czxid)
    else {
        return;
    };

    let create = &history.ops[creation.op.get()];
    let expected = create.ephemeral.then_some(create.session);
    if create.kind == OpKind::Create && op.owner != expected {
        let what = || {
            format!(
                "{} has a different owner than the session that created it",
                history.path_text(path)
            )
        };
        findings.report(Rule::Ephemerals, what, &[creation.op, index]);
    }
}

/// Checks that the final state has no ephemeral of an expired session. The workload waits for their
/// deletion before it reads the final state.
fn check_no_leftover_ephemerals(timeline: &Timeline<'_>, findings: &mut Findings<'_>) {
    let history = timeline.history;
    for last in &history.finals {
        let has_expired = |owner| history.expired.iter().any(|(session, _)| *session == owner);
        if last.owner.is_some_and(has_expired) {
            let witness: Vec<OpIndex> = timeline
                .last_create_at_or_before(last.path, last.zxid)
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
            findings.report(Rule::Ephemerals, what, &witness);
        }
    }
}
