//! Tests the overload limits of a real server from the client's side.

use zkd::jute::Record;
use zkd::record::opcode::OpCode;
use zkd::record::proto::PathVersionRequest;

use crate::client::Client;
use crate::harness::{Node, retry};

const QUOTA_EXCEEDED: i32 = -125;

#[test]
fn connection_throttle_rejects_excess_sessions() {
    let mut node =
        Node::standalone("connection_throttle_tokens=2\nconnection_throttle_fill_time=3600000");
    node.start();
    let mut client = node.connect();
    let _second = node.connect();
    assert!(Client::connect(&node.address.client()).is_err());
    node.await_log("connection_throttle_tokens");
    assert_eq!(client.create("/a", b"").err, 0);
}

#[test]
fn request_throttle_loses_no_writes() {
    let mut node = Node::standalone("request_throttle_max_requests=1");
    node.start();
    node.connect().create("/a", b"");
    let address = node.address.client();
    std::thread::scope(|scope| {
        for _ in 0..8 {
            scope.spawn(|| {
                let mut client = Client::connect(&address).unwrap();
                for _ in 0..50 {
                    assert_eq!(client.set("/a", b"1").err, 0);
                }
            });
        }
    });
    assert_eq!(node.connect().get("/a").unwrap().1.version, 400);
}

#[test]
fn oversized_large_request_closes_connection() {
    let mut node = Node::standalone("largeRequestThreshold=1000\nlargeRequestMaxBytes=5000");
    node.start();
    let mut client = node.connect();
    client.create("/a", b"");
    assert_eq!(client.set("/a", &[1; 4000]).err, 0);
    client.send(OpCode::SetData, &[0; 6000]).unwrap();
    assert!(client.receive().is_err());
    node.await_log("largeRequestMaxBytes");
}

#[test]
fn txn_log_rolls_at_size_limit() {
    let mut node = Node::standalone("txnLogSizeLimitInKb=10\npreAllocSize=4");
    node.start();
    let mut client = node.connect();
    client.create("/a", b"");
    for _ in 0..30 {
        assert_eq!(client.set("/a", &[1; 1024]).err, 0);
    }
    assert_eq!(node.stop(), Some(0));
    let logs = node.files("log.").len();
    assert!((3..=4).contains(&logs), "{logs} logs");
    node.start();
    assert_eq!(node.connect().get("/a").unwrap().1.version, 30);
}

/// Above the soft limit, creates fail until znodes are deleted.
#[test]
fn memory_soft_limit_blocks_creates_until_deletes() {
    let mut node = Node::standalone("memorySoftLimitBytes=67108864");
    node.start();
    let mut client = node.connect();
    let data = vec![1; 1 << 19];
    let mut count = 0;
    loop {
        let err = client.create(&format!("/{count}"), &data).err;
        if err == QUOTA_EXCEEDED {
            break;
        }
        assert_eq!(err, 0);
        count += 1;
        assert!(count < 4000, "{}", node.log());
    }
    node.await_log("memorySoftLimitBytes");
    assert_eq!(client.set("/0", &data).err, 0);
    for number in 0..count / 2 {
        let body = PathVersionRequest {
            path: format!("/{number}"),
            version: -1,
        };
        let response = client.call(OpCode::Delete, &body.to_vec()).unwrap();
        assert_eq!(response.err, 0);
    }
    node.await_log("accepting creates");
    // The process can cross the limit several times until it has returned the freed memory.
    for number in 0..count / 4 {
        let path = format!("/again-{number}");
        let err = retry(|| Some(client.create(&path, &data).err).filter(|e| *e != QUOTA_EXCEEDED));
        assert_eq!(err, 0);
    }
}
