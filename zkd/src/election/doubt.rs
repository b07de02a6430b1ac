//! Votes for a history that its own server does not vouch for: its znodes are known to differ from what its txns made
//! of the leader's.
//!
//! Such a server votes with the epoch 0, so that every sound history beats it, also in the eyes of Apache's servers. An
//! empty server does not beat it: its znodes are better than none. But a quorum of such votes says nothing of a sound
//! server that is away, which would have to copy what is wrong when it comes back. So it leads only once every voter was
//! heard. The vote itself tells what it is, since txns of a later epoch than the server's own exist nowhere else.

use super::ballot::beats;
use super::{Election, Vote};
use crate::ids::{ServerId, Zxid};
use crate::planted::{self, Planted};

impl Vote {
    /// Whether the server voted for does not vouch for its history.
    pub(super) fn is_doubted(&self) -> bool {
        let epoch = self.zxid.epoch();
        epoch.0 > 0 && self.peer_epoch < epoch
    }
}

impl Election {
    /// Whether `vote` takes the place of `than`. A server that does not vouch for its history follows nobody that lacks a
    /// part of it: Zab would refuse that, again and again.
    pub(super) fn prefers(&self, vote: &Vote, than: &Vote) -> bool {
        // A leader that hands over cannot know that its heir is in doubt.
        let flatters =
            vote.leader == self.config.my_id && self.initial.is_doubted() && !vote.is_doubted();
        !flatters
            && beats(&self.config.verifier, vote, than)
            && (vote.is_doubted() || (vote.peer_epoch, vote.zxid) >= self.history)
    }

    /// Whether a quorum for the present proposal is enough.
    pub(super) fn may_win(&self) -> bool {
        let is_trusted = !self.proposal.is_doubted()
            || self.dissenters().next().is_none()
            || planted::is(Planted::DivergedLeads);
        is_trusted && !self.is_excluded() && self.awaited_for_data().is_none()
    }

    /// The other voters that may have a better history than the one proposed. One that abstains has none.
    fn dissenters(&self) -> impl Iterator<Item = ServerId> {
        let peers = self.peers.iter();
        let others = peers.filter(|(sid, _)| self.config.verifier.weight(**sid) != 0);
        let others = others.filter(|(_, peer)| {
            !peer.heard.as_ref().is_some_and(|heard| {
                let vote = heard.notification.vote;
                vote == self.proposal || heard.is_looking() && vote.zxid == Zxid::NONE
            })
        });
        others.map(|(&sid, _)| sid)
    }

    /// Why nobody leads, and what to do, if it is because the newest history is one that its own server does not vouch
    /// for.
    pub(super) fn explain_doubt(&self) -> Option<String> {
        let heard = self.peers.values().filter_map(|peer| peer.heard.as_ref());
        let votes = heard.filter(|heard| heard.is_looking());
        let votes = votes.map(|heard| heard.notification.vote);
        let doubted = votes.chain([self.proposal]).find(Vote::is_doubted)?.leader;
        let silent = self.dissenters().filter(|sid| {
            let peer = self.peers.get(sid);
            *sid != doubted && peer.is_some_and(|peer| peer.heard.is_none())
        });
        let silent: Vec<String> = silent.map(|sid| sid.to_string()).collect();
        let hope = if silent.is_empty() {
            "The others lack its last txns. If no server has them right".to_owned()
        } else {
            let silent = silent.join(", ");
            format!("Start the servers that may have them right ({silent}). If that is impossible")
        };
        Some(format!(
            "nobody leads: server {doubted} has the newest txns, but its znodes are known to differ from what these made \
             of the leader's. {hope}, start server {doubted} once with history.trust.damaged=true"
        ))
    }
}
