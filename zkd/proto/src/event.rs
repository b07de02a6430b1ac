//! Lifecycle events of a server: the single source for the server log, metrics, test transcripts
//! and the event feed that zklab reads.
//!
//! The state machines (`election`, `zab`, `peer`) emit the events, and the driver adds timestamps.
//! The feed has one JSON object per line: `{"v":1,"t_us":…,"sid":…,"event":"state",…}`. `t_us` is
//! the system's monotonic clock in microseconds, so the feeds of all servers on one host can be
//! merged. Names are stable, and fields are never removed.

use std::fmt;
use std::path::PathBuf;
use std::str::FromStr;

use serde::{Deserialize, Serialize};

/// The state of a server, with ZooKeeper's names.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum ServerState {
    /// The server has no leader and takes part in an election.
    Looking,
    /// The server is a follower.
    Following,
    /// The server is the leader.
    Leading,
    /// The server is an observer.
    Observing,
    /// The server runs without an ensemble.
    Standalone,
}

/// The kind of learner synchronization.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[serde(rename_all = "UPPERCASE")]
pub enum SyncMode {
    /// The leader sends the transactions that the learner lacks.
    Diff,
    /// The learner truncates the transactions that the leader does not have.
    Trunc,
    /// The leader sends a full snapshot.
    Snap,
}

/// A lifecycle event of a server.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(tag = "event", rename_all = "snake_case")]
pub enum PeerEvent {
    /// The process has read its configuration.
    Starting {
        /// zkd's version.
        version: String,
        /// The process id.
        pid: u32,
    },
    /// The server has bound a port.
    Listening {
        /// `client`, `quorum` or `election`.
        port: String,
        /// The bound socket address.
        address: String,
    },
    /// The server has loaded its database from disk.
    Recovered {
        /// The last zxid found on disk.
        zxid: i64,
        /// Number of znodes in the data tree.
        znodes: u64,
        /// Duration of the recovery, in microseconds.
        took_us: u64,
    },
    /// The server changed its state.
    State {
        /// The new state.
        state: ServerState,
        /// Reason for the change.
        reason: String,
    },
    /// The server votes, or changes its vote, in an election.
    Vote {
        /// The election round (logical clock).
        round: i64,
        /// Id of the proposed leader.
        leader: i64,
        /// The zxid in the vote.
        zxid: i64,
        /// The epoch in the vote.
        epoch: i64,
    },
    /// The election is over for this server.
    Elected {
        /// The election round (logical clock).
        round: i64,
        /// Id of the elected leader.
        leader: i64,
        /// Notifications received in this election.
        votes: u64,
        /// True if every reachable voter agreed, so that the final wait for better votes was
        /// skipped.
        early: bool,
    },
    /// A leader proposes a new epoch, or a learner accepted it.
    EpochProposed {
        /// The proposed epoch.
        epoch: i64,
    },
    /// A quorum accepted the epoch (leader), or the learner stored it as its current one.
    EpochEstablished {
        /// The new epoch.
        epoch: i64,
    },
    /// The kind of learner synchronization was chosen. Both the leader and the learner emit this
    /// event.
    Sync {
        /// Id of the learner.
        learner: i64,
        /// DIFF, TRUNC or SNAP.
        mode: SyncMode,
        /// The learner's last zxid before the synchronization.
        from: i64,
        /// The zxid that the learner is synchronized to.
        to: i64,
    },
    /// A quorum acknowledged NEWLEADER.
    Established {
        /// The leader's epoch.
        epoch: i64,
    },
    /// The server has started serving clients. Use this event as the readiness signal.
    Serving {
        /// The role in which the server is serving.
        state: ServerState,
        /// The current epoch, or 0 for a standalone server.
        epoch: i64,
        /// Last processed zxid.
        zxid: i64,
    },
    /// This server has committed the first transaction of the epoch.
    FirstCommit {
        /// The zxid of that transaction.
        zxid: i64,
    },
    /// The server left its role.
    SteppedDown {
        /// The state that the server left.
        state: ServerState,
        /// Reason for leaving the role.
        reason: String,
    },
    /// The server has stopped serving clients.
    NotServing {
        /// Reason why serving stopped.
        reason: String,
    },
    /// The process is about to exit.
    Stopping {
        /// Reason for exiting.
        reason: String,
        /// The exit code.
        code: i32,
    },
}

/// One line of the event feed: an event with its timestamp and server id.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct FeedLine {
    /// Version of this format, 1.
    pub v: u32,
    /// Microseconds of the system's monotonic clock.
    pub t_us: u64,
    /// Id of the server that emitted the event, or 0 for a standalone server.
    pub sid: i64,
    /// The event.
    #[serde(flatten)]
    pub event: PeerEvent,
}

/// Destination of the event feed, as given by `--events`: a path or `fd:N`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum FeedTarget {
    /// A file, appended to, or a FIFO.
    Path(PathBuf),
    /// A file descriptor inherited from the parent process.
    Fd(i32),
}

impl fmt::Display for FeedTarget {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Path(path) => write!(f, "{}", path.display()),
            Self::Fd(fd) => write!(f, "fd:{fd}"),
        }
    }
}

impl FromStr for FeedTarget {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        match text.strip_prefix("fd:") {
            None if text.is_empty() => Err("expected a path, or fd:N".into()),
            None => Ok(Self::Path(text.into())),
            Some(number) => match number.parse() {
                Ok(fd) if fd > 2 => Ok(Self::Fd(fd)),
                _ => Err(format!(
                    "invalid file descriptor {number:?}: expected a number above 2 (0 to 2 are \
                     the standard streams)"
                )),
            },
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn feed_targets() {
        assert_eq!("fd:7".parse(), Ok(FeedTarget::Fd(7)));
        assert_eq!("a/b".parse(), Ok(FeedTarget::Path("a/b".into())));
        for text in ["", "fd:", "fd:2", "fd:-1", "fd:x"] {
            assert!(text.parse::<FeedTarget>().is_err(), "{text:?}");
        }
    }
}
