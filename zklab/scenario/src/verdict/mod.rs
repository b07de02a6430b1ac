//! Computes the verdict of a run from its directory.
//!
//! Invariant: the verdict is a function of the saved files. It reads no clock and no socket, and
//! imports nothing from `runner`, so a copy of the directory gives the same verdict on any host.

pub(crate) mod allowance;
pub(crate) mod applications;
pub(crate) mod availability;
mod client_experience;
mod client_limits;
mod consistency;
mod errors;
mod excuses;
pub(crate) mod exits;
mod figures;
mod findings;
mod health;
mod imported_data;
mod integrity;
mod leadership;
mod limits;
mod links;
mod older_run;
mod outages;
mod repairs;
mod sessions;
mod situations;
mod slow_host;
mod takeovers;

use std::fs::File;
use std::io::BufReader;
use std::path::Path;

use zklab_account::join_names;
use zklab_base::error::{Exit, LabError};
use zklab_base::id::NodeId;

use self::availability::Observations;
use self::client_experience::ClientExperience;
use self::figures::RunFigures;
use self::findings::{Findings, missed};
use self::outages::OutageRules;
use crate::artifacts::RunDir;
use crate::artifacts::evidence::RunEvidence;
use crate::artifacts::facts::{self, EarlyEnd, RunFacts};
use crate::artifacts::omission::Omission;
use crate::artifacts::record::{RunRecord, Verdict};
use crate::artifacts::upgrade::{self, RunFormat};
use crate::spec::checks;
use crate::spec::expect::ExpectationResult;
use crate::spec::limit_table::{Limit, WriterEffect};
use crate::spec::limits::ScenarioLimits;

const WRITERS_NOTE: &str = "the latency includes waits behind the lab's writers; a local run without \
                            no_writes_max and quorum_regained_within has none";

/// Computes the verdict of a saved run again, with the limits in its `scenario.toml`. Changes no file.
///
/// If a file is damaged, the result names it, and is the run's own verdict unless that was a pass.
///
/// # Errors
/// Fails if `run.json` is missing or invalid, or an edit has made the scenario invalid.
pub fn recompute_verdict(dir: &Path) -> Result<RunRecord, LabError> {
    let mut record = RunDir::open(dir)?.record()?;
    record.folder = dir.display().to_string();

    // A run without checks ended before its workload, so its own verdict is all that it recorded.
    let has_checks = !record.checks.is_empty();
    let format = RunFormat::of(dir, !record.files.is_empty(), &record.versions);
    if has_checks && format == RunFormat::WithoutFacts {
        let limits = ScenarioLimits::open(&dir.join("scenario.toml"))?;
        older_run::findings(dir, &record, &limits).store_in(&mut record);
    } else if has_checks || dir.join(facts::FILE).exists() {
        match integrity::read_intact(dir, &record, format) {
            Ok(run) => judge_again(&run, &mut record)?,
            Err(damage) => mark_damaged(&mut record, &damage),
        }
    }
    record.exit = record.verdict.exit().code();
    Ok(record)
}

/// Replaces the run's own verdict, unless a failure would disappear without an explanation.
fn judge_again(run: &RunEvidence, record: &mut RunRecord) -> Result<(), LabError> {
    let own = record.clone();
    judge(run, record)?;

    if let Some(limit) = older_run::find_unexplained_pass(&own, record) {
        let note = format!(
            "the files do not show the miss of {limit} and have no checksums, so this is the run's \
             own verdict"
        );
        *record = own;
        append_note(record, &note);
    }
    Ok(())
}

/// Keeps the run's own verdict, because damaged files could hide a failure or feign one.
fn mark_damaged(record: &mut RunRecord, damage: &str) {
    if record.verdict == Verdict::Pass {
        record.verdict = Verdict::Inconclusive;
        record.message = format!("{damage}, so the run's pass cannot be confirmed");
    } else {
        append_note(
            record,
            &format!("{damage}, so this is the run's own verdict"),
        );
    }
    record.message.push_str(" (copy the whole directory again)");
}

/// Stores the figures, the results of all rules and the verdict in `record`, of which it reads only
/// the start time, the number of voters and the host's condition.
pub(crate) fn compute(dir: &Path, record: &mut RunRecord) -> Result<(), LabError> {
    let run = RunEvidence::read(dir, RunFormat::Current).map_err(LabError::environment)?;
    judge(&run, record)
}

fn judge(run: &RunEvidence, record: &mut RunRecord) -> Result<(), LabError> {
    let limits = ScenarioLimits::open(&run.dir.join("scenario.toml"))?;
    let facts = &run.facts;

    let mut findings = Findings {
        steps_without_effect: facts.steps.without_effect.clone(),
        unexpected_exit: exits::unexpected_exit(&run.events, &|node| run.server_log(node)),
        is_unrecovered: facts.convergence.is_unrecovered(),
        ops_ok: facts.load_summary().map_or(0, |load| load.ok),
        ..Findings::default()
    };
    consistency::check(run, &limits.check, &mut findings);
    imported_data::check(facts, &mut findings);
    add_remarks(run, &mut findings);

    // The checks have already reported a missing history.
    let clients = match File::open(run.history_file()) {
        Ok(file) => ClientExperience::read(BufReader::new(file), facts, record.lab_start_us),
        Err(_) => ClientExperience::default(),
    };
    let rules = OutageRules::new(facts, &run.events);
    let expect = limits.expect.for_server(facts.has_apache());
    let figures = RunFigures::new(run, &clients, &rules, &expect, upgrade::own_account(record));

    limits::check_limits(&expect, &figures.measured, facts, &mut findings);
    (findings.notes).extend(client_limits::note_uncounted_losses(
        &figures.account,
        &expect,
    ));
    limits::check_final_steps(facts, &limits, &mut findings);
    limits::add_decided(limits::implicit_expectations(facts), facts, &mut findings);

    // An outage explains the steps and the limits that it made fail, so it is named first.
    let of_limits = std::mem::take(&mut findings.expects);
    if limits.check.is_on(checks::AVAILABILITY) {
        let seen = Observations {
            run,
            clients: &clients,
            rules: &rules,
            lab_start_us: record.lab_start_us,
            has_violation: findings.has_failed_check(),
        };
        availability::check(&seen, &mut findings);
    } else {
        findings.add_omission(checks::AVAILABILITY, consistency::turned_off());
    }
    let availability_count = findings.expects.len();
    findings.expects.extend(of_limits);

    // A step that the lab has rejected is a cause itself, and a failed step may explain a limit.
    let is_about = |result: &ExpectationResult, step: &str| result.what == format!("step {step}");
    let is_rejected = |result: &ExpectationResult| {
        facts
            .steps
            .rejected
            .iter()
            .any(|step| is_about(result, step))
    };
    let is_failed_step = |result: &ExpectationResult| {
        facts
            .steps
            .failed
            .iter()
            .any(|(step, _)| is_about(result, step))
    };
    findings.expects[availability_count..].sort_by_key(|result| !is_failed_step(result));
    findings.expects.sort_by_key(|result| !is_rejected(result));

    findings.excuse = excuses::find(run, record, &figures, &rules, &findings);
    let misses_latency = findings
        .missed()
        .filter_map(|result| Limit::of_result(&result.what))
        .any(|limit| limit.writers == WriterEffect::Distorts);
    findings.store_in(record);
    if misses_latency && facts.setup.has_writers {
        append_note(record, WRITERS_NOTE);
    }
    if let Some(note) = &clients.write_pauses.idle_time_note {
        append_note(record, note);
    }

    record.load = figures.load_record(facts);
    record.recovery = facts.cut_short_by.is_none().then_some(figures.recovery);
    record.account = Some(figures.account);
    apply_circumstances(facts, record);
    if let Some(policy) = facts.setup.test_policy {
        applications::apply_policy(&run.dir, policy, record);
    }
    if let Some(edits) = integrity::describe_edits(run, &limits) {
        append_note(record, &edits);
    }
    Ok(())
}

/// Adds the steps and the servers that the run left out.
fn add_remarks(run: &RunEvidence, findings: &mut Findings) {
    let notes = &mut findings.notes;
    match run.facts.steps.optional_without_effect {
        0 => {}
        1 => notes.push("1 optional step had no effect".to_owned()),
        count => notes.push(format!("{count} optional steps had no effect")),
    }

    let refusing = exits::nodes_refusing_corrupt_data(&run.events);
    if !refusing.is_empty() {
        notes.push(format!("{} refused corrupted data", join_names(&refusing)));
    }
    let impaired = run.facts.setup.impaired_nodes();
    if !impaired.is_empty() {
        notes.push(format!(
            "{} not required to serve: faulty before the run",
            join_names(impaired)
        ));
    }

    let mut rounds = run
        .samples
        .chunk_by(|first, second| first.t_us == second.t_us);
    let node_count = rounds.next_back().map_or(0, <[_]>::len) as u64;
    let digest = findings
        .checks
        .iter()
        .find(|check| check.rule == checks::DIGEST);
    if let Some(digest) = digest.filter(|digest| (1..node_count).contains(&digest.count)) {
        let reason = format!("{} of {node_count} data trees compared", digest.count);
        let omission = Omission::inapplicable(reason, "let every server accept clients");
        findings.add_omission(checks::DIGEST, omission.in_part());
    }
}

/// Adapts the verdict to an early end and to failures of the host, and appends the run's notes.
fn apply_circumstances(facts: &RunFacts, record: &mut RunRecord) {
    record.unfinished = false;
    let shows_failure = !matches!(record.verdict, Verdict::Pass | Verdict::Inconclusive);
    let may_be_host_fault = !matches!(record.verdict, Verdict::Pass | Verdict::Bug);
    match (facts.cut_short_by, &facts.host.exhaustion) {
        (Some(_), _) if shows_failure => record.message += " (the run was then cut short)",
        (Some(end), _) => mark_unfinished(record, end),
        (None, Some(why)) if may_be_host_fault => {
            record.verdict = Verdict::Environment;
            record.message = format!("{why} ({})", record.message);
        }
        _ => {}
    }

    for note in &facts.notes {
        append_note(record, note);
    }
    if let Some(error) = &facts.host.cleanup_error {
        mark_cleanup_failed(record, error);
    }
}

/// Gives its verdict to a case that ended early without a failure.
pub(crate) fn mark_unfinished(record: &mut RunRecord, end: EarlyEnd) {
    let (verdict, cause) = match end {
        EarlyEnd::Interrupt => (Verdict::Interrupted, "an interrupt"),
        EarlyEnd::Deadline => (Verdict::Inconclusive, "--for"),
    };
    record.verdict = verdict;
    record.unfinished = true;
    record.message = format!("cut short by {cause}, without a failure until then");
}

/// Gives its verdict to a case whose lab did not start.
pub(crate) fn mark_failed_start(record: &mut RunRecord, error: LabError) {
    record.verdict = match error.exit {
        Exit::NodeDied => Verdict::Died,
        _ => Verdict::Environment,
    };
    record.message = error.cause;
}

/// Gives its verdict to a case that ended while its history was still in a cluster's Job.
pub(crate) fn mark_aborted(record: &mut RunRecord, error: LabError, cleanup_error: Option<&str>) {
    record.verdict = match error.exit {
        Exit::Inconclusive => Verdict::Inconclusive,
        Exit::Interrupted => Verdict::Interrupted,
        _ => Verdict::Environment,
    };
    record.message = error.cause;
    if let Some(error) = cleanup_error {
        mark_cleanup_failed(record, error);
    }
}

/// Reports that the case has left something behind, which is a failure unless it has a worse one.
fn mark_cleanup_failed(record: &mut RunRecord, error: &str) {
    append_note(record, &format!("the cleanup is incomplete: {error}"));
    if matches!(record.verdict, Verdict::Pass | Verdict::Inconclusive) {
        record.verdict = Verdict::Environment;
    }
}

impl RunEvidence {
    /// Returns the nodes that need not serve at the end.
    fn excused_nodes(&self) -> Vec<NodeId> {
        let server_log = |node| self.server_log(node);
        exits::excused_nodes(&self.facts.setup, &self.events, &server_log)
    }
}

fn append_note(record: &mut RunRecord, note: &str) {
    if !record.message.is_empty() {
        record.message.push_str("; ");
    }
    record.message.push_str(note);
}

#[cfg(test)]
mod tests;
