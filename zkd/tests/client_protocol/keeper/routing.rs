//! Tests to which requests, znodes and connections ClickHouse Keeper's extensions apply.

use zkd::event::ServerState;

use super::*;
use crate::audit::capture_log;

/// Makes the server a follower that offers only the reads. The harness has no leader to probe, so
/// it passes through read-only mode, which withdraws the writes in the same way.
fn withdraw_writes(s: &TestServer) {
    s.server.start_serving_read_only();
    s.server.start_serving(ServerState::Following);
}

#[test]
fn write_extensions_never_reach_a_leader_that_lacks_them() {
    let removal = path_version("/a", -1);
    let in_multi = multi_of(&[(TRY_REMOVE, removal.clone())]);
    for (code, record, expected) in [
        (TRY_REMOVE, removal, Unimplemented),
        (MULTI, in_multi, MarshallingError),
    ] {
        let (mut s, c) = server_with(&["/a"]);
        withdraw_writes(&s);
        let txn_count = s.log.len();
        assert_eq!(status(&mut s, c, code, &record), expected);
        assert_eq!(s.log.len(), txn_count);
    }
}

#[test]
fn losing_the_writes_closes_only_the_connections_that_may_rely_on_them() {
    let flags = path_watch(FLAGS, false);
    for (code, record, is_closed) in [
        (GET_DATA, flags.clone(), true),
        (MULTI_READ, multi_of(&[(GET_DATA, flags.clone())]), true),
        (TRY_REMOVE, path_version("/a", -1), true),
        (FILTERED_LIST, list("/", false, &[0]), false),
        (CREATE, create("/a", b"", 0), false),
    ] {
        let (mut s, c) = server_with(&[]);
        withdraw_writes(&s);
        call(&mut s, c, GET_DATA, &flags);
        s.server.start_serving(ServerState::Leading);
        assert_eq!(status(&mut s, c, code, &record), Ok);
        withdraw_writes(&s);
        assert_eq!(s.is_closed(c), is_closed, "{code}");
    }
}

#[test]
fn a_client_that_has_not_read_the_flags_gets_standard_responses() {
    let [standard, extended] = [TestServer::new(), server(|_, _| ())].map(|mut s| {
        let c = s.connect();
        create_with(&mut s, c, "/locked", perms::WRITE);
        call(&mut s, c, EXISTS, &path_watch(FLAGS, false));
        call(&mut s, c, GET_DATA, &path_watch("/keeper", false));
        let read = multi_of(&[(GET_DATA, path_watch("/locked", false))]);
        [
            s.call(c, OpCode::MultiRead, &read),
            s.call(c, OpCode::GetAllChildrenNumber, &path_body("/locked")),
        ]
    });
    assert_eq!(standard, extended);
}

#[test]
fn read_only_mode_rejects_a_multi_before_validating_its_paths() {
    let mut s = server(|_, _| ());
    s.server.start_serving_read_only();
    let c = s.accept();
    let connect = Connect {
        read_only: Some(true),
        ..Connect::default()
    };
    s.send(c, &connect_frame(&connect));
    s.connect_response(c);
    let ops = multi_of(&[(DELETE, path_version(FLAGS, -1))]);
    assert_eq!(status(&mut s, c, MULTI, &ops), NotReadOnly);
}

#[test]
fn a_multi_read_rejects_a_write_opcode_with_the_body_of_a_list() {
    let (mut s, c) = server_with(&[]);
    call(&mut s, c, GET_DATA, &path_watch(FLAGS, false));
    let ops = multi_of(&[(TRY_REMOVE, list("/", false, &[0]))]);
    assert_eq!(status(&mut s, c, MULTI_READ, &ops), MarshallingError);
}

#[test]
fn virtual_znodes_have_an_acl_a_stat_and_a_descendant_count() {
    let (mut s, c) = server_with(&[]);
    let stat = s.stat(c, "/keeper");
    assert_eq!(stat.cversion, stat.num_children);
    let count = s.call(c, OpCode::GetAllChildrenNumber, &path_body("/keeper"));
    assert_eq!(count.body, stat.num_children.to_be_bytes());
    let reply = s.call(c, OpCode::GetAcl, &path_body("/keeper"));
    let acl = Reader::new(&reply.body).vector::<Acl>("acl").unwrap();
    assert_eq!(acl.unwrap(), [Acl::world(perms::READ)]);
}

#[test]
fn only_a_top_level_keeper_znode_is_hidden_and_logged() {
    let (mut s, c) = server_with(&["/a", "/a/keeper", "/a/keeper/b"]);
    let reply = call(&mut s, c, LIST_RECURSIVE, &path_version("/a", -1));
    assert_eq!(names(&reply), ["/a/keeper", "/a/keeper/b"]);
    let warns = |s: &TestServer| {
        let log = capture_log(|| s.server.start_serving(ServerState::Standalone));
        log.contains("hides the existing znode /keeper")
    };
    assert!(!warns(&s));
    let record = create("/keeper", b"", 0);
    s.inject(&request(s.session(c), 1, OpCode::Create, &record));
    assert!(warns(&s));
}
