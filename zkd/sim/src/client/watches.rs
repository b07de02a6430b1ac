//! Tracks one client's watches and checks their guarantees.
//!
//! An event must precede any response that shows the change. It is sent once for a one-shot watch,
//! once per change for a persistent watch, and never without a watch. These guarantees span
//! reconnects, because the client re-registers its watches.

use std::collections::{BTreeMap, BTreeSet};

use zkd_proto::ids::Zxid;
use zkd_proto::record::proto::SetWatches2;

/// Watch event types, as encoded on the wire.
const CREATED: i32 = 1;
const DELETED: i32 = 2;
const DATA_CHANGED: i32 = 3;
const CHILDREN_CHANGED: i32 = 4;

/// The watches that one client has set.
#[derive(Debug, Default)]
pub(super) struct WatchTracker {
    /// One-shot watches on existing znodes, with the mzxid at which each was set.
    data: BTreeMap<String, Zxid>,
    /// One-shot watches on missing znodes.
    exist: BTreeSet<String>,
    /// One-shot child watches, with the pzxid at which each was set.
    child: BTreeMap<String, Zxid>,
    persistent: BTreeMap<String, PersistentWatch>,
    recursive: BTreeMap<String, PersistentWatch>,
}

/// State of one persistent or persistent recursive watch.
#[derive(Debug, Default)]
struct PersistentWatch {
    /// Every change after this zxid must produce an event; `None` until the registration is
    /// confirmed.
    events_expected_after: Option<Zxid>,
    /// Zxid and type of the newest event for each path.
    newest_event_by_path: BTreeMap<String, (Zxid, i32)>,
}

impl PersistentWatch {
    /// Records an event. Returns false if it is a duplicate.
    fn record_event(&mut self, path: &str, kind: i32, zxid: Zxid) -> bool {
        if zxid == Zxid::NONE {
            // Events that setWatches triggers for missed changes have no zxid.
            return true;
        }
        let before = self
            .newest_event_by_path
            .insert(path.to_owned(), (zxid, kind));
        before.is_none_or(|(at, of)| zxid > at || (zxid == at && kind != of))
    }

    fn has_missed(&self, path: &str, mzxid: Zxid) -> bool {
        let last_event = self
            .newest_event_by_path
            .get(path)
            .map_or(Zxid::ZERO, |(zxid, _)| *zxid);
        self.events_expected_after
            .is_some_and(|since| mzxid > since)
            && last_event < mzxid
    }
}

impl WatchTracker {
    /// Records a data watch that a read set on an existing znode.
    pub(super) fn arm_data(&mut self, path: &str, mzxid: Zxid) {
        self.data.entry(path.to_owned()).or_insert(mzxid);
    }

    /// Records a watch that `exists` set on a missing znode.
    pub(super) fn arm_exist(&mut self, path: &str) {
        self.exist.insert(path.to_owned());
    }

    /// Records a child watch.
    pub(super) fn arm_child(&mut self, path: &str, pzxid: Zxid) {
        self.child.entry(path.to_owned()).or_insert(pzxid);
    }

    /// Records a confirmed addWatch. Every change after `since` must produce an event.
    pub(super) fn arm_persistent(&mut self, path: &str, recursive: bool, since: Zxid) {
        let watch = self.persistent_mut(recursive).entry(path.to_owned());
        watch
            .or_default()
            .events_expected_after
            .get_or_insert(since);
    }

    fn persistent_mut(&mut self, recursive: bool) -> &mut BTreeMap<String, PersistentWatch> {
        if recursive {
            &mut self.recursive
        } else {
            &mut self.persistent
        }
    }

    /// Records a disconnect. Persistent watches miss changes until they are re-registered.
    pub(super) fn on_disconnect(&mut self) {
        let watches = self
            .persistent
            .values_mut()
            .chain(self.recursive.values_mut());
        for watch in watches {
            watch.events_expected_after = None;
        }
    }

    /// Records that the re-registration after a reconnect was confirmed at `zxid`.
    pub(super) fn on_watches_reregistered(&mut self, zxid: Zxid) {
        let watches = self
            .persistent
            .values_mut()
            .chain(self.recursive.values_mut());
        for watch in watches {
            watch.events_expected_after.get_or_insert(zxid);
        }
    }

    /// Returns the request that re-registers all watches after a reconnect, if there are any.
    pub(super) fn reregistration_request(&self, relative_zxid: Zxid) -> Option<SetWatches2> {
        let request = SetWatches2 {
            relative_zxid,
            data: self.data.keys().cloned().collect(),
            exist: self.exist.iter().cloned().collect(),
            child: self.child.keys().cloned().collect(),
            persistent: self.persistent.keys().cloned().collect(),
            recursive: self.recursive.keys().cloned().collect(),
        };
        let lists = [
            &request.data,
            &request.exist,
            &request.child,
            &request.persistent,
            &request.recursive,
        ];
        let any = lists.iter().any(|list| !list.is_empty());
        any.then_some(request)
    }

    /// Records a watch event. Returns the evidence if it is a duplicate or matches no watch.
    pub(super) fn on_event(&mut self, kind: i32, path: &str, zxid: Zxid) -> Option<String> {
        let mut is_one_shot = false;
        if matches!(kind, CREATED | DELETED | DATA_CHANGED) {
            is_one_shot |= self.data.remove(path).is_some();
            is_one_shot |= self.exist.remove(path);
        }
        if matches!(kind, DELETED | CHILDREN_CHANGED) {
            is_one_shot |= self.child.remove(path).is_some();
        }

        let recursive = self
            .recursive
            .iter_mut()
            .filter(|(root, _)| kind != CHILDREN_CHANGED && is_below(path, root))
            .map(|(_, watch)| watch);
        let persistent = self.persistent.get_mut(path).into_iter().chain(recursive);
        let mut watched = false;
        let mut repeated = false;
        for watch in persistent {
            watched = true;
            repeated |= !watch.record_event(path, kind, zxid);
        }

        if repeated {
            return Some(format!(
                "event {kind} of {path} at {zxid} was received twice"
            ));
        }
        (!is_one_shot && !watched)
            .then(|| format!("event {kind} of {path} at {zxid}, which is not watched"))
    }

    /// Checks a read that found a znode last changed at `mzxid`. Returns the evidence if a watch
    /// should have fired before it.
    pub(super) fn check_read_found(&self, path: &str, mzxid: Zxid) -> Option<String> {
        if let Some(armed) = self.data.get(path).filter(|armed| mzxid > **armed) {
            return Some(format!(
                "{path} at {mzxid}, its watch from {armed} did not fire"
            ));
        }
        if self.exist.contains(path) {
            return Some(format!("{path} exists, but its exists watch did not fire"));
        }
        let recursive = self
            .recursive
            .iter()
            .filter(|(root, _)| is_below(path, root));
        let persistent = self.persistent.get(path).into_iter();
        persistent
            .chain(recursive.map(|(_, watch)| watch))
            .any(|watch| watch.has_missed(path, mzxid))
            .then(|| format!("{path} at {mzxid}, its persistent watch did not fire"))
    }

    /// Checks a read that found no znode. Returns the evidence if a watch should have fired before
    /// it.
    pub(super) fn check_read_missing(&self, path: &str) -> Option<String> {
        (self.data.contains_key(path) || self.child.contains_key(path))
            .then(|| format!("{path} is gone and its watch did not fire"))
    }

    /// Checks a list of children last changed at `pzxid`. Returns the evidence if a watch should
    /// have fired before it.
    pub(super) fn check_children_listed(&self, path: &str, pzxid: Zxid) -> Option<String> {
        let armed = self.child.get(path).filter(|armed| pzxid > **armed)?;
        Some(format!(
            "the children of {path} at {pzxid}, their watch from {armed} did not fire"
        ))
    }
}

fn is_below(path: &str, root: &str) -> bool {
    path.strip_prefix(root)
        .is_some_and(|rest| rest.is_empty() || rest.starts_with('/'))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_one_shot_watch_fires_once() {
        let mut tracker = WatchTracker::default();
        tracker.arm_data("/a", Zxid(5));
        assert_eq!(tracker.check_read_found("/a", Zxid(5)), None);
        assert!(tracker.check_read_found("/a", Zxid(6)).is_some());
        assert!(tracker.check_read_missing("/a").is_some());
        assert_eq!(tracker.on_event(DATA_CHANGED, "/a", Zxid(6)), None);
        assert_eq!(tracker.check_read_found("/a", Zxid(6)), None);
        assert!(tracker.on_event(DATA_CHANGED, "/a", Zxid(7)).is_some());
    }

    #[test]
    fn persistent_watch_reports_every_change_except_while_disconnected() {
        let mut tracker = WatchTracker::default();
        tracker.arm_persistent("/a", true, Zxid(5));
        assert!(tracker.check_read_found("/a/b", Zxid(6)).is_some());
        assert_eq!(tracker.on_event(CREATED, "/a/b", Zxid(6)), None);
        assert!(tracker.on_event(CREATED, "/a/b", Zxid(6)).is_some());
        assert!(tracker.on_event(CREATED, "/ab", Zxid(7)).is_some());
        assert_eq!(tracker.check_read_found("/a/b", Zxid(6)), None);
        tracker.on_disconnect();
        assert_eq!(tracker.check_read_found("/a/b", Zxid(9)), None);
        tracker.on_watches_reregistered(Zxid(9));
        assert!(tracker.check_read_found("/a/b", Zxid(10)).is_some());
    }
}
