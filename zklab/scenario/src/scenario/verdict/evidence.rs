//! Reads the files of a run directory that a verdict is computed from.

use std::fs::{self, File};
use std::io::BufReader;
use std::path::{Path, PathBuf};

use serde::de::DeserializeOwned;

use super::exits;
use crate::event::LabEvent;
use crate::id::NodeId;
use crate::scenario::artifacts::availability::Availability;
use crate::scenario::artifacts::facts::{self, RunFacts};
use crate::scenario::artifacts::record::{Sample, ScheduleLine};

/// The record of a run. The history and the server logs are read only when they are needed.
#[derive(Debug)]
pub(super) struct RunEvidence {
    pub(super) dir: PathBuf,
    pub(super) facts: RunFacts,
    pub(super) events: Vec<LabEvent>,
    pub(super) schedule: Vec<ScheduleLine>,
    pub(super) samples: Vec<Sample>,
    pub(super) canaries: Option<Availability>,
    /// The run is one of release 0.7 without writers. Its write pauses include idle time, which can
    /// hide an outage.
    pub(super) counts_idle_time: bool,
}

impl RunEvidence {
    /// Reads a run directory. Unlike a report, a verdict tolerates no damage: a missing event could
    /// be the fault that explains an outage.
    pub(super) fn read(dir: &Path) -> Result<Self, String> {
        let facts = read_values(dir, facts::FILE)?.pop();
        Ok(Self {
            dir: dir.to_owned(),
            facts: facts.ok_or_else(|| format!("{} is empty", facts::FILE))?,
            canaries: Availability::read(dir),
            counts_idle_time: false,
            events: read_values(dir, "events.ndjson")?,
            schedule: read_values(dir, "schedule.ndjson")?,
            samples: read_values(dir, "samples.ndjson")?,
        })
    }

    pub(super) fn history_file(&self) -> PathBuf {
        self.dir.join("history.ndjson")
    }

    /// Returns a node's server log, which is empty if the node never ran.
    pub(super) fn server_log(&self, node: NodeId) -> String {
        let log = fs::read(self.dir.join(node.to_string()).join("log"));
        String::from_utf8_lossy(&log.unwrap_or_default()).into_owned()
    }

    /// Returns the nodes that need not serve at the end.
    pub(super) fn excused_nodes(&self) -> Vec<NodeId> {
        exits::excused_nodes(&self.facts.setup, &self.events, &|node| {
            self.server_log(node)
        })
    }
}

fn read_values<T: DeserializeOwned>(dir: &Path, name: &str) -> Result<Vec<T>, String> {
    let file =
        File::open(dir.join(name)).map_err(|error| format!("{name} is unreadable: {error}"))?;
    let values = serde_json::Deserializer::from_reader(BufReader::new(file)).into_iter();
    let values: Result<Vec<T>, _> = values.collect();
    values.map_err(|error| format!("{name} is invalid: {error}"))
}
