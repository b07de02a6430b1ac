//! Tests of the leader's view of joining learners, including those that are ahead of it.

use zkd_proto::ids::LinkId;
use zkd_proto::record::quorum::packet::{FOLLOWERINFO, LEADERINFO, OBSERVERINFO};

use super::scripted_peer::*;
use super::*;
use crate::zab::leader::{Leader, LeaderInput};
use crate::zab::{Conflict, wire};

/// Returns the established leader of three voters in epoch 2. Server 3 is not connected.
fn leader_with_one_follower() -> Leader {
    let mut leader = leader(3);
    establish(&mut leader, &[2]);
    leader
}

#[test]
fn leader_reports_what_the_epoch_waits_for() {
    let mut leader = leader(3);
    leader.step(NOW, LeaderInput::Connected(LinkId(2)));
    for (packet, is_in_discovery, is_follower_storing, is_synced) in [
        (info(2, 1), true, false, false),
        (ack_epoch(), false, true, false),
        (ack(z(2, 0)), false, false, true),
    ] {
        let _ = send_to_leader(&mut leader, 2, packet);
        assert_eq!(leader.is_in_discovery(), is_in_discovery);
        assert_eq!(leader.waits_only_for_own_disk(), !is_follower_storing);
        assert_eq!(leader.is_learner_synced(ServerId(2)), is_synced);
        assert!(leader.has_or_adopts_history(ServerId(2)));
    }
}

#[test]
fn a_late_follower_has_the_history_only_after_its_ack_of_newleader() {
    let mut leader = leader_with_one_follower();
    join(&mut leader, 3, 3);
    assert!(!leader.has_or_adopts_history(ServerId(3)));
    let _ = send_to_leader(&mut leader, 3, ack(z(2, 0)));
    assert!(leader.has_or_adopts_history(ServerId(3)));
}

#[test]
fn a_later_epoch_ends_a_leadership_that_is_not_established() {
    let mut leader = leader(3);
    join(&mut leader, 2, 2);
    let reason = connect(&mut leader, 3, info(3, 9)).failed.unwrap();
    assert!(reason.contains("server 3 has accepted epoch 9"), "{reason}");
}

#[test]
fn a_later_epoch_of_a_quorum_ends_an_established_leadership() {
    let mut leader = leader_with_one_follower();
    assert_eq!(connect(&mut leader, 3, info(3, 9)).failed, None);
    let _ = connect(&mut leader, 4, info(2, 9));
    leader.step(NOW, LeaderInput::Closed(LinkId(2)));
    let reason = leader.ready().failed.unwrap();
    assert!(reason.contains("server 2 has accepted epoch 9"), "{reason}");
}

#[test]
fn a_voter_with_a_later_epoch_gets_leaderinfo_once_a_quorum_confirms_the_leader() {
    for (is_closed, expected) in [(false, &[(LEADERINFO, z(2, 0))][..]), (true, &[])] {
        let mut leader = leader_with_one_follower();
        let ready = connect(&mut leader, 3, info(3, 9));
        assert_eq!(sent(&ready.send, 3), []);
        if is_closed {
            leader.step(NOW, LeaderInput::Closed(LinkId(3)));
        }
        let reply = wire::ping_reply(sent(&ready.send, 2)[0].1, &[]);
        let ready = send_to_leader(&mut leader, 2, reply);
        assert_eq!(sent(&ready.send, 3), expected);
    }
}

#[test]
fn a_newer_configuration_closes_the_connection_unless_the_epoch_is_a_conflict() {
    for (mut leader, kind, accepted, is_conflict) in [
        (leader_with_one_follower(), FOLLOWERINFO, 3, true),
        (leader_with_one_follower(), FOLLOWERINFO, 2, false),
        (leader_with_one_follower(), OBSERVERINFO, 3, false),
        (leader(3), FOLLOWERINFO, 3, false),
    ] {
        let newer = wire::learner_info(kind, Epoch(accepted), ServerId(3), 1 << 40);
        assert_eq!(connect(&mut leader, 3, newer).close.is_empty(), is_conflict);
        assert_eq!(leader.take_conflicts().len(), usize::from(is_conflict));
    }
}

#[test]
fn only_a_voter_beyond_the_last_proposal_is_a_conflict() {
    for (sid, last, is_conflict) in [(3, z(2, 2), true), (3, z(2, 1), false), (9, z(2, 2), false)] {
        let mut leader = leader_with_one_follower();
        leader.propose(txn(z(2, 1)));
        let _ = connect(&mut leader, 3, info(sid, 2));
        let _ = send_to_leader(&mut leader, 3, wire::ack_epoch(last, Epoch::NONE));
        let expected = is_conflict.then_some(Conflict::LaterZxid(ServerId(sid), last));
        assert_eq!(leader.take_conflicts(), expected.as_slice());
    }
}

/// Safety does not depend on the election: such a leader would discard committed transactions.
#[test]
fn a_wrongly_elected_leader_synchronizes_no_learner() {
    for (last, current) in [(z(1, 2), 1), (z(1, 0), 2)] {
        let mut leader = leader(5);
        for sid in [2_u8, 3] {
            let _ = connect(&mut leader, sid.into(), info(sid.into(), 2));
        }
        assert_eq!(send_to_leader(&mut leader, 2, ack_epoch()).send, []);
        let ready = send_to_leader(&mut leader, 3, wire::ack_epoch(last, Epoch(current)));
        assert_eq!((ready.send, ready.close), (vec![], vec![LinkId(3)]));
        // The rejected voter reconnects. It has accepted the epoch by now, and still cannot count.
        let _ = connect(&mut leader, 4, info(3, 3));
        let ready = send_to_leader(&mut leader, 4, wire::ack_epoch(last, Epoch::NONE));
        assert_eq!(ready.send, []);
        leader.step(NOW + TICK_MS, LeaderInput::Timeout);
        assert!(leader.is_in_discovery() && leader.has_spare_quorum(|_| false));
        assert_eq!(leader.into_history().0.current_epoch, Epoch(1));
    }
}
