//! What the threads of zkd servers wait for, and what more processors would bring.

use std::fs;

/// Processor time in ns of these processes' first threads, which run zkd's core, and of their threads for clients.
#[must_use]
pub fn thread_times(pids: &[u32]) -> [u64; 2] {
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

/// How many times the rate of one thread `threads` reach, each on a processor of its own, if the share `serial` of the work can
/// be done by only one at a time. They are added one by one to a closed queue (mean value analysis): each newcomer finds the
/// queue that the others make.
#[must_use]
pub fn growth(serial: f64, threads: u32) -> f64 {
    let (mut rate, mut queue) = (0.0, 0.0);
    for count in 1..=threads {
        let stay = serial * (1.0 + queue);
        rate = f64::from(count) / (1.0 - serial + stay);
        queue = rate * stay;
    }
    rate
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn growth_ends_where_the_serial_share_fills_a_processor() {
        for (serial, threads, rate) in
            [(0.0, 8, 8.0), (1.0, 8, 1.0), (0.5, 2, 1.6), (0.25, 64, 4.0)]
        {
            assert!((growth(serial, threads) - rate).abs() < 1e-6, "{serial}");
        }
    }
}
