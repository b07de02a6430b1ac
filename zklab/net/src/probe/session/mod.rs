//! The session of all of the lab's own clients: it connects zkd's sans-I/O [`Client`] to a stream,
//! and timestamps what it sends and receives.
//!
//! To keep measurements exact, a session never reconnects, retries, pings or restores a watch on
//! its own. Its caller is the policy, which selects the server and the requests, and decides when
//! to give up. A request without a response when the connection ends has an unknown outcome.
//!
//! Invariant: the session's last zxid covers only the responses that its caller has taken, so a
//! reconnect never skips a watch event that was discarded with the old connection.

mod bulk_read;
mod error;
mod event;
mod requests;
mod transport;

use std::collections::VecDeque;
use std::future::poll_fn;
use std::io::{self, ErrorKind};
use std::net::SocketAddr;
use std::task::{Context, Poll, ready};
use std::time::Duration;

use bytes::Bytes;
use tokio::net::TcpStream;
use tokio::time::timeout;
use zkd_proto::client::{Client, ClientEvent, SessionState};
use zkd_proto::ids::{SessionId, Xid, Zxid};
use zkd_proto::jute::Writer;
use zkd_proto::record::opcode::OpCode;
use zklab_base::clock::now_us;

pub use self::bulk_read::{PathRead, ReadMethod};
pub use self::error::SessionError;
pub use self::event::{Response, SessionEvent, WatchEvent};
pub use self::transport::ServerStream;
use self::transport::Transport;
use crate::links::waits::PROBE_PASSWORD;

/// Client session, with at most one connection at a time.
#[derive(Debug)]
pub struct Session {
    client: Client,
    transport: Option<Transport>,
    /// The requests without a response, each with the time at which it was queued.
    in_flight: VecDeque<(Xid, u64)>,
    request_timeout: Duration,
    has_watch_event: bool,
    /// Whether the lab leaves the session out of the clients' waits and lost sessions.
    is_probe: bool,
}

impl Session {
    /// Creates a probe's session that is not connected yet. `request_timeout` limits each
    /// handshake, and the wait for a response in [`Self::receive`].
    #[must_use]
    pub fn new(session_timeout: Duration, request_timeout: Duration) -> Self {
        let timeout_ms = i32::try_from(session_timeout.as_millis()).unwrap_or(i32::MAX);
        Self {
            client: Client::new(timeout_ms, false),
            transport: None,
            in_flight: VecDeque::new(),
            request_timeout,
            has_watch_event: false,
            is_probe: true,
        }
    }

    /// Like [`Self::new`], for a client whose waits and lost sessions the lab reports.
    #[must_use]
    pub fn of_workload(session_timeout: Duration, request_timeout: Duration) -> Self {
        Self {
            is_probe: false,
            ..Self::new(session_timeout, request_timeout)
        }
    }

    /// Connects to `address`, and creates a session or resumes the one in `resume`.
    ///
    /// # Errors
    /// The same as for [`Self::connect`].
    pub async fn open(
        address: SocketAddr,
        session_timeout: Duration,
        resume: Option<&SessionState>,
        request_timeout: Duration,
    ) -> Result<Self, SessionError> {
        let mut session = Self::new(session_timeout, request_timeout);
        session.reset(resume.cloned().unwrap_or_default());
        session.connect(TcpStream::connect(address)).await?;
        Ok(session)
    }

    /// Replaces the connection with the one that `stream` establishes, and resumes the session on
    /// it, or creates one if there is none.
    ///
    /// # Errors
    /// Returns [`SessionError::Expired`] if the session has expired. The next connection then
    /// creates a new one. After any error, the session is disconnected.
    pub async fn connect(
        &mut self,
        stream: impl Future<Output = io::Result<impl ServerStream>>,
    ) -> Result<(), SessionError> {
        self.disconnect();

        let limit = self.request_timeout;
        let handshake = async {
            let transport = self.start_handshake(Box::new(stream.await?))?;
            self.finish_handshake(transport).await
        };
        let finished = timeout(limit, handshake).await;
        finished.unwrap_or(Err(SessionError::Silent))
    }

    fn start_handshake(&mut self, stream: Box<dyn ServerStream>) -> io::Result<Transport> {
        stream.disable_delay()?;
        if self.is_probe && self.id().is_none() {
            self.client.set_session(SessionState {
                passwd: Bytes::from_static(PROBE_PASSWORD),
                ..self.session_state()
            });
        }

        let mut transport = Transport::new(stream);
        self.client.on_connected();
        transport.queue(&self.client.take_output());
        Ok(transport)
    }

    async fn finish_handshake(&mut self, mut transport: Transport) -> Result<(), SessionError> {
        let (_, frame) = poll_fn(|context| transport.poll_frame(context)).await?;
        self.client.on_frame(&frame)?;
        if self.client.next_event() == Some(ClientEvent::Expired) {
            return Err(SessionError::Expired);
        }

        self.transport = Some(transport);
        Ok(())
    }

    /// Closes the connection, but not the session, and discards the events that were not taken.
    pub fn disconnect(&mut self) {
        self.transport = None;
        self.in_flight.clear();
        self.has_watch_event = false;

        self.client.on_connection_closed();
        while self.client.next_event().is_some() {}
    }

    /// Disconnects, and makes the next connection resume `state`. The default state requests a new
    /// session.
    pub fn reset(&mut self, state: SessionState) {
        self.disconnect();
        self.client.set_session(state);
    }

    /// Changes the limit for each later handshake and response.
    pub fn set_request_timeout(&mut self, request_timeout: Duration) {
        self.request_timeout = request_timeout;
    }

    /// Returns true from a successful handshake until the connection is closed or reported as lost.
    #[must_use]
    pub fn is_connected(&self) -> bool {
        self.transport.is_some()
    }

    /// Returns the session's id, unless the next connection would create a new session.
    #[must_use]
    pub fn id(&self) -> Option<SessionId> {
        Some(self.client.session().id).filter(|id| *id != SessionId::NONE)
    }

    /// Returns the zxid of the last response that was taken, other than one to a ping.
    #[must_use]
    pub fn last_zxid(&self) -> Zxid {
        self.client.session().last_zxid
    }

    /// Returns the sequence number of the last request. It keeps growing across connections, and is
    /// the request's xid unless that is reserved.
    #[must_use]
    pub fn last_xid(&self) -> Xid {
        self.client.last_xid()
    }

    /// Returns the state with which another [`Session`] can resume this one.
    #[must_use]
    pub fn session_state(&self) -> SessionState {
        self.client.session().clone()
    }

    /// Returns the session timeout that a server last granted, or the requested one before that.
    #[must_use]
    pub fn granted_timeout(&self) -> Duration {
        Duration::from_millis(self.client.timeout_ms().unsigned_abs().into())
    }

    /// Returns true if a watch event has arrived on this connection since the last call, even one
    /// that [`Self::receive`] has skipped.
    pub fn take_watch_event(&mut self) -> bool {
        std::mem::take(&mut self.has_watch_event)
    }

    /// Queues a request, and returns the xid of its response. [`Self::flush`] and every wait for an
    /// event write the queued requests. Without a connection, the request is lost.
    pub fn send(&mut self, op: OpCode, body: impl FnOnce(&mut Writer<'_>)) -> Xid {
        // A trait object keeps the client's code in this crate, which release builds optimize.
        let mut body = Some(body);
        self.send_encoded(op, &mut |out| {
            if let Some(body) = body.take() {
                body(out);
            }
        })
    }

    fn send_encoded(&mut self, op: OpCode, body: &mut dyn FnMut(&mut Writer<'_>)) -> Xid {
        let xid = self.client.send_raw(op, body);
        let bytes = self.client.take_output();
        if let Some(transport) = &mut self.transport {
            self.in_flight.push_back((xid, now_us()));
            transport.queue(&bytes);
        }
        xid
    }

    /// Waits until the queued requests are written, or the connection has failed, which the next
    /// wait for an event reports.
    pub async fn flush(&mut self) {
        if let Some(transport) = &mut self.transport {
            poll_fn(|context| transport.poll_flush(context)).await;
        }
    }

    /// Waits without a limit for the server's next message. Cancelling the wait loses nothing.
    ///
    /// # Errors
    /// Fails and disconnects if the connection is lost, or the message is invalid. A response to no
    /// request in flight is invalid.
    pub async fn next_event(&mut self) -> Result<SessionEvent, SessionError> {
        poll_fn(|context| self.poll_event(context)).await
    }

    fn poll_event(
        &mut self,
        context: &mut Context<'_>,
    ) -> Poll<Result<SessionEvent, SessionError>> {
        let Some(transport) = &mut self.transport else {
            return Poll::Ready(Err(io::Error::from(ErrorKind::NotConnected).into()));
        };

        let frame = ready!(transport.poll_frame(context));
        let event = frame.and_then(|(at_us, frame)| self.on_frame(at_us, &frame));
        if event.is_err() {
            self.disconnect();
        }
        Poll::Ready(event)
    }

    fn on_frame(&mut self, at_us: u64, frame: &Bytes) -> Result<SessionEvent, SessionError> {
        self.client.on_frame(frame)?;
        match self.client.next_event() {
            Some(ClientEvent::Answer(answer)) => {
                let index = self
                    .in_flight
                    .iter()
                    .position(|(xid, _)| *xid == answer.xid);
                let request = index.and_then(|index| self.in_flight.remove(index));
                let (xid, sent_us) = request.expect("the client answers only requests in flight");
                Ok(SessionEvent::Response(Response {
                    xid,
                    sent_us,
                    at_us,
                    zxid: answer.zxid,
                    err: answer.err,
                    body: answer.body,
                }))
            }
            Some(ClientEvent::Event(zxid, event)) => {
                self.has_watch_event = true;
                Ok(SessionEvent::Watch(WatchEvent { at_us, zxid, event }))
            }
            other => unreachable!("a frame after the handshake yielded {other:?}"),
        }
    }

    /// Returns the response with this xid, even if it has an error code, and skips the events
    /// before it.
    ///
    /// # Errors
    /// Fails on a lost connection or after the request timeout, which leaves the connection open.
    pub async fn receive(&mut self, xid: Xid) -> Result<Response, SessionError> {
        let limit = self.request_timeout;
        let wait = async {
            loop {
                if let SessionEvent::Response(response) = self.next_event().await?
                    && response.xid == xid
                {
                    return Ok(response);
                }
            }
        };
        let received = timeout(limit, wait).await;
        received.unwrap_or(Err(SessionError::Silent))
    }

    /// Sends a request, and returns its successful response.
    ///
    /// # Errors
    /// Fails on a server error, a timeout or a lost connection.
    pub async fn call(
        &mut self,
        op: OpCode,
        body: impl FnOnce(&mut Writer<'_>),
    ) -> Result<Response, SessionError> {
        let xid = self.send(op, body);
        self.receive(xid).await?.into_success()
    }
}

#[cfg(test)]
mod tests;
