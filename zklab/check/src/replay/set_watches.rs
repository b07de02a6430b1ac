//! Predicts the events of a `setWatches` request, with which a client restores its watches.
//!
//! The client sends its last seen zxid and its watches. A data watch fires at once if the znode is
//! gone or its data is newer; an exist watch, if the znode exists; a child watch, if the znode is
//! gone or its children changed later. A watch that fires is removed, and the others stay
//! registered. A persistent watch restarts without reporting missed changes (ZOOKEEPER-4698). These
//! events precede the response, and no other event does, because the connection had no watches.

use zkd_proto::ids::Zxid;

use super::Replay;
use super::tree::Presence;
use super::watches::WatchMode;
use crate::Rule;
use crate::history::{OpIndex, OpKind, OpPart, Outcome, WatchEvent, WatchEventType};

/// Returns the events that a watch in a `setWatches` request can fire at once.
fn possible_events(watch: &OpPart) -> &'static [WatchEventType] {
    match watch.kind {
        OpKind::Get => &[WatchEventType::Changed, WatchEventType::Deleted],
        OpKind::Exists => &[WatchEventType::Created],
        OpKind::Children => &[WatchEventType::Children, WatchEventType::Deleted],
        _ => &[],
    }
}

impl Replay<'_, '_> {
    /// Checks the events that preceded the response, and registers the watches that did not fire.
    /// If the request did not succeed, each event only needs one of its watches.
    pub(super) fn check_set_watches(
        &mut self,
        conn: u32,
        index: OpIndex,
        mut events: Vec<&WatchEvent>,
    ) {
        let op = self.writes.op(index);
        for watch in self.history.parts_of(op) {
            let is_own = |event: &&WatchEvent| {
                event.path == watch.path && possible_events(watch).contains(&event.what)
            };
            let event = events.iter().position(is_own).map(|at| events.remove(at));
            let Some(mode) = WatchMode::of(watch.kind).filter(|_| op.outcome == Outcome::Ok) else {
                continue;
            };

            self.findings.count_case(Rule::Watches);
            let received = event.map(|event| event.what);
            if !self.can_restore_with(watch, op.rel, received) {
                self.report_wrong_restore(index, watch, received);
            } else if event.is_none() {
                self.watches.add(conn, (watch.path, mode), index, self.now);
            }
        }

        for event in events {
            self.report_unexpected_event(
                event,
                "for a watch that it had not restored",
                Some(index),
            );
        }
    }

    /// Returns true if a watch that is restored from the zxid `seen` can fire `event` at once.
    fn can_restore_with(&self, watch: &OpPart, seen: Zxid, event: Option<WatchEventType>) -> bool {
        let path = watch.path;
        let state = self.state(path);
        let changed_at = match watch.kind {
            OpKind::Get => state.mzxid,
            OpKind::Children => state.pzxid,
            OpKind::Exists if event.is_some() => return self.may_exist(path),
            OpKind::Exists => return self.may_be_missing(path),
            _ => return true,
        };

        match event {
            Some(WatchEventType::Deleted) => self.may_be_missing(path),
            Some(_) => {
                self.may_exist(path)
                    && (changed_at.is_none_or(|zxid| zxid > seen) || self.is_in_doubt(path))
            }
            // No doubt undoes a known change.
            None => self.may_exist(path) && changed_at.is_none_or(|zxid| zxid <= seen),
        }
    }

    fn report_wrong_restore(
        &mut self,
        index: OpIndex,
        watch: &OpPart,
        received: Option<WatchEventType>,
    ) {
        let seen = self.writes.op(index).rel;
        let describe =
            |event: Option<WatchEventType>| event.map_or("no event", WatchEventType::as_str);
        let outcomes = possible_events(watch)
            .iter()
            .copied()
            .map(Some)
            .chain([None]);
        let possible = outcomes.filter(|event| self.can_restore_with(watch, seen, *event));
        let expected = Vec::from_iter(possible.map(describe)).join(" or ");

        let znode = self.znode(watch.path);
        let is_about_children =
            watch.kind == OpKind::Children && znode.state.presence == Presence::Present;
        let cause = if is_about_children {
            znode.log.children
        } else {
            znode.log.data
        };
        let what = format!(
            "a client that had seen {seen} restored its `{}` watch on {} at {}, and got `{}` instead of `{expected}`",
            watch.kind.as_str(),
            znode.name,
            self.now,
            describe(received)
        );

        let witness = Vec::from_iter(cause.into_iter().chain([index]));
        let explanation = self.explain(watch.path, &expected, describe(received), Rule::Watches);
        self.findings
            .report_explained(Rule::Watches, || what, &witness, explanation);
    }
}
