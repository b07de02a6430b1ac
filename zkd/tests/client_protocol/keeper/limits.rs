//! Tests the limits on the size and cost of ClickHouse Keeper's requests.

use super::*;
use crate::audit::capture_log;

fn create_children(s: &mut TestServer, c: Client, parent: &str, count: usize, permissions: i32) {
    for n in 0..count {
        create_with(s, c, &format!("{parent}/{n}"), permissions);
    }
}

#[test]
fn recursive_removals_fit_into_a_transaction_exactly_if_their_operations_do() {
    let run = |txn_max, ops: &[(i32, &str)]| {
        let mut s = server(|_, prep| prep.txn_max = txn_max);
        let c = s.connect();
        for path in ["/a", "/a/x", "/b", "/b/x"] {
            s.create(c, path);
        }
        let ops = ops
            .iter()
            .map(|(code, path)| (*code, path_version(path, -1)));
        let reply = call(&mut s, c, MULTI, &multi_of(&ops.collect::<Vec<_>>()));
        (reply, !exists(&s, "/a"))
    };
    let explicit = [("/a", "/a/x"), ("/b", "/b/x")]
        .map(|(root, child)| [(CHECK, root), (DELETE, child), (DELETE, root)])
        .concat();
    let needed = (170..400).find(|max| run(*max, &explicit).1).unwrap();
    let recursive = [(REMOVE_RECURSIVE, "/a"), (REMOVE_RECURSIVE, "/b")];
    assert!(run(needed, &recursive).1);
    let (reply, is_removed) = run(needed - 1, &recursive);
    assert!(!is_removed);
    assert_eq!(multi_errors(&reply), [0, NotEmpty.code()]);
}

#[test]
fn the_search_for_uncommitted_descendants_is_bounded_and_runs_only_if_there_are_any() {
    for (unrelated_writes, root, expected) in [
        (5, "/growing", Ok),
        (200, "/growing", NotEmpty),
        (200, "/stable", Ok),
        (200, "/missing", Ok),
    ] {
        let mut s = server(|_, prep| prep.txn_max = 400);
        let c = s.connect();
        for path in ["/growing", "/stable", "/stable/a"] {
            s.create(c, path);
        }
        let writer = s.connect();
        s.disconnect(writer);
        s.hold = true;
        let paths = (0..unrelated_writes).map(|n| format!("/{n:0100}"));
        for path in paths.chain(["/growing/a".to_owned()]) {
            let record = create(&path, b"", 0);
            s.inject(&request(s.session(writer), 1, OpCode::Create, &record));
        }
        s.send(c, &frame(1, REMOVE_RECURSIVE, &path_version(root, -1)));
        s.release();
        assert_eq!(s.replies(c)[0].err, expected.code(), "{root}");
        assert_eq!(exists(&s, root), expected != Ok);
    }
}

#[test]
fn removals_of_small_subtrees_are_pipelined() {
    let (mut s, c) = server_with(&["/a", "/a/b"]);
    let removal = multi_of(&[(REMOVE_RECURSIVE, path_version("/a", 9))]);
    s.hold = true;
    s.send(c, &[1, 2].map(|xid| frame(xid, MULTI, &removal)).concat());
    assert_eq!(s.uncommitted.len(), 2);
}

#[test]
fn only_costly_keeper_reads_yield() {
    let (mut s, c) = server_with(&["/small", "/large"]);
    call(&mut s, c, CREATE, &create("/large/a", &vec![0; 500_000], 0));
    for (path, yields) in [("/small", 0), ("/large", 1)] {
        s.yields = 0;
        let record = list(path, false, &[0, 0, 1]);
        assert_eq!(status(&mut s, c, LIST_WITH_DATA, &record), Ok);
        assert_eq!(s.yields, yields, "{path}");
    }
}

#[test]
fn children_that_a_response_omits_count_against_its_limit() {
    for (permissions, op) in [
        (perms::READ, (FILTERED_LIST, list("/p", false, &[2]))),
        (perms::WRITE, (LIST_RECURSIVE, path_version("/p", -1))),
    ] {
        let (mut s, c) = server_with(&["/p"]);
        create_children(&mut s, c, "/p", 100, permissions);
        call(&mut s, c, GET_DATA, &path_watch(FLAGS, false));
        let log = capture_log(|| s.server.set_client_memory_max(65_536));
        assert!(log.contains("its response 32768 bytes"), "{log}");
        let log = capture_log(|| {
            for (count, expected) in [(2, Ok), (100, BadArguments)] {
                let ops = multi_of(&vec![op.clone(); count]);
                assert_eq!(status(&mut s, c, MULTI_READ, &ops), expected);
            }
        });
        assert!(
            log.contains("32768 bytes; raise clientMemoryMaxBytes"),
            "{log}"
        );
    }
}

#[test]
fn a_write_is_rejected_and_logged_from_one_byte_above_jute_maxbuffer() {
    let mut s = server(|options, _| options.jute_max_buffer = 1000);
    let c = s.connect();
    call(&mut s, c, GET_DATA, &path_watch(FLAGS, false));
    for (code, mut record) in [(SET_DATA, set_data("/", b"", -1)), (MULTI, multi(&[]))] {
        // The xid and the opcode take 8 bytes.
        record.resize(1000 - 8, 0);
        assert_eq!(status(&mut s, c, code, &record), Ok);
        record.push(0);
        let log = capture_log(|| assert_eq!(status(&mut s, c, code, &record), BadArguments));
        assert!(log.contains("a request of 1001 bytes"), "{log}");
    }
}
