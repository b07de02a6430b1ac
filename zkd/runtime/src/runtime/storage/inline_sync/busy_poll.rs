//! Busy-polls briefly after an fsync while writes follow each other closely.
//!
//! The ACK, the COMMIT and the next write then arrive within microseconds, which is less than an
//! idle CPU takes to wake up. The loop yields the CPU to any other runnable thread.

use std::time::{Duration, Instant};

/// How long the sockets are polled after an fsync.
const POLL_DURATION: Duration = Duration::from_micros(300);
/// A yield that takes longer than this indicates a busy host. There, a sleeping thread is woken
/// sooner than a yielding one is rescheduled.
const SLOW_YIELD: Duration = Duration::from_millis(1);
/// After a slow yield, polling is suspended for this multiple of its duration, which limits the
/// time lost to 1/20.
const BACKOFF_FACTOR: u32 = 20;

#[derive(Debug, Default)]
pub(crate) struct BusyPoll {
    /// When the last fsync finished.
    last_fsync_end: Option<Instant>,
    poll_until: Option<Instant>,
    backoff_until: Option<Instant>,
}

impl BusyPoll {
    pub(crate) fn record_fsync(&mut self, begin: Instant, end: Instant) {
        // Allow twice the poll duration, because the thread may have slept since the last fsync.
        let is_close = self
            .last_fsync_end
            .replace(end)
            .is_some_and(|last| begin - last < 2 * POLL_DURATION);
        let is_backing_off = self.backoff_until.is_some_and(|until| end < until);
        self.poll_until = (is_close && !is_backing_off).then_some(end + POLL_DURATION);
    }

    fn record_yield(&mut self, begin: Instant, end: Instant) {
        if end - begin > SLOW_YIELD {
            self.backoff_until = Some(end + (end - begin) * BACKOFF_FACTOR);
        }
    }

    /// Keeps the runtime from sleeping until the poll window ends. The future never completes.
    pub(crate) async fn poll_briefly<T>(&mut self) -> T {
        while let Some(until) = self.poll_until {
            // The first yield polls the sockets; the second runs the tasks that this woke.
            tokio::task::yield_now().await;
            tokio::task::yield_now().await;
            let now = Instant::now();
            if now >= until {
                break;
            }
            std::thread::yield_now();
            self.record_yield(now, Instant::now());
        }
        std::future::pending().await
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn polls_only_after_closely_spaced_writes_on_an_idle_host() {
        let (mut busy_poll, start) = (BusyPoll::default(), Instant::now());
        let at = |us| start + Duration::from_micros(us);
        let polls = |busy_poll: &mut BusyPoll, us| {
            busy_poll.record_fsync(at(us), at(us + 100));
            busy_poll.poll_until.is_some()
        };
        assert_eq!(
            [0, 300, 2000, 2300].map(|us| polls(&mut busy_poll, us)),
            [false, true, false, true]
        );
        busy_poll.record_yield(at(2400), at(6400));
        assert_eq!(
            [6500, 6700, 99_000, 99_200].map(|us| polls(&mut busy_poll, us)),
            [false, false, false, true]
        );
    }
}
