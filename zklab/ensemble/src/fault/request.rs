//! The request that a command or a scenario's step sends to inject or heal a fault.

use serde::{Deserialize, Serialize};

use super::client::ClientRequest;
use super::clock::ClockRequest;
use super::definition::{FaultDefinition, FaultProperties, describe};
use super::disk::DiskRequest;
use super::heal::HealRequest;
use super::label::replace_names;
use super::link_settings::{LinkResetRequest, LinkSetRequest, LinkShowRequest};
use super::members::{AddRequest, RemoveRequest};
use super::message::DropOrHoldRequest;
use super::partition::PartitionRequest;
use super::process::{
    KillRequest, PauseRequest, RestartRequest, ResumeRequest, StartRequest, StopRequest,
};

/// Request to inject or heal a fault, or to change the set of nodes.
#[derive(Clone, Debug, Serialize, Deserialize)]
#[serde(tag = "cmd", rename_all = "kebab-case")]
pub enum FaultRequest {
    /// Terminate nodes with a signal.
    Kill(KillRequest),
    /// Stop nodes gracefully.
    Stop(StopRequest),
    /// Start nodes that are down.
    Start(StartRequest),
    /// Stop nodes and start them again.
    Restart(RestartRequest),
    /// Pause nodes.
    Pause(PauseRequest),
    /// Resume paused nodes.
    Resume(ResumeRequest),
    /// Inject a partition.
    Partition(PartitionRequest),
    /// Change the settings of links.
    LinkSet(LinkSetRequest),
    /// Remove the settings of links.
    LinkReset(LinkResetRequest),
    /// Query the settings of links.
    LinkShow(LinkShowRequest),
    /// Drop or hold messages between servers.
    Withhold(DropOrHoldRequest),
    /// Inject a disk fault.
    Disk(DiskRequest),
    /// Skew or restore wall clocks.
    Clock(ClockRequest),
    /// Inject a client fault, or query the clients.
    Client(ClientRequest),
    /// Heal faults of any kind.
    Heal(HealRequest),
    /// Add a node.
    Add(AddRequest),
    /// Remove a node permanently.
    Rm(RemoveRequest),
}

impl FaultRequest {
    pub(super) fn definition(&self) -> &dyn FaultDefinition {
        match self {
            Self::Kill(request) => request,
            Self::Stop(request) => request,
            Self::Start(request) => request,
            Self::Restart(request) => request,
            Self::Pause(request) => request,
            Self::Resume(request) => request,
            Self::Partition(request) => request,
            Self::LinkSet(request) => request,
            Self::LinkReset(request) => request,
            Self::LinkShow(request) => request,
            Self::Withhold(request) => request,
            Self::Disk(request) => request,
            Self::Clock(request) => request,
            Self::Client(request) => request,
            Self::Heal(request) => request,
            Self::Add(request) => request,
            Self::Rm(request) => request,
        }
    }

    /// Returns the parts of the request that select nodes, links or applications.
    pub fn selectors_mut(&mut self) -> Vec<&mut String> {
        let definition: &mut dyn FaultDefinition = match self {
            Self::Kill(request) => request,
            Self::Stop(request) => request,
            Self::Start(request) => request,
            Self::Restart(request) => request,
            Self::Pause(request) => request,
            Self::Resume(request) => request,
            Self::Partition(request) => request,
            Self::LinkSet(request) => request,
            Self::LinkReset(request) => request,
            Self::LinkShow(request) => request,
            Self::Withhold(request) => request,
            Self::Disk(request) => request,
            Self::Clock(request) => request,
            Self::Client(request) => request,
            Self::Heal(request) => request,
            Self::Add(request) => request,
            Self::Rm(request) => request,
        };
        definition.selectors_mut()
    }

    /// Returns the names, roles and labels in the request's selectors.
    #[must_use]
    pub fn target_names(&self) -> Vec<String> {
        let mut names = Vec::new();
        self.clone().rename_targets(|name| {
            names.push(name.to_owned());
            None
        });
        names
    }

    /// Replaces each name in the request's selectors for which `replace` returns another one.
    pub fn rename_targets(&mut self, mut replace: impl FnMut(&str) -> Option<String>) {
        for selector in self.selectors_mut() {
            *selector = replace_names(selector, &mut replace);
        }
    }

    /// Returns the action that repeats the request, or `None` if the request only queries the lab.
    #[must_use]
    pub fn action(&self) -> Option<String> {
        self.definition().action().map(String::from)
    }

    /// Returns the description of the fault that the request has injected on these targets.
    #[must_use]
    pub fn describe(&self, hit: &[impl ToString]) -> String {
        describe(self.definition(), hit)
    }

    /// Returns what a scenario must know to run the request.
    #[must_use]
    pub fn properties(&self) -> FaultProperties {
        self.definition().properties()
    }

    /// Checks that the request has no option that only a lab's supervisor implements.
    ///
    /// # Errors
    /// Fails with the reason why a Kubernetes cluster cannot run the request.
    pub fn check_portable(&self) -> Result<(), String> {
        let properties = self.properties();
        // A cluster rejects a client fault as a whole, and its step may wait without the option.
        let has_wait = properties.waits && !matches!(self, Self::Client(_));
        match properties.local_option.or(has_wait.then_some("wait")) {
            Some(option) => Err(format!("the option {option:?} needs a local lab")),
            None => Ok(()),
        }
    }
}
