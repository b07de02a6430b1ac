//! The types and helpers with which each fault parses its scenario steps.

use zklab_base::error::{LabError, closest_match};
use zklab_base::id::NodeId;

use super::Request;
use crate::cluster::select;
use crate::disk::InterceptMode;

/// Describes one kind of fault to the step parser and the scenario generator.
#[derive(Debug)]
pub struct FaultDescriptor {
    /// Keywords that start a step of this kind.
    pub verbs: &'static [&'static str],
    /// Keywords that can follow the node selectors in a step, such as `rolling`.
    pub how: &'static [&'static str],
    /// Name of this kind among a scenario's random faults.
    pub random: Option<&'static str>,
    /// Category name, as in `heal net` and `chaos --faults net`.
    pub sort: Option<&'static str>,
    /// Scenario lines that define this kind's random faults for `zklab chaos`.
    pub chaos: &'static str,
    /// Parses all tokens of a step, given its options and the number of nodes in the lab.
    pub step: fn(&[&str], &StepOptions, u8) -> Result<ParsedStep, StepParseError>,
}

/// Options of a step, given apart from its action text.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct StepOptions {
    /// For `kill`: whether to fail as a `process` or as a `host`.
    pub as_: Option<String>,
    /// For partitions: the style, such as `drop` or `jam`.
    pub style: Option<String>,
    /// Heal the fault after this many microseconds.
    pub for_us: Option<u64>,
    /// For `kill`: restart the node after this many microseconds.
    pub restart_after_us: Option<u64>,
    /// For a user program: its timeout, in microseconds.
    pub within_us: Option<u64>,
    /// Names of the lab's applications, which the step may use in place of nodes.
    pub apps: Vec<String>,
}

impl StepOptions {
    /// Returns true if the lab has an application with this name.
    #[must_use]
    pub fn has_app(&self, name: &str) -> bool {
        self.apps.iter().any(|app| app == name)
    }
}

/// Lab features that a fault requires.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct RequiredLabFeatures {
    /// Whether emulated links are required.
    pub links: bool,
    /// Which file system calls must be intercepted.
    pub disks: InterceptMode,
    /// Whether clock skew must be supported.
    pub clocks: bool,
}

impl RequiredLabFeatures {
    /// Returns the requirement for emulated links only.
    pub(super) fn emulated_links_only() -> Self {
        Self {
            links: true,
            ..Self::default()
        }
    }
}

/// A parsed fault step.
#[derive(Clone, Debug)]
pub struct ParsedStep {
    /// The request to send to the supervisor.
    pub request: Request,
    /// The lab features that the request requires.
    pub needs: RequiredLabFeatures,
    /// How long the fault stays active after injection, in microseconds.
    pub lasts_us: u64,
}

/// Error from parsing a step.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct StepParseError {
    /// One-line description of the error.
    pub cause: String,
    /// Hint on the valid syntax.
    pub hint: Option<String>,
}

impl StepParseError {
    pub(super) fn new(cause: impl Into<String>) -> Self {
        Self {
            cause: cause.into(),
            hint: None,
        }
    }

    /// Creates the error for a token that is not in `known`, with the closest match as a
    /// suggestion.
    pub(super) fn unknown_token(what: &str, word: &str, known: &[&str]) -> Self {
        let guess = closest_match(word, known.iter().copied())
            .map(|near| format!("; did you mean {near}?"))
            .unwrap_or_default();
        Self {
            cause: format!("unknown {what} {word:?}{guess}"),
            hint: Some(format!("one of {}", known.join(", "))),
        }
    }

    pub(super) fn from_lab_error(error: LabError) -> Self {
        Self {
            cause: error.cause,
            hint: error.hint,
        }
    }

    pub(super) fn hint(mut self, hint: &str) -> Self {
        self.hint = Some(hint.to_owned());
        self
    }
}

/// Converts microseconds to milliseconds, rounding up.
pub(super) fn us_to_ms_ceil(us: u64) -> u64 {
    us.div_ceil(1000)
}

/// Removes every occurrence of a keyword. Returns true if there was one.
pub(super) fn take_flag(words: &mut Vec<&str>, wanted: &str) -> bool {
    let before = words.len();
    words.retain(|word| *word != wanted);
    words.len() < before
}

/// Validates node selectors for a lab with `node_count` nodes.
pub(super) fn validate_nodes(
    selectors: &[&str],
    node_count: u8,
) -> Result<Vec<String>, StepParseError> {
    for word in selectors.iter().flat_map(|word| word.split(',')) {
        validate_node(word.trim(), node_count)?;
    }
    Ok(selectors.iter().map(|word| (*word).to_owned()).collect())
}

/// Like [`validate_nodes`], but also accepts application names.
pub(super) fn validate_nodes_or_apps(
    selectors: &[&str],
    options: &StepOptions,
    node_count: u8,
) -> Result<Vec<String>, StepParseError> {
    for word in selectors
        .iter()
        .flat_map(|word| word.split(','))
        .map(str::trim)
    {
        if !options.has_app(word) {
            validate_node(word, node_count)?;
        }
    }
    Ok(selectors.iter().map(|word| (*word).to_owned()).collect())
}

pub(super) fn validate_node(selector: &str, node_count: u8) -> Result<(), StepParseError> {
    let is_valid = match selector.parse::<NodeId>() {
        Ok(id) => id.0 <= node_count,
        Err(_) => select::is_node_selector(selector),
    };
    if is_valid {
        return Ok(());
    }
    let names: Vec<String> = (1..=node_count)
        .map(|number| format!("n{number}"))
        .collect();
    let known: Vec<&str> = names
        .iter()
        .map(String::as_str)
        .chain(select::ROLES)
        .collect();
    Err(StepParseError::unknown_token("node", selector, &known))
}

/// Splits a step's tokens into node selectors and settings. The settings start at the first of
/// `keys`, or at the first token after a selector that is not a selector itself.
pub(super) fn split_nodes_and_settings<'a, 'b>(
    words: &'a [&'b str],
    keys: &[&str],
    node_count: u8,
) -> (&'a [&'b str], &'a [&'b str]) {
    let mut tokens = words.iter().enumerate();
    let first = tokens.position(|(index, word)| {
        keys.contains(word) || index > 0 && validate_nodes(&[*word], node_count).is_err()
    });
    words.split_at(first.unwrap_or(words.len()))
}

pub(super) fn missing_value(key: &str) -> StepParseError {
    StepParseError::new(format!("{key:?} has no value"))
}
