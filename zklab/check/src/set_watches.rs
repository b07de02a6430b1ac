//! Checks watches that a client re-registers with `setWatches` after reconnecting.
//!
//! The client sends its last seen zxid and its watches. A data watch fires at once if the znode is
//! gone or its data is newer; an exist watch, if the znode exists; a child watch, if the znode is
//! gone or its children changed later. A watch that fires is removed, and the others stay
//! registered. A persistent watch restarts without reporting missed changes (ZOOKEEPER-4698). These
//! events precede the response, and no other event does, because `setWatches` is the connection's
//! first request.

use zkd_proto::ids::Zxid;

use crate::history::{OpIndex, OpKind, OpPart, PathId, WatchEvent, WatchEventType};
use crate::timeline::{Change, Timeline};
use crate::watches::{ConnWatches, WatchKind, first_trigger};
use crate::{Findings, Rule};

/// Returns true if the watch `part` could have triggered the event.
fn can_trigger(part: &OpPart, event: &WatchEvent) -> bool {
    part.path == event.path
        && match part.kind {
            OpKind::Get => matches!(
                event.what,
                WatchEventType::Changed | WatchEventType::Deleted
            ),
            OpKind::Exists => event.what == WatchEventType::Created,
            OpKind::Children => matches!(
                event.what,
                WatchEventType::Children | WatchEventType::Deleted
            ),
            _ => false,
        }
}

/// Checks a `setWatches` that was refused or got no response. The only requirement is that every
/// event belongs to one of its watches.
pub(crate) fn check_without_response(
    timeline: &Timeline<'_>,
    index: OpIndex,
    early_events: &[&WatchEvent],
    findings: &mut Findings<'_>,
) {
    let mut parts = watches_of(timeline, index);
    for event in early_events {
        match parts.iter().position(|part| can_trigger(part, event)) {
            Some(at) => drop(parts.swap_remove(at)),
            None => report_unexpected(timeline, index, event, findings),
        }
    }
}

fn watches_of(timeline: &Timeline<'_>, index: OpIndex) -> Vec<OpPart> {
    let history = timeline.history;
    history.parts_of(&history.ops[index.get()]).to_vec()
}

fn report_unexpected(
    timeline: &Timeline<'_>,
    index: OpIndex,
    event: &WatchEvent,
    findings: &mut Findings<'_>,
) {
    let what = || {
        format!(
            "client {} re-registered its watches and was notified that {} was {}, but it had no \
             such watch",
            event.client,
            timeline.history.path_text(event.path),
            event.what.as_str()
        )
    };
    findings.report(Rule::Watches, what, &[index]);
}

/// Checks the events that preceded the response to a `setWatches`, and registers the watches that
/// did not fire.
pub(crate) fn check_response(
    timeline: &Timeline<'_>,
    index: OpIndex,
    early_events: &[&WatchEvent],
    watches: &mut ConnWatches<'_>,
    findings: &mut Findings<'_>,
) {
    let op = &timeline.history.ops[index.get()];
    let mut events: Vec<&WatchEvent> = early_events.to_vec();
    for part in watches_of(timeline, index) {
        findings.count_case(Rule::Watches);
        if matches!(part.kind, OpKind::Persistent | OpKind::Recursive) {
            watches.add_persistent(timeline, part.path, part.kind, index, op.zxid);
            continue;
        }

        let missed = certain_trigger_between(timeline, &part, op.rel, op.zxid);
        if let Some(at) = events.iter().position(|event| can_trigger(&part, event)) {
            let event = events.remove(at);
            report_if_event_unexplained(timeline, &part, event, index, findings);
        } else if let Some(cause) = missed {
            let what = || {
                format!(
                    "{} changed after {}, but a client that re-registered its watch from that \
                     zxid was not notified",
                    timeline.history.path_text(part.path),
                    op.rel
                )
            };
            findings.report(Rule::Watches, what, &[cause, index]);
        } else {
            let kind = match part.kind {
                OpKind::Children => WatchKind::Child,
                _ => WatchKind::Data,
            };
            watches.add_one_shot(timeline, kind, part.path, index, op.zxid);
        }
    }

    for event in events {
        report_unexpected(timeline, index, event, findings);
    }
}

/// Returns the operation that certainly triggers this watch between the zxids `seen` and `state`,
/// if any.
fn certain_trigger_between(
    timeline: &Timeline<'_>,
    part: &OpPart,
    seen: Zxid,
    state: Zxid,
) -> Option<OpIndex> {
    let missed = |kind| {
        let (zxid, cause) = first_trigger(timeline, kind, part.path, seen)?;
        (zxid <= state).then_some(cause)
    };

    match part.kind {
        // Any later change either modified or deleted the znode, and both trigger the watch.
        OpKind::Get => missed(WatchKind::Data),
        OpKind::Children => missed(WatchKind::Child).or_else(|| {
            let gone = timeline.last_change_at_or_before(part.path, state)?;
            (gone.change == Change::Deleted && gone.zxid > seen).then_some(gone.op)
        }),
        _ => {
            let last = timeline.last_change_at_or_before(part.path, state)?;
            let exists = last.change != Change::Deleted
                && !may_have_been_deleted(timeline, part.path, state);
            exists.then_some(last.op)
        }
    }
}

/// Returns true if the znode may have been deleted by `state` at an unknown zxid.
fn may_have_been_deleted(timeline: &Timeline<'_>, path: PathId, state: Zxid) -> bool {
    let creation = timeline.last_create_at_or_before(path, state);
    let Some(creation) = creation else {
        return true;
    };
    timeline.history.ops[creation.op.get()].ephemeral
        || timeline.may_be_deleted(path, creation.zxid, state, u64::MAX)
}

/// Reports an event that no missed change explains.
fn report_if_event_unexplained(
    timeline: &Timeline<'_>,
    part: &OpPart,
    event: &WatchEvent,
    index: OpIndex,
    findings: &mut Findings<'_>,
) {
    let op = &timeline.history.ops[index.get()];
    let parent = timeline.parents.parent(part.path);
    let is_certain = match part.kind {
        OpKind::Children => timeline.are_all_child_changes_known(part.path),
        _ => {
            !timeline.has_unknown_ops(part.path)
                && parent.is_some_and(|parent| timeline.are_all_child_changes_known(parent))
        }
    };

    let has_cause = match part.kind {
        OpKind::Exists => timeline
            .last_change_at_or_before(part.path, op.zxid)
            .is_some_and(|last| last.change != Change::Deleted),
        _ => certain_trigger_between(timeline, part, op.rel, op.zxid).is_some(),
    };

    // An event with a zxid comes from a watch that was already registered.
    if is_certain && !has_cause && event.zxid <= Zxid::ZERO {
        let what = || {
            format!(
                "a client that had seen {} re-registered its watch on {} and was falsely notified \
                 that it was {}",
                op.rel,
                timeline.history.path_text(part.path),
                event.what.as_str()
            )
        };
        findings.report(Rule::Watches, what, &[index]);
    }
}
