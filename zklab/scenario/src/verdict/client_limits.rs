//! Takes the figures of `wait_max` and `app_sessions_lost` from a run's account.

use std::collections::BTreeSet;

use zklab_account::Account;
use zklab_base::event::{ClientWait, LostSession, WORKLOAD_CLIENT};

use crate::spec::expect::{APP_SESSIONS_LOST, Expectations, SESSIONS_LOST};
use crate::spec::limit_table::{Measurements, MissingFigure};

/// Returns the figures about the clients' waits and lost sessions. The others have their defaults.
pub(super) fn measure(account: &Account) -> Measurements {
    let unmeasured = if !account.has_waits {
        Some(MissingFigure::HiddenClients)
    } else if account.clients.is_empty() {
        Some(MissingFigure::NotRecorded)
    } else {
        None
    };

    // A client that was given up has lost its session, so only its wait is unknown.
    let lower_bounds = || account.waits.iter().filter(|wait| wait.is_lower_bound);
    let may_hide_loss = |wait: &ClientWait| {
        wait.client != WORKLOAD_CLIENT && app_losses(account).all(|loss| loss.client != wait.client)
    };
    let why_undecided = |is_open: bool| unmeasured.or(is_open.then_some(MissingFigure::OpenWait));

    // The waits of an earlier release include the lab's probes.
    let longest_wait = (account.longest_wait()).filter(|wait| !wait.client.is_empty());
    Measurements {
        longest_wait_us: longest_wait.map_or(0, ClientWait::length_us),
        why_wait_is_undecided: why_undecided(lower_bounds().next().is_some()),
        app_sessions_lost: app_losses(account).count() as u64,
        why_losses_are_undecided: why_undecided(lower_bounds().any(may_hide_loss)),
        ..Measurements::default()
    }
}

/// Returns a note if the scenario limits only the workload's lost sessions, and other clients have
/// lost some.
pub(super) fn note_uncounted_losses(account: &Account, limits: &Expectations) -> Option<String> {
    let names = BTreeSet::from_iter(app_losses(account).map(|loss| loss.client.as_str()));
    if names.is_empty() || !limits.has(SESSIONS_LOST) || limits.has(APP_SESSIONS_LOST) {
        return None;
    }

    let names = Vec::from_iter(names).join(", ");
    Some(format!(
        "{SESSIONS_LOST} counts only the lab's own clients; {APP_SESSIONS_LOST} limits the \
         sessions that {names} lost"
    ))
}

/// Returns the sessions that the applications and the user's commands have lost.
pub(super) fn app_losses(account: &Account) -> impl Iterator<Item = &LostSession> {
    (account.lost_sessions.iter()).filter(|loss| loss.client != WORKLOAD_CLIENT)
}

#[cfg(test)]
mod tests {
    use zklab_base::id::NodeId;

    use super::*;
    use crate::spec::limits::ScenarioLimits;

    /// Returns an account in which `waiting` has a wait of 7 µs, and `losing` has lost a session.
    fn account(waiting: &str, is_lower_bound: bool, losing: &str) -> Account {
        Account {
            has_waits: true,
            clients: vec![WORKLOAD_CLIENT.to_owned()],
            waits: vec![ClientWait {
                node: NodeId(1),
                from_us: 1,
                to_us: 8,
                client: waiting.to_owned(),
                is_lower_bound,
            }],
            lost_sessions: vec![LostSession {
                session: "0x9".to_owned(),
                client: losing.to_owned(),
                from_us: 1,
                to_us: 5,
                timeout_us: 4,
            }],
            ..Account::default()
        }
    }

    #[test]
    fn lower_bound_leaves_the_losses_open_only_for_a_users_client_that_has_lost_nothing() {
        let open = Some(MissingFigure::OpenWait);
        for (waiting, is_lower_bound, losing, losses, why) in [
            ("web", false, WORKLOAD_CLIENT, 0, [None, None]),
            ("web", true, WORKLOAD_CLIENT, 0, [open, open]),
            ("web", true, "web", 1, [open, None]),
            ("web", true, "java", 1, [open, open]),
            (WORKLOAD_CLIENT, true, "java", 1, [open, None]),
        ] {
            let run = measure(&account(waiting, is_lower_bound, losing));
            assert_eq!((run.longest_wait_us, run.app_sessions_lost), (7, losses));
            assert_eq!(
                [run.why_wait_is_undecided, run.why_losses_are_undecided],
                why
            );
        }
    }

    #[test]
    fn hidden_clients_and_earlier_releases_decide_neither_limit() {
        let mut hidden = account("web", false, "web");
        hidden.has_waits = false;
        let mut earlier = account("", false, WORKLOAD_CLIENT);
        earlier.clients.clear();

        for (account, wait_us, why) in [
            (hidden, 7, MissingFigure::HiddenClients),
            (earlier, 0, MissingFigure::NotRecorded),
        ] {
            let run = measure(&account);
            assert_eq!(run.longest_wait_us, wait_us);
            assert_eq!(
                [run.why_wait_is_undecided, run.why_losses_are_undecided],
                [Some(why); 2]
            );
        }
    }

    #[test]
    fn note_names_the_new_key_only_where_the_old_one_could_mislead() {
        for (keys, losing, has_note) in [
            ("sessions_lost = 0", "web", true),
            ("sessions_lost = 1", WORKLOAD_CLIENT, false),
            ("sessions_lost = 0, app_sessions_lost = 1", "web", false),
            ("ops_min = 1", "web", false),
        ] {
            let text = format!("expect = {{ {keys} }}");
            let limits = ScenarioLimits::parse("a.toml", text.as_bytes()).unwrap();
            let note = note_uncounted_losses(&account("web", false, losing), &limits.expect);
            assert_eq!(note.is_some(), has_note, "{keys}");
        }
    }
}
