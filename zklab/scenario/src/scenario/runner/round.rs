//! Runs a case as a round of `zklab chaos`, which a deadline can cut short.

use std::time::Duration;

use serde_json::Value;

use super::{Case, run_within};
use crate::clock::now_us;
use crate::error::{Exit, LabError};
use crate::scenario::artifacts::record::RunRecord;
use crate::supervisor::client::Connection;
use crate::supervisor::lab_dir::RuntimeDir;
use crate::supervisor::protocol::{Request, UpRequest};

/// Differences between a round and another case. The default has none.
#[derive(Debug, Default)]
pub(super) struct RoundOptions {
    /// The command that repeats the round.
    repeat_command: Option<String>,
    /// Deadline on the monotonic clock.
    deadline_us: Option<u64>,
}

impl Case {
    /// Runs the case like [`super::run`], and records the command that repeats it. At the deadline
    /// on the monotonic clock, stops or restores the lab, deletes the run directory after passing
    /// the case to `on_cut`, and returns `None`.
    ///
    /// # Errors
    /// Fails like [`super::run`].
    pub fn run_round(
        &self,
        repeat_command: &str,
        deadline_us: Option<u64>,
        on_cut: impl FnOnce(&Self),
    ) -> Result<Option<RunRecord>, LabError> {
        let round = RoundOptions {
            repeat_command: Some(repeat_command.to_owned()),
            deadline_us,
        };
        match run_within(self, None, &round) {
            Err(_) if round.is_over() => {
                self.clean_up();
                on_cut(self);
                // Ignore the error: reports list what is left as an interrupted run.
                let _ = std::fs::remove_dir_all(&self.folder);
                Ok(None)
            }
            result => result.map(Some),
        }
    }
}

impl RoundOptions {
    fn time_left(&self) -> Option<Duration> {
        let left_us = self.deadline_us?.saturating_sub(now_us());
        Some(Duration::from_micros(left_us))
    }

    pub(super) fn is_over(&self) -> bool {
        self.time_left().is_some_and(|left| left.is_zero())
    }

    /// Stores the round's command in its record, and ends the lab's startup at the deadline.
    pub(super) fn apply(&self, record: &mut RunRecord, request: &mut UpRequest) {
        if let Some(command) = &self.repeat_command {
            record.repro.clone_from(command);
        }
        if let Some(deadline_us) = self.deadline_us {
            // The startup must not time out before the deadline, so round up.
            let left_ms = deadline_us.saturating_sub(request.asked_us) / 1000 + 1;
            request.timeout_ms = request.timeout_ms.min(left_ms);
        }
    }

    /// Awaits `run` until the deadline. Then stops the lab named `own_lab`, and fails.
    pub(super) async fn limit(
        &self,
        own_lab: Option<String>,
        run: impl Future<Output = Result<(), LabError>>,
    ) -> Result<(), LabError> {
        let Some(left) = self.time_left() else {
            return run.await;
        };
        let mut run = std::pin::pin!(run);
        if let Ok(result) = tokio::time::timeout(left, &mut run).await {
            return result;
        }
        if let Some(name) = own_lab {
            let mut connection = Connection::open(&RuntimeDir::open()?, &name)?;
            connection.call::<Value>(&Request::Down { keep_data: false }, |_| true)?;
            connection.wait_for_supervisor_exit();
        }
        Err(LabError::new(Exit::Interrupted, "the round was cut short"))
    }
}
