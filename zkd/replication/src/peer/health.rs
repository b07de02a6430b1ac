//! Watches this server's disk and, on the leader, the learners. Names partial failures in the
//! server log and the metrics, and decides whether this server is fit to lead.

use std::collections::{BTreeMap, VecDeque};

use zkd_proto::ids::ServerId;
use zkd_proto::log::{info, warn};
use zkd_proto::time::Instant;
use zkd_state::metrics::Problem;

use super::{DriverCommand, HistoryDefect, PeerCore, WriteBatch};
use crate::election::timing::{
    ATTEMPT_LIMIT_MS, CHECK_INTERVAL_MS, DISK_SLOW_MS, DISK_STALL_MS, FAILED_ATTEMPT_MS,
    PORT_PROBE_INTERVAL_MS, STAND_BACK_MS, SUSPICION_VALID_MS,
};
use crate::zab::leader::Leader;
use crate::zab::{BatchId, Write};

/// State of the health checks.
#[derive(Default)]
pub(super) struct Health {
    /// `None` while this server does not lead and no write is pending.
    pub(super) check_at: Option<Instant>,
    /// The batches that are not durable yet, each with the time of its submission.
    batches: VecDeque<(BatchId, Instant)>,
    /// How long the disk has spent on the oldest batch, in ms. It is counted in intervals, so that
    /// a pause of the process does not count.
    pub(super) disk_wait_ms: u64,
    /// How long the fastest follower took to log a batch, in ms, when that was last seen.
    follower_wait_ms: u64,
    probe_at: Instant,
    /// The unsettled probes of learners that have not been silent since, with the time and the
    /// error of those that have failed.
    probes: BTreeMap<ServerId, Option<(Instant, String)>>,
    /// The current problems of this server and, on the leader, of its learners.
    problems: Vec<(Problem, ServerId)>,
    /// Attempts to lead or to reach a leader that have failed since this server last served.
    pub(super) failed_attempts: u32,
    /// When this server took its current role.
    pub(super) attempt_began_at: Instant,
    /// By how many ms this leader's attempt has waited longer for its own disk than for its followers.
    pub(super) own_disk_delay_ms: u64,
    /// True if this server's last role was a leadership that was never established.
    pub(super) has_failed_to_lead: bool,
}

impl Health {
    /// Starts timing `batches`. Snapshots and truncations may take long on a healthy disk.
    #[inline]
    pub(super) fn on_submitted(&mut self, batches: &[WriteBatch], now: Instant) {
        for batch in batches {
            let is_bulk = |write: &Write| {
                matches!(
                    write,
                    Write::Snapshot(_) | Write::Truncate(_) | Write::TruncateLog(_)
                )
            };
            if !batch.write.first().is_some_and(is_bulk) {
                self.batches.push_back((batch.batch_id, now));
                self.schedule_check(now);
            }
        }
    }

    #[inline]
    pub(super) fn on_durable(&mut self, durable: BatchId) {
        while self.batches.pop_front_if(|it| it.0 <= durable).is_some() {}
        self.disk_wait_ms = 0;
    }

    pub(super) fn schedule_check(&mut self, now: Instant) {
        self.check_at.get_or_insert(now + CHECK_INTERVAL_MS);
    }
}

impl PeerCore {
    /// Returns how long an elected leader may take to accept connections or to store its epoch, in
    /// ms. The limit doubles after every second failure, so that an ensemble that is slow as a
    /// whole still gets a leader.
    pub(super) fn attempt_limit_ms(&self) -> u64 {
        let limit_ms = ATTEMPT_LIMIT_MS << (self.health.failed_attempts / 2).min(10);
        limit_ms.min(self.config.connect_limit_ms())
    }

    /// Ends an attempt to lead or to reach a leader that did not succeed. Returns true if it counts as
    /// a failure: one that ends sooner was only a premature decision.
    pub(super) fn record_failed_attempt(&mut self) -> bool {
        let has_failed = self.now.instant - self.health.attempt_began_at >= FAILED_ATTEMPT_MS;
        self.health.failed_attempts += u32::from(has_failed);
        has_failed
    }

    /// Makes this server stand back in the election that is about to start, if it is unfit to lead.
    /// A server that has restored a database first tries to win, or the others would discard it.
    /// What the last leader found out about this server's ports counts only for the first attempt.
    pub(super) fn stand_back_if_unfit(&mut self) {
        if let Some(election) = &mut self.election {
            election.has_fast_disk = self.health.disk_wait_ms < DISK_SLOW_MS;
        }
        let is_unfit = self.health.disk_wait_ms >= DISK_SLOW_MS
            || self.health.failed_attempts == 0 && self.has_problem(Problem::Unreachable);
        let duration_ms = STAND_BACK_MS * self.attempt_limit_ms() / ATTEMPT_LIMIT_MS;
        let has_failed = std::mem::take(&mut self.health.has_failed_to_lead);
        if (has_failed || is_unfit && !self.is_restore_pending())
            && self.defect == HistoryDefect::None
            && let Some(election) = self.election.as_mut().filter(|it| it.may_stand_back())
        {
            election.stand_back(duration_ms);
        }
    }

    /// Runs the checks if they are due. `leader` is this server's leadership, if it has one.
    pub(super) fn on_health_timeout(&mut self, leader: Option<&mut Leader>) {
        let now = self.now.instant;
        let health = &mut self.health;
        if health.check_at.take_if(|at| *at <= now).is_none() {
            return;
        }

        let age_ms = health.batches.front().map_or(0, |&(_, since)| now - since);
        health.disk_wait_ms = (health.disk_wait_ms + CHECK_INTERVAL_MS).min(age_ms);
        if leader.is_some() || !health.batches.is_empty() {
            health.schedule_check(now);
        }

        let wait_ms = self.health.disk_wait_ms;
        self.report_own(Problem::DiskStalled, wait_ms >= DISK_STALL_MS);

        if let Some(leader) = leader {
            self.check_learners(leader);
            if age_ms == 0 || leader.are_all_disks_busy() {
                self.health.follower_wait_ms = age_ms;
            }
            if wait_ms >= DISK_SLOW_MS && !leader.is_in_discovery() {
                leader.sync_waiting_learners_from_memory();
            }

            if leader.is_established() {
                self.transfer_if_disk_is_stalled(leader);
            } else {
                // Writes of the last role may hold up the followers just as long.
                let is_storing_epoch = (1..=now - self.health.attempt_began_at).contains(&age_ms);
                let delay_ms = &mut self.health.own_disk_delay_ms;
                *delay_ms = match is_storing_epoch && leader.waits_only_for_own_disk() {
                    true => *delay_ms + CHECK_INTERVAL_MS,
                    false => delay_ms.saturating_sub(CHECK_INTERVAL_MS),
                };
            }
        }
    }

    fn check_learners(&mut self, leader: &mut Leader) {
        let now = self.now.instant;
        let me = self.server.options().server_id;
        let learners: Vec<_> = leader.learner_health().collect();
        let is_probe_due = self.health.probe_at <= now;
        if is_probe_due {
            self.health.probe_at = now + PORT_PROBE_INTERVAL_MS;
        }

        for learner in &learners {
            let sid = learner.sid;
            let heartbeat = learner.heartbeat;
            let is_disk_stalled = heartbeat.is_some_and(|heartbeat| heartbeat.is_disk_stalled);
            self.report(Problem::DiskStalled, sid, is_disk_stalled, None);
            self.report(Problem::Lagging, sid, learner.is_lagging, None);
            if is_probe_due && heartbeat.is_some() && self.config.view.may_lead(sid) {
                self.health.probes.entry(sid).or_default();
                self.out.control.push(DriverCommand::ProbePorts(sid));
            }
        }

        self.settle_probes(|sid| {
            let mut learners = learners.iter();
            learners.any(|learner| learner.sid == sid && learner.silence_ms <= SUSPICION_VALID_MS)
        });
        self.forget_problems(|sid| sid != me && learners.iter().all(|learner| learner.sid != sid));

        self.server
            .leases()
            .set_grace_ms(leader.common_grace().ms().into());
        let problems = self.health.problems.iter();
        leader.unreachable_learners = problems
            .filter_map(|&(problem, sid)| (problem == Problem::Unreachable).then_some(sid))
            .collect();
    }

    /// Records the result of a probe. A failure must still be confirmed.
    pub(super) fn on_ports_probed(&mut self, sid: ServerId, error: Option<String>) {
        match (error, self.health.probes.get_mut(&sid)) {
            (Some(error), Some(probe)) => *probe = Some((self.now.instant, error)),
            (Some(_), None) => {}
            (None, _) => {
                self.health.probes.remove(&sid);
                self.report(Problem::Unreachable, sid, false, None);
            }
        }
    }

    /// Reports the failed probes that heartbeats have outlasted. If a learner fell silent instead,
    /// its whole link was down, and the probe says nothing about its ports.
    fn settle_probes(&mut self, is_heard: impl Fn(ServerId) -> bool) {
        for (sid, probe) in std::mem::take(&mut self.health.probes) {
            match probe {
                _ if !is_heard(sid) => {}
                Some((at, error)) if self.now.instant - at > SUSPICION_VALID_MS => {
                    self.report(Problem::Unreachable, sid, true, Some(error));
                }
                _ => _ = self.health.probes.insert(sid, probe),
            }
        }
    }

    /// Returns why this server should give up a leadership that is not established yet. Apache
    /// servers wait for `initLimit` instead (ZOOKEEPER-3109).
    pub(super) fn check_attempt_to_lead(&mut self, leader: &Leader) -> Option<&'static str> {
        if self.is_outdated() {
            return Some("the ensemble was reconfigured");
        }

        let limit_ms = self.attempt_limit_ms();
        let is_restoring = self.is_restore_pending();
        // Voters with equally slow disks respond late, but shortly after each other.
        // Half of the limit leaves time for the next attempt.
        let is_stuck = self.now.instant - leader.progress_at >= limit_ms / 2;
        let election = self.election.as_mut()?;
        election.forget_unfit_voters(|sid| leader.is_learner_synced(sid));
        let joined = leader
            .learners()
            .iter()
            .map(|learner| learner.sid)
            .collect();

        if election.cannot_gather_quorum(&joined) {
            return Some("too many voters follow or vote for another server");
        }
        if is_stuck && election.reaches_no_quorum(&joined) {
            return Some("too many voters are unreachable");
        }
        // A response that takes a whole attempt is not merely slow, and a held voter can replace it.
        let is_overdue = self.now.instant - leader.epoch_sent_at >= limit_ms;
        let is_waiting =
            |sid| election.is_waiting_elsewhere(sid) || is_overdue && leader.is_held(sid);
        if is_stuck && leader.has_spare_quorum(is_waiting) {
            return Some("no quorum has joined in time, and other voters are waiting");
        }

        // An epoch takes two fsyncs. One of them may exceed the limit, or only their sum.
        let is_too_slow = leader.waits_only_for_own_disk()
            && (is_stuck && self.health.disk_wait_ms >= limit_ms
                || self.health.own_disk_delay_ms >= limit_ms);
        let is_replaceable =
            !is_restoring && election.may_stand_back() && election.has_quorum_of_faster_disks();
        (is_too_slow && is_replaceable)
            .then_some("this server's disk is too slow to establish the epoch")
    }

    /// Transfers a leadership that this server's disk holds up. A quorum of followers commits
    /// without that disk, so the leader stays until writers have to wait for it, and as long as no
    /// follower's disk is clearly faster. Apache learners disconnect their clients at every
    /// election, so with them it waits for `syncLimit`.
    fn transfer_if_disk_is_stalled(&self, leader: &mut Leader) {
        let limit_ms = match leader.learner_health().all(|it| it.heartbeat.is_some()) {
            true => DISK_SLOW_MS,
            false => self.config.tick_time_ms * u64::from(self.config.sync_limit),
        };
        let is_congested = leader.is_congested() && leader.is_disk_behind_quorum();
        if self.health.disk_wait_ms >= limit_ms.max(self.health.follower_wait_ms + DISK_SLOW_MS)
            && (is_congested || leader.is_quorum_waiting_for_log())
            && leader.step_down_reason().is_none()
            && leader.start_transfer(self.now.instant)
        {
            warn!("transferring leadership, because this server's disk is stalled");
        }
    }

    pub(super) fn has_problem(&self, problem: Problem) -> bool {
        let me = self.server.options().server_id;
        self.health.problems.contains(&(problem, me))
    }

    /// Records whether this server has `problem`, and logs a change.
    pub(super) fn report_own(&mut self, problem: Problem, is_present: bool) {
        self.report(problem, self.server.options().server_id, is_present, None);
    }

    /// Records whether the server `sid` has `problem`, and logs a change. `error` says why it cannot
    /// be connected to; without it, the message names its address.
    pub(super) fn report(
        &mut self,
        problem: Problem,
        sid: ServerId,
        is_present: bool,
        error: Option<String>,
    ) {
        let problems = &mut self.health.problems;
        if problems.contains(&(problem, sid)) == is_present {
            return;
        }

        problems.retain(|known| *known != (problem, sid));
        problems.extend(is_present.then_some((problem, sid)));
        self.server.metrics().problems.set(problem, sid, is_present);

        let subject = match sid == self.server.options().server_id {
            true => "this server".to_owned(),
            false => format!("server {sid}"),
        };
        let cause = error.or_else(|| {
            let address = self.config.view.server(sid)?.addresses.first()?;
            let quorum = address.quorum_port;
            let election = address.election_port;
            Some(format!("{}, ports {quorum} and {election}", address.host))
        });
        let cause = cause.map_or(String::new(), |cause| format!(" ({cause})"));

        match problem {
            _ if !is_present => info!("{subject} has recovered ({})", problem.metric_name()),
            Problem::DiskStalled => warn!(
                "the disk of {subject} is stalled: a write or fsync has not finished for \
                 {DISK_STALL_MS} ms; check the volumes of dataLogDir and dataDir"
            ),
            Problem::Lagging => warn!(
                "{subject} is falling behind the leader's proposals; check its disk, its CPU and \
                 its link to the leader"
            ),
            Problem::Unreachable => warn!(
                "{subject} could not lead: the leader cannot connect to it{cause}; open its quorum \
                 and election ports in the firewall, and check that it listens on the address that \
                 the other servers use"
            ),
        }
    }

    /// Drops the problems of the servers that this server can no longer observe.
    pub(super) fn forget_problems(&mut self, is_out_of_sight: impl Fn(ServerId) -> bool) {
        let problems = &mut self.health.problems;
        for (problem, sid) in problems.extract_if(.., |(_, sid)| is_out_of_sight(*sid)) {
            self.server.metrics().problems.set(problem, sid, false);
        }
    }
}
