//! Reports of the `add` and `rm` commands.

use serde::{Deserialize, Serialize};
use zkd_proto::event::SyncMode;
use zklab_base::error::Exit;
use zklab_base::event::Role;
use zklab_base::id::NodeId;

use super::NodeAction;
use crate::node::VotingRole;

/// Details of a learner synchronization.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct SyncDetails {
    /// `DIFF`, `TRUNC` or `SNAP`.
    pub mode: SyncMode,
    /// Number of transactions sent to the learner.
    pub txns: u64,
    /// Size of the snapshot in bytes, for `SNAP`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub bytes: Option<u64>,
    /// Duration of the synchronization, in milliseconds.
    pub ms: f64,
}

/// Report of adding or removing a node.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct MemberReport {
    /// Version of this format, 1.
    pub v: u32,
    /// `add` or `rm`.
    pub cmd: String,
    /// Name of the lab.
    pub lab: String,
    /// The node that was added or removed.
    pub id: NodeId,
    /// Whether the node is, or was, a voter or an observer.
    pub membership: VotingRole,
    /// `add`: the node's address inside the lab's network.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub addr: Option<String>,
    /// `add`: the address to which clients on the host connect.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub client: Option<String>,
    /// `add`: the node's process id.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub pid: Option<u32>,
    /// The node's role after `add`, or before `rm`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub role: Option<Role>,
    /// `add`: how the node was synchronized, if the packet decoder observed it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub synced: Option<SyncDetails>,
    /// Milliseconds until the node served (`add`) or was removed (`rm`).
    pub ms: f64,
    /// The other nodes, in the order in which they were restarted. Empty if no restart was needed.
    pub restarted: Vec<NodeAction>,
    /// The longest time without an acknowledged write, if the other nodes were reconfigured or
    /// restarted.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub writes_paused_ms: Option<f64>,
    /// Number of voters after the change.
    pub voters: usize,
    /// Number of voters needed for a quorum after the change.
    pub need: usize,
    /// Exit status of the command.
    pub exit: Exit,
}
