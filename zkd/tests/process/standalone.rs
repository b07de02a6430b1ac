//! Tests a standalone server: startup, serving, shutdown and recovery of all data.

use nix::sys::signal::Signal;
use zkd::event::{PeerEvent, ServerState};
use zkd::record::opcode::OpCode;

use crate::client::{Client, create_body};
use crate::harness::Node;

#[test]
fn acknowledged_writes_survive_a_stop() {
    let mut node = Node::standalone("");
    assert_eq!(node.start(), ServerState::Standalone);
    let mut client = node.connect();
    assert_eq!(client.create("/a", b"0").err, 0);
    for n in 1..=50 {
        assert_eq!(client.set("/a", format!("{n}").as_bytes()).err, 0);
    }
    let digest = node.metric("tree_digest");
    assert_eq!(node.stop(), Some(0));
    node.start();
    assert_eq!(node.metric("tree_digest"), digest);
    let mut client = node.connect();
    let (data, stat) = client.get("/a").expect("an acknowledged znode is missing");
    assert_eq!((data, stat.version), (b"50".to_vec(), 50));
}

#[test]
fn acknowledged_writes_survive_a_kill() {
    let mut node = Node::standalone("");
    node.start();
    for round in 0..3 {
        let mut client = node.connect();
        for n in 0..20 {
            assert_eq!(client.create(&format!("/{round}-{n}"), b"x").err, 0);
        }
        node.kill();
        node.start();
    }
    let mut client = node.connect();
    let children = client.children("/");
    for round in 0..3 {
        for n in 0..20 {
            assert!(children.contains(&format!("{round}-{n}")), "{children:?}");
        }
    }
}

/// Sends SIGTERM while 1,000 writes are in flight. Every acknowledged write must survive.
#[test]
fn stop_during_writes_loses_no_acknowledged_write() {
    let mut node = Node::standalone("");
    node.start();
    let mut client = node.connect();
    for n in 0..1000 {
        let body = create_body(&format!("/p{n:04}"), b"data", 0);
        client.send(OpCode::Create, &body).unwrap();
    }
    let mut acknowledged = Vec::new();
    while let Ok(response) = client.receive() {
        assert_eq!(response.err, 0);
        acknowledged.push(response.xid - 1);
        if acknowledged.len() == 10 {
            node.signal(Signal::SIGTERM);
        }
        if acknowledged.len() == 1000 {
            break;
        }
    }
    assert!(acknowledged.len() >= 10);
    assert_eq!(node.await_exit().code(), Some(0));
    node.start();
    let children = node.connect().children("/");
    for n in &acknowledged {
        assert!(
            children.contains(&format!("p{n:04}")),
            "write {n} was acknowledged"
        );
    }
}

#[test]
fn sigterm_and_sigint_stop_the_server_cleanly() {
    for signal in [Signal::SIGTERM, Signal::SIGINT] {
        let mut node = Node::standalone("");
        node.start();
        let idle = node.connect();
        node.signal(signal);
        let (code, reason) = node.await_event(|event| match event {
            PeerEvent::Stopping { reason, code } => Some((*code, reason.clone())),
            _ => None,
        });
        assert_eq!((code, reason.as_str()), (0, "shutdown requested"));
        assert_eq!(node.await_exit().code(), Some(0));
        drop(idle);
    }
}

/// A session survives a server restart if the client reconnects in time.
#[test]
fn a_session_survives_a_restart_with_its_ephemeral() {
    let mut node = Node::standalone("");
    node.start();
    let mut client = node.connect();
    let body = create_body("/e", b"", 1);
    assert_eq!(client.call(OpCode::Create, &body).unwrap().err, 0);
    node.kill();
    node.start();
    let owner = node
        .connect()
        .get("/e")
        .map(|(_, stat)| stat.ephemeral_owner);
    assert_eq!(owner, Some(client.session));
    let mut resumed = Client::reattach(&node.address.client(), &client).unwrap();
    assert_eq!(resumed.session, client.session);
    assert!(resumed.get("/e").is_some());
    assert_eq!(resumed.call(OpCode::CloseSession, &[]).unwrap().err, 0);
    assert!(node.connect().get("/e").is_none());
}

/// SIGHUP arrives when a terminal closes, or when log rotation asks daemons to reopen their files.
#[test]
fn sighup_does_not_stop_the_server() {
    let mut node = Node::standalone("");
    node.start();
    node.signal(Signal::SIGHUP);
    node.await_log("SIGHUP");
    assert_eq!(node.connect().create("/a", b"").err, 0);
    assert_eq!(node.stop(), Some(0));
}

#[test]
fn other_users_cannot_read_the_data_files() {
    use std::os::unix::fs::MetadataExt;

    for (umask, expected) in [("000", 0o660), ("022", 0o640), ("077", 0o600)] {
        let mut node = Node::standalone("");
        node.spawn_after(&format!("umask {umask}"));
        node.await_serving();
        assert_eq!(node.connect().create("/a", b"secret").err, 0);
        assert_eq!(node.stop(), Some(0));

        let [logs, snapshots] = ["log.", "snapshot."].map(|prefix| node.files(prefix));
        assert!(!logs.is_empty() && !snapshots.is_empty());
        for file in logs.iter().chain(&snapshots) {
            let mode = file.metadata().unwrap().mode() & 0o777;
            assert_eq!(mode, expected, "{} with umask {umask}", file.display());
        }
    }
}
