//! Decides whether a saved directory is as its run left it, and which limits the user has edited.

use std::fs;
use std::path::Path;

use super::older_run::find_missing_end;
use crate::artifacts::evidence::RunEvidence;
use crate::artifacts::record::RunRecord;
use crate::artifacts::upgrade::RunFormat;
use crate::plan::to_toml::render_limits;
use crate::spec::limits::ScenarioLimits;

/// Reads a directory, or describes its damaged files.
pub(super) fn read_intact(
    dir: &Path,
    record: &RunRecord,
    format: RunFormat,
) -> Result<RunEvidence, String> {
    let damage = Vec::from_iter(record.files.iter().filter_map(|(name, checksum)| {
        let difference = checksum.describe_difference(&dir.join(name))?;
        Some(format!("{name} {difference}"))
    }));
    if !damage.is_empty() {
        return Err(damage.join(", "));
    }

    let run = RunEvidence::read(dir, format)?;
    let scenario = fs::read(dir.join("scenario.toml")).unwrap_or_default();
    let incomplete = if format == RunFormat::WithoutChecksums {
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
