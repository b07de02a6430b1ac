//! The default faults of `zklab test`: what an application meets in production.
//!
//! The faults follow the application's traffic instead of a fixed schedule. The rules that lose
//! responses are armed before the command starts, and the rotation of the other faults starts with
//! the first session, so that a short test meets them too.

mod completion;

use std::collections::{BTreeSet, HashMap, HashSet};
use std::path::Path;
use std::str::FromStr;
use std::sync::Arc;
use std::time::Duration;

use serde_json::Value;
use tokio::sync::watch;
use tokio::time::{Instant, sleep};
use zkd_proto::prng::Prng;
use zklab_base::error::LabError;
use zklab_base::event::{LabEvent, LabEventKind};
use zklab_ensemble::fault::client::{ClientRequest, RulesReport, SessionsReport};
use zklab_ensemble::fault::request::FaultRequest;
use zklab_ensemble::fault::step::{self, StepOptions};
use zklab_ensemble::supervisor::protocol::Request;
use zklab_net::relay::trace::TraceFollower;
use zklab_net::relay::{
    ClientAction, ClientFault, HexSessionId, OTHER_CLIENTS_APP_NAME, SessionStatus, TraceKind,
    TraceRecord, WORKLOAD_APP_NAME,
};
use zklab_net::traffic::sessions::{Ephemerals, completes_handshake, is_expiry};
use zklab_net::traffic::{self, is_from_application};

use crate::artifacts::record::ScheduleLine;
use crate::artifacts::unreached::UnreachedFaults;
use crate::executor::Executor;
use crate::lab::Lab;

/// Time for which a session does not expire after the response to its lock znode was lost. The
/// expiry would delete an orphaned znode, and so hide the hang that it causes.
const ORPHAN_LOCK_EXPIRY_DEFERRAL: Duration = Duration::from_secs(10);
/// Like [`ORPHAN_LOCK_EXPIRY_DEFERRAL`], for an ephemeral znode with a fixed name, which a retry
/// runs into at once.
const FIXED_NAME_EXPIRY_DEFERRAL: Duration = Duration::from_secs(1);
/// Time for which a session has had an ephemeral znode or a watch before the first expiry, in
/// microseconds. A contender needs it to find out that it holds the lock.
const FIRST_EXPIRY_DELAY_US: u64 = 100_000;
/// Longest session timeout that an expiry or an outage waits for.
pub(crate) const ABSENCE_MAX: Duration = Duration::from_secs(120);
/// Time for which a client is still kept away after its expiry, so that another can take over.
const ABSENCE_AFTER_EXPIRY: Duration = Duration::from_millis(200);
/// Interval at which the trace is read between two faults.
const POLL_INTERVAL: Duration = Duration::from_millis(25);
/// Time until a killed leader restarts, in milliseconds.
const LEADER_RESTART_MS: u64 = 500;
/// Time for which clients cannot reconnect at an election, in milliseconds. It is the shortest
/// election of Apache ZooKeeper.
const RECONNECT_BLOCKED_MS: u64 = 200;
/// Duration of a period without a quorum, in milliseconds.
const NO_QUORUM_MS: u64 = 1000;
/// Maximum time to wait for the servers to recover from one fault.
const RECOVERY_TIMEOUT: Duration = Duration::from_secs(20);

/// Verb of the steps that lose a response.
const DROP_RESPONSE: &str = "drop-response";

/// The writes whose responses are lost, one of each group per round: operations and create mode.
const LOST_RESPONSE_WRITE_GROUPS: [(&[&str], Option<&str>); 5] = [
    (&["create"], Some("ephemeral-sequential")),
    (&["create"], Some("ephemeral")),
    (&["create"], Some("persistent-sequential")),
    (&["setData", "multi"], None),
    (&["create", "delete"], None),
];

/// A fault of the default rotation.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum ApplicationFault {
    /// Writes are applied, and their responses are lost.
    DropResponse,
    /// The leader is killed, and all clients are disconnected.
    Election,
    /// One client is disconnected, and kept away until its session has expired.
    Expire,
    /// A majority of the servers is killed for a while.
    NoQuorum,
    /// All servers are down for longer than the session timeout.
    Outage,
    /// The leader is killed. `leaderGapMaxMs` determines which clients are disconnected.
    KillLeader,
}

impl ApplicationFault {
    /// The faults that `zklab test` injects by default.
    pub const DEFAULT: [Self; 5] = [
        Self::DropResponse,
        Self::Election,
        Self::Expire,
        Self::NoQuorum,
        Self::Outage,
    ];

    /// Returns the fault's name on the command line.
    pub fn name(self) -> &'static str {
        match self {
            Self::DropResponse => "drop-response",
            Self::Election => "election",
            Self::Expire => "expire",
            Self::NoQuorum => "no-quorum",
            Self::Outage => "outage",
            Self::KillLeader => "kill-leader",
        }
    }
}

impl FromStr for ApplicationFault {
    type Err = String;

    fn from_str(name: &str) -> Result<Self, String> {
        let all = Self::DEFAULT.into_iter().chain([Self::KillLeader]);
        all.clone().find(|one| one.name() == name).ok_or_else(|| {
            let names = all.map(Self::name).collect::<Vec<_>>().join(", ");
            format!("unknown fault {name:?}; without --sweep, use one of {names}")
        })
    }
}

/// Returns the length of an outage that outlasts this session timeout.
pub(crate) fn outage_duration(timeout: Duration) -> Duration {
    timeout.min(ABSENCE_MAX) + Duration::from_secs(1)
}

/// Executes a scenario step on a lab.
pub(crate) async fn call_step(
    lab: &Lab,
    action: &str,
    options: &StepOptions,
) -> Result<(), LabError> {
    let last_node = lab.nodes.iter().map(|node| node.0).max().unwrap_or(1);
    let step = step::parse(action, options, last_node);
    let step = step.map_err(|error| LabError::usage(error.cause))?;
    lab.call::<Value>(Request::Fault(step.request))
        .await
        .map(drop)
}

/// Returns the sessions that applications have opened through the relay, if the servers list them.
async fn application_sessions(lab: &Lab) -> Option<Vec<SessionStatus>> {
    let request = Request::Fault(FaultRequest::Client(ClientRequest::Sessions));
    let mut sessions = lab.call::<SessionsReport>(request).await.ok()?.sessions;
    sessions.retain(|one| one.app.as_ref().is_some_and(|app| app != WORKLOAD_APP_NAME));
    Some(sessions)
}

/// Expires a session whose client `rule` keeps away, and then lets the client reconnect.
///
/// # Errors
/// Fails if the session may still exist.
pub(crate) async fn expire_absent_session(
    lab: &Lab,
    session: HexSessionId,
    rule: &str,
) -> Result<(), LabError> {
    let options = StepOptions::default();
    let ended = call_step(lab, &format!("expire session {session}"), &options).await;

    sleep(ABSENCE_AFTER_EXPIRY).await;
    // Ignore the error: the user may have healed.
    let _ = call_step(lab, &format!("heal {rule}"), &options).await;

    // The step also fails if the servers have expired the session, but then no rule has its error.
    let Err(error) = ended else {
        return Ok(());
    };
    let request = Request::Fault(FaultRequest::Client(ClientRequest::Rules));
    let rules = lab.call::<RulesReport>(request).await?.rules;
    match (rules.iter()).any(|rule| rule.error.as_ref() == Some(&error.cause)) {
        true => Err(LabError::environment(error.cause)),
        false => Ok(()),
    }
}

/// The faults that repeat while the user's command runs.
#[derive(Clone, Debug)]
pub struct FaultRotation {
    /// The faults of one round.
    pub faults: Vec<ApplicationFault>,
    /// Maximum time between the recovery from one fault and the next fault.
    pub max_time_between_faults: Duration,
}

/// A live session of an application.
#[derive(Debug)]
struct LiveSession {
    app: String,
    /// Number of the session's open connection, or 0 for one from before this run.
    connection: Option<u64>,
    /// When the session first connected, in microseconds on the lab's timeline.
    since_us: u64,
    timeout: Duration,
    has_watched: bool,
    /// When the session first had an ephemeral znode or a watch that it knew of.
    stateful_since_us: Option<u64>,
    orphan: Option<OrphanedZnode>,
}

/// Ephemeral znode whose create response was lost.
#[derive(Debug)]
struct OrphanedZnode {
    path: String,
    /// Until when the znode defers an expiry.
    defers_until: Instant,
    /// Whether the client has created a sibling instead of looking for the znode.
    is_replaced: bool,
}

impl LiveSession {
    fn is_connection_of(&self, app: &str) -> bool {
        self.app == app && self.connection.is_some()
    }

    fn observe(&mut self, record: &TraceRecord) {
        if record.kind == TraceKind::Close {
            // An older connection may close after the session has moved to a new one.
            self.connection.take_if(|number| *number <= record.conn);
        }

        let op = traffic::op(record);
        let path = traffic::path(record);
        let mode = record.mode.as_deref();
        let sets_watch = traffic::sets_watch(record) && !path.starts_with("/zookeeper/");
        self.has_watched |= sets_watch;
        if record.kind != TraceKind::Response {
            return;
        }

        if record.dropped && traffic::is_ephemeral(mode) {
            let deferral = if traffic::is_sequential(mode) {
                ORPHAN_LOCK_EXPIRY_DEFERRAL
            } else {
                FIXED_NAME_EXPIRY_DEFERRAL
            };
            self.orphan = record.created.clone().map(|path| OrphanedZnode {
                path,
                defers_until: Instant::now() + deferral,
                is_replaced: false,
            });
        } else if let Some(orphan) = self.orphan.as_mut().filter(|orphan| !orphan.is_replaced) {
            let parent = traffic::parent(&orphan.path);
            orphan.is_replaced = traffic::is_sequential(mode) && traffic::parent(path) == parent;
            if op == "getChildren" && path == parent {
                self.orphan = None;
                self.stateful_since_us = Some(record.t_us);
            }
        }

        if sets_watch || traffic::is_ephemeral(mode) {
            self.stateful_since_us.get_or_insert(record.t_us);
        }
    }
}

/// Session whose client is being kept away.
#[derive(Debug)]
struct PendingExpiry {
    session: HexSessionId,
    app: String,
    rule: String,
    due: Instant,
}

/// Injector of a [`FaultRotation`] into one lab.
#[derive(Debug)]
pub(super) struct FaultInjector {
    executor: Arc<Executor>,
    rotation: FaultRotation,
    /// Names of the applications, including the command's.
    apps: Vec<String>,
    prng: Prng,
    trace: Option<TraceFollower>,
    /// The applications that have had a session in this run.
    connected_apps: BTreeSet<String>,
    /// The faults that each application has met.
    reached: HashSet<(String, ApplicationFault)>,
    /// Becomes true when the workload of a service has ended and the round must be completed.
    is_completing: watch::Receiver<bool>,
    is_first_expiry_due: bool,
    pending_expiries: Vec<PendingExpiry>,
    /// The last expiry or outage, and the earliest time for the next one.
    last_long_fault: (ApplicationFault, Instant),
    sessions: HashMap<HexSessionId, LiveSession>,
    ephemerals: Ephemerals,
    /// The id of the armed rule of each application and write group.
    armed_rule_ids: HashMap<(String, usize), String>,
}

impl FaultInjector {
    /// Creates an injector that follows the trace file, and arms its rules.
    pub(crate) async fn start(
        executor: &Arc<Executor>,
        rotation: &FaultRotation,
        mut apps: Vec<String>,
        trace: &Path,
        is_completing: watch::Receiver<bool>,
    ) -> Self {
        apps.push(OTHER_CLIENTS_APP_NAME.to_owned());
        let mut injector = Self {
            prng: Prng::new(executor.plan.seed.0),
            executor: Arc::clone(executor),
            rotation: rotation.clone(),
            apps,
            trace: TraceFollower::open(trace).ok(),
            connected_apps: BTreeSet::new(),
            reached: HashSet::new(),
            is_completing,
            is_first_expiry_due: rotation.faults.contains(&ApplicationFault::Expire),
            pending_expiries: Vec::new(),
            last_long_fault: (ApplicationFault::Outage, Instant::now()),
            sessions: HashMap::new(),
            ephemerals: Ephemerals::default(),
            armed_rule_ids: HashMap::new(),
        };

        injector.find_existing_sessions().await;
        injector.arm_drop_response_rules().await;
        injector
    }

    /// Finds the sessions from before this run. The trace shows their state, but may no longer have
    /// their handshakes.
    async fn find_existing_sessions(&mut self) {
        self.read_trace();
        if let Some(listed) = application_sessions(&self.executor.lab).await {
            self.sessions
                .retain(|id, _| listed.iter().any(|one| one.id == *id));
            for session in listed.iter().filter(|one| one.server.is_some()) {
                let has_state = !session.ephemerals.is_empty();
                self.sessions.entry(session.id).or_insert(LiveSession {
                    app: session.app.clone().unwrap_or_default(),
                    connection: Some(0),
                    since_us: 0,
                    timeout: Duration::from_millis(session.timeout_ms.unwrap_or(0)),
                    has_watched: has_state,
                    stateful_since_us: has_state.then_some(0),
                    orphan: None,
                });
            }
        }
        self.connected_apps = self.sessions.values().map(|one| one.app.clone()).collect();
    }

    /// Injects faults until the executor is stopped or the round is completed, and then removes the
    /// rules that did not fire.
    pub(crate) async fn run(mut self) -> UnreachedFaults {
        let mut faults = self.rotation.faults.clone();
        // The rules are already armed, so their turn is at the end of a round.
        faults.sort_by_key(|fault| *fault == ApplicationFault::DropResponse);
        let every_us =
            u64::try_from(self.rotation.max_time_between_faults.as_micros()).unwrap_or(u64::MAX);

        let mut turn = 0;
        while !faults.is_empty() {
            if self.connected_apps.is_empty() {
                self.follow_trace_for(self.rotation.max_time_between_faults, true)
                    .await;
                if !self.connected_apps.is_empty() {
                    turn = 0;
                }
            }

            // The first round is faster, so that a short test meets every fault.
            let longest_us = if turn < faults.len() {
                every_us / 3
            } else {
                every_us
            };
            let gap = Duration::from_micros(self.prng.between(every_us / 6, longest_us));
            if !self.follow_trace_for(gap, false).await {
                break;
            }

            if *self.is_completing.borrow() {
                self.complete_round().await;
                break;
            }
            self.inject_if_due(faults[turn % faults.len()]).await;
            turn += 1;
        }

        let absences = self.pending_expiries.iter().map(|expiry| &expiry.rule);
        for id in self.armed_rule_ids.values().chain(absences) {
            // The rule may have fired meanwhile, and is then already gone.
            let action = format!("heal {id}");
            let _ = call_step(&self.executor.lab, &action, &StepOptions::default()).await;
        }

        // This request flushes the trace.
        let rules = Request::Fault(FaultRequest::Client(ClientRequest::Rules));
        let _ = self.executor.lab.call::<Value>(rules).await;
        self.read_trace();
        self.unreached_faults()
    }

    /// Sleeps. Returns false, early, if the executor is stopped.
    async fn sleep_unless_stopped(&self, duration: Duration) -> bool {
        tokio::select! {
            biased;
            () = self.executor.stopped() => false,
            () = sleep(duration) => true,
        }
    }

    /// Follows the trace for `duration`, or only until the first session if `is_until_session`. The
    /// first expiry starts here, as soon as a session has an ephemeral znode or a watch to lose.
    /// Returns early if the workload of a service has ended, and false if the executor is stopped.
    async fn follow_trace_for(&mut self, duration: Duration, is_until_session: bool) -> bool {
        let begin = Instant::now();
        loop {
            self.read_trace();
            if self.is_first_expiry_due {
                self.is_first_expiry_due = !self.expire_most_stateful_session(true).await;
            }
            let is_due = |expiry: &PendingExpiry| expiry.due <= Instant::now();
            while let Some(at) = self.pending_expiries.iter().position(is_due) {
                let expiry = self.pending_expiries.remove(at);
                let ended = expire_absent_session(&self.executor.lab, expiry.session, &expiry.rule);
                if ended.await.is_ok() {
                    self.reached.insert((expiry.app, ApplicationFault::Expire));
                }
            }
            let left = duration.saturating_sub(begin.elapsed());
            let is_over = left.is_zero()
                || (is_until_session && !self.connected_apps.is_empty())
                || *self.is_completing.borrow();
            let is_running = self.sleep_unless_stopped(left.min(POLL_INTERVAL)).await;
            if is_over || !is_running {
                return is_running;
            }
        }
    }

    fn read_trace(&mut self) {
        let Some(mut reader) = self.trace.take() else {
            return;
        };
        // An unreadable trace shows no sessions, and the result then reports that.
        let _ = reader.read_available(|record| self.observe(&record));
        self.trace = Some(reader);
    }

    /// Returns the time on the system clock to which the times in the trace are relative.
    fn trace_origin_us(&self) -> u64 {
        let lab = &self.executor.lab;
        (lab.existing()).map_or(lab.start_us, |lab| lab.start_us)
    }

    fn observe(&mut self, record: &TraceRecord) {
        let armed = self.armed_rule_ids.len();
        self.armed_rule_ids
            .retain(|_, id| Some(&*id) != record.rule.as_ref());
        if self.armed_rule_ids.len() < armed {
            let lab = &self.executor.lab;
            let origin_us = self.trace_origin_us();
            let action = format!(
                "{DROP_RESPONSE} {} {}",
                traffic::op(record),
                traffic::path(record)
            );
            let name = ApplicationFault::DropResponse;
            self.reached.insert((record.app.clone(), name));
            self.record(
                lab.to_timeline_us(origin_us + record.t_us),
                name,
                &action,
                Ok(()),
            );
        }

        let Some(id) = record.session.filter(|_| is_from_application(record)) else {
            return;
        };
        self.ephemerals.observe(record);

        if completes_handshake(record) {
            self.connected_apps.insert(record.app.clone());
            let session = self.sessions.entry(id).or_insert(LiveSession {
                app: record.app.clone(),
                connection: None,
                since_us: record.t_us,
                timeout: Duration::from_millis(record.timeout_ms.unwrap_or(0)),
                has_watched: false,
                stateful_since_us: None,
                orphan: None,
            });
            session.connection = Some(record.conn);
        } else if is_expiry(record)
            || traffic::op(record) == "closeSession"
            || record.by.as_deref() == Some("client")
        {
            // A client that closed its connection may have exited. Otherwise its session returns
            // at the reconnect.
            self.sessions.remove(&id);
        } else if let Some(session) = self.sessions.get_mut(&id) {
            session.observe(record);
        }
    }

    async fn inject_if_due(&mut self, fault: ApplicationFault) {
        let is_long = matches!(fault, ApplicationFault::Expire | ApplicationFault::Outage);
        if !is_long || self.is_turn_of(fault) {
            self.inject_now(fault).await;
        }
    }

    async fn inject_now(&mut self, fault: ApplicationFault) {
        self.read_trace();
        if !matches!(
            fault,
            ApplicationFault::DropResponse
                | ApplicationFault::Expire
                | ApplicationFault::KillLeader
        ) {
            let connected = self
                .sessions
                .values()
                .filter(|session| session.connection.is_some());
            (self.reached).extend(connected.map(|session| (session.app.clone(), fault)));
        }

        match fault {
            ApplicationFault::DropResponse => self.arm_drop_response_rules().await,
            ApplicationFault::Expire => {
                self.expire_most_stateful_session(false).await;
            }
            ApplicationFault::Outage => {
                let timeouts = self.sessions.values().map(|session| session.timeout);
                if let Some(duration) = timeouts.max().map(outage_duration) {
                    self.start_long_fault(fault, duration);
                    let ms = u64::try_from(duration.as_millis()).unwrap_or(u64::MAX);
                    self.kill_and_await_recovery(fault, "kill all", ms).await;
                }
            }
            ApplicationFault::NoQuorum => {
                self.kill_and_await_recovery(fault, "kill majority", NO_QUORUM_MS)
                    .await
            }
            ApplicationFault::KillLeader => self.kill_leader().await,
            ApplicationFault::Election => {
                for app in self.apps.clone() {
                    let disconnect = ClientFault {
                        app: Some(app),
                        outage_ms: RECONNECT_BLOCKED_MS,
                        ..ClientFault::new(ClientAction::Disconnect)
                    };
                    self.inject_client_fault(fault, disconnect).await;
                }
                self.kill_and_await_recovery(fault, "kill leader", LEADER_RESTART_MS)
                    .await;
            }
        }
    }

    /// Kills the leader. The fault has reached the applications that lost a connection.
    async fn kill_leader(&mut self) {
        let fault = ApplicationFault::KillLeader;
        let sessions = self.sessions.iter();
        let before = Vec::from_iter(
            sessions.filter_map(|(id, one)| Some((*id, one.app.clone(), one.connection?))),
        );
        self.kill_and_await_recovery(fault, "kill leader", LEADER_RESTART_MS)
            .await;
        self.read_trace();
        for (id, app, connection) in before {
            if self.sessions.get(&id).and_then(|one| one.connection) != Some(connection) {
                self.reached.insert((app, fault));
            }
        }
    }

    /// Returns true if an expiry or an outage may start. The two alternate, and leave time between
    /// them in which the application can make progress.
    fn is_turn_of(&self, fault: ApplicationFault) -> bool {
        let (last, next_at) = self.last_long_fault;
        let has_both = [ApplicationFault::Expire, ApplicationFault::Outage]
            .iter()
            .all(|one| self.rotation.faults.contains(one));
        Instant::now() >= next_at && (last != fault || !has_both)
    }

    fn start_long_fault(&mut self, fault: ApplicationFault, duration: Duration) {
        self.last_long_fault = (fault, Instant::now() + duration * 3 / 2);
    }

    /// Arms a rule for each write group that has none.
    async fn arm_drop_response_rules(&mut self) {
        let name = ApplicationFault::DropResponse;
        if !self.rotation.faults.contains(&name) {
            return;
        }

        for app in self.apps.clone() {
            for (group, (ops, mode)) in LOST_RESPONSE_WRITE_GROUPS.into_iter().enumerate() {
                // The first writes of the last group usually only set the test up.
                let is_last = group + 1 == LOST_RESPONSE_WRITE_GROUPS.len();
                let nth = if is_last { self.prng.between(4, 12) } else { 1 };
                let key = (app.clone(), group);
                if self.armed_rule_ids.contains_key(&key) {
                    continue;
                }

                let rule = ClientFault {
                    ops: ops.iter().map(ToString::to_string).collect(),
                    mode: mode.map(str::to_owned),
                    // A write that failed changed nothing, so its retry cannot reveal a bug.
                    successful: true,
                    app: Some(app.clone()),
                    nth: u32::try_from(nth).unwrap_or(1),
                    ..ClientFault::new(ClientAction::DropResponse)
                };
                let id = self.inject_client_fault(name, rule).await;
                self.armed_rule_ids.extend(id.map(|id| (key, id)));
            }
        }
    }

    /// Returns the sessions, first those that have most to lose: the one with the oldest ephemeral
    /// znode, which holds a lock, then those with watches, and then the oldest.
    fn sessions_by_state(&self) -> Vec<HexSessionId> {
        let mut ranked = Vec::from_iter(self.sessions.iter().map(|(id, session)| {
            let oldest_us = self.ephemerals.oldest_us(*id).unwrap_or(u64::MAX);
            (oldest_us, !session.has_watched, session.since_us, *id)
        }));
        ranked.sort_unstable();
        ranked.into_iter().map(|(.., id)| id).collect()
    }

    /// Starts the expiry of the session that has most to lose. If `needs_state`, that session must
    /// have an ephemeral znode or a watch. Returns true if it has disconnected a client.
    async fn expire_most_stateful_session(&mut self, needs_state: bool) -> bool {
        let now_us = zklab_base::clock::now_us().saturating_sub(self.trace_origin_us());
        for id in self.sessions_by_state() {
            let session = &self.sessions[&id];
            let is_spared = session.orphan.as_ref().is_some_and(|orphan| {
                let mut owned = self.ephemerals.owned_by(Some(id));
                Instant::now() < orphan.defers_until && owned.any(|(path, _)| path == orphan.path)
            });
            let has_state = (session.stateful_since_us)
                .is_some_and(|since_us| since_us + FIRST_EXPIRY_DELAY_US <= now_us);
            // Another session is no substitute: only the expiry of the holder tests a lock.
            if is_spared || needs_state && !has_state {
                return false;
            }
            if self.start_expiry(id).await {
                return true;
            }
            if needs_state {
                return false;
            }
        }
        false
    }

    /// Keeps a client away for its session timeout. Returns false if the client has no connection.
    async fn start_expiry(&mut self, id: HexSessionId) -> bool {
        let disconnect = ClientFault {
            session: Some(id),
            outage_ms: ClientFault::UNTIL_HEALED_MS,
            ..ClientFault::new(ClientAction::Disconnect)
        };
        let name = ApplicationFault::Expire;
        let Some(rule) = self.inject_client_fault(name, disconnect).await else {
            return false;
        };
        let session = (self.sessions.remove(&id)).expect("the caller names a live session");
        let absence = session.timeout.min(ABSENCE_MAX);
        self.pending_expiries.push(PendingExpiry {
            session: id,
            app: session.app,
            rule,
            due: Instant::now() + absence,
        });
        self.start_long_fault(name, absence);
        true
    }

    /// Injects a client fault and returns its id, or `None` if it hit no client.
    async fn inject_client_fault(
        &self,
        name: ApplicationFault,
        fault: ClientFault,
    ) -> Option<String> {
        let (lab, text) = (&self.executor.lab, fault.to_string());
        let (t_us, is_immediate) = (lab.timeline_now_us(), fault.is_immediate());
        let request = Request::Fault(FaultRequest::Client(ClientRequest::Inject {
            fault,
            wait_ms: None,
        }));
        let report = lab.call::<Value>(request).await.ok()?;
        if is_immediate {
            self.record(t_us, name, &text, Ok(()));
        }
        report["id"].as_str().map(str::to_owned)
    }

    /// Kills servers, and waits until they have restarted and the ensemble has recovered.
    async fn kill_and_await_recovery(&self, name: ApplicationFault, action: &str, restart_ms: u64) {
        let options = StepOptions {
            restart_after_us: Some(restart_ms * 1000),
            ..StepOptions::default()
        };
        let t_us = self.executor.lab.timeline_now_us();
        let result = call_step(&self.executor.lab, action, &options).await;
        self.record(t_us, name, action, result.map_err(|error| error.cause));
        if self
            .sleep_unless_stopped(Duration::from_millis(restart_ms))
            .await
        {
            tokio::select! {
                _ = self.executor.wait_converged(None, None) => {}
                () = self.executor.stopped() => {}
            }
        }
    }

    fn record(&self, t_us: u64, name: ApplicationFault, action: &str, result: Result<(), String>) {
        self.executor.records().schedule.push(ScheduleLine {
            t_us,
            step: name.name().to_owned(),
            do_: action.into(),
            resolved: action.into(),
            ok: result.is_ok(),
            text: result.err().unwrap_or_else(|| "done".to_owned()),
        });
    }
}

/// Removes the events of the rules that lose responses. Such a rule is armed for a long time, but
/// its fault is only the instant at which it fires, and the schedule records that.
pub(crate) fn remove_rule_events(events: &mut Vec<LabEvent>) {
    events.retain(|event| match &event.kind {
        LabEventKind::FaultOn(fault) | LabEventKind::FaultOff(fault) => {
            !fault.fault.starts_with(DROP_RESPONSE)
        }
        _ => true,
    });
}

/// Counts the responses that the rotation lost, given the descriptions of a run's steps.
pub fn count_lost_responses(story: &[String]) -> usize {
    story
        .iter()
        .filter(|step| step.starts_with(DROP_RESPONSE))
        .count()
}
