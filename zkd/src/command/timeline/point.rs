//! Points in a database's history, as users type them and as the commands print them.

use std::fmt;
use std::time::{SystemTime, UNIX_EPOCH};

use time::OffsetDateTime;
use zkd::ids::Zxid;
use zkd_proto::time::{WallTimeError, parse_wall_time_ms};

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

impl Point {
    /// Parses a zxid, a time or an age.
    pub(in crate::command) fn parse(text: &str) -> Result<Self, String> {
        if let Ok(zxid) = format::parse_zxid(text) {
            return Ok(Self::Zxid(zxid));
        }
        match parse_wall_time_ms(text, UtcTime::now().0) {
            Ok(ms) => Ok(Self::Time(UtcTime(ms))),
            Err(error @ WallTimeError::Syntax) => Err(format!("{error}, or a zxid (0x100000010)")),
            Err(error) => Err(error.to_string()),
        }
    }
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
    }
}
