//! A running ensemble: its nodes, their network, their processes and the state that they report.
//!
//! The module is event-driven. Process exits, event feed lines and probe responses update one
//! [`ReportedState`] per node, and [`Ensemble::wait_until`] re-evaluates its condition after every
//! event. The lab uses these cached states for its own timing. The status shown to the user comes
//! from new probes instead (`status_probe`).

mod account;
pub(crate) mod action_scope;
pub mod apps;
pub mod catch_up;
pub mod client_waits;
pub mod event_log;
pub mod faults;
mod members;
mod node_settings;
pub mod poll;
pub mod progress;
mod quorum;
mod relay;
mod roles;
pub mod select;
pub mod status;
pub mod status_probe;
pub(crate) mod target;

use std::collections::BTreeMap;
use std::path::PathBuf;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, OnceLock};
use std::time::Duration;

use nix::sys::signal::Signal;
use serde::{Deserialize, Serialize};
use tokio::process::Child;
use tokio::sync::watch;
use tokio::time::Instant;
use zkd_proto::event::FeedLine;
use zkd_proto::log;
use zklab_account::epochs::EpochTracker;
use zklab_account::sources::shows_present_state;
use zklab_base::clock::now_us;
use zklab_base::error::{ErrorContext, LabError};
use zklab_base::event::{EventSource, FaultKind, HexZxid, LabEventKind, Role};
use zklab_base::exit_reason::ExitReason;
use zklab_base::id::NodeId;
use zklab_net::links::Network;
use zklab_net::links::waits::WaitMeter;
use zklab_net::probe::feed::FeedReader;
use zklab_net::probe::login::Login;
use zklab_net::relay::Relay;

use self::account::LiveAccount;
use self::apps::{App, AppRequest};
use self::event_log::EventLog;
use self::faults::FaultRegistry;
use self::members::LabNodes;
use self::node_settings::NodeSettings;
use self::target::Target;
use crate::clock_skew::{self, Skew, TimedWaitHandler};
use crate::disk::older_copies::OlderCopies;
use crate::disk::{InterceptMode, NodeDisk};
use crate::node::process::ProcessHandle;
use crate::node::{EffectiveConfig, NodeSpec, ServerKind, Settings, VotingRole, config, process};

/// Grace period for the processes of a start script to exit after the script itself has exited.
const DESCENDANT_EXIT_TIMEOUT: Duration = Duration::from_secs(8);
/// Interval between checks for whether a start script's remaining processes have exited.
const DESCENDANT_POLL_INTERVAL: Duration = Duration::from_millis(5);
/// Interval at which the small files of a running server are copied.
const OLDER_COPY_INTERVAL: Duration = Duration::from_millis(500);
/// Maximum time to wait for a process to exit after SIGKILL.
const REAP_TIMEOUT: Duration = Duration::from_secs(10);

/// Requested configuration of a lab, apart from its node list.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct LabSpec {
    /// Name of the lab.
    pub name: String,
    /// The servers' `tickTime`, in milliseconds.
    pub tick_ms: u64,
    /// Parent of the nodes' directories.
    pub data_dir: PathBuf,
    /// Whether `zklab down` keeps the data directory.
    pub keep_data: bool,
    /// Which file system calls are intercepted. Simulating a power loss requires interception of
    /// fsync.
    #[serde(default)]
    pub disks: InterceptMode,
    /// Whether the servers' waits with an absolute deadline follow a skewed wall clock.
    #[serde(default)]
    pub follows_clocks: bool,
    /// Number of sites in the link profile, or 0 without one.
    #[serde(default)]
    pub site_count: usize,
    /// Whether the lab is used for a benchmark, in which case healthy servers are not polled.
    #[serde(default)]
    pub is_measured: bool,
    /// Whether servers without an event feed are polled at a tenth of the normal rate.
    #[serde(default)]
    pub polls_slowly: bool,
    /// Why the lab fell back to a network without emulated links, if it did.
    #[serde(default)]
    pub no_links: Option<String>,
    /// The settings that the user gave for all servers. A restart can change those of a node.
    #[serde(default)]
    pub settings: Settings,
    /// The identity of the lab's own clients.
    #[serde(default)]
    pub login: Login,
    /// Whether the servers hold a copy of imported data, which only the lab's owner may read.
    pub has_imported_data: bool,
    /// `user:password` of the lab's super user.
    pub super_user: String,
    /// Applications to run in the lab, each with the path of its log file.
    #[serde(default)]
    pub apps: Vec<(AppRequest, PathBuf)>,
}

/// The last state that a node reported.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ReportedState {
    /// The node's process, if it is running.
    pub process: Option<ProcessHandle>,
    /// The node's role, once it has reported one.
    pub state: Option<Role>,
    /// Whether the node is serving clients.
    pub serving: bool,
    /// When the node started serving, in microseconds on the system clock.
    pub serving_us: u64,
    /// The epoch in which the node is serving.
    pub epoch: i64,
    /// The node's last zxid when it started serving.
    pub zxid: HexZxid,
    /// The candidate that the node last voted for.
    pub vote: Option<String>,
    /// The version that the server reported at startup.
    pub version: Option<String>,
    /// How the node's previous process exited.
    pub end: Option<ProcessExit>,
    /// Whether the lab has signalled the process to exit, so that its exit is expected.
    pub ending: bool,
}

/// How and when a process exited.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ProcessExit {
    /// The exit code or signal.
    pub how: ExitReason,
    /// Whether the lab had signalled the process to exit.
    pub expected: bool,
    /// Time of the exit, in microseconds on the system clock.
    pub at_us: u64,
}

/// The program and the settings of one server process.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ServerStart {
    /// When the process started, in microseconds.
    pub t_us: u64,
    /// The process's node.
    pub node: NodeId,
    /// Whether the node is a voter or an observer.
    pub membership: VotingRole,
    /// Whether the program is Apache ZooKeeper, which has no event feed.
    pub is_apache: bool,
    /// The settings, unless zkd's parser rejects them.
    pub config: Option<EffectiveConfig>,
}

/// A running lab.
#[derive(Debug)]
pub struct Ensemble {
    /// The requested configuration.
    pub spec: LabSpec,
    /// The network that connects the nodes.
    pub net: Box<dyn Network>,
    /// The log of all lab events.
    pub event_log: EventLog,
    /// When the lab was started, in microseconds on the system clock.
    pub start_us: u64,
    /// The user's applications that run in the lab.
    pub apps: Vec<App>,
    members: LabNodes,
    node_settings: Mutex<BTreeMap<NodeId, NodeSettings>>,
    relay: OnceLock<Arc<Relay>>,
    /// The meter of the clients' waits, unless the lab does not measure them.
    wait_meter: OnceLock<Arc<WaitMeter>>,
    observed: Mutex<ObservedState>,
    account: Mutex<LiveAccount>,
    faults: Mutex<FaultRegistry>,
    /// The targets that a command is terminating, once for each such command.
    terminating_targets: watch::Sender<Vec<Target>>,
    /// Whether the lab is stopping, so that no process may be started.
    is_closing: AtomicBool,
    /// When a server last made progress in loading its data, on the monotonic clock.
    last_loading_us: AtomicU64,
    /// The disks whose system calls are intercepted, by node.
    disks: Mutex<BTreeMap<NodeId, Arc<NodeDisk>>>,
    /// Earlier contents of the nodes' small files, which a disk fault can put back.
    pub(crate) older_copies: OlderCopies,
    /// Whether a disk fault has turned interception on in a lab that started without it.
    pub(crate) has_added_interception: AtomicBool,
    /// Per-node tracking of waits with a wall-clock deadline. Used only with `follows_clocks`.
    timed_waits: Mutex<BTreeMap<NodeId, Arc<TimedWaitHandler>>>,
    /// The active wall-clock skews, by node.
    clock_skews: Mutex<BTreeMap<NodeId, Skew>>,
}

/// The nodes' reported states and the facts derived from them.
#[derive(Debug)]
struct ObservedState {
    /// The last state of each node that has reported one.
    reported_states: BTreeMap<NodeId, ReportedState>,
    /// The epochs that were established.
    epochs: EpochTracker,
    /// Whether a quorum of voters is serving. `None` until the first quorum forms.
    has_serving_quorum: Option<bool>,
    /// Whether the packet decoder has understood a message between servers.
    has_wire_events: bool,
    /// The last leader whose election the packets have shown, with its epoch, until it exits.
    last_elected: Option<(NodeId, i64)>,
    /// Nodes that a restart has switched to a different server program than their spec names.
    server_overrides: BTreeMap<NodeId, ServerKind>,
    /// The starts that changed a node's program or settings, with times on the system clock.
    server_starts: Vec<ServerStart>,
}

impl Ensemble {
    /// Creates a lab without starting any process.
    #[must_use]
    pub fn new(
        spec: LabSpec,
        nodes: Vec<NodeSpec>,
        net: Box<dyn Network>,
        start_us: u64,
    ) -> Arc<Self> {
        let apps = spec.apps.iter().cloned().enumerate();
        Arc::new(Self {
            apps: apps
                .map(|(index, (app, log))| App::new(index, app, log))
                .collect(),
            account: Mutex::new(LiveAccount::new(&nodes)),
            members: LabNodes::new(nodes),
            node_settings: Mutex::default(),
            relay: OnceLock::new(),
            wait_meter: OnceLock::new(),
            has_added_interception: AtomicBool::new(false),
            event_log: EventLog::new(&spec.name, start_us),
            spec,
            net,
            start_us,
            observed: Mutex::new(ObservedState {
                reported_states: BTreeMap::new(),
                epochs: EpochTracker::default(),
                has_serving_quorum: None,
                has_wire_events: false,
                last_elected: None,
                server_overrides: BTreeMap::new(),
                server_starts: Vec::new(),
            }),
            faults: Mutex::default(),
            terminating_targets: watch::Sender::default(),
            is_closing: AtomicBool::new(false),
            last_loading_us: AtomicU64::new(0),
            disks: Mutex::default(),
            older_copies: OlderCopies::default(),
            timed_waits: Mutex::default(),
            clock_skews: Mutex::default(),
        })
    }

    /// Returns the reported states of all nodes, ordered by id.
    #[must_use]
    pub(crate) fn reported_states(&self) -> Vec<(NodeId, ReportedState)> {
        let observed = self.observed();
        let view = |id| {
            observed
                .reported_states
                .get(&id)
                .cloned()
                .unwrap_or_default()
        };
        self.ids().into_iter().map(|id| (id, view(id))).collect()
    }

    /// Returns the last state that the node reported.
    #[must_use]
    pub(crate) fn reported_state(&self, id: NodeId) -> ReportedState {
        self.with_reported_state(id, |view| view.clone())
    }

    /// Returns the serving leader or standalone server. A partitioned or paused leader keeps its
    /// role for a while, so the one with the highest epoch is chosen.
    #[must_use]
    pub(crate) fn serving_leader(&self) -> Option<(NodeId, ReportedState)> {
        self.reported_states()
            .into_iter()
            .filter(|(_, view)| view.serving && view.state.is_some_and(Role::leads))
            .max_by_key(|(_, view)| view.epoch)
    }

    /// Waits until `condition` holds or `deadline` passes. Returns whether the condition holds.
    pub async fn wait_until(&self, deadline: Instant, condition: impl Fn(&Self) -> bool) -> bool {
        let mut changes = self.event_log.subscribe();
        loop {
            if condition(self) {
                return true;
            }
            if tokio::time::timeout_at(deadline, changes.changed())
                .await
                .is_err()
            {
                return condition(self);
            }
        }
    }

    /// Prepares the directory of every node and writes its configuration.
    ///
    /// # Errors
    /// Fails if a file or directory cannot be written.
    pub(crate) fn write_configuration(&self) -> Result<(), LabError> {
        for node in self.nodes().iter() {
            config::prepare(node, self.spec.has_imported_data)?;
        }
        self.write_zoo_cfgs()
    }

    /// Starts a node's server unless it is already running. Must be called on the supervisor's main
    /// thread.
    ///
    /// # Errors
    /// Fails if the program cannot be started or the node has been removed.
    pub fn start(self: &Arc<Self>, id: NodeId) -> Result<(), LabError> {
        if self.reported_state(id).process.is_some() {
            return Ok(());
        }
        self.check_not_closing()?;
        if !self.has_node(id) {
            return Err(LabError::usage(format!(
                "{id} has been removed from the lab"
            )));
        }

        let mut node = self.node(id);
        node.server = self.server_program(id);
        let settings = &self.edited_settings(&node);
        self.store_credentials()?;
        config::provide_version_dir(&node, settings)?;

        let disk = self.disk(id)?;
        if let Some(disk) = &disk {
            self.record_disk_errors(id, disk);
        }
        self.older_copies.record(&node.data_dir());
        let waits = self.timed_waits(id);
        let spawned = process::spawn(&node, &*self.net, disk.as_ref(), waits.as_ref(), settings)?;

        let handle = spawned.handle;
        self.record_server_start(&node, handle.started_us);
        self.net.set_running(id, true);
        self.with_reported_state(id, |view| {
            *view = ReportedState {
                process: Some(handle),
                end: view.end,
                ..ReportedState::default()
            };
        });

        let pid = handle.pid();
        self.record(
            handle.started_us,
            id,
            EventSource::Proc,
            LabEventKind::NodeSpawned { pid },
        );
        self.end_faults_of(
            Target::Node(id),
            handle.started_us,
            FaultKind::ends_processes,
        );
        self.reapply_clock_skew(id, handle);

        let feed = spawned.feed.map(FeedReader::new);
        if feed.is_none() {
            tokio::spawn(Arc::clone(self).poll_until_exit(id, handle));
        }
        tokio::spawn(Arc::clone(self).follow_loading(id, handle));
        if !self.spec.is_measured {
            tokio::spawn(Arc::clone(self).record_older_copies(id, handle, node.data_dir()));
        }
        tokio::spawn(Arc::clone(self).monitor_server(id, handle, spawned.child, feed));
        Ok(())
    }

    /// Copies the small files in `root` periodically, until the node's process exits.
    async fn record_older_copies(
        self: Arc<Self>,
        id: NodeId,
        handle: ProcessHandle,
        root: PathBuf,
    ) {
        loop {
            tokio::time::sleep(OLDER_COPY_INTERVAL).await;
            if self.reported_state(id).process != Some(handle) {
                return;
            }
            self.older_copies.record(&root);
        }
    }

    fn record_disk_errors(self: &Arc<Self>, id: NodeId, disk: &NodeDisk) {
        let lab = Arc::downgrade(self);
        disk.observe_errors(move |errno| {
            if let Some(lab) = lab.upgrade() {
                let error = format!("{errno:?}");
                let kind = LabEventKind::DiskError { error };
                lab.event_log
                    .push(now_us(), Some(id), EventSource::Fault, kind);
            }
        });
    }

    /// Returns true if the node's last process received an injected disk error.
    pub(crate) fn has_disk_error(&self, id: NodeId) -> bool {
        let disks = self.disks.lock().expect("the disks mutex is not poisoned");
        (disks.get(&id)).is_some_and(|disk| disk.has_injected_io_failure())
    }

    /// Returns true if the node's last process exited in order after an injected disk error.
    pub(crate) fn is_stopped_by_disk(&self, id: NodeId) -> bool {
        let end = self.reported_state(id).end;
        end.is_some_and(|end| end.how.is_orderly()) && self.has_disk_error(id)
    }

    fn record_server_start(&self, node: &NodeSpec, t_us: u64) {
        let start = ServerStart {
            t_us,
            node: node.id,
            membership: node.membership,
            is_apache: !node.server.has_feed(),
            config: EffectiveConfig::of_node(node, &self.settings_of(node.id)),
        };

        let starts = &mut self.observed().server_starts;
        let previous = starts
            .iter()
            .rfind(|earlier| earlier.node == node.id)
            .cloned();
        if previous.is_none_or(|previous| ServerStart { t_us, ..previous } != start) {
            starts.push(start);
        }
    }

    /// Returns the starts that changed a node's program or settings, oldest first.
    pub(crate) fn server_starts(&self) -> Vec<ServerStart> {
        self.observed().server_starts.clone()
    }

    /// Rejects all later starts of processes, so that no timer revives one while the lab stops.
    pub(crate) fn forbid_process_starts(&self) {
        self.is_closing.store(true, Ordering::Relaxed);
    }

    fn check_not_closing(&self) -> Result<(), LabError> {
        if self.is_closing.load(Ordering::Relaxed) {
            let text = format!("lab {} is stopping", self.spec.name);
            return Err(LabError::environment(text));
        }
        Ok(())
    }

    /// Returns the node's tracker of wall-clock waits, or `None` if the lab does not track them.
    fn timed_waits(&self, id: NodeId) -> Option<Arc<TimedWaitHandler>> {
        let mut waits = self
            .timed_waits
            .lock()
            .expect("the timed waits mutex is not poisoned");
        let of_node = || Arc::clone(waits.entry(id).or_default());
        self.spec.follows_clocks.then(of_node)
    }

    /// Returns which disk calls of the servers are intercepted.
    pub(crate) fn intercept_mode(&self) -> InterceptMode {
        if self.has_added_interception.load(Ordering::Relaxed) {
            return InterceptMode::Writes;
        }
        self.spec.disks
    }

    /// Returns the node's intercepted disk, or `None` if the lab does not intercept disk I/O.
    ///
    /// # Errors
    /// Fails if the data directory cannot be created or read.
    pub fn disk(&self, id: NodeId) -> Result<Option<Arc<NodeDisk>>, LabError> {
        if self.intercept_mode() == InterceptMode::No {
            return Ok(None);
        }
        let mut disks = self.disks.lock().expect("the disks mutex is not poisoned");
        if let Some(disk) = disks.get(&id) {
            return Ok(Some(Arc::clone(disk)));
        }
        let dir = self.node(id).data_dir();
        // The paths of intercepted calls contain no symbolic links.
        let dir = dir.canonicalize().unwrap_or(dir);
        let disk = NodeDisk::new(&dir, self.intercept_mode())
            .doing(|| format!("cannot track writes in {}", dir.display()))?;
        disks.insert(id, Arc::clone(&disk));
        Ok(Some(disk))
    }

    /// Skews a node's wall clock, for its current process and all later ones. `None` restores the
    /// real time. Takes about 1 ms.
    ///
    /// # Errors
    /// Fails if the process cannot be patched. Nothing has changed in that case.
    pub(crate) fn set_wall_clock(&self, id: NodeId, skew: Option<Skew>) -> Result<(), LabError> {
        let mut clocks = self.clock_skews();
        if let Some(process) = self.reported_state(id).process {
            match clock_skew::set_process_skew(process.pid(), skew) {
                // The process has just exited.
                Err(_) if self.reported_state(id).process != Some(process) => {}
                other => other?,
            }
            // Patching resumes a process that was running, and may have missed a pause that was
            // just injected. Stop the process again if a pause fault is active.
            if !self
                .active_faults_on(id, |what| what == FaultKind::Pause)
                .is_empty()
            {
                process.signal(Signal::SIGSTOP)?;
            }
        }

        if let Some(waits) = self.timed_waits(id) {
            waits.set(skew);
        }
        match skew {
            Some(skew) => clocks.insert(id, skew),
            None => clocks.remove(&id),
        };
        Ok(())
    }

    /// Applies the node's clock skew, if any, to a newly started process.
    fn reapply_clock_skew(&self, id: NodeId, process: ProcessHandle) {
        let mut clocks = self.clock_skews();
        let Some(skew) = clocks.get(&id) else { return };
        if let Err(failure) = clock_skew::set_process_skew(process.pid(), Some(*skew)) {
            log::error!(%id, %failure, "failed to reapply the clock fault");
            clocks.remove(&id);
            drop(clocks);
            self.end_faults_of(Target::Node(id), now_us(), |what| what == FaultKind::Clock);
        }
    }

    /// Returns whether a process is stopped, or `None` while a clock fault may stop it to patch it.
    pub(crate) fn is_stopped_unless_patched(&self, process: ProcessHandle) -> Option<bool> {
        let _clocks = self.clock_skews.try_lock().ok()?;
        Some(process.is_stopped())
    }

    fn clock_skews(&self) -> MutexGuard<'_, BTreeMap<NodeId, Skew>> {
        self.clock_skews
            .lock()
            .expect("the clock skews mutex is not poisoned")
    }

    /// Returns the server program with which the node starts next.
    pub(crate) fn server_program(&self, id: NodeId) -> ServerKind {
        let switched = self.observed().server_overrides.get(&id).cloned();
        switched.unwrap_or_else(|| self.node(id).server)
    }

    /// Sets the server program that the node runs from its next start on.
    pub(crate) fn set_server_program(&self, id: NodeId, server: ServerKind) {
        self.observed().server_overrides.insert(id, server);
    }

    /// Sends a signal to a node's process. Returns the time of sending on the system clock.
    ///
    /// # Errors
    /// Fails if the node is down.
    pub fn signal(&self, id: NodeId, signal: Signal) -> Result<u64, LabError> {
        let terminates = !matches!(signal, Signal::SIGSTOP | Signal::SIGCONT);
        let handle = self.with_reported_state(id, |view| {
            view.ending |= terminates;
            view.process
        });
        let handle = handle.ok_or_else(|| {
            LabError::usage(format!("{id} is down")).hint(format!("`zklab start {id}` starts it"))
        })?;
        let at_us = now_us();
        handle.signal(signal)?;
        Ok(at_us)
    }

    /// Waits until the node's process has exited.
    ///
    /// # Errors
    /// Fails if the process is still running after the timeout.
    pub async fn wait_for_exit(&self, id: NodeId, timeout: Duration) -> Result<(), LabError> {
        self.wait_for_target_exit(Target::Node(id), timeout).await
    }

    /// Stops all servers and applications with SIGKILL. If `graceful` is set, sends SIGTERM first
    /// and waits up to 5 s.
    ///
    /// # Errors
    /// Fails if a process survives SIGKILL.
    pub(crate) async fn stop_all(&self, graceful: bool) -> Result<(), LabError> {
        if graceful {
            self.signal_all(Signal::SIGTERM);
            // A paused process does not handle SIGTERM until it is resumed.
            self.signal_all(Signal::SIGCONT);
            let deadline = Instant::now() + Duration::from_secs(5);
            self.wait_until(deadline, Self::has_no_processes).await;
        }
        self.signal_all(Signal::SIGKILL);
        if self
            .wait_until(Instant::now() + REAP_TIMEOUT, Self::has_no_processes)
            .await
        {
            return Ok(());
        }
        Err(
            LabError::environment("a server process did not exit after SIGKILL")
                .hint("`ps -eo pid,stat,wchan,cmd` shows where the process waits"),
        )
    }

    fn signal_all(&self, signal: Signal) {
        for id in self.ids() {
            // Ignore the error: a node that is down or exiting needs no signal.
            let _ = self.signal(id, signal);
        }
        for app in &self.apps {
            let _ = self.signal_app(app, signal);
        }
    }

    fn has_no_processes(&self) -> bool {
        let mut apps = self.apps.iter();
        apps.all(|app| app.state_snapshot().process.is_none())
            && self
                .observed()
                .reported_states
                .values()
                .all(|view| view.process.is_none())
    }

    /// Records a server's feed events until its process exits. All of them are recorded before the
    /// exit event.
    async fn monitor_server(
        self: Arc<Self>,
        id: NodeId,
        handle: ProcessHandle,
        mut child: Child,
        mut feed: Option<FeedReader>,
    ) {
        let status = loop {
            tokio::select! {
                status = child.wait() => break status,
                line = next_line(&mut feed) => match line {
                    Some(line) => self.record_feed_line(id, line),
                    None => feed = None,
                },
            }
        };

        self.reap_descendants(id, handle).await;
        self.net.set_running(id, false);
        let at_us = now_us();
        for line in feed.into_iter().flat_map(FeedReader::drain) {
            self.record_feed_line(id, line);
        }

        let how = status.map_or(
            ExitReason {
                code: None,
                signal: None,
            },
            ExitReason::from,
        );
        let expected = self.with_reported_state(id, |view| view.ending);
        self.with_reported_state(id, |view| {
            view.end = Some(ProcessExit {
                how,
                expected,
                at_us,
            });
        });

        let kind = LabEventKind::NodeExited {
            code: how.code,
            signal: how.signal,
            expected,
        };
        self.record(at_us, id, EventSource::Proc, kind);
        self.end_faults_of(Target::Node(id), at_us, |what| what == FaultKind::Pause);
    }

    /// Waits for the processes that outlive a start script, such as the server itself. They get a
    /// grace period if the lab asked the node to stop, and are then killed.
    async fn reap_descendants(&self, id: NodeId, handle: ProcessHandle) {
        let grace = if self.with_reported_state(id, |view| view.ending) {
            DESCENDANT_EXIT_TIMEOUT
        } else {
            Duration::ZERO
        };
        let deadline = Instant::now() + grace;
        while handle.is_group_alive() {
            if Instant::now() >= deadline {
                // Ignore the error: the processes may have just exited.
                let _ = handle.signal(Signal::SIGKILL);
            }
            tokio::time::sleep(DESCENDANT_POLL_INTERVAL).await;
        }
    }

    fn record_feed_line(&self, id: NodeId, line: FeedLine) {
        let kind = LabEventKind::from_peer_event(line.event);
        self.record(line.t_us, id, EventSource::Zkd, kind);
    }

    /// Appends an event to the event log, followed by the epoch and quorum events derived from it.
    ///
    /// Events from a node or its process update the node's reported state. Events from captured
    /// packets do not, because they may be stale.
    pub fn record(&self, at_us: u64, id: NodeId, src: EventSource, kind: LabEventKind) {
        let silence = self.silence_before(at_us, id, src, &kind);

        // Hold the lock until all events are appended, so that derived events stay in order.
        let mut observed = self.observed();
        let epoch_event = observed.epochs.observe(at_us, id, src, &kind);
        if matches!(kind, LabEventKind::NodeExited { .. }) {
            observed.last_elected.take_if(|(leader, _)| *leader == id);
        }

        let quorum_event = if shows_present_state(src) {
            let reported = observed.reported_states.entry(id).or_default();
            apply_event(reported, at_us, &kind);
            self.quorum_change_event(&mut observed)
        } else {
            observed.has_wire_events = true;
            if let LabEventKind::LeaderElected { epoch } = kind {
                observed.last_elected = Some((id, epoch));
            }
            None
        };

        self.event_log.push(at_us, Some(id), src, kind);
        for kind in silence.into_iter().chain(epoch_event).chain(quorum_event) {
            self.event_log.push(at_us, None, EventSource::Lab, kind);
        }
    }

    fn has_wire_events(&self) -> bool {
        self.observed().has_wire_events
    }

    /// Returns an event if the quorum has been gained or lost since the last call.
    fn quorum_change_event(&self, observed: &mut ObservedState) -> Option<LabEventKind> {
        let voters = self.voters();
        let serves = |id: &&NodeId| {
            observed
                .reported_states
                .get(id)
                .is_some_and(|view| view.serving)
        };
        let have = voters.iter().filter(serves).count();
        let need = voters.len() / 2 + 1;
        let has_quorum = have >= need;
        if observed.has_serving_quorum.unwrap_or(false) == has_quorum {
            return None;
        }
        observed.has_serving_quorum = Some(has_quorum);
        Some(if has_quorum {
            LabEventKind::QuorumRegained { have, need }
        } else {
            LabEventKind::QuorumLost { have, need }
        })
    }

    fn with_reported_state<T>(
        &self,
        id: NodeId,
        change: impl FnOnce(&mut ReportedState) -> T,
    ) -> T {
        change(self.observed().reported_states.entry(id).or_default())
    }

    /// Discards the state of a removed node.
    fn forget_removed_node(&self, id: NodeId) {
        let mut observed = self.observed();
        observed.reported_states.remove(&id);
        observed.server_overrides.remove(&id);
        let quorum = self.quorum_change_event(&mut observed);
        drop(observed);
        self.node_settings().remove(&id);
        self.disks
            .lock()
            .expect("the disks mutex is not poisoned")
            .remove(&id);
        if let Some(kind) = quorum {
            self.event_log.push(now_us(), None, EventSource::Lab, kind);
        }
    }

    fn observed(&self) -> MutexGuard<'_, ObservedState> {
        self.observed
            .lock()
            .expect("the observed state mutex is not poisoned")
    }
}

/// Returns the next line of the event feed. Never completes if there is no feed.
async fn next_line(feed: &mut Option<FeedReader>) -> Option<FeedLine> {
    match feed {
        Some(feed) => feed.next().await,
        None => std::future::pending().await,
    }
}

/// Updates a node's reported state from an event.
fn apply_event(view: &mut ReportedState, at_us: u64, kind: &LabEventKind) {
    match kind {
        LabEventKind::ElectionStarted { .. } => {
            view.state = Some(Role::Looking);
            view.serving = false;
        }
        LabEventKind::NodeStarting { version } => view.version = Some(version.clone()),
        LabEventKind::ElectionVote { vote, .. } => view.vote = Some(vote.clone()),
        LabEventKind::NodeRole { role, .. } => {
            view.state = Some(*role);
            view.serving = false;
        }
        LabEventKind::NodeServing { role, epoch, zxid } => {
            view.state = Some(*role);
            view.serving = true;
            view.serving_us = at_us;
            view.epoch = *epoch;
            view.zxid = *zxid;
        }
        LabEventKind::NodeNotServing { .. } | LabEventKind::SteppedDown { .. } => {
            view.serving = false;
        }
        LabEventKind::NodeExited { .. } => {
            *view = ReportedState {
                end: view.end,
                ..ReportedState::default()
            };
        }
        _ => {}
    }
}

#[cfg(test)]
mod tests;
