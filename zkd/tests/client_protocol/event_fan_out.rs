//! Tests that a multi sends each watcher the same events as its operations do one by one.

use zkd::record::data::{Acl, Id, perms};
use zkd::record::opcode::OpCode;
use zkd_proto::prng::Prng;

use crate::harness::*;

const PARENTS: [&str; 3] = ["/a", "/a/b", "/c"];
const CHILD_COUNT: u64 = 40;

fn pick_parent(prng: &mut Prng) -> &'static str {
    PARENTS[usize::try_from(prng.below(3)).unwrap()]
}

fn pick_child(prng: &mut Prng) -> String {
    format!("{}/{}", pick_parent(prng), prng.below(CHILD_COUNT))
}

/// Connects watchers from two addresses, each with a few watches of any kind.
fn connect_watchers(s: &mut TestServer, prng: &mut Prng) -> Vec<Client> {
    let addresses = ["10.0.0.1", "10.0.0.2"].into_iter().cycle().take(24);
    let connect = |address| {
        let watcher = s.accept_from(address).unwrap();
        s.send(watcher, &connect_frame(&Connect::default()));
        s.connect_response(watcher);
        for _ in 0..prng.below(4) {
            let (op, request) = match prng.below(5) {
                0 => (OpCode::Exists, path_watch(&pick_child(prng), true)),
                1 => (OpCode::GetChildren, path_watch(pick_parent(prng), true)),
                2 => (OpCode::AddWatch, path_version(pick_parent(prng), 0)),
                _ => (OpCode::AddWatch, path_version(pick_parent(prng), 1)),
            };
            s.call(watcher, op, &request);
        }
        watcher
    };
    addresses.map(connect).collect()
}

/// Returns creates, updates and deletes that all succeed. Only one address may read some znodes.
fn generate_writes(prng: &mut Prng) -> Vec<(OpCode, Vec<u8>)> {
    let reader = Acl {
        perms: perms::READ,
        id: Id::new("ip", "10.0.0.1"),
    };
    let private = [reader, Acl::world(perms::WRITE)];
    let mut existing = std::collections::BTreeSet::new();
    let generate = |_| {
        let path = pick_child(prng);
        match (existing.insert(path.clone()), prng.below(4)) {
            (true, 0) => (OpCode::Create, create_acl(&path, b"", Some(&private), 0)),
            (true, _) => (OpCode::Create, create(&path, b"", 0)),
            (false, 0 | 1) => (OpCode::SetData, set_data(&path, b"x", -1)),
            (false, _) => {
                existing.remove(&path);
                (OpCode::Delete, path_version(&path, -1))
            }
        }
    };
    (0..150).map(generate).collect()
}

/// Returns the events of each watcher, if the writes are sent in multis of `multi_len`.
fn events_of_watchers(seed: u64, multi_len: Option<usize>) -> Vec<Vec<(i32, String)>> {
    let mut s = TestServer::new();
    let mut prng = Prng::new(seed);
    let writer = s.connect();
    for parent in PARENTS {
        s.create(writer, parent);
    }
    let watchers = connect_watchers(&mut s, &mut prng);
    let writes = generate_writes(&mut prng);

    s.hold = true;
    for chunk in writes.chunks(multi_len.unwrap_or(1)) {
        let request = match multi_len {
            Some(_) => frame(1, OpCode::Multi.code(), &multi(chunk)),
            None => frame(1, chunk[0].0.code(), &chunk[0].1),
        };
        s.send(writer, &request);
    }
    s.commit(s.uncommitted.len());

    let events = |watcher| s.replies(watcher).iter().map(event).collect();
    watchers.into_iter().map(events).collect()
}

#[test]
fn a_multi_sends_the_events_of_its_operations_in_order() {
    for seed in 0..8 {
        let expected = events_of_watchers(seed, None);
        assert!(expected.iter().any(|events| events.len() > 50));
        for multi_len in [2, 40, 150] {
            let found = events_of_watchers(seed, Some(multi_len));
            assert_eq!(found, expected, "seed {seed}, multis of {multi_len}");
        }
    }
}
