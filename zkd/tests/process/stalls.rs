//! Tests that a server does not take its own stall for the silence of its clients.

use std::io::Write;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use nix::sys::signal::Signal;
use zkd::ids::Xid;
use zkd::record::opcode::OpCode;

use crate::client::{Client, create_body};
use crate::harness::{Node, until_uninterrupted};

const TIMEOUT_MS: u16 = 400;

/// Keeps the server's driver busy with rejected writes until `is_done`.
fn keep_busy(mut client: Client, is_done: &AtomicBool) {
    let body = create_body("/missing/child", b"", 0);
    let batch = zkd::client::request(Xid(1), OpCode::Create, |out| out.raw(&body)).repeat(500);
    while !is_done.load(Ordering::Relaxed)
        && client.stream.write_all(&batch).is_ok()
        && (0..500).all(|_| client.receive().is_ok())
    {}
}

/// Pauses the server beyond a session's timeout while its client sends a request. Returns whether
/// the session survives, or `None` if it has expired before.
fn survives_pause(node: &Node) -> Option<bool> {
    let mut client = node.connect_short(TIMEOUT_MS.into());
    client.call(OpCode::Exists, b"\0\0\0\x01/\0").ok()?;

    node.signal(Signal::SIGSTOP);
    let sent = client.send(OpCode::Exists, b"\0\0\0\x01/\0");
    std::thread::sleep(Duration::from_millis(u64::from(TIMEOUT_MS) + 100));
    node.signal(Signal::SIGCONT);

    // The `sync` request completes after any expiry that was decided before it.
    let synced = sent
        .and_then(|_| client.receive())
        .and_then(|_| client.call(OpCode::Sync, b"\0\0\0\x01/"));
    Some(synced.is_ok() && client.call(OpCode::CloseSession, b"").is_ok())
}

#[test]
fn a_pause_of_a_busy_server_expires_no_live_session() {
    for threads in [0, 2] {
        let mut node = Node::standalone(&format!(
            "tickTime=50\nmaxSessionTimeout=60000\nforceSync=no\nclientThreads={threads}"
        ));
        node.start();
        let (writer, is_done) = (node.connect(), AtomicBool::new(false));
        let survivals = std::thread::scope(|scope| {
            scope.spawn(|| keep_busy(writer, &is_done));
            let survivals = [(); 4].map(|()| until_uninterrupted(|| survives_pause(&node)));
            is_done.store(true, Ordering::Relaxed);
            survivals
        });
        assert_eq!(survivals, [true; 4], "{}", node.log());
    }
}
