//! The three data states, and how `zkd data` resolves them.

use std::fs;
use std::process::Command;

use crate::harness::{CLIENT_PORT, Ensemble, Node};
use crate::identity::{await_id, copy, stop, used_ensemble};
use crate::membership_safety::{create, has, start};

/// Runs a command on the node's configuration, checks its exit status, and returns its output.
pub(crate) fn zkd(node: &Node, args: &str, status: i32) -> String {
    let mut command = Command::new(env!("CARGO_BIN_EXE_zkd"));
    let output = command
        .args(args.split(' '))
        .arg(node.config_file())
        .output()
        .unwrap();
    let text = String::from_utf8([output.stdout, output.stderr].concat()).unwrap();
    assert_eq!(output.status.code(), Some(status), "{text}");
    text
}

pub(crate) fn status(node: &Node) -> serde_json::Value {
    let mut command = Command::new(env!("CARGO_BIN_EXE_zkd"));
    command
        .args(["status", "--json", "--timeout=30s"])
        .arg(node.config_file());
    serde_json::from_slice(&command.output().unwrap().stdout).unwrap()
}

/// Corrupts the record that created `path`, and returns the contents of its log.
fn corrupt(node: &Node, path: &str) -> Vec<u8> {
    let log = node.files("log.").pop().unwrap();
    let mut bytes = fs::read(&log).unwrap();
    let at = bytes
        .windows(path.len())
        .position(|it| it == path.as_bytes());
    bytes[at.unwrap()] ^= 1;
    fs::write(log, &bytes).unwrap();
    bytes
}

fn was_set_aside(node: &Node, bytes: &[u8]) -> bool {
    let mut files = fs::read_dir(node.data_dir().join("discarded.1")).unwrap();
    files.any(|file| fs::read(file.unwrap().path()).unwrap() == bytes)
}

/// Runs a stopped member without its member list.
fn run_standalone(node: &mut Node, work: impl FnOnce(&Node)) {
    let config = fs::read_to_string(node.config_file()).unwrap();
    let host = &node.address.host;
    node.configure(&format!(
        "clientPort={CLIENT_PORT}\nclientPortAddress={host}\nskipACL=yes"
    ));
    if node.version_dir().join("currentEpoch").exists() {
        zkd(node, "data keep", 0);
    }
    node.start();
    work(node);
    node.stop();
    fs::write(node.config_file(), config).unwrap();
}

#[test]
fn the_data_before_a_corrupt_record_can_be_kept() {
    for uses_key in [false, true] {
        let mut node = Node::standalone("preAllocSize=64");
        node.start();
        for path in ["/before", "/corrupt", "/after"] {
            create(&node, path);
        }
        assert!(zkd(&node, "data discard", 2).contains("in use"));
        node.stop();
        let log = corrupt(&node, "/corrupt");
        assert!(zkd(&node, "data keep --dry-run", 0).contains("lost: the transactions after"));
        assert!(zkd(&node, "check", 3).contains("incomplete (unreadable)"));
        if uses_key {
            let config = fs::read_to_string(node.config_file()).unwrap();
            fs::write(node.config_file(), config + "\nhistory.trust.damaged=true").unwrap();
        } else {
            zkd(&node, "data keep", 0);
        }
        node.start();
        assert!(has(&node, "/before") && !has(&node, "/after") && was_set_aside(&node, &log));
    }
}

#[test]
fn a_corrupt_member_copies_the_leader_and_deletes_nothing() {
    let mut ensemble = Ensemble::start(3, "preAllocSize=64");
    let nodes = &mut ensemble.nodes;
    create(&nodes[0], "/corrupt");
    create(&nodes[0], "/after");
    stop(nodes);
    let log = corrupt(&nodes[0], "/corrupt");
    nodes[0].spawn();
    nodes[0].await_log("data state: incomplete (unreadable)");
    start(&mut nodes[1..]);
    nodes[0].await_serving();
    assert!(has(&nodes[0], "/after") && was_set_aside(&nodes[0], &log));
    assert_eq!(status(&nodes[0])["data_state"], "ok");
}

/// The quorum's zxids end before the survivor's, or cover them.
#[test]
fn standalone_writes_of_a_member_are_kept_until_the_operator_chooses() {
    for quorum_writes in [0, 10] {
        let mut ensemble = Ensemble::start(3, "");
        let follower = (ensemble.leader() + 1) % 3;
        create(&ensemble.nodes[follower], "/before");
        let mut survivor = ensemble.nodes.remove(follower);
        let others = &mut ensemble.nodes;
        survivor.stop();
        run_standalone(&mut survivor, |node| create(node, "/alone"));
        (0..quorum_writes).for_each(|n| create(&others[0], &format!("/quorum{n}")));
        for _ in 0..2 {
            survivor.spawn();
            survivor.await_log("staying out of the ensemble");
            assert_eq!(status(&survivor)["data_state"], "conflict");
            survivor.stop();
            assert!(zkd(&survivor, "check", 0).contains("conflict (other-history)"));
        }
        stop(others);
        others
            .iter()
            .for_each(|node| drop(zkd(node, "data discard", 0)));
        survivor.spawn();
        start(others);
        survivor.await_serving();
        assert!(has(&survivor, "/alone"));
    }
}

#[test]
fn a_late_copy_of_standalone_data_joins() {
    let mut nodes = Ensemble::new(3, "").nodes;
    run_standalone(&mut nodes[0], |node| create(node, "/alone"));
    for node in &nodes[1..] {
        copy(&nodes[0].version_dir(), &node.version_dir());
    }
    start(&mut nodes[..2]);
    create(&nodes[0], "/later");
    nodes[2].start();
    assert!(has(&nodes[2], "/alone") && has(&nodes[2], "/later"));
}

#[test]
fn standalone_sessions_do_not_outvote_client_writes() {
    for mut nodes in [Ensemble::new(3, "").nodes, used_ensemble("/before").0.nodes] {
        run_standalone(&mut nodes[0], |node| create(node, "/kept"));
        run_standalone(&mut nodes[1], |node| {
            (0..9).for_each(|_| drop(node.connect()))
        });
        start(&mut nodes[..2]);
        assert!(has(&nodes[1], "/kept"));
    }
}

#[test]
fn a_standalone_acl_change_outside_the_digest_is_kept() {
    let cli = |node: &Node, line: &str| {
        let mut command = Command::new(env!("CARGO_BIN_EXE_zkd"));
        command.args([
            "cli",
            "-server",
            &format!("{}:{CLIENT_PORT}", node.address.host),
        ]);
        String::from_utf8(command.args(line.split(' ')).output().unwrap().stdout).unwrap()
    };
    for (mut nodes, path) in [
        (used_ensemble("/before").0.nodes, "/zookeeper/quota"),
        (Ensemble::new(3, "").nodes, "/zookeeper/config"),
    ] {
        run_standalone(&mut nodes[0], |node| {
            drop(cli(node, &format!("setAcl {path} ip:127.0.0.0/8:cdrwa")))
        });
        zkd(&nodes[1], "data discard", 0);
        start(&mut nodes[..2]);
        assert!(cli(&nodes[0], &format!("getAcl {path}")).contains("127.0.0.0/8"));
    }
}

#[test]
fn an_unused_quorum_yields_to_standalone_data() {
    let mut nodes = Ensemble::new(3, "").nodes;
    run_standalone(&mut nodes[0], |node| create(node, "/alone"));
    start(&mut nodes[1..]);
    drop(nodes[1].connect());
    nodes[0].start();
    assert!(has(&nodes[0], "/alone"));
}

#[test]
fn an_unused_server_of_a_later_epoch_yields() {
    let mut unused = Ensemble::start(3, "");
    stop(&mut unused.nodes);
    for name in ["acceptedEpoch", "currentEpoch"] {
        fs::write(unused.nodes[2].version_dir().join(name), "30").unwrap();
    }
    for has_leader in [true, false] {
        let mut nodes = used_ensemble("/kept").0.nodes;
        copy(&unused.nodes[2].data_dir(), &nodes[2].data_dir());
        if has_leader {
            start(&mut nodes[..2]);
        } else {
            nodes[0].spawn();
        }
        nodes[2].start();
        assert!(has(&nodes[2], "/kept"));
    }
}

/// A server that joins late gets a snapshot at the start of the epoch, which a TRUNC can return to.
#[test]
fn data_is_not_truncated_to_the_epoch_start_of_an_unused_server() {
    let [mut unused, mut used] = [0, 2].map(|late| {
        let mut nodes = Ensemble::new(3, "").nodes;
        nodes.swap(0, late);
        start(&mut nodes[1..]);
        nodes[0].start();
        nodes.swap(0, late);
        nodes
    });
    create(&used[2], "/kept");
    await_id(&mut used);
    stop(&mut used);
    stop(&mut unused);
    for name in ["acceptedEpoch", "currentEpoch"] {
        fs::write(unused[0].version_dir().join(name), "30").unwrap();
    }
    copy(&unused[0].data_dir(), &used[0].data_dir());
    used[2].spawn();
    used[0].start();
    assert!(has(&used[0], "/kept"));
}

/// A purge by age leaves only the log of the last epoch.
#[test]
fn members_without_the_start_of_their_history_lose_against_an_intact_one() {
    let mut nodes = used_ensemble("/old").0.nodes;
    start(&mut nodes);
    create(&nodes[2], "/new");
    assert!(nodes.iter().all(|node| has(node, "/new")));
    stop(&mut nodes);
    for node in &nodes[1..] {
        let newest = node.files("log.").pop().unwrap();
        for file in node.files("").iter().filter(|file| **file != newest) {
            fs::remove_file(file).unwrap();
        }
    }
    assert!(zkd(&nodes[2], "data keep", 0).contains("readable: no client writes"));
    // The only intact voter is no quorum.
    zkd(&nodes[0], "data keep", 0);
    start(&mut nodes);
    assert!(nodes.iter().all(|node| has(node, "/old")));
}
