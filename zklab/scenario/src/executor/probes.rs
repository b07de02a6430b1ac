//! Sends requests of the lab's own to the healed servers, whatever their status says.

use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use tokio::task::JoinSet;
use tokio::time::sleep;
use zklab_base::event::{LabEvent, LabEventKind};
use zklab_base::id::NodeId;
use zklab_ensemble::load::request_probe::{
    ProbeError, ProbeResult, ServerFeatures, probe_requests, probe_semantics,
};
use zklab_net::probe::login::is_lockout;
use zklab_net::probe::session::SessionError;

use super::Executor;
use crate::artifacts::facts::{
    Convergence, ProbeFailure, ProbeKind, ProbeResponse, TreeComparison,
};
use crate::spec::checks;
use crate::verdict::availability::{ProbeClass, classify_probe};

/// Interval between two attempts of a probe.
const RETRY_INTERVAL: Duration = Duration::from_millis(100);

impl Executor {
    /// Verifies that servers that report to have converged respond to every kind of request.
    /// Returns the longest time that was spent on failed attempts, in microseconds.
    pub(super) async fn probe_converged_servers(
        self: &Arc<Self>,
        convergence: &Convergence,
    ) -> u64 {
        if convergence.is_unrecovered() {
            return 0;
        }
        self.probe_all(ProbeKind::EachRequest).await
    }

    /// Verifies the exact responses of each server, and waits for the abandoned locks. This writes,
    /// so it runs last, and leaves the data of a failed case as it is.
    pub(crate) async fn verify_semantics(self: &Arc<Self>, convergence: &Convergence) {
        let has_exclusive_lab = self.records().facts.setup.has_exclusive_lab();
        let has_failed_probe = self.records().has_failed_probe;
        if !has_exclusive_lab
            || has_failed_probe
            || convergence.time_to_converge_us.is_none()
            || matches!(convergence.trees, TreeComparison::Different(..))
            || !self.crashed_nodes().is_empty()
        {
            return;
        }

        // An application that reads the whole tree would meet vanishing and unreadable znodes.
        let has_applications = self.records().facts.setup.has_applications;
        if !has_applications {
            self.probe_all(ProbeKind::Semantics).await;
        }
        self.decide_releases().await;
    }

    async fn probe_all(self: &Arc<Self>, kind: ProbeKind) -> u64 {
        let mut probes = JoinSet::new();
        for (node, address) in self.servers_to_probe().await {
            self.records().facts.last_probe = Some(kind);
            probes.spawn(Arc::clone(self).repeat_probe(kind, node, address));
        }
        probes.join_all().await.into_iter().max().unwrap_or(0)
    }

    /// Returns the servers that must accept the workload's clients.
    async fn servers_to_probe(&self) -> Vec<(NodeId, SocketAddr)> {
        let had_faults = self.lab.existing().is_some_and(|lab| lab.had_faults());
        if !self.plan.check.is_on(checks::AVAILABILITY) || had_faults {
            return Vec::new();
        }

        let mut left_out = self.excused_nodes();
        let is_removal = |event: &&LabEvent| matches!(event.kind, LabEventKind::NodeRemoved { .. });
        self.lab.events.with(|events| {
            left_out.extend(
                events
                    .iter()
                    .filter(is_removal)
                    .filter_map(|event| event.node),
            );
        });
        if self
            .current_facts()
            .await
            .configs()
            .any(|config| !config.leader_serves)
        {
            left_out.extend(
                self.lab
                    .status()
                    .await
                    .ok()
                    .and_then(|status| status.leader),
            );
        }

        let all = self.addresses.iter().copied();
        all.filter(|(node, _)| !left_out.contains(node)).collect()
    }

    async fn server_features(&self) -> ServerFeatures {
        let status = self.lab.status().await;
        let nodes = status.map(|status| status.nodes).unwrap_or_default();
        ServerFeatures::of(&self.current_facts().await.lab.starts, &nodes)
    }

    /// Runs the series of requests anonymously, or else with the login that the servers require.
    async fn run_script(
        &self,
        address: SocketAddr,
        timeout: Duration,
        features: &ServerFeatures,
    ) -> ProbeResult {
        let result = probe_semantics(address, timeout, features).await;
        if !matches!(&result, Err((_, ProbeError::Failed(error))) if is_lockout(error)) {
            return result;
        }

        let login = self.lab.login();
        let Some(features) = features.with_required_login(address, timeout, &login).await else {
            return result;
        };
        self.records().facts.has_probe_logged_in = true;
        probe_semantics(address, timeout, &features).await
    }

    /// Repeats a probe until it succeeds, or the verdict's rules need no further attempt. Records the
    /// last failure, or returns the microseconds that were spent before the success.
    async fn repeat_probe(
        self: Arc<Self>,
        kind: ProbeKind,
        node: NodeId,
        address: SocketAddr,
    ) -> u64 {
        let limit = Duration::from_micros(self.allowed().outage_us);
        let features = self.server_features().await;
        let begin_us = self.lab.timeline_now_us();
        let mut attempt_us = begin_us;
        loop {
            let result = match kind {
                ProbeKind::EachRequest => {
                    probe_requests(address, limit / 2, &self.lab.login()).await
                }
                ProbeKind::Semantics => self.run_script(address, limit / 2, &features).await,
            };
            let Err((request, error)) = result else {
                return attempt_us - begin_us;
            };

            let failure = ProbeFailure {
                node,
                during: begin_us..self.lab.timeline_now_us(),
                request,
                response: match error {
                    ProbeError::Wrong(_) => ProbeResponse::Wrong,
                    ProbeError::Failed(SessionError::Refused(code)) => ProbeResponse::Error(code),
                    ProbeError::Failed(_) => ProbeResponse::None,
                },
                error: error.to_string(),
            };
            let class = classify_probe(&self.records().facts, &failure);
            if class != ProbeClass::Unanswered
                || self.has_timed_out(begin_us, limit)
                || self.excused_nodes().contains(&node)
            {
                let mut records = self.records();
                records.has_failed_probe |= !matches!(class, ProbeClass::Explained(_));
                records.facts.failed_probes.push(failure);
                return 0;
            }
            sleep(RETRY_INTERVAL).await;
            attempt_us = self.lab.timeline_now_us();
        }
    }
}
