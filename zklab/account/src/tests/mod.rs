//! Tests of the account on constructed events. `scripts/checks/accounts` tests it on real labs.

mod costs;
mod joins;
mod outages;
mod sources;
mod timeline;

use std::ops::Range;

use serde_json::{Value, json};
use zkd_proto::prng::Prng;
use zklab_base::event::{LabEvent, LabEventKind};
use zklab_base::id::NodeId;
use zklab_check::history::{HistoryLine, OpKind, OpLine, Outcome};

use crate::write_pause::WriteWaits;
use crate::*;

/// The events of a lab whose first leader is its last node. Times are in milliseconds.
struct RecordedLab {
    events: Vec<LabEvent>,
    /// The source of the servers' reports: `zkd` or `probe`.
    src: &'static str,
}

impl RecordedLab {
    fn new(count: u8, src: &'static str) -> Self {
        let mut lab = Self {
            events: Vec::new(),
            src,
        };
        let voters = Vec::from_iter((1..=count).map(NodeId));
        let started = json!({"voters": voters, "observers": [], "settings": []});
        lab.add(0, 0, "lab", "lab.started", started);
        for node in 1..=count {
            lab.start(0, node);
        }
        lab.elect(10, 1, &Vec::from_iter((1..=count).rev()));
        lab
    }

    fn add(&mut self, ms: u64, node: u8, src: &str, kind: &str, mut event: Value) {
        let node = (node > 0).then_some(NodeId(node));
        let header = json!({"v": 1, "seq": 0, "t_us": ms * 1000, "lab": "", "node": node,
            "src": src, "kind": kind});
        let fields = event.as_object_mut().unwrap();
        fields.extend(header.as_object().unwrap().clone());
        self.events.push(serde_json::from_value(event).unwrap());
    }

    fn start(&mut self, ms: u64, node: u8) {
        self.add(ms, node, "proc", "node.spawned", json!({"pid": 1}));
    }

    fn serve(&mut self, ms: u64, node: u8, role: &str, epoch: i64) {
        let state = json!({"role": role, "epoch": epoch, "zxid": format!("{:#x}", epoch << 32)});
        self.add(ms, node, self.src, "node.serving", state);
    }

    fn leave(&mut self, ms: u64, node: u8) {
        self.add(
            ms,
            node,
            self.src,
            "election.started",
            json!({"reason": ""}),
        );
    }

    /// Makes the first node lead, and the others follow it 1 ms later.
    fn elect(&mut self, ms: u64, epoch: i64, nodes: &[u8]) {
        self.serve(ms, nodes[0], "leader", epoch);
        self.add(
            ms,
            0,
            "lab",
            "epoch.bumped",
            json!({"from": epoch - 1, "to": epoch}),
        );
        for node in &nodes[1..] {
            self.serve(ms + 1, *node, "follower", epoch);
        }
    }

    fn fault(&mut self, ms: u64, change: &str, what: &str, node: u8) {
        let fault = json!({"id": format!("{what}{node}"), "fault": format!("{what} n{node}"),
            "what": what, "nodes": [NodeId(node)], "effective_us": 0});
        self.add(ms, node, "fault", change, fault);
    }

    fn cut(&mut self, ms: u64, links: &[String]) {
        self.add(ms, 0, "fault", "net.cut", json!({"links": links}));
    }

    fn kill(&mut self, ms: u64, node: u8) {
        self.fault(ms, "fault.on", "kill", node);
        self.add(
            ms + 2,
            node,
            "proc",
            "node.exited",
            json!({"signal": 9, "expected": true}),
        );
    }

    fn restart(&mut self, ms: u64, node: u8) {
        self.start(ms, node);
        self.fault(ms, "fault.off", "kill", node);
    }

    fn zxid(&mut self, ms: u64, node: u8, counter: i64) {
        let kind = if node == 0 {
            "catchup.goal"
        } else {
            "catchup.zxid"
        };
        let zxid = format!("{:#x}", (1 << 32) + counter);
        self.add(ms, node, "probe", kind, json!({"zxid": zxid}));
    }

    fn wait(&mut self, client: &str, node: u8, during_ms: Range<u64>) {
        let wait = json!({"took_us": length_us(&during_ms) * 1000, "client": client});
        self.add(during_ms.end, node, "client", "client.wait", wait);
    }

    fn write_pause(&mut self, end_ms: u64, length_ms: u64) {
        let pause = json!({"took_us": length_ms * 1000});
        self.add(end_ms, 0, "client", "client.write_pause", pause);
    }

    fn account(&self) -> Account {
        AccountBuilder::from_events(&self.events).account(0..60_000_000)
    }

    fn lines(&self) -> Vec<String> {
        let lines = self.account().timeline().into_iter();
        // The first line is that of the first leader.
        lines.skip(1).map(|line| line.text).collect()
    }

    fn outages_ms(&self) -> Vec<Range<u64>> {
        let account = self.account();
        let outages = account
            .outages()
            .map(|outage| outage.during(account.end_us));
        Vec::from_iter(outages.map(|outage| outage.start / 1000..outage.end / 1000))
    }
}

#[test]
fn failover_is_one_incident_until_the_old_leader_has_caught_up() {
    let mut lab = RecordedLab::new(3, "zkd");
    lab.kill(1000, 3);
    lab.leave(1003, 1);
    lab.leave(1004, 2);
    lab.elect(1116, 2, &[2, 1]);
    lab.write_pause(1183, 183);
    assert_eq!(lab.account().incidents[0].to_us, None);

    lab.restart(5000, 3);
    let sync = json!({"to": "n3", "mode": "DIFF", "from_zxid": "0x100000000",
        "to_zxid": "0x200000109", "txns": 265});
    lab.add(5400, 2, "wire", "sync", sync);
    lab.serve(5500, 3, "follower", 2);

    let expected = [
        "kill n3",
        "n2 leads epoch 2, after 116 ms without a quorum",
        "n1 caught up 1 ms after the quorum's return; its synchronization was not observed",
        "start n3",
        "n3 caught up in 500 ms: DIFF, 265 transactions",
    ];
    assert_eq!(lab.lines(), expected);
    let account = lab.account();
    assert_eq!(account.incidents.len(), 1);
    assert_eq!(account.incidents[0].to_us, Some(5_500_000));
    assert_eq!(
        account.summary()[0],
        "1 election, epoch 1 → 2; no quorum for 116 ms"
    );
}

#[test]
fn quorum_is_lost_exactly_if_the_leader_or_a_majority_is_away() {
    for (count, away) in (1..=5).flat_map(|count| (1..1 << count).map(move |set| (count, set))) {
        for (what, src) in [("pause", "zkd"), ("kill", "probe"), ("partition", "zkd")] {
            let mut lab = RecordedLab::new(count, src);
            let nodes = Vec::from_iter((1..=count).filter(|node| away >> (node - 1) & 1 == 1));
            for node in &nodes {
                lab.fault(1000, "fault.on", what, *node);
            }

            // One direction is enough to cut a connection.
            let mut keeps_leader = !nodes.contains(&count);
            let mut lost_count = nodes.len();
            if what == "partition" {
                let followers = nodes.iter().filter(|node| **node != count);
                let links = Vec::from_iter(followers.map(|node| format!("n{node}>n{count}")));
                lab.cut(1000, &links);
                (keeps_leader, lost_count) = (true, links.len());
            }

            let has_quorum = keeps_leader && lost_count * 2 < count.into();
            let expected = Vec::from_iter((!has_quorum).then_some(1000..60_000));
            assert_eq!(lab.outages_ms(), expected, "{what} {nodes:?} of {count}");
        }
    }
}

#[test]
fn split_counts_from_the_fault_whether_the_servers_notice_it_or_not() {
    for notices in [false, true] {
        let mut lab = RecordedLab::new(3, "zkd");
        lab.fault(1000, "fault.on", "partition", 3);
        lab.cut(1000, &["n3>n1".to_owned(), "n3>n2".to_owned()]);
        lab.fault(17_000, "fault.off", "partition", 3);
        lab.cut(17_000, &[]);
        if notices {
            (1..=3).for_each(|node| lab.leave(11_000, node));
            lab.elect(17_200, 2, &[3, 1, 2]);
        }

        let (line, regain_us) = match notices {
            true => (
                "n3 leads epoch 2, after 16.2 s without a quorum and 200 ms after the last start or heal",
                200_000,
            ),
            false => (
                "the leader has a majority again, after 16 s without a quorum",
                0,
            ),
        };
        assert!(lab.lines().contains(&line.to_owned()), "{:?}", lab.lines());
        assert_eq!(lab.account().longest_quorum_regain_us(), Some(regain_us));
    }
}

#[test]
fn serving_follower_has_caught_up_only_at_the_zxid_of_the_heal() {
    let mut lab = RecordedLab::new(3, "zkd");
    lab.fault(1000, "fault.on", "pause", 1);
    // A goal from before the heal does not count.
    lab.zxid(2000, 0, 5);
    lab.fault(3000, "fault.off", "pause", 1);
    lab.zxid(3001, 0, 50);
    lab.zxid(3002, 1, 10);
    lab.zxid(4000, 1, 49);
    assert_eq!(
        lab.lines()[2],
        "n1 still catching up, 57 s after the heal: kept serving, 40 transactions behind"
    );
    assert_eq!(lab.account().caught_up_us, None);

    lab.zxid(13_000, 1, 50);
    assert!(lab.lines()[2].starts_with("n1 caught up 10 s after the heal"));
    assert_eq!(lab.account().caught_up_us, Some(13_000_000));
}

#[test]
fn time_that_a_fault_keeps_a_server_away_is_no_catch_up() {
    let mut lab = RecordedLab::new(3, "zkd");
    lab.kill(1000, 1);
    lab.fault(1500, "fault.on", "partition", 1);
    lab.cut(1500, &["n1>n3".to_owned()]);
    lab.restart(2000, 1);
    lab.fault(9000, "fault.off", "partition", 1);
    lab.cut(9000, &[]);
    lab.serve(9300, 1, "follower", 1);

    let account = lab.account();
    let lengths_us = Vec::from_iter(account.catch_ups().map(|one| one.length_us(0)));
    assert_eq!(lengths_us, [300_000]);
    assert_eq!(account.incidents[0].to_us, Some(9_300_000));
}

#[test]
fn leader_that_stops_gracefully_serves_until_it_leaves_and_does_not_catch_up() {
    let mut lab = RecordedLab::new(3, "zkd");
    lab.fault(1000, "fault.on", "stop", 3);
    lab.leave(1020, 3);
    lab.elect(1030, 2, &[2, 1]);

    assert_eq!(lab.outages_ms(), vec![1020..1030; 1]);
    assert!(
        lab.account()
            .catch_ups()
            .all(|catch_up| catch_up.node == NodeId(1))
    );
}

#[test]
fn follower_that_replaces_a_blocked_connection_has_caught_up_without_a_heal() {
    let mut lab = RecordedLab::new(3, "zkd");
    lab.fault(1000, "fault.on", "hold", 3);
    let held = json!({"from": "n3", "to": "n1", "msg": "PROPOSAL", "fate": "held"});
    lab.add(2000, 3, "wire", "wire.message", held);
    lab.leave(3000, 1);
    lab.serve(3200, 1, "follower", 1);

    assert!(lab.lines()[2].starts_with("n1 caught up 200 ms after losing the leader"));
}

#[test]
fn removed_voter_no_longer_counts() {
    let mut lab = RecordedLab::new(4, "zkd");
    lab.kill(1000, 1);
    lab.add(
        2000,
        2,
        "lab",
        "node.removed",
        json!({"membership": "voter"}),
    );
    lab.leave(2001, 2);
    lab.add(
        2002,
        2,
        "proc",
        "node.exited",
        json!({"code": 0, "expected": true}),
    );

    assert_eq!(lab.lines(), ["kill n1, not healed", "remove n2"]);
}

#[test]
fn started_apache_server_has_caught_up_only_when_it_serves() {
    let mut lab = RecordedLab::new(3, "probe");
    lab.kill(1000, 1);
    lab.restart(2000, 1);
    let up_to_date = json!({"leader": "n3", "epoch": 1});
    lab.add(2500, 1, "wire", "learner.uptodate", up_to_date);
    lab.serve(2950, 1, "follower", 1);

    assert!(lab.lines()[2].starts_with("n1 caught up in 950 ms"));
}

#[test]
fn polls_in_any_order_show_one_outage() {
    let mut prng = Prng::new(1);
    for _ in 0..200 {
        let mut lab = RecordedLab::new(5, "probe");
        lab.kill(1000, 5);
        lab.add(1300, 0, "lab", "epoch.bumped", json!({"from": 1, "to": 2}));

        // A poll may find a server LOOKING only together with its new role.
        let mut first_ms = u64::MAX;
        for node in 1..=4 {
            let serves_ms = 1300 + prng.next_u64() % 160;
            let leaves_ms = [1001 + prng.next_u64() % 160, serves_ms][node as usize % 2];
            lab.leave(leaves_ms, node);
            lab.serve(
                serves_ms,
                node,
                if node == 4 { "leader" } else { "follower" },
                2,
            );
            first_ms = first_ms.min(serves_ms);
        }
        assert_eq!(lab.outages_ms(), vec![1000..first_ms; 1]);
        assert_eq!(lab.account().elections()[0].leader, Some(NodeId(4)));
    }
}

#[test]
fn unexpected_events_open_incidents() {
    let mut lab = RecordedLab::new(3, "zkd");
    lab.leave(1000, 2);
    lab.serve(1200, 2, "follower", 1);
    lab.add(
        5000,
        1,
        "proc",
        "node.exited",
        json!({"signal": 11, "expected": false}),
    );

    let account = lab.account();
    let ends_us = Vec::from_iter(account.incidents.iter().map(|incident| incident.to_us));
    assert_eq!(ends_us, [Some(1_200_000), None]);
    assert_eq!(lab.lines()[0], "n2 stopped serving");
    assert!(lab.lines()[2].starts_with("n1 exited unexpectedly"));
    assert_eq!(lab.outages_ms(), []);
}

#[test]
fn period_leaves_out_what_ended_before_it() {
    let mut lab = RecordedLab::new(3, "zkd");
    for round in 1..=4 {
        let (ms, old) = (round * 1000, 2 + round as u8 % 2);
        lab.kill(ms, old);
        lab.elect(ms + 10, round as i64 + 1, &[5 - old, 1]);
        lab.restart(ms + 100, old);
        lab.serve(ms + 200, old, "follower", round as i64 + 1);
    }

    let account = AccountBuilder::from_events(&lab.events).account(2_500_000..9_000_000);
    assert_eq!(account.incidents.len(), 2);
    assert!(account.summary()[0].starts_with("2 elections, epoch 3 → 5; no quorum 2 times"));
}

#[test]
fn shuffled_and_missing_events_cause_no_panic() {
    let mut lab = RecordedLab::new(3, "zkd");
    lab.kill(1000, 3);
    lab.leave(1003, 1);
    lab.elect(1116, 2, &[2, 1]);
    lab.restart(2000, 3);
    lab.fault(2100, "fault.on", "pause", 1);
    lab.cut(2200, &["n2>n3".to_owned()]);
    lab.fault(2300, "fault.off", "pause", 1);
    lab.cut(2400, &[]);
    lab.zxid(2401, 0, 1);
    lab.serve(2500, 3, "follower", 2);
    lab.write_pause(2600, 400);
    lab.add(
        2700,
        1,
        "lab",
        "node.removed",
        json!({"membership": "voter"}),
    );

    let mut prng = Prng::new(2);
    for _ in 0..500 {
        let mut events = lab.events.clone();
        events.retain(|_| !prng.next_u64().is_multiple_of(8));
        events.sort_by_cached_key(|event| event.t_us + prng.next_u64() % 1_000_000);

        let mut builder = AccountBuilder::default();
        events.iter().for_each(|event| builder.observe(event));
        let account = builder.account(0..3_000_000);
        assert!(account.timeline().is_sorted_by_key(TimelineLine::at_us));
        assert!(
            account
                .caught_up_us
                .is_none_or(|us| Some(us) >= account.healed_us)
        );
        let has_bump = |event: &LabEvent| matches!(event.kind, LabEventKind::EpochBumped { .. });
        let count = account.elections().len() + usize::from(account.first_leader.is_some());
        assert_eq!(count, events.iter().filter(|event| has_bump(event)).count());
    }
}

#[test]
fn write_pauses_match_a_count_of_every_microsecond() {
    let mut prng = Prng::new(3);
    for _ in 0..300 {
        let mut draw = |limit: u64| prng.next_u64() % limit;
        let starts = Vec::from_iter((0..draw(8)).map(|_| draw(100)));
        let waits = Vec::from_iter(starts.into_iter().map(|start| start..start + draw(30)));
        let acks = Vec::from_iter((0..draw(8)).map(|_| draw(100)));

        let mut expected: Vec<Range<u64>> = Vec::new();
        for us in (10..90).filter(|us| waits.iter().any(|wait| wait.contains(us))) {
            match expected.last_mut() {
                Some(pause) if pause.end == us && !acks.contains(&us) => pause.end += 1,
                _ => expected.push(us..us + 1),
            }
        }

        let mut record = WriteWaits::default();
        waits.iter().for_each(|wait| record.add_wait(wait.clone()));
        acks.iter().for_each(|us| record.add_ack(*us));
        assert_eq!(record.pauses_within(&(10..90)), expected);

        // Taking the pauses piece by piece loses none.
        let pieces = [
            record.take_longest_before(40),
            record.take_longest_until(200),
        ];
        let longest = pieces.iter().flatten().map(length_us).max();
        assert!(longest >= expected.iter().map(length_us).max());
    }
}

#[test]
fn idle_time_reads_and_the_end_of_a_session_are_no_write_pause() {
    let pauses = |ops: &[(OpKind, Range<u64>, Outcome)]| {
        let mut record = WriteWaits::default();
        for (kind, during, outcome) in ops {
            let mut op = OpLine::new(*kind);
            (op.client, op.t0, op.t1, op.outcome) = (1, during.start, during.end, *outcome);
            record.add_line(&HistoryLine::Op(op));
        }
        record.pauses_within(&(0..1000))
    };

    let write = |during| (OpKind::Set, during, Outcome::Ok);
    assert_eq!(
        pauses(&[write(10..12), write(500..503)]),
        [10..12, 500..503]
    );
    assert_eq!(pauses(&[(OpKind::Get, 10..900, Outcome::Ok)]), []);
    assert_eq!(pauses(&[(OpKind::Close, 10..900, Outcome::Ok)]), []);

    let lost = (OpKind::Set, 300..300, Outcome::Unknown);
    assert_eq!(pauses(&[write(10..12), lost]), [10..12, 300..1000]);
}
