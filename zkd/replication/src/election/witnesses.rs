//! Keeps a candidate LOOKING while its quorum may have forgotten acknowledged writes.
//!
//! Read-only mode can then start, and a voter that returns with a better history wins at once. Zab
//! repeats the check, because only there is it safe.

use zkd_state::data_state::ElectionWait;
use zkd_state::quorum::{Coverage, CoverageRule, Responses, VoterFlags};

use super::ballot::Ballot;
use super::notification::VoteKind;
use super::{Election, Notification};

/// Bit of [`Notification::version`]: the sender is blank.
const BLANK_BIT: i32 = 1 << 18;
/// Bit of [`Notification::version`]: the sender has a roster.
const ROSTER_BIT: i32 = 1 << 19;

impl Notification {
    /// Returns the sender's flags. Apache ZooKeeper sets none.
    pub(super) fn voter_flags(&self) -> VoterFlags {
        VoterFlags {
            is_blank: self.version & BLANK_BIT != 0,
            has_roster: self.version & ROSTER_BIT != 0,
        }
    }

    pub(super) fn set_voter_flags(&mut self, flags: VoterFlags) {
        self.version |= i32::from(flags.is_blank) * BLANK_BIT;
        self.version |= i32::from(flags.has_roster) * ROSTER_BIT;
    }
}

impl Election {
    /// Sets what this server announces about its past, and requires of its voters.
    pub(crate) fn set_coverage_rule(&mut self, rule: CoverageRule) {
        self.coverage_rule = rule;
    }

    /// Returns what a LOOKING server waits for, other than a quorum. Only the candidate knows which
    /// witnesses it lacks.
    pub(crate) fn wait(&self) -> Option<ElectionWait> {
        if let Some(sid) = self.blocking_diverged_server() {
            return Some(ElectionWait::IntactCopy(sid));
        }
        if let Some(sid) = self.missing_voter_with_data() {
            return Some(ElectionWait::VoterWithData(sid));
        }

        let candidate = Ballot::looking(self.proposal);
        let is_elected = self.proposal.leader == self.config.my_id
            && self.received.has_quorum(&self.config.verifier, &candidate);
        let missing = is_elected.then(|| self.coverage().into_missing())?;
        missing.map(ElectionWait::Witnesses)
    }

    /// Returns true if the voters that have responded would let this server lead.
    pub(super) fn has_witnesses(&self) -> bool {
        self.coverage().into_missing().is_none()
    }

    /// Any vote of this round counts as a response. Its sender is about to vote for the best
    /// candidate, and may connect to it before that vote arrives.
    fn coverage(&self) -> Coverage {
        let my_id = self.config.my_id;
        let flags_of = |sid| {
            let peer = self.peers.get(&sid)?;
            let mut flags = peer.flags;
            // An Apache ZooKeeper server shows that it is blank only by its own vote.
            flags.is_blank |= !flags.has_roster && peer.fitness == Some(VoteKind::Empty);
            if self
                .looking_vote_of(sid)
                .is_some_and(|vote| vote.is_abstention())
            {
                return Some(VoterFlags {
                    is_blank: true,
                    ..flags
                });
            }
            let supporter = self.out_of_election.get(sid);
            let supporter = supporter.filter(|ballot| ballot.vote.leader == my_id);
            self.received.get(sid).or(supporter).map(|_| flags)
        };

        self.coverage_rule.check(&Responses {
            my_id,
            configured: &self.config.verifier,
            // The voters that only a pending list has do not take part in elections.
            pending: None,
            flags_of: &flags_of,
        })
    }
}
