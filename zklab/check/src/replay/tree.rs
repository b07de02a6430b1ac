//! What the replay knows about each znode, and when a znode may exist, vanish or appear.

use std::collections::BTreeSet;

use hashbrown::HashMap;
use zkd_proto::ids::Zxid;

use super::Replay;
use super::doubts::DoubtKind;
use crate::history::{AclSummary, OpIndex, OpKind, PathId, Reaping, SessionIndex};
use crate::op_index;
use crate::writes::{WriteIndex, parent_path, split_sequence_number};

/// Error of a TTL that a server computes from two readings of a clock in whole milliseconds.
const TTL_ERROR_US: u64 = 2000;
/// Number of a znode's last writes that a violation shows.
const SHOWN_WRITES: usize = 3;

/// Counter of a znode. While it keeps its value, so do the fields that are listed with it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub(super) enum CounterKind {
    /// `version`, with the data and `mzxid`.
    Version,
    /// `aversion`, with the ACL.
    AclVersion,
    /// (`cversion` + `numChildren`) / 2, which is the next sequence number.
    ChildrenCreated,
    /// (`cversion` − `numChildren`) / 2, with `pzxid` unless a child was created.
    ChildrenDeleted,
}

impl CounterKind {
    pub(super) const ALL: [Self; 4] = [
        Self::Version,
        Self::AclVersion,
        Self::ChildrenCreated,
        Self::ChildrenDeleted,
    ];
}

/// Predicted value of a counter.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Counter {
    /// The value after all known writes.
    pub(super) value: i64,
    /// The value in the last response that showed it.
    pub(super) confirmed: i64,
    /// False if `value` is only a lower bound.
    pub(super) is_exact: bool,
}

/// Whether a znode exists, apart from the doubts on it.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) enum Presence {
    /// No write or response has concerned the znode or its parent yet.
    #[default]
    Unknown,
    Absent,
    Present,
}

/// Predicted state of a znode. A field is `None` if it is unknown.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct ZnodeState {
    pub(super) presence: Presence,
    /// The last zxid at which the znode certainly existed.
    pub(super) present_at: Zxid,
    /// The zxid since which the other fields were learned.
    pub(super) known_since: Zxid,
    pub(super) czxid: Option<Zxid>,
    pub(super) mzxid: Option<Zxid>,
    pub(super) pzxid: Option<Zxid>,
    /// The owning session, which is `Some(None)` if the znode is known not to be ephemeral.
    pub(super) owner: Option<Option<SessionIndex>>,
    pub(super) value: Option<u32>,
    pub(super) acl: Option<AclSummary>,
    /// Indexed by [`CounterKind`].
    pub(super) counters: [Counter; 4],
    /// A time before the TTL started. `None` if it may already have passed.
    pub(super) ttl_start_us: Option<u64>,
}

impl ZnodeState {
    /// Returns the owner of a znode that is known to be ephemeral.
    pub(super) fn session(&self) -> Option<SessionIndex> {
        self.owner.flatten()
    }

    pub(super) fn counter(&self, kind: CounterKind) -> Counter {
        self.counters[kind as usize]
    }
}

/// The operations that a violation on a znode can cite.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct WriteLog {
    /// The last writes of the znode and of its list of children, oldest first.
    pub(super) recent: [Option<(Zxid, OpIndex)>; SHOWN_WRITES],
    pub(super) create: Option<OpIndex>,
    /// The last create, `setData` or deletion.
    pub(super) data: Option<OpIndex>,
    pub(super) acl: Option<OpIndex>,
    pub(super) children: Option<OpIndex>,
    /// A rejected multi that would have changed the znode since `data`.
    pub(super) rejected_multi: Option<OpIndex>,
}

/// A path, and everything that the replay knows about it.
#[derive(Debug, Default)]
pub(super) struct Znode<'h> {
    pub(super) name: &'h str,
    parent: Option<PathId>,
    /// The path without its sequence number, if the history has that path.
    prefix: Option<PathId>,
    /// True if any request creates an ephemeral znode at this path.
    is_ever_ephemeral: bool,
    /// The workload gives each container and each TTL znode a new name.
    reaping: Option<Reaping>,
    /// True if any multi has several parts on this path.
    pub(super) is_repeated_in_multi: bool,
    pub(super) state: ZnodeState,
    /// The children that may exist, and the prefixes of sequential creates that are in doubt.
    pub(super) children: BTreeSet<PathId>,
    /// The last zxid at which the znode was in doubt, apart from the doubts that remain.
    pub(super) doubted_at: Zxid,
    pub(super) log: WriteLog,
}

/// Returns the znodes of a history and their ancestors, all in an unknown state.
pub(super) fn unknown_znodes<'h>(writes: &WriteIndex<'h>) -> Vec<Znode<'h>> {
    let history = writes.history;
    let unknown = |name| Znode {
        name,
        doubted_at: Zxid::NONE,
        ..Znode::default()
    };
    let mut znodes = Vec::from_iter(history.paths.iter().map(|name| unknown(&**name)));

    let mut ancestors = HashMap::new();
    let mut next = 0;
    while let Some(name) = znodes.get(next).map(|znode| znode.name) {
        znodes[next].prefix =
            split_sequence_number(name).and_then(|(prefix, _)| history.path_id(prefix));
        if let Some(name) = parent_path(name) {
            let parent = history.path_id(name).unwrap_or_else(|| {
                *ancestors.entry(name).or_insert_with(|| {
                    znodes.push(unknown(name));
                    PathId(op_index(znodes.len() - 1).0)
                })
            });
            znodes[next].parent = Some(parent);
            znodes[parent.0 as usize]
                .children
                .insert(PathId(op_index(next).0));
        }
        next += 1;
    }

    for (index, op) in history.ops.iter().enumerate() {
        if !matches!(op.kind, OpKind::Create | OpKind::Multi) {
            continue;
        }

        let requests = writes.requests(op_index(index));
        for (at, request) in requests.iter().enumerate() {
            let znode = &mut znodes[request.path.0 as usize];
            znode.is_ever_ephemeral |= request.ephemeral;
            znode.reaping = znode.reaping.or(request.details.reaping);
            znode.is_repeated_in_multi |= requests[..at]
                .iter()
                .any(|other| other.path == request.path);
        }
    }
    znodes
}

impl<'h> Replay<'h, '_> {
    pub(super) fn znode(&self, path: PathId) -> &Znode<'h> {
        &self.znodes[path.0 as usize]
    }

    pub(super) fn state(&self, path: PathId) -> &ZnodeState {
        &self.znode(path).state
    }

    pub(super) fn parent(&self, path: PathId) -> Option<PathId> {
        self.znode(path).parent
    }

    /// Returns the paths under which a request can have created this znode.
    fn requested_paths(&self, path: PathId) -> impl Iterator<Item = PathId> {
        [path].into_iter().chain(self.znode(path).prefix)
    }

    pub(super) fn may_appear(&self, path: PathId) -> bool {
        let mut paths = self.requested_paths(path);
        paths.any(|path| self.has_doubt(path, DoubtKind::Creation))
    }

    pub(super) fn may_exist(&self, path: PathId) -> bool {
        self.state(path).presence != Presence::Absent || self.may_appear(path)
    }

    pub(super) fn may_be_missing(&self, path: PathId) -> bool {
        self.state(path).presence != Presence::Present
            || self.has_doubt(path, DoubtKind::Deletion)
            || self.may_have_vanished(path)
    }

    /// Returns true if the znode at this path may be another one than the model describes.
    pub(super) fn may_be_replaced(&self, path: PathId) -> bool {
        self.may_appear(path) && self.may_be_missing(path)
    }

    pub(super) fn may_be_childless(&self, path: PathId) -> bool {
        let mut children = self.znode(path).children.iter();
        children.all(|child| self.may_be_missing(*child))
    }

    pub(super) fn may_have_had_child(&self, path: PathId) -> bool {
        let created = self.state(path).counter(CounterKind::ChildrenCreated);
        !created.is_exact
            || created.value > 0
            || self.has_doubt(path, DoubtKind::Increment(CounterKind::ChildrenCreated))
            || self.may_be_replaced(path)
    }

    /// Returns true if the servers may have deleted an existing znode without a request.
    fn may_have_vanished(&self, path: PathId) -> bool {
        let state = self.state(path);
        if let Some(session) = state.session() {
            return self.now > self.sessions[session.0 as usize].alive_at;
        }

        let mut requested = self.requested_paths(path).map(|path| self.znode(path));
        requested.any(|znode| match znode.reaping {
            _ if znode.is_ever_ephemeral && state.owner.is_none() => true,
            Some(Reaping::Container) => {
                let created = state.counter(CounterKind::ChildrenCreated);
                let is_unused = created.is_exact
                    && created.value == 0
                    && !self.has_doubt(path, DoubtKind::Increment(CounterKind::ChildrenCreated));
                !is_unused && self.may_be_childless(path)
            }
            Some(Reaping::TtlMs(_)) => {
                self.may_ttl_have_passed(path) && self.may_be_childless(path)
            }
            None => false,
        })
    }

    /// Returns true if a znode's TTL may have passed before the current zxid was committed.
    pub(super) fn may_ttl_have_passed(&self, path: PathId) -> bool {
        let reaping = self
            .requested_paths(path)
            .find_map(|path| self.znode(path).reaping);
        let (Some(Reaping::TtlMs(ttl_ms)), Some(start_us)) =
            (reaping, self.state(path).ttl_start_us)
        else {
            return true;
        };

        let elapsed_us = self
            .responses
            .first_shown_us(self.now)
            .saturating_sub(start_us);
        elapsed_us.saturating_add(TTL_ERROR_US) >= u64::from(ttl_ms) * 1000
    }

    /// Counts the deletions of children that the servers may have made without a request.
    pub(super) fn count_children_that_may_vanish(&self, path: PathId) -> usize {
        let count = |child: &PathId| {
            let is_present = self.state(*child).presence == Presence::Present;
            let lost_creates = self.doubts_on(*child, DoubtKind::Creation).count();
            lost_creates + usize::from(is_present && self.may_have_vanished(*child))
        };
        self.znode(path).children.iter().map(count).sum()
    }

    /// Returns true if a child may have been created or deleted without the model's knowledge.
    pub(super) fn are_children_in_doubt(&self, path: PathId) -> bool {
        self.has_doubt(path, DoubtKind::Increment(CounterKind::ChildrenCreated))
            || self.has_doubt(path, DoubtKind::Increment(CounterKind::ChildrenDeleted))
            || self.count_children_that_may_vanish(path) > 0
    }

    /// Returns true if a change that triggers watches on this path may be missing from the model.
    pub(super) fn is_in_doubt(&self, path: PathId) -> bool {
        self.may_exist(path) && self.may_be_missing(path)
            || self.has_doubt(path, DoubtKind::Increment(CounterKind::Version))
            || self.are_children_in_doubt(path)
    }

    /// Returns true if [`Self::is_in_doubt`] was true at any time from `since` on.
    pub(super) fn was_in_doubt(&self, path: PathId, since: Zxid) -> bool {
        let mut paths = self.requested_paths(path);
        paths.any(|path| self.znode(path).doubted_at >= since) || self.is_in_doubt(path)
    }

    /// Returns the state of a znode for a change. Every change goes through this function.
    pub(super) fn edit(&mut self, path: PathId) -> &mut ZnodeState {
        self.explain_outcomes(path);

        let state = &mut self.znodes[path.0 as usize].state;
        if let Some(undo_log) = &mut self.undo_log {
            undo_log.push((path, *state));
        }
        state
    }

    /// Adds a znode to its parent's list of possible children, or removes it.
    pub(super) fn update_parents_list(&mut self, path: PathId) {
        let Some(parent) = self.parent(path) else {
            return;
        };

        let is_possible = self.state(path).presence != Presence::Absent
            || self.doubts.contains_key(&(path, DoubtKind::Creation));
        let children = &mut self.znodes[parent.0 as usize].children;
        if is_possible {
            children.insert(path);
        } else {
            children.remove(&path);
        }
    }

    /// Forgets all fields of a znode.
    pub(super) fn reset(&mut self, path: PathId, presence: Presence) {
        let present_at = self.state(path).present_at;
        *self.edit(path) = ZnodeState {
            presence,
            present_at,
            known_since: self.now,
            ..ZnodeState::default()
        };
        self.update_parents_list(path);
    }

    /// Records that a znode exists at the current zxid.
    pub(super) fn set_present(&mut self, path: PathId) {
        if self.state(path).presence != Presence::Present {
            self.reset(path, Presence::Present);
            if self.undo_log.is_none() {
                self.znodes[path.0 as usize].doubted_at = self.now;
            }
            if let Some(parent) = self.parent(path) {
                self.set_present_with_child(parent);
            }
        }
        self.edit(path).present_at = self.now;
    }

    /// Records that a znode exists and has a child, so that it is not ephemeral.
    pub(super) fn set_present_with_child(&mut self, path: PathId) {
        self.set_present(path);
        if self.state(path).session().is_some() {
            self.reset(path, Presence::Present);
        }
    }

    /// Records that a znode and its descendants do not exist at the current zxid.
    pub(super) fn set_absent(&mut self, path: PathId) {
        self.set_childless(path);

        let state = *self.state(path);
        let has_session_ended = self.undo_log.is_none()
            && !self.has_doubt(path, DoubtKind::Deletion)
            && self.may_have_vanished(path);
        if state.presence == Presence::Present {
            self.doubt_past_deletion(path);
            self.expect_events_of_past_deletion(path);
        }
        self.reset(path, Presence::Absent);
        self.settle_existence(path);

        if let Some(session) = state.session().filter(|_| has_session_ended) {
            self.end_session(session, None);
        }
    }

    pub(super) fn set_childless(&mut self, path: PathId) {
        for child in Vec::from_iter(self.znode(path).children.iter().copied()) {
            self.set_absent(child);
        }
    }

    /// Removes a znode that `cause` has deleted at an unknown zxid up to the current one. A lost
    /// write may have created it again.
    pub(super) fn discard(&mut self, path: PathId, cause: Option<OpIndex>) {
        if let Some(cause) = cause {
            self.log_write(path, cause).data = Some(cause);
        }

        if self.may_appear(path) {
            self.doubt_past_deletion(path);
            self.reset(path, Presence::Absent);
        } else {
            self.set_absent(path);
        }
    }

    /// Adds a write to a znode's recent ones, and returns its log.
    pub(super) fn log_write(&mut self, path: PathId, write: OpIndex) -> &mut WriteLog {
        let log = &mut self.znodes[path.0 as usize].log;
        let entry = Some((self.now, write));
        if log.recent[SHOWN_WRITES - 1] != entry {
            log.recent.rotate_left(1);
            log.recent[SHOWN_WRITES - 1] = entry;
        }
        log
    }
}
