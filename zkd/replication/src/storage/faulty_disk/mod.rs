//! In-memory disk for the simulator and the storage tests. It fails in every way that a real one
//! may, and in no other.
//!
//! The storage code must survive this fault model:
//!
//! - **Lost writes.** After a crash, each unsynced 512-byte sector survives or not at random. A
//!   record can be torn, a later record can outlive an earlier one, and a file's length can be
//!   durable without its data.
//! - **Lost directory entries.** Of the creates, renames and removes since a directory's last
//!   fsync, only a prefix survives.
//! - **Failed fsyncs.** An fsync may fail, and the server must then stop. As on Linux, the kernel
//!   treats the data as written: reads still return it, and the next fsync succeeds without writing
//!   it. The next crash loses it unless it was rewritten.
//! - **Full disk.** A write fails partway.
//! - **Bit rot.** 1 or 2 bits flip in fsynced data of a transaction log
//!   ([`FaultyDisk::flip_bits_in_txn_log`]). A server cannot repair that alone, but must detect it.
//! - **Damage.** Any one file of a stopped server is changed or lost ([`FileDamage`]).
//!
//! Apart from bit rot and damage, data that was successfully fsynced is never lost.

mod damage;
#[cfg(test)]
mod test_support;

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::path::PathBuf;
use std::sync::Arc;

use parking_lot::Mutex;
use zkd_proto::prng::Prng;

pub use self::damage::FileDamage;
use super::error::EIO;
use crate::storage::{Dir, Disk, DiskFile};

const SECTOR: usize = 512;
/// Length of a transaction log's file header. Most of its bytes are not checked.
const LOG_HEADER: usize = 16;

/// Simulated disk with fault injection. Clones are handles to the same disk.
#[derive(Clone, Debug, Default)]
pub struct FaultyDisk {
    state: Arc<Mutex<DiskState>>,
}

#[derive(Clone, Debug, Default)]
struct DiskState {
    /// High bits of the identity of every file, which distinguish it from a copy on another disk.
    device: u64,
    /// Number of power failures so far.
    reboot_count: u64,
    inodes: BTreeMap<u64, Inode>,
    next_inode: u64,
    names: BTreeMap<(Dir, String), u64>,
    durable_names: BTreeMap<(Dir, String), u64>,
    unsynced_names: Vec<NameChange>,
    /// Number of fsyncs that succeed before one fails.
    fsyncs_until_failure: Option<u64>,
    /// If true, the failing fsync models a power loss: any part of its data may have reached the
    /// disk.
    failing_fsync_loses_power: bool,
    /// Bytes that may still be written before the disk is full.
    free_bytes: Option<usize>,
    /// If true, overwriting non-zero bytes needs no free space. If false, every write does, as on a
    /// copy-on-write file system.
    overwrites_in_place: bool,
    syncs: u64,
    /// See [`FaultyDisk::bytes_read`].
    bytes_read: u64,
    /// Number of mutating calls so far.
    mutating_call_count: u64,
    /// Number of the first mutating call that fails, and the generator that decides how much of it
    /// is performed if it is a write.
    first_failing_call: Option<(u64, Prng)>,
    /// Size in bytes of the longest write so far.
    longest_write: usize,
    /// If true, directory fsyncs do nothing (a planted bug).
    skips_dir_fsync: bool,
}

#[derive(Clone, Debug, Default)]
struct Inode {
    /// The contents that reads return.
    visible: Vec<u8>,
    /// The contents that are guaranteed to survive a crash.
    durable: Vec<u8>,
    dirty: BTreeSet<usize>,
    /// The sector whose reads fail, until the file is created again.
    unreadable_sector: Option<usize>,
}

#[derive(Clone, Debug)]
enum NameChange {
    Link(Dir, String, u64),
    Unlink(Dir, String),
    /// The old name, the new name and the inode.
    Rename(Dir, String, String, u64),
}

impl NameChange {
    fn dir(&self) -> Dir {
        match self {
            Self::Link(dir, ..) | Self::Unlink(dir, _) | Self::Rename(dir, ..) => *dir,
        }
    }

    /// Splits a rename into its two steps. The new name is linked first, so that a crash in between
    /// leaves both names, never neither.
    fn into_steps(self) -> Vec<Self> {
        match self {
            Self::Rename(dir, from, to, inode) => {
                vec![Self::Link(dir, to, inode), Self::Unlink(dir, from)]
            }
            step => vec![step],
        }
    }

    fn apply(self, names: &mut BTreeMap<(Dir, String), u64>) {
        match self {
            Self::Link(dir, name, inode) => {
                names.insert((dir, name), inode);
            }
            Self::Unlink(dir, name) => {
                names.remove(&(dir, name));
            }
            Self::Rename(dir, from, to, inode) => {
                names.insert((dir, to), inode);
                names.remove(&(dir, from));
            }
        }
    }
}

/// An open file of a [`FaultyDisk`].
#[derive(Debug)]
pub struct FaultyFile {
    disk: FaultyDisk,
    inode: u64,
}

impl FaultyDisk {
    /// Simulates a power loss. `prng` decides which unsynced data survives.
    pub fn simulate_power_loss(&self, prng: &mut Prng) {
        let mut state = self.state.lock();

        // Half of the crashes keep or lose all unsynced data; the other half tear it.
        let keep_all = prng.one_in(4);
        let lose_all = prng.one_in(3);
        for inode in state.inodes.values_mut() {
            inode.simulate_power_loss(prng, keep_all, lose_all);
        }

        let changes = std::mem::take(&mut state.unsynced_names).into_iter();
        let changes: Vec<_> = changes.flat_map(NameChange::into_steps).collect();
        let mut names = std::mem::take(&mut state.durable_names);
        let kept = if keep_all {
            changes.len()
        } else {
            prng.below(changes.len() as u64 + 1) as usize
        };
        for change in changes.into_iter().take(kept) {
            change.apply(&mut names);
        }
        state.names.clone_from(&names);
        state.durable_names = names;

        state.reboot_count += 1;
        state.fsyncs_until_failure = None;
        state.failing_fsync_loses_power = false;
        state.free_bytes = None;
    }

    /// Simulates a process crash: all written data stays visible, and pending faults are cleared.
    pub fn simulate_process_crash(&self) {
        let mut state = self.state.lock();
        state.fsyncs_until_failure = None;
        state.failing_fsync_loses_power = false;
        state.free_bytes = None;
    }

    /// Flips one bit in a fsynced record of any transaction log, or two bits of one byte, which no
    /// checksum can distinguish from a torn write. Returns the location, or `None` if there is no
    /// such record.
    ///
    /// A server that starts from this disk must detect the corruption or have every transaction.
    /// Detection is guaranteed only after a process crash, not after a power loss, because the
    /// log's fsynced offset is recorded without an fsync.
    pub fn flip_bits_in_txn_log(&self, prng: &mut Prng) -> Option<String> {
        let mut state = self.state.lock();
        let DiskState { names, inodes, .. } = &mut *state;
        let mut candidates = Vec::new();
        for ((dir, name), inode) in names.iter() {
            let file = &inodes[inode];
            let end = file.durable.iter().rposition(|byte| *byte != 0);
            if *dir == Dir::Log && name.starts_with("log.") {
                let synced = |at: &usize| !file.dirty.contains(&(at / SECTOR));
                let bytes = LOG_HEADER..end.map_or(0, |end| end + 1);
                candidates.extend(bytes.filter(synced).map(|at| (*inode, name, at)));
            }
        }
        let (inode, name, at) =
            *candidates.get(prng.below(candidates.len().max(1) as u64) as usize)?;
        let location = format!("{name} at {at}");
        let file = inodes.get_mut(&inode)?;
        let bits = if prng.one_in(2) { 1 } else { 5 };
        let flipped = file.durable[at] ^ bits << prng.below(6);
        file.durable[at] = flipped;
        file.visible[at] = flipped;
        Some(location)
    }

    /// Durably removes the files whose names match, as an operator does.
    pub fn remove_files(&self, matches: impl Fn(&str) -> bool) {
        let mut state = self.state.lock();
        state.names.retain(|(_, name), _| !matches(name));
        state.persist_names();
    }

    /// Durably removes all files of `dir`, as the loss of its volume does.
    pub fn lose_directory(&self, dir: Dir) {
        let mut state = self.state.lock();
        state.names.retain(|(of, _), _| *of != dir);
        state.durable_names.retain(|(of, _), _| *of != dir);
        state.unsynced_names.retain(|change| change.dir() != dir);
    }

    /// Returns true if a write or an fsync is going to fail.
    #[must_use]
    pub fn has_pending_fault(&self) -> bool {
        let state = self.state.lock();
        state.fsyncs_until_failure.is_some() || state.free_bytes.is_some()
    }

    /// Durably copies the files of another disk whose names match, as an operator does.
    pub fn copy_files(&self, from: &Self, matches: impl Fn(&str) -> bool) {
        let (mut state, from) = (self.state.lock(), from.state.lock());
        for (name, inode) in from.names.iter().filter(|((_, name), _)| matches(name)) {
            let number = state.add_inode(Inode::with_durable_contents(
                from.inodes[inode].visible.clone(),
            ));
            state.names.insert(name.clone(), number);
        }
        state.persist_names();
    }

    /// Returns an independent disk with the same files, which keep their identities.
    #[must_use]
    pub fn clone_with_identities(&self) -> Self {
        Self {
            state: Arc::new(Mutex::new(self.state.lock().clone())),
        }
    }

    /// Makes the power fail during the next fsync.
    pub fn lose_power_in_fsync(&self) {
        self.fail_after_n_fsyncs(0);
        self.state.lock().failing_fsync_loses_power = true;
    }

    /// Returns true if a failure of this disk must be followed by [`Self::simulate_power_loss`].
    #[must_use]
    pub fn is_power_loss_pending(&self) -> bool {
        self.state.lock().failing_fsync_loses_power
    }

    /// Lets `n` more fsyncs succeed. All later ones fail, until the process has died.
    pub fn fail_after_n_fsyncs(&self, n: u64) {
        self.state.lock().fsyncs_until_failure = Some(n);
    }

    /// Plants a bug: directory fsyncs do nothing from now on.
    pub fn skip_directory_fsyncs(&self) {
        self.state.lock().skips_dir_fsync = true;
    }

    /// Makes the disk full after `bytes` more have been written.
    pub fn fill_up_after(&self, bytes: usize) {
        self.state.lock().free_bytes = Some(bytes);
    }

    /// Returns the number of bytes read so far, except for sectors of zeros: padding is sparse.
    #[must_use]
    pub fn bytes_read(&self) -> u64 {
        self.state.lock().bytes_read
    }

    /// Returns the number of file fsyncs so far.
    #[must_use]
    pub(crate) fn sync_count(&self) -> u64 {
        self.state.lock().syncs
    }
}

impl Inode {
    fn with_durable_contents(bytes: Vec<u8>) -> Self {
        Self {
            durable: bytes.clone(),
            visible: bytes,
            ..Self::default()
        }
    }

    fn mark_dirty(&mut self, from: usize, to: usize) {
        self.dirty.extend(from / SECTOR..to.div_ceil(SECTOR));
    }

    fn sync(&mut self) {
        for sector in std::mem::take(&mut self.dirty) {
            self.persist_sector(sector);
        }
        self.durable.resize(self.visible.len(), 0);
    }

    fn persist_sector(&mut self, sector: usize) {
        let from = sector * SECTOR;
        let to = self.visible.len().min(from + SECTOR);
        if from < to {
            if self.durable.len() < to {
                self.durable.resize(to, 0);
            }
            self.durable[from..to].copy_from_slice(&self.visible[from..to]);
        }
    }

    fn simulate_power_loss(&mut self, prng: &mut Prng, keep_all: bool, lose_all: bool) {
        let dirty = std::mem::take(&mut self.dirty);
        let length = self.visible.len();
        if length != self.durable.len() && (keep_all || (!lose_all && prng.one_in(2))) {
            self.durable.resize(length, 0);
        }
        for sector in dirty {
            if keep_all || (!lose_all && prng.one_in(2)) {
                self.persist_sector(sector);
            }
        }
        self.visible.clone_from(&self.durable);
    }
}

impl DiskState {
    fn persist_names(&mut self) {
        self.unsynced_names.clear();
        self.durable_names.clone_from(&self.names);
    }

    fn add_inode(&mut self, inode: Inode) -> u64 {
        self.inodes.insert(self.next_inode, inode);
        self.next_inode += 1;
        self.next_inode - 1
    }

    fn lookup(&self, dir: Dir, name: &str) -> io::Result<u64> {
        let inode = self.names.get(&(dir, name.to_owned()));
        inode.copied().ok_or(io::ErrorKind::NotFound.into())
    }

    fn change_name(&mut self, change: NameChange) {
        change.clone().apply(&mut self.names);
        self.unsynced_names.push(change);
    }

    /// Counts a mutating call, and fails if the disk's failure point has been reached.
    fn count_call_or_fail(&mut self) -> io::Result<()> {
        self.mutating_call_count += 1;
        match self.first_failing_call {
            Some((at, _)) if self.mutating_call_count >= at => {
                Err(io::Error::other("the test disk has failed"))
            }
            _ => Ok(()),
        }
    }

    /// Returns how many of `length` bytes at `from` are written, and the result of the call.
    fn write_len_and_result(
        &mut self,
        inode: u64,
        from: usize,
        length: usize,
    ) -> (usize, io::Result<()>) {
        self.longest_write = self.longest_write.max(length);
        let mut result = self.count_call_or_fail();
        let mut count = match &mut self.first_failing_call {
            Some((at, prng)) if *at == self.mutating_call_count => {
                prng.between(0, length as u64) as usize
            }
            _ if result.is_err() => 0,
            _ => length,
        };

        // A block of zeros may be sparse and need space.
        let old = self.inodes[&inode].visible.get(from..from + count);
        let has_data = |block: &[u8]| block.iter().any(|byte| *byte != 0);
        let is_allocated =
            self.overwrites_in_place && old.is_some_and(|old| old.chunks(SECTOR).all(has_data));
        if let Some(free) = self.free_bytes.as_mut().filter(|_| !is_allocated) {
            if count > *free {
                count = *free;
                result = Err(io::ErrorKind::StorageFull.into());
            }
            *free -= count;
        }
        (count, result)
    }

    fn record_fsync(&mut self) -> bool {
        self.syncs += 1;
        match &mut self.fsyncs_until_failure {
            Some(0) => true,
            Some(n) => {
                *n -= 1;
                false
            }
            None => false,
        }
    }
}

impl Disk for FaultyDisk {
    type File = FaultyFile;

    fn list(&self, dir: Dir) -> io::Result<Vec<String>> {
        let state = self.state.lock();
        Ok(state
            .names
            .keys()
            .filter(|(d, _)| *d == dir)
            .map(|(_, name)| name.clone())
            .collect())
    }

    fn open(&self, dir: Dir, name: &str) -> io::Result<FaultyFile> {
        Ok(FaultyFile {
            inode: self.state.lock().lookup(dir, name)?,
            disk: self.clone(),
        })
    }

    fn create(&self, dir: Dir, name: &str) -> io::Result<FaultyFile> {
        let mut state = self.state.lock();
        state.count_call_or_fail()?;
        let existing = state.names.get(&(dir, name.to_owned())).copied();
        let inode = if let Some(inode) = existing {
            if let Some(file) = state.inodes.get_mut(&inode) {
                let length = file.visible.len();
                file.mark_dirty(0, length);
                file.visible.clear();
                file.unreadable_sector = None;
            }
            inode
        } else {
            let inode = state.add_inode(Inode::default());
            state.change_name(NameChange::Link(dir, name.to_owned(), inode));
            inode
        };
        Ok(FaultyFile {
            disk: self.clone(),
            inode,
        })
    }

    fn rename(&self, dir: Dir, from: &str, to: &str) -> io::Result<()> {
        let mut state = self.state.lock();
        state.count_call_or_fail()?;
        let inode = state.lookup(dir, from)?;
        state.change_name(NameChange::Rename(
            dir,
            from.to_owned(),
            to.to_owned(),
            inode,
        ));
        Ok(())
    }

    fn remove(&self, dir: Dir, name: &str) -> io::Result<()> {
        let mut state = self.state.lock();
        state.count_call_or_fail()?;
        let inode = state.lookup(dir, name)?;
        let length = state.inodes[&inode].visible.len();
        state.free_bytes = state.free_bytes.map(|free| free + length);
        state.change_name(NameChange::Unlink(dir, name.to_owned()));
        Ok(())
    }

    fn sync_dir(&self, dir: Dir) -> io::Result<()> {
        let mut state = self.state.lock();
        state.count_call_or_fail()?;
        if state.skips_dir_fsync {
            return Ok(());
        }
        let (done, rest): (Vec<_>, Vec<_>) = std::mem::take(&mut state.unsynced_names)
            .into_iter()
            .partition(|change| change.dir() == dir);
        state.unsynced_names = rest;
        for change in done {
            change.apply(&mut state.durable_names);
        }
        Ok(())
    }

    /// Varies the order, so that a failure can leave any one file durable without the others.
    fn sync_files(&self, files: &[&FaultyFile]) -> io::Result<()> {
        let mut files = files.to_vec();
        if self.sync_count().is_multiple_of(3) {
            files.reverse();
        }
        files.iter().try_for_each(|file| file.sync())
    }

    fn boot_id(&self) -> Option<u64> {
        Some(self.state.lock().reboot_count + 1)
    }

    fn path(&self, dir: Dir, name: &str) -> PathBuf {
        let dir = match dir {
            Dir::Snap => "snap",
            Dir::Log => "log",
        };
        PathBuf::from(dir).join(name)
    }
}

impl FaultyFile {
    fn with_inode<T>(&self, f: impl FnOnce(&mut Inode) -> T) -> T {
        let mut state = self.disk.state.lock();
        f(state
            .inodes
            .get_mut(&self.inode)
            .expect("inodes live as long as the disk"))
    }
}

impl DiskFile for FaultyFile {
    fn size(&self) -> io::Result<u64> {
        Ok(self.with_inode(|inode| inode.visible.len() as u64))
    }

    fn identity(&self) -> io::Result<u64> {
        Ok(self.disk.state.lock().device << 32 | self.inode)
    }

    /// Small, so that the short logs of a simulation span many reads.
    fn read_chunk_bytes(&self) -> usize {
        4 * SECTOR
    }

    fn read_at(&self, offset: u64, into: &mut [u8]) -> io::Result<usize> {
        let count = self.with_inode(|inode| -> io::Result<usize> {
            let from = usize::try_from(offset)
                .map_err(io::Error::other)?
                .min(inode.visible.len());
            let mut count = into.len().min(inode.visible.len() - from);
            match inode.unreadable_sector {
                Some(bad) if count > 0 && from / SECTOR == bad => {
                    return Err(io::Error::from_raw_os_error(EIO));
                }
                Some(bad) if from / SECTOR < bad => count = count.min(bad * SECTOR - from),
                _ => {}
            }

            into[..count].copy_from_slice(&inode.visible[from..from + count]);
            Ok(count)
        })?;

        let sectors = into[..count].chunks(SECTOR);
        let stored = sectors.filter(|sector| **sector != [0; SECTOR][..sector.len()]);
        self.disk.state.lock().bytes_read += stored.map(<[u8]>::len).sum::<usize>() as u64;
        Ok(count)
    }

    fn write_at(&self, offset: u64, bytes: &[u8]) -> io::Result<()> {
        let from = usize::try_from(offset).map_err(io::Error::other)?;
        let (count, result) =
            self.disk
                .state
                .lock()
                .write_len_and_result(self.inode, from, bytes.len());
        self.with_inode(|inode| {
            let to = from + count;
            if inode.visible.len() < to {
                inode.visible.resize(to, 0);
            }
            inode.visible[from..to].copy_from_slice(&bytes[..count]);
            inode.mark_dirty(from, to);
        });
        result
    }

    fn set_len(&self, length: u64) -> io::Result<()> {
        self.disk.state.lock().count_call_or_fail()?;
        let length = usize::try_from(length).map_err(io::Error::other)?;
        self.with_inode(|inode| {
            let before = inode.visible.len();
            inode.visible.resize(length, 0);
            inode.mark_dirty(before.min(length), before.max(length));
        });
        Ok(())
    }

    fn sync(&self) -> io::Result<()> {
        self.disk.state.lock().count_call_or_fail()?;
        if self.disk.state.lock().record_fsync() {
            if !self.disk.is_power_loss_pending() {
                self.with_inode(|inode| inode.dirty.clear());
            }
            return Err(io::Error::other("the simulated sync failed"));
        }
        self.with_inode(Inode::sync);
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn synced_bytes_survive_every_crash_and_unsynced_ones_some() {
        let mut survived = [0, 0];
        for seed in 0..200 {
            let disk = FaultyDisk::default();
            let file = disk.create(Dir::Log, "a").unwrap();
            file.write_at(0, b"synced").unwrap();
            file.sync().unwrap();
            disk.sync_dir(Dir::Log).unwrap();
            file.write_at(6, b" and not").unwrap();
            disk.simulate_power_loss(&mut Prng::new(seed));
            let mut bytes = [0; 32];
            let count = disk
                .open(Dir::Log, "a")
                .unwrap()
                .read_at(0, &mut bytes)
                .unwrap();
            assert_eq!(&bytes[..6], b"synced");
            survived[usize::from(&bytes[6..count] == b" and not")] += 1;
        }
        assert!(survived.iter().all(|count| *count > 20), "{survived:?}");
    }

    /// Models how Linux treats pages whose writeback failed.
    #[test]
    fn data_of_a_failed_fsync_stays_readable_until_power_loss() {
        for is_rewritten in [false, true] {
            let disk = FaultyDisk::default();
            let file = disk.create(Dir::Log, "a").unwrap();
            disk.sync_dir(Dir::Log).unwrap();
            disk.fail_after_n_fsyncs(0);
            file.write_at(0, b"lost").unwrap();
            file.sync().unwrap_err();
            disk.simulate_process_crash();
            let read = || {
                let mut bytes = [0; 4];
                let file = disk.open(Dir::Log, "a").unwrap();
                file.read_at(0, &mut bytes).unwrap();
                bytes
            };
            assert_eq!(read(), *b"lost");
            if is_rewritten {
                file.write_at(0, b"lost").unwrap();
            }
            file.sync().unwrap();
            disk.simulate_power_loss(&mut Prng::new(1));
            assert_eq!(read() == *b"lost", is_rewritten);
        }
    }

    #[test]
    fn bits_flip_only_in_fsynced_log_data() {
        let disk = FaultyDisk::default();
        assert_eq!(disk.flip_bits_in_txn_log(&mut Prng::new(1)), None);
        for name in ["log.1", "synced.1"] {
            let file = disk.create(Dir::Log, name).unwrap();
            file.write_at(0, &[1; 600]).unwrap();
            file.sync().unwrap();
            file.write_at(512, &[2; 600]).unwrap();
        }
        for seed in 0..50 {
            let location = disk.flip_bits_in_txn_log(&mut Prng::new(seed)).unwrap();
            let at: usize = location.strip_prefix("log.1 at ").unwrap().parse().unwrap();
            assert!((LOG_HEADER..512).contains(&at), "{location}");
        }
    }

    #[test]
    fn a_name_is_durable_only_after_the_directory_was_synced() {
        let mut found = [0, 0];
        for seed in 0..200 {
            let disk = FaultyDisk::default();
            disk.create(Dir::Snap, "tmp").unwrap().sync().unwrap();
            disk.rename(Dir::Snap, "tmp", "final").unwrap();
            disk.simulate_power_loss(&mut Prng::new(seed));
            found[usize::from(disk.open(Dir::Snap, "final").is_ok())] += 1;
        }
        assert!(found.iter().all(|count| *count > 20), "{found:?}");
    }

    #[test]
    fn a_torn_write_keeps_the_length_and_each_sector_independently() {
        for (keep_all, lose_all, expected) in [
            (true, false, &["xx"][..]),
            (false, true, &[""]),
            (false, false, &["", "\0\0", "\0x", "x", "x\0", "xx"]),
        ] {
            let outcomes = (0..100).map(|seed| {
                let mut inode = Inode {
                    visible: vec![b'x'; 2 * SECTOR],
                    ..Inode::default()
                };
                inode.mark_dirty(0, 2 * SECTOR);
                inode.simulate_power_loss(&mut Prng::new(seed), keep_all, lose_all);
                String::from_utf8(inode.visible.into_iter().step_by(SECTOR).collect()).unwrap()
            });
            assert_eq!(Vec::from_iter(BTreeSet::from_iter(outcomes)), expected);
        }
    }

    #[test]
    fn bit_rot_flips_1_or_2_bits_and_reaches_the_last_byte() {
        for seed in 0..20 {
            let disk = FaultyDisk::default();
            disk.put(Dir::Log, "log.1", &[0xff; LOG_HEADER + 1]);
            disk.flip_bits_in_txn_log(&mut Prng::new(seed)).unwrap();
            let flipped = disk.get(Dir::Log, "log.1")[LOG_HEADER].count_zeros();
            assert!((1..=2).contains(&flipped), "seed {seed}");
        }
    }

    #[test]
    fn fsyncs_fail_from_the_chosen_one_on() {
        let disk = FaultyDisk::default();
        let file = disk.create(Dir::Log, "a").unwrap();
        disk.fail_after_n_fsyncs(2);
        assert_eq!(
            [(); 4].map(|()| file.sync().is_ok()),
            [true, true, false, false]
        );
        assert!(!disk.is_power_loss_pending());
        disk.lose_power_in_fsync();
        assert!(disk.is_power_loss_pending());
    }

    #[test]
    fn a_full_or_failed_disk_stores_nothing_more() {
        let disk = FaultyDisk::default();
        let file = disk.create(Dir::Log, "a").unwrap();
        disk.fill_up_after(2);
        file.write_at(0, b"ab").unwrap();
        file.write_at(2, b"c").unwrap_err();
        disk.simulate_process_crash();
        disk.fail_from_nth_call(1, 0);
        file.sync().unwrap_err();
        file.write_at(2, b"d").unwrap_err();
        assert_eq!(disk.get(Dir::Log, "a"), b"ab");
    }

    #[test]
    fn matching_files_are_copied_durably() {
        let (from, to) = (FaultyDisk::default(), FaultyDisk::default());
        from.put(Dir::Log, "a", b"copied");
        from.put(Dir::Log, "b", b"skipped");
        to.copy_files(&from, |name| name == "a");
        to.simulate_power_loss(&mut Prng::new(1));
        assert_eq!(to.names(Dir::Log), ["a"]);
        assert_eq!(to.get(Dir::Log, "a"), b"copied");
    }
}
