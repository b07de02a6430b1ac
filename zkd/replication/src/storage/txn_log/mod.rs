//! The transaction log, in which a server records proposals, in zxid order, before it acknowledges
//! them.
//!
//! The format of `log.<hex zxid of its first transaction>` is:
//!
//! ```text
//! 16 bytes   "ZKLG", i32 version 2, i64 dbid 0              (only the magic is checked)
//! then, for each transaction
//!  8 bytes   i64 Adler-32 of the transaction's bytes        (high half 0)
//!  4 bytes   i32 length
//!  n bytes   TxnHeader, body, optional TxnDigest
//!  1 byte    'B'
//! then       zeros; a length of 0 or the end of the file ends the records
//! ```
//!
//! # Writing
//!
//! - The writer starts a new file with the first transaction after opening, a roll or a truncation,
//!   and never appends to an older file. It thus only overwrites zeros, so leftovers of a torn
//!   write cannot end up between valid records.
//! - A file's header is durable before anything outside its first sector is written. Recovery can
//!   therefore delete a file with a torn header without losing anything.
//! - The first fsync of a file also covers its name and its sync marker, concurrently.
//! - After each fsync, the writer updates the log's sync marker ([`super::sync_marker`]).
//!
//! # Preallocation
//!
//! As in Apache ZooKeeper, a file grows in steps of `preAllocSize` after its 16-byte header, and
//! keeps its zero padding. Only about the next 256 KiB of padding are written; the rest is sparse.
//! `fdatasync` then has no block to allocate (135 µs instead of 200 µs for a growing file, measured
//! on ext4), and an idle server uses little disk space. Large batches grow the file themselves.
//!
//! Each fill has a random size. The logs of an ensemble have the same offsets, so its servers would
//! otherwise all fill at the same write, and no quorum could hide the delay.
//!
//! The zeros are written one page at a time. A single write could become one 256 KiB folio in the
//! page cache, all of which would be accounted as written at every fsync of one page.
//!
//! # Reading
//!
//! The reader stops at the first invalid record, as Apache ZooKeeper does. [`super::corruption`]
//! then distinguishes a torn write from corruption. Counterpart: `FileTxnLog`, `FilePadding`.
//!
//! The log does not use `O_DIRECT`, because it is also read through the page cache. Preallocating
//! outside the commit path gained at most 4 %, and evicting old logs from the page cache nothing.

mod index;
mod reader;

use std::io;
use std::path::{Path, PathBuf};

pub(super) use index::LogIndex;
pub use reader::LogReader;
pub(super) use reader::{FileReader, HeaderStatus, LogEnding, ReadOutcome, ScannedLog};
use zkd_proto::ids::{Epoch, Zxid};
use zkd_proto::jute::Record;
use zkd_proto::prng::Prng;
use zkd_proto::record::persistence::FileHeader;

use self::index::IndexCursor;
use super::disk::{Dir, Disk, DiskFile};
use super::log_format::BATCH_MAX;
pub(super) use super::log_format::{RECORD_FRAMING_LEN, encode_record, file_name, list};
use super::sync_marker::{self, MarkerFile, SyncMarker};
use super::{StorageError, corruption};

/// Mean number of zero bytes that are physically written ahead of the last record.
const ZERO_FILL_AHEAD_BYTES: u64 = 256 * 1024;
/// No zeros are written after a batch of this size. Similar batches would use them up within a few
/// fsyncs, so that the log would be written twice to save little.
const ZERO_FILL_BATCH_BYTES_MAX: usize = 32 * 1024;
/// One page of zeros. Writing page by page keeps the page cache's folios small.
static ZERO_PAGE: [u8; 4096] = [0; 4096];
/// A file is extended when fewer than this many bytes of padding remain, as in Apache ZooKeeper.
const PADDING_LEFT_MIN: u64 = 4096;
/// Capacity in bytes to which the batch buffer shrinks after a write.
const BATCH_RETAINED_CAPACITY: usize = 4 * 1024 * 1024;

/// Consecutive transaction logs that end with the current one. There are several only with
/// `txnLogSizeLimitInKb`.
#[derive(Debug)]
pub struct LogChain {
    /// Zxid of the last transaction before these logs, which a snapshot has to reach.
    pub base: Zxid,
    pub names: Vec<String>,
}

impl LogChain {
    pub(super) fn after(base: Zxid) -> Self {
        Self {
            base,
            names: Vec::new(),
        }
    }
}

/// Writer that collects transactions and stores each batch with one write and one fsync.
#[derive(Debug)]
pub(super) struct LogWriter<D: Disk> {
    disk: D,
    /// `preAllocSize`; 0 lets files grow with their records.
    prealloc_bytes: u64,
    /// Whether zeros are written ahead of the records, which makes an fsync faster.
    pub(super) fills_ahead: bool,
    /// Draws the size of each zero fill.
    pub(super) fill_sizes: Prng,
    force_sync: bool,
    /// The file being written; `None` until the next append starts one.
    file: Option<OpenLog<D::File>>,
    /// Whether the next append starts a new file.
    rolls_on_next_append: bool,
    /// Encoded records that have not been written to `file` yet.
    batch: Vec<u8>,
    /// Offset in `batch` of its last record.
    last_record_offset: usize,
    /// Zxid of the last transaction of the history, whether written or still in `batch`.
    pub(super) last: Zxid,
    /// The files that were started since the last snapshot did.
    pub(super) chain: LogChain,
    /// The index of the files that this server has written or read.
    pub(super) index: LogIndex,
    /// Whether zkd computed the digest of the next transaction. True unless the worker changes it.
    pub(super) is_digest_from_zkd: bool,
    /// Newest epoch in `batch` whose digests zkd computed.
    batch_zkd_epoch: Option<Epoch>,
    /// The newest transaction that is known to be committed, for the next update of the marker.
    pub(super) committed: Option<Zxid>,
}

#[derive(Debug)]
struct OpenLog<F> {
    file: F,
    path: PathBuf,
    index: IndexCursor,
    /// The sync marker's file and contents; `None` if `forceSync` is off.
    marker: Option<(MarkerFile<F>, SyncMarker)>,
    /// True until the first fsync.
    is_new: bool,
    /// Offset after the last written record.
    position: u64,
    /// Offset up to which the file's blocks are allocated; `position <= filled`.
    allocated_end: u64,
    /// The file's length; `filled <= length` unless padding is off.
    length: u64,
}

impl<D: Disk> LogWriter<D> {
    /// Creates a writer that continues after the transaction `last`.
    pub(super) fn new(disk: D, prealloc_bytes: u64, force_sync: bool, last: Zxid) -> Self {
        Self {
            disk,
            prealloc_bytes,
            fills_ahead: true,
            fill_sizes: Prng::new(0),
            force_sync,
            file: None,
            rolls_on_next_append: false,
            batch: Vec::new(),
            last_record_offset: 0,
            last,
            chain: LogChain::after(last),
            index: LogIndex::default(),
            is_digest_from_zkd: true,
            batch_zkd_epoch: None,
            committed: None,
        }
    }

    /// Adds a transaction to the batch. Accesses the disk only to start a new file or if the batch
    /// is full.
    pub(super) fn append(&mut self, zxid: Zxid, txn: &[u8]) -> Result<(), StorageError> {
        if self.rolls_on_next_append || self.file.is_none() {
            self.close()?;
            self.file = None;
            self.rolls_on_next_append = false;
            self.file = Some(self.create_file(zxid)?);
            self.chain.names.push(file_name(zxid));
        }
        if self.batch.len() as u64 >= BATCH_MAX {
            self.sync()?;
        }
        if self.batch.capacity() - self.batch.len() < RECORD_FRAMING_LEN + txn.len() {
            self.grow_batch(RECORD_FRAMING_LEN + txn.len());
        }
        self.last_record_offset = self.batch.len();
        self.last = zxid;
        if let Some(log) = &mut self.file {
            let offset = log.position + self.last_record_offset as u64;
            log.index.on_record(zxid, offset);
        }
        if self.is_digest_from_zkd {
            self.batch_zkd_epoch = Some(zxid.epoch());
        }
        encode_record(txn, &mut self.batch);
        Ok(())
    }

    /// Makes space for a record of `count` bytes. The buffer does not double beyond a full batch.
    #[cold]
    fn grow_batch(&mut self, count: usize) {
        let len = self.batch.len();
        let doubling = len.min(BATCH_MAX as usize - len);
        self.batch.reserve_exact(count.max(doubling));
    }

    /// Writes the batch and, if `forceSync` is on, makes it durable.
    pub(super) fn sync(&mut self) -> Result<(), StorageError> {
        if self.batch.is_empty() {
            return Ok(());
        }

        let log = self
            .file
            .as_mut()
            .expect("append starts a file before it adds to the batch");
        let batch_start = log.position;
        let exceeds_sector = batch_start + self.batch.len() as u64 > corruption::SECTOR;
        if self.force_sync && log.is_new && exceeds_sector {
            log.fsync(&self.disk)?;
        }

        let fill_sizes = self.fills_ahead.then_some(&mut self.fill_sizes);
        log.write(&self.batch, self.prealloc_bytes, fill_sizes)?;
        self.batch.clear();
        self.batch.shrink_to(BATCH_RETAINED_CAPACITY);

        if self.force_sync {
            log.fsync(&self.disk)?;
            let end = log.position;
            let zkd_epoch = self.batch_zkd_epoch.take();
            log.update_marker(|old| SyncMarker {
                last_batch_offset: batch_start,
                last_record_offset: batch_start + self.last_record_offset as u64,
                end,
                last_fsynced_zxid: self.last,
                zkd_epoch: zkd_epoch.max(old.zkd_epoch),
                committed: self.committed.min(Some(self.last)),
                ..old
            })?;
        }
        Ok(())
    }

    /// Makes every appended transaction durable and records that the log is closed. Recovery then
    /// treats no part of it as a torn write.
    pub(super) fn close(&mut self) -> Result<(), StorageError> {
        self.sync()?;
        let Some(log) = &mut self.file else {
            return Ok(());
        };
        log.update_marker(|old| SyncMarker {
            last_batch_offset: old.end,
            ..old
        })
    }

    /// Records a commit that has arrived since the last fsync in the sync marker.
    pub(super) fn record_committed(&mut self, zxid: Option<Zxid>) -> Result<(), StorageError> {
        self.committed = zxid;
        let Some(log) = &mut self.file else {
            return Ok(());
        };
        log.update_marker(|old| SyncMarker {
            committed: zxid.min(Some(old.last_fsynced_zxid)),
            ..old
        })
    }

    /// Returns the number of bytes written to the current file.
    pub(super) fn current_file_bytes(&self) -> u64 {
        self.file.as_ref().map_or(0, |log| log.position)
    }

    /// Starts a new file with the next append.
    pub(super) fn roll(&mut self) {
        self.rolls_on_next_append = true;
    }

    /// Returns true if no appended transaction waits for [`Self::sync`].
    pub(super) fn is_synced(&self) -> bool {
        self.batch.is_empty()
    }

    /// Creates the log file that starts with `first`.
    fn create_file(&mut self, first: Zxid) -> Result<OpenLog<D::File>, StorageError> {
        let name = file_name(first);
        let path = self.disk.path(Dir::Log, &name);
        self.ensure_no_records(&name, &path)?;

        let file = self
            .disk
            .create(Dir::Log, &name)
            .map_err(|e| StorageError::io("create", &path, e))?;
        let index = self
            .index
            .create(first, &file)
            .map_err(|e| StorageError::io("stat", &path, e))?;
        let mut log = OpenLog {
            file,
            path,
            index,
            marker: None,
            is_new: true,
            position: 0,
            allocated_end: 0,
            length: FileHeader::LEN as u64,
        };
        let fill_sizes = self.fills_ahead.then_some(&mut self.fill_sizes);
        log.write(&FileHeader::log().to_vec(), self.prealloc_bytes, fill_sizes)?;

        if self.force_sync {
            let mut marker = SyncMarker::for_new_log(&log.file, self.last)
                .map_err(|e| StorageError::io("stat", &log.path, e))?;
            marker.committed = self.committed.min(Some(self.last));
            let file = sync_marker::create_unsynced(&self.disk, &name, marker)?;
            log.marker = Some((file, marker));
        } else {
            // A stale marker of an earlier log with the same name would be applied to this one.
            sync_marker::remove(&self.disk, &name)?;
        }
        Ok(log)
    }

    /// Fails if the file exists and contains a transaction, because overwriting it would destroy
    /// history. A file without records, left by a crash or a truncation, may be replaced.
    fn ensure_no_records(&self, name: &str, path: &Path) -> Result<(), StorageError> {
        let file = match self.disk.open(Dir::Log, name) {
            Ok(file) => file,
            Err(e) if e.kind() == io::ErrorKind::NotFound => return Ok(()),
            Err(e) => return Err(StorageError::io("open", path, e)),
        };
        let mut reader = FileReader::new(file, path.to_owned())?;
        let holds_records = reader.read_header()? == HeaderStatus::Valid
            && matches!(reader.next(), Ok(ReadOutcome::Record(_)));
        if holds_records {
            return Err(StorageError::Layout {
                path: path.to_owned(),
                what: "refusing to overwrite a log that already contains transactions".to_owned(),
            });
        }
        Ok(())
    }
}

impl<F: DiskFile> OpenLog<F> {
    /// Appends `batch`, and extends the padding if necessary. Without `fill_sizes`, it stays sparse.
    fn write(
        &mut self,
        batch: &[u8],
        prealloc_bytes: u64,
        fill_sizes: Option<&mut Prng>,
    ) -> Result<(), StorageError> {
        let end = self.position + batch.len() as u64;
        if prealloc_bytes > 0 {
            // Apache ZooKeeper checks before each record and zkd once per batch; the resulting
            // sizes are the same multiples.
            let mut length = self.length;
            while end + PADDING_LEFT_MIN >= length {
                length += prealloc_bytes;
            }
            if length != self.length {
                self.file
                    .set_len(length)
                    .map_err(|e| StorageError::io("extend", &self.path, e))?;
                self.length = length;
            }
        }

        self.write_at(self.position, batch)?;
        self.position = end;

        let is_past_filled = end > self.allocated_end;
        self.allocated_end = self.allocated_end.max(end);
        if let Some(sizes) = fill_sizes
            && prealloc_bytes > 0
            && is_past_filled
            && batch.len() < ZERO_FILL_BATCH_BYTES_MAX
        {
            self.zero_fill_ahead(ZERO_FILL_AHEAD_BYTES / 2 + sizes.below(ZERO_FILL_AHEAD_BYTES))?;
        }
        Ok(())
    }

    /// Makes the file durable and, the first time, also its name and its sync marker.
    fn fsync(&mut self, disk: &impl Disk<File = F>) -> Result<(), StorageError> {
        match (&self.marker, std::mem::take(&mut self.is_new)) {
            (Some((marker, _)), true) => disk.sync_with_dir(Dir::Log, &[&self.file, &marker.file]),
            _ => self.file.sync(),
        }
        .map_err(|e| StorageError::io("fsync", &self.path, e))
    }

    /// Writes the sync marker that `change` returns, if it differs from the current one.
    fn update_marker(
        &mut self,
        change: impl FnOnce(SyncMarker) -> SyncMarker,
    ) -> Result<(), StorageError> {
        let Some((file, marker)) = &mut self.marker else {
            return Ok(());
        };
        let changed = change(*marker);
        if changed != *marker {
            file.write(changed)
                .map_err(|e| StorageError::io("update the sync marker of", &self.path, e))?;
            *marker = changed;
        }
        Ok(())
    }

    /// Writes `count` zeros ahead of the last record.
    fn zero_fill_ahead(&mut self, count: u64) -> Result<(), StorageError> {
        let page = ZERO_PAGE.len() as u64;
        let to = self.length.min(self.allocated_end + count);
        while self.allocated_end < to {
            let rest = (page - self.allocated_end % page).min(to - self.allocated_end);
            let zeros = usize::try_from(rest).map_or(&ZERO_PAGE[..], |rest| &ZERO_PAGE[..rest]);
            self.write_at(self.allocated_end, zeros)?;
            self.allocated_end += rest;
        }
        Ok(())
    }

    fn write_at(&mut self, at: u64, bytes: &[u8]) -> Result<(), StorageError> {
        self.file
            .write_at(at, bytes)
            .map_err(|e| StorageError::io("write", &self.path, e))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::storage::faulty_disk::FaultyDisk;

    /// Returns the numbers of the writes, of 4 KB each, at which a server fills its log.
    fn filling_writes(seed: u64) -> Vec<i64> {
        let disk = FaultyDisk::with_unique_device_id();
        let mut writer = LogWriter::new(disk, 8 << 20, false, Zxid::ZERO);
        writer.fill_sizes = Prng::new(seed);

        let mut fills = Vec::new();
        for number in 1..=1500 {
            writer.append(Zxid(number), &[7; 4000]).unwrap();
            let before = writer.file.as_ref().unwrap().allocated_end;
            writer.sync().unwrap();
            if writer.file.as_ref().unwrap().allocated_end != before {
                fills.push(number);
            }
        }
        fills
    }

    #[test]
    fn servers_rarely_fill_their_logs_at_the_same_write() {
        let [first, second] = [1, 2].map(filling_writes);
        assert!((18..=28).contains(&first.len()), "{first:?}");
        let common = first.iter().filter(|number| second.contains(number));
        assert!(common.count() <= 3, "{first:?} {second:?}");
    }

    #[test]
    fn the_buffer_exceeds_a_full_batch_by_at_most_one_record() {
        for size in [3_000, 17_866, 900_000] {
            let mut writer =
                LogWriter::new(FaultyDisk::with_unique_device_id(), 0, false, Zxid::ZERO);
            for zxid in 1..=5_000_000 / size + 1 {
                writer.append(Zxid(zxid as i64), &vec![0; size]).unwrap();
                let max = BATCH_MAX as usize + RECORD_FRAMING_LEN + size;
                assert!(writer.batch.capacity() <= max, "{size}");
            }
        }
    }
}
