//! The emulator's source and sink of frames in a proxied lab, in place of the nodes' devices.

use std::collections::BTreeMap;
use std::net::SocketAddrV4;
use std::ops::RangeInclusive;
use std::os::fd::{AsFd, BorrowedFd};
use std::sync::Arc;

use nix::sys::epoll::{EpollEvent, EpollTimeout};
use zkd_proto::log;

use super::connection::{Outbox, ProxiedConnection, READ_BYTES};
use super::frame::{SYN, StreamSegment};
use super::routes::{Routes, Token};
use crate::links::matrix::LinkMatrix;

/// Ids of connections. They appear as source ports, so they lie above the servers' ports.
const CONNECTION_IDS: RangeInclusive<u16> = 4096..=u16::MAX;
/// Maximum number of socket events that are handled before the emulator continues.
const EVENTS_PER_TURN: usize = 64;

/// All connections of a proxied lab. Runs on the emulator thread.
#[derive(Debug)]
pub(in crate::links) struct StreamCarrier {
    routes: Arc<Routes>,
    matrix: Arc<LinkMatrix>,
    connections: BTreeMap<u16, ProxiedConnection>,
    /// The connections that have work, each with the time at which it is due.
    due_ns: BTreeMap<u16, u64>,
    ids: std::iter::Cycle<RangeInclusive<u16>>,
    outbox: Outbox,
    buffer: Vec<u8>,
}

impl StreamCarrier {
    pub(super) fn new(routes: Arc<Routes>) -> Self {
        Self {
            routes,
            matrix: Arc::new(LinkMatrix::fault_free(0)),
            connections: BTreeMap::new(),
            due_ns: BTreeMap::new(),
            ids: CONNECTION_IDS.cycle(),
            outbox: Vec::new(),
            buffer: vec![0; READ_BYTES],
        }
    }

    /// Accepts connections, serves lookups, and notes the sockets that are ready.
    pub(in crate::links) fn handle_events(&mut self) {
        let mut events = [EpollEvent::empty(); EVENTS_PER_TURN];
        let count = self.routes.epoll.wait(&mut events, EpollTimeout::ZERO);
        for event in &events[..count.unwrap_or(0)] {
            match Token::of(event) {
                Token::Lookup(endpoint) => self.serve_lookups(endpoint),
                Token::Route(index) => self.accept_all(index),
                Token::Stream(id, side) => {
                    if let Some(connection) = self.connections.get_mut(&id) {
                        connection.on_socket_event(side);
                        self.due_ns.insert(id, 0);
                    }
                }
            }
        }
    }

    fn serve_lookups(&mut self, endpoint: usize) {
        self.routes.serve_lookups(endpoint, |ends| {
            // The kernel discards the real SYN. This one appears in the counters and captures.
            let from = SocketAddrV4::new(ends.source, 0);
            let syn = StreamSegment {
                from,
                to: ends.destination,
                seq: 0,
                ack: 0,
                flags: SYN,
                payload: &[],
            };
            self.outbox.push((endpoint, syn.to_frame()));
        });
    }

    fn accept_all(&mut self, route: usize) {
        while let Some(accepted) = self.routes.accept(route) {
            let mut ids = self.ids.by_ref().take(CONNECTION_IDS.len());
            let Some(id) = ids.find(|id| !self.connections.contains_key(id)) else {
                log::error!("closing a connection, because the proxy has too many");
                continue;
            };
            match ProxiedConnection::open(id, accepted, &self.routes.epoll, &mut self.outbox) {
                Ok(connection) => drop(self.connections.insert(id, connection)),
                Err(error) => log::error!(%error, "failed to accept a connection"),
            }
        }
    }

    /// Performs the I/O that is due, and returns the resulting frames with their senders.
    pub(in crate::links) fn take_frames(&mut self, now_ns: u64) -> Outbox {
        self.due_ns.retain(|id, at_ns| {
            if *at_ns > now_ns {
                return true;
            }
            let Some(connection) = self.connections.get_mut(id) else {
                return false;
            };
            let (matrix, epoll) = (&self.matrix, &self.routes.epoll);
            let next_ns =
                connection.advance(matrix, epoll, &mut self.buffer, &mut self.outbox, now_ns);
            if connection.is_closed() {
                self.connections.remove(id);
            }
            next_ns.inspect(|next_ns| *at_ns = *next_ns).is_some()
        });
        std::mem::take(&mut self.outbox)
    }

    /// Passes a frame that has crossed its link to the receiving side.
    pub(in crate::links) fn on_delivered(&mut self, frame: &[u8], now_ns: u64) {
        self.with_sender(frame, |connection, side| {
            connection.on_delivered(1 - side, frame, now_ns);
        });
    }

    /// Schedules the retransmission of a frame that its link has dropped.
    pub(in crate::links) fn on_lost(&mut self, frame: &[u8], now_ns: u64) {
        self.with_sender(frame, |connection, side| {
            connection.on_lost(side, frame, now_ns);
        });
    }

    /// Calls `work` with the connection of a frame and its sending side, unless it is closed.
    fn with_sender(&mut self, frame: &[u8], work: impl FnOnce(&mut ProxiedConnection, usize)) {
        let Some(StreamSegment { from, to, .. }) = StreamSegment::parse(frame) else {
            return;
        };
        for (side, addresses) in [[from, to], [to, from]].into_iter().enumerate() {
            let id = addresses[0].port();
            if let Some(connection) = self.connections.get_mut(&id)
                && connection.addresses() == addresses
            {
                self.due_ns.insert(id, 0);
                return work(connection, side);
            }
        }
    }

    /// Applies changed links to the routes and the connections.
    pub(in crate::links) fn set_matrix(&mut self, matrix: &Arc<LinkMatrix>) {
        self.routes.set_matrix(matrix);
        self.matrix = Arc::clone(matrix);
        self.due_ns
            .extend(self.connections.keys().map(|id| (*id, 0)));
    }

    /// Discards an endpoint's sockets. Its peers get a reset once their links deliver it.
    pub(in crate::links) fn on_host_failure(&mut self, endpoint: usize) {
        for (id, connection) in &mut self.connections {
            connection.on_host_failure(endpoint, &mut self.outbox);
            self.due_ns.insert(*id, 0);
        }
    }

    /// Closes the connections of an endpoint that was removed.
    pub(in crate::links) fn leave(&mut self, endpoint: usize) {
        self.connections
            .retain(|_, connection| connection.side_at(endpoint).is_none());
    }

    /// Returns the time at which [`Self::take_frames`] has work next.
    pub(in crate::links) fn next_due_ns(&self) -> Option<u64> {
        self.due_ns.values().copied().min()
    }

    /// Returns a descriptor that is readable when [`Self::handle_events`] has work.
    pub(in crate::links) fn event_source(&self) -> impl AsFd + use<> {
        Arc::clone(&self.routes)
    }
}

impl AsFd for Routes {
    fn as_fd(&self) -> BorrowedFd<'_> {
        self.epoll.0.as_fd()
    }
}
