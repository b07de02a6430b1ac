//! Measures host stalls and CPU pressure during a run.
//!
//! Stalls are measured as the wake-up delay of a sleeping thread. CPU pressure is the share of time
//! in which some task waited for a CPU (Linux PSI, where available). The scheduler favors a thread
//! that mostly sleeps, so the time that the servers' threads wait for a CPU is measured as well.

use std::collections::HashMap;
use std::path::PathBuf;
use std::sync::OnceLock;
use std::time::Duration;

use tokio::sync::watch;
use zklab_base::clock::now_us;
use zklab_ensemble::observe::stall::{LostTime, StallMeter};

/// Interval between two readings of the servers' waits for a CPU.
const CPU_WAIT_INTERVAL: Duration = Duration::from_millis(200);

/// Process-wide monitor of host stalls and CPU pressure. It starts on first use.
#[derive(Clone, Debug)]
pub struct HostMonitor {
    stalls: StallMeter,
}

/// Start of a measurement interval.
#[derive(Clone, Copy, Debug)]
pub struct IntervalStart {
    at_us: u64,
    total_cpu_wait_us: Option<u64>,
}

/// Host stalls and CPU pressure measured over an interval.
#[derive(Clone, Copy, Debug, Default, PartialEq)]
pub struct HostReading {
    /// The longest stall, in microseconds.
    pub stall_us: u64,
    /// When the longest stall ended, in microseconds on the system clock.
    pub stall_end_us: u64,
    /// Percentage of the time in which some task waited for a CPU, if the kernel reports it.
    pub busy_percent: Option<u64>,
}

/// Parts of a verdict's message that blames a host stall. A saved run has only the message.
#[derive(Debug, PartialEq, Eq)]
pub struct StallMessage<'a> {
    /// The duration of the stall, as text.
    pub stall: &'a str,
    /// The limit that the stall exceeded, as text.
    pub limit: &'a str,
    /// The text after the limit, with its leading space.
    pub rest: &'a str,
}

impl<'a> StallMessage<'a> {
    /// Splits a message that starts with a stall, such as `host stall 300 ms > 100ms`.
    pub fn parse(message: &'a str) -> Option<Self> {
        let (stall, rest) = message.strip_prefix("host stall ")?.split_once(" > ")?;
        let (limit, rest) = rest.split_at(rest.find(' ').unwrap_or(rest.len()));
        Some(Self { stall, limit, rest })
    }
}

impl HostMonitor {
    /// Returns the monitor, starting it if necessary.
    #[must_use]
    pub fn start() -> Self {
        static METER: OnceLock<StallMeter> = OnceLock::new();
        let stalls = METER
            .get_or_init(|| StallMeter::start(Duration::MAX, |_, _| {}))
            .clone();
        Self { stalls }
    }

    /// Returns the stalls since `origin_us` on the system clock, with times relative to it.
    pub(crate) fn lost_since(&self, origin_us: u64) -> LostTime {
        self.stalls.lost_since(origin_us)
    }

    /// Starts a measurement interval.
    #[must_use]
    pub(crate) fn start_interval(&self) -> IntervalStart {
        IntervalStart {
            at_us: now_us(),
            total_cpu_wait_us: cpu_wait_us(),
        }
    }

    /// Returns the measurements since `start_interval`.
    #[must_use]
    pub(crate) fn reading_since(&self, mark: IntervalStart) -> HostReading {
        let now = now_us();
        let length = now.saturating_sub(mark.at_us).max(1);
        let busy_percent = match (mark.total_cpu_wait_us, cpu_wait_us()) {
            (Some(before), Some(after)) => {
                Some((after.saturating_sub(before) * 100 / length).min(100))
            }
            _ => None,
        };
        let (stall_end_us, stall_us) = self
            .stalls
            .longest_stall(mark.at_us, now)
            .unwrap_or((now, 0));
        HostReading {
            stall_us,
            stall_end_us,
            busy_percent,
        }
    }
}

/// Total time in microseconds that each thread of some processes has waited for a CPU.
#[derive(Debug, Default)]
struct RunQueueTimes(HashMap<PathBuf, u64>);

impl RunQueueTimes {
    /// Reads the scheduler's statistics. Omits threads for which the kernel has none.
    fn read(pids: &[u32]) -> Self {
        let tasks = pids
            .iter()
            .flat_map(|pid| std::fs::read_dir(format!("/proc/{pid}/task")));
        let times = tasks.flatten().flatten().filter_map(|task| {
            let text = std::fs::read_to_string(task.path().join("schedstat")).ok()?;
            let waited_ns: u64 = text.split(' ').nth(1)?.parse().ok()?;
            Some((task.path(), waited_ns / 1000))
        });
        Self(times.collect())
    }

    /// Returns the longest time that one thread has waited since `earlier`.
    fn longest_wait_since(&self, earlier: &Self) -> u64 {
        let before = |thread| earlier.0.get(thread).copied().unwrap_or(0);
        let waits = self
            .0
            .iter()
            .map(|(thread, us)| us.saturating_sub(before(thread)));
        waits.max().unwrap_or(0)
    }
}

/// Meter of the time that the servers wait for a CPU. It does not depend on their responses, and
/// runs until it is dropped.
#[derive(Debug)]
pub(crate) struct CpuWaitMeter {
    pids: watch::Sender<Vec<u32>>,
    waits_us: watch::Receiver<Vec<(u64, u64)>>,
}

impl CpuWaitMeter {
    /// Starts to measure these processes. Times are relative to `origin_us` on the monotonic clock.
    pub(crate) fn start(pids: Vec<u32>, origin_us: u64) -> Self {
        let mut previous = RunQueueTimes::read(&pids);
        let (pids, current_pids) = watch::channel(pids);
        let (recorder, waits_us) = watch::channel(Vec::new());

        // The workload runs on the caller's thread, and a JVM has many threads to read.
        std::thread::spawn(move || {
            while !recorder.is_closed() {
                std::thread::sleep(CPU_WAIT_INTERVAL);
                let pids = current_pids.borrow().clone();
                let times = RunQueueTimes::read(&pids);

                let end_us = now_us().saturating_sub(origin_us);
                let wait_us = times.longest_wait_since(&previous);
                recorder.send_modify(|waits| waits.push((end_us, wait_us)));
                previous = times;
            }
        });
        Self { pids, waits_us }
    }

    /// Replaces the processes to measure.
    pub(crate) fn follow(&self, pids: Vec<u32>) {
        self.pids.send_replace(pids);
    }

    /// Returns the time of each reading, with the longest wait of a thread since the previous one.
    pub(crate) fn waits_us(&self) -> Vec<(u64, u64)> {
        self.waits_us.borrow().clone()
    }
}

/// Returns the total microseconds since boot in which some task waited for a CPU.
fn cpu_wait_us() -> Option<u64> {
    let text = std::fs::read_to_string("/proc/pressure/cpu").ok()?;
    let line = text.lines().find(|line| line.starts_with("some"))?;
    line.rsplit_once("total=")?.1.trim().parse().ok()
}

/// Returns a short description of the host, such as `Linux 6.18.44, 2 CPUs`.
#[must_use]
pub fn describe_host() -> String {
    let release = std::fs::read_to_string("/proc/sys/kernel/osrelease").unwrap_or_default();
    let count = std::thread::available_parallelism().map_or(1, usize::from);
    format!("Linux {}, {count} CPUs", release.trim())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_stall_parses_as_one() {
        let expected = StallMessage {
            stall: "300 ms",
            limit: "100ms",
            rest: "",
        };
        assert_eq!(
            StallMessage::parse("host stall 300 ms > 100ms"),
            Some(expected)
        );
        assert_eq!(
            StallMessage::parse("tasks waited for a CPU 99 % of the time"),
            None
        );
    }

    #[test]
    fn waits_of_concurrent_threads_are_not_added() {
        let times = |all: &[(&str, u64)]| {
            RunQueueTimes(all.iter().map(|(id, us)| (id.into(), *us)).collect())
        };
        let earlier = times(&[("1", 900), ("2", 10)]);
        let longest = |later| times(later).longest_wait_since(&earlier);
        assert_eq!(longest(&[("1", 920), ("2", 40)]), 30);
        assert_eq!(longest(&[("1", 920), ("3", 50)]), 50);
    }
}
