//! Tests closing a session whose ephemerals do not fit into one transaction. All servers must keep
//! running and agree on the result.

use zkd::record::opcode::OpCode;

use crate::client::{Client, create_body};
use crate::harness::{Ensemble, Node};

/// Limits transactions to 8 KiB, on quorum connections and in the transaction log too.
const SHORT: &str = "jute.maxbuffer=4096\n";

/// Creates ephemerals whose paths total 30 KiB, then closes the session.
fn open_and_end(mut client: Client) {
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
    assert_eq!(client.ask(OpCode::CloseSession, b"").unwrap().err, 0);
}

fn check(node: &Node) {
    let mut client = node.connect();
    client.sync("/");
    assert_eq!(client.children("/d"), [""; 0]);
    assert_eq!(client.set("/d", b"after").err, 0);
    assert_eq!(node.metric("digest_mismatches_count").unwrap(), "0");
}

#[test]
fn a_server_alone_comes_back_after_the_end_of_a_large_session() {
    let mut node = Node::standalone(SHORT);
    node.start();
    open_and_end(node.connect());
    check(&node);
    assert_eq!(node.stop(), Some(0));
    node.start();
    check(&node);
}

#[test]
fn an_ensemble_keeps_its_leader_at_the_end_of_a_large_session() {
    let ensemble = Ensemble::start(3, SHORT);
    let leader = ensemble.leader();
    open_and_end(ensemble.nodes[(leader + 1) % 3].connect());
    for node in &ensemble.nodes {
        check(node);
    }
    assert_eq!(ensemble.leader(), leader);
}
