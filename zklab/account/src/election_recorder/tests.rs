//! Tests the election recorder with short sequences of events.

use serde_json::{Value, json};
use zklab_base::event::EventSource;

use super::*;
use crate::state::EnsembleState;

/// A recorder with the state machine that ranks its events.
#[derive(Default)]
struct TestRecorder {
    state: EnsembleState,
    recorder: ElectionRecorder,
}

impl TestRecorder {
    fn observe(&mut self, t_us: u64, node: Option<NodeId>, src: EventSource, kind: &LabEventKind) {
        let event = LabEvent {
            v: 1,
            seq: 0,
            t_us,
            lab: String::new(),
            node,
            src,
            kind: kind.clone(),
        };
        self.recorder.observe(&event, &self.state.observe(&event));
    }

    fn records(&self) -> &[ElectionRecord] {
        self.recorder.records()
    }
}

/// Returns the last record after three servers have started and these events have occurred.
fn record(src: EventSource, events: Vec<(u8, Value)>) -> ElectionRecord {
    let mut recorder = TestRecorder::default();
    let starts = (1..=3).flat_map(|id| {
        let spawned = json!({"kind": "node.spawned", "pid": 1});
        [
            (id, spawned),
            (id, json!({"kind": "election.started", "reason": "start"})),
        ]
    });
    for (t_us, (id, kind)) in (0..).zip(starts.chain(events)) {
        recorder.observe(
            t_us,
            Some(NodeId(id)),
            src,
            &serde_json::from_value(kind).unwrap(),
        );
    }
    recorder.records().last().unwrap().clone()
}

fn vote(from: u8, winner: u8, (epoch, zxid): (i64, &str)) -> (u8, Value) {
    let name = format!("n{winner}");
    (
        from,
        json!({"kind": "election.vote", "round": 1, "for": name, "epoch": epoch, "zxid": zxid}),
    )
}

fn elected(leader: u8) -> (u8, Value) {
    (leader, json!({"kind": "leader.elected", "epoch": 3}))
}

#[test]
fn names_the_value_that_decided() {
    let winner = (2, "0x100000009");
    for (loser, why) in [
        (
            (1, "0x10000000a"),
            "its epoch 2 was the newest (n1 had a newer zxid, but epoch 1)",
        ),
        (
            (2, "0x100000004"),
            "its zxid 0x100000009 was the newest (n1 lacked 5 transactions)",
        ),
        (
            winner,
            "its id was the highest in a tie (n1 had the same epoch and zxid)",
        ),
    ] {
        // The best vote, that of n3, reaches no other server.
        let best = vote(3, 3, (2, "0x200000001"));
        let events = vec![
            best,
            vote(1, 1, loser),
            vote(2, 2, winner),
            vote(1, 2, winner),
            elected(2),
        ];
        let record = record(EventSource::Zkd, events);
        assert_eq!(record.explain(), format!("n2 won: {why}"));
        assert_eq!(
            record.absent,
            [(NodeId(3), "no vote of it was seen in time".to_owned())]
        );
    }
}

#[test]
fn names_every_server_of_a_tie() {
    let same = (1, "0x100000009");
    let own = [vote(1, 1, same), vote(2, 2, same), vote(3, 3, same)];
    let last = [vote(1, 3, same), vote(2, 3, same), elected(3)];
    assert_eq!(
        record(EventSource::Zkd, [own, last].concat()).explain(),
        "n3 won: its id was the highest in a tie (n1 n2 had the same epoch and zxid)"
    );
}

#[test]
fn says_why_a_higher_id_lost() {
    let (newest, behind) = ((1, "0x100000009"), (1, "0x100000004"));
    let own = [vote(1, 1, newest), vote(2, 2, newest), vote(3, 3, behind)];
    let last = [vote(1, 2, newest), vote(3, 2, newest), elected(2)];
    assert_eq!(
        record(EventSource::Zkd, [own, last].concat()).explain(),
        "n2 won: its id was the highest in a tie (n1 had the same epoch and zxid; n3 lacked 5 transactions)"
    );
}

#[test]
fn counts_discarded_and_received_transactions_separately() {
    let sync = |txns: Value| {
        let kind = json!({"kind": "sync", "to": "n3", "mode": "TRUNC", "from_zxid": "0x100000009",
                "to_zxid": "0x100000004", "txns": txns});
        (2, kind)
    };
    let events = vec![sync(Value::Null), elected(2)];
    let describe = |events| record(EventSource::Zkd, events).catch_ups[0].describe();
    let start = "TRUNC: discarded 5 transactions after 0x100000004, received";
    assert_eq!(
        describe(events.clone()),
        format!("{start} an unknown number of transactions")
    );
    let events = [events, vec![sync(288.into())]].concat();
    assert_eq!(describe(events), format!("{start} 288 transactions"));
}

#[test]
fn counts_what_a_snapshot_discards_from_an_earlier_epoch() {
    let describe = |from: &str| {
        let sync = json!({"kind": "sync", "to": "n3", "mode": "SNAP", "from_zxid": from,
                "to_zxid": "0x300000007"});
        let events = vec![vote(2, 2, (2, "0x200000004")), elected(2), (2, sync)];
        record(EventSource::Zkd, events).catch_ups[0].describe()
    };
    assert!(describe("0x200000009").starts_with("SNAP: discarded 5 transactions,"));
    assert!(describe("0x200000004").starts_with("SNAP: received"));
    assert!(describe("0x100000009").starts_with("SNAP: discarded an unknown number"));
}

#[test]
fn election_starts_with_the_first_server_that_notices_the_leaders_fault() {
    let started = |id, reason| (id, json!({"kind": "election.started", "reason": reason}));
    let serving = json!({"kind": "node.serving", "role": "follower", "epoch": 2, "zxid": "0x0"});
    let kill = json!({"kind": "fault.on", "id": "k1", "fault": "", "what": "kill",
            "nodes": ["n3"], "effective_us": 0});
    let values = (2, "0x200000001");
    let events = vec![
        (3, json!({"kind": "leader.elected", "epoch": 2})),
        (2, serving),
        (3, kill),
        started(2, "the leader is gone"),
        vote(2, 2, values),
        vote(1, 2, values),
        elected(2),
    ];
    let record = record(EventSource::Zkd, events);
    assert_eq!(
        (record.candidates.len(), record.started_by),
        (2, Some(NodeId(2)))
    );
}

/// Returns the record of n2's election after n3 has led epoch 1 and these events have occurred.
fn record_after(events: Vec<(u8, Value)>) -> ElectionRecord {
    let serving = json!({"kind": "node.serving", "role": "follower", "epoch": 1, "zxid": "0x0"});
    let first = json!({"kind": "leader.elected", "epoch": 1});
    let before = vec![(3, first), (1, serving.clone()), (2, serving)];
    let started = json!({"kind": "election.started", "reason": "os error 104"});
    record(
        EventSource::Zkd,
        [before, events, vec![(2, started), elected(2)]].concat(),
    )
}

#[test]
fn record_starts_with_the_fault_that_hit_the_leader() {
    let fault = |kind: &str, what: &str, node: &str, link: &str| {
        let kind = json!({"kind": kind, "id": what, "fault": node, "what": what,
                "nodes": [node], "links": [link], "effective_us": 0});
        (3, kind)
    };
    let on = |what, node, link| fault("fault.on", what, node, link);
    let off = |what| fault("fault.off", what, "n3", "");
    let crash = (3, json!({"kind": "node.exited", "expected": false}));
    let resigns = (3, json!({"kind": "election.started", "reason": ""}));
    let cut = || on("partition", "n1", "n1>n3");
    for (events, start) in [
        (
            vec![on("kill", "n3", "")],
            "the leader n3 was killed (kill); n2 entered LOOKING",
        ),
        (
            vec![cut(), on("stop", "n3", ""), off("stop")],
            "the leader n3 was stopped",
        ),
        (
            vec![on("pause", "n3", ""), cut()],
            "the leader n3 was paused",
        ),
        (
            vec![on("pause", "n3", ""), off("pause")],
            "started by n2 (os error 104)",
        ),
        (
            vec![cut()],
            "the leader n3 was cut off from n1 (partition);",
        ),
        (
            vec![cut(), on("disk", "n3", "")],
            "active faults: partition n1, disk n3; started",
        ),
        (
            vec![on("partition", "n1", "n1>n2")],
            "active faults: partition n1;",
        ),
        (
            vec![resigns, on("kill", "n3", "")],
            "active faults: kill n3;",
        ),
        (vec![crash], "the leader n3 exited unexpectedly;"),
    ] {
        let lines = record_after(events).lines();
        assert!(lines[0].starts_with(start), "{start}: {lines:?}");
    }
}

#[test]
fn accounts_for_each_skipped_epoch() {
    let ended =
        json!({"kind": "election.ended", "winner": "n1", "round": 1, "votes": 1, "early": false});
    let proposed = |epoch| (2, json!({"kind": "epoch.proposed", "epoch": epoch}));
    assert_eq!(
        record_after(vec![(2, ended), proposed(1), proposed(2), proposed(3)]).describe_course(),
        "epoch 1 → 3 (n1 proposed epoch 2, but was not seen to establish it)"
    );
    assert_eq!(
        record_after(Vec::new()).describe_course(),
        "epoch 1 → 3 (1 epoch in between was not observed)"
    );
}

#[test]
fn knows_the_configuration_of_the_lab_also_when_its_events_are_read_again() {
    let role = |id| [VotingRole::Voter, VotingRole::Observer][usize::from(id == 4)];
    let members = (1..=4).map(|id| (NodeId(id), role(id)));
    let live = TestRecorder {
        recorder: ElectionRecorder::new(members),
        ..TestRecorder::default()
    };
    let mut recorders = [live, TestRecorder::default()];
    let spawned = |id| (id, LabEventKind::NodeSpawned { pid: 1 });
    let events = [
        spawned(1),
        spawned(2),
        spawned(4),
        (2, LabEventKind::LeaderElected { epoch: 1 }),
    ];
    for recorder in &mut recorders {
        for (id, kind) in &events {
            recorder.observe(0, Some(NodeId(*id)), EventSource::Probe, kind);
        }
    }
    let [live, mut again] = recorders;
    let mut record = live.records()[0].clone();
    record.hidden_by = Some("of TLS".to_owned());
    assert_eq!(record.absent, [(NodeId(3), "not started".to_owned())]);
    assert_eq!(
        (record.candidates.len(), &record.observers[..]),
        (2, &[NodeId(4)][..])
    );
    assert!(record.explain().ends_with("because of TLS"));
    again.observe(
        1,
        None,
        EventSource::Lab,
        &LabEventKind::ElectionResult(Box::new(record.clone())),
    );
    assert_eq!(again.records(), [record]);
}

#[test]
fn explains_a_server_that_did_not_vote_for_itself() {
    let explain = |last_zxid: &str| {
        let values = (2, "0x200000009");
        let serving =
            json!({"kind": "node.serving", "role": "follower", "epoch": 2, "zxid": "0x0"});
        let sync = json!({"kind": "sync", "to": "n3", "mode": "DIFF", "from_zxid": last_zxid,
                "to_zxid": values.1});
        let started = json!({"kind": "election.started", "reason": ""});
        let votes = [vote(2, 2, values), vote(3, 2, values)];
        let events = [[(3, serving), (3, started)], votes, [(2, sync), elected(2)]];
        record(EventSource::Zkd, events.concat()).explain()
    };
    assert!(explain("0x200000004").ends_with("(n3 lacked 5 transactions)"));
    assert_eq!(explain("0x200000009"), "n2 won: n3 did not vote for itself");
}

#[test]
fn polls_alone_leave_the_reason_unknown() {
    let record = record(EventSource::Probe, vec![elected(3)]);
    assert_eq!((record.decided_by, record.absent.len()), (None, 0));
    assert_eq!(record.started_us, None);
    assert!(record.explain().contains("unknown"));
    assert!(
        record
            .describe_servers()
            .iter()
            .all(|line| line.contains("unknown"))
    );
}
