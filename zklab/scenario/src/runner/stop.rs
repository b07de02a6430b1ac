//! Cuts a case short at an interrupt, or at the time limit of `zklab chaos`.

use std::time::Duration;

use zklab_base::clock::now_us;
use zklab_ensemble::supervisor::protocol::UpRequest;

use crate::artifacts::facts::EarlyEnd;

/// Interval at which a running case checks whether it must end.
const POLL_INTERVAL: Duration = Duration::from_millis(50);

/// What ends a case early, and how it is repeated. The default runs a case to its end.
///
/// What a case has recorded until an early end is checked. If that shows no failure, its verdict is
/// `Interrupted`, or `Inconclusive` after the deadline.
#[derive(Debug, Default)]
pub struct StopConditions {
    /// The command that repeats the case, if it is not the case's own.
    pub repeat_command: Option<String>,
    /// Deadline on the monotonic clock.
    pub deadline_us: Option<u64>,
    /// Returns true once the user has interrupted the command.
    pub is_interrupted: Option<fn() -> bool>,
}

impl StopConditions {
    fn is_past_deadline(&self) -> bool {
        self.deadline_us.is_some_and(|us| now_us() >= us)
    }

    pub(super) fn is_over(&self) -> bool {
        self.is_past_deadline()
            || self
                .is_interrupted
                .is_some_and(|is_interrupted| is_interrupted())
    }

    /// Ends the lab's startup at the deadline.
    pub(super) fn limit_startup(&self, request: &mut UpRequest) {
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
