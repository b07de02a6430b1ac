//! What the storage tests add to the simulator's faults: a failure at a chosen call, many crashes
//! from one state, and direct access to files.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use parking_lot::Mutex;
use zkd_proto::prng::Prng;

use super::{FaultyDisk, Inode, NameChange, SECTOR};
use crate::storage::{Dir, Disk};

static NEXT_DEVICE: AtomicU64 = AtomicU64::new(1);

impl FaultyDisk {
    /// Creates an empty disk whose files have identities that no other disk uses.
    pub(crate) fn with_unique_device_id() -> Self {
        let disk = Self::default();
        disk.state.lock().device = NEXT_DEVICE.fetch_add(1, Ordering::Relaxed);
        disk
    }

    /// Makes the `at`-th mutating call from now, and all later ones, fail. The first failing write
    /// is partly performed.
    pub(crate) fn fail_from_nth_call(&self, at: u64, seed: u64) {
        let mut state = self.state.lock();
        state.first_failing_call = Some((state.mutating_call_count + at, Prng::new(seed)));
    }

    /// Returns the number of mutating calls so far.
    pub(crate) fn mutating_call_count(&self) -> u64 {
        self.state.lock().mutating_call_count
    }

    /// Returns the size in bytes of the longest write so far.
    pub(crate) fn longest_write(&self) -> usize {
        self.state.lock().longest_write
    }

    /// Limits the free space to `bytes`, on a file system that overwrites in place.
    pub(crate) fn set_free_space(&self, bytes: usize) {
        self.fill_up_after(bytes);
        self.state.lock().overwrites_in_place = true;
    }

    /// Returns a copy of the disk as it might be after a power failure.
    ///
    /// This is harsher than [`Self::crash`]: any subset of the unsynced directory changes survives,
    /// and a file may have any length between the old and the new one.
    pub(crate) fn copy_after_power_loss(&self, seed: u64) -> Self {
        let mut prng = Prng::new(seed);
        let mut state = self.state.lock().clone();
        let mut changes = std::mem::take(&mut state.unsynced_names);
        changes.sort_by_key(NameChange::dir);
        let mut names = std::mem::take(&mut state.durable_names);
        for change in changes.into_iter().filter(|_| prng.one_in(2)) {
            if let NameChange::Rename(dir, from, to, _) = change {
                // The source may itself be lost.
                if let Some(inode) = names.remove(&(dir, from)) {
                    names.insert((dir, to), inode);
                }
            } else {
                change.apply(&mut names);
            }
        }
        state.names = names;
        state.persist_names();
        for inode in state.inodes.values_mut() {
            *inode = Inode::with_durable_contents(inode.random_torn_contents(&mut prng));
        }
        state.reboot_count += 1;
        state.mutating_call_count = 0;
        state.first_failing_call = None;
        let disk = Self {
            state: Arc::new(Mutex::new(state)),
        };
        disk.simulate_process_crash();
        disk
    }

    /// Durably creates or replaces a file.
    pub(crate) fn put(&self, dir: Dir, name: &str, bytes: &[u8]) {
        let mut state = self.state.lock();
        let inode = state.add_inode(Inode::with_durable_contents(bytes.to_vec()));
        state.names.insert((dir, name.to_owned()), inode);
        state.durable_names.insert((dir, name.to_owned()), inode);
    }

    /// Returns the contents of a file.
    pub(crate) fn get(&self, dir: Dir, name: &str) -> Vec<u8> {
        let file = self.open(dir, name).unwrap();
        file.with_inode(|inode| inode.visible.clone())
    }

    /// Durably modifies a file in place, bypassing the storage layer. The file keeps its identity.
    pub(crate) fn edit(&self, dir: Dir, name: &str, edit: impl FnOnce(&mut Vec<u8>)) {
        let mut bytes = self.get(dir, name);
        edit(&mut bytes);
        let file = self.open(dir, name).unwrap();
        file.with_inode(|inode| *inode = Inode::with_durable_contents(bytes));
    }

    /// Returns the file names in a directory, sorted.
    pub(crate) fn names(&self, dir: Dir) -> Vec<String> {
        self.list(dir).unwrap()
    }

    /// Returns the names of the transaction logs, sorted as text.
    pub(crate) fn txn_log_names(&self) -> Vec<String> {
        let mut names = self.names(Dir::Log);
        names.retain(|name| name.starts_with("log."));
        names
    }
}

impl Inode {
    /// Returns a random mix of the durable and the visible sectors.
    fn random_torn_contents(&self, prng: &mut Prng) -> Vec<u8> {
        let mut after = self.durable.clone();
        let lengths = (self.durable.len() as u64, self.visible.len() as u64);
        let length = prng.between(lengths.0.min(lengths.1), lengths.0.max(lengths.1));
        let keep = prng.below(4);
        after.resize(usize::try_from(length).unwrap(), 0);
        for start in (0..after.len()).step_by(SECTOR) {
            if keep == 0 || prng.below(4) < keep {
                let end = after.len().min(self.visible.len()).min(start + SECTOR);
                if start < end {
                    after[start..end].copy_from_slice(&self.visible[start..end]);
                }
            }
        }
        after
    }
}
