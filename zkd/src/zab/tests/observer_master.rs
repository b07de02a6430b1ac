//! Tests of an observer master with one scripted observer.

use super::by_hand::*;
use super::*;
use crate::ids::{LinkId, SessionId};
use crate::record::quorum::{QuorumPacket, packet};
use crate::zab::observer_master::ObserverMaster;
use crate::zab::{Asked, wire};

const LINK: LinkId = LinkId(4);

fn says(master: &mut ObserverMaster, packet: QuorumPacket) -> Option<Asked> {
    master.on_packet(LINK, packet, &following(), &view(3))
}

fn told(master: &mut ObserverMaster) -> Vec<i32> {
    let sent = sent(&std::mem::take(&mut master.send), LINK.0);
    sent.into_iter().map(|(kind, _)| kind).collect()
}

/// Returns an observer master whose observer has reported `last` in its ACKEPOCH.
fn master(last: Zxid) -> ObserverMaster {
    let mut master = ObserverMaster::default();
    master.on_connected(NOW, LINK);
    says(
        &mut master,
        wire::learner_info(packet::OBSERVERINFO, Epoch(1), ServerId(4), 0),
    );
    assert_eq!(told(&mut master), [packet::LEADERINFO]);
    says(&mut master, wire::ack_epoch(last, Epoch(1)));
    master
}

#[test]
fn an_observer_is_brought_up_to_date_informed_and_heard() {
    let mut master = master(z(1, 1));
    master.inform(&txn(z(2, 1)), None);
    says(&mut master, ack(z(2, 1)));
    assert_eq!(
        told(&mut master),
        [packet::DIFF, packet::NEWLEADER, packet::INFORM]
    );
    says(&mut master, ack(z(2, 0)));
    master.ping(&following());
    assert_eq!(told(&mut master), [packet::UPTODATE, packet::PING]);
    let asked = says(&mut master, wire::revalidate(SessionId(7), 4000));
    assert!(matches!(asked, Some(Asked::Revalidation(asked)) if asked.sid == ServerId(4)));
    master.on_closed(LINK);
    assert_eq!(master.links().count(), 0);
}

#[test]
fn newleader_follows_what_is_committed_while_a_snapshot_is_sent() {
    let mut master = master(Zxid::ZERO);
    master.inform(&txn(z(2, 1)), None);
    master.on_snapshot_sent(LINK, &following(), &view(3));
    assert_eq!(
        told(&mut master),
        [packet::SNAP, packet::INFORM, packet::NEWLEADER]
    );
}

#[test]
fn one_that_knows_more_is_sent_away() {
    assert_eq!(
        [z(2, 0), z(2, 1)].map(|last| master(last).close.len()),
        [0, 1]
    );
}

#[test]
fn one_that_is_silent_is_given_up() {
    for (acked, ticks) in [(z(1, 1), 10), (z(2, 0), 5)] {
        let (mut master, mut follower) = (master(z(1, 1)), following());
        says(&mut master, ack(acked));
        master.on_heard(NOW + 7, LINK);
        for late in [0, 1] {
            follower.now = NOW + 7 + ticks * TICK_MS + late;
            master.ping(&follower);
            assert_eq!(master.close.len() as u64, late);
        }
    }
}
