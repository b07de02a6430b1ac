//! Runs a case that an interrupt, or the time limit of `zklab chaos`, can cut short.

use std::time::Duration;

use zklab_base::clock::now_us;
use zklab_base::error::LabError;
use zklab_ensemble::supervisor::protocol::UpRequest;

use super::{Case, run_within};
use crate::artifacts::facts::EarlyEnd;
use crate::artifacts::record::RunRecord;

/// Interval at which a running case checks whether it must end.
const POLL_INTERVAL: Duration = Duration::from_millis(50);

/// What ends a case early, and how it is repeated. The default runs a case to its end.
#[derive(Debug, Default)]
pub(super) struct RoundOptions {
    repeat_command: Option<String>,
    /// Deadline on the monotonic clock.
    deadline_us: Option<u64>,
    is_interrupted: Option<fn() -> bool>,
}

impl Case {
    /// Runs the case like [`super::run`], until the deadline on the monotonic clock or an interrupt.
    /// What a case has recorded until then is checked. If that shows no failure, its verdict is
    /// `Interrupted`, or `Inconclusive` after the deadline.
    ///
    /// # Errors
    /// Fails like [`super::run`].
    pub fn run_round(
        &self,
        repeat_command: Option<String>,
        deadline_us: Option<u64>,
        is_interrupted: fn() -> bool,
    ) -> Result<RunRecord, LabError> {
        let is_interrupted = Some(is_interrupted);
        run_within(
            self,
            None,
            &RoundOptions {
                repeat_command,
                deadline_us,
                is_interrupted,
            },
        )
    }
}

impl RoundOptions {
    fn is_past_deadline(&self) -> bool {
        self.deadline_us.is_some_and(|us| now_us() >= us)
    }

    pub(super) fn is_over(&self) -> bool {
        self.is_past_deadline()
            || self
                .is_interrupted
                .is_some_and(|is_interrupted| is_interrupted())
    }

    /// Stores the round's command in its record, and ends the lab's startup at the deadline.
    pub(super) fn apply(&self, record: &mut RunRecord, request: &mut UpRequest) {
        if let Some(command) = &self.repeat_command {
            record.repro.clone_from(command);
        }
        if let Some(deadline_us) = self.deadline_us {
            // The startup must not time out before the deadline, so round up.
            let left_ms = deadline_us.saturating_sub(request.asked_us) / 1000 + 1;
            request.limit_ms = Some(left_ms).filter(|ms| *ms < request.timeout_ms);
        }
    }

    /// Awaits `work`. Returns `None` if the case must end first.
    pub(super) async fn limit<T>(&self, work: impl Future<Output = T>) -> Option<T> {
        let mut work = std::pin::pin!(work);
        while !self.is_over() {
            if let Ok(result) = tokio::time::timeout(POLL_INTERVAL, &mut work).await {
                return Some(result);
            }
        }
        None
    }

    /// Returns the cause for a case that has ended early.
    pub(super) fn early_end(&self) -> EarlyEnd {
        if self.is_past_deadline() {
            EarlyEnd::Deadline
        } else {
            EarlyEnd::Interrupt
        }
    }
}
