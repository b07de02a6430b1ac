//! Store for the names and data of all znodes, with one [`Slab`] for each size class.
//!
//! A general-purpose allocator adds about 20 bytes to each small value and cannot move it. Here a
//! slot starts with the id of its znode, so that compaction can update that znode's reference.

use super::arena::NodeId;
use super::slab::{ShrinkStep, Slab};

/// Bytes of a slot before its value.
const OWNER_BYTES: usize = size_of::<NodeId>();
/// Log2 of the number of size classes between a size and its double. A value wastes at most 1/16.
const CLASSES_PER_DOUBLING_LOG2: u32 = 4;
/// Log2 of the minimum distance in bytes between two size classes.
const CLASS_STEP_LOG2_MIN: u32 = 2;

/// Location and length of a stored value.
#[derive(Clone, Copy, Debug)]
pub(super) struct SlotRef {
    /// Bytes of the slot that the owner's id and the value occupy.
    len: u32,
    index: u32,
}

/// Store for the names and data of a tree's znodes.
#[derive(Debug, Default)]
pub(super) struct PayloadStore {
    classes: Vec<Slab<u8>>,
    /// The classes whose slab is sparse.
    sparse_classes: Vec<usize>,
    /// Bytes by which the slabs have grown since the arena last reset this count.
    pub(super) grown_bytes: usize,
}

impl PayloadStore {
    /// Stores the concatenation of `parts` for the znode `owner`.
    pub(super) fn insert(&mut self, owner: NodeId, parts: [&[u8]; 3]) -> SlotRef {
        let len: usize = parts.iter().map(|part| part.len()).sum();
        let slot = self.allocate(OWNER_BYTES + len);
        let (head, mut rest) = self.slot_mut(slot).split_at_mut(OWNER_BYTES);
        head.copy_from_slice(&owner.to_ne_bytes());
        for part in parts {
            let (head, tail) = rest.split_at_mut(part.len());
            head.copy_from_slice(part);
            rest = tail;
        }
        slot
    }

    #[inline(always)]
    pub(super) fn get(&self, slot: SlotRef) -> &[u8] {
        let len = slot.len as usize;
        &self.classes[class_of(len)].slot(slot.index, len)[OWNER_BYTES..]
    }

    /// Replaces the last `old_len` bytes of a value with `suffix`, and returns its new location.
    pub(super) fn replace_suffix(
        &mut self,
        old: SlotRef,
        old_len: usize,
        suffix: &[u8],
    ) -> SlotRef {
        let kept = old.len as usize - old_len;
        let len = kept + suffix.len();
        let classes = [class_of(old.len as usize), class_of(len)];
        let new = if classes[0] == classes[1] {
            SlotRef::new(len, old.index)
        } else {
            let new = self.allocate(len);
            let slabs = self.classes.get_disjoint_mut(classes);
            let [from, to] = slabs.expect("both classes exist, and they differ");
            to.slot_mut(new.index, kept)
                .copy_from_slice(from.slot(old.index, kept));
            self.remove(old);
            new
        };
        self.slot_mut(new)[kept..].copy_from_slice(suffix);
        new
    }

    /// Records that the znode of the value in `slot` has moved to `owner`.
    pub(super) fn set_owner(&mut self, slot: SlotRef, owner: NodeId) {
        self.slot_mut(slot)[..OWNER_BYTES].copy_from_slice(&owner.to_ne_bytes());
    }

    pub(super) fn remove(&mut self, slot: SlotRef) {
        let class = class_of(slot.len as usize);
        if self.classes[class].free(slot.index) {
            self.sparse_classes.push(class);
        }
    }

    pub(super) fn is_sparse(&self) -> bool {
        !self.sparse_classes.is_empty()
    }

    /// Performs one step of compaction. Returns the slot size of the affected class, or `None` if no
    /// class is sparse. If a value has moved, `on_move` receives its znode and its new index.
    pub(super) fn shrink(&mut self, on_move: impl FnOnce(NodeId, u32)) -> Option<usize> {
        let slab = &mut self.classes[*self.sparse_classes.last()?];
        match slab.shrink() {
            ShrinkStep::Done => drop(self.sparse_classes.pop()),
            ShrinkStep::Shortened => {}
            ShrinkStep::Copied { from, to } => {
                let owner = slab.slot(to, OWNER_BYTES).try_into();
                on_move(
                    NodeId::from_ne_bytes(owner.expect("it is an id's size")),
                    to,
                );
                slab.free(from);
            }
        }
        Some(slab.slot_bytes())
    }

    pub(super) fn slabs(&self) -> &[Slab<u8>] {
        &self.classes
    }

    #[inline(always)]
    fn slot_mut(&mut self, slot: SlotRef) -> &mut [u8] {
        let len = slot.len as usize;
        self.classes[class_of(len)].slot_mut(slot.index, len)
    }

    #[inline]
    fn allocate(&mut self, len: usize) -> SlotRef {
        let class = class_of(len);
        while self.classes.len() <= class {
            self.classes
                .push(Slab::new(size_of_class(self.classes.len())));
        }
        let slab = &mut self.classes[class];
        let index = slab.take_hole().unwrap_or_else(|| {
            self.grown_bytes += slab.slot_bytes();
            slab.push(0)
        });
        SlotRef::new(len, index)
    }
}

impl SlotRef {
    fn new(len: usize, index: u32) -> Self {
        let len = u32::try_from(len).expect("names and data are shorter than their frame");
        Self { len, index }
    }

    /// Records that compaction has moved the value within its class.
    pub(super) fn set_index(&mut self, index: u32) {
        self.index = index;
    }
}

/// Returns the smallest class whose slots hold `len` bytes, which must not be 0.
#[inline(always)]
fn class_of(len: usize) -> usize {
    let last = len - 1;
    if last >> CLASS_STEP_LOG2_MIN < 2 << CLASSES_PER_DOUBLING_LOG2 {
        return last >> CLASS_STEP_LOG2_MIN;
    }
    let step_log2 = last.ilog2() - CLASSES_PER_DOUBLING_LOG2;
    (((step_log2 - CLASS_STEP_LOG2_MIN) as usize) << CLASSES_PER_DOUBLING_LOG2)
        + (last >> step_log2)
}

fn size_of_class(class: usize) -> usize {
    let doublings = (class >> CLASSES_PER_DOUBLING_LOG2).saturating_sub(1);
    let steps = class + 1 - (doublings << CLASSES_PER_DOUBLING_LOG2);
    steps << CLASS_STEP_LOG2_MIN << doublings
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_length_has_a_class_that_wastes_little() {
        for len in (1..70_000).chain([1 << 20, (1 << 20) + 1, (1 << 31) + 9]) {
            let size = size_of_class(class_of(len));
            assert!(
                size >= len && size - len <= 3.max(len / 16),
                "{len} in {size}"
            );
            assert_eq!(class_of(size), class_of(len));
        }
    }
}
