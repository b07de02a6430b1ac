//! `QuorumPeer`: one server of an ensemble, or a standalone one, as a machine.
//!
//! It glues election, Zab, the request chain and the sessions together. A [`Role`] is a struct with only
//! its own fields; a change of role consumes the old one, so no leader's field survives into a follower.
//! Inputs go in by [`QuorumPeer::step`], deadlines are asked for with [`QuorumPeer::poll_timeout`], and
//! [`QuorumPeer::ready`] says what the driver must do, in field order. The machine touches no socket, file
//! or clock; the runtime and the simulator drive this very same code.
//!
//! Counterparts: `QuorumPeer.run`, `LeaderZooKeeperServer`, `LearnerZooKeeperServer`.

mod configuration;
mod conflict;
pub mod dispatch;
mod gap;
mod leading;
mod learning;
mod lease;
mod link;
mod looking;
mod newcomer;
mod restore;
mod standalone;
#[cfg(test)]
mod tests;

use std::sync::Arc;

pub use link::{LinkDecoder, LinkItem, SNAPSHOT_SIGNATURE};
pub use restore::RestoreState;

use crate::config::LoadConfig;
use crate::election::{self, Election, ElectionConfig, Notification};
use crate::event::{PeerEvent, ServerState};
use crate::ids::{Epoch, LinkId, ServerId, SessionId, Zxid};
use crate::pipeline::{Delivery, PrepOptions, Request, Submit, ZkServer};
use crate::planted::{self, Planted};
use crate::quorum::{View, Views};
use crate::record::quorum::QuorumPacket;
use crate::session::SessionTracker;
use crate::storage::{Recovered, Untrusted};
use crate::time::{Instant, Now};
use crate::tree::DataTree;
use crate::zab::committed_log::CommittedLog;
use crate::zab::learner::LearnerKind;
use crate::zab::{History, Mark, Outgoing, Write};

use configuration::PeerLists;
use conflict::Conflicts;
use gap::Gap;
use leading::Leading;
use learning::Learning;
use looking::{Looking, Reloading};
use standalone::Standalone;

/// What a peer needs to know of its configuration.
#[derive(Clone, Debug)]
pub struct PeerConfig {
    /// This server; `None` standalone.
    pub my_id: Option<ServerId>,
    /// The ensemble; empty standalone.
    pub view: View,
    /// The ensemble that it was about to become.
    pub next_view: Option<View>,
    /// Unit of the limits below, ms.
    pub tick_time_ms: u64,
    /// Ticks for connecting and synchronizing.
    pub init_limit: u32,
    /// Ticks of silence that are tolerated.
    pub sync_limit: u32,
    /// First pause before an election's notifications are sent again, ms.
    pub notification_interval_min_ms: u64,
    /// Longest such pause, ms.
    pub notification_interval_max_ms: u64,
    /// Committed txns kept for DIFF synchronization.
    pub commit_log_count: usize,
    /// How many txns an epoch may have: all that the counter can count, but in tests.
    pub epoch_txns_max: u32,
    /// How often the leader looks for containers and TTL nodes to reap, ms.
    pub container_check_interval_ms: u64,
    /// How many it reaps a minute at the most.
    pub container_max_per_minute: usize,
    /// Age from which a container that never had a child is reaped, ms; 0 for never.
    pub container_never_used_ms: i64,
    /// What preparing a txn depends on.
    pub prep: PrepOptions,
    /// What is done against too much at a time.
    pub load: LoadConfig,
}

impl PeerConfig {
    /// How long a learner of this kind may wait before it connects to a leader, so that not all come together, ms.
    #[must_use]
    pub fn delay_max_ms(&self, kind: LearnerKind) -> u64 {
        match kind {
            LearnerKind::Participant => 0,
            LearnerKind::Observer => {
                self.load.observer_reconnect_delay_ms + self.load.observer_election_delay_ms
            }
        }
    }

    /// How long a learner tries to reach its leader, ms.
    #[must_use]
    pub fn connect_limit_ms(&self) -> u64 {
        let ticks = match self.load.connect_limit {
            0 => self.init_limit,
            ticks => ticks,
        };
        self.tick_time_ms * u64::from(ticks)
    }
}

/// What happens to a peer.
#[derive(Debug)]
pub enum Input {
    /// Something on the election port.
    Election(election::Input),
    /// A learner connected to the quorum port.
    LearnerConnected(LinkId),
    /// A learner's packet.
    LearnerPacket(LinkId, QuorumPacket),
    /// A learner's connection ended.
    LearnerClosed(LinkId),
    /// What [`Control::ReadTxns`] asked for; `None` if it cannot be had.
    TxnsRead(LinkId, Option<Vec<(Zxid, bytes::Bytes)>>),
    /// The snapshot that a learner is synchronized by has left.
    SnapshotSent(LinkId),
    /// The connection asked for with [`Control::ConnectLeader`] stands.
    LeaderConnected(LinkId),
    /// The leader's packet (never SNAP).
    LeaderPacket(LinkId, QuorumPacket),
    /// Bytes of a SNAP are coming in: the leader is not silent.
    LeaderSending(LinkId),
    /// The SNAP that is coming in does not fit in memory beside this server's own tree.
    SnapshotNeedsMemory(LinkId),
    /// A SNAP packet and the tree that followed it.
    LeaderSnapshot(LinkId, Zxid, Box<DataTree>),
    /// The connection to the leader could not be made, or ended.
    LeaderClosed(LinkId, String),
    /// A batch is on disk.
    Wrote(Mark),
    /// A batch with [`Write::Truncate`] is done, or [`Control::Reload`]: the database as it is now on
    /// disk.
    Reloaded(Mark, Box<Recovered>),
    /// A client's write or sync (or one of the server's own).
    Request(Request),
    /// A client wants to re-attach its session here.
    Revalidate {
        /// The session.
        session: SessionId,
        /// The newly negotiated timeout, ms.
        timeout_ms: i32,
    },
    /// Whether the oracle lets this server go on without the other one of two.
    Oracle(bool),
    /// The operator wants another server to lead.
    HandOver,
    /// The deadline of [`QuorumPeer::poll_timeout`] has passed.
    Timeout,
}

impl From<Submit> for Input {
    fn from(submit: Submit) -> Self {
        match submit {
            Submit::Request(request) => Self::Request(request),
            Submit::Revalidate {
                session,
                timeout_ms,
            } => Self::Revalidate {
                session,
                timeout_ms,
            },
        }
    }
}

/// Something to send.
#[derive(Clone, Debug, PartialEq)]
pub enum Envelope {
    /// On the election port.
    Election(ServerId, Notification),
    /// To a learner.
    Learner(LinkId, Outgoing),
    /// To the leader.
    Leader(LinkId, QuorumPacket),
}

/// Connections to make or end, and the like.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Control {
    /// Connect to this server's quorum port, trying again within the connect budget.
    ConnectLeader(LinkId, ServerId),
    /// The same with the port at which this follower takes observers; it stands for the leader from then on.
    ConnectMaster(LinkId, ServerId),
    /// End the connection to the leader.
    CloseLeader(LinkId),
    /// End a learner's connection.
    CloseLearner(LinkId),
    /// Load the database from disk again; comes back as [`Input::Reloaded`] with this mark.
    Reload(Mark),
    /// Read the txns between two zxids from the log files, if they are no more than so many bytes, without holding
    /// anything up; comes back as [`Input::TxnsRead`].
    ReadTxns {
        /// For this learner.
        link: LinkId,
        /// The last txn that it has.
        after: Zxid,
        /// The last one wanted.
        until: Zxid,
        /// More would cost more than a snapshot.
        bytes_max: u64,
    },
}

/// Writes that end with one sync, and what may leave only after it.
#[derive(Clone, Debug, PartialEq)]
pub struct Batch {
    /// In this order.
    pub write: Vec<Write>,
    /// Comes back as [`Input::Wrote`] after the sync.
    pub mark: Mark,
    /// ACK, ACKEPOCH, LEADERINFO, the ACK of NEWLEADER: never before the sync.
    pub send_after_write: Vec<Envelope>,
}

/// Clients are served from now on.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Serving {
    /// As what.
    pub state: ServerState,
    /// The point of history from which on it is served: the start of the epoch, or the last txn
    /// standalone.
    pub zxid: Zxid,
}

impl Serving {
    /// Opens the server to clients. Everything before the start of the epoch is applied by now, so that a
    /// client that has seen this epoch on another server is not turned away here.
    pub fn carry_out(self, server: &ZkServer, leader_serves: bool) {
        {
            let mut tree = server.tree().write();
            let reached = tree.last_processed_zxid().max(self.zxid);
            tree.set_last_processed_zxid(reached);
        }
        // `leaderServes=no`: this leader leaves the clients to the others.
        if leader_serves || self.state != ServerState::Leading {
            server.start_serving(self.state);
        } else {
            server.stop_serving(self.state);
            server.start_leading_only();
        }
    }
}

/// What the driver must now do, in field order. `deliver` is applied before the next step.
#[must_use]
#[derive(Debug, Default)]
pub struct Ready {
    /// The ensemble has changed or is about to: this is where its servers are, and it goes to disk before `batches`.
    pub view: Option<Box<Views>>,
    /// Connections before anything is sent on them.
    pub control: Vec<Control>,
    /// May leave at once.
    pub send: Vec<Envelope>,
    /// To disk, batch after batch.
    pub batches: Vec<Batch>,
    /// To [`ZkServer::apply`]: committed, and what else answers clients.
    pub deliver: Vec<Delivery>,
    /// To [`ZkServer::apply`] as well: txns of the own log that were not committed when the role ended.
    /// They enter the tree as they would at a restart; by now every connection is closed, or hears nothing until
    /// the next leader has decided over them.
    pub replay: Vec<Delivery>,
    /// After `deliver`. (The end of serving is never left to the driver: the peer closes the server at
    /// once, so that no uncommitted txn it replays afterwards can answer a client.)
    pub serve: Option<Serving>,
    /// The one source for logs, metrics, transcripts and the event feed.
    pub events: Vec<PeerEvent>,
    /// The server must stop: exit code and reason.
    pub exit: Option<(i32, String)>,
}

/// What a server is at the moment.
enum Role {
    /// In an election.
    Looking(Looking),
    /// Waits for the database to be loaded again before it may vote.
    Reloading(Reloading),
    /// Follows or observes.
    Learning(Box<Learning>),
    /// Leads.
    Leading(Box<Leading>),
    /// Serves alone.
    Standalone(Box<Standalone>),
    /// Between two roles inside one call; never seen from outside.
    Changing,
}

/// How much of its own history a server can vouch for.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub enum Doubt {
    /// All of it.
    #[default]
    None,
    /// It has every txn that it says, but its znodes are not what they made of a leader's. It votes for whoever else can
    /// lead, and copies the leader's tree. It leads only if every voter was heard and none has a better one.
    Content,
    /// Txns that it promised to keep may be missing. It abstains, like a server that lost its database.
    Loss,
}

/// What every role may use: everything of the peer but the role itself.
struct Core {
    config: PeerConfig,
    server: Arc<ZkServer>,
    election: Option<Election>,
    next_mark: Mark,
    next_link: u64,
    /// The member lists that peers have sent.
    lists: PeerLists,
    /// Why this server, or another one, is kept out of the ensemble.
    conflicts: Conflicts,
    /// How long the next leader may take to be reached, ms.
    connect_ms: u64,
    /// The leader of this epoch is asked for its whole tree: what it offered does not fit this server's history.
    wants_snapshot_in: Option<Epoch>,
    /// What speaks against this server's own history, until a leader's tree has taken its place.
    doubt: Doubt,
    /// In this epoch the leader's whole tree was asked for because of that. If they differ again, digests cannot be
    /// compared with this leader.
    copied_in: Option<Epoch>,
    /// The progress of the last restore on this server.
    restore: Option<RestoreState>,
    gap: Option<Gap>,
    leases: lease::LeaseSchedule,
    /// What the oracle said last.
    is_granted: bool,
    /// How often this observer has chosen a master, and how many of the last ones did not take it.
    masters: (usize, usize),
    now: Now,
    out: Ready,
}

impl Core {
    fn new(mut config: PeerConfig, server: Arc<ZkServer>, election: Option<Election>) -> Self {
        // A static list has no pending change.
        config.next_view.take_if(|_| config.prep.reconfig.is_none());
        Self {
            connect_ms: connect_ms(&config),
            config,
            server,
            election,
            next_mark: Mark(1),
            next_link: FIRST_OWN_LINK,
            lists: PeerLists::default(),
            conflicts: Conflicts::default(),
            wants_snapshot_in: None,
            doubt: Doubt::None,
            copied_in: None,
            restore: None,
            gap: None,
            leases: lease::LeaseSchedule::default(),
            is_granted: false,
            masters: (0, 0),
            now: Now::default(),
            out: Ready::default(),
        }
    }
}

/// One server of an ensemble, or a standalone one.
pub struct QuorumPeer {
    core: Core,
    role: Role,
}

/// Link ids that the peer hands out itself (connections to a leader) start here, so that they never
/// meet those of accepted connections, which the driver counts from 0.
const FIRST_OWN_LINK: u64 = 1 << 63;

impl QuorumPeer {
    /// A peer with what recovery found on disk; `server` already holds the recovered tree. Call
    /// [`Self::start`] next.
    #[must_use]
    pub fn new(config: PeerConfig, server: Arc<ZkServer>, recovered: RecoveredState) -> Self {
        let doubt = recovered.doubt;
        let history = recovered.into_history(config.commit_log_count);
        let election = config
            .my_id
            .map(|my_id| Election::new(election_config(my_id, &config)));
        let mut core = Core::new(config, server, election);
        core.doubt = doubt;
        Self {
            core,
            role: Role::Looking(Looking::new(history)),
        }
    }

    /// Enters the first role: LOOKING in an ensemble, serving at once when standalone.
    pub fn start(&mut self, now: Now) {
        self.core.now = now;
        let Role::Looking(looking) = std::mem::replace(&mut self.role, Role::Changing) else {
            unreachable!("start is called once, before any step")
        };
        self.role = if self.core.election.is_some() {
            self.core.look(looking.into_history(), "start".to_owned())
        } else {
            Role::Standalone(Box::new(Standalone::new(
                &mut self.core,
                looking.into_history(),
            )))
        };
    }

    /// The state in ZooKeeper's words.
    #[must_use]
    pub fn state(&self) -> ServerState {
        match &self.role {
            Role::Looking(_) | Role::Reloading(_) | Role::Changing => ServerState::Looking,
            Role::Learning(role) => role.state(),
            Role::Leading(_) => ServerState::Leading,
            Role::Standalone(_) => ServerState::Standalone,
        }
    }

    /// The leader's view of its learners, while leading.
    #[must_use]
    pub fn leading(&self) -> Option<&crate::zab::leader::Leader> {
        match &self.role {
            Role::Leading(role) => Some(role.zab()),
            _ => None,
        }
    }

    /// Who leads, as far as this server has a leader or is one.
    #[must_use]
    pub fn leader(&self) -> Option<ServerId> {
        match &self.role {
            Role::Leading(_) => self.core.config.my_id,
            Role::Learning(role) => Some(role.leader()),
            _ => None,
        }
    }

    /// The sessions that this server judges: all of the ensemble's while it leads, its own standalone.
    #[must_use]
    pub fn sessions(&self) -> Option<&SessionTracker> {
        match &self.role {
            Role::Leading(role) => role.sessions(),
            Role::Standalone(role) => Some(role.sessions()),
            _ => None,
        }
    }

    /// Whether learners may connect: this server leads, or a quorum votes for it and it will lead in a moment. Nobody
    /// should be able to wait at one that does not lead, and might hang.
    #[must_use]
    pub fn takes_learners(&self) -> bool {
        match &self.role {
            Role::Leading(_) => true,
            Role::Looking(_) => self
                .core
                .election
                .as_ref()
                .is_some_and(Election::is_winning),
            _ => false,
        }
    }

    /// Whether observers may connect to this follower (`observerMasterPort`).
    #[must_use]
    pub fn takes_observers(&self) -> bool {
        matches!(&self.role, Role::Learning(role) if role.takes_observers(&self.core))
    }

    /// The follower that this observer is connected to instead of the leader.
    #[must_use]
    pub fn master(&self) -> Option<ServerId> {
        match &self.role {
            Role::Learning(role) => role.master(),
            _ => None,
        }
    }

    /// What phase of Zab the server is in: `discovery`, `synchronization`, `broadcast`, or `election`.
    #[must_use]
    pub fn zab_state(&self) -> &'static str {
        match &self.role {
            Role::Leading(role) => role.zab_state(),
            Role::Learning(role) => role.zab_state(),
            _ => "election",
        }
    }

    /// The epoch of the current reign; 0 outside one.
    #[must_use]
    pub fn epoch(&self) -> Epoch {
        match &self.role {
            Role::Leading(role) => role.zab().epoch(),
            Role::Learning(role) => role.zab().epoch(),
            _ => Epoch(0),
        }
    }

    /// Takes one input.
    pub fn step(&mut self, now: Now, input: Input) {
        self.core.now = now;
        match input {
            Input::Election(input) => self.on_election(input),
            Input::Timeout => self.on_timeout(),
            Input::Oracle(is_granted) => self.on_oracle(is_granted),
            Input::Reloaded(mark, recovered) => self.on_reloaded(mark, *recovered),
            input => match &mut self.role {
                Role::Looking(role) => role.step(&mut self.core, input),
                Role::Reloading(role) => role.step(&mut self.core, &input),
                Role::Learning(role) => role.step(&mut self.core, input),
                Role::Leading(role) => role.step(&mut self.core, input),
                Role::Standalone(role) => role.step(&mut self.core, input),
                Role::Changing => unreachable!("no role is held only inside a change"),
            },
        }
    }

    /// The next deadline; when it passes, step [`Input::Timeout`].
    #[must_use]
    pub fn poll_timeout(&self) -> Option<Instant> {
        let role = match &self.role {
            Role::Looking(role) => role.poll_timeout(),
            Role::Learning(role) => role.poll_timeout(),
            Role::Leading(role) => role.poll_timeout(),
            Role::Standalone(role) => role.poll_timeout(),
            Role::Reloading(_) | Role::Changing => None,
        };
        let election = self.core.election.as_ref().and_then(Election::poll_timeout);
        let gap = self.core.gap.map(|gap| gap.due);
        let leases = self.core.leases.poll_timeout();
        [role, election, gap, leases].into_iter().flatten().min()
    }

    /// What must now be done. Call it after every step or burst of steps.
    pub fn ready(&mut self) -> Ready {
        // A role that ends makes the next one speak at once. Every turn that changes a role consumes an
        // outcome some machine had stored, so this ends.
        while self.collect() {}
        self.track_restore();
        std::mem::take(&mut self.core.out)
    }

    /// Takes what the machines have to say; says whether the role changed.
    fn collect(&mut self) -> bool {
        let decided = self.core.collect_election();
        let (role, changed) = match std::mem::replace(&mut self.role, Role::Changing) {
            Role::Looking(role) => match decided {
                Some((state, vote)) => (role.decided(&mut self.core, state, &vote), true),
                None => (Role::Looking(role), false),
            },
            Role::Learning(role) => role.collect(&mut self.core),
            Role::Leading(role) => role.collect(&mut self.core),
            Role::Standalone(mut role) => {
                role.collect(&mut self.core);
                (Role::Standalone(role), false)
            }
            role => (role, false),
        };
        self.role = role;
        changed
    }

    fn on_election(&mut self, input: election::Input) {
        let now = self.core.now.instant;
        if let election::Input::Notification { from, notification } = &input {
            if let Some(text) = &notification.config {
                self.on_configuration(*from, text);
            }
            self.check_member_list(*from, notification);
            if notification.state == ServerState::Standalone {
                return;
            }
        }
        let Some(election) = &mut self.core.election else {
            return;
        };
        election.step(now, input);
        if let Role::Learning(role) = &mut self.role
            && election.leader_is_gone()
        {
            role.on_leader_gone(now);
        }
        self.check_quarantine();
    }

    fn on_oracle(&mut self, is_granted: bool) {
        let is_granted = is_granted || planted::is(Planted::OracleForEver) && self.core.is_granted;
        let core = &mut self.core;
        core.is_granted = is_granted;
        if let Some(election) = &mut core.election {
            election.grant(&core.config.view, is_granted);
            election.step(core.now.instant, election::Input::Timeout);
        }
        if let Role::Leading(role) = &mut self.role {
            role.step(core, Input::Oracle(is_granted));
        }
    }

    /// Handles the configuration in a notification, and restarts the election if the voters change.
    fn on_configuration(&mut self, from: ServerId, text: &Arc<str>) {
        let looks = matches!(self.role, Role::Looking(_));
        let has_changed = self.core.on_notified_list(from, text, looks);
        if let Role::Leading(role) = &mut self.role {
            role.accept_version(self.core.equivalent_version());
        }
        if has_changed {
            self.restart_election("the ensemble was reconfigured");
        }
    }

    fn restart_election(&mut self, reason: &str) {
        self.role = match std::mem::replace(&mut self.role, Role::Changing) {
            Role::Looking(looking) => {
                let history = looking.give_up(&mut self.core);
                self.core.look(history, reason.to_owned())
            }
            role => role,
        };
    }

    fn on_timeout(&mut self) {
        self.core.on_gap_timeout();
        if self.core.on_lease_timeout() {
            match &mut self.role {
                Role::Learning(role) => role.renew_leases(&mut self.core),
                Role::Leading(role) => role.renew_leases(&mut self.core),
                _ => {}
            }
        }
        let now = self.core.now.instant;
        if let Some(election) = &mut self.core.election
            && election.poll_timeout().is_some_and(|at| at <= now)
        {
            election.step(now, election::Input::Timeout);
        }
        match &mut self.role {
            Role::Learning(role) => role.on_timeout(&mut self.core),
            Role::Leading(role) => role.on_timeout(&mut self.core),
            Role::Standalone(role) => role.on_timeout(&mut self.core),
            Role::Looking(role) => role.on_timeout(&mut self.core),
            Role::Reloading(_) | Role::Changing => {}
        }
    }

    /// The database was loaded anew: after a TRUNC, or because a SNAP did not reach the disk.
    fn on_reloaded(&mut self, mark: Mark, recovered: Recovered) {
        match &mut self.role {
            Role::Learning(role) => role.on_reloaded(&mut self.core, mark, recovered),
            Role::Reloading(role) if role.mark() == mark => {
                let then = role.then();
                self.core
                    .give_up_gap("this server had to load its database anew");
                let (tree, state) = RecoveredState::split(recovered);
                self.core.server.replace_tree(tree);
                // What was found out while serving is not forgotten: the disk has the same znodes.
                self.core.doubt = self.core.doubt.max(state.doubt);
                let history = state.into_history(self.core.config.commit_log_count);
                self.role = Role::Changing;
                self.role = self.core.go_on(history, then);
            }
            _ => {}
        }
    }
}

/// The part of [`Recovered`] that is not the tree.
#[derive(Clone, Debug)]
pub struct RecoveredState {
    /// The last txn on disk.
    pub last_zxid: Zxid,
    /// The newest txns.
    pub committed: Vec<(Zxid, bytes::Bytes)>,
    /// From `acceptedEpoch`.
    pub accepted_epoch: Epoch,
    /// From `currentEpoch`.
    pub current_epoch: Epoch,
    /// What speaks against all this.
    pub doubt: Doubt,
}

impl RecoveredState {
    /// Splits what recovery found into the tree and the rest.
    #[must_use]
    pub fn split(recovered: Recovered) -> (DataTree, Self) {
        let Recovered {
            tree,
            last_zxid,
            committed,
            accepted_epoch,
            current_epoch,
            untrusted,
            ..
        } = recovered;
        let doubt = match untrusted {
            None => Doubt::None,
            Some(Untrusted::Digest { .. }) => Doubt::Content,
            Some(Untrusted::Hole { .. } | Untrusted::LostEnd { .. }) => Doubt::Loss,
        };
        (
            tree,
            Self {
                last_zxid,
                committed,
                accepted_epoch,
                current_epoch,
                doubt,
            },
        )
    }

    fn into_history(self, commit_log_count: usize) -> History {
        let mut committed = CommittedLog::new(commit_log_count);
        for (zxid, txn) in self.committed {
            committed.push(crate::zab::Proposal { zxid, txn });
        }
        History {
            accepted_epoch: self.accepted_epoch,
            current_epoch: self.current_epoch,
            last_zxid: self.last_zxid,
            committed,
        }
    }
}

/// How long a leader may take to be reached, ms, as long as none was in vain: one that was elected and hangs, or was cut off,
/// would hold everybody up for initLimit.
fn connect_ms(config: &PeerConfig) -> u64 {
    config.tick_time_ms.max(1000).min(config.connect_limit_ms())
}

fn election_config(my_id: ServerId, config: &PeerConfig) -> ElectionConfig {
    ElectionConfig {
        is_participant: !config.view.is_observer(my_id),
        notification_interval_min_ms: config.notification_interval_min_ms,
        notification_interval_max_ms: config.notification_interval_max_ms,
        ..ElectionConfig::new(
            my_id,
            config.view.verifier().clone(),
            Arc::clone(config.view.text()),
        )
    }
}
