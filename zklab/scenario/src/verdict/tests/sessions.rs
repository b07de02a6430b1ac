//! Tests the three statements about sessions.

use zklab_base::event::HexZxid;
use zklab_ensemble::load::LeftoverEphemeral;
use zklab_ensemble::load::session_log::{ClientRole, LockListing};

use super::*;
use crate::verdict::availability::is_release_pending;

const CUT: &str = r#"{"cut_servers": true}"#;
const LINKS_OF_N3: &str = "n1>n3 n3>n1 n2>n3 n3>n2";

/// Returns a run in which n3 answers a lock holder every 300 ms until `last_us`. n2 lists the lock
/// at `listed_us`, and no longer at `released_us`.
fn run_with_lock(role: ClientRole, last_us: u64, listed_us: u64, released_us: u64) -> RunBuilder {
    let mut run = RunBuilder::new(3, "");
    let holder = run.session(role, 3, (last_us % 300_000..=last_us).step_by(300_000));
    holder.lock_zxid = Some(HexZxid(5));
    holder.silent_us = (role == ClientRole::CrashedHolder).then_some(last_us);
    let id = holder.id;

    // The first listing is from before the lock's creation.
    for (zxid, holders) in [(4, vec![]), (5, vec![id]), (6, vec![])] {
        run.facts.sessions.listings.push(LockListing {
            zxid: HexZxid(zxid),
            holders,
        });
    }
    let reader = run.session(
        ClientRole::ReadingHolder,
        2,
        [0, listed_us, released_us].into_iter(),
    );
    for (index, contact) in reader.contacts.iter_mut().enumerate() {
        contact.listing = Some(index);
    }
    run
}

#[test]
fn session_lasts_for_its_timeout_after_any_request_that_was_heard() {
    on_both_sides(|prng, excess| {
        let role = *prng.pick(&[
            ClientRole::IdleHolder,
            ClientRole::ReadingHolder,
            ClientRole::CrashedHolder,
        ]);
        let last_us = prng.between(5 * S, 20 * S);
        let run = run_with_lock(role, last_us, 1, last_us + S - excess);
        run.assert_misses("", "expiry took the lock", excess > 0);

        // The leader need not have learned of the last request in these cases.
        let mut cut = run.clone();
        cut.set_links(last_us + 199_999, CUT, LINKS_OF_N3);
        let mut paused = run.clone();
        paused.fault(last_us..last_us + S, "pause", "n1");
        let mut stalled = run.clone();
        stalled.facts.host.stalls = LostTime::new([(last_us + 500_000, 500_000)]);
        for excused in [cut, paused, stalled] {
            excused.assert_misses("", "", false);
        }

        // A later failover takes nothing from the timeout.
        let mut replaced = run;
        replaced.fault(last_us + 200_000..END_US, "kill", "n1");
        replaced.elect(last_us + 210_000, 2, &[2, 3]);
        replaced.assert_misses("", "expiry took the lock", excess > 0);
    });
}

#[test]
fn listed_lock_shows_that_a_session_has_survived_a_fault() {
    for (listed_us, is_missed) in [(S, false), (20 * S, true)] {
        let mut run = run_with_lock(ClientRole::IdleHolder, 20 * S, listed_us, 20 * S + 1);
        run.fault(5 * S..10 * S, "pause", "n1 n2");
        run.assert_misses("", "from an idle client", is_missed);
    }
}

#[test]
fn replaced_leader_may_report_a_live_session_as_expired() {
    for is_replaced in [false, true] {
        let mut run = RunBuilder::new(3, "");
        run.session(ClientRole::Canary, 2, [10 * S].into_iter())
            .expired_us = Some(11 * S - 1);
        if is_replaced {
            run.elect(9 * S, 2, &[2, 3]);
        }
        run.assert_misses("", "ended the session 0x2 of a canary", !is_replaced);
    }
}

#[test]
fn silent_session_ends_in_time_under_each_leader() {
    on_both_sides(|prng, excess| {
        let silent_us = prng.between(5 * S, 20 * S);
        let elected_us = silent_us + prng.below(2) * prng.below(2 * S);
        let stall_us = prng.below(S);
        let listed_us = elected_us + 2_600_000 + stall_us + excess;

        let mut run = run_with_lock(ClientRole::CrashedHolder, silent_us, listed_us, END_US);
        run.elect(elected_us, 2, &[2, 3, 1]);
        run.facts.host.stalls = LostTime::new([(listed_us, stall_us)]);
        run.assert_misses("", "a crashed client kept its lock", excess > 0);

        // A runner waits only while the question is open.
        assert!(!is_release_pending(&run.facts, &run.events));
        run.facts.sessions.sessions[1].contacts.pop();
        assert_eq!(is_release_pending(&run.facts, &run.events), excess == 0);

        // A server that is cut off lists stale data.
        run.set_links(listed_us - 1, CUT, "n1>n2 n2>n1 n2>n3 n3>n2");
        run.assert_misses("", "", false);
    });
}

#[test]
fn cut_off_server_stops_answering_a_holder_that_has_lost_its_lock() {
    on_both_sides(|prng, excess| {
        let cut_us = prng.between(5 * S, 20 * S);
        let released_us = cut_us + prng.between(S, 3 * S);
        let last_us = released_us + 1_400_000 + excess;
        let run = run_with_lock(ClientRole::IdleHolder, last_us, 1, released_us);

        let mut cut = run.clone();
        cut.set_links(cut_us, CUT, LINKS_OF_N3);
        cut.assert_misses("", "n3 still answered an idle client", excess > 0);

        let mut lagging = run;
        lagging.set_links(cut_us, r#"{"rate_bps": 8000}"#, LINKS_OF_N3);
        lagging.assert_misses("", "", false);
    });
}

#[test]
fn late_response_never_passes_on_a_slow_host() {
    on_both_sides(|prng, excess| {
        let cut_us = prng.between(5 * S, 15 * S);
        let released_us = cut_us + prng.between(S, 3 * S);
        let wait_us = prng.between(1, 5 * S);
        let exit_after = |late_us: u64| {
            let last_us = released_us + 1_400_000 + late_us;
            let mut run = run_with_lock(ClientRole::IdleHolder, last_us, 1, released_us);
            run.set_links(cut_us, CUT, LINKS_OF_N3);
            run.facts
                .host
                .cpu_waits_us
                .push((released_us + wait_us, wait_us));
            run.verdict("").exit
        };

        assert_eq!(exit_after(excess), if excess > 0 { 4 } else { 0 });
        assert_eq!(exit_after(wait_us + excess), if excess > 0 { 3 } else { 4 });
    });
}

#[test]
fn pass_names_a_release_that_only_a_slow_host_excuses() {
    on_both_sides(|prng, excess| {
        let silent_us = prng.between(5 * S, 20 * S);
        let listed_us = silent_us + 2_600_000 + excess;
        let mut run = run_with_lock(ClientRole::CrashedHolder, silent_us, listed_us, END_US);
        run.facts.host.stalls = LostTime::new([(listed_us, S)]);

        let record = run.verdict("");
        let is_named = record.message.contains("a slow host can explain \"expiry");
        assert_eq!((record.exit, is_named), (0, excess > 0));
    });
}

#[test]
fn cut_off_server_stops_answering_any_client_whose_session_has_expired() {
    on_both_sides(|prng, excess| {
        let role = *prng.pick(&[ClientRole::Canary, ClientRole::Writer]);
        let cut_us = prng.between(5 * S, 20 * S);
        let last_us = cut_us + S + 1_400_000 + excess;
        let mut run = RunBuilder::new(3, "");
        run.session(role, 3, [0, last_us].into_iter()).expired_us = Some(last_us + 5 * S);
        run.assert_misses("", "", false);

        run.set_links(cut_us, CUT, LINKS_OF_N3);
        run.assert_misses("", "but n3 still answered", excess > 0);
    });
}

#[test]
fn ephemeral_that_outlasts_the_workload_never_passes() {
    on_both_sides(|prng, excess| {
        let left_us = prng.between(5 * S, 20 * S);
        let mut run = RunBuilder::new(3, "");
        run.facts.setup.has_applications = prng.below(2) == 0;
        let summary = run
            .facts
            .workload
            .result
            .as_mut()
            .unwrap()
            .as_mut()
            .unwrap();
        summary.leftover = Some(LeftoverEphemeral {
            path: "/e/1".to_owned(),
            during_us: left_us..left_us + 5_600_000 + excess,
        });
        let assert_exit = |run: &RunBuilder, exit| {
            let record = run.verdict("");
            assert!(
                record.exit == exit && record.message.contains("/e/1"),
                "{record:?}"
            );
        };
        assert_exit(&run, if excess > 0 { 3 } else { 4 });

        let mut stale = run.clone();
        stale.set_links(left_us, CUT, LINKS_OF_N3);
        assert_exit(&stale, 4);
        run.facts.setup.has_step_commands = true;
        assert_exit(&run, 4);
    });
}

#[test]
fn waiting_client_is_notified_of_a_release() {
    let mut run = run_with_lock(ClientRole::CrashedHolder, 5 * S, 1, 7 * S);
    run.assert_misses("", "", false);

    let log = &mut run.facts.sessions;
    log.missed_events.push((log.sessions[0].id, NodeId(2)));
    run.assert_misses("", "n2 did not notify the client that waited", true);
}

#[test]
fn only_a_server_that_lags_may_list_a_released_lock() {
    for zxid in 5..=7 {
        let mut run = run_with_lock(ClientRole::CrashedHolder, 5 * S, 1, 7 * S);
        let log = &mut run.facts.sessions;
        log.listings.push(LockListing {
            zxid: HexZxid(zxid),
            holders: vec![log.sessions[0].id],
        });
        let reader = run.session(ClientRole::ReadingHolder, 3, [7 * S + 1].into_iter());
        reader.contacts[0].listing = Some(3);

        run.assert_misses("", "n3 still listed it", zxid >= 6);
    }
}

#[test]
fn pass_says_if_no_lock_was_released_after_the_failover() {
    on_both_sides(|prng, excess| {
        let released_us = prng.between(6 * S, 7 * S);
        let mut run = run_with_lock(ClientRole::CrashedHolder, 5 * S, 1, released_us);
        let failover = serde_json::json!({"kind": "epoch.bumped", "from": 1, "to": 2});
        run.event(released_us + excess, failover);
        let message = run.verdict("").message;
        assert_eq!(
            message.contains("no new leader released a lock"),
            excess > 0
        );

        run.facts.sessions.sessions[1].contacts.pop();
        assert!(run.verdict("").message.contains("no lock was released"));
    });
}
