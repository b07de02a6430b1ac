//! Time and timers for the sans-I/O state machines, and the parsers of durations and times.
//!
//! Invariant: no code below `runtime` reads a clock. The driver passes [`Now`] into every step and
//! polls for the next deadline. A state machine keeps its deadlines in a [`TimerTable`].

use core::time::Duration;
use std::fmt;
use std::ops::{Add, Sub};

use ::time::{Date, Month};
use regex::Regex;

/// Parses a duration as users of both programs type it, such as `250ms`, `1.5s` or `1 hour`.
///
/// # Errors
/// Fails if the number or the unit is invalid or missing.
pub fn parse_duration(text: &str) -> Result<Duration, String> {
    let unit_at = text.find(char::is_alphabetic);
    let unit_at = unit_at.ok_or_else(|| format!("{text:?} needs a unit: 250ms, 2s, 1m"))?;
    let (number, unit) = text.split_at(unit_at);
    let number = number
        .trim()
        .parse::<f64>()
        .ok()
        .filter(|number| *number >= 0.0);
    let number =
        number.ok_or_else(|| format!("{text:?} is not a duration such as 250ms, 2s, 1m"))?;
    let seconds = match unit.trim() {
        "us" | "µs" => number / 1e6,
        "ms" => number / 1e3,
        "s" | "sec" | "second" | "seconds" => number,
        "m" | "min" | "minute" | "minutes" => number * 60.0,
        "h" | "hour" | "hours" => number * 3600.0,
        "d" | "day" | "days" => number * 86_400.0,
        other => return Err(format!("unknown unit {other:?}; use ms, s, m, h or d")),
    };
    Duration::try_from_secs_f64(seconds).map_err(|_| format!("{text:?} is too long"))
}

/// Parses a time to wait. Unlike a delay or a tick, it may be a plain number, which means seconds.
///
/// # Errors
/// Fails as [`parse_duration`] does.
pub fn parse_wait(text: &str) -> Result<Duration, String> {
    parse_duration(text).or_else(|error| match text.contains(char::is_alphabetic) {
        true => Err(error),
        false => parse_duration(&format!("{text}s")).map_err(|_| error),
    })
}

/// Error for text that is not a point in time.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
pub enum WallTimeError {
    /// The text is neither a timestamp nor an age.
    #[error(
        "expected a time with its zone (2026-03-01T14:05:00Z, '2026-03-01 15:05+01:00') or an age \
         ('15m ago', '1 hour ago')"
    )]
    Syntax,
    /// The timestamp names no zone.
    #[error("the time has no zone; append Z for UTC, or an offset such as +01:00")]
    MissingZone,
    /// The date or the time does not exist.
    #[error("no such date or time")]
    OutOfRange,
}

/// Parses a point in time as users of both programs type it: a timestamp, or an age such as
/// `1 hour ago`. The result and `now_ms` count from the Unix epoch.
///
/// # Errors
/// Fails for other text. A timestamp needs its zone, because servers and operators are often in
/// different zones. An age needs `ago`, because `10000001d` may be meant as a zxid.
pub fn parse_wall_time_ms(text: &str, now_ms: i64) -> Result<i64, WallTimeError> {
    let Some(age) = text.trim().strip_suffix("ago") else {
        return parse_timestamp_ms(text.trim());
    };
    let age = parse_duration(age).map_err(|_| WallTimeError::Syntax)?;
    let age_ms = i64::try_from(age.as_millis()).map_err(|_| WallTimeError::OutOfRange)?;
    Ok(now_ms.saturating_sub(age_ms))
}

fn parse_timestamp_ms(text: &str) -> Result<i64, WallTimeError> {
    let pattern = Regex::new(concat!(
        // Groups 1 to 5: year, month, day, hour and minute.
        r"^([0-9]{4})-([0-9]{2})-([0-9]{2})[Tt ]([0-9]{2}):([0-9]{2})",
        // Groups 6 and 7: second, and the first 3 digits of its fraction.
        r"(?::([0-9]{2})(?:[.,]([0-9]{1,3})[0-9]*)?)?",
        // Group 8: UTC. Groups 9 to 11: sign, hours and minutes of an offset.
        r" ?(?:([Zz]|UTC)|([+-])([0-9]{2})(?::?([0-9]{2}))?)?$"
    ))
    .expect("the pattern is valid");
    let parts = pattern.captures(text).ok_or(WallTimeError::Syntax)?;
    let part = |index: usize| parts.get(index).map_or("", |found| found.as_str());
    let two_digits = |index: usize| part(index).parse::<u8>().unwrap_or(0);

    if part(8).is_empty() && part(9).is_empty() {
        return Err(WallTimeError::MissingZone);
    }

    let year = part(1).parse().map_err(|_| WallTimeError::Syntax)?;
    let local = Month::try_from(two_digits(2))
        .and_then(|month| Date::from_calendar_date(year, month, two_digits(3)))
        .and_then(|date| date.with_hms(two_digits(4), two_digits(5), two_digits(6)))
        .map_err(|_| WallTimeError::OutOfRange)?;

    let offset_hours = two_digits(10);
    let offset_minutes = two_digits(11);
    if offset_hours > 23 || offset_minutes > 59 {
        return Err(WallTimeError::OutOfRange);
    }
    let sign = if part(9) == "-" { -1 } else { 1 };
    let offset_s = sign * (i64::from(offset_hours) * 60 + i64::from(offset_minutes)) * 60;

    // Pad on the right, because ".5" means 500 ms.
    let fraction_ms: i64 = format!("{:0<3}", part(7)).parse().unwrap_or(0);
    let seconds = local.assume_utc().unix_timestamp() - offset_s;
    Ok(seconds * 1000 + fraction_ms)
}

/// A point in monotonic time, in milliseconds since the driver started.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Default)]
pub struct Instant(pub u64);

impl Instant {
    /// Returns the milliseconds from `earlier` to `self`, or 0 if `earlier` is later.
    #[must_use]
    pub fn ms_since(self, earlier: Self) -> u64 {
        self.0.saturating_sub(earlier.0)
    }
}

impl Add<u64> for Instant {
    type Output = Self;

    /// Returns the instant `ms` milliseconds later.
    fn add(self, ms: u64) -> Self {
        Self(self.0.saturating_add(ms))
    }
}

impl Sub for Instant {
    type Output = u64;

    fn sub(self, earlier: Self) -> u64 {
        self.ms_since(earlier)
    }
}

impl fmt::Display for Instant {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} ms", self.0)
    }
}

/// The monotonic and wall-clock time of one state machine step.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Default)]
pub struct Now {
    /// Monotonic time, on which all deadlines are based.
    pub instant: Instant,
    /// Wall-clock time in ms since 1970. It is used only for transaction headers and `Stat` fields,
    /// never for deadlines.
    pub wall_ms: i64,
}

/// Table of deadlines, keyed by the owner's timer enum `T`. It holds only a few entries, so a
/// linear scan is faster than a heap.
#[derive(Clone, Debug)]
pub struct TimerTable<T> {
    deadlines: Vec<(T, Instant)>,
}

impl<T> Default for TimerTable<T> {
    fn default() -> Self {
        Self {
            deadlines: Vec::new(),
        }
    }
}

impl<T: Copy + PartialEq> TimerTable<T> {
    /// Sets `timer` to fire at `deadline`, replacing an earlier setting.
    pub fn set(&mut self, timer: T, deadline: Instant) {
        match self.deadlines.iter_mut().find(|(t, _)| *t == timer) {
            Some(slot) => slot.1 = deadline,
            None => self.deadlines.push((timer, deadline)),
        }
    }

    /// Stops `timer`; nothing happens if it was not set.
    pub fn stop(&mut self, timer: T) {
        self.deadlines.retain(|(t, _)| *t != timer);
    }

    /// Stops every timer.
    pub fn clear(&mut self) {
        self.deadlines.clear();
    }

    /// Returns the deadline of `timer`, if it is set.
    #[must_use]
    pub fn deadline(&self, timer: T) -> Option<Instant> {
        self.deadlines
            .iter()
            .find(|(t, _)| *t == timer)
            .map(|(_, at)| *at)
    }

    /// Returns the earliest deadline.
    #[must_use]
    pub fn next(&self) -> Option<Instant> {
        self.deadlines.iter().map(|(_, at)| *at).min()
    }

    /// Removes and returns the earliest timer that is due at `now`. Call it until it returns
    /// `None`.
    pub fn pop_expired(&mut self, now: Instant) -> Option<T> {
        let (index, _) = self
            .deadlines
            .iter()
            .enumerate()
            .filter(|(_, (_, at))| *at <= now)
            .min_by_key(|(_, (_, at))| *at)?;
        Some(self.deadlines.remove(index).0)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn timers_fire_in_order_and_once() {
        let mut table = TimerTable::default();
        table.set('b', Instant(20));
        table.set('a', Instant(10));
        table.set('b', Instant(15));
        assert_eq!(table.next(), Some(Instant(10)));
        assert_eq!(table.pop_expired(Instant(9)), None);
        assert_eq!(table.pop_expired(Instant(15)), Some('a'));
        assert_eq!(table.pop_expired(Instant(15)), Some('b'));
        assert_eq!(table.pop_expired(Instant(99)), None);
        assert_eq!(table.next(), None);
    }

    #[test]
    fn ages_count_back_from_now() {
        for (text, age_ms) in [
            ("15m ago", 900_000),
            ("1 hour ago", 3_600_000),
            ("1.5h ago", 5_400_000),
        ] {
            assert_eq!(parse_wall_time_ms(text, 7), Ok(7 - age_ms), "{text}");
        }
    }

    #[test]
    fn unclear_points_are_rejected() {
        for (text, error) in [
            ("2026-03-01 14:05:00", WallTimeError::MissingZone),
            ("2026-02-30T14:05Z", WallTimeError::OutOfRange),
            ("2026-03-01T14:05+25:00", WallTimeError::OutOfRange),
            ("2026-03-01 14:05 CET", WallTimeError::Syntax),
            ("100000010", WallTimeError::Syntax),
            ("10000001d", WallTimeError::Syntax),
            ("-5m ago", WallTimeError::Syntax),
            ("", WallTimeError::Syntax),
        ] {
            assert_eq!(parse_wall_time_ms(text, 0), Err(error), "{text}");
        }
    }
}
