//! Tests of the lookup of a learner's last commit in the leader's transaction log.

use zkd_proto::ids::LinkId;
use zkd_proto::record::quorum::packet::{CONFLICT, DIFF, SNAP};

use super::scripted_peer::*;
use super::*;
use crate::zab::leader::{Leader, LeaderInput};
use crate::zab::{BatchId, CommitLookup, LeaderReady, wire};

const LINK: LinkId = LinkId(3);

/// Returns a leader of epoch 4 whose memory starts at 3:5, and its output after the ACKEPOCH of a
/// learner that has committed `zxid`.
fn leader_with_learner(zxid: Zxid) -> (Leader, LeaderReady) {
    let known = history(3, 3, &[z(3, 5), z(3, 6)]);
    let mut leader = Leader::new(leader_config(1, 3), known, BatchId(1), NOW);
    let _ = connect(&mut leader, 2, info(2, 3));
    let _ = send_to_leader(&mut leader, 2, wire::ack_epoch(z(3, 6), Epoch(3)));
    assert!(send_to_leader(&mut leader, 2, ack(z(4, 0))).established);

    let _ = connect(&mut leader, 3, info(3, zxid.epoch().0));
    let state = wire::RejoinState {
        applied: zxid,
        holds_clients: false,
        committed: Some(zxid),
    };
    let ack = wire::ack_epoch_with_state(zxid, zxid.epoch(), Some(state));
    let ready = send_to_leader(&mut leader, 3, ack);
    (leader, ready)
}

fn step(leader: &mut Leader, input: LeaderInput) -> LeaderReady {
    leader.step(NOW, input);
    leader.ready()
}

fn first_packet(ready: &LeaderReady) -> Option<i32> {
    sent(&ready.send, 3).first().map(|(kind, _)| *kind)
}

#[test]
fn a_snap_waits_for_the_lookup_of_a_commit_from_before_the_leaders_memory() {
    for (is_missing, expected) in [(false, SNAP), (true, CONFLICT)] {
        let (mut leader, _) = leader_with_learner(z(2, 9));
        let ready = step(&mut leader, LeaderInput::TxnsRead(LINK, None));
        let lookup = CommitLookup {
            link: LINK,
            zxid: z(2, 9),
            until: z(3, 5),
        };
        assert_eq!(first_packet(&ready), None);
        assert_eq!(ready.lookups, [lookup]);

        let ready = step(&mut leader, LeaderInput::CommitLookedUp(LINK, is_missing));
        assert_eq!(first_packet(&ready), Some(expected));
        assert_eq!(ready.lookups, []);
    }
}

#[test]
fn a_learner_that_is_merely_behind_needs_no_lookup() {
    let diff = Vec::from_iter((1..=6).map(|counter| txn(z(3, counter))));
    for (zxid, txns, expected) in [(z(3, 1), None, SNAP), (z(2, 9), Some(diff), DIFF)] {
        let (mut leader, ready) = leader_with_learner(zxid);
        assert_eq!(ready.lookups, []);

        let ready = step(&mut leader, LeaderInput::TxnsRead(LINK, txns));
        assert_eq!(first_packet(&ready), Some(expected));
        assert_eq!(ready.lookups, []);
    }
}

#[test]
fn a_slow_lookup_is_given_up_without_losing_a_later_read() {
    let (mut leader, _) = leader_with_learner(z(2, 9));
    let _ = step(&mut leader, LeaderInput::TxnsRead(LINK, None));

    let deadline = leader.links[&LINK].silence_deadline.unwrap();
    leader.step(deadline, LeaderInput::Timeout);
    assert_eq!(first_packet(&leader.ready()), Some(SNAP));
    assert!(!leader.links[&LINK].has_obsolete_read);

    leader.step(deadline, LeaderInput::CommitLookedUp(LINK, true));
    assert_eq!(first_packet(&leader.ready()), None);
}
