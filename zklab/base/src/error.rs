//! zklab's error type: a cause, an optional hint and an exit code.

use std::fmt;

use serde::{Deserialize, Serialize};
use tokio::sync::oneshot;

/// Exit status of zklab. If several apply, the precedence of the codes is 1, 6, 7, 3, 5, 4.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Exit {
    /// Success.
    Ok,
    /// A safety property was violated: a bug in the server under test.
    Bug,
    /// Usage error, such as an unknown flag, node or lab.
    Usage,
    /// An expectation or time budget was missed.
    Missed,
    /// The result is inconclusive, for example because the host stalled.
    Inconclusive,
    /// Environment problem, such as a missing binary, no free addresses, or an ensemble that never
    /// formed a quorum.
    Environment,
    /// A server exited unexpectedly.
    NodeDied,
    /// The user's program failed, and the ensemble behaved correctly.
    Program,
    /// Interrupted from the keyboard.
    Interrupted,
}

impl Exit {
    /// Returns the process exit code.
    #[must_use]
    pub fn code(self) -> u8 {
        match self {
            Self::Ok => 0,
            Self::Bug => 1,
            Self::Usage => 2,
            Self::Missed => 3,
            Self::Inconclusive => 4,
            Self::Environment => 5,
            Self::NodeDied => 6,
            Self::Program => 7,
            Self::Interrupted => 130,
        }
    }

    /// Converts the exit code of a zklab process. Returns `None` for an unknown code.
    #[must_use]
    pub fn from_code(code: i32) -> Option<Self> {
        const ALL: [Exit; 9] = [
            Exit::Ok,
            Exit::Bug,
            Exit::Usage,
            Exit::Missed,
            Exit::Inconclusive,
            Exit::Environment,
            Exit::NodeDied,
            Exit::Program,
            Exit::Interrupted,
        ];
        ALL.into_iter().find(|exit| i32::from(exit.code()) == code)
    }
}

/// Error that is shown to the user as one line for the cause and one for the hint.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct LabError {
    /// Exit status with which the process ends.
    pub exit: Exit,
    /// Description of the cause: a lowercase phrase that names the offending value.
    pub cause: String,
    /// Suggested remedy, if there is one.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub hint: Option<String>,
}

impl LabError {
    /// Creates an error without a hint.
    pub fn new(exit: Exit, cause: impl Into<String>) -> Self {
        Self {
            exit,
            cause: cause.into(),
            hint: None,
        }
    }

    /// Creates a usage error.
    pub fn usage(cause: impl Into<String>) -> Self {
        Self::new(Exit::Usage, cause)
    }

    /// Creates an error for something that the host denies or lacks.
    pub fn environment(cause: impl Into<String>) -> Self {
        Self::new(Exit::Environment, cause)
    }

    /// Sets the hint.
    #[must_use]
    pub fn hint(mut self, hint: impl Into<String>) -> Self {
        self.hint = Some(hint.into());
        self
    }
}

impl fmt::Display for LabError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.cause)
    }
}

impl std::error::Error for LabError {}

/// Converts the error from awaiting a link change after the emulator has stopped.
impl From<oneshot::error::RecvError> for LabError {
    fn from(_: oneshot::error::RecvError) -> Self {
        Self::environment(format!(
            "the emulator has stopped: {}",
            std::io::Error::from(std::io::ErrorKind::BrokenPipe)
        ))
    }
}

/// Extension trait that adds a description of the failed operation to any error.
pub trait ErrorContext<T> {
    /// Converts the error to an environment error, prefixed with the description of the failed
    /// operation that the closure returns.
    ///
    /// # Errors
    /// Fails if `self` is an error.
    fn doing(self, describe_action: impl FnOnce() -> String) -> Result<T, LabError>;
}

impl<T, E: fmt::Display> ErrorContext<T> for Result<T, E> {
    fn doing(self, describe_action: impl FnOnce() -> String) -> Result<T, LabError> {
        self.map_err(|error| LabError::environment(format!("{}: {error}", describe_action())))
    }
}

/// Returns the entry of `known` that is most similar to `wrong`, if it is close enough to suggest.
#[must_use]
pub fn closest_match<'a>(wrong: &str, known: impl IntoIterator<Item = &'a str>) -> Option<&'a str> {
    known
        .into_iter()
        .map(|word| (strsim::levenshtein(wrong, word), word))
        .filter(|(distance, word)| *distance <= 1 + word.len() / 4)
        .min()
        .map(|(_, word)| word)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn suggests_only_close_matches() {
        assert_eq!(
            closest_match("leadr", ["leader", "followers"]),
            Some("leader")
        );
        assert_eq!(closest_match("n6", ["n1", "n5"]), Some("n1"));
        assert_eq!(closest_match("zebra", ["leader", "n1"]), None);
    }
}
