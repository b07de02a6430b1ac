//! What an election is told from outside: a new epoch, another ensemble, and who is to lead next.
//!
//! Votes are counted in the ensemble that is in force alone. That a change under way needs a quorum of the next one too is
//! for Zab to see to, as is everything else that safety rests on.

use std::sync::Arc;

use super::{Election, Peer, Reach, Vote};
use crate::event::ServerState;
use crate::ids::{Epoch, ServerId};
use crate::quorum::View;
use crate::time::Instant;

impl Election {
    /// The new epoch is synchronized: the vote that others are told names it from now on, so that
    /// the votes of all members of the reign are equal whenever they joined (ZOOKEEPER-1732).
    ///
    /// A leader tells those that look with a longer history than it was elected with. They had to refuse it until now
    /// ([`Self::would_complete`]), and may not ask again for a minute.
    pub fn set_peer_epoch(&mut self, epoch: Epoch) {
        let history = |vote: Vote| (vote.peer_epoch, vote.zxid);
        let elected_with = history(self.current);
        self.current.peer_epoch = epoch;
        if self.state != ServerState::Leading {
            return;
        }
        let refusers = self.peers.iter().filter_map(|(&sid, peer)| {
            let heard = peer.heard.as_ref()?;
            (heard.is_looking() && history(heard.notification.vote) > elected_with).then_some(sid)
        });
        for sid in refusers.collect::<Vec<_>>() {
            self.tell(sid);
        }
    }

    /// The ensemble has other servers or another rule from now on. A server that looks has to begin anew
    /// ([`Self::look`]) if that changes who counts.
    pub fn reconfigure(&mut self, view: &View) {
        let voters = view.verifier().voters();
        self.peers.retain(|sid, _| voters.contains(sid));
        for &sid in voters.iter().filter(|&&sid| sid != self.config.my_id) {
            self.peers.entry(sid).or_insert_with(Peer::unknown);
        }
        self.config.is_participant = !view.is_observer(self.config.my_id);
        self.config.verifier = view.verifier().clone();
        self.config.config_text = Arc::clone(view.text());
    }

    /// Whether the oracle lets this server decide alone in `view`.
    pub fn grant(&mut self, view: &View, is_granted: bool) {
        let rule = view.verifier();
        self.config.verifier = if is_granted {
            rule.granted_to(self.config.my_id)
        } else {
            rule.clone()
        };
    }

    /// The voters of `next` are told this server's votes, too: they may be the only ones who know that it is in force.
    pub fn expect(&mut self, next: Option<&View>) {
        self.next_voters = next
            .map(|next| next.verifier().voters().clone())
            .unwrap_or_default();
    }

    /// The next election begins with a vote for `heir`, which has what this server has. Nobody votes for this one then.
    pub fn yield_to(&mut self, heir: ServerId) {
        self.heir = Some(heir).filter(|heir| self.peers.contains_key(heir));
    }

    /// A reconfiguration has named the leader: there is no election (`QuorumPeer.updateVote`). Gives this server's role.
    pub fn appoint(&mut self, now: Instant, leader: ServerId) -> ServerState {
        self.now = now;
        self.decided_at = now;
        self.current = Vote {
            leader,
            ..self.current
        };
        // What the others said was of the reign before.
        for peer in self.peers.values_mut() {
            *peer = Peer {
                reach: Reach::Unknown,
                renewed: false,
                heard: None,
                ..*peer
            };
        }
        let state = self.state_under(leader);
        self.settle(state);
        state
    }

    pub(super) fn state_under(&self, leader: ServerId) -> ServerState {
        if leader == self.config.my_id {
            ServerState::Leading
        } else if self.config.is_participant {
            ServerState::Following
        } else {
            ServerState::Observing
        }
    }
}
