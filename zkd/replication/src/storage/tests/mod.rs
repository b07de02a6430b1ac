//! Storage tests with data directories captured from Apache ZooKeeper (`testdata/storage`), corrupt
//! files, and a disk that fails at every call.

mod commit_search;
mod corruption;
mod crashes;
mod discarded;
mod files;
mod floors;
mod inspect;
pub(super) mod large_snapshots;
mod learner_catch_up;
mod log_index;
mod restored;
mod salvaging;
mod snapshotting;
mod spare_log;
mod sync_markers;
mod tail_classification;
mod truncation;
mod voter_past;

use std::collections::BTreeMap;
use std::path::PathBuf;

use zkd_proto::ids::{SessionId, Xid};
use zkd_proto::jute::Record;
use zkd_proto::prng::Prng;
use zkd_proto::record::txn::{CreateTxn, Txn, TxnHeader, TxnRecord};

use super::faulty_disk::FaultyDisk;
use super::txn_log::{FileReader, ReadOutcome};
use super::*;

/// `preAllocSize` of the captured servers.
const PREALLOC: u64 = 16 * 1024;

fn testdata(name: &str) -> PathBuf {
    PathBuf::from(env!("CARGO_MANIFEST_DIR"))
        .join("../testdata/storage")
        .join(name)
}

/// Copies a captured directory to `disk`: logs to the log directory, other files to the snapshot
/// directory.
fn put_dir(disk: &FaultyDisk, name: &str) {
    for entry in std::fs::read_dir(testdata(name)).unwrap() {
        let entry = entry.unwrap();
        let file = entry.file_name().into_string().unwrap();
        let dir = if file.starts_with("log.") {
            Dir::Log
        } else {
            Dir::Snap
        };
        disk.put(dir, &file, &std::fs::read(entry.path()).unwrap());
    }
}

fn captured_disk(name: &str) -> FaultyDisk {
    let disk = FaultyDisk::with_unique_device_id();
    put_dir(&disk, name);
    disk
}

fn options() -> StorageOptions {
    StorageOptions {
        prealloc_bytes: PREALLOC,
        distributed: true,
        ..StorageOptions::default()
    }
}

fn open(disk: &FaultyDisk) -> Result<(Storage<FaultyDisk>, RecoveredData), StorageError> {
    Storage::open(disk.clone(), options())
}

/// Recovers a disk, and asserts that recovery has nothing to report.
fn recover_clean(disk: &FaultyDisk) -> RecoveredData {
    let (_, recovered) = open(disk).unwrap();
    assert_eq!(recovered.notes, []);
    recovered
}

fn raw_records(disk: &FaultyDisk, name: &str) -> Vec<LogRecord> {
    let file = disk.open(Dir::Log, name).unwrap();
    let mut reader = FileReader::new(file, name.into()).unwrap();
    reader.read_header().unwrap();
    let mut records = Vec::new();
    while let ReadOutcome::Record(record) = reader.next().unwrap() {
        records.push(record);
    }
    records
}

/// Expected state of each captured directory: name, last zxid, current epoch, zxid of the base
/// snapshot, and digest of the tree.
const APACHE_DIRS: [(&str, i64, i64, i64, i64); 9] = [
    ("A-393/s1", 0x3_0000_0053, 3, 0x3_0000_0034, 0x46_7a48_0b68),
    ("A-393/s2", 0x3_0000_0053, 3, 0x3_0000_0043, 0x46_7a48_0b68),
    ("A-393/s3", 0x3_0000_0053, 3, 0x3_0000_0028, 0x46_7a48_0b68),
    ("A-393/s4", 0x3_0000_0053, 3, 0x3_0000_004a, 0x46_7a48_0b68),
    ("A-380/s2", 0x3_0000_0054, 3, 0x3_0000_0038, 0x43_bcf0_fff4),
    ("A-380/s3", 0x3_0000_0054, 3, 0x3_0000_004f, 0x43_bcf0_fff4),
    ("B-393/s1", 0x2_0000_0036, 2, 0x1_0000_000f, 0x0a_fa38_f39b),
    (
        "L-393/after-trunc-s3",
        0x2_0000_0001,
        2,
        0x1_0000_0029,
        0x08_bee4_1ff3,
    ),
    // A history with uncommitted transactions that only a newer snapshot hides.
    (
        "L-393/after-snap-s2",
        0x3_0000_0008,
        3,
        0x3_0000_0008,
        0x09_eb3e_e39a,
    ),
];

/// Recovery compares every digest in the log, so a clean recovery shows that each replayed
/// transaction had exactly the expected effect.
#[test]
fn apache_directories_are_read() {
    for (name, last, epoch, snapshot, digest) in APACHE_DIRS {
        let recovered = recover_clean(&captured_disk(name));
        assert_eq!(recovered.last_zxid, Zxid(last), "{name}");
        assert_eq!(recovered.tree.last_processed_zxid(), Zxid(last), "{name}");
        assert_eq!(recovered.accepted_epoch, Epoch(epoch), "{name}");
        assert_eq!(recovered.current_epoch, Epoch(epoch), "{name}");
        assert_eq!(recovered.snapshot_zxid, Zxid(snapshot), "{name}");
        assert_eq!(recovered.tree.digest(), digest, "{name}");
        let txns = &recovered.committed;
        assert_eq!(txns.len() as u64, recovered.replayed, "{name}");
        assert_eq!(txns.last().map_or(Zxid(snapshot), |t| t.0), Zxid(last));
    }
}

/// Replaying the logs from any snapshot, including fuzzy ones, gives the same tree.
#[test]
fn any_snapshot_leads_to_the_same_tree() {
    let names = ["A-393/s1", "A-393/s2", "A-393/s3", "A-380/s2", "A-380/s3"];
    for name in names {
        let disk = captured_disk(name);
        let expected = recover_clean(&disk).tree.digest();
        for file in snapshot::list(&disk).unwrap() {
            assert_eq!(
                recover_clean(&disk).tree.digest(),
                expected,
                "{name} {}",
                file.name
            );
            disk.remove(Dir::Snap, &file.name).unwrap();
        }
        let error = open(&disk).unwrap_err();
        assert!(matches!(error, StorageError::NoSnapshot { .. }), "{error}");
    }
}

/// Covers files of standalone servers, with snapshots compressed by Java's gzip and snappy, and
/// without digests.
#[test]
fn compressed_snapshots_are_read() {
    let standalone = StorageOptions {
        distributed: false,
        ..options()
    };
    for (name, snapshot, digest) in [
        ("G-393/gz", 0x20, 0x0b_f913_29db),
        ("G-393/snappy", 0x27, 0x08_aaaa_2d13),
        ("G-393/nodigest", 0x20, 0x07_b08e_acd5),
    ] {
        let disk = captured_disk(name);
        let (_, recovered) = Storage::open(disk.clone(), standalone.clone()).unwrap();
        assert_eq!(recovered.notes, [], "{name}");
        assert_eq!(recovered.last_zxid, Zxid(0x28), "{name}");
        assert_eq!(recovered.snapshot_zxid, Zxid(snapshot), "{name}");
        assert_eq!(recovered.tree.digest(), digest, "{name}");
        assert!(
            !disk.names(Dir::Snap).contains(&"currentEpoch".to_owned()),
            "a standalone server has no epoch files"
        );
    }
}

/// Rewriting the transactions of an Apache log reproduces the file byte for byte.
#[test]
fn logs_are_written_as_apache_does() {
    for (dir, name) in [
        ("A-393/s1", "log.100000001"),
        ("A-393/s2", "log.300000045"),
        ("A-380/s3", "log.30000002b"),
        ("G-393/gz", "log.1"),
    ] {
        let apache = captured_disk(dir);
        let records = raw_records(&apache, name);
        let disk = FaultyDisk::with_unique_device_id();
        let mut writer = LogWriter::new(disk.clone(), PREALLOC, true, Zxid::ZERO);
        for (count, record) in records.iter().enumerate() {
            writer.append(record.zxid, &record.txn).unwrap();
            if count % 7 == 0 {
                writer.sync().unwrap();
            }
        }
        writer.sync().unwrap();
        assert_eq!(disk.txn_log_names(), [name]);
        assert!(
            disk.get(Dir::Log, name) == apache.get(Dir::Log, name),
            "{dir}/{name}"
        );
    }
}

/// Zeros written in one call become one large folio in the page cache, and every fsync would be
/// accounted for all of it.
#[test]
fn zeros_are_written_page_by_page() {
    let disk = FaultyDisk::with_unique_device_id();
    let mut writer = LogWriter::new(disk.clone(), PREALLOC, true, Zxid::ZERO);
    writer.append(Zxid(1), b"a txn").unwrap();
    writer.sync().unwrap();
    assert!(disk.get(Dir::Log, "log.1").len() as u64 > PREALLOC);
    assert_eq!(disk.longest_write(), 4096);
}

#[test]
fn snapshots_are_written_as_apache_does() {
    // These snapshots are not fuzzy, and Java's hash maps happened to order their sessions and ACLs
    // ascending.
    for (dir, zxid) in [
        ("A-393/s1", 0),
        ("A-393/s1", 0x1_0000_002f),
        ("A-393/s2", 0x2_0000_002c),
        ("A-393/s3", 0x1_0000_005a),
        ("A-393/s4", 0x2_0000_0025),
        ("L-393/after-trunc-s3", 0x1_0000_0029),
    ] {
        let apache = captured_disk(dir);
        let file = snapshot::list(&apache)
            .unwrap()
            .into_iter()
            .find(|file| file.zxid == Zxid(zxid))
            .unwrap();
        let loaded = snapshot::load(&apache, &file).unwrap();
        let disk = FaultyDisk::with_unique_device_id();
        let name = snapshot::write_tree(&disk, &loaded.tree, file.zxid, &options()).unwrap();
        assert_eq!(name, file.name);
        assert!(
            disk.get(Dir::Snap, &name) == apache.get(Dir::Snap, &name),
            "{dir}/{name}"
        );
    }
}

#[test]
fn every_compression_round_trips() {
    let tree = recover_clean(&captured_disk("A-393/s2")).tree;
    for compression in [Compression::None, Compression::Gzip, Compression::Snappy] {
        for digest_enabled in [true, false] {
            let disk = FaultyDisk::with_unique_device_id();
            let options = StorageOptions {
                compression,
                digest_enabled,
                distributed: false,
                ..options()
            };
            let mut storage = Storage::open(disk.clone(), options.clone()).unwrap().0;
            let name = storage.write_snapshot(&tree).unwrap();
            assert!(!disk.names(Dir::Snap).iter().any(|n| n.ends_with(".tmp")));
            assert_eq!(snapshot::find_defect(&disk, &name).unwrap(), None);
            let (_, recovered) = Storage::open(disk, options).unwrap();
            assert_eq!(recovered.notes, []);
            assert_eq!(recovered.snapshot_zxid, tree.last_processed_zxid());
            assert_eq!(recovered.tree.digest(), tree.digest());
            assert_eq!(recovered.tree.sessions(), tree.sessions());
        }
    }
}

/// A truncated or bit-flipped snapshot never yields a wrong tree; recovery falls back to an older
/// one.
#[test]
fn corrupt_snapshots_are_skipped() {
    for (dir, name) in [
        ("K/base", "snapshot.100000028"),
        ("G-393/gz", "snapshot.20.gz"),
        ("G-393/snappy", "snapshot.27.snappy"),
    ] {
        let disk = captured_disk(dir);
        let expected = open_standalone(&disk).tree.digest();
        let intact = disk.get(Dir::Snap, name);
        // Some changes are harmless: data after the last seal is ignored, as are some gzip header
        // bytes.
        let mut prng = Prng::new(3);
        for _ in 0..200 {
            let at = usize::try_from(prng.below(intact.len() as u64)).unwrap();
            let mut bytes = intact.clone();
            if prng.one_in(2) {
                bytes.truncate(at);
            } else {
                bytes[at] ^= 1 << prng.below(8);
            }
            disk.put(Dir::Snap, name, &bytes);
            let recovered = open_standalone(&disk);
            assert_eq!(recovered.tree.digest(), expected, "{dir}/{name} at {at}");
        }
    }
}

fn open_standalone(disk: &FaultyDisk) -> RecoveredData {
    let options = StorageOptions {
        distributed: false,
        ..options()
    };
    Storage::open(disk.clone(), options).unwrap().1
}

fn txn(zxid: i64) -> Vec<u8> {
    create(zxid, &format!("/n{zxid:x}"), 40)
}

/// Encodes a create transaction with `size` bytes of data.
fn create(zxid: i64, path: &str, size: usize) -> Vec<u8> {
    let zxid = Zxid(zxid);
    TxnRecord {
        header: TxnHeader {
            client_id: SessionId(0x1234),
            cxid: Xid(7),
            zxid,
            time: 1_700_000_000_000,
            kind: 1,
        },
        txn: Txn::Create(CreateTxn {
            path: path.to_owned(),
            data: Some(vec![b'x'; size].into()),
            acl: None,
            ephemeral: false,
            parent_cversion: i32::try_from(zxid.counter()).unwrap(),
        }),
        digest: None,
    }
    .to_vec()
}

/// Returns options with small logs and a snapshot due every few transactions.
fn small_options() -> StorageOptions {
    StorageOptions {
        prealloc_bytes: 4096,
        snap_count: 12,
        distributed: true,
        ..StorageOptions::default()
    }
}

#[test]
fn fresh_directory_matches_apache() {
    let disk = FaultyDisk::with_unique_device_id();
    let (_, recovered) = open(&disk).unwrap();
    assert_eq!((recovered.last_zxid, recovered.notes), (Zxid::ZERO, vec![]));
    assert_eq!(
        disk.names(Dir::Snap),
        ["acceptedEpoch", "currentEpoch", "floor", "snapshot.0"]
    );
    assert_eq!(disk.get(Dir::Snap, "currentEpoch"), b"0");
    assert_eq!(
        disk.txn_log_names(),
        [""; 0],
        "the first log is created by the first transaction"
    );

    let disk = FaultyDisk::with_unique_device_id();
    let no_autocreate = StorageOptions {
        db_autocreate: false,
        ..options()
    };
    let (_, recovered) = Storage::open(disk.clone(), no_autocreate).unwrap();
    assert_eq!(recovered.last_zxid, Zxid::NONE);
    assert!(snapshot::list(&disk).unwrap().is_empty());
}

/// A log that contains transactions is never overwritten.
#[test]
fn an_existing_log_is_not_overwritten() {
    let disk = captured_disk("K/base");
    let (mut storage, _) = open(&disk).unwrap();
    let before = disk.get(Dir::Log, "log.200000001");
    let error = storage
        .append(Zxid(0x2_0000_0001), &txn(0x2_0000_0001))
        .unwrap_err();
    assert!(
        error.to_string().contains("already contains transactions"),
        "{error}"
    );
    assert_eq!(disk.get(Dir::Log, "log.200000001"), before);
}

/// Returns the names of the logs and of the snapshots, oldest first.
fn remaining_files(disk: &FaultyDisk) -> (Vec<String>, Vec<String>) {
    let logs = txn_log::list(disk).unwrap();
    let snapshots = snapshot::list(disk).unwrap();
    (
        logs.into_iter().map(|(_, name)| name).collect(),
        snapshots.into_iter().rev().map(|f| f.name).collect(),
    )
}

#[test]
fn purge_keeps_three_complete_snapshots_and_their_logs() {
    let disk = captured_disk("A-393/s3");
    let expected = recover_clean(&disk).tree.digest();
    // A truncated snapshot does not count.
    disk.put(Dir::Snap, "snapshot.300000030", b"ZKSN too short");
    disk.put(Dir::Snap, "snapshot.300000031.tmp", b"being written");
    let removed = purge(&disk, 0).unwrap();
    assert_eq!(
        removed,
        [
            "log.100000001",
            "log.10000002c",
            "snapshot.0",
            "snapshot.100000000",
            "snapshot.10000002a",
            "snapshot.100000057",
        ]
    );
    let (logs, snapshots) = remaining_files(&disk);
    assert_eq!(logs, ["log.100000059", "log.300000001", "log.30000002a"]);
    assert_eq!(
        snapshots,
        [
            "snapshot.10000005a",
            "snapshot.20000002c",
            "snapshot.300000028",
            "snapshot.300000030",
        ]
    );
    assert_eq!(purge(&disk, 3).unwrap(), [""; 0]);
    // Each of the three kept snapshots recovers to the same tree.
    for name in [
        "snapshot.300000030",
        "snapshot.300000028",
        "snapshot.20000002c",
    ] {
        disk.remove(Dir::Snap, name).unwrap();
        assert_eq!(open(&disk).unwrap().1.tree.digest(), expected);
    }
    assert_eq!(
        purge(&FaultyDisk::with_unique_device_id(), 3).unwrap(),
        [""; 0]
    );
}

/// Reads a range of the log in one chunk.
fn txns_between(
    disk: &impl Disk,
    after: Zxid,
    until: Zxid,
    bytes_max: u64,
) -> Result<Option<Vec<(Zxid, Bytes)>>, StorageError> {
    catch_up::CatchUpReader::new(usize::MAX).read(disk, (after, until), bytes_max)
}

#[test]
fn txns_are_read_back_for_a_learner() {
    let disk = captured_disk("A-393/s1");
    let z = |counter: i64| Zxid(0x1_0000_0000 + counter);
    let between = |after, until, bytes_max| txns_between(&disk, after, until, bytes_max).unwrap();
    let txns = between(z(0x20), z(0x40), 1 << 30).unwrap();
    assert_eq!(txns.first().unwrap().0, z(0x21));
    assert_eq!(txns.last().unwrap().0, z(0x40));
    assert_eq!(txns.len(), 0x20, "across two files");
    assert_eq!(between(z(0x20), z(0x20), 0), Some(vec![]));
    assert_eq!(between(z(0x20), z(0x40), 1000), None, "too many bytes");
    assert_eq!(between(z(0), z(0x40), 1 << 30).unwrap().len(), 0x40);
    assert_eq!(between(z(0xff), z(0x100), 1 << 30), None, "not in the log");
    assert_eq!(
        between(z(0x50), Zxid(0x3_0000_00ff), 1 << 30),
        None,
        "the log ends earlier"
    );
}

#[test]
fn epoch_files_are_replaced_atomically() {
    let disk = FaultyDisk::with_unique_device_id();
    let (mut storage, _) = open(&disk).unwrap();
    storage.set_accepted_epoch(Epoch(12)).unwrap();
    storage.set_current_epoch(Epoch(12)).unwrap();
    assert_eq!(disk.get(Dir::Snap, "acceptedEpoch"), b"12");
    // After a crash while both files were written, the old values apply and the temporary files are
    // removed.
    for tmp in ["acceptedEpoch.tmp", "currentEpoch.tmp"] {
        disk.put(Dir::Snap, tmp, b"1");
    }
    let (_, recovered) = open(&disk).unwrap();
    assert_eq!(recovered.accepted_epoch, Epoch(12));
    assert_eq!(recovered.current_epoch, Epoch(12));
    assert_eq!(recovered.notes.len(), 2);
    // An `acceptedEpoch` ahead of the history is normal.
    storage.set_accepted_epoch(Epoch(20)).unwrap();
    assert_eq!(recover_clean(&disk).accepted_epoch, Epoch(20));
    let mut storage = open(&disk).unwrap().0;
    storage
        .append(Zxid::new(Epoch(13), 1), &txn(13 << 32 | 1))
        .unwrap();
    storage.sync().unwrap();
    // A history ahead of `currentEpoch` means an interrupted learner synchronization, whatever an
    // incomplete `currentEpoch.tmp` contains.
    for text in ["", "x", "11", "12"] {
        disk.put(Dir::Snap, "currentEpoch.tmp", text.as_bytes());
        let (_, recovered) = open(&disk).unwrap();
        assert_eq!(recovered.current_epoch, Epoch(12), "{text:?}");
    }
    // Without a floor, a history that is also ahead of `acceptedEpoch` belongs to another server.
    floor::remove(&disk).unwrap();
    disk.put(Dir::Snap, "acceptedEpoch", b"12");
    let error = open(&disk).unwrap_err();
    assert!(matches!(error, StorageError::Epoch { .. }), "{error}");
    disk.put(Dir::Snap, "acceptedEpoch", b"13");
    disk.put(Dir::Snap, "currentEpoch.tmp", b"13");
    assert_eq!(open(&disk).unwrap().1.current_epoch, Epoch(13));
    assert_eq!(disk.get(Dir::Snap, "currentEpoch"), b"13");
}

#[test]
#[should_panic(expected = "must not be stored before the history is")]
fn current_epoch_never_overtakes_the_history() {
    let (mut storage, _) = open(&FaultyDisk::with_unique_device_id()).unwrap();
    storage.append(Zxid(1), &txn(1)).unwrap();
    let _ = storage.set_current_epoch(Epoch(1));
}

/// If a snapshot in the middle of a history is unreadable, the transactions of a later epoch must
/// not be accepted just because their epoch is higher.
#[test]
fn gap_between_snapshot_and_log_is_an_error() {
    let disk = captured_disk("L-393/after-snap-s2");
    disk.put(Dir::Log, "log.300000009", b"");
    let mut writer = LogWriter::new(disk.clone(), 0, true, Zxid::ZERO);
    writer
        .append(Zxid(0x3_0000_0009), &txn(0x3_0000_0009))
        .unwrap();
    writer.sync().unwrap();
    assert_eq!(recover_clean(&disk).last_zxid, Zxid(0x3_0000_0009));
    disk.edit(Dir::Snap, "snapshot.300000008", |bytes| bytes[500] ^= 1);
    let error = open(&disk).unwrap_err();
    assert!(matches!(error, StorageError::Gap { .. }), "{error}");
}

#[test]
fn snapshots_are_due_after_half_to_all_of_the_limit() {
    let mut due = Vec::new();
    for seed in 0..20 {
        let options = StorageOptions {
            snap_count: 100,
            seed,
            ..options()
        };
        let (mut storage, _) = Storage::open(FaultyDisk::with_unique_device_id(), options).unwrap();
        let mut zxid = 0;
        while !storage.snapshot_due() {
            zxid += 1;
            storage.append(Zxid(zxid), &txn(zxid)).unwrap();
        }
        assert!((51..=100).contains(&zxid), "{zxid}");
        due.push(zxid);
        storage.on_snapshot_started();
        assert!(!storage.snapshot_due());
    }
    due.dedup();
    assert!(
        due.len() > 5,
        "servers must not all choose the same: {due:?}"
    );
    let by_size = StorageOptions {
        snap_size_limit_bytes: 1000,
        ..options()
    };
    let (mut storage, _) = Storage::open(FaultyDisk::with_unique_device_id(), by_size).unwrap();
    for zxid in 1..12 {
        assert!(zxid > 4 || !storage.snapshot_due());
        storage.append(Zxid(zxid), &txn(zxid)).unwrap();
    }
    assert!(storage.snapshot_due());
}

/// Preallocation is sparse: the default `preAllocSize` does not use that much disk space.
#[test]
fn preallocation_is_sparse() {
    let dir = tempfile::tempdir().unwrap();
    let disk = RealDisk::open(dir.path(), dir.path(), true).unwrap();
    let (mut storage, _) = Storage::open(disk.clone(), StorageOptions::default()).unwrap();
    storage.append(Zxid(1), &txn(1)).unwrap();
    storage.sync().unwrap();
    let log = std::fs::metadata(disk.path(Dir::Log, "log.1")).unwrap();
    assert_eq!(log.len(), 16 + (64 << 20));
    let used = std::os::unix::fs::MetadataExt::blocks(&log) * 512;
    assert!(used <= 1 << 20, "{used} bytes");
    drop((storage, disk));
    let disk = RealDisk::open(dir.path(), dir.path(), false).unwrap();
    let (_, recovered) = Storage::open(disk.clone(), StorageOptions::default()).unwrap();
    assert_eq!(recovered.last_zxid, Zxid(1));
    let (snapshots, logs) = disk_usage(&disk).unwrap();
    assert_eq!(logs, 16 + (64 << 20));
    assert_eq!(
        snapshots,
        disk.open(Dir::Snap, "snapshot.0").unwrap().size().unwrap()
    );
}

#[test]
fn a_reload_finds_the_database_with_or_without_txns() {
    let (mut storage, _) = open(&FaultyDisk::default()).unwrap();
    assert_eq!(storage.reload().unwrap().last_zxid, Zxid::ZERO);
    storage.append(Zxid(1), &txn(1)).unwrap();
    assert_eq!(storage.reload().unwrap().last_zxid, Zxid(1));
}

#[test]
fn the_recovered_committed_log_is_limited_but_has_the_last_txn() {
    const OVERSIZED: usize = 5 << 20;
    for (sizes, expected) in [
        (vec![1; 5], vec![3, 4, 5]),
        (vec![1, OVERSIZED], vec![2]),
        (vec![OVERSIZED, 1, 1], vec![2, 3]),
    ] {
        let options = StorageOptions {
            commit_log_count: 3,
            force_sync: false,
            ..options()
        };
        let (mut storage, _) = Storage::open(FaultyDisk::default(), options).unwrap();
        for (zxid, size) in (1..).zip(sizes) {
            let txn = create(zxid, &format!("/n{zxid}"), size);
            storage.append(Zxid(zxid), &txn).unwrap();
        }
        let committed = storage.reload().unwrap().committed;
        let zxids: Vec<_> = committed.iter().map(|(zxid, _)| zxid.0).collect();
        assert_eq!(zxids, expected);
    }
}

/// The first batch of a log also fsyncs the sync marker, concurrently.
#[test]
fn a_batch_costs_one_fsync_and_none_without_force_sync() {
    for (force_sync, sizes, expected) in [(true, [1, 2000], [2, 1]), (false, [2000, 1], [0, 0])] {
        let disk = FaultyDisk::default();
        let mut writer = LogWriter::new(disk.clone(), PREALLOC, force_sync, Zxid::ZERO);
        for ((zxid, size), fsyncs) in (1..).zip(sizes).zip(expected) {
            let before = disk.sync_count();
            writer
                .append(Zxid(zxid), &create(zxid, "/n", size))
                .unwrap();
            writer.sync().unwrap();
            assert_eq!(disk.sync_count() - before, fsyncs, "{force_sync} {zxid}");
        }
    }
}
