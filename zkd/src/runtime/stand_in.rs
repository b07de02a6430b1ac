//! Runs an fsync inline on the event-loop thread, which saves a write two context switches.
//!
//! Invariant: an inline fsync blocks other tasks for at most twice [`WATCHDOG_INTERVAL`]. If it
//! takes longer, a watchdog thread runs the event loop until the fsync returns. A hanging disk
//! therefore causes no session expiry or leader change.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::thread;
use std::time::{Duration, Instant};

use tokio::runtime::Runtime;
use tokio::sync::Notify;
use tokio::task::JoinHandle;

use super::linger::Linger;

/// Polling interval of the watchdog while inline calls are being made. Waking it for each call
/// would cost the context switch that they save.
const PATIENCE: Duration = Duration::from_millis(4);
/// Stack size of the watchdog thread, equal to that of a main thread.
const STACK_BYTES: usize = 8 << 20;

#[derive(Default)]
struct Trips {
    /// Incremented before and after each blocking call, so it is odd during one.
    count: AtomicU64,
    back: Notify,
}

/// Runs the runtime until `main` finishes. Each time `trigger` is notified, lets the ready tasks
/// run and then makes `blocking_call` outside the runtime.
///
/// # Errors
/// If the watchdog thread cannot be created.
pub(super) fn drive<T>(
    runtime: Runtime,
    mut main: JoinHandle<T>,
    bell: &Notify,
    mut errand: impl FnMut(),
) -> std::io::Result<T> {
    let shared = Arc::new((runtime, Trips::default()));
    let theirs = Arc::clone(&shared);
    // The watchdog keeps the runtime alive until the process exits; connection tasks need no
    // cleanup.
    let stand_in = thread::Builder::new()
        .name("stand-in".to_owned())
        .stack_size(STACK_BYTES)
        .spawn(move || stand_in(&theirs.0, &theirs.1))?;
    let (runtime, trips) = &*shared;
    let mut linger = Linger::default();
    loop {
        let ended = runtime.block_on(async {
            tokio::select! {
                biased;
                () = bell.notified() => None,
                ended = &mut main => Some(ended),
                never = linger.stay() => never,
            }
        });
        if let Some(ended) = ended {
            return Ok(ended.unwrap_or_else(|error| std::panic::resume_unwind(error.into_panic())));
        }
        trips.count.fetch_add(1, Ordering::SeqCst);
        stand_in.thread().unpark();
        let begin = Instant::now();
        errand();
        linger.see_sync(begin, Instant::now());
        trips.count.fetch_add(1, Ordering::SeqCst);
        trips.back.notify_one();
    }
}

fn stand_in(runtime: &Runtime, trips: &Trips) {
    let count = || trips.count.load(Ordering::SeqCst);
    loop {
        let seen = count();
        thread::sleep(PATIENCE);
        if count() != seen {
            continue;
        }
        if seen.is_multiple_of(2) {
            thread::park();
            continue;
        }
        runtime.block_on(async {
            while count() == seen {
                trips.back.notified().await;
            }
        });
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn tasks_and_their_timers_go_on_while_an_errand_hangs() {
        let runtime = tokio::runtime::Builder::new_current_thread()
            .enable_all()
            .build()
            .unwrap();
        let (bell, begun) = (Arc::new(Notify::new()), Arc::new(Notify::new()));
        let (release, released) = std::sync::mpsc::channel();
        let (ring, when_begun) = (Arc::clone(&bell), Arc::clone(&begun));
        let main = runtime.spawn(async move {
            let mut threads = Vec::new();
            for _ in 0..3 {
                ring.notify_one();
                when_begun.notified().await;
                tokio::time::sleep(Duration::from_millis(1)).await;
                threads.extend(thread::current().name().map(str::to_owned));
                release.send(()).unwrap();
            }
            threads
        });
        let errand = || {
            begun.notify_one();
            released.recv_timeout(Duration::from_secs(60)).unwrap();
        };
        assert_eq!(
            drive(runtime, main, &bell, errand).unwrap(),
            ["stand-in"; 3]
        );
    }
}
