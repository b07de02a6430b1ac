//! Chooses the znodes whose owners a saved scenario follows.
//!
//! Many znodes can move with an application's leader, and their names may differ in each run. Only
//! the user knows which one matters, so the paths are those of `--owner`, as the user wrote them.

use std::collections::{BTreeMap, BTreeSet};

use zklab_base::event::LabEvent;
use zklab_base::event::owner::{OwnerChange, ZnodeOwner};
use zklab_ensemble::fault::client::ClientRequest;
use zklab_ensemble::fault::request::FaultRequest;
use zklab_ensemble::observe::ownership::{changes_by_path, is_selected};
use zklab_ensemble::supervisor::command_log::{CommandsReport, LoggedAction};
use zklab_net::relay::owners::sequence_number;
use zklab_net::traffic::pattern;

/// The application that owns a path from each time on, if its process is running.
pub(super) type OwnerTimeline = Vec<(u64, Option<String>)>;

/// Returns the pattern of an action's `--owner`, without a trailing slash.
pub(super) fn named_pattern(action: &LoggedAction) -> Option<&str> {
    let pattern = match &action.request {
        FaultRequest::Client(ClientRequest::Inject { fault, .. }) => fault.owner.as_deref(),
        _ => action.owner_pattern.as_deref(),
    }?;
    let trimmed = pattern.trim_end_matches('/');
    Some(if trimmed.is_empty() { "/" } else { trimmed })
}

/// Returns the owners of each path or pattern that the scenario follows.
pub(super) fn choose(
    report: &CommandsReport,
    events: &[LabEvent],
    notes: &mut Vec<String>,
) -> BTreeMap<String, OwnerTimeline> {
    let changes = changes_by_path(events);
    let named = BTreeSet::from_iter(report.actions.iter().filter_map(named_pattern));
    if named.is_empty() && report.up.lab.setup.apps.len() > 1 {
        let Some((path, owners)) = only_leader_path(&changes) else {
            return BTreeMap::new();
        };
        notes.push(format!(
            "the steps follow the owner of {path}; to choose the path, inject faults with --owner"
        ));
        return [(path.to_owned(), owners)].into();
    }

    let timelines = named
        .into_iter()
        .map(|pattern| (pattern.to_owned(), timeline(pattern, events)));
    timelines
        .filter(|(_, owners)| count_apps(owners) > 0)
        .collect()
}

/// Returns the path for which the applications compete, if only one can be that path.
fn only_leader_path<'e>(
    changes: &BTreeMap<&'e str, Vec<(u64, OwnerChange)>>,
) -> Option<(&'e str, OwnerTimeline)> {
    let mut candidates = Vec::new();
    for (path, changes) in changes {
        let owners = changes
            .iter()
            .map(|(t_us, change)| (*t_us, live_app(change.owner.as_ref())));
        candidates.push((*path, Vec::from_iter(owners)));
    }

    // A path with one owner may only register a member, unless no other application has one.
    candidates.retain(|(_, owners)| count_apps(owners) > 0);
    if candidates.len() > 1 {
        candidates.retain(|(_, owners)| count_apps(owners) > 1);
    }

    // A generated name would not exist in a run.
    candidates.retain(|(path, _)| pattern::of_path(path) == *path);
    candidates.pop().filter(|_| candidates.is_empty())
}

/// Returns the owners that `--owner` would have selected with this pattern.
fn timeline(pattern: &str, events: &[LabEvent]) -> OwnerTimeline {
    let mut changes = Vec::from_iter(changes_by_path(events).into_values().flatten());
    changes.sort_by_key(|(t_us, _)| *t_us);

    let mut selected = BTreeMap::new();
    let mut owners = Vec::new();
    for (t_us, OwnerChange { path, owner, .. }) in changes {
        match owner.filter(|owner| is_selected(pattern, &path, owner)) {
            Some(owner) => selected.insert(path, owner),
            None => selected.remove(&path),
        };
        let first = selected
            .values()
            .min_by_key(|owner| (sequence_number(&owner.znode), &owner.znode));
        owners.push((t_us, live_app(first)));
    }
    owners
}

fn live_app(owner: Option<&ZnodeOwner>) -> Option<String> {
    owner.filter(|owner| !owner.has_exited)?.app.clone()
}

fn count_apps(owners: &OwnerTimeline) -> usize {
    BTreeSet::from_iter(owners.iter().filter_map(|(_, app)| app.as_ref())).len()
}
