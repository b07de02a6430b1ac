//! Tests of the root-cause analysis on small runs, each with one defect and, as a control, without
//! it.

use serde_json::{Value, json};
use zkd_proto::ids::{SessionId, Xid, Zxid};

use super::*;
use crate::check::logs::{LoggedTxn, OnDiskState};
use crate::observe::txn_trace::TraceCoverage;
use crate::scenario::artifacts::read::RecordedEvent;

/// Synthetic run with three voters that violated one rule.
struct TestRun {
    run_dir: RunData,
    timeline: RunTimeline,
    disks: Vec<OnDiskState>,
}

fn zx(epoch: i64, counter: i64) -> String {
    Zxid(epoch << 32 | counter).to_string()
}

impl TestRun {
    fn new(rule: &str, message: &str, witness: Value, events: Vec<Value>) -> Self {
        let run = json!({
            "verdict": "bug", "rule": rule, "nodes": 3, "servers": {"n1": "", "n2": "", "n3": ""},
            "checks": [{"rule": rule, "verdict": "fail", "message": message, "witness": witness}],
        });
        let folder = RunData {
            run: crate::scenario::artifacts::read::RunJson::from_json(&run),
            events: events.into_iter().map(RecordedEvent::from_json).collect(),
            ..RunData::default()
        };
        Self {
            timeline: RunTimeline::of(&folder),
            run_dir: folder,
            disks: Vec::new(),
        }
    }

    /// Adds a node's transaction log, given as pairs of epoch and counter.
    fn with_log(mut self, name: &str, txns: &[(i64, i64)]) -> Self {
        self.disks.push(OnDiskState {
            name: name.to_owned(),
            zxids: txns.iter().map(|(e, c)| Zxid(e << 32 | c)).collect(),
            snapshots: vec![Zxid::ZERO],
            txns: Vec::new(),
        });
        self
    }

    fn with_wire(mut self, lines: &[(u64, &str, &str, &str, &str)]) -> Self {
        self.run_dir.scope = Some(TraceCoverage::default());
        for (t_us, from, to, msg, zxid) in lines {
            let note = json!({"t_us": t_us, "from": from, "to": to, "msg": msg, "zxid": zxid,
                "fate": "delivered"});
            self.run_dir
                .flow
                .push(serde_json::from_value(note).unwrap());
        }
        self
    }

    fn analyze(&self) -> RootCause {
        let broken = self.run_dir.run.failed_checks();
        let mut evidence = Evidence::of(&self.run_dir, &self.timeline, broken[0]);
        evidence.disks = SavedDisks::of(self.disks.clone());
        RootCause::conclude(&evidence)
    }

    /// Returns the findings that are protocol violations.
    fn violations(&self) -> Vec<String> {
        let findings = self.analyze().findings.into_iter();
        let wrong = findings.filter(|finding| finding.is_violation);
        wrong.map(|finding| finding.text).collect()
    }
}

fn sync(t_us: u64, leader: &str, learner: &str, mode: &str, from: &str, to: &str) -> Value {
    json!({"t_us": t_us, "node": leader, "src": "wire", "kind": "sync", "to": learner, "mode": mode,
        "from_zxid": from, "to_zxid": to, "txns": 1})
}

fn logs_differ(events: Vec<Value>) -> TestRun {
    let witness = json!([
        {"k": "txn", "node": "n3", "z": zx(1, 3), "txn": "delete /a", "s": "0x100", "xid": 9},
        {"k": "txn", "node": "n1", "z": zx(2, 1), "txn": "delete /b", "s": "0x100", "xid": 10},
    ]);
    TestRun::new("logs", "n3 has it and n1 has not", witness, events)
}

#[track_caller]
fn assert_one_finding(found: &[String], parts: &[&str]) {
    let [text] = found else { panic!("{found:?}") };
    for part in parts {
        assert!(text.contains(part), "{part:?} is not in {text}");
    }
}

#[test]
fn diff_from_unknown_zxid_should_have_been_trunc() {
    let follower_info = |t_us: u64, epoch: i64| {
        json!({"t_us": t_us, "node": "n3", "src": "wire", "kind": "wire.message", "from": "n3", "to": "n1",
            "msg": "FOLLOWERINFO", "epoch": epoch, "fate": "delivered"})
    };
    let events = |mode, to: &str| {
        let synced = sync(500, "n1", "n3", mode, &zx(1, 4), to);
        vec![
            follower_info(100, 0),
            follower_info(480, 1),
            synced,
            follower_info(510, 2),
        ]
    };
    let run = |mode, to: &str| {
        logs_differ(events(mode, to))
            .with_log("n1", &[(1, 1), (1, 2), (2, 1)])
            .with_log("n2", &[(1, 1), (1, 2), (2, 1)])
            .with_log("n3", &[(1, 1), (1, 2), (1, 3), (1, 4), (2, 1)])
    };
    let diff = run("DIFF", &zx(2, 1));
    assert_one_finding(
        &diff.violations(),
        &[
            "n1 synchronized n3 with a DIFF from 0x100000004",
            "should have sent TRUNC to 0x100000002",
            "n3 kept 0x100000003, 0x100000004, which no other server has",
        ],
    );
    let analysis = diff.analyze();
    let subject = analysis.write.as_ref().unwrap();
    assert_eq!(
        (subject.zxid.to_string(), subject.description.as_str()),
        (zx(1, 3), "delete /a")
    );
    assert!(
        analysis.servers[2].syncs[0]
            .describe()
            .ends_with("; it had accepted epoch 1"),
        "{}",
        analysis.servers[2].syncs[0].describe()
    );
    let held: Vec<Option<TxnPresence>> = analysis
        .servers
        .iter()
        .map(|server| server.final_log_presence)
        .collect();
    assert_eq!(
        held,
        [
            Some(TxnPresence::Absent),
            Some(TxnPresence::Absent),
            Some(TxnPresence::Present)
        ]
    );
    // The leader correctly sent TRUNC, but the learner did not truncate.
    assert_one_finding(
        &run("TRUNC", &zx(1, 2)).violations(),
        &[
            "sent n3 a TRUNC to 0x100000002",
            "still has 0x100000003, 0x100000004",
        ],
    );
    // A DIFF may start at a zxid that the leader has.
    let good = logs_differ(events("DIFF", &zx(2, 1)))
        .with_log("n1", &[(1, 2), (1, 4), (2, 1)])
        .with_log("n3", &[(1, 2), (1, 4), (2, 1)]);
    assert_eq!(good.violations(), [""; 0]);
}

#[test]
fn diff_with_gap_is_found_in_logs_and_packets() {
    let run = || {
        let events = vec![sync(500, "n1", "n3", "DIFF", &zx(1, 2), &zx(1, 4))];
        logs_differ(events)
            .with_log("n1", &[(1, 1), (1, 2), (1, 3), (1, 4)])
            .with_log("n3", &[(1, 1), (1, 2), (1, 4)])
    };
    assert_one_finding(
        &run().violations(),
        &["2 txns in n1's log; 1 were sent, of which 1 are in n3's log"],
    );
    let (id, other) = (zx(1, 3), zx(1, 4));
    let silent = run().with_wire(&[(490, "n1", "n3", "PROPOSAL", &other)]);
    assert_one_finding(
        &silent.violations(),
        &["no message with 0x100000003 was captured in transit to n3"],
    );
    let sent = run().with_wire(&[(490, "n1", "n3", "PROPOSAL", &id)]);
    assert_one_finding(
        &sent.violations(),
        &["0x100000003 was captured in transit to n3"],
    );
}

/// Returns the events of a node that is killed at 600 µs and recovers with an older zxid.
fn kill_and_restart(node: &str, recovered_us: u64) -> Vec<Value> {
    vec![
        json!({"t_us": 1, "node": node, "src": "proc", "kind": "node.spawned", "pid": 1}),
        json!({"t_us": 600, "node": node, "src": "proc", "kind": "node.exited", "signal": 9, "expected": true}),
        json!({"t_us": 650, "node": node, "src": "proc", "kind": "node.spawned", "pid": 1}),
        json!({"t_us": recovered_us, "node": node, "src": "zkd", "kind": "node.recovered", "zxid": zx(1, 7),
            "znodes": 1, "took_us": 1}),
    ]
}

/// Returns a run that loses a write acknowledged at 400 µs: the leader n1 is killed at 600 µs and
/// recovers without it at 700 µs.
fn lost_write(more: Vec<Value>) -> TestRun {
    let op = |id: u32, z: &str, t1: u64| {
        json!({"k": "op", "id": id, "c": 1, "s": "0x100", "conn": 1, "xid": id, "op": "set", "path": "/a",
            "t0": t1 - 50, "t1": t1, "out": "ok", "z": z, "ver": 1})
    };
    let witness = json!([op(1, &zx(1, 9), 400), op(2, &zx(2, 1), 900)]);
    let mut events = vec![
        json!({"t_us": 5, "node": "n1", "src": "zkd", "kind": "leader.elected", "epoch": 1}),
        json!({"t_us": 800, "node": "n1", "src": "zkd", "kind": "leader.elected", "epoch": 2}),
    ];
    events.extend(kill_and_restart("n1", 700));
    events.extend(more);
    events.sort_by_key(|event| event["t_us"].as_u64());
    TestRun::new("acked-writes", "/a got version 1 twice", witness, events)
}

#[test]
fn server_that_loses_acknowledged_write_is_named() {
    let id = zx(1, 9);
    let acks = [
        (390, "n2", "n1", "ACK", id.as_str()),
        (391, "n1", "n2", "COMMIT", id.as_str()),
    ];
    // The leader need not have the write on its own disk if a quorum of other servers does.
    let mut enough = vec![(389, "n3", "n1", "ACK", id.as_str())];
    enough.extend(acks);
    assert_eq!(
        lost_write(Vec::new()).with_wire(&enough).violations(),
        [""; 0]
    );
    assert_one_finding(
        &lost_write(Vec::new()).with_wire(&acks).violations(),
        &[
            "n1 (the leader) counted its own copy",
            "had an ACK only from n2",
        ],
    );
    let run = lost_write(kill_and_restart("n2", 690)).with_wire(&acks);
    let [n2, n1] = run.violations().try_into().unwrap();
    assert_one_finding(
        &[n2],
        &[
            "n2 acknowledged 0x100000009 at 0.000 s, which means that it was durable on its disk",
            "restarted with 0x100000007",
            "without 0x100000009",
        ],
    );
    assert_one_finding(&[n1], &["n1 (the leader) counted its own copy"]);
    let analysis = run.analyze();
    let elected = analysis
        .findings
        .iter()
        .find(|finding| !finding.is_violation)
        .unwrap();
    assert!(
        elected.text.contains("leader of epoch 2 with 0x100000007"),
        "{}",
        elected.text
    );
    assert_eq!(analysis.lost, Some((Zxid(1 << 32 | 7), Zxid(2 << 32))));
    let cause = analysis.cause_sentence().unwrap();
    assert!(cause.starts_with("n2 acknowledged"));
    let [n1, n2, _] = analysis.servers.as_slice() else {
        panic!()
    };
    assert_eq!(
        (n1.committed.as_slice(), n2.acked.len()),
        (&[(391, "sent to n2".to_owned())][..], 1)
    );
    let texts: Vec<&str> = analysis
        .steps
        .iter()
        .map(|step| step.text.as_str())
        .collect();
    let order = [
        "sends to its server",
        "acknowledges 0x100000009",
        "receives: ok",
        "is killed",
        "so without 0x100000009",
        "leads epoch 2",
    ];
    let mut rest = texts.iter();
    for part in order {
        assert!(rest.any(|text| text.contains(part)), "{part} in {texts:?}");
    }
}

#[test]
fn write_without_response_is_not_considered_lost() {
    let mut run = lost_write(kill_and_restart("n2", 690)).with_wire(&[(
        390,
        "n2",
        "n1",
        "ACK",
        "0x200000001",
    )]);
    let witness = &mut run.run_dir.run.checks[0].witness;
    witness[0]["out"] = "unknown".into();
    witness[0]["z"] = Value::Null;
    let subject = run.analyze().write.unwrap();
    assert_eq!(subject.zxid, Zxid(2 << 32 | 1));
    assert_eq!(
        subject.analysis_reason,
        "the write that contradicts the earlier state"
    );
    assert_eq!(run.violations(), [""; 0]);
    // A write whose watch event is missing is not considered lost either.
    let acks = zx(1, 9);
    let mut run = lost_write(Vec::new()).with_wire(&[(450, "n2", "n1", "ACK", &acks)]);
    run.run_dir.run.checks[0].rule = "watches".to_owned();
    assert!(
        run.analyze()
            .findings
            .iter()
            .all(|finding| !finding.text.contains("quorum"))
    );
}

#[test]
fn last_zxid_is_unknown_between_exit_and_recovery() {
    let run = lost_write(Vec::new());
    let evidence = Evidence::of(
        &run.run_dir,
        &run.timeline,
        run.run_dir.run.failed_checks()[0],
    );
    let last = |at_us| evidence.last_zxid("n1", at_us).map(|zxid| zxid.to_string());
    assert_eq!((last(650), last(700)), (None, Some(zx(1, 7))));
    assert_eq!(
        evidence.last_zxid("n2", 700),
        None,
        "n2 never reported a zxid"
    );
}

#[test]
fn commit_without_quorum_is_detected() {
    let id = zx(1, 9);
    let late = lost_write(Vec::new()).with_wire(&[(450, "n2", "n1", "ACK", id.as_str())]);
    assert_one_finding(
        &late.violations(),
        &[
            "at most 1 of 3 voters had the write and 2 are needed",
            "(later ACKs: n2 at 0.000 s)",
        ],
    );
    // If the capture has a gap, a missing ACK proves nothing.
    let mut with_gap = lost_write(Vec::new()).with_wire(&[(450, "n2", "n1", "ACK", id.as_str())]);
    with_gap.run_dir.scope = Some(TraceCoverage {
        since_us: 0,
        gaps_us: vec![380],
    });
    assert_eq!(with_gap.violations(), [""; 0]);
    // Without captured messages, unreachable servers are assumed to lack the write.
    let cut = json!({"t_us": 100, "src": "fault", "kind": "fault.on", "id": "f1", "fault": "isolate n1", "what": "partition",
        "links": ["n1>n2", "n2>n1", "n1>n3", "n3>n1"], "effective_us": 100});
    let up = |node: &str| json!({"t_us": 6, "node": node, "src": "zkd", "kind": "node.serving", "role": "follower"});
    let alone = lost_write(vec![up("n2"), up("n3"), cut]);
    assert_one_finding(
        &alone.violations(),
        &["n1 was the leader, and it could not reach any other server"],
    );
    assert!(
        alone.analyze().servers[0]
            .state_at_write
            .contains("partitioned from n2 n3")
    );
    assert_eq!(lost_write(vec![up("n2"), up("n3")]).violations(), [""; 0]);
}

#[test]
fn partially_applied_multi_is_reported() {
    let op = |id: u32, z: &str, out: &str, version: Option<u32>| {
        json!({"k": "op", "id": id, "c": 3, "s": "0x100", "conn": 1, "xid": id, "op": "multi", "t0": 1, "t1": 2, "out": out,
            "code": -103, "z": z, "parts": [{"op": "set", "path": "/m", "ver": version}]})
    };
    let run = |now: u32| {
        let witness = json!([
            op(1, &zx(1, 1), "ok", Some(5)),
            op(2, &zx(1, 2), "failed", None),
            op(3, &zx(1, 3), "ok", Some(now)),
        ]);
        TestRun::new("multi", "/m got version 7", witness, Vec::new())
    };
    assert_one_finding(
        &run(7).violations(),
        &[
            "(BadVersion) with zxid 0x100000002",
            "had version 5 before, and the next acknowledged write gave it version 7",
        ],
    );
    assert_eq!(
        run(7).analyze().write.unwrap().analysis_reason,
        "the rejected multi"
    );
    assert_eq!(run(5).violations(), [""; 0]);
}

#[test]
fn a_request_of_a_session_that_had_moved_is_found_in_the_logs() {
    let witness = json!([
        {"k": "op", "id": 1, "c": 3, "s": "0x100", "conn": 1, "xid": 40, "op": "create", "path": "/s/q-", "t0": 10,
            "out": "unknown"},
        {"k": "op", "id": 2, "c": 3, "s": "0x100", "conn": 2, "xid": 42, "op": "set", "path": "/r", "t0": 20, "t1": 30,
            "out": "ok", "z": zx(1, 5)},
    ]);
    let message =
        "a write that was sent later got 0x100000005, one that was sent earlier 0x100000008";
    let mut run =
        TestRun::new("session-fifo", message, witness, Vec::new()).with_log("n1", &[(1, 8)]);
    run.run_dir.load = crate::scenario::artifacts::load_series::LoadSeries::with_connections(&[
        (0x100, 1, "n1"),
        (0x100, 2, "n2"),
    ]);
    assert_eq!(
        run.violations(),
        [""; 0],
        "no transaction log contains the request"
    );
    run.disks[0].txns.push(LoggedTxn {
        log: "n1".to_owned(),
        zxid: Zxid(1 << 32 | 8),
        what: "create /s/q-7".to_owned(),
        session: SessionId(0x100),
        request: Xid(40),
        time_ms: 0,
        digest: None,
    });
    assert_one_finding(
        &run.violations(),
        &[
            "then moved to n2",
            "(SessionMoved)",
            "became txn 0x100000008 (create /s/q-7), after 0x100000005",
        ],
    );
}

#[test]
fn missing_watch_event_is_searched_in_whole_history() {
    let op = |id: u32, c: u32, kind: &str, path: &str, z: &str, t0: u64| {
        json!({"k": "op", "id": id, "c": c, "s": format!("0x{c}00"), "conn": 1, "xid": id, "op": kind, "path": path,
            "t0": t0, "t1": t0 + 10, "out": "ok", "z": z})
    };
    let witness = json!([
        op(1, 5, "recursive", "/e", &zx(1, 1), 10),
        op(2, 1, "create", "/e/0", &zx(1, 4), 30),
        op(3, 5, "get", "/r", &zx(1, 6), 50),
    ]);
    let event = |c: u32, path: &str, z: &str, at: u64| {
        json!({"k": "event", "c": c, "s": format!("0x{c}00"), "conn": 1, "at": at, "ev": "created", "path": path, "z": z})
            .to_string()
    };
    let before = event(5, "/e/9", &zx(1, 2), 25);
    let text = |lines: &[String]| {
        let dir = tempfile::tempdir().unwrap();
        std::fs::write(dir.path().join("history.ndjson"), lines.join("\n")).unwrap();
        let message = "a watch that stays did not tell that /e/0 was created";
        let mut run = TestRun::new("watches", message, witness.clone(), Vec::new());
        run.run_dir.dir = dir.path().to_owned();
        run.violations()
    };
    assert_one_finding(
        &text(std::slice::from_ref(&before)),
        &[
            "The notification had not arrived by the end of the run",
            "no other client received a notification with that zxid",
            "reported an earlier change (0x100000002 /e/9 created at 0.000 s), and none after that",
        ],
    );
    let all = [
        before,
        event(5, "/e/1", &zx(1, 5), 70),
        event(7, "/e/0", &zx(1, 4), 40),
        event(5, "/e/0", &zx(1, 4), 90),
    ];
    assert_one_finding(
        &text(&all),
        &[
            "The notification arrived only at 0.000 s, after that response",
            "other clients were notified: client 7 (session 0x700) at 0.000 s",
        ],
    );
}

/// Returns a run in which the log of n1 skips the transactions 3 and 4 of epoch 1.
fn log_with_gap(events: Vec<Value>) -> TestRun {
    let whole = [(1, 1), (1, 2), (1, 3), (1, 4), (1, 5)];
    logs_differ(events)
        .with_log("n1", &[(1, 1), (1, 2), (1, 5)])
        .with_log("n2", &whole)
        .with_log("n3", &whole)
}

#[test]
fn gap_is_traced_to_the_synchronization_or_restart_that_left_it() {
    let skipped = log_with_gap(vec![sync(500, "n3", "n1", "DIFF", &zx(1, 2), &zx(1, 4))]);
    assert_one_finding(
        &skipped.violations(),
        &[
            "The log of n1 lacks",
            "0x100000003",
            "n3 synchronized it with a DIFF",
        ],
    );
    let mut events = kill_and_restart("n1", 700);
    events.insert(1, sync(500, "n3", "n1", "DIFF", &zx(1, 4), &zx(1, 4)));
    assert_one_finding(
        &log_with_gap(events).violations(),
        &["rejoined n3 from 0x100000004, which it had only in memory"],
    );
}

#[test]
fn gap_that_a_received_snapshot_fills_is_no_violation() {
    let after_snap = |sent: i64, saved: i64| {
        let mut run = log_with_gap(vec![sync(500, "n3", "n1", "SNAP", &zx(1, 2), &zx(1, sent))]);
        run.disks[0].snapshots.push(Zxid(1 << 32 | saved));
        run.violations()
    };
    assert!(after_snap(4, 4).is_empty() && after_snap(3, 4).is_empty());
    assert_one_finding(&after_snap(3, 3), &["The log of n1 lacks 0x100000004."]);
}

#[test]
fn gap_that_a_later_snapshot_covers_is_the_cause_if_the_trees_differ_by_it() {
    for (differing, count) in [(3, 1), (5, 0)] {
        let mut events = kill_and_restart("n1", 700);
        events.insert(1, sync(500, "n3", "n1", "DIFF", &zx(1, 4), &zx(1, 4)));
        let witness = json!([{"k": "znode", "node": "n1", "path": "/a", "z": zx(1, differing)}]);
        let mut run = TestRun::new("digest", "/a differs", witness, events.clone());
        run.disks = log_with_gap(events).disks;
        run.disks[0].snapshots.push(Zxid(1 << 32 | 5));
        let found = run.violations();
        let gaps = found.iter().filter(|it| it.contains("only in memory"));
        assert_eq!(gaps.count(), count, "{found:?}");
    }
}

#[test]
fn learner_that_forgets_an_acknowledged_synchronization_needs_no_restart() {
    let ack = json!({"t_us": 460, "node": "n2", "src": "wire", "kind": "wire.message", "from": "n2",
        "to": "n1", "msg": "ACK", "fate": "delivered"});
    for (leader, learner, end, sighting) in [
        ("n2", "n3", 8, Some("it led n3 without them")),
        ("n3", "n2", 8, Some("it rejoined n3 without them")),
        ("n2", "n3", 9, None),
        ("n3", "n2", 9, None),
    ] {
        let run = lost_write(vec![
            sync(450, "n1", "n2", "DIFF", &zx(1, 8), &zx(1, 9)),
            ack.clone(),
            sync(750, leader, learner, "DIFF", &zx(1, end), &zx(1, end)),
        ]);
        let mut found = run.violations();
        found.retain(|text| text.starts_with("n2 lost"));
        match sighting {
            Some(sighting) => assert_one_finding(&found, &["acknowledged NEWLEADER", sighting]),
            None => assert_eq!(found, [""; 0]),
        }
        let found = run.with_log("n2", &[(1, 8), (1, 9)]).violations();
        assert!(!found.concat().contains("n2 lost"), "{found:?}");
    }
}
