//! Finds and kills the descendants of a server's start script.
//!
//! Many start scripts wait for the server instead of calling `exec`. Each server therefore gets its
//! own process group, which receives all signals, and a marker variable in its environment.
//! Descendants inherit the marker, so they can be found after they leave the group or the
//! supervisor exits.

use std::fs::File;
use std::io::Read as _;
use std::path::Path;
use std::time::{Duration, Instant};

use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;
use zklab_base::process_stat::{has_exited, processes, stat_in, stat_of};

/// Name of the environment variable that marks the processes of a lab.
const MARKER_VAR: &str = "ZKLAB_SERVER_OF";
/// Maximum time to wait for a process to complete an `exec`.
const EXEC_TIMEOUT: Duration = Duration::from_secs(1);

/// Returns the name and value of the marker variable for a supervisor's servers. The value includes
/// the lab's data directory, because process ids are reused.
#[must_use]
pub fn marker_env_var(supervisor: u32, data_dir: &Path) -> (&'static str, String) {
    (MARKER_VAR, format!("{supervisor}:{}", data_dir.display()))
}

/// Returns the running processes that carry this supervisor's marker, including the servers.
fn find_marked(supervisor: u32, data_dir: &Path) -> Vec<Pid> {
    let (name, value) = marker_env_var(supervisor, data_dir);
    let mark = format!("{name}={value}");
    processes()
        .filter_map(|(pid, entry)| {
            let has_mark = read_environ(&entry.path())?
                .split(|byte| *byte == 0)
                .any(|variable| variable == mark.as_bytes());
            has_mark.then(|| Pid::from_raw(pid.cast_signed()))
        })
        .collect()
}

/// Reads the environment of a process from `/proc`. Returns `None` if it belongs to another user or
/// has exited. The environment is briefly empty during an `exec`, so an empty read is retried.
fn read_environ(process: &Path) -> Option<Vec<u8>> {
    let (begin, mut buffer) = (Instant::now(), vec![0; 16 << 10]);
    loop {
        // Use a single read: after an `exec`, a second one would return end of file.
        let mut file = File::open(process.join("environ")).ok()?;
        let count = file.read(&mut buffer).ok()?;
        if count == buffer.len() {
            buffer.resize(2 * count, 0);
            continue;
        }
        if count > 0 || begin.elapsed() > EXEC_TIMEOUT {
            buffer.truncate(count);
            return Some(buffer);
        }
        let stat = stat_in(process)?;
        let is_loaded = stat.endcode != 0;
        let is_empty = stat.env_start == stat.env_end;
        if stat.vsize == 0 || is_loaded && is_empty {
            return None;
        }
        std::thread::yield_now();
    }
}

/// Kills all remaining marked processes, after the supervisor has stopped its servers or exited.
pub fn kill_marked_processes(supervisor: u32, data_dir: &Path) {
    let mut killed = Vec::new();
    loop {
        // Repeat, because a process can fork between being found and being killed.
        let mut found = find_marked(supervisor, data_dir);
        found.retain(|process| !killed.contains(process));
        if found.is_empty() {
            return;
        }
        for process in found {
            // Ignore the error: the process may have just exited.
            let _ = kill(process, Signal::SIGKILL);
            killed.push(process);
        }
    }
}

/// Returns true if a member of the process group has a thread that has not exited.
#[must_use]
pub(crate) fn is_group_alive(group: Pid) -> bool {
    if nix::sys::signal::killpg(group, None).is_err() {
        return false;
    }
    group_members(group.as_raw().unsigned_abs())
        .next()
        .is_some()
}

/// Returns the members of a process group that have a thread that has not exited.
pub(crate) fn group_members(group: u32) -> impl Iterator<Item = u32> {
    processes().map(|(pid, _)| pid).filter(move |pid| {
        stat_of(*pid).is_some_and(|stat| stat.pgrp == group.cast_signed() && !has_exited(&stat))
    })
}

#[cfg(test)]
mod tests {
    use std::os::unix::process::{CommandExt, ExitStatusExt};
    use std::process::{Command, Stdio};

    use super::*;

    #[test]
    fn group_is_alive_until_its_last_thread_exits() {
        let script = format!(
            "import ctypes, os, threading\n\
             threading.Thread(target=lambda: (os.read(0, 1), os._exit(0))).start()\n\
             ctypes.CDLL(None).syscall({}, 0)",
            nix::libc::SYS_exit
        );
        let mut process = Command::new("python3")
            .args(["-c", &script])
            .stdin(Stdio::piped())
            .process_group(0)
            .spawn()
            .unwrap();
        let group = Pid::from_raw(process.id().cast_signed());

        while !zklab_base::process_stat::is_zombie(&stat_of(group).unwrap()) {
            std::thread::yield_now();
        }
        assert!(is_group_alive(group));

        drop(process.stdin.take());
        while stat_of(group).unwrap().num_threads > 1 {
            std::thread::yield_now();
        }
        assert!(!is_group_alive(group));
        assert!(process.wait().unwrap().success());
    }

    #[test]
    fn finds_process_during_exec() {
        let (supervisor, data_dir) = (u32::MAX, Path::new("/elsewhere"));
        let (name, word) = marker_env_var(supervisor, data_dir);
        for _ in 0..50 {
            let mut process = Command::new("env")
                .args(["env"; 200])
                .args(["sleep", "20"])
                .env(name, &word)
                .spawn()
                .unwrap();
            kill_marked_processes(supervisor, data_dir);
            let signal = process.wait().unwrap().signal();
            assert_eq!(signal, Some(Signal::SIGKILL as i32));
        }
    }

    #[test]
    fn finds_descendants_outside_process_group() {
        // No process has this id.
        let (supervisor, data_dir) = (u32::MAX, Path::new("/nowhere"));
        let (name, word) = marker_env_var(supervisor, data_dir);
        let mut script = Command::new("sh")
            .args(["-c", "setsid sleep 60 & sleep 60 & wait"])
            .env(name, word)
            .process_group(0)
            .spawn()
            .unwrap();
        let group = Pid::from_raw(script.id().cast_signed());
        // The shell and its two `sleep` children.
        while find_marked(supervisor, data_dir).len() < 3 {
            std::thread::yield_now();
        }
        assert!(is_group_alive(group));
        kill_marked_processes(supervisor, data_dir);
        script.wait().unwrap();
        while !find_marked(supervisor, data_dir).is_empty() || is_group_alive(group) {
            std::thread::yield_now();
        }
    }
}
