//! Tells how a long list of children has changed, without visiting all the children.
//!
//! Siblings are in insertion order, so the new children are the last ones. Only removals need a record.

use std::collections::VecDeque;

use hashbrown::HashSet;

use super::NodeRef;

/// A removal is recorded if the parent has at least this many children before it.
const CHILDREN_MIN: usize = 256;
/// Maximum memory of the record in bytes.
const RECORD_BYTES_MAX: usize = 256 << 10;
/// Approximate memory in bytes of a recorded removal, without its path.
const REMOVAL_BYTES: usize = 32;

/// The paths of the latest znodes that were removed from long lists.
#[derive(Debug, Default)]
pub(super) struct RecentRemovals {
    paths: VecDeque<Box<str>>,
    bytes: usize,
    /// Number of removals that precede `paths`.
    forgotten: usize,
}

impl RecentRemovals {
    /// Notes the removal of one of a parent's `child_count` children.
    #[inline]
    pub(super) fn note(&mut self, path: &str, child_count: usize) {
        if child_count < CHILDREN_MIN {
            return;
        }
        self.bytes += REMOVAL_BYTES + path.len();
        self.paths.push_back(path.into());
        while self.bytes > RECORD_BYTES_MAX
            && let Some(oldest) = self.paths.pop_front()
        {
            self.bytes -= REMOVAL_BYTES + oldest.len();
            self.forgotten += 1;
        }
    }
}

/// One state of a znode's list of children.
#[derive(Clone, Copy, Debug)]
pub(crate) struct ListMark {
    removals: usize,
    pub(crate) child_count: usize,
}

impl<'a> NodeRef<'a> {
    /// Returns the current state of the children, for [`Self::children_removed_since`].
    pub(crate) fn list_mark(self) -> ListMark {
        let record = &self.tree.recent_removals;
        ListMark {
            removals: record.forgotten + record.paths.len(),
            child_count: self.child_count(),
        }
    }

    /// Returns the names of the children that were removed after `mark` was taken at `path`, or
    /// `None` if they are not all known, or if visiting the children is less work. Some may have been
    /// added after the mark, or added again.
    pub(crate) fn children_removed_since(
        self,
        path: &str,
        mark: ListMark,
    ) -> Option<HashSet<&'a [u8]>> {
        let record = &self.tree.recent_removals;
        let skipped = mark.removals.checked_sub(record.forgotten)?;
        if record.paths.len().checked_sub(skipped)? > self.child_count() {
            return None;
        }
        let path = if path == "/" { "" } else { path };

        let mut names = HashSet::new();
        // While this lower bound on the number of children holds, every removal was recorded.
        let mut surplus = mark.child_count.checked_sub(CHILDREN_MIN)?;
        for removed in record.paths.iter().skip(skipped) {
            let (parent, name) = removed.rsplit_once('/')?;
            if parent == path && names.insert(name.as_bytes()) {
                surplus = surplus.checked_sub(1)?;
            }
        }
        Some(names)
    }

    /// Returns the names of the last `count` children, or of all if there are fewer.
    pub(crate) fn last_child_name_bytes(self, count: usize) -> impl Iterator<Item = &'a [u8]> {
        self.tree.arena.last_child_names(self.id, count)
    }
}
