//! Tests of a leader with scripted learners: reconfiguration, leader transfer and the oracle.

use zkd_proto::ids::LinkId;
use zkd_proto::record::quorum::packet;

use super::scripted_peer::*;
use super::*;
use crate::zab::leader::{Leader, LeaderInput};
use crate::zab::{BatchId, Outgoing, StepDownReason, wire};

/// Returns a configuration from pairs of server id and last address byte.
fn ensemble(servers: &[(i64, i64)], version: Zxid) -> View {
    let lines = servers
        .iter()
        .map(|(id, at)| format!("server.{id}=10.0.0.{at}:2888:3888\n"));
    View::parse(&lines.collect::<String>())
        .unwrap()
        .at_version(version.0)
}

fn leader_of(config: LeaderConfig) -> Leader {
    Leader::new(config, history(1, 1, &[z(1, 1)]), BatchId(1), NOW)
}

/// Returns a leader of three voters that inherits the pending configuration `next`.
fn inheriting(next: View) -> Leader {
    leader_of(LeaderConfig {
        view: view(3).at_version(5),
        next_view: Some(next),
        ..leader_config(1, 3)
    })
}

#[test]
fn a_change_needs_a_quorum_of_both_ensembles() {
    for acks in [[2, 2, 4], [4, 5, 2]] {
        let (mut leader, next) = (leader(3), view(5).at_version(z(2, 1).0));
        establish(&mut leader, &[2]);
        join(&mut leader, 3, 3);
        assert!(
            !leader.has_synced_quorum(next.verifier()),
            "3 is not up to date"
        );
        establish(&mut leader, &[4]);
        assert!(leader.has_synced_quorum(next.verifier()));
        establish(&mut leader, &[5]);
        leader.propose_view(txn(z(2, 1)), next.clone());
        let activated = acks.map(|link| send_to_leader(&mut leader, link, ack(z(2, 1))).activated);
        assert_eq!(activated, [None, None, Some(next)]);
    }
}

#[test]
fn a_leader_that_is_removed_or_moved_names_a_member_that_has_the_change() {
    for (servers, successor) in [
        (&[(1, 1), (2, 2)][..], 1),
        (&[(1, 9), (2, 2)], 2),
        (&[(2, 2)], 2),
        (&[(1, 9)], 1),
    ] {
        let mut leader = serving_leader();
        leader.propose_view(txn(z(2, 1)), ensemble(servers, z(2, 1)));
        let send = [3, 2]
            .map(|link| send_to_leader(&mut leader, link, ack(z(2, 1))).send)
            .concat();
        let commit =
            wire::activate_packet(packet::COMMITANDACTIVATE, z(2, 1), ServerId(successor), &[]);
        assert!(
            send.contains(&(LinkId(2), Outgoing::Packet(commit))),
            "{servers:?}"
        );
        assert_eq!(
            leader.step_down_reason(),
            (successor != 1).then_some(StepDownReason::Deposed(Some(ServerId(successor))))
        );
    }
}

#[test]
fn inherited_change_is_activated_with_the_epoch() {
    for (servers, step_down) in [
        ([(1, 1), (3, 3)], None),
        ([(2, 2), (3, 3)], Some(StepDownReason::Deposed(None))),
    ] {
        let next = ensemble(&servers, z(1, 1));
        let mut leader = inheriting(next.clone());
        assert_eq!(leader.newleader_view(), &next);
        assert_eq!(
            connect(&mut leader, 9, info(2, 1)).close,
            [LinkId(9)],
            "the learner has missed the previous reconfiguration"
        );
        assert!(!leader.is_established());
        assert_eq!(establish(&mut leader, &[2, 3]), Some(next));
        assert_eq!(leader.step_down_reason(), step_down);
    }
}

#[test]
fn later_epoch_is_tolerated_only_for_a_joiner_without_more_txns() {
    for (sid, last, is_admitted) in [
        (4, z(1, 1), true),
        (4, z(0, 1), true),
        (4, z(1, 2), false),
        (2, z(1, 1), false),
        (9, z(1, 1), false),
    ] {
        let mut leader = inheriting(view(4).at_version(z(1, 1).0));
        for sid in [2, 4, 9] {
            let info = wire::learner_info(packet::FOLLOWERINFO, Epoch(2), ServerId(sid), 5);
            let _ = connect(&mut leader, sid.unsigned_abs(), info);
        }
        let ready = send_to_leader(&mut leader, sid, wire::ack_epoch(last, Epoch(2)));
        assert_eq!(ready.close.is_empty(), is_admitted, "{sid} {last}");
    }
}

#[test]
fn dynamic_configuration_gets_the_version_of_its_first_epoch() {
    let mut leader = leader_of(LeaderConfig {
        is_dynamic: true,
        ..leader_config(1, 3)
    });
    assert_eq!(
        establish(&mut leader, &[2]),
        Some(view(3).at_version(z(2, 0).0))
    );
}

#[test]
fn transfer_picks_the_most_up_to_date_follower() {
    assert!(!leader(3).start_transfer(NOW));
    let mut leader = serving_leader();
    leader.propose(txn(z(2, 1)));
    assert!(leader.start_transfer(NOW));
    assert_eq!(
        send_to_leader(&mut leader, 2, ack(z(2, 1))).committed.len(),
        1
    );
    leader.step(NOW + 1, LeaderInput::Timeout);
    assert!(leader.ready().failed.is_some());
    assert_eq!(
        leader.step_down_reason(),
        Some(StepDownReason::HandOver(ServerId(2)))
    );
}

#[test]
fn oracle_allows_leading_alone_but_not_reconfiguring() {
    for (next_view, serves) in [(None, true), (Some(view(3).at_version(5)), false)] {
        let mut leader = leader_of(LeaderConfig {
            next_view,
            ..leader_config(1, 2)
        });
        leader.step(NOW, LeaderInput::Oracle(true));
        assert_eq!(flush_writes(&mut leader).established, serves);
        leader.step(NOW, LeaderInput::Oracle(false));
        assert_eq!(leader.ready().failed.is_some(), serves);
    }
}

#[test]
fn resigning_drops_unsubmitted_writes() {
    let mut leader = serving_leader();
    leader.propose(txn(z(2, 1)));
    leader.resign("its znodes are wrong");
    leader.on_zxids_exhausted();
    assert_eq!(leader.step_down_reason(), None);
    assert_eq!(leader.ready().failed.unwrap(), "its znodes are wrong");
    assert_eq!(leader.into_history().0.last_zxid, z(1, 1));
}

#[test]
fn undelivered_commit_is_passed_to_the_next_role_once() {
    let mut leader = serving_leader();
    leader.propose(txn(z(2, 1)));
    let _ = flush_writes(&mut leader);
    leader.step(NOW, LeaderInput::Packet(LinkId(2), ack(z(2, 1))));
    let (history, tail, _) = leader.into_history();
    let kept: Vec<_> = history
        .committed
        .after(Zxid::ZERO)
        .map(|txn| txn.zxid)
        .collect();
    assert_eq!((kept, tail), (vec![z(1, 1), z(2, 1)], vec![txn(z(2, 1))]));
}

#[test]
fn continuing_by_the_oracle_does_not_reestablish_the_epoch() {
    let mut leader = leader(2);
    establish(&mut leader, &[2]);
    leader.step(NOW, LeaderInput::Oracle(true));
    leader.step(NOW, LeaderInput::Closed(LinkId(2)));
    let ready = flush_writes(&mut leader);
    assert!(leader.is_established() && !ready.established && ready.failed.is_none());
}
