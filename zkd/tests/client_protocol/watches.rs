//! Tests watches: which events fire, in which order, and for which clients.

use zkd::record::data::{Acl, Id, perms};
use zkd::record::opcode::OpCode;

use crate::harness::*;

const CREATED: i32 = 1;
const DELETED: i32 = 2;
const CHANGED: i32 = 3;
const CHILDREN: i32 = 4;

fn events(s: &mut TestServer, c: Client) -> Vec<(i32, String)> {
    s.replies(c).iter().map(event).collect()
}

fn owned(list: &[(i32, &str)]) -> Vec<(i32, String)> {
    list.iter()
        .map(|(kind, path)| (*kind, (*path).to_owned()))
        .collect()
}

fn add_watch(path: &str, mode: i32) -> Vec<u8> {
    path_version(path, mode)
}

#[test]
fn one_shots_fire_once() {
    let mut s = TestServer::new();
    let (c, w) = (s.connect(), s.connect());
    assert_eq!(s.err(w, OpCode::Exists, &path_watch("/a", true)), -101);
    assert_eq!(
        s.err(w, OpCode::GetData, &path_watch("/a", true)),
        -101,
        "a failed getData sets no watch"
    );
    assert_eq!(s.err(w, OpCode::GetChildren, &path_watch("/", true)), 0);
    s.create(c, "/a");
    assert_eq!(
        events(&mut s, w),
        owned(&[(CREATED, "/a"), (CHILDREN, "/")])
    );
    s.call(c, OpCode::SetData, &set_data("/a", b"", -1));
    assert!(events(&mut s, w).is_empty());
    s.call(w, OpCode::Exists, &path_watch("/a", true));
    s.call(w, OpCode::GetData, &path_watch("/a", true));
    s.call(w, OpCode::GetChildren, &path_watch("/a", true));
    s.call(w, OpCode::GetChildren2, &path_watch("/", true));
    s.call(c, OpCode::SetAcl, &set_acl("/a", Some(&Acl::open()), -1));
    s.call(c, OpCode::SetData, &set_data("/a", b"", -1));
    assert_eq!(
        events(&mut s, w),
        owned(&[(CHANGED, "/a")]),
        "two data watches, one event"
    );
    s.call(w, OpCode::GetData, &path_watch("/a", true));
    s.call(c, OpCode::Delete, &path_version("/a", -1));
    assert_eq!(
        events(&mut s, w),
        owned(&[(DELETED, "/a"), (CHILDREN, "/")])
    );
}

#[test]
fn the_event_precedes_the_reply_and_carries_the_zxid() {
    let mut s = TestServer::new();
    let c = s.connect();
    s.call(c, OpCode::Exists, &path_watch("/a", true));
    s.send(c, &frame(5, 1, &create("/a", b"", 0)));
    let replies = s.replies(c);
    assert_eq!(event(&replies[0]), (CREATED, "/a".into()));
    assert_eq!((replies[1].xid, replies[1].err), (5, 0));
    assert_eq!(replies[0].zxid, replies[1].zxid);
    assert_eq!(replies[0].zxid, s.stat(c, "/a").czxid.0);
}

#[test]
fn persistent_and_recursive_watches_keep_firing() {
    let mut s = TestServer::new();
    let (c, p, r) = (s.connect(), s.connect(), s.connect());
    for (client, mode) in [(p, 0), (r, 1)] {
        let reply = s.call(client, OpCode::AddWatch, &add_watch("/a", mode));
        assert_eq!((reply.err, reply.body), (0, vec![0; 4]));
    }
    assert_eq!(s.err(p, OpCode::AddWatch, &add_watch("/a", 2)), -5);
    for _ in 0..2 {
        s.create(c, "/a");
        s.create(c, "/a/b");
        s.create(c, "/a/b/c");
        s.call(c, OpCode::SetData, &set_data("/a/b", b"", -1));
        for path in ["/a/b/c", "/a/b", "/a"] {
            assert_eq!(s.err(c, OpCode::Delete, &path_version(path, -1)), 0);
        }
        assert_eq!(
            events(&mut s, p),
            owned(&[
                (CREATED, "/a"),
                (CHILDREN, "/a"),
                (CHILDREN, "/a"),
                (DELETED, "/a")
            ])
        );
        assert_eq!(
            events(&mut s, r),
            owned(&[
                (CREATED, "/a"),
                (CREATED, "/a/b"),
                (CREATED, "/a/b/c"),
                (CHANGED, "/a/b"),
                (DELETED, "/a/b/c"),
                (DELETED, "/a/b"),
                (DELETED, "/a"),
            ])
        );
    }
    // A one-shot child watch still fires if the client also has a recursive watch.
    s.create(c, "/a");
    s.replies(r);
    s.call(r, OpCode::GetChildren, &path_watch("/a", true));
    s.create(c, "/a/b");
    assert_eq!(
        events(&mut s, r),
        owned(&[(CREATED, "/a/b"), (CHILDREN, "/a")])
    );
}

#[test]
fn multis_fire_per_operation_and_failed_ones_not_at_all() {
    let mut s = TestServer::new();
    let (c, w) = (s.connect(), s.connect());
    s.call(w, OpCode::AddWatch, &add_watch("/", 1));
    let ops = [
        (OpCode::Create, create("/a", b"", 0)),
        (OpCode::SetData, set_data("/a", b"", -1)),
        (OpCode::Delete, path_version("/a", -1)),
    ];
    s.call(c, OpCode::Multi, &multi(&ops));
    let replies = s.replies(w);
    assert!(replies.iter().all(|reply| reply.zxid == s.zxid.0));
    let received: Vec<_> = replies.iter().map(event).collect();
    assert_eq!(
        received,
        owned(&[(CREATED, "/a"), (CHANGED, "/a"), (DELETED, "/a")])
    );
    let mut failing = ops.to_vec();
    failing.push((OpCode::Check, path_version("/missing", 0)));
    s.call(c, OpCode::Multi, &multi(&failing));
    assert!(events(&mut s, w).is_empty());
}

#[test]
fn watch_without_read_permission_is_consumed_silently() {
    let mut s = TestServer::new();
    let (c, w) = (s.connect(), s.connect());
    s.call(c, OpCode::Auth, &auth("digest", Some(b"u:p")));
    let mine = [Acl {
        perms: perms::ALL,
        id: Id {
            scheme: Some("auth".into()),
            id: None,
        },
    }];
    s.call(w, OpCode::Exists, &path_watch("/a", true));
    s.call(w, OpCode::AddWatch, &add_watch("/", 1));
    s.call(w, OpCode::GetChildren, &path_watch("/", true));
    s.call(c, OpCode::Create, &create_acl("/a", b"", Some(&mine), 0));
    assert_eq!(
        events(&mut s, w),
        owned(&[(CHILDREN, "/")]),
        "the parent may be read"
    );
    s.call(c, OpCode::SetAcl, &set_acl("/a", Some(&Acl::open()), -1));
    s.call(c, OpCode::SetData, &set_data("/a", b"", -1));
    assert_eq!(
        events(&mut s, w),
        owned(&[(CHANGED, "/a")]),
        "only the recursive watch may fire"
    );
}

#[test]
fn watches_are_removed_on_disconnect() {
    let mut s = TestServer::new();
    let (c, w) = (s.connect(), s.connect());
    s.call(w, OpCode::GetChildren, &path_watch("/", true));
    s.call(w, OpCode::AddWatch, &add_watch("/", 1));
    assert_eq!(s.server.watches().lock().counts().connections, 1);
    s.disconnect(w);
    assert_eq!(s.server.watches().lock().counts().connections, 0);
    s.create(c, "/a");
}

#[test]
fn watches_can_be_checked_and_removed() {
    let mut s = TestServer::new();
    let (c, w) = (s.connect(), s.connect());
    s.create(c, "/a");
    s.call(w, OpCode::GetData, &path_watch("/a", true));
    s.call(w, OpCode::GetChildren, &path_watch("/a", true));
    s.call(w, OpCode::AddWatch, &add_watch("/a", 0));
    for kind in [1, 2, 3, 4] {
        assert_eq!(
            s.err(w, OpCode::CheckWatches, &path_version("/a", kind)),
            0,
            "{kind}"
        );
    }
    assert_eq!(s.err(w, OpCode::CheckWatches, &path_version("/a", 5)), -121);
    assert_eq!(s.err(w, OpCode::CheckWatches, &path_version("/b", 3)), -121);
    assert_eq!(s.err(w, OpCode::CheckWatches, &path_version("/a", 6)), -5);
    assert_eq!(s.err(w, OpCode::RemoveWatches, &path_version("/a", 0)), -5);
    assert_eq!(
        s.err(w, OpCode::RemoveWatches, &path_version("/a", 5)),
        -121
    );
    assert_eq!(s.err(w, OpCode::RemoveWatches, &path_version("/a", 2)), 0);
    assert_eq!(
        s.err(w, OpCode::RemoveWatches, &path_version("/a", 2)),
        -121
    );
    assert_eq!(s.err(w, OpCode::RemoveWatches, &path_version("/a", 4)), 0);
    assert_eq!(s.err(w, OpCode::CheckWatches, &path_version("/a", 1)), 0);
    assert_eq!(s.err(w, OpCode::RemoveWatches, &path_version("/a", 3)), 0);
    s.create(c, "/a/b");
    assert!(events(&mut s, w).is_empty());
}

fn set_watches(relative_zxid: i64, lists: &[&[&str]]) -> Vec<u8> {
    body(|out| {
        out.long(relative_zxid);
        for list in lists {
            let list: Vec<String> = list.iter().map(|path| (*path).to_owned()).collect();
            out.vector(Some(&list));
        }
    })
}

#[test]
fn missed_events_need_read_permission() {
    let mut s = TestServer::new();
    let owner = s.connect();
    let credentials = auth("digest", Some(b"ann:secret"));
    s.call(owner, OpCode::Auth, &credentials);
    let private = [Acl {
        perms: perms::ALL,
        id: Id::new("auth", ""),
    }];
    let request = create_acl("/private", b"", Some(&private), 0);
    assert_eq!(s.err(owner, OpCode::Create, &request), 0);
    s.create(owner, "/public");
    let paths: &[&str] = &["/private", "/public"];
    for (op, lists) in [
        (101, &[paths, paths, paths][..]),
        (105, &[paths, paths, paths, &[], &[]]),
    ] {
        for (is_owner, visible) in [(true, paths), (false, &["/public"])] {
            let client = s.connect();
            if is_owner {
                s.call(client, OpCode::Auth, &credentials);
            }
            s.send(client, &frame(-8, op, &set_watches(0, lists)));
            let mut replies = s.replies(client);
            assert_eq!(replies.pop().unwrap().err, 0);
            let expected = [CHANGED, CREATED, CHILDREN]
                .into_iter()
                .flat_map(|kind| visible.iter().map(move |path| (kind, (*path).to_owned())));
            let sent: Vec<_> = replies.iter().map(event).collect();
            assert_eq!(sent, expected.collect::<Vec<_>>(), "opcode {op}");
        }
    }
}

#[test]
fn set_watches_fires_missed_events() {
    let mut s = TestServer::new();
    let (c, w) = (s.connect(), s.connect());
    for path in ["/old", "/changed", "/parent", "/quiet"] {
        s.create(c, path);
    }
    let last_seen = s.zxid.0;
    s.call(c, OpCode::SetData, &set_data("/changed", b"", -1));
    s.create(c, "/parent/x");
    s.send(
        w,
        &frame(
            -8,
            101,
            &set_watches(
                last_seen,
                &[
                    &["/changed", "/gone", "/old"],
                    &["/old", "/missing"],
                    &["/parent", "/gone", "/quiet"],
                ],
            ),
        ),
    );
    let mut replies = s.replies(w);
    let last = replies.pop().unwrap();
    assert_eq!(
        (last.xid, last.err, last.zxid, last.body.len()),
        (-8, 0, s.zxid.0, 0)
    );
    assert!(replies.iter().all(|reply| reply.zxid == -1));
    let received: Vec<_> = replies.iter().map(event).collect();
    assert_eq!(
        received,
        owned(&[
            (CHANGED, "/changed"),
            (DELETED, "/gone"),
            (CREATED, "/old"),
            (CHILDREN, "/parent"),
            (DELETED, "/gone"),
        ])
    );
    // Watches that did not fire are registered, and further setWatches requests add to them.
    s.send(
        w,
        &frame(9, 101, &set_watches(s.zxid.0, &[&["/quiet"], &[], &[]])),
    );
    assert_eq!(s.replies(w)[0].xid, 9, "any xid is echoed");
    s.create(c, "/missing");
    s.call(c, OpCode::SetData, &set_data("/old", b"", -1));
    s.call(c, OpCode::SetData, &set_data("/quiet", b"", -1));
    s.call(c, OpCode::SetData, &set_data("/changed", b"", -1));
    s.create(c, "/quiet/x");
    assert_eq!(
        events(&mut s, w),
        owned(&[
            (CREATED, "/missing"),
            (CHANGED, "/old"),
            (CHANGED, "/quiet"),
            (CHILDREN, "/quiet")
        ])
    );
}

#[test]
fn set_watches_does_not_replay_events_for_persistent_watches() {
    let mut s = TestServer::new();
    let (c, w) = (s.connect(), s.connect());
    s.create(c, "/a");
    let lists: [&[&str]; 5] = [&[], &[], &[], &["/a"], &["/b"]];
    let reply = s.call(w, OpCode::SetWatches2, &set_watches(0, &lists));
    assert_eq!(reply.err, 0);
    s.create(c, "/a/x");
    s.create(c, "/b");
    s.create(c, "/b/x");
    assert_eq!(
        events(&mut s, w),
        owned(&[(CHILDREN, "/a"), (CREATED, "/b"), (CREATED, "/b/x")])
    );
    let short = set_watches(0, &[&["/a"], &[], &[]]);
    assert_eq!(s.err(w, OpCode::SetWatches2, &short), -5);
}

/// When a client re-registers very many watches, the connection yields so that other clients are
/// served.
#[test]
fn large_set_watches_is_processed_in_steps() {
    let mut s = TestServer::new();
    let (c, w) = (s.connect(), s.connect());
    s.create(c, "/a");
    let many: Vec<String> = (0..10_000).map(|n| format!("/many/{n:06}")).collect();
    let many: Vec<&str> = many.iter().map(String::as_str).collect();
    let lists: [&[&str]; 5] = [&["/gone"], &many, &["/a"], &[], &["/b"]];
    s.send(w, &frame(-8, 105, &set_watches(s.zxid.0, &lists)));
    assert!(s.yields > 0);
    let replies = s.replies(w);
    assert_eq!(event(&replies[0]), (DELETED, "/gone".to_owned()));
    assert_eq!((replies.len(), replies[1].xid, replies[1].err), (2, -8, 0));
    for path in ["/many", "/many/000000", "/many/009999", "/a/x", "/b"] {
        s.create(c, path);
    }
    assert_eq!(
        events(&mut s, w),
        owned(&[
            (CREATED, "/many/000000"),
            (CREATED, "/many/009999"),
            (CHILDREN, "/a"),
            (CREATED, "/b")
        ])
    );
}

#[test]
fn rearming_keeps_firing() {
    let mut s = TestServer::new();
    let (c, w) = (s.connect(), s.connect());
    for _ in 0..3 {
        s.call(w, OpCode::Exists, &path_watch("/a", true));
        s.create(c, "/a");
        assert_eq!(events(&mut s, w), owned(&[(CREATED, "/a")]));
        s.call(w, OpCode::GetData, &path_watch("/a", true));
        s.call(c, OpCode::Delete, &path_version("/a", -1));
        assert_eq!(events(&mut s, w), owned(&[(DELETED, "/a")]));
    }
}

#[test]
fn set_watches_does_not_repeat_last_seen_change() {
    let mut s = TestServer::new();
    let c = s.connect();
    let path = s.create(c, "/a");
    assert_eq!(
        s.err(c, OpCode::SetWatches, &data_watches(s.zxid, &[path])),
        0
    );
    assert_eq!(s.server.watches().lock().counts().total(), 1);
}

#[test]
fn a_long_last_list_is_set_in_steps_too() {
    let mut s = TestServer::new();
    let w = s.connect();
    let many = vec!["/zookeeper"; 20_000];
    s.send(
        w,
        &frame(-8, 101, &set_watches(s.zxid.0, &[&[], &[], &many])),
    );
    assert_eq!(s.replies(w).len(), 1);
    assert!(s.yields > 1, "{}", s.yields);
}
