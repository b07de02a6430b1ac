//! The checks whose failure is a bug: those of the history, the data trees and the servers' files.

use std::collections::BTreeMap;
use std::io::{BufRead, BufReader};
use std::path::Path;

use serde_json::Value;

use super::evidence::RunEvidence;
use super::limits::NOT_RECORDED;
use super::{errors, repairs};
use crate::check::{self, Rule};
use crate::event::EventSource;
use crate::history::History;
use crate::scenario::artifacts::facts::{RunFacts, TreeComparison};
use crate::scenario::artifacts::record::{CheckResult, CheckStatus, NO_CASES};
use crate::scenario::spec::checks;
use crate::scenario::spec::expect::EnabledChecks;

/// Runs the enabled checks.
pub(super) fn check(run: &RunEvidence, enabled: &EnabledChecks) -> Vec<CheckResult> {
    let facts = &run.facts;

    // Only zkd has an event feed. A path in `--server` may name any server.
    let has_feed = run.events.iter().any(|event| event.src == EventSource::Zkd);
    let is_zkd = if facts.has_apache() {
        Some(false)
    } else {
        has_feed.then_some(true)
    };
    let mut results = check_history(&run.history_file(), enabled, is_zkd, Some(facts));

    if enabled.digest {
        results.push(match &facts.data.different_trees {
            Some(different) => digest_check(different),
            None if facts.cut_short_by.is_some() => {
                CheckResult::skipped(checks::DIGEST, "the run was cut short")
            }
            None => digest_check(&facts.convergence.trees),
        });
    }
    if enabled.is_on(checks::REPAIRS) {
        results.extend(repairs::check(run));
    }
    if enabled.logs {
        let compared = facts.data.logs.clone();
        results.push(compared.unwrap_or_else(|| CheckResult::skipped(checks::LOGS, NOT_RECORDED)));
    }
    results
}

/// Checks the workload's history. `promises_fresh_sync` is as for [`History`]. The `errors` check
/// needs the `facts`.
pub(super) fn check_history(
    file: &Path,
    enabled: &EnabledChecks,
    promises_fresh_sync: Option<bool>,
    facts: Option<&RunFacts>,
) -> Vec<CheckResult> {
    let skip_all = |why: &str| {
        let rules = enabled.rules.iter();
        rules
            .map(|rule| CheckResult::skipped(rule.name(), why))
            .collect()
    };
    let mut history = match History::open(file) {
        Ok(history) if history.ops.is_empty() => return skip_all("there were no operations"),
        Ok(history) => history,
        Err(failure) => return skip_all(&failure.cause),
    };
    history.promises_fresh_sync = promises_fresh_sync;
    check::hide_local_session_close_zxids(&mut history);

    // Each result comes with the ids of the operations that it cites.
    let verdict = check::check_history(&history, &enabled.rules);
    let mut results = Vec::from_iter(verdict.rules.iter().map(|rule| rule_result(&verdict, rule)));
    if let Some(facts) = facts.filter(|_| enabled.is_on(checks::ERRORS)) {
        let (error, ids) = errors::first_unexplained(&history, facts).unzip();
        let error = error.or_else(|| facts.workload.malformed_response.clone());
        let result = CheckResult::performed(checks::ERRORS, history.ops.len(), error);
        results.push((result, ids.unwrap_or_default()));
    }

    let cited = Vec::from_iter(results.iter().flat_map(|(_, ids)| ids).copied());
    let lines = witnesses(file, &cited);
    let with_witness = |(result, ids): (CheckResult, Vec<u32>)| CheckResult {
        witness: ids.iter().filter_map(|id| lines.get(id).cloned()).collect(),
        ..result
    };
    results.into_iter().map(with_witness).collect()
}

fn rule_result(verdict: &check::Verdict, counted: &check::RuleResult) -> (CheckResult, Vec<u32>) {
    let name = counted.rule.name();
    if counted.cases == 0 && counted.broken == 0 {
        return (CheckResult::skipped(name, NO_CASES), Vec::new());
    }

    let first = verdict
        .violations
        .iter()
        .find(|violation| violation.rule == counted.rule);
    let mut notes = verdict.notes.iter().filter(|_| counted.rule == Rule::Sync);
    let note = notes.find(|note| note.contains("after a sync"));
    let message = first.map(|violation| &violation.what).or(note);

    let result = CheckResult {
        verdict: CheckStatus::pass_if(counted.broken == 0).name().to_owned(),
        count: counted.cases,
        ..CheckResult::skipped(name, message.map_or("", String::as_str))
    };
    (
        result,
        first
            .map(|violation| violation.witness.clone())
            .unwrap_or_default(),
    )
}

/// Returns the history lines of the operations with these ids.
fn witnesses(file: &Path, wanted: &[u32]) -> BTreeMap<u32, Value> {
    let mut lines = BTreeMap::new();
    let Ok(open) = std::fs::File::open(file) else {
        return lines;
    };
    if wanted.is_empty() {
        return lines;
    }
    for line in BufReader::new(open).lines().map_while(Result::ok) {
        let Ok(value) = serde_json::from_str::<Value>(&line) else {
            continue;
        };
        let id = value["id"].as_u64().and_then(|id| u32::try_from(id).ok());
        if let Some(id) = id.filter(|id| value["k"] == "op" && wanted.contains(id)) {
            lines.insert(id, value);
        }
    }
    lines
}

/// Converts the comparison of the data trees to the result of the `digest` check.
fn digest_check(trees: &TreeComparison) -> CheckResult {
    let check = |verdict: CheckStatus, count: usize, message: String| CheckResult {
        verdict: verdict.name().to_owned(),
        count: count as u64,
        message,
        ..CheckResult::skipped(checks::DIGEST, "")
    };
    match trees {
        TreeComparison::Unknown => CheckResult::skipped(
            checks::DIGEST,
            "the data trees could not all be read at the same zxid",
        ),
        TreeComparison::Unreadable(why) => CheckResult::skipped(checks::DIGEST, why),
        TreeComparison::Equal(zxid, count) => {
            check(CheckStatus::Pass, *count, format!("equal at {zxid}"))
        }
        TreeComparison::Different(zxid, digests, znodes) => {
            let text = format!("the data trees differ at {zxid}: {}", digests.join(", "));
            CheckResult {
                witness: znodes.clone(),
                ..check(CheckStatus::Fail, digests.len(), text)
            }
        }
    }
}
