//! A copy in `dataDir` of the transactions after the newest snapshot, for a server whose
//! `dataLogDir` may not outlive a stop. It is needed if the tree cannot serve as a
//! [spare snapshot](super::spare_snapshot), because some logged transactions are not committed yet.
//!
//! `spare.<snapshot's zxid>-<last zxid>` has the format of a transaction log. Recovery does not read
//! it under that name, and a start uses it only if `dataLogDir` has no logs.

use std::io;
use std::path::PathBuf;

use zkd_proto::ids::Zxid;
use zkd_proto::jute::Record;
use zkd_proto::record::persistence::FileHeader;

use super::disk::{Dir, Disk, DiskFile, write_atomically};
use super::log_format::continues_history;
use super::{LogReader, StorageError, snapshot, txn_log};

/// Start of the names of spare logs, and of the markers of spare snapshots.
pub(crate) const PREFIX: &str = "spare.";
/// Number of bytes that are copied at a time.
pub(super) const CHUNK_BYTES: usize = 1 << 20;

fn file_name(base: Zxid, last: Zxid) -> String {
    format!("{PREFIX}{:x}-{:x}", base.0, last.0)
}

/// Returns the zxid of the snapshot from which a start would recover.
fn newest_complete_snapshot(disk: &impl Disk) -> Option<Zxid> {
    let mut files = snapshot::list(disk).ok()?.into_iter();
    let file = files.find(|it| matches!(snapshot::find_defect(disk, &it.name), Ok(None)))?;
    Some(file.zxid)
}

/// Returns the name of the newest snapshot, and the last zxid and the name of its spare log.
fn find_names(disk: &impl Disk) -> Option<(String, Zxid, String)> {
    let base = newest_complete_snapshot(disk)?;
    let snapshot = snapshot::list(disk)
        .ok()?
        .into_iter()
        .find(|it| it.zxid == base)?;
    let prefix = format!("{PREFIX}{:x}-", base.0);
    disk.list(Dir::Snap).ok()?.into_iter().find_map(|name| {
        let last = i64::from_str_radix(name.strip_prefix(&prefix)?, 16).ok()?;
        Some((snapshot.name.clone(), Zxid(last), name))
    })
}

/// Returns the [identities](DiskFile::identity) of the newest snapshot and of its spare log.
pub(crate) fn file_ids(disk: &impl Disk) -> Option<(u64, u64)> {
    let (snapshot, _, spare) = find_names(disk)?;
    let id = |name: &str| disk.open(Dir::Snap, name).ok()?.identity().ok();
    id(&snapshot).zip(id(&spare))
}

/// Returns the last zxid of the spare log that follows the newest snapshot.
pub(crate) fn last_zxid(disk: &impl Disk) -> Option<Zxid> {
    find_names(disk).map(|(_, last, _)| last)
}

/// Removes the `spare.*` files of earlier stops. Returns the zxid of the snapshot that a new spare log
/// follows.
pub(crate) fn clear(disk: &impl Disk) -> Option<Zxid> {
    let names = disk.list(Dir::Snap).into_iter().flatten();
    for name in names.filter(|name| name.starts_with(PREFIX)) {
        // No start uses one that stays, because the identity file no longer has its zxid.
        let _ = disk.remove(Dir::Snap, &name);
    }
    newest_complete_snapshot(disk)
}

/// Durably copies the transactions after the snapshot `base`, up to `last`, from the closed logs.
pub(crate) fn write(disk: &impl Disk, base: Zxid, last: Zxid) -> Result<(), StorageError> {
    let mut logs = LogReader::new(disk, Zxid(base.0 + 1))?;
    write_atomically(disk, Dir::Snap, &file_name(base, last), |file| {
        let (mut chunk, mut offset, mut copied) = (FileHeader::log().to_vec(), 0, base);
        while copied < last {
            let record = logs.next_record().map_err(io::Error::other)?;
            let record =
                record.filter(|it| it.zxid <= copied || continues_history(it.zxid, copied));
            let missing = || io::Error::other(format!("the logs end at {copied}"));
            let record = record.ok_or_else(missing)?;
            if record.zxid > copied {
                txn_log::encode_record(&record.txn, &mut chunk);
                copied = record.zxid;
            }
            if chunk.len() >= CHUNK_BYTES || copied >= last {
                file.write_at(offset, &chunk)?;
                offset += chunk.len() as u64;
                chunk.clear();
            }
        }
        // Apache ZooKeeper expects the padding to end the records.
        file.write_at(offset, &[0; txn_log::RECORD_FRAMING_LEN])
    })
}

/// A read-only view of a disk, in which its spare log, if there is one, is a transaction log.
#[derive(Clone, Debug)]
pub struct WithSpareLog<D> {
    disk: D,
    /// The names of the spare log in `dataDir` and in `dataLogDir`.
    names: Option<(String, String)>,
}

impl<D: Disk> WithSpareLog<D> {
    /// Looks for an undamaged spare log that leads from the newest snapshot to `last`.
    pub(crate) fn find(disk: &D, last: Option<Zxid>) -> Self {
        let names = last.and_then(|last| {
            let base = newest_complete_snapshot(disk)?;
            let spare = file_name(base, last);
            let view = Self {
                disk: disk.clone(),
                names: Some((spare.clone(), txn_log::file_name(Zxid(base.0 + 1)))),
            };
            let mut logs = LogReader::new(&view, base).ok()?;
            let mut zxids = std::iter::from_fn(|| Some(logs.next_record().ok()??.zxid));
            let first = zxids.next()?;
            (zxids.last().unwrap_or(first) == last).then(|| (spare, txn_log::file_name(first)))
        });
        let disk = disk.clone();
        Self { disk, names }
    }

    /// Uses the spare log of any earlier stop, if `disk` has no transaction logs.
    pub fn unless_logged(disk: &D) -> Self {
        let lacks_logs = super::log_format::list(disk).is_ok_and(|logs| logs.is_empty());
        Self::find(disk, lacks_logs.then(|| last_zxid(disk)).flatten())
    }

    /// Durably makes the spare log a transaction log of `disk`, which is the same disk or a
    /// writable handle of it.
    pub fn put_back(&self, disk: &impl Disk) -> Result<(), StorageError> {
        let Some((spare, log)) = &self.names else {
            return Ok(());
        };
        write_atomically(disk, Dir::Log, log, |file| {
            let source = disk.open(Dir::Snap, spare)?;
            let (mut chunk, mut offset) =
                (vec![0; source.size()?.min(CHUNK_BYTES as u64) as usize], 0);
            while let count @ 1.. = source.read_at(offset, &mut chunk)? {
                file.write_at(offset, &chunk[..count])?;
                offset += count as u64;
            }
            Ok(())
        })?;
        let path = disk.path(Dir::Snap, spare);
        zkd_proto::log::info!(
            "dataLogDir is empty; restored {log} from {}. Remove that file when you restore a backup",
            path.display()
        );
        Ok(())
    }

    fn locate<'a>(&'a self, dir: Dir, name: &'a str) -> (Dir, &'a str) {
        match &self.names {
            Some((spare, log)) if dir == Dir::Log && name == log => (Dir::Snap, spare),
            _ => (dir, name),
        }
    }
}

impl<D: Disk> Disk for WithSpareLog<D> {
    type File = D::File;

    fn list(&self, dir: Dir) -> io::Result<Vec<String>> {
        match &self.names {
            Some((_, log)) if dir == Dir::Log => Ok(vec![log.clone()]),
            _ => self.disk.list(dir),
        }
    }

    fn open(&self, dir: Dir, name: &str) -> io::Result<Self::File> {
        let (dir, name) = self.locate(dir, name);
        self.disk.open(dir, name)
    }

    fn create(&self, _: Dir, _: &str) -> io::Result<Self::File> {
        Err(io::ErrorKind::ReadOnlyFilesystem.into())
    }

    fn rename(&self, _: Dir, _: &str, _: &str) -> io::Result<()> {
        Err(io::ErrorKind::ReadOnlyFilesystem.into())
    }

    fn remove(&self, _: Dir, _: &str) -> io::Result<()> {
        Err(io::ErrorKind::ReadOnlyFilesystem.into())
    }

    fn sync_dir(&self, _: Dir) -> io::Result<()> {
        Err(io::ErrorKind::ReadOnlyFilesystem.into())
    }

    fn boot_id(&self) -> Option<u64> {
        self.disk.boot_id()
    }

    fn path(&self, dir: Dir, name: &str) -> PathBuf {
        let (dir, name) = self.locate(dir, name);
        self.disk.path(dir, name)
    }
}
