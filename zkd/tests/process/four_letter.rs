//! Tests the four-letter words whose output combines several parts of a running server's state.

use std::fs;

use zkd::ids::SessionId;
use zkd::record::opcode::OpCode;

use crate::client::Client;
use crate::harness::{Ensemble, Node};

fn watch(client: &mut Client, op: OpCode, path: &str) {
    let mut body = i32::try_from(path.len()).unwrap().to_be_bytes().to_vec();
    body.extend_from_slice(path.as_bytes());
    body.push(1);
    client.send(op, &body).unwrap();
    assert_eq!(client.receive().unwrap().err, 0);
}

#[test]
fn four_letter_words_report_watches_sessions_and_sizes() {
    let mut node = Node::standalone("");
    node.start();
    let mut client = node.connect();
    for path in ["/a", "/b"] {
        assert_eq!(client.create(path, b"").err, 0);
    }
    watch(&mut client, OpCode::GetData, "/b");
    watch(&mut client, OpCode::GetData, "/a");
    watch(&mut client, OpCode::GetChildren, "/a");

    // As in Apache ZooKeeper, only `mntr` counts child watches.
    assert_eq!(
        node.four_letter("wchs"),
        "1 connections watching 2 paths\nTotal watches:2\n"
    );
    assert_eq!(node.metric("watch_count").as_deref(), Some("3"));
    let session = client.session;
    assert_eq!(
        node.four_letter("wchc"),
        format!("{session}\n\t/a\n\t/b\n\n")
    );
    assert_eq!(
        node.four_letter("wchp"),
        format!("/a\n\t{session}\n/b\n\t{session}\n\n")
    );

    // The server that tracks session expiry also reports the expiry times.
    let dump = node.four_letter("dump");
    let prefix = "SessionTracker dump:\nSession Sets (1)/(1):\n1 expire at ";
    assert!(dump.starts_with(prefix), "{dump}");
    assert!(
        dump.contains(&format!(":\n\t{session}\nephemeral")),
        "{dump}"
    );

    assert!(node.four_letter("cons").contains(",lcxid=0x"));
    assert_eq!(node.four_letter("crst"), "Connection stats reset.\n");
    assert!(!node.four_letter("cons").contains("lcxid"));

    let dirs = node.four_letter("dirs");
    let sizes: Vec<&str> = dirs
        .lines()
        .filter_map(|line| line.split(": ").nth(1))
        .collect();
    assert_eq!(
        sizes[0], sizes[1],
        "dataDir and dataLogDir are the same directory: {dirs}"
    );
    assert!(sizes[0].parse::<u64>().unwrap() > 0);
}

#[test]
fn watch_events_and_responses_are_counted() {
    let mut node = Node::standalone("");
    node.start();
    let mut client = node.connect();
    assert_eq!(client.create("/a", b"").err, 0);
    watch(&mut client, OpCode::GetData, "/a");
    let mut other = node.connect();
    assert_eq!(other.set("/a", b"1").err, 0);
    let number = |name: &str| node.metric(name).unwrap().parse::<i64>().unwrap();
    assert_eq!(number("sum_node_changed_watch_count"), 1);
    assert!(number("watch_bytes") > 0);
    assert!(number("min_client_response_size") > 0);
    assert!(number("cnt_prep_processor_queue_time_ms") > 0);
    assert!(number("cnt_sync_processor_queue_size") > 0);
    assert!(number("outstanding_changes_queued") > 0);
}

#[test]
fn rejected_four_letter_word_is_logged_with_whitelist_key() {
    let mut node = Node::standalone("");
    let config = fs::read_to_string(node.config_file()).unwrap();
    let config = config.replace("4lw.commands.whitelist=*", "4lw.commands.whitelist=ruok");
    fs::write(node.config_file(), config).unwrap();
    node.start();
    assert!(node.four_letter("mntr").contains("not in the whitelist"));
    node.await_log("mntr is not executed because it is not in the whitelist");
    assert!(node.four_letter("srvr").contains("Mode: standalone"));
}

#[test]
fn follower_dump_lists_sessions_without_expiry_times() {
    let ensemble = Ensemble::start(3, "");
    let leader = ensemble.leader();
    let follower = &ensemble.nodes[(leader + 1) % 3];
    let client = follower.connect();
    let SessionId(id) = client.session;
    let dump = follower.four_letter("dump");
    assert!(dump.contains("Global Sessions(1):"), "{dump}");
    assert!(
        dump.contains(&format!("0x{id:x}\t{}ms", client.timeout_ms)),
        "{dump}"
    );
    let dump = ensemble.nodes[leader].four_letter("dump");
    assert!(dump.contains("Session Sets (1)/(1):"), "{dump}");
}

#[test]
fn the_whitelist_rejects_stmk_without_waiting_for_its_mask() {
    let mut node = Node::standalone("4lw.commands.whitelist=ruok");
    node.start();

    for mask_length in 0..=8 {
        let response = node.four_letter(&format!("stmk{}", "\0".repeat(mask_length)));
        assert_eq!(
            response,
            "stmk is not executed because it is not in the whitelist.\n"
        );
    }
}
