//! Removes the end of the history, for a TRUNC or a SNAP.

use zkd_proto::ids::Zxid;
use zkd_proto::record::persistence::FileHeader;

use super::discarded::DiscardedFiles;
use super::disk::{Dir, Disk, DiskFile};
use super::sync_marker::{self, SyncMarker};
use super::txn_log::{self, LogIndex, LogReader};
use super::{StorageError, snapshot};

/// File and offset at which the transaction log is truncated.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct TruncatePoint {
    pub name: String,
    pub offset: u64,
}

/// Truncates a transaction log at `offset`.
pub(super) fn truncate_file<D: Disk>(
    disk: &D,
    name: &str,
    offset: u64,
    force_sync: bool,
) -> Result<(), StorageError> {
    let path = disk.path(Dir::Log, name);
    let file = disk
        .own(Dir::Log, name)
        .and_then(|()| disk.open(Dir::Log, name))
        .map_err(|e| StorageError::io("open", &path, e))?;
    file.set_len(offset)
        .map_err(|e| StorageError::io("truncate", &path, e))?;
    if force_sync {
        file.sync()
            .map_err(|e| StorageError::io("fsync", &path, e))?;
    }
    Ok(())
}

/// Returns the position of the first transaction after `zxid`, or of corruption that may hide one.
/// Returns `None` if there is neither.
pub(super) fn truncate_point_after<D: Disk>(
    disk: &D,
    index: &LogIndex,
    zxid: Zxid,
) -> Result<Option<TruncatePoint>, StorageError> {
    let mut logs = LogReader::with_index(disk, Zxid(zxid.0 + 1), index)?;
    let offset = match logs.next_record() {
        Ok(None) => return Ok(None),
        Ok(Some(record)) => record.offset,
        Err(StorageError::Corrupt { offset, .. }) => offset,
        Err(error) => return Err(error),
    };
    Ok(Some(TruncatePoint {
        name: logs.file().to_owned(),
        offset,
    }))
}

/// Removes everything after the transaction `last`, in an order that is safe if the server crashes
/// at any step:
///
/// 1. The sync markers that record later transactions. Otherwise recovery would report the removed
///    transactions as lost.
/// 2. The logs after `point`, newest first, each durably before the next. This leaves a shorter
///    history without a gap.
/// 3. The rest of the log that contains `point`.
/// 4. The snapshots after `base`, which contain later transactions or are unreadable.
///
/// [`DiscardedFiles`] keeps the removed records and files.
pub(super) fn discard_after<D: Disk>(
    disk: &D,
    base: Zxid,
    last: Zxid,
    point: Option<&TruncatePoint>,
    force_sync: bool,
) -> Result<(), StorageError> {
    let sync_dir = |dir: Dir, name: &str| {
        if force_sync {
            disk.sync_dir(dir).map_err(|e| {
                StorageError::io("fsync the directory of", &disk.path(dir, name), e)
            })?;
        }
        Ok(())
    };
    let mut discarded = DiscardedFiles::after(disk, last);
    let remove = |discarded: &mut DiscardedFiles<'_, D>, dir: Dir, name: &str| {
        discarded
            .keep_and_remove(dir, name)
            .map_err(|e| StorageError::io("remove", &disk.path(dir, name), e))?;
        sync_dir(dir, name)
    };

    let old_marker = point.map_or(Ok(None), |point| sync_marker::read(disk, &point.name))?;
    if sync_marker::remove_after(disk, last)? {
        sync_dir(Dir::Log, "")?;
    }

    if let Some(point) = point {
        for (_, name) in txn_log::list(disk)?.iter().rev() {
            if *name == point.name {
                break;
            }
            remove(&mut discarded, Dir::Log, name)?;
        }
        if point.offset <= FileHeader::LEN as u64 {
            remove(&mut discarded, Dir::Log, &point.name)?;
        } else {
            discarded.keep_end_of_log(&point.name, point.offset, old_marker);
            truncate_file(disk, &point.name, point.offset, force_sync)?;
            if force_sync {
                write_truncated_marker(disk, point, old_marker, last)?;
            }
        }
    }

    for file in snapshot::list(disk)? {
        if file.zxid > base {
            remove(&mut discarded, Dir::Snap, &file.name)?;
        }
    }

    discarded.report();
    Ok(())
}

/// Writes the sync marker of a log that was truncated and fsynced.
fn write_truncated_marker<D: Disk>(
    disk: &D,
    point: &TruncatePoint,
    old_marker: Option<SyncMarker>,
    last: Zxid,
) -> Result<(), StorageError> {
    let identity = disk
        .open(Dir::Log, &point.name)
        .and_then(|file| file.identity())
        .map_err(|e| StorageError::io("stat", &disk.path(Dir::Log, &point.name), e))?;
    let marker = SyncMarker {
        prev_zxid: old_marker.map_or(Zxid::NONE, |before| before.prev_zxid),
        log_identity: identity,
        last_batch_offset: point.offset,
        last_record_offset: 0,
        end: point.offset,
        last_fsynced_zxid: last,
        zkd_epoch: old_marker.and_then(|marker| marker.zkd_epoch),
        committed: old_marker
            .and_then(|marker| marker.committed)
            .min(Some(last)),
    };
    sync_marker::create(disk, &point.name, marker).map(drop)
}
