//! Builds the paths of many znodes, of which most have the same parent as the previous one.

use super::{Arena, NodeId, ROOT};

/// A buffer that keeps the path of the previous znode's parent.
pub(in crate::tree) struct SiblingPaths<'a> {
    arena: &'a Arena,
    parent: NodeId,
    /// Length of the parent's path in `buffer`.
    parent_len: usize,
    buffer: String,
}

impl<'a> SiblingPaths<'a> {
    pub(in crate::tree) fn new(arena: &'a Arena) -> Self {
        Self {
            arena,
            parent: ROOT,
            parent_len: 0,
            buffer: String::new(),
        }
    }

    /// Returns the path of a znode other than the root.
    pub(in crate::tree) fn path_of(&mut self, id: NodeId) -> &str {
        let parent = self.arena.parent(id);
        if parent != self.parent {
            self.buffer.clear();
            self.arena.push_path(parent, &mut self.buffer);
            self.parent = parent;
            self.parent_len = self.buffer.len();
        }

        self.buffer.truncate(self.parent_len);
        self.buffer.push('/');
        self.buffer.push_str(self.arena.name(id));
        &self.buffer
    }
}
