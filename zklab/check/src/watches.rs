//! Checks one-shot watches: each yields one event, for the first change, before any response that
//! reflects the change.
//!
//! A read sets a watch on its connection, and several watches on one znode count as one. After a
//! reconnect, the client re-registers its watches, and the server immediately fires those that
//! missed a change. The zookeeper-client crate does this internally, so all its connections count
//! as one here. The `persistent_watches` module checks persistent watches.

use std::cmp::Reverse;
use std::collections::{BinaryHeap, HashMap};

use zkd_proto::ids::Zxid;

use crate::bounds::{UNBOUNDED, has_no_zxid};
use crate::history::{
    Op, OpIndex, OpKind, Outcome, PathId, SessionIndex, WatchEvent, WatchEventType,
};
use crate::persistent_watches::{PersistentWatches, event_of};
use crate::timeline::Timeline;
use crate::{Findings, Rule, SessionOps, op_index, set_watches};

/// Kind of one-shot watch.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub(crate) enum WatchKind {
    /// Watches the znode's existence and data.
    Data,
    /// Watches the znode's list of children.
    Child,
}

/// Registered one-shot watch.
#[derive(Clone, Copy, Debug)]
struct OneShotWatch {
    /// The read or `setWatches` that set the watch.
    set_by: OpIndex,
    /// The watch reports the first change after this zxid.
    active_after: Zxid,
}

/// Event that a one-shot watch must deliver. Sorts by zxid.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
struct ExpectedEvent {
    /// Zxid of the first change that triggers the watch.
    zxid: Zxid,
    kind: WatchKind,
    path: PathId,
    /// The operation that set the watch.
    set_by: OpIndex,
}

/// The watches of one connection.
#[derive(Default)]
pub(crate) struct ConnWatches<'h> {
    one_shot: HashMap<(WatchKind, PathId), OneShotWatch>,
    /// Min-heap of the events that must arrive.
    expected_events: BinaryHeap<Reverse<ExpectedEvent>>,
    persistent: PersistentWatches,
    /// The `setWatches` that awaits its response, and the events received so far.
    pending_set_watches: Option<(OpIndex, Vec<&'h WatchEvent>)>,
    /// Greatest zxid of any response so far.
    response_zxid: Zxid,
    /// Greatest zxid of any event so far.
    event_zxid: Zxid,
}

pub(crate) fn check(sessions: &SessionOps, timeline: &Timeline<'_>, findings: &mut Findings<'_>) {
    let history = timeline.history;
    let set_watches = history.ops.iter().enumerate();
    let set_watches: HashMap<(SessionIndex, u32), OpIndex> = set_watches
        .filter(|(_, op)| op.kind == OpKind::Rewatch)
        .map(|(index, op)| ((op.session, op.conn), op_index(index)))
        .collect();

    let mut events: Vec<&WatchEvent> = history.events.iter().collect();
    events.sort_by_key(|event| (event.session, event.conn, event.pos));
    let mut events = events.into_iter().peekable();

    for (session, ops) in sessions.iter() {
        let mut ops = ops.iter().copied().peekable();
        // Each iteration checks one connection of the session.
        loop {
            let next_op = ops.peek().map(|op| history.ops[op.get()].conn);
            let next_event = events
                .peek()
                .filter(|event| event.session == session)
                .map(|event| event.conn);
            let Some(conn) = next_op.into_iter().chain(next_event).min() else {
                break;
            };
            let mut watches = ConnWatches {
                pending_set_watches: set_watches
                    .get(&(session, conn))
                    .map(|op| (*op, Vec::new())),
                ..ConnWatches::default()
            };

            // Replay the connection's responses and events in the order of their arrival.
            loop {
                let op = ops
                    .peek()
                    .copied()
                    .filter(|op| history.ops[op.get()].conn == conn);
                let event = events
                    .peek()
                    .copied()
                    .filter(|event| event.session == session && event.conn == conn);
                match (op, event) {
                    (None, None) => break,
                    (Some(op), Some(event)) if event.pos < history.ops[op.get()].pos => {
                        events.next();
                        watches.on_event(timeline, event, findings);
                    }
                    (None, Some(event)) => {
                        events.next();
                        watches.on_event(timeline, event, findings);
                    }
                    (Some(op), _) => {
                        ops.next();
                        watches.on_response(timeline, op, findings);
                    }
                }
            }

            if let Some((op, early)) = watches.pending_set_watches {
                set_watches::check_without_response(timeline, op, &early, findings);
            }
        }
    }
}

/// Returns the kind of watch that an operation set, if any. `exists` sets one even if the znode is
/// missing.
fn watch_set_by(op: &Op) -> Option<WatchKind> {
    let kind = match op.kind {
        OpKind::Get | OpKind::Exists => WatchKind::Data,
        OpKind::Children => WatchKind::Child,
        _ => return None,
    };
    let sets_watch = match op.outcome {
        Outcome::Ok => op.watch,
        Outcome::Failed(code) => op.watch && op.kind == OpKind::Exists && code == -101,
        Outcome::Unknown => false,
    };
    sets_watch.then_some(kind)
}

/// Returns the zxid after which the watch set by this read reports the first change.
///
/// If the response's zxid is hidden, the mzxid or pzxid is used, because the znode did not change
/// in between. A missing znode gives no such bound: it may have been created and deleted while the
/// client was disconnected, which the re-registered watch would correctly not report.
fn watch_active_after(op: &Op) -> Zxid {
    match op.outcome {
        _ if !has_no_zxid(op) => op.zxid,
        Outcome::Ok if op.kind == OpKind::Children => op.pzxid,
        Outcome::Ok => op.mzxid,
        _ => UNBOUNDED,
    }
}

/// Returns the first known change after `state` that triggers a watch of this kind.
pub(crate) fn first_trigger(
    timeline: &Timeline<'_>,
    kind: WatchKind,
    path: PathId,
    state: Zxid,
) -> Option<(Zxid, OpIndex)> {
    match kind {
        WatchKind::Data => timeline
            .first_change_after(path, state)
            .map(|next| (next.zxid, next.op)),
        WatchKind::Child => timeline.parents.next_change(path, state),
    }
}

impl<'h> ConnWatches<'h> {
    fn on_response(
        &mut self,
        timeline: &Timeline<'_>,
        index: OpIndex,
        findings: &mut Findings<'_>,
    ) {
        let op = &timeline.history.ops[index.get()];
        let seen = timeline.bounds.span(timeline.history, index).from;

        if let Some((_, early)) = self
            .pending_set_watches
            .take_if(|(pending, _)| *pending == index)
        {
            if op.outcome == Outcome::Ok {
                set_watches::check_response(timeline, index, &early, self, findings);
            } else {
                set_watches::check_without_response(timeline, index, &early, findings);
            }
        }

        self.report_overdue_events(timeline, seen, index, findings);
        self.persistent.on_response(timeline, seen, index, findings);
        self.response_zxid = self.response_zxid.max(seen);

        let Some(path) = op.path else {
            return;
        };
        // `UNBOUNDED` marks a watch that was set on a missing znode at a hidden zxid.
        if op.kind.is_read()
            && op.outcome == Outcome::Ok
            && let Some(watch) = self.one_shot.get(&(WatchKind::Data, path)).copied()
            && watch.active_after == UNBOUNDED
        {
            self.one_shot.remove(&(WatchKind::Data, path));
            let what = || {
                let path = timeline.history.path_text(path);
                format!("{path} was visible before the notification of its creation")
            };
            findings.report(Rule::Watches, what, &[watch.set_by, index]);
        }

        let is_persistent = matches!(op.kind, OpKind::Persistent | OpKind::Recursive);
        if is_persistent && op.outcome == Outcome::Ok {
            findings.count_case(Rule::Watches);
            self.add_persistent(timeline, path, op.kind, index, op.zxid);
        } else if let Some(kind) = watch_set_by(op) {
            findings.count_case(Rule::Watches);
            self.add_one_shot(timeline, kind, path, index, watch_active_after(op));
        }
    }

    /// Registers a one-shot watch, unless it is already registered.
    pub(crate) fn add_one_shot(
        &mut self,
        timeline: &Timeline<'_>,
        kind: WatchKind,
        path: PathId,
        set_by: OpIndex,
        from: Zxid,
    ) {
        if self.one_shot.contains_key(&(kind, path)) {
            return;
        }
        self.one_shot.insert(
            (kind, path),
            OneShotWatch {
                set_by,
                active_after: from,
            },
        );
        if let Some((zxid, _)) = first_trigger(timeline, kind, path, from) {
            self.expected_events.push(Reverse(ExpectedEvent {
                zxid,
                kind,
                path,
                set_by,
            }));
        }
    }

    /// Registers a persistent or recursive watch.
    pub(crate) fn add_persistent(
        &mut self,
        timeline: &Timeline<'_>,
        path: PathId,
        kind: OpKind,
        set_by: OpIndex,
        from: Zxid,
    ) {
        let recursive = kind == OpKind::Recursive;
        self.persistent.add(timeline, path, recursive, set_by, from);
    }

    /// Reports each watch whose first change is at or before the response's zxid, `seen`, but whose
    /// event has not arrived.
    fn report_overdue_events(
        &mut self,
        timeline: &Timeline<'_>,
        seen: Zxid,
        index: OpIndex,
        findings: &mut Findings<'_>,
    ) {
        while let Some(Reverse(expected)) = self.expected_events.peek().copied() {
            let ExpectedEvent {
                zxid,
                kind,
                path,
                set_by,
            } = expected;
            if zxid > seen {
                break;
            }
            self.expected_events.pop();

            // The heap keeps the entries of watches that have already fired.
            let watch = self.one_shot.get(&(kind, path));
            if watch.is_none_or(|watch| watch.set_by != set_by) {
                continue;
            }

            self.one_shot.remove(&(kind, path));
            let cause = first_trigger(timeline, kind, path, Zxid(zxid.0 - 1)).map(|(_, op)| op);
            let witness: Vec<OpIndex> = [set_by].into_iter().chain(cause).chain([index]).collect();
            let what = || {
                let path = timeline.history.path_text(path);
                let prefix = if kind == WatchKind::Child {
                    "children of "
                } else {
                    ""
                };
                format!(
                    "a response at {seen} arrived before the notification for the change of \
                     {prefix}{path} at {zxid}"
                )
            };
            findings.report(Rule::Watches, what, &witness);
        }
    }

    fn on_event(
        &mut self,
        timeline: &Timeline<'_>,
        event: &'h WatchEvent,
        findings: &mut Findings<'_>,
    ) {
        match &mut self.pending_set_watches {
            Some((_, early)) => early.push(event),
            None => self.check_event(timeline, event, findings),
        }
    }

    /// Checks an event against the watches of this connection, and removes the one-shot watches
    /// that it consumes.
    pub(crate) fn check_event(
        &mut self,
        timeline: &Timeline<'_>,
        event: &WatchEvent,
        findings: &mut Findings<'_>,
    ) {
        let history = timeline.history;
        let kinds: &[WatchKind] = match event.what {
            WatchEventType::Created | WatchEventType::Changed => &[WatchKind::Data],
            WatchEventType::Children => &[WatchKind::Child],
            WatchEventType::Deleted => &[WatchKind::Data, WatchKind::Child],
        };
        let mut has_watch = self.persistent.on_event(timeline, event, findings);
        for kind in kinds {
            if let Some(watch) = self.one_shot.remove(&(*kind, event.path)) {
                has_watch = true;
                check_one_shot_event(timeline, *kind, watch, event, findings);
            }
        }

        if !has_watch {
            let what = || {
                let path = history.path_text(event.path);
                format!(
                    "client {} was notified about {path} without a watch on it, or twice for one \
                     watch",
                    event.client
                )
            };
            findings.report(Rule::Watches, what, &[]);
        }

        self.check_order(timeline, event, findings);
    }

    /// Checks that events arrive in zxid order and before the responses that reflect their changes.
    fn check_order(
        &mut self,
        timeline: &Timeline<'_>,
        event: &WatchEvent,
        findings: &mut Findings<'_>,
    ) {
        let history = timeline.history;
        if event.zxid <= Zxid::ZERO {
            return;
        }

        // The third-party client does not expose the order in which its watches fired.
        let third_party = history.own_clients.is_some_and(|own| event.client > own);
        let (newest, source) = if third_party || self.response_zxid >= self.event_zxid {
            (self.response_zxid, "a response at")
        } else {
            // One transaction can trigger several events, so an equal zxid is allowed.
            (
                Zxid(self.event_zxid.0 - 1),
                "a notification for a change after",
            )
        };

        if event.zxid <= newest {
            let what = || {
                let path = history.path_text(event.path);
                format!(
                    "client {} was notified that {path} was {} at {} after {source} {newest}",
                    event.client,
                    event.what.as_str(),
                    event.zxid
                )
            };
            let cause = timeline
                .change_made_by(event.path, event.zxid)
                .map(|mutation| mutation.op);
            let witness: Vec<OpIndex> = cause.into_iter().collect();
            findings.report(Rule::Watches, what, &witness);
        }

        self.event_zxid = self.event_zxid.max(event.zxid);
    }
}

/// Checks the zxid and type of the event that a one-shot watch fired.
fn check_one_shot_event(
    timeline: &Timeline<'_>,
    kind: WatchKind,
    watch: OneShotWatch,
    event: &WatchEvent,
    findings: &mut Findings<'_>,
) {
    // Events have no zxid before Apache ZooKeeper 3.9, or if they report a change missed during a
    // reconnect.
    if event.zxid <= Zxid::ZERO || watch.active_after == UNBOUNDED {
        return;
    }

    let path = timeline.history.path_text(event.path);
    if event.zxid <= watch.active_after {
        let what = || {
            format!(
                "a notification for {path} has zxid {}, but the watch was set at {}",
                event.zxid, watch.active_after
            )
        };
        findings.report(Rule::Watches, what, &[watch.set_by]);
    }

    if let Some((first, cause)) = first_trigger(timeline, kind, event.path, watch.active_after)
        && first < event.zxid
    {
        let what = || {
            format!(
                "the notification for {path} reports {} and skips the change at {first}",
                event.zxid
            )
        };
        findings.report(Rule::Watches, what, &[watch.set_by, cause]);
    }

    if kind == WatchKind::Data
        && let Some(mutation) = timeline.change_made_by(event.path, event.zxid)
        && event_of(mutation.change) != event.what
    {
        let what = || {
            format!(
                "the notification for {path} at {} has the wrong type: {}",
                event.zxid,
                event.what.as_str()
            )
        };
        findings.report(Rule::Watches, what, &[watch.set_by, mutation.op]);
    }
}
