//! The properties of a fault request: its targets, its duration, and when it has an effect.
//!
//! The matches here are exhaustive, so that a new kind of request must state each property.

use zklab_net::relay::spec::ClientAction;

use super::Request;
use super::client::ClientRequest;
use super::network::NetworkRequest;
use super::partition::is_list_of_groups;

/// Condition under which a request that has succeeded also has an effect.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum EffectCondition {
    /// The request always has an effect, or leaves the lab in the requested state.
    Always,
    /// A target was not yet in the requested state.
    TargetChanges,
    /// A target runs while the fault is active.
    ServerRuns,
    /// A system call of a target fails because of the fault.
    DiskCallFails,
    /// The fault meets traffic. The request has its own kind of report, which has the details.
    TrafficMatches,
}

impl Request {
    /// Returns the parts of a request that select nodes, links or applications.
    pub fn selectors_mut(&mut self) -> Vec<&mut String> {
        let selectors: &mut [String] = match self {
            Self::Start { nodes }
            | Self::Stop { nodes, .. }
            | Self::Restart { nodes, .. }
            | Self::Kill { nodes, .. }
            | Self::Pause { nodes, .. }
            | Self::Resume { nodes } => nodes,
            Self::Disk(disk) => &mut disk.nodes,
            Self::Clock(clock) => &mut clock.nodes,
            Self::Rm { node } => std::slice::from_mut(node),
            Self::Network(
                NetworkRequest::LinkSet { links, .. }
                | NetworkRequest::LinkReset { links }
                | NetworkRequest::LinkShow { links },
            ) => links,
            Self::Network(NetworkRequest::Heal { core, .. }) => core,
            Self::Network(NetworkRequest::Partition(partition)) => {
                let has_kind = !is_list_of_groups(&partition.words);
                partition
                    .words
                    .get_mut(usize::from(has_kind)..)
                    .unwrap_or_default()
            }
            Self::Withhold(rule) => {
                return rule
                    .message
                    .from
                    .iter_mut()
                    .chain(&mut rule.message.to)
                    .collect();
            }
            Self::Client(ClientRequest::Inject { fault, .. }) => {
                let mut selectors = Vec::from_iter(&mut fault.app);
                if let ClientAction::Route { to } = &mut fault.action {
                    selectors.push(to);
                }
                return selectors;
            }
            Self::Client(_) | Self::Add(_) => &mut [],
        };
        selectors.iter_mut().collect()
    }

    /// Returns true if the request injects a fault that the option `for` can limit.
    pub(super) fn accepts_duration(&self) -> bool {
        match self {
            Self::Pause { .. }
            | Self::Stop { .. }
            | Self::Client(_)
            | Self::Withhold(_)
            | Self::Network(NetworkRequest::Partition(_) | NetworkRequest::LinkSet { .. }) => true,
            Self::Disk(disk) => disk.is_lasting(),
            Self::Clock(clock) => !clock.reset,
            Self::Kill { .. }
            | Self::Start { .. }
            | Self::Resume { .. }
            | Self::Restart { .. }
            | Self::Add(_)
            | Self::Rm { .. }
            | Self::Network(
                NetworkRequest::LinkReset { .. }
                | NetworkRequest::LinkShow { .. }
                | NetworkRequest::Heal { .. },
            ) => false,
        }
    }

    /// Returns true if the request ends a fault of its targets, whatever their roles are.
    #[must_use]
    pub fn is_undo(&self) -> bool {
        match self {
            Self::Start { .. }
            | Self::Resume { .. }
            | Self::Network(NetworkRequest::LinkReset { .. } | NetworkRequest::Heal { .. }) => true,
            Self::Clock(clock) => clock.reset,
            Self::Kill { .. }
            | Self::Stop { .. }
            | Self::Restart { .. }
            | Self::Pause { .. }
            | Self::Disk(_)
            | Self::Withhold(_)
            | Self::Client(_)
            | Self::Add(_)
            | Self::Rm { .. }
            | Self::Network(
                NetworkRequest::Partition(_)
                | NetworkRequest::LinkSet { .. }
                | NetworkRequest::LinkShow { .. },
            ) => false,
        }
    }

    /// Returns the condition under which the request has an effect.
    #[must_use]
    pub fn effect_condition(&self) -> EffectCondition {
        match self {
            Self::Kill { .. } | Self::Stop { .. } | Self::Pause { .. } => {
                EffectCondition::TargetChanges
            }
            Self::Disk(disk) if disk.slow_fsync_ms > 0 => EffectCondition::ServerRuns,
            Self::Disk(disk) if disk.is_lasting() => EffectCondition::DiskCallFails,
            Self::Clock(clock) if !clock.reset => EffectCondition::ServerRuns,
            Self::Withhold(_)
            | Self::Client(_)
            | Self::Network(NetworkRequest::Partition(_) | NetworkRequest::LinkSet { .. }) => {
                EffectCondition::TrafficMatches
            }
            Self::Disk(_)
            | Self::Clock(_)
            | Self::Start { .. }
            | Self::Resume { .. }
            | Self::Restart { .. }
            | Self::Add(_)
            | Self::Rm { .. }
            | Self::Network(
                NetworkRequest::LinkReset { .. }
                | NetworkRequest::LinkShow { .. }
                | NetworkRequest::Heal { .. },
            ) => EffectCondition::Always,
        }
    }
}
