//! Clients that write continuously and track exactly which writes were acknowledged.
//!
//! Each client owns an ephemeral znode and sets it to 1, 2, 3 and so on, with one write in flight.
//! Like an application's client, it moves its session to another server as soon as the connection
//! breaks, and does not resolve unknown outcomes.
//!
//! Invariants, on every node and across leader changes: the znode's version lies between the
//! numbers of acknowledged and attempted writes, and the znode exists as long as the session does.

use std::ops::Range;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use serde::{Deserialize, Serialize};
use tokio::sync::watch;
use tokio::task::{JoinHandle, JoinSet};
use tokio::time::Instant;
use zkd_proto::client::SessionState;
use zkd_proto::error::ErrorCode;
use zkd_proto::ids::Zxid;
use zkd_proto::log;
use zklab_account::length_us;
use zklab_account::write_pause::WriteWaits;
use zklab_base::clock::{ms, now_us};
use zklab_base::error::LabError;
use zklab_base::event::{HexZxid, Role};
use zklab_base::id::NodeId;
use zklab_net::probe::login::is_lockout;
use zklab_net::probe::session::{Response, Session, SessionError};

use crate::cluster::Ensemble;
use crate::load::probe_writer::ProbeWriter;
use crate::node::credentials::lockout_error;

/// Session timeout, chosen to be much longer than an election.
const SESSION_TIMEOUT: Duration = Duration::from_secs(40);
/// Time to wait for a response before dropping the connection.
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(3);
/// Delay between two writes of one client.
const WRITE_INTERVAL: Duration = Duration::from_millis(4);
/// Maximum time to wait for a lab event before retrying, when no server accepts a connection.
const RETRY_INTERVAL: Duration = Duration::from_millis(5);
/// Maximum number of writers. More would only add load.
const CLIENTS_MAX: usize = 5;

/// Acknowledged write.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct AckedWrite {
    /// Time at which the response arrived, on the monotonic clock.
    pub at_us: u64,
    /// Zxid of the write.
    pub zxid: HexZxid,
    /// Node that sent the response.
    pub node: NodeId,
}

/// Counters of the continuous writers.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct WriterStats {
    /// Number of clients.
    pub clients: u64,
    /// Number of acknowledged writes.
    pub acked: u64,
    /// Number of writes with an unknown outcome.
    pub unknown: u64,
    /// Number of reconnects.
    pub reconnects: u64,
    /// Number of error responses.
    pub errors: u64,
    /// Number of sessions that expired although their client was running.
    pub sessions_lost: u64,
}

impl WriterStats {
    /// Returns the change in the counters since `earlier`.
    #[must_use]
    pub fn since(&self, earlier: &Self) -> Self {
        Self {
            clients: self.clients,
            acked: self.acked - earlier.acked,
            unknown: self.unknown - earlier.unknown,
            reconnects: self.reconnects - earlier.reconnects,
            errors: self.errors - earlier.errors,
            sessions_lost: self.sessions_lost - earlier.sessions_lost,
        }
    }

    fn add(&mut self, other: &Self) {
        self.clients += other.clients;
        self.acked += other.acked;
        self.unknown += other.unknown;
        self.reconnects += other.reconnects;
        self.errors += other.errors;
        self.sessions_lost += other.sessions_lost;
    }
}

/// Effect of a server's failure on the clients.
#[derive(Clone, Copy, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct ClientImpact {
    /// Number of clients of the failed server, which lost their connection.
    pub on_killed_server: u64,
    /// Number of clients of other servers that lost their connection.
    pub others: u64,
    /// Highest write latency among the clients that stayed connected, if any did.
    pub longest_wait_ms: Option<f64>,
}

/// State of one writer, shared with [`ContinuousWriters`].
#[derive(Debug, Default)]
struct WriterState {
    stats: WriterStats,
    /// Number of acknowledged writes to the current znode.
    acked: i32,
    attempted: i32,
    /// The current session has created the znode.
    has_znode: bool,
    /// The znode is persistent, because the servers allow a local session no ephemerals.
    is_persistent: bool,
    /// The first acknowledgement of each epoch, in order.
    first_ack_per_epoch: Vec<AckedWrite>,
    /// Node that sent the last acknowledgement.
    last_acking_node: Option<NodeId>,
    /// The writer must reconnect to its home node.
    must_reconnect_to_home_node: bool,
    /// The writer must stop writing and only keep its session alive.
    is_keep_alive_only: bool,
    /// Number of responses received while idle.
    keep_alive_responses: u64,
    /// First node to which the connection was lost since the last `move_clients_to_home_nodes`.
    first_lost_node: Option<NodeId>,
    /// Highest write latency since the last `move_clients_to_home_nodes`.
    max_write_latency_us: u64,
    /// Set once a server has rejected the writer's identity.
    lockout: Option<LabError>,
}

impl WriterState {
    /// Forgets an ephemeral znode, which the expiry has deleted. The statistics keep growing.
    fn on_session_expired(&mut self) {
        self.stats.sessions_lost += 1;
        if !self.is_persistent {
            (self.acked, self.attempted, self.has_znode) = (0, 0, false);
        }
    }
}

/// Result of reading the writers' znodes back from the serving nodes.
#[derive(Debug)]
pub(crate) struct ReadBack {
    pub(crate) stats: WriterStats,
    /// One line per violation.
    pub(crate) violations: Vec<String>,
    /// The nodes on which the znodes were verified.
    pub(crate) verified_nodes: Vec<NodeId>,
    /// Whether those are all the nodes that serve clients, and at least one.
    pub(crate) verified_all_serving_nodes: bool,
}

/// The continuous writers of one experiment.
#[derive(Debug)]
pub struct ContinuousWriters {
    lab: Arc<Ensemble>,
    clients: Vec<(String, Arc<Mutex<WriterState>>)>,
    tasks: Vec<JoinHandle<Option<Session>>>,
    stop: watch::Sender<bool>,
    /// Counts acknowledgements, to wake up waiting tasks.
    ack_count: watch::Sender<u64>,
    write_waits: Arc<Mutex<WriteWaits>>,
}

impl ContinuousWriters {
    /// Starts one writer for each serving node, up to 5.
    #[must_use]
    pub fn start(lab: &Arc<Ensemble>) -> Self {
        let stop = watch::Sender::new(false);
        let ack_count = watch::Sender::new(0);
        let write_waits = Arc::<Mutex<WriteWaits>>::default();
        let mut clients = Vec::new();
        let mut tasks = Vec::new();

        let serving = lab
            .reported_states()
            .into_iter()
            .filter(|(_, view)| view.serving);
        // Use unique paths, because an earlier experiment's ephemerals remain until their sessions
        // expire.
        let begin_us = now_us();
        for (home, _) in serving.take(CLIENTS_MAX) {
            let path = format!("/zklab-client-{home}-{begin_us}");
            let record = Arc::new(Mutex::new(WriterState::default()));
            clients.push((path.clone(), Arc::clone(&record)));
            let client = WritingClient {
                lab: Arc::clone(lab),
                home,
                writer: ProbeWriter::Counter(path),
                shared_state: record,
                stop: stop.subscribe(),
                ack_count: ack_count.clone(),
                write_waits: Arc::clone(&write_waits),
                session_state: None,
            };
            tasks.push(tokio::spawn(client.run()));
        }

        Self {
            lab: Arc::clone(lab),
            clients,
            tasks,
            stop,
            ack_count,
            write_waits,
        }
    }

    /// Waits until every client has had a write acknowledged. Returns false after the deadline, or
    /// as soon as a client is locked out.
    pub(crate) async fn wait_for_first_acks(&self, deadline: Instant) -> bool {
        let has_written =
            |clients: &Self| clients.writer_states().all(|record| record.stats.acked > 0);
        let is_decided = |clients: &Self| has_written(clients) || clients.lockout().is_some();
        self.wait_until(deadline, is_decided).await;
        has_written(self)
    }

    /// Returns the error to report if a server has rejected the identity of a client.
    pub(crate) fn lockout(&self) -> Option<LabError> {
        self.writer_states()
            .find_map(|record| record.lockout.clone())
    }

    /// Waits until one more write is acknowledged, or until `deadline`.
    pub(crate) async fn wait_for_next_ack(&self, deadline: Instant) {
        let _ = tokio::time::timeout_at(deadline, self.ack_count.subscribe().changed()).await;
    }

    /// Moves every client back to its home node, so that each node has one. [`Self::impact`] counts
    /// from then on.
    pub(crate) async fn move_clients_to_home_nodes(&self, deadline: Instant) {
        for mut record in self.writer_states() {
            record.must_reconnect_to_home_node = true;
        }
        self.wait_until(deadline, |clients| {
            clients.writer_states().all(|record| {
                !record.must_reconnect_to_home_node && record.last_acking_node.is_some()
            })
        })
        .await;
        for mut record in self.writer_states() {
            (record.first_lost_node, record.max_write_latency_us) = (None, 0);
        }
    }

    /// Returns how the failure of `victim` has affected the clients.
    #[must_use]
    pub fn impact(&self, victim: NodeId) -> ClientImpact {
        let mut impact = ClientImpact::default();
        for record in self.writer_states() {
            match record.first_lost_node {
                Some(node) if node == victim => impact.on_killed_server += 1,
                Some(_) => impact.others += 1,
                None => {
                    impact.longest_wait_ms = Some(
                        ms(record.max_write_latency_us).max(impact.longest_wait_ms.unwrap_or(0.0)),
                    )
                }
            }
        }
        impact
    }

    /// Waits for and returns the first acknowledged write of an epoch greater than `epoch`.
    pub(crate) async fn first_ack_after_epoch(
        &self,
        epoch: i64,
        deadline: Instant,
    ) -> Option<AckedWrite> {
        let find = |clients: &Self| {
            clients
                .writer_states()
                .flat_map(|record| record.first_ack_per_epoch.clone())
                .filter(|ack| Zxid(ack.zxid.0).epoch().0 > epoch)
                .min_by_key(|ack| ack.at_us)
        };
        self.wait_until(deadline, |clients| find(clients).is_some())
            .await;
        find(self)
    }

    /// Waits until every client has had a write acknowledged in an epoch above `epoch`.
    pub(crate) async fn wait_for_all_acks_after_epoch(
        &self,
        epoch: i64,
        deadline: Instant,
    ) -> bool {
        self.wait_until(deadline, |clients| {
            clients.writer_states().all(|record| {
                let newest = record.first_ack_per_epoch.last();
                newest.is_some_and(|ack| Zxid(ack.zxid.0).epoch().0 > epoch)
            })
        })
        .await
    }

    async fn wait_until(&self, deadline: Instant, condition: impl Fn(&Self) -> bool) -> bool {
        let mut acks = self.ack_count.subscribe();
        loop {
            if condition(self) {
                return true;
            }
            if tokio::time::timeout_at(deadline, acks.changed())
                .await
                .is_err()
            {
                return condition(self);
            }
        }
    }

    fn writer_states(&self) -> impl Iterator<Item = std::sync::MutexGuard<'_, WriterState>> {
        self.clients.iter().map(|(_, record)| lock(record))
    }

    /// Returns the longest write pause in microseconds, and adds it to the lab's account.
    pub(crate) fn record_longest_pause(&self) -> Option<u64> {
        if self.stats().acked == 0 || self.lockout().is_some() {
            return None;
        }

        let pause = self.longest_pause();
        if !pause.is_empty() {
            self.lab.record_write_pause(&pause);
        }
        Some(length_us(&pause))
    }

    fn longest_pause(&self) -> Range<u64> {
        let pauses = lock(&self.write_waits).pauses_within(&(0..now_us()));
        pauses.into_iter().max_by_key(length_us).unwrap_or_default()
    }

    /// Returns the counters summed over all clients.
    #[must_use]
    pub fn stats(&self) -> WriterStats {
        let mut sum = WriterStats::default();
        for record in self.writer_states() {
            sum.add(&record.stats);
        }
        sum
    }

    /// Stops the writers, verifies every client's znode on every serving node, and closes the
    /// sessions. Returns the counters and one line per violation.
    pub async fn finish(self) -> (WriterStats, Vec<String>) {
        let read_back = self.verify_and_stop().await;
        (read_back.stats, read_back.violations)
    }

    /// Like [`Self::finish`], but also returns which nodes could be read. The writers keep their
    /// sessions alive meanwhile, because an expiry would delete their znodes.
    pub(crate) async fn verify_and_stop(mut self) -> ReadBack {
        for mut record in self.writer_states() {
            record.is_keep_alive_only = true;
        }

        let mut reads = JoinSet::new();
        for node in client_facing_nodes(&self.lab) {
            let lab = Arc::clone(&self.lab);
            let clients = self.clients.clone();
            reads.spawn(async move { (node, verify(&clients, &lab, node).await) });
        }
        let mut results = reads.join_all().await;
        results.sort_by_key(|(node, _)| *node);

        let mut findings = Vec::new();
        let mut read_on = Vec::new();
        for (node, result) in &results {
            match result {
                Ok(found) => {
                    findings.extend(found.iter().map(|text| format!("{node}: {text}")));
                    read_on.push(*node);
                }
                Err(error) => log::warn!(%node, %error, "failed to verify the writers' znodes"),
            }
        }

        self.stop.send_replace(true);
        let mut closes = JoinSet::new();
        for task in std::mem::take(&mut self.tasks) {
            closes.spawn(async move { task.await.ok()??.close().await.ok() });
        }
        // If a close fails, the znode is deleted when the session expires.
        closes.join_all().await;

        ReadBack {
            stats: self.stats(),
            verified_all_serving_nodes: !read_on.is_empty() && read_on.len() == results.len(),
            violations: findings,
            verified_nodes: read_on,
        }
    }
}

/// Returns the nodes that should accept a session.
fn client_facing_nodes(lab: &Ensemble) -> Vec<NodeId> {
    let serving = lab.reported_states().into_iter().filter(|(_, view)| {
        view.serving
            && !view.process.is_some_and(|process| process.is_stopped())
            && (lab.has_serving_leader() || view.state != Some(Role::Leader))
    });
    serving.map(|(id, _)| id).collect()
}

impl Drop for ContinuousWriters {
    fn drop(&mut self) {
        // Stop the writers of an abandoned experiment.
        self.stop.send_replace(true);
    }
}

fn lock<T>(record: &Mutex<T>) -> std::sync::MutexGuard<'_, T> {
    record
        .lock()
        .expect("the writer state lock is not poisoned")
}

/// Checks the clients' znodes on one node against the acknowledged and attempted writes. Fails if
/// the node cannot be read, or no znode is left because the clients' sessions have expired.
async fn verify(
    clients: &[(String, Arc<Mutex<WriterState>>)],
    lab: &Ensemble,
    node: NodeId,
) -> Result<Vec<String>, SessionError> {
    let connect = lab.connect_without_relay(node);
    let opened = (lab.spec.login).open_with(connect, SESSION_TIMEOUT, None, RESPONSE_TIMEOUT);
    let mut session = opened.await?;

    // Only writes that were acknowledged before the `sync` request must be visible.
    let before = clients.iter().map(|(_, record)| {
        let record = lock(record);
        (record.acked, record.stats.sessions_lost)
    });
    let before: Vec<(i32, u64)> = before.collect();
    session.sync("/").await?;

    let mut findings = Vec::new();
    let mut compared = 0;
    for ((path, record), (acked, sessions_lost)) in clients.iter().zip(before) {
        if acked == 0 {
            continue;
        }

        let found = session.get(path).await;
        let (attempted, now_lost) = {
            let record = lock(record);
            (record.attempted, record.stats.sessions_lost)
        };
        match found.map(|found| found.stat.version) {
            _ if now_lost != sessions_lost => continue,
            Ok(version) if version < acked => findings.push(format!(
                "{path} has version {version}, but {acked} writes were acknowledged"
            )),
            Ok(version) if version > attempted => findings.push(format!(
                "{path} has version {version}, but only {attempted} writes were tried"
            )),
            Ok(_) => {}
            Err(SessionError::Refused(code)) => {
                if !is_session_alive(record, sessions_lost).await {
                    continue;
                }
                findings.push(format!(
                    "{path} is missing (error {code}) although its session is alive"
                ));
            }
            Err(error) => return Err(error),
        }
        compared += 1;
    }

    // The session has no ephemerals, so it can simply expire if the close fails.
    let _ = session.close().await;
    if compared == 0 {
        return Err(SessionError::Expired);
    }
    Ok(findings)
}

/// Returns true if an idle writer gets a response to a request that it sends from now on, in the
/// session that it had after `sessions_lost` expiries.
async fn is_session_alive(record: &Mutex<WriterState>, sessions_lost: u64) -> bool {
    // The next response may belong to a request that is already in flight.
    let enough = lock(record).keep_alive_responses + 2;
    let deadline = Instant::now() + RESPONSE_TIMEOUT * 2;
    while lock(record).keep_alive_responses < enough && Instant::now() < deadline {
        tokio::time::sleep(WRITE_INTERVAL).await;
    }
    let record = lock(record);
    record.keep_alive_responses >= enough && record.stats.sessions_lost == sessions_lost
}

/// One continuous writer.
#[derive(Debug)]
struct WritingClient {
    lab: Arc<Ensemble>,
    /// Node to which the writer prefers to connect.
    home: NodeId,
    writer: ProbeWriter,
    shared_state: Arc<Mutex<WriterState>>,
    stop: watch::Receiver<bool>,
    ack_count: watch::Sender<u64>,
    write_waits: Arc<Mutex<WriteWaits>>,
    session_state: Option<SessionState>,
}

impl WritingClient {
    /// Writes until stopped. Returns the session if the writer is connected at that point.
    async fn run(mut self) -> Option<Session> {
        let _running = (self.lab.net.links()).map(|links| links.waits().own_clients_guard());
        lock(&self.shared_state).stats.clients = 1;
        let mut connected = false;
        while !*self.stop.borrow() {
            let Some((node, mut session)) = self.connect().await else {
                continue;
            };
            if std::mem::replace(&mut connected, true) {
                lock(&self.shared_state).stats.reconnects += 1;
            }

            let error = self.write_until_interrupted(node, &mut session).await;
            self.session_state = Some(session.session_state());
            if error.is_some() {
                lock(&self.shared_state).first_lost_node.get_or_insert(node);
            }

            match error {
                None if *self.stop.borrow() => {
                    self.delete_persistent_znode(&mut session).await;
                    return Some(session);
                }
                None => connected = false,
                Some(SessionError::Expired) => self.on_session_expired(),
                Some(error @ (SessionError::Refused(_) | SessionError::Garbled(_))) => {
                    lock(&self.shared_state).stats.errors += 1;
                    self.record_if_lockout(&error);
                    tokio::time::sleep(RETRY_INTERVAL).await;
                }
                Some(SessionError::Broken(_) | SessionError::Silent) => {}
            }
        }
        None
    }

    /// Sets the znode repeatedly. Returns the error that ended the connection, or `None` if the
    /// writer must stop or return to its home node.
    async fn write_until_interrupted(
        &mut self,
        node: NodeId,
        session: &mut Session,
    ) -> Option<SessionError> {
        if !lock(&self.shared_state).has_znode {
            match self.create_znode(session).await {
                Ok(Some(response)) => self.record_ack(node, &response, false),
                Ok(None) => {}
                Err(error) => return Some(error),
            }
            lock(&self.shared_state).has_znode = true;
        }

        while !*self.stop.borrow() {
            if lock(&self.shared_state).is_keep_alive_only {
                if let Err(error) = session.sync("/").await {
                    return Some(error);
                }
                lock(&self.shared_state).keep_alive_responses += 1;
                tokio::time::sleep(WRITE_INTERVAL).await;
                continue;
            }

            let value = {
                let mut record = lock(&self.shared_state);
                if std::mem::take(&mut record.must_reconnect_to_home_node)
                    && node != self.home
                    && self.lab.reported_state(self.home).serving
                {
                    record.last_acking_node = None;
                    return None;
                }
                record.attempted += 1;
                record.attempted.unsigned_abs()
            };

            let begin_us = now_us();
            lock(&self.write_waits).begin_wait(self.home.0.into(), begin_us);
            match self.writer.write(session, value.into()).await {
                Ok(response) => self.record_ack(node, &response, true),
                Err(error) => {
                    lock(&self.shared_state).stats.unknown += 1;
                    return Some(error);
                }
            }
            tokio::time::sleep(WRITE_INTERVAL).await;
        }
        None
    }

    async fn create_znode(&self, session: &mut Session) -> Result<Option<Response>, SessionError> {
        match self.writer.create_znode(session, true).await {
            Err(error) if error.has_code(ErrorCode::EphemeralOnLocalSession) => {
                lock(&self.shared_state).is_persistent = true;
                self.writer.create_znode(session, false).await
            }
            created => created,
        }
    }

    async fn delete_persistent_znode(&self, session: &mut Session) {
        if !lock(&self.shared_state).is_persistent {
            return;
        }

        // The path is unique, so a znode that stays disturbs no later writer.
        let _ = session.delete(&self.writer.path(0), -1).await;
    }

    fn record_ack(&self, node: NodeId, response: &Response, is_set_data: bool) {
        let zxid = response.zxid;
        let ack = AckedWrite {
            at_us: response.at_us,
            zxid: HexZxid(zxid.0),
            node,
        };

        let mut record = lock(&self.shared_state);
        record.stats.acked += 1;
        record.last_acking_node = Some(node);
        if is_set_data {
            let latency_us = response.at_us - response.sent_us;
            record.max_write_latency_us = record.max_write_latency_us.max(latency_us);
            record.acked += 1;
        }
        let newest = record
            .first_ack_per_epoch
            .last()
            .map(|ack| Zxid(ack.zxid.0).epoch());
        if newest != Some(zxid.epoch()) {
            record.first_ack_per_epoch.push(ack);
        }
        drop(record);

        let mut waits = lock(&self.write_waits);
        waits.end_wait(self.home.0.into(), ack.at_us);
        waits.add_ack(ack.at_us);
        drop(waits);

        self.ack_count.send_modify(|count| *count += 1);
    }

    fn record_if_lockout(&self, error: &SessionError) {
        if is_lockout(error) {
            lock(&self.shared_state).lockout = Some(lockout_error(error));
            self.ack_count.send_modify(|_| ());
        }
    }

    fn on_session_expired(&mut self) {
        self.session_state = None;
        lock(&self.shared_state).on_session_expired();
    }

    /// Connects to a serving node, preferably the home node. If none accepts, waits briefly for a
    /// lab event and returns `None`.
    async fn connect(&mut self) -> Option<(NodeId, Session)> {
        let mut events = self.lab.event_log.subscribe();
        for node in self.candidates() {
            let opened = self.open_session(node).await;
            match opened {
                Ok(session) => return Some((node, session)),
                Err(SessionError::Expired) => self.on_session_expired(),
                Err(error) => self.record_if_lockout(&error),
            }
        }
        // The caller retries whether or not an event arrives.
        let _ = tokio::time::timeout(RETRY_INTERVAL, events.changed()).await;
        None
    }

    async fn open_session(&self, node: NodeId) -> Result<Session, SessionError> {
        let mut session = Session::of_workload(SESSION_TIMEOUT, RESPONSE_TIMEOUT);
        session.reset(self.session_state.clone().unwrap_or_default());
        session
            .connect(self.lab.connect_without_relay(node))
            .await?;
        self.lab.spec.login.authenticate(&mut session).await?;
        Ok(session)
    }

    fn candidates(&self) -> Vec<NodeId> {
        let mut serving: Vec<NodeId> = self
            .lab
            .reported_states()
            .into_iter()
            .filter(|(_, view)| view.serving)
            .map(|(id, _)| id)
            .collect();
        serving.sort_by_key(|id| *id != self.home);
        serving
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn statistics_do_not_decrease_when_a_session_expires() {
        let mut state = WriterState::default();
        (state.stats.acked, state.acked, state.has_znode) = (7, 6, true);
        let before = state.stats;
        state.on_session_expired();
        let change = state.stats.since(&before);
        assert_eq!((change.acked, change.sessions_lost), (0, 1));
        assert_eq!((state.acked, state.has_znode), (0, false));
    }
}
