//! The simulated client port: client connections, their traffic, and the scheduling of client
//! turns.

use std::sync::Arc;

use bytes::BytesMut;
use zkd_proto::ids::{ConnId, ServerId};
use zkd_proto::record::opcode::OpCode;
use zkd_proto::record::proto::xid;
use zkd_replication::peer::Input;
use zkd_state::pipeline::{Delivery, DriverSubmission, Request};

use crate::client::{Client, Connection};
use crate::driver_bugs::Mutation;
use crate::profile::NoQuorumFeature;
use crate::server::{ConnWaker, ServedConnection};
use crate::world::{Event, World};

/// Input that reaches a server's host on a client connection. The kernel accepts it even while the
/// process is paused.
pub(crate) enum ClientInput {
    /// A new connection.
    Open { client: usize, serial: u64 },
    /// Data on the connection. An empty vector only makes the server process its buffered input.
    Bytes(Vec<u8>),
    /// The client closed the connection.
    Close,
}

/// The longest pause between two turns of a client that is not stalled.
const TURN_INTERVAL_MAX_US: u64 = 300_000;

/// Time in µs for which a learner receives nothing before it loses its leader, in runs that prefer
/// SNAP.
const UNSEEN_COMMITS_US: u64 = 100_000;

impl World {
    /// Runs one turn of a client, in which it connects, sends requests or pings.
    pub(crate) fn client_turn(&mut self, client: usize) {
        // Occasionally a client stalls, possibly for longer than its session timeout.
        let pause_us = if !self.is_fault_phase_over && self.prng.one_in(150) {
            self.prng.between(1_000_000, 25_000_000)
        } else {
            self.prng.between(1_000, TURN_INTERVAL_MAX_US)
        };
        self.schedule(pause_us, Event::ClientTurn(client));

        let is_finished = self.are_clients_closing && self.clients[client].has_removed_history();
        if is_finished || self.clients[client].has_timed_out(self.now_us) {
            self.close_from_client_side(client);
        }

        if self.clients[client].connection.is_none() {
            if !self.are_clients_closing && !self.operator.is_holding_clients() {
                self.connect_client(client);
            }
            return;
        }
        if !self.clients[client].is_attached() {
            return;
        }

        let turns = self.clients[client].turns_per_connection();
        if !self.is_fault_phase_over && self.prng.one_in(turns) {
            self.reconnect_with_requests_open(client);
            return;
        }

        let mut bytes = if self.are_clients_closing {
            self.clients[client].close_session()
        } else if self.clients[client].has_removed_history() {
            self.clients[client].zxid_probe_request()
        } else if self.clients[client].only_pings_and_locks {
            self.clients[client].compete_for_lock()
        } else if self.profile.spares > 0 && !self.is_fault_phase_over && self.prng.one_in(30) {
            let change = self.draw_reconfig();
            self.race_transfer_with_reconfig();
            self.clients[client].reconfigure(&change)
        } else if self.prng.one_in(4) {
            self.clients[client].ping()
        } else {
            self.maybe_schedule_leader_loss(client);
            self.clients[client].next_requests()
        };

        if bytes.is_empty() && self.clients[client].is_ping_due(self.now_us, TURN_INTERVAL_MAX_US) {
            bytes = self.clients[client].ping();
        }
        self.send_client_bytes(client, bytes);
    }

    /// Reconnects a client while requests are in flight on its old connection; they may arrive
    /// before or after the reconnect. Half of the time the server does not notice that the old
    /// connection ended.
    fn reconnect_with_requests_open(&mut self, client: usize) {
        let bytes = self.clients[client].write_burst_requests();
        self.maybe_schedule_leader_loss(client);
        if self.prng.one_in(2) {
            self.clients[client].last_arrival_at_server_us += self.prng.between(0, 200_000);
        }
        self.send_client_bytes(client, bytes);
        if self.prng.one_in(2) {
            self.close_from_client_side(client);
        } else {
            self.clients[client].on_disconnect();
        }
        self.connect_client(client);
    }

    /// In some runs, schedules the loss of a leader or link while the client has requests in
    /// flight.
    fn maybe_schedule_leader_loss(&mut self, client: usize) {
        let connection = self.clients[client].connection;
        if let Some(at) = connection.filter(|_| {
            self.profile.brief_outages && !self.is_fault_phase_over && self.prng.one_in(25)
        }) {
            let mut delay = self.network.draw_delay_us() * 3;
            if self.profile.prefers_snap() && self.leader() != Some(at.server) {
                // The requests commit before this server sees them, so a SNAP hides them later.
                delay += UNSEEN_COMMITS_US;
                self.network
                    .stall_towards(at.server, self.now_us + 2 * delay);
            }
            self.schedule(delay, Event::LoseLeader(at.server));
        }
    }

    /// Connects a client, half of the time to its previous server, as with a single address or a
    /// load balancer.
    fn connect_client(&mut self, client: usize) {
        let ids: Vec<_> = self.servers.iter().map(|s| s.id).collect();
        let any = *self.prng.pick(&ids);
        let previous = self.clients[client].last_server();
        let id = previous.filter(|_| self.prng.one_in(2)).unwrap_or(any);
        if previous != Some(id) {
            // A different server has a different network path, so new data may overtake earlier
            // data.
            self.clients[client].last_arrival_at_server_us = 0;
        }
        self.connect_to(client, id);
    }

    /// Connects a client to the given server, if that is running.
    pub(crate) fn connect_to(&mut self, client: usize, id: ServerId) {
        let conn = self.next_conn_id();
        let serial = self.clients[client].connection_serial;
        if !self.is_up(id) {
            return;
        }
        let at = Connection { server: id, conn };
        let bytes = self.clients[client].on_connect(at, self.now_us);
        self.send_to_server(client, at, ClientInput::Open { client, serial });
        self.send_client_bytes(client, bytes);
    }

    /// Sends a client's bytes to its server, preserving their order.
    pub(crate) fn send_client_bytes(&mut self, client: usize, bytes: Vec<u8>) {
        let Some(at) = self.clients[client].connection else {
            return;
        };
        if bytes.is_empty() {
            return;
        }
        self.clients[client].times.sent_us = self.now_us;
        self.clients[client].set_sync_request_watermarks(&self.checks);
        self.send_to_server(client, at, ClientInput::Bytes(bytes));
    }

    fn send_to_server(&mut self, client: usize, at: Connection, input: ClientInput) {
        let delay = self.network.draw_delay_us();
        let at_us = (self.now_us + delay).max(self.clients[client].last_arrival_at_server_us);
        self.clients[client].last_arrival_at_server_us = at_us;
        self.schedule_at(at_us, Event::ToServer { at, input });
    }

    /// Handles client input that arrives at a server's host.
    pub(crate) fn on_client_input(&mut self, at: Connection, input: ClientInput) {
        let server = self.server(at.server);
        if server.paused {
            // The kernel queues all input, including new connections, for a paused process.
            server.paused_client_input.push_back((at, input));
            return;
        }
        match input {
            ClientInput::Open { client, serial } => self.accept_client(at, client, serial),
            ClientInput::Bytes(bytes) => self.on_bytes_at_server(at, &bytes),
            ClientInput::Close => {
                if let Some(process) = &mut server.process {
                    process.connections.remove(&at.conn);
                    if let Some(detached) = process.zk.detach_connection(at.conn) {
                        self.step(at.server, Input::Detached(detached));
                    }
                }
            }
        }
    }

    fn accept_client(&mut self, at: Connection, client: usize, serial: u64) {
        let now = self.now_at(at.server);
        let server = self.server(at.server);
        let opened = server.process.as_mut().and_then(|process| {
            let waker = Arc::new(ConnWaker {
                conn: at.conn,
                wakes: Arc::clone(&process.wakes),
            });
            let peer = std::net::IpAddr::from([10, 0, 1, 1]);
            let cnxn = process
                .zk
                .register_connection(at.conn, peer, waker, now.instant)
                .ok()?;
            let served = ServedConnection {
                cnxn,
                client,
                client_connection_serial: serial,
                input: BytesMut::new(),
                sessionless_sweeps: 0,
            };
            process.connections.insert(at.conn, served);
            Some(())
        });

        if opened.is_none() {
            self.disconnect_client(client, serial, 2_000);
        }
    }

    fn on_bytes_at_server(&mut self, at: Connection, bytes: &[u8]) {
        let id = at.server;
        let Some(process) = &mut self.server(id).process else {
            return;
        };
        let Some(served) = process.connections.get_mut(&at.conn) else {
            // The process never had this connection or has closed it, so the client gets a reset.
            let is_owner = |client: &Client| client.connection.is_some_and(|c| c.conn == at.conn);
            if let Some(client) = self.clients.iter().position(is_owner) {
                let serial = self.clients[client].connection_serial;
                self.disconnect_client(client, serial, 2_000);
            }
            return;
        };

        served.input.extend_from_slice(bytes);
        let client = served.client;
        let serial = served.client_connection_serial;
        if !bytes.is_empty() && self.clients[client].connection_serial == serial {
            self.clients[client].times.server_read_us = self.now_us;
        }

        self.process_input(id, at.conn);
        if !self.plan.scripted && self.prng.one_in(4) {
            // A busy server processes further input before it executes its `Ready`.
            let delay = self.prng.between(10, 1_000);
            self.schedule(delay, Event::ExecuteReady(id));
        } else {
            self.execute_ready(id);
        }
    }

    /// Runs each server's once-per-second sweep, which closes expired connections.
    pub(crate) fn close_expired_connections(&mut self) {
        self.schedule(1_000_000, Event::CloseExpiredConnections);
        for index in 0..self.servers.len() {
            let id = self.servers[index].id;
            let now = self.now_at(id).instant;
            let server = &self.servers[index];
            // After a pause, clients only appear idle: their data has not been read yet.
            let awake = !server.paused && self.now_us > server.resumed_at_us + 2_000_000;
            if let Some(process) = server.process.as_ref().filter(|_| awake) {
                process.zk.close_timed_out(now);
                while process.zk.remove_stale_watch_batch() {}
                self.checks.coverage.local_sessions += process.zk.local_sessions() as u64;
                if self.profile.has(NoQuorumFeature::ReadOnly) {
                    self.probe_read_only(id);
                }
                self.flush_clients(id);
                self.check_no_sessionless_conns(id);
            }
        }
        if self.profile.has(NoQuorumFeature::Oracle) && !self.is_fault_phase_over {
            self.update_oracle();
        }
    }

    /// Breaks a client's connection. The client notices within `within_us`.
    fn disconnect_client(&mut self, client: usize, serial: u64, within_us: u64) {
        let delay = self.prng.between(30, within_us);
        self.schedule(delay, Event::ClientDisconnect { client, serial });
    }

    /// Makes every connection of a server process its buffered input.
    pub(crate) fn wake_clients_of(&mut self, server: ServerId) {
        let process = self.server(server).process.iter();
        let conns: Vec<_> = process
            .flat_map(|process| process.connections.keys().copied())
            .collect();
        self.checks.coverage.kept_connections += conns.len() as u64;
        for conn in conns {
            let (at, input) = (Connection { server, conn }, ClientInput::Bytes(Vec::new()));
            let delay = self.prng.below(2_000);
            self.schedule(delay, Event::ToServer { at, input });
        }
    }

    /// Processes the buffered input of a connection.
    fn process_input(&mut self, id: ServerId, conn: ConnId) {
        let now = self.now_at(id);
        let local_sync = self.plan.mutation == Mutation::LocalSync;
        let Some(process) = &mut self.server(id).process else {
            return;
        };
        let Some(served) = process.connections.get_mut(&conn) else {
            return;
        };

        let mut submits = Vec::new();
        served
            .cnxn
            .on_bytes(&process.zk, &mut served.input, now, &mut submits);
        for submit in submits {
            match submit {
                DriverSubmission::Request(Request {
                    op: OpCode::Sync, ..
                }) if local_sync => {
                    process
                        .zk
                        .apply(&[Delivery::SyncDone(conn)], now)
                        .expect("there is no txn to decode");
                }
                submit => process.peer.step(now, submit.into()),
            }
        }

        // Also flush the responses that were produced locally.
        process.wakes.push(conn);
    }

    /// Sends the pending output of all woken connections of a server.
    pub(crate) fn flush_clients(&mut self, id: ServerId) {
        loop {
            let Some(process) = &mut self.server(id).process else {
                return;
            };
            let woken = process.wakes.drain();
            if woken.is_empty() {
                return;
            }
            for conn in woken {
                self.flush_client(id, conn);
            }
        }
    }

    fn flush_client(&mut self, id: ServerId, conn: ConnId) {
        let Some(process) = &mut self.server(id).process else {
            return;
        };
        let Some(served) = process.connections.get(&conn) else {
            return;
        };

        let client = served.client;
        let mut bytes = Vec::new();
        let close = served.cnxn.take_output(&mut bytes).close;
        let serial = served.client_connection_serial;
        let waiting = !close && !served.input.is_empty();
        let close_reason = served.cnxn.take_close_reason();
        let needless = close && close_reason.is_none() && process.zk.is_tree_committed();

        if close {
            process.zk.unregister_connection(conn);
            process.connections.remove(&conn);
        }
        if needless {
            self.check_unexplained_close(id, client, serial);
        }

        let bytes_was_empty = bytes.is_empty();
        if self.plan.mutation == Mutation::LostWatchEvent {
            self.drop_watch_events(&mut bytes);
        }

        let delay = self.network.draw_delay_us();
        let at_us = (self.now_us + delay).max(self.clients[client].last_arrival_at_client_us);
        self.clients[client].last_arrival_at_client_us = at_us;
        if !bytes.is_empty() {
            self.schedule_at(
                at_us,
                Event::ToClient {
                    client,
                    serial,
                    sent_us: self.now_us,
                    bytes,
                },
            );
        }
        if close {
            self.schedule_at(at_us, Event::ClientDisconnect { client, serial });
        }

        if waiting && !bytes_was_empty {
            // Process the frames that were held back while the session was being opened.
            let at = Connection { server: id, conn };
            let input = ClientInput::Bytes(Vec::new());
            self.schedule(1, Event::ToServer { at, input });
        }
    }

    /// Checks a connection that a serving server closed without giving a reason.
    fn check_unexplained_close(&mut self, id: ServerId, client: usize, serial: u64) {
        if self.clients[client].expects_connection_open(serial) {
            self.checks.on_client_violation(crate::Violation {
                rule: "NeedlessClose",
                evidence: format!(
                    "server {id} closed the connection of client {client}, which is the newest \
                     connection of a live session"
                ),
            });
        }
    }

    /// Drops some watch events from `bytes`, to implement [`Mutation::LostWatchEvent`].
    fn drop_watch_events(&mut self, bytes: &mut Vec<u8>) {
        let mut rest = std::mem::take(bytes);
        while let Some(length) = rest.first_chunk::<4>() {
            let length = 4 + u32::from_be_bytes(*length) as usize;
            let frame: Vec<u8> = rest.drain(..length.min(rest.len())).collect();
            let is_event = frame.get(4..8) == Some(&xid::NOTIFICATION.0.to_be_bytes());
            if !is_event || !self.prng.one_in(10) {
                bytes.extend(frame);
            }
        }
        bytes.append(&mut rest);
    }

    pub(crate) fn on_bytes_at_client(
        &mut self,
        client: usize,
        serial: u64,
        sent_us: u64,
        bytes: &[u8],
    ) {
        if self.clients[client].connection_serial != serial {
            return;
        }

        self.clients[client].times.server_sent_us = sent_us;
        let acked_before = self.checks.acked().len();
        let is_open = self.clients[client].on_bytes(bytes, self.now_us, &mut self.checks);
        if self.plan.scripted {
            self.trace_responses(client, acked_before);
        } else if self.checks.acked().len() > acked_before && self.prng.one_in(1_000) {
            // Cut all power: the write that was just acknowledged must already be durable on a
            // quorum.
            self.schedule(0, Event::PowerCutAll(1));
        }

        if !is_open {
            self.close_from_client_side(client);
        }
        self.check_connected_client(client);
        let bytes = self.clients[client].take_outbox();
        self.send_client_bytes(client, bytes);
    }

    fn trace_responses(&mut self, client: usize, known: usize) {
        let new: Vec<_> = self.checks.acked()[known..]
            .iter()
            .filter_map(|acked| Some((acked.zxid, acked.created.clone()?)))
            .collect();
        for (zxid, path) in new {
            self.trace(format_args!(
                "c{client} is told that {path} was created at {zxid}"
            ));
        }
    }

    pub(crate) fn on_client_disconnected(&mut self, client: usize, serial: u64) {
        if self.clients[client].connection_serial == serial {
            self.close_from_client_side(client);
        }
    }

    /// Closes a client's connection. The server notices after the data that was sent before.
    pub(crate) fn close_from_client_side(&mut self, client: usize) {
        let Some(connection) = self.clients[client].connection else {
            return;
        };
        self.clients[client].on_disconnect();
        self.send_to_server(client, connection, ClientInput::Close);
    }

    /// Breaks the connections of all clients of a server. They notice within `within_us`.
    pub(crate) fn disconnect_clients_of(&mut self, id: ServerId, within_us: u64) {
        for client in 0..self.clients.len() {
            let connection = self.clients[client].connection;
            if connection.is_some_and(|connection| connection.server == id) {
                let serial = self.clients[client].connection_serial;
                self.disconnect_client(client, serial, within_us);
            }
        }
    }
}
