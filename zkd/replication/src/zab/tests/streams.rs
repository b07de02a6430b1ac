//! Tests against captured quorum-port traffic between Apache servers. Every stream is decoded and
//! re-encoded byte for byte, and then replayed with a zkd learner or leader in place of one side.
//!
//! `testdata/streams/quorum` holds both directions of each connection of several ensembles: 3.9.3,
//! 3.8.0, both mixed, hierarchical quorums, observer master, local sessions, truncation,
//! reconfiguration and multiple addresses.

use std::collections::VecDeque;
use std::path::{Path, PathBuf};

use zkd_proto::ids::LinkId;
use zkd_proto::jute::{Reader, Record, Writer};
use zkd_proto::record::quorum::{QuorumPacket, packet};
use zkd_proto::time::Instant;
use zkd_state::quorum::QuorumVerifier;
use zkd_state::tree::SnapshotLoader;

use super::*;
use crate::zab::leader::{Leader, LeaderInput, SyncRequestOrigin};
use crate::zab::learner::{Learner, LearnerInput};
use crate::zab::{BatchId, LearnerMessage, Outgoing, Write, wire};

const NOW: Instant = Instant(0);

/// The packets of one captured connection, in both directions.
struct Stream {
    name: String,
    to_leader: Vec<QuorumPacket>,
    to_learner: Vec<QuorumPacket>,
}

fn packets(path: &Path) -> Vec<QuorumPacket> {
    let bytes = Bytes::from(std::fs::read(path).unwrap());
    let mut out = Vec::new();
    let mut encoded = Vec::new();
    let mut rest = bytes.clone();
    while let Some(length) = wire::packet_len_within(&rest, wire::DEFAULT_PAYLOAD_MAX).unwrap() {
        let frame = rest.split_to(length);
        let packet = QuorumPacket::decode(&mut Reader::shared(&frame)).unwrap();
        packet.encode(&mut Writer::new(&mut encoded));
        if packet.kind == packet::SNAP {
            let mut loader = SnapshotLoader::new();
            let progress = loader.feed(&rest).unwrap();
            assert!(progress.done, "{}: incomplete snapshot", path.display());
            let body = rest.split_to(progress.consumed + 14);
            assert!(body.ends_with(b"\0\0\0\x0aBenWasHere"));
            encoded.extend_from_slice(&body);
        }
        out.push(packet);
    }
    encoded.extend_from_slice(&rest);
    assert!(
        encoded == bytes,
        "{}: the re-encoded bytes differ",
        path.display()
    );
    // A killed process may leave one incomplete packet at the end.
    assert!(
        rest.len() < 200,
        "{}: {} bytes left",
        path.display(),
        rest.len()
    );
    out
}

fn streams() -> Vec<Stream> {
    let root = PathBuf::from(env!("CARGO_MANIFEST_DIR")).join("../testdata/streams/quorum");
    let mut out = Vec::new();
    let mut runs: Vec<_> = std::fs::read_dir(&root)
        .unwrap()
        .map(|entry| entry.unwrap().path())
        .collect();
    runs.sort();
    for run in runs {
        let mut files: Vec<_> = std::fs::read_dir(&run)
            .unwrap()
            .map(|entry| entry.unwrap().path())
            .collect();
        files.sort();
        for file in files {
            let text = file.to_str().unwrap();
            if let Some(stem) = text.strip_suffix(".c2s.bin") {
                out.push(Stream {
                    name: stem[root.to_str().unwrap().len() + 1..].to_owned(),
                    to_leader: packets(&file),
                    to_learner: packets(Path::new(&format!("{stem}.s2c.bin"))),
                });
            }
        }
    }
    out
}

/// Returns the streams without reconfigurations, which only `peer` can decode from their
/// transactions.
fn static_streams() -> Vec<Stream> {
    let mut all = streams();
    all.retain(|stream| !stream.name.starts_with("reconfig"));
    all
}

#[test]
fn activations_are_written_as_apache_writes_them() {
    let mut kinds = std::collections::BTreeSet::new();
    for packet in streams().iter().flat_map(|stream| &stream.to_learner) {
        if let Some(leader) = wire::read_designated(packet) {
            let txn = wire::read_inform_and_activate(packet).unwrap();
            assert_eq!(
                &wire::activate_packet(packet.kind, packet.zxid, leader, &txn),
                packet
            );
            kinds.insert(packet.kind);
        }
    }
    assert_eq!(kinds.len(), 2);
}

fn of_kinds<'a>(
    packets: &'a [QuorumPacket],
    kinds: &'a [i32],
) -> impl Iterator<Item = &'a QuorumPacket> {
    packets.iter().filter(|packet| kinds.contains(&packet.kind))
}

/// Returns the zxids that the stream commits before NEWLEADER.
fn synchronized_zxids(stream: &Stream) -> Vec<Zxid> {
    stream
        .to_learner
        .iter()
        .take_while(|packet| packet.kind != packet::NEWLEADER)
        .filter(|packet| packet.kind == packet::COMMIT)
        .map(|packet| packet.zxid)
        .collect()
}

#[test]
fn every_stream_round_trips() {
    let streams = streams();
    assert_eq!(streams.len(), 45);
    let packets: usize = streams
        .iter()
        .map(|stream| stream.to_leader.len() + stream.to_learner.len())
        .sum();
    assert!(packets > 5000, "{packets}");
    for stream in &streams {
        for packet in &stream.to_leader {
            read_payload(packet, true).unwrap_or_else(|e| panic!("{}: {e}", stream.name));
        }
        for packet in &stream.to_learner {
            read_payload(packet, false).unwrap_or_else(|e| panic!("{}: {e}", stream.name));
        }
    }
}

/// Decodes the payload, and checks that encoding it again gives the same packet.
fn read_payload(
    packet: &QuorumPacket,
    to_leader: bool,
) -> Result<(), zkd_proto::jute::DecodeError> {
    let encoded = match packet.kind {
        packet::FOLLOWERINFO | packet::OBSERVERINFO => {
            let info = wire::read_learner_info(packet)?;
            let sid = info.sid.unwrap();
            wire::learner_info(packet.kind, info.accepted_epoch, sid, info.config_version)
        }
        packet::LEADERINFO => {
            wire::read_leader_info(packet)?;
            wire::leader_info(packet.zxid.epoch())
        }
        packet::ACKEPOCH => wire::ack_epoch(packet.zxid, wire::read_ack_epoch(packet)?),
        packet::REQUEST => wire::request(
            &wire::read_request(packet.data.clone())?,
            packet.authinfo.as_deref().unwrap_or_default(),
        ),
        packet::PING if to_leader => wire::ping_reply(packet.zxid, &wire::read_ping_reply(packet)?),
        packet::REVALIDATE if to_leader => {
            let (session, timeout_ms) = wire::read_revalidate(packet)?;
            wire::revalidate(session, timeout_ms)
        }
        packet::REVALIDATE => {
            let (session, valid) = wire::read_revalidated(packet)?;
            wire::revalidated(session, valid)
        }
        _ => return Ok(()),
    };
    assert_eq!(*packet, encoded);
    Ok(())
}

/// Replays the Apache leader's packets to a zkd learner, and returns the packets that the learner
/// sends.
fn replay_learner(stream: &Stream) -> Vec<QuorumPacket> {
    let info = wire::read_learner_info(&stream.to_leader[0]).unwrap();
    let kind = if stream.to_leader[0].kind == packet::OBSERVERINFO {
        LearnerKind::Observer
    } else {
        LearnerKind::Participant
    };
    let ack_epoch = &stream.to_leader[1];
    let mut at_start = history(info.accepted_epoch.0, 0, &[]);
    at_start.current_epoch = wire::read_ack_epoch(ack_epoch).unwrap();
    at_start.last_zxid = ack_epoch.zxid;
    let config = learner_config(info.sid.unwrap().0, kind);
    let mut learner = Learner::new(config, at_start, BatchId(1), NOW);
    let mut pings: VecDeque<_> = of_kinds(&stream.to_leader, &[packet::PING])
        .map(|ping| wire::read_ping_reply(ping).unwrap())
        .collect();
    let mut inputs: VecDeque<_> = stream
        .to_learner
        .iter()
        .map(|packet| {
            if packet.kind == packet::SNAP {
                LearnerInput::SnapshotLoaded(packet.zxid)
            } else {
                LearnerInput::Packet(packet.clone())
            }
        })
        .collect();
    inputs.push_front(LearnerInput::Connected);
    let mut sent = Vec::new();
    while let Some(input) = inputs.pop_front() {
        learner.step(NOW, input);
        let ready = learner.ready();
        assert_eq!(ready.failed, None, "{}", stream.name);
        assert_eq!(ready.fatal, None, "{}", stream.name);
        sent.extend(super::packets(&ready.send));
        if ready.ping
            && let Some(touched) = pings.pop_front()
        {
            learner.send_ping_reply(&touched);
            sent.extend(super::packets(&learner.ready().send));
        }
        sent.extend(super::packets(&ready.send_after_write));
        if let Some(batch_id) = ready.batch_id {
            inputs.push_front(match ready.write[..] {
                [Write::Truncate(last_zxid)] => LearnerInput::Truncated {
                    batch_id,
                    last_zxid,
                },
                _ => LearnerInput::Wrote(batch_id),
            });
        }
    }
    sent
}

#[test]
fn learner_sends_the_same_packets_as_apache() {
    let handshake = [packet::FOLLOWERINFO, packet::OBSERVERINFO, packet::ACKEPOCH];
    for stream in &static_streams() {
        let name = &stream.name;
        let sent = replay_learner(stream);
        let pick = |packets: &[QuorumPacket], kinds: &[i32]| -> Vec<QuorumPacket> {
            of_kinds(packets, kinds).cloned().collect()
        };
        assert_eq!(
            pick(&sent, &handshake),
            pick(&stream.to_leader, &handshake),
            "{name}"
        );
        let pings = pick(&stream.to_leader, &[packet::PING]);
        assert_eq!(pick(&sent, &[packet::PING]), pings, "{name}");
        // Learners before 3.9.3 acknowledge the txns of a DIFF as well, and at any moment.
        let ours = pick(&sent, &[packet::ACK]);
        let mut theirs = pick(&stream.to_leader, &[packet::ACK]);
        let of_diff = synchronized_zxids(stream);
        if theirs.len() > ours.len() {
            theirs.retain(|ack| !of_diff.contains(&ack.zxid));
        }
        // A learner that was killed did not acknowledge the proposals still in flight.
        assert!(ours.len() - theirs.len() < 3, "{name}");
        assert_eq!(ours[..theirs.len()], theirs, "{name}");
    }
}

/// Replay of one stream with a zkd leader in place of the Apache leader.
struct Replay<'a> {
    stream: &'a Stream,
    leader: Leader,
    /// The learner's packets that have not been delivered yet.
    to_leader: VecDeque<QuorumPacket>,
    /// Batches that have not been reported as durable yet.
    pending_batches: VecDeque<BatchId>,
    sent: Vec<QuorumPacket>,
    /// The results in the Apache leader's REVALIDATE responses.
    revalidate_results: VecDeque<bool>,
}

const LINK: LinkId = LinkId(7);

impl<'a> Replay<'a> {
    /// Creates a leader in the state that the Apache leader had when the learner connected.
    fn new(stream: &'a Stream) -> Self {
        let first = |kind: i32| stream.to_learner.iter().find(|packet| packet.kind == kind);
        let epoch = first(packet::LEADERINFO).unwrap().zxid.epoch();
        let start = Zxid::new(epoch, 0);
        let begin = &stream.to_learner[1];
        let info = wire::read_learner_info(&stream.to_leader[0]).unwrap();
        let peer_last = stream.to_leader[1].zxid;
        // Synchronized transactions of an older epoch belong to the leader's initial history.
        let committed = synchronized_zxids(stream);
        let proposals: Vec<_> = of_kinds(&stream.to_learner, &[packet::PROPOSAL])
            .take_while(|proposal| committed.contains(&proposal.zxid))
            .map(|proposal| Proposal {
                zxid: proposal.zxid,
                txn: proposal.data.clone().unwrap(),
            })
            .collect();
        let mut log = CommittedLog::new(500);
        let shared = match begin.kind {
            packet::DIFF => peer_last,
            packet::TRUNC => begin.zxid,
            _ => Zxid::ZERO,
        };
        if shared.counter() != 0 {
            log.push(txn(shared));
        } else if begin.kind == packet::SNAP && peer_last.counter() != 0 {
            // The learner's last txns are unknown to the leader.
            log.push(txn(Zxid(peer_last.0 - 2)));
        }
        for old in proposals.iter().filter(|txn| txn.zxid < start) {
            log.push(old.clone());
        }
        let history = History {
            accepted_epoch: Epoch(epoch.0 - 1),
            current_epoch: Epoch(epoch.0 - 1),
            last_zxid: log.newest_zxid().unwrap_or(Zxid::ZERO),
            committed: log,
        };
        // True if the leader needs this learner to establish its epoch.
        let needs_learner = begin.zxid == Zxid::ZERO;
        let mut config = leader_config(100, 0);
        let voters = [Some(ServerId(100)), info.sid.filter(|_| needs_learner)];
        let text = first(packet::NEWLEADER).unwrap().data.clone().unwrap();
        let view = View::parse(std::str::from_utf8(&text).unwrap()).unwrap();
        let verifier = QuorumVerifier::majority(voters.into_iter().flatten());
        config.view = view.with_verifier(verifier);
        let mut replay = Self {
            stream,
            leader: Leader::new(config, history, BatchId(1), NOW),
            to_leader: stream.to_leader.iter().cloned().collect(),
            pending_batches: VecDeque::new(),
            sent: Vec::new(),
            revalidate_results: of_kinds(&stream.to_learner, &[packet::REVALIDATE])
                .map(|response| wire::read_revalidated(response).unwrap().1)
                .collect(),
        };
        replay.finish_writes();
        for new in proposals.into_iter().filter(|txn| txn.zxid > start) {
            replay.leader.propose(new);
            replay.finish_writes();
        }
        if begin.kind == packet::SNAP {
            for counter in 1..=begin.zxid.counter() {
                replay.leader.propose(txn(Zxid::new(epoch, counter)));
                replay.finish_writes();
            }
        }
        replay.leader.step(NOW, LeaderInput::Connected(LINK));
        replay
    }

    fn drain(&mut self) {
        let ready = self.leader.ready();
        assert_eq!(ready.failed, None, "{}", self.stream.name);
        assert!(
            ready.close.is_empty(),
            "{}: {:?}",
            self.stream.name,
            ready.notes
        );
        let is_snapshot = |(_, sent): &(_, Outgoing)| matches!(sent, Outgoing::Snapshot(_));
        let has_snapshot = ready.send.iter().any(is_snapshot);
        for (_, outgoing) in without_runs(&[ready.send, ready.send_after_write].concat()) {
            self.sent.push(match outgoing {
                Outgoing::Packet(packet) => packet,
                Outgoing::Run(_) => unreachable!("the runs were split"),
                Outgoing::Flush => unreachable!("no test fills a quarter of the window"),
                Outgoing::Snapshot(zxid) => QuorumPacket::without_payload(packet::SNAP, zxid),
            });
        }
        self.pending_batches.extend(ready.batch_id);
        if has_snapshot {
            self.leader.step(NOW, LeaderInput::SnapshotSent(LINK));
            self.drain();
        }
        for message in Vec::from_iter(std::iter::from_fn(|| self.leader.pop_message())) {
            match message {
                LearnerMessage::Revalidation(request) => {
                    let valid = self.revalidate_results.pop_front().unwrap_or(true);
                    self.leader.send_revalidation(&request, valid);
                }
                LearnerMessage::Request(request) if request.op == 9 => {
                    self.leader
                        .queue_sync_request(SyncRequestOrigin::Learner(request.link));
                }
                LearnerMessage::Request(_)
                | LearnerMessage::Lease(..)
                | LearnerMessage::Detached(..) => continue,
            }
            self.drain();
        }
    }

    fn finish_writes(&mut self) {
        self.drain();
        while let Some(batch_id) = self.pending_batches.pop_front() {
            self.leader.step(NOW, LeaderInput::Wrote(batch_id));
            self.drain();
        }
    }

    /// Delivers the learner's packets, up to and including the first one for which `last` returns
    /// true.
    fn deliver_until(&mut self, last: impl Fn(&QuorumPacket) -> bool) {
        while let Some(packet) = self.to_leader.pop_front() {
            let done = last(&packet);
            self.leader.step(NOW, LeaderInput::Packet(LINK, packet));
            self.drain();
            if done {
                return;
            }
        }
    }

    /// Makes the zkd leader propose and commit what the Apache leader did. Returns the packets that
    /// it sends.
    fn run(&mut self) -> Vec<QuorumPacket> {
        self.deliver_until(|packet| packet.kind != packet::ACKEPOCH);
        self.finish_writes();
        self.deliver_until(|packet| packet.kind == packet::ACKEPOCH);
        self.finish_writes();
        self.deliver_until(|packet| packet.kind == packet::ACK && packet.zxid.counter() == 0);
        self.finish_writes();
        let mut newest = self.leader.last_proposed();
        for packet in &self.stream.to_learner {
            match packet.kind {
                packet::PROPOSAL | packet::INFORM if packet.zxid > newest => {
                    newest = packet.zxid;
                    let txn = packet.data.clone().unwrap();
                    let zxid = packet.zxid;
                    self.leader.propose(Proposal { zxid, txn });
                    self.drain();
                    if packet.kind == packet::INFORM {
                        self.finish_writes();
                    }
                }
                packet::COMMIT if packet.zxid > self.leader.last_committed() => {
                    self.finish_writes();
                    if packet.zxid > self.leader.last_committed() {
                        self.deliver_until(|ack| {
                            ack.kind == packet::ACK && ack.zxid == packet.zxid
                        });
                    }
                }
                _ => {}
            }
        }
        self.deliver_until(|_| false);
        self.finish_writes();
        std::mem::take(&mut self.sent)
    }
}

#[test]
fn leader_sends_the_same_packets_as_apache() {
    let mut replayed = 0;
    for stream in &static_streams() {
        let name = &stream.name;
        if name.contains("obsmaster") {
            continue; // This observer is served by a follower, not by the leader.
        }
        let sent = Replay::new(stream).run();
        let in_order = |packets: &[QuorumPacket]| -> Vec<QuorumPacket> {
            packets
                .iter()
                .filter(|packet| {
                    ![packet::PING, packet::SYNC, packet::REVALIDATE].contains(&packet.kind)
                })
                .cloned()
                .collect()
        };
        let (ours, theirs) = (in_order(&sent), in_order(&stream.to_learner));
        for (at, (our, their)) in ours.iter().zip(&theirs).enumerate() {
            assert_eq!(our, their, "{name}: packet {at}");
        }
        // A leader that was killed never received the ACKs of its last proposals.
        let more = &ours[theirs.len()..];
        assert!(more.len() <= 2, "{name}: {more:?}");
        assert!(more.iter().all(|packet| packet.kind == packet::COMMIT));
        let responses = |packets: &[QuorumPacket]| -> Vec<QuorumPacket> {
            of_kinds(packets, &[packet::REVALIDATE]).cloned().collect()
        };
        assert_eq!(responses(&sent), responses(&stream.to_learner), "{name}");
        let syncs = |packets: &[QuorumPacket]| -> Vec<QuorumPacket> {
            of_kinds(packets, &[packet::SYNC]).cloned().collect()
        };
        assert_eq!(syncs(&sent), syncs(&stream.to_learner), "{name}");
        replayed += 1;
    }
    assert_eq!(replayed, 36);
}
