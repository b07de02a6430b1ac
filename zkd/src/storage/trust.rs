//! Why a history that can be read cannot be trusted.
//!
//! The law: a tree that lacks txns, or is not what its leader's was, is not taken for what was promised. A server alone
//! refuses to start from it; one of an ensemble is told, does not lead with it, and copies its leader's. Until then whatever
//! speaks against the history stays on disk, so that each start finds it again. Damage that leaves nothing to read on with is
//! an error instead ([`super::StorageError::Corrupt`]).

use std::fmt;
use std::path::PathBuf;

use super::disk::{Dir, Disk};
use super::recover::History;
use super::txn_log::{Ending, PassedLog};
use super::{RecoveryNote, StorageError, synced};
use crate::ids::Zxid;

/// What lets a server start all the same.
pub(super) const KEY: &str = "history.trust.damaged=true";

/// What is wrong with a history.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Untrusted {
    /// Txns are missing before a log: it was begun behind a later one than the history has there.
    Hole {
        /// The log behind the hole.
        path: PathBuf,
        /// The last txn before the hole.
        last: Zxid,
        /// The last one that is missing.
        missing: Zxid,
    },
    /// The history ends earlier than it did.
    LostEnd {
        /// The log that ends too early, or is gone.
        path: PathBuf,
        /// Where it ends; `None` if it is gone.
        offset: Option<u64>,
        /// The last txn there is.
        last: Zxid,
        /// The last one that was synced.
        synced: Zxid,
    },
    /// The tree is not what the leader's was at that txn: history was lost or changed somewhere, some time.
    Digest {
        /// The first txn after which they differ.
        zxid: Zxid,
        /// Digest of the tree here.
        found: i64,
        /// Digest the leader noted.
        expected: i64,
    },
}

impl fmt::Display for Untrusted {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Hole {
                path,
                last,
                missing,
            } => write!(
                f,
                "{}: the txns behind {last} up to {missing} are missing before this log",
                path.display()
            ),
            Self::LostEnd {
                path,
                offset: Some(offset),
                last,
                synced,
            } => write!(
                f,
                "{} at offset {offset}: the log ends here, with txn {last}, but had been synced up to txn {synced}",
                path.display()
            ),
            Self::LostEnd {
                path, last, synced, ..
            } => write!(
                f,
                "{}: this log is gone; it had been synced up to txn {synced}, and the history ends at {last} without it",
                path.display()
            ),
            Self::Digest {
                zxid,
                found,
                expected,
            } => write!(
                f,
                "after txn {zxid} the tree's digest is {found:#x}, the leader had {expected:#x}: txns were lost or \
                 changed before it, or another version applied them otherwise"
            ),
        }
    }
}

/// How far a history is trusted.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Trust {
    /// Nothing speaks against it.
    Full,
    /// Something does, and the operator said to go on.
    Told,
    /// Not at all.
    None,
}

/// Decides what becomes of a history that was read, and says so; one that cannot be trusted is refused where nobody else
/// has another one.
pub(super) fn judge(
    history: &mut History,
    distributed: bool,
    told: bool,
    notes: &mut Vec<RecoveryNote>,
) -> Result<Trust, StorageError> {
    let Some(why) = history.untrusted.clone() else {
        return Ok(Trust::Full);
    };
    if !told && !distributed {
        return Err(StorageError::Untrusted(why));
    }
    notes.push(RecoveryNote::Untrusted { why, told });
    if told {
        history.untrusted = None;
        return Ok(Trust::Told);
    }
    Ok(Trust::None)
}

/// Whether the end of a history was lost: it ends at `last`, behind a snapshot at `base`, and a log had been synced
/// further.
///
/// Apache ZooKeeper and earlier versions of zkd know nothing of marks when they cut a log for a TRUNC. What they leave can
/// be told: the file ends exactly behind its last record, and a snapshot was taken just there. Only members of ensembles
/// do so. A log whose mark agrees with its end shows no such thing: zkd cuts it so, and removes the marks of the later ones.
pub(super) fn lost_end<D: Disk>(
    disk: &D,
    passed: &[PassedLog],
    last: Zxid,
    base: Option<Zxid>,
    distributed: bool,
    notes: &mut Vec<RecoveryNote>,
) -> Result<Option<Untrusted>, StorageError> {
    let newest = passed.last();
    let truncated = newest
        .filter(|log| log.synced.is_none_or(|synced| synced.last > last))
        .is_some_and(|log| distributed && log.is_cut && log.last.is_some() && base == Some(last));
    if truncated || base.is_none() {
        return Ok(None);
    }
    let synced = newest.and_then(|log| log.synced);
    if let (Some(log), Some(synced)) = (newest, synced)
        && log.ending == Ending::Short
        && synced.last > last
    {
        return Ok(Some(Untrusted::LostEnd {
            path: disk.path(Dir::Log, &log.name),
            offset: Some(log.end),
            last,
            synced: synced.last,
        }));
    }
    let mut missing = Vec::new();
    let mut losses = Vec::new();
    for log in synced::without_log(disk)? {
        if let Some(synced) = synced::read(disk, &log)?.filter(|synced| synced.last > last) {
            losses.push(Untrusted::LostEnd {
                path: disk.path(Dir::Log, &log),
                offset: None,
                last,
                synced: synced.last,
            });
            missing.push(log);
        }
    }
    // A standalone server whose remaining logs have no valid mark assumes a restore. A member of an
    // ensemble needs evidence, because its vote could otherwise discard acknowledged writes.
    let is_restore = missing.is_empty()
        || synced.is_none() && !distributed
        || synced::is_replaced_by_copies(disk, &missing)?;
    if !is_restore {
        return Ok(losses.into_iter().next());
    }
    notes.extend(losses.into_iter().map(RecoveryNote::Shorter));
    Ok(None)
}
