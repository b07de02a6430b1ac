//! Reads the records of one transaction log, or of all logs in order.

use std::collections::VecDeque;
use std::io;
use std::path::PathBuf;

use bytes::Bytes;
use zkd_proto::ids::Zxid;
use zkd_proto::jute::Record;
use zkd_proto::record::persistence::FileHeader;

use super::index::{IndexCursor, LogIndex};
use crate::storage::StorageError;
use crate::storage::corruption::{self, TailKind};
use crate::storage::disk::{Dir, Disk, DiskFile, read_full};
use crate::storage::log_format::{
    END_OF_RECORD, LogRecord, RECORD_FRAMING_LEN, TXN_MIN, list, valid_record_zxid_at,
};
use crate::storage::sync_marker::{self, SyncMarker};

/// Result of reading a log's 16-byte header.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(in crate::storage) enum HeaderStatus {
    /// The header is valid.
    Valid,
    /// The file contains at most part of a header: the server crashed while creating it.
    Torn,
}

/// Result of reading the next record of a log file.
#[derive(Debug)]
pub(in crate::storage) enum ReadOutcome {
    Record(LogRecord),
    /// The file's records end at this offset.
    End(u64, LogEnding),
}

/// How the records of a log file end.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(in crate::storage) enum LogEnding {
    /// Only zeros or the end of the file follow.
    Clean,
    /// A torn write follows, or the header is incomplete.
    Torn,
    /// Only zeros or the end of the file follow, although the log had been fsynced further.
    EndsBeforeFsyncedOffset,
}

/// Reads the records of one file in chunks.
#[derive(Debug)]
pub(in crate::storage) struct FileReader<F> {
    file: F,
    path: PathBuf,
    size: u64,
    /// The current read buffer, of which the first `taken` bytes are consumed.
    chunk: Bytes,
    taken: usize,
    /// File offset of the end of `chunk`.
    chunk_end: u64,
    /// The log's sync marker, if it has one.
    marker: Option<SyncMarker>,
    /// Zxid and offset of the last record that was read.
    last_zxid_and_offset: Option<(Zxid, u64)>,
}

impl<F: DiskFile> FileReader<F> {
    pub(in crate::storage) fn new(file: F, path: PathBuf) -> Result<Self, StorageError> {
        let size = file
            .size()
            .map_err(|e| StorageError::io("get the size of", &path, e))?;
        Ok(Self {
            file,
            path,
            size,
            chunk: Bytes::new(),
            taken: 0,
            chunk_end: 0,
            marker: None,
            last_zxid_and_offset: None,
        })
    }

    /// Opens the log `name` together with its sync marker.
    pub(in crate::storage) fn open<D: Disk<File = F>>(
        disk: &D,
        name: &str,
    ) -> Result<Self, StorageError> {
        let path = disk.path(Dir::Log, name);
        let file = disk
            .open(Dir::Log, name)
            .map_err(|e| StorageError::io("open", &path, e))?;
        let marker = sync_marker::read_if_matches_log(disk, name, &file)?;
        let mut reader = Self::new(file, path)?;
        reader.marker = marker;
        Ok(reader)
    }

    /// Moves to the first valid record after the corruption at `offset`. Returns its offset, if
    /// there is one.
    pub(in crate::storage) fn skip_corruption(
        &mut self,
        offset: u64,
    ) -> Result<Option<u64>, StorageError> {
        let next = corruption::find_next_valid_record(&self.file, offset + 1, self.size)
            .map_err(|e| StorageError::io("read", &self.path, e))?;
        self.chunk = Bytes::new();
        self.taken = 0;
        self.chunk_end = next.unwrap_or(self.size);
        Ok(next)
    }

    /// Moves forward to the last indexed record before `zxid` that is intact. If the log is then
    /// truncated at `zxid`, that record shows recovery that any skipped corruption precedes it.
    fn seek(&mut self, index: &IndexCursor, mut zxid: Zxid) -> Result<(), StorageError> {
        while let Some(entry) = index.before(zxid)
            && entry.offset > self.offset()
        {
            let found = LogRecord::read_at(&self.file, self.size, entry.offset)
                .map_err(|e| StorageError::io("read", &self.path, e))?;
            if found.is_some_and(|(record, _)| record.zxid == entry.zxid) {
                self.chunk = Bytes::new();
                self.taken = 0;
                self.chunk_end = entry.offset;
                break;
            }
            zxid = entry.zxid;
        }
        Ok(())
    }

    /// Returns the offset of the next record.
    fn offset(&self) -> u64 {
        self.chunk_end - (self.chunk.len() - self.taken) as u64
    }

    /// Buffers at least `count` bytes if the file has them. Returns the number of buffered bytes.
    fn fill_buf(&mut self, count: usize) -> Result<usize, StorageError> {
        let buffered = self.chunk.len() - self.taken;
        if buffered >= count || self.chunk_end >= self.size {
            return Ok(buffered);
        }
        let left = usize::try_from(self.size - self.chunk_end).unwrap_or(usize::MAX);
        let wanted = self.file.read_chunk_bytes().max(count - buffered);
        let mut next = vec![0; buffered + left.min(wanted)];
        next[..buffered].copy_from_slice(&self.chunk[self.taken..]);
        let read = read_at_least(
            &self.file,
            self.chunk_end,
            &mut next[buffered..],
            count - buffered,
        )
        .map_err(|e| StorageError::io("read", &self.path, e))?;
        next.truncate(buffered + read);
        self.chunk_end += read as u64;
        if next.len() < count {
            // The file was truncated after its size was read, so it ends where the read stopped.
            self.size = self.size.min(self.chunk_end);
        }
        self.chunk = Bytes::from(next);
        self.taken = 0;
        Ok(self.chunk.len())
    }

    fn available(&self) -> &[u8] {
        &self.chunk[self.taken..]
    }

    /// Reads the header.
    pub(in crate::storage) fn read_header(&mut self) -> Result<HeaderStatus, StorageError> {
        self.fill_buf(FileHeader::LEN)?;
        let expected = FileHeader::log().to_vec();
        let found = self.available();
        if found.len() >= FileHeader::LEN && found[..4] == expected[..4] {
            self.taken += FileHeader::LEN;
            return Ok(HeaderStatus::Valid);
        }

        let found = &found[..found.len().min(FileHeader::LEN)];
        let matching_len = found
            .iter()
            .zip(&expected)
            .take_while(|(a, b)| a == b)
            .count();
        let is_torn = found[matching_len..].iter().all(|b| *b == 0)
            && corruption::is_zero(&self.file, found.len() as u64, self.size)
                .map_err(|e| StorageError::io("read", &self.path, e))?;

        let fsynced_end = self.marker.map_or(0, |marker| marker.end);
        if is_torn && fsynced_end <= FileHeader::LEN as u64 {
            return Ok(HeaderStatus::Torn);
        }
        if is_torn {
            return Err(StorageError::corrupt(
                &self.path,
                0,
                format!("the log is empty, but was fsynced up to offset {fsynced_end}"),
            ));
        }
        Err(StorageError::corrupt(
            &self.path,
            0,
            "invalid transaction log header: expected the magic ZKLG".to_owned(),
        ))
    }

    /// Reads the next record.
    pub(in crate::storage) fn next(&mut self) -> Result<ReadOutcome, StorageError> {
        let offset = self.offset();
        if self.fill_buf(RECORD_FRAMING_LEN)? < RECORD_FRAMING_LEN {
            return self.handle_invalid_record(offset, None);
        }

        let head = self.available();
        let checksum = i64::from_be_bytes(head[..8].try_into().expect("the slice has 8 bytes"));
        let length = i32::from_be_bytes(head[8..12].try_into().expect("the slice has 4 bytes"));
        if length == 0 {
            return self.handle_invalid_record(offset, Some(length));
        }
        let Ok(count) = usize::try_from(length) else {
            return self.handle_invalid_record(offset, Some(length));
        };

        let total = count + RECORD_FRAMING_LEN;
        if offset + total as u64 > self.size || self.fill_buf(total)? < total {
            return self.handle_invalid_record(offset, Some(length));
        }

        let start = self.taken + 12;
        let payload = &self.chunk[start..start + count];
        if self.chunk[start + count] != END_OF_RECORD
            || i64::from(simd_adler32::adler32(&payload)) != checksum
        {
            return self.handle_invalid_record(offset, Some(length));
        }
        if count < TXN_MIN {
            return Err(StorageError::corrupt(
                &self.path,
                offset,
                format!("a transaction of {count} bytes is too short for its header"),
            ));
        }

        let zxid = i64::from_be_bytes(payload[12..20].try_into().expect("the slice has 8 bytes"));
        let txn = self.chunk.slice(start..start + count);
        self.taken += total;
        self.last_zxid_and_offset = Some((Zxid(zxid), offset));
        Ok(ReadOutcome::Record(LogRecord {
            zxid: Zxid(zxid),
            txn,
            offset,
        }))
    }

    /// Returns the file's current size if there is now a valid record at `offset`.
    ///
    /// A running server may append while its log is read. A record that was incomplete at first is
    /// corrupt only if it is still incomplete after later records have been seen.
    fn new_size_if_record_appeared(&self, offset: u64) -> io::Result<Option<u64>> {
        let mut length = [0; 4];
        read_full(&self.file, offset + 8, &mut length)?;
        let size = self.file.size()?;
        let record = valid_record_zxid_at(&self.file, size, offset, i32::from_be_bytes(length))?;
        Ok(record.map(|_| size))
    }

    /// Handles the absence of a valid record at `offset`, whose length field was read as `length`.
    #[cold]
    fn handle_invalid_record(
        &mut self,
        offset: u64,
        length: Option<i32>,
    ) -> Result<ReadOutcome, StorageError> {
        let kind = corruption::classify_tail(&self.file, self.size, offset, length, self.marker);
        let new_size = self.new_size_if_record_appeared(offset);
        let (kind, new_size) = kind
            .and_then(|verdict| Ok((verdict, new_size?)))
            .map_err(|e| StorageError::io("read", &self.path, e))?;

        if let Some(size) = new_size {
            self.size = size;
            self.chunk = Bytes::new();
            self.taken = 0;
            self.chunk_end = offset;
            return self.next();
        }

        match kind {
            TailKind::End => Ok(ReadOutcome::End(offset, LogEnding::Clean)),
            TailKind::EndsBeforeFsyncedOffset => {
                Ok(ReadOutcome::End(offset, LogEnding::EndsBeforeFsyncedOffset))
            }
            TailKind::Torn => Ok(ReadOutcome::End(offset, LogEnding::Torn)),
            TailKind::Corrupt(what) => Err(StorageError::corrupt(&self.path, offset, what)),
        }
    }
}

/// Reads into `into` until it has `count_min` bytes or the file ends, and returns the number of bytes
/// read. A read stops short before a bad sector, so the records in front of that stay readable.
fn read_at_least(
    file: &impl DiskFile,
    offset: u64,
    into: &mut [u8],
    count_min: usize,
) -> io::Result<usize> {
    let mut done = 0;
    while done < count_min.min(into.len()) {
        match file.read_at(offset + done as u64, &mut into[done..])? {
            0 => break,
            count => done += count,
        }
    }
    Ok(done)
}

/// Summary of a log file that was read to its end.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(in crate::storage) struct ScannedLog {
    pub name: String,
    /// Offset at which the records end, or 0 if the file has no header.
    pub records_end: u64,
    /// The file's length.
    pub size: u64,
    pub ending: LogEnding,
    /// Zxid and offset of the last record.
    pub last_zxid_and_offset: Option<(Zxid, u64)>,
    /// The log's sync marker, if it has one.
    pub marker: Option<SyncMarker>,
}

impl ScannedLog {
    /// Returns true if the file ends exactly after a record, as it does after a truncation.
    pub(in crate::storage) fn is_unpadded(&self) -> bool {
        self.last_zxid_and_offset.is_some() && self.records_end == self.size
    }
}

/// Reader of the records in all transaction logs, starting with the file that may contain `from`.
#[derive(Debug)]
pub struct LogReader<D: Disk> {
    disk: D,
    from: Zxid,
    /// Files not opened yet.
    unopened_files: VecDeque<(Zxid, String)>,
    current: Option<(String, FileReader<D::File>)>,
    scanned: Vec<ScannedLog>,
    index: Option<LogIndex>,
    /// The position in `index` of the current file's reader.
    index_cursor: Option<IndexCursor>,
}

impl<D: Disk> LogReader<D> {
    /// Creates a reader of all records with a zxid of at least `from`.
    ///
    /// # Errors
    /// If the directory cannot be listed.
    pub fn new(disk: &D, from: Zxid) -> Result<Self, StorageError> {
        let mut files: VecDeque<_> = list(disk)?.into();
        while files.get(1).is_some_and(|(first, _)| *first <= from) {
            files.pop_front();
        }
        Ok(Self {
            disk: disk.clone(),
            from,
            unopened_files: files,
            current: None,
            scanned: Vec::new(),
            index: None,
            index_cursor: None,
        })
    }

    /// Works like [`Self::new`], but skips most of the records before `from` that `index` covers,
    /// without validating them. Adds the records that it reads to `index`.
    pub(in crate::storage) fn with_index(
        disk: &D,
        from: Zxid,
        index: &LogIndex,
    ) -> Result<Self, StorageError> {
        let mut reader = Self::new(disk, from)?;
        reader.index = Some(index.clone());
        Ok(reader)
    }

    /// Returns the next record, or `None` after the last.
    ///
    /// # Errors
    /// If a file cannot be read or is corrupt.
    pub fn next_record(&mut self) -> Result<Option<LogRecord>, StorageError> {
        loop {
            match self.next_scanned_record()? {
                Some(record) if record.zxid < self.from => {}
                next => return Ok(next),
            }
        }
    }

    /// Works like [`Self::next_record`], but also returns the records that are read only to reach
    /// `from`.
    #[inline]
    pub(in crate::storage) fn next_scanned_record(
        &mut self,
    ) -> Result<Option<LogRecord>, StorageError> {
        loop {
            if self.current.is_none() && !self.open_next()? {
                return Ok(None);
            }
            let Some((_, reader)) = &mut self.current else {
                continue;
            };
            match reader.next()? {
                ReadOutcome::Record(record) => {
                    if let Some(cursor) = &mut self.index_cursor {
                        cursor.on_record(record.zxid, record.offset);
                    }
                    return Ok(Some(record));
                }
                ReadOutcome::End(end, ending) => self.finish_file(end, ending),
            }
        }
    }

    /// Moves past the corruption at `offset` of the current file, and returns true if it hides only
    /// records before `from`. The intact records on both sides of it must show that. Otherwise the
    /// reader must not be used further.
    pub(in crate::storage) fn skip_corruption_before_start(
        &mut self,
        offset: u64,
    ) -> Result<bool, StorageError> {
        let is_record = offset >= FileHeader::LEN as u64;
        let Some((_, reader)) = self.current.as_mut().filter(|_| is_record) else {
            return Ok(false);
        };
        let Some(next_offset) = reader.skip_corruption(offset)? else {
            return Ok(false);
        };

        let previous = reader.last_zxid_and_offset.map(|(zxid, _)| zxid);
        let next = LogRecord::read_at(&reader.file, reader.size, next_offset)
            .map_err(|e| StorageError::io("read", &reader.path, e))?;
        Ok(next.is_some_and(|(next, _)| previous < Some(next.zxid) && next.zxid <= self.from))
    }

    /// Returns the next transactions as far as they are buffered, without validating them.
    pub(in crate::storage) fn peek_txns(&self) -> impl Iterator<Item = &[u8]> {
        let mut rest = (self.current.as_ref()).map_or(&[][..], |(_, reader)| reader.available());
        std::iter::from_fn(move || {
            let (length, after) = rest.get(8..)?.split_first_chunk()?;
            let (txn, after) = after.split_at_checked(u32::from_be_bytes(*length) as usize)?;
            rest = after.get(1..)?;
            Some(txn)
        })
    }

    /// Returns the name of the file that the last record came from.
    pub(in crate::storage) fn file(&self) -> &str {
        self.current.as_ref().map_or("", |(name, _)| name)
    }

    /// Returns the sync marker of the current file, if it has one.
    pub(in crate::storage) fn current_marker(&self) -> Option<&SyncMarker> {
        let (_, reader) = self.current.as_ref()?;
        reader.marker.as_ref()
    }

    /// Returns the files that have been read to their end so far.
    pub(in crate::storage) fn scanned(&self) -> &[ScannedLog] {
        &self.scanned
    }

    /// Returns the files that were read to their end.
    pub(in crate::storage) fn into_scanned(self) -> Vec<ScannedLog> {
        self.scanned
    }

    fn finish_file(&mut self, end: u64, ending: LogEnding) {
        if let Some((name, reader)) = self.current.take() {
            self.scanned.push(ScannedLog {
                name,
                records_end: end,
                size: reader.size,
                ending,
                last_zxid_and_offset: reader.last_zxid_and_offset,
                marker: reader.marker,
            });
        }
    }

    /// Opens the next file and reads its header. Returns false if no file is left.
    fn open_next(&mut self) -> Result<bool, StorageError> {
        let Some((first, name)) = self.unopened_files.pop_front() else {
            return Ok(false);
        };
        let reader = FileReader::open(&self.disk, &name)?;
        let (_, reader) = self.current.insert((name, reader));
        if reader.read_header()? == HeaderStatus::Torn {
            self.finish_file(0, LogEnding::Torn);
            return Ok(true);
        }

        if let Some(index) = &self.index {
            let cursor = index
                .open(first, &reader.file)
                .map_err(|e| StorageError::io("stat", &reader.path, e))?;
            reader.seek(&cursor, self.from)?;
            self.index_cursor = Some(cursor);
        }
        Ok(true)
    }
}
