//! The state of one connection of a client.

use std::collections::VecDeque;

use super::client::{Client, RequestKind, WaitStart};
use super::framing::Framing;
use super::owner::Owner;

/// The fields of a `ConnectRequest` that identify its client.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Handshake {
    pub(super) session: i64,
    pub(super) timeout_us: u64,
    pub(super) is_probe: bool,
}

#[derive(Debug)]
pub(super) enum Phase {
    /// An application has sent a SYN, which the server's host has not answered.
    Connecting,
    /// The client has sent nothing.
    Opened,
    /// The client has sent a part of its handshake.
    Greeting,
    /// The server has not answered the handshake.
    Handshake(Handshake),
    Serving(Client),
}

/// The socket of a connection that an application has opened.
#[derive(Clone, Copy, Debug)]
pub(super) struct AppSocket {
    pub(super) endpoint: usize,
    /// The local and the remote port.
    pub(super) ports: [u16; 2],
    /// The time from which its process is to be searched for; `None` once that is done.
    pub(super) search_from_us: Option<u64>,
}

/// A request without a response.
#[derive(Clone, Copy, Debug)]
pub(super) struct PendingRequest {
    pub(super) xid: i32,
    pub(super) kind: RequestKind,
    pub(super) at_us: u64,
}

#[derive(Debug)]
pub(super) struct Connection {
    pub(super) opened: WaitStart,
    pub(super) phase: Phase,
    /// The owner of the client's socket, if it has been searched for and the socket still existed.
    pub(super) owner: Option<Owner>,
    pub(super) is_searching_owner: bool,
    /// When the handshake succeeded, once it has.
    pub(super) granted_us: u64,
    /// When a new session was granted that continues this client, if the connection turns out to
    /// have ended. A cut link can hold the client's FIN back.
    pub(super) replaced_us: Option<u64>,
    /// `None` for a client on the host.
    pub(super) app_socket: Option<AppSocket>,
    pub(super) has_server_closed: bool,
    /// Whether the client has asked to close its session.
    pub(super) is_closing: bool,
    pub(super) requests: Framing,
    pub(super) responses: Framing,
    /// Oldest first.
    pub(super) pending: VecDeque<PendingRequest>,
}

impl Connection {
    /// Returns true if this is an attempt to open a session that has had no TCP response.
    pub(super) fn is_unanswered_attempt(&self) -> bool {
        let has_process = (self.owner.as_ref()).is_some_and(|owner| owner.app_process.is_some());
        matches!(self.phase, Phase::Connecting) && has_process
    }

    /// Returns the start of the wait for the oldest request without a response.
    pub(super) fn oldest_request(&self) -> Option<WaitStart> {
        let at_us = self.pending.front()?.at_us;
        Some(WaitStart {
            at_us,
            kind: self.pending.iter().map(|request| request.kind).max()?,
            ..self.opened
        })
    }

    /// Returns the client that waits on this connection, and the start of its wait.
    pub(super) fn open_wait(&self) -> Option<(Client, WaitStart)> {
        match (&self.phase, &self.owner) {
            (Phase::Serving(client), _) => Some((client.clone(), self.oldest_request()?)),
            (Phase::Handshake(handshake), Some(owner)) if !handshake.is_probe => Some((
                Client::new(owner.clone(), handshake.timeout_us),
                self.opened,
            )),
            (_, Some(owner)) if self.is_unanswered_attempt() => {
                Some((Client::new(owner.clone(), 0), self.opened))
            }
            _ => None,
        }
    }
}
