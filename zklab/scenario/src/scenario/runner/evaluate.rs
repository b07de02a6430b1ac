//! Fills in the record of a finished case: its checks, its expectations and its verdict.

use std::collections::HashSet;
use std::ops::Range;
use std::path::Path;

use super::effect::{self, IneffectiveSteps, RunEvidence};
use super::executor::Executor;
use super::host_monitor::HostReading;
use super::liveness::LivenessResult;
use super::{Case, Execution, apps};
use crate::event::{EventSource, LabEvent, LabEventKind};
use crate::id::NodeId;
use crate::load::LoadSummary;
use crate::node::Settings;
use crate::observe::stall::LostTime;
use crate::observe::waterfall::join_names;
use crate::scenario::artifacts::RunDir;
use crate::scenario::artifacts::availability::Availability;
use crate::scenario::artifacts::load_series::LoadSeries;
use crate::scenario::artifacts::record::{
    CheckResult, CheckStatus, LoadRecord, NO_CASES, ProgramResult, RunRecord, Verdict,
};
use crate::scenario::artifacts::recovery::{Recovery, convergence_period};
use crate::scenario::spec::action;
use crate::scenario::spec::expect::{self, ExpectationResult, Measurements, Period, Timing};
use crate::scenario::verdict::slow_host::{HostDelays, timeout_elections_us};
use crate::scenario::verdict::tree_diff::TreeComparison;
use crate::scenario::verdict::{self, VerdictInputs, errors, exits, resource_exhaustion};

/// The `syncLimit` of a lab, in ticks.
const SYNC_LIMIT_TICKS: u64 = 5;
/// zkd's default `leaderTimeoutMs`, in microseconds.
const LEADER_TIMEOUT_US: u64 = 1_400_000;

/// Returns whether all servers are zkd, if that is known.
fn is_zkd(case: &Case, events: &[LabEvent]) -> Option<bool> {
    // Only zkd has an event feed. A path in `--server` may name any server.
    let has_feed = events.iter().any(|event| event.src == EventSource::Zkd);
    match case.servers.has_apache() {
        true => Some(false),
        false => has_feed.then_some(true),
    }
}

/// Runs the checks, evaluates the expectations, and stores them in `record` with the verdict.
pub(super) fn evaluate(
    case: &Case,
    run_dir: &RunDir,
    record: &mut RunRecord,
    execution: &Execution,
    data_checks: Vec<CheckResult>,
    events: &[LabEvent],
    (host, oom_kills): (HostReading, u64),
) {
    let executor = &execution.executor;
    let server_log = |node| executor.lab.server_log(node);
    let end_us = execution.convergence.begin_us.unwrap_or(u64::MAX);
    let evidence = RunEvidence {
        events,
        final_heal_start_us: end_us,
        server_log: &server_log,
    };
    let mut ineffective = record_steps(record, executor, &evidence);
    let history = run_dir.file("history.ndjson");
    record.checks = run_checks(case, execution, &history, events);
    record.checks.extend(data_checks);
    // A server that has lost data may also have lost sessions.
    let checks_sessions =
        case.has_only_workload() && !record.checks.iter().any(CheckResult::has_failed);
    let liveness = executor.evaluate_liveness(&history, record.lab_start_us, checks_sessions);
    if execution.is_interrupted {
        record.expects = missed_before_cut(case, execution, &liveness, events);
        let excuse = blame_host(case, execution, record, events, host);
        return evaluate_unfinished(record, executor, excuse, events);
    }
    // The reload is a check, so its restart and election are not part of the measurements.
    let reload_us = execution.convergence.reload_us.unwrap_or(u64::MAX);
    let measured = Vec::from_iter(events.iter().filter(|one| one.t_us < reload_us).cloned());
    let took_us = recovery_time_us(execution, &measured, &liveness);
    record.recovery = Some(recovery(execution, &measured).with_convergence_time(took_us));
    record.load = execution.load.as_ref().map(load_record).unwrap_or_default();
    record.load.p99_ms = record.load.p99_ms.max(crate::clock::ms(liveness.p99_us));
    let sessions_lost = apply_canaries(record, run_dir, &history);
    record.expects = expectations(
        case,
        execution,
        &record.load,
        sessions_lost,
        &measured,
        &liveness,
    );
    let gap = why_random_faults_missed(case, &ineffective).map(str::to_owned);
    let gaps = &mut ineffective.required_step_descriptions;
    gaps.extend(gap.into_iter().chain(liveness.undecided));
    let refusing = exits::nodes_refusing_corrupt_data(events);
    let lost_quorum = lost_quorum(case, &refusing);
    let programs = executor.records().programs.clone();
    let cluster = executor.lab.cluster.as_ref();
    let inputs = VerdictInputs {
        checks: &record.checks,
        expects: &record.expects,
        program_failed: programs
            .iter()
            .any(|(result, is_required)| *is_required && !result.ok),
        is_unrecovered: execution.convergence.is_unrecovered(),
        unexpected_exit: exits::unexpected_exit(events, &server_log),
        inconclusive_reason: lost_quorum
            .or_else(|| blame_host(case, execution, record, events, host))
            .or_else(|| cluster?.excuse(&record.expects)),
        ineffective: &ineffective.required_step_descriptions,
        ops_ok: record.load.ok,
    };
    (record.verdict, record.rule, record.message) = verdict::verdict(&inputs);
    if record.verdict == Verdict::Pass {
        let optional = ineffective.optional_attempt_count;
        record.message = omissions(record, executor, &refusing, optional, liveness.notes);
    }
    blame_exhaustion(record, executor, events, oom_kills);
}

/// Checks the history and the data trees.
fn run_checks(
    case: &Case,
    execution: &Execution,
    history: &Path,
    events: &[LabEvent],
) -> Vec<CheckResult> {
    let config = &execution.executor.baseline.config;
    let mut checks =
        verdict::check_history(history, &case.plan.check, is_zkd(case, events), config);
    if let Some(check) = checks
        .iter_mut()
        .find(|it| it.rule == errors::RULE && !it.has_failed())
    {
        *check = verdict::performed(
            errors::RULE,
            check.count as usize,
            execution.executor.load.malformed_response(),
        );
    }
    let trees = execution.executor.records().different_trees.clone();
    checks.extend(
        case.plan
            .check
            .digest
            .then(|| match (trees, execution.is_interrupted) {
                (None, true) => verdict::skipped("digest", "the run was cut short"),
                (trees, _) => {
                    verdict::digest_check(trees.as_ref().unwrap_or(&execution.convergence.trees))
                }
            }),
    );
    checks
}

/// Returns the missed expectations that the rest of a run could not have met any more.
fn missed_before_cut(
    case: &Case,
    execution: &Execution,
    liveness: &LivenessResult,
    events: &[LabEvent],
) -> Vec<ExpectationResult> {
    let longest_us = liveness
        .write_waits
        .iter()
        .map(|it| it.end - it.start)
        .max();
    let load = LoadRecord {
        longest_gap_ms: crate::clock::ms(longest_us.unwrap_or(0)),
        ..LoadRecord::default()
    };
    let sessions_lost = count_expired_sessions(&case.folder.join("history.ndjson"));
    let mut missed = expectations(case, execution, &load, sessions_lost, events, liveness);
    missed.retain(|it| {
        !it.ok
            && match it.timing {
                // The canaries' figures, which these limits would refer to, are lost.
                Timing::Sessions
                | Timing::Duration {
                    during: Period::WritePause,
                    ..
                } => case.plan.canaries.is_none(),
                Timing::Duration { got_us, .. } => got_us.is_some() || liveness.missed.contains(it),
                Timing::Elections { extra } => extra > 0,
                Timing::Operations { .. } => false,
                // The interrupt of `zklab test` also ends its commands.
                Timing::Unmeasured => case.subject.is_none(),
            }
    });
    missed
}

/// Gives a case that was cut short the verdict for the failures until then, or else `Interrupted`.
fn evaluate_unfinished(
    record: &mut RunRecord,
    executor: &Executor,
    excuse: Option<String>,
    events: &[LabEvent],
) {
    let inputs = VerdictInputs {
        checks: &record.checks,
        expects: &record.expects,
        program_failed: record
            .expects
            .iter()
            .any(ExpectationResult::is_about_program),
        is_unrecovered: false,
        unexpected_exit: exits::unexpected_exit(events, &|node| executor.lab.server_log(node)),
        inconclusive_reason: excuse,
        ineffective: &[],
        ops_ok: 0,
    };
    (record.verdict, record.rule, record.message) = verdict::verdict(&inputs);
    match record.verdict {
        Verdict::Inconclusive => record.verdict = Verdict::Interrupted,
        _ => record.message += " (the run was then cut short)",
    }
}

/// Changes the verdict if the host ran out of a resource.
fn blame_exhaustion(
    record: &mut RunRecord,
    executor: &Executor,
    events: &[LabEvent],
    oom_kills: u64,
) {
    let may_be_host_fault = !matches!(record.verdict, Verdict::Pass | Verdict::Bug);
    let dirs = record
        .servers
        .keys()
        .map(|node| (*node, executor.lab.node_dir(*node)));
    if may_be_host_fault && let Some(why) = resource_exhaustion::detect(dirs, events, oom_kills) {
        let text = format!("{why} ({})", record.message);
        (record.verdict, record.rule, record.message) = (Verdict::Environment, None, text);
    }
}

fn recovery(execution: &Execution, events: &[LabEvent]) -> Recovery {
    let (executor, convergence) = (&execution.executor, &execution.convergence);
    let have_caught_up = convergence
        .is_fully_healed
        .then_some(!convergence.is_unrecovered());
    let (converged, equal_trees) = match convergence.trees {
        TreeComparison::Equal(_, count) => (have_caught_up, Some(count)),
        TreeComparison::Different(..) => (Some(false), None),
        TreeComparison::Unknown | TreeComparison::Unreadable(_) => (have_caught_up, None),
    };
    let samples = &executor.records().samples;
    Recovery::new(events, samples, executor.begin_us, converged, equal_trees)
}

/// Returns the period from the end of the last fault until the servers had converged. That fault
/// may have ended long before the run's final heal.
fn last_recovery(execution: &Execution, events: &[LabEvent]) -> Option<Range<u64>> {
    let executor = &execution.executor;
    convergence_period(events, &executor.records().samples, executor.begin_us)
}

/// Returns the length of that period. The servers' status does not end it while clients still wait.
fn recovery_time_us(execution: &Execution, events: &[LabEvent], liveness: &LivenessResult) -> u64 {
    last_recovery(execution, events).map_or(0, |period| {
        let waits = liveness
            .write_waits
            .iter()
            .filter(|it| it.start <= period.end);
        waits.map(|wait| wait.end).fold(period.end, u64::max) - period.start
    })
}

/// Returns the host's condition if it explains every missed expectation.
fn blame_host(
    case: &Case,
    execution: &Execution,
    record: &RunRecord,
    events: &[LabEvent],
    mut host: HostReading,
) -> Option<String> {
    let executor = &execution.executor;
    let reported = LostTime::new(events.iter().filter_map(|event| match event.kind {
        LabEventKind::HostStall { ms } => Some((event.t_us, ms * 1000)),
        _ => None,
    }));
    let end_us = executor.lab.timeline_now_us();
    let final_heal_us = execution.convergence.begin_us.unwrap_or(0);
    let healed_us = last_recovery(execution, events).map_or(final_heal_us, |it| it.start);
    let measured = executor.begin_us..execution.convergence.reload_us.unwrap_or(u64::MAX);
    let delays = HostDelays {
        election_times_us: timeout_elections_us(events, &measured),
        measurements: executor.lost_time().into_iter().chain([reported]).collect(),
        is_overloaded: host.is_overloaded(),
        workload: 0..end_us,
        convergence: healed_us.min(final_heal_us)..end_us,
        long_write_pauses: long_write_pauses(case, record),
        session_timeout_us: case.plan.session_timeout_us,
        leader_timeout_us: LEADER_TIMEOUT_US.min(case.plan.tick_us * SYNC_LIMIT_TICKS),
    };
    let missed = record
        .expects
        .iter()
        .filter(|one| !one.ok)
        .map(|one| one.timing);
    host.stall_us = host.stall_us.max(delays.explain_all(missed)?);
    host.unreliable_timing_reason(case.stall_limit_us)
}

/// Returns the write pauses that exceed their limit. The history lacks the canaries' writes, so a
/// run with canaries yields none.
fn long_write_pauses(case: &Case, record: &RunRecord) -> Vec<Range<u64>> {
    let missed = record.expects.iter().find_map(|one| match one.timing {
        Timing::Duration {
            during: Period::WritePause,
            limit_us,
            got_us,
        } if !one.ok => Some((limit_us, got_us?)),
        _ => None,
    });
    let (Some((limit_us, longest_us)), None) = (missed, &case.plan.canaries) else {
        return Vec::new();
    };
    let history = case.folder.join("history.ndjson");
    let load = LoadSeries::read(
        &history,
        record.lab_start_us,
        &HashSet::new(),
        &mut Vec::new(),
    );
    let pauses = load.longest_write_gaps(limit_us, usize::MAX, longest_us);
    pauses.iter().map(|gap| gap.from_us..gap.to_us).collect()
}

/// Adds the canaries' results to the record, if the run had canaries. Returns the number of expired
/// sessions that the expectation `sessions_lost` refers to.
fn apply_canaries(record: &mut RunRecord, run_dir: &RunDir, history: &Path) -> u64 {
    let Some(measured) = Availability::read(run_dir.path()) else {
        return count_expired_sessions(history);
    };
    // The workload's few clients may all have been waiting for a faulty server.
    record.load.longest_gap_ms = record.load.longest_gap_ms.min(measured.longest_gap_ms);
    record.checks.push(measured.lost_writes_check());
    measured.expired_on_healthy as u64
}

/// Returns why no quorum is possible, if too many nodes have refused their corrupted data.
fn lost_quorum(case: &Case, refusing: &[NodeId]) -> Option<String> {
    let names = join_names(refusing);
    (refusing.len() * 2 >= usize::from(case.plan.nodes))
        .then(|| format!("no quorum is left: {names} refused corrupted data"))
}

/// Returns why the case's random faults tested nothing, if they did not.
fn why_random_faults_missed(case: &Case, ineffective: &IneffectiveSteps) -> Option<&'static str> {
    // The user's command may end before more than a few random faults have been attempted.
    if case.subject.is_some() {
        None
    } else if case.plan.lacks_random_faults {
        Some(
            "no random fault was drawn: the run is too short, or every fault would break the quorum",
        )
    } else {
        (ineffective.all_random_faults_missed).then_some("none of the random faults had an effect")
    }
}

/// Records the faults, steps and programs that ran. Returns the steps that had no effect.
fn record_steps(
    record: &mut RunRecord,
    executor: &Executor,
    evidence: &RunEvidence<'_>,
) -> IneffectiveSteps {
    let records = &mut *executor.records();
    let steps = &executor.plan.steps;
    let ineffective =
        effect::find_ineffective_steps(steps, &records.effects, &mut records.schedule, evidence);
    // A fault's event is repeated whenever the fault changes.
    let period = executor.begin_us..=evidence.final_heal_start_us;
    let ids = evidence
        .events
        .iter()
        .filter_map(|event| match &event.kind {
            LabEventKind::FaultOn(fault) if period.contains(&event.t_us) => Some(&fault.id),
            _ => None,
        });
    record.faults = ids
        .collect::<HashSet<_>>()
        .len()
        .saturating_sub(ineffective.missed_fault_count);
    let done = records
        .schedule
        .iter()
        .filter(|line| line.ok && line.do_ != action::WAIT);
    record.story = done.map(|line| line.resolved.clone()).collect();
    record.programs = records
        .programs
        .iter()
        .map(|(result, _)| result.clone())
        .collect();
    ineffective
}

/// Describes what a passed case left out.
fn omissions(
    record: &RunRecord,
    executor: &Executor,
    refusing: &[NodeId],
    optional: usize,
    other_notes: Vec<String>,
) -> String {
    let samples = &executor.records().samples;
    let last_sample = samples.last().map(|sample| sample.t_us);
    let node_count = samples
        .iter()
        .filter(|sample| Some(sample.t_us) == last_sample)
        .count();
    let mut notes = Vec::new();
    match optional {
        0 => {}
        1 => notes.push("1 optional step had no effect".to_owned()),
        count => notes.push(format!("{count} optional steps had no effect")),
    }
    if !refusing.is_empty() {
        notes.push(format!("{} refused corrupted data", join_names(refusing)));
    }
    if let Some(lab) = executor
        .lab
        .existing
        .as_ref()
        .filter(|lab| !lab.impaired_nodes.is_empty())
    {
        notes.push(format!(
            "{} not required to serve: faulty before the run",
            join_names(&lab.impaired_nodes)
        ));
    }
    if executor.lab.existing.is_some() && executor.plan.own.settings != Settings::default() {
        notes.push("the scenario's server settings were not applied".to_owned());
    }
    let digest = record.checks.iter().find(|check| check.rule == "digest");
    if let Some(digest) = digest.filter(|digest| digest.count < node_count as u64) {
        notes.push(format!(
            "{} of {node_count} data trees compared",
            digest.count
        ));
    }
    let stale = record.checks.iter().filter(|check| check.rule == "sync");
    let stale = stale.filter(|check| check.status() == CheckStatus::Pass);
    notes.extend(
        stale
            .map(|check| check.message.clone())
            .filter(|note| !note.is_empty()),
    );
    let skipped = record
        .checks
        .iter()
        .filter(|check| check.status() == CheckStatus::Skipped);
    let (empty, skipped): (Vec<_>, Vec<_>) = skipped.partition(|check| check.message == NO_CASES);
    if !empty.is_empty() {
        let rules = Vec::from_iter(empty.iter().map(|check| &*check.rule)).join(", ");
        notes.push(format!("the history has no case for {rules}"));
    }
    notes.extend(other_notes);
    notes.extend(
        skipped
            .iter()
            .map(|check| format!("{} not checked: {}", check.rule, check.message)),
    );
    notes.join("; ")
}

fn load_record(summary: &LoadSummary) -> LoadRecord {
    LoadRecord {
        clients: summary.clients,
        foreign: summary.foreign,
        ops: summary.ok + summary.failed + summary.unknown,
        ok: summary.ok,
        failed: summary.failed,
        unknown: summary.unknown,
        p50_ms: summary.p50_ms,
        p99_ms: summary.p99_ms,
        longest_gap_ms: summary.longest_gap_ms,
    }
}

/// Evaluates the scenario's expectations, the implicit ones, and those about the user's programs.
fn expectations(
    case: &Case,
    execution: &Execution,
    load: &LoadRecord,
    sessions_lost: u64,
    events: &[LabEvent],
    liveness: &LivenessResult,
) -> Vec<ExpectationResult> {
    let executor = &execution.executor;
    let us = |ms: f64| (ms * 1000.0).round() as u64;
    let recovery_us = recovery_time_us(execution, events, liveness);
    let final_wait_us = execution.convergence.time_to_converge_us;
    let measured = Measurements {
        longest_write_gap_us: us(load.longest_gap_ms),
        p99: us(load.p99_ms),
        sessions_lost,
        epoch_bumps: verdict::count_new_epochs(events, executor.begin_us),
        time_to_converge_us: final_wait_us.map(|us| us.max(recovery_us)),
        quorum_regain_time_us: verdict::longest_quorum_regain_us(events, executor.begin_us)
            .map(|us| us.max(liveness.quorum_wait_us)),
        ops_ok: load.ok,
    };
    let expect = case.plan.expect.for_server(case.servers.has_apache());
    let mut results = expect::evaluate(&expect, &measured);
    results.extend(liveness.missed.clone());
    results.extend(execution.convergence.conditions.clone());
    results.extend(implicit_expectations(execution));
    results.extend(
        executor
            .records()
            .programs
            .iter()
            .filter_map(program_expectation),
    );
    results
}

/// Returns the unmet implicit expectations of a run: all steps succeed, all nodes recover, and the
/// final state is readable.
fn implicit_expectations(execution: &Execution) -> Vec<ExpectationResult> {
    let missed = |what: String, wanted: &str, got: String| ExpectationResult {
        what,
        wanted: wanted.to_owned(),
        got,
        ok: false,
        timing: Timing::Unmeasured,
    };
    let mut found: Vec<ExpectationResult> = Vec::new();
    for (step, why) in &execution.executor.records().failed_steps {
        found.push(missed(format!("step {step}"), "done", why.clone()));
    }
    if execution.convergence.is_unrecovered() {
        found.push(ExpectationResult {
            timing: Timing::Duration {
                during: Period::Convergence,
                limit_us: 0,
                got_us: None,
            },
            ..missed(
                "all serve".to_owned(),
                "every server to serve again",
                "timed out after the heal".to_owned(),
            )
        });
    }
    match &execution.load {
        _ if execution.is_interrupted => {}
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
fn program_expectation((result, is_required): &(ProgramResult, bool)) -> Option<ExpectationResult> {
    let name = match result.step.as_str() {
        "" => None,
        app if app.starts_with(apps::STEP_PREFIX) => Some(app.to_owned()),
        step => Some(format!("step {step}")),
    };
    is_required.then(|| ExpectationResult::for_program(name, result.end.clone(), result.ok))
}

/// Counts the session expirations in the history.
fn count_expired_sessions(history: &Path) -> u64 {
    let text = std::fs::read_to_string(history).unwrap_or_default();
    let lost = text
        .lines()
        .filter(|line| line.starts_with("{\"k\":\"expired\""));
    lost.count() as u64
}
