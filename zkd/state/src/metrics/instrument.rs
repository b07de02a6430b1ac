//! Metric instruments: counter, gauge, summary, and histogram with percentiles.
//!
//! Invariant: recording takes a few relaxed atomic operations and never blocks.

use std::sync::atomic::Ordering::Relaxed;
use std::sync::atomic::{AtomicI64, AtomicU64};

use super::Value;
use super::striped::Striped;

/// Microseconds in a millisecond.
const US_PER_MS: u64 = 1000;

/// A number that only grows.
#[derive(Debug, Default)]
pub struct Counter(Striped<AtomicU64>);

impl Counter {
    /// Adds 1.
    pub fn increment(&self) {
        self.add(1);
    }

    /// Adds `count`.
    pub fn add(&self, count: u64) {
        self.0.local().fetch_add(count, Relaxed);
    }

    /// Returns the current count.
    #[must_use]
    pub fn count(&self) -> u64 {
        self.0.iter().map(|it| it.load(Relaxed)).sum()
    }

    pub(super) fn reset(&self) {
        self.0.iter().for_each(|it| it.store(0, Relaxed));
    }

    pub(super) fn value(&self) -> Value {
        Value::Counter(self.count())
    }
}

/// A number that goes up and down.
#[derive(Debug, Default)]
pub struct Gauge(AtomicI64);

impl Gauge {
    /// Sets the gauge to `value`.
    pub fn set(&self, value: i64) {
        self.0.store(value, Relaxed);
    }

    /// Adds `delta`, which may be negative.
    pub fn add(&self, delta: i64) {
        self.0.fetch_add(delta, Relaxed);
    }

    /// Returns the current value.
    #[must_use]
    pub fn level(&self) -> i64 {
        self.0.load(Relaxed)
    }

    /// Does nothing: a gauge reflects current state and survives a reset.
    #[expect(clippy::unused_self, reason = "all instruments are reset together")]
    pub(super) fn reset(&self) {}

    pub(super) fn value(&self) -> Value {
        Value::Gauge(self.level())
    }
}

/// Aggregate statistics of a series of samples.
#[derive(Clone, Copy, Debug, Default, PartialEq)]
pub struct SummaryValue {
    /// The mean, 0 when nothing was recorded.
    pub avg: f64,
    /// The smallest sample, or 0 if there is none.
    pub min: u64,
    /// The largest sample.
    pub max: u64,
    /// The number of samples.
    pub cnt: u64,
    /// The sum of all samples.
    pub sum: u64,
}

impl SummaryValue {
    /// Divides the values by `scale`. Integers are truncated, and the mean keeps its fraction.
    #[expect(
        clippy::cast_precision_loss,
        reason = "the scale is small, and the mean is only for display"
    )]
    fn scaled_down_by(self, scale: u64) -> Self {
        Self {
            avg: self.avg / scale as f64,
            min: self.min / scale,
            max: self.max / scale,
            cnt: self.cnt,
            sum: self.sum / scale,
        }
    }
}

/// Instrument that tracks the minimum, mean, maximum, count, sum and distribution of samples.
#[derive(Debug, Default)]
pub struct Summary(Striped<Samples>);

/// One stripe of a [`Summary`].
#[derive(Debug)]
struct Samples {
    min: AtomicU64,
    max: AtomicU64,
    cnt: AtomicU64,
    sum: AtomicU64,
    buckets: Box<[AtomicU64]>,
}

impl Default for Samples {
    fn default() -> Self {
        Self {
            min: AtomicU64::new(u64::MAX),
            max: AtomicU64::new(0),
            cnt: AtomicU64::new(0),
            sum: AtomicU64::new(0),
            buckets: (0..BUCKETS).map(|_| AtomicU64::new(0)).collect(),
        }
    }
}

impl Summary {
    /// Records one sample.
    pub fn record(&self, value: u64) {
        self.record_repeated(value, 1);
    }

    /// Records the same sample `count` times.
    pub(crate) fn record_repeated(&self, value: u64, count: u64) {
        if count == 0 {
            return;
        }
        let own = self.0.local();
        // New extremes are rare, and a load is cheaper than a read-modify-write.
        if value < own.min.load(Relaxed) {
            own.min.fetch_min(value, Relaxed);
        }
        if value > own.max.load(Relaxed) {
            own.max.fetch_max(value, Relaxed);
        }
        own.sum.fetch_add(value * count, Relaxed);
        own.cnt.fetch_add(count, Relaxed);
        own.buckets[bucket_index(value)].fetch_add(count, Relaxed);
    }

    /// Returns one field of every stripe.
    fn all(&self, field: impl Fn(&Samples) -> &AtomicU64) -> impl Iterator<Item = u64> {
        self.0.iter().map(move |it| field(it).load(Relaxed))
    }

    /// Returns the statistics of all samples so far.
    #[must_use]
    #[expect(clippy::cast_precision_loss, reason = "the mean is only for display")]
    pub fn summary(&self) -> SummaryValue {
        let (cnt, sum): (u64, u64) = (self.all(|it| &it.cnt).sum(), self.all(|it| &it.sum).sum());
        if cnt == 0 {
            return SummaryValue::default();
        }
        SummaryValue {
            avg: sum as f64 / cnt as f64,
            min: self.all(|it| &it.min).min().unwrap_or(0),
            max: self.all(|it| &it.max).max().unwrap_or(0),
            cnt,
            sum,
        }
    }

    /// Returns a copy of the bucket counts.
    #[must_use]
    pub fn distribution(&self) -> Distribution {
        let mut counts = vec![0; BUCKETS];
        for stripe in self.0.iter() {
            for (count, bucket) in counts.iter_mut().zip(&stripe.buckets) {
                *count += bucket.load(Relaxed);
            }
        }
        Distribution {
            counts,
            sum: self.all(|it| &it.sum).sum(),
            max: self.all(|it| &it.max).max().unwrap_or(0),
        }
    }

    pub(super) fn reset(&self) {
        for stripe in self.0.iter() {
            stripe.cnt.store(0, Relaxed);
            stripe.sum.store(0, Relaxed);
            stripe.max.store(0, Relaxed);
            stripe.min.store(u64::MAX, Relaxed);
            for bucket in &stripe.buckets {
                bucket.store(0, Relaxed);
            }
        }
    }

    pub(super) fn value(&self) -> Value {
        Value::Summary(self.summary())
    }
}

/// A [`Summary`] of durations, recorded in microseconds and reported in milliseconds.
#[derive(Debug, Default)]
pub struct DurationSummary(Summary);

impl DurationSummary {
    /// Records a time in microseconds.
    pub fn record_us(&self, us: u64) {
        self.0.record(us);
    }

    /// Returns the statistics in milliseconds.
    #[must_use]
    pub fn summary_ms(&self) -> SummaryValue {
        self.0.summary().scaled_down_by(US_PER_MS)
    }

    /// Returns the distribution in microseconds.
    #[must_use]
    pub fn distribution(&self) -> Distribution {
        self.0.distribution()
    }

    pub(super) fn reset(&self) {
        self.0.reset();
    }

    pub(super) fn value(&self) -> Value {
        Value::Summary(self.summary_ms())
    }
}

/// Instrument that tracks the last, smallest and largest size.
#[derive(Debug)]
pub struct LastMinMaxSize {
    last: AtomicU64,
    min: AtomicU64,
    max: AtomicU64,
}

impl Default for LastMinMaxSize {
    fn default() -> Self {
        Self {
            last: AtomicU64::new(u64::MAX),
            min: AtomicU64::new(u64::MAX),
            max: AtomicU64::new(0),
        }
    }
}

impl LastMinMaxSize {
    /// Records a batch of sizes, given its last, smallest and largest one.
    pub fn record(&self, last: u64, min: u64, max: u64) {
        if last != self.last.load(Relaxed) {
            self.last.store(last, Relaxed);
        }
        // New extremes are rare, and a load is cheaper than a read-modify-write.
        if min < self.min.load(Relaxed) {
            self.min.fetch_min(min, Relaxed);
        }
        if max > self.max.load(Relaxed) {
            self.max.fetch_max(max, Relaxed);
        }
    }

    /// Returns the last, smallest and largest size, or `None` before the first sample.
    #[must_use]
    pub fn sizes(&self) -> Option<[u64; 3]> {
        let [last, min, max] = [&self.last, &self.min, &self.max].map(|size| size.load(Relaxed));
        (last != u64::MAX).then_some([last, min, max])
    }

    pub(super) fn reset(&self) {
        self.last.store(u64::MAX, Relaxed);
        self.min.store(u64::MAX, Relaxed);
        self.max.store(0, Relaxed);
    }

    pub(super) fn value(&self) -> Value {
        Value::Sizes(self.sizes())
    }
}

/// The 50th, 95th, 99th and 99.9th percentiles of a histogram.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Percentiles {
    /// The median.
    pub p50: u64,
    /// The 95th percentile.
    pub p95: u64,
    /// The 99th percentile.
    pub p99: u64,
    /// The 99.9th percentile.
    pub p999: u64,
}

/// Buckets per power of two. A reported percentile is at most 12.5 % too high.
const BUCKETS_PER_POWER_OF_TWO: u64 = 8;
/// Times beyond about 78 hours fall into the last bucket.
const POWERS_OF_TWO_COVERED: u64 = 36;
const BUCKETS: usize = (BUCKETS_PER_POWER_OF_TWO * POWERS_OF_TWO_COVERED) as usize;

/// A [`DurationSummary`] that is also reported with percentiles.
#[derive(Debug, Default)]
pub struct Histogram(Summary);

impl Histogram {
    /// Records a time in microseconds.
    pub fn record_us(&self, us: u64) {
        self.0.record(us);
    }

    /// Records `count` durations of `us` microseconds each.
    pub fn record_us_repeated(&self, us: u64, count: u64) {
        self.0.record_repeated(us, count);
    }

    /// Returns the statistics in milliseconds.
    #[must_use]
    pub fn summary_ms(&self) -> SummaryValue {
        self.0.summary().scaled_down_by(US_PER_MS)
    }

    /// Returns the distribution in microseconds.
    #[must_use]
    pub fn distribution(&self) -> Distribution {
        self.0.distribution()
    }

    /// Returns the percentiles in milliseconds.
    #[must_use]
    pub(crate) fn percentiles_ms(&self) -> Percentiles {
        let distribution = self.distribution();
        let at = |per_mille| distribution.quantile(per_mille) / US_PER_MS;
        Percentiles {
            p50: at(500),
            p95: at(950),
            p99: at(990),
            p999: at(999),
        }
    }

    pub(super) fn reset(&self) {
        self.0.reset();
    }

    /// Returns the statistics and percentiles in milliseconds.
    #[must_use]
    pub fn value(&self) -> Value {
        Value::Histogram(self.summary_ms(), self.percentiles_ms())
    }
}

/// A copy of a summary's bucket counts at one point in time.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Distribution {
    counts: Vec<u64>,
    /// The sum of all samples.
    pub sum: u64,
    max: u64,
}

impl Distribution {
    /// Returns the number of samples.
    #[must_use]
    pub fn count(&self) -> u64 {
        self.counts.iter().sum()
    }

    /// Returns the quantile `per_mille` / 1000, or 0 if there are no samples.
    #[must_use]
    pub fn quantile(&self, per_mille: u64) -> u64 {
        let rank = (self.count() * per_mille).div_ceil(1000).max(1);
        let mut seen = 0;
        let found = self.counts.iter().position(|count| {
            seen += count;
            seen >= rank
        });
        found.map_or(0, |index| bucket_upper_bound(index).min(self.max))
    }

    /// Returns the samples recorded since `earlier`, or all samples if the summary was reset in
    /// between.
    #[must_use]
    pub fn since(&self, earlier: &Self) -> Self {
        if earlier.sum > self.sum || earlier.count() > self.count() {
            return self.clone();
        }
        let before = earlier.counts.iter().chain(std::iter::repeat(&0));
        let counts = self.counts.iter().zip(before);
        Self {
            counts: counts
                .map(|(now, then)| now.saturating_sub(*then))
                .collect(),
            sum: self.sum - earlier.sum,
            max: self.max,
        }
    }

    /// Returns the upper bound and the cumulative count of each power-of-two bucket, from 2^6 to
    /// 2^25 (for microseconds, 64 µs to 34 s).
    pub fn cumulative(&self) -> impl Iterator<Item = (u64, u64)> {
        const FIRST: usize = 4;
        const LAST: usize = 24;
        let per_doubling = usize::try_from(BUCKETS_PER_POWER_OF_TWO).unwrap_or(1);
        (FIRST..LAST).map(move |doubling| {
            let end = doubling * per_doubling;
            let seen = self.counts.iter().take(end).sum();
            (bucket_upper_bound(end - 1), seen)
        })
    }
}

/// Returns the bucket index of a value: one bucket per value below 8, then 8 buckets per power of
/// two.
fn bucket_index(value: u64) -> usize {
    let index = if value < BUCKETS_PER_POWER_OF_TWO {
        value
    } else {
        let doubling = u64::from(value.ilog2()) - 3;
        (doubling + 1) * BUCKETS_PER_POWER_OF_TWO + ((value >> doubling) - BUCKETS_PER_POWER_OF_TWO)
    };
    usize::try_from(index).map_or(BUCKETS - 1, |index| index.min(BUCKETS - 1))
}

/// Returns the largest value that falls into a bucket.
fn bucket_upper_bound(index: usize) -> u64 {
    let index = index as u64;
    if index < BUCKETS_PER_POWER_OF_TWO {
        return index;
    }
    let doubling = index / BUCKETS_PER_POWER_OF_TWO - 1;
    ((index % BUCKETS_PER_POWER_OF_TWO + BUCKETS_PER_POWER_OF_TWO + 1) << doubling) - 1
}

#[cfg(test)]
mod tests {
    use zkd_proto::prng::Prng;

    use super::*;

    #[test]
    fn summary_aggregates_and_resets() {
        let summary = Summary::default();
        assert_eq!(summary.summary(), SummaryValue::default());
        for value in [4, 1, 7] {
            summary.record(value);
        }
        let value = summary.summary();
        assert_eq!((value.min, value.max, value.cnt, value.sum), (1, 7, 3, 12));
        assert!((value.avg - 4.0).abs() < 1e-9);
        summary.reset();
        assert_eq!(summary.summary(), SummaryValue::default());
    }

    #[test]
    fn sizes_track_last_min_and_max() {
        let sizes = LastMinMaxSize::default();
        assert_eq!(sizes.sizes(), None);
        sizes.record(20, 20, 900);
        sizes.record(30, 30, 30);
        assert_eq!(sizes.sizes(), Some([30, 20, 900]));
        sizes.reset();
        assert_eq!(sizes.sizes(), None);
    }

    #[test]
    fn timing_mean_keeps_its_fraction() {
        let timing = DurationSummary::default();
        timing.record_us(150);
        timing.record_us(250);
        let value = timing.summary_ms();
        assert_eq!((value.min, value.max, value.cnt, value.sum), (0, 0, 2, 0));
        assert!((value.avg - 0.2).abs() < 1e-9);
    }

    #[test]
    fn every_value_lies_in_its_bucket() {
        let mut prng = Prng::new(1);
        let drawn = (0..10_000).map(|_| prng.next_u64() >> prng.between(26, 63));
        for value in (0..3000).chain(drawn) {
            let index = bucket_index(value);
            assert!(value <= bucket_upper_bound(index), "{value}");
            assert!(
                index == 0 || value > bucket_upper_bound(index - 1),
                "{value}"
            );
        }
        assert_eq!(bucket_index(u64::MAX), BUCKETS - 1);
    }

    #[test]
    fn percentiles_are_close_to_exact_values() {
        let mut prng = Prng::new(2);
        let histogram = Histogram::default();
        let mut all: Vec<u64> = (0..5000).map(|_| 1000 * prng.between(1, 5000)).collect();
        for us in &all {
            histogram.record_us(*us);
        }
        all.sort_unstable();
        let percentiles = histogram.percentiles_ms();
        for (reported, per_mille) in [
            (percentiles.p50, 500),
            (percentiles.p95, 950),
            (percentiles.p99, 990),
            (percentiles.p999, 999),
        ] {
            let exact = all[all.len() * per_mille / 1000 - 1] / 1000;
            assert!(
                reported >= exact && reported <= exact + exact / 8 + 1,
                "{reported} {exact}"
            );
        }
        assert_eq!(
            Histogram::default().percentiles_ms(),
            Percentiles::default()
        );
    }

    #[test]
    fn since_returns_only_newer_samples() {
        let histogram = Histogram::default();
        histogram.record_us(50);
        let before = histogram.distribution();
        histogram.record_us_repeated(3_000, 3);
        let since = histogram.distribution().since(&before);
        assert_eq!((since.count(), since.sum), (3, 9_000));
        assert_eq!(since.quantile(1), 3_000);
        let counted: Vec<_> = histogram.distribution().cumulative().collect();
        assert_eq!(counted[0], (63, 1));
        assert!(counted.contains(&(2_047, 1)) && counted.contains(&(4_095, 4)));
        assert!(counted.windows(2).all(|pair| pair[0] <= pair[1]));
        histogram.reset();
        histogram.record_us(7);
        assert_eq!(
            histogram.distribution().since(&before).count(),
            1,
            "after a reset"
        );
    }
}
