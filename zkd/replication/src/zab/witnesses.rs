//! The leader's rules for voters that may have forgotten their writes and promises.
//!
//! Invariants:
//! - The epoch is proposed, and discovery ends, only if the quorum has enough witnesses
//!   ([`zkd_state::quorum::CoverageRule`]).
//! - A blank voter that connects after LEADERINFO was sent waits until a quorum has confirmed the
//!   established leader. It may have forgotten that it accepted a later epoch, and would otherwise
//!   revive a deposed leader.

use zkd_proto::ids::{Epoch, LinkId, ServerId, Zxid};
use zkd_proto::time::Instant;
use zkd_state::quorum::{Coverage, MissingWitnesses, Responses};

use super::leader::{Leader, LeaderPhase};
use super::learner::LearnerKind::Participant;
use super::learner_handler::{LearnerLink, LinkPhase};
use super::quorum_check::SyncWaiter;

impl Leader {
    /// Returns the voters that discovery waits for, although it has a quorum.
    pub(crate) fn missing_witnesses(&self) -> Option<MissingWitnesses> {
        let has_quorum = match self.phase {
            LeaderPhase::AwaitingInfo => self.rule.is_quorum(|sid| self.is_present(sid)),
            LeaderPhase::AwaitingAckEpoch => {
                self.discovery.has_quorum(&self.rule, self.config.my_id)
            }
            LeaderPhase::Synchronizing | LeaderPhase::Broadcast => false,
        };
        has_quorum.then(|| self.coverage().into_missing())?
    }

    /// Checks the voters that have sent FOLLOWERINFO or, once the epoch is proposed, an ACKEPOCH
    /// that counts or abstains.
    pub(super) fn coverage(&self) -> Coverage {
        let has_responded = |link: &LearnerLink| {
            let abstains = link.phase == LinkPhase::AwaitingSync && link.last_zxid == Zxid::NONE;
            self.phase == LeaderPhase::AwaitingInfo || self.discovery.has_ack(link.sid) || abstains
        };
        let flags_of = |sid| {
            let mut links = self.links.values().filter(|link| link.kind == Participant);
            let link = links.find(|link| link.sid == sid && has_responded(link))?;
            Some(link.flags)
        };

        self.config.coverage_rule.check(&Responses {
            my_id: self.config.my_id,
            configured: self.config.view.verifier(),
            pending: self.config.next_view.as_ref().map(|view| view.verifier()),
            flags_of: &flags_of,
        })
    }

    /// Returns true, and withholds LEADERINFO, if the voter on the link `id` is blank and late. A
    /// voter that still has this leader's epoch as its `accepted` one has forgotten nothing since.
    pub(super) fn hold_if_blank_and_late(&mut self, id: LinkId, accepted: Epoch) -> bool {
        let is_epoch_accepted = accepted == self.epoch();
        let Some(link) = self.links.get_mut(&id) else {
            return false;
        };
        let is_returning = is_epoch_accepted && self.voters_sent_epoch.contains(&link.sid);
        if !link.flags.is_blank || !self.is_epoch_stored || is_returning {
            return false;
        }

        link.is_held = true;
        link.assumed_alive_until = Instant::default();
        if self.is_established() {
            self.queue_sync_waiter(SyncWaiter::LateVoter(id));
        }
        true
    }

    /// Starts the quorum checks for the voters that have waited for this leader to be established.
    pub(super) fn check_quorum_for_held_voters(&mut self) {
        for id in self.link_ids(|link| link.is_held) {
            self.queue_sync_waiter(SyncWaiter::LateVoter(id));
        }
    }

    /// Returns true if `sid` is connected, and waits until this leader is established.
    pub(crate) fn is_held(&self, sid: ServerId) -> bool {
        let mut links = self.links.values();
        links.any(|link| link.sid == sid && link.is_held)
    }
}
