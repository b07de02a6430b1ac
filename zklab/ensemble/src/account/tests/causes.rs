//! Tests when an observed outage begins, and under which step a finding is listed.

use super::*;

/// The links of the leader of three servers.
const LEADER_LINKS: [&str; 4] = ["n1>n3", "n3>n1", "n2>n3", "n3>n2"];

impl RecordedLab {
    fn link_fault(&mut self, ms: u64, change: &str, name: &str, links: &[&str]) {
        let fault = json!({"id": name, "fault": name, "what": "link", "links": links,
            "effective_us": 0});
        self.add(ms, 0, "fault", change, fault);
    }

    fn silence(&mut self, ms: u64, [node, leader]: [u8; 2], contact_ms: u64) {
        let silence = json!({"leader": NodeId(leader), "silent_us": (ms - contact_ms) * 1000});
        self.add(ms, node, "wire", "link.silent", silence);
    }

    /// Returns the descriptions of the steps that have an outage or an election.
    fn causes(&self) -> Vec<String> {
        let account = self.account();
        let steps = account.steps();
        let steps = steps.filter(|step| !step.outages.is_empty() || !step.elections.is_empty());
        steps.map(|step| step.what.clone()).collect()
    }
}

#[test]
fn outage_starts_at_the_last_contact_with_a_quorum() {
    let mut prng = Prng::new(3);
    for count in (0..100).map(|round| 3 + round % 3) {
        let mut lab = RecordedLab::new(count, "zkd");
        let mut contacts_ms = Vec::from_iter((1..count).map(|_| prng.between(1000, 1400)));
        for (node, contact_ms) in (1..).zip(&contacts_ms) {
            lab.silence(contact_ms + 250, [node, count], *contact_ms);
        }
        assert_eq!(
            lab.outages_ms(),
            [],
            "only a fault or a server confirms a silence"
        );

        (1..count).for_each(|node| lab.leave(2500, node));
        lab.elect(2600, 2, &Vec::from_iter(1..count));

        // The leader needs `count / 2` followers.
        contacts_ms.sort_unstable();
        let lost_ms = contacts_ms[contacts_ms.len() - usize::from(count / 2)];
        assert_eq!(lab.outages_ms(), vec![lost_ms..2600; 1]);
    }
}

#[test]
fn silence_behind_a_fault_lasts_until_the_next_contact() {
    let mut lab = RecordedLab::new(3, "zkd");
    lab.link_fault(1000, "fault.on", "loss", &LEADER_LINKS);
    lab.fault(1100, "fault.on", "clock", 3);
    lab.silence(1200, [1, 3], 950);
    assert_eq!(lab.outages_ms(), []);

    lab.silence(1210, [2, 3], 960);
    assert_eq!(lab.lines()[1], "no quorum for 59.0 s so far");

    lab.link_fault(1500, "fault.off", "loss", &LEADER_LINKS);
    lab.add(1700, 1, "wire", "link.contact", json!({"leader": "n3"}));
    assert_eq!(lab.outages_ms(), vec![1000..1700; 1]);
    assert_eq!(lab.causes(), ["loss"]);
}

#[test]
fn outage_without_packets_starts_with_the_reported_silence_or_else_the_fault() {
    for (why, from_ms) in [
        ("the leader was silent for 1400 ms", 1600),
        ("closed", 1000),
    ] {
        let mut lab = RecordedLab::new(3, "zkd");
        lab.link_fault(1000, "fault.on", "loss", &LEADER_LINKS);
        for node in 1..=2 {
            let report = json!({"role": "follower", "why": why});
            lab.add(3000, node, "zkd", "node.stepped_down", report);
        }
        lab.elect(3100, 2, &[2, 1]);

        assert_eq!(lab.outages_ms(), vec![from_ms..3100; 1]);
        let has_note = lab
            .account()
            .notes
            .join("")
            .contains("may have been shorter");
        assert_eq!(has_note, from_ms == 1000);
    }
}

#[test]
fn tolerable_delay_is_an_outage_only_if_the_servers_give_up() {
    let mut lab = RecordedLab::new(3, "zkd");
    lab.link_fault(1000, "fault.on", "delay", &LEADER_LINKS);
    for node in 1..=2 {
        let silence = json!({"leader": "n3", "silent_us": 250_000, "is_delayed": true});
        lab.add(1300, node, "wire", "link.silent", silence);
    }
    assert_eq!(lab.outages_ms(), []);

    (1..=2).for_each(|node| lab.leave(2000, node));
    lab.elect(2100, 2, &[2, 1]);
    assert_eq!(lab.outages_ms(), vec![1050..2100; 1]);
    assert_eq!(lab.causes(), ["delay"]);
}

#[test]
fn silence_that_outlasts_a_delay_is_an_outage_from_the_last_contact() {
    let mut lab = RecordedLab::new(3, "zkd");
    lab.link_fault(1000, "fault.on", "delay", &LEADER_LINKS);
    for node in 1..=2 {
        let silence = json!({"leader": "n3", "silent_us": 250_000, "is_delayed": true});
        lab.add(1300, node, "wire", "link.silent", silence);
    }
    (1..=2).for_each(|node| lab.silence(1700, [node, 3], 1050));
    lab.add(2600, 1, "wire", "link.contact", json!({"leader": "n3"}));

    assert_eq!(lab.outages_ms(), vec![1050..2600; 1]);
}

#[test]
fn outage_continues_if_a_heal_restores_no_contact() {
    let mut lab = RecordedLab::new(3, "zkd");
    lab.fault(1000, "fault.on", "partition", 3);
    lab.cut(1000, &LEADER_LINKS.map(str::to_owned));
    lab.fault(2000, "fault.off", "partition", 3);
    lab.cut(2000, &[]);
    (1..=2).for_each(|node| lab.silence(2250, [node, 3], 990));
    lab.add(2600, 1, "wire", "link.contact", json!({"leader": "n3"}));

    assert_eq!(lab.outages_ms(), vec![1000..2600; 1]);
}

#[test]
fn failover_is_never_listed_under_a_harmless_fault() {
    fn transfer(lab: &mut RecordedLab) {
        let why = json!({"role": "leader", "why": "a leader transfer was requested"});
        lab.add(5001, 3, "zkd", "node.stepped_down", why);
    }
    fn crash(lab: &mut RecordedLab, ms: u64) {
        let exit = json!({"signal": 9, "expected": false});
        lab.add(ms, 3, "proc", "node.exited", exit);
    }

    type Failure = fn(&mut RecordedLab);
    let failures: [(&str, Failure); 7] = [
        ("kill n3", |lab| lab.kill(5000, 3)),
        ("n3 transferred its leadership", transfer),
        ("remove n3", |lab| {
            lab.add(
                5000,
                3,
                "lab",
                "node.removing",
                json!({"has_failed": false}),
            );
            transfer(lab);
        }),
        ("n3 was suspended from outside the lab", |lab| {
            lab.add(5000, 3, "proc", "node.suspended", json!({}));
        }),
        // The lab can reap the process before, between or after the followers' reports.
        ("n3 exited unexpectedly", |lab| crash(lab, 5000)),
        ("n3 exited unexpectedly", |lab| crash(lab, 5003)),
        ("n3 exited unexpectedly", |lab| crash(lab, 5020)),
    ];

    for (cause, failure) in failures {
        let mut lab = RecordedLab::new(3, "zkd");
        lab.add(500, 0, "wire", "txn.committed", json!({"zxid": "0x0"}));
        lab.link_fault(1000, "fault.on", "delay", &LEADER_LINKS);
        lab.fault(2000, "fault.on", "clock", 1);
        failure(&mut lab);
        lab.leave(5002, 1);
        lab.leave(5004, 2);
        lab.link_fault(5005, "fault.off", "delay", &LEADER_LINKS);
        lab.fault(5006, "fault.on", "clock", 2);
        lab.elect(5010, 2, &[2, 1]);

        let causes = lab.causes();
        assert!(
            causes.len() == 1 && causes[0].starts_with(cause),
            "{cause}: {causes:?}"
        );
        let is_transfer = cause.starts_with("remove") || cause.contains("transferred");
        let has_transfer = lab
            .lines()
            .iter()
            .any(|line| line.ends_with("transferred from n3"));
        assert_eq!(has_transfer, is_transfer, "{cause}");
    }
}

#[test]
fn leader_that_loses_its_followers_disks_is_listed_under_them() {
    for delay_ms in [500, 1500] {
        let mut lab = RecordedLab::new(3, "zkd");
        lab.link_fault(delay_ms, "fault.on", "delay", &LEADER_LINKS);
        (1..=2).for_each(|node| lab.fault(1000, "fault.on", "disk", node));
        lab.leave(3500, 3);

        assert_eq!(lab.causes(), ["disk n2"]);
    }
}

#[test]
fn dropout_is_listed_under_a_fault_only_if_that_has_hit_the_server() {
    for (links, step) in [(["n1>n3"], "loss"), (["n2>n3"], "n1 stopped serving")] {
        let mut lab = RecordedLab::new(3, "zkd");
        lab.link_fault(1000, "fault.on", "loss", &links);
        lab.fault(1500, "fault.on", "clock", 2);
        lab.leave(2000, 1);
        lab.serve(2200, 1, "follower", 1);

        let account = lab.account();
        let steps = account.steps().filter(|step| !step.catch_ups.is_empty());
        assert_eq!(Vec::from_iter(steps.map(|step| &step.what)), [step]);
    }
}

#[test]
fn open_write_pause_is_reported_so_far_under_the_fault_that_began_it() {
    let mut lab = RecordedLab::new(3, "zkd");
    lab.link_fault(100, "fault.on", "delay", &LEADER_LINKS);
    lab.fault(1000, "fault.on", "disk", 1);
    lab.fault(1001, "fault.on", "clock", 3);
    lab.fault(3000, "fault.on", "disk", 3);

    for start_us in [990_000, 1_010_000] {
        let mut builder = AccountBuilder::from_events(&lab.events);
        builder.set_open_write_pause(Some(start_us..start_us + 6_000_000));
        let account = builder.account(0..8_000_000);

        let lines = account.steps().map(|step| step.findings(0).join(""));
        assert_eq!(
            Vec::from_iter(lines),
            ["", "longest write pause 6000 ms so far", "", ""]
        );
        assert!(account.summary().ends_with("write pause 6000 ms so far"));
    }
}

#[test]
fn history_is_lost_exactly_if_the_leader_starts_below_a_commit() {
    for (epoch, zxid, is_lost) in [
        (2, "0x100000005", false),
        (2, "0x100000004", true),
        (1, "0x0", true),
    ] {
        let mut lab = RecordedLab::new(3, "zkd");
        lab.add(
            900,
            0,
            "wire",
            "txn.committed",
            json!({"zxid": "0x100000005"}),
        );
        for node in 1..=3 {
            lab.kill(1000, node);
            lab.restart(2000, node);
            lab.leave(2001, node);
        }

        let vote = json!({"round": 1, "for": "n3", "zxid": zxid, "epoch": epoch - 1});
        lab.add(2002, 3, "zkd", "election.vote", vote);
        lab.add(2010, 3, "zkd", "leader.elected", json!({"epoch": epoch}));
        lab.add(
            2010,
            0,
            "lab",
            "epoch.bumped",
            json!({"from": 1, "to": epoch}),
        );

        let account = lab.account();
        let [election] = account.elections()[..] else {
            panic!("{account:?}");
        };
        assert_eq!(election.leader, Some(NodeId(3)));
        assert_eq!(election.describe().contains("history was lost"), is_lost);
    }
}

#[test]
fn servers_share_a_line_only_if_their_figures_are_alike() {
    for (second_ms, line_count) in [(200, 1), (201, 2)] {
        let mut lab = RecordedLab::new(5, "zkd");
        for (node, took_ms) in [(1, 100), (2, second_ms)] {
            lab.kill(1000, node);
            lab.restart(2000, node);
            lab.serve(2000 + took_ms, node, "follower", 1);
        }

        let account = lab.account();
        assert_eq!(describe_catch_ups(account.catch_ups(), 0).len(), line_count);
    }
}

#[test]
fn outage_of_simultaneous_faults_is_listed_under_that_of_the_leader() {
    let mut prng = Prng::new(4);
    for round in 0..300 {
        let what = ["kill", "pause", "stop"][round % 3];
        let mut lab = RecordedLab::new(5, "zkd");
        let mut nodes = [1, 2, 3, 4, 5];
        nodes.sort_by_cached_key(|_| prng.next_u64());

        // A server can react to its signal before the next one is sent.
        for (ms, node) in (1000..).step_by(5).zip(nodes) {
            lab.fault(ms, "fault.on", what, node);
            if what == "stop" {
                lab.leave(ms + prng.between(1, 40), node);
            }
        }
        assert_eq!(lab.causes(), [format!("{what} n5")], "{nodes:?}");
    }

    for (leader_ms, cause) in [(1099, "kill n3"), (1100, "kill n2")] {
        let mut lab = RecordedLab::new(3, "zkd");
        (1..=2).for_each(|node| lab.kill(1000, node));
        lab.kill(leader_ms, 3);
        assert_eq!(lab.causes(), [cause]);
    }
}

#[test]
fn write_pause_without_an_outage_needs_a_length_and_a_fault() {
    for (end_ms, length_ms, step) in [
        (1050, 50, Some("kill n1")),
        (1050, 49, None),
        (2500, 400, None),
    ] {
        let mut lab = RecordedLab::new(3, "zkd");
        lab.kill(1000, 1);
        lab.restart(2000, 1);
        lab.serve(3000, 1, "follower", 1);
        lab.write_pause(end_ms, length_ms);

        let account = lab.account();
        let found = account.steps().find(|step| step.write_pause_us.is_some());
        assert_eq!(found.map(|step| step.what.as_str()), step);
        let longest_us = account.longest_write_pause_us.as_ref().map(length_us);
        assert_eq!(longest_us, Some(length_ms * 1000));
    }
}

#[test]
fn longest_write_pause_of_a_period_is_never_dropped() {
    let mut prng = Prng::new(5);
    for _ in 0..200 {
        let mut lab = RecordedLab::new(3, "zkd");
        lab.link_fault(3000, "fault.on", "delay", &LEADER_LINKS);
        lab.link_fault(4500, "fault.off", "delay", &LEADER_LINKS);
        lab.zxid(4501, 0, 0);
        let lengths_ms = Vec::from_iter((0..8).map(|_| prng.between(1, 200)));
        for (second, length_ms) in (1..).zip(&lengths_ms) {
            lab.write_pause(second * 1000 + 300, *length_ms);
        }

        for skipped in [0, 2, 6] {
            let from_us = (skipped as u64 + 1) * 1_000_000;
            let account = AccountBuilder::from_events(&lab.events).account(from_us..9_000_000);
            let longest_ms = (account.longest_write_pause_us).map(|us| length_us(&us) / 1000);
            assert_eq!(longest_ms.as_ref(), lengths_ms[skipped..].iter().max());
        }
    }
}

#[test]
fn server_that_is_being_removed_has_no_catch_up() {
    for has_failed in [false, true] {
        let mut lab = RecordedLab::new(3, "zkd");
        let mut remove = |ms, has_failed| {
            lab.add(
                ms,
                3,
                "lab",
                "node.removing",
                json!({"has_failed": has_failed}),
            );
        };
        remove(1000, false);
        if has_failed {
            remove(1015, true);
        } else {
            lab.add(
                1030,
                3,
                "lab",
                "node.removed",
                json!({"membership": "voter"}),
            );
        }
        (1..=3).rev().for_each(|node| lab.leave(1001, node));
        lab.elect(1010, 2, &[2, 1]);
        lab.serve(1020, 3, "follower", 2);

        let account = lab.account();
        let nodes = Vec::from_iter(account.catch_ups().map(|catch_up| catch_up.node.0));
        assert_eq!(nodes, [vec![1], vec![1, 3]][usize::from(has_failed)]);
        assert_eq!(
            lab.causes(),
            ["remove n3".to_owned() + ["", ", which failed"][usize::from(has_failed)]]
        );
    }
}

#[test]
fn exit_of_a_server_that_is_being_removed_is_no_step() {
    let mut lab = RecordedLab::new(3, "zkd");
    lab.add(
        1000,
        1,
        "lab",
        "node.removing",
        json!({"has_failed": false}),
    );
    lab.leave(1001, 1);
    lab.add(
        1002,
        1,
        "proc",
        "node.exited",
        json!({"code": 0, "expected": true}),
    );
    lab.add(
        1003,
        1,
        "lab",
        "node.removed",
        json!({"membership": "voter"}),
    );

    assert_eq!(lab.lines(), ["remove n1"]);
    assert_eq!(lab.account().incidents[0].to_us, Some(1_000_000));
}

#[test]
fn incident_without_a_workload_has_a_note_on_the_waits_that_were_not_seen() {
    let has_note = |account: Account| account.notes.join("").contains("wait for a connection");
    let mut lab = RecordedLab::new(3, "zkd");
    assert!(!has_note(lab.account()));

    (1..=2).for_each(|node| lab.kill(1000, node));
    lab.write_pause(900, 60);
    assert!(has_note(lab.account()));

    let mut builder = AccountBuilder::from_events(&lab.events);
    builder.add_workload_pause(1_000_000..2_000_000, true);
    assert!(!has_note(builder.account(0..2_000_000)));
}

#[test]
fn link_fault_has_a_note_if_the_links_are_not_observed() {
    for is_unobserved in [false, true] {
        let mut lab = RecordedLab::new(3, "zkd");
        if is_unobserved {
            lab.add(0, 0, "lab", "link.unobserved", json!({}));
        }
        lab.link_fault(1000, "fault.on", "loss", &LEADER_LINKS);

        let notes = lab.account().notes.join("");
        assert_eq!(notes.contains("only if a server gives up"), is_unobserved);
    }
}

#[test]
fn election_between_two_polls_is_listed_under_the_fault_of_the_old_leader() {
    for first in 1..=2 {
        let mut lab = RecordedLab::new(3, "probe");
        lab.add(
            1000,
            3,
            "lab",
            "node.removing",
            json!({"has_failed": false}),
        );
        lab.serve(1100, first, "follower", 2);
        lab.add(1100, 0, "lab", "epoch.bumped", json!({"from": 1, "to": 2}));
        lab.leave(1110, 3 - first);
        lab.serve(1110, 3 - first, "leader", 2);

        let account = lab.account();
        assert_eq!(
            Vec::from_iter(account.steps().map(|step| &step.what)),
            ["remove n3"]
        );
        assert_eq!(account.elections().len(), 1);
    }
}

#[test]
fn restart_for_another_command_is_called_a_restart() {
    for (text, what) in [
        ("rm leader (n1)", "restart n1 for `rm leader`"),
        ("restart all (n1)", "restart all (n1)"),
    ] {
        let mut lab = RecordedLab::new(3, "zkd");
        let fault = json!({"id": "r1", "fault": text, "what": "restart", "nodes": ["n1"],
            "effective_us": 0});
        lab.add(1000, 1, "fault", "fault.on", fault);
        assert_eq!(lab.account().incidents[0].steps[0].what, what);
    }
}
