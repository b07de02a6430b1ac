//! Encodes the large data and child lists of znodes once per version.
//!
//! Only the value is shared. Each read still checks its ACL, sets its watch and writes its own
//! header and `Stat`. An entry is validated when it is read, so writes do not touch the cache.

use std::sync::{Arc, Weak};

use hashbrown::HashMap;
use parking_lot::Mutex;

use crate::ids::Zxid;
use crate::jute::Writer;
use crate::pipeline::admission::outstanding::OutstandingTracker;
use crate::pipeline::output::SharedPart;
use crate::tree::NodeRef;

/// Maximum size in bytes of the parts that are kept for later reads. The limit is lower if it would
/// exceed 1/8 of `clientMemoryMaxBytes`.
const RETAINED_BYTES_MAX: usize = 32 << 20;
/// Number of calls of [`ResponseCache::expire`] after which an unused part is no longer kept.
const IDLE_SWEEPS_MAX: u8 = 10;

/// Which value of a znode a part holds.
#[derive(Clone, Copy, PartialEq, Eq, Hash)]
pub(super) enum PartKind {
    Data,
    Children,
}

/// The fields of a znode's `Stat` that identify one version of a value.
type PartVersion = (Zxid, i64, i32);

struct Entry {
    version: PartVersion,
    /// The part, for as long as it is retained or any response contains it.
    part: Weak<SharedPart>,
    retained: Option<Arc<SharedPart>>,
    idle_sweeps: u8,
}

impl Entry {
    /// Stops retaining the part, and returns the number of bytes that were retained.
    fn release(&mut self) -> usize {
        self.retained.take().map_or(0, |part| part.bytes.len())
    }
}

#[derive(Default)]
struct Entries {
    by_path: HashMap<(PartKind, String), Entry>,
    retained_bytes: usize,
}

/// Cache of the shared parts of responses; a leaf of the lock order.
pub(crate) struct ResponseCache {
    entries: Mutex<Entries>,
    pub(super) load: Arc<OutstandingTracker>,
}

impl ResponseCache {
    pub(crate) fn new(load: Arc<OutstandingTracker>) -> Self {
        Self {
            entries: Mutex::default(),
            load,
        }
    }

    /// Returns a value of `node`, which is at `path`, if this version is encoded already.
    pub(super) fn find(
        &self,
        kind: PartKind,
        path: &str,
        node: NodeRef<'_>,
    ) -> Option<Arc<SharedPart>> {
        let mut entries = self.entries.lock();
        let entry = entries.by_path.get_mut(&(kind, path.to_owned()));
        let entry = entry.filter(|entry| entry.version == version_of(kind, node))?;
        entry.idle_sweeps = 0;
        entry.part.upgrade()
    }

    /// Returns a value of `node`, which is at `path`, and encodes it if this version is new.
    pub(super) fn get(&self, kind: PartKind, path: &str, node: NodeRef<'_>) -> Arc<SharedPart> {
        if let Some(part) = self.find(kind, path, node) {
            return part;
        }
        // Encode without the lock, for which the clients of other threads would have to wait.
        let bytes = encode(kind, node);
        let part = Arc::new(SharedPart {
            _charge: self.load.shared_bytes.charge(bytes.len()),
            bytes,
        });
        self.insert((kind, path.to_owned()), version_of(kind, node), &part);
        part
    }

    fn insert(&self, key: (PartKind, String), version: PartVersion, part: &Arc<SharedPart>) {
        let max = RETAINED_BYTES_MAX.min(self.load.memory_max() / 8);
        let entries = &mut *self.entries.lock();
        if let Some(mut outdated) = entries.by_path.remove(&key) {
            entries.retained_bytes -= outdated.release();
        }
        let retained = (part.bytes.len() <= max).then(|| {
            if entries.retained_bytes + part.bytes.len() > max {
                entries.sweep(0);
            }
            entries.retained_bytes += part.bytes.len();
            Arc::clone(part)
        });
        let entry = Entry {
            version,
            part: Arc::downgrade(part),
            retained,
            idle_sweeps: 0,
        };
        entries.by_path.insert(key, entry);
    }

    /// Frees the parts that have not been read for a while. Call it about once per second.
    pub(crate) fn expire(&self) {
        self.entries.lock().sweep(IDLE_SWEEPS_MAX);
    }

    /// Drops all entries. Call it when the tree is replaced, because zxids may then repeat.
    pub(crate) fn clear(&self) {
        *self.entries.lock() = Entries::default();
    }
}

impl Entries {
    fn sweep(&mut self, idle_sweeps_max: u8) {
        self.by_path.retain(|_, entry| {
            entry.idle_sweeps = entry.idle_sweeps.saturating_add(1);
            if entry.idle_sweeps > idle_sweeps_max {
                self.retained_bytes -= entry.release();
            }
            entry.part.strong_count() > 0
        });
    }
}

fn version_of(kind: PartKind, node: NodeRef<'_>) -> PartVersion {
    let stat = node.stat();
    match kind {
        // `/zookeeper/config` can change without a new zxid.
        PartKind::Data => (stat.mzxid, stat.mtime, stat.data_length),
        PartKind::Children => (stat.pzxid, stat.cversion.into(), stat.num_children),
    }
}

fn encode(kind: PartKind, node: NodeRef<'_>) -> Box<[u8]> {
    match kind {
        PartKind::Data => node.data().unwrap_or_default().into(),
        PartKind::Children => {
            let mut bytes = Vec::new();
            let mut out = Writer::new(&mut bytes);
            node.children().for_each(|name| out.string(name));
            bytes.into()
        }
    }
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
        let node = tree.node(crate::path::CONFIG).unwrap();
        cache.get(PartKind::Data, path, node);
        cache.load.shared_bytes.get() / PART_BYTES
    }

    #[test]
    fn newest_versions_are_retained_up_to_an_eighth_of_the_memory_limit() {
        let cache = ResponseCache::new(Arc::default());
        cache.load.set_memory_max(8 * 3 * PART_BYTES);
        read(&cache, "/a", 1);
        assert_eq!([1, 2, 3].map(|version| read(&cache, "/b", version)), [2; 3]);
        let parts = ["/c", "/d", "/e", "/f"].map(|path| read(&cache, path, 1));
        assert_eq!(parts, [3, 1, 2, 3]);
    }

    #[test]
    fn unused_part_expires_together_with_its_entry() {
        let cache = ResponseCache::new(Arc::default());
        read(&cache, "/a", 1);
        (0..IDLE_SWEEPS_MAX).for_each(|_| cache.expire());
        assert_eq!(cache.load.shared_bytes.get(), PART_BYTES);
        cache.expire();
        assert_eq!(cache.load.shared_bytes.get(), 0);
        assert!(cache.entries.lock().by_path.is_empty());
    }
}
