//! Log of the actions that have changed a lab, from which `scenario new --from-lab` writes steps.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use serde::{Deserialize, Serialize};

use super::protocol::{Fault, UpRequest};
use crate::ensemble::Ensemble;
use crate::ensemble::action_scope::ActionScope;
pub use crate::ensemble::action_scope::RoleSnapshot;
use crate::error::LabError;
use crate::event::FaultDetails;
use crate::fault::description::action_of;
use crate::id::NodeId;

/// Maximum number of actions in the log. Later ones are only counted.
const ACTIONS_MAX: usize = 10_000;

/// One action of a command or a step. Times are in microseconds since the start of the lab.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct LoggedAction {
    /// The request, with its roles unresolved.
    pub request: Fault,
    /// When the action started.
    pub begin_us: u64,
    /// When the action succeeded. `None` if it is still running, has failed or was cancelled.
    pub end_us: Option<u64>,
    /// The roles when the action selected its targets.
    pub roles: RoleSnapshot,
    /// The nodes that each of its selectors matched.
    pub selections: BTreeMap<String, Vec<NodeId>>,
    /// The faults that the action injected.
    pub injected: Vec<FaultDetails>,
    /// Ids of the faults that the action healed.
    pub healed_ids: Vec<String>,
}

impl LoggedAction {
    /// Returns true if the action restarts the servers of a lab that does not intercept disk calls.
    #[must_use]
    pub fn may_restart_servers(&self) -> bool {
        matches!(
            self.request,
            Fault::Disk(_)
                | Fault::Kill {
                    lose_unsynced: true,
                    ..
                }
        )
    }
}

/// Everything that was requested of a lab so far.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct CommandsReport {
    /// The request that started the lab.
    pub up: UpRequest,
    /// The actions that succeeded or injected a fault, in the order in which they started.
    pub actions: Vec<LoggedAction>,
    /// Number of actions that did not fit into the log.
    pub omitted: usize,
    /// The current time, in microseconds since the start of the lab.
    pub now_us: u64,
}

#[derive(Debug, Default)]
struct LogEntries {
    actions: Vec<(LoggedAction, Arc<ActionScope>)>,
    omitted: usize,
}

/// Log of a lab's actions.
#[derive(Debug)]
pub(super) struct CommandLog {
    up: UpRequest,
    entries: Mutex<LogEntries>,
}

impl CommandLog {
    pub(super) fn new(up: &UpRequest) -> Self {
        Self {
            up: up.clone(),
            entries: Mutex::default(),
        }
    }

    /// Runs `work`, which executes `request`, in the scope of its action, and logs it.
    pub(super) async fn record<T>(
        &self,
        lab: &Ensemble,
        request: Fault,
        work: impl Future<Output = Result<T, LabError>>,
    ) -> Result<T, LabError> {
        let Some(scope) = action_of(&request).map(ActionScope::new) else {
            return work.await;
        };

        let action = LoggedAction {
            request,
            begin_us: lab.journal.elapsed_us(),
            end_us: None,
            roles: RoleSnapshot::of(lab),
            selections: BTreeMap::new(),
            injected: Vec::new(),
            healed_ids: Vec::new(),
        };
        let index = self.append(action, &scope);

        let result = ActionScope::enter(Some(scope), work).await?;
        if let Some((action, _)) = self.entries().actions.get_mut(index) {
            action.end_us = Some(lab.journal.elapsed_us());
        }
        Ok(result)
    }

    /// Returns the index of the new entry, which is out of bounds if the log is full.
    fn append(&self, action: LoggedAction, scope: &Arc<ActionScope>) -> usize {
        let mut entries = self.entries();
        let index = entries.actions.len();
        if index < ACTIONS_MAX {
            entries.actions.push((action, Arc::clone(scope)));
        } else {
            entries.omitted += 1;
        }
        index
    }

    pub(super) fn report(&self, lab: &Ensemble) -> CommandsReport {
        let entries = self.entries();
        let actions = entries.actions.iter().map(|(action, scope)| {
            let changes = scope.changes().clone();
            LoggedAction {
                injected: changes.injected,
                healed_ids: changes.healed_ids,
                selections: changes.selections,
                roles: changes.roles.unwrap_or_else(|| action.roles.clone()),
                ..action.clone()
            }
        });
        let has_effect = |one: &LoggedAction| {
            one.end_us.is_some() || !one.injected.is_empty() || !one.healed_ids.is_empty()
        };
        CommandsReport {
            up: self.up.clone(),
            actions: actions.filter(has_effect).collect(),
            omitted: entries.omitted,
            now_us: lab.journal.elapsed_us(),
        }
    }

    fn entries(&self) -> MutexGuard<'_, LogEntries> {
        self.entries.lock().unwrap_or_else(PoisonError::into_inner)
    }
}
