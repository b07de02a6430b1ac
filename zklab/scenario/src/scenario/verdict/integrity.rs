//! Decides whether a saved directory is as its run left it, and which limits the user has edited.

use std::fs;
use std::path::Path;

use super::consistency::CANARY_WRITES;
use super::evidence::RunEvidence;
use super::exits;
use crate::history::History;
use crate::scenario::artifacts::availability;
use crate::scenario::artifacts::record::{RunRecord, Verdict};
use crate::scenario::plan::to_toml::{HEADER, render_limits};
use crate::scenario::spec::limits::ScenarioLimits;

/// Reads a directory, or describes its damaged files.
pub(super) fn read_intact(dir: &Path, record: &RunRecord) -> Result<RunEvidence, String> {
    let damage = Vec::from_iter(record.files.iter().filter_map(|(name, checksum)| {
        let difference = checksum.describe_difference(&dir.join(name))?;
        Some(format!("{name} {difference}"))
    }));
    if !damage.is_empty() {
        return Err(damage.join(", "));
    }

    let mut run = RunEvidence::read(dir)?;
    run.counts_idle_time = record.files.is_empty() && !run.facts.setup.has_writers;

    let scenario = fs::read(dir.join("scenario.toml")).unwrap_or_default();
    let incomplete = if record.files.is_empty() {
        find_missing_end(&run, record, &String::from_utf8_lossy(&scenario))
    } else {
        // Any other change of the scenario is an edit.
        let saved = run.facts.scenario.trim_end().as_bytes();
        (scenario.len() < saved.len() && saved.starts_with(&scenario)).then_some("scenario.toml")
    };
    match incomplete {
        Some(name) => Err(format!("{name} is missing or cut short")),
        None => Ok(run),
    }
}

/// Returns a file that lacks its end in a directory of release 0.7, which has no checksums.
fn find_missing_end(run: &RunEvidence, record: &RunRecord, scenario: &str) -> Option<&'static str> {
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

/// Describes how `limits` differ from those of the run, if they do and the run has recorded them.
pub(super) fn describe_edits(run: &RunEvidence, limits: &ScenarioLimits) -> Option<String> {
    let saved = Some(run.facts.scenario.as_bytes()).filter(|text| !text.is_empty())?;
    let before = render_limits(&ScenarioLimits::parse("scenario.toml", saved).ok()?);
    let after = render_limits(limits);

    let removed = before.iter().filter(|entry| !after.contains(entry));
    let added = after.iter().filter(|entry| !before.contains(entry));
    let mut edits = Vec::from_iter(removed.map(|entry| format!("removed {entry}")));
    edits.extend(added.map(|entry| format!("added {entry}")));
    (!edits.is_empty()).then(|| format!("scenario.toml was edited: {}", edits.join(", ")))
}
