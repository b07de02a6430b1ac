//! Stays awake behind a sync while writes follow each other closely.
//!
//! The ACK, the COMMIT and the next write are then microseconds away, and a processor that has gone to sleep takes longer to
//! wake than they take to come. Whoever else wants the processor gets it.

use std::time::{Duration, Instant};

/// How long the sockets are looked at.
const AWAKE: Duration = Duration::from_micros(300);
/// Giving way for longer shows a busy machine. There a sleeper is woken sooner than a thread that has given way gets its turn.
const BUSY: Duration = Duration::from_millis(1);
/// After that it sleeps as usual for so many times as long, so that at most this part of the time is lost.
const SHY: u32 = 20;

#[derive(Debug, Default)]
pub(super) struct Linger {
    /// When the last sync ended.
    synced: Option<Instant>,
    awake_until: Option<Instant>,
    shy_until: Option<Instant>,
}

impl Linger {
    pub(super) fn see_sync(&mut self, begin: Instant, end: Instant) {
        // Twice, for the time since the last one may have been spent asleep.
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

    /// Keeps the runtime that polls it from sleeping for as long as that pays; it never ends.
    pub(super) async fn stay<T>(&mut self) -> T {
        while let Some(until) = self.awake_until {
            // The first looks at the sockets; in the second the tasks run that they have woken.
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
