//! The checks of a long-running service, before and after the faults of `zklab test`.

use std::time::Duration;

use tokio::time::{Instant, sleep};
use zklab_ensemble::fault::step::StepOptions;
use zklab_ensemble::node::secrets::conceal_command;
use zklab_ensemble::supervisor::protocol::{LabInfo, Request};

use super::apps::first_crash;
use super::rotation::call_step;
use crate::artifacts::record::ProgramResult;
use crate::executor::Executor;
use crate::program::ProgramRunner;

/// Name of the verification in [`ProgramResult::step`].
pub const VERIFICATION: &str = "verification";
/// Default time limit of each check.
const DEFAULT_TIMEOUT: Duration = Duration::from_secs(300);
/// Pause between two attempts of the readiness command.
const RETRY_INTERVAL: Duration = Duration::from_millis(300);

/// The shell commands that check a service.
#[derive(Clone, Debug, Default)]
pub struct ServiceChecks {
    /// Succeeds once the service is ready (`--ready`).
    pub ready: Option<String>,
    /// Succeeds if the service has recovered (`--verify`).
    pub verify: Option<String>,
    /// Time within which each command must succeed, if not the default.
    pub timeout: Option<Duration>,
}

impl ServiceChecks {
    /// Returns true if a checked service outlives the command. With only `--verify`, and neither an
    /// application nor an existing lab, the command itself is under test.
    pub(super) fn has_service(&self, executor: &Executor) -> bool {
        let has_other_clients =
            !executor.plan.lab.setup.apps.is_empty() || executor.lab.existing().is_some();
        self.ready.is_some() || self.verify.is_some() && has_other_clients
    }

    /// Repeats the readiness command until it succeeds. `name` names its result and its log.
    ///
    /// # Errors
    /// Returns the last attempt if the time is up or the service has exited.
    pub(super) async fn await_ready(
        &self,
        executor: &Executor,
        name: &str,
    ) -> Result<(), Box<ProgramResult>> {
        let Some(command) = &self.ready else {
            return Ok(());
        };

        let begin = Instant::now();
        let limit = self.timeout.unwrap_or(DEFAULT_TIMEOUT);
        loop {
            let left = limit.saturating_sub(begin.elapsed()).max(RETRY_INTERVAL);
            let attempt = executor.programs.run_step(name, command, Some(left)).await;
            let end = if attempt.ok {
                // After this request, the host reaches every port that the service has opened.
                let _ = executor.lab.status().await;
                return Ok(());
            } else if let Some(app) = exited_app(executor).await {
                format!("the application {app} had exited")
            } else if begin.elapsed() >= limit {
                format!("still not ready ({})", attempt.end)
            } else {
                sleep(RETRY_INTERVAL).await;
                continue;
            };

            let ms = begin.elapsed().as_secs_f64() * 1e3;
            let command = conceal_command(command);
            return Err(Box::new(ProgramResult {
                command,
                end,
                ms,
                ..attempt
            }));
        }
    }

    /// Waits until the service is ready again, verifies it once, and records the result.
    pub(crate) async fn verify(&self, executor: &Executor) {
        if self.ready.is_none() && self.verify.is_none() {
            return;
        }
        // A final step that compares the data trees may have paused the applications.
        for app in &executor.plan.lab.setup.apps {
            let action = format!("resume {}", app.name);
            let _ = call_step(&executor.lab, &action, &StepOptions::default()).await;
        }
        let result = match self.await_ready(executor, "recovery").await {
            Err(attempt) => Some(*attempt),
            Ok(()) => self.run_verification(&executor.programs).await,
        };
        (executor.records().facts.steps.programs).extend(result.map(|result| (result, true)));
    }

    /// Runs the verification command once, if there is one.
    pub(crate) async fn run_verification(&self, programs: &ProgramRunner) -> Option<ProgramResult> {
        let limit = self.timeout.unwrap_or(DEFAULT_TIMEOUT);
        let command = self.verify.as_ref()?;
        let result = programs.run_step(VERIFICATION, command, Some(limit)).await;
        Some(ProgramResult {
            command: conceal_command(command),
            ..result
        })
    }
}

/// Returns an application that has crashed, or the first one if none of them runs, unless the lab
/// restarts them.
async fn exited_app(executor: &Executor) -> Option<String> {
    let lab = &executor.lab;
    let mut apps = lab.call::<LabInfo>(Request::Info).await.ok()?.apps;
    apps.retain(|app| !app.restarts);
    let is_none_left = lab.existing().is_none() && apps.iter().all(|app| !app.running);
    let mut names = apps.into_iter().map(|app| app.name);
    names.find(|name| is_none_left || lab.events.with(|all| first_crash(name, all).is_some()))
}
