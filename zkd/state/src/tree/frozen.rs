//! Lets a snapshot show the tree exactly as it was at its start, while transactions continue.
//!
//! A znode that the snapshot has not reached is serialized just before it changes, after any of its
//! ancestors that are still missing. The traversal later skips it. This takes one bit per znode, and
//! the records of the znodes that change between two chunks. The result has parents first, but is
//! not in depth-first order.

use std::sync::{Arc, Weak};

use parking_lot::Mutex;
use zkd_proto::ids::Zxid;

use super::DataTree;
use super::arena::{NodeId, ROOT};
use super::snapshot::write_node;

/// State of an exact snapshot, which its cursor owns and the tree updates.
#[derive(Debug)]
pub(super) struct FrozenView {
    /// The tree's zxid and digest at the start.
    pub(super) state: (Zxid, i64),
    /// One bit for each slot, set while its znode has yet to be serialized.
    missing: Vec<u64>,
    /// Records that must precede the next chunk; `None` once they have exceeded `records_max`.
    pub(super) records: Option<Vec<u8>>,
    records_max: usize,
    /// Bytes of earlier records that are being written, and still count toward `records_max`.
    pub(super) chunk_bytes: usize,
}

/// The views of a tree. One is added under the tree's read lock, hence the mutex.
pub(super) type FrozenViews = Mutex<Vec<Weak<Mutex<FrozenView>>>>;

impl FrozenView {
    /// Sets whether the znode `id` has yet to be serialized, and returns the previous value.
    pub(super) fn replace_missing(&mut self, id: NodeId, is_missing: bool) -> bool {
        let (index, bit) = ((id / u64::BITS) as usize, 1 << (id % u64::BITS));
        if index >= self.missing.len() {
            self.missing.resize(index + 1, 0);
        }
        let word = self.missing[index];
        self.missing[index] = if is_missing { word | bit } else { word & !bit };
        word & bit != 0
    }
}

impl DataTree {
    /// Starts a view in which all znodes but the root have yet to be serialized.
    pub(super) fn freeze(&self, records_max: usize) -> Arc<Mutex<FrozenView>> {
        let mut view = FrozenView {
            state: (self.last_processed_zxid, self.digest()),
            missing: vec![u64::MAX; self.arena.next_slot().div_ceil(u64::BITS) as usize],
            records: Some(Vec::new()),
            records_max,
            chunk_bytes: 0,
        };
        view.replace_missing(ROOT, false);
        let view = Arc::new(Mutex::new(view));
        self.frozen_views.lock().push(Arc::downgrade(&view));
        view
    }

    /// Serializes the znode `id` for each view that lacks it. Call it before the znode changes.
    #[inline]
    pub(super) fn preserve(&mut self, id: NodeId) {
        self.update_views(|tree, view| {
            let upwards =
                std::iter::successors(Some(id), |&id| (id != ROOT).then(|| tree.arena.parent(id)));
            let missing = Vec::from_iter(upwards.take_while(|&id| view.replace_missing(id, false)));
            for id in missing.into_iter().rev() {
                view.records
                    .take_if(|it| it.len() + view.chunk_bytes > view.records_max);
                if let Some(records) = &mut view.records {
                    write_node(tree, id, tree.path_of(id).as_bytes(), records);
                }
            }
        });
    }

    /// Records that the slot `id` now has the znode of the slot `from`, or else a new one.
    #[inline]
    pub(super) fn on_slot_filled(&mut self, id: NodeId, from: Option<NodeId>) {
        self.update_views(|_, view| {
            let is_missing = from.is_some_and(|from| view.replace_missing(from, false));
            view.replace_missing(id, is_missing);
        });
    }

    #[inline]
    fn update_views(&mut self, update: impl Fn(&Self, &mut FrozenView)) {
        if !self.frozen_views.get_mut().is_empty() {
            self.update_live_views(&update);
        }
    }

    #[cold]
    fn update_live_views(&self, update: &dyn Fn(&Self, &mut FrozenView)) {
        let mut views = self.frozen_views.lock();
        views.retain(|view| {
            view.upgrade()
                .map(|view| update(self, &mut view.lock()))
                .is_some()
        });
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use zkd_proto::prng::Prng;
    use zkd_proto::record::data::Acl;
    use zkd_proto::record::opcode::OpCode;
    use zkd_proto::record::txn::{SetAclTxn, Txn};

    use super::super::tests::{apply, create, create_txn, delete, set_data};
    use super::super::{SnapshotCursor, SnapshotLoader};
    use super::*;

    fn contents(tree: &DataTree) -> BTreeMap<String, String> {
        let mut all = BTreeMap::new();
        tree.arena.for_each_in_subtree(ROOT, |_, id| {
            let node = super::super::NodeRef { tree, id };
            all.insert(
                tree.path_of(id),
                format!("{:?}", (node.data(), node.stat(), node.acl())),
            );
        });
        all
    }

    fn change_at_random(tree: &mut DataTree, prng: &mut Prng) {
        let path =
            String::from_iter((0..prng.between(1, 3)).map(|_| format!("/{}", prng.below(5))));
        let data = vec![7; prng.below(40) as usize];
        match (
            tree.node(&path).map(|node| node.child_count()),
            prng.below(4),
        ) {
            (None, _) => drop(apply(tree, OpCode::Create, create_txn(&path, &data, false))),
            (Some(0), 0) => delete(tree, &path),
            (_, 1) => {
                let acl = Some(vec![Acl::world(prng.below(32) as i32)]);
                apply(
                    tree,
                    OpCode::SetAcl,
                    Txn::SetAcl(SetAclTxn {
                        path,
                        acl,
                        version: 1,
                    }),
                );
            }
            (_, 2) => tree.set_config_node(&data, 1, 1),
            _ => set_data(tree, &path, &data),
        }
    }

    #[test]
    fn exact_snapshot_shows_its_start_despite_changes_and_compaction() {
        for seed in 0..10 {
            let (mut tree, mut prng) = (DataTree::new(), Prng::new(seed));
            let fillers = Vec::from_iter((0..5000).map(|n| format!("/filler{n}")));
            for path in &fillers {
                create(&mut tree, path, b"");
            }
            (0..300).for_each(|_| change_at_random(&mut tree, &mut prng));
            let expected = (contents(&tree), (tree.last_processed_zxid(), tree.digest()));
            let (mut cursor, mut body) = (SnapshotCursor::exact(usize::MAX), Vec::new());
            cursor.next_chunk(&tree, &mut body, 1);
            for path in &fillers {
                delete(&mut tree, path);
            }
            assert!(tree.needs_compaction());
            while !cursor.next_chunk(&tree, &mut body, 2) {
                (0..5).for_each(|_| change_at_random(&mut tree, &mut prng));
                tree.compact(100_000);
            }
            let mut loader = SnapshotLoader::new();
            assert!(loader.feed(&body).unwrap().done);
            let found = (contents(&loader.finish().unwrap()), cursor.end_state(&tree));
            assert!(found == expected, "seed {seed}");
        }
    }

    #[test]
    fn changes_count_toward_the_limit_until_their_chunk_is_written() {
        for (chunks, has_overflowed) in [(1, true), (2, false)] {
            let mut tree = DataTree::new();
            (0..9).for_each(|n| create(&mut tree, &format!("/{n}"), &[0; 1000]));
            let mut cursor = SnapshotCursor::exact(2000);
            cursor.next_chunk(&tree, &mut Vec::new(), 1);
            (6..8).for_each(|n| delete(&mut tree, &format!("/{n}")));
            for _ in 0..chunks {
                cursor.next_chunk(&tree, &mut Vec::new(), 1);
            }
            delete(&mut tree, "/8");
            assert_eq!(cursor.has_overflowed(), has_overflowed);
        }
    }

    #[test]
    fn changes_between_two_chunks_are_limited() {
        for (changes, has_overflowed) in [(2, false), (3, true)] {
            let mut tree = DataTree::new();
            (0..3).for_each(|n| create(&mut tree, &format!("/{n}"), &[0; 1000]));
            let mut cursor = SnapshotCursor::exact(2000);
            cursor.next_chunk(&tree, &mut Vec::new(), 1);
            (0..changes).for_each(|n| delete(&mut tree, &format!("/{n}")));
            assert_eq!(cursor.has_overflowed(), has_overflowed);
        }
    }
}
