//! Tests of internal server state: concurrent reconnects, digest mismatches and
//! `/zookeeper/config`.

mod backpressure;
mod harness;
mod pings;
mod reads;
mod sessions;

use zkd_proto::ids::{Xid, Zxid};
use zkd_proto::record::opcode::OpCode;
use zkd_proto::record::txn::{CreateSessionTxn, Txn, TxnDigest, TxnHeader, TxnRecord};

use self::harness::{TestServer, create, frame, path_watch};
use super::*;
use crate::tree::digest;

struct NoopWaker;

impl Waker for NoopWaker {
    fn wake(&self) {}
}

#[test]
fn concurrent_reconnects_leave_one_connection() {
    let server = ZkServer::new(ServerOptions::default(), Instant(0));
    server.start_serving(ServerState::Following);
    let session = SessionId(7);
    let phase = ConnectionPhase::Handshaking {
        reattach: true,
        has_read_only: true,
    };
    // Both connections have already checked for an existing connection of the session.
    let connections = [1, 2].map(|id| connect(&server, id).unwrap());
    for cnxn in &connections {
        assert!(server.bind_session(cnxn, session, 4000, phase));
    }
    let phases = connections.map(|cnxn| cnxn.state().phase);
    assert_eq!(phases, [ConnectionPhase::Closing, phase]);
}

#[test]
fn digest_mismatch_persists_until_tree_is_accepted_or_replaced() {
    let server = ZkServer::new(ServerOptions::default(), Instant(0));
    // Digests are checked even on a leader that accepts no clients.
    server.start_leading_without_clients();
    assert!(server.is_tree_committed() && !server.is_serving());
    let mut record = TxnRecord {
        header: TxnHeader {
            client_id: SessionId(1),
            cxid: Xid(0),
            zxid: Zxid(1),
            time: 0,
            kind: OpCode::CreateSession.code(),
        },
        txn: Txn::CreateSession(CreateSessionTxn { timeout_ms: 10_000 }),
        digest: Some(TxnDigest {
            version: digest::VERSION,
            tree_digest: server.tree().read().digest(),
        }),
    };
    server
        .apply(&[Delivery::Txn((&record).into())], Now::default())
        .unwrap();
    assert!(!server.is_diverged());
    record.header.zxid = Zxid(2);
    record.digest.as_mut().unwrap().tree_digest += 1;
    assert!(server.can_snapshot());
    server
        .apply(&[Delivery::Txn((&record).into())], Now::default())
        .unwrap();
    assert!(server.is_diverged() && !server.can_snapshot());
    server.disregard_digests();
    assert!(server.is_diverged() && server.can_snapshot());
    server.clear_digest_mismatch();
    assert!(!server.is_diverged());
    record.header.zxid = Zxid(3);
    server
        .apply(&[Delivery::Txn((&record).into())], Now::default())
        .unwrap();
    assert!(server.is_diverged());
    server.replace_tree(DataTree::new());
    assert!(!server.is_diverged());
}

fn config(server: &ZkServer) -> (Vec<u8>, i32, i64) {
    let tree = server.tree().read();
    let node = tree
        .node("/zookeeper/config")
        .expect("every tree has the config znode");
    let text = node.data().unwrap_or_default().to_vec();
    (text, node.stat().version, node.stat().mzxid.0)
}

#[test]
fn config_node_is_written_to_every_tree() {
    let server = ZkServer::new(ServerOptions::default(), Instant(0));
    assert_eq!(config(&server), (Vec::new(), 0, 0));
    server.set_config_node("server.1=h:1:2:participant\nversion=7".to_owned(), 7, 99);
    let expected = (b"server.1=h:1:2:participant\nversion=7".to_vec(), -1, 7);
    server.start_serving(ServerState::Following);
    assert_eq!(config(&server), expected);
    let digest = DataTree::new().digest();
    server.replace_tree(DataTree::new());
    server.start_serving(ServerState::Following);
    assert_eq!(config(&server), expected);
    assert_eq!(
        server.tree().read().digest(),
        digest,
        "the config znode is excluded from the digest"
    );
}

fn connect(server: &ZkServer, id: u64) -> Result<Arc<ServerCnxn>, ConnectError> {
    let peer = IpAddr::from([127, 0, 0, 1]);
    server.register_connection(ConnId(id), peer, Arc::new(NoopWaker), Instant(0))
}

#[test]
fn per_address_limit_is_enforced_and_released() {
    let options = ServerOptions {
        max_client_cnxns: 1,
        ..ServerOptions::default()
    };
    let server = ZkServer::new(options, Instant(0));
    assert!(connect(&server, 1).is_ok());
    let error = connect(&server, 2).err().unwrap();
    assert!(error.to_string().contains("address has 1"));
    server.unregister_connection(ConnId(1));
    assert!(server.registry.lock().by_address.is_empty());
}

#[test]
fn register_fails_if_connection_closed_or_server_stopped() {
    for (is_shut, serves) in [(true, true), (false, false)] {
        let server = ZkServer::new(ServerOptions::default(), Instant(0));
        let cnxn = connect(&server, 1).unwrap();
        if is_shut {
            cnxn.shut_down();
        }
        if serves {
            server.start_serving(ServerState::Following);
        }
        assert!(!server.bind_session(&cnxn, SessionId(7), 4000, ConnectionPhase::Serving));
    }
}

#[test]
fn session_id_zero_is_skipped() {
    let server = ZkServer::new(ServerOptions::default(), Instant(0));
    server.next_session.store(-1, Ordering::Relaxed);
    assert_eq!([0; 2].map(|_| server.allocate_session().0), [-1, 1]);
}

#[test]
fn a_request_after_the_end_of_the_lease_closes_the_connection() {
    let server = ZkServer::new(ServerOptions::default(), Instant(0));
    server.start_serving(ServerState::Following);
    let cnxn = connect(&server, 1).unwrap();
    assert!(server.bind_session(&cnxn, SessionId(7), 8000, ConnectionPhase::Serving));
    cnxn.touch().bind_session(SessionId(7), 8000);
    cnxn.touch().renew_lease(Instant(0));
    server.leases().set_enforced(true);
    server.leases().confirm_touches_up_to(Instant(7400));
    let now = Now {
        instant: Instant(7500),
        wall_ms: 0,
    };
    let mut ping = bytes::BytesMut::from(&[8, -2, 11].map(i32::to_be_bytes).concat()[..]);
    let mut out = Vec::new();
    cnxn.on_bytes(&server, &mut ping, now, &mut Vec::new());
    assert!(cnxn.take_output(&mut out).close && out.is_empty());
    assert_eq!(server.metrics().lease_expired_count.count(), 1);
}

#[test]
fn config_node_keeps_its_mtime_only_for_the_same_dynamic_configuration() {
    for (stored_version, text, version, mtime) in [
        (7, "old", 7, 1),
        (7, "new", 7, 2),
        (7, "old", 8, 2),
        (0, "old", 0, 2),
    ] {
        let server = ZkServer::new(ServerOptions::default(), Instant(0));
        (server.tree().write()).set_config_node(b"old", stored_version, 1);
        server.set_config_node(text.to_owned(), version, 2);
        server.start_serving(ServerState::Following);
        assert_eq!(config(&server), (text.as_bytes().to_vec(), -1, version));
        let tree = server.tree().read();
        assert_eq!(
            tree.node(zkd_proto::path::CONFIG).unwrap().stat().mtime,
            mtime
        );
    }
}

#[test]
fn writes_events_and_processed_input_are_counted() {
    let mut s = TestServer::new();
    let c = s.connect();
    let before = s.server.activity(s.now.instant).connections[0].counts;
    let watch = frame(OpCode::Exists, &path_watch("/a", true));
    let requests = [watch, frame(OpCode::Create, &create("/a", 0, 0))].concat();
    // The last frame is incomplete.
    s.send(&c, &[&requests[..], &requests[..5]].concat());
    s.commit_all();
    let after = s.server.activity(s.now.instant).connections[0].counts;
    let received = after.received_bytes - before.received_bytes;
    assert_eq!(received, requests.len() as u64);
    assert_eq!((after.writes, after.events), (1, 1));
    let namespaces = s.server.metrics().namespaces.by_label(str::to_owned);
    assert_eq!(namespaces["a"].writes.value().cnt, 1);
}

#[test]
fn same_writes_yield_the_same_digest_on_every_server() {
    let digests = [1, 2, 3].map(|id| {
        let mut s = TestServer::with(|it| it.server_id.0 = id);
        let c = s.connect();
        for n in 0..40 {
            s.call(&c, OpCode::Create, &create(&format!("/{n}"), 0, 0));
        }
        s.server.tree().read().digest()
    });
    assert_eq!(digests, [digests[0]; 3]);
}
