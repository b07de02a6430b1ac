//! External inputs of the election: a new epoch, a new configuration, and a leader transfer.
//!
//! Votes are counted only in the committed configuration. Zab enforces that a pending
//! reconfiguration also needs a quorum of the new configuration, as it enforces all other safety
//! rules.

use std::sync::Arc;

use zkd_proto::event::ServerState;
use zkd_proto::ids::{Epoch, ServerId};
use zkd_proto::time::Instant;
use zkd_state::quorum::View;

use super::timing::ATTEMPT_LIMIT_MS;
use super::{Election, Reachability, Vote};

impl Election {
    /// Sets the established epoch in the advertised vote (Apache's `updateElectionVote`). All
    /// servers under one leader then send matching votes, whenever they joined, so that a restarted
    /// server can find a quorum among them (ZOOKEEPER-1732).
    ///
    /// A leader also notifies the LOOKING voters whose history is newer than the one it was elected
    /// with. They could not join it until now ([`Self::would_complete_leader_quorum`]), and their
    /// next notification may be a minute away.
    pub(crate) fn set_peer_epoch(&mut self, epoch: Epoch) {
        let history = |vote: Vote| (vote.peer_epoch, vote.zxid);
        let elected_with = history(self.winning_vote);
        self.winning_vote.peer_epoch = epoch;
        if self.state != ServerState::Leading {
            return;
        }
        for sid in self.peers.keys().copied().collect::<Vec<_>>() {
            if self.looking_vote_of(sid).map(history) > Some(elected_with) {
                self.notify(sid);
            }
        }
    }

    /// Switches to the configuration `view`. If that changes how votes are counted, a LOOKING
    /// server must start a new round ([`Self::look_for_leader`]).
    pub fn reconfigure(&mut self, view: &View) {
        let voters = view.verifier().voters();
        self.peers.retain(|sid, _| voters.contains(sid));
        for &sid in voters.iter().filter(|&&sid| sid != self.config.my_id) {
            self.peers.entry(sid).or_default();
        }
        self.config.is_participant = !view.is_observer(self.config.my_id);
        self.config.verifier = view.verifier().clone();
        self.config.config_text = Arc::clone(view.text());
    }

    /// Sets whether the oracle allows this server to form a quorum by itself in `view`.
    pub(crate) fn set_oracle_grant(&mut self, view: &View, is_granted: bool) {
        let rule = view.verifier();
        self.config.verifier = if is_granted {
            rule.with_oracle_grant(self.config.my_id)
        } else {
            rule.clone()
        };
    }

    /// Sets the pending configuration. Its voters receive this server's votes too, because they may
    /// be the only servers that know it was committed.
    pub(crate) fn set_next_view(&mut self, next: Option<&View>) {
        let voters = next.map(|next| next.verifier().voters().clone());
        self.next_voters = voters.unwrap_or_default();
    }

    /// Makes this server stand back in the next election, so that it does not win back the
    /// leadership that it transfers. `successor` must have this server's history.
    pub(crate) fn yield_to(&mut self, successor: ServerId) {
        if self.peers.contains_key(&successor) {
            self.stand_back(ATTEMPT_LIMIT_MS);
        }
    }

    /// Returns the voter that has announced the newest established epoch, if that is later than the
    /// epoch with which this server entered the election. A leader's vote gets its own epoch only
    /// once that is established ([`Self::set_peer_epoch`]).
    pub(crate) fn announced_leader(&self) -> Option<ServerId> {
        let (own_epoch, _) = self.own_epoch_and_zxid;
        let announcements = self.peers.iter().filter_map(|(&sid, peer)| {
            let notification = &peer.last.as_ref()?.notification;
            (notification.state == ServerState::Leading)
                .then_some((notification.vote.peer_epoch, sid))
        });
        let (epoch, sid) = announcements.max()?;
        (epoch > own_epoch).then_some(sid)
    }

    /// Enters a role without an election, because a reconfiguration has designated `leader`.
    /// Returns this server's role. Apache counterpart: `QuorumPeer.updateVote`.
    pub(crate) fn enter_role_without_election(
        &mut self,
        now: Instant,
        leader: ServerId,
    ) -> ServerState {
        self.now = now;
        self.winning_vote.leader = leader;
        // Earlier notifications describe the previous leadership, and could make the new leader
        // appear lost.
        for peer in self.peers.values_mut() {
            (peer.reach, peer.last) = (Reachability::Unknown, None);
            peer.reconnected_since_decision = false;
        }
        let state = self.state_under(leader);
        self.enter_role(state);
        state
    }

    /// Returns the role that this server has if `leader` leads.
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
