//! Loads the body of a snapshot that can be read only once, such as a SNAP.
//!
//! It runs both stages of [`super::parallel_load`] on one thread, because indexing znodes in
//! batches avoids most cache misses. It accepts the same input as [`SnapshotLoader::feed`], and
//! builds the same tree: from the first znode that is not in depth-first order, it continues
//! without batches.

use zkd_proto::jute::{DecodeError, Reader};

use super::loader::{LoadPhase, PartialRecord, RecordError, StoredNode};
use super::{DataTree, DecodedNodes, LoadProgress, NodeDecoder, SnapshotCursor, SnapshotLoader};

/// Number of znodes that are decoded before they are inserted. They should fit into the CPU cache.
const BATCH_NODES: usize = 256;

/// Builds a tree from a snapshot body that arrives in chunks of any size.
#[derive(Debug, Default)]
pub struct StreamLoader {
    loader: SnapshotLoader,
    partial: PartialRecord,
    /// Present from the root until the first record that the decoder does not accept.
    decoder: Option<NodeDecoder>,
    batch: DecodedNodes,
}

impl StreamLoader {
    /// Parses the next chunk of input.
    ///
    /// # Errors
    /// The same as for [`SnapshotLoader::feed`].
    pub fn feed(&mut self, input: &[u8]) -> Result<LoadProgress, DecodeError> {
        let mut partial = std::mem::take(&mut self.partial);
        let progress = partial.feed(input, self.loader.phase == LoadPhase::Done, |record| {
            let used = self.read_record(record)?;
            Ok((used, self.loader.phase == LoadPhase::Done))
        });
        self.partial = partial;
        progress
    }

    /// Returns the tree, as [`SnapshotLoader::finish`] does.
    ///
    /// # Errors
    /// If the body is not complete.
    pub fn finish(self) -> Result<DataTree, DecodeError> {
        self.loader.finish()
    }

    /// Parses one record from the front of `input` and returns its length.
    fn read_record(&mut self, input: &[u8]) -> Result<usize, RecordError> {
        if let Some(decoder) = &mut self.decoder {
            let mut from = Reader::new(input);
            let node = StoredNode::decode(&mut from)?;
            if node.is_some_and(|node| decoder.try_append(&node, &mut self.batch)) {
                if self.batch.len() == BATCH_NODES && self.insert_batch().is_err() {
                    self.stop_batching()?;
                }
                return Ok(input.len() - from.rest().len());
            }
            // The record is the terminator, or is out of order.
            self.stop_batching()?;
        }

        let had_root = self.loader.tree.is_some();
        let used = self.loader.read_record(input)?;
        if !had_root {
            self.decoder = self.loader.split_off_decoder();
        }
        Ok(used)
    }

    /// Inserts the decoded znodes. Then fails if too many znodes may be duplicates.
    fn insert_batch(&mut self) -> Result<(), DecodeError> {
        let inserted = self.loader.insert_decoded(&self.batch);
        self.batch.clear();
        inserted
    }

    /// Completes the tree of the records so far, so that the loader can continue alone.
    fn stop_batching(&mut self) -> Result<(), DecodeError> {
        // Rejoining checks every possible duplicate.
        let _too_many_collisions = self.insert_batch();
        let rejoined = self
            .decoder
            .take()
            .map(|decoder| self.loader.rejoin_decoder(decoder));
        if let (Some(Err(_duplicate)), Some(tree)) = (rejoined, &mut self.loader.tree) {
            *tree = merge_duplicates(tree)?;
        }
        Ok(())
    }
}

/// Returns a copy of a tree in which siblings have the same name, by loading its znodes again one
/// by one. No server sends a znode twice, so the time and memory for this do not matter.
#[cold]
fn merge_duplicates(tree: &DataTree) -> Result<DataTree, DecodeError> {
    let mut cursor = SnapshotCursor::new();
    let mut loader = SnapshotLoader::new();
    let mut chunk = Vec::new();
    loop {
        chunk.clear();
        cursor.next_byte_limited_chunk(tree, &mut chunk, usize::MAX);
        if loader.feed(&chunk)?.done {
            // `finish` would drop the ACLs that only later znodes use.
            let copy = loader.into_partial_tree();
            return Ok(copy.expect("a complete body has a root"));
        }
    }
}

#[cfg(test)]
mod tests {
    use zkd_proto::ids::Zxid;
    use zkd_proto::jute::{Record, Writer};
    use zkd_proto::prng::Prng;
    use zkd_proto::record::data::{Acl, StatPersisted};

    use super::*;

    /// Returns paths in depth-first order, of which up to 2 are then moved or repeated.
    fn random_paths(prng: &mut Prng) -> Vec<String> {
        let mut paths = vec![String::new(), "/zookeeper".into(), "/zookeeper/a".into()];
        for parent in 0..prng.below(8) {
            paths.push(format!("/{parent}"));
            let children = *prng.pick(&[0, 1, 3, BATCH_NODES]);
            paths.extend((0..children).map(|child| format!("/{parent}/{child}")));
        }
        for _ in 0..prng.below(3) {
            let from = prng.between(1, paths.len() as u64 - 1) as usize;
            let path = if prng.one_in(2) {
                paths.remove(from)
            } else {
                paths[from].clone()
            };
            let to = *prng.pick(&[from + 1, paths.len() / 2 + 1, paths.len()]);
            paths.insert(to.min(paths.len()), path);
        }
        paths
    }

    fn body_with(paths: &[String], prng: &mut Prng) -> Vec<u8> {
        let mut body = Vec::new();
        let mut out = Writer::new(&mut body);
        out.int(1);
        out.long(7);
        out.int(4000);
        out.int(3);
        for key in 1..=3 {
            out.long(key.into());
            out.vector(Some(&[Acl::world(key)]));
        }
        for path in paths {
            out.string(path);
            out.buffer(*prng.pick(&[None, Some(&b""[..]), Some(b"data")]));
            // Key 4 is not defined.
            out.long(*prng.pick(&[-1, -1, 1, 2, 3, 4]));
            let stat = StatPersisted {
                czxid: Zxid(prng.below(100) as i64),
                ephemeral_owner: *prng.pick(&[0, 7]),
                ..StatPersisted::default()
            };
            stat.encode(&mut out);
        }
        out.string("/");
        body
    }

    fn describe(tree: DataTree) -> (Vec<u8>, i64, i64, usize, Vec<String>) {
        let mut body = Vec::new();
        assert!(SnapshotCursor::new().next_chunk(&tree, &mut body, usize::MAX));
        let indexed = tree.znodes().map(|(path, _)| path).collect();
        (
            body,
            tree.digest,
            tree.data_size,
            tree.ephemerals_count,
            indexed,
        )
    }

    fn assert_same_as_without_batches(input: &[u8], chunk_len: usize) {
        let mut plain = SnapshotLoader::new();
        let mut batched = StreamLoader::default();
        for chunk in input.chunks(chunk_len) {
            let expected = plain.feed(chunk);
            assert_eq!(batched.feed(chunk), expected);
            if expected.is_err() {
                return;
            }
        }
        let expected = plain.finish().ok().map(describe);
        assert!(batched.finish().ok().map(describe) == expected);
    }

    #[test]
    fn any_body_loads_as_it_does_without_batches() {
        for seed in 0..300 {
            let mut prng = Prng::new(seed);
            let mut input = body_with(&random_paths(&mut prng), &mut prng);
            if prng.one_in(4) {
                let at = prng.below(input.len() as u64) as usize;
                input[at] = *prng.pick(&[0, 1, b'/', b'1', 0xff]);
            }
            input.extend(b"what follows");
            assert_same_as_without_batches(&input, *prng.pick(&[7, 100, 5000, usize::MAX]));
        }
    }

    #[test]
    fn more_duplicates_than_are_kept_for_comparison_are_merged() {
        let names = (0..180_000).map(|number| format!("/{}", number % 1000));
        let paths = Vec::from_iter([String::new()].into_iter().chain(names));
        assert_same_as_without_batches(&body_with(&paths, &mut Prng::new(1)), 5000);
    }
}
