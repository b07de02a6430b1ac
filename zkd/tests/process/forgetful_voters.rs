//! Voters that have lost their disk or lines of their member list.

use std::fs;
use std::process::Command;

use crate::data_state::{status, zkd};
use crate::harness::{CLIENT_PORT, Ensemble, Node};
use crate::identity::{await_id, copy, stop};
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
        let text = zkd(node, "status", 1);
        for part in [
            "server 2: ",
            "empty",
            "server 3: unreachable",
            "`zkd recover` on server 1",
        ] {
            assert!(text.contains(part), "{text}");
        }
        assert!(!node.four_letter("dsta").contains("0x"));
    }

    nodes[2].start();
    for node in &mut nodes[..2] {
        node.await_serving();
        assert!(has(node, "/late"));
        assert!(status(node)["waiting_message"].is_null());
    }
}

#[test]
fn moved_files_wait_too_until_they_are_kept() {
    let mut nodes = lagging_empty_and_intact();
    let moved = nodes[0].dir.path().join("moved");
    copy(&nodes[0].data_dir(), &moved);
    copy(&moved, &nodes[0].data_dir());
    nodes[..2].iter_mut().for_each(Node::spawn);
    nodes[0].await_log(WAITING);

    nodes[0].stop();
    zkd(&nodes[0], "data keep", 0);
    nodes[0].start();
    assert!(has(&nodes[0], "/early"));
}

#[test]
fn recover_acts_only_on_the_candidate_of_a_waiting_quorum() {
    let mut nodes = lagging_empty_and_intact();
    assert!(zkd(&nodes[0], "recover", 4).contains("Start the server"));
    nodes[0].spawn();
    nodes[0].await_log("too few voters respond");
    assert!(zkd(&nodes[0], "recover", 1).contains("too few voters respond"));

    nodes[1].spawn();
    nodes[1].await_log(WAITING);
    assert!(zkd(&nodes[1], "recover", 1).contains("server 1 is the candidate"));
    assert!(zkd(&nodes[0], "recover", 0).contains("server 1 leads now"));
    assert!(zkd(&nodes[0], "recover", 1).contains("already serves"));
    create(&nodes[0], "/recovered");

    // The missing voter has a later epoch than the two had, and returns to a full election.
    stop(&mut nodes[..2]);
    nodes[2].spawn();
    start(&mut nodes[..2]);
    nodes[2].await_log("staying out of the ensemble");
    assert!(has(&nodes[0], "/recovered") && !has(&nodes[0], "/late"));
}

#[test]
fn a_voter_that_returns_around_recover_keeps_its_write() {
    for is_first in [true, false] {
        let mut nodes = lagging_empty_and_intact();
        nodes[..2].iter_mut().for_each(Node::spawn);
        nodes[0].await_log(WAITING);

        nodes[2].spawn();
        if is_first {
            nodes[2].await_serving();
        }
        let output = Command::new(env!("CARGO_BIN_EXE_zkd"))
            .arg("recover")
            .arg(nodes[0].config_file())
            .output();
        let has_given_up = String::from_utf8(output.unwrap().stdout)
            .unwrap()
            .contains("server 1 leads now");

        nodes[0].await_serving();
        assert!(!(is_first && has_given_up));
        assert_eq!(has(&nodes[0], "/late"), !has_given_up);
        if has_given_up {
            nodes[2].await_log("staying out of the ensemble");
            assert!(zkd(&nodes[2], "history /late --from", 0).contains("/late"));
        }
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
    let mut history = Command::new(env!("CARGO_BIN_EXE_zkd"));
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
