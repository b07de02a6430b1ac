//! Checks watches that a client re-registers with `setWatches` after reconnecting.
//!
//! The client sends its last seen zxid and its watches. A data watch fires at once if the znode is
//! gone or its data is newer; an exist watch, if the znode exists; a child watch, if the znode is
//! gone or its children changed later. A watch that fires is removed, and the others stay
//! registered. A persistent watch restarts without reporting missed changes (ZOOKEEPER-4698). These
//! events precede the response, and no other event does, because `setWatches` is the connection's
//! first request.

use zkd::ids::Zxid;

use super::timeline::{Change, Timeline};
use super::watches::{Armed, Table, first_after};
use super::{Findings, Rule};
use crate::history::{Event, Happened, Kind, OpIndex, Part, PathId};

/// Returns true if the watch `part` could have triggered the event.
fn is_for(part: &Part, event: &Event) -> bool {
    part.path == event.path
        && match part.kind {
            Kind::Get => matches!(event.what, Happened::Changed | Happened::Deleted),
            Kind::Exists => event.what == Happened::Created,
            Kind::Children => matches!(event.what, Happened::Children | Happened::Deleted),
            _ => false,
        }
}

/// Checks a `setWatches` that got no response. The only requirement is that every event belongs to
/// one of its watches.
pub(super) fn unanswered(
    timeline: &Timeline<'_>,
    index: OpIndex,
    early: &[&Event],
    findings: &mut Findings<'_>,
) {
    let mut parts = parts(timeline, index);
    for event in early {
        match parts.iter().position(|part| is_for(part, event)) {
            Some(at) => drop(parts.swap_remove(at)),
            None => unwanted(timeline, index, event, findings),
        }
    }
}

fn parts(timeline: &Timeline<'_>, index: OpIndex) -> Vec<Part> {
    let history = timeline.history;
    history.parts_of(&history.ops[index.at()]).to_vec()
}

fn unwanted(timeline: &Timeline<'_>, index: OpIndex, event: &Event, findings: &mut Findings<'_>) {
    let what = || {
        format!(
            "client {} re-registered its watches and was notified that {} was {}, but it had no \
             such watch",
            event.client,
            timeline.history.path_text(event.path),
            event.what.word()
        )
    };
    findings.broken(Rule::Watches, what, &[index]);
}

/// Checks the events that preceded the response to a `setWatches`, and registers the watches that
/// did not fire.
pub(super) fn answered(
    timeline: &Timeline<'_>,
    index: OpIndex,
    early: &[&Event],
    armed: &mut Armed<'_>,
    findings: &mut Findings<'_>,
) {
    let op = &timeline.history.ops[index.at()];
    let mut events: Vec<&Event> = early.to_vec();
    for part in parts(timeline, index) {
        findings.looked(Rule::Watches);
        if matches!(part.kind, Kind::Persistent | Kind::Recursive) {
            armed.stay(timeline, part.path, part.kind, index, op.zxid);
            continue;
        }
        let due = due(timeline, &part, op.rel, op.zxid);
        if let Some(at) = events.iter().position(|event| is_for(&part, event)) {
            let event = events.remove(at);
            needless(timeline, &part, event, index, findings);
        } else if let Some(cause) = due {
            let what = || {
                format!(
                    "{} changed after {}, but a client that re-registered its watch from that \
                     zxid was not notified",
                    timeline.history.path_text(part.path),
                    op.rel
                )
            };
            findings.broken(Rule::Watches, what, &[cause, index]);
        } else {
            let table = match part.kind {
                Kind::Children => Table::Child,
                _ => Table::Data,
            };
            armed.arm(timeline, table, part.path, index, op.zxid);
        }
    }
    for event in events {
        unwanted(timeline, index, event, findings);
    }
}

/// Returns the operation that certainly triggers this watch between the zxids `seen` and `state`,
/// if any.
fn due(timeline: &Timeline<'_>, part: &Part, seen: Zxid, state: Zxid) -> Option<OpIndex> {
    let missed = |table| {
        let (zxid, cause) = first_after(timeline, table, part.path, seen)?;
        (zxid <= state).then_some(cause)
    };
    match part.kind {
        // Any later change either modified or deleted the znode, and both trigger the watch.
        Kind::Get => missed(Table::Data),
        Kind::Children => missed(Table::Child).or_else(|| {
            let gone = timeline.at(part.path, state)?;
            (gone.change == Change::Gone && gone.zxid > seen).then_some(gone.op)
        }),
        _ => {
            let last = timeline.at(part.path, state)?;
            let is_there = last.change != Change::Gone && !may_be_gone(timeline, part.path, state);
            is_there.then_some(last.op)
        }
    }
}

/// Returns true if the znode may have been deleted by `state` at an unknown zxid.
fn may_be_gone(timeline: &Timeline<'_>, path: PathId, state: Zxid) -> bool {
    let born = timeline.birth(path, state);
    let Some(born) = born else {
        return true;
    };
    timeline.history.ops[born.op.at()].ephemeral
        || timeline.may_be_deleted(path, born.zxid, state, u64::MAX)
}

/// Reports an event that no missed change explains.
fn needless(
    timeline: &Timeline<'_>,
    part: &Part,
    event: &Event,
    index: OpIndex,
    findings: &mut Findings<'_>,
) {
    let op = &timeline.history.ops[index.at()];
    let parent = timeline.family.parent(part.path);
    let is_sure = match part.kind {
        Kind::Children => timeline.family.is_sure(part.path),
        _ => {
            !timeline.has_doubts(part.path)
                && parent.is_some_and(|parent| timeline.family.is_sure(parent))
        }
    };
    let has_reason = match part.kind {
        Kind::Exists => timeline
            .at(part.path, op.zxid)
            .is_some_and(|last| last.change != Change::Gone),
        _ => due(timeline, part, op.rel, op.zxid).is_some(),
    };
    // An event with a zxid comes from a watch that was already registered.
    if is_sure && !has_reason && event.zxid <= Zxid::ZERO {
        let what = || {
            format!(
                "a client that had seen {} re-registered its watch on {} and was falsely notified \
                 that it was {}",
                op.rel,
                timeline.history.path_text(part.path),
                event.what.word()
            )
        };
        findings.broken(Rule::Watches, what, &[index]);
    }
}
