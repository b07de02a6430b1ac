//! Keeps track of what this server knows about its past: its roster, whether it is blank, and its
//! last committed transaction. Also reports the voters that it or its candidate waits for.
//!
//! [`zkd_state::quorum::CoverageRule`] and `zab::witnesses` have the rules.

use zkd_proto::ids::{Epoch, Zxid};
use zkd_proto::log;
use zkd_proto::time::Instant;
use zkd_state::data_state::{VoterRecord, has_no_client_changes};
use zkd_state::quorum::{CoverageRule, MissingWitnesses, Roster, View};

use super::{HistoryDefect, PeerCore, QuorumPeer, Role};

/// Time in ms after which a wait for witnesses is reported. In an ordinary start, a blank voter may
/// respond just before the last witness.
const WAIT_REPORT_DELAY_MS: u64 = 1_000;

/// This server's past, as elections and learner synchronization need it.
#[derive(Default)]
pub(super) struct VoterPast {
    /// `is_blank` is as of the start of the current role.
    rule: CoverageRule,
    restored_epoch: Option<Epoch>,
    /// The voters that were last waited for, until this server leads or follows.
    missing: Option<MissingWitnesses>,
    /// When `missing` is to be reported.
    pub(super) report_at: Option<Instant>,
}

impl QuorumPeer {
    /// Sets what a member's files record about its past. Call this before [`Self::start`].
    pub fn with_voter_record(mut self, record: VoterRecord) -> Self {
        let core = &mut self.core;
        core.new_ensemble_zxid = record.new_ensemble_zxid;
        core.server.set_apache_data(record.has_apache_data);
        core.past.restored_epoch = record.restored_epoch;
        core.past.rule.is_disabled = record.trusts_damaged;
        core.past.rule.roster = record.roster;
        core.server.data_status().set_committed(record.committed);
        core.advance_and_publish_roster();
        self
    }

    /// Records which voters this server waits for.
    pub(super) fn track_missing_witnesses(&mut self) {
        let election = self.core.election.as_ref();
        let in_election = || election.and_then(|election| election.missing_witnesses());
        let missing = match &self.role {
            Role::Looking(_) => in_election(),
            Role::Learner(role) if role.zab.awaits_leader_info() => in_election(),
            Role::Leading(role) if role.zab.is_in_discovery() => role.zab.missing_witnesses(),
            _ => {
                if self.core.past.missing.take().is_some() {
                    self.core.past.report_at = None;
                    self.core.server.data_status().facts().missing_witnesses = None;
                }
                return;
            }
        };

        // The voters give up on a candidate that does not lead, and start further rounds. The wait
        // continues between those.
        let past = &mut self.core.past;
        if missing.is_some() && missing != past.missing {
            past.missing = missing;
            (past.report_at).get_or_insert(self.core.now.instant + WAIT_REPORT_DELAY_MS);
        }
    }
}

impl PeerCore {
    /// Returns the rule for a role or an election that starts with this `currentEpoch`.
    pub(super) fn coverage_rule(&mut self, current_epoch: Epoch) -> CoverageRule {
        let past = &mut self.past;
        past.rule.is_blank = current_epoch <= past.restored_epoch.unwrap_or(Epoch(0));
        past.rule.clone()
    }

    /// Records that this server starts to serve under the member list `view`.
    pub(super) fn record_service_under(&mut self, view: &View) {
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
        if let Some(election) = &mut self.election {
            election.set_coverage_rule(rule.clone());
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
        let is_protected = !self.past.rule.is_disabled
            && self.defect != HistoryDefect::Loss
            && !has_no_client_changes(&self.server.tree().read());
        self.server
            .data_status()
            .committed()
            .filter(|_| is_protected)
    }

    /// Logs and publishes the wait for witnesses, if it has lasted.
    pub(super) fn report_missing_witnesses_if_due(&mut self) {
        let now = self.now.instant;
        if self.past.report_at.take_if(|at| *at <= now).is_none() {
            return;
        }

        let missing = &self.past.missing;
        let published = &mut self.server.data_status().facts().missing_witnesses;
        if let Some(missing) = missing.as_ref().filter(|_| published != missing) {
            log::warn!("{missing}");
        }
        published.clone_from(missing);
    }
}
