//! Decides from election notifications whether a role that is not yet serving can still succeed.
//!
//! Without these checks, a failed election is noticed only by a timeout: Apache's learners wait for
//! their leader until the connect limit or `initLimit` expires. Apache's counterpart for leaders is
//! `leader.maxTimeToWaitForEpoch` (ZOOKEEPER-3109).

use std::collections::BTreeSet;

use zkd_proto::event::ServerState;
use zkd_proto::ids::{Epoch, ServerId};
use zkd_state::quorum::View;

use super::ballot::{Ballot, beats};
use super::timing::REJOIN_DELAY_MS;
use super::{Election, ElectionPhase, Reachability};

impl Election {
    /// Returns true if a quorum has voted in this round and this server is the best candidate so
    /// far. The other voters are about to elect it, and may connect before it has decided itself.
    #[must_use]
    pub(crate) fn is_about_to_be_elected(&self) -> bool {
        self.phase == ElectionPhase::Looking
            && self.proposal.leader == self.config.my_id
            && self.is_quorum_sufficient()
            && self.config.verifier.is_quorum(|sid| {
                let ballot = self.received.get(sid);
                ballot.is_some_and(|ballot| ballot.state == ServerState::Looking)
            })
    }

    /// Returns true if this server should join the leader in `candidate` because it would complete
    /// that leader's quorum.
    ///
    /// A leader that has lost followers has too few of them left to confirm its leadership. Apache
    /// servers then wait until it steps down, for up to `syncLimit` or `initLimit`.
    ///
    /// A leader with an older history than this server's would reject it. The leader's vote does
    /// not always reveal that, because it combines the zxid at election time with the epoch
    /// established later. Attempts are therefore [`REJOIN_DELAY_MS`] apart.
    pub(super) fn would_complete_leader_quorum(&self, candidate: &Ballot) -> bool {
        let (my_id, theirs) = (self.config.my_id, &candidate.vote);
        let (epoch, last_zxid) = self.own_epoch_and_zxid;
        let leads_same_epoch =
            theirs.peer_epoch == epoch && theirs.zxid.epoch() < theirs.peer_epoch;
        let tried_recently = self
            .joined_to_complete_quorum_at
            .is_some_and(|at| self.now.ms_since(at) < REJOIN_DELAY_MS);
        theirs.leader != my_id
            && !tried_recently
            && (leads_same_epoch || (theirs.peer_epoch, theirs.zxid) >= (epoch, last_zxid))
            && self.config.verifier.is_quorum(|sid| {
                let ballot = self.out_of_election.get(sid);
                sid == my_id || ballot.is_some_and(|told| told.matches(candidate))
            })
    }

    /// Records a new connection to `sid`. Its earlier notifications may come from before a restart,
    /// so they no longer count as received after the decision.
    pub(super) fn on_new_connection(&mut self, sid: ServerId) {
        if let Some(peer) = self.peers.get_mut(&sid) {
            peer.reconnected_since_decision = true;
            if let Some(last) = &mut peer.last {
                last.arrived_after_decision = false;
            }
        }
    }

    /// Returns true if the elected leader is known not to lead. For use by a learner that has not
    /// joined it yet.
    ///
    /// That is the case if the leader is unreachable, or has shown since the decision that it votes
    /// for another server, is in another round, or follows. Starting a new election at once saves
    /// the connect timeout.
    #[must_use]
    pub fn is_elected_leader_gone(&self) -> bool {
        let leader = self.winning_vote.leader;
        let Some(peer) = self.peers.get(&leader) else {
            return false;
        };
        if self.phase != ElectionPhase::Decided || self.state == ServerState::Leading {
            return false;
        }

        let Some(last) = &peer.last else {
            return peer.reach == Reachability::Unreachable;
        };
        let vote = last.notification.vote;
        match last.notification.state {
            ServerState::Looking => {
                // After a power loss the leader may reach the same round again. Only the new
                // connection shows that it has restarted.
                last.arrived_after_decision
                    && (peer.reconnected_since_decision
                        || vote.leader != leader
                        || vote.election_epoch != self.winning_vote.election_epoch)
            }
            ServerState::Leading => false,
            // A notification after the decision counts in any round: the elected server may have
            // joined an older leader and adopted that leader's round.
            _ => {
                last.arrived_after_decision
                    || vote.election_epoch >= self.winning_vote.election_epoch
            }
        }
    }

    /// Returns true if this elected leader should stop waiting for a quorum, because the connected
    /// learners in `joined` and the voters that may still connect are too few.
    ///
    /// A voter is not expected if it is unreachable, follows another leader, or has shown since the
    /// decision that it prefers another candidate or is in a later round. Starting a new election
    /// at once saves the rest of `initLimit` (compare `leader.maxTimeToWaitForEpoch`,
    /// ZOOKEEPER-3109).
    #[must_use]
    pub fn cannot_gather_quorum(&self, joined: &BTreeSet<ServerId>) -> bool {
        if self.phase != ElectionPhase::Decided || self.state != ServerState::Leading {
            return false;
        }
        let verifier = &self.config.verifier;
        let has_joined = |sid| sid == self.config.my_id || joined.contains(&sid);
        !verifier.is_quorum(|sid| has_joined(sid) || self.may_still_join(sid))
    }

    /// Returns true if the `joined` learners and the voters that this server can reach are too few.
    /// Behind a firewall, it does not hear that the others wait for an election.
    pub(crate) fn reaches_no_quorum(&self, joined: &BTreeSet<ServerId>) -> bool {
        !self.config.verifier.is_quorum(|sid| {
            let peer = self.peers.get(&sid);
            joined.contains(&sid) || peer.is_none_or(|it| it.reach == Reachability::Reachable)
        })
    }

    /// Returns true if the voter will not connect to this leader, but would take part in another
    /// election. It has voted for another candidate or round since the decision, has a member list
    /// without this server, or is itself a leader that this server could join.
    pub(crate) fn is_waiting_elsewhere(&self, sid: ServerId) -> bool {
        let Some(last) = self.last_of(sid) else {
            return false;
        };
        let vote = last.notification.vote;
        let mine = self.winning_vote;
        let has_moved_on = last.is_looking()
            && last.arrived_after_decision
            && (vote.leader, vote.election_epoch) != (mine.leader, mine.election_epoch);

        // Such a voter only replies to this server, so its last state may be outdated.
        let list = last.notification.config.as_deref();
        let list = list.and_then(|text| View::parse(text).ok());
        let lacks_this_server = list.is_some_and(|list| {
            list.is_participant(sid) && !list.is_participant(self.config.my_id)
        });

        last.notification.state == ServerState::Leading
            || (has_moved_on || lacks_this_server) && !vote.is_abstention()
    }

    /// Returns true if the voter has sent a notification since the last election started.
    pub(crate) fn has_notification_from(&self, sid: ServerId) -> bool {
        self.last_of(sid).is_some()
    }

    /// Returns the voters that are beyond `epoch`: those that `has_accepted_later` selects, and
    /// those whose `currentEpoch` is later according to a LOOKING vote. Voters that abstain are left
    /// out, because they can neither win an election nor help in one.
    pub(crate) fn voters_beyond_epoch(
        &self,
        epoch: Epoch,
        has_accepted_later: impl Fn(ServerId) -> bool,
    ) -> BTreeSet<ServerId> {
        let mut voters = BTreeSet::new();
        for &sid in self.peers.keys() {
            match self.looking_vote_of(sid) {
                Some(vote) if vote.is_abstention() => continue,
                // The epoch in a vote is its candidate's, who need not be the sender.
                Some(vote) if vote.peer_epoch > epoch => {
                    voters.insert(if vote.is_standing_back() {
                        sid
                    } else {
                        vote.leader
                    });
                }
                _ => {}
            }
            voters.extend(has_accepted_later(sid).then_some(sid));
        }
        voters
    }

    /// Returns true unless the voter is unreachable, or its last notification rules out that it
    /// will follow this leader.
    fn may_still_join(&self, sid: ServerId) -> bool {
        let Some(last) = self.last_of(sid) else {
            return self
                .peers
                .get(&sid)
                .is_some_and(|it| it.reach != Reachability::Unreachable);
        };
        let vote = last.notification.vote;
        let mine = self.winning_vote;
        if !last.is_looking() {
            vote.leader == mine.leader || vote.election_epoch < mine.election_epoch
        } else if last.arrived_after_decision {
            vote.election_epoch < mine.election_epoch
                || (vote.election_epoch == mine.election_epoch
                    && !beats(&self.config.verifier, &vote, &mine))
        } else {
            true
        }
    }
}
