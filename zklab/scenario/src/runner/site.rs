//! The phases of a case that depend on where its servers run.

use std::sync::Arc;

use tokio::task::JoinSet;
use zklab_base::error::LabError;
use zklab_ensemble::load::canaries::Canaries;

use super::recording::CaseRun;
use crate::artifacts::facts::RunFacts;
use crate::executor::Executor;
use crate::workload::LoadTask;

/// The servers of one case, and everything that it has started beside them.
pub(super) trait Site: Sized {
    /// Starts the lab and its clients, and waits for their first writes.
    async fn prepare(&mut self, run: &mut CaseRun<'_>) -> Result<Stage, LabError>;

    /// Returns a future that completes if the site fails, so that the case must end at once.
    fn failure(&self) -> impl Future<Output = LabError> + use<Self> {
        std::future::pending()
    }

    /// Checks that nothing but the case has changed the site.
    async fn check_unchanged(&self) -> Result<(), LabError> {
        Ok(())
    }

    /// Saves the events, the schedule and the server logs, and returns the other observations.
    async fn save(&mut self, run: &mut CaseRun<'_>) -> Result<RunFacts, LabError>;

    /// Saves what explains the verdict, and removes what the case has left.
    async fn tear_down(self, _run: &CaseRun<'_>) -> Result<(), LabError> {
        Ok(())
    }

    /// Cleans up after an error. Records it as the verdict, or returns it if it is the user's.
    async fn abort(self, run: &mut CaseRun<'_>, error: LabError) -> Result<(), LabError>;
}

/// A lab whose clients are running, ready for the first fault.
pub(super) struct Stage {
    pub(super) executor: Arc<Executor>,
    /// The workload, or why it could not be started.
    pub(super) load: Result<LoadTask, LabError>,
    /// The clients that measure availability, if the scenario has any.
    pub(super) canaries: Result<Option<Canaries>, LabError>,
    /// The task that samples the nodes' states. Dropping the set ends it.
    pub(super) sampler: JoinSet<()>,
}

impl Stage {
    /// Starts sampling the nodes' states, and showing the timeline.
    pub(super) fn new(executor: &Arc<Executor>, load: Result<LoadTask, LabError>) -> Self {
        let lab = &executor.lab;
        (lab.progress).follow(&lab.events, lab.start_us, executor.begin_us);

        Self {
            executor: Arc::clone(executor),
            load,
            canaries: Ok(None),
            sampler: JoinSet::from_iter([Arc::clone(executor).sample_periodically()]),
        }
    }
}
