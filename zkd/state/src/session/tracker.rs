//! Session expiry and ownership on the leader.
//!
//! Deadlines are rounded up to whole ticks so that sessions expire in batches. A session that is
//! silent from `t` expires at the first tick boundary after `t + timeout`, which is at most
//! `tickTime` late. A leader with a lease grace uses only the end of that tick. Counterpart:
//! `ExpiryQueue`.
//!
//! Invariant: each session belongs to exactly one expiry bucket. A touch only updates the deadline.
//! When the bucket is due, sessions with a later deadline move to a later bucket. A touch therefore
//! costs one lookup, and a live session moves about once per timeout.

use std::collections::BTreeMap;

use hashbrown::HashMap;
use zkd_proto::error::ErrorCode;
use zkd_proto::ids::{ServerId, SessionId, Zxid};
use zkd_proto::log;
use zkd_proto::planted::{self, Planted};
use zkd_proto::time::Instant;

/// Maximum number of sessions that expire in one call. Each becomes a transaction, and clients must
/// be served in between.
const EXPIRIES_PER_CALL_MAX: usize = 64;
/// Pause in ms between two batches of expirations. The driver serves clients only during this
/// pause, and their writes queue for the disk after the previous batch's transactions.
const EXPIRY_BATCH_PAUSE_MS: u64 = 3;
/// Maximum number of sessions examined in one call. Most sessions in a bucket are alive and only
/// move to a later one.
const EXAMINED_PER_CALL_MAX: usize = 16_384;

/// The server to which a session is connected. Writes through any other server are rejected with
/// `SessionMoved`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Owner {
    /// This server.
    Local,
    /// The given learner. Its id suffices, because a learner has one link at a time and the leader
    /// ignores its earlier links.
    Learner(ServerId),
}

#[derive(Debug)]
struct TrackedSession {
    timeout_ms: i32,
    deadline: u64,
    /// Key of the session's expiry bucket; `bucket <= deadline`.
    bucket: u64,
    /// Whether the session has expired or is being closed. Its requests are then rejected.
    closing: bool,
    /// Whether an operator has ended the session. It is `closing`, and expires at its deadline.
    is_ended: bool,
    /// The client has reconnected under this leader, so `timeout_ms` is the one granted last.
    has_reconnected_to_leader: bool,
    /// `None` until the first request after a change of leader.
    owner: Option<Owner>,
    /// Whether the session's server has reported that its connection is closed.
    is_detached: bool,
    /// The session's newest transaction under this leader, committed or not.
    last_txn: Zxid,
}

/// Tracker of session deadlines and owners on a leader or a standalone server.
#[derive(Debug)]
pub struct SessionTracker {
    tick_ms: u64,
    /// Time in ms that is added to every timeout.
    grace_ms: u64,
    sessions: HashMap<SessionId, TrackedSession>,
    buckets: BTreeMap<u64, Vec<SessionId>>,
    /// When to continue, if [`Self::mark_expired_as_closing`] stopped at one of its limits.
    resume_expiry_at: Option<Instant>,
}

impl SessionTracker {
    /// Creates an empty tracker that rounds deadlines up to multiples of `tick_ms` (at least 1).
    #[must_use]
    pub fn new(tick_ms: u64) -> Self {
        Self {
            tick_ms: tick_ms.max(1),
            grace_ms: 0,
            sessions: HashMap::new(),
            buckets: BTreeMap::new(),
            resume_expiry_at: None,
        }
    }

    /// Creates a tracker that adds `grace_ms` to every timeout, and rounds within the rest of the tick.
    pub fn with_grace(tick_ms: u64, grace_ms: u64) -> Self {
        Self {
            grace_ms,
            ..Self::new(tick_ms.saturating_sub(grace_ms))
        }
    }

    /// Starts tracking a session, or grants a known one `timeout_ms` from `now`. Returns true if
    /// the session is new.
    pub fn track(&mut self, session: SessionId, timeout_ms: i32, now: Instant) -> bool {
        let deadline = self.deadline(timeout_ms, now);
        if self.sessions.contains_key(&session) {
            self.grant_timeout(session, timeout_ms, now);
            return false;
        }
        self.sessions.insert(
            session,
            TrackedSession {
                timeout_ms,
                deadline,
                bucket: deadline,
                closing: false,
                is_ended: false,
                has_reconnected_to_leader: false,
                owner: None,
                is_detached: false,
                last_txn: Zxid::ZERO,
            },
        );
        self.buckets.entry(deadline).or_default().push(session);
        true
    }

    /// Records a touch at `at`. Returns false if the session is unknown or closing.
    ///
    /// The timeout that was granted last applies, not `timeout_ms`, because the touch may come from
    /// an older connection. A touch never moves the deadline back.
    pub fn touch(&mut self, session: SessionId, timeout_ms: i32, at: Instant) -> bool {
        self.touch_for_lease(session, timeout_ms, at) || self.is_alive(session)
    }

    /// Records a touch like [`Self::touch`]. Returns true if the session now lasts for at least
    /// `timeout_ms` from `at`, which is what the lease of the touching connection relies on.
    pub fn touch_for_lease(&mut self, session: SessionId, timeout_ms: i32, at: Instant) -> bool {
        let Some(tracked) = self.sessions.get_mut(&session).filter(|t| !t.closing) else {
            return false;
        };
        // An older zkd keeps connections across elections without storing their changed timeouts.
        let is_unrecorded = !tracked.has_reconnected_to_leader && timeout_ms > tracked.timeout_ms;
        let applies_ms = if is_unrecorded {
            timeout_ms
        } else {
            tracked.timeout_ms
        };
        let deadline = session_deadline(self.tick_ms, applies_ms, at + self.grace_ms);
        tracked.deadline = tracked.deadline.max(deadline.0);
        timeout_ms <= tracked.timeout_ms
    }

    /// Returns when the session expires unless it is touched again.
    pub fn expires_at(&self, session: SessionId) -> Option<Instant> {
        Some(Instant(self.sessions.get(&session)?.deadline))
    }

    /// Returns the timeout that was granted last.
    pub fn timeout_ms(&self, session: SessionId) -> Option<i32> {
        Some(self.sessions.get(&session)?.timeout_ms)
    }

    /// Grants a session `timeout_ms` from `now`. Returns false if it is unknown or closing.
    fn grant_timeout(&mut self, session: SessionId, timeout_ms: i32, now: Instant) -> bool {
        let deadline = self.deadline(timeout_ms, now);
        let Some(tracked) = self.sessions.get_mut(&session).filter(|t| !t.closing) else {
            return false;
        };
        tracked.timeout_ms = timeout_ms;
        tracked.has_reconnected_to_leader = true;
        tracked.deadline = deadline;
        if tracked.deadline < tracked.bucket {
            // A shorter timeout was negotiated; the entry in the old bucket becomes stale.
            tracked.bucket = tracked.deadline;
            self.buckets
                .entry(tracked.bucket)
                .or_default()
                .push(session);
        }
        true
    }

    /// Records that a client has resumed the session through `owner`, and grants it `timeout_ms`
    /// from `now`. Returns false if the session is unknown or closing.
    pub fn reattach(
        &mut self,
        session: SessionId,
        timeout_ms: i32,
        owner: Owner,
        now: Instant,
    ) -> bool {
        let alive = self.grant_timeout(session, timeout_ms, now);
        if alive && !(planted::is(Planted::LeaderNoOwner) && owner == Owner::Local) {
            self.set_owner(session, owner);
        }
        alive
    }

    /// Returns the server to which the session is connected, if known.
    #[must_use]
    pub fn owner(&self, session: SessionId) -> Option<Owner> {
        self.sessions.get(&session)?.owner
    }

    /// Records the server to which the session is connected.
    pub fn set_owner(&mut self, session: SessionId, owner: Owner) {
        if let Some(tracked) = self.sessions.get_mut(&session) {
            tracked.owner = Some(owner);
            tracked.is_detached = false;
        }
    }

    /// Records that the session's connection on `server` has closed, unless the session has moved
    /// to another server.
    pub fn detach(&mut self, session: SessionId, server: Owner) {
        if let Some(tracked) = self.sessions.get_mut(&session) {
            tracked.is_detached |= tracked.owner.is_none_or(|owner| owner == server);
        }
    }

    /// Returns true if the session's newest connection is known to be closed.
    pub fn is_detached(&self, session: SessionId) -> bool {
        let tracked = self.sessions.get(&session);
        tracked.is_some_and(|tracked| tracked.is_detached)
    }

    /// Records that `zxid` was assigned to a transaction of the session.
    #[inline]
    pub fn record_txn(&mut self, session: SessionId, zxid: Zxid) {
        if let Some(tracked) = self.sessions.get_mut(&session) {
            tracked.last_txn = zxid;
        }
    }

    /// Returns the session's newest recorded transaction, or [`Zxid::ZERO`] if it has none.
    pub fn last_txn(&self, session: SessionId) -> Zxid {
        let tracked = self.sessions.get(&session);
        tracked.map_or(Zxid::ZERO, |tracked| tracked.last_txn)
    }

    /// Checks that a write of `session` that arrived through `owner` may proceed. After a leader
    /// change, the first server to forward a write becomes the owner.
    ///
    /// # Errors
    /// [`ErrorCode::SessionExpired`] if the session is unknown or closing, and
    /// [`ErrorCode::SessionMoved`] if another server owns it.
    pub(crate) fn check_and_claim_owner(
        &mut self,
        session: SessionId,
        owner: Owner,
    ) -> Result<(), ErrorCode> {
        let tracked = self
            .sessions
            .get_mut(&session)
            .filter(|tracked| !tracked.closing)
            .ok_or(ErrorCode::SessionExpired)?;
        let same = *tracked.owner.get_or_insert(owner) == owner;
        if same || planted::is(Planted::SessionMovedUnnoticed) {
            Ok(())
        } else {
            Err(ErrorCode::SessionMoved)
        }
    }

    /// Marks the session as closing while its closeSession transaction is in flight. Its further
    /// requests are rejected.
    pub(crate) fn set_closing(&mut self, session: SessionId) {
        if let Some(tracked) = self.sessions.get_mut(&session) {
            tracked.closing = true;
            tracked.is_ended = false;
        }
    }

    /// Rejects the session's requests, reconnects and lease renewals from `now` on, and lets it
    /// expire one timeout later, when all its leases have ended. Returns false if the session is
    /// unknown or already closing.
    pub fn end(&mut self, session: SessionId, now: Instant) -> bool {
        let Some(tracked) = self.sessions.get_mut(&session).filter(|t| !t.closing) else {
            return false;
        };
        // Touches that have not been applied yet may be as recent as `now`.
        let deadline = session_deadline(self.tick_ms, tracked.timeout_ms, now + self.grace_ms);
        tracked.deadline = tracked.deadline.max(deadline.0);
        tracked.closing = true;
        tracked.is_ended = true;
        true
    }

    /// Removes a session whose closeSession transaction was applied.
    pub fn remove(&mut self, session: SessionId) {
        self.sessions.remove(&session);
    }

    /// Marks the sessions whose deadline has passed as closing, and returns them sorted by id. The
    /// caller must submit their closeSession requests.
    ///
    /// One call expires a limited number of sessions. If more are due, [`Self::poll_timeout`]
    /// schedules another call shortly.
    pub fn mark_expired_as_closing(&mut self, now: Instant) -> Vec<SessionId> {
        let mut expired = Vec::new();
        let mut examined = 0;
        self.resume_expiry_at = None;

        while let Some(mut first) = self.buckets.first_entry() {
            let bucket = *first.key();
            if bucket > now.0 {
                break;
            }
            if expired.len() == EXPIRIES_PER_CALL_MAX || examined == EXAMINED_PER_CALL_MAX {
                self.resume_expiry_at = Some(now + EXPIRY_BATCH_PAUSE_MS);
                break;
            }

            examined += 1;
            let Some(session) = first.get_mut().pop() else {
                first.remove();
                continue;
            };
            let Some(tracked) = self.sessions.get_mut(&session) else {
                continue;
            };
            if tracked.closing && !tracked.is_ended || tracked.bucket != bucket {
                continue;
            }

            if tracked.deadline > now.0 {
                tracked.bucket = tracked.deadline;
                self.buckets
                    .entry(tracked.bucket)
                    .or_default()
                    .push(session);
            } else {
                tracked.closing = true;
                expired.push(session);
                // Keep Apache ZooKeeper's wording: operators and alerts search for it.
                let timeout_ms = tracked.timeout_ms;
                if std::mem::take(&mut tracked.is_ended) {
                    log::info!("Expiring session {session}, which end_session has ended");
                } else {
                    log::info!("Expiring session {session}, timeout of {timeout_ms}ms exceeded");
                }
            }
        }

        expired.sort_unstable();
        expired
    }

    /// Returns when [`Self::mark_expired_as_closing`] must be called next.
    #[must_use]
    pub fn poll_timeout(&self) -> Option<Instant> {
        let next = self.buckets.keys().next().map(|at| Instant(*at));
        // Overdue buckets that were postponed wait until the pause ends.
        next.map(|next| self.resume_expiry_at.map_or(next, |at| next.max(at)))
    }

    /// Returns each session's current deadline, in unspecified order.
    pub fn deadlines(&self) -> impl Iterator<Item = (SessionId, Instant)> {
        let sessions = self.sessions.iter();
        sessions.map(|(session, tracked)| (*session, Instant(tracked.deadline)))
    }

    /// Returns true if the session is known and not closing.
    #[must_use]
    pub fn is_alive(&self, session: SessionId) -> bool {
        self.sessions
            .get(&session)
            .is_some_and(|tracked| !tracked.closing)
    }

    /// Returns true if the session has expired or is being closed.
    #[must_use]
    pub fn is_closing(&self, session: SessionId) -> bool {
        self.sessions
            .get(&session)
            .is_some_and(|tracked| tracked.closing)
    }

    /// Returns the number of sessions, including closing ones.
    #[must_use]
    pub fn len(&self) -> usize {
        self.sessions.len()
    }

    /// Returns true if no session is tracked.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.sessions.is_empty()
    }

    fn deadline(&self, timeout_ms: i32, now: Instant) -> u64 {
        session_deadline(self.tick_ms, timeout_ms, now + self.grace_ms).0
    }
}

/// Returns the deadline of a session that was last touched at `at`.
#[must_use]
pub fn session_deadline(tick_ms: u64, timeout_ms: i32, at: Instant) -> Instant {
    let tick_ms = tick_ms.max(1);
    let end = at + u64::try_from(timeout_ms).unwrap_or(0);
    Instant((end.0 / tick_ms + 1) * tick_ms)
}

#[cfg(test)]
mod tests {
    use zkd_proto::prng::Prng;

    use super::*;

    const SESSION: SessionId = SessionId(7);

    /// Creates the tracker of a new leader. Every session gets its full timeout from `now`.
    fn with_sessions(
        tick_ms: u64,
        sessions: impl IntoIterator<Item = (SessionId, i32)>,
        now: Instant,
    ) -> SessionTracker {
        let mut tracker = SessionTracker::new(tick_ms);
        for (session, timeout_ms) in sessions {
            tracker.track(session, timeout_ms, now);
        }
        tracker
    }

    #[test]
    fn expires_between_timeout_and_a_tick_later() {
        let mut tracker = SessionTracker::new(500);
        assert!(tracker.track(SESSION, 1000, Instant(400)));
        assert_eq!(tracker.poll_timeout(), Some(Instant(1500)));
        assert_eq!(tracker.mark_expired_as_closing(Instant(1499)), []);
        assert_eq!(tracker.mark_expired_as_closing(Instant(1500)), [SESSION]);
        assert!(tracker.is_closing(SESSION));
        assert!(!tracker.touch(SESSION, 1000, Instant(1500)), "too late");
        assert_eq!(
            tracker.check_and_claim_owner(SESSION, Owner::Local),
            Err(ErrorCode::SessionExpired)
        );
        assert_eq!(
            tracker.mark_expired_as_closing(Instant(9000)),
            [],
            "only once"
        );
        tracker.remove(SESSION);
        assert!(tracker.is_empty());
    }

    #[test]
    fn an_ended_session_is_rejected_at_once_and_expires_after_a_full_timeout() {
        let mut tracker = SessionTracker::new(100);
        tracker.track(SESSION, 1000, Instant(0));
        assert!(tracker.end(SESSION, Instant(900)));
        assert!(!tracker.end(SESSION, Instant(1500)), "no new deadline");
        assert!(!tracker.touch_for_lease(SESSION, 1000, Instant(1500)));
        assert!(!tracker.reattach(SESSION, 1000, Owner::Local, Instant(1500)));
        let write = tracker.check_and_claim_owner(SESSION, Owner::Local);
        assert_eq!(write, Err(ErrorCode::SessionExpired));
        assert_eq!(tracker.mark_expired_as_closing(Instant(1999)), []);
        assert_eq!(tracker.mark_expired_as_closing(Instant(2000)), [SESSION]);
        assert_eq!(
            tracker.mark_expired_as_closing(Instant(9000)),
            [],
            "only once"
        );
    }

    #[test]
    fn an_ended_session_that_its_client_closes_does_not_expire_too() {
        let mut tracker = SessionTracker::new(100);
        tracker.track(SESSION, 1000, Instant(0));
        tracker.end(SESSION, Instant(0));
        tracker.set_closing(SESSION);
        assert_eq!(tracker.mark_expired_as_closing(Instant(9000)), []);
    }

    #[test]
    fn touches_move_the_deadline_and_a_shorter_timeout_moves_it_back() {
        let mut tracker = SessionTracker::new(100);
        tracker.track(SESSION, 1000, Instant(0));
        assert!(tracker.touch(SESSION, 1000, Instant(900)));
        assert_eq!(tracker.mark_expired_as_closing(Instant(1100)), []);
        assert!(tracker.reattach(SESSION, 200, Owner::Local, Instant(1100)));
        assert_eq!(tracker.mark_expired_as_closing(Instant(1399)), []);
        assert_eq!(tracker.mark_expired_as_closing(Instant(1400)), [SESSION]);
        assert_eq!(tracker.mark_expired_as_closing(Instant(5000)), []);
    }

    #[test]
    fn a_touch_of_an_older_connection_does_not_change_the_timeout() {
        for (old_ms, granted_ms) in [(200, 1000), (5000, 1000)] {
            let mut tracker = with_sessions(100, [(SESSION, old_ms)], Instant(0));
            assert!(tracker.reattach(SESSION, granted_ms, Owner::Local, Instant(0)));
            assert!(tracker.touch(SESSION, old_ms, Instant(0)));
            assert_eq!(
                tracker.touch_for_lease(SESSION, old_ms, Instant(0)),
                old_ms < granted_ms
            );
            assert_eq!(tracker.mark_expired_as_closing(Instant(1099)), []);
            assert_eq!(tracker.mark_expired_as_closing(Instant(1100)), [SESSION]);
        }
    }

    #[test]
    fn a_longer_timeout_that_an_earlier_leader_did_not_store_applies() {
        let mut tracker = with_sessions(100, [(SESSION, 200)], Instant(0));
        assert!(tracker.touch(SESSION, 1000, Instant(0)));
        assert_eq!(tracker.mark_expired_as_closing(Instant(1099)), []);
        assert_eq!(tracker.mark_expired_as_closing(Instant(1100)), [SESSION]);
    }

    #[test]
    fn first_writer_becomes_owner_and_others_get_session_moved() {
        let mut tracker = with_sessions(100, [(SESSION, 1000)], Instant(0));
        let link = Owner::Learner(ServerId(3));
        assert_eq!(tracker.check_and_claim_owner(SESSION, link), Ok(()));
        assert_eq!(
            tracker.check_and_claim_owner(SESSION, Owner::Local),
            Err(ErrorCode::SessionMoved)
        );
        assert!(tracker.reattach(SESSION, 1000, Owner::Local, Instant(1)));
        assert_eq!(
            tracker.check_and_claim_owner(SESSION, link),
            Err(ErrorCode::SessionMoved)
        );
        assert_eq!(
            tracker.check_and_claim_owner(SessionId(1), link),
            Err(ErrorCode::SessionExpired)
        );
        assert!(!tracker.reattach(SessionId(1), 1000, link, Instant(1)));
    }

    #[test]
    fn mass_expiry_proceeds_in_batches() {
        let mut tracker = SessionTracker::new(100);
        let count = 3 * EXPIRIES_PER_CALL_MAX;
        for id in 0..count {
            tracker.track(SessionId(id as i64), 1000, Instant(0));
        }
        let end = Instant(5000);
        assert_eq!(
            tracker.mark_expired_as_closing(end).len(),
            EXPIRIES_PER_CALL_MAX
        );
        assert_eq!(
            tracker.poll_timeout(),
            Some(end + EXPIRY_BATCH_PAUSE_MS),
            "expiry pauses between batches"
        );
        let touched = (0..count).map(|id| SessionId(id as i64));
        let touched = touched.into_iter().find(|id| tracker.is_alive(*id));
        let touched = touched.expect("two thirds are left");
        assert!(tracker.touch(touched, 1000, end));
        let mut expired = EXPIRIES_PER_CALL_MAX;
        while let Some(at) = tracker.poll_timeout().filter(|at| *at < end + 100) {
            expired += tracker.mark_expired_as_closing(at).len();
        }
        assert_eq!(
            expired,
            count - 1,
            "all sessions expire except the one touched in between"
        );
        assert!(tracker.is_alive(touched));
    }

    /// Compares the tracker with a plain map of deadlines that is scanned completely.
    #[test]
    fn agrees_with_reference_model() {
        for seed in 0..50 {
            let mut prng = Prng::new(seed);
            let tick = prng.between(1, 50);
            let mut tracker = SessionTracker::new(tick);
            let mut naive: BTreeMap<SessionId, u64> = BTreeMap::new();
            let mut now = 0;
            for _ in 0..400 {
                now += prng.below(40);
                let session = SessionId(prng.below(12).cast_signed());
                // Each session keeps one fixed timeout, as it does between reconnects.
                let timeout = 20 + i32::try_from(session.0).unwrap() * 13;
                match prng.below(4) {
                    0 => {
                        if naive.contains_key(&session) || !tracker.is_closing(session) {
                            tracker.track(session, timeout, Instant(now));
                            naive.insert(session, tracker.deadline(timeout, Instant(now)));
                        }
                    }
                    1 | 2 => {
                        let alive = tracker.touch(session, timeout, Instant(now));
                        assert_eq!(alive, naive.contains_key(&session), "seed {seed}");
                        if let Some(deadline) = naive.get_mut(&session) {
                            *deadline = tracker.deadline(timeout, Instant(now));
                        }
                    }
                    _ => {
                        let due: Vec<_> = naive
                            .iter()
                            .filter(|(_, deadline)| **deadline <= now)
                            .map(|(session, _)| *session)
                            .collect();
                        assert_eq!(
                            tracker.mark_expired_as_closing(Instant(now)),
                            due,
                            "seed {seed}"
                        );
                        for session in due {
                            naive.remove(&session);
                            tracker.remove(session);
                        }
                    }
                }
            }
        }
    }

    #[test]
    fn a_session_that_is_closing_neither_moves_nor_expires() {
        let mut tracker = with_sessions(500, [(SESSION, 1000), (SessionId(8), 9000)], Instant(0));
        assert!(tracker.reattach(SESSION, 1000, Owner::Local, Instant(0)));
        tracker.set_closing(SESSION);
        assert!(!tracker.reattach(SESSION, 1000, Owner::Learner(ServerId(2)), Instant(0)));
        assert_eq!(tracker.owner(SESSION), Some(Owner::Local));
        assert_eq!(tracker.mark_expired_as_closing(Instant(5000)), []);
        assert_eq!((tracker.len(), tracker.is_empty()), (2, false));
    }

    #[test]
    fn large_bucket_is_examined_in_batches() {
        let mut tracker = SessionTracker::new(500);
        for session in (1..).take(EXAMINED_PER_CALL_MAX + 1).map(SessionId) {
            tracker.track(session, 1000, Instant(0));
            tracker.touch(session, 1000, Instant(1000));
        }
        assert_eq!(tracker.mark_expired_as_closing(Instant(1500)), []);
        assert_eq!(
            tracker.poll_timeout(),
            Some(Instant(1500 + EXPIRY_BATCH_PAUSE_MS))
        );
    }

    #[test]
    fn touches_take_no_memory() {
        let mut tracker = SessionTracker::new(500);
        tracker.track(SESSION, 1000, Instant(0));
        (0..9).for_each(|at| assert!(tracker.touch(SESSION, 1000, Instant(at))));
        assert_eq!(tracker.buckets.values().flatten().count(), 1);
    }

    /// Apache expires a session up to one tick after its timeout, and the grace must stay within that.
    #[test]
    fn a_session_with_grace_outlasts_its_lease_but_not_the_next_tick() {
        for at in (0..4_000).step_by(7).map(Instant) {
            let mut tracker = SessionTracker::with_grace(2_000, 1_750);
            tracker.track(SessionId(1), 4_000, Instant(0));
            assert!(tracker.touch_for_lease(SessionId(1), 4_000, at));
            assert!(tracker.mark_expired_as_closing(at + 5_750).is_empty());
            assert_eq!(tracker.mark_expired_as_closing(at + 6_000), [SessionId(1)]);
        }
    }
}
