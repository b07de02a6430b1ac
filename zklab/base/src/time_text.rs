//! The lab's formats of times: a duration, a point in time, and a value in a command or a step.

/// Formats a duration in microseconds, such as `0.31 ms`, `2.1 ms`, `61 ms`, `2.04 s` or `12.5 s`.
#[must_use]
pub fn format_duration(us: u64) -> String {
    // Records keep a time to 0.1 ms, and must give the same text.
    let us = if us < 1_000 {
        us
    } else {
        us.saturating_add(50) / 100 * 100
    };
    let (step_us, unit_us, unit) = match us {
        ..1_000 => (10, 1e3, "ms"),
        1_000..10_000 => (100, 1e3, "ms"),
        10_000..999_500 => (1_000, 1e3, "ms"),
        999_500..10_000_000 => (10_000, 1e6, "s"),
        _ => (100_000, 1e6, "s"),
    };
    let rounded_us = us.saturating_add(step_us / 2) / step_us * step_us;
    format!("{} {unit}", rounded_us as f64 / unit_us)
}

/// Like [`format_duration`], for milliseconds.
#[must_use]
pub fn format_ms(ms: f64) -> String {
    format_duration((ms * 1e3).round() as u64)
}

/// Formats microseconds since the start of the lab for a timeline, such as `4.1 s`.
#[must_use]
pub fn format_offset(us: u64) -> String {
    format!("{:.1} s", us as f64 / 1e6)
}

/// Like [`format_offset`], for a list of single events, such as `4.118 s`.
#[must_use]
pub fn format_exact_offset(us: u64) -> String {
    format!("{:.3} s", us as f64 / 1e6)
}

/// Formats milliseconds since the Unix epoch as the time of day in UTC, such as `12:00:04.118`.
#[must_use]
pub fn format_time_of_day(unix_ms: u64) -> String {
    let hours = unix_ms / 3_600_000 % 24;
    let minutes = unix_ms / 60_000 % 60;
    let seconds = unix_ms / 1000 % 60;
    format!("{hours:02}:{minutes:02}:{seconds:02}.{:03}", unix_ms % 1000)
}

/// Formats microseconds exactly, as a command or a step accepts them, such as `2s` or `1500us`.
#[must_use]
pub fn format_time_value(us: u64) -> String {
    match us {
        _ if us.is_multiple_of(1_000_000) => format!("{}s", us / 1_000_000),
        _ if us.is_multiple_of(1_000) => format!("{}ms", us / 1_000),
        _ => format!("{us}us"),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn duration_changes_its_precision_at_each_limit() {
        for (us, text) in [
            (0, "0 ms"),
            (314, "0.31 ms"),
            (994, "0.99 ms"),
            (1_049, "1 ms"),
            (9_949, "9.9 ms"),
            (10_449, "10 ms"),
            (999_449, "999 ms"),
            (999_500, "1 s"),
            (2_040_000, "2.04 s"),
            (9_994_949, "9.99 s"),
            (10_050_000, "10.1 s"),
        ] {
            assert_eq!(format_duration(us), text);
        }
    }

    #[test]
    fn time_of_day_wraps_at_midnight() {
        assert_eq!(format_time_of_day(86_399_999), "23:59:59.999");
        assert_eq!(format_time_of_day(86_400_000 + 4_118), "00:00:04.118");
    }
}
