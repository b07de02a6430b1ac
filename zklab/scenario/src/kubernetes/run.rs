//! What one case creates in a cluster: the Job, its workload, and their removal.

use std::fs::{self, File};
use std::path::{Path, PathBuf};
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use tokio::process::Child;
use tokio::sync::watch;
use tokio::time::{sleep, timeout};
use zklab_base::error::{ErrorContext, Exit, LabError};
use zklab_ensemble::cluster::status::NodeState;
use zklab_ensemble::load::session_log::SessionLog;

use super::cleanup::RunScope;
use super::lab::ClusterLab;
use super::outage::POD_START_TIMEOUT;
use super::protocol::{AgentRequest, HISTORY_FILE, WorkloadResult, WorkloadSpec};
use super::state::ClusterState;
use super::target::ClusterTarget;
use super::{job, kubectl};
use crate::artifacts::facts::{LabPlace, RunFacts};
use crate::artifacts::record::{CheckResult, LOGS_STAY_IN_CLUSTER};
use crate::observe::host_monitor::HostReading;
use crate::plan::Plan;
use crate::spec::checks;
use crate::workload::{self, LoadTask};

/// Maximum time for all servers to serve before the first step.
const READY_TIMEOUT: Duration = Duration::from_secs(30);
/// Interval at which the workload's stop request is checked.
const STOP_POLL_INTERVAL: Duration = Duration::from_millis(10);
/// Maximum time for the agent to delete the workload's znodes.
const DELETE_ZNODES_TIMEOUT: Duration = Duration::from_secs(90);

/// What a case has created in a cluster so far. It remains available if the case ends early.
pub(crate) struct ClusterRun {
    target: Arc<ClusterTarget>,
    scope: RunScope,
    /// The process that cleans up if this one dies.
    _watchdog: Child,
    lab: watch::Sender<Option<Arc<ClusterLab>>>,
    /// The workload's root znode, once it is known.
    workload_root: Option<String>,
    /// The stalls of the Job, which affect the measured times, and the sessions of its writers.
    job: Arc<OnceLock<(HostReading, SessionLog)>>,
}

impl ClusterRun {
    /// Starts the watchdog of a case that has not created anything yet.
    pub(crate) fn new(target: &Arc<ClusterTarget>) -> Result<Self, LabError> {
        let scope = RunScope::new(target);
        Ok(Self {
            target: Arc::clone(target),
            _watchdog: scope.start_watchdog()?,
            scope,
            lab: watch::Sender::default(),
            workload_root: None,
            job: Arc::default(),
        })
    }

    /// Returns the pods, once the Job has started.
    pub(crate) fn lab(&self) -> Option<Arc<ClusterLab>> {
        self.lab.borrow().clone()
    }

    /// Returns a future that completes if the run is interrupted, or the cluster or the Job fails.
    pub(crate) fn failure(&self) -> impl Future<Output = LabError> + use<> {
        let mut interrupt = self.target.interrupt.subscribe();
        let mut labs = self.lab.subscribe();
        let failure = async move {
            let lab = labs.wait_for(Option::is_some).await.ok()?.clone()?;
            let has_failed = |state: &ClusterState| state.failure.is_some();
            lab.wait_until(Duration::MAX, has_failed).await;
            lab.state.borrow().failure.clone()
        };

        async move {
            tokio::select! {
                _ = interrupt.wait_for(|is_set| *is_set) => {
                    LabError::new(Exit::Interrupted, "the run was interrupted")
                }
                Some(error) = failure => error,
            }
        }
    }

    /// Starts the Job, and waits until the pods are one healthy ensemble.
    pub(crate) async fn start_lab(
        &self,
        plan: &Plan,
        log_dir: &Path,
    ) -> Result<Arc<ClusterLab>, LabError> {
        self.target.check_unchanged().await?;
        let job = job::start(&self.target, &self.scope).await?;
        let lab =
            ClusterLab::start(&self.target, &self.scope, plan, job, log_dir.to_owned()).await?;
        self.lab.send_replace(Some(Arc::clone(&lab)));

        await_healthy(&lab).await?;
        Ok(lab)
    }

    /// Applies the link profile, starts the workload, and waits for its first writes.
    pub(crate) async fn start_workload(
        &mut self,
        lab: &Arc<ClusterLab>,
        history: PathBuf,
    ) -> Result<LoadTask, LabError> {
        let roots: Vec<String> = lab.agent.call(AgentRequest::ListWorkloadRoots).await?;
        if !roots.is_empty() {
            let note = format!("znodes of other workloads exist: {}", roots.join(" "));
            lab.update(|state| state.note_difference(note));
        }
        if let Some(note) = lab.target.size_note(&lab.plan) {
            lab.update(|state| state.note_difference(note));
        }
        if lab.plan.lab.setup.needs_new_servers() {
            let note = "the scenario's server settings were not applied";
            lab.update(|state| state.note_difference(note.to_owned()));
        }
        lab.apply_profile().await?;

        let job = Arc::clone(&self.job);
        let of_workload = Arc::clone(lab);
        let workload = tokio::spawn(async move {
            let result = run_workload(&of_workload, &history).await;
            let (result, reading) = result.map_err(|error| of_workload.record_error(error))?;
            job.get_or_init(|| (reading, result.sessions));
            Ok(result.summary)
        });

        workload::wait_for_setup(&lab.workload, Ok(&workload)).await;

        let mut new_roots: Vec<String> = lab.agent.call(AgentRequest::ListWorkloadRoots).await?;
        new_roots.retain(|root| !roots.contains(root));
        self.workload_root = new_roots.pop().filter(|_| new_roots.is_empty());

        workload::wait_for_first_writes(&lab.workload, Ok(&workload)).await;
        if workload.is_finished() {
            let error = workload.await.ok().and_then(Result::err);
            let cause = error.map_or_else(String::new, |error| error.cause);
            return Err(LabError::environment(format!(
                "the workload failed to start: {cause}"
            )));
        }

        Ok(workload)
    }

    /// Checks that neither the cluster nor the Job has failed, and that the StatefulSet is the same.
    pub(crate) async fn confirm(&self) -> Result<(), LabError> {
        let unchanged = self.target.check_unchanged().await;
        let failure = self
            .lab()
            .and_then(|lab| lab.state.borrow().failure.clone());
        failure.map_or(unchanged, Err)
    }

    /// Adds what the Job and the cluster have observed to `facts`, and returns the Job's stalls.
    pub(crate) fn add_facts(&self, facts: &mut RunFacts) -> HostReading {
        let (host, sessions) = self.job.get().cloned().unwrap_or_default();
        facts.setup.has_writers = !sessions.sessions.is_empty();
        facts.sessions = sessions;
        facts.data.logs = Some(CheckResult::skipped(checks::LOGS, LOGS_STAY_IN_CLUSTER));

        if let Some(lab) = self.lab() {
            let state = lab.state.borrow();
            facts.setup.place = LabPlace::Kubernetes {
                awaited_pods: state.has_quorum_awaited_pods,
            };
            facts.notes.extend(state.differences.iter().cloned());
        }
        host
    }

    /// Removes everything that the case has created. Attempts every part, and reports all failures.
    pub(crate) async fn clean_up(&self, has_run_steps: bool) -> Result<(), LabError> {
        let scope = &self.scope;
        let mut results = Vec::new();
        if let Some(lab) = self.lab() {
            // A failure is reported by the second attempt below.
            if scope.remove_faults().await.is_ok() && has_run_steps {
                let can_delete = |state: &ClusterState| state.status().quorum;
                let has_failed = lab.state.borrow().failure.is_some();
                let limit = if has_failed {
                    READY_TIMEOUT
                } else {
                    POD_START_TIMEOUT
                };
                lab.wait_until(limit, can_delete).await;
            }

            let delete = lab.agent.call_and_wait::<()>(AgentRequest::DeleteZnodes);
            let deleted = timeout(DELETE_ZNODES_TIMEOUT, delete).await;
            let deleted = deleted.unwrap_or_else(|_| Err(LabError::environment("timed out")));
            let root = self.workload_root.as_deref().unwrap_or("/load-N");
            results.push(deleted.doing(|| {
                format!("the workload's znode {root} may remain (remove it with `deleteall`)")
            }));

            // A request that was in flight when the case ended may have taken effect since.
            results.push(scope.remove_faults().await);
        }
        results.push(scope.remove_job().await);

        let errors = results.into_iter().filter_map(Result::err);
        let causes: Vec<String> = errors.map(|error| error.cause).collect();
        match causes.is_empty() {
            true => Ok(()),
            false => Err(LabError::environment(causes.join("; "))),
        }
    }
}

/// Waits until all servers serve under one leader, because faults must not hit a degraded ensemble.
async fn await_healthy(lab: &ClusterLab) -> Result<(), LabError> {
    let is_healthy = |state: &ClusterState| {
        let status = state.status();
        let leaders = status.nodes.iter().filter(|node| node.is_leader()).count();
        let mut states = status.nodes.iter().map(|node| node.state);
        leaders == 1 && states.all(|state| state == NodeState::Serving)
    };
    if lab.wait_until(READY_TIMEOUT, is_healthy).await {
        return Ok(());
    }

    let nodes = lab.status().nodes.into_iter().map(|node| {
        let state = match (node.role, node.state) {
            (Some(role), _) => role.to_string(),
            (None, NodeState::Looking) => "not serving".to_owned(),
            (None, _) => "unreachable".to_owned(),
        };
        format!("{} {state}", lab.target.pod_name(node.id))
    });
    Err(LabError::environment(format!(
        "the pods are not one healthy ensemble, so no fault was injected: {}; the Job must reach \
         port {} without TLS, and the servers must allow `srvr`",
        Vec::from_iter(nodes).join(", "),
        lab.target.client_port
    )))
}

/// Runs the workload in the Job until a stop is requested, and downloads its history.
async fn run_workload(
    lab: &ClusterLab,
    history: &Path,
) -> Result<(WorkloadResult, HostReading), LabError> {
    let plan = &lab.plan;
    let request = AgentRequest::RunWorkload(WorkloadSpec {
        ensemble: lab.target.name(),
        clients: plan.clients,
        via: plan.via.as_str().to_owned(),
        rate: plan.rate,
        mix: plan.mix.clone(),
        session_timeout_us: plan.session_timeout_us,
        seed: plan.load_seed(),
        origin_us: lab.agent.to_agent_time(lab.start_us),
    });

    let forward_stop = async {
        while !lab.workload.is_stopped() {
            sleep(STOP_POLL_INTERVAL).await;
        }
        lab.agent.call::<()>(AgentRequest::StopWorkload).await
    };
    let run = lab.agent.call_and_wait::<WorkloadResult>(request);
    let (result, ()) = tokio::try_join!(run, forward_stop)?;

    let cannot = || format!("cannot write {}", history.display());
    let copy = [
        "exec",
        &lab.job.pod,
        "--container=zklab",
        "--",
        "cat",
        HISTORY_FILE,
    ];
    let mut command = lab.target.kubectl.command(&copy);
    command.stdout(File::create(history).doing(cannot)?);
    kubectl::finish(kubectl::spawn(&mut command)?, "exec cat").await?;

    let received = fs::metadata(history).doing(cannot)?.len();
    let expected = result.history_bytes;
    if received != expected {
        return Err(LabError::environment(format!(
            "received {received} of the history's {expected} bytes from the Job"
        )));
    }

    let host = HostReading {
        stall_us: result.stall_us,
        stall_end_us: lab.agent.to_host_time(result.stall_end_us),
        busy_percent: result.busy_percent,
    };
    Ok((result, host))
}
