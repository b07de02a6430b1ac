//! The findings for a run directory of release 0.6 or earlier, which has no `facts.json`.

use std::path::Path;

use super::{Findings, consistency};
use crate::scenario::artifacts::omission::Omission;
use crate::scenario::artifacts::record::{RunRecord, Verdict};
use crate::scenario::spec::checks;
use crate::scenario::spec::expect::{self, Measurements};
use crate::scenario::spec::limits::ScenarioLimits;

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
    for rule in &limits.check.rules {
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
    for result in expect::evaluate(&expect, &measured) {
        if RECORDED_LIMITS.contains(&result.what.as_str()) && !record.unfinished {
            findings.expects.push(result);
        } else {
            lacking.push(result.what);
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
