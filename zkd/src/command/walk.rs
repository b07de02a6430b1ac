//! Traverses a subtree of a data tree in path order, and compares paths in that order.
//!
//! In path order, a znode precedes its descendants, and siblings are sorted by name.

use std::cmp::Ordering;

use zkd_state::tree::{DataTree, NodeRef};

/// Cursor that yields the znodes of a subtree in path order. It reuses one path buffer.
pub(super) struct SubtreeWalk<'a> {
    path: String,
    /// The znodes to visit, last first, each with its name and the length of its parent's path.
    pending: Vec<(usize, &'a str, NodeRef<'a>)>,
}

impl<'a> SubtreeWalk<'a> {
    /// Starts at `root`. The walk is empty if there is no such znode.
    pub(super) fn new(tree: &'a DataTree, root: &'a str) -> Self {
        let top = tree.node(root).map(|node| (0, &root[1..], node));
        Self {
            path: String::new(),
            pending: top.into_iter().collect(),
        }
    }

    /// Returns the next znode with its path.
    pub(super) fn advance(&mut self) -> Option<(&str, NodeRef<'a>)> {
        let (parent_len, name, node) = self.pending.pop()?;
        self.path.truncate(parent_len);
        self.path.push('/');
        self.path.push_str(name);
        let own_len = if name.is_empty() { 0 } else { self.path.len() };
        let first_child = self.pending.len();
        self.pending.reserve(node.child_count());
        let children = node.child_nodes();
        self.pending
            .extend(children.map(|(name, child)| (own_len, name, child)));
        self.pending[first_child..].sort_unstable_by(|a, b| b.1.cmp(a.1));
        Some((&self.path, node))
    }
}

/// Compares two paths in path order.
pub(super) fn compare_paths(left: &str, right: &str) -> Ordering {
    let rank = |byte: u8| if byte == b'/' { 0 } else { byte };
    left.bytes().map(rank).cmp(right.bytes().map(rank))
}

/// Returns true if `path` is `root` or a descendant of it.
pub(super) fn is_within(path: &str, root: &str) -> bool {
    path.strip_prefix(root)
        .is_some_and(|rest| rest.is_empty() || rest.starts_with('/') || root == "/")
}

/// Appends the absolute path `path` to `prefix`, which is a path or empty.
pub(super) fn prefixed(prefix: &str, path: &str) -> String {
    match (prefix, path) {
        ("" | "/", _) => path.to_owned(),
        (_, "/") => prefix.to_owned(),
        _ => format!("{prefix}{path}"),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn descendants_precede_the_next_sibling() {
        let mut paths = ["/a b", "/a/z", "/", "/a-", "/a", "/b"];
        paths.sort_by(|a, b| compare_paths(a, b));
        assert_eq!(paths, ["/", "/a", "/a/z", "/a b", "/a-", "/b"]);
        assert!(is_within("/a/z", "/a") && is_within("/a", "/a") && is_within("/a", "/"));
        assert!(!is_within("/ab", "/a") && !is_within("/", "/a"));
    }
}
