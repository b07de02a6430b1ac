//! Measures how long clients wait, from the bytes that the lab carries for them. It adds no traffic.
//!
//! The port forwarder reports the connections of the host's clients, and the emulator those of
//! applications. Both report a request before any fault acts on it, and a response after that.

mod framing;
#[cfg(test)]
mod tests;
mod tracker;

use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, MutexGuard};

use zklab_base::clock::now_us;
use zklab_base::event::ClientWait;
use zklab_base::id::NodeId;

use self::tracker::{ConnectionId, WaitTracker};
pub use self::tracker::{HiddenWaits, NOTABLE_WAIT_US};

/// The waits of a lab's clients, with times on the monotonic clock.
#[derive(Debug, Default)]
pub struct WaitMeter {
    is_enabled: AtomicBool,
    tracker: Mutex<WaitTracker>,
}

impl WaitMeter {
    /// Starts to measure the connections that are opened from now on.
    pub fn enable(&self) {
        self.is_enabled.store(true, Ordering::Relaxed);
    }

    /// Starts to measure a new connection to a server, if the meter is enabled.
    pub(super) fn open(self: &Arc<Self>, node: NodeId) -> Option<MeteredConnection> {
        let is_enabled = self.is_enabled.load(Ordering::Relaxed);
        is_enabled.then(|| MeteredConnection {
            id: self.tracker().open(node, now_us()),
            meter: Arc::clone(self),
        })
    }

    /// Returns each server's longest wait of those that have ended since the last call.
    pub fn take_ended(&self) -> Vec<ClientWait> {
        self.tracker().take_ended()
    }

    /// Returns each server's longest wait of those that have not ended.
    pub fn pending(&self) -> Vec<ClientWait> {
        self.tracker().pending(now_us())
    }

    /// Returns why the waits of some clients so far are unknown.
    pub fn hidden(&self) -> Vec<HiddenWaits> {
        self.tracker().hidden.iter().copied().collect()
    }

    fn tracker(&self) -> MutexGuard<'_, WaitTracker> {
        (self.tracker.lock()).expect("the wait tracker's lock is not poisoned")
    }
}

/// One connection of a client. Dropping it records the connection's end.
#[derive(Debug)]
pub(super) struct MeteredConnection {
    meter: Arc<WaitMeter>,
    id: ConnectionId,
}

impl MeteredConnection {
    /// Records bytes that the client has sent.
    pub(super) fn on_sent(&self, bytes: &[u8]) {
        self.meter.tracker().on_sent(self.id, bytes, now_us());
    }

    /// Records bytes that the client has received.
    pub(super) fn on_received(&self, bytes: &[u8]) {
        self.meter.tracker().on_received(self.id, bytes, now_us());
    }

    /// Records that the client has closed the connection, or has received its end.
    pub(super) fn close(&self) {
        self.meter.tracker().close(self.id, now_us());
    }

    /// Records that some bytes were missed, so that the messages can no longer be followed.
    pub(super) fn abandon(&self) {
        let mut tracker = self.meter.tracker();
        tracker.forget(self.id);
        tracker.hidden.insert(HiddenWaits::MissedBytes);
    }
}

impl Drop for MeteredConnection {
    fn drop(&mut self) {
        self.close();
    }
}
