//! Integrity problems in a history that is readable: gaps, lost tails and digest mismatches.
//!
//! Such a history may lack writes that this server acknowledged. If it won an election, the other
//! servers would discard those writes too. An ensemble member therefore copies its leader's data,
//! and a standalone server refuses to start.
//!
//! Until the data is replaced, the evidence stays on disk, so that a restart does not hide the
//! problem. Corruption that prevents further reading is an error instead
//! ([`super::StorageError::Corrupt`]).

use std::fmt;
use std::path::PathBuf;

use super::disk::{Dir, Disk};
use super::recover::ReplayedHistory;
use super::txn_log::{LogEnding, ScannedLog};
use super::{RecoveryNote, StorageError, sync_marker};
use crate::data_state::{DataReason, StartFacts};
use crate::ids::Zxid;

/// The setting that makes a server accept an untrusted history.
pub(super) const OVERRIDE_SETTING: &str = "history.trust.damaged=true";

/// Reason why a readable history cannot be trusted.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum IntegrityError {
    /// Transactions are missing before a log: a sync marker or a snapshot names a zxid that the
    /// history does not reach.
    Hole {
        /// The log after the gap.
        path: PathBuf,
        /// The last transaction before the gap.
        last: Zxid,
        /// The last missing transaction.
        missing: Zxid,
    },
    /// The history ends before the last transaction that was fsynced.
    LostEnd {
        /// The log that ends too early or is missing.
        path: PathBuf,
        /// The offset at which the log ends, or `None` if the file is missing.
        offset: Option<u64>,
        /// The last remaining transaction.
        last: Zxid,
        /// The last transaction that was fsynced.
        synced: Zxid,
    },
    /// The tree's digest differs from the leader's, so transactions were lost or altered at some
    /// earlier point.
    Digest {
        /// The first transaction after which the digests differ.
        zxid: Zxid,
        /// The digest of this server's tree.
        found: i64,
        /// The digest that the leader stored in the transaction.
        expected: i64,
    },
}

impl IntegrityError {
    /// Returns the reason for the data state, with its details.
    pub fn finding(&self) -> (DataReason, String) {
        let reason = match self {
            Self::Digest { .. } => DataReason::DigestMismatch,
            Self::Hole { .. } | Self::LostEnd { .. } => DataReason::MissingTxns,
        };
        (reason, self.to_string())
    }
}

impl fmt::Display for IntegrityError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Hole {
                path,
                last,
                missing,
            } => write!(
                f,
                "{}: gap in the transaction log before this file: transactions after {last} \
                 through {missing} are missing",
                path.display()
            ),
            Self::LostEnd {
                path,
                offset: Some(offset),
                last,
                synced,
            } => write!(
                f,
                "{} at offset {offset}: the log ends here, at transaction {last}, but had been \
                 fsynced up to transaction {synced}",
                path.display()
            ),
            Self::LostEnd {
                path, last, synced, ..
            } => write!(
                f,
                "{}: this log is missing; it had been fsynced up to transaction {synced}, and \
                 without it the history ends at {last}",
                path.display()
            ),
            Self::Digest {
                zxid,
                found,
                expected,
            } => write!(
                f,
                "digest mismatch after transaction {zxid}: the tree's digest is {found:#x}, but \
                 the leader's was {expected:#x}; earlier transactions were lost or changed, or \
                 another version applied them differently"
            ),
        }
    }
}

/// Whether a recovered history is trusted.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum HistoryTrust {
    /// No integrity problem was found.
    Intact,
    /// A problem was found, but `history.trust.damaged` overrides it.
    TrustedByOverride,
    /// A problem was found, and the server must copy its leader's data.
    Distrusted,
}

/// Applies the verdict of [`crate::data_state`] to a recovered history, and adds a note for any
/// problem. Fails if the server may not start.
pub(super) fn check_integrity(
    history: &mut ReplayedHistory,
    distributed: bool,
    trust_damaged: bool,
    notes: &mut Vec<RecoveryNote>,
) -> Result<HistoryTrust, StorageError> {
    let Some(why) = history.integrity_error.clone() else {
        return Ok(HistoryTrust::Intact);
    };

    let facts = StartFacts {
        findings: vec![why.finding()],
        is_member: distributed,
        trusts_damaged: trust_damaged,
        ..StartFacts::default()
    };
    let verdict = facts.assess();
    if !verdict.may_start {
        return Err(StorageError::Untrusted(why));
    }

    notes.push(RecoveryNote::Untrusted {
        why,
        told: trust_damaged,
    });
    if verdict.reason == DataReason::Intact {
        history.integrity_error = None;
        return Ok(HistoryTrust::TrustedByOverride);
    }
    Ok(HistoryTrust::Distrusted)
}

/// Checks whether the tail of the history was lost: it ends at `last`, after the snapshot at
/// `base`, but a sync marker records later transactions.
///
/// Apache ZooKeeper and earlier versions of zkd leave stale markers when they truncate a log for a
/// TRUNC. That case is recognized and accepted: the server is an ensemble member, the file ends
/// exactly after its last record, and there is a snapshot at that zxid. It does not apply if the
/// log's marker agrees with its end, because zkd then truncated the log and would have removed the
/// markers of later logs.
pub(super) fn find_lost_tail<D: Disk>(
    disk: &D,
    scanned_logs: &[ScannedLog],
    last: Zxid,
    base: Option<Zxid>,
    distributed: bool,
    notes: &mut Vec<RecoveryNote>,
) -> Result<Option<IntegrityError>, StorageError> {
    let newest = scanned_logs.last();
    let is_truncated = newest
        .filter(|log| {
            log.marker
                .is_none_or(|marker| marker.last_fsynced_zxid > last)
        })
        .is_some_and(|log| {
            distributed
                && log.is_unpadded
                && log.last_zxid_and_offset.is_some()
                && base == Some(last)
        });
    if is_truncated || base.is_none() {
        return Ok(None);
    }

    let marker = newest.and_then(|log| log.marker);
    if let (Some(log), Some(marker)) = (newest, marker)
        && log.ending == LogEnding::EndsBeforeFsyncedOffset
        && marker.last_fsynced_zxid > last
    {
        return Ok(Some(IntegrityError::LostEnd {
            path: disk.path(Dir::Log, &log.name),
            offset: Some(log.records_end),
            last,
            synced: marker.last_fsynced_zxid,
        }));
    }

    let mut missing = Vec::new();
    let mut losses = Vec::new();
    for log in sync_marker::missing_logs(disk)? {
        if let Some(marker) =
            sync_marker::read(disk, &log)?.filter(|marker| marker.last_fsynced_zxid > last)
        {
            losses.push(IntegrityError::LostEnd {
                path: disk.path(Dir::Log, &log),
                offset: None,
                last,
                synced: marker.last_fsynced_zxid,
            });
            missing.push(log);
        }
    }

    // A standalone server whose remaining logs have no valid marker assumes a restore. An ensemble
    // member needs evidence, because its vote could otherwise discard acknowledged writes.
    let is_restore = missing.is_empty()
        || newest.is_some() && marker.is_none() && !distributed
        || sync_marker::is_replaced_by_copies(disk, &missing)?;
    if !is_restore {
        return Ok(losses.into_iter().next());
    }
    notes.extend(losses.into_iter().map(RecoveryNote::Shorter));
    Ok(None)
}
