//! Resets a lab that outlives the runs of a swept test, without breaking the clients that do too.
//!
//! Such a client may remember something about the data, for example that it has created its
//! namespace. The data on which a test is repeatable is therefore found by trying: the sweep runs
//! the test without faults on each of the [`SharedLab::start_states`] until it passes.

use std::collections::{BTreeSet, HashSet};
use std::net::SocketAddr;
use std::path::PathBuf;
use std::time::Duration;

use tokio::time::{Instant, sleep};
use zkd_proto::ids::SessionId;
use zklab_base::error::LabError;
use zklab_ensemble::fault::client::{ClientRequest, RulesReport, SessionsReport};
use zklab_ensemble::fault::request::FaultRequest;
use zklab_ensemble::supervisor::protocol::{LabInfo, Request};
use zklab_net::probe::session::SessionError;
use zklab_net::relay::{HexSessionId, SessionStatus, TraceRecord};
use zklab_net::traffic;

use super::injection::{Injection, RequestFault};
use super::saved_tree::{Fidelity, SavedTree, TreeEditor};
use crate::ExistingLab;
use crate::lab::Lab;

/// Longest wait for the servers to serve again, or for the clients to reconnect.
const RECOVERY_TIMEOUT: Duration = Duration::from_secs(10);
/// Time without traffic after which the clients have reacted to a restore.
const QUIET_PERIOD: Duration = Duration::from_millis(30);
/// Longest wait for that, because a client may poll.
const QUIET_TIMEOUT: Duration = Duration::from_millis(500);

/// A running lab, and the data that it had when the sweep first saw it.
#[derive(Debug)]
pub(super) struct SharedLab {
    lab: Lab,
    addresses: Vec<SocketAddr>,
    trace_file: PathBuf,
    initial: Result<SavedTree, String>,
    /// The znodes that clients have created as containers, which a `Stat` does not show.
    containers: HashSet<String>,
    /// The sessions that were connected at the start of the latest run.
    connected: BTreeSet<HexSessionId>,
    /// Why the data could not be restored, if that has happened.
    pub(super) problem: Option<String>,
}

/// Data with which each run starts.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct StartState {
    tree: SavedTree,
    fidelity: Fidelity,
}

impl SharedLab {
    /// Saves the data of a lab. Fails if the lab is not running.
    pub(super) async fn attach(name: &str) -> Result<Self, LabError> {
        let lab = Lab::attach(&ExistingLab::inspect(name)?)?;
        let info: LabInfo = lab.call(Request::Info).await?;
        let addresses = info.addresses()?;
        let relay = (info.relay).ok_or_else(|| LabError::environment("the lab has no relay"))?;
        let initial = async { read(TreeEditor::open(&addresses, &lab.login()).await?).await }.await;
        Ok(Self {
            lab,
            addresses,
            trace_file: relay.trace,
            initial: initial.map_err(|error| error.to_string()),
            containers: HashSet::new(),
            connected: BTreeSet::new(),
            problem: None,
        })
    }

    pub(super) fn name(&self) -> &str {
        &self.lab.name
    }

    /// Returns the data on which a test may be repeatable, given the trace of its first run, which
    /// has just ended. The initial data comes first, and the data that the run has left comes last.
    pub(super) async fn start_states(&mut self, trace: &[TraceRecord]) -> Vec<StartState> {
        self.add_containers(trace);
        let left =
            async { read(TreeEditor::open(&self.addresses, &self.lab.login()).await?).await }.await;
        let (initial, left) = match (&self.initial, left.map_err(|error| error.to_string())) {
            (Ok(initial), Ok(left)) => (initial, left),
            (Err(error), _) => return self.give_up(error.clone()),
            (_, Err(error)) => return self.give_up(error),
        };
        let extended = initial.with_containers(&left, &self.containers);
        let mut states = Vec::new();
        for fidelity in [Fidelity::Contents, Fidelity::Counters] {
            let trees = [initial.clone(), extended.clone()];
            states.extend(trees.map(|tree| StartState { tree, fidelity }));
        }
        states.push(StartState {
            tree: left,
            fidelity: Fidelity::Contents,
        });
        states.dedup();
        states
    }

    /// Restores the data, and waits until the clients have reconnected and reacted.
    pub(super) async fn reset(&mut self, state: &StartState) {
        // A client that reconnects later could send a request of the previous run again.
        self.await_clients().await;
        let restore = async {
            let mut editor = TreeEditor::open(&self.addresses, &self.lab.login()).await?;
            let result = editor.restore(&state.tree, &self.containers, state.fidelity);
            let result = result.await;
            editor.close().await;
            result
        };
        let problem = match restore.await {
            Ok(path) => path.map(|path| format!("{path} differed")),
            Err(error) => Some(error.to_string()),
        };
        self.problem = self.problem.take().or(problem);
        self.await_clients().await;
    }

    /// Returns the connected sessions that must not end: those that own a znode of `state`, and
    /// those whose client may not open a new session.
    pub(super) fn irreplaceable_sessions(
        &self,
        state: &StartState,
        trace: &[TraceRecord],
        are_replaced: bool,
    ) -> BTreeSet<HexSessionId> {
        // Curator replaces its sessions, and reads this znode in each. Plain clients do neither.
        let reads = trace.iter();
        let reads = reads.filter(|record| traffic::path(record) == "/zookeeper/config");
        let of_curator = HashSet::<_>::from_iter(reads.filter_map(|record| record.session));
        let is_irreplaceable = |id: &HexSessionId| {
            state.tree.has_ephemeral_of(SessionId(id.0))
                || !are_replaced && !of_curator.contains(id)
        };
        let sessions = self.connected.iter().copied();
        sessions.filter(is_irreplaceable).collect()
    }

    fn give_up(&mut self, problem: String) -> Vec<StartState> {
        self.problem = Some(problem);
        Vec::new()
    }

    fn add_containers(&mut self, trace: &[TraceRecord]) {
        for write in trace.iter().flat_map(traffic::applied_writes) {
            match write.mode {
                Some("container") => drop(self.containers.insert(write.path.to_owned())),
                Some(_) => drop(self.containers.remove(write.path)),
                None => {}
            }
        }
    }

    /// Waits until the servers serve, each session is connected again or replaced, and the traffic
    /// has stopped.
    async fn await_clients(&mut self) {
        let quiet_deadline = Instant::now() + QUIET_TIMEOUT;
        let deadline = Instant::now() + RECOVERY_TIMEOUT;
        let mut length = self.trace_length().await;
        loop {
            sleep(QUIET_PERIOD).await;
            let request = Request::Fault(FaultRequest::Client(ClientRequest::Sessions));
            let sessions = self.lab.call::<SessionsReport>(request).await;
            let sessions = sessions.map(|report| report.sessions).ok();
            let previous = std::mem::replace(&mut length, self.trace_length().await);
            let is_quiet = previous == length || Instant::now() >= quiet_deadline;
            let has_recovered =
                (sessions.as_ref()).is_some_and(|it| has_recovered(&self.connected, it));
            if is_quiet && has_recovered || Instant::now() >= deadline {
                self.connected = connected(&sessions.unwrap_or_default()).collect();
                return;
            }
        }
    }

    async fn trace_length(&self) -> Option<u64> {
        // The request flushes the trace.
        let request = Request::Fault(FaultRequest::Client(ClientRequest::Rules));
        self.lab.call::<RulesReport>(request).await.ok()?;
        Some(std::fs::metadata(&self.trace_file).ok()?.len())
    }
}

/// Returns true if the fault, aimed as in `trace`, could end one of these sessions.
pub(super) fn ends_any(
    injection: &Injection,
    trace: &[TraceRecord],
    sessions: &BTreeSet<HexSessionId>,
) -> bool {
    match injection.fault {
        // Newer Java clients give up their session if an outage outlasts its timeout.
        RequestFault::Outage => !sessions.is_empty(),
        RequestFault::Expire | RequestFault::PauseClient => {
            let requests = trace.iter();
            let mut requests = requests.filter(|it| {
                injection
                    .kind
                    .count_selected_requests(std::slice::from_ref(it))
                    > 0
            });
            let target = requests.nth(injection.nth as usize - 1);
            target
                .and_then(|it| it.session)
                .is_some_and(|id| sessions.contains(&id))
        }
        _ => false,
    }
}

/// Returns true if each of the `earlier` sessions is connected, or has ended and a new one is.
fn has_recovered(earlier: &BTreeSet<HexSessionId>, sessions: &[SessionStatus]) -> bool {
    let is_away = |it: &SessionStatus| it.server.is_none() && earlier.contains(&it.id);
    connected(sessions).count() >= earlier.len() && !sessions.iter().any(is_away)
}

/// Returns the sessions that are connected through the relay.
fn connected(sessions: &[SessionStatus]) -> impl Iterator<Item = HexSessionId> {
    let sessions = sessions.iter();
    let connected = sessions.filter(|it| it.server.is_some() && it.app.is_some());
    connected.map(|it| it.id)
}

async fn read(mut editor: TreeEditor) -> Result<SavedTree, SessionError> {
    let tree = editor.read().await;
    editor.close().await;
    tree
}
