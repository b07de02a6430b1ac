//! Relays one client connection, frame by frame.
//!
//! Messages never overtake each other, because clients rely on the order of responses and events.

use std::collections::VecDeque;
use std::io;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use bytes::{Bytes, BytesMut};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;
use tokio::time::{Instant, timeout};
use zklab_base::id::NodeId;

use super::clients::{ConnectionHandle, FaultIdAndAction};
use super::pipe::{ConnectionDirection, HeldMessage};
use super::record::{TraceKind, TraceRecord};
use super::rules::RuleHit;
use super::spec::ClientAction;
use super::{ClientGroup, Relay, actions, decode, lock, origin};
use crate::links::waits::MeteredConnection;

/// Lengths of a first frame that are taken as a connect request.
const CONNECT_REQUEST_LENGTHS: std::ops::RangeInclusive<usize> = 28..=1024;
/// First bytes of a TLS handshake record.
const TLS_HANDSHAKE: [u8; 2] = [0x16, 0x03];
const DIAL_TIMEOUT: Duration = Duration::from_secs(10);
/// Amount that `rewind` adds to a client's last seen zxid: 65,536 epochs.
const REWIND_ADDED_ZXID_OFFSET: i64 = 1 << 48;
const CONFIG_PATH: &str = "/zookeeper/config";

/// Reason why a connection ended.
#[derive(Clone, Debug)]
enum CloseCause {
    Client,
    Server,
    Unreachable,
    /// One side sent an invalid frame length.
    InvalidFrameLength,
    Fault(FaultIdAndAction),
}

/// State of one relayed connection.
struct Connection {
    relay: Arc<Relay>,
    /// The group whose port has accepted the connection.
    port_group: ClientGroup,
    group: ClientGroup,
    node: NodeId,
    handle: Arc<ConnectionHandle>,
    requests: ConnectionDirection,
    responses: ConnectionDirection,
    /// Forwarded requests without a response, oldest first.
    pending: VecDeque<TraceRecord>,
    has_sent_connect: bool,
    has_connect_response: bool,
    /// Set when a fault closes the connection. Only bytes in the output buffers are still written.
    closing_fault: Option<FaultIdAndAction>,
    /// Times the client's waits, unless that happens before its bytes reach the relay.
    metered: Option<MeteredConnection>,
}

/// Serves an accepted connection until it closes.
pub(super) async fn serve(
    relay: Arc<Relay>,
    mut client: TcpStream,
    port_group: ClientGroup,
    node: NodeId,
) {
    // Setting TCP_NODELAY cannot fail on a connected socket.
    let _ = client.set_nodelay(true);
    let Some(group) = origin::identify(&relay, &mut client, port_group.clone(), node).await else {
        return;
    };

    let mut input = BytesMut::new();
    match read_if_connect_request(&mut client, &mut input).await {
        Ok(true) => {}
        Ok(false) => {
            // Errors only end this connection.
            let _ = pass_through(&relay, client, &input, &group, node).await;
            return;
        }
        Err(_) => return,
    }

    // The emulator or the port forwarder measures the clients of a port behind the links.
    let meter = relay.host.waits().filter(|_| !group.is_in_node_network);
    let metered = meter.and_then(|meter| meter.open_on_host(&client, node));
    if let Some(search) = metered.as_ref().and_then(|metered| metered.on_sent(&input)) {
        search.wait().await;
    }

    let mut open = TraceRecord::new(TraceKind::Open, 0, &group.app, node);
    // The length of the frame has been checked.
    let _ = decode::connect_request(&input, &mut open);
    open.op = None;
    open.timeout_ms = None;

    let port =
        |address: io::Result<std::net::SocketAddr>| address.map_or(0, |address| address.port());
    let ports = (port(client.peer_addr()), port(client.local_addr()));
    let handle = relay.register(ports, open.session);
    open.conn = handle.id;

    let node = apply_connection_rule(&relay, open, &mut input);
    let mut connection = Connection {
        relay,
        port_group,
        group,
        node,
        handle,
        requests: ConnectionDirection::with_input(input),
        responses: ConnectionDirection::default(),
        pending: VecDeque::new(),
        has_sent_connect: false,
        has_connect_response: false,
        closing_fault: None,
        metered,
    };
    let cause = connection.run(&mut client).await;
    let metered = connection.metered.take();
    connection.finish(cause);

    // An idle client waits only once it has noticed the end of the connection.
    if let Some(metered) = metered {
        metered.on_server_closed();
        let _ = client.shutdown().await;
        let _ = client.read(&mut [0]).await;
    }
}

/// Reads the first bytes. Returns true if they are a connect request, which is then complete.
async fn read_if_connect_request(client: &mut TcpStream, input: &mut BytesMut) -> io::Result<bool> {
    loop {
        if let Some(prefix) = input.first_chunk() {
            let length = usize::try_from(i32::from_be_bytes(*prefix)).unwrap_or(0);
            if !CONNECT_REQUEST_LENGTHS.contains(&length) {
                return Ok(false);
            }
            if input.len() >= 4 + length {
                return Ok(true);
            }
        }
        if client.read_buf(input).await? == 0 {
            return Err(io::ErrorKind::UnexpectedEof.into());
        }
    }
}

/// Forwards a four-letter word, TLS or anything else that is not a plain session, unchanged.
async fn pass_through(
    relay: &Relay,
    mut client: TcpStream,
    input: &[u8],
    group: &ClientGroup,
    node: NodeId,
) -> io::Result<()> {
    if input.starts_with(&TLS_HANDSHAKE) {
        relay.tls_connections.fetch_add(1, Ordering::Relaxed);
        let conn = lock(&relay.clients).next_id();
        relay.record(TraceRecord::new(TraceKind::Tls, conn, &group.app, node));
    }
    let mut server = dial(relay, group, node).await?;
    server.write_all(input).await?;
    tokio::io::copy_bidirectional(&mut client, &mut server).await?;
    Ok(())
}

async fn dial(relay: &Relay, group: &ClientGroup, node: NodeId) -> io::Result<TcpStream> {
    let dial = relay.host.dial(node, group.is_in_node_network)?;
    let server = timeout(DIAL_TIMEOUT, dial.socket.connect(dial.to)).await??;
    server.set_nodelay(true)?;
    Ok(server)
}

/// Applies a `route` or `rewind` rule to a new connection, and records the connection. Returns the
/// node to connect to.
fn apply_connection_rule(relay: &Arc<Relay>, mut open: TraceRecord, connect: &mut [u8]) -> NodeId {
    let effect = relay.intercept(&open);
    match (effect.as_ref().map(|e| &e.fault.action), open.zxid) {
        (Some(ClientAction::Route { to }), _) => open.node = to.parse().unwrap_or(open.node),
        (Some(ClientAction::Rewind), Some(zxid)) => {
            let ahead = zxid.0.saturating_add(REWIND_ADDED_ZXID_OFFSET);
            connect[decode::CONNECT_ZXID_BYTE_RANGE].copy_from_slice(&ahead.to_be_bytes());
        }
        _ => {}
    }
    relay.record(open.clone());
    let node = open.node;
    if let Some(effect) = effect {
        open.kind = TraceKind::Fault;
        effect.mark_record_as_hit(&mut open);
        relay.record(open);
    }
    node
}

impl Connection {
    async fn run(&mut self, client: &mut TcpStream) -> CloseCause {
        if let Some(tag) = self.fault_rejecting_reconnect() {
            return CloseCause::Fault(tag);
        }

        let Ok(mut server) = dial(&self.relay, &self.group, self.node).await else {
            return CloseCause::Unreachable;
        };
        if let Some(metered) = &mut self.metered {
            metered.set_relayed_by(&server);
        }

        let (mut from_client, to_client) = client.split();
        let (mut from_server, to_server) = server.split();

        loop {
            self.forward_responses();
            self.responses.write(&to_client, |bytes| {
                if let Some(metered) = &self.metered {
                    metered.on_received(bytes);
                }
            });
            self.forward_requests();
            self.requests.write(&to_server, |_| {});
            if let Some(cause) = self.close_cause() {
                return cause;
            }

            // Wait for a socket, the end of a message's delay, or a wake-up through the handle.
            let requests = &mut self.requests;
            let responses = &mut self.responses;
            let held = [&requests.held, &responses.held].into_iter().flatten();
            let due = held.map(|held| held.until).min();
            let reads_client = requests.can_read();
            let reads_server = responses.can_read();
            let writes_client = !responses.output.is_empty();
            let writes_server = !requests.output.is_empty();

            tokio::select! {
                read = from_client.read_buf(requests.read_buffer()), if reads_client => {
                    match (&self.metered, &read) {
                        (Some(metered), Ok(count @ 1..)) => {
                            metered.on_sent(requests.last_read(*count));
                        }
                        (Some(metered), _) => metered.on_client_closed(),
                        (None, _) => {}
                    }
                    requests.on_read(&read);
                }
                read = from_server.read_buf(responses.read_buffer()), if reads_server => {
                    responses.on_read(&read);
                }
                _ = to_client.writable(), if writes_client => {}
                _ = to_server.writable(), if writes_server => {}
                () = sleep_until(due) => {}
                () = self.handle.wake.notified() => {}
            }
        }
    }

    /// Returns the fault that keeps this connection's session from reconnecting, if any.
    fn fault_rejecting_reconnect(&self) -> Option<FaultIdAndAction> {
        let (id, table) = (self.handle.session()?, lock(&self.relay.clients));
        let (_, tag) = table.rejected.iter().find(|(other, _)| *other == id)?;
        Some(tag.clone())
    }

    fn close_cause(&self) -> Option<CloseCause> {
        let (requests, responses) = (&self.requests, &self.responses);
        if let Some(tag) = self.handle.closed_by() {
            Some(CloseCause::Fault(tag))
        } else if let Some(tag) = &self.closing_fault {
            let is_flushed = requests.output.is_empty() && responses.output.is_empty();
            is_flushed.then(|| CloseCause::Fault(tag.clone()))
        } else if self.handle.is_frozen() {
            requests.is_closed.then_some(CloseCause::Client)
        } else if requests.is_finished() || responses.is_finished() {
            Some(match () {
                () if requests.is_invalid || responses.is_invalid => CloseCause::InvalidFrameLength,
                () if requests.is_finished() => CloseCause::Client,
                () => CloseCause::Server,
            })
        } else {
            None
        }
    }

    fn finish(self, cause: CloseCause) {
        let mut record = self.new_record(TraceKind::Close);
        let by = match cause {
            CloseCause::Client => "client",
            CloseCause::Server => "server",
            CloseCause::Unreachable => "unreachable",
            CloseCause::InvalidFrameLength => "invalid",
            CloseCause::Fault((rule, action)) => {
                (record.rule, record.fault) = (Some(rule), Some(action.to_owned()));
                "fault"
            }
        };
        record.by = Some(by.to_owned());
        self.relay.record(record);
        self.relay.unregister(&self.handle);
    }

    fn new_record(&self, kind: TraceKind) -> TraceRecord {
        let mut record = TraceRecord::new(kind, self.handle.id, &self.group.app, self.node);
        record.session = self.handle.session();
        record
    }

    fn can_forward(&self) -> bool {
        self.closing_fault.is_none()
            && !self.handle.is_frozen()
            && self.handle.closed_by().is_none()
    }

    fn forward_requests(&mut self) {
        if let Some(held) = self
            .requests
            .take_due_delayed_message()
            .filter(|_| self.closing_fault.is_none())
        {
            self.deliver(&held.frame, held.record);
        }
        while self.can_forward()
            && let Some((frame, arrival)) = self.requests.next_frame()
        {
            let mut record = self.new_record(TraceKind::Request);
            // A malformed request is forwarded all the same.
            if !std::mem::replace(&mut self.has_sent_connect, true) {
                let _ = decode::connect_request(&frame, &mut record);
            } else if decode::is_ping(&frame) {
                self.requests.output.extend_from_slice(&frame);
                continue;
            } else {
                let _ = decode::decode_request(&frame, &mut record);
            }
            self.on_message(frame, record, arrival);
        }
    }

    fn forward_responses(&mut self) {
        if let Some(held) = self
            .responses
            .take_due_delayed_message()
            .filter(|_| self.closing_fault.is_none())
        {
            self.deliver(&held.frame, held.record);
        }
        while self.can_forward()
            && let Some((frame, arrival)) = self.responses.next_frame()
        {
            match self.decode_response(&frame) {
                Some(record) => {
                    let frame = self.rewrite_config(&frame, &record).unwrap_or(frame);
                    self.on_message(frame, record, arrival);
                }
                None => self.responses.output.extend_from_slice(&frame),
            }
        }
    }

    /// Returns the record of a response or an event, or `None` for the response to a ping.
    fn decode_response(&mut self, frame: &[u8]) -> Option<TraceRecord> {
        // A malformed message is forwarded all the same.
        if !std::mem::replace(&mut self.has_connect_response, true) {
            let mut record = self.pending.pop_front()?;
            record.kind = TraceKind::Response;
            let _ = decode::connect_response(frame, &mut record);
            self.relay.on_handshake(&self.handle, &record);
            return Some(record);
        }
        let xid = decode::xid(frame)?;
        if xid == decode::EVENT_XID {
            let mut record = self.new_record(TraceKind::Event);
            let _ = decode::decode_watch_event(frame, &mut record);
            return Some(record);
        }
        let index = self.pending.iter().position(|r| r.xid == Some(xid))?;
        let mut record = self.pending.remove(index)?;
        (record.kind, record.session) = (TraceKind::Response, self.handle.session());
        let _ = decode::decode_response(frame, &mut record);
        Some(record)
    }

    fn rewrite_config(&self, frame: &[u8], record: &TraceRecord) -> Option<Bytes> {
        if record.path.as_deref()? != CONFIG_PATH
            || record.op.as_deref()? != "getData"
            || self.relay.is_transparent.load(Ordering::Relaxed)
        {
            return None;
        }
        decode::rewrite_config_addresses(frame, |node| self.relay.address(&self.port_group, node))
            .map(Bytes::from)
    }

    /// Forwards, changes, delays or drops a decoded message, as the rules decide.
    fn on_message(&mut self, frame: Bytes, mut record: TraceRecord, arrival: Instant) {
        record.bytes = Some(frame.len() as u64 - 4);
        let Some(effect) = self.relay.intercept(&record) else {
            return self.deliver(&frame, record);
        };

        let is_drop = matches!(
            effect.fault.action,
            ClientAction::DropRequest | ClientAction::DropResponse
        );
        if let Some(ms) = effect.fault.action.delay_ms() {
            effect.mark_record_as_hit(&mut record);
            self.relay.rules_changed.send_replace(());
            let kind = record.kind;
            self.pipe(kind).held = Some(HeldMessage {
                frame,
                record,
                until: arrival + Duration::from_millis(ms),
                effect,
            });
        } else if effect.fault.action == ClientAction::ReorderChildren {
            effect.mark_record_as_hit(&mut record);
            self.deliver(&decode::reverse_children(&frame), record);
        } else if is_drop {
            effect.mark_record_as_hit(&mut record);
            record.dropped = true;
            self.record_in_trace(record);
            self.closing_fault = Some(effect.fault_id_and_action());
            actions::start_rejecting_reconnects(effect, self.handle.session());
        } else {
            self.deliver(&frame, record);
            self.act_after_response(effect);
        }
    }

    fn act_after_response(&mut self, effect: RuleHit) {
        let known = |id| Some((id, self.relay.session(id)?));
        let Some((id, session)) = self.handle.session().and_then(known) else {
            return effect.retract_hit(None, Some("the session had already ended".to_owned()));
        };
        if effect.fault.action == ClientAction::Disconnect && effect.fault.after_ms == 0 {
            // Unlike a close through the handle, this writes the whole response first.
            effect.record_session_hit(id, &session);
            self.closing_fault = Some(effect.fault_id_and_action());
            return actions::start_rejecting_reconnects(effect, Some(id));
        }
        actions::start_triggered_action(effect, id);
    }

    fn pipe(&mut self, kind: TraceKind) -> &mut ConnectionDirection {
        match kind {
            TraceKind::Request => &mut self.requests,
            _ => &mut self.responses,
        }
    }

    fn deliver(&mut self, frame: &[u8], record: TraceRecord) {
        self.pipe(record.kind).output.extend_from_slice(frame);
        if record.kind == TraceKind::Request {
            if let (Some("closeSession"), Some(id)) = (record.op.as_deref(), record.session) {
                self.relay.forget(id);
            }
            self.pending.push_back(TraceRecord {
                t_us: self.relay.timeline_now_us(),
                rule: None,
                fault: None,
                ..record.clone()
            });
        }
        self.record_in_trace(record);
    }

    fn record_in_trace(&self, mut record: TraceRecord) {
        if record.kind == TraceKind::Response {
            record.latency_us = Some(self.relay.timeline_now_us().saturating_sub(record.t_us));
        }
        self.relay.record(record);
    }
}

/// Sleeps until the deadline, or forever without one.
async fn sleep_until(deadline: Option<Instant>) {
    match deadline {
        Some(deadline) => tokio::time::sleep_until(deadline).await,
        None => std::future::pending().await,
    }
}
