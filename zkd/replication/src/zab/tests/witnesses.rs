//! Tests of the leader's rules for voters that may have forgotten.

use zkd_proto::ids::LinkId;
use zkd_proto::record::quorum::QuorumPacket;
use zkd_proto::record::quorum::packet::{CONFLICT, FOLLOWERINFO, LEADERINFO};
use zkd_state::quorum::{Roster, VoterFlags};

use super::scripted_peer::*;
use super::*;
use crate::zab::leader::{Leader, LeaderInput};
use crate::zab::{BatchId, Write, wire};

/// Returns a candidate that has served with all of its `voters`.
fn former_member(voters: i64) -> Leader {
    let mut config = leader_config(1, voters);
    config.coverage_rule.roster = Some(Roster::from_view(&view(voters)));
    Leader::new(config, history(1, 1, &[z(1, 1)]), BatchId(1), NOW)
}

fn info_with(sid: i64, accepted: i64, is_blank: bool, has_roster: bool) -> QuorumPacket {
    let flags = VoterFlags {
        is_blank,
        has_roster,
    };
    wire::learner_info_with_flags(FOLLOWERINFO, Epoch(accepted), ServerId(sid), 0, flags)
}

/// Returns true if the leader responds with CONFLICT to a server 3 that has committed `zxid`.
fn is_conflict(leader: &mut Leader, link: u64, has_roster: bool, zxid: Zxid) -> bool {
    let _ = connect(
        leader,
        link,
        info_with(3, zxid.epoch().0, false, has_roster),
    );
    let state = wire::RejoinState {
        applied: zxid,
        holds_clients: false,
        committed: Some(zxid),
    };
    let ack = wire::ack_epoch_with_state(zxid, zxid.epoch(), Some(state));
    let packets = sent(&send_to_leader(leader, link, ack).send, link);
    assert!(!packets.is_empty());
    packets == [(CONFLICT, zxid)]
}

#[test]
fn no_epoch_is_proposed_until_a_witness_connects() {
    for blank in [info(2, 0), info_with(2, 1, true, false)] {
        let mut leader = former_member(3);
        leader.step(NOW, LeaderInput::Connected(LinkId(2)));
        leader.step(NOW, LeaderInput::Packet(LinkId(2), blank));
        assert_eq!(leader.ready().write, []);
        assert_eq!(leader.missing_witnesses().unwrap().absent, [ServerId(3)]);

        leader.step(NOW, LeaderInput::Connected(LinkId(3)));
        leader.step(NOW, LeaderInput::Packet(LinkId(3), info(3, 1)));
        assert_eq!(leader.ready().write, [Write::AcceptedEpoch(Epoch(2))]);
    }
}

/// An Apache server has no flags, and may have accepted an epoch since it was emptied.
#[test]
fn discovery_needs_the_ackepoch_of_a_witness() {
    let mut leader = former_member(3);
    let _ = connect(&mut leader, 2, info(2, 1));
    let _ = send_to_leader(&mut leader, 2, wire::ack_epoch(Zxid::ZERO, Epoch(0)));
    assert!(leader.is_in_discovery());

    join(&mut leader, 3, 3);
    assert!(!leader.is_in_discovery());
}

#[test]
fn an_ackepoch_counts_only_while_its_connection_is_open() {
    for is_closed in [false, true] {
        let mut leader = leader(5);
        for sid in 2..=4 {
            let _ = connect(&mut leader, sid, info(sid.cast_signed(), 1));
        }
        let _ = send_to_leader(&mut leader, 2, ack_epoch());
        if is_closed {
            leader.step(NOW, LeaderInput::Closed(LinkId(2)));
        }
        let _ = send_to_leader(&mut leader, 3, ack_epoch());
        assert_eq!(leader.is_in_discovery(), is_closed);
    }
}

#[test]
fn a_late_blank_voter_waits_until_a_quorum_confirms_the_leader() {
    let mut leader = leader(3);
    join(&mut leader, 2, 2);
    assert_eq!(sent(&connect(&mut leader, 3, info(3, 0)).send, 3), []);

    let ready = send_to_leader(&mut leader, 2, ack(z(2, 0)));
    assert!(ready.established);
    assert_eq!(sent(&ready.send, 3), []);

    let (_, ping) = *sent(&ready.send, 2).last().unwrap();
    let ready = send_to_leader(&mut leader, 2, wire::ping_reply(ping, &[]));
    assert_eq!(sent(&ready.send, 3), [(LEADERINFO, z(2, 0))]);
}

#[test]
fn a_held_voter_is_spare_only_if_no_other_can_complete_the_quorum() {
    let mut leader = leader(3);
    let _ = connect(&mut leader, 2, info(2, 1));
    let _ = connect(&mut leader, 3, info(3, 0));
    assert!(!leader.has_spare_quorum(|_| false));

    let abstention = wire::ack_epoch(Zxid::NONE, Epoch(1));
    let _ = send_to_leader(&mut leader, 2, abstention);
    assert!(leader.has_spare_quorum(|_| false));
}

#[test]
fn a_commit_of_an_earlier_epoch_is_a_conflict_exactly_if_the_leader_lacks_it() {
    let known = [z(1, 1), z(1, 2), z(3, 1), z(3, 2)];
    for zxid in (1..=3).flat_map(|epoch| (1..=3).map(move |counter| z(epoch, counter))) {
        let mut leader = Leader::new(leader_config(1, 3), history(3, 3, &known), BatchId(1), NOW);
        let _ = connect(&mut leader, 2, info(2, 3));
        let _ = send_to_leader(&mut leader, 2, wire::ack_epoch(z(3, 2), Epoch(3)));
        assert!(send_to_leader(&mut leader, 2, ack(z(4, 0))).established);

        let is_missing = !known.contains(&zxid);
        assert_eq!(
            is_conflict(&mut leader, 3, true, zxid),
            is_missing,
            "{zxid}"
        );
    }
}

#[test]
fn a_commit_of_the_leaders_epoch_is_a_conflict_if_the_voter_never_followed_it() {
    for (has_followed, has_roster, expected) in [
        (false, true, true),
        (true, true, false),
        (false, false, false),
    ] {
        let mut leader = leader(3);
        establish(&mut leader, &[2]);
        if has_followed {
            join(&mut leader, 3, 3);
            leader.step(NOW, LeaderInput::Closed(LinkId(3)));
        }
        leader.propose(txn(z(2, 1)));
        let _ = send_to_leader(&mut leader, 2, ack(z(2, 1)));
        assert_eq!(is_conflict(&mut leader, 9, has_roster, z(2, 1)), expected);
    }
}
