//! The audit log of running servers.

use zkd::record::opcode::OpCode;

use crate::client::create_body;
use crate::harness::{Ensemble, Node};

/// Sends writes from clients that disconnect at once, and checks that each applied one is recorded.
fn assert_abandoned_writes_are_recorded(node: &mut Node, parent: &str) {
    let mut observer = node.connect();
    assert_eq!(observer.create(parent, b"").err, 0);
    for number in 0..10 {
        let body = create_body(&format!("{parent}/{number}"), b"", 0);
        node.connect().send(OpCode::Create, &body).unwrap();
    }
    while observer.children(parent).len() < 10 {
        observer.sync(parent);
    }
    for number in 0..10 {
        let line = node.await_log(&format!("znode={parent}/{number}"));
        assert!(line.contains("result=success"), "{line}");
        assert!(line.contains("ip=127."), "{line}");
    }
}

#[test]
fn a_standalone_server_records_abandoned_writes_at_any_log_level() {
    let mut node = Node::standalone("audit.enable=true");
    node.args.extend(["--log".into(), "error".into()]);
    node.start();
    assert_abandoned_writes_are_recorded(&mut node, "/standalone");
}

#[test]
fn the_leader_and_the_followers_record_abandoned_writes() {
    let mut ensemble = Ensemble::start(3, "audit.enable=true");
    for (index, node) in ensemble.nodes.iter_mut().enumerate() {
        assert_abandoned_writes_are_recorded(node, &format!("/server{index}"));
    }
}
