//! Sends garbage to all three ports. The server must close that connection, log the reason once,
//! and keep serving.

use std::io::Write;
use std::net::{Shutdown, TcpStream};

use zkd::ids::{Epoch, Zxid};
use zkd::jute::{Reader, Record, Writer};
use zkd::record::opcode::OpCode;
use zkd::record::quorum::{QuorumPacket, packet};
use zkd_proto::prng::Prng;

use crate::client::{connect_request, dial, frame, read_to_close};
use crate::harness::{ELECTION_PORT, Ensemble, Node, QUORUM_PORT};

/// Returns the number of occurrences of `text` in the server log.
fn count_in_log(node: &Node, text: &str) -> usize {
    node.log().matches(text).count()
}

fn length_prefix(length: i32) -> Vec<u8> {
    length.to_be_bytes().to_vec()
}

#[test]
fn invalid_handshake_is_closed_and_logged() {
    for (bytes, reason) in [
        (length_prefix(-1), "length -1"),
        (length_prefix(4097), "length 4097"),
        (length_prefix(i32::MAX), "length 2147483647"),
        (frame(&[1, 2, 3]), "invalid connect request"),
        (b"GET / HTTP/1.1\r\n\r\n".to_vec(), "an HTTP request"),
    ] {
        // Each case needs its own server, because repeated messages about one host are only
        // counted.
        let mut node = Node::standalone("jute.maxbuffer=4096");
        node.start();
        let mut good = node.connect();
        let mut stream = dial(&node.address.client()).unwrap();
        let from = stream.local_addr().unwrap().to_string();
        stream.write_all(&bytes).unwrap();
        assert_eq!(read_to_close(&mut stream), b"");
        let line = node.await_log(&from);
        assert!(line.contains("WARN") && line.contains(reason), "{line}");
        assert_eq!(count_in_log(&node, &from), 1, "{}", node.log());
        assert_eq!(good.create("/still", b"").err, 0);
    }
}

#[test]
fn protocol_violation_in_session_is_closed_and_logged() {
    for (bytes, reason) in [
        (length_prefix(-7), "length -7"),
        (length_prefix(1 << 20), "length 1048576"),
        (frame(&[0; 4]), "4 bytes"),
        (frame(&[0, 0, 0, 1, 0, 0, 3, 0xe7]), "opcode 999"),
    ] {
        let mut node = Node::standalone("jute.maxbuffer=4096");
        node.start();
        let mut client = node.connect();
        let from = client.stream.local_addr().unwrap().to_string();
        client.stream.write_all(&bytes).unwrap();
        read_to_close(&mut client.stream);
        let line = node.await_log(&from);
        assert!(line.contains("WARN") && line.contains(reason), "{line}");
        assert_eq!(count_in_log(&node, &from), 1, "{}", node.log());
    }
    // A truncated record in a complete frame only returns an error; the connection stays open.
    let mut node = Node::standalone("");
    node.start();
    let mut client = node.connect();
    let response = client.call(OpCode::Create, &[0, 0, 0, 9, b'/']).unwrap();
    assert_eq!(response.err, -5, "a marshalling error");
    assert_eq!(client.create("/still", b"").err, 0);
}

/// A frame of exactly `jute.maxbuffer` bytes is served, one more closes the connection.
#[test]
fn frame_size_limit_is_exact() {
    let mut node = Node::standalone("jute.maxbuffer=2000");
    node.start();
    let mut client = node.connect();
    let empty = crate::client::create_body("/big", b"", 0).len() + 8;
    assert_eq!(client.create("/big", &vec![b'x'; 2000 - empty]).err, 0);
    let body = crate::client::create_body("/big", &vec![b'x'; 2001 - empty], 0);
    client.send(OpCode::Create, &body).unwrap();
    assert!(client.receive().is_err());
    assert_eq!(node.connect().get("/big").unwrap().0.len(), 2000 - empty);
}

/// Connections that send nothing, one byte or half a frame block neither other clients nor
/// shutdown.
#[test]
fn half_open_and_slow_connections_do_not_block_others() {
    let mut node = Node::standalone("maxClientCnxns=0\nnio.sessionlessCnxnTimeout=1000");
    node.start();
    let mut idle: Vec<TcpStream> = (0..60)
        .map(|n| {
            let mut stream = dial(&node.address.client()).unwrap();
            stream.write_all(&connect_request(10_000)[..n % 4]).unwrap();
            stream
        })
        .collect();
    let mut half = node.connect();
    half.stream.write_all(&length_prefix(100)).unwrap();
    half.stream.write_all(b"half of").unwrap();
    let mut closing = node.connect();
    closing.stream.shutdown(Shutdown::Write).unwrap();
    assert_eq!(read_to_close(&mut closing.stream), b"");
    assert_eq!(node.connect().create("/a", b"").err, 0);
    // Connections without a session are closed after their timeout. The default log level does not
    // show this.
    for stream in &mut idle {
        assert_eq!(read_to_close(stream), b"");
    }
    assert_eq!(node.connect().create("/b", b"").err, 0);
    assert_eq!(node.stop(), Some(0));
}

#[test]
fn survives_random_bytes_on_client_port() {
    let seed = 0x5eed_0001;
    let mut prng = Prng::new(seed);
    let mut node = Node::standalone("maxClientCnxns=0");
    node.start();
    let mut good = node.connect();
    good.create("/f", b"");
    for round in 0..150 {
        let mut stream = dial(&node.address.client()).unwrap();
        let mut bytes = if prng.below(2) == 0 {
            connect_request(10_000)
        } else {
            Vec::new()
        };
        for _ in 0..prng.below(4) {
            let mut body: Vec<u8> = (0..prng.below(60)).map(|_| prng.below(256) as u8).collect();
            if prng.below(2) == 0 && body.len() >= 8 {
                let op = i32::try_from(prng.below(110)).unwrap();
                body[4..8].copy_from_slice(&op.to_be_bytes());
            }
            bytes.extend(if prng.below(5) == 0 {
                body
            } else {
                frame(&body)
            });
        }
        // The server may have closed before all is written.
        let _ = stream.write_all(&bytes);
        let _ = stream.shutdown(Shutdown::Write);
        read_to_close(&mut stream);
        if round % 25 == 0 {
            let set = good.set("/f", &[round]);
            assert_eq!(set.err, 0, "seed {seed:#x}, round {round}");
        }
    }
    assert_eq!(good.set("/f", b"end").err, 0, "seed {seed:#x}");
    assert!(!node.log().contains("panicked"), "{}", node.log());
}

#[test]
fn survives_random_bytes_on_quorum_and_election_ports() {
    let seed = 0x5eed_0002;
    let mut prng = Prng::new(seed);
    let mut ensemble = Ensemble::start(3, "maxClientCnxns=0");
    let mut silent = Vec::new();
    let leader = ensemble.leader();
    for round in 0..90 {
        // Only a leader has an open quorum port.
        let (node, port) = if round % 2 == 0 {
            (&ensemble.nodes[leader], QUORUM_PORT)
        } else {
            (&ensemble.nodes[round % 3], ELECTION_PORT)
        };
        let address = format!("{}:{port}", node.address.host);
        let mut stream = dial(&address).unwrap();
        let bytes: Vec<u8> = match prng.below(5) {
            0 => length_prefix(-1),
            1 => i32::MAX.to_be_bytes().into(),
            2 => (-65536_i64)
                .to_be_bytes()
                .into_iter()
                .chain([0xff; 12])
                .collect(),
            3 => QuorumPacket::without_payload(packet::ACK, Zxid(prng.next_u64().cast_signed()))
                .to_vec(),
            _ => (0..prng.below(80)).map(|_| prng.below(256) as u8).collect(),
        };
        let _ = stream.write_all(&bytes);
        if prng.below(3) == 0 {
            silent.push(stream);
        } else {
            let _ = stream.shutdown(Shutdown::Write);
            read_to_close(&mut stream);
        }
    }
    for node in &ensemble.nodes {
        let mut client = node.connect();
        assert_eq!(
            client.create(&format!("/{}", node.address.host), b"").err,
            0,
            "seed {seed:#x}"
        );
        assert!(!node.log().contains("panicked"), "{}", node.log());
    }
    for node in &mut ensemble.nodes {
        assert!(
            !node.has_emitted(|event| matches!(event, zkd::event::PeerEvent::SteppedDown { .. })),
            "garbage must not make the leader step down: {}",
            node.log()
        );
    }
    for node in &mut ensemble.nodes {
        assert_eq!(node.stop(), Some(0));
    }
}

fn learner_info(kind: i32, sid: i64, accepted_epoch: i64) -> Vec<u8> {
    let mut info = Vec::new();
    let mut writer = Writer::new(&mut info);
    writer.long(sid);
    writer.int(0x10000);
    writer.long(0);
    QuorumPacket::with_payload(kind, Zxid::new(Epoch(accepted_epoch), 0), info).to_vec()
}

/// Covers a learner that claims the leader's id, one with an invalid epoch, and one that starts
/// with the wrong packet.
#[test]
fn invalid_learners_are_rejected_and_logged_once() {
    let mut ensemble = Ensemble::start(3, "");
    let leader = ensemble.leader();
    let id = i64::try_from(leader).unwrap() + 1;
    let quorum = format!("{}:{QUORUM_PORT}", ensemble.nodes[leader].address.host);
    let node = &mut ensemble.nodes[leader];
    for (bytes, reason) in [
        (
            learner_info(packet::FOLLOWERINFO, id, 1),
            format!("the learner claims id {id}, which is this server's own"),
        ),
        (
            learner_info(packet::FOLLOWERINFO, 77, 1 << 31),
            "invalid epoch".to_owned(),
        ),
        (
            QuorumPacket::without_payload(packet::ACK, Zxid(5)).to_vec(),
            "unexpected ACK in phase".to_owned(),
        ),
    ] {
        let mut stream = dial(&quorum).unwrap();
        stream.write_all(&bytes).unwrap();
        read_to_close(&mut stream);
        node.await_log(&reason);
        assert_eq!(count_in_log(node, &reason), 1, "{}", node.log());
    }
    // As in Apache ZooKeeper, a server outside the member list may follow without a vote: it
    // receives LEADERINFO, but its ACKs do not count.
    let mut non_member = dial(&quorum).unwrap();
    non_member
        .write_all(&learner_info(packet::FOLLOWERINFO, 77, 0))
        .unwrap();
    let mut head = [0; 12];
    std::io::Read::read_exact(&mut non_member, &mut head).unwrap();
    let kind = Reader::new(&head).int("type").unwrap();
    assert_eq!(kind, packet::LEADERINFO);
    assert_eq!(node.connect().create("/a", b"").err, 0);
}
