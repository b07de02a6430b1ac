//! Splits the loading of a large snapshot into two stages that can run in parallel: decoding znodes
//! and building the tree.
//!
//! Servers write each znode once, in depth-first order. In such a file, a znode's payload location,
//! checksums and slot number follow from the bytes alone. [`NodeDecoder`] computes them, and
//! [`SnapshotLoader::insert_decoded`] inserts the results into the slots and the index.
//!
//! Any other file is an error here, and must be read again from the start with
//! [`SnapshotLoader::feed`]; [`super::stream_load`] handles input that cannot be read again. This
//! module starts no threads.

use zkd_proto::jute::{DecodeError, Reader};

use super::acl::AclTable;
use super::arena::{NONE, NameHasher, Node, NodeId, ROOT, put_payload};
use super::loader::{
    LoadPhase, LoadProgress, PartialRecord, RecordError, SnapshotLoader, StoredNode,
};
use super::payload::PayloadStore;
use super::{byte_count, digest};

/// Maximum number of hash collisions between siblings that are kept for comparing names. Among 100
/// million znodes, about 1 million share a hash, and very few of those also share a parent.
const PENDING_HASH_COLLISIONS_MAX: usize = 1 << 16;

/// Decoder of a snapshot's znodes that needs no access to the tree.
#[derive(Debug)]
pub struct NodeDecoder {
    partial: PartialRecord,
    state: DecoderState,
    done: bool,
}

#[derive(Debug)]
struct DecoderState {
    ancestors: AncestorStack,
    /// The slot of the next znode.
    next: NodeId,
    hasher: NameHasher,
    payloads: PayloadStore,
    acls: AclTable,
    /// Bytes to add to the tree's data size at the end.
    data_size_delta: i64,
}

/// Reusable batch of decoded znodes that wait to be inserted into the tree.
#[derive(Debug, Default)]
pub struct DecodedNodes {
    nodes: Vec<Node>,
    hashes: Vec<u32>,
}

impl DecodedNodes {
    pub(super) fn len(&self) -> usize {
        self.nodes.len()
    }

    pub(super) fn clear(&mut self) {
        self.nodes.clear();
        self.hashes.clear();
    }
}

/// Path from the root to the most recently decoded znode.
#[derive(Debug)]
struct AncestorStack {
    path: String,
    /// For each znode on that path, root first: the length of its path in `path`, and its slot.
    path_len_and_slot_by_depth: Vec<(usize, NodeId)>,
}

impl NodeDecoder {
    /// Decodes the next chunk of input, and replaces the contents of `out` with its znodes.
    ///
    /// # Errors
    /// The same as for [`SnapshotLoader::feed`], and also if the znodes are not in depth-first
    /// order.
    pub fn decode(
        &mut self,
        input: &[u8],
        out: &mut DecodedNodes,
    ) -> Result<LoadProgress, DecodeError> {
        out.clear();
        let progress = self.partial.feed(input, self.done, |record| {
            let mut from = Reader::new(record);
            let node = StoredNode::decode(&mut from)?;
            let done = node.is_none();
            if let Some(node) = node {
                let decoded = self.state.decode_node(&node, out);
                decoded.ok_or(RecordError::Invalid(IRREGULAR_ORDER))?;
            }
            Ok((record.len() - from.rest().len(), done))
        })?;
        self.done = progress.done;
        Ok(progress)
    }

    /// Appends one znode to `out`. Returns false if it is out of order; the decoder can then only
    /// be passed to [`SnapshotLoader::rejoin_decoder`].
    pub(super) fn try_append(&mut self, node: &StoredNode<'_>, out: &mut DecodedNodes) -> bool {
        self.state.decode_node(node, out).is_some()
    }
}

const IRREGULAR_ORDER: DecodeError = DecodeError::Invalid {
    what: "an out-of-order or duplicate znode",
};

impl DecoderState {
    fn decode_node(&mut self, node: &StoredNode<'_>, out: &mut DecodedNodes) -> Option<()> {
        let id = self.next;
        let next = id.checked_add(1).filter(|&next| next != NONE)?;
        let (parent, name) = self.ancestors.advance_to(&node.path, id)?;
        self.next = next;
        let crc = digest::node_crc(&node.path, node.data, &node.stat);
        self.data_size_delta += node.path.len() as i64 + byte_count(node.data);
        let payload = put_payload(&mut self.payloads, id, name, node.data);
        let acl = self.acls.acquire_key(node.acl_key);
        let is_null = node.data.is_none();
        let decoded = Node::new(parent, is_null, payload, &node.stat, acl, crc);
        out.nodes.push(decoded);
        out.hashes.push(self.hasher.hash(parent, name));
        Some(())
    }
}

impl AncestorStack {
    /// Advances to the next znode of the file. Returns its parent's slot and its name, or `None` if
    /// it is out of order.
    fn advance_to<'a>(&mut self, path: &'a str, id: NodeId) -> Option<(NodeId, &'a str)> {
        let slash = path.bytes().rposition(|byte| byte == b'/')?;
        while self.path_len_and_slot_by_depth.last()?.0 > slash {
            self.path_len_and_slot_by_depth.pop();
        }
        let (end, parent) = *self.path_len_and_slot_by_depth.last()?;
        let name = &path[slash + 1..];
        if end != slash || self.path[..end] != path[..end] || name.is_empty() {
            return None;
        }
        self.path.truncate(end);
        self.path.push_str(&path[end..]);
        self.path_len_and_slot_by_depth.push((path.len(), id));
        Some((parent, name))
    }
}

impl SnapshotLoader {
    /// Splits off a decoder for the rest of the body. Pass its output to [`Self::insert_decoded`],
    /// and finish with [`Self::rejoin_decoder`]. Returns `None` before the root has been read and
    /// after the end of the body.
    pub fn split_off_decoder(&mut self) -> Option<NodeDecoder> {
        let tree = self
            .tree
            .as_mut()
            .filter(|_| self.phase == LoadPhase::Nodes)?;

        let next = tree.arena.next_slot();
        let mut chain = Vec::new();
        let mut at = next.checked_sub(1)?;
        while at != ROOT {
            chain.push(at);
            at = tree.arena.parent(at);
        }

        let mut ancestors = AncestorStack {
            path: String::new(),
            path_len_and_slot_by_depth: vec![(0, ROOT)],
        };
        for &id in chain.iter().rev() {
            ancestors.path.push('/');
            ancestors.path.push_str(tree.arena.name(id));
            ancestors
                .path_len_and_slot_by_depth
                .push((ancestors.path.len(), id));
        }

        Some(NodeDecoder {
            partial: std::mem::take(&mut self.partial),
            state: DecoderState {
                ancestors,
                next,
                hasher: tree.arena.name_hasher(),
                payloads: std::mem::take(tree.arena.payloads_mut()),
                acls: std::mem::replace(&mut tree.acls, AclTable::new()),
                data_size_delta: 0,
            },
            done: false,
        })
    }

    /// Inserts a batch of decoded znodes. Batches must be added in file order.
    ///
    /// # Errors
    /// If too many znodes may be duplicates. The batch is inserted nevertheless.
    pub fn insert_decoded(&mut self, decoded: &DecodedNodes) -> Result<(), DecodeError> {
        let tree = self.tree.as_mut().ok_or(IRREGULAR_ORDER)?;
        let first = tree.arena.next_slot();
        for node in &decoded.nodes {
            tree.digest = tree.digest.wrapping_add(node.digest());
            let id = tree.arena.append_unindexed(*node);
            tree.index_by_owner(id, node.ephemeral_owner());
        }
        let pending = &mut self.pending_index;
        tree.arena.queue_for_index(first, &decoded.hashes, pending);
        if pending.collisions.len() > PENDING_HASH_COLLISIONS_MAX {
            return Err(IRREGULAR_ORDER);
        }
        Ok(())
    }

    /// Takes back the decoder that [`Self::split_off_decoder`] returned, after all its output has
    /// been added.
    ///
    /// # Errors
    /// If a path appears twice in the file. The tree then has a znode for each record.
    pub fn rejoin_decoder(&mut self, decoder: NodeDecoder) -> Result<(), DecodeError> {
        let tree = self.tree.as_mut().ok_or(IRREGULAR_ORDER)?;
        let DecoderState {
            next,
            payloads,
            acls,
            data_size_delta: data_size,
            ..
        } = decoder.state;

        *tree.arena.payloads_mut() = payloads;
        tree.acls = acls;
        tree.data_size += data_size;

        tree.arena.flush_index(&mut self.pending_index);
        let has_same_name = |&(left, right)| tree.arena.name(left) == tree.arena.name(right);
        if tree.arena.next_slot() != next || self.pending_index.collisions.iter().any(has_same_name)
        {
            return Err(IRREGULAR_ORDER);
        }

        self.partial = decoder.partial;
        if decoder.done {
            self.phase = LoadPhase::Done;
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use zkd_proto::prng::Prng;
    use zkd_proto::record::data::{Acl, perms};
    use zkd_proto::record::opcode::OpCode;
    use zkd_proto::record::txn::{CreateSessionTxn, CreateTtlTxn, CreateTxn, Txn};

    use super::super::tests::{apply, create, delete};
    use super::super::{DataTree, SnapshotCursor};
    use super::*;

    fn body_of(tree: &DataTree) -> Vec<u8> {
        let mut body = Vec::new();
        assert!(SnapshotCursor::new().next_chunk(tree, &mut body, usize::MAX));
        body
    }

    /// Returns a tree with every feature: long, short and null data, deep paths, ACLs, ephemerals,
    /// TTL znodes and a quota.
    fn sample_tree() -> DataTree {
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
    fn load_split(
        mut next_chunk: impl FnMut() -> Option<Vec<u8>>,
    ) -> Result<(DataTree, usize), DecodeError> {
        let mut loader = SnapshotLoader::new();
        let mut decoded = DecodedNodes::default();
        let mut used = 0;
        let mut decoder = None;
        while let Some(chunk) = next_chunk() {
            if decoder.is_none() {
                decoder = loader.split_off_decoder();
            }
            let progress = match &mut decoder {
                None => loader.feed(&chunk)?,
                Some(decoder) => {
                    let progress = decoder.decode(&chunk, &mut decoded)?;
                    loader.insert_decoded(&decoded)?;
                    progress
                }
            };
            used += progress.consumed;
            if progress.done {
                break;
            }
        }
        if let Some(decoder) = decoder {
            loader.rejoin_decoder(decoder)?;
        }
        loader.finish().map(|tree| (tree, used))
    }

    /// Loads a body and splits after the `first` bytes, which must include the root.
    fn load_after(first: usize, body: &[u8]) -> Result<DataTree, DecodeError> {
        let mut chunks = [&body[first..], &body[..first]]
            .map(<[u8]>::to_vec)
            .to_vec();
        load_split(|| chunks.pop()).map(|(tree, _)| tree)
    }

    #[test]
    fn split_load_gives_the_same_tree() {
        let tree = sample_tree();
        let body = body_of(&tree);
        let mut loader = SnapshotLoader::new();
        assert!(loader.feed(&body).unwrap().done);
        let sequential = loader.finish().unwrap();
        let mut prng = Prng::new(3);
        for longest in [1, 7, 50, 900, 20_000] {
            let input = [&body[..], b"what follows"].concat();
            let mut at = 0;
            let (mut loaded, used) = load_split(|| {
                let length = usize::try_from(prng.between(1, longest)).unwrap();
                let from = at;
                at = input.len().min(from + length);
                Some(input[from..at].to_vec())
            })
            .unwrap();
            assert_eq!(used, body.len(), "{longest}");
            assert_eq!(loaded.digest(), tree.digest(), "{longest}");
            assert_eq!(loaded.data_size, sequential.data_size, "{longest}");
            assert_eq!(loaded.node_count(), tree.node_count(), "{longest}");
            assert_eq!(loaded.ephemerals, sequential.ephemerals, "{longest}");
            assert_eq!(loaded.ephemerals_count, 40);
            assert_eq!(loaded.ttls, sequential.ttls, "{longest}");
            assert_eq!(loaded.ttls.len(), 40);
            let quota = |tree: &DataTree| tree.quota("/p7/c1").unwrap();
            assert_eq!(quota(&loaded).used, quota(&sequential).used);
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
    fn out_of_order_and_duplicate_znodes_are_rejected() {
        let body = body_of(&sample_tree());
        let half = body.len() / 2;
        assert!(load_after(half, &body).is_ok());
        assert!(
            load_after(half, &body[..body.len() - 1]).is_err(),
            "the terminator is truncated"
        );
        // The last znode in the body is /p39/e.
        let end = body.len() - 5;
        for (path, is_accepted) in [
            ("/p39/new", true),
            ("/p39/e/new", true),
            ("/new", true),
            ("/p39/c38", false),
            ("/p39/e", false),
            ("/p39", false),
            ("/p38/new", false),
            ("/missing/new", false),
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
            assert_eq!(load_after(half, &body).is_ok(), is_accepted, "{path}");
        }
        for (what, byte) in [
            ("an oversized path length", 0x7f),
            ("a negative length", 0xff),
        ] {
            let mut body = body.clone();
            let last = body.windows(6).rposition(|at| at == b"/p39/e").unwrap();
            body[last - 4] = byte;
            assert!(load_after(half, &body).is_err(), "{what}");
        }
    }

    #[test]
    fn hash_collision_is_not_a_duplicate() {
        let mut tree = DataTree::new();
        for path in ["/a", "/b", "/c"] {
            create(&mut tree, path, b"");
        }
        let body = body_of(&tree);
        // The first chunk ends after the root.
        let first = body.windows(10).position(|at| at == b"/zookeeper").unwrap() - 4;
        for collides in [false, true] {
            let mut loader = SnapshotLoader::new();
            assert!(!loader.feed(&body[..first]).unwrap().done);
            let mut decoder = loader.split_off_decoder().unwrap();
            let mut decoded = DecodedNodes::default();
            assert!(decoder.decode(&body[first..], &mut decoded).unwrap().done);
            if collides {
                let count = decoded.hashes.len();
                decoded.hashes[count - 1] = decoded.hashes[count - 2];
            }
            loader.insert_decoded(&decoded).unwrap();
            loader.rejoin_decoder(decoder).unwrap();
            assert_eq!(loader.pending_index.collisions.len(), usize::from(collides));
            let loaded = loader.finish().unwrap();
            assert_eq!(loaded.digest(), tree.digest());
            assert_eq!(loaded.node("/c").is_some(), !collides);
            assert!(loaded.node("/b").is_some());
        }
    }

    #[test]
    fn split_works_only_between_root_and_end() {
        let body = body_of(&DataTree::new());
        let mut loader = SnapshotLoader::new();
        assert!(loader.split_off_decoder().is_none());
        assert!(!loader.feed(&body[..6]).unwrap().done);
        assert!(loader.split_off_decoder().is_none(), "no root yet");
        assert!(loader.feed(&body[6..]).unwrap().done);
        assert!(loader.split_off_decoder().is_none(), "nothing left");
    }
}
