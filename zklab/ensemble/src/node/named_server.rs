//! The words of a restart's `--server` whose programs only the lab knows.

use serde::{Deserialize, Serialize};
use zklab_base::error::LabError;

use super::ServerKind;

/// A server program that a restart selects by its part in an upgrade.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum NamedServer {
    /// The program with which each node joined the lab.
    Original,
    /// The lab's `--upgrade-to`, or else zkd.
    Upgrade,
}

impl NamedServer {
    /// Parses a restart's `--server` to either a name, or a program as [`ServerKind::find`] does.
    ///
    /// # Errors
    /// Fails if the program is not found.
    pub(crate) fn or_program(word: &str) -> Result<(Option<Self>, Option<ServerKind>), LabError> {
        let mut names = [Self::Original, Self::Upgrade].into_iter();
        match names.find(|name| name.word() == word) {
            Some(name) => Ok((Some(name), None)),
            None => Ok((None, Some(ServerKind::find(Some(word))?))),
        }
    }

    pub(crate) fn word(self) -> &'static str {
        match self {
            Self::Original => "original",
            Self::Upgrade => "upgrade",
        }
    }
}
