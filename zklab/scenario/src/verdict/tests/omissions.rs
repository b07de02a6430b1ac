//! Tests that a check which does not run is named in the result.

use zklab_base::event::HexZxid;
use zklab_ensemble::load::monitors::WRITE_INTERVAL;
use zklab_ensemble::load::session_log::{ClientRole, LockListing};

use super::*;
use crate::artifacts::facts::WriterObstacle;

/// Returns a run in which n2 drops a lock before its timeout, so that it fails `expiry`.
fn run_that_loses_a_lock() -> RunBuilder {
    let mut run = RunBuilder::new(3, "");
    run.session(ClientRole::IdleHolder, 2, [5 * S].into_iter())
        .lock_zxid = Some(HexZxid(5));
    run.session(ClientRole::ReadingHolder, 2, [5 * S + 1].into_iter())
        .contacts[0]
        .listing = Some(0);
    run.facts.sessions.listings.push(LockListing {
        zxid: HexZxid(6),
        holders: Vec::new(),
    });
    run
}

fn is_omitted(record: &RunRecord, name: &str) -> bool {
    record
        .omissions
        .iter()
        .any(|omission| omission.check == name)
}

#[test]
fn failure_is_found_or_its_check_is_named_in_any_setup() {
    let changes: [fn(&mut RunFacts); 9] = [
        |facts| facts.setup.has_relay = true,
        |facts| facts.setup.has_applications = true,
        |facts| facts.setup.has_step_commands = true,
        |facts| facts.setup.has_test_command = true,
        |facts| facts.setup.has_burst = true,
        |facts| {
            facts.setup.place = LabPlace::Kubernetes {
                awaited_pods: false,
            }
        },
        |facts| {
            facts.setup.place = LabPlace::Existing {
                had_faults: false,
                impaired: Vec::new(),
            }
        },
        |facts| {
            facts.lab.starts[0]
                .config
                .as_mut()
                .unwrap()
                .has_local_sessions = true
        },
        |facts| {
            facts.lab.starts[0]
                .config
                .as_mut()
                .unwrap()
                .max_client_cnxns = 5
        },
    ];
    for (first, change) in changes.iter().enumerate() {
        for (second, other) in changes[..=first].iter().enumerate() {
            let mut run = run_that_loses_a_lock();
            change(&mut run.facts);
            other(&mut run.facts);

            let record = run.verdict("");
            let is_found = record.exit == 3 && record.message.starts_with("expiry took the lock");
            // Only `-v` names the checks that the user's commands rule out.
            let verbose = Omission::describe_beyond(&record.omissions, "", true);
            let verbose = verbose.filter(|_| run.facts.setup.runs_commands());
            let text = verbose.as_ref().unwrap_or(&record.message);
            let is_named = is_omitted(&record, "expiry") && text.contains("expiry, ");
            assert!(
                !record.message.contains("your commands"),
                "{}",
                record.message
            );
            assert!(
                if first < 2 { is_found } else { is_named },
                "{first}, {second}: {record:?}"
            );
        }
    }
}

#[test]
fn sessions_that_a_server_does_not_list_are_named_as_not_compared() {
    for rejects_dump in [false, true] {
        let mut run = RunBuilder::new(3, "");
        for (index, start) in run.facts.lab.starts.iter_mut().enumerate() {
            start.config.as_mut().unwrap().rejects_dump = rejects_dump && index == 0;
        }
        let record = run.verdict("");
        assert_eq!(record.exit, 0);
        assert_eq!(is_omitted(&record, checks::DIGEST), rejects_dump);
    }
}

#[test]
fn every_check_that_is_turned_off_is_named_even_in_a_failure() {
    for (key, name) in checks::keys() {
        let scenario = format!("check.{key} = false\nexpect.ops_min = 99");
        let record = RunBuilder::new(3, "").verdict(&scenario);
        let text = Omission::describe_beyond(&record.omissions, &record.message, false).unwrap();
        assert!(
            record.exit == 3 && text.contains(&format!("{name} not checked: turned off")),
            "{text}"
        );
    }
}

#[test]
fn missing_observation_is_named() {
    let assert_omits = |name, exit, change: fn(&mut RunFacts)| {
        let mut run = RunBuilder::new(3, "");
        assert!(name == "expiry" || !is_omitted(&run.verdict(""), name));

        change(&mut run.facts);
        let record = run.verdict("");
        assert!(
            record.exit == exit && is_omitted(&record, name),
            "{record:?}"
        );
    };
    assert_omits("requests", 0, |facts| facts.last_probe = None);
    assert_omits("writes", 0, |facts| {
        facts.setup.writer_obstacle = Some(WriterObstacle::LatencyLimit)
    });
    assert_omits("expiry", 4, |facts| facts.has_release_timed_out = true);
    assert_omits("logs", 4, |facts| facts.data.logs = None);
    assert_omits("canary-writes", 4, |facts| {
        facts.setup.canary_timeouts_us.push(S)
    });
}

#[test]
fn what_the_relay_hides_is_named() {
    for has_relay in [false, true] {
        let mut run = RunBuilder::new(3, "");
        run.facts.setup.has_relay = has_relay;
        run.write_except(S..S);
        run.fault(S..END_US, "client", "");
        run.mark(50 * S, HistoryLine::Expired);

        let record = run.verdict("");
        assert_eq!(record.message.contains("the relay can end"), has_relay);
    }
}

#[test]
fn writers_do_not_hide_the_pause_of_a_request_fault() {
    on_both_sides(|prng, excess| {
        let sent_us = prng.between(20 * S, 40 * S);
        let mut run = RunBuilder::new(3, "");
        run.write_except(S..S);
        run.op(OpKind::Set, sent_us..sent_us + S + excess, NO_NODE);
        run.assert_misses("expect.no_writes_max = '1s'", "", false);

        run.facts.setup.has_workload_faults = true;
        run.assert_misses("expect.no_writes_max = '1s'", "no_writes_max", excess > 0);
    });
}

#[test]
fn request_fault_does_not_hide_the_pause_of_the_writers() {
    on_both_sides(|prng, excess| {
        let last_us = prng.between(20 * S, 40 * S);
        let interval_us = WRITE_INTERVAL.as_micros() as u64;
        let mut run = RunBuilder::new(3, "");
        run.facts.setup.has_workload_faults = true;
        run.write_except(last_us..last_us + interval_us + S + excess);
        run.assert_misses("expect.no_writes_max = '1s'", "no_writes_max", excess > 0);

        // A shorter wait of the workload at the end of the outage is a part of the same pause.
        let elected_us = last_us + prng.between(S / 4, S / 2);
        run.fault(last_us..END_US, "partition", "n1>n2 n2>n1 n1>n3 n3>n1");
        run.elect(elected_us, 2, &[2, 3]);
        run.op(OpKind::Set, elected_us - 9..elected_us + 9, NO_NODE);
        run.assert_misses("expect.no_writes_max = '1s'", "no_writes_max", excess > 0);
    });
}

#[test]
fn unfinished_case_names_each_undecided_limit() {
    let mut run = RunBuilder::new(3, "");
    run.facts.cut_short_by = Some(EarlyEnd::Interrupt);
    run.facts.setup.canary_timeouts_us.push(S);
    let record = run.verdict(
        "expect = { ops_min = 99, epoch_bumps = 0 }\nfinal.then = ['all serve within 1s']",
    );

    assert!(record.unfinished, "{record:?}");
    for name in ["ops_min", "epoch_bumps", "final steps", "canary-writes"] {
        let omission = record
            .omissions
            .iter()
            .find(|omission| omission.check == name);
        assert_eq!(omission.expect(name).reason, "the run was cut short");
    }

    run.facts.convergence.waits.push(FinalWait {
        what: "all serve".to_owned(),
        end: WaitEnd::Reached(S),
    });
    let record = run.verdict("final.then = ['all serve within 1s']");
    assert!(!is_omitted(&record, "final steps") && !is_omitted(&record, "all serve"));
}

#[test]
fn idle_time_is_no_write_pause() {
    on_both_sides(|prng, excess| {
        let sent_us = prng.between(20 * S, 40 * S);
        let mut run = RunBuilder::new(3, "");
        run.op(OpKind::Set, sent_us..sent_us + S + excess, NO_NODE);
        run.assert_misses("expect.no_writes_max = '1s'", "no_writes_max", excess > 0);
    });
}
