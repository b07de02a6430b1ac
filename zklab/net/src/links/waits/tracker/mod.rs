//! State machine without I/O that follows clients through the bytes of their connections.
//!
//! A wait lasts from a request until its response, or from a lost connection until the client has a
//! session again. It belongs to the server on which it began. An idle client that leaves by itself,
//! or has not noticed the loss, does not wait.
//!
//! A connection has its client from a successful handshake on. Between connections, the client is
//! one of the [`AbsentClients`].

mod app_sockets;

use std::collections::{BTreeSet, VecDeque};

use hashbrown::HashMap;
use zkd_proto::error::ErrorCode;
use zkd_proto::record::opcode::OpCode;
use zklab_base::event::NOTABLE_WAIT_US;
use zklab_base::id::NodeId;

use super::absent::{AbsentClients, WaitingClient, expected_for_us};
use super::client::{Client, RequestKind, WaitStart};
use super::connection::{Connection, Handshake, PendingRequest, Phase};
use super::framing::{Boundary, Framing, MessageHead};
use super::log::{ClientLog, ClientReports};
use super::owner::{Owner, OwnerId};
use super::recent::RecentSessions;

/// Password that marks the handshake of one of the lab's probes. A server ignores the password of a
/// new session.
pub(crate) const PROBE_PASSWORD: &[u8; 16] = b"zklab probe only";
/// First byte of a TLS connection. That of a ZooKeeper handshake is 0, and a four-letter word or an
/// HTTP request starts with a letter.
const TLS_HANDSHAKE: u8 = 0x16;
/// Offsets of the timeout, the session id and the password in a `ConnectRequest`.
const REQUESTED_TIMEOUT_OFFSET: usize = 12;
const REQUESTED_SESSION_OFFSET: usize = 16;
const PASSWORD_OFFSET: usize = 28;
/// Offsets of the timeout and the session id in a `ConnectResponse`.
const GRANTED_TIMEOUT_OFFSET: usize = 4;
const GRANTED_SESSION_OFFSET: usize = 8;
/// Offset of the error code in a `ReplyHeader`.
const ERROR_OFFSET: usize = 12;

/// Identifies a connection in a [`WaitTracker`].
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub(super) struct ConnectionId(u64);

/// Reason why the waits of some clients are unknown.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum HiddenWaits {
    /// A connection is encrypted.
    Tls,
    /// Too many packets of a connection arrived out of order.
    MissedBytes,
}

/// The clients of a lab and their waits. All times are on the monotonic clock.
#[derive(Debug, Default)]
pub(super) struct WaitTracker {
    next_id: u64,
    connections: HashMap<ConnectionId, Connection>,
    /// The connection on which each session is served.
    served: HashMap<i64, ConnectionId>,
    absent: AbsentClients,
    /// The sessions that were granted to probes.
    probes: RecentSessions<()>,
    /// The endpoints of the applications that have sent the servers anything but a handshake.
    apps_with_other_protocols: BTreeSet<usize>,
    /// The endpoint of the application to which each session was granted.
    pub(super) app_sessions: RecentSessions<usize>,
    log: ClientLog,
    pub(super) hidden: BTreeSet<HiddenWaits>,
}

impl WaitTracker {
    /// Records that a client has connected to a server. The owner may be found later.
    pub(super) fn open(&mut self, owner: Option<Owner>, node: NodeId, at_us: u64) -> ConnectionId {
        self.next_id += 1;
        let id = ConnectionId(self.next_id);
        let connection = Connection {
            opened: WaitStart {
                node,
                at_us,
                kind: RequestKind::Internal,
            },
            phase: Phase::Opened,
            owner,
            is_searching_owner: false,
            granted_us: 0,
            replaced_us: None,
            app_socket: None,
            has_server_closed: false,
            is_closing: false,
            requests: Framing::default(),
            responses: Framing::default(),
            pending: VecDeque::new(),
        };
        self.connections.insert(id, connection);
        id
    }

    /// Processes bytes that the client has sent. Returns true if they contain the handshake of an
    /// unknown client, whose owner the caller must pass to [`Self::set_owner`].
    pub(super) fn on_sent(&mut self, id: ConnectionId, mut bytes: &[u8], at_us: u64) -> bool {
        let Some(connection) = self.connections.get_mut(&id) else {
            return false;
        };
        match (&connection.phase, bytes.first()) {
            (Phase::Connecting | Phase::Opened, Some(0)) => connection.phase = Phase::Greeting,
            (Phase::Connecting | Phase::Opened, Some(&first)) => {
                let endpoint = connection.app_socket.map(|socket| socket.endpoint);
                self.apps_with_other_protocols.extend(endpoint);
                (self.hidden).extend((first == TLS_HANDSHAKE).then_some(HiddenWaits::Tls));
                self.forget(id);
                return false;
            }
            _ => {}
        }

        let mut needs_owner = false;
        while let Some(boundary) = connection.requests.next(&mut bytes) {
            let Boundary::Head(head) = boundary else {
                continue;
            };

            if matches!(connection.phase, Phase::Greeting) {
                let session = head.long_at(REQUESTED_SESSION_OFFSET);
                let is_probe =
                    head.has_at(PASSWORD_OFFSET, PROBE_PASSWORD) || self.probes.contains(session);
                let is_known =
                    self.served.contains_key(&session) || self.absent.has_session(session);

                needs_owner = !is_probe && !is_known && connection.owner.is_none();
                connection.is_searching_owner = needs_owner;
                connection.phase = Phase::Handshake(Handshake {
                    session,
                    timeout_us: timeout_at(&head, REQUESTED_TIMEOUT_OFFSET),
                    is_probe,
                });
                continue;
            }

            let xid = head.int_at(0);
            let code = head.int_at(4);
            let kind = RequestKind::of(xid, code);
            (connection.pending).push_back(PendingRequest { xid, kind, at_us });
            connection.is_closing |= code == OpCode::CloseSession.code();
        }
        needs_owner
    }

    /// Records the result of the search for a connection's owner: `None` if its socket was gone.
    pub(super) fn set_owner(&mut self, id: ConnectionId, owner: Option<Owner>, at_us: u64) {
        let Some(connection) = self.connections.get_mut(&id) else {
            return;
        };
        connection.is_searching_owner = false;

        let Phase::Serving(client) = &mut connection.phase else {
            connection.owner = owner;
            return;
        };
        client.owner = owner.unwrap_or_else(Owner::unknown);
        self.log.record_name(&client.owner.name, at_us);

        // On a busy host, the handshake is answered first, and could not continue a client then.
        let granted_us = connection.granted_us;
        let Some(waiting) = self.absent.take_by_owner(&client.owner, granted_us) else {
            return;
        };
        if waiting.start.at_us > granted_us {
            return self.absent.add_waiting(waiting, &mut self.log);
        }
        self.continue_late(&waiting, granted_us);
    }

    /// Records that a session which was granted earlier has continued this client.
    fn continue_late(&mut self, waiting: &WaitingClient, granted_us: u64) {
        (self.log.reports).add_wait(&waiting.client, waiting.start, granted_us);
        self.record_replacement(waiting, granted_us);
    }

    /// Processes bytes that the client has received.
    pub(super) fn on_received(&mut self, id: ConnectionId, mut bytes: &[u8], at_us: u64) {
        while let Some(connection) = self.connections.get_mut(&id)
            && let Some(boundary) = connection.responses.next(&mut bytes)
        {
            let Boundary::End(head) = boundary else {
                continue;
            };
            let Phase::Serving(client) = &mut connection.phase else {
                self.on_handshake_answered(id, &head, at_us);
                continue;
            };

            // The request stays unanswered until the client has another session.
            if head.int_at(ERROR_OFFSET) == ErrorCode::SessionExpired.code() {
                self.log.record_loss(client, at_us);
                continue;
            }

            // A watch event has no request, and the response to a ping can overtake others.
            let xid = head.int_at(0);
            let index = (connection.pending.iter()).position(|request| request.xid == xid);
            if let Some(request) = index.and_then(|index| connection.pending.remove(index)) {
                let start = WaitStart {
                    at_us: request.at_us,
                    kind: request.kind,
                    ..connection.opened
                };
                self.log.reports.add_wait(client, start, at_us);
                client.on_response(request.kind, at_us);
                connection.replaced_us = None;
            }
        }
    }

    fn on_handshake_answered(&mut self, id: ConnectionId, head: &MessageHead, at_us: u64) {
        let mut connection = (self.connections.remove(&id)).expect("the caller has found it");
        let Phase::Handshake(handshake) = connection.phase else {
            return;
        };

        // The response for an expired session has no id.
        let granted = head.long_at(GRANTED_SESSION_OFFSET);
        if handshake.is_probe {
            if granted != 0 {
                self.probes.insert(granted, ());
            }
            return;
        }

        // The end of the session's last connection can be seen after this handshake, or never.
        for session in [handshake.session, granted] {
            if let Some(previous) = self.served.get(&session) {
                self.close(*previous, at_us);
            }
        }

        self.join_earlier_attempts(&mut connection, at_us);
        let mut waiting = self.take_client(&connection, handshake, at_us);
        if granted == 0 {
            if waiting.client.session == handshake.session {
                self.log.record_loss(&waiting.client, at_us);
                waiting.client.session = 0;
            }
            return self.absent.add_waiting(waiting, &mut self.log);
        }

        if waiting.client.session == 0 && connection.app_socket.is_some() {
            self.mark_silent_client_replaced(&waiting.client.owner, at_us);
        }
        if waiting.client.session != granted {
            self.record_replacement(&waiting, at_us);
        }

        let mut client = waiting.client;
        self.log.record_grant(granted, at_us);
        if let Some(socket) = connection.app_socket {
            self.app_sessions.insert(granted, socket.endpoint);
        }
        if !connection.is_searching_owner {
            self.log.record_name(&client.owner.name, at_us);
        }
        self.log.reports.add_wait(&client, waiting.start, at_us);

        client.on_reconnected(waiting.start, at_us);
        client.owner.app_process = (connection.owner.as_ref()).and_then(|owner| owner.app_process);
        client.session = granted;
        client.timeout_us = timeout_at(head, GRANTED_TIMEOUT_OFFSET);
        connection.phase = Phase::Serving(client);
        connection.granted_us = at_us;
        self.served.insert(granted, id);
        self.connections.insert(id, connection);
    }

    /// Records that a new session continues this client, whose own session may still be resumed.
    fn record_replacement(&mut self, waiting: &WaitingClient, at_us: u64) {
        if waiting.client.is_overdue(at_us) {
            self.log.record_loss(&waiting.client, at_us);
        }
        if waiting.client.session != 0 {
            self.absent.add_waiting(waiting.replaced(), &mut self.log);
        }
    }

    /// Returns the client whose handshake has ended: the one that has its session, or else one of
    /// the same owner that lacks a connection, or else a new one.
    fn take_client(
        &mut self,
        connection: &Connection,
        handshake: Handshake,
        at_us: u64,
    ) -> WaitingClient {
        let owner = connection.owner.clone().unwrap_or_else(Owner::unknown);
        let was_replaced = self.absent.is_replaced(handshake.session);
        let known = (self
            .absent
            .take_by_session(handshake.session, connection.opened))
        .or_else(|| self.absent.take_by_owner(&owner, at_us));
        let mut waiting = known.unwrap_or_else(|| {
            let client = Client::new(owner, handshake.timeout_us);
            WaitingClient::new(client, connection.opened, at_us)
        });

        // The client is still there, so the new session has continued another one of its owner.
        if was_replaced && let Some(other) = self.absent.take_by_owner(&waiting.client.owner, at_us)
        {
            self.record_replacement(&other, at_us);
        }

        waiting.start.at_us = waiting.start.at_us.min(connection.opened.at_us);
        waiting.last_attempt_us = at_us;
        waiting
    }

    /// Records that the client has closed a connection.
    pub(super) fn on_client_closed(&mut self, id: ConnectionId, at_us: u64) {
        self.note_port_check(id);

        let has_left = self.connections.get(&id).is_some_and(|connection| {
            // A client that gives up on its server has waited. One that exits need not have.
            let has_waited = (connection.pending.front())
                .is_some_and(|oldest| at_us.saturating_sub(oldest.at_us) >= NOTABLE_WAIT_US);
            !has_waited
                && !connection.has_server_closed
                && matches!(connection.phase, Phase::Serving(_))
        });
        if has_left {
            self.end_client(id, at_us);
        } else {
            self.close(id, at_us);
        }
    }

    /// Records that the server's end of a connection has reached the client's socket.
    pub(super) fn on_server_closed(&mut self, id: ConnectionId, at_us: u64) {
        match self.connections.get_mut(&id) {
            Some(idle) if idle.pending.is_empty() && matches!(idle.phase, Phase::Serving(_)) => {
                idle.has_server_closed = true;
            }
            _ => self.close(id, at_us),
        }
    }

    /// Records that a connection is lost.
    pub(super) fn close(&mut self, id: ConnectionId, at_us: u64) {
        if (self.connections.get(&id)).is_some_and(|connection| connection.is_closing) {
            return self.end_client(id, at_us);
        }
        let Some(connection) = self.forget(id) else {
            return;
        };

        let start = connection.oldest_request().unwrap_or(WaitStart {
            at_us,
            ..connection.opened
        });

        match connection.phase {
            Phase::Connecting if connection.is_unanswered_attempt() => {
                self.on_handshake_failed(&connection, Handshake::default(), at_us);
            }
            Phase::Connecting | Phase::Opened | Phase::Greeting => {}
            Phase::Handshake(handshake) => self.on_handshake_failed(&connection, handshake, at_us),
            Phase::Serving(client) => {
                let waiting = WaitingClient::new(client, start, at_us);
                match connection.replaced_us {
                    Some(granted_us) => self.continue_late(&waiting, granted_us),
                    None => self.absent.add_waiting(waiting, &mut self.log),
                }
            }
        }
    }

    fn on_handshake_failed(&mut self, connection: &Connection, handshake: Handshake, at_us: u64) {
        let has_client = connection.owner.is_some() || self.absent.has_session(handshake.session);
        if has_client && !handshake.is_probe && !self.served.contains_key(&handshake.session) {
            let waiting = self.take_client(connection, handshake, at_us);
            self.absent.add_waiting(waiting, &mut self.log);
        }
    }

    /// Ends a connection whose client does not wait for another one.
    fn end_client(&mut self, id: ConnectionId, at_us: u64) {
        let Some(connection) = self.forget(id) else {
            return;
        };
        let oldest = connection.oldest_request();
        let Phase::Serving(mut client) = connection.phase else {
            return;
        };

        if let Some(start) = oldest {
            self.log.reports.add_wait(&client, start, at_us);
        }
        if connection.is_closing {
            client.closed_session = client.session;
            if oldest.is_none() {
                client.session = 0;
            }
        }
        self.absent.add_departed(client, at_us, &mut self.log);
    }

    /// Stops timing a connection, and returns it.
    fn forget(&mut self, id: ConnectionId) -> Option<Connection> {
        let connection = self.connections.remove(&id)?;
        if let Phase::Serving(client) = &connection.phase {
            self.served.remove(&client.session);
        }
        Some(connection)
    }

    /// Stops timing a connection, and does not expect its client.
    pub(super) fn ignore(&mut self, id: ConnectionId) {
        self.forget(id);
    }

    /// Ends the waits of an application, which has exited. Its last packets may be lost.
    pub(super) fn on_app_exited(&mut self, endpoint: usize, at_us: u64) {
        let app = OwnerId::App(endpoint);
        let own = self.connections.iter().filter(|(_, connection)| {
            (connection.owner.as_ref()).is_some_and(|owner| owner.id == Some(app))
        });
        for id in Vec::from_iter(own.map(|(id, _)| *id)) {
            self.close(id, at_us);
        }
        self.absent.on_exit(app, Some(at_us), &mut self.log);
    }

    /// Returns the owners of the clients that wait without a connection.
    pub(super) fn absent_owners(&self) -> BTreeSet<OwnerId> {
        self.absent.owners()
    }

    /// Ends the waits of the clients whose owners have `exited`, and of those that are no longer
    /// expected. `is_disturbed` is true while a fault is active or the quorum is missing.
    pub(super) fn review(&mut self, now_us: u64, exited: &[OwnerId], is_disturbed: bool) {
        self.on_owners_exited(exited);
        self.absent.review(now_us, is_disturbed, &mut self.log);
    }

    /// Ends the waits of these owners' clients.
    pub(super) fn on_owners_exited(&mut self, exited: &[OwnerId]) {
        for owner in exited {
            self.absent.on_exit(*owner, None, &mut self.log);
        }
    }

    /// Returns the longest time for which a client is expected, if any has no connection or still
    /// waits for a request that it sent during a disturbance.
    pub(super) fn expected_for_us(&self) -> Option<u64> {
        let open = self.connections.values().filter_map(Connection::open_wait);
        let disturbed = open.filter(|(_, start)| start.at_us <= self.absent.disturbed_us);
        let connected = disturbed.map(|(client, _)| expected_for_us(&client));
        (self.absent.expected(&self.log).map(expected_for_us))
            .chain(connected)
            .max()
    }

    /// Returns the waits that have ended and the changes of sessions since the last call.
    pub(super) fn take_reports(&mut self) -> ClientReports {
        std::mem::take(&mut self.log.reports)
    }

    /// Returns the waits that have not ended at `now_us`.
    pub(super) fn pending(&self, now_us: u64) -> ClientReports {
        let mut reports = ClientReports::default();
        self.absent.add_open_waits(now_us, &mut reports);

        for (client, start) in self.connections.values().filter_map(Connection::open_wait) {
            reports.add_wait(&client, start, now_us);
        }
        reports
    }

    /// Returns what remains to report if the observation ends at `now_us`: the open waits, and the loss
    /// of the waiting clients' overdue sessions. A wait is a lower bound, unless it is for a request that
    /// was sent after the last disturbance; a busy client always has one.
    pub(super) fn unfinished(&self, now_us: u64) -> ClientReports {
        let mut reports = ClientReports::default();
        self.absent.add_open_waits(now_us, &mut reports);
        reports.mark_lower_bounds();

        for (client, start) in self.connections.values().filter_map(Connection::open_wait) {
            if start.at_us <= self.absent.disturbed_us {
                reports.add_lower_bound(&client, start, now_us);
            } else {
                reports.add_wait(&client, start, now_us);
            }
        }

        for client in self.absent.overdue(now_us) {
            if !self.log.is_lost(client.session) {
                reports.add_loss(client, now_us);
            }
        }
        reports
    }
}

/// Returns the session timeout at this offset of a handshake, in microseconds.
fn timeout_at(head: &MessageHead, offset: usize) -> u64 {
    u64::try_from(head.int_at(offset)).unwrap_or(0) * 1000
}
