//! Builds the account of a run, from which its limits and its reports take their figures.

use std::ops::Range;

use zklab_account::{Account, AccountBuilder};
use zklab_base::event::LabEvent;
use zklab_ensemble::cluster::ServerStart;
use zklab_ensemble::fault::takeover::add_owner_gaps;

use super::facts::RunFacts;
use super::write_pauses::WritePauses;

/// The action in a run's schedule that restarts all servers after the last step.
pub(crate) const RELOAD_ACTION: &str = "restart all hard";
/// Note of an account that ends before that action.
const RELOAD_NOTE: &str = "the final restart, which checks the stored data, is left out";

/// Returns the account from the first step on. The reload is a check, so its restart and its
/// election are not a part of it.
pub(crate) fn of_run(facts: &RunFacts, events: &[LabEvent], pauses: &WritePauses) -> Account {
    let reload_us = facts.convergence.reload_us;
    let before_reload = |event: &&LabEvent| reload_us.is_none_or(|us| event.t_us < us);
    let mut builder = AccountBuilder::from_events(events.iter().filter(before_reload));

    for pause in &pauses.reported {
        let is_open = Some(pause.end) == facts.workload.stop_us;
        builder.add_workload_pause(pause.clone(), is_open);
    }

    let mut account = builder.account(facts.begin_us..reload_us.unwrap_or(facts.end_us));
    add_owner_gaps(&mut account, builder.application_events(), facts.begin_us);
    account.set_init_limits(|node, t_us| ServerStart::init_limit_us(&facts.lab.starts, node, t_us));
    account.convergence_us = convergence_us(&account, facts, &pauses.observed);
    account
        .notes
        .extend(reload_us.map(|_| RELOAD_NOTE.to_owned()));
    account.notes.extend(pauses.idle_time_note.clone());
    account
}

/// Returns how long the servers were seen not to have converged, or `None` if they never did.
fn convergence_us(account: &Account, facts: &RunFacts, pauses: &[Range<u64>]) -> Option<u64> {
    facts.convergence.time_to_converge_us?;
    let probed_us = facts.convergence.unconverged_us.unwrap_or(0);
    let Some((healed_us, caught_up_us)) = account.healed_us.zip(account.caught_up_us) else {
        return Some(probed_us);
    };

    // The servers' status does not end this time while the clients still wait.
    let open = pauses.iter().find(|pause| pause.contains(&caught_up_us));
    let end_us = open.map_or(caught_up_us, |pause| pause.end);
    Some(probed_us.max(end_us - healed_us))
}
