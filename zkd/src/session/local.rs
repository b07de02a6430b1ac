//! Sessions that only their own server knows: they cost no txn, cannot move, and own no ephemerals.
//!
//! Counterpart: `LocalSessionTracker`. Apache's end with every election; these last as long as the process.

use std::sync::Arc;

use hashbrown::HashMap;

use super::TouchCell;
use crate::ids::SessionId;
use crate::time::Instant;

/// Each with the signs of life of its newest connection.
#[derive(Debug, Default)]
pub struct LocalSessions(HashMap<SessionId, Arc<TouchCell>>);

impl LocalSessions {
    /// The session begins, or goes on on another connection.
    pub fn attach(&mut self, session: SessionId, life: &Arc<TouchCell>) {
        self.0.insert(session, Arc::clone(life));
    }

    /// Whether it is one of them.
    #[must_use]
    pub fn contains(&self, session: SessionId) -> bool {
        self.0.contains_key(&session)
    }

    /// It was closed, or becomes the ensemble's.
    pub fn remove(&mut self, session: SessionId) {
        self.0.remove(&session);
    }

    /// Ends those that were silent for their timeout. One that `is_connected` ends with its connection.
    pub fn expire(&mut self, now: Instant, is_connected: impl Fn(SessionId) -> bool) {
        self.0
            .retain(|session, life| !life.is_overdue(now) || is_connected(*session));
    }

    /// How many there are.
    #[must_use]
    pub fn count(&self) -> usize {
        self.0.len()
    }
}
