//! Decides whether a readable history is complete. This module does no I/O: [`super::replay`] and
//! [`super::evidence`] collect the facts, and [`super::recover`] acts on the result.
//!
//! An incomplete history may lack writes that this server acknowledged. If it won an election, the
//! other servers would discard those writes too.
//!
//! The rule: a history must reach every zxid that the floor or a sync marker records. Operators also
//! shorten histories on purpose, and other programs know neither file. The floor is then *void*,
//! and a marker counts only where no restore explains it.

use zkd_proto::ids::{Epoch, Zxid};
use zkd_proto::planted::{self, Planted};

use super::StorageOptions;
use super::evidence::{Evidence, LogFile, MarkerEvidence};
use super::floor::Floor;
use super::integrity::IntegrityError;
use super::log_format::RECORD_FRAMING_LEN;
use super::recovery_note::RecoveryNote;
use super::replay::ReplayedHistory;
use super::txn_log::{LogEnding, ScannedLog};

/// The verdict on a history.
#[derive(Debug, Default)]
pub(super) struct Assessment {
    /// Why the history cannot be trusted, if it cannot.
    pub defect: Option<IntegrityError>,
    /// The floor, unless it is missing or void.
    pub floor: Option<Floor>,
    /// True if the floor is not a copy, and no other server has used the files since it was
    /// written. Only then does the server's roster still hold.
    pub has_own_floor: bool,
    /// True if the history comes from a backup, and so may lack writes that this server has
    /// acknowledged. A complete copy of a server's files does not count.
    pub is_restored: bool,
    /// The newest transaction of the history that this server knew to be committed. It also holds
    /// in a complete copy of a stopped server, but not in a backup of a running one.
    pub committed: Option<Zxid>,
}

/// Assesses a history that was read up to `until`, or else to its end. Adds a note for each
/// irregularity that is accepted.
pub(super) fn assess(
    history: &ReplayedHistory,
    evidence: &Evidence,
    until: Option<Zxid>,
    options: &StorageOptions,
    notes: &mut Vec<RecoveryNote>,
) -> Assessment {
    let is_member = options.distributed;
    let floor = applicable_floor(history, evidence, evidence.accepted_epoch);

    // A power failure can keep a new `acceptedEpoch` without the floor that was fsynced with it.
    let served_epoch = evidence.current_epoch.or(evidence.accepted_epoch);
    let has_own_floor = evidence.floor.is_some_and(|stored| !stored.is_copy)
        && (floor.or_else(|| applicable_floor(history, evidence, served_epoch))).is_some();

    // A member without any snapshot was emptied, and there are separate rules for that.
    let is_emptied_standalone = !is_member && !options.initialize && !history.has_files();
    let is_end_unknown = history.truncate_at.is_some() || until == Some(history.last);
    let lost_end = match floor {
        _ if is_emptied_standalone && until.is_none() => {
            (evidence.floor).and_then(|stored| find_end_below(history, evidence, &stored.floor))
        }
        _ if is_end_unknown || history.snapshot_zxid.is_none() => None,
        Some(floor) => find_lost_end(history, evidence, &floor),
        None => find_lost_end_without_floor(history, evidence, is_member, notes),
    };

    // Apache ZooKeeper's digest can differ for intact data: it depends on the JVM's charset.
    let mut mismatch = history.digest_mismatch.clone();
    let unexplained = mismatch.take_if(|_| history.has_mismatch_with_zkd_digest);
    if history.suspected_gap.is_none() {
        notes.extend(mismatch.map(RecoveryNote::DigestMismatchAccepted));
    }

    // A diverged server still votes, so a loss takes precedence.
    let gap = history.gap.clone().or(history.suspected_gap.clone());
    let defect = gap.or(lost_end).or(unexplained);
    Assessment {
        defect: defect.filter(|_| !planted::is(Planted::HoleBehindEpoch)),
        floor,
        has_own_floor,
        is_restored: floor.is_none() && is_from_backup(history, evidence),
        committed: last_known_commit(history).filter(|_| floor.is_some() || has_own_floor),
    }
}

/// Returns true if files without an applicable floor come from a backup: they have no
/// `currentEpoch`, or they end before what this server's floor or a sync marker records.
fn is_from_backup(history: &ReplayedHistory, evidence: &Evidence) -> bool {
    let floor = evidence.floor.map(|stored| stored.floor);
    let is_shorter = floor.is_some_and(|floor| floor.last_zxid > history.last)
        || markers_beyond(evidence, history.last).next().is_some();
    let is_continued =
        floor.is_some_and(|floor| has_later_epoch(history, evidence.accepted_epoch, &floor));
    history.has_files() && (evidence.lacks_current_epoch || is_shorter && !is_continued)
}

/// Returns the commit in the newest sync marker, unless a SNAP has replaced that log's history.
fn last_known_commit(history: &ReplayedHistory) -> Option<Zxid> {
    let mut logs = history.scanned_logs.iter().rev();
    let newest = logs.find(|log| log.records_end > 0)?;
    let marker = newest.marker?;
    let end = newest.last_zxid_and_offset;
    let end = end.map_or(marker.prev_zxid, |(zxid, _)| zxid);
    marker
        .committed
        .min(Some(end))
        .filter(|_| end == history.last)
}

/// Returns true if the history or an epoch file has a later epoch than the floor. This server would
/// have updated the floor, so another program or server wrote them.
fn has_later_epoch(history: &ReplayedHistory, file_epoch: Option<Epoch>, floor: &Floor) -> bool {
    let own_epoch = floor.epochs.map(|epochs| epochs.accepted);
    let found_epoch = file_epoch.max(Some(history.last.epoch()));
    own_epoch.is_some() && found_epoch > own_epoch
}

/// Returns the floor, unless it is not about these files, whose epoch is `file_epoch`.
fn applicable_floor(
    history: &ReplayedHistory,
    evidence: &Evidence,
    file_epoch: Option<Epoch>,
) -> Option<Floor> {
    let stored = evidence.floor?;

    let mut later_markers = markers_beyond(evidence, stored.floor.last_zxid);
    let is_outdated = has_later_epoch(history, file_epoch, &stored.floor)
        || stored.floor.is_stopped && later_markers.next().is_some();

    // The backup of a running server may have copied the logs before the floor. The files of a
    // stopped server belong together, also in a copy.
    let is_restored = match stored.is_copy {
        true => !stored.floor.is_stopped,
        false => !evidence.has_original_file,
    };

    // `zkd txnlog chop` writes a log without padding.
    let is_chopped = history.scanned_logs.last().is_some_and(|log| {
        let found = evidence.marker_of(&log.name);
        log.is_unpadded() && found.is_some_and(|found| is_shorter_copy(found, history.last))
    });

    let is_void = is_outdated || is_restored || is_chopped || !history.has_files();
    (!is_void).then_some(stored.floor)
}

/// Compares the end of the history with every sync marker, and with the floor.
fn find_lost_end(
    history: &ReplayedHistory,
    evidence: &Evidence,
    floor: &Floor,
) -> Option<IntegrityError> {
    // A disk that acknowledges an fsync too early loses the end of the last batch, but only when
    // the power fails.
    let is_same_boot = floor.boot_id.is_some() && floor.boot_id == evidence.boot_id;
    let forgiven_log = history
        .scanned_logs
        .last()
        .filter(|log| !is_same_boot && log.ending == LogEnding::Torn && log.marker.is_some());

    let unreached = markers_beyond(evidence, history.last)
        .find(|found| forgiven_log.is_none_or(|log| log.name != found.log_name));
    if let Some(found) = unreached {
        return Some(lost_end(history, found));
    }

    find_end_below(history, evidence, floor)
}

fn find_end_below(
    history: &ReplayedHistory,
    evidence: &Evidence,
    floor: &Floor,
) -> Option<IntegrityError> {
    (history.last < floor.last_zxid).then(|| IntegrityError::BelowFloor {
        path: evidence.floor_path.clone(),
        last: history.last,
        floor: floor.last_zxid,
    })
}

/// Compares the end of the history with the sync markers that neither a restore nor another program
/// explains.
fn find_lost_end_without_floor(
    history: &ReplayedHistory,
    evidence: &Evidence,
    is_member: bool,
    notes: &mut Vec<RecoveryNote>,
) -> Option<IntegrityError> {
    let newest = history.scanned_logs.last();
    if is_member && newest.is_some_and(|log| is_truncated_by_apache(history, log)) {
        return None;
    }

    if let Some(log) = newest
        && let Some(found) = evidence.marker_of(&log.name)
        && found.marker.last_fsynced_zxid > history.last
        && (log.ending == LogEnding::EndsBeforeFsyncedOffset || is_cut_copy(log, found))
    {
        return Some(lost_end(history, found));
    }

    let missing: Vec<_> = markers_beyond(evidence, history.last)
        .filter(|found| found.log == LogFile::Missing)
        .collect();
    let mut losses = missing.iter().map(|found| lost_end(history, found));

    // A restore script for Apache ZooKeeper replaces all logs and snapshots, and leaves the markers.
    // If a marker is a copy too, the whole directory was copied, and a log was left out.
    let are_only_data_files_copies = !evidence.has_original_file
        && missing
            .iter()
            .all(|found| found.snapshot_identity.is_some());
    // A standalone server needs less evidence, because it has no vote that could discard writes.
    let is_restored =
        are_only_data_files_copies || !is_member && newest.is_some_and(|log| log.marker.is_none());
    if !is_restored {
        return losses.next();
    }

    notes.extend(losses.map(RecoveryNote::Shorter));
    None
}

/// Returns true if the newest log is as Apache ZooKeeper leaves it after a TRUNC: it ends exactly
/// after a record, and there is a snapshot at that zxid. zkd would have updated its marker.
fn is_truncated_by_apache(history: &ReplayedHistory, log: &ScannedLog) -> bool {
    let is_marker_stale = log
        .marker
        .is_none_or(|marker| marker.last_fsynced_zxid > history.last);
    is_marker_stale && log.is_unpadded() && history.snapshot_zxid == Some(history.last)
}

/// Returns true if a copy of a log ends in the middle of a record. A copy that is merely older than
/// its marker ends after a record, or with padding.
fn is_cut_copy(log: &ScannedLog, found: &MarkerEvidence) -> bool {
    let has_padding =
        log.ending == LogEnding::Clean && log.size >= log.records_end + RECORD_FRAMING_LEN as u64;
    found.log == LogFile::Copy && log.size < found.marker.end && !has_padding && !log.is_unpadded()
}

fn is_shorter_copy(found: &MarkerEvidence, last: Zxid) -> bool {
    found.log == LogFile::Copy && found.marker.last_fsynced_zxid > last
}

fn markers_beyond(evidence: &Evidence, last: Zxid) -> impl Iterator<Item = &MarkerEvidence> {
    let markers = evidence.markers.iter();
    markers.filter(move |found| found.marker.last_fsynced_zxid > last)
}

fn lost_end(history: &ReplayedHistory, found: &MarkerEvidence) -> IntegrityError {
    let mut logs = history.scanned_logs.iter();
    let log = logs.find(|log| log.name == found.log_name);
    IntegrityError::LostEnd {
        path: found.log_path.clone(),
        offset: log.map(|log| log.records_end),
        last: history.last,
        synced: found.marker.last_fsynced_zxid,
    }
}
