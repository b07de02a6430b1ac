//! Runs an fsync inline on the event-loop thread, which saves a write two context switches.
//!
//! Invariant: an inline fsync blocks other tasks for at most twice [`WATCHDOG_INTERVAL`]. If it
//! takes longer, a watchdog thread runs the event loop until the fsync returns. A hanging disk
//! therefore causes no session expiry or leader change.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::thread;
use std::time::Duration;

use tokio::runtime::Runtime;
use tokio::sync::Notify;
use tokio::task::JoinHandle;

use crate::os::memory_limit::MAIN_STACK_BYTES;

/// Polling interval of the watchdog while inline calls are being made. Waking it for each call
/// would cost the context switch that they save.
const WATCHDOG_INTERVAL: Duration = Duration::from_millis(4);

#[derive(Default)]
struct BlockingCalls {
    /// Incremented before and after each blocking call, so it is odd during one.
    entry_exit_count: AtomicU64,
    returned: Notify,
}

/// Runs the runtime until `main` finishes. Each time `trigger` is notified, lets the ready tasks
/// run and then makes `blocking_call` outside the runtime. Its result is dropped inside the runtime.
///
/// # Errors
/// If the watchdog thread cannot be created.
pub(crate) fn run_with_watchdog<T, R>(
    runtime: Runtime,
    mut main: JoinHandle<T>,
    trigger: &Notify,
    mut blocking_call: impl FnMut() -> R,
) -> std::io::Result<T> {
    let shared = Arc::new((runtime, BlockingCalls::default()));
    let for_watchdog = Arc::clone(&shared);
    // The watchdog keeps the runtime alive until the process exits; connection tasks need no
    // cleanup.
    let watchdog = thread::Builder::new()
        .name("watchdog".to_owned())
        .stack_size(MAIN_STACK_BYTES)
        .spawn(move || run_watchdog(&for_watchdog.0, &for_watchdog.1))?;

    let (runtime, calls) = &*shared;
    let mut result = None;
    loop {
        let ended = runtime.block_on(async {
            drop(result.take());
            tokio::select! {
                biased;
                () = trigger.notified() => None,
                ended = &mut main => Some(ended),
            }
        });
        if let Some(ended) = ended {
            return Ok(ended.unwrap_or_else(|error| std::panic::resume_unwind(error.into_panic())));
        }

        // The count is odd during the call.
        calls.entry_exit_count.fetch_add(1, Ordering::SeqCst);
        watchdog.thread().unpark();
        result = Some(blocking_call());
        calls.entry_exit_count.fetch_add(1, Ordering::SeqCst);
        calls.returned.notify_one();
    }
}

fn run_watchdog(runtime: &Runtime, calls: &BlockingCalls) {
    let count = || calls.entry_exit_count.load(Ordering::SeqCst);
    loop {
        let seen = count();
        thread::sleep(WATCHDOG_INTERVAL);
        if count() != seen {
            continue;
        }
        if seen.is_multiple_of(2) {
            thread::park();
            continue;
        }
        runtime.block_on(async {
            while count() == seen {
                calls.returned.notified().await;
            }
        });
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn tasks_and_timers_run_while_a_blocking_call_hangs() {
        let runtime = tokio::runtime::Builder::new_current_thread()
            .enable_all()
            .build()
            .unwrap();
        let (trigger, begun) = (Arc::new(Notify::new()), Arc::new(Notify::new()));
        let (release, released) = std::sync::mpsc::channel();
        let (task_trigger, when_begun) = (Arc::clone(&trigger), Arc::clone(&begun));
        let main = runtime.spawn(async move {
            let mut threads = Vec::new();
            for _ in 0..3 {
                task_trigger.notify_one();
                when_begun.notified().await;
                tokio::time::sleep(Duration::from_millis(1)).await;
                threads.extend(thread::current().name().map(str::to_owned));
                release.send(()).unwrap();
            }
            threads
        });
        let blocking_call = || {
            begun.notify_one();
            released.recv_timeout(Duration::from_secs(60)).unwrap();
        };
        assert_eq!(
            run_with_watchdog(runtime, main, &trigger, blocking_call).unwrap(),
            ["watchdog"; 3]
        );
    }
}
