//! Automatic warm-up: decides when the servers have reached a steady state.
//!
//! Throughput is sampled once a second. It is stable when its mean over the last third of the
//! warm-up is close to its mean over the middle third. The thirds grow with the warm-up, so a
//! slow ramp is not mistaken for a steady state. A JVM can also stay on a plateau while its JIT
//! compilers work through their queue. Therefore a JVM gets a longer minimum, and its compiler
//! threads must be nearly idle.

use std::fs;

use serde::{Deserialize, Serialize};
use zklab_base::process_stat::stat_in;

use crate::usage::{ResourceUsage, TICKS_PER_SECOND, cpu_ticks};

/// Length of one sample.
const SAMPLE_NS: u64 = 1_000_000_000;
/// Largest relative difference between the two means that counts as stable.
const STABLE_THROUGHPUT_TOLERANCE: f64 = 0.05;
/// Largest share of the servers' CPU time that JIT compilation may take in a steady state.
const JIT_SHARE_MAX: f64 = 0.05;
/// After this many seconds the benchmark measures even if throughput is not stable.
const SECONDS_MAX: usize = 120;

/// How a warm-up ended.
#[derive(Clone, Copy, Debug, PartialEq, Serialize, Deserialize)]
pub struct WarmUp {
    /// Duration of the warm-up.
    pub seconds: f64,
    /// Whether throughput became stable. `None` if the duration was fixed with `--warm-up`.
    pub stable: Option<bool>,
}

/// Activity during one second of a warm-up.
#[derive(Clone, Copy, Debug, Default)]
struct Sample {
    ops: u64,
    cpu_us: u64,
    jit_us: u64,
}

/// Detector of the end of one warm-up.
#[derive(Debug)]
pub struct WarmUpDetector {
    seconds_min: usize,
    ops_max: u64,
    duration_factor: usize,
    /// The server processes; empty if they are not known.
    pids: Vec<u32>,
    samples: Vec<Sample>,
    /// CPU times at the end of the previous sample.
    previous_cpu_totals: Sample,
    /// Operations completed since the previous sample.
    ops_since_last_sample: u64,
    next_sample_ns: Option<u64>,
    /// The second at which the warm-up ends, and whether throughput was stable.
    end_second_and_is_stable: Option<(usize, bool)>,
}

impl WarmUpDetector {
    /// Creates a detector. The warm-up lasts at least `seconds_min`, and gives up after `ops_max`
    /// operations. Its duration is then multiplied by `factor`.
    pub fn new(seconds_min: usize, ops_max: u64, factor: usize, pids: &[u32]) -> Self {
        Self {
            seconds_min,
            ops_max,
            duration_factor: factor,
            pids: pids.to_vec(),
            samples: Vec::new(),
            previous_cpu_totals: cpu_totals(pids),
            ops_since_last_sample: 0,
            next_sample_ns: None,
            end_second_and_is_stable: None,
        }
    }

    /// Counts one completed operation.
    pub(crate) fn count_operation(&mut self) {
        self.ops_since_last_sample += 1;
    }

    /// Takes the samples that are due, and returns the time of the next one.
    pub(crate) fn take_due_samples(&mut self, now_ns: u64) -> u64 {
        let mut next_ns = self.next_sample_ns.unwrap_or(now_ns + SAMPLE_NS);
        while next_ns <= now_ns {
            let ops = std::mem::take(&mut self.ops_since_last_sample);
            self.record_second(ops);
            next_ns += SAMPLE_NS;
        }
        self.next_sample_ns = Some(next_ns);
        next_ns
    }

    /// Records one second in which `ops` operations completed.
    pub fn record_second(&mut self, ops: u64) {
        let before = std::mem::replace(&mut self.previous_cpu_totals, cpu_totals(&self.pids));
        self.push(Sample {
            ops,
            cpu_us: self
                .previous_cpu_totals
                .cpu_us
                .saturating_sub(before.cpu_us),
            jit_us: self
                .previous_cpu_totals
                .jit_us
                .saturating_sub(before.jit_us),
        });
    }

    fn push(&mut self, sample: Sample) {
        self.samples.push(sample);
        let seconds = self.samples.len();
        if self.end_second_and_is_stable.is_some() {
            return;
        }
        let stable = seconds >= self.seconds_min && is_stable(&self.samples);
        if stable || seconds >= SECONDS_MAX || sum(&self.samples).ops >= self.ops_max {
            self.end_second_and_is_stable = Some((seconds * self.duration_factor, stable));
        }
    }

    /// Returns the result once the warm-up is over.
    pub fn result(&self) -> Option<WarmUp> {
        let (seconds, stable) = self.end_second_and_is_stable?;
        (self.samples.len() >= seconds).then_some(WarmUp {
            seconds: self.samples.len() as f64,
            stable: Some(stable),
        })
    }
}

fn is_stable(samples: &[Sample]) -> bool {
    let third = samples.len() / 3;
    let (middle, last) = samples[samples.len() - 2 * third..].split_at(third);
    let (middle, last) = (sum(middle), sum(last));
    last.ops > 0
        && last.ops.abs_diff(middle.ops) as f64 <= STABLE_THROUGHPUT_TOLERANCE * last.ops as f64
        && last.jit_us as f64 <= JIT_SHARE_MAX * last.cpu_us as f64
}

fn sum(samples: &[Sample]) -> Sample {
    Sample {
        ops: samples.iter().map(|sample| sample.ops).sum(),
        cpu_us: samples.iter().map(|sample| sample.cpu_us).sum(),
        jit_us: samples.iter().map(|sample| sample.jit_us).sum(),
    }
}

/// Reads the CPU time that these processes, and their JIT compiler threads, have used so far.
fn cpu_totals(pids: &[u32]) -> Sample {
    let tasks = pids
        .iter()
        .filter_map(|pid| fs::read_dir(format!("/proc/{pid}/task")).ok());
    // HotSpot names these threads `C1 CompilerThread0` and `C2 CompilerThread0`. Linux keeps the
    // first 15 bytes of a name.
    let jit_ticks = tasks
        .flatten()
        .filter_map(|task| stat_in(&task.ok()?.path()))
        .filter(|stat| stat.comm.contains(" CompilerThre"))
        .map(|stat| cpu_ticks(&stat));
    Sample {
        ops: 0,
        cpu_us: ResourceUsage::of(pids).cpu_us,
        jit_us: jit_ticks.sum::<u64>() * (1_000_000 / TICKS_PER_SECOND),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Feeds a detector with `(operations, JIT share in %)` for each second until it is done.
    fn finish(mut detector: WarmUpDetector, at: impl Fn(u64) -> (u64, u64)) -> (u64, bool) {
        let mut second = 0;
        loop {
            let (ops, jit_us) = at(second);
            detector.push(Sample {
                ops,
                cpu_us: 100,
                jit_us,
            });
            second += 1;
            if let Some(result) = detector.result() {
                assert_eq!(result.seconds as u64, second);
                return (second, result.stable.unwrap());
            }
        }
    }

    fn at_least(seconds: usize) -> WarmUpDetector {
        WarmUpDetector::new(seconds, u64::MAX, 1, &[])
    }

    #[test]
    fn steady_throughput_ends_the_warm_up_at_the_minimum() {
        assert_eq!(finish(at_least(6), |_| (1000, 0)), (6, true));
        let noisy = |second: u64| (900 + second % 2 * 200, 0);
        assert_eq!(finish(at_least(6), noisy), (6, true));
    }

    #[test]
    fn a_slow_ramp_is_not_stable() {
        // Consecutive seconds differ by 2 % at most.
        let (seconds, stable) = finish(at_least(30), |second| (1000 + 20 * second.min(50), 0));
        assert!(stable && seconds > 50, "{seconds}");
    }

    #[test]
    fn a_plateau_is_not_stable_while_the_jit_compiler_is_busy() {
        let jvm = |second| if second < 40 { (1000, 50) } else { (3000, 1) };
        let (seconds, stable) = finish(at_least(30), jvm);
        assert!(stable && seconds > 60, "{seconds}");
    }

    #[test]
    fn a_warm_up_that_never_stabilizes_ends_and_reports_it() {
        assert_eq!(finish(at_least(6), |second| (second, 0)), (120, false));
        assert_eq!(finish(at_least(6), |_| (0, 0)), (120, false));
        let limited = WarmUpDetector::new(6, 2500, 1, &[]);
        assert_eq!(finish(limited, |_| (1000, 0)), (3, false));
    }

    #[test]
    fn the_factor_multiplies_the_duration() {
        let doubled = WarmUpDetector::new(6, u64::MAX, 2, &[]);
        assert_eq!(finish(doubled, |_| (1000, 0)), (12, true));
    }

    #[test]
    fn cpu_time_of_a_compiler_thread_is_recognized_by_its_name() {
        let compiler = std::thread::Builder::new().name("C2 CompilerThread0".to_owned());
        let own = [std::process::id()];
        assert_eq!(cpu_totals(&own).jit_us, 0);
        let spin = move || (0..100_000).any(|_| cpu_totals(&own).jit_us > 0);
        assert!(compiler.spawn(spin).unwrap().join().unwrap());
    }
}
