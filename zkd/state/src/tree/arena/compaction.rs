//! Moves znodes and their payloads into the holes of sparse slabs, in steps of bounded cost.
//!
//! The index key of a znode contains its parent's slot, and a znode may have millions of children.
//! A moved znode therefore keeps its old slot while its children are reindexed one by one
//! ([`Relocation`]). Meanwhile the old slot is only an alias of the new one.

use super::{Arena, IndexEntry, NONE, NodeId, hash_of, rehash, shard, widen_hash};
use crate::tree::slab::{ShrinkStep, Slab};

/// The znode whose children are being reindexed. All fields are [`NONE`] if there is none.
#[derive(Clone, Copy, Debug)]
pub(super) struct Relocation {
    pub(super) from: NodeId,
    pub(super) to: NodeId,
    /// The first child that may still refer to `from`.
    pub(super) next_child: NodeId,
}

impl Relocation {
    pub(super) const IDLE: Self = Self {
        from: NONE,
        to: NONE,
        next_child: NONE,
    };
}

/// Outcome of [`Arena::compact_step`].
#[derive(Clone, Copy, Debug)]
pub(in crate::tree) struct CompactionStep {
    /// Size in bytes of the slot that the step worked on.
    pub(in crate::tree) bytes: usize,
    /// The old and the new id of a znode that has moved.
    pub(in crate::tree) moved: Option<(NodeId, NodeId)>,
}

/// Memory in bytes that a tree's znodes, names and data take.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct TreeMemory {
    /// The occupied slots.
    pub used: u64,
    /// All slots and the index.
    pub allocated: u64,
}

impl TreeMemory {
    fn add<T: Copy>(&mut self, slab: &Slab<T>) {
        self.used += u64::from(slab.value_count()) * slab.slot_bytes() as u64;
        self.allocated += u64::from(slab.slot_count()) * slab.slot_bytes() as u64;
    }
}

impl Arena {
    pub(in crate::tree) fn memory(&self) -> TreeMemory {
        let mut memory = TreeMemory::default();
        memory.add(&self.nodes);
        for slab in self.payloads.slabs() {
            memory.add(slab);
        }
        for shard in &self.shards {
            memory.allocated += shard.allocation_size() as u64;
        }
        memory
    }

    pub(in crate::tree) fn is_sparse(&self) -> bool {
        self.nodes.is_sparse() || self.payloads.is_sparse()
    }

    /// Returns the bytes by which the slabs have grown since the previous call.
    #[inline]
    pub(in crate::tree) fn take_growth(&mut self) -> usize {
        std::mem::take(&mut self.payloads.grown_bytes)
    }

    /// Performs one step of compaction, or returns `None` if no slab is sparse.
    pub(in crate::tree) fn compact_step(&mut self) -> Option<CompactionStep> {
        let nodes = &mut self.nodes;
        let on_move = |owner, index| nodes.item_mut(owner).payload.set_index(index);
        if let Some(bytes) = self.payloads.shrink(on_move) {
            return Some(CompactionStep { bytes, moved: None });
        }
        if !self.nodes.is_sparse() {
            return None;
        }
        let mut moved = None;
        if self.relocation.from != NONE {
            self.reindex_next_child();
        } else if let ShrinkStep::Copied { from, to } = self.nodes.shrink() {
            self.redirect_references(from, to);
            moved = Some((from, to));
        }
        let bytes = self.nodes.slot_bytes();
        Some(CompactionStep { bytes, moved })
    }

    /// Redirects every reference to the znode that was copied from `from` to `to`, except those of
    /// its children.
    fn redirect_references(&mut self, from: NodeId, to: NodeId) {
        let node = *self.get(to);
        let hash = hash_of(&self.hash, node.parent, self.name_and_data(to).0);
        let entry = self.shards[shard(hash)].find_mut(widen_hash(hash), |entry| entry.id == from);
        entry.expect("every live znode is in the index").id = to;
        if self.get(node.parent).first_child == from {
            self.get_mut(node.parent).first_child = to;
        } else {
            self.get_mut(node.prev).next = to;
        }
        let successor = match node.next {
            NONE => self.get(node.parent).first_child,
            next => next,
        };
        self.get_mut(successor).prev = to;
        self.payloads.set_owner(node.payload, to);
        self.redirect_walks(from, |position| position.id = to);
        self.relocation = Relocation {
            from,
            to,
            next_child: NONE,
        };
        self.continue_relocation_at(node.first_child);
    }

    fn reindex_next_child(&mut self) {
        let id = self.relocation.next_child;
        let parent = self.relocation.to;
        self.unindex(id);
        self.get_mut(id).parent = parent;
        let hash = hash_of(&self.hash, parent, self.name_and_data(id).0);
        self.shards[shard(hash)].insert_unique(widen_hash(hash), IndexEntry { hash, id }, rehash);
        self.continue_relocation_at(self.get(id).next);
    }

    /// Makes `child` the next one to reindex, or ends the relocation if no child is left. Children
    /// that were created during the relocation come last, and already refer to the new slot.
    pub(super) fn continue_relocation_at(&mut self, child: NodeId) {
        if child != NONE && self.get(child).parent == self.relocation.from {
            self.relocation.next_child = child;
        } else {
            self.nodes.free(self.relocation.from);
            self.relocation = Relocation::IDLE;
        }
    }
}
