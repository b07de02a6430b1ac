//! Decides whether the voters that respond to a candidate are sure to have every acknowledged write.
//!
//! Zab assumes that any two quorums share a voter that still has its writes. A voter that was
//! emptied or restored breaks that assumption, and so does a member list that has lost lines.
//!
//! - A voter is *blank* if it is restored, or if its `currentEpoch` is 0.
//! - A *witness* is a voter that has responded, is not blank and does not abstain.
//! - A member list is *covered* if each of its quorums contains a witness.
//!
//! A server leads only if its list is covered, unless the ensemble looks new, no voter is left to
//! wait for, or the operator decides. Apache ZooKeeper has no counterpart.

use serde::{Deserialize, Serialize};
use zkd_proto::ids::ServerId;
use zkd_proto::planted::{self, Planted};

use super::{QuorumVerifier, Roster};

/// What a voter announces about its past, in its votes and its FOLLOWERINFO.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct VoterFlags {
    /// True if the voter may have forgotten writes that it acknowledged.
    pub is_blank: bool,
    /// True if the voter has served, which shows that the ensemble is not new.
    pub has_roster: bool,
}

/// A server's own part in the decision.
#[derive(Clone, Debug, Default)]
pub struct CoverageRule {
    /// The quorum rule under which the server last served, if its files can be relied on for that.
    pub roster: Option<Roster>,
    /// True if the server is blank.
    pub is_blank: bool,
    /// True if the server has served since its process started.
    pub has_served: bool,
    /// True if clients have changed the server's tree, unless the operator has chosen it with `zkd
    /// data keep` or by running it standalone. Such data shows that the ensemble is not new, even
    /// after a move has removed the roster.
    pub has_unconfirmed_data: bool,
    /// True with `history.trust.damaged`, or after `zkd recover`. Any quorum then suffices.
    pub is_waived: bool,
}

/// The other servers, as a candidate sees them.
pub struct Responses<'a> {
    /// The candidate.
    pub my_id: ServerId,
    /// The candidate's committed member list.
    pub configured: &'a QuorumVerifier,
    /// The member list of an unfinished reconfiguration.
    pub pending: Option<&'a QuorumVerifier>,
    /// Returns the flags of another voter if it has responded. One that abstains counts as blank.
    pub flags_of: &'a dyn Fn(ServerId) -> Option<VoterFlags>,
}

/// Result of [`CoverageRule::check`].
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Coverage {
    /// The candidate may continue.
    Covered,
    /// The list is not covered, but all its voters have responded, and the candidate continues.
    Survivor,
    /// The candidate must wait.
    Missing(MissingWitnesses),
}

/// The voters of an uncovered member list that are no witnesses.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct MissingWitnesses {
    /// The voters that have not responded.
    pub absent: Vec<ServerId>,
    /// The voters that have responded, but are blank or abstain.
    pub blank: Vec<ServerId>,
    /// True if the absent voters are a quorum of that list, and so may be serving.
    pub is_quorum_absent: bool,
}

impl CoverageRule {
    /// Returns what this server announces.
    pub fn flags(&self) -> VoterFlags {
        VoterFlags {
            is_blank: self.is_blank,
            has_roster: self.roster.is_some(),
        }
    }

    /// Decides whether a candidate may continue with `responses`, which form a quorum.
    pub fn check(&self, responses: &Responses<'_>) -> Coverage {
        let flags_of = |sid| match sid == responses.my_id {
            true => Some(self.flags()),
            false => (responses.flags_of)(sid),
        };
        let voters = responses.configured.voters().iter();
        let responders = Vec::from_iter(voters.filter_map(|sid| flags_of(*sid)));
        let has_served_before = self.roster.is_some() || responders.iter().any(|it| it.has_roster);
        // Data among blank voters alone comes from a restore, or from a standalone server.
        let has_used_witness = self.has_unconfirmed_data
            && responders.iter().any(|flags| !flags.is_blank)
            && !planted::is(Planted::DataLooksNew);
        let looks_new = !has_served_before && !has_used_witness;
        if looks_new || self.is_waived || planted::is(Planted::RosterIgnored) {
            return Coverage::Covered;
        }

        // Each list is tested by itself, because the negated joint rule would accept either one.
        let roster = self.roster.as_ref().map(Roster::verifier);
        let list = roster.as_ref().unwrap_or(responses.configured);
        let is_witness = |sid| flags_of(sid).is_some_and(|flags| !flags.is_blank);
        let mut lists = [Some(list), responses.pending].into_iter().flatten();
        let Some(uncovered) = lists.find(|list| list.is_quorum(|sid| !is_witness(sid))) else {
            return Coverage::Covered;
        };

        // Once all voters respond, only a restarted server waits, for volumes that may not be
        // mounted. A running one may lose the last copy with its pod, and without any roster, the
        // operator has put one server's files beside empty ones.
        let others = uncovered.voters().iter().filter(|sid| !is_witness(**sid));
        let (blank, absent): (Vec<_>, Vec<_>) = others.partition(|sid| flags_of(**sid).is_some());
        if (self.has_served || !has_served_before) && absent.is_empty() {
            return Coverage::Survivor;
        }

        Coverage::Missing(MissingWitnesses {
            is_quorum_absent: uncovered.is_quorum(|sid| absent.contains(&sid)),
            absent,
            blank,
        })
    }
}

impl Coverage {
    /// Returns the voters that the candidate waits for, if it must wait.
    pub fn into_missing(self) -> Option<MissingWitnesses> {
        match self {
            Self::Missing(missing) => Some(missing),
            Self::Covered | Self::Survivor => None,
        }
    }
}

#[cfg(test)]
mod tests;
