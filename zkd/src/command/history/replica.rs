//! Keeps a data tree in step with the listed transactions, and compares it with their digests.

use zkd::ids::Zxid;
use zkd::path;
use zkd::record::txn::TxnRecord;
use zkd_state::tree::DataTree;

use super::super::timeline::{Segment, SnapshotName, Timeline};
use super::output::Notice;

/// Data tree that follows the transactions of one segment.
pub(super) struct Replica<'a> {
    timeline: &'a Timeline,
    /// The segment's snapshots that have not been loaded, oldest first.
    snapshots: &'a [SnapshotName],
    /// `None` if no snapshot is left to start from.
    tree: Option<DataTree>,
    /// The last transaction that the loaded snapshot is known to reflect.
    fuzzy_until: Zxid,
    /// Whether the tree has had the expected digest since it was loaded.
    has_matched: bool,
    /// The first mismatch since the tree was loaded. A snapshot that is still fuzzy explains it.
    early_mismatch: Option<Zxid>,
}

impl<'a> Replica<'a> {
    /// Loads the oldest readable snapshot of `segment`.
    pub(super) fn new(timeline: &'a Timeline, segment: &Segment) -> Self {
        let mut replica = Self {
            timeline,
            snapshots: timeline.snapshots_in(segment),
            tree: None,
            fuzzy_until: Zxid::ZERO,
            has_matched: false,
            early_mismatch: None,
        };
        replica.load_next(Zxid::ZERO);
        replica
    }

    /// Replaces the tree with the oldest readable snapshot from `oldest` on.
    fn load_next(&mut self, oldest: Zxid) {
        (self.tree, self.early_mismatch) = (None, None);
        while let Some((snapshot, rest)) = self.snapshots.split_first() {
            self.snapshots = rest;
            if snapshot.zxid >= oldest
                && let Some(loaded) = self.timeline.load_or_warn(snapshot)
            {
                self.fuzzy_until = loaded.fuzzy_until.unwrap_or_default();
                self.has_matched = snapshot.zxid == Zxid::ZERO;
                self.tree = Some(loaded.tree);
                return;
            }
        }
    }

    pub(super) fn tree(&self) -> Option<&DataTree> {
        self.tree.as_ref()
    }

    /// Returns true if the tree is that of the snapshot at `zxid`, and has no znodes of clients.
    pub(super) fn is_empty_at(&self, zxid: Zxid) -> bool {
        let tree = self
            .tree()
            .filter(|tree| tree.last_processed_zxid() <= zxid);
        let root = tree.and_then(|tree| tree.node("/"));
        root.is_some_and(|root| root.children().all(|name| name == &path::ZOOKEEPER[1..]))
    }

    /// Returns the tree before the transaction `zxid`, unless it starts at a later snapshot.
    pub(super) fn tree_before(&self, zxid: Zxid) -> Option<&DataTree> {
        self.tree().filter(|tree| tree.last_processed_zxid() < zxid)
    }

    /// Applies the next transaction. Returns a notice if the tree stops matching the digests.
    pub(super) fn apply(&mut self, txn: &TxnRecord) -> Option<Notice> {
        let zxid = txn.header.zxid;
        let tree = self.tree.as_mut()?;
        if zxid > tree.last_processed_zxid() {
            let _applied = tree.apply(txn, &mut ());
        }
        let is_comparable = zxid == tree.last_processed_zxid() && zxid >= self.fuzzy_until;
        let expected = self.timeline.expected_digest(txn);
        if expected.filter(|_| is_comparable)? == tree.digest() {
            (self.has_matched, self.early_mismatch) = (true, None);
        } else if self.has_matched {
            self.load_next(zxid);
            return Some(Notice::DigestMismatch(zxid));
        } else {
            self.early_mismatch.get_or_insert(zxid);
        }
        None
    }

    /// Returns a notice if the tree never matched the digests.
    pub(super) fn finish(self) -> Option<Notice> {
        self.early_mismatch.map(Notice::DigestMismatch)
    }
}
