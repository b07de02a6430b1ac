//! Tests the decoder with arbitrarily segmented captures of real Apache ZooKeeper ensembles, and
//! the interceptor with a model TCP receiver.

use std::fs;
use std::path::{Path, PathBuf};

use zkd_proto::event::ServerState;
use zkd_proto::prng::Prng;
use zkd_proto::record::quorum::packet;
use zkd_replication::election::Notification;
use zkd_replication::peer::{LinkDecoder, LinkItem};

use super::decoder::{Decoder, FlowKey, SegmentInfo};
use super::filter::MessageInterceptor;
use super::flow::FeedResult;
use super::segment::tests::frame;
use super::segment::{ACK, FIN, RST, SYN, Segment};
use super::{Ballot, CloseKind, MessageRule, MessageType, Observation, ObservationKind, VoteState};
use crate::links::{ELECTION_PORT, QUORUM_PORT};

const INITIATOR_PORT: u16 = 40_000;

/// Returns each captured flow: its file, whether it is on the election port, and whether its sender
/// opened the connection.
fn captures() -> Vec<(PathBuf, bool, bool)> {
    let root = Path::new(env!("CARGO_MANIFEST_DIR")).join("../../zkd/testdata/streams");
    let mut found = Vec::new();
    let mut scan_dir = |dir: PathBuf, election: bool| {
        for entry in fs::read_dir(dir).unwrap() {
            let path = entry.unwrap().path();
            let name = path.file_name().unwrap().to_string_lossy().into_owned();
            if name.ends_with(".bin") {
                found.push((path, election, name.ends_with(".c2s.bin")));
            }
        }
    };
    scan_dir(root.join("election"), true);
    for entry in fs::read_dir(root.join("quorum")).unwrap() {
        scan_dir(entry.unwrap().path(), false);
    }
    found.sort();
    assert!(
        found.len() > 100,
        "the captures in zkd/testdata/streams are missing"
    );
    found
}

/// Returns the expected messages, using zkd's own decoders, which need complete messages.
fn reference_decode(bytes: &[u8], election: bool, dials: bool) -> Vec<ObservationKind> {
    let mut found = Vec::new();
    if election {
        let int = |at: usize| i32::from_be_bytes(bytes[at..at + 4].try_into().unwrap());
        let mut at = 0;
        if dials && bytes.len() >= 20 {
            at = 20 + int(16) as usize;
        }
        while at + 4 <= bytes.len() {
            let end = at + 4 + int(at) as usize;
            let Some(payload) = bytes.get(at + 4..end) else {
                break;
            };
            let decoded = Notification::decode(payload).unwrap();
            found.push(ObservationKind::Vote(Ballot {
                claim: match decoded.state {
                    ServerState::Looking => VoteState::Looking,
                    ServerState::Following => VoteState::Following,
                    ServerState::Leading => VoteState::Leading,
                    _ => VoteState::Observing,
                },
                leader: decoded.vote.leader.0,
                zxid: decoded.vote.zxid.0,
                round: decoded.vote.election_epoch,
                epoch: decoded.vote.peer_epoch.0,
            }));
            at = end;
        }
        return found;
    }
    let mut decoder = LinkDecoder::new(1 << 20);
    decoder.buffer().extend_from_slice(bytes);
    while let Some(item) = decoder.next_item().unwrap() {
        match item {
            LinkItem::Packet(packet) => {
                let data = packet.data.unwrap_or_default();
                let first = |count: usize| data.get(..count).map(<[u8]>::to_vec);
                let number = match packet.kind {
                    packet::ACKEPOCH => {
                        first(4).map(|b| i32::from_be_bytes(b.try_into().unwrap()).into())
                    }
                    packet::FOLLOWERINFO | packet::OBSERVERINFO => {
                        first(8).map(|b| i64::from_be_bytes(b.try_into().unwrap()))
                    }
                    _ => None,
                };
                found.push(ObservationKind::Packet {
                    kind: packet.kind,
                    zxid: packet.zxid.0,
                    number,
                });
            }
            LinkItem::Snapshot(zxid, _) => {
                found.push(ObservationKind::Packet {
                    kind: packet::SNAP,
                    zxid: zxid.0,
                    number: None,
                });
                found.push(ObservationKind::SnapshotEnd);
            }
        }
    }
    found
}

fn key(election: bool, dials: bool) -> FlowKey {
    let well_known = if election { ELECTION_PORT } else { QUORUM_PORT };
    let (from_port, to_port) = if dials {
        (INITIATOR_PORT, well_known)
    } else {
        (well_known, INITIATOR_PORT)
    };
    FlowKey {
        from: 0,
        to: 1,
        from_port,
        to_port,
    }
}

fn segment_info(key: FlowKey, seq: u32, flags: u8) -> SegmentInfo {
    SegmentInfo {
        at_us: 1,
        key,
        seq,
        flags,
    }
}

fn messages(seen: Vec<Observation>) -> Vec<ObservationKind> {
    let kinds = seen.into_iter().map(|observation| observation.what);
    kinds
        .filter(|what| !matches!(what, ObservationKind::Opened | ObservationKind::Closed(_)))
        .collect()
}

#[test]
fn decodes_apache_captures_like_zkd() {
    let mut kinds = std::collections::BTreeSet::new();
    for (path, election, dials) in captures() {
        let bytes = fs::read(&path).unwrap();
        let key = key(election, dials);
        let mut decoder = Decoder::default();
        decoder.feed(segment_info(key, 99, SYN), &[]);
        decoder.feed(segment_info(key, 100, ACK), &bytes);
        let found = messages(decoder.take_observations());
        assert_eq!(
            found,
            reference_decode(&bytes, election, dials),
            "{}",
            path.display()
        );
        for what in &found {
            if let ObservationKind::Packet { kind, .. } = what {
                kinds.insert(*kind);
            }
        }
    }
    let unseen: Vec<i32> = (1..=19).filter(|kind| !kinds.contains(kind)).collect();
    assert!(unseen.len() <= 2, "{unseen:?}");
}

#[test]
fn segmentation_and_reordering_do_not_affect_decoding() {
    for (number, (path, election, dials)) in (0..).zip(captures()) {
        let bytes = fs::read(&path).unwrap();
        let expected = reference_decode(&bytes, election, dials);
        let key = key(election, dials);
        for seed in 0..4 {
            let mut prng = Prng::new(seed * 1000 + number);
            let first = u32::MAX - prng.below(bytes.len() as u64 + 10) as u32;
            let longest = [1 + prng.below(30), 2000][seed as usize % 2];
            let mut pieces = Vec::new();
            let mut at = 0;
            while at < bytes.len() {
                let end = (at + 1 + prng.below(longest) as usize).min(bytes.len());
                pieces.push((at, end));
                if prng.below(10) == 0 {
                    // Retransmit, overlapping earlier data.
                    pieces.push((at.saturating_sub(prng.below(50) as usize), end));
                }
                at = end;
            }
            for index in 1..pieces.len() {
                if prng.below(5) == 0 {
                    let other = index.saturating_sub(prng.below(8) as usize);
                    pieces.swap(index, other);
                }
            }
            let mut decoder = Decoder::default();
            decoder.feed(segment_info(key, first.wrapping_sub(1), SYN), &[]);
            for (at, end) in pieces {
                let seq = first.wrapping_add(at as u32);
                decoder.feed(segment_info(key, seq, ACK), &bytes[at..end]);
            }
            let found = messages(decoder.take_observations());
            assert_eq!(found, expected, "{} seed {seed}", path.display());
        }
    }
}

/// Returns the offset at which each message starts.
fn message_starts(bytes: &[u8], key: FlowKey) -> Vec<usize> {
    let mut starts = Vec::new();
    let mut decoder = Decoder::default();
    decoder.feed(segment_info(key, u32::MAX, SYN), &[]);
    let mut at = 0;
    loop {
        let mut count = 0;
        let mut second = |_: &super::scan::MessageHeader| {
            count += 1;
            count > 1
        };
        let info = segment_info(key, at as u32, ACK);
        match decoder.feed_filtered(info, &bytes[at..], &mut second) {
            FeedResult::StoppedByFilter(next) => {
                starts.push(at);
                at = next as usize;
            }
            FeedResult::Consumed => {
                starts.push(at);
                return starts;
            }
        }
    }
}

#[test]
fn resynchronizes_after_gap_and_reports_it() {
    for (path, election, dials) in captures() {
        let bytes = fs::read(&path).unwrap();
        let key = key(election, dials);
        let expected = reference_decode(&bytes, election, dials);
        if expected.len() < 6 || expected.contains(&ObservationKind::SnapshotEnd) {
            continue;
        }
        let mut starts = message_starts(&bytes, key);
        starts.push(bytes.len());
        let mut decoder = Decoder::default();
        decoder.feed(segment_info(key, u32::MAX, SYN), &[]);
        for (number, piece) in starts.windows(2).enumerate() {
            if number == 2 {
                // This segment is not captured.
                decoder.mark_gap(key);
                continue;
            }
            let info = segment_info(key, piece[0] as u32, ACK);
            decoder.feed(info, &bytes[piece[0]..piece[1]]);
        }
        let mut wanted = expected.clone();
        wanted[2] = ObservationKind::Missed;
        assert_eq!(
            messages(decoder.take_observations()),
            wanted,
            "{}",
            path.display()
        );
    }
}

#[test]
fn lease_packet_is_decoded() {
    let kind = packet::LEASE;
    // The type, both halves of the zxid, an empty payload and no identities.
    let bytes = [kind, 0, 0, 0, -1].map(i32::to_be_bytes).concat();

    let key = key(false, true);
    let mut decoder = Decoder::default();
    decoder.feed(segment_info(key, 0, SYN), &[]);
    decoder.feed(segment_info(key, 1, ACK), &bytes);
    assert_eq!(
        messages(decoder.take_observations()),
        [ObservationKind::Packet {
            kind,
            zxid: 0,
            number: None
        }]
    );
}

#[test]
fn foreign_protocol_is_reported_as_unreadable() {
    let key = key(false, true);
    let mut decoder = Decoder::default();
    decoder.feed(segment_info(key, 0, SYN), &[]);
    decoder.feed(
        segment_info(key, 1, ACK),
        &[0x16, 3, 1, 2, 0, 1, 0, 1, 0xfc, 3, 3, 9, 9, 9, 9, 9],
    );
    decoder.feed(segment_info(key, 17, ACK), &[0; 100]);
    assert_eq!(
        messages(decoder.take_observations()),
        [
            ObservationKind::Unreadable("unknown packet type"),
            ObservationKind::Opaque
        ]
    );
    // A flow whose start was not captured is abandoned only after many bytes.
    let other = FlowKey {
        from_port: 1,
        ..key
    };
    let piece = vec![0xee; 1 << 20];
    for number in 0..10 {
        decoder.feed(segment_info(other, number << 20, ACK), &piece);
    }
    assert_eq!(
        messages(decoder.take_observations()),
        [
            ObservationKind::Unreadable("the start of the connection was not captured"),
            ObservationKind::Opaque
        ]
    );
}

#[test]
fn random_input_does_not_panic() {
    for seed in 0..500 {
        let mut prng = Prng::new(seed);
        let mut decoder = Decoder::default();
        for _ in 0..60 {
            let key = key(prng.below(2) == 0, prng.below(2) == 0);
            let flags = [0, 0, 0, 0, SYN, FIN, RST][prng.below(7) as usize];
            let length = prng.below(80) as usize;
            let small = prng.below(2) == 0;
            let payload: Vec<u8> = (0..length)
                .map(|_| prng.below(if small { 3 } else { 256 }) as u8)
                .collect();
            decoder.feed(segment_info(key, prng.below(200) as u32, flags), &payload);
        }
    }
}

#[test]
fn close_is_reported_after_all_earlier_data() {
    let key = key(false, false);
    let uptodate =
        zkd_proto::jute::Record::to_vec(&zkd_proto::record::quorum::QuorumPacket::without_payload(
            packet::UPTODATE,
            zkd_proto::ids::Zxid(-1),
        ));
    let mut decoder = Decoder::default();
    decoder.feed(segment_info(key, 0, SYN | ACK), &[]);
    decoder.feed(segment_info(key, 21, FIN | ACK), &[]);
    assert!(
        decoder.take_observations().is_empty(),
        "the FIN overtook the data"
    );
    decoder.feed(segment_info(key, 1, ACK), &uptodate);
    let seen: Vec<ObservationKind> = decoder.take_observations().iter().map(|s| s.what).collect();
    assert_eq!(seen.len(), 2);
    assert_eq!(seen[1], ObservationKind::Closed(CloseKind::Fin));
    // A retransmission after the close yields nothing.
    decoder.feed(segment_info(key, 1, ACK), &uptodate);
    assert!(decoder.take_observations().is_empty());
}

/// Model of a TCP receiver, which asserts that data arrives in order.
#[derive(Default)]
struct Receiver {
    received: Vec<u8>,
    was_reset: bool,
}

impl Receiver {
    fn take(&mut self, frame: &[u8]) {
        let segment = Segment::parse(frame).unwrap();
        if segment.has(RST) {
            assert_eq!(
                segment.seq as usize,
                self.received.len(),
                "the receiver would ignore this RST"
            );
            self.was_reset = true;
        }
        let have = self.received.len();
        let skip = have as i64 - i64::from(segment.seq);
        assert!(skip >= 0 || segment.len() == 0, "out of order");
        let payload = segment.payload(frame);
        if let Some(new) = payload.get(skip.max(0) as usize..) {
            self.received.extend(new);
        }
    }
}

fn rule(name: MessageType, nth: u32, hold: bool) -> MessageRule {
    MessageRule {
        id: 7,
        name,
        from: vec![0],
        to: vec![1],
        zxid: None,
        nth,
        count: 1,
        hold,
    }
}

/// Sends a capture through an interceptor in random pieces, some reordered or duplicated, and then
/// removes the rule.
fn run_interceptor(
    bytes: &[u8],
    key: FlowKey,
    rule: MessageRule,
    prng: &mut Prng,
) -> (Receiver, usize, Vec<Observation>) {
    let ports = (key.from_port, key.to_port);
    let mut decoder = Decoder::default();
    let mut filter = MessageInterceptor::default();
    let mut receiver = Receiver::default();
    decoder.feed(segment_info(key, u32::MAX, SYN), &[]);
    filter.add_rule(rule);
    let least = if bytes.len() < 3000 { 3 } else { 60 };
    let longest = [least, 90, 3000][prng.below(3) as usize];
    let mut pieces = Vec::new();
    let mut at = 0;
    while at < bytes.len() {
        let end = (at + 1 + prng.below(longest) as usize).min(bytes.len());
        pieces.push((at, end));
        if prng.below(8) == 0 {
            pieces.push((at.saturating_sub(prng.below(40) as usize), end));
        }
        at = end;
    }
    for index in 1..pieces.len() {
        if prng.below(6) == 0 {
            pieces.swap(index - 1, index);
        }
    }
    let mut send =
        |filter: &mut MessageInterceptor, receiver: &mut Receiver, seq: usize, payload: &[u8]| {
            let frame = frame(ports, seq as u32, ACK, payload);
            let segment = Segment::parse(&frame).unwrap();
            let info = segment_info(key, seq as u32, ACK);
            for out in filter.filter_frame(&mut decoder, info, &segment, &frame) {
                receiver.take(&out);
            }
        };
    for (at, end) in pieces {
        send(&mut filter, &mut receiver, at, &bytes[at..end]);
    }
    let got = receiver.received.len();
    // Retransmitting the unacknowledged data must deliver nothing.
    send(&mut filter, &mut receiver, got, &bytes[got..]);
    assert_eq!(receiver.received.len(), got);
    for released in filter.remove_rule(7) {
        if released.is_generated_rst {
            if released.to == 1 {
                receiver.take(&released.frame);
            }
            continue;
        }
        let segment = Segment::parse(&released.frame).unwrap();
        let info = segment_info(key, segment.seq, segment.flags);
        for out in filter.filter_frame(&mut decoder, info, &segment, &released.frame) {
            receiver.take(&out);
        }
    }
    assert!(filter.has_no_rules_or_held_data());
    (receiver, got, decoder.take_observations())
}

#[test]
fn delivers_exactly_the_bytes_before_withheld_message() {
    for (number, (path, election, dials)) in (0..).zip(captures()) {
        let bytes = fs::read(&path).unwrap();
        let key = key(election, dials);
        let all = reference_decode(&bytes, election, dials);
        let names: Vec<MessageType> = all
            .iter()
            .filter_map(|what| match what {
                ObservationKind::Vote(_) => Some(MessageType::Vote),
                ObservationKind::Packet { kind, .. } => Some(MessageType::Packet(*kind)),
                _ => None,
            })
            .collect();
        if names.is_empty() {
            continue;
        }
        let starts = message_starts(&bytes, key);
        // Small pieces make long captures slow, and the short captures cover every message type.
        for seed in 0..if bytes.len() < 3000 { 4 } else { 1 } {
            let mut prng = Prng::new(seed * 7919 + number);
            let index = prng.below(names.len() as u64) as usize;
            let nth = names[..=index]
                .iter()
                .filter(|n| **n == names[index])
                .count();
            let hold = prng.below(2) == 0;
            let rule = rule(names[index], nth as u32, hold);
            let (receiver, got, seen) = run_interceptor(&bytes, key, rule, &mut prng);
            let label = format!(
                "{} {:?} number {nth} seed {seed}",
                path.display(),
                names[index]
            );
            // The initiator's first message starts after its handshake.
            let begin = match (index, election && dials) {
                (0, true) => 20 + bytes[19] as usize,
                _ => starts[index],
            };
            assert_eq!(got, begin, "{label}");
            assert_eq!(receiver.was_reset, !hold, "{label}");
            let caught: Vec<&Observation> = seen.iter().filter(|s| s.caught_by.is_some()).collect();
            assert_eq!(caught.len(), 1, "{label}");
            assert_eq!(caught[0].message_type(), Some(names[index]), "{label}");
            if hold {
                assert_eq!(receiver.received, bytes, "{label}");
                let rest: Vec<ObservationKind> =
                    messages(seen.into_iter().filter(|s| s.caught_by.is_none()).collect());
                assert_eq!(rest, all, "{label}");
            } else {
                assert_eq!(receiver.received, bytes[..begin], "{label}");
            }
        }
    }
}

#[test]
fn other_direction_and_new_connections_are_unaffected() {
    let ack = |zxid| {
        zkd_proto::jute::Record::to_vec(&zkd_proto::record::quorum::QuorumPacket::without_payload(
            packet::ACK,
            zkd_proto::ids::Zxid(zxid),
        ))
    };
    let (forward, back) = (key(false, true), key(false, false));
    let back = FlowKey {
        from: 1,
        to: 0,
        ..back
    };
    let mut decoder = Decoder::default();
    let mut filter = MessageInterceptor::default();
    filter.add_rule(rule(MessageType::Packet(packet::ACK), 1, false));
    let mut pass =
        |filter: &mut MessageInterceptor, key: FlowKey, seq: u32, flags: u8, payload: &[u8]| {
            let frame = frame((key.from_port, key.to_port), seq, flags, payload);
            let segment = Segment::parse(&frame).unwrap();
            filter.filter_frame(
                &mut decoder,
                segment_info(key, seq, flags),
                &segment,
                &frame,
            )
        };
    let payloads = |frames: &[Vec<u8>]| -> Vec<usize> {
        let read = |frame: &Vec<u8>| Segment::parse(frame).unwrap().len();
        frames.iter().map(read).collect()
    };
    pass(&mut filter, forward, 0, SYN, &[]);
    pass(&mut filter, back, 0, SYN | ACK, &[]);
    let out = pass(&mut filter, forward, 1, ACK, &ack(5));
    assert!(payloads(&out).iter().all(|length| *length == 0));
    // The blocked flow delivers only pure ACKs, with the expected sequence number and without FIN.
    let out = pass(&mut filter, forward, 21, ACK | FIN, &ack(6));
    let last = Segment::parse(&out[0]).unwrap();
    assert_eq!(
        (out.len(), last.len(), last.seq, last.flags),
        (1, 0, 1, ACK)
    );
    let out = pass(&mut filter, forward, 41, RST, &[]);
    assert_eq!(Segment::parse(&out[0]).unwrap().flags, ACK);
    assert_eq!(payloads(&pass(&mut filter, back, 1, ACK, &ack(7))), [20]);
    pass(&mut filter, forward, 1000, SYN, &[]);
    assert_eq!(
        payloads(&pass(&mut filter, forward, 1001, ACK, &ack(8))),
        [20]
    );
    let released = filter.remove_rule(7);
    assert_eq!(released, [], "the blocked connection was replaced");
    assert!(filter.has_no_rules_or_held_data());
}

#[test]
fn parses_message_types_and_suggests_nearest() {
    assert_eq!(
        "ackepoch".parse(),
        Ok(MessageType::Packet(packet::ACKEPOCH))
    );
    assert_eq!("VOTE".parse(), Ok(MessageType::Vote));
    let error = "ACKEPOHC".parse::<MessageType>().unwrap_err();
    assert!(
        error.starts_with(
            "unknown message type \"ACKEPOHC\"; did you mean ACKEPOCH? (valid types: VOTE REQUEST "
        ),
        "{error}"
    );
    assert!("unknown".parse::<MessageType>().is_err());
    for name in MessageType::all() {
        assert_eq!(name.to_string().parse(), Ok(name));
    }
}
