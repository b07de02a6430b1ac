//! Lets a server that cannot lead, or does not want to, stand back in an election.
//!
//! Such a server opens the round with a vote for no server, which Apache ZooKeeper ignores. It then
//! supports any candidate that has its history. If it is ahead of them all, the others elect one of
//! themselves; Zab's discovery ensures that they have every committed transaction. The server
//! becomes a candidate again if the others have not decided in time. It does not try to predict
//! that, because a server with a network fault cannot see which of the others are connected.

use zkd_proto::event::ServerState;
use zkd_proto::ids::ServerId;

use super::notification::VoteKind;
use super::timing::{FAILED_ATTEMPT_MS, STAND_BACK_MS};
use super::{Election, ElectionTimer, LastNotification, Notification, Reachability, Vote};

/// Bit of [`Notification::version`]: the sender stands back, but not because of its disk.
pub(super) const FAST_DISK_BIT: i32 = 1 << 17;

impl Election {
    /// Makes this server stand back for the first `duration_ms` of the next election.
    pub(crate) fn stand_back(&mut self, duration_ms: u64) {
        self.next_stand_back_ms = Some(duration_ms);
    }

    /// Returns false if a voter is known to be empty while this server has data. That voter may have
    /// lost writes, so a quorum with it cannot replace this server.
    pub(crate) fn may_stand_back(&self) -> bool {
        self.initial.has_candidate_without_data()
            || !self
                .peers
                .values()
                .any(|peer| peer.fitness == Some(VoteKind::Empty))
    }

    /// Returns true if the other voters whose disks are not known to be slow form a quorum.
    pub(crate) fn has_quorum_of_faster_disks(&self) -> bool {
        self.config.verifier.is_quorum(|sid| {
            let peer = self.peers.get(&sid).filter(|_| !self.is_avoided(sid));
            peer.is_some_and(|it| {
                it.reach != Reachability::Unreachable
                    && it.fitness != Some(VoteKind::Abstaining)
                    && (it.fitness != Some(VoteKind::StandingBack) || it.has_fast_disk)
            })
        })
    }

    /// Forgets that voters were empty, abstained or stood back, if they have stored a leader's
    /// history by now. That shows that they have data and a working disk. Until then, a vote to
    /// stand back must stay, or servers with equally slow disks would resign in turn.
    pub(crate) fn forget_unfit_voters(&mut self, has_history: impl Fn(ServerId) -> bool) {
        for (_, peer) in self.peers.iter_mut().filter(|(sid, _)| has_history(**sid)) {
            peer.fitness = None;
        }
    }

    /// Records what a notification shows about its sender's fitness. A vote for another candidate
    /// shows nothing, unless that candidate is empty. One for this server may be as old as the ensemble.
    pub(super) fn track_fitness(&mut self, from: ServerId, notification: &Notification) {
        let vote = notification.vote;
        if let Some(peer) = self.peers.get_mut(&from)
            && notification.state == ServerState::Looking
            && vote.leader != self.config.my_id
            && (vote.leader == from || !vote.has_candidate_with_data())
        {
            peer.fitness = Some(vote.kind());
            peer.has_fast_disk = notification.version & FAST_DISK_BIT != 0;
        }
    }

    /// Stands back in the round of `vote` if its sender has given up on this server, which it
    /// supported `before`. Behind a firewall, a server can win without ever hearing that it has.
    pub(super) fn stand_back_if_abandoned(&mut self, before: &LastNotification, vote: Vote) {
        let supported_since = match before.is_looking() {
            true => before.received_at,
            false => self.looking_since,
        };
        let is_after_dial = self.now - supported_since >= FAILED_ATTEMPT_MS;
        let was_candidate = before.notification.vote.leader == self.config.my_id;
        let may_vote = self.initial.has_candidate();
        if is_after_dial && was_candidate && vote.election_epoch > self.round && may_vote {
            self.timers
                .set(ElectionTimer::StandBack, self.now + STAND_BACK_MS);
        }
    }

    /// Returns the vote with which this server opens a round.
    pub(super) fn opening_vote(&self) -> Vote {
        match self.timers.deadline(ElectionTimer::StandBack) {
            Some(_) => self.initial.standing_back(),
            None => self.initial,
        }
    }

    pub(super) fn stop_standing_back(&mut self) {
        self.timers.stop(ElectionTimer::StandBack);
        if self.proposal.is_standing_back() {
            self.adopt_and_broadcast_vote(self.initial);
        }
    }
}
