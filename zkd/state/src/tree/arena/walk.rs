//! Depth-first traversals that continue after the tree has changed.
//!
//! Invariant: the position of every [`Walk`] refers to a live znode. The arena updates it when that
//! znode is removed or moved, so a slow traversal keeps no memory from being freed.

use std::sync::{Arc, Weak};

use parking_lot::Mutex;

use super::{Arena, NodeId, ROOT};

/// Point between two znodes of a depth-first traversal.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(in crate::tree) struct WalkPosition {
    pub(in crate::tree) id: NodeId,
    /// False if the traversal continues with the children of `id`, true if after them.
    pub(in crate::tree) is_after_children: bool,
}

/// Position of a traversal, shared with its arena.
pub(in crate::tree) type Walk = Arc<Mutex<WalkPosition>>;

/// The traversals of an arena. One is added under the tree's read lock, hence the mutex.
pub(super) type Walks = Mutex<Vec<Weak<Mutex<WalkPosition>>>>;

impl Arena {
    /// Starts a traversal before the children of the root.
    pub(in crate::tree) fn begin_walk(&self) -> Walk {
        let walk = Arc::new(Mutex::new(WalkPosition {
            id: ROOT,
            is_after_children: false,
        }));
        let mut walks = self.walks.lock();
        walks.retain(|walk| walk.strong_count() > 0);
        walks.push(Arc::downgrade(&walk));
        walk
    }

    pub(in crate::tree) fn owns_walk(&self, walk: &Walk) -> bool {
        let walks = self.walks.lock();
        walks.iter().any(|own| own.as_ptr() == Arc::as_ptr(walk))
    }

    /// Applies `change` to the position of each traversal that is at the znode `id`.
    #[inline]
    pub(super) fn redirect_walks(&mut self, id: NodeId, change: impl Fn(&mut WalkPosition)) {
        let walks = self.walks.get_mut();
        if walks.is_empty() {
            return;
        }
        walks.retain(|walk| {
            let Some(walk) = walk.upgrade() else {
                return false;
            };
            let mut position = walk.lock();
            if position.id == id {
                change(&mut position);
            }
            true
        });
    }
}
