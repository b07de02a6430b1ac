//! Adds to an account what its steps did to the owners of ephemeral znodes and locks.

use std::collections::BTreeMap;
use std::ops::Range;

use zklab_base::event::LabEvent;
use zklab_base::event::owner::{OwnerChange, OwnerChangeCause, ZnodeOwner};

use super::{Takeover, TakeoverOutcome};
use crate::observe::ownership::{changes_by_path, gaps};
use zklab_account::{Account, IncidentStep, OwnerGap, length_us};

/// Adds the owners' gaps from `from_us` on: each takeover to its fault, and any other gap after an
/// application's exit to that exit.
pub fn add_owner_gaps(account: &mut Account, events: &[LabEvent], from_us: u64) {
    let mut events = events.to_vec();
    events.retain(|event| event.t_us <= account.end_us);
    events.sort_by_key(|event| event.t_us);

    let period = from_us..account.end_us;
    let changes = changes_by_path(&events);
    let incidents = account.incidents.iter_mut();
    let mut steps = Vec::from_iter(incidents.flat_map(|incident| &mut incident.steps));

    let mut explained: BTreeMap<String, Vec<Range<u64>>> = BTreeMap::new();
    for takeover in Takeover::all_in(&events, &period) {
        let has_fault =
            |step: &&mut &mut IncidentStep| step.fault.as_ref() == Some(&takeover.fault.id);
        if takeover.outcome != TakeoverOutcome::Kept
            && let Some(step) = steps.iter_mut().find(has_fault)
        {
            let gap = gap_of_takeover(&takeover, &changes[takeover.path.as_str()]);
            let known = explained.entry(takeover.path).or_default();
            known.push(gap.during_us.clone());
            step.owner_gaps.push(gap);
        }
    }

    for (path, changes) in &changes {
        let known = explained.get(*path).map_or(&[][..], Vec::as_slice);
        for gap in gaps_after_exits(changes, &period) {
            let start_us = gap.during_us.start;
            let is_exit = |step: &&mut &mut IncidentStep| {
                step.exited_app.as_ref() == Some(&gap.previous) && step.at_us <= gap.during_us.end
            };
            let exits = steps.iter_mut().filter(is_exit);
            if !known.iter().any(|during| during.contains(&start_us))
                && let Some(step) = exits.min_by_key(|step| step.at_us.abs_diff(start_us))
            {
                step.owner_gaps.push(gap);
            }
        }
    }

    if !changes.is_empty() {
        account.update_costs();
    }
}

fn gap_of_takeover(takeover: &Takeover, changes: &[(u64, OwnerChange)]) -> OwnerGap {
    let during_us = takeover.fault.t_us..takeover.fault.t_us + takeover.observed_us;
    let vacancies = gaps(changes, &during_us);
    OwnerGap {
        path: takeover.path.clone(),
        previous: takeover.victim.name(),
        successor: takeover.new_owner.as_ref().map(ZnodeOwner::name),
        vacant_us: vacancies.iter().map(length_us).max().unwrap_or(0),
        during_us,
    }
}

/// Returns the gaps of one path that began with the exit of the owner's application.
fn gaps_after_exits(changes: &[(u64, OwnerChange)], period: &Range<u64>) -> Vec<OwnerGap> {
    let change_at = |t_us: u64| {
        let index = changes.partition_point(|(at_us, _)| *at_us < t_us);
        changes[index..]
            .iter()
            .take_while(move |(at_us, _)| *at_us == t_us)
    };

    let mut found = Vec::new();
    for during_us in gaps(changes, period) {
        let mut first = change_at(during_us.start);
        let Some((_, exit)) = first.find(|(_, change)| change.cause == OwnerChangeCause::Exited)
        else {
            continue;
        };

        let successor = change_at(during_us.end).find_map(|(_, change)| change.live_owner());
        found.push(OwnerGap {
            path: exit.path.clone(),
            previous: exit
                .owner
                .as_ref()
                .map(ZnodeOwner::name)
                .unwrap_or_default(),
            successor: successor.map(ZnodeOwner::name),
            vacant_us: length_us(&during_us),
            during_us,
        });
    }
    found
}
