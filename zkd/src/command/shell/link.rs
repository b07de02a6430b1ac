//! A blocking client session for the shell, which sends one request at a time.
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
use zkd::client::{Answer, Arrival, Client, ConnectString};
use zkd::ids::Zxid;
use zkd::jute::Writer;
use zkd::record::opcode::OpCode;
use zkd::record::proto::xid;
use zkd::watch::{WatchMode, WatcherType};

use super::access::Access;
use super::wire::Wire;

/// Delay before the next round of attempts after every server has failed.
const RETRY: Duration = Duration::from_millis(250);
/// How long to wait for the response to `closeSession`. If the request is lost, the session expires
/// later.
const GOODBYE: Duration = Duration::from_secs(2);
/// Error text for a plaintext connection that closes during the handshake, which is also how a
/// TLS-only port reacts.
const NO_SESSION: &str = "closed the connection without a session; if this port requires TLS, use --tls, --ca or --cert";
/// Size of the read buffer in bytes.
const READ: usize = 64 << 10;

/// Options for opening a session.
#[derive(Clone, Debug)]
pub(super) struct Wishes {
    pub(super) timeout: Duration,
    pub(super) read_only: bool,
    /// Keep trying to connect until the timeout, instead of trying each server once.
    pub(super) is_patient: bool,
    pub(super) access: Access,
}

/// A watch event or connection state change, with the fields that zkCli prints.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Notice {
    pub(super) state: &'static str,
    pub(super) kind: &'static str,
    /// The watched path, or `None` for a connection state change.
    pub(super) path: Option<String>,
    pub(super) zxid: Zxid,
}

/// Callback that receives watch events and connection state changes.
pub(super) type Tell = Arc<dyn Fn(Notice) + Send + Sync>;

/// Reason why a request got no response.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Trouble {
    /// No server granted a session. Holds the last connection error.
    Unreachable(String),
    /// The connection closed or timed out before the response arrived.
    Lost,
    /// SASL authentication failed for the given reason. It is not retried, because the other
    /// servers would reject it too.
    Refused(String),
    /// The user closed the session.
    Closed,
}

/// Session states, named as in Apache's `ZooKeeper.States`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Standing {
    Connecting,
    Connected,
    ConnectedReadOnly,
    AuthFailed,
    Closed,
}

struct State {
    client: Client,
    /// Handle for writing to and shutting down the connection. The background thread reads from a
    /// clone.
    stream: Option<Wire>,
    standing: Standing,
    /// Time of the last write, for scheduling pings.
    sent: Instant,
    /// Responses by xid, until the caller takes them. `None` marks a request whose connection
    /// closed.
    answers: BTreeMap<i32, Option<Answer>>,
    /// True if the server reported the session as expired. The next connection creates a new
    /// session.
    is_expired: bool,
    /// Number of consecutive failed connection attempts.
    failures: usize,
    trouble: String,
}

struct Shared {
    state: Mutex<State>,
    changed: Condvar,
    servers: ConnectString,
    wishes: Wishes,
    tell: Tell,
}

/// A blocking ZooKeeper session. Dropping it closes the session.
pub(super) struct Link {
    shared: Arc<Shared>,
}

impl Drop for Link {
    fn drop(&mut self) {
        self.close();
    }
}

impl Link {
    /// Starts connecting in the background.
    pub(super) fn open(servers: ConnectString, wishes: &Wishes, tell: Tell) -> Self {
        let timeout_ms = i32::try_from(wishes.timeout.as_millis()).unwrap_or(i32::MAX);
        let mut client = Client::new(timeout_ms, wishes.read_only);
        if let Some(login) = &wishes.access.login {
            client.log_in_as(login.clone());
        }
        let shared = Arc::new(Shared {
            state: Mutex::new(State {
                client,
                stream: None,
                standing: Standing::Connecting,
                sent: Instant::now(),
                answers: BTreeMap::new(),
                is_expired: false,
                failures: 0,
                trouble: "no server was tried yet".to_owned(),
            }),
            changed: Condvar::new(),
            servers,
            wishes: wishes.clone(),
            tell,
        });
        let driven = Arc::clone(&shared);
        thread::spawn(move || driven.drive());
        Self { shared }
    }

    /// Returns the session state as zkCli's prompt shows it, such as `CONNECTED`.
    pub(super) fn standing(&self) -> &'static str {
        match self.shared.state.lock().standing {
            Standing::Connecting => "CONNECTING",
            Standing::Connected => "CONNECTED",
            Standing::ConnectedReadOnly => "CONNECTEDREADONLY",
            Standing::AuthFailed => "AUTH_FAILED",
            Standing::Closed => "CLOSED",
        }
    }

    /// Returns true if a request can be sent without waiting for a connection.
    pub(super) fn is_attached(&self) -> bool {
        self.shared.state.lock().client.is_attached()
    }

    /// Waits for a connection, with the same time limit as a request.
    pub(super) fn wait(&self) -> Result<(), Trouble> {
        let mut state = self.shared.state.lock();
        self.shared.attached(&mut state, self.deadline())
    }

    /// Converts a user path to a server path by adding the chroot.
    pub(super) fn real(&self, path: &str) -> String {
        let chroot = &self.shared.servers.chroot;
        if path == "/" && !chroot.is_empty() {
            return chroot.clone();
        }
        format!("{chroot}{path}")
    }

    /// Converts a server path to a user path by removing the chroot.
    pub(super) fn shown(&self, path: &str) -> String {
        self.shared.shown(path)
    }

    fn deadline(&self) -> Instant {
        Instant::now() + self.shared.wishes.timeout
    }

    /// Sends a request and waits for the response. An error code from the server is returned inside
    /// the response.
    pub(super) fn ask(
        &self,
        op: OpCode,
        watch: Option<(WatchMode, String)>,
        body: &dyn Fn(&mut Writer<'_>),
    ) -> Result<Answer, Trouble> {
        let deadline = self.deadline();
        let mut state = self.shared.state.lock();
        loop {
            self.shared.attached(&mut state, deadline)?;
            let number = state.client.ask(op, watch.clone(), body);
            state.flush();
            match self.shared.answer(&mut state, number.0, deadline) {
                Some(answer) => return Ok(answer),
                None if op.is_write() || Instant::now() >= deadline => return Err(Trouble::Lost),
                None => {}
            }
        }
    }

    /// Adds credentials to this session and its later connections. Returns the server's response.
    pub(super) fn add_identity(&self, scheme: &str, auth: Bytes) -> Result<Answer, Trouble> {
        let deadline = self.deadline();
        let mut state = self.shared.state.lock();
        self.shared.attached(&mut state, deadline)?;
        state.answers.remove(&xid::AUTH.0);
        state.client.add_identity(scheme, auth);
        state.flush();
        let answer = self.shared.answer(&mut state, xid::AUTH.0, deadline);
        answer.ok_or(Trouble::Lost)
    }

    /// Forgets watches that the server has removed, and emits an event for each type.
    pub(super) fn forget_watches(&self, path: &str, kind: WatcherType) {
        let removed = self.shared.state.lock().client.forget_watches(path, kind);
        for kind in removed {
            (self.shared.tell)(Notice {
                state: "SyncConnected",
                kind: match kind {
                    WatcherType::Children => "ChildWatchRemoved",
                    WatcherType::Data => "DataWatchRemoved",
                    _ => "PersistentWatchRemoved",
                },
                path: Some(self.shown(path)),
                zxid: Zxid::NONE,
            });
        }
    }

    /// Closes the session, which deletes its ephemeral znodes.
    pub(super) fn close(&self) {
        let mut state = self.shared.state.lock();
        if state.standing == Standing::Closed {
            return;
        }
        // Set this before the server closes the connection, or the background thread would
        // reconnect.
        state.standing = Standing::Closed;
        if state.client.is_attached() {
            let number = state.client.ask(OpCode::CloseSession, None, |_| ());
            state.flush();
            let deadline = Instant::now() + GOODBYE;
            self.shared.answer(&mut state, number.0, deadline);
        }
        state.hang_up();
        self.shared.changed.notify_all();
    }
}

impl State {
    /// Sends the client's pending output. On a write error, shuts the connection down so that the
    /// background thread notices.
    fn flush(&mut self) {
        let output = self.client.take_output();
        if output.is_empty() {
            return;
        }
        self.sent = Instant::now();
        let written = self.stream.as_mut().map(|stream| stream.send(&output));
        if matches!(written, Some(Err(_))) {
            self.hang_up();
        }
    }

    fn hang_up(&self) {
        if let Some(stream) = &self.stream {
            stream.hang_up();
        }
    }
}

impl Shared {
    fn shown(&self, path: &str) -> String {
        match path.strip_prefix(&self.servers.chroot) {
            Some("") => "/".to_owned(),
            Some(rest) if rest.starts_with('/') => rest.to_owned(),
            _ => path.to_owned(),
        }
    }

    /// Waits until requests can be sent.
    fn attached(
        &self,
        state: &mut MutexGuard<'_, State>,
        deadline: Instant,
    ) -> Result<(), Trouble> {
        let before = state.failures;
        while !state.client.is_attached() || state.standing == Standing::Closed {
            match state.standing {
                Standing::Closed => return Err(Trouble::Closed),
                Standing::AuthFailed => return Err(Trouble::Refused(state.trouble.clone())),
                _ => {}
            }
            let tried = state.failures.saturating_sub(before) >= self.servers.hosts.len();
            if (tried && !self.wishes.is_patient)
                || self.changed.wait_until(state, deadline).timed_out()
            {
                return Err(Trouble::Unreachable(state.trouble.clone()));
            }
        }
        Ok(())
    }

    /// Waits for the response to a request. Returns `None` if the connection closes or the deadline
    /// passes.
    fn answer(
        &self,
        state: &mut MutexGuard<'_, State>,
        number: i32,
        deadline: Instant,
    ) -> Option<Answer> {
        loop {
            if let Some(answer) = state.answers.remove(&number) {
                return answer;
            }
            // The client resends auth packets after a reconnect and never reports them as lost,
            // unlike other requests.
            if !state.client.is_attached() && number == xid::AUTH.0 {
                return None;
            }
            if self.changed.wait_until(state, deadline).timed_out() {
                return None;
            }
        }
    }

    /// Main loop of the background thread: cycles through the servers until the session is closed
    /// or authentication fails.
    fn drive(&self) {
        for (host, port) in self.servers.hosts.iter().cycle() {
            let trouble = match Wire::dial(
                host,
                *port,
                self.wishes.access.caller.as_ref(),
                self.wishes.timeout,
            ) {
                Ok(stream) => self.serve(stream),
                Err(error) => Some(error.to_string()),
            };
            let mut state = self.state.lock();
            if matches!(state.standing, Standing::Closed | Standing::AuthFailed) {
                return;
            }
            let Some(trouble) = trouble else {
                continue; // a session was established, so try the next server without delay
            };
            state.failures += 1;
            state.trouble = format!("{host}:{port}: {trouble}");
            let is_round = state.failures.is_multiple_of(self.servers.hosts.len());
            self.changed.notify_all();
            if is_round {
                self.changed.wait_for(&mut state, RETRY);
            }
        }
    }

    /// Runs one connection until it closes. Returns the reason if it never established a session.
    fn serve(&self, stream: Wire) -> Option<String> {
        let mut reader = match stream.try_clone() {
            Ok(reader) => reader,
            Err(error) => return Some(error.to_string()),
        };
        {
            let mut state = self.state.lock();
            state.stream = Some(stream);
            if state.standing == Standing::Closed {
                return None;
            }
            state.client.connected();
            state.flush();
        }
        let end = self.listen(&mut reader);
        let mut state = self.state.lock();
        let had_session = state.standing != Standing::Connecting;
        state.hang_up();
        state.stream = None;
        state.client.closed();
        if !matches!(state.standing, Standing::Closed | Standing::AuthFailed) {
            state.standing = Standing::Connecting;
            if had_session {
                self.tell_state("Disconnected");
            }
        }
        self.take(&mut state);
        let is_expired = std::mem::take(&mut state.is_expired);
        (!had_session && !is_expired).then_some(end)
    }

    /// Reads from the connection and sends pings until it fails. Returns the reason.
    fn listen(&self, reader: &mut Wire) -> String {
        let mut buffer = vec![0; READ];
        let mut heard = Instant::now();
        loop {
            let (wait, timeout) = {
                let state = self.state.lock();
                let timeout_ms = state.client.timeout_ms().unsigned_abs();
                let timeout = Duration::from_millis(timeout_ms.into());
                // Wait until the next ping is due or, without a session, until the read timeout.
                let wait = if state.client.is_attached() {
                    (timeout / 3).saturating_sub(state.sent.elapsed())
                } else {
                    (timeout * 2 / 3).saturating_sub(heard.elapsed())
                };
                (wait, timeout)
            };
            let wait = wait.max(Duration::from_millis(1));
            let count = match reader.read_within(wait, &mut buffer) {
                Ok(0) if reader.is_secure() => {
                    return "closed the connection without a session".to_owned();
                }
                Ok(0) => return NO_SESSION.to_owned(),
                // The server closed the connection with unread data.
                Err(error) if error.kind() == ErrorKind::ConnectionReset && !reader.is_secure() => {
                    return NO_SESSION.to_owned();
                }
                Ok(count) => count,
                Err(error) if is_timeout(&error) => 0,
                Err(error) => return error.to_string(),
            };
            let mut state = self.state.lock();
            if count > 0 {
                heard = Instant::now();
                if let Err(error) = state.client.on_bytes(&buffer[..count]) {
                    return format!("sent an invalid ZooKeeper response: {error}");
                }
                self.take(&mut state);
            } else if heard.elapsed() >= timeout * 2 / 3 {
                return "timed out waiting for a response".to_owned();
            }
            if state.client.is_attached() && state.sent.elapsed() >= timeout / 3 {
                state.client.ping();
            }
            state.flush();
        }
    }

    /// Processes the client's queued events and wakes the waiting caller.
    fn take(&self, state: &mut State) {
        while let Some(arrival) = state.client.next_arrival() {
            match arrival {
                Arrival::Attached { .. } if state.standing == Standing::Closed => {}
                Arrival::Attached { read_only, .. } => {
                    state.failures = 0;
                    (state.standing, _) = if read_only {
                        (
                            Standing::ConnectedReadOnly,
                            self.tell_state("ConnectedReadOnly"),
                        )
                    } else {
                        (Standing::Connected, self.tell_state("SyncConnected"))
                    };
                }
                Arrival::Expired => {
                    state.is_expired = true;
                    state.hang_up();
                    self.tell_state("Expired");
                }
                Arrival::NoLogin(why) => {
                    state.trouble = why;
                    state.standing = Standing::AuthFailed;
                    state.hang_up();
                    self.tell_state("AuthFailed");
                }
                Arrival::Answer(answer) => {
                    if answer.xid == xid::AUTH && answer.err != 0 {
                        self.tell_state("AuthFailed");
                    }
                    state.answers.insert(answer.xid.0, Some(answer));
                }
                Arrival::Lost(number) => {
                    state.answers.insert(number.0, None);
                }
                Arrival::Event(zxid, event) => (self.tell)(Notice {
                    state: "SyncConnected",
                    kind: match event.kind {
                        1 => "NodeCreated",
                        2 => "NodeDeleted",
                        3 => "NodeDataChanged",
                        4 => "NodeChildrenChanged",
                        _ => "None",
                    },
                    path: Some(self.shown(&event.path)),
                    zxid,
                }),
            }
        }
        self.changed.notify_all();
    }

    fn tell_state(&self, state: &'static str) {
        (self.tell)(Notice {
            state,
            kind: "None",
            path: None,
            zxid: Zxid::NONE,
        });
    }
}

fn is_timeout(error: &io::Error) -> bool {
    matches!(error.kind(), ErrorKind::WouldBlock | ErrorKind::TimedOut)
}
