//! Workload client built on the `zookeeper-client` crate, as applications use it.
//!
//! The crate shares no code with zkd or the built-in client, so it exposes mistakes that those two
//! have in common. It hides response zxids, connections and the exact wire order, so the history
//! records only what is certain:
//!
//! - `z` comes from the `Stat` that a write returns. Reads, errors, deletes, `sync` requests and
//!   closes have none.
//! - All connections of a session count as one, because the crate re-registers watches internally.
//! - Events that are available when a response is are recorded before it. This includes every event
//!   that preceded the response on the wire, because the crate processes frames in order. It may
//!   also include later events, which violates no rule.
//! - `t1` is the time at which the response was taken from the crate, slightly after it arrived.
//!
//! Version 0.11 of the crate does not re-register persistent watches after a reconnect, so this
//! client sets none. The crate abandons a session after 7/5 of its timeout without a connection.
//! That session may still be alive, so it counts as expired only if a server confirms it.

use std::collections::VecDeque;
use std::future::{Future, poll_fn};
use std::pin::Pin;
use std::sync::Arc;
use std::task::Poll;
use std::time::Duration;

use tokio::time::{Instant, sleep, sleep_until, timeout, timeout_at};
use zkd_proto::error::ErrorCode;
use zkd_proto::ids::{SessionId, Zxid};
use zkd_proto::record::data::Stat;
use zklab_base::clock::now_us;
use zklab_check::history::{EventLine, HistoryLine, OpKind, Outcome, SessionLine, WatchEventType};
use zklab_net::probe::login::Login;
use zookeeper_client::{
    Acls, Client, Connector, CreateMode, Error, EventType, MultiWriteError, MultiWriteResult,
    OneshotWatcher, SessionInfo, SessionState, StateWatcher, WatchedEvent,
};

use super::client::{IN_FLIGHT_MAX, TICK_INTERVAL};
use super::generator::OpGenerator;
use super::handle::LoadHandle;
use super::mix::{OpMix, WorkloadOp};
use super::recorder::Recorder;
use super::request::{self, LoadRequest};
use super::response::ResponseBody;

/// Connection number recorded for all connections of a session.
const RECORDED_CONNECTION_NUMBER: u32 = 1;

type BoxFuture<T> = Pin<Box<dyn Future<Output = T> + Send>>;

/// Result of a request: the response body or the server's error code, and the watcher if a watch
/// was set. `Err` means that the outcome is unknown.
type CallResult = Result<(Result<ResponseBody, i32>, Option<OneshotWatcher>), Error>;

/// Request that is in flight.
struct PendingRequest {
    id: u32,
    xid: i32,
    sent_at_us: u64,
    request: LoadRequest,
    future: BoxFuture<CallResult>,
    result: Option<CallResult>,
}

/// Open session of the third-party client.
struct OpenSession {
    client: Client,
    states: StateWatcher,
    state: SessionState,
    id: SessionId,
    /// Number of responses and events recorded so far.
    recorded_frame_count: u32,
    pending: VecDeque<PendingRequest>,
    watches: Vec<(String, BoxFuture<WatchedEvent>)>,
}

/// Workload client that uses the `zookeeper-client` crate.
pub(super) struct ThirdPartyClient {
    number: u32,
    connect_string: String,
    login: Login,
    timeout: Duration,
    recorder: Arc<Recorder>,
    generator: OpGenerator,
    session: Option<OpenSession>,
    /// Session that the crate reported as terminated. It may still be alive, because the crate also
    /// gives up after a long disconnection.
    maybe_expired: Option<SessionInfo>,
    next_xid: i32,
}

/// Records the requests in flight, so that the history of an aborted workload can be checked.
impl Drop for ThirdPartyClient {
    fn drop(&mut self) {
        self.abandon_session();
    }
}

impl ThirdPartyClient {
    pub(super) fn new(
        number: u32,
        addresses: &[std::net::SocketAddr],
        login: Login,
        timeout: Duration,
        recorder: Arc<Recorder>,
        mut generator: OpGenerator,
    ) -> Self {
        let mut addresses: Vec<String> = addresses.iter().map(ToString::to_string).collect();
        // The crate tries the addresses in order, so shuffle them for each client.
        for last in (1..addresses.len()).rev() {
            let other = generator.prng.below(last as u64 + 1);
            addresses.swap(last, usize::try_from(other).unwrap_or_default());
        }
        Self {
            number,
            connect_string: addresses.join(","),
            login,
            timeout,
            recorder,
            generator,
            session: None,
            maybe_expired: None,
            next_xid: 1,
        }
    }

    /// Sends requests until the workload ends, then closes the session. Gives up if that takes
    /// longer than `grace`.
    pub(super) async fn run(
        mut self,
        mix: OpMix,
        interval: Duration,
        handle: LoadHandle,
        grace: Duration,
    ) {
        let mut due = Instant::now() + interval.mul_f64(f64::from(self.number % 16) / 16.0);
        while Instant::now() < handle.deadline() + grace {
            let is_over = Instant::now() >= handle.deadline();
            let Some(session) = &mut self.session else {
                if self.maybe_expired.is_some() {
                    self.ask_about_expiry(handle.deadline() + grace).await;
                } else if is_over {
                    return;
                } else {
                    self.connect(handle.deadline() + grace).await;
                }
                continue;
            };

            // Without a connection, the client would end without learning of an expiry.
            let is_connected = session.client.state() == SessionState::SyncConnected;
            if is_over && session.pending.is_empty() && is_connected {
                return self.close(handle.deadline() + grace).await;
            }
            // Do not send while disconnected: the crate would only queue the requests for the next
            // connection.
            let can_send = !is_over && session.pending.len() < IN_FLIGHT_MAX && is_connected;
            tokio::select! {
                () = poll_fn(|context| session.poll(context)) => {}
                () = sleep_until(due), if can_send => {
                    due = (due + interval).max(Instant::now().checked_sub(TICK_INTERVAL).unwrap_or(due));
                    handle.record_request();
                    self.send_next(&mix);
                }
                () = sleep(TICK_INTERVAL) => {}
            }
            self.record_responses();
            self.check_session_state();
        }
    }

    async fn connect(&mut self, until: Instant) {
        let connecting = connector(&self.login, self.timeout).connect(&self.connect_string);
        match timeout_at(until, connecting).await {
            Ok(Ok(client)) => {
                let mut states = client.state_watcher();
                self.session = Some(OpenSession {
                    states: states.clone(),
                    state: states.state(),
                    id: SessionId(client.session_id().0),
                    client,
                    recorded_frame_count: 0,
                    pending: VecDeque::new(),
                    watches: Vec::new(),
                });
                self.next_xid = 1;
                self.record_session_line(HistoryLine::Open);
            }
            _ => sleep(Duration::from_millis(self.generator.prng.between(5, 40))).await,
        }
    }

    /// Asks the servers about the session that the crate has given up. Records it if it has expired,
    /// and closes it otherwise, because the crate has lost its watches. Without a response, the
    /// question stays open.
    async fn ask_about_expiry(&mut self, until: Instant) {
        let Some(session) = self.maybe_expired.take() else {
            return;
        };

        let reattach = connector(&self.login, self.timeout).with_session(session.clone());
        match timeout_at(until, reattach.connect(&self.connect_string)).await {
            Ok(Ok(_)) => {}
            Ok(Err(Error::SessionExpired)) => {
                self.recorder.write(&HistoryLine::Expired(SessionLine {
                    client: self.number,
                    session: SessionId(session.id().0),
                    conn: 0,
                    at: now_us(),
                    node: "",
                }));
            }
            _ => {
                self.maybe_expired = Some(session);
                sleep(TICK_INTERVAL).await;
            }
        }
    }

    fn record_session_line<'a>(&self, line: impl FnOnce(SessionLine<'a>) -> HistoryLine<'a>) {
        if let Some(session) = &self.session {
            self.recorder.write(&line(SessionLine {
                client: self.number,
                session: session.id,
                conn: RECORDED_CONNECTION_NUMBER,
                at: now_us(),
                node: "",
            }));
        }
    }

    /// Generates and sends the next request.
    fn send_next(&mut self, mix: &OpMix) {
        let work = mix.pick(&mut self.generator.prng);
        let request = self.generator.generate(work);
        let read_after_sync = (work == WorkloadOp::Sync)
            .then(|| LoadRequest::new(OpKind::Get, self.generator.pick_register_path()));
        for request in [Some(request), read_after_sync].into_iter().flatten() {
            self.send(request);
        }
    }

    fn send(&mut self, mut send: LoadRequest) {
        let Some(session) = &mut self.session else {
            return;
        };

        // Set at most one watch per path: the crate delivers an event per watcher, whereas the
        // protocol has one for all.
        let is_watched = session.watches.iter().any(|(path, _)| *path == send.path)
            || session
                .pending
                .iter()
                .any(|other| other.request.watch && other.request.path == send.path);
        send.watch &= !is_watched;

        let id = self.recorder.next_id();
        let xid = self.next_xid;
        self.next_xid += 1;
        session.pending.push_back(PendingRequest {
            id,
            xid,
            sent_at_us: now_us(),
            future: Box::pin(execute(session.client.clone(), send.clone(), id)),
            request: send,
            result: None,
        });

        // The crate sends a request when its future is first polled, so poll it now to keep the
        // order.
        if let Some(last) = session.pending.back_mut() {
            let mut context = std::task::Context::from_waker(std::task::Waker::noop());
            if let Poll::Ready(result) = last.future.as_mut().poll(&mut context) {
                last.result = Some(result);
            }
        }
    }

    /// Records all completed requests, each preceded by the events that have arrived.
    fn record_responses(&mut self) {
        let Some(session) = &mut self.session else {
            return;
        };
        while let Some(at) = session
            .pending
            .iter()
            .position(|request| request.result.is_some())
        {
            session.record_events(self.number, &self.recorder);
            let Some(PendingRequest {
                id,
                xid,
                sent_at_us: t0,
                request,
                result: Some(result),
                ..
            }) = session.pending.remove(at)
            else {
                return;
            };

            let empty = ResponseBody::default();
            let mut line = request.to_history_line(id);
            line.client = self.number;
            line.session = session.id;
            line.conn = RECORDED_CONNECTION_NUMBER;
            line.xid = xid;
            line.t0 = t0;

            let mut seen_version = None;
            if let Ok((response, watch)) = &result {
                session.recorded_frame_count += 1;
                line.t1 = now_us();
                line.pos = session.recorded_frame_count;
                match response {
                    Ok(body) => {
                        body.fill_history_line(&mut line, 0);
                        line.zxid = body.zxid;
                        seen_version = body.version();
                    }
                    Err(code) => empty.fill_history_line(&mut line, *code),
                }
                line.watch = watch.is_some();
            }

            self.recorder.record_op(&line);
            if let Some(version) = seen_version {
                self.generator.record_version(request.path.clone(), version);
            }
            if let Ok((_, Some(watch))) = result {
                session
                    .watches
                    .push((request.path, Box::pin(watch.changed())));
            }
        }

        session.record_events(self.number, &self.recorder);
    }

    /// Records changes of the session's state, and abandons a terminated session.
    fn check_session_state(&mut self) {
        let Some(session) = &mut self.session else {
            return;
        };
        let state = session.client.state();
        let before = std::mem::replace(&mut session.state, state);
        match state {
            SessionState::SyncConnected if before == SessionState::Disconnected => {
                self.record_session_line(HistoryLine::Open);
            }
            SessionState::Disconnected if before != state => {
                self.record_session_line(HistoryLine::Lost)
            }
            _ if state.is_terminated() => {
                self.maybe_expired = Some(session.client.session().clone());
                self.abandon_session();
            }
            _ => {}
        }
    }

    /// Abandons the session and records all requests in flight as unknown.
    fn abandon_session(&mut self) {
        self.record_session_line(HistoryLine::Lost);
        let Some(session) = self.session.take() else {
            return;
        };
        for pending in session.pending {
            let mut line = pending.request.to_history_line(pending.id);
            (line.client, line.session, line.conn) =
                (self.number, session.id, RECORDED_CONNECTION_NUMBER);
            (line.xid, line.t0) = (pending.xid, pending.sent_at_us);
            self.recorder.record_op(&line);
        }
    }

    /// Closes the session. The crate closes it when its last handle is dropped, and reports that as
    /// a state change.
    async fn close(mut self, until: Instant) {
        let Some(mut session) = self.session.take() else {
            return;
        };

        let request = LoadRequest::new(OpKind::Close, "");
        let mut line = request.to_history_line(self.recorder.next_id());
        line.client = self.number;
        line.session = session.id;
        line.conn = RECORDED_CONNECTION_NUMBER;
        line.xid = self.next_xid;
        line.t0 = now_us();

        let was_connected = session.client.state() == SessionState::SyncConnected;
        let session_timeout = session.client.session_timeout();
        drop(session.client);
        let closed = async {
            loop {
                let state = session.states.changed().await;
                if state.is_terminated() {
                    return state;
                }
            }
        };

        // After a longer wait, `Closed` could mean that the crate gave up, not that a server
        // responded.
        let max_wait = (session_timeout / 2).min(until.saturating_duration_since(Instant::now()));
        if let Ok(SessionState::Closed) = timeout(max_wait, closed).await
            && was_connected
        {
            session.recorded_frame_count += 1;
            line.t1 = now_us();
            line.pos = session.recorded_frame_count;
            line.outcome = Outcome::Ok;
        }
        self.recorder.record_op(&line);
    }
}

impl OpenSession {
    /// Returns `Ready` if a response or an event is available.
    fn poll(&mut self, context: &mut std::task::Context<'_>) -> Poll<()> {
        let poll_all = |pending: &mut VecDeque<PendingRequest>,
                        context: &mut std::task::Context<'_>| {
            let mut last = None;
            for (index, request) in pending.iter_mut().enumerate() {
                if request.result.is_none()
                    && let Poll::Ready(result) = request.future.as_mut().poll(context)
                {
                    request.result = Some(result);
                }
                if request.result.is_some() {
                    last = Some(index);
                }
            }
            last
        };

        // Poll twice, because an earlier response can arrive in the middle of the first pass. Only
        // a response that is still missing after the second pass was really overtaken.
        if poll_all(&mut self.pending, context).is_some() {
            poll_all(&mut self.pending, context);
            return Poll::Ready(());
        }

        let mut has_event = false;
        for (_, watch) in &mut self.watches {
            if let Poll::Ready(event) = watch.as_mut().poll(context) {
                has_event = true;
                *watch = Box::pin(std::future::ready(event));
            }
        }
        if has_event {
            Poll::Ready(())
        } else {
            Poll::Pending
        }
    }

    /// Records the events that have arrived.
    fn record_events(&mut self, client: u32, recorder: &Recorder) {
        let mut context = std::task::Context::from_waker(std::task::Waker::noop());
        let id = self.id;
        let pos = &mut self.recorded_frame_count;
        self.watches.retain_mut(|(path, watch)| {
            let Poll::Ready(event) = watch.as_mut().poll(&mut context) else {
                return true;
            };
            let what = match event.event_type {
                EventType::NodeCreated => WatchEventType::Created,
                EventType::NodeDeleted => WatchEventType::Deleted,
                EventType::NodeDataChanged => WatchEventType::Changed,
                EventType::NodeChildrenChanged => WatchEventType::Children,
                // The session has ended, which removes the watch.
                EventType::Session => return false,
            };

            *pos += 1;
            recorder.write(&HistoryLine::Event(EventLine {
                client,
                session: id,
                conn: RECORDED_CONNECTION_NUMBER,
                pos: *pos,
                at: now_us(),
                what,
                path,
                zxid: Zxid(event.zxid),
            }));
            false
        });
    }
}

fn connector(login: &Login, timeout: Duration) -> Connector {
    let mut connector = Client::connector().with_session_timeout(timeout);
    for (scheme, credentials) in login.credentials().identities {
        connector = connector.with_auth(&scheme, credentials.as_bytes());
    }
    connector
}

/// Executes a request. Only errors that a server returned for this request count as responses;
/// after any other error the outcome is unknown.
async fn execute(client: Client, request: LoadRequest, id: u32) -> CallResult {
    let data = request::encode_value(id);
    let expected = (request.expected != -1).then_some(request.expected);
    let result = match request.kind {
        OpKind::Get | OpKind::Exists | OpKind::Children if request.watch => {
            read_and_watch(&client, &request).await
        }
        _ => {
            let body = match request.kind {
                OpKind::Get | OpKind::Exists | OpKind::Children => {
                    read_znode(&client, &request).await
                }
                OpKind::Set => {
                    let set = client.set_data(&request.path, &data, expected).await;
                    set.map(|stat| write_body(&stat))
                }
                OpKind::Create => create(&client, &request, &data).await,
                OpKind::Delete => {
                    let deleted = client.delete(&request.path, expected).await;
                    deleted.map(|()| ResponseBody::default())
                }
                OpKind::Multi => multi(&client, &request, &data).await,
                OpKind::Sync => client
                    .sync(&request.path)
                    .await
                    .map(|()| ResponseBody::default()),
                // The generator never produces these for this client.
                OpKind::Check
                | OpKind::Close
                | OpKind::Persistent
                | OpKind::Recursive
                | OpKind::Rewatch
                | OpKind::GetAcl
                | OpKind::SetAcl => Err(Error::Unimplemented),
            };
            body.map(|body| (Ok(body), None))
        }
    };

    result.or_else(|error| match server_error_code(&error) {
        Some(code) => Ok((Err(code), None)),
        None => Err(error),
    })
}

async fn read_znode(client: &Client, request: &LoadRequest) -> Result<ResponseBody, Error> {
    match request.kind {
        OpKind::Get => {
            let (data, stat) = client.get_data(&request.path).await?;
            Ok(data_body(&data, &stat))
        }
        OpKind::Children => {
            let (names, stat) = client.get_children(&request.path).await?;
            Ok(children_body(&names, &stat))
        }
        _ => {
            let stat = client.check_stat(&request.path).await?;
            stat.map(|stat| stat_body(&stat)).ok_or(Error::NoNode)
        }
    }
}

async fn read_and_watch(client: &Client, request: &LoadRequest) -> CallResult {
    match request.kind {
        OpKind::Get => {
            let (data, stat, watcher) = client.get_and_watch_data(&request.path).await?;
            Ok((Ok(data_body(&data, &stat)), Some(watcher)))
        }
        OpKind::Children => {
            let (names, stat, watcher) = client.get_and_watch_children(&request.path).await?;
            Ok((Ok(children_body(&names, &stat)), Some(watcher)))
        }
        _ => {
            // `exists` sets a watch even if the znode is missing.
            let (stat, watcher) = client.check_and_watch_stat(&request.path).await?;
            let body = stat.map(|stat| stat_body(&stat));
            Ok((body.ok_or(ErrorCode::NoNode.code()), Some(watcher)))
        }
    }
}

async fn create(
    client: &Client,
    request: &LoadRequest,
    data: &[u8],
) -> Result<ResponseBody, Error> {
    let mode = match (request.ephemeral, request.sequential) {
        (false, false) => CreateMode::Persistent,
        (false, true) => CreateMode::PersistentSequential,
        (true, false) => CreateMode::Ephemeral,
        (true, true) => CreateMode::EphemeralSequential,
    };
    let options = mode.with_acls(Acls::anyone_all());
    let (stat, sequence) = client.create(&request.path, data, &options).await?;
    let made = request
        .sequential
        .then(|| format!("{}{sequence}", request.path));
    Ok(ResponseBody {
        created_path: made,
        ..write_body(&stat)
    })
}

async fn multi(client: &Client, request: &LoadRequest, data: &[u8]) -> Result<ResponseBody, Error> {
    let mut writer = client.new_multi_writer();
    let options = CreateMode::Persistent.with_acls(Acls::anyone_all());
    for part in &request.parts {
        let expected = (part.expected != -1).then_some(part.expected);
        match part.kind {
            OpKind::Set => writer.add_set_data(&part.path, data, expected)?,
            OpKind::Create => writer.add_create(&part.path, data, &options)?,
            OpKind::Delete => writer.add_delete(&part.path, expected)?,
            _ => writer.add_check_version(&part.path, part.expected)?,
        }
    }

    let results = match writer.commit().await {
        Ok(results) => results,
        Err(
            MultiWriteError::RequestFailed { source }
            | MultiWriteError::OperationFailed { source, .. },
        ) => {
            return Err(source);
        }
    };

    let mut body = ResponseBody::default();
    for result in results {
        let stat = match result {
            MultiWriteResult::SetData { stat } | MultiWriteResult::Create { stat, .. } => {
                Some(stat)
            }
            _ => None,
        };
        body.parts
            .push(stat.as_ref().map(stat_body).unwrap_or_default());
        // All parts of a multi share one zxid.
        body.zxid = stat.map_or(body.zxid, |stat| Zxid(stat.mzxid));
    }
    Ok(body)
}

fn data_body(data: &[u8], stat: &zookeeper_client::Stat) -> ResponseBody {
    ResponseBody {
        writer_op_id: request::decode_value(Some(data)),
        ..stat_body(stat)
    }
}

fn children_body(names: &[String], stat: &zookeeper_client::Stat) -> ResponseBody {
    ResponseBody {
        children: Some(names.join(",")),
        ..stat_body(stat)
    }
}

fn stat_body(stat: &zookeeper_client::Stat) -> ResponseBody {
    ResponseBody {
        stat: Some(convert_stat(stat)),
        ..ResponseBody::default()
    }
}

/// Builds the response body of a write, whose zxid is the mzxid of the returned `Stat`.
fn write_body(stat: &zookeeper_client::Stat) -> ResponseBody {
    ResponseBody {
        zxid: Zxid(stat.mzxid),
        ..stat_body(stat)
    }
}

fn convert_stat(stat: &zookeeper_client::Stat) -> Stat {
    Stat {
        czxid: Zxid(stat.czxid),
        mzxid: Zxid(stat.mzxid),
        ctime: stat.ctime,
        mtime: stat.mtime,
        version: stat.version,
        cversion: stat.cversion,
        aversion: stat.aversion,
        ephemeral_owner: SessionId(stat.ephemeral_owner),
        data_length: stat.data_length,
        num_children: stat.num_children,
        pzxid: Zxid(stat.pzxid),
    }
}

/// Returns the error code if only a server can produce this error.
fn server_error_code(error: &Error) -> Option<i32> {
    let code = match error {
        Error::NoNode => ErrorCode::NoNode,
        Error::BadVersion => ErrorCode::BadVersion,
        Error::NoChildrenForEphemerals => ErrorCode::NoChildrenForEphemerals,
        Error::NodeExists => ErrorCode::NodeExists,
        Error::NotEmpty => ErrorCode::NotEmpty,
        Error::NoAuth => ErrorCode::NoAuth,
        Error::InvalidAcl => ErrorCode::InvalidAcl,
        Error::QuotaExceeded => ErrorCode::QuotaExceeded,
        Error::MarshallingError => ErrorCode::MarshallingError,
        Error::UnexpectedErrorCode(code) => return Some(*code),
        _ => return None,
    };
    Some(code.code())
}
