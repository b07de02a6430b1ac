//! Tests the connect handshake: creating, resuming and rejecting sessions.

use zkd::event::ServerState;
use zkd::ids::{ServerId, SessionId, Zxid};
use zkd::record::opcode::OpCode;
use zkd_config::FourLetterWord;
use zkd_state::auth::session_password;
use zkd_state::pipeline::{PrepOptions, ReadInterest, ServerOptions};

use crate::harness::*;

#[test]
fn connect_response_waits_for_create_session_commit() {
    let mut s = TestServer::new();
    s.hold = true;
    let c = s.accept();
    s.send(c, &connect_frame(&Connect::default()));
    assert!(s.received(c).is_empty());
    assert_eq!(s.uncommitted.len(), 1);
    // Requests sent before the handshake completes stay in the input buffer.
    s.send(c, &frame(1, 4, &path_watch("/", false)));
    assert!(s.received(c).is_empty());
    s.release();
    let hello = s.connect_response(c);
    assert_eq!(hello.session, SessionId(0x0100_0011_9138_0000));
    assert_eq!(hello.timeout_ms, 10_000);
    assert_eq!(hello.password, session_password(hello.session));
    assert_eq!(hello.read_only, Some(false));
    let replies = s.replies(c);
    assert_eq!((replies.len(), replies[0].xid, replies[0].err), (1, 1, 0));
    assert_eq!(replies[0].zxid, 1, "the session took the first zxid");
}

#[test]
fn clients_without_the_read_only_byte_get_none() {
    let mut s = TestServer::new();
    let c = s.accept();
    let connect = Connect {
        read_only: None,
        password: Some(b"password".to_vec()),
        ..Connect::default()
    };
    s.send(c, &connect_frame(&connect));
    assert_eq!(s.connect_response(c).read_only, None);
    for password in [None, Some(vec![]), Some(vec![1; 3]), Some(vec![1; 40])] {
        let c = s.accept();
        s.send(
            c,
            &connect_frame(&Connect {
                password,
                ..Connect::default()
            }),
        );
        assert_ne!(s.connect_response(c).session, SessionId::NONE);
    }
}

#[test]
fn timeouts_are_clamped() {
    let mut s = TestServer::new();
    for (requested, granted) in [
        (0, 6_000),
        (-5, 6_000),
        (5_999, 6_000),
        (10_000, 10_000),
        (60_001, 60_000),
        (i32::MAX, 60_000),
    ] {
        let c = s.accept();
        let connect = Connect {
            timeout_ms: requested,
            ..Connect::default()
        };
        s.send(c, &connect_frame(&connect));
        assert_eq!(s.connect_response(c).timeout_ms, granted, "{requested}");
    }
}

fn resume(session: SessionId) -> Connect {
    Connect {
        session,
        password: Some(session_password(session).to_vec()),
        ..Connect::default()
    }
}

#[test]
fn a_second_connection_takes_the_session_over() {
    let mut s = TestServer::new();
    let first = s.connect();
    let session = s.session(first);
    s.call(first, OpCode::Create, &create("/e", b"", 1));
    let second = s.accept();
    let connect = Connect {
        timeout_ms: 20_000,
        ..resume(session)
    };
    s.send(second, &connect_frame(&connect));
    let hello = s.connect_response(second);
    assert_eq!((hello.session, hello.timeout_ms), (session, 20_000));
    assert!(s.is_closed(first));
    assert_eq!(s.stat(second, "/e").ephemeral_owner, session);
    // Closing the session on the new connection deletes its ephemerals.
    assert_eq!(s.err(second, OpCode::CloseSession, b""), 0);
    assert!(s.is_closed(second));
    let third = s.connect();
    assert_eq!(s.err(third, OpCode::Exists, &path_watch("/e", false)), -101);
}

#[test]
fn a_broken_connection_does_not_end_the_session() {
    let mut s = TestServer::new();
    let first = s.connect();
    let session = s.session(first);
    s.call(first, OpCode::Create, &create("/e", b"", 1));
    s.disconnect(first);
    let second = s.accept();
    s.send(second, &connect_frame(&resume(session)));
    assert_eq!(s.connect_response(second).session, session);
    assert_eq!(s.stat(second, "/e").ephemeral_owner, session);
}

#[test]
fn wrong_password_or_unknown_session_is_reported_as_expired() {
    let mut s = TestServer::new();
    let live = s.connect();
    let session = s.session(live);
    let mut wrong = session_password(session).to_vec();
    wrong[3] ^= 1;
    let closed = {
        let c = s.connect();
        let session = s.session(c);
        s.call(c, OpCode::CloseSession, b"");
        session
    };
    for connect in [
        Connect {
            password: Some(wrong),
            ..resume(session)
        },
        Connect {
            password: None,
            ..resume(session)
        },
        resume(SessionId(0x1234)),
        Connect {
            password: Some(vec![7; 16]),
            ..resume(SessionId(0x1234))
        },
        resume(closed),
    ] {
        let c = s.accept();
        s.send(c, &connect_frame(&connect));
        let hello = s.connect_response(c);
        assert_eq!((hello.timeout_ms, hello.session), (0, SessionId::NONE));
        assert_eq!(hello.password, [0; 16]);
        assert!(s.is_closed(c));
    }
    assert!(
        s.is_closed(live),
        "even a wrong password closes the old connection"
    );
}

#[test]
fn client_with_newer_zxid_is_closed_without_response() {
    let mut s = TestServer::new();
    let c = s.accept();
    let ahead = Connect {
        last_zxid: 1,
        ..Connect::default()
    };
    s.send(c, &connect_frame(&ahead));
    assert!(s.received(c).is_empty());
    assert!(s.is_closed(c));
    s.connect();
    let c = s.accept();
    s.send(c, &connect_frame(&ahead));
    assert_ne!(
        s.connect_response(c).session,
        SessionId::NONE,
        "the server has caught up"
    );
}

#[test]
fn non_serving_server_closes_connections() {
    let mut s = TestServer::new();
    let before = s.connect();
    s.server.stop_serving(ServerState::Looking);
    assert!(s.is_closed(before));
    let c = s.accept();
    s.send(c, &connect_frame(&Connect::default()));
    assert!(s.received(c).is_empty());
    assert!(s.is_closed(c));
    s.server.start_serving(ServerState::Standalone);
    s.connect();
}

#[test]
fn in_flight_request_gets_no_response_after_serving_stops() {
    let mut s = TestServer::new();
    let c = s.connect();
    s.hold = true;
    s.send(c, &frame(1, 1, &create("/a", b"", 0)));
    s.server.stop_serving(ServerState::Looking);
    s.release();
    assert!(s.received(c).is_empty());
    assert_eq!(s.server.stats().outstanding, 0);
    s.server.start_serving(ServerState::Standalone);
    let c = s.connect();
    s.stat(c, "/a");
}

#[test]
fn read_only_server_accepts_only_read_only_clients_and_reads() {
    let mut s = TestServer::new();
    let known = s.connect();
    let session = s.session(known);
    s.create(known, "/a");
    s.server.stop_serving(ServerState::Looking);
    s.server.start_serving_read_only();
    let rejected = s.accept();
    s.send(rejected, &connect_frame(&Connect::default()));
    assert!(
        s.received(rejected).is_empty(),
        "the client did not allow read-only mode"
    );
    assert!(s.is_closed(rejected));
    let allow_read_only = |connect: Connect| {
        connect_frame(&Connect {
            read_only: Some(true),
            ..connect
        })
    };
    let resumed = s.accept();
    s.send(resumed, &allow_read_only(resume(session)));
    assert!(
        s.received(resumed).is_empty(),
        "a global session has to wait for a quorum"
    );
    assert!(s.is_closed(resumed));
    let unknown = s.accept();
    s.send(unknown, &allow_read_only(resume(SessionId(99))));
    assert_eq!(s.connect_response(unknown).session, SessionId::NONE);

    let c = s.accept();
    s.send(c, &allow_read_only(Connect::default()));
    let hello = s.connect_response(c);
    assert_eq!(hello.read_only, Some(true));
    assert!(s.uncommitted.is_empty() && s.zxid == Zxid(2), "no txn");
    s.stat(c, "/a");
    let zxid = 2;
    for (op, body) in [
        (OpCode::Create, create("/b", b"", 0)),
        (OpCode::Multi, multi(&[])),
        (OpCode::SetData, set_data("/a", b"", -1)),
        (OpCode::Sync, path_body("/")),
    ] {
        let reply = s.call(c, op, &body);
        assert_eq!((reply.err, reply.zxid), (-119, zxid), "{op:?}");
    }
    assert_eq!(s.err(c, OpCode::CloseSession, b""), 0);
    assert!(s.is_closed(c));
}

#[test]
fn per_address_and_total_connection_limits_are_enforced() {
    let options = ServerOptions {
        max_client_cnxns: 2,
        ..ServerOptions::default()
    };
    let mut s = TestServer::with(options, PrepOptions::default());
    let first = s.connect();
    s.connect();
    assert_eq!(s.accept_from("127.0.0.1"), None);
    assert_eq!(s.accept_from("::ffff:127.0.0.1"), None);
    assert!(s.accept_from("127.0.0.2").is_some());
    s.stat(first, "/");
    s.disconnect(first);
    assert!(s.accept_from("127.0.0.1").is_some());
    let options = ServerOptions {
        max_cnxns: 1,
        ..ServerOptions::default()
    };
    let mut s = TestServer::with(options, PrepOptions::default());
    assert!(s.accept_from("127.0.0.1").is_some());
    assert_eq!(s.accept_from("127.0.0.2"), None);
}

#[test]
fn idle_connection_without_session_times_out() {
    let mut s = TestServer::new();
    let with_session = s.connect();
    let silent = s.accept();
    s.advance(9_999);
    assert!(!s.is_closed(silent));
    s.call(with_session, OpCode::Exists, &path_watch("/", false));
    s.advance(1);
    assert!(s.is_closed(silent));
    assert!(!s.is_closed(with_session));
}

#[test]
fn four_letter_words_are_recognized_when_split_or_with_newline() {
    let s = TestServer::new();
    let now = s.now;
    for (id, parts) in [
        (1, vec!["ruok"]),
        (2, vec!["r", "uo", "k\n"]),
        (3, vec!["ruok\n"]),
    ] {
        let cnxn = s
            .server
            .register_connection(
                zkd::ids::ConnId(id),
                "127.0.0.1".parse().unwrap(),
                std::sync::Arc::new(NoopWaker),
                now.instant,
            )
            .unwrap();
        let mut input = bytes::BytesMut::new();
        let mut flow = ReadInterest::Read;
        for part in parts {
            input.extend_from_slice(part.as_bytes());
            flow = cnxn.on_bytes(&s.server, &mut input, now, &mut Vec::new());
        }
        assert_eq!(flow, ReadInterest::FourLetter(FourLetterWord::Ruok));
    }
    let mut s = TestServer::new();
    let c = s.connect();
    s.send(c, b"ruok");
    assert!(
        s.is_closed(c),
        "after the handshake, the four bytes are a frame length"
    );
}

struct NoopWaker;

impl zkd_state::pipeline::Waker for NoopWaker {
    fn wake(&self) {}
}

#[test]
fn session_ids_are_sequential_and_contain_server_id() {
    let options = ServerOptions {
        server_id: ServerId(3),
        ..ServerOptions::default()
    };
    let mut s = TestServer::with(options, PrepOptions::default());
    let (a, b) = (s.connect(), s.connect());
    assert_eq!(s.session(a).0 >> 56, 3);
    assert_eq!(s.session(b).0, s.session(a).0 + 1);
}

#[test]
fn stmk_waits_for_its_mask() {
    let mut s = TestServer::new();
    let c = s.accept();
    for (part, received) in [(&b"stmk"[..], 0), (&[0; 7], 0), (&[9], 1)] {
        s.send(c, part);
        assert_eq!(s.server.stats().packets_received, received);
    }
}
