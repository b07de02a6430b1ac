//! Reasons why the files of a database do not yield the requested part of its history.

use std::path::PathBuf;

use zkd::error::ExitStatus;
use zkd::ids::Zxid;
use zkd::jute::DecodeError;
use zkd_replication::storage::StorageError;

use super::super::CommandError;
use super::Coverage;
use super::point::{Point, Stamp, UtcTime};

/// Error in reading the history of a database.
#[derive(Debug, thiserror::Error)]
pub(in crate::command) enum TimelineError {
    #[error("{}: no such directory; pass a server's zoo.cfg or dataDir to --from", .0.display())]
    NoDirectory(PathBuf),
    #[error("{}: no snapshots or transaction logs in this directory", .0.display())]
    NoDatabase(PathBuf),
    #[error(
        "{}: no transaction logs in this directory, so the latest writes are missing. If the logs \
         are in dataLogDir, pass the server's zoo.cfg to --from, or add --log-dir. To read a single \
         snapshot, pass that file to --from",
        .0.display()
    )]
    NoLogs(PathBuf),
    #[error(
        "{}: a single snapshot has no history; pass the server's zoo.cfg or dataDir to --from",
        .0.display()
    )]
    SnapshotOnly(PathBuf),
    #[error(
        "{}: a single transaction log is not enough; pass the server's zoo.cfg or dataDir to --from",
        .0.display()
    )]
    LogOnly(PathBuf),
    #[error("{point} is not in the history that these files hold.\n{coverage}")]
    NotCovered { point: Point, coverage: Coverage },
    #[error("{0} is in the future; check the date and the time zone")]
    Future(UtcTime),
    #[error(
        "{time} is ambiguous, because a leader's clock went backwards: transaction {later} has an \
         earlier time than {earlier}. Select the point by zxid, such as --before {} or --at {}",
        .earlier.zxid, .later.zxid
    )]
    AmbiguousTime {
        time: UtcTime,
        earlier: Stamp,
        later: Stamp,
    },
    #[error(
        "failed to rebuild the tree at {zxid}: no readable snapshot is that old and followed by \
         all transactions up to it.\n{coverage}"
    )]
    NoSnapshot { zxid: Zxid, coverage: Coverage },
    #[error(
        "failed to rebuild the tree at {zxid}: {snapshot} is fuzzy and may contain transactions up \
         to {exact_from}, and no older snapshot is usable. It gives an exact tree only from \
         {exact_from} on.\n{coverage}"
    )]
    Fuzzy {
        zxid: Zxid,
        snapshot: String,
        exact_from: Zxid,
        coverage: Coverage,
    },
    #[error(
        "digest mismatch: the tree at {zxid}, rebuilt from {snapshot}, differs from the leader's. \
         Transactions are missing or were discarded, or the snapshot contains later ones. \
         Use the files of another server, or accept a possibly wrong tree with --ignore-digest"
    )]
    DigestMismatch { zxid: Zxid, snapshot: String },
    #[error("failed to decode transaction {zxid}: {source}")]
    Undecodable { zxid: Zxid, source: DecodeError },
    #[error("{}: the transaction log was truncated while it was read; try again", .0.display())]
    Truncated(PathBuf),
}

impl From<TimelineError> for CommandError {
    fn from(error: TimelineError) -> Self {
        use TimelineError::{AmbiguousTime, Future, NoDatabase, NoDirectory, NoLogs, SnapshotOnly};
        let status = match error {
            NoDatabase(_)
            | NoDirectory(_)
            | NoLogs(_)
            | SnapshotOnly(_)
            | TimelineError::LogOnly(_)
            | Future(_)
            | AmbiguousTime { .. } => ExitStatus::InvalidInput,
            _ => ExitStatus::UnusableData,
        };
        Self::new(status, error.to_string())
    }
}

/// Returns the message of a storage error without the advice on starting a server.
pub(super) fn describe(error: &StorageError) -> String {
    match error {
        StorageError::Corrupt { path, offset, what } => {
            format!("{} at offset {offset}: {what}", path.display())
        }
        error => error.to_string(),
    }
}
