//! Tests of log truncation and of installing a leader's snapshot.

use zkd_proto::record::txn::ErrorTxn;

use super::*;

/// Compares the result with what Apache ZooKeeper's TRUNC left of the same directory.
#[test]
fn truncation_matches_apache() {
    let disk = captured_disk("L-393/before-trunc-s3");
    let apache = captured_disk("L-393/after-trunc-s3");
    let (mut storage, before) = open(&disk).unwrap();
    assert_eq!(before.last_zxid, Zxid(0x1_0000_002b));
    let recovered = storage.truncate(Zxid(0x1_0000_0029)).unwrap();
    assert_eq!(recovered.last_zxid, Zxid(0x1_0000_0029));
    assert_eq!(recovered.tree.last_processed_zxid(), Zxid(0x1_0000_0029));
    let name = "log.100000001";
    assert!(disk.get(Dir::Log, name) == apache.get(Dir::Log, name));
    // The next transaction starts a new file, and the history is contiguous again.
    let next = txn(0x2_0000_0001);
    storage.append(Zxid(0x2_0000_0001), &next).unwrap();
    storage.set_accepted_epoch(Epoch(2)).unwrap();
    storage.sync().unwrap();
    storage.set_current_epoch(Epoch(2)).unwrap();
    assert_eq!(disk.txn_log_names(), [name, "log.200000001"]);
    assert_eq!(recover_clean(&disk).last_zxid, Zxid(0x2_0000_0001));
}

/// Truncates at every transaction in every file of a history, to catch off-by-one errors.
#[test]
fn truncation_keeps_exactly_the_txns_up_to_the_target() {
    let zxids: Vec<_> = {
        let disk = captured_disk("A-393/s2");
        txn_log::list(&disk)
            .unwrap()
            .iter()
            .flat_map(|(_, name)| raw_records(&disk, name))
            .map(|record| record.zxid)
            .collect()
    };
    for (at, to) in zxids.iter().enumerate() {
        let disk = captured_disk("A-393/s2");
        let (mut storage, _) = open(&disk).unwrap();
        let recovered = storage.truncate(*to).unwrap();
        assert_eq!(recovered.last_zxid, *to);
        let left: Vec<_> = txn_log::list(&disk)
            .unwrap()
            .iter()
            .flat_map(|(_, name)| raw_records(&disk, name))
            .map(|record| record.zxid)
            .collect();
        assert_eq!(left, zxids[..=at]);
        assert!(snapshot::list(&disk).unwrap().iter().all(|f| f.zxid <= *to));
        drop(storage);
        let again = recover_clean(&disk);
        assert_eq!(again.last_zxid, *to);
        assert_eq!(again.tree.digest(), recovered.tree.digest());
    }
}

/// The caller can detect the unknown zxid from the returned `last_zxid`.
#[test]
fn truncation_to_an_unknown_zxid_removes_nothing() {
    let disk = captured_disk("A-393/s2");
    let (mut storage, before) = open(&disk).unwrap();
    let names = (disk.txn_log_names(), disk.names(Dir::Snap));
    for unknown in [0x2_0000_00ff, -5] {
        let recovered = storage.truncate(Zxid(unknown)).unwrap();
        assert_eq!(recovered.last_zxid, before.last_zxid);
        assert_eq!(recovered.tree.digest(), before.tree.digest());
        assert_eq!((disk.txn_log_names(), disk.names(Dir::Snap)), names);
    }
    assert_eq!(recover_clean(&disk).last_zxid, before.last_zxid);
}

/// Returns a log of 9 transactions, and a tree with those up to `applied`.
fn log_nine_txns(applied: i64) -> (FaultyDisk, Storage<FaultyDisk>, DataTree) {
    let disk = FaultyDisk::with_unique_device_id();
    let (mut storage, _) = open(&disk).unwrap();
    let mut tree = DataTree::new();
    for zxid in 1..=9 {
        let bytes = txn(zxid);
        storage.append(Zxid(zxid), &bytes).unwrap();
        if zxid <= applied {
            let _ = tree.apply(&TxnRecord::from_slice(&bytes).unwrap(), &mut ());
        }
    }
    storage.sync().unwrap();
    (disk, storage, tree)
}

/// A fuzzy snapshot that was being written when a role ended may contain uncommitted transactions,
/// although its name is a committed zxid.
#[test]
fn truncation_skips_a_snapshot_with_later_txns() {
    let (disk, mut storage, tree) = log_nine_txns(9);
    let mut writer = SnapshotWriter::begin(disk.clone(), Zxid(4), Compression::None).unwrap();
    let mut body = Vec::new();
    assert!(zkd_state::tree::SnapshotCursor::new().next_chunk(&tree, &mut body, 1000));
    writer.write_chunk(&body).unwrap();
    let digest = Some((Zxid(9), tree.digest()));
    writer.finish(digest, Some(Zxid(9)), true).unwrap();
    let recovered = storage.truncate(Zxid(6)).unwrap();
    assert_eq!(recovered.last_zxid, Zxid(6));
    for tree in [recovered.tree, recover_clean(&disk).tree] {
        assert!(tree.node("/n6").is_some() && tree.node("/n7").is_none());
    }
}

/// Installing a leader's snapshot permanently removes the transactions that this server logged
/// after it.
#[test]
fn installed_snapshot_removes_later_txns() {
    let (disk, mut storage, tree) = log_nine_txns(4);
    storage.write_snapshot(&tree).unwrap();
    assert_eq!(recover_clean(&disk).last_zxid, Zxid(4));
    assert_eq!(raw_records(&disk, "log.1").len(), 4);
    storage.set_accepted_epoch(Epoch(1)).unwrap();
    storage.set_current_epoch(Epoch(1)).unwrap();
    storage
        .append(Zxid(0x1_0000_0001), &txn(0x1_0000_0001))
        .unwrap();
    storage.sync().unwrap();
    let recovered = Storage::open(disk.clone(), small_options()).unwrap().1;
    assert_eq!(recovered.last_zxid, Zxid(0x1_0000_0001));
    assert!(recovered.tree.node("/n4").is_some() && recovered.tree.node("/n5").is_none());
}

/// A leader's tree may be ahead of its transaction stream, and a log that starts with one of the
/// resent transactions may already exist.
#[test]
fn txns_in_an_installed_snapshot_are_not_logged_again() {
    let (disk, storage, tree) = log_nine_txns(9);
    drop(storage);
    for first in [10, 12] {
        let (mut storage, _) = open(&disk).unwrap();
        for zxid in first..first + 2 {
            storage.append(Zxid(zxid), &txn(zxid)).unwrap();
        }
        storage.sync().unwrap();
    }
    let mut newer = tree;
    for zxid in 10..14 {
        let _ = newer.apply(&TxnRecord::from_slice(&txn(zxid)).unwrap(), &mut ());
    }
    let (mut storage, _) = open(&disk).unwrap();
    storage.write_snapshot(&newer).unwrap();
    for zxid in 12..16 {
        storage.append(Zxid(zxid), &txn(zxid)).unwrap();
    }
    storage.sync().unwrap();
    assert_eq!(disk.txn_log_names(), ["log.1", "log.a", "log.c", "log.e"]);
    let recovered = recover_clean(&disk.copy_after_power_loss(0));
    assert_eq!((recovered.last_zxid, recovered.replayed), (Zxid(15), 2));
    // After a truncation to the snapshot's zxid, later transactions are logged again.
    assert_eq!(storage.truncate(Zxid(13)).unwrap().last_zxid, Zxid(13));
    storage.append(Zxid(14), &txn(14)).unwrap();
    storage.sync().unwrap();
    assert_eq!(recover_clean(&disk).last_zxid, Zxid(14));
}

/// An Apache leader gives an undecodable request the zxid of the previous transaction, and both are
/// logged. The second is an error transaction; every server has applied the first.
#[test]
fn first_of_two_txns_with_one_zxid_wins() {
    let disk = FaultyDisk::with_unique_device_id();
    let (mut storage, _) = open(&disk).unwrap();
    storage.append(Zxid(1), &txn(1)).unwrap();
    let mut second = TxnRecord::from_slice(&txn(1)).unwrap();
    second.header.kind = zkd_proto::record::opcode::OpCode::Error.code();
    second.txn = Txn::Error(ErrorTxn { code: -5 });
    storage.append(Zxid(1), &second.to_vec()).unwrap();
    storage.append(Zxid(2), &txn(2)).unwrap();
    storage.sync().unwrap();
    let recovered = open(&disk).unwrap().1;
    assert_eq!(recovered.last_zxid, Zxid(2));
    assert!(recovered.tree.node("/n1").is_some());
    let has_duplicate = matches!(
        recovered.notes[..],
        [RecoveryNote::Repeated { count: 1, .. }]
    );
    assert!(has_duplicate && recovered.untrusted.is_none());
}

#[test]
fn truncation_uses_a_snapshot_that_ends_exactly_at_the_target() {
    let (disk, mut storage, tree) = log_nine_txns(5);
    write_database(&disk, &tree).unwrap();
    let recovered = storage.truncate(Zxid(5)).unwrap();
    assert_eq!((recovered.snapshot_zxid, recovered.replayed), (Zxid(5), 0));
}

#[test]
fn truncation_without_force_sync_neither_fsyncs_nor_writes_a_marker() {
    let disk = FaultyDisk::default();
    let options = StorageOptions {
        force_sync: false,
        ..options()
    };
    let (mut storage, _) = Storage::open(disk.clone(), options).unwrap();
    for zxid in 1..=2 {
        storage.append(Zxid(zxid), &txn(zxid)).unwrap();
    }
    disk.fail_after_n_fsyncs(0);
    assert_eq!(storage.truncate(Zxid(1)).unwrap().last_zxid, Zxid(1));
    assert_eq!(disk.names(Dir::Log), ["log.1"]);
}
