//! The status of a lab, as `zklab status` shows it. `status_probe` obtains it.

use std::fmt;

use serde::{Deserialize, Serialize};
use zkd_proto::ids::Zxid;
use zklab_base::event::{FaultKind, HexZxid, Role};
use zklab_base::id::NodeId;
use zklab_net::probe::Digest;
use zklab_net::probe::session::ReadMethod;

use super::Ensemble;
use crate::node::VotingRole;

/// State of a node, as found by a probe.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum NodeState {
    /// The node is serving clients.
    Serving,
    /// The node is running but has no leader.
    Looking,
    /// The node is running but does not respond.
    Silent,
    /// The node's process is paused by SIGSTOP.
    Paused,
    /// The node has no process.
    Down,
}

impl fmt::Display for NodeState {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.pad(match self {
            Self::Serving => "serving",
            Self::Looking => "looking",
            Self::Silent => "silent",
            Self::Paused => "paused",
            Self::Down => "down",
        })
    }
}

/// Status of one node.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct NodeStatus {
    /// The node's id.
    pub id: NodeId,
    /// Whether the node is serving, LOOKING, unresponsive, paused or down.
    pub state: NodeState,
    /// The node's role, if it is serving.
    pub role: Option<Role>,
    /// Whether the node is a voter or an observer.
    pub membership: VotingRole,
    /// The node's current epoch.
    pub epoch: Option<i64>,
    /// The node's last processed zxid.
    pub zxid: Option<HexZxid>,
    /// Number of transactions by which the node lags behind the leader.
    pub lag: Option<i64>,
    /// Number of client connections.
    pub sessions: Option<u64>,
    /// Number of synchronized followers, if the node is the leader.
    pub synced_followers: Option<u64>,
    /// Uptime of the process, in milliseconds.
    pub up_ms: Option<u64>,
    /// Process id, if the node is running.
    pub pid: Option<u32>,
    /// Resident memory, in bytes.
    pub rss: Option<u64>,
    /// Address to which clients connect.
    pub addr: String,
    /// Digest of the node's data tree.
    pub digest: Option<Digest>,
    /// Version of the server.
    pub version: Option<String>,
    /// 99th percentile of the transaction log's fsync time, in milliseconds.
    pub fsync_p99_ms: Option<f64>,
    /// Short descriptions of the active faults on the node, with their ids.
    #[serde(default)]
    pub faults: Vec<String>,
    /// Additional remark, such as how the process exited.
    pub note: Option<String>,
}

impl NodeStatus {
    /// Parses a version such as `3.9.4`. A missing number is 0, so an unknown version is the oldest.
    pub(crate) fn release(&self) -> [u8; 3] {
        let version = self.version.as_deref().unwrap_or_default();
        let mut numbers = version.split('.').map(|part| part.parse().unwrap_or(0));
        std::array::from_fn(|_| numbers.next().unwrap_or(0))
    }

    /// Returns the cheapest way to read many znodes. Apache ZooKeeper has multiRead since 3.6.
    #[doc(hidden)]
    #[must_use]
    pub fn read_method(&self) -> ReadMethod {
        match self.release() {
            [3, (6..), _] => ReadMethod::MultiRead,
            _ => ReadMethod::GetData,
        }
    }

    /// Returns true if the node is a leader or a standalone server.
    #[must_use]
    pub fn is_leader(&self) -> bool {
        self.role.is_some_and(Role::leads)
    }
}

impl Status {
    /// Returns a hint with the commands that bring back down or paused nodes, if there are any.
    #[must_use]
    pub fn recovery_hint(&self) -> Option<String> {
        let in_state = |state| {
            let nodes = self.nodes.iter().filter(move |node| node.state == state);
            nodes
                .map(|node| node.id.to_string())
                .collect::<Vec<_>>()
                .join(" ")
        };
        let down = in_state(NodeState::Down);
        let paused = in_state(NodeState::Paused);
        let start = format!("`zklab start {down}` starts the nodes that are down");
        let resume = format!("`zklab resume {paused}` resumes the paused nodes");
        match (down.is_empty(), paused.is_empty()) {
            (true, true) => None,
            (false, true) => Some(start),
            (true, false) => Some(resume),
            (false, false) => Some(format!("{start}, {resume}")),
        }
    }
}

/// Status of an application, as `zklab status` shows it.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct AppStatus {
    /// Name of the application.
    pub name: String,
    /// `running`, `paused` or `ended`.
    pub state: String,
    /// The application's IP address, if it has its own.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub addr: Option<String>,
    /// Uptime of the process, in milliseconds.
    pub up_ms: Option<u64>,
    /// Process id, if the application is running.
    pub pid: Option<u32>,
    /// Short descriptions of the active faults on the application and its links, with their ids.
    pub faults: Vec<String>,
    /// How and when the application exited, if it is not running.
    pub note: Option<String>,
}

/// Result of comparing the digests of the nodes' data trees.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct DigestStatus {
    /// The zxid at which the digests were compared.
    pub zxid: HexZxid,
    /// Whether all of `nodes` have the same digest.
    pub equal: bool,
    /// The common digest, if all are equal.
    pub value: Option<String>,
    /// The nodes that were at this zxid.
    pub nodes: Vec<NodeId>,
}

/// Status of the whole ensemble, as `zklab status` shows it.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Status {
    /// Version of this format, 1.
    pub v: u32,
    /// Name of the command; always `status`.
    pub cmd: String,
    /// Name of the lab.
    pub lab: String,
    /// The kind of network that the lab uses.
    pub net: String,
    /// Names and versions of the server programs.
    pub server: String,
    /// Status of each node.
    pub nodes: Vec<NodeStatus>,
    /// Whether a leader is serving with a quorum.
    pub quorum: bool,
    /// Number of voters that follow the leader and can reach it, including the leader.
    pub have: usize,
    /// Number of voters needed for a quorum.
    pub need: usize,
    /// Total number of voters.
    pub voters: usize,
    /// The leader or the standalone server.
    pub leader: Option<NodeId>,
    /// The leader's epoch.
    pub epoch: Option<i64>,
    /// Comparison of the data trees, if the servers report digests.
    pub digest: Option<DigestStatus>,
    /// Uptime of the lab, in milliseconds.
    pub up_ms: u64,
    /// The active faults.
    #[serde(default)]
    pub faults: Vec<FaultStatus>,
    /// The nodes of each site, if the lab has a link profile.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub sites: Vec<Vec<NodeId>>,
    /// Status of each application in the lab.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub apps: Vec<AppStatus>,
}

/// Status of an active fault.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct FaultStatus {
    /// The fault's id, which `zklab heal` accepts.
    pub id: String,
    /// The kind of fault.
    pub what: FaultKind,
    /// Human-readable description.
    pub fault: String,
    /// The affected nodes.
    pub nodes: Vec<NodeId>,
    /// The affected directed links.
    pub links: Vec<String>,
    /// How long the fault has been active, in milliseconds.
    pub since_ms: u64,
}

/// Returns the server program and its version, such as `zkd 0.1.0`. For a mixed ensemble, lists
/// each program once.
#[must_use]
pub(crate) fn server_name(lab: &Ensemble, nodes: &[NodeStatus]) -> String {
    let mut names: Vec<String> = Vec::new();
    for node in nodes {
        let server = lab.server_program(node.id);
        let name = match &node.version {
            Some(version) => format!("{} {version}", server.name()),
            None => server.name().to_owned(),
        };
        let known = names.iter().any(|other| other.starts_with(&name));
        if !known {
            // A node that is down has no version. Replace its entry with that of a running node
            // with the same program.
            names.retain(|other| !name.starts_with(other.as_str()));
            names.push(name);
        }
    }
    names.join(" + ")
}

/// Returns the leader with the highest epoch, and adds a note to any stale leaders.
pub fn find_leader_and_mark_stale(nodes: &mut [NodeStatus]) -> Option<NodeId> {
    let leader = nodes
        .iter()
        .filter(|node| node.is_leader())
        .max_by_key(|node| node.epoch)
        .map(|node| node.id);
    for node in nodes.iter_mut() {
        if node.is_leader() && Some(node.id) != leader {
            node.note = Some("stale leader of an old epoch".to_owned());
        }
    }
    leader
}

/// Sets each node's lag behind the leader. The lag is a transaction count, so it is defined only
/// within the leader's epoch.
pub fn fill_lag(nodes: &mut [NodeStatus], leader: Option<NodeId>) {
    let newest = nodes
        .iter()
        .find(|node| Some(node.id) == leader)
        .and_then(|node| node.zxid);
    let Some(newest) = newest.map(|zxid| Zxid(zxid.0)) else {
        return;
    };
    for node in nodes.iter_mut().filter(|node| !node.is_leader()) {
        node.lag = node
            .zxid
            .map(|zxid| Zxid(zxid.0))
            .filter(|zxid| zxid.epoch() == newest.epoch())
            // Probes are not simultaneous, so a follower can appear to be ahead of the leader.
            .map(|zxid| (i64::from(newest.counter()) - i64::from(zxid.counter())).max(0));
    }
}

/// Compares the digests at the zxid that most nodes have reached.
pub(super) fn compare_digests(nodes: &[NodeStatus]) -> Option<DigestStatus> {
    let known: Vec<(NodeId, &Digest)> = nodes
        .iter()
        .filter_map(|node| Some((node.id, node.digest.as_ref()?)))
        .collect();
    let at = |zxid: HexZxid| known.iter().filter(move |(_, digest)| digest.zxid == zxid);
    let (zxid, first) = known
        .iter()
        .map(|(_, digest)| (digest.zxid, *digest))
        .max_by_key(|(zxid, _)| (at(*zxid).count(), *zxid))?;
    let equal = at(zxid).all(|(_, digest)| digest.value == first.value);
    Some(DigestStatus {
        zxid,
        equal,
        value: equal.then(|| first.value.clone()),
        nodes: at(zxid).map(|(id, _)| *id).collect(),
    })
}
