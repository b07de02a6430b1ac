//! Tests resuming a session on a new connection. The client restarts its xids there, while requests
//! from the old connection may still be in flight.

use zkd::ids::{ServerId, SessionId};
use zkd::jute::Reader;
use zkd::pipeline::{Origin, Request};
use zkd::record::opcode::OpCode;
use zkd::session::Owner;

use crate::harness::*;

/// Returns `(xid, err)` of each received response.
fn answers(s: &mut TestServer, c: Client) -> Vec<(i32, i32)> {
    s.replies(c).iter().map(|r| (r.xid, r.err)).collect()
}

#[test]
fn an_answer_belongs_to_the_connection_that_asked() {
    let mut s = TestServer::new();
    let lost = s.connect();
    s.create(lost, "/a");
    s.hold = true;
    s.send(lost, &frame(1, 1, &create("/seq-", b"old", 2)));
    s.send(lost, &frame(2, 9, &only_path("/a")));
    s.disconnect(lost);
    let c = s.come_back(lost);
    // Reuses the old xids, once for the same request type and once for a different request that
    // fails.
    s.send(c, &frame(1, 1, &create("/seq-", b"new", 2)));
    s.send(c, &frame(2, 5, &set_data("/a", b"", 99)));
    s.send(c, &frame(3, 9, &only_path("/a")));
    // Commits the two old requests, the session revalidation and the `sync` request that follows
    // it.
    s.commit(4);
    s.connected(c);
    assert!(answers(&mut s, c).is_empty(), "no request of the new connection has committed");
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
    let c = s.come_back(lost);
    s.commit(1);
    s.connected(c);
    s.send(c, &frame(-2, OpCode::Ping.code(), &[]));
    assert_eq!(answers(&mut s, c), [(-2, 0)]);
}

#[test]
fn a_session_sees_what_it_wrote_on_the_connection_before() {
    let mut s = TestServer::new();
    let lost = s.connect();
    s.hold = true;
    s.send(lost, &frame(1, 1, &create("/lock", b"", 1)));
    // The server has not yet noticed that the first connection is broken.
    let c = s.come_back(lost);
    s.send(c, &frame(1, 8, &path_watch("/", false)));
    assert!(s.received(c).is_empty());
    s.commit(1);
    assert!(s.received(c).is_empty(), "no response may precede the connect response");
    s.release();
    s.connected(c);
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
    s.send(first, &frame(1, 9, &only_path("/")));
    let second = s.come_back(first);
    let third = s.come_back(first);
    s.send(third, &frame(1, 9, &only_path("/")));
    // Commits the first connection's `sync` and both revalidations, each with its `sync`. The third
    // connection's own `sync` request stays pending.
    s.commit(5);
    s.connected(third);
    assert!(answers(&mut s, third).is_empty());
    s.release();
    assert_eq!(answers(&mut s, third), [(1, 0)]);
    assert!(s.is_closed(first) && s.is_closed(second));
}

#[test]
fn a_refusal_of_an_older_connection_says_nothing_to_this_one() {
    let mut s = TestServer::new();
    let c = s.connect();
    s.hold = true;
    // A late request from the server that the session has left.
    let mut late = request(s.session(c), 1, OpCode::Create, &create("/late", b"", 0));
    late.origin = Origin::Learner(ServerId(5));
    s.order(&late);
    s.send(c, &frame(1, 1, &create("/here", b"", 0)));
    s.commit(1);
    assert!(!s.is_closed(c));
    assert!(answers(&mut s, c).is_empty());
    s.release();
    assert_eq!(answers(&mut s, c), [(1, 0)]);
    assert!(!s.is_closed(c));
    let exists = |s: &mut TestServer, path| s.err(c, OpCode::Exists, &path_watch(path, false));
    assert_eq!(
        (exists(&mut s, "/here"), exists(&mut s, "/late")),
        (0, -101)
    );
}

#[test]
fn each_connection_hears_whether_its_own_question_found_the_session() {
    let mut s = TestServer::new();
    let lost = s.connect();
    let session = s.session(lost);
    s.hold = true;
    let first = s.come_back(lost);
    // The session closes between the two revalidations.
    s.order(&request(session, 0, OpCode::CloseSession, b""));
    let second = s.come_back(lost);
    assert!(s.is_closed(first));
    // Commits the first connection's revalidation, which succeeded, and its `sync`.
    s.commit(2);
    assert!(s.received(second).is_empty());
    s.release();
    assert_eq!(s.connected(second).session, SessionId::NONE);
    assert!(s.is_closed(second));
}

#[test]
fn a_client_that_ends_its_session_is_answered_though_it_expires_meanwhile() {
    let mut s = TestServer::new();
    let c = s.connect();
    s.hold = true;
    s.order(&Request::expire(s.session(c)));
    s.send(c, &frame(7, -11, b""));
    s.release();
    assert_eq!(answers(&mut s, c), [(7, 0)]);
    assert!(s.is_closed(c));
}

#[test]
fn a_txn_of_the_same_session_answers_no_other_request() {
    for (op, asked, cxid) in [
        (OpCode::SetData, set_data("/", b"", -1), 2),
        (OpCode::Sync, only_path("/"), 1),
    ] {
        let mut s = TestServer::new();
        let c = s.connect();
        s.hold = true;
        s.order(&request(
            s.session(c),
            cxid,
            OpCode::Create,
            &create("/a", b"", 0),
        ));
        s.send(c, &frame(1, op.code(), &asked));
        s.commit(1);
        assert_eq!(s.replies(c), [], "{op:?}");
    }
}

#[test]
fn a_multi_of_a_session_that_has_moved_is_not_answered() {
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
