//! Throttles: a token bucket for session requests, and a queue for connections whose requests
//! exceed `request_throttle_max_requests`.
//!
//! Random drops use a generator that the caller supplies, so that simulations are reproducible.
//! Counterparts: `BlueThrottle`, `RequestThrottler`.

use std::collections::BTreeMap;
use std::sync::Arc;

use parking_lot::Mutex;
use zkd_config::ThrottleConfig;
use zkd_proto::prng::Prng;
use zkd_proto::time::Instant;

use crate::pipeline::Waker;

/// Probability 1, in parts per million. Probabilities and ratios in this module use that unit.
const PPM: u32 = 1_000_000;

/// Token bucket for session requests, with a random drop probability that rises while the bucket is
/// empty.
#[derive(Debug)]
pub(crate) struct ConnectionThrottle {
    tokens_max: i64,
    tokens: i64,
    fill_time_ms: u64,
    fill_count: i64,
    last_fill: Instant,
    freeze_time_ms: Option<u64>,
    drop_increase: u32,
    drop_decrease: u32,
    /// Maximum token deficit at which the drop probability decreases.
    drop_decrease_max_deficit: i64,
    last_adjustment: Instant,
    drop_ppm: u32,
    /// Token cost of a new session and of a resumed one.
    new_and_resume_token_costs: (i64, i64),
    prng: Prng,
}

impl ConnectionThrottle {
    /// Creates a full bucket. Returns `None` if the throttle is disabled.
    pub(crate) fn new(load: &ThrottleConfig, prng: Prng) -> Option<Self> {
        if load.connection_tokens == 0 {
            return None;
        }

        let (unit, weights) = if load.connection_weights {
            let weights = new_and_resume_token_costs(load);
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
            last_fill: Instant::default(),
            freeze_time_ms: load.connection_freeze_time_ms,
            drop_increase: load.connection_drop_increase,
            drop_decrease: load.connection_drop_decrease,
            drop_decrease_max_deficit: (tokens_max * i64::from(load.connection_decrease_ratio)
                + i64::from(PPM / 2))
                / i64::from(PPM),
            last_adjustment: Instant::default(),
            drop_ppm: 0,
            new_and_resume_token_costs: weights,
            prng,
        })
    }

    /// Takes the tokens for a new session, or for a resumed one if `is_reconnect` is set. Returns
    /// false if the request must be rejected.
    pub(crate) fn try_acquire(&mut self, is_reconnect: bool, now: Instant) -> bool {
        let elapsed_ms = now.ms_since(self.last_fill);
        if elapsed_ms > self.fill_time_ms {
            let periods = i128::from(elapsed_ms) * i128::from(self.fill_count);
            let more = periods / i128::from(self.fill_time_ms);
            let tokens = i128::from(self.tokens) + more;
            self.tokens = i64::try_from(tokens).map_or(self.tokens_max, |n| n.min(self.tokens_max));
            self.last_fill = now;
        }

        if let Some(freeze_time_ms) = self.freeze_time_ms
            && self.should_drop_at_random(freeze_time_ms, now)
        {
            return false;
        }

        let cost = if is_reconnect {
            self.new_and_resume_token_costs.1
        } else {
            self.new_and_resume_token_costs.0
        };
        let admits = self.tokens >= cost;
        if admits {
            self.tokens -= cost;
        }
        admits
    }

    /// Returns the number of tokens missing from a full bucket.
    pub(crate) fn deficit(&self) -> u64 {
        u64::try_from(self.tokens_max - self.tokens).unwrap_or(0)
    }

    /// Returns the probability, in percent, that a request is rejected even if tokens are
    /// available.
    pub(crate) fn drop_percent(&self) -> i64 {
        i64::from(self.drop_ppm) * 100 / i64::from(PPM)
    }

    fn should_drop_at_random(&mut self, freeze_time_ms: u64, now: Instant) -> bool {
        if now.ms_since(self.last_adjustment) > freeze_time_ms {
            if self.tokens == 0 {
                self.drop_ppm = (self.drop_ppm + self.drop_increase).min(PPM);
            } else if self.tokens_max - self.tokens <= self.drop_decrease_max_deficit {
                self.drop_ppm = self.drop_ppm.saturating_sub(self.drop_decrease);
            }
            self.last_adjustment = now;
        }
        self.prng.below(u64::from(PPM)) < u64::from(self.drop_ppm)
    }
}

/// Returns the token costs of a new session and of a resumed one. A positive weight is raised to at
/// least that of a local session; any other is replaced by Apache ZooKeeper's default.
fn new_and_resume_token_costs(load: &ThrottleConfig) -> (i64, i64) {
    let local = load.local_session_weight;
    let valid = |weight: i32, fallback: i32| {
        if weight <= 0 {
            fallback
        } else {
            weight.max(local)
        }
    };
    (
        i64::from(valid(load.global_session_weight, 3)),
        i64::from(valid(load.renew_session_weight, 2)),
    )
}

/// Queue entry of a connection whose requests are throttled.
#[derive(Clone, Copy, Debug)]
pub(crate) struct ThrottleEntry {
    /// Position in the queue. The connection keeps it if it is woken but finds no capacity.
    ticket: u64,
    /// Time at which the connection was first throttled.
    since: Instant,
    /// Unprocessed bytes of the input that was buffered at `since`. Later input has not waited as
    /// long.
    throttled_input_bytes: usize,
}

/// FIFO queue of connections that wait for the number of outstanding requests to drop.
#[derive(Default)]
pub(crate) struct ThrottledConnectionQueue {
    waiting: Mutex<Waiters>,
}

#[derive(Default)]
struct Waiters {
    last_ticket: u64,
    by_ticket: BTreeMap<u64, Arc<dyn Waker>>,
}

impl ThrottledConnectionQueue {
    /// Returns true if a request may proceed, given `capacity` free slots. Otherwise queues its
    /// connection.
    ///
    /// A connection that was woken goes first. Any other yields to those that are queued, so that
    /// new requests cannot starve them.
    pub(crate) fn admit_or_enqueue(
        &self,
        queued: &mut Option<ThrottleEntry>,
        capacity: usize,
        input_len: usize,
        waker: &Arc<dyn Waker>,
        now: Instant,
    ) -> bool {
        let mut waiting = self.waiting.lock();
        let was_woken = queued.is_some_and(|entry| !waiting.by_ticket.contains_key(&entry.ticket));
        let ahead = if was_woken {
            0
        } else {
            waiting.by_ticket.len()
        };
        if ahead < capacity {
            if let Some(entry) = queued {
                waiting.by_ticket.remove(&entry.ticket);
            }
            return true;
        }

        let queued = queued.get_or_insert_with(|| {
            waiting.last_ticket += 1;
            ThrottleEntry {
                ticket: waiting.last_ticket,
                since: now,
                throttled_input_bytes: input_len,
            }
        });
        let entry = waiting.by_ticket.entry(queued.ticket);
        entry.or_insert_with(|| Arc::clone(waker));
        false
    }

    /// Wakes up to `capacity` connections, longest-waiting first.
    pub(crate) fn wake(&self, capacity: usize) {
        let mut waiting = self.waiting.lock();
        for _ in 0..capacity {
            let Some((_, waker)) = waiting.by_ticket.pop_first() else {
                return;
            };
            waker.wake();
        }
    }

    /// Removes a closed connection from the queue.
    pub(crate) fn remove(&self, entry: ThrottleEntry) {
        self.waiting.lock().by_ticket.remove(&entry.ticket);
    }
}

/// Deducts `bytes` of processed input from a throttle entry, and clears the entry when none remain.
/// Returns how long those bytes waited, in ms.
pub(crate) fn consume_bytes_get_wait_ms(
    entry: &mut Option<ThrottleEntry>,
    bytes: usize,
    now: Instant,
) -> u64 {
    let Some(waiting) = entry else { return 0 };
    let waited_ms = now.ms_since(waiting.since);
    waiting.throttled_input_bytes = waiting.throttled_input_bytes.saturating_sub(bytes);
    if waiting.throttled_input_bytes == 0 {
        *entry = None;
    }
    waited_ms
}

#[cfg(test)]
mod tests {
    use std::sync::atomic::{AtomicUsize, Ordering};

    use super::*;

    fn throttle(load: &ThrottleConfig) -> ConnectionThrottle {
        ConnectionThrottle::new(load, Prng::new(1)).unwrap()
    }

    fn admitted(
        throttle: &mut ConnectionThrottle,
        is_reconnect: bool,
        count: u32,
        at: u64,
    ) -> usize {
        (0..count)
            .filter(|_| throttle.try_acquire(is_reconnect, Instant(at)))
            .count()
    }

    #[test]
    fn a_bucket_empties_and_fills() {
        let mut throttle = throttle(&ThrottleConfig {
            connection_tokens: 10,
            connection_fill_time_ms: 100,
            connection_fill_count: 2,
            ..ThrottleConfig::default()
        });
        assert_eq!(admitted(&mut throttle, false, 15, 1000), 10);
        assert_eq!(admitted(&mut throttle, false, 15, 1100), 0, "not yet");
        assert_eq!(admitted(&mut throttle, false, 15, 1250), 5, "2.5 times 2");
        assert_eq!(admitted(&mut throttle, false, 15, 1 << 60), 10);
        assert!(ConnectionThrottle::new(&ThrottleConfig::default(), Prng::new(1)).is_none());
    }

    #[test]
    fn session_weights_determine_token_cost() {
        let mut throttle = throttle(&ThrottleConfig {
            connection_tokens: 4,
            connection_fill_count: 0,
            connection_weights: true,
            ..ThrottleConfig::default()
        });
        // The bucket holds 4 new sessions of weight 3, which is 12 tokens.
        assert_eq!(admitted(&mut throttle, true, 3, 0), 3);
        assert_eq!(throttle.deficit(), 6);
        assert_eq!(admitted(&mut throttle, false, 9, 0), 2);
        assert_eq!(
            new_and_resume_token_costs(&ThrottleConfig {
                global_session_weight: 0,
                renew_session_weight: 1,
                local_session_weight: 5,
                ..ThrottleConfig::default()
            }),
            (3, 5)
        );
    }

    #[test]
    fn drop_probability_rises_while_bucket_is_empty() {
        let mut throttle = throttle(&ThrottleConfig {
            connection_tokens: 100,
            connection_fill_time_ms: 1,
            connection_fill_count: 100,
            connection_freeze_time_ms: Some(9),
            connection_drop_increase: PPM / 4,
            connection_drop_decrease: PPM / 4,
            connection_decrease_ratio: PPM / 2,
            ..ThrottleConfig::default()
        });
        throttle.fill_count = 0;
        assert_eq!(admitted(&mut throttle, false, 200, 0), 100);
        for at in [10, 20, 30, 40] {
            assert_eq!(admitted(&mut throttle, false, 1, at), 0);
        }
        assert_eq!(throttle.drop_percent(), 100, "four times a quarter");
        throttle.fill_count = 100;
        assert_eq!(
            admitted(&mut throttle, false, 100, 45),
            0,
            "the bucket is full, but the drop probability is 100 %"
        );
        // The probability falls by 25 points per adjustment while at most half of the tokens are
        // missing.
        let some = admitted(&mut throttle, false, 100, 60);
        assert!(
            (1..100).contains(&some),
            "{some} of 100 admitted at a drop probability of 75 %"
        );
        for at in [80, 100, 120] {
            throttle.try_acquire(false, Instant(at));
        }
        assert_eq!(throttle.drop_ppm, 0);
        assert_eq!(admitted(&mut throttle, false, 100, 140), 100);
        (throttle.fill_count, throttle.tokens, throttle.drop_ppm) = (0, 49, PPM);
        throttle.try_acquire(false, Instant(160));
        assert_eq!(
            throttle.drop_ppm, PPM,
            "more than half of the tokens are missing"
        );
    }

    #[derive(Default)]
    struct CountingWaker(AtomicUsize);

    impl Waker for CountingWaker {
        fn wake(&self) {
            self.0.fetch_add(1, Ordering::Relaxed);
        }
    }

    #[test]
    fn longest_waiting_connection_goes_first() {
        let queue = ThrottledConnectionQueue::default();
        let wakers = [
            Arc::new(CountingWaker::default()),
            Arc::new(CountingWaker::default()),
        ];
        let woken = || {
            wakers
                .each_ref()
                .map(|waker| waker.0.load(Ordering::Relaxed))
        };
        let mut entries = [None, None];
        let try_admit = |entries: &mut [Option<ThrottleEntry>; 2], index: usize, capacity, at| {
            let waker = Arc::clone(&wakers[index]) as Arc<dyn Waker>;
            queue.admit_or_enqueue(&mut entries[index], capacity, 50, &waker, Instant(at))
        };
        assert!(try_admit(&mut entries, 0, 1, 0));
        assert!(!try_admit(&mut entries, 0, 0, 10));
        assert!(!try_admit(&mut entries, 1, 0, 20));
        queue.wake(1);
        assert_eq!(woken(), [1, 0]);
        // Connection 1 retries before the woken one, and stays queued.
        assert!(!try_admit(&mut entries, 1, 1, 30));
        // The capacity is gone again, but connection 0 keeps its position.
        assert!(!try_admit(&mut entries, 0, 0, 30));
        queue.wake(1);
        assert_eq!(woken(), [2, 0]);
        assert!(try_admit(&mut entries, 0, 1, 40));
        assert_eq!(
            consume_bytes_get_wait_ms(&mut entries[0], 20, Instant(40)),
            30
        );
        assert_eq!(
            consume_bytes_get_wait_ms(&mut entries[0], 30, Instant(50)),
            40
        );
        assert_eq!(
            consume_bytes_get_wait_ms(&mut entries[0], 30, Instant(60)),
            0,
            "came later"
        );
        queue.remove(entries[1].unwrap());
        queue.wake(9);
        assert_eq!(woken(), [2, 0]);
    }
}
