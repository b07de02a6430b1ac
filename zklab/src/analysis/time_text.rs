//! Formats durations and times for reports.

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
        Some(us) => format!("at most {}", format_round_duration(us)),
        None => result.wanted.clone(),
    }
}

/// Returns what a run measured for an expectation, with a time in readable units.
#[must_use]
pub(crate) fn format_got(result: &ExpectationResult) -> String {
    match numbers_of_time(result).and_then(|numbers| numbers.measured) {
        Some(us) => format_round_duration(us),
        None => result.got.clone(),
    }
}

/// Like [`format_duration`], but without decimals for whole seconds or milliseconds.
#[must_use]
pub(crate) fn format_round_duration(us: u64) -> String {
    match us {
        ..1_000_000 if us.is_multiple_of(1000) => format!("{} ms", us / 1000),
        _ if us.is_multiple_of(1_000_000) => format!("{} s", us / 1_000_000),
        _ => format_duration(us),
    }
}

/// Formats a duration in microseconds as `310 µs`, `16.7 ms` or `2.04 s`.
#[must_use]
pub(crate) fn format_duration(us: u64) -> String {
    let ms = us as f64 / 1e3;
    match us {
        0..1_000 => format!("{us} µs"),
        1_000..100_000 => format!("{ms:.1} ms"),
        100_000..1_000_000 => format!("{ms:.0} ms"),
        _ => format!("{:.2} s", ms / 1e3),
    }
}

/// Formats microseconds since the start of the lab, such as `4.118 s`.
#[must_use]
pub(crate) fn format_time_since_start(us: u64) -> String {
    format!("{:.3} s", us as f64 / 1e6)
}

/// Reformats a UTC timestamp: `2026-12-17T19:45:36Z` becomes `2026-12-17 19:45:36 UTC`.
#[must_use]
pub(crate) fn format_utc(stamp: &str) -> String {
    match stamp.strip_suffix('Z') {
        Some(time) => format!("{} UTC", time.replacen('T', " ", 1)),
        None => stamp.to_owned(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn durations_get_readable_units() {
        for (us, text) in [
            (1_219_300, "1.22 s"),
            (800, "800 µs"),
            (3_800, "3.8 ms"),
            (50_000, "50 ms"),
            (4_000_000, "4 s"),
        ] {
            assert_eq!(format_round_duration(us), text);
        }
    }
}
