//! Attributes faults to the action that injects them. The supervisor runs the actions of several
//! commands at once, so the current action belongs to the task.

use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

tokio::task_local! {
    static CURRENT: Option<Arc<ActionScope>>;
}

/// Action that the supervisor runs, with its effects so far.
#[derive(Debug)]
pub(crate) struct ActionScope {
    /// The action's text, such as `kill leader`.
    pub(crate) action: String,
    changes: Mutex<FaultChanges>,
}

/// The faults that one action has injected and healed.
#[derive(Clone, Debug, Default)]
pub(crate) struct FaultChanges {
    pub(crate) injected: Vec<crate::event::FaultDetails>,
    pub(crate) healed_ids: Vec<String>,
}

impl ActionScope {
    pub(crate) fn new(action: String) -> Arc<Self> {
        let changes = Mutex::default();
        Arc::new(Self { action, changes })
    }

    /// Returns the action that the current task runs, if any.
    pub(crate) fn current() -> Option<Arc<Self>> {
        CURRENT.try_with(Clone::clone).ok().flatten()
    }

    /// Runs `work` as a part of an action, or of none. A task that `work` spawns inherits nothing.
    pub(crate) async fn enter<T>(scope: Option<Arc<Self>>, work: impl Future<Output = T>) -> T {
        CURRENT.scope(scope, work).await
    }

    pub(crate) fn changes(&self) -> MutexGuard<'_, FaultChanges> {
        self.changes.lock().unwrap_or_else(PoisonError::into_inner)
    }
}
