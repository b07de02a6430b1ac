//! Tests the attempts to join a leader, and the warning of an outage.

use super::*;

impl RecordedLab {
    /// Records that a server begins a SNAP, as its own feed or else the packets show it.
    fn begin_snap(&mut self, ms: u64, node: u8) {
        let name = NodeId(node);
        if self.src == "zkd" {
            let role = json!({"role": "follower", "reason": ""});
            self.add(ms, node, "zkd", "node.role", role);
        }
        let info = json!({"from": name, "to": "n3", "msg": "FOLLOWERINFO", "fate": "delivered"});
        self.add(ms, node, "wire", "wire.message", info);
        let snap = json!({"from": "n3", "to": name, "msg": "SNAP", "fate": "delivered"});
        self.add(ms + 1, 3, "wire", "wire.message", snap);
    }

    fn join_lines(&self) -> Vec<String> {
        let mut account = self.account();
        account.set_init_limits(|_, _| Some(2_000_000));
        let lines = account.timeline().into_iter().map(|line| line.text);
        lines.filter(|line| line.contains("join")).collect()
    }
}

#[test]
fn each_attempt_is_related_to_init_limit() {
    for (src, own_src) in [("zkd", "zkd"), ("probe", "wire")] {
        let mut lab = RecordedLab::new(3, src);
        lab.kill(1000, 1);
        lab.restart(2000, 1);
        lab.add(
            2050,
            1,
            own_src,
            "election.started",
            json!({"reason": "start"}),
        );
        lab.begin_snap(2100, 1);
        lab.add(2200, 1, "probe", "election.started", json!({"reason": ""}));
        lab.add(
            4200,
            1,
            own_src,
            "election.started",
            json!({"reason": "timed out"}),
        );
        lab.begin_snap(5000, 1);

        let abandoned = "n1 abandoned an attempt to join the leader (SNAP) after 2.1 s; initLimit \
                         is 2 s; reason: timed out";
        let pending = "n1 has been joining the leader (SNAP) for 55 s so far; initLimit is 2 s";
        assert_eq!(lab.join_lines(), [abandoned, pending]);

        lab.serve(5100, 1, "follower", 1);
        let joined = "n1 joined the leader (SNAP) in 100 ms; initLimit is 2 s";
        assert_eq!(lab.join_lines(), [abandoned, joined]);
    }
}

#[test]
fn attempt_without_a_snapshot_is_listed_from_a_tenth_of_init_limit() {
    for (took_ms, count) in [(199, 0), (200, 1)] {
        let mut lab = RecordedLab::new(3, "zkd");
        lab.kill(1000, 1);
        lab.restart(2000, 1);
        lab.add(
            2100,
            1,
            "zkd",
            "node.role",
            json!({"role": "follower", "reason": ""}),
        );
        lab.serve(2100 + took_ms, 1, "follower", 1);
        assert_eq!(lab.join_lines().len(), count);
    }
}

#[test]
fn attempt_that_a_fault_ends_is_not_abandoned() {
    for what in ["kill", "stop"] {
        let mut lab = RecordedLab::new(3, "zkd");
        lab.leave(1000, 1);
        lab.begin_snap(1100, 1);
        lab.fault(1500, "fault.on", what, 1);
        lab.leave(1501, 1);
        assert_eq!(lab.join_lines(), [""; 0]);
    }
}

#[test]
fn open_outage_quotes_the_last_reported_warning() {
    let mut lab = RecordedLab::new(3, "zkd");
    let mut warn = |ms, text| {
        let warning = json!({"nodes": ["n1", "n2"], "text": text});
        lab.add(ms, 0, "lab", "log.warning", warning);
    };
    warn(500, "before the outage");
    warn(2000, "first");
    warn(3000, "handshake failed");
    lab.kill(1000, 3);

    let quote = "most frequent warning, from n1 n2: handshake failed";
    assert_eq!(lab.lines()[1..], ["no quorum for 59 s so far", quote]);

    lab.elect(4000, 2, &[2, 1]);
    let lines = lab.account().timeline();
    assert!(
        lines
            .iter()
            .any(|line| line.text == quote && line.is_detail)
    );
}

#[test]
fn attempt_beyond_init_limit_or_without_its_leader_says_so() {
    for (took_ms, is_beyond) in [(2000, false), (2001, true)] {
        let mut lab = RecordedLab::new(3, "zkd");
        lab.leave(1000, 1);
        lab.begin_snap(1100, 1);
        lab.serve(1100 + took_ms, 1, "follower", 1);
        assert_eq!(lab.join_lines()[0].contains("gives up if"), is_beyond);
    }

    let mut lab = RecordedLab::new(3, "zkd");
    lab.leave(1000, 1);
    lab.begin_snap(1100, 1);
    lab.kill(9000, 3);
    lab.leave(9001, 1);
    assert!(lab.join_lines()[0].ends_with("reason: the leader n3 was down"));
}
