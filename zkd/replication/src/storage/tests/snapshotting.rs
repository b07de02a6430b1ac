//! Tests of when a snapshot is due, and of writing and reading one in steps.

use zkd_proto::record::data::Acl;
use zkd_proto::record::opcode::OpCode;
use zkd_proto::record::txn::CreateSessionTxn;

use super::*;
use crate::storage::worker::{FuzzySnapshot, SnapshotStep};

/// Returns a tree with 100 sessions and 100 znodes, each with `data_bytes` and its own ACL.
fn populated_tree(data_bytes: usize) -> DataTree {
    let mut tree = DataTree::new();
    for number in 1..=100 {
        let mut acl = Acl::open();
        acl[0].id.id = Some(format!("user{number}"));
        let session = Txn::CreateSession(CreateSessionTxn { timeout_ms: 10_000 });
        let znode = Txn::Create(CreateTxn {
            path: format!("/n{number}"),
            data: Some(vec![7; data_bytes].into()),
            acl: Some(acl),
            ephemeral: false,
            parent_cversion: -1,
        });
        for (kind, txn) in [(OpCode::CreateSession, session), (OpCode::Create, znode)] {
            let header = TxnHeader {
                client_id: SessionId(number),
                cxid: Xid(1),
                zxid: tree.last_processed_zxid().next().unwrap(),
                time: number,
                kind: kind.code(),
            };
            let record = TxnRecord {
                header,
                txn,
                digest: None,
            };
            let _ = tree.apply(&record, &mut ());
        }
    }
    tree
}

#[test]
fn the_estimated_snapshot_size_is_within_1_percent() {
    let (disk, tree) = (FaultyDisk::default(), populated_tree(100));
    let name = write_database(&disk, &tree).unwrap();
    let size = disk.get(Dir::Snap, &name).len() as u64;
    let estimate = snapshot_bytes(&tree);
    assert!(estimate.abs_diff(size) < size / 100, "{estimate} {size}");
}

#[test]
fn a_large_tree_postpones_a_snapshot_only_if_snapshots_scale() {
    let tree = RwLock::new(populated_tree(100));
    for scales_snapshots in [false, true] {
        let options = StorageOptions {
            scales_snapshots,
            ..small_options()
        };
        let (mut storage, _) = Storage::open(FaultyDisk::default(), options).unwrap();
        for zxid in 1..=i64::from(storage.options().snap_count) {
            storage.append(Zxid(zxid), &txn(zxid)).unwrap();
        }
        let is_due = storage.poll_schedule(&tree) == Some(DueAction::TakeSnapshot);
        assert_eq!(is_due, !scales_snapshots);
    }
}

#[test]
fn a_restart_does_not_change_when_a_snapshot_is_due() {
    let options = StorageOptions {
        snap_size_limit_bytes: 10_000,
        ..options()
    };
    let [with_restart, without] = [Some(30), None].map(|restart_after| {
        let disk = FaultyDisk::default();
        let start = || Storage::open(disk.clone(), options.clone()).unwrap().0;
        let (mut storage, mut zxid) = (start(), 0);
        while !storage.snapshot_due() {
            zxid += 1;
            storage.append(Zxid(zxid), &txn(zxid)).unwrap();
            if restart_after == Some(zxid) {
                storage.close().unwrap();
                storage = start();
            }
        }
        zxid
    });
    assert_eq!(with_restart, without);
}

#[test]
fn a_snapshot_of_an_unwanted_or_replaced_tree_is_removed() {
    let [tree, replacement] = [0, 0].map(|bytes| RwLock::new(populated_tree(bytes)));
    for (next_tree, is_wanted) in [(&tree, false), (&replacement, true)] {
        let disk = FaultyDisk::default();
        let mut fuzzy = FuzzySnapshot::begin(disk.clone(), Zxid(1), Compression::None).unwrap();
        let step = fuzzy.step(&tree, 1, || true).unwrap();
        assert_eq!(step, SnapshotStep::InProgress);
        let step = fuzzy.step(next_tree, 1000, || is_wanted).unwrap();
        assert_eq!(step, SnapshotStep::Abandoned);
        assert_eq!(disk.names(Dir::Snap), [""; 0]);
    }
}

#[test]
fn a_snapshot_is_fsynced_in_steps_and_removed_if_that_fails() {
    let disk = FaultyDisk::default();
    let mut fuzzy = FuzzySnapshot::begin(disk.clone(), Zxid(1), Compression::None).unwrap();
    assert!(!fuzzy.fsync_if_unsynced_reaches(1000).unwrap());
    assert!(fuzzy.fsync_if_unsynced_reaches(0).unwrap());
    assert_eq!(disk.sync_count(), 1);
    disk.fail_after_n_fsyncs(0);
    fuzzy.fsync_if_unsynced_reaches(0).unwrap_err();
    assert_eq!(disk.names(Dir::Snap), [""; 0]);
}

#[test]
fn free_memory_is_checked_at_intervals_while_a_snapshot_is_read() {
    let disk = FaultyDisk::default();
    let name = write_database(&disk, &populated_tree(20_000)).unwrap();
    for (passing_checks, fits) in [(1, false), (20, true)] {
        let mut checks = 0..passing_checks;
        let read = read_snapshot_if_it_fits(&disk, &name, || checks.next().is_some());
        assert_eq!(read.unwrap().is_some(), fits, "{passing_checks}");
    }
}
