//! Runs one case in a cluster: starts the Job, executes the plan, cleans up and saves the results.

use std::fs::{self, File};
use std::path::Path;
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use tokio::time::{sleep, timeout};
use zklab_base::clock::{ms, now_us};
use zklab_base::error::{ErrorContext, Exit, LabError};
use zklab_base::event::LabEvent;
use zklab_ensemble::cluster::status::NodeState;
use zklab_ensemble::fault::amount::Unit;
use zklab_ensemble::load::session_log::SessionLog;

use super::cleanup::RunScope;
use super::lab::ClusterLab;
use super::outage::POD_START_TIMEOUT;
use super::protocol::{AgentRequest, HISTORY_FILE, WorkloadResult, WorkloadSpec};
use super::state::ClusterState;
use super::target::ClusterTarget;
use super::{job, kubectl, runtime, text};
use crate::apptest::command::shell_join;
use crate::artifacts::facts::{LabPlace, RunFacts};
use crate::artifacts::record::{
    CheckResult, KUBERNETES_NETWORK, LOGS_STAY_IN_CLUSTER, RunRecord, Verdict,
};
use crate::artifacts::{RunDir, checksums};
use crate::executor::Executor;
use crate::lab::Lab;
use crate::observe::host_monitor::HostReading;
use crate::program::ProgramRunner;
use crate::runner::{Case, recording, shell_path};
use crate::spec::{builtin, checks};
use crate::{runner, verdict};

/// Maximum time for all servers to serve before the first step.
const READY_TIMEOUT: Duration = Duration::from_secs(30);
/// Interval at which the workload's stop request is checked.
const STOP_POLL_INTERVAL: Duration = Duration::from_millis(10);
/// Maximum time for the agent to delete the workload's znodes.
const DELETE_ZNODES_TIMEOUT: Duration = Duration::from_secs(90);

/// What a case has produced so far. It remains available if the case ends early.
#[derive(Default)]
struct CaseProgress {
    lab: Option<Arc<ClusterLab>>,
    executor: Option<Arc<Executor>>,
    /// The workload's root znode, once it is known.
    workload_root: Option<String>,
    /// The stalls of the Job, which affect the measured times, and the sessions of its writers.
    job: Arc<OnceLock<(HostReading, SessionLog)>>,
}

impl ClusterTarget {
    /// Runs a case and writes its run directory.
    ///
    /// # Errors
    /// Fails if the run directory cannot be written. Failures of the cluster are in the verdict.
    pub fn run(self: &Arc<Self>, case: &Case) -> Result<RunRecord, LabError> {
        let run_dir = RunDir::create(&case.folder)?;
        case.save_plan(&run_dir)?;

        let start_us = now_us();
        let scope = RunScope::new(self);
        let mut record = self.label_record(case, runner::initial_record(case, start_us));
        let mut progress = CaseProgress::default();
        let (outcome, events, cleanup) = runtime()?.block_on(async {
            let _watchdog = scope.start_watchdog()?;
            let mut interrupt = self.interrupt.subscribe();
            let outcome = tokio::select! {
                outcome = self.execute(case, &scope, &run_dir, &mut progress) => outcome,
                _ = interrupt.wait_for(|is_set| *is_set) => {
                    Err(LabError::new(Exit::Interrupted, "the run was interrupted"))
                }
            };
            // Copy the events now, because the cleanup is not part of the run.
            let lab = progress.lab.as_deref();
            let events = lab.map(|lab| lab.events.with(<[LabEvent]>::to_vec));
            let cleanup = clean_up(&scope, &progress).await;
            Ok::<_, LabError>((outcome, events.unwrap_or_default(), cleanup))
        })?;

        if let Some(lab) = &progress.lab {
            // Reports subtract this time from those in the history, which are on the Job's clock.
            record.lab_start_us = lab.agent.to_agent_time(lab.start_us);
        }
        let facts = outcome.map(|()| collect_facts(case, &progress, &events, &mut record));
        if let Some(executor) = &progress.executor {
            recording::save_timeline(executor, &run_dir, &events)?;
        }
        for node in self.nodes().map(|node| run_dir.file(&node.to_string())) {
            // A node whose container never ran has no log.
            let _ = fs::rename(node.join("server.log"), node.join("log"));
        }

        let cleanup_error = cleanup.err().map(|error| error.to_string());
        match facts {
            Ok(mut facts) => {
                facts.host.cleanup_error = cleanup_error;
                recording::conclude(&run_dir, facts, &mut record)?;
            }
            Err(error) => record_error(&mut record, error, cleanup_error),
        }
        record.exit = record.verdict.exit().code();
        record.ms = ms(now_us() - start_us);
        // The servers' logs grow until their readers are dropped.
        drop(progress);
        record.files = checksums::of_evidence(run_dir.path())?;
        run_dir.write_json("run.json", &record)?;
        Ok(record)
    }

    /// Returns the record with the cluster as the environment of the case.
    pub fn label_record(&self, case: &Case, mut record: RunRecord) -> RunRecord {
        let plan = &case.plan;
        let image = text(&self.container["image"]);
        let is_available = Path::new(&plan.file).exists() || builtin::by_name(&plan.file).is_some();
        let file = match is_available {
            true => shell_path(&plan.file),
            false => shell_path(case.folder.join("scenario.toml")),
        };
        let options = [
            format!("--kubernetes={}", self.name()),
            format!("--context={}", self.kubectl.context),
            format!("--job-image={}", self.job_image),
            format!("--tick={}", Unit::Time.render(plan.lab.tick_us)),
            format!("--client-port={}", self.client_port),
        ];
        let options = shell_join(&options.map(Into::into));
        record.repro = format!("zklab run {file} --seed {} {options}", plan.seed);
        record.shrink.clear();

        record.net = KUBERNETES_NETWORK.to_owned();
        record.server = format!("{} ({image})", case.servers.word);
        let pods = self
            .nodes()
            .map(|node| (node, format!("pod {}", self.pod_name(node))));
        record.servers = pods.collect();
        let cluster = format!("{} in context {}", self.name(), self.kubectl.context);
        record.versions.insert("StatefulSet".to_owned(), cluster);
        record
            .versions
            .insert("Job".to_owned(), self.job_image.clone());
        record
    }

    async fn execute(
        self: &Arc<Self>,
        case: &Case,
        scope: &RunScope,
        run_dir: &RunDir,
        progress: &mut CaseProgress,
    ) -> Result<(), LabError> {
        self.check_unchanged().await?;
        let job = job::start(self, scope).await?;
        let lab = ClusterLab::start(self, scope, &case.plan, job, case.folder.clone()).await?;
        progress.lab = Some(Arc::clone(&lab));
        let has_failed = |state: &ClusterState| state.failure.is_some();
        let outcome = tokio::select! {
            biased;
            _ = lab.wait_until(Duration::MAX, has_failed) => None,
            outcome = execute_plan(case, &lab, run_dir, progress) => Some(outcome),
        };
        let failure = lab.state.borrow().failure.clone();
        (failure.map(Err).or(outcome)).expect("the plan ends early only after a failure")
    }
}

async fn execute_plan(
    case: &Case,
    lab: &Arc<ClusterLab>,
    run_dir: &RunDir,
    progress: &mut CaseProgress,
) -> Result<(), LabError> {
    await_healthy(lab).await?;
    let roots: Vec<String> = lab.agent.call(AgentRequest::ListWorkloadRoots).await?;
    if !roots.is_empty() {
        let note = format!("znodes of other workloads exist: {}", roots.join(" "));
        lab.update(|state| state.note_difference(note));
    }
    if let Some(note) = lab.target.size_note(&case.plan) {
        lab.update(|state| state.note_difference(note));
    }
    if case.plan.lab.setup.needs_new_servers() {
        let note = "the scenario's server settings were not applied";
        lab.update(|state| state.note_difference(note.to_owned()));
    }
    lab.apply_profile().await?;

    let history = run_dir.file("history.ndjson");
    let job = Arc::clone(&progress.job);
    let of_workload = Arc::clone(lab);
    let workload = tokio::spawn(async move {
        let result = run_workload(&of_workload, &history).await;
        let (result, reading) = result.map_err(|error| of_workload.record_error(error))?;
        job.get_or_init(|| (reading, result.sessions));
        Ok(result.summary)
    });

    runner::wait_for_setup(&lab.workload, Ok(&workload)).await;

    let mut new_roots: Vec<String> = lab.agent.call(AgentRequest::ListWorkloadRoots).await?;
    new_roots.retain(|root| !roots.contains(root));
    progress.workload_root = new_roots.pop().filter(|_| new_roots.is_empty());

    runner::wait_for_first_writes(&lab.workload, Ok(&workload)).await;
    if workload.is_finished() {
        let error = workload.await.ok().and_then(Result::err);
        let cause = error.map_or_else(String::new, |error| error.cause);
        return Err(LabError::environment(format!(
            "the workload failed to start: {cause}"
        )));
    }

    let nodes = lab.target.nodes().collect();
    let mut pods = Lab::in_cluster(lab, lab.target.name(), nodes)?;
    pods.progress = case.progress.clone();
    let facts = recording::initial_facts(case, &pods);
    let executor = Arc::new(Executor::new(
        pods,
        case.plan.clone(),
        lab.workload.clone(),
        ProgramRunner::without_lab(run_dir.path()),
        facts,
    ));
    progress.executor = Some(Arc::clone(&executor));

    // Dropping the set ends the sampling, also when the case ends early.
    let mut sampler = tokio::task::JoinSet::new();
    sampler.spawn(Arc::clone(&executor).sample_periodically());
    executor.run_plan().await;

    let mut convergence = executor.converge().await;
    let load = runner::stop_load_and_compare_trees(&executor, Ok(workload), &mut convergence).await;
    executor.record_end(convergence, load);
    lab.target.check_unchanged().await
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

/// Removes everything that the case has created. Attempts every part, and reports all failures.
async fn clean_up(scope: &RunScope, progress: &CaseProgress) -> Result<(), LabError> {
    let mut results = Vec::new();
    if let Some(lab) = &progress.lab {
        // A failure is reported by the second attempt below.
        if scope.remove_faults().await.is_ok() && progress.executor.is_some() {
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
        let root = progress.workload_root.as_deref().unwrap_or("/load-N");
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

/// Returns the facts of a plan that ran to its end, and records its steps and the Job's stalls.
fn collect_facts(
    case: &Case,
    progress: &CaseProgress,
    events: &[LabEvent],
    record: &mut RunRecord,
) -> RunFacts {
    let executor = progress
        .executor
        .as_ref()
        .expect("a completed plan has an executor");
    let mut facts = executor.own_facts();
    recording::record_effects(case, executor, events, &mut facts, record);

    let (host, sessions) = progress.job.get().cloned().unwrap_or_default();
    runner::record_host_load(record, host);
    facts.setup.has_writers = !sessions.sessions.is_empty();
    facts.sessions = sessions;
    facts.data.logs = Some(CheckResult::skipped(checks::LOGS, LOGS_STAY_IN_CLUSTER));

    // Kubernetes reports OOM kills per container, so this host's count is irrelevant.
    let dirs = record
        .servers
        .keys()
        .map(|node| (*node, executor.lab.node_dir(*node)));
    facts.host.exhaustion = crate::observe::resource_exhaustion::detect(dirs, events, u64::MAX);

    if let Some(lab) = &progress.lab {
        let state = lab.state.borrow();
        facts.setup.place = LabPlace::Kubernetes {
            awaited_pods: state.has_quorum_awaited_pods,
        };
        facts.notes.extend(state.differences.iter().cloned());
    }
    facts
}

/// Records the error that ended a case while its history was still in the Job.
fn record_error(record: &mut RunRecord, error: LabError, cleanup_error: Option<String>) {
    record.verdict = match error.exit {
        Exit::Inconclusive => Verdict::Inconclusive,
        Exit::Interrupted => Verdict::Interrupted,
        _ => Verdict::Environment,
    };
    record.message = error.cause;
    if let Some(error) = cleanup_error {
        verdict::mark_cleanup_failed(record, &error);
    }
}
