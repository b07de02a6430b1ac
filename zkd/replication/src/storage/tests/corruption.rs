//! Recovery from corrupt data directories.
//!
//! The numbers refer to the variants in `testdata/storage/K`. Comments give the behavior of Apache
//! ZooKeeper 3.9.3 and 3.8.0, and the reason where zkd differs.

use super::*;

/// Returns the corrupt variant `number` of the clean directory.
fn corrupt_variant(number: &str) -> FaultyDisk {
    let disk = captured_disk("K/base");
    put_dir(&disk, &format!("K/{number}"));
    disk
}

/// Asserts that recovery succeeds at zxid `counter` of epoch 2, with `notes` recovery notes.
fn assert_recovers(disk: &FaultyDisk, counter: i64, notes: usize) -> RecoveredData {
    let (_, recovered) = open(disk).unwrap();
    assert_eq!(recovered.last_zxid, Zxid(0x2_0000_0000 + counter));
    assert_eq!(recovered.notes.len(), notes, "{:?}", recovered.notes);
    recovered
}

/// Asserts that recovery fails with an error that contains `expected`.
fn assert_rejected(disk: &FaultyDisk, expected: &str) {
    let text = open(disk).unwrap_err().to_string();
    assert!(text.contains(expected), "{text}");
}

#[test]
fn corrupt_logs_are_repaired_or_rejected() {
    let newest = "log.200000001";
    assert_recovers(&captured_disk("K/base"), 8, 0);
    // 1 to 3: the last record is truncated, half zeroed, or lacks its end-of-record byte. Both
    // servers start without it; zkd also truncates the file.
    for number in ["01", "02", "03"] {
        let disk = corrupt_variant(number);
        let recovered = assert_recovers(&disk, 7, 1);
        let [RecoveryNote::TornTail { path, offset }] = &recovered.notes[..] else {
            panic!("{:?}", recovered.notes);
        };
        assert_eq!(path, &disk.path(Dir::Log, newest));
        assert_eq!(disk.get(Dir::Log, newest).len() as u64, *offset);
        assert_recovers(&disk, 7, 0);
    }
    // 4: a flipped bit in the middle. 5 and 6: a negative length. All are rejected.
    assert_rejected(&corrupt_variant("04"), "log/log.200000001 at offset ");
    assert_rejected(&corrupt_variant("05"), "a record length of -5");
    assert_rejected(&corrupt_variant("06"), "a record length of -1");
    // 7: the newest log is empty. Apache 3.9 removes it and starts; 3.8 does not start.
    let disk = captured_disk("K/base");
    disk.put(Dir::Log, "log.7000000aa", b"");
    assert_recovers(&disk, 8, 1);
    assert!(!disk.txn_log_names().contains(&"log.7000000aa".to_owned()));
    // 8: a log with only a header. The server starts.
    assert_recovers(&corrupt_variant("08"), 8, 0);
    // 9: a log with half a header. Apache rejects it; zkd starts, because a crash can leave such a
    // file and it held no transaction.
    assert_recovers(&corrupt_variant("09"), 8, 1);
    // 10: a wrong magic number is rejected.
    assert_rejected(
        &corrupt_variant("10"),
        "log/log.200000001 at offset 0: invalid transaction log header",
    );
    // 16: a zxid is missing within an epoch. Apache rejects this since 3.9.4; earlier versions
    // start.
    assert_rejected(&corrupt_variant("16"), "does not follow");
    // 17: an old record is duplicated. Both servers start; Apache applies it again, and zkd skips
    // it.
    let expected = assert_recovers(&captured_disk("K/base"), 8, 0)
        .tree
        .digest();
    let recovered = assert_recovers(&corrupt_variant("17"), 8, 1);
    assert!(matches!(
        recovered.notes[..],
        [RecoveryNote::Repeated { count: 1, .. }]
    ));
    assert_eq!(recovered.tree.digest(), expected);
}

#[test]
fn corrupt_or_missing_snapshots() {
    let expected = assert_recovers(&captured_disk("K/base"), 8, 0)
        .tree
        .digest();
    // 11 and 12: the newest snapshot is truncated or has a flipped bit. Recovery uses an older one
    // and the logs.
    for number in ["11", "12"] {
        let recovered = assert_recovers(&corrupt_variant(number), 8, 1);
        assert_eq!(recovered.snapshot_zxid, Zxid(0x1_0000_0025));
        assert_eq!(recovered.tree.digest(), expected);
    }
    // 13: the newest snapshot has a later zxid in its name than in its contents. Apache trusts the
    // name; zkd uses an older snapshot and the logs.
    let disk = captured_disk("K/base");
    disk.remove(Dir::Snap, "snapshot.100000028").unwrap();
    put_dir(&disk, "K/13");
    let recovered = assert_recovers(&disk, 8, 1);
    assert_eq!(recovered.snapshot_zxid, Zxid(0x1_0000_0025));
    assert_eq!(recovered.tree.digest(), expected);
    // 14: logs without a snapshot are rejected.
    let disk = captured_disk("K/base");
    for file in snapshot::list(&disk).unwrap() {
        disk.remove(Dir::Snap, &file.name).unwrap();
    }
    assert_rejected(&disk, "No snapshot found, but there are log entries");
    // 15: neither logs nor snapshots. Apache starts with an empty tree, which loses the ensemble's
    // data if a majority does so. zkd starts, but does not vote until the operator confirms the
    // empty database.
    for (_, name) in txn_log::list(&disk).unwrap() {
        disk.remove(Dir::Log, &name).unwrap();
    }
    let (_, recovered) = open(&disk).unwrap();
    assert_eq!(recovered.last_zxid, Zxid::NONE);
    assert!(matches!(
        recovered.notes[..],
        [RecoveryNote::NoDatabase { lost: true, .. }]
    ));
    let confirmed = StorageOptions {
        initialize: true,
        ..options()
    };
    let (_, recovered) = Storage::open(disk, confirmed).unwrap();
    assert_eq!((recovered.last_zxid, recovered.notes), (Zxid::ZERO, vec![]));
}

#[test]
fn corrupt_or_missing_epochs() {
    // 18: `currentEpoch` is older than the history. If `acceptedEpoch` is not, a learner
    // synchronization was interrupted, and zkd starts although Apache does not. If both are older,
    // the directory is rejected.
    let recovered = assert_recovers(&corrupt_variant("18"), 8, 1);
    assert_eq!(recovered.current_epoch, Epoch(1));
    let foreign = corrupt_variant("18");
    foreign.put(Dir::Snap, "acceptedEpoch", b"1");
    assert_rejected(
        &foreign,
        "currentEpoch: contains 1 but the history ends at 0x200000008",
    );
    // 20: `acceptedEpoch` is less than `currentEpoch`. 23: an epoch file is empty. Both are
    // rejected.
    assert_rejected(
        &corrupt_variant("20"),
        "acceptedEpoch: contains 1, which is less than currentEpoch 2",
    );
    assert_rejected(
        &corrupt_variant("23"),
        "currentEpoch at offset 0: contains \"\"",
    );
    // 21 and 22: one epoch file is missing. The server starts and writes it.
    for name in ["currentEpoch", "acceptedEpoch"] {
        let disk = captured_disk("K/base");
        disk.remove(Dir::Snap, name).unwrap();
        assert_recovers(&disk, 8, 0);
        assert_eq!(disk.get(Dir::Snap, name), b"2");
    }
    // 24: an epoch file ends with a newline. The server starts.
    assert_recovers(&corrupt_variant("24"), 8, 0);
}

/// Flips every bit of every record, and checks that recovery detects it.
#[test]
fn no_flipped_bit_goes_unnoticed() {
    let disk = captured_disk("K/base");
    let name = "log.200000001";
    let bytes = disk.get(Dir::Log, name);
    let end = raw_records(&disk, name)
        .last()
        .map(|record| usize::try_from(record.offset).unwrap() + record.txn.len() + 13)
        .unwrap();
    for bit in 0..end * 8 {
        // Readers ignore bytes 4 to 15 of the header.
        if (32..128).contains(&bit) {
            continue;
        }
        let mut bytes = bytes.clone();
        bytes[bit / 8] ^= 1 << (bit % 8);
        disk.put(Dir::Log, name, &bytes);
        match open(&disk) {
            Err(StorageError::Corrupt { path, .. }) => {
                assert_eq!(path, disk.path(Dir::Log, name));
            }
            Err(e) => panic!("bit {bit}: {e}"),
            // A flip at the end of the last record is indistinguishable from a torn write.
            Ok((_, recovered)) => {
                assert!(
                    matches!(recovered.notes[..], [RecoveryNote::TornTail { .. }]),
                    "bit {bit}: {:?}",
                    recovered.notes
                );
                assert_eq!(recovered.last_zxid, Zxid(0x2_0000_0007), "bit {bit}");
            }
        }
    }
}
