//! Election rules for a diverged server: one whose data tree failed the digest check against the
//! leader's.
//!
//! A diverged server votes with peer epoch 0, so every intact history beats it, on Apache servers
//! too. An empty server does not beat it, because a diverged tree is better than none.
//!
//! A quorum of such votes is not enough to win. An offline server may have an intact copy, and
//! would have to replace it with the diverged tree on its return. A diverged server therefore leads
//! only after every voter has agreed or abstained.
//!
//! No extra field marks these votes: only a diverged vote has a zxid from a later epoch than its
//! peer epoch.

use zkd_proto::ids::ServerId;
use zkd_proto::planted::{self, Planted};

use super::ballot::beats;
use super::{Election, Vote};

impl Election {
    /// Returns true if this server should replace the vote `current` with `vote`.
    ///
    /// In addition to the usual order, a diverged server does not vote for an intact candidate that
    /// lacks some of its transactions. Zab's discovery would reject it as ahead of that leader, and
    /// the election would repeat forever.
    pub(super) fn prefers(&self, vote: &Vote, current: &Vote) -> bool {
        // An older zkd that transfers leadership votes for its successor as if that were intact.
        let hides_divergence = self.initial.is_diverged() && !vote.is_diverged();
        let is_better = match current.is_standing_back() {
            true => vote.leader != self.config.my_id && !vote.is_diverged(),
            false if vote.leader == self.config.my_id && hides_divergence => false,
            false => beats(&self.config.verifier, vote, current),
        };
        is_better
            && !vote.is_standing_back()
            && self.config.verifier.weight(vote.leader) != 0
            && (vote.is_diverged() || (vote.peer_epoch, vote.zxid) >= self.own_epoch_and_zxid)
    }

    /// Returns true if a quorum is enough to decide for the current proposal. It is not while a
    /// diverged candidate lacks some voter's agreement, while this server is excluded, while an
    /// empty candidate would win without a voter that has data, or while this server is the
    /// candidate and lacks witnesses.
    pub(super) fn is_quorum_sufficient(&self) -> bool {
        let is_trusted = !self.proposal.is_diverged()
            || self.unconfirmed_voters().next().is_none()
            || planted::is(Planted::DivergedLeads);
        is_trusted
            && !self.proposal.is_standing_back()
            && !self.is_excluded()
            && self.missing_voter_with_data().is_none()
            && (self.proposal.leader != self.config.my_id || self.has_witnesses())
    }

    /// Returns the voters that have neither agreed to the proposal nor abstained, and so may have a
    /// better history.
    fn unconfirmed_voters(&self) -> impl Iterator<Item = ServerId> {
        let peers = self.peers.iter();
        let others = peers.filter(|(sid, _)| self.config.verifier.weight(**sid) != 0);
        let others = others.filter(|(_, peer)| {
            !peer.last.as_ref().is_some_and(|heard| {
                let vote = heard.notification.vote;
                vote == self.proposal || heard.is_looking() && vote.is_abstention()
            })
        });
        others.map(|(&sid, _)| sid)
    }

    /// Returns the diverged server that keeps the election from succeeding, if there is one.
    pub(super) fn blocking_diverged_server(&self) -> Option<ServerId> {
        if self.proposal.is_diverged() {
            return self
                .unconfirmed_voters()
                .next()
                .map(|_| self.proposal.leader);
        }
        let mut votes = self
            .peers
            .keys()
            .filter_map(|&sid| self.looking_vote_of(sid));
        votes.find(Vote::is_diverged).map(|vote| vote.leader)
    }
}
