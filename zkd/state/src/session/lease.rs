//! Session leases: how long a server can prove that no leader has expired a session.
//!
//! A partitioned server keeps responding to its clients while the leader expires their sessions, so
//! two clients can hold the same lock. Apache ZooKeeper has this flaw for sessions shorter than
//! `syncLimit`. With a lease, the server closes the connection first.
//!
//! A lease starts at a time `t` if the leader accepted a touch of the session after `t`, and a
//! quorum still followed that leader after `t`. That leader's deadline is then later than `t +
//! timeout`. So is the deadline of every later leader, which starts after `t` and gives each
//! session its full timeout. All times are read from this server's clock, so only the rates of the
//! servers' clocks need to agree. `peer::lease` exchanges the messages.
//!
//! Apache ZooKeeper expires a session up to one tick after its timeout. By default, zkd waits for
//! most of that tick, the *grace*, and leases last that much longer. A renewal may therefore be
//! about as late as a touch that keeps a session alive on Apache.

use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};

use zkd_proto::time::Instant;

use super::TouchCell;

/// A lease ends 1/8 of the session timeout early, so that the client sees the disconnection before
/// another client sees the expiry.
const LEASE_MARGIN_DIVISOR: u64 = 8;

/// Renewals per shortest session timeout. A client pings three times per timeout, so a healthy
/// lease always has more than 40 % of the timeout left.
const RENEWALS_PER_TIMEOUT: u64 = 10;

/// The part of the lease state that all connections of a server share.
#[derive(Debug, Default)]
pub struct Leases {
    /// False on a standalone server and under a leader that grants no leases.
    is_enforced: AtomicBool,
    /// True with `sessionLeases=false`. Leases are then renewed as usual, but never end.
    is_unlimited: bool,
    /// Time in ms that this leader and its possible successors add to every session timeout.
    grace_ms: AtomicU64,
    /// Start of every connection's lease. Only a leader raises it: it knows its own deadlines and
    /// needs to prove only that it still leads.
    common_lease_start: AtomicU64,
    /// When the latest confirmed renewal was sent. Every earlier touch has reached the leader.
    last_confirmed_renewal_sent: AtomicU64,
    /// When the latest confirmation arrived.
    last_contact: AtomicU64,
    /// Whether the leader reports that this server lags, and that a quorum commits without it.
    is_behind_quorum: AtomicBool,
}

impl Leases {
    pub(crate) fn new(are_enabled: bool) -> Self {
        Self {
            is_unlimited: !are_enabled,
            ..Self::default()
        }
    }

    /// Sets whether a connection needs a lease to be served.
    pub fn set_enforced(&self, is_enforced: bool) {
        self.is_enforced.store(is_enforced, Ordering::Release);
    }

    pub(crate) fn is_enforced(&self) -> bool {
        self.is_enforced.load(Ordering::Acquire)
    }

    /// Sets the time that the leader and its possible successors add to every session timeout.
    pub fn set_grace_ms(&self, grace_ms: u64) {
        self.grace_ms.store(grace_ms, Ordering::Release);
    }

    /// Returns the time that the leader and its possible successors add to every session timeout.
    pub fn grace_ms(&self) -> u64 {
        self.grace_ms.load(Ordering::Acquire)
    }

    /// Records that a quorum followed this server after `at`.
    pub fn renew_all(&self, at: Instant) {
        self.common_lease_start.fetch_max(at.0, Ordering::AcqRel);
    }

    /// Records that the leader has confirmed all touches up to `sent`.
    pub fn confirm_touches_up_to(&self, sent: Instant) {
        self.last_confirmed_renewal_sent
            .fetch_max(sent.0, Ordering::AcqRel);
    }

    /// Returns true if a quorum has confirmed this server's leader after `at`.
    pub fn is_leader_confirmed_since(&self, at: Instant) -> bool {
        let as_leader = self.common_lease_start.load(Ordering::Acquire);
        as_leader.max(self.last_confirmed_renewal_sent.load(Ordering::Acquire)) > at.0
    }

    /// Records whether the leader reports that a quorum commits without this server.
    pub fn set_behind_quorum(&self, is_behind: bool) {
        self.is_behind_quorum.store(is_behind, Ordering::Release);
    }

    /// Records that a confirmation has just arrived.
    pub(crate) fn record_contact(&self, now: Instant) {
        self.last_contact.store(now.0, Ordering::Release);
    }

    /// Returns true if a client whose request waits is best served by staying: it has a lease, no
    /// renewal is overdue, and this server is not behind the others.
    ///
    /// The lease of a server that is cut off stays valid for a while, but ends too late for some
    /// clients to resume their sessions elsewhere.
    pub(crate) fn should_keep_client(&self, cell: &TouchCell, now: Instant) -> bool {
        let has_lease =
            !self.is_unlimited && self.close_deadline(cell).is_some_and(|end| now < end);

        let last_contact = Instant(self.last_contact.load(Ordering::Acquire));
        let contact_at = last_contact.max(cell.lease_start().unwrap_or_default());
        let timeout_ms = u64::from(cell.timeout_ms().unsigned_abs());
        let has_contact = now.ms_since(contact_at) < Self::renewal_interval_max_ms(timeout_ms);

        has_lease && has_contact && !self.is_behind_quorum.load(Ordering::Acquire)
    }

    /// Returns the longest time between two renewals for a session with this timeout, in ms.
    pub fn renewal_interval_max_ms(timeout_ms: u64) -> u64 {
        (timeout_ms / RENEWALS_PER_TIMEOUT).max(1)
    }

    /// Returns when the connection must be closed, or `None` if it needs no lease.
    #[inline]
    pub(crate) fn close_deadline(&self, cell: &TouchCell) -> Option<Instant> {
        if !self.is_enforced() || cell.is_local() {
            return None;
        }
        let Some(start) = cell.lease_start() else {
            return Some(Instant(0));
        };
        if self.is_unlimited {
            return Some(Instant(u64::MAX));
        }
        let timeout_ms = u64::from(cell.timeout_ms().unsigned_abs());
        let start = start.0.max(self.common_lease_start.load(Ordering::Acquire));
        Some(Instant(
            start + Self::duration_ms(timeout_ms, self.grace_ms()),
        ))
    }

    /// Returns how long the lease of a session with this timeout lasts, in ms.
    #[inline]
    pub fn duration_ms(timeout_ms: u64, grace_ms: u64) -> u64 {
        timeout_ms - timeout_ms / LEASE_MARGIN_DIVISOR + grace_ms
    }

    #[inline]
    pub(crate) fn has_ended(&self, cell: &TouchCell, now: Instant) -> bool {
        self.close_deadline(cell).is_some_and(|end| end <= now)
    }
}

#[cfg(test)]
mod tests {
    use zkd_proto::ids::SessionId;

    use super::*;

    fn leased_at(start: u64) -> (Leases, TouchCell) {
        let (leases, cell) = (Leases::default(), TouchCell::default());
        leases.set_enforced(true);
        cell.bind_session(SessionId(1), 8000);
        cell.begin_lease(Instant(start));
        (leases, cell)
    }

    #[test]
    fn a_lease_ends_before_the_timeout_and_only_a_renewal_extends_it() {
        let (leases, cell) = leased_at(1000);
        assert_eq!(leases.close_deadline(&cell), Some(Instant(8000)));
        leases.confirm_touches_up_to(Instant(7900));
        assert_eq!(
            leases.close_deadline(&cell),
            Some(Instant(8000)),
            "never renewed"
        );
        cell.renew_lease(Instant(7900));
        assert_eq!(leases.close_deadline(&cell), Some(Instant(14_900)));
        leases.renew_all(Instant(9000));
        assert_eq!(leases.close_deadline(&cell), Some(Instant(16_000)));
    }

    #[test]
    fn a_lease_never_ends_if_leases_are_turned_off() {
        let (leases, (_, cell)) = (Leases::new(false), leased_at(0));
        leases.set_enforced(true);
        assert!(!leases.has_ended(&cell, Instant(1 << 40)));
    }

    #[test]
    fn a_revoked_lease_stays_revoked() {
        let (leases, cell) = leased_at(1000);
        cell.revoke_lease();
        cell.renew_lease(Instant(2000));
        leases.renew_all(Instant(2000));
        assert!(leases.has_ended(&cell, Instant(2000)));
    }

    #[test]
    fn local_sessions_and_other_leaders_need_no_lease() {
        let (leases, cell) = leased_at(0);
        cell.set_local(true);
        assert_eq!(leases.close_deadline(&cell), None);
        cell.set_local(false);
        leases.set_enforced(false);
        assert_eq!(leases.close_deadline(&cell), None);
    }

    #[test]
    fn the_grace_extends_a_lease() {
        let (leases, cell) = leased_at(1000);
        let end = leases.close_deadline(&cell).unwrap();
        leases.set_grace_ms(500);
        assert_eq!(leases.close_deadline(&cell), Some(end + 500));
    }

    /// Within one millisecond, the confirmation may have come first.
    #[test]
    fn a_confirmation_of_the_leader_covers_only_earlier_times() {
        for confirm in [Leases::renew_all, Leases::confirm_touches_up_to] {
            let leases = Leases::default();
            confirm(&leases, Instant(1000));
            assert!(leases.is_leader_confirmed_since(Instant(999)));
            assert!(!leases.is_leader_confirmed_since(Instant(1000)));
        }
    }
}
