//! Busy-polls briefly after an fsync while writes follow each other closely.
//!
//! The ACK, the COMMIT and the next write then arrive within microseconds, which is less than an
//! idle CPU takes to wake up. The loop yields the CPU to any other runnable thread.

use std::time::{Duration, Instant};

/// How long the sockets are polled after an fsync.
const AWAKE: Duration = Duration::from_micros(300);
/// A yield that takes longer than this indicates a busy host. There, a sleeping thread is woken
/// sooner than a yielding one is rescheduled.
const BUSY: Duration = Duration::from_millis(1);
/// After a slow yield, polling is suspended for this multiple of its duration, which limits the
/// time lost to 1/20.
const SHY: u32 = 20;

#[derive(Debug, Default)]
pub(super) struct Linger {
    /// When the last fsync finished.
    synced: Option<Instant>,
    awake_until: Option<Instant>,
    shy_until: Option<Instant>,
}

impl Linger {
    pub(super) fn see_sync(&mut self, begin: Instant, end: Instant) {
        // Allow twice the poll duration, because the thread may have slept since the last fsync.
        let is_close = self
            .synced
            .replace(end)
            .is_some_and(|last| begin - last < 2 * AWAKE);
        let is_shy = self.shy_until.is_some_and(|until| end < until);
        self.awake_until = (is_close && !is_shy).then_some(end + AWAKE);
    }

    fn see_given_way(&mut self, begin: Instant, end: Instant) {
        if end - begin > BUSY {
            self.shy_until = Some(end + (end - begin) * SHY);
        }
    }

    /// Keeps the runtime from sleeping until the poll window ends. The future never completes.
    pub(super) async fn stay<T>(&mut self) -> T {
        while let Some(until) = self.awake_until {
            // The first yield polls the sockets; the second runs the tasks that this woke.
            tokio::task::yield_now().await;
            tokio::task::yield_now().await;
            let now = Instant::now();
            if now >= until {
                break;
            }
            std::thread::yield_now();
            self.see_given_way(now, Instant::now());
        }
        std::future::pending().await
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_close_writes_on_an_idle_machine_keep_it_awake() {
        let (mut linger, start) = (Linger::default(), Instant::now());
        let at = |us| start + Duration::from_micros(us);
        let stays = |linger: &mut Linger, us| {
            linger.see_sync(at(us), at(us + 100));
            linger.awake_until.is_some()
        };
        assert_eq!(
            [0, 300, 2000, 2300].map(|us| stays(&mut linger, us)),
            [false, true, false, true]
        );
        linger.see_given_way(at(2400), at(6400));
        assert_eq!(
            [6500, 6700, 99_000, 99_200].map(|us| stays(&mut linger, us)),
            [false, false, false, true]
        );
    }
}
