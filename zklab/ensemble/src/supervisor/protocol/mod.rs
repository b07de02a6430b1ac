//! The protocol between commands and the supervisor: one JSON object per line.
//!
//! A command sends one [`Request`]. The supervisor responds with any number of [`Frame::News`] and
//! [`Frame::Event`] frames, followed by [`Frame::Done`] or [`Frame::Failed`]. Both ends run the
//! same program, so the format may change in any release.

mod fault_reply;
mod members;

mod pcap;

mod seed;

use std::net::SocketAddr;
use std::ops::Range;
use std::path::PathBuf;

use serde::{Deserialize, Serialize};
use serde_json::Value;
use zklab_base::clock::now_us;
use zklab_base::error::{ErrorContext, Exit, LabError};
use zklab_base::event::{HexZxid, LabEvent, Role};
use zklab_base::id::NodeId;
use zklab_net::links::{NamespacePaths, NetKind};
use zklab_net::relay::RelayInfo;

pub use self::fault_reply::{FaultReply, FaultResponse};
pub use self::members::{MemberReport, SyncDetails};
pub use self::pcap::{PcapReport, PcapRequest};
pub use self::seed::HexSeed;
use crate::cluster::apps::address_variable;
use crate::cluster::status::AppStatus;
use crate::disk::InterceptMode;
use crate::fault::LinkProfile;
use crate::fault::action::NodeAction;
use crate::fault::message::MessageSelection;
use crate::fault::request::FaultRequest;
use crate::fault::signal::FailureMode;
use crate::load::writers::WriterStats;
use crate::node::tls::{self, ClientFiles};
use crate::node::{ServerKind, VotingRole};
use crate::observe::txn_trace::{ServerProgress, TraceCoverage, TxnMessage};
use crate::observe::waterfall::Reelection;
use crate::supervisor::description::LabDescription;
pub use crate::supervisor::import::ImportedData;
use crate::supervisor::lab_dir::DataLocation;

/// Message for the user after [`Request::InterceptDisks`] or the first disk fault.
pub const INTERCEPTION_NOTE: &str = "the servers were restarted once to intercept their disk calls";

/// Longest session timeout that the servers grant to the user's programs, in milliseconds.
const SESSION_TIMEOUT_MAX_MS: u64 = 3_600_000;

/// Request from a command to the supervisor.
#[derive(Clone, Debug, Serialize, Deserialize)]
#[serde(tag = "cmd", rename_all = "kebab-case")]
pub enum Request {
    /// Start the lab. This is the first request to every supervisor.
    Up(Box<UpRequest>),
    /// Probe all nodes and return their status.
    Status,
    /// Return the lab's addresses and file paths.
    Info,
    /// Return when a server last made progress in loading its data, on the monotonic clock.
    LastLoading,
    /// Compare the imported znodes with those of the running servers.
    CompareImport,
    /// Return the lab's options and its actions so far.
    Commands,
    /// Intercept the servers' disk calls from now on. Returns whether that restarted them.
    InterceptDisks,
    /// Stream matching messages between servers as events, until the requested count is reached.
    Watch(MessageSelection),
    /// Return the servers' programs and settings, and the links' settings.
    Facts {
        /// Time on the monotonic clock from which on they are needed.
        origin_us: u64,
    },
    /// Return the servers' messages about particular writes.
    Flow(WriteTraceRequest),
    /// Return how to run a program as a part of a node.
    #[serde(rename = "door")]
    EndpointAccess {
        /// Selector of the node or application.
        node: String,
    },
    /// Kill the leader and measure the failover.
    KillLeader(KillLeaderRequest),
    /// Return the periods in which the applications had sessions, and were queued for locks.
    Presence,
    /// Return the owner of a znode or a lock, and report its changes from now on.
    Owner {
        /// A pattern of `--owner`.
        path: String,
    },
    /// Capture the packets that pass through the emulator.
    Pcap(PcapRequest),
    /// Stream the lab's events from the beginning.
    Events {
        /// Keep streaming new events.
        follow: bool,
    },
    /// Stream at most this many of the last events.
    LastEvents {
        /// The number of events.
        count: u64,
    },
    /// Stream at most this many events, half of them before a time.
    EventsAround {
        /// The time on the event timeline.
        t_us: u64,
        /// The number of events.
        count: u64,
    },
    /// Return the account of the lab.
    Account {
        /// Time on the monotonic clock before which nothing is needed.
        since_us: u64,
    },
    /// Wait until every client has returned, or is no longer expected.
    AwaitClients,
    /// Return the waits that are still open, as the last events of a run.
    UnfinishedWaits,
    /// Wait until nodes have applied what the leader has now.
    CatchUp {
        /// The nodes.
        nodes: Vec<NodeId>,
        /// Maximum time to wait, in milliseconds.
        timeout_ms: u64,
    },
    /// Add a write pause of a workload to the account.
    WritePause {
        /// The pause, on the monotonic clock.
        during_us: Range<u64>,
        /// Whether the pause has not ended yet.
        #[serde(default)]
        is_open: bool,
    },
    /// Stop the lab.
    Down {
        /// Keep the data directory.
        keep_data: bool,
        /// Whether the user has named this lab for deletion, so that even data from an earlier lab
        /// goes.
        #[serde(default)]
        is_named_by_user: bool,
    },
    /// Inject or heal a fault.
    #[serde(untagged)]
    Fault(FaultRequest),
}

/// Request to start a lab: its description, what the command has located for it, and how to start it.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct UpRequest {
    /// Name of the lab.
    pub name: String,
    /// The lab's options, with the values of their secrets, and the features that a plan needs.
    pub lab: LabDescription,
    /// The located program of the lab's `server`.
    pub server: ServerKind,
    /// The located programs of the nodes that run another server.
    pub version_of: Vec<(NodeId, ServerKind)>,
    /// The located program of the lab's `upgrade_to`.
    pub upgrade_to: Option<ServerKind>,
    /// The location that the lab's `data` selects.
    pub data: DataLocation,
    /// The contents of the lab's `profile`.
    pub profile: Option<Box<LinkProfile>>,
    /// Seed for the random behavior of the links.
    pub seed: u64,
    /// Time for which the starting lab may make no progress, in milliseconds.
    pub timeout_ms: u64,
    /// The user's limit on the whole start, in milliseconds. It replaces `timeout_ms`.
    pub limit_ms: Option<u64>,
    /// Whether the servers' waits with an absolute deadline follow a skewed clock.
    pub clocks: bool,
    /// Start the servers one at a time, and report the state after each.
    pub one_by_one: bool,
    /// When the user issued the command, in microseconds on the system's monotonic clock.
    pub asked_us: u64,
    /// Stop the lab when the requesting process disconnects or exits.
    pub lease: bool,
    /// Stop the lab when the process with this id exits.
    pub owner: Option<u32>,
    /// Whether the lab is used for a benchmark, in which case the servers are polled less often.
    pub is_measured: bool,
    /// Whether servers without an event feed are polled at a tenth of the normal rate.
    pub polls_slowly: bool,
    /// Prepare for [`Request::CompareImport`].
    pub compares_import: bool,
    /// Leave the applications' start to a later request.
    pub defers_apps: bool,
}

impl UpRequest {
    /// Creates a request, timestamped now, for a lab without a link profile whose nodes all run
    /// `server`. The other fields have their command-line defaults.
    #[must_use]
    pub fn new(name: String, lab: LabDescription, server: ServerKind) -> Self {
        Self {
            name,
            data: LabDescription::data_location(&lab.data),
            lab,
            server,
            version_of: Vec::new(),
            upgrade_to: None,
            profile: None,
            seed: 0,
            timeout_ms: 10_000,
            limit_ms: None,
            one_by_one: false,
            clocks: false,
            asked_us: now_us(),
            lease: false,
            owner: None,
            is_measured: false,
            polls_slowly: false,
            compares_import: false,
            defers_apps: false,
        }
    }

    /// Makes the servers grant the session timeouts that the user's programs request, unless the
    /// user has set a limit. ZooKeeper's default of 20 ticks would shorten them without notice.
    pub fn allow_long_sessions(&mut self) {
        const KEY: &str = "maxSessionTimeout";
        let limit = SESSION_TIMEOUT_MAX_MS.max(self.lab.tick_ms().saturating_mul(20));
        let config = &mut self.lab.setup.settings.config;
        if config.iter().all(|(key, _)| key != KEY) {
            config.insert(0, (KEY.to_owned(), limit.to_string()));
        }
    }
}

/// Request for the trace of particular writes through the servers.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct WriteTraceRequest {
    /// The zxids of the writes.
    pub zxids: Vec<HexZxid>,
    /// Pairs of a server and a time on the event timeline, for which to report the server's
    /// progress.
    pub marks: Vec<(NodeId, u64)>,
}

/// Trace of particular writes through the servers.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct WriteTraceReport {
    /// The period that the trace covers completely. `None` if the lab does not decode packets.
    pub scope: Option<TraceCoverage>,
    /// The servers' progress at the requested times.
    pub marks: Vec<ServerProgress>,
    /// The messages about the writes, sorted by time.
    pub messages: Vec<TxnMessage>,
}

/// Options of the `kill-leader` command.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct KillLeaderRequest {
    /// Number of kills.
    pub times: u32,
    /// Time between the recovery from one kill and the next kill.
    pub every_ms: u64,
    /// Restart the killed node after this many milliseconds.
    pub restart_after_ms: Option<u64>,
    /// Whether only the process fails, or its whole host.
    #[serde(default)]
    pub failure_mode: FailureMode,
    /// Longest acceptable write pause, in milliseconds.
    pub budget_ms: Option<u64>,
    /// Fail if no write is acknowledged within this many milliseconds of a kill.
    pub timeout_ms: u64,
}

/// One line of the supervisor's response.
#[derive(Clone, Debug, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Frame {
    /// A progress message.
    News(ProgressMessage),
    /// A lab event.
    Event(LabEvent),
    /// Announces this many raw bytes after the end of the line.
    Bytes(usize),
    /// The request succeeded with this result.
    Done(Value),
    /// The request failed.
    Failed(LabError),
}

/// Progress or a partial result that a command can show immediately.
#[derive(Clone, Debug, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum ProgressMessage {
    /// Description of the current activity.
    Doing(String),
    /// `up --one-by-one`: the state of all nodes after one more server was started.
    Step(StateAfterNodeStart),
    /// `kill-leader`: the measurements of one failover.
    Reelection(Box<Reelection>),
    /// `restart --rolling`: one node has been restarted.
    Act(NodeAction),
}

/// State of the ensemble after one server was started by `up --one-by-one`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct StateAfterNodeStart {
    /// The server that was started.
    pub node: NodeId,
    /// The running servers, with their states and votes.
    pub running: Vec<NodeStateAfterStart>,
    /// The leader, if there is one.
    pub leader: Option<NodeId>,
    /// The leader's epoch.
    pub epoch: Option<i64>,
    /// Number of votes needed for a quorum.
    pub need: usize,
    /// Time until the servers reached this state, in microseconds.
    pub took_us: u64,
}

/// State of one server in a [`StateAfterNodeStart`].
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct NodeStateAfterStart {
    /// The node's id.
    pub id: NodeId,
    /// The node's role.
    pub state: Role,
    /// The candidate that the node votes for.
    pub vote: Option<String>,
}

/// What makes a program a part of a node or an application.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct EndpointAccess {
    /// The namespaces to enter, if the lab has any.
    #[serde(flatten)]
    pub namespaces: Option<NamespacePaths>,
    /// Environment variables to set for the program.
    #[serde(default)]
    pub environment: Vec<(String, String)>,
}

/// Report of the `up` command.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct UpReport {
    /// Version of this format, 1.
    pub v: u32,
    /// Name of the command; always `up`.
    pub cmd: String,
    /// Name of the lab.
    pub lab: String,
    /// The server program and its version, such as `zkd 0.1.0`.
    pub server: String,
    /// The kind of network that the lab uses.
    pub net: NetKind,
    /// Whether an unprivileged user created the lab, in a user namespace.
    #[serde(default)]
    pub rootless: bool,
    /// Why the lab fell back to a network without emulated links, if it did.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub no_links: Option<String>,
    /// Seed for the random behavior of the links.
    #[serde(default)]
    pub seed: HexSeed,
    /// Location of the data: `tmpfs`, `disk` or a directory.
    pub data: String,
    /// Parent of the nodes' directories.
    pub data_dir: PathBuf,
    /// Milliseconds from the command until all nodes served and a write was acknowledged.
    pub serving_ms: f64,
    /// Milliseconds from the command to the first acknowledged write.
    pub first_write_ms: f64,
    /// Name and duration of each startup phase. The durations add up to `serving_ms`.
    pub phases: Vec<(String, f64)>,
    /// The nodes.
    pub nodes: Vec<UpNode>,
    /// The nodes of each site, if the lab has a link profile.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub sites: Vec<Vec<NodeId>>,
    /// The addresses that the lab offers on the host, by purpose and in the order of the nodes.
    #[serde(default)]
    pub ports: Vec<(String, Vec<String>)>,
    /// The leader or the standalone server.
    pub leader: NodeId,
    /// The leader's epoch.
    pub epoch: i64,
    /// The zxid of the first write.
    pub first_write_zxid: HexZxid,
    /// The steps of `--one-by-one`.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub steps: Vec<StateAfterNodeStart>,
    /// Status of each application in the lab.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub apps: Vec<AppStatus>,
    /// The data that was imported with `--from`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub from: Option<ImportedData>,
    /// Warnings about the server settings.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    #[serde(rename = "doubts")]
    pub setting_warnings: Vec<String>,
    /// Set if the servers reject the identity of the lab's own clients.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub lockout: Option<LabError>,
    /// The longest host stall during startup, in milliseconds.
    pub host_stall_max_ms: f64,
}

/// One node of a newly started lab.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct UpNode {
    /// The node's id.
    pub id: NodeId,
    /// The node's client address.
    pub addr: String,
    /// The node's role.
    pub role: Option<Role>,
    /// The node's process id.
    pub pid: Option<u32>,
}

/// Report of the `kill-leader` command.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct KillReport {
    /// Version of this format, 1.
    pub v: u32,
    /// Name of the command; always `kill-leader`.
    pub cmd: String,
    /// Name of the lab.
    pub lab: String,
    /// The measurements of each failover.
    pub kills: Vec<Reelection>,
    /// Client statistics over all kills.
    pub clients: WriterStats,
    /// Nodes on which the clients' znodes were read at the end.
    pub read_on: Vec<NodeId>,
    /// Consistency violations that the clients found; empty if there were none.
    pub findings: Vec<String>,
    /// Nodes that exited unexpectedly.
    pub died: Vec<NodeId>,
    /// Comparison of the data trees at the end, if the servers report digests.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub trees: Option<crate::cluster::status::DigestStatus>,
    /// `pass`, or the kind of failure.
    pub verdict: String,
    /// Exit status of the command.
    pub exit: Exit,
}

/// Addresses, file paths and capabilities of a lab.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct LabInfo {
    /// Version of this format, 1.
    pub v: u32,
    /// Name of the lab.
    pub lab: String,
    /// Process id of the supervisor.
    pub supervisor_pid: u32,
    /// Time on the system's monotonic clock to which event times are relative.
    #[serde(default)]
    pub start_us: u64,
    /// Which file system calls the lab intercepts.
    #[serde(default)]
    pub disks: InterceptMode,
    /// Whether the servers' waits with an absolute deadline follow a skewed clock.
    #[serde(default)]
    pub clocks: bool,
    /// The addresses of the client relay, if the lab has one.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub relay: Option<RelayInfo>,
    /// The files for TLS clients, if the lab has issued certificates.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub tls_files: Option<ClientFiles>,
    /// The variable with the lab's super user, if its password is not the public one.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub super_user_variable: Option<(String, String)>,
    /// The lab's nodes.
    pub nodes: Vec<NodeInfo>,
    /// The lab's applications.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub apps: Vec<AppInfo>,
}

impl LabInfo {
    /// Returns the addresses for the user's programs: the relay's, if the lab has one. In a lab
    /// with applications, they are the addresses that the applications get.
    #[must_use]
    pub fn addresses_for_programs(&self) -> Vec<String> {
        let nodes = self.nodes.iter();
        match (&self.relay, self.apps.is_empty()) {
            (Some(relay), true) => relay.hosts.clone(),
            (Some(relay), false) => relay.inside.clone(),
            (None, true) => nodes.map(|node| node.addr.clone()).collect(),
            (None, false) => nodes.map(|node| node.inside.clone()).collect(),
        }
    }

    /// Returns the environment variables that hold the addresses of the applications and of the TLS
    /// ports, the files for those ports, and a private super user.
    pub fn address_variables(&self) -> impl Iterator<Item = (String, String)> {
        let secure = self
            .nodes
            .iter()
            .filter_map(|node| node.secure_addr.clone());
        let apps = self.apps.iter();
        apps.map(|app| address_variable(&app.name, app.addr.clone()))
            .chain(tls::variables(
                &Vec::from_iter(secure),
                self.tls_files.as_ref(),
            ))
            .chain(self.super_user_variable.clone())
    }

    /// Returns the client address of each node.
    ///
    /// # Errors
    /// Fails if the supervisor reported an invalid address.
    pub fn addresses(&self) -> Result<Vec<SocketAddr>, LabError> {
        let addresses = self.nodes.iter().map(|node| node.addr.parse());
        addresses
            .collect::<Result<_, _>>()
            .doing(|| "the lab reported an invalid address".to_owned())
    }
}

/// Addresses, state and file paths of one node.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct NodeInfo {
    /// The node's id.
    pub id: NodeId,
    /// The address to which clients on the host connect.
    pub addr: String,
    /// The address to which TLS clients on the host connect, if there is one.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub secure_addr: Option<String>,
    /// The node's client address inside the lab's network.
    #[serde(default)]
    pub inside: String,
    /// Whether the node is a voter or an observer.
    pub membership: VotingRole,
    /// Whether the node's process is running.
    pub running: bool,
    /// Whether the node last reported that it is the serving leader.
    pub leads: bool,
    /// Path of the server log.
    pub log: PathBuf,
    /// Path of the node's `zoo.cfg`.
    pub config: PathBuf,
}

/// Address, state and log path of one application.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct AppInfo {
    /// Name of the application.
    pub name: String,
    /// The application's IP address, if it has its own.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub addr: Option<String>,
    /// Whether the application is running.
    pub running: bool,
    /// Whether the lab restarts the application when it exits on its own.
    #[serde(default)]
    pub restarts: bool,
    /// Path of the application's log.
    pub log: PathBuf,
}

/// Report of the `down` command.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct DownReport {
    /// Version of this format, 1.
    pub v: u32,
    /// Name of the command; always `down`.
    pub cmd: String,
    /// Name of the lab.
    pub lab: String,
    /// Number of nodes that the lab had.
    pub nodes: usize,
    /// Time to stop the lab, in milliseconds.
    pub ms: f64,
    /// The data directory, if it was kept.
    pub kept: Option<PathBuf>,
}
