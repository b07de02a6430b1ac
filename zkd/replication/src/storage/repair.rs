//! Repairs what a crash has left in the transaction logs, and makes the recovered logs durable.

use std::io;

use zkd_proto::ids::Zxid;
use zkd_proto::planted::{self, Planted};

use super::disk::{Dir, Disk, DiskFile, read_full};
use super::sync_marker::{self, SyncMarker};
use super::truncation::truncate_file;
use super::txn_log::{LogEnding, ScannedLog};
use super::{RecoveryNote, StorageError};

/// Bytes at the end of the newest log that are rewritten if it has no sync marker. This exceeds the
/// data that can wait for one fsync.
const TAIL_REWRITE_BYTES_MAX: u64 = 64 * 1024 * 1024;
/// Size in bytes of one step of that rewrite.
const TAIL_REWRITE_STEP_BYTES: usize = 1024 * 1024;

/// Truncates torn writes and removes logs without a complete header. Otherwise every later start,
/// and any server that is given these files, would have to classify them again.
pub(super) fn repair_torn_logs<D: Disk>(
    disk: &D,
    logs: &[ScannedLog],
    force_sync: bool,
    notes: &mut Vec<RecoveryNote>,
) -> Result<(), StorageError> {
    let mut removed = false;
    for log in logs.iter().filter(|log| log.ending == LogEnding::Torn) {
        let path = disk.path(Dir::Log, &log.name);
        if log
            .marker
            .is_some_and(|marker| marker.end > log.records_end)
        {
            sync_marker::remove(disk, &log.name)?;
        }

        if log.records_end == 0 {
            disk.remove(Dir::Log, &log.name)
                .map_err(|e| StorageError::io("remove", &path, e))?;
            removed = true;
            notes.push(RecoveryNote::UnfinishedLog { path });
        } else {
            truncate_file(disk, &log.name, log.records_end, force_sync)?;
            notes.push(RecoveryNote::TornTail {
                path,
                offset: log.records_end,
            });
        }
    }

    if removed && force_sync {
        disk.sync_dir(Dir::Log)
            .map_err(|e| StorageError::io("fsync", &disk.path(Dir::Log, ""), e))?;
    }
    Ok(())
}

/// Makes the marker of a newest log that has lost its end forgive no batch. Otherwise the loss would
/// pass for a torn write after the next reboot. Files that cannot be written stay as they are.
pub(super) fn seal_newest_marker<D: Disk>(disk: &D, scanned_logs: &[ScannedLog]) {
    let Some(log) = scanned_logs.last() else {
        return;
    };
    let Some(marker) = log.marker.filter(|marker| marker.end > log.records_end) else {
        return;
    };

    let sealed = SyncMarker {
        last_batch_offset: marker.end,
        ..marker
    };
    let file = disk.open(Dir::Log, &sync_marker::marker_name(&log.name));
    let _ = file.and_then(|file| sealed.write(&file));
}

/// Fsyncs the recovered logs and records that in their sync markers. The newest marker also records
/// that the history is `committed` up to that zxid.
///
/// A killed server leaves transactions in the page cache that were never fsynced. The next start
/// reads them and would vote with them, although a power failure could still remove them.
pub(super) fn fsync_recovered_logs<D: Disk>(
    disk: &D,
    scanned_logs: &[ScannedLog],
    last: Zxid,
    committed: Option<Zxid>,
) -> Result<(), StorageError> {
    // Remove the markers of a longer history first: next to new markers, they would indicate a loss.
    let mut is_any_removed = sync_marker::remove_after(disk, last)?;
    for log in sync_marker::missing_logs(disk)? {
        is_any_removed |= sync_marker::remove(disk, &log)?;
    }
    if is_any_removed {
        disk.sync_dir(Dir::Log)
            .map_err(|e| StorageError::io("fsync", &disk.path(Dir::Log, ""), e))?;
    }

    let mut prev_zxid = None;
    let mut logs = scanned_logs
        .iter()
        .filter(|log| log.records_end > 0)
        .peekable();
    while let Some(log) = logs.next() {
        let marker = make_log_durable(disk, log, prev_zxid, logs.peek().is_none())?;
        if let Some(marker) = marker {
            let committed = committed.min(Some(marker.last_fsynced_zxid));
            sync_marker::create(
                disk,
                &log.name,
                SyncMarker {
                    committed,
                    ..marker
                },
            )?;
        }
        prev_zxid = log.last_zxid_and_offset.map(|(last, _)| last).or(prev_zxid);
    }

    for dir in [Dir::Log, Dir::Snap] {
        disk.sync_dir(dir)
            .map_err(|e| StorageError::io("fsync the directory of", &disk.path(dir, ""), e))?;
    }
    Ok(())
}

/// Makes one recovered log durable. Returns its new sync marker, or `None` if the existing one is
/// still accurate.
///
/// The unconfirmed tail of the newest log is rewritten before the fsync. After a failed fsync, the
/// kernel marks the dirty pages clean, so another fsync alone would succeed without writing them.
/// Older logs need no rewrite: a server that fsyncs at all does so before it starts a new log.
fn make_log_durable<D: Disk>(
    disk: &D,
    log: &ScannedLog,
    prev_zxid: Option<Zxid>,
    is_newest: bool,
) -> Result<Option<SyncMarker>, StorageError> {
    let path = disk.path(Dir::Log, &log.name);
    let failed = |what, e| StorageError::io(what, &path, e);
    if is_newest {
        disk.own(Dir::Log, &log.name)
            .map_err(|e| failed("copy", e))?;
    }
    let file = disk
        .open(Dir::Log, &log.name)
        .map_err(|e| failed("open", e))?;

    let identity = file.identity().map_err(|e| failed("stat", e))?;
    let known = log.marker.filter(|marker| marker.log_identity == identity);
    if !is_newest && known.is_some_and(|marker| marker.end == log.records_end) {
        return Ok(None);
    }

    if is_newest && !planted::is(Planted::TailNotRewritten) {
        let from = known.map_or(
            log.records_end.saturating_sub(TAIL_REWRITE_BYTES_MAX),
            |marker| marker.end,
        );
        rewrite_to_dirty_pages(&file, from, log.records_end).map_err(|e| failed("rewrite", e))?;
    }
    file.sync().map_err(|e| failed("fsync", e))?;

    let prev_zxid = log.marker.map(|marker| marker.prev_zxid).or(prev_zxid);
    let prev_zxid = prev_zxid.unwrap_or(Zxid::NONE);
    let (last, record) = log.last_zxid_and_offset.unwrap_or((prev_zxid, 0));
    Ok(Some(SyncMarker {
        prev_zxid,
        log_identity: identity,
        last_batch_offset: log.records_end,
        last_record_offset: record,
        end: log.records_end,
        last_fsynced_zxid: last,
        zkd_epoch: log.marker.and_then(|marker| marker.zkd_epoch),
        committed: None,
    }))
}

/// Reads `at..end` and writes it back unchanged, so that its pages become dirty again.
fn rewrite_to_dirty_pages(file: &impl DiskFile, mut at: u64, end: u64) -> io::Result<()> {
    let mut bytes = vec![0; TAIL_REWRITE_STEP_BYTES];
    while at < end {
        let want = usize::try_from(end - at).map_or(TAIL_REWRITE_STEP_BYTES, |left| {
            left.min(TAIL_REWRITE_STEP_BYTES)
        });
        let count = read_full(file, at, &mut bytes[..want])?;
        if count == 0 {
            break;
        }
        file.write_at(at, &bytes[..count])?;
        at += count as u64;
    }
    Ok(())
}
