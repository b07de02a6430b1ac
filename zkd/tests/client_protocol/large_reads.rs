//! Tests costly reads: when they run, and that shared values stay correct.

use zkd::ids::Zxid;
use zkd::jute::Reader;
use zkd::record::data::Acl;
use zkd::record::opcode::OpCode;
use zkd_state::pipeline::{Delivery, PrepOptions, ServerOptions};

use crate::harness::*;

const LARGE: usize = 100_000;
const CHILDREN: usize = 5000;

/// Returns a server with the large znode `/large`, and `/list` with many ephemeral children.
fn with_large_znodes() -> (TestServer, Client) {
    let mut s = TestServer::new();
    let c = s.connect();
    let large = create("/large", &vec![1; LARGE], 0);
    assert_eq!(s.err(c, OpCode::Create, &large), 0);
    s.create(c, "/list");
    let child = (OpCode::Create, create("/list/n", b"", 3));
    assert_eq!(s.err(c, OpCode::Multi, &multi(&vec![child; CHILDREN])), 0);
    (s, c)
}

fn get(xid: i32, path: &str, watch: bool) -> Vec<u8> {
    frame(xid, 4, &path_watch(path, watch))
}

fn set(xid: i32, path: &str, data: &[u8]) -> Vec<u8> {
    frame(xid, 5, &set_data(path, data, -1))
}

fn data(body: &[u8]) -> Vec<u8> {
    Reader::new(body).buffer("data").unwrap().unwrap().to_vec()
}

/// Returns one read of each kind that is costly in [`with_large_znodes`], and a cheap one.
fn costly_and_cheap_reads() -> Vec<(OpCode, Vec<u8>, Vec<u8>)> {
    let read = |path| path_watch(path, false);
    let multi_read = |path| multi(&[(OpCode::GetData, read("/")), (OpCode::GetData, read(path))]);
    vec![
        (OpCode::GetData, read("/large"), read("/list")),
        (OpCode::GetChildren, read("/list"), read("/large")),
        (OpCode::GetChildren2, read("/list"), read("/")),
        (OpCode::MultiRead, multi_read("/large"), multi_read("/")),
        (
            OpCode::GetAllChildrenNumber,
            path_body("/list"),
            path_body("/"),
        ),
        (
            OpCode::SetWatches,
            data_watches(Zxid(99), &vec!["/list".into(); 2000]),
            data_watches(Zxid(99), &[]),
        ),
    ]
}

#[test]
fn only_costly_reads_yield() {
    let ephemerals = (OpCode::GetEphemerals, path_body("/"), path_body("/"));
    for (op, costly, cheap) in costly_and_cheap_reads().into_iter().chain([ephemerals]) {
        let (mut s, owner) = with_large_znodes();
        for (c, body, yields) in [(s.connect(), cheap, false), (owner, costly, true)] {
            s.yields = 0;
            assert_eq!(s.err(c, op, &body), 0);
            assert_eq!(s.yields > 0, yields, "{op:?}");
        }
    }
}

#[test]
fn read_holds_later_writes_back_only_without_spare_memory() {
    for (op, costly, cheap) in costly_and_cheap_reads() {
        let is_stepwise = op == OpCode::SetWatches;
        for (read, limit, is_held) in [
            (&costly, 1 << 30, is_stepwise),
            (&costly, 256 << 10, true),
            (&cheap, 256 << 10, false),
        ] {
            let (mut s, c) = with_large_znodes();
            s.server.set_client_memory_max(limit);
            s.hold = true;
            let requests = [
                set(1, "/", b""),
                frame(2, op.code(), read),
                set(3, "/", b""),
            ];
            s.send(c, &requests.concat());
            assert_eq!(s.uncommitted.len(), if is_held { 1 } else { 2 }, "{op:?}");
            s.release();
            let replies = s.replies(c);
            let xids: Vec<_> = replies.iter().map(|reply| reply.xid).collect();
            assert_eq!(xids, [1, 2, 3], "{op:?}");
            assert_eq!(replies[1].zxid, replies[0].zxid, "{op:?}");
        }
    }
}

#[test]
fn size_of_all_queued_reads_is_limited() {
    let (mut s, c) = with_large_znodes();
    let clients: Vec<_> = (0..40).map(|_| s.connect()).collect();
    for _ in 0..2 {
        s.call(
            c,
            OpCode::SetData,
            &set_data("/large", &vec![1; 512 << 10], -1),
        );
        s.hold = true;
        for &c in &clients {
            s.send(
                c,
                &[
                    frame(1, 9, &path_body("/")),
                    get(2, "/large", false),
                    set(3, "/", b""),
                ]
                .concat(),
            );
        }
        assert_eq!(s.uncommitted.len(), 40 + 32);
        s.release();
        assert!(clients.iter().all(|&c| s.replies(c).len() == 3));
    }
}

#[test]
fn read_of_shared_data_does_not_hold_later_writes_back() {
    let (mut s, c) = with_large_znodes();
    s.call(c, OpCode::GetData, &path_watch("/large", false));
    s.hold = true;
    s.send(
        c,
        &[set(1, "/", b""), get(2, "/large", false)]
            .concat()
            .repeat(5),
    );
    assert_eq!(s.uncommitted.len(), 5);
    s.release();
    let replies = s.replies(c);
    assert!(replies.len() == 10 && data(&replies[9].body) == vec![1; LARGE]);
}

#[test]
fn medium_reads_wait_once_unread_versions_fill_half_of_the_memory() {
    let (mut s, c) = with_large_znodes();
    s.server.set_client_memory_max(20 * 50_000);
    for version in 0..=10 {
        s.call(
            c,
            OpCode::SetData,
            &set_data("/large", &[version; 50_000], -1),
        );
        let stalled = s.connect();
        s.set_reading(stalled, false);
        s.send(stalled, &get(1, "/large", false));
        s.send(c, &get(1, "/large", false));
        assert_eq!(s.replies(c).is_empty(), version == 10, "{version}");
    }
}

#[test]
fn each_read_shows_the_write_before_it() {
    // The znode is small when the first requests arrive, and large for the later ones.
    let (mut s, c) = with_large_znodes();
    for values in [1..5, 5..9] {
        let pair = |n| [set(1, "/list", &vec![n; LARGE]), get(2, "/list", false)].concat();
        s.send(c, &values.clone().flat_map(pair).collect::<Vec<_>>());
        let replies = s.replies(c);
        assert_eq!(replies.len(), 8);
        for (n, pair) in values.zip(replies.chunks(2)) {
            assert!(data(&pair[1].body) == vec![n; LARGE]);
        }
    }
}

#[test]
fn shared_list_follows_every_change() {
    let (mut s, c) = with_large_znodes();
    let names = |s: &mut TestServer| {
        let reply = s.call(c, OpCode::GetChildren2, &path_watch("/list", false));
        let mut from = Reader::new(&reply.body);
        let names = from.vector::<String>("children").unwrap().unwrap();
        assert_eq!(
            from.rest(),
            &s.call(c, OpCode::Exists, &path_watch("/list", false)).body[..]
        );
        names
    };
    let mut expected = names(&mut s);
    assert_eq!(expected.len(), CHILDREN);
    s.call(c, OpCode::SetData, &set_data("/list", b"new", -1));
    assert_eq!(names(&mut s), expected);
    let first = format!("/list/{}", expected.remove(0));
    let replace = [
        (OpCode::Delete, path_version(&first, -1)),
        (OpCode::Create, create("/list/last", b"", 0)),
    ];
    s.call(c, OpCode::Multi, &multi(&replace));
    expected.push("last".to_owned());
    assert_eq!(names(&mut s), expected);
}

#[test]
fn shared_value_is_subject_to_the_acl_and_sets_the_watch() {
    let (mut s, c) = with_large_znodes();
    let watcher = s.connect();
    for (reader, watch) in [(c, false), (watcher, true)] {
        let read = path_watch("/large", watch);
        assert_eq!(
            data(&s.call(reader, OpCode::GetData, &read).body).len(),
            LARGE
        );
    }
    s.call(c, OpCode::SetData, &set_data("/large", &vec![2; LARGE], -1));
    s.send(watcher, &get(1, "/large", false));
    let replies = s.replies(watcher);
    assert_eq!(event(&replies[0]), (3, "/large".to_owned()));
    assert!(data(&replies[1].body) == vec![2; LARGE]);
    let mut write_only = Acl::open();
    write_only[0].perms = 2;
    s.call(c, OpCode::SetAcl, &set_acl("/large", Some(&write_only), -1));
    assert_eq!(
        s.err(c, OpCode::GetData, &path_watch("/large", false)),
        -102
    );
}

#[test]
fn stalled_readers_of_one_version_share_its_memory() {
    let (mut s, c) = with_large_znodes();
    s.server.set_client_memory_max(10 * LARGE);
    let read = (OpCode::GetData, path_watch("/large", false));
    let missing = (OpCode::GetData, path_watch("/missing", false));
    let request = multi(&[read.clone(), missing, read]);
    let expected = s.call(c, OpCode::MultiRead, &request).body;
    let results = multi_results(&expected);
    assert_eq!(
        results.iter().map(|it| it.1).collect::<Vec<_>>(),
        [0, -101, 0]
    );
    let readers: Vec<_> = (0..30).map(|_| s.connect()).collect();
    for &reader in &readers {
        s.set_reading(reader, false);
        s.send(reader, &frame(1, OpCode::MultiRead.code(), &request));
    }
    s.call(c, OpCode::Delete, &path_version("/large", -1));
    for reader in readers {
        s.set_reading(reader, true);
        assert!(s.replies(reader)[0].body == expected);
    }
}

#[test]
fn failover_releases_only_the_shared_values_that_predate_it() {
    let mut options = ServerOptions::default();
    options.modes.leader_gap_max_ms = 3000;
    let mut s = TestServer::with(options, PrepOptions::default());
    let c = s.connect();
    s.call(c, OpCode::Create, &create("/a", &[1; 20_000], 0));
    s.hold = true;
    s.set_reading(c, false);
    s.send(
        c,
        &[
            get(1, "/a", false),
            set(2, "/a", &[2; 20_000]),
            get(3, "/a", false),
        ]
        .concat(),
    );
    s.server.apply(&[Delivery::GapBegins], s.now).unwrap();
    s.commit(1);
    s.set_reading(c, true);
    let before = s.replies(c);
    assert!(before.len() == 1 && data(&before[0].body) == [1; 20_000]);
    s.server
        .apply(&[Delivery::GapEnds { hands_on: true }], s.now)
        .unwrap();
    let after = s.replies(c);
    assert!(after.len() == 2 && data(&after[1].body) == [2; 20_000]);
}
