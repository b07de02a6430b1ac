//! `summary.json`: the cases of one command.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use super::planned::PlannedScenario;
use super::record::RunRecord;
use super::saved_record;

/// The cases of one command and their results so far, as saved in `summary.json`. Each case is in
/// `cases`, is in `unfinished_cases`, or has not started.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub struct Summary {
    /// Version of this format, 1.
    pub v: u32,
    /// The cases that `zklab run` has resolved at its start.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub planned: Vec<PlannedScenario>,
    /// What the arguments left out, and what the options overrode.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub notes: Vec<String>,
    /// The value of `--inconclusive-as`.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub inconclusive_as: Option<String>,
    /// The record of each finished case, without its checks, its account and its checksums.
    #[serde(deserialize_with = "saved_record::deserialize_all")]
    pub cases: Vec<RunRecord>,
    /// The records of the cases that are running, or were cut short without a failure.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    #[serde(deserialize_with = "saved_record::deserialize_all")]
    pub unfinished_cases: Vec<RunRecord>,
    /// The note of each find that `--accept` has accepted, by the `folder` of its record.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub accepted: BTreeMap<String, String>,
    /// Number of cases that passed.
    pub passed: usize,
    /// Number of cases that failed.
    pub failed: usize,
    /// Number of cases without a verdict: inconclusive ones, and those that the host cannot run.
    pub skipped: usize,
    /// Number of cases that were not run because the time budget was used up.
    pub left_out: usize,
    /// Number of the `unfinished_cases`.
    pub unfinished: usize,
    /// Number of planned cases that have not started, including those in `left_out`.
    pub not_started: u64,
    /// Number of attempts that `--retries` has added.
    pub retries: usize,
    /// Total duration, in milliseconds.
    pub ms: f64,
    /// Whether the command has not reached its end: it was interrupted or killed, or still runs.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub interrupted: bool,
}

impl Summary {
    /// Splits `skipped` into the cases that the host cannot run and the inconclusive ones.
    pub fn unsupported_and_inconclusive(&self) -> (usize, usize) {
        let unsupported = self.cases.iter().filter(|case| case.is_unsupported());
        // With `--inconclusive-as fail`, both kinds count as failed.
        let unsupported = unsupported.count().min(self.skipped);
        (unsupported, self.skipped - unsupported)
    }
}
