//! Tracks a client's active watches, so that it can re-register them after a reconnect.

use std::collections::BTreeSet;

use zkd_proto::ids::Zxid;
use zklab_check::history::{OpKind, WatchEventType};

use super::request::LoadRequest;

/// Total length of the watched paths up to which the `tree` operations add watches. With the other
/// watches, `setWatches` then stays below the 4 KiB that the lab may need of `jute.maxbuffer`.
const PATH_BYTES_MAX: usize = 1500;

/// Active watches of one client, by kind and path.
#[derive(Debug, Default)]
pub(super) struct ActiveWatches {
    active: BTreeSet<(WatchKind, String)>,
}

/// Kind of watch, as `setWatches` distinguishes them.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum WatchKind {
    Data,
    Exist,
    Child,
    Persistent,
    Recursive,
}

impl WatchKind {
    fn op_kind(self) -> OpKind {
        match self {
            Self::Data => OpKind::Get,
            Self::Exist => OpKind::Exists,
            Self::Child => OpKind::Children,
            Self::Persistent => OpKind::Persistent,
            Self::Recursive => OpKind::Recursive,
        }
    }
}

impl ActiveWatches {
    /// Records the watch that a completed request set, if any. `found` is true if the znode
    /// existed.
    pub(super) fn on_response(&mut self, request: &LoadRequest, found: bool) {
        let kind = match (request.kind, found) {
            (OpKind::Get | OpKind::Exists, true) if request.watch => WatchKind::Data,
            (OpKind::Exists, false) if request.watch => WatchKind::Exist,
            (OpKind::Children, true) if request.watch => WatchKind::Child,
            (OpKind::Persistent, true) => WatchKind::Persistent,
            (OpKind::Recursive, true) => WatchKind::Recursive,
            _ => return,
        };
        self.active.insert((kind, request.path.clone()));
    }

    /// Removes the one-shot watches that an event consumed.
    pub(super) fn on_event(&mut self, event_type: WatchEventType, path: &str) {
        let consumed: &[WatchKind] = match event_type {
            WatchEventType::Created | WatchEventType::Changed => {
                &[WatchKind::Data, WatchKind::Exist]
            }
            WatchEventType::Children => &[WatchKind::Child],
            WatchEventType::Deleted => &[WatchKind::Data, WatchKind::Exist, WatchKind::Child],
        };
        for kind in consumed {
            self.active.remove(&(*kind, path.to_owned()));
        }
    }

    /// Returns true if the `tree` operations may add watches.
    pub(super) fn has_room(&self) -> bool {
        self.active
            .iter()
            .map(|(_, path)| path.len())
            .sum::<usize>()
            <= PATH_BYTES_MAX
    }

    /// Removes all watches, because the session has ended.
    pub(super) fn clear(&mut self) {
        self.active.clear();
    }

    /// Returns the `setWatches` request that re-registers the watches, or `None` if there are none.
    pub(super) fn set_watches_request(&self, last_zxid: Zxid) -> Option<LoadRequest> {
        let parts = self
            .active
            .iter()
            .map(|(kind, path)| LoadRequest::new(kind.op_kind(), path));
        let mut request = LoadRequest::new(OpKind::Rewatch, "");
        request.parts = parts.collect();
        request.relative_zxid = last_zxid;
        (!request.parts.is_empty()).then_some(request)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn registered(watches: &ActiveWatches) -> Vec<(OpKind, String)> {
        let request = watches.set_watches_request(Zxid(5));
        let parts = request.into_iter().flat_map(|ask| ask.parts);
        parts.map(|part| (part.kind, part.path)).collect()
    }

    #[test]
    fn only_unfired_and_persistent_watches_are_re_registered() {
        let mut watches = ActiveWatches::default();
        let watching = |kind, path: &str| {
            let mut request = LoadRequest::new(kind, path);
            request.watch = true;
            request
        };
        watches.on_response(&watching(OpKind::Get, "/a"), true);
        watches.on_response(&watching(OpKind::Get, "/b"), false);
        watches.on_response(&watching(OpKind::Exists, "/b"), false);
        watches.on_response(&watching(OpKind::Children, "/c"), true);
        watches.on_response(&watching(OpKind::Recursive, "/c"), true);
        watches.on_response(&LoadRequest::new(OpKind::Get, "/d"), true);
        let all = [
            (OpKind::Get, "/a"),
            (OpKind::Exists, "/b"),
            (OpKind::Children, "/c"),
            (OpKind::Recursive, "/c"),
        ];
        let owned = |some: &[(OpKind, &str)]| -> Vec<(OpKind, String)> {
            some.iter()
                .map(|(kind, path)| (*kind, (*path).to_owned()))
                .collect()
        };
        assert_eq!(registered(&watches), owned(&all));
        watches.on_event(WatchEventType::Changed, "/a");
        watches.on_event(WatchEventType::Created, "/b");
        watches.on_event(WatchEventType::Changed, "/c");
        assert_eq!(registered(&watches), owned(&all[2..]));
        watches.on_event(WatchEventType::Deleted, "/c");
        assert_eq!(registered(&watches), owned(&all[3..]));
        watches.clear();
        assert!(watches.set_watches_request(Zxid(5)).is_none());
    }
}
