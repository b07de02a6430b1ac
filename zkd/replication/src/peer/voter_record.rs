//! Keeps track of what this server knows about its past: its roster, whether it is blank, and its
//! last committed transaction.
//!
//! [`zkd_state::quorum::CoverageRule`] and `zab::witnesses` have the rules.

use zkd_proto::ids::{Epoch, Zxid};
use zkd_state::data_state::{VoterRecord, has_no_client_changes};
use zkd_state::quorum::{CoverageRule, Roster, View};

use super::{HistoryDefect, PeerCore, QuorumPeer, Role};
use crate::zab::History;

/// This server's past, as elections and learner synchronization need it.
#[derive(Default)]
pub(super) struct VoterPast {
    /// The rule as of the start of the current role, without the effect of `zkd recover`.
    rule: CoverageRule,
    restored_epoch: Option<Epoch>,
    /// True if the operator has chosen the history with which the server has started.
    is_chosen: bool,
}

impl VoterPast {
    /// Returns true if a history with this `currentEpoch` comes from a backup.
    pub(super) fn is_restored(&self, current_epoch: Epoch) -> bool {
        (self.restored_epoch).is_some_and(|restored| current_epoch <= restored)
    }
}

impl QuorumPeer {
    /// Sets what a member's files record about its past. Call this before [`Self::start`].
    pub fn with_voter_record(mut self, record: VoterRecord) -> Self {
        let core = &mut self.core;
        core.new_ensemble_zxid = record.new_ensemble_zxid;
        core.server.set_apache_data(record.has_apache_data);
        core.past.restored_epoch = record.restored_epoch;
        core.past.is_chosen = record.is_kept || record.has_standalone_writes;
        if let Role::Looking(looking) = &self.role
            && record.is_kept
        {
            core.outage.record_keep(looking.history.accepted_epoch);
        }
        core.past.rule.is_waived = record.trusts_damaged;
        core.past.rule.roster = record.roster;
        core.server.data_status().set_committed(record.committed);
        core.advance_and_publish_roster();
        self
    }
}

impl PeerCore {
    /// Returns the rule for a role or an election that starts with `history`.
    pub(super) fn coverage_rule(&mut self, history: &History) -> CoverageRule {
        let past = &mut self.past;
        let epoch = history.current_epoch;
        past.rule.is_blank = epoch <= Epoch(0) || past.is_restored(epoch);
        // A restored server that has begun an epoch is no witness of anything but the backup.
        let continues_restore = past.restored_epoch.is_some() && !past.is_restored(epoch);
        past.rule.has_unconfirmed_data = !continues_restore
            && !past.is_chosen
            && !has_no_client_changes(&self.server.tree().read());
        self.current_coverage_rule()
    }

    /// Returns the rule of the current role or election.
    pub(super) fn current_coverage_rule(&self) -> CoverageRule {
        let mut rule = self.past.rule.clone();
        rule.is_waived |= self.outage.is_recovering();
        rule
    }

    /// Records that this server starts to serve under the member list `view`.
    pub(super) fn record_service_under(&mut self, view: &View) {
        self.outage.end();
        self.past.restored_epoch = None;
        let rule = &mut self.past.rule;
        rule.is_blank = false;
        rule.has_served = true;
        rule.roster = Some(Roster::from_view(view));
        self.advance_and_publish_roster();
    }

    /// Lets a newer dynamic list replace the roster, and passes the roster to the election and to
    /// the writer of the `identity` files.
    pub(super) fn advance_and_publish_roster(&mut self) {
        let is_dynamic = self.is_reconfig_enabled();
        let rule = &mut self.past.rule;
        if let Some(roster) = rule.roster.as_mut().filter(|_| is_dynamic) {
            roster.advance_to(&self.config.view);
        }

        self.server.data_status().facts().roster = rule.roster.clone();
        let rule = self.current_coverage_rule();
        if let Some(election) = &mut self.election {
            election.set_coverage_rule(rule);
        }
    }

    /// Records that this server's history is committed up to `zxid`. The start of an epoch leaves
    /// the previous transaction protected.
    #[inline]
    pub(super) fn record_committed(&self, zxid: Zxid) {
        if zxid.counter() != 0 {
            self.server.data_status().set_committed(Some(zxid));
        }
    }

    /// Returns the committed transaction that this server must not lose to its next leader. A tree
    /// that no client has changed is not worth a conflict, and an incomplete one needs the leader's.
    pub(super) fn protected_zxid(&self) -> Option<Zxid> {
        let is_protected = !self.past.rule.is_waived
            && self.defect != HistoryDefect::Loss
            && !has_no_client_changes(&self.server.tree().read());
        self.server
            .data_status()
            .committed()
            .filter(|_| is_protected)
    }
}
