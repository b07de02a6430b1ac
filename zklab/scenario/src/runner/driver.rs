//! The phase of a case in which the faults are injected.

use std::sync::Arc;

use zklab_base::error::LabError;

use super::stop::StopConditions;
use crate::apptest::AppTest;
use crate::apptest::command::{self, CommandOutcome};
use crate::artifacts::RunDir;
use crate::executor::Executor;

/// What decides when the faults of a case come, and when they end.
#[derive(Clone, Copy, Debug)]
pub enum Driver<'a> {
    /// The plan's steps run once.
    Plan,
    /// The user's command runs, and the steps or a rotation of faults repeat until it exits.
    Test(&'a AppTest),
}

impl<'a> Driver<'a> {
    /// Injects the faults. Returns the result of the user's command, if there is one.
    ///
    /// # Errors
    /// Fails if that command cannot be started.
    pub(super) async fn drive(
        self,
        executor: &Arc<Executor>,
        stop: &StopConditions,
        run_dir: &RunDir,
    ) -> Result<Option<CommandOutcome>, LabError> {
        match self {
            Self::Plan => {
                stop.limit(executor.run_plan()).await;
                Ok(None)
            }
            Self::Test(test) => command::run_with_faults(executor, test, run_dir)
                .await
                .map(Some),
        }
    }

    /// Returns the user's command and its options, if there is one.
    pub(super) fn test(self) -> Option<&'a AppTest> {
        match self {
            Self::Plan => None,
            Self::Test(test) => Some(test),
        }
    }
}
