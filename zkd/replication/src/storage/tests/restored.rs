//! Data directories that an operator has copied or restored.

use super::*;

/// Starts the server and logs `zxids`. Each call begins a new log.
fn log_txns(disk: &FaultyDisk, zxids: std::ops::RangeInclusive<i64>) {
    let (mut storage, _) = Storage::open(disk.clone(), small_options()).unwrap();
    for zxid in zxids {
        storage.append(Zxid(zxid), &txn(zxid)).unwrap();
    }
    storage.sync().unwrap();
    storage.close().unwrap();
}

fn remove_files(disk: &FaultyDisk, prefix: &str) {
    for dir in [Dir::Snap, Dir::Log] {
        for name in disk.names(dir).iter().filter(|n| n.starts_with(prefix)) {
            disk.remove(dir, name).unwrap();
        }
        disk.sync_dir(dir).unwrap();
    }
}

#[test]
fn one_start_with_trust_empty_snapshot_is_enough() {
    for distributed in [false, true] {
        let disk = FaultyDisk::with_unique_device_id();
        log_txns(&disk, 1..=5);
        remove_files(&disk, "snapshot.");
        let options = |trust_empty_snapshot| StorageOptions {
            distributed,
            trust_empty_snapshot,
            ..small_options()
        };
        Storage::open(disk.clone(), options(false)).unwrap_err();
        Storage::open(disk.clone(), options(true)).unwrap();
        let (mut storage, recovered) =
            Storage::open(disk.copy_after_power_loss(1), options(false)).unwrap();
        assert_eq!(recovered.last_zxid, Zxid(5));
        // A follower can still drop transactions that turn out to be uncommitted.
        assert_eq!(storage.truncate(Zxid(3)).unwrap().last_zxid, Zxid(3));
    }
}

fn copy_files(from: &FaultyDisk, to: &FaultyDisk, prefixes: &[&str]) {
    for dir in [Dir::Snap, Dir::Log] {
        for name in from.names(dir) {
            if prefixes.iter().any(|prefix| name.starts_with(prefix)) {
                to.put(dir, &name, &from.get(dir, &name));
            }
        }
    }
}

/// Returns a server with transactions 1 to 9 whose files were then replaced with those that begin
/// with `prefixes` from a backup taken after transaction 5.
fn restored_by_script(prefixes: &[&str]) -> FaultyDisk {
    let (disk, backup) = (
        FaultyDisk::with_unique_device_id(),
        FaultyDisk::with_unique_device_id(),
    );
    log_txns(&disk, 1..=5);
    copy_files(&disk, &backup, &[""]);
    log_txns(&disk, 6..=9);
    remove_files(&disk, "log.");
    remove_files(&disk, "snapshot.");
    copy_files(&backup, &disk, prefixes);
    disk
}

#[test]
fn files_that_a_script_copied_back_are_trusted() {
    for (prefixes, last) in [
        (&["log.", "snapshot."][..], 5),
        (&[""], 5),
        (&["snapshot."], 0),
    ] {
        let disk = restored_by_script(prefixes);
        let (_, recovered) = open(&disk).unwrap();
        if prefixes == ["snapshot."] {
            assert_eq!(recovered.notes.len(), 2, "one note for each missing log");
        }
        assert_eq!(
            (recovered.last_zxid, recovered.untrusted),
            (Zxid(last), None)
        );
        assert!(matches!(
            recovered.notes[..],
            [RecoveryNote::Shorter(_), ..]
        ));
        assert_eq!(recover_clean(&disk).last_zxid, Zxid(last));
    }
}

#[test]
fn a_crash_during_the_first_start_after_a_restore_does_not_turn_it_into_a_loss() {
    for (at, seed) in (0..20).flat_map(|at| (0..4).map(move |seed| (at, seed))) {
        let disk = restored_by_script(&["log.", "snapshot."]);
        disk.fail_from_nth_call(at, seed);
        let _interrupted = open(&disk);
        let (_, recovered) = open(&disk.copy_after_power_loss(seed)).unwrap();
        assert_eq!(recovered.untrusted, None, "call {at}, seed {seed}");
    }
}

#[test]
fn a_log_that_was_left_out_of_a_copied_directory_is_a_loss() {
    let (disk, copy) = (
        FaultyDisk::with_unique_device_id(),
        FaultyDisk::with_unique_device_id(),
    );
    log_txns(&disk, 1..=5);
    log_txns(&disk, 6..=9);
    copy_files(&disk, &copy, &[""]);
    remove_files(&copy, "log.6");
    assert!(open(&copy).unwrap().1.untrusted.is_some());
}

#[test]
fn a_missing_log_is_a_loss_while_any_file_is_the_original() {
    for replaced in ["log.", "snapshot."] {
        let disk = FaultyDisk::with_unique_device_id();
        log_txns(&disk, 1..=5);
        log_txns(&disk, 6..=9);
        remove_files(&disk, "log.6");
        copy_files(&disk, &disk, &[replaced]);
        assert!(open(&disk).unwrap().1.untrusted.is_some(), "{replaced}");
    }
}

#[test]
fn an_interrupted_restore_never_opens_empty_and_can_be_repeated() {
    let (tree, _) = read_database(&captured_disk("A-393/s1"), None).unwrap();
    for (at, seed) in (0..12).flat_map(|at| (0..4).map(move |seed| (at, seed))) {
        let disk = FaultyDisk::with_unique_device_id();
        backup::begin(&disk).unwrap();
        disk.fail_from_nth_call(at, seed);
        let _interrupted = backup::finish(&disk, &tree, false);
        let disk = disk.copy_after_power_loss(seed);
        if open(&disk).is_err() {
            backup::begin(&disk).unwrap();
            backup::finish(&disk, &tree, false).unwrap();
        }
        assert_eq!(
            recover_clean(&disk).tree.digest(),
            tree.digest(),
            "call {at}"
        );
        backup::begin(&disk).unwrap_err();
    }
}

#[test]
fn a_backup_that_a_server_has_started_from_is_no_longer_complete() {
    let (tree, _) = read_database(&captured_disk("A-393/s1"), None).unwrap();
    let disk = FaultyDisk::with_unique_device_id();
    backup::begin(&disk).unwrap();
    backup::finish(&disk, &tree, false).unwrap();
    assert_eq!(
        backup::classify(&disk).unwrap(),
        backup::SnapshotOnlyDirKind::Backup
    );
    Storage::open(disk.clone(), StorageOptions::default()).unwrap();
    assert_eq!(
        backup::classify(&disk).unwrap(),
        backup::SnapshotOnlyDirKind::PartialServerData
    );
}

#[test]
fn a_database_is_not_read_if_its_files_show_later_transactions() {
    let leave_evidence: [fn(&FaultyDisk); 3] = [
        |disk| disk.put(Dir::Snap, "snapshot.9", b"truncated"),
        |disk| {
            log_txns(disk, 6..=9);
            remove_files(disk, "log.6");
            copy_files(disk, disk, &["log.", "snapshot."]);
        },
        |disk| {
            let (tree, _) = read_database(disk, None).unwrap();
            let mut body = Vec::new();
            assert!(zkd_state::tree::SnapshotCursor::new().next_chunk(&tree, &mut body, 1000));
            let mut writer =
                SnapshotWriter::begin(disk.clone(), Zxid(4), Compression::None).unwrap();
            writer.write_chunk(&body).unwrap();
            writer
                .finish(Some((Zxid(9), 1)), Some(Zxid(9)), true)
                .unwrap();
        },
    ];
    for leave in leave_evidence {
        let disk = FaultyDisk::with_unique_device_id();
        log_txns(&disk, 1..=5);
        leave(&disk);
        let error = read_database(&disk, None).unwrap_err().to_string();
        assert!(error.contains("incomplete database"), "{error}");
        read_database(&disk, Some(Zxid(5))).unwrap();
    }
}

fn empty_tree_at(zxid: Zxid) -> DataTree {
    let mut tree = DataTree::new();
    tree.set_last_processed_zxid(zxid);
    tree
}

/// Otherwise the next leader would assign zxids below those of the restored znodes.
#[test]
fn a_restore_in_an_ensemble_durably_accepts_the_epoch_of_the_tree() {
    for distributed in [false, true] {
        let disk = FaultyDisk::default();
        let options = StorageOptions {
            distributed,
            ..options()
        };
        let (mut storage, _) = Storage::open(disk.clone(), options).unwrap();
        let tree = empty_tree_at(Zxid::new(Epoch(7), 1));
        storage.restore(tree, Zxid::ZERO).unwrap();
        let stored = epoch::load(&disk.copy_after_power_loss(1), epoch::ACCEPTED).unwrap();
        assert_eq!(stored, distributed.then_some(Epoch(7)));
    }
}

/// A leader rejects a learner that has accepted epoch `i32::MAX`.
#[test]
fn a_config_version_raises_the_epoch_only_if_newer_and_the_next_epoch_is_valid() {
    let tree = empty_tree_at(Zxid::new(Epoch(7), 1));
    let max = i64::from(i32::MAX);
    for (number, is_raised) in [(7, false), (8, true), (max - 2, true), (max - 1, false)] {
        let disk = FaultyDisk::default();
        backup::raise_epoch_above_config(&disk, &tree, Zxid::new(Epoch(number), 5).0).unwrap();
        let stored = epoch::load(&disk, epoch::ACCEPTED).unwrap();
        assert_eq!(stored, is_raised.then_some(Epoch(number)));
    }
}

#[test]
fn the_initial_snapshot_of_a_server_is_not_a_backup() {
    for (zxid, kind) in [
        (0, backup::SnapshotOnlyDirKind::PartialServerData),
        (1, backup::SnapshotOnlyDirKind::Unmarked),
    ] {
        let disk = FaultyDisk::default();
        write_database(&disk, &empty_tree_at(Zxid(zxid))).unwrap();
        assert_eq!(backup::classify(&disk).unwrap(), kind);
    }
}

#[test]
fn a_copied_log_is_reported_only_if_it_ends_before_its_marker() {
    let source = FaultyDisk::with_unique_device_id();
    log_txns(&source, 1..=5);
    for marker_last in [4, 5, 6] {
        let disk = FaultyDisk::with_unique_device_id();
        log_txns(&disk, 1..=9);
        open(&disk).unwrap().0.truncate(Zxid(marker_last)).unwrap();
        copy_files(&source, &disk, &["log."]);
        floor::remove(&disk).unwrap();
        let (_, notes) = read_database(&disk, None).unwrap();
        let is_reported = matches!(notes[..], [RecoveryNote::Shorter(_)]);
        assert_eq!(is_reported, marker_last > 5, "{marker_last}: {notes:?}");
    }
}

/// A log from another server may follow a different zxid than the log that it replaces.
#[test]
fn a_marker_names_the_preceding_txn_unless_only_its_log_was_replaced() {
    for (copied, preceding) in [
        (&[][..], Zxid(5)),
        (&[""], Zxid(5)),
        (&["log."], Zxid::NONE),
    ] {
        let disk = FaultyDisk::default();
        log_txns(&disk, 1..=5);
        log_txns(&disk, 6..=9);
        copy_files(&disk, &disk, copied);
        let range = offline::fsynced_range(&disk, "log.6").unwrap();
        assert_eq!(range, Some((preceding, Zxid(9))), "{copied:?}");
    }
}
