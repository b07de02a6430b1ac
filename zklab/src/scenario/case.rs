//! Runs one case: starts a lab, executes the plan, computes the verdict and writes the run
//! directory.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use serde_json::Value;
use tokio::task::JoinHandle;
use tokio::time::{Instant, sleep, timeout};

use super::evidence;
use super::expect::{self, Expected, Measured};
use super::finale::{Ending, Trees};
use super::folder::{Folder, copy_tree};
use super::guest::Guest;
use super::host::{HostMeter, HostReading, machine};
use super::judge::{self, Grounds};
use super::lab::Lab;
use super::plan::Plan;
use super::program::{self, Programs};
use super::record::{Check, LoadRecord, Ran, RunRecord, ScheduleLine, Verdict};
use super::stage::Stage;
use super::subject::{self, Subject};
use super::utc;
use super::{shipped, shortage};
use crate::check::logs;
use crate::clock::{ms, now_us};
use crate::event::{LabEvent, LabEventKind, Source};
use crate::failure::{Context, Exit, Failure};
use crate::fault::Profile;
use crate::id::NodeId;
use crate::load::{self, Mix, Reins, Summary};
use crate::net::NetKind;
use crate::node::ServerKind;
use crate::supervisor::home::DataPlace;
use crate::supervisor::protocol::{Death, Fault, Info, Request, UpRequest};

/// Startup timeout for zkd servers, generous enough for a busy host.
const UP_ZKD: Duration = Duration::from_secs(30);
/// Startup timeout for Apache ZooKeeper servers.
const UP_APACHE: Duration = Duration::from_secs(120);
/// Maximum time to wait for the workload's first writes.
const WARM: Duration = Duration::from_secs(10);
/// Number of acknowledged writes after which the steps start.
const WARM_WRITES: u64 = 20;
/// Upper bound on the duration of the workload.
const LOAD_MAX: Duration = Duration::from_secs(24 * 3600);
/// Maximum time to wait for the workload to stop.
const LOAD_END: Duration = Duration::from_secs(90);
/// Shortest host stall that is added to the events, in microseconds.
const SHOWN_MIN_US: u64 = 20_000;
/// Maximum number of characters quoted from the last log line of an exited node.
const WORDS_MAX: usize = 500;
/// Default time to wait for all data trees to reach the same zxid.
const TREES: Duration = Duration::from_secs(5);

/// The server programs that the nodes of a case run.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Servers {
    /// The `--server` value: `zkd`, `apache`, `mixed` or a path.
    pub word: String,
    /// The program that the nodes run by default.
    pub server: ServerKind,
    /// In a mixed ensemble, the program that the even-numbered nodes run.
    pub other: Option<ServerKind>,
}

impl Servers {
    /// Locates the servers for a `--server` value. The default is the zkd next to this program.
    ///
    /// # Errors
    /// Fails if a server is not found.
    pub fn find(word: Option<&str>) -> Result<Self, Failure> {
        let word = word.unwrap_or("zkd");
        let (server, other) = match word {
            "zkd" => (ServerKind::find(None)?, None),
            "mixed" => (
                ServerKind::find(None)?,
                Some(ServerKind::find(Some("apache"))?),
            ),
            path => (ServerKind::find(Some(path))?, None),
        };
        Ok(Self {
            word: word.to_owned(),
            server,
            other,
        })
    }

    /// Returns true if any node runs Apache ZooKeeper.
    #[must_use]
    pub fn has_apache(&self) -> bool {
        let all = [Some(&self.server), self.other.as_ref()];
        all.into_iter().flatten().any(|kind| !kind.has_feed())
    }
}

/// One run of a scenario with one seed, and the environment that it runs in.
#[derive(Clone, Debug)]
pub struct Case {
    /// The plan to execute.
    pub plan: Plan,
    /// The server programs to test.
    pub servers: Servers,
    /// The kind of network to use.
    pub net: NetKind,
    /// Path of the run directory.
    pub folder: PathBuf,
    /// A host stall longer than this, in microseconds, makes a missed expectation inconclusive.
    pub stall_limit_us: u64,
    /// If set, the case runs on this existing lab instead of a new one.
    pub on: Option<Guest>,
    /// If set, the steps repeat for as long as this user command runs.
    pub subject: Option<Subject>,
}

impl Case {
    /// Cleans up after an interrupt: kills the user's programs and restores an existing lab to its
    /// initial state.
    pub fn leave(&self) {
        program::end_all(&self.folder);
        if let Some(guest) = &self.on {
            // Ignore the error: a lab that does not respond has already stopped.
            let _ = guest.leave();
        }
    }

    /// Returns the inconclusive record for a case that this host cannot run.
    #[must_use]
    pub fn not_done(&self, why: &str) -> RunRecord {
        RunRecord {
            verdict: Verdict::Inconclusive,
            exit: Verdict::Inconclusive.exit().code(),
            message: why.to_owned(),
            folder: String::new(),
            shrink: String::new(),
            ..blank(self, now_us())
        }
    }

    /// Returns the command that reproduces the case. A scenario that is neither a file nor built in
    /// can only be replayed from the run directory.
    fn repro(&self) -> String {
        let plan = &self.plan;
        if !Path::new(&plan.file).exists() && shipped::called(&plan.file).is_none() {
            return format!("zklab replay {}", self.folder.display());
        }
        let server = if self.servers.word == "zkd" {
            String::new()
        } else {
            format!(" --server {}", self.servers.word)
        };
        let on = self.on.as_ref();
        let on = on.map_or_else(String::new, |guest| format!(" -L {}", guest.name));
        format!("zklab{on} run {} --seed {}{server}", plan.file, plan.seed)
    }
}

/// Results of executing a plan, before the checks.
struct Played {
    stage: Arc<Stage>,
    ending: Ending,
    load: Result<Summary, Failure>,
    /// Whether the user interrupted the run, in which case nothing is checked.
    is_interrupted: bool,
}

/// Runs a case and writes its run directory.
///
/// # Errors
/// Fails if the run directory cannot be written or the user's command cannot be started. Failures
/// of the lab are reported in the verdict instead.
pub fn run(case: &Case) -> Result<RunRecord, Failure> {
    let folder = Folder::create(&case.folder)?;
    folder.write("scenario.toml", &case.plan.to_toml())?;
    let runtime = tokio::runtime::Builder::new_current_thread()
        .enable_all()
        .build()
        .doing(|| "cannot start clients".to_owned())?;
    let meter = HostMeter::start();
    let mark = meter.mark();
    let begun = now_us();
    let mut record = blank(case, begun);
    let lab = match &case.on {
        Some(guest) => Lab::join(guest),
        None => Lab::up(up(case, begun)),
    };
    match lab {
        Ok(lab) => {
            record.lab_start_us = lab.start_us;
            record.server.clone_from(&lab.server);
            record.net = lab.net.to_string();
            runtime.block_on(live(case, lab, &folder, &mut record, || meter.since(mark)))?;
        }
        Err(failure) => {
            (record.verdict, record.message) = match failure.exit {
                Exit::NodeDied => (Verdict::Died, failure.cause),
                _ => (Verdict::Environment, failure.cause),
            };
            weigh(&mut record, meter.since(mark));
        }
    }
    record.exit = record.verdict.exit().code();
    record.ms = ms(now_us() - begun);
    folder.json("run.json", &record)?;
    Ok(record)
}

/// Returns a lab name that is unique on this host.
fn lab_name(case: &Case) -> String {
    static NEXT: AtomicU64 = AtomicU64::new(1);
    let number = NEXT.fetch_add(1, Ordering::Relaxed);
    format!("run-{}-{}-{number}", case.plan.seed, std::process::id())
}

fn up(case: &Case, begun: u64) -> UpRequest {
    let plan = &case.plan;
    let others = case.servers.other.iter().flat_map(|other| {
        let even = (2..=plan.total()).step_by(2);
        even.map(|number| (NodeId(number), other.clone()))
    });
    let patience = if case.servers.has_apache() {
        UP_APACHE
    } else {
        UP_ZKD
    };
    UpRequest {
        observers: plan.observers,
        version_of: others.collect(),
        tick_ms: (plan.tick_us / 1000).max(1),
        net: case.net,
        data: if plan.data == "disk" {
            DataPlace::Disk
        } else {
            DataPlace::Tmpfs
        },
        seed: plan.seed.0,
        timeout_ms: u64::try_from(patience.as_millis()).unwrap_or(u64::MAX),
        disks: plan.watched(),
        clocks: plan.needs_clocks().is_some(),
        asked_us: begun,
        lease: true,
        settings: plan.own.settings.clone(),
        apps: plan.own.apps.clone(),
        // The profile was validated when the scenario was parsed.
        profile: plan
            .profile
            .as_deref()
            .and_then(|word| Profile::open(word).ok())
            .map(Box::new),
        ..UpRequest::new(lab_name(case), plan.nodes, case.servers.server.clone())
    }
}

/// Returns the initial record of a case, before it runs.
fn blank(case: &Case, begun: u64) -> RunRecord {
    let plan = &case.plan;
    let (repro, shrink) = match &case.subject {
        // The case cannot be replayed or shrunk without the user's command.
        Some(subject) => (subject.again.clone(), String::new()),
        None => (
            case.repro(),
            format!("zklab shrink {}", case.folder.display()),
        ),
    };
    RunRecord {
        v: 1,
        name: plan.name.clone(),
        file: plan.file.clone(),
        seed: plan.seed,
        started: utc::stamp(),
        ms: 0.0,
        lab_start_us: begun,
        server: case.servers.server.name().to_owned(),
        servers: BTreeMap::new(),
        server_word: case.servers.word.clone(),
        net: case.net.to_string(),
        nodes: plan.nodes,
        observers: plan.observers,
        verdict: Verdict::Pass,
        exit: 0,
        rule: None,
        message: String::new(),
        checks: Vec::new(),
        expects: Vec::new(),
        host_stall_max_ms: 0.0,
        host_stall_limit_ms: ms(case.stall_limit_us),
        host_busy_percent: None,
        load: LoadRecord::default(),
        programs: Vec::new(),
        faults: 0,
        story: Vec::new(),
        repro,
        shrink,
        folder: case.folder.display().to_string(),
        versions: BTreeMap::from([("zklab".to_owned(), env!("CARGO_PKG_VERSION").to_owned())]),
        machine: machine(),
    }
}

fn weigh(record: &mut RunRecord, host: HostReading) {
    record.host_stall_max_ms = ms(host.stall_us);
    record.host_busy_percent = host.busy_percent;
}

/// Executes the plan on a started lab, checks and saves the results, and stops the lab.
async fn live(
    case: &Case,
    lab: Lab,
    folder: &Folder,
    record: &mut RunRecord,
    host: impl Fn() -> HostReading,
) -> Result<(), Failure> {
    let nodes = lab.nodes.clone();
    let is_ours = lab.guest.is_none();
    record.servers = servers_of(&lab).await;
    let killed_before = shortage::killed_for_memory();
    let info: Info = lab.ask(Request::Info).await?;
    let played = match play(case, lab, &info, folder).await {
        Ok(played) => played,
        Err((stage, failure)) => {
            end(stage).await?;
            return Err(failure);
        }
    };
    let mut reading = host();
    let stage = &played.stage;
    // Steps may have added or removed nodes.
    let now = servers_of(&stage.lab).await;
    let nodes = if now.is_empty() {
        nodes
    } else {
        now.keys().copied().collect()
    };
    for (node, version) in now {
        record.servers.entry(node).or_insert(version);
    }
    // Copy the events now, because the teardown that follows is not part of the run.
    let mut events: Vec<LabEvent> = stage.lab.events.with(<[LabEvent]>::to_vec);
    agree(&stage.lab, &mut reading, &mut events);
    let log_check = if case.plan.check.logs && !played.is_interrupted {
        let found = silent(&stage.lab)
            .await
            .and_then(|()| compare_logs(&stage.lab, &nodes));
        Some(judge::logs(found, &folder.file("history.ndjson")))
    } else {
        None
    };
    let machine = (reading, killed_before);
    fill(case, folder, record, &played, log_check, &events, machine);
    weigh(record, reading);
    write_down(stage, folder, &events)?;
    if is_ours {
        evidence::wire(stage, folder, &record.checks, &events).await?;
    }
    for node in &nodes {
        let kept = keep_node(stage, folder, *node, record.verdict);
        // An existing lab keeps running, so its files can vanish during the copy.
        if is_ours {
            kept?;
        }
    }
    end(played.stage).await
}

/// Kills all servers so that their transaction logs can be checked. On failure, returns the reason
/// for skipping that check.
async fn silent(lab: &Lab) -> Result<(), String> {
    if lab.guest.is_some() {
        return Err("skipped because the lab keeps running".to_owned());
    }
    let kill = Fault::Kill {
        nodes: vec!["all".to_owned()],
        signal: nix::sys::signal::Signal::SIGKILL as i32,
        restart_after_ms: None,
        lose_unsynced: false,
        torn: false,
        death: Death::Process,
        wait: false,
    };
    let killed = lab.ask::<Value>(Request::Fault(kill)).await;
    killed.map(drop).map_err(|failure| failure.cause)
}

/// Stops the lab and kills the processes that step programs left running.
async fn end(stage: Arc<Stage>) -> Result<(), Failure> {
    // Processes that the user's test command leaves behind, such as a build daemon, keep running.
    if !stage.plan.steps.iter().all(|step| step.program().is_none()) {
        stage.programs.end();
    }
    match Arc::into_inner(stage) {
        Some(stage) => stage.lab.down().await,
        None => Ok(()),
    }
}

/// Merges the host stalls measured by this process and by the supervisor. The verdict uses the
/// longest one, which is added to `events` if it is missing there.
fn agree(lab: &Lab, reading: &mut HostReading, events: &mut Vec<LabEvent>) {
    let seen = events.iter().filter_map(|event| match event.kind {
        LabEventKind::HostStall { ms } => Some(ms * 1000),
        _ => None,
    });
    let seen_us = seen.max().unwrap_or(0);
    if seen_us >= reading.stall_us {
        reading.stall_us = seen_us;
        return;
    }
    let t_us = lab.since_start(reading.stall_end_us);
    // An overlapping event is the same stall, as the supervisor measured it.
    let is_told = events.iter().any(|event| match event.kind {
        LabEventKind::HostStall { ms } => {
            event.t_us + reading.stall_us >= t_us && event.t_us <= t_us + ms * 1000
        }
        _ => false,
    });
    if is_told || reading.stall_us < SHOWN_MIN_US {
        return;
    }
    let place = events.partition_point(|event| event.t_us <= t_us);
    let seq = events.last().map_or(1, |event| event.seq + 1);
    let event = LabEvent {
        v: 1,
        seq,
        t_us,
        lab: lab.name.clone(),
        node: None,
        src: Source::Host,
        kind: LabEventKind::HostStall {
            ms: reading.stall_us / 1000,
        },
    };
    events.insert(place, event);
}

/// Returns the server version of each node.
async fn servers_of(lab: &Lab) -> BTreeMap<NodeId, String> {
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
async fn play(
    case: &Case,
    lab: Lab,
    info: &Info,
    folder: &Folder,
) -> Result<Played, (Arc<Stage>, Failure)> {
    let reins = Reins::default();
    let load = start_load(case, info, folder, &reins);
    warm(&reins, load.as_ref()).await;
    let programs = Programs::new(info, folder.path());
    let stage = Arc::new(Stage::new(lab, case.plan.clone(), reins, programs));
    let looking = tokio::spawn(Arc::clone(&stage).look_on());
    let told = match &case.subject {
        None => {
            stage.play().await;
            Ok(None)
        }
        Some(subject) => subject::play(&stage, subject).await.map(Some),
    };
    let is_interrupted = matches!(&told, Ok(Some(told)) if told.is_interrupted);
    let (ending, load) = if is_interrupted || told.is_err() {
        stage.give_back().await;
        let why = Failure::new(Exit::Interrupted, "interrupted");
        (
            Ending::default(),
            Err(load.map_or_else(
                |failure| failure,
                |load| {
                    load.abort();
                    why
                },
            )),
        )
    } else {
        finish(case, &stage, load).await
    };
    looking.abort();
    // Wait until the aborted task has released its reference to the executor.
    let _ = looking.await;
    match told {
        Err(failure) => return Err((stage, failure)),
        Ok(Some(told)) => stage.notes().ran.push((told.ran, true)),
        Ok(None) => {}
    }
    Ok(Played {
        stage,
        ending,
        load,
        is_interrupted,
    })
}

/// Heals all faults, stops the workload and compares the data trees.
async fn finish(
    case: &Case,
    stage: &Arc<Stage>,
    load: Result<Load, Failure>,
) -> (Ending, Result<Summary, Failure>) {
    let mut ending = stage.end().await;
    stage.reins.stop();
    let load = match load {
        Ok(load) => end_load(load).await,
        Err(failure) => Err(failure),
    };
    if case.plan.check.digest && ending.trees == Trees::Unknown {
        ending.trees = stage.compare(TREES).await;
    }
    (ending, load)
}

type Load = JoinHandle<Result<Summary, Failure>>;

fn start_load(case: &Case, info: &Info, folder: &Folder, reins: &Reins) -> Result<Load, Failure> {
    let plan = load::Plan {
        lab: info.lab.clone(),
        addresses: info.addresses()?,
        clients: case.plan.clients,
        via: case.plan.via,
        rate: case.plan.rate,
        mix: Mix::parse(&case.plan.mix)?,
        for_: LOAD_MAX,
        session_timeout: Duration::from_micros(case.plan.session_timeout_us),
        history: folder.file("history.ndjson"),
        seed: case.plan.load_seed(),
    };
    let reins = reins.clone();
    Ok(tokio::spawn(async move { load::run(&plan, &reins).await }))
}

/// Waits until the workload has completed its first writes.
async fn warm(reins: &Reins, load: Result<&Load, &Failure>) {
    let deadline = Instant::now() + WARM;
    while reins.writes() < WARM_WRITES
        && Instant::now() < deadline
        && load.is_ok_and(|load| !load.is_finished())
    {
        sleep(Duration::from_millis(2)).await;
    }
}

async fn end_load(mut load: Load) -> Result<Summary, Failure> {
    match timeout(LOAD_END, &mut load).await {
        Ok(done) => done.doing(|| "the workload crashed".to_owned())?,
        Err(_) => {
            load.abort();
            Err(Failure::new(Exit::Missed, "the workload did not stop"))
        }
    }
}

fn compare_logs(lab: &Lab, nodes: &[NodeId]) -> Result<logs::LogsVerdict, String> {
    let dirs: Vec<(String, PathBuf)> = nodes
        .iter()
        .map(|node| (node.to_string(), lab.node_dir(*node).join("data")))
        .collect();
    logs::compare(&dirs).map_err(|failure| failure.cause)
}

/// Runs the checks, evaluates the expectations, and stores them in `record` with the verdict.
fn fill(
    case: &Case,
    folder: &Folder,
    record: &mut RunRecord,
    played: &Played,
    log_check: Option<Check>,
    events: &[LabEvent],
    (host, killed_before): (HostReading, u64),
) {
    let stage = &played.stage;
    let file = folder.file("history.ndjson");
    record.faults = faults(events, stage.begin_us);
    record.story = story(&stage.notes().schedule);
    if played.is_interrupted {
        record.verdict = Verdict::Interrupted;
        "the run was interrupted before the checks".clone_into(&mut record.message);
        record.programs = stage
            .notes()
            .ran
            .iter()
            .map(|(ran, _)| ran.clone())
            .collect();
        return;
    }
    record.checks = judge::history(&file, &case.plan.check);
    if case.plan.check.digest {
        record.checks.push(judge::digest(&played.ending.trees));
    }
    record.checks.extend(log_check);
    if let Ok(summary) = &played.load {
        record.load = LoadRecord {
            clients: summary.clients,
            foreign: summary.foreign,
            ops: summary.ok + summary.failed + summary.unknown,
            ok: summary.ok,
            failed: summary.failed,
            unknown: summary.unknown,
            p50_ms: summary.p50_ms,
            p99_ms: summary.p99_ms,
            longest_gap_ms: summary.longest_gap_ms,
        };
    }
    let us = |ms: f64| (ms * 1000.0).round() as u64;
    let measured = Measured {
        longest_gap: us(record.load.longest_gap_ms),
        p99: us(record.load.p99_ms),
        sessions_lost: sessions_lost(&file),
        epoch_bumps: judge::epoch_bumps(events, stage.begin_us),
        converged: played.ending.converged_us,
        quorum_regained: judge::quorum_regained(events, stage.begin_us),
        ops_ok: record.load.ok,
    };
    let expect = case.plan.expect.of(case.servers.has_apache());
    record.expects = expect::judge(&expect, &measured);
    record.expects.extend(played.ending.demands.clone());
    record.expects.extend(always(played));
    let ran = stage.notes().ran.clone();
    record.expects.extend(ran.iter().filter_map(expected));
    let has_failed = ran.iter().any(|(ran, matters)| *matters && !ran.ok);
    record.programs = ran.into_iter().map(|(ran, _)| ran).collect();
    let grounds = Grounds {
        checks: &record.checks,
        expects: &record.expects,
        has_failed,
        events,
        host,
        stall_limit_us: case.stall_limit_us,
        ops_ok: record.load.ok,
        last_words: &|node| last_words(&stage.lab.node_dir(node).join("server.log")),
    };
    (record.verdict, record.rule, record.message) = judge::verdict(&grounds);
    let may_be_excused = !matches!(record.verdict, Verdict::Pass | Verdict::Bug);
    let dirs = record.servers.keys();
    let dirs = dirs.map(|node| (*node, stage.lab.node_dir(*node)));
    if may_be_excused && let Some(why) = shortage::found(dirs, events, killed_before) {
        let text = format!("{why} ({})", record.message);
        (record.verdict, record.rule, record.message) = (Verdict::Environment, None, text);
    }
}

/// Returns the last line of a server log that is not an indented continuation line.
fn last_words(log: &Path) -> Option<String> {
    let log = std::fs::read(log).ok()?;
    let log = String::from_utf8_lossy(&log);
    let mut lines = log.lines().rev();
    let last = lines.find(|line| line.starts_with(|first: char| !first.is_whitespace()))?;
    Some(last.chars().take(WORDS_MAX).collect())
}

/// Returns the unmet implicit expectations of a run: all steps succeed, all nodes recover, and the
/// final state is readable.
fn always(played: &Played) -> Vec<Expected> {
    let missed = |what: String, wanted: &str, got: String| Expected {
        what,
        wanted: wanted.to_owned(),
        got,
        ok: false,
    };
    let mut found: Vec<Expected> = Vec::new();
    for (step, why) in &played.stage.notes().undone {
        found.push(missed(format!("step {step}"), "done", why.clone()));
    }
    if played.ending.is_whole && played.ending.converged_us.is_none() {
        found.push(missed(
            "all serve".to_owned(),
            "after the heal",
            "never".to_owned(),
        ));
    }
    match &played.load {
        Err(failure) => found.push(missed(
            "load".to_owned(),
            "completion",
            failure.cause.clone(),
        )),
        Ok(summary) if summary.end.is_none() => {
            let got = "unavailable".to_owned();
            found.push(missed("end state".to_owned(), "readable", got));
        }
        Ok(_) => {}
    }
    found
}

/// Returns the expectation that a user program exits with status 0, unless the program is optional.
fn expected((ran, matters): &(Ran, bool)) -> Option<Expected> {
    matters.then(|| Expected {
        what: match ran.step.as_str() {
            "" => "your command".to_owned(),
            step => format!("step {step}"),
        },
        wanted: "exit code 0".to_owned(),
        got: ran.end.clone(),
        ok: ran.ok,
    })
}

/// Counts the session expirations in the history.
fn sessions_lost(history: &Path) -> u64 {
    let text = std::fs::read_to_string(history).unwrap_or_default();
    let lost = text
        .lines()
        .filter(|line| line.starts_with("{\"k\":\"expired\""));
    lost.count() as u64
}

/// Counts the faults injected since `begin_us`.
fn faults(events: &[LabEvent], begin_us: u64) -> usize {
    let later = events.iter().filter(|event| event.t_us >= begin_us);
    later
        .filter(|event| matches!(event.kind, LabEventKind::FaultOn { .. }))
        .count()
}

/// Returns the resolved text of each step that succeeded.
fn story(schedule: &[ScheduleLine]) -> Vec<String> {
    let done = schedule.iter().filter(|line| line.ok);
    done.map(|line| line.resolved.clone()).collect()
}

fn write_down(stage: &Stage, folder: &Folder, events: &[LabEvent]) -> Result<(), Failure> {
    let mut notes = stage.notes();
    notes.schedule.sort_by_key(|line| line.t_us);
    folder.lines("schedule.ndjson", &notes.schedule)?;
    folder.lines("samples.ndjson", &notes.samples)?;
    folder.lines("events.ndjson", events)
}

/// Saves a node's server log, and its data directory if the verdict is a bug or an unexpected exit.
fn keep_node(
    stage: &Stage,
    folder: &Folder,
    node: NodeId,
    verdict: Verdict,
) -> Result<(), Failure> {
    let from = stage.lab.node_dir(node);
    let to = folder.file(&node.to_string());
    std::fs::create_dir_all(&to).doing(|| format!("cannot create {}", to.display()))?;
    // Ignore the error: a node that was never started has no log.
    let _ = std::fs::copy(from.join("server.log"), to.join("log"));
    if matches!(verdict, Verdict::Bug | Verdict::Died) {
        copy_tree(&from.join("data"), &to.join("data"))?;
    }
    Ok(())
}
