//! Loads `run.json`, for the verdict and the reports alike.

use std::fs::{self, File};
use std::io::{BufRead, BufReader};
use std::path::Path;

use serde::{Deserialize, Deserializer};
use serde_json::{Map, Value, json};
use zklab_base::error::{Exit, LabError};

use super::record::RunRecord;
use super::source::RunSource;
use super::{output, upgrade};

/// The record of a saved run, as far as it can be read.
#[derive(Debug)]
pub struct SavedRecord {
    /// The record. A field that is missing or invalid has its default.
    pub record: RunRecord,
    /// What is wrong with `run.json`, if anything.
    pub damage: Option<String>,
}

impl SavedRecord {
    /// Reads the record in a run directory. An interrupted run has none, so its record is
    /// reconstructed from `scenario.toml` and the history.
    ///
    /// # Errors
    /// Fails if the file is unreadable or is not valid JSON.
    pub fn read(dir: &Path) -> Result<Self, LabError> {
        if is_interrupted(dir) {
            return Ok(Self {
                record: reconstruct(dir),
                damage: None,
            });
        }

        let file = dir.join("run.json");
        let text = fs::read(&file).map_err(|error| {
            LabError::usage(format!(
                "{} is not a run directory: cannot read {}: {error}",
                dir.display(),
                file.display()
            ))
            .hint("specify a directory that contains run.json; `zklab run FILE` creates one")
        })?;
        let value = serde_json::from_slice(&text).map_err(|error| {
            let place = format!("{}:{}", file.display(), error.line());
            LabError::new(Exit::Usage, format!("{place}: {error}"))
        })?;

        let mut saved = Self::from_json(value);
        if saved.record.folder.is_empty() {
            saved.record.folder = dir.display().to_string();
        }
        Ok(saved)
    }

    /// Converts the object in `run.json`, of this or an earlier release.
    #[must_use]
    pub fn from_json(mut value: Value) -> Self {
        upgrade::run(&mut value);
        let mut saved = match RunRecord::deserialize(&value) {
            Ok(record) => Self {
                record,
                damage: None,
            },
            Err(error) => Self {
                record: from_valid_fields(&value),
                damage: Some(format!("run.json is damaged: {error}")),
            },
        };
        upgrade::add_costs(&mut saved.record);
        saved
    }

    /// Returns the record with the last output of a failed test command, which went to the terminal
    /// and to a file of its own.
    #[must_use]
    pub fn with_command_output(mut self, dir: &Path) -> Self {
        for program in &mut self.record.programs {
            if !program.ok && program.step.is_empty() && program.tail.is_empty() {
                program.tail = output::tail(&dir.join(output::COMMAND_LOG_FILE));
            }
        }
        self
    }
}

/// Deserializes the records in `summary.json`.
pub(super) fn deserialize_all<'de, D: Deserializer<'de>>(
    input: D,
) -> Result<Vec<RunRecord>, D::Error> {
    let saved = Vec::deserialize(input)?.into_iter();
    Ok(Vec::from_iter(
        saved.map(|value| SavedRecord::from_json(value).record),
    ))
}

/// Returns the default record with each valid field of `value`.
fn from_valid_fields(value: &Value) -> RunRecord {
    let mut record = RunRecord::default();
    for (key, field) in value.as_object().unwrap_or(&Map::new()) {
        let mut extended = json!(record);
        extended[key] = field.clone();
        record = serde_json::from_value(extended).unwrap_or(record);
    }
    record
}

/// Returns true if a run started in `dir` but wrote no result. The scenario and the history are
/// written from the start.
pub(super) fn is_interrupted(dir: &Path) -> bool {
    let has = |name: &str| dir.join(name).is_file();
    !has("run.json") && has("scenario.toml") && has("history.ndjson")
}

fn reconstruct(dir: &Path) -> RunRecord {
    let scenario = fs::read_to_string(dir.join("scenario.toml")).unwrap_or_default();
    // `# Resolved with seed 8f21c0 from a.toml.`
    let head = upgrade::scenario_header(scenario.lines().next().unwrap_or_default());
    let fields = head
        .trim_end_matches('.')
        .strip_prefix("# Resolved with seed ");
    let (seed, file) = fields
        .and_then(|fields| fields.split_once(" from "))
        .unwrap_or_default();

    let plan: toml::Table = scenario.parse().unwrap_or_default();
    let name = plan.get("name").and_then(toml::Value::as_str);

    let mut first_line = Vec::new();
    // Without the history's header, times stay on the host's clock.
    if let Ok(file) = File::open(dir.join("history.ndjson")) {
        let _ = BufReader::new(file).read_until(b'\n', &mut first_line);
    }
    let header: Value = serde_json::from_slice(&first_line).unwrap_or_default();

    RunRecord {
        name: name.unwrap_or_default().to_owned(),
        file: RunSource::Scenario(file.to_owned()),
        seed: seed.parse().unwrap_or_default(),
        lab_start_us: header["start_us"].as_u64().unwrap_or_default(),
        message: "the run was interrupted before a verdict was reached".to_owned(),
        ..RunRecord::default()
    }
}
