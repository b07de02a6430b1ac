//! Admission of learners whose configuration version, epoch or history is ahead of the leader's.
//!
//! Invariant: an established leader that can still have a quorum never steps down here, because the
//! conflicting voter could win the election and overwrite the quorum's data. The leader reports a
//! [`Conflict`], and the peer decides whether an election is safe. Apache counterpart: the checks
//! in `LearnerHandler.run`.

use zkd_proto::ids::{Epoch, LinkId, ServerId, Zxid};

use super::leader::{Leader, LeaderPhase};
use super::learner_handler::LinkPhase;
use super::quorum_check::SyncWaiter;

/// A voter that cannot follow the leader without losing a promise or txns.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Conflict {
    /// The voter has accepted a later epoch than the leader's.
    LaterEpoch(ServerId, Epoch),
    /// The voter's last zxid is beyond the leader's last proposal.
    LaterZxid(ServerId, Zxid),
}

impl Leader {
    /// Admits learners up to this configuration version, which is known to name the leader's own
    /// static list. Such learners exist while a rolling restart turns `reconfigEnabled` on or off.
    pub(crate) fn admit_learners_up_to_version(&mut self, version: i64) {
        self.static_list_peer_version = version;
    }

    /// Makes the proposed epoch exceed `accepted`, unless the epoch is already chosen.
    pub(crate) fn propose_epoch_above(&mut self, accepted: Epoch) {
        if self.phase == LeaderPhase::AwaitingInfo {
            self.discovery.raise_epoch_above(accepted);
        }
    }

    /// Returns true if `sid` is this leader or has its history. Until the leader is established, a
    /// learner that can accept the epoch counts too, because it is about to receive that history.
    pub(crate) fn has_or_adopts_history(&self, sid: ServerId) -> bool {
        let mut links = self.links.values().filter(|link| link.sid == sid);
        sid == self.config.my_id
            || links.any(|link| {
                link.phase >= LinkPhase::Synced || !self.is_established() && !link.has_later_epoch
            })
    }

    /// Returns true if `sid` had this leader's history, and no quorum has confirmed this leader
    /// since `sid` disconnected. A voter that was away for longer may return with any data.
    pub(crate) fn is_recent_follower(&self, sid: ServerId) -> bool {
        self.has_or_adopts_history(sid) || self.departed_followers.contains_key(&sid)
    }

    /// Returns true if `sid` is connected and has accepted a later epoch than this leader's.
    pub(crate) fn has_later_epoch(&self, sid: ServerId) -> bool {
        let mut links = self.links.values();
        links.any(|link| link.sid == sid && link.has_later_epoch)
    }

    /// Returns the conflicts found since the last call. Call it before [`Self::ready`], so that
    /// [`Self::resign`] can still withdraw the packets for those voters.
    pub(crate) fn take_conflicts(&mut self) -> Vec<Conflict> {
        std::mem::take(&mut self.conflicts)
    }

    /// Handles a voter that has accepted a later epoch and will therefore reject this leader.
    pub(super) fn on_voter_with_later_epoch(
        &mut self,
        link: LinkId,
        sid: ServerId,
        accepted: Epoch,
    ) {
        if let Some(link) = self.links.get_mut(&link) {
            link.has_later_epoch = true;
        }
        self.conflicts.push(Conflict::LaterEpoch(sid, accepted));
        // If the remaining voters are no quorum, this leader was replaced without noticing.
        if !self.is_established() || !self.rule.is_quorum(|sid| !self.has_later_epoch(sid)) {
            let epoch = self.epoch();
            self.end_role(format!(
                "server {sid} has accepted epoch {accepted}, which is later than {epoch}"
            ));
            return;
        }
        // LEADERINFO follows when this `sync` completes. It then proves to the voter that a quorum
        // is still in the older epoch, which a deposed leader could not show.
        self.queue_sync_waiter(SyncWaiter::LateVoter(link));
    }

    /// Reports a voter whose last zxid is beyond this leader's last proposal. That cannot happen
    /// unless servers were restored or wiped.
    pub(super) fn report_if_voter_zxid_ahead(&mut self, sid: ServerId, last_zxid: Zxid) {
        if self.is_established() && self.rule.is_voter(sid) && last_zxid > self.last_proposed() {
            self.conflicts.push(Conflict::LaterZxid(sid, last_zxid));
        }
    }

    /// Returns true if a learner with this version may count votes by a newer rule than the leader.
    pub(super) fn is_newer_version(&self, version: i64) -> bool {
        version > self.config.view.version() && version > self.static_list_peer_version
    }
}
