//! Reports the progress of long steps on stderr.
//!
//! A step that ends within a second prints nothing. Reports are whole lines, so they are also
//! readable in a file.

use std::sync::Arc;
use std::sync::atomic::AtomicU64;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::mpsc::{self, RecvTimeoutError, Sender};
use std::thread;
use std::time::Duration;

use super::print_stderr;

/// Time until the first report of a step.
const FIRST_DELAY: Duration = Duration::from_secs(1);
/// Time between later reports.
const INTERVAL: Duration = Duration::from_secs(2);

/// Progress reporter of one step. Dropping it ends the reports.
pub(super) struct Progress {
    done_count: Arc<AtomicU64>,
    /// Closing this channel stops the reporting thread.
    _stop: Sender<()>,
}

impl Progress {
    /// Starts a step, such as `replaying transactions`, with `total_count` items if that is known.
    pub(super) fn start(step: impl Into<String>, total_count: Option<u64>) -> Self {
        let (stop, stopped) = mpsc::channel::<()>();
        let done_count = Arc::new(AtomicU64::new(0));
        let step = step.into();
        let counter = Arc::clone(&done_count);

        // The command also works without reports, so a failure to start the thread is ignored.
        let _ = thread::Builder::new().spawn(move || {
            let mut delay = FIRST_DELAY;
            let mut reported = None;
            while stopped.recv_timeout(delay) == Err(RecvTimeoutError::Timeout) {
                delay = INTERVAL;
                let done = counter.load(Relaxed);
                // The count does not change while a pager blocks stdout.
                if reported.replace(done) == Some(done) {
                    continue;
                }
                print_stderr(&match (done, total_count) {
                    (_, Some(total)) => format!("{step}: {done} of {total}"),
                    (0, None) => format!("{step}…"),
                    (_, None) => format!("{step}: {done}"),
                });
            }
        });

        Self {
            done_count,
            _stop: stop,
        }
    }

    /// Counts `count` more items as done.
    pub(super) fn add(&self, count: usize) {
        self.done_count.fetch_add(count as u64, Relaxed);
    }
}
