//! Doubts: the writes that may or may not have taken effect.
//!
//! A doubt starts after the greatest zxid that any client had received when the write was sent. It
//! ends when the write can no longer take effect, and is dropped once a later response has shown
//! the result. Until then, it lets one counter of a znode exceed its prediction by 1, or lets a
//! znode appear or vanish.

use std::collections::VecDeque;
use std::ops::Range;

use hashbrown::HashMap;
use zkd_proto::ids::Zxid;

use super::Replay;
use super::tree::CounterKind;
use crate::history::{OpIndex, OpKind, PathId};
use crate::writes::ZnodeRequest;

/// What a doubt may have changed.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub(super) enum DoubtKind {
    /// The znode may have been created. For a sequential create, the path is its prefix.
    Creation,
    Deletion,
    Increment(CounterKind),
}

/// One possible change of a znode.
#[derive(Clone, Copy, Debug)]
pub(super) struct Doubt {
    /// The greatest zxid that the change can have.
    end: Zxid,
    /// The value that the counter must have before the change, or -1 for any.
    expected: i32,
    /// The write, unless the servers made the change without a request.
    pub(super) op: Option<OpIndex>,
}

impl Doubt {
    fn can_increment(&self, from: &Range<i64>) -> bool {
        self.expected == -1 || from.contains(&self.expected.into())
    }
}

/// The doubts on each znode, sorted by their ends. No list is empty.
pub(super) type DoubtTable = HashMap<(PathId, DoubtKind), VecDeque<Doubt>>;

impl Replay<'_, '_> {
    /// Adds the doubts of a write that may take effect from now until `end`.
    pub(super) fn doubt_write(&mut self, index: OpIndex, end: Zxid) {
        for request in self.writes.requests(index) {
            self.doubt_request(index, &request, end);
        }
    }

    pub(super) fn doubt_request(&mut self, index: OpIndex, request: &ZnodeRequest<'_>, end: Zxid) {
        let (own, of_parent) = match request.kind {
            OpKind::Create => (DoubtKind::Creation, Some(CounterKind::ChildrenCreated)),
            OpKind::Delete => (DoubtKind::Deletion, Some(CounterKind::ChildrenDeleted)),
            OpKind::Set => (DoubtKind::Increment(CounterKind::Version), None),
            OpKind::SetAcl => (DoubtKind::Increment(CounterKind::AclVersion), None),
            _ => return,
        };

        let doubt = Doubt {
            end,
            expected: request.expected,
            op: Some(index),
        };
        self.add_doubt(request.path, own, doubt);
        self.update_parents_list(request.path);

        if let Some((parent, counter)) = self.parent(request.path).zip(of_parent) {
            let doubt = Doubt {
                expected: -1,
                ..doubt
            };
            self.add_doubt(parent, DoubtKind::Increment(counter), doubt);
        }
    }

    /// Records that a znode may have been deleted at an unknown zxid up to the current one, which
    /// its parent's counter may not include yet.
    pub(super) fn doubt_past_deletion(&mut self, path: PathId) {
        if self.undo_log.is_some() {
            return;
        }

        self.znodes[path.0 as usize].doubted_at = self.now;
        if let Some(parent) = self.parent(path) {
            let doubt = Doubt {
                end: self.now,
                expected: -1,
                op: None,
            };
            self.add_doubt(
                parent,
                DoubtKind::Increment(CounterKind::ChildrenDeleted),
                doubt,
            );
        }
    }

    fn add_doubt(&mut self, path: PathId, kind: DoubtKind, doubt: Doubt) {
        let doubts = self.doubts.entry((path, kind)).or_default();
        let at = doubts.partition_point(|other| other.end <= doubt.end);
        doubts.insert(at, doubt);
    }

    /// Returns true if the history may lack a write up to the current zxid.
    pub(super) fn may_lack_writes(&self) -> bool {
        self.now > self.recorded_until
    }

    pub(super) fn has_doubt(&self, path: PathId, kind: DoubtKind) -> bool {
        self.may_lack_writes() || self.doubts.contains_key(&(path, kind))
    }

    pub(super) fn doubts_on(&self, path: PathId, kind: DoubtKind) -> impl Iterator<Item = &Doubt> {
        self.doubts.get(&(path, kind)).into_iter().flatten()
    }

    /// Returns true if the doubts can have incremented a counter `count` times, from values in the
    /// range `from`.
    pub(super) fn can_exceed(
        &self,
        path: PathId,
        kind: CounterKind,
        count: i64,
        from: Range<i64>,
    ) -> bool {
        let Ok(mut needed) = usize::try_from(count) else {
            return false;
        };
        if needed == 0 || self.may_lack_writes() {
            return true;
        }

        if kind == CounterKind::ChildrenDeleted {
            needed = needed.saturating_sub(self.count_children_that_may_vanish(path));
        }
        let doubts = self.doubts_on(path, DoubtKind::Increment(kind));
        let usable = doubts.filter(|doubt| doubt.can_increment(&from));
        usable.take(needed).count() == needed
    }

    /// Drops the doubts that `count` increments from values in the range `from` have used up. Keeps
    /// those that can excuse the most later: the unconditional ones that end last.
    pub(super) fn use_up_doubts(
        &mut self,
        path: PathId,
        kind: CounterKind,
        count: i64,
        from: Range<i64>,
    ) {
        let now = self.now;
        let Some(doubts) = self.doubts.get_mut(&(path, DoubtKind::Increment(kind))) else {
            return;
        };

        let is_kept = |doubt: &Doubt| doubt.expected != -1 || doubt.end <= now;
        let others = doubts
            .iter()
            .filter(|doubt| is_kept(doubt) && doubt.can_increment(&from));
        let mut left = usize::try_from(count)
            .unwrap_or(0)
            .saturating_sub(others.count());
        for doubt in doubts.iter_mut().filter(|doubt| !is_kept(doubt)) {
            if left == 0 {
                break;
            }
            // These are the first doubts that have not ended, apart from conditional ones.
            doubt.end = now;
            left -= 1;
        }
        doubts.make_contiguous().sort_by_key(|doubt| doubt.end);
    }

    /// Drops the doubts that have ended, because a response has shown their result. Returns their
    /// number.
    pub(super) fn settle(&mut self, path: PathId, kind: DoubtKind) -> usize {
        if self.undo_log.is_some() || !self.doubts.contains_key(&(path, kind)) {
            return 0;
        }

        self.explain_outcomes(path);
        self.znodes[path.0 as usize].doubted_at = self.now;

        let doubts = self.doubts.entry((path, kind)).or_default();
        let ended = doubts.partition_point(|doubt| doubt.end <= self.now);
        doubts.drain(..ended);
        if doubts.is_empty() {
            self.doubts.remove(&(path, kind));
        }
        ended
    }

    /// Drops the ended doubts about the existence of a znode, whose `czxid` or absence is known.
    pub(super) fn settle_existence(&mut self, path: PathId) {
        self.settle(path, DoubtKind::Deletion);

        // Each znode that a lost write has created may have vanished again.
        for _ in 0..self.settle(path, DoubtKind::Creation) {
            self.doubt_past_deletion(path);
        }
        self.update_parents_list(path);
    }
}
