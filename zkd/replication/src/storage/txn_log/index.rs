//! A sparse index of the transaction logs in memory, so that finding a transaction does not cost a
//! scan of its file. The writer fills it, and so does every reader, including recovery.
//!
//! Invariants:
//! - An entry's zxid exceeds that of every earlier record in its file, although some servers log a
//!   zxid twice. A reader that starts there thus skips only smaller zxids.
//! - An entry is only a hint. The reader uses it only if it finds a valid record with that zxid at
//!   that offset, so a truncation, a purge or damage needs no update here.

use std::collections::BTreeMap;
use std::io;
use std::sync::Arc;

use parking_lot::Mutex;
use zkd_proto::ids::Zxid;
use zkd_proto::planted::{self, Planted};

use crate::storage::DiskFile;

/// Number of logs that have an index. The oldest log loses its index first.
const FILES_MAX: usize = 32;
/// Number of entries per [`DiskFile::read_chunk_bytes`]. A real log of 1 GiB has 64 KiB of them.
const ENTRIES_PER_CHUNK: usize = 4;

/// Position of one record in its log.
#[derive(Clone, Copy, Debug)]
pub(super) struct IndexEntry {
    pub(super) zxid: Zxid,
    pub(super) offset: u64,
}

/// The entries of one log, in ascending order of both fields.
#[derive(Debug)]
struct FileEntries {
    /// The [`DiskFile::identity`] of the log.
    identity: u64,
    entries: Mutex<Vec<IndexEntry>>,
}

/// Index of a server's transaction logs. Clones share their entries.
#[derive(Clone, Debug, Default)]
pub(in crate::storage) struct LogIndex {
    /// The logs, by the zxid in their names.
    files: Arc<Mutex<BTreeMap<Zxid, Arc<FileEntries>>>>,
}

/// Access to the index of one log, for a writer or reader that passes its records in order.
#[derive(Debug)]
pub(super) struct IndexCursor {
    file: Arc<FileEntries>,
    spacing_bytes: u64,
    /// The largest zxid that was passed.
    newest: Zxid,
    /// No record before this offset needs an entry.
    next_offset: u64,
}

impl LogIndex {
    /// Returns a cursor at the start of `file`, which is the log named after `first`.
    pub(super) fn open(&self, first: Zxid, file: &impl DiskFile) -> io::Result<IndexCursor> {
        let identity = file.identity()?;
        let mut files = self.files.lock();

        let known = files.remove(&first);
        let known = known.filter(|known| known.identity == identity);
        let entries = known.unwrap_or_else(|| {
            let entries = Mutex::default();
            Arc::new(FileEntries { identity, entries })
        });
        if files.len() == FILES_MAX {
            files.pop_first();
        }
        files.insert(first, Arc::clone(&entries));

        Ok(IndexCursor {
            file: entries,
            spacing_bytes: (file.read_chunk_bytes() / ENTRIES_PER_CHUNK) as u64,
            newest: Zxid::NONE,
            next_offset: 0,
        })
    }

    /// Works like [`Self::open`] for a new log, which may have the identity of an earlier one.
    pub(super) fn create(&self, first: Zxid, file: &impl DiskFile) -> io::Result<IndexCursor> {
        self.files.lock().remove(&first);
        self.open(first, file)
    }
}

impl IndexCursor {
    /// Returns the last entry whose zxid is less than `zxid`.
    pub(super) fn before(&self, zxid: Zxid) -> Option<IndexEntry> {
        if planted::is(Planted::IndexIgnored) {
            return None;
        }
        let entries = self.file.entries.lock();
        let count = entries.partition_point(|entry| entry.zxid < zxid);
        entries[..count].last().copied()
    }

    /// Passes the next record. The first one must be the first of the log, or have an entry.
    #[inline]
    pub(super) fn on_record(&mut self, zxid: Zxid, offset: u64) {
        if zxid <= self.newest {
            return;
        }
        self.newest = zxid;
        if offset >= self.next_offset {
            self.add_entry(IndexEntry { zxid, offset });
        }
    }

    /// Adds `entry`, unless another cursor has already indexed this part of the log.
    #[cold]
    fn add_entry(&mut self, entry: IndexEntry) {
        let mut entries = self.file.entries.lock();
        let is_new = entries.last().is_none_or(|last| {
            last.zxid < entry.zxid && last.offset + self.spacing_bytes <= entry.offset
        });
        if is_new {
            entries.push(entry);
        }

        let last_offset = entries.last().map_or(0, |last| last.offset);
        self.next_offset = last_offset + self.spacing_bytes;
    }
}
