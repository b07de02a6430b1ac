//! Lists the cases below the arguments of `zklab report`.
//!
//! Invariant: a case is listed once. The `summary.json` of a command decides which cases it has, and
//! their directories only add details. A directory that no summary names is a case of its own.

use std::collections::BTreeSet;
use std::fs;
use std::path::{Path, PathBuf};

use zklab_base::error::LabError;
use zklab_scenario::artifacts::planned::PlannedScenario;
use zklab_scenario::artifacts::read::{RunData, find};
use zklab_scenario::artifacts::record::RunRecord;
use zklab_scenario::artifacts::saved_record::SavedRecord;
use zklab_scenario::artifacts::summary::Summary;

use super::InconclusiveMapping;

/// Name of the file that lists the cases of one command.
pub(crate) const SUMMARY_FILE: &str = "summary.json";
/// Name of the link to the newest results.
pub(crate) const LAST_LINK: &str = "last";
/// Maximum search depth. A run directory is directly below `runs`, or below the directory of its
/// command.
const DEPTH_MAX: u32 = 2;

/// One case of a report.
#[derive(Debug)]
pub(crate) struct ListedCase {
    /// The case's run directory, if it was kept.
    pub(crate) dir: Option<PathBuf>,
    /// The result according to the summary. It is `None` if the directory has that result.
    summarized: Option<RunRecord>,
    pub(crate) mapping: InconclusiveMapping,
}

impl ListedCase {
    /// Reads what is left of the case.
    pub(crate) fn read(&self) -> Result<RunData, LabError> {
        let mut data = match &self.dir {
            Some(dir) => RunData::read(dir)?,
            None => RunData::default(),
        };
        if let Some(run) = &self.summarized {
            data.run = run.clone();
        }
        Ok(data)
    }
}

/// The cases of one or several commands.
#[derive(Debug, Default)]
pub(crate) struct CaseListing {
    pub(crate) cases: Vec<ListedCase>,
    /// What the commands left out or overrode, and the summaries that cannot be read.
    pub(crate) notes: Vec<String>,
    /// Whether the summary in one of the arguments has not reached its end.
    pub(crate) is_interrupted: bool,
    /// The real paths of the directories that have been searched.
    visited: BTreeSet<PathBuf>,
    /// The run directories that were found, whether or not a summary names them.
    run_dirs: Vec<PathBuf>,
}

impl CaseListing {
    /// Lists the cases at or below `paths`.
    ///
    /// # Errors
    /// Fails if a path cannot be read or has no results.
    pub(crate) fn read(paths: &[PathBuf]) -> Result<Self, LabError> {
        let mut listing = Self::default();
        for path in paths {
            let is_known = listing.visited.contains(&real_path(path));
            let has_results = listing.search(path, DEPTH_MAX).map_err(|error| {
                LabError::usage(format!("cannot read {}: {error}", path.display()))
            })?;
            if !has_results && !is_known {
                // This reports that there is no run.
                find(path)?;
            }
        }

        let named_dirs = listing.cases.iter().flat_map(|case| &case.dir);
        let named_dirs = BTreeSet::from_iter(named_dirs.map(|dir| real_path(dir)));
        for dir in std::mem::take(&mut listing.run_dirs) {
            if !named_dirs.contains(&real_path(&dir)) {
                listing.cases.push(ListedCase {
                    dir: Some(dir),
                    summarized: None,
                    mapping: InconclusiveMapping::default(),
                });
            }
        }
        Ok(listing)
    }

    /// Adds the summaries and the run directories at or below `dir`. Returns true if there are any.
    fn search(&mut self, dir: &Path, depth: u32) -> std::io::Result<bool> {
        if !self.visited.insert(real_path(dir)) {
            return Ok(false);
        }

        let summary = self.read_summary(dir);
        if let Some(summary) = &summary {
            self.is_interrupted |= depth == DEPTH_MAX && summary.interrupted;
            self.add_summary(dir, summary);
            // A summary with a plan accounts for every case.
            if !summary.planned.is_empty() {
                return Ok(true);
            }
        }
        if dir.join("run.json").is_file() || SavedRecord::read(dir).is_ok() {
            self.run_dirs.push(dir.to_owned());
            return Ok(true);
        }

        let mut has_results = summary.is_some();
        if depth > 0 {
            for child in subdirectories(dir)? {
                has_results |= self.search(&child, depth - 1)?;
            }
        }
        Ok(has_results)
    }

    fn read_summary(&mut self, dir: &Path) -> Option<Summary> {
        let file = dir.join(SUMMARY_FILE);
        match serde_json::from_slice::<Summary>(&fs::read(&file).ok()?) {
            // Another program's file of that name has no version.
            Ok(summary) => Some(summary).filter(|summary| summary.v > 0),
            Err(error) => {
                self.notes.push(format!(
                    "{} is damaged ({error}), so the cases without a directory are missing",
                    file.display()
                ));
                None
            }
        }
    }

    /// Adds the cases of the summary in `home`.
    fn add_summary(&mut self, home: &Path, summary: &Summary) {
        let mapping = InconclusiveMapping::from_option(summary.inconclusive_as.as_deref());
        for record in summary.cases.iter().chain(&summary.unfinished_cases) {
            let run = RunRecord {
                accepted: summary.accepted.get(&record.folder).cloned(),
                ..record.clone()
            };

            // A killed command leaves a directory that it was still writing or deleting. An
            // interrupted case can also write its directory after the last summary.
            let (dir, saved) = locate(home, &run.folder).unzip();
            let is_complete = saved.is_some_and(|saved| {
                !saved.started.is_empty()
                    && saved.is_unfinished() == run.is_unfinished()
                    && (!run.is_unfinished() || saved.message == run.message)
            });
            self.cases.push(ListedCase {
                dir: dir.filter(|_| is_complete || run.is_unfinished()),
                summarized: (!is_complete).then_some(run),
                mapping,
            });
        }

        for run in summary
            .planned
            .iter()
            .flat_map(PlannedScenario::not_started_runs)
        {
            self.cases.push(ListedCase {
                dir: None,
                summarized: Some(run),
                mapping,
            });
        }

        for note in &summary.notes {
            if !self.notes.contains(note) {
                self.notes.push(note.clone());
            }
        }
    }
}

/// Returns the directory and the result of a case of the summary in `home`, wherever the results
/// have been moved. `folder` is the path that the directory had during the run.
fn locate(home: &Path, folder: &str) -> Option<(PathBuf, RunRecord)> {
    let name = Path::new(folder).file_name()?;
    // A single case uses the summary's directory, and the rounds of `chaos` are next to it.
    let candidates = [home.join(name), home.to_owned(), home.with_file_name(name)];
    candidates.into_iter().find_map(|dir| {
        let run = SavedRecord::read(&dir).ok()?.record;
        Some((dir, run))
    })
}

/// Returns the sorted subdirectories, without links and without a copy of the link `last`.
fn subdirectories(dir: &Path) -> std::io::Result<Vec<PathBuf>> {
    let mut found = Vec::new();
    for entry in fs::read_dir(dir)? {
        let entry = entry?;
        if entry.file_type()?.is_dir() {
            found.push(entry.path());
        }
    }
    found.sort();

    // Artifact uploads and `cp -L` turn the link into a directory.
    let last = dir.join(LAST_LINK);
    let mut others = found.iter().filter(|other| **other != last);
    if found.contains(&last)
        && let Some(results) = identifying_file(&last)
        && others.any(|other| identifying_file(other).as_ref() == Some(&results))
    {
        found.retain(|other| *other != last);
    }
    Ok(found)
}

/// Returns the contents of a file that no other command's results have.
fn identifying_file(dir: &Path) -> Option<Vec<u8>> {
    let mut names = [SUMMARY_FILE, "run.json", "sweep.json", "history.ndjson"].into_iter();
    names.find_map(|name| fs::read(dir.join(name)).ok())
}

fn real_path(path: &Path) -> PathBuf {
    path.canonicalize().unwrap_or_else(|_| path.to_owned())
}
