//! Reads a snapshot and verifies its checksums.

mod parallel;

use std::io::{self, Read};
use std::path::PathBuf;

use flate2::read::MultiGzDecoder;
use simd_adler32::Adler32;
use zkd_proto::ids::Zxid;
use zkd_proto::jute::{DecodeError, Reader, Record};
use zkd_proto::record::persistence::FileHeader;
use zkd_state::tree::{DataTree, SnapshotLoader};

use super::super::StorageError;
use super::super::disk::{Dir, Disk, DiskFile, read_full};
use super::{
    Compression, DIGEST_VERSION, IO_CHUNK_BYTES, SNAPPY_BLOCK_MAX, SNAPPY_HEADER, SNAPPY_MAGIC,
    SnapshotFile, parse_name, seal,
};

/// Number of znodes after which the total number is estimated from the file size.
const NODES_BEFORE_COUNT_ESTIMATE: usize = 1000;
/// Maximum number of bytes that are read for the trailers, which take tens of bytes.
const TRAILERS_MAX: usize = 4096;

/// Granularity in bytes with which offline tools report the offset of corruption.
const CORRUPTION_OFFSET_GRANULARITY: usize = 1024;

/// A zxid and the tree's digest at that zxid.
type DigestAt = (Zxid, i64);

/// Contents of a verified snapshot.
#[derive(Debug)]
pub(in crate::storage) struct LoadedSnapshot {
    /// The tree, whose last processed zxid is the one in the file name.
    pub tree: DataTree,
    pub trailers: Trailers,
}

/// The optional fields after the tree.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(in crate::storage) struct Trailers {
    /// The digest trailer, if present and of the supported version.
    pub digest: Option<DigestAt>,
    /// The tree's last zxid when the snapshot was complete, if the file records it. A fuzzy
    /// snapshot may contain transactions up to it.
    pub fuzzy_until: Option<Zxid>,
    /// The last-zxid trailer, which zkd and Apache ZooKeeper 3.9 write. Unlike the zxid of Apache's
    /// digest, it is never before the zxid in the file's name.
    pub last_zxid: Option<Zxid>,
}

/// Reads and checks a whole snapshot.
pub(in crate::storage) fn load<D: Disk>(
    disk: &D,
    file: &SnapshotFile,
) -> Result<LoadedSnapshot, StorageError> {
    let mut input = SnapshotReader::open(disk, file, true)?;
    let mut loaded = input.load(file.zxid);
    if loaded.is_err() && input.used_parallel {
        // The parallel loader also fails on valid files in an unusual order. Retry from the start
        // on one thread, which reports real errors.
        loaded = SnapshotReader::open(disk, file, false)?.load(file.zxid);
    }
    loaded
}

/// Verifies the checksums of a whole snapshot and the zxid in its name, as recovery does. This
/// builds no tree, for which a running server may have no memory.
pub(in crate::storage) fn verify<D: Disk>(
    disk: &D,
    file: &SnapshotFile,
) -> Result<(), StorageError> {
    let mut input = SnapshotReader::open(disk, file, false)?;
    input.read_header()?;
    let trailers = input.skip_to_trailers()?;
    match trailers.last_zxid {
        Some(last) if last < file.zxid => Err(input.corrupt(format!(
            "its contents end at {last}, before the zxid in its name"
        ))),
        _ => Ok(()),
    }
}

/// The readable part of a possibly corrupt snapshot.
#[derive(Debug)]
pub struct SalvagedSnapshot {
    /// The znodes before the first corruption. The last processed zxid is the one in the file name,
    /// or that of the digest if the name has none.
    pub tree: DataTree,
    /// A zxid and the live tree's digest at that zxid. In a fuzzy snapshot, the zxid is later than
    /// the one in the file name.
    pub digest: Option<DigestAt>,
    /// The uncompressed offset at which reading failed, and the reason; `None` if the file is
    /// intact.
    pub damage: Option<(u64, String)>,
}

/// Reads a snapshot up to its first corruption.
///
/// # Errors
/// If the file cannot be opened, has no snapshot header, or contains no readable znode.
pub fn read_snapshot<D: Disk>(disk: &D, name: &str) -> Result<SalvagedSnapshot, StorageError> {
    read_limited(disk, name, &mut || true)
}

/// Works like [`read_snapshot`], but calls `has_capacity` after every [`IO_CHUNK_BYTES`] of
/// uncompressed input, and returns `None` as soon as that returns false.
pub fn read_snapshot_if_it_fits<D: Disk>(
    disk: &D,
    name: &str,
    mut has_capacity: impl FnMut() -> bool,
) -> Result<Option<SalvagedSnapshot>, StorageError> {
    let mut fits = true;
    let read = read_limited(disk, name, &mut || {
        fits = has_capacity();
        fits
    });
    if fits { read.map(Some) } else { Ok(None) }
}

fn read_limited<D: Disk>(
    disk: &D,
    name: &str,
    has_capacity: &mut dyn FnMut() -> bool,
) -> Result<SalvagedSnapshot, StorageError> {
    let zxid = parse_name(name).map(|(zxid, _)| zxid);
    let file = SnapshotFile {
        zxid: zxid.unwrap_or(Zxid::ZERO),
        name: name.to_owned(),
    };

    let mut input = SnapshotReader::open(disk, &file, false)?;
    // Errors are reported at the start of their chunk, so use small chunks.
    input.chunk.truncate(CORRUPTION_OFFSET_GRANULARITY);
    input.read_header().map_err(|error| match error {
        // An I/O error without an errno comes from the decompressor and means corrupt contents.
        StorageError::Io { source, .. } if source.raw_os_error().is_none() => {
            input.corrupt(source.to_string())
        }
        error => error,
    })?;

    let mut loader = SnapshotLoader::new();
    let read = (input.feed(&mut loader, has_capacity))
        .and_then(|()| input.verify_seal())
        .and_then(|()| input.read_trailers());
    let (digest, error) = match read {
        Ok(trailers) => (trailers.digest, None),
        Err(error) => (None, Some(error)),
    };
    let corruption = error.as_ref().map(|error| match error {
        StorageError::Corrupt { offset, what, .. } => (*offset, what.clone()),
        StorageError::Io { source, .. } => (input.offset, source.to_string()),
        other => (input.offset, other.to_string()),
    });

    let Some(mut tree) = loader.into_partial_tree() else {
        return Err(error.unwrap_or_else(|| input.corrupt("the snapshot contains no znodes")));
    };
    let digest_zxid = digest.map(|(zxid, _)| zxid);
    tree.set_last_processed_zxid(zxid.or(digest_zxid).unwrap_or_default());
    Ok(SalvagedSnapshot {
        tree,
        digest,
        damage: corruption,
    })
}

/// Buffered reader of a snapshot's uncompressed bytes, which checksums them as they are consumed.
struct SnapshotReader<F> {
    source: Decompressor<F>,
    /// Total uncompressed size, if known in advance.
    size: Option<u64>,
    path: PathBuf,
    chunk: Vec<u8>,
    /// End of the valid data in `chunk`; `chunk[taken..filled]` is unconsumed.
    filled: usize,
    consumed: usize,
    /// Number of uncompressed bytes consumed.
    offset: u64,
    adler: Adler32,
    /// Whether a large snapshot may be loaded with a second thread.
    allows_parallel: bool,
    used_parallel: bool,
}

impl<F: DiskFile> SnapshotReader<F> {
    fn open<D: Disk<File = F>>(
        disk: &D,
        snapshot: &SnapshotFile,
        allows_parallel: bool,
    ) -> Result<Self, StorageError> {
        let path = disk.path(Dir::Snap, &snapshot.name);
        let file = disk
            .open(Dir::Snap, &snapshot.name)
            .map_err(|e| StorageError::io("open", &path, e))?;

        let compression = parse_name(&snapshot.name).map_or(Compression::None, |(_, c)| c);
        let size = match compression {
            Compression::None => file.size().ok(),
            Compression::Gzip | Compression::Snappy => None,
        };

        Ok(Self {
            size,
            source: Decompressor::new(file, compression),
            path,
            chunk: vec![0; IO_CHUNK_BYTES],
            filled: 0,
            consumed: 0,
            offset: 0,
            adler: Adler32::new(),
            allows_parallel,
            used_parallel: false,
        })
    }

    fn load(&mut self, zxid: Zxid) -> Result<LoadedSnapshot, StorageError> {
        self.read_header()?;
        let mut tree = self.read_body()?;
        self.verify_seal()?;
        let trailers = self.read_trailers()?;
        tree.set_last_processed_zxid(zxid);
        Ok(LoadedSnapshot { tree, trailers })
    }

    /// Returns the unconsumed bytes, reading more if there are none. The result is empty only at
    /// the end of the file.
    fn fill_buf(&mut self) -> Result<&[u8], StorageError> {
        if self.consumed == self.filled {
            self.consumed = 0;
            self.filled = self.source.read(&mut self.chunk).map_err(|e| {
                // A decompressor also reports corrupt input as an I/O error.
                StorageError::io("read", &self.path, e)
            })?;
        }
        Ok(&self.chunk[self.consumed..self.filled])
    }

    fn consume(&mut self, count: usize) {
        self.adler
            .write(&self.chunk[self.consumed..self.consumed + count]);
        self.consumed += count;
        self.offset += count as u64;
    }

    fn corrupt(&self, what: impl Into<String>) -> StorageError {
        StorageError::corrupt(&self.path, self.offset, what.into())
    }

    /// Takes up to `count` bytes, fewer only at the end of the file.
    fn take(&mut self, count: usize) -> Result<Vec<u8>, StorageError> {
        let mut out = Vec::with_capacity(count);
        while out.len() < count {
            let available = self.fill_buf()?;
            if available.is_empty() {
                break;
            }
            let part = &available[..available.len().min(count - out.len())];
            out.extend_from_slice(part);
            let part = part.len();
            self.consume(part);
        }
        Ok(out)
    }

    fn read_header(&mut self) -> Result<(), StorageError> {
        let found = self.take(FileHeader::LEN)?;
        let good = FileHeader::from_slice(&found)
            .is_ok_and(|header| header.magic == FileHeader::SNAPSHOT_MAGIC);
        if good {
            Ok(())
        } else {
            Err(self.corrupt("invalid snapshot header: expected the magic ZKSN"))
        }
    }

    fn read_body(&mut self) -> Result<DataTree, StorageError> {
        let mut loader = SnapshotLoader::new();
        self.feed(&mut loader, &mut || true)?;
        loader.finish().map_err(|e| self.corrupt(e.to_string()))
    }

    /// Feeds the whole body to `loader`.
    fn feed(
        &mut self,
        loader: &mut SnapshotLoader,
        has_capacity: &mut dyn FnMut() -> bool,
    ) -> Result<(), StorageError> {
        let mut reserved = false;
        let mut checked_at = 0;
        loop {
            if self.offset - checked_at >= IO_CHUNK_BYTES as u64 {
                checked_at = self.offset;
                if !has_capacity() {
                    return Err(self.corrupt("the tree does not fit in memory"));
                }
            }

            let chunk = self.fill_buf()?;
            if chunk.is_empty() {
                return Err(self.corrupt("the snapshot ends inside the tree"));
            }
            let progress = match loader.feed(chunk) {
                Ok(progress) => progress,
                Err(e) => return Err(self.corrupt(e.to_string())),
            };
            self.consume(progress.consumed);
            if progress.done {
                break;
            }

            if !reserved && loader.node_count() >= NODES_BEFORE_COUNT_ESTIMATE {
                let left = self.size.unwrap_or(0).saturating_sub(self.offset);
                let count = left * loader.node_count() as u64 / self.offset;
                loader.reserve(usize::try_from(count).unwrap_or(0));
                reserved = true;
                if self.allows_parallel
                    && let Some(decoder) = loader.split_off_decoder()
                {
                    self.used_parallel = true;
                    parallel::load_remaining_body(self, decoder, loader)?;
                    break;
                }
            }
        }
        Ok(())
    }

    fn verify_seal(&mut self) -> Result<(), StorageError> {
        let expected = seal(&self.adler);
        let found = self.take(expected.len())?;
        if found == expected {
            Ok(())
        } else {
            Err(self.corrupt(
                "checksum mismatch: the tree before this offset or its checksum is corrupt",
            ))
        }
    }

    /// Reads the optional trailers. Any data after them, which a newer version may have written, is
    /// ignored.
    fn read_trailers(&mut self) -> Result<Trailers, StorageError> {
        let sum = self.adler.clone();
        let bytes = self.take(TRAILERS_MAX)?;
        self.parse_trailers(&bytes, sum)
    }

    /// Reads the rest of the file without decoding the tree, and verifies all seals.
    fn skip_to_trailers(&mut self) -> Result<Trailers, StorageError> {
        // `sum` covers the bytes before `tail`.
        let mut sum = self.adler.clone();
        let mut tail = Vec::new();
        while let chunk @ [_, ..] = self.fill_buf()? {
            tail.extend_from_slice(chunk);
            self.offset += (self.filled - self.consumed) as u64;
            self.consumed = self.filled;

            let excess = tail.len().saturating_sub(TRAILERS_MAX);
            sum.write(&tail[..excess]);
            tail.drain(..excess);
        }

        // The tree ends at the first seal that matches the bytes before it.
        for start in 0..tail.len() {
            let expected = seal(&sum);
            if let Some(trailers) = tail[start..].strip_prefix(&expected) {
                sum.write(&expected);
                return self.parse_trailers(trailers, sum);
            }
            sum.write(&tail[start..=start]);
        }
        Err(self.corrupt("checksum mismatch: the tree or its checksum is corrupt"))
    }

    /// Parses the `bytes` after the seal of the tree. `sum` covers all bytes before them.
    fn parse_trailers(&self, bytes: &[u8], sum: Adler32) -> Result<Trailers, StorageError> {
        if bytes.is_empty() {
            return Ok(Trailers::default());
        }

        // A writer with digests disabled may still have written the last-zxid trailer.
        if let Ok(last) = last_zxid_trailer(bytes, &mut sum.clone()) {
            return Ok(Trailers {
                digest: None,
                fuzzy_until: Some(last),
                last_zxid: Some(last),
            });
        }

        let mut sum = sum;
        digest_trailer(bytes, &mut sum)
            .and_then(|(digest, rest)| {
                let last_zxid = (!rest.is_empty()).then(|| last_zxid_trailer(rest, &mut sum));
                Ok(Trailers {
                    last_zxid: last_zxid.transpose()?,
                    digest,
                    fuzzy_until: digest.map(|(zxid, _)| zxid),
                })
            })
            .map_err(|what| self.corrupt(what))
    }
}

/// Parses the digest trailer. Returns the digest if its version is supported, and the remaining
/// bytes.
fn digest_trailer<'a>(
    bytes: &'a [u8],
    sum: &mut Adler32,
) -> Result<(Option<DigestAt>, &'a [u8]), String> {
    let mut reader = Reader::new(bytes);
    let mut read = || -> Result<_, DecodeError> {
        let zxid = Zxid(reader.long("digest zxid")?);
        let version = reader.int("digest version")?;
        if version < DIGEST_VERSION {
            // Older digest versions are hex strings.
            reader.string("digest")?;
            return Ok(None);
        }
        let digest = reader.long("digest")?;
        Ok((version == DIGEST_VERSION).then_some((zxid, digest)))
    };
    let digest = read().map_err(|e| format!("invalid digest trailer: {e}"))?;
    let rest = check_seal(bytes, reader.rest(), sum)?;
    Ok((digest, rest))
}

/// Parses the last-zxid trailer and verifies its seal.
fn last_zxid_trailer(bytes: &[u8], sum: &mut Adler32) -> Result<Zxid, String> {
    let mut reader = Reader::new(bytes);
    let last = reader
        .long("last zxid")
        .map_err(|e| format!("invalid last-zxid trailer: {e}"))?;
    check_seal(bytes, reader.rest(), sum).map(|_| Zxid(last))
}

/// Adds the part of `bytes` before its suffix `rest` to `sum`, and verifies the seal at the start
/// of `rest`. Returns the bytes after the seal.
fn check_seal<'a>(bytes: &[u8], rest: &'a [u8], sum: &mut Adler32) -> Result<&'a [u8], String> {
    sum.write(&bytes[..bytes.len() - rest.len()]);
    let expected = seal(sum);
    let Some(after) = rest.strip_prefix(expected.as_slice()) else {
        return Err("checksum mismatch in a trailer after the tree".to_owned());
    };
    sum.write(&expected);
    Ok(after)
}

/// Decompressing reader of a snapshot file.
enum Decompressor<F> {
    None(FileSource<F>),
    Gzip(Box<MultiGzDecoder<FileSource<F>>>),
    Snappy(SnappySource<F>),
}

impl<F: DiskFile> Decompressor<F> {
    fn new(file: F, compression: Compression) -> Self {
        let source = FileSource { file, offset: 0 };
        match compression {
            Compression::None => Self::None(source),
            Compression::Gzip => Self::Gzip(Box::new(MultiGzDecoder::new(source))),
            Compression::Snappy => Self::Snappy(SnappySource {
                source,
                block: Vec::new(),
                taken: 0,
                is_header_read: false,
            }),
        }
    }
}

impl<F: DiskFile> Read for Decompressor<F> {
    fn read(&mut self, into: &mut [u8]) -> io::Result<usize> {
        match self {
            Self::None(source) => source.read(into),
            Self::Gzip(source) => source.read(into),
            Self::Snappy(source) => source.read(into),
        }
    }
}

/// Adapter that reads a [`DiskFile`] sequentially.
struct FileSource<F> {
    file: F,
    offset: u64,
}

impl<F: DiskFile> Read for FileSource<F> {
    fn read(&mut self, into: &mut [u8]) -> io::Result<usize> {
        let count = self.file.read_at(self.offset, into)?;
        self.offset += count as u64;
        Ok(count)
    }
}

/// Reader of Java's snappy framing: a header, then blocks prefixed with their compressed length.
struct SnappySource<F> {
    source: FileSource<F>,
    /// The current decompressed block; `block[taken..]` is unread.
    block: Vec<u8>,
    taken: usize,
    is_header_read: bool,
}

impl<F: DiskFile> SnappySource<F> {
    /// Fills `into` as far as the file allows, and returns the number of bytes read.
    fn fill(&mut self, into: &mut [u8]) -> io::Result<usize> {
        let count = read_full(&self.source.file, self.source.offset, into)?;
        self.source.offset += count as u64;
        Ok(count)
    }

    /// Decompresses the next block. Returns false at the end of the file.
    fn next_block(&mut self) -> io::Result<bool> {
        let invalid = |what: &str| io::Error::new(io::ErrorKind::InvalidData, what.to_owned());
        if !self.is_header_read {
            let mut header = [0; SNAPPY_HEADER];
            if self.fill(&mut header)? < SNAPPY_HEADER || !header.starts_with(&SNAPPY_MAGIC) {
                return Err(invalid("not a snappy file in Java's framing"));
            }
            self.is_header_read = true;
        }

        let mut length = [0; 4];
        match self.fill(&mut length)? {
            0 => return Ok(false),
            4 => {}
            _ => return Err(invalid("the file ends inside the length of a snappy block")),
        }
        let length = usize::try_from(i32::from_be_bytes(length)).unwrap_or(usize::MAX);
        if length > SNAPPY_BLOCK_MAX {
            return Err(invalid("a snappy block has an unreasonable length"));
        }

        let mut compressed = vec![0; length];
        if self.fill(&mut compressed)? < length {
            return Err(invalid("the file ends inside a snappy block"));
        }

        if snap::raw::decompress_len(&compressed)? > SNAPPY_BLOCK_MAX {
            return Err(invalid(
                "a snappy block decompresses to an unreasonable length",
            ));
        }
        self.block = snap::raw::Decoder::new().decompress_vec(&compressed)?;
        self.taken = 0;
        Ok(true)
    }
}

impl<F: DiskFile> Read for SnappySource<F> {
    fn read(&mut self, into: &mut [u8]) -> io::Result<usize> {
        while self.taken == self.block.len() {
            if !self.next_block()? {
                return Ok(0);
            }
        }
        let count = into.len().min(self.block.len() - self.taken);
        into[..count].copy_from_slice(&self.block[self.taken..self.taken + count]);
        self.taken += count;
        Ok(count)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::storage::StorageOptions;
    use crate::storage::faulty_disk::FaultyDisk;
    use crate::storage::snapshot::{list, write_tree};
    use crate::storage::tests::large_snapshots::write_large_snapshot;

    #[test]
    fn large_snapshot_is_loaded_in_parallel_if_allowed() {
        let disk = FaultyDisk::with_unique_device_id();
        let file = write_large_snapshot(&disk, Compression::None);
        let digests = [false, true].map(|allows_parallel| {
            let mut input = SnapshotReader::open(&disk, &file, allows_parallel).unwrap();
            let loaded = input.load(file.zxid).unwrap();
            assert_eq!(input.used_parallel, allows_parallel);
            (loaded.tree.digest(), loaded.trailers)
        });
        assert_eq!(digests[0], digests[1]);
    }

    #[test]
    fn small_snapshot_is_loaded_on_one_thread() {
        let disk = FaultyDisk::with_unique_device_id();
        write_tree(&disk, &DataTree::new(), Zxid(3), &StorageOptions::default()).unwrap();
        let file = list(&disk).unwrap().remove(0);
        let mut input = SnapshotReader::open(&disk, &file, true).unwrap();
        input.load(file.zxid).unwrap();
        assert!(!input.used_parallel);
    }
}
