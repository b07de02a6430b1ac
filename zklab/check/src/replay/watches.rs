//! Predicts the watch events of each connection, and compares them with those that it received.
//!
//! The events before the response to a read are exactly those of the changes up to its zxid, in
//! their order. Each precedes every response that shows its change. Several watches of a connection
//! yield one event for a change. A recursive watch gets no `NodeChildrenChanged` events.
//!
//! A path that was in doubt since the connection's previous read may have further events, which
//! can use up a one-time watch early. The zookeeper-client crate hides its connections and the
//! zxids of its reads, so this weaker rule applies to all its paths.

use std::ops::Range;

use hashbrown::HashMap;
use zkd_proto::error::ErrorCode;
use zkd_proto::ids::Zxid;

use super::Replay;
use super::effects::EventOrder;
use super::schedule::{Step, read_zxid};
use crate::bounds::{UNBOUNDED, has_no_zxid};
use crate::history::{
    Op, OpIndex, OpKind, Outcome, PathId, SessionIndex, WatchEvent, WatchEventType,
};
use crate::writes::WriteIndex;
use crate::{CheckContext, Rule, op_index};

/// Kind of watch.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub(super) enum WatchMode {
    /// One-time watch on a znode's existence and data.
    Data,
    /// One-time watch on a znode's list of children.
    Child,
    Persistent,
    Recursive,
}

impl WatchMode {
    /// Returns the mode of the watch that this kind of request can set.
    pub(super) fn of(kind: OpKind) -> Option<Self> {
        match kind {
            OpKind::Get | OpKind::Exists => Some(Self::Data),
            OpKind::Children => Some(Self::Child),
            OpKind::Persistent => Some(Self::Persistent),
            OpKind::Recursive => Some(Self::Recursive),
            _ => None,
        }
    }

    /// Returns the one-time watches that an event uses up.
    fn used_up_by(event: WatchEventType) -> &'static [Self] {
        match event {
            WatchEventType::Created | WatchEventType::Changed => &[Self::Data],
            WatchEventType::Children => &[Self::Child],
            WatchEventType::Deleted => &[Self::Data, Self::Child],
        }
    }

    fn is_one_time(self) -> bool {
        matches!(self, Self::Data | Self::Child)
    }
}

/// Registered watch.
#[derive(Clone, Copy, Debug)]
struct Watch {
    set_by: OpIndex,
    /// The watch reports changes after this zxid. It is `UNBOUNDED` if the watch was set on a
    /// missing znode at a hidden zxid: the client may miss that znode's whole life while it is
    /// disconnected.
    active_after: Zxid,
    /// True once a change of the model has triggered a one-time watch.
    is_triggered: bool,
}

/// Change that triggers watches.
#[derive(Clone, Copy, Debug)]
struct Change {
    what: WatchEventType,
    path: PathId,
    /// The write, or `None` for a deletion at an unknown zxid up to `zxid`.
    write: Option<OpIndex>,
    zxid: Zxid,
    order: EventOrder,
}

/// Event that a connection must receive.
#[derive(Clone, Debug)]
struct DueEvent {
    change: Change,
    /// Number of the change, by which several watches share one event.
    serial: u64,
    set_by: OpIndex,
    /// The modes of the triggered watches.
    modes: Vec<WatchMode>,
}

/// Event that a connection has received.
#[derive(Clone, Copy, Debug)]
struct ReceivedEvent<'h> {
    event: &'h WatchEvent,
    /// The greatest zxid that an earlier response has shown.
    shown_before: Zxid,
    is_predicted: bool,
}

impl ReceivedEvent<'_> {
    /// Returns the zxid of the change. Events have none before Apache ZooKeeper 3.9, or if they
    /// report a change that the client missed while it was disconnected.
    fn zxid(&self) -> Option<Zxid> {
        Some(self.event.zxid).filter(|zxid| *zxid > Zxid::ZERO)
    }
}

/// Point of a connection at which its events are compared: a read, or its end.
#[derive(Clone, Debug)]
struct Checkpoint {
    /// Zxid at which the replay compares the events.
    zxid: Zxid,
    /// The events of all changes up to this zxid must have arrived.
    shown: Zxid,
    /// The response that shows this zxid.
    response: Option<OpIndex>,
    /// The events since the previous checkpoint.
    events: Range<usize>,
}

/// The watches and events of one connection.
#[derive(Debug, Default)]
struct Connection<'h> {
    events: Vec<ReceivedEvent<'h>>,
    checkpoints: Vec<Checkpoint>,
    /// The `setWatches` that got no response.
    unanswered_set_watches: Option<OpIndex>,
    hides_zxids: bool,
    watches: HashMap<(PathId, WatchMode), Watch>,
    due: Vec<DueEvent>,
    /// The greatest zxid of the events that have been compared.
    event_zxid: Zxid,
}

/// The connections that have watches or events.
#[derive(Debug, Default)]
pub(super) struct WatchTable<'h> {
    connections: Vec<Connection<'h>>,
    /// The connections that may have each watch.
    watchers: HashMap<(PathId, WatchMode), Vec<u32>>,
    change_count: u64,
}

/// Returns true if the response is that of a read, and so marks an exact point among the events.
fn is_checkpoint(op: &Op) -> bool {
    match op.outcome {
        _ if op.kind == OpKind::Rewatch => true,
        Outcome::Failed(code) => op.kind.is_read() && code == ErrorCode::NoNode.code(),
        _ => op.kind.is_read() || WatchMode::of(op.kind).is_some(),
    }
}

impl<'h> Connection<'h> {
    /// Merges the responses of a connection with its events, which are sorted by position.
    fn add_frames(&mut self, writes: &WriteIndex<'_>, responses: &[OpIndex]) {
        let mut shown = Zxid::ZERO;
        let mut showing = None;
        let mut newest = Zxid::ZERO;
        let mut received = 0;
        let mut compared = 0;

        for index in responses.iter().copied() {
            let op = writes.op(index);
            while let Some(next) = self
                .events
                .get_mut(received)
                .filter(|next| next.event.pos < op.pos)
            {
                next.shown_before = shown;
                received += 1;
            }

            // A session gets no events for its own close.
            let zxid = writes.bounds.span(writes.history, index).from;
            let own = Zxid(zxid.0 - i64::from(op.kind == OpKind::Close));
            if own > shown {
                shown = own;
                showing = Some(index);
            }
            newest = newest.max(zxid);

            if is_checkpoint(op) {
                self.hides_zxids |= has_no_zxid(op);
                let previous = self.checkpoints.last().map(|previous| previous.zxid);
                let zxid = read_zxid(writes, index).max(previous.unwrap_or_default());
                let events = std::mem::replace(&mut compared, received)..received;
                self.checkpoints.push(Checkpoint {
                    zxid,
                    shown: zxid,
                    response: Some(index),
                    events,
                });
            }
        }

        for event in &mut self.events[received..] {
            event.shown_before = shown;
        }
        let last_event = self.events[compared..].last();
        let visible =
            last_event.map(|last| writes.bounds.max_visible_at(writes.history, last.event.at));
        self.checkpoints.push(Checkpoint {
            zxid: newest.max(visible.unwrap_or_default()),
            shown,
            response: showing,
            events: compared..self.events.len(),
        });
    }
}

impl<'h> WatchTable<'h> {
    pub(super) fn new(ctx: &CheckContext<'h>) -> Self {
        let history = ctx.writes.history;
        let mut by_id: HashMap<(SessionIndex, u32), Connection<'h>> = HashMap::new();
        for event in &history.events {
            let connection = by_id.entry((event.session, event.conn)).or_default();
            connection.events.push(ReceivedEvent {
                event,
                shown_before: Zxid::ZERO,
                is_predicted: false,
            });
        }

        for (index, op) in history.ops.iter().enumerate() {
            if op.watch
                || matches!(
                    op.kind,
                    OpKind::Persistent | OpKind::Recursive | OpKind::Rewatch
                )
            {
                let connection = by_id.entry((op.session, op.conn)).or_default();
                if op.kind == OpKind::Rewatch && !op.has_response() {
                    connection.unanswered_set_watches = Some(op_index(index));
                }
            }
        }

        let mut connections = Vec::from_iter(by_id);
        connections.sort_by_key(|(id, _)| *id);
        for ((session, conn), connection) in &mut connections {
            let ops = ctx.sessions.of(*session);
            let start = ops.partition_point(|op| ctx.writes.op(*op).conn < *conn);
            let end = ops.partition_point(|op| ctx.writes.op(*op).conn <= *conn);
            connection.events.sort_by_key(|received| received.event.pos);
            connection.add_frames(ctx.writes, &ops[start..end]);
        }

        Self {
            connections: connections
                .into_iter()
                .map(|(_, connection)| connection)
                .collect(),
            ..Self::default()
        }
    }

    /// Returns a step for each checkpoint.
    pub(super) fn steps(&self) -> impl Iterator<Item = (Zxid, Step)> {
        (0..).zip(&self.connections).flat_map(|(conn, connection)| {
            let checkpoints = (0..).zip(&connection.checkpoints);
            checkpoints.map(move |(index, checkpoint)| (checkpoint.zxid, Step::Events(conn, index)))
        })
    }

    /// Registers a watch, unless the connection has it already.
    pub(super) fn add(
        &mut self,
        conn: u32,
        key: (PathId, WatchMode),
        set_by: OpIndex,
        active_after: Zxid,
    ) {
        let watch = Watch {
            set_by,
            active_after,
            is_triggered: false,
        };
        if self.connections[conn as usize]
            .watches
            .try_insert(key, watch)
            .is_ok()
        {
            self.watchers.entry(key).or_default().push(conn);
        }
    }

    /// Makes the event of a change due for each watch with this key that was set by `set_by_zxid`.
    fn trigger(&mut self, key: (PathId, WatchMode), change: Change, set_by_zxid: Zxid) {
        let Some(watchers) = self.watchers.get_mut(&key) else {
            return;
        };

        let serial = self.change_count;
        let mode = key.1;
        watchers.retain(|conn| {
            let connection = &mut self.connections[*conn as usize];
            let Some(watch) = connection
                .watches
                .get_mut(&key)
                .filter(|watch| !watch.is_triggered)
            else {
                return false;
            };
            if watch.active_after > set_by_zxid {
                return watch.active_after != UNBOUNDED;
            }

            watch.is_triggered = mode.is_one_time();
            match connection.due.last_mut().filter(|due| due.serial == serial) {
                Some(due) => due.modes.push(mode),
                None => connection.due.push(DueEvent {
                    change,
                    serial,
                    set_by: watch.set_by,
                    modes: vec![mode],
                }),
            }
            !watch.is_triggered
        });
    }
}

impl<'h> Replay<'h, '_> {
    /// Returns the keys of the persistent and recursive watches that match an event.
    fn lasting_watches(
        &self,
        path: PathId,
        what: WatchEventType,
    ) -> impl Iterator<Item = (PathId, WatchMode)> {
        let first = (what != WatchEventType::Children).then_some(path);
        let ancestors = std::iter::successors(first, |path| self.parent(*path));
        let recursive = ancestors.map(|top| (top, WatchMode::Recursive));
        [(path, WatchMode::Persistent)].into_iter().chain(recursive)
    }

    /// Makes the events for a change of the model due.
    pub(super) fn trigger(
        &mut self,
        write: OpIndex,
        path: PathId,
        what: WatchEventType,
        order: EventOrder,
    ) {
        if self.undo_log.is_some() || self.watches.watchers.is_empty() {
            return;
        }

        let change = Change {
            what,
            path,
            write: Some(write),
            zxid: self.now,
            order,
        };
        let one_time = WatchMode::used_up_by(what).iter().map(|mode| (path, *mode));
        let keys = Vec::from_iter(one_time.chain(self.lasting_watches(path, what)));

        self.watches.change_count += 1;
        for key in keys {
            self.watches.trigger(key, change, self.now);
        }
    }

    /// Makes the events due for a znode that turns out to be deleted. They concern the one-time
    /// watches that were set while it certainly existed.
    pub(super) fn expect_events_of_past_deletion(&mut self, path: PathId) {
        if self.undo_log.is_some() {
            return;
        }

        let present_at = self.state(path).present_at;
        let of_parent = self
            .parent(path)
            .map(|parent| (parent, WatchEventType::Children));
        for (path, what) in [(path, WatchEventType::Deleted)]
            .into_iter()
            .chain(of_parent)
        {
            let change = Change {
                what,
                path,
                write: None,
                zxid: self.now,
                order: EventOrder::Unspecified,
            };
            self.watches.change_count += 1;
            for mode in WatchMode::used_up_by(what) {
                self.watches.trigger((path, *mode), change, present_at);
            }
        }
    }

    /// Compares the events that a connection received up to one of its checkpoints.
    pub(super) fn check_events(&mut self, conn: u32, index: u32) {
        let mut connection = std::mem::take(&mut self.watches.connections[conn as usize]);
        let checkpoint = connection.checkpoints[index as usize].clone();
        let is_last = index as usize + 1 == connection.checkpoints.len();
        let read = checkpoint.response.filter(|_| !is_last);

        let set_watches = read.filter(|read| self.writes.op(*read).kind == OpKind::Rewatch);
        let set_watches = set_watches.or(connection.unanswered_set_watches.filter(|_| is_last));
        if let Some(request) = set_watches {
            let events = connection.events[checkpoint.events].iter();
            let events = events.map(|received| received.event).collect();
            self.watches.connections[conn as usize] = connection;
            return self.check_set_watches(conn, request, events);
        }

        let previous = index
            .checked_sub(1)
            .map(|index| &connection.checkpoints[index as usize]);
        let since = previous.map_or(Zxid::ZERO, |previous| previous.zxid);
        self.match_due_events(&mut connection, &checkpoint, since);
        for at in checkpoint.events {
            self.check_event(&mut connection, at, since);
        }

        if let Some(read) = read {
            self.check_creation_was_reported(&mut connection, read);
            self.watches.connections[conn as usize] = connection;
            self.add_watch_of(conn, read);
        }
    }

    /// Finds the event for each change that has triggered a watch of the connection.
    fn match_due_events(
        &mut self,
        connection: &mut Connection<'h>,
        checkpoint: &Checkpoint,
        since: Zxid,
    ) {
        let events = &mut connection.events[checkpoint.events.clone()];
        let mut next = 0;

        for due in std::mem::take(&mut connection.due) {
            let change = due.change;
            let is_lasting = !due.modes.iter().all(|mode| mode.is_one_time());
            if is_lasting {
                self.findings.count_case(Rule::Watches);
            }

            let is_exact = is_lasting
                || change.write.is_some()
                    && !connection.hides_zxids
                    && !self.was_in_doubt(change.path, since);
            let is_reported = if is_exact {
                let found = events[next..]
                    .iter()
                    .position(|received| change.is_reported_by(received));
                found
                    .inspect(|offset| events[next + offset].is_predicted = true)
                    .is_some_and(|offset| {
                        let is_in_time = events[next + offset].shown_before < change.zxid;
                        if change.order == EventOrder::Known {
                            next += offset + 1;
                        }
                        is_in_time
                    })
            } else {
                due.modes
                    .iter()
                    .all(|mode| change.has_used_up(*mode, events))
            };

            // The connection may have ended before the events of later changes.
            if !is_reported && change.zxid <= checkpoint.shown {
                self.report_missing_event(&due, checkpoint, events);
                for mode in due.modes.iter().filter(|mode| mode.is_one_time()) {
                    if !events
                        .iter()
                        .any(|received| uses_up(received, change.path, *mode))
                    {
                        connection.watches.remove(&(change.path, *mode));
                    }
                }
            }
        }
    }

    fn report_missing_event(
        &mut self,
        due: &DueEvent,
        checkpoint: &Checkpoint,
        events: &[ReceivedEvent<'_>],
    ) {
        let change = due.change;
        let name = self.znode(change.path).name;
        let when = if change.write.is_some() { "at" } else { "by" };
        let expected = format!("{} {name} {when} {}", change.what.as_str(), change.zxid);

        let on_path = events
            .iter()
            .filter(|received| received.event.path == change.path);
        let on_path = Vec::from_iter(on_path.map(|received| self.describe_event(received.event)));
        let received = if on_path.is_empty() {
            "no event".to_owned()
        } else {
            on_path.join(", ")
        };

        let what = || {
            format!(
                "a response at {} was not preceded by the watch event `{expected}`, in its order",
                checkpoint.shown
            )
        };
        let witness = [Some(due.set_by), change.write, checkpoint.response];
        let witness = Vec::from_iter(witness.into_iter().flatten());
        let explanation = self.explain(change.path, &expected, &received, Rule::Watches);
        self.findings
            .report_explained(Rule::Watches, what, &witness, explanation);
    }

    /// Checks that an event has a watch and a possible change, and removes the watches that it uses
    /// up.
    fn check_event(&mut self, connection: &mut Connection<'h>, at: usize, since: Zxid) {
        let received = connection.events[at];
        let event = received.event;

        let one_time = WatchMode::used_up_by(event.what).iter();
        let mut watches = Vec::from_iter(
            one_time.filter_map(|mode| connection.watches.remove(&(event.path, *mode))),
        );
        let lasting = self.lasting_watches(event.path, event.what);
        watches.extend(lasting.filter_map(|key| connection.watches.get(&key)));

        // One multi can change a znode repeatedly, and one transaction can delete several children.
        let mut same_txn = connection.events[..at]
            .iter()
            .rev()
            .take_while(|other| other.zxid() == received.zxid());
        let is_repeated = received.zxid().is_some()
            && event.what != WatchEventType::Children
            && !self.znode(event.path).is_repeated_in_multi
            && same_txn
                .any(|other| (other.event.path, other.event.what) == (event.path, event.what));

        // The third-party client does not expose the order in which its watches fired.
        let problem = match received.zxid() {
            _ if watches.is_empty() => {
                Some("without a watch for it, or twice for one watch".to_owned())
            }
            _ if is_repeated => Some("twice".to_owned()),
            Some(zxid) if zxid <= received.shown_before => {
                Some(format!("after a response at {}", received.shown_before))
            }
            _ if connection.hides_zxids => None,
            Some(zxid) if zxid < connection.event_zxid => {
                Some(format!("after an event at {}", connection.event_zxid))
            }
            Some(zxid) if zxid > self.now => Some(format!("while the state was at {}", self.now)),
            _ if received.is_predicted || self.was_in_doubt(event.path, since) => None,
            _ => Some(format!("for no change up to {}", self.now)),
        };
        connection.event_zxid = connection.event_zxid.max(event.zxid);

        if let Some(problem) = problem {
            self.report_unexpected_event(
                event,
                &problem,
                watches.first().map(|watch| watch.set_by),
            );
        }
    }

    pub(super) fn report_unexpected_event(
        &mut self,
        event: &WatchEvent,
        problem: &str,
        set_by: Option<OpIndex>,
    ) {
        let received = self.describe_event(event);
        let what = || {
            format!(
                "client {} received the watch event `{received}` {problem}",
                event.client
            )
        };
        let explanation = self.explain(event.path, "no such event", &received, Rule::Watches);
        self.findings
            .report_explained(Rule::Watches, what, &Vec::from_iter(set_by), explanation);
    }

    fn describe_event(&self, event: &WatchEvent) -> String {
        let text = format!("{} {}", event.what.as_str(), self.znode(event.path).name);
        if event.zxid > Zxid::ZERO {
            format!("{text} at {}", event.zxid)
        } else {
            text
        }
    }

    /// Checks that a read finds no znode whose creation a watch with a hidden zxid still awaits.
    fn check_creation_was_reported(&mut self, connection: &mut Connection<'h>, read: OpIndex) {
        let op = self.writes.op(read);
        let Some(path) = op
            .path
            .filter(|_| op.kind.is_read() && op.outcome == Outcome::Ok)
        else {
            return;
        };

        let key = (path, WatchMode::Data);
        if let Some(watch) = connection.watches.get(&key).copied()
            && watch.active_after == UNBOUNDED
        {
            connection.watches.remove(&key);
            let name = self.znode(path).name;
            let what = || format!("{name} was visible before the notification of its creation");
            self.findings
                .report(Rule::Watches, what, &[watch.set_by, read]);
        }
    }

    /// Registers the watch that a request has set, if any. `exists` sets one even if the znode is
    /// missing.
    fn add_watch_of(&mut self, conn: u32, index: OpIndex) {
        let op = self.writes.op(index);
        let (Some(path), Some(mode)) = (op.path, WatchMode::of(op.kind)) else {
            return;
        };
        let is_found = op.outcome == Outcome::Ok;
        if mode.is_one_time() && !(op.watch && (is_found || op.kind == OpKind::Exists)) {
            return;
        }

        self.findings.count_case(Rule::Watches);
        let active_after = if is_found || !has_no_zxid(op) {
            self.now
        } else {
            UNBOUNDED
        };
        self.watches.add(conn, (path, mode), index, active_after);
    }
}

fn uses_up(received: &ReceivedEvent<'_>, path: PathId, mode: WatchMode) -> bool {
    received.event.path == path && WatchMode::used_up_by(received.event.what).contains(&mode)
}

impl Change {
    fn is_reported_by(&self, received: &ReceivedEvent<'_>) -> bool {
        !received.is_predicted
            && (received.event.path, received.event.what) == (self.path, self.what)
            && received.zxid().is_none_or(|zxid| zxid == self.zxid)
    }

    /// Returns true if one of `events` has used up a one-time watch in time, for this change or for
    /// an earlier one.
    fn has_used_up(&self, mode: WatchMode, events: &[ReceivedEvent<'_>]) -> bool {
        let first = events
            .iter()
            .find(|received| uses_up(received, self.path, mode));
        first.is_some_and(|received| {
            let is_possible = match received.zxid() {
                Some(zxid) if zxid == self.zxid && self.write.is_some() => {
                    received.event.what == self.what
                }
                Some(zxid) => zxid <= self.zxid,
                None => true,
            };
            is_possible && received.shown_before < self.zxid
        })
    }
}
