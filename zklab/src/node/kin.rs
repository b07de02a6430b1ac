//! Finds and kills the descendants of a server's start script.
//!
//! Many start scripts wait for the server instead of calling `exec`. Each server therefore gets its
//! own process group, which receives all signals, and a marker variable in its environment.
//! Descendants inherit the marker, so they can be found after they leave the group or the
//! supervisor exits.

use std::fs::{self, File};
use std::io::Read as _;
use std::path::Path;
use std::time::{Duration, Instant};

use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;

/// Name of the environment variable that marks the processes of a lab.
const MARK: &str = "ZKLAB_SERVER_OF";
/// Maximum time to wait for a process to complete an `exec`.
const EXEC_PATIENCE: Duration = Duration::from_secs(1);

/// Returns the name and value of the marker variable for a supervisor's servers. The value includes
/// the lab's data directory, because process ids are reused.
#[must_use]
pub fn mark(supervisor: u32, place: &Path) -> (&'static str, String) {
    (MARK, format!("{supervisor}:{}", place.display()))
}

/// Returns the running processes that carry this supervisor's marker, including the servers.
fn of(supervisor: u32, place: &Path) -> Vec<Pid> {
    let (name, word) = mark(supervisor, place);
    let mark = format!("{name}={word}");
    let Ok(entries) = fs::read_dir("/proc") else {
        return Vec::new();
    };
    entries
        .flatten()
        .filter_map(|entry| {
            let number: i32 = entry.file_name().to_str()?.parse().ok()?;
            let has_mark = environment(&entry.path())?
                .split(|byte| *byte == 0)
                .any(|word| word == mark.as_bytes());
            has_mark.then(|| Pid::from_raw(number))
        })
        .collect()
}

/// Reads the environment of a process from `/proc`. Returns `None` if it belongs to another user or
/// has exited. The environment is briefly empty during an `exec`, so an empty read is retried.
fn environment(process: &Path) -> Option<Vec<u8>> {
    let (begin, mut words) = (Instant::now(), vec![0; 16 << 10]);
    loop {
        // Use a single read: after an `exec`, a second one would return end of file.
        let mut file = File::open(process.join("environ")).ok()?;
        let count = file.read(&mut words).ok()?;
        if count == words.len() {
            words.resize(2 * count, 0);
            continue;
        }
        if count > 0 || begin.elapsed() > EXEC_PATIENCE {
            words.truncate(count);
            return Some(words);
        }
        let stat = fs::read_to_string(process.join("stat")).ok()?;
        // Field numbers are from proc_pid_stat(5). Field 2, the command, may contain any character.
        let fields = stat.rsplit_once(')')?.1;
        let [vsize, endcode, env_start, env_end] =
            [23, 27, 50, 51].map(|number| fields.split_whitespace().nth(number - 3));
        if vsize == Some("0") || endcode != Some("0") && env_start == env_end {
            return None;
        }
        std::thread::yield_now();
    }
}

/// Kills all remaining marked processes, after the supervisor has stopped its servers or exited.
pub fn end(supervisor: u32, place: &Path) {
    let mut ended = Vec::new();
    loop {
        // Repeat, because a process can fork between being found and being killed.
        let mut found = of(supervisor, place);
        found.retain(|process| !ended.contains(process));
        if found.is_empty() {
            return;
        }
        for process in found {
            // Ignore the error: the process may have just exited.
            let _ = kill(process, Signal::SIGKILL);
            ended.push(process);
        }
    }
}

/// Returns true if the process group has a member that is not a zombie.
#[must_use]
pub fn is_left(group: Pid) -> bool {
    if nix::sys::signal::killpg(group, None).is_err() {
        return false;
    }
    let Ok(entries) = fs::read_dir("/proc") else {
        return false;
    };
    entries.flatten().any(|entry| {
        let stat = fs::read_to_string(entry.path().join("stat")).unwrap_or_default();
        // After the command, which may contain any character, come the state, parent and group.
        let mut words = stat
            .rsplit_once(')')
            .map_or("", |(_, rest)| rest)
            .split_whitespace();
        let state = words.next();
        let of_group = words.nth(1).and_then(|word| word.parse().ok()) == Some(group.as_raw());
        of_group && state.is_some_and(|state| state != "Z" && state != "X")
    })
}

#[cfg(test)]
mod tests {
    use std::os::unix::process::{CommandExt, ExitStatusExt};
    use std::process::Command;

    use super::*;

    #[test]
    fn a_process_is_found_while_it_becomes_another_program() {
        let (supervisor, place) = (u32::MAX, Path::new("/elsewhere"));
        let (name, word) = mark(supervisor, place);
        for _ in 0..50 {
            let mut process = Command::new("env")
                .args(["env"; 200])
                .args(["sleep", "20"])
                .env(name, &word)
                .spawn()
                .unwrap();
            end(supervisor, place);
            let signal = process.wait().unwrap().signal();
            assert_eq!(signal, Some(Signal::SIGKILL as i32));
        }
    }

    #[test]
    fn what_a_script_has_begun_is_found_wherever_it_went() {
        // No process has this id.
        let (supervisor, place) = (u32::MAX, Path::new("/nowhere"));
        let (name, word) = mark(supervisor, place);
        let mut script = Command::new("sh")
            .args(["-c", "setsid sleep 60 & sleep 60 & wait"])
            .env(name, word)
            .process_group(0)
            .spawn()
            .unwrap();
        let group = Pid::from_raw(script.id().cast_signed());
        // The shell and its two `sleep` children.
        while of(supervisor, place).len() < 3 {
            std::thread::yield_now();
        }
        assert!(is_left(group));
        end(supervisor, place);
        script.wait().unwrap();
        while !of(supervisor, place).is_empty() || is_left(group) {
            std::thread::yield_now();
        }
    }
}
