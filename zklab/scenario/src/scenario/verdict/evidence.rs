//! Reads the files of a run directory that a verdict is computed from.

use std::fs::{self, File};
use std::io::BufReader;
use std::path::{Path, PathBuf};

use serde::de::DeserializeOwned;

use super::exits;
use crate::error::LabError;
use crate::event::LabEvent;
use crate::id::NodeId;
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
}

impl RunEvidence {
    /// Reads a run directory. Unlike a report, a verdict tolerates no damage: a missing event could
    /// be the fault that explains an outage.
    pub(super) fn read(dir: &Path) -> Result<Self, LabError> {
        let file = dir.join(facts::FILE);
        let facts = read_values(&file)?.pop();
        Ok(Self {
            dir: dir.to_owned(),
            facts: facts.ok_or_else(|| unreadable(&file, "the file is empty"))?,
            events: read_values(&dir.join("events.ndjson"))?,
            schedule: read_values(&dir.join("schedule.ndjson"))?,
            samples: read_values(&dir.join("samples.ndjson"))?,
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

fn read_values<T: DeserializeOwned>(file: &Path) -> Result<Vec<T>, LabError> {
    let open = File::open(file).map_err(|error| unreadable(file, error))?;
    let values = serde_json::Deserializer::from_reader(BufReader::new(open)).into_iter();
    let values: Result<Vec<T>, _> = values.collect();
    values.map_err(|error| unreadable(file, error))
}

fn unreadable(file: &Path, error: impl std::fmt::Display) -> LabError {
    LabError::usage(format!("cannot read {}: {error}", file.display()))
        .hint("a verdict needs the whole run directory, as the run saved it")
}
