//! Configuration errors and warnings.
//!
//! An error names the location, key and value, and states what was expected, so that it can be
//! fixed without the manual. All problems of a file are reported together. Callers handle every
//! problem alike (print it, exit with status 2), so the error type has no variants.

use std::fmt;

use serde::{Deserialize, Serialize};

/// Origin of a setting: a line of a file, an entire file, or an environment variable.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct SourceLocation {
    /// The file name as the user gave it, or the name of the variable.
    pub name: String,
    /// The 1-based line number, if the location is a single line.
    pub line: Option<usize>,
}

impl SourceLocation {
    /// Creates a location for an entire file or a variable.
    #[must_use]
    pub fn without_line(name: &str) -> Self {
        Self {
            name: name.to_owned(),
            line: None,
        }
    }

    /// Formats the location without the file name.
    pub(crate) fn format_without_file(&self) -> String {
        match self.line {
            Some(line) => format!("line {line}"),
            None => self.name.clone(),
        }
    }

    /// Formats the location for a message about `other`, omitting the file name if it is the same.
    pub(crate) fn format_relative_to(&self, other: &Self) -> String {
        match self.line {
            Some(line) if self.name == other.name => format!("on line {line}"),
            _ => format!("in {self}"),
        }
    }

    /// Returns the sort key within one file. Locations without a line come last.
    pub(crate) fn sort_key(&self) -> usize {
        self.line.unwrap_or(usize::MAX)
    }
}

impl fmt::Display for SourceLocation {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.line {
            Some(line) => write!(f, "{}:{line}", self.name),
            None => f.write_str(&self.name),
        }
    }
}

/// One error in a configuration.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Problem {
    /// Location of the error. For a missing key, it is the entire file.
    pub place: SourceLocation,
    /// The key as written.
    pub key: Option<String>,
    /// The value, or `None` if it is secret or irrelevant.
    pub value: Option<String>,
    /// Message that states the error and what was expected.
    pub what: String,
}

/// Error for an unusable configuration. It holds at least one problem.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ConfigError {
    /// The problems, in file order.
    pub problems: Vec<Problem>,
}

/// A configuration issue that the operator should know about, but that does not prevent startup.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ConfigWarning {
    /// Location of the setting concerned.
    pub place: SourceLocation,
    /// Message that states the issue and the remedy.
    pub what: String,
}

impl ConfigError {
    /// Creates an error with one problem that has no line number.
    #[must_use]
    pub fn without_line_number(file: &str, what: String) -> Self {
        Self {
            problems: vec![Problem {
                place: SourceLocation::without_line(file),
                key: None,
                value: None,
                what,
            }],
        }
    }
}

impl fmt::Display for ConfigError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        for (index, problem) in self.problems.iter().enumerate() {
            if index > 0 {
                f.write_str("\n")?;
            }
            write!(f, "{}: ", problem.place)?;
            match (&problem.key, &problem.value) {
                (Some(key), Some(value)) => write!(f, "{key}={value}: ")?,
                (Some(key), None) => write!(f, "{key}: ")?,
                _ => {}
            }
            f.write_str(&problem.what)?;
        }
        Ok(())
    }
}

impl std::error::Error for ConfigError {}

impl fmt::Display for ConfigWarning {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}: {}", self.place, self.what)
    }
}
