//! Reads the state of processes and threads from `/proc`.

use std::fmt::Display;
use std::fs;
use std::path::Path;

use procfs::FromRead;
use procfs::process::Process;
pub use procfs::process::Stat;

/// Reads the `stat` file of a process. Returns `None` if the process no longer exists.
pub fn stat_of(pid: impl Display) -> Option<Stat> {
    stat_in(Path::new(&format!("/proc/{pid}")))
}

/// Reads the `stat` file in the directory of a process or thread.
pub fn stat_in(dir: &Path) -> Option<Stat> {
    Stat::from_file(dir.join("stat")).ok()
}

/// Returns the id of a process's parent.
pub fn parent_of(pid: impl Display) -> Option<u32> {
    Some(stat_of(pid)?.ppid.unsigned_abs())
}

/// Returns when a process started, in clock ticks since the host's boot. The time distinguishes it
/// from a later process with the same id.
pub fn start_ticks(pid: u32) -> Option<u64> {
    Some(stat_of(pid)?.starttime)
}

/// Returns the resident memory of a process.
pub fn resident_bytes(pid: impl Display) -> Option<u64> {
    Some(stat_of(pid)?.rss * procfs::page_size())
}

/// Returns true if a signal has stopped the process.
pub fn is_stopped(stat: &Stat) -> bool {
    stat.state == 'T'
}

/// Returns true if the thread, or the main thread of the process, has exited.
pub fn is_zombie(stat: &Stat) -> bool {
    matches!(stat.state, 'Z' | 'X')
}

/// Returns true if all threads have exited. Until then, the process keeps its ports and locks.
pub fn has_exited(stat: &Stat) -> bool {
    is_zombie(stat) && stat.num_threads <= 1
}

/// Returns true if this process ignores the signal with this number.
pub fn is_signal_ignored(number: i32) -> bool {
    let status = Process::myself().and_then(|process| process.status());
    status.is_ok_and(|status| status.sigign >> (number - 1) & 1 == 1)
}

/// Returns the id and the directory of each process. Returns none if `/proc` cannot be read.
pub fn processes() -> impl Iterator<Item = (u32, fs::DirEntry)> {
    let entries = fs::read_dir("/proc").into_iter().flatten().flatten();
    entries.filter_map(|entry| Some((entry.file_name().to_str()?.parse().ok()?, entry)))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn name_may_contain_any_byte() {
        let dir = tempfile::tempdir().unwrap();
        for byte in 1..=u8::MAX {
            let line = [
                b"7 (a) Z (",
                &[byte][..],
                b") T 1 9",
                &b" 0".repeat(47),
                b"\n",
            ];
            fs::write(dir.path().join("stat"), line.concat()).unwrap();
            let stat = stat_in(dir.path()).unwrap();
            assert!(is_stopped(&stat) && !is_zombie(&stat) && stat.comm.starts_with("a) Z ("));
            assert_eq!((stat.ppid, stat.pgrp), (1, 9));
        }
    }

    #[test]
    fn reads_only_an_existing_process() {
        let parent = std::os::unix::process::parent_id();
        assert_eq!(parent_of(std::process::id()), Some(parent));
        assert_eq!(parent_of(u32::MAX), None);
    }
}
