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

mod patch;
mod process_code;
mod stub;
mod timed_waits;
mod vdso;

use std::fmt;
use std::time::{SystemTime, UNIX_EPOCH};

use zklab_base::clock::duration;
use zklab_base::error::LabError;

pub use self::timed_waits::TimedWaitHandler;
use self::vdso::Vdso;

/// The value 1.0 in the fixed-point format of [`Skew::rate`].
const FIXED_POINT_RATE_ONE: i64 = 1 << 32;
/// Maximum clock rate, as a multiple of real time.
pub(crate) const RATE_MAX: f64 = 1000.0;
/// Latest time that a clock can be set to (the year 2200), in nanoseconds since 1970.
const SETTABLE_TIME_MAX_NS: i64 = 7_258_118_400_000_000_000;

/// Skewed wall clock, as a linear function of real time.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Skew {
    /// Real time at which the skew starts, in nanoseconds since 1970.
    real_start_ns: i64,
    /// Value of the skewed clock at `real_start_ns`.
    skewed_start_ns: i64,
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
    pub(crate) fn from_now(jump_us: i64, rate: f64) -> Result<Self, LabError> {
        let now = SystemTime::now()
            .duration_since(UNIX_EPOCH)
            .unwrap_or_default();
        Self::starting_at(
            i64::try_from(now.as_nanos()).unwrap_or(SETTABLE_TIME_MAX_NS),
            jump_us,
            rate,
        )
    }

    fn starting_at(now_ns: i64, jump_us: i64, rate: f64) -> Result<Self, LabError> {
        let skewed_ns = jump_us
            .checked_mul(1000)
            .and_then(|jump| jump.checked_add(now_ns));
        let skewed_ns = skewed_ns
            .filter(|shown| (0..SETTABLE_TIME_MAX_NS).contains(shown))
            .ok_or_else(|| {
                LabError::usage("a clock cannot be set before 1970 or after 2200")
                    .hint("--jump +1h, --jump -30s")
            })?;
        if !(0.0..=RATE_MAX).contains(&rate) {
            return Err(LabError::usage(format!(
                "the clock rate must be between 0 (frozen) and {RATE_MAX}, got {rate}"
            )));
        }
        Ok(Self {
            real_start_ns: now_ns,
            skewed_start_ns: skewed_ns,
            rate: (rate * FIXED_POINT_RATE_ONE as f64) as i64,
        })
    }

    /// Converts a real time to the skewed time, both in nanoseconds since 1970. The machine code in
    /// `stub` uses the same formula.
    #[must_use]
    pub(crate) fn to_skewed_ns(self, real_ns: i64) -> i64 {
        let elapsed = i128::from(real_ns - self.real_start_ns) * i128::from(self.rate);
        self.skewed_start_ns + (elapsed >> 32) as i64
    }
}

impl fmt::Display for Skew {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let jump = (self.skewed_start_ns - self.real_start_ns) / 1000;
        let jumped = jump != 0;
        if jumped {
            f.write_str(&format_signed(jump))?;
        }
        let space = if jumped { ", " } else { "" };
        match self.rate {
            0 => write!(f, "{space}frozen"),
            FIXED_POINT_RATE_ONE if jumped => Ok(()),
            rate => write!(
                f,
                "{space}{} times as fast",
                (rate as f64 / FIXED_POINT_RATE_ONE as f64 * 1e6).round() / 1e6
            ),
        }
    }
}

/// Parses a clock jump such as `1h`, `+1h` or `-30s` into microseconds.
///
/// # Errors
/// Fails if the text is not a duration.
pub(crate) fn parse_jump(text: &str) -> Result<i64, String> {
    let invalid = || format!("{text:?} is not a jump such as +1h or -30s");
    let (sign, length) = match text.split_at_checked(1) {
        Some(("+", length)) => (1, length),
        Some(("-", length)) => (-1, length),
        _ => (1, text),
    };
    let us = duration(length).map_err(|why| format!("{}: {why}", invalid()))?;
    i64::try_from(us.as_micros())
        .map(|us| sign * us)
        .map_err(|_| invalid())
}

/// Formats a signed duration in the largest unit that divides it, such as `+1h` or `-90s`.
pub(crate) fn format_signed(us: i64) -> String {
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
pub fn check_host_support() -> Result<(), LabError> {
    Vdso::read_own().map(drop)
}

/// Skews the wall clock of a running process, or restores it if `skew` is `None`. The process is
/// stopped for about 1 ms; if it was already stopped, it stays stopped.
///
/// # Errors
/// Fails if the host does not support clock faults, the process has exited, or permission is
/// denied.
pub(crate) fn set_process_skew(pid: u32, skew: Option<Skew>) -> Result<(), LabError> {
    let image = Vdso::read_own()?;
    patch::patch(pid, &image, skew)
}

#[cfg(test)]
mod tests {
    use super::*;

    const NOW: i64 = 1_700_000_000_000_000_000;

    #[test]
    fn skew_is_linear_in_real_time() {
        let hour = Skew::starting_at(NOW, 3_600_000_000, 1.0).unwrap();
        assert_eq!(hour.to_skewed_ns(NOW + 5), NOW + 3_600_000_000_000 + 5);
        let frozen = Skew::starting_at(NOW, 0, 0.0).unwrap();
        assert_eq!(frozen.to_skewed_ns(NOW + 1_000_000), NOW);
        let fast = Skew::starting_at(NOW, -1_000_000, 1.5).unwrap();
        assert_eq!(
            fast.to_skewed_ns(NOW + 2_000_000_000),
            NOW - 1_000_000_000 + 3_000_000_000
        );
    }

    #[test]
    fn display_shows_jump_and_rate() {
        let display = |jump, rate| Skew::starting_at(NOW, jump, rate).unwrap().to_string();
        assert_eq!(display(3_600_000_000, 1.0), "+1h");
        assert_eq!(display(-90_000_000, 1.0), "-90s");
        assert_eq!(display(0, 1.05), "1.05 times as fast");
        assert_eq!(display(1500, 0.0), "+1500us, frozen");
    }

    #[test]
    fn jump_requires_unit_and_defaults_to_forward() {
        assert_eq!(parse_jump("1h"), parse_jump("+1h"));
        assert_eq!(parse_jump("+1h"), Ok(3_600_000_000));
        assert_eq!(parse_jump("-1.5s"), Ok(-1_500_000));
        for invalid in ["", "1", "+", "+1", "--1s", "+1 fortnight", "é1h"] {
            assert!(
                parse_jump(invalid).unwrap_err().contains("+1h or -30s"),
                "{invalid:?}"
            );
        }
    }

    #[test]
    fn rejects_out_of_range_jumps_and_rates() {
        for (jump, rate) in [
            (-NOW / 1000 - 1, 1.0),
            (i64::MAX, 1.0),
            (SETTABLE_TIME_MAX_NS / 1000, 1.0),
            (0, -1.0),
            (0, f64::NAN),
            (0, 1001.0),
        ] {
            let result = Skew::starting_at(NOW, jump, rate);
            assert!(result.is_err(), "{jump} {rate} {result:?}");
        }
    }
}
