//! Records response latencies: one histogram for the whole measurement and one for each time slice.

use hdrhistogram::Histogram;
use serde::{Deserialize, Serialize};

use crate::run::{BenchPlan, nanos};
use crate::warm_up::WarmUpDetector;

/// Upper bound of the histograms, in ns. Longer latencies are clamped to it.
const LATENCY_MAX_NS: u64 = 3_600_000_000_000;
/// Length of a slice, in ns.
pub(crate) const SLICE_NS: u64 = 250_000_000;

/// Throughput and latency during one 250 ms interval of a measurement.
#[derive(Clone, Copy, Debug, PartialEq, Serialize, Deserialize)]
pub struct TimeSlice {
    /// Start of the slice, in ms since the start of the measurement.
    pub at_ms: u64,
    /// Operations per second.
    pub rate: f64,
    /// Median, in µs.
    pub p50_us: f64,
    /// 99th percentile, in µs.
    pub p99_us: f64,
}

/// Latencies, in µs.
#[derive(Clone, Copy, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct Latency {
    /// Median.
    pub p50_us: f64,
    /// 90th percentile.
    pub p90_us: f64,
    /// 99th percentile.
    pub p99_us: f64,
    /// 99.9th percentile.
    pub p999_us: f64,
    /// Maximum.
    pub max_us: f64,
    /// The mean.
    pub mean_us: f64,
}

/// Quantiles at which latency is reported, spaced more closely in the tail.
const QUANTILES: [f64; 22] = [
    0.0, 0.1, 0.25, 0.5, 0.6, 0.7, 0.75, 0.8, 0.85, 0.9, 0.925, 0.95, 0.975, 0.99, 0.995, 0.9975,
    0.999, 0.9995, 0.9999, 0.99995, 0.99999, 1.0,
];

/// Latency at one quantile.
#[derive(Clone, Copy, Debug, PartialEq, Serialize, Deserialize)]
pub struct Percentile {
    /// The quantile, from 0 to 1.
    pub share: f64,
    /// The latency in µs.
    pub us: f64,
}

/// Histogram bucket: `count` responses had a latency of about `ns` nanoseconds.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Bucket {
    ns: u64,
    count: u64,
}

/// Recorder of the latencies and errors of the responses within a measurement interval.
#[derive(Debug)]
pub(crate) struct Recorder<'d> {
    /// Start and end of the measurement; `u64::MAX` during an automatic warm-up.
    pub(crate) from_ns: u64,
    pub(crate) to_ns: u64,
    /// During an automatic warm-up: its detector, and the length of the measurement after it.
    warm_up: Option<(&'d mut WarmUpDetector, u64)>,
    all: Histogram<u64>,
    slice: Histogram<u64>,
    slice_from_ns: u64,
    pub(crate) slices: Vec<TimeSlice>,
    /// Number of responses before the measurement interval.
    pub(crate) warm_up_count: u64,
    /// Number of responses within the measurement interval.
    pub(crate) response_count: u64,
    /// Number of those responses that had an error code.
    pub(crate) error_count: u64,
    /// Error code of the first failed response.
    pub(crate) first_error: Option<i32>,
}

impl<'d> Recorder<'d> {
    /// Creates a recorder for the responses that arrive from `from_ns` until before `to_ns`.
    pub(crate) fn new(from_ns: u64, to_ns: u64) -> Self {
        Self {
            from_ns,
            to_ns,
            warm_up: None,
            all: histogram(),
            slice: histogram(),
            slice_from_ns: from_ns,
            slices: Vec::new(),
            warm_up_count: 0,
            response_count: 0,
            error_count: 0,
            first_error: None,
        }
    }

    /// Creates a recorder whose warm-up starts now. Without a detector it lasts `plan.warm_up`.
    pub(crate) fn after_warm_up(
        plan: &BenchPlan,
        now_ns: u64,
        detector: Option<&'d mut WarmUpDetector>,
    ) -> Self {
        let Some(detector) = detector else {
            let from_ns = now_ns + nanos(plan.warm_up);
            return Self::new(from_ns, from_ns + nanos(plan.length));
        };
        detector.take_due_samples(now_ns);
        Self {
            warm_up: Some((detector, nanos(plan.length))),
            ..Self::new(u64::MAX, u64::MAX)
        }
    }

    /// Starts the measurement if the warm-up is over. Returns when the measurement starts or, if
    /// that is not known yet, when to call this again.
    pub(crate) fn start_if_warmed_up(&mut self, now_ns: u64) -> u64 {
        if let Some((detector, length_ns)) = &mut self.warm_up {
            let next_ns = detector.take_due_samples(now_ns);
            if detector.result().is_none() {
                return next_ns;
            }
            *self = Self {
                warm_up_count: self.warm_up_count,
                ..Self::new(now_ns, now_ns + *length_ns)
            };
        }
        self.from_ns
    }

    /// Records a response with the error code `err`.
    pub(crate) fn record(&mut self, sent_ns: u64, at_ns: u64, err: i32) {
        if let Some((detector, _)) = &mut self.warm_up {
            detector.count_operation();
        }
        self.warm_up_count += u64::from(at_ns < self.from_ns);
        if at_ns < self.from_ns || at_ns >= self.to_ns {
            return;
        }
        while at_ns >= self.slice_from_ns + SLICE_NS {
            self.end_slice();
        }
        let took_ns = at_ns.saturating_sub(sent_ns);
        self.all.saturating_record(took_ns);
        self.slice.saturating_record(took_ns);
        self.response_count += 1;
        if err != 0 {
            self.error_count += 1;
            self.first_error.get_or_insert(err);
        }
    }

    /// Closes the remaining time slices, including empty ones at the end of the measurement.
    pub(crate) fn finish(&mut self) {
        while self.to_ns < u64::MAX && self.slice_from_ns + SLICE_NS <= self.to_ns {
            self.end_slice();
        }
    }

    /// Returns the latency summary of the whole measurement.
    pub(crate) fn latency(&self) -> Latency {
        let at = |quantile| micros(self.all.value_at_quantile(quantile));
        Latency {
            p50_us: at(0.5),
            p90_us: at(0.9),
            p99_us: at(0.99),
            p999_us: at(0.999),
            max_us: micros(self.all.max()),
            mean_us: self.all.mean() / 1e3,
        }
    }

    /// Returns the latency at each of `QUANTILES`, omitting those for which there are too few
    /// samples.
    pub(crate) fn percentiles(&self) -> Vec<Percentile> {
        let has_samples =
            |share: &&f64| **share >= 1.0 || (1.0 - **share) * self.all.len() as f64 >= 1.0;
        let shares = QUANTILES.iter().filter(has_samples);
        shares
            .filter(|_| !self.all.is_empty())
            .map(|share| Percentile {
                share: *share,
                us: micros(self.all.value_at_quantile(*share)),
            })
            .collect()
    }

    /// Exports the histogram, so that another process can merge it.
    pub(crate) fn buckets(&self) -> Vec<Bucket> {
        let recorded = self.all.iter_recorded();
        recorded
            .map(|value| Bucket {
                ns: value.value_iterated_to(),
                count: value.count_since_last_iteration(),
            })
            .collect()
    }

    /// Merges the histogram of another process into this one.
    pub(crate) fn merge_buckets(&mut self, buckets: &[Bucket]) {
        for bucket in buckets {
            self.all.saturating_record_n(bucket.ns, bucket.count);
        }
    }

    fn end_slice(&mut self) {
        let seconds = SLICE_NS as f64 / 1e9;
        self.slices.push(TimeSlice {
            at_ms: (self.slice_from_ns - self.from_ns) / 1_000_000,
            rate: self.slice.len() as f64 / seconds,
            p50_us: micros(self.slice.value_at_quantile(0.5)),
            p99_us: micros(self.slice.value_at_quantile(0.99)),
        });
        self.slice.reset();
        self.slice_from_ns += SLICE_NS;
    }
}

fn histogram() -> Histogram<u64> {
    Histogram::new_with_bounds(1, LATENCY_MAX_NS, 3).expect("the histogram bounds are valid")
}

fn micros(ns: u64) -> f64 {
    ns as f64 / 1e3
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn records_only_measured_interval_in_full_slices() {
        let mut recorder = Recorder::new(1000, 1000 + 2 * SLICE_NS);
        recorder.record(0, 999, 0);
        recorder.record(900, 1000, 0);
        recorder.record(1000, 1000 + SLICE_NS, -101);
        recorder.record(1000, 1000 + 2 * SLICE_NS, 0);
        assert_eq!((recorder.response_count, recorder.error_count), (2, 1));
        assert_eq!(recorder.first_error, Some(-101));
        assert_eq!(recorder.slices.len(), 1);
        recorder.finish();
        assert_eq!(recorder.slices.len(), 2);
        assert!((recorder.latency().p50_us - 0.1).abs() < 0.001);
    }
    #[test]
    fn quantile_needs_enough_samples() {
        let mut recorder = Recorder::new(0, u64::MAX);
        assert!(recorder.percentiles().is_empty());
        for us in 1..=100 {
            recorder.record(0, us * 1000, 0);
        }
        let percentiles = recorder.percentiles();
        let at = |share: f64| percentiles.iter().find(|p| (p.share - share).abs() < 1e-9);
        assert!((at(0.9).unwrap().us - 90.0).abs() < 0.1);
        assert!(at(0.99).is_some() && at(0.995).is_none() && at(1.0).is_some());
    }

    #[test]
    fn the_measurement_starts_when_the_automatic_warm_up_ends() {
        const SECOND: u64 = 1_000_000_000;
        let mut detector = WarmUpDetector::new(3, u64::MAX, 1, &[]);
        detector.take_due_samples(0);
        let mut recorder = Recorder::new(u64::MAX, u64::MAX);
        recorder.warm_up = Some((&mut detector, 2 * SECOND));
        for second in 0..10 {
            recorder.start_if_warmed_up(second * SECOND);
            recorder.record(0, second * SECOND + 1, 0);
        }
        assert_eq!((recorder.from_ns, recorder.response_count), (3 * SECOND, 2));
        assert_eq!(detector.result().unwrap().stable, Some(true));
    }

    #[test]
    fn histograms_of_two_processes_merge() {
        let mut one = Recorder::new(0, u64::MAX);
        let mut other = Recorder::new(0, u64::MAX);
        one.record(0, 1_000, 0);
        other.record(0, 9_000, 0);
        one.merge_buckets(&other.buckets());
        assert!((one.latency().max_us - 9.0).abs() < 0.1);
        assert_eq!(one.percentiles().len(), 5);
    }
}
