//! Expiry of sessions, empty containers and TTL znodes, for the leader and a standalone server.
//!
//! Apache counterparts: `SessionTrackerImpl.run`, `ContainerManager`.

use super::{PeerConfig, PeerCore};
use crate::pipeline::Request;
use crate::session::SessionTracker;
use crate::time::Instant;

/// Returns the requests that close the sessions whose deadline has passed.
///
/// `apply_touches` runs first if any deadline has passed, so that a session whose heartbeat has
/// already been received does not expire.
pub(super) fn expire_sessions(
    core: &mut PeerCore,
    sessions: &mut SessionTracker,
    apply_touches: fn(&mut PeerCore, &mut SessionTracker),
) -> Vec<Request> {
    let now = core.now.instant;
    if sessions.poll_timeout().is_none_or(|at| at > now) {
        return Vec::new();
    }
    apply_touches(core, sessions);
    let mut requests = Vec::new();
    for session in sessions.expired(now) {
        core.server.metrics().stale_sessions_expired.increment();
        requests.push(Request::expire(session));
    }
    requests
}

/// Periodic search for empty containers and expired TTL znodes. Runs on the leader and on a
/// standalone server.
pub(super) struct ContainerReaper {
    interval_ms: u64,
    never_used_ms: i64,
    deletions_max: usize,
    check_at: Instant,
}

impl ContainerReaper {
    pub(super) fn new(config: &PeerConfig, now: Instant) -> Self {
        let interval_ms = config.container_check_interval_ms.max(1);
        Self {
            interval_ms,
            never_used_ms: config.container_never_used_ms,
            deletions_max: config.container_max_per_minute,
            check_at: now + interval_ms,
        }
    }

    pub(super) fn next_check(&self) -> Instant {
        self.check_at
    }

    pub(super) fn restart(&mut self, now: Instant) {
        self.check_at = now + self.interval_ms;
    }

    /// Returns the delete requests if a check is due. Each is validated again when it is prepared,
    /// because the znode may have changed meanwhile.
    pub(super) fn on_timeout(&mut self, core: &PeerCore) -> Vec<Request> {
        if core.now.instant < self.check_at {
            return Vec::new();
        }
        self.restart(core.now.instant);
        let tree = core.server.tree().read();
        let paths = tree.reap_candidates(core.now.wall_ms, self.never_used_ms, self.deletions_max);
        paths.iter().map(|path| Request::reap(path)).collect()
    }
}
