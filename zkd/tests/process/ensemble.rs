//! Tests a three-server ensemble: election, serving and failover.

use std::fs;

use nix::sys::signal::Signal;
use zkd::event::{PeerEvent, ServerState};
use zkd::record::opcode::OpCode;

use crate::client::{Client, create_body};
use crate::harness::{
    Address, CLIENT_PORT, ELECTION_PORT, Ensemble, Node, QUORUM_PORT, until_uninterrupted,
};

#[test]
fn every_member_accepts_writes_after_the_leader_is_killed() {
    let mut ensemble = Ensemble::start(3, "");
    let leader = ensemble.leader();
    for (index, node) in ensemble.nodes.iter().enumerate() {
        assert_eq!(node.connect().create(&format!("/by{index}"), b"").err, 0);
    }
    ensemble.nodes[leader].kill();
    let survivors: Vec<usize> = (0..3).filter(|&index| index != leader).collect();
    for &index in &survivors {
        ensemble.nodes[index].await_serving();
        let created = ensemble.nodes[index]
            .connect()
            .create(&format!("/then{index}"), b"");
        assert_eq!(created.err, 0);
    }
    assert_eq!(ensemble.nodes[leader].start(), ServerState::Following);
    let mut client = ensemble.nodes[leader].connect();
    client.sync("/");
    let children = client.children("/");
    for name in ["by0", "by1", "by2"] {
        assert!(children.contains(&name.to_owned()), "{children:?}");
    }
    for index in survivors {
        assert!(children.contains(&format!("then{index}")), "{children:?}");
    }
    for node in &mut ensemble.nodes {
        assert_eq!(node.stop(), Some(0));
    }
}

#[test]
fn a_paused_leader_is_replaced_and_its_client_writes_once_on_the_same_connection() {
    for threads in [0, 3] {
        until_uninterrupted(|| {
            let mut ensemble = Ensemble::start(3, &format!("nio.numSelectorThreads={threads}"));
            let leader = ensemble.leader();
            let address = ensemble.nodes[leader].address.client();
            let mut client = Client::connect_with(&address, 40_000).ok()?;
            for offset in [1, 2] {
                ensemble.nodes[(leader + offset) % 3].await_log("leaderTimeoutMs applies");
            }
            ensemble.nodes[leader].signal(Signal::SIGSTOP);
            client
                .send(OpCode::Create, &create_body("/once", b"", 0))
                .ok()?;
            let other = &mut ensemble.nodes[(leader + 1) % 3];
            other.await_serving();
            assert_eq!(other.connect().create("/meanwhile", b"").err, 0);
            ensemble.nodes[leader].signal(Signal::SIGCONT);
            assert_eq!(client.receive().ok()?.err, 0);
            assert!(client.get("/meanwhile").is_some());
            Some(())
        });
    }
}

/// With two of three servers down, the survivor rejects clients and reports this in `srvr`. It
/// serves again when one server returns.
#[test]
fn serving_stops_without_quorum_and_resumes_with_it() {
    let mut ensemble = Ensemble::start(3, "");
    assert_eq!(ensemble.nodes[2].connect().create("/kept", b"").err, 0);
    let leader = ensemble.leader();
    let survivor = (leader + 1) % 3;
    let restarted = (leader + 2) % 3;
    // The follower goes first, so that it cannot elect a new leader with the survivor.
    ensemble.nodes[restarted].kill();
    ensemble.nodes[leader].kill();
    ensemble.nodes[survivor].await_event(|event| match event {
        PeerEvent::NotServing { .. } => Some(()),
        _ => None,
    });
    let rejected = Client::connect(&ensemble.nodes[survivor].address.client());
    assert!(
        rejected.is_err(),
        "a server without a quorum closes the connection"
    );
    let srvr = ensemble.nodes[survivor].four_letter("srvr");
    assert!(srvr.contains("not currently serving requests"), "{srvr}");
    ensemble.nodes[restarted].start();
    ensemble.nodes[survivor].await_serving();
    assert!(ensemble.nodes[survivor].connect().get("/kept").is_some());
}

/// A second server with a member's id is rejected, the conflict is logged, and the ensemble keeps
/// serving.
#[test]
fn server_with_duplicate_sid_is_rejected() {
    let mut ensemble = Ensemble::start(3, "");
    let leader = ensemble.leader();
    let original = (leader + 1) % 3;
    // The duplicate has a follower's id but its own address.
    let address = Address::new();
    let members: String = ensemble
        .nodes
        .iter()
        .enumerate()
        .map(|(index, node)| {
            let host = if index == original {
                &address.host
            } else {
                &node.address.host
            };
            format!(
                "server.{}={host}:{QUORUM_PORT}:{ELECTION_PORT};{host}:{CLIENT_PORT}\n",
                index + 1
            )
        })
        .collect();
    let mut duplicate = Node::new(address, &format!("initLimit=10\nsyncLimit=5\n{members}"));
    fs::write(
        duplicate.data_dir().join("myid"),
        format!("{}\n", original + 1),
    )
    .unwrap();
    duplicate.spawn();
    ensemble.nodes[leader].await_log(&format!("duplicate server id {}", original + 1));
    for node in &ensemble.nodes {
        assert_eq!(
            node.connect()
                .create(&format!("/{}", node.address.host), b"")
                .err,
            0
        );
    }
    assert!(!duplicate.has_emitted(|event| matches!(event, PeerEvent::Serving { .. })));
    assert_eq!(duplicate.stop(), Some(0));
    for node in &mut ensemble.nodes {
        assert_eq!(node.stop(), Some(0));
    }
}

/// `/zookeeper/config` has the canonical text of the membership with its version, on every server.
#[test]
fn the_config_node_shows_the_members() {
    let ensemble = Ensemble::start(3, "");
    let hosts: Vec<&str> = ensemble
        .nodes
        .iter()
        .map(|node| node.address.host.as_str())
        .collect();
    let members: String = hosts
        .iter()
        .zip(1..)
        .map(|(host, id)| {
            format!("server.{id}={host}:{QUORUM_PORT}:{ELECTION_PORT}:participant;{host}:{CLIENT_PORT}\n")
        })
        .collect();
    for node in &ensemble.nodes {
        let (data, stat) = node.connect().get("/zookeeper/config").unwrap();
        assert_eq!(
            String::from_utf8(data).unwrap(),
            format!("{members}version=0")
        );
        assert_eq!((stat.version, stat.mzxid.0), (-1, 0));
    }
}
