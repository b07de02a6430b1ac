//! Table of watched paths: numbered slots and a sharded hash index.
//!
//! To bound the duration of each call, at most one shard is rehashed at a time. Rehashing reads no
//! path, because each index entry caches its hash.

use std::hash::BuildHasher;

use hashbrown::{DefaultHashBuilder, HashTable};

use super::watchers::Watchers;

/// Number of index shards. Each grows separately, so that no single watch rehashes the whole index.
const SHARDS: usize = 64;
/// Maximum number of free slots that are trimmed from the end when a path is removed.
const SLOTS_TRIMMED_PER_REMOVAL: usize = 4;

/// Slot number of a watched path.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct PathSlot(u32);

#[derive(Debug, Default)]
struct PathEntry {
    path: Box<str>,
    watchers: Watchers,
}

/// Index entry of a path, with its cached hash.
#[derive(Clone, Copy, Debug)]
struct IndexEntry {
    hash: u32,
    slot: u32,
}

/// Table of all watched paths and their watchers.
#[derive(Debug, Default)]
pub(super) struct PathTable {
    entries: Vec<PathEntry>,
    /// Free slots. Some may since have been trimmed from `entries`; the list is emptied before
    /// `entries` grows again.
    free: Vec<u32>,
    /// The shards, created with the first watch because most servers in tests never have one.
    index: Vec<HashTable<IndexEntry>>,
    hasher: DefaultHashBuilder,
}

impl PathTable {
    /// Returns the slot of `path`, if it is watched.
    pub(super) fn find(&self, path: &str) -> Option<PathSlot> {
        self.find_hashed(path, self.hash(path))
    }

    fn find_hashed(&self, path: &str, hash: u32) -> Option<PathSlot> {
        let found = self
            .index
            .get(shard(hash))?
            .find(widen_hash(hash), |indexed| {
                self.entry_matches(indexed, hash, path)
            });
        found.map(|indexed| PathSlot(indexed.slot))
    }

    /// Returns the slot of `path`, adding the path if necessary.
    pub(super) fn find_or_insert(&mut self, path: &str) -> PathSlot {
        let hash = self.hash(path);
        if let Some(slot) = self.find_hashed(path, hash) {
            return slot;
        }
        if self.index.is_empty() {
            self.index.resize_with(SHARDS, HashTable::new);
        }
        let entry = PathEntry {
            path: path.into(),
            watchers: Watchers::Empty,
        };
        let slot = self.allocate_slot(entry);
        let indexed = IndexEntry { hash, slot };
        self.index[shard(hash)]
            .insert_unique(widen_hash(hash), indexed, |other| widen_hash(other.hash));
        PathSlot(slot)
    }

    fn allocate_slot(&mut self, entry: PathEntry) -> u32 {
        while let Some(slot) = self.free.pop() {
            if let Some(free) = self.entries.get_mut(slot as usize) {
                *free = entry;
                return slot;
            }
        }
        self.entries.push(entry);
        u32::try_from(self.entries.len() - 1).expect("memory runs out before there are 2^32 paths")
    }

    /// Frees the slot of a path that has no more watchers.
    pub(super) fn remove(&mut self, slot: PathSlot) {
        let PathSlot(slot) = slot;
        let entry = std::mem::take(&mut self.entries[slot as usize]);
        let hash = self.hash(&entry.path);
        let shard = &mut self.index[shard(hash)];
        if let Ok(found) = shard.find_entry(widen_hash(hash), |indexed| indexed.slot == slot) {
            found.remove();
        }
        if shard.len() < shard.capacity() / 16 {
            shard.shrink_to(0, |other| widen_hash(other.hash));
        }
        self.free.push(slot);
        for _ in 0..SLOTS_TRIMMED_PER_REMOVAL {
            self.entries.pop_if(|last| last.watchers.is_empty());
        }
        if self.entries.is_empty() {
            (self.entries, self.free) = Default::default();
        }
    }

    /// Returns the memory in bytes of a path, including its slot and its index entry.
    pub(super) fn memory_bytes(&self, slot: PathSlot) -> usize {
        self.entries[slot.0 as usize].path.len()
            + size_of::<PathEntry>()
            + 2 * size_of::<IndexEntry>()
    }

    pub(super) fn path(&self, slot: PathSlot) -> &str {
        &self.entries[slot.0 as usize].path
    }

    pub(super) fn watchers(&self, slot: PathSlot) -> &Watchers {
        &self.entries[slot.0 as usize].watchers
    }

    pub(super) fn watchers_mut(&mut self, slot: PathSlot) -> &mut Watchers {
        &mut self.entries[slot.0 as usize].watchers
    }

    /// Returns the paths and their watchers in the `count` slots that start at `at`.
    pub(super) fn page(&self, at: usize, count: usize) -> impl Iterator<Item = (&str, &Watchers)> {
        let part = self.entries.iter().skip(at).take(count);
        let occupied = part.filter(|entry| !entry.watchers.is_empty());
        occupied.map(|entry| (&*entry.path, &entry.watchers))
    }

    /// Returns the number of slots, including free ones.
    pub(super) fn slot_count(&self) -> usize {
        self.entries.len()
    }

    fn entry_matches(&self, indexed: &IndexEntry, hash: u32, path: &str) -> bool {
        indexed.hash == hash && *self.entries[indexed.slot as usize].path == *path
    }

    #[expect(
        clippy::cast_possible_truncation,
        reason = "32 bits of the hash are enough"
    )]
    fn hash(&self, path: &str) -> u32 {
        self.hasher.hash_one(path) as u32
    }
}

fn shard(hash: u32) -> usize {
    hash as usize % SHARDS
}

/// Spreads a cached 32-bit hash over the 64 bits that the hash table uses. The 6 bits that select
/// the shard are equal within it, so they are rotated to the top.
fn widen_hash(hash: u32) -> u64 {
    u64::from(hash.rotate_right(6)).wrapping_mul(0x9e37_79b9_7f4a_7c15)
}
