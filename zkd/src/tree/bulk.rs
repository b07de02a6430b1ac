//! Splits the loading of a large snapshot into two stages that can run in parallel: decoding znodes
//! and building the tree.
//!
//! Servers write each znode once, in depth-first order. In such a file, a znode's payload location,
//! checksums and slot number follow from the bytes alone. [`NodeDecoder`] computes them, and
//! [`SnapshotLoader::add`] inserts the results into the slots and the index.
//!
//! Any other file is an error here, and must be read again from the start with
//! [`SnapshotLoader::feed`]. This module starts no threads.

use super::acl::AclTable;
use super::arena::{NONE, Namer, Node, NodeId, ROOT, put_payload};
use super::loader::{Failure, Held, Phase, Progress, SnapshotLoader, StoredNode};
use super::payload::Payloads;
use super::{byte_count, digest};
use crate::jute::{DecodeError, Reader};

/// Maximum number of hash collisions between siblings that are kept for comparing names. Among 100
/// million znodes, about 1 million share a hash, and very few of those also share a parent.
const TWINS_MAX: usize = 1 << 16;

/// Decoder of a snapshot's znodes that needs no access to the tree.
#[derive(Debug)]
pub struct Unpacker {
    held: Held,
    unpacking: Unpacking,
    done: bool,
}

#[derive(Debug)]
struct Unpacking {
    ancestors: Ancestors,
    /// The slot of the next znode.
    next: NodeId,
    namer: Namer,
    payloads: Payloads,
    acls: AclTable,
    /// Amounts to add to the tree's digest and data size at the end.
    digest: i64,
    data_size: i64,
}

/// Reusable batch of decoded znodes that wait to be inserted into the tree.
#[derive(Debug, Default)]
pub struct Unpacked {
    nodes: Vec<Node>,
    hashes: Vec<u32>,
}

/// Path from the root to the most recently decoded znode.
#[derive(Debug)]
struct Ancestors {
    path: String,
    /// For each znode on that path, root first: the length of its path in `path`, and its slot.
    levels: Vec<(usize, NodeId)>,
}

impl Unpacker {
    /// Decodes the next chunk of input, and replaces the contents of `out` with its znodes.
    ///
    /// # Errors
    /// The same as for [`SnapshotLoader::feed`], and also if the znodes are not in depth-first
    /// order.
    pub fn unpack(&mut self, input: &[u8], out: &mut Unpacked) -> Result<Progress, DecodeError> {
        out.nodes.clear();
        out.hashes.clear();
        let progress = self.held.feed(input, self.done, |record| {
            let mut from = Reader::new(record);
            let node = StoredNode::decode(&mut from)?;
            let done = node.is_none();
            if let Some(node) = node {
                let unpacked = self.unpacking.node(&node, out);
                unpacked.ok_or(Failure::Bad(UNUSUAL))?;
            }
            Ok((record.len() - from.rest().len(), done))
        })?;
        self.done = progress.done;
        Ok(progress)
    }
}

const UNUSUAL: DecodeError = DecodeError::Invalid {
    what: "an out-of-order or duplicate znode",
};

impl Unpacking {
    fn node(&mut self, node: &StoredNode<'_>, out: &mut Unpacked) -> Option<()> {
        let id = self.next;
        self.next = id.checked_add(1).filter(|&next| next != NONE)?;
        let (parent, name) = self.ancestors.enter(&node.path, id)?;
        let mut crc = 0;
        if digest::is_counted(&node.path) {
            crc = digest::path_data_crc(&node.path, node.data);
        } else {
            // `SnapshotLoader::add` adds every znode to the digest, so compensate for this one.
            let digest = digest::stat_digest(crc, &node.stat);
            self.digest = self.digest.wrapping_sub(digest);
        }
        self.data_size += node.path.len() as i64 + byte_count(node.data);
        let payload = put_payload(&mut self.payloads, name, node.data);
        let acl = self.acls.acquire_key(node.acl_key);
        let is_null = node.data.is_none();
        let unpacked = Node::new(parent, is_null, payload, &node.stat, acl, crc);
        out.nodes.push(unpacked);
        out.hashes.push(self.namer.hash(parent, name));
        Some(())
    }
}

impl Ancestors {
    /// Advances to the next znode of the file. Returns its parent's slot and its name, or `None` if
    /// it is out of order.
    fn enter<'a>(&mut self, path: &'a str, id: NodeId) -> Option<(NodeId, &'a str)> {
        let slash = path.bytes().rposition(|byte| byte == b'/')?;
        while self.levels.last()?.0 > slash {
            self.levels.pop();
        }
        let (end, parent) = *self.levels.last()?;
        let name = &path[slash + 1..];
        if end != slash || self.path[..end] != path[..end] || name.is_empty() {
            return None;
        }
        self.path.truncate(end);
        self.path.push_str(&path[end..]);
        self.levels.push((path.len(), id));
        Some((parent, name))
    }
}

impl SnapshotLoader {
    /// Splits off a decoder for the rest of the body. Pass its output to [`Self::add`], and finish
    /// with [`Self::join`]. Returns `None` before the root has been read and after the end of the
    /// body.
    pub fn split(&mut self) -> Option<Unpacker> {
        let tree = self.tree.as_mut().filter(|_| self.phase == Phase::Nodes)?;
        let next = tree.arena.next_new();
        let mut chain = Vec::new();
        let mut at = next.checked_sub(1)?;
        while at != ROOT {
            chain.push(at);
            at = tree.arena.get(at).parent;
        }
        let mut ancestors = Ancestors {
            path: String::new(),
            levels: vec![(0, ROOT)],
        };
        for &id in chain.iter().rev() {
            ancestors.path.push('/');
            ancestors.path.push_str(tree.arena.name(id));
            ancestors.levels.push((ancestors.path.len(), id));
        }
        Some(Unpacker {
            held: std::mem::take(&mut self.held),
            unpacking: Unpacking {
                ancestors,
                next,
                namer: tree.arena.namer(),
                payloads: std::mem::take(tree.arena.payloads_mut()),
                acls: std::mem::replace(&mut tree.acls, AclTable::new()),
                digest: 0,
                data_size: 0,
            },
            done: false,
        })
    }

    /// Inserts a batch of decoded znodes. Batches must be added in file order.
    ///
    /// # Errors
    /// If too many znodes may be duplicates.
    pub fn add(&mut self, unpacked: &Unpacked) -> Result<(), DecodeError> {
        let tree = self.tree.as_mut().ok_or(UNUSUAL)?;
        let first = tree.arena.next_new();
        for node in &unpacked.nodes {
            tree.digest = tree.digest.wrapping_add(node.digest());
            let id = tree.arena.append(node.clone());
            tree.list_owned(id, node.ephemeral_owner());
        }
        let waiting = &mut self.waiting;
        tree.arena.index(first, &unpacked.hashes, waiting);
        if waiting.twins.len() > TWINS_MAX {
            return Err(UNUSUAL);
        }
        Ok(())
    }

    /// Takes back the decoder that [`Self::split`] returned, after all its output has been added.
    ///
    /// # Errors
    /// If a path appears twice in the file.
    pub fn join(&mut self, unpacker: Unpacker) -> Result<(), DecodeError> {
        let tree = self.tree.as_mut().ok_or(UNUSUAL)?;
        let Unpacking {
            next,
            payloads,
            acls,
            digest,
            data_size,
            ..
        } = unpacker.unpacking;
        *tree.arena.payloads_mut() = payloads;
        tree.acls = acls;
        tree.digest = tree.digest.wrapping_add(digest);
        tree.data_size += data_size;
        tree.arena.index_rest(&mut self.waiting);
        let same = |&(one, other)| tree.arena.name(one) == tree.arena.name(other);
        if tree.arena.next_new() != next || self.waiting.twins.iter().any(same) {
            return Err(UNUSUAL);
        }
        self.held = unpacker.held;
        if unpacker.done {
            self.phase = Phase::Done;
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::super::tests::{apply, create, delete};
    use super::super::{DataTree, SnapshotCursor};
    use super::*;
    use crate::prng::Prng;
    use crate::record::data::{Acl, perms};
    use crate::record::opcode::OpCode;
    use crate::record::txn::{CreateSessionTxn, CreateTtlTxn, CreateTxn, Txn};

    fn body_of(tree: &DataTree) -> Vec<u8> {
        let mut body = Vec::new();
        assert!(SnapshotCursor::new().next_chunk(tree, &mut body, usize::MAX));
        body
    }

    /// Returns a tree with every feature: long, short and null data, deep paths, ACLs, ephemerals,
    /// TTL znodes and a quota.
    fn tree() -> DataTree {
        let mut tree = DataTree::new();
        let open = CreateSessionTxn { timeout_ms: 5000 };
        apply(&mut tree, OpCode::CreateSession, Txn::CreateSession(open));
        let mut deep = String::new();
        for parent in 0..40 {
            create(&mut tree, &format!("/p{parent}"), b"");
            for child in 0..parent as usize {
                let data = vec![7; child * 13];
                create(&mut tree, &format!("/p{parent}/c{child}"), &data);
            }
            deep += &format!("/ä{parent}");
            let txn = CreateTxn {
                path: deep.clone(),
                data: None,
                acl: Some(vec![Acl::world(
                    perms::READ | (perms::WRITE * (parent % 2)),
                )]),
                ephemeral: false,
                parent_cversion: -1,
            };
            apply(&mut tree, OpCode::Create, Txn::Create(txn));
            let txn = CreateTxn {
                path: format!("/p{parent}/e"),
                data: Some(b"mine".to_vec().into()),
                acl: None,
                ephemeral: true,
                parent_cversion: -1,
            };
            apply(&mut tree, OpCode::Create, Txn::Create(txn));
            let txn = CreateTtlTxn {
                path: format!("{deep}/ttl"),
                data: None,
                acl: None,
                parent_cversion: -1,
                ttl: 10,
            };
            apply(&mut tree, OpCode::CreateTtl, Txn::CreateTtl(txn));
        }
        for path in ["/zookeeper/quota/p7", "/zookeeper/quota/p7/zookeeper_stats"] {
            create(&mut tree, path, b"");
        }
        let limits = "/zookeeper/quota/p7/zookeeper_limits";
        create(&mut tree, limits, b"count=99,bytes=-1");
        tree
    }

    /// Loads a body chunk by chunk, and splits off the decoder as early as possible.
    fn load_divided(
        mut pieces: impl FnMut() -> Option<Vec<u8>>,
    ) -> Result<(DataTree, usize), DecodeError> {
        let mut loader = SnapshotLoader::new();
        let mut unpacked = Unpacked::default();
        let mut used = 0;
        let mut unpacker = None;
        while let Some(piece) = pieces() {
            if unpacker.is_none() {
                unpacker = loader.split();
            }
            let progress = match &mut unpacker {
                None => loader.feed(&piece)?,
                Some(unpacker) => {
                    let progress = unpacker.unpack(&piece, &mut unpacked)?;
                    loader.add(&unpacked)?;
                    progress
                }
            };
            used += progress.consumed;
            if progress.done {
                break;
            }
        }
        if let Some(unpacker) = unpacker {
            loader.join(unpacker)?;
        }
        loader.finish().map(|tree| (tree, used))
    }

    /// Loads a body and splits after the `first` bytes, which must include the root.
    fn load_after(first: usize, body: &[u8]) -> Result<DataTree, DecodeError> {
        let mut pieces = [&body[first..], &body[..first]]
            .map(<[u8]>::to_vec)
            .to_vec();
        load_divided(|| pieces.pop()).map(|(tree, _)| tree)
    }

    #[test]
    fn the_divided_way_gives_the_same_tree() {
        let tree = tree();
        let body = body_of(&tree);
        let mut loader = SnapshotLoader::new();
        assert!(loader.feed(&body).unwrap().done);
        let whole = loader.finish().unwrap();
        let mut prng = Prng::new(3);
        for longest in [1, 7, 50, 900, 20_000] {
            let input = [&body[..], b"what follows"].concat();
            let mut at = 0;
            let (mut loaded, used) = load_divided(|| {
                let length = usize::try_from(prng.between(1, longest)).unwrap();
                let from = at;
                at = input.len().min(from + length);
                Some(input[from..at].to_vec())
            })
            .unwrap();
            assert_eq!(used, body.len(), "{longest}");
            assert_eq!(loaded.digest(), tree.digest(), "{longest}");
            assert_eq!(loaded.data_size, whole.data_size, "{longest}");
            assert_eq!(loaded.node_count(), tree.node_count(), "{longest}");
            assert_eq!(loaded.ephemerals, whole.ephemerals, "{longest}");
            assert_eq!(loaded.ephemerals_count, 40);
            assert_eq!(loaded.ttls, whole.ttls, "{longest}");
            assert_eq!(loaded.ttls.len(), 40);
            let quota = |tree: &DataTree| tree.quota("/p7/c1").unwrap();
            assert_eq!(quota(&loaded).used, quota(&whole).used);
            loaded.last_processed_zxid = tree.last_processed_zxid;
            assert!(body_of(&loaded) == body, "{longest}");
            // The znodes are in the index, and deleting one also updates the ephemeral index.
            for path in ["/p39/c38", "/p39/e", "/p3/c1"] {
                delete(&mut loaded, path);
                assert!(loaded.node(path).is_none());
            }
            assert_eq!(loaded.ephemerals_count, 39);
        }
    }

    #[test]
    fn what_is_unusual_is_refused() {
        let body = body_of(&tree());
        let half = body.len() / 2;
        assert!(load_after(half, &body).is_ok());
        assert!(load_after(half, &body[..body.len() - 1]).is_err(), "the terminator is truncated");
        // The last znode in the body is /p39/e.
        let end = body.len() - 5;
        for (path, is_usual) in [
            ("/p39/new", true),
            ("/p39/e/new", true),
            ("/new", true),
            ("/p39/c38", false),
            ("/p39/e", false),
            ("/p39", false),
            ("/p38/new", false),
            ("/nobody/new", false),
            ("/p39/", false),
            ("/p39//", false),
            ("//new", false),
            ("p39/new", false),
            ("new", false),
            ("", false),
        ] {
            let length = u8::try_from(path.len()).unwrap();
            let data_and_key = [0xff; 4 + 8];
            let record = [&[0, 0, 0, length], path.as_bytes(), &data_and_key, &[0; 60]].concat();
            let body = [&body[..end], &record, &body[end..]].concat();
            assert_eq!(load_after(half, &body).is_ok(), is_usual, "{path}");
        }
        for (what, byte) in [("an oversized path length", 0x7f), ("a negative length", 0xff)] {
            let mut body = body.clone();
            let last = body.windows(6).rposition(|at| at == b"/p39/e").unwrap();
            body[last - 4] = byte;
            assert!(load_after(half, &body).is_err(), "{what}");
        }
    }

    #[test]
    fn znodes_that_only_look_alike_are_two() {
        let mut tree = DataTree::new();
        for path in ["/a", "/b", "/c"] {
            create(&mut tree, path, b"");
        }
        let body = body_of(&tree);
        // The first chunk ends after the root.
        let first = body.windows(10).position(|at| at == b"/zookeeper").unwrap() - 4;
        for alike in [false, true] {
            let mut loader = SnapshotLoader::new();
            assert!(!loader.feed(&body[..first]).unwrap().done);
            let mut unpacker = loader.split().unwrap();
            let mut unpacked = Unpacked::default();
            assert!(unpacker.unpack(&body[first..], &mut unpacked).unwrap().done);
            if alike {
                let count = unpacked.hashes.len();
                unpacked.hashes[count - 1] = unpacked.hashes[count - 2];
            }
            loader.add(&unpacked).unwrap();
            loader.join(unpacker).unwrap();
            assert_eq!(loader.waiting.twins.len(), usize::from(alike));
            let loaded = loader.finish().unwrap();
            assert_eq!(loaded.digest(), tree.digest());
            assert_eq!(loaded.node("/c").is_some(), !alike);
            assert!(loaded.node("/b").is_some());
        }
    }

    #[test]
    fn only_the_middle_of_a_body_is_divided() {
        let body = body_of(&DataTree::new());
        let mut loader = SnapshotLoader::new();
        assert!(loader.split().is_none());
        assert!(!loader.feed(&body[..6]).unwrap().done);
        assert!(loader.split().is_none(), "no root yet");
        assert!(loader.feed(&body[6..]).unwrap().done);
        assert!(loader.split().is_none(), "nothing left");
    }
}
