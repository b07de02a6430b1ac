//! What recovery found or repaired, and its text in the server log.

use std::fmt;
use std::path::PathBuf;

use zkd_proto::ids::{Epoch, Zxid};

use super::integrity::{self, IntegrityError};

/// Finding or repair from opening a data directory, to be reported in the server log.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum RecoveryNote {
    /// A snapshot was unusable, so recovery fell back to an older one and the logs after it.
    SnapshotSkipped {
        /// The snapshot.
        path: PathBuf,
        /// Why the snapshot was unusable.
        why: String,
    },
    /// A transaction log ended in a torn write, which was truncated.
    TornTail {
        /// The log.
        path: PathBuf,
        /// The file's new length.
        offset: u64,
    },
    /// A transaction log without a complete header was removed; the server crashed while creating
    /// it.
    UnfinishedLog {
        /// The log.
        path: PathBuf,
    },
    /// A temporary file that a crash left was removed.
    TmpRemoved {
        /// The file.
        path: PathBuf,
    },
    /// Transactions whose zxid had already been replayed were skipped.
    Repeated {
        /// The first skipped zxid.
        zxid: Zxid,
        /// The number of skipped transactions.
        count: u64,
    },
    /// The history failed an integrity check.
    Untrusted {
        /// The integrity problem.
        why: IntegrityError,
        /// Whether the history was accepted anyway because `history.trust.damaged` is set.
        told: bool,
    },
    /// The tree differs from digests that Apache ZooKeeper may have computed, and is used anyway.
    DigestMismatchAccepted(IntegrityError),
    /// The history ends earlier than it once did, which is expected after restoring a backup.
    Shorter(IntegrityError),
    /// `currentEpoch` was brought up to date from `currentEpoch.tmp`.
    EpochFromTmp {
        /// The previous value of `currentEpoch`.
        old: Epoch,
        /// The new value.
        epoch: Epoch,
    },
    /// The history extends beyond `currentEpoch`, because the last learner synchronization was
    /// interrupted.
    SyncCutOff {
        /// The value of `currentEpoch`.
        current: Epoch,
        /// The last zxid of the history.
        last: Zxid,
    },
    /// There is no database and none was created. The server must not vote until it has copied its
    /// leader's data.
    NoDatabase {
        /// The directory of the snapshots.
        path: PathBuf,
        /// Whether epoch files show that a database existed before.
        lost: bool,
    },
    /// A transaction log is corrupt among the transactions that the snapshot contains.
    CorruptionSkipped {
        /// The log.
        path: PathBuf,
        /// The offset of the first corrupt record.
        offset: u64,
    },
    /// An epoch file was missing, damaged or outdated, and the floor has supplied its value.
    EpochFromFloor {
        /// The epoch file.
        path: PathBuf,
        /// The value.
        epoch: Epoch,
    },
}

impl fmt::Display for RecoveryNote {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::SnapshotSkipped { path, why } => {
                write!(f, "skipped the snapshot {}: {why}", path.display())
            }
            Self::TornTail { path, offset } => write!(
                f,
                "truncated a torn write at the end of {}; the file now ends at offset {offset}",
                path.display()
            ),
            Self::CorruptionSkipped { path, offset } => write!(
                f,
                "skipped corruption in {} at offset {offset}; no data is missing, because the \
                 snapshot contains those transactions, but check the disk",
                path.display()
            ),
            Self::UnfinishedLog { path } => write!(
                f,
                "removed {}: a crash left it without a complete header",
                path.display()
            ),
            Self::TmpRemoved { path } => {
                let path = path.display();
                write!(f, "removed the incomplete temporary file {path}")
            }
            Self::Repeated { zxid, count } => write!(
                f,
                "skipped {count} duplicate transactions in the transaction log, starting at {zxid}"
            ),
            Self::Untrusted { why, told: true } => write!(
                f,
                "{why}; accepting this history because of {}; remove that setting again",
                integrity::OVERRIDE_SETTING
            ),
            Self::Untrusted { why, told: false } => why.fmt(f),
            Self::DigestMismatchAccepted(why) => write!(
                f,
                "First digest mismatch on txn: {why}. Continuing, because Apache ZooKeeper may \
                 have computed this digest, which also differs for intact non-ASCII paths unless \
                 its JVM uses UTF-8. If there are no such paths, check for a missing log file"
            ),
            Self::Shorter(why) => write!(
                f,
                "{why}. This is expected after restoring a backup. Otherwise stop this server, \
                 put the missing log back and restart it, because new writes will replace the \
                 missing transactions"
            ),
            Self::EpochFromTmp { old, epoch } => write!(
                f,
                "recovered currentEpoch {epoch} from currentEpoch.tmp, replacing {old}"
            ),
            Self::EpochFromFloor { path, epoch } => write!(
                f,
                "{} did not contain the epoch {epoch} that this server had stored; using that \
                 epoch. Unless the power failed during an election, check the disk",
                path.display()
            ),
            Self::SyncCutOff { current, last } => write!(
                f,
                "the history ends at {last}, beyond currentEpoch {current}: the last learner \
                 synchronization was interrupted and will be repeated"
            ),
            Self::NoDatabase { path, lost } => {
                let why = if *lost {
                    "there are epoch files but no snapshots or transaction logs: the history was \
                     lost"
                } else {
                    "there is no database and db.autocreate is off"
                };
                write!(f, "{}: {why}", path.display())
            }
        }
    }
}
