//! Lets the server's own thread wait for the disk, where that saves a write two changes of thread.
//!
//! Law kept here: no task waits for such an errand longer than twice [`PATIENCE`]. The thread leaves the runtime for it, and a
//! stand-in that sees it stay away runs all tasks until it is back. So a disk that hangs costs no session and no leader.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::thread;
use std::time::{Duration, Instant};

use tokio::runtime::Runtime;
use tokio::sync::Notify;
use tokio::task::JoinHandle;

use super::linger::Linger;

/// How often the stand-in looks while errands are run. Waking it for each would be the change of thread that they save.
const PATIENCE: Duration = Duration::from_millis(4);
/// As that of a first thread.
const STACK_BYTES: usize = 8 << 20;

#[derive(Default)]
struct Trips {
    /// Leavings and returns: odd during an errand.
    count: AtomicU64,
    back: Notify,
}

/// Runs all tasks until `main` ends, and `errand` whenever `bell` has rung and the tasks that were ready have had a turn.
///
/// # Errors
/// If the system refuses a thread.
pub(super) fn drive<T>(
    runtime: Runtime,
    mut main: JoinHandle<T>,
    bell: &Notify,
    mut errand: impl FnMut(),
) -> std::io::Result<T> {
    let shared = Arc::new((runtime, Trips::default()));
    let theirs = Arc::clone(&shared);
    // It keeps the runtime until the process ends: tasks of connections hold nothing that must be finished.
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
