//! The options of `zklab test` that a scenario cannot express.

use super::application_faults::FaultRotation;
use super::service::ServiceChecks;
use crate::disk::InterceptMode;
use crate::id::NodeId;
use crate::node::ServerKind;
use crate::supervisor::import::ImportSource;
use crate::supervisor::lab_dir::DataLocation;
use crate::supervisor::protocol::UpRequest;

/// Longest session timeout that the servers grant, in milliseconds. ZooKeeper's default of 20 ticks
/// would shorten the application's timeout, especially with the short tick of a scenario.
const SESSION_TIMEOUT_MAX_MS: u64 = 3_600_000;

/// Additions to the case of `zklab test`.
#[derive(Clone, Debug, Default)]
pub(crate) struct TestOptions {
    /// If set, these faults replace the steps of the plan.
    pub(crate) rotation: Option<FaultRotation>,
    pub(crate) service: ServiceChecks,
    /// Whether the command is stopped after one round of the plan's steps.
    pub(crate) is_single_round: bool,
    pub(crate) server_by_node: Vec<(NodeId, ServerKind)>,
    pub(crate) data: Option<DataLocation>,
    pub(crate) host_base_port: Option<u16>,
    pub(crate) disables_packet_decoding: bool,
    pub(crate) no_relay: bool,
    pub(crate) disk_intercept_mode: InterceptMode,
    pub(crate) from: Option<ImportSource>,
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
        // A later entry takes precedence, so the user's own setting applies.
        let limit = SESSION_TIMEOUT_MAX_MS.max(20 * request.tick_ms);
        let entry = ("maxSessionTimeout".to_owned(), limit.to_string());
        request.settings.config.insert(0, entry);
        request
    }
}
