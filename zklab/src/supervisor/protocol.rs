//! What the command line and the supervisor say to each other: one JSON object a line.
//!
//! The command line sends one [`Request`]; the supervisor answers any number of [`Frame::News`] and
//! [`Frame::Event`], then [`Frame::Done`] or [`Frame::Failed`]. Both ends are the same program, but not
//! always the same build (a lab may be older), so requests name what they want and unknown fields are
//! passed over.

mod members;

mod pcap;

mod seed;

use std::net::SocketAddr;

use std::path::PathBuf;

use serde::{Deserialize, Serialize};

use serde_json::Value;

use crate::clock::now_us;

use crate::disk::Watch;

use crate::ensemble::apps::{AppRequest, AppStatus};

use crate::event::{LabEvent, Role};

use crate::failure::{Context, Exit, Failure};

use crate::fault::Profile;

use crate::id::NodeId;

use crate::load::steady::Tally;

use crate::net::NetKind;

use crate::node::{Membership, ServerKind, Settings};

use crate::observe::flow::{FlowMark, FlowNote, FlowScope};

use crate::observe::waterfall::Reelection;

use crate::supervisor::home::DataPlace;

use crate::supervisor::origin::Origin;

pub use crate::fault::Request as Fault;
pub use crate::fault::acts::{Act, ActReport, AppAct};
pub use crate::fault::clock::ClockRequest;
pub use crate::fault::disk::DiskRequest;
pub use crate::fault::heal::HealReport;
pub use crate::fault::message::{Catch, MessageRequest, WithholdReport, WithholdRequest};
pub use crate::fault::network::{FaultReport, LinkReport, LinksReport, NetworkRequest};
pub use crate::fault::partition::PartitionRequest;
pub use crate::fault::process::Death;

use crate::event::HexZxid;

pub use self::members::{MemberReport, Synced};
pub use crate::fault::members::AddRequest;

pub use self::pcap::{PcapReport, PcapRequest};

pub use self::seed::HexSeed;

/// What the command line wants.
#[derive(Clone, Debug, Serialize, Deserialize)]
#[serde(tag = "cmd", rename_all = "kebab-case")]
pub enum Request {
    /// Make the ensemble; the first request of every supervisor.
    Up(UpRequest),
    /// Ask every node.
    Status,
    /// Addresses and files.
    Info,
    /// Tell of messages that the servers send each other, each as an event, until there were enough.
    Watch(MessageRequest),
    /// What the servers said of some writes.
    Flow(FlowRequest),
    /// The way into a node's namespaces.
    Door {
        /// Which, as typed.
        node: String,
    },
    /// Kill the leader and watch.
    KillLeader(KillLeaderRequest),
    /// Write down what passes the emulator.
    Pcap(PcapRequest),
    /// Events from the beginning, and then as they happen.
    Events {
        /// Do not end.
        follow: bool,
    },
    /// End the lab.
    Down {
        /// Leave the data.
        keep_data: bool,
    },
    /// Put a fault in, or take faults out.
    #[serde(untagged)]
    Fault(Fault),
}

/// A new lab.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct UpRequest {
    /// Its name.
    pub name: String,
    /// Voters.
    pub nodes: u8,
    /// Observers.
    pub observers: u8,
    /// What they run.
    pub server: ServerKind,
    /// What single nodes run instead.
    #[serde(default)]
    pub version_of: Vec<(NodeId, ServerKind)>,
    /// `tickTime`.
    pub tick_ms: u64,
    /// The network.
    pub net: NetKind,
    /// Where the data go.
    pub data: DataPlace,
    /// The first port of 127.0.0.1 at which the nodes are reached; none is wherever there is room.
    #[serde(default)]
    pub publish: Option<u16>,
    /// Fixes what is left to chance: the choices of the links.
    #[serde(default)]
    pub seed: u64,
    /// How long it may take.
    pub timeout_ms: u64,
    /// What is watched of the disks, so that the power can be cut, syncs can fail and disks can be full.
    #[serde(default)]
    pub disks: Watch,
    /// Clocks may be set, and what waits by them is to follow.
    #[serde(default)]
    pub clocks: bool,
    /// Start the servers one after another and tell what each does.
    pub one_by_one: bool,
    /// When the user asked, by the system's monotonic clock.
    pub asked_us: u64,
    /// End the lab when the one who asked for it hangs up or dies.
    #[serde(default)]
    pub lease: bool,
    /// The speed of its servers is measured: ask them little.
    #[serde(default)]
    pub is_measured: bool,
    /// Do not read what the servers say to each other.
    #[serde(default)]
    pub no_wire: bool,
    /// How the links are without any fault.
    #[serde(default)]
    pub profile: Option<Box<Profile>>,
    /// What the user wants of the servers besides.
    #[serde(default)]
    pub settings: Settings,
    /// The servers begin with a copy of these data.
    #[serde(default)]
    pub from: Option<Origin>,
    /// Applications that live in the lab.
    #[serde(default)]
    pub apps: Vec<AppRequest>,
}

impl UpRequest {
    /// A lab on loopback addresses with its data in memory, asked for now; everything else as the command line has
    /// it by default.
    #[must_use]
    pub fn new(name: String, nodes: u8, server: ServerKind) -> Self {
        Self {
            name,
            nodes,
            observers: 0,
            server,
            version_of: Vec::new(),
            tick_ms: 2000,
            net: NetKind::Loopback,
            data: DataPlace::Tmpfs,
            publish: None,
            seed: 0,
            timeout_ms: 10_000,
            one_by_one: false,
            clocks: false,
            asked_us: now_us(),
            lease: false,
            is_measured: false,
            no_wire: false,
            disks: Watch::No,
            profile: None,
            settings: Settings::default(),
            from: None,
            apps: Vec::new(),
        }
    }
}

/// Writes whose way through the servers is to be told.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct FlowRequest {
    /// The writes.
    pub zxids: Vec<HexZxid>,
    /// Servers, and times of the lab at which is asked how far they were.
    pub marks: Vec<(NodeId, u64)>,
}

/// The way of some writes.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct FlowReport {
    /// From when on everything was seen; nothing where nothing is read off the wire.
    pub scope: Option<FlowScope>,
    /// How far servers were.
    pub marks: Vec<FlowMark>,
    /// What was said, by time.
    pub messages: Vec<FlowNote>,
}

/// How leaders shall die.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct KillLeaderRequest {
    /// How often.
    pub times: u32,
    /// Time between the recovery from one kill and the next kill.
    pub every_ms: u64,
    /// Start the dead node again after this time.
    pub restart_after_ms: Option<u64>,
    /// As a process or as a host.
    #[serde(default)]
    pub death: Death,
    /// Miss the budget if writes pause for longer.
    pub budget_ms: Option<u64>,
    /// Give up if there is no write for this long.
    pub timeout_ms: u64,
}

/// What the supervisor answers.
#[derive(Clone, Debug, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Frame {
    /// A part of the result, early.
    News(News),
    /// An event.
    Event(LabEvent),
    /// So many bytes follow behind the end of this line.
    Bytes(usize),
    /// It is done; this is the result.
    Done(Value),
    /// It is not.
    Failed(Failure),
}

/// A part of a result that people may want to see at once.
#[derive(Clone, Debug, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum News {
    /// What is being done now.
    Doing(String),
    /// `up --one-by-one`: a server was started, and this is where everybody stands.
    Step(Step),
    /// `kill-leader`: one re-election.
    Reelection(Box<Reelection>),
    /// `restart --rolling`: one node is back.
    Act(Act),
}

/// A server was started, and this is where everybody stands.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Step {
    /// The server that was started.
    pub node: NodeId,
    /// The servers that run, with state and vote.
    pub running: Vec<StepNode>,
    /// The leader, if there is one.
    pub leader: Option<NodeId>,
    /// Its epoch.
    pub epoch: Option<i64>,
    /// Votes needed for a quorum.
    pub need: usize,
    /// How long it took until everybody stood so, in microseconds.
    pub took_us: u64,
}

/// One server in a [`Step`].
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct StepNode {
    /// Its name.
    pub id: NodeId,
    /// Its state.
    pub state: Role,
    /// Whom it votes for.
    pub vote: Option<String>,
}

/// A lab is up.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct UpReport {
    /// Version of this format, 1.
    pub v: u32,
    /// `up`.
    pub cmd: String,
    /// Its name.
    pub lab: String,
    /// What it runs: `zkd 0.1.0`.
    pub server: String,
    /// Its network.
    pub net: NetKind,
    /// Made by an ordinary user, in a user namespace.
    #[serde(default)]
    pub rootless: bool,
    /// Why the nodes have no network of their own, although the best was asked for.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub no_links: Option<String>,
    /// What the choices of the links come from.
    #[serde(default)]
    pub seed: HexSeed,
    /// `tmpfs`, `disk` or a directory.
    pub data: String,
    /// Where the nodes' directories are.
    pub data_dir: PathBuf,
    /// From the command to everything serving, and a write acknowledged.
    pub serving_ms: f64,
    /// From the command to the first acknowledged write.
    pub first_write_ms: f64,
    /// What the time was used for; adds up to `serving_ms`.
    pub phases: Vec<(String, f64)>,
    /// The nodes.
    pub nodes: Vec<UpNode>,
    /// The leader, or the one node.
    pub leader: NodeId,
    /// Its epoch.
    pub epoch: i64,
    /// The zxid of the first write.
    pub first_write_zxid: HexZxid,
    /// The steps of `--one-by-one`.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub steps: Vec<Step>,
    /// The applications that live in it.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub apps: Vec<AppStatus>,
    /// The data that the servers began with.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub from: Option<Beginning>,
    /// What is doubtful about the settings of the servers.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub doubts: Vec<String>,
    /// The longest time the machine held everything up meanwhile.
    pub host_stall_max_ms: f64,
}

/// Data of somebody's that a lab began with.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Beginning {
    /// Where the snapshots are.
    pub dir: PathBuf,
    /// Where the txn logs are, if they are apart.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub logs: Option<PathBuf>,
    /// Whether there were any.
    pub has_logs: bool,
    /// The last txn.
    pub zxid: HexZxid,
    /// So many znodes.
    pub znodes: u64,
    /// How long it took to copy them for all servers.
    pub ms: f64,
}

/// A node of a lab that is up.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct UpNode {
    /// Its name.
    pub id: NodeId,
    /// Its client address.
    pub addr: String,
    /// Its role.
    pub role: Option<Role>,
    /// Its process.
    pub pid: Option<u32>,
}

/// Leaders died.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct KillReport {
    /// Version of this format, 1.
    pub v: u32,
    /// `kill-leader`.
    pub cmd: String,
    /// The lab.
    pub lab: String,
    /// One for each.
    pub kills: Vec<Reelection>,
    /// What the clients lived through in all.
    pub clients: Tally,
    /// Nodes on which the clients' znodes were read at the end.
    pub read_on: Vec<NodeId>,
    /// What no server may do, and one did; empty is good.
    pub findings: Vec<String>,
    /// Nodes that died on their own.
    pub died: Vec<NodeId>,
    /// `pass`, or what was missed.
    pub verdict: String,
    /// How the command ends.
    pub exit: Exit,
}

/// Where everything is.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Info {
    /// Version of this format, 1.
    pub v: u32,
    /// The lab.
    pub lab: String,
    /// The supervisor's process.
    pub supervisor_pid: u32,
    /// Time 0 of its events, by the system's monotonic clock.
    #[serde(default)]
    pub start_us: u64,
    /// What is watched of its disks.
    #[serde(default)]
    pub disks: Watch,
    /// Clocks may be set, and what waits by them follows.
    #[serde(default)]
    pub clocks: bool,
    /// Its nodes.
    pub nodes: Vec<InfoNode>,
    /// The applications that live in it.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub apps: Vec<InfoApp>,
}

impl Info {
    /// Where the nodes answer clients.
    ///
    /// # Errors
    /// If the supervisor says something that is no address.
    pub fn addresses(&self) -> Result<Vec<SocketAddr>, Failure> {
        let addresses = self.nodes.iter().map(|node| node.addr.parse());
        addresses
            .collect::<Result<_, _>>()
            .doing(|| "the lab reported an invalid address".to_owned())
    }
}

/// Where a node is.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct InfoNode {
    /// Its name.
    pub id: NodeId,
    /// Its client address.
    pub addr: String,
    /// Its client address in the network of the nodes.
    #[serde(default)]
    pub inside: String,
    /// Has it a vote?
    pub membership: Membership,
    /// Does it run?
    pub running: bool,
    /// Did it say that it leads?
    pub leads: bool,
    /// Its log.
    pub log: PathBuf,
    /// Its configuration.
    pub config: PathBuf,
}

/// Where an application is that lives in a lab.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct InfoApp {
    /// Its name.
    pub name: String,
    /// Its address, if it has one of its own.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub addr: Option<String>,
    /// Does it run?
    pub running: bool,
    /// What it writes.
    pub log: PathBuf,
}

/// A lab was ended.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct DownReport {
    /// Version of this format, 1.
    pub v: u32,
    /// `down`.
    pub cmd: String,
    /// The lab.
    pub lab: String,
    /// How many nodes it had.
    pub nodes: usize,
    /// How long it took.
    pub ms: f64,
    /// Where the data were left.
    pub kept: Option<PathBuf>,
}
