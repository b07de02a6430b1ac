//! Tests the verdict on generated records, on both sides of each limit.

mod damage;
mod omissions;
mod releases;
pub(super) mod run_builder;
mod sessions;

use serde_json::json;
use zkd_proto::prng::Prng;
use zklab_base::time_text::{format_duration, format_ms};
use zklab_check::history::{HistoryLine, OpKind, Outcome};
use zklab_ensemble::observe::stall::LostTime;

use self::run_builder::{END_US, RunBuilder, S};
use super::availability::{PauseState, classify_pause};
use super::*;
use crate::artifacts::facts::{FinalWait, LabPlace, ProbeFailure, ProbeResponse, WaitEnd};
use crate::spec::expect;

const ALL_LINKS: &str = "n1>n2 n2>n1 n1>n3 n3>n1 n2>n3 n3>n2";
const NO_NODE: Outcome = Outcome::Failed(-101);

/// Calls `test` with random values, at a limit (0) and one unit beyond it (1).
fn on_both_sides(test: impl Fn(&mut Prng, u64)) {
    for seed in 0..8 {
        for excess in [0, 1] {
            println!("seed {seed}, excess {excess}");
            test(&mut Prng::new(seed), excess);
        }
    }
}

#[test]
fn limit_and_account_round_a_time_alike() {
    for us in (10_000..990_000).step_by(130) {
        let in_account = format_duration(us).replace(' ', "");
        assert_eq!(expect::render_measured(us), in_account);
    }
}

#[test]
fn each_limit_reads_the_figure_that_is_printed() {
    const LIMITS: &str = "expect = { no_writes_max = '1ms', quorum_regained_within = '1ms', \
                          converge_within = '1ms', p99_max = '1ms', epoch_bumps = 0, ops_min = 99 }";
    let mut prng = Prng::new(4);
    for round in 0..24 {
        let outage_us = prng.between(20_000, 300_000);
        // The writers resume soon after the election, or more than a tick later.
        let delay_us = prng.between(30_000, 150_000) + round % 2 * 600_000;
        let mut run = RunBuilder::new(3, "tickTime=600");
        run.fault(10 * S..20 * S, "pause", "n1");
        run.event(
            10 * S + outage_us,
            json!({"kind": "epoch.bumped", "from": 1, "to": 2}),
        );
        run.elect(10 * S + outage_us, 2, &[2, 3]);
        run.elect(20 * S + prng.between(20_000, 900_000), 2, &[2, 1]);
        run.write_except(10 * S..10 * S + outage_us + delay_us);
        run.facts.convergence.unconverged_us = Some(prng.below(900_000));

        let record = run.verdict(LIMITS);
        let got = |what: &str| {
            let mut results = record.expects.iter();
            let result = results.find(|result| result.what == what).unwrap();
            match result.got.find(char::is_alphabetic) {
                Some(unit) => format!("{} {}", &result.got[..unit], &result.got[unit..]),
                None => result.got.clone(),
            }
        };
        let account = record.account.as_ref().unwrap();
        let mut printed = Vec::from(account.summary());
        printed.extend(account.describe_write_pause());
        printed.extend(account.describe_unexplained_pause());
        printed.push(record.recovery.as_ref().unwrap().describe_convergence());
        let printed = printed.join("; ");
        let quorum = ["no quorum for", "no write for"][round as usize % 2];

        for phrase in [
            format!("longest write pause {}", got("no_writes_max")),
            format!("{quorum} {}", got("quorum_regained_within")),
            format!("converged {} after", got("converge_within")),
            format!("{} election,", got("epoch_bumps")),
        ] {
            assert!(printed.contains(&phrase), "{phrase:?} in {printed:?}");
        }

        let load = &record.load;
        assert_eq!(got("no_writes_max"), format_ms(load.longest_gap_ms));
        assert_eq!(got("p99_max"), format_ms(load.p99_ms));
        assert_eq!(got("ops_min"), load.ok.to_string());
    }
}

#[test]
fn heal_that_the_quorum_does_not_need_shortens_no_outage() {
    on_both_sides(|prng, excess| {
        let limit_ms = prng.between(800, 1500);
        let elected_us = 10 * S + limit_ms * 1000 + excess;
        let mut run = RunBuilder::new(3, "tickTime=2000");
        run.fault(10 * S..20 * S, "pause", "n1");
        run.fault(9 * S..elected_us - prng.between(1, 600_000), "clock", "n1");
        run.elect(elected_us, 2, &[2, 3]);
        run.elect(20 * S, 2, &[2, 1]);
        run.events.sort_by_key(|event| event.t_us);
        run.write_except(10 * S..elected_us);

        let scenario = format!("expect.quorum_regained_within = '{limit_ms}ms'");
        run.assert_misses(&scenario, "quorum_regained_within", excess > 0);
    });
}

#[test]
fn write_of_any_canary_ends_a_pause() {
    let mut run = RunBuilder::new(3, "");
    let waits = [
        (S..19 * S, true),
        (4 * S..4 * S, true),
        (11 * S..11 * S, true),
    ];
    run.facts.workload.canary_waits_us = Some(waits.into());
    run.assert_misses("expect.no_writes_max = '8s'", "", false);
    run.assert_misses("expect.no_writes_max = '7999ms'", "no_writes_max 8s", true);

    run.facts.workload.canary_waits_us = Some(vec![(84 * S..END_US + S, false)]);
    let account = run.verdict("").account.unwrap();
    assert!(
        account
            .describe_write_pause()
            .unwrap()
            .ends_with("write pause 16 s so far")
    );

    let mut canaries = crate::artifacts::availability::Availability::default();
    canaries.set_write_pause(&account, Some(90 * S));
    assert!(canaries.gap_lasted_until_heal && canaries.longest_gap_ms == 16_000.0);
}

#[test]
fn write_pause_fails_beyond_the_allowance_of_any_tick_and_rate() {
    on_both_sides(|prng, excess| {
        let tick_us = prng.between(200, 2000) * 1000;
        let mut run = RunBuilder::new(3, &format!("tickTime={}", tick_us / 1000));
        run.facts.setup.rate = *prng.pick(&[1, 2000]);
        let start_us = prng.between(S, 30 * S);
        let stall_us = prng.below(5 * S);
        run.facts.host.stalls = LostTime::new([(start_us + stall_us, stall_us)]);

        let end_us = start_us + 15 * tick_us + 6 * S + stall_us + excess;
        run.write_except(start_us..end_us);
        run.assert_misses("", "writes stopped for all clients", excess > 0);
        run.assert_misses("check.availability = false", "", false);

        // A runner that waits for the end of this pause gets the same answer.
        run.facts.end_us = end_us;
        run.facts.host.cpu_waits_us.push((end_us, 0));
        let expected = [PauseState::Undecided, PauseState::TooLong][excess as usize];
        assert_eq!(classify_pause(&run.facts, &run.events, start_us), expected);
    });
}

#[test]
fn limits_refer_to_the_writers_pause() {
    on_both_sides(|prng, excess| {
        let limit_ms = prng.between(600, 5000);
        let healed_us = prng.between(20 * S, 30 * S);
        let mut run = RunBuilder::new(3, "");
        run.fault(healed_us - 10 * S..healed_us, "pause", "n2 n3");
        run.write_except(healed_us - 10 * S..healed_us + limit_ms * 1000 + excess);

        for (key, limit_ms) in [
            // The writers are idle for 20 ms after their last acknowledgement.
            ("no_writes_max", limit_ms + 10_000 - 20),
            ("quorum_regained_within", limit_ms),
            ("converge_within", limit_ms),
        ] {
            run.assert_misses(&format!("expect.{key} = '{limit_ms}ms'"), key, excess > 0);
        }
    });
}

#[test]
fn client_waits_only_while_a_request_or_its_connection_is_pending() {
    on_both_sides(|prng, excess| {
        let kind = *prng.pick(&[OpKind::Set, OpKind::Get]);
        let sent_us = prng.between(20 * S, 40 * S);
        let mut run = RunBuilder::new(3, "");
        run.facts.setup.has_step_commands = true;

        // The client is idle for longer than the limit, before and after its lost request.
        let lost_us = sent_us + prng.below(3 * S);
        let opened_us = lost_us + prng.below(3 * S);
        run.op(kind, sent_us..u64::MAX, Outcome::Unknown);
        run.mark(lost_us, HistoryLine::Lost);
        run.mark(opened_us, HistoryLine::Open);
        run.op(kind, opened_us + 20 * S..sent_us + 29 * S + excess, NO_NODE);
        run.assert_misses("", "stopped for client 1 on n1", excess > 0);
    });
}

#[test]
fn p99_counts_the_requests_that_could_not_be_sent() {
    for (last_second, is_missed) in [(98, false), (96, true)] {
        let mut run = RunBuilder::new(3, "");
        for second in 1..=last_second {
            run.op(OpKind::Get, second * S - 1..second * S, NO_NODE);
        }
        run.assert_misses("expect.p99_max = '1s'", "p99_max", is_missed);
    }
}

#[test]
fn counts_fail_beyond_their_limits() {
    on_both_sides(|prng, excess| {
        let limit = prng.below(4);
        let mut run = RunBuilder::new(3, "");
        run.fault(1..END_US, "pause", "n2 n3");
        for number in 1..=limit + excess {
            run.mark(number * 10 * S, HistoryLine::Expired);
            run.event(
                number * S,
                json!({"kind": "epoch.bumped", "from": number, "to": number + 1}),
            );
        }

        for (key, limit) in [
            ("sessions_lost", limit),
            ("epoch_bumps", limit),
            ("ops_min", 9 + excess),
        ] {
            run.assert_misses(&format!("expect.{key} = {limit}"), key, excess > 0);
        }
    });
}

#[test]
fn links_excuse_the_same_whether_a_profile_or_a_step_sets_them() {
    for since_us in [0, S] {
        for (loss, is_missed) in [(0.0001, true), (0.15, false)] {
            let mut run = RunBuilder::new(3, "");
            run.set_links(since_us, &json!({"loss": loss}).to_string(), ALL_LINKS);
            run.mark(50 * S, HistoryLine::Lost);
            run.mark(50 * S, HistoryLine::Open);
            run.assert_misses("", "interruptions 1 without a fault", is_missed);

            run.facts
                .failed_probes
                .push(failed_probe(ProbeResponse::None));
            run.assert_misses("", "requests failed on n2", is_missed);
            run.facts
                .failed_probes
                .push(failed_probe(ProbeResponse::Wrong));
            run.assert_misses("", "requests failed on n2", true);
        }
    }
}

fn failed_probe(response: ProbeResponse) -> ProbeFailure {
    ProbeFailure {
        node: NodeId(2),
        during: END_US..END_US,
        request: "set".to_owned(),
        response,
        error: String::new(),
    }
}

#[test]
fn outage_is_not_judged_where_the_lab_was_not_watching() {
    let blind_spots: [fn(&mut RunFacts); 4] = [
        |facts| {
            facts.setup.place = LabPlace::Kubernetes {
                awaited_pods: false,
            }
        },
        |facts| facts.lab.starts[1].config = None,
        |facts| facts.lab.links[0].t_us = S,
        |facts| facts.lab = Default::default(),
    ];
    for hide in blind_spots {
        let mut run = RunBuilder::new(3, "");
        run.write_except(S..50 * S);
        hide(&mut run.facts);

        let record = run.verdict("");
        assert!(
            record.exit == 0
                && record
                    .message
                    .contains("writes, expiry, interruptions not checked"),
            "{record:?}"
        );
    }
}

#[test]
fn migration_applies_the_limits_for_apache() {
    let mut run = RunBuilder::new(3, "");
    run.write_except(S..3 * S);
    let scenario = "expect = { no_writes_max = '1s', apache.no_writes_max = '2s' }";
    run.assert_misses(scenario, "no_writes_max", true);

    run.facts.lab.starts.extend_from_within(..1);
    run.facts.lab.starts[3].is_apache = true;
    run.assert_misses(scenario, "", false);
}

#[test]
fn limit_beyond_what_the_run_waited_for_is_not_checked() {
    for (end, limit, exit) in [
        (WaitEnd::Reached(2 * S), "2s", 0),
        (WaitEnd::Reached(2 * S + 1), "2s", 3),
        (WaitEnd::TimedOut(2 * S), "2s", 3),
        (WaitEnd::TimedOut(2 * S), "2001ms", 4),
    ] {
        let mut run = RunBuilder::new(3, "");
        run.facts.convergence.waits.push(FinalWait {
            what: "all serve".to_owned(),
            end,
        });
        assert_eq!(
            run.verdict(&format!("final.then = 'all serve within {limit}'"))
                .exit,
            exit
        );
    }

    let mut run = RunBuilder::new(3, "");
    run.facts
        .owners
        .longest_gaps_us
        .insert("/a".to_owned(), Ok(S));
    for (limit, exit) in [
        ("'/a' = '1s'", 0),
        ("'/a' = '999ms'", 3),
        ("'/b' = '1s'", 4),
    ] {
        assert_eq!(
            run.verdict(&format!("expect.no_owner_max.{limit}")).exit,
            exit
        );
    }
}

#[test]
fn unfinished_run_fails_only_for_what_more_time_could_not_change() {
    for (end, exit) in [(EarlyEnd::Interrupt, 130), (EarlyEnd::Deadline, 4)] {
        let mut run = RunBuilder::new(3, "");
        run.write_except(S..3 * S);
        run.facts.cut_short_by = Some(end);
        run.facts.workload.result = None;

        let record =
            run.verdict("expect = { no_writes_max = '2s', ops_min = 99, epoch_bumps = 1 }");
        assert!(record.unfinished && record.exit == exit, "{record:?}");
        run.assert_misses("expect.no_writes_max = '1s'", "then cut short", true);
    }
}

#[test]
fn damage_fails_unless_the_user_could_have_caused_it() {
    for (has_step_commands, exit) in [(false, 1), (true, 0)] {
        let mut run = RunBuilder::new(3, "");
        run.event(
            S,
            json!({"kind": "node.exited", "node": "n2", "signal": 9, "expected": true}),
        );
        run.facts
            .data
            .damage_reports
            .insert(NodeId(2), "incomplete".to_owned());
        run.facts.setup.has_step_commands = has_step_commands;
        assert_eq!(run.verdict("").exit, exit);
    }
}

#[test]
fn outage_of_an_older_run_starts_with_its_partition() {
    let mut run = RunBuilder::new(3, "");
    run.fault(10 * S..20 * S, "partition", "n1>n2 n2>n1 n1>n3 n3>n1");
    run.elect(11 * S, 2, &[2, 3]);

    let account = run.verdict("").account.unwrap();
    let outages = Vec::from_iter(account.outages().map(|outage| outage.during(END_US)));
    assert_eq!((outages.len(), outages[0].start), (1, 10 * S));
}

#[test]
fn older_directory_opens() {
    for (limit, exit, text) in [
        ("70ms", 4, "availability not checked"),
        ("69ms", 3, "no_writes_max"),
    ] {
        let scenario = format!("lab.profile = 'elsewhere.toml'\nexpect.no_writes_max = '{limit}'");
        let dir = RunBuilder::new(3, "").save(&scenario);
        let run_dir = RunDir::open(dir.path()).unwrap();
        let mut saved = run_dir.record().unwrap();
        saved.files.clear();
        run_dir.write_json("run.json", &saved).unwrap();
        std::fs::remove_file(dir.path().join(facts::FILE)).unwrap();
        let record = recompute_verdict(dir.path()).unwrap();
        assert!(
            record.exit == exit && record.message.contains(text),
            "{record:?}"
        );
    }
}

#[test]
fn missed_latency_names_the_writers_only_if_they_ran() {
    let names_writers = |run: &RunBuilder, limit: &str| {
        let record = run.verdict(&format!("expect.p99_max = \"{limit}\""));
        record.message.contains("behind the lab's writers")
    };
    let mut run = RunBuilder::new(3, "");
    assert!(!names_writers(&run, "1s"));

    run.write_except(S..S);
    assert!(names_writers(&run, "1s"));
    assert!(!names_writers(&run, "1000s"));
}
