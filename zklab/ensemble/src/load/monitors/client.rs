//! The session of a monitor or a canary. Records its start, its expiry and every answered `call`.

use std::sync::Arc;
use std::time::Duration;

use tokio::time::timeout;
use zkd_proto::client::SessionState;
use zkd_proto::error::ErrorCode;
use zkd_proto::ids::{SessionId, Xid};
use zkd_proto::record::opcode::OpCode;
use zkd_proto::record::proto::xid;
use zklab_base::clock::now_us;
use zklab_base::id::NodeId;
use zklab_net::probe::session::SessionError;
use zklab_net::relay::HexSessionId;

use super::MonitorContext;
use crate::load::client::CONNECT_TIMEOUT;
use crate::load::connection::{Connection, Response};
use crate::load::request::LoadRequest;
use crate::load::session_log::{ClientRole, SessionIndex};

/// Client that connects only when it is asked to.
#[derive(Debug)]
pub(in crate::load) struct MonitorClient {
    pub(in crate::load) context: Arc<MonitorContext>,
    /// Purpose of the client.
    pub(super) role: ClientRole,
    /// Index of the server on which the client starts.
    pub(super) home: usize,
    /// Index of the current server, or of the next one to try.
    pub(in crate::load) server: usize,
    /// The record of the current session, once there is one.
    pub(in crate::load) record: SessionIndex,
    /// The timeout that the server granted.
    pub(super) granted: Duration,
    /// The session whose lock the client watches on its current connection.
    pub(super) watched: Option<HexSessionId>,
    /// The timeout that the client asks for.
    pub(in crate::load) requested: Duration,
    pub(in crate::load) session: SessionState,
    connection: Option<Connection>,
    last_xid: i32,
}

impl MonitorClient {
    pub(in crate::load) fn new(
        context: &Arc<MonitorContext>,
        role: ClientRole,
        home: usize,
        session_timeout: Duration,
    ) -> Self {
        Self {
            context: Arc::clone(context),
            role,
            home,
            server: home,
            record: SessionIndex::default(),
            granted: session_timeout,
            watched: None,
            requested: session_timeout,
            session: SessionState::default(),
            connection: None,
            last_xid: 0,
        }
    }

    /// Opens the connection for [`Self::call`], which has one request in flight.
    pub(super) async fn connect(&mut self) -> Result<(), SessionError> {
        self.connection = Some(self.open(CONNECT_TIMEOUT).await?);
        self.watched = None;
        Ok(())
    }

    /// Resumes the session on the current server, or opens one if there is none.
    pub(in crate::load) async fn open(
        &mut self,
        limit: Duration,
    ) -> Result<Connection, SessionError> {
        let is_new = self.session_id().is_none();
        let asked_us = now_us();
        let opened = Connection::open(
            self.context.servers[self.server].1,
            &self.context.access,
            &mut self.session,
            self.requested,
            limit,
        )
        .await;
        if matches!(opened, Err(SessionError::Expired)) && !is_new {
            self.context.recorder.mark_expired(self.record, now_us());
            self.forget_session();
        }
        let connection = opened?;

        if is_new {
            let id = self.session.id;
            let recorder = &self.context.recorder;
            self.granted = connection.negotiated_timeout;
            self.record = recorder.open(id, self.role, self.requested, self.granted, asked_us);
        }
        Ok(connection)
    }

    pub(super) fn disconnect(&mut self) {
        self.connection = None;
    }

    /// Sends a request, or a ping for `None`. A response with the code 0 or `expected` is a contact.
    /// Like the Java client, gives up the connection after 2/3 of the session timeout.
    pub(super) async fn call(
        &mut self,
        request: Option<&LoadRequest>,
        expected: Option<ErrorCode>,
    ) -> Result<Response, SessionError> {
        let mut connection = self.connection.take().ok_or(SessionError::Silent)?;
        let (xid, opcode) = match request {
            Some(request) => (self.next_xid(), request.opcode()),
            None => (xid::PING, OpCode::Ping),
        };

        let sent_us = now_us();
        let exchange = connection.exchange(xid, opcode, |out| {
            if let Some(request) = request {
                request.encode(0, out);
            }
        });
        let exchanged = timeout(self.granted * 2 / 3, exchange).await;
        let response = exchanged.unwrap_or(Err(SessionError::Silent))?;
        self.session.last_zxid = self.session.last_zxid.max(response.header.zxid);

        // The next handshake shows whether the session has expired.
        let code = response.header.err;
        let ends_connection = [ErrorCode::SessionExpired, ErrorCode::SessionMoved];
        if !ends_connection.map(ErrorCode::code).contains(&code) {
            self.connection = Some(connection);
        }
        if code != 0 && Some(code) != expected.map(ErrorCode::code) {
            return Err(SessionError::Refused(code));
        }

        let recorder = &self.context.recorder;
        recorder.add_contact(self.record, self.node(), sent_us, response.at_us);
        Ok(response)
    }

    /// Waits for `duration`, or until the server sends an event or closes the connection.
    pub(super) async fn wait_while_connected(&mut self, duration: Duration) {
        let Some(connection) = &mut self.connection else {
            return;
        };
        match timeout(duration, connection.frames.recv()).await {
            Ok(Some(_)) => connection.has_event = true,
            Ok(None) => self.disconnect(),
            Err(_) => {}
        }
    }

    /// Returns true if a watch event has arrived on this connection since the last call.
    pub(super) fn take_event(&mut self) -> bool {
        match &mut self.connection {
            Some(connection) => std::mem::take(&mut connection.has_event),
            None => false,
        }
    }

    /// Closes the session. If the request is lost, the session expires instead.
    pub(super) async fn close(mut self) {
        if let Some(mut connection) = self.connection.take() {
            let close = connection.call(self.next_xid(), OpCode::CloseSession, |_| ());
            let _ = timeout(CONNECT_TIMEOUT, close).await;
        }
    }

    /// Leaves the session to its expiry, so that the next connection opens a new one.
    pub(in crate::load) fn forget_session(&mut self) {
        self.disconnect();
        self.session = SessionState::default();
    }

    pub(in crate::load) fn next_xid(&mut self) -> Xid {
        self.last_xid = self.last_xid % i32::MAX + 1;
        Xid(self.last_xid)
    }

    pub(super) fn is_connected(&self) -> bool {
        self.connection.is_some()
    }

    pub(in crate::load) fn session_id(&self) -> Option<SessionId> {
        Some(self.session.id).filter(|id| *id != SessionId::NONE)
    }

    pub(in crate::load) fn node(&self) -> NodeId {
        self.context.servers[self.server].0
    }
}
