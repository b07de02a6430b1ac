//! Messages between zklab and its agent in the Job: one JSON object per line, over `kubectl exec`.
//!
//! Times in these messages are microseconds on the monotonic clock of the Job's host.

use std::net::SocketAddr;

use serde::{Deserialize, Serialize};
use serde_json::Value;
use zklab_base::error::LabError;
use zklab_base::id::NodeId;
use zklab_ensemble::cluster::status::Status;
use zklab_ensemble::load::LoadSummary;
use zklab_ensemble::load::session_log::SessionLog;
use zklab_net::probe::ProbeResult;

/// Version of zklab, which must be the same on both ends.
pub(super) const VERSION: &str = env!("CARGO_PKG_VERSION");
/// Mount path of the Job's writable volume.
pub(super) const WORK_DIR: &str = "/scratch";
/// Path of the history in the Job's container.
pub(super) const HISTORY_FILE: &str = "/scratch/history.ndjson";

/// Client address of one pod. The UID distinguishes a pod from its replacement.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct PodAddress {
    pub(super) pod_uid: String,
    pub(super) address: SocketAddr,
}

/// Parameters of the workload.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(super) struct WorkloadSpec {
    /// Name of the ensemble, for the history's header.
    pub(super) ensemble: String,
    pub(super) clients: u32,
    pub(super) via: String,
    pub(super) rate: u32,
    pub(super) mix: String,
    pub(super) session_timeout_us: u64,
    pub(super) seed: u64,
    /// The start of the event timeline on the agent's clock.
    pub(super) origin_us: u64,
}

/// Response to [`AgentRequest::RunWorkload`].
#[derive(Debug, Serialize, Deserialize)]
pub(super) struct WorkloadResult {
    pub(super) summary: LoadSummary,
    /// The sessions of the writers.
    pub(super) sessions: SessionLog,
    /// Size of [`HISTORY_FILE`], by which a truncated download is detected.
    pub(super) history_bytes: u64,
    /// The longest stall of the Job, in microseconds.
    pub(super) stall_us: u64,
    pub(super) stall_end_us: u64,
    /// Percentage of the time in which some task on the Job's host waited for a CPU.
    pub(super) busy_percent: Option<u64>,
}

/// Request to the agent.
#[derive(Debug, Serialize, Deserialize)]
pub(super) enum AgentRequest {
    /// Starts probing this many nodes. Returns the agent's [`VERSION`].
    Hello { node_count: u8 },
    /// Returns the time. Also serves as the heartbeat.
    ReadClock,
    /// Sets the address of each node, or `None` for a node without a pod.
    SetAddresses(Vec<Option<PodAddress>>),
    /// Returns the time at which the node stops accepting connections.
    AwaitExit(NodeId),
    /// Returns the root znodes of other workloads.
    ListWorkloadRoots,
    /// Runs the workload until it is stopped, and returns a [`WorkloadResult`].
    RunWorkload(WorkloadSpec),
    /// Stops the workload.
    StopWorkload,
    /// Compares the workload's znodes on these nodes. Returns an optional `TreeComparison`.
    CompareTrees(Box<Status>),
    /// Ends the workload and deletes its znodes.
    DeleteZnodes,
}

/// A request with the id that its response will have.
#[derive(Debug, Serialize, Deserialize)]
pub(super) struct NumberedRequest {
    pub(super) id: u64,
    pub(super) request: AgentRequest,
}

/// Result of probing one pod.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(super) struct ProbeReport {
    pub(super) node: NodeId,
    pub(super) pod_uid: String,
    pub(super) at_us: u64,
    /// The server's state, or `None` if the server did not respond.
    pub(super) result: Option<ProbeResult>,
    /// Number of the workload's acknowledged writes so far.
    pub(super) acknowledged_writes: u64,
    /// True until the workload's clients start.
    pub(super) is_setup_pending: bool,
}

/// Message from the agent.
#[derive(Debug, Serialize, Deserialize)]
pub(super) enum AgentMessage {
    Response {
        id: u64,
        result: Result<Value, LabError>,
    },
    Probe(ProbeReport),
}
