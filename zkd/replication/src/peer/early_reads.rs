//! Lets a resumed session read before the transaction that records its move is committed.
//!
//! Invariant: once the session has read, no write of its earlier connections takes effect. The
//! leader rejects such writes from the reconnect on, which leaves two ways for them:
//!
//! - A write was proposed before the reconnect. Reads therefore wait for the session's last
//!   transaction, which may also be an earlier move.
//! - The leader fails and the move is lost. The old server then holds its connection
//!   ([`super::failover`]) and submits the write to the next leader. Reads therefore wait for the
//!   move, unless that server has reported that the connection is closed. A lost link is no such
//!   report, because a server without a leader holds its connections.
//!
//! A learner reports closed connections in a DETACHED packet, in order with its REVALIDATE requests.
//! The leader releases the reads with a READABLE packet, in order with its responses. Without one,
//! they wait for the connection's internal `sync` request. Learners with `observerMasterPort` use
//! neither packet, because the leader cannot distinguish a master from its observers.

use zkd_state::pipeline::DetachedSessions;
use zkd_state::session::Owner;

use super::{QuorumPeer, Role};

/// Timeout field of the probe for session moves with which a learner requests READABLE packets. A
/// leader that supports them sends one for the probe's session id. Other leaders ignore the field.
pub(super) const EARLY_READS_PROBE_ARGUMENT: i32 = 1;

impl QuorumPeer {
    /// Reports closed connections of this server to the leader.
    pub(super) fn on_detached(&mut self, detached: DetachedSessions) {
        if detached.epoch != self.epoch() {
            return;
        }

        // A client may have reconnected to this server since.
        let mut sessions = detached.sessions;
        sessions.retain(|&session| !self.core.server.has_connection(session));

        match &mut self.role {
            Role::Leading(role) => role.on_detached(Owner::Local, &sessions),
            Role::Learner(role) => role.report_detached(&sessions),
            _ => {}
        }
    }
}
