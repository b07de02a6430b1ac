//! Decides whether the voters that respond to a candidate are sure to have every acknowledged write.
//!
//! Zab assumes that any two quorums share a voter that still has its writes. A voter that was
//! emptied or restored breaks that assumption, and so does a member list that has lost lines.
//!
//! - A voter is *blank* if it is restored, or if its `currentEpoch` is 0.
//! - A *witness* is a voter that has responded, is not blank and does not abstain.
//! - A member list is *covered* if each of its quorums contains a witness.
//!
//! A candidate continues only if its [`Roster`] is covered. Apache ZooKeeper has no counterpart.

use std::fmt;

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
    /// True with `history.trust.damaged`. Any quorum then suffices.
    pub is_disabled: bool,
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
    /// The roster is not covered, but all its voters have responded to a candidate that was already
    /// running. It continues, because a restart may destroy the last copy of the data, as in a pod
    /// without a persistent volume.
    Survivor,
    /// The candidate must wait.
    Missing(MissingWitnesses),
}

/// The voters of an uncovered member list that are no witnesses.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct MissingWitnesses {
    /// The voters that have not responded.
    pub absent: Vec<ServerId>,
    /// The voters that have responded, but are blank or abstain.
    pub blank: Vec<ServerId>,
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
        if self.is_disabled || planted::is(Planted::RosterIgnored) {
            return Coverage::Covered;
        }

        let roster = self.roster.as_ref().map(Roster::verifier);
        let voters = responses.configured.voters().iter();
        let mut others = voters.filter_map(|sid| (responses.flags_of)(*sid));
        let list = match &roster {
            Some(roster) => roster,
            None if others.any(|flags| flags.has_roster) => responses.configured,
            // No server is known to have served, so this may be the first start.
            None => return Coverage::Covered,
        };

        let flags_of = |sid| match sid == responses.my_id {
            true => Some(self.flags()),
            false => (responses.flags_of)(sid),
        };
        let is_witness = |sid| flags_of(sid).is_some_and(|flags| !flags.is_blank);
        // Each list is tested by itself, because the negated joint rule would accept either one.
        let mut lists = [Some(list), responses.pending].into_iter().flatten();
        let Some(uncovered) = lists.find(|list| list.is_quorum(|sid| !is_witness(sid))) else {
            return Coverage::Covered;
        };

        let others = uncovered.voters().iter().filter(|sid| !is_witness(**sid));
        let (blank, absent): (Vec<_>, Vec<_>) = others.partition(|sid| flags_of(**sid).is_some());
        if self.has_served && absent.is_empty() {
            return Coverage::Survivor;
        }
        Coverage::Missing(MissingWitnesses { absent, blank })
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

impl fmt::Display for MissingWitnesses {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let mut causes = Vec::new();
        let mut steps = Vec::new();
        if !self.absent.is_empty() {
            let servers = name_servers(&self.absent);
            causes.push(format!("there is no vote from {servers}"));
            steps.push(format!(
                "start {servers} and check the server lines in zoo.cfg"
            ));
        }
        if !self.blank.is_empty() {
            let servers = name_servers(&self.blank);
            causes.push(format!(
                "the data of {servers} is empty, restored or incomplete"
            ));
            steps.push(format!("check the volumes of {servers}"));
        }

        write!(
            f,
            "waiting for voters that may have acknowledged writes: {}. First {}. If that does not \
             help, stop each server that has data and run `zkd data keep` there. That gives up \
             the writes that only the missing voters had. To continue with restored data instead, \
             restore the other servers too",
            causes.join(", and "),
            steps.join(", and ")
        )
    }
}

fn name_servers(sids: &[ServerId]) -> String {
    let noun = if sids.len() == 1 { "server" } else { "servers" };
    let sids: Vec<_> = sids.iter().map(ServerId::to_string).collect();
    format!("{noun} {}", sids.join(", "))
}

#[cfg(test)]
mod tests;
