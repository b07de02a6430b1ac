//! Measures the CPU time of zkd's threads and estimates how throughput scales with more CPUs.

use std::fs;

/// Returns the CPU time in ns of the main threads of these processes, which run zkd's driver, and
/// of their client threads.
#[must_use]
pub fn driver_and_client_cpu_ns(pids: &[u32]) -> [u64; 2] {
    let mut times = [0; 2];
    for pid in pids {
        let tasks = fs::read_dir(format!("/proc/{pid}/task"));
        for task in tasks.into_iter().flatten().flatten() {
            let read = |name| fs::read_to_string(task.path().join(name)).unwrap_or_default();
            let ns = read("schedstat").split(' ').next().map(str::parse::<u64>);
            let ns = ns.and_then(Result::ok).unwrap_or(0);
            if task.file_name() == pid.to_string().as_str() {
                times[0] += ns;
            } else if read("comm").trim() == "clients" {
                times[1] += ns;
            }
        }
    }
    times
}

/// Returns the speedup of `threads` threads over one, if each has its own CPU and the fraction
/// `serial` of the work is serialized.
///
/// Uses mean value analysis of a closed queueing network: threads are added one at a time, and each
/// finds the queue that the previous ones produce.
#[must_use]
pub fn amdahl_speedup(serial: f64, threads: u32) -> f64 {
    let (mut rate, mut queue) = (0.0, 0.0);
    for count in 1..=threads {
        let residence_time = serial * (1.0 + queue);
        rate = f64::from(count) / (1.0 - serial + residence_time);
        queue = rate * residence_time;
    }
    rate
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn speedup_is_limited_by_serial_fraction() {
        for (serial, threads, rate) in
            [(0.0, 8, 8.0), (1.0, 8, 1.0), (0.5, 2, 1.6), (0.25, 64, 4.0)]
        {
            assert!(
                (amdahl_speedup(serial, threads) - rate).abs() < 1e-6,
                "{serial}"
            );
        }
    }
}
