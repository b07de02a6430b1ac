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
    /// Reads the memory that lookups of `paths` will need. The paths may be invalid.
    pub(in crate::tree) fn prefetch<'a>(&self, paths: impl Iterator<Item = &'a [u8]>) {
        if self.live <= CACHED_NODES_MAX {
            return;
        }

        let start = |path: &'a [u8]| PartialLookup {
            id: ROOT,
            rest: path.get(1..).unwrap_or_default(),
            hash: 0,
        };
        let mut lookups = Vec::from_iter(paths.map(start));

        while !lookups.is_empty() {
            for lookup in &mut lookups {
                let mut parts = lookup.rest.splitn(2, |&byte| byte == b'/');
                lookup.hash = hash_of(&self.hash, lookup.id, parts.next().unwrap_or_default());
                lookup.rest = parts.next().unwrap_or_default();
            }

            // Names are not compared, because a collision only loads the wrong znode.
            lookups.retain_mut(|PartialLookup { id, hash, .. }| {
                let found = self.shards[shard(*hash)].find(widen_hash(*hash), |e| e.hash == *hash);
                found.inspect(|entry| *id = entry.id).is_some()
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
        arena.prefetch(&mut paths);
        assert_eq!(paths.len(), 0);
    }
}
