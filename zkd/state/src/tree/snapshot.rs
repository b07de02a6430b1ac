//! Serializes the body of a snapshot in steps while the tree keeps changing.
//!
//! The body consists of the sessions, the ACLs, the znodes with parents first, and the terminator
//! `/`. It is what a SNAP sends, and what a snapshot file contains between its header and its
//! checksum.
//!
//! The body is *fuzzy*: each znode appears as it was when its chunk was written, and replaying the
//! transactions from the starting zxid makes the tree consistent. Znodes created after the start
//! are omitted, so the replayed create gives them the correct ACL. Apache ZooKeeper before 3.9.4
//! would keep an ACL that the file does not define (ZOOKEEPER-4846). Counterpart:
//! `DataTree.serialize`, `ReferenceCountedACLCache.serialize`.

use std::sync::Arc;

use parking_lot::Mutex;
use zkd_proto::ids::Zxid;
use zkd_proto::jute::Writer;

use super::DataTree;
use super::arena::{NONE, NodeId, ROOT, Walk, WalkPosition};
use super::frozen::FrozenView;

/// A bounded chunk ends with the znode that brings it to this many bytes.
const CHUNK_BYTES: usize = 256 << 10;

/// Position in the serialization of a tree, which stays valid when the tree changes.
#[derive(Debug, Default)]
pub struct SnapshotCursor {
    state: CursorState,
    /// The argument of [`Self::exact`]; `None` for a fuzzy snapshot.
    changed_bytes_max: Option<usize>,
    view: Option<Arc<Mutex<FrozenView>>>,
}

#[derive(Debug, Default)]
enum CursorState {
    #[default]
    NotStarted,
    Walking(Traversal),
    Done,
}

#[derive(Debug)]
struct Traversal {
    /// The position between two chunks.
    walk: Walk,
    /// Znodes created after this zxid are omitted.
    start: Zxid,
}

impl SnapshotCursor {
    /// Creates a cursor. The traversal starts when the first chunk is requested.
    #[must_use]
    pub fn new() -> Self {
        Self::default()
    }

    /// Creates a cursor whose body is not fuzzy, but the tree as of the first chunk. The znodes
    /// that transactions change may take `changed_bytes_max`, together with the previous chunk.
    pub fn exact(changed_bytes_max: usize) -> Self {
        Self {
            changed_bytes_max: Some(changed_bytes_max),
            ..Self::default()
        }
    }

    /// Returns true if an exact cursor has exceeded its limit, and cannot continue.
    pub fn has_overflowed(&self) -> bool {
        self.view
            .as_ref()
            .is_some_and(|view| view.lock().records.is_none())
    }

    /// Returns the zxid and the digest of the newest state that the body can show.
    pub fn end_state(&self, tree: &DataTree) -> (Zxid, i64) {
        let current = (tree.last_processed_zxid(), tree.digest());
        self.view.as_ref().map_or(current, |view| view.lock().state)
    }

    /// Returns true if the cursor may be used with `tree`. A started traversal cannot continue in
    /// another tree, for example after learner synchronization has replaced it.
    #[must_use]
    pub fn belongs_to(&self, tree: &DataTree) -> bool {
        match &self.state {
            CursorState::Walking(traversal) => tree.arena.owns_walk(&traversal.walk),
            CursorState::NotStarted | CursorState::Done => true,
        }
    }

    /// Appends the next chunk of the body, with at most `max_nodes` znodes. The first chunk also
    /// contains all sessions and ACLs. Returns true if the body is complete.
    ///
    /// # Panics
    /// If the cursor does not [belong to `tree`](Self::belongs_to).
    pub fn next_chunk(&mut self, tree: &DataTree, out: &mut Vec<u8>, max_nodes: usize) -> bool {
        self.append_chunk(tree, out, max_nodes, usize::MAX)
    }

    /// Works like [`Self::next_chunk`], but also ends the chunk at [`CHUNK_BYTES`], so that the
    /// buffer stays small with large znodes.
    pub fn next_byte_limited_chunk(
        &mut self,
        tree: &DataTree,
        out: &mut Vec<u8>,
        max_nodes: usize,
    ) -> bool {
        self.append_chunk(tree, out, max_nodes, out.len() + CHUNK_BYTES)
    }

    fn append_chunk(
        &mut self,
        tree: &DataTree,
        out: &mut Vec<u8>,
        max_nodes: usize,
        mut until_len: usize,
    ) -> bool {
        assert!(
            self.belongs_to(tree),
            "a snapshot cursor must stay with the tree it started in"
        );

        let mut nodes_left = max_nodes.max(1);
        let traversal = match std::mem::take(&mut self.state) {
            CursorState::Done => {
                self.state = CursorState::Done;
                return true;
            }
            CursorState::Walking(traversal) => traversal,
            CursorState::NotStarted => {
                self.view = self.changed_bytes_max.map(|max| tree.freeze(max));
                write_sessions_and_acls(tree, out);
                write_node(tree, ROOT, b"", out);
                nodes_left -= 1;
                Traversal {
                    walk: tree.arena.begin_walk(),
                    // A renamed or restored snapshot can contain znodes with a czxid above the
                    // tree's last zxid. No replayed transaction would recreate them, so include
                    // them.
                    start: tree.last_processed_zxid.max(tree.arena.czxid_max),
                }
            }
        };

        let mut view = self.view.as_ref().map(|view| view.lock());
        if let Some(view) = &mut view {
            let records = view.records.replace(Vec::new());
            let records = records.expect("the caller checks for an overflow");
            until_len = until_len.saturating_add(records.len());
            if out.is_empty() {
                // This also frees the previous chunk, which may be large.
                *out = records;
            } else {
                out.extend(records);
            }
            view.chunk_bytes = out.len();
        }

        let mut position = *traversal.walk.lock();
        let mut path = tree.path_of(position.id).into_bytes();
        while nodes_left > 0 && out.len() < until_len {
            if !traversal.advance(tree, &mut position, &mut path) {
                Writer::new(out).string("/");
                self.state = CursorState::Done;
                return true;
            }
            if view
                .as_mut()
                .is_none_or(|view| view.replace_missing(position.id, false))
            {
                write_node(tree, position.id, &path, out);
            }
            nodes_left -= 1;
        }

        *traversal.walk.lock() = position;
        self.state = CursorState::Walking(traversal);
        false
    }
}

impl Traversal {
    /// Advances `position` and its `path` depth first to the next znode to serialize. Returns false
    /// at the end.
    ///
    /// Most steps lead from a leaf to its sibling, so they neither search nor validate the path.
    #[inline]
    fn advance(&self, tree: &DataTree, position: &mut WalkPosition, path: &mut Vec<u8>) -> bool {
        let arena = &tree.arena;
        let skip_newer = |mut id: NodeId| {
            while id != NONE && arena.get(id).czxid() > self.start {
                id = arena.get(id).next;
            }
            id
        };

        let mut at = position.id;
        let mut next = NONE;
        if !position.is_after_children {
            next = skip_newer(arena.get(at).first_child);
        }
        while next == NONE {
            if at == ROOT {
                return false;
            }
            next = skip_newer(arena.get(at).next);
            path.truncate(path.len() - arena.name_bytes(at).len() - 1);
            at = arena.parent(at);
        }

        *position = WalkPosition {
            id: next,
            is_after_children: false,
        };
        path.push(b'/');
        path.extend_from_slice(arena.name_bytes(next));
        true
    }
}

fn write_sessions_and_acls(tree: &DataTree, out: &mut Vec<u8>) {
    let mut out = Writer::new(out);
    out.int(jute_count(tree.sessions.len()));
    for (session, timeout_ms) in &tree.sessions {
        out.long(session.0);
        out.int(*timeout_ms);
    }
    out.int(jute_count(tree.acls.snapshot_entries().count()));
    for (key, acl) in tree.acls.snapshot_entries() {
        out.long(key);
        out.vector(Some(acl));
    }
}

#[inline]
pub(super) fn write_node(tree: &DataTree, id: NodeId, path: &[u8], out: &mut Vec<u8>) {
    let node = tree.arena.get(id);
    let mut out = Writer::new(out);
    out.buffer(Some(path));
    out.buffer(tree.arena.data(id));
    out.long(tree.acls.snapshot_key(node.acl));
    out.raw(&node.stat().to_array());
}

fn jute_count(len: usize) -> i32 {
    i32::try_from(len).expect("the number of sessions or ACLs fits into a jute count")
}
