//! Log of the actions that have changed a lab, from which `scenario new --from-lab` writes steps.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use serde::{Deserialize, Serialize};
use zklab_base::error::LabError;
use zklab_base::event::FaultDetails;
use zklab_base::id::NodeId;
use zklab_net::relay::spec::is_glob_match;

use super::protocol::UpRequest;
use crate::cluster::Ensemble;
use crate::cluster::action_scope::ActionScope;
pub use crate::cluster::action_scope::RoleSnapshot;
use crate::fault::label::replace_names;
use crate::fault::process::KillRequest;
use crate::fault::request::FaultRequest;
use crate::node::EffectiveConfig;
use crate::node::secrets::conceal_action;

/// Maximum number of actions in the log. Later ones are only counted.
const ACTIONS_MAX: usize = 10_000;

/// One action of a command or a step. Times are in microseconds since the start of the lab.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct LoggedAction {
    /// The request, with its roles unresolved.
    pub request: FaultRequest,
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
    /// The pattern of `--owner` by which the command found an application that the request names.
    #[serde(default)]
    pub owner_pattern: Option<String>,
}

impl LoggedAction {
    /// Returns true if the action restarts the servers of a lab that does not intercept disk calls.
    #[must_use]
    pub fn may_restart_servers(&self) -> bool {
        matches!(
            self.request,
            FaultRequest::Disk(_)
                | FaultRequest::Kill(KillRequest {
                    lose_unsynced: true,
                    ..
                })
        )
    }
}

/// Period in which an application had a session, or a znode in the queue of a lock. Times are in
/// microseconds since the start of the lab.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct AppPresence {
    /// Name of the application.
    pub app: String,
    /// The sequential ephemeral, or `None` for the session itself.
    pub znode: Option<String>,
    /// When the session or the znode was created.
    pub from_us: u64,
    /// When it was removed or the application exited, if that has happened.
    pub until_us: Option<u64>,
}

impl AppPresence {
    /// Returns true if the period includes this time.
    #[must_use]
    pub fn contains(&self, t_us: u64) -> bool {
        self.from_us <= t_us && self.until_us.is_none_or(|until_us| t_us < until_us)
    }

    /// Returns true if a pattern of `--owner` selects the znode, or its lock.
    #[must_use]
    pub fn is_queued_for(&self, pattern: &str) -> bool {
        let pattern = pattern.trim_end_matches('/');
        self.znode.as_deref().is_some_and(|znode| {
            let (lock, _) = znode.rsplit_once('/').unwrap_or_default();
            is_glob_match(pattern, lock) || is_glob_match(pattern, znode)
        })
    }
}

/// Everything that was requested of a lab so far.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct CommandsReport {
    /// The request that started the lab.
    pub up: UpRequest,
    /// The settings with which the first server started, if they are known.
    #[serde(default)]
    pub initial_config: Option<EffectiveConfig>,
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
    /// The last owner that a command has looked up.
    last_lookup: Option<OwnerLookup>,
}

/// An application, and how a command has found it.
#[derive(Debug)]
struct OwnerLookup {
    /// The pattern as the user wrote it.
    pattern: String,
    /// The path that the pattern selected.
    path: String,
    app: String,
}

/// Log of a lab's actions.
#[derive(Debug)]
pub(super) struct CommandLog {
    pub(super) up: UpRequest,
    entries: Mutex<LogEntries>,
}

impl CommandLog {
    pub(super) fn new(up: &UpRequest) -> Self {
        Self {
            up: up.clone(),
            entries: Mutex::default(),
        }
    }

    pub(super) fn record_lookup(&self, mut pattern: String, path: &str, app: &str) {
        let mut entries = self.entries();
        // A command confirms its target by the selected path, which may differ in each run.
        if let Some(last) = entries
            .last_lookup
            .take()
            .filter(|last| last.path == pattern)
        {
            pattern = last.pattern;
        }
        entries.last_lookup = Some(OwnerLookup {
            pattern,
            path: path.to_owned(),
            app: app.to_owned(),
        });
    }

    /// Returns the pattern of the last lookup, if the request names the application that it found.
    fn owner_pattern(&self, request: &FaultRequest) -> Option<String> {
        let entries = self.entries();
        let lookup = entries.last_lookup.as_ref()?;

        let mut is_named = false;
        for selector in request.clone().selectors_mut() {
            replace_names(selector, |name| {
                is_named |= name == lookup.app;
                None
            });
        }
        is_named.then(|| lookup.pattern.clone())
    }

    /// Runs `work`, which executes `request`, in the scope of its action, and logs it.
    pub(super) async fn record<T>(
        &self,
        lab: &Ensemble,
        request: FaultRequest,
        work: impl Future<Output = Result<T, LabError>>,
    ) -> Result<T, LabError> {
        let shown = request.action().map(|action| conceal_action(&action));
        let Some(scope) = shown.map(ActionScope::new) else {
            return work.await;
        };

        let action = LoggedAction {
            owner_pattern: self.owner_pattern(&request),
            request,
            begin_us: lab.event_log.elapsed_us(),
            end_us: None,
            roles: RoleSnapshot::of(lab),
            selections: BTreeMap::new(),
            injected: Vec::new(),
            healed_ids: Vec::new(),
        };
        let index = self.append(action, &scope);

        let result = ActionScope::enter(Some(scope), work).await?;
        if let Some((action, _)) = self.entries().actions.get_mut(index) {
            action.end_us = Some(lab.event_log.elapsed_us());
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
            initial_config: lab
                .server_starts()
                .first()
                .and_then(|start| start.config.clone()),
            actions: actions.filter(has_effect).collect(),
            omitted: entries.omitted,
            now_us: lab.event_log.elapsed_us(),
        }
    }

    fn entries(&self) -> MutexGuard<'_, LogEntries> {
        self.entries.lock().unwrap_or_else(PoisonError::into_inner)
    }
}
