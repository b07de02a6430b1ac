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
use zklab_check::history::WatchEventType;
use zklab_net::probe::login::{Login, RequestChannel};
use zklab_net::probe::session::{SessionError, handshake, read_frame};

use super::model::{SubtreeModel, compare, verify_failed_multi};
use super::script::{RelativePath, SCRIPT, ScriptAction, ScriptRequest, ScriptStep};
use super::{ProbeError, ProbeResult, ServerFeatures, has_lost_connection, probe_path};

/// The state `SyncConnected`, which every watch event of a server has.
const SYNC_CONNECTED: i32 = 3;

struct ScriptClient {
    address: SocketAddr,
    timeout: Duration,
    login: Login,
    stream: TcpStream,
    session: SessionState,
    model: SubtreeModel,
    /// The xid of the last request.
    xid: Xid,
    /// The last zxid that the client had seen when it reconnected.
    reconnect_zxid: Zxid,
    /// Descriptions of the watch events that no step has taken yet.
    events: Vec<String>,
}

/// Sends a fixed series of requests in a new subtree, which it leaves behind, and verifies every
/// field of the responses. Omits the requests for which a server lacks a feature.
pub async fn probe_semantics(
    address: SocketAddr,
    timeout: Duration,
    features: &ServerFeatures,
) -> ProbeResult {
    let result = run_script(address, timeout, features, usize::MAX).await;
    if has_lost_connection(&result) {
        return run_script(address, timeout, features, 1).await;
    }
    result
}

async fn run_script(
    address: SocketAddr,
    timeout: Duration,
    features: &ServerFeatures,
    batch_max: usize,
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

    // Each write takes a round trip to the quorum, so the steps are sent in batches.
    let mut batch = Vec::new();
    for step in steps_for(features) {
        if batch.len() == batch_max || !step.0.can_follow(&batch) {
            client.run_batch(&std::mem::take(&mut batch)).await?;
        }
        batch.push(step);
    }
    client.run_batch(&batch).await?;

    // Nothing follows that depends on this request. If it is lost, the session expires instead.
    let close = request(client.next_xid(), OpCode::CloseSession, |_| ());
    let _ = client.write(&close).await;
    Ok(())
}

fn steps_for(features: &ServerFeatures) -> Vec<ScriptStep> {
    let parts = SCRIPT.iter().filter(|(needed, _)| features.has(*needed));
    let steps = parts.flat_map(|(_, steps)| *steps).copied();
    let is_forbidden = |action| matches!(action, ScriptAction::Request(_, Some(ErrorCode::NoAuth)));
    Vec::from_iter(steps.filter(|(action, _)| features.checks_acls() || !is_forbidden(*action)))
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
        self.write(&request(xid, op, |out| out.raw(&body))).await?;
        let response = self.receive(xid).await;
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

    fn next_xid(&mut self) -> Xid {
        self.xid.0 += 1;
        self.xid
    }

    /// Sends the requests of these steps together, and then verifies each response.
    async fn run_batch(&mut self, steps: &[ScriptStep]) -> ProbeResult {
        let mut xids = Vec::new();
        for (action, _) in steps {
            let sent = self.send(*action).await;
            xids.push(sent.map_err(|error| (self.describe(*action), error))?);
        }

        for (index, (action, events)) in steps.iter().enumerate() {
            // A server may apply several writes, and send their events, before their responses.
            let is_write = |(action, _): &ScriptStep| action.opcode().is_write();
            let pair = steps.get(index..index + 2);
            let may_be_early = pair.is_some_and(|pair| pair.iter().all(is_write));

            let result = self.complete(*action, xids[index]).await;
            let result = result.and_then(|()| self.take_events(events, may_be_early));
            result.map_err(|error| (self.describe(*action), error))?;
        }
        Ok(())
    }

    /// Sends the request of an action, if it has one, and returns the xid.
    async fn send(&mut self, action: ScriptAction) -> Result<Xid, ProbeError> {
        let opcode = action.opcode();
        let xid = match opcode {
            OpCode::Ping => xid::PING,
            OpCode::Auth => xid::AUTH,
            OpCode::SetWatches | OpCode::SetWatches2 => xid::SET_WATCHES,
            _ => self.next_xid(),
        };

        let frame = match action {
            ScriptAction::Request(sent, _) => {
                request(xid, opcode, |out| self.model.encode(sent, out))
            }
            ScriptAction::SetWatches(lists) => {
                let [data, exist, child] =
                    lists.map(|paths| paths.iter().map(|path| self.model.absolute(path)).collect());
                let body = SetWatches {
                    relative_zxid: self.reconnect_zxid,
                    data,
                    exist,
                    child,
                };
                request(xid, opcode, |out| body.encode(out))
            }
            ScriptAction::Close => request(xid, opcode, |_| ()),
            ScriptAction::Reconnect => return Ok(xid),
        };
        self.write(&frame).await?;
        Ok(xid)
    }

    /// Verifies the response to an action's request, and does the rest of the action.
    async fn complete(&mut self, action: ScriptAction, xid: Xid) -> Result<(), ProbeError> {
        match action {
            ScriptAction::Request(sent, error) => self.verify_response(xid, sent, error).await,
            ScriptAction::SetWatches(_) => self.receive(xid).await.map(drop),
            ScriptAction::Reconnect => self.reconnect().await,
            ScriptAction::Close => {
                self.receive(xid).await?;
                self.replace_session().await
            }
        }
    }

    /// Removes a step's events from the received ones. Fails if one is missing, or if another is
    /// left that cannot be an early event of the next step.
    fn take_events(
        &mut self,
        events: &[(WatchEventType, RelativePath)],
        may_be_early: bool,
    ) -> Result<(), ProbeError> {
        let wanted = events
            .iter()
            .map(|(what, path)| format!("{} {}", what.as_str(), self.model.absolute(path)));
        let mut wanted = Vec::from_iter(wanted);
        wanted.sort_unstable();

        let limit = if may_be_early {
            wanted.len()
        } else {
            usize::MAX
        };
        let mut got = Vec::from_iter(self.events.drain(..limit.min(self.events.len())));
        got.sort_unstable();
        compare("watch events", got, wanted)
    }

    async fn verify_response(
        &mut self,
        xid: Xid,
        sent: ScriptRequest,
        error: Option<ErrorCode>,
    ) -> Result<(), ProbeError> {
        let body = match self.receive(xid).await {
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

    async fn write(&mut self, frame: &[u8]) -> Result<(), SessionError> {
        Ok(self.stream.write_all(frame).await?)
    }

    /// Collects the watch events before the next response, which must have this xid, and returns
    /// its body.
    async fn receive(&mut self, xid: Xid) -> Result<Vec<u8>, ProbeError> {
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

            compare("xid", header.xid.0, xid.0)?;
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
