//! Tests resuming a session on a new connection. The client restarts its xids there, while requests
//! from the old connection may still be in flight.

use zkd::ids::{ServerId, SessionId};
use zkd::jute::Reader;
use zkd::record::opcode::OpCode;
use zkd_state::pipeline::{Origin, Request};
use zkd_state::session::Owner;

use crate::harness::*;

/// Returns `(xid, err)` of each received response.
fn responses(s: &mut TestServer, c: Client) -> Vec<(i32, i32)> {
    s.replies(c).iter().map(|r| (r.xid, r.err)).collect()
}

#[test]
fn response_is_not_sent_to_new_connection_with_same_xid() {
    let mut s = TestServer::new();
    let lost = s.connect();
    s.create(lost, "/a");
    s.hold = true;
    s.send(lost, &frame(1, 1, &create("/seq-", b"old", 2)));
    s.send(lost, &frame(2, 9, &path_body("/a")));
    s.disconnect(lost);
    let c = s.reconnect(lost);
    // Reuses the old xids, once for the same request type and once for a different request that
    // fails.
    s.send(c, &frame(1, 1, &create("/seq-", b"new", 2)));
    s.send(c, &frame(2, 5, &set_data("/a", b"", 99)));
    s.send(c, &frame(3, 9, &path_body("/a")));
    // Commits the two old requests, the session revalidation and the `sync` request that follows
    // it.
    s.commit(4);
    s.connect_response(c);
    assert!(
        responses(&mut s, c).is_empty(),
        "no request of the new connection has committed"
    );
    s.release();
    let replies = s.replies(c);
    let path = Reader::new(&replies[0].body).string("path").unwrap();
    assert_eq!((replies[0].xid, path.as_str()), (1, "/seq-0000000002"));
    assert_eq!((replies[1].xid, replies[1].err), (2, -103));
    assert_eq!((replies[2].xid, replies[2].err), (3, 0));
    assert_eq!(replies.len(), 3);
    assert_eq!(s.server.stats().outstanding, 0);
}

#[test]
fn a_ping_does_not_wait_for_the_sync_after_a_reconnect() {
    let mut s = TestServer::new();
    let lost = s.connect();
    s.hold = true;
    let c = s.reconnect(lost);
    s.commit(1);
    s.connect_response(c);
    s.send(c, &frame(-2, OpCode::Ping.code(), &[]));
    assert_eq!(responses(&mut s, c), [(-2, 0)]);
}

#[test]
fn a_session_sees_what_it_wrote_on_the_connection_before() {
    let mut s = TestServer::new();
    let lost = s.connect();
    s.hold = true;
    s.send(lost, &frame(1, 1, &create("/lock", b"", 1)));
    // The server has not yet noticed that the first connection is broken.
    let c = s.reconnect(lost);
    s.send(c, &frame(1, 8, &path_watch("/", false)));
    assert!(s.received(c).is_empty());
    s.commit(1);
    assert!(
        s.received(c).is_empty(),
        "no response may precede the connect response"
    );
    s.release();
    s.connect_response(c);
    let replies = s.replies(c);
    assert_eq!((replies[0].xid, replies[0].err), (1, 0));
    let children = Reader::new(&replies[0].body).vector::<String>("children");
    assert!(children.unwrap().unwrap().contains(&"lock".to_owned()));
    assert!(s.is_closed(lost));
}

#[test]
fn syncs_of_two_connections_of_a_session_are_not_mixed_up() {
    let mut s = TestServer::new();
    let first = s.connect();
    s.hold = true;
    s.send(first, &frame(1, 9, &path_body("/")));
    let second = s.reconnect(first);
    let third = s.reconnect(first);
    s.send(third, &frame(1, 9, &path_body("/")));
    // Commits the first connection's `sync` and both revalidations, each with its `sync`. The third
    // connection's own `sync` request stays pending.
    s.commit(5);
    s.connect_response(third);
    assert!(responses(&mut s, third).is_empty());
    s.release();
    assert_eq!(responses(&mut s, third), [(1, 0)]);
    assert!(s.is_closed(first) && s.is_closed(second));
}

#[test]
fn rejected_write_of_old_connection_does_not_affect_new_one() {
    let mut s = TestServer::new();
    let c = s.connect();
    s.hold = true;
    // A late request from the server that the session has left.
    let mut late = request(s.session(c), 1, OpCode::Create, &create("/late", b"", 0));
    late.origin = Origin::Learner(ServerId(5));
    s.inject(&late);
    s.send(c, &frame(1, 1, &create("/here", b"", 0)));
    s.commit(1);
    assert!(!s.is_closed(c));
    assert!(responses(&mut s, c).is_empty());
    s.release();
    assert_eq!(responses(&mut s, c), [(1, 0)]);
    assert!(!s.is_closed(c));
    let exists = |s: &mut TestServer, path| s.err(c, OpCode::Exists, &path_watch(path, false));
    assert_eq!(
        (exists(&mut s, "/here"), exists(&mut s, "/late")),
        (0, -101)
    );
}

#[test]
fn each_connection_gets_its_own_revalidation_result() {
    let mut s = TestServer::new();
    let lost = s.connect();
    let session = s.session(lost);
    s.hold = true;
    let first = s.reconnect(lost);
    // The session closes between the two revalidations.
    s.inject(&request(session, 0, OpCode::CloseSession, b""));
    let second = s.reconnect(lost);
    assert!(s.is_closed(first));
    // Commits the first connection's revalidation, which succeeded, and its `sync`.
    s.commit(2);
    assert!(s.received(second).is_empty());
    s.release();
    assert_eq!(s.connect_response(second).session, SessionId::NONE);
    assert!(s.is_closed(second));
}

#[test]
fn close_session_succeeds_despite_concurrent_expiry() {
    let mut s = TestServer::new();
    let c = s.connect();
    s.hold = true;
    s.inject(&Request::expire_session_request(s.session(c)));
    s.send(c, &frame(7, -11, b""));
    s.release();
    assert_eq!(responses(&mut s, c), [(7, 0)]);
    assert!(s.is_closed(c));
}

#[test]
fn txn_does_not_complete_unrelated_request_of_same_session() {
    for (op, payload, cxid) in [
        (OpCode::SetData, set_data("/", b"", -1), 2),
        (OpCode::Sync, path_body("/"), 1),
    ] {
        let mut s = TestServer::new();
        let c = s.connect();
        s.hold = true;
        s.inject(&request(
            s.session(c),
            cxid,
            OpCode::Create,
            &create("/a", b"", 0),
        ));
        s.send(c, &frame(1, op.code(), &payload));
        s.commit(1);
        assert_eq!(s.replies(c), [], "{op:?}");
    }
}

#[test]
fn multi_of_moved_session_gets_no_response() {
    let mut s = TestServer::new();
    let c = s.connect();
    s.tracker
        .set_owner(s.session(c), Owner::Learner(ServerId(2)));
    s.send(
        c,
        &frame(1, 14, &multi(&[(OpCode::Create, create("/a", b"", 0))])),
    );
    assert!(s.replies(c).is_empty() && s.is_closed(c));
}
