//! Sends requests of the lab's own to the healed servers, whatever their status says.

use std::net::SocketAddr;
use std::time::Duration;

use tokio::time::sleep;

use super::converge::Convergence;
use super::executor::Executor;
use super::liveness::missed;
use super::{Case, relay};
use crate::event::{LabEvent, LabEventKind};
use crate::id::NodeId;
use crate::load::request_probe::{
    AbandonedSession, ProbeError, ProbeResult, probe_requests, probe_semantics,
};
use crate::probe::session::SessionError;
use crate::scenario::verdict::errors;
use crate::scenario::verdict::outages::seconds;
use crate::scenario::verdict::tree_diff::TreeComparison;

/// Interval between two attempts of a probe.
const RETRY_INTERVAL: Duration = Duration::from_millis(100);

/// Returns true if a probe may leave znodes and sessions behind. In other cases, they would appear
/// in the user's own lab, to the user's programs, or in the relay's record of the clients.
fn tests_only_servers(case: &Case) -> bool {
    case.has_only_workload() && !relay::is_needed(&case.plan)
}

impl Executor {
    fn request_timeout(&self) -> Duration {
        Duration::from_micros(self.baseline.allowed.outage_us / 2)
    }

    /// Returns the servers that must accept the workload's clients.
    async fn servers_to_probe(&self) -> Vec<(NodeId, SocketAddr)> {
        let had_faults = self.lab.existing.as_ref().is_some_and(|it| it.had_faults());
        if !self.plan.check.availability || had_faults {
            return Vec::new();
        }
        let is_removal = |event: &&LabEvent| matches!(event.kind, LabEventKind::NodeRemoved { .. });
        let events = &self.lab.events;
        let mut left_out = events
            .with(|all| Vec::from_iter(all.iter().filter(is_removal).filter_map(|it| it.node)));
        if self.baseline.config.is_off("leaderServes") {
            left_out.extend(self.lab.status().await.ok().and_then(|it| it.leader));
        }
        let all = self.baseline.addresses.iter().copied();
        all.filter(|(id, _)| !left_out.contains(id)).collect()
    }

    /// Verifies that servers that report to have converged respond to every kind of request.
    /// Returns the microseconds that were spent on failed attempts.
    pub(super) async fn probe_converged_servers(&self, convergence: &Convergence) -> u64 {
        if convergence.is_unrecovered() {
            return 0;
        }
        let mut wasted_us = 0;
        for (node, address) in self.servers_to_probe().await {
            let probe = || probe_requests(address, self.request_timeout());
            let Some(us) = self.repeat_probe(node, probe).await else {
                return 0;
            };
            wasted_us += us;
        }
        wasted_us
    }

    /// Repeats a probe while a timeout or a lost session can explain its failure. Returns the
    /// microseconds that were spent on such attempts, or records a failure and returns `None`.
    async fn repeat_probe<F: Future<Output = ProbeResult>>(
        &self,
        node: NodeId,
        probe: impl Fn() -> F,
    ) -> Option<u64> {
        let begin_us = self.lab.timeline_now_us();
        let mut attempt_us = begin_us;
        while let Err((request, error)) = probe().await {
            let is_final = match error {
                ProbeError::Wrong(_) => true,
                ProbeError::Failed(SessionError::Refused(code)) => {
                    if errors::is_configured(code, &self.baseline.config) {
                        let note = format!("a setting ended the `requests` check at {request}");
                        self.records().probe_note = Some(note);
                        break;
                    }
                    !errors::is_session_error(code)
                }
                _ if self.baseline.limiting_setting.is_some() => break,
                _ if self.excused_nodes().contains(&node) => break,
                ProbeError::Failed(_) => false,
            };
            if is_final || self.has_timed_out(begin_us, self.request_timeout() * 2) {
                let got = format!("failed on {node} after the heal ({request}: {error})");
                let failure = missed("requests", got, "a correct response".to_owned());
                self.records().failed_probe.get_or_insert(failure);
                return None;
            }
            sleep(RETRY_INTERVAL).await;
            attempt_us = self.lab.timeline_now_us();
        }
        Some(attempt_us - begin_us)
    }

    /// Abandons a session on the first server that accepts it. Records a note if none does.
    pub(super) async fn abandon_session(&self, case: &Case) -> Option<AbandonedSession> {
        if !tests_only_servers(case) {
            return None;
        }
        let mut note = None;
        for (_, address) in self.servers_to_probe().await {
            match AbandonedSession::create(address, self.request_timeout()).await {
                Ok(session) => return Some(session),
                Err(error) => note = Some(format!("late expiry not checked: {error}")),
            }
        }
        self.records().probe_note = note;
        None
    }

    /// Verifies the exact responses of each server, and that the abandoned session has expired.
    /// This writes, so it runs last, and leaves the data of a failed case as it is.
    pub(super) async fn verify_semantics(
        &self,
        case: &Case,
        convergence: &Convergence,
        abandoned: Option<AbandonedSession>,
    ) {
        let has_failed_probe = self.records().failed_probe.is_some();
        if !tests_only_servers(case)
            || has_failed_probe
            || convergence.time_to_converge_us.is_none()
            || matches!(convergence.trees, TreeComparison::Different(..))
            || !self.crashed_nodes().is_empty()
        {
            return;
        }
        let (mut servers, excused) = (self.servers_to_probe().await, self.excused_nodes());
        servers.retain(|(node, _)| !excused.contains(node));
        let checks_acls = !self.baseline.config.is_on("skipACL");
        for &(node, address) in &servers {
            let probe = || probe_semantics(address, self.request_timeout(), checks_acls);
            if self.repeat_probe(node, probe).await.is_none() {
                return;
            }
        }
        if let Some((session, (_, address))) = abandoned.zip(servers.first()) {
            self.await_expiry(&session, *address).await;
        }
    }

    /// Waits for the expiry, unless the run was shorter than the session's timeout. Each new leader
    /// starts that timeout again, so the limit counts from now.
    async fn await_expiry(&self, session: &AbandonedSession, address: SocketAddr) {
        let (allowed, begin_us) = (self.baseline.allowed, self.lab.timeline_now_us());
        if begin_us - self.begin_us < allowed.min_session_us {
            return;
        }
        let limit = Duration::from_micros(allowed.min_session_us + allowed.outage_us);
        loop {
            let is_last = self.has_timed_out(begin_us, limit);
            match session.has_znode(address, self.request_timeout()).await {
                Ok(false) => return,
                _ if !is_last => sleep(RETRY_INTERVAL).await,
                Ok(true) => break,
                Err(error) => {
                    self.records().probe_note = Some(format!("late expiry not checked: {error}"));
                    return;
                }
            }
        }
        let age = seconds(self.lab.timeline_now_us() - self.begin_us);
        let got = format!(
            "had not deleted the ephemeral {} {age} after its client left",
            session.path
        );
        let wanted = format!(
            "that after the session timeout of {}",
            seconds(allowed.min_session_us)
        );
        self.records()
            .failed_probe
            .get_or_insert(missed("expiry", got, wanted));
    }
}
