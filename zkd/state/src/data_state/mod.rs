//! Decides whether a server may use its data. This module does no I/O: storage, the runtime and the
//! peer collect the facts, and act on the result.
//!
//! | state | meaning |
//! |---|---|
//! | ok | The server votes and serves. |
//! | incomplete | The server copies a leader's data. Without an ensemble, it does not start. |
//! | conflict | Two histories have client writes. Both stay as they are until the operator chooses. |
//!
//! Invariant: a tree that no client has changed is never a party to a conflict. Apache ZooKeeper has
//! no counterpart: there, the highest epoch and zxid replace everything else.

mod advice;
mod client_writes;
mod members;
mod outage;
mod report;
#[cfg(test)]
mod tests;

pub use client_writes::{ClientWrites, has_no_client_changes};
pub use members::{Contact, ElectionWait, MemberSummary, MemberTable};
pub use outage::{Outage, OutageCause, RecoverError};
pub use report::{DataReport, DataStatus};
use serde::{Deserialize, Serialize};
use zkd_proto::ids::{Epoch, Zxid};

use crate::quorum::{QuorumVerifier, Roster};
use crate::tree::DataTree;

/// Whether a server may use its data.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum DataState {
    /// The server votes and serves.
    Ok,
    /// Data is corrupt or missing.
    Incomplete,
    /// Two histories have client writes.
    Conflict,
}

/// Why a server's data is in its state. [`DataReport`] has a description of each. Servers send each
/// other the names of the variants.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub enum DataReason {
    /// Nothing is wrong.
    #[default]
    Intact,
    /// There is no snapshot or transaction log.
    NoDatabase,
    /// A snapshot, transaction log or epoch file is corrupt or missing.
    Unreadable,
    /// The transaction log has a gap.
    MissingTxns,
    /// The tree contradicts the digests in the transaction log.
    DigestMismatch,
    /// `dataLogDir` is empty or outdated.
    LostLogDir,
    /// Another server wrote the volume.
    OtherServer,
    /// The epoch files contradict the transaction log, or a restore was interrupted.
    InvalidFiles,
    /// A member uses another member list than this new server, or a former member runs standalone.
    OtherMemberList,
    /// `version-2` comes from another ensemble than its parent directory.
    MixedIds,
    /// A member has another ensemble id, or the stored member list has other addresses.
    OtherEnsemble,
    /// The server has client writes that the quorum lacks.
    OtherHistory,
}

impl DataReason {
    /// Returns the state that this reason causes.
    pub fn state(self) -> DataState {
        match self {
            Self::Intact => DataState::Ok,
            Self::MixedIds | Self::OtherEnsemble | Self::OtherHistory => DataState::Conflict,
            _ => DataState::Incomplete,
        }
    }
}

/// What a starting server knows about its data.
#[derive(Clone, Debug, Default)]
pub struct StartFacts {
    /// Everything that is wrong with the files, each with its details.
    pub findings: Vec<(DataReason, String)>,
    /// True if the server belongs to an ensemble.
    pub is_member: bool,
    /// True if the tree was read completely, and no client has changed it.
    pub is_unused: bool,
    /// True if the files may have writes that no other server has.
    pub may_be_only_copy: bool,
    /// `history.trust.damaged`.
    pub trusts_damaged: bool,
}

/// The state in which a server starts, or because of which it does not.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct StartVerdict {
    /// The reason for the state.
    pub reason: DataReason,
    /// Description of what is wrong, for the operator.
    pub details: String,
    /// False if the server must exit.
    pub may_start: bool,
}

impl StartFacts {
    /// Returns the verdict of the finding with the most severe consequence.
    pub fn assess(&self) -> StartVerdict {
        let relevant = self
            .findings
            .iter()
            .rev()
            .filter(|it| self.is_relevant(it.0));
        let worst = relevant.max_by_key(|(reason, _)| {
            let is_conflict = reason.state() == DataState::Conflict;
            (
                !self.may_start(*reason),
                is_conflict,
                // It explains why transactions are missing.
                *reason == DataReason::LostLogDir,
                *reason != DataReason::DigestMismatch,
            )
        });
        let (reason, details) = worst.cloned().unwrap_or_default();
        StartVerdict {
            reason,
            details,
            may_start: self.may_start(reason),
        }
    }

    fn is_relevant(&self, reason: DataReason) -> bool {
        match reason {
            DataReason::Unreadable | DataReason::InvalidFiles => true,
            DataReason::NoDatabase => self.is_member,
            _ if self.trusts_damaged => false,
            _ => !self.is_unused || reason.state() != DataState::Conflict,
        }
    }

    fn may_start(&self, reason: DataReason) -> bool {
        match reason {
            DataReason::Intact => true,
            DataReason::InvalidFiles | DataReason::MixedIds => false,
            DataReason::Unreadable => self.is_member && !self.may_be_only_copy,
            _ => self.is_member,
        }
    }
}

/// What a starting member's files record about its earlier part in the ensemble.
#[derive(Clone, Debug, Default)]
pub struct VoterRecord {
    /// The quorum rule under which the server last served.
    pub roster: Option<Roster>,
    /// The `currentEpoch` of restored data. The server is blank until it has a later one, or serves.
    pub restored_epoch: Option<Epoch>,
    /// The last zxid of the backup, if `zkd restore --new-ensemble` wrote the database.
    pub new_ensemble_zxid: Option<Zxid>,
    /// True if the newest transactions may have come from an Apache leader.
    pub has_apache_data: bool,
    /// The newest transaction of the history that is known to be committed.
    pub committed: Option<Zxid>,
    /// True if `zkd data keep` has accepted the history as it is.
    pub is_kept: bool,
    /// True if the history ends with a standalone server's writes, which no other voter continues.
    pub has_standalone_writes: bool,
    /// `history.trust.damaged`, with which the server waits for no witness and protects no write.
    pub trusts_damaged: bool,
}

/// What a server does about a leader whose history may be another one than its own.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum LeaderVerdict {
    /// Zab's own rules apply.
    Compatible,
    /// This server has nothing to lose, and starts over with the leader's epoch and data.
    YieldToLeader,
    /// The leader has nothing to lose, so this server takes a later epoch and is elected.
    ReplaceLeader,
    /// Both histories have client writes, so this server stays out.
    Conflict,
}

/// Assesses a leader whose quorum serves in the epoch `offered`. Zab guarantees that this is not
/// before a voter's `currentEpoch`, unless an operator has restored, wiped or mixed up servers.
pub fn assess_leader_epoch(offered: Epoch, current: Epoch, is_unused: bool) -> LeaderVerdict {
    match (offered < current, is_unused) {
        (false, _) => LeaderVerdict::Compatible,
        (true, true) => LeaderVerdict::YieldToLeader,
        (true, false) => LeaderVerdict::Conflict,
    }
}

/// What a server knows to be acknowledged, and must not lose to its next leader.
#[derive(Clone, Debug, Default)]
pub enum ProtectedData {
    /// Nothing: any write may be an uncommitted proposal.
    #[default]
    None,
    /// Some write: the data has an ensemble id, which is chosen after the first one.
    AnyWrite,
    /// These writes, whose zxids may denote other transactions in the leader's history.
    Writes(ClientWrites),
}

impl ProtectedData {
    /// Assesses a leader that is about to replace this server's tree with `theirs`.
    pub fn assess_leader_tree(&self, theirs: &DataTree) -> LeaderVerdict {
        match self {
            Self::None => LeaderVerdict::Compatible,
            _ if has_no_client_changes(theirs) => LeaderVerdict::ReplaceLeader,
            Self::Writes(writes) if !writes.are_in(theirs) => LeaderVerdict::Conflict,
            _ => LeaderVerdict::Compatible,
        }
    }
}

/// Returns true if both ids are known and differ. A server without an id can join any ensemble.
pub fn are_different_ids(a: Option<&String>, b: Option<&String>) -> bool {
    a.zip(b).is_some_and(|(a, b)| a != b)
}

/// The extent to which a server takes part in the ensemble.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Participation {
    /// It votes and can be elected.
    Full,
    /// The server does not vote, but follows an established leader.
    FollowOnly,
    /// The server neither votes nor follows.
    Excluded,
}

/// Assesses an empty server that has met a member with another quorum rule. If the added servers
/// are a quorum by themselves, a copy of the data would let them form a second ensemble.
pub fn assess_member_list(own: &QuorumVerifier, theirs: &QuorumVerifier) -> Participation {
    if own.is_quorum(|sid| !theirs.is_voter(sid)) {
        Participation::Excluded
    } else {
        Participation::FollowOnly
    }
}
