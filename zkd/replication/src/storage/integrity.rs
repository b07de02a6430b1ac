//! Integrity problems in a history that is readable: gaps, lost tails and digest mismatches.
//!
//! [`super::completeness`] finds them. Corruption that prevents further reading is an error instead
//! ([`super::StorageError::Corrupt`]).

use std::fmt;
use std::path::PathBuf;

use zkd_proto::ids::Zxid;
use zkd_state::data_state::DataReason;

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
    /// The history ends before the zxid that the floor records.
    BelowFloor {
        /// The floor.
        path: PathBuf,
        /// The last remaining transaction.
        last: Zxid,
        /// The zxid that the history once reached.
        floor: Zxid,
    },
}

impl IntegrityError {
    /// Returns true if transactions are missing, and false if the tree has diverged.
    pub(crate) fn is_loss(&self) -> bool {
        !matches!(self, Self::Digest { .. })
    }

    /// Returns the reason for the data state, with its details.
    pub fn finding(&self) -> (DataReason, String) {
        let reason = match self.is_loss() {
            true => DataReason::MissingTxns,
            false => DataReason::DigestMismatch,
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
            Self::BelowFloor { path, last, floor } => write!(
                f,
                "{}: this server had stored the transactions up to {floor}, but its snapshots and \
                 logs now end at {last}",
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
