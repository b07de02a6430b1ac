//! Waits for the task that runs a case's workload.

use std::time::Duration;

use tokio::task::JoinHandle;
use tokio::time::{Instant, sleep, timeout};
use zklab_base::error::{ErrorContext, Exit, LabError};
use zklab_ensemble::load::{LoadHandle, LoadSummary};

/// Maximum time to wait for the workload's first successful operation.
const WARMUP_TIMEOUT: Duration = Duration::from_secs(10);
/// Number of acknowledged writes after which the steps start.
const WARMUP_WRITES: u64 = 20;
/// Time after which the steps start with fewer writes, as those of a light workload do.
const WARMUP_WRITES_TIMEOUT: Duration = Duration::from_millis(500);
/// Time by which the workload may outlast the scenario's duration.
pub(crate) const LOAD_MAX: Duration = Duration::from_secs(24 * 3600);

/// Task that runs the workload until it is stopped.
pub(crate) type LoadTask = JoinHandle<Result<LoadSummary, LabError>>;

/// Waits until the workload's setup succeeds or fails. Faults before that would test nothing.
pub(crate) async fn wait_for_setup(handle: &LoadHandle, load: Result<&LoadTask, &LabError>) {
    while !handle.is_setup_done() && load.is_ok_and(|load| !load.is_finished()) {
        sleep(Duration::from_millis(2)).await;
    }
}

/// Waits until the workload has completed its first writes, or a light one its first operation.
pub(crate) async fn wait_for_first_writes(handle: &LoadHandle, load: Result<&LoadTask, &LabError>) {
    let begin = Instant::now();
    while handle.writes() < WARMUP_WRITES && load.is_ok_and(|load| !load.is_finished()) {
        let limit = if handle.has_succeeded() {
            WARMUP_WRITES_TIMEOUT
        } else {
            WARMUP_TIMEOUT
        };
        if begin.elapsed() >= limit {
            return;
        }
        sleep(Duration::from_millis(2)).await;
    }
}

/// Waits for the end of a stopped workload, and aborts it after `limit`.
pub(crate) async fn join_load(
    mut load: LoadTask,
    limit: Duration,
) -> Result<LoadSummary, LabError> {
    match timeout(limit, &mut load).await {
        Ok(done) => done.doing(|| "the workload crashed".to_owned())?,
        Err(_) => {
            load.abort();
            let cause = format!("the workload did not stop within {} s", limit.as_secs());
            Err(LabError::new(Exit::Missed, cause))
        }
    }
}
