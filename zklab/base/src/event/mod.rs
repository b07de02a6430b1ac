//! The event stream of a lab. The terminal output, `zklab events` and all verdicts use the same
//! events, so every conclusion can be traced to its evidence.
//!
//! Each line is one JSON object:
//! `{"v":1,"seq":412,"t_us":4118233,"lab":"default","node":"n3","src":"zkd",
//! "kind":"election.started",…}`. `t_us` is relative to the start of the lab. Names are stable, and
//! fields are only ever added. Zxids are hexadecimal strings, because JSON numbers are exact only
//! up to 53 bits.

pub mod election;
pub mod fault_kind;
pub mod fault_outcome;
mod names;
pub mod owner;
mod wait;

use serde::{Deserialize, Serialize};
use zkd_proto::event::{PeerEvent, ServerState, SyncMode};
use zkd_proto::ids::Zxid;

use self::election::ElectionRecord;
pub use self::fault_kind::FaultKind;
use self::fault_outcome::FaultOutcome;
use self::owner::OwnerChange;
pub use self::wait::{ClientWait, LostSession, NOTABLE_WAIT_US, WORKLOAD_CLIENT};
use crate::id::{NodeId, VotingRole};

/// Origin of an event.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum EventSource {
    /// The server's own event feed.
    Zkd,
    /// The life cycle of a process: spawned, signaled or reaped.
    Proc,
    /// A query on the client port.
    Probe,
    /// Decoded packets between servers.
    Wire,
    /// One of the lab's own clients.
    Client,
    /// The injection or healing of a fault.
    Fault,
    /// The host that runs the lab.
    Host,
    /// Derived by the lab from other events.
    Lab,
}

/// Role of a server in its ensemble.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Role {
    /// The server has no leader and takes part in an election.
    Looking,
    /// The server is a voter that follows a leader.
    Follower,
    /// The server is the leader.
    Leader,
    /// The server follows a leader but does not vote.
    Observer,
    /// The server runs without replication.
    Standalone,
}

impl Role {
    /// Returns true for the roles that order writes: leader and standalone.
    #[must_use]
    pub fn leads(self) -> bool {
        matches!(self, Self::Leader | Self::Standalone)
    }
}

impl From<ServerState> for Role {
    fn from(state: ServerState) -> Self {
        match state {
            ServerState::Looking => Self::Looking,
            ServerState::Following => Self::Follower,
            ServerState::Leading => Self::Leader,
            ServerState::Observing => Self::Observer,
            ServerState::Standalone => Self::Standalone,
        }
    }
}

impl std::fmt::Display for Role {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.pad(match self {
            Self::Looking => "looking",
            Self::Follower => "follower",
            Self::Leader => "leader",
            Self::Observer => "observer",
            Self::Standalone => "standalone",
        })
    }
}

/// A zxid that is serialized as a hexadecimal string, such as `"0x100000002"`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Default)]
pub struct HexZxid(pub i64);

impl std::fmt::Display for HexZxid {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        Zxid(self.0).fmt(f)
    }
}

impl Serialize for HexZxid {
    fn serialize<S: serde::Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.collect_str(self)
    }
}

impl<'de> Deserialize<'de> for HexZxid {
    fn deserialize<D: serde::Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        let text = String::deserialize(deserializer)?;
        Self::parse(&text)
            .ok_or_else(|| serde::de::Error::custom(format!("{text:?} is not a hexadecimal zxid")))
    }
}

impl HexZxid {
    /// Parses `0x…` as ZooKeeper writes it, with negative values in two's complement.
    #[must_use]
    pub fn parse(text: &str) -> Option<Self> {
        text.parse().ok().map(|Zxid(zxid)| Self(zxid))
    }

    /// Returns all hexadecimal zxids that occur in `text`, in order.
    pub fn all_in(text: &str) -> impl Iterator<Item = Self> {
        let words = text.split(|c: char| !c.is_ascii_alphanumeric());
        words.filter_map(Self::parse)
    }
}

/// Details of a fault, as recorded in an event.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct FaultDetails {
    /// Id of the fault, unique within its lab, such as `f1`.
    pub id: String,
    /// Human-readable description.
    pub fault: String,
    /// Kind of the fault.
    pub what: FaultKind,
    /// The affected nodes.
    #[serde(default)]
    pub nodes: Vec<NodeId>,
    /// The affected directed links, such as `n1>n2`.
    #[serde(default)]
    pub links: Vec<String>,
    /// Time at which the injection or healing was complete on all of them, in microseconds since
    /// the start of the lab.
    pub effective_us: u64,
    /// What the fault has done, for the kinds that leave it open.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub outcome: Option<FaultOutcome>,
}

/// Whether a message was delivered, held or dropped.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum DeliveryStatus {
    /// The message reached its receiver.
    Delivered,
    /// A fault delays the message.
    Held,
    /// A fault discarded the message.
    Dropped,
}

/// Details of a message between servers, as recorded in an event.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct WireMessageDetails {
    /// The sending node.
    pub from: NodeId,
    /// The receiving node.
    pub to: NodeId,
    /// Message type, such as `ACKEPOCH` or `VOTE`.
    pub msg: String,
    /// The zxid in the message, if it has one.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub zxid: Option<HexZxid>,
    /// The epoch in the message, if it has one.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub epoch: Option<i64>,
    /// For a VOTE: the election round.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub round: Option<i64>,
    /// For a VOTE: the proposed leader.
    #[serde(default, rename = "for", skip_serializing_if = "Option::is_none")]
    pub vote: Option<String>,
    /// For a VOTE: the sender's state.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub state: Option<Role>,
    /// Length of the message.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub bytes: Option<u64>,
    /// Whether the message was delivered, held or dropped.
    pub fate: DeliveryStatus,
}

/// Kind of a lab event, with its data.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(tag = "kind")]
pub enum LabEventKind {
    /// The node was added to the lab.
    #[serde(rename = "node.added")]
    NodeAdded {
        /// Whether the node is a voter or an observer.
        membership: VotingRole,
    },
    /// The node was removed from the lab.
    #[serde(rename = "node.removed")]
    NodeRemoved {
        /// Whether the node was a voter or an observer.
        membership: VotingRole,
    },
    /// The server process was started.
    #[serde(rename = "node.spawned")]
    NodeSpawned {
        /// The process id.
        pid: u32,
    },
    /// The server read its configuration.
    #[serde(rename = "node.starting")]
    NodeStarting {
        /// The server's version.
        version: String,
    },
    /// A port of the server is open.
    #[serde(rename = "node.listening")]
    NodeListening {
        /// `client`, `quorum` or `election`.
        port: String,
        /// The listening address.
        address: String,
    },
    /// The server loaded its database.
    #[serde(rename = "node.recovered")]
    NodeRecovered {
        /// The last transaction on the server's disk.
        zxid: HexZxid,
        /// Number of znodes in the data tree.
        znodes: u64,
        /// Duration of the recovery.
        took_us: u64,
    },
    /// The server entered a role other than LOOKING, which is reported as `election.started`.
    #[serde(rename = "node.role")]
    NodeRole {
        /// The new role.
        role: Role,
        /// Reason for the change.
        reason: String,
    },
    /// The server started serving clients.
    #[serde(rename = "node.serving")]
    NodeServing {
        /// The server's role.
        role: Role,
        /// The current epoch.
        epoch: i64,
        /// The last zxid that the server processed.
        zxid: HexZxid,
    },
    /// The server stopped serving clients.
    #[serde(rename = "node.not_serving")]
    NodeNotServing {
        /// Reason why the server stopped serving.
        why: String,
    },
    /// The server is about to exit.
    #[serde(rename = "node.stopping")]
    NodeStopping {
        /// Reason for the exit.
        why: String,
        /// The exit code.
        code: i32,
    },
    /// The server process has exited.
    #[serde(rename = "node.exited")]
    NodeExited {
        /// The exit code, unless a signal terminated the process.
        code: Option<i32>,
        /// The signal that terminated the process.
        signal: Option<i32>,
        /// Whether the lab had signalled the process to exit.
        expected: bool,
    },
    /// An application in the lab was started.
    #[serde(rename = "app.started")]
    AppStarted {
        /// Name of the application.
        app: String,
        /// The process id.
        pid: u32,
    },
    /// An application in the lab has exited.
    #[serde(rename = "app.ended")]
    AppEnded {
        /// Name of the application.
        app: String,
        /// The exit code, unless a signal terminated the process.
        code: Option<i32>,
        /// The signal that terminated the process.
        signal: Option<i32>,
        /// Whether the lab caused the exit.
        expected: bool,
    },
    /// An ephemeral znode or a lock has another owner, or none.
    #[serde(rename = "owner.changed")]
    OwnerChanged(Box<OwnerChange>),
    /// The server entered an election.
    #[serde(rename = "election.started")]
    ElectionStarted {
        /// Reason for the election.
        reason: String,
    },
    /// The server votes, or changes its vote.
    #[serde(rename = "election.vote")]
    ElectionVote {
        /// The round (logical clock).
        round: i64,
        /// The proposed leader.
        #[serde(rename = "for")]
        vote: String,
        /// The zxid in the vote.
        zxid: HexZxid,
        /// The epoch in the vote.
        epoch: i64,
    },
    /// The election is over for this server.
    #[serde(rename = "election.ended")]
    ElectionEnded {
        /// The elected leader.
        winner: String,
        /// The election round.
        round: i64,
        /// Number of notifications that the server received.
        votes: u64,
        /// Whether every reachable voter agreed, so that the final wait was skipped.
        early: bool,
    },
    /// An election is over, and its learners have caught up or have had time to.
    #[serde(rename = "election.result")]
    ElectionResult(Box<ElectionRecord>),
    /// A leader proposes an epoch, or a learner accepted the proposal.
    #[serde(rename = "epoch.proposed")]
    EpochProposed {
        /// The epoch.
        epoch: i64,
    },
    /// On the leader: a quorum accepted the epoch. On a learner: the epoch became the current one.
    #[serde(rename = "epoch.acked")]
    EpochAcked {
        /// The epoch.
        epoch: i64,
    },
    /// A leader is synchronizing a learner.
    #[serde(rename = "sync")]
    Sync {
        /// The learner.
        to: String,
        /// The kind of synchronization: DIFF, TRUNC or SNAP.
        mode: SyncMode,
        /// The learner's last zxid before the synchronization.
        from_zxid: HexZxid,
        /// The zxid up to which the learner is synchronized.
        to_zxid: HexZxid,
        /// Number of transactions sent. Known only from decoded packets.
        #[serde(default, skip_serializing_if = "Option::is_none")]
        txns: Option<u64>,
        /// Size of the snapshot in a SNAP. Known only from decoded packets.
        #[serde(default, skip_serializing_if = "Option::is_none")]
        bytes: Option<u64>,
        /// Time from the DIFF, TRUNC or SNAP packet to NEWLEADER, in microseconds. Known only from
        /// decoded packets.
        #[serde(default, skip_serializing_if = "Option::is_none")]
        took_us: Option<u64>,
    },
    /// A learner received UPTODATE and may serve clients.
    #[serde(rename = "learner.uptodate")]
    UpToDate {
        /// The leader that sent the packet.
        leader: NodeId,
        /// The leader's epoch.
        epoch: i64,
    },
    /// A message between servers was decoded.
    #[serde(rename = "wire.message")]
    WireMessage(WireMessageDetails),
    /// A quorum acknowledged the new leader.
    #[serde(rename = "leader.elected")]
    LeaderElected {
        /// The new leader's epoch.
        epoch: i64,
    },
    /// The server committed the first transaction of an epoch.
    #[serde(rename = "epoch.first_commit")]
    FirstCommit {
        /// The zxid of that transaction.
        zxid: HexZxid,
    },
    /// The server left its role.
    #[serde(rename = "node.stepped_down")]
    SteppedDown {
        /// The role that the server left.
        role: Role,
        /// Reason for leaving the role.
        why: String,
    },
    /// A new leader has established its epoch, which is higher unless the servers lost their data.
    #[serde(rename = "epoch.bumped")]
    EpochBumped {
        /// The previous epoch.
        from: i64,
        /// The new epoch.
        to: i64,
    },
    /// Too few voters are serving to form a quorum.
    #[serde(rename = "quorum.lost")]
    QuorumLost {
        /// Number of serving voters.
        have: usize,
        /// Number of voters in a quorum.
        need: usize,
    },
    /// A quorum of voters is serving.
    #[serde(rename = "quorum.regained")]
    QuorumRegained {
        /// Number of serving voters.
        have: usize,
        /// Number of voters in a quorum.
        need: usize,
    },
    /// The first write of the lab's own client was acknowledged after an outage.
    #[serde(rename = "client.write_acked")]
    WriteAcked {
        /// The zxid of the write.
        zxid: HexZxid,
    },
    /// The nodes' network namespaces and links were created.
    #[serde(rename = "net.ready")]
    NetReady {
        /// The kind of network.
        net: String,
        /// Time to create the namespaces and links, in µs.
        took_us: u64,
    },
    /// A fault was injected.
    #[serde(rename = "fault.on")]
    FaultOn(FaultDetails),
    /// A fault was healed.
    #[serde(rename = "fault.off")]
    FaultOff(FaultDetails),
    /// An intermittent fault was switched on or off.
    #[serde(rename = "fault.flip")]
    FaultFlipped {
        /// Id of the fault.
        id: String,
        /// Whether the fault is now active.
        on: bool,
    },
    /// A disk fault made a system call fail, for the first time since the server's process started
    /// or its disk faults changed.
    #[serde(rename = "disk.error")]
    DiskError {
        /// The error that the call returned, such as `EIO`.
        error: String,
    },
    /// The host did not run the lab's processes for a while.
    #[serde(rename = "host.stall")]
    HostStall {
        /// Duration of the stall.
        ms: u64,
    },
    /// The lab was created.
    #[serde(rename = "lab.started")]
    LabStarted {
        /// The servers that vote.
        voters: Vec<NodeId>,
        /// The other servers.
        observers: Vec<NodeId>,
        /// The settings that differ from the defaults, without secrets.
        settings: Vec<String>,
    },
    /// The set of links that carry nothing from one server to another has changed.
    #[serde(rename = "net.cut")]
    LinksCut {
        /// All such links, such as `n1>n2`.
        links: Vec<String>,
    },
    /// After a heal, the leader had this zxid.
    #[serde(rename = "catchup.goal")]
    CatchUpGoal {
        /// The zxid that the other servers must reach.
        zxid: HexZxid,
    },
    /// A server was first polled after a heal, or has reached the goal.
    #[serde(rename = "catchup.zxid")]
    NodeZxid {
        /// The last zxid that the server has applied.
        zxid: HexZxid,
    },
    /// A write pause has ended.
    #[serde(rename = "client.write_pause")]
    WritePause {
        /// Length of the pause.
        took_us: u64,
    },
    /// A client of this name has a session for the first time.
    #[serde(rename = "client.first_session")]
    FirstSession {
        /// The client's application or program.
        client: String,
    },
    /// The longest of the waits that have just ended, among a server's clients of one name.
    #[serde(rename = "client.wait")]
    ClientWaited {
        /// Length of the wait.
        took_us: u64,
        /// The client's application or program. It is empty in a run that did not record it.
        #[serde(default)]
        client: String,
        /// Whether the client may have waited longer than the lab could observe.
        #[serde(default)]
        is_lower_bound: bool,
    },
    /// A client has lost its session.
    #[serde(rename = "session.lost")]
    SessionLost {
        /// The session id, such as `0x100000a3f2c0001`.
        session: String,
        /// The client's application or program.
        client: String,
        /// Time since the session's last response.
        silent_us: u64,
        /// The negotiated session timeout.
        timeout_us: u64,
    },
    /// A session that was reported as lost is served again, which cancels that report.
    #[serde(rename = "session.resumed")]
    SessionResumed {
        /// The session id.
        session: String,
        /// The client's application or program.
        client: String,
    },
    /// The lab cannot measure the waits of some clients.
    #[serde(rename = "client.unmeasured")]
    WaitsUnmeasured {
        /// Which waits are unknown, and why.
        why: String,
    },
    /// There is no quorum, and this is the warning that the servers have logged most often
    /// since one of them last left or returned.
    #[serde(rename = "log.warning")]
    ServerWarning {
        /// The servers that have logged the warning.
        nodes: Vec<NodeId>,
        /// The first such warning. The others can have other numbers.
        text: String,
    },
    /// The servers have given up on their leader, although no fault separated them.
    #[serde(rename = "link.silent")]
    LinkSilent {
        /// The leader.
        leader: NodeId,
        /// Time since the leader last exchanged data with a majority.
        silent_us: u64,
    },
    /// A signal that the lab did not send has suspended the server's process.
    #[serde(rename = "node.suspended")]
    NodeSuspended,
    /// A suspended process runs again, and no fault's heal has resumed it.
    #[serde(rename = "node.continued")]
    NodeContinued,
    /// The removal of the node has started, or its reconfiguration has failed.
    #[serde(rename = "node.removing")]
    NodeRemoving {
        /// Whether the node stays a member.
        has_failed: bool,
    },
    /// An election has started, and this was the last commit that the packets showed.
    #[serde(rename = "txn.committed")]
    LastCommit {
        /// The zxid of the transaction.
        zxid: HexZxid,
    },
}

impl LabEventKind {
    /// Converts an event from zkd's event feed.
    #[must_use]
    pub fn from_peer_event(event: PeerEvent) -> Self {
        match event {
            PeerEvent::Starting { version, .. } => Self::NodeStarting { version },
            PeerEvent::Listening { port, address } => Self::NodeListening { port, address },
            PeerEvent::Recovered {
                zxid,
                znodes,
                took_us,
            } => Self::NodeRecovered {
                zxid: HexZxid(zxid),
                znodes,
                took_us,
            },
            PeerEvent::State { state, reason } => Self::from_state_change(state, reason),
            PeerEvent::Vote {
                round,
                leader,
                zxid,
                epoch,
            } => Self::ElectionVote {
                round,
                vote: node_name(leader),
                zxid: HexZxid(zxid),
                epoch,
            },
            PeerEvent::Elected {
                round,
                leader,
                votes,
                early,
            } => Self::ElectionEnded {
                winner: node_name(leader),
                round,
                votes,
                early,
            },
            PeerEvent::EpochProposed { epoch } => Self::EpochProposed { epoch },
            PeerEvent::EpochEstablished { epoch } => Self::EpochAcked { epoch },
            PeerEvent::Sync {
                learner,
                mode,
                from,
                to,
            } => Self::Sync {
                to: node_name(learner),
                mode,
                from_zxid: HexZxid(from),
                to_zxid: HexZxid(to),
                txns: None,
                bytes: None,
                took_us: None,
            },
            PeerEvent::Established { epoch } => Self::LeaderElected { epoch },
            PeerEvent::Serving { state, epoch, zxid } => Self::NodeServing {
                role: state.into(),
                epoch,
                zxid: HexZxid(zxid),
            },
            PeerEvent::FirstCommit { zxid } => Self::FirstCommit {
                zxid: HexZxid(zxid),
            },
            PeerEvent::SteppedDown { state, reason } => Self::SteppedDown {
                role: state.into(),
                why: reason,
            },
            PeerEvent::NotServing { reason } => Self::NodeNotServing { why: reason },
            PeerEvent::Stopping { reason, code } => Self::NodeStopping { why: reason, code },
        }
    }

    /// Converts a state change. LOOKING becomes `ElectionStarted`, and any other state `NodeRole`.
    fn from_state_change(state: ServerState, reason: String) -> Self {
        match Role::from(state) {
            Role::Looking => Self::ElectionStarted { reason },
            role => Self::NodeRole { role, reason },
        }
    }
}

/// Returns the name of the packet that starts a learner synchronization, such as `DIFF`.
#[must_use]
pub fn sync_mode_name(mode: SyncMode) -> &'static str {
    match mode {
        SyncMode::Diff => "DIFF",
        SyncMode::Trunc => "TRUNC",
        SyncMode::Snap => "SNAP",
    }
}

/// Returns the node name for a server id, such as `n3`.
#[must_use]
pub fn node_name(sid: i64) -> String {
    if sid < 0 {
        "nobody".to_owned()
    } else {
        format!("n{sid}")
    }
}

/// An event of a lab.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct LabEvent {
    /// Version of this format, 1.
    pub v: u32,
    /// Position in the event stream, starting at 1.
    pub seq: u64,
    /// Time in microseconds since the start of the lab.
    pub t_us: u64,
    /// Name of the lab.
    pub lab: String,
    /// The node concerned, or `None` for an event of the whole lab.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub node: Option<NodeId>,
    /// Origin of the event.
    pub src: EventSource,
    /// Kind and data of the event.
    #[serde(flatten)]
    pub kind: LabEventKind,
}

impl LabEvent {
    /// Returns the name of the event's node, or an empty text for an event of the whole lab.
    #[must_use]
    pub fn node_name(&self) -> String {
        self.node.map(String::from).unwrap_or_default()
    }

    /// Returns true if the event is a learner's report of its own synchronization, which its leader
    /// reports too.
    #[must_use]
    pub fn is_learners_own_sync(&self) -> bool {
        matches!(&self.kind, LabEventKind::Sync { to, .. } if *to == self.node_name())
    }

    /// Returns the serialized name of the event's kind, such as `election.vote`.
    #[must_use]
    pub fn kind_name(&self) -> String {
        match serde_json::to_value(&self.kind) {
            Ok(value) => value["kind"].as_str().unwrap_or_default().to_owned(),
            Err(_) => String::new(),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn event_round_trips_as_flat_json() {
        let event = LabEvent {
            v: 1,
            seq: 7,
            t_us: 4_118_233,
            lab: "default".to_owned(),
            node: Some(NodeId(3)),
            src: EventSource::Zkd,
            kind: LabEventKind::from_peer_event(PeerEvent::Vote {
                round: 2,
                leader: 5,
                zxid: 0x1_0000_0002,
                epoch: 1,
            }),
        };
        let text = serde_json::to_string(&event).unwrap();
        assert_eq!(
            text,
            r#"{"v":1,"seq":7,"t_us":4118233,"lab":"default","node":"n3","src":"zkd","kind":"election.vote","round":2,"for":"n5","zxid":"0x100000002","epoch":1}"#
        );
        assert_eq!(serde_json::from_str::<LabEvent>(&text).unwrap(), event);
        assert_eq!(event.kind_name(), "election.vote");
    }
}
