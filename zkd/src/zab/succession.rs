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

use super::Proposal;
use super::leader::{Leader, Stage, Timer};
use super::learner::LearnerKind;
use super::learner_handler::{Link, Phase};
use crate::ids::{Epoch, ServerId, Zxid};
use crate::planted::{self, Planted};
use crate::quorum::{QuorumVerifier, View};
use crate::time::Instant;

/// Time in ms that a leader replaced by a reconfiguration stays connected, so that its learners can
/// receive the commit.
const DEPOSED_MS: u64 = 100;
/// Maximum time in ms that a leader transfer waits for outstanding proposals.
const HAND_OVER_MS: u64 = 500;

/// Reason for a leader's planned step-down.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Ending {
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
    pub fn ending(&self) -> Option<Ending> {
        self.ending
    }

    /// Starts a step-down because [`Self::next_zxid`] has no zxid left. The leader first commits
    /// its outstanding proposals; the next epoch then restarts the counter (ZOOKEEPER-1277).
    pub fn on_unnumbered(&mut self) {
        if self.stage == Stage::Broadcast && !self.over() && !planted::is(Planted::EpochUsedUp) {
            self.ending.get_or_insert(Ending::UsedUp);
            self.end_if_done();
        }
    }

    /// Starts a leader transfer, which ends the leadership once all proposals are committed, or
    /// after a short timeout. Returns false if no follower could take over.
    pub fn hand_over(&mut self, now: Instant) -> bool {
        self.now = now;
        if self.ending.is_none()
            && let Some(heir) = self.heir(|_| true)
        {
            self.ending = Some(Ending::HandOver(heir));
            self.timers.set(Timer::End, now + HAND_OVER_MS);
            self.end_if_done();
        }
        self.ending.is_some()
    }

    /// Returns true if this server and its synchronized followers form a quorum under `rule`.
    #[must_use]
    pub fn is_synced(&self, rule: &QuorumVerifier) -> bool {
        rule.is_quorum(|sid| {
            sid == self.config.my_id || self.followers().any(|link| link.sid == sid)
        })
    }

    /// Proposes the reconfiguration to `next`, which needs a quorum of both configurations. Nothing
    /// more may be proposed until it is committed.
    pub fn propose_view(&mut self, proposal: Proposal, next: View) {
        self.config.next_view = Some(next);
        self.choose_rule();
        self.propose(proposal);
    }

    /// Recomputes the quorum rule: joint during a reconfiguration, otherwise that of the committed
    /// configuration.
    ///
    /// The oracle's permission applies only while no voter follows, so that a connected follower
    /// has every committed transaction. It never applies to a change of the voters, which the other
    /// server would not know about.
    pub(super) fn choose_rule(&mut self) {
        let rule = self.config.view.verifier();
        self.rule = match &self.config.next_view {
            Some(next) if !planted::is(Planted::OldQuorumAlone) => rule.and(next.verifier()),
            _ => rule.clone(),
        };
        // Assigning the first version to a configuration does not change its quorum rule.
        let stays = self
            .config
            .next_view
            .as_ref()
            .is_none_or(|next| next.verifier() == rule);
        if self.is_granted && stays && !self.followers().any(|link| rule.is_voter(link.sid)) {
            self.rule = rule.granted_to(self.config.my_id);
        }
    }

    /// Recomputes the quorum rule after the oracle's decision or the set of followers has changed.
    /// If the rule differs, everything that waits for a quorum is checked again.
    pub(super) fn count_anew(&mut self) {
        let before = self.rule.clone();
        self.choose_rule();
        if self.rule != before && !self.over() {
            self.try_propose_epoch();
            self.try_finish_discovery();
            self.try_establish();
            self.ack(self.config.my_id, self.last_committed());
            self.judge_syncs();
            self.check_alive();
        }
    }

    /// Gives a dynamic configuration with version 0 the epoch's first zxid as its version. Joining
    /// servers also start at version 0, and would not adopt this list otherwise.
    pub(super) fn give_first_version(&mut self, epoch: Epoch) {
        let config = &mut self.config;
        if config.is_dynamic && config.view.version() == 0 && config.next_view.is_none() {
            config.next_view = Some(config.view.clone().at_version(Zxid::new(epoch, 0).0));
        }
    }

    /// Returns the configuration that NEWLEADER carries and UPTODATE commits. A reconfiguration of
    /// this epoch is not included; it follows as a proposal.
    pub(super) fn offered_view(&self) -> &View {
        self.inherited().unwrap_or(&self.config.view)
    }

    /// Returns the pending configuration that will be committed when the epoch is established.
    fn inherited(&self) -> Option<&View> {
        self.config
            .next_view
            .as_ref()
            .filter(|_| self.stage != Stage::Broadcast)
    }

    /// Returns true if a learner with this version would receive the pending configuration without
    /// knowing the committed one. It might then lead with quorums of two configurations, neither of
    /// which is the committed one.
    pub(super) fn would_skip_a_view(&self, version: i64) -> bool {
        self.inherited().is_some() && version < self.config.view.version()
    }

    /// Commits the reconfiguration that the previous leader left unfinished, now that a quorum of
    /// both configurations has acknowledged NEWLEADER. Steps down if this server cannot lead the
    /// new configuration.
    pub(super) fn activate_inherited(&mut self) {
        if self.activate().is_some() && !self.config.view.may_lead(self.config.my_id) {
            self.depose(None);
        }
    }

    /// Activates the pending configuration if `committed` is its transaction, and returns the
    /// designated leader.
    ///
    /// This server stays the leader if it can lead and its addresses are unchanged. Otherwise it
    /// designates a follower that has acknowledged the change, and therefore has every committed
    /// transaction.
    pub(super) fn activate_at(&mut self, committed: Zxid) -> Option<ServerId> {
        if self.config.next_view.as_ref()?.version() != committed.0 {
            return None;
        }
        let before = self.activate()?;
        let (me, view) = (self.config.my_id, &self.config.view);
        let is_moved =
            before.server(me).map(|me| &me.addresses) != view.server(me).map(|me| &me.addresses);
        let heir = self.heir(|sid| self.proposals.has(sid, committed));
        if view.may_lead(me) && (!is_moved || heir.is_none()) {
            return Some(me);
        }
        self.depose(heir);
        heir.or(Some(me))
    }

    /// Makes the pending configuration, if any, the committed one. Returns the previous
    /// configuration.
    fn activate(&mut self) -> Option<View> {
        let next = self.config.next_view.take()?;
        assert!(
            next.version() > self.config.view.version(),
            "configuration versions only rise"
        );
        self.out.activated = Some(next.clone());
        let before = std::mem::replace(&mut self.config.view, next);
        self.choose_rule();
        Some(before)
    }

    /// Schedules the step-down of a leader that the new configuration replaces.
    fn depose(&mut self, heir: Option<ServerId>) {
        self.ending = Some(Ending::Deposed(heir));
        self.timers.set(Timer::End, self.now + DEPOSED_MS);
    }

    /// Returns the connections of the followers that have received UPTODATE.
    fn followers(&self) -> impl Iterator<Item = &Link> {
        // A follower that was just reconfigured as an observer is about to reconnect as one.
        let links = self
            .links
            .values()
            .filter(|link| !self.config.view.is_observer(link.sid));
        links.filter(|link| link.kind == LearnerKind::Participant && link.phase == Phase::Serving)
    }

    /// Returns the most up-to-date follower that can lead and satisfies `is_eligible`.
    fn heir(&self, fits: impl Fn(ServerId) -> bool) -> Option<ServerId> {
        let able = self
            .followers()
            .filter(|link| self.config.view.may_lead(link.sid) && fits(link.sid));
        able.max_by_key(|link| (link.last_zxid, link.answered, link.sid))
            .map(|link| link.sid)
    }

    /// Schedules the end of a leader transfer or zxid rollover once no proposal is outstanding.
    pub(super) fn end_if_done(&mut self) {
        if matches!(self.ending, Some(Ending::UsedUp | Ending::HandOver(_)))
            && self.proposals.is_empty()
        {
            // Ending now would drop the commits that the driver has not collected yet.
            self.timers.set(Timer::End, self.now + 1);
        }
    }

    /// Completes a planned step-down. A transfer chooses its successor again, because more ACKs may
    /// have arrived.
    pub(super) fn end(&mut self) {
        let reason = match self.ending {
            Some(Ending::UsedUp) => format!("zxid lower 32 bits have rolled over, forcing re-election after epoch {}", self.epoch()),
            Some(Ending::HandOver(first)) => {
                self.ending = Some(Ending::HandOver(self.heir(|_| true).unwrap_or(first)));
                "a leader transfer was requested".to_owned()
            }
            Some(Ending::Deposed(_)) => "the new configuration has a different leader".to_owned(),
            None => return,
        };
        self.fail(reason);
    }
}
