//! The options of `zklab test` that a scenario cannot express.

use super::application_faults::FaultRotation;
use super::service::ServiceChecks;
use crate::disk::InterceptMode;
use crate::id::NodeId;
use crate::node::ServerKind;
use crate::supervisor::import::ImportSource;
use crate::supervisor::lab_dir::DataLocation;
use crate::supervisor::protocol::UpRequest;

/// Additions to the case of `zklab test`.
#[derive(Clone, Debug, Default)]
pub struct TestOptions {
    /// If set, these faults replace the steps of the plan.
    pub rotation: Option<FaultRotation>,
    /// The checks of a command that keeps running.
    pub service: ServiceChecks,
    /// Whether the command is stopped after one round of the plan's steps.
    pub is_single_round: bool,
    /// The nodes that run another server than the default one.
    pub server_by_node: Vec<(NodeId, ServerKind)>,
    /// Where the nodes' data directories are, if not in the default place.
    pub data: Option<DataLocation>,
    /// The first client port on 127.0.0.1, if the user chose it.
    pub host_base_port: Option<u16>,
    /// True if the packets between the servers are not decoded.
    pub disables_packet_decoding: bool,
    /// True if clients connect to the servers directly.
    pub no_relay: bool,
    /// Which of the servers' disk calls are intercepted.
    pub disk_intercept_mode: InterceptMode,
    /// Existing data with which the lab starts.
    pub from: Option<ImportSource>,
}

impl TestOptions {
    /// Applies the options to the request that starts the lab.
    pub(crate) fn apply(&self, mut request: UpRequest) -> UpRequest {
        request.relay |= !self.no_relay;
        let is_replaced =
            |node: &NodeId| self.server_by_node.iter().any(|(other, _)| other == node);
        request.version_of.retain(|(node, _)| !is_replaced(node));
        request
            .version_of
            .extend(self.server_by_node.iter().cloned());
        request.data = self.data.clone().unwrap_or(request.data);
        request.publish = self.host_base_port;
        request.no_wire |= self.disables_packet_decoding;
        request.disks = request.disks.max(self.disk_intercept_mode);
        request.from.clone_from(&self.from);
        request.allow_long_sessions();
        request
    }
}
