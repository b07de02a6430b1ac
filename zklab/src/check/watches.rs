//! Checks one-shot watches: each yields one event, for the first change, before any response that
//! reflects the change.
//!
//! A read sets a watch on its connection, and several watches on one znode count as one. After a
//! reconnect, the client re-registers its watches, and the server immediately fires those that
//! missed a change. The zookeeper-client crate does this internally, so all its connections count
//! as one here. The `persistent_watches` module checks persistent watches.

use std::cmp::Reverse;
use std::collections::{BinaryHeap, HashMap};

use zkd::ids::Zxid;

use super::bounds::{NEVER, is_hidden};
use super::lasting::{Lasting, event_of};
use super::rewatch;
use super::timeline::Timeline;
use super::{Findings, Rule, Sessions, op_index};
use crate::history::{Event, Happened, Kind, Op, OpIndex, Outcome, PathId, SessionIndex};

/// Kind of one-shot watch.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub(super) enum Table {
    /// Watches the znode's existence and data.
    Data,
    /// Watches the znode's list of children.
    Child,
}

/// Registered one-shot watch.
#[derive(Clone, Copy, Debug)]
struct Left {
    /// The read or `setWatches` that set the watch.
    by: OpIndex,
    /// The watch reports the first change after this zxid.
    from: Zxid,
}

/// The watches of one connection.
#[derive(Default)]
pub(super) struct Armed<'h> {
    left: HashMap<(Table, PathId), Left>,
    /// Min-heap of the events that must arrive: the zxid of the first change, the watch's kind and
    /// path, and the operation that set it.
    due: BinaryHeap<Reverse<(Zxid, Table, PathId, OpIndex)>>,
    lasting: Lasting,
    /// The `setWatches` that awaits its response, and the events received so far.
    again: Option<(OpIndex, Vec<&'h Event>)>,
    /// Greatest zxid of any response so far.
    answered: Zxid,
    /// Greatest zxid of any event so far.
    told: Zxid,
}

pub(super) fn check(sessions: &Sessions, timeline: &Timeline<'_>, findings: &mut Findings<'_>) {
    let history = timeline.history;
    let again = history.ops.iter().enumerate();
    let again: HashMap<(SessionIndex, u32), OpIndex> = again
        .filter(|(_, op)| op.kind == Kind::Rewatch)
        .map(|(index, op)| ((op.session, op.conn), op_index(index)))
        .collect();
    let mut events: Vec<&Event> = history.events.iter().collect();
    events.sort_by_key(|event| (event.session, event.conn, event.pos));
    let mut events = events.into_iter().peekable();
    for (session, ops) in sessions.iter() {
        let mut ops = ops.iter().copied().peekable();
        loop {
            let next_op = ops.peek().map(|op| history.ops[op.at()].conn);
            let next_event = events
                .peek()
                .filter(|event| event.session == session)
                .map(|event| event.conn);
            let Some(conn) = next_op.into_iter().chain(next_event).min() else {
                break;
            };
            let mut armed = Armed {
                again: again.get(&(session, conn)).map(|op| (*op, Vec::new())),
                ..Armed::default()
            };
            loop {
                let op = ops
                    .peek()
                    .copied()
                    .filter(|op| history.ops[op.at()].conn == conn);
                let event = events
                    .peek()
                    .copied()
                    .filter(|event| event.session == session && event.conn == conn);
                match (op, event) {
                    (None, None) => break,
                    (Some(op), Some(event)) if event.pos < history.ops[op.at()].pos => {
                        events.next();
                        armed.event(timeline, event, findings);
                    }
                    (None, Some(event)) => {
                        events.next();
                        armed.event(timeline, event, findings);
                    }
                    (Some(op), _) => {
                        ops.next();
                        armed.answered(timeline, op, findings);
                    }
                }
            }
            if let Some((op, early)) = armed.again {
                rewatch::unanswered(timeline, op, &early, findings);
            }
        }
    }
}

/// Returns the kind of watch that an operation set, if any. `exists` sets one even if the znode is
/// missing.
fn table(op: &Op) -> Option<Table> {
    let table = match op.kind {
        Kind::Get | Kind::Exists => Table::Data,
        Kind::Children => Table::Child,
        _ => return None,
    };
    let leaves = match op.outcome {
        Outcome::Ok => op.watch,
        Outcome::Failed(code) => op.watch && op.kind == Kind::Exists && code == -101,
        Outcome::Unknown => false,
    };
    leaves.then_some(table)
}

/// Returns the zxid after which the watch set by this read reports the first change.
///
/// If the response's zxid is hidden, the mzxid or pzxid is used, because the znode did not change
/// in between. A missing znode gives no such bound: it may have been created and deleted while the
/// client was disconnected, which the re-registered watch would correctly not report.
fn left_at(op: &Op) -> Zxid {
    match op.outcome {
        _ if !is_hidden(op) => op.zxid,
        Outcome::Ok if op.kind == Kind::Children => op.pzxid,
        Outcome::Ok => op.mzxid,
        _ => NEVER,
    }
}

/// Returns the first known change after `state` that triggers a watch of this kind.
pub(super) fn first_after(
    timeline: &Timeline<'_>,
    table: Table,
    path: PathId,
    state: Zxid,
) -> Option<(Zxid, OpIndex)> {
    match table {
        Table::Data => timeline.after(path, state).map(|next| (next.zxid, next.op)),
        Table::Child => timeline.family.after(path, state),
    }
}

impl<'h> Armed<'h> {
    fn answered(&mut self, timeline: &Timeline<'_>, index: OpIndex, findings: &mut Findings<'_>) {
        let op = &timeline.history.ops[index.at()];
        let seen = timeline.bounds.span(timeline.history, index).from;
        if self
            .again
            .as_ref()
            .is_some_and(|(again, _)| *again == index)
            && let Some((_, early)) = self.again.take()
        {
            rewatch::answered(timeline, index, &early, self, findings);
        }
        self.overdue(timeline, seen, index, findings);
        self.lasting.answered(timeline, seen, index, findings);
        self.answered = self.answered.max(seen);
        let Some(path) = op.path else {
            return;
        };
        if op.kind.is_read()
            && op.outcome == Outcome::Ok
            && let Some(left) = self.left.get(&(Table::Data, path)).copied()
            && left.from == NEVER
        {
            self.left.remove(&(Table::Data, path));
            let what = || {
                let path = timeline.history.path_text(path);
                format!("{path} was visible before the notification of its creation")
            };
            findings.broken(Rule::Watches, what, &[left.by, index]);
        }
        match (op.kind, op.outcome) {
            (Kind::Persistent | Kind::Recursive, Outcome::Ok) => {
                findings.looked(Rule::Watches);
                self.stay(timeline, path, op.kind, index, op.zxid);
            }
            _ => {
                if let Some(table) = table(op) {
                    findings.looked(Rule::Watches);
                    self.arm(timeline, table, path, index, left_at(op));
                }
            }
        }
    }

    /// Registers a one-shot watch, unless it is already registered.
    pub(super) fn arm(
        &mut self,
        timeline: &Timeline<'_>,
        table: Table,
        path: PathId,
        by: OpIndex,
        from: Zxid,
    ) {
        if self.left.contains_key(&(table, path)) {
            return;
        }
        self.left.insert((table, path), Left { by, from });
        if let Some((zxid, _)) = first_after(timeline, table, path, from) {
            self.due.push(Reverse((zxid, table, path, by)));
        }
    }

    /// Registers a persistent or recursive watch.
    pub(super) fn stay(
        &mut self,
        timeline: &Timeline<'_>,
        path: PathId,
        kind: Kind,
        by: OpIndex,
        from: Zxid,
    ) {
        let recursive = kind == Kind::Recursive;
        self.lasting.leave(timeline, path, recursive, by, from);
    }

    /// Reports each watch whose first change is at or before the response's zxid, `seen`, but whose
    /// event has not arrived.
    fn overdue(
        &mut self,
        timeline: &Timeline<'_>,
        seen: Zxid,
        index: OpIndex,
        findings: &mut Findings<'_>,
    ) {
        while let Some(Reverse((zxid, table, path, by))) = self.due.peek().copied() {
            if zxid > seen {
                break;
            }
            self.due.pop();
            if self
                .left
                .get(&(table, path))
                .is_none_or(|left| left.by != by)
            {
                continue;
            }
            self.left.remove(&(table, path));
            let cause = first_after(timeline, table, path, Zxid(zxid.0 - 1)).map(|(_, op)| op);
            let witness: Vec<OpIndex> = [by].into_iter().chain(cause).chain([index]).collect();
            let what = || {
                let path = timeline.history.path_text(path);
                let whose = if table == Table::Child {
                    "children of "
                } else {
                    ""
                };
                format!(
                    "a response at {seen} arrived before the notification for the change of \
                     {whose}{path} at {zxid}"
                )
            };
            findings.broken(Rule::Watches, what, &witness);
        }
    }

    fn event(&mut self, timeline: &Timeline<'_>, event: &'h Event, findings: &mut Findings<'_>) {
        match &mut self.again {
            Some((_, early)) => early.push(event),
            None => self.fired(timeline, event, findings),
        }
    }

    /// Checks an event against the watches of this connection, and removes the one-shot watches
    /// that it consumes.
    pub(super) fn fired(
        &mut self,
        timeline: &Timeline<'_>,
        event: &Event,
        findings: &mut Findings<'_>,
    ) {
        let history = timeline.history;
        let tables: &[Table] = match event.what {
            Happened::Created | Happened::Changed => &[Table::Data],
            Happened::Children => &[Table::Child],
            Happened::Deleted => &[Table::Data, Table::Child],
        };
        let mut is_known = self.lasting.fired(timeline, event, findings);
        for table in tables {
            if let Some(left) = self.left.remove(&(*table, event.path)) {
                is_known = true;
                once(timeline, *table, left, event, findings);
            }
        }
        if !is_known {
            let what = || {
                let path = history.path_text(event.path);
                format!(
                    "client {} was notified about {path} without a watch on it, or twice for one \
                     watch",
                    event.client
                )
            };
            findings.broken(Rule::Watches, what, &[]);
        }
        self.in_order(timeline, event, findings);
    }

    /// Checks that events arrive in zxid order and before the responses that reflect their changes.
    fn in_order(&mut self, timeline: &Timeline<'_>, event: &Event, findings: &mut Findings<'_>) {
        let history = timeline.history;
        if event.zxid <= Zxid::ZERO {
            return;
        }
        // The third-party client does not expose the order in which its watches fired.
        let is_foreign = history.own_clients.is_some_and(|own| event.client > own);
        let (newest, of) = if is_foreign || self.answered >= self.told {
            (self.answered, "a response at")
        } else {
            (Zxid(self.told.0 - 1), "a notification for a change after")
        };
        if event.zxid <= newest {
            let what = || {
                let path = history.path_text(event.path);
                format!(
                    "client {} was notified that {path} was {} at {} after {of} {newest}",
                    event.client,
                    event.what.word(),
                    event.zxid
                )
            };
            let cause = timeline.exactly_at(event.path, event.zxid).map(|m| m.op);
            let witness: Vec<OpIndex> = cause.into_iter().collect();
            findings.broken(Rule::Watches, what, &witness);
        }
        self.told = self.told.max(event.zxid);
    }
}

/// Checks the zxid and type of the event that a one-shot watch fired.
fn once(
    timeline: &Timeline<'_>,
    table: Table,
    left: Left,
    event: &Event,
    findings: &mut Findings<'_>,
) {
    // Events have no zxid before Apache ZooKeeper 3.9, or if they report a change missed during a
    // reconnect.
    if event.zxid <= Zxid::ZERO || left.from == NEVER {
        return;
    }
    let path = timeline.history.path_text(event.path);
    if event.zxid <= left.from {
        let what = || {
            format!(
                "a notification for {path} has zxid {}, but the watch was set at {}",
                event.zxid, left.from
            )
        };
        findings.broken(Rule::Watches, what, &[left.by]);
    }
    if let Some((first, cause)) = first_after(timeline, table, event.path, left.from)
        && first < event.zxid
    {
        let what = || {
            format!(
                "the notification for {path} reports {} and skips the change at {first}",
                event.zxid
            )
        };
        findings.broken(Rule::Watches, what, &[left.by, cause]);
    }
    let told = timeline.exactly_at(event.path, event.zxid);
    if let Some(told) =
        told.filter(|told| table == Table::Data && event_of(told.change) != event.what)
    {
        let what = || {
            format!(
                "the notification for {path} at {} has the wrong type: {}",
                event.zxid,
                event.what.word()
            )
        };
        findings.broken(Rule::Watches, what, &[left.by, told.op]);
    }
}
