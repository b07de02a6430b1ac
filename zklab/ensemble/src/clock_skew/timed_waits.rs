//! Makes waits with an absolute wall-clock deadline follow the skewed clock.
//!
//! `clock_nanosleep`, `sem_timedwait`, `pthread_cond_timedwait` and Java's `parkUntil` pass a
//! wall-clock deadline to the kernel, which compares it with the real clock. These calls are
//! therefore intercepted and completed when the skewed clock reaches the deadline. Without a skew,
//! the kernel executes them normally.

use std::io;
use std::os::fd::OwnedFd;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::thread::{Builder, Scope, sleep};
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use nix::libc;
use tokio::process::Command;

use super::Skew;
use crate::syscall::seccomp::{self, FilterOptions, PendingSyscall, Syscall, TimedWait};
use crate::syscall::{handle_calls_until_exit, read_u64};

/// Interval at which an emulated wait is checked for completion.
const POLL_INTERVAL: Duration = Duration::from_millis(1);

/// Handler for the wall-clock waits of one node. Its state persists across restarts of the server
/// process.
#[derive(Debug, Default)]
pub struct TimedWaitHandler {
    skew: Mutex<Option<Skew>>,
}

impl TimedWaitHandler {
    /// Sets the node's clock skew. `None` means real time.
    pub fn set(&self, skew: Option<Skew>) {
        *self.skew() = skew;
    }

    /// Makes `command` pass its wall-clock waits to a new thread, which exits with the process.
    ///
    /// # Errors
    /// Fails if no file descriptor or thread is available.
    pub fn intercept(self: &Arc<Self>, command: &mut Command) -> io::Result<()> {
        let socket = seccomp::install_filter_before_exec(command, FilterOptions::default())?;
        let waits = Arc::clone(self);
        Builder::new().name("waits".to_owned()).spawn(move || {
            // No listener arrives if the command failed to start.
            let Ok(listener) = seccomp::receive_listener(&socket) else {
                return;
            };
            drop(socket);
            std::thread::scope(|scope| {
                handle_calls_until_exit(&listener, |pending| {
                    if let Syscall::Wait(wait) = pending.call {
                        waits.handle(scope, &listener, pending, wait);
                    }
                });
            });
        })?;
        Ok(())
    }

    /// Handles an intercepted wait. If the clock is skewed, a new thread in `scope` emulates the
    /// wait; otherwise the kernel executes it.
    pub fn handle<'scope>(
        &'scope self,
        scope: &'scope Scope<'scope, '_>,
        listener: &'scope OwnedFd,
        pending: PendingSyscall,
        wait: TimedWait,
    ) {
        let is_unskewed = self.skew().is_none();
        let spawn_waiter = || {
            let waiter = move || self.emulate_wait(listener, pending, wait);
            Builder::new().spawn_scoped(scope, waiter).is_ok()
        };
        if is_unskewed || !spawn_waiter() {
            // Ignore errors: a caller that was killed needs no response.
            let _ = seccomp::let_kernel_execute(listener, pending);
        }
    }

    fn emulate_wait(&self, listener: &OwnedFd, pending: PendingSyscall, wait: TimedWait) {
        let thread = pending.thread;
        let deadline = read_u64(thread, wait.until).and_then(|seconds| {
            let nanos = read_u64(thread, wait.until + 8)?;
            Ok(i128::from(seconds.cast_signed()) * 1_000_000_000 + i128::from(nanos))
        });

        let is_unchanged = |(at, before): (u64, u32)| {
            // Read the aligned 8 bytes around the 4-byte futex word, because the memory after it
            // may be unmapped.
            let word = read_u64(thread, at & !7).unwrap_or_default().to_ne_bytes();
            let [a, b, c, d, e, f, g, h] = word;
            let half = if at & 4 == 0 {
                [a, b, c, d]
            } else {
                [e, f, g, h]
            };
            u32::from_ne_bytes(half) == before
        };

        while seccomp::is_pending(listener, pending) {
            let result = match (&deadline, wait.word) {
                // The deadline is unreadable, so let the kernel report the error.
                (Err(_), _) => seccomp::let_kernel_execute(listener, pending),
                // A thread that wakes a futex waiter changes the futex word first.
                (_, Some(word)) if !is_unchanged(word) => {
                    seccomp::complete_without_executing(listener, pending, Err(libc::EAGAIN))
                }
                (Ok(deadline), word) if self.skewed_now_ns() >= *deadline => {
                    let timed_out = word.map_or(Ok(()), |_| Err(libc::ETIMEDOUT));
                    seccomp::complete_without_executing(listener, pending, timed_out)
                }
                _ => {
                    sleep(POLL_INTERVAL);
                    continue;
                }
            };
            // Ignore errors: a caller that was killed needs no response.
            let _ = result;
            return;
        }
    }

    /// Returns the current skewed time, in nanoseconds since 1970.
    fn skewed_now_ns(&self) -> i128 {
        let now = SystemTime::now()
            .duration_since(UNIX_EPOCH)
            .unwrap_or_default();
        let now = i64::try_from(now.as_nanos()).unwrap_or(i64::MAX);
        i128::from(self.skew().map_or(now, |skew| skew.to_skewed_ns(now)))
    }

    fn skew(&self) -> MutexGuard<'_, Option<Skew>> {
        self.skew.lock().unwrap_or_else(PoisonError::into_inner)
    }
}
