//! Skews the wall clock of one server: makes it jump, run fast or slow, or freeze.
//!
//! Programs read the time through the vDSO without a system call, so the call cannot be
//! intercepted, and `LD_PRELOAD` misses static binaries. But the vDSO is copy-on-write. While the
//! server is stopped for about 1 ms, its `clock_gettime`, `gettimeofday` and `time` are patched to
//! jump to a stub in the unused end of the mapping. The stub makes the real system call and skews
//! the result (see `stub`). This works for any server, including static binaries and the JVM, needs
//! only the privileges of the parent process, and lasts until the process exits.
//!
//! The monotonic clock is not skewed. Sessions, ticks and timeouts depend on it, and the kernel
//! would wake sleeping threads by the real one anyway.

mod code;
mod image;
mod process;
mod waits;

use std::fmt;
use std::time::{SystemTime, UNIX_EPOCH};

use self::image::Image;
pub use self::waits::Waits;
use crate::clock::duration;
use crate::failure::Failure;

/// The value 1.0 in the fixed-point format of [`Skew::rate`].
const ONE: i64 = 1 << 32;
/// Maximum clock rate, as a multiple of real time.
pub const RATE_MAX: f64 = 1000.0;
/// Latest time that a clock can be set to (the year 2200), in nanoseconds since 1970.
const LATEST_NS: i64 = 7_258_118_400_000_000_000;

/// Skewed wall clock, as a linear function of real time.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Skew {
    /// Real time at which the skew starts, in nanoseconds since 1970.
    since_ns: i64,
    /// Value of the skewed clock at `since_ns`.
    shows_ns: i64,
    /// Speed relative to real time, in units of 2^-32.
    rate: i64,
}

impl Skew {
    /// Creates a clock that jumps by `jump_us` now and then runs at `rate` times real time. A rate
    /// of 0 freezes it.
    ///
    /// # Errors
    /// Fails if the clock would be set before 1970 or after 2200, or if `rate` is negative or above
    /// [`RATE_MAX`].
    pub fn from_now(jump_us: i64, rate: f64) -> Result<Self, Failure> {
        let now = SystemTime::now()
            .duration_since(UNIX_EPOCH)
            .unwrap_or_default();
        Self::from(
            i64::try_from(now.as_nanos()).unwrap_or(LATEST_NS),
            jump_us,
            rate,
        )
    }

    fn from(now_ns: i64, jump_us: i64, rate: f64) -> Result<Self, Failure> {
        let shows_ns = jump_us
            .checked_mul(1000)
            .and_then(|jump| jump.checked_add(now_ns));
        let shows_ns = shows_ns
            .filter(|shown| (0..LATEST_NS).contains(shown))
            .ok_or_else(|| {
                Failure::usage("a clock cannot be set before 1970 or after 2200")
                    .hint("--jump +1h, --jump -30s")
            })?;
        if !(0.0..=RATE_MAX).contains(&rate) {
            return Err(Failure::usage(format!(
                "the clock rate must be between 0 (frozen) and {RATE_MAX}, got {rate}"
            )));
        }
        Ok(Self {
            since_ns: now_ns,
            shows_ns,
            rate: (rate * ONE as f64) as i64,
        })
    }

    /// Converts a real time to the skewed time, both in nanoseconds since 1970. The machine code in
    /// `stub` uses the same formula.
    #[must_use]
    pub fn shown_at(&self, true_ns: i64) -> i64 {
        let passed = i128::from(true_ns - self.since_ns) * i128::from(self.rate);
        self.shows_ns + (passed >> 32) as i64
    }
}

impl fmt::Display for Skew {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let jump = (self.shows_ns - self.since_ns) / 1000;
        let jumped = jump != 0;
        if jumped {
            f.write_str(&signed(jump))?;
        }
        let space = if jumped { ", " } else { "" };
        match self.rate {
            0 => write!(f, "{space}frozen"),
            ONE if jumped => Ok(()),
            rate => write!(
                f,
                "{space}{} times as fast",
                (rate as f64 / ONE as f64 * 1e6).round() / 1e6
            ),
        }
    }
}

/// Parses a clock jump such as `1h`, `+1h` or `-30s` into microseconds.
///
/// # Errors
/// Fails if the text is not a duration.
pub fn jump(text: &str) -> Result<i64, String> {
    let wrong = || format!("{text:?} is not a jump such as +1h or -30s");
    let (sign, length) = match text.split_at_checked(1) {
        Some(("+", length)) => (1, length),
        Some(("-", length)) => (-1, length),
        _ => (1, text),
    };
    let us = duration(length).map_err(|why| format!("{}: {why}", wrong()))?;
    i64::try_from(us.as_micros())
        .map(|us| sign * us)
        .map_err(|_| wrong())
}

/// Formats a signed duration in the largest unit that divides it, such as `+1h` or `-90s`.
fn signed(us: i64) -> String {
    const UNITS: [(i64, &str); 4] = [
        (3_600_000_000, "h"),
        (60_000_000, "m"),
        (1_000_000, "s"),
        (1000, "ms"),
    ];
    let fits = UNITS.iter().find(|(length, _)| us % length == 0);
    let (length, unit) = fits.copied().unwrap_or((1, "us"));
    format!("{:+}{unit}", us / length)
}

/// Checks that this host supports clock faults.
///
/// # Errors
/// Fails with the reason if it does not.
pub fn check() -> Result<(), Failure> {
    Image::own().map(drop)
}

/// Skews the wall clock of a running process, or restores it if `skew` is `None`. The process is
/// stopped for about 1 ms; if it was already stopped, it stays stopped.
///
/// # Errors
/// Fails if the host does not support clock faults, the process has exited, or permission is
/// denied.
pub fn set(pid: u32, skew: Option<Skew>) -> Result<(), Failure> {
    let image = Image::own()?;
    process::patch(pid, &image, skew)
}

#[cfg(test)]
mod tests {
    use super::*;

    const NOW: i64 = 1_700_000_000_000_000_000;

    #[test]
    fn a_clock_is_a_line() {
        let hour = Skew::from(NOW, 3_600_000_000, 1.0).unwrap();
        assert_eq!(hour.shown_at(NOW + 5), NOW + 3_600_000_000_000 + 5);
        let still = Skew::from(NOW, 0, 0.0).unwrap();
        assert_eq!(still.shown_at(NOW + 1_000_000), NOW);
        let fast = Skew::from(NOW, -1_000_000, 1.5).unwrap();
        assert_eq!(
            fast.shown_at(NOW + 2_000_000_000),
            NOW - 1_000_000_000 + 3_000_000_000
        );
    }

    #[test]
    fn a_clock_says_what_is_wrong_with_it() {
        let said = |jump, rate| Skew::from(NOW, jump, rate).unwrap().to_string();
        assert_eq!(said(3_600_000_000, 1.0), "+1h");
        assert_eq!(said(-90_000_000, 1.0), "-90s");
        assert_eq!(said(0, 1.05), "1.05 times as fast");
        assert_eq!(said(1500, 0.0), "+1500us, frozen");
    }

    #[test]
    fn a_jump_has_a_unit_and_goes_ahead_without_a_sign() {
        assert_eq!(jump("1h"), jump("+1h"));
        assert_eq!(jump("+1h"), Ok(3_600_000_000));
        assert_eq!(jump("-1.5s"), Ok(-1_500_000));
        for wrong in ["", "1", "+", "+1", "--1s", "+1 fortnight", "é1h"] {
            assert!(
                jump(wrong).unwrap_err().contains("+1h or -30s"),
                "{wrong:?}"
            );
        }
    }

    #[test]
    fn times_that_no_server_was_made_for_are_refused() {
        for (jump, rate) in [
            (-NOW / 1000 - 1, 1.0),
            (i64::MAX, 1.0),
            (LATEST_NS / 1000, 1.0),
            (0, -1.0),
            (0, f64::NAN),
            (0, 1001.0),
        ] {
            let refused = Skew::from(NOW, jump, rate);
            assert!(refused.is_err(), "{jump} {rate} {refused:?}");
        }
    }
}
