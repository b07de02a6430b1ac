//! Computes the verdict of a run from its directory.
//!
//! Invariant: the verdict is a function of the saved files. It reads no clock and no socket, and
//! imports nothing from `runner`, so a copy of the directory gives the same verdict on any host.

pub(crate) mod allowance;
pub(crate) mod availability;
mod client_experience;
mod consistency;
mod errors;
mod evidence;
mod excuses;
pub(crate) mod exits;
mod figures;
mod findings;
mod health;
mod leadership;
mod limits;
mod links;
mod older_run;
mod outages;
mod repairs;
mod sessions;
mod slow_host;
mod takeovers;

use std::fs::File;
use std::io::BufReader;
use std::path::Path;

use self::client_experience::ClientExperience;
use self::evidence::RunEvidence;
use self::figures::RunFigures;
use self::findings::{Findings, missed};
use self::outages::OutageRules;
use super::artifacts::RunDir;
use super::artifacts::availability::Availability;
use super::artifacts::facts::{self, EarlyEnd, RunFacts};
use super::artifacts::record::{RunRecord, Verdict};
use super::spec::limits::ScenarioLimits;
use super::spec::{checks, expect};
use crate::error::LabError;
use crate::observe::waterfall::join_names;

const WRITERS_NOTE: &str = "the latency includes waits behind the lab's writers; a local run without \
                            no_writes_max and quorum_regained_within has none";

/// Computes the verdict of a saved run again, with the limits in its `scenario.toml`. Changes no file.
///
/// # Errors
/// Fails if a file of the run is missing or invalid.
pub fn recompute_verdict(dir: &Path) -> Result<RunRecord, LabError> {
    let mut record = RunDir::open(dir)?.record()?;
    record.folder = dir.display().to_string();

    // A run without checks ended before its workload, so its own verdict is all that it recorded.
    if dir.join(facts::FILE).exists() {
        compute(dir, &mut record)?;
    } else if !record.checks.is_empty() {
        let limits = ScenarioLimits::open(&dir.join("scenario.toml"))?;
        older_run::findings(dir, &record, &limits).store_in(&mut record);
    }
    record.exit = record.verdict.exit().code();
    Ok(record)
}

/// Stores the figures, the results of all rules and the verdict in `record`, of which it reads only
/// the start time, the number of voters and the host's condition.
pub(super) fn compute(dir: &Path, record: &mut RunRecord) -> Result<(), LabError> {
    let limits = ScenarioLimits::open(&dir.join("scenario.toml"))?;
    let run = &RunEvidence::read(dir)?;
    let facts = &run.facts;
    let canaries = Availability::read(dir);

    let mut findings = Findings {
        checks: consistency::check(run, &limits.check),
        gaps: facts.steps.without_effect.clone(),
        unexpected_exit: exits::unexpected_exit(&run.events, &|node| run.server_log(node)),
        is_unrecovered: facts.convergence.is_unrecovered(),
        ops_ok: facts.load_summary().map_or(0, |load| load.ok),
        ..Findings::default()
    };
    findings
        .checks
        .extend(canaries.as_ref().map(Availability::lost_writes_check));
    findings.notes = omissions(run, &findings);

    // The checks have already reported a missing history.
    let clients = match File::open(run.history_file()) {
        Ok(file) => ClientExperience::read(BufReader::new(file), facts, record.lab_start_us),
        Err(_) => ClientExperience::default(),
    };
    let rules = OutageRules::new(facts, &run.events);
    let figures = RunFigures::new(run, &clients, &rules, canaries.as_ref());

    let expect = limits.expect.for_server(facts.has_apache());
    findings.expects = expect::evaluate(&expect, &figures.measured);
    if expect.no_writes_max.is_some() && figures.measured.longest_write_pause_us.is_none() {
        findings.add_unchecked("no_writes_max", "no client wrote; add writes to load.mix");
    }
    limits::check_owners(&facts.owners, &expect, &mut findings);
    limits::check_final_steps(facts, &limits, &mut findings);
    findings
        .expects
        .extend(limits::implicit_expectations(facts));
    if facts.cut_short_by.is_some() {
        findings
            .expects
            .retain(|result| limits::is_missed_for_good(result, facts));
    }

    // An outage explains the steps and the limits that it made fail, so it is named first.
    let of_limits = std::mem::take(&mut findings.expects);
    if limits.check.is_on(checks::AVAILABILITY) {
        availability::check(
            run,
            &clients,
            clients.pauses_of_writers(facts),
            &rules,
            &mut findings,
        );
    }
    findings.expects.extend(of_limits);

    findings.excuse = excuses::find(run, record, &figures, &rules, &findings);
    let misses_latency = findings.missed().any(|result| result.what == "p99_max");
    findings.store_in(record);
    if misses_latency && facts.setup.has_writers {
        append_note(record, WRITERS_NOTE);
    }

    record.load = figures.load_record(facts);
    record.recovery = facts.cut_short_by.is_none().then_some(figures.recovery);
    record.account = Some(figures.account);
    apply_circumstances(facts, record);
    Ok(())
}

/// Describes what the run left out, apart from its checks.
fn omissions(run: &RunEvidence, findings: &Findings) -> Vec<String> {
    let mut notes = Vec::new();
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
    if let Some(digest) = digest.filter(|digest| digest.count < node_count) {
        notes.push(format!(
            "{} of {node_count} data trees compared",
            digest.count
        ));
    }
    notes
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
pub(super) fn mark_unfinished(record: &mut RunRecord, end: EarlyEnd) {
    let (verdict, cause) = match end {
        EarlyEnd::Interrupt => (Verdict::Interrupted, "an interrupt"),
        EarlyEnd::Deadline => (Verdict::Inconclusive, "--for"),
    };
    record.verdict = verdict;
    record.unfinished = true;
    record.message = format!("cut short by {cause}, without a failure until then");
}

/// Reports that the case has left something behind, which is a failure unless it has a worse one.
pub(super) fn mark_cleanup_failed(record: &mut RunRecord, error: &str) {
    append_note(record, &format!("the cleanup is incomplete: {error}"));
    if matches!(record.verdict, Verdict::Pass | Verdict::Inconclusive) {
        record.verdict = Verdict::Environment;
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
