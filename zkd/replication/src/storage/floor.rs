//! The floor: the file `floor` records how much this server is known to have stored.
//!
//! Recovery compares the other files with it, and so notices a history that has become shorter or an
//! epoch file that has changed. The floor is not written for a transaction; sync markers cover those.
//!
//! Invariants:
//! - The floor never claims more history than is durable. It rises after the history has been
//!   fsynced, and is durably lowered before a TRUNC or a SNAP removes anything.
//! - It is durable at each start and clean stop, and before a new epoch is acknowledged. It is
//!   fsynced concurrently with the epoch file, so a power failure may keep either one without the
//!   other.
//! - It fits into one sector, and has a checksum. An invalid floor is treated as missing.
//!
//! ```text
//!  4 bytes   "ZKDF"
//!  4 bytes   i32 version 1
//!  8 bytes   i64 acceptedEpoch, or -1 on a standalone server
//!  8 bytes   i64 currentEpoch, or -1 on a standalone server
//!  8 bytes   i64 zxid that the history reaches
//!  8 bytes   i64 1 after a clean stop, and otherwise 0
//!  8 bytes   i64 first half of the kernel's boot id, or 0
//!  8 bytes   i64 identity of this file (inode and creation time)
//! 24 bytes   i64 identities of the three newest snapshots, or 0
//!  8 bytes   i64 CRC-32 of the preceding bytes
//! ```
//!
//! With `forceSync=no` there is no floor. Apache ZooKeeper has no counterpart, and ignores the file.

use std::io::{self, ErrorKind};

use zkd_proto::ids::{Epoch, Zxid};
use zkd_proto::log;

use super::disk::{Dir, Disk, DiskFile, read_full, write_atomically};
use super::{StorageError, snapshot};

/// Name of the file.
pub(super) const FILE: &str = "floor";
const MAGIC: [u8; 8] = *b"ZKDF\0\0\0\x01";
/// Number of snapshots whose identities are recorded. One of them outlasts any single damaged file.
const SNAPSHOT_COUNT: usize = 3;
/// Number of 8-byte fields between the magic and the checksum.
const FIELD_COUNT: usize = 6 + SNAPSHOT_COUNT;
const FILE_LEN: usize = MAGIC.len() + FIELD_COUNT * 8 + 8;

/// The two epochs of an ensemble member.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Epochs {
    pub accepted: Epoch,
    pub current: Epoch,
}

/// What a server is known to have stored.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Floor {
    /// `None` if a standalone server wrote the floor.
    pub epochs: Option<Epochs>,
    /// The history reaches at least this zxid.
    pub last_zxid: Zxid,
    /// True after a clean stop.
    pub is_stopped: bool,
    /// The [`Disk::boot_id`] of the server that wrote the floor.
    pub boot_id: Option<u64>,
    /// The [identities](DiskFile::identity) of the newest snapshots, which distinguish the server's
    /// own files from restored ones.
    pub snapshot_identities: [u64; SNAPSHOT_COUNT],
}

/// A floor as it was read.
#[derive(Clone, Copy, Debug)]
pub(super) struct StoredFloor {
    pub floor: Floor,
    /// True if the file is not the one that the server wrote.
    pub is_copy: bool,
}

impl Floor {
    /// Creates the floor of a running server whose history is durable up to `last_zxid`.
    pub(super) fn new(disk: &impl Disk, epochs: Option<Epochs>, last_zxid: Zxid) -> Self {
        Self {
            epochs,
            last_zxid,
            is_stopped: false,
            boot_id: disk.boot_id(),
            snapshot_identities: newest_snapshot_identities(disk),
        }
    }

    /// Writes the floor without an fsync, and returns its file.
    ///
    /// A server must also run on a full volume. If the write fails, the floor is therefore durably
    /// removed instead, and the result is `None`.
    pub(super) fn write<D: Disk>(&self, disk: &D) -> Result<Option<D::File>, StorageError> {
        let written = open_or_create(disk).and_then(|file| {
            file.write_at(0, &self.to_bytes(file.identity()?))?;
            Ok(file)
        });

        match written {
            Ok(file) => Ok(Some(file)),
            Err(error) => {
                let error = StorageError::io("write", &disk.path(Dir::Snap, FILE), error);
                remove(disk)?;
                log::warn!("{error}; continuing without this file");
                Ok(None)
            }
        }
    }

    /// Durably replaces the file. Unlike [`Self::write`], this fails instead of giving up the old
    /// floor.
    pub(super) fn replace(&self, disk: &impl Disk) -> Result<(), StorageError> {
        write_atomically(disk, Dir::Snap, FILE, |file| {
            file.write_at(0, &self.to_bytes(file.identity()?))
        })
    }

    fn to_bytes(self, file_identity: u64) -> Vec<u8> {
        let epochs = self.epochs.map(|epochs| [epochs.accepted, epochs.current]);
        let [accepted, current] = epochs.unwrap_or([Epoch::NONE; 2]);
        let fields = [
            accepted.0.cast_unsigned(),
            current.0.cast_unsigned(),
            self.last_zxid.0.cast_unsigned(),
            u64::from(self.is_stopped),
            self.boot_id.unwrap_or(0),
            file_identity,
        ];

        let mut bytes = MAGIC.to_vec();
        for field in fields.iter().chain(&self.snapshot_identities) {
            bytes.extend(field.to_be_bytes());
        }
        bytes.extend(checksum(&bytes));
        bytes
    }

    /// Returns the floor, and the identity of the file to which it was written.
    fn from_bytes(bytes: &[u8; FILE_LEN]) -> Option<(Self, u64)> {
        let (contents, sum) = bytes.split_last_chunk()?;
        if *sum != checksum(contents) {
            return None;
        }

        let (fields, _) = contents.strip_prefix(&MAGIC)?.as_chunks();
        let fields: [[u8; 8]; FIELD_COUNT] = fields.try_into().ok()?;
        let [
            accepted,
            current,
            zxid,
            stopped,
            boot_id,
            file_identity,
            snapshots @ ..,
        ] = fields.map(u64::from_be_bytes);

        let epochs = Epochs {
            accepted: Epoch(accepted.cast_signed()),
            current: Epoch(current.cast_signed()),
        };
        let floor = Self {
            epochs: (epochs.accepted != Epoch::NONE).then_some(epochs),
            last_zxid: Zxid(zxid.cast_signed()),
            is_stopped: stopped != 0,
            boot_id: (boot_id != 0).then_some(boot_id),
            snapshot_identities: snapshots,
        };
        Some((floor, file_identity))
    }
}

fn checksum(bytes: &[u8]) -> [u8; 8] {
    u64::from(crc32fast::hash(bytes)).to_be_bytes()
}

/// Returns true if `name` is the temporary file of [`Floor::replace`].
pub(super) fn is_tmp(name: &str) -> bool {
    name.strip_suffix(".tmp") == Some(FILE)
}

/// Reads the floor. Returns `None` if it is missing, unreadable or invalid.
pub(super) fn read(disk: &impl Disk) -> Option<StoredFloor> {
    let file = disk.open(Dir::Snap, FILE).ok()?;
    let mut bytes = [0; FILE_LEN];
    read_full(&file, 0, &mut bytes).ok()?;

    let (floor, file_identity) = Floor::from_bytes(&bytes)?;
    let is_copy = file.identity().ok()? != file_identity;
    Some(StoredFloor { floor, is_copy })
}

/// Makes the floor durable as it is. After a kill, its contents or its name may exist only in the
/// page cache.
pub(super) fn fsync(disk: &impl Disk) -> Result<(), StorageError> {
    // A floor that cannot be opened counts as missing.
    let Ok(file) = disk.open(Dir::Snap, FILE) else {
        return Ok(());
    };

    disk.sync_with_dir(Dir::Snap, &[&file])
        .map_err(|e| StorageError::io("fsync", &disk.path(Dir::Snap, FILE), e))
}

/// Durably removes the floor. It stays in a read-only directory, in which no epoch or snapshot can
/// change either.
pub(crate) fn remove(disk: &impl Disk) -> Result<(), StorageError> {
    use ErrorKind::{NotFound, PermissionDenied, ReadOnlyFilesystem};

    match disk.remove(Dir::Snap, FILE) {
        Err(e) if matches!(e.kind(), NotFound | PermissionDenied | ReadOnlyFilesystem) => Ok(()),
        removed => removed
            .and_then(|()| disk.sync_dir(Dir::Snap))
            .map_err(|e| StorageError::io("remove", &disk.path(Dir::Snap, FILE), e)),
    }
}

/// Returns the identities of the newest snapshots, with 0 for each that is missing.
pub(super) fn newest_snapshot_identities(disk: &impl Disk) -> [u64; SNAPSHOT_COUNT] {
    let snapshots = snapshot::list(disk).unwrap_or_default();
    let identity = |name: &str| disk.open(Dir::Snap, name).ok()?.identity().ok();
    let mut identities = snapshots.iter().filter_map(|file| identity(&file.name));
    std::array::from_fn(|_| identities.next().unwrap_or(0))
}

/// Opens the file for a write in place, which needs no free space.
fn open_or_create<D: Disk>(disk: &D) -> io::Result<D::File> {
    let opened = disk
        .own(Dir::Snap, FILE)
        .and_then(|()| disk.open(Dir::Snap, FILE));
    match opened {
        Err(e) if e.kind() == ErrorKind::NotFound => disk.create(Dir::Snap, FILE),
        opened => opened,
    }
}
