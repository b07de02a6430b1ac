//! Tests of partial failures: how they are reported, and when they end or prevent a leadership.

use zkd_state::metrics::Problem;

use super::*;

impl Ensemble {
    pub(super) fn with_five_voters() -> Self {
        let members: String = (1..=5)
            .map(|id| format!("server.{id}=10.0.0.{id}:2888:3888;2181\n"))
            .collect();
        Self::with(5, |config, _| config.view = View::parse(&members).unwrap())
    }

    fn servers_with(&self, problem: Problem, seen_by: i64) -> Vec<i64> {
        let servers = self
            .server(seen_by)
            .metrics()
            .problems
            .servers_with(problem);
        servers.iter().map(|sid| sid.0).collect()
    }

    /// Delivers a LOOKING vote for server 3 to that server.
    fn vote(&mut self, from: i64, election_epoch: i64) {
        let vote = Vote {
            leader: ServerId(3),
            zxid: Zxid::new(Epoch(1), 1),
            election_epoch,
            peer_epoch: Epoch(1),
        };
        let from = ServerId(from);
        let text = Arc::clone(self.peer(3).core.config.view.text());
        let notification = Notification::new(ServerState::Looking, vote, text);
        let input = election::Input::Notification { from, notification };
        self.step(3, Input::Election(input));
    }

    fn report_unreachable(&mut self, sid: i64) {
        let input = election::Input::Unreachable(ServerId(sid));
        self.step(3, Input::Election(input));
    }

    /// Returns after how many whole seconds server 3 first stepped down.
    fn step_down_s(&mut self) -> Option<u64> {
        self.host(3).first_role_ended_at.map(|ms| ms / 1000)
    }
}

#[test]
fn a_stalled_disk_is_reported_until_it_recovers_or_its_server_leaves() {
    for (sid, leaves) in [(1, false), (1, true), (3, false)] {
        let mut zk = Ensemble::new();
        zk.run(0);
        zk.host(sid).stalls_after = Some(0);
        zk.connect(2, 60_000);
        zk.run(500);
        assert!(zk.servers_with(Problem::DiskStalled, 3).is_empty());
        zk.run(3000);
        assert_eq!(zk.servers_with(Problem::DiskStalled, 3), [sid]);
        match leaves {
            true => zk.disconnect(sid),
            false => zk.host(sid).stalls_after = None,
        }
        zk.run(300);
        assert!(zk.servers_with(Problem::DiskStalled, 3).is_empty());
    }
}

#[test]
fn the_leader_periodically_probes_the_ports_of_zkd_followers_only() {
    let mut zk = Ensemble::new();
    zk.host(1).lacks_heartbeats = true;
    zk.run(12_000);
    assert_eq!(zk.host(1).port_probes, 0);
    assert!((2..12).contains(&zk.host(2).port_probes));
}

#[test]
fn a_follower_with_a_stalled_disk_or_blocked_ports_stands_back() {
    for (is_stalled, is_blocked) in [(false, false), (true, false), (false, true)] {
        let mut zk = Ensemble::new();
        zk.run(0);
        zk.host(2).stalls_after = is_stalled.then_some(0);
        zk.host(2).fails_port_probes = is_blocked;
        zk.connect(1, TIMEOUT_MS);
        zk.run(1500);
        zk.disconnect(3);
        assert_eq!(zk.host(2).has_stood_back, is_stalled || is_blocked);
    }
}

#[test]
fn a_probe_that_fails_during_a_cut_says_nothing_about_the_ports() {
    // Cuts that begin and end at any distance from a probe.
    for before_ms in (1_000..6_000).step_by(100) {
        for is_blocked in [false, true] {
            let mut zk = Ensemble::new();
            zk.host(2).fails_port_probes = is_blocked;
            zk.run(before_ms);
            zk.host(2).fails_port_probes = true;
            zk.host(2).is_partitioned = true;
            zk.run(600);
            zk.host(2).fails_port_probes = is_blocked;
            zk.host(2).is_partitioned = false;
            zk.run(700);
            let reported = zk.servers_with(Problem::Unreachable, 3);
            assert_eq!(reported == [2], is_blocked, "{before_ms}");
            zk.disconnect(3);
            assert_eq!(zk.host(2).has_stood_back, is_blocked, "{before_ms}");
        }
    }
}

#[test]
fn a_stalled_leader_transfers_once_writes_wait_and_a_follower_is_clearly_faster() {
    for (unsettled_max, is_mixed, follower_stall_ms, step_down_s) in [
        (usize::MAX, false, 0, None),
        (1, false, 0, Some(1)),
        (1, false, 3000, Some(4)),
        // With an Apache follower, `syncLimit` applies.
        (1, true, 0, Some(10)),
    ] {
        let mut zk = Ensemble::new();
        zk.peer(3).core.limits.unsettled_max = unsettled_max;
        zk.host(1).lacks_heartbeats = is_mixed;
        zk.run(0);
        (1..=3).for_each(|sid| zk.host(sid).stalls_after = Some(0));
        zk.connect(2, 60_000);
        zk.run(follower_stall_ms);
        (1..=2).for_each(|sid| zk.host(sid).stalls_after = None);
        zk.run(11_000);
        assert_eq!(zk.step_down_s(), step_down_s);
    }
}

#[test]
fn a_learner_waits_for_the_transaction_log_only_until_the_leaders_disk_stalls() {
    let mut zk = Ensemble::new();
    zk.run(0);
    zk.disconnect(1);
    for _ in 0..2 * config().commit_log_count {
        zk.connect(3, 60_000);
    }
    zk.host(1).is_partitioned = false;
    zk.run(1500);
    assert!(!zk.server(1).is_serving());
    zk.host(3).stalls_after = Some(0);
    let client = zk.connect(3, 60_000);
    zk.run(1500);
    assert!(zk.has_session(1, &client));
}

#[test]
fn an_elected_leader_with_a_stalled_disk_resigns_only_if_an_election_may_do_better() {
    let step_down_s = |prepare: fn(&mut Ensemble)| {
        let mut zk = Ensemble::new();
        zk.host(3).stalls_after = Some(1);
        prepare(&mut zk);
        zk.run(3000);
        zk.step_down_s()
    };
    assert_eq!(step_down_s(|_| {}), Some(1));
    let exceptions: [fn(&mut Ensemble); 3] = [
        |zk| (1..=2).for_each(|sid| zk.host(sid).stalls_after = Some(1)),
        |zk| zk.peer(3).core.restore = Some(RestoreState::Pending),
        |zk| {
            zk.host(1).is_partitioned = true;
            zk.report_unreachable(1);
        },
    ];
    assert_eq!(exceptions.map(step_down_s), [None; 3]);
}

#[test]
fn a_voter_that_stood_back_replaces_a_stalled_leader_unless_its_own_disk_was_the_reason() {
    for (disk_wait_ms, step_down_s) in [(900, Some(1)), (1000, None)] {
        let mut zk = Ensemble::new();
        zk.host(3).stalls_after = Some(0);
        let health = &mut zk.peer(2).core.health;
        (health.has_failed_to_lead, health.disk_wait_ms) = (true, disk_wait_ms);
        zk.peer(2).restart_election("test");
        zk.inputs.rotate_left(1);
        zk.run(3000);
        assert!(zk.host(2).has_stood_back);
        assert_eq!(zk.step_down_s(), step_down_s);
    }
}

#[test]
fn a_slow_discovery_ends_early_only_if_another_voter_is_waiting() {
    for is_connected in [true, false] {
        for (round, is_waiting) in [(0, true), (1, false), (2, true)] {
            let mut zk = Ensemble::new();
            zk.host(1).is_partitioned = true;
            zk.host(2).is_partitioned = !is_connected;
            zk.host(2).stalls_after = Some(0);
            zk.vote(2, 1);
            zk.run(300);
            zk.vote(1, round);
            zk.run(3000);
            // Server 3 was elected after 200 ms.
            assert_eq!(zk.host(3).first_role_ended_at, is_waiting.then_some(700));
            assert_eq!(zk.host(3).has_stood_back, is_waiting);
        }
    }
}

#[test]
fn a_slow_discovery_continues_while_voters_respond() {
    for (gap_ms, ended_at) in [(10, None), (400, None), (600, Some(1900))] {
        let mut zk = Ensemble::with_five_voters();
        (1..=2).for_each(|sid| zk.host(sid).stalls_after = Some(0));
        (4..=5).for_each(|sid| zk.host(sid).is_partitioned = true);
        zk.run(1400);
        zk.vote(4, 2);
        for sid in 1..=2 {
            zk.host(sid).stalls_after = None;
            zk.run(gap_ms);
        }
        assert_eq!(zk.host(3).first_role_ended_at, ended_at);
        assert!(ended_at.is_some() || zk.server(3).is_serving());
    }
}

#[test]
fn an_elected_leader_stays_if_its_disk_is_about_as_slow_as_the_others() {
    for (gap_ms, ended_at) in [(10, None), (400, None), (600, Some(1700))] {
        let mut zk = Ensemble::new();
        (1..=3).for_each(|sid| zk.host(sid).stalls_after = Some(1));
        zk.run(1200);
        (1..=2).for_each(|sid| zk.host(sid).stalls_after = None);
        zk.run(gap_ms);
        zk.host(3).stalls_after = None;
        zk.run(100);
        assert_eq!(zk.host(3).first_role_ended_at, ended_at);
    }
}

#[test]
fn two_slow_fsyncs_of_an_elected_leader_add_up_unless_its_followers_are_slow_too() {
    for own_ms in [310, 410, 610, 910] {
        for followers_ms in [0, own_ms] {
            let mut zk = Ensemble::new();
            (1..=3).for_each(|sid| zk.host(sid).stalls_after = Some(0));
            zk.run(own_ms);
            zk.host(3).stalls_after = Some(1);
            zk.run(followers_ms);
            (1..=2).for_each(|sid| zk.host(sid).stalls_after = None);
            zk.run(own_ms);
            zk.host(3).stalls_after = None;
            zk.run(100);
            let stays = 2 * own_ms - followers_ms < 1_000;
            assert_eq!(zk.step_down_s().is_none(), stays, "{own_ms} {followers_ms}");
        }
    }
}

#[test]
fn writes_of_the_last_role_do_not_add_to_the_fsyncs_of_an_elected_leader() {
    let mut zk = Ensemble::new();
    zk.run(0);
    zk.host(2).stalls_after = Some(0);
    zk.connect(1, 60_000);
    zk.run(10);
    zk.disconnect(3);
    zk.run(800);
    assert_eq!(zk.peer(2).state(), ServerState::Leading);
    assert_eq!(zk.peer(2).core.health.own_disk_delay_ms, 0);
}

#[test]
fn a_leader_that_reaches_only_a_minority_is_replaced() {
    for (cut_off, is_replaced) in [(&[2][..], false), (&[2, 3], true)] {
        let mut zk = Ensemble::with_five_voters();
        zk.run(300);
        zk.host(1).is_partitioned = true;
        zk.host(5).cut_off_from = cut_off.to_vec();
        zk.run(2000);
        assert!(zk.server(4).is_serving());
        assert_eq!(zk.peer(4).state() == ServerState::Leading, is_replaced);
    }
}

#[test]
fn an_elected_leader_without_voters_gives_up_and_stands_back_after_a_long_attempt() {
    for (attempt_ms, stands_back) in [(400, false), (900, true)] {
        let mut zk = Ensemble::new();
        zk.host(3).is_partitioned = true;
        assert!(!zk.peer(3).accepts_learners());
        zk.vote(1, 1);
        assert!(zk.peer(3).accepts_learners());
        zk.vote(2, 1);
        zk.run(attempt_ms);
        (1..=2).for_each(|sid| zk.report_unreachable(sid));
        assert_eq!(zk.peer(3).state(), ServerState::Looking);
        assert_eq!(zk.host(3).has_stood_back, stands_back);
    }
}

#[test]
fn the_attempt_limit_doubles_after_every_second_failure_up_to_the_connect_limit() {
    let mut zk = Ensemble::new();
    let peer = zk.peer(1);
    let first_ms = peer.dial_limit_ms();
    peer.core.now.instant = Instant(first_ms);
    let limits_ms = [(); 30].map(|()| {
        assert!(peer.core.record_failed_attempt());
        peer.dial_limit_ms()
    });
    assert_eq!(limits_ms[..4], [1, 2, 2, 4].map(|it| it * first_ms));
    assert_eq!(limits_ms[29], 20_000, "initLimit");
}

#[test]
fn a_stall_and_its_end_are_logged_once_and_a_transfer_logs_no_failure() {
    let scenario = || {
        let mut zk = Ensemble::new();
        zk.run(0);
        zk.host(3).stalls_after = Some(0);
        zk.connect(2, 60_000);
        zk.run(3000);
        zk.host(3).stalls_after = None;
        zk.run(300);
        zk.step(3, Input::HandOver);
    };
    let log = capture_log(scenario);
    let (_, after) = log.split_once("disk of this server is stalled").unwrap();
    assert_eq!(log.matches("WARN").count(), 1, "{log}");
    assert_eq!(after.matches("this server has recovered").count(), 1);
    assert!(!log.contains("transfer is not possible"), "{log}");
}

#[test]
fn a_new_leader_is_replaced_early_unless_a_follower_lacks_heartbeats() {
    for cut_after_ms in [0, 50, 99, 100, 400] {
        for apache_sid in [None, Some(1), Some(4)] {
            let mut zk = Ensemble::with_five_voters();
            if let Some(sid) = apache_sid {
                zk.host(sid).lacks_heartbeats = true;
            }
            zk.run(cut_after_ms);
            assert_eq!(zk.peer(5).state(), ServerState::Leading);
            zk.host(5).is_partitioned = true;
            zk.run(3000);
            let is_replaced = (1..5).any(|sid| zk.peer(sid).state() == ServerState::Leading);
            assert_eq!(is_replaced, apache_sid.is_none(), "{cut_after_ms} ms");
        }
    }
}
