//! Tests of internal server state: concurrent reconnects, digest mismatches and
//! `/zookeeper/config`.

use super::*;
use crate::ids::Xid;
use crate::ids::Zxid;
use crate::record::opcode::OpCode;
use crate::record::txn::{CreateSessionTxn, Txn, TxnDigest, TxnHeader, TxnRecord};
use crate::tree::digest;

struct Silent;

impl Waker for Silent {
    fn wake(&self) {}
}

#[test]
fn of_two_that_come_with_one_session_at_the_same_time_one_is_closed() {
    let server = ZkServer::new(ServerOptions::default(), Instant(0));
    server.start_serving(ServerState::Following);
    let session = SessionId(7);
    let phase = Phase::Waiting {
        reattach: true,
        says_read_only: true,
    };
    // Both connections have already checked for an existing connection of the session.
    let came = [1, 2].map(|id| from_here(&server, id).unwrap());
    for cnxn in &came {
        assert!(server.register(cnxn, session, 4000, phase));
    }
    let phases = came.map(|cnxn| cnxn.lane().lock().phase);
    assert_eq!(phases, [Phase::Over, phase]);
}

#[test]
fn a_tree_that_differs_is_known_until_another_one_takes_its_place() {
    let server = ZkServer::new(ServerOptions::default(), Instant(0));
    // Digests are checked even on a leader that accepts no clients.
    server.start_leading_only();
    assert!(server.is_settled() && !server.is_serving());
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
    server.apply(&[Delivery::Txn(record.clone())], Now::default());
    assert!(!server.is_diverged());
    record.header.zxid = Zxid(2);
    record.digest.as_mut().unwrap().tree_digest += 1;
    assert!(server.is_worth_keeping());
    server.apply(&[Delivery::Txn(record.clone())], Now::default());
    assert!(server.is_diverged() && !server.is_worth_keeping());
    server.disregard_digests();
    assert!(server.is_diverged() && server.is_worth_keeping());
    server.accept_tree();
    assert!(!server.is_diverged());
    record.header.zxid = Zxid(3);
    server.apply(&[Delivery::Txn(record)], Now::default());
    assert!(server.is_diverged());
    server.replace_tree(DataTree::new());
    assert!(!server.is_diverged());
}

fn config(server: &ZkServer) -> (Vec<u8>, i32, i64) {
    let tree = server.tree().read();
    let node = tree.node("/zookeeper/config").expect("every tree has the config znode");
    let text = node.data().unwrap_or_default().to_vec();
    (text, node.stat().version, node.stat().mzxid.0)
}

#[test]
fn members_are_shown_in_every_tree() {
    let server = ZkServer::new(ServerOptions::default(), Instant(0));
    assert_eq!(config(&server), (Vec::new(), 0, 0));
    server.show_members("server.1=h:1:2:participant\nversion=7".to_owned(), 7, 99);
    let shown = (b"server.1=h:1:2:participant\nversion=7".to_vec(), -1, 7);
    server.start_serving(ServerState::Following);
    assert_eq!(config(&server), shown);
    let digest = DataTree::new().digest();
    server.replace_tree(DataTree::new());
    server.start_serving(ServerState::Following);
    assert_eq!(config(&server), shown);
    assert_eq!(server.tree().read().digest(), digest, "the config znode is excluded from the digest");
}

fn from_here(server: &ZkServer, id: u64) -> Result<Arc<ServerCnxn>, Refusal> {
    let peer = IpAddr::from([127, 0, 0, 1]);
    server.open(ConnId(id), peer, Arc::new(Silent), Instant(0))
}

#[test]
fn an_address_is_told_its_limit_and_forgotten_with_its_last_connection() {
    let options = ServerOptions {
        max_client_cnxns: 1,
        ..ServerOptions::default()
    };
    let server = ZkServer::new(options, Instant(0));
    assert!(from_here(&server, 1).is_ok());
    let refusal = from_here(&server, 2).err().unwrap();
    assert!(refusal.to_string().contains("address has 1"));
    server.close(ConnId(1));
    assert!(server.registry.lock().by_address.is_empty());
}

#[test]
fn a_connection_gets_no_session_once_it_or_the_serving_has_ended() {
    for (is_shut, serves) in [(true, true), (false, false)] {
        let server = ZkServer::new(ServerOptions::default(), Instant(0));
        let cnxn = from_here(&server, 1).unwrap();
        if is_shut {
            cnxn.shut();
        }
        if serves {
            server.start_serving(ServerState::Following);
        }
        assert!(!server.register(&cnxn, SessionId(7), 4000, Phase::Serving));
    }
}

#[test]
fn no_session_has_the_id_that_means_none() {
    let server = ZkServer::new(ServerOptions::default(), Instant(0));
    server.next_session.store(-1, Ordering::Relaxed);
    assert_eq!([0; 2].map(|_| server.allocate_session().0), [-1, 1]);
}

#[test]
fn a_request_after_a_long_silence_waits_for_a_renewal() {
    let server = ZkServer::new(ServerOptions::default(), Instant(0));
    server.start_serving(ServerState::Following);
    let cnxn = from_here(&server, 1).unwrap();
    assert!(server.register(&cnxn, SessionId(7), 8000, Phase::Serving));
    cnxn.touch().assign(SessionId(7), 8000);
    cnxn.touch().renew_lease(Instant(0));
    server.leases().set_enforced(true);
    server.leases().confirm(Instant(7400));
    let now = Now {
        instant: Instant(7500),
        wall_ms: 0,
    };
    let mut ping = bytes::BytesMut::from(&[8, -2, 11].map(i32::to_be_bytes).concat()[..]);
    let mut is_answered = || {
        let mut out = Vec::new();
        cnxn.on_bytes(&server, &mut ping, now, &mut Vec::new());
        assert!(!cnxn.take_output(&mut out).close);
        !out.is_empty()
    };
    assert!(!is_answered());
    assert_eq!(server.touches().take().len(), 1);
    cnxn.touch().renew_lease(now.instant);
    assert!(is_answered());
}
