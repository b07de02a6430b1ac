//! Ends an election: decides when the quorum's vote is final, and announces the result.

use zkd_proto::event::{PeerEvent, ServerState};
use zkd_proto::ids::ServerId;
use zkd_proto::time::Instant;

use super::ballot::Ballot;
use super::{
    Election, ElectionPhase, ElectionTimer, LastNotification, Reachability, Vote, VoterState,
};

impl Election {
    /// Decides, or starts the wait for better votes, if the proposal has a quorum in this round.
    ///
    /// The wait gives a slower voter with a newer history the chance to win. Repeated votes do not
    /// restart it, so they cannot postpone the decision forever.
    pub(super) fn try_decide(&mut self, now: Instant) {
        if self.phase != ElectionPhase::Looking {
            return;
        }
        if self.proposal.is_standing_back() && !self.may_stand_back() {
            self.stop_standing_back();
        }
        let candidate = Ballot::looking(self.proposal);
        if !self.received.has_quorum(&self.config.verifier, &candidate)
            || !self.is_quorum_sufficient()
        {
            self.timers.stop(ElectionTimer::Finalize);
        } else if self.can_finalize_early() {
            self.decide(self.proposal, true);
        } else if self.timers.deadline(ElectionTimer::Finalize).is_none() {
            let wait_ms = match self.restrictions.wait_for_data_ms {
                Some(ms) if !self.proposal.has_candidate_with_data() => ms,
                _ => self.config.finalize_wait_ms,
            };
            self.timers.set(ElectionTimer::Finalize, now + wait_ms);
        }
    }

    /// Returns true if no better vote can arrive: every voter agrees or need not be waited for.
    ///
    /// The candidate itself must be seen to agree. If its vote was only relayed, it may be dead or
    /// unreachable, and the full wait applies. That keeps elections that cannot succeed from
    /// repeating at network speed.
    pub(super) fn can_finalize_early(&self) -> bool {
        let winner = self.proposal.leader;
        let winner_agrees = winner == self.config.my_id
            || self
                .last_of(winner)
                .is_some_and(|last| match last.notification.state {
                    ServerState::Looking => last.notification.vote == self.proposal,
                    ServerState::Leading => true,
                    _ => false,
                });
        let mut peers = self.peers.iter();
        winner_agrees && peers.all(|(&sid, peer)| !self.must_wait_for_voter(sid, peer))
    }

    /// Returns true if the voter `sid` may still cast a better vote or join this round. A voter
    /// that is unreachable, has no weight or abstains is not waited for.
    fn must_wait_for_voter(&self, sid: ServerId, peer: &VoterState) -> bool {
        let is_absent = peer.reach == Reachability::Unreachable || self.is_avoided(sid);
        if is_absent || self.config.verifier.weight(sid) == 0 {
            return false;
        }
        let Some(last) = &peer.last else {
            return true;
        };
        let vote = last.notification.vote;
        match last.notification.state {
            ServerState::Looking => vote != self.proposal && vote.has_candidate(),
            // A voter stays in its role while its leader is alive. Otherwise it is about to enter
            // LOOKING, and deciding now would leave it out.
            ServerState::Following | ServerState::Leading => {
                vote.leader != self.proposal.leader && !self.may_be_leading(vote.leader)
            }
            ServerState::Observing | ServerState::Standalone => false,
        }
    }

    /// Returns true if `sid` is reachable and not known to be LOOKING.
    fn may_be_leading(&self, sid: ServerId) -> bool {
        self.peers.get(&sid).is_some_and(|peer| {
            peer.reach == Reachability::Reachable
                && !self.is_avoided(sid)
                && !peer.last.as_ref().is_some_and(LastNotification::is_looking)
        })
    }

    /// Ends the election with `vote` as the winner. `early` is true if the wait for better votes
    /// was skipped or cut short.
    pub(super) fn decide(&mut self, vote: Vote, early: bool) {
        assert_eq!(self.phase, ElectionPhase::Looking, "one decision a round");
        self.phase = ElectionPhase::Decided;
        self.restrictions.refuses_established_leader = false;
        self.restrictions.avoided_leader = None;
        self.winning_vote = vote;
        self.state = self.state_under(vote.leader);
        self.timers.clear();
        self.received.clear();
        self.out_of_election.clear();
        // Queued votes are kept: other servers may need them to reach the same decision.
        self.announce_decision();
        self.ready.decided = Some((self.state, vote));
        self.ready.events.push(PeerEvent::Elected {
            round: self.round,
            leader: vote.leader.0,
            votes: self.received_count,
            early,
        });
    }

    /// Sends the decision to the servers that would otherwise keep waiting.
    ///
    /// The leader notifies every voter that was last seen LOOKING. The other servers notify the
    /// LOOKING voters whose vote differs from the result. Non-voters that sent a notification
    /// during the election receive the result too.
    fn announce_decision(&mut self) {
        let leads = self.state == ServerState::Leading;
        let mut recipients: Vec<ServerId> = Vec::new();
        for (&sid, peer) in &mut self.peers {
            peer.reconnected_since_decision = false;
            if let Some(last) = &mut peer.last {
                last.arrived_after_decision = false;
                if last.is_looking() && (leads || last.notification.vote != self.winning_vote) {
                    recipients.push(sid);
                }
            }
        }
        recipients.extend(std::mem::take(&mut self.last_replies_to_non_voters).into_keys());
        for sid in recipients {
            self.notify(sid);
        }
    }
}
