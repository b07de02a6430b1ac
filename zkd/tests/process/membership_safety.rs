//! Member lists from peers, stale servers and restores over HTTP, on real ensembles.

use std::fs;
use std::path::Path;
use std::process::Command;

use nix::sys::signal::Signal;
use zkd::event::{PeerEvent, ServerState};

use crate::admin::{enable_admin, restore_on, snapshot_of};
use crate::harness::{Ensemble, Node};

const DYNAMIC: &str = "reconfigEnabled=true\n";

pub(crate) fn create(node: &Node, path: &str) {
    assert_eq!(node.connect().create(path, b"").err, 0);
}

pub(crate) fn has(node: &Node, path: &str) -> bool {
    let mut client = node.connect();
    client.sync("/");
    client.get(path).is_some()
}

pub(crate) fn wipe(node: &Node) {
    fs::remove_dir_all(node.version_dir()).unwrap();
}

pub(crate) fn start(nodes: &mut [Node]) {
    nodes.iter_mut().for_each(Node::spawn);
    for node in nodes {
        node.await_serving();
    }
}

pub(crate) fn kill(nodes: &mut [Node]) {
    nodes.iter_mut().for_each(Node::kill);
}

/// Removes the server lines above `count` from a configuration, and returns the original text.
fn shorten_list(node: &Node, count: usize) -> String {
    let text = fs::read_to_string(node.config_file()).unwrap();
    let is_removed =
        |line: &str| (count + 1..=9).any(|id| line.starts_with(&format!("server.{id}=")));
    let lines: Vec<_> = text.lines().filter(|line| !is_removed(line)).collect();
    fs::write(node.config_file(), lines.join("\n")).unwrap();
    text
}

/// Returns a stopped ensemble in which only server 3 has data: `/old`, from epoch 3 or later.
fn with_one_survivor() -> Ensemble {
    let mut ensemble = Ensemble::start(3, "");
    for _ in 0..2 {
        kill(&mut ensemble.nodes);
        ensemble.start_all();
    }
    create(&ensemble.nodes[2], "/old");
    assert_eq!(ensemble.nodes[2].stop(), Some(0));
    kill(&mut ensemble.nodes[..2]);
    ensemble.nodes[..2].iter().for_each(wipe);
    ensemble
}

fn with_admin_servers(extra: &str) -> Ensemble {
    let mut ensemble = Ensemble::new(3, extra);
    for node in &ensemble.nodes {
        enable_admin(node, "");
    }
    ensemble.start_all();
    ensemble
}

#[test]
fn a_stale_server_is_kept_out_and_does_not_win_the_next_election() {
    let mut ensemble = with_one_survivor();
    start(&mut ensemble.nodes[..2]);
    create(&ensemble.nodes[0], "/acknowledged");
    let leader = usize::from(
        ensemble.nodes[1]
            .four_letter("srvr")
            .contains("Mode: leader"),
    );
    ensemble.nodes[2].spawn();
    ensemble.nodes[leader].await_log("keeping server 3 out");
    ensemble.nodes[2].await_log("staying out of the ensemble");
    assert!(
        !ensemble.nodes[leader].has_emitted(|event| matches!(event, PeerEvent::SteppedDown { .. }))
    );

    kill(&mut ensemble.nodes[..2]);
    start(&mut ensemble.nodes[..2]);
    assert!(has(&ensemble.nodes[0], "/acknowledged"));

    // The operator chooses to keep the data of server 3.
    kill(&mut ensemble.nodes);
    ensemble.nodes[..2].iter().for_each(wipe);
    crate::data_state::zkd(&ensemble.nodes[2], "data keep", 0);
    ensemble.nodes[2].spawn();
    ensemble.nodes[0].start();
    assert!(has(&ensemble.nodes[0], "/old"));
}

#[test]
fn one_surviving_server_recovers_a_quorum_that_has_no_data() {
    let mut ensemble = with_one_survivor();
    start(&mut ensemble.nodes[..2]);
    assert!(!has(&ensemble.nodes[0], "/old"));
    assert_eq!(ensemble.nodes[2].start(), ServerState::Leading);
    ensemble.nodes[0].await_serving();
    assert!(has(&ensemble.nodes[0], "/old"));
}

#[test]
fn wiped_servers_with_a_versioned_list_do_not_overwrite_the_survivor() {
    let mut ensemble = Ensemble::start(3, DYNAMIC);
    create(&ensemble.nodes[2], "/old");
    assert_eq!(ensemble.nodes[2].stop(), Some(0));
    kill(&mut ensemble.nodes[..2]);
    ensemble.nodes[..2].iter().for_each(wipe);
    start(&mut ensemble.nodes[..2]);
    assert_eq!(ensemble.nodes[2].start(), ServerState::Leading);
    assert!(has(&ensemble.nodes[2], "/old"));
}

/// Gives a stopped server's member list the version `0x500000000`.
fn raise_list_version(node: &Node) {
    let text = fs::read_to_string(node.config_file()).unwrap();
    let (_, file) = text.split_once("dynamicConfigFile=").unwrap();
    let file = file.lines().next().unwrap();
    let raised = format!("{}.500000000", file.rsplit_once('.').unwrap().0);
    fs::rename(file, &raised).unwrap();
    fs::write(node.config_file(), text.replace(file, &raised)).unwrap();
}

fn current_epoch(node: &Node) -> String {
    fs::read_to_string(node.version_dir().join("currentEpoch")).unwrap()
}

#[test]
fn only_a_restore_skips_to_the_epoch_of_the_member_list() {
    let mut ensemble = Ensemble::start(3, DYNAMIC);
    create(&ensemble.nodes[0], "/old");
    for node in &mut ensemble.nodes {
        assert_eq!(node.stop(), Some(0));
        raise_list_version(node);
    }
    // Wiped servers that skipped epochs would overwrite a survivor from epoch 5.
    ensemble.nodes.iter().for_each(wipe);
    ensemble.start_all();
    create(&ensemble.nodes[0], "/new");
    kill(&mut ensemble.nodes);
    ensemble.start_all();
    let epoch: u32 = current_epoch(&ensemble.nodes[0]).parse().unwrap();
    assert!(epoch < 5, "{epoch}");

    kill(&mut ensemble.nodes);
    let backup = tempfile::tempdir().unwrap();
    let run = |command: &str, from: &Path, to: &Path| {
        let mut zkd = Command::new(env!("CARGO_BIN_EXE_zkd"));
        let output = zkd.arg(command).args([from, to]).output().unwrap();
        assert!(output.status.success(), "{output:?}");
    };
    run("backup", &ensemble.nodes[0].config_file(), backup.path());
    for node in &ensemble.nodes {
        wipe(node);
        run("restore", backup.path(), &node.config_file());
    }
    ensemble.start_all();
    let epoch: u32 = current_epoch(&ensemble.nodes[0]).parse().unwrap();
    assert!(epoch > 5, "{epoch}");
    assert!(has(&ensemble.nodes[0], "/new"));
}

#[test]
fn reconfiguration_is_turned_off_by_a_rolling_restart() {
    let mut ensemble = Ensemble::new(3, DYNAMIC);
    let read = |node: &Node| fs::read_to_string(node.config_file()).unwrap();
    let originals: Vec<String> = ensemble.nodes.iter().map(read).collect();
    ensemble.start_all();
    create(&ensemble.nodes[0], "/kept");
    // Server 3 goes first and wins ties, so it comes to lead servers with a versioned list.
    for (node, original) in ensemble.nodes.iter_mut().zip(&originals).rev() {
        assert_eq!(node.stop(), Some(0));
        fs::write(node.config_file(), original.replace(DYNAMIC, "")).unwrap();
        node.start();
    }
    let mut client = ensemble.nodes[0].connect();
    let (list, _) = client.get("/zookeeper/config").unwrap();
    assert!(list.ends_with(b"version=0"));
    assert!(has(&ensemble.nodes[0], "/kept"));
}

/// Starts `new - old` empty servers with the long member list while `old` servers run with the
/// short one, then restarts the old servers with the long list.
fn grow(old: usize, new: usize) {
    let mut ensemble = Ensemble::new(new, "");
    let (members, added) = ensemble.nodes.split_at_mut(old);
    let texts: Vec<_> = members.iter().map(|node| shorten_list(node, old)).collect();
    start(members);
    create(&members[0], "/kept");
    added.iter_mut().for_each(Node::spawn);
    for node in added.iter_mut() {
        for id in 1..=old {
            node.await_log(&format!("waiting for server {id}"));
        }
    }
    for (node, text) in members.iter_mut().zip(texts) {
        assert_eq!(node.stop(), Some(0));
        for node in added.iter_mut() {
            assert!(!node.has_emitted(|event| matches!(event, PeerEvent::Serving { .. })));
        }
        fs::write(node.config_file(), text).unwrap();
        node.spawn();
    }
    for node in added {
        node.await_serving();
        assert!(has(node, "/kept"));
    }
}

#[test]
fn servers_added_to_a_standalone_server_wait_for_it() {
    grow(1, 3);
}

#[test]
fn servers_added_to_three_form_no_quorum_of_their_own() {
    grow(3, 7);
}

#[test]
fn a_restore_keeps_the_member_list_of_the_target() {
    let source = with_admin_servers(DYNAMIC);
    create(&source.nodes[0], "/copied");
    assert!(has(&source.nodes[1], "/copied"));
    let snapshot = snapshot_of(&source.nodes[1]);
    let mut target = with_admin_servers(DYNAMIC);
    let list = |node: &Node| node.connect().get("/zookeeper/config").unwrap().0;
    let before = list(&target.nodes[0]);
    let response = restore_on(&target.nodes[target.leader()].address.host, &snapshot);
    assert_eq!(response.status, 200, "{}", response.text());
    for node in &mut target.nodes {
        node.await_serving();
        assert!(has(node, "/copied"));
        assert_eq!(list(node), before);
    }
}

#[test]
fn a_restore_that_no_quorum_has_fails_and_replaces_no_later_write() {
    let mut ensemble = Ensemble::new(3, "tickTime=1000\n");
    for node in &ensemble.nodes {
        enable_admin(node, "initLimit=2\n");
    }
    ensemble.start_all();
    let leader = ensemble.leader();
    ensemble.nodes.swap(0, leader);
    let snapshot = snapshot_of(&ensemble.nodes[0]);
    create(&ensemble.nodes[0], "/after-the-backup");
    for node in &ensemble.nodes[1..] {
        node.signal(Signal::SIGSTOP);
    }
    let response = restore_on(&ensemble.nodes[0].address.host, &snapshot);
    assert_eq!(response.status, 503, "{}", response.text());
    kill(&mut ensemble.nodes);
    start(&mut ensemble.nodes[1..]);
    create(&ensemble.nodes[1], "/acknowledged");
    assert!(has(&ensemble.nodes[2], "/acknowledged"));
    kill(&mut ensemble.nodes[1..]);
    start(&mut ensemble.nodes[..2]);
    for path in ["/after-the-backup", "/acknowledged"] {
        assert!(has(&ensemble.nodes[0], path), "{path}");
    }
}
