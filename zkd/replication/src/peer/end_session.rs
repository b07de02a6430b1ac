//! Ends a session at an operator's request, in any role, and all sessions after a restore.
//!
//! Invariant: the session ends by expiring. Closing it at once would give its locks to other
//! clients while a slow or partitioned server still serves the holder under a valid lease. The
//! leader instead rejects the session's writes, reconnects and lease renewals, and expires it one
//! session timeout later.
//!
//! Only the leader's memory records the request, so the requester repeats it until the session is
//! gone. A repetition does not move the deadline. Apache ZooKeeper has no counterpart.

use zkd_proto::ids::{SessionId, Zxid};
use zkd_proto::log;
use zkd_proto::time::Now;
use zkd_state::session::SessionTracker;

use super::{PeerCore, QuorumPeer, Role};

/// The leader is an Apache ZooKeeper server or an older zkd, which cannot end a session.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct UnsupportedByLeader;

impl QuorumPeer {
    /// Starts ending `session`, or forwards the request to the leader. Does nothing while there is
    /// no leader. Call [`Self::ready`] afterwards.
    pub fn end_session(&mut self, now: Now, session: SessionId) -> Result<(), UnsupportedByLeader> {
        let core = &mut self.core;
        core.now = now;
        match &mut self.role {
            Role::Standalone(role) => end_tracked_session(core, &mut role.source.sessions, session),
            Role::Leading(role) => role.end_session(core, session),
            Role::Learner(role) => return role.end_session(core, session),
            Role::Looking(_) | Role::Reloading(..) | Role::Changing => {}
        }
        Ok(())
    }
}

/// Ends a session on the server that tracks it, and disconnects its client if it is connected
/// here. Another server disconnects the client when its next lease renewal is rejected.
pub(super) fn end_tracked_session(core: &PeerCore, sessions: &mut SessionTracker, id: SessionId) {
    if sessions.end(id, core.now.instant) {
        log::info!("rejecting session {id} until it expires, as end_session has requested");
    }
    core.server.disconnect_ended(id);
}

/// Ends all sessions if this server begins to serve exactly the data of `zkd restore --new-ensemble`,
/// with a history that ends at `last_zxid`. Their clients may have seen later states, and would
/// otherwise continue with locks that the restored data does not give them.
pub(super) fn end_sessions_after_restore(
    core: &PeerCore,
    sessions: &mut SessionTracker,
    last_zxid: Zxid,
) {
    if core.new_ensemble_zxid != Some(last_zxid) {
        return;
    }

    let tree = core.server.tree().read();
    for &id in tree.sessions().keys() {
        sessions.end(id, core.now.instant);
    }
    log::info!(
        "rejecting the {} sessions of the restored backup until they expire",
        tree.sessions().len()
    );
}
