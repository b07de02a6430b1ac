//! Tests of the timeouts of leader and learner, and of what counts as a heartbeat.

use super::by_hand::*;
use super::*;
use crate::ids::{LinkId, SessionId};
use crate::record::quorum::packet;
use crate::zab::leader::{Leader, LeaderInput, SyncFrom};
use crate::zab::learner::{Learner, LearnerInput};
use crate::zab::{Mark, Revalidation, wire};

/// Advances up to `ticks` ticks, while the connections in `responsive` reply to every PING. Returns
/// the first connection that is closed, and the elapsed ticks.
fn first_closed(leader: &mut Leader, awake: &[u64], ticks: u64) -> Option<(u64, u64)> {
    let begin = leader.now;
    (1..=2 * ticks).find_map(|half| {
        let now = begin + half * TICK_MS / 2;
        leader.step(now, LeaderInput::Timeout);
        let ready = leader.ready();
        for &link in awake {
            for (_, question) in sent(&ready.send, link) {
                leader.step(
                    now,
                    LeaderInput::Packet(LinkId(link), wire::ping_reply(question, &[])),
                );
            }
        }
        ready.close.first().map(|link| (link.0, half / 2))
    })
}

#[test]
fn a_follower_that_pings_and_does_not_acknowledge_is_given_up() {
    for (acked, closed) in [(2, None), (1, Some((3, 5))), (9, Some((3, 5)))] {
        let mut leader = reigning();
        leader.propose(txn(z(2, 1)));
        leader.propose(txn(z(2, 2)));
        assert_eq!(hear(&mut leader, 2, ack(z(2, 1))).committed.len(), 1);
        let _ = hear(&mut leader, 2, ack(z(2, 2)));
        let _ = hear(&mut leader, 3, ack(z(2, acked)));
        assert_eq!(first_closed(&mut leader, &[2, 3], 20), closed, "{acked}");
    }
}

#[test]
fn silence_counts_from_the_end_of_a_snapshot() {
    let mut leader = leader(3);
    establish(&mut leader, &[2]);
    let _ = connect(&mut leader, 3, info(3, 0));
    let _ = hear(&mut leader, 3, wire::ack_epoch(Zxid::ZERO, Epoch(0)));
    // The learner cannot acknowledge a proposal that is queued after the snapshot.
    leader.propose(txn(z(2, 1)));
    let _ = hear(&mut leader, 2, ack(z(2, 1)));
    assert_eq!(first_closed(&mut leader, &[2], 30), None);
    leader.step(leader.now, LeaderInput::SnapshotSent(LinkId(3)));
    assert_eq!(first_closed(&mut leader, &[2], 30), Some((3, 10)));
}

#[test]
fn learners_are_shown_once_they_are_known_and_as_synced_once_they_are() {
    let mut leader = reigning();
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
fn an_answer_to_a_question_that_was_never_asked_confirms_no_sync() {
    let mut leader = reigning();
    leader.sync(SyncFrom::Learner(LinkId(2)));
    let _ = hear(&mut leader, 2, wire::ping_reply(Zxid(i64::MAX), &[]));
    assert_eq!(leader.pending_syncs(), 1);
}

#[test]
fn the_promise_of_a_server_without_a_vote_ends_no_reign() {
    let ready = connect(&mut reigning(), 9, info(9, 7));
    assert_eq!(
        (ready.failed, sent(&ready.send, 9)),
        (None, vec![(packet::LEADERINFO, z(2, 0))])
    );
}

#[test]
fn a_learner_waits_init_limit_until_newleader_and_sync_limit_from_then_on() {
    let stages = [learner(LearnerKind::Participant), syncing(), following()];
    let waits = stages.map(|learner| (learner.awaits_leader(), learner.poll_timeout().unwrap().0));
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
fn a_leader_that_slept_gives_its_followers_a_tick_to_answer() {
    let mut leader = reigning();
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
fn only_its_own_answer_keeps_a_followers_id_from_a_newcomer() {
    for (awake, closed) in [(2, 9), (3, 2)] {
        let mut leader = reigning();
        let _ = connect(&mut leader, 9, info(2, 2));
        assert_eq!(
            first_closed(&mut leader, &[awake], 2).map(|(link, _)| link),
            Some(closed)
        );
    }
    let mut leader = reigning();
    let _ = connect(&mut leader, 9, info(2, 2));
    assert_eq!(
        hear(&mut leader, 9, info(2, 2)).close,
        [LinkId(9)],
        "the second connection must wait for LEADERINFO"
    );
}

/// Returns the number of silent ticks after which the leader steps down, and the reason.
fn end_of(mut leader: Leader) -> (u64, String) {
    let ended = (1..200).find_map(|half| {
        leader.step(NOW + half * TICK_MS / 2, LeaderInput::Timeout);
        Some((half / 2, leader.ready().failed?))
    });
    ended.unwrap()
}

#[test]
fn a_follower_that_takes_the_tree_keeps_a_leader_for_both_limits() {
    let mut leader = leader(3);
    establish(&mut leader, &[2]);
    let _ = connect(&mut leader, 3, info(3, 0));
    let _ = hear(&mut leader, 3, wire::ack_epoch(Zxid::ZERO, Epoch(0)));
    assert_eq!(end_of(leader).0, 10 + 5 + 1);
}

#[test]
fn a_leader_says_what_it_waited_for() {
    let stages = ["epoch from quorum", "epoch to be acked", "NEWLEADER"];
    for (steps, stage) in stages.into_iter().enumerate() {
        let mut leader = leader(3);
        leader.step(NOW, LeaderInput::Connected(LinkId(2)));
        for packet in [info(2, 1), ack_epoch()].into_iter().take(steps) {
            let _ = hear(&mut leader, 2, packet);
        }
        let (_, why) = end_of(leader);
        assert!(why.contains(stage), "{why}");
    }
}

#[test]
fn a_learner_has_a_limit_of_its_own_for_connecting() {
    let config = LearnerConfig {
        connect_ms: 700,
        ..learner_config(2, LearnerKind::Participant)
    };
    let mut learner = Learner::new(config, history(1, 1, &[]), Mark(1), NOW);
    learner.step(NOW + 700, LearnerInput::Timeout);
    assert!(learner.ready().failed.unwrap().ends_with("for 700 ms"));
}

#[test]
fn a_question_of_a_learner_that_has_gone_is_not_answered() {
    let mut leader = reigning();
    for (link, answers) in [(2, 1), (9, 0)] {
        let question = Revalidation {
            link: LinkId(link),
            sid: ServerId(2),
            session: SessionId(7),
            timeout_ms: 4000,
        };
        leader.answer_revalidation(&question, true);
        assert_eq!(leader.ready().send.len(), answers);
    }
}
