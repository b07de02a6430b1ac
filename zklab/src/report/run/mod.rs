//! Reports of scenario runs: the HTML report of one run, the index and comparison of several, JUnit
//! XML and Markdown.
//!
//! Reports are computed only from the run directory, so they can be regenerated at any time and on
//! any host, for example from a CI artifact. Invariant: data that is missing from the directory is
//! omitted from the report, and the report notes the omission.

mod bug_report;
mod html;
mod junit;
mod listing;
mod markdown;
mod table;
#[cfg(test)]
pub(crate) mod tests;
mod totals;

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};

use zklab_base::error::{ErrorContext, LabError};
use zklab_base::time_text::format_ms;
use zklab_scenario::apptest::sweep::SweepOutcome;
pub(crate) use zklab_scenario::artifacts::load_series::LoadSeries;
pub(crate) use zklab_scenario::artifacts::read::{RunData, find};
use zklab_scenario::{RunRecord, Verdict};

pub(crate) use self::bug_report::bug_report;
pub(crate) use self::html::{RunIndex, compare, page, page_at_epoch, write_index, write_index_as};
pub(crate) use self::junit::{CaseEntry, InconclusiveMapping, junit};
pub(crate) use self::listing::{CaseListing, LAST_LINK, ListedCase, SUMMARY_FILE};
pub(crate) use self::markdown::{comparison, comparison_markdown, markdown_of_cases};
pub(crate) use self::table::table;
pub(crate) use self::totals::{Totals, describe_attempts};
use super::analysis::root_cause::RootCause;
use super::analysis::rule_text;
pub(crate) use super::analysis::timeline::RunTimeline;
pub(crate) use super::analysis::witness::WitnessEntry;
use crate::output::text::printable;

/// Writes `report.html` into a run directory and returns its path.
///
/// # Errors
/// Fails if the directory has no `run.json` or is not writable.
pub(crate) fn write_html(dir: &Path) -> Result<PathBuf, LabError> {
    let folder = RunData::read(dir)?;
    let name = dir.join("report.html");
    write(&name, &page(&folder))?;
    Ok(name)
}

/// Writes the `report.html` of a sweep into the parent of its run directories, and returns its path.
pub(crate) fn write_sweep_html(dir: &Path, outcome: &SweepOutcome) -> Result<PathBuf, LabError> {
    let name = dir.join("report.html");
    write(&name, &html::sweep::page(outcome)).map(|()| name)
}

/// Returns the root cause of a failed run with its evidence, if the run directory shows it.
#[must_use]
pub(crate) fn read_root_cause(dir: &Path) -> Option<String> {
    cause_of(&RunData::read(dir).ok()?)
}

/// Like [`read_root_cause`], for a run directory that has already been read.
#[must_use]
pub(crate) fn cause_of(folder: &RunData) -> Option<String> {
    RootCause::of(folder, &RunTimeline::of(folder)).cause_text()
}

/// Analyzes the run directory of a case that found a violation or an exit. The result is empty for
/// any other case.
pub(crate) fn analyze(record: &RunRecord) -> RootCause {
    let is_find = matches!(record.verdict, Verdict::Bug | Verdict::Died);
    let data = is_find.then(|| RunData::read(Path::new(&record.folder)).ok());
    let analyze = |data: RunData| RootCause::of(&data, &RunTimeline::of(&data));
    data.flatten().map(analyze).unwrap_or_default()
}

/// Names the kinds of network that some runs used, such as `network tun`.
pub(crate) fn describe_networks<'a>(kinds: impl Iterator<Item = &'a str>) -> Option<String> {
    let kinds: BTreeSet<&str> = kinds.filter(|kind| !kind.is_empty()).collect();
    (!kinds.is_empty()).then(|| format!("network {}", Vec::from_iter(kinds).join(" and ")))
}

/// Returns the end of a case's first line, such as `, longest write pause 1.24 s`, if a client wrote.
pub(crate) fn describe_write_pause(run: &RunRecord) -> String {
    let pause = run.load.write_pause_ms().map(format_ms);
    pause.map_or_else(String::new, |pause| {
        format!(", longest write pause {pause}")
    })
}

/// Returns the last output of the user's programs that failed, and then the warnings about their
/// traffic. A program is named here unless it is the only reason for the verdict.
pub(crate) fn failed_program_lines(run: &RunRecord, warnings: &[String]) -> Vec<String> {
    let mut lines = Vec::new();
    for program in run.failed_programs() {
        if !rule_text::is_named_alone(run, program) {
            lines.push(printable(&rule_text::describe_program(program)));
        }
        lines.extend(
            program
                .tail
                .iter()
                .map(|line| format!("| {}", printable(line))),
        );
    }
    lines.extend(
        warnings
            .iter()
            .map(|warning| format!("warning: {}", printable(warning))),
    );
    lines
}

/// Writes `text` to a file, and creates its directory if necessary.
///
/// # Errors
/// Fails if the file cannot be written.
pub(crate) fn write(name: &Path, text: &str) -> Result<(), LabError> {
    let context = || format!("cannot write {}", name.display());
    std::fs::create_dir_all(name.parent().unwrap_or(Path::new(""))).doing(context)?;
    std::fs::write(name, text).doing(context)
}

/// The ways to decide without a guess whether a command gave up.
pub(crate) const EXACT_VERDICT_ADVICE: &str = "for an exact verdict, add --verify COMMAND, exit with 75 and \
    pass --allow-errors=75, pass --allow-errors=REGEX, or use the pytest or JUnit plugin";
