//! Compares what clients assume about their sessions with what the ensemble has decided.
//!
//! | rule | requirement |
//! |---|---|
//! | `ConnectedButExpired` | a client that considers itself connected has a live session |
//! | `TwoLockHolders` | at most one such client holds the ephemeral lock |
//! | `ExpiredEarly` | a leader waits for the timeout that was granted last |
//! | `ConnectionOutlivesSession` | a server closes the connection of a session that has ended |
//!
//! The first two exclude clients of a server that is paused or dead, because such a server cannot
//! close a connection.

use std::collections::BTreeMap;

use zkd_proto::ids::{ServerId, SessionId, Zxid};
use zkd_proto::record::txn::TxnRecord;

use crate::Violation;
use crate::check::is_expiry;
use crate::profile::NoQuorumFeature;
use crate::world::World;

/// How long a resumed process may take to handle its overdue timers.
const RESUME_GRACE_US: u64 = 20_000;
/// Tolerance for the servers' rounding of time to milliseconds.
const ROUNDING_US: u64 = 2_000;
/// Number of once-per-second sweeps for which a connection's session may be missing from its
/// server's tree. A follower with a slow disk can attach a session before it has applied its
/// creation.
const SESSIONLESS_SWEEPS_MAX: u8 = 3;

/// When each expiry was proposed, and since when its leader had been serving, in µs.
pub(crate) type ExpiryTimes = BTreeMap<Zxid, (u64, u64)>;

impl World {
    /// Records a transaction that the leader `id` proposes, if it expires a session.
    pub(crate) fn record_expiry(&mut self, id: ServerId, record: &TxnRecord) {
        if is_expiry(record) {
            let times = (self.now_us, self.server(id).serving_since_us);
            self.session_expiry_times.insert(record.header.zxid, times);
        }
    }

    /// Checks the clients of the sessions whose expiry was committed since the last call.
    pub(crate) fn check_expiries(&mut self) {
        while let Some((session, zxid)) = self.checks.take_unchecked_expiry() {
            let mut clients = self.clients.iter();
            if let Some(client) = clients.position(|client| client.session() == session) {
                self.check_not_expired_early(client, zxid);
                self.check_connected_client(client);
            }
        }
    }

    /// Checks the session and the lock of a client that considers itself connected.
    pub(crate) fn check_connected_client(&mut self, client: usize) {
        let Some(server) = self.assumed_server(client) else {
            return;
        };
        let session = self.clients[client].session();
        if let Some(zxid) = self.checks.expiry_of(session) {
            let evidence = format!("is connected to server {server}, but {zxid} has expired it");
            self.report_client(client, "ConnectedButExpired", &evidence);
        }
        if !self.clients[client].holds_lock() {
            return;
        }
        self.checks.coverage.lock_checks += 1;
        let is_rival = |other: &usize| {
            *other != client
                && self.clients[*other].holds_lock()
                && self.assumed_server(*other).is_some()
        };
        if let Some(rival) = (0..self.clients.len()).find(is_rival) {
            let evidence = format!("holds the lock, and so does client {rival}");
            self.report_client(client, "TwoLockHolders", &evidence);
        }
    }

    /// Checks that a serving server has no connection without a session. Called once a second.
    pub(crate) fn check_no_sessionless_conns(&mut self, id: ServerId) {
        let has_local_sessions = self.profile.has(NoQuorumFeature::LocalSessions);
        let server = self.servers.iter_mut().find(|server| server.id == id);
        let Some(process) = server.and_then(|server| server.process.as_mut()) else {
            return;
        };

        let is_settled = process.zk.is_tree_committed();
        let mut found = None;
        for served in process.connections.values_mut() {
            let client = &self.clients[served.client];
            let session = served.cnxn.session();
            let is_missing = is_settled
                && client.connection_serial == served.client_connection_serial
                && client.is_attached()
                && session != SessionId::NONE
                && !process.zk.tree().read().sessions().contains_key(&session)
                && (!has_local_sessions || self.checks.expiry_of(session).is_some());
            served.sessionless_sweeps = if is_missing {
                served.sessionless_sweeps + 1
            } else {
                0
            };
            if served.sessionless_sweeps > SESSIONLESS_SWEEPS_MAX {
                found = Some(served.client);
            }
        }

        if let Some(client) = found {
            let evidence = format!("stays connected to server {id}, which lacks the session");
            self.report_client(client, "ConnectionOutlivesSession", &evidence);
        }
    }

    /// Checks that a session was not expired early. A leader may count the timeout only from the
    /// later of the grant and its own start of serving.
    fn check_not_expired_early(&mut self, client: usize, expiry: Zxid) {
        let Some(&(proposed_us, serving_since_us)) = self.session_expiry_times.get(&expiry) else {
            return;
        };
        if self.clients[client].has_removed_history() || self.may_session_end_early(client) {
            return;
        }
        let times = self.clients[client].times;
        let waited_us =
            proposed_us.saturating_sub(times.granted_request_sent_us.max(serving_since_us));
        if waited_us + ROUNDING_US < times.granted_timeout_us {
            let evidence = format!(
                "was granted {} ms, and {expiry} expires it after {} ms",
                times.granted_timeout_us / 1_000,
                waited_us / 1_000
            );
            self.report_client(client, "ExpiredEarly", &evidence);
        }
    }

    /// Returns whether the session may end before the timeout that the client knows of: the client
    /// closes it at the end of the run, or a connect request without a response may shorten the
    /// timeout.
    fn may_session_end_early(&self, client: usize) -> bool {
        self.are_clients_closing
            || self.operator.has_changed_timeouts && self.clients[client].has_unanswered_connect()
    }

    /// Returns the running server to which the client considers itself connected.
    fn assumed_server(&self, client: usize) -> Option<ServerId> {
        if !self.clients[client].considers_itself_connected(self.now_us)
            || self.may_session_end_early(client)
        {
            return None;
        }
        let at = self.clients[client].connection?;
        let server = self.servers.iter().find(|server| server.id == at.server)?;
        let is_running = !server.paused && self.now_us > server.resumed_at_us + RESUME_GRACE_US;
        let is_open = server.process.as_ref()?.connections.contains_key(&at.conn);
        (is_running && is_open).then_some(at.server)
    }

    fn report_client(&mut self, client: usize, rule: &'static str, evidence: &str) {
        let session = self.clients[client].session();
        self.checks.on_client_violation(Violation {
            rule,
            evidence: format!("client {client} (session {session}) {evidence}"),
        });
    }
}
