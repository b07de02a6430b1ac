//! Tests which reads are costly, and how they share time and memory with other clients.

use zkd_proto::record::data::Acl;
use zkd_proto::record::keeper::KeeperOp;

use super::harness::*;
use super::*;
use crate::pipeline::ReadInterest;
use crate::pipeline::admission::budget::TURN_BYTES;

/// Number of children, ACL entries or operations that make a read costly.
const MANY: usize = 5000;

/// Returns a server in which `/top/many` has [`MANY`] children, and `/few` has 20 ephemeral ones.
fn with_lists() -> (TestServer, Client) {
    let mut s = TestServer::new();
    let c = s.connect();
    let long_path = format!("/few/{}", "n".repeat(300));
    for (body, count) in [
        (create("/top", 0, 0), 1),
        (create("/top/many", 0, 0), 1),
        (create("/top/many/n", 1, SEQUENTIAL), MANY),
        (create("/few", 0, 0), 1),
        (create(&long_path, 100, EPHEMERAL | SEQUENTIAL), 20),
    ] {
        let body = multi(OpCode::Create.code(), &body, count);
        s.call(&c, OpCode::Multi, &body);
    }
    (s, c)
}

fn measure(s: &TestServer, c: &Client, code: i32, body: &[u8]) -> usize {
    let tree = s.server.tree().read();
    let context = s.server.read_context(&tree, c.cnxn.id());
    context
        .measure(c.cnxn.session(), code, body, TURN_BYTES)
        .bytes
}

#[test]
fn reads_of_many_items_are_measured_as_costly_and_yield() {
    let (mut s, c) = with_lists();
    let acl: Vec<_> = (0..MANY as i32).map(Acl::world).collect();
    let set_acl = encode(|out| {
        out.string("/top");
        out.vector(Some(&acl[..]));
        out.int(-1);
    });
    s.call(&c, OpCode::SetAcl, &set_acl);
    let path = |path: &str| encode(|out| out.string(path));
    let reads = |count| multi(OpCode::GetData.code(), &path_watch("/", false), count);
    for (op, body, is_costly) in [
        (OpCode::GetAcl, path("/top"), true),
        (OpCode::GetAcl, path("/few"), false),
        (OpCode::GetAllChildrenNumber, path("/top"), true),
        (OpCode::GetAllChildrenNumber, path("/few"), false),
        (OpCode::GetEphemerals, path("/"), false),
        (OpCode::MultiRead, reads(MANY), true),
        (OpCode::MultiRead, reads(20), false),
    ] {
        let cost = measure(&s, &c, op.code(), &body);
        assert_eq!(cost > TURN_BYTES, is_costly, "{op:?}");
        let interest = s.send(&c, &frame(op, &body));
        assert_eq!(interest == ReadInterest::Large, is_costly, "{op:?}");
        s.send(&c, &[]);
        assert_eq!(c.take_frames().len(), 1);
    }
}

#[test]
fn measure_stops_counting_once_a_read_is_costly() {
    let (s, c) = with_lists();
    let (few, many) = (path_watch("/few", false), path_watch("/top/many", false));
    let list_with_data = KeeperOp::FilteredListWithStatsAndData.code();
    assert!(measure(&s, &c, list_with_data, &few) < TURN_BYTES);
    let cost = measure(&s, &c, list_with_data, &many);
    assert!(cost > TURN_BYTES && cost < 2 * TURN_BYTES);
}

#[test]
fn reads_of_a_batch_share_one_allowance() {
    let mut s = TestServer::new();
    let c = s.connect();
    s.call(
        &c,
        OpCode::Create,
        &create("/large", TURN_BYTES / 4 - 10, 0),
    );
    s.call(&c, OpCode::Create, &create("/small", 10, 0));
    let get = |path: &str| frame(OpCode::GetData, &path_watch(path, false));
    let batch = [get("/large").repeat(4), get("/small"), get("/large")];
    assert_eq!(s.send(&c, &batch.concat()), ReadInterest::Large);
    assert_eq!(c.take_frames().len(), 5);
}

#[test]
fn list_is_measured_in_bytes_and_a_large_one_needs_memory_only_once() {
    for (count, name_len, is_shared) in [
        (20, 20, false),
        (20, 800, false),
        (20, 900, true),
        (300, 20, true),
    ] {
        let mut s = TestServer::new();
        let c = s.connect();
        s.call(&c, OpCode::Create, &create("/a", 0, 0));
        let child = create(&format!("/a/{}", "n".repeat(name_len - 10)), 0, SEQUENTIAL);
        s.call(
            &c,
            OpCode::Multi,
            &multi(OpCode::Create.code(), &child, count),
        );
        let (list, body) = (OpCode::GetChildren, path_watch("/a", false));
        let bytes = measure(&s, &c, list.code(), &body);
        assert_eq!(s.call(&c, list, &body).len(), 4 + bytes);
        let shared = if is_shared { bytes } else { 0 };
        assert_eq!(s.server.budget().total(), shared);
        assert_eq!(measure(&s, &c, list.code(), &body), bytes - shared);
    }
}

#[test]
fn multi_read_is_limited_by_its_memory_and_not_by_its_length() {
    for (limit, is_served) in [(1 << 20, true), (500_000, false)] {
        let mut s = TestServer::new();
        let c = s.connect();
        s.call(&c, OpCode::Create, &create("/a", 700_000, 0));
        s.server.set_client_memory_max(limit);
        let reads = multi(OpCode::GetData.code(), &path_watch("/a", false), 100);
        s.send(&c, &frame(OpCode::MultiRead, &reads));
        s.send(&c, &[]);
        assert_eq!(c.cnxn.state().output.len() > 70_000_000, is_served);
        assert_eq!(c.cnxn.is_aborted(), !is_served);
    }
}

#[test]
fn replaced_tree_does_not_serve_values_cached_under_the_same_zxid() {
    let mut s = TestServer::new();
    let read = path_watch(zkd_proto::path::CONFIG, false);
    for data in [[1; 20_000], [2; 20_000]] {
        let mut tree = DataTree::new();
        tree.set_config_node(&data, 7, 0);
        s.server.stop_serving(ServerState::Looking);
        s.server.replace_tree(tree);
        s.server.start_serving(ServerState::Following);
        let c = s.connect();
        assert!(s.call(&c, OpCode::GetData, &read)[4..].starts_with(&data));
    }
}

#[test]
fn standard_multi_read_is_unaffected_by_the_keeper_extensions() {
    let [without, with] = [false, true].map(|is_enabled| {
        let mut s = TestServer::with(|it| it.modes.keeper_extensions = is_enabled);
        let c = s.connect();
        s.call(&c, OpCode::Create, &create("/a", 10, 0));
        let read = multi(OpCode::GetData.code(), &path_watch("/a", false), 1);
        s.call(&c, OpCode::MultiRead, &read)
    });
    assert_eq!(with, without);
}

/// Builds a setWatches body of `lists` lists. The one at `index` has 100 long, missing paths.
fn long_watch_list(lists: usize, index: usize) -> Vec<u8> {
    let name = "n".repeat(2000);
    let paths: Vec<_> = (0..100).map(|n| format!("/{n}{name}")).collect();
    encode(|out| {
        out.long(0);
        for list in 0..lists {
            out.vector(Some(if list == index { &paths[..] } else { &[] }));
        }
    })
}

#[test]
fn each_list_of_set_watches_is_processed_in_steps_without_loss() {
    for (op, lists) in [(OpCode::SetWatches, 3), (OpCode::SetWatches2, 5)] {
        for index in 0..lists {
            let mut s = TestServer::new();
            let c = s.connect();
            s.send(&c, &frame(op, &long_watch_list(lists, index)));
            let yields = (0..100).position(|_| s.send(&c, &[]) != ReadInterest::Large);
            assert!(yields > Some(1), "{op:?} {index}");
            let events = c.take_frames().len() - 1;
            let watches = s.server.watches().lock().path_count(c.cnxn.id());
            assert_eq!(events + watches, 100, "{op:?} {index}");
        }
    }
}

#[test]
fn long_body_of_another_read_is_not_decoded_as_set_watches() {
    let mut s = TestServer::new();
    let c = s.connect();
    s.send(&c, &write_root(0));
    s.call(&c, OpCode::Ping, &long_watch_list(3, 1));
    assert_eq!(s.server.watches().lock().path_count(c.cnxn.id()), 0);
}
