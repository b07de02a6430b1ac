//! The paths that are watched: slots with small numbers, and an index over their names.
//!
//! Law kept here: no call moves more than a part of the index, and a part that grows touches no path for it: the hash
//! stands beside the slot's number.

use std::hash::BuildHasher;

use hashbrown::{DefaultHashBuilder, HashTable};

use super::watchers::Watchers;

/// Parts of the index; each grows alone, so that no single watch pays for rehashing everything.
const SHARDS: usize = 64;
/// Free slots that are cut off the end with each path that is forgotten.
const TRIMMED: usize = 4;

/// The number of a path that is watched.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Slot(u32);

#[derive(Debug, Default)]
struct Entry {
    path: Box<str>,
    watchers: Watchers,
}

/// A path in the index.
#[derive(Clone, Copy, Debug)]
struct Indexed {
    hash: u32,
    slot: u32,
}

/// Every path that is watched.
#[derive(Debug, Default)]
pub(super) struct Paths {
    entries: Vec<Entry>,
    /// Entries without a path. Some of them may have been cut off the end meanwhile; all are used up before a new entry
    /// is made there.
    free: Vec<u32>,
    /// Made with the first watch: most servers of a test never have one.
    index: Vec<HashTable<Indexed>>,
    hasher: DefaultHashBuilder,
}

impl Paths {
    /// The slot of a path that somebody watches.
    pub(super) fn find(&self, path: &str) -> Option<Slot> {
        if self.index.is_empty() {
            return None;
        }
        let hash = self.hash(path);
        let found =
            self.index[shard(hash)].find(spread(hash), |indexed| self.is(indexed, hash, path));
        found.map(|indexed| Slot(indexed.slot))
    }

    /// The slot of a path that is about to be watched.
    pub(super) fn enter(&mut self, path: &str) -> Slot {
        if let Some(slot) = self.find(path) {
            return slot;
        }
        if self.index.is_empty() {
            self.index.resize_with(SHARDS, HashTable::new);
        }
        let entry = Entry {
            path: path.into(),
            watchers: Watchers::Nobody,
        };
        let slot = self.place(entry);
        let hash = self.hash(path);
        let indexed = Indexed { hash, slot };
        self.index[shard(hash)].insert_unique(spread(hash), indexed, |there| spread(there.hash));
        Slot(slot)
    }

    fn place(&mut self, entry: Entry) -> u32 {
        while let Some(slot) = self.free.pop() {
            if let Some(free) = self.entries.get_mut(slot as usize) {
                *free = entry;
                return slot;
            }
        }
        self.entries.push(entry);
        u32::try_from(self.entries.len() - 1).expect("memory ends before 2^32 paths")
    }

    /// Frees the slot of a path that nobody watches any more.
    pub(super) fn forget(&mut self, slot: Slot) {
        let Slot(slot) = slot;
        let entry = std::mem::take(&mut self.entries[slot as usize]);
        let hash = self.hash(&entry.path);
        let shard = &mut self.index[shard(hash)];
        if let Ok(found) = shard.find_entry(spread(hash), |indexed| indexed.slot == slot) {
            found.remove();
        }
        if shard.len() < shard.capacity() / 16 {
            shard.shrink_to(0, |there| spread(there.hash));
        }
        self.free.push(slot);
        for _ in 0..TRIMMED {
            self.entries.pop_if(|last| last.watchers.is_empty());
        }
        if self.entries.is_empty() {
            (self.entries, self.free) = Default::default();
        }
    }

    /// What a path takes, with its slot and its place in the index.
    pub(super) fn bytes(&self, slot: Slot) -> usize {
        self.entries[slot.0 as usize].path.len() + size_of::<Entry>() + 2 * size_of::<Indexed>()
    }

    pub(super) fn watchers(&self, slot: Slot) -> &Watchers {
        &self.entries[slot.0 as usize].watchers
    }

    pub(super) fn watchers_mut(&mut self, slot: Slot) -> &mut Watchers {
        &mut self.entries[slot.0 as usize].watchers
    }

    /// The paths in so many slots from number `at` on, with their watchers.
    pub(super) fn part(&self, at: usize, count: usize) -> impl Iterator<Item = (&str, &Watchers)> {
        let part = self.entries.iter().skip(at).take(count);
        let taken = part.filter(|entry| !entry.watchers.is_empty());
        taken.map(|entry| (&*entry.path, &entry.watchers))
    }

    /// The number behind the last slot.
    pub(super) fn end(&self) -> usize {
        self.entries.len()
    }

    fn is(&self, indexed: &Indexed, hash: u32, path: &str) -> bool {
        indexed.hash == hash && *self.entries[indexed.slot as usize].path == *path
    }

    #[expect(
        clippy::cast_possible_truncation,
        reason = "half of a hash is one, too"
    )]
    fn hash(&self, path: &str) -> u32 {
        self.hasher.hash_one(path) as u32
    }
}

fn shard(hash: u32) -> usize {
    hash as usize % SHARDS
}

/// A hash of 64 bits, as the index wants it, from the 32 that are kept. Those that choose the part are the same for all
/// of it, and come last.
fn spread(hash: u32) -> u64 {
    u64::from(hash.rotate_right(6)).wrapping_mul(0x9e37_79b9_7f4a_7c15)
}
