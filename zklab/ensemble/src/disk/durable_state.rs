//! Tracks which parts of a data directory would survive a power loss.
//!
//! The model follows fsync(2) as implemented by ext4, xfs and btrfs:
//! - After a successful fsync, a file's contents are durable as they were when the fsync *started*,
//!   and are never lost.
//! - A file or directory that has not changed for [`WRITE_BACK_DELAY`] has been written back.
//! - Data whose fsync failed stays lost until it is rewritten, even if later fsyncs succeed,
//!   because the kernel marks its pages clean.
//! - Created, renamed and removed names become durable with the next fsync of their directory. In
//!   addition, the first fsync of a new file makes its current name durable, and the earlier renames
//!   of fsynced files beside it. All three file systems do this, and Apache ZooKeeper relies on it
//!   for its logs and epoch files. A file with a durable name but no durable contents survives with
//!   0 bytes.
//!
//! A transaction log is preallocated with zeros and every record ends with a non-zero byte, so its
//! contents end after the last non-zero byte. An fsync examines only the appended part. Logs and
//! small files are copied, because they may be truncated or overwritten; larger files are assumed
//! to be append-only. Every durable file is kept open, so that its contents remain available after
//! it is unlinked.

use std::collections::BTreeMap;
use std::fs::{self, File};
use std::io;
use std::ops::Range;
use std::os::unix::fs::{DirEntryExt, FileExt, MetadataExt};
use std::path::{Path, PathBuf};
use std::time::{Duration, SystemTime};

use nix::errno::Errno;
use nix::unistd::{Whence, lseek};

/// Time within which Linux writes dirty data back by default: `vm.dirty_expire_centisecs` plus
/// `vm.dirty_writeback_centisecs`.
pub(super) const WRITE_BACK_DELAY: Duration = Duration::from_secs(35);
/// Maximum size of a file other than a transaction log whose durable contents are copied.
const NON_LOG_COPY_BYTES_MAX: u64 = 64 << 10;
/// Maximum size of a transaction log whose durable contents are copied.
const LOG_COPY_BYTES_MAX: u64 = 64 << 20;
/// Number of bytes before a log's previous end that an fsync compares, to detect that the log was
/// truncated and rewritten.
const LOG_TAIL_COMPARE_BYTES: usize = 4 << 10;
/// Size of one read, in bytes.
const CHUNK: usize = 64 << 10;

/// Inode number. It is not reused while the file is open.
type Inode = u64;

/// The durable part of a file.
#[derive(Debug)]
pub(super) struct DurableFile {
    /// Read-only handle that keeps the contents available.
    pub(super) file: File,
    /// File length, including preallocated zeros.
    pub(super) size: u64,
    /// Offset at which the contents end, excluding preallocated zeros.
    pub(super) end: u64,
    /// Copy of the durable contents, or `None` if the file is too large.
    pub(super) durable_contents: Option<Vec<u8>>,
    /// Ranges that exist only in the page cache because their fsync failed, in offset order.
    lost: Vec<LostRange>,
    /// The file's mtime and end of contents at the last failed fsync.
    mtime_and_end_at_failed_fsync: Option<(SystemTime, u64)>,
    /// Lowest offset at which lost data was rewritten since the last fsync, possibly with identical
    /// bytes.
    lost_data_rewritten_from: Option<u64>,
}

/// Byte range that the kernel considers written but that never reached the disk.
#[derive(Clone, Debug, PartialEq, Eq)]
struct LostRange {
    offset: u64,
    /// Contents in the page cache, which readers see.
    cached: Vec<u8>,
    /// Contents on the disk.
    on_disk: Vec<u8>,
}

/// State captured at the start of an fsync. It becomes durable if the fsync succeeds.
#[derive(Debug)]
pub(super) enum SyncCapture {
    /// Contents of a file.
    File(FileCapture),
    /// Entries of a directory.
    Dir(DirCapture),
}

#[derive(Debug)]
pub(super) struct FileCapture {
    inode: Inode,
    /// The names that become durable with it, if the file has no durable name yet.
    names: BTreeMap<PathBuf, Inode>,
    file: File,
    size: u64,
    end: u64,
    /// Offset of the first byte that differs from the durable contents.
    first_changed_offset: u64,
    /// Contents from `first_changed_offset` onward, or `None` if the file is too large.
    changed_contents: Option<Vec<u8>>,
    mtime: SystemTime,
    /// Ranges that remain lost even if this fsync succeeds.
    lost: Vec<LostRange>,
}

#[derive(Debug)]
pub(super) struct DirCapture {
    dir: PathBuf,
    names: BTreeMap<PathBuf, Inode>,
    /// Files that were not tracked before.
    new_files: Vec<(Inode, File)>,
}

/// Durable state of a directory tree.
#[derive(Debug)]
pub(super) struct DurableState {
    pub(super) root: PathBuf,
    pub(super) durable_names: BTreeMap<PathBuf, Inode>,
    pub(super) files: BTreeMap<Inode, DurableFile>,
    /// Ranges written with `O_DSYNC` or `RWF_DSYNC`, which are durable at once. Their contents are
    /// read after the writer has exited.
    dsync_ranges: BTreeMap<Inode, Vec<Range<u64>>>,
}

/// Returns true if the path names a transaction log.
pub(super) fn is_log(path: &Path) -> bool {
    let name = path.file_name().unwrap_or_default();
    name.as_encoded_bytes().starts_with(b"log.")
}

impl DurableFile {
    /// Creates the state of a file that exists but has no durable contents.
    fn empty(file: File) -> Self {
        Self {
            file,
            size: 0,
            end: 0,
            durable_contents: Some(Vec::new()),
            lost: Vec::new(),
            mtime_and_end_at_failed_fsync: None,
            lost_data_rewritten_from: None,
        }
    }

    /// Returns the lost ranges that have not been rewritten. A rewrite with identical bytes is
    /// recognized by a new mtime with unchanged contents.
    fn still_lost(&self, file: &File, mtime: SystemTime, end: u64) -> io::Result<Vec<LostRange>> {
        let mut remaining = Vec::new();
        for lost in &self.lost {
            let mut current = Vec::new();
            read_from(
                file,
                lost.offset,
                lost.offset + lost.cached.len() as u64,
                &mut current,
            )?;
            if current == lost.cached {
                remaining.push(lost.clone());
            }
        }
        let is_rewritten = self
            .mtime_and_end_at_failed_fsync
            .is_some_and(|(old_mtime, old_end)| old_mtime != mtime && old_end == end);
        if is_rewritten && remaining.len() == self.lost.len() {
            remaining.clear();
        }
        Ok(remaining)
    }
}

impl LostRange {
    fn end(&self) -> u64 {
        self.offset + self.cached.len() as u64
    }

    /// Returns the part of this lost range that lies within `range`, if any.
    fn intersect(&self, range: Range<u64>) -> Option<Self> {
        let (from, to) = (range.start.max(self.offset), range.end.min(self.end()));
        let index = |at: u64| usize::try_from(at - self.offset).ok();
        let part = (from < to)
            .then(|| Some(index(from)?..index(to)?))
            .flatten()?;
        Some(Self {
            offset: from,
            cached: self.cached[part.clone()].to_vec(),
            on_disk: self.on_disk[part].to_vec(),
        })
    }
}

impl DurableState {
    /// Creates the state of a directory in which all existing files count as durable.
    pub(super) fn new(root: &Path) -> io::Result<Self> {
        let mut state = Self {
            root: root.to_owned(),
            durable_names: BTreeMap::new(),
            files: BTreeMap::new(),
            dsync_ranges: BTreeMap::new(),
        };
        state.mark_all_durable()?;
        Ok(state)
    }

    /// Resets the state so that all existing files count as durable.
    pub(super) fn mark_all_durable(&mut self) -> io::Result<()> {
        self.files.clear();
        self.durable_names.clear();
        self.dsync_ranges.clear();
        for capture in self.capture_all()? {
            self.record_fsync(capture);
        }
        Ok(())
    }

    /// Makes the files and directories durable that have not changed since `time`, as the kernel's
    /// write-back does. Data that a failed fsync has lost stays lost.
    pub(super) fn write_back(&mut self, time: SystemTime) -> io::Result<()> {
        let root = self.root.clone();
        // Unlike the mtime, the ctime also changes with a rename.
        let is_old = |name: &Path| {
            fs::metadata(root.join(name)).is_ok_and(|found| {
                let seconds = Duration::from_secs(found.ctime().cast_unsigned());
                let nanos = Duration::from_nanos(found.ctime_nsec().cast_unsigned());
                SystemTime::UNIX_EPOCH + seconds + nanos <= time
            })
        };
        let mut names = list_files(&root)?;
        names.retain(|name, _| is_old(name));

        for capture in self.capture_all()? {
            match capture {
                SyncCapture::File(mut file) => {
                    file.names.clear();
                    let Some((name, _)) = names.iter().find(|(_, inode)| **inode == file.inode)
                    else {
                        continue;
                    };
                    self.durable_names.retain(|_, inode| *inode != file.inode);
                    self.durable_names.insert(name.clone(), file.inode);
                    self.record_file_fsync(file);
                }
                SyncCapture::Dir(dir) if is_old(&dir.dir) => self.record_dir_fsync(dir),
                SyncCapture::Dir(_) => {}
            }
        }
        Ok(())
    }

    /// Returns true if data lost by a failed fsync has not been rewritten yet.
    pub(super) fn has_lost_data(&self) -> bool {
        self.files.values().any(|durable| !durable.lost.is_empty())
    }

    /// Captures the state of a file or directory at the start of its fsync.
    pub(super) fn capture_for_fsync(&self, file: &File, path: &Path) -> io::Result<SyncCapture> {
        let name = path.strip_prefix(&self.root).unwrap_or(path);
        if file.metadata()?.is_dir() {
            return self.capture_dir(name).map(SyncCapture::Dir);
        }
        self.capture_file(file, name).map(SyncCapture::File)
    }

    /// Captures the state of all files and directories.
    pub(super) fn capture_all(&self) -> io::Result<Vec<SyncCapture>> {
        let mut all = Vec::new();
        for name in list_files(&self.root)?.keys() {
            // The file may have been deleted since it was listed.
            if let Ok(file) = File::open(self.root.join(name)) {
                all.push(SyncCapture::File(self.capture_file(&file, name)?));
            }
        }
        let mut dirs = vec![PathBuf::new()];
        while let Some(dir) = dirs.pop() {
            for entry in fs::read_dir(self.root.join(&dir))?.flatten() {
                if entry.file_type()?.is_dir() {
                    dirs.push(dir.join(entry.file_name()));
                }
            }
            all.push(SyncCapture::Dir(self.capture_dir(&dir)?));
        }
        Ok(all)
    }

    fn capture_dir(&self, dir: &Path) -> io::Result<DirCapture> {
        let mut capture = DirCapture {
            dir: dir.to_owned(),
            names: BTreeMap::new(),
            new_files: Vec::new(),
        };
        for entry in fs::read_dir(self.root.join(dir))? {
            let entry = entry?;
            if !entry.file_type()?.is_file() {
                continue;
            }
            let inode = entry.ino();
            if !self.files.contains_key(&inode) {
                // The file may have been deleted since it was listed.
                let Ok(file) = File::open(entry.path()) else {
                    continue;
                };
                capture.new_files.push((inode, file));
            }
            capture.names.insert(dir.join(entry.file_name()), inode);
        }
        Ok(capture)
    }

    fn capture_file(&self, file: &File, name: &Path) -> io::Result<FileCapture> {
        let metadata = file.metadata()?;
        let inode = metadata.ino();
        let size = metadata.len();
        let mtime = metadata.modified()?;
        let known = self.files.get(&inode);
        let is_log = is_log(name);

        let mut from = match known {
            None => 0,
            Some(known) => match &known.durable_contents {
                Some(copy) => first_change(file, copy, is_log)?,
                None => known.end.min(size),
            },
        };
        let end = |from| {
            if is_log {
                contents_end(file, from, size)
            } else {
                Ok(size)
            }
        };

        let mut lost = Vec::new();
        if let Some(known) = known {
            lost = known.still_lost(file, mtime, end(from)?)?;
            let rewritten = known.lost.iter().filter(|range| !lost.contains(range));
            from = rewritten
                .map(|range| range.offset)
                .chain(known.lost_data_rewritten_from)
                .fold(from, u64::min);
        }
        let end = end(from)?;

        let copy_bytes_max = if is_log {
            LOG_COPY_BYTES_MAX
        } else {
            NON_LOG_COPY_BYTES_MAX
        };
        let is_copied =
            end <= copy_bytes_max && known.is_none_or(|known| known.durable_contents.is_some());
        let mut bytes = Vec::new();
        if is_copied {
            read_from(file, from, end, &mut bytes)?;
        }

        let has_name = !self.has_durable_name(inode)
            && fs::metadata(self.root.join(name)).is_ok_and(|named| named.ino() == inode);
        let mut names = BTreeMap::new();
        if has_name {
            names = self.capture_dir(name.parent().unwrap_or(name))?.names;
            names.retain(|_, other| self.has_durable_name(*other));
            names.insert(name.to_owned(), inode);
        }

        Ok(FileCapture {
            inode,
            names,
            file: file.try_clone()?,
            size,
            end,
            first_changed_offset: from,
            changed_contents: is_copied.then_some(bytes),
            mtime,
            lost,
        })
    }

    /// Returns true if the file has a durable name.
    fn has_durable_name(&self, inode: Inode) -> bool {
        self.durable_names.values().any(|known| *known == inode)
    }

    /// Records that an fsync succeeded, which makes the captured state durable.
    pub(super) fn record_fsync(&mut self, capture: SyncCapture) {
        match capture {
            SyncCapture::File(file) => self.record_file_fsync(file),
            SyncCapture::Dir(dir) => self.record_dir_fsync(dir),
        }
    }

    fn record_file_fsync(&mut self, capture: FileCapture) {
        let is_named = |inode: &Inode| capture.names.values().any(|named| named == inode);
        self.durable_names.retain(|_, inode| !is_named(inode));
        self.durable_names.extend(capture.names);

        let known = self.files.entry(capture.inode);
        let durable = known.or_insert_with(|| DurableFile::empty(capture.file));
        let unmodified = durable
            .mtime_and_end_at_failed_fsync
            .is_some_and(|(then, _)| then == capture.mtime);
        durable.lost_data_rewritten_from = None;

        match (capture.changed_contents, &mut durable.durable_contents) {
            (Some(bytes), Some(copy)) => {
                copy.truncate(usize::try_from(capture.first_changed_offset).unwrap_or(usize::MAX));
                copy.extend_from_slice(&bytes);
                for lost in &capture.lost {
                    write_padded(copy, lost.offset, &lost.on_disk);
                }
            }
            // Without a copy, all that is known is that the file is unmodified since its fsync
            // failed.
            (None, _) | (_, None) if unmodified => return,
            (None, _) | (_, None) => durable.durable_contents = None,
        }

        durable.size = capture.size;
        durable.end = capture.end;
        durable.lost = capture.lost;
        if durable.lost.is_empty() {
            durable.mtime_and_end_at_failed_fsync = None;
        }
    }

    fn record_dir_fsync(&mut self, capture: DirCapture) {
        let root = &self.root;
        self.durable_names.retain(|name, _| {
            let Ok(relative) = name.strip_prefix(&capture.dir) else {
                return true;
            };
            // Keep names in subdirectories, unless the subdirectory was removed.
            let mut parts = relative.components();
            let first = parts.next().map(|part| capture.dir.join(part));
            parts.next().is_some() && first.is_some_and(|dir| root.join(dir).is_dir())
        });
        self.durable_names.extend(capture.names);
        for (inode, file) in capture.new_files {
            let known = self.files.entry(inode);
            known.or_insert_with(|| DurableFile::empty(file));
        }
        let named: Vec<Inode> = self.durable_names.values().copied().collect();
        self.files
            .retain(|inode, durable| named.contains(inode) || !durable.lost.is_empty());
    }

    /// Records that an fsync failed, which loses the captured changes.
    pub(super) fn record_failed_fsync(&mut self, capture: SyncCapture) {
        let SyncCapture::File(capture) = capture else {
            return;
        };

        let known = self.files.entry(capture.inode);
        let durable = known.or_insert_with(|| DurableFile::empty(capture.file));
        durable.mtime_and_end_at_failed_fsync = Some((capture.mtime, capture.end));
        let Some(written) = capture.changed_contents else {
            durable.durable_contents = None;
            return;
        };

        let copy = durable.durable_contents.as_deref().unwrap_or_default();
        let at = usize::try_from(capture.first_changed_offset).unwrap_or(usize::MAX);
        let before = (at..at + written.len()).map(|index| copy.get(index).copied().unwrap_or(0));
        let lost = LostRange {
            offset: capture.first_changed_offset,
            on_disk: before.collect(),
            cached: written,
        };

        // The new range covers all older ranges that extend past its start.
        durable.lost.retain(|older| older.end() <= lost.offset);
        if !lost.cached.is_empty() {
            durable.lost.push(lost);
        }
    }

    /// Records a write to a byte range, so that lost data in that range can become durable again.
    pub(super) fn record_write(&mut self, inode: Inode, range: &Range<u64>) {
        let Some(durable) = self.files.get_mut(&inode) else {
            return;
        };
        let overlaps = |lost: &&LostRange| lost.intersect(range.clone()).is_some();
        let Some(first) = durable.lost.iter().find(overlaps) else {
            return;
        };
        let first = first.offset.max(range.start);
        durable.lost_data_rewritten_from = Some(
            durable
                .lost_data_rewritten_from
                .map_or(first, |again| again.min(first)),
        );
        let around = [0..range.start, range.end..u64::MAX];
        let lost = durable.lost.iter();
        durable.lost = lost
            .flat_map(|lost| {
                around
                    .iter()
                    .filter_map(|part| lost.intersect(part.clone()))
            })
            .collect();
    }

    /// Records that a write to this byte range is durable at once.
    pub(super) fn record_dsync_write(&mut self, inode: Inode, range: Range<u64>) {
        let ranges = self.dsync_ranges.entry(inode).or_default();
        match ranges.last_mut() {
            Some(last) if (last.start..=last.end).contains(&range.start) => {
                last.end = last.end.max(range.end);
            }
            _ => ranges.push(range),
        }
    }

    /// Adds the recorded `O_DSYNC` and `RWF_DSYNC` writes to the durable state. The writer must
    /// have exited.
    pub(super) fn apply_dsync_writes(&mut self) -> io::Result<()> {
        if self.dsync_ranges.is_empty() {
            return Ok(());
        }

        let dsync_ranges = std::mem::take(&mut self.dsync_ranges);
        for (name, inode) in list_files(&self.root)? {
            let Some(ranges) = dsync_ranges.get(&inode) else {
                continue;
            };
            let file = File::open(self.root.join(&name))?;
            if ranges.iter().any(|range| range.end == u64::MAX) {
                let capture = self.capture_file(&file, &name)?;
                self.record_file_fsync(capture);
                continue;
            }

            if !self.has_durable_name(inode) {
                self.durable_names.insert(name, inode);
            }
            let known = self.files.entry(inode);
            let durable = known.or_insert_with(|| DurableFile::empty(file));

            for range in ranges {
                let mut bytes = Vec::new();
                read_from(&durable.file, range.start, range.end, &mut bytes)?;
                let end = range.start + bytes.len() as u64;
                if let Some(copy) = &mut durable.durable_contents {
                    write_padded(copy, range.start, &bytes);
                }
                durable.end = durable.end.max(end);
                durable.size = durable.size.max(end);
            }
        }
        Ok(())
    }
}

/// Writes `bytes` into `copy` at the offset `at`, padding with zeros if necessary.
fn write_padded(copy: &mut Vec<u8>, at: u64, bytes: &[u8]) {
    let at = usize::try_from(at).unwrap_or(usize::MAX);
    let end = at.saturating_add(bytes.len());
    if copy.len() < end {
        copy.resize(end, 0);
    }
    copy[at..end].copy_from_slice(bytes);
}

/// Returns the offset of the first byte in which the file differs from `old`. A log whose last
/// `LOG_TAIL_COMPARE_BYTES` old bytes are unchanged counts as unchanged.
pub(super) fn first_change(file: &File, old: &[u8], is_log: bool) -> io::Result<u64> {
    let mut current = Vec::new();
    if is_log && old.len() > LOG_TAIL_COMPARE_BYTES {
        let (_, last) = old.split_at(old.len() - LOG_TAIL_COMPARE_BYTES);
        read_from(
            file,
            (old.len() - LOG_TAIL_COMPARE_BYTES) as u64,
            old.len() as u64,
            &mut current,
        )?;
        if current == last {
            return Ok(old.len() as u64);
        }
        current.clear();
    }
    read_from(file, 0, old.len() as u64, &mut current)?;
    let same = current.iter().zip(old).take_while(|(now, old)| now == old);
    Ok(same.count() as u64)
}

/// Returns all files below `root`, by relative path.
pub(super) fn list_files(root: &Path) -> io::Result<BTreeMap<PathBuf, Inode>> {
    fn visit(root: &Path, dir: &Path, found: &mut BTreeMap<PathBuf, Inode>) -> io::Result<()> {
        for entry in fs::read_dir(root.join(dir))? {
            let entry = entry?;
            let name = dir.join(entry.file_name());
            let kind = entry.file_type()?;
            if kind.is_dir() {
                visit(root, &name, found)?;
            } else if kind.is_file() {
                found.insert(name, entry.ino());
            }
        }
        Ok(())
    }
    let mut found = BTreeMap::new();
    visit(root, Path::new(""), &mut found)?;
    Ok(found)
}

/// Appends the file's bytes from `from` to `end` to `into`, stopping early at the end of the file.
pub(super) fn read_from(file: &File, from: u64, end: u64, into: &mut Vec<u8>) -> io::Result<()> {
    let mut at = from;
    let left = usize::try_from(end.saturating_sub(from)).unwrap_or(CHUNK);
    let mut chunk = vec![0; CHUNK.min(left)];
    while at < end {
        let want = usize::try_from(end - at).map_or(CHUNK, |left| left.min(CHUNK));
        let count = file.read_at(&mut chunk[..want], at)?;
        if count == 0 {
            break;
        }
        into.extend_from_slice(&chunk[..count]);
        at += count as u64;
    }
    Ok(())
}

/// Returns the offset after the last non-zero byte, or `from` if there is none from there on. Holes
/// are skipped.
pub(super) fn contents_end(file: &File, from: u64, size: u64) -> io::Result<u64> {
    let seek = |at: u64, whence: Whence| -> io::Result<Option<u64>> {
        match lseek(file, at.cast_signed(), whence) {
            Ok(found) => Ok(Some(found.cast_unsigned())),
            Err(Errno::ENXIO) => Ok(None),
            Err(error) => Err(error.into()),
        }
    };
    let (mut at, mut end) = (from, from);
    while at < size {
        let Some(data) = seek(at, Whence::SeekData)? else {
            break;
        };
        let hole = seek(data, Whence::SeekHole)?.unwrap_or(size);
        if let Some(last) = last_nonzero(file, data.max(from), hole)? {
            end = end.max(last + 1);
        }
        at = hole.max(at + 1);
    }
    Ok(end)
}

/// Returns the offset of the last non-zero byte between `from` and `to`.
fn last_nonzero(file: &File, from: u64, to: u64) -> io::Result<Option<u64>> {
    let (mut chunk, zeros) = (vec![0; CHUNK], vec![0; CHUNK]);
    let mut end = to;
    while end > from {
        let begin = end.saturating_sub(CHUNK as u64).max(from);
        let length = usize::try_from(end - begin).expect("a chunk fits in memory");
        file.read_exact_at(&mut chunk[..length], begin)?;
        // Every fsync scans the preallocated zeros, and comparing slices is much faster.
        if chunk[..length] != zeros[..length]
            && let Some(index) = chunk[..length].iter().rposition(|byte| *byte != 0)
        {
            return Ok(Some(begin + index as u64));
        }
        end = begin;
    }
    Ok(None)
}
