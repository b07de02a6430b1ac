//! Sync markers: the file `synced.<hex>` records how far the transaction log `log.<hex>` was
//! fsynced.
//!
//! Recovery uses the marker to distinguish a torn write from corruption, and to detect a lost tail
//! or a lost log.
//!
//! Invariant: a marker never claims more than is durable. Otherwise recovery would report an
//! ordinary power failure as data loss. The marker is updated only after an fsync of the log has
//! finished, and the update itself is not fsynced, so a crash can only leave an older value. It
//! fits into one sector and has a checksum; an invalid marker is treated as missing.
//!
//! ```text
//!  4 bytes   "ZKDS"
//!  4 bytes   i32 version 1
//!  8 bytes   i64 zxid of the last transaction before this log
//!  8 bytes   i64 identity of the log file (inode and creation time)
//!  8 bytes   i64 offset of the last fsynced batch
//!  8 bytes   i64 offset of that batch's last record, or 0
//!  8 bytes   i64 end offset of that batch; everything before it is fsynced
//!  8 bytes   i64 zxid of the last fsynced transaction
//!  8 bytes   i64 Adler-32 of the preceding bytes
//! ```
//!
//! A trailer follows, which is written once and distinguishes a restore from a lost log (see
//! [`super::completeness`]). It is absent in markers of earlier builds.
//!
//! ```text
//!  8 bytes   i64 identity of this file
//!  8 bytes   i64 identity of the newest snapshot when this file was created
//!  8 bytes   i64 Adler-32 of the trailer
//! ```
//!
//! Two optional values follow. Each is absent or zeroed until it is known.
//!
//! ```text
//!  8 bytes   i64 newest epoch in this log in which a zkd leader's digests bound this server
//!  8 bytes   i64 Adler-32 of the epoch
//!  8 bytes   i64 zxid of the last fsynced transaction that a member knew to be committed
//!  8 bytes   i64 Adler-32 of the zxid
//! ```
//!
//! Programs that do not know markers also change logs. A log without a marker is classified by its
//! contents alone. If the log is a copy, for example from a backup, the marker applies only if the
//! copy contains the marker's last record; a backup of a running server may have copied the log
//! before the marker. Apache ZooKeeper has no counterpart, and ignores these files because it only
//! reads `log.*` and `snapshot.*`.

use std::collections::BTreeSet;
use std::io;

use zkd_proto::ids::{Epoch, Zxid};
use zkd_proto::record::persistence::FileHeader;

use super::disk::{Dir, Disk, DiskFile, read_full};
use super::error::is_unreadable_data;
use super::log_format::{self, RECORD_FRAMING_LEN, first_zxid, valid_record_zxid_at};
use super::{StorageError, snapshot};

/// File name prefix of sync markers.
const PREFIX: &str = "synced.";
const MAGIC: [u8; 8] = *b"ZKDS\0\0\0\x01";
const MARKER_LEN: usize = MAGIC.len() + 6 * 8 + 8;
const TRAILER_LEN: usize = 3 * 8;
const ZKD_EPOCH_OFFSET: usize = MARKER_LEN + TRAILER_LEN;
/// Length of an optional value with its checksum.
const OPTIONAL_LEN: usize = 2 * 8;
const COMMITTED_OFFSET: usize = ZKD_EPOCH_OFFSET + OPTIONAL_LEN;
const FILE_LEN: usize = COMMITTED_OFFSET + OPTIONAL_LEN;

/// Contents of one log's sync marker.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct SyncMarker {
    /// Zxid of the last transaction before this log, or [`Zxid::NONE`] if unknown.
    pub prev_zxid: Zxid,
    /// [`DiskFile::identity`] of the log file.
    pub log_identity: u64,
    /// Offset of the last fsynced batch, or `end` once the log is closed. A disk that acknowledges
    /// fsync too early may lose the end of this batch in a power failure.
    pub last_batch_offset: u64,
    /// Offset of the last fsynced record, or 0 if there is none or it is unknown.
    pub last_record_offset: u64,
    /// Everything before this offset is fsynced.
    pub end: u64,
    /// Zxid of the last fsynced transaction, or `prev_zxid` if the log has none.
    pub last_fsynced_zxid: Zxid,
    /// Newest epoch in the log whose digests zkd has computed, and this server had to match.
    pub zkd_epoch: Option<Epoch>,
    /// The newest transaction up to `last_fsynced_zxid` that was known to be committed.
    pub committed: Option<Zxid>,
}

/// An open marker file, with the trailer that every update repeats.
#[derive(Debug)]
pub(super) struct MarkerFile<F> {
    pub file: F,
    trailer: [u8; TRAILER_LEN],
}

impl<F: DiskFile> MarkerFile<F> {
    /// Replaces the whole marker with one write, and without an fsync.
    pub(super) fn write(&self, marker: SyncMarker) -> io::Result<()> {
        let mut bytes = [0; FILE_LEN];
        bytes[..MARKER_LEN].copy_from_slice(&marker.to_bytes());
        bytes[MARKER_LEN..ZKD_EPOCH_OFFSET].copy_from_slice(&self.trailer);
        if let Some(epoch) = marker.zkd_epoch {
            bytes[ZKD_EPOCH_OFFSET..COMMITTED_OFFSET].copy_from_slice(&encode_optional(epoch.0));
        }
        if let Some(zxid) = marker.committed {
            bytes[COMMITTED_OFFSET..].copy_from_slice(&encode_optional(zxid.0));
        }
        self.file.write_at(0, &bytes)
    }
}

impl SyncMarker {
    /// Creates the marker of a log that contains only its header.
    pub(super) fn for_new_log(log: &impl DiskFile, prev_zxid: Zxid) -> io::Result<Self> {
        Ok(Self {
            prev_zxid,
            log_identity: log.identity()?,
            last_batch_offset: FileHeader::LEN as u64,
            last_record_offset: 0,
            end: FileHeader::LEN as u64,
            last_fsynced_zxid: prev_zxid,
            zkd_epoch: None,
            committed: None,
        })
    }

    fn to_bytes(self) -> [u8; MARKER_LEN] {
        let mut bytes = [0; MARKER_LEN];
        let fields = [
            self.prev_zxid.0.to_be_bytes(),
            self.log_identity.to_be_bytes(),
            self.last_batch_offset.to_be_bytes(),
            self.last_record_offset.to_be_bytes(),
            self.end.to_be_bytes(),
            self.last_fsynced_zxid.0.to_be_bytes(),
        ];
        bytes[..MAGIC.len()].copy_from_slice(&MAGIC);
        for (at, field) in fields.iter().enumerate() {
            bytes[MAGIC.len() + at * 8..][..8].copy_from_slice(field);
        }
        let sum = i64::from(simd_adler32::adler32(&&bytes[..MARKER_LEN - 8]));
        bytes[MARKER_LEN - 8..].copy_from_slice(&sum.to_be_bytes());
        bytes
    }

    fn from_bytes(bytes: &[u8; FILE_LEN]) -> Option<Self> {
        let field = |at: usize| {
            let at = MAGIC.len() + at * 8;
            u64::from_be_bytes(bytes[at..at + 8].try_into().expect("the slice has 8 bytes"))
        };
        let sum = u64::from(simd_adler32::adler32(&&bytes[..MARKER_LEN - 8]));
        (bytes[..MAGIC.len()] == MAGIC && field(6) == sum).then(|| Self {
            prev_zxid: Zxid(field(0).cast_signed()),
            log_identity: field(1),
            last_batch_offset: field(2),
            last_record_offset: field(3),
            end: field(4),
            last_fsynced_zxid: Zxid(field(5).cast_signed()),
            zkd_epoch: decode_optional(&bytes[ZKD_EPOCH_OFFSET..]).map(Epoch),
            committed: decode_optional(&bytes[COMMITTED_OFFSET..]).map(Zxid),
        })
    }

    /// Writes the fields before the trailer, without an fsync.
    pub(super) fn write(self, into: &impl DiskFile) -> io::Result<()> {
        into.write_at(0, &self.to_bytes())
    }

    /// Returns true if this marker describes `log`: it is the same file, or a copy that contains
    /// the marker's last record.
    fn matches_log_file(&self, log: &impl DiskFile) -> io::Result<bool> {
        if log.identity()? == self.log_identity {
            return Ok(true);
        }
        let length = self
            .end
            .saturating_sub(self.last_record_offset + RECORD_FRAMING_LEN as u64);
        let Some(length) = i32::try_from(length)
            .ok()
            .filter(|_| self.last_record_offset > 0)
        else {
            return Ok(false);
        };
        valid_record_zxid_at(log, log.size()?, self.last_record_offset, length)
            .map(|zxid| zxid == Some(self.last_fsynced_zxid))
    }
}

fn encode_optional(value: i64) -> [u8; OPTIONAL_LEN] {
    let value = value.to_be_bytes();
    let sum = u64::from(simd_adler32::adler32(&&value[..]));
    let mut bytes = [0; OPTIONAL_LEN];
    bytes[..8].copy_from_slice(&value);
    bytes[8..].copy_from_slice(&sum.to_be_bytes());
    bytes
}

/// Returns the value at the start of `bytes`, if its checksum is right.
fn decode_optional(bytes: &[u8]) -> Option<i64> {
    let value = i64::from_be_bytes(*bytes.first_chunk()?);
    bytes.starts_with(&encode_optional(value)).then_some(value)
}

/// Identities ([`DiskFile::identity`]) of a marker file and of the newest snapshot when the marker
/// was created.
struct FileIdentityTrailer {
    marker_identity: u64,
    snapshot_identity: u64,
}

impl FileIdentityTrailer {
    fn for_marker<D: Disk>(disk: &D, marker: &D::File) -> Option<Self> {
        let newest = snapshot::list(disk).ok()?.into_iter().next()?;
        Some(Self {
            marker_identity: marker.identity().ok()?,
            snapshot_identity: disk.open(Dir::Snap, &newest.name).ok()?.identity().ok()?,
        })
    }

    fn to_bytes(&self) -> Vec<u8> {
        let mut bytes = [
            self.marker_identity.to_be_bytes(),
            self.snapshot_identity.to_be_bytes(),
        ]
        .concat();
        bytes.extend(u64::from(simd_adler32::adler32(&&bytes[..])).to_be_bytes());
        bytes
    }

    /// Reads the trailer of a log's marker. Returns `None` if there is none, or if the marker file
    /// is a copy.
    fn read_unless_copied<D: Disk>(disk: &D, log: &str) -> Option<Self> {
        let file = disk.open(Dir::Log, &marker_name(log)).ok()?;
        let mut bytes = [0; TRAILER_LEN];
        read_full(&file, MARKER_LEN as u64, &mut bytes).ok()?;
        let trailer = Self {
            marker_identity: file.identity().ok()?,
            snapshot_identity: u64::from_be_bytes(*bytes[8..].first_chunk()?),
        };
        (trailer.to_bytes() == bytes).then_some(trailer)
    }
}

/// Returns the identity of the snapshot that was the newest when the marker of `log` was created.
/// Returns `None` if the marker does not record it, or is a copy.
pub(super) fn snapshot_identity<D: Disk>(disk: &D, log: &str) -> Option<u64> {
    FileIdentityTrailer::read_unless_copied(disk, log).map(|trailer| trailer.snapshot_identity)
}

/// Returns the file name of the marker for the log named `log`.
pub(super) fn marker_name(log: &str) -> String {
    format!("{PREFIX}{}", log.strip_prefix("log.").unwrap_or(log))
}

/// Returns the names of the logs that have a marker, in ascending order, whether or not the logs
/// exist.
pub(super) fn logs_with_marker<D: Disk>(disk: &D) -> Result<Vec<String>, StorageError> {
    let names = disk
        .list(Dir::Log)
        .map_err(|e| StorageError::io("list", &disk.path(Dir::Log, ""), e))?;
    let mut logs: Vec<_> = names
        .iter()
        .filter_map(|name| Some(format!("log.{}", name.strip_prefix(PREFIX)?)))
        .filter_map(|log| Some((first_zxid(&log)?, log)))
        .collect();
    logs.sort();
    Ok(logs.into_iter().map(|(_, log)| log).collect())
}

/// Returns the names of the logs that are missing although their marker exists, in ascending order.
pub(super) fn missing_logs<D: Disk>(disk: &D) -> Result<Vec<String>, StorageError> {
    let logs = log_format::list(disk)?;
    let logs: BTreeSet<_> = logs.iter().map(|(_, name)| name).collect();
    let mut marked = logs_with_marker(disk)?;
    marked.retain(|marked| !logs.contains(marked));
    Ok(marked)
}

/// Removes the markers that are invalid or record transactions after `last`. Returns true if any
/// was removed.
pub(super) fn remove_after<D: Disk>(disk: &D, last: Zxid) -> Result<bool, StorageError> {
    let mut any = false;
    for log in logs_with_marker(disk)? {
        if read(disk, &log)?.is_none_or(|marker| marker.last_fsynced_zxid > last) {
            any |= remove(disk, &log)?;
        }
    }
    Ok(any)
}

/// Fsyncs all markers, so that evidence of missing transactions survives a power failure. Otherwise
/// the server could later vote with an incomplete history.
pub(super) fn fsync_all<D: Disk>(disk: &D) -> Result<(), StorageError> {
    for log in logs_with_marker(disk)? {
        let name = marker_name(&log);
        let failed = |what, e| StorageError::io(what, &disk.path(Dir::Log, &name), e);
        let file = disk.open(Dir::Log, &name).map_err(|e| failed("open", e))?;
        file.sync().map_err(|e| failed("fsync", e))?;
    }
    disk.sync_dir(Dir::Log)
        .map_err(|e| StorageError::io("fsync", &disk.path(Dir::Log, ""), e))
}

/// Creates and fsyncs the marker of a log. The caller must fsync the directory.
pub(super) fn create<D: Disk>(
    disk: &D,
    log: &str,
    marker: SyncMarker,
) -> Result<D::File, StorageError> {
    let MarkerFile { file, .. } = create_unsynced(disk, log, marker)?;
    file.sync()
        .map_err(|e| StorageError::io("fsync", &disk.path(Dir::Log, &marker_name(log)), e))?;
    Ok(file)
}

/// Creates the marker of a log. The caller must fsync the file and the directory.
pub(super) fn create_unsynced<D: Disk>(
    disk: &D,
    log: &str,
    marker: SyncMarker,
) -> Result<MarkerFile<D::File>, StorageError> {
    let name = marker_name(log);
    let failed = |what, e| StorageError::io(what, &disk.path(Dir::Log, &name), e);
    let file = (disk.create(Dir::Log, &name)).map_err(|e| failed("create", e))?;
    // A marker without a trailer is still valid, so a failed snapshot volume does not stop the log.
    let mut trailer = [0; TRAILER_LEN];
    if let Some(identities) = FileIdentityTrailer::for_marker(disk, &file) {
        trailer.copy_from_slice(&identities.to_bytes());
    }

    let file = MarkerFile { file, trailer };
    file.write(marker).map_err(|e| failed("write", e))?;
    Ok(file)
}

/// Removes the marker of a log, and returns true if there was one. The removal is durable only
/// after [`Disk::sync_dir`].
pub(super) fn remove<D: Disk>(disk: &D, log: &str) -> Result<bool, StorageError> {
    let name = marker_name(log);
    match disk.remove(Dir::Log, &name) {
        Ok(()) => Ok(true),
        Err(e) if e.kind() == io::ErrorKind::NotFound => Ok(false),
        Err(e) => Err(StorageError::io("remove", &disk.path(Dir::Log, &name), e)),
    }
}

/// Reads the marker of a log, whether or not the log exists. Returns `None` if the marker is
/// missing or damaged.
pub(super) fn read<D: Disk>(disk: &D, log: &str) -> Result<Option<SyncMarker>, StorageError> {
    let name = marker_name(log);
    let mut bytes = [0; FILE_LEN];
    let opened = disk.open(Dir::Log, &name);
    match opened.and_then(|file| read_full(&file, 0, &mut bytes)) {
        Ok(_) => Ok(SyncMarker::from_bytes(&bytes)),
        Err(e) if e.kind() == io::ErrorKind::NotFound || is_unreadable_data(&e) => Ok(None),
        Err(e) => Err(StorageError::io("read", &disk.path(Dir::Log, &name), e)),
    }
}

/// Reads the marker of the open file `log`. Returns `None` if there is none that describes this
/// file.
pub(super) fn read_if_matches_log<D: Disk>(
    disk: &D,
    name: &str,
    log: &D::File,
) -> Result<Option<SyncMarker>, StorageError> {
    let Some(marker) = read(disk, name)? else {
        return Ok(None);
    };
    let applies = marker
        .matches_log_file(log)
        .map_err(|e| StorageError::io("read", &disk.path(Dir::Log, name), e))?;

    // A copy in place of this server's log may come from a server with other snapshots, where the
    // same transactions follow another zxid.
    let is_replaced = log.identity().is_ok_and(|file| file != marker.log_identity)
        && FileIdentityTrailer::read_unless_copied(disk, name).is_some();
    let prev_zxid = if is_replaced {
        Zxid::NONE
    } else {
        marker.prev_zxid
    };
    Ok(applies.then_some(SyncMarker {
        prev_zxid,
        ..marker
    }))
}
