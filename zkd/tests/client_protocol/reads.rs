//! Tests read requests: responses, errors and permissions.

use zkd::jute::{Reader, Record, Writer};
use zkd::record::data::{Acl, Id, Stat, perms};
use zkd::record::opcode::OpCode;

use crate::harness::*;

fn sorted_strings(bytes: &[u8]) -> Vec<String> {
    let mut from = Reader::new(bytes);
    let mut list = from.vector::<String>("list").unwrap().unwrap();
    list.sort();
    list
}

#[test]
fn missing_nodes_and_invalid_paths_return_no_node() {
    let mut s = TestServer::new();
    let c = s.connect();
    for path in ["/missing", "relative", "/a//b", "/a/", "/\u{10000}"] {
        for op in [
            OpCode::Exists,
            OpCode::GetData,
            OpCode::GetChildren,
            OpCode::GetChildren2,
            OpCode::GetAcl,
            OpCode::GetAllChildrenNumber,
        ] {
            let reply = s.call(c, op, &path_watch(path, true));
            assert_eq!((reply.err, reply.body.len()), (-101, 0), "{op:?} {path:?}");
            assert_eq!(reply.zxid, 1);
        }
    }
    assert_eq!(s.err(c, OpCode::Exists, &path_watch("/\u{0}", false)), -8);
    let null = body(|out| out.opt_string(None));
    assert_eq!(s.err(c, OpCode::GetData, &null), -5);
    assert_eq!(s.err(c, OpCode::GetData, b""), -5);
    let reply = s.call(c, OpCode::GetData, &path_watch("", false));
    assert_eq!(reply.err, 0, "the empty path is the root");
    let stat = s.stat(c, "/");
    assert_eq!((stat.cversion, stat.num_children, stat.czxid.0), (-1, 1, 0));
}

#[test]
fn lists_and_counts_children() {
    let mut s = TestServer::new();
    let c = s.connect();
    for path in ["/a", "/a/x", "/a/y", "/a/y/z"] {
        s.create(c, path);
    }
    let reply = s.call(c, OpCode::GetChildren, &path_watch("/a", false));
    assert_eq!(sorted_strings(&reply.body), ["x", "y"]);
    let reply = s.call(c, OpCode::GetChildren2, &path_watch("/a", false));
    assert_eq!(
        Stat::from_slice(&reply.body[reply.body.len() - 68..]).unwrap(),
        s.stat(c, "/a")
    );
    let reply = s.call(c, OpCode::GetAllChildrenNumber, &path_body("/a"));
    assert_eq!(reply.body, 3_i32.to_be_bytes());
    let reply = s.call(c, OpCode::GetAllChildrenNumber, &path_body("/"));
    assert_eq!(
        reply.body,
        7_i32.to_be_bytes(),
        "/zookeeper and its two children are counted too"
    );
}

#[test]
fn reads_check_permissions() {
    let mut s = TestServer::new();
    let c = s.connect();
    let acl = |perms| {
        vec![Acl {
            perms,
            id: Id::new("world", "anyone"),
        }]
    };
    for (path, perms) in [
        ("/none", 0),
        ("/admin", perms::ADMIN),
        ("/read", perms::READ),
    ] {
        s.call(
            c,
            OpCode::Create,
            &create_acl(path, b"", Some(&acl(perms)), 0),
        );
    }
    for op in [
        OpCode::Exists,
        OpCode::GetData,
        OpCode::GetChildren,
        OpCode::GetChildren2,
        OpCode::GetAllChildrenNumber,
    ] {
        assert_eq!(s.err(c, op, &path_watch("/none", false)), -102, "{op:?}");
        assert_eq!(s.err(c, op, &path_watch("/admin", false)), -102, "{op:?}");
        assert_eq!(s.err(c, op, &path_watch("/read", false)), 0, "{op:?}");
    }
    assert_eq!(s.err(c, OpCode::GetAcl, &path_body("/none")), -102);
    assert_eq!(s.err(c, OpCode::GetAcl, &path_body("/admin")), 0);
    assert_eq!(s.err(c, OpCode::GetAcl, &path_body("/read")), 0);
}

#[test]
fn get_ephemerals_filters_by_session_and_prefix() {
    let mut s = TestServer::new();
    let c = s.connect();
    let other = s.connect();
    s.create(c, "/a");
    for path in ["/a/e1", "/a/e2", "/ab"] {
        s.call(c, OpCode::Create, &create(path, b"", 1));
    }
    s.call(other, OpCode::Create, &create("/other", b"", 1));
    for (prefix, expected) in [
        (Some("/"), vec!["/a/e1", "/a/e2", "/ab"]),
        (Some(""), vec!["/a/e1", "/a/e2", "/ab"]),
        (Some("  "), vec!["/a/e1", "/a/e2", "/ab"]),
        (None, vec!["/a/e1", "/a/e2", "/ab"]),
        (Some("/a/e"), vec!["/a/e1", "/a/e2"]),
        (Some("/a"), vec!["/a/e1", "/a/e2", "/ab"]),
        (Some("/x"), vec![]),
    ] {
        let reply = s.call(
            c,
            OpCode::GetEphemerals,
            &body(|out| out.opt_string(prefix)),
        );
        assert_eq!(sorted_strings(&reply.body), expected, "{prefix:?}");
    }
}

#[test]
fn multi_read_returns_one_result_per_operation() {
    let mut s = TestServer::new();
    let c = s.connect();
    s.create(c, "/a");
    let deny_all = [Acl {
        perms: 0,
        id: Id::new("world", "anyone"),
    }];
    s.call(
        c,
        OpCode::Create,
        &create_acl("/dark", b"", Some(&deny_all), 0),
    );
    let reply = s.call(
        c,
        OpCode::MultiRead,
        &multi(&[
            (OpCode::GetData, path_watch("/a", true)),
            (OpCode::GetChildren, path_watch("/", true)),
            (OpCode::GetData, path_watch("/missing", false)),
            (OpCode::GetChildren, path_watch("/dark", false)),
            (OpCode::GetData, path_watch("/a", false)),
        ]),
    );
    assert_eq!((reply.err, reply.zxid), (0, s.zxid.0));
    let results: Vec<_> = multi_results(&reply.body)
        .iter()
        .map(|(kind, err, _)| (*kind, *err))
        .collect();
    assert_eq!(results, [(4, 0), (8, 0), (-1, -101), (-1, -102), (4, 0)]);
    s.call(c, OpCode::SetData, &set_data("/a", b"", -1));
    assert!(
        s.replies(c).is_empty(),
        "the watch flags inside are ignored"
    );
    for bad in [
        (OpCode::Create, create("/x", b"", 0)),
        (OpCode::Exists, path_watch("/", false)),
    ] {
        let ops = [(OpCode::GetData, path_watch("/", false)), bad];
        assert_eq!(s.err(c, OpCode::MultiRead, &multi(&ops)), -5);
    }
    assert_eq!(s.call(c, OpCode::MultiRead, &multi(&[])).body, multi(&[]));
}

#[test]
fn multi_read_response_is_limited_to_1_gib() {
    let mut s = TestServer::new();
    let c = s.connect();
    s.call(c, OpCode::Create, &create("/big", &vec![0; 900_000], 0));
    let ops = vec![(OpCode::GetData, path_watch("/big", false)); 1200];
    assert_eq!(s.err(c, OpCode::MultiRead, &multi(&ops)), -5);
    assert_eq!(
        s.call(c, OpCode::MultiRead, &multi(&ops[..3])).body.len(),
        3 * (9 + 4 + 900_000 + 68) + 9
    );
}

#[test]
fn who_am_i_lists_identities() {
    let mut s = TestServer::new();
    let c = s.connect();
    s.call(c, OpCode::Auth, &auth("digest", Some(b"u:p")));
    let reply = s.call(c, OpCode::WhoAmI, b"");
    let mut from = Reader::new(&reply.body);
    assert_eq!(from.int("count").unwrap(), 2);
    let mut identities = Vec::new();
    for _ in 0..2 {
        identities.push((from.string("scheme").unwrap(), from.string("user").unwrap()));
    }
    identities.sort();
    let expected = [("digest", "u"), ("ip", "127.0.0.1")];
    assert_eq!(
        identities,
        expected.map(|(a, b)| (a.to_owned(), b.to_owned()))
    );
}

#[test]
fn sync_echoes_any_path() {
    let mut s = TestServer::new();
    let c = s.connect();
    for path in [
        Some("/"),
        Some("/missing"),
        Some(""),
        Some("no slash"),
        None,
    ] {
        let body = body(|out| out.opt_string(path));
        let reply = s.call(c, OpCode::Sync, &body);
        assert_eq!(
            (reply.err, reply.body, reply.zxid),
            (0, body, 1),
            "{path:?}"
        );
    }
    assert_eq!(s.err(c, OpCode::Sync, b"\0"), -5);
    assert_eq!(s.zxid.0, 1, "no txn");
}

#[test]
fn trailing_bytes_are_ignored() {
    let mut s = TestServer::new();
    let c = s.connect();
    let mut body = path_watch("/", false);
    body.extend_from_slice(b"more");
    assert_eq!(s.err(c, OpCode::GetData, &body), 0);
    let mut body = create("/a", b"", 0);
    body.extend_from_slice(b"more");
    assert_eq!(s.err(c, OpCode::Create, &body), 0);
}

#[test]
fn null_and_blank_paths_behave_as_in_apache() {
    let mut s = TestServer::new();
    let c = s.connect();
    s.call(c, OpCode::Create, &create("/e", b"", 1));
    let null = |out: &mut Writer<'_>| out.opt_string(None);
    let null_path_check = body(|out| {
        null(out);
        out.int(2);
    });
    assert_eq!(s.err(c, OpCode::CheckWatches, &null_path_check), -121);
    let lists_of_null = body(|out| {
        out.long(0);
        (0..3).for_each(|_| null(out));
    });
    assert_eq!(s.err(c, OpCode::SetWatches, &lists_of_null), -5);
    for (op, err) in [(OpCode::SetData, -8), (OpCode::SetAcl, -8)] {
        let record = body(|out| {
            null(out);
            null(out);
            out.int(-1);
        });
        assert_eq!(s.err(c, op, &record), err);
    }
    let below_root = |s: &mut TestServer, root: &str| {
        let reply = s.call(c, OpCode::GetAllChildrenNumber, &path_body(root));
        reply.body
    };
    assert_eq!(below_root(&mut s, "/"), [0, 0, 0, 4]);
    assert_eq!(below_root(&mut s, ""), [0, 0, 0, 5]);
    for (prefix, count) in [(" / ", 1), ("\t", 1), ("/x", 0), (" /e", 0)] {
        let reply = s.call(c, OpCode::GetEphemerals, &path_body(prefix));
        assert_eq!(reply.body[..4], [0, 0, 0, count], "{prefix:?}");
    }
}
