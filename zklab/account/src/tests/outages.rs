//! Tests when an observed outage begins, and under which step a finding is listed.

use super::*;

/// The links of the leader of three servers.
pub(super) const LEADER_LINKS: [&str; 4] = ["n1>n3", "n3>n1", "n2>n3", "n3>n2"];

impl RecordedLab {
    pub(super) fn link_fault(&mut self, ms: u64, change: &str, name: &str, links: &[&str]) {
        let fault = json!({"id": name, "fault": name, "what": "link", "links": links,
            "effective_us": 0});
        self.add(ms, 0, "fault", change, fault);
    }

    /// Lets the followers of n3 give up, and elects n2 100 ms later.
    fn give_up(&mut self, ms: u64, contact_ms: u64) {
        (1..=2).for_each(|node| self.leave(ms, node));
        let silence = json!({"leader": "n3", "silent_us": (ms - contact_ms) * 1000});
        self.add(ms, 0, "lab", "link.silent", silence);
        self.elect(ms + 100, 2, &[2, 1]);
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
fn bad_link_is_an_outage_only_if_the_servers_give_up_and_is_not_blamed() {
    for (contact_ms, from_ms) in [(999, 1000), (1001, 1001), (2400, 2400)] {
        let mut lab = RecordedLab::new(3, "zkd");
        lab.link_fault(1000, "fault.on", "loss", &LEADER_LINKS);
        lab.fault(1100, "fault.on", "clock", 3);
        assert_eq!(lab.outages_ms(), []);

        lab.give_up(2500, contact_ms);
        assert_eq!(lab.outages_ms(), vec![from_ms..2600; 1]);
        assert_eq!(lab.causes(), ["n1 n2 stopped serving"]);
    }
}

#[test]
fn outage_continues_exactly_if_a_heal_restores_no_contact() {
    for (contact_ms, outages_ms) in [
        (990, vec![1000..2250; 1]),
        (2001, vec![1000..2000, 2001..2250]),
    ] {
        let mut lab = RecordedLab::new(3, "zkd");
        lab.link_fault(500, "fault.on", "delay", &LEADER_LINKS);
        let partition = json!({"id": "f1", "fault": "isolate n3", "what": "partition",
            "links": LEADER_LINKS, "effective_us": 0});
        lab.add(1000, 0, "fault", "fault.on", partition.clone());
        lab.cut(1000, &LEADER_LINKS.map(str::to_owned));
        lab.add(2000, 0, "fault", "fault.off", partition);
        lab.cut(2000, &[]);
        lab.give_up(2150, contact_ms);

        assert_eq!(lab.outages_ms(), outages_ms);
        assert_eq!(
            lab.causes(),
            ["isolate n3", "n1 n2 stopped serving"][..outages_ms.len()]
        );
    }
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
            .any(|line| line.contains("transferred from n3"));
        assert_eq!(has_transfer, is_transfer, "{cause}");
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
        assert_eq!(election.describe("").contains("history was lost"), is_lost);
        let history = account.describe_history().unwrap();
        assert_eq!(history == "1 election lost committed writes", is_lost);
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
