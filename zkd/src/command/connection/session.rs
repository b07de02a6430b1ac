//! A blocking client session, which sends one request or batch at a time.
//!
//! A background thread reads, sends pings and fails over to the next server. The calling thread
//! writes its request and waits. A response is returned only after all earlier watch events have
//! been delivered. A read is retried if its connection closes; a write is not, because it may have
//! taken effect.

use std::collections::BTreeMap;
use std::io::{self, ErrorKind};
use std::sync::Arc;
use std::thread;
use std::time::{Duration, Instant};

use bytes::Bytes;
use parking_lot::{Condvar, Mutex, MutexGuard};
use zkd::client::{Client, ClientEvent, ConnectString, Response};
use zkd::ids::Zxid;
use zkd::jute::Writer;
use zkd::record::opcode::OpCode;
use zkd::record::proto::xid;
use zkd::watch::{WatchMode, WatcherType};

use super::transport::Transport;
use crate::command::security::ClientSecurity;

/// Delay before the next round of attempts after every server has failed.
const RETRY_DELAY: Duration = Duration::from_millis(250);
/// How long to wait for the response to `closeSession`. If the request is lost, the session expires
/// later.
const CLOSE_TIMEOUT: Duration = Duration::from_secs(2);
/// Error text for a connection that closes during the handshake.
const CLOSED_IN_HANDSHAKE_MESSAGE: &str = "closed the connection without a session";
/// How long to wait for the `srvr` response that explains such a close.
const EXPLANATION_TIMEOUT: Duration = Duration::from_secs(1);
/// Size of the read buffer in bytes.
const READ_BUFFER_SIZE: usize = 64 << 10;

/// Options for opening a session.
#[derive(Clone, Debug)]
pub(in crate::command) struct SessionOptions {
    pub(in crate::command) timeout: Duration,
    pub(in crate::command) read_only: bool,
    /// Keep trying to connect until the timeout, instead of trying each server once.
    pub(in crate::command) retry_until_timeout: bool,
    pub(in crate::command) security: ClientSecurity,
}

/// A watch event or connection state change, with the fields that zkCli prints.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(in crate::command) struct WatchedEvent {
    pub(in crate::command) state: &'static str,
    pub(in crate::command) event_type: &'static str,
    /// The watched path, or `None` for a connection state change.
    pub(in crate::command) path: Option<String>,
    pub(in crate::command) zxid: Zxid,
}

/// Callback that receives watch events and connection state changes.
pub(in crate::command) type EventCallback = Arc<dyn Fn(WatchedEvent) + Send + Sync>;

/// Reason why a request got no response.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(in crate::command) enum SessionError {
    /// No server granted a session. Holds the last connection error.
    Unreachable(String),
    /// The connection closed or timed out before the response arrived.
    ConnectionLoss,
    /// SASL authentication failed for the given reason. It is not retried, because the other
    /// servers would reject it too.
    AuthFailed(String),
    /// The user closed the session.
    Closed,
}

/// Session states, named as in Apache's `ZooKeeper.States`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum SessionStatus {
    Connecting,
    Connected,
    ConnectedReadOnly,
    AuthFailed,
    Closed,
}

struct SessionInner {
    client: Client,
    /// Handle for writing to and shutting down the connection. The background thread reads from a
    /// clone.
    stream: Option<Transport>,
    status: SessionStatus,
    /// Time of the last write, for scheduling pings.
    last_sent: Instant,
    /// Responses by xid, until the caller takes them. `None` marks a request whose connection
    /// closed.
    responses: BTreeMap<i32, Option<Response>>,
    /// True if the server reported the session as expired. The next connection creates a new
    /// session.
    is_expired: bool,
    /// Number of consecutive failed connection attempts.
    consecutive_failures: usize,
    last_error: String,
}

struct SharedSession {
    state: Mutex<SessionInner>,
    changed: Condvar,
    servers: ConnectString,
    options: SessionOptions,
    on_event: EventCallback,
}

/// A blocking ZooKeeper session. Dropping it closes the session.
pub(in crate::command) struct Session {
    shared: Arc<SharedSession>,
}

impl Drop for Session {
    fn drop(&mut self) {
        self.close();
    }
}

impl Session {
    /// Starts connecting in the background.
    pub(in crate::command) fn open(
        servers: ConnectString,
        options: &SessionOptions,
        on_event: EventCallback,
    ) -> Self {
        let timeout_ms = i32::try_from(options.timeout.as_millis()).unwrap_or(i32::MAX);
        let mut client = Client::new(timeout_ms, options.read_only);
        if let Some(login) = &options.security.login {
            client.set_sasl_login(login.clone());
        }

        let shared = Arc::new(SharedSession {
            state: Mutex::new(SessionInner {
                client,
                stream: None,
                status: SessionStatus::Connecting,
                last_sent: Instant::now(),
                responses: BTreeMap::new(),
                is_expired: false,
                consecutive_failures: 0,
                last_error: "no server was tried yet".to_owned(),
            }),
            changed: Condvar::new(),
            servers,
            options: options.clone(),
            on_event,
        });

        let background = Arc::clone(&shared);
        thread::spawn(move || background.run_connection_loop());
        Self { shared }
    }

    /// Returns the session state as zkCli's prompt shows it, such as `CONNECTED`.
    pub(in crate::command) fn status_name(&self) -> &'static str {
        match self.shared.state.lock().status {
            SessionStatus::Connecting => "CONNECTING",
            SessionStatus::Connected => "CONNECTED",
            SessionStatus::ConnectedReadOnly => "CONNECTEDREADONLY",
            SessionStatus::AuthFailed => "AUTH_FAILED",
            SessionStatus::Closed => "CLOSED",
        }
    }

    /// Returns true if a request can be sent without waiting for a connection.
    pub(in crate::command) fn is_attached(&self) -> bool {
        self.shared.state.lock().client.is_attached()
    }

    /// Waits for a connection, with the same time limit as a request.
    pub(in crate::command) fn wait_connected(&self) -> Result<(), SessionError> {
        let mut state = self.shared.state.lock();
        self.shared
            .wait_attached(&mut state, self.request_deadline())
    }

    /// Converts a user path to a server path by adding the chroot.
    pub(in crate::command) fn server_path(&self, path: &str) -> String {
        let chroot = &self.shared.servers.chroot;
        if path == "/" && !chroot.is_empty() {
            return chroot.clone();
        }
        format!("{chroot}{path}")
    }

    /// Converts a server path to a user path by removing the chroot.
    pub(in crate::command) fn user_path(&self, path: &str) -> String {
        self.shared.user_path(path)
    }

    fn request_deadline(&self) -> Instant {
        Instant::now() + self.shared.options.timeout
    }

    /// Sends a request and waits for the response. An error code from the server is returned inside
    /// the response.
    pub(in crate::command) fn request(
        &self,
        op: OpCode,
        watch: Option<(WatchMode, String)>,
        body: &dyn Fn(&mut Writer<'_>),
    ) -> Result<Response, SessionError> {
        let deadline = self.request_deadline();
        let mut state = self.shared.state.lock();
        loop {
            self.shared.wait_attached(&mut state, deadline)?;
            let number = state.client.send_request(op, watch.clone(), body);
            state.flush();
            match self.shared.wait_response(&mut state, number.0, deadline) {
                Some(answer) => return Ok(answer),
                None if op.is_write() || Instant::now() >= deadline => {
                    return Err(SessionError::ConnectionLoss);
                }
                None => {}
            }
        }
    }

    /// Sends encoded requests together, and returns their responses in order. If the connection
    /// closes or a response times out, returns only the earlier responses. Nothing is retried.
    pub(in crate::command) fn request_all(
        &self,
        requests: &[(OpCode, Vec<u8>)],
    ) -> Result<Vec<Response>, SessionError> {
        let mut state = self.shared.state.lock();
        self.shared
            .wait_attached(&mut state, self.request_deadline())?;
        let numbers: Vec<_> = (requests.iter())
            .map(|(op, body)| state.client.send_request(*op, None, |out| out.raw(body)))
            .collect();
        state.flush();
        let responses = numbers.iter().map_while(|number| {
            self.shared
                .wait_response(&mut state, number.0, self.request_deadline())
        });
        Ok(responses.collect())
    }

    /// Adds credentials to this session and its later connections. Returns the server's response.
    pub(in crate::command) fn add_identity(
        &self,
        scheme: &str,
        auth: Bytes,
    ) -> Result<Response, SessionError> {
        let deadline = self.request_deadline();
        let mut state = self.shared.state.lock();
        self.shared.wait_attached(&mut state, deadline)?;
        state.responses.remove(&xid::AUTH.0);
        state.client.add_identity(scheme, auth);
        state.flush();
        let answer = self.shared.wait_response(&mut state, xid::AUTH.0, deadline);
        answer.ok_or(SessionError::ConnectionLoss)
    }

    /// Forgets watches that the server has removed, and emits an event for each type.
    pub(in crate::command) fn forget_watches(&self, path: &str, kind: WatcherType) {
        let removed = self.shared.state.lock().client.forget_watches(path, kind);
        for kind in removed {
            (self.shared.on_event)(WatchedEvent {
                state: "SyncConnected",
                event_type: match kind {
                    WatcherType::Children => "ChildWatchRemoved",
                    WatcherType::Data => "DataWatchRemoved",
                    _ => "PersistentWatchRemoved",
                },
                path: Some(self.user_path(path)),
                zxid: Zxid::NONE,
            });
        }
    }

    /// Closes the session, which deletes its ephemeral znodes.
    pub(in crate::command) fn close(&self) {
        let mut state = self.shared.state.lock();
        if state.status == SessionStatus::Closed {
            return;
        }
        // Set this before the server closes the connection, or the background thread would
        // reconnect.
        state.status = SessionStatus::Closed;
        if state.client.is_attached() {
            let number = state
                .client
                .send_request(OpCode::CloseSession, None, |_| ());
            state.flush();
            let deadline = Instant::now() + CLOSE_TIMEOUT;
            self.shared.wait_response(&mut state, number.0, deadline);
        }
        state.disconnect();
        self.shared.changed.notify_all();
    }
}

impl SessionInner {
    /// Sends the client's pending output. On a write error, shuts the connection down so that the
    /// background thread notices.
    fn flush(&mut self) {
        let output = self.client.take_output();
        if output.is_empty() {
            return;
        }
        self.last_sent = Instant::now();
        let written = self.stream.as_mut().map(|stream| stream.send(&output));
        if matches!(written, Some(Err(_))) {
            self.disconnect();
        }
    }

    fn disconnect(&self) {
        if let Some(stream) = &self.stream {
            stream.shutdown();
        }
    }
}

impl SharedSession {
    fn user_path(&self, path: &str) -> String {
        match path.strip_prefix(&self.servers.chroot) {
            Some("") => "/".to_owned(),
            Some(rest) if rest.starts_with('/') => rest.to_owned(),
            _ => path.to_owned(),
        }
    }

    /// Waits until requests can be sent.
    fn wait_attached(
        &self,
        state: &mut MutexGuard<'_, SessionInner>,
        deadline: Instant,
    ) -> Result<(), SessionError> {
        let before = state.consecutive_failures;
        while !state.client.is_attached() || state.status == SessionStatus::Closed {
            match state.status {
                SessionStatus::Closed => return Err(SessionError::Closed),
                SessionStatus::AuthFailed => {
                    return Err(SessionError::AuthFailed(state.last_error.clone()));
                }
                _ => {}
            }
            let tried =
                state.consecutive_failures.saturating_sub(before) >= self.servers.hosts.len();
            if (tried && !self.options.retry_until_timeout)
                || self.changed.wait_until(state, deadline).timed_out()
            {
                return Err(SessionError::Unreachable(state.last_error.clone()));
            }
        }
        Ok(())
    }

    /// Waits for the response to a request. Returns `None` if the connection closes or the deadline
    /// passes.
    fn wait_response(
        &self,
        state: &mut MutexGuard<'_, SessionInner>,
        request_xid: i32,
        deadline: Instant,
    ) -> Option<Response> {
        loop {
            if let Some(answer) = state.responses.remove(&request_xid) {
                return answer;
            }
            // The client resends auth packets after a reconnect and never reports them as lost,
            // unlike other requests.
            if !state.client.is_attached() && request_xid == xid::AUTH.0 {
                return None;
            }
            if self.changed.wait_until(state, deadline).timed_out() {
                return None;
            }
        }
    }

    /// Main loop of the background thread: cycles through the servers until the session is closed
    /// or authentication fails.
    fn run_connection_loop(&self) {
        for (host, port) in self.servers.hosts.iter().cycle() {
            let failure = match Transport::connect(
                host,
                *port,
                self.options.security.tls.as_ref(),
                self.options.timeout,
            ) {
                Ok(stream) => self.run_connection(stream, host),
                Err(error) => Some(error.to_string()),
            };

            let failure = failure.map(|reason| match reason.as_str() {
                CLOSED_IN_HANDSHAKE_MESSAGE => reason + self.explain_close(host, *port),
                _ => reason,
            });

            let mut state = self.state.lock();
            if matches!(
                state.status,
                SessionStatus::Closed | SessionStatus::AuthFailed
            ) {
                return;
            }
            let Some(failure) = failure else {
                continue; // a session was established, so try the next server without delay
            };

            state.consecutive_failures += 1;
            state.last_error = format!("{host}:{port}: {failure}");
            let tried_all = state
                .consecutive_failures
                .is_multiple_of(self.servers.hosts.len());
            self.changed.notify_all();
            if tried_all {
                self.changed.wait_for(&mut state, RETRY_DELAY);
            }
        }
    }

    /// Returns a clause on why a server closes connections in the handshake. A server without a
    /// quorum and a TLS-only port both do that, but only the former responds to `srvr`.
    fn explain_close(&self, host: &str, port: u16) -> &'static str {
        let tls = self.options.security.tls.as_ref();
        let mut response = [0; 512];
        let received =
            Transport::connect(host, port, tls, EXPLANATION_TIMEOUT).and_then(|mut stream| {
                stream.send(b"srvr")?;
                stream.read_within(EXPLANATION_TIMEOUT, &mut response)
            });

        let text = String::from_utf8_lossy(&response);
        if text.contains("not currently serving requests") {
            return ", because it is not currently serving requests; `zkd status` shows why";
        }
        let is_closed = match received {
            Ok(count) => count == 0,
            Err(error) => error.kind() == ErrorKind::ConnectionReset,
        };
        if is_closed && tls.is_none() {
            return "; if this port requires TLS, use --tls, --ca or --cert";
        }
        ""
    }

    /// Runs one connection until it closes. Returns the reason if it never established a session.
    fn run_connection(&self, stream: Transport, host: &str) -> Option<String> {
        if let Some(kerberos) = &self.options.security.kerberos {
            match kerberos.start_exchange(host) {
                Ok(exchange) => self.state.lock().client.set_sasl_exchange(exchange),
                Err(reason) => return Some(reason),
            }
        }

        let mut reader = match stream.try_clone() {
            Ok(reader) => reader,
            Err(error) => return Some(error.to_string()),
        };
        {
            let mut state = self.state.lock();
            state.stream = Some(stream);
            if state.status == SessionStatus::Closed {
                return None;
            }
            state.client.on_connected();
            state.flush();
        }

        let close_reason = self.read_loop(&mut reader);

        let mut state = self.state.lock();
        let had_session = state.status != SessionStatus::Connecting;
        state.disconnect();
        state.stream = None;
        state.client.on_connection_closed();
        if !matches!(
            state.status,
            SessionStatus::Closed | SessionStatus::AuthFailed
        ) {
            state.status = SessionStatus::Connecting;
            if had_session {
                self.emit_state("Disconnected");
            }
        }

        self.process_events(&mut state);
        let is_expired = std::mem::take(&mut state.is_expired);
        (!had_session && !is_expired).then_some(close_reason)
    }

    /// Reads from the connection and sends pings until it fails. Returns the reason.
    fn read_loop(&self, reader: &mut Transport) -> String {
        let mut buffer = vec![0; READ_BUFFER_SIZE];
        let mut last_received = Instant::now();
        loop {
            let (wait, timeout) = {
                let state = self.state.lock();
                let timeout_ms = state.client.timeout_ms().unsigned_abs();
                let timeout = Duration::from_millis(timeout_ms.into());
                // Wait until the next ping is due or, without a session, until the read timeout.
                let wait = if state.client.is_attached() {
                    (timeout / 3).saturating_sub(state.last_sent.elapsed())
                } else {
                    (timeout * 2 / 3).saturating_sub(last_received.elapsed())
                };
                (wait, timeout)
            };

            let wait = wait.max(Duration::from_millis(1));
            let count = match reader.read_within(wait, &mut buffer) {
                Ok(0) => return CLOSED_IN_HANDSHAKE_MESSAGE.to_owned(),
                // The server closed the connection with unread data.
                Err(error) if error.kind() == ErrorKind::ConnectionReset && !reader.is_secure() => {
                    return CLOSED_IN_HANDSHAKE_MESSAGE.to_owned();
                }
                Ok(count) => count,
                Err(error) if is_timeout(&error) => 0,
                Err(error) => return error.to_string(),
            };

            let mut state = self.state.lock();
            if count > 0 {
                last_received = Instant::now();
                if let Err(error) = state.client.on_bytes(&buffer[..count]) {
                    return format!("sent an invalid ZooKeeper response: {error}");
                }
                self.process_events(&mut state);
            } else if last_received.elapsed() >= timeout * 2 / 3 {
                return "timed out waiting for a response".to_owned();
            }

            if state.client.is_attached() && state.last_sent.elapsed() >= timeout / 3 {
                state.client.ping();
            }
            state.flush();
        }
    }

    /// Processes the client's queued events and wakes the waiting caller.
    fn process_events(&self, state: &mut SessionInner) {
        while let Some(event) = state.client.next_event() {
            match event {
                ClientEvent::Attached { .. } if state.status == SessionStatus::Closed => {}
                ClientEvent::Attached { read_only, .. } => {
                    state.consecutive_failures = 0;
                    if read_only {
                        self.emit_state("ConnectedReadOnly");
                        state.status = SessionStatus::ConnectedReadOnly;
                    } else {
                        self.emit_state("SyncConnected");
                        state.status = SessionStatus::Connected;
                    }
                }
                ClientEvent::Expired => {
                    state.is_expired = true;
                    state.disconnect();
                    self.emit_state("Expired");
                }
                ClientEvent::NoLogin(why) => {
                    state.last_error = why;
                    state.status = SessionStatus::AuthFailed;
                    state.disconnect();
                    self.emit_state("AuthFailed");
                }
                ClientEvent::Answer(answer) => {
                    if answer.xid == xid::AUTH && answer.err != 0 {
                        self.emit_state("AuthFailed");
                    }
                    state.responses.insert(answer.xid.0, Some(answer));
                }
                ClientEvent::Lost(number) => {
                    state.responses.insert(number.0, None);
                }
                ClientEvent::Event(zxid, event) => (self.on_event)(WatchedEvent {
                    state: "SyncConnected",
                    event_type: match event.kind {
                        1 => "NodeCreated",
                        2 => "NodeDeleted",
                        3 => "NodeDataChanged",
                        4 => "NodeChildrenChanged",
                        _ => "None",
                    },
                    path: Some(self.user_path(&event.path)),
                    zxid,
                }),
            }
        }
        self.changed.notify_all();
    }

    fn emit_state(&self, state: &'static str) {
        (self.on_event)(WatchedEvent {
            state,
            event_type: "None",
            path: None,
            zxid: Zxid::NONE,
        });
    }
}

fn is_timeout(error: &io::Error) -> bool {
    matches!(error.kind(), ErrorKind::WouldBlock | ErrorKind::TimedOut)
}
