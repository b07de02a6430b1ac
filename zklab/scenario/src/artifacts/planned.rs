//! The cases that a command has resolved before the first one starts.

use serde::{Deserialize, Serialize};
use zklab_ensemble::supervisor::protocol::HexSeed;

use super::record::RunRecord;
use super::source::RunSource;

/// Number of a scenario's cases that reports list one by one if they have not started. The number
/// of seeds has no limit.
const NOT_STARTED_LISTED_MAX: u64 = 100;

/// The cases of one scenario: each seed on each server. They start in that order.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct PlannedScenario {
    /// The scenario's name.
    pub name: String,
    /// Path of the scenario file, with its variant.
    pub file: String,
    /// The first of the consecutive seeds.
    pub first_seed: HexSeed,
    /// Number of seeds.
    pub seeds: u64,
    /// The servers on which each seed runs.
    pub servers: Vec<PlannedServer>,
    /// Number of cases that have started or were skipped.
    pub started: u64,
}

/// A server on which cases run.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct PlannedServer {
    /// Name of the server program.
    pub server: String,
    /// The `--server` value.
    pub server_word: String,
}

impl PlannedScenario {
    /// Returns the number of cases that have not started.
    #[must_use]
    pub fn not_started(&self) -> u64 {
        let count = self.seeds.saturating_mul(self.servers.len() as u64);
        count.saturating_sub(self.started)
    }

    /// Returns a report's entries for the cases that have not started. If there are many, the last
    /// entry stands for all the rest.
    #[must_use]
    pub fn not_started_runs(&self) -> Vec<RunRecord> {
        let listed = self.not_started().min(NOT_STARTED_LISTED_MAX);
        let width = self.servers.len() as u64;

        let mut runs = Vec::new();
        for index in self.started..self.started + listed {
            let server = &self.servers[(index % width) as usize];
            runs.push(RunRecord {
                name: self.name.clone(),
                file: RunSource::Scenario(self.file.clone()),
                seed: HexSeed(self.first_seed.0.wrapping_add(index / width)),
                server: server.server.clone(),
                server_word: server.server_word.clone(),
                message: "the run did not reach this case".to_owned(),
                not_started: 1,
                ..RunRecord::default()
            });
        }

        let rest = self.not_started() - listed;
        if let Some(last) = runs.last_mut().filter(|_| rest > 0) {
            last.message = format!("the run did not reach this case and {rest} more");
            last.not_started += rest;
        }
        runs
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn entries_account_for_every_case_that_has_not_started() {
        let server = |word: &str| PlannedServer {
            server: word.to_owned(),
            server_word: word.to_owned(),
        };
        for seeds in [2, 51, 52, 1 << 40] {
            for started in 0..=4 {
                let planned = PlannedScenario {
                    name: String::new(),
                    file: String::new(),
                    first_seed: HexSeed(7),
                    seeds,
                    servers: vec![server("a"), server("b")],
                    started,
                };

                let runs = planned.not_started_runs();
                let count: u64 = runs.iter().map(|run| run.not_started).sum();
                assert_eq!(count, 2 * seeds - started);
                assert!(runs.len() as u64 <= NOT_STARTED_LISTED_MAX);
                if started == 3 {
                    assert_eq!((runs[0].seed.0, &*runs[0].server), (8, "b"));
                }
            }
        }
    }
}
