//! Checks persistent watches: each change yields one event, in order, before any response that
//! reflects the change.
//!
//! A persistent watch reports changes to its znode and to the list of its children. A recursive
//! watch reports changes to its znode and all descendants, but no `NodeChildrenChanged` events.
//! Changes between two connections are not reported (ZOOKEEPER-4698); the watches restart on the
//! new connection. If several watches of one connection match a change, they yield one event.

use std::collections::HashMap;

use zkd::ids::Zxid;

use super::timeline::{Change, Mutation, Timeline};
use super::{Findings, Rule};
use crate::history::{Event, Happened, OpIndex, PathId};

/// Persistent or recursive watch.
#[derive(Clone, Copy, Debug)]
struct Watch {
    path: PathId,
    recursive: bool,
    /// The operation that set the watch.
    by: OpIndex,
    /// The watch reports changes after this zxid.
    from: Zxid,
}

/// Persistent and recursive watches of one connection.
#[derive(Debug, Default)]
pub(super) struct Lasting {
    watches: Vec<Watch>,
    /// Index into `Timeline::in_order` of the next change to check.
    next: usize,
    /// Counts of received events that are not yet matched to a change. One transaction can delete
    /// several children, with an event for each.
    told: HashMap<(PathId, Happened, Zxid), u32>,
    /// Counts of unmatched events that carry no zxid (Apache ZooKeeper before 3.9).
    untold: HashMap<(PathId, Happened), u32>,
}

/// Returns the type of event that a change triggers on the changed znode.
pub(super) fn event_of(change: Change) -> Happened {
    match change {
        Change::Born => Happened::Created,
        Change::Set(_) => Happened::Changed,
        Change::Gone => Happened::Deleted,
    }
}

impl Lasting {
    pub(super) fn leave(
        &mut self,
        timeline: &Timeline<'_>,
        path: PathId,
        recursive: bool,
        by: OpIndex,
        from: Zxid,
    ) {
        if self.watches.is_empty() {
            let order = timeline.in_order();
            self.next = order.partition_point(|m| m.zxid <= from);
        }
        let is_known = |watch: &Watch| watch.path == path && watch.recursive == recursive;
        if !self.watches.iter().any(is_known) {
            self.watches.push(Watch {
                path,
                recursive,
                by,
                from,
            });
        }
    }

    /// Returns a watch that matches this event and was set before `zxid`.
    fn covering(
        &self,
        timeline: &Timeline<'_>,
        path: PathId,
        what: Happened,
        zxid: Zxid,
    ) -> Option<Watch> {
        let covers = |watch: &&Watch| {
            let is_meant = if watch.recursive {
                what != Happened::Children && timeline.family.is_within(path, watch.path)
            } else {
                path == watch.path
            };
            is_meant && watch.from < zxid
        };
        self.watches.iter().find(covers).copied()
    }

    /// Checks that every change up to the response's zxid, `seen`, has already been reported.
    pub(super) fn answered(
        &mut self,
        timeline: &Timeline<'_>,
        seen: Zxid,
        index: OpIndex,
        findings: &mut Findings<'_>,
    ) {
        if self.watches.is_empty() {
            return;
        }
        let order = timeline.in_order();
        while let Some(mutation) = order.get(self.next).filter(|m| m.zxid <= seen) {
            self.next += 1;
            self.owes(
                timeline,
                mutation,
                mutation.path,
                event_of(mutation.change),
                index,
                findings,
            );
            if !matches!(mutation.change, Change::Set(_))
                && let Some(parent) = timeline.family.parent(mutation.path)
            {
                self.owes(
                    timeline,
                    mutation,
                    parent,
                    Happened::Children,
                    index,
                    findings,
                );
            }
        }
    }

    /// Consumes the event for a watched change, or reports that the event is missing.
    fn owes(
        &mut self,
        timeline: &Timeline<'_>,
        mutation: &Mutation,
        path: PathId,
        what: Happened,
        index: OpIndex,
        findings: &mut Findings<'_>,
    ) {
        let Some(watch) = self.covering(timeline, path, what, mutation.zxid) else {
            return;
        };
        findings.looked(Rule::Watches);
        let told = self.told.get_mut(&(path, what, mutation.zxid));
        let told = told.filter(|count| **count > 0);
        let told = told.or_else(|| {
            let untold = self.untold.get_mut(&(path, what));
            untold.filter(|count| **count > 0)
        });
        if let Some(count) = told {
            *count -= 1;
            return;
        }
        let text = || {
            format!(
                "a persistent watch did not report that {} was {} at {} before a response \
                 reflected the change",
                timeline.history.path_text(path),
                match what {
                    Happened::Children => "changed (child added or removed)",
                    other => other.word(),
                },
                mutation.zxid
            )
        };
        findings.broken(Rule::Watches, text, &[watch.by, mutation.op, index]);
    }

    /// Records and checks an event. Returns true if it matches one of these watches.
    pub(super) fn fired(
        &mut self,
        timeline: &Timeline<'_>,
        event: &Event,
        findings: &mut Findings<'_>,
    ) -> bool {
        let (path, what) = (event.path, event.what);
        let is_told = event.zxid > Zxid::ZERO;
        let zxid = if is_told {
            event.zxid
        } else {
            super::bounds::NEVER
        };
        let Some(watch) = self.covering(timeline, path, what, zxid) else {
            return false;
        };
        if !is_told {
            *self.untold.entry((path, what)).or_default() += 1;
            return true;
        }
        let count = self.told.entry((path, what, zxid)).or_default();
        *count += 1;
        if *count > 1 && what != Happened::Children {
            let text = || {
                let name = timeline.history.path_text(path);
                format!(
                    "duplicate notification that {name} was {} at {zxid}",
                    what.word()
                )
            };
            findings.broken(Rule::Watches, text, &[watch.by]);
        }
        let known = timeline.exactly_at(path, zxid);
        let wrong = match known {
            Some(mutation) => what != Happened::Children && event_of(mutation.change) != what,
            None => is_sure(timeline, path, what),
        };
        if wrong {
            let text = || {
                let name = timeline.history.path_text(path);
                format!(
                    "a notification falsely reports that {name} was {} at {zxid}",
                    what.word()
                )
            };
            let witness: Vec<OpIndex> = [watch.by].into_iter().chain(known.map(|m| m.op)).collect();
            findings.broken(Rule::Watches, text, &witness);
        }
        true
    }
}

/// Returns true if the timeline would contain any change that could trigger this event.
fn is_sure(timeline: &Timeline<'_>, path: PathId, what: Happened) -> bool {
    let parent = timeline.family.parent(path);
    what == Happened::Changed
        && !timeline.has_doubts(path)
        && parent.is_some_and(|parent| timeline.family.is_sure(parent))
}
