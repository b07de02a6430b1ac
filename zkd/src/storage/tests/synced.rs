//! What was synced stays, or is missed: marks beside the logs, in every state that a life of the directory can bring
//! them into.

use super::*;
use crate::record::txn::TxnDigest;
use crate::storage::synced::{self, Synced};

/// A server alone.
fn alone() -> StorageOptions {
    StorageOptions {
        distributed: false,
        ..small()
    }
}

fn put(storage: &mut Storage<TestDisk>, zxids: impl IntoIterator<Item = i64>) {
    for zxid in zxids {
        let bytes = create(zxid, &format!("/n{zxid:x}"), 40);
        storage.append(Zxid(zxid), &bytes).unwrap();
        storage.sync().unwrap();
    }
}

/// Nine txns, each synced. The data of the fourth is a kilobyte of zeros, as programs write them.
fn nine_with_zeros(options: &StorageOptions) -> TestDisk {
    let disk = TestDisk::new();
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

/// Where the records of a log end.
fn end_of(disk: &TestDisk, name: &str) -> usize {
    let records = raw_records(disk, name);
    let last = records.last().unwrap();
    usize::try_from(last.offset).unwrap() + last.txn.len() + txn_log::FRAME_LEN
}

/// Each bit of each record, those beside zeros and those of the last one among them.
#[test]
fn no_bit_of_a_synced_record_turns_unnoticed() {
    for options in [alone(), small()] {
        let disk = nine_with_zeros(&options);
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
                "changed by a refusal"
            );
            disk.edit(Dir::Log, "log.1", |log| log[bit / 8] ^= 1 << (bit % 8));
        }
        let (_, recovered) = Storage::open(disk, options).unwrap();
        assert_eq!((recovered.last_zxid, recovered.notes), (Zxid(9), vec![]));
    }
}

/// Not even in a log of Apache's, which has no marks: the checksum tells which bit it was.
#[test]
fn a_bit_that_turns_in_a_log_without_mark_is_noticed() {
    let disk = nine_with_zeros(&alone());
    let whole = disk.get(Dir::Log, "log.1");
    for bit in 16 * 8..end_of(&disk, "log.1") * 8 {
        synced::remove(&disk, "log.1").unwrap();
        disk.edit(Dir::Log, "log.1", |log| log[bit / 8] ^= 1 << (bit % 8));
        let opened = Storage::open(disk.clone(), alone());
        assert!(
            matches!(opened, Err(StorageError::Corrupt { .. })),
            "bit {bit}: {opened:?}"
        );
        disk.edit(Dir::Log, "log.1", |log| log.clone_from(&whole));
    }
}

/// A start notes how far it has read what others wrote.
#[test]
fn a_bit_that_turns_in_an_old_log_after_a_start_is_noticed() {
    let disk = nine_with_zeros(&alone());
    for (_, name) in txn_log::list(&disk).unwrap() {
        synced::remove(&disk, &name).unwrap();
    }
    disk.sync_dir(Dir::Log).unwrap();
    // Without a mark it looks like the torn batch of a crash.
    let at = usize::try_from(raw_records(&disk, "log.1")[3].offset).unwrap() + 50;
    let unmarked = disk.after_crash(0);
    unmarked.edit(Dir::Log, "log.1", |log| log[at] ^= 0x55);
    let (_, recovered) = Storage::open(unmarked, alone()).unwrap();
    assert_eq!(recovered.last_zxid, Zxid(3));

    Storage::open(disk.clone(), alone()).unwrap();
    disk.edit(Dir::Log, "log.1", |log| log[at] ^= 0x55);
    let error = Storage::open(disk, alone()).unwrap_err();
    assert!(
        error.to_string().contains("had been synced") || error.to_string().contains("was synced"),
        "{error}"
    );
}

/// However the end goes: zeros, a shorter file, no file.
#[test]
fn a_lost_end_is_missed() {
    type Lose = fn(&TestDisk);
    let ways: [Lose; 4] = [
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
            let (mut storage, _) = Storage::open(disk.clone(), alone()).unwrap();
            put(&mut storage, 10..12);
            disk.remove(Dir::Log, "log.a").unwrap();
        },
    ];
    for (way, lose) in ways.iter().enumerate() {
        let disk = nine_with_zeros(&alone());
        lose(&disk);
        let error = Storage::open(disk.clone(), alone()).unwrap_err();
        let StorageError::Untrusted(Untrusted::LostEnd { .. }) = &error else {
            panic!("way {way}: {error}");
        };
        assert!(error.to_string().contains(trust::KEY), "{error}");
        // One of an ensemble copies its leader's, however often it is started before.
        for _ in 0..2 {
            let (_, recovered) = open(&disk).unwrap();
            assert!(recovered.untrusted.is_some(), "way {way}");
        }
        let (mut storage, _) = open(&disk).unwrap();
        storage.write_snapshot(&DataTree::new()).unwrap();
        assert_eq!(clean(&disk).last_zxid, Zxid::ZERO, "way {way}: copied");
        assert_eq!(clean(&disk.after_crash(1)).untrusted, None);
    }
}

/// Otherwise the server would vote without what it had.
#[test]
fn a_log_that_is_gone_is_missed_after_a_power_cut_too() {
    let disk = nine_with_zeros(&small());
    let (mut storage, _) = open(&disk).unwrap();
    put(&mut storage, 10..12);
    disk.remove(Dir::Log, "log.a").unwrap();
    assert!(open(&disk).unwrap().1.untrusted.is_some());
    for seed in 0..8 {
        let (_, recovered) = open(&disk.after_crash(seed)).unwrap();
        assert!(recovered.untrusted.is_some(), "power cut {seed}");
    }
}

/// With the only log everything since the snapshot is gone. One of an ensemble must not vote with that.
#[test]
fn the_only_log_is_missed_where_a_leader_may_have_its_txns() {
    let disk = nine_with_zeros(&small());
    disk.remove(Dir::Log, "log.1").unwrap();
    for _ in 0..2 {
        let (_, recovered) = open(&disk).unwrap();
        assert!(matches!(
            recovered.untrusted,
            Some(Untrusted::LostEnd { offset: None, .. })
        ));
    }
    // Alone, it may be a snapshot that was put there: that is told once.
    let recovered = open_alone(&disk);
    assert_eq!(recovered.last_zxid, Zxid::ZERO);
    assert!(matches!(recovered.notes[..], [RecoveryNote::Shorter(_)]));
    assert_eq!(open_alone(&disk).notes, []);
}

/// A killed server whose disk had said yes too early: the batch lacks its end, as a torn one does. After an orderly end
/// there is no such excuse.
#[test]
fn the_end_of_the_last_batch_may_be_torn_after_a_kill() {
    for closed in [false, true] {
        for keep in [0, 2, 30] {
            let disk = TestDisk::new();
            let (mut storage, _) = Storage::open(disk.clone(), alone()).unwrap();
            put(&mut storage, 1..9);
            if closed {
                storage.close().unwrap();
            }
            let at = usize::try_from(raw_records(&disk, "log.1")[7].offset).unwrap() + keep;
            disk.edit(Dir::Log, "log.1", |log| log.truncate(at));
            let opened = Storage::open(disk.clone(), alone());
            if closed {
                opened.unwrap_err();
                continue;
            }
            let (_, recovered) = opened.unwrap();
            assert_eq!(recovered.last_zxid, Zxid(7));
            assert!(matches!(
                recovered.notes[..],
                [RecoveryNote::TornTail { .. }]
            ));
            assert_eq!(open_alone(&disk).notes, []);
        }
    }
}

/// The operator says so once; the next start needs no word.
#[test]
fn what_is_left_is_served_if_the_operator_says_so() {
    let disk = nine_with_zeros(&alone());
    let at = usize::try_from(raw_records(&disk, "log.1")[6].offset).unwrap();
    disk.edit(Dir::Log, "log.1", |log| log[at..].fill(0));
    let last = Zxid(6);
    let (_, recovered) = Storage::open_damaged(disk.clone(), alone()).unwrap();
    assert_eq!((recovered.last_zxid, recovered.untrusted), (last, None));
    assert!(matches!(
        recovered.notes[..],
        [RecoveryNote::Untrusted { told: true, .. }]
    ));
    let (mut storage, recovered) = Storage::open(disk.clone(), alone()).unwrap();
    assert_eq!((recovered.last_zxid, recovered.notes), (last, vec![]));
    put(&mut storage, [last.0 + 1]);
    assert_eq!(open_alone(&disk).last_zxid.0, last.0 + 1);
}

/// The first txn of a later epoch follows any other, by its number.
#[test]
fn a_hole_before_a_later_epoch_is_found() {
    let disk = TestDisk::new();
    for zxids in [1..4, 4..8, 0x2_0000_0001..0x2_0000_0003] {
        let (mut storage, _) = open(&disk).unwrap();
        storage.set_accepted_epoch(Epoch(2)).unwrap();
        storage.set_current_epoch(Epoch(2)).unwrap();
        put(&mut storage, zxids);
    }
    assert_eq!(clean(&disk).last_zxid, Zxid(0x2_0000_0002));
    disk.remove(Dir::Log, "log.4").unwrap();
    let (_, recovered) = open(&disk).unwrap();
    let Some(Untrusted::Hole { last, missing, .. }) = recovered.untrusted else {
        panic!("{:?}", recovered.untrusted);
    };
    assert_eq!((last, missing), (Zxid(3), Zxid(7)));
    let error = Storage::open(disk, alone()).unwrap_err().to_string();
    assert!(
        error.contains("log.200000001: the txns behind 0x3 up to 0x7 are missing"),
        "{error}"
    );
}

/// Apache notes nothing beside its logs, but the tree's digest in every txn.
#[test]
fn a_hole_in_the_logs_of_apache_is_found_by_the_digest() {
    let disk = captured("A-393/s3");
    disk.remove(Dir::Log, "log.100000059").unwrap();
    for file in snapshot::list(&disk).unwrap() {
        if file.zxid > Zxid(0x1_0000_0057) {
            disk.remove(Dir::Snap, &file.name).unwrap();
        }
    }
    let (_, recovered) = open(&disk).unwrap();
    assert!(
        matches!(recovered.untrusted, Some(Untrusted::Digest { .. })),
        "{:?}",
        recovered.untrusted
    );
    let (mut storage, _) = open(&disk).unwrap();
    let recovered = storage.truncate(Zxid(0x3_0000_0050)).unwrap();
    assert_eq!(recovered.last_zxid, Zxid::NONE, "nothing to go on with");
    assert_eq!(
        Storage::open_damaged(disk.clone(), options())
            .unwrap()
            .1
            .last_zxid,
        Zxid(0x3_0000_0053)
    );
    assert_eq!(clean(&disk).last_zxid, Zxid(0x3_0000_0053));
}

/// Three txns with the digests of a leader, off by so much; gives its tree.
fn put_with_digests(storage: &mut Storage<TestDisk>, off_by: impl Fn(i64) -> i64) -> DataTree {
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

/// What a leader sends while it goes on may show txns that come behind it.
#[test]
fn a_tree_that_has_its_leaders_digest_in_the_end_is_trusted() {
    let disk = TestDisk::new();
    let (mut storage, _) = Storage::open(disk.clone(), alone()).unwrap();
    put_with_digests(&mut storage, |zxid| i64::from(zxid < 3));
    let (_, recovered) = Storage::open(disk, alone()).unwrap();
    assert_eq!((recovered.last_zxid, recovered.untrusted), (Zxid(3), None));
}

/// A snapshot that went on being written while txns came shows them, and perhaps a znode that none of them made. The last of
/// them tells.
#[test]
fn a_snapshot_with_other_znodes_than_the_leader_had_at_its_end_is_not_trusted() {
    let disk = TestDisk::new();
    let (mut storage, _) = Storage::open(disk.clone(), alone()).unwrap();
    let mut tree = put_with_digests(&mut storage, |_| 0);
    let stray = TxnRecord::from_slice(&create(3, "/stray", 40)).unwrap();
    let _applied = tree.apply(&stray, &mut ());
    let mut writer = SnapshotWriter::begin(disk.clone(), Zxid(2), Compression::None).unwrap();
    let mut body = Vec::new();
    assert!(crate::tree::SnapshotCursor::new().next_chunk(&tree, &mut body, 1000));
    writer.write_chunk(&body).unwrap();
    let digest = Some((Zxid(3), tree.digest()));
    writer.finish(digest, Some(Zxid(3)), true).unwrap();
    let error = Storage::open(disk, alone()).unwrap_err();
    assert!(
        matches!(
            error,
            StorageError::Untrusted(Untrusted::Digest { zxid: Zxid(3), .. })
        ),
        "{error}"
    );
}

#[test]
fn a_digest_that_differs_is_a_reason_to_refuse() {
    let disk = TestDisk::new();
    let (mut storage, _) = Storage::open(disk.clone(), alone()).unwrap();
    let mut record = TxnRecord::from_slice(&txn(1)).unwrap();
    record.digest = Some(TxnDigest {
        version: 2,
        tree_digest: 17,
    });
    storage.append(Zxid(1), &record.to_vec()).unwrap();
    storage.sync().unwrap();
    let error = Storage::open(disk.clone(), alone()).unwrap_err();
    assert!(
        matches!(
            error,
            StorageError::Untrusted(Untrusted::Digest { expected: 17, .. })
        ),
        "{error}"
    );
    let off = StorageOptions {
        digest_enabled: false,
        ..alone()
    };
    assert_eq!(Storage::open(disk, off).unwrap().1.last_zxid, Zxid(1));
}

/// Apache ZooKeeper knows nothing of marks. Its TRUNC cuts a log, removes those behind it and takes a snapshot there.
#[test]
fn a_directory_that_was_with_apache_comes_back() {
    let disk = TestDisk::new();
    for zxids in [1..8, 8..12] {
        put(&mut open(&disk).unwrap().0, zxids);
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
    let apart = disk.after_crash(0);
    assert_eq!(clean(&disk).last_zxid, Zxid(5));
    // Or it went on, in a later epoch.
    apart.put(Dir::Snap, "acceptedEpoch", b"1");
    apart.put(Dir::Snap, "currentEpoch", b"1");
    let mut writer = LogWriter::new(apart.clone(), 0, false, Zxid(5));
    writer
        .append(Zxid(0x1_0000_0001), &txn(0x1_0000_0001))
        .unwrap();
    writer.sync().unwrap();
    assert_eq!(clean(&apart).last_zxid, Zxid(0x1_0000_0001));
}

/// Files that were copied one after the other while the server wrote: the mark may know more than the log has.
#[test]
fn a_backup_taken_from_a_running_server_opens() {
    let disk = TestDisk::new();
    let (mut storage, _) = Storage::open(disk.clone(), alone()).unwrap();
    put(&mut storage, 1..5);
    let backup = TestDisk::new();
    backup.put(Dir::Snap, "snapshot.0", &disk.get(Dir::Snap, "snapshot.0"));
    backup.put(Dir::Log, "log.1", &disk.get(Dir::Log, "log.1"));
    put(&mut storage, 5..9);
    backup.put(Dir::Log, "synced.1", &disk.get(Dir::Log, "synced.1"));
    assert_eq!(open_alone(&backup).last_zxid, Zxid(4));
    assert_eq!(open_alone(&backup).notes, []);
    // One that was taken of a server that stood still is as good as the original.
    let copy = TestDisk::new();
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
        Storage::open(copy, alone()),
        Err(StorageError::Corrupt { .. })
    ));
}

/// Whoever asks for no syncs gets no marks, and an old one says nothing about a new log.
#[test]
fn without_syncs_there_are_no_marks() {
    let disk = TestDisk::new();
    let lazy = StorageOptions {
        force_sync: false,
        ..alone()
    };
    drop(Storage::open(disk.clone(), alone()).unwrap());
    let (mut storage, _) = Storage::open(disk.clone(), lazy).unwrap();
    let stale = Synced {
        behind: Zxid(0),
        file: 0,
        batch: 16,
        record: 0,
        end: 9999,
        last: Zxid(99),
    };
    synced::create(&disk, "log.1", stale).unwrap();
    put(&mut storage, 1..9);
    assert_eq!(disk.names(Dir::Log), ["log.1"]);
    // The next start with syncs has read and synced all of it.
    assert_eq!(open_alone(&disk).last_zxid, Zxid(8));
    assert_eq!(disk.names(Dir::Log), ["log.1", "synced.1"]);
}

/// After a failed sync the kernel says yes to the next one and has written nothing.
#[test]
fn what_a_failed_sync_left_is_written_anew() {
    for marked in [true, false] {
        let disk = TestDisk::new();
        let (mut storage, _) = Storage::open(disk.clone(), alone()).unwrap();
        put(&mut storage, 1..4);
        disk.lose_next_sync();
        storage.append(Zxid(4), &txn(4)).unwrap();
        storage.sync().unwrap_err();
        drop(storage);
        if !marked {
            synced::remove(&disk, "log.1").unwrap();
        }
        let (mut storage, recovered) = Storage::open(disk.clone(), alone()).unwrap();
        assert_eq!(recovered.last_zxid, Zxid(4), "still in the kernel's memory");
        put(&mut storage, 5..9);
        for seed in 0..20 {
            assert_eq!(
                open_alone(&disk.after_crash(seed)).last_zxid,
                Zxid(8),
                "seed {seed}"
            );
        }
    }
}

/// What was cut off is not missed, and what was left is still watched.
#[test]
fn a_truncation_takes_the_marks_along() {
    for to in 1..9 {
        let disk = nine_with_zeros(&small());
        let (mut storage, _) = open(&disk).unwrap();
        put(&mut storage, 10..12);
        storage.truncate(Zxid(to)).unwrap();
        for seed in 0..5 {
            assert_eq!(clean(&disk.after_crash(seed)).last_zxid, Zxid(to));
        }
        disk.edit(Dir::Log, "log.1", |log| log[30] ^= 1);
        assert!(
            matches!(open(&disk), Err(StorageError::Corrupt { .. })),
            "{to}"
        );
    }
}

#[test]
fn a_log_that_is_gone_behind_a_truncation_is_missed() {
    let disk = nine_with_zeros(&small());
    let (mut storage, _) = open(&disk).unwrap();
    let cut = storage.truncate(Zxid(5)).unwrap();
    storage.write_snapshot(&cut.tree).unwrap();
    put(&mut storage, 6..8);
    disk.remove(Dir::Log, "log.6").unwrap();
    let why = open(&disk).unwrap().1.untrusted;
    assert!(matches!(why, Some(Untrusted::LostEnd { .. })), "{why:?}");
}

/// Behind the mark, too, damage that reaches further than one batch is no tear.
#[test]
fn a_tear_is_no_longer_than_a_batch() {
    let disk = nine_with_zeros(&alone());
    let (mut storage, _) = Storage::open(disk.clone(), alone()).unwrap();
    let size = 700_000;
    for zxid in 10..20 {
        storage
            .append(Zxid(zxid), &create(zxid, &format!("/n{zxid}"), size))
            .unwrap();
    }
    storage.sync().unwrap();
    let begun = raw_records(&disk, "log.a")[0].offset;
    let zero = |disk: &TestDisk| disk.edit(Dir::Log, "log.a", |log| log[1024..2048].fill(0));
    // The mark's page was lost in the power cut, and an older one is there.
    let synced = synced::read(&disk, "log.a").unwrap().unwrap();
    let older = Synced {
        end: begun,
        last: Zxid(9),
        record: 0,
        ..synced
    };
    disk.edit(Dir::Log, "synced.a", |mark| mark.clear());
    synced::create(&disk, "log.a", older).unwrap();
    zero(&disk);
    let error = Storage::open(disk, alone()).unwrap_err().to_string();
    assert!(error.contains("are written before a sync"), "{error}");
}

/// A server without `forceSync` leaves several such logs.
#[test]
fn a_start_makes_every_log_durable_that_it_has_read() {
    let disk = nine_with_zeros(&alone());
    for zxids in [10..12, 12..14] {
        let unsynced = StorageOptions {
            force_sync: false,
            ..alone()
        };
        put(&mut Storage::open(disk.clone(), unsynced).unwrap().0, zxids);
    }
    assert_eq!(synced::read(&disk, "log.a").unwrap(), None);
    open_alone(&disk);
    for seed in 0..10 {
        assert_eq!(open_alone(&disk.after_crash(seed)).last_zxid, Zxid(13));
    }
}

/// A member of an ensemble cuts its log just behind a record, and takes a snapshot there.
#[test]
fn only_what_looks_like_a_trunc_of_apaches_in_every_way_passes_for_one() {
    for (options, is_cut, passes) in [
        (small(), true, true),
        (small(), false, false),
        (alone(), true, false),
    ] {
        let disk = nine_with_zeros(&options);
        let (tree, _) = read_database(&disk, Some(Zxid(5))).unwrap();
        snapshot::write_tree(&disk, &tree, Zxid(5), &options).unwrap();
        let at = usize::try_from(raw_records(&disk, "log.1")[5].offset).unwrap();
        disk.edit(Dir::Log, "log.1", |log| {
            if is_cut {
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
fn a_mark_behind_a_tear_goes_with_it() {
    let disk = nine_with_zeros(&alone());
    let end = end_of(&disk, "log.1");
    disk.edit(Dir::Log, "log.1", |log| log.truncate(end - 9));
    // Such a start writes no new one.
    Storage::open(
        disk.clone(),
        StorageOptions {
            force_sync: false,
            ..alone()
        },
    )
    .unwrap();
    assert_eq!(synced::read(&disk, "log.1").unwrap(), None);
}

#[test]
fn bytes_that_were_replayed_count_for_the_next_snapshot() {
    let options = StorageOptions {
        snap_size_limit_bytes: 1000,
        ..options()
    };
    let disk = nine_with_zeros(&options);
    assert!(Storage::open(disk, options).unwrap().0.snapshot_due());
}

#[test]
fn a_start_writes_no_more_for_many_logs_than_for_one() {
    let disk = nine_with_zeros(&alone());
    let calls = [10, 11, 12].map(|zxid| {
        let before = disk.calls();
        let (mut storage, _) = Storage::open(disk.clone(), alone()).unwrap();
        let calls = disk.calls() - before;
        put(&mut storage, [zxid]);
        calls
    });
    assert_eq!(calls, [calls[0]; 3]);
}

#[test]
fn a_lost_end_that_a_snapshot_has_is_not_missed() {
    let disk = nine_with_zeros(&alone());
    let (tree, _) = read_database(&disk, None).unwrap();
    snapshot::write_tree(&disk, &tree, Zxid(9), &alone()).unwrap();
    let at = usize::try_from(raw_records(&disk, "log.1")[6].offset).unwrap();
    disk.edit(Dir::Log, "log.1", |log| log[at..].fill(0));
    assert_eq!(open_alone(&disk).last_zxid, Zxid(9));
}

#[test]
fn without_syncs_none_can_fail() {
    let disk = TestDisk::new();
    let lazy = StorageOptions {
        force_sync: false,
        ..small()
    };
    let (mut storage, _) = Storage::open(disk.clone(), lazy).unwrap();
    disk.lose_next_sync();
    assert!(storage.set_accepted_epoch(Epoch(1)).is_ok());
}

#[test]
fn no_replayed_txn_is_kept_where_none_is_asked_for() {
    let none = StorageOptions {
        commit_log_count: 0,
        ..alone()
    };
    let (_, recovered) = Storage::open(nine_with_zeros(&none), none).unwrap();
    assert_eq!((recovered.replayed, recovered.committed.len()), (9, 0));
}
