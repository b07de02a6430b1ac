//! Tests of learner synchronization at the points where a transaction could be missed.

use zkd_proto::ids::LinkId;
use zkd_proto::record::quorum::QuorumPacket;
use zkd_proto::record::quorum::packet::{self, COMMIT, DIFF, NEWLEADER, PROPOSAL, SNAP};

use super::scripted_peer::*;
use super::*;
use crate::zab::leader::{Leader, LeaderInput};
use crate::zab::learner::LearnerInput;
use crate::zab::{BatchId, Outgoing, Write, wire};

fn commit(leader: &mut Leader, counters: std::ops::RangeInclusive<u32>) {
    for zxid in counters.map(|counter| z(2, counter)) {
        leader.propose(txn(zxid));
        assert_eq!(send_to_leader(leader, 2, ack(zxid)).committed, [txn(zxid)]);
    }
}

#[test]
fn diff_from_the_txn_log_requires_no_gaps() {
    for (read, mode) in [
        (&[2, 3, 4][..], DIFF),
        (&[2, 4], SNAP),
        (&[3, 4], SNAP),
        (&[], SNAP),
    ] {
        let short = History {
            committed: CommittedLog::new(2),
            ..history(1, 1, &[z(1, 1)])
        };
        let mut leader = Leader::new(leader_config(1, 3), short, BatchId(1), NOW);
        establish(&mut leader, &[2]);
        commit(&mut leader, 1..=5);
        let _ = connect(&mut leader, 3, info(3, 2));
        assert_eq!(
            send_to_leader(&mut leader, 3, wire::ack_epoch(z(2, 1), Epoch::NONE)).read[0].until,
            z(2, 5)
        );
        let read = read.iter().map(|&counter| txn(z(2, counter))).collect();
        leader.step(NOW, LeaderInput::TxnsRead(LinkId(3), Some(read)));
        let sent = sent(&leader.ready().send, 3);
        assert_eq!(
            (sent[0], sent.len()),
            ((mode, z(2, 5)), if mode == DIFF { 2 + 2 * 4 } else { 1 })
        );
    }
}

#[test]
fn a_follower_gets_a_snap_instead_of_waiting_for_the_leaders_stalled_disk() {
    let short = History {
        committed: CommittedLog::new(2),
        ..history(1, 1, &[z(1, 1)])
    };
    let mut leader = Leader::new(leader_config(1, 3), short, BatchId(1), NOW);
    establish(&mut leader, &[2]);
    commit(&mut leader, 1..=5);
    let _ = connect(&mut leader, 3, info(3, 2));
    let waiting = send_to_leader(&mut leader, 3, wire::ack_epoch(z(2, 1), Epoch::NONE));
    assert_eq!(waiting.read.len(), 1);
    leader.sync_waiting_learners_from_memory();
    assert_eq!(sent(&leader.ready().send, 3), [(SNAP, z(2, 5))]);

    leader.sync_waiting_learners_from_memory();
    let late = (2..=5).map(|counter| txn(z(2, counter))).collect();
    leader.step(NOW, LeaderInput::TxnsRead(LinkId(3), Some(late)));
    let ready = leader.ready();
    assert!(ready.send.is_empty() && ready.close.is_empty());
}

/// Returns a new leader whose only follower waits for a read of the transaction log.
fn leader_that_reads_for_its_quorum() -> Leader {
    let short = History {
        last_zxid: z(1, 9),
        ..history(1, 1, &[z(1, 8), z(1, 9)])
    };
    let mut leader = Leader::new(leader_config(1, 3), short, BatchId(1), NOW);
    let _ = connect(&mut leader, 2, info(2, 1));
    assert_eq!(send_to_leader(&mut leader, 2, ack_epoch()).read.len(), 1);
    leader
}

#[test]
fn a_slow_read_is_replaced_by_a_snap_that_may_outlast_init_limit() {
    let mut leader = leader_that_reads_for_its_quorum();
    let limit_ms = leader.init_limit_ms();
    assert_eq!(leader.poll_timeout(), Some(NOW + limit_ms / 4));
    leader.step(NOW + limit_ms / 4, LeaderInput::Timeout);
    let ready = leader.ready();
    assert_eq!(sent(&ready.send, 2), [(SNAP, z(1, 9))]);
    assert!(ready.warnings[0].contains("reading the transaction log"));

    let late = NOW + (2 * limit_ms - 1);
    leader.step(NOW + limit_ms, LeaderInput::Timeout);
    leader.step(late, LeaderInput::TxnsRead(LinkId(2), None));
    leader.step(late, LeaderInput::SnapshotSent(LinkId(2)));
    assert_eq!(leader.poll_timeout(), Some(late + limit_ms));
    leader.step(late, LeaderInput::Packet(LinkId(2), ack(z(2, 0))));
    assert!(leader.ready().established);
}

#[test]
fn a_diff_restarts_init_limit_while_it_makes_progress() {
    let mut leader = leader_that_reads_for_its_quorum();
    let limit_ms = leader.init_limit_ms();
    let read = (2..=9).map(|counter| txn(z(1, counter))).collect();
    leader.step(NOW, LeaderInput::TxnsRead(LinkId(2), Some(read)));
    assert_eq!(leader.poll_timeout(), Some(NOW + limit_ms));

    let late = NOW + (limit_ms - 1);
    leader.step(late, LeaderInput::Flushed(LinkId(2)));
    assert_eq!(leader.poll_timeout(), Some(late + limit_ms));
    leader.step(late + limit_ms, LeaderInput::Timeout);
    assert!(leader.ready().failed.is_some());
}

#[test]
fn the_followers_fsync_of_the_epoch_gets_a_whole_init_limit() {
    let mut leader = leader(3);
    let limit_ms = leader.init_limit_ms();
    leader.step(NOW, LeaderInput::Connected(LinkId(2)));
    leader.step(NOW, LeaderInput::Packet(LinkId(2), info(2, 1)));
    let batch = leader.ready().batch_id.unwrap();

    let late = NOW + (limit_ms - 1);
    leader.step(late, LeaderInput::Wrote(batch));
    assert_eq!(leader.poll_timeout(), Some(late + limit_ms));
}

#[test]
fn a_trunc_that_would_replay_a_long_log_is_replaced_by_a_snap() {
    // A leader without transactions gets no such request.
    for (is_long, to, requests_snap) in [
        (true, z(0, 7), true),
        (false, z(0, 7), false),
        (true, Zxid::ZERO, false),
    ] {
        let mut learner = accepted_learner();
        learner.prefers_snap_to_reload = is_long;
        let ready = send_to_learner(&mut learner, bare(packet::TRUNC, to));
        assert_eq!(learner.epoch_requiring_snap().is_some(), requests_snap);
        assert_eq!(ready.write.is_empty(), requests_snap);
        assert_eq!(learner.must_reload(), !requests_snap);
    }
}

#[test]
fn a_request_confirms_the_leader_only_if_the_two_servers_are_a_quorum() {
    for (voters, needs_ping) in [(3, false), (4, true)] {
        let mut leader = leader(voters);
        establish(&mut leader, &[2, 3]);
        let needs_check = |link: Option<u64>| leader.begin_quorum_check(link.map(LinkId)).is_some();
        assert_eq!(needs_check(Some(2)), needs_ping);
        assert!(needs_check(None) && needs_check(Some(9)));
    }
}

#[test]
fn a_follower_that_does_not_read_is_fed_from_the_log_in_order() {
    let short = History {
        committed: CommittedLog::new(1),
        ..history(1, 1, &[z(1, 1)])
    };
    let mut leader = Leader::new(leader_config(1, 3), short, BatchId(1), NOW);
    establish(&mut leader, &[2, 3]);
    // Each transaction gets a mark of its own.
    leader.limits.link_window = 0;
    let mut received = Vec::new();
    let mut collect = |leader: &mut Leader| {
        let mut ready = leader.ready();
        let is_mark = |(_, outgoing): &mut (LinkId, Outgoing)| *outgoing == Outgoing::Flush;
        let marks: Vec<_> = ready.send.extract_if(.., is_mark).collect();
        received.extend(sent(&ready.send, 3));
        if let Some(batch) = ready.batch_id {
            leader.step(NOW, LeaderInput::Wrote(batch));
        }
        for _ in marks.iter().filter(|(link, _)| *link == LinkId(2)) {
            leader.step(NOW, LeaderInput::Flushed(LinkId(2)));
        }
        assert_eq!(ready.close, []);
        (ready.read, received.clone())
    };
    for counter in 1..=300 {
        leader.propose(txn(z(2, counter)));
        collect(&mut leader);
        leader.step(NOW, LeaderInput::Packet(LinkId(2), ack(z(2, counter))));
        if counter == 100 {
            leader.send(LinkId(3), bare(packet::SYNC, Zxid::ZERO));
        }
    }
    assert_eq!(collect(&mut leader).1.len(), 2 * 4, "one window was sent");
    let mut reads = 0;
    for _ in 0..400 {
        leader.step(NOW, LeaderInput::Flushed(LinkId(3)));
        for read in collect(&mut leader).0 {
            assert!(leader.is_quorum_waiting_for_log());
            let chunk = (1..=7).map(|step| txn(Zxid(read.after.0 + step)));
            leader.step(NOW, LeaderInput::TxnsRead(read.link, Some(chunk.collect())));
            reads += 1;
        }
    }
    let pairs = (1..=300).flat_map(|counter| [(PROPOSAL, z(2, counter)), (COMMIT, z(2, counter))]);
    let mut expected: Vec<_> = pairs.collect();
    expected.insert(2 * 100, (packet::SYNC, Zxid::ZERO));
    assert_eq!(collect(&mut leader).1, expected);
    assert!(reads > 10, "the committed log has a limit");
    assert!(!leader.is_quorum_waiting_for_log());
}

#[test]
fn a_lagging_follower_does_not_wait_for_the_leaders_stalled_disk() {
    // The committed log of capacity 1 retains 64 transactions that are also on disk.
    for proposed in [20, 67, 68, 69, 70, 300] {
        let short = History {
            committed: CommittedLog::new(1),
            ..history(1, 1, &[z(1, 1)])
        };
        let mut leader = Leader::new(leader_config(1, 5), short, BatchId(1), NOW);
        establish(&mut leader, &[2, 3, 4, 5]);
        leader.limits.link_window = 0;
        let (mut received, mut unwritten) = (Vec::new(), None);
        let mut flush = |leader: &mut Leader, links: &[u64]| {
            for &link in links {
                leader.step(NOW, LeaderInput::Flushed(LinkId(link)));
            }
            let mut ready = leader.ready();
            assert!(ready.read.is_empty(), "{proposed}: {:?}", ready.read);
            ready.send.retain(|(_, it)| *it != Outgoing::Flush);
            received.extend(sent(&ready.send, 5));
            unwritten = ready.batch_id.or(unwritten);
        };
        for counter in 1..=proposed {
            leader.propose(txn(z(2, counter)));
            flush(&mut leader, &[2, 3, 4]);
            for link in [2, 3, 4] {
                leader.step(NOW, LeaderInput::Packet(LinkId(link), ack(z(2, counter))));
            }
        }
        (0..proposed).for_each(|_| flush(&mut leader, &[5]));
        let commits = received.iter().filter(|(kind, _)| *kind == COMMIT);
        let expected = (1..=proposed).map(|counter| (COMMIT, z(2, counter)));
        assert!(commits.copied().eq(expected), "{proposed}: {received:?}");
        assert!(unwritten.is_some());
        assert_eq!(leader.writes.history().committed.len(), 1, "all are sent");
    }
}

#[test]
fn leases_get_the_grace_only_while_every_voter_is_known_to_grant_it() {
    use crate::zab::LeaseGrace::{Granted, NoEarlyElection, VoterAway};
    for (voters, expected) in [(3, Granted(1_750)), (4, VoterAway)] {
        let mut leader = leader(voters);
        leader.grace = Granted(1_750);
        establish(&mut leader, &[2, 3]);
        assert_eq!(
            leader.common_grace(),
            NoEarlyElection,
            "no learner has leases yet"
        );
        for sid in [2_u8, 3] {
            let heartbeat = crate::zab::Heartbeat {
                sent_at: NOW,
                learner: ServerId(sid.into()),
                grace: Granted(2_000),
                is_disk_stalled: false,
                is_lagging: false,
                is_unreachable: false,
                is_behind_quorum: false,
                quorum_silence_ms: 0,
                matches_digest: None,
            };
            let _ = connect(&mut leader, u64::from(sid) + 10, heartbeat.encode());
        }
        assert_eq!(leader.common_grace(), expected);
    }
}

#[test]
fn writes_wait_for_the_leaders_own_disk_as_well_as_for_the_quorum() {
    let mut leader = leader(3);
    establish(&mut leader, &[2, 3]);
    leader.limits.unsettled_max = 1;
    leader.propose(txn(z(2, 1)));
    let batch = leader.ready().batch_id.unwrap();
    assert!(!leader.is_disk_behind_quorum() && leader.are_all_disks_busy());
    for follower in [2, 3] {
        let _ = send_to_leader(&mut leader, follower, ack(z(2, 1)));
    }
    assert!(leader.is_congested());
    assert!(leader.is_disk_behind_quorum() && !leader.are_all_disks_busy());
    leader.step(NOW, LeaderInput::Wrote(batch));
    assert!(!leader.is_congested());
}

#[test]
fn a_diff_too_large_to_hold_is_applied_at_once_and_stored_as_a_snapshot() {
    let mut learner = syncing_learner();
    learner.diff_bytes_left = 1;
    let _ = send_to_learner(&mut learner, proposal(z(1, 2)));
    let ready = send_to_learner(&mut learner, bare(COMMIT, z(1, 2)));
    assert_eq!(ready.committed, [txn(z(1, 2))]);
    assert!(learner.must_reload());
    assert_eq!(
        send_to_learner(&mut learner, bare(NEWLEADER, z(2, 0))).write,
        [Write::Snapshot(z(1, 2)), Write::CurrentEpoch(Epoch(2))]
    );
}

#[test]
fn newleader_follows_everything_committed_before_the_snapshot_was_sent() {
    for (kind, outstanding) in [(packet::FOLLOWERINFO, 1), (packet::OBSERVERINFO, 0)] {
        let mut leader = serving_leader();
        leader.propose(txn(z(2, 1)));
        leader.propose(txn(z(2, 2)));
        let _ = connect(
            &mut leader,
            4,
            wire::learner_info(kind, Epoch(0), ServerId(4), 0),
        );
        leader.step(NOW, LeaderInput::Packet(LinkId(2), ack(z(2, 1))));
        let ready = send_to_leader(&mut leader, 4, wire::ack_epoch(Zxid::ZERO, Epoch(0)));
        let start = [(SNAP, z(2, 0)), (PROPOSAL, z(2, 1)), (COMMIT, z(2, 1))];
        assert_eq!(
            sent(&ready.send, 4),
            start,
            "committed, and not in the tree yet"
        );

        leader.propose(txn(z(2, 3)));
        let ready = send_to_leader(&mut leader, 2, ack(z(2, 2)));
        assert_eq!(
            sent(&ready.send, 4),
            [(PROPOSAL, z(2, 2)), (COMMIT, z(2, 2))]
        );

        for expected in [1 + outstanding, 0] {
            leader.step(NOW, LeaderInput::SnapshotSent(LinkId(4)));
            let end = [(NEWLEADER, z(2, 0)), (PROPOSAL, z(2, 3))];
            assert_eq!(sent(&leader.ready().send, 4), end[..expected]);
        }
    }
}

#[test]
fn txns_committed_between_newleader_and_uptodate_do_not_pile_up() {
    let mut learner = accepted_learner();
    learner.step(NOW, LearnerInput::SnapshotLoaded(z(1, 5)));
    let batch_id = send_to_learner(&mut learner, bare(NEWLEADER, z(2, 0)))
        .batch_id
        .unwrap();
    learner.step(NOW, LearnerInput::Wrote(batch_id));
    assert_eq!(send_to_learner(&mut learner, proposal(z(2, 1))).write, []);
    assert_eq!(send_to_learner(&mut learner, proposal(z(2, 2))).write, []);
    let ready = send_to_learner(&mut learner, bare(COMMIT, z(2, 1)));
    assert_eq!(ready.write, [Write::Txn(txn(z(2, 1)))]);
    assert_eq!(packets(&ready.send_after_write), [ack(z(2, 1))]);
    assert_eq!(ready.committed, [txn(z(2, 1))]);
    let ready = send_to_learner(&mut learner, bare(packet::UPTODATE, Zxid::NONE));
    assert_eq!(ready.write, [Write::Txn(txn(z(2, 2)))]);
    assert_eq!(ready.committed, []);
}

#[test]
fn interrupted_snap_reloads_the_discarded_tree() {
    let mut learner = accepted_learner();
    assert!(learner.try_allow_tree_discard());
    learner.step(NOW, LearnerInput::Closed("gone".to_owned()));
    assert!(learner.must_reload());
    assert!(
        !serving_follower().try_allow_tree_discard(),
        "no SNAP is expected"
    );
}

#[test]
fn txns_batched_with_newleader_are_logged_after_the_snapshot() {
    let mut learner = accepted_learner();
    learner.step(NOW, LearnerInput::SnapshotLoaded(z(1, 5)));
    // The snapshot may be newer than its position in the stream.
    for zxid in [z(1, 4), z(1, 5), z(1, 6)] {
        learner.step(NOW, LearnerInput::Packet(proposal(zxid)));
        learner.step(NOW, LearnerInput::Packet(bare(COMMIT, zxid)));
    }
    let expected = [
        Write::Snapshot(z(1, 5)),
        Write::Txn(txn(z(1, 6))),
        Write::CurrentEpoch(Epoch(2)),
    ];
    let ready = send_to_learner(&mut learner, bare(NEWLEADER, z(2, 0)));
    assert_eq!(ready.write, expected);
    assert_eq!(learner.last_committed(), z(1, 6));
    assert!(
        !ready.committed.contains(&txn(z(1, 6))),
        "the snapshot would contain it"
    );
    learner.step(NOW, LearnerInput::Wrote(ready.batch_id.unwrap()));
    assert_eq!(learner.ready().committed, [txn(z(1, 6))]);
}

#[test]
fn inform_replaces_its_queued_proposal() {
    let mut observer = learner(LearnerKind::Observer);
    let inform = QuorumPacket::with_payload(packet::INFORM, z(1, 2), txn(z(1, 2)).txn);
    for packet in [
        wire::leader_info(Epoch(2)),
        bare(DIFF, z(1, 1)),
        proposal(z(1, 2)),
        inform,
    ] {
        assert_eq!(send_to_learner(&mut observer, packet).failed, None);
    }
    assert_eq!(
        send_to_learner(&mut observer, bare(NEWLEADER, z(2, 0))).committed,
        [txn(z(1, 2))]
    );
}

#[test]
fn ended_role_still_reports_its_warnings() {
    let mut leader = leader(3);
    establish(&mut leader, &[2]);
    let _ = connect(&mut leader, 3, info(3, 1));
    leader.step(
        NOW,
        LeaderInput::Packet(LinkId(3), wire::ack_epoch(z(1, 2), Epoch(1))),
    );
    leader.resign("gone");
    let ready = leader.ready();
    assert_eq!((ready.warnings.len(), ready.events.len()), (1, 1));

    let mut learner = accepted_learner();
    learner.step(NOW, LearnerInput::Packet(bare(packet::TRUNC, z(0, 7))));
    learner.step(NOW, LearnerInput::Closed("gone".to_owned()));
    let ready = learner.ready();
    assert_eq!((ready.warnings.len(), ready.events.len()), (1, 1));

    let mut learner = serving_follower();
    learner.step(NOW, LearnerInput::Packet(bare(COMMIT, z(1, 1))));
    learner.step(NOW, LearnerInput::Closed("gone".to_owned()));
    assert_eq!(learner.ready().notes.len(), 1);
}

#[test]
fn single_byte_newleader_payload_is_not_a_configuration() {
    for (text, is_kept) in [(&b"\0"[..], false), (b"a=", true)] {
        let mut learner = syncing_learner();
        let _ = send_to_learner(
            &mut learner,
            QuorumPacket::with_payload(NEWLEADER, z(2, 0), text),
        );
        assert_eq!(learner.newleader_config_text().is_some(), is_kept);
    }
}

#[test]
fn rejects_an_accepted_epoch_below_minus_one() {
    for (accepted, is_admitted) in [(-1, true), (-2, false)] {
        let ready = connect(&mut leader(3), 2, info(2, accepted));
        assert_eq!(ready.close.is_empty(), is_admitted);
    }
}

/// As the next leader, this server builds its DIFFs from that log.
#[test]
fn a_learner_adds_the_txns_of_a_diff_to_its_committed_log() {
    let mut learner = syncing_learner();
    for packet in [
        proposal(z(1, 2)),
        bare(COMMIT, z(1, 2)),
        bare(NEWLEADER, z(2, 0)),
    ] {
        let _ = send_to_learner(&mut learner, packet);
    }
    let log = learner.into_history().0.committed;
    let txns: Vec<_> = log.after(Zxid::NONE).cloned().collect();
    assert_eq!(txns, [z(1, 1), z(1, 2)].map(txn));
}

#[test]
fn a_last_zxid_that_is_no_txn_is_not_looked_up_in_the_txn_log() {
    for last in [Zxid::NONE, Zxid::ZERO, z(1, 0)] {
        let mut leader = leader(3);
        establish(&mut leader, &[2]);
        let _ = connect(&mut leader, 3, info(3, 1));
        let ready = send_to_leader(&mut leader, 3, wire::ack_epoch(last, Epoch(1)));
        assert_eq!(ready.read, []);
        assert_eq!(sent(&ready.send, 3), [(SNAP, z(2, 0))]);
    }
}

#[test]
fn a_follower_that_does_not_read_is_sent_about_one_window() {
    let mut leader = serving_leader();
    leader.limits.link_window = 40_000;
    for counter in 1..=100 {
        let (zxid, txn) = (z(2, counter), Bytes::from(vec![0; 1_000]));
        leader.propose(Proposal { zxid, txn });
    }
    let mut send = leader.ready().send;
    send.retain(|(_, outgoing)| *outgoing != Outgoing::Flush);
    let count = sent(&send, 3).len();
    assert!((30..=50).contains(&count), "{count} proposals");
}

#[test]
fn txns_stay_in_memory_for_a_learner_that_is_slightly_behind() {
    let short = History {
        committed: CommittedLog::new(2),
        ..history(1, 1, &[z(1, 1)])
    };
    let mut leader = Leader::new(leader_config(1, 1), short, BatchId(1), NOW);
    let _ = flush_writes(&mut leader);
    establish(&mut leader, &[2]);
    leader.limits.link_window = 0;
    for counter in 1..=20 {
        leader.propose(txn(z(2, counter)));
        assert_eq!(flush_writes(&mut leader).committed.len(), 1);
    }
    leader.step(NOW, LeaderInput::Flushed(LinkId(2)));
    let ready = leader.ready();
    assert!(ready.read.is_empty() && !ready.send.is_empty());
}

#[test]
fn earlier_commits_do_not_raise_the_limit_on_uncommitted_proposals() {
    let mut leader = serving_leader();
    leader.limits.unsettled_max = 1;
    commit(&mut leader, 1..=3);
    assert!(!leader.is_congested());
    leader.propose(txn(z(2, 4)));
    let _ = flush_writes(&mut leader);
    assert!(leader.is_congested());
}

#[test]
fn a_diff_is_held_until_its_total_size_reaches_the_limit() {
    let mut learner = syncing_learner();
    learner.diff_bytes_left = 1_500;
    for (zxid, applied) in [(z(1, 2), 0), (z(1, 3), 2)] {
        let large = QuorumPacket::with_payload(PROPOSAL, zxid, vec![0; 1_000]);
        let _ = send_to_learner(&mut learner, large);
        let ready = send_to_learner(&mut learner, bare(COMMIT, zxid));
        assert_eq!(ready.committed.len(), applied);
    }
}
