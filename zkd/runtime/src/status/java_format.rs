//! Formats numbers, dates and addresses as Java does.

use std::fmt;
use std::net::{IpAddr, SocketAddr};

use ::time::OffsetDateTime;
use serde::{Serialize, Serializer};
use zkd_config::canonical_host;

/// Length in seconds of 400 Gregorian years, after which dates and weekdays repeat.
const CYCLE_SECONDS: i64 = 146_097 * 86_400;

/// An address, formatted like Java's `InetSocketAddress` after the slash: `127.0.0.1:40676`,
/// `[0:0:0:0:0:0:0:1]:40677`.
pub(super) struct JavaAddress(pub(super) SocketAddr);

impl fmt::Display for JavaAddress {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        let port = self.0.port();
        match self.0.ip().to_canonical() {
            IpAddr::V4(ip) => write!(out, "{ip}:{port}"),
            IpAddr::V6(ip) => write!(out, "[{}]:{port}", canonical_host(&ip.to_string())),
        }
    }
}

impl Serialize for JavaAddress {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.collect_str(self)
    }
}

/// Formats a mean as Apache does: rounded to four decimals, then like `Double.toString`. Examples:
/// `0.0`, `14.6667`, `5.0E-4`, `1.23456789E7`.
pub(super) fn format_mean(value: f64) -> String {
    let rounded = round_to_four_decimals(value);
    if rounded == 0.0 || (1e-3..1e7).contains(&rounded.abs()) {
        return format!("{rounded:?}");
    }
    let scientific = format!("{rounded:E}");
    match scientific.split_once('E') {
        Some((digits, exponent)) if !digits.contains('.') => format!("{digits}.0E{exponent}"),
        _ => scientific,
    }
}

/// Rounds a mean as Apache does. A whole number stays exact, however large it is.
pub(super) fn round_to_four_decimals(value: f64) -> f64 {
    if value.fract() == 0.0 {
        return value;
    }
    (value * 10_000.0).round() / 10_000.0
}

/// Formats a time like Java's `Date.toString` in UTC: `Sun Nov 22 06:43:13 UTC 2026`.
#[must_use]
pub fn format_date(wall_ms: i64) -> String {
    // A timestamp from a file can be any number, but `time` supports only years up to 9999.
    let seconds = wall_ms.div_euclid(1000);
    let at = OffsetDateTime::from_unix_timestamp(seconds.rem_euclid(CYCLE_SECONDS))
        .expect("the years 1970 to 2369 are supported");
    let year = i64::from(at.year()) + 400 * seconds.div_euclid(CYCLE_SECONDS);
    let (weekday, month) = (at.weekday().to_string(), at.month().to_string());
    let (day, (hour, minute, second)) = (at.day(), at.to_hms());
    format!("{weekday:.3} {month:.3} {day:02} {hour:02}:{minute:02}:{second:02} UTC {year}")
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
            (-1.0, "-1.0"),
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
            (i64::MAX, "Sun Aug 17 07:12:55 UTC 292278994"),
            (-1, "Wed Dec 31 23:59:59 UTC 1969"),
        ] {
            assert_eq!(format_date(wall_ms), text, "{wall_ms}");
        }
    }
}
