//! Keeps the results of a command's cases, and saves them as `summary.json` and as JUnit XML.
//!
//! Invariant: whenever the command is killed, both files are valid and account for every case. A run
//! directory is deleted only after the summary has its result.

use std::collections::BTreeMap;
use std::fs;
use std::path::{Path, PathBuf};

use zklab_base::clock::{ms, now_us};
use zklab_base::error::{ErrorContext as _, LabError};
use zklab_scenario::artifacts::planned::PlannedScenario;
use zklab_scenario::artifacts::summary::Summary;
use zklab_scenario::{RunRecord, Verdict};

use super::RunOptions;
use super::args::InconclusiveAs;
use super::staged_file::StagedFile;
use crate::context::interrupt;
use crate::report::run as page;
use crate::report::run::{CaseEntry, InconclusiveMapping, SUMMARY_FILE};

/// Minimum time between two saves for each full hundred of results, in microseconds. A save rewrites
/// all results, and must not take a long run's time.
const SAVE_INTERVAL_PER_HUNDRED_US: u64 = 100_000;

/// The results of one command so far.
#[derive(Debug)]
pub(crate) struct ResultLog {
    pub(crate) summary: Summary,
    /// The finished cases, with the details that the summary omits.
    finished: Vec<CaseEntry>,
    inconclusive_as: Option<InconclusiveAs>,
    /// Directory of `summary.json`, if the command writes one.
    home: Option<PathBuf>,
    junit: Option<PathBuf>,
    /// The run directories to delete after the next save.
    discarded: Vec<PathBuf>,
    begun_us: u64,
    saved_us: u64,
    has_changes: bool,
}

impl ResultLog {
    /// Creates a log without cases, which writes no file.
    pub(crate) fn new(options: &RunOptions) -> Self {
        let option = options.inconclusive_as.map(InconclusiveAs::name);
        Self {
            summary: Summary {
                v: 1,
                inconclusive_as: option.map(str::to_owned),
                interrupted: true,
                ..Summary::default()
            },
            finished: Vec::new(),
            inconclusive_as: options.inconclusive_as,
            home: None,
            junit: None,
            discarded: Vec::new(),
            begun_us: now_us(),
            saved_us: 0,
            has_changes: false,
        }
    }

    /// Writes the JUnit report to `file`, now and after every change.
    pub(crate) fn keep_junit(&mut self, file: Option<&Path>) -> Result<(), LabError> {
        self.junit = file.map(Path::to_owned);
        self.save()
    }

    /// Writes the summary into the directory `home`, now and after every change.
    pub(crate) fn keep_summary(&mut self, home: &Path) -> Result<(), LabError> {
        self.home = Some(home.to_owned());
        self.save()
    }

    /// Counts a case of the planned scenario with this index as started.
    pub(super) fn count_start(&mut self, scenario_index: usize) {
        if let Some(planned) = self.summary.planned.get_mut(scenario_index) {
            planned.started += 1;
        }
    }

    /// Records that a case is running or was cut short, in place of its earlier record.
    pub(super) fn set_unfinished(&mut self, record: RunRecord) {
        let unfinished = &mut self.summary.unfinished_cases;
        unfinished.retain(|earlier| earlier.folder != record.folder);
        unfinished.push(without_details(record));
        self.has_changes = true;
    }

    /// Records a finished case. `accepted` is the note of an accepted find. Returns true if the case
    /// counts as failed.
    pub(super) fn add(
        &mut self,
        record: &RunRecord,
        entry: CaseEntry,
        accepted: Option<&str>,
    ) -> bool {
        let summary = &mut self.summary;
        (summary.unfinished_cases).retain(|running| running.folder != record.folder);
        summary.cases.push(without_details(record.clone()));
        self.finished.push(entry);
        // Thousands of cases can be skipped at once, and the next save has them all.
        self.has_changes |= !record.is_unsupported();

        if let Some(note) = accepted {
            (summary.accepted).insert(record.folder.clone(), note.to_owned());
            return false;
        }

        // A case that has not run never counts as passed.
        let has_run = !record.is_unsupported();
        match (record.verdict, self.inconclusive_as) {
            (Verdict::Pass, _) | (Verdict::Inconclusive, Some(InconclusiveAs::Pass)) if has_run => {
                summary.passed += 1;
                false
            }
            (Verdict::Inconclusive, None | Some(InconclusiveAs::Pass)) => {
                summary.skipped += 1;
                false
            }
            _ => {
                summary.failed += 1;
                true
            }
        }
    }

    /// Fails the first case of each scenario that has not started, and returns their files. A strict
    /// job must not pass without them.
    pub(super) fn fail_unstarted_scenarios(&mut self) -> Vec<String> {
        let planned = self.summary.planned.iter().enumerate();
        let first_cases = planned
            .filter(|(_, planned)| planned.started == 0)
            .filter_map(|(index, planned)| {
                Some((index, planned.not_started_runs().into_iter().next()?))
            });

        let mut files = Vec::new();
        for (index, first_case) in Vec::from_iter(first_cases) {
            let run = RunRecord {
                verdict: Verdict::Inconclusive,
                message: "the scenario never started, because the time budget ended".to_owned(),
                not_started: 0,
                ..first_case
            };
            let entry = CaseEntry {
                run: run.clone(),
                inconclusive_as: InconclusiveMapping::Failed,
                ..CaseEntry::default()
            };

            self.count_start(index);
            self.add(&run, entry, None);
            files.push(run.file.as_str().to_owned());
        }
        files
    }

    /// Deletes a run directory as soon as the summary has its result.
    pub(super) fn discard(&mut self, run_dir: &Path) {
        self.discarded.push(run_dir.to_owned());
        self.has_changes = true;
    }

    /// Returns the reports' entry of every case: finished, unfinished or not started.
    pub(crate) fn entries(&self) -> Vec<CaseEntry> {
        let unfinished = self.summary.unfinished_cases.iter().cloned();
        let planned = self.summary.planned.iter();
        let not_started = planned.flat_map(PlannedScenario::not_started_runs);

        let mut entries = self.finished.clone();
        entries.extend(unfinished.chain(not_started).map(|run| CaseEntry {
            run,
            ..CaseEntry::default()
        }));
        entries
    }

    /// Saves the changes, unless the last save was too recent.
    pub(super) fn save_if_due(&mut self) {
        let interval_us = self.finished.len() as u64 / 100 * SAVE_INTERVAL_PER_HUNDRED_US;
        if self.has_changes && now_us() >= self.saved_us + interval_us {
            // A full disk may have space again later. `finish` reports an error that remains.
            let _ = self.save();
        }
    }

    /// Marks the command as ended, and saves the results for the last time.
    pub(crate) fn finish(&mut self) -> Result<(), LabError> {
        self.summary.interrupted = interrupt::is_requested();
        self.save()?;

        match &self.junit {
            Some(file) if StagedFile::is_stream(file) => page::write(file, &self.junit_text()),
            _ => Ok(()),
        }
    }

    fn junit_text(&self) -> String {
        page::junit(&self.entries(), &self.summary.notes)
    }

    fn save(&mut self) -> Result<(), LabError> {
        self.update_counts();
        self.has_changes = false;
        self.saved_us = now_us();

        // Both files are written before either is replaced, so that they change together.
        let summary = self.home.as_ref().map(|home| {
            let text = serde_json::to_string_pretty(&self.summary);
            let text = text.doing(|| format!("cannot write {SUMMARY_FILE}"))?;
            StagedFile::write(&home.join(SUMMARY_FILE), text + "\n")
        });
        let junit = self.junit.as_ref();
        let junit = junit.filter(|file| !StagedFile::is_stream(file));
        let junit = junit.map(|file| StagedFile::write(file, self.junit_text()));

        let summary_result = summary.map_or(Ok(()), |staged| staged?.replace());
        let junit_result = junit.map_or(Ok(()), |staged| staged?.replace());
        summary_result?;

        for run_dir in std::mem::take(&mut self.discarded) {
            delete_run(&run_dir);
        }
        junit_result
    }

    fn update_counts(&mut self) {
        let summary = &mut self.summary;
        let records = summary.cases.iter().chain(&summary.unfinished_cases);
        summary.retries = records.map(|record| record.earlier_attempts.len()).sum();
        summary.unfinished = summary.unfinished_cases.len();

        let not_started = summary.planned.iter().map(PlannedScenario::not_started);
        summary.not_started = not_started.fold(0, u64::saturating_add);
        summary.ms = ms(now_us() - self.begun_us);
    }
}

fn without_details(record: RunRecord) -> RunRecord {
    RunRecord {
        checks: Vec::new(),
        account: None,
        files: BTreeMap::new(),
        ..record
    }
}

/// Deletes a run directory, apart from the summary that a single case has in it. Leftover files are
/// harmless, so errors are ignored.
fn delete_run(run_dir: &Path) {
    // Without this file, reports no longer read the others.
    let _ = fs::remove_file(run_dir.join("run.json"));

    for entry in fs::read_dir(run_dir).into_iter().flatten().flatten() {
        if entry.file_name() != SUMMARY_FILE {
            let _ = fs::remove_file(entry.path()).or_else(|_| fs::remove_dir_all(entry.path()));
        }
    }
    let _ = fs::remove_dir(run_dir);
}
