//! Loads znodes into the CPU cache before they are needed.
//!
//! A lookup in a large tree misses the cache in the index, the znode and its payload, and each
//! access needs the result of the one before. Taking each step for many paths in one short loop
//! lets the CPU wait for their misses at the same time.

use std::hint::black_box;

use super::{Arena, NodeId, ROOT, hash_of, shard, widen_hash};

/// Number of znodes up to which a tree mostly stays in the CPU cache.
const CACHED_NODES_MAX: usize = 20_000;

/// A lookup that has reached the znode `id`.
struct PartialLookup<'a> {
    id: NodeId,
    /// The rest of the path, without its leading slash.
    rest: &'a [u8],
    /// Index hash of the next znode on the path.
    hash: u32,
}

impl Arena {
    /// Reads the memory that lookups or creates of `paths` will need. The paths may be invalid.
    /// Those below `known_path` are looked up from its znode, `known_id`.
    pub(in crate::tree) fn prefetch<'a>(
        &self,
        paths: impl Iterator<Item = &'a [u8]>,
        known_path: &str,
        known_id: NodeId,
    ) {
        if self.live <= CACHED_NODES_MAX {
            return;
        }

        let start = |path: &'a [u8]| {
            let (id, rest) = match path.strip_prefix(known_path.as_bytes()) {
                Some([b'/', rest @ ..]) => (known_id, rest),
                _ => (ROOT, path.get(1..).unwrap_or_default()),
            };
            PartialLookup { id, rest, hash: 0 }
        };
        let mut lookups = Vec::from_iter(paths.map(start));
        let mut missing_hashes = Vec::with_capacity(lookups.len());

        while !lookups.is_empty() {
            for lookup in &mut lookups {
                let mut parts = lookup.rest.splitn(2, |&byte| byte == b'/');
                lookup.hash = hash_of(&self.hash, lookup.id, parts.next().unwrap_or_default());
                lookup.rest = parts.next().unwrap_or_default();
            }

            // Names are not compared, because a collision only loads the wrong znode.
            lookups.retain_mut(|PartialLookup { id, hash, .. }| {
                let found = self.shards[shard(*hash)].find(widen_hash(*hash), |e| e.hash == *hash);
                match found {
                    Some(entry) => *id = entry.id,
                    None => missing_hashes.push(*hash),
                }
                found.is_some()
            });

            for lookup in &lookups {
                black_box(*self.get(lookup.id));
            }
            for lookup in &lookups {
                let payload = self.payloads.get(self.get(lookup.id).payload);
                black_box((payload.first().copied(), payload.last().copied()));
            }

            lookups.retain(|lookup| !lookup.rest.is_empty());
        }

        for hash in missing_hashes {
            self.prefetch_free_bucket(hash);
        }
    }

    /// Reads an index entry that probably shares a cache line with the bucket that a new entry with
    /// `hash` will fill. A failed lookup reads only the table's control bytes.
    ///
    /// hashbrown takes the first free bucket from the one that the low bits of the hash select. If
    /// that changes, this function merely has no benefit.
    fn prefetch_free_bucket(&self, hash: u32) {
        let shard = &self.shards[shard(hash)];
        let first = widen_hash(hash) as usize & (shard.num_buckets() - 1);
        let neighbor = (first..first + 4).find_map(|bucket| shard.get_bucket(bucket));
        black_box(neighbor.copied());
    }
}

#[cfg(test)]
mod tests {
    use zkd_proto::record::data::StatPersisted;

    use super::*;

    #[test]
    fn any_bytes_are_accepted_as_a_path() {
        let stat = StatPersisted::default();
        let mut arena = Arena::new(&stat, None, 0);
        for number in 0..=CACHED_NODES_MAX {
            arena.insert(ROOT, &number.to_string(), None, &stat, 0);
        }
        let mut paths = [&b""[..], b"/", b"//", b"/7", b"/7/", b"/7/8/9", b"\xff\xff"].into_iter();
        arena.prefetch(&mut paths, "/7", arena.lookup("/7").unwrap());
        assert_eq!(paths.len(), 0);
    }
}
