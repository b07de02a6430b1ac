//! The event loop that drives the peer: it feeds inputs in and executes each `Ready` through
//! [`dispatch`]. It makes no protocol decisions.
//!
//! These changes were tried, and none gained more than 10 %: sending the response before the
//! COMMITs, sending COMMITs with the next proposal, and prefetching the znodes of a batch.
//! `io_uring` made a single write slower.

mod commit_lookup;
pub(crate) mod dynamic_config;
pub(crate) mod metrics;
pub(crate) mod oracle;
mod reconfig;
pub(crate) mod root_acl;
pub(crate) mod slow_log;
mod turn;

use std::net::SocketAddr;
use std::pin::pin;
use std::sync::Arc;
use std::time::{Duration, Instant as StdInstant};

use parking_lot::Mutex;
use tokio::sync::{mpsc, watch};
use zkd_config::{Config, ServerAddress};
use zkd_proto::error::ExitStatus;
use zkd_proto::event::{PeerEvent, ServerState};
use zkd_proto::log;
use zkd_proto::prng::Prng;
use zkd_proto::time::Instant;
use zkd_replication::identity::{IdentityAction, IdentityExchange};
use zkd_replication::peer::dispatch::{self, BatchesAwaitingFsync, Driver};
use zkd_replication::peer::{DriverCommand, Envelope, Input, PeerConfig, QuorumPeer, StartServing};
use zkd_replication::storage::commit_search::CommitSearch;
use zkd_replication::zab::learner::LearnerKind;
use zkd_replication::zab::{BatchId, FlowLimits, Outgoing, Write};
use zkd_state::pipeline::{Delivery, TxnDecodeError, ZkServer};
use zkd_state::quorum::CommittedAndNextViews;

use self::metrics::DriverMetrics;
use self::slow_log::SlowLog;
use self::turn::InputQueue;
use crate::client_port::ClientPort;
use crate::election_port::ElectionPort;
use crate::event_log::EventLog;
use crate::inbox::{DriverInput, DriverSender, PeerStatus};
use crate::net::{ReservedPort, endpoints};
use crate::os::clock;
use crate::os::memory_monitor::MemoryMonitor;
use crate::quorum_port::{LinkRole, QuorumLinks};
use crate::status::LeaderStatus;
use crate::storage::identity_writer::IdentityWriter;
use crate::storage::{Job, StorageThread, txn_bytes};

/// A timer that fires this late means that the process was stalled (stopped, swapped out or starved
/// of CPU). The sockets are then read before the timeout is processed.
const STALL_THRESHOLD: Duration = Duration::from_millis(40);
/// Time allowed for reading the sockets after a stall.
const POST_STALL_READ_TIME: Duration = Duration::from_millis(10);

/// Maximum time that a stopping server waits for pending disk writes while learners keep it busy.
const SHUTDOWN_DISK_WAIT_MAX: Duration = Duration::from_secs(1);
/// Maximum time for connections to flush their responses at shutdown.
const FLUSH_TIMEOUT: Duration = Duration::from_millis(100);

/// Exit status and reason with which the driver stopped.
#[derive(Debug)]
pub(crate) struct ShutdownCause {
    pub(crate) status: ExitStatus,
    pub(crate) reason: String,
}

/// Kind of port on which this server accepts learners.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum LearnerPort {
    Quorum,
    Master,
}

/// The runtime's event loop, which owns the peer and its I/O resources.
pub(crate) struct RuntimeDriver {
    pub(crate) peer: QuorumPeer,
    pub(crate) config: PeerConfig,
    /// The configuration with the current member list.
    pub(crate) current_config: watch::Sender<Arc<Config>>,
    /// The addresses on which this server listens for other servers.
    pub(crate) own_peer_addresses: Vec<ServerAddress>,
    pub(crate) sender: DriverSender,
    pub(crate) server: Arc<ZkServer>,
    pub(crate) storage: StorageThread,
    pub(crate) commit_search: CommitSearch,
    pub(crate) links: Arc<QuorumLinks>,
    /// The bound quorum port; `None` on a standalone server.
    pub(crate) quorum_port: Option<Arc<ReservedPort>>,
    /// The bound `observerMasterPort`, on which a follower accepts observers.
    pub(crate) master_port: Option<Arc<ReservedPort>>,
    /// The learner port that is currently listening, if any.
    pub(crate) listening_learner_port: Option<LearnerPort>,
    pub(crate) election: Option<ElectionPort>,
    pub(crate) identity: IdentityExchange,
    pub(crate) identity_writer: IdentityWriter,
    pub(crate) event_log: EventLog,
    pub(crate) metrics: DriverMetrics,
    /// `None` if the soft memory limit is turned off.
    pub(crate) memory_monitor: Option<Arc<Mutex<MemoryMonitor>>>,
    /// The limits that follow from the memory. A nearly full disk lowers them.
    pub(crate) flow_limits: FlowLimits,
    pub(crate) slow_log: SlowLog,
    pub(crate) clients: Arc<ClientPort>,
    /// True while a task reads the sockets for [`DriverInput::ArrivalsRead`].
    pub(crate) is_reading_arrivals: bool,
    pub(crate) batches_awaiting_fsync: BatchesAwaitingFsync,
    /// Number of packets and requests that the peer has processed since its last `Ready`.
    pub(crate) steps_since_ready: usize,
    /// When the server began to serve in its role.
    pub(crate) serving_since: Instant,
    /// `leaderServes`.
    pub(crate) leader_serves: bool,
}

impl RuntimeDriver {
    /// Starts the peer. The result must be passed to [`Self::run`].
    pub(crate) fn start(&mut self) -> Option<ShutdownCause> {
        self.apply_stored_views();
        self.peer.set_arrivals_read(clock::monotonic_instant());
        self.peer.start(clock::now());
        self.execute_ready()
    }

    /// Runs the event loop until the peer exits or a shutdown is requested.
    pub(crate) async fn run(
        mut self,
        mut shutdown: Option<ShutdownCause>,
        inputs: mpsc::UnboundedReceiver<DriverInput>,
    ) -> ShutdownCause {
        let mut queue = InputQueue::new(inputs);
        let mut stop_deadline = None;
        // Resetting a timer wakes the runtime with a system call, so it is reset only when the
        // deadline changes.
        let mut timer = pin!(tokio::time::sleep(Duration::ZERO));
        let mut deadline = None;
        let mut applied_limits = None;

        while shutdown.is_none() {
            let is_transferring = || {
                self.peer
                    .zab_leader()
                    .is_some_and(|leader| leader.step_down_reason().is_some())
            };
            if let Some(stop_by) = stop_deadline
                && (self.batches_awaiting_fsync.is_empty() && !is_transferring()
                    || StdInstant::now() >= stop_by)
            {
                shutdown = Some(ShutdownCause {
                    status: ExitStatus::Success,
                    reason: "shutdown requested".to_owned(),
                });
                break;
            }

            let previous = std::mem::replace(&mut deadline, self.peer.poll_timeout());
            if let Some(at) = deadline.filter(|_| deadline != previous || timer.is_elapsed()) {
                timer.as_mut().reset(clock::tokio_deadline(at));
            }
            tokio::select! {
                biased;
                is_open = queue.wait() => {
                    if !is_open {
                        break;
                    }
                }
                () = &mut timer, if deadline.is_some() => self.catch_up_after_stall(deadline).await,
            }

            let limits = self.storage.free_space.restrict(self.flow_limits);
            let new_limits = (limits.unsettled_max, limits.held_diff_max);
            if applied_limits.replace(new_limits) != Some(new_limits) {
                self.peer = self.peer.with_flow_limits(limits);
            }

            for _ in 0..queue.begin_batch() {
                let Some(input) = queue.pop() else { break };
                // A stopping server accepts no new requests; otherwise a busy one would never stop.
                if stop_deadline.is_some() && matches!(input, DriverInput::Submits(..)) {
                    continue;
                }
                match self.handle_input(input, &mut queue).await {
                    InputOutcome::Continue => {}
                    InputOutcome::BeginStop => {
                        stop_deadline = Some(StdInstant::now() + SHUTDOWN_DISK_WAIT_MAX)
                    }
                    InputOutcome::Exit(cause) => {
                        shutdown = Some(cause);
                        break;
                    }
                }
            }

            if shutdown.is_none() {
                shutdown = self.finish_batch(&mut queue).await;
            }
        }

        let shutdown = shutdown.unwrap_or(ShutdownCause {
            status: ExitStatus::Failure,
            reason: "the driver's input channel closed".to_owned(),
        });
        self.shut_down(&shutdown).await;
        shutdown
    }

    async fn shut_down(mut self, shutdown: &ShutdownCause) {
        // With this report, the clients can read on their next servers without waiting for a disk.
        if let Some(detached) = self.server.detach_all_connections()
            && shutdown.status == ExitStatus::Success
        {
            self.step(Input::Detached(detached));
            self.execute_ready();
        }

        let Self {
            server,
            storage,
            mut event_log,
            ..
        } = self;
        // Flush the ready responses before the process exits, unless a client does not read them.
        let flush = async {
            // Also flush the last commits and the vote of a leader that has transferred leadership.
            tokio::task::yield_now().await;
            while server.stats().connections > 0 {
                tokio::time::sleep(Duration::from_millis(1)).await;
            }
        };
        let _ = tokio::time::timeout(FLUSH_TIMEOUT, flush).await;

        storage.stop();
        event_log.emit(PeerEvent::Stopping {
            reason: shutdown.reason.clone(),
            code: shutdown.status.code().into(),
        });
    }

    /// After a process stall, waits for the inputs that arrived meanwhile, so that they are
    /// processed before the timeout.
    async fn catch_up_after_stall(&mut self, deadline: Option<Instant>) {
        let Some(deadline) = deadline else { return };
        let late = clock::now().instant.ms_since(deadline);
        if u128::from(late) >= STALL_THRESHOLD.as_millis() {
            self.metrics.record_stall(late);
            log::warn!(
                late_ms = late,
                "this process was stalled; reading the sockets before checking timeouts"
            );
            tokio::time::sleep(POST_STALL_READ_TIME).await;
            // The pings of many idle clients may be queued in the wake-up limiter.
            self.clients.wakeup_limiter.wait_until_may_resume().await;
        }
    }

    /// Executes the pending `Ready`, and fires the peer's timers if any is due.
    async fn finish_batch(&mut self, queue: &mut InputQueue) -> Option<ShutdownCause> {
        let is_due = |driver: &Self| {
            let deadline = driver.peer.poll_timeout();
            deadline.is_some_and(|at| at <= clock::monotonic_instant())
        };
        if !is_due(self) {
            return self.execute_ready();
        }

        // The process may have been stalled anywhere in the batch, so the heartbeats come first.
        if let Some(cause) = self.execute_ready() {
            return Some(cause);
        }
        self.read_heartbeats(queue).await;
        if is_due(self) {
            self.peer.step(clock::now(), Input::Timeout);
        }

        if self.peer.wants_arrivals_read()
            && !std::mem::replace(&mut self.is_reading_arrivals, true)
        {
            let (clients, sender) = (Arc::clone(&self.clients), self.sender.clone());
            tokio::spawn(async move {
                sender.send(DriverInput::ArrivalsRead(clients.read_arrivals().await));
            });
        }
        self.execute_ready()
    }

    async fn handle_input(&mut self, input: DriverInput, queue: &mut InputQueue) -> InputOutcome {
        match input {
            DriverInput::Peer(input) => self.step(input),
            DriverInput::PeerWithPermit(input, permit) => {
                drop(permit);
                self.step(input);
            }
            DriverInput::Packets(source, packets, permit) => {
                drop(permit);
                return self.step_packets(source, &packets, queue).await;
            }
            DriverInput::Submits(submits, submitted_us) => {
                return self.step_submits(submits, submitted_us, queue).await;
            }
            DriverInput::ArrivalsRead(at) => {
                self.is_reading_arrivals = false;
                self.peer.set_arrivals_read(at);
            }
            DriverInput::StatusRequest(with_deadlines, reply) => {
                let _ = reply.send(self.status(with_deadlines));
            }
            DriverInput::Restored(recovered, reply) => {
                let zxid = recovered.last_zxid;
                self.peer.restore(clock::now(), *recovered);
                let _ = reply.send(Ok(zxid));
            }
            DriverInput::EndSession(session, reply) => {
                let _ = reply.send(self.peer.end_session(clock::now(), session));
            }
            DriverInput::Transfer(target, timeout_ms, reply) => {
                let _ = reply.send(self.peer.transfer_to(clock::now(), target, timeout_ms));
            }
            DriverInput::Recover(reply) => _ = reply.send(self.peer.recover(clock::now())),
            DriverInput::StorageFailed(error) => {
                log::error!(%error, "Severe unrecoverable error: a disk operation failed; stopping the server");
                self.metrics.record_failure();
                return InputOutcome::Exit(ShutdownCause {
                    status: ExitStatus::UnusableData,
                    reason: error.to_string(),
                });
            }
            DriverInput::FilesReadable => {
                let was_synchronized = self.server.data_status().facts().was_synchronized;
                if self.peer.state() == ServerState::Looking && !was_synchronized {
                    return InputOutcome::Exit(ShutdownCause {
                        status: ExitStatus::Failure,
                        reason: "the files that could not be read at the start are readable now, \
                                 and there is no leader to copy from; restart this server"
                            .to_owned(),
                    });
                }
            }
            DriverInput::QuorumPort(port) => {
                let port = self.quorum_port.insert(Arc::new(port));
                if self.listening_learner_port == Some(LearnerPort::Quorum) {
                    self.links.open_port(port);
                }
            }
            DriverInput::Members(request) => self.on_member_request(request),
            DriverInput::Shutdown => {
                self.step(Input::HandOver);
                return InputOutcome::BeginStop;
            }
        }

        if self.count_step(0, queue)
            && let Some(cause) = self.execute_ready_and_yield(queue).await
        {
            return InputOutcome::Exit(cause);
        }
        InputOutcome::Continue
    }

    fn step(&mut self, input: Input) {
        if !self.screen_identity(&input) {
            return;
        }
        dispatch::release_durable_packets(self, &input);
        let now = clock::now();
        self.metrics.record_input(&input, now);
        self.slow_log.record_input(&input, now.instant);
        self.peer.step(now, input);
    }

    /// Executes the peer's pending `Ready`.
    fn execute_ready(&mut self) -> Option<ShutdownCause> {
        let steps = std::mem::take(&mut self.steps_since_ready);
        self.metrics.record_queue_size(steps, self.peer.state());
        let ready = self.peer.ready();
        let state = self.peer.state();
        let now = clock::now();
        self.metrics.record_ready(&ready, state, now);
        self.slow_log.record_ready(&ready, state, now.instant);
        let opened = self.open_or_close_quorum_port();
        self.event_log.emit_listening("quorum", &opened);
        let exit = dispatch::execute(self, ready);
        self.identity
            .choose_id_if_safe(&self.peer, &self.server, || getrandom::u64().ok());
        self.execute_identity_actions();
        exit.map(|(code, reason)| ShutdownCause {
            status: ExitStatus::from_code(code),
            reason,
        })
    }

    /// Processes the identity in `input`. Returns false if the peer must not receive the input.
    #[inline]
    fn screen_identity(&mut self, input: &Input) -> bool {
        let is_admitted = self.identity.screen(input);
        self.execute_identity_actions();
        is_admitted
    }

    #[inline]
    fn execute_identity_actions(&mut self) {
        for action in self.identity.take_actions() {
            match action {
                IdentityAction::Send(link, packet) => {
                    self.links.send([(link, Outgoing::Packet(packet))])
                }
                IdentityAction::Close(link) => self.links.close(link),
                IdentityAction::Record => self.identity_writer.wake(),
            }
        }
    }

    fn apply(&self, deliveries: &[Delivery]) -> Result<(), TxnDecodeError> {
        if !deliveries.is_empty() {
            let begin_us = clock::monotonic_us();
            self.server.apply(deliveries, clock::now())?;
            self.metrics.record_applied(deliveries, begin_us);
        }
        Ok(())
    }

    /// Opens or closes the learner port to match the role, and returns the addresses of a newly
    /// opened quorum port. A leader opens its port before it announces itself. Other servers keep
    /// theirs closed, so that a learner's connection attempt fails at once.
    fn open_or_close_quorum_port(&mut self) -> Vec<SocketAddr> {
        let wanted = if self.peer.accepts_learners() {
            Some(LearnerPort::Quorum)
        } else {
            self.peer.accepts_observers().then_some(LearnerPort::Master)
        };
        if wanted == std::mem::replace(&mut self.listening_learner_port, wanted) {
            return Vec::new();
        }
        self.links.close_port();
        match (wanted, &self.quorum_port, &self.master_port) {
            (Some(LearnerPort::Quorum), Some(reserved), _) => {
                return self.links.open_port(reserved);
            }
            (Some(LearnerPort::Master), _, Some(reserved)) => {
                let addresses = self.links.open_port(reserved);
                log::info!(?addresses, "accepting observers on observerMasterPort");
            }
            _ => {}
        }
        Vec::new()
    }

    /// Returns a random delay for an observer, so that not all observers connect to a new leader at
    /// once.
    fn random_observer_delay(&self) -> Duration {
        let is_observer = self.peer.state() == ServerState::Observing;
        let max_ms = if is_observer {
            self.config.connect_delay_max_ms(LearnerKind::Observer)
        } else {
            0
        };
        let mut prng = Prng::new(clock::monotonic_us());
        Duration::from_millis(prng.below(max_ms + 1))
    }

    fn status(&self, with_deadlines: bool) -> PeerStatus {
        let sessions = self.peer.sessions().filter(|_| with_deadlines);
        PeerStatus {
            deadlines: sessions.map(|sessions| sessions.deadlines().collect()),
            state: self.peer.state(),
            phase: self.peer.zab_phase(),
            serving_since: self.serving_since,
            leader_id: self.peer.leader(),
            established_leader_id: self.peer.established_leader(),
            transfer: self.peer.poll_transfer(),
            observer_master_id: self.peer.observer_master_id(),
            restore: self.peer.restore_state(),
            leader_stats: self.peer.zab_leader().map(|leader| LeaderStatus {
                uptime_ms: clock::now().instant.ms_since(self.serving_since),
                proposal_sizes: self.metrics.last_min_max_proposal_bytes(),
                ..crate::status_source::leader_status(leader)
            }),
        }
    }
}

impl Driver for RuntimeDriver {
    fn batches_awaiting_fsync(&mut self) -> &mut BatchesAwaitingFsync {
        &mut self.batches_awaiting_fsync
    }

    fn adopt_and_store_views(&mut self, views: CommittedAndNextViews) {
        self.apply_views(views);
    }

    fn control(&mut self, control: DriverCommand) {
        match control {
            DriverCommand::ConnectLeader(link, leader)
            | DriverCommand::ConnectMaster(link, leader)
            | DriverCommand::ConnectHeartbeat(link, leader) => {
                let config = self.current_config.borrow().clone();
                let Some(spec) = config.servers.server(leader) else {
                    log::warn!(%leader, "the elected leader is not a member");
                    return;
                };
                let addresses = endpoints::of_server(spec, |at| match control {
                    DriverCommand::ConnectMaster(..) => config.modes.observer_master_port,
                    _ => at.quorum_port,
                });

                let (role, limit_ms, delay) = match control {
                    DriverCommand::ConnectHeartbeat(..) => (
                        LinkRole::Heartbeat,
                        self.config.connect_limit_ms(),
                        Duration::ZERO,
                    ),
                    _ => (
                        LinkRole::Learner,
                        self.peer.dial_limit_ms(),
                        self.random_observer_delay(),
                    ),
                };
                let limit = Duration::from_millis(limit_ms);
                let contact = self.election.as_ref().map(|port| port.contact(leader));
                let leader = (leader, contact.unwrap_or_default());
                self.links
                    .dial((link, role), leader, addresses, limit, delay);
            }
            DriverCommand::ProbePorts(sid) => {
                if let Some(spec) = self.current_config.borrow().servers.server(sid) {
                    self.links.probe_ports(sid, spec);
                }
            }
            DriverCommand::CloseLeader(link) | DriverCommand::CloseLearner(link) => {
                self.links.close(link)
            }
            DriverCommand::LookUpCommit(lookup) => self.look_up_commit(lookup),
            DriverCommand::Reload(batch_id) => self.storage.push(Job::Reload(batch_id)),
            DriverCommand::ReadTxns {
                link,
                after,
                until,
                bytes_max,
            } => {
                let is_wanted = self.links.watch_read(link, bytes_max < u64::MAX);
                (self.storage).read_txns(link, (after, until), bytes_max, is_wanted);
            }
        }
    }

    fn send(&mut self, envelope: Envelope) {
        self.send_all(vec![envelope]);
    }

    fn send_all(&mut self, mut envelopes: Vec<Envelope>) {
        if envelopes.is_empty() {
            return;
        }
        for envelope in &mut envelopes {
            self.identity.sign(envelope);
        }
        let packets = envelopes.into_iter().filter_map(|envelope| match envelope {
            Envelope::Election(to, notification) => {
                self.election.as_ref()?.send(to, &notification);
                None
            }
            Envelope::Learner(link, outgoing) | Envelope::Leader(link, outgoing) => {
                Some((link, outgoing))
            }
        });
        self.links.send(packets);
    }

    fn store(&mut self, writes: Vec<Write>, batch_id: BatchId) {
        if let Some(monitor) = &self.memory_monitor {
            monitor.lock().record_txns(txn_bytes(&writes));
        }

        let job = Job::Batch(writes, batch_id, StdInstant::now());
        self.storage.push(job);
    }

    fn deliver(&mut self, deliveries: &[Delivery]) -> Result<(), TxnDecodeError> {
        self.metrics.record_proposals_dispatched();
        self.apply(deliveries)?;
        self.slow_log.flush(self.server.metrics(), deliveries);
        Ok(())
    }

    fn replay(&mut self, deliveries: &[Delivery]) -> Result<(), TxnDecodeError> {
        self.apply(deliveries)
    }

    fn serve(&mut self, serving: StartServing) {
        serving.execute(&self.server, self.leader_serves);
        self.serving_since = clock::now().instant;
        self.identity.on_serving(&self.server);
        root_acl::warn_if_open(&self.server);
        self.storage
            .push(Job::Serving(self.peer.state(), self.peer.epoch()));
        if let Some(election) = &self.election {
            election.stop_redialing();
        }
    }

    fn report(&mut self, event: PeerEvent) {
        if let Some(leader) = self.peer.zab_leader() {
            self.metrics.record_learner_sync(&event, leader);
        }
        self.event_log.emit(event);
    }
}

/// What the event loop does after an input.
enum InputOutcome {
    Continue,
    BeginStop,
    Exit(ShutdownCause),
}
