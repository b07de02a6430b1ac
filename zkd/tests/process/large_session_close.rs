//! Tests closing a session whose ephemerals do not fit into one transaction. All servers must keep
//! running and agree on the result.

use zkd::record::opcode::OpCode;

use crate::client::{Client, create_body};
use crate::harness::{Ensemble, Node};

/// Limits transactions to 8 KiB, on quorum connections and in the transaction log too.
const SMALL_MAXBUFFER: &str = "jute.maxbuffer=4096\n";

/// Creates ephemerals whose paths total 30 KiB, then closes the session.
fn close_large_session(mut client: Client) {
    assert_eq!(client.create("/d", b"").err, 0);
    for number in 0..400 {
        let path = format!("/d/{number:070}");
        client
            .send(OpCode::Create, &create_body(&path, b"", 1))
            .unwrap();
    }
    for _ in 0..400 {
        assert_eq!(client.receive().unwrap().err, 0);
    }
    assert_eq!(client.call(OpCode::CloseSession, b"").unwrap().err, 0);
}

fn assert_ephemerals_deleted(node: &Node) {
    let mut client = node.connect();
    client.sync("/");
    assert_eq!(client.children("/d"), [""; 0]);
    assert_eq!(client.set("/d", b"after").err, 0);
    assert_eq!(node.metric("digest_mismatches_count").unwrap(), "0");
}

#[test]
fn standalone_server_restarts_after_large_session_close() {
    let mut node = Node::standalone(SMALL_MAXBUFFER);
    node.start();
    close_large_session(node.connect());
    assert_ephemerals_deleted(&node);
    assert_eq!(node.stop(), Some(0));
    node.start();
    assert_ephemerals_deleted(&node);
}

#[test]
fn ensemble_keeps_its_leader_during_large_session_close() {
    let ensemble = Ensemble::start(3, SMALL_MAXBUFFER);
    let leader = ensemble.leader();
    close_large_session(ensemble.nodes[(leader + 1) % 3].connect());
    for node in &ensemble.nodes {
        assert_ephemerals_deleted(node);
    }
    assert_eq!(ensemble.leader(), leader);
}
