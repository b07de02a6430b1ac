//! Snapshot files, which store the data tree so that older transaction logs can be purged.
//!
//! The uncompressed format of `snapshot.<hex zxid>[.gz|.snappy]` is:
//!
//! ```text
//! 16 bytes   "ZKSN", i32 version 2, i64 dbid -1
//! body       sessions, ACLs, znodes, the terminator "/"     (zkd_state::tree writes and reads it)
//! seal       i64 Adler-32 of every byte so far, str "/"
//! optional   i64 zxid, i32 2, i64 digest of the tree at that zxid; seal      (3.6 and later)
//! optional   i64 last zxid; seal                                            (3.9 and later)
//! ```
//!
//! Replay starts after the zxid in the name. The snapshot is fuzzy: it may contain effects of later
//! transactions, because the tree changes while it is written. Transactions are idempotent, so
//! replaying them gives the correct tree.
//!
//! A snapshot is always written to a `.tmp` file, fsynced and renamed. A crash therefore cannot
//! leave a partial file under the final name, which a purge might count as usable. Apache ZooKeeper
//! writes periodic snapshots in place. Counterpart: `FileSnap`, `SnapStream`.

mod read;

use std::io::{self, Write};
use std::path::PathBuf;

use flate2::Compression as Level;
use flate2::write::GzEncoder;
pub(super) use read::{LoadedSnapshot, load, verify};
pub use read::{SalvagedSnapshot, read_snapshot, read_snapshot_if_it_fits};
use simd_adler32::Adler32;
use zkd_proto::ids::Zxid;
use zkd_proto::jute::{Record, Writer};
use zkd_proto::record::persistence::FileHeader;
use zkd_state::tree::{DataTree, SnapshotCursor};

use super::disk::{Dir, Disk, DiskFile, TMP_SUFFIX, read_full};
use super::log_format::parse_hex;
use super::{StorageError, StorageOptions};

/// Suffix of a snapshot that is being written outside the storage thread, which may write a SNAP
/// with the same zxid at the same time.
pub(super) const BACKGROUND_TMP_SUFFIX: &str = ".background.tmp";
/// Size in bytes of one read, and minimum size of one write.
const IO_CHUNK_BYTES: usize = 512 * 1024;
/// Maximum number of znodes that are encoded in one chunk.
const NODES_PER_CHUNK_MAX: usize = 4096;
/// Last bytes of an uncompressed snapshot: the string `/` that ends the final seal.
const SEAL_END_BYTES: [u8; 5] = [0, 0, 0, 1, b'/'];
/// Minimum size in bytes of a valid snapshot, as in Apache ZooKeeper.
const SIZE_MIN: u64 = 10;
/// The supported version of the digest algorithm.
const DIGEST_VERSION: i32 = 2;

/// The start of every gzip file.
const GZ_MAGIC: [u8; 2] = [0x1f, 0x8b];
/// Magic bytes of Java's `SnappyOutputStream`. Two i32 version numbers (1, 1) follow.
const SNAPPY_MAGIC: [u8; 8] = *b"\x82SNAPPY\0";
/// Length of the snappy header.
const SNAPPY_HEADER: usize = 16;
/// Uncompressed size in bytes of one snappy block, as in Java.
const SNAPPY_BLOCK: usize = 32 * 1024;
/// Maximum size in bytes of a snappy block that is read, compressed or uncompressed.
const SNAPPY_BLOCK_MAX: usize = 64 * 1024 * 1024;

/// Compression of new snapshots (`snapshot.compression.method`). When reading, the file name's
/// suffix determines it.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Compression {
    /// No compression.
    #[default]
    None,
    /// gzip, with the suffix `.gz`.
    Gzip,
    /// Snappy in Java's framing, with the suffix `.snappy`.
    Snappy,
}

impl Compression {
    fn suffix(self) -> &'static str {
        match self {
            Self::None => "",
            Self::Gzip => ".gz",
            Self::Snappy => ".snappy",
        }
    }
}

/// Bytes of a snapshot that may wait for an fsync while clients are served. Writeback of one file
/// delays the fsync of another, so a single fsync of a whole snapshot would stall the transaction
/// log.
pub const UNSYNCED_MAX_WHILE_SERVING: u64 = 512 << 10;

/// Bytes of any other snapshot whose writeback is started together.
const WRITEBACK_BYTES: u64 = 1 << 20;

/// Returns the bytes of any other snapshot that may wait for an fsync, if the tree takes
/// `tree_bytes` of memory.
///
/// Each fsync lets the disk's queue run empty. But pages count against a container's memory limit
/// until they are written, and a tree at the default soft limit leaves only 1/9 of its size free.
pub(super) fn unsynced_max_not_serving(tree_bytes: u64) -> u64 {
    (tree_bytes / 32).clamp(4 << 20, 32 << 20)
}

/// Returns the file name of the snapshot at `zxid`.
fn file_name(zxid: Zxid, compression: Compression) -> String {
    format!("snapshot.{:x}{}", zxid.0, compression.suffix())
}

/// Parses a snapshot's file name into its zxid and compression.
fn parse_name(name: &str) -> Option<(Zxid, Compression)> {
    let rest = name.strip_prefix("snapshot.")?;
    let (hex, suffix) = rest.find('.').map_or((rest, ""), |dot| rest.split_at(dot));
    let compression = [Compression::None, Compression::Gzip, Compression::Snappy]
        .into_iter()
        .find(|c| c.suffix() == suffix)?;
    Some((parse_hex(hex)?, compression))
}

/// Name and zxid of a snapshot file.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct SnapshotFile {
    /// The zxid after which replay starts.
    pub zxid: Zxid,
    pub name: String,
}

/// Lists the snapshots, newest first, excluding temporary files.
pub(super) fn list<D: Disk>(disk: &D) -> Result<Vec<SnapshotFile>, StorageError> {
    let names = disk
        .list(Dir::Snap)
        .map_err(|e| StorageError::io("list", &disk.path(Dir::Snap, ""), e))?;
    let mut files: Vec<_> = names
        .into_iter()
        .filter_map(|name| parse_name(&name).map(|(zxid, _)| SnapshotFile { zxid, name }))
        .collect();
    files.sort_by(|a, b| b.cmp(a));
    Ok(files)
}

/// Returns true if `name` is a temporary snapshot file.
pub(super) fn is_tmp(name: &str) -> bool {
    name.strip_suffix(BACKGROUND_TMP_SUFFIX)
        .or_else(|| name.strip_suffix(TMP_SUFFIX))
        .is_some_and(|name| parse_name(name).is_some())
}

/// Cheaply checks a snapshot's final bytes, or its magic bytes if it is compressed. Returns a
/// description of the defect, or `None` if the file appears to be complete.
pub(super) fn find_defect<D: Disk>(disk: &D, name: &str) -> io::Result<Option<String>> {
    let file = disk.open(Dir::Snap, name)?;
    let compression = parse_name(name).map_or(Compression::None, |(_, c)| c);
    let size = file.size()?;
    let (at, expected): (u64, &[u8]) = match compression {
        Compression::None if size < SIZE_MIN => {
            return Ok(Some(format!("the file has only {size} bytes")));
        }
        Compression::None => (size - SEAL_END_BYTES.len() as u64, &SEAL_END_BYTES),
        Compression::Gzip => (0, &GZ_MAGIC),
        Compression::Snappy => (0, &SNAPPY_MAGIC),
    };
    let mut found = [0; SNAPPY_MAGIC.len()];
    let found = &mut found[..expected.len()];
    let count = read_full(&file, at, found)?;
    Ok((found[..count] != *expected).then(|| match compression {
        Compression::None => "the file is truncated: it does not end with a checksum".to_owned(),
        _ => format!(
            "the file does not start with the {} magic bytes",
            compression.suffix()
        ),
    }))
}

/// Incremental writer of one snapshot file.
///
/// An unfinished snapshot never appears under its final name. Dropping the writer leaves a `.tmp`
/// file; [`Self::abandon`] removes it.
pub struct SnapshotWriter<D: Disk> {
    disk: D,
    file: D::File,
    name: String,
    tmp_name: String,
    tmp_path: PathBuf,
    /// Running checksum of the uncompressed bytes.
    adler: Adler32,
    encoder: Encoder,
    /// Encoded bytes that have not been written to the file yet.
    out: Vec<u8>,
    position: u64,
    /// Offset up to which the file has been fsynced.
    fsynced_offset: u64,
    /// Offset up to which [`Self::write_back`] has started the writeback.
    writeback_offset: u64,
}

impl<D: Disk> SnapshotWriter<D> {
    /// Starts the snapshot at `zxid`, which is the tree's last processed zxid before serialization
    /// begins.
    ///
    /// # Errors
    /// If the file cannot be created.
    pub fn begin(disk: D, zxid: Zxid, compression: Compression) -> Result<Self, StorageError> {
        Self::with_tmp_suffix(disk, zxid, compression, TMP_SUFFIX)
    }

    /// Works like [`Self::begin`], with a temporary file whose name ends in `tmp_suffix`.
    pub(super) fn with_tmp_suffix(
        disk: D,
        zxid: Zxid,
        compression: Compression,
        tmp_suffix: &str,
    ) -> Result<Self, StorageError> {
        let name = file_name(zxid, compression);
        let tmp = format!("{name}{tmp_suffix}");
        let tmp_path = disk.path(Dir::Snap, &tmp);
        let file = disk
            .create(Dir::Snap, &tmp)
            .map_err(|e| StorageError::io("create", &tmp_path, e))?;

        let mut out = Vec::new();
        let encoder = Encoder::new(compression, &mut out);
        let mut writer = Self {
            disk,
            file,
            name,
            tmp_name: tmp,
            tmp_path,
            adler: Adler32::new(),
            encoder,
            out,
            position: 0,
            fsynced_offset: 0,
            writeback_offset: 0,
        };

        writer.write_chunk(&FileHeader::snapshot().to_vec())?;
        Ok(writer)
    }

    /// Appends a chunk of the serialized tree.
    ///
    /// # Errors
    /// If the file cannot be written.
    pub fn write_chunk(&mut self, bytes: &[u8]) -> Result<(), StorageError> {
        self.adler.write(bytes);
        // In slices, so that the buffer never holds a copy of a large chunk.
        for slice in bytes.chunks(IO_CHUNK_BYTES) {
            self.encoder
                .write(slice, &mut self.out)
                .map_err(|e| StorageError::io("compress", &self.tmp_path, e))?;
            if self.out.len().max(bytes.len()) >= IO_CHUNK_BYTES {
                self.flush()?;
            }
        }
        Ok(())
    }

    /// Fsyncs the file if at least `bytes` were written since its last fsync.
    pub(super) fn fsync_if_unsynced_reaches(&mut self, bytes: u64) -> Result<bool, StorageError> {
        if self.position - self.fsynced_offset < bytes {
            return Ok(false);
        }
        self.file
            .sync()
            .map_err(|e| StorageError::io("fsync", &self.tmp_path, e))?;
        self.fsynced_offset = self.position;
        Ok(true)
    }

    /// Lets the disk write the file so far while the next chunks are encoded, and waits for it once
    /// `unsynced_max` bytes are not fsynced. This saturates the disk, so it is not for a server
    /// whose clients wait for the transaction log.
    pub(super) fn write_back(&mut self, unsynced_max: u64) -> Result<(), StorageError> {
        // Leave out the last page, which the next write would have to wait for or make dirty again.
        let end = self.position - self.position % WRITEBACK_BYTES;
        if end > self.writeback_offset {
            let start = std::mem::replace(&mut self.writeback_offset, end);
            self.file.start_writeback(start, end - start);
        }
        self.fsync_if_unsynced_reaches(unsynced_max).map(drop)
    }

    /// Appends the seal and the trailers, renames the file to its final name, and returns that
    /// name. If `sync` is set, the snapshot is durable on return.
    ///
    /// `digest` is the zxid and the tree's digest at the end of serialization, and `last` is the
    /// tree's last zxid at that time. `last` is written only together with `digest`, because an
    /// Apache ZooKeeper with digests enabled would read it as the digest.
    ///
    /// # Errors
    /// If the file cannot be written, fsynced or renamed. The temporary file is then removed.
    pub fn finish(
        self,
        digest: Option<(Zxid, i64)>,
        last: Option<Zxid>,
        sync: bool,
    ) -> Result<String, StorageError> {
        self.finish_with_trailers(digest, digest.and(last), sync)
    }

    /// Works like [`Self::finish`], but also writes `last` without `digest`, as Apache ZooKeeper
    /// 3.9 does with `digest.enabled=false`.
    pub(super) fn finish_with_trailers(
        mut self,
        digest: Option<(Zxid, i64)>,
        last: Option<Zxid>,
        sync: bool,
    ) -> Result<String, StorageError> {
        match self.write_and_rename(digest, last, sync) {
            Ok(()) => Ok(self.name),
            Err(error) => {
                // Report the first error. A file that was already renamed is complete and may stay.
                let _ = self.abandon();
                Err(error)
            }
        }
    }

    fn write_and_rename(
        &mut self,
        digest: Option<(Zxid, i64)>,
        last: Option<Zxid>,
        sync: bool,
    ) -> Result<(), StorageError> {
        self.write_seal()?;

        if let Some((zxid, digest)) = digest {
            let mut trailer = Vec::new();
            let mut out = Writer::new(&mut trailer);
            out.long(zxid.0);
            out.int(DIGEST_VERSION);
            out.long(digest);
            self.write_chunk(&trailer)?;
            self.write_seal()?;
        }
        if let Some(last) = last {
            self.write_chunk(&last.0.to_be_bytes())?;
            self.write_seal()?;
        }

        self.encoder
            .finish(&mut self.out)
            .map_err(|e| StorageError::io("compress", &self.tmp_path, e))?;
        self.flush()?;
        if sync {
            self.file
                .sync()
                .map_err(|e| StorageError::io("fsync", &self.tmp_path, e))?;
        }

        self.disk
            .rename(Dir::Snap, &self.tmp_name, &self.name)
            .map_err(|e| StorageError::io("rename", &self.tmp_path, e))?;
        if sync {
            self.disk
                .sync_dir(Dir::Snap)
                .map_err(|e| StorageError::io("fsync the directory of", &self.tmp_path, e))?;
        }
        Ok(())
    }

    /// Abandons the snapshot and removes its temporary file, to free space on a possibly full disk.
    ///
    /// # Errors
    /// If the file cannot be removed.
    pub fn abandon(self) -> Result<(), StorageError> {
        self.disk
            .remove(Dir::Snap, &self.tmp_name)
            .map_err(|e| StorageError::io("remove", &self.tmp_path, e))
    }

    fn write_seal(&mut self) -> Result<(), StorageError> {
        let seal = seal(&self.adler);
        self.write_chunk(&seal)
    }

    fn flush(&mut self) -> Result<(), StorageError> {
        self.file
            .write_at(self.position, &self.out)
            .map_err(|e| StorageError::io("write", &self.tmp_path, e))?;
        self.position += self.out.len() as u64;
        self.out.clear();
        Ok(())
    }
}

/// Writes an unchanging tree as the snapshot at `zxid`, and returns the file name.
pub(super) fn write_tree<D: Disk>(
    disk: &D,
    tree: &DataTree,
    zxid: Zxid,
    options: &StorageOptions,
) -> Result<String, StorageError> {
    let mut writer = SnapshotWriter::begin(disk.clone(), zxid, options.compression)?;
    let mut cursor = SnapshotCursor::new();
    let mut chunk = Vec::new();
    let unsynced_max = unsynced_max_not_serving(tree.memory().used);

    loop {
        let done = cursor.next_byte_limited_chunk(tree, &mut chunk, NODES_PER_CHUNK_MAX);
        let written = writer.write_chunk(&chunk);
        if let Err(error) = written.and_then(|()| writer.write_back(unsynced_max)) {
            // Report the first error.
            let _ = writer.abandon();
            return Err(error);
        }

        chunk.clear();
        if done {
            break;
        }
    }

    // The initial snapshot stores digest 0, meaning "no digest", as in Apache ZooKeeper.
    let digest = if zxid == Zxid::ZERO { 0 } else { tree.digest() };
    let digest = options.digest_enabled.then_some((zxid, digest));
    // Also with `forceSync=no`: durable epoch files without a snapshot mean a lost history.
    writer.finish(digest, Some(zxid), true)
}

/// Compressor for a snapshot's bytes.
#[derive(Debug)]
enum Encoder {
    None,
    Gzip(GzEncoder<Vec<u8>>),
    /// Snappy, with the uncompressed block that is being filled.
    Snappy(Vec<u8>),
}

impl Encoder {
    fn new(compression: Compression, out: &mut Vec<u8>) -> Self {
        match compression {
            Compression::None => Self::None,
            Compression::Gzip => Self::Gzip(GzEncoder::new(Vec::new(), Level::default())),
            Compression::Snappy => {
                out.extend_from_slice(&SNAPPY_MAGIC);
                out.extend_from_slice(&[0, 0, 0, 1, 0, 0, 0, 1]);
                Self::Snappy(Vec::with_capacity(SNAPPY_BLOCK))
            }
        }
    }

    fn write(&mut self, mut bytes: &[u8], out: &mut Vec<u8>) -> io::Result<()> {
        match self {
            Self::None => out.extend_from_slice(bytes),
            Self::Gzip(gz) => {
                gz.write_all(bytes)?;
                out.append(gz.get_mut());
            }
            Self::Snappy(block) => {
                while !bytes.is_empty() {
                    let count = bytes.len().min(SNAPPY_BLOCK - block.len());
                    block.extend_from_slice(&bytes[..count]);
                    bytes = &bytes[count..];
                    if block.len() == SNAPPY_BLOCK {
                        Self::put_block(block, out)?;
                    }
                }
            }
        }
        Ok(())
    }

    fn put_block(block: &mut Vec<u8>, out: &mut Vec<u8>) -> io::Result<()> {
        let compressed = snap::raw::Encoder::new()
            .compress_vec(block)
            .map_err(io::Error::other)?;
        let length =
            i32::try_from(compressed.len()).expect("a compressed 32 KiB block is below 2 GiB");
        out.extend_from_slice(&length.to_be_bytes());
        out.extend_from_slice(&compressed);
        block.clear();
        Ok(())
    }

    fn finish(&mut self, out: &mut Vec<u8>) -> io::Result<()> {
        match self {
            Self::None => Ok(()),
            Self::Gzip(gz) => {
                gz.try_finish()?;
                out.append(gz.get_mut());
                Ok(())
            }
            Self::Snappy(block) if block.is_empty() => Ok(()),
            Self::Snappy(block) => Self::put_block(block, out),
        }
    }
}

/// Returns the seal (`SnapStream.sealStream`) for the bytes summed in `sum`: their Adler-32 and the
/// string `/`.
fn seal(sum: &Adler32) -> [u8; 8 + SEAL_END_BYTES.len()] {
    let mut seal = [0; 8 + SEAL_END_BYTES.len()];
    seal[..8].copy_from_slice(&i64::from(sum.finish()).to_be_bytes());
    seal[8..].copy_from_slice(&SEAL_END_BYTES);
    seal
}
