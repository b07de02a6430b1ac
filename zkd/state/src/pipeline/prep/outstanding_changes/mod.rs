//! Outstanding changes: the state that the data tree will have once all prepared transactions are
//! applied.
//!
//! The leader validates a request before earlier ones have committed. Against the tree alone, two
//! creates of the same path would both succeed.
//!
//! Invariants:
//! - The state of a path is its newest outstanding change, or else its state in the tree.
//! - A change is removed exactly when its transaction has been applied. Removing it earlier would
//!   expose the tree's stale state.
//! - A failed multi restores the changes that it replaced, including those of earlier transactions.
//!   Otherwise later requests would be validated as if those transactions did not exist
//!   (ZOOKEEPER-1624).
//!
//! Counterpart: `ChangeRecord`, `outstandingChanges`, `outstandingChangesForPath`.

mod path_map;

use std::collections::{BTreeSet, VecDeque};
use std::sync::{Arc, LazyLock};

use hashbrown::HashMap;
use zkd_proto::ids::{SessionId, Zxid};
use zkd_proto::record::data::{Acl, StatPersisted};

use self::path_map::PathMap;
use crate::auth::ParsedAcl;
use crate::tree::{DataTree, EphemeralKind, digest};

/// State of one znode after the outstanding changes.
#[derive(Clone, Debug)]
pub(super) struct PendingNodeState {
    pub(super) stat: StatPersisted,
    pub(super) child_count: i32,
    /// Length of the data; 0 for null.
    pub(super) data_len: i64,
    /// CRC of the path and data, from which the znode's digest is continued.
    path_and_data_crc: u32,
    acl: PendingAcl,
    /// The znode's digest when this state was read from the tree, which saves a second lookup.
    digest_in_tree: Option<i64>,
}

/// ACL of a znode after the outstanding changes.
#[derive(Clone, Debug)]
enum PendingAcl {
    /// The open ACL, which nearly every znode has. It needs no lookup and no allocation.
    Open,
    /// The ACL that the znode has in the tree.
    Unchanged,
    Changed(Arc<ParsedAcl>),
}

static OPEN_ACL: LazyLock<ParsedAcl> = LazyLock::new(|| ParsedAcl::new(Acl::open()));

impl PendingAcl {
    fn changed_to(acl: &[Acl]) -> Self {
        if *acl == **OPEN_ACL {
            Self::Open
        } else {
            Self::Changed(Arc::new(ParsedAcl::new(acl)))
        }
    }
}

impl PendingNodeState {
    /// Creates the state of a new znode.
    pub(super) fn new(path: &str, data: Option<&[u8]>, stat: StatPersisted, acl: &[Acl]) -> Self {
        Self {
            stat,
            child_count: 0,
            data_len: data_len(data),
            path_and_data_crc: digest::path_data_crc(path, data),
            acl: PendingAcl::changed_to(acl),
            digest_in_tree: None,
        }
    }

    pub(super) fn set_data(&mut self, path: &str, data: Option<&[u8]>) {
        self.data_len = data_len(data);
        self.path_and_data_crc = digest::path_data_crc(path, data);
    }

    pub(super) fn set_acl(&mut self, acl: &[Acl]) {
        self.acl = PendingAcl::changed_to(acl);
    }

    /// Calls `check` with the ACL of this znode, which is at `path`.
    pub(super) fn with_acl<T>(
        &self,
        tree: &DataTree,
        path: &str,
        check: impl FnOnce(&ParsedAcl) -> T,
    ) -> T {
        match &self.acl {
            PendingAcl::Open => check(&OPEN_ACL),
            PendingAcl::Changed(acl) => check(acl),
            PendingAcl::Unchanged => match tree.node(path) {
                Some(node) => check(node.parsed_acl()),
                None => check(&ParsedAcl::new([])),
            },
        }
    }

    /// Returns the owner of an ephemeral, or [`SessionId::NONE`] for other znodes.
    fn ephemeral_owner(&self) -> SessionId {
        EphemeralKind::of(self.stat.ephemeral_owner).visible_owner()
    }

    fn digest(&self, path: &str) -> i64 {
        if digest::is_included_in_digest(path) {
            digest::stat_digest(self.path_and_data_crc, &self.stat)
        } else {
            0
        }
    }
}

/// Returns the state of `path` in the tree, or `None` if the znode does not exist.
fn state_in_tree(tree: &DataTree, path: &str) -> Option<PendingNodeState> {
    // Reads accept the empty path as the root, but writes must not.
    let node = tree.node(path).filter(|_| !path.is_empty())?;
    Some(PendingNodeState {
        stat: node.stat_persisted(),
        child_count: i32::try_from(node.child_count()).unwrap_or(i32::MAX),
        data_len: data_len(node.data()),
        path_and_data_crc: node.path_data_crc(),
        acl: if node.has_open_acl() {
            PendingAcl::Open
        } else {
            PendingAcl::Unchanged
        },
        digest_in_tree: Some(node.digest()),
    })
}

fn data_len(data: Option<&[u8]>) -> i64 {
    data.map_or(0, |data| data.len().cast_signed() as i64)
}

#[derive(Clone, Debug)]
struct ChangeRecord {
    zxid: Zxid,
    /// The new state, or `None` if the znode is deleted.
    state: Option<PendingNodeState>,
    /// What `state` contributes to the tree's digest.
    digest: i64,
}

/// Entry in the zxid-ordered list of changes.
#[derive(Debug)]
struct ChangeRef {
    zxid: Zxid,
    path: Arc<str>,
    /// The owning session if the znode is ephemeral after the change, otherwise
    /// [`SessionId::NONE`].
    owner: SessionId,
}

/// Changes of all transactions that have been prepared but not applied.
#[derive(Debug, Default)]
pub(super) struct OutstandingChanges {
    /// The newest change of each path.
    by_path: PathMap<ChangeRecord>,
    /// Every change, oldest first.
    order: VecDeque<ChangeRef>,
    /// Paths of the changes to each session's ephemerals, oldest first. Without this index, closing
    /// many sessions at once would scan all changes for each of them.
    ephemeral_changes_by_session: HashMap<SessionId, VecDeque<Arc<str>>>,
    /// Digest of the tree after all outstanding changes.
    expected_tree_digest: i64,
    /// Undo log, present while a multi is being prepared.
    undo: Option<UndoLog>,
}

/// Information needed to roll back the changes of a multi.
#[derive(Debug)]
struct UndoLog {
    /// Each changed path with its previous outstanding change, oldest first.
    replaced: Vec<(Arc<str>, Option<ChangeRecord>)>,
    digest: i64,
}

impl OutstandingChanges {
    pub(super) fn is_empty(&self) -> bool {
        self.order.is_empty()
    }

    pub(super) fn set_digest(&mut self, digest: i64) {
        self.expected_tree_digest = digest;
    }

    pub(super) fn digest(&self) -> i64 {
        self.expected_tree_digest
    }

    /// Returns the state of `path` after all outstanding changes, or `None` if the znode will not
    /// exist.
    pub(super) fn state(&self, tree: &DataTree, path: &str) -> Option<PendingNodeState> {
        match self.by_path.get(path) {
            Some(change) => change.state.clone(),
            None => state_in_tree(tree, path),
        }
    }

    /// Returns the path of every outstanding change, oldest first. A path may appear more than
    /// once.
    pub(super) fn changed_paths(&self) -> impl Iterator<Item = &str> {
        self.order.iter().map(|change| &*change.path)
    }

    /// Records the state of `path` after the transaction `zxid`. `None` means deleted.
    pub(super) fn record_change(
        &mut self,
        zxid: Zxid,
        tree: &DataTree,
        path: &str,
        mut state: Option<PendingNodeState>,
    ) {
        let digest_in_tree = state.as_mut().and_then(|state| state.digest_in_tree.take());
        let new_digest = state.as_ref().map_or(0, |state| state.digest(path));
        let owner = state
            .as_ref()
            .map_or(SessionId::NONE, PendingNodeState::ephemeral_owner);
        let change = ChangeRecord {
            zxid,
            state,
            digest: new_digest,
        };
        let (key, replaced) = self.by_path.insert(path, change);

        let old_digest = match &replaced {
            Some(change) => change.digest,
            None => digest_in_tree
                .or_else(|| state_in_tree(tree, path)?.digest_in_tree)
                .unwrap_or(0),
        };
        self.expected_tree_digest = self
            .expected_tree_digest
            .wrapping_add(new_digest.wrapping_sub(old_digest));

        if let Some(undo) = &mut self.undo {
            undo.replaced.push((Arc::clone(&key), replaced));
        }
        if owner != SessionId::NONE {
            let paths = self.ephemeral_changes_by_session.entry(owner).or_default();
            paths.push_back(Arc::clone(&key));
        }
        self.order.push_back(ChangeRef {
            zxid,
            path: key,
            owner,
        });
    }

    /// Removes the changes of the transactions up to `zxid`, which have been applied.
    pub(super) fn remove_through(&mut self, zxid: Zxid) {
        while let Some(entry) = self.order.pop_front_if(|entry| entry.zxid <= zxid) {
            self.by_path
                .remove_if(&entry.path, |newest| newest.zxid == entry.zxid);
            self.unindex_ephemeral(entry.owner, VecDeque::pop_front);
        }
    }

    /// Removes one change from the ephemeral index of `owner`, at the end that `pop` selects.
    fn unindex_ephemeral(
        &mut self,
        owner: SessionId,
        pop: impl FnOnce(&mut VecDeque<Arc<str>>) -> Option<Arc<str>>,
    ) {
        if owner == SessionId::NONE {
            return;
        }
        if let Some(paths) = self.ephemeral_changes_by_session.get_mut(&owner) {
            pop(paths);
            if paths.is_empty() {
                self.ephemeral_changes_by_session.remove(&owner);
            }
        }
    }

    /// Starts recording changes so that they can be rolled back.
    pub(super) fn begin_undo_log(&mut self) {
        self.undo = Some(UndoLog {
            replaced: Vec::new(),
            digest: self.expected_tree_digest,
        });
    }

    /// Keeps the changes made since [`Self::begin_undo_log`].
    pub(super) fn discard_undo_log(&mut self) {
        self.undo = None;
    }

    /// Undoes the changes made since [`Self::begin_undo_log`].
    pub(super) fn roll_back(&mut self) {
        let Some(undo) = self.undo.take() else {
            return;
        };
        self.expected_tree_digest = undo.digest;
        for (path, replaced) in undo.replaced.into_iter().rev() {
            if let Some(entry) = self.order.pop_back() {
                self.unindex_ephemeral(entry.owner, VecDeque::pop_back);
            }
            match replaced {
                Some(change) => _ = self.by_path.insert(&path, change),
                None => self.by_path.remove_if(&path, |_| true),
            }
        }
    }

    /// Returns the paths of the ephemerals that `session` will own, once each.
    pub(super) fn ephemerals(
        &self,
        tree: &DataTree,
        session: SessionId,
    ) -> impl Iterator<Item = String> {
        let unchanged = tree
            .ephemerals(session)
            .filter(|path| self.by_path.get(path).is_none());

        let is_owned = |path: &&Arc<str>| {
            let state = self
                .by_path
                .get(path)
                .and_then(|change| change.state.as_ref());
            state.is_some_and(|state| state.ephemeral_owner() == session)
        };
        let changes = self.ephemeral_changes_by_session.get(&session);
        let changed = BTreeSet::from_iter(changes.into_iter().flatten().filter(is_owned));
        unchanged.chain(changed.into_iter().map(ToString::to_string))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn applied_or_rolled_back_changes_leave_no_state() {
        let stat = StatPersisted {
            ephemeral_owner: 7,
            ..StatPersisted::default()
        };
        for end in [
            OutstandingChanges::discard_undo_log,
            OutstandingChanges::roll_back,
        ] {
            let mut changes = OutstandingChanges::default();
            changes.begin_undo_log();
            let state = PendingNodeState::new("/e", None, stat, &Acl::open());
            changes.record_change(Zxid(1), &DataTree::new(), "/e", Some(state));
            end(&mut changes);
            changes.remove_through(Zxid(1));
            assert!(
                changes.by_path.is_empty()
                    && changes.ephemeral_changes_by_session.is_empty()
                    && changes.undo.is_none()
            );
        }
    }
}
