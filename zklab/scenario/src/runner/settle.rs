//! The phase after the faults: heals them, waits for the servers, and stops the clients.

use std::time::Duration;

use tokio::task::{AbortHandle, JoinHandle};
use zklab_base::error::LabError;
use zklab_ensemble::load::LoadSummary;

use super::recording::CaseRun;
use super::site::Stage;
use crate::apptest::apps;
use crate::apptest::command::CommandOutcome;
use crate::artifacts::facts::{Convergence, TreeComparison};
use crate::executor::{Executor, canaries};
use crate::spec::checks;
use crate::workload::{LoadTask, join_load};

/// Maximum time to wait for the workload to stop, apart from the expiry of its sessions.
const LOAD_STOP_TIMEOUT: Duration = Duration::from_secs(90);

/// Brings the lab to its final state, and records that. A case that ends early only stops its
/// workload.
///
/// # Errors
/// Returns the error of `outcome`, after the workload has stopped.
pub(super) async fn settle(
    run: &CaseRun<'_>,
    mut stage: Stage,
    outcome: Result<Option<CommandOutcome>, LabError>,
) -> Result<(), LabError> {
    let executor = &stage.executor;
    let command = outcome.as_ref().ok().and_then(Option::as_ref);
    let load_task = stage.load.as_ref().ok().map(JoinHandle::abort_handle);

    let finish = async {
        let _activity = run
            .case
            .progress
            .begin("waiting for the servers and the clients to finish");
        let mut convergence = executor.converge().await;
        executor.load.stop();
        let measured = canaries::measure(executor, stage.canaries, &convergence, &run.dir).await;
        executor.record_failed_key("load.canaries", measured);

        // Otherwise the result is that of the readiness command.
        let has_command_run = command.is_some_and(|command| command.result.step.is_empty());
        if let Some(test) = run.driver.test().filter(|_| has_command_run) {
            test.service.verify(executor).await;
        }

        let load = stop_load_and_compare_trees(executor, stage.load, &mut convergence).await;
        executor.compare_import().await;
        executor.verify_semantics(&convergence).await;

        let facts = &mut executor.records().facts;
        facts.convergence = convergence;
        facts.workload.result = Some(load.map_err(|failure| failure.cause));
    };

    let is_cut_short = outcome.is_err() || command.is_some_and(|command| command.is_interrupted);
    let finished = match (!is_cut_short).then_some(finish) {
        Some(finish) => run.stop.limit(finish).await,
        None => None,
    };
    if finished.is_none() {
        abort_load(executor, load_task).await;
        executor.records().facts.cut_short_by = Some(run.stop.early_end());
    }

    // The lab's teardown is no fault.
    (run.case.progress).end_timeline(executor.lab.timeline_now_us());

    // Wait until the task has released its reference to the executor.
    stage.sampler.shutdown().await;
    let programs = outcome?.map(|command| (command.result, true));
    executor.records().facts.steps.programs.extend(programs);
    Ok(())
}

/// Ends the workload at once, waits until its history is complete, and restores an existing lab.
async fn abort_load(executor: &Executor, load: Option<AbortHandle>) {
    executor.load.stop();
    load.iter().for_each(AbortHandle::abort);
    executor.load.wait_until_recorded().await;
    executor.restore_existing_lab().await;
}

async fn stop_load_and_compare_trees(
    executor: &Executor,
    load: Result<LoadTask, LabError>,
    convergence: &mut Convergence,
) -> Result<LoadSummary, LabError> {
    executor.load.stop();
    apps::resolve_link_effects(executor).await;
    let expiry = Duration::from_micros(executor.plan.session_timeout_us) * 3;
    let load = match load {
        Ok(load) => join_load(load, executor.lab.scale_timeout(LOAD_STOP_TIMEOUT) + expiry).await,
        Err(failure) => Err(failure),
    };
    if executor.plan.check.is_on(checks::DIGEST) && convergence.trees == TreeComparison::Unknown {
        convergence.trees = executor.compare_trees(convergence.healed_nodes()).await;
    }
    load
}
