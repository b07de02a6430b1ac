//! Patches the vDSO of a stopped process.

use std::fs;
use std::path::Path;
use std::time::{Duration, Instant};

use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;
use zklab_base::error::{ErrorContext, Exit, LabError};
use zklab_base::process_stat::{self, is_zombie, stat_in, stat_of};

use super::stub::{JUMP_BYTES, build_stub, encode_jump};
use super::vdso::{Vdso, vdso_range};
use super::{Skew, process_code};

/// Maximum time for a process to stop. A thread that waits for disk I/O stops only after the I/O
/// completes.
const STOP_TIMEOUT: Duration = Duration::from_secs(5);
/// Delay between two checks of whether the process can be patched.
const PATCHABLE_POLL_INTERVAL: Duration = Duration::from_micros(100);

/// Patches the time functions of a process to return skewed time, or restores them if `skew` is
/// `None`.
pub(super) fn patch(pid: u32, vdso: &Vdso, skew: Option<Skew>) -> Result<(), LabError> {
    let context = || format!("cannot set the clock of process {pid}");
    let begin = wait_for_vdso(pid)?
        .ok_or_else(|| LabError::environment(format!("{}: the process has no vDSO", context())))?;

    let stopped = StopGuard::stop(pid)?;
    let deadline = Instant::now() + STOP_TIMEOUT;
    while let Some(reason) = stopped.patch_blocker(vdso, begin)? {
        if Instant::now() > deadline {
            return Err(LabError::new(
                Exit::Missed,
                format!("{}: {reason}", context()),
            ));
        }
        stopped.run_briefly()?;
    }

    let thread = stopped.last_stopped_thread();
    let write = |at: usize, bytes: &[u8]| {
        process_code::write(thread, begin + at, bytes, deadline).doing(context)
    };
    match skew {
        Some(skew) => {
            write(vdso.stub_offset, &build_stub(skew))?;
            for (at, _, to) in vdso.functions() {
                write(at, &encode_jump(at, vdso.stub_offset + to))?;
            }
        }
        // Leave the stub in place, because a thread may be executing it.
        None => {
            for (at, original, _) in vdso.functions() {
                write(at, original)?;
            }
        }
    }
    Ok(())
}

/// Returns the address of a process's vDSO, or `None` if it has none.
///
/// `spawn` returns as soon as `exec` has closed the child's descriptors, and the kernel maps the
/// vDSO only after that. A process that has just been started may therefore not have one yet.
fn wait_for_vdso(pid: u32) -> Result<Option<usize>, LabError> {
    let deadline = Instant::now() + STOP_TIMEOUT;
    loop {
        if let Some((begin, _)) = vdso_range(&pid.to_string())? {
            return Ok(Some(begin));
        }
        if stat_of(pid).is_none_or(|stat| is_zombie(&stat)) || Instant::now() > deadline {
            return Ok(None);
        }
        std::thread::sleep(PATCHABLE_POLL_INTERVAL);
    }
}

/// Guard that keeps a process stopped until it is dropped. A process that was already stopped stays
/// stopped.
struct StopGuard {
    pid: Pid,
    was_stopped: bool,
}

impl StopGuard {
    fn stop(pid: u32) -> Result<Self, LabError> {
        let guard = Self {
            pid: Pid::from_raw(pid.cast_signed()),
            was_stopped: is_stopped(format!("/proc/{pid}")),
        };
        guard.signal(Signal::SIGSTOP)?;
        Ok(guard)
    }

    fn signal(&self, signal: Signal) -> Result<(), LabError> {
        kill(self.pid, signal).doing(|| format!("cannot send {signal} to process {}", self.pid))
    }

    /// Returns the reason why the process cannot be patched yet, if any.
    fn patch_blocker(&self, vdso: &Vdso, begin: usize) -> Result<Option<String>, LabError> {
        let dir = format!("/proc/{}/task", self.pid);
        let threads = fs::read_dir(&dir).doing(|| format!("cannot read {dir}"))?;

        // Once one thread has handled SIGSTOP, the stop is pending for all. Until then, a thread
        // that is blocked in the kernel could return to user space.
        let mut any_stopped = false;
        for thread in threads.flatten() {
            let path = thread.path();
            any_stopped |= is_stopped(&path);
            let Ok(call) = fs::read_to_string(path.join("syscall")) else {
                // The thread has exited.
                continue;
            };

            // A thread that is blocked in the kernel stops before it returns to user space.
            let is_blocked = call
                .split_whitespace()
                .next()
                .is_some_and(|word| word != "running");
            if !is_blocked {
                return Ok(Some("the process did not stop".to_owned()));
            }

            let pc = call
                .split_whitespace()
                .last()
                .and_then(|word| usize::from_str_radix(word.trim_start_matches("0x"), 16).ok());
            let is_inside_jump = |at: usize| {
                vdso.functions().any(|(entry, _, _)| {
                    (begin + entry + 1..begin + entry + JUMP_BYTES).contains(&at)
                })
            };
            if pc.is_some_and(is_inside_jump) {
                return Ok(Some(
                    "the process is executing the code that must be patched".to_owned(),
                ));
            }
        }

        Ok((!any_stopped).then(|| "the process did not stop".to_owned()))
    }

    /// Returns a stopped thread. The main one is the last choice, because tracing it produces a
    /// status for the process's parent.
    fn last_stopped_thread(&self) -> i32 {
        let threads = fs::read_dir(format!("/proc/{}/task", self.pid));
        let threads = threads.into_iter().flatten().flatten();
        threads
            .filter(|thread| is_stopped(thread.path()))
            .filter_map(|thread| thread.file_name().to_str()?.parse().ok())
            .last()
            .unwrap_or(self.pid.as_raw())
    }

    /// Lets the process run briefly, unless it was already stopped before this guard.
    fn run_briefly(&self) -> Result<(), LabError> {
        std::thread::sleep(PATCHABLE_POLL_INTERVAL);
        if !self.was_stopped {
            self.signal(Signal::SIGCONT)?;
            std::thread::yield_now();
            self.signal(Signal::SIGSTOP)?;
            std::thread::sleep(PATCHABLE_POLL_INTERVAL);
        }
        Ok(())
    }
}

impl Drop for StopGuard {
    fn drop(&mut self) {
        if !self.was_stopped {
            // The process may have exited.
            let _ = kill(self.pid, Signal::SIGCONT);
        }
    }
}

/// Returns true if the process or thread with this directory in `/proc` is stopped.
fn is_stopped(dir: impl AsRef<Path>) -> bool {
    stat_in(dir.as_ref()).is_some_and(|stat| process_stat::is_stopped(&stat))
}

#[cfg(target_arch = "x86_64")]
#[cfg(test)]
mod tests {
    use std::io::{BufRead, BufReader, Write};
    use std::process::{Child, ChildStdout, Command, Stdio};
    use std::time::{SystemTime, UNIX_EPOCH};

    use super::super::set_process_skew;
    use super::*;

    /// Child process that prints the results of `time` and `gettimeofday` on request.
    struct ClockProcess {
        child: Child,
        stdout: BufReader<ChildStdout>,
    }

    impl ClockProcess {
        fn new() -> Self {
            let script = "while read -r _; do printf '%(%s)T %s\\n' -1 \"$EPOCHREALTIME\"; done";
            let mut child = Command::new("bash")
                .args(["-c", script])
                .env("LC_ALL", "C")
                .stdin(Stdio::piped())
                .stdout(Stdio::piped())
                .spawn()
                .unwrap();
            let stdout = BufReader::new(child.stdout.take().unwrap());
            let mut clock = Self { child, stdout };
            // Wait for one reply, which proves that the child has executed bash.
            clock.read_time();
            clock
        }

        /// Returns the seconds since 1970 according to `time` and to `gettimeofday`.
        fn read_time(&mut self) -> (i64, f64) {
            writeln!(self.child.stdin.as_ref().unwrap()).unwrap();
            let mut line = String::new();
            self.stdout.read_line(&mut line).unwrap();
            let (time, timeofday) = line.trim().split_once(' ').unwrap();
            (time.parse().unwrap(), timeofday.parse().unwrap())
        }
    }

    impl Drop for ClockProcess {
        fn drop(&mut self) {
            // Both calls fail harmlessly if the child was already reaped.
            let _ = self.child.kill();
            let _ = self.child.wait();
        }
    }

    fn now() -> f64 {
        SystemTime::now()
            .duration_since(UNIX_EPOCH)
            .unwrap()
            .as_secs_f64()
    }

    /// Returns by how many seconds the child's time deviates from the real time plus `offset`.
    fn clock_error(clock: &mut ClockProcess, offset: f64) -> f64 {
        let before = now();
        let (time, timeofday) = clock.read_time();
        let after = now();
        let outside = |shown: f64, slack: f64| {
            let (low, high) = (before + offset - slack, after + offset);
            (low - shown).max(shown - high).max(0.0)
        };
        // `time` truncates to seconds, and reads the coarse clock, which lags by a few timer ticks.
        // `gettimeofday` truncates to microseconds.
        outside(time as f64, 1.1).max(outside(timeofday, 2e-6))
    }

    #[test]
    fn skews_and_restores_clock_of_running_process() {
        let mut clock = ClockProcess::new();
        let pid = clock.child.id();
        assert_eq!(clock_error(&mut clock, 0.0), 0.0);
        for (jump_us, offset) in [(3_600_000_000, 3600.0), (-7_200_000_000, -7200.0)] {
            set_process_skew(pid, Some(Skew::from_now(jump_us, 1.0).unwrap())).unwrap();
            assert!(clock_error(&mut clock, offset) < 1e-6, "{jump_us}");
        }
        set_process_skew(pid, Some(Skew::from_now(60_000_000, 0.0).unwrap())).unwrap();
        let (first, second) = (clock.read_time(), clock.read_time());
        assert_eq!(first, second);
        assert!((first.1 - now() - 60.0).abs() < 30.0);
        set_process_skew(pid, None).unwrap();
        assert_eq!(clock_error(&mut clock, 0.0), 0.0);
    }

    #[test]
    fn stopped_process_stays_stopped() {
        let mut clock = ClockProcess::new();
        let pid = clock.child.id();
        let raw = Pid::from_raw(pid.cast_signed());
        let dir = format!("/proc/{pid}");
        kill(raw, Signal::SIGSTOP).unwrap();
        while !is_stopped(&dir) {
            std::thread::yield_now();
        }
        set_process_skew(pid, Some(Skew::from_now(3_600_000_000, 1.0).unwrap())).unwrap();
        assert!(is_stopped(&dir));
        kill(raw, Signal::SIGCONT).unwrap();
        assert!(clock_error(&mut clock, 3600.0) < 1e-6);
    }

    #[test]
    fn error_names_exited_process() {
        let mut clock = ClockProcess::new();
        let pid = clock.child.id();
        clock.child.kill().unwrap();
        clock.child.wait().unwrap();
        let message = set_process_skew(pid, None).unwrap_err().to_string();
        assert!(message.contains(&pid.to_string()), "{message}");
    }
}
