//! Runs the script on one server, and compares each response with the model.

use std::net::SocketAddr;
use std::time::Duration;

use tokio::io::AsyncWriteExt;
use tokio::net::TcpStream;
use zkd_proto::client::{SessionState, request};
use zkd_proto::error::ErrorCode;
use zkd_proto::ids::{Xid, Zxid};
use zkd_proto::jute::{Reader, Record};
use zkd_proto::record::opcode::OpCode;
use zkd_proto::record::proto::{ReplyHeader, SetWatches, WatcherEvent, xid};

use super::model::{SubtreeModel, compare, verify_failed_multi};
use super::script::{SCRIPT, ScriptAction, ScriptRequest, ScriptStep};
use super::{ProbeError, ProbeResult, ServerFeatures, probe_path};
use crate::history::WatchEventType;
use crate::probe::login::{Login, RequestChannel};
use crate::probe::session::{SessionError, handshake, read_frame};

/// The state `SyncConnected`, which every watch event of a server has.
const SYNC_CONNECTED: i32 = 3;

struct ScriptClient {
    address: SocketAddr,
    timeout: Duration,
    login: Login,
    stream: TcpStream,
    session: SessionState,
    model: SubtreeModel,
    /// The xid of the current step.
    xid: Xid,
    /// The last zxid that the client had seen when it reconnected.
    reconnect_zxid: Zxid,
    /// Descriptions of the watch events of the current step.
    events: Vec<String>,
}

/// Sends a fixed series of requests in a new subtree, which it leaves behind, and verifies every
/// field of the responses. Omits the requests for which a server lacks a feature.
pub async fn probe_semantics(
    address: SocketAddr,
    timeout: Duration,
    features: &ServerFeatures,
) -> ProbeResult {
    let mut session = SessionState::default();
    let opened = handshake(address, &mut session, timeout, timeout).await;
    let mut client = ScriptClient {
        address,
        timeout,
        login: features.login.clone().unwrap_or_default(),
        stream: opened
            .map_err(|error| ("connect".to_owned(), error.into()))?
            .0,
        model: SubtreeModel::new(probe_path(session.id), session.id),
        session,
        xid: Xid(0),
        reconnect_zxid: Zxid::ZERO,
        events: Vec::new(),
    };

    (client.authenticate().await).map_err(|error| ("auth".to_owned(), error))?;

    let parts = SCRIPT.iter().filter(|(needed, _)| features.has(*needed));
    for step in Vec::from_iter(parts.flat_map(|(_, steps)| *steps)) {
        let is_forbidden = matches!(step.0, ScriptAction::Request(_, Some(ErrorCode::NoAuth)));
        if features.checks_acls() || !is_forbidden {
            let result = client.run_step(*step).await;
            result.map_err(|error| (client.describe(step.0), error))?;
        }
    }

    // If this request is lost, the session expires instead.
    let _ = client
        .call(&request(client.xid, OpCode::CloseSession, |_| ()))
        .await;
    Ok(())
}

impl RequestChannel for ScriptClient {
    async fn request(
        &mut self,
        xid: Xid,
        op: OpCode,
        body: Vec<u8>,
    ) -> Result<Vec<u8>, SessionError> {
        // The response to an `auth` request has no zxid.
        let last_zxid = self.session.last_zxid;
        let response = self.call(&request(xid, op, |out| out.raw(&body))).await;
        self.session.last_zxid = last_zxid;

        response.map_err(|error| match error {
            ProbeError::Failed(error) => error,
            ProbeError::Wrong(text) => std::io::Error::other(text).into(),
        })
    }
}

impl ScriptClient {
    fn describe(&self, action: ScriptAction) -> String {
        match action {
            ScriptAction::Request(request, _) => {
                let (op, path) = request.target();
                format!("{op:?} {}", self.model.absolute(path))
            }
            ScriptAction::Reconnect => "reconnect".to_owned(),
            ScriptAction::SetWatches(_) | ScriptAction::Close => format!("{:?}", action.opcode()),
        }
    }

    async fn run_step(&mut self, (action, events): ScriptStep) -> Result<(), ProbeError> {
        self.xid.0 += 1;
        match action {
            ScriptAction::Request(request, error) => self.send(request, error).await?,
            ScriptAction::Reconnect => self.reconnect().await?,
            ScriptAction::Close => self.replace_session().await?,
            ScriptAction::SetWatches(lists) => {
                let [data, exist, child] =
                    lists.map(|paths| paths.iter().map(|path| self.model.absolute(path)).collect());
                let body = SetWatches {
                    relative_zxid: self.reconnect_zxid,
                    data,
                    exist,
                    child,
                };
                self.call(&request(xid::SET_WATCHES, OpCode::SetWatches, |out| {
                    body.encode(out)
                }))
                .await?;
            }
        }

        let wanted = events
            .iter()
            .map(|(what, path)| format!("{} {}", what.as_str(), self.model.absolute(path)));
        let mut wanted = Vec::from_iter(wanted);
        wanted.sort_unstable();
        self.events.sort_unstable();
        compare("watch events", std::mem::take(&mut self.events), wanted)
    }

    async fn send(
        &mut self,
        sent: ScriptRequest,
        error: Option<ErrorCode>,
    ) -> Result<(), ProbeError> {
        let opcode = sent.target().0;
        let xid = match opcode {
            OpCode::Ping => xid::PING,
            OpCode::Auth => xid::AUTH,
            OpCode::SetWatches2 => xid::SET_WATCHES,
            _ => self.xid,
        };
        let frame = request(xid, opcode, |out| self.model.encode(sent, out));
        let body = match self.call(&frame).await {
            Err(ProbeError::Failed(SessionError::Refused(code)))
                if Some(code) == error.map(ErrorCode::code) =>
            {
                return Ok(());
            }
            other => other?,
        };

        let from = &mut Reader::new(&body);
        match (sent, error) {
            (_, None) => self.model.apply(sent, self.session.last_zxid, from),
            (ScriptRequest::Multi(parts), Some(error)) => {
                verify_failed_multi(parts, error.code(), from)
            }
            (_, Some(error)) => Err(ProbeError::Wrong(format!("success instead of {error}"))),
        }
    }

    /// Sends a request, collects the watch events before its response, and returns the body.
    async fn call(&mut self, request: &[u8]) -> Result<Vec<u8>, ProbeError> {
        self.stream
            .write_all(request)
            .await
            .map_err(SessionError::from)?;

        let deadline = tokio::time::Instant::now() + self.timeout;
        loop {
            let frame = tokio::time::timeout_at(deadline, read_frame(&mut self.stream)).await;
            let frame = frame.unwrap_or(Err(SessionError::Silent))?;
            let mut from = Reader::new(&frame);
            let header = ReplyHeader::decode(&mut from)?;

            if header.xid == xid::NOTIFICATION {
                let event = WatcherEvent::decode(&mut from)?;
                compare("watch event with the state", event.state, SYNC_CONNECTED)?;
                let what =
                    WatchEventType::from_code(event.kind).map_or("unknown", |kind| kind.as_str());
                self.events.push(format!("{what} {}", event.path));
                continue;
            }

            compare("xid", header.xid.0, Reader::new(&request[4..]).int("xid")?)?;
            if header.err != 0 {
                return Err(SessionError::Refused(header.err).into());
            }
            self.session.last_zxid = header.zxid;
            return Ok(from.rest().to_vec());
        }
    }

    async fn reconnect(&mut self) -> Result<(), ProbeError> {
        self.reconnect_zxid = self.session.last_zxid;
        let mut ahead = self.session.clone();
        ahead.last_zxid.0 += i64::from(i32::MAX);
        self.expect_refusal(ahead, "a client that has seen a later zxid")
            .await?;
        let stranger = SessionState {
            id: self.session.id,
            ..SessionState::default()
        };
        self.expect_refusal(stranger, "a wrong session password")
            .await?;
        let id = self.session.id;
        self.connect().await?;
        compare("session", self.session.id, id)
    }

    async fn replace_session(&mut self) -> Result<(), ProbeError> {
        self.call(&request(self.xid, OpCode::CloseSession, |_| ()))
            .await?;
        let closed = std::mem::take(&mut self.session);
        let close_zxid = closed.last_zxid;
        self.expect_refusal(closed, "a closed session").await?;

        self.connect().await?;
        self.model.replace_session(close_zxid, self.session.id);
        Ok(())
    }

    async fn connect(&mut self) -> Result<(), ProbeError> {
        (self.stream, _) =
            handshake(self.address, &mut self.session, self.timeout, self.timeout).await?;
        self.authenticate().await
    }

    async fn authenticate(&mut self) -> Result<(), ProbeError> {
        Ok(self.login.clone().authenticate(self).await?)
    }

    async fn expect_refusal(
        &self,
        mut session: SessionState,
        what: &str,
    ) -> Result<(), ProbeError> {
        match handshake(self.address, &mut session, self.timeout, self.timeout).await {
            Ok(_) => Err(ProbeError::Wrong(format!("the server accepted {what}"))),
            Err(SessionError::Expired | SessionError::Broken(_)) => Ok(()),
            Err(error) => Err(error.into()),
        }
    }
}
