//! Tests of the root-cause analysis on small runs. Each follows the transaction 1.7 (epoch 1,
//! counter 7), and each defect has a control without it.

use serde_json::{Value, json};
use zkd_proto::ids::{SessionId, Xid, Zxid};
use zklab_check::logs::{LoggedTxn, OnDiskState};
use zklab_ensemble::observe::txn_trace::TraceCoverage;
use zklab_scenario::artifacts::load_series::LoadSeries;

use super::*;
use crate::report::analysis::test_events::test_event;

/// n3 leads epoch 1, and both followers have joined it.
const START: &str = "n1 starts; n2 starts; n3 starts; n3 leads 1 0.0 0; \
    n1 joins 0.0; n1 DIFF 0.0; n1 synced; n2 joins 0.0; n2 DIFF 0.0; n2 synced";
/// n2 and n3 commit the transaction.
const COMMIT: &str = "n2 PROPOSAL; n2 ACK; n2 COMMIT";
/// n1 receives the transaction in a DIFF.
const CATCH_UP: &str = "n1 joins 1.5; n1 DIFF 1.9; n1 PROPOSAL; n1 synced";

fn zxid(text: &str) -> Zxid {
    let (epoch, counter) = text.split_once('.').unwrap();
    Zxid(epoch.parse::<i64>().unwrap() << 32 | counter.parse::<i64>().unwrap())
}

/// Synthetic run with three voters.
struct TestRun {
    run_dir: RunData,
    disks: Vec<OnDiskState>,
    leader: String,
    epoch: i64,
}

impl TestRun {
    /// Creates a run whose `logs` check names the transaction. The steps are 1 s apart.
    fn new(script: &str) -> Self {
        let witness = json!([{"k": "txn", "node": "n3", "z": zxid("1.7").to_string()}]);
        let mut run = Self {
            run_dir: RunData {
                scope: Some(TraceCoverage::default()),
                ..RunData::default()
            },
            disks: Vec::new(),
            leader: String::new(),
            epoch: 0,
        };
        for (step, second) in format!("{START}; {script}").split(';').zip(1..) {
            run.add(second * 1_000_000, &Vec::from_iter(step.split_whitespace()));
        }
        run.failing("bug", "logs", witness)
    }

    fn failing(mut self, verdict: &str, rule: &str, witness: Value) -> Self {
        let check = json!({"rule": rule, "verdict": "fail", "witness": witness});
        self.run_dir.run = crate::report::run::tests::partial_record(json!({
            "verdict": verdict, "rule": rule, "nodes": 3, "servers": {"n1": "", "n2": "", "n3": ""},
            "checks": Vec::from_iter((verdict == "bug").then_some(check)),
        }));
        self
    }

    /// Makes the transaction a lost write that a client had acknowledged at this second.
    fn acked_at(self, second: u64) -> Self {
        let write = json!({"k": "op", "id": 1, "c": 1, "op": "set", "path": "/a", "t0": 1,
            "t1": second * 1_000_000, "out": "ok", "z": zxid("1.7").to_string()});
        self.failing("bug", "acked-writes", json!([write]))
    }

    fn add(&mut self, t_us: u64, words: &[&str]) {
        let (node, leader, epoch) = (words[0], self.leader.clone(), self.epoch);
        let hex = |text: &str| zxid(text).to_string();
        let message = |from: &str, to: &str, msg: &str, zxid: String| {
            json!({"kind": "wire.message", "t_us": t_us, "from": from, "to": to, "msg": msg,
                "zxid": zxid, "epoch": epoch, "fate": "delivered"})
        };
        let disk = |kind: &str, text: &str| {
            json!({"kind": kind, "id": "d1", "fault": text, "what": "disk", "nodes": [node],
                "effective_us": 0})
        };
        let first = hex(&format!("{epoch}.0"));
        let events = match words[1..] {
            ["starts"] => vec![json!({"kind": "node.spawned", "pid": 1})],
            ["exits"] => vec![json!({"kind": "node.exited", "code": 1, "expected": false})],
            ["power-cut"] => vec![disk("fault.on", "power cut of it: 9 dropped")],
            ["idle-cut"] => vec![disk(
                "fault.on",
                "power cut of it: no un-synced data to drop",
            )],
            ["epoch-cut"] => vec![disk("fault.on", "power cut of it: currentEpoch reverted")],
            ["bit-flip"] => vec![disk("fault.on", "bit flip on it")],
            ["fsync", kind] => vec![disk(kind, "every fsync fails")],
            ["leads", new, last, voted] => {
                (self.leader, self.epoch) = (node.to_owned(), new.parse().unwrap());
                let mut vote = message(node, "n2", "VOTE", hex(last));
                (vote["for"], vote["state"]) = (node.into(), "looking".into());
                vote["epoch"] = voted.parse::<i64>().unwrap().into();
                vec![vote, json!({"kind": "epoch.proposed", "epoch": self.epoch})]
            }
            ["joins", last] => vec![message(node, &leader, "ACKEPOCH", hex(last))],
            ["joins-late", last] => {
                let mut late = message(node, "n3", "ACKEPOCH", hex(last));
                late["epoch"] = 1.into();
                vec![late]
            }
            ["synced"] => vec![
                message(&leader, node, "NEWLEADER", first.clone()),
                message(node, &leader, "ACK", first),
            ],
            [mode, to] => vec![message(&leader, node, mode, hex(to))],
            [msg] => {
                let (from, to) = if msg == "ACK" {
                    (node, &*leader)
                } else {
                    (&*leader, node)
                };
                let traced = serde_json::from_value(message(from, to, msg, hex("1.7")));
                return self.run_dir.flow.push(traced.unwrap());
            }
            _ => panic!("{words:?}"),
        };
        for mut event in events {
            let common =
                json!({"v": 1, "seq": 1, "lab": "", "t_us": t_us, "node": node, "src": "wire"});
            event
                .as_object_mut()
                .unwrap()
                .extend(common.as_object().unwrap().clone());
            self.run_dir.events.push(test_event(event));
        }
    }

    /// Adds a data directory: the zxids in the log, and those of the snapshots.
    fn disk(mut self, name: &str, log: &str, snapshots: &str) -> Self {
        self.disks.push(OnDiskState {
            name: name.to_owned(),
            zxids: log.split_whitespace().map(zxid).collect(),
            snapshots: snapshots.split_whitespace().map(zxid).collect(),
            txns: Vec::new(),
        });
        self
    }

    fn analyze(&self) -> RootCause {
        let timeline = RunTimeline::of(&self.run_dir);
        let mut evidence = Evidence::of(&self.run_dir, &timeline);
        evidence.disks = SavedDisks::of(self.disks.clone());
        RootCause::conclude(evidence)
    }

    /// Returns the servers and signatures of the findings, or `unknown`.
    fn verdict(&self) -> String {
        let analysis = self.analyze();
        let found = analysis
            .findings
            .iter()
            .map(|it| format!("{} {}", it.node, it.signature));
        let unknown = analysis.evidence_end.iter().map(|_| "unknown".to_owned());
        Vec::from_iter(found.chain(unknown)).join(", ")
    }

    fn text(&self) -> String {
        let analysis = self.analyze();
        analysis.cause_text().or(analysis.evidence_end).unwrap()
    }
}

#[test]
fn acknowledged_txn_must_survive_a_restart() {
    for (receipt, step) in [
        ("n1 PROPOSAL; n1 ACK", "PROPOSAL"),
        (CATCH_UP, "DIFF"),
        ("n1 joins 1.5; n1 SNAP 1.9; n1 synced", "SNAP"),
    ] {
        for report in ["n1 leads 2 LAST 1", "n2 leads 2 1.5 1; n1 joins LAST"] {
            let run = |last: &str| {
                TestRun::new(&format!(
                    "{receipt}; n1 starts; {}",
                    report.replace("LAST", last)
                ))
            };
            assert_eq!(run("1.6").verdict(), format!("n1 ack-not-on-disk/{step}"));
            assert_eq!(run("1.7").verdict(), "unknown");
        }
    }
    let unacknowledged = TestRun::new("n1 PROPOSAL; n1 starts; n1 leads 2 1.6 1");
    assert_eq!(unacknowledged.verdict(), "unknown");
}

#[test]
fn wrong_read_is_explained_by_the_txn_that_it_returned() {
    for (mzxid, verdict) in [("1.7", "n1 ack-not-on-disk/DIFF"), ("1.2", "unknown")] {
        let read = json!({"k": "op", "id": 1, "c": 1, "op": "get", "path": "/a", "t0": 1,
            "out": "ok", "z": zxid("2.4").to_string(), "mz": zxid(mzxid).to_string()});
        let run = TestRun::new(&format!("{CATCH_UP}; n1 starts; n1 leads 2 1.6 1"));
        let run = run.failing("bug", "reads", json!([read]));
        assert_eq!(run.verdict(), verdict);
    }
}

#[test]
fn unknown_cause_names_each_followed_txn_once() {
    let witness = ["1.2", "1.7", "1.2"].map(|it| json!({"k": "txn", "z": zxid(it).to_string()}));
    let text = TestRun::new(COMMIT)
        .failing("bug", "multi", json!(witness))
        .text();
    assert!(text.contains("for 0x100000002, 0x100000007. "), "{text}");
}

#[test]
fn leader_that_forgets_is_blamed_and_not_the_follower_that_obeys() {
    let script =
        format!("{COMMIT}; {CATCH_UP}; n1 leads 2 1.5 1; n2 joins 1.9; n2 TRUNC 1.5; n2 synced");
    let run = |log| TestRun::new(&script).acked_at(14).disk("n1", log, "0.0");
    assert_eq!(run("1.5 1.7 2.1").verdict(), "n1 vote-below-ack/DIFF");
    // The same bug has the same signature with and without a restart.
    assert_eq!(run("1.5 2.1").verdict(), "n1 ack-not-on-disk/DIFF");
    let (run, lost) = (run("1.5 1.7 2.1"), (zxid("1.5"), zxid("2.0")));
    let analysis = run.analyze();
    assert_eq!(
        analysis.headline(&run.run_dir.run),
        "an acknowledged write was lost: n1 reported less than it had acknowledged (18.000 s)"
    );
    assert_eq!(
        (analysis.lost, analysis.servers[1].messages.len()),
        (Some(lost), 3)
    );
    assert!(
        analysis
            .steps
            .iter()
            .any(|step| step.text.starts_with("reported less"))
    );
    // A later TRUNC may have removed the transaction from the log.
    let later = format!("{script}; n2 leads 3 1.5 2; n1 joins 2.1; n1 TRUNC 1.5");
    let run = TestRun::new(&later).disk("n1", "1.5 3.1", "0.0");
    assert_eq!(run.verdict(), "n1 vote-below-ack/DIFF");
}

#[test]
fn loss_is_no_cause_if_it_is_repaired_ordered_or_injected() {
    let lose = "n1 starts; n2 leads 3 1.5 2; n1 joins 1.5";
    for (between, expected) in [
        ("n3 leads 2 1.5 1", "n1 ack-not-on-disk/DIFF"),
        ("n3 leads 2 1.5 1; n1 joins 1.9; n1 TRUNC 1.6", "unknown"),
        ("n3 leads 2 1.5 1; n1 joins 1.9; n1 SNAP 1.5", "unknown"),
        ("n3 leads 2 1.5 1; n1 bit-flip", "unknown"),
    ] {
        assert_eq!(
            TestRun::new(&format!("{CATCH_UP}; {between}; {lose}")).verdict(),
            expected
        );
    }
    assert_eq!(
        TestRun::new(&format!("{CATCH_UP}; {CATCH_UP}")).verdict(),
        "unknown"
    );
    let delayed = format!("{CATCH_UP}; n3 leads 2 1.9 1; n1 joins 1.9; n1 joins-late 1.5");
    assert_eq!(TestRun::new(&delayed).verdict(), "unknown");
}

#[test]
fn power_cut_is_named_only_if_it_preceded_the_loss() {
    let text = |script: &str| TestRun::new(&format!("{script}; n1 leads 2 1.5 1")).text();
    let model = "may depend on the lab's model of a power cut (power cut of it: 9 dropped)";
    assert!(!text(&format!("{CATCH_UP}; n1 epoch-cut; n1 starts")).contains("power"));
    assert!(text(&format!("{CATCH_UP}; n1 power-cut; n1 starts")).ends_with(model));
    let earlier = text(&format!("n1 power-cut; n1 starts; {CATCH_UP}; n1 starts"));
    assert!(
        earlier.starts_with("n1 acknowledged") && !earlier.contains("power"),
        "{earlier}"
    );
}

#[test]
fn claim_from_memory_is_named_after_the_step_that_left_the_gap() {
    for (receipt, step) in [
        ("n1 joins 1.5; n1 SNAP 1.8", "SNAP"),
        ("n1 joins 1.5; n1 SNAP 1.6; n1 PROPOSAL", "SNAP"),
        ("n1 PROPOSAL", "PROPOSAL"),
        (
            "n1 PROPOSAL; n1 fsync fault.on; n1 fsync fault.off",
            "failed-fsync",
        ),
        ("n1 fsync fault.on; n1 PROPOSAL", "failed-fsync"),
        (
            "n1 fsync fault.on; n1 fsync fault.off; n1 PROPOSAL",
            "PROPOSAL",
        ),
    ] {
        let script =
            format!("{receipt}; n1 joins 1.8; n1 DIFF 1.8; n1 synced; n1 starts; n1 joins 1.10");
        let run = |log, snapshots| TestRun::new(&script).disk("n1", log, snapshots).verdict();
        let blamed = format!("n1 claim-not-on-disk/{step}");
        // A snapshot from after the restart has only what the server had loaded.
        for snapshots in ["", "0.0", "0.0 1.6", "0.0 1.10", "0.0 1.11"] {
            assert_eq!(run("1.5 1.9 1.10", snapshots), blamed, "{snapshots}");
        }
        for snapshots in ["0.0 1.7", "0.0 1.9", "1.11"] {
            assert_eq!(run("1.5 1.9 1.10", snapshots), "unknown", "{snapshots}");
        }
        assert_eq!(run("1.5 1.9", "0.0 1.10"), "unknown");
        assert_eq!(run("1.5 1.7 1.10", "0.0"), "unknown");
        assert_eq!(run("1.9 1.10", "0.0"), "unknown");
    }
}

#[test]
fn gap_that_a_snap_replaces_is_a_cause_only_if_the_server_has_served_with_it() {
    let run = |serves: &str| {
        let script = format!(
            "n1 PROPOSAL; n1 joins 1.8; n1 starts; {serves} n1 joins 1.9; n1 SNAP 1.20; n1 synced"
        );
        TestRun::new(&script)
            .disk("n1", "1.5 1.9", "0.0 1.20")
            .verdict()
    };
    assert_eq!(
        run("n1 joins 1.9; n1 DIFF 1.9; n1 synced;"),
        "n1 claim-not-on-disk/PROPOSAL"
    );
    assert_eq!(run(""), "unknown");
}

#[test]
fn leader_must_send_every_txn_of_its_history() {
    for (last, transfer) in [("1.5", "DIFF 1.9"), ("1.8", "TRUNC 1.5")] {
        let run = |sent: &str| {
            let script = format!(
                "{COMMIT}; n2 leads 2 1.9 1; n1 joins {last}; n1 {transfer}; {sent} n1 synced"
            );
            TestRun::new(&script)
        };
        assert_eq!(run("").verdict(), "n2 omitted-txn/DIFF");
        assert_eq!(run("n1 PROPOSAL;").verdict(), "unknown");
        // If the capture has a gap, a missing message proves nothing, about either server.
        let mut unseen = run("").disk("n1", "1.5 1.9", "0.0");
        unseen.run_dir.scope.as_mut().unwrap().gaps_us = vec![16_500_000];
        assert_eq!(unseen.verdict(), "unknown");
    }
}

#[test]
fn uncommitted_txn_must_be_truncated() {
    let run = |last: &str, transfer: &str, log| {
        let script =
            format!("n1 PROPOSAL; n2 leads 2 1.5 1; n1 joins {last}; n1 {transfer}; n1 synced");
        TestRun::new(&script).disk("n1", log, "0.0").verdict()
    };
    assert_eq!(run("1.7", "DIFF 2.1", "1.7 2.1"), "n2 no-truncation/DIFF");
    assert_eq!(run("1.8", "TRUNC 1.7", "1.7 2.1"), "n2 no-truncation/TRUNC");
    assert_eq!(
        run("1.7", "TRUNC 1.5", "1.7 2.1"),
        "n1 ignored-truncation/TRUNC"
    );
    assert_eq!(
        run("1.5", "DIFF 2.1", "1.7 2.1"),
        "n1 vote-below-log/PROPOSAL"
    );
    assert_eq!(run("1.7", "TRUNC 1.5", "1.5 2.1"), "unknown");
    assert_eq!(run("1.5", "DIFF 2.1", "1.5 2.1"), "unknown");
    assert_eq!(run("1.5", "SNAP 2.1", "1.7 2.2"), "unknown");
}

#[test]
fn commit_needs_a_quorum_and_the_copy_that_the_leader_counted() {
    let run = |script: &str, second| TestRun::new(script).acked_at(second);
    assert_eq!(
        run("n2 PROPOSAL; n2 ACK", 11).verdict(),
        "n3 commit-without-quorum/COMMIT"
    );
    assert_eq!(run("n2 PROPOSAL; n2 ACK", 12).verdict(), "unknown");
    assert_eq!(
        run("n2 PROPOSAL; n2 leads 2 1.7 1", 13).verdict(),
        "unknown"
    );
    assert_eq!(run("n2 PROPOSAL; n2 joins 1.7", 13).verdict(), "unknown");
    let restart = format!("{COMMIT}; n3 starts; n3 leads 2 1.5 1");
    assert_eq!(run(&restart, 13).verdict(), "n3 ack-not-on-disk/COMMIT");
    assert_eq!(
        run(&format!("n1 PROPOSAL; n1 ACK; {restart}"), 15).verdict(),
        "unknown"
    );
}

#[test]
fn election_that_loses_a_commit_is_blamed_only_with_evidence() {
    let run = |rest: &str| TestRun::new(&format!("{COMMIT}; {rest}")).acked_at(13);
    let half = "n3 leads 2 1.9 1; n1 joins 1.5; n1 DIFF 1.9; n1 PROPOSAL; n1 starts";
    let voted = |epoch| run(&format!("{half}; n1 leads 3 1.5 {epoch}")).verdict();
    assert_eq!(voted(2), "n1 epoch-without-history/NEWLEADER");
    assert_eq!(voted(1), "unknown");
    let ignores = run("n1 leads 2 1.5 1; n2 joins 1.9; n2 TRUNC 1.5");
    assert_eq!(ignores.verdict(), "n1 discarded-commit/ACKEPOCH");
    let damaged = run("n2 bit-flip; n1 leads 2 1.5 1; n2 joins 1.5; n2 DIFF 1.5").text();
    assert!(
        damaged.contains("the lab damaged or replaced the data of n2"),
        "{damaged}"
    );
    let mut unseen = run("n1 leads 2 1.5 1; n2 joins 1.5; n2 DIFF 1.5");
    unseen.run_dir.scope.as_mut().unwrap().gaps_us = vec![14_000_000];
    assert!(
        unseen
            .text()
            .contains("n1 began epoch 2 without 0x100000007, but no recorded event")
    );
    unseen.run_dir.scope = None;
    assert!(unseen.text().contains("no record of the messages"));
}

#[test]
fn server_that_cannot_start_gets_its_own_error() {
    let dir = tempfile::tempdir().unwrap();
    std::fs::create_dir(dir.path().join("n1")).unwrap();
    let log = "[main] ERROR a.B - exiting\njava.io.IOException: No snapshot found in 0x100000009\n";
    std::fs::write(dir.path().join("n1/log"), log).unwrap();
    let run = |script: &str| {
        let mut run = TestRun::new(script).failing("died", "", Value::Null);
        run.run_dir.dir = dir.path().to_owned();
        run
    };
    let error = "ioexception-no-snapshot-found-in";
    let plain = run("n1 power-cut; n1 starts; n1 joins 1.5; n1 idle-cut; n1 starts; n1 exits");
    assert_eq!(plain.verdict(), format!("n1 no-start/{error}"));
    assert!(plain.text().ends_with("No snapshot found in 0x100000009"));
    let cut = run("n1 epoch-cut; n1 starts; n1 exits; n1 starts; n1 exits");
    assert_eq!(
        cut.verdict(),
        format!("n1 no-start-after-power-cut/{error}")
    );
    assert!(cut.text().contains("the lab's model of a power cut"));
    assert_eq!(run("n1 exits; n1 starts").verdict(), "unknown");
    let gap = |log| {
        let run = run("n1 PROPOSAL; n1 joins 1.8; n1 starts; n1 exits");
        run.disk("n1", log, "0.0").disk("n3", "1.5 1.7 1.9", "0.0")
    };
    let claim = "n1 claim-not-on-disk/PROPOSAL";
    assert_eq!(gap("1.5 1.9").verdict(), claim);
    assert!(gap("1.5 1.9").text().ends_with("found in 0x100000009"));
    // The error does not name this gap.
    assert_eq!(
        gap("1.5 1.10").verdict(),
        format!("n1 no-start/{error}, {claim}")
    );
}

#[test]
fn leader_must_keep_the_order_of_a_session() {
    let op = |conn: u32| json!({"k": "op", "s": "0x100", "conn": conn, "xid": conn, "op": "set"});
    for (later, expected) in [("1.6", "n3 session-order/session-move"), ("1.8", "unknown")] {
        let run = TestRun::new(COMMIT).disk("n1", "", "");
        let mut run = run.failing("bug", "session-fifo", json!([op(1), op(2)]));
        run.run_dir.load = LoadSeries::with_connections(&[(0x100, 1, "n1"), (0x100, 2, "n2")]);
        run.disks[0].txns = Vec::from([("1.7", 1), (later, 2)].map(|(at, xid)| LoggedTxn {
            log: "n1".to_owned(),
            zxid: zxid(at),
            what: "setData /a".to_owned(),
            session: SessionId(0x100),
            request: Xid(xid),
            time_ms: 0,
            digest: None,
        }));
        assert_eq!(run.verdict(), expected);
    }
}

#[test]
fn harm_without_a_cause_stays_unknown_beside_a_known_one() {
    let omits = format!("{COMMIT}; n2 leads 2 1.9 1; n1 joins 1.5; n1 DIFF 1.9; n1 synced");
    let crash = TestRun::new(&format!("{omits}; n3 exits; n3 starts"));
    assert_eq!(crash.verdict(), "n2 omitted-txn/DIFF, unknown");
    let mut run = TestRun::new(&omits);
    let mut lost = run.run_dir.run.checks[0].clone();
    "acked-writes".clone_into(&mut lost.rule);
    lost.witness = vec![json!({"k": "op", "op": "set", "z": zxid("2.5").to_string()})];
    run.run_dir.run.checks.push(lost);
    assert_eq!(run.verdict(), "n2 omitted-txn/DIFF, unknown");
    let analysis = run.analyze();
    assert_eq!(
        analysis.headline(&run.run_dir.run),
        "an acknowledged write was lost"
    );
    assert_eq!(analysis.cause_text(), None);
    assert_eq!(analysis.causes()[0].1, None);
    // A lesser harm needs a cause too.
    "reads".clone_into(&mut run.run_dir.run.checks[1].rule);
    assert!(
        run.analyze().causes()[1]
            .0
            .contains("the failed check reads")
    );
}

#[test]
fn snapshot_after_a_later_trunc_has_only_what_the_log_had() {
    let run = |last: &str| {
        let script = format!("n1 PROPOSAL; n1 joins 1.8; n1 starts; n1 joins 1.10; n1 {last}");
        TestRun::new(&script)
            .disk("n1", "1.5 1.9 1.10", "0.0 1.9")
            .verdict()
    };
    assert_eq!(run("TRUNC 1.9"), "n1 claim-not-on-disk/PROPOSAL");
    assert_eq!(run("DIFF 1.10"), "unknown");
}
