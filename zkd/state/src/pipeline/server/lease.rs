//! Applies the session leases to the connections ([`crate::session::Leases`]): closes those whose
//! lease has ended, and answers the pings of those whose lease is renewed.

use zkd_proto::ids::{ConnId, SessionId};
use zkd_proto::record::opcode::OpCode;
use zkd_proto::time::Instant;

use super::ZkServer;
use crate::pipeline::connection::state::{ConnectionPhase, ConnectionState};
use crate::pipeline::stats::BatchStats;
use crate::pipeline::{CloseReason, ServerCnxn};
use crate::session::Leases;

/// Summary of the leases that remain after [`ZkServer::close_lease_expired`].
#[derive(Clone, Copy, Debug)]
pub struct RemainingLeases {
    /// When the first of them ends unless it is renewed.
    pub earliest_expiry: Instant,
    pub shortest_session_timeout_ms: i32,
}

impl ZkServer {
    /// Returns the leases of this server's connections.
    pub fn leases(&self) -> &Leases {
        &self.leases
    }

    /// Returns true if the session has a connection to this server.
    pub fn has_connection(&self, session: SessionId) -> bool {
        self.registry.lock().by_session.contains_key(&session)
    }

    /// Closes the connection of a session that an operator has ended. A connection that is resuming
    /// the session stays open, so that its client learns of the expiry.
    pub fn disconnect_ended(&self, session: SessionId) {
        if let Some(cnxn) = self.registry.lock().by_session.get(&session) {
            // The leader may have confirmed a handshake before it ended the session.
            cnxn.touch().revoke_lease();
            let mut state = cnxn.state_mut();
            if !matches!(
                state.phase,
                ConnectionPhase::Handshaking { .. } | ConnectionPhase::Closing
            ) {
                state.close_with(CloseReason::Ended(session));
                cnxn.wake();
            }
        }
    }

    /// Ends a session that only this server knows. Returns false if `session` is not one.
    pub fn end_local_session(&self, session: SessionId) -> bool {
        let mut local = self.local_sessions.lock();
        let is_local = local.contains(session);
        local.remove(session);
        drop(local);
        if is_local {
            self.close_session_connection(session);
        }
        is_local
    }

    /// Records that a ping of this connection waits behind its requests. The next confirmation of
    /// the leader may allow an early response.
    #[cold]
    pub(in crate::pipeline) fn on_ping_queued(&self, conn: ConnId) {
        if self.leases.is_enforced() {
            self.conns_with_waiting_pings.lock().insert(conn);
        }
    }

    /// Records that a renewal has just been confirmed, and answers the queued pings that need not
    /// wait any more.
    pub fn on_leases_renewed(&self, now: Instant) {
        self.leases.record_contact(now);

        let waiting = std::mem::take(&mut *self.conns_with_waiting_pings.lock());
        for conn in waiting {
            let cnxn = self.registry.lock().by_id.get(&conn).cloned();
            if let Some(cnxn) = cnxn {
                self.answer_waiting_pings(&cnxn, now);
            }
        }
    }

    fn answer_waiting_pings(&self, cnxn: &ServerCnxn, now: Instant) {
        let mut state = cnxn.state_mut();
        if !state.can_answer_ping_early(&self.leases, cnxn.touch(), now) {
            if !state.has_no_pending_requests() {
                self.on_ping_queued(cnxn.id());
            }
            return;
        }

        let mut stats = BatchStats::new(&self.metrics);
        for _ in 0..state.answer_queued_pings(now) {
            stats.sent += 1;
            self.metrics.operations.record(OpCode::Ping);
        }
        drop(state);
        self.record_batch(&stats);
        cnxn.wake();
    }

    /// Closes a connection whose lease has ended.
    #[cold]
    pub(in crate::pipeline) fn end_lease(&self, cnxn: &ServerCnxn, state: &mut ConnectionState) {
        if state.phase != ConnectionPhase::Closing {
            state.close_with(CloseReason::LeaseEnded);
            // A revoked lease belongs to a session that the leader has ended.
            if !cnxn.touch().is_revoked() {
                self.metrics.lease_expired_count.increment();
            }
        }
    }

    /// Closes every connection whose lease has ended. Returns `None` if no lease remains.
    pub fn close_lease_expired(&self, now: Instant) -> Option<RemainingLeases> {
        let mut remaining: Option<RemainingLeases> = None;
        for cnxn in self.registry.lock().by_id.values() {
            let mut state = cnxn.state_mut();
            if matches!(
                state.phase,
                ConnectionPhase::Accepted | ConnectionPhase::Closing
            ) {
                continue;
            }

            // A session that is being upgraded needs a lease as soon as its transaction commits.
            let end = match self.leases.close_deadline(cnxn.touch()) {
                Some(end) => end,
                None if state.is_upgrading() => {
                    now + u64::from(state.session.timeout_ms.unsigned_abs()) / 8
                }
                None => continue,
            };
            if end <= now {
                self.end_lease(cnxn, &mut state);
                cnxn.wake();
                continue;
            }

            let leases = remaining.get_or_insert(RemainingLeases {
                earliest_expiry: end,
                shortest_session_timeout_ms: state.session.timeout_ms,
            });
            leases.earliest_expiry = leases.earliest_expiry.min(end);
            leases.shortest_session_timeout_ms = leases
                .shortest_session_timeout_ms
                .min(state.session.timeout_ms);
        }
        remaining
    }
}
