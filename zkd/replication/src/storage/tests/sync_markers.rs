//! Tests that fsynced transactions either survive or are reported as lost, for every state that the
//! sync markers can be in.

use zkd_proto::record::txn::TxnDigest;

use super::*;
use crate::storage::sync_marker::{self, SyncMarker};

/// Returns the options of a standalone server.
fn standalone() -> StorageOptions {
    StorageOptions {
        distributed: false,
        ..small_options()
    }
}

fn append_synced(storage: &mut Storage<FaultyDisk>, zxids: impl IntoIterator<Item = i64>) {
    for zxid in zxids {
        let bytes = create(zxid, &format!("/n{zxid:x}"), 40);
        storage.append(Zxid(zxid), &bytes).unwrap();
        storage.sync().unwrap();
    }
}

/// Returns a disk with 9 fsynced transactions. The data of the fourth is a long run of zeros, which
/// applications do write.
pub(super) fn nine_txns_with_zeros(options: &StorageOptions) -> FaultyDisk {
    let disk = FaultyDisk::with_unique_device_id();
    let (mut storage, _) = Storage::open(disk.clone(), options.clone()).unwrap();
    for zxid in 1..=9 {
        let mut bytes = create(
            zxid,
            &format!("/n{zxid}"),
            if zxid == 4 { 1500 } else { 40 },
        );
        for byte in &mut bytes {
            *byte = if *byte == b'x' && zxid == 4 { 0 } else { *byte };
        }
        storage.append(Zxid(zxid), &bytes).unwrap();
        storage.sync().unwrap();
    }
    disk
}

/// Restarts the host after everything has reached the disk.
fn reboot(disk: &FaultyDisk) {
    sync_marker::fsync_all(disk).unwrap();
    disk.simulate_power_loss(&mut Prng::new(0));
}

/// Returns the offset at which the records of a log end.
fn end_of(disk: &FaultyDisk, name: &str) -> usize {
    let records = raw_records(disk, name);
    let last = records.last().unwrap();
    usize::try_from(last.offset).unwrap() + last.txn.len() + txn_log::RECORD_FRAMING_LEN
}

/// Flips each bit of each record, including bits next to zeros and those of the last record.
#[test]
fn bit_flip_in_fsynced_record_is_detected() {
    for options in [standalone(), small_options()] {
        let disk = nine_txns_with_zeros(&options);
        for bit in 16 * 8..end_of(&disk, "log.1") * 8 {
            disk.edit(Dir::Log, "log.1", |log| log[bit / 8] ^= 1 << (bit % 8));
            let before = disk.get(Dir::Log, "log.1");
            let error = Storage::open(disk.clone(), options.clone()).unwrap_err();
            assert!(
                matches!(&error, StorageError::Corrupt { path, .. } if *path == disk.path(Dir::Log, "log.1")),
                "bit {bit}: {error}"
            );
            assert!(
                disk.get(Dir::Log, "log.1") == before,
                "a failed recovery must not modify the log"
            );
            disk.edit(Dir::Log, "log.1", |log| log[bit / 8] ^= 1 << (bit % 8));
        }
        let (_, recovered) = Storage::open(disk, options).unwrap();
        assert_eq!((recovered.last_zxid, recovered.notes), (Zxid(9), vec![]));
    }
}

/// Apache ZooKeeper's logs have no sync marker, but the checksum still identifies the flipped bit.
#[test]
fn bit_flip_in_log_without_marker_is_detected() {
    let disk = nine_txns_with_zeros(&standalone());
    let intact = disk.get(Dir::Log, "log.1");
    for bit in 16 * 8..end_of(&disk, "log.1") * 8 {
        sync_marker::remove(&disk, "log.1").unwrap();
        disk.edit(Dir::Log, "log.1", |log| log[bit / 8] ^= 1 << (bit % 8));
        let opened = Storage::open(disk.clone(), standalone());
        assert!(
            matches!(opened, Err(StorageError::Corrupt { .. })),
            "bit {bit}: {opened:?}"
        );
        disk.edit(Dir::Log, "log.1", |log| log.clone_from(&intact));
    }
}

/// Recovery creates sync markers for logs that had none.
#[test]
fn corruption_in_old_log_is_detected_after_one_start() {
    let disk = nine_txns_with_zeros(&standalone());
    for (_, name) in txn_log::list(&disk).unwrap() {
        sync_marker::remove(&disk, &name).unwrap();
    }
    disk.sync_dir(Dir::Log).unwrap();
    // Without a marker, the corruption looks like a torn write.
    let at = usize::try_from(raw_records(&disk, "log.1")[3].offset).unwrap() + 50;
    let unmarked = disk.copy_after_power_loss(0);
    unmarked.edit(Dir::Log, "log.1", |log| log[at] ^= 0x55);
    let (_, recovered) = Storage::open(unmarked, standalone()).unwrap();
    assert_eq!(recovered.last_zxid, Zxid(3));

    Storage::open(disk.clone(), standalone()).unwrap();
    disk.edit(Dir::Log, "log.1", |log| log[at] ^= 0x55);
    let error = Storage::open(disk, standalone()).unwrap_err();
    assert!(
        error.to_string().contains("had been fsynced") || error.to_string().contains("was fsynced"),
        "{error}"
    );
}

/// The tail may be lost as zeros, by truncation, or with its whole file.
#[test]
fn lost_tail_is_detected() {
    type LoseTail = fn(&FaultyDisk);
    let cases: [LoseTail; 4] = [
        |disk| {
            let at = usize::try_from(raw_records(disk, "log.1")[6].offset).unwrap();
            disk.edit(Dir::Log, "log.1", |log| log[at..].fill(0));
        },
        |disk| {
            let at = usize::try_from(raw_records(disk, "log.1")[6].offset).unwrap();
            disk.edit(Dir::Log, "log.1", |log| log.truncate(at));
        },
        |disk| disk.edit(Dir::Log, "log.1", |log| log[16..].fill(0)),
        |disk| {
            let (mut storage, _) = Storage::open(disk.clone(), standalone()).unwrap();
            append_synced(&mut storage, 10..12);
            disk.remove(Dir::Log, "log.a").unwrap();
        },
    ];
    for (case, lose_tail) in cases.iter().enumerate() {
        let disk = nine_txns_with_zeros(&standalone());
        lose_tail(&disk);
        let error = Storage::open(disk.clone(), standalone()).unwrap_err();
        let StorageError::Untrusted(IntegrityError::LostEnd { .. }) = &error else {
            panic!("case {case}: {error}");
        };
        assert_eq!(
            error.into_finding().unwrap().0,
            zkd_state::data_state::DataReason::MissingTxns
        );
        // An ensemble member distrusts the history on every start until it has copied its leader's
        // data.
        for _ in 0..2 {
            let (_, recovered) = open(&disk).unwrap();
            assert!(recovered.untrusted.is_some(), "case {case}");
        }
        let (mut storage, _) = open(&disk).unwrap();
        storage.write_snapshot(&DataTree::new()).unwrap();
        assert_eq!(
            recover_clean(&disk).last_zxid,
            Zxid::ZERO,
            "case {case}: after installing a snapshot"
        );
        assert_eq!(
            recover_clean(&disk.copy_after_power_loss(1)).untrusted,
            None
        );
    }
}

/// Otherwise the server would vote with an incomplete history.
#[test]
fn missing_log_is_still_detected_after_power_failure() {
    let disk = nine_txns_with_zeros(&small_options());
    let (mut storage, _) = open(&disk).unwrap();
    append_synced(&mut storage, 10..12);
    disk.remove(Dir::Log, "log.a").unwrap();
    assert!(open(&disk).unwrap().1.untrusted.is_some());
    for seed in 0..8 {
        let (_, recovered) = open(&disk.copy_after_power_loss(seed)).unwrap();
        assert!(recovered.untrusted.is_some(), "power cut {seed}");
    }
}

/// Losing the only log loses everything since the snapshot, so an ensemble member must not vote
/// with the remainder, and a standalone server must not serve it.
#[test]
fn loss_of_the_only_log_is_untrusted() {
    let disk = nine_txns_with_zeros(&small_options());
    disk.remove(Dir::Log, "log.1").unwrap();
    for _ in 0..2 {
        let (_, recovered) = open(&disk).unwrap();
        assert!(matches!(
            recovered.untrusted,
            Some(IntegrityError::LostEnd { offset: None, .. })
        ));
    }
    let refused = Storage::open(disk, standalone()).unwrap_err();
    assert!(matches!(refused, StorageError::Untrusted(_)), "{refused}");
}

/// After a power failure, a disk that acknowledged an fsync too early may have lost the end of the
/// last batch, which counts as a torn write. After a clean shutdown or a kill, the same loss is an
/// error, and stays one when the host restarts.
#[test]
fn the_end_of_the_last_batch_may_be_torn_after_a_power_failure() {
    for (closed, rebooted) in [(false, true), (false, false), (true, false), (true, true)] {
        for keep in [0, 2, 30] {
            let disk = FaultyDisk::with_unique_device_id();
            let (mut storage, _) = Storage::open(disk.clone(), standalone()).unwrap();
            append_synced(&mut storage, 1..9);
            if closed {
                storage.close().unwrap();
            }
            let at = usize::try_from(raw_records(&disk, "log.1")[7].offset).unwrap() + keep;
            disk.edit(Dir::Log, "log.1", |log| log.truncate(at));
            if rebooted {
                reboot(&disk);
            }
            let opened = Storage::open(disk.clone(), standalone());
            if closed || !rebooted {
                opened.unwrap_err();
                reboot(&disk);
                Storage::open(disk, standalone()).unwrap_err();
                continue;
            }
            let (_, recovered) = opened.unwrap();
            assert_eq!(recovered.last_zxid, Zxid(7));
            assert!(matches!(
                recovered.notes[..],
                [RecoveryNote::TornTail { .. }]
            ));
            assert_eq!(open_standalone(&disk).notes, []);
        }
    }
}

/// The setting is needed for one start only.
#[test]
fn remaining_history_is_accepted_with_trust_damaged() {
    let disk = nine_txns_with_zeros(&standalone());
    let at = usize::try_from(raw_records(&disk, "log.1")[6].offset).unwrap();
    disk.edit(Dir::Log, "log.1", |log| log[at..].fill(0));
    let last = Zxid(6);
    let (_, recovered) = Storage::open_trusting_damaged(disk.clone(), standalone()).unwrap();
    assert_eq!((recovered.last_zxid, recovered.untrusted), (last, None));
    assert!(matches!(
        recovered.notes[..],
        [RecoveryNote::Untrusted { told: true, .. }]
    ));
    let (mut storage, recovered) = Storage::open(disk.clone(), standalone()).unwrap();
    assert_eq!((recovered.last_zxid, recovered.notes), (last, vec![]));
    append_synced(&mut storage, [last.0 + 1]);
    assert_eq!(open_standalone(&disk).last_zxid.0, last.0 + 1);
}

/// By zxid alone, the first transaction of a later epoch may follow any transaction.
#[test]
fn gap_before_a_later_epoch_is_detected() {
    let disk = FaultyDisk::with_unique_device_id();
    for zxids in [1..4, 4..8, 0x2_0000_0001..0x2_0000_0003] {
        let (mut storage, _) = open(&disk).unwrap();
        storage.set_accepted_epoch(Epoch(2)).unwrap();
        storage.set_current_epoch(Epoch(2)).unwrap();
        append_synced(&mut storage, zxids);
    }
    assert_eq!(recover_clean(&disk).last_zxid, Zxid(0x2_0000_0002));
    disk.remove(Dir::Log, "log.4").unwrap();
    let (_, recovered) = open(&disk).unwrap();
    let Some(IntegrityError::Hole { last, missing, .. }) = recovered.untrusted else {
        panic!("{:?}", recovered.untrusted);
    };
    assert_eq!((last, missing), (Zxid(3), Zxid(7)));
    let error = Storage::open(disk, standalone()).unwrap_err().to_string();
    assert!(
        error.contains(
            "log.200000001: gap in the transaction log before this file: transactions after 0x3 \
             through 0x7 are missing"
        ),
        "{error}"
    );
}

/// Apache ZooKeeper writes no sync markers, but stores the tree's digest in every transaction. A
/// mismatch does not prove corruption, also after the first start has created markers.
#[test]
fn mismatch_with_apache_digests_is_only_reported() {
    let disk = captured_disk("A-393/s3");
    disk.remove(Dir::Log, "log.100000059").unwrap();
    for file in snapshot::list(&disk).unwrap() {
        if file.zxid > Zxid(0x1_0000_0057) {
            disk.remove(Dir::Snap, &file.name).unwrap();
        }
    }
    for options in [options(), options(), standalone()] {
        let (_, recovered) = Storage::open(disk.clone(), options).unwrap();
        assert_eq!(recovered.untrusted, None);
        assert_eq!(recovered.last_zxid, Zxid(0x3_0000_0053));
        let notes = recovered.notes;
        assert!(
            matches!(notes[..], [RecoveryNote::DigestMismatchAccepted(_)]),
            "{notes:?}"
        );
    }
    // This tree has non-ASCII paths, which can explain the mismatch.
    assert!(read_database(&disk, None).is_ok());
}

#[test]
fn a_mismatch_that_no_path_explains_is_served_but_not_copied() {
    let disk = FaultyDisk::with_unique_device_id();
    append_with_digests(&mut open(&disk).unwrap().0, |_| 1);
    disk.remove(Dir::Log, "synced.1").unwrap();
    let error = read_database(&disk, None).err();
    assert!(matches!(error, Some(StorageError::Untrusted(_))));
    assert_eq!(open(&disk).unwrap().1.untrusted, None);
}

#[test]
fn diverged_history_is_not_truncated_and_needs_the_override() {
    let disk = FaultyDisk::with_unique_device_id();
    append_with_digests(&mut open(&disk).unwrap().0, |_| 1);
    for _ in 0..2 {
        let (mut storage, recovered) = open(&disk).unwrap();
        let why = recovered.untrusted;
        assert!(
            matches!(why, Some(IntegrityError::Digest { .. })),
            "{why:?}"
        );
        let recovered = storage.truncate(Zxid(2)).unwrap();
        assert_eq!(recovered.last_zxid, Zxid::NONE, "the history is unusable");
    }
    let (_, recovered) = Storage::open_trusting_damaged(disk.clone(), options()).unwrap();
    assert_eq!(recovered.last_zxid, Zxid(3));
    assert_eq!(recover_clean(&disk).last_zxid, Zxid(3));
}

/// Logs 3 transactions whose digests are wrong by `off_by(zxid)`, and returns the resulting tree.
fn append_with_digests(storage: &mut Storage<FaultyDisk>, off_by: impl Fn(i64) -> i64) -> DataTree {
    let mut tree = DataTree::new();
    for zxid in 1..=3 {
        let mut record = TxnRecord::from_slice(&txn(zxid)).unwrap();
        let _applied = tree.apply(&record, &mut ());
        record.digest = Some(TxnDigest {
            version: 2,
            tree_digest: tree.digest() + off_by(zxid),
        });
        storage.append(Zxid(zxid), &record.to_vec()).unwrap();
    }
    storage.sync().unwrap();
    tree
}

/// A snapshot that a leader sends while it keeps committing may contain later transactions, so
/// early digests can differ.
#[test]
fn history_is_trusted_if_the_last_digest_matches() {
    let disk = FaultyDisk::with_unique_device_id();
    let (mut storage, _) = Storage::open(disk.clone(), standalone()).unwrap();
    append_with_digests(&mut storage, |zxid| i64::from(zxid < 3));
    let (_, recovered) = Storage::open(disk, standalone()).unwrap();
    assert_eq!((recovered.last_zxid, recovered.untrusted), (Zxid(3), None));
}

/// The fuzzy snapshot contains a znode that no transaction created. The digest of the last
/// transaction that it covers reveals this.
#[test]
fn snapshot_with_a_stray_znode_is_untrusted() {
    let disk = FaultyDisk::with_unique_device_id();
    let (mut storage, _) = Storage::open(disk.clone(), standalone()).unwrap();
    let mut tree = append_with_digests(&mut storage, |_| 0);
    let stray = TxnRecord::from_slice(&create(3, "/stray", 40)).unwrap();
    let _applied = tree.apply(&stray, &mut ());
    let mut writer = SnapshotWriter::begin(disk.clone(), Zxid(2), Compression::None).unwrap();
    let mut body = Vec::new();
    assert!(zkd_state::tree::SnapshotCursor::new().next_chunk(&tree, &mut body, 1000));
    writer.write_chunk(&body).unwrap();
    let digest = Some((Zxid(3), tree.digest()));
    writer.finish(digest, Some(Zxid(3)), true).unwrap();
    let error = Storage::open(disk, standalone()).unwrap_err();
    assert!(
        matches!(
            error,
            StorageError::Untrusted(IntegrityError::Digest { zxid: Zxid(3), .. })
        ),
        "{error}"
    );
}

#[test]
fn digest_mismatch_is_rejected() {
    let disk = FaultyDisk::with_unique_device_id();
    let (mut storage, _) = Storage::open(disk.clone(), standalone()).unwrap();
    let mut record = TxnRecord::from_slice(&txn(1)).unwrap();
    record.digest = Some(TxnDigest {
        version: 2,
        tree_digest: 17,
    });
    storage.append(Zxid(1), &record.to_vec()).unwrap();
    storage.sync().unwrap();
    let error = Storage::open(disk.clone(), standalone()).unwrap_err();
    assert!(
        matches!(
            error,
            StorageError::Untrusted(IntegrityError::Digest { expected: 17, .. })
        ),
        "{error}"
    );
    let off = StorageOptions {
        digest_enabled: false,
        ..standalone()
    };
    assert_eq!(Storage::open(disk, off).unwrap().1.last_zxid, Zxid(1));
}

/// Apache ZooKeeper ignores sync markers. On a TRUNC in a new epoch, it truncates a log, removes the
/// later ones and takes a snapshot at that zxid.
#[test]
fn directory_truncated_by_apache_is_accepted() {
    let disk = FaultyDisk::with_unique_device_id();
    for zxids in [1..8, 8..12] {
        append_synced(&mut open(&disk).unwrap().0, zxids);
    }
    let at = usize::try_from(raw_records(&disk, "log.1")[5].offset).unwrap();
    disk.edit(Dir::Log, "log.1", |log| log.truncate(at));
    disk.remove(Dir::Log, "log.8").unwrap();
    disk.sync_dir(Dir::Log).unwrap();
    let mut tree = DataTree::new();
    for record in raw_records(&disk, "log.1") {
        let _ = tree.apply(&TxnRecord::from_slice(&record.txn).unwrap(), &mut ());
    }
    snapshot::write_tree(&disk, &tree, Zxid(5), &options()).unwrap();
    disk.put(Dir::Snap, "acceptedEpoch", b"1");
    let continued = disk.copy_after_power_loss(0);
    assert_eq!(recover_clean(&disk).last_zxid, Zxid(5));
    // Variant: Apache ZooKeeper then logged a transaction of a later epoch.
    continued.put(Dir::Snap, "currentEpoch", b"1");
    let mut writer = LogWriter::new(continued.clone(), 0, false, Zxid(5));
    writer
        .append(Zxid(0x1_0000_0001), &txn(0x1_0000_0001))
        .unwrap();
    writer.sync().unwrap();
    assert_eq!(recover_clean(&continued).last_zxid, Zxid(0x1_0000_0001));
}

/// If files are copied one by one while the server writes, the marker may be ahead of the log.
#[test]
fn a_backup_taken_from_a_running_server_opens() {
    let disk = FaultyDisk::with_unique_device_id();
    let (mut storage, _) = Storage::open(disk.clone(), standalone()).unwrap();
    append_synced(&mut storage, 1..5);
    let backup = FaultyDisk::with_unique_device_id();
    backup.put(Dir::Snap, "snapshot.0", &disk.get(Dir::Snap, "snapshot.0"));
    backup.put(Dir::Log, "log.1", &disk.get(Dir::Log, "log.1"));
    append_synced(&mut storage, 5..9);
    backup.put(Dir::Log, "synced.1", &disk.get(Dir::Log, "synced.1"));
    assert_eq!(open_standalone(&backup).last_zxid, Zxid(4));
    assert_eq!(open_standalone(&backup).notes, []);
    // In a copy of an idle server, the marker applies as it does in the original.
    let copy = FaultyDisk::with_unique_device_id();
    for (dir, name) in [
        (Dir::Snap, "snapshot.0"),
        (Dir::Log, "log.1"),
        (Dir::Log, "synced.1"),
    ] {
        copy.put(dir, name, &disk.get(dir, name));
    }
    let at = usize::try_from(raw_records(&copy, "log.1")[3].offset).unwrap();
    copy.edit(Dir::Log, "log.1", |log| log[at..at + 8].fill(0));
    assert!(matches!(
        Storage::open(copy, standalone()),
        Err(StorageError::Corrupt { .. })
    ));
}

/// With `forceSync` off, no markers are written, and a stale marker must not apply to a new log.
#[test]
fn no_markers_without_force_sync() {
    let disk = FaultyDisk::with_unique_device_id();
    let no_fsync = StorageOptions {
        force_sync: false,
        ..standalone()
    };
    drop(Storage::open(disk.clone(), standalone()).unwrap());
    let (mut storage, _) = Storage::open(disk.clone(), no_fsync).unwrap();
    let stale = SyncMarker {
        committed: None,
        zkd_epoch: None,
        prev_zxid: Zxid(0),
        log_identity: 0,
        last_batch_offset: 16,
        last_record_offset: 0,
        end: 9999,
        last_fsynced_zxid: Zxid(99),
    };
    sync_marker::create(&disk, "log.1", stale).unwrap();
    append_synced(&mut storage, 1..9);
    assert_eq!(disk.names(Dir::Log), ["log.1"]);
    // The next start with `forceSync` fsyncs the log and creates its marker.
    assert_eq!(open_standalone(&disk).last_zxid, Zxid(8));
    assert_eq!(disk.names(Dir::Log), ["log.1", "synced.1"]);
}

/// After a failed fsync, the next fsync succeeds without writing the data.
#[test]
fn tail_is_rewritten_after_failed_fsync() {
    for has_marker in [true, false] {
        let disk = FaultyDisk::with_unique_device_id();
        let (mut storage, _) = Storage::open(disk.clone(), standalone()).unwrap();
        append_synced(&mut storage, 1..4);
        disk.fail_after_n_fsyncs(0);
        storage.append(Zxid(4), &txn(4)).unwrap();
        storage.sync().unwrap_err();
        drop(storage);
        disk.simulate_process_crash();
        if !has_marker {
            sync_marker::remove(&disk, "log.1").unwrap();
        }
        let (mut storage, recovered) = Storage::open(disk.clone(), standalone()).unwrap();
        assert_eq!(recovered.last_zxid, Zxid(4), "still in the page cache");
        append_synced(&mut storage, 5..9);
        for seed in 0..20 {
            assert_eq!(
                open_standalone(&disk.copy_after_power_loss(seed)).last_zxid,
                Zxid(8),
                "seed {seed}"
            );
        }
    }
}

/// Truncated transactions are not reported as lost, and corruption in the remaining ones is still
/// detected.
#[test]
fn truncation_updates_the_markers() {
    for to in 1..9 {
        let disk = nine_txns_with_zeros(&small_options());
        let (mut storage, _) = open(&disk).unwrap();
        append_synced(&mut storage, 10..12);
        storage.truncate(Zxid(to)).unwrap();
        for seed in 0..5 {
            assert_eq!(
                recover_clean(&disk.copy_after_power_loss(seed)).last_zxid,
                Zxid(to)
            );
        }
        disk.edit(Dir::Log, "log.1", |log| log[30] ^= 1);
        assert!(
            matches!(open(&disk), Err(StorageError::Corrupt { .. })),
            "{to}"
        );
    }
}

#[test]
fn missing_log_after_truncation_is_detected() {
    let disk = nine_txns_with_zeros(&small_options());
    let (mut storage, _) = open(&disk).unwrap();
    let truncated = storage.truncate(Zxid(5)).unwrap();
    storage.write_snapshot(&truncated.tree).unwrap();
    append_synced(&mut storage, 6..8);
    disk.remove(Dir::Log, "log.6").unwrap();
    let why = open(&disk).unwrap().1.untrusted;
    assert!(
        matches!(why, Some(IntegrityError::LostEnd { .. })),
        "{why:?}"
    );
}

/// Even after the marker's offset, invalid data that spans more than one batch is corruption.
#[test]
fn torn_write_spans_at_most_one_batch() {
    let disk = nine_txns_with_zeros(&standalone());
    let (mut storage, _) = Storage::open(disk.clone(), standalone()).unwrap();
    let size = 700_000;
    for zxid in 10..20 {
        storage
            .append(Zxid(zxid), &create(zxid, &format!("/n{zxid}"), size))
            .unwrap();
    }
    storage.sync().unwrap();
    let begun = raw_records(&disk, "log.a")[0].offset;
    let zero = |disk: &FaultyDisk| disk.edit(Dir::Log, "log.a", |log| log[1024..2048].fill(0));
    // Simulate a power failure that left an older version of the marker.
    let marker = sync_marker::read(&disk, "log.a").unwrap().unwrap();
    let older = SyncMarker {
        end: begun,
        last_fsynced_zxid: Zxid(9),
        last_record_offset: 0,
        ..marker
    };
    disk.edit(Dir::Log, "synced.a", |marker| marker.clear());
    sync_marker::create(&disk, "log.a", older).unwrap();
    zero(&disk);
    let error = Storage::open(disk, standalone()).unwrap_err().to_string();
    assert!(error.contains("are written between fsyncs"), "{error}");
}

/// A server without `forceSync` leaves several logs that were never fsynced.
#[test]
fn recovery_fsyncs_every_log_it_reads() {
    let disk = nine_txns_with_zeros(&standalone());
    for zxids in [10..12, 12..14] {
        let unsynced = StorageOptions {
            force_sync: false,
            ..standalone()
        };
        append_synced(&mut Storage::open(disk.clone(), unsynced).unwrap().0, zxids);
    }
    assert_eq!(sync_marker::read(&disk, "log.a").unwrap(), None);
    open_standalone(&disk);
    for seed in 0..10 {
        assert_eq!(
            open_standalone(&disk.copy_after_power_loss(seed)).last_zxid,
            Zxid(13)
        );
    }
}

/// An Apache TRUNC is recognized only on an ensemble member whose log ends exactly after a record,
/// with a snapshot at that zxid.
#[test]
fn apache_trunc_is_recognized_only_if_all_conditions_hold() {
    for (options, is_truncated, passes) in [
        (small_options(), true, true),
        (small_options(), false, false),
        (standalone(), true, false),
    ] {
        let disk = nine_txns_with_zeros(&options);
        let (tree, _) = read_database(&disk, Some(Zxid(5))).unwrap();
        snapshot::write_tree(&disk, &tree, Zxid(5), &options).unwrap();
        let at = usize::try_from(raw_records(&disk, "log.1")[5].offset).unwrap();
        disk.edit(Dir::Log, "log.1", |log| {
            if is_truncated {
                log.truncate(at)
            } else {
                log[at..].fill(0)
            }
        });
        disk.put(
            Dir::Snap,
            "acceptedEpoch",
            if options.distributed { b"1" } else { b"0" },
        );
        assert_eq!(read_database(&disk, None).is_ok(), passes);
        let opened = Storage::open(disk, options);
        assert_eq!(
            opened.is_ok_and(|(_, found)| found.untrusted.is_none()),
            passes
        );
    }
}

#[test]
fn marker_beyond_a_torn_write_is_removed() {
    let disk = nine_txns_with_zeros(&standalone());
    let end = end_of(&disk, "log.1");
    disk.edit(Dir::Log, "log.1", |log| log.truncate(end - 9));
    reboot(&disk);
    // Without `forceSync`, recovery writes no new marker.
    Storage::open(
        disk.clone(),
        StorageOptions {
            force_sync: false,
            ..standalone()
        },
    )
    .unwrap();
    assert_eq!(sync_marker::read(&disk, "log.1").unwrap(), None);
}

#[test]
fn bytes_that_were_replayed_count_for_the_next_snapshot() {
    let options = StorageOptions {
        snap_size_limit_bytes: 1000,
        ..options()
    };
    let disk = nine_txns_with_zeros(&options);
    assert!(Storage::open(disk, options).unwrap().0.snapshot_due());
}

#[test]
fn recovery_writes_do_not_grow_with_the_number_of_logs() {
    let disk = nine_txns_with_zeros(&standalone());
    let calls = [10, 11, 12].map(|zxid| {
        let before = disk.mutating_call_count();
        let (mut storage, _) = Storage::open(disk.clone(), standalone()).unwrap();
        let calls = disk.mutating_call_count() - before;
        append_synced(&mut storage, [zxid]);
        calls
    });
    assert_eq!(calls, [calls[0]; 3]);
}

#[test]
fn lost_tail_covered_by_a_snapshot_is_accepted() {
    let disk = nine_txns_with_zeros(&standalone());
    let (tree, _) = read_database(&disk, None).unwrap();
    snapshot::write_tree(&disk, &tree, Zxid(9), &standalone()).unwrap();
    let at = usize::try_from(raw_records(&disk, "log.1")[6].offset).unwrap();
    disk.edit(Dir::Log, "log.1", |log| log[at..].fill(0));
    assert_eq!(open_standalone(&disk).last_zxid, Zxid(9));
}

#[test]
fn no_replayed_txn_is_kept_if_commit_log_count_is_zero() {
    let none = StorageOptions {
        commit_log_count: 0,
        ..standalone()
    };
    let (_, recovered) = Storage::open(nine_txns_with_zeros(&none), none).unwrap();
    assert_eq!((recovered.replayed, recovered.committed.len()), (9, 0));
}
