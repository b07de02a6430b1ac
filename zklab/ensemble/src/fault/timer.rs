//! Heals faults when their duration has passed.

use std::sync::Arc;
use std::time::Duration;

use tokio::task::JoinHandle;
use zkd_proto::log;
use zklab_base::error::LabError;

use crate::cluster::Ensemble;

/// Duration of a fault, and whether the command waits for its end.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct FaultDuration {
    /// Heal the fault after this many milliseconds.
    pub(crate) for_ms: Option<u64>,
    /// Respond only when the fault is healed and every running voter is serving.
    pub(crate) wait: bool,
}

/// Timer that heals the faults of one command. Dropping it does not cancel it.
#[derive(Debug)]
pub(crate) struct HealTimer(JoinHandle<Result<(), LabError>>);

impl HealTimer {
    /// Calls `heal` with each fault id after `after_ms`. `heal` must skip a fault that is no longer
    /// active.
    pub(crate) fn start<F: Future<Output = Result<(), LabError>> + Send>(
        after_ms: u64,
        ids: Vec<String>,
        heal: impl Fn(String) -> F + Send + 'static,
    ) -> Self {
        Self(tokio::spawn(async move {
            tokio::time::sleep(Duration::from_millis(after_ms)).await;
            let mut result = Ok(());
            for id in ids {
                let healed = heal(id.clone()).await;
                if let Err(failure) = &healed {
                    log::error!(%failure, fault = id, "failed to heal the fault");
                }
                result = result.and(healed);
            }
            result
        }))
    }

    /// Starts the timer for faults that `heal` removes without waiting.
    pub(crate) fn start_with_non_async_heal(
        lab: &Arc<Ensemble>,
        after_ms: u64,
        ids: Vec<String>,
        heal: fn(&Ensemble, &str) -> Result<(), LabError>,
    ) -> Self {
        let lab = Arc::clone(lab);
        Self::start(after_ms, ids, move |id| std::future::ready(heal(&lab, &id)))
    }

    /// Waits until the timer has healed its faults.
    ///
    /// # Errors
    /// Fails if a fault could not be healed.
    pub(crate) async fn wait(self) -> Result<(), LabError> {
        // The task is cancelled only when the supervisor exits.
        self.0.await.unwrap_or(Ok(()))
    }
}
