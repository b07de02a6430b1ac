//! Decides whether a quorum wants to replace a silent leader, before any server leaves it.
//!
//! A learner that suspects its leader keeps following, and marks its notifications to the other
//! voters. A server that cannot win an election therefore never starts one (compare Raft's
//! PreVote). The mark is a bit in the format version, which other implementations ignore.

use super::{Election, Notification};
use crate::event::ServerState;
use crate::ids::{ServerId, Zxid};
use crate::quorum::QuorumVerifier;
use crate::time::Instant;

/// Bit of [`Notification::version`] that marks a suspicion.
const SUSPICION_BIT: i32 = 1 << 16;
/// Time in ms for which a notification counts against the leader. The sender repeats it sooner.
const SUSPICION_VALID_MS: u64 = 300;
/// Time in ms for which a server that avoids a leader neither waits for it nor joins it.
const AVOID_LEADER_MS: u64 = 400;

impl Notification {
    pub(super) fn is_suspicion(&self) -> bool {
        self.version & SUSPICION_BIT != 0
    }
}

impl Election {
    /// Notifies the other voters that this server suspects its leader. Those that neither are nor
    /// follow that leader reply.
    pub(crate) fn announce_suspicion(&mut self) {
        let mut notification = self.notification(self.winning_vote);
        notification.version |= SUSPICION_BIT;
        for &sid in self.peers.keys() {
            self.outbox.insert(sid, notification.clone());
        }
    }

    /// Returns true if a quorum could elect another leader: this server, and the voters that
    /// suspect its leader or have left it. A leader that has restarted is one of them.
    pub(crate) fn is_leader_opposed(&self, now: Instant, rule: &QuorumVerifier) -> bool {
        let leader = self.winning_vote.leader;
        rule.is_quorum(|sid| {
            let fresh = self
                .last_of(sid)
                .filter(|it| now - it.received_at <= SUSPICION_VALID_MS);
            let opposes = fresh.is_some_and(|last| {
                let Notification { state, vote, .. } = last.notification;
                match state {
                    ServerState::Looking => vote.zxid != Zxid::NONE || vote.is_standing_back(),
                    _ => vote.leader != leader || last.notification.is_suspicion(),
                }
            });
            sid == self.config.my_id || opposes
        })
    }

    /// Leaves the current leader out of the start of the next election.
    pub(crate) fn avoid_leader(&mut self, now: Instant) {
        self.avoided = (self.winning_vote.leader, now + AVOID_LEADER_MS);
    }

    pub(super) fn is_avoided(&self, sid: ServerId) -> bool {
        self.avoided.0 == sid && self.now < self.avoided.1
    }
}
