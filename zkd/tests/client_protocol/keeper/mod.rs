//! Tests ClickHouse Keeper's extensions against their wire formats. The simulator covers leaders
//! without them, and `scripts/checks/clickhouse` runs a real ClickHouse.

mod limits;
mod routing;

use zkd::error::ErrorCode::{self, *};
use zkd::jute::{Reader, Record};
use zkd::record::data::{Acl, Stat, perms};
use zkd::record::opcode::OpCode;
use zkd::record::txn::Txn;
use zkd_state::pipeline::{Delivery, PrepOptions, ServerOptions};

use crate::harness::*;

const CREATE: i32 = 1;
const DELETE: i32 = 2;
const EXISTS: i32 = 3;
const GET_DATA: i32 = 4;
const SET_DATA: i32 = 5;
const SET_ACL: i32 = 7;
const CHECK: i32 = 13;
const MULTI: i32 = 14;
const MULTI_READ: i32 = 22;
const FILTERED_LIST: i32 = 500;
const CHECK_NOT_EXISTS: i32 = 501;
pub(crate) const CREATE_IF_NOT_EXISTS: i32 = 502;
pub(crate) const REMOVE_RECURSIVE: i32 = 503;
const CHECK_STAT: i32 = 504;
pub(crate) const TRY_REMOVE: i32 = 505;
const LIST_WITH_DATA: i32 = 506;
const LIST_RECURSIVE: i32 = 507;

const FLAGS: &str = "/keeper/feature_flags";

/// Returns a server with the extensions and with the changes that `configure` makes.
pub(crate) fn server(configure: impl FnOnce(&mut ServerOptions, &mut PrepOptions)) -> TestServer {
    let (mut options, mut prep) = (ServerOptions::default(), PrepOptions::default());
    (options.modes.keeper_extensions, prep.keeper_extensions) = (true, true);
    configure(&mut options, &mut prep);
    TestServer::with(options, prep)
}

/// Returns a server with the extensions and these znodes, and a client of it.
fn server_with(paths: &[&str]) -> (TestServer, Client) {
    let mut s = server(|_, _| ());
    let c = s.connect();
    for path in paths {
        s.create(c, path);
    }
    (s, c)
}

fn call(s: &mut TestServer, c: Client, code: i32, body: &[u8]) -> Reply {
    s.send(c, &frame(7, code, body));
    let mut replies = s.replies(c);
    assert_eq!(replies.len(), 1, "{code}: {replies:?}");
    replies.remove(0)
}

fn status(s: &mut TestServer, c: Client, code: i32, body: &[u8]) -> ErrorCode {
    ErrorCode::from_code(call(s, c, code, body).err).unwrap()
}

fn exists(s: &TestServer, path: &str) -> bool {
    s.server.tree().read().node(path).is_some()
}

/// Encodes a multi request or response from the opcode, error field and body of each element.
fn elements<'a>(parts: impl IntoIterator<Item = (i32, i32, &'a [u8])>) -> Vec<u8> {
    body(|out| {
        for (code, err, record) in parts {
            out.int(code);
            out.bool(false);
            out.int(err);
            out.raw(record);
        }
        out.raw(&multi(&[]));
    })
}

fn multi_of(ops: &[(i32, Vec<u8>)]) -> Vec<u8> {
    elements(ops.iter().map(|(code, record)| (*code, -1, &record[..])))
}

fn multi_errors(reply: &Reply) -> Vec<i32> {
    let results = multi_results(&reply.body).into_iter();
    results.map(|(_, err, _)| err).collect()
}

/// Returns the types of the operations in the newest transaction, which must be a multi.
fn last_txn_types(s: &TestServer) -> Vec<i32> {
    match &s.log.last().unwrap().txn {
        Txn::Multi(multi) => multi.ops.iter().map(|op| op.kind).collect(),
        other => panic!("{other:?} is not a multi"),
    }
}

fn list(path: &str, watch: bool, arguments: &[u8]) -> Vec<u8> {
    [&path_watch(path, watch), arguments].concat()
}

fn names(reply: &Reply) -> Vec<String> {
    assert_eq!(reply.err, 0);
    Reader::new(&reply.body).vector("names").unwrap().unwrap()
}

fn create_with(s: &mut TestServer, c: Client, path: &str, permissions: i32) {
    let record = create_acl(path, b"", Some(&[Acl::world(permissions)]), 0);
    assert_eq!(status(s, c, CREATE, &record), Ok);
}

#[test]
fn without_the_setting_the_extensions_do_not_exist() {
    let mut s = TestServer::new();
    let c = s.connect();
    assert_eq!(
        status(&mut s, c, GET_DATA, &path_watch(FLAGS, false)),
        NoNode
    );
    s.create(c, "/keeper");
    let in_multi = multi_of(&[(TRY_REMOVE, path_version("/keeper", -1))]);
    let txn_count = s.log.len();
    assert_eq!(status(&mut s, c, MULTI, &in_multi), MarshallingError);
    assert_eq!(s.log.len(), txn_count);
    s.inject(&request(s.session(c), 1, OpCode::Multi, &in_multi));
    assert!(exists(&s, "/keeper"));
    for code in 500..=507 {
        let c = s.connect();
        assert_eq!(
            status(&mut s, c, code, &path_version("/a", 0)),
            Unimplemented
        );
        assert!(s.is_closed(c));
    }
}

#[test]
fn virtual_znodes_are_readable_and_not_in_the_tree() {
    let (mut s, c) = server_with(&["/keeper_map"]);
    for (path, data) in [
        (FLAGS, &[0xff, 0x72][..]),
        ("/keeper/api_version", b"2"),
        ("/keeper/max_request_size", b"67108864"),
    ] {
        let reply = call(&mut s, c, GET_DATA, &path_watch(path, false));
        assert_eq!(
            Reader::new(&reply.body).buffer("data").unwrap().unwrap(),
            data
        );
        assert_eq!(reply.zxid, s.zxid.0);
    }
    let children = call(&mut s, c, 8, &path_watch("/keeper", false));
    assert_eq!(
        names(&children),
        ["api_version", "feature_flags", "max_request_size"]
    );
    let zone = path_watch("/keeper/availability_zone", false);
    assert_eq!(status(&mut s, c, GET_DATA, &zone), NoNode);
    for (code, record) in [
        (CREATE, create("/keeper", b"", 0)),
        (SET_DATA, set_data(FLAGS, b"", -1)),
        (CREATE_IF_NOT_EXISTS, create("/keeper", b"", 0)),
        (REMOVE_RECURSIVE, path_version("/keeper", 9)),
    ] {
        assert_eq!(status(&mut s, c, code, &record), BadArguments);
        let ops = multi_of(&[(CREATE, create("/a", b"", 0)), (code, record)]);
        assert_eq!(multi_errors(&call(&mut s, c, MULTI, &ops)), [0, -8]);
    }
    assert!(!exists(&s, "/keeper") && !exists(&s, "/a"));
}

#[test]
fn multi_read_has_keepers_form_only_after_the_flags_were_read() {
    let (mut s, c) = server_with(&["/a"]);
    let missing = multi_of(&[(GET_DATA, path_watch("/b", false))]);
    assert_eq!(
        multi_results(&call(&mut s, c, MULTI_READ, &missing).body)[0].0,
        -1
    );
    call(&mut s, c, GET_DATA, &path_watch(FLAGS, false));
    let reply = call(&mut s, c, MULTI_READ, &missing);
    assert_eq!(reply.body[..9], [0, 0, 0, 4, 0, 0xff, 0xff, 0xff, 0x9b]);
    assert_eq!(reply.body[9..], multi(&[]));

    let ops = [
        (EXISTS, path_watch("/a", false)),
        (GET_DATA, path_watch("/a", true)),
        (8, path_watch("/", false)),
        (12, path_watch("/", false)),
        (FILTERED_LIST, list("/", false, &[1])),
        (LIST_WITH_DATA, list("/", false, &[0, 1, 1])),
        (LIST_RECURSIVE, path_version("/", 9)),
        (EXISTS, path_watch("/b", true)),
    ];
    let reply = call(&mut s, c, MULTI_READ, &multi_of(&ops));
    let other = s.connect();
    let alone = ops.map(|(code, record)| (code, call(&mut s, other, code, &record)));
    let expected = alone.iter().map(|(code, it)| (*code, it.err, &it.body[..]));
    assert_eq!(reply.body, elements(expected));
    s.disconnect(other);
    let writer = s.connect();
    s.create(writer, "/b");
    s.call(writer, OpCode::SetData, &set_data("/a", b"", -1));
    let events: Vec<_> = s.replies(c).iter().map(event).collect();
    assert_eq!(events, [(1, "/b".to_owned()), (3, "/a".to_owned())]);
}

#[test]
fn malformed_requests_have_no_effect() {
    let (mut s, c) = server_with(&["/a"]);
    call(&mut s, c, GET_DATA, &path_watch(FLAGS, false));
    let txn_count = s.log.len();
    let watch = (GET_DATA, path_watch("/a", true));
    for (code, record) in [
        (
            MULTI_READ,
            multi_of(&[watch, (TRY_REMOVE, path_version("/a", -1))]),
        ),
        (MULTI, multi_of(&[(LIST_RECURSIVE, path_version("/a", 1))])),
        (MULTI, multi_of(&[(CHECK_STAT, path_version("/a", -1))])),
        (FILTERED_LIST, list("/a", true, &[3])),
    ] {
        assert_eq!(status(&mut s, c, code, &record), MarshallingError);
    }
    for code in 500..=507 {
        assert_eq!(status(&mut s, c, code, &path_body("/a")), MarshallingError);
    }
    assert_eq!(s.log.len(), txn_count);
    let trailing = multi_of(&[(DELETE, path_version("/a", -1))]);
    let record = [path_version("/b", -1), trailing].concat();
    assert_eq!(status(&mut s, c, TRY_REMOVE, &record), Ok);
    // `call` would also receive the event of a watch.
    assert_eq!(status(&mut s, c, DELETE, &path_version("/a", -1)), Ok);
}

#[test]
fn filtered_lists_select_children_and_check_their_acls() {
    let (mut s, c) = server_with(&["/p", "/p/a"]);
    call(&mut s, c, CREATE, &create("/p/e", b"xy", 1));
    s.call(c, OpCode::CreateContainer, &create("/p/c", b"", 4));
    for (filter, expected) in [(0, &["a", "e", "c"][..]), (1, &["a", "c"]), (2, &["e"])] {
        let reply = call(&mut s, c, FILTERED_LIST, &list("/p", false, &[filter]));
        assert_eq!(names(&reply), expected);
    }
    let (parent, child) = (s.stat(c, "/p"), s.stat(c, "/p/e"));
    for (with_stat, with_data) in [(0, 0), (1, 0), (0, 1), (1, 1)] {
        let record = list("/p", false, &[2, with_stat, with_data]);
        let expected = body(|out| {
            out.vector(Some(&["e".to_owned()]));
            parent.encode(out);
            out.vector(Some(&[child][..with_stat.into()]));
            out.vector(Some(&["xy".to_owned()][..with_data.into()]));
        });
        assert_eq!(call(&mut s, c, LIST_WITH_DATA, &record).body, expected);
    }
    call(&mut s, c, FILTERED_LIST, &list("/p", true, &[2]));
    let writer = s.connect();
    create_with(&mut s, writer, "/p/hidden", perms::WRITE);
    assert_eq!(event(&s.replies(c)[0]), (4, "/p".to_owned()));
    for (code, record, expected) in [
        (FILTERED_LIST, list("/p", false, &[0]), Ok),
        (FILTERED_LIST, list("/p", false, &[2]), NoAuth),
        (LIST_WITH_DATA, list("/p", false, &[0, 1, 0]), NoAuth),
        (LIST_WITH_DATA, list("/p", false, &[0, 0, 1]), NoAuth),
        (FILTERED_LIST, list("/p/hidden", false, &[0]), NoAuth),
        (FILTERED_LIST, list("/q", false, &[0]), NoNode),
    ] {
        assert_eq!(status(&mut s, c, code, &record), expected, "{record:?}");
    }
}

#[test]
fn list_recursive_is_breadth_first_and_skips_unreadable_subtrees() {
    let (mut s, c) = server_with(&["/p", "/p/a", "/p/a/x", "/p/b"]);
    create_with(&mut s, c, "/p/hidden", perms::CREATE);
    s.create(c, "/p/hidden/open");
    let mut paths = |path, limit| call(&mut s, c, LIST_RECURSIVE, &path_version(path, limit));
    assert_eq!(names(&paths("/p", -1)), ["/p/a", "/p/b", "/p/a/x"]);
    assert_eq!(names(&paths("/", 2)), ["/zookeeper", "/p"]);
    assert!(names(&paths("/p", 0)).is_empty());
    assert_eq!(
        [paths("/p/hidden", 1).err, paths("/q", 1).err],
        [-102, -101]
    );
}

#[test]
fn a_response_may_take_half_of_the_client_memory() {
    let (mut s, c) = server_with(&["/p"]);
    call(&mut s, c, GET_DATA, &path_watch(FLAGS, false));
    call(&mut s, c, CREATE, &create("/p/a", &vec![0; 1_000_000], 0));
    for op in [
        (LIST_WITH_DATA, list("/p", false, &[0, 0, 1])),
        (GET_DATA, path_watch("/p/a", false)),
    ] {
        let ops = multi_of(&vec![op; 70]);
        for (memory_max, expected) in [(130_000_000, BadArguments), (150_000_000, Ok)] {
            s.server.set_client_memory_max(memory_max);
            assert_eq!(status(&mut s, c, MULTI_READ, &ops), expected);
        }
    }
}

#[test]
fn only_a_keeper_multi_read_may_exceed_jute_maxbuffer() {
    let mut s = server(|options, _| options.jute_max_buffer = 1000);
    let reads = multi_of(&vec![(GET_DATA, path_watch("/", false)); 100]);
    let standard = s.connect();
    s.send(standard, &frame(1, MULTI_READ, &reads));
    assert!(s.is_closed(standard));

    let c = s.connect();
    call(&mut s, c, GET_DATA, &path_watch(FLAGS, false));
    assert_eq!(status(&mut s, c, MULTI_READ, &reads), Ok);
    let txn_count = s.log.len();
    let record = create("/a", &[0; 1000], 0);
    for (code, record) in [
        (CREATE, record.clone()),
        (CREATE_IF_NOT_EXISTS, record.clone()),
        (OpCode::Sync.code(), path_body(&"/a".repeat(500))),
        (OpCode::Auth.code(), auth("digest", Some(&[b'a'; 1000]))),
    ] {
        assert_eq!(status(&mut s, c, code, &record), BadArguments, "{code}");
    }
    let ops = multi_of(&[(CREATE, record), (CHECK, path_version("/", -1))]);
    assert_eq!(multi_errors(&call(&mut s, c, MULTI, &ops)), [-8, -2]);
    assert_eq!(s.log.len(), txn_count);
    s.send(c, &((64 << 20) + 1_i32).to_be_bytes());
    assert!(s.is_closed(c));
}

#[test]
fn no_read_returns_a_hidden_znode() {
    let (mut s, c) = server_with(&[]);
    let writer = s.connect();
    for path in ["/keeper", "/keeper/app"] {
        let record = create(path, b"hidden", 0);
        s.inject(&request(s.session(writer), 1, OpCode::Create, &record));
    }
    assert!(exists(&s, "/keeper/app"));
    let ops = ["/keeper/app", FLAGS].map(|path| (GET_DATA, path_watch(path, false)));
    let reply = call(&mut s, c, MULTI_READ, &multi_of(&ops));
    assert_eq!(multi_errors(&reply), [-101, 0]);
    let paths = names(&call(&mut s, c, LIST_RECURSIVE, &path_version("/", -1)));
    assert!(!paths.iter().any(|path| path == "/keeper/app"), "{paths:?}");
    let reply = call(&mut s, c, LIST_WITH_DATA, &list("/", false, &[0, 0, 1]));
    assert!(reply.err == 0 && !reply.body.windows(6).any(|bytes| bytes == b"hidden"));
}

#[test]
fn set_watches_finds_the_virtual_znodes() {
    let (mut s, c) = server_with(&[]);
    let watches = data_watches(s.zxid, &[FLAGS.to_owned(), "/keeper/missing".to_owned()]);
    s.send(c, &frame(-8, OpCode::SetWatches.code(), &watches));
    let replies = s.replies(c);
    assert_eq!(replies.len(), 2, "{replies:?}");
    assert_eq!(event(&replies[0]), (2, "/keeper/missing".to_owned()));
}

#[test]
fn single_writes_return_keepers_codes_and_become_multis() {
    let (mut s, c) = server_with(&["/a", "/a/b"]);
    create_with(&mut s, c, "/locked", perms::CREATE);
    s.create(c, "/locked/x");
    call(&mut s, c, CREATE, &create("/e", b"", 1));
    let create_at = |path, flags| create(path, b"", flags);
    for (code, record, expected, txn_type) in [
        (CHECK_NOT_EXISTS, path_version("/q", -1), Ok, CHECK),
        (CHECK_NOT_EXISTS, path_version("/a", 1), Ok, CHECK),
        (CHECK_NOT_EXISTS, path_version("/a", 0), NodeExists, -1),
        (CHECK_NOT_EXISTS, path_version("/a", -1), NodeExists, -1),
        (CHECK_NOT_EXISTS, path_version("/locked", 1), NoAuth, -1),
        (CREATE_IF_NOT_EXISTS, create_at("/n", 0), Ok, CREATE),
        (CREATE_IF_NOT_EXISTS, create_at("/n", 0), Ok, CHECK),
        (CREATE_IF_NOT_EXISTS, create_at("/c", 4), Ok, 19),
        (CREATE_IF_NOT_EXISTS, create_at("/s", 2), BadArguments, -1),
        (CREATE_IF_NOT_EXISTS, create_at("/q/r", 0), NoNode, -1),
        (
            CREATE_IF_NOT_EXISTS,
            create_at("/e/r", 0),
            NoChildrenForEphemerals,
            -1,
        ),
        (TRY_REMOVE, path_version("/q/r", -1), Ok, CHECK),
        (TRY_REMOVE, path_version("/a", -1), Ok, CHECK),
        (TRY_REMOVE, path_version("/n", 1), Ok, CHECK),
        (TRY_REMOVE, path_version("/n", 0), Ok, DELETE),
        (TRY_REMOVE, path_version("/locked/x", -1), NoAuth, -1),
        (REMOVE_RECURSIVE, path_version("/q", 0), Ok, CHECK),
        (REMOVE_RECURSIVE, path_version("/q/r", 9), Ok, CHECK),
        (REMOVE_RECURSIVE, path_version("/a", 1), NotEmpty, -1),
        (REMOVE_RECURSIVE, path_version("/", 9), BadArguments, -1),
        (
            REMOVE_RECURSIVE,
            path_version("/zookeeper", 9),
            BadArguments,
            -1,
        ),
        (REMOVE_RECURSIVE, path_version("/locked", 9), NoAuth, -1),
        (REMOVE_RECURSIVE, path_version("/locked/x", 9), NoAuth, -1),
    ] {
        let reply = call(&mut s, c, code, &record);
        let path = Reader::new(&record).string("path").unwrap();
        let has_path = code == CREATE_IF_NOT_EXISTS && expected == Ok;
        let body = if has_path {
            path_body(&path)
        } else {
            Vec::new()
        };
        assert_eq!(
            (reply.err, reply.body),
            (expected.code(), body),
            "{code} {path}"
        );
        assert_eq!(
            (last_txn_types(&s), reply.zxid),
            (vec![txn_type], s.zxid.0),
            "{code} {path}"
        );
    }
}

#[test]
fn create_if_not_exists_needs_a_permission_only_for_a_new_znode() {
    let (mut s, c) = server_with(&["/a"]);
    let read_only = set_acl("/", Some(&[Acl::world(perms::READ)]), -1);
    assert_eq!(status(&mut s, c, SET_ACL, &read_only), Ok);
    for (path, expected) in [("/a", Ok), ("/a/b", Ok), ("/b", NoAuth)] {
        let found = status(&mut s, c, CREATE_IF_NOT_EXISTS, &create(path, b"", 0));
        assert_eq!(found, expected, "{path}");
    }
}

#[test]
fn check_stat_compares_every_field_that_is_not_minus_one() {
    let (mut s, c) = server_with(&["/a", "/a/b", "/a/c"]);
    call(&mut s, c, DELETE, &path_version("/a/c", -1));
    call(&mut s, c, SET_DATA, &set_data("/a", b"xy", -1));
    let stat = s.stat(c, "/a").to_vec();
    let mut check = |path, version, stat: &[u8]| {
        let record = [&path_version(path, version), stat].concat();
        status(&mut s, c, CHECK_STAT, &record)
    };
    assert_eq!(
        [check("/a", 1, &stat), check("/a", -1, &[0xff; 68])],
        [Ok, Ok]
    );
    assert_eq!(
        [check("/a", 0, &stat), check("/q", -1, &stat)],
        [BadVersion, NoNode]
    );
    for at in (3..stat.len()).step_by(4) {
        let mut other = stat.clone();
        other[at] ^= 0x10;
        assert_eq!(check("/a", -1, &other), BadVersion, "byte {at}");
    }
}

#[test]
fn remove_recursive_sees_outstanding_changes_and_fires_every_watch() {
    let (mut s, c) = server_with(&["/a", "/a/b", "/a/gone", "/ab"]);
    let watcher = s.connect();
    s.call(watcher, OpCode::AddWatch, &path_version("/a", 1));
    s.hold = true;
    for (code, record) in [
        (DELETE, path_version("/a/gone", -1)),
        (CREATE, create("/a/b/new", b"", 0)),
        (CREATE, create("/a/b/new/e", b"", 1)),
        (CREATE, create("/ab/x", b"", 0)),
        (REMOVE_RECURSIVE, path_version("/a", 3)),
        (REMOVE_RECURSIVE, path_version("/a", 4)),
        (LIST_RECURSIVE, path_version("/a", 9)),
    ] {
        s.send(c, &frame(1, code, &record));
    }
    s.release();
    let errors: Vec<_> = s.replies(c).iter().map(|reply| reply.err).collect();
    assert_eq!(errors, [0, 0, 0, 0, -111, 0, -101]);
    assert_eq!(last_txn_types(&s), [DELETE, DELETE, DELETE, DELETE, CHECK]);
    let events = s.replies(watcher);
    let deleted: Vec<_> = events[3..].iter().map(|reply| event(reply).1).collect();
    assert_eq!(deleted, ["/a/b/new/e", "/a/b/new", "/a/b", "/a"]);
    assert!(exists(&s, "/ab/x"));
}

#[test]
fn a_multi_has_one_result_for_each_operation() {
    let (mut s, c) = server_with(&["/a", "/a/b", "/d", "/k"]);
    let mut ops = vec![
        (CREATE, create("/a/n", b"", 0)),
        (REMOVE_RECURSIVE, path_version("/a", 9)),
        (DELETE, path_version("/d", -1)),
        (REMOVE_RECURSIVE, path_version("/a", 9)),
        (CREATE_IF_NOT_EXISTS, create("/k", b"", 0)),
        (SET_DATA, set_data("/k", b"", -1)),
        (CHECK_NOT_EXISTS, path_version("/k", -1)),
        (CREATE_IF_NOT_EXISTS, create("/a", b"", 0)),
    ];
    let failed = call(&mut s, c, MULTI, &multi_of(&ops));
    assert_eq!(multi_errors(&failed), [0, 0, 0, 0, 0, 0, -110, -2]);
    assert!(exists(&s, "/a/b"));
    ops.remove(6);
    let reply = call(&mut s, c, MULTI, &multi_of(&ops));
    let stat: Stat = s.stat(c, "/k");
    let none = Vec::new;
    let [n, k, a] = ["/a/n", "/k", "/a"].map(path_body);
    let bodies = [n, none(), none(), none(), k, stat.to_vec(), a];
    let expected = ops
        .iter()
        .zip(&bodies)
        .map(|((code, _), it)| (*code, 0, &it[..]));
    assert_eq!(reply.body, elements(expected));
    assert!(exists(&s, "/a") && !exists(&s, "/a/b"));
}

#[test]
fn a_subtree_that_is_too_large_for_one_transaction_is_not_removed() {
    for (txn_max, children) in [(400, 30), (100_000, 4096)] {
        let mut s = server(|_, prep| prep.txn_max = txn_max);
        let c = s.connect();
        s.create(c, "/a");
        for _ in 0..children {
            call(&mut s, c, CREATE, &create("/a/", b"", 2));
        }
        assert_eq!(
            status(&mut s, c, REMOVE_RECURSIVE, &path_version("/a", -1)),
            NotEmpty
        );
        assert_eq!(s.stat(c, "/a").num_children, children);
    }
}

#[test]
fn an_unlimited_removal_deletes_all_that_fits_into_one_transaction() {
    let mut s = server(|_, prep| prep.txn_max = 1 << 20);
    let c = s.connect();
    s.create(c, "/a");
    for _ in 0..5000 {
        call(&mut s, c, CREATE, &create("/a/", b"", 2));
    }
    let mut remove = |limit| status(&mut s, c, REMOVE_RECURSIVE, &path_version("/a", limit));
    assert_eq!([remove(5000), remove(-1)], [NotEmpty, Ok]);
    assert!(!exists(&s, "/a"));
}

#[test]
fn removals_of_large_subtrees_reach_the_leader_one_at_a_time() {
    let mut s = server(|_, prep| prep.txn_max = 1 << 20);
    let c = s.connect();
    s.create(c, "/a");
    for _ in 0..300 {
        call(&mut s, c, CREATE, &create("/a/", b"", 2));
    }
    let removal = path_version("/a", 9);
    let in_multi = multi_of(&[(REMOVE_RECURSIVE, removal.clone())]);
    for (code, record) in [(REMOVE_RECURSIVE, removal), (MULTI, in_multi)] {
        s.hold = true;
        s.send(
            c,
            &[frame(1, code, &record), frame(2, code, &record)].concat(),
        );
        assert_eq!(s.uncommitted.len(), 1);
        s.release();
        assert_eq!(s.replies(c).len(), 2);
    }
}

#[test]
fn quotas_and_the_memory_limit_reject_only_a_create_with_effect() {
    let mut s = server(|_, prep| prep.enforce_quota = true);
    let c = s.connect();
    for path in ["/q", "/q/a", "/zookeeper/quota/q"] {
        s.create(c, path);
    }
    for (name, data) in [("limits", "countHardLimit=2"), ("stats", "count=0,bytes=0")] {
        let path = format!("/zookeeper/quota/q/zookeeper_{name}");
        call(&mut s, c, CREATE, &create(&path, data.as_bytes(), 0));
    }
    let ensure =
        |s: &mut TestServer, path| status(s, c, CREATE_IF_NOT_EXISTS, &create(path, b"", 0));
    assert_eq!(
        [ensure(&mut s, "/q/a"), ensure(&mut s, "/q/b")],
        [Ok, QuotaExceeded]
    );
    s.prep.set_over_memory_limit(true);
    assert_eq!(
        [ensure(&mut s, "/q"), ensure(&mut s, "/r")],
        [Ok, QuotaExceeded]
    );
}

#[test]
fn an_ephemeral_needs_a_global_session() {
    for upgrades in [false, true] {
        let mut s = server(|options, prep| {
            (options.modes.local_sessions, prep.local_sessions) = (true, true);
            options.modes.upgrades_sessions = upgrades;
        });
        let record = create("/e", b"", 1);
        let expected = if upgrades {
            Ok
        } else {
            EphemeralOnLocalSession
        };
        let c = s.connect();
        assert_eq!(status(&mut s, c, CREATE_IF_NOT_EXISTS, &record), expected);
        let c = s.connect();
        let reply = call(
            &mut s,
            c,
            MULTI,
            &multi_of(&[(CREATE_IF_NOT_EXISTS, record)]),
        );
        assert_eq!(reply.body[5..9], expected.code().to_be_bytes());
    }
}

#[test]
fn read_only_mode_offers_only_the_reads() {
    let mut s = server(|_, _| ());
    s.server.start_serving_read_only();
    let c = s.accept();
    let connect = Connect {
        read_only: Some(true),
        ..Connect::default()
    };
    s.send(c, &connect_frame(&connect));
    s.connect_response(c);
    let flags = call(&mut s, c, GET_DATA, &path_watch(FLAGS, false));
    assert_eq!(flags.body[4..6], [0xc5, 0x32]);
    assert_eq!(
        status(&mut s, c, TRY_REMOVE, &path_version("/a", -1)),
        NotReadOnly
    );
}

#[test]
fn writes_in_flight_take_effect_once_across_a_failover() {
    let (mut s, c) = server_with(&["/a", "/a/b"]);
    s.hold = true;
    s.send(c, &frame(1, REMOVE_RECURSIVE, &path_version("/a", 9)));
    s.send(c, &frame(2, CREATE_IF_NOT_EXISTS, &create("/a", b"", 0)));
    s.server.apply(&[Delivery::GapBegins], s.now).unwrap();
    // The first write is in the new leader's history, and the second is lost.
    s.commit(1);
    s.change_leader();
    let txn_count = s.log.len();
    s.server
        .apply(&[Delivery::GapEnds { hands_on: true }], s.now)
        .unwrap();
    s.release();
    let replies = s.replies(c).into_iter();
    let replies: Vec<_> = replies.map(|it| (it.xid, it.err, it.body)).collect();
    assert_eq!(replies, [(1, 0, Vec::new()), (2, 0, path_body("/a"))]);
    assert_eq!(s.log.len(), txn_count + 1);
}
