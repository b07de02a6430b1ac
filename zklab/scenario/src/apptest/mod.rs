//! Tests a user's application: its command, the faults that it meets, and the sweep of its requests.
//!
//! `command` runs the command under a scenario's faults, or under those of `rotation`, which follow
//! the application's traffic. `service` checks a service before and after them. `sweep` instead runs
//! the command once for each request and fault, without a workload.

pub(crate) mod apps;
pub(crate) mod command;
pub(crate) mod reconnects;
pub mod rotation;
pub mod service;
pub mod sweep;

use zklab_base::error::LabError;
use zklab_ensemble::supervisor::protocol::UpRequest;

pub use self::command::UserCommand;
use self::rotation::FaultRotation;
use self::service::ServiceChecks;
use crate::artifacts::facts::TestPolicy;
use crate::case::Case;

/// The command of `zklab test`, and the options that a scenario cannot express.
#[derive(Clone, Debug)]
pub struct AppTest {
    /// The user's command.
    pub command: UserCommand,
    /// If set, these faults replace the steps of the plan.
    pub rotation: Option<FaultRotation>,
    /// The checks of a command that keeps running.
    pub service: ServiceChecks,
    /// Whether the command is stopped after one round of the plan's steps.
    pub is_single_round: bool,
    /// What the verdict demands of the application's traffic.
    pub policy: TestPolicy,
}

/// Validates the lab in which a test command would run, and returns the warnings about its settings.
///
/// # Errors
/// Fails if an option is invalid, or contradicts another option or a step.
pub fn validate_lab(case: &Case) -> Result<Vec<String>, LabError> {
    case.plan.validate_request(&lab_request(case, 0)?)
}

/// Returns the request that starts a lab for a test command.
pub(crate) fn lab_request(case: &Case, start_us: u64) -> Result<UpRequest, LabError> {
    let mut request = case.lab_request(start_us)?;
    request.allow_long_sessions();
    Ok(request)
}
