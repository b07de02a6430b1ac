//! Tests which reads are costly, and how they share time and memory with other clients.

use super::harness::*;
use super::*;
use crate::pipeline::ReadInterest;
use crate::pipeline::read::cost::BATCH_COST_MAX;
use crate::record::data::Acl;
use crate::record::keeper::KeeperOp;

/// Number of children, ACL entries or operations that make a read costly.
const MANY: usize = 1100;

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

fn estimate(s: &TestServer, c: &Client, code: i32, body: &[u8]) -> usize {
    let tree = s.server.tree().read();
    let context = s.server.read_context(&tree, c.cnxn.id());
    context.estimate_cost(c.cnxn.session(), code, body)
}

#[test]
fn reads_of_many_items_are_estimated_as_costly_and_yield() {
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
        let cost = estimate(&s, &c, op.code(), &body);
        assert_eq!(cost > BATCH_COST_MAX, is_costly, "{op:?}");
        let interest = s.send(&c, &frame(op, &body));
        assert_eq!(interest == ReadInterest::Large, is_costly, "{op:?}");
        s.send(&c, &[]);
        assert_eq!(c.take_frames().len(), 1);
    }
}

#[test]
fn estimate_stops_counting_once_a_read_is_costly() {
    let (mut s, c) = with_lists();
    let (few, many) = (path_watch("/few", false), path_watch("/top/many", false));
    let list_with_data = KeeperOp::FilteredListWithStatsAndData.code();
    assert!(estimate(&s, &c, list_with_data, &few) < BATCH_COST_MAX);
    let cost = estimate(&s, &c, list_with_data, &many);
    assert!(cost > BATCH_COST_MAX && cost < 2 * BATCH_COST_MAX);
    s.call(&c, OpCode::Create, &create("/top/many/n0000000000/a", 0, 0));
    assert_eq!(
        estimate(&s, &c, OpCode::GetAllChildrenNumber.code(), &many),
        estimate(&s, &c, OpCode::GetChildren.code(), &many),
    );
}

#[test]
fn reads_of_a_batch_share_one_allowance_except_small_ones() {
    let mut s = TestServer::new();
    let c = s.connect();
    s.call(&c, OpCode::Create, &create("/large", BATCH_COST_MAX / 4, 0));
    s.call(&c, OpCode::Create, &create("/small", 10, 0));
    let get = |path: &str| frame(OpCode::GetData, &path_watch(path, false));
    let batch = [get("/large").repeat(4), get("/small"), get("/large")];
    assert_eq!(s.send(&c, &batch.concat()), ReadInterest::Large);
    assert_eq!(c.take_frames().len(), 5);
}

#[test]
fn only_a_long_child_list_needs_output_memory_and_only_once() {
    let (mut s, c) = with_lists();
    for (path, is_long) in [("/few", false), ("/top/many", true)] {
        let body = path_watch(path, false);
        let allocates_much = |server: &ZkServer| {
            let tree = server.tree().read();
            let context = server.read_context(&tree, c.cnxn.id());
            context.allocates_much(OpCode::GetChildren, &body)
        };
        assert_eq!(allocates_much(&s.server), is_long);
        s.call(&c, OpCode::GetChildren, &body);
        assert_eq!(s.server.outstanding_tracker.shared_bytes.get() > 0, is_long);
        assert!(!allocates_much(&s.server));
    }
    assert!(!s.server.is_output_memory_scarce());
    s.server.set_client_memory_max(MANY);
    assert!(s.server.is_output_memory_scarce());
}

#[test]
fn replaced_tree_does_not_serve_values_cached_under_the_same_zxid() {
    let mut s = TestServer::new();
    let read = path_watch(crate::path::CONFIG, false);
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

#[test]
fn read_is_costly_if_a_part_of_it_uses_exactly_the_allowance() {
    let mut s = TestServer::new();
    let c = s.connect();
    let (top, child) = (path_watch("/a", false), create("/a/n", 0, SEQUENTIAL));
    s.call(&c, OpCode::Create, &create("/a", 0, 0));
    let list = KeeperOp::ListRecursive.code();
    while estimate(&s, &c, list, &top) < BATCH_COST_MAX {
        s.call(&c, OpCode::Create, &child);
    }
    s.call(&c, OpCode::Create, &create("/a/n0000000000/b", 0, 0));
    assert!(estimate(&s, &c, list, &top) > BATCH_COST_MAX);
    s.call(&c, OpCode::Create, &child);
    let list_with_data = KeeperOp::FilteredListWithStatsAndData.code();
    assert!(estimate(&s, &c, list_with_data, &top) > BATCH_COST_MAX);
}
