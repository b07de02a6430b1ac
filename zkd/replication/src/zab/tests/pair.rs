//! End-to-end tests of a leader and its learners, with a reliable network and instant disks.

use std::collections::BTreeMap;

use zkd_proto::ids::LinkId;
use zkd_proto::record::quorum::{QuorumPacket, packet};
use zkd_proto::time::Instant;

use super::*;
use crate::zab::leader::{Leader, LeaderInput, SyncRequestOrigin};
use crate::zab::learner::{Learner, LearnerInput};
use crate::zab::{BatchId, LeaderReady, Outgoing, Write, wire};

/// A packet in flight, with its destination.
enum Message {
    ToLeader(LinkId, QuorumPacket),
    ToLearner(LinkId, Outgoing),
}

pub(super) struct Ensemble {
    pub(super) leader: Leader,
    pub(super) learners: BTreeMap<LinkId, Learner>,
    pub(super) committed: BTreeMap<LinkId, Vec<Zxid>>,
    pub(super) leader_committed: Vec<Zxid>,
    /// The content of the leader's transaction log.
    pub(super) txn_log: Vec<Proposal>,
    pub(super) established: bool,
    pub(super) up_to_date: Vec<LinkId>,
    /// Packets in flight, in both directions.
    in_flight: Vec<Message>,
}

const NOW: Instant = Instant(0);

impl Ensemble {
    pub(super) fn new(history: History) -> Self {
        Self {
            leader: Leader::new(leader_config(1, 3), history, BatchId(1), NOW),
            learners: BTreeMap::new(),
            committed: BTreeMap::new(),
            leader_committed: Vec::new(),
            txn_log: Vec::new(),
            established: false,
            up_to_date: Vec::new(),
            in_flight: Vec::new(),
        }
    }

    pub(super) fn join(&mut self, sid: i64, kind: LearnerKind, history: History) {
        self.connect(Learner::new(
            learner_config(sid, kind),
            history,
            BatchId(1),
            NOW,
        ));
    }

    fn connect(&mut self, learner: Learner) {
        let link = LinkId(learner.config.my_id.0.unsigned_abs());
        self.learners.insert(link, learner);
        self.leader.step(NOW, LeaderInput::Connected(link));
        self.learner(link, LearnerInput::Connected);
        self.run();
    }

    fn learner(&mut self, link: LinkId, input: LearnerInput) {
        let learner = self.learners.get_mut(&link).unwrap();
        learner.step(NOW, input);
        loop {
            let ready = learner.ready();
            assert_eq!(ready.failed, None);
            let mut send = ready.send;
            send.extend(ready.send_after_write);
            self.in_flight.extend(
                packets(&send)
                    .into_iter()
                    .map(|packet| Message::ToLeader(link, packet)),
            );
            self.committed
                .entry(link)
                .or_default()
                .extend(ready.committed.iter().map(|txn| txn.zxid));
            if ready.up_to_date {
                self.up_to_date.push(link);
            }
            if ready.ping {
                learner.send_ping_reply(&[]);
            }
            let Some(batch_id) = ready.batch_id else {
                if ready.ping {
                    continue;
                }
                break;
            };
            learner.step(
                NOW,
                match ready.write[..] {
                    [Write::Truncate(last_zxid)] => LearnerInput::Truncated {
                        batch_id,
                        last_zxid,
                    },
                    _ => LearnerInput::Wrote(batch_id),
                },
            );
        }
    }

    pub(super) fn run(&mut self) {
        loop {
            let ready = self.leader.ready();
            assert_eq!(ready.failed, None);
            let mut send = ready.send;
            send.extend(ready.send_after_write);
            self.in_flight.extend(
                send.into_iter()
                    .map(|(link, out)| Message::ToLearner(link, out)),
            );
            let has_read = !ready.read.is_empty();
            for wanted in ready.read {
                let txns = self.txn_log.iter().filter(|txn| txn.zxid > wanted.after);
                let txns = txns.filter(|txn| txn.zxid <= wanted.until).cloned();
                let has_it = wanted.after.counter() == 0
                    || self.txn_log.iter().any(|txn| txn.zxid == wanted.after);
                let read = has_it.then(|| txns.collect());
                self.leader
                    .step(NOW, LeaderInput::TxnsRead(wanted.link, read));
            }
            self.established |= ready.established;
            self.leader_committed
                .extend(ready.committed.iter().map(|txn| txn.zxid));
            if let Some(batch_id) = ready.batch_id {
                self.leader.step(NOW, LeaderInput::Wrote(batch_id));
                continue;
            }
            if self.in_flight.is_empty() && !has_read {
                return;
            }
            for message in std::mem::take(&mut self.in_flight) {
                match message {
                    Message::ToLeader(link, packet) => {
                        self.leader.step(NOW, LeaderInput::Packet(link, packet));
                    }
                    Message::ToLearner(link, Outgoing::Packet(packet)) => {
                        self.learner(link, LearnerInput::Packet(packet));
                    }
                    Message::ToLearner(link, Outgoing::Run(run)) => {
                        for packet in run.into_packets() {
                            self.learner(link, LearnerInput::Packet(packet));
                        }
                    }
                    Message::ToLearner(link, Outgoing::Flush) => {
                        self.leader.step(NOW, LeaderInput::Flushed(link))
                    }
                    Message::ToLearner(link, Outgoing::Snapshot(zxid)) => {
                        self.leader.step(NOW, LeaderInput::SnapshotSent(link));
                        self.learner(link, LearnerInput::SnapshotLoaded(zxid));
                    }
                }
            }
        }
    }

    pub(super) fn write(&mut self) -> Zxid {
        let zxid = self.leader.next_zxid().unwrap();
        self.leader.propose(txn(zxid));
        self.run();
        zxid
    }
}

#[test]
fn ensemble_forms_commits_and_admits_late_joiners() {
    let mut ensemble = Ensemble::new(history(1, 1, &[z(1, 1), z(1, 2)]));
    ensemble.run();
    assert!(!ensemble.established);
    assert_eq!(ensemble.leader.next_zxid(), None);
    ensemble.join(2, LearnerKind::Participant, history(1, 1, &[z(1, 1)]));
    assert!(ensemble.established);
    assert_eq!(ensemble.up_to_date, [LinkId(2)]);
    assert_eq!(
        ensemble.committed[&LinkId(2)],
        [z(1, 2)],
        "the txn it lacked"
    );
    let ahead = history(1, 1, &[z(1, 1), z(1, 2), z(1, 3)]);
    ensemble.join(3, LearnerKind::Participant, ahead);
    let first = ensemble.write();
    assert_eq!(first, z(2, 1));
    ensemble.join(4, LearnerKind::Observer, history(0, 0, &[]));
    let second = ensemble.write();
    assert_eq!(ensemble.leader_committed, [first, second]);
    assert_eq!(ensemble.committed[&LinkId(2)], [z(1, 2), first, second]);
    assert_eq!(ensemble.committed[&LinkId(3)], [first, second], "by TRUNC");
    assert_eq!(ensemble.committed[&LinkId(4)], [second], "by SNAP");
    assert_eq!(ensemble.leader.learners().len(), 3);
    let (history, uncommitted, _) = ensemble.leader.into_history();
    assert_eq!(
        (
            history.last_zxid,
            history.accepted_epoch,
            history.current_epoch
        ),
        (second, Epoch(2), Epoch(2))
    );
    assert!(uncommitted.is_empty());
}

/// Under load, 500 ms offline is enough to fall behind the in-memory committed log.
#[test]
fn evicted_txns_are_read_from_the_txn_log() {
    let all: Vec<Zxid> = (1..=9).map(|counter| z(1, counter)).collect();
    let mut short = history(1, 1, &all);
    short.committed = CommittedLog::new(3);
    all.iter().for_each(|&zxid| short.committed.push(txn(zxid)));
    let mut ensemble = Ensemble::new(short);
    ensemble.txn_log = all[2..].iter().copied().map(txn).collect();
    ensemble.join(2, LearnerKind::Participant, history(1, 1, &all[..4]));
    assert_eq!(ensemble.committed[&LinkId(2)], all[4..], "by a DIFF");
    ensemble.join(3, LearnerKind::Participant, history(1, 1, &all[..1]));
    assert!(ensemble.committed[&LinkId(3)].is_empty(), "by a SNAP");
    ensemble.write();
    let last = [z(2, 1)];
    assert_eq!(ensemble.committed[&LinkId(3)], last);
    assert_eq!(ensemble.committed[&LinkId(2)][5..], last);
}

/// Clients should not wait for the next tick to learn that their writes cannot commit.
#[test]
fn a_leader_that_loses_its_quorum_steps_down_at_once() {
    let mut ensemble = Ensemble::new(history(0, 0, &[]));
    ensemble.join(2, LearnerKind::Participant, history(0, 0, &[]));
    ensemble.join(3, LearnerKind::Participant, history(0, 0, &[]));
    assert!(ensemble.established);
    ensemble.leader.step(NOW, LeaderInput::Closed(LinkId(3)));
    assert_eq!(
        ensemble.leader.ready().failed,
        None,
        "two of three are a quorum"
    );
    ensemble.leader.step(NOW, LeaderInput::Closed(LinkId(2)));
    let failed = ensemble.leader.ready().failed;
    assert!(failed.is_some_and(|why| why.contains("quorum of followers")));
}

/// The peer decides whether an election is safe; Zab keeps the leadership.
#[test]
fn voter_with_a_later_accepted_epoch_is_a_conflict() {
    let mut ensemble = Ensemble::new(history(1, 1, &[z(1, 1)]));
    ensemble.join(2, LearnerKind::Participant, history(1, 1, &[z(1, 1)]));
    assert!(ensemble.established);
    let promised = history(3, 1, &[z(1, 1)]);
    let mut late = Learner::new(
        learner_config(3, LearnerKind::Participant),
        promised,
        BatchId(1),
        NOW,
    );
    let link = LinkId(3);
    ensemble.leader.step(NOW, LeaderInput::Connected(link));
    late.step(NOW, LearnerInput::Connected);
    for info in packets(&late.ready().send) {
        ensemble.leader.step(NOW, LeaderInput::Packet(link, info));
    }
    let conflict = crate::zab::Conflict::LaterEpoch(ServerId(3), Epoch(3));
    assert_eq!(ensemble.leader.take_conflicts(), [conflict]);
    assert_eq!(ensemble.leader.ready().failed, None);
    let (history, ..) = ensemble.leader.into_history();
    assert_eq!(
        history.accepted_epoch,
        Epoch(2),
        "the leader does not adopt the voter's epoch"
    );
}

/// An observer is in no quorum, so its `acceptedEpoch` does not restrict which leader it follows.
#[test]
fn an_observer_follows_a_leader_of_an_epoch_before_its_own() {
    let mut ensemble = Ensemble::new(history(1, 1, &[z(1, 1)]));
    ensemble.join(2, LearnerKind::Participant, history(1, 1, &[z(1, 1)]));
    ensemble.join(4, LearnerKind::Observer, history(7, 1, &[z(1, 1)]));
    assert_eq!(ensemble.up_to_date, [LinkId(2), LinkId(4)]);
    let written = ensemble.write();
    assert_eq!(ensemble.committed[&LinkId(4)], [written]);
}

/// Connects a second server with id 2 to a leader with two serving followers, runs `then`, and lets
/// one tick pass. Returns the closed connections, the log messages and the remaining learners.
fn connect_duplicate_id(
    then: impl FnOnce(&mut Leader),
) -> (Vec<LinkId>, Vec<String>, Vec<ServerId>) {
    let mut ensemble = Ensemble::new(history(1, 1, &[]));
    ensemble.join(2, LearnerKind::Participant, history(1, 1, &[]));
    ensemble.join(3, LearnerKind::Participant, history(1, 1, &[]));
    let mut leader = ensemble.leader;
    let mut duplicate = Learner::new(
        learner_config(2, LearnerKind::Participant),
        history(1, 1, &[]),
        BatchId(1),
        NOW,
    );
    duplicate.step(NOW, LearnerInput::Connected);
    let info = packets(&duplicate.ready().send).remove(0);
    leader.step(NOW, LeaderInput::Connected(LinkId(9)));
    leader.step(NOW, LeaderInput::Packet(LinkId(9), info));
    let ready = leader.ready();
    let on_link = ready.send.iter().filter(|(link, _)| *link == LinkId(9));
    assert_eq!(
        (ready.close.len(), on_link.count()),
        (0, 0),
        "nothing is decided yet"
    );
    then(&mut leader);
    leader.step(NOW + TICK_MS, LeaderInput::Timeout);
    let ready = leader.ready();
    assert_eq!(ready.failed, None);
    let known = leader
        .learners()
        .iter()
        .map(|learner| learner.sid)
        .collect();
    (ready.close, ready.notes, known)
}

/// Returns the id of the newest PING sent to a learner.
fn last_ping(ready: &LeaderReady, link: u64) -> Option<Zxid> {
    let on_link = ready.send.iter().filter(|(to, _)| *to == LinkId(link));
    on_link
        .filter_map(|(_, outgoing)| match outgoing {
            Outgoing::Packet(packet) if packet.kind == packet::PING => Some(packet.zxid),
            _ => None,
        })
        .last()
}

fn reply_to_ping(leader: &mut Leader, at: Instant, link: u64, ping: Zxid) -> LeaderReady {
    let reply = wire::ping_reply(ping, &[]);
    leader.step(at, LeaderInput::Packet(LinkId(link), reply));
    leader.ready()
}

/// Returns the connections on which SYNC was sent.
fn synced(ready: &LeaderReady) -> Vec<LinkId> {
    let sent = ready.send.iter();
    sent.filter(|(_, outgoing)| matches!(outgoing, Outgoing::Packet(p) if p.kind == packet::SYNC))
        .map(|(link, _)| *link)
        .collect()
}

/// Returns the established leader of `voters` voters, with all others as followers.
fn serving(voters: i64) -> Leader {
    let mut ensemble = Ensemble::new(history(0, 0, &[]));
    ensemble.leader = Leader::new(
        leader_config(1, voters),
        history(0, 0, &[]),
        BatchId(1),
        NOW,
    );
    for sid in 2..=voters {
        ensemble.join(sid, LearnerKind::Participant, history(0, 0, &[]));
    }
    assert!(ensemble.established);
    ensemble.leader
}

/// Otherwise a partitioned leader would confirm state that the rest of the ensemble has moved
/// beyond.
#[test]
fn sync_waits_for_a_quorum_of_replies_to_a_later_ping() {
    let mut leader = serving(5);
    leader.step(NOW + TICK_MS / 2, LeaderInput::Timeout);
    let earlier = last_ping(&leader.ready(), 2).expect("every learner is pinged twice a tick");
    let now = NOW + TICK_MS;
    leader.step(now, LeaderInput::Timeout);
    let _ = leader.ready();
    leader.queue_sync_request(SyncRequestOrigin::Learner(LinkId(2)));
    let ready = leader.ready();
    let ping = last_ping(&ready, 2).expect("the followers are pinged at once");
    assert_eq!(last_ping(&ready, 5), Some(ping));
    assert!(synced(&ready).is_empty(), "no follower has replied");
    for link in 2..=5 {
        assert!(
            synced(&reply_to_ping(&mut leader, now, link, earlier)).is_empty(),
            "this PING was sent before the sync"
        );
    }
    leader.queue_sync_request(SyncRequestOrigin::Learner(LinkId(3)));
    leader.queue_sync_request(SyncRequestOrigin::Learner(LinkId(4)));
    assert_eq!(
        last_ping(&leader.ready(), 2),
        None,
        "one PING is in flight at a time"
    );
    assert!(
        synced(&reply_to_ping(&mut leader, now, 2, ping)).is_empty(),
        "two of five"
    );
    assert!(
        synced(&reply_to_ping(&mut leader, now, 2, ping)).is_empty(),
        "the same again"
    );
    let ready = reply_to_ping(&mut leader, now, 5, ping);
    assert_eq!(synced(&ready), [LinkId(2)]);
    let next = last_ping(&ready, 2).expect("requests that arrived meanwhile share the next PING");
    assert!(synced(&reply_to_ping(&mut leader, now, 3, ping)).is_empty());
    assert!(synced(&reply_to_ping(&mut leader, now, 3, next)).is_empty());
    assert_eq!(
        synced(&reply_to_ping(&mut leader, now, 4, next)),
        [LinkId(3), LinkId(4)]
    );
    assert_eq!(leader.pending_syncs(), 0);
}

#[test]
fn a_followers_sync_needs_no_ping_only_if_it_completes_the_quorum() {
    for voters in 2..=7 {
        let mut leader = serving(voters);
        leader.queue_sync_request(SyncRequestOrigin::Learner(LinkId(2)));

        let ready = leader.ready();
        assert_eq!(synced(&ready).is_empty(), voters > 3, "{voters} voters");
        assert_eq!(last_ping(&ready, 2).is_some(), voters > 3);
    }
}

#[test]
fn a_followers_sync_waits_for_earlier_proposals() {
    let mut leader = serving(3);
    leader.propose(txn(z(1, 1)));
    leader.queue_sync_request(SyncRequestOrigin::Learner(LinkId(2)));
    assert!(synced(&leader.ready()).is_empty());
}

#[test]
fn only_voters_confirm_a_sync_and_a_single_voter_needs_no_reply() {
    let mut ensemble = Ensemble::new(history(0, 0, &[]));
    ensemble.join(2, LearnerKind::Participant, history(0, 0, &[]));
    ensemble.join(7, LearnerKind::Observer, history(0, 0, &[]));
    let leader = &mut ensemble.leader;
    leader.queue_sync_request(SyncRequestOrigin::Learner(LinkId(7)));
    let ready = leader.ready();
    let ping = last_ping(&ready, 2).unwrap();
    assert_eq!(last_ping(&ready, 7), None);
    assert!(synced(&reply_to_ping(leader, NOW, 7, ping)).is_empty());
    // A follower that joins meanwhile is pinged too, and its reply counts.
    let late = LinkId(3);
    leader.step(NOW, LeaderInput::Connected(late));
    let hello = wire::learner_info(packet::FOLLOWERINFO, Epoch(1), ServerId(3), 0);
    leader.step(NOW, LeaderInput::Packet(late, hello));
    let ack_epoch = wire::ack_epoch(Zxid::ZERO, Epoch(0));
    leader.step(NOW, LeaderInput::Packet(late, ack_epoch));
    leader.step(NOW, LeaderInput::SnapshotSent(late));
    let _ = leader.ready();
    let done = QuorumPacket::without_payload(packet::ACK, z(1, 0));
    leader.step(NOW, LeaderInput::Packet(late, done));
    let ping = last_ping(&leader.ready(), 3).unwrap();
    assert_eq!(synced(&reply_to_ping(leader, NOW, 3, ping)), [LinkId(7)]);

    let mut alone = Leader::new(leader_config(1, 1), history(0, 0, &[]), BatchId(1), NOW);
    while let Some(batch_id) = alone.ready().batch_id {
        alone.step(NOW, LeaderInput::Wrote(batch_id));
    }
    alone.queue_sync_request(SyncRequestOrigin::Learner(LinkId(7)));
    assert_eq!(alone.pending_syncs(), 0);
}

/// While a process is stalled, its sockets fill with packets from followers that may have left
/// since.
#[test]
fn replies_to_pings_before_a_stall_do_not_prove_liveness() {
    for still_follows in [false, true] {
        let mut leader = serving(3);
        leader.step(NOW + TICK_MS / 2, LeaderInput::Timeout);
        let before = last_ping(&leader.ready(), 2).unwrap();
        // syncLimit is 5 ticks.
        let woken = NOW + 20 * TICK_MS;
        for link in [2, 3] {
            assert_eq!(reply_to_ping(&mut leader, woken, link, before).failed, None);
        }
        leader.step(woken, LeaderInput::Timeout);
        let ready = leader.ready();
        assert_eq!(ready.failed, None, "the followers have one tick to reply");
        if still_follows {
            let ping = last_ping(&ready, 2).unwrap();
            assert_eq!(reply_to_ping(&mut leader, woken, 2, ping).failed, None);
        }
        let mut failed = None;
        for half in 1..=4 {
            leader.step(woken + half * TICK_MS / 2, LeaderInput::Timeout);
            failed = failed.or(leader.ready().failed);
        }
        assert_eq!(failed.is_none(), still_follows, "{failed:?}");
    }
}

#[test]
fn duplicate_id_is_rejected_while_the_first_server_responds() {
    let later = NOW + TICK_MS / 2;
    let (closed, notes, known) = connect_duplicate_id(|leader| {
        leader.step(later, LeaderInput::Timeout);
        let ready = leader.ready();
        for link in [2, 3] {
            let ping = last_ping(&ready, link).unwrap();
            let _ = reply_to_ping(leader, later, link, ping);
        }
    });
    assert_eq!(closed, [LinkId(9)]);
    assert!(notes[0].starts_with("duplicate server id 2"), "{notes:?}");
    assert_eq!(known, [ServerId(2), ServerId(3)]);
}

#[test]
fn reconnecting_server_replaces_its_silent_connection() {
    let (closed, _, known) = connect_duplicate_id(|_| {});
    assert_eq!(closed, [LinkId(2)]);
    assert_eq!(known, [ServerId(3), ServerId(2)]);
    // The new connection is admitted at once when the old one closes.
    connect_duplicate_id(|leader| {
        leader.step(NOW, LeaderInput::Closed(LinkId(2)));
        let sent = leader.ready().send;
        assert!(
            matches!(&sent[..], [(LinkId(9), Outgoing::Packet(packet))] if packet.kind == packet::LEADERINFO),
            "{sent:?}"
        );
    });
}

/// A session that pipelines a `sync` and a write waits for the `sync` response first. If the
/// write's COMMIT came earlier, neither would ever get a response.
#[test]
fn sync_completes_between_the_surrounding_commits() {
    let mut ensemble = Ensemble::new(history(0, 0, &[]));
    ensemble.join(2, LearnerKind::Participant, history(0, 0, &[]));
    let leader = &mut ensemble.leader;
    leader.propose(txn(z(1, 1)));
    leader.queue_sync_request(SyncRequestOrigin::Learner(LinkId(2)));
    leader.propose(txn(z(1, 2)));
    let batch_id = leader.ready().batch_id.expect("two txns go to the log");
    leader.step(NOW, LeaderInput::Wrote(batch_id));
    for counter in [1, 2] {
        let ack = QuorumPacket::without_payload(packet::ACK, z(1, counter));
        leader.step(NOW, LeaderInput::Packet(LinkId(2), ack));
    }
    let sent: Vec<i32> = without_runs(&leader.ready().send)
        .iter()
        .map(|(_, outgoing)| match outgoing {
            Outgoing::Packet(packet) => packet.kind,
            Outgoing::Run(_) => unreachable!("the runs were split"),
            Outgoing::Flush => unreachable!("no test fills a quarter of the window"),
            Outgoing::Snapshot(_) => packet::SNAP,
        })
        .collect();
    assert_eq!(sent, [packet::COMMIT, packet::SYNC, packet::COMMIT]);
}

/// The old leader has applied 2 of its 5 transactions. A long absence needs the transaction log.
#[test]
fn an_unapplied_tail_is_truncated_across_epochs_and_an_applied_one_gets_a_snap() {
    let old: Vec<Zxid> = (1..=5).map(|counter| z(1, counter)).collect();
    for (kept, missed) in (2..=5).flat_map(|kept| [(kept, 0), (kept, 1), (kept, 600)]) {
        let mut ensemble = Ensemble::new(history(1, 1, &old[..kept]));
        ensemble.join(2, LearnerKind::Participant, history(1, 1, &old[..kept]));
        let mut all = old[..kept].to_vec();
        all.extend((0..missed).map(|_| ensemble.write()));
        ensemble.txn_log = all.iter().copied().map(txn).collect();

        let config = learner_config(3, LearnerKind::Participant);
        let mut deposed = Learner::new(config, history(1, 1, &old), BatchId(1), NOW);
        deposed.resume(crate::zab::UnappliedTail {
            applied: old[1],
            txns: old[2..].iter().copied().map(txn).collect(),
        });
        ensemble.connect(deposed);
        assert_eq!(ensemble.committed[&LinkId(3)], all[2..], "{kept} {missed}");
        let (after, tail, _) = ensemble.learners.remove(&LinkId(3)).unwrap().into_history();
        assert_eq!((Some(&after.last_zxid), tail.len()), (all.last(), 0));

        ensemble.join(4, LearnerKind::Observer, history(1, 1, &old));
        assert_eq!(
            ensemble.learners[&LinkId(4)].received_snapshot(),
            kept < 5 && missed > 0
        );
    }
}

#[test]
fn an_observer_lags_while_its_pings_are_unanswered() {
    let mut ensemble = Ensemble::new(history(1, 1, &[]));
    ensemble.leader.config.sync_limit = 1_000;
    ensemble.join(2, LearnerKind::Participant, history(1, 1, &[]));
    ensemble.join(4, LearnerKind::Observer, history(1, 1, &[]));
    let mut leader = ensemble.leader;
    let lagging = |leader: &Leader| {
        leader
            .learner_health()
            .map(|it| it.is_lagging)
            .collect::<Vec<_>>()
    };
    let pinged_at = leader.poll_timeout().unwrap();
    for (delay_ms, is_lagging) in [(0, false), (1_999, false), (2_000, true)] {
        leader.step(pinged_at + delay_ms, LeaderInput::Timeout);
        assert_eq!(lagging(&leader), [false, is_lagging]);
    }
    let reply = wire::ping_reply(Zxid(leader.newest_ping.0), &[]);
    leader.step(leader.now, LeaderInput::Packet(LinkId(4), reply));
    assert_eq!(lagging(&leader), [false, false]);
}
