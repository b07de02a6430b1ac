//! A hash map from paths to values that never rehashes all its entries at once.
//!
//! A bulk import has hundreds of thousands of outstanding changes. On a server with a CPU limit,
//! growing a single table of that size takes longer than `leaderTimeoutMs`.

use std::hash::BuildHasher;
use std::sync::Arc;

use hashbrown::hash_table::Entry;
use hashbrown::{DefaultHashBuilder, HashTable};

const SHARDS: usize = 64;

type Shard<V> = HashTable<(Arc<str>, V)>;

/// Map from paths to values, divided into shards that grow separately.
#[derive(Debug)]
pub(super) struct PathMap<V> {
    shards: Box<[Shard<V>; SHARDS]>,
    hasher: DefaultHashBuilder,
}

impl<V> Default for PathMap<V> {
    fn default() -> Self {
        Self {
            shards: Box::new(std::array::from_fn(|_| HashTable::new())),
            hasher: DefaultHashBuilder::default(),
        }
    }
}

/// Selects a shard by the middle of `hash`, because each table uses the lowest and highest bits.
fn shard_of(hash: u64) -> usize {
    usize::from(hash.to_le_bytes()[4]) % SHARDS
}

impl<V> PathMap<V> {
    #[inline]
    pub(super) fn get(&self, path: &str) -> Option<&V> {
        let hash = self.hasher.hash_one(path);
        let (_, value) = self.shards[shard_of(hash)].find(hash, |(key, _)| **key == *path)?;
        Some(value)
    }

    /// Sets the value of `path`. Returns the map's copy of the path, and the previous value.
    #[inline]
    pub(super) fn insert(&mut self, path: &str, value: V) -> (Arc<str>, Option<V>) {
        let hash = self.hasher.hash_one(path);
        let rehash = |(key, _): &(Arc<str>, V)| self.hasher.hash_one(&**key);
        match self.shards[shard_of(hash)].entry(hash, |(key, _)| **key == *path, rehash) {
            Entry::Occupied(entry) => {
                let (key, old) = entry.into_mut();
                (Arc::clone(key), Some(std::mem::replace(old, value)))
            }
            Entry::Vacant(entry) => {
                let key = Arc::<str>::from(path);
                entry.insert((Arc::clone(&key), value));
                (key, None)
            }
        }
    }

    #[inline]
    pub(super) fn remove_if(&mut self, path: &str, is_obsolete: impl FnOnce(&V) -> bool) {
        let hash = self.hasher.hash_one(path);
        if let Ok(entry) = self.shards[shard_of(hash)].find_entry(hash, |(key, _)| **key == *path)
            && is_obsolete(&entry.get().1)
        {
            entry.remove();
        }
    }

    #[cfg(test)]
    pub(super) fn is_empty(&self) -> bool {
        self.shards.iter().all(HashTable::is_empty)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn sequential_siblings_spread_over_the_shards_and_survive_their_growth() {
        const COUNT: usize = 10_000;
        let path = |number| format!("/import/n-{number:010}");
        let mut map = PathMap::default();
        for number in 0..COUNT {
            assert_eq!(map.insert(&path(number), 0).1, None);
        }
        assert!(map.shards.iter().all(|shard| shard.len() < COUNT / 4));
        for number in 0..COUNT {
            assert_eq!(map.insert(&path(number), number).1, Some(0));
            map.remove_if(&path(number), |value| value % 2 == 0);
            assert_eq!(map.get(&path(number)), (number % 2 == 1).then_some(&number));
        }
    }
}
