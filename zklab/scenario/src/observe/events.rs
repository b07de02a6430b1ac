//! The events that a case has received from its lab.

use std::sync::{Mutex, MutexGuard, PoisonError};

use tokio::sync::watch;
use zklab_base::event::LabEvent;

/// The events received from a lab, in order of arrival.
#[derive(Debug, Default)]
pub(crate) struct ReceivedEvents {
    events: Mutex<Vec<LabEvent>>,
    count: watch::Sender<usize>,
    /// The last event of an existing lab before the run.
    skipped_seq: u64,
}

impl ReceivedEvents {
    /// Creates an empty list, for a lab whose events up to `skipped_seq` precede the run.
    pub(crate) fn after(skipped_seq: u64) -> Self {
        Self {
            skipped_seq,
            ..Self::default()
        }
    }

    pub(crate) fn push(&self, event: LabEvent) {
        let mut events = self.lock();
        events.push(event);
        let count = events.len();
        drop(events);
        self.count.send_replace(count);
    }

    /// Returns a receiver that is notified of every new event.
    pub(crate) fn subscribe(&self) -> watch::Receiver<usize> {
        self.count.subscribe()
    }

    /// Returns the sequence number up to which the lab's events have arrived.
    pub(crate) fn last_seq(&self) -> u64 {
        (self.lock().last().map_or(0, |event| event.seq)).max(self.skipped_seq)
    }

    /// Calls `read` with all events so far.
    pub(crate) fn with<T>(&self, read: impl FnOnce(&[LabEvent]) -> T) -> T {
        read(&self.lock())
    }

    fn lock(&self) -> MutexGuard<'_, Vec<LabEvent>> {
        self.events.lock().unwrap_or_else(PoisonError::into_inner)
    }
}
