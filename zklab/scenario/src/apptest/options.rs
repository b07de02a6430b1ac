//! The options of `zklab test` that a scenario cannot express.

use super::rotation::FaultRotation;
use super::service::ServiceChecks;

/// Additions to the case of `zklab test`.
#[derive(Clone, Debug, Default)]
pub struct TestOptions {
    /// If set, these faults replace the steps of the plan.
    pub rotation: Option<FaultRotation>,
    /// The checks of a command that keeps running.
    pub service: ServiceChecks,
    /// Whether the command is stopped after one round of the plan's steps.
    pub is_single_round: bool,
}
