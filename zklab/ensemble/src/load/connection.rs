//! One client connection: the session handshake, authentication and the sending of requests.

use std::io;
use std::net::SocketAddr;
use std::time::Duration;

use tokio::sync::mpsc;
use zkd_proto::client::{SessionState, request};
use zkd_proto::ids::{ConnId, Xid};
use zkd_proto::jute::{Reader, Record, Writer};
use zkd_proto::record::opcode::OpCode;
use zkd_proto::record::proto::{ConnectResponse, ReplyHeader};
use zklab_base::clock::now_us;
use zklab_net::probe::login::{RequestChannel, add_identity, log_in_with_sasl};
use zklab_net::probe::session::SessionError;

use super::access::ConnectionSettings;
use super::transport::{TimedFrame, Transport};

/// Client connection with an established and authenticated session.
#[derive(Debug)]
pub(super) struct Connection {
    transport: Transport,
    /// Received frames. Closes with the connection.
    pub(super) frames: mpsc::Receiver<TimedFrame>,
    /// Session timeout that the server negotiated.
    pub(super) negotiated_timeout: Duration,
    /// Whether a frame that was not the awaited response has arrived, which is a watch event.
    pub(super) has_event: bool,
}

/// Response to a request.
#[derive(Debug)]
pub(super) struct Response {
    /// When the response arrived, on the monotonic clock.
    pub(super) at_us: u64,
    pub(super) header: ReplyHeader,
    pub(super) body: Vec<u8>,
}

impl Connection {
    /// Connects, creates a session or resumes the one in `session`, and authenticates.
    pub(super) async fn open(
        address: SocketAddr,
        access: &ConnectionSettings,
        session: &mut SessionState,
        session_timeout: Duration,
        connect_timeout: Duration,
    ) -> Result<Self, SessionError> {
        let open = async {
            let (transport, frames) = Transport::connect(address, access, connect_timeout).await?;
            let mut connection = Self {
                transport,
                frames,
                negotiated_timeout: session_timeout,
                has_event: false,
            };

            // Until the connection is usable, the caller must not know of a new session.
            let mut established = session.clone();
            let handshake = connection.create_or_resume_session(&mut established).await;
            if handshake.is_ok() {
                connection.authenticate(access).await?;
            }
            *session = established;
            handshake.map(|()| connection)
        };
        let opened = tokio::time::timeout(connect_timeout, open).await;
        opened.unwrap_or(Err(SessionError::Silent))
    }

    /// Sends a request.
    pub(super) async fn send(
        &mut self,
        xid: Xid,
        op: OpCode,
        body: impl FnOnce(&mut Writer<'_>),
    ) -> Result<(), SessionError> {
        Ok(self.transport.send(&request(xid, op, body)).await?)
    }

    /// Sends a request while no other is in flight, and returns the body of its response.
    pub(super) async fn call(
        &mut self,
        xid: Xid,
        op: OpCode,
        body: impl FnOnce(&mut Writer<'_>),
    ) -> Result<Vec<u8>, SessionError> {
        let response = self.exchange(xid, op, body).await?;
        match response.header.err {
            0 => Ok(response.body),
            code => Err(SessionError::Refused(code)),
        }
    }

    /// Like [`Self::call`], but returns the whole response, also if it has an error code.
    pub(super) async fn exchange(
        &mut self,
        xid: Xid,
        op: OpCode,
        body: impl FnOnce(&mut Writer<'_>),
    ) -> Result<Response, SessionError> {
        self.send(xid, op, body).await?;
        loop {
            let (at_us, frame) = self.receive().await?;
            let mut reader = Reader::new(&frame);
            let header = ReplyHeader::decode(&mut reader)?;
            if header.xid == xid {
                let body = reader.rest().to_vec();
                return Ok(Response {
                    at_us,
                    header,
                    body,
                });
            }
            self.has_event = true;
        }
    }

    async fn receive(&mut self) -> Result<TimedFrame, SessionError> {
        let frame = self.frames.recv().await;
        Ok(frame.ok_or_else(|| self.transport.close_reason())?)
    }

    async fn create_or_resume_session(
        &mut self,
        session: &mut SessionState,
    ) -> Result<(), SessionError> {
        let timeout_ms = i32::try_from(self.negotiated_timeout.as_millis()).unwrap_or(i32::MAX);
        let sent = self
            .transport
            .send(&session.connect_frame(timeout_ms))
            .await;
        // If the write fails, the reader has the more specific error.
        let (_, frame) = self.receive().await?;
        sent?;
        let response = ConnectResponse::decode(&mut Reader::new(&frame))?;
        if !session.apply_connect_response(&response) {
            return Err(SessionError::Expired);
        }
        self.negotiated_timeout = Duration::from_millis(response.timeout_ms.unsigned_abs().into());
        Ok(())
    }

    async fn authenticate(&mut self, access: &ConnectionSettings) -> Result<(), SessionError> {
        if let Some(login) = &access.login {
            let cnonce = login.nonces.nonce(ConnId(now_us()));
            let failed = |error| auth_error(&format!("SASL as {:?}", login.user), &error);
            let logged_in = log_in_with_sasl(self, &login.user, &login.password.0, &cnonce);
            if !logged_in.await.map_err(failed)? {
                let cause = io::Error::other("SASL is not configured on the server");
                return Err(failed(cause.into()).into());
            }
        }

        for packet in &access.identities {
            let scheme = packet.scheme.as_deref().unwrap_or_default();
            let result = add_identity(self, packet).await;
            result.map_err(|error| auth_error(&format!("the scheme {scheme:?}"), &error))?;
        }
        access.lab_login.authenticate(self).await
    }
}

impl RequestChannel for Connection {
    async fn request(
        &mut self,
        xid: Xid,
        op: OpCode,
        body: Vec<u8>,
    ) -> Result<Vec<u8>, SessionError> {
        self.call(xid, op, |out| out.raw(&body)).await
    }
}

/// Describes why a connection could not be opened.
pub(super) fn describe(error: &SessionError) -> String {
    match error {
        SessionError::Broken(cause) => cause.to_string(),
        other => other.to_string(),
    }
}

fn auth_error(method: &str, cause: &SessionError) -> io::Error {
    let cause = describe(cause);
    io::Error::other(format!("failed to authenticate with {method}: {cause}"))
}
