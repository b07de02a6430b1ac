//! The targets of commands and faults: nodes, applications, and the clients outside the lab.
//!
//! Invariant: every name from the user becomes a [`Target`] in [`resolve`]. A command that supports
//! only some kinds narrows the result with [`Ensemble::require_nodes`], which rejects the others.

use std::time::Duration;

use nix::sys::signal::Signal;
use tokio::time::Instant;
use zklab_base::clock::now_us;
use zklab_base::error::{Exit, LabError, closest_match};
use zklab_base::id::NodeId;
use zklab_net::links::matrix::{FIRST_NON_NODE_ENDPOINT, HOST_CLIENTS_ENDPOINT};

use super::action_scope::ActionScope;
use super::select::{ALL_APPS_SELECTOR, HOST_CLIENTS_SELECTOR};
use super::status::Status;
use super::{Ensemble, select};
use crate::node::process::ProcessHandle;

/// Part of a lab that a command or a fault can name.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Target {
    /// A server.
    Node(NodeId),
    /// All clients that connect from the host. They have links, but no process.
    HostClients,
    /// The application with this index in [`Ensemble::apps`].
    App(usize),
}

impl Target {
    /// Returns the target in this network slot.
    pub(crate) fn from_slot(slot: usize) -> Self {
        match slot.checked_sub(FIRST_NON_NODE_ENDPOINT) {
            None => Self::Node(NodeId::from_index(slot)),
            Some(0) => Self::HostClients,
            Some(offset) => Self::App(offset - 1),
        }
    }

    /// Returns the target's slot in the lab's network.
    pub(crate) fn slot(self) -> usize {
        match self {
            Self::Node(id) => id.index(),
            Self::HostClients => HOST_CLIENTS_ENDPOINT,
            Self::App(index) => network_slot(index),
        }
    }

    /// Returns the node's id, or `None` if the target is not a server.
    pub(crate) fn node(self) -> Option<NodeId> {
        match self {
            Self::Node(id) => Some(id),
            Self::HostClients | Self::App(_) => None,
        }
    }
}

/// Returns the network slot of the application with this index.
#[must_use]
pub(crate) fn network_slot(index: usize) -> usize {
    FIRST_NON_NODE_ENDPOINT + 1 + index
}

/// Returns these nodes as targets.
pub(crate) fn from_nodes(nodes: &[NodeId]) -> Vec<Target> {
    nodes.iter().copied().map(Target::Node).collect()
}

/// Returns the targets that the selectors match, without duplicates, in the order given. Roles
/// other than `all` are resolved only if `status` is given.
///
/// # Errors
/// Fails if a selector is unknown or matches nothing at present.
pub(crate) fn resolve(
    lab: &Ensemble,
    status: Option<&Status>,
    selectors: &[String],
) -> Result<Vec<Target>, LabError> {
    let mut targets = Vec::new();
    for selector in select::split(selectors) {
        let matched = match lab.non_node_target(selector) {
            Some(target) => vec![target],
            None if selector == ALL_APPS_SELECTOR && !lab.apps.is_empty() => {
                (0..lab.apps.len()).map(Target::App).collect()
            }
            None => {
                let nodes = resolve_nodes(lab, status, selector)?;
                ActionScope::record_selection(lab, selector, &nodes);
                from_nodes(&nodes)
            }
        };
        for target in matched {
            if !targets.contains(&target) {
                targets.push(target);
            }
        }
    }
    Ok(targets)
}

fn resolve_nodes(
    lab: &Ensemble,
    status: Option<&Status>,
    selector: &str,
) -> Result<Vec<NodeId>, LabError> {
    let nodes = match status {
        Some(status) => select::nodes(status, &[selector.to_owned()]),
        None if selector == "all" => Ok(lab.ids()),
        None => select::node_by_name(lab, selector).map(|id| vec![id]),
    };
    nodes.map_err(|failure| {
        let apps = lab.apps.iter().map(|app| app.request.name.as_str());
        match closest_match(selector, apps.chain([HOST_CLIENTS_SELECTOR])) {
            Some(guess) if !select::is_node_selector(selector) => {
                failure.hint(format!("did you mean {guess}?"))
            }
            _ => failure,
        }
    })
}

impl Ensemble {
    /// Returns the application with this name, or the outside clients for `clients`.
    pub(crate) fn non_node_target(&self, name: &str) -> Option<Target> {
        let app = self.apps.iter().position(|app| app.request.name == name);
        app.map(Target::App)
            .or((name == HOST_CLIENTS_SELECTOR).then_some(Target::HostClients))
    }

    /// Returns the name by which commands select the target.
    pub(crate) fn target_name(&self, target: Target) -> String {
        match target {
            Target::Node(id) => id.to_string(),
            Target::HostClients => HOST_CLIENTS_SELECTOR.to_owned(),
            Target::App(index) => self.apps[index].request.name.clone(),
        }
    }

    /// Returns the ids of these targets, for a command that supports only servers.
    ///
    /// # Errors
    /// Fails if a target is not a server.
    pub(crate) fn require_nodes(&self, targets: &[Target]) -> Result<Vec<NodeId>, LabError> {
        let as_node = |target: &Target| target.node().ok_or_else(|| self.unsupported(*target));
        targets.iter().map(as_node).collect()
    }

    /// Returns the error for a command that does not support this target.
    pub(crate) fn unsupported(&self, target: Target) -> LabError {
        let name = self.target_name(target);
        let failure = LabError::usage(format!("this command does not apply to {name}"));
        match target {
            Target::Node(_) => failure,
            Target::HostClients => failure.hint(
                "`clients` are the connections from outside the lab; `link`, `partition` and \
                 `pcap` accept them",
            ),
            Target::App(_) => failure.hint(format!(
                "{name} is an application; name a server (n1, n2 …) or a role, such as leader"
            )),
        }
    }

    /// Returns the target's process, if it has one that is running or paused.
    pub(crate) fn process_of(&self, target: Target) -> Option<ProcessHandle> {
        match target {
            Target::Node(id) => self.reported_state(id).process,
            Target::HostClients => None,
            Target::App(index) => self.apps[index].state_snapshot().process,
        }
    }

    /// Checks that every target has a process, before a fault changes any of them.
    ///
    /// # Errors
    /// Fails if a target is down.
    pub(crate) fn require_running(&self, targets: &[Target]) -> Result<(), LabError> {
        let is_down = |target: &&Target| self.process_of(**target).is_none();
        let Some(target) = targets.iter().find(is_down) else {
            return Ok(());
        };
        let name = self.target_name(*target);
        let state = match target {
            Target::Node(_) => "is down",
            Target::App(_) => "is not running",
            Target::HostClients => return Err(self.unsupported(*target)),
        };
        Err(
            LabError::usage(format!("{name} {state}; nothing was changed"))
                .hint(format!("`zklab start {name}` starts it")),
        )
    }

    /// Sends a signal to the target's process. Returns the time of sending on the system clock.
    ///
    /// # Errors
    /// Fails if the target has no process.
    pub(crate) fn signal_target(&self, target: Target, signal: Signal) -> Result<u64, LabError> {
        match target {
            Target::Node(id) => self.signal(id, signal),
            Target::HostClients => Err(self.unsupported(target)),
            Target::App(index) => {
                let at_us = now_us();
                self.signal_app(&self.apps[index], signal).map(|()| at_us)
            }
        }
    }

    /// Waits until the target has no process.
    ///
    /// # Errors
    /// Fails if the process is still running after the timeout.
    pub(crate) async fn wait_for_target_exit(
        &self,
        target: Target,
        timeout: Duration,
    ) -> Result<(), LabError> {
        let has_exited = |lab: &Self| lab.process_of(target).is_none();
        if self.wait_until(Instant::now() + timeout, has_exited).await {
            return Ok(());
        }
        let name = self.target_name(target);
        let text = format!("{name} did not exit within {} s", timeout.as_secs());
        Err(LabError::new(Exit::Missed, text).hint(format!("use `zklab kill {name}` to force it")))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_slot_maps_to_one_target() {
        for slot in 0..network_slot(200) {
            assert_eq!(Target::from_slot(slot).slot(), slot);
        }
        assert_eq!(
            Target::from_slot(HOST_CLIENTS_ENDPOINT),
            Target::HostClients
        );
        assert_eq!(Target::from_slot(network_slot(0)), Target::App(0));
    }
}
