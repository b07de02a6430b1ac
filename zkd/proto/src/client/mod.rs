//! Sans-I/O ZooKeeper client: encodes requests and decodes responses and watch events.
//!
//! The client uses no clock, socket or address. The caller reports when a connection opens and
//! closes, sends the bytes from [`Client::take_output`], and passes in the bytes that it receives.
//!
//! The session, identities and watches outlive a connection and are sent to the next server before
//! any other request. A request that was in flight when its connection closed is never resent: the
//! caller must find out whether it took effect. Paths are server paths; the caller applies any
//! chroot.
//!
//! Apache counterparts: `ClientCnxn`, `ZKWatchManager`.

mod address;
mod frame;
mod login;
mod session;
mod watches;

use std::collections::VecDeque;

use bytes::Bytes;

pub use self::address::ConnectString;
pub use self::frame::{FRAME_MAX, FrameDecoder, frame, request};
use self::login::{LoginStage, LoginStep};
pub use self::login::{SaslCredentials, SaslExchange, SaslResponse};
pub use self::session::SessionState;
use self::watches::Watches;
use crate::error::ErrorCode;
use crate::ids::{Xid, Zxid};
use crate::jute::{DecodeError, Reader, Record, Writer};
use crate::record::opcode::OpCode;
use crate::record::proto::{
    AuthPacket, ConnectRequest, ConnectResponse, ReplyHeader, SaslToken, WatcherEvent, xid,
};
use crate::watch::{WatchMode, WatcherType};

/// A server's response to a request.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Response {
    /// The xid of the request.
    pub xid: Xid,
    /// The server's last zxid for a read, or the zxid of the transaction for a write.
    pub zxid: Zxid,
    /// An [`ErrorCode`] value, or 0 for success.
    pub err: i32,
    /// The serialized response record, if the request succeeded.
    pub body: Bytes,
}

impl Response {
    /// Decodes the response body as a `T`.
    ///
    /// # Errors
    /// Fails if the body is not a valid `T`.
    pub fn read<T: Record>(&self) -> Result<T, DecodeError> {
        T::decode(&mut Reader::shared(&self.body))
    }
}

/// An output of the [`Client`] state machine.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum ClientEvent {
    /// A session was created or resumed, and requests can be sent.
    Attached {
        /// True if the session was just created, false if it was resumed.
        is_new: bool,
        /// True if the server is in read-only mode.
        read_only: bool,
    },
    /// The session has expired. The next connection creates a new session, which keeps the
    /// identities but not the watches.
    Expired,
    /// SASL authentication failed for the given reason. The caller must close the connection.
    NoLogin(String),
    /// A response has arrived.
    Answer(Response),
    /// A watch has fired. The zxid is that of the triggering transaction, or -1 if the server does
    /// not send it.
    Event(Zxid, WatcherEvent),
    /// The connection closed before the response to this request arrived.
    Lost(Xid),
}

/// Progress of the current connection.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum ConnectionPhase {
    Disconnected,
    Handshaking,
    /// The session is established and SASL authentication is in progress.
    Authenticating,
    SessionReady,
}

#[derive(Debug)]
struct PendingRequest {
    xid: Xid,
    op: OpCode,
    /// The watch that the request sets.
    watch: Option<(WatchMode, String)>,
    /// True if the caller handles the response, although the client itself sends such requests.
    is_raw: bool,
}

/// Client state machine for one session and its successive connections.
#[derive(Debug)]
pub struct Client {
    session: SessionState,
    requested_timeout_ms: i32,
    /// The session timeout negotiated with the server.
    negotiated_timeout_ms: i32,
    allows_read_only_server: bool,
    phase: ConnectionPhase,
    frames: FrameDecoder,
    output: Vec<u8>,
    last_xid: i32,
    pending: VecDeque<PendingRequest>,
    events: VecDeque<ClientEvent>,
    identities: Vec<AuthPacket>,
    login: Option<SaslCredentials>,
    exchange: Option<Box<dyn SaslExchange>>,
    login_stage: LoginStage,
    /// Number of connections so far. Makes each SASL client nonce unique.
    connection_count: u64,
    /// The `SessionReady` event, deferred until SASL authentication has completed.
    deferred_attached_event: Option<ClientEvent>,
    watches: Watches,
}

impl Client {
    /// Creates a client that requests a session with this timeout. It accepts a read-only server if
    /// `may_be_read_only` is set.
    #[must_use]
    pub fn new(timeout_ms: i32, may_be_read_only: bool) -> Self {
        Self {
            session: SessionState::default(),
            requested_timeout_ms: timeout_ms,
            negotiated_timeout_ms: timeout_ms,
            allows_read_only_server: may_be_read_only,
            phase: ConnectionPhase::Disconnected,
            frames: FrameDecoder::default(),
            output: Vec::new(),
            last_xid: 0,
            pending: VecDeque::new(),
            events: VecDeque::new(),
            identities: Vec::new(),
            login: None,
            exchange: None,
            login_stage: LoginStage::AwaitingChallenge,
            connection_count: 0,
            deferred_attached_event: None,
            watches: Watches::default(),
        }
    }

    /// Makes every later connection authenticate with SASL before it sends any other request.
    pub fn set_sasl_login(&mut self, login: SaslCredentials) {
        self.login = Some(login);
    }

    /// Makes the next connection authenticate with `exchange`. Call it before each connection.
    pub fn set_sasl_exchange(&mut self, exchange: Box<dyn SaslExchange>) {
        self.exchange = Some(exchange);
    }

    /// Returns the session id, password and last zxid seen.
    #[must_use]
    pub fn session(&self) -> &SessionState {
        &self.session
    }

    /// Makes the next connection resume `session`. The default value requests a new session.
    pub fn set_session(&mut self, session: SessionState) {
        self.session = session;
        self.watches = Watches::default();
    }

    /// Returns the sequence number of the last request, which is its xid unless that is reserved.
    #[must_use]
    pub fn last_xid(&self) -> Xid {
        Xid(self.last_xid)
    }

    /// Returns the negotiated session timeout, or the requested one before the first handshake.
    #[must_use]
    pub fn timeout_ms(&self) -> i32 {
        self.negotiated_timeout_ms
    }

    /// Returns true if the session is established and requests can be sent.
    #[must_use]
    pub fn is_attached(&self) -> bool {
        self.phase == ConnectionPhase::SessionReady
    }

    /// Notifies the client that a connection has opened. Queues the connect request.
    pub fn on_connected(&mut self) {
        self.phase = ConnectionPhase::Handshaking;
        self.connection_count += 1;
        self.frames.clear();
        let hello = ConnectRequest {
            read_only: Some(self.allows_read_only_server),
            ..self.session.request(self.requested_timeout_ms)
        };
        self.output = frame(|out| hello.encode(out));
    }

    /// Notifies the client that the connection has closed. Reports the requests in flight as lost.
    pub fn on_connection_closed(&mut self) {
        self.phase = ConnectionPhase::Disconnected;
        self.output.clear();
        let is_user_request = |lost: &PendingRequest| lost.xid.0 > 0 && lost.op != OpCode::Sasl;
        let lost = self.pending.drain(..).filter(is_user_request);
        self.events
            .extend(lost.map(|lost| ClientEvent::Lost(lost.xid)));
    }

    /// Takes the bytes that the caller must send to the server.
    pub fn take_output(&mut self) -> Vec<u8> {
        std::mem::take(&mut self.output)
    }

    /// Returns the next queued event, if any.
    pub fn next_event(&mut self) -> Option<ClientEvent> {
        self.events.pop_front()
    }

    /// Queues a request and returns its xid, which appears in the response or in
    /// [`ClientEvent::Lost`]. `watch` is the watch that the request sets, if any.
    pub fn send_request(
        &mut self,
        op: OpCode,
        watch: Option<(WatchMode, String)>,
        body: impl FnOnce(&mut Writer<'_>),
    ) -> Xid {
        let request_xid = self.next_xid();
        self.send(request_xid, op, watch, body);
        request_xid
    }

    /// Queues a request of any kind, whose response is always reported as [`ClientEvent::Answer`],
    /// and returns its xid. Pings, `auth` and `setWatches` requests get their reserved xids. The
    /// client does not restore the request's watches or credentials on a later connection.
    pub fn send_raw(&mut self, op: OpCode, body: impl FnOnce(&mut Writer<'_>)) -> Xid {
        let number = self.next_xid();
        let xid = match op {
            OpCode::Ping => xid::PING,
            OpCode::Auth => xid::AUTH,
            OpCode::SetWatches | OpCode::SetWatches2 => xid::SET_WATCHES,
            _ => number,
        };

        self.output.extend(request(xid, op, body));
        self.pending.push_back(PendingRequest {
            xid,
            op,
            watch: None,
            is_raw: true,
        });
        xid
    }

    fn next_xid(&mut self) -> Xid {
        // Xids below 1 are reserved.
        self.last_xid = self.last_xid.checked_add(1).unwrap_or(1);
        Xid(self.last_xid)
    }

    fn send(
        &mut self,
        xid: Xid,
        op: OpCode,
        watch: Option<(WatchMode, String)>,
        body: impl FnOnce(&mut Writer<'_>),
    ) {
        self.output.extend(request(xid, op, body));
        self.pending.push_back(PendingRequest {
            xid,
            op,
            watch,
            is_raw: false,
        });
    }

    /// Adds credentials to this connection and to every later one. The response with xid
    /// [`xid::AUTH`] shows whether the server accepted them.
    pub fn add_identity(&mut self, scheme: &str, auth: Bytes) {
        let packet = AuthPacket {
            kind: 0,
            scheme: Some(scheme.to_owned()),
            auth: Some(auth),
        };
        self.send(xid::AUTH, OpCode::Auth, None, |out| packet.encode(out));
        self.identities.push(packet);
    }

    /// Queues a ping to keep the session alive.
    pub fn ping(&mut self) {
        self.send(xid::PING, OpCode::Ping, None, |_| ());
    }

    /// Forgets watches on `path` that the server has removed. Returns the types that existed.
    pub fn forget_watches(&mut self, path: &str, kind: WatcherType) -> Vec<WatcherType> {
        self.watches.remove(path, kind)
    }

    /// Processes bytes received from the server.
    ///
    /// # Errors
    /// Fails if the bytes violate the protocol. The caller must then close the connection.
    pub fn on_bytes(&mut self, bytes: &[u8]) -> Result<(), DecodeError> {
        self.frames.push(bytes);
        while let Some(frame) = self.frames.take_frame()? {
            self.on_frame(&frame)?;
        }
        Ok(())
    }

    /// Processes one frame without its length prefix, for a caller that has its own
    /// [`FrameDecoder`] and does not use [`Self::on_bytes`].
    ///
    /// # Errors
    /// Fails if the frame violates the protocol. The caller must then close the connection.
    pub fn on_frame(&mut self, frame: &Bytes) -> Result<(), DecodeError> {
        if self.phase != ConnectionPhase::Handshaking {
            return self.on_reply(frame);
        }
        self.on_connect_response(&ConnectResponse::decode(&mut Reader::shared(frame))?);
        Ok(())
    }

    fn on_connect_response(&mut self, response: &ConnectResponse) {
        let before = self.session.id;
        if !self.session.apply_connect_response(response) {
            self.session = SessionState::default();
            self.watches = Watches::default();
            self.events.push_back(ClientEvent::Expired);
            return;
        }
        self.negotiated_timeout_ms = response.timeout_ms;
        self.deferred_attached_event = Some(ClientEvent::Attached {
            is_new: self.session.id != before,
            read_only: response.read_only == Some(true),
        });
        if self.login.is_none() && self.exchange.is_none() {
            return self.finish_handshake();
        }
        self.phase = ConnectionPhase::Authenticating;
        self.login_stage = LoginStage::AwaitingChallenge;
        match self.exchange {
            Some(_) => self.step_login(0, Some(&[])),
            None => self.send_sasl_token(Bytes::new()),
        }
    }

    fn send_sasl_token(&mut self, token: Bytes) {
        let token = SaslToken { token: Some(token) };
        self.send_request(OpCode::Sasl, None, |out| token.encode(out));
    }

    /// Handles the server's next SASL token.
    fn on_token(&mut self, header: &ReplyHeader, body: &mut Reader<'_>) -> Result<(), DecodeError> {
        let token = match header.err {
            0 => SaslToken::decode(body)?.token,
            _ => None,
        };
        self.step_login(header.err, token.as_deref());
        Ok(())
    }

    fn step_login(&mut self, err: i32, token: Option<&[u8]>) {
        let stage = &mut self.login_stage;
        let step = match (&mut self.exchange, &self.login) {
            (Some(exchange), _) => login::step_exchange(exchange.as_mut(), stage, err, token),
            (None, Some(login)) => login.step(stage, err, token, self.connection_count),
            (None, None) => return,
        };
        match step {
            Ok(LoginStep::Send(token)) => self.send_sasl_token(token.into()),
            Ok(LoginStep::Done) => self.finish_handshake(),
            Err(why) => self.events.push_back(ClientEvent::NoLogin(why)),
        }
    }

    /// Completes the handshake: resends the credentials and watches, then reports the session as
    /// attached.
    fn finish_handshake(&mut self) {
        self.phase = ConnectionPhase::SessionReady;
        for packet in self.identities.clone() {
            self.send(xid::AUTH, OpCode::Auth, None, |out| packet.encode(out));
        }
        for watches in self.watches.to_requests(self.session.last_zxid) {
            self.send(xid::SET_WATCHES, OpCode::SetWatches2, None, |out| {
                watches.encode(out);
            });
        }
        self.events.extend(self.deferred_attached_event.take());
    }

    fn on_reply(&mut self, frame: &Bytes) -> Result<(), DecodeError> {
        let mut reader = Reader::shared(frame);
        let header = ReplyHeader::decode(&mut reader)?;
        if header.xid == xid::NOTIFICATION {
            let event = WatcherEvent::decode(&mut reader)?;
            self.watches.remove_triggered(&event);
            self.events
                .push_back(ClientEvent::Event(header.zxid, event));
            return Ok(());
        }

        // The response to an auth packet may overtake earlier requests. All other responses arrive
        // in order.
        let at = self
            .pending
            .iter()
            .position(|request| request.xid == header.xid);
        let pending = at.and_then(|at| self.pending.remove(at));
        let pending = pending.ok_or(DecodeError::Value {
            what: "xid",
            value: header.xid.0.into(),
        })?;
        if pending.op == OpCode::Sasl && !pending.is_raw {
            return self.on_token(&header, &mut reader);
        }

        // Like the Java client, ignore the zxid in the response to a ping.
        let is_user_request = header.xid.0 > 0 || pending.is_raw;
        if is_user_request && header.xid != xid::PING && header.zxid > Zxid::ZERO {
            self.session.last_zxid = header.zxid;
        }

        if let Some((mode, path)) = pending.watch {
            // An `exists` request sets its watch even if the znode is missing.
            let is_missing = header.err == ErrorCode::NoNode.code();
            if header.err == 0 || (is_missing && pending.op == OpCode::Exists) {
                self.watches.add(mode, path, header.err == 0);
            }
        }

        if header.xid == xid::AUTH && header.err != 0 && !pending.is_raw {
            // Drop the rejected credentials, or resending them would close the next connection too.
            // Auth responses arrive in order, which identifies the entry.
            let later = self
                .pending
                .iter()
                .filter(|request| request.xid == xid::AUTH && !request.is_raw);
            if let Some(rejected) = self.identities.len().checked_sub(later.count() + 1) {
                self.identities.remove(rejected);
            }
        }

        if is_user_request || header.xid == xid::AUTH {
            self.events.push_back(ClientEvent::Answer(Response {
                xid: header.xid,
                zxid: header.zxid,
                err: header.err,
                body: reader.rest_bytes(),
            }));
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests;
