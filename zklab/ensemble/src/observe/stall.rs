//! Measures host stalls: the time by which a sleeping thread wakes up late.
//!
//! A shared host can pause all processes for hundreds of milliseconds. Timing results are
//! meaningless without knowing that, so the meter runs for the lab's whole lifetime.

use std::collections::VecDeque;
use std::ops::Range;
use std::sync::{Arc, Mutex};
use std::thread;
use std::time::Duration;

use serde::{Deserialize, Serialize};
use zklab_base::clock::now_us;

/// Duration of each sleep of the meter's thread.
const SLEEP_INTERVAL: Duration = Duration::from_millis(2);
/// Shorter delays are normal wake-up latency and are ignored.
const STALL_MIN_US: u64 = 300;
/// Maximum number of stored stalls. The oldest are evicted first.
const STALLS_MAX: usize = 10_000;

/// Handle to a thread that measures host stalls until the process exits.
#[derive(Clone, Debug, Default)]
pub struct StallMeter {
    stalls: Arc<Mutex<VecDeque<Stall>>>,
}

/// Period in which the host did not run the meter's thread.
#[derive(Clone, Copy, Debug)]
struct Stall {
    end_us: u64,
    length_us: u64,
}

impl StallMeter {
    /// Starts the meter's thread. It calls `report` with the end time and length of every stall of
    /// at least `report_min`.
    ///
    /// # Panics
    /// Panics if the thread cannot be started.
    pub fn start(report_min: Duration, report: impl Fn(u64, u64) + Send + 'static) -> Self {
        let meter = Self::default();
        let stalls = Arc::clone(&meter.stalls);
        let report_min_us = u64::try_from(report_min.as_micros()).unwrap_or(u64::MAX);

        thread::Builder::new()
            .name("stall-meter".to_owned())
            .spawn(move || {
                let sleep_us = u64::try_from(SLEEP_INTERVAL.as_micros()).unwrap_or(u64::MAX);
                loop {
                    let before = now_us();
                    thread::sleep(SLEEP_INTERVAL);
                    let end_us = now_us();
                    let length_us = end_us.saturating_sub(before + sleep_us);
                    if length_us < STALL_MIN_US {
                        continue;
                    }

                    let mut stalls = stalls.lock().expect("the stalls lock is not poisoned");
                    if stalls.len() == STALLS_MAX {
                        stalls.pop_front();
                    }
                    stalls.push_back(Stall { end_us, length_us });
                    drop(stalls);

                    if length_us >= report_min_us {
                        report(end_us, length_us);
                    }
                }
            })
            .expect("failed to start the stall meter thread");
        meter
    }

    /// Returns the length of the longest stall that overlaps the interval from `from_us` to
    /// `to_us`, in microseconds.
    #[must_use]
    pub fn longest_stall_us(&self, from_us: u64, to_us: u64) -> u64 {
        self.longest_stall(from_us, to_us)
            .map_or(0, |(_, length_us)| length_us)
    }

    /// Returns the stalls since `origin_us`, with times relative to it.
    pub fn lost_since(&self, origin_us: u64) -> LostTime {
        let stalls = self.stalls.lock().expect("the stalls lock is not poisoned");
        let stalls = stalls.iter();
        LostTime::new(stalls.map(|stall| (stall.end_us.saturating_sub(origin_us), stall.length_us)))
    }

    /// Returns the end time and length of the longest stall that overlaps the interval, in
    /// microseconds.
    ///
    /// # Panics
    /// Panics if the lock is poisoned.
    #[must_use]
    pub fn longest_stall(&self, from_us: u64, to_us: u64) -> Option<(u64, u64)> {
        self.stalls
            .lock()
            .expect("the stalls lock is not poisoned")
            .iter()
            .filter(|stall| stall.end_us >= from_us)
            .filter(|stall| stall.end_us.saturating_sub(stall.length_us) <= to_us)
            .map(|stall| (stall.end_us, stall.length_us))
            .max_by_key(|(_, length_us)| *length_us)
    }
}

/// Periods in which a task was ready to run but did not run, in microseconds. They are sorted and
/// do not overlap.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub struct LostTime(Vec<Range<u64>>);

impl LostTime {
    /// Merges stalls, each given by its end time and its length.
    pub fn new(stalls: impl IntoIterator<Item = (u64, u64)>) -> Self {
        let stalls = stalls.into_iter();
        let mut periods: Vec<_> = stalls
            .map(|(end, length)| end.saturating_sub(length)..end)
            .collect();
        periods.sort_by_key(|period| period.start);
        periods.dedup_by(|next, kept| {
            let overlaps = next.start <= kept.end;
            if overlaps {
                kept.end = kept.end.max(next.end);
            }
            overlaps
        });
        Self(periods)
    }

    /// Returns the time that was lost during `period`.
    pub fn total_us(&self, period: &Range<u64>) -> u64 {
        let first = self.0.partition_point(|lost| lost.end <= period.start);
        let inside = self.0[first..]
            .iter()
            .take_while(|lost| lost.start < period.end);
        inside
            .map(|lost| {
                lost.end
                    .min(period.end)
                    .saturating_sub(lost.start.max(period.start))
            })
            .sum()
    }

    /// Returns the most time that was lost in any window of `window_us` during `period`.
    pub fn worst_window_us(&self, period: &Range<u64>, window_us: u64) -> u64 {
        let first = self.0.partition_point(|lost| lost.end <= period.start);
        let starts = self.0[first..]
            .iter()
            .take_while(|lost| lost.start < period.end);
        let starts = starts.map(|lost| lost.start.max(period.start));
        let windows = starts.map(|start| start..period.end.min(start.saturating_add(window_us)));
        windows
            .map(|window| self.total_us(&window))
            .max()
            .unwrap_or(0)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_stalls_overlapping_interval_count() {
        let meter = StallMeter::default();
        meter.stalls.lock().unwrap().extend([
            Stall {
                end_us: 1_000,
                length_us: 900,
            },
            Stall {
                end_us: 5_000,
                length_us: 400,
            },
        ]);
        assert_eq!(meter.longest_stall_us(2_000, 4_700), 400);
        assert_eq!(meter.longest_stall_us(2_000, 4_000), 0);
        assert_eq!(meter.longest_stall_us(500, 9_000), 900);
    }

    #[test]
    fn lost_time_equals_a_count_of_the_stalled_microseconds() {
        for seed in 0..300 {
            let mut random = zkd_proto::prng::Prng::new(seed);
            let stalls: Vec<_> = (0..seed % 9)
                .map(|_| (random.below(100), random.below(20)))
                .collect();
            let (period, window) = (random.below(50)..50 + random.below(50), random.below(70));
            let is_lost = |us: &u64| {
                period.contains(us)
                    && stalls
                        .iter()
                        .any(|(end, length)| us < end && us + length >= *end)
            };
            let count = |range: Range<u64>| range.filter(is_lost).count() as u64;
            let lost = LostTime::new(stalls.clone());
            assert_eq!(lost.total_us(&period), count(0..100), "seed {seed}");
            let worst = (0..100).map(|start| count(start..start + window)).max();
            assert_eq!(
                Some(lost.worst_window_us(&period, window)),
                worst,
                "seed {seed}"
            );
        }
    }
}
