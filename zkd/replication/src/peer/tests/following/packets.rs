//! Tests of a follower's runs of packets, and of the transactions in them.

use zkd_proto::error::ExitStatus;

use super::*;
use crate::peer::PacketSource;

fn session_txn(counter: u32) -> Vec<u8> {
    record(Zxid::new(EPOCH, counter), OpCode::CreateSession, session()).to_vec()
}

/// Returns the PROPOSALs of the epoch's first `txns`, followed by their COMMITs.
fn proposals_and_commits(txns: &[Vec<u8>]) -> impl Iterator<Item = QuorumPacket> {
    let zxids = (1..=txns.len() as u32).map(|counter| Zxid::new(EPOCH, counter));
    let proposals = (zxids.clone().zip(txns))
        .map(|(zxid, txn)| QuorumPacket::with_payload(packet::PROPOSAL, zxid, txn.clone()));
    proposals.chain(zxids.map(|zxid| QuorumPacket::without_payload(packet::COMMIT, zxid)))
}

fn serving_follower() -> Follower {
    let (mut follower, _) = Follower::start(HistoryDefect::None);
    follower.join(APACHE);
    follower
}

#[test]
fn a_run_is_interrupted_when_enough_transactions_wait_to_be_applied() {
    let mut follower = serving_follower();
    let source = PacketSource::Leader(follower.link);
    let txns = [1, 2, 3].map(session_txn);
    let mut run = proposals_and_commits(&txns);

    for (acks, delivered) in [(3, 2), (0, 1)] {
        (follower.peer).step_run(follower.now, source, &mut run, 2 * txns[0].len());
        let done = follower.run_until_idle();
        assert_eq!(kinds(&done.sent), vec![packet::ACK; acks]);
        assert_eq!(done.delivered.len(), delivered);
    }
}

#[test]
fn a_run_from_another_connection_is_ignored() {
    let mut follower = serving_follower();
    let txns = [session_txn(1)];
    for source in [
        PacketSource::Leader(STALE_LINK),
        PacketSource::Learner(follower.link),
    ] {
        let run = proposals_and_commits(&txns);
        (follower.peer).step_run(follower.now, source, run, usize::MAX);
        let done = follower.run_until_idle();
        assert!(done.written.is_empty() && done.delivered.is_empty());
    }
}

#[test]
fn a_transaction_that_cannot_be_decoded_stops_the_server_after_the_earlier_ones() {
    for len in 0..session_txn(2).len() {
        let mut follower = serving_follower();
        let mut txns = [1, 2, 3].map(session_txn);
        txns[1].truncate(len);
        let source = PacketSource::Leader(follower.link);
        let run = proposals_and_commits(&txns);
        (follower.peer).step_run(follower.now, source, run, usize::MAX);

        let ready = follower.peer.ready();
        let (code, reason) = dispatch::execute(&mut follower, ready).unwrap();
        assert_eq!(code, i32::from(ExitStatus::InvalidQuorumPacket.code()));
        assert!(reason.starts_with("failed to decode transaction 0x500000002"));
        let applied = follower.server.tree().read().last_processed_zxid();
        assert_eq!(applied, Zxid::new(EPOCH, 1));
    }
}
