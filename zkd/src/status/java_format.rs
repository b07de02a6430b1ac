//! Formats numbers and dates as Java does.

use std::fmt::Write as _;

/// Formats a mean as Apache does: rounded to four decimals, then like `Double.toString`. Examples:
/// `0.0`, `14.6667`, `5.0E-4`, `1.23456789E7`.
pub(super) fn format_mean(value: f64) -> String {
    let rounded = (value * 10_000.0).round() / 10_000.0;
    if rounded == 0.0 || (1e-3..1e7).contains(&rounded) {
        return format!("{rounded:?}");
    }
    let scientific = format!("{rounded:E}");
    match scientific.split_once('E') {
        Some((digits, exponent)) if !digits.contains('.') => format!("{digits}.0E{exponent}"),
        _ => scientific,
    }
}

/// Formats a time like Java's `Date.toString` in UTC: `Sun Nov 22 06:43:13 UTC 2026`.
#[must_use]
pub fn format_date(wall_ms: i64) -> String {
    const DAYS: [&str; 7] = ["Thu", "Fri", "Sat", "Sun", "Mon", "Tue", "Wed"];
    const MONTHS: [&str; 12] = [
        "Jan", "Feb", "Mar", "Apr", "May", "Jun", "Jul", "Aug", "Sep", "Oct", "Nov", "Dec",
    ];
    let seconds = wall_ms.div_euclid(1000);
    let (days, second) = (seconds.div_euclid(86_400), seconds.rem_euclid(86_400));
    let (year, month, day) = civil_from_days(days);
    let name = |names: &[&'static str], index: i64| {
        usize::try_from(index).map_or("", |index| names.get(index).copied().unwrap_or(""))
    };
    let mut text = String::new();
    write!(
        text,
        "{} {} {day:02} {:02}:{:02}:{:02} UTC {year}",
        name(&DAYS, days.rem_euclid(7)),
        name(&MONTHS, month - 1),
        second / 3600,
        second / 60 % 60,
        second % 60
    )
    .expect("writing to a String cannot fail");
    text
}

/// Converts days since 1970-01-01 to a Gregorian year, month and day. The calculation uses eras of
/// 400 years, and years that start in March so that the leap day comes last.
fn civil_from_days(days: i64) -> (i64, i64, i64) {
    let days = days + 719_468;
    let era = days.div_euclid(146_097);
    let day_of_era = days.rem_euclid(146_097);
    let year_of_era =
        (day_of_era - day_of_era / 1460 + day_of_era / 36_524 - day_of_era / 146_096) / 365;
    let day_of_year = day_of_era - (365 * year_of_era + year_of_era / 4 - year_of_era / 100);
    let shifted = (5 * day_of_year + 2) / 153;
    let day = day_of_year - (153 * shifted + 2) / 5 + 1;
    let month = if shifted < 10 {
        shifted + 3
    } else {
        shifted - 9
    };
    let year = era * 400 + year_of_era + i64::from(month <= 2);
    (year, month, day)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn means() {
        for (value, text) in [
            (0.0, "0.0"),
            (14.666_666, "14.6667"),
            (0.2345, "0.2345"),
            (0.0005, "5.0E-4"),
            (0.000_05, "1.0E-4"),
            (0.000_04, "0.0"),
            (0.001, "0.001"),
            (3.0, "3.0"),
            (9_999_999.5, "9999999.5"),
            (12_345_678.9, "1.23456789E7"),
            (1e7, "1.0E7"),
        ] {
            assert_eq!(format_mean(value), text, "{value}");
        }
    }

    #[test]
    fn dates() {
        for (wall_ms, text) in [
            (0, "Thu Jan 01 00:00:00 UTC 1970"),
            (1_795_329_793_000, "Sun Nov 22 06:43:13 UTC 2026"),
            (951_782_400_000, "Tue Feb 29 00:00:00 UTC 2000"),
            (4_107_542_399_999, "Sun Feb 28 23:59:59 UTC 2100"),
            (-1, "Wed Dec 31 23:59:59 UTC 1969"),
        ] {
            assert_eq!(format_date(wall_ms), text, "{wall_ms}");
        }
    }
}
