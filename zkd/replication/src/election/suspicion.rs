//! Decides whether a quorum wants to replace a silent leader, before any server leaves it.
//!
//! A learner that suspects its leader keeps following, and marks its notifications to the other
//! voters. A server that cannot win an election therefore never starts one (compare Raft's
//! PreVote). The mark is a bit in the format version, which other implementations ignore.
//!
//! After an outage of the whole network, each TCP connection resumes at its own time. Two followers
//! can then exchange suspicions before a healthy leader's packets arrive. A suspicion therefore
//! counts only if the leader has stayed silent while its sender could be reached.

use std::collections::{BTreeMap, BTreeSet};

use zkd_proto::event::ServerState;
use zkd_proto::ids::ServerId;
use zkd_proto::time::Instant;
use zkd_state::quorum::QuorumVerifier;

use super::timing::SUSPICION_VALID_MS;
use super::{Election, Notification};

/// Bit of [`Notification::version`] that marks a suspicion.
const SUSPICION_BIT: i32 = 1 << 16;

/// The time for which a learner has had no evidence that its leader reaches a quorum.
#[derive(Debug, Default)]
pub(crate) struct LeaderSilence {
    /// Counted in intervals, so that a pause of this process or of the whole host does not count.
    pub(crate) duration_ms: u64,
    /// The duration at which the learner suspects the leader.
    pub(crate) limit_ms: u64,
    /// The duration at which each voter's first notification arrived.
    first_contact_ms: BTreeMap<ServerId, u64>,
    is_announced: bool,
    /// The voters that were not beyond the leader's epoch when it last responded.
    recent_voters: BTreeSet<ServerId>,
    /// True if the leader has since said that it no longer leads. The election itself forgets a
    /// notification with its connection.
    pub(crate) has_leader_left: bool,
}

impl LeaderSilence {
    /// Records that the leader reached a quorum `age_ms` ago. The silence starts at that time.
    #[inline]
    pub(crate) fn shorten_to(&mut self, age_ms: u64) {
        let excess_ms = self.duration_ms.saturating_sub(age_ms);
        if excess_ms > 0 {
            self.duration_ms = age_ms;
            self.is_announced &= self.is_notable();
            self.first_contact_ms.retain(|_, ms| {
                *ms = ms.saturating_sub(excess_ms);
                *ms > 0
            });
        }
    }

    /// Records a notification of the voter `from`.
    pub(crate) fn record_contact(&mut self, from: ServerId) {
        self.first_contact_ms
            .entry(from)
            .or_insert(self.duration_ms);
    }

    fn is_notable(&self) -> bool {
        self.duration_ms >= self.limit_ms / 3
    }

    fn is_suspicious(&self) -> bool {
        self.duration_ms >= self.limit_ms
    }

    /// Returns true if the leader's packets have had time to arrive since those of `sid` did. TCP
    /// doubles its retransmission interval, so it resumes within the length of an outage.
    fn outlasts_outage_of(&self, sid: ServerId) -> bool {
        let outage_ms = self.first_contact_ms.get(&sid);
        outage_ms.is_some_and(|&ms| self.duration_ms >= ms + ms.min(self.limit_ms))
    }
}

impl Notification {
    pub(crate) fn is_suspicion(&self) -> bool {
        self.version & SUSPICION_BIT != 0
    }
}

impl Election {
    /// Records which voters can reach a later epoch only through Zab, and so with the history of the
    /// leader that has just responded.
    pub(crate) fn record_recent_voters(&self, silence: &mut LeaderSilence) {
        silence.has_leader_left = false;
        for &sid in self.peers.keys() {
            let vote = self.last_of(sid).map(|last| last.notification.vote);
            let epoch = self.winning_vote.peer_epoch;
            match vote.is_some_and(|it| !it.is_abstention() && it.peer_epoch <= epoch) {
                true => silence.recent_voters.insert(sid),
                false => silence.recent_voters.remove(&sid),
            };
        }
    }

    /// Returns true if a voter that may have missed a restore would win an election, and the leader
    /// may merely be paused. Apache ZooKeeper starts no election during such a pause either.
    fn is_early_election_unsafe(&self, silence: &LeaderSilence) -> bool {
        let (leader, epoch) = (self.winning_vote.leader, self.winning_vote.peer_epoch);
        let ahead = self.voters_beyond_epoch(epoch, |_| false);
        let is_known = |sid: &ServerId| *sid == leader || silence.recent_voters.contains(sid);
        !silence.has_leader_left && !ahead.iter().all(is_known)
    }

    /// Sends the notifications that `silence` calls for. A single unmarked one precedes the
    /// suspicions, and shows the other voters that the network works.
    pub(crate) fn announce_silence(&mut self, silence: &mut LeaderSilence) {
        if silence.is_suspicious() {
            self.announce_suspicion();
        } else if silence.is_notable() && !silence.is_announced {
            silence.is_announced = true;
            let notification = self.notification(self.winning_vote);
            for &sid in self
                .peers
                .keys()
                .filter(|&&sid| sid != notification.vote.leader)
            {
                self.outbox.insert(sid, notification.clone());
            }
        }
    }

    /// Notifies the other voters that this server suspects its leader. Those that neither are nor
    /// follow that leader reply.
    pub(super) fn announce_suspicion(&mut self) {
        let mut notification = self.notification(self.winning_vote);
        notification.version |= SUSPICION_BIT;
        for &sid in self.peers.keys() {
            self.outbox.insert(sid, notification.clone());
        }
    }

    /// Returns true if this server suspects its leader, and forms a quorum with the voters that do
    /// so too or have left it. A leader that has restarted is one of them, even if it has since been
    /// elected again on an old vote, and so sends no further notifications.
    pub(crate) fn is_leader_opposed(
        &self,
        now: Instant,
        rule: &QuorumVerifier,
        silence: &LeaderSilence,
    ) -> bool {
        let leader = self.winning_vote.leader;
        let has_restarted = silence.outlasts_outage_of(leader)
            && self
                .last_of(leader)
                .is_some_and(|last| last.is_looking() && !last.notification.vote.is_abstention());

        silence.is_suspicious()
            && !self.is_early_election_unsafe(silence)
            && rule.is_quorum(|sid| {
                let fresh = self
                    .last_of(sid)
                    .filter(|last| now - last.received_at <= SUSPICION_VALID_MS);
                let opposes = fresh.is_some_and(|last| {
                    let Notification { state, vote, .. } = last.notification;
                    match state {
                        ServerState::Looking => !vote.is_abstention(),
                        _ if vote.leader != leader => true,
                        _ => last.notification.is_suspicion() && silence.outlasts_outage_of(sid),
                    }
                });
                sid == self.config.my_id || opposes || sid == leader && has_restarted
            })
    }
}
