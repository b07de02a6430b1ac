//! Planned transitions of a leader: reconfiguration, leader transfer and zxid rollover.
//!
//! Invariants:
//! - From the proposal of a reconfiguration to its commit, a quorum must be a quorum of both
//!   configurations, also for a leader that inherits the change. Otherwise the old and the new
//!   configuration could each elect a leader and commit different transactions.
//! - Nothing else is proposed during that time. Apache's leader keeps proposing, so a joining
//!   server can get ahead of every electable server, and a removed leader leaves requests without a
//!   response.
//!
//! Apache counterparts: `Leader.tryToCommit`, `getDesignatedLeader`, `startZkServer`.

use zkd_proto::ids::{Epoch, ServerId, Zxid};
use zkd_proto::planted::{self, Planted};
use zkd_proto::time::Instant;
use zkd_state::quorum::{QuorumVerifier, View};

use self::StepDownReason::{Deposed, HandOver, UsedUp};
use super::Proposal;
use super::leader::{Leader, LeaderPhase, LeaderTimer};
use super::learner::LearnerKind;
use super::learner_handler::{LearnerLink, LinkPhase};

/// Time in ms that a leader replaced by a reconfiguration stays connected, so that its learners can
/// receive the commit.
const DEPOSED_GRACE_MS: u64 = 100;
/// Maximum time in ms that a leader transfer waits for outstanding proposals, or for its target.
pub(crate) const TRANSFER_TIMEOUT_MS: u64 = 500;

/// Reason for a leader's planned step-down.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum StepDownReason {
    /// The epoch's zxid counter is exhausted.
    UsedUp,
    /// The operator requested a leader transfer. Holds the successor: the most up-to-date follower.
    HandOver(ServerId),
    /// The new configuration requires another leader. Holds the successor that was announced to the
    /// learners, if any.
    Deposed(Option<ServerId>),
}

impl Leader {
    /// Returns the reason if a planned step-down is in progress. Nothing more may be proposed then.
    #[must_use]
    pub fn step_down_reason(&self) -> Option<StepDownReason> {
        self.planned_step_down
    }

    /// Starts a step-down because [`Self::next_zxid`] has no zxid left. The leader first commits
    /// its outstanding proposals; the next epoch then restarts the counter (ZOOKEEPER-1277).
    pub(crate) fn on_zxids_exhausted(&mut self) {
        if self.phase == LeaderPhase::Broadcast
            && !self.is_over()
            && !planted::is(Planted::EpochUsedUp)
        {
            self.planned_step_down.get_or_insert(UsedUp);
            self.step_down_if_drained();
        }
    }

    /// Starts a leader transfer, which ends the leadership once all proposals are committed, or
    /// after a short timeout. Returns false if no follower could take over.
    pub(crate) fn start_transfer(&mut self, now: Instant) -> bool {
        self.now = now;
        if self.planned_step_down.is_none()
            && let Some(successor) = self.best_successor(|_| true)
        {
            self.planned_step_down = Some(HandOver(successor));
            self.timers
                .set(LeaderTimer::StepDown, now + TRANSFER_TIMEOUT_MS);
            self.step_down_if_drained();
        }
        self.planned_step_down.is_some()
    }

    /// Ends the leadership in favor of `successor`, without waiting for outstanding proposals.
    pub(crate) fn step_down_for(&mut self, now: Instant, successor: ServerId) {
        self.planned_step_down = Some(HandOver(successor));
        // Ending now would drop the commits that the driver has not collected yet.
        self.timers.set(LeaderTimer::StepDown, now + 1);
    }

    /// Returns true if `sid` is a follower that has been sent UPTODATE.
    pub(crate) fn is_serving_follower(&self, sid: ServerId) -> bool {
        self.serving_followers().any(|link| link.sid == sid)
    }

    /// Returns true if the voter `sid` has acknowledged the proposal `zxid`.
    pub(crate) fn has_logged(&self, sid: ServerId, zxid: Zxid) -> bool {
        self.proposals.has_acked(sid, zxid)
    }

    /// Returns true if this server and its synchronized followers form a quorum under `rule`.
    #[must_use]
    pub fn has_synced_quorum(&self, rule: &QuorumVerifier) -> bool {
        rule.is_quorum(|sid| {
            sid == self.config.my_id || self.serving_followers().any(|link| link.sid == sid)
        })
    }

    /// Proposes the reconfiguration to `next`, which needs a quorum of both configurations. Nothing
    /// more may be proposed until it is committed.
    pub(crate) fn propose_view(&mut self, proposal: Proposal, next: View) {
        self.config.next_view = Some(next);
        self.update_rule();
        self.propose(proposal);
    }

    /// Recomputes the quorum rule: joint during a reconfiguration, otherwise that of the committed
    /// configuration.
    ///
    /// The oracle's permission applies only while no voter follows, so that a connected follower
    /// has every committed transaction. It never applies to a change of the voters, which the other
    /// server would not know about.
    pub(super) fn update_rule(&mut self) {
        let rule = self.config.view.verifier();
        self.rule = match &self.config.next_view {
            Some(next) if !planted::is(Planted::OldQuorumAlone) => rule.joint_with(next.verifier()),
            _ => rule.clone(),
        };
        // Assigning the first version to a configuration does not change its quorum rule.
        let next = self.config.next_view.as_ref();
        let is_same_rule = next.is_none_or(|next| next.verifier() == rule);
        if self.has_oracle_grant
            && is_same_rule
            && !self.serving_followers().any(|link| rule.is_voter(link.sid))
        {
            self.rule = rule.with_oracle_grant(self.config.my_id);
        }
    }

    /// Recomputes the quorum rule after the oracle's decision or the set of followers has changed.
    /// If the rule differs, everything that waits for a quorum is checked again.
    pub(super) fn recheck_quorums(&mut self) {
        let before = self.rule.clone();
        self.update_rule();
        if self.rule != before && !self.is_over() {
            self.try_propose_epoch();
            self.try_finish_discovery();
            self.try_establish();
            self.record_ack_and_commit(self.config.my_id, self.last_committed());

            self.step_down_if_quorum_lost();
        }
    }

    /// Gives a dynamic configuration with version 0 the epoch's first zxid as its version. Joining
    /// servers also start at version 0, and would not adopt this list otherwise.
    pub(super) fn assign_initial_version(&mut self, epoch: Epoch) {
        let config = &mut self.config;
        if config.is_dynamic && config.view.version() == 0 && config.next_view.is_none() {
            config.next_view = Some(config.view.clone().at_version(Zxid::new(epoch, 0).0));
        }
    }

    /// Returns the configuration that NEWLEADER carries and UPTODATE commits. A reconfiguration of
    /// this epoch is not included; it follows as a proposal.
    pub(super) fn newleader_view(&self) -> &View {
        self.inherited_pending_view().unwrap_or(&self.config.view)
    }

    /// Returns the pending configuration that will be committed when the epoch is established.
    fn inherited_pending_view(&self) -> Option<&View> {
        self.config
            .next_view
            .as_ref()
            .filter(|_| !self.is_established())
    }

    /// Returns true if a learner with this version would receive the pending configuration without
    /// knowing the committed one. It might then lead with quorums of two configurations, neither of
    /// which is the committed one.
    pub(super) fn would_skip_a_view(&self, version: i64) -> bool {
        self.inherited_pending_view().is_some() && version < self.config.view.version()
    }

    /// Commits the reconfiguration that the previous leader left unfinished, now that a quorum of
    /// both configurations has acknowledged NEWLEADER. Steps down if this server cannot lead the
    /// new configuration.
    pub(super) fn activate_inherited_view(&mut self) {
        if self.activate_pending_view().is_some() && !self.config.view.may_lead(self.config.my_id) {
            self.schedule_step_down_by_reconfig(None);
        }
    }

    /// Activates the pending configuration if `committed` is its transaction, and returns the
    /// designated leader.
    ///
    /// This server stays the leader if it can lead and its addresses are unchanged. Otherwise it
    /// designates a follower that has acknowledged the change, and therefore has every committed
    /// transaction.
    pub(super) fn activate_view_if_committed(&mut self, committed: Zxid) -> Option<ServerId> {
        if self.config.next_view.as_ref()?.version() != committed.0 {
            return None;
        }
        let before = self.activate_pending_view()?;
        let (me, view) = (self.config.my_id, &self.config.view);
        let is_moved =
            before.server(me).map(|me| &me.addresses) != view.server(me).map(|me| &me.addresses);
        let successor = self.best_successor(|sid| self.proposals.has_acked(sid, committed));
        if view.may_lead(me) && (!is_moved || successor.is_none()) {
            return Some(me);
        }
        self.schedule_step_down_by_reconfig(successor);
        successor.or(Some(me))
    }

    /// Makes the pending configuration, if any, the committed one. Returns the previous
    /// configuration.
    fn activate_pending_view(&mut self) -> Option<View> {
        let next = self.config.next_view.take()?;
        assert!(
            next.version() > self.config.view.version(),
            "configuration versions only rise"
        );
        self.out.activated = Some(next.clone());
        let before = std::mem::replace(&mut self.config.view, next);
        self.update_rule();
        Some(before)
    }

    /// Schedules the step-down of a leader that the new configuration replaces.
    fn schedule_step_down_by_reconfig(&mut self, successor: Option<ServerId>) {
        self.planned_step_down = Some(Deposed(successor));
        self.timers
            .set(LeaderTimer::StepDown, self.now + DEPOSED_GRACE_MS);
    }

    /// Returns the connections of the followers that have received UPTODATE.
    pub(super) fn serving_followers(&self) -> impl Iterator<Item = &LearnerLink> {
        // A follower that was just reconfigured as an observer is about to reconnect as one.
        self.links.values().filter(|link| {
            (link.kind, link.phase) == (LearnerKind::Participant, LinkPhase::Serving)
                && !self.config.view.is_observer(link.sid)
        })
    }

    /// Returns the most up-to-date follower that can lead and satisfies `is_eligible`.
    fn best_successor(&self, is_eligible: impl Fn(ServerId) -> bool) -> Option<ServerId> {
        let able = self
            .serving_followers()
            .filter(|link| self.config.view.may_lead(link.sid) && is_eligible(link.sid));
        able.max_by_key(|link| (link.last_zxid, link.acked_ping, link.sid))
            .map(|link| link.sid)
    }

    /// Schedules the end of a leader transfer or zxid rollover once no proposal is outstanding.
    pub(super) fn step_down_if_drained(&mut self) {
        if matches!(self.planned_step_down, Some(UsedUp | HandOver(_))) && self.proposals.is_empty()
        {
            // Ending now would drop the commits that the driver has not collected yet.
            self.timers.set(LeaderTimer::StepDown, self.now + 1);
        }
    }

    /// Completes a planned step-down. A transfer chooses its successor again, because more ACKs may
    /// have arrived.
    pub(super) fn finish_step_down(&mut self) {
        let reason = match self.planned_step_down {
            Some(UsedUp) => format!(
                "zxid lower 32 bits have rolled over, forcing re-election after epoch {}",
                self.epoch()
            ),
            Some(HandOver(first)) => {
                let successor = self.best_successor(|_| true).unwrap_or(first);
                self.planned_step_down = Some(HandOver(successor));
                "a leader transfer was requested".to_owned()
            }
            Some(Deposed(_)) => "the new configuration has a different leader".to_owned(),
            None => return,
        };
        self.end_role(reason);
    }
}
