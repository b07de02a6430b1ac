//! Encodes the large data and child lists of znodes once per version.
//!
//! Only the value is shared. Each read still checks its ACL, sets its watch and writes its own
//! header and `Stat`. An entry is validated when it is read, so writes do not touch the cache.

use std::sync::atomic::AtomicBool;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::{Arc, Weak};

use hashbrown::HashMap;
use parking_lot::RwLock;
use zkd_proto::ids::Zxid;
use zkd_proto::jute::Writer;

use super::list_update::ListUpdate;
use crate::pipeline::admission::budget::{Account, ClientBudget};
use crate::pipeline::output::{SharedPart, grow_gradually};
use crate::tree::{ListMark, NodeRef};

/// Which value of a znode a part holds.
#[derive(Clone, Copy, PartialEq, Eq, Hash)]
pub(super) enum PartKind {
    Data,
    Children,
}

/// The fields of a znode's `Stat` that identify one version of a value.
pub(super) type PartVersion = (Zxid, i64, i32);

struct Entry {
    version: PartVersion,
    list_mark: ListMark,
    /// The part, for as long as it is retained or any response contains it.
    part: Weak<SharedPart>,
    retained: Option<Arc<SharedPart>>,
    /// Whether the part was read since the last call of [`ResponseCache::expire`].
    is_used: AtomicBool,
}

impl Entry {
    /// Stops retaining the part, and returns the number of bytes that were retained.
    fn release(&mut self) -> usize {
        self.retained.take().map_or(0, |part| part.bytes().len())
    }
}

#[derive(Default)]
struct Entries {
    /// One map for each [`PartKind`].
    by_path: [HashMap<String, Entry>; 2],
    retained_bytes: usize,
}

/// Cache of the shared parts of responses; a leaf of the lock order.
pub(crate) struct ResponseCache {
    entries: RwLock<Entries>,
    pub(crate) budget: Arc<ClientBudget>,
}

impl ResponseCache {
    pub(crate) fn new(budget: Arc<ClientBudget>) -> Self {
        Self {
            entries: RwLock::default(),
            budget,
        }
    }

    /// Returns a value of `node`, which is at `path`, if this version is encoded already.
    pub(super) fn find(
        &self,
        kind: PartKind,
        path: &str,
        node: NodeRef<'_>,
    ) -> Option<Arc<SharedPart>> {
        let entries = self.entries.read();
        let entry = entries.by_path[kind as usize].get(path);
        let entry = entry.filter(|entry| entry.version == version_of(kind, node))?;
        if !entry.is_used.load(Relaxed) {
            entry.is_used.store(true, Relaxed);
        }
        entry.part.upgrade()
    }

    /// Returns the children of `node`, which is at `path`, as an update of an earlier list.
    pub(super) fn update_list<'a>(&self, path: &str, node: NodeRef<'a>) -> Option<ListUpdate<'a>> {
        let entries = self.entries.read();
        let entry = entries.by_path[PartKind::Children as usize].get(path)?;
        let earlier = entry.part.upgrade()?;
        let mark = entry.list_mark;
        drop(entries);
        ListUpdate::new(path, node, earlier, mark)
    }

    /// Encodes a value of `node`, which is at `path`, for this and later reads.
    pub(super) fn encode(&self, kind: PartKind, path: &str, node: NodeRef<'_>) -> Arc<SharedPart> {
        // Encode without the lock, for which the clients of other threads would have to wait.
        let bytes = match kind {
            PartKind::Data => node.data().unwrap_or_default().into(),
            PartKind::Children => match self.update_list(path, node) {
                Some(update) => update.encode(),
                None => encode_children(node),
            },
        };
        let part = Arc::<SharedPart>::default();
        let charge = self.budget.charge(Account::Responses, bytes.len());
        part.fill(bytes, charge);
        self.insert(kind, path, node, &part);
        part
    }

    fn insert(&self, kind: PartKind, path: &str, node: NodeRef<'_>, part: &Arc<SharedPart>) {
        let max = self.budget.working_set(Account::Responses);
        let entries = &mut *self.entries.write();
        if let Some(mut outdated) = entries.by_path[kind as usize].remove(path) {
            entries.retained_bytes -= outdated.release();
        }
        let retained = (part.bytes().len() <= max).then(|| {
            if entries.retained_bytes + part.bytes().len() > max {
                entries.sweep(false);
            }
            entries.retained_bytes += part.bytes().len();
            Arc::clone(part)
        });
        let entry = Entry {
            version: version_of(kind, node),
            list_mark: node.list_mark(),
            part: Arc::downgrade(part),
            retained,
            is_used: AtomicBool::new(true),
        };
        entries.by_path[kind as usize].insert(path.to_owned(), entry);
    }

    /// Frees the parts that have not been read since the previous call.
    pub(crate) fn expire(&self) {
        self.entries.write().sweep(true);
    }

    /// Frees the parts that no response contains, because a read needs their memory.
    pub(crate) fn release(&self) {
        let mut entries = self.entries.write();
        if entries.retained_bytes > 0 {
            entries.sweep(false);
        }
    }

    /// Drops all entries. Call it when the tree is replaced, because zxids may then repeat.
    pub(crate) fn clear(&self) {
        *self.entries.write() = Entries::default();
    }
}

impl Entries {
    fn sweep(&mut self, retains_used: bool) {
        for entries in &mut self.by_path {
            entries.retain(|_, entry| {
                if !(std::mem::take(entry.is_used.get_mut()) && retains_used) {
                    self.retained_bytes -= entry.release();
                }
                entry.part.strong_count() > 0
            });
        }
    }
}

pub(super) fn version_of(kind: PartKind, node: NodeRef<'_>) -> PartVersion {
    let stat = node.stat();
    match kind {
        // `/zookeeper/config` can change without a new zxid.
        PartKind::Data => (stat.mzxid, stat.mtime, stat.data_length),
        PartKind::Children => (stat.pzxid, stat.cversion.into(), stat.num_children),
    }
}

fn encode_children(node: NodeRef<'_>) -> Box<[u8]> {
    let mut bytes = Vec::new();
    node.child_name_bytes().for_each(|name| {
        grow_gradually(&mut bytes, size_of::<i32>() + name.len());
        Writer::new(&mut bytes).buffer(Some(name));
    });
    bytes.into()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::tree::DataTree;

    const PART_BYTES: usize = 100;

    /// Reads one version of the data at `path`, and returns the number of parts left in memory.
    fn read(cache: &ResponseCache, path: &str, version: i64) -> usize {
        let mut tree = DataTree::new();
        tree.set_config_node(&[0; PART_BYTES], version, 0);
        let node = tree.node(zkd_proto::path::CONFIG).unwrap();
        cache.encode(PartKind::Data, path, node);
        cache.budget.total() / PART_BYTES
    }

    #[test]
    fn newest_versions_are_retained_in_spare_memory() {
        let cache = ResponseCache::new(Arc::default());
        cache.budget.set_limit(4 * 3 * PART_BYTES);
        read(&cache, "/a", 1);
        assert_eq!([1, 2, 3].map(|version| read(&cache, "/b", version)), [2; 3]);
        let parts = ["/c", "/d", "/e", "/f"].map(|path| read(&cache, path, 1));
        assert_eq!(parts, [3, 1, 2, 3]);
    }

    #[test]
    fn large_budget_retains_only_the_working_set() {
        for (bytes, retained) in [(16 << 20, 16 << 20), ((16 << 20) + 1, 0)] {
            let (cache, mut tree) = (ResponseCache::new(Arc::default()), DataTree::new());
            tree.set_config_node(&vec![0; bytes], 1, 0);
            cache.encode(
                PartKind::Data,
                "/a",
                tree.node(zkd_proto::path::CONFIG).unwrap(),
            );
            assert_eq!(cache.budget.total(), retained);
        }
    }

    #[test]
    fn unused_part_expires_together_with_its_entry() {
        let cache = ResponseCache::new(Arc::default());
        read(&cache, "/a", 1);
        cache.expire();
        assert_eq!(cache.budget.total(), PART_BYTES);
        cache.expire();
        assert_eq!(cache.budget.total(), 0);
        assert!(cache.entries.write().by_path[0].is_empty());
    }
}
