//! Reads a run directory for the reports. Any file may be missing or truncated; problems are
//! reported as notes.

use std::collections::HashSet;
use std::fs::File;
use std::io::{BufRead, BufReader};
use std::path::{Path, PathBuf};

use serde_json::Value;
use zkd_proto::ids::Zxid;
use zklab_account::{Account, AccountBuilder, length_us};
use zklab_base::error::LabError;
use zklab_base::event::{HexZxid, LabEvent};
use zklab_ensemble::observe::txn_trace::{ServerProgress, TraceCoverage, TxnMessage};

use super::availability::Availability;
use super::facts::RunFacts;
use super::load_series::{LoadSeries, WriteGap};
use super::record::{RunRecord, Sample, ScheduleLine};
use super::saved_record::{SavedRecord, is_interrupted};
use super::upgrade::{self, RunFormat};
use super::write_pauses::{IDLE_TIME_NOTE, WritePauses};
use super::{account, evidence};

/// The parsed contents of a run directory.
#[derive(Clone, Debug, Default)]
pub struct RunData {
    /// Path of the run directory.
    pub dir: PathBuf,
    /// Contents of `run.json`.
    pub run: RunRecord,
    /// The events in `events.ndjson`, sorted by time.
    pub events: Vec<LabEvent>,
    /// The actions in `schedule.ndjson`, sorted by time.
    pub actions: Vec<ScheduleLine>,
    /// The samples in `samples.ndjson`, sorted by time.
    pub samples: Vec<Sample>,
    /// The servers' messages about the writes that the verdict mentions (`wire.ndjson`), sorted by
    /// time.
    pub flow: Vec<TxnMessage>,
    /// What `wire.ndjson` covers, which determines whether a missing message is significant. `None`
    /// if no packets were decoded.
    pub scope: Option<TraceCoverage>,
    /// Each server's progress whenever a server exited (`wire.ndjson`).
    pub marks: Vec<ServerProgress>,
    /// The client history (`history.ndjson`), reduced for plots.
    pub load: LoadSeries,
    /// Text of `scenario.toml`.
    pub scenario: String,
    /// Notes on files that were missing or unreadable.
    pub notes: Vec<String>,
}

impl RunData {
    /// Reads a run directory.
    ///
    /// # Errors
    /// Fails if `run.json` is missing or is not valid JSON. All other files are optional.
    pub fn read(dir: &Path) -> Result<Self, LabError> {
        let SavedRecord {
            record: run,
            damage,
        } = SavedRecord::read(dir)?.with_command_output(dir);
        let mut notes = Vec::new();

        let events = read_lines(dir, "events.ndjson", upgrade::event, &mut notes);
        let mut events = Vec::from_iter(events.into_iter().flatten());
        events.sort_by_key(|event| event.t_us);
        let mut actions: Vec<ScheduleLine> =
            read_lines(dir, "schedule.ndjson", serde_json::from_value, &mut notes);
        actions.sort_by_key(|action| action.t_us);
        let mut samples: Vec<Sample> =
            read_lines(dir, "samples.ndjson", serde_json::from_value, &mut notes);
        samples.sort_by_key(|sample| sample.t_us);

        let (scope, flow, marks) = read_txn_trace(dir);
        let history = dir.join("history.ndjson");
        let load = LoadSeries::read(&history, run.lab_start_us, &zxids(&run.message), &mut notes);
        let scenario = std::fs::read_to_string(dir.join("scenario.toml")).unwrap_or_default();

        // A case of a sweep has no scenario, workload or record of the servers.
        if run.is_of_sweep() {
            notes.clear();
        }
        notes.extend(damage);

        let mut data = Self {
            dir: dir.to_owned(),
            run,
            events,
            actions,
            samples,
            scope,
            flow,
            marks,
            load,
            scenario,
            notes,
        };
        if data.run.account.is_none() && !data.events.is_empty() {
            data.run.account = Some(data.unsaved_account());
        }
        Ok(data)
    }

    /// Feeds all events to an account, including those of the run's setup and its final checks.
    pub fn replay(&self) -> AccountBuilder {
        AccountBuilder::from_events(&self.account_events())
    }

    /// Returns the events, with those that an older run lacks.
    fn account_events(&self) -> Vec<LabEvent> {
        let samples = self.samples.iter();
        let samples = samples.filter_map(|sample| Some((sample.t_us, sample.node, sample.zxid?)));

        let mut events = self.events.clone();
        upgrade::add_account_events(&mut events, samples.collect());
        events
    }

    /// Computes the account of a run that has saved none, as the verdict does.
    fn unsaved_account(&self) -> Account {
        let events = self.account_events();
        let is_recent = upgrade::are_recorded_for_account(&events);
        let format = RunFormat::of(&self.dir, is_recent, &self.run.versions);
        let canaries = Availability::read(&self.dir);
        let facts = evidence::read_facts(&self.dir, format, canaries.as_ref());
        let facts = facts.unwrap_or_else(|_| self.infer_facts());

        let waits = self.load.write_waits.clone();
        let mut pauses = WritePauses::new(waits, &facts, self.run.lab_start_us);
        if format == RunFormat::WithoutFacts {
            // The verdict has used the longest gap in `run.json`.
            let gaps = self.longest_write_gaps(0, usize::MAX).into_iter();
            pauses.reported = gaps.map(|gap| gap.from_us..gap.to_us).collect();
            pauses.idle_time_note = pauses.reported.first().map(|_| IDLE_TIME_NOTE.to_owned());
        }

        let mut account = account::of_run(&facts, &events, &pauses);
        if account.settings.is_none() {
            account.settings = upgrade::settings(&self.scenario);
        }
        account
    }

    /// Returns the times that the account needs, for a run that has saved no facts.
    fn infer_facts(&self) -> RunFacts {
        let mut final_steps = self.actions.iter().filter(|action| action.step == "final");
        let reload = final_steps.find(|action| action.do_ == account::RELOAD_ACTION.into());

        let mut facts = RunFacts {
            end_us: self.events.last().map_or(0, |event| event.t_us),
            ..RunFacts::default()
        };
        facts.convergence.reload_us = reload.map(|action| action.t_us);
        facts.workload.stop_us = Some(self.load.end_us() + 1);
        facts
    }

    /// Returns the longest write pause if it lasts at least `min_us`. For a run without an account,
    /// returns the `max_count` longest gaps between writes, in time order.
    #[must_use]
    pub fn longest_write_gaps(&self, min_us: u64, max_count: usize) -> Vec<WriteGap> {
        if let Some(account) = &self.run.account {
            let pause = account.longest_write_pause_us.iter();
            let pause = pause.filter(|pause| length_us(pause) >= min_us);
            let gaps = pause.map(|pause| WriteGap {
                from_us: pause.start,
                to_us: pause.end,
            });
            return gaps.collect();
        }

        let longest_us = self.run.load.longest_gap_ms * 1e3;
        self.load
            .longest_write_gaps(min_us, max_count, longest_us.round() as u64)
    }
}

/// Reads the lines of a file that `parse` accepts, and notes how many it rejects.
fn read_lines<T>(
    dir: &Path,
    name: &str,
    parse: fn(Value) -> serde_json::Result<T>,
    notes: &mut Vec<String>,
) -> Vec<T> {
    let mut lines = Vec::new();
    let mut errors = Vec::new();
    for value in read_ndjson(dir, name, notes) {
        match parse(value) {
            Ok(line) => lines.push(line),
            Err(error) => errors.push(error.to_string()),
        }
    }

    if let Some(first) = errors.first() {
        // The error for an unknown kind lists all kinds.
        let cause = first.split(", expected one of").next().unwrap_or(first);
        notes.push(format!(
            "left out {} of the lines in {name}; the first is invalid: {cause}",
            errors.len()
        ));
    }
    lines
}

/// Reads `wire.ndjson`. The file is absent if the run passed or the lab did not decode packets.
fn read_txn_trace(dir: &Path) -> (Option<TraceCoverage>, Vec<TxnMessage>, Vec<ServerProgress>) {
    let (mut scope, mut flow, mut marks) = (None, Vec::new(), Vec::new());
    for line in read_ndjson(dir, "wire.ndjson", &mut Vec::new()) {
        if let Ok(note) = serde_json::from_value(line.clone()) {
            flow.push(note);
        } else if let Ok(mark) = serde_json::from_value(line.clone()) {
            marks.push(mark);
        } else {
            scope = serde_json::from_value(line).ok().or(scope);
        }
    }
    flow.sort_by_key(|note: &TxnMessage| note.t_us);
    (scope, flow, marks)
}

/// Returns the zxids that appear in a text.
fn zxids(text: &str) -> HashSet<Zxid> {
    HexZxid::all_in(text).map(|zxid| Zxid(zxid.0)).collect()
}

/// Returns the run directories at or below `path`.
///
/// # Errors
/// Fails if there is none.
pub fn find(path: &Path) -> Result<Vec<PathBuf>, LabError> {
    let mut found = Vec::new();
    collect_run_dirs(path, DEPTH_MAX, &mut found)
        .map_err(|error| LabError::usage(format!("cannot read {}: {error}", path.display())))?;
    found.sort();
    if found.is_empty() {
        return Err(LabError::usage(format!(
            "{} contains no runs: run.json not found",
            path.display()
        ))
        .hint("`zklab run FILE` creates a run directory"));
    }
    Ok(found)
}

/// Maximum search depth. A run directory is directly below `runs`, or below the directory of its
/// invocation.
const DEPTH_MAX: u32 = 2;

fn collect_run_dirs(path: &Path, depth: u32, found: &mut Vec<PathBuf>) -> std::io::Result<()> {
    if path.join("run.json").is_file() || is_interrupted(path) {
        found.push(path.to_owned());
        return Ok(());
    }
    if depth == 0 {
        return Ok(());
    }
    for entry in std::fs::read_dir(path)? {
        let entry = entry?;
        // Skip symbolic links: `runs/last` points to a directory that is listed anyway.
        if entry.file_type()?.is_dir() {
            collect_run_dirs(&entry.path(), depth - 1, found)?;
        }
    }
    Ok(())
}

/// Reads a file with one JSON value per line. A truncated last line is ignored.
fn read_ndjson(dir: &Path, name: &str, notes: &mut Vec<String>) -> Vec<Value> {
    let Ok(file) = File::open(dir.join(name)) else {
        notes.push(format!("{name} is missing from the run directory"));
        return Vec::new();
    };

    let mut values = Vec::new();
    let mut invalid = 0_u64;
    let mut last_was_invalid = false;
    for line in BufReader::new(file).split(b'\n') {
        let Ok(line) = line else {
            notes.push(format!("{name} could only be read partially"));
            break;
        };
        if line.iter().all(u8::is_ascii_whitespace) {
            continue;
        }

        match serde_json::from_slice(&line) {
            Ok(value) => {
                invalid += u64::from(last_was_invalid);
                last_was_invalid = false;
                values.push(value);
            }
            Err(_) => {
                invalid += u64::from(last_was_invalid);
                last_was_invalid = true;
            }
        }
    }

    if invalid > 0 {
        notes.push(format!(
            "{name} has {invalid} lines that are not valid JSON"
        ));
    }
    values
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn extracts_zxids() {
        let text = "logs: at 0x1000000a0: n1 has it";
        assert_eq!(zxids(text), HashSet::from([Zxid(0x1_0000_00a0)]));
    }

    #[test]
    fn interrupted_run_is_read_from_its_scenario() {
        let dir = tempfile::tempdir().unwrap();
        let write = |name: &str, text: &str| std::fs::write(dir.path().join(name), text).unwrap();
        write(
            "scenario.toml",
            "# What seed 8f21c0 makes of a/b.toml.\nname = \"b\"\n",
        );
        assert!(
            find(dir.path()).is_err(),
            "a scenario file alone is not a run"
        );
        write(
            "history.ndjson",
            "{\"k\":\"history\",\"start_us\":70}\n{\"k\":",
        );
        assert_eq!(find(dir.path()).unwrap(), [dir.path()]);
        let run = RunData::read(dir.path()).unwrap().run;
        assert_eq!(run.verdict, crate::Verdict::Interrupted);
        assert_eq!(
            (run.name, run.file.as_str().to_owned()),
            ("b".to_owned(), "a/b.toml".to_owned())
        );
        assert_eq!((run.seed.0, run.lab_start_us), (0x8f_21c0, 70));
    }
}
