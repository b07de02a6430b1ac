//! Follows what only an application's sockets show: which of its processes has a connection, and
//! when it gives up on a SYN, which sends no packet.
//!
//! An unanswered SYN does not show what its sender would have sent. It counts as an attempt to open
//! a session, unless the application also sends other things, such as four-letter words, or
//! checks whether ports are open.

use std::collections::BTreeSet;

use zklab_base::event::NOTABLE_WAIT_US;
use zklab_base::id::NodeId;

use super::{ConnectionId, WaitTracker};
use crate::links::waits::connection::{AppSocket, Connection, Phase};
use crate::links::waits::owner::{Owner, OwnerId};

/// A socket that the caller must look up.
pub(in crate::links::waits) struct SocketQuery {
    pub(in crate::links::waits) id: ConnectionId,
    /// The local and the remote port.
    pub(in crate::links::waits) ports: [u16; 2],
    /// False if it only matters whether the socket is still open.
    pub(in crate::links::waits) needs_process: bool,
}

impl WaitTracker {
    /// Records the SYN of the application on `endpoint`.
    pub(in crate::links::waits) fn open_from_app(
        &mut self,
        owner: Owner,
        (endpoint, ports): (usize, [u16; 2]),
        node: NodeId,
        at_us: u64,
    ) -> ConnectionId {
        let id = self.open(Some(owner), node, at_us);
        let connection = self.connections.get_mut(&id).expect("it was just added");
        connection.phase = Phase::Connecting;
        connection.app_socket = Some(AppSocket {
            endpoint,
            ports,
            // A shorter connection cannot have had a notable wait.
            search_from_us: Some(at_us + NOTABLE_WAIT_US),
        });
        id
    }

    /// Records that the response to a SYN has reached the application.
    pub(in crate::links::waits) fn on_established(&mut self, id: ConnectionId) {
        if let Some(connection) = self.connections.get_mut(&id)
            && matches!(connection.phase, Phase::Connecting)
        {
            connection.phase = Phase::Opened;
        }
    }

    /// Records an application that closes a connection at once, without sending anything.
    pub(super) fn note_port_check(&mut self, id: ConnectionId) {
        if let Some(connection) = self.connections.get(&id)
            && matches!(connection.phase, Phase::Opened)
            && let Some(socket) = connection.app_socket
            && socket.search_from_us.is_some()
        {
            self.apps_with_other_protocols.insert(socket.endpoint);
        }
    }

    /// Returns the processes that were found to hold the sockets of the application on `endpoint`.
    pub(in crate::links::waits) fn app_processes(&self, endpoint: usize) -> BTreeSet<OwnerId> {
        let owners = self
            .connections
            .values()
            .filter_map(|connection| connection.owner.as_ref());
        let own = owners.filter(|owner| owner.id == Some(OwnerId::App(endpoint)));
        own.filter_map(|owner| owner.app_process).collect()
    }

    /// Searches again for the holders of the sockets of a process that has exited. After a fork,
    /// its parent or its child may still have them.
    pub(in crate::links::waits) fn search_again(&mut self, exited: OwnerId, at_us: u64) {
        for connection in self.connections.values_mut() {
            if (connection.owner.as_ref()).is_some_and(|owner| owner.app_process == Some(exited))
                && let Some(socket) = &mut connection.app_socket
            {
                socket.search_from_us = Some(at_us);
            }
        }
    }

    /// Returns the sockets of the application on `endpoint` that are due for a lookup.
    pub(in crate::links::waits) fn socket_queries(
        &self,
        endpoint: usize,
        now_us: u64,
    ) -> Vec<SocketQuery> {
        let counts_attempts = !self.apps_with_other_protocols.contains(&endpoint);
        let query = |(id, connection): (&ConnectionId, &Connection)| {
            let socket = (connection.app_socket).filter(|socket| socket.endpoint == endpoint)?;
            let may_be_client = counts_attempts || !matches!(connection.phase, Phase::Connecting);
            let needs_process =
                may_be_client && socket.search_from_us.is_some_and(|us| us <= now_us);
            (needs_process || connection.is_unanswered_attempt()).then_some(SocketQuery {
                id: *id,
                ports: socket.ports,
                needs_process,
            })
        };
        self.connections.iter().filter_map(query).collect()
    }

    /// Records the process that held a connection's socket after `searched_us`, if one was found.
    pub(in crate::links::waits) fn set_app_process(
        &mut self,
        id: ConnectionId,
        process: Option<OwnerId>,
        searched_us: u64,
    ) {
        let Some(connection) = self.connections.get_mut(&id) else {
            return;
        };
        let search = (connection.app_socket.as_mut())
            .and_then(|socket| socket.search_from_us.take_if(|us| *us <= searched_us));
        if search.is_none() || process.is_none() {
            return;
        }

        if let Some(owner) = &mut connection.owner {
            owner.app_process = process;
        }
        if let Phase::Serving(client) = &mut connection.phase {
            client.owner.app_process = process;
        }
    }

    /// Records that no process has a connection's socket open any more. For an established
    /// connection, the packets show that.
    pub(in crate::links::waits) fn on_socket_gone(&mut self, id: ConnectionId, at_us: u64) {
        let connection = self.connections.get(&id);
        if connection.is_some_and(|connection| matches!(connection.phase, Phase::Connecting)) {
            self.close(id, at_us);
        } else {
            self.set_app_process(id, None, at_us);
        }
    }

    /// Marks a connection of `owner` whose request has outlasted its session timeout, because a new
    /// session has been granted that continues no other client.
    pub(super) fn mark_silent_client_replaced(&mut self, owner: &Owner, at_us: u64) {
        let is_given_up = |connection: &&mut Connection| {
            let is_silent = matches!(&connection.phase, Phase::Serving(client)
                if client.owner.may_be(owner) && client.is_overdue(at_us));
            is_silent && !connection.pending.is_empty() && connection.replaced_us.is_none()
        };
        let silent = self.connections.values_mut().filter(is_given_up);
        if let Some(connection) = silent.min_by_key(|connection| connection.opened.at_us) {
            connection.replaced_us = Some(at_us);
        }
    }

    /// Starts the wait of a handshake with its owner's unanswered attempts, because a client tries
    /// the next server before the lab sees that it has given up. An attempt that is still open
    /// afterwards belongs to another client, and counts again.
    pub(super) fn join_earlier_attempts(&mut self, answered: &mut Connection, at_us: u64) {
        let Some(owner) = (answered.owner.as_ref()).filter(|_| answered.app_socket.is_some())
        else {
            return;
        };

        for attempt in self.connections.values_mut() {
            if attempt.is_unanswered_attempt()
                && let Some(its_owner) = attempt.owner.as_mut().filter(|other| other.may_be(owner))
                && let Some(socket) = &mut attempt.app_socket
            {
                its_owner.app_process = None;
                socket.search_from_us = Some(at_us);
                answered.opened.at_us = answered.opened.at_us.min(attempt.opened.at_us);
            }
        }
    }
}
