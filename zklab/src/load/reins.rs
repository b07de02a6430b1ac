//! Handle for observing and stopping a running workload.

use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use tokio::time::Instant;

/// Progress and stop handle of one workload. Clones share the same state.
#[derive(Clone, Debug)]
pub struct Reins {
    until: Arc<Mutex<Until>>,
    writes: Arc<AtomicU64>,
}

/// End time and phase of a workload.
#[derive(Clone, Copy, Debug)]
struct Until {
    at: Instant,
    /// A stop was requested, possibly before the workload started.
    is_stopped: bool,
    /// The setup phase is over.
    is_begun: bool,
}

impl Default for Reins {
    fn default() -> Self {
        let until = Until {
            at: Instant::now(),
            is_stopped: false,
            is_begun: false,
        };
        Self {
            until: Arc::new(Mutex::new(until)),
            writes: Arc::default(),
        }
    }
}

impl Reins {
    /// Returns the number of acknowledged writes, excluding those of the setup phase.
    #[must_use]
    pub fn writes(&self) -> u64 {
        self.writes.load(Ordering::Relaxed)
    }

    /// Stops the workload: the clients send no new requests, and the final state is read.
    pub fn stop(&self) {
        let mut until = self.lock();
        until.at = Instant::now();
        until.is_stopped = true;
    }

    pub(super) fn begin(&self, length: Duration) {
        self.writes.store(0, Ordering::Relaxed);
        let mut until = self.lock();
        until.is_begun = true;
        if !until.is_stopped {
            until.at = Instant::now() + length;
        }
    }

    pub(super) fn until(&self) -> Instant {
        self.lock().at
    }

    pub(super) fn written(&self) {
        if self.lock().is_begun {
            self.writes.fetch_add(1, Ordering::Relaxed);
        }
    }

    fn lock(&self) -> MutexGuard<'_, Until> {
        self.until.lock().unwrap_or_else(PoisonError::into_inner)
    }
}
