//! A bounded map of sessions, which forgets those that were stored longest ago.

use hashbrown::HashMap;

/// Number of sessions after which an older one may be forgotten.
pub(super) const RECENT_SESSIONS: usize = 1 << 15;

/// Map by session id that keeps at least the last [`RECENT_SESSIONS`] entries, and at most twice as
/// many.
#[derive(Debug)]
pub(super) struct RecentSessions<V> {
    newer: HashMap<i64, V>,
    older: HashMap<i64, V>,
}

impl<V> Default for RecentSessions<V> {
    fn default() -> Self {
        Self {
            newer: HashMap::new(),
            older: HashMap::new(),
        }
    }
}

impl<V> RecentSessions<V> {
    pub(super) fn insert(&mut self, session: i64, value: V) {
        self.remove(session);
        if self.newer.len() >= RECENT_SESSIONS {
            self.older = std::mem::take(&mut self.newer);
        }
        self.newer.insert(session, value);
    }

    pub(super) fn get(&self, session: i64) -> Option<&V> {
        (self.newer.get(&session)).or_else(|| self.older.get(&session))
    }

    pub(super) fn contains(&self, session: i64) -> bool {
        self.get(session).is_some()
    }

    pub(super) fn remove(&mut self, session: i64) -> Option<V> {
        (self.newer.remove(&session)).or_else(|| self.older.remove(&session))
    }
}
