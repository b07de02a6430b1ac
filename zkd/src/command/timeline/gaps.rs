//! Compares the transactions before a gap with the snapshot after it.
//!
//! A server that receives a SNAP keeps its old transaction log. That log may end with transactions
//! that the leader lacked, and it may or may not lack some of the leader's. The files cannot show
//! whether a discarded transaction had been committed.

use std::collections::HashMap;

use zkd::ids::Zxid;
use zkd::path;
use zkd::record::txn::Txn;
use zkd_state::tree::{DataTree, NodeRef};

use super::super::CommandError;
use super::super::changes::{self, Change, ChangeKind};
use super::{Segment, Stamp, Timeline, TxnRange, decode};

/// A standalone server gives a restored database this zxid counter, and an ensemble a higher one.
const RESTORED_COUNTER_MIN: u32 = 1 << 30;

impl Timeline {
    /// Closes the gaps in which nothing is missing, and removes from the segments the transactions
    /// that a SNAP has provably discarded. Both can only occur where the epoch changes.
    pub(super) fn examine_gaps(&mut self) -> Result<(), CommandError> {
        for index in (1..self.segments.len()).rev() {
            let before = &self.segments[index - 1];
            let after = &self.segments[index];
            let (Some(base), Some(snapshot)) = (after.base, self.snapshots_in(after).first())
            else {
                continue;
            };
            if base.epoch() == before.end().epoch() || base.counter() >= RESTORED_COUNTER_MIN {
                continue;
            }
            let Some(loaded) = self.load_or_warn(snapshot) else {
                continue;
            };

            let is_unchanged = base.counter() == 0
                && self.position_of(before.end())?.digest == Some(loaded.tree.digest());
            if is_unchanged {
                let after = self.segments.remove(index);
                self.segments[index - 1].ranges.extend(after.ranges);
            } else if let Some((trimmed, first)) = self.without_discarded(before, &loaded.tree)? {
                self.segments[index].discarded = Some((first, before.end()));
                self.segments[index - 1] = trimmed;
            }
        }

        self.segments
            .retain(|segment| segment.base.is_some() || !segment.ranges.is_empty());
        Ok(())
    }

    /// Returns `segment` without the transactions at its end that `later_tree` contradicts, and
    /// the first of those, if there is one. A leader commits in order, so all later ones go too.
    fn without_discarded(
        &self,
        segment: &Segment,
        later_tree: &DataTree,
    ) -> Result<Option<(Segment, Zxid)>, CommandError> {
        let Some(range) = segment.ranges.last() else {
            return Ok(None);
        };

        let newest_snapshot = self.snapshots_in(segment).last();
        let first = newest_snapshot.map_or(range.first.zxid, |s| s.zxid.max(range.first.zxid));
        let mut evidence = LaterTree {
            tree: later_tree,
            gap_start: range.last.zxid,
            new_child_counts: HashMap::new(),
        };
        let mut last_kept = None;
        let mut first_discarded = None;
        self.read_txns(first, range.last.zxid, |record| {
            let txn = decode(record)?;
            // The first transaction that is read is kept, unless it also starts the range.
            let may_discard = last_kept.is_some() || record.zxid == range.first.zxid;
            if first_discarded.is_some() {
                return Ok(());
            }
            if may_discard && evidence.contradicts(&txn.txn, record.zxid)? {
                first_discarded = Some(record.zxid);
            } else {
                last_kept = Some(Stamp::from(&txn.header));
            }
            Ok(())
        })?;
        let Some(first_discarded) = first_discarded else {
            return Ok(None);
        };

        let mut trimmed = segment.clone();
        trimmed.ranges.pop();
        trimmed
            .ranges
            .extend(last_kept.map(|last| TxnRange { last, ..*range }));
        Ok(Some((trimmed, first_discarded)))
    }
}

/// The tree after a gap, as evidence against the transactions before the gap.
struct LaterTree<'a> {
    tree: &'a DataTree,
    /// The last transaction before the gap.
    gap_start: Zxid,
    /// For each parent that was looked at, the number of its children from after `gap_start`.
    new_child_counts: HashMap<String, i32>,
}

impl LaterTree<'_> {
    /// Returns true if the tree proves that the transaction `zxid` was never applied. Later changes
    /// can hide the evidence, so false proves nothing.
    fn contradicts(&mut self, txn: &Txn, zxid: Zxid) -> Result<bool, CommandError> {
        let mut is_contradicted = false;
        changes::for_each(txn, zxid, |change| {
            // The servers change `/zookeeper/config` and the quota usage without transactions.
            if !change.path.starts_with("/zookeeper/") {
                is_contradicted |= self.contradicts_change(&change, zxid);
            }
            Ok(())
        })?;
        Ok(is_contradicted)
    }

    fn contradicts_change(&mut self, change: &Change<'_>, zxid: Zxid) -> bool {
        let tree = self.tree;
        // Only a znode that has existed since before the transaction must show its effects.
        let stat_of_survivor = |path| {
            let stat = tree.node(path)?.stat_persisted();
            (stat.czxid < zxid).then_some(stat)
        };
        // Versions wrap around.
        let is_below = |found: i32, least: i32| found.wrapping_sub(least) < 0;

        let parent_path = path::parent(change.path).unwrap_or_default();
        let own = stat_of_survivor(change.path);
        let parent = stat_of_survivor(parent_path);
        match (change.kind, own, change.version) {
            (ChangeKind::Delete, Some(_), _) => true,
            (ChangeKind::Create | ChangeKind::Delete, ..) => parent.is_some_and(|parent| {
                let least_cversion = change
                    .parent_cversion
                    .map(|own| own.wrapping_add(self.new_child_count(parent_path, parent.pzxid)));
                parent.pzxid < zxid
                    || least_cversion.is_some_and(|least| is_below(parent.cversion, least))
            }),
            (ChangeKind::SetData, Some(own), Some(version)) => {
                let least_version = version.wrapping_add(i32::from(own.mzxid > zxid));
                own.mzxid < zxid || is_below(own.version, least_version)
            }
            (ChangeKind::SetAcl, Some(own), Some(version)) => is_below(own.aversion, version),
            (ChangeKind::SetData | ChangeKind::SetAcl, ..) => false,
        }
    }

    /// Returns the number of children that were created after `gap_start`. In a fuzzy snapshot, the
    /// parent's cversion counts only those up to its `pzxid`.
    fn new_child_count(&mut self, parent: &str, pzxid: Zxid) -> i32 {
        let count = || {
            let children = self.tree.node(parent).into_iter();
            let czxids = (children.flat_map(NodeRef::child_nodes))
                .map(|(_, child)| child.stat_persisted().czxid);
            let new = czxids.filter(|czxid| *czxid > self.gap_start && *czxid <= pzxid);
            i32::try_from(new.count()).unwrap_or(0)
        };
        let counts = &mut self.new_child_counts;
        *counts.entry(parent.to_owned()).or_insert_with(count)
    }
}
