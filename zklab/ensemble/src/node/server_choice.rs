//! The server program to which a restart switches a node.

use serde::{Deserialize, Serialize};

use super::ServerKind;
use crate::error::LabError;

/// The value of a restart's `--server`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum ServerChoice {
    /// The program with which each node joined the lab.
    Original,
    /// The lab's `--upgrade-to`, or else zkd.
    Upgrade,
    /// This program.
    #[serde(untagged)]
    Program(ServerKind),
}

impl ServerChoice {
    /// Parses `original` or `upgrade`, or else locates a server like [`ServerKind::find`].
    ///
    /// # Errors
    /// Fails if the server is not found.
    pub fn find(word: &str) -> Result<Self, LabError> {
        Ok(match word {
            "original" => Self::Original,
            "upgrade" => Self::Upgrade,
            _ => Self::Program(ServerKind::find(Some(word))?),
        })
    }
}
