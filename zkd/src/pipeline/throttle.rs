//! Throttles: a token bucket for session requests, and a queue for connections whose requests
//! exceed `request_throttle_max_requests`.
//!
//! Random drops use a generator that the caller supplies, so that simulations are reproducible.
//! Counterparts: `BlueThrottle`, `RequestThrottler`.

use std::collections::BTreeMap;
use std::sync::Arc;

use parking_lot::Mutex;

use super::Waker;
use crate::config::LoadConfig;
use crate::prng::Prng;
use crate::time::Instant;

/// Probability 1, in parts per million. Probabilities and ratios in this module use that unit.
const ONE: u32 = 1_000_000;

/// Token bucket for session requests, with a random drop probability that rises while the bucket is
/// empty.
#[derive(Debug)]
pub(super) struct ConnectionThrottle {
    tokens_max: i64,
    tokens: i64,
    fill_time_ms: u64,
    fill_count: i64,
    filled: Instant,
    freeze_time_ms: Option<u64>,
    drop_increase: u32,
    drop_decrease: u32,
    /// Maximum token deficit at which the drop probability decreases.
    few: i64,
    frozen: Instant,
    drop: u32,
    /// Token cost of a new session and of a resumed one.
    weights: (i64, i64),
    prng: Prng,
}

impl ConnectionThrottle {
    /// Creates a full bucket. Returns `None` if the throttle is disabled.
    pub(super) fn new(load: &LoadConfig, prng: Prng) -> Option<Self> {
        if load.connection_tokens == 0 {
            return None;
        }
        let (unit, weights) = if load.connection_weights {
            let weights = weights(load);
            (weights.0, weights)
        } else {
            (1, (1, 1))
        };
        let tokens_max = i64::from(load.connection_tokens) * unit;
        Some(Self {
            tokens_max,
            tokens: tokens_max,
            fill_time_ms: load.connection_fill_time_ms.max(1),
            fill_count: i64::from(load.connection_fill_count) * unit,
            filled: Instant::default(),
            freeze_time_ms: load.connection_freeze_time_ms,
            drop_increase: load.connection_drop_increase,
            drop_decrease: load.connection_drop_decrease,
            few: (tokens_max * i64::from(load.connection_decrease_ratio) + i64::from(ONE / 2))
                / i64::from(ONE),
            frozen: Instant::default(),
            drop: 0,
            weights,
            prng,
        })
    }

    /// Takes the tokens for a new session, or for a resumed one if `is_reconnect` is set. Returns
    /// false if the request must be rejected.
    pub(super) fn admits(&mut self, comes_back: bool, now: Instant) -> bool {
        let passed_ms = now.ms_since(self.filled);
        if passed_ms > self.fill_time_ms {
            let periods = i128::from(passed_ms) * i128::from(self.fill_count);
            let more = periods / i128::from(self.fill_time_ms);
            let tokens = i128::from(self.tokens) + more;
            self.tokens = i64::try_from(tokens).map_or(self.tokens_max, |n| n.min(self.tokens_max));
            self.filled = now;
        }
        if let Some(freeze_time_ms) = self.freeze_time_ms
            && self.is_unlucky(freeze_time_ms, now)
        {
            return false;
        }
        let need = if comes_back {
            self.weights.1
        } else {
            self.weights.0
        };
        let admits = self.tokens >= need;
        if admits {
            self.tokens -= need;
        }
        admits
    }

    /// Returns the number of tokens missing from a full bucket.
    pub(super) fn deficit(&self) -> u64 {
        u64::try_from(self.tokens_max - self.tokens).unwrap_or(0)
    }

    /// Returns the probability, in percent, that a request is rejected even if tokens are
    /// available.
    pub(super) fn drop_percent(&self) -> i64 {
        i64::from(self.drop) * 100 / i64::from(ONE)
    }

    fn is_unlucky(&mut self, freeze_time_ms: u64, now: Instant) -> bool {
        if now.ms_since(self.frozen) > freeze_time_ms {
            if self.tokens == 0 {
                self.drop = (self.drop + self.drop_increase).min(ONE);
            } else if self.tokens_max - self.tokens <= self.few {
                self.drop = self.drop.saturating_sub(self.drop_decrease);
            }
            self.frozen = now;
        }
        self.prng.below(u64::from(ONE)) < u64::from(self.drop)
    }
}

/// Returns the token costs of a new session and of a resumed one. A positive weight is raised to at
/// least that of a local session; any other is replaced by Apache ZooKeeper's default.
fn weights(load: &LoadConfig) -> (i64, i64) {
    let local = load.local_session_weight;
    let valid = |weight: i32, own: i32| if weight <= 0 { own } else { weight.max(local) };
    (
        i64::from(valid(load.global_session_weight, 3)),
        i64::from(valid(load.renew_session_weight, 2)),
    )
}

/// Queue entry of a connection whose requests are throttled.
#[derive(Clone, Copy, Debug)]
pub(super) struct Waits {
    /// Position in the queue. The connection keeps it if it is woken but finds no capacity.
    ticket: u64,
    /// Time at which the connection was first throttled.
    since: Instant,
    /// Unprocessed bytes of the input that was buffered at `since`. Later input has not waited as
    /// long.
    bytes: usize,
}

/// FIFO queue of connections that wait for the number of outstanding requests to drop.
#[derive(Default)]
pub(super) struct RequestQueue {
    waiting: Mutex<Waiting>,
}

#[derive(Default)]
struct Waiting {
    next: u64,
    by_ticket: BTreeMap<u64, Arc<dyn Waker>>,
}

impl RequestQueue {
    /// Returns true if a request may proceed, given `capacity` free slots. Otherwise queues its
    /// connection.
    ///
    /// A connection that was woken goes first. Any other yields to those that are queued, so that
    /// new requests cannot starve them.
    pub(super) fn admits(
        &self,
        waits: &mut Option<Waits>,
        room: usize,
        input: usize,
        waker: &Arc<dyn Waker>,
        now: Instant,
    ) -> bool {
        let mut waiting = self.waiting.lock();
        let was_woken = waits.is_some_and(|waits| !waiting.by_ticket.contains_key(&waits.ticket));
        let ahead = if was_woken {
            0
        } else {
            waiting.by_ticket.len()
        };
        if ahead < room {
            if let Some(waits) = waits {
                waiting.by_ticket.remove(&waits.ticket);
            }
            return true;
        }
        let waits = waits.get_or_insert_with(|| {
            waiting.next += 1;
            Waits {
                ticket: waiting.next,
                since: now,
                bytes: input,
            }
        });
        let entry = waiting.by_ticket.entry(waits.ticket);
        entry.or_insert_with(|| Arc::clone(waker));
        false
    }

    /// Wakes up to `capacity` connections, longest-waiting first.
    pub(super) fn wake(&self, room: usize) {
        let mut waiting = self.waiting.lock();
        for _ in 0..room {
            let Some((_, waker)) = waiting.by_ticket.pop_first() else {
                return;
            };
            waker.wake();
        }
    }

    /// Removes a closed connection from the queue.
    pub(super) fn leave(&self, waits: Waits) {
        self.waiting.lock().by_ticket.remove(&waits.ticket);
    }
}

/// Deducts `bytes` of processed input from a throttle entry, and clears the entry when none remain.
/// Returns how long those bytes waited, in ms.
pub(super) fn take_waited(waits: &mut Option<Waits>, bytes: usize, now: Instant) -> u64 {
    let Some(waiting) = waits else { return 0 };
    let waited_ms = now.ms_since(waiting.since);
    waiting.bytes = waiting.bytes.saturating_sub(bytes);
    if waiting.bytes == 0 {
        *waits = None;
    }
    waited_ms
}

#[cfg(test)]
mod tests {
    use std::sync::atomic::{AtomicUsize, Ordering};

    use super::*;

    fn throttle(load: &LoadConfig) -> ConnectionThrottle {
        ConnectionThrottle::new(load, Prng::new(1)).unwrap()
    }

    fn admitted(throttle: &mut ConnectionThrottle, comes_back: bool, count: u32, at: u64) -> usize {
        (0..count)
            .filter(|_| throttle.admits(comes_back, Instant(at)))
            .count()
    }

    #[test]
    fn a_bucket_empties_and_fills() {
        let mut throttle = throttle(&LoadConfig {
            connection_tokens: 10,
            connection_fill_time_ms: 100,
            connection_fill_count: 2,
            ..LoadConfig::default()
        });
        assert_eq!(admitted(&mut throttle, false, 15, 1000), 10);
        assert_eq!(admitted(&mut throttle, false, 15, 1100), 0, "not yet");
        assert_eq!(admitted(&mut throttle, false, 15, 1250), 5, "2.5 times 2");
        assert_eq!(admitted(&mut throttle, false, 15, 1 << 60), 10);
        assert!(ConnectionThrottle::new(&LoadConfig::default(), Prng::new(1)).is_none());
    }

    #[test]
    fn sessions_weigh_what_they_cost() {
        let mut throttle = throttle(&LoadConfig {
            connection_tokens: 4,
            connection_fill_count: 0,
            connection_weights: true,
            ..LoadConfig::default()
        });
        // The bucket holds 4 new sessions of weight 3, which is 12 tokens.
        assert_eq!(admitted(&mut throttle, true, 3, 0), 3);
        assert_eq!(throttle.deficit(), 6);
        assert_eq!(admitted(&mut throttle, false, 9, 0), 2);
        assert_eq!(
            weights(&LoadConfig {
                global_session_weight: 0,
                renew_session_weight: 1,
                local_session_weight: 5,
                ..LoadConfig::default()
            }),
            (3, 5)
        );
    }

    #[test]
    fn the_chance_to_be_sent_away_grows_while_the_bucket_is_empty() {
        let mut throttle = throttle(&LoadConfig {
            connection_tokens: 100,
            connection_fill_time_ms: 1,
            connection_fill_count: 100,
            connection_freeze_time_ms: Some(9),
            connection_drop_increase: ONE / 4,
            connection_drop_decrease: ONE / 4,
            connection_decrease_ratio: ONE / 2,
            ..LoadConfig::default()
        });
        throttle.fill_count = 0;
        assert_eq!(admitted(&mut throttle, false, 200, 0), 100);
        for at in [10, 20, 30, 40] {
            assert_eq!(admitted(&mut throttle, false, 1, at), 0);
        }
        assert_eq!(throttle.drop_percent(), 100, "four times a quarter");
        throttle.fill_count = 100;
        assert_eq!(admitted(&mut throttle, false, 100, 45), 0, "the bucket is full, but the drop probability is 100 %");
        // The probability falls by 25 points per adjustment while at most half of the tokens are
        // missing.
        let some = admitted(&mut throttle, false, 100, 60);
        assert!((1..100).contains(&some), "{some} of 100 admitted at a drop probability of 75 %");
        for at in [80, 100, 120] {
            throttle.admits(false, Instant(at));
        }
        assert_eq!(throttle.drop, 0);
        assert_eq!(admitted(&mut throttle, false, 100, 140), 100);
        (throttle.fill_count, throttle.tokens, throttle.drop) = (0, 49, ONE);
        throttle.admits(false, Instant(160));
        assert_eq!(throttle.drop, ONE, "more than half of the tokens are missing");
    }

    #[derive(Default)]
    struct Woken(AtomicUsize);

    impl Waker for Woken {
        fn wake(&self) {
            self.0.fetch_add(1, Ordering::Relaxed);
        }
    }

    #[test]
    fn who_waits_longest_is_next() {
        let queue = RequestQueue::default();
        let wakers = [Arc::new(Woken::default()), Arc::new(Woken::default())];
        let woken = || {
            wakers
                .each_ref()
                .map(|waker| waker.0.load(Ordering::Relaxed))
        };
        let mut waits = [None, None];
        let ask = |waits: &mut [Option<Waits>; 2], who: usize, room, at| {
            let waker = Arc::clone(&wakers[who]) as Arc<dyn Waker>;
            queue.admits(&mut waits[who], room, 50, &waker, Instant(at))
        };
        assert!(ask(&mut waits, 0, 1, 0));
        assert!(!ask(&mut waits, 0, 0, 10));
        assert!(!ask(&mut waits, 1, 0, 20));
        queue.wake(1);
        assert_eq!(woken(), [1, 0]);
        // Connection 1 retries before the woken one, and stays queued.
        assert!(!ask(&mut waits, 1, 1, 30));
        // The capacity is gone again, but connection 0 keeps its position.
        assert!(!ask(&mut waits, 0, 0, 30));
        queue.wake(1);
        assert_eq!(woken(), [2, 0]);
        assert!(ask(&mut waits, 0, 1, 40));
        assert_eq!(take_waited(&mut waits[0], 20, Instant(40)), 30);
        assert_eq!(take_waited(&mut waits[0], 30, Instant(50)), 40);
        assert_eq!(take_waited(&mut waits[0], 30, Instant(60)), 0, "came later");
        queue.leave(waits[1].unwrap());
        queue.wake(9);
        assert_eq!(woken(), [2, 0]);
    }
}
