//! The action of a step: what the user wrote, and what that means.
//!
//! Invariant: no other part of this crate reads the words of an action. A [`WrittenAction`] is
//! shown and saved, and is parsed once, to the [`Action`] that a plan runs. The grammar of the
//! faults is that of the command line, in `zklab_ensemble::fault::step`.

mod leader_kills;
mod parse;
mod prose;
mod random;
mod rewrite;

use std::fmt;

use serde::{Deserialize, Serialize};
use zklab_ensemble::fault::step::ParsedStep;

pub(crate) use self::random::{action_with_placeholder, action_with_target};

/// Prefix of an action that runs a program.
const EXEC_PREFIX: &str = "exec ";

/// The verb of the actions that only wait.
const WAIT: &str = "wait";

/// Maximum number of times that one step runs.
pub(super) const REPEAT_MAX: u64 = 10_000;

/// What a step does.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Action {
    /// Injects or heals a fault.
    Fault(Box<ParsedStep>),
    /// Heals the network fault of the step with this id.
    HealStep(String),
    /// Runs this shell command.
    Exec(String),
    /// Waits for the step's triggers, and then for this many microseconds.
    Wait(Option<u64>),
    /// Waits until a path has another owner than at the previous such wait.
    WaitOwner {
        /// The znode or the lock.
        path: String,
        /// The label that the owner gets.
        label: Option<String>,
    },
    /// Waits until an application has a session.
    WaitApp {
        /// The application's name, or its label with `@`.
        name: String,
        /// The lock for which the application must also be queued.
        lock: Option<String>,
    },
}

/// Text of an action, such as `kill leader`, as a scenario or a run's schedule has it.
#[derive(Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(transparent)]
pub struct WrittenAction(String);

impl<Text: AsRef<str>> From<Text> for WrittenAction {
    fn from(text: Text) -> Self {
        Self(text.as_ref().to_owned())
    }
}

impl fmt::Display for WrittenAction {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Display::fmt(&self.0, formatter)
    }
}

/// Quotes the text, as messages do.
impl fmt::Debug for WrittenAction {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Debug::fmt(&self.0, formatter)
    }
}

impl WrittenAction {
    /// Returns the action of a step that only waits for its triggers.
    pub(crate) fn wait() -> Self {
        Self::from(WAIT)
    }

    /// Returns the action that runs this shell command.
    pub(crate) fn of_command(command: &str) -> Self {
        Self(format!("{EXEC_PREFIX}{}", command.trim()))
    }

    /// Returns the shell command, if the action runs one.
    pub(crate) fn command(&self) -> Option<&str> {
        self.0.trim_start().strip_prefix(EXEC_PREFIX).map(str::trim)
    }

    /// Returns true for each kind of wait.
    pub(crate) fn is_wait(&self) -> bool {
        self.verb() == WAIT
    }

    /// Returns true for `kill`.
    pub(crate) fn is_kill(&self) -> bool {
        self.verb() == "kill"
    }

    /// Returns true if the action adds a node, which later steps may then refer to.
    pub(crate) fn is_add(&self) -> bool {
        self.verb() == "add"
    }

    /// Returns true if this option, value or path is one of the action's words.
    #[must_use]
    pub fn has_word(&self, word: &str) -> bool {
        self.words().contains(&word)
    }

    fn words(&self) -> Vec<&str> {
        self.0.split_whitespace().collect()
    }

    fn verb(&self) -> &str {
        self.0.split_whitespace().next().unwrap_or_default()
    }
}
