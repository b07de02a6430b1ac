//! Tracks a client's watches, so that it can re-register them after a reconnect.

use std::collections::BTreeSet;
use std::mem;

use crate::ids::Zxid;
use crate::record::proto::{SetWatches2, WatcherEvent};
use crate::watch::{EventKind, WatchMode, WatcherType};

/// Maximum bytes of paths in one `setWatches2` request: 1/8 of the default `jute.maxbuffer`.
const BATCH_BYTES_MAX: usize = 128 << 10;

/// The watches of a session.
#[derive(Debug, Default)]
pub(super) struct Watches {
    data: BTreeSet<String>,
    /// Watches on znodes that did not exist.
    exist: BTreeSet<String>,
    child: BTreeSet<String>,
    persistent: BTreeSet<String>,
    recursive: BTreeSet<String>,
}

impl Watches {
    /// Records a watch that the server has set. `exists` is true if the znode exists.
    pub(super) fn add(&mut self, mode: WatchMode, path: String, exists: bool) {
        let set = match mode {
            WatchMode::Data if exists => &mut self.data,
            WatchMode::Data => &mut self.exist,
            WatchMode::Child => &mut self.child,
            WatchMode::Persistent => &mut self.persistent,
            WatchMode::PersistentRecursive => &mut self.recursive,
        };
        set.insert(path);
    }

    /// Removes the one-time watches that `event` has triggered.
    pub(super) fn remove_triggered(&mut self, event: &WatcherEvent) {
        let is = |kind: EventKind| event.kind == kind as i32;
        if !is(EventKind::ChildrenChanged) {
            self.data.remove(&event.path);
            self.exist.remove(&event.path);
        }
        if is(EventKind::ChildrenChanged) || is(EventKind::Deleted) {
            self.child.remove(&event.path);
        }
    }

    /// Removes the watches of type `kind` on `path`. Returns the types that existed.
    pub(super) fn remove(&mut self, path: &str, kind: WatcherType) -> Vec<WatcherType> {
        let sets = [
            (WatcherType::Children, &mut self.child),
            (WatcherType::Data, &mut self.data),
            (WatcherType::Data, &mut self.exist),
            (WatcherType::Persistent, &mut self.persistent),
            (WatcherType::PersistentRecursive, &mut self.recursive),
        ];
        let is_selected = |of: WatcherType| kind == WatcherType::Any || kind == of;
        let mut removed = Vec::new();
        for (of, set) in sets {
            if is_selected(of) && set.remove(path) {
                removed.push(of);
            }
        }
        removed
    }

    /// Returns the requests that re-register all watches. A long list is split into several
    /// requests.
    pub(super) fn to_requests(&self, relative_zxid: Zxid) -> Vec<SetWatches2> {
        let empty = || SetWatches2 {
            relative_zxid,
            data: Vec::new(),
            exist: Vec::new(),
            child: Vec::new(),
            persistent: Vec::new(),
            recursive: Vec::new(),
        };
        let sets = [
            &self.data,
            &self.exist,
            &self.child,
            &self.persistent,
            &self.recursive,
        ];

        let mut requests = Vec::new();
        let mut request = empty();
        let mut batch_bytes = 0;
        for (kind, set) in sets.into_iter().enumerate() {
            for path in set {
                if batch_bytes + path.len() > BATCH_BYTES_MAX && batch_bytes > 0 {
                    requests.push(mem::replace(&mut request, empty()));
                    batch_bytes = 0;
                }

                // Each path is encoded with a 4-byte length prefix.
                batch_bytes += path.len() + 4;
                let lists = [
                    &mut request.data,
                    &mut request.exist,
                    &mut request.child,
                    &mut request.persistent,
                    &mut request.recursive,
                ];
                lists[kind].push(path.clone());
            }
        }

        if batch_bytes > 0 {
            requests.push(request);
        }
        requests
    }
}
