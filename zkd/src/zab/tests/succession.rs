//! Tests of a leader with scripted learners: reconfiguration, leader transfer and the oracle.

use super::by_hand::*;
use super::*;
use crate::ids::LinkId;
use crate::record::quorum::packet;
use crate::zab::leader::{Leader, LeaderInput};
use crate::zab::{Ending, Mark, Outgoing, wire};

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
    Leader::new(config, history(1, 1, &[z(1, 1)]), Mark(1), NOW)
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
        assert!(!leader.is_synced(next.verifier()), "3 is not up to date");
        establish(&mut leader, &[4]);
        assert!(leader.is_synced(next.verifier()));
        establish(&mut leader, &[5]);
        leader.propose_view(txn(z(2, 1)), next.clone());
        let activated = acks.map(|link| hear(&mut leader, link, ack(z(2, 1))).activated);
        assert_eq!(activated, [None, None, Some(next)]);
    }
}

#[test]
fn a_leader_that_is_removed_or_moved_names_a_member_that_has_the_change() {
    for (servers, heir) in [
        (&[(1, 1), (2, 2)][..], 1),
        (&[(1, 9), (2, 2)], 2),
        (&[(2, 2)], 2),
        (&[(1, 9)], 1),
    ] {
        let mut leader = reigning();
        leader.propose_view(txn(z(2, 1)), ensemble(servers, z(2, 1)));
        let send = [3, 2]
            .map(|link| hear(&mut leader, link, ack(z(2, 1))).send)
            .concat();
        let commit = wire::activate(packet::COMMITANDACTIVATE, z(2, 1), ServerId(heir), &[]);
        assert!(
            send.contains(&(LinkId(2), Outgoing::Packet(commit))),
            "{servers:?}"
        );
        assert_eq!(
            leader.ending(),
            (heir != 1).then_some(Ending::Deposed(Some(ServerId(heir))))
        );
    }
}

#[test]
fn an_inherited_change_comes_into_force_with_the_epoch() {
    for (servers, ending) in [
        ([(1, 1), (3, 3)], None),
        ([(2, 2), (3, 3)], Some(Ending::Deposed(None))),
    ] {
        let next = ensemble(&servers, z(1, 1));
        let mut leader = inheriting(next.clone());
        assert_eq!(leader.offered_view(), &next);
        assert_eq!(
            connect(&mut leader, 9, info(2, 1)).close,
            [LinkId(9)],
            "the learner has missed the previous reconfiguration"
        );
        assert!(!leader.is_established());
        assert_eq!(establish(&mut leader, &[2, 3]), Some(next));
        assert_eq!(leader.ending(), ending);
    }
}

#[test]
fn only_a_joiner_without_more_txns_is_forgiven_a_later_epoch() {
    for (sid, last, is_taken) in [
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
        let ready = hear(&mut leader, sid, wire::ack_epoch(last, Epoch(2)));
        assert_eq!(ready.close.is_empty(), is_taken, "{sid} {last}");
    }
}

#[test]
fn an_ensemble_that_can_change_gets_the_version_of_its_first_epoch() {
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
fn the_heir_is_who_has_most_when_all_is_committed() {
    assert!(!leader(3).hand_over(NOW));
    let mut leader = reigning();
    leader.propose(txn(z(2, 1)));
    assert!(leader.hand_over(NOW));
    assert_eq!(hear(&mut leader, 2, ack(z(2, 1))).committed.len(), 1);
    leader.step(NOW + 1, LeaderInput::Timeout);
    assert!(leader.ready().failed.is_some());
    assert_eq!(leader.ending(), Some(Ending::HandOver(ServerId(2))));
}

#[test]
fn the_oracle_lets_one_of_two_go_on_alone_but_not_change_the_ensemble() {
    for (next_view, serves) in [(None, true), (Some(view(3).at_version(5)), false)] {
        let mut leader = leader_of(LeaderConfig {
            next_view,
            ..leader_config(1, 2)
        });
        leader.step(NOW, LeaderInput::Oracle(true));
        assert_eq!(written(&mut leader).established, serves);
        leader.step(NOW, LeaderInput::Oracle(false));
        assert_eq!(leader.ready().failed.is_some(), serves);
    }
}

#[test]
fn a_leader_that_resigns_keeps_nothing_that_its_disk_never_got() {
    let mut leader = reigning();
    leader.propose(txn(z(2, 1)));
    leader.resign("its znodes are wrong");
    leader.on_unnumbered();
    assert_eq!(leader.ending(), None);
    assert_eq!(leader.ready().failed.unwrap(), "its znodes are wrong");
    assert_eq!(leader.into_history().0.last_zxid, z(1, 1));
}

#[test]
fn a_commit_that_was_never_handed_out_is_left_to_the_next_role_once() {
    let mut leader = reigning();
    leader.propose(txn(z(2, 1)));
    let _ = written(&mut leader);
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
fn a_reign_that_goes_on_by_the_oracle_does_not_begin_again() {
    let mut leader = leader(2);
    establish(&mut leader, &[2]);
    leader.step(NOW, LeaderInput::Oracle(true));
    leader.step(NOW, LeaderInput::Closed(LinkId(2)));
    let ready = written(&mut leader);
    assert!(leader.is_established() && !ready.established && ready.failed.is_none());
}
