//! Resource usage of the servers: the kernel's counters from `/proc`, and fsync counts from `mntr`.

use std::fs;
use std::io::{Read as _, Write as _};
use std::net::{Shutdown, SocketAddr, TcpStream};
use std::thread::{self, JoinHandle};
use std::time::Duration;

use procfs::process::Process;
use serde::{Deserialize, Serialize};
use zklab_base::process_stat::Stat;

/// Clock ticks per second in `/proc` (`USER_HZ`). Linux has never changed this value.
pub(crate) const TICKS_PER_SECOND: u64 = 100;
/// Timeout for the `mntr` command.
const MNTR_TIMEOUT: Duration = Duration::from_secs(10);

/// Resource counters, summed over a set of processes.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct ResourceUsage {
    /// User and system time, in µs.
    pub cpu_us: u64,
    /// Bytes passed to write system calls. These go to files and, for some servers, also to
    /// sockets.
    pub written: u64,
    /// Bytes written to disk, in whole pages.
    #[serde(default)]
    pub disk: u64,
    /// Number of write system calls.
    pub write_calls: u64,
    /// Resident memory, in bytes.
    pub resident: u64,
    /// The part of the resident memory that no file backs, in bytes. The kernel can reclaim the rest.
    #[serde(default)]
    pub anonymous: u64,
    /// Peak resident memory in bytes since the last [`reset_peaks`].
    #[serde(default)]
    pub peak: u64,
}

impl ResourceUsage {
    /// Reads the counters of these processes. A process that has exited contributes zero.
    #[must_use]
    pub fn of(pids: &[u32]) -> Self {
        pids.iter().fold(Self::default(), |sum, pid| {
            let one = Self::of_one(*pid).unwrap_or_default();
            Self {
                cpu_us: sum.cpu_us + one.cpu_us,
                written: sum.written + one.written,
                disk: sum.disk + one.disk,
                write_calls: sum.write_calls + one.write_calls,
                resident: sum.resident + one.resident,
                anonymous: sum.anonymous + one.anonymous,
                peak: sum.peak + one.peak,
            }
        })
    }

    /// Returns the usage since `before`. The memory values are those of `self`.
    #[must_use]
    pub fn since(&self, before: &Self) -> Self {
        Self {
            cpu_us: self.cpu_us.saturating_sub(before.cpu_us),
            written: self.written.saturating_sub(before.written),
            disk: self.disk.saturating_sub(before.disk),
            write_calls: self.write_calls.saturating_sub(before.write_calls),
            resident: self.resident,
            anonymous: self.anonymous,
            peak: self.peak,
        }
    }

    fn of_one(pid: u32) -> Option<Self> {
        let process = Process::new(pid.try_into().ok()?).ok()?;
        let status = process.status().ok()?;
        // A kernel without I/O accounting has no such file.
        let io = process.io().ok();
        Some(Self {
            cpu_us: cpu_ticks(&process.stat().ok()?) * (1_000_000 / TICKS_PER_SECOND),
            written: io.map_or(0, |io| io.wchar),
            disk: io.map_or(0, |io| io.write_bytes),
            write_calls: io.map_or(0, |io| io.syscw),
            resident: status.vmrss? * 1024,
            anonymous: status.rssanon.unwrap_or(0) * 1024,
            peak: status.vmhwm.unwrap_or(0) * 1024,
        })
    }
}

/// Resets [`ResourceUsage::peak`] of these processes to their current resident memory. If the
/// kernel does not support this, the peak covers each process's whole lifetime.
pub fn reset_peaks(pids: &[u32]) {
    for pid in pids {
        let _ = fs::write(format!("/proc/{pid}/clear_refs"), "5");
    }
}

/// `mntr` requests in flight, which fetch the servers' fsync counts and other counters.
#[derive(Debug)]
pub struct PendingMntr {
    threads: Vec<JoinHandle<Option<String>>>,
}

impl PendingMntr {
    /// Sends `mntr` to all servers without waiting. A loaded server responds slowly, and the load
    /// generator must not block on it.
    #[must_use]
    pub fn send(servers: &[SocketAddr]) -> Self {
        let asking = servers.iter().map(|server| {
            let server = *server;
            thread::spawn(move || fetch_mntr(server).ok())
        });
        Self {
            threads: asking.collect(),
        }
    }

    /// Waits for all responses. Returns `None` if a server did not respond, for example because it
    /// is down or `mntr` is disabled.
    #[must_use]
    pub fn wait(self) -> Option<MntrResponses> {
        let answers = self.threads.into_iter().map(|asking| asking.join().ok()?);
        answers.collect::<Option<_>>().map(MntrResponses)
    }
}

/// The `mntr` response of each server.
#[derive(Debug)]
pub struct MntrResponses(Vec<String>);

impl MntrResponses {
    /// Key of the counter of transaction log fsyncs.
    pub const FSYNC_COUNT_KEY: &str = "zk_cnt_fsynctime";

    /// Returns the sum of a counter over all servers, or `None` if a server did not report it.
    #[must_use]
    pub fn sum(&self, name: &str) -> Option<u64> {
        let name = format!("{name}\t");
        self.0.iter().map(|text| number_after(text, &name)).sum()
    }
}

/// Sends `mntr` and returns the response.
fn fetch_mntr(server: SocketAddr) -> std::io::Result<String> {
    let mut stream = TcpStream::connect_timeout(&server, MNTR_TIMEOUT)?;
    stream.set_read_timeout(Some(MNTR_TIMEOUT))?;
    stream.write_all(b"mntr")?;
    let _ = stream.shutdown(Shutdown::Write);
    let mut text = String::new();
    stream.read_to_string(&mut text)?;
    Ok(text)
}

/// Returns user plus system time, in clock ticks.
pub(crate) fn cpu_ticks(stat: &Stat) -> u64 {
    stat.utime + stat.stime
}

fn number_after(text: &str, name: &str) -> Option<u64> {
    let line = text.lines().find_map(|line| line.strip_prefix(name))?;
    line.split_whitespace().next()?.parse().ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn reads_usage_of_own_process() {
        let own = ResourceUsage::of(&[std::process::id()]);
        assert!(own.resident > 1 << 20, "{own:?}");
        assert!((1..own.resident).contains(&own.anonymous), "{own:?}");
        assert_eq!(ResourceUsage::of(&[u32::MAX]), ResourceUsage::default());
    }
}
