//! Process statistics from `/proc`.

use std::fs;

use nix::unistd::{SysconfVar, sysconf};

use crate::os::memory_limit;
use crate::status::ProcessStatus;

/// Field indexes in `/proc/self/stat`, counted from after the program name.
const USER_TICKS_FIELD: usize = 11;
const SYSTEM_TICKS_FIELD: usize = 12;
const THREADS_FIELD: usize = 17;
const START_TICKS_FIELD: usize = 19;

/// Returns the CPU, memory and thread statistics of this process. Unavailable values are 0.
pub(crate) fn status() -> ProcessStatus {
    let text = fs::read_to_string("/proc/self/stat").unwrap_or_default();
    let fields = text.rsplit_once(") ").map_or("", |(_, fields)| fields);
    let fields: Vec<&str> = fields.split(' ').collect();
    let field = |at: usize| parse_or_zero(fields.get(at).copied());
    let pages = fs::read_to_string("/proc/self/statm").unwrap_or_default();
    let mut pages = pages.split(' ').map(|count| parse_or_zero(Some(count)));
    let page = sysconf_or(SysconfVar::PAGE_SIZE, 4096);
    let boot = fs::read_to_string("/proc/stat").unwrap_or_default();
    let mut boot = boot.lines().filter_map(|line| line.strip_prefix("btime "));
    ProcessStatus {
        cpu_seconds: ticks_to_seconds(field(USER_TICKS_FIELD) + field(SYSTEM_TICKS_FIELD)),
        start_seconds: ticks_to_seconds(field(START_TICKS_FIELD))
            + ticks_to_seconds(parse_or_zero(boot.next()) * ticks_per_second()),
        virtual_bytes: pages.next().unwrap_or(0) * page,
        resident_bytes: pages.next().unwrap_or(0) * page,
        memory_max_bytes: memory_limit::process_limit(),
        threads: field(THREADS_FIELD),
    }
}

impl ProcessStatus {
    /// Returns the resident bytes of this process that no file backs.
    #[must_use]
    pub fn anonymous_bytes() -> u64 {
        let text = fs::read_to_string("/proc/self/statm").unwrap_or_default();
        let pages = |index| parse_or_zero(text.split(' ').nth(index));
        pages(1).saturating_sub(pages(2)) * sysconf_or(SysconfVar::PAGE_SIZE, 4096)
    }

    /// Returns the bytes of memory that the host, the cgroups and the resource limits allow.
    #[must_use]
    pub fn memory_limit_bytes() -> u64 {
        memory_limit::process_limit()
    }

    /// Returns the memory limit of this process's cgroup, if it has one, and the bytes of it that
    /// other processes use.
    #[must_use]
    pub fn container_limit_and_use_by_others() -> Option<(u64, u64)> {
        let (limit, used) = memory_limit::tightest_cgroup()?;
        Some((limit, used.saturating_sub(Self::anonymous_bytes())))
    }
}

fn parse_or_zero(text: Option<&str>) -> u64 {
    text.and_then(|text| text.trim().parse().ok()).unwrap_or(0)
}

fn sysconf_or(name: SysconfVar, default: u64) -> u64 {
    let value = sysconf(name).ok().flatten();
    value
        .and_then(|value| u64::try_from(value).ok())
        .unwrap_or(default)
}

/// Returns the number of clock ticks per second, the unit of process times in `/proc`.
fn ticks_per_second() -> u64 {
    sysconf_or(SysconfVar::CLK_TCK, 100)
}

#[expect(
    clippy::cast_precision_loss,
    reason = "a process lives for fewer than 2^52 ticks"
)]
fn ticks_to_seconds(ticks: u64) -> f64 {
    ticks as f64 / ticks_per_second() as f64
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn reports_plausible_process_statistics() {
        let status = status();
        assert!(status.threads > 0 && status.resident_bytes > 0);
        assert!(status.virtual_bytes >= status.resident_bytes);
        assert!(status.memory_max_bytes > status.resident_bytes);
        assert!(status.start_seconds > 1.7e9, "{status:?}");
    }
}
