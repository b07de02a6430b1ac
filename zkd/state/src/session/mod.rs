//! Session tracking: deadlines, owners and leases.
//!
//! [`SessionTracker`] runs on the leader or a standalone server, and is the only component that
//! expires global sessions. Connections report activity through [`TouchTable`], without taking a
//! lock for every request. Both deal only in ids and times; `pipeline` creates the transactions
//! that open and close sessions. Counterpart: `SessionTrackerImpl`, `ExpiryQueue`,
//! `LearnerSessionTracker`.

mod lease;
mod local;
mod touch;
mod tracker;

pub use lease::Leases;
pub use local::LocalSessions;
pub use touch::{TouchCell, TouchTable};
pub use tracker::{Owner, SessionTracker, session_deadline};
use zkd_proto::ids::{ServerId, SessionId};
use zkd_proto::time::Instant;

/// Returns the first session id of a server that started at `start` (docs/reference/protocol.md,
/// "Handshake").
///
/// The id consists of 8 bits of server id, 40 bits of the clock and a 16-bit counter, so ids differ
/// across restarts. `i64::MIN` is skipped because it marks container znodes.
#[must_use]
pub(crate) fn session_id_start(server: ServerId, start: Instant) -> SessionId {
    let clock = ((start.0 << 24) >> 8).cast_signed();
    let id = (server.0 << 56) | clock;
    SessionId(if id == i64::MIN { id + 1 } else { id })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn session_id_encodes_server_and_start_time() {
        assert_eq!(
            session_id_start(ServerId(1), Instant(0x11_9138)),
            SessionId(0x0100_0011_9138_0000)
        );
        assert_eq!(
            session_id_start(ServerId(2), Instant(0x12_3456_789a_bcde)),
            SessionId(0x0256_789a_bcde_0000),
            "only the low 40 bits of the clock are used"
        );
        assert_eq!(
            session_id_start(ServerId(128), Instant(0)),
            SessionId(i64::MIN + 1),
            "the container marker value is skipped"
        );
    }
}
