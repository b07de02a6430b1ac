//! Limits the number of connections on an HTTP port.
//!
//! Invariant: idle connections cannot lock out new ones. At the limit, the connection that has been
//! idle longest is evicted.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::{Duration, Instant};

use parking_lot::Mutex;
use tokio::sync::Notify;

/// Minimum idle time before eviction. Until then, a handshake or a request may still be in flight.
const EVICTION_GRACE: Duration = Duration::from_millis(500);

/// Connection limit of one port, with eviction of idle connections.
pub(super) struct ConnectionLimiter {
    max: usize,
    table: Mutex<ConnectionTable>,
    /// Notified when a connection closes.
    closed: Notify,
}

#[derive(Default)]
struct ConnectionTable {
    connections: BTreeMap<u64, Arc<ConnectionSlot>>,
    next_id: u64,
}

/// Idle state of one open connection.
struct ConnectionSlot {
    /// `None` while a request is in progress.
    idle_since: Mutex<Option<Instant>>,
    evicted: Notify,
}

/// Permit for one connection. Dropping it frees the slot.
pub(super) struct ConnectionPermit {
    limiter: Arc<ConnectionLimiter>,
    id: u64,
    slot: Arc<ConnectionSlot>,
}

/// Guard that marks a request as in progress, which protects its connection from eviction.
pub(super) struct ActiveRequest(Arc<ConnectionSlot>);

impl ConnectionLimiter {
    pub(super) fn new(max: usize) -> Arc<Self> {
        Arc::new(Self {
            max,
            table: Mutex::default(),
            closed: Notify::new(),
        })
    }

    /// Waits for a free slot, evicting an idle connection if necessary.
    pub(super) async fn admit(self: &Arc<Self>) -> ConnectionPermit {
        while let Err(timeout) = self.try_free_slot() {
            let _ = tokio::time::timeout(timeout, self.closed.notified()).await;
        }
        let slot = Arc::new(ConnectionSlot {
            idle_since: Mutex::new(Some(Instant::now())),
            evicted: Notify::new(),
        });
        let mut table = self.table.lock();
        let id = table.next_id;
        table.next_id += 1;
        table.connections.insert(id, Arc::clone(&slot));
        ConnectionPermit {
            limiter: Arc::clone(self),
            id,
            slot,
        }
    }

    /// Ensures that a slot is free, evicting an idle connection if necessary. On failure, returns
    /// the maximum time to wait before retrying.
    fn try_free_slot(&self) -> Result<(), Duration> {
        let mut table = self.table.lock();
        if table.connections.len() < self.max {
            return Ok(());
        }
        let idle = table
            .connections
            .iter()
            .filter_map(|(number, slot)| Some(((*slot.idle_since.lock())?, *number)));
        let Some((since, number)) = idle.min() else {
            return Err(EVICTION_GRACE);
        };
        let idle_time = since.elapsed();
        if idle_time < EVICTION_GRACE {
            return Err(EVICTION_GRACE.saturating_sub(idle_time));
        }
        if let Some(slot) = table.connections.remove(&number) {
            slot.evicted.notify_one();
        }
        Ok(())
    }
}

impl ConnectionPermit {
    /// Waits until this connection is evicted in favor of a new one.
    pub(super) async fn wait_until_evicted(&self) {
        self.slot.evicted.notified().await;
    }

    /// Marks a request as in progress until the returned guard is dropped.
    pub(super) fn start_request(&self) -> ActiveRequest {
        *self.slot.idle_since.lock() = None;
        ActiveRequest(Arc::clone(&self.slot))
    }
}

impl Drop for ConnectionPermit {
    fn drop(&mut self) {
        self.limiter.table.lock().connections.remove(&self.id);
        self.limiter.closed.notify_one();
    }
}

impl Drop for ActiveRequest {
    fn drop(&mut self) {
        *self.0.idle_since.lock() = Some(Instant::now());
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn evicts_longest_idle_connection_but_never_an_active_one() {
        let limiter = ConnectionLimiter::new(2);
        let active = limiter.admit().await;
        let request = active.start_request();
        let idle = limiter.admit().await;
        let third = limiter.admit().await;
        idle.wait_until_evicted().await;
        drop(idle);
        // Both remaining connections are active, so the next one waits until one of them closes.
        let _other = third.start_request();
        tokio::join!(limiter.admit(), async { drop((request, active)) });
    }
}
