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
mod ticket;
mod watches;

use std::collections::VecDeque;

use bytes::Bytes;

pub use self::address::ConnectString;
pub use self::frame::{FRAME_MAX, Frames, frame, request};
pub use self::login::Login;
use self::login::{Next, Stage};
pub use self::ticket::Ticket;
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
pub struct Answer {
    /// The xid of the request.
    pub xid: Xid,
    /// The server's last zxid for a read, or the zxid of the transaction for a write.
    pub zxid: Zxid,
    /// An [`ErrorCode`] value, or 0 for success.
    pub err: i32,
    /// The serialized response record, if the request succeeded.
    pub body: Bytes,
}

impl Answer {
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
pub enum Arrival {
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
    Answer(Answer),
    /// A watch has fired. The zxid is that of the triggering transaction, or -1 if the server does
    /// not send it.
    Event(Zxid, WatcherEvent),
    /// The connection closed before the response to this request arrived.
    Lost(Xid),
}

/// Progress of the current connection.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Phase {
    Apart,
    Greeting,
    /// The session is established and SASL authentication is in progress.
    LoggingIn,
    Attached,
}

#[derive(Debug)]
struct Pending {
    xid: Xid,
    op: OpCode,
    /// The watch that the request sets.
    watch: Option<(WatchMode, String)>,
}

/// Client state machine for one session and its successive connections.
#[derive(Debug)]
pub struct Client {
    ticket: Ticket,
    wanted_timeout_ms: i32,
    /// The session timeout negotiated with the server.
    timeout_ms: i32,
    may_be_read_only: bool,
    phase: Phase,
    frames: Frames,
    output: Vec<u8>,
    last_xid: i32,
    pending: VecDeque<Pending>,
    arrivals: VecDeque<Arrival>,
    identities: Vec<AuthPacket>,
    login: Option<Login>,
    stage: Stage,
    /// Number of connections so far. Makes each SASL client nonce unique.
    round: u64,
    /// The `Attached` event, deferred until SASL authentication has completed.
    greeted: Option<Arrival>,
    watches: Watches,
}

impl Client {
    /// Creates a client that requests a session with this timeout. It accepts a read-only server if
    /// `may_be_read_only` is set.
    #[must_use]
    pub fn new(timeout_ms: i32, may_be_read_only: bool) -> Self {
        Self {
            ticket: Ticket::default(),
            wanted_timeout_ms: timeout_ms,
            timeout_ms,
            may_be_read_only,
            phase: Phase::Apart,
            frames: Frames::default(),
            output: Vec::new(),
            last_xid: 0,
            pending: VecDeque::new(),
            arrivals: VecDeque::new(),
            identities: Vec::new(),
            login: None,
            stage: Stage::Begun,
            round: 0,
            greeted: None,
            watches: Watches::default(),
        }
    }

    /// Makes every later connection authenticate with SASL before it sends any other request.
    pub fn log_in_as(&mut self, login: Login) {
        self.login = Some(login);
    }

    /// Returns the session id, password and last zxid seen.
    #[must_use]
    pub fn ticket(&self) -> &Ticket {
        &self.ticket
    }

    /// Returns the negotiated session timeout, or the requested one before the first handshake.
    #[must_use]
    pub fn timeout_ms(&self) -> i32 {
        self.timeout_ms
    }

    /// Returns true if the session is established and requests can be sent.
    #[must_use]
    pub fn is_attached(&self) -> bool {
        self.phase == Phase::Attached
    }

    /// Notifies the client that a connection has opened. Queues the connect request.
    pub fn connected(&mut self) {
        self.phase = Phase::Greeting;
        self.round += 1;
        self.frames.clear();
        let hello = ConnectRequest {
            read_only: Some(self.may_be_read_only),
            ..self.ticket.request(self.wanted_timeout_ms)
        };
        self.output = frame(|out| hello.encode(out));
    }

    /// Notifies the client that the connection has closed. Reports the requests in flight as lost.
    pub fn closed(&mut self) {
        self.phase = Phase::Apart;
        self.output.clear();
        let is_told = |lost: &Pending| lost.xid.0 > 0 && lost.op != OpCode::Sasl;
        let lost = self.pending.drain(..).filter(is_told);
        self.arrivals
            .extend(lost.map(|lost| Arrival::Lost(lost.xid)));
    }

    /// Takes the bytes that the caller must send to the server.
    pub fn take_output(&mut self) -> Vec<u8> {
        std::mem::take(&mut self.output)
    }

    /// Returns the next queued event, if any.
    pub fn next_arrival(&mut self) -> Option<Arrival> {
        self.arrivals.pop_front()
    }

    /// Queues a request and returns its xid, which appears in the response or in
    /// [`ClientEvent::Lost`]. `watch` is the watch that the request sets, if any.
    pub fn ask(
        &mut self,
        op: OpCode,
        watch: Option<(WatchMode, String)>,
        body: impl FnOnce(&mut Writer<'_>),
    ) -> Xid {
        // Xids below 1 are reserved.
        self.last_xid = self.last_xid.checked_add(1).unwrap_or(1);
        let number = Xid(self.last_xid);
        self.send(number, op, watch, body);
        number
    }

    fn send(
        &mut self,
        xid: Xid,
        op: OpCode,
        watch: Option<(WatchMode, String)>,
        body: impl FnOnce(&mut Writer<'_>),
    ) {
        self.output.extend(request(xid, op, body));
        self.pending.push_back(Pending { xid, op, watch });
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
        while let Some(frame) = self.frames.take()? {
            if self.phase == Phase::Greeting {
                self.on_greeting(&ConnectResponse::decode(&mut Reader::shared(&frame))?);
            } else {
                self.on_frame(&frame)?;
            }
        }
        Ok(())
    }

    fn on_greeting(&mut self, answer: &ConnectResponse) {
        let before = self.ticket.id;
        if !self.ticket.accept(answer) {
            self.ticket = Ticket::default();
            self.watches = Watches::default();
            self.arrivals.push_back(Arrival::Expired);
            return;
        }
        self.timeout_ms = answer.timeout_ms;
        self.greeted = Some(Arrival::Attached {
            is_new: self.ticket.id != before,
            read_only: answer.read_only == Some(true),
        });
        if self.login.is_some() {
            self.phase = Phase::LoggingIn;
            self.stage = Stage::Begun;
            self.say_token(Bytes::new());
        } else {
            self.attached();
        }
    }

    fn say_token(&mut self, token: Bytes) {
        let token = SaslToken { token: Some(token) };
        self.ask(OpCode::Sasl, None, |out| token.encode(out));
    }

    /// Handles the server's next SASL token.
    fn on_token(&mut self, header: &ReplyHeader, body: &mut Reader<'_>) -> Result<(), DecodeError> {
        let token = match header.err {
            0 => SaslToken::decode(body)?.token,
            _ => None,
        };
        let Some(login) = &self.login else {
            return Ok(());
        };
        let stage = &mut self.stage;
        match login.step(stage, header.err, token.as_deref(), self.round) {
            Ok(Next::Say(token)) => self.say_token(token.into()),
            Ok(Next::Done) => self.attached(),
            Err(why) => self.arrivals.push_back(Arrival::NoLogin(why)),
        }
        Ok(())
    }

    /// Completes the handshake: resends the credentials and watches, then reports the session as
    /// attached.
    fn attached(&mut self) {
        self.phase = Phase::Attached;
        for packet in self.identities.clone() {
            self.send(xid::AUTH, OpCode::Auth, None, |out| packet.encode(out));
        }
        for watches in self.watches.again(self.ticket.last_zxid) {
            self.send(xid::SET_WATCHES, OpCode::SetWatches2, None, |out| {
                watches.encode(out);
            });
        }
        self.arrivals.extend(self.greeted.take());
    }

    fn on_frame(&mut self, frame: &Bytes) -> Result<(), DecodeError> {
        let mut reader = Reader::shared(frame);
        let header = ReplyHeader::decode(&mut reader)?;
        if header.xid == xid::NOTIFICATION {
            let event = WatcherEvent::decode(&mut reader)?;
            self.watches.fired(&event);
            self.arrivals.push_back(Arrival::Event(header.zxid, event));
            return Ok(());
        }
        // The response to an auth packet may overtake earlier requests. All other responses arrive
        // in order.
        let at = self.pending.iter().position(|one| one.xid == header.xid);
        let pending = at.and_then(|at| self.pending.remove(at));
        let pending = pending.ok_or(DecodeError::Value {
            what: "xid",
            value: header.xid.0.into(),
        })?;
        if pending.op == OpCode::Sasl {
            return self.on_token(&header, &mut reader);
        }
        let is_own = header.xid.0 > 0;
        if is_own && header.zxid > Zxid::ZERO {
            self.ticket.last_zxid = header.zxid;
        }
        if let Some((mode, path)) = pending.watch {
            let is_missing = header.err == ErrorCode::NoNode.code();
            if header.err == 0 || (is_missing && pending.op == OpCode::Exists) {
                self.watches.add(mode, path, header.err == 0);
            }
        }
        if header.xid == xid::AUTH && header.err != 0 {
            // Drop the rejected credentials, or resending them would close the next connection too.
            // Auth responses arrive in order, which identifies the entry.
            let behind = self.pending.iter().filter(|one| one.xid == xid::AUTH);
            let at = self.identities.len().checked_sub(behind.count() + 1);
            at.map(|at| self.identities.remove(at));
        }
        if is_own || header.xid == xid::AUTH {
            self.arrivals.push_back(Arrival::Answer(Answer {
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
