//! Raises the default `globalOutstandingLimit` for clients that pipeline their writes.
//!
//! Larger batches make such writes cheaper, but every other write waits behind them. The window
//! therefore grows only while all writers of this server pipeline, and only to the number of
//! requests that the server completes in [`QUEUE_TIME_MS`]. The second rule bounds the delay for
//! new clients and those of other servers, and keeps the limit if a disk or a link is slow.

use std::sync::atomic::AtomicU64;
use std::sync::atomic::Ordering::Relaxed;

use zkd_proto::time::Instant;

/// Maximum factor by which the limit grows.
const GROWTH_MAX: usize = 16;
/// Time in ms for which a write of a client that does not pipeline keeps the limit from growing.
const NARROW_MS: u64 = 5_000;
/// Time in ms in which the requests of a grown window must complete.
const QUEUE_TIME_MS: u64 = 200;
/// Maximum cost in bytes of a grown window. It bounds the backlog when a link suddenly slows down.
const CAPACITY_MAX_BYTES: u64 = 4 << 20;
/// Cost of a write beyond its own length, in bytes.
const WRITE_OVERHEAD_BYTES: u64 = 256;

/// Number of outstanding requests above which each connection gets only its share.
pub(crate) struct AdmissionWindow {
    /// Time from which the window may grow, or `u64::MAX` for never.
    grows_from: AtomicU64,
    /// Start of the current measurement, and the cost of the writes that have completed since.
    measured_since: AtomicU64,
    completed: AtomicU64,
    /// Result of the last measurement, as a cost per [`QUEUE_TIME_MS`].
    capacity: AtomicU64,
}

impl Default for AdmissionWindow {
    fn default() -> Self {
        Self {
            grows_from: AtomicU64::new(u64::MAX),
            measured_since: AtomicU64::default(),
            completed: AtomicU64::default(),
            capacity: AtomicU64::default(),
        }
    }
}

impl AdmissionWindow {
    /// Lets [`Self::size`] exceed the limit.
    pub(crate) fn allow_growth(&self) {
        self.grows_from.store(0, Relaxed);
    }

    /// Records a write of a client that does not pipeline.
    pub(crate) fn narrow(&self, now: Instant) {
        let until = now.0 + NARROW_MS;
        if self.grows_from.load(Relaxed) < until {
            self.grows_from.store(until, Relaxed);
        }
    }

    /// Records that a commit has completed `count` writes of `bytes` in total. Only one thread may
    /// call it.
    pub(crate) fn record_completed(&self, count: u64, bytes: u64, now: Instant) {
        let mut completed = self.completed.load(Relaxed) + count * WRITE_OVERHEAD_BYTES + bytes;
        let elapsed_ms = now.ms_since(Instant(self.measured_since.load(Relaxed)));
        if elapsed_ms >= QUEUE_TIME_MS {
            let capacity = std::mem::take(&mut completed) * QUEUE_TIME_MS / elapsed_ms;
            self.capacity
                .store(capacity.min(CAPACITY_MAX_BYTES), Relaxed);
            self.measured_since.store(now.0, Relaxed);
        }
        self.completed.store(completed, Relaxed);
    }

    /// Returns the number of writes of `bytes` each that the server completes in [`QUEUE_TIME_MS`],
    /// or 0 without a recent measurement.
    pub(super) fn capacity(&self, bytes: usize, now: Instant) -> usize {
        if now.0 > self.measured_since.load(Relaxed) + 2 * QUEUE_TIME_MS {
            return 0;
        }
        (self.capacity.load(Relaxed) / (bytes as u64 + WRITE_OVERHEAD_BYTES)) as usize
    }

    /// Returns the window for the configured `limit` and requests of `bytes` each.
    pub(super) fn size(&self, limit: usize, bytes: usize, now: Instant) -> usize {
        if now.0 < self.grows_from.load(Relaxed) {
            return limit;
        }
        self.capacity(bytes, now).clamp(limit, limit * GROWTH_MAX)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Completes `per_ms` requests in each of `times`, and returns the window for a limit of 100.
    fn size_after(window: &AdmissionWindow, times: std::ops::Range<u64>, per_ms: u64) -> usize {
        (times.clone()).for_each(|ms| window.record_completed(per_ms, 0, Instant(ms)));
        window.size(100, 0, Instant(times.end))
    }

    #[test]
    fn grows_only_while_no_other_client_writes() {
        let window = AdmissionWindow::default();
        window.narrow(Instant(0));
        assert_eq!(size_after(&window, 0..6_000, 50), 100, "not allowed");
        window.allow_growth();
        assert_eq!(size_after(&window, 6_000..7_000, 50), 1600);
        window.narrow(Instant(7_000));
        assert_eq!(size_after(&window, 7_000..11_999, 50), 100);
        assert_eq!(size_after(&window, 11_999..12_000, 50), 1600);
    }

    #[test]
    fn backlog_is_bounded_at_any_rate() {
        let window = AdmissionWindow::default();
        window.allow_growth();
        size_after(&window, 0..1_000, 10_000);
        assert_eq!(window.size(100, 4096 - 256, Instant(1_000)), 1024);
    }

    #[test]
    fn follows_the_rate_at_which_requests_complete() {
        let window = AdmissionWindow::default();
        window.allow_growth();
        assert_eq!(window.size(100, 0, Instant(0)), 100, "not measured yet");
        assert_eq!(size_after(&window, 0..1_000, 5), 1000);
        assert_eq!(window.size(100, 1024, Instant(1_000)), 200, "larger writes");
        assert_eq!(size_after(&window, 1_000..2_000, 1), 200);
        assert_eq!(
            window.size(100, 0, Instant(2_400)),
            100,
            "commits have stalled"
        );
        window.record_completed(1000, 0, Instant(5_000));
        assert_eq!(window.size(100, 0, Instant(5_000)), 100, "one slow batch");
    }

    #[test]
    fn measurement_stays_valid_if_the_next_one_is_slightly_late() {
        let window = AdmissionWindow::default();
        window.record_completed(500, 0, Instant(QUEUE_TIME_MS));
        assert_eq!(window.capacity(0, Instant(QUEUE_TIME_MS * 5 / 2)), 500);
    }
}
