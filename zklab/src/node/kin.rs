//! Everything that a server's start script has begun.
//!
//! Most people start their servers by a script, and many scripts do not become the server (`exec`) but wait for it. So a
//! server has a process group of its own, which gets every signal, and a word in its environment, which its children
//! inherit wherever they go: by that they are found when the group or the supervisor is gone.

use std::fs::{self, File};
use std::io::Read as _;
use std::path::Path;
use std::time::{Duration, Instant};

use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;

/// The variable with that word.
const MARK: &str = "ZKLAB_SERVER_OF";
/// How long a process is waited for that is becoming another program.
const EXEC_PATIENCE: Duration = Duration::from_secs(1);

/// The variable and the word for the servers of this supervisor, whose data are at this place: numbers of processes come
/// again.
#[must_use]
pub fn mark(supervisor: u32, place: &Path) -> (&'static str, String) {
    (MARK, format!("{supervisor}:{}", place.display()))
}

/// The processes that belong to servers of this supervisor, the servers among them, and run.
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

/// That of somebody else cannot be read, and that of one that has ended is empty. So it is, for a moment, during an `exec`.
fn environment(process: &Path) -> Option<Vec<u8>> {
    let (begin, mut words) = (Instant::now(), vec![0; 16 << 10]);
    loop {
        // In one piece: behind an `exec` a second read would find the end.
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
        // By their numbers in proc_pid_stat(5); the first two end with the command, which may hold anything.
        let fields = stat.rsplit_once(')')?.1;
        let [vsize, endcode, env_start, env_end] =
            [23, 27, 50, 51].map(|number| fields.split_whitespace().nth(number - 3));
        if vsize == Some("0") || endcode != Some("0") && env_start == env_end {
            return None;
        }
        std::thread::yield_now();
    }
}

/// Ends what is left of the servers of a supervisor that has ended them, or has ended itself.
pub fn end(supervisor: u32, place: &Path) {
    let mut ended = Vec::new();
    loop {
        // Until they were ended they could begin others.
        let mut found = of(supervisor, place);
        found.retain(|process| !ended.contains(process));
        if found.is_empty() {
            return;
        }
        for process in found {
            // It may have ended this moment.
            let _ = kill(process, Signal::SIGKILL);
            ended.push(process);
        }
    }
}

/// Whether a process runs in this group; one that has ended and was not waited for does not count.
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
        // Behind the command, which may hold anything: state, parent, group.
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
        // No process has this number.
        let (supervisor, place) = (u32::MAX, Path::new("/nowhere"));
        let (name, word) = mark(supervisor, place);
        let mut script = Command::new("sh")
            .args(["-c", "setsid sleep 60 & sleep 60 & wait"])
            .env(name, word)
            .process_group(0)
            .spawn()
            .unwrap();
        let group = Pid::from_raw(script.id().cast_signed());
        // The shell, and two that sleep.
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
