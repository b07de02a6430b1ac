//! Attributes faults to the action that injects them. The supervisor runs the actions of several
//! commands at once, so the current action belongs to the task.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use serde::{Deserialize, Serialize};
use zklab_base::id::NodeId;

use super::Ensemble;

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

/// The faults that one action has injected and healed, and the nodes that it has selected.
#[derive(Clone, Debug, Default)]
pub(crate) struct FaultChanges {
    pub(crate) injected: Vec<zklab_base::event::FaultDetails>,
    pub(crate) healed_ids: Vec<String>,
    /// The nodes of each selector.
    pub(crate) selections: BTreeMap<String, Vec<NodeId>>,
    /// The roles at the last selection before the action changed a fault.
    pub(crate) roles: Option<RoleSnapshot>,
}

/// The roles of a lab's nodes at one moment.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub struct RoleSnapshot {
    /// The moment, in microseconds since the start of the lab.
    pub t_us: u64,
    /// The leader of the newest epoch.
    pub leader: Option<NodeId>,
    /// The voters, whether they run or not.
    pub voters: Vec<NodeId>,
    /// The nodes that serve in the leader's epoch.
    pub serving: Vec<NodeId>,
    /// The ids of the active faults.
    pub fault_ids: Vec<String>,
}

impl RoleSnapshot {
    pub(crate) fn of(lab: &Ensemble) -> Self {
        Self {
            t_us: lab.event_log.elapsed_us(),
            leader: lab.serving_leader().map(|(id, _)| id),
            voters: lab.voters(),
            serving: lab.nodes_in_current_epoch(),
            fault_ids: lab
                .active_faults()
                .into_iter()
                .map(|fault| fault.id)
                .collect(),
        }
    }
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

    /// Records which nodes a selector of the current action has matched.
    pub(crate) fn record_selection(lab: &Ensemble, selector: &str, nodes: &[NodeId]) {
        let Some(scope) = Self::current() else {
            return;
        };
        let roles = RoleSnapshot::of(lab);

        let mut changes = scope.changes();
        if changes.injected.is_empty() && changes.healed_ids.is_empty() {
            changes
                .selections
                .insert(selector.to_owned(), nodes.to_vec());
            changes.roles = Some(roles);
        }
    }

    pub(crate) fn changes(&self) -> MutexGuard<'_, FaultChanges> {
        self.changes.lock().unwrap_or_else(PoisonError::into_inner)
    }
}
