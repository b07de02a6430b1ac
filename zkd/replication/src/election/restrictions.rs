//! Conditions under which a server does not join an established leader, or elect one.

use std::collections::BTreeSet;

use zkd_proto::event::ServerState;
use zkd_proto::ids::ServerId;
use zkd_proto::time::Instant;

use super::notification::VoteKind;
use super::timing::AVOID_LEADER_MS;
use super::{Election, Notification, Vote};

/// The conditions that currently keep this server from joining or electing a leader.
#[derive(Debug, Default)]
pub(super) struct Restrictions {
    /// Whether the server joins no established leader until an election has its vote.
    pub(super) refuses_established_leader: bool,
    /// See [`Election::set_excluded`].
    is_excluded_from_election: bool,
    /// See [`Election::avoid_leader`].
    pub(super) avoided_leader: Option<ServerId>,
    avoided_until: Instant,
    /// See [`Election::set_wait_for_data`].
    pub(super) wait_for_data_ms: Option<u64>,
    /// The other voters that are known to have txns, even if they are unreachable now.
    voters_with_data: BTreeSet<ServerId>,
}

impl Election {
    /// Joins no established leader until an election is decided with this server's vote, because
    /// this server has a history that the others lack.
    #[cfg(test)]
    pub(super) fn refuse_established_leader(&mut self) {
        self.restrictions.refuses_established_leader = true;
    }

    pub(super) fn is_excluded(&self) -> bool {
        self.restrictions.is_excluded_from_election
    }

    /// Returns the member list for notifications. An excluded server sends its list with version 0,
    /// because the list belongs to a history that the others must not adopt.
    pub(super) fn advertised_config(&self) -> std::sync::Arc<str> {
        let text = &self.config.config_text;
        match text.rsplit_once("version=").filter(|_| self.is_excluded()) {
            Some((members, _)) => format!("{members}version=0").into(),
            None => text.clone(),
        }
    }

    /// Elects no leader and joins none while `is_excluded` is true.
    pub(crate) fn set_excluded(&mut self, is_excluded: bool) {
        self.restrictions.is_excluded_from_election = is_excluded;
    }

    /// Neither waits for the current leader nor joins it at the start of the next election.
    pub(crate) fn avoid_leader(&mut self, now: Instant) {
        self.restrictions.avoided_leader = Some(self.winning_vote.leader);
        self.restrictions.avoided_until = now + AVOID_LEADER_MS;
    }

    pub(super) fn is_avoided(&self, sid: ServerId) -> bool {
        self.restrictions.avoided_leader == Some(sid) && self.now < self.restrictions.avoided_until
    }

    /// Sets how long a quorum whose candidate has no data waits for voters that have not replied, in
    /// ms. With `None`, it waits as long as any other quorum.
    pub(crate) fn set_wait_for_data(&mut self, wait_ms: Option<u64>) {
        self.restrictions.wait_for_data_ms = wait_ms;
    }

    /// Records which voters have data, according to a notification. A candidate with a positive
    /// zxid has data; a LOOKING voter that votes for zxid 0 has none.
    pub(super) fn track_voters_with_data(&mut self, from: ServerId, notification: &Notification) {
        let (vote, voters) = (notification.vote, &mut self.restrictions.voters_with_data);
        if vote.has_candidate_with_data() && self.peers.contains_key(&vote.leader) {
            voters.insert(vote.leader);
        } else if vote.has_candidate_without_data() && notification.state == ServerState::Looking {
            voters.remove(&from);
        }
    }

    /// Returns a voter with data if the current proposal would start an empty history without it.
    /// The election waits for that voter, because an empty leader would make it discard its data.
    pub(super) fn missing_voter_with_data(&self) -> Option<ServerId> {
        let is_empty = self.proposal.kind() == VoteKind::Empty;
        let mut voters = self.restrictions.voters_with_data.iter().copied();
        voters.find(|sid| is_empty && self.peers.contains_key(sid))
    }

    /// Returns true if no restriction keeps this server from joining the established `leader`.
    pub(super) fn may_join(&self, leader: ServerId) -> bool {
        let restrictions = &self.restrictions;
        !restrictions.refuses_established_leader
            && !restrictions.is_excluded_from_election
            && !self.is_avoided(leader)
    }

    /// Returns the vote of `sid` if it was LOOKING in its last notification. Unless the server
    /// abstains, the history in that vote is at least as new as its own.
    pub(crate) fn looking_vote_of(&self, sid: ServerId) -> Option<Vote> {
        let last = self.last_of(sid)?;
        last.is_looking().then_some(last.notification.vote)
    }

    /// Returns true if every connected voter is LOOKING without any txn, and those voters form a
    /// quorum with this server.
    pub(crate) fn has_quorum_of_empty_peers(&self) -> bool {
        let is_empty = |sid| {
            self.looking_vote_of(sid)
                .is_some_and(|it| it.has_candidate_without_data())
        };
        let mut connected = self.peers.iter().filter(|(_, peer)| peer.last.is_some());
        let verifier = &self.config.verifier;
        connected.all(|(&sid, _)| is_empty(sid))
            && verifier.is_quorum(|sid| sid == self.config.my_id || is_empty(sid))
    }
}
