//! State machine without I/O that times the clients' waits from the bytes of their connections.
//!
//! A wait lasts from a request until its response. If the connection is lost, the wait lasts until
//! any server answers the session's next handshake. It belongs to the server on which it began.
//! An idle client that leaves by itself, or has not noticed the loss, does not wait.

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use hashbrown::HashMap;
use zkd_proto::record::opcode::OpCode;
use zklab_base::event::ClientWait;
use zklab_base::id::NodeId;

use super::framing::{Boundary, Framing, MessageHead};

/// Length from which a wait is reported, in microseconds. Shorter ones are ordinary latency.
pub const NOTABLE_WAIT_US: u64 = 50_000;
/// Password that tells that a handshake is the lab's own. A server ignores the
/// password of a new session.
pub(crate) const PROBE_PASSWORD: &[u8; 16] = b"zklab probe only";
/// Maximum number of sessions without a connection that are remembered. Most never return.
pub(super) const LOST_SESSIONS_MAX: usize = 1 << 16;
/// First byte of a TLS connection. That of a ZooKeeper handshake is 0, and a four-letter word or an
/// HTTP request starts with a letter.
const TLS_HANDSHAKE: u8 = 0x16;
/// Offsets of the session id in a `ConnectRequest` and in a `ConnectResponse`.
const REQUESTED_SESSION_OFFSET: usize = 16;
const GRANTED_SESSION_OFFSET: usize = 8;
/// Offset of the password in a `ConnectRequest`.
const PASSWORD_OFFSET: usize = 28;

/// Identifies a connection in a [`WaitTracker`].
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub(in crate::links) struct ConnectionId(u64);

/// Reason why the waits of some clients are unknown.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum HiddenWaits {
    /// A connection is encrypted.
    Tls,
    /// Too many packets of a connection arrived out of order.
    MissedBytes,
    /// An attempt to open a session has failed, and nothing identifies the client's next attempt.
    FailedFirstHandshake,
}

/// The server on which a wait began, and the time.
#[derive(Clone, Copy, Debug)]
struct WaitStart {
    node: NodeId,
    at_us: u64,
}

impl WaitStart {
    fn until(self, to_us: u64) -> ClientWait {
        ClientWait {
            node: self.node,
            from_us: self.at_us,
            to_us: to_us.max(self.at_us),
            client: String::new(),
            is_lower_bound: false,
        }
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Phase {
    /// The client has sent nothing.
    Opened,
    /// The client has sent a part of its handshake.
    Greeting,
    /// The server has not answered the handshake.
    Handshake,
    Serving,
}

#[derive(Debug)]
struct Connection {
    /// The endpoint of the network on which the client runs.
    endpoint: usize,
    opened: WaitStart,
    phase: Phase,
    has_server_closed: bool,
    /// The session that waits if the connection is lost, or 0.
    session: i64,
    requests: Framing,
    responses: Framing,
    /// The requests without a response, each with its xid, oldest first.
    pending: VecDeque<(i32, WaitStart)>,
}

/// The waits of a lab's clients. All times are on the monotonic clock.
#[derive(Debug, Default)]
pub(super) struct WaitTracker {
    next_id: u64,
    connections: HashMap<ConnectionId, Connection>,
    /// The connection on which each session is served.
    served: HashMap<i64, ConnectionId>,
    /// Since when each session without a connection has been waiting.
    lost: HashMap<i64, WaitStart>,
    /// Each server's longest wait of those that have ended since [`Self::take_ended`].
    ended: BTreeMap<NodeId, ClientWait>,
    pub(super) hidden: BTreeSet<HiddenWaits>,
}

impl WaitTracker {
    /// Records that a client has connected to a server.
    pub(super) fn open(&mut self, endpoint: usize, node: NodeId, at_us: u64) -> ConnectionId {
        self.next_id += 1;
        let id = ConnectionId(self.next_id);
        let connection = Connection {
            endpoint,
            opened: WaitStart { node, at_us },
            phase: Phase::Opened,
            has_server_closed: false,
            session: 0,
            requests: Framing::default(),
            responses: Framing::default(),
            pending: VecDeque::new(),
        };
        self.connections.insert(id, connection);
        id
    }

    /// Processes bytes that the client has sent.
    pub(super) fn on_sent(&mut self, id: ConnectionId, mut bytes: &[u8], at_us: u64) {
        let Some(connection) = self.connections.get_mut(&id) else {
            return;
        };
        match (connection.phase, bytes.first()) {
            (Phase::Opened, Some(0)) => connection.phase = Phase::Greeting,
            (Phase::Opened, Some(&first)) => {
                (self.hidden).extend((first == TLS_HANDSHAKE).then_some(HiddenWaits::Tls));
                return self.forget(id);
            }
            _ => {}
        }

        while let Some(boundary) = connection.requests.next(&mut bytes) {
            let Boundary::Head(head) = boundary else {
                continue;
            };

            if connection.phase == Phase::Greeting {
                if head.has_at(PASSWORD_OFFSET, PROBE_PASSWORD) {
                    return self.forget(id);
                }
                connection.phase = Phase::Handshake;
                connection.session = head.long_at(REQUESTED_SESSION_OFFSET);
                let start = self.lost.remove(&connection.session);
                (connection.pending).push_back((0, start.unwrap_or(connection.opened)));
                continue;
            }

            let node = connection.opened.node;
            (connection.pending).push_back((head.int_at(0), WaitStart { node, at_us }));
            if head.int_at(4) == OpCode::CloseSession.code() {
                self.served.remove(&std::mem::take(&mut connection.session));
            }
        }
    }

    /// Processes bytes that the client has received.
    pub(super) fn on_received(&mut self, id: ConnectionId, mut bytes: &[u8], at_us: u64) {
        while let Some(connection) = self.connections.get_mut(&id)
            && let Some(boundary) = connection.responses.next(&mut bytes)
        {
            let Boundary::End(head) = boundary else {
                continue;
            };
            if connection.phase != Phase::Serving {
                self.on_handshake_answered(id, &head, at_us);
                continue;
            }

            // A watch event has no request, and the response to a ping can overtake others.
            let index = (connection.pending.iter()).position(|(xid, _)| *xid == head.int_at(0));
            if let Some((_, start)) = index.and_then(|index| connection.pending.remove(index)) {
                self.end_wait(start, at_us);
            }
        }
    }

    fn on_handshake_answered(&mut self, id: ConnectionId, head: &MessageHead, at_us: u64) {
        let connection = (self.connections.get_mut(&id)).expect("the caller has found it");
        connection.phase = Phase::Serving;
        let granted = head.long_at(GRANTED_SESSION_OFFSET);
        let requested = std::mem::replace(&mut connection.session, granted);
        let own_start = connection.pending.pop_front().map(|(_, start)| start);

        // The end of the session's last connection can be seen after this handshake, or never.
        if let Some(previous) = self.served.remove(&requested) {
            self.close(previous, at_us);
        }
        for start in own_start.into_iter().chain(self.lost.remove(&requested)) {
            self.end_wait(start, at_us);
        }

        // The response for an expired session has no id.
        if granted != 0 {
            self.served.insert(granted, id);
        }
    }

    /// Records that the client has closed a connection.
    pub(super) fn on_client_closed(&mut self, id: ConnectionId, at_us: u64) {
        match self.connections.get(&id) {
            Some(left) if left.pending.is_empty() && !left.has_server_closed => self.forget(id),
            _ => self.close(id, at_us),
        }
    }

    /// Records that the server's end of a connection has reached the client's socket.
    pub(super) fn on_server_closed(&mut self, id: ConnectionId, at_us: u64) {
        match self.connections.get_mut(&id) {
            Some(idle) if idle.pending.is_empty() => idle.has_server_closed = true,
            _ => self.close(id, at_us),
        }
    }

    /// Ends the waits of an endpoint's clients, which have exited. Their last packets may be lost.
    pub(super) fn on_clients_exited(&mut self, endpoint: usize, at_us: u64) {
        let own = (self.connections.iter()).filter(|(_, open)| open.endpoint == endpoint);
        for id in Vec::from_iter(own.map(|(id, _)| *id)) {
            if let Some((_, start)) = self.connections[&id].pending.front() {
                self.end_wait(*start, at_us);
            }
            self.forget(id);
        }
    }

    /// Records that a connection is lost.
    pub(super) fn close(&mut self, id: ConnectionId, at_us: u64) {
        let Some(connection) = self.connections.remove(&id) else {
            return;
        };

        // The wait ends here if the session never returns. Otherwise it is reported again.
        let oldest = connection.pending.front().map(|(_, start)| *start);
        if let Some(start) = oldest {
            self.end_wait(start, at_us);
        }

        let session = connection.session;
        if session == 0 && connection.phase == Phase::Handshake {
            self.hidden.insert(HiddenWaits::FailedFirstHandshake);
        }
        if self.served.get(&session) == Some(&id) {
            self.served.remove(&session);
        }
        if session != 0 && !self.served.contains_key(&session) {
            let node = connection.opened.node;
            self.remember(session, oldest.unwrap_or(WaitStart { node, at_us }));
        }
    }

    /// Stops timing a connection.
    pub(super) fn forget(&mut self, id: ConnectionId) {
        if let Some(connection) = self.connections.remove(&id)
            && self.served.get(&connection.session) == Some(&id)
        {
            self.served.remove(&connection.session);
        }
    }

    fn remember(&mut self, session: i64, start: WaitStart) {
        if self.lost.len() >= LOST_SESSIONS_MAX {
            let mut sessions = Vec::from_iter(self.lost.drain());
            sessions.sort_unstable_by_key(|(_, start)| start.at_us);
            self.lost.extend(sessions.split_off(LOST_SESSIONS_MAX / 2));
        }

        let known = self.lost.entry(session).or_insert(start);
        if start.at_us < known.at_us {
            *known = start;
        }
    }

    fn end_wait(&mut self, start: WaitStart, at_us: u64) {
        keep_longest(&mut self.ended, start.until(at_us));
    }

    /// Returns each server's longest wait of those that have ended since the last call.
    pub(super) fn take_ended(&mut self) -> Vec<ClientWait> {
        std::mem::take(&mut self.ended).into_values().collect()
    }

    /// Returns true if a session has lost its connection, and has not returned.
    pub(super) fn has_lost_sessions(&self) -> bool {
        !self.lost.is_empty()
    }

    /// Returns each server's longest wait of those that have not ended at `now_us`.
    pub(super) fn pending(&self, now_us: u64) -> Vec<ClientWait> {
        let mut longest = BTreeMap::new();
        for connection in self.connections.values() {
            if let Some((_, start)) = connection.pending.front() {
                keep_longest(&mut longest, start.until(now_us));
            }
        }
        longest.into_values().collect()
    }
}

fn keep_longest(longest: &mut BTreeMap<NodeId, ClientWait>, wait: ClientWait) {
    if wait.length_us() < NOTABLE_WAIT_US {
        return;
    }

    let known = longest.entry(wait.node).or_insert(wait.clone());
    if wait.length_us() > known.length_us() {
        *known = wait;
    }
}
