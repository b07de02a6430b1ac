//! Tests of voters whose data comes from Apache ZooKeeper, and differs on some of them.

use zkd_proto::record::txn::{SetDataTxn, TxnHeader};
use zkd_state::quorum::View;

use super::*;

/// Time in ms for a few heartbeats and a SNAP.
const SETTLE_MS: u64 = 2_000;

/// Returns `count` voters with Apache's data, whose last one leads. The root znode of those that
/// `is_diverged` selects has a value.
fn migrated(count: i64, is_diverged: impl Fn(i64) -> bool) -> Ensemble {
    let line = |sid| format!("server.{sid}=10.0.0.{sid}:2888:3888:participant\n");
    let view = View::parse(&String::from_iter((1..=count).map(line))).unwrap();
    let mut zk = Ensemble::with(count, |config, _| config.view = view.clone());

    for sid in 1..=count {
        zk.server(sid).set_apache_data(true);
        if is_diverged(sid) {
            let _ = zk.server(sid).tree().write().apply(&set_root(), &mut ());
        }
    }
    zk.run(SETTLE_MS);
    assert_eq!(zk.peer(1).leader(), Some(ServerId(count)));
    zk
}

fn set_root() -> TxnRecord {
    let header = TxnHeader {
        client_id: SessionId::NONE,
        cxid: Xid(0),
        zxid: Zxid::new(Epoch(1), 1),
        time: 0,
        kind: OpCode::SetData.code(),
    };
    let txn = Txn::SetData(SetDataTxn {
        path: "/".to_owned(),
        data: Some(Bytes::from_static(b"diverged")),
        version: 1,
    });
    TxnRecord {
        header,
        txn,
        digest: None,
    }
}

/// Commits a write, and returns the servers that are diverged afterwards.
fn diverged_after_write(zk: &mut Ensemble) -> Vec<i64> {
    zk.connect(1, 60_000);
    zk.run(SETTLE_MS);

    let has_value = |sid: &i64| {
        assert!(zk.server(*sid).is_serving());
        let tree = zk.server(*sid).tree().read();
        tree.node("/").unwrap().data() == Some(b"diverged")
    };
    zk.peers.keys().copied().filter(has_value).collect()
}

#[test]
fn a_voter_copies_its_leader_exactly_if_a_quorum_matches_that() {
    for count in [3, 4, 5] {
        for agreeing in 1..=count {
            let is_like_leader = |sid| sid > count - agreeing;
            let mut zk = migrated(count, is_like_leader);

            let is_quorum = agreeing > count / 2;
            let expected = (1..=count).filter(|sid| is_quorum || is_like_leader(*sid));
            assert_eq!(diverged_after_write(&mut zk), Vec::from_iter(expected));
            for sid in 1..=count {
                let binding_epoch = if is_quorum { Epoch(2) } else { Epoch::NONE };
                assert_eq!(zk.server(sid).zkd_epoch(), binding_epoch);
            }
        }
    }
}

#[test]
fn a_diverged_leader_is_repaired_after_it_steps_down() {
    let mut zk = migrated(3, |sid| sid == 3);
    assert_eq!(diverged_after_write(&mut zk), [3]);

    zk.step(3, Input::HandOver);
    zk.run(SETTLE_MS);
    assert_eq!(diverged_after_write(&mut zk), [0; 0]);
}
