//! Formats UTC timestamps for directory names and reports.

use std::time::{SystemTime, UNIX_EPOCH};

use time::OffsetDateTime;

/// Returns the current time, such as `2026-11-22T12:00:04Z`.
#[must_use]
pub fn utc_timestamp() -> String {
    let now = SystemTime::now().duration_since(UNIX_EPOCH);
    // If the clock is before 1970, use the epoch: the run directory still needs a name.
    format_utc(now.map_or(0, |since| since.as_secs()))
}

fn format_utc(seconds: u64) -> String {
    let utc = OffsetDateTime::from_unix_timestamp(seconds.cast_signed())
        .unwrap_or(OffsetDateTime::UNIX_EPOCH);
    let (year, month, day) = utc.to_calendar_date();
    let (hour, minute, second) = utc.to_hms();
    let month = u8::from(month);
    format!("{year:04}-{month:02}-{day:02}T{hour:02}:{minute:02}:{second:02}Z")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn formats_dates_across_leap_years() {
        for (seconds, shown) in [
            (0, "1970-01-01T00:00:00Z"),
            (951_782_400, "2000-02-29T00:00:00Z"),
            (1_795_349_004, "2026-11-22T12:03:24Z"),
            (4_107_542_399, "2100-02-28T23:59:59Z"),
        ] {
            assert_eq!(format_utc(seconds), shown);
        }
    }
}
