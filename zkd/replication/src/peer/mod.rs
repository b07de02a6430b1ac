//! [`QuorumPeer`], the state machine of one server, in an ensemble or standalone.
//!
//! It combines the election, Zab, the request pipeline and the sessions. Each [`Role`] is a
//! separate struct, and a role change consumes the old one, so no leader state can leak into a
//! follower.
//!
//! [`QuorumPeer::step`] processes an input, [`QuorumPeer::poll_timeout`] returns the next deadline,
//! and [`QuorumPeer::ready`] returns the actions that the driver must perform, in field order. The
//! state machine uses no socket, file or clock, so the runtime and the simulator run the same code.
//!
//! Apache counterparts: `QuorumPeer.run`, `LeaderZooKeeperServer`, `LearnerZooKeeperServer`.

mod arrivals;
mod chunk_encoder;
mod configuration;
pub(crate) mod conflict;
pub mod dispatch;
mod early_reads;
mod end_session;
mod expiry;
mod failover;
mod health;
mod incoming_snapshot;
mod keep_alive;
mod leading;
mod learner;
pub mod lease;
mod looking;
mod newcomer;
mod outage;
mod output;
mod quorum_decoder;
mod received_run;
mod recovered;
mod restore;
mod standalone;
mod startup_load;
#[cfg(test)]
mod tests;
mod transfer;
mod txn_encoder;
mod txn_source;
mod voter_record;

use std::sync::Arc;

pub use end_session::UnsupportedByLeader;
pub use incoming_snapshot::SNAPSHOT_SIGNATURE;
pub use quorum_decoder::{BatchPackets, LinkDecoder, LinkItem, PacketBatch};
pub use received_run::PacketSource;
pub use recovered::RecoveredState;
pub use restore::RestoreState;
pub use transfer::TransferError;
use zkd_config::ThrottleConfig;
use zkd_proto::event::{PeerEvent, ServerState};
use zkd_proto::ids::{Epoch, LinkId, ServerId, SessionId, Zxid};
use zkd_proto::planted::{self, Planted};
use zkd_proto::record::quorum::QuorumPacket;
use zkd_proto::time::{Instant, Now};
use zkd_state::pipeline::{
    Delivery, DetachedSessions, DriverSubmission, PrepOptions, Request, ZkServer,
};
use zkd_state::quorum::{CommittedAndNextViews, View};
use zkd_state::session::SessionTracker;
use zkd_state::tree::DataTree;

use self::configuration::PeerMemberLists;
use self::conflict::Conflicts;
use self::failover::Failover;
use self::leading::Leading;
use self::learner::LearnerRole;
use self::looking::{Looking, NextRole};
use self::standalone::Standalone;
use self::startup_load::StartupLoad;
use crate::election::{self, Election, ElectionConfig, Notification};
use crate::storage::RecoveredData;
use crate::zab::learner::LearnerKind;
use crate::zab::{BatchId, CommitLookup, FlowLimits, Outgoing, UnappliedTail, Write, ZabPhase};

/// Configuration of a [`QuorumPeer`].
#[derive(Clone, Debug)]
pub struct PeerConfig {
    /// This server's id; `None` for a standalone server.
    pub my_id: Option<ServerId>,
    /// The committed member list; empty for a standalone server.
    pub view: View,
    /// The member list of a reconfiguration that was proposed but is not known to be committed.
    pub next_view: Option<View>,
    /// `tickTime` in ms: the unit of `init_limit` and `sync_limit`.
    pub tick_time_ms: u64,
    /// `initLimit`: the ticks allowed for connecting and for learner synchronization.
    pub init_limit: u32,
    /// `syncLimit`: the ticks of silence tolerated between leader and learner.
    pub sync_limit: u32,
    /// Initial interval between repeated election notifications, in ms.
    pub notification_interval_min_ms: u64,
    /// Maximum interval between repeated election notifications, in ms.
    pub notification_interval_max_ms: u64,
    /// Number of committed transactions kept in memory for DIFF synchronization.
    pub commit_log_count: usize,
    /// Maximum number of transactions per epoch. Only tests set it below the range of the zxid
    /// counter.
    pub epoch_txns_max: u32,
    /// Interval in ms at which the leader checks for container and TTL znodes to delete.
    pub container_check_interval_ms: u64,
    /// Maximum number of container and TTL znodes deleted per minute
    /// (`znode.container.maxPerMinute`).
    pub container_max_per_minute: usize,
    /// Age in ms at which a container that never had a child is deleted; 0 disables this.
    pub container_never_used_ms: i64,
    /// Options for validating requests and turning them into transactions.
    pub prep: PrepOptions,
    /// Throttling, overload and connection settings.
    pub load: ThrottleConfig,
}

impl PeerConfig {
    /// Returns the maximum delay in ms before a learner of this kind connects to a leader. The
    /// delay keeps observers from all connecting at once.
    #[must_use]
    pub fn connect_delay_max_ms(&self, kind: LearnerKind) -> u64 {
        match kind {
            LearnerKind::Participant => 0,
            LearnerKind::Observer => {
                self.load.observer_reconnect_delay_ms + self.load.observer_election_delay_ms
            }
        }
    }

    /// Returns how long a learner keeps trying to connect to its leader, in ms.
    #[must_use]
    pub fn connect_limit_ms(&self) -> u64 {
        let ticks = match self.load.connect_limit {
            0 => self.init_limit,
            ticks => ticks,
        };
        self.tick_time_ms * u64::from(ticks)
    }
}

/// Input of [`QuorumPeer::step`].
#[derive(Debug)]
pub enum Input {
    /// An event on the election port.
    Election(election::Input),
    /// A learner connected to the quorum port.
    LearnerConnected(LinkId),
    /// A packet arrived from a learner.
    LearnerPacket(LinkId, QuorumPacket),
    /// A learner's connection closed.
    LearnerClosed(LinkId),
    /// The result of [`DriverCommand::ReadTxns`]; `None` if the transactions are unavailable or too
    /// large.
    TxnsRead(LinkId, Option<Vec<(Zxid, bytes::Bytes)>>),
    /// The result of [`DriverCommand::LookUpCommit`]: true if the transaction is provably missing.
    CommitLookedUp(LinkId, bool),
    /// The snapshot for a learner's SNAP synchronization has been written to its socket.
    SnapshotSent(LinkId),
    /// A learner's socket has taken everything before the oldest [`Outgoing::Flush`].
    Flushed(LinkId),
    /// The connection requested by [`DriverCommand::ConnectLeader`] is established.
    LeaderConnected(LinkId),
    /// A packet other than SNAP arrived from the leader.
    LeaderPacket(LinkId, QuorumPacket),
    /// Part of a SNAP has arrived. This resets the timeout for the leader.
    LeaderSending(LinkId),
    /// The incoming SNAP does not fit in memory together with this server's own data tree.
    SnapshotNeedsMemory(LinkId),
    /// A complete SNAP has arrived: its zxid and the data tree.
    LeaderSnapshot(LinkId, Zxid, Box<DataTree>),
    /// The connection to the leader failed or closed, for the given reason.
    LeaderClosed(LinkId, String),
    /// A write batch is durable.
    Wrote(BatchId),
    /// A batch with [`Write::Truncate`], or a [`DriverCommand::Reload`], has finished. Carries the
    /// database as loaded from disk.
    Reloaded(BatchId, Box<RecoveredData>),
    /// A write or `sync` request from a client, or from the server itself.
    Request(Request),
    /// A client has reconnected to this server and wants to resume its session.
    Revalidate {
        /// The session to resume.
        session: SessionId,
        /// The newly negotiated timeout, ms.
        timeout_ms: i32,
    },
    /// Whether the oracle allows this server to continue without the other voter of a two-server
    /// ensemble.
    Oracle(bool),
    /// The result of [`DriverCommand::ProbePorts`]: why that server cannot be connected to, if so.
    PortsProbed(ServerId, Option<String>),
    /// The operator requests a leader transfer.
    HandOver,
    /// The deadline of [`QuorumPeer::poll_timeout`] has passed.
    Timeout,
    /// Client connections of this server have closed.
    Detached(DetachedSessions),
}

impl From<DriverSubmission> for Input {
    fn from(submit: DriverSubmission) -> Self {
        match submit {
            DriverSubmission::Request(request) => Self::Request(request),
            DriverSubmission::Revalidate {
                session,
                timeout_ms,
            } => Self::Revalidate {
                session,
                timeout_ms,
            },
        }
    }
}

/// An outgoing message with its destination.
#[derive(Clone, Debug, PartialEq)]
pub enum Envelope {
    /// A notification for a server's election port.
    Election(ServerId, Notification),
    /// Packets or a snapshot for a learner.
    Learner(LinkId, Outgoing),
    /// Packets for the leader.
    Leader(LinkId, Outgoing),
}

/// Command for the driver: opens or closes a connection, or reads from disk.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum DriverCommand {
    /// Connect to the given server's quorum port, retrying until the connect timeout.
    ConnectLeader(LinkId, ServerId),
    /// Connect to the given follower's `observerMasterPort`. The connection is then treated as the
    /// one to the leader.
    ConnectMaster(LinkId, ServerId),
    /// Open a second connection to the leader, which is read even while the disk is behind.
    ConnectHeartbeat(LinkId, ServerId),
    /// Find out whether the given server's election and quorum ports can be reached.
    ProbePorts(ServerId),
    /// Close the connection to the leader.
    CloseLeader(LinkId),
    /// Close a learner's connection.
    CloseLearner(LinkId),
    /// Reload the database from disk. The result arrives as [`Input::Reloaded`] with this batch id.
    Reload(BatchId),
    /// Read a range of transactions from the transaction log in the background. Its start arrives
    /// as [`Input::TxnsRead`].
    ReadTxns {
        /// The connection of the learner that needs the transactions.
        link: LinkId,
        /// The learner's last zxid; the range starts after it.
        after: Zxid,
        /// The last zxid of the range, inclusive.
        until: Zxid,
        /// Size limit of the range. Above it, a snapshot is cheaper. `u64::MAX` once the learner's
        /// synchronization has begun.
        bytes_max: u64,
    },
    /// Search the transaction log for a learner's last commit in the background. The result arrives
    /// as [`Input::CommitLookedUp`].
    LookUpCommit(CommitLookup),
}

/// Writes that share one fsync, and the packets that must wait for it.
#[derive(Clone, Debug, PartialEq)]
pub struct WriteBatch {
    /// The writes, in the order in which they must be performed.
    pub write: Vec<Write>,
    /// The batch id, which [`Input::Wrote`] reports after the fsync.
    pub batch_id: BatchId,
    /// Packets that promise durability: ACK, ACKEPOCH, LEADERINFO and the ACK of NEWLEADER. If one
    /// were sent before the fsync, a crash could lose state that another server relies on.
    pub send_after_write: Vec<Envelope>,
}

/// Instruction to start serving clients.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct StartServing {
    /// The role in which the server serves.
    pub state: ServerState,
    /// The zxid at which serving starts: the start of the epoch, or the last transaction of a
    /// standalone server.
    pub zxid: Zxid,
}

impl StartServing {
    /// Opens the server to clients.
    ///
    /// All transactions before the epoch are applied by now, so the tree's zxid advances to the
    /// start of the epoch. Otherwise a client that has seen this epoch on another server would be
    /// rejected as being ahead.
    pub fn execute(self, server: &ZkServer, leader_serves: bool) {
        {
            let mut tree = server.tree().write();
            let reached = tree.last_processed_zxid().max(self.zxid);
            tree.set_last_processed_zxid(reached);
        }
        // With `leaderServes=no`, the leader accepts no clients.
        if leader_serves || self.state != ServerState::Leading {
            server.start_serving(self.state);
        } else {
            server.stop_serving(self.state);
            server.start_leading_without_clients();
        }
    }
}

/// Actions that the driver must perform, in field order. `deliver` must be applied before the next
/// step.
#[must_use]
#[derive(Debug, Default)]
pub struct Ready {
    /// The committed and pending member lists, if either has changed. They must be durable before
    /// `batches`.
    pub view: Option<Box<CommittedAndNextViews>>,
    /// Connections to open or close, and disk reads to start, before anything is sent.
    pub control: Vec<DriverCommand>,
    /// Messages that may be sent immediately.
    pub send: Vec<Envelope>,
    /// Write batches, to be stored in order.
    pub batches: Vec<WriteBatch>,
    /// Committed transactions and other results for clients, to pass to [`ZkServer::apply`].
    pub deliver: Vec<Delivery>,
    /// Transactions that were logged but not committed when the role ended, to pass to
    /// [`ZkServer::apply`].
    ///
    /// They enter the tree as they would at a restart, at the latest when this server is elected. No
    /// client sees them: every connection is closed, or held until a quorum has committed them.
    pub replay: Vec<Delivery>,
    /// Set if the server must start serving, after `deliver`. There is no counterpart for stopping:
    /// the peer stops the server directly, so that no replayed, uncommitted transaction can produce
    /// a response.
    pub serve: Option<StartServing>,
    /// Events: the single source for the server log, metrics, transcripts and the event feed.
    pub events: Vec<PeerEvent>,
    /// Set if the server must stop: the exit code and the reason.
    pub exit: Option<(i32, String)>,
}

/// The server's current role, with the state of that role.
enum Role {
    /// Takes part in an election.
    Looking(Looking),
    /// Waits for the database to be reloaded before it may vote. Holds the id of that reload, and
    /// what the server does afterwards.
    Reloading(BatchId, NextRole),
    /// Follower or observer.
    Learner(Box<LearnerRole>),
    /// Leader of the ensemble.
    Leading(Box<Leading>),
    /// Single server without replication.
    Standalone(Box<Standalone>),
    /// Placeholder during a role change; never visible outside one call.
    Changing,
}

/// Known defect in a server's own history, in order of severity.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub enum HistoryDefect {
    /// The history is intact.
    #[default]
    None,
    /// Diverged: the server has all its transactions, but its data tree failed the digest check. It
    /// prefers any other viable candidate and copies the leader's tree. It leads only if every
    /// voter has responded and none has a better history.
    Content,
    /// Incomplete: transactions that the server acknowledged may be missing. It abstains from
    /// elections, like a server that has lost its database.
    Loss,
}

/// The part of a peer's state that all roles share.
struct PeerCore {
    config: PeerConfig,
    server: Arc<ZkServer>,
    election: Option<Election>,
    next_batch: BatchId,
    next_link: u64,
    limits: FlowLimits,
    /// The member lists that peers have sent.
    lists: PeerMemberLists,
    /// Why this server, or another one, is kept out of the ensemble.
    conflicts: Conflicts,
    past: voter_record::VoterPast,
    outage: outage::OutageState,
    health: health::Health,
    /// The epoch whose leader must send a SNAP, because a DIFF or TRUNC cannot repair this server's
    /// history.
    epoch_requiring_snap: Option<Epoch>,
    /// It is reset once this server has served, because its tree then has only committed
    /// transactions.
    startup_load: StartupLoad,
    /// The known defect of this server's history. A leader's snapshot clears it.
    defect: HistoryDefect,
    /// The epoch in which a digest mismatch made this server copy the leader's tree. A second
    /// mismatch in that epoch means that this leader's digests are not comparable.
    digest_repair_epoch: Option<Epoch>,
    /// The progress of the last restore on this server.
    restore: Option<RestoreState>,
    /// The last zxid of the backup, if `zkd restore --new-ensemble` wrote this server's database.
    new_ensemble_zxid: Option<Zxid>,
    /// Why the last transfer to a chosen server was abandoned, if it was.
    transfer_error: Option<TransferError>,
    /// Set while client connections are held for the next leader.
    failover: Option<Failover>,
    /// The transactions that the tree lacks, between two roles.
    tail: Option<UnappliedTail>,
    leases: lease::LeaseSchedule,
    /// True if the oracle currently allows this server to continue alone.
    has_oracle_grant: bool,
    arrivals: arrivals::Arrivals,
    /// True from the start of serving until the first commit.
    awaits_first_commit: bool,
    /// How many times this observer has chosen an observer master.
    master_choices: usize,
    /// The leader and the observer master under which this server last served as a learner.
    previous_sources: [Option<ServerId>; 2],
    /// The last epoch in which this observer served through an observer master.
    epoch_with_master: Option<Epoch>,
    /// How many consecutive attempts to join an observer master have failed.
    master_failures: usize,
    now: Now,
    /// The actions collected for the next [`QuorumPeer::ready`].
    out: Ready,
}

impl PeerCore {
    fn new(mut config: PeerConfig, server: Arc<ZkServer>, election: Option<Election>) -> Self {
        // A static list has no pending change.
        config.next_view.take_if(|_| config.prep.reconfig.is_none());
        Self {
            past: voter_record::VoterPast::default(),
            outage: outage::OutageState::default(),
            health: health::Health::default(),
            config,
            server,
            election,
            next_batch: BatchId(1),
            next_link: FIRST_OUTGOING_LINK,
            limits: FlowLimits::default(),
            lists: PeerMemberLists::default(),
            conflicts: Conflicts::default(),
            epoch_requiring_snap: None,
            startup_load: StartupLoad::default(),
            defect: HistoryDefect::None,
            digest_repair_epoch: None,
            restore: None,
            new_ensemble_zxid: None,
            transfer_error: None,
            failover: None,
            tail: None,
            leases: lease::LeaseSchedule::default(),
            has_oracle_grant: false,
            arrivals: arrivals::Arrivals::default(),
            awaits_first_commit: false,
            master_choices: 0,
            previous_sources: [None; 2],
            epoch_with_master: None,
            master_failures: 0,
            now: Now::default(),
            out: Ready::default(),
        }
    }
}

/// State machine of one server, in an ensemble or standalone.
pub struct QuorumPeer {
    core: PeerCore,
    role: Role,
}

/// First id for outgoing connections to a leader. The driver numbers accepted connections from 0,
/// so the two ranges never collide.
const FIRST_OUTGOING_LINK: u64 = 1 << 63;

impl QuorumPeer {
    /// Creates a peer from the recovered state. `server` must already hold the recovered tree. Call
    /// [`Self::start`] next.
    #[must_use]
    pub fn new(config: PeerConfig, server: Arc<ZkServer>, recovered: RecoveredState) -> Self {
        let defect = recovered.defect;
        let history = recovered.into_history(config.commit_log_count);
        let election = config
            .my_id
            .map(|id| Election::new(election_config(id, &config)));
        let mut core = PeerCore::new(config, server, election);
        core.defect = defect;
        Self {
            core,
            role: Role::Looking(Looking::new(history)),
        }
    }

    /// Replaces the default limits of the leader's flow control.
    pub fn with_flow_limits(mut self, limits: FlowLimits) -> Self {
        self.core.limits = limits;
        if let Role::Leading(role) = &mut self.role {
            role.zab.limits = limits;
        }
        self
    }

    /// Sets the bytes of transaction log that recovery has read, and the time that it took. A TRUNC
    /// that removes a transaction from the tree would repeat that work.
    #[must_use]
    pub fn with_startup_load(mut self, log_bytes: u64, duration_ms: u64) -> Self {
        self.core.startup_load = StartupLoad {
            log_bytes,
            duration_ms,
        };
        self
    }

    /// Enters the first role: LOOKING in an ensemble, serving at once when standalone.
    pub fn start(&mut self, now: Now) {
        self.core.now = now;
        let Role::Looking(looking) = std::mem::replace(&mut self.role, Role::Changing) else {
            unreachable!("start is called once, before any step")
        };
        let (core, history) = (&mut self.core, looking.history);
        self.role = match core.election {
            Some(_) => core.start_election(history, "start".to_owned()),
            None => Role::Standalone(Box::new(Standalone::new(core, history))),
        };
    }

    /// Returns the server's state: LOOKING, FOLLOWING, OBSERVING, LEADING or standalone.
    #[must_use]
    pub fn state(&self) -> ServerState {
        match &self.role {
            Role::Looking(_) | Role::Reloading(..) | Role::Changing => ServerState::Looking,
            Role::Learner(role) => role.state,
            Role::Leading(_) => ServerState::Leading,
            Role::Standalone(_) => ServerState::Standalone,
        }
    }

    /// Returns Zab's leader state machine if this server leads.
    #[must_use]
    pub fn zab_leader(&self) -> Option<&crate::zab::leader::Leader> {
        match &self.role {
            Role::Leading(role) => Some(&role.zab),
            _ => None,
        }
    }

    /// Returns the id of the leader, which may be this server. `None` while LOOKING or standalone.
    #[must_use]
    pub fn leader(&self) -> Option<ServerId> {
        match &self.role {
            Role::Leading(_) => self.core.config.my_id,
            Role::Learner(role) => Some(role.leader),
            _ => None,
        }
    }

    /// Returns the session tracker if this server expires sessions: as the established leader, or
    /// standalone.
    #[must_use]
    pub fn sessions(&self) -> Option<&SessionTracker> {
        match &self.role {
            Role::Leading(role) => role.sessions(),
            Role::Standalone(role) => Some(&role.source.sessions),
            _ => None,
        }
    }

    /// Returns true if the quorum port should accept learners: this server leads or is about to win
    /// the election. Otherwise connections are refused, so that no learner waits on a server that
    /// does not lead and might hang.
    #[must_use]
    pub fn accepts_learners(&self) -> bool {
        match &self.role {
            Role::Leading(_) => true,
            Role::Looking(_) => self
                .core
                .election
                .iter()
                .any(Election::is_about_to_be_elected),
            _ => false,
        }
    }

    /// Returns how long an attempt to lead, or to connect to a leader, may take, in ms.
    pub fn dial_limit_ms(&self) -> u64 {
        self.core.attempt_limit_ms()
    }

    /// Returns true if this server follows a leader whose silence it notices before `syncLimit`.
    #[cfg(any(test, feature = "sim"))]
    pub fn detects_silence_early(&self) -> bool {
        matches!(&self.role, Role::Learner(role) if role.detects_silence_early())
    }

    /// Returns the zxid at which the tree will be once the logged transactions of the last role are
    /// applied.
    #[cfg(any(test, feature = "sim"))]
    pub fn zxid_with_tail(&self) -> Zxid {
        let last = self.core.tail.as_ref().and_then(|tail| tail.txns.last());
        last.map_or_else(
            || self.core.server.tree().read().last_processed_zxid(),
            |txn| txn.zxid,
        )
    }

    /// Returns true if observers may connect to this follower (`observerMasterPort`).
    #[must_use]
    pub fn accepts_observers(&self) -> bool {
        matches!(&self.role, Role::Learner(role) if role.accepts_observers(&self.core))
    }

    /// Returns the follower that this observer is connected to instead of the leader, if any.
    #[must_use]
    pub fn observer_master_id(&self) -> Option<ServerId> {
        match &self.role {
            Role::Learner(role) => role.observer_master_id,
            _ => None,
        }
    }

    /// Returns the Zab phase: `election`, `discovery`, `synchronization` or `broadcast`.
    #[must_use]
    pub fn zab_state(&self) -> &'static str {
        self.zab_phase().text()
    }

    /// Returns the phase of Zab that the current role is in.
    pub fn zab_phase(&self) -> ZabPhase {
        match &self.role {
            Role::Leading(role) => role.zab_phase(),
            Role::Learner(role) => role.zab_phase(),
            _ => ZabPhase::Election,
        }
    }

    /// Returns the epoch of the current leader, or 0 if this server neither leads nor follows.
    #[must_use]
    pub fn epoch(&self) -> Epoch {
        match &self.role {
            Role::Leading(role) => role.zab.epoch(),
            Role::Learner(role) => role.zab.epoch(),
            _ => Epoch(0),
        }
    }

    /// Processes one input. Call [`Self::ready`] afterwards.
    pub fn step(&mut self, now: Now, input: Input) {
        self.core.now = now;
        if let Input::Wrote(batch) = input {
            self.core.health.on_durable(batch);
        }

        match input {
            Input::Election(input) => self.on_election(input),
            Input::Timeout => self.on_timeout(),
            Input::Detached(detached) => self.on_detached(detached),
            Input::Oracle(is_granted) => self.on_oracle(is_granted),
            Input::Reloaded(batch_id, recovered) => self.on_reloaded(batch_id, *recovered),
            input => match &mut self.role {
                Role::Looking(role) => role.step(&mut self.core, input),
                Role::Reloading(..) => {
                    if let Input::LearnerConnected(link) = input {
                        self.core.close_learners([link]);
                    }
                }
                Role::Learner(role) => role.step(&mut self.core, input),
                Role::Leading(role) => role.step(&mut self.core, input),
                Role::Standalone(role) => role.step(&mut self.core, input),
                Role::Changing => unreachable!("Role::Changing exists only during a role change"),
            },
        }
    }

    /// Returns the time at which to call [`Self::step`] with [`Input::Timeout`].
    #[must_use]
    pub fn poll_timeout(&self) -> Option<Instant> {
        let role = match &self.role {
            Role::Looking(role) => role.poll_timeout(),
            Role::Learner(role) => role.poll_timeout(),
            Role::Leading(role) => role.poll_timeout(),
            Role::Standalone(role) => Some(role.source.poll_timeout()),
            Role::Reloading(..) | Role::Changing => None,
        };
        let election = self.core.election.as_ref().and_then(Election::poll_timeout);
        let failover = self.core.failover.map(|failover| failover.check_at);
        let leases = self.core.leases.poll_timeout();
        let health = self.core.health.check_at;
        let wait = self.core.outage.poll_timeout();
        [role, election, failover, leases, health, wait]
            .into_iter()
            .flatten()
            .min()
    }

    /// Returns and clears the pending actions. Call it after every step or burst of steps.
    pub fn ready(&mut self) -> Ready {
        // A new role may have output at once, so repeat until the role is stable. The loop ends
        // because each role change consumes a stored result.
        while self.collect_output() {}
        self.track_restore();
        self.track_data_state();
        self.track_election_wait();
        let core = &mut self.core;
        core.health
            .on_submitted(&core.out.batches, core.now.instant);
        std::mem::take(&mut self.core.out)
    }

    /// Collects the output of the election and of the current role. Returns true if the role
    /// changed.
    fn collect_output(&mut self) -> bool {
        let decided = self.core.collect_election();
        let (role, changed) = match std::mem::replace(&mut self.role, Role::Changing) {
            Role::Looking(role) => match decided {
                Some((state, vote)) => (role.enter_role(&mut self.core, state, &vote), true),
                None => (Role::Looking(role), false),
            },
            Role::Learner(role) => role.collect_output(&mut self.core),
            Role::Leading(role) => role.collect_output(&mut self.core),
            Role::Standalone(mut role) => {
                role.submit_prepared_batch(&mut self.core);
                (Role::Standalone(role), false)
            }
            role => (role, false),
        };
        self.role = role;
        changed
    }

    /// Passes an input to the election. A notification's configuration is handled first, so that
    /// its vote is counted under the newest member list.
    fn on_election(&mut self, input: election::Input) {
        let now = self.core.now.instant;
        let mut suspecting = None;
        if let election::Input::Notification { from, notification } = &input {
            suspecting = notification.is_suspicion().then_some(*from);
            if let Some(text) = &notification.config {
                self.on_peer_config(*from, text);
            }
            self.compare_member_list_if_empty(*from, notification);
            self.core.cancel_recovery_if_outvoted(notification);
            if let Role::Learner(role) = &mut self.role {
                role.record_contact(&self.core, *from, notification.state);
            }
            if notification.state == ServerState::Standalone {
                return;
            }
        }

        let Some(election) = &mut self.core.election else {
            return;
        };
        election.step(now, input);

        if let Role::Learner(role) = &mut self.role {
            if election.is_elected_leader_gone() {
                role.abandon_if_elected_leader_gone(now);
            }
            role.leave_if_leader_is_opposed(&mut self.core, suspecting);
        }

        self.end_quarantine_if_peers_empty();
    }

    /// Passes the oracle's decision to the election and to the leader, either of which may gain or
    /// lose its quorum.
    fn on_oracle(&mut self, is_granted: bool) {
        let is_granted =
            is_granted || planted::is(Planted::OracleForEver) && self.core.has_oracle_grant;
        let core = &mut self.core;
        core.has_oracle_grant = is_granted;
        if let Some(election) = &mut core.election {
            election.set_oracle_grant(&core.config.view, is_granted);
            election.step(core.now.instant, election::Input::Timeout);
        }
        if let Role::Leading(role) = &mut self.role {
            role.step(core, Input::Oracle(is_granted));
        }
    }

    /// Handles the configuration in a notification, and restarts the election if the voters change.
    fn on_peer_config(&mut self, from: ServerId, text: &Arc<str>) {
        let is_looking = matches!(self.role, Role::Looking(_));
        let has_changed = self.core.on_notified_list(from, text, is_looking);
        if let Role::Leading(role) = &mut self.role {
            role.zab
                .admit_learners_up_to_version(self.core.static_list_peer_version());
        }
        if has_changed {
            self.restart_election("the ensemble was reconfigured");
        }
    }

    fn restart_election(&mut self, reason: &str) {
        self.role = match std::mem::replace(&mut self.role, Role::Changing) {
            Role::Looking(looking) => {
                let history = looking.close_learners(&mut self.core);
                self.core.start_election(history, reason.to_owned())
            }
            role => role,
        };
    }

    fn on_timeout(&mut self) {
        self.core.on_failover_timeout();
        self.core.on_outage_timeout();
        self.core.on_health_timeout(match &mut self.role {
            Role::Leading(role) => Some(&mut role.zab),
            _ => None,
        });
        self.check_leases();
        let now = self.core.now.instant;
        if let Some(election) = &mut self.core.election
            && election.poll_timeout().is_some_and(|at| at <= now)
        {
            election.step(now, election::Input::Timeout);
        }
        match &mut self.role {
            Role::Learner(role) => role.on_timeout(&mut self.core),
            Role::Leading(role) => role.on_timeout(&mut self.core),
            Role::Standalone(role) => role.on_timeout(&mut self.core),
            Role::Looking(role) => role.on_timeout(&mut self.core),
            Role::Reloading(..) | Role::Changing => {}
        }
    }

    /// Installs a database that was reloaded after a TRUNC, or because a SNAP did not reach the
    /// disk.
    fn on_reloaded(&mut self, batch_id: BatchId, recovered: RecoveredData) {
        match &mut self.role {
            Role::Learner(role) => role.on_reloaded(&mut self.core, batch_id, recovered),
            Role::Reloading(awaited, next_role) if *awaited == batch_id => {
                let next_role = next_role.clone();
                self.core
                    .abort_failover("this server had to reload its database");
                let (tree, state) = RecoveredState::split(recovered);
                self.core.server.replace_tree(tree);
                // A divergence detected while serving still applies, because the disk holds the
                // same data.
                self.core.defect = self.core.defect.max(state.defect);
                let history = state.into_history(self.core.config.commit_log_count);
                self.role = self.core.start_next_role(history, next_role);
            }
            _ => {}
        }
    }
}

fn election_config(my_id: ServerId, config: &PeerConfig) -> ElectionConfig {
    let view = &config.view;
    ElectionConfig {
        is_participant: !view.is_observer(my_id),
        notification_interval_min_ms: config.notification_interval_min_ms,
        notification_interval_max_ms: config.notification_interval_max_ms,
        ..ElectionConfig::new(my_id, view.verifier().clone(), Arc::clone(view.text()))
    }
}
