//! Local sessions, which only one server knows. They need no transaction, cannot move to another
//! server, and cannot own ephemerals.
//!
//! Counterpart: `LocalSessionTracker`. Apache ZooKeeper drops local sessions at every election; zkd
//! keeps them across elections.

use std::sync::Arc;

use hashbrown::HashMap;
use zkd_proto::ids::SessionId;
use zkd_proto::time::Instant;

use super::TouchCell;

/// Set of local sessions, each with the touch cell of its newest connection.
#[derive(Debug, Default)]
pub struct LocalSessions(HashMap<SessionId, Arc<TouchCell>>);

impl LocalSessions {
    /// Adds a session, or moves it to a new connection.
    pub fn attach(&mut self, session: SessionId, cell: &Arc<TouchCell>) {
        self.0.insert(session, Arc::clone(cell));
    }

    /// Returns true if `session` is a local session.
    #[must_use]
    pub fn contains(&self, session: SessionId) -> bool {
        self.0.contains_key(&session)
    }

    /// Removes a session that was closed or upgraded to a global one.
    pub fn remove(&mut self, session: SessionId) {
        self.0.remove(&session);
    }

    /// Removes the sessions that have been silent for their timeout. A session for which
    /// `is_connected` returns true is kept until its connection closes.
    pub fn expire(&mut self, now: Instant, is_connected: impl Fn(SessionId) -> bool) {
        self.0
            .retain(|session, cell| !cell.is_silent_past_timeout(now) || is_connected(*session));
    }

    /// Returns the number of local sessions.
    #[must_use]
    pub fn count(&self) -> usize {
        self.0.len()
    }
}
