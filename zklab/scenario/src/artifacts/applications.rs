//! The part of `run.json` that concerns the user's applications.

use serde::{Deserialize, Serialize};
use zklab_ensemble::fault::takeover::Takeover;

/// What a run observed about the user's applications.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct ApplicationRecord {
    /// The records of the paths that the scenario names, and every other completed takeover.
    pub takeovers: Vec<Takeover>,
    /// The settings that the lab chose for the applications, and their restarts, as sentences.
    pub notes: Vec<String>,
}
