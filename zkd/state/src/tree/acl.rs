//! Deduplicated, reference-counted ACLs of a tree. Counterpart: `ReferenceCountedACLCache`.
//!
//! In memory, a znode refers to its ACL by slot; in a snapshot, by key. Slots are reused. Keys are
//! not reused until they run out.

use std::collections::BTreeMap;
use std::sync::Arc;

use hashbrown::HashMap;
use zkd_proto::record::data::{Acl, perms};

use crate::auth::ParsedAcl;

/// Slot of an ACL in a tree's ACL table. Within one tree, equal ids mean equal ACLs; `0` is the
/// open ACL.
pub type AclId = u32;

/// Slot of the open ACL, which grants all permissions to `world:anyone`.
pub(super) const OPEN: AclId = 0;
/// Key of the open ACL in snapshots. It is omitted from their ACL map.
pub(super) const OPEN_ACL_SNAPSHOT_KEY: i64 = -1;

#[derive(Clone, Debug)]
struct AclEntry {
    snapshot_key: i64,
    acl: Arc<ParsedAcl>,
    /// Number of znodes that use this ACL.
    ref_count: u32,
    /// False for a key that a fuzzy snapshot used without defining it. Such an ACL grants nothing
    /// until a replayed transaction gives the znode its real ACL.
    is_defined: bool,
}

/// Table of the ACLs in use.
#[derive(Clone, Debug)]
pub(super) struct AclTable {
    entries: Vec<Option<AclEntry>>,
    free: Vec<AclId>,
    by_key: BTreeMap<i64, AclId>,
    by_acl: HashMap<Arc<[Acl]>, AclId>,
    next_key: i64,
    /// Size in bytes of all entries in a snapshot.
    pub(super) bytes: u64,
    /// Bytes of memory that the entries take in addition to `bytes`.
    pub(super) overhead_bytes: u64,
}

impl AclTable {
    pub(super) fn new() -> Self {
        Self {
            entries: vec![Some(AclEntry {
                snapshot_key: OPEN_ACL_SNAPSHOT_KEY,
                acl: Arc::new(ParsedAcl::new(Acl::open())),
                ref_count: 0,
                is_defined: true,
            })],
            free: Vec::new(),
            by_key: BTreeMap::new(),
            by_acl: HashMap::new(),
            next_key: 1,
            bytes: 0,
            overhead_bytes: 0,
        }
    }

    /// Returns the slot of `acl` and increments its reference count. A null ACL is the open ACL, as
    /// in Apache ZooKeeper.
    pub(super) fn acquire(&mut self, acl: Option<&[Acl]>) -> AclId {
        let Some(acl) = acl.filter(|acl| !is_open(acl)) else {
            return OPEN;
        };
        if let Some(&slot) = self.by_acl.get(acl) {
            self.entry_mut(slot).ref_count += 1;
            return slot;
        }
        let slot = self.insert_unreferenced(self.unused_key(), acl.into());
        self.entry_mut(slot).ref_count = 1;
        slot
    }

    /// Returns the bytes that [`Self::acquire`] would add to the table.
    pub(super) fn added_bytes(&self, acl: &[Acl]) -> u64 {
        if is_open(acl) || self.by_acl.contains_key(acl) {
            return 0;
        }
        encoded_len(acl)
    }

    /// Returns `next_key`, or the lowest free key if a snapshot has used `i64::MAX`. Reusing a live
    /// key would change the ACL of other znodes.
    fn unused_key(&self) -> i64 {
        let mut keys = [self.next_key].into_iter().chain(1..);
        let unused = keys.find(|key| !self.by_key.contains_key(key));
        unused.expect("there are more keys than ACLs")
    }

    /// Decrements the reference count of `slot`, and frees the ACL when it reaches 0.
    pub(super) fn release(&mut self, slot: AclId) {
        if slot == OPEN {
            return;
        }
        let entry = self.entry_mut(slot);
        entry.ref_count -= 1;
        if entry.ref_count == 0 {
            self.remove(slot);
        }
    }

    /// Adds an ACL under `key`, with a reference count of 0.
    pub(super) fn insert_unreferenced(&mut self, key: i64, acl: Arc<[Acl]>) -> AclId {
        if let Some(&slot) = self.by_key.get(&key) {
            // The later definition of a key wins, as in a map.
            let parsed = Arc::new(ParsedAcl::new(acl.clone()));
            self.overhead_bytes += parsed.overhead_bytes();
            let old = std::mem::replace(&mut self.entry_mut(slot).acl, parsed);
            self.overhead_bytes -= old.overhead_bytes();
            self.bytes = self.bytes + encoded_len(&acl) - encoded_len(&old);
            self.by_acl.remove(old.shared_entries());
            self.by_acl.insert(acl, slot);
            return slot;
        }
        let slot = self.insert(key, acl.clone(), true);
        self.by_acl.insert(acl, slot);
        slot
    }

    /// Returns the slot for a snapshot's `key` and increments its reference count.
    pub(super) fn acquire_key(&mut self, key: i64) -> AclId {
        if key == OPEN_ACL_SNAPSHOT_KEY {
            return OPEN;
        }
        let slot = match self.by_key.get(&key) {
            Some(&slot) => slot,
            None => self.insert(key, Arc::from([]), false),
        };
        self.entry_mut(slot).ref_count += 1;
        slot
    }

    /// Frees the ACLs that a snapshot listed but no znode uses.
    pub(super) fn purge_unused(&mut self) {
        let unused: Vec<AclId> = self
            .by_key
            .values()
            .copied()
            .filter(|&slot| self.entry(slot).ref_count == 0)
            .collect();
        for slot in unused {
            self.remove(slot);
        }
    }

    pub(super) fn get(&self, slot: AclId) -> &Arc<ParsedAcl> {
        &self.entry(slot).acl
    }

    pub(super) fn snapshot_key(&self, slot: AclId) -> i64 {
        self.entry(slot).snapshot_key
    }

    /// Returns the keys and ACLs that a snapshot must list, sorted by key.
    pub(super) fn snapshot_entries(&self) -> impl Iterator<Item = (i64, &[Acl])> {
        self.by_key
            .iter()
            .map(|(&key, &slot)| (key, self.entry(slot)))
            .filter(|(_, entry)| entry.is_defined)
            .map(|(key, entry)| (key, &entry.acl[..]))
    }

    fn insert(&mut self, key: i64, acl: Arc<[Acl]>, is_defined: bool) -> AclId {
        let acl = Arc::new(ParsedAcl::new(acl));
        self.bytes += encoded_len(&acl);
        self.overhead_bytes += acl.overhead_bytes();
        let entry = Some(AclEntry {
            snapshot_key: key,
            acl,
            ref_count: 0,
            is_defined,
        });
        let slot = if let Some(slot) = self.free.pop() {
            self.entries[slot as usize] = entry;
            slot
        } else {
            self.entries.push(entry);
            AclId::try_from(self.entries.len() - 1)
                .expect("there are fewer ACLs than znodes, whose ids are u32")
        };
        self.by_key.insert(key, slot);
        self.next_key = self.next_key.max(key.saturating_add(1));
        slot
    }

    fn remove(&mut self, slot: AclId) {
        let Some(entry) = self.entries[slot as usize].take() else {
            return;
        };
        self.bytes -= encoded_len(&entry.acl);
        self.overhead_bytes -= entry.acl.overhead_bytes();
        self.by_key.remove(&entry.snapshot_key);
        if self.by_acl.get(entry.acl.shared_entries()) == Some(&slot) {
            self.by_acl.remove(entry.acl.shared_entries());
        }
        self.free.push(slot);
    }

    fn entry(&self, slot: AclId) -> &AclEntry {
        self.entries[slot as usize]
            .as_ref()
            .expect("a referenced ACL slot is occupied")
    }

    fn entry_mut(&mut self, slot: AclId) -> &mut AclEntry {
        self.entries[slot as usize]
            .as_mut()
            .expect("a referenced ACL slot is occupied")
    }
}

/// Returns the size in bytes of an ACL and its key in a snapshot.
fn encoded_len(acl: &[Acl]) -> u64 {
    let text = |text: &Option<String>| 4 + text.as_ref().map_or(0, String::len);
    let entry = |entry: &Acl| 4 + text(&entry.id.scheme) + text(&entry.id.id);
    (8 + 4 + acl.iter().map(entry).sum::<usize>()) as u64
}

fn is_open(acl: &[Acl]) -> bool {
    matches!(acl, [only] if only.perms == perms::ALL
        && only.id.scheme.as_deref() == Some("world")
        && only.id.id.as_deref() == Some("anyone"))
}
