//! Encodes a list of children from its previous version.
//!
//! Visiting a child misses the CPU's cache, and takes far longer than copying its encoded name.

use std::ops::Range;
use std::sync::Arc;

use zkd_proto::jute::Writer;

use super::size::PREFIX_LEN;
use crate::pipeline::output::SharedPart;
use crate::tree::{ListMark, NodeRef};

/// The current list of children: pieces of an earlier list, and then the children added since.
pub(super) struct ListUpdate<'a> {
    node: NodeRef<'a>,
    earlier: Arc<SharedPart>,
    kept: Vec<Range<usize>>,
    added_count: usize,
}

impl<'a> ListUpdate<'a> {
    /// Compares the children of `node`, which is at `path`, with the list `earlier`, which was
    /// encoded at `mark`. Returns `None` if the difference is unknown, or too large to save work.
    pub(super) fn new(
        path: &str,
        node: NodeRef<'a>,
        earlier: Arc<SharedPart>,
        mark: ListMark,
    ) -> Option<Self> {
        let mut removed = node.children_removed_since(path, mark)?;
        let bytes = earlier.bytes();
        let mut kept = Vec::new();
        let mut kept_from = 0;
        let mut at = 0;
        while !removed.is_empty()
            && let Some((prefix, rest)) = bytes[at..].split_first_chunk::<PREFIX_LEN>()
        {
            let name = rest.get(..u32::from_be_bytes(*prefix) as usize)?;
            let end = at + PREFIX_LEN + name.len();
            if removed.contains(name) {
                removed.remove(name);
                kept.push(kept_from..at);
                kept_from = end;
            }
            at = end;
        }

        let kept_count = mark.child_count - kept.len();
        kept.push(kept_from..bytes.len());
        let added_count = node.child_count().checked_sub(kept_count)?;
        // An update visits each added child three times as often as a new list does.
        (3 * added_count <= node.child_count()).then_some(Self {
            node,
            earlier,
            kept,
            added_count,
        })
    }

    /// Returns the size in bytes of the encoded list.
    pub(super) fn encoded_len(&self) -> usize {
        let added = self.node.last_child_name_bytes(self.added_count);
        let added = added.map(|name| PREFIX_LEN + name.len());
        self.kept.iter().map(Range::len).chain(added).sum()
    }

    pub(super) fn encode(&self) -> Box<[u8]> {
        let mut bytes = Vec::with_capacity(self.encoded_len());
        for piece in &self.kept {
            bytes.extend_from_slice(&self.earlier.bytes()[piece.clone()]);
        }
        for name in self.node.last_child_name_bytes(self.added_count) {
            Writer::new(&mut bytes).buffer(Some(name));
        }
        bytes.into()
    }
}

#[cfg(test)]
mod tests {
    use zkd_proto::prng::Prng;

    use super::super::cache::{PartKind, ResponseCache};
    use super::*;
    use crate::tree::DataTree;
    use crate::tree::tests::{create, delete};

    fn fill(tree: &mut DataTree, parent: &str, count: usize) {
        (0..count).for_each(|number| create(tree, &format!("{parent}/{number}"), b""));
    }

    /// Lists `path` through the cache, and returns true if that updated the earlier list.
    fn list(cache: &ResponseCache, tree: &DataTree, path: &str) -> bool {
        let node = tree.node(path).unwrap();
        let mut expected = Vec::new();
        for name in node.child_name_bytes() {
            Writer::new(&mut expected).buffer(Some(name));
        }

        let update = cache.update_list(path, node);
        assert!(
            update
                .iter()
                .all(|update| update.encoded_len() == expected.len())
        );
        let part = cache.encode(PartKind::Children, path, node);
        assert!(part.bytes() == expected, "wrong list of {path}");
        update.is_some()
    }

    #[test]
    fn updated_list_equals_the_children_after_random_changes() {
        let mut updates = 0;
        for seed in 0..20 {
            let mut prng = Prng::new(seed);
            let mut tree = DataTree::new();
            let cache = ResponseCache::new(Arc::default());
            // Half of the names exist on average, which is on both sides of the tree's minimum.
            let names = prng.between(480, 640);
            create(&mut tree, "/a", b"");
            create(&mut tree, "/a/b", b"");
            for parent in ["", "/a", "/a/b"] {
                fill(&mut tree, parent, names as usize / 2);
            }

            for _ in 0..100 {
                let changes_max = 1 << prng.below(8);
                for _ in 0..prng.below(changes_max) {
                    let parent = ["", "/a", "/a/b"][prng.below(3) as usize];
                    let path = format!("{parent}/{}", prng.below(names));
                    match tree.node(&path) {
                        Some(_) => delete(&mut tree, &path),
                        None => create(&mut tree, &path, b""),
                    }
                }
                let path = ["/", "", "/a", "/a/b"][prng.below(4) as usize];
                updates += usize::from(list(&cache, &tree, path));
            }
        }
        assert!((500..1900).contains(&updates), "{updates} updates");
    }

    #[test]
    fn list_that_may_have_become_short_is_encoded_again() {
        for (removed, is_updated) in [(4, true), (5, false), (260, false)] {
            let mut tree = DataTree::new();
            let cache = ResponseCache::new(Arc::default());
            create(&mut tree, "/a", b"");
            fill(&mut tree, "/a", 260);
            assert!(!list(&cache, &tree, "/a"));

            (0..removed).for_each(|number| delete(&mut tree, &format!("/a/{number}")));
            fill(&mut tree, "/a", removed);
            assert_eq!(list(&cache, &tree, "/a"), is_updated);
        }
    }

    #[test]
    fn list_is_encoded_again_if_that_is_less_work() {
        for (removed_elsewhere, added, is_updated) in [
            (300, 0, true),
            (301, 0, false),
            (0, 150, true),
            (0, 151, false),
        ] {
            let mut tree = DataTree::new();
            let cache = ResponseCache::new(Arc::default());
            for (parent, count) in [("/a", 300), ("/b", 600)] {
                create(&mut tree, parent, b"");
                fill(&mut tree, parent, count);
            }
            list(&cache, &tree, "/a");

            (0..removed_elsewhere).for_each(|number| delete(&mut tree, &format!("/b/{number}")));
            (0..added).for_each(|number| create(&mut tree, &format!("/a/new{number}"), b""));
            assert_eq!(list(&cache, &tree, "/a"), is_updated);
        }
    }

    #[test]
    fn list_is_encoded_again_once_the_tree_has_forgotten_a_removal() {
        // Each removal takes 64 of the record's 256 Ki bytes.
        let path = format!("/a/{}", "x".repeat(29));
        for (removals, is_updated) in [(4096, true), (4097, false)] {
            let mut tree = DataTree::new();
            let cache = ResponseCache::new(Arc::default());
            create(&mut tree, "/a", b"");
            create(&mut tree, &path, b"");
            fill(&mut tree, "/a", 5000);
            list(&cache, &tree, "/a");

            for _ in 0..removals {
                delete(&mut tree, &path);
                create(&mut tree, &path, b"");
            }
            assert_eq!(list(&cache, &tree, "/a"), is_updated);
        }
    }
}
