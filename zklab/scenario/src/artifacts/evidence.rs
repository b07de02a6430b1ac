//! Reads the files of a run directory that a verdict is computed from.

use std::fs::{self, File};
use std::io::BufReader;
use std::path::{Path, PathBuf};

use serde::de::DeserializeOwned;
use zklab_base::event::LabEvent;
use zklab_base::id::NodeId;

use super::availability::Availability;
use super::facts::{self, RunFacts};
use super::record::{Sample, ScheduleLine};
use super::upgrade::{self, RunFormat};

/// The record of a run. The history and the server logs are read only when they are needed.
#[derive(Debug)]
pub(crate) struct RunEvidence {
    pub(crate) dir: PathBuf,
    pub(crate) facts: RunFacts,
    pub(crate) events: Vec<LabEvent>,
    pub(crate) schedule: Vec<ScheduleLine>,
    pub(crate) samples: Vec<Sample>,
    pub(crate) canaries: Option<Availability>,
}

impl RunEvidence {
    /// Reads a run directory. Unlike a report, a verdict tolerates no damage: a missing event could
    /// be the fault that explains an outage.
    pub(crate) fn read(dir: &Path, format: RunFormat) -> Result<Self, String> {
        let canaries = Availability::read(dir);
        let facts = read_facts(dir, format, canaries.as_ref())?;

        let events = read_values(dir, "events.ndjson")?.into_iter();
        let events = events.map(|event| {
            upgrade::event(event).map_err(|error| format!("events.ndjson is invalid: {error}"))
        });
        Ok(Self {
            dir: dir.to_owned(),
            facts,
            canaries,
            events: events
                .filter_map(Result::transpose)
                .collect::<Result<_, _>>()?,
            schedule: read_values(dir, "schedule.ndjson")?,
            samples: read_values(dir, "samples.ndjson")?,
        })
    }

    /// Returns the events, with those that the account needs and an older run lacks.
    pub(crate) fn account_events(&self) -> Vec<LabEvent> {
        let samples = self.samples.iter();
        let samples = samples.filter_map(|sample| Some((sample.t_us, sample.node, sample.zxid?)));

        let mut events = self.events.clone();
        upgrade::add_account_events(&mut events, samples.collect());
        events
    }

    pub(crate) fn history_file(&self) -> PathBuf {
        self.dir.join("history.ndjson")
    }

    /// Returns a node's server log, which is empty if the node never ran.
    pub(crate) fn server_log(&self, node: NodeId) -> String {
        let log = fs::read(self.dir.join(node.to_string()).join("log"));
        String::from_utf8_lossy(&log.unwrap_or_default()).into_owned()
    }
}

/// Reads `facts.json`, and fills in what the run's release did not record.
pub(super) fn read_facts(
    dir: &Path,
    format: RunFormat,
    canaries: Option<&Availability>,
) -> Result<RunFacts, String> {
    let facts = read_values(dir, facts::FILE)?.pop();
    let mut facts = facts.ok_or_else(|| format!("{} is empty", facts::FILE))?;
    upgrade::facts(&mut facts, format, canaries);
    Ok(facts)
}

fn read_values<T: DeserializeOwned>(dir: &Path, name: &str) -> Result<Vec<T>, String> {
    let file =
        File::open(dir.join(name)).map_err(|error| format!("{name} is unreadable: {error}"))?;
    let values = serde_json::Deserializer::from_reader(BufReader::new(file)).into_iter();
    let values: Result<Vec<T>, _> = values.collect();
    values.map_err(|error| format!("{name} is invalid: {error}"))
}
