//! Tests of what leader and learner must reject (wrong phase, wrong sender, stale epoch,
//! duplicate), and of the packets that must wait for an fsync.

use zkd_proto::ids::{LinkId, SessionId, Xid};
use zkd_proto::record::quorum::{QuorumPacket, packet};
use zkd_proto::time::Instant;

use super::scripted_peer::*;
use super::*;
use crate::zab::leader::{Leader, LeaderConfig, LeaderInput};
use crate::zab::learner::{Learner, LearnerInput};
use crate::zab::{BatchId, Outgoing, Write, wire};

#[test]
fn leader_rejects_an_invalid_first_packet() {
    let short = QuorumPacket::with_payload(packet::FOLLOWERINFO, Zxid::ZERO, vec![0; 10]);
    let old = QuorumPacket::with_payload(packet::FOLLOWERINFO, Zxid::ZERO, vec![0; 8]);
    for (bad, why) in [
        (ack(z(2, 0)), "unexpected ACK in phase Info"),
        (ack_epoch(), "unexpected ACKEPOCH in phase Info"),
        (short, "protocol version needs 4 bytes"),
        (old, "protocol version 0x0"),
        (info(1, 1), "claims id 1"),
        (info(2, i64::from(i32::MAX)), "invalid epoch"),
    ] {
        let mut leader = leader(3);
        let ready = connect(&mut leader, 7, bad);
        assert_eq!(ready.close, [LinkId(7)]);
        assert!(ready.notes[0].contains(why), "{:?}", ready.notes);
        assert!(ready.failed.is_none() && leader.learners().is_empty());
        let ready = send_to_leader(&mut leader, 7, info(2, 1));
        assert!(
            ready.send.is_empty(),
            "packets on a closed connection are ignored"
        );
    }
}

#[test]
fn a_waiting_voter_replaces_a_synchronizing_one_only_after_that_one_has_left() {
    let mut leader = leader(3);
    let _ = connect(&mut leader, 2, info(2, 1));
    let _ = send_to_leader(&mut leader, 2, wire::ack_epoch(z(1, 1), Epoch(1)));
    assert!(!leader.is_in_discovery() && !leader.has_spare_quorum(|_| true));
    leader.step(Instant(TICK_MS), LeaderInput::Closed(LinkId(2)));
    assert!(leader.has_spare_quorum(|_| true) && !leader.has_spare_quorum(|_| false));
}

#[test]
fn voters_that_are_ahead_are_a_spare_quorum() {
    let mut leader = leader(5);
    for (link, sid) in [(7, 2), (8, 3), (9, 4)] {
        let _ = connect(&mut leader, link, info(sid, 1));
    }
    for link in [8, 9] {
        let ready = send_to_leader(&mut leader, link, wire::ack_epoch(z(1, 2), Epoch(1)));
        assert_eq!(ready.close, [LinkId(link)]);
        // Server 2 is connected, so its last vote is outdated.
        assert_eq!(leader.has_spare_quorum(|sid| sid.0 == 2), link == 9);
        assert!(leader.has_spare_quorum(|sid| sid.0 == 5));
    }
}

/// The leader adopts the newer configuration in the next election, unless it already serves.
#[test]
fn a_voter_with_a_newer_configuration_ends_only_a_leadership_that_is_not_established() {
    let leader = |voters| {
        let config = LeaderConfig {
            is_dynamic: true,
            ..leader_config(1, voters)
        };
        let history = history(1, 1, &[z(1, 1)]);
        Leader::new(config, history, BatchId(1), NOW)
    };
    let newer = |sid| wire::learner_info(packet::FOLLOWERINFO, Epoch(1), ServerId(sid), 1 << 40);
    let ready = connect(&mut leader(3), 7, newer(2));
    let reason = ready.failed.unwrap();
    assert!(reason.contains("configuration version 0x1"), "{reason}");
    let ready = connect(&mut leader(3), 7, newer(8));
    assert_eq!((ready.failed, ready.close), (None, vec![LinkId(7)]));
    assert!(ready.notes[0].contains("configuration version 0x1"));
    let mut leader = leader(3);
    join(&mut leader, 7, 2);
    assert!(send_to_leader(&mut leader, 7, ack(z(2, 0))).established);
    for (link, sid) in [(8, 2), (9, 3)] {
        let ready = connect(&mut leader, link, newer(sid));
        assert_eq!((ready.failed, ready.close), (None, vec![LinkId(link)]));
    }
}

#[test]
fn duplicate_followerinfo_closes_one_connection() {
    let mut leader = leader(5);
    let _ = connect(&mut leader, 7, info(2, 1));
    assert_eq!(
        send_to_leader(&mut leader, 7, info(2, 1)).close,
        [LinkId(7)]
    );
    let _ = connect(&mut leader, 8, info(2, 1));
    let ready = connect(&mut leader, 9, info(2, 1));
    assert_eq!(
        ready.close,
        [LinkId(8)],
        "the newer connection replaces the older"
    );
    assert!(!ready.established);
    assert_eq!(leader.epoch(), Epoch(2));
    // Two links of one server are one voter.
    assert_eq!(leader.learners().len(), 1);
    assert!(leader.next_zxid().is_none());
}

/// A reconnect replaces the connection without costing the leader its quorum.
#[test]
fn reconnecting_follower_does_not_end_the_leadership() {
    let mut leader = leader(3);
    join(&mut leader, 7, 2);
    assert!(send_to_leader(&mut leader, 7, ack(z(2, 0))).established);
    // The new connection arrives before the old one is seen to close.
    let ready = connect(&mut leader, 8, info(2, 2));
    assert!(ready.close.is_empty() && ready.send.iter().all(|(link, _)| *link == LinkId(7)));
    leader.step(NOW, LeaderInput::Closed(LinkId(7)));
    let ready = leader.ready();
    assert_eq!(ready.failed, None);
    let sent = Outgoing::Packet(wire::leader_info(Epoch(2)));
    assert_eq!(ready.send, [(LinkId(8), sent.clone())]);
    // The follower reconnects again, before it has received UPTODATE.
    let ready = connect(&mut leader, 9, info(2, 2));
    assert_eq!(ready.close, [LinkId(8)]);
    assert_eq!(ready.failed, None);
    assert_eq!(ready.send, [(LinkId(9), sent)]);
}

#[test]
fn rejects_early_duplicate_or_invalid_ackepoch() {
    let mut leader = leader(5);
    let _ = connect(&mut leader, 7, info(2, 1));
    let ready = send_to_leader(&mut leader, 7, ack_epoch());
    assert_eq!(ready.close, [LinkId(7)], "LEADERINFO was not sent yet");
    for (link, sid) in [(8, 2), (9, 3)] {
        let _ = connect(&mut leader, link, info(sid, 1));
    }
    let _ = send_to_leader(&mut leader, 8, ack_epoch());
    let ready = send_to_leader(&mut leader, 8, ack_epoch());
    assert_eq!(ready.close, [LinkId(8)], "duplicate ACKEPOCH");
    let bad = QuorumPacket::without_payload(packet::ACKEPOCH, z(1, 1));
    assert_eq!(send_to_leader(&mut leader, 9, bad).close, [LinkId(9)]);
}

#[test]
fn leader_info_waits_for_the_disk() {
    let mut leader = leader(3);
    leader.step(NOW, LeaderInput::Connected(LinkId(7)));
    leader.step(NOW, LeaderInput::Packet(LinkId(7), info(2, 1)));
    let ready = leader.ready();
    assert_eq!(ready.write, [Write::AcceptedEpoch(Epoch(2))]);
    assert!(ready.send.is_empty());
    let sent = Outgoing::Packet(wire::leader_info(Epoch(2)));
    assert_eq!(ready.send_after_write, [(LinkId(7), sent.clone())]);
    // A learner that connects during the write waits too.
    leader.step(NOW, LeaderInput::Connected(LinkId(8)));
    leader.step(NOW, LeaderInput::Packet(LinkId(8), info(3, 1)));
    let late = leader.ready();
    assert!(late.send.is_empty() && late.send_after_write.is_empty());
    leader.step(NOW, LeaderInput::Wrote(BatchId(0)));
    assert!(
        leader.ready().send.is_empty(),
        "a batch id of an earlier role"
    );
    leader.step(NOW, LeaderInput::Wrote(ready.batch_id.unwrap()));
    assert_eq!(leader.ready().send, [(LinkId(8), sent)]);
}

#[test]
fn newleader_ack_of_another_epoch_does_not_count() {
    let mut leader = leader(3);
    join(&mut leader, 7, 2);
    for stale in [z(1, 0), z(3, 0), z(2, 1)] {
        let ready = send_to_leader(&mut leader, 7, ack(stale));
        assert!(!ready.established && ready.close.is_empty(), "{stale}");
    }
    let other = QuorumPacket::without_payload(packet::PING, z(2, 0));
    let mut second = self::leader(3);
    join(&mut second, 7, 2);
    assert_eq!(send_to_leader(&mut second, 7, other).close, [LinkId(7)]);
    assert!(send_to_leader(&mut leader, 7, ack(z(2, 0))).established);
    assert!(
        !send_to_leader(&mut leader, 7, ack(z(2, 0))).established,
        "reported only once"
    );
}

/// Apache 3.8.0 acknowledges transactions before NEWLEADER. Those ACKs count only once NEWLEADER is
/// acknowledged.
#[test]
fn early_ack_counts_with_the_ack_of_newleader() {
    let mut leader = leader(3);
    join(&mut leader, 7, 2);
    assert!(send_to_leader(&mut leader, 7, ack(z(2, 0))).established);
    leader.propose(txn(z(2, 1)));
    let _ = connect(&mut leader, 8, info(3, 1));
    let _ = send_to_leader(&mut leader, 8, ack_epoch());
    let ready = send_to_leader(&mut leader, 8, ack(z(2, 1)));
    assert!(
        ready.committed.is_empty(),
        "its currentEpoch may be an old one"
    );
    let ready = send_to_leader(&mut leader, 8, ack(z(2, 0)));
    assert_eq!(ready.committed, [txn(z(2, 1))]);
}

#[test]
fn observers_and_non_members_never_count() {
    let mut leader = leader(3);
    let observer = wire::learner_info(packet::OBSERVERINFO, Epoch(1), ServerId(2), 0);
    let _ = connect(&mut leader, 7, observer);
    let _ = connect(&mut leader, 8, info(9, 1));
    assert_eq!(leader.epoch(), Epoch(2));
    assert!(leader.ready().write.is_empty());
    join(&mut leader, 9, 3);
    for link in [7, 8] {
        let _ = send_to_leader(&mut leader, link, ack_epoch());
        assert!(!send_to_leader(&mut leader, link, ack(z(2, 0))).established);
    }
    assert!(send_to_leader(&mut leader, 9, ack(z(2, 0))).established);
    leader.propose(txn(z(2, 1)));
    for link in [7, 8] {
        assert!(
            send_to_leader(&mut leader, link, ack(z(2, 1)))
                .committed
                .is_empty()
        );
    }
    assert_eq!(
        send_to_leader(&mut leader, 9, ack(z(2, 1))).committed.len(),
        1
    );
}

/// `leader.maxConcurrentDiffSyncs` never rejects a voter, and a learner frees its slot once it is
/// synchronized.
#[test]
fn concurrent_observer_synchronizations_are_limited() {
    let config = LeaderConfig {
        observer_syncs_max: [2, 1],
        ..leader_config(1, 3)
    };
    let history = history(1, 1, &[z(1, 1)]);
    let mut leader = Leader::new(config, history, BatchId(1), NOW);
    join(&mut leader, 2, 2);
    assert!(send_to_leader(&mut leader, 2, ack(z(2, 0))).established);
    let observe = |leader: &mut Leader, link: u64, sid: i64| {
        let observer = wire::learner_info(packet::OBSERVERINFO, Epoch(1), ServerId(sid), 0);
        let _ = connect(leader, link, observer);
        let ready = send_to_leader(leader, link, ack_epoch());
        assert_eq!(ready.close.is_empty(), ready.notes.is_empty());
        ready.close.is_empty()
    };
    assert!(observe(&mut leader, 11, 11));
    assert!(observe(&mut leader, 12, 12));
    assert!(
        !observe(&mut leader, 13, 13),
        "two synchronizations are in progress"
    );
    join(&mut leader, 3, 3);
    let _ = send_to_leader(&mut leader, 11, ack(z(2, 0)));
    assert!(!observe(&mut leader, 14, 13), "the voter counts too");
    let _ = send_to_leader(&mut leader, 3, ack(z(2, 0)));
    assert!(observe(&mut leader, 15, 13));
}

/// The zxid counter never overflows into the epoch (ZOOKEEPER-1277).
#[test]
fn leader_steps_down_before_the_zxid_counter_overflows() {
    let mut leader = leader(1);
    while let Some(batch_id) = leader.ready().batch_id {
        leader.step(NOW, LeaderInput::Wrote(batch_id));
    }
    assert_eq!(leader.next_zxid(), Some(z(2, 1)));
    leader.proposals.start_epoch(z(2, u32::MAX - 2));
    let last = leader.next_zxid().unwrap();
    assert_eq!(last, z(2, u32::MAX - 1));
    leader.propose(txn(last));
    assert_eq!(leader.next_zxid(), None);
    // No zxid is left for the next write.
    leader.on_zxids_exhausted();
    let batch_id = leader.ready().batch_id.unwrap();
    leader.step(Instant(500), LeaderInput::Timeout);
    assert_eq!(leader.ready().failed, None, "a txn is outstanding");
    leader.step(Instant(501), LeaderInput::Wrote(batch_id));
    assert_eq!(leader.ready().committed.len(), 1, "nothing is lost");
    assert_eq!(
        leader.poll_timeout(),
        Some(Instant(502)),
        "the step-down follows 1 ms later"
    );
    leader.step(Instant(502), LeaderInput::Timeout);
    assert!(leader.ready().failed.unwrap().contains("rolled over"));
    assert_eq!(leader.poll_timeout(), None);
}

#[test]
#[should_panic(expected = "a proposal takes the next zxid")]
fn proposal_with_a_wrong_zxid_panics() {
    leader(3).propose(txn(z(2, 1)));
}

/// A transaction that is still queued when the role ends is dropped.
#[test]
fn unsubmitted_write_is_not_in_the_history() {
    let mut leader = leader(3);
    join(&mut leader, 7, 2);
    assert!(send_to_leader(&mut leader, 7, ack(z(2, 0))).established);
    leader.propose(txn(z(2, 1)));
    let _ = leader.ready();
    leader.propose(txn(z(2, 2)));
    let (history, uncommitted, batch_id) = leader.into_history();
    assert_eq!(history.last_zxid, z(2, 1));
    assert_eq!(uncommitted, [txn(z(2, 1))]);
    assert_eq!(history.committed.newest_zxid(), Some(z(2, 1)));
    assert_eq!(batch_id, BatchId(4));
}

/// ZOOKEEPER-2355.
#[test]
fn interrupted_diff_leaves_the_history_unchanged() {
    let mut learner = accepted_learner();
    let _ = send_to_learner(&mut learner, bare(packet::DIFF, z(1, 9)));
    assert_eq!(learner.into_history().0.last_zxid, z(1, 1));
}

#[test]
fn follower_rejects_stale_or_invalid_leaderinfo() {
    let old = QuorumPacket::with_payload(packet::LEADERINFO, z(2, 0), vec![0, 0, 0, 1]);
    for (bad, why) in [
        (bare(packet::NEWLEADER, z(2, 0)), "expected LEADERINFO"),
        (bare(packet::LEADERINFO, z(2, 0)), "invalid LEADERINFO"),
        (old, "unsupported protocol version 0x1"),
        (wire::leader_info(Epoch(0)), "less than accepted epoch, 1"),
    ] {
        let ready = send_to_learner(&mut learner(LearnerKind::Participant), bad);
        let reason = ready.failed.unwrap();
        assert!(reason.contains(why), "{reason}");
        assert!(ready.write.is_empty() && ready.send_after_write.is_empty());
        assert_eq!(ready.fatal, None);
    }
}

#[test]
fn synchronization_must_start_with_diff_trunc_or_snap() {
    for kind in [packet::PROPOSAL, packet::NEWLEADER, packet::UPTODATE] {
        let ready = send_to_learner(&mut accepted_learner(), bare(kind, z(2, 0)));
        assert_eq!(ready.fatal.unwrap().0, 13);
    }
    let mut learner = learner(LearnerKind::Participant);
    assert!(!learner.expects_snapshot());
    learner.step(NOW, LearnerInput::SnapshotLoaded(z(2, 0)));
    assert!(learner.ready().failed.is_some() && learner.must_reload());
}

#[test]
fn follower_rejects_inconsistent_packets_during_synchronization() {
    let cases: [(&[QuorumPacket], &str); 9] = [
        (&[proposal(z(1, 3))], "gap in"),
        (&[proposal(z(1, 1))], "gap in"),
        (&[bare(packet::PROPOSAL, z(1, 2))], "has no transaction"),
        (&[bare(packet::COMMIT, z(1, 2))], "no uncommitted proposal"),
        (
            &[proposal(z(1, 2)), bare(packet::COMMIT, z(1, 3))],
            "oldest proposal is 0x100000002",
        ),
        (&[bare(packet::UPTODATE, Zxid::NONE)], "before NEWLEADER"),
        (&[bare(packet::NEWLEADER, z(1, 0))], "unexpected NEWLEADER"),
        (&[bare(packet::NEWLEADER, z(3, 0))], "unexpected NEWLEADER"),
        (&[bare(packet::INFORM, z(1, 2))], "no transaction"),
    ];
    for (packets, why) in cases {
        let mut learner = syncing_learner();
        let mut failed = None;
        for packet in packets {
            failed = send_to_learner(&mut learner, packet.clone()).failed;
        }
        let reason = failed.unwrap_or_else(|| panic!("{why}: accepted"));
        assert!(reason.contains(why), "{reason}");
        let (history, uncommitted, _) = learner.into_history();
        assert_eq!((history.last_zxid, uncommitted.len()), (z(1, 1), 0));
        assert_eq!(history.current_epoch, Epoch(1));
    }
}

/// The order is history, `currentEpoch`, ACK. Packets that arrive meanwhile wait.
#[test]
fn newleader_is_acked_only_after_the_fsync() {
    let mut learner = syncing_learner();
    let _ = send_to_learner(&mut learner, proposal(z(1, 2)));
    let _ = send_to_learner(&mut learner, bare(packet::COMMIT, z(1, 2)));
    let _ = send_to_learner(&mut learner, proposal(z(1, 3)));
    let ready = send_to_learner(&mut learner, bare(packet::NEWLEADER, z(2, 0)));
    assert_eq!(
        ready.write,
        [Write::Txn(txn(z(1, 2))), Write::CurrentEpoch(Epoch(2))],
        "1:3 is not committed"
    );
    assert!(ready.send.is_empty());
    assert_eq!(packets(&ready.send_after_write), [ack(z(2, 0))]);
    assert_eq!(ready.committed, [txn(z(1, 2))]);
    assert_eq!(
        learner.poll_timeout(),
        None,
        "the leader waits for this disk"
    );
    let early = send_to_learner(&mut learner, bare(packet::UPTODATE, Zxid::NONE));
    assert!(
        early.send.is_empty() && !early.up_to_date,
        "UPTODATE waits for the disk"
    );
    learner.step(NOW, LearnerInput::Wrote(ready.batch_id.unwrap()));
    let ready = learner.ready();
    assert!(ready.up_to_date);
    assert_eq!(packets(&ready.send), [ack(z(2, 0))]);
    assert_eq!(ready.write, [Write::Txn(txn(z(1, 3)))]);
    assert_eq!(packets(&ready.send_after_write), [ack(z(1, 3))]);
    assert!(ready.committed.is_empty());
    let again = send_to_learner(&mut learner, bare(packet::UPTODATE, Zxid::NONE));
    assert!(!again.up_to_date && again.failed.is_none(), "ignored");
}

#[test]
fn failed_truncation_requests_a_snapshot() {
    let mut learner = accepted_learner();
    let ready = send_to_learner(&mut learner, bare(packet::TRUNC, z(1, 0)));
    assert_eq!(ready.write, [Write::Truncate(z(1, 0))]);
    assert_eq!(learner.poll_timeout(), None);
    learner.step(
        NOW,
        LearnerInput::Truncated {
            batch_id: ready.batch_id.unwrap(),
            last_zxid: z(1, 1),
        },
    );
    let ready = learner.ready();
    assert!(ready.failed.unwrap().contains("Not able to truncate"));
    assert_eq!(ready.fatal, None);
    assert!(learner.must_reload());
    assert_eq!(learner.epoch_requiring_snap(), Some(Epoch(2)));
    for (epoch, claimed) in [(2, z(0, 0)), (3, z(1, 1))] {
        let history = history(2, 1, &[z(1, 1)]);
        let config = learner_config(2, LearnerKind::Participant);
        let mut next = Learner::new(config, history, BatchId(9), NOW);
        next.force_snap_in_epoch(Epoch(2));
        next.step(NOW, LearnerInput::Connected);
        let _ = next.ready();
        let ready = send_to_learner(&mut next, wire::leader_info(Epoch(epoch)));
        let sent = packets(&[ready.send, ready.send_after_write].concat());
        assert_eq!(sent[0].zxid, claimed, "to the leader of epoch {epoch}");
        let diff = send_to_learner(&mut next, bare(packet::DIFF, z(1, 1)));
        assert_eq!(diff.fatal.is_some(), epoch == 2);
    }
}

#[test]
fn a_learner_that_does_not_serve_forwards_nothing() {
    let mut learner = syncing_learner();
    learner.request(SessionId(1), Xid(1), 1, Bytes::new(), &[]);
    learner.revalidate(SessionId(1), 1000);
    learner.send_ping_reply(&[]);
    let ready = send_to_learner(&mut learner, bare(packet::PING, z(2, 0)));
    assert!(ready.send.is_empty() && !ready.ping, "as Apache's learners");
}

#[test]
fn an_observer_ignores_proposals_once_it_is_up_to_date() {
    let mut learner = learner(LearnerKind::Observer);
    let mut marks = Vec::new();
    for packet in [
        wire::leader_info(Epoch(2)),
        bare(packet::DIFF, z(1, 1)),
        proposal(z(2, 1)),
        bare(packet::NEWLEADER, z(2, 0)),
        bare(packet::UPTODATE, Zxid::NONE),
    ] {
        marks.extend(send_to_learner(&mut learner, packet).batch_id);
        let batch_id = *marks.last().unwrap();
        learner.step(NOW, LearnerInput::Wrote(batch_id));
    }
    // An uncommitted proposal from the synchronization arrives again as an INFORM.
    for ignored in [proposal(z(2, 2)), bare(packet::COMMIT, z(2, 1))] {
        let ready = send_to_learner(&mut learner, ignored);
        assert!(ready.committed.is_empty() && ready.write.is_empty() && ready.failed.is_none());
    }
    let inform = QuorumPacket::with_payload(packet::INFORM, z(2, 1), txn(z(2, 1)).txn);
    let ready = send_to_learner(&mut learner, inform.clone());
    assert_eq!(ready.write, [Write::Txn(txn(z(2, 1)))]);
    assert_eq!(ready.committed, [txn(z(2, 1))]);
    assert!(ready.send_after_write.is_empty());
    assert!(
        send_to_learner(&mut learner, inform).committed.is_empty(),
        "twice"
    );
    let after_gap = QuorumPacket::with_payload(packet::INFORM, z(2, 3), txn(z(2, 3)).txn);
    assert!(send_to_learner(&mut learner, after_gap).failed.is_some());
}
