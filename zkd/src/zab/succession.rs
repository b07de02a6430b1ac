//! What follows in order upon the present: another ensemble, another leader, another epoch.
//!
//! Laws kept here: from the proposal of a change to its commit a quorum is one of both ensembles, also for a leader that
//! inherits the change; and nothing is proposed in between. Apache's leader goes on proposing, so that a joiner can be ahead of
//! everybody who may be elected, and a leader that is removed leaves txns that nobody answers. Counterpart:
//! `Leader.tryToCommit`, `getDesignatedLeader`, `startZkServer`.

use super::Proposal;
use super::leader::{Leader, Stage, Timer};
use super::learner::LearnerKind;
use super::learner_handler::{Link, Phase};
use crate::ids::{Epoch, ServerId, Zxid};
use crate::planted::{self, Planted};
use crate::quorum::{QuorumVerifier, View};
use crate::time::Instant;

/// How long a leader that has no place in the new ensemble leaves its learners to hear of that and go, ms.
const DEPOSED_MS: u64 = 100;
/// How long a leader that is to hand over waits for what is under way, ms.
const HAND_OVER_MS: u64 = 500;

/// Why a reign ends in order.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Ending {
    /// The epoch has no number left.
    UsedUp,
    /// The operator wants another leader; this one has everything.
    HandOver(ServerId),
    /// The new ensemble needs another leader; the learners were told which, if one is named.
    Deposed(Option<ServerId>),
}

impl Leader {
    /// Why the reign ends in order, if it does. Nothing more may be proposed then.
    #[must_use]
    pub fn ending(&self) -> Option<Ending> {
        self.ending
    }

    /// A write came for which [`Self::next_zxid`] has no number: the reign ends as soon as everything proposed is
    /// committed, so that the next one can take writes.
    pub fn on_unnumbered(&mut self) {
        if self.stage == Stage::Broadcast && !self.over() && !planted::is(Planted::EpochUsedUp) {
            self.ending.get_or_insert(Ending::UsedUp);
            self.end_if_done();
        }
    }

    /// Ends the reign as soon as everything proposed is committed. False if nobody is there who could lead instead.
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

    /// Whether this server and the followers that are up to date are a quorum by `rule`.
    #[must_use]
    pub fn is_synced(&self, rule: &QuorumVerifier) -> bool {
        rule.is_quorum(|sid| {
            sid == self.config.my_id || self.followers().any(|link| link.sid == sid)
        })
    }

    /// Proposes the txn that makes `next` the ensemble. Nothing more may be proposed until it is activated.
    pub fn propose_view(&mut self, proposal: Proposal, next: View) {
        self.config.next_view = Some(next);
        self.choose_rule();
        self.propose(proposal);
    }

    pub(super) fn choose_rule(&mut self) {
        let rule = self.config.view.verifier();
        self.rule = match &self.config.next_view {
            Some(next) if !planted::is(Planted::OldQuorumAlone) => rule.and(next.verifier()),
            _ => rule.clone(),
        };
        // The first version of an ensemble is no change of it.
        let stays = self
            .config
            .next_view
            .as_ref()
            .is_none_or(|next| next.verifier() == rule);
        if self.is_granted && stays && !self.followers().any(|link| rule.is_voter(link.sid)) {
            self.rule = rule.granted_to(self.config.my_id);
        }
    }

    /// The oracle has spoken, or a follower has come or gone: what waits for a quorum may have one now, or never get one.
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

    pub(super) fn give_first_version(&mut self, epoch: Epoch) {
        let config = &mut self.config;
        if config.is_dynamic && config.view.version() == 0 && config.next_view.is_none() {
            config.next_view = Some(config.view.clone().at_version(Zxid::new(epoch, 0).0));
        }
    }

    /// What NEWLEADER names, and UPTODATE puts in force. A change of this epoch comes as a proposal behind it.
    pub(super) fn offered_view(&self) -> &View {
        self.inherited().unwrap_or(&self.config.view)
    }

    fn inherited(&self) -> Option<&View> {
        self.config
            .next_view
            .as_ref()
            .filter(|_| self.stage != Stage::Broadcast)
    }

    /// Whether a learner with this version would hear of the next ensemble without knowing the present one. It might
    /// then lead with quorums of two ensembles of which neither is in force.
    pub(super) fn would_skip_a_view(&self, version: i64) -> bool {
        self.inherited().is_some() && version < self.config.view.version()
    }

    /// The epoch is established, and with it a change that the leader before had not finished.
    pub(super) fn activate_inherited(&mut self) {
        if self.activate().is_some() && !self.config.view.may_lead(self.config.my_id) {
            self.depose(None);
        }
    }

    /// If this txn changes the ensemble, puts that in force and says who is to lead it.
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

    /// Gives the ensemble that was in force, if there is a next one.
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

    fn depose(&mut self, heir: Option<ServerId>) {
        self.ending = Some(Ending::Deposed(heir));
        self.timers.set(Timer::End, self.now + DEPOSED_MS);
    }

    fn followers(&self) -> impl Iterator<Item = &Link> {
        // One that was just made an observer is about to come back as one.
        let links = self
            .links
            .values()
            .filter(|link| !self.config.view.is_observer(link.sid));
        links.filter(|link| link.kind == LearnerKind::Participant && link.phase == Phase::Serving)
    }

    /// Of the followers that can lead and `fit`, the one that has acknowledged most.
    fn heir(&self, fits: impl Fn(ServerId) -> bool) -> Option<ServerId> {
        let able = self
            .followers()
            .filter(|link| self.config.view.may_lead(link.sid) && fits(link.sid));
        able.max_by_key(|link| (link.last_zxid, link.answered, link.sid))
            .map(|link| link.sid)
    }

    pub(super) fn end_if_done(&mut self) {
        if matches!(self.ending, Some(Ending::UsedUp | Ending::HandOver(_)))
            && self.proposals.is_empty()
        {
            // Not now: what was just committed is still to be handed out.
            self.timers.set(Timer::End, self.now + 1);
        }
    }

    pub(super) fn end(&mut self) {
        let reason = match self.ending {
            Some(Ending::UsedUp) => format!("the counter of epoch {} is used up", self.epoch()),
            Some(Ending::HandOver(first)) => {
                self.ending = Some(Ending::HandOver(self.heir(|_| true).unwrap_or(first)));
                "it was told to hand over".to_owned()
            }
            Some(Ending::Deposed(_)) => "the new ensemble has another leader".to_owned(),
            None => return,
        };
        self.fail(reason);
    }
}
