//! Checks persistent watches: each change yields one event, in order, before any response that
//! reflects the change.
//!
//! A persistent watch reports changes to its znode and to the list of its children. A recursive
//! watch reports changes to its znode and all descendants, but no `NodeChildrenChanged` events.
//! Changes between two connections are not reported (ZOOKEEPER-4698); the watches restart on the
//! new connection. If several watches of one connection match a change, they yield one event.

use std::collections::HashMap;

use zkd_proto::ids::Zxid;

use crate::history::{OpIndex, PathId, WatchEvent, WatchEventType};
use crate::timeline::{Change, Mutation, Timeline};
use crate::{Findings, Rule};

/// Persistent or recursive watch.
#[derive(Clone, Copy, Debug)]
struct PersistentWatch {
    path: PathId,
    recursive: bool,
    /// The operation that set the watch.
    set_by: OpIndex,
    /// The watch reports changes after this zxid.
    active_after: Zxid,
}

/// Persistent and recursive watches of one connection.
#[derive(Debug, Default)]
pub(crate) struct PersistentWatches {
    watches: Vec<PersistentWatch>,
    /// Index into `Timeline::changes_by_zxid` of the next change to check.
    next_change_index: usize,
    /// Counts of received events that are not yet matched to a change. One transaction can delete
    /// several children, with an event for each.
    unmatched_events: HashMap<(PathId, WatchEventType, Zxid), u32>,
    /// Counts of unmatched events that carry no zxid (Apache ZooKeeper before 3.9).
    events_without_zxid: HashMap<(PathId, WatchEventType), u32>,
}

/// Returns the type of event that a change triggers on the changed znode.
pub(crate) fn event_of(change: Change) -> WatchEventType {
    match change {
        Change::Created => WatchEventType::Created,
        Change::Set(_) => WatchEventType::Changed,
        Change::Deleted => WatchEventType::Deleted,
    }
}

impl PersistentWatches {
    pub(crate) fn add(
        &mut self,
        timeline: &Timeline<'_>,
        path: PathId,
        recursive: bool,
        set_by: OpIndex,
        from: Zxid,
    ) {
        if self.watches.is_empty() {
            let order = timeline.changes_by_zxid();
            self.next_change_index = order.partition_point(|m| m.zxid <= from);
        }
        let is_known = |watch: &PersistentWatch| watch.path == path && watch.recursive == recursive;
        if !self.watches.iter().any(is_known) {
            self.watches.push(PersistentWatch {
                path,
                recursive,
                set_by,
                active_after: from,
            });
        }
    }

    /// Returns a watch that matches this event and was set before `zxid`.
    fn find_matching(
        &self,
        timeline: &Timeline<'_>,
        path: PathId,
        event_type: WatchEventType,
        zxid: Zxid,
    ) -> Option<PersistentWatch> {
        let covers = |watch: &&PersistentWatch| {
            let matches_path = if watch.recursive {
                event_type != WatchEventType::Children
                    && timeline.parents.is_within(path, watch.path)
            } else {
                path == watch.path
            };
            matches_path && watch.active_after < zxid
        };
        self.watches.iter().find(covers).copied()
    }

    /// Checks that every change up to the response's zxid, `seen`, has already been reported.
    pub(crate) fn on_response(
        &mut self,
        timeline: &Timeline<'_>,
        seen: Zxid,
        index: OpIndex,
        findings: &mut Findings<'_>,
    ) {
        if self.watches.is_empty() {
            return;
        }

        let changes = timeline.changes_by_zxid();
        while let Some(mutation) = changes.get(self.next_change_index)
            && mutation.zxid <= seen
        {
            self.next_change_index += 1;
            self.expect_event(
                timeline,
                mutation,
                mutation.path,
                event_of(mutation.change),
                index,
                findings,
            );

            if !matches!(mutation.change, Change::Set(_))
                && let Some(parent) = timeline.parents.parent(mutation.path)
            {
                self.expect_event(
                    timeline,
                    mutation,
                    parent,
                    WatchEventType::Children,
                    index,
                    findings,
                );
            }
        }
    }

    /// Consumes the event for a watched change, or reports that the event is missing.
    fn expect_event(
        &mut self,
        timeline: &Timeline<'_>,
        mutation: &Mutation,
        path: PathId,
        event_type: WatchEventType,
        index: OpIndex,
        findings: &mut Findings<'_>,
    ) {
        let Some(watch) = self.find_matching(timeline, path, event_type, mutation.zxid) else {
            return;
        };
        findings.count_case(Rule::Watches);

        let key = (path, event_type, mutation.zxid);
        if let Some(count) = self.unmatched_events.get_mut(&key)
            && *count > 0
        {
            *count -= 1;
            return;
        }
        if let Some(count) = self.events_without_zxid.get_mut(&(path, event_type))
            && *count > 0
        {
            *count -= 1;
            return;
        }

        let text = || {
            format!(
                "a persistent watch did not report that {} was {} at {} before a response \
                 reflected the change",
                timeline.history.path_text(path),
                match event_type {
                    WatchEventType::Children => "changed (child added or removed)",
                    other => other.as_str(),
                },
                mutation.zxid
            )
        };
        findings.report(Rule::Watches, text, &[watch.set_by, mutation.op, index]);
    }

    /// Records and checks an event. Returns true if it matches one of these watches.
    pub(crate) fn on_event(
        &mut self,
        timeline: &Timeline<'_>,
        event: &WatchEvent,
        findings: &mut Findings<'_>,
    ) -> bool {
        let path = event.path;
        let what = event.what;
        let has_zxid = event.zxid > Zxid::ZERO;
        let zxid = if has_zxid {
            event.zxid
        } else {
            crate::bounds::UNBOUNDED
        };
        let Some(watch) = self.find_matching(timeline, path, what, zxid) else {
            return false;
        };

        if !has_zxid {
            *self.events_without_zxid.entry((path, what)).or_default() += 1;
            return true;
        }

        // One transaction can create or delete several children, with an event for each.
        let count = self.unmatched_events.entry((path, what, zxid)).or_default();
        *count += 1;
        if *count > 1 && what != WatchEventType::Children {
            let text = || {
                let name = timeline.history.path_text(path);
                format!(
                    "duplicate notification that {name} was {} at {zxid}",
                    what.as_str()
                )
            };
            findings.report(Rule::Watches, text, &[watch.set_by]);
        }

        let known = timeline.change_made_by(path, zxid);
        let is_spurious = match known {
            Some(mutation) => what != WatchEventType::Children && event_of(mutation.change) != what,
            None => are_all_triggers_known(timeline, path, what),
        };
        if is_spurious {
            let text = || {
                let name = timeline.history.path_text(path);
                format!(
                    "a notification falsely reports that {name} was {} at {zxid}",
                    what.as_str()
                )
            };
            let witness: Vec<OpIndex> = [watch.set_by]
                .into_iter()
                .chain(known.map(|mutation| mutation.op))
                .collect();
            findings.report(Rule::Watches, text, &witness);
        }
        true
    }
}

/// Returns true if the timeline would contain any change that could trigger this event.
fn are_all_triggers_known(
    timeline: &Timeline<'_>,
    path: PathId,
    event_type: WatchEventType,
) -> bool {
    let parent = timeline.parents.parent(path);
    event_type == WatchEventType::Changed
        && !timeline.has_unknown_ops(path)
        && parent.is_some_and(|parent| timeline.are_all_child_changes_known(parent))
}
