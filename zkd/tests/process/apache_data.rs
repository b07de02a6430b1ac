//! A server that has diverged under Apache ZooKeeper must not overwrite the intact ones.

use std::fs;

use crate::client::Client;
use crate::data_state::zkd;
use crate::harness::{Ensemble, Node, retry};
use crate::membership_safety::{create, has, start};

/// Replaces `/aca` with `/bab` in the logs. Both have the same Adler-32 checksum.
fn diverge(node: &Node) {
    for path in node.files("log.") {
        let mut log = fs::read(&path).unwrap();
        if let Some(at) = log.windows(4).position(|bytes| bytes == b"/aca") {
            log[at..at + 4].copy_from_slice(b"/bab");
            fs::write(path, log).unwrap();
        }
    }
}

#[test]
fn a_diverged_first_leader_overwrites_no_server_and_is_repaired_later() {
    let ensemble = Ensemble::start(3, "");
    let leader = ensemble.leader();
    let mut nodes = ensemble.nodes;
    create(&nodes[0], "/aca");
    assert!(nodes.iter().all(|node| has(node, "/aca")));

    // The leader stops last, so that no further epoch begins and the highest id wins the next one.
    for offset in 1..=3 {
        nodes[(leader + offset) % 3].stop();
    }
    for node in &nodes {
        for file in ["synced.", "floor"].iter().flat_map(|it| node.files(it)) {
            fs::remove_file(file).unwrap();
        }
    }
    diverge(&nodes[2]);

    start(&mut nodes[1..]);
    nodes[0].start();
    create(&nodes[2], "/first");
    nodes[2].await_log("the data trees of a quorum differ");
    assert!(nodes[..2].iter().all(|node| has(node, "/aca")));
    assert!(has(&nodes[2], "/bab"));

    zkd(&nodes[2], "step-down", 0);
    // Each new session is a transaction with the next leader's digest.
    let connect = |node: &Node| Client::connect(&node.address.client()).ok();
    retry(|| connect(&nodes[0]).filter(|_| nodes[2].log().contains("requesting a snapshot")));
    assert!(retry(|| connect(&nodes[2])).get("/aca").is_some());
    assert!(nodes[..2].iter().all(|node| has(node, "/aca")));
}
