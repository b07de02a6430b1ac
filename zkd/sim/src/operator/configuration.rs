//! The operator's tasks on configuration files, and the checks that belong to them.

use zkd_proto::event::ServerState;
use zkd_proto::ids::{Epoch, ServerId, Zxid};
use zkd_proto::record::quorum::{QuorumPacket, packet};
use zkd_replication::election::{self, Notification, Vote};
use zkd_replication::peer::Input;
use zkd_state::quorum::CommittedAndNextViews;

use super::{StepOutcome, Task};
use crate::Violation;
use crate::profile::{RunProfile, server_line};
use crate::world::World;

/// The two values of `maxSessionTimeout`.
const MAX_SESSION_TIMEOUT_CHOICES_MS: [i32; 2] = [40_000, 3_000];
/// A `jute.maxbuffer` that the clients' largest writes exceed.
pub(crate) const SMALL_MAX_BUFFER: usize = 1_500;
/// The two values of `jute.maxbuffer`.
const MAX_BUFFER_CHOICES: [usize; 2] = [0xf_ffff, SMALL_MAX_BUFFER];
/// Bytes by which a forwarded request may exceed `jute.maxbuffer`.
const REQUEST_OVERHEAD: usize = 256;
/// A request is forwarded once, and once more if the link to the leader was lost.
const FORWARDS_MAX: u8 = 2;
/// Server ids of another ensemble, whose member list contains an address that this one has reused.
const OTHER_ENSEMBLE_SERVER_IDS: [ServerId; 3] = [ServerId(101), ServerId(102), ServerId(103)];

/// The keys of one server's `zoo.cfg` that the operator changes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Settings {
    pub(crate) max_session_timeout_ms: i32,
    pub(crate) max_buffer: usize,
    pub(crate) reconfig_enabled: bool,
}

impl Settings {
    pub(crate) fn initial(profile: &RunProfile) -> Self {
        Self {
            max_session_timeout_ms: MAX_SESSION_TIMEOUT_CHOICES_MS[0],
            max_buffer: MAX_BUFFER_CHOICES[0],
            reconfig_enabled: profile.spares > 0,
        }
    }

    /// Returns the largest packet that the server accepts from a learner.
    pub(crate) fn learner_packet_max(&self) -> usize {
        self.max_buffer + REQUEST_OVERHEAD
    }
}

impl World {
    /// Starts some runs with the lower limits, so that a rolling restart raises them.
    pub(crate) fn draw_initial_settings(&mut self) {
        if self.operator.prng.one_in(3) {
            let settings = self.draw_settings();
            for server in &mut self.servers {
                server.settings = settings;
            }
        }
    }

    pub(super) fn plan_rolling_restart(&mut self) -> Task {
        let mut order: Vec<_> = self.profile.servers().collect();
        // The usual advice is to restart the leader last.
        if let Some((leader, _)) = self.serving_leader() {
            order.sort_by_key(|id| *id != leader);
        }
        let settings = self.draw_settings();
        let differs =
            |old: &Settings| old.max_session_timeout_ms != settings.max_session_timeout_ms;
        self.operator.has_changed_timeouts |= self.servers.iter().any(|it| differs(&it.settings));
        Task::RollingRestart(settings, order)
    }

    fn draw_settings(&mut self) -> Settings {
        let prng = &mut self.operator.prng;
        Settings {
            max_session_timeout_ms: *prng.pick(&MAX_SESSION_TIMEOUT_CHOICES_MS),
            max_buffer: *prng.pick(&MAX_BUFFER_CHOICES),
            reconfig_enabled: self.profile.spares > 0 || prng.one_in(2),
        }
    }

    pub(super) fn restart_next(
        &mut self,
        settings: Settings,
        mut rest: Vec<ServerId>,
    ) -> StepOutcome {
        let Some(id) = rest.pop() else {
            return StepOutcome::Done;
        };
        self.trace(format_args!("operator: restarts n{id} with {settings:?}"));
        self.checks.coverage.rolling_restarts += 1;
        let down_us = self.operator.prng.between(1_000, 500_000);
        self.restart(id, down_us);
        self.server(id).settings = settings;
        let pause_us = down_us + self.operator.prng.below(3_000_000);
        StepOutcome::Next(Task::RollingRestart(settings, rest), pause_us)
    }

    pub(super) fn plan_stale_configuration(&mut self) -> Task {
        let id = self.any_server();
        let kept = self.server(id).views.clone();
        let view = kept.map_or_else(|| self.profile.view.clone(), |kept| kept.view);
        Task::RevertConfiguration(id, Box::new(CommittedAndNextViews { view, next: None }))
    }

    /// Restores an old member list on one server. All other servers have the current list, and the
    /// server is not a quorum by itself in the old one, so it must learn the current list from
    /// them.
    pub(super) fn revert_configuration(
        &mut self,
        id: ServerId,
        old: Box<CommittedAndNextViews>,
    ) -> StepOutcome {
        if old.view.verifier().is_quorum(|voter| voter == id) {
            return StepOutcome::Done;
        }
        if !self.is_configuration_settled()
            || old.view.version() >= self.liveness.newest_config_version
        {
            return StepOutcome::Blocked(Task::RevertConfiguration(id, old));
        }
        let version = old.view.version();
        self.trace(format_args!("operator: gives n{id} list {version:x} again"));
        self.checks.coverage.stale_configurations += 1;
        self.restart(id, 100_000);
        self.server(id).views = Some(*old);
        StepOutcome::Done
    }

    /// Returns whether the members cannot change, or all servers have stored the newest list and
    /// no pending change.
    pub(super) fn is_configuration_settled(&self) -> bool {
        self.profile.spares == 0
            || self.servers.iter().all(|server| {
                server.views.as_ref().is_some_and(|kept| {
                    kept.next.is_none()
                        && kept.view.version() == self.liveness.newest_config_version
                })
            })
    }

    /// Delivers the vote of another ensemble, with a newer member list, to each server that must
    /// ignore the list. Apache adopts it only while LOOKING and with `reconfigEnabled=true`.
    pub(super) fn send_other_ensemble_votes(&mut self) -> StepOutcome {
        let lines = OTHER_ENSEMBLE_SERVER_IDS.map(|id| server_line(id, true));
        let text = format!("{}\nversion=7000000000", lines.join("\n"));
        let from = OTHER_ENSEMBLE_SERVER_IDS[1];
        let vote = Vote {
            leader: from,
            zxid: Zxid::new(Epoch(0x70), 9),
            election_epoch: 1,
            peer_epoch: Epoch(0x70),
        };

        self.trace(format_args!("operator: another ensemble sends its votes"));
        for id in self.profile.servers().collect::<Vec<_>>() {
            let server = self.server(id);
            let must_ignore = server.process.as_ref().is_some_and(|process| {
                !server.settings.reconfig_enabled || process.zk.is_tree_committed()
            });
            if must_ignore && !server.paused {
                self.checks.coverage.foreign_votes += 1;
                let notification = Notification::new(ServerState::Looking, vote, (&*text).into());
                let input = election::Input::Notification { from, notification };
                self.step(id, Input::Election(input));
            }
        }
        StepOutcome::Done
    }

    /// Checks the member lists that a server is about to store.
    pub(crate) fn check_views(&mut self, id: ServerId, views: &CommittedAndNextViews) {
        let CommittedAndNextViews { view, next } = views;
        let (rule, evidence) = if view.server(OTHER_ENSEMBLE_SERVER_IDS[0]).is_some() {
            (
                "ForeignMembers",
                "adopts another ensemble's list".to_owned(),
            )
        } else if let Some(next) = next.as_ref().filter(|it| it.version() < view.version()) {
            let (from, to) = (view.version(), next.version());
            ("ConfigVersion", format!("changes list {from:x} to {to:x}"))
        } else {
            return;
        };
        let evidence = format!("server {id} {evidence}");
        self.checks
            .on_client_violation(Violation { rule, evidence });
    }

    /// Checks that a learner does not repeatedly forward a request that may exceed its leader's
    /// `jute.maxbuffer`, which would break the link each time.
    pub(crate) fn check_oversized_forwarding(&mut self, id: ServerId, sent: &QuorumPacket) {
        let data = sent.data.as_ref().filter(|_| sent.kind == packet::REQUEST);
        let Some(data) = data.filter(|data| data.len() > SMALL_MAX_BUFFER) else {
            return;
        };
        let count = self.operator.forward_counts.entry((id, data.clone()));
        let count = count.and_modify(|count| *count += 1).or_insert(1);
        if *count > FORWARDS_MAX {
            self.checks.on_client_violation(Violation {
                rule: "RepeatedRequest",
                evidence: format!("server {id} has forwarded one request {count} times"),
            });
        }
    }
}
