//! Canaries: idle and writing clients on every server, which measure availability.
//!
//! Unlike the workload's clients, a canary starts on a known server and leaves it only when it
//! must. Its timeouts are those of Apache ZooKeeper's Java client.

use std::collections::HashSet;
use std::net::SocketAddr;
use std::ops::Range;
use std::sync::Arc;
use std::time::Duration;

use tokio::task::JoinSet;
use tokio::time::{Instant, sleep, sleep_until, timeout};
use zkd_proto::error::ErrorCode;
use zkd_proto::prng::Prng;
use zkd_proto::record::opcode::OpCode;
use zkd_proto::record::proto::xid;
use zklab_base::clock::now_us;
use zklab_base::error::{ErrorContext, Exit, LabError};
use zklab_base::id::NodeId;
use zklab_check::history::OpKind;
use zklab_net::probe::login::Login;
use zklab_net::probe::session::{Response, SessionEvent};

use super::access::{CONNECT_TIMEOUT, describe};
use super::handle::{LoadHandle, READY_TIMEOUT};
use super::monitors::{MonitorClient, MonitorContext};
use super::probe_writer::ProbeWriter;
use super::request::LoadRequest;
use super::session_log::{ClientRole, SessionRecorder};
use super::subtree::SubtreeClient;

/// Interval between two writes of one canary, and the longest time between checks of its timers.
pub const WRITE_INTERVAL: Duration = Duration::from_millis(200);
/// Delay before each attempt to reconnect.
const RECONNECT_DELAY: Duration = Duration::from_millis(100);

/// Configuration of the canaries of a scenario.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct CanaryConfig {
    /// For each of these timeouts, every server gets one idle and one writing canary.
    pub session_timeouts_us: Vec<u64>,
    /// A burst of writes, if the scenario has one.
    pub burst: Option<BurstConfig>,
}

/// Series of writes that one additional canary sends without waiting for the responses.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct BurstConfig {
    /// Time from the start of the canaries to the first write.
    pub at_us: u64,
    /// The server to which the canary first connects.
    pub node: NodeId,
    /// Number of writes.
    pub count: u64,
    /// Size of each write, in bytes.
    pub size: usize,
}

/// Connection that a canary lost.
#[derive(Clone, Copy, Debug)]
pub struct Disconnect {
    /// When the connection was lost.
    pub at_us: u64,
    /// The server at the other end.
    pub node: NodeId,
    /// Whether the session was never resumed afterwards.
    pub is_expired: bool,
}

/// Observations of one canary. Times are on the system's monotonic clock.
#[derive(Debug, Default)]
pub struct CanaryLog {
    /// For each acknowledged write, the time since it was due.
    pub waits_us: Vec<Range<u64>>,
    /// Since when a write has been due, if none has been acknowledged since.
    pub due_us: Option<u64>,
    /// The connections that the canary lost.
    pub disconnects: Vec<Disconnect>,
    /// Number of writes of the burst that were sent.
    pub burst_sent: u64,
    /// Number of writes of the burst that were acknowledged.
    pub burst_acked: u64,
    /// Paths of the znodes whose creation was acknowledged.
    created: Vec<String>,
}

/// Observations of all canaries of a run.
#[derive(Debug)]
pub struct CanaryResults {
    /// When the canaries started.
    pub begin_us: u64,
    /// When the canaries stopped.
    pub end_us: u64,
    /// One entry for each canary.
    pub logs: Vec<CanaryLog>,
    /// Number of acknowledged creates whose znode is missing, if the znodes could be listed.
    pub lost_writes: Option<usize>,
}

/// The running canaries of a lab. Dropping this value aborts them.
#[derive(Debug)]
pub struct Canaries {
    context: Arc<MonitorContext>,
    root: String,
    /// Parent of the znodes that the canaries create.
    parent: String,
    begin_us: u64,
    tasks: JoinSet<CanaryLog>,
}

impl Canaries {
    /// Connects all canaries and starts them. They run until `workload` is stopped.
    pub async fn start(
        config: &CanaryConfig,
        servers: Vec<(NodeId, SocketAddr)>,
        login: &Login,
        workload: &LoadHandle,
        recorder: &SessionRecorder,
    ) -> Result<Self, LabError> {
        let context = MonitorContext::new(servers, login, workload, recorder);
        let mut client = subtree_client(&context);
        let root = client.create_root().await;
        client.close().await;
        let root = root?;

        let parent = format!("{root}/canaries");
        let mut connecting = JoinSet::new();
        for canary in create_canaries(config, &context, &parent)? {
            connecting.spawn(canary.connect_first());
        }
        let connected = connecting.join_all().await.into_iter();
        let mut connected = connected.collect::<Result<Vec<_>, _>>()?;

        if let Some(canary) = connected.first_mut() {
            let session = &mut canary.client.session;
            session.set_request_timeout(READY_TIMEOUT);
            let request = LoadRequest::new(OpKind::Create, &parent);
            let created = session.call(OpCode::Create, |out| request.encode(0, out));
            created
                .await
                .doing(|| format!("failed to create {parent}"))?;
        }

        let mut tasks = JoinSet::new();
        let begin = Instant::now();
        let count = connected.len() as f64;
        for mut canary in connected {
            // Spread the writes evenly, so that short pauses are measurable.
            let delay = match canary.activity {
                Activity::Burst(burst) => Duration::from_micros(burst.at_us),
                _ => WRITE_INTERVAL.mul_f64(canary.number as f64 / count),
            };
            canary.next_write = begin + delay;
            tasks.spawn(canary.run());
        }

        Ok(Self {
            context,
            root,
            parent,
            begin_us: now_us(),
            tasks,
        })
    }

    /// Waits for the canaries of a stopped workload, counts their lost writes and deletes their
    /// znodes.
    pub async fn finish(self) -> CanaryResults {
        let context = &self.context;
        let since_stop = context.workload.deadline().elapsed();
        let end_us = now_us().saturating_sub(since_stop.as_micros() as u64);
        let logs = self.tasks.join_all().await;
        let mut client = subtree_client(context);
        let mut lost_writes = None;
        if client.sync(&self.parent).await.is_some()
            && let Some((_, found)) = client.list_children(&self.parent).await
        {
            lost_writes = Some(count_missing(&logs, &found));
            client.delete(&self.root).await;
        }
        client.close().await;
        CanaryResults {
            begin_us: self.begin_us,
            end_us,
            logs,
            lost_writes,
        }
    }
}

/// Counts the acknowledged creates whose path is not in `found`.
fn count_missing(logs: &[CanaryLog], found: &[String]) -> usize {
    let found: HashSet<&String> = found.iter().collect();
    let created = logs.iter().flat_map(|log| &log.created);
    created.filter(|path| !found.contains(path)).count()
}

fn subtree_client(context: &MonitorContext) -> SubtreeClient {
    let addresses = Vec::from_iter(context.servers.iter().map(|(_, address)| *address));
    SubtreeClient::new(&addresses, &context.access, Prng::new(now_us()))
}

fn create_canaries(
    config: &CanaryConfig,
    context: &Arc<MonitorContext>,
    parent: &str,
) -> Result<Vec<Canary>, LabError> {
    let mut kinds = Vec::new();
    for timeout_us in &config.session_timeouts_us {
        for server in 0..context.servers.len() {
            kinds.extend(
                [Activity::Idle, Activity::Write].map(|activity| (server, *timeout_us, activity)),
            );
        }
    }

    if let Some(burst) = config.burst {
        let server = context.servers.iter().position(|(id, _)| *id == burst.node);
        let server =
            server.ok_or_else(|| LabError::usage(format!("the lab has no node {}", burst.node)))?;
        let longest_us = config.session_timeouts_us.iter().max();
        kinds.extend(longest_us.map(|timeout_us| (server, *timeout_us, Activity::Burst(burst))));
    }

    let create = |(number, (server, timeout_us, activity))| Canary {
        client: MonitorClient::new(
            context,
            ClientRole::Canary,
            server,
            Duration::from_micros(timeout_us),
        ),
        writer: match activity {
            Activity::Burst(burst) => ProbeWriter::Bulk(parent.to_owned(), burst.size),
            _ => ProbeWriter::Series(format!("{parent}/{number}-")),
        },
        write_count: 0,
        number,
        activity,
        next_write: Instant::now(),
        log: CanaryLog::default(),
    };
    Ok(kinds.into_iter().enumerate().map(create).collect())
}

/// The requests that a canary sends besides pings.
#[derive(Clone, Copy, Debug)]
enum Activity {
    Idle,
    /// Creates one znode at a time.
    Write,
    Burst(BurstConfig),
}

/// Reason why a canary stopped using a connection.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum ConnectionEnd {
    /// The canary closed its session.
    Closed,
    Lost,
    /// A response reported that the session has expired.
    Expired,
}

/// One client that measures availability.
#[derive(Debug)]
struct Canary {
    client: MonitorClient,
    writer: ProbeWriter,
    /// Number of writes sent, which is also the number of the last one.
    write_count: u64,
    number: usize,
    activity: Activity,
    next_write: Instant,
    log: CanaryLog,
}

impl Canary {
    /// Connects to the canary's own server.
    async fn connect_first(mut self) -> Result<Self, LabError> {
        let deadline = Instant::now() + READY_TIMEOUT;
        loop {
            match self.client.connect_within(CONNECT_TIMEOUT).await {
                Ok(()) => return Ok(self),
                Err(error) if Instant::now() >= deadline => {
                    let node = self.client.node();
                    let why = describe(&error);
                    return Err(LabError::new(
                        Exit::Missed,
                        format!("failed to connect to {node}: {why}"),
                    ));
                }
                Err(_) => sleep(RECONNECT_DELAY).await,
            }
        }
    }

    async fn run(mut self) -> CanaryLog {
        loop {
            let end = self.use_connection().await;
            self.client.session.disconnect();
            if end == ConnectionEnd::Closed {
                return self.log;
            }
            let at_us = now_us();
            match self.activity {
                Activity::Write => _ = self.log.due_us.get_or_insert(at_us),
                // The writes that the burst has lost are not sent again.
                Activity::Idle | Activity::Burst(_) => self.log.due_us = None,
            }

            let node = self.client.node();
            let recorder = &self.client.context.recorder;
            recorder.add_disconnect(ClientRole::Canary, node, at_us);

            let session = self.client.session.id();
            let is_connected = self.reconnect().await;
            let is_expired = end == ConnectionEnd::Expired
                || !is_connected
                || self.client.session.id() != session;
            self.log.disconnects.push(Disconnect {
                at_us,
                node,
                is_expired,
            });
            if !is_connected {
                return self.log;
            }
        }
    }

    /// Tries the servers in turn, with a new session once the old one has expired. Returns false
    /// if no server accepts the canary within [`READY_TIMEOUT`] after the workload has stopped.
    async fn reconnect(&mut self) -> bool {
        let client = &mut self.client;
        let count = client.context.servers.len();
        let session = client.session.id();
        let give_up_at = Instant::now() + client.requested;

        while Instant::now() < client.context.workload.deadline() + READY_TIMEOUT {
            sleep(RECONNECT_DELAY).await;
            // Like Curator, assume that the session has expired if it cannot be resumed in time.
            if client.session.id() == session && Instant::now() >= give_up_at {
                client.forget_session();
            }
            client.server = (client.server + 1) % count;
            let limit = client.requested / count as u32;
            if client.connect_within(limit).await.is_ok() {
                return true;
            }
        }
        false
    }

    /// Sends writes and pings until the connection fails or the workload stops. Pings after 1/3 of
    /// the session timeout without a request, and gives up after 2/3 without a response.
    async fn use_connection(&mut self) -> ConnectionEnd {
        let third = self.client.session.granted_timeout() / 3;
        let mut last_sent = Instant::now();
        let mut last_received = Instant::now();
        let mut is_write_pending = false;
        let mut close_xid = None;

        loop {
            let can_write = close_xid.is_none()
                && match self.activity {
                    Activity::Idle => false,
                    Activity::Write => !is_write_pending,
                    Activity::Burst(burst) => self.log.burst_sent < burst.count,
                };
            let must_close = close_xid.is_none() && self.client.context.workload.is_stopped();

            tokio::select! {
                biased;
                event = self.client.session.next_event() => {
                    // A canary sets no watch.
                    let Ok(SessionEvent::Response(response)) = event else {
                        break;
                    };
                    if response.err == ErrorCode::SessionExpired.code() {
                        return ConnectionEnd::Expired;
                    } else if Some(response.xid) == close_xid {
                        return ConnectionEnd::Closed;
                    }

                    self.record_response(&response);
                    is_write_pending &= response.xid == xid::PING;
                    last_received = Instant::now();
                    continue;
                }
                () = sleep_until(last_received + third * 2) => break,
                () = std::future::ready(()), if must_close => {
                    close_xid = Some(self.client.session.send(OpCode::CloseSession, |_| ()));
                }
                () = sleep_until(self.next_write), if can_write => {
                    is_write_pending = true;
                    self.send_write();
                }
                () = sleep_until(last_sent + third) => {
                    self.client.session.send(OpCode::Ping, |_| ());
                }
                () = sleep(WRITE_INTERVAL) => continue,
            }

            if timeout(third * 2, self.client.session.flush())
                .await
                .is_err()
            {
                break;
            }
            last_sent = Instant::now();
        }
        close_xid.map_or(ConnectionEnd::Lost, |_| ConnectionEnd::Closed)
    }

    /// Records the response to a write or a ping.
    fn record_response(&mut self, response: &Response) {
        if response.err != 0 {
            return;
        }
        self.client.record_contact(response);
        if response.xid == xid::PING {
            return;
        }

        let at_us = response.at_us;
        let due_us = self.log.due_us.take().unwrap_or(at_us);
        self.log.waits_us.push(due_us.min(at_us)..at_us);
        match self.activity {
            Activity::Burst(_) => self.log.burst_acked += 1,
            _ => self.log.created.push(self.writer.path(self.write_count)),
        }
    }

    fn send_write(&mut self) {
        self.log.due_us.get_or_insert_with(now_us);
        self.write_count += 1;
        self.writer.send(&mut self.client.session, self.write_count);

        if matches!(self.activity, Activity::Burst(_)) {
            self.log.burst_sent += 1;
            return;
        }

        // Skip the writes that are overdue, but keep the offset from the other canaries.
        while self.next_write <= Instant::now() {
            self.next_write += WRITE_INTERVAL;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_acknowledged_creates_can_be_lost() {
        let paths = |names: &[&str]| {
            names
                .iter()
                .map(|name| format!("/{name}"))
                .collect::<Vec<_>>()
        };
        let logs = [CanaryLog {
            created: paths(&["a", "b"]),
            ..CanaryLog::default()
        }];
        assert_eq!(
            count_missing(&logs, &paths(&["a", "b", "unacknowledged"])),
            0
        );
        assert_eq!(count_missing(&logs, &paths(&["a", "unacknowledged"])), 1);
    }
}
