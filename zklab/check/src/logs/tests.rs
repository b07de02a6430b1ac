//! Tests of the comparison of transaction logs.

use zkd_proto::jute::Record;
use zkd_proto::record::txn::{ErrorTxn, SetDataTxn, TxnHeader};
use zkd_replication::storage::{Storage, StorageOptions};

use super::*;

fn record(zxid: i64, txn: Txn) -> TxnRecord {
    let kind = match &txn {
        Txn::SetData(_) => OpCode::SetData,
        Txn::Multi(_) => OpCode::Multi,
        _ => OpCode::Error,
    };
    let header = TxnHeader {
        client_id: SessionId(1),
        cxid: Xid(1),
        zxid: Zxid(zxid),
        time: 5,
        kind: kind.code(),
    };
    TxnRecord {
        header,
        txn,
        digest: None,
    }
}

fn set(zxid: i64, version: i32) -> TxnRecord {
    record(
        zxid,
        Txn::SetData(SetDataTxn {
            path: "/a".to_owned(),
            data: None,
            version,
        }),
    )
}

#[test]
fn failed_multi_matches_in_prepared_and_applied_form() {
    let multi = |kinds: [i32; 2]| {
        let ops = kinds.map(|kind| MultiOp { kind, data: None });
        record(1, Txn::Multi(MultiTxn { ops: ops.into() }))
    };
    let (as_prepared, as_applied, good) = (multi([5, -1]), multi([-1, -1]), multi([5, 5]));
    let logs = [std::slice::from_ref(&as_prepared), &[as_applied]];
    assert_eq!(compare_records(&logs).violation, None);
    let found = compare_records(&[&[as_prepared], &[good]])
        .violation
        .unwrap();
    assert_eq!(found.zxid, Zxid(1));
    assert_eq!(
        found.proof.map(|txn| txn.what),
        [
            "multi of type 5, 0 bytes \"\"; error Ok",
            "multi of type 5, 0 bytes \"\"; type 5, 0 bytes \"\""
        ]
    );
}

#[test]
fn close_session_is_compared_only_if_both_list_their_znodes() {
    let close = |paths| Txn::CloseSession(zkd_proto::record::txn::CloseSessionTxn { paths });
    let listed = close(Some(vec!["/a".to_owned()]));
    assert!(is_same_body(&listed, &close(None)));
    assert!(!is_same_body(&listed, &close(Some(Vec::new()))));
}

fn failed_multi(zxid: i64, data: &'static [u8]) -> TxnRecord {
    let op = MultiOp {
        kind: -1,
        data: Some(Bytes::from_static(data)),
    };
    record(zxid, Txn::Multi(MultiTxn { ops: vec![op] }))
}

fn write_log(records: &[TxnRecord]) -> tempfile::TempDir {
    let dir = tempfile::tempdir().unwrap();
    let disk = RealDisk::open(dir.path(), dir.path(), true).unwrap();
    let (mut storage, _) = Storage::open(disk, StorageOptions::default()).unwrap();
    for record in records {
        storage
            .append(record.header.zxid, &record.to_vec())
            .unwrap();
    }
    storage.sync().unwrap();
    dir
}

fn compare_records(logs: &[&[TxnRecord]]) -> LogsVerdict {
    let dirs: Vec<_> = logs.iter().map(|records| write_log(records)).collect();
    let names = (1..).map(|number| format!("n{number}"));
    let named: Vec<_> = names
        .zip(dirs.iter().map(tempfile::TempDir::path))
        .collect();
    compare(&named).unwrap()
}

#[test]
fn only_a_snap_or_the_end_of_a_gap_explains_a_difference() {
    // The first hexadecimal digit is the epoch, and the second the counter.
    let zxid = |short: i64| (short >> 4) << 32 | short & 15;
    let passes = |log: &[i64], snapshots: &[i64], snap: Option<i64>, has_rejoined| {
        let right = &[0x11, 0x12, 0x21, 0x22][..];
        let dirs = [log, right, right]
            .map(|log| write_log(&Vec::from_iter(log.iter().map(|it| set(zxid(*it), 1)))));
        std::fs::remove_file(dirs[0].path().join("version-2/snapshot.0")).unwrap();
        for short in snapshots {
            std::fs::write(
                dirs[0]
                    .path()
                    .join(format!("version-2/snapshot.{:x}", zxid(*short))),
                "",
            )
            .unwrap();
        }
        let syncs = SyncRecord {
            last_snap: snap.map(|it| Zxid(zxid(it))),
            has_rejoined,
        };
        compare_observed(dirs.iter().map(|dir| (String::new(), dir.path(), syncs)))
            .unwrap()
            .violation
            .is_none()
    };
    let (extra, gap) = (&[0x11, 0x12, 0x13, 0x21, 0x22], &[0x11, 0x21, 0x22]);
    for (snap, is_explained) in [
        (Some(0), false),
        (Some(0x11), false),
        (Some(0x20), true),
        (None, true),
    ] {
        assert_eq!(passes(extra, &[0, 0x22], snap, true), is_explained);
        assert_eq!(passes(gap, &[0, 0x22], snap, true), is_explained);
    }
    assert!(passes(gap, &[0, 0x12], Some(0), true) && passes(gap, &[0x22], Some(0), true));
    assert!(passes(&extra[..3], &[0], Some(0), false) && !passes(&extra[..3], &[0], Some(0), true));
}

/// Returns the zxid at which the logs differ, the two conflicting transactions and the
/// description.
fn first_difference(logs: &[&[TxnRecord]]) -> (Zxid, [String; 2], String) {
    let found = compare_records(logs).violation.unwrap();
    let describe = |txn: &LoggedTxn| format!("{} {}: {}", txn.log, txn.zxid, txn.what);
    (found.zxid, found.proof.each_ref().map(describe), found.what)
}

#[test]
fn witness_lists_minority_txn_last() {
    let write = |version, data: &'static str| {
        let txn = SetDataTxn {
            path: "/a".to_owned(),
            data: Some(Bytes::from_static(data.as_bytes())),
            version,
        };
        record(7, Txn::SetData(txn))
    };
    let (good, bad) = (
        write(1, "good"),
        write(1, "evil\0and longer than what is shown"),
    );
    let (good, bad) = ([good], [bad]);
    let logs: [&[TxnRecord]; 3] = [&bad, &good, &good];
    let (zxid, txns, what) = first_difference(&logs);
    assert_eq!(zxid, Zxid(7));
    assert_eq!(
        txns,
        [
            "n2 0x7: setData /a version 1, 4 bytes \"good\"",
            "n1 0x7: setData /a version 1, 34 bytes \"evil\\x00and longer than wha…\""
        ]
    );
    assert!(what.starts_with("n2 has setData /a"), "{what}");
    assert!(what.ends_with("(session 0x1, request 1, time 5)"), "{what}");
}

#[test]
fn accepts_partial_logs_and_rejects_differences_and_gaps() {
    let error = |zxid| record(zxid, Txn::Error(ErrorTxn { code: -101 }));
    let all = [set(1, 1), failed_multi(2, b"\0\0\0\0"), error(3), set(4, 2)];
    let other_bytes = [
        set(1, 1),
        failed_multi(2, b"\xff\xff\xff\x9bmore"),
        error(3),
    ];
    let good = compare_records(&[&all, &other_bytes, &all[2..], &[]]);
    assert_eq!(good.violation, None);
    assert_eq!(good.compared, 3 + 2);
    assert_eq!((good.dirs[1].count, good.dirs[1].last), (3, Some(Zxid(3))));
    assert_eq!(
        (good.dirs[2].first, good.dirs[3].first),
        (Some(Zxid(3)), None)
    );

    let differs = compare_records(&[&all, &[set(1, 1), failed_multi(2, b""), set(3, 9)]]);
    assert_eq!(differs.violation.unwrap().zxid, Zxid(3));
    let (zxid, proof, what) = first_difference(&[&all, &[set(1, 1), error(3)]]);
    assert_eq!(zxid, Zxid(2));
    assert_eq!(proof, ["n1 0x2: multi of error Ok", "n2 0x3: error NoNode"]);
    assert!(
        what.contains("n2 skips it and continues with 0x3"),
        "{what}"
    );
}

#[test]
fn snapshot_supersedes_earlier_log_records() {
    let epoch = |epoch: i64, counter: i64| epoch << 32 | counter;
    let all = [
        set(epoch(1, 1), 1),
        set(epoch(2, 1), 2),
        set(epoch(2, 2), 3),
        set(epoch(2, 3), 4),
    ];
    // The old leader has a proposal that no other server has, and lacks the transactions
    // committed while it was partitioned.
    let old = [
        set(epoch(1, 1), 1),
        set(epoch(1, 2), 9),
        set(epoch(2, 3), 4),
    ];
    let (one, two) = (write_log(&all), write_log(&old));
    let dirs = [("n1".to_owned(), one.path()), ("n2".to_owned(), two.path())];
    let violation_zxid = || compare(&dirs).unwrap().violation.map(|found| found.zxid);
    assert_eq!(violation_zxid(), Some(Zxid(epoch(1, 2))));
    let snapshot = two.path().join("version-2/snapshot.200000002");
    std::fs::write(&snapshot, "").unwrap();
    assert_eq!(violation_zxid(), None);
    // A snapshot that does not cover the whole gap does not excuse it.
    std::fs::rename(&snapshot, two.path().join("version-2/snapshot.200000001")).unwrap();
    assert_eq!(violation_zxid(), Some(Zxid(epoch(2, 2))));
}

#[test]
fn later_snapshots_of_a_majority_do_not_hide_a_gap() {
    let all = [1 << 32 | 1, 1 << 32 | 2, 2 << 32 | 1].map(|zxid| set(zxid, 1));
    let gapped = [all[0].clone(), all[2].clone()];
    let dirs = [write_log(&all), write_log(&gapped), write_log(&all)];
    for dir in [&dirs[0], &dirs[2]] {
        std::fs::write(dir.path().join("version-2/snapshot.200000001"), "").unwrap();
    }
    let named = [1, 2, 3].map(|id| (format!("n{id}"), dirs[id - 1].path()));
    let found = compare(&named).unwrap().violation.unwrap();
    assert_eq!(found.zxid, Zxid(1 << 32 | 2));
    assert!(found.what.contains("n2 skips it"), "{}", found.what);
}

#[test]
fn rejects_locked_or_missing_logs() {
    let dir = write_log(&[set(1, 1)]);
    let _in_use = RealDisk::open(dir.path(), dir.path(), false).unwrap();
    for dir in [dir.path(), Path::new("/nowhere/at/all")] {
        assert!(compare(&[("n1".to_owned(), dir)]).is_err());
    }
}
