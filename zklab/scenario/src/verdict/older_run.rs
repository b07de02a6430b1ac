//! Makes up for the evidence that an earlier release never recorded: `facts.json` up to release
//! 0.6, and the checksums up to release 0.7. `artifacts::upgrade` converts everything else.

use std::path::Path;

use zklab_check::history::History;

use super::consistency::{self, CANARY_WRITES};
use super::{Findings, exits};
use crate::artifacts::availability;
use crate::artifacts::evidence::RunEvidence;
use crate::artifacts::omission::Omission;
use crate::artifacts::record::{RunRecord, Verdict};
use crate::plan::to_toml::HEADER;
use crate::spec::checks;
use crate::spec::limit_table::Measurements;
use crate::spec::limits::ScenarioLimits;

/// The limits whose figures are in `run.json`.
const RECORDED_LIMITS: [&str; 3] = ["no_writes_max", "p99_max", "ops_min"];

/// Checks the history again, and takes from `record` what only the run could observe.
pub(super) fn findings(dir: &Path, record: &RunRecord, limits: &ScenarioLimits) -> Findings {
    let words = [&record.server_word]
        .into_iter()
        .chain(record.version_of.values());
    let has_apache = Vec::from_iter(words)
        .iter()
        .any(|word| word.starts_with("apache") || *word == "mixed");

    let mut findings = Findings {
        unexpected_exit: (record.verdict == Verdict::Died).then(|| record.message.clone()),
        ops_ok: record.load.ok,
        ..Findings::default()
    };
    let history = dir.join("history.ndjson");
    let history = consistency::check_history(&history, &limits.check, Some(!has_apache), None);
    for rule in &limits.check.rules() {
        findings.add_check(
            rule.name(),
            consistency::history_result(&history, rule.name()),
        );
    }
    for saved in &record.checks {
        let is_repeated = findings.checks.iter().any(|check| check.rule == saved.rule);
        if limits.check.is_on(&saved.rule) && !is_repeated {
            findings.add_check(&saved.rule, consistency::saved_result(Some(saved)));
        }
    }

    let measured = Measurements {
        longest_write_pause_us: Some((record.load.longest_gap_ms * 1000.0).round() as u64),
        p99: (record.load.p99_ms * 1000.0).round() as u64,
        ops_ok: record.load.ok,
        ..Measurements::default()
    };
    let expect = limits.expect.for_server(has_apache);
    let mut lacking = vec!["the steps' effects".to_owned()];
    for evaluation in expect.evaluate(&measured) {
        match evaluation {
            Ok(result) if RECORDED_LIMITS.contains(&&*result.what) && !record.unfinished => {
                findings.expects.push(result);
            }
            Ok(result) => lacking.push(result.what),
            Err((name, _)) => lacking.push(name),
        }
    }
    let programs = record
        .expects
        .iter()
        .filter(|result| result.is_about_program());
    findings.expects.extend(programs.cloned());

    if limits.check.is_on(checks::AVAILABILITY) {
        lacking.push(checks::AVAILABILITY.to_owned());
    }
    let why = format!(
        "the run, whose own verdict was \"{}\", did not record it",
        record.verdict
    );
    findings.add_omission(
        &lacking.join(", "),
        Omission::required(why, "replay the case"),
    );
    findings
}

/// Returns a file that lacks its end in a directory of release 0.7, which has no checksums.
pub(super) fn find_missing_end(
    run: &RunEvidence,
    record: &RunRecord,
    scenario: &str,
) -> Option<&'static str> {
    let has_final_state = run
        .facts
        .load_summary()
        .is_some_and(|load| load.end.is_some());
    let last_event_us = run.events.iter().map(|event| event.t_us).max();
    let has_crash = exits::unexpected_exit(&run.events, &|node| run.server_log(node)).is_some();
    let had_canaries = record
        .checks
        .iter()
        .any(|check| check.rule == CANARY_WRITES);
    let is_generated = scenario.starts_with(HEADER) || HEADER.starts_with(scenario);

    if has_final_state && !History::open(&run.history_file()).is_ok_and(|all| all.end.is_some()) {
        Some("history.ndjson")
    } else if last_event_us <= run.facts.convergence.reload_us
        || record.verdict == Verdict::Died && !has_crash
    {
        Some("events.ndjson")
    } else if had_canaries && run.canaries.is_none() {
        Some(availability::FILE)
    } else if is_generated && !scenario.contains("\ncheck") && !scenario.contains("\n[check") {
        Some("scenario.toml")
    } else {
        None
    }
}

/// Returns a limit that a run without checksums missed, and with which it would now pass although
/// that limit is unchanged. The end marks of such a run do not reveal every cut.
pub(super) fn find_unexplained_pass(own: &RunRecord, again: &RunRecord) -> Option<String> {
    if !own.files.is_empty() || again.verdict != Verdict::Pass {
        return None;
    }

    let unchanged = own.expects.iter().find(|before| {
        let mut results = again.expects.iter();
        !before.ok && results.any(|now| now.what == before.what && now.wanted == before.wanted)
    })?;
    Some(unchanged.what.clone())
}
