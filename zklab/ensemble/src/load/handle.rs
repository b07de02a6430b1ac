//! Handle for observing and stopping a running workload.

use std::ops::Range;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::mpsc::Sender;
use std::sync::{Arc, Mutex, MutexGuard, OnceLock, PoisonError};
use std::time::Duration;

use tokio::sync::watch;
use tokio::time::Instant;
use zklab_base::clock::now_us;

/// Time for all attempts of one request during setup and while reading the final state.
pub(super) const READY_TIMEOUT: Duration = Duration::from_secs(15);

/// Sender of write pauses, each with its period in µs and whether it has not ended yet.
type PauseSender = Sender<(Range<u64>, bool)>;

/// Progress and stop handle of one workload. Clones share the same state.
#[derive(Clone, Debug)]
pub struct LoadHandle {
    schedule: Arc<Mutex<Schedule>>,
    writes: Arc<AtomicU64>,
    pub(super) malformed: Arc<OnceLock<String>>,
    pub(super) root: Arc<OnceLock<String>>,
    write_pauses: Arc<Mutex<Option<PauseSender>>>,
    /// The final state is read only when this channel has no receivers.
    final_read_delays: watch::Sender<()>,
    /// The history is complete when this channel has no receivers.
    pub(super) recorders: watch::Sender<()>,
}

/// End time and phase of a workload.
#[derive(Clone, Copy, Debug)]
struct Schedule {
    deadline: Instant,
    /// The workload's duration, until the first request starts it.
    pending_duration: Option<Duration>,
    /// When a stop was first requested, possibly before the workload started.
    stopped_us: Option<u64>,
    /// An operation after the setup phase has succeeded.
    has_succeeded: bool,
    /// The setup phase is over.
    is_setup_done: bool,
}

impl Default for LoadHandle {
    fn default() -> Self {
        let schedule = Schedule {
            deadline: Instant::now(),
            pending_duration: None,
            stopped_us: None,
            has_succeeded: false,
            is_setup_done: false,
        };
        Self {
            schedule: Arc::new(Mutex::new(schedule)),
            writes: Arc::default(),
            malformed: Arc::default(),
            root: Arc::default(),
            write_pauses: Arc::default(),
            final_read_delays: watch::Sender::default(),
            recorders: watch::Sender::default(),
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
        schedule.pending_duration = None;
        schedule.stopped_us.get_or_insert_with(now_us);
    }

    /// Keeps a stopped workload from reading the final state until the result is dropped.
    #[must_use]
    pub fn delay_final_read(&self) -> watch::Receiver<()> {
        self.final_read_delays.subscribe()
    }

    pub(super) async fn wait_for_final_read(&self) {
        self.final_read_delays.closed().await;
    }

    /// Waits until all clients have ended, and the history has been written.
    pub async fn wait_until_recorded(&self) {
        self.recorders.closed().await;
    }

    /// Describes the first response that was invalid in any state. The history cannot hold it.
    pub fn malformed_response(&self) -> Option<String> {
        self.malformed.get().cloned()
    }

    /// Returns the znode below which the workload operates, once it has been created.
    pub fn root(&self) -> Option<&str> {
        self.root.get().map(String::as_str)
    }

    /// Returns true if a stop has been requested.
    pub fn is_stopped(&self) -> bool {
        self.stopped_us().is_some()
    }

    /// Returns when a stop was first requested, on the monotonic clock.
    pub fn stopped_us(&self) -> Option<u64> {
        self.lock().stopped_us
    }

    /// Returns true if an operation after the setup phase has succeeded.
    pub fn has_succeeded(&self) -> bool {
        self.lock().has_succeeded || self.writes() > 0
    }

    pub(super) fn record_success(&self) {
        let mut schedule = self.lock();
        schedule.has_succeeded = schedule.is_setup_done;
    }

    /// Returns true once the initial znodes exist and the clients start.
    pub fn is_setup_done(&self) -> bool {
        self.lock().is_setup_done
    }

    /// Copies the progress of a workload that runs in another process.
    pub fn set_progress(&self, is_setup_done: bool, writes: u64) {
        self.lock().is_setup_done |= is_setup_done;
        self.writes.store(writes, Ordering::Relaxed);
    }

    /// Ends the setup phase. The duration counts from the first request, so that a short workload
    /// does not end before any client has connected.
    pub(super) fn start(&self, duration: Duration) {
        self.writes.store(0, Ordering::Relaxed);
        let mut schedule = self.lock();
        schedule.is_setup_done = true;
        if schedule.stopped_us.is_none() {
            schedule.deadline = Instant::now() + READY_TIMEOUT + duration;
            schedule.pending_duration = Some(duration);
        }
    }

    pub(super) fn record_request(&self) {
        let mut schedule = self.lock();
        if let Some(duration) = schedule.pending_duration.take() {
            schedule.deadline = schedule.deadline.min(Instant::now() + duration);
        }
    }

    pub(super) fn deadline(&self) -> Instant {
        self.lock().deadline
    }

    /// Returns the present time on the monotonic clock, or the workload's end if that is earlier.
    pub(super) fn stop_time_us(&self) -> u64 {
        let since_us = u64::try_from(self.deadline().elapsed().as_micros()).unwrap_or(0);
        now_us().saturating_sub(since_us)
    }

    /// Sets the channel that receives the longest write pause of each interval, with times on the
    /// monotonic clock, and whether it has not ended yet.
    pub fn set_write_pause_receiver(&self, sender: Option<Sender<(Range<u64>, bool)>>) {
        *self
            .write_pauses
            .lock()
            .unwrap_or_else(PoisonError::into_inner) = sender;
    }

    pub(super) fn report_write_pause(&self, pause: Range<u64>, is_open: bool) {
        let sender = self.write_pauses.lock();
        if let Some(sender) = &*sender.unwrap_or_else(PoisonError::into_inner) {
            // Ignore the error: the receiver ends when its lab has stopped.
            let _ = sender.send((pause, is_open));
        }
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

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn duration_counts_from_the_first_request() {
        let (handle, before) = (LoadHandle::default(), Instant::now());
        handle.start(Duration::ZERO);
        assert!(handle.deadline() >= before + READY_TIMEOUT);
        handle.record_request();
        let deadline = handle.deadline();
        assert!(deadline <= Instant::now());
        handle.record_request();
        assert_eq!(handle.deadline(), deadline);
    }

    #[test]
    fn first_request_does_not_undo_a_stop() {
        let handle = LoadHandle::default();
        handle.start(Duration::from_secs(1000));
        handle.stop();
        handle.record_request();
        assert!(handle.deadline() <= Instant::now());
    }
}
