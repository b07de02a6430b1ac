//! Handle for observing and stopping a running workload.

use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use tokio::time::Instant;

/// Progress and stop handle of one workload. Clones share the same state.
#[derive(Clone, Debug)]
pub struct LoadHandle {
    schedule: Arc<Mutex<Schedule>>,
    writes: Arc<AtomicU64>,
}

/// End time and phase of a workload.
#[derive(Clone, Copy, Debug)]
struct Schedule {
    deadline: Instant,
    /// A stop was requested, possibly before the workload started.
    is_stopped: bool,
    /// The setup phase is over.
    is_setup_done: bool,
}

impl Default for LoadHandle {
    fn default() -> Self {
        let schedule = Schedule {
            deadline: Instant::now(),
            is_stopped: false,
            is_setup_done: false,
        };
        Self {
            schedule: Arc::new(Mutex::new(schedule)),
            writes: Arc::default(),
        }
    }
}

impl LoadHandle {
    /// Returns the number of acknowledged writes, excluding those of the setup phase.
    #[must_use]
    pub fn writes(&self) -> u64 {
        self.writes.load(Ordering::Relaxed)
    }

    /// Stops the workload: the clients send no new requests, and the final state is read.
    pub fn stop(&self) {
        let mut schedule = self.lock();
        schedule.deadline = Instant::now();
        schedule.is_stopped = true;
    }

    /// Returns true if a stop has been requested.
    pub(crate) fn is_stopped(&self) -> bool {
        self.lock().is_stopped
    }

    /// Returns true once the initial znodes exist and the clients start.
    pub(crate) fn is_setup_done(&self) -> bool {
        self.lock().is_setup_done
    }

    /// Sets the number of acknowledged writes, for a workload that runs in another process.
    pub(crate) fn set_writes(&self, count: u64) {
        self.writes.store(count, Ordering::Relaxed);
    }

    pub(super) fn start(&self, duration: Duration) {
        self.writes.store(0, Ordering::Relaxed);
        let mut schedule = self.lock();
        schedule.is_setup_done = true;
        if !schedule.is_stopped {
            schedule.deadline = Instant::now() + duration;
        }
    }

    pub(super) fn deadline(&self) -> Instant {
        self.lock().deadline
    }

    pub(super) fn record_write(&self) {
        if self.is_setup_done() {
            self.writes.fetch_add(1, Ordering::Relaxed);
        }
    }

    fn lock(&self) -> MutexGuard<'_, Schedule> {
        self.schedule.lock().unwrap_or_else(PoisonError::into_inner)
    }
}
