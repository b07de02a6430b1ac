//! Tests `zkd step-down --to` on running servers.

use std::process::Command;

use crate::harness::{Ensemble, Node, retry};

/// Runs the command on `node`, and returns its exit code and its output.
fn step_down_to(node: &Node, target: usize) -> (Option<i32>, String) {
    let output = Command::new(env!("CARGO_BIN_EXE_zkd"))
        .args(["step-down", "--timeout=20s", &format!("--to={target}")])
        .arg(node.config_file())
        .output()
        .unwrap();
    let text = String::from_utf8([output.stdout, output.stderr].concat()).unwrap();
    (output.status.code(), text)
}

#[test]
fn the_leadership_moves_to_the_chosen_server() {
    let ensemble = Ensemble::start(3, "");
    for target in [1, 3, 2] {
        // After a stall of the host, the target may be rejected as behind, or lose the election.
        let text = retry(|| {
            let (code, text) = step_down_to(&ensemble.nodes[ensemble.leader()], target);
            (code == Some(0)).then_some(text)
        });

        let transferred = format!("leadership transferred; server {target} leads now\n");
        assert!(
            text == transferred || text == format!("server {target} already leads\n"),
            "{text}"
        );
        assert_eq!(ensemble.leader(), target - 1);
    }
}

#[test]
fn a_rejected_transfer_names_its_reason_and_keeps_the_leader() {
    let mut ensemble = Ensemble::start(3, "");
    let leader = ensemble.leader();
    let follower = (leader + 1) % 3;
    let stopped = (leader + 2) % 3;
    ensemble.nodes[stopped].stop();

    for (node, target, code, reason) in [
        (leader, 9, 1, "the target is not a member".to_owned()),
        (leader, stopped + 1, 1, "the target is down".to_owned()),
        (
            follower,
            follower + 1,
            1,
            format!("server {} leads; run this command there", leader + 1),
        ),
        (follower, leader + 1, 0, "already leads".to_owned()),
        (stopped, follower + 1, 2, "no zkd process".to_owned()),
    ] {
        let (actual, text) = step_down_to(&ensemble.nodes[node], target);
        assert!(
            actual == Some(code) && text.contains(&reason),
            "{actual:?}: {text}"
        );
    }
    assert!(
        ensemble.nodes[leader]
            .four_letter("srvr")
            .contains("Mode: leader")
    );
}

#[test]
fn a_target_needs_the_local_socket() {
    let ensemble = Ensemble::start(2, "admin.enableLocalSocket=false");
    let (code, text) = step_down_to(&ensemble.nodes[0], 1);
    assert!(
        code == Some(1) && text.contains("admin.enableLocalSocket"),
        "{text}"
    );
}
