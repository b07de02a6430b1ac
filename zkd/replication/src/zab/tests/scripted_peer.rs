//! Helpers to test one state machine against a scripted peer, packet by packet.

use zkd_proto::ids::LinkId;
use zkd_proto::record::quorum::{QuorumPacket, packet};
use zkd_proto::time::Instant;

use super::*;
use crate::zab::leader::{Leader, LeaderInput};
use crate::zab::learner::{Learner, LearnerInput};
use crate::zab::{BatchId, LeaderReady, LearnerReady, Outgoing, Write, wire};

pub(super) const NOW: Instant = Instant(0);

pub(super) fn leader(voters: i64) -> Leader {
    let history = history(1, 1, &[z(1, 1)]);
    Leader::new(leader_config(1, voters), history, BatchId(1), NOW)
}

pub(super) fn send_to_leader(leader: &mut Leader, link: u64, packet: QuorumPacket) -> LeaderReady {
    leader.step(NOW, LeaderInput::Packet(LinkId(link), packet));
    flush_writes(leader)
}

/// Completes all of the leader's write batches and returns its combined output.
pub(super) fn flush_writes(leader: &mut Leader) -> LeaderReady {
    let mut ready = leader.ready();
    while let Some(batch_id) = ready.batch_id.take() {
        leader.step(NOW, LeaderInput::Wrote(batch_id));
        let more = leader.ready();
        ready.batch_id = more.batch_id;
        ready.send.extend(more.send);
        ready.close.extend(more.close);
        ready.notes.extend(more.notes);
        ready.committed.extend(more.committed);
        ready.established |= more.established;
        ready.activated = ready.activated.or(more.activated);
        ready.failed = ready.failed.or(more.failed);
    }
    ready
}

pub(super) fn info(sid: i64, accepted: i64) -> QuorumPacket {
    wire::learner_info(packet::FOLLOWERINFO, Epoch(accepted), ServerId(sid), 0)
}

pub(super) fn ack_epoch() -> QuorumPacket {
    wire::ack_epoch(z(1, 1), Epoch(1))
}

pub(super) fn ack(zxid: Zxid) -> QuorumPacket {
    QuorumPacket::without_payload(packet::ACK, zxid)
}

pub(super) fn connect(leader: &mut Leader, link: u64, packet: QuorumPacket) -> LeaderReady {
    leader.step(NOW, LeaderInput::Connected(LinkId(link)));
    send_to_leader(leader, link, packet)
}

/// Brings the empty voter `sid` up to LEADERINFO. `follower` confirms the established leader.
pub(super) fn connect_empty_voter(leader: &mut Leader, sid: u64, follower: u64) {
    let ready = connect(leader, sid, info(sid.cast_signed(), 0));
    assert_eq!(sent(&ready.send, sid), []);
    let reply = wire::ping_reply(sent(&ready.send, follower)[0].1, &[]);
    let ready = send_to_leader(leader, follower, reply);
    assert_eq!(sent(&ready.send, sid)[0].0, packet::LEADERINFO);
}

/// Brings a follower up to NEWLEADER.
pub(super) fn join(leader: &mut Leader, link: u64, sid: i64) {
    let ready = connect(leader, link, info(sid, 1));
    assert!(ready.close.is_empty(), "{:?}", ready.notes);
    let ready = send_to_leader(leader, link, ack_epoch());
    assert!(ready.close.is_empty(), "{:?}", ready.notes);
}

pub(super) fn learner(kind: LearnerKind) -> Learner {
    let mut learner = Learner::new(
        learner_config(2, kind),
        history(1, 1, &[z(1, 1)]),
        BatchId(1),
        NOW,
    );
    learner.step(NOW, LearnerInput::Connected);
    assert_eq!(learner.ready().send.len(), 1);
    learner
}

pub(super) fn send_to_learner(learner: &mut Learner, packet: QuorumPacket) -> LearnerReady {
    learner.step(NOW, LearnerInput::Packet(packet));
    learner.ready()
}

pub(super) fn bare(kind: i32, zxid: Zxid) -> QuorumPacket {
    QuorumPacket::without_payload(kind, zxid)
}

pub(super) fn proposal(zxid: Zxid) -> QuorumPacket {
    QuorumPacket::with_payload(packet::PROPOSAL, zxid, txn(zxid).txn)
}

/// Returns a learner that has accepted epoch 2.
pub(super) fn accepted_learner() -> Learner {
    let mut learner = learner(LearnerKind::Participant);
    let ready = send_to_learner(&mut learner, wire::leader_info(Epoch(2)));
    assert_eq!(ready.write, [Write::AcceptedEpoch(Epoch(2))]);
    assert!(ready.send.is_empty());
    assert_eq!(packets(&ready.send_after_write), [ack_epoch()]);
    learner.step(NOW, LearnerInput::Wrote(ready.batch_id.unwrap()));
    learner
}

pub(super) fn syncing_learner() -> Learner {
    let mut learner = accepted_learner();
    let ready = send_to_learner(&mut learner, bare(packet::DIFF, z(1, 1)));
    assert!(ready.failed.is_none());
    learner
}

/// Takes `followers` through all phases to epoch 2, each on the connection with its id. Returns the
/// configuration that this activates, if any.
pub(super) fn establish(leader: &mut Leader, followers: &[i64]) -> Option<View> {
    let version = leader.config.view.version();
    for &sid in followers {
        let info = wire::learner_info(packet::FOLLOWERINFO, Epoch(1), ServerId(sid), version);
        let _ = connect(leader, sid.unsigned_abs(), info);
    }
    let mut activated = None;
    for packet in [ack_epoch(), ack(z(2, 0))] {
        for sid in followers {
            activated =
                activated.or(send_to_leader(leader, sid.unsigned_abs(), packet.clone()).activated);
        }
    }
    activated
}

/// Returns the established leader of three voters, with both followers connected.
pub(super) fn serving_leader() -> Leader {
    let mut leader = leader(3);
    establish(&mut leader, &[2, 3]);
    assert!(leader.is_established());
    leader
}

/// Returns the kind and zxid of each packet sent on one connection.
pub(super) fn sent(all: &[(LinkId, Outgoing)], link: u64) -> Vec<(i32, Zxid)> {
    let all = without_runs(all);
    let on_link = all.iter().filter(|(to, _)| *to == LinkId(link));
    on_link
        .map(|(_, outgoing)| match outgoing {
            Outgoing::Packet(packet) => (packet.kind, packet.zxid),
            Outgoing::Run(_) => unreachable!("the runs were split"),
            Outgoing::Flush => unreachable!("no test fills a quarter of the window"),
            Outgoing::Snapshot(zxid) => (packet::SNAP, *zxid),
        })
        .collect()
}

/// Returns a follower that serves in epoch 2.
pub(super) fn serving_follower() -> Learner {
    let mut learner = syncing_learner();
    let batch_id = send_to_learner(&mut learner, bare(packet::NEWLEADER, z(2, 0))).batch_id;
    learner.step(NOW, LearnerInput::Wrote(batch_id.unwrap()));
    assert!(send_to_learner(&mut learner, bare(packet::UPTODATE, Zxid::NONE)).up_to_date);
    learner
}
