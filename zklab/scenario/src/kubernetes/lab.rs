//! Presents the pods of a StatefulSet as a lab: observes them, and accepts a supervisor's requests.

use std::fs::{self, File};
use std::path::PathBuf;
use std::process::Stdio;
use std::sync::Arc;
use std::time::Duration;

use serde_json::{Value, json};
use tokio::io::{AsyncBufReadExt, BufReader};
use tokio::sync::{Mutex, mpsc, watch};
use tokio::time::{sleep, timeout};
use zklab_base::clock::now_us;
use zklab_base::error::{ErrorContext, Exit, LabError};
use zklab_base::event::{FaultKind, LabEventKind};
use zklab_ensemble::cluster::faults::Fault as ActiveFault;
use zklab_ensemble::cluster::select;
use zklab_ensemble::cluster::status::Status;
use zklab_ensemble::fault::amount::Unit;
use zklab_ensemble::fault::heal::{HealReport, HealRequest, heal_kind_filter};
use zklab_ensemble::fault::process::{KillRequest, RestartRequest, StartRequest, StopRequest};
use zklab_ensemble::fault::request::FaultRequest;
use zklab_ensemble::load::LoadHandle;
use zklab_ensemble::supervisor::protocol::{FaultReply, FaultResponse, Request};

use super::agent_client::AgentClient;
use super::cleanup::RunScope;
use super::job::RunningJob;
use super::kubectl;
use super::outage::OutageMode;
use super::protocol::{AgentRequest, ProbeReport};
use super::state::{ClusterState, StartedContainer};
use super::support::unsupported;
use super::target::ClusterTarget;
use crate::artifacts::facts::TreeComparison;
use crate::observe::events::ReceivedEvents;
use crate::plan::{Plan, PlannedStep, StepTrigger};
use crate::spec::condition::WhenCondition;

/// Interval at which the agent's connection is checked.
const HEARTBEAT_INTERVAL: Duration = Duration::from_secs(5);
/// Interval between two attempts to watch the pods.
const WATCH_RETRY_INTERVAL: Duration = Duration::from_secs(1);
/// Number of consecutive failures to watch the pods after which the case ends.
const WATCH_FAILURES_MAX: u32 = 5;
/// Smallest factor for the runner's timeouts, because pods and DNS are slow at any `tickTime`.
const TIMEOUT_FACTOR_MIN: u32 = 10;

/// The ensemble of one case in a cluster.
#[derive(Debug)]
pub(crate) struct ClusterLab {
    pub(super) target: Arc<ClusterTarget>,
    pub(super) scope: RunScope,
    pub(super) plan: Plan,
    pub(super) job: RunningJob,
    pub(super) agent: AgentClient,
    pub(super) state: watch::Sender<ClusterState>,
    /// Mirror of the workload's progress, and its stop request.
    pub(crate) workload: LoadHandle,
    /// Locked while a step terminates servers.
    pub(super) outage_lock: Mutex<()>,
    pub(crate) events: Arc<ReceivedEvents>,
    /// Time on this host's clock to which event times are relative.
    pub(crate) start_us: u64,
    /// Parent of the directories that receive the server logs.
    pub(crate) log_dir: PathBuf,
}

impl ClusterLab {
    /// Starts the agent in the Job, and begins to observe the pods.
    pub(super) async fn start(
        target: &Arc<ClusterTarget>,
        scope: &RunScope,
        plan: &Plan,
        job: RunningJob,
        log_dir: PathBuf,
    ) -> Result<Arc<Self>, LabError> {
        let (agent, reports) =
            AgentClient::connect(&target.kubectl, &job.pod, target.replicas).await?;

        let events = Arc::<ReceivedEvents>::default();
        let start_us = now_us();
        let state = ClusterState::new(Arc::clone(target), Arc::clone(&events), start_us);
        let lab = Arc::new(Self {
            target: Arc::clone(target),
            scope: scope.clone(),
            plan: plan.clone(),
            job,
            agent,
            state: watch::Sender::new(state),
            workload: LoadHandle::default(),
            outage_lock: Mutex::default(),
            events,
            start_us,
            log_dir,
        });

        lab.spawn(Arc::clone(&lab).watch_pods());
        lab.spawn(Arc::clone(&lab).send_heartbeats());
        tokio::spawn(Arc::clone(&lab).receive_probes(reports));
        Ok(lab)
    }

    /// Runs a background task whose failure ends the case. The task ends with the runtime.
    pub(super) fn spawn(
        self: &Arc<Self>,
        task: impl Future<Output = Result<(), LabError>> + Send + 'static,
    ) {
        let lab = Arc::clone(self);
        tokio::spawn(async move { task.await.map_err(|error| lab.record_error(error)) });
    }

    /// Changes the state, and wakes the tasks that wait for a change.
    pub(super) fn update<T>(&self, change: impl FnOnce(&mut ClusterState) -> T) -> T {
        let mut result = None;
        self.state.send_modify(|state| result = Some(change(state)));
        result.expect("the closure has run")
    }

    /// Waits until the state satisfies `is_reached`. Returns false after `limit`.
    pub(super) async fn wait_until(
        &self,
        limit: Duration,
        is_reached: impl FnMut(&ClusterState) -> bool,
    ) -> bool {
        let mut changes = self.state.subscribe();
        timeout(limit, changes.wait_for(is_reached)).await.is_ok()
    }

    /// Ends the case if the error is one of the cluster, and not one of the servers or the plan.
    pub(super) fn record_error(&self, error: LabError) -> LabError {
        if matches!(error.exit, Exit::Environment | Exit::Inconclusive) {
            self.update(|state| state.fail(error.clone()));
        }
        error
    }

    pub(super) fn status(&self) -> Status {
        let mut status = self.state.borrow().status();
        // The profile was read successfully when the plan was checked.
        status.sites = self.plan.sites(self.target.replicas).unwrap_or_default();
        status
    }

    /// Extends a timeout of the runner to the pace of the cluster.
    pub(crate) fn scale_timeout(&self, timeout: Duration) -> Duration {
        timeout.saturating_mul(self.target.tick_factor().max(TIMEOUT_FACTOR_MIN))
    }

    /// Reports the delay of a step that is aimed at an event or a state, and returns its effect.
    /// A step that follows its event by more than a tick has not tested what the scenario
    /// specifies.
    ///
    /// The step's triggers fired at `due_us`, and its request was sent at `sent_us`. Returns why
    /// an effect that `is_certain` counts only in part, if it does.
    pub(crate) fn check_injection_delay(
        &self,
        step: &PlannedStep,
        (due_us, sent_us): (u64, u64),
        is_certain: bool,
    ) -> Option<String> {
        let follows_event = match (&step.when, &step.after) {
            (Some(WhenCondition::Event { .. }), _) | (_, Some(StepTrigger::Event(..))) => true,
            (Some(WhenCondition::State { .. } | WhenCondition::Quorum(_)), _) => false,
            _ => return None,
        };

        let injected_us = self.events.with(|events| {
            let mut later = events.iter().filter(|event| event.t_us >= sent_us);
            let fault = later.find(|event| matches!(event.kind, LabEventKind::FaultOn(_)));
            fault.map_or(sent_us, |event| event.t_us)
        });
        let delay_us = injected_us.saturating_sub(due_us);
        let delay = Unit::Time.render(delay_us / 1000 * 1000);

        if follows_event && delay_us > self.plan.lab.tick_us && !step.optional && is_certain {
            return Some(format!(
                "it took effect {delay} after its trigger, which is more than a tick"
            ));
        }

        let note = format!("step {} took effect {delay} after its trigger", step.id);
        self.update(|state| state.note_difference(note));
        None
    }

    /// Compares the nodes' data trees. Returns `None` unless they are at the same zxid.
    pub(crate) async fn compare_trees(&self, status: &Status) -> Option<TreeComparison> {
        let request = AgentRequest::CompareTrees(Box::new(status.clone()));
        let response = self.agent.call_and_wait(request).await;
        response.map_err(|error| self.record_error(error)).ok()?
    }

    /// Returns the start of the event timeline on the Job's clock, which the history's times use.
    pub(crate) fn start_on_job_clock_us(&self) -> u64 {
        self.agent.to_agent_time(self.start_us)
    }

    /// Executes a request as a lab's supervisor would.
    ///
    /// # Errors
    /// Fails if a selector matches no node, or the cluster fails. The latter also ends the case.
    pub(crate) async fn handle(self: &Arc<Self>, request: Request) -> Result<Value, LabError> {
        let response = match request {
            Request::Status => Ok(json!(self.status())),
            Request::Fault(fault) => self.apply(fault).await.map(|reply| {
                let injected = Vec::new();
                json!(FaultResponse { reply, injected })
            }),
            _ => Err(unsupported("a cluster does not support this request")),
        };
        response.map_err(|error| self.record_error(error))
    }

    async fn apply(self: &Arc<Self>, fault: FaultRequest) -> Result<FaultReply, LabError> {
        Ok(match &fault {
            FaultRequest::Kill(KillRequest {
                nodes,
                restart_after_ms,
                ..
            }) => FaultReply::Action(
                self.stop_nodes(nodes, FaultKind::Kill, *restart_after_ms)
                    .await?,
            ),
            FaultRequest::Stop(StopRequest { nodes, for_ms, .. }) => {
                FaultReply::Action(self.stop_nodes(nodes, FaultKind::Stop, *for_ms).await?)
            }
            FaultRequest::Start(StartRequest { nodes }) => {
                FaultReply::Action(self.start_nodes(nodes).await?)
            }
            FaultRequest::Restart(RestartRequest {
                nodes,
                rolling,
                hard,
                ..
            }) => {
                let mode = OutageMode {
                    is_abrupt: *hard,
                    is_rolling: *rolling,
                };
                FaultReply::Action(self.restart_nodes(nodes, mode).await?)
            }
            FaultRequest::Heal(HealRequest { what, core, .. }) => {
                FaultReply::Heal(Box::new(self.heal(what.as_deref(), core).await?))
            }
            FaultRequest::LinkReset(_) => {
                let begin_us = now_us();
                let healed = self
                    .heal_matching(|fault| fault.what == FaultKind::Link)
                    .await?;
                FaultReply::Heal(Box::new(self.heal_report(healed, begin_us)))
            }
            _ => self.inject_chaos(&fault).await?,
        })
    }

    async fn heal(&self, what: Option<&str>, core: &[String]) -> Result<HealReport, LabError> {
        let status = self.status();
        let begin_us = now_us();
        let core = select::nodes(&status, core)?;
        let is_selected = |fault: &ActiveFault| match heal_kind_filter(what) {
            _ if !core.is_empty() => fault.nodes.iter().all(|node| core.contains(node)),
            Some(is_healed_kind) => is_healed_kind(fault.what),
            None => what == Some(&fault.id),
        };

        let healed = self.heal_matching(is_selected).await?;
        if let Some(id) = what.filter(|_| healed.is_empty() && heal_kind_filter(what).is_none()) {
            return Err(LabError::usage(format!("unknown fault {id:?}")));
        }

        Ok(self.heal_report(healed, begin_us))
    }

    fn heal_report(&self, healed: Vec<String>, begin_us: u64) -> HealReport {
        let status = self.status();
        HealReport {
            v: 1,
            cmd: "heal".to_owned(),
            lab: status.lab,
            healed,
            effective_us: now_us() - begin_us,
            first_delivery_ms: None,
            serving_ms: None,
            lagging: Vec::new(),
            account: None,
            serving: status.have,
            voters: status.voters,
            exit: Exit::Ok,
        }
    }

    /// Heals the selected faults, and returns their ids. Does not wait for new pods.
    pub(super) async fn heal_matching(
        &self,
        is_selected: impl Fn(&ActiveFault) -> bool,
    ) -> Result<Vec<String>, LabError> {
        let mut faults = self.state.borrow().faults.clone();
        faults.retain(is_selected);
        let ids = faults.iter().map(|fault| fault.id.clone()).collect();
        let (outages, others): (Vec<_>, Vec<_>) =
            (faults.into_iter()).partition(|fault| fault.what.ends_processes());
        self.remove_chaos(&others).await?;
        for outage in &outages {
            self.end_outage(outage).await?;
        }
        Ok(ids)
    }

    /// Heals faults after `after_ms`, if a duration is given.
    pub(super) fn heal_later(self: &Arc<Self>, ids: Vec<String>, after_ms: Option<u64>) {
        let (lab, Some(after_ms)) = (Arc::clone(self), after_ms) else {
            return;
        };
        self.spawn(async move {
            sleep(Duration::from_millis(after_ms)).await;
            let healed = lab.heal_matching(|fault| ids.contains(&fault.id)).await;
            healed.map(drop)
        });
    }

    /// Sends the nodes' current addresses to the agent.
    pub(super) async fn publish_addresses(&self) -> Result<(), LabError> {
        let addresses = self.state.borrow().addresses();
        self.agent.call(AgentRequest::SetAddresses(addresses)).await
    }

    async fn send_heartbeats(self: Arc<Self>) -> Result<(), LabError> {
        loop {
            sleep(HEARTBEAT_INTERVAL).await;
            self.agent.call::<u64>(AgentRequest::ReadClock).await?;
        }
    }

    async fn receive_probes(self: Arc<Self>, mut reports: mpsc::Receiver<ProbeReport>) {
        while let Some(report) = reports.recv().await {
            self.workload
                .set_progress(!report.is_setup_pending, report.acknowledged_writes);
            let at_us = self.agent.to_host_time(report.at_us);
            self.update(|state| state.on_probe(at_us, report));
        }
    }

    /// Follows the states of the pods. A watch ends after its timeout, and is then started again.
    async fn watch_pods(self: Arc<Self>) -> Result<(), LabError> {
        let selector = self.target.pod_selector();
        let options = [
            "--watch",
            "--output-watch-events",
            "--output=json",
            "--request-timeout=5m",
        ];
        let args = [&["get", "pods", &selector], &options[..]].concat();

        let mut failures = 0;
        loop {
            let mut child = kubectl::spawn(&mut self.target.kubectl.command(&args))?;
            let stdout = child.stdout.take().expect("the standard output is a pipe");
            let mut lines = BufReader::new(stdout).lines();
            while let Ok(Some(line)) = lines.next_line().await {
                let event: Value = serde_json::from_str(&line)
                    .doing(|| "kubectl printed an invalid watch event".to_owned())?;
                let pod = &event["object"];
                let is_gone = event["type"] == "DELETED";
                if let Some(container) = self.update(|state| state.on_pod(now_us(), pod, is_gone)) {
                    self.save_log(&container)?;
                }
                self.publish_addresses().await?;
                failures = 0;
            }

            failures += 1;
            let exit = kubectl::finish(child, "get pods --watch").await;
            if failures > WATCH_FAILURES_MAX {
                exit?;
            }
            sleep(WATCH_RETRY_INTERVAL).await;
        }
    }

    /// Appends a container's log to its node's `server.log`, until the container exits.
    fn save_log(&self, container: &StartedContainer) -> Result<(), LabError> {
        let dir = self.log_dir.join(container.node.to_string());
        let cannot = || format!("cannot write to {}", dir.display());
        fs::create_dir_all(&dir).doing(cannot)?;
        let mut options = File::options();
        let file = options
            .create(true)
            .append(true)
            .open(dir.join("server.log"));
        let (pod, name) = (
            self.target.pod_name(container.node),
            self.target.container_arg(),
        );
        let tail = if container.predates_run {
            "--tail=0"
        } else {
            "--tail=-1"
        };
        let mut command = (self.target.kubectl).command(&["logs", &pod, &name, "--follow", tail]);
        command.stdout(file.doing(cannot)?).stderr(Stdio::null());
        let mut child = kubectl::spawn(&mut command)?;
        tokio::spawn(async move { child.wait().await });
        Ok(())
    }
}
