//! Measures the CPU use of other processes during a benchmark, because results from a busy host are
//! unreliable.

use std::collections::{BTreeMap, BTreeSet};
use std::thread::available_parallelism;
use std::time::Instant;

use procfs::{Current, CurrentSI, KernelStats, LoadAverage};
use serde::{Deserialize, Serialize};
use zklab_base::process_stat::{self, Stat, stat_of};

use crate::usage::{TICKS_PER_SECOND, cpu_ticks};

/// Fraction of all CPUs above which other load is considered to disturb a measurement.
const OTHER_CPU_SHARE_MAX: f64 = 0.05;

/// CPU use of unrelated processes during a measurement.
#[derive(Clone, Copy, Debug, PartialEq, Serialize, Deserialize)]
pub struct HostLoad {
    /// Average number of CPUs that other processes used.
    pub processors: f64,
    /// Average number of CPUs that the hypervisor withheld from this virtual machine (steal time).
    #[serde(default)]
    pub stolen: f64,
    /// Number of available CPUs.
    pub of: usize,
    /// One-minute load average at the end of the measurement, including the benchmark's own load.
    pub load_average: f64,
}

impl HostLoad {
    /// Returns true if other processes used enough CPU time to affect the measurement.
    #[must_use]
    pub fn is_busy(&self) -> bool {
        self.processors > OTHER_CPU_SHARE_MAX * self.of as f64
    }

    /// Returns true if the steal time was high enough to affect the measurement.
    #[must_use]
    pub fn has_high_steal(&self) -> bool {
        self.stolen > OTHER_CPU_SHARE_MAX * self.of as f64
    }
}

/// Snapshot of the CPU counters from which a [`HostLoad`] is measured.
#[derive(Clone, Copy, Debug)]
pub struct HostLoadMeter {
    at: Instant,
    other_process_ticks: u64,
    steal_ticks: u64,
}

impl HostLoadMeter {
    /// Starts a measurement at the current time.
    #[must_use]
    pub fn start() -> Self {
        Self {
            at: Instant::now(),
            other_process_ticks: ticks_of_others(&processes()),
            steal_ticks: stolen_ticks(),
        }
    }

    /// Returns the CPU use of other processes since the measurement started.
    #[must_use]
    pub fn finish(self) -> HostLoad {
        let used = ticks_of_others(&processes()).saturating_sub(self.other_process_ticks);
        let seconds = self.at.elapsed().as_secs_f64().max(1e-3);
        HostLoad {
            processors: used as f64 / TICKS_PER_SECOND as f64 / seconds,
            stolen: stolen_ticks().saturating_sub(self.steal_ticks) as f64
                / TICKS_PER_SECOND as f64
                / seconds,
            of: available_parallelism().map_or(1, usize::from),
            load_average: LoadAverage::current().map_or(0.0, |load| load.one.into()),
        }
    }
}

fn stolen_ticks() -> u64 {
    KernelStats::current().map_or(0, |stats| stats.total.steal.unwrap_or(0))
}

/// Parent and CPU time of a process, from `/proc/PID/stat`.
#[derive(Clone, Copy, Debug)]
struct ProcessCpuStat {
    parent: u32,
    /// CPU time of the process and its reaped children, so that the time of an exited child is not
    /// lost.
    ticks: u64,
}

fn processes() -> BTreeMap<u32, ProcessCpuStat> {
    process_stat::processes()
        .filter_map(|(pid, _)| Some((pid, cpu_stat(&stat_of(pid)?))))
        .collect()
}

fn cpu_stat(stat: &Stat) -> ProcessCpuStat {
    ProcessCpuStat {
        parent: stat.ppid.unsigned_abs(),
        ticks: cpu_ticks(stat) + (stat.cutime + stat.cstime).unsigned_abs(),
    }
}

/// Returns the CPU time of all processes except this one, its descendants and kernel threads, which
/// work on behalf of any process.
fn ticks_of_others(processes: &BTreeMap<u32, ProcessCpuStat>) -> u64 {
    const KTHREADD_PID: u32 = 2;
    let mut ours = BTreeSet::from([std::process::id(), KTHREADD_PID]);
    loop {
        let children = processes
            .iter()
            .filter(|(_, one)| ours.contains(&one.parent));
        let children: Vec<u32> = children.map(|(pid, _)| *pid).collect();
        let before = ours.len();
        ours.extend(children);
        if ours.len() == before {
            break;
        }
    }
    let others = processes.iter().filter(|(pid, _)| !ours.contains(pid));
    others.map(|(_, one)| one.ticks).sum()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn descendants_and_kernel_threads_are_excluded() {
        let own = std::process::id();
        let one = |parent, ticks| ProcessCpuStat { parent, ticks };
        let all = BTreeMap::from([
            (1, one(0, 7)),
            (2, one(0, 100)),
            (3, one(2, 1000)),
            (own, one(1, 10_000)),
            (own + 1, one(own + 2, 20_000)),
            (own + 2, one(own, 30_000)),
            (own + 3, one(1, 5)),
        ]);
        assert_eq!(ticks_of_others(&all), 12);
        let stat = "7 (a b) c) S 1 7 7 0 -1 0 0 0 0 0 12 34 1 2".to_owned() + &" 0".repeat(35);
        let read = cpu_stat(&procfs::FromRead::from_read(stat.as_bytes()).unwrap());
        assert_eq!((read.parent, read.ticks), (1, 49));
    }

    #[test]
    fn low_host_load_is_no_disturbance() {
        let others = |processors| HostLoad {
            processors,
            stolen: processors,
            of: 2,
            load_average: 1.0,
        };
        assert!(others(0.7).is_busy() && !others(0.05).is_busy());
        assert!(others(0.7).has_high_steal() && !others(0.05).has_high_steal());
    }
}
