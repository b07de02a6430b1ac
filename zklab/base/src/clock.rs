//! The lab's clock: the system's monotonic clock, in microseconds.
//!
//! zkd timestamps its event feed with the same clock. Server events, client observations and
//! signals therefore share one timeline without any adjustment.

use std::time::{Duration, UNIX_EPOCH};

use nix::time::{ClockId, clock_gettime};

/// Returns the microseconds since an arbitrary origin that all processes on this host share.
#[must_use]
pub fn now_us() -> u64 {
    let time = clock_gettime(ClockId::CLOCK_MONOTONIC).expect("Linux has a monotonic clock");
    let seconds = u64::try_from(time.tv_sec()).expect("the monotonic clock is never negative");
    let micros = u64::try_from(time.tv_nsec() / 1000).expect("nanoseconds are never negative");
    seconds * 1_000_000 + micros
}

/// Converts a past time on this clock to milliseconds since the Unix epoch.
#[must_use]
pub fn to_unix_ms(at_us: u64) -> u64 {
    let unix_us = UNIX_EPOCH.elapsed().unwrap_or_default().as_micros() as u64;
    unix_us.saturating_sub(now_us().saturating_sub(at_us)) / 1000
}

/// Converts microseconds to milliseconds, rounded to one decimal for reports.
#[must_use]
#[expect(
    clippy::cast_precision_loss,
    reason = "a duration in a lab is far below 2^52 µs"
)]
pub fn ms(us: u64) -> f64 {
    (us as f64 / 100.0).round() / 10.0
}

/// Parses a duration such as `250ms`, `1.5s` or `2m`. A number without a unit is rejected as
/// ambiguous.
///
/// # Errors
/// Fails if the number or the unit is invalid or missing.
pub fn duration(text: &str) -> Result<Duration, String> {
    zkd_proto::time::parse_duration(text)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn durations_need_a_unit() {
        assert_eq!(duration("250ms"), Ok(Duration::from_millis(250)));
        assert_eq!(duration("1.5s"), Ok(Duration::from_millis(1500)));
        for wrong in ["5", "ms", "-1s", "1 parsec", "", "1.2.3s"] {
            assert!(duration(wrong).is_err(), "{wrong:?}");
        }
    }
}
