//! Voters that have lost their disk or lines of their member list.

use std::fs;

use crate::data_state::{status, zkd};
use crate::harness::{CLIENT_PORT, Ensemble, Node};
use crate::identity::{await_id, stop};
use crate::membership_safety::{create, has, start};

const WAITING: &str = "waiting for voters that may have acknowledged writes";

/// Returns three stopped servers. The first has missed `/late`, and the second has a new disk.
fn lagging_empty_and_intact() -> Vec<Node> {
    let mut nodes = Ensemble::new(3, "").nodes;
    start(&mut nodes);
    create(&nodes[0], "/early");
    await_id(&mut nodes);
    stop(&mut nodes);
    start(&mut nodes[1..]);
    create(&nodes[2], "/late");
    stop(&mut nodes[1..]);
    fs::remove_dir_all(nodes[1].version_dir()).unwrap();
    nodes
}

#[test]
fn a_lagging_and_an_empty_voter_wait_for_the_one_with_the_write() {
    let mut nodes = lagging_empty_and_intact();
    nodes[..2].iter_mut().for_each(Node::spawn);
    for node in &mut nodes[..2] {
        node.await_log(WAITING);
        let message = status(node)["waiting_message"].to_string();
        assert!(message.contains("no vote from server 3"), "{message}");
        assert!(message.contains("zkd data keep"), "{message}");
    }

    nodes[2].start();
    for node in &mut nodes[..2] {
        node.await_serving();
        assert!(has(node, "/late"));
        assert!(status(node)["waiting_message"].is_null());
    }
}

#[test]
fn keep_ends_the_wait_and_the_intact_server_keeps_its_writes() {
    let mut nodes = lagging_empty_and_intact();
    zkd(&nodes[0], "data keep", 0);
    start(&mut nodes[..2]);
    assert!(has(&nodes[1], "/early") && !has(&nodes[1], "/late"));
    create(&nodes[0], "/other");

    nodes[2].spawn();
    nodes[2].await_log("staying out of the ensemble");
    assert_eq!(status(&nodes[2])["data_state"], "conflict");
    nodes[2].stop();
    assert!(zkd(&nodes[2], "history /late --from", 0).contains("/late"));
}

#[test]
fn a_server_keeps_its_writes_after_the_others_have_elected_twice() {
    let mut nodes = lagging_empty_and_intact();
    zkd(&nodes[0], "data keep", 0);
    // The new history must not reuse the lost zxids.
    fs::write(nodes[0].version_dir().join("acceptedEpoch"), "9").unwrap();
    start(&mut nodes[..2]);
    nodes[0].await_log("Snapshot taken");
    create(&nodes[0], "/other");
    stop(&mut nodes[..2]);

    // The second server began with a SNAP, so only the first has logs from before the loss.
    fs::remove_dir_all(nodes[1].version_dir()).unwrap();
    zkd(&nodes[0], "data keep", 0);
    start(&mut nodes[..2]);

    nodes[2].spawn();
    nodes[2].await_log("staying out of the ensemble");
    assert_eq!(status(&nodes[2])["data_state"], "conflict");
}

#[test]
fn writes_that_a_server_discards_stay_in_a_file() {
    let mut nodes = lagging_empty_and_intact();
    zkd(&nodes[0], "data keep", 0);
    start(&mut nodes[..2]);

    // Like Apache's files, these now record no commit.
    for marker in nodes[2].files("synced.") {
        fs::remove_file(marker).unwrap();
    }
    nodes[2].start();
    assert!(!has(&nodes[2], "/late"));

    let kept = nodes[2].data_dir().join("discarded.auto.1");
    nodes[2].await_log(&kept.display().to_string());
    let mut history = std::process::Command::new(env!("CARGO_BIN_EXE_zkd"));
    let output = history.args(["history", "/late", "--from"]).arg(kept);
    let output = String::from_utf8(output.output().unwrap().stdout).unwrap();
    assert!(output.contains("create    /late"), "{output}");
}

#[test]
fn a_former_member_runs_standalone_only_after_keep() {
    let mut node = lagging_empty_and_intact().remove(0);
    let host = &node.address.host;
    node.configure(&format!(
        "clientPort={CLIENT_PORT}\nclientPortAddress={host}"
    ));
    let (code, log) = node.run_to_exit();
    assert_eq!(code, Some(3), "{log}");
    assert!(log.contains("voters 1, 2, 3"), "{log}");

    zkd(&node, "data keep", 0);
    node.start();
    assert!(has(&node, "/early"));
}

#[test]
fn a_standalone_server_exits_if_its_floor_shows_removed_files() {
    let mut node = Node::standalone("");
    node.start();
    create(&node, "/lost");
    node.stop();
    for file in ["log.", "snapshot."].iter().flat_map(|it| node.files(it)) {
        fs::remove_file(file).unwrap();
    }
    assert_eq!(node.run_to_exit().0, Some(3));

    zkd(&node, "data discard", 0);
    node.start();
}
