//! Formats durations and times for reports.

/// Reformats the durations in `text`: `1219300us` and `1219ms` become `1.22 s`, and `4s` becomes `4
/// s`. Other text is unchanged.
#[must_use]
pub(crate) fn reformat_durations(text: &str) -> String {
    let words: Vec<String> = text.split(' ').map(reformat_duration_word).collect();
    words.join(" ")
}

fn reformat_duration_word(word: &str) -> String {
    let end = word.find(|c: char| !c.is_ascii_digit() && c != '.');
    let Some((number, unit)) = end.map(|end| word.split_at(end)) else {
        return word.to_owned();
    };
    let in_us = |factor: f64| {
        number
            .parse::<f64>()
            .ok()
            .map(|value| (value * factor) as u64)
    };
    match (unit, in_us(1.0), in_us(1e3)) {
        ("us", Some(us), _) => format_duration(us),
        ("ms", _, Some(us)) if us >= 1_000_000 => format_duration(us),
        ("ms" | "s" | "m" | "h", Some(_), _) => {
            let unit = if unit == "m" { "min" } else { unit };
            format!("{number} {unit}")
        }
        _ => word.to_owned(),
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
        assert_eq!(reformat_durations("1219300us"), "1.22 s");
        assert_eq!(reformat_durations("at most 800us"), "at most 800 µs");
        assert_eq!(reformat_durations("1219ms"), "1.22 s");
        assert_eq!(reformat_durations("3.8ms"), "3.8 ms");
        assert_eq!(reformat_durations("at most 4s"), "at most 4 s");
        assert_eq!(reformat_durations("within 1m 30s"), "within 1 min 30 s");
        for text in ["focus", "1 to 2", "1213 ms", "us", "not in time"] {
            assert_eq!(reformat_durations(text), text);
        }
    }
}
