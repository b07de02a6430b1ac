//! The checks whose failure is a bug: those of the history, the data trees and the servers' files.

use std::collections::BTreeMap;
use std::io::{BufRead, BufReader};
use std::path::Path;

use serde_json::Value;
use zklab_account::sources::is_from_feed;
use zklab_check::Rule;
use zklab_check::history::History;

use super::findings::{Checked, Findings, cut_short, not_recorded};
use super::{errors, repairs};
use crate::artifacts::evidence::RunEvidence;
use crate::artifacts::facts::{RunFacts, TreeComparison};
use crate::artifacts::omission::Omission;
use crate::artifacts::record::{CheckResult, CheckStatus, NO_CASES};
use crate::spec::checks;
use crate::spec::expect::EnabledChecks;

/// Name of the check that no acknowledged write of a canary was lost.
pub(super) const CANARY_WRITES: &str = "canary-writes";
/// Advice for a check whose data the run failed to collect.
pub(super) const SEE_LOGS: &str = "see the server logs";

/// Adds one result for each row of the table of checks, apart from `availability`.
pub(super) fn check(run: &RunEvidence, enabled: &EnabledChecks, findings: &mut Findings) {
    let facts = &run.facts;

    // Only zkd has an event feed. A path in `--server` may name any server.
    let has_feed = run.events.iter().any(is_from_feed);
    let is_zkd = if facts.has_apache() {
        Some(false)
    } else {
        has_feed.then_some(true)
    };
    let history = check_history(&run.history_file(), enabled, is_zkd, Some(facts));

    for (_, name) in checks::keys().filter(|(_, name)| *name != checks::AVAILABILITY) {
        let result = match name {
            _ if !enabled.is_on(name) => Err(turned_off()),
            checks::DIGEST => check_digest(facts),
            checks::LOGS => saved_result(facts.data.logs.as_ref()),
            checks::REPAIRS => repairs::check(run),
            _ => history_result(&history, name),
        };
        findings.add_check(name, result);
    }

    let were_trees_equal = matches!(facts.convergence.trees, TreeComparison::Equal(_, 2..));
    if were_trees_equal
        && enabled.is_on(checks::DIGEST)
        && facts.configs().any(|config| config.rejects_dump)
    {
        let omission = Omission::inapplicable(
            "a server does not list its sessions",
            "add dump to 4lw.commands.whitelist",
        );
        findings.add_omission(checks::DIGEST, omission.in_part());
    }
    if !facts.setup.canary_timeouts_us.is_empty() {
        findings.add_check(CANARY_WRITES, check_canary_writes(run));
    }
}

/// Returns the omission of a check that the scenario has turned off.
pub(super) fn turned_off() -> Omission {
    Omission::inapplicable("turned off", "see the scenario's `check` table")
}

/// Selects one of the results of [`check_history`].
pub(super) fn history_result(all: &Checked<Vec<CheckResult>>, name: &str) -> Checked<CheckResult> {
    let mut results = all.as_ref().map_err(Omission::clone)?.iter();
    let result =
        results.find(|result| result.rule == name && (result.count > 0 || result.has_failed()));
    result
        .cloned()
        .ok_or_else(|| Omission::inapplicable(NO_CASES, "extend load.mix or the run"))
}

/// Converts a result that only the run could compute, because it needs the servers' files.
pub(super) fn saved_result(saved: Option<&CheckResult>) -> Checked<CheckResult> {
    let saved = saved.ok_or_else(not_recorded)?;
    match saved.status {
        CheckStatus::Pass | CheckStatus::Fail => Ok(saved.clone()),
        _ if saved.is_incomplete() => Err(Omission::required(&saved.message, SEE_LOGS)),
        _ => Err(Omission::inapplicable(
            &saved.message,
            "run the case in a lab of its own",
        )),
    }
}

/// Checks the workload's history. `promises_fresh_sync` is as for [`History`]. The `errors` check
/// needs the `facts`.
pub(super) fn check_history(
    file: &Path,
    enabled: &EnabledChecks,
    promises_fresh_sync: Option<bool>,
    facts: Option<&RunFacts>,
) -> Checked<Vec<CheckResult>> {
    let mut history =
        History::open(file).map_err(|failure| Omission::required(failure.cause, SEE_LOGS))?;
    if history.ops.is_empty() {
        return Err(Omission::required("there were no operations", SEE_LOGS));
    }
    history.promises_fresh_sync = promises_fresh_sync;
    zklab_check::hide_local_session_close_zxids(&mut history);

    // Each result comes with the ids of the operations that it cites.
    let verdict = zklab_check::check_history(&history, &enabled.rules());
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
    Ok(results.into_iter().map(with_witness).collect())
}

fn rule_result(
    verdict: &zklab_check::Verdict,
    counted: &zklab_check::RuleResult,
) -> (CheckResult, Vec<u32>) {
    let name = counted.rule.name();
    let first = verdict
        .violations
        .iter()
        .find(|violation| violation.rule == counted.rule);

    // No other rule has notes.
    let note = verdict.notes.first().filter(|_| counted.rule == Rule::Sync);
    let message = first.map(|violation| &violation.what).or(note);

    let result = CheckResult {
        status: CheckStatus::pass_if(counted.broken == 0),
        count: counted.cases,
        explanation: first
            .map(|violation| violation.explanation().to_vec())
            .unwrap_or_default(),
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

fn check_digest(facts: &RunFacts) -> Checked<CheckResult> {
    let trees = match &facts.data.different_trees {
        Some(different) => different,
        None if facts.cut_short_by.is_some() => return Err(cut_short()),
        None => &facts.convergence.trees,
    };

    match trees {
        TreeComparison::Unknown => {
            let reason = "the data trees could not all be read at the same zxid";
            Err(Omission::required(reason, SEE_LOGS))
        }
        TreeComparison::Unreadable(why) => Err(Omission::required(why, SEE_LOGS)),
        TreeComparison::Equal(zxid, count) => Ok(CheckResult {
            message: format!("equal at {zxid}"),
            ..CheckResult::performed(checks::DIGEST, *count, None)
        }),
        TreeComparison::Different(zxid, digests, znodes) => {
            let text = format!("the data trees differ at {zxid}: {}", digests.join(", "));
            Ok(CheckResult {
                witness: znodes.clone(),
                ..CheckResult::performed(checks::DIGEST, digests.len(), Some(text))
            })
        }
    }
}

fn check_canary_writes(run: &RunEvidence) -> Checked<CheckResult> {
    let canaries = run.canaries.as_ref();
    if canaries.is_none() && run.facts.cut_short_by.is_some() {
        return Err(cut_short());
    }
    let Some((canaries, lost)) = canaries.and_then(|all| Some((all, all.lost_writes?))) else {
        return Err(Omission::required(
            "the canaries' znodes were not listed",
            SEE_LOGS,
        ));
    };

    let count = canaries
        .acked_writes
        .saturating_sub(canaries.acked_burst_writes);
    let violation =
        (lost > 0).then(|| format!("{lost} znodes that the canaries created are missing"));
    Ok(CheckResult::performed(
        CANARY_WRITES,
        count as usize,
        violation,
    ))
}
