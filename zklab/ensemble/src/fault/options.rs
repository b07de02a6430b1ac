//! Parses the values that the options of several faults take.

use std::time::Duration;

use super::amount::Unit;

/// Parses a duration to microseconds.
pub(super) fn parse_micros(text: &str) -> Result<u64, String> {
    Unit::Time.parse(text)
}

/// Parses a duration to milliseconds, rounded up.
pub(super) fn parse_millis(text: &str) -> Result<u64, String> {
    parse_micros(text).map(|us| us.div_ceil(1000))
}

/// Parses a timeout to milliseconds. A plain number means seconds.
pub(super) fn parse_timeout_ms(text: &str) -> Result<u64, String> {
    let millis = |timeout: Duration| u64::try_from(timeout.as_millis()).unwrap_or(u64::MAX);
    zkd_proto::time::parse_wait(text).map(millis)
}

/// Stands for a space in the path of a step, because a step is split at spaces.
const SPACE_IN_PATH: &str = "\u{2423}";

/// Converts a path to one word of a step.
#[must_use]
pub fn path_to_word(path: &str) -> String {
    path.replace(' ', SPACE_IN_PATH)
}

/// Returns the path that a word of a step names.
#[must_use]
pub fn word_to_path(word: &str) -> String {
    word.replace(SPACE_IN_PATH, " ")
}
