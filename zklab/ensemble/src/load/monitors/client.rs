//! The session of a monitor or a canary. Records its start, its expiry and its contacts.

use std::sync::Arc;
use std::time::Duration;

use tokio::time::timeout;
use zkd_proto::client::SessionState;
use zkd_proto::error::ErrorCode;
use zkd_proto::ids::Xid;
use zkd_proto::record::opcode::OpCode;
use zklab_base::clock::now_us;
use zklab_base::id::NodeId;
use zklab_net::probe::session::{Response, Session, SessionError};
use zklab_net::relay::HexSessionId;

use super::context::MonitorContext;
use crate::load::access::CONNECT_TIMEOUT;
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
    /// The session whose lock the client watches on its current connection.
    pub(super) watched: Option<HexSessionId>,
    /// The timeout that the client asks for.
    pub(in crate::load) requested: Duration,
    pub(in crate::load) session: Session,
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
            watched: None,
            requested: session_timeout,
            session: match role {
                ClientRole::Canary => Session::of_workload(session_timeout, CONNECT_TIMEOUT),
                _ => Session::new(session_timeout, CONNECT_TIMEOUT),
            },
        }
    }

    /// Connects with the default timeout.
    pub(super) async fn connect(&mut self) -> Result<(), SessionError> {
        self.connect_within(CONNECT_TIMEOUT).await
    }

    /// Resumes the session on the current server, or opens one if there is none.
    pub(in crate::load) async fn connect_within(
        &mut self,
        limit: Duration,
    ) -> Result<(), SessionError> {
        let MonitorContext {
            servers,
            access,
            recorder,
            ..
        } = &*self.context;
        let is_new = self.session.id().is_none();
        let asked_us = now_us();

        let address = servers[self.server].1;
        let connected = access.connect(&mut self.session, address, limit).await;
        if matches!(connected, Err(SessionError::Expired)) && !is_new {
            recorder.mark_expired(self.record, now_us());
        }
        connected?;

        let granted = self.session.granted_timeout();
        if is_new && let Some(id) = self.session.id() {
            self.record = recorder.open(id, self.role, self.requested, granted, asked_us);
        }
        self.watched = None;

        // Like the Java client, give up a connection after 2/3 of the session timeout.
        self.session.set_request_timeout(granted * 2 / 3);
        Ok(())
    }

    /// Sends a request, or a ping for `None`, and then works like [`Self::receive`].
    pub(super) async fn call(
        &mut self,
        request: Option<&LoadRequest>,
        expected: Option<ErrorCode>,
    ) -> Result<Response, SessionError> {
        let xid = match request {
            Some(request) => self
                .session
                .send(request.opcode(), |out| request.encode(0, out)),
            None => self.session.send(OpCode::Ping, |_| ()),
        };
        self.receive(xid, expected).await
    }

    /// Waits for a response, which is a contact if it has the code 0 or `expected`. Disconnects if
    /// none arrives in time.
    pub(super) async fn receive(
        &mut self,
        xid: Xid,
        expected: Option<ErrorCode>,
    ) -> Result<Response, SessionError> {
        let received = self.session.receive(xid).await;
        let response = received.inspect_err(|_| self.session.disconnect())?;

        // The next handshake shows whether the session has expired.
        let code = response.err;
        let ends_connection = [ErrorCode::SessionExpired, ErrorCode::SessionMoved];
        if ends_connection.map(ErrorCode::code).contains(&code) {
            self.session.disconnect();
        }
        if code != 0 && Some(code) != expected.map(ErrorCode::code) {
            return Err(SessionError::Refused(code));
        }

        self.record_contact(&response);
        Ok(response)
    }

    /// Records that the current server has answered a request as one of a live session.
    pub(in crate::load) fn record_contact(&self, response: &Response) {
        let recorder = &self.context.recorder;
        recorder.add_contact(self.record, self.node(), response.sent_us, response.at_us);
    }

    /// Waits for `duration`, or until the server sends an event or the connection ends.
    pub(super) async fn wait_while_connected(&mut self, duration: Duration) {
        let _ = timeout(duration, self.session.next_event()).await;
    }

    /// Closes the session. If the request is lost, the session expires instead.
    pub(super) async fn close(mut self) {
        self.session.set_request_timeout(CONNECT_TIMEOUT);
        let _ = self.session.close().await;
    }

    /// Leaves the session to its expiry, so that the next connection opens a new one.
    pub(in crate::load) fn forget_session(&mut self) {
        self.session.reset(SessionState::default());
    }

    pub(in crate::load) fn node(&self) -> NodeId {
        self.context.servers[self.server].0
    }
}
