//! Member list files, moved ports and restored data directories, on running ensembles.

use std::fs;
use std::net::TcpListener;
use std::process::{Command, Output};

use zkd::record::opcode::OpCode;

use crate::client::frame;
use crate::harness::{CLIENT_PORT, ELECTION_PORT, Ensemble, Node, QUORUM_PORT};

const RECONFIG: &str = "reconfigEnabled=true\nskipACL=yes\n";

/// Sends a reconfig request with joining server lines and leaving ids. The response can be lost if
/// the leader changes, so callers wait for the effect.
fn reconfig(node: &Node, joining: Option<&str>, leaving: Option<&str>) {
    let null = (-1_i32).to_be_bytes().to_vec();
    let string = |text: Option<&str>| text.map_or(null.clone(), |text| frame(text.as_bytes()));
    let any_version = (-1_i64).to_be_bytes().to_vec();
    let body = [string(joining), string(leaving), string(None), any_version].concat();
    if let Ok(response) = node.connect().call(OpCode::Reconfig, &body) {
        assert_eq!(response.err, 0);
    }
}

fn server_line(ensemble: &Ensemble, index: usize, quorum_port: u16) -> String {
    let (id, host) = (index + 1, &ensemble.nodes[index].address.host);
    format!("server.{id}={host}:{quorum_port}:{ELECTION_PORT}:participant;{host}:{CLIENT_PORT}")
}

fn zkd(command: &str, node: &Node) -> Output {
    let mut zkd = Command::new(env!("CARGO_BIN_EXE_zkd"));
    zkd.arg(command).arg(node.config_file()).output().unwrap()
}

/// Makes sure that every server has applied and logged all earlier writes, and stops the servers.
fn stop_all(ensemble: &mut Ensemble) {
    for node in &ensemble.nodes {
        node.connect().sync("/");
    }
    for node in &mut ensemble.nodes {
        assert_eq!(node.stop(), Some(0));
    }
}

/// Starts an ensemble in which a follower has been removed, and returns that follower's index.
fn with_removed_follower(ensemble: &mut Ensemble) -> usize {
    ensemble.start_all();
    let leader = ensemble.leader();
    let removed = (leader + 1) % 3;
    reconfig(
        &ensemble.nodes[leader],
        None,
        Some(&(removed + 1).to_string()),
    );
    ensemble.nodes[removed].await_log("is not a member of the ensemble");
    removed
}

#[test]
fn a_leftover_dynamic_file_is_ignored() {
    let mut ensemble = Ensemble::start(3, RECONFIG);
    let index = (ensemble.leader() + 1) % 3;
    let line = server_line(&ensemble, index, QUORUM_PORT);
    let node = &mut ensemble.nodes[index];
    node.stop();
    let host = &node.address.host;
    let leftover = format!("{line}\nserver.7={host}:2897:3897\nserver.8={host}:2898:3898");
    fs::write(node.dir.path().join("zoo.cfg.dynamic.700000002"), leftover).unwrap();
    node.start();
    assert!(
        node.await_log("zoo.cfg.dynamic.700000002")
            .contains("ignoring")
    );
    assert!(!node.four_letter("conf").contains("server.7"));
}

#[test]
fn a_leftover_next_file_is_ignored() {
    let mut ensemble = Ensemble::start(3, RECONFIG);
    let zxid = ensemble.nodes[0].connect().create("/a", b"").zxid;
    stop_all(&mut ensemble);
    for node in &ensemble.nodes {
        let host = &node.address.host;
        let next =
            format!("server.7={host}:2897:3897\nserver.8={host}:2898:3898\nversion={zxid:x}");
        fs::write(node.dir.path().join("zoo.cfg.dynamic.next"), next).unwrap();
    }
    ensemble.start_all();
    ensemble.nodes[0].await_log("is not a reconfiguration");
    assert!(!ensemble.nodes[0].four_letter("conf").contains("server.7"));
}

#[test]
fn a_reconfiguration_survives_a_restart_if_zoo_cfg_cannot_be_rewritten() {
    let mut ensemble = Ensemble::new(3, RECONFIG);
    for node in &ensemble.nodes {
        // A directory in place of the temporary file makes the rewrite fail, even for root.
        fs::create_dir(node.dir.path().join("zoo.cfg.tmp")).unwrap();
    }
    let removed = with_removed_follower(&mut ensemble);
    stop_all(&mut ensemble);
    ensemble.start_all();
    for node in &ensemble.nodes {
        let conf = node.four_letter("conf");
        assert_eq!(conf.matches("\nserver.").count(), 2, "{conf}");
        assert!(
            !conf.contains(&format!("server.{}=", removed + 1)),
            "{conf}"
        );
    }
}

#[test]
fn a_removed_server_does_not_look_like_a_voter_and_can_be_added_again() {
    let mut ensemble = Ensemble::new(3, RECONFIG);
    let removed = with_removed_follower(&mut ensemble);
    let line = server_line(&ensemble, removed, QUORUM_PORT);
    let node = &mut ensemble.nodes[removed];
    node.connect().sync("/");
    assert!(node.four_letter("srvr").contains("Mode: observer"));
    node.stop();
    node.start();
    assert!(
        node.await_log("is not a member of the ensemble")
            .contains("WARN")
    );
    assert_eq!(node.metric("server_state").as_deref(), Some("observer"));
    let status = String::from_utf8(zkd("status", node).stdout).unwrap();
    assert!(status.contains("serves clients: observer"), "{status}");
    let config = fs::read_to_string(node.config_file()).unwrap();
    let (_, named) = config.split_once("dynamicConfigFile=").unwrap();
    assert!(!fs::read_to_string(named.trim()).unwrap().contains(&line));

    reconfig(node, Some(&line), None);
    node.connect().sync("/");
    assert!(node.four_letter("srvr").contains("Mode: follower"));
}

#[test]
fn a_withdrawn_move_of_the_quorum_port_does_not_happen_later() {
    const TAKEN_PORT: u16 = 2999;
    let mut ensemble = Ensemble::start(3, RECONFIG);
    let leader = ensemble.leader();
    let moved = (leader + 1) % 3;
    let _taken =
        TcpListener::bind((ensemble.nodes[moved].address.host.as_str(), TAKEN_PORT)).unwrap();
    for port in [TAKEN_PORT, QUORUM_PORT] {
        let line = server_line(&ensemble, moved, port);
        reconfig(&ensemble.nodes[leader], Some(&line), None);
        ensemble.nodes[moved].connect().sync("/");
    }
    // The task that retries the port logs this line as it ends.
    let line = ensemble.nodes[moved].await_log("cancelled the move of the quorum port");
    assert!(line.contains(&format!(":{TAKEN_PORT}:")), "{line}");
    ensemble.assert_survives_failover();
}

#[test]
fn an_ensemble_serves_after_a_script_has_copied_old_files_back() {
    let data_files = |node: &Node| [node.files("log."), node.files("snapshot.")].concat();
    let mut ensemble = Ensemble::start(3, "preAllocSize=16");
    assert_eq!(ensemble.nodes[0].connect().create("/old", b"").err, 0);
    stop_all(&mut ensemble);
    let backup: Vec<_> = (ensemble.nodes.iter().flat_map(data_files))
        .map(|path| (fs::read(&path).unwrap(), path))
        .collect();
    ensemble.start_all();
    assert_eq!(ensemble.nodes[0].connect().create("/new", b"").err, 0);
    stop_all(&mut ensemble);
    // Open handles keep the inode numbers from being reused, on file systems without birth times.
    let current: Vec<_> = ensemble.nodes.iter().flat_map(data_files).collect();
    let _handles: Vec<_> = current
        .iter()
        .map(|path| fs::File::open(path).unwrap())
        .collect();
    for path in &current {
        fs::remove_file(path).unwrap();
    }
    for (bytes, path) in backup {
        fs::write(path, bytes).unwrap();
    }
    ensemble.start_all();
    for node in &ensemble.nodes {
        let mut client = node.connect();
        assert!(client.get("/old").is_some());
        assert!(client.get("/new").is_none());
    }
}
