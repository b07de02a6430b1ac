//! Runs one case: starts a lab, executes the plan, and records what happens in the run
//! directory, from which `verdict` computes the result.

mod data_checks;
pub(crate) mod recording;
pub(crate) mod relay;
mod round;
mod violation_trace;

use std::collections::BTreeMap;
use std::ffi::OsString;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use tokio::task::{AbortHandle, JoinHandle};
use tokio::time::{Instant, sleep, timeout};
use zklab_base::clock::{ms, now_us};
use zklab_base::error::{ErrorContext, Exit, LabError};
use zklab_base::event::{EventSource, LabEvent, LabEventKind};
use zklab_base::id::NodeId;
use zklab_ensemble::disk::InterceptMode;
use zklab_ensemble::load::{self, LoadHandle, LoadSummary, OpMix};
use zklab_ensemble::node::Settings;
use zklab_ensemble::node::secrets::HIDDEN;
use zklab_ensemble::supervisor::protocol::{LabInfo, Request};
use zklab_net::links::NetKind;
use zklab_net::traffic::summary::SUMMARY_FILE;

use self::round::RoundOptions;
use crate::apptest::command::{ScratchDir, UserCommand, shell_join};
use crate::apptest::options::TestOptions;
use crate::apptest::{apps, command, reconnects, rotation};
use crate::artifacts::facts::{Convergence, TreeComparison};
use crate::artifacts::faults::read_fault_periods;
use crate::artifacts::record::{RunRecord, Verdict};
use crate::artifacts::{RunDir, checksums, copy_tree, timestamp};
use crate::case::full_disks;
use crate::executor::{Executor, canaries};
use crate::lab::existing::ExistingLab;
pub use crate::lab::progress::CaseProgress;
pub use crate::lab::servers::ServerSelection;
use crate::lab::{Lab, initial_leader};
use crate::observe::host_monitor::{HostMonitor, HostReading, describe_host};
use crate::observe::{host_monitor, resource_exhaustion};
use crate::plan::Plan;
use crate::program::ProgramRunner;
use crate::spec::{builtin, checks};
use crate::{program, verdict};

/// Maximum time to wait for the workload's first successful operation.
const WARMUP_TIMEOUT: Duration = Duration::from_secs(10);
/// Number of acknowledged writes after which the steps start.
const WARMUP_WRITES: u64 = 20;
/// Time after which the steps start with fewer writes, as those of a light workload do.
const WARMUP_WRITES_TIMEOUT: Duration = Duration::from_millis(500);
/// Time by which the workload may outlast the scenario's duration.
pub(crate) const LOAD_MAX: Duration = Duration::from_secs(24 * 3600);
/// Maximum time to wait for the workload to stop, apart from the expiry of its sessions.
const LOAD_STOP_TIMEOUT: Duration = Duration::from_secs(90);
/// Shortest host stall that is added to the events, in microseconds.
const STALL_EVENT_MIN_US: u64 = 20_000;

/// One run of a scenario with one seed, and the environment that it runs in.
#[derive(Clone, Debug)]
pub struct Case {
    /// The plan to execute.
    pub plan: Plan,
    /// The server programs to test.
    pub servers: ServerSelection,
    /// The kind of network to use.
    pub net: NetKind,
    /// Path of the run directory.
    pub folder: PathBuf,
    /// A host stall longer than this, in microseconds, can excuse a missed expectation.
    pub stall_limit_us: u64,
    /// If set, the case runs on this existing lab instead of a new one.
    pub on: Option<ExistingLab>,
    /// If set, the steps repeat for as long as this user command runs.
    pub subject: Option<UserCommand>,
    /// The lab options with which `zklab run` repeats the case from its scenario, apart from
    /// `--server`. `None` if only the run directory describes the lab.
    pub lab_options: Option<Vec<OsString>>,
    /// Receives what the case is doing.
    pub progress: CaseProgress,
}

impl Case {
    /// Cleans up after an interrupt: kills the user's programs and restores an existing lab to its
    /// initial state.
    pub fn clean_up(&self) {
        program::kill_leftover_programs(&self.folder);
        if let Some(existing) = &self.on {
            // Ignore the error: a lab that does not respond has already stopped.
            let _ = existing.restore();
        }
    }

    /// Returns the inconclusive record for a case that this host cannot run.
    #[must_use]
    pub fn skipped_record(&self, reason: &str) -> RunRecord {
        RunRecord {
            verdict: Verdict::Inconclusive,
            exit: Verdict::Inconclusive.exit().code(),
            message: reason.to_owned(),
            folder: String::new(),
            shrink: String::new(),
            ..initial_record(self, now_us())
        }
    }

    /// Saves the plan in the run directory, with the server that the case runs.
    pub(crate) fn save_plan(&self, run_dir: &RunDir) -> Result<(), LabError> {
        let mut plan = self.plan.clone();
        plan.lab.setup.server = Some(self.servers.word.clone()).filter(|word| word != "zkd");
        if self.on.is_some() {
            plan.lab.setup.from = None;
        }
        run_dir.save_plan(&plan)
    }

    /// Returns the command that reproduces the case. A scenario that is neither a file nor built in
    /// can only be replayed from the run directory.
    fn repro_command(&self) -> String {
        let plan = &self.plan;
        let has_scenario = Path::new(&plan.file).exists() || builtin::by_name(&plan.file).is_some();
        // The run directory has the secrets that the options have lost.
        let is_complete = |options: &&Vec<OsString>| !shell_join(options).contains(HIDDEN);
        let options = self.lab_options.as_ref().filter(is_complete);
        let Some(options) = options.filter(|_| has_scenario) else {
            return format!("zklab replay {}", shell_path(&self.folder));
        };

        let is_default = self.servers.word == "zkd" && plan.lab.setup.server.is_none();
        let server = if is_default || self.on.is_some() {
            String::new()
        } else {
            format!(" --server {}", shell_path(&self.servers.word))
        };
        let on = self.on.as_ref();
        let on = on.map_or_else(String::new, |lab| format!(" -L {}", shell_path(&lab.name)));
        let file = shell_path(&plan.file);
        let options = shell_join(options);
        let command = format!(
            "zklab{on} run {file} --seed {}{server} {options}",
            plan.seed
        );
        command.trim_end().to_owned()
    }
}

/// Formats a path or name as one argument of a shell command, which cannot be read as an option.
pub fn shell_path(path: impl AsRef<Path>) -> String {
    let path = path.as_ref();
    let is_like_option = path.as_os_str().as_encoded_bytes().starts_with(b"-");
    let parent = Path::new(if is_like_option { "." } else { "" });
    shell_join(&[parent.join(path).into()])
}

impl Executor {
    /// Records the results of a run that was not cut short.
    pub(crate) fn record_end(&self, convergence: Convergence, load: Result<LoadSummary, LabError>) {
        let facts = &mut self.records().facts;
        facts.convergence = convergence;
        facts.workload.result = Some(load.map_err(|failure| failure.cause));
    }

    /// Fails the case like a failed step if the scenario's `key` could not be applied.
    fn record_failed_key(&self, key: &str, result: Result<(), LabError>) {
        if let Err(failure) = result {
            (self.records().facts.steps.failed).push((key.to_owned(), failure.cause));
        }
    }
}

/// Runs a case and writes its run directory.
///
/// # Errors
/// Fails if the run directory cannot be written or the user's command cannot be started. Failures
/// of the lab are reported in the verdict instead.
pub fn run(case: &Case) -> Result<RunRecord, LabError> {
    run_with(case, None)
}

/// Like [`run`], with the additional options of `zklab test`.
pub fn run_with(case: &Case, options: Option<&TestOptions>) -> Result<RunRecord, LabError> {
    run_within(case, options, &RoundOptions::default())
}

fn run_within(
    case: &Case,
    options: Option<&TestOptions>,
    round: &RoundOptions,
) -> Result<RunRecord, LabError> {
    let _whole = case.progress.begin("checking and saving the results");
    let starting = case.progress.begin("starting the lab");
    let run_dir = RunDir::create(&case.folder)?;
    case.save_plan(&run_dir)?;
    let runtime = tokio::runtime::Builder::new_current_thread()
        .enable_all()
        .build()
        .doing(|| "cannot start clients".to_owned())?;

    let monitor = HostMonitor::start();
    let interval = monitor.start_interval();
    let start_us = now_us();
    let mut record = initial_record(case, start_us);

    let scratch = ScratchDir::create(&run_dir.file("scratch"))?;
    let mut request = case.lab_request(start_us)?;
    scratch.pass_to_apps(&mut request);
    reconnects::configure(case, options, &mut request);
    full_disks::configure(case, &mut request);
    // The elections for `lab.leader` must not disturb the applications.
    request.defers_apps = case.plan.lab.setup.leader.is_some();
    request.compares_import = true;
    round.apply(&mut record, &mut request);

    let lab = match &case.on {
        Some(existing) => Lab::attach(existing),
        None => Lab::up(request, &case.progress),
    };
    drop(starting);

    match lab {
        Ok(mut lab) => {
            lab.progress = case.progress.clone();
            record.lab_start_us = lab.start_us;
            record.server.clone_from(&lab.server);
            record.net = lab.net.to_string();
            record.lab_start_unix_ms = zklab_base::clock::to_unix_ms(lab.start_us);

            let options = (&options.cloned().unwrap_or_default(), round);
            let host = || monitor.reading_since(interval);
            let result = runtime.block_on(run_on_lab(
                case,
                options,
                &scratch,
                lab,
                &run_dir,
                &mut record,
                host,
            ));
            // A step that was cut short may still be waiting for a lab that keeps running.
            runtime.shutdown_background();
            result?;
        }
        Err(failure) if round.is_over() && failure.exit != Exit::NodeDied => {
            verdict::mark_unfinished(&mut record, round.early_end());
        }
        // Only the supervisor detects some invalid options, such as corrupt data in `--from`.
        Err(failure) if failure.exit == Exit::Usage && options.is_some() => return Err(failure),
        Err(failure) => {
            record.verdict = match failure.exit {
                Exit::NodeDied => Verdict::Died,
                _ => Verdict::Environment,
            };
            record.message = case.plan.all_settings().conceal_in_log(&failure.cause);
            record_host_load(&mut record, monitor.reading_since(interval));
        }
    }

    record.exit = record.verdict.exit().code();
    record.ms = ms(now_us() - start_us);
    record.files = checksums::of_evidence(run_dir.path())?;
    run_dir.write_json("run.json", &record)?;
    Ok(record)
}

/// Returns the initial record of a case, before it runs.
pub(crate) fn initial_record(case: &Case, start_us: u64) -> RunRecord {
    let plan = &case.plan;
    let (repro, shrink) = match &case.subject {
        // The case cannot be replayed or shrunk without the user's command.
        Some(subject) => (subject.again.clone(), String::new()),
        None => (
            case.repro_command(),
            format!("zklab shrink {}", shell_path(&case.folder)),
        ),
    };

    RunRecord {
        v: 1,
        name: plan.name.clone(),
        file: plan.file.clone(),
        seed: plan.seed,
        started: timestamp::utc_timestamp(),
        lab_start_us: start_us,
        // A lab that starts replaces this with the name and version that its servers report.
        server: match case.servers.word.strip_prefix("apache:") {
            Some(release) => format!("{} {release}", case.servers.server.name()),
            None => case.servers.server.name().to_owned(),
        },
        server_word: case.servers.word.clone(),
        version_of: case
            .servers
            .version_of
            .iter()
            .map(|(node, word, _)| (*node, word.clone()))
            .collect(),
        net: case.net.to_string(),
        nodes: plan.lab.nodes,
        observers: plan.lab.observers,
        verdict: Verdict::Pass,
        host_stall_limit_ms: ms(case.stall_limit_us),
        repro,
        shrink,
        folder: case.folder.display().to_string(),
        versions: BTreeMap::from([("zklab".to_owned(), env!("CARGO_PKG_VERSION").to_owned())]),
        machine: describe_host(),
        ..RunRecord::default()
    }
}

pub(crate) fn record_host_load(record: &mut RunRecord, host: HostReading) {
    record.host_stall_max_ms = ms(host.stall_us);
    record.host_busy_percent = host.busy_percent;
}

/// Executes the plan on a started lab, checks and saves the results, and stops the lab.
async fn run_on_lab(
    case: &Case,
    (options, round): (&TestOptions, &RoundOptions),
    scratch: &ScratchDir,
    lab: Lab,
    run_dir: &RunDir,
    record: &mut RunRecord,
    host: impl Fn() -> HostReading,
) -> Result<(), LabError> {
    let nodes = lab.nodes.clone();
    let owns_lab = lab.existing.is_none();
    record.servers = server_versions(&lab).await;
    let oom_kills = resource_exhaustion::oom_kill_count();
    let info: LabInfo = lab.call(Request::Info).await?;
    relay::allow_pausing_programs(&lab, &info).await?;
    let monitor = relay::TrafficMonitor::start(&lab, &info);

    let executor = match execute(case, (options, round), scratch, lab, &info, run_dir).await {
        Ok(executor) => executor,
        Err((executor, failure)) => {
            tear_down(executor).await?;
            return Err(failure);
        }
    };
    let mut reading = host();
    relay::collect_relay_results(&executor, &info, run_dir).await?;
    let traffic = monitor.and_then(relay::TrafficMonitor::finish);

    // Steps may have added or removed nodes.
    let current = server_versions(&executor.lab).await;
    let nodes = if current.is_empty() {
        nodes
    } else {
        current.keys().copied().collect()
    };
    for (node, version) in current {
        record.servers.entry(node).or_insert(version);
    }

    // Copy the events now, because the teardown that follows is not part of the run.
    let mut events: Vec<LabEvent> = executor.lab.events.with(<[LabEvent]>::to_vec);
    merge_host_stalls(&executor.lab, &mut reading, &mut events);
    if options.rotation.is_some() {
        rotation::remove_rule_events(&mut events);
    }

    // The data checks kill the servers, which would fill the applications' output with errors.
    apps::save_logs_and_record_crashes(&executor, &info, run_dir, &events)?;
    let mut facts = executor.current_facts().await;
    data_checks::record(&executor, run_dir, &nodes, &events, &mut facts).await;
    let dirs = record
        .servers
        .keys()
        .map(|node| (*node, executor.lab.node_dir(*node)));
    facts.host.exhaustion = resource_exhaustion::detect(dirs, &events, oom_kills);

    recording::record_effects(case, &executor, &events, &mut facts, record);
    record.applications = apps::record(&executor, case, options, &info, &events);
    if options.rotation.is_some() {
        record.faults += rotation::count_lost_responses(&record.story);
    }
    record_host_load(record, reading);

    recording::save_timeline(&executor, run_dir, &events)?;
    let settings = case.plan.all_settings();
    for node in &nodes {
        save_server_log(&executor.lab, &settings, run_dir, *node)?;
    }
    recording::conclude(run_dir, facts, record)?;

    if let Some(traffic) = traffic {
        let summary = traffic.finish(&read_fault_periods(run_dir.path()));
        run_dir.write_json(SUMMARY_FILE, &summary)?;
    }
    if owns_lab {
        violation_trace::save_txn_trace(&executor, run_dir, &record.checks, &events).await?;
    }
    if matches!(record.verdict, Verdict::Bug | Verdict::Died) {
        save_data_dirs(&executor.lab, run_dir, &nodes)?;
    }
    tear_down(executor).await
}

/// Stops the lab and kills the processes that step programs left running.
async fn tear_down(executor: Arc<Executor>) -> Result<(), LabError> {
    // Processes that the user's test command leaves behind, such as a build daemon, keep running.
    if !executor
        .plan
        .steps
        .iter()
        .all(|step| step.exec_command().is_none())
    {
        executor.programs.kill_leftovers();
    }
    match Arc::into_inner(executor) {
        Some(stage) => stage.lab.down().await,
        None => Ok(()),
    }
}

/// Merges the host stalls measured by this process and by the supervisor. The verdict uses the
/// longest one, which is added to `events` if it is missing there.
fn merge_host_stalls(lab: &Lab, reading: &mut HostReading, events: &mut Vec<LabEvent>) {
    let stalls = events.iter().filter_map(|event| match event.kind {
        LabEventKind::HostStall { ms } => Some(ms * 1000),
        _ => None,
    });
    let longest_us = stalls.max().unwrap_or(0);
    if longest_us >= reading.stall_us {
        reading.stall_us = longest_us;
        return;
    }

    let t_us = lab.to_timeline_us(reading.stall_end_us);
    // An overlapping event is the same stall, as the supervisor measured it.
    let is_recorded = events.iter().any(|event| match event.kind {
        LabEventKind::HostStall { ms } => {
            event.t_us + reading.stall_us >= t_us && event.t_us <= t_us + ms * 1000
        }
        _ => false,
    });
    if is_recorded || reading.stall_us < STALL_EVENT_MIN_US {
        return;
    }

    let index = events.partition_point(|event| event.t_us <= t_us);
    let seq = events.last().map_or(1, |event| event.seq + 1);
    let event = LabEvent {
        v: 1,
        seq,
        t_us,
        lab: lab.name.clone(),
        node: None,
        src: EventSource::Host,
        kind: LabEventKind::HostStall {
            ms: reading.stall_us / 1000,
        },
    };
    events.insert(index, event);
}

/// Returns the server version of each node.
async fn server_versions(lab: &Lab) -> BTreeMap<NodeId, String> {
    let Ok(status) = lab.status().await else {
        return BTreeMap::new();
    };
    status
        .nodes
        .into_iter()
        .map(|node| (node.id, node.version.unwrap_or_default()))
        .collect()
}

/// Runs the workload, the steps and the convergence phase.
///
/// # Errors
/// Fails if the user's command cannot be started.
async fn execute(
    case: &Case,
    (options, round): (&TestOptions, &RoundOptions),
    scratch: &ScratchDir,
    lab: Lab,
    info: &LabInfo,
    run_dir: &RunDir,
) -> Result<Arc<Executor>, (Arc<Executor>, LabError)> {
    let preparing = case.progress.begin("starting the workload");
    let election = initial_leader::elect(&lab, case.plan.lab.setup.leader);
    let elected = round.limit(election).await.unwrap_or(Ok(()));
    let started = apps::start_deferred(&lab, &case.plan).await;
    let written_back = write_back_new_disks(case, &lab).await;

    // The verdict covers every request, so the meter starts before the first one.
    let nodes = lab
        .status()
        .await
        .map(|status| status.nodes)
        .unwrap_or_default();
    let pids = nodes.iter().filter_map(|node| node.pid).collect();
    let cpu_meter = host_monitor::CpuWaitMeter::start(pids, lab.start_us);

    let handle = LoadHandle::default();
    let load = start_load(case, &lab, info, run_dir, &handle);
    round.limit(wait_for_setup(&handle, load.as_ref())).await;

    let mut programs = ProgramRunner::new(info, run_dir.path());
    scratch.pass_to_programs(&mut programs);

    let mut facts = recording::initial_facts(case, &lab);
    if case.plan.via != load::ClientKind::Own && lab.login().credentials().sasl.is_some() {
        let note = "load.via is \"own\", because only the built-in client logs in with SASL";
        facts.notes.push(note.to_owned());
    }

    let mut executor = Executor::new(lab, case.plan.clone(), handle, programs, facts);
    executor.cpu_meter = Some(cpu_meter);
    executor.limits = case.plan.expect.for_server(case.servers.has_apache());
    let addresses = relay::monitor_addresses(case, info).unwrap_or_default();
    executor.addresses = executor.lab.nodes.iter().copied().zip(addresses).collect();
    executor.records().facts.setup.has_workload_faults = relay::has_workload_faults(case, info);

    round
        .limit(wait_for_first_writes(&executor.load, load.as_ref()))
        .await;
    round
        .limit(executor.start_monitors(relay::do_monitors_share_faults(case, info)))
        .await;
    let canaries = canaries::start_canaries(&executor, info).await;
    executor.begin_us = executor.lab.timeline_now_us();
    executor.follow_owners().await;

    let executor = Arc::new(executor);
    executor.record_failed_key("lab.leader", elected);
    executor.record_failed_key("lab.apps", started);
    executor.record_failed_key("lab.data", written_back);
    drop(preparing);

    let sampler = tokio::spawn(Arc::clone(&executor).sample_periodically());
    let outcome = match &case.subject {
        None => {
            round.limit(executor.run_plan()).await;
            Ok(None)
        }
        Some(subject) => command::run_with_faults(&executor, subject, options, info, run_dir)
            .await
            .map(Some),
    };

    let is_interrupted = matches!(&outcome, Ok(Some(ran)) if ran.is_interrupted);
    let load_task = load.as_ref().ok().map(JoinHandle::abort_handle);
    let finish = async {
        let _finishing = case
            .progress
            .begin("waiting for the servers and the clients to finish");
        let mut convergence = executor.converge().await;
        executor.load.stop();
        let measured = canaries::measure(&executor, canaries, &convergence, run_dir).await;
        executor.record_failed_key("load.canaries", measured);

        // Otherwise the service never became ready.
        if matches!(&outcome, Ok(Some(ran)) if ran.result.step.is_empty()) {
            options.service.verify(&executor).await;
        }
        let load = stop_load_and_compare_trees(&executor, load, &mut convergence).await;
        executor.compare_import().await;
        executor.verify_semantics(&convergence).await;
        executor.record_end(convergence, load);
    };
    let finished = match (!is_interrupted && outcome.is_ok()).then_some(finish) {
        Some(finish) => round.limit(finish).await,
        None => None,
    };
    if finished.is_none() {
        abort_load(&executor, load_task).await;
        executor.records().facts.cut_short_by = Some(round.early_end());
    }

    // Wait until the aborted task has released its reference to the executor.
    sampler.abort();
    let _ = sampler.await;

    match outcome {
        Err(failure) => return Err((executor, failure)),
        Ok(Some(outcome)) => executor
            .records()
            .facts
            .steps
            .programs
            .push((outcome.result, true)),
        Ok(None) => {}
    }
    Ok(executor)
}

/// Writes back the first files of a new lab's servers, as those in production have long since done.
async fn write_back_new_disks(case: &Case, lab: &Lab) -> Result<(), LabError> {
    if lab.existing.is_none() && case.plan.intercept_mode() != InterceptMode::No {
        lab.run_action("disk all write-back").await?;
    }
    Ok(())
}

/// Ends the workload at once, waits until its history is complete, and restores an existing lab.
async fn abort_load(executor: &Executor, load: Option<AbortHandle>) {
    executor.load.stop();
    load.iter().for_each(AbortHandle::abort);
    executor.load.wait_until_recorded().await;
    executor.restore_existing_lab().await;
}

pub(crate) async fn stop_load_and_compare_trees(
    executor: &Executor,
    load: Result<LoadTask, LabError>,
    convergence: &mut Convergence,
) -> Result<LoadSummary, LabError> {
    executor.load.stop();
    apps::resolve_link_effects(executor).await;
    let expiry = Duration::from_micros(executor.plan.session_timeout_us) * 3;
    let load = match load {
        Ok(load) => join_load(load, executor.lab.scale_timeout(LOAD_STOP_TIMEOUT) + expiry).await,
        Err(failure) => Err(failure),
    };
    if executor.plan.check.is_on(checks::DIGEST) && convergence.trees == TreeComparison::Unknown {
        convergence.trees = executor.compare_trees(convergence.healed_nodes()).await;
    }
    load
}

type LoadTask = JoinHandle<Result<LoadSummary, LabError>>;

fn start_load(
    case: &Case,
    lab: &Lab,
    info: &LabInfo,
    run_dir: &RunDir,
    handle: &LoadHandle,
) -> Result<LoadTask, LabError> {
    let plan = load::LoadConfig {
        lab: info.lab.clone(),
        addresses: relay::workload_addresses(case, info)?,
        clients: case.plan.clients,
        via: case.plan.via,
        rate: case.plan.rate,
        mix: OpMix::parse(&case.plan.mix)?,
        for_: LOAD_MAX + Duration::from_micros(case.plan.duration_us),
        session_timeout: Duration::from_micros(case.plan.session_timeout_us),
        history: run_dir.file("history.ndjson"),
        seed: case.plan.load_seed(),
    };
    let handle = handle.clone();
    let access = Arc::new(load::ConnectionSettings::of_lab(&lab.login()));
    Ok(tokio::spawn(async move {
        load::run_with(&plan, &access, true, &handle).await
    }))
}

/// Waits until the workload's setup succeeds or fails. Faults before that would test nothing.
pub(crate) async fn wait_for_setup(handle: &LoadHandle, load: Result<&LoadTask, &LabError>) {
    while !handle.is_setup_done() && load.is_ok_and(|load| !load.is_finished()) {
        sleep(Duration::from_millis(2)).await;
    }
}

/// Waits until the workload has completed its first writes, or a light one its first operation.
pub(crate) async fn wait_for_first_writes(handle: &LoadHandle, load: Result<&LoadTask, &LabError>) {
    let begin = Instant::now();
    while handle.writes() < WARMUP_WRITES && load.is_ok_and(|load| !load.is_finished()) {
        let limit = if handle.has_succeeded() {
            WARMUP_WRITES_TIMEOUT
        } else {
            WARMUP_TIMEOUT
        };
        if begin.elapsed() >= limit {
            return;
        }
        sleep(Duration::from_millis(2)).await;
    }
}

async fn join_load(mut load: LoadTask, limit: Duration) -> Result<LoadSummary, LabError> {
    match timeout(limit, &mut load).await {
        Ok(done) => done.doing(|| "the workload crashed".to_owned())?,
        Err(_) => {
            load.abort();
            let cause = format!("the workload did not stop within {} s", limit.as_secs());
            Err(LabError::new(Exit::Missed, cause))
        }
    }
}

fn save_server_log(
    lab: &Lab,
    settings: &Settings,
    run_dir: &RunDir,
    node: NodeId,
) -> Result<(), LabError> {
    let to = run_dir.file(&node.to_string());
    std::fs::create_dir_all(&to).doing(|| format!("cannot create {}", to.display()))?;

    // A node that was never started has no log. On a full disk, the verdict matters more.
    if lab.node_dir(node).join("server.log").exists() {
        let log = settings.conceal_in_log(&lab.server_log(node));
        let _ = std::fs::write(to.join("log"), log);
    }
    Ok(())
}

fn save_data_dirs(lab: &Lab, run_dir: &RunDir, nodes: &[NodeId]) -> Result<(), LabError> {
    // Imported data is in directories that only their owner can enter, and reaches added nodes too.
    let is_private = |node: &NodeId| {
        let metadata = lab.node_dir(*node).join("data").metadata();
        metadata.is_ok_and(|metadata| metadata.mode() & 0o777 == 0o700)
    };
    let parent = if nodes.iter().any(is_private) {
        run_dir.create_private_dir()?
    } else {
        run_dir.path().to_owned()
    };

    for node in nodes {
        let to = parent.join(node.to_string()).join("data");
        let copied = copy_tree(&lab.node_dir(*node).join("data"), &to);
        // An existing lab keeps running, so its files can vanish during the copy.
        if lab.existing.is_none() {
            copied?;
        }
    }
    Ok(())
}
