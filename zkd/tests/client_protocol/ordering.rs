//! Tests the order of a connection's responses, including reads queued after its own writes.

use zkd::ids::SessionId;
use zkd::record::opcode::OpCode;
use zkd_state::pipeline::{PrepOptions, ServerOptions};

use crate::harness::*;

fn xids(s: &mut TestServer, c: Client) -> Vec<i32> {
    s.replies(c).iter().map(|reply| reply.xid).collect()
}

#[test]
fn a_read_waits_for_the_write_before_it_and_sees_no_later_one() {
    let mut s = TestServer::new();
    let (c, other) = (s.connect(), s.connect());
    s.hold = true;
    s.send(c, &frame(1, 1, &create("/a", b"1", 0)));
    s.send(c, &frame(2, 4, &path_watch("/a", true)));
    s.send(c, &frame(3, 5, &set_data("/a", b"22", -1)));
    s.send(c, &frame(4, 4, &path_watch("/a", false)));
    s.send(c, &frame(5, 9, &path_body("/a")));
    s.send(c, &frame(6, 8, &path_watch("/", false)));
    assert_eq!(
        s.uncommitted.len(),
        3,
        "writes and sync requests are submitted immediately"
    );
    assert!(xids(&mut s, c).is_empty());
    assert_eq!(s.server.stats().outstanding, 6);
    // Other connections are not blocked.
    assert_eq!(s.err(other, OpCode::Exists, &path_watch("/a", false)), -101);
    s.commit(1);
    let replies = s.replies(c);
    assert_eq!(replies.len(), 2);
    assert_eq!((replies[1].xid, replies[1].err), (2, 0));
    assert_eq!(replies[1].body[..5], [0, 0, 0, 1, b'1']);
    assert_eq!(replies[1].zxid, replies[0].zxid);
    // Committing the second write releases its watch event, its response and the next read.
    s.commit(1);
    let replies = s.replies(c);
    assert_eq!(event(&replies[0]), (3, "/a".into()));
    assert_eq!((replies[1].xid, replies[2].xid), (3, 4));
    assert_eq!(replies[2].body[..4], [0, 0, 0, 2]);
    s.release();
    assert_eq!(xids(&mut s, c), [5, 6]);
    assert_eq!(s.server.stats().outstanding, 0);
}

#[test]
fn a_batch_of_commits_runs_the_reads_in_between() {
    let mut s = TestServer::new();
    let c = s.connect();
    s.hold = true;
    s.send(c, &frame(1, 1, &create("/a", b"1", 0)));
    s.send(c, &frame(2, 3, &path_watch("/a", false)));
    s.send(c, &frame(3, 2, &path_version("/a", 0)));
    s.send(c, &frame(4, 3, &path_watch("/a", false)));
    s.commit(2);
    let replies = s.replies(c);
    let errs: Vec<_> = replies.iter().map(|reply| (reply.xid, reply.err)).collect();
    assert_eq!(errs, [(1, 0), (2, 0), (3, 0), (4, -101)]);
    assert_eq!(replies[1].zxid, replies[0].zxid);
    assert_eq!(replies[3].zxid, replies[2].zxid);
}

#[test]
fn pings_and_auth_requests_keep_their_order() {
    let mut s = TestServer::new();
    let c = s.connect();
    s.hold = true;
    s.send(c, &frame(1, 1, &create("/a", b"", 0)));
    s.send(c, &frame(-2, 11, b""));
    s.send(c, &frame(-4, 100, &auth("digest", Some(b"u:p"))));
    s.send(c, &frame(9, 100, &auth("ip", Some(b"x"))));
    s.send(c, &frame(3, 107, b""));
    s.release();
    let replies = s.replies(c);
    let heads: Vec<_> = replies.iter().map(|r| (r.xid, r.zxid, r.err)).collect();
    assert_eq!(
        heads,
        [(1, 2, 0), (-2, 2, 0), (-4, 0, 0), (9, 0, 0), (3, 2, 0)]
    );
    assert!(replies[1].body.is_empty());
    assert_eq!(
        replies[4].body[3], 2,
        "whoAmI must list two identities by now"
    );
    s.send(c, &frame(1234, 11, b"body"));
    assert_eq!(s.replies(c)[0].xid, -2, "a ping response always has xid -2");
}

#[test]
fn rejected_credentials_close_connection_after_earlier_responses() {
    let mut s = TestServer::new();
    let c = s.connect();
    s.hold = true;
    s.send(c, &frame(1, 1, &create("/a", b"", 0)));
    s.send(c, &frame(-4, 100, &auth("FOO", Some(b"u:p"))));
    s.send(c, &frame(2, 1, &create("/b", b"", 0)));
    assert!(!s.is_closed(c));
    s.release();
    let heads: Vec<_> = s.replies(c).iter().map(|r| (r.xid, r.err)).collect();
    assert_eq!(heads, [(1, 0), (-4, -115)]);
    assert!(s.is_closed(c));
}

#[test]
fn unknown_opcode_returns_error_and_closes_connection() {
    for op in [0, 10, 13, 20, 23, 99, 108, 888, -1, -10, i32::MIN] {
        let mut s = TestServer::new();
        let c = s.connect();
        let zxid = s.zxid;
        s.send(c, &frame(3, op, &path_version("/", -1)));
        let replies = s.replies(c);
        assert_eq!((replies.len(), replies[0].xid), (1, 3), "op {op}");
        assert_eq!((replies[0].err, replies[0].zxid), (-6, -1), "op {op}");
        assert!(s.is_closed(c));
        assert_eq!(s.zxid, zxid, "no txn");
    }
}

#[test]
fn requests_after_close_session_are_ignored() {
    let mut s = TestServer::new();
    let c = s.connect();
    s.create(c, "/a");
    let mut bytes = frame(1, 1, &create("/a/e", b"", 1));
    bytes.extend(frame(2, 4, &path_watch("/a", false)));
    bytes.extend(frame(3, -11, b""));
    bytes.extend(frame(4, 1, &create("/a/late", b"", 1)));
    bytes.extend(frame(5, 4, &path_watch("/a", false)));
    s.send(c, &bytes);
    let heads: Vec<_> = s.replies(c).iter().map(|r| (r.xid, r.err)).collect();
    assert_eq!(heads, [(1, 0), (2, 0), (3, 0)]);
    assert!(s.is_closed(c));
    let c = s.connect();
    assert_eq!(s.stat(c, "/a").num_children, 0);
}

#[test]
fn xids_are_not_validated() {
    let mut s = TestServer::new();
    let c = s.connect();
    for xid in [i32::MAX, 1, 1, 0, -77, i32::MIN] {
        s.send(c, &frame(xid, 3, &path_watch("/", false)));
        s.send(c, &frame(xid, 1, &create("/zookeeper", b"", 0)));
        assert_eq!(xids(&mut s, c), [xid, xid]);
    }
}

#[test]
fn outstanding_limit_pauses_reading() {
    let options = ServerOptions {
        global_outstanding_limit: 10,
        ..ServerOptions::default()
    };
    let mut s = TestServer::with(options, PrepOptions::default());
    let c = s.connect();
    s.hold = true;
    let mut bytes = Vec::new();
    for xid in 0..100 {
        bytes.extend(frame(xid, 5, &set_data("/", b"", -1)));
    }
    s.send(c, &bytes);
    assert_eq!(s.uncommitted.len(), 11);
    // A connection with no outstanding requests is still served.
    let other = s.accept();
    s.send(other, &connect_frame(&Connect::default()));
    s.release();
    assert_eq!(xids(&mut s, c), (0..100).collect::<Vec<_>>());
    assert_ne!(s.connect_response(other).session, SessionId::NONE);
}

#[test]
fn busy_clients_share_the_outstanding_limit() {
    // Each client gets its share of the limit (here 50 %). With small requests it gets at least one
    // batch.
    for (limit, size, share) in [(10, 0, 10), (100, 0, 50), (20, 0, 16), (20, 5000, 10)] {
        let options = ServerOptions {
            global_outstanding_limit: limit,
            ..ServerOptions::default()
        };
        let mut s = TestServer::with(options, PrepOptions::default());
        let (first, second) = (s.connect(), s.connect());
        s.hold = true;
        let bytes: Vec<u8> = (0..300)
            .flat_map(|xid| frame(xid, 5, &set_data("/", &vec![0; size], -1)))
            .collect();
        s.send(first, &bytes);
        assert_eq!(
            s.uncommitted.len(),
            limit + 1,
            "the first client may use the entire limit"
        );
        s.send(second, &bytes);
        assert_eq!(s.uncommitted.len(), limit + 1 + share);
        s.release();
        for client in [first, second] {
            assert_eq!(xids(&mut s, client), (0..300).collect::<Vec<_>>());
        }
    }
}

#[test]
fn many_writes_are_prepared_before_the_first_is_applied() {
    let mut s = TestServer::new();
    let c = s.connect();
    s.create(c, "/a");
    s.hold = true;
    let mut bytes = Vec::new();
    for (xid, (op, body)) in [
        (1, create("/a/b", b"x", 0)),
        (1, create("/a/b", b"x", 0)),
        (1, create("/a/b/c", b"", 2)),
        (2, path_version("/a/b", -1)),
        (5, set_data("/a/b", b"y", 0)),
        (5, set_data("/a/b", b"y", 0)),
        (2, path_version("/a/b/c0000000000", 0)),
        (2, path_version("/a/b", 1)),
        (5, set_data("/a/b", b"", -1)),
        (1, create("/a/b", b"", 1)),
        (1, create("/a/b/c", b"", 0)),
    ]
    .into_iter()
    .enumerate()
    {
        bytes.extend(frame(i32::try_from(xid).unwrap(), op, &body));
    }
    s.send(c, &bytes);
    s.release();
    let errs: Vec<_> = s.replies(c).iter().map(|reply| reply.err).collect();
    assert_eq!(errs, [0, -110, 0, -111, 0, -103, 0, 0, -101, 0, -108]);
}

/// Creates a znode with 1 MB of data.
fn create_large(s: &mut TestServer, c: Client, path: &str) {
    let reply = s.call(c, OpCode::Create, &create(path, &[b'x'; 1_000_000], 0));
    assert_eq!(reply.err, 0);
}

#[test]
fn deferred_large_reads_do_not_see_later_own_write() {
    let mut s = TestServer::new();
    let (c, other) = (s.connect(), s.connect());
    create_large(&mut s, c, "/large");
    s.hold = true;
    s.send(c, &frame(0, 5, &set_data("/", b"", -1)));
    for xid in 1..300 {
        s.send(c, &frame(xid, 4, &path_watch("/large", false)));
    }
    s.server.reset_stats();
    s.commit(1);
    s.set_reading(c, false);
    assert!(
        (2..10).contains(&s.server.stats().packets_sent),
        "only a few reads may be served at a time"
    );
    // A deferred read may see another client's later write, but never a later write of its own
    // client.
    s.send(other, &frame(1, 5, &set_data("/", b"", -1)));
    s.commit(1);
    s.set_reading(c, true);
    assert_eq!(xids(&mut s, c), (0..300).collect::<Vec<_>>());
    s.send(c, &frame(0, 5, &set_data("/", b"", -1)));
    for xid in 1..10 {
        s.send(c, &frame(xid, 4, &path_watch("/large", false)));
    }
    s.send(c, &frame(10, 5, &set_data("/large", b"small", -1)));
    s.send(c, &frame(11, 4, &path_watch("/large", false)));
    s.set_reading(c, false);
    s.release();
    s.set_reading(c, true);
    let replies = s.replies(c);
    let sizes: Vec<_> = replies.iter().map(|reply| reply.body.len()).collect();
    assert_eq!(sizes[1..10], [1_000_072; 9]);
    assert_eq!((replies.len(), sizes[11]), (12, 77));
    assert_eq!(s.server.stats().outstanding, 0);
}

#[test]
fn a_client_that_reads_slowly_and_pings_keeps_its_session() {
    let mut s = TestServer::new();
    let (c, other) = (s.connect(), s.connect());
    create_large(&mut s, other, "/large");
    let mine = s.call(c, OpCode::Create, &create("/mine", b"", 1));
    assert_eq!(mine.err, 0);
    s.set_reading(c, false);
    for xid in 0..5 {
        s.send(c, &frame(xid, 4, &path_watch("/large", false)));
    }
    for _ in 0..10 {
        s.advance(5_000);
        s.send(c, &frame(-2, 11, b""));
        s.send(other, &frame(-2, 11, b""));
    }
    s.received(other);
    s.stat(other, "/mine");
    s.set_reading(c, true);
    assert_eq!(s.replies(c).len(), 15);
    s.advance(13_000);
    assert!(s.is_closed(c));
}

#[test]
fn idle_connection_closes_although_session_is_active_elsewhere() {
    let mut s = TestServer::new();
    let (c, active) = (s.connect(), s.connect());
    let session = s.session(c);
    for _ in 0..3 {
        s.advance(5_000);
        assert!(s.tracker.touch(session, 10_000, s.now.instant));
        s.send(active, &frame(-2, 11, b""));
    }
    assert!(s.is_closed(c));
    assert!(!s.is_closed(active));
    assert!(s.tracker.is_alive(session));
}

#[test]
fn stalled_client_with_most_output_is_evicted() {
    let mut s = TestServer::new();
    s.server.set_client_memory_max(4 << 20);
    let [writer, reader, idle, stuck] = [(); 4].map(|()| s.connect());
    let path = format!("/{}", "p".repeat(1000));
    s.create(writer, &path);
    for c in [reader, stuck] {
        let watch = s.call(c, OpCode::AddWatch, &path_version("/", 1));
        assert_eq!(watch.err, 0);
    }
    s.set_reading(stuck, false);
    for count in 0..5_000 {
        assert_eq!(s.err(writer, OpCode::SetData, &set_data(&path, b"", -1)), 0);
        assert_eq!(s.replies(reader).len(), 1);
        assert!(count > 3_000 || !s.is_evicted(stuck), "after {count}");
    }
    assert!(s.is_evicted(stuck));
    for c in [writer, reader, idle] {
        s.send(c, &frame(1, 11, b""));
        assert_eq!(xids(&mut s, c), [-2]);
    }
}

#[test]
fn connection_is_woken_once_per_batch_and_on_expiry() {
    let mut s = TestServer::new();
    let c = s.connect();
    assert_eq!(s.take_wakeups(c), 1);
    s.hold = true;
    s.send(c, &frame(1, 5, &set_data("/", b"", -1)).repeat(3));
    s.commit(3);
    assert_eq!(s.take_wakeups(c), 1);
    s.inject(&zkd_state::pipeline::Request::expire_session_request(
        s.session(c),
    ));
    s.commit(1);
    assert_eq!(s.take_wakeups(c), 1);
}

#[test]
fn acl_is_enforced_before_its_txn_is_applied() {
    let mut s = TestServer::new();
    let c = s.connect();
    let mut read_only = zkd::record::data::Acl::open();
    read_only[0].perms = 1;
    s.hold = true;
    s.send(c, &frame(1, 1, &create_acl("/a", b"", Some(&read_only), 0)));
    s.send(c, &frame(2, 5, &set_data("/a", b"", -1)));
    s.release();
    assert_eq!(s.replies(c)[1].err, -102);
}
