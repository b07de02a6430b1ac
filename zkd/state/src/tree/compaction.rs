//! Keeps the memory of a tree proportional to its contents.
//!
//! Deleting or resizing leaves holes in the slabs ([`super::slab`]). A transaction that makes a slab
//! grow first pays for removing holes elsewhere, so no sequence of transactions accumulates them,
//! not even during recovery. The runtime removes the rest with [`DataTree::compact`].
//!
//! Compaction changes the ids of znodes, but nothing that a client or a snapshot can observe.

use super::DataTree;
use super::arena::TreeMemory;

/// Bytes of compaction work for each byte by which a transaction grows the slabs. Removing a hole
/// takes up to 2 steps of its size: moving a value, and dropping its old slot.
const WORK_PER_GROWN_BYTE: usize = 3;
/// Minimum work in bytes that a step counts as, for its cache misses.
const STEP_WORK_MIN: usize = 64;

impl DataTree {
    /// Returns true if [`Self::compact`] has work to do.
    pub fn needs_compaction(&self) -> bool {
        self.arena.is_sparse()
    }

    /// Frees unused memory, and stops after it has moved or released about `work_bytes`.
    pub fn compact(&mut self, mut work_bytes: usize) {
        while work_bytes > 0
            && let Some(step) = self.arena.compact_step()
        {
            work_bytes = work_bytes.saturating_sub(step.bytes.max(STEP_WORK_MIN));
            if let Some((from, to)) = step.moved {
                self.last_parent.on_slot_vacated(from);
                self.on_slot_filled(to, Some(from));
                let owner = self.arena.get(to).ephemeral_owner();
                self.index_by_owner(to, owner);
                self.unindex_by_owner(from, owner);
            }
        }
    }

    /// Compacts in proportion to the growth since the previous call.
    #[inline]
    pub(super) fn compact_for_growth(&mut self) {
        let growth = self.arena.take_growth();
        if growth > 0 && self.needs_compaction() {
            self.compact(growth.saturating_mul(WORK_PER_GROWN_BYTE));
        }
    }

    /// Returns the memory that the znodes take.
    pub fn memory(&self) -> TreeMemory {
        self.arena.memory()
    }
}

#[cfg(test)]
mod tests {
    use std::collections::{BTreeMap, BTreeSet};

    use zkd_proto::ids::SessionId;
    use zkd_proto::prng::Prng;
    use zkd_proto::record::opcode::OpCode;

    use super::super::arena::Node;
    use super::super::tests::{apply, create, create_txn, delete, set_data};
    use super::super::{SnapshotCursor, SnapshotLoader};
    use super::*;

    fn load(body: &[u8]) -> DataTree {
        let mut loader = SnapshotLoader::new();
        assert!(loader.feed(body).unwrap().done);
        loader.finish().unwrap()
    }

    fn reloaded(tree: &DataTree) -> DataTree {
        let mut body = Vec::new();
        assert!(SnapshotCursor::new().next_chunk(tree, &mut body, usize::MAX));
        load(&body)
    }

    /// A tree under a random history, and what it must contain.
    struct History {
        prng: Prng,
        tree: DataTree,
        /// The data of every znode that the history has created.
        model: BTreeMap<String, Vec<u8>>,
        paths: Vec<String>,
        ephemerals: BTreeSet<String>,
        /// A running snapshot, its bytes, and the znodes that have existed since its start.
        snapshot: (SnapshotCursor, Vec<u8>, BTreeSet<String>),
    }

    impl History {
        fn value(&mut self, len_max: u64) -> Vec<u8> {
            let len_max = if self.prng.one_in(500) {
                70_000
            } else {
                len_max
            };
            vec![self.prng.below(256) as u8; self.prng.below(len_max) as usize]
        }

        fn create(&mut self, len_max: u64) {
            // The newest znodes are the first to move, so they get many of the children.
            let among = *self.prng.pick(&[3, self.paths.len() as u64 + 1]);
            let parent = self.paths.iter().rev().nth(self.prng.below(among) as usize);
            let parent = parent.filter(|path| path.len() < 24 && !self.ephemerals.contains(*path));
            let parent = parent.cloned().unwrap_or_default();
            for _ in 0..*self.prng.pick(&[1, 1, 1, 2, 40]) {
                let path = format!("{parent}/{}", self.tree.last_processed_zxid().0);
                let (data, is_ephemeral) = (self.value(len_max), self.prng.one_in(9));
                let txn = create_txn(&path, &data, is_ephemeral);
                apply(&mut self.tree, OpCode::Create, txn);
                self.ephemerals.extend(is_ephemeral.then(|| path.clone()));
                self.model.insert(path.clone(), data);
                self.paths.push(path);
            }
        }

        /// Resizes a random znode, or deletes it if it is a leaf and `deletes` is set.
        fn change(&mut self, len_max: u64, deletes: bool) {
            let at = self.prng.below(self.paths.len() as u64) as usize;
            let path = self.paths[at].clone();
            let node = self.tree.node(&path).unwrap();
            assert!(node.data().unwrap() == self.model[&path], "{path}");
            if deletes && node.child_count() == 0 {
                delete(&mut self.tree, &path);
                self.paths.swap_remove(at);
                self.model.remove(&path);
                self.ephemerals.remove(&path);
                self.snapshot.2.remove(&path);
            } else {
                let data = self.value(len_max);
                set_data(&mut self.tree, &path, &data);
                self.model.insert(path, data);
            }
        }

        fn advance_snapshot(&mut self) {
            let (cursor, body, unchanged) = &mut self.snapshot;
            if cursor.next_chunk(&self.tree, body, 3) {
                let loaded = load(body);
                assert!(unchanged.iter().all(|path| loaded.node(path).is_some()));
                let mut again = Vec::new();
                SnapshotCursor::new().next_chunk(&loaded, &mut again, usize::MAX);
                assert_eq!(again.len(), body.len(), "a znode was written twice");
                let paths = self.paths.iter().cloned().collect();
                self.snapshot = (SnapshotCursor::new(), Vec::new(), paths);
            }
        }

        fn run_until(&mut self, znodes: usize, len_max: u64) {
            let grows = znodes > self.paths.len();
            while grows == (znodes > self.paths.len()) {
                if self.paths.is_empty() || self.prng.one_in(if grows { 10 } else { 100 }) {
                    self.create(len_max);
                } else {
                    let deletes = grows == self.prng.one_in(5);
                    self.change(len_max, deletes);
                }
                self.tree.compact(self.prng.below(500) as usize);
                if self.prng.one_in(2) {
                    self.advance_snapshot();
                }
            }
        }
    }

    #[test]
    fn memory_follows_the_data_through_any_history() {
        for seed in 0..3 {
            let mut history = History {
                prng: Prng::new(seed),
                tree: DataTree::new(),
                model: BTreeMap::new(),
                paths: Vec::new(),
                ephemerals: BTreeSet::new(),
                snapshot: Default::default(),
            };
            for znodes in [6000, 600, 2000, 300] {
                let len_max = *history.prng.pick(&[8, 100, 3000]);
                history.run_until(znodes, len_max);
                // The snapshot is still running.
                let tree = &mut history.tree;
                tree.compact(usize::MAX);
                let fresh = reloaded(tree);
                assert_eq!(tree.digest(), fresh.digest(), "seed {seed}");
                assert_eq!(tree.node_count(), history.model.len() + 5, "seed {seed}");
                for (path, data) in &history.model {
                    assert!(tree.node(path).unwrap().data() == Some(data), "seed {seed}");
                }
                let ephemerals: BTreeSet<_> = tree.ephemerals(SessionId(0x1_0000)).collect();
                assert_eq!(ephemerals, history.ephemerals, "seed {seed}");
                let (memory, fresh) = (tree.memory(), fresh.memory());
                assert_eq!(memory.used, fresh.used, "seed {seed}");
                // Each size class may keep a few holes.
                let limit = fresh.allocated * 5 / 4 + (500 << 10);
                assert!(memory.allocated < limit, "seed {seed}: {memory:?}");
            }
        }
    }

    /// Recovery has no background task that compacts.
    #[test]
    fn transactions_alone_keep_growing_values_from_leaving_holes() {
        let mut tree = DataTree::new();
        let paths: Vec<_> = (0..300).map(|number| format!("/{number}")).collect();
        paths.iter().for_each(|path| create(&mut tree, path, b""));
        for len in (100..4000).step_by(64) {
            for path in &paths {
                set_data(&mut tree, path, &vec![1; len]);
            }
        }
        let memory = tree.memory();
        assert!(memory.allocated < memory.used * 5 / 4, "{memory:?}");
    }

    #[test]
    fn a_znode_with_many_children_moves_in_small_steps() {
        let mut tree = DataTree::new();
        let children = |parent| (0..2000).map(move |number| format!("{parent}/{number}"));
        children("").for_each(|path| create(&mut tree, &path, b""));
        create(&mut tree, "/last", b"");
        children("").for_each(|path| delete(&mut tree, &path));
        // These fill the holes, so that their parent stays in the last slot.
        children("/last").for_each(|path| create(&mut tree, &path, b""));
        let (deleted, kept) = (children("/last").take(1000), children("/last").skip(1000));
        deleted.for_each(|path| delete(&mut tree, &path));
        let mut calls = 0;
        while tree.needs_compaction() {
            tree.compact(10 * size_of::<Node>());
            calls += 1;
            assert!(kept.clone().all(|path| tree.node(&path).is_some()));
        }
        assert!(calls > 1000 / 10, "{calls}");
        let names = tree.node("/last").unwrap().children();
        assert!(names.map(|name| format!("/last/{name}")).eq(kept));
        assert_eq!(tree.arena.next_slot() as usize, tree.arena.len());
    }
}
