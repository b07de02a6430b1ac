//! The requests that add and remove nodes. The supervisor executes them, because only it can
//! create a node.

use clap::Args;
use serde::{Deserialize, Serialize};
use zklab_base::error::LabError;

use super::definition::{EffectCondition, FaultDefinition, FaultProperties};
use super::description::{ActionText, server_argument};
use super::options::{parse_timeout_ms, word_to_path};
use super::shape::LabShape;
use crate::node::{ServerKind, VotingRole};

/// Arguments of `zklab add`.
#[derive(Debug, Args)]
#[command(
    after_help = "The node joins through dynamic reconfiguration while the ensemble keeps \
    serving. If the lab has reconfigEnabled=false or runs your own server binary, adding a voter \
    restarts the other nodes one at a time, the leader last."
)]
pub struct AddArgs {
    /// Add an observer instead of a voter
    #[arg(long)]
    observer: bool,
    /// Server to run: a zkd binary, `apache`, `apache:VERSION` or `apache:DIR` (default: the same
    /// as the first node)
    #[arg(long, value_name = "PATH")]
    server: Option<String>,
    /// Remove the node again if it is not serving within this time (default: as long as the servers'
    /// settings allow)
    #[arg(long, value_parser = parse_timeout_ms, value_name = "DURATION")]
    timeout: Option<u64>,
}

impl AddArgs {
    pub(super) fn into_request(self) -> Result<AddRequest, LabError> {
        let server = self
            .server
            .map(|word| ServerKind::find(Some(&word_to_path(&word))));
        Ok(AddRequest {
            membership: if self.observer {
                VotingRole::Observer
            } else {
                VotingRole::Voter
            },
            server: server.transpose()?,
            timeout_ms: self.timeout,
        })
    }
}

/// Request to add a node.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct AddRequest {
    /// Whether the node is a voter or an observer.
    pub membership: VotingRole,
    /// The server program; by default that of the first node.
    #[serde(default)]
    pub server: Option<ServerKind>,
    /// Maximum time for the node to start serving, in milliseconds, if the user has set one.
    pub timeout_ms: Option<u64>,
}

impl FaultDefinition for AddRequest {
    fn action(&self) -> Option<ActionText> {
        let text =
            ActionText::new("add", &[]).flag("observer", self.membership == VotingRole::Observer);
        Some(text.option("server", self.server.as_ref().map(server_argument)))
    }

    fn selectors_mut(&mut self) -> Vec<&mut String> {
        Vec::new()
    }

    fn check_targets(&self, _: &LabShape<'_>) -> Result<(), LabError> {
        Ok(())
    }

    fn properties(&self) -> FaultProperties {
        FaultProperties::new(EffectCondition::Always)
    }
}

/// Arguments of `zklab rm`, which are also its request.
#[derive(Clone, Debug, Args, Serialize, Deserialize)]
#[command(
    after_help = "Removes the node's process, network, forwarded port and data. The \
    ensemble is reconfigured as for `zklab add`; a leader transfers leadership first. The \
    command is rejected (exit code 2) if the ensemble would lose quorum."
)]
pub struct RemoveRequest {
    /// The node to remove: n3, or a role that selects one node, such as leader
    #[arg(value_name = "NODE")]
    pub node: String,
}

impl FaultDefinition for RemoveRequest {
    fn action(&self) -> Option<ActionText> {
        Some(ActionText::new("rm", &[]).word(&self.node))
    }

    fn selectors_mut(&mut self) -> Vec<&mut String> {
        vec![&mut self.node]
    }

    fn check_targets(&self, lab: &LabShape<'_>) -> Result<(), LabError> {
        lab.check_node(&self.node)
    }

    fn properties(&self) -> FaultProperties {
        FaultProperties::new(EffectCondition::Always)
    }
}
