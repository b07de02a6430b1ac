//! In-memory disk for tests. It fails from a chosen call on, and simulates what a crash leaves.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::path::PathBuf;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex, MutexGuard};

use super::disk::{Dir, Disk, DiskFile};
use crate::prng::Prng;

const SECTOR: usize = 512;

#[derive(Clone, Debug, Default)]
struct Inode {
    durable: Vec<u8>,
    current: Vec<u8>,
    /// Sectors that a failed fsync marked clean without writing them.
    lost: BTreeSet<usize>,
}

impl Inode {
    fn new(bytes: Vec<u8>) -> Self {
        Self {
            durable: bytes.clone(),
            current: bytes,
            lost: BTreeSet::new(),
        }
    }

    /// Makes all sectors durable, except the lost ones.
    fn sync(&mut self) {
        let before = std::mem::replace(&mut self.durable, self.current.clone());
        if self.lost.is_empty() {
            return;
        }
        for (at, byte) in self.durable.iter_mut().enumerate() {
            if self.lost.contains(&(at / SECTOR)) {
                *byte = before.get(at).copied().unwrap_or(0);
            }
        }
    }

    /// Marks every sector written since the last fsync as lost.
    fn lose_dirty_sectors(&mut self) {
        for (at, byte) in self.current.iter().enumerate() {
            if self.durable.get(at) != Some(byte) {
                self.lost.insert(at / SECTOR);
            }
        }
    }
}

#[derive(Clone, Debug)]
enum NameOp {
    Link(String, usize),
    Rename(String, String),
    Remove(String),
}

#[derive(Clone, Debug, Default)]
struct Directory {
    durable: BTreeMap<String, usize>,
    current: BTreeMap<String, usize>,
    pending: Vec<NameOp>,
}

impl Directory {
    fn apply(map: &mut BTreeMap<String, usize>, op: &NameOp) {
        match op {
            NameOp::Link(name, inode) => {
                map.insert(name.clone(), *inode);
            }
            NameOp::Rename(from, to) => {
                if let Some(inode) = map.remove(from) {
                    map.insert(to.clone(), inode);
                }
            }
            NameOp::Remove(name) => {
                map.remove(name);
            }
        }
    }

    fn push(&mut self, op: NameOp) {
        Self::apply(&mut self.current, &op);
        self.pending.push(op);
    }
}

/// Counter that gives each disk's files distinct identities.
static NEXT_DISK_ID: AtomicU64 = AtomicU64::new(0);

#[derive(Clone, Debug, Default)]
struct DiskState {
    id: u64,
    inodes: Vec<Inode>,
    dirs: BTreeMap<Dir, Directory>,
    /// Number of mutating calls so far.
    calls: u64,
    /// Number of the first mutating call that fails.
    fails_at: Option<u64>,
    /// Size in bytes of the longest write so far.
    longest_write: usize,
    /// Free space in bytes, or `None` for unlimited.
    free_bytes: Option<usize>,
    /// Whether the next fsync of a file fails.
    fails_next_fsync: bool,
    prng: Option<Prng>,
}

impl DiskState {
    /// Counts a mutating call, and fails if the disk's failure point has been reached.
    fn count_call(&mut self) -> io::Result<()> {
        self.calls += 1;
        match self.fails_at {
            Some(at) if self.calls >= at => Err(io::Error::other("the test disk has failed")),
            _ => Ok(()),
        }
    }

    fn dir(&mut self, dir: Dir) -> &mut Directory {
        self.dirs.entry(dir).or_default()
    }
}

#[derive(Clone, Debug)]
pub(super) struct TestDisk(Arc<Mutex<DiskState>>);

#[derive(Debug)]
pub(super) struct TestFile {
    disk: TestDisk,
    inode: usize,
}

impl TestDisk {
    pub(super) fn new() -> Self {
        Self(Arc::new(Mutex::new(DiskState {
            id: NEXT_DISK_ID.fetch_add(1, Ordering::Relaxed),
            ..DiskState::default()
        })))
    }

    fn state(&self) -> MutexGuard<'_, DiskState> {
        self.0.lock().unwrap()
    }

    /// Makes the `at`-th mutating call from now, and all later ones, fail. The first failing write
    /// is partly performed.
    pub(super) fn fail_at(&self, at: u64, seed: u64) {
        let mut state = self.state();
        state.fails_at = Some(state.calls + at);
        state.prng = Some(Prng::new(seed));
    }

    /// Returns the number of mutating calls so far.
    pub(super) fn calls(&self) -> u64 {
        self.state().calls
    }

    /// Returns the size in bytes of the longest write so far.
    pub(super) fn longest_write(&self) -> usize {
        self.state().longest_write
    }

    /// Limits the free space to `bytes`.
    pub(super) fn set_free_space(&self, bytes: usize) {
        self.state().free_bytes = Some(bytes);
    }

    /// Returns a copy of the disk as it might be after a power failure.
    pub(super) fn after_crash(&self, seed: u64) -> Self {
        let mut prng = Prng::new(seed);
        let mut state = self.state().clone();
        for names in state.dirs.values_mut() {
            let mut map = names.durable.clone();
            for op in &names.pending {
                if prng.one_in(2) {
                    Directory::apply(&mut map, op);
                }
            }
            *names = Directory {
                durable: map.clone(),
                current: map,
                pending: Vec::new(),
            };
        }
        for inode in &mut state.inodes {
            let mut after = inode.durable.clone();
            let lengths = (inode.durable.len() as u64, inode.current.len() as u64);
            let length = prng.between(lengths.0.min(lengths.1), lengths.0.max(lengths.1));
            let keep = prng.below(4);
            after.resize(usize::try_from(length).unwrap(), 0);
            for start in (0..after.len()).step_by(SECTOR) {
                if keep == 0 || prng.below(4) < keep {
                    let end = after.len().min(inode.current.len()).min(start + SECTOR);
                    if start < end {
                        after[start..end].copy_from_slice(&inode.current[start..end]);
                    }
                }
            }
            *inode = Inode::new(after);
        }
        state.calls = 0;
        state.fails_at = None;
        state.free_bytes = None;
        Self(Arc::new(Mutex::new(state)))
    }

    /// Durably creates or replaces a file.
    pub(super) fn put(&self, dir: Dir, name: &str, bytes: &[u8]) {
        let mut state = self.state();
        let inode = state.inodes.len();
        state.inodes.push(Inode::new(bytes.to_vec()));
        let names = state.dir(dir);
        names.durable.insert(name.to_owned(), inode);
        names.current.insert(name.to_owned(), inode);
    }

    /// Returns the contents of a file.
    pub(super) fn get(&self, dir: Dir, name: &str) -> Vec<u8> {
        let mut state = self.state();
        let inode = state.dir(dir).current[name];
        state.inodes[inode].current.clone()
    }

    /// Durably modifies a file in place, bypassing the storage layer. The file keeps its identity.
    pub(super) fn edit(&self, dir: Dir, name: &str, edit: impl FnOnce(&mut Vec<u8>)) {
        let mut state = self.state();
        let inode = state.dir(dir).current[name];
        let inode = &mut state.inodes[inode];
        edit(&mut inode.current);
        inode.durable.clone_from(&inode.current);
    }

    /// Makes the next fsync of a file fail as it does on Linux: reads still return the unwritten
    /// data and a later fsync succeeds, but a crash loses the data.
    pub(super) fn fail_next_fsync(&self) {
        self.state().fails_next_fsync = true;
    }

    /// Returns the file names in a directory, sorted.
    pub(super) fn names(&self, dir: Dir) -> Vec<String> {
        self.state().dir(dir).current.keys().cloned().collect()
    }

    /// Returns the names of the transaction logs, sorted as text.
    pub(super) fn logs(&self) -> Vec<String> {
        let mut names = self.names(Dir::Log);
        names.retain(|name| name.starts_with("log."));
        names
    }
}

impl Disk for TestDisk {
    type File = TestFile;

    fn list(&self, dir: Dir) -> io::Result<Vec<String>> {
        Ok(self.names(dir))
    }

    fn open(&self, dir: Dir, name: &str) -> io::Result<TestFile> {
        let inode = self.state().dir(dir).current.get(name).copied();
        inode
            .map(|inode| TestFile {
                disk: self.clone(),
                inode,
            })
            .ok_or_else(|| io::ErrorKind::NotFound.into())
    }

    fn create(&self, dir: Dir, name: &str) -> io::Result<TestFile> {
        let mut state = self.state();
        state.count_call()?;
        let existing = state.dir(dir).current.get(name).copied();
        let inode = if let Some(inode) = existing {
            state.inodes[inode].current.clear();
            inode
        } else {
            let inode = state.inodes.len();
            state.inodes.push(Inode::default());
            state.dir(dir).push(NameOp::Link(name.to_owned(), inode));
            inode
        };
        drop(state);
        Ok(TestFile {
            disk: self.clone(),
            inode,
        })
    }

    fn rename(&self, dir: Dir, from: &str, to: &str) -> io::Result<()> {
        let mut state = self.state();
        state.count_call()?;
        if !state.dir(dir).current.contains_key(from) {
            return Err(io::ErrorKind::NotFound.into());
        }
        state
            .dir(dir)
            .push(NameOp::Rename(from.to_owned(), to.to_owned()));
        Ok(())
    }

    fn remove(&self, dir: Dir, name: &str) -> io::Result<()> {
        let mut state = self.state();
        state.count_call()?;
        if !state.dir(dir).current.contains_key(name) {
            return Err(io::ErrorKind::NotFound.into());
        }
        state.dir(dir).push(NameOp::Remove(name.to_owned()));
        Ok(())
    }

    fn sync_dir(&self, dir: Dir) -> io::Result<()> {
        let mut state = self.state();
        state.count_call()?;
        let names = state.dir(dir);
        names.durable = names.current.clone();
        names.pending.clear();
        Ok(())
    }

    fn path(&self, dir: Dir, name: &str) -> PathBuf {
        PathBuf::from(match dir {
            Dir::Snap => "snap",
            Dir::Log => "log",
        })
        .join(name)
    }
}

impl DiskFile for TestFile {
    fn size(&self) -> io::Result<u64> {
        Ok(self.disk.state().inodes[self.inode].current.len() as u64)
    }

    fn identity(&self) -> io::Result<u64> {
        Ok(self.disk.state().id << 32 | self.inode as u64)
    }

    fn read_at(&self, offset: u64, into: &mut [u8]) -> io::Result<usize> {
        let state = self.disk.state();
        let bytes = &state.inodes[self.inode].current;
        let from = usize::try_from(offset).unwrap().min(bytes.len());
        let count = into.len().min(bytes.len() - from);
        into[..count].copy_from_slice(&bytes[from..from + count]);
        Ok(count)
    }

    fn write_at(&self, offset: u64, bytes: &[u8]) -> io::Result<()> {
        let mut state = self.disk.state();
        let mut result = state.count_call();
        let mut count = bytes.len();
        state.longest_write = state.longest_write.max(count);
        if result.is_err() && state.fails_at == Some(state.calls) {
            let prng = state.prng.as_mut().unwrap();
            count = usize::try_from(prng.between(0, count as u64)).unwrap();
        } else if result.is_err() {
            count = 0;
        }
        let offset = usize::try_from(offset).unwrap();
        // Zeros may be sparse and need space; other bytes are already allocated.
        let old = &state.inodes[self.inode].current;
        let is_allocated = old.len() >= offset + count && !old[offset..offset + count].contains(&0);
        if let Some(free) = state.free_bytes.as_mut().filter(|_| !is_allocated) {
            if count > *free {
                count = *free;
                result = Err(io::ErrorKind::StorageFull.into());
            }
            *free -= count;
        }
        let file = &mut state.inodes[self.inode].current;
        if count > 0 && file.len() < offset + count {
            file.resize(offset + count, 0);
        }
        file.get_mut(offset..offset + count)
            .unwrap_or_default()
            .copy_from_slice(&bytes[..count]);
        for sector in offset / SECTOR..(offset + count).div_ceil(SECTOR) {
            state.inodes[self.inode].lost.remove(&sector);
        }
        result
    }

    fn set_len(&self, length: u64) -> io::Result<()> {
        let mut state = self.disk.state();
        state.count_call()?;
        state.inodes[self.inode]
            .current
            .resize(usize::try_from(length).unwrap(), 0);
        Ok(())
    }

    fn sync(&self) -> io::Result<()> {
        let mut state = self.disk.state();
        state.count_call()?;
        let fails = std::mem::take(&mut state.fails_next_fsync);
        let inode = &mut state.inodes[self.inode];
        if fails {
            inode.lose_dirty_sectors();
            return Err(io::Error::other("the test disk could not write"));
        }
        inode.sync();
        Ok(())
    }
}
