//! The event loop that drives the peer: it feeds inputs in and executes each `Ready` through
//! [`dispatch`]. It makes no protocol decisions.

mod membership;
mod solitude;

use std::net::SocketAddr;
use std::pin::pin;
use std::sync::Arc;
use std::time::{Duration, Instant as StdInstant};

use tokio::sync::{OwnedSemaphorePermit, mpsc, oneshot, watch};

use hashbrown::HashMap;

use crate::config::{Config, ServerAddress};
use crate::event::{PeerEvent, ServerState};
use crate::ids::{ServerId, SessionId, Zxid};
use crate::peer::dispatch::{self, Driver, InFlight};
use crate::peer::{Control, Envelope, Input, PeerConfig, QuorumPeer, RestoreState, Serving};
use crate::pipeline::{Delivery, Submit, ZkServer};
use crate::prng::Prng;
use crate::quorum::Views;
use crate::status::{LeaderStatus, ZabPhase};
use crate::storage::{Recovered, StorageError};
use crate::time::Instant;
use crate::zab::learner::LearnerKind;
use crate::zab::{Mark, Outgoing, Write};

pub(super) use self::solitude::Solitude;
use super::clock;

use super::election_port::ElectionPort;
use super::feed::Feed;
use super::links::Links;
use super::meter::Meter;
use super::net::Reserved;
use super::storage_thread::{Job, StorageThread};
use super::turnstile::Turnstile;

/// Inputs taken in one turn before the outcome is carried out.
const TURN_MAX: usize = 512;
/// A deadline seen this late means that the process itself was stalled (stopped, swapped out, starved).
/// What lies in the sockets is then read before the deadline is judged.
const STALL: Duration = Duration::from_millis(40);
/// How long the sockets get for that.
const STALL_GRACE: Duration = Duration::from_millis(10);

/// A server that is told to stop waits so long for its disk while learners keep it busy.
const STOP_WITHIN: Duration = Duration::from_secs(1);
/// How long the connections may take to send what is ready when the server ends.
const GOODBYE_WITHIN: Duration = Duration::from_millis(100);

/// What reaches the core.
pub(super) enum CoreInput {
    /// For the peer.
    Peer(Input),
    /// For the peer, from another server; the permit is the room it takes in its sender's share of the
    /// queue.
    Limited(Input, OwnedSemaphorePermit),
    /// Writes and syncs of one client connection, and when they were handed over, in microseconds.
    Submits(Vec<Submit>, u64),
    /// What is the state? For the four-letter words; with the sessions' deadlines if that is true.
    Status(bool, oneshot::Sender<PeerStatus>),
    /// Another database is on disk; whoever asked for it is told its zxid.
    Restored(Box<Recovered>, oneshot::Sender<Result<Zxid, String>>),
    /// The quorum port has another place.
    QuorumPort(Reserved),
    /// The disk failed.
    StorageFailed(StorageError),
    /// Finish what is in flight and end.
    Shutdown,
}

/// The peer's part of a status.
#[derive(Clone, Debug)]
pub(super) struct PeerStatus {
    /// In ZooKeeper's words.
    pub(super) state: ServerState,
    /// Where it is in Zab.
    pub(super) phase: ZabPhase,
    /// Since when clients are served.
    pub(super) serving_since: Instant,
    /// What only a leader knows.
    pub(super) leader: Option<LeaderStatus>,
    /// Who leads.
    pub(super) leader_id: Option<ServerId>,
    /// The follower that this observer is connected to.
    pub(super) master: Option<ServerId>,
    /// The progress of the last restore on this server.
    pub(super) restore: Option<RestoreState>,
    /// When each session ends if nothing more is heard of it: asked for, and of a server that judges them.
    pub(super) deadlines: Option<HashMap<SessionId, Instant>>,
}

/// Hands inputs to the core. The queue itself has no limit, because every sender has one: a client
/// connection its outstanding requests, the storage thread its marks in flight, a quorum link and the
/// election port the room they ask for before each input ([`CoreSender::limited`]).
#[derive(Clone)]
pub(super) struct CoreSender(mpsc::UnboundedSender<CoreInput>);

impl CoreSender {
    pub(super) fn new() -> (Self, mpsc::UnboundedReceiver<CoreInput>) {
        let (sender, receiver) = mpsc::unbounded_channel();
        (Self(sender), receiver)
    }

    /// An input for the peer. After the core has ended nobody needs it.
    pub(super) fn peer(&self, input: Input) {
        let _ = self.0.send(CoreInput::Peer(input));
    }

    /// An input for the peer that gives its room back when the core takes it.
    pub(super) fn limited(&self, input: Input, room: OwnedSemaphorePermit) {
        let _ = self.0.send(CoreInput::Limited(input, room));
    }

    pub(super) fn storage_failed(&self, error: StorageError) {
        let _ = self.0.send(CoreInput::StorageFailed(error));
    }

    pub(super) fn restored(
        &self,
        recovered: Recovered,
        told: oneshot::Sender<Result<Zxid, String>>,
    ) {
        let _ = self.0.send(CoreInput::Restored(Box::new(recovered), told));
    }

    pub(super) fn shutdown(&self) {
        let _ = self.0.send(CoreInput::Shutdown);
    }

    /// Asks for the status, perhaps with the sessions' deadlines; `None` if the core has ended.
    pub(super) async fn status(&self, with_deadlines: bool) -> Option<PeerStatus> {
        let (answer, asked) = oneshot::channel();
        self.0
            .send(CoreInput::Status(with_deadlines, answer))
            .ok()?;
        asked.await.ok()
    }
}

/// What one connection asks for goes on its way as one input.
impl Extend<Submit> for &CoreSender {
    fn extend<T: IntoIterator<Item = Submit>>(&mut self, submits: T) {
        let submits = submits.into_iter().collect();
        let now_us = clock::monotonic_us();
        let _ = self.0.send(CoreInput::Submits(submits, now_us));
    }
}

/// Why the core ended.
#[derive(Debug)]
pub(super) struct Ended {
    pub(super) code: i32,
    pub(super) reason: String,
}

/// A port for learners.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum LearnerPort {
    Quorum,
    Master,
}

/// Everything the driver drives.
pub(super) struct Core {
    pub(super) peer: QuorumPeer,
    pub(super) config: PeerConfig,
    /// The configuration, with the ensemble as it is now.
    pub(super) present: watch::Sender<Arc<Config>>,
    /// Where this server listens for the others.
    pub(super) addresses: Vec<ServerAddress>,
    pub(super) sender: CoreSender,
    pub(super) server: Arc<ZkServer>,
    pub(super) storage: StorageThread,
    pub(super) links: Arc<Links>,
    /// The place of the quorum port; `None` standalone.
    pub(super) quorum_port: Option<Arc<Reserved>>,
    /// The place at which a follower takes observers.
    pub(super) master_port: Option<Arc<Reserved>>,
    /// Which of the two is open.
    pub(super) open_port: Option<LearnerPort>,
    pub(super) election: Option<ElectionPort>,
    pub(super) feed: Feed,
    pub(super) meter: Meter,
    pub(super) solitude: Solitude,
    pub(super) turnstile: Arc<Turnstile>,
    pub(super) in_flight: InFlight,
    /// When the server began to serve in its role.
    pub(super) serving_since: Instant,
    /// `leaderServes`.
    pub(super) leader_serves: bool,
}

impl Core {
    /// The peer's first step; what it gives is for [`Self::run`].
    pub(super) fn start(&mut self) -> Option<Ended> {
        self.recall();
        self.peer.start(clock::now());
        self.carry_out()
    }

    /// Drives the peer until it ends or is told to.
    pub(super) async fn run(
        mut self,
        mut ended: Option<Ended>,
        mut inputs: mpsc::UnboundedReceiver<CoreInput>,
    ) -> Ended {
        let mut turn = Vec::with_capacity(TURN_MAX);
        let mut stop_by = None;
        // Setting a timer anew wakes the runtime, by a system call: it is kept for as long as its deadline holds.
        let mut timer = pin!(tokio::time::sleep(Duration::ZERO));
        let mut deadline = None;
        while ended.is_none() {
            let hands_over = || {
                self.peer
                    .leading()
                    .is_some_and(|leader| leader.ending().is_some())
            };
            if let Some(by) = stop_by
                && (self.in_flight.is_empty() && !hands_over() || StdInstant::now() >= by)
            {
                ended = Some(Ended {
                    code: 0,
                    reason: "told to stop".to_owned(),
                });
                break;
            }
            let before = std::mem::replace(&mut deadline, self.peer.poll_timeout());
            if let Some(at) = deadline.filter(|_| deadline != before || timer.is_elapsed()) {
                timer.as_mut().reset(clock::tokio_deadline(at));
            }
            tokio::select! {
                biased;
                received = inputs.recv_many(&mut turn, TURN_MAX) => {
                    if received == 0 {
                        break;
                    }
                }
                () = &mut timer, if deadline.is_some() => self.grant_grace(deadline, &mut inputs, &mut turn).await,
            }
            self.meter.see_turn(turn.len(), self.peer.state());
            for input in turn.drain(..) {
                // Nothing new is begun by a server that was told to stop, or a busy one never would.
                if stop_by.is_some() && matches!(input, CoreInput::Submits(..)) {
                    continue;
                }
                match self.take(input) {
                    Taken::Done => {}
                    Taken::Stop => stop_by = Some(StdInstant::now() + STOP_WITHIN),
                    Taken::Ended(why) => ended = Some(why),
                }
            }
            if ended.is_none() {
                self.step_deadline();
                ended = self.carry_out();
            }
        }
        let ended = ended.unwrap_or(Ended {
            code: 1,
            reason: "the core lost its inputs".to_owned(),
        });
        self.end(&ended).await;
        ended
    }

    async fn end(self, ended: &Ended) {
        let Self {
            server,
            storage,
            mut feed,
            ..
        } = self;
        server.stop_serving(ServerState::Looking);
        // The answers that are ready leave before the process does, unless a client does not take them.
        let goodbye = async {
            // So do the last commits and the vote of a leader that has handed over.
            tokio::task::yield_now().await;
            while server.stats().connections > 0 {
                tokio::time::sleep(Duration::from_millis(1)).await;
            }
        };
        let _ = tokio::time::timeout(GOODBYE_WITHIN, goodbye).await;
        storage.stop();
        feed.tell(PeerEvent::Stopping {
            reason: ended.reason.clone(),
            code: ended.code,
        });
    }

    /// If the deadline is seen far too late, reads what came meanwhile before it is judged.
    async fn grant_grace(
        &mut self,
        deadline: Option<Instant>,
        inputs: &mut mpsc::UnboundedReceiver<CoreInput>,
        turn: &mut Vec<CoreInput>,
    ) {
        let Some(deadline) = deadline else { return };
        let late = clock::now().instant.ms_since(deadline);
        if u128::from(late) >= STALL.as_millis() {
            self.meter.see_stall(late);
            tracing::warn!(
                late_ms = late,
                "this process was stalled; sockets are read before deadlines are judged"
            );
            tokio::time::sleep(STALL_GRACE).await;
            // The pings of a crowd wait there.
            self.turnstile.pass().await;
            while turn.len() < TURN_MAX
                && let Ok(input) = inputs.try_recv()
            {
                turn.push(input);
            }
        }
    }

    fn step_deadline(&mut self) {
        let now = clock::now();
        if self.peer.poll_timeout().is_some_and(|at| at <= now.instant) {
            self.peer.step(now, Input::Timeout);
        }
    }

    fn take(&mut self, input: CoreInput) -> Taken {
        match input {
            CoreInput::Peer(input) => self.step(input),
            CoreInput::Limited(input, room) => {
                drop(room);
                self.step(input);
            }
            CoreInput::Submits(submits, handed_over_us) => {
                self.solitude.see_submits(submits.len());
                let taken_up = self.meter.see_submits(handed_over_us, &submits);
                let now = clock::now();
                for submit in submits {
                    self.peer.step(now, submit.into());
                }
                self.meter.see_prepared(&taken_up, self.peer.state());
            }
            CoreInput::Status(with_deadlines, answer) => {
                let _ = answer.send(self.status(with_deadlines));
            }
            CoreInput::Restored(recovered, told) => {
                let zxid = recovered.last_zxid;
                self.peer.restore(clock::now(), *recovered);
                let _ = told.send(Ok(zxid));
            }
            CoreInput::StorageFailed(error) => {
                tracing::error!(%error, "the disk failed; this server stops");
                self.meter.see_failure();
                return Taken::Ended(Ended {
                    code: 3,
                    reason: error.to_string(),
                });
            }
            CoreInput::QuorumPort(reserved) => {
                let reserved = self.quorum_port.insert(Arc::new(reserved));
                if self.open_port == Some(LearnerPort::Quorum) {
                    self.links.open_port(reserved);
                }
            }
            CoreInput::Shutdown => {
                self.step(Input::HandOver);
                return Taken::Stop;
            }
        }
        Taken::Done
    }

    fn step(&mut self, input: Input) {
        dispatch::release(self, &input);
        self.meter.see_input(&input);
        self.peer.step(clock::now(), input);
    }

    /// Executes the peer's pending `Ready`.
    fn carry_out(&mut self) -> Option<Ended> {
        let ready = self.peer.ready();
        let state = self.peer.state();
        self.meter.see_ready(&ready, state, clock::now());
        for address in self.open_or_close_quorum_port() {
            self.feed.tell(PeerEvent::Listening {
                port: "quorum".to_owned(),
                address: address.to_string(),
            });
        }
        dispatch::execute(self, ready).map(|(code, reason)| Ended { code, reason })
    }

    fn apply(&self, deliveries: &[Delivery]) {
        if !deliveries.is_empty() {
            let begin_us = clock::monotonic_us();
            self.server.apply(deliveries, clock::now());
            self.meter.see_applied(deliveries, begin_us);
        }
    }

    /// A leader's port is open before anybody is told that it leads; nobody can wait at the port of another server.
    fn open_or_close_quorum_port(&mut self) -> Vec<SocketAddr> {
        let wanted = if self.peer.takes_learners() {
            Some(LearnerPort::Quorum)
        } else {
            self.peer.takes_observers().then_some(LearnerPort::Master)
        };
        if wanted == std::mem::replace(&mut self.open_port, wanted) {
            return Vec::new();
        }
        self.links.close_port();
        match (wanted, &self.quorum_port, &self.master_port) {
            (Some(LearnerPort::Quorum), Some(reserved), _) => {
                return self.links.open_port(reserved);
            }
            (Some(LearnerPort::Master), _, Some(reserved)) => {
                let addresses = self.links.open_port(reserved);
                tracing::info!(?addresses, "observers are taken");
            }
            _ => {}
        }
        Vec::new()
    }

    /// A moment that an observer waits, so that not all connect to a new leader together.
    fn delay(&self) -> Duration {
        let is_observer = self.peer.state() == ServerState::Observing;
        let max_ms = if is_observer {
            self.config.delay_max_ms(LearnerKind::Observer)
        } else {
            0
        };
        let mut chance = Prng::new(clock::monotonic_us());
        Duration::from_millis(chance.below(max_ms + 1))
    }

    fn status(&self, with_deadlines: bool) -> PeerStatus {
        let sessions = self.peer.sessions().filter(|_| with_deadlines);
        PeerStatus {
            deadlines: sessions.map(|sessions| sessions.deadlines().collect()),
            state: self.peer.state(),
            phase: super::status::phase(self.peer.zab_state()),
            serving_since: self.serving_since,
            leader_id: self.peer.leader(),
            master: self.peer.master(),
            restore: self.peer.restore_state(),
            leader: self.peer.leading().map(|leader| LeaderStatus {
                uptime_ms: clock::now().instant.ms_since(self.serving_since),
                proposal_sizes: self.meter.proposal_sizes(),
                ..super::status::leader_status(leader)
            }),
        }
    }
}

impl Driver for Core {
    fn in_flight(&mut self) -> &mut InFlight {
        &mut self.in_flight
    }

    fn adopt(&mut self, views: Views) {
        // The inherent method in `membership`.
        Self::adopt(self, views);
    }

    fn control(&mut self, control: Control) {
        match control {
            Control::ConnectLeader(link, leader) | Control::ConnectMaster(link, leader) => {
                let config = self.present.borrow().clone();
                let Some(spec) = config.servers.server(leader) else {
                    tracing::warn!(%leader, "the elected leader is not a member");
                    return;
                };
                let at = super::ports::places(spec, |at| match control {
                    Control::ConnectMaster(..) => config.modes.observer_master_port,
                    _ => at.quorum_port,
                });
                let budget = Duration::from_millis(self.config.connect_limit_ms());
                self.links.dial(link, leader, at, budget, self.delay());
            }
            Control::CloseLeader(link) | Control::CloseLearner(link) => self.links.close(link),
            Control::Reload(mark) => self.storage.push(Job::Reload(mark)),
            Control::ReadTxns {
                link,
                after,
                until,
                bytes_max,
            } => self.storage.read_txns(link, after, until, bytes_max),
        }
    }

    fn send(&mut self, envelope: Envelope) {
        match envelope {
            Envelope::Election(to, notification) => {
                if let Some(election) = &self.election {
                    election.send(to, &notification);
                }
            }
            Envelope::Learner(link, outgoing) => self.links.send(link, &outgoing),
            Envelope::Leader(link, packet) => self.links.send(link, &Outgoing::Packet(packet)),
        }
    }

    fn store(&mut self, writes: Vec<Write>, mark: Mark) {
        let earlier = self.in_flight.len() - 1;
        let received = self.server.stats().packets_received;
        let is_alone = self
            .solitude
            .is_alone(&writes, earlier, received, clock::monotonic_us());
        let job = Job::Batch(writes, mark, StdInstant::now());
        if is_alone {
            self.storage.desk.push_alone(job);
        } else {
            self.storage.push(job);
        }
    }

    fn deliver(&mut self, deliveries: &[Delivery]) {
        self.meter.see_proposed();
        self.apply(deliveries);
    }

    fn replay(&mut self, deliveries: &[Delivery]) {
        self.apply(deliveries);
    }

    fn serve(&mut self, serving: Serving) {
        serving.carry_out(&self.server, self.leader_serves);
        self.serving_since = clock::now().instant;
        if let Some(election) = &self.election {
            election.stop_redialing();
        }
    }

    fn report(&mut self, event: PeerEvent) {
        if let Some(leader) = self.peer.leading() {
            self.meter.see_leading(&event, leader);
        }
        self.feed.tell(event);
    }
}

enum Taken {
    Done,
    Stop,
    Ended(Ended),
}
