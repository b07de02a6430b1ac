//! Collects session touches without taking a lock for every request.
//!
//! Every connection has a [`TouchCell`] in which each request stores the current time. Only the
//! first request after a drain also adds the cell to the [`TouchTable`]. The driver drains the
//! table before it checks deadlines (on the leader) or responds to the leader's PING (on a
//! learner).

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicI32, AtomicI64, AtomicU64, Ordering};

use parking_lot::Mutex;
use zkd_proto::ids::SessionId;
use zkd_proto::time::Instant;

/// Time of a connection's last activity, and the state of its session lease.
#[derive(Debug, Default)]
pub struct TouchCell {
    session: AtomicI64,
    timeout_ms: AtomicI32,
    last_touch: AtomicU64,
    /// Whether the cell is in the [`TouchTable`].
    is_in_touch_table: AtomicBool,
    /// Only this server knows the session, so its touches are never reported.
    is_local: AtomicBool,
    /// Start of the connection's lease ([`super::Leases`]).
    lease_start: AtomicU64,
    is_revoked: AtomicBool,
}

impl TouchCell {
    /// Binds the cell to a session. Must be called before the first touch.
    pub fn bind_session(&self, session: SessionId, timeout_ms: i32) {
        self.session.store(session.0, Ordering::Relaxed);
        self.timeout_ms.store(timeout_ms, Ordering::Relaxed);
    }

    /// Returns true if the session has been silent for longer than its timeout.
    #[must_use]
    pub(crate) fn is_silent_past_timeout(&self, now: Instant) -> bool {
        now.ms_since(self.last())
            > self
                .timeout_ms
                .load(Ordering::Relaxed)
                .unsigned_abs()
                .into()
    }

    /// Returns the time of the last touch.
    #[must_use]
    pub fn last(&self) -> Instant {
        Instant(self.last_touch.load(Ordering::Acquire))
    }

    /// Returns the session that this cell belongs to.
    pub fn session(&self) -> SessionId {
        SessionId(self.session.load(Ordering::Relaxed))
    }

    /// Returns the negotiated session timeout.
    pub fn timeout_ms(&self) -> i32 {
        self.timeout_ms.load(Ordering::Relaxed)
    }

    pub(crate) fn set_local(&self, is_local: bool) {
        self.is_local.store(is_local, Ordering::Release);
    }

    pub(crate) fn is_local(&self) -> bool {
        self.is_local.load(Ordering::Acquire)
    }

    /// Records that the session is requested from the leader at `now`. The client gets no response
    /// until a quorum has confirmed the session, and that confirmation is the first lease.
    pub(crate) fn begin_lease(&self, now: Instant) {
        self.lease_start.store(now.0, Ordering::Release);
    }

    /// Records that the leader has confirmed a touch that was sent to it at `sent`.
    pub fn renew_lease(&self, sent: Instant) {
        self.lease_start.fetch_max(sent.0, Ordering::AcqRel);
    }

    /// Ends the connection's lease, whatever renewals follow.
    pub fn revoke_lease(&self) {
        self.is_revoked.store(true, Ordering::Release);
    }

    pub(crate) fn is_revoked(&self) -> bool {
        self.is_revoked.load(Ordering::Acquire)
    }

    /// Returns `None` if the leader has rejected the session.
    pub(super) fn lease_start(&self) -> Option<Instant> {
        let start = Instant(self.lease_start.load(Ordering::Acquire));
        (!self.is_revoked()).then_some(start)
    }
}

/// List of the cells that were touched since the last drain.
#[derive(Debug, Default)]
pub struct TouchTable {
    touched_cells: Mutex<Vec<Arc<TouchCell>>>,
}

impl TouchTable {
    /// Records that the client of `cell` was active at `now`.
    pub fn touch(&self, cell: &Arc<TouchCell>, now: Instant) {
        cell.last_touch.store(now.0, Ordering::Release);
        self.enqueue(cell);
    }

    /// Includes `cell` in the next drain, without changing the time of its last touch.
    #[inline]
    pub fn enqueue(&self, cell: &Arc<TouchCell>) {
        if !cell.is_local() && !cell.is_in_touch_table.swap(true, Ordering::AcqRel) {
            self.touched_cells.lock().push(Arc::clone(cell));
        }
    }

    /// Returns the cells that were touched since the last drain, in the order of their first
    /// touches.
    pub fn take(&self) -> Vec<Arc<TouchCell>> {
        let cells = std::mem::take(&mut *self.touched_cells.lock());
        for cell in &cells {
            // Clear the flag before the caller reads the time, so that no later touch is lost.
            cell.is_in_touch_table.store(false, Ordering::SeqCst);
        }
        cells
    }

    /// Calls `each` with the id, timeout in ms and last touch of every session touched since the
    /// last drain, in the order of their first touches.
    pub fn drain(&self, mut each: impl FnMut(SessionId, i32, Instant)) {
        for cell in self.take() {
            each(cell.session(), cell.timeout_ms(), cell.last());
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_drain_gives_each_touched_session_once_with_its_last_touch() {
        let table = TouchTable::default();
        let cells: Vec<_> = (1..=2)
            .map(|id| {
                let cell = Arc::new(TouchCell::default());
                cell.bind_session(SessionId(id), 1000);
                cell
            })
            .collect();
        table.touch(&cells[1], Instant(5));
        table.touch(&cells[0], Instant(6));
        table.touch(&cells[1], Instant(7));
        let drain = || {
            let mut seen = Vec::new();
            table.drain(|session, timeout, at| seen.push((session.0, timeout, at.0)));
            seen
        };
        assert_eq!(drain(), [(2, 1000, 7), (1, 1000, 6)]);
        assert_eq!(drain(), []);
        table.touch(&cells[0], Instant(9));
        assert_eq!(drain(), [(1, 1000, 9)]);
        cells[0].set_local(true);
        table.touch(&cells[0], Instant(10));
        assert_eq!(drain(), [], "local sessions are never reported");
        assert_eq!(cells[0].last(), Instant(10));
    }
}
