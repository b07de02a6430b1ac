//! Keeps a stall of this server from being taken for a client's silence.
//!
//! Invariant: a session expires only if its deadline is before a time up to which the driver has
//! processed everything that arrived at the sockets. A driver that delivers all input before it
//! advances the clock, like the simulator, needs none of this.

use zkd_proto::time::Instant;

use super::QuorumPeer;

/// How far the driver has read its sockets.
#[derive(Default)]
pub(super) struct Arrivals {
    /// `None` if the driver does not report this.
    read_until: Option<Instant>,
    /// True if sessions wait for a later report.
    pub(super) is_read_wanted: bool,
}

impl Arrivals {
    /// Returns the time up to which the silence of a client is known.
    pub(super) fn known_until(&self, now: Instant) -> Instant {
        self.read_until.map_or(now, |at| at.min(now))
    }
}

impl QuorumPeer {
    /// Records that everything that arrived before `at` has been processed. Call [`Self::ready`]
    /// before the next timeout. From the first call on, sessions expire only up to such a time.
    pub fn set_arrivals_read(&mut self, at: Instant) {
        self.core.arrivals = Arrivals {
            read_until: Some(at),
            is_read_wanted: false,
        };
    }

    /// Returns true if the driver must read its sockets and call [`Self::set_arrivals_read`].
    pub fn wants_arrivals_read(&self) -> bool {
        self.core.arrivals.is_read_wanted
    }
}
