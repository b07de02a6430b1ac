//! Publishes this server's part in an outage, and runs `zkd recover`.
//!
//! [`zkd_state::data_state::Outage`] derives the cause, and decides whether the command may act.
//! Invariant: the command stores nothing. Its effect ends after `initLimit`, with a restart, or
//! when a voter shows a newer history.

use zkd_proto::event::ServerState;
use zkd_proto::ids::{Epoch, Zxid};
use zkd_proto::log;
use zkd_proto::planted::{self, Planted};
use zkd_proto::time::{Instant, Now};
use zkd_state::data_state::{ElectionWait, RecoverError, has_no_client_changes};

use super::{PeerCore, QuorumPeer, Role};
use crate::election::{Election, Notification};
use crate::zab::History;

/// Time in ms after which a wait is published. In an ordinary start, a blank voter may respond just
/// before the last witness.
const WAIT_REPORT_DELAY_MS: u64 = 1_000;
/// More epochs than the missing voters can plausibly have used without this server.
const SKIPPED_EPOCHS: i64 = 1_000;

/// Returns the epoch that a server must exceed to lead without the voters that it would wait for.
/// They may know later epochs than its `accepted` one. A voter that returned with such an epoch
/// would win the next election and erase the new writes, or mistake them for its own.
fn skip_epochs(accepted: Epoch) -> Epoch {
    Epoch(accepted.0 + SKIPPED_EPOCHS)
}

/// What this server waits for, and the operator's decision to wait no longer.
#[derive(Default)]
pub(super) struct OutageState {
    /// What was last waited for, until this server leads or follows.
    wait: Option<ElectionWait>,
    /// When `wait` is to be published.
    report_at: Option<Instant>,
    /// `currentEpoch` and the last zxid at the start of the last election.
    history: (Epoch, Zxid),
    /// `acceptedEpoch` at that time.
    accepted_epoch: Epoch,
    recovery: Option<Recovery>,
    /// The epoch to exceed after `zkd data keep`.
    kept_epoch: Option<Epoch>,
}

/// The permission to lead without the missing witnesses.
struct Recovery {
    until: Instant,
    epoch_to_exceed: Epoch,
}

impl OutageState {
    pub(super) fn poll_timeout(&self) -> Option<Instant> {
        let until = self.recovery.as_ref().map(|recovery| recovery.until);
        self.report_at.into_iter().chain(until).min()
    }

    pub(super) fn is_recovering(&self) -> bool {
        self.recovery.is_some()
    }

    /// Returns the epoch that this server must exceed if it leads by the operator's decision.
    pub(super) fn recovery_epoch(&self) -> Option<Epoch> {
        let epoch = self.recovery.as_ref().map(|it| it.epoch_to_exceed);
        (epoch.or(self.kept_epoch)).filter(|_| !planted::is(Planted::RecoveryReusesEpoch))
    }

    /// Records that `zkd data keep` has chosen this server's history, with this `acceptedEpoch`.
    pub(super) fn record_keep(&mut self, accepted: Epoch) {
        self.kept_epoch = Some(skip_epochs(accepted));
    }

    /// Ends the effect of the operator's decisions, because this server serves.
    pub(super) fn end(&mut self) {
        (self.recovery, self.kept_epoch) = (None, None);
    }
}

impl QuorumPeer {
    /// Starts an election in which this server may lead without the voters that it waits for.
    /// Returns the zxid after which writes are given up.
    ///
    /// # Errors
    /// If this server is not the candidate of a waiting quorum. Nothing changes then.
    pub fn recover(&mut self, now: Now) -> Result<Zxid, RecoverError> {
        let core = &mut self.core;
        core.now = now;
        let outage = core.server.data_status().outage();
        let zxid = outage.ok_or(RecoverError::Serving)?.check_recovery()?;

        log::warn!(
            "`zkd recover`: no longer waiting for missing voters; giving up any write after {zxid}"
        );
        core.outage.recovery = Some(Recovery {
            until: now.instant + core.config.tick_time_ms * u64::from(core.config.init_limit),
            epoch_to_exceed: skip_epochs(core.outage.accepted_epoch),
        });

        core.end_wait();

        let reason = "the operator has run `zkd recover`";
        match &mut self.role {
            Role::Leading(role) => role.zab.resign(reason),
            _ => self.restart_election(reason),
        }
        Ok(zxid)
    }

    /// Records what keeps this server from leading or following.
    pub(super) fn track_election_wait(&mut self) {
        let wait = match &self.role {
            Role::Looking(_) => self.core.election.as_ref().and_then(Election::wait),
            Role::Learner(role) if role.zab.awaits_leader_info() => None,
            Role::Leading(role) if role.zab.is_in_discovery() => {
                role.zab.missing_witnesses().map(ElectionWait::Witnesses)
            }
            _ => return self.core.end_wait(),
        };

        // The voters give up on a candidate that does not lead, and start further rounds. The wait
        // continues between those.
        let outage = &mut self.core.outage;
        if wait.is_some() && wait != outage.wait {
            outage.wait = wait;
            (outage.report_at).get_or_insert(self.core.now.instant + WAIT_REPORT_DELAY_MS);
        }
    }
}

impl PeerCore {
    /// Publishes the member list and the `history` with which this server enters an election.
    pub(super) fn publish_own_history(&mut self, history: &History) {
        self.outage.history = (history.current_epoch, history.last_zxid);
        self.outage.accepted_epoch = history.accepted_epoch;

        let tree = self.server.tree().read();
        let mut members = self.server.data_status().members();
        members.set_list(self.server.options().server_id, &self.config.view);
        let own = &mut members.own;
        own.history = Some(self.outage.history);
        own.znodes = Some(tree.node_count() as u64);
        own.is_unused = has_no_client_changes(&tree);
        own.is_restored = self.past.is_restored(history.current_epoch);
    }

    /// Ends the effect of `zkd recover` if a vote shows a newer history. This server could otherwise
    /// win while the server with that history stands back.
    pub(super) fn cancel_recovery_if_outvoted(&mut self, notification: &Notification) {
        let vote = notification.vote;
        if self.outage.is_recovering()
            && notification.state == ServerState::Looking
            && Some(vote.leader) != self.config.my_id
            && vote.zxid > Zxid::ZERO
            && (vote.peer_epoch, vote.zxid) > self.outage.history
        {
            self.cancel_recovery();
        }
    }

    fn end_wait(&mut self) {
        if self.outage.wait.take().is_some() {
            self.outage.report_at = None;
            self.server.data_status().members().own.wait = None;
        }
    }

    fn cancel_recovery(&mut self) {
        self.outage.recovery = None;
        let rule = self.current_coverage_rule();
        if let Some(election) = &mut self.election {
            election.set_coverage_rule(rule);
        }
    }

    /// Publishes a wait that has lasted, and ends a recovery that has not succeeded in time.
    pub(super) fn on_outage_timeout(&mut self) {
        let now = self.now.instant;
        let outage = &mut self.outage;
        if outage.report_at.take_if(|at| *at <= now).is_some() {
            self.server.data_status().members().own.wait = outage.wait.clone();
        }
        if outage.recovery.as_ref().is_some_and(|it| it.until <= now) {
            self.cancel_recovery();
        }
    }
}
