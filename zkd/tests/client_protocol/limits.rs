//! Tests size limits: oversized transactions, sessions with many ephemerals, and counter overflow.

use zkd::ids::{SessionId, Xid};
use zkd::jute::{Reader, Record};
use zkd::record::data::{Acl, Id};
use zkd::record::opcode::OpCode;
use zkd::record::txn::{CreateTxn, SetDataTxn, Txn, TxnHeader, TxnRecord};
use zkd_state::auth::session_password;
use zkd_state::pipeline::{Delivery, PrepOptions, Request, ServerOptions};

use crate::harness::*;

/// Applies a transaction as if another leader had prepared it.
fn apply(s: &mut TestServer, op: OpCode, txn: Txn) {
    s.zxid = s.zxid.next().unwrap();
    let header = TxnHeader {
        client_id: SessionId(7),
        cxid: Xid(0),
        zxid: s.zxid,
        time: s.now.wall_ms,
        kind: op.code(),
    };
    let digest = None;
    let record = TxnRecord {
        header,
        txn,
        digest,
    };
    s.server
        .apply(&[Delivery::Txn((&record).into())], s.now)
        .unwrap();
}

fn closing_in_parts_of(close_at_once: usize) -> TestServer {
    let prep = PrepOptions {
        close_at_once,
        ..PrepOptions::default()
    };
    TestServer::with(ServerOptions::default(), prep)
}

/// Returns a client with `count` ephemerals, of which the second half is not yet committed.
fn with_ephemerals(s: &mut TestServer, count: i32) -> Client {
    let c = s.connect();
    s.create(c, "/d");
    for number in 0..count {
        s.hold = number >= count / 2;
        let path = format!("/d/{number:03}");
        s.send(c, &frame(number, 1, &create(&path, b"", 1)));
    }
    c
}

fn kinds(log: &[TxnRecord]) -> Vec<i32> {
    log.iter().map(|txn| txn.header.kind).collect()
}

#[test]
fn session_with_many_ephemerals_closes_in_several_txns() {
    let mut s = closing_in_parts_of(10);
    let c = with_ephemerals(&mut s, 25);
    let before = s.log.len();
    s.send(c, &frame(99, -11, b""));
    s.release();
    let log = &s.log[before..];
    assert_eq!(kinds(log), [-10, 14, 14, -11]);
    let origin_of = |txn: &TxnRecord| (txn.header.client_id == s.session(c), txn.header.cxid.0);
    let origins: Vec<_> = log.iter().map(origin_of).collect();
    assert_eq!(origins, [(true, 0), (false, 0), (false, 0), (true, 99)]);
    let reply = s.replies(c).pop().unwrap();
    assert_eq!((reply.xid, reply.zxid, reply.err), (99, s.zxid.0, 0));
    assert!(s.is_closed(c));
    let other = s.connect();
    assert_eq!(s.stat(other, "/d").num_children, 0);
    assert_eq!(s.tracker.len(), 1);
}

/// Closes a session that owns `count` ephemerals with 10-byte paths, and returns the txn types.
fn txns_to_close(prep: PrepOptions, count: i32) -> Vec<i32> {
    let mut s = TestServer::with(ServerOptions::default(), prep);
    let c = s.connect();
    for number in 0..count {
        let path = format!("/{number:09}");
        assert_eq!(s.err(c, OpCode::Create, &create(&path, b"", 1)), 0);
    }
    let before = s.log.len();
    s.send(c, &frame(99, -11, b""));
    assert_eq!(s.server.tree().read().ephemerals_count(), 0);
    kinds(&s.log[before..])
}

#[test]
fn a_session_closes_atomically_whenever_apache_could_read_the_txn() {
    assert_eq!(txns_to_close(PrepOptions::default(), 3000), [-11]);
    let small = PrepOptions {
        txn_max: 30_000,
        ..PrepOptions::default()
    };
    assert_eq!(txns_to_close(small.clone(), 2100), [-11]);
    assert_eq!(txns_to_close(small.clone(), 2200), [-10, 14, 14, -11]);
    let without_paths = PrepOptions {
        close_session_txn_enabled: false,
        ..small
    };
    assert_eq!(txns_to_close(without_paths, 2200), [-11]);
}

#[test]
fn other_sessions_can_write_during_a_split_close() {
    let mut s = closing_in_parts_of(5);
    let (c, other) = (with_ephemerals(&mut s, 22), s.accept());
    s.release();
    s.send(other, &connect_frame(&Connect::default()));
    assert_ne!(s.connect_response(other).session, SessionId::NONE);
    s.hold = true;
    s.send(c, &frame(99, -11, b""));
    // Replaces an ephemeral that a later part would delete with another session's znode.
    s.send(other, &frame(1, 2, &path_version("/d/021", -1)));
    s.send(other, &frame(2, 1, &create("/d/021", b"", 0)));
    s.send(other, &frame(3, 1, &create("/d/000", b"", 0)));
    for _ in 0..4 {
        s.commit(1);
    }
    let errs: Vec<_> = s.replies(other).iter().map(|reply| reply.err).collect();
    assert_eq!(errs, [0, 0, -110], "/d/000 has not been deleted yet");
    s.release();
    assert_eq!(s.stat(other, "/d").num_children, 1);
    assert_eq!(s.stat(other, "/d/021").ephemeral_owner, SessionId::NONE);
    assert!(s.is_closed(c));
}

/// The leader fails after deleting some of the ephemerals. The session must not resume without
/// them.
#[test]
fn new_leader_finishes_a_split_close() {
    let mut s = closing_in_parts_of(5);
    let c = with_ephemerals(&mut s, 22);
    s.release();
    let session = s.session(c);
    s.hold = true;
    s.inject(&Request::expire_session_request(session));
    s.commit(1);
    s.commit(1);
    assert_eq!(s.server.tree().read().node("/d").unwrap().child_count(), 17);
    s.change_leader();
    let resumed = s.accept();
    let connect = Connect {
        session,
        password: Some(session_password(session).to_vec()),
        ..Connect::default()
    };
    s.send(resumed, &connect_frame(&connect));
    s.release();
    assert_eq!(
        s.connect_response(resumed).session,
        SessionId::NONE,
        "expired"
    );
    let other = s.connect();
    assert_eq!(s.stat(other, "/d").num_children, 0);
    assert_eq!(s.tracker.len(), 1);
}

/// A few long paths split a close just as many short paths do.
#[test]
fn split_close_respects_txn_size_limit() {
    let prep = PrepOptions {
        txn_max: 1000,
        ..PrepOptions::default()
    };
    let mut s = TestServer::with(ServerOptions::default(), prep);
    let c = s.connect();
    for number in 0..9 {
        let path = format!("/{number}{}", "x".repeat(400));
        assert_eq!(s.err(c, OpCode::Create, &create(&path, b"", 1)), 0);
    }
    s.send(c, &frame(99, -11, b""));
    let longest = s.log.iter().map(|txn| txn.to_vec().len());
    assert!(
        (800..=1000).contains(&longest.max().unwrap()),
        "expected two paths per transaction"
    );
    assert_eq!(s.server.tree().read().ephemerals_count(), 0);
}

#[test]
fn oversized_txn_is_rejected() {
    let prep = PrepOptions {
        txn_max: 4000,
        ..PrepOptions::default()
    };
    let mut s = TestServer::with(ServerOptions::default(), prep);
    let c = s.connect();
    for user in 0..30 {
        let credentials = format!("{user}:password");
        let reply = s.call(
            c,
            OpCode::Auth,
            &auth("digest", Some(credentials.as_bytes())),
        );
        assert_eq!(reply.err, 0);
    }
    s.create(c, "/a");
    // Each `auth` entry expands to 30 entries: a 100-byte request would become a 5,000-byte
    // transaction.
    let entry = |id: &str| Acl {
        perms: 31,
        id: Id::new("auth", id),
    };
    let short = [entry("a")];
    let long = ["a", "b", "c", "d"].map(entry);
    let small = (OpCode::Create, create("/m", b"", 0));
    let with_acl = |path| (OpCode::Create, create_acl(path, b"", Some(&short), 0));
    let grown = multi(&[
        small.clone(),
        with_acl("/x"),
        with_acl("/y"),
        with_acl("/z"),
    ]);
    for (op, body) in [
        (OpCode::SetAcl, set_acl("/a", Some(&long), -1)),
        (OpCode::Create, create_acl("/b", b"", Some(&long), 0)),
        (OpCode::Create, create("/b", &[7; 4000], 0)),
        (OpCode::SetData, set_data("/a", &[7; 4000], -1)),
        (OpCode::Multi, grown),
    ] {
        let reply = s.call(c, op, &body);
        assert_eq!((reply.err, reply.body.len()), (-5, 0), "{op:?}");
    }
    assert_eq!(
        s.err(c, OpCode::SetAcl, &set_acl("/a", Some(&short), -1)),
        0
    );
    assert_eq!(s.err(c, OpCode::Multi, &multi(&[small])), 0);
    let root = s.stat(c, "/");
    assert_eq!(root.num_children, 3, "/a, /m, /zookeeper");
    let longest = s.log.iter().map(|txn| txn.to_vec().len());
    assert!(longest.max().unwrap() <= 4000);
}

/// Sets the sequence counter of `/lock` as if it had already had `count` children.
fn set_sequence_counter(s: &mut TestServer, count: i32) {
    let txn = CreateTxn {
        path: "/lock/first".to_owned(),
        data: None,
        acl: Some(Acl::open()),
        ephemeral: false,
        parent_cversion: count,
    };
    apply(s, OpCode::Create, Txn::Create(txn));
}

fn create_sequential(s: &mut TestServer, c: Client, path: &str) -> String {
    let reply = s.call(c, OpCode::Create, &create(path, b"", 2));
    assert_eq!(reply.err, 0, "{path}");
    Reader::new(&reply.body).string("path").unwrap()
}

#[test]
fn sequence_numbers_wrap_to_negative() {
    for prefix in ["/lock/n-", "/lock/__lock__"] {
        let mut s = TestServer::new();
        let c = s.connect();
        s.create(c, "/lock");
        set_sequence_counter(&mut s, i32::MAX - 1);
        let expect = |s: &mut TestServer, number: &str| {
            assert_eq!(create_sequential(s, c, prefix), format!("{prefix}{number}"));
        };
        for number in ["2147483646", "2147483647", "-2147483648", "-2147483647"] {
            expect(&mut s, number);
        }
        // A new leader continues after the highest number among the existing children.
        s.change_leader();
        expect(&mut s, "-2147483646");
        let newest = format!("{prefix}-2147483646");
        assert_eq!(s.err(c, OpCode::Delete, &path_version(&newest, -1)), 0);
        expect(&mut s, "-2147483645");
    }
}

#[test]
fn large_znodes_do_not_grow_above_the_soft_memory_limit() {
    let mut s = TestServer::new();
    let c = s.connect();
    assert_eq!(s.err(c, OpCode::Create, &create("/a", &[7; 5000], 0)), 0);
    s.prep.set_over_memory_limit(true);
    let sizes = [5001, 5000, 4000, 10, 1024, 1025];
    let errors = sizes.map(|size| s.err(c, OpCode::SetData, &set_data("/a", &vec![7; size], -1)));
    assert_eq!(errors, [-125, 0, 0, 0, 0, -125]);
}

#[test]
fn small_znodes_grow_only_by_a_fixed_total_above_the_soft_memory_limit() {
    let mut s = TestServer::new();
    let c = s.connect();
    for n in 0..=2048 {
        assert_eq!(
            s.err(c, OpCode::Create, &create(&format!("/{n}"), b"", 0)),
            0
        );
    }
    s.prep.set_over_memory_limit(true);
    let mut resize = |n: usize, size| {
        let request = set_data(&format!("/{n}"), &vec![7; size], -1);
        s.err(c, OpCode::SetData, &request)
    };
    assert!((0..2048).all(|n| resize(n, 1024) == 0));
    let errors = [(2048, 1), (0, 1024), (0, 0), (2048, 1024)].map(|(n, size)| resize(n, size));
    assert_eq!(errors, [-125, 0, 0, 0]);
}

#[test]
fn failed_multis_use_none_of_the_growth_above_the_soft_memory_limit() {
    let mut s = TestServer::new();
    let c = s.connect();
    assert_eq!(s.err(c, OpCode::Create, &create("/a", b"", 0)), 0);
    s.prep.set_over_memory_limit(true);
    let grow = |path| set_data(path, &[7; 1024], -1);
    let failing = multi(&["/a", "/missing"].map(|path| (OpCode::SetData, grow(path))));
    for _ in 0..2048 {
        s.err(c, OpCode::Multi, &failing);
    }
    assert_eq!(s.err(c, OpCode::SetData, &grow("/a")), 0);
}

#[test]
fn version_wraparound_skips_minus_one() {
    let mut s = TestServer::new();
    let c = s.connect();
    s.create(c, "/a");
    let txn = SetDataTxn {
        path: "/a".to_owned(),
        data: None,
        version: -2,
    };
    apply(&mut s, OpCode::SetData, Txn::SetData(txn));
    assert_eq!(s.err(c, OpCode::SetData, &set_data("/a", b"", -2)), 0);
    assert_eq!(s.stat(c, "/a").version, 0);
}

#[test]
fn watch_memory_limit_evicts_client_with_most_watches() {
    let mut s = TestServer::new();
    s.server.set_client_memory_max(1 << 20);
    let (modest, greedy) = (s.connect(), s.connect());
    let watch = |n: usize| path_watch(&format!("/{n:010000}"), true);
    for n in 0..100 {
        assert_eq!(s.err(greedy, OpCode::Exists, &watch(n)), -101);
    }
    for n in 100..110 {
        assert_eq!(s.err(modest, OpCode::Exists, &watch(n)), -101);
    }
    assert!(s.is_evicted(greedy));
    assert_eq!(s.server.watches().lock().counts().total(), 10);
    s.disconnect(modest);
    assert_eq!(s.server.watches().lock().memory_bytes(), 0);
}

#[test]
fn txn_just_below_size_limit_is_accepted() {
    let prep = PrepOptions {
        txn_max: 4000,
        ..PrepOptions::default()
    };
    let mut s = TestServer::with(ServerOptions::default(), prep);
    let c = s.connect();
    assert_eq!(s.err(c, OpCode::Create, &create("/a", &[7; 3500], 0)), 0);
    let set = (OpCode::SetData, set_data("/a", &[7; 3500], -1));
    assert_eq!(s.err(c, OpCode::Multi, &multi(&[set])), 0);
    assert_eq!(s.stat(c, "/a").version, 1);
}

#[test]
fn connection_closes_when_split_close_starts() {
    let mut s = closing_in_parts_of(5);
    let c = with_ephemerals(&mut s, 22);
    s.release();
    s.hold = true;
    s.inject(&Request::expire_session_request(s.session(c)));
    let headers = [&s.log[0], s.log.last().unwrap()].map(|txn| txn.header);
    assert_eq!(
        headers.map(|header| s.prep.has_unfinished(&[header])),
        [false, true]
    );
    s.commit(1);
    assert!(s.is_closed(c));
}

#[test]
fn closed_connection_frees_one_slot() {
    let options = ServerOptions {
        max_client_cnxns: 3,
        ..ServerOptions::default()
    };
    let mut s = TestServer::with(options, PrepOptions::default());
    let [first, ..] = [0; 3].map(|_| s.accept());
    s.disconnect(first);
    assert_eq!(
        [0; 2].map(|_| s.accept_from("127.0.0.1").is_some()),
        [true, false]
    );
}

#[test]
fn a_hard_quota_of_0_allows_nothing_and_one_of_minus_1_everything() {
    let prep = PrepOptions {
        enforce_quota: true,
        ..PrepOptions::default()
    };
    let mut s = TestServer::with(ServerOptions::default(), prep);
    let c = s.connect();
    s.create(c, "/q");
    s.create(c, "/zookeeper/quota/q");
    for (name, text) in [
        ("limits", "count=-1,bytes=-1=;countHardLimit=0"),
        ("stats", "count=0,bytes=0"),
    ] {
        let path = format!("/zookeeper/quota/q/zookeeper_{name}");
        assert_eq!(
            s.err(c, OpCode::Create, &create(&path, text.as_bytes(), 0)),
            0
        );
    }
    assert_eq!(s.err(c, OpCode::Create, &create("/q/a", b"", 0)), -125);
    assert_eq!(s.err(c, OpCode::SetData, &set_data("/q", b"data", -1)), 0);
}
