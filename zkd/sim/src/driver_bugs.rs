//! Bugs planted in the simulated driver, to verify that the checkers detect them.
//!
//! A real runtime could make the same mistakes. The production code has no switch for them.

/// Bug that can be planted in the simulated driver.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Mutation {
    /// No planted bug.
    None,
    /// Packets that must wait for the fsync are sent before it.
    AckBeforeSync,
    /// The transaction log is written but never fsynced.
    NoSync,
    /// Half of the voters, rounded down, count as a quorum.
    QuorumTooSmall,
    /// acceptedEpoch, the promise not to follow an older leader, is not stored.
    ForgetAcceptedEpoch,
    /// currentEpoch reaches the disk before the history that belongs to it.
    EpochBeforeHistory,
    /// The leader applies a transaction and responds as soon as it proposes it.
    ReplyBeforeCommit,
    /// Some watch events are not sent.
    LostWatchEvent,
    /// A snapshot is named after the zxid that follows its last transaction.
    SnapshotOffByOne,
    /// A TRUNC keeps one transaction too many.
    TruncOffByOne,
    /// Directories are never fsynced, so a crash can lose new files.
    NoDirectorySync,
    /// A `sync` request completes at once, without a round trip to the leader.
    LocalSync,
}

impl Mutation {
    /// All variants except [`Self::None`].
    pub const ALL: [Self; 11] = [
        Self::AckBeforeSync,
        Self::NoSync,
        Self::QuorumTooSmall,
        Self::ForgetAcceptedEpoch,
        Self::EpochBeforeHistory,
        Self::ReplyBeforeCommit,
        Self::LostWatchEvent,
        Self::SnapshotOffByOne,
        Self::TruncOffByOne,
        Self::NoDirectorySync,
        Self::LocalSync,
    ];
}
