//! Runs the script on one server, and compares each response with the model.

use std::net::SocketAddr;
use std::time::Duration;

use tokio::net::TcpStream;
use tokio::time::{Instant, timeout_at};
use zkd_proto::client::SessionState;
use zkd_proto::error::ErrorCode;
use zkd_proto::ids::{SessionId, Xid, Zxid};
use zkd_proto::jute::{Reader, Record};
use zkd_proto::record::opcode::OpCode;
use zkd_proto::record::proto::SetWatches;
use zklab_check::history::WatchEventType;
use zklab_net::probe::login::Login;
use zklab_net::probe::session::{Response, Session, SessionError, SessionEvent};

use super::error::{ProbeError, ProbeResult, has_lost_connection};
use super::features::ServerFeatures;
use super::model::{SubtreeModel, compare, verify_failed_multi};
use super::script::{RelativePath, SCRIPT, ScriptAction, ScriptRequest, ScriptStep};

/// The state `SyncConnected`, which every watch event of a server has.
const SYNC_CONNECTED: i32 = 3;

struct ScriptClient {
    address: SocketAddr,
    timeout: Duration,
    login: Login,
    session: Session,
    model: SubtreeModel,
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
    let opened = Session::open(address, timeout, None, timeout).await;
    let session = opened.map_err(|error| ("connect".to_owned(), error.into()))?;
    let id = session.session_state().id;
    let mut client = ScriptClient {
        address,
        timeout,
        login: features.login.clone().unwrap_or_default(),
        session,
        model: SubtreeModel::new(probe_path(id), id),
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
    client.session.send(OpCode::CloseSession, |_| ());
    client.session.flush().await;
    Ok(())
}

/// Returns the path of the top-level znode that a probe's session creates.
fn probe_path(session: SessionId) -> String {
    format!("/probe-{:x}", session.0)
}

fn steps_for(features: &ServerFeatures) -> Vec<ScriptStep> {
    let parts = SCRIPT.iter().filter(|(needed, _)| features.has(*needed));
    let steps = parts.flat_map(|(_, steps)| *steps).copied();
    let is_forbidden = |action| matches!(action, ScriptAction::Request(_, Some(ErrorCode::NoAuth)));
    Vec::from_iter(steps.filter(|(action, _)| features.checks_acls() || !is_forbidden(*action)))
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

    /// Sends the requests of these steps together, and then verifies each response.
    async fn run_batch(&mut self, steps: &[ScriptStep]) -> ProbeResult {
        let xids = Vec::from_iter(steps.iter().map(|(action, _)| self.send(*action)));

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
    fn send(&mut self, action: ScriptAction) -> Xid {
        let opcode = action.opcode();
        match action {
            ScriptAction::Request(sent, _) => self
                .session
                .send(opcode, |out| self.model.encode(sent, out)),
            ScriptAction::SetWatches(lists) => {
                let [data, exist, child] =
                    lists.map(|paths| paths.iter().map(|path| self.model.absolute(path)).collect());
                let body = SetWatches {
                    relative_zxid: self.reconnect_zxid,
                    data,
                    exist,
                    child,
                };
                self.session.send(opcode, |out| body.encode(out))
            }
            ScriptAction::Close => self.session.send(opcode, |_| ()),
            ScriptAction::Reconnect => self.session.last_xid(),
        }
    }

    /// Verifies the response to an action's request, and does the rest of the action.
    async fn complete(&mut self, action: ScriptAction, xid: Xid) -> Result<(), ProbeError> {
        match action {
            ScriptAction::Request(sent, error) => self.verify_response(xid, sent, error).await,
            ScriptAction::SetWatches(_) => self.receive(xid).await.map(drop),
            ScriptAction::Reconnect => self.reconnect().await,
            ScriptAction::Close => {
                let response = self.receive(xid).await?;
                self.replace_session(response.zxid).await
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
        let response = match self.receive(xid).await {
            Err(ProbeError::Failed(SessionError::Refused(code)))
                if Some(code) == error.map(ErrorCode::code) =>
            {
                return Ok(());
            }
            other => other?,
        };

        let from = &mut Reader::new(&response.body);
        match (sent, error) {
            (_, None) => self.model.apply(sent, response.zxid, from),
            (ScriptRequest::Multi(parts), Some(error)) => {
                verify_failed_multi(parts, error.code(), from)
            }
            (_, Some(error)) => Err(ProbeError::Wrong(format!("success instead of {error}"))),
        }
    }

    /// Collects the watch events before the next response, which must have this xid and no error.
    async fn receive(&mut self, xid: Xid) -> Result<Response, ProbeError> {
        let deadline = Instant::now() + self.timeout;
        loop {
            let event = timeout_at(deadline, self.session.next_event()).await;
            match event.unwrap_or(Err(SessionError::Silent)) {
                Ok(SessionEvent::Watch(watch)) => {
                    let event = watch.event;
                    compare("watch event with the state", event.state, SYNC_CONNECTED)?;
                    let what = WatchEventType::from_code(event.kind);
                    let what = what.map_or("unknown", |kind| kind.as_str());
                    self.events.push(format!("{what} {}", event.path));
                }
                Ok(SessionEvent::Response(response)) => {
                    compare("xid", response.xid.0, xid.0)?;
                    return match response.err {
                        0 => Ok(response),
                        code => Err(SessionError::Refused(code).into()),
                    };
                }
                // An invalid response is a wrong one, not a missing one.
                Err(SessionError::Garbled(error)) => return Err(error.into()),
                Err(error) => return Err(error.into()),
            }
        }
    }

    async fn reconnect(&mut self) -> Result<(), ProbeError> {
        let state = self.session.session_state();
        self.reconnect_zxid = state.last_zxid;

        let mut ahead = state.clone();
        ahead.last_zxid.0 += i64::from(i32::MAX);
        self.expect_refusal(&ahead, "a client that has seen a later zxid")
            .await?;

        let stranger = SessionState {
            id: state.id,
            ..SessionState::default()
        };
        self.expect_refusal(&stranger, "a wrong session password")
            .await?;

        self.connect().await?;
        compare("session", self.session.session_state().id, state.id)
    }

    async fn replace_session(&mut self, close_zxid: Zxid) -> Result<(), ProbeError> {
        let closed = self.session.session_state();
        self.expect_refusal(&closed, "a closed session").await?;

        self.session.reset(SessionState::default());
        self.connect().await?;
        let id = self.session.session_state().id;
        self.model.replace_session(close_zxid, id);
        Ok(())
    }

    async fn connect(&mut self) -> Result<(), ProbeError> {
        self.session
            .connect(TcpStream::connect(self.address))
            .await?;
        self.authenticate().await
    }

    async fn authenticate(&mut self) -> Result<(), ProbeError> {
        Ok(self.login.authenticate(&mut self.session).await?)
    }

    async fn expect_refusal(&self, state: &SessionState, what: &str) -> Result<(), ProbeError> {
        match Session::open(self.address, self.timeout, Some(state), self.timeout).await {
            Ok(_) => Err(ProbeError::Wrong(format!("the server accepted {what}"))),
            Err(SessionError::Expired | SessionError::Broken(_)) => Ok(()),
            Err(error) => Err(error.into()),
        }
    }
}
