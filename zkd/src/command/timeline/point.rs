//! Points in a database's history, as users type them and as the commands print them.
//!
//! A time must name its zone. The servers, the operator and the operator's shell are often in
//! different zones, and a guess would silently select the wrong tree.

use std::fmt;
use std::time::{SystemTime, UNIX_EPOCH};

use regex::Regex;
use time::{Date, Month, OffsetDateTime};
use zkd::ids::Zxid;

use super::super::format;

/// A zxid or a time on the command line.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(in crate::command) enum Point {
    Zxid(Zxid),
    Time(UtcTime),
}

/// Time in ms since the Unix epoch. It is displayed in RFC 3339 form, which [`Point`] accepts.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, serde::Serialize)]
pub(in crate::command) struct UtcTime(pub(in crate::command) i64);

/// Zxid of a transaction with the time at which its leader proposed it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(in crate::command) struct Stamp {
    pub(in crate::command) zxid: Zxid,
    pub(in crate::command) time: UtcTime,
}

/// Error for an argument that is not a [`Point`].
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
pub(in crate::command) enum PointError {
    #[error(
        "expected a zxid (0x100000010), a time with its zone (2026-03-01T14:05:00Z, \
         '2026-03-01 15:05+01:00') or an age ('15m ago', '1 hour ago')"
    )]
    Syntax,
    #[error("the time has no zone; append Z for UTC, or an offset such as +01:00")]
    MissingZone,
    #[error("no such date or time")]
    OutOfRange,
}

impl Point {
    /// Parses a zxid, a time or an age.
    pub(in crate::command) fn parse(text: &str) -> Result<Self, PointError> {
        let text = text.trim();
        if let Ok(zxid) = format::parse_zxid(text) {
            return Ok(Self::Zxid(zxid));
        }
        let time = match text.strip_suffix("ago") {
            Some(age) => UtcTime(UtcTime::now().0 - parse_age_ms(age.trim_end())?),
            None => parse_time(text)?,
        };
        Ok(Self::Time(time))
    }
}

fn parse_age_ms(text: &str) -> Result<i64, PointError> {
    let age = zkd::time::parse_duration(text).map_err(|_| PointError::Syntax)?;
    i64::try_from(age.as_millis()).map_err(|_| PointError::OutOfRange)
}

fn parse_time(text: &str) -> Result<UtcTime, PointError> {
    let pattern = Regex::new(concat!(
        r"^([0-9]{4})-([0-9]{2})-([0-9]{2})[Tt ]([0-9]{2}):([0-9]{2})",
        r"(?::([0-9]{2})(?:[.,]([0-9]{1,3})[0-9]*)?)?",
        r" ?(?:([Zz]|UTC)|([+-])([0-9]{2})(?::?([0-9]{2}))?)?$"
    ))
    .expect("the pattern is valid");
    let parts = pattern.captures(text).ok_or(PointError::Syntax)?;
    let part = |index: usize| parts.get(index).map_or("", |found| found.as_str());
    let two_digits = |index: usize| part(index).parse::<u8>().unwrap_or(0);
    if part(8).is_empty() && part(9).is_empty() {
        return Err(PointError::MissingZone);
    }
    let year = part(1).parse().map_err(|_| PointError::Syntax)?;
    let local = Month::try_from(two_digits(2))
        .and_then(|month| Date::from_calendar_date(year, month, two_digits(3)))
        .and_then(|date| date.with_hms(two_digits(4), two_digits(5), two_digits(6)))
        .map_err(|_| PointError::OutOfRange)?;
    if two_digits(10) > 23 || two_digits(11) > 59 {
        return Err(PointError::OutOfRange);
    }
    let sign = if part(9) == "-" { -1 } else { 1 };
    let offset_s = sign * (i64::from(two_digits(10)) * 60 + i64::from(two_digits(11))) * 60;
    let fraction_ms: i64 = format!("{:0<3}", part(7)).parse().unwrap_or(0);
    let seconds = local.assume_utc().unix_timestamp() - offset_s;
    Ok(UtcTime(seconds * 1000 + fraction_ms))
}

impl UtcTime {
    pub(in crate::command) fn now() -> Self {
        let elapsed = SystemTime::now().duration_since(UNIX_EPOCH);
        Self(i64::try_from(elapsed.unwrap_or_default().as_millis()).unwrap_or(i64::MAX))
    }
}

impl fmt::Display for UtcTime {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Ok(at) = OffsetDateTime::from_unix_timestamp(self.0.div_euclid(1000)) else {
            return write!(f, "{} ms after 1970", self.0);
        };
        let ((year, month, day), (hour, minute, second)) = (at.to_calendar_date(), at.to_hms());
        let (month, ms) = (month as u8, self.0.rem_euclid(1000));
        write!(
            f,
            "{year:04}-{month:02}-{day:02}T{hour:02}:{minute:02}:{second:02}.{ms:03}Z"
        )
    }
}

impl fmt::Display for Stamp {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} ({})", self.zxid, self.time)
    }
}

impl fmt::Display for Point {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Zxid(zxid) => zxid.fmt(f),
            Self::Time(time) => time.fmt(f),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn zones_are_converted_to_utc() {
        for (text, utc) in [
            ("2026-03-01T14:05:00Z", "2026-03-01T14:05:00.000Z"),
            ("2026-03-01 15:05+01:00", "2026-03-01T14:05:00.000Z"),
            ("2026-02-28 23:00:01,5 -0530", "2026-03-01T04:30:01.500Z"),
            ("2026-03-01 14:05:00.123987 UTC", "2026-03-01T14:05:00.123Z"),
            ("0x1a", "0x1a"),
        ] {
            assert_eq!(Point::parse(text).unwrap().to_string(), utc, "{text}");
        }
        assert_eq!(parse_age_ms("15m"), Ok(900_000));
    }

    #[test]
    fn unclear_points_are_rejected() {
        for (text, error) in [
            ("2026-03-01 14:05:00", PointError::MissingZone),
            ("2026-02-30T14:05Z", PointError::OutOfRange),
            ("2026-03-01T14:05+25:00", PointError::OutOfRange),
            ("2026-03-01 14:05 CET", PointError::Syntax),
            ("100000010", PointError::Syntax),
            ("-5m ago", PointError::Syntax),
            ("", PointError::Syntax),
        ] {
            assert_eq!(Point::parse(text), Err(error), "{text}");
        }
    }
}
