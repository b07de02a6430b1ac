//! Helpers for actions on nodes: resolving selectors and reporting the results.

use serde::{Deserialize, Serialize};
use zklab_base::error::{Exit, LabError};
use zklab_base::id::NodeId;

use crate::cluster::status::Status;
use crate::cluster::status_probe::probe_all_nodes;
use crate::cluster::{Ensemble, target};

/// Result of an action on one node.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct NodeAction {
    /// The affected node.
    pub id: NodeId,
    /// Description of the result, such as `serving after 44 ms`.
    pub text: String,
    /// Duration of the action in milliseconds, where applicable.
    pub ms: Option<f64>,
    /// Whether the node was the leader when the action started.
    pub leader: bool,
    /// Process id, if the node is running afterwards.
    pub pid: Option<u32>,
}

/// Result of an action on an application in the lab.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct AppAction {
    /// Name of the application.
    pub name: String,
    /// Description of the result.
    pub text: String,
    /// Duration of the action, in milliseconds.
    pub ms: f64,
    /// Process id, if the application is running afterwards.
    pub pid: Option<u32>,
}

/// Report of a command that acted on nodes or applications.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct ActionReport {
    /// Version of this format, 1.
    pub v: u32,
    /// Name of the command.
    pub cmd: String,
    /// Name of the lab.
    pub lab: String,
    /// The result for each node.
    pub nodes: Vec<NodeAction>,
    /// The result for each application.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub apps: Vec<AppAction>,
    /// Names of the nodes and applications that were already in the requested state.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub unaffected: Vec<String>,
    /// Whether a quorum of voters is running afterwards.
    pub quorum: bool,
    /// Number of voters that are running.
    pub have: usize,
    /// Number of voters needed for a quorum.
    pub need: usize,
    /// `restart --rolling`: the longest time without an acknowledged write.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub writes_paused_ms: Option<f64>,
    /// Warnings about new settings, about what was not measured, and about a wait that gave up.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub warnings: Vec<String>,
    /// Exit status of the command.
    pub exit: Exit,
}

/// Start of the warning about a wait that gave up.
pub const GAVE_UP: &str = "stopped waiting for ";

impl ActionReport {
    /// Records that some of these nodes have not served within the lab's rejoin timeout.
    pub(crate) fn record_timeout(&mut self, lab: &Ensemble, nodes: &[NodeId]) {
        let late = nodes.iter().filter(|id| !lab.reported_state(**id).serving);
        let names = Vec::from_iter(late.map(NodeId::to_string)).join(", ");
        let names = if names.is_empty() {
            "the servers"
        } else {
            &names
        };

        let timeout = lab.describe_rejoin_timeout();
        self.warnings
            .push(format!("{GAVE_UP}{names} to serve, after {timeout}"));
        self.exit = Exit::Missed;
    }
}

/// Probes the ensemble and returns the nodes that the selectors match, with the status.
///
/// # Errors
/// Fails if a selector matches no node, or names an application or `clients`.
pub async fn select_nodes(
    lab: &Ensemble,
    selectors: &[String],
) -> Result<(Vec<NodeId>, Status), LabError> {
    let now = probe_all_nodes(lab).await;
    let nodes = lab.require_nodes(&target::resolve(lab, Some(&now), selectors)?)?;
    Ok((nodes, now))
}

/// Returns true if the node was the leader when the status was taken.
pub(crate) fn was_leader(status: &Status, id: NodeId) -> bool {
    status.leader == Some(id)
}

/// Returns the number of voters that are running.
pub(crate) fn running_voters(lab: &Ensemble) -> usize {
    let views = lab.reported_states().into_iter();
    views
        .filter(|(id, view)| view.process.is_some() && lab.node(*id).is_voter())
        .count()
}

/// Builds the report of a command from its per-node results and the current quorum state.
pub(crate) fn build_action_report(
    lab: &Ensemble,
    cmd: &str,
    nodes: Vec<NodeAction>,
) -> ActionReport {
    let have = running_voters(lab);
    ActionReport {
        v: 1,
        cmd: cmd.to_owned(),
        lab: lab.spec.name.clone(),
        nodes,
        apps: Vec::new(),
        unaffected: Vec::new(),
        quorum: have >= lab.quorum_size(),
        have,
        need: lab.quorum_size(),
        writes_paused_ms: None,
        warnings: Vec::new(),
        exit: Exit::Ok,
    }
}

/// Builds the result for one node, with its current process id.
pub(crate) fn node_action(
    lab: &Ensemble,
    id: NodeId,
    text: String,
    ms: Option<f64>,
    leader: bool,
) -> NodeAction {
    NodeAction {
        id,
        text,
        ms,
        leader,
        pid: lab.reported_state(id).process.map(|process| process.pid()),
    }
}
