//! Formats durations and times for reports.

use zklab_base::time_text::format_duration;
use zklab_scenario::ExpectationResult;
use zklab_scenario::spec::expect::{LimitNumbers, LimitUnit};

fn numbers_of_time(result: &ExpectationResult) -> Option<LimitNumbers> {
    result
        .numbers
        .filter(|numbers| numbers.unit == LimitUnit::Us)
}

/// Returns what an expectation required, with a time in readable units.
#[must_use]
pub(crate) fn format_wanted(result: &ExpectationResult) -> String {
    match numbers_of_time(result).and_then(|numbers| numbers.maximum) {
        Some(us) => format!("at most {}", format_duration(us)),
        None => result.wanted.clone(),
    }
}

/// Returns what a run measured for an expectation, with a time in readable units.
#[must_use]
pub(crate) fn format_got(result: &ExpectationResult) -> String {
    match numbers_of_time(result).and_then(|numbers| numbers.measured) {
        Some(us) => format_duration(us),
        None => result.got.clone(),
    }
}

/// Reformats a UTC timestamp: `2026-12-17T19:45:36Z` becomes `2026-12-17 19:45:36 UTC`.
#[must_use]
pub(crate) fn format_utc(stamp: &str) -> String {
    match stamp.strip_suffix('Z') {
        Some(time) => format!("{} UTC", time.replacen('T', " ", 1)),
        None => stamp.to_owned(),
    }
}
