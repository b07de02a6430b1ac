//! Tests clients that read their responses slowly or not at all, and their effect on other clients.

use std::io::{ErrorKind, Read, Write};
use std::net::Shutdown;

use zkd::jute::{Record, Writer};
use zkd::record::opcode::OpCode;
use zkd::record::proto::{PathWatchRequest, xid};

use crate::client::{Client, create_body, frame, read_to_close};
use crate::harness::Node;

const LARGE: usize = 1_000_000;

fn get_data_body(get_data_body: &str) -> Vec<u8> {
    let request = PathWatchRequest {
        path: get_data_body.to_owned(),
        watch: false,
    };
    request.to_vec()
}

#[test]
fn late_reader_receives_all_responses() {
    let mut node = Node::standalone("forceSync=no\n");
    node.start();
    let mut client = node.connect();
    assert_eq!(client.create("/large", &vec![b'x'; LARGE]).err, 0);
    let mut late: Vec<_> = (0..8).map(|_| node.connect()).collect();
    for client in &mut late {
        // Some reads run immediately, and the others are queued after a write.
        for _ in 0..5 {
            client
                .send(OpCode::GetData, &get_data_body("/large"))
                .unwrap();
        }
        let write = create_body("/e-", b"", 3);
        client.send(OpCode::Create, &write).unwrap();
        for _ in 0..20 {
            client
                .send(OpCode::GetData, &get_data_body("/large"))
                .unwrap();
        }
        client.send(OpCode::CloseSession, b"").unwrap();
        client.stream.shutdown(Shutdown::Write).unwrap();
    }
    // Other clients are served in the meantime.
    assert_eq!(client.set("/large", b"small").err, 0);
    assert_eq!(client.get("/large").unwrap().0, b"small");
    for client in &mut late {
        for xid in 1..=27 {
            let response = client.receive().unwrap();
            assert_eq!((response.xid, response.err), (xid, 0));
        }
        assert!(read_to_close(&mut client.stream).is_empty());
    }
}

#[test]
fn stalled_client_is_disconnected_at_memory_limit() {
    let mut node =
        Node::standalone("forceSync=no\nsnapCount=10000000\nclientMemoryMaxBytes=16777216\n");
    node.start();
    let mut writer = node.connect();
    let long = format!("/{}", "p".repeat(100_000));
    assert_eq!(writer.create(&long, b"").err, 0);
    let mut stuck = node.connect();
    let mut watch = Vec::new();
    let mut out = Writer::new(&mut watch);
    out.string("/");
    out.int(1);
    assert_eq!(stuck.call(OpCode::AddWatch, &watch).unwrap().err, 0);
    // Enough events to exceed the server's 16 MiB limit plus the socket buffers.
    for _ in 0..800 {
        assert_eq!(writer.set(&long, b"").err, 0);
    }
    let line = node.await_log("this connection exceeds its share");
    assert!(line.contains("clientMemoryMaxBytes"), "{line}");
    let mut rest = Vec::new();
    let _ = stuck.stream.read_to_end(&mut rest);
    assert!(
        rest.len() < 800 * long.len(),
        "the stalled client must be disconnected"
    );
    assert_eq!(writer.set(&long, b"").err, 0);
}

/// Starts a server with 16 MiB for clients, and lets `count` clients each ask five times for a
/// large znode of their own.
fn start_readers_beyond_memory_limit(count: u8) -> (Node, Vec<Client>) {
    let mut node = Node::standalone("forceSync=no\nclientMemoryMaxBytes=16777216\n");
    node.start();
    let mut readers: Vec<_> = (0..count).map(|_| node.connect()).collect();
    for (n, reader) in (0..).zip(&mut readers) {
        assert_eq!(reader.create(&format!("/{n}"), &vec![n; LARGE]).err, 0);
    }
    for (n, reader) in readers.iter_mut().enumerate() {
        for _ in 0..5 {
            let body = get_data_body(&format!("/{n}"));
            reader.send(OpCode::GetData, &body).unwrap();
        }
    }
    (node, readers)
}

#[test]
fn readers_beyond_the_memory_limit_are_slowed_down_and_not_disconnected() {
    let (_node, readers) = start_readers_beyond_memory_limit(40);
    std::thread::scope(|scope| {
        for (n, mut reader) in (0..).zip(readers) {
            scope.spawn(move || {
                for _ in 0..5 {
                    assert!(reader.receive().unwrap().body[4..4 + LARGE] == vec![n; LARGE]);
                }
            });
        }
    });
}

#[test]
fn reads_that_need_little_memory_do_not_wait_for_a_stalled_reader() {
    let mut node = Node::standalone("forceSync=no\nclientMemoryMaxBytes=16777216\n");
    node.start();
    let mut other = node.connect();
    assert_eq!(other.create("/medium", &vec![2; 50_000]).err, 0);
    // These responses leave no memory for another of their size.
    let mut stalled: Vec<_> = (0..8).map(|_| node.connect()).collect();
    for (n, client) in stalled.iter_mut().enumerate() {
        let path = format!("/{n}");
        assert_eq!(other.create(&path, &vec![1; LARGE]).err, 0);
        client.send(OpCode::GetData, &get_data_body(&path)).unwrap();
        while let Err(error) = client.stream.peek(&mut [0]) {
            assert_eq!(error.kind(), ErrorKind::Interrupted);
        }
    }
    assert_eq!(other.get("/medium").unwrap().0.len(), 50_000);
    assert_eq!(other.get("/0").unwrap().0.len(), LARGE);
    // A read that waited for memory would have had one of these clients disconnected.
    for client in &mut stalled {
        assert_eq!(client.receive().unwrap().err, 0);
    }
}

#[test]
fn stalled_readers_are_disconnected_once_another_waits_for_their_memory() {
    let (mut node, _stalled) = start_readers_beyond_memory_limit(10);
    node.await_log("the client is not reading its responses");
    assert_eq!(node.connect().get("/9").unwrap().0.len(), LARGE);
}

#[test]
fn reader_that_waits_for_memory_gets_ping_responses() {
    // Every 3 s, the server closes the 8 of these clients that hold the memory.
    let (node, _stalled) = start_readers_beyond_memory_limit(40);
    assert_eq!(node.connect().create("/own", &vec![0; LARGE]).err, 0);
    let mut waiter = Client::connect_with(&node.address.client(), 5000).unwrap();
    waiter
        .send(OpCode::GetData, &get_data_body("/own"))
        .unwrap();
    assert_eq!(waiter.receive_any().unwrap().xid, xid::PING.0);
}

#[test]
fn large_write_passes_unfinished_requests_which_can_still_finish() {
    let mut node = Node::standalone("forceSync=no\nclientMemoryMaxBytes=16777216\n");
    node.start();
    let header = [1, OpCode::Create.code()].map(i32::to_be_bytes).concat();
    let request = frame(&[header, create_body("/n-", &vec![0; LARGE], 2)].concat());
    let (start, rest) = request.split_at(20_000);
    // Three times the share of requests.
    let mut unfinished: Vec<_> = (0..12).map(|_| node.connect()).collect();
    for client in &mut unfinished {
        client.stream.write_all(start).unwrap();
    }
    assert_eq!(node.connect().create("/large", &vec![0; LARGE]).err, 0);
    for client in &mut unfinished {
        client.stream.write_all(rest).unwrap();
        assert_eq!(client.receive().unwrap().err, 0);
    }
}

#[test]
fn znode_larger_than_the_budget_is_written_and_read() {
    let mut node =
        Node::standalone("forceSync=no\nclientMemoryMaxBytes=16777216\njute.maxbuffer=20000000\n");
    node.start();
    let (mut client, data) = (node.connect(), vec![7; 17 << 20]);
    assert_eq!(client.create("/large", &data).err, 0);
    assert!(client.get("/large").unwrap().0 == data);
}

#[test]
fn closed_connections_return_their_memory() {
    let mut node = Node::standalone("forceSync=no\nclientMemoryMaxBytes=16777216\n");
    node.start();
    let request = frame(&vec![0; LARGE]);
    for _ in 0..40 {
        let mut client = node.connect();
        client.stream.write_all(&request[..LARGE / 2]).unwrap();
        client.stream.shutdown(Shutdown::Write).unwrap();
        read_to_close(&mut client.stream);
    }
    assert_eq!(node.connect().create("/large", &vec![0; LARGE]).err, 0);
}
