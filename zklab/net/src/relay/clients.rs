//! The open connections of the relay and the sessions that have used it.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicBool, AtomicI64, Ordering};
use std::sync::{Arc, Mutex};

use tokio::sync::Notify;
use zklab_base::id::NodeId;

use super::record::{HexSessionId, TraceKind, TraceRecord};
use super::rules::RuleHit;
use super::{Relay, lock};

/// Time for which a session without a connection is remembered after its timeout, in microseconds.
/// A session outlives its timeout while the ensemble has no quorum.
const RETENTION_US: u64 = 600_000_000;
/// Sessions that are overdue by `RETENTION_US` are removed once per this many connections.
const CONNECTIONS_PER_PRUNE: u64 = 1024;

/// Id and action name of the fault that closed a connection.
pub(super) type FaultIdAndAction = (String, &'static str);

/// Handle through which faults control one connection.
#[derive(Debug)]
pub(super) struct ConnectionHandle {
    pub(super) id: u64,
    /// The client's port and the relay's port, which identify the client's socket.
    pub(super) client_and_relay_ports: (u16, u16),
    /// The session id, or 0 before the handshake of a new session.
    session: AtomicI64,
    /// Whether forwarding is suspended in both directions.
    is_frozen: AtomicBool,
    closed_by: Mutex<Option<FaultIdAndAction>>,
    /// Wakes the connection's task after a change.
    pub(super) wake: Notify,
}

impl ConnectionHandle {
    pub(super) fn session(&self) -> Option<HexSessionId> {
        Some(HexSessionId(self.session.load(Ordering::Relaxed))).filter(|id| id.0 != 0)
    }

    pub(super) fn is_frozen(&self) -> bool {
        self.is_frozen.load(Ordering::Relaxed)
    }

    pub(super) fn closed_by(&self) -> Option<FaultIdAndAction> {
        lock(&self.closed_by).clone()
    }

    fn set_frozen(&self, is_frozen: bool) {
        self.is_frozen.store(is_frozen, Ordering::Relaxed);
        self.wake.notify_one();
    }
}

/// Session whose handshake passed through the relay.
#[derive(Clone, Debug)]
pub(super) struct RelayedSession {
    pub(super) app: String,
    /// The server of the latest connection.
    pub(super) node: NodeId,
    /// Number of the latest connection.
    pub(super) last_connection_id: u64,
    pub(super) timeout_ms: u64,
    /// When the latest connection closed, on the event timeline.
    pub(super) disconnected_us: Option<u64>,
}

impl RelayedSession {
    /// Returns the microseconds by which the session has exceeded its timeout without a connection.
    pub(super) fn overdue_us(&self, now_us: u64) -> u64 {
        let deadline = self.disconnected_us.map(|at| at + self.timeout_ms * 1000);
        deadline.map_or(0, |deadline| now_us.saturating_sub(deadline))
    }
}

/// Connections and sessions of the relay.
#[derive(Debug, Default)]
pub(super) struct ClientTable {
    connection_id_counter: u64,
    pub(super) connections: BTreeMap<u64, Arc<ConnectionHandle>>,
    pub(super) sessions: BTreeMap<HexSessionId, RelayedSession>,
    /// Sessions whose connections are frozen, once for each fault that froze them.
    frozen: Vec<HexSessionId>,
    /// Sessions whose new connections are closed, each with the fault that causes it.
    pub(super) rejected: Vec<(HexSessionId, FaultIdAndAction)>,
}

impl ClientTable {
    fn connections_of(&self, id: HexSessionId) -> impl Iterator<Item = &Arc<ConnectionHandle>> {
        let all = self.connections.values();
        all.filter(move |handle| handle.session() == Some(id))
    }

    /// Returns the number for a new connection.
    pub(super) fn next_id(&mut self) -> u64 {
        self.connection_id_counter += 1;
        self.connection_id_counter
    }
}

impl Relay {
    /// Registers a connection that creates a session or resumes `session`.
    pub(super) fn register(
        &self,
        ports: (u16, u16),
        session: Option<HexSessionId>,
    ) -> Arc<ConnectionHandle> {
        let (mut table, now) = (lock(&self.clients), self.timeline_now_us());
        let handle = Arc::new(ConnectionHandle {
            id: table.next_id(),
            client_and_relay_ports: ports,
            session: AtomicI64::new(session.map_or(0, |id| id.0)),
            is_frozen: AtomicBool::new(session.is_some_and(|id| table.frozen.contains(&id))),
            closed_by: Mutex::default(),
            wake: Notify::new(),
        });
        table.connections.insert(handle.id, Arc::clone(&handle));
        if handle.id.is_multiple_of(CONNECTIONS_PER_PRUNE) {
            (table.sessions).retain(|_, session| session.overdue_us(now) < RETENTION_US);
        }
        handle
    }

    pub(super) fn unregister(&self, handle: &ConnectionHandle) {
        let mut table = lock(&self.clients);
        table.connections.remove(&handle.id);
        let session = handle.session().and_then(|id| table.sessions.get_mut(&id));
        if let Some(session) = session.filter(|session| session.last_connection_id == handle.id) {
            session.disconnected_us = Some(self.timeline_now_us());
        }
    }

    /// Updates the session table from the response to a connect request.
    pub(super) fn on_handshake(&self, handle: &ConnectionHandle, response: &TraceRecord) {
        let Some(id) = response.session else { return };
        let Some(timeout_ms) = response.timeout_ms else {
            return self.forget(id);
        };
        handle.session.store(id.0, Ordering::Relaxed);
        let session = RelayedSession {
            app: response.app.clone(),
            node: response.node,
            last_connection_id: handle.id,
            timeout_ms,
            disconnected_us: None,
        };
        lock(&self.clients).sessions.insert(id, session);
    }

    /// Removes a session that has ended.
    pub(super) fn forget(&self, id: HexSessionId) {
        lock(&self.clients).sessions.remove(&id);
    }

    pub(super) fn session(&self, id: HexSessionId) -> Option<RelayedSession> {
        lock(&self.clients).sessions.get(&id).cloned()
    }

    /// Closes the connections of a session.
    pub(super) fn close_connections(&self, id: HexSessionId, tag: &FaultIdAndAction) {
        for handle in lock(&self.clients).connections_of(id) {
            *lock(&handle.closed_by) = Some(tag.clone());
            handle.wake.notify_one();
        }
    }

    /// Suspends or resumes the forwarding for a session. Calls nest.
    pub(super) fn set_frozen(&self, id: HexSessionId, is_frozen: bool) {
        let mut table = lock(&self.clients);
        if is_frozen {
            table.frozen.push(id);
        } else if let Some(index) = table.frozen.iter().position(|other| *other == id) {
            table.frozen.swap_remove(index);
        }
        let is_frozen = table.frozen.contains(&id);
        (table.connections_of(id)).for_each(|handle| handle.set_frozen(is_frozen));
    }

    pub(super) fn wake_connections(&self) {
        for handle in lock(&self.clients).connections.values() {
            handle.wake.notify_one();
        }
    }
}

impl RuleHit {
    pub(super) fn fault_id_and_action(&self) -> FaultIdAndAction {
        (self.id.clone(), self.fault.action.name())
    }

    /// Records that this fault hit a session.
    pub(super) fn record_session_hit(&self, id: HexSessionId, session: &RelayedSession) {
        let conn = session
            .disconnected_us
            .map_or(session.last_connection_id, |_| 0);
        let mut record = TraceRecord::new(TraceKind::Fault, conn, &session.app, session.node);
        record.session = Some(id);
        (record.op, record.path) = self.trigger_op_and_path.clone();
        self.mark_record_as_hit(&mut record);
        self.relay.record(record);
    }
}
