//! How far a txn log was synced: `synced.<hex>` beside each `log.<hex>`.
//!
//! The law: what this file says is true whatever a crash does to it. It is written behind each sync of the log,
//! with a write of its own and no sync, and says only what that sync has finished. So the log's bytes up to the mark are
//! durable before the mark exists anywhere, and a power cut that keeps the log's tail and not the mark, or an older
//! mark, leaves a mark that says too little, never one that says too much. It fits into one sector and has a checksum:
//! it is whole or counts as missing.
//!
//! ```text
//!  4 bytes   "ZKDS"
//!  4 bytes   i32 version 1
//!  8 bytes   i64 zxid of the last txn before this log
//!  8 bytes   i64 which file the log was (its inode and birth)
//!  8 bytes   i64 where the last synced batch begins
//!  8 bytes   i64 where its last record begins, or 0
//!  8 bytes   i64 where it ends: all before is synced
//!  8 bytes   i64 its zxid
//!  8 bytes   i64 Adler-32 of all this
//! ```
//!
//! A trailer follows, which is written once and distinguishes a restore from a lost log (see
//! [`is_replaced_by_copies`]). It is absent in marks of earlier builds.
//!
//! ```text
//!  8 bytes   i64 identity of this file
//!  8 bytes   i64 identity of the newest snapshot when this file was created
//!  8 bytes   i64 Adler-32 of the trailer
//! ```
//!
//! Programs that know nothing of marks change logs too. A log without mark is judged by its own bytes, as every log was
//! before there were marks. A mark whose log is another file, because a backup was restored or taken while the server
//! ran, counts only if the log has the record that the mark is about. Apache ZooKeeper and its tools look at names with
//! `log.` and `snapshot.` alone, and have no counterpart to this.

use std::io;

use super::StorageError;
use super::damage::record_at;
use super::disk::{Dir, Disk, DiskFile, read_full};
use super::snapshot;
use super::txn_log::{self, FRAME_LEN, first_zxid};
use crate::ids::Zxid;
use crate::record::persistence::FileHeader;

/// What the names begin with.
const PREFIX: &str = "synced.";
const MAGIC: [u8; 8] = *b"ZKDS\0\0\0\x01";
const LEN: usize = MAGIC.len() + 6 * 8 + 8;
const TRAILER_LEN: usize = 3 * 8;

/// What is known of one log.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Synced {
    /// The last txn of the history before this log; [`Zxid::NONE`] if nobody knows.
    pub behind: Zxid,
    /// Which file the log was.
    pub file: u64,
    /// Where the last synced batch begins, if the server may have died behind its sync; else `end`. Disks that say yes too early
    /// lose the end of that much in a power cut.
    pub batch: u64,
    /// Where the last synced record begins; 0 if there is none, or nobody knows.
    pub record: u64,
    /// Everything before this offset is synced.
    pub end: u64,
    /// The last synced txn; that before the log if it has none.
    pub last: Zxid,
}

impl Synced {
    /// A log that has its header and nothing else.
    pub(super) fn begin(log: &impl DiskFile, behind: Zxid) -> io::Result<Self> {
        Ok(Self {
            behind,
            file: log.identity()?,
            batch: FileHeader::LEN as u64,
            record: 0,
            end: FileHeader::LEN as u64,
            last: behind,
        })
    }

    fn to_bytes(self) -> [u8; LEN] {
        let mut bytes = [0; LEN];
        let fields = [
            self.behind.0.to_be_bytes(),
            self.file.to_be_bytes(),
            self.batch.to_be_bytes(),
            self.record.to_be_bytes(),
            self.end.to_be_bytes(),
            self.last.0.to_be_bytes(),
        ];
        bytes[..MAGIC.len()].copy_from_slice(&MAGIC);
        for (at, field) in fields.iter().enumerate() {
            bytes[MAGIC.len() + at * 8..][..8].copy_from_slice(field);
        }
        let sum = i64::from(simd_adler32::adler32(&&bytes[..LEN - 8]));
        bytes[LEN - 8..].copy_from_slice(&sum.to_be_bytes());
        bytes
    }

    fn from_bytes(bytes: &[u8; LEN]) -> Option<Self> {
        let word = |at: usize| {
            let at = MAGIC.len() + at * 8;
            u64::from_be_bytes(bytes[at..at + 8].try_into().expect("8 bytes of a slice"))
        };
        let sum = u64::from(simd_adler32::adler32(&&bytes[..LEN - 8]));
        (bytes[..MAGIC.len()] == MAGIC && word(6) == sum).then(|| Self {
            behind: Zxid(word(0).cast_signed()),
            file: word(1),
            batch: word(2),
            record: word(3),
            end: word(4),
            last: Zxid(word(5).cast_signed()),
        })
    }

    /// Writes the mark; it becomes durable when the kernel finds the time.
    pub(super) fn write(self, into: &impl DiskFile) -> io::Result<()> {
        into.write_at(0, &self.to_bytes())
    }

    /// Whether this is about `log`, which may be a copy if it has the last record that the mark knows.
    fn is_about(&self, log: &impl DiskFile) -> io::Result<bool> {
        if log.identity()? == self.file {
            return Ok(true);
        }
        let length = self.end.saturating_sub(self.record + FRAME_LEN as u64);
        let Some(length) = i32::try_from(length).ok().filter(|_| self.record > 0) else {
            return Ok(false);
        };
        record_at(log, log.size()?, self.record, length).map(|zxid| zxid == Some(self.last))
    }
}

/// Identities ([`DiskFile::identity`]) of the files that existed when a mark was created.
struct Trailer {
    mark: u64,
    snapshot: u64,
}

impl Trailer {
    fn for_mark<D: Disk>(disk: &D, mark: &D::File) -> Option<Self> {
        let newest = snapshot::list(disk).ok()?.into_iter().next()?;
        Some(Self {
            mark: mark.identity().ok()?,
            snapshot: identity_of(disk, Dir::Snap, &newest.name).ok()?,
        })
    }

    fn to_bytes(&self) -> Vec<u8> {
        let mut bytes = [self.mark.to_be_bytes(), self.snapshot.to_be_bytes()].concat();
        bytes.extend(u64::from(simd_adler32::adler32(&&bytes[..])).to_be_bytes());
        bytes
    }

    /// Reads the trailer of a mark; returns `None` if there is none, or if the mark is a copy.
    fn read_original<D: Disk>(disk: &D, log: &str) -> Option<Self> {
        let file = disk.open(Dir::Log, &name_of(log)).ok()?;
        let mut bytes = [0; TRAILER_LEN];
        read_full(&file, LEN as u64, &mut bytes).ok()?;
        let trailer = Self {
            mark: file.identity().ok()?,
            snapshot: u64::from_be_bytes(*bytes[8..].first_chunk()?),
        };
        (trailer.to_bytes() == bytes).then_some(trailer)
    }
}

fn identity_of<D: Disk>(disk: &D, dir: Dir, name: &str) -> io::Result<u64> {
    disk.open(dir, name)?.identity()
}

/// Returns true if the logs and snapshots were replaced with copies while the marks of the
/// `missing` logs stayed, which is what a restore script written for Apache ZooKeeper does.
///
/// Any file that is still the server's own shows that the logs were lost instead. So does a mark
/// that is itself a copy: the directory was copied as a whole, and a log was left out.
pub(super) fn is_replaced_by_copies<D: Disk>(
    disk: &D,
    missing: &[String],
) -> Result<bool, StorageError> {
    let identity = |dir, name: &str| {
        identity_of(disk, dir, name).map_err(|e| StorageError::io("open", &disk.path(dir, name), e))
    };
    let trailers = missing.iter().map(|log| Trailer::read_original(disk, log));
    let Some(trailers) = trailers.collect::<Option<Vec<_>>>() else {
        return Ok(false);
    };
    for file in snapshot::list(disk)? {
        let found = identity(Dir::Snap, &file.name)?;
        if trailers.iter().any(|trailer| trailer.snapshot == found) {
            return Ok(false);
        }
    }
    for (_, log) in txn_log::list(disk)? {
        let found = identity(Dir::Log, &log)?;
        if read(disk, &log)?.is_some_and(|synced| synced.file == found) {
            return Ok(false);
        }
    }
    Ok(true)
}

/// The name of the mark of a log.
pub(super) fn name_of(log: &str) -> String {
    format!("{PREFIX}{}", log.strip_prefix("log.").unwrap_or(log))
}

/// The logs, there or gone, that have marks, in ascending order.
fn list<D: Disk>(disk: &D) -> Result<Vec<String>, StorageError> {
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

/// The logs that are gone and have left their marks, in ascending order.
pub(super) fn without_log<D: Disk>(disk: &D) -> Result<Vec<String>, StorageError> {
    let logs = txn_log::list(disk)?;
    let mut marked = list(disk)?;
    marked.retain(|marked| logs.iter().all(|(_, log)| log != marked));
    Ok(marked)
}

/// Removes the marks that know of txns behind `last`; says whether there were any.
pub(super) fn forget_after<D: Disk>(disk: &D, last: Zxid) -> Result<bool, StorageError> {
    let mut any = false;
    for log in list(disk)? {
        if read(disk, &log)?.is_none_or(|synced| synced.last > last) {
            any |= remove(disk, &log)?;
        }
    }
    Ok(any)
}

/// Makes all marks durable as they stand. One that says what is missing has to say so after a power cut too.
pub(super) fn keep<D: Disk>(disk: &D) -> Result<(), StorageError> {
    for log in list(disk)? {
        let name = name_of(&log);
        let failed = |what, e| StorageError::io(what, &disk.path(Dir::Log, &name), e);
        let file = disk.open(Dir::Log, &name).map_err(|e| failed("open", e))?;
        file.sync().map_err(|e| failed("sync", e))?;
    }
    disk.sync_dir(Dir::Log)
        .map_err(|e| StorageError::io("sync", &disk.path(Dir::Log, ""), e))
}

/// Makes the mark of a log, durable but for its name.
pub(super) fn create<D: Disk>(
    disk: &D,
    log: &str,
    synced: Synced,
) -> Result<D::File, StorageError> {
    let name = name_of(log);
    let failed = |what, e| StorageError::io(what, &disk.path(Dir::Log, &name), e);
    let file = (disk.create(Dir::Log, &name)).map_err(|e| failed("create", e))?;
    let mut bytes = synced.to_bytes().to_vec();
    // A mark without a trailer is still valid, so a failed snapshot volume does not stop the log.
    bytes.extend(
        Trailer::for_mark(disk, &file)
            .iter()
            .flat_map(Trailer::to_bytes),
    );
    file.write_at(0, &bytes).map_err(|e| failed("write", e))?;
    file.sync().map_err(|e| failed("sync", e))?;
    Ok(file)
}

/// Removes the mark of a log, if there is one; says whether there was. The name is gone for good after
/// [`Disk::sync_dir`].
pub(super) fn remove<D: Disk>(disk: &D, log: &str) -> Result<bool, StorageError> {
    let name = name_of(log);
    match disk.remove(Dir::Log, &name) {
        Ok(()) => Ok(true),
        Err(e) if e.kind() == io::ErrorKind::NotFound => Ok(false),
        Err(e) => Err(StorageError::io("remove", &disk.path(Dir::Log, &name), e)),
    }
}

/// What the mark beside a log says, whatever has become of the log; `None` without a whole mark.
pub(super) fn read<D: Disk>(disk: &D, log: &str) -> Result<Option<Synced>, StorageError> {
    let name = name_of(log);
    let failed = |e| StorageError::io("read", &disk.path(Dir::Log, &name), e);
    let file = match disk.open(Dir::Log, &name) {
        Ok(file) => file,
        Err(e) if e.kind() == io::ErrorKind::NotFound => return Ok(None),
        Err(e) => return Err(failed(e)),
    };
    let mut bytes = [0; LEN];
    read_full(&file, 0, &mut bytes).map_err(failed)?;
    Ok(Synced::from_bytes(&bytes))
}

/// The mark of the open file `log`; `None` if there is none that is about it.
pub(super) fn load<D: Disk>(
    disk: &D,
    name: &str,
    log: &D::File,
) -> Result<Option<Synced>, StorageError> {
    let Some(synced) = read(disk, name)? else {
        return Ok(None);
    };
    let about = synced
        .is_about(log)
        .map_err(|e| StorageError::io("read", &disk.path(Dir::Log, name), e))?;
    // A copy in place of this server's log may come from a server with other snapshots, where the
    // same transactions follow another zxid.
    let is_replaced = log.identity().is_ok_and(|file| file != synced.file)
        && Trailer::read_original(disk, name).is_some();
    let behind = if is_replaced {
        Zxid::NONE
    } else {
        synced.behind
    };
    Ok(about.then_some(Synced { behind, ..synced }))
}
