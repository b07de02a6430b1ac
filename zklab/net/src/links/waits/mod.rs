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

pub(crate) use self::tracker::PROBE_PASSWORD;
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
    pub(super) fn open(
        self: &Arc<Self>,
        endpoint: usize,
        node: NodeId,
    ) -> Option<MeteredConnection> {
        let is_enabled = self.is_enabled.load(Ordering::Relaxed);
        is_enabled.then(|| MeteredConnection {
            id: self.tracker().open(endpoint, node, now_us()),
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

    /// Returns true if a session has lost its connection, and may or may not be waiting.
    pub fn has_lost_sessions(&self) -> bool {
        self.tracker().has_lost_sessions()
    }

    /// Ends the waits of the clients on an endpoint, because they have exited.
    pub fn on_clients_exited(&self, endpoint: usize) {
        self.tracker().on_clients_exited(endpoint, now_us());
    }

    /// Returns why the waits of some clients so far are unknown.
    pub fn hidden(&self) -> Vec<HiddenWaits> {
        self.tracker().hidden.iter().copied().collect()
    }

    fn tracker(&self) -> MutexGuard<'_, WaitTracker> {
        (self.tracker.lock()).expect("the wait tracker's lock is not poisoned")
    }
}

/// One connection of a client. Dropping it records the connection's loss.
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

    /// Records that the client has closed the connection.
    pub(super) fn on_client_closed(&self) {
        self.meter.tracker().on_client_closed(self.id, now_us());
    }

    /// Records that the server's end of the connection has reached the client's socket.
    pub(super) fn on_server_closed(&self) {
        self.meter.tracker().on_server_closed(self.id, now_us());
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
        self.meter.tracker().close(self.id, now_us());
    }
}
