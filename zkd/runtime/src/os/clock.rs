//! Reads the system's monotonic and wall clocks.

use std::time::{SystemTime, UNIX_EPOCH};

use nix::time::{ClockId, clock_gettime};
use zkd_proto::time::{Instant, Now};

/// Returns `CLOCK_MONOTONIC` in microseconds. All processes on a host share this clock.
#[must_use]
pub(crate) fn monotonic_us() -> u64 {
    let now = clock_gettime(ClockId::CLOCK_MONOTONIC).expect("Linux always has CLOCK_MONOTONIC");
    now.tv_sec().cast_unsigned() * 1_000_000 + now.tv_nsec().cast_unsigned() / 1000
}

/// Returns the monotonic time in milliseconds, as the state machines use it.
#[must_use]
pub(crate) fn monotonic_instant() -> Instant {
    Instant(monotonic_us() / 1000)
}

/// Returns the current monotonic and wall-clock time.
#[must_use]
pub(crate) fn now() -> Now {
    Now {
        instant: monotonic_instant(),
        wall_ms: wall_ms(),
    }
}

/// Returns the milliseconds since the Unix epoch.
#[must_use]
pub(crate) fn wall_ms() -> i64 {
    let since = SystemTime::now()
        .duration_since(UNIX_EPOCH)
        .unwrap_or_default();
    i64::try_from(since.as_millis()).unwrap_or(i64::MAX)
}

/// Converts a state machine's deadline to a tokio deadline.
#[must_use]
pub(crate) fn tokio_deadline(at: Instant) -> tokio::time::Instant {
    let left = at.0.saturating_sub(monotonic_us() / 1000);
    tokio::time::Instant::now() + std::time::Duration::from_millis(left)
}
