//! Built-in workload client: one session with a few requests in flight, as in a typical
//! application.
//!
//! Unlike the zookeeper-client crate (see `third_party_client`), it records the zxid of every
//! response and the wire order of watch events and responses. It can also move its session to
//! another server deliberately.

mod tree_driver;

use std::collections::VecDeque;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use tokio::time::{Instant, sleep, sleep_until};
use zkd_proto::error::ErrorCode;
use zkd_proto::ids::{SessionId, Xid, Zxid};
use zkd_proto::jute::{DecodeError, Reader, Record, Writer};
use zkd_proto::record::opcode::OpCode;
use zklab_base::clock::now_us;
use zklab_base::error::{Exit, LabError};
use zklab_check::history::{
    EventLine, HistoryLine, Identity, OpKind, OpLine, Outcome, SessionLine, WatchEventType,
};
use zklab_net::probe::session::{Response, Session, SessionError, SessionEvent, WatchEvent};

use self::tree_driver::TreeDriver;
use super::access::{CONNECT_TIMEOUT, ConnectionSettings, describe};
use super::acl;
use super::generator::OpGenerator;
use super::handle::LoadHandle;
use super::mix::{OpMix, WorkloadOp};
use super::recorder::Recorder;
use super::request::LoadRequest;
use super::response::ResponseBody;
use super::watches::ActiveWatches;

/// Maximum number of requests in flight per client.
pub(super) const IN_FLIGHT_MAX: usize = 4;
/// Interval at which a client checks its timers.
pub(super) const TICK_INTERVAL: Duration = Duration::from_millis(50);

/// Request that is in flight.
#[derive(Debug)]
struct PendingRequest {
    id: u32,
    /// Sequence number of the request within the session.
    xid: Xid,
    /// Xid on the wire. It differs from `xid` only for `setWatches`, which has a fixed one.
    wire_xid: Xid,
    sent_at_us: u64,
    request: LoadRequest,
}

/// Progress of the client's own end of its session.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Closing {
    No,
    /// The client sends the close as soon as it can.
    Due,
    /// A close has been sent, so the end of the session is no expiry.
    Sent,
}

/// Workload client that uses zklab's own protocol implementation.
#[derive(Debug)]
pub(super) struct BuiltinClient {
    number: u32,
    addresses: Vec<SocketAddr>,
    access: Arc<ConnectionSettings>,
    recorder: Arc<Recorder>,
    generator: OpGenerator,
    watches: ActiveWatches,
    session: Session,
    /// True from the history's `open` line of a connection until its `lost` line.
    is_connection_recorded: bool,
    connection_number: u32,
    /// Number of frames received on the current connection.
    frames_received: u32,
    pending: VecDeque<PendingRequest>,
    last_received: Instant,
    has_pinged_since_last_input: bool,
    /// Identity of the current connection.
    identity: Identity,
    closing: Closing,
    /// True if the client opens no further session after a close.
    is_last_session: bool,
    is_closed: bool,
    /// Set if the mix has the `tree` operations.
    tree: Option<TreeDriver>,
    /// Server from which the client has just deliberately disconnected.
    deliberately_left_server: Option<SocketAddr>,
    /// Address of the most recently connected server.
    server: Option<SocketAddr>,
    /// The server and the error of the last connection attempt, if it failed.
    connect_failure: Option<(SocketAddr, SessionError)>,
}

/// Records the requests in flight, so that the history of an aborted workload can be checked.
impl Drop for BuiltinClient {
    fn drop(&mut self) {
        self.drop_connection();
    }
}

impl BuiltinClient {
    pub(super) fn new(
        number: u32,
        addresses: Vec<SocketAddr>,
        access: Arc<ConnectionSettings>,
        timeout: Duration,
        recorder: Arc<Recorder>,
        generator: OpGenerator,
    ) -> Self {
        Self {
            number,
            addresses,
            access,
            recorder,
            generator,
            watches: ActiveWatches::default(),
            session: Session::of_workload(timeout, CONNECT_TIMEOUT),
            is_connection_recorded: false,
            connection_number: 0,
            frames_received: 0,
            pending: VecDeque::new(),
            last_received: Instant::now(),
            has_pinged_since_last_input: false,
            identity: Identity::Anonymous,
            closing: Closing::No,
            is_last_session: false,
            is_closed: false,
            tree: None,
            deliberately_left_server: None,
            server: None,
            connect_failure: None,
        }
    }

    /// Sends requests until the workload ends, then closes the session. Gives up if that takes
    /// longer than `grace`.
    pub(super) async fn run(
        mut self,
        mix: OpMix,
        interval: Duration,
        handle: LoadHandle,
        grace: Duration,
    ) {
        let mut due = Instant::now() + interval.mul_f64(f64::from(self.number % 16) / 16.0);
        while !self.is_closed && Instant::now() < handle.deadline() + grace {
            let is_over = Instant::now() >= handle.deadline();
            self.is_last_session = is_over;
            if !self.session.is_connected() {
                self.connect().await;
                if self.session.is_connected()
                    && self.deliberately_left_server.take().is_some()
                    && !is_over
                {
                    // Requests sent on the old connection must be ordered before this write, or not
                    // at all.
                    let path = self.generator.pick_register_path();
                    self.send(LoadRequest::new(OpKind::Set, path)).await;
                }
                continue;
            }

            let is_closing = is_over || self.closing != Closing::No;
            if is_closing && self.pending.is_empty() {
                self.send_close().await;
            }

            let can_send = !is_closing && self.pending.len() < IN_FLIGHT_MAX;
            tokio::select! {
                event = self.session.next_event() => self.on_event(event),
                () = sleep_until(due), if can_send => {
                    // Drop requests that are overdue instead of sending them in a burst.
                    due = (due + interval).max(Instant::now().checked_sub(TICK_INTERVAL).unwrap_or(due));
                    handle.record_request();
                    self.send_next(&mix).await;
                }
                () = sleep(TICK_INTERVAL) => {}
            }
            self.keep_alive();
        }
    }

    /// Sends recorded requests without waiting in between, and repeats those whose response is lost
    /// with a connection. Returns false if no response arrives within `limit` of the previous one.
    pub(super) async fn call_all_recorded(
        &mut self,
        mut requests: &[LoadRequest],
        limit: Duration,
    ) -> bool {
        let mut until = Instant::now() + limit;
        while !requests.is_empty() && Instant::now() < until {
            if !self.session.is_connected() {
                self.connect().await;
                continue;
            }

            let in_flight = self.pending.len();
            if let Some(request) = requests.get(in_flight) {
                self.send(request.clone()).await;
                continue;
            }

            tokio::select! {
                event = self.session.next_event() => self.on_event(event),
                () = sleep(TICK_INTERVAL) => {}
            }

            // Responses arrive in the order of their requests.
            if self.session.is_connected() && self.pending.len() < in_flight {
                requests = &requests[1..];
                until = Instant::now() + limit;
            }
            self.keep_alive();
        }
        requests.is_empty()
    }

    /// Sends a request that is not recorded in the history, retrying on new connections until
    /// `until`.
    pub(super) async fn call_unrecorded<T>(
        &mut self,
        op: OpCode,
        body: impl Fn(&mut Writer<'_>),
        read: impl Fn(&mut Reader<'_>) -> Result<T, DecodeError>,
        until: Instant,
    ) -> Option<Result<(Zxid, T), i32>> {
        while Instant::now() < until {
            if let Some(response) = self.call_unrecorded_once(op, &body, &read, until).await {
                return Some(response);
            }
        }
        None
    }

    /// Like [`Self::call_unrecorded`], but sends the request at most once. After `None`, the
    /// request may or may not have been applied.
    pub(super) async fn call_unrecorded_once<T>(
        &mut self,
        op: OpCode,
        body: impl Fn(&mut Writer<'_>),
        read: impl Fn(&mut Reader<'_>) -> Result<T, DecodeError>,
        until: Instant,
    ) -> Option<Result<(Zxid, T), i32>> {
        while !self.session.is_connected() {
            if Instant::now() >= until {
                return None;
            }
            self.connect().await;
        }

        let xid = self.session.send(op, body);
        if let Ok(response) = self.session.receive(xid).await {
            if response.err != 0 {
                return Some(Err(response.err));
            }
            if let Ok(value) = read(&mut Reader::new(&response.body)) {
                return Some(Ok((response.zxid, value)));
            }
        }

        self.drop_connection();
        None
    }

    /// Closes the session, if there is one, and the connection.
    pub(super) async fn close(&mut self, until: Instant) {
        if self.session.is_connected() {
            // If the request is lost, the session expires instead.
            let close = self.call_unrecorded(OpCode::CloseSession, |_| (), |_| Ok(()), until);
            let _ = close.await;
        }
        self.drop_connection();
    }

    /// Returns the negotiated session timeout.
    pub(super) fn negotiated_timeout(&self) -> Duration {
        self.session.granted_timeout()
    }

    /// Returns the error for a request that got no response before its deadline.
    pub(super) fn unavailable_error(&self) -> LabError {
        let cause = match &self.connect_failure {
            Some((address, error)) => {
                format!(
                    "no server accepts a session: {address}: {}",
                    describe(error)
                )
            }
            None => "a server accepted a session, but did not respond in time".to_owned(),
        };
        LabError::new(Exit::Missed, cause).hint(format!(
            "`zklab status` shows whether there is a quorum; a server has {CONNECT_TIMEOUT:?} \
             to respond"
        ))
    }

    async fn connect(&mut self) {
        let mut address = *self.generator.prng.pick(&self.addresses);
        if self.deliberately_left_server == Some(address) {
            address = *self.generator.prng.pick(&self.addresses);
        }
        // Trying the servers in order limits the time that a client spends on the absent ones.
        if let Some((failed, _)) = &self.connect_failure {
            let later = self
                .addresses
                .iter()
                .skip_while(|other| *other != failed)
                .nth(1);
            address = *later.unwrap_or(&self.addresses[0]);
        }

        let resumed = self.session.id();
        let attempt = self
            .access
            .connect(&mut self.session, address, CONNECT_TIMEOUT);
        match (attempt.await, resumed) {
            (Ok(()), _) => {
                self.server = Some(address);
                self.connect_failure = None;
                self.is_connection_recorded = true;
                self.connection_number += 1;
                self.frames_received = 0;
                self.last_received = Instant::now();
                self.has_pinged_since_last_input = false;

                let node = address.to_string();
                let mark = self.session_line(&node);
                self.recorder.write(&HistoryLine::Open(mark));

                self.start_connection(resumed.is_some()).await;
            }
            (Err(SessionError::Expired), Some(expired)) => {
                let mark = SessionLine {
                    session: expired,
                    conn: 0,
                    ..self.session_line("")
                };
                if self.closing != Closing::Sent {
                    self.recorder.write(&HistoryLine::Expired(mark));
                }
                self.forget_session();
            }
            (Err(error), _) => {
                self.connect_failure = Some((address, error));
                sleep(Duration::from_millis(self.generator.prng.between(5, 40))).await;
            }
        }
    }

    /// Sends the first requests of a connection.
    async fn start_connection(&mut self, is_resumed: bool) {
        self.identity = if self.access.has_credentials() {
            Identity::Other
        } else {
            Identity::Anonymous
        };
        if self.is_tree_user() {
            self.log_in_as_tree_user();
        }
        if self.closing != Closing::No {
            return self.send_close().await;
        }

        // Re-register the watches first, so that missed events arrive before any newer state.
        if let Some(request) = self.watches.set_watches_request(self.session.last_zxid()) {
            self.send(request).await;
        }
        self.send_first_tree_requests(is_resumed).await;
    }

    fn log_in_as_tree_user(&mut self) {
        self.session
            .send(OpCode::Auth, |out| acl::login().encode(out));
        self.identity = Identity::User;
    }

    /// Sends a close. zkd acknowledges one without a transaction if a resumed connection may not
    /// delete the session's ephemerals, so the client first becomes the user of their ACLs.
    async fn send_close(&mut self) {
        if self.needs_login_to_close() {
            self.log_in_as_tree_user();
        }
        self.closing = Closing::Sent;
        self.send(LoadRequest::new(OpKind::Close, "")).await;
    }

    /// Makes the next connection open a new session, unless the client has finished.
    fn forget_session(&mut self) {
        self.is_closed |= self.is_last_session && self.closing != Closing::No;
        self.closing = Closing::No;
        self.watches.clear();
        self.session.reset(Default::default());
    }

    fn session_id(&self) -> SessionId {
        self.session.id().unwrap_or(SessionId::NONE)
    }

    fn session_line<'a>(&self, node: &'a str) -> SessionLine<'a> {
        SessionLine {
            client: self.number,
            session: self.session_id(),
            conn: self.connection_number,
            at: now_us(),
            node,
        }
    }

    /// Sends a recorded request on the current connection.
    async fn send(&mut self, request: LoadRequest) {
        let id = self.recorder.next_id();
        let sent_at_us = now_us();
        let wire_xid = self
            .session
            .send(request.opcode(), |out| request.encode(id, out));
        self.pending.push_back(PendingRequest {
            id,
            xid: self.session.last_xid(),
            wire_xid,
            sent_at_us,
            request,
        });
        self.session.flush().await;
    }

    /// Drops the connection and records all requests in flight as unknown.
    fn drop_connection(&mut self) {
        self.session.disconnect();
        if !std::mem::take(&mut self.is_connection_recorded) {
            return;
        }

        while let Some(pending) = self.pending.pop_front() {
            let mut line = pending.request.to_history_line(pending.id);
            self.fill_request_fields(&pending, &mut line);
            let details = pending.request.to_history_details(self.identity);
            self.recorder.record_op_with(&line, &details);

            // The response to a close may be lost with the connection. Treat the last session as
            // closed either way.
            self.is_closed |= pending.request.kind == OpKind::Close && self.is_last_session;
        }
        let mark = self.session_line("");
        self.recorder.write(&HistoryLine::Lost(mark));
    }

    fn fill_request_fields(&self, pending: &PendingRequest, line: &mut OpLine<'_>) {
        line.client = self.number;
        line.session = self.session_id();
        line.conn = self.connection_number;
        line.xid = pending.xid.0;
        line.t0 = pending.sent_at_us;
    }

    fn on_event(&mut self, event: Result<SessionEvent, SessionError>) {
        self.frames_received += 1;
        self.last_received = Instant::now();
        self.has_pinged_since_last_input = false;

        let result = match event {
            Ok(SessionEvent::Response(response)) => self.on_response(&response),
            Ok(SessionEvent::Watch(watch)) => return self.on_watch_event(&watch),
            Err(SessionError::Garbled(error)) => Err(error),
            Err(_) => return self.drop_connection(),
        };
        let Err(error) = result else {
            return;
        };

        match error {
            DecodeError::Value { what: "xid", .. } => {
                self.record_malformed("a response to no pending request");
            }
            error => self.record_malformed(&format!("an undecodable response ({error})")),
        }
        self.drop_connection();
    }

    fn validate(&self, request: &LoadRequest, body: &ResponseBody) {
        let (kind, path) = (request.kind.as_str(), &request.path);
        if let Some(field) = request.find_wrong_field(body) {
            self.record_malformed(&format!("a wrong {field} for `{kind} {path}`"));
        } else if let Some(field) = body.stat.and_then(|stat| {
            self.recorder
                .compare_stat(body.created_path.as_ref().unwrap_or(path), stat)
        }) {
            self.record_malformed(&format!("a changed {field} for the same write of {path}"));
        }
    }

    fn record_malformed(&self, what: &str) {
        let server = self
            .server
            .map(|server| server.to_string())
            .unwrap_or_default();
        self.recorder.record_malformed(format!(
            "client {} received {what} from {server}",
            self.number
        ));
    }

    fn on_watch_event(&mut self, watch: &WatchEvent) {
        let Some(what) = WatchEventType::from_code(watch.event.kind) else {
            return;
        };

        self.watches.on_event(what, &watch.event.path);
        self.recorder.write(&HistoryLine::Event(EventLine {
            client: self.number,
            session: self.session_id(),
            conn: self.connection_number,
            pos: self.frames_received,
            at: watch.at_us,
            what,
            path: &watch.event.path,
            zxid: watch.zxid,
        }));
    }

    fn on_response(&mut self, response: &Response) -> Result<(), DecodeError> {
        // Pings and `auth` requests are not recorded.
        let is_answered = |pending: &PendingRequest| pending.wire_xid == response.xid;
        let Some(index) = self.pending.iter().position(is_answered) else {
            return Ok(());
        };

        // A request whose response cannot be decoded stays pending, and is recorded as unknown.
        let request = &self.pending[index].request;
        let body = match response.err {
            0 => request.decode_response(&mut Reader::new(&response.body))?,
            _ => ResponseBody::default(),
        };
        let Some(pending) = self.pending.remove(index) else {
            return Ok(());
        };
        self.validate(&pending.request, &body);

        let mut line = pending.request.to_history_line(pending.id);
        self.fill_request_fields(&pending, &mut line);
        line.t1 = response.at_us;
        line.pos = self.frames_received;
        line.zxid = response.zxid;
        body.fill_history_line(&mut line, response.err);
        let mut details = pending.request.to_history_details(self.identity);
        body.fill_history_details(&mut line, &mut details);

        match line.outcome {
            Outcome::Ok => self.watches.on_response(&pending.request, true),
            Outcome::Failed(code) if code == ErrorCode::NoNode.code() => {
                self.watches.on_response(&pending.request, false);
            }
            _ => {}
        }

        self.recorder.record_op_with(&line, &details);
        let has_closed = line.kind == OpKind::Close && line.outcome == Outcome::Ok;

        if let Some(tree) = self.tree.as_ref().filter(|_| pending.request.is_on_tree) {
            tree.workload
                .on_response(&pending.request, body.error_code(response.err), &body);
        } else if let Some(version) = body.version() {
            self.generator.record_version(pending.request.path, version);
        }

        if has_closed || response.err == ErrorCode::SessionExpired.code() {
            self.drop_connection();
        }
        if has_closed {
            self.forget_session();
        }
        Ok(())
    }

    /// Sends a ping after 1/3 of the session timeout without input, and drops the connection after
    /// 2/3.
    fn keep_alive(&mut self) {
        let idle = self.last_received.elapsed();
        let timeout = self.negotiated_timeout();
        if idle > timeout * 2 / 3 {
            self.drop_connection();
        } else if idle > timeout / 3 && !self.has_pinged_since_last_input {
            self.has_pinged_since_last_input = true;
            self.session.send(OpCode::Ping, |_| ());
        }
    }

    async fn send_next(&mut self, mix: &OpMix) {
        let work = mix.pick(&mut self.generator.prng);
        if work == WorkloadOp::Tree {
            return self.send_burst().await;
        }

        let request = self.generator.generate(work);
        let read_after_sync = (work == WorkloadOp::Sync)
            .then(|| LoadRequest::new(OpKind::Get, self.generator.pick_register_path()));
        self.send(request).await;
        if let Some(read) = read_after_sync {
            self.send(read).await;
        }
        // Reconnecting is much more expensive than a request, so only 1 in 4 moves is performed.
        if work == WorkloadOp::Move && self.generator.prng.one_in(4) {
            self.leave_server();
        }
    }

    /// Closes the connection without waiting for any response.
    fn leave_server(&mut self) {
        self.deliberately_left_server = self.server;
        self.drop_connection();
    }
}
