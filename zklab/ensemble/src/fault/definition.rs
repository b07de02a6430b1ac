//! What each kind of fault defines about its request, apart from injecting and healing it.

use zklab_base::error::LabError;

use super::description::{ActionText, with_targets};
use super::shape::LabShape;
use crate::disk::InterceptMode;
use crate::node::secrets::conceal_action;

/// Request of one kind of fault.
pub(super) trait FaultDefinition {
    /// Returns the action that repeats the request, or `None` if the request only queries the lab.
    fn action(&self) -> Option<ActionText>;

    /// Returns the parts of the request that select nodes, links or applications.
    fn selectors_mut(&mut self) -> Vec<&mut String>;

    /// Checks the targets of a step before its lab exists. The supervisor checks those of a command.
    fn check_targets(&self, lab: &LabShape<'_>) -> Result<(), LabError>;

    /// Returns what a scenario must know to run the request.
    fn properties(&self) -> FaultProperties;
}

/// Returns the description of the fault that a request has injected on these nodes or applications.
pub(super) fn describe(request: &dyn FaultDefinition, hit: &[impl ToString]) -> String {
    let action = request.action().map(String::from).unwrap_or_default();
    with_targets(&conceal_action(&action), hit)
}

/// Properties of a fault request.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct FaultProperties {
    /// When the request has an effect.
    pub effect: EffectCondition,
    /// The lab features that the request requires.
    pub needs: RequiredLabFeatures,
    /// Time after which the fault ends by itself, in milliseconds.
    pub lasts_ms: Option<u64>,
    /// Whether the response is sent only when the fault has ended or has matched.
    pub waits: bool,
    /// Whether the request ends a fault of its targets, whatever their roles are.
    pub is_undo: bool,
    /// An option of the request that only a lab's supervisor implements, and no cluster.
    pub local_option: Option<&'static str>,
}

impl FaultProperties {
    /// Returns the properties of a request that needs no feature and has no duration.
    pub(super) fn new(effect: EffectCondition) -> Self {
        Self {
            effect,
            needs: RequiredLabFeatures::default(),
            lasts_ms: None,
            waits: false,
            is_undo: false,
            local_option: None,
        }
    }

    /// Returns the properties of a request that ends faults.
    pub(super) fn of_undo() -> Self {
        Self {
            is_undo: true,
            ..Self::new(EffectCondition::Always)
        }
    }

    /// Returns the properties of a fault on the traffic of emulated links.
    pub(super) fn of_link_fault(lasts_ms: Option<u64>, waits: bool) -> Self {
        Self {
            needs: RequiredLabFeatures::emulated_links_only(),
            lasts_ms,
            waits,
            ..Self::new(EffectCondition::TrafficMatches)
        }
    }
}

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

/// Lab features that a fault requires.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct RequiredLabFeatures {
    /// Whether emulated links are required.
    pub links: bool,
    /// Which file system calls must be intercepted.
    pub disks: InterceptMode,
    /// Whether clock skew must be supported.
    pub clocks: bool,
}

impl RequiredLabFeatures {
    /// Returns the requirement for emulated links only.
    pub(super) fn emulated_links_only() -> Self {
        Self {
            links: true,
            ..Self::default()
        }
    }
}
