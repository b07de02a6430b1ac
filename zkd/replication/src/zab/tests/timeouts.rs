//! Tests of the timeouts of leader and learner, and of what counts as a heartbeat.

use zkd_proto::ids::{ConnId, LinkId, SessionId};
use zkd_proto::record::quorum::packet;

use super::scripted_peer::*;
use super::*;
use crate::zab::leader::{Leader, LeaderInput, SyncRequestOrigin};
use crate::zab::learner::{Learner, LearnerInput};
use crate::zab::{BatchId, Revalidation, wire};

/// Advances up to `ticks` ticks, while the connections in `responsive` reply to every PING. Returns
/// the first connection that is closed, and the elapsed ticks.
fn first_closed(leader: &mut Leader, responsive: &[u64], ticks: u64) -> Option<(u64, u64)> {
    let begin = leader.now;
    (1..=2 * ticks).find_map(|half| {
        let now = begin + half * TICK_MS / 2;
        leader.step(now, LeaderInput::Timeout);
        let ready = leader.ready();
        for &link in responsive {
            for (_, ping) in sent(&ready.send, link) {
                leader.step(
                    now,
                    LeaderInput::Packet(LinkId(link), wire::ping_reply(ping, &[])),
                );
            }
        }
        ready.close.first().map(|link| (link.0, half / 2))
    })
}

#[test]
fn follower_that_pings_but_does_not_ack_times_out() {
    for (acked, closed) in [(2, None), (1, Some((3, 5))), (9, Some((3, 5)))] {
        let mut leader = serving_leader();
        leader.propose(txn(z(2, 1)));
        leader.propose(txn(z(2, 2)));
        assert_eq!(
            send_to_leader(&mut leader, 2, ack(z(2, 1))).committed.len(),
            1
        );
        let _ = send_to_leader(&mut leader, 2, ack(z(2, 2)));
        let _ = send_to_leader(&mut leader, 3, ack(z(2, acked)));
        assert_eq!(first_closed(&mut leader, &[2, 3], 20), closed, "{acked}");
    }
}

#[test]
fn a_slow_follower_is_closed_only_if_it_is_behind_the_quorum() {
    for (pace, closed) in [(1, None), (4, Some(3))] {
        let mut leader = serving_leader();
        (1..=200).for_each(|counter| leader.propose(txn(z(2, counter))));
        let batch = leader.ready().batch_id.unwrap();
        leader.step(NOW, LeaderInput::Wrote(batch));
        let first = (1..=40).find_map(|tick| {
            for (link, counter) in [(2, pace * tick), (3, tick)] {
                let input = LeaderInput::Packet(LinkId(link), ack(z(2, counter)));
                leader.step(leader.now, input);
            }
            first_closed(&mut leader, &[2, 3], 1)
        });
        assert_eq!(first.map(|(link, _)| link), closed);
    }
}

#[test]
fn timeout_starts_after_the_snapshot_is_sent() {
    let mut leader = leader(3);
    establish(&mut leader, &[2]);
    connect_empty_voter(&mut leader, 3, 2);
    let _ = send_to_leader(&mut leader, 3, wire::ack_epoch(Zxid::ZERO, Epoch(0)));
    // The learner cannot acknowledge a proposal that is queued after the snapshot.
    leader.propose(txn(z(2, 1)));
    let _ = send_to_leader(&mut leader, 2, ack(z(2, 1)));
    assert_eq!(first_closed(&mut leader, &[2], 30), None);
    leader.step(leader.now, LeaderInput::SnapshotSent(LinkId(3)));
    assert_eq!(first_closed(&mut leader, &[2], 30), Some((3, 10)));
}

#[test]
fn status_lists_identified_learners_and_their_sync_state() {
    let mut leader = serving_leader();
    join(&mut leader, 4, 4);
    leader.step(NOW, LeaderInput::Connected(LinkId(5)));
    let shown: Vec<_> = leader
        .learners()
        .iter()
        .map(|learner| learner.synced)
        .collect();
    assert_eq!(shown, [true, true, false]);
    for link in [2, 3] {
        leader.step(NOW, LeaderInput::Closed(LinkId(link)));
    }
    assert!(leader.ready().failed.is_some(), "4 has no vote");
}

#[test]
fn reply_to_an_unsent_ping_confirms_no_sync() {
    let mut leader = serving_leader();
    leader.queue_sync_request(SyncRequestOrigin::Local(ConnId(1)));
    let _ = send_to_leader(&mut leader, 2, wire::ping_reply(Zxid(i64::MAX), &[]));
    assert_eq!(leader.pending_syncs(), 1);
}

#[test]
fn later_epoch_of_a_non_voter_does_not_end_the_leadership() {
    let ready = connect(&mut serving_leader(), 9, info(9, 7));
    assert_eq!(
        (ready.failed, sent(&ready.send, 9)),
        (None, vec![(packet::LEADERINFO, z(2, 0))])
    );
}

#[test]
fn a_learner_waits_init_limit_until_newleader_and_sync_limit_from_then_on() {
    let stages = [
        learner(LearnerKind::Participant),
        syncing_learner(),
        serving_follower(),
    ];
    let waits = stages.map(|learner| {
        (
            learner.awaits_leader_info(),
            learner.poll_timeout().unwrap().0,
        )
    });
    assert_eq!(
        waits,
        [
            (true, 10 * TICK_MS),
            (false, 10 * TICK_MS),
            (false, 5 * TICK_MS)
        ]
    );
}

#[test]
fn stalled_leader_gives_followers_one_tick_to_reply() {
    let mut leader = serving_leader();
    assert_eq!(first_closed(&mut leader, &[2, 3], 20), None);
    // The followers keep sending packets, but reply to no PING.
    assert_eq!(first_closed(&mut leader, &[], 4), None);
    for ms in [TICK_MS / 2, 3 * TICK_MS / 2] {
        for link in [2, 3] {
            leader.step(leader.now, LeaderInput::Packet(LinkId(link), ack(z(2, 0))));
        }
        leader.step(leader.now + ms, LeaderInput::Timeout);
        assert_eq!(leader.ready().failed, None);
    }
}

#[test]
fn follower_keeps_its_id_only_by_its_own_ping_reply() {
    for (responsive, closed) in [(2, 9), (3, 2)] {
        let mut leader = serving_leader();
        let _ = connect(&mut leader, 9, info(2, 2));
        assert_eq!(
            first_closed(&mut leader, &[responsive], 2).map(|(link, _)| link),
            Some(closed)
        );
    }
    let mut leader = serving_leader();
    let _ = connect(&mut leader, 9, info(2, 2));
    assert_eq!(
        send_to_leader(&mut leader, 9, info(2, 2)).close,
        [LinkId(9)],
        "the second connection must wait for LEADERINFO"
    );
}

/// Returns the number of silent ticks after which the leader steps down, and the reason.
fn run_until_step_down(mut leader: Leader) -> (u64, String) {
    let ended = (1..200).find_map(|half| {
        leader.step(NOW + half * TICK_MS / 2, LeaderInput::Timeout);
        Some((half / 2, leader.ready().failed?))
    });
    ended.unwrap()
}

#[test]
fn follower_in_snap_counts_as_alive_for_init_plus_sync_limit() {
    let mut leader = leader(3);
    establish(&mut leader, &[2]);
    connect_empty_voter(&mut leader, 3, 2);
    let _ = send_to_leader(&mut leader, 3, wire::ack_epoch(Zxid::ZERO, Epoch(0)));
    assert_eq!(run_until_step_down(leader).0, 10 + 5 + 1);
}

#[test]
fn timeout_message_names_the_phase() {
    let stages = ["epoch from quorum", "epoch to be acked", "NEWLEADER"];
    for (steps, stage) in stages.into_iter().enumerate() {
        let mut leader = leader(3);
        leader.step(NOW, LeaderInput::Connected(LinkId(2)));
        for packet in [info(2, 1), ack_epoch()].into_iter().take(steps) {
            let _ = send_to_leader(&mut leader, 2, packet);
        }
        let (_, why) = run_until_step_down(leader);
        assert!(why.contains(stage), "{why}");
    }
}

#[test]
fn learner_has_a_separate_connect_timeout() {
    let config = LearnerConfig {
        connect_ms: 700,
        ..learner_config(2, LearnerKind::Participant)
    };
    let mut learner = Learner::new(config, history(1, 1, &[]), BatchId(1), NOW);
    learner.step(NOW + 700, LearnerInput::Timeout);
    assert!(learner.ready().failed.unwrap().ends_with("for 700 ms"));
}

#[test]
fn disconnected_learner_gets_no_revalidate_response() {
    let mut leader = serving_leader();
    for (link, responses) in [(2, 1), (9, 0)] {
        let request = Revalidation {
            link: LinkId(link),
            sid: ServerId(2),
            session: SessionId(7),
            timeout_ms: 4000,
        };
        leader.send_revalidation(&request, true);
        assert_eq!(leader.ready().send.len(), responses);
    }
}

#[test]
fn a_voter_that_had_accepted_the_epoch_ends_the_wait_for_a_slow_one() {
    for is_slow in [true, false] {
        let mut leader = leader(3);
        let _ = connect(&mut leader, 2, info(2, 1));
        let _ = connect(&mut leader, 3, info(3, 2));
        let _ = send_to_leader(&mut leader, 3, wire::ack_epoch(z(1, 1), Epoch::NONE));
        if !is_slow {
            let _ = send_to_leader(&mut leader, 2, ack_epoch());
        }
        assert_eq!(leader.has_spare_quorum(|_| false), is_slow);
    }
}

#[test]
fn a_learner_that_cannot_count_in_the_next_epoch_does_not_end_the_wait_for_a_slow_voter() {
    for (sid, last) in [(9, z(1, 1)), (3, Zxid::NONE)] {
        let mut leader = leader(3);
        let _ = connect(&mut leader, 2, info(2, 1));
        let _ = connect(&mut leader, 3, info(sid, 2));
        let _ = send_to_leader(&mut leader, 3, wire::ack_epoch(last, Epoch::NONE));
        assert_eq!(first_closed(&mut leader, &[], 5), None, "server {sid}");
    }
}

#[test]
fn a_follower_lags_once_a_proposal_stays_unacknowledged() {
    let mut leader = serving_leader();
    leader.propose(txn(z(2, 1)));
    let _ = send_to_leader(&mut leader, 2, ack(z(2, 1)));
    for (ticks, expected) in [(0, [false, false]), (4, [false, true])] {
        assert_eq!(first_closed(&mut leader, &[2, 3], ticks), None);
        let lagging: Vec<_> = leader
            .learner_health()
            .map(|learner| learner.is_lagging)
            .collect();
        assert_eq!(lagging, expected);
    }
}

#[test]
fn a_lagging_follower_is_behind_the_quorum_only_if_that_commits_without_it() {
    for is_committed in [false, true] {
        let mut leader = serving_leader();
        leader.propose(txn(z(2, 1)));
        let batch = leader.ready().batch_id.unwrap();
        leader.step(leader.now, LeaderInput::Wrote(batch));
        if is_committed {
            let _ = send_to_leader(&mut leader, 2, ack(z(2, 1)));
        }

        for (ticks, expected) in [(0, false), (4, is_committed)] {
            assert_eq!(first_closed(&mut leader, &[2, 3], ticks), None);
            let link = &leader.links[&LinkId(3)];
            assert_eq!(
                link.is_behind_quorum(leader.now, leader.last_committed()),
                expected
            );
        }
    }
}

#[test]
fn a_follower_less_than_sync_limit_behind_the_quorum_stays_connected() {
    let mut leader = serving_leader();
    for counter in 1..=4 {
        leader.propose(txn(z(2, counter)));
        let batch = leader.ready().batch_id.unwrap();
        leader.step(leader.now, LeaderInput::Wrote(batch));
        for (link, acked) in [(2, counter), (3, counter - 1)] {
            leader.step(
                leader.now,
                LeaderInput::Packet(LinkId(link), ack(z(2, acked))),
            );
        }
        assert_eq!(first_closed(&mut leader, &[2, 3], 4), None);
    }
}

#[test]
fn init_limit_restarts_when_a_synchronizing_learner_reads_data() {
    let mut leader = leader(3);
    establish(&mut leader, &[2]);
    join(&mut leader, 3, 3);
    assert_eq!(first_closed(&mut leader, &[2], 8), None);
    leader.step(leader.now, LeaderInput::Flushed(LinkId(3)));
    assert_eq!(first_closed(&mut leader, &[2], 30), Some((3, 10)));
}

#[test]
fn acks_keep_the_quorum_alive_only_until_the_first_ping_reply() {
    for (responsive, is_over) in [(&[][..], false), (&[2], true)] {
        let mut leader = leader(3);
        establish(&mut leader, &[2]);
        assert_eq!(first_closed(&mut leader, responsive, 1), None);
        for counter in 1..=10 {
            leader.propose(txn(z(2, counter)));
            leader.step(
                leader.now,
                LeaderInput::Packet(LinkId(2), ack(z(2, counter))),
            );
            first_closed(&mut leader, &[], 1);
        }
        assert_eq!(leader.is_over(), is_over);
    }
}

#[test]
fn disconnected_learner_gets_no_sync_or_lease_response() {
    for (is_closed, responses) in [(false, 2), (true, 0)] {
        let mut leader = serving_leader();
        // The learner's request waits behind this one, which needs a PING.
        leader.queue_sync_request(SyncRequestOrigin::Local(ConnId(1)));
        leader.queue_sync_request(SyncRequestOrigin::Learner(LinkId(3)));
        let reply = wire::ping_reply(sent(&leader.ready().send, 2)[0].1, &[]);
        if is_closed {
            leader.step(NOW, LeaderInput::Closed(LinkId(3)));
        }
        leader.send_lease_response(LinkId(3), &[]);
        let ready = send_to_leader(&mut leader, 2, reply);
        assert_eq!(sent(&ready.send, 3).len(), responses);
    }
}

#[test]
fn a_resigned_leader_neither_checks_its_quorum_nor_grants_leases() {
    let mut leader = serving_leader();
    let check = leader.begin_quorum_check(None).unwrap();
    leader.resign("test");
    assert!(!leader.poll_quorum_check(check));
    leader.send_lease_response(LinkId(2), &[]);
    assert_eq!(leader.ready().send, []);
}

#[test]
fn only_a_serving_learner_renews_leases() {
    let entries = [(SessionId(7), 4000)];
    for (mut learner, expected) in [
        (syncing_learner(), vec![]),
        (serving_follower(), vec![wire::lease(&entries)]),
    ] {
        learner.renew_leases(&entries);
        assert_eq!(packets(&learner.ready().send), expected);
    }
}
