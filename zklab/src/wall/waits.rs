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
use crate::calls::seccomp::{self, Call, Held, Wait, Wanted};
use crate::calls::{take, word_at};

/// Interval at which an emulated wait is checked for completion.
const LOOK: Duration = Duration::from_millis(1);

/// Handler for the wall-clock waits of one node. Its state persists across restarts of the server
/// process.
#[derive(Debug, Default)]
pub struct Waits {
    skew: Mutex<Option<Skew>>,
}

impl Waits {
    /// Sets the node's clock skew. `None` means real time.
    pub fn set(&self, skew: Option<Skew>) {
        *self.skew() = skew;
    }

    /// Makes `command` pass its wall-clock waits to a new thread, which exits with the process.
    ///
    /// # Errors
    /// Fails if no file descriptor or thread is available.
    pub fn trap(self: &Arc<Self>, command: &mut Command) -> io::Result<()> {
        let socket = seccomp::trap(command, Wanted::default())?;
        let waits = Arc::clone(self);
        Builder::new().name("waits".to_owned()).spawn(move || {
            // No listener arrives if the command failed to start.
            let Ok(listener) = seccomp::listener(&socket) else {
                return;
            };
            drop(socket);
            std::thread::scope(|scope| {
                take(&listener, |held| {
                    if let Call::Wait(wait) = held.call {
                        waits.answer(scope, &listener, held, wait);
                    }
                });
            });
        })?;
        Ok(())
    }

    /// Handles an intercepted wait. If the clock is skewed, a new thread in `scope` emulates the
    /// wait; otherwise the kernel executes it.
    pub fn answer<'scope>(
        &'scope self,
        scope: &'scope Scope<'scope, '_>,
        listener: &'scope OwnedFd,
        held: Held,
        wait: Wait,
    ) {
        let is_true = self.skew().is_none();
        let follows = || {
            let follow = move || self.follow(listener, held, wait);
            Builder::new().spawn_scoped(scope, follow).is_ok()
        };
        if is_true || !follows() {
            // Ignore errors: a caller that was killed needs no response.
            let _ = seccomp::go_on(listener, held);
        }
    }

    fn follow(&self, listener: &OwnedFd, held: Held, wait: Wait) {
        let thread = held.thread;
        let until = word_at(thread, wait.until).and_then(|seconds| {
            let nanos = word_at(thread, wait.until + 8)?;
            Ok(i128::from(seconds.cast_signed()) * 1_000_000_000 + i128::from(nanos))
        });
        let is_as_before = |(at, before): (u64, u32)| {
            // Read the aligned 8 bytes around the 4-byte futex word, because the memory after it
            // may be unmapped.
            let word = word_at(thread, at & !7).unwrap_or_default().to_ne_bytes();
            let [a, b, c, d, e, f, g, h] = word;
            let half = if at & 4 == 0 {
                [a, b, c, d]
            } else {
                [e, f, g, h]
            };
            u32::from_ne_bytes(half) == before
        };
        while seccomp::still_waits(listener, held) {
            let answer = match (&until, wait.word) {
                // The deadline is unreadable, so let the kernel report the error.
                (Err(_), _) => seccomp::go_on(listener, held),
                // A thread that wakes a futex waiter changes the futex word first.
                (_, Some(word)) if !is_as_before(word) => {
                    seccomp::answer(listener, held, Err(libc::EAGAIN))
                }
                (Ok(until), word) if self.shown_ns() >= *until => {
                    let over = word.map_or(Ok(()), |_| Err(libc::ETIMEDOUT));
                    seccomp::answer(listener, held, over)
                }
                _ => {
                    sleep(LOOK);
                    continue;
                }
            };
            // Ignore errors: a caller that was killed needs no response.
            let _ = answer;
            return;
        }
    }

    /// Returns the current skewed time, in nanoseconds since 1970.
    fn shown_ns(&self) -> i128 {
        let now = SystemTime::now()
            .duration_since(UNIX_EPOCH)
            .unwrap_or_default();
        let now = i64::try_from(now.as_nanos()).unwrap_or(i64::MAX);
        i128::from(self.skew().map_or(now, |skew| skew.shown_at(now)))
    }

    fn skew(&self) -> MutexGuard<'_, Option<Skew>> {
        self.skew.lock().unwrap_or_else(PoisonError::into_inner)
    }
}
