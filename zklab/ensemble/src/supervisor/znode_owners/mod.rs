//! Follows the owners of ephemeral znodes and locks, and publishes `owner.changed` events.
//!
//! The source is the leader's transaction log, up to the zxid that the leader has applied. Unlike
//! the clients' traffic, it shows when a session expires. Unlike a watch, it needs no session and
//! no permission, and misses nothing during an election. Where the log has a gap, the leader's
//! `dump` replaces it.
//!
//! A lab without applications reads nothing until a command asks for an owner.

mod log_tail;
mod presence;
mod table;

use std::collections::{BTreeSet, VecDeque};
use std::sync::{Arc, Weak};
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use tokio::sync::{mpsc, oneshot};
use tokio::time::{Instant, timeout};
use zkd_proto::ids::Zxid;
use zklab_base::clock::now_us;
use zklab_base::error::{Exit, LabError};
use zklab_base::event::{EventSource, LabEventKind};
use zklab_base::id::NodeId;
use zklab_net::probe::four_letter;
use zklab_net::relay::HexSessionId;
use zklab_net::relay::owners::{parse_clients, parse_dump};

use self::log_tail::{LogTail, TxnBatch};
use self::presence::PresenceLog;
use self::table::{OwnerTable, SessionClient, Update};
use super::command_log::AppPresence;
use crate::cluster::Ensemble;
use crate::fault::owner::OwnerReport;

/// Interval at which the log is read. It limits the error of a time if the leader's clock is skewed.
const READ_INTERVAL: Duration = Duration::from_millis(100);
/// Interval at which the servers are asked again for a session that had no connection.
const IDENTIFY_INTERVAL: Duration = Duration::from_secs(1);
/// Timeout of one four-letter word.
const QUERY_TIMEOUT: Duration = Duration::from_secs(1);

/// A request to the task, with the channel for its result.
#[derive(Debug)]
enum Query {
    /// The owner for a pattern of `--owner`.
    Owner(String, oneshot::Sender<Result<OwnerReport, LabError>>),
    Presence(oneshot::Sender<Vec<AppPresence>>),
}

/// Handle of the task that follows the owners.
#[derive(Debug)]
pub(super) struct OwnerTracker(mpsc::Sender<Query>);

impl OwnerTracker {
    pub(super) fn start(lab: &Arc<Ensemble>) -> Self {
        let (sender, queries) = mpsc::channel(1);
        let follower = LogFollower {
            last_zxid: (!lab.apps.is_empty()).then_some(Zxid::ZERO),
            complete_until_us: lab.start_us,
            ..LogFollower::default()
        };
        tokio::spawn(follower.run(Arc::downgrade(lab), queries));
        Self(sender)
    }

    /// Returns the current owner for a pattern of `--owner`, and follows its path from now on.
    pub(super) async fn find(&self, pattern: String) -> Result<OwnerReport, LabError> {
        if !pattern.starts_with('/') {
            let cause = format!("invalid znode path {pattern:?}: a path starts with /");
            return Err(LabError::usage(cause));
        }
        let (sender, result) = oneshot::channel();
        // An error also drops `sender`.
        let _ = self.0.send(Query::Owner(pattern, sender)).await;
        (result.await).unwrap_or_else(|_| Err(LabError::environment("the lab is stopping")))
    }

    /// Returns the periods in which the applications had sessions, and were queued for locks.
    pub(super) async fn presence(&self) -> Result<Vec<AppPresence>, LabError> {
        let (sender, result) = oneshot::channel();
        // An error also drops `sender`.
        let _ = self.0.send(Query::Presence(sender)).await;
        (result.await).map_err(|_| LabError::environment("the lab is stopping"))
    }
}

#[derive(Default)]
struct LogFollower {
    table: OwnerTable,
    presence: PresenceLog,
    /// The last transaction that the table contains, or `None` if it needs a listing.
    last_zxid: Option<Zxid>,
    /// The leader with the time at which it started to serve, and the position in its log.
    tail: Option<((NodeId, u64), LogTail)>,
    /// Time on the system clock before which the table lacks no change.
    complete_until_us: u64,
    /// The last lab event that has been searched for exits.
    last_seq: u64,
    /// The exits of applications that the table lacks, with their times.
    exits: VecDeque<(u64, String)>,
    next_identification: Option<Instant>,
}

impl LogFollower {
    async fn run(mut self, lab: Weak<Ensemble>, mut queries: mpsc::Receiver<Query>) {
        let mut interval = self.last_zxid.map_or(Duration::MAX, |_| READ_INTERVAL);
        loop {
            let received = timeout(interval, queries.recv()).await;
            let Some(lab) = lab.upgrade().filter(|_| !matches!(received, Ok(None))) else {
                return;
            };
            interval = READ_INTERVAL;
            // Without a leader, no owner changes.
            let _ = self.catch_up(&lab).await;
            self.publish(&lab);

            // Ignore the errors: the command may have disconnected.
            match received {
                Ok(Some(Query::Owner(pattern, sender))) => {
                    let _ = sender.send(self.find(&lab, &pattern));
                }
                Ok(Some(Query::Presence(sender))) => {
                    self.identify_new_sessions(&lab).await;
                    self.read_exits(&lab);
                    let _ = sender.send(self.presence.periods());
                }
                _ => {}
            }
        }
    }

    fn publish(&mut self, lab: &Ensemble) {
        for (at_us, change) in self.table.changes.drain(..) {
            let kind = LabEventKind::OwnerChanged(Box::new(change));
            lab.event_log.push(at_us, None, EventSource::Lab, kind);
        }
    }

    fn find(&mut self, lab: &Ensemble, pattern: &str) -> Result<OwnerReport, LabError> {
        let pattern = pattern
            .strip_suffix('/')
            .filter(|rest| !rest.is_empty())
            .unwrap_or(pattern);
        self.table.follow(pattern);
        if self.last_zxid.is_none() {
            let cause = "cannot list the ephemeral znodes: no leader responds to `srvr` and `dump`";
            return Err(LabError::new(Exit::Missed, cause)
                .hint("wait for a quorum with `zklab wait`, and keep both words enabled"));
        }

        let found = self.table.find(pattern);
        if let Some((path, _, owner)) = &found
            && *path == owner.znode
            && path
                .rsplit_once('/')
                .is_some_and(|(parent, _)| parent == pattern)
        {
            let cause = format!("{pattern} is not a lock: its child {path} has no sequence number");
            return Err(LabError::usage(cause)
                .hint("name the leader's znode; `zklab sessions` lists the ephemeral znodes"));
        }

        let client = found.as_ref().and_then(|found| self.table.client(found.1));
        let mut report = OwnerReport {
            path: found.as_ref().map_or(pattern, |found| found.0).to_owned(),
            timeout_ms: client.map_or(0, |client| client.timeout_ms),
            is_unidentified: found.is_some() && client.is_none() && !lab.apps.is_empty(),
            owner: found.map(|found| found.2),
            last_seq: 0,
        };

        self.table.follow(&report.path);
        self.publish(lab);
        report.last_seq = lab.event_log.last_seq();
        Ok(report)
    }

    /// Applies what the leader has committed. Returns `None` if there is no leader that responds.
    async fn catch_up(&mut self, lab: &Arc<Ensemble>) -> Option<()> {
        let (leader, state) = lab.serving_leader()?;
        let asked_us = now_us();
        let status = four_letter::parse_status("", &send_word(lab, leader, "srvr").await?);
        let committed = Zxid(status.zxid.filter(|_| status.role.leads())?.0);

        if let Some(last) = self.last_zxid {
            // A former leader may still be serving.
            if committed < last || !lab.has_node(leader) {
                return None;
            }

            let source = (leader, state.serving_us);
            let mut tail = match self.tail.take() {
                Some((known, tail)) if known == source => tail,
                _ => LogTail::new(lab.node(leader).data_dir().join("version-2")),
            };
            let read = tokio::task::spawn_blocking(move || (tail.read(last, committed), tail));
            let (batch, tail) = read.await.ok()?;
            self.tail = Some((source, tail));

            self.last_zxid = (!batch.has_gap).then_some(batch.last);
            let is_complete = batch.last == committed;
            self.apply_batch(lab, batch).await;
            if !is_complete && self.last_zxid.is_some() {
                return None;
            }
        }

        self.apply_exits(lab, asked_us);
        self.complete_until_us = self.complete_until_us.max(asked_us);
        if self.last_zxid.is_none() {
            let listed = parse_dump(&send_word(lab, leader, "dump").await?)?;
            self.identify(lab, listed.values().copied().collect()).await;
            self.table.replace(self.complete_until_us, &listed);
            self.last_zxid = Some(committed);
        }

        if (self.next_identification).is_none_or(|due| Instant::now() >= due) {
            self.identify(lab, self.table.unidentified().collect())
                .await;
            self.identify_new_sessions(lab).await;
            self.next_identification = Some(Instant::now() + IDENTIFY_INTERVAL);
        }
        Some(())
    }

    async fn apply_batch(&mut self, lab: &Arc<Ensemble>, batch: TxnBatch) {
        let wall = SystemTime::now().duration_since(UNIX_EPOCH);
        let (wall_us, read_us) = (wall.unwrap_or_default().as_micros().cast_signed(), now_us());
        let updates = batch.txns.iter().flat_map(|(_, updates)| updates);
        let creators = updates.filter_map(|update| match update {
            Update::Create { session, .. } => Some(*session),
            _ => None,
        });
        self.identify(lab, creators.collect()).await;
        for (time_ms, updates) in batch.txns {
            // A transaction has the time of its proposal on the leader's clock. That clock may be
            // skewed, and the commit may be much later. The time is rounded up, so that a change
            // never precedes the fault that it followed.
            let age_us = u64::try_from(wall_us - (i128::from(time_ms) + 1) * 1000).unwrap_or(0);
            let at_us = read_us.saturating_sub(age_us).max(self.complete_until_us);
            self.apply_exits(lab, at_us);
            for update in &updates {
                // A short session has ended before any server could be asked for its client.
                if let Update::EndSession(session) = update {
                    self.presence
                        .identify(*session, lab.app_of_session(session.0));
                }
                self.presence
                    .apply(lab.event_log.since_start(at_us), update);
                if let Update::Create { session, .. } = update {
                    self.presence.identify(*session, self.table.app(*session));
                }
            }
            self.table.apply(at_us, updates);
            self.complete_until_us = at_us;
        }
    }

    /// Finds the new exits of applications in the lab's events.
    fn read_exits(&mut self, lab: &Ensemble) {
        for event in lab.event_log.after(self.last_seq) {
            self.last_seq = event.seq;
            if let LabEventKind::AppEnded { app, .. } = event.kind {
                self.presence.apply(event.t_us, &Update::Exit(app.clone()));
                self.exits.push_back((lab.start_us + event.t_us, app));
            }
        }
    }

    /// Applies the exits of applications up to a time.
    fn apply_exits(&mut self, lab: &Ensemble, until_us: u64) {
        self.read_exits(lab);
        while let Some((at_us, app)) = self.exits.pop_front_if(|exit| exit.0 <= until_us) {
            self.table.apply(at_us, vec![Update::Exit(app)]);
        }
    }

    /// Finds the clients of these sessions, which own znodes.
    async fn identify(&mut self, lab: &Arc<Ensemble>, mut ids: BTreeSet<HexSessionId>) {
        ids.retain(|id| self.table.client(*id).is_none());
        for (id, client) in find_clients(lab, ids).await {
            self.presence.identify(id, client.app.as_ref());
            self.table.identify(self.complete_until_us, id, client);
        }
    }

    /// Finds the applications of recent sessions. The table does not get these results, because a
    /// session that is still in its handshake can seem to have no application.
    async fn identify_new_sessions(&mut self, lab: &Arc<Ensemble>) {
        let ids = self.presence.unidentified(lab.event_log.elapsed_us());
        for (id, client) in find_clients(lab, ids).await {
            self.presence.identify(id, client.app.as_ref());
        }
    }
}

/// Finds the applications of these sessions in the relay, or else by their connections.
async fn find_clients(
    lab: &Arc<Ensemble>,
    mut ids: BTreeSet<HexSessionId>,
) -> Vec<(HexSessionId, SessionClient)> {
    let mut clients = Vec::new();
    if lab.apps.is_empty() {
        return clients;
    }

    ids.retain(|id| {
        let Some((app, timeout_ms)) = lab.relay().app_and_timeout_ms(*id) else {
            return true;
        };
        let app = lab.app(&app).is_some().then_some(app);
        clients.push((*id, SessionClient { app, timeout_ms }));
        false
    });

    for (node, state) in lab.reported_states() {
        if ids.is_empty() || !state.serving {
            continue;
        }
        let cons = send_word(lab, node, "cons").await.unwrap_or_default();
        for connection in parse_clients(&cons).filter(|listed| ids.remove(&listed.session)) {
            let client = SessionClient {
                app: connection
                    .address
                    .and_then(|source| lab.app_of_connection(node, source)),
                timeout_ms: connection.timeout_ms.unwrap_or(0),
            };
            clients.push((connection.session, client));
        }
    }
    clients
}

async fn send_word(lab: &Ensemble, node: NodeId, word: &str) -> Option<String> {
    let process = lab.reported_state(node).process;
    process.filter(|process| !process.is_stopped())?;
    let response = four_letter::send(lab.net.direct_socket(node).ok()?, word, QUERY_TIMEOUT);
    response.await.ok()
}
