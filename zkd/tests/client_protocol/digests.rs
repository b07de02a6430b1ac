//! Tests that a server reports a digest mismatch between its data tree and the leader's.

use zkd::event::ServerState;
use zkd::ids::{SessionId, Xid, Zxid};
use zkd::record::opcode::OpCode;
use zkd::record::txn::{CreateSessionTxn, Txn, TxnDigest, TxnHeader, TxnRecord};
use zkd_proto::time::{Instant, Now};
use zkd_state::pipeline::{Delivery, ServerOptions, ZkServer};

fn session_txn(zxid: i64, tree_digest: i64) -> Delivery {
    let record = TxnRecord {
        header: TxnHeader {
            client_id: SessionId(zxid),
            cxid: Xid(0),
            zxid: Zxid(zxid),
            time: 0,
            kind: OpCode::CreateSession.code(),
        },
        txn: Txn::CreateSession(CreateSessionTxn { timeout_ms: 10_000 }),
        digest: Some(TxnDigest {
            version: 2,
            tree_digest,
        }),
    };
    Delivery::Txn((&record).into())
}

#[test]
fn digest_mismatches_are_counted_while_serving_and_logged_once() {
    let log = tempfile::NamedTempFile::new().unwrap();
    let to_log = tracing_subscriber::fmt().with_writer(log.reopen().unwrap());
    let _log_guard = tracing::subscriber::set_default(to_log.finish());
    let server = ZkServer::new(ServerOptions::default(), Instant(1));
    let correct = server.tree().read().digest();
    let mismatches = || server.metrics().digest_mismatches_count.count();
    // Mismatches do not count during learner synchronization, because the tree may be fuzzy.
    server
        .apply(&[session_txn(1, correct + 1)], Now::default())
        .unwrap();
    assert_eq!(mismatches(), 0);
    server.start_serving(ServerState::Following);
    server
        .apply(&[session_txn(2, correct)], Now::default())
        .unwrap();
    assert_eq!(mismatches(), 0);
    server
        .apply(
            &[3, 4, 5].map(|zxid| session_txn(zxid, correct + 1)),
            Now::default(),
        )
        .unwrap();
    assert_eq!(mismatches(), 3);
    let log = std::fs::read_to_string(log).unwrap();
    assert_eq!(log.matches("First digest mismatch").count(), 1, "{log}");
}
