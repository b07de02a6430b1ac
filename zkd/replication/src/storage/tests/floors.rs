//! Tests that one damaged file never makes a server start with less than it has acknowledged, and
//! that the floor raises no false alarm.

use zkd_proto::record::txn::TxnDigest;

use super::*;
use crate::storage::faulty_disk::FileDamage;

const EPOCH: Epoch = Epoch(3);

pub(super) fn zxid(epoch: i64, counter: u32) -> Zxid {
    Zxid::new(Epoch(epoch), counter)
}

pub(super) fn copy_of(disk: &FaultyDisk) -> FaultyDisk {
    let copy = FaultyDisk::with_unique_device_id();
    copy.copy_files(disk, |_| true);
    copy
}

pub(super) fn join(storage: &mut Storage<FaultyDisk>, epoch: i64) {
    storage.set_accepted_epoch(Epoch(epoch)).unwrap();
    storage.set_current_epoch(Epoch(epoch)).unwrap();
}

pub(super) fn log(
    storage: &mut Storage<FaultyDisk>,
    epoch: i64,
    counters: std::ops::RangeInclusive<u32>,
) {
    for counter in counters {
        let zxid = zxid(epoch, counter);
        storage.append(zxid, &txn(zxid.0)).unwrap();
        storage.sync().unwrap();
    }
}

/// Runs a member through three epochs, with a shape and an end that `prng` chooses. Returns its
/// disk, a copy from an earlier time and its last zxid.
fn run_member(prng: &mut Prng) -> (FaultyDisk, FaultyDisk, Zxid) {
    let disk = FaultyDisk::with_unique_device_id();
    let mut copies = Vec::new();
    let mut storage = open(&disk).unwrap().0;
    for epoch in 1..=2 {
        join(&mut storage, epoch);
        log(&mut storage, epoch, 1..=9);
        copies.push(copy_of(&disk));
        storage.start_log_chain();
    }

    storage.set_accepted_epoch(EPOCH).unwrap();
    if prng.one_in(2) {
        let mut tree = DataTree::new();
        tree.set_last_processed_zxid(zxid(2, 50));
        storage.write_snapshot(&tree).unwrap();
    }
    storage.set_current_epoch(EPOCH).unwrap();

    if prng.one_in(2) {
        log(&mut storage, EPOCH.0, 1..=9);
        copies.push(copy_of(&disk));
        log(&mut storage, EPOCH.0, 10..=20);
    }
    if prng.one_in(2) {
        storage.close().unwrap();
    }
    (disk, prng.pick(&copies).clone(), storage.last_logged_zxid())
}

fn all_files(disk: &FaultyDisk) -> Vec<(Dir, String)> {
    let in_dir = |dir| disk.names(dir).into_iter().map(move |name| (dir, name));
    in_dir(Dir::Snap).chain(in_dir(Dir::Log)).collect()
}

#[test]
fn any_damage_to_one_file_is_harmless_or_reported_at_every_start() {
    let mut harmless_and_reported = [0; 2];
    for seed in 0..1500 {
        let mut prng = Prng::new(seed);
        let (disk, earlier, last) = run_member(&mut prng);
        let (dir, name) = prng.pick(&all_files(&disk)).clone();
        let damage = *prng.pick(&FileDamage::ALL);
        if !disk.damage_file((dir, &name), damage, &earlier, &mut prng) {
            continue;
        }

        for start in 0..3 {
            let context = format!("seed {seed}, start {start}: {damage:?} in {name}");
            let is_reported = match open(&disk) {
                Ok((_, found)) if found.untrusted.is_none() => {
                    assert_eq!(found.last_zxid, last, "{context}");
                    assert_eq!(found.current_epoch, EPOCH, "{context}");
                    assert!(found.accepted_epoch >= EPOCH, "{context}");
                    false
                }
                Ok((mut storage, _)) => {
                    if prng.one_in(2) {
                        storage.close().unwrap();
                    }
                    true
                }
                Err(error) => {
                    assert!(error.is_damage(), "{context}: {error}");
                    true
                }
            };
            harmless_and_reported[usize::from(is_reported)] += 1;

            sync_marker::fsync_all(&disk).unwrap();
            disk.simulate_power_loss(&mut prng);
        }
    }
    assert!(harmless_and_reported.iter().all(|count| *count > 200));
}

/// Returns a running member that has lost the snapshot of a SNAP, which only the floor shows.
fn member_without_its_snapshot() -> (FaultyDisk, Storage<FaultyDisk>) {
    let disk = FaultyDisk::with_unique_device_id();
    let mut storage = open(&disk).unwrap().0;
    let mut tree = DataTree::new();
    tree.set_last_processed_zxid(zxid(1, 50));
    let name = storage.write_snapshot(&tree).unwrap();
    join(&mut storage, 1);
    disk.remove_files(|file| file == name);
    (disk, storage)
}

fn assert_loss_outlasts_power_loss(disk: &FaultyDisk, context: &str) {
    for seed in 0..4 {
        let recovered = open(&disk.copy_after_power_loss(seed)).unwrap().1;
        assert!(recovered.untrusted.is_some(), "{context}, seed {seed}");
    }
}

#[test]
fn no_disk_failure_hides_a_reported_loss() {
    for (at, is_full) in (0..30).flat_map(|at| [(at, false), (at, true)]) {
        for is_restarted in [false, true] {
            let (disk, mut running) = member_without_its_snapshot();
            match is_full {
                true => disk.fill_up_after(at as usize * 8),
                false => disk.fail_from_nth_call(at, at),
            }

            let storage = match is_restarted {
                true => open(&disk).map(|(storage, _)| storage),
                false => running.reload().map(|_| running),
            };
            let _interrupted = storage.and_then(|mut storage| storage.set_accepted_epoch(EPOCH));
            assert_loss_outlasts_power_loss(&disk, &format!("{at} {is_full} {is_restarted}"));
        }
    }
}

#[test]
fn no_kill_with_a_power_failure_during_the_next_start_hides_a_loss() {
    for (kill_at, power_fails_at) in (0..12).flat_map(|kill| (0..16).map(move |at| (kill, at))) {
        let disk = member_without_its_snapshot().0;
        let mut storage = open(&disk).unwrap().0;
        disk.fail_from_nth_call(kill_at, 0);
        let _interrupted = storage.set_accepted_epoch(EPOCH);

        disk.fail_from_nth_call(power_fails_at, 0);
        let _interrupted = open(&disk);
        assert_loss_outlasts_power_loss(&disk, &format!("{kill_at} {power_fails_at}"));
    }
}

#[test]
fn the_records_before_an_unreadable_block_can_be_kept() {
    for seed in 0..50 {
        let disk = FaultyDisk::with_unique_device_id();
        let mut storage = open(&disk).unwrap().0;
        join(&mut storage, 1);
        log(&mut storage, 1, 1..=40);
        let name = "log.100000001";
        let records = raw_records(&disk, name);
        let damage = FileDamage::UnreadableBlock;
        disk.damage_file((Dir::Log, name), damage, &disk, &mut Prng::new(seed));

        let file = disk.open(Dir::Log, name).unwrap();
        let size = file.size().unwrap();
        let is_readable =
            |record: &&LogRecord| LogRecord::read_at(&file, size, record.offset).is_ok();
        let last_readable = records.iter().take_while(is_readable).last();
        let kept = salvage::read(&disk, &options(), ReadMode::Salvage).unwrap();
        let expected = last_readable.map_or(Zxid::ZERO, |record| record.zxid);
        assert_eq!(kept.last_zxid, expected, "seed {seed}");
    }
}

/// The files of a stopped server belong together, so its floor also protects a copy of the volume.
#[test]
fn a_copied_floor_applies_only_after_a_clean_stop() {
    for is_stopped in [false, true] {
        let disk = FaultyDisk::with_unique_device_id();
        let mut storage = open(&disk).unwrap().0;
        join(&mut storage, 1);
        log(&mut storage, 1, 1..=5);
        let earlier = copy_of(&disk);
        log(&mut storage, 1, 6..=9);
        if is_stopped {
            storage.close().unwrap();
        }

        let copy = copy_of(&disk);
        copy.copy_files(&earlier, |name| name.starts_with("log."));
        assert_eq!(open(&copy).unwrap().1.untrusted.is_some(), is_stopped);
    }
}

/// A copy that ends exactly after a record may be the output of `zkd txnlog chop`.
#[test]
fn a_copied_log_may_end_after_a_record_but_not_inside_one() {
    let disk = FaultyDisk::with_unique_device_id();
    let mut storage = open(&disk).unwrap().0;
    join(&mut storage, 1);
    log(&mut storage, 1, 1..=3);
    let name = "log.100000001";
    let starts: Vec<_> = raw_records(&disk, name)
        .iter()
        .map(|record| record.offset)
        .collect();

    for length in 0..=starts[2] {
        for is_volume_copied in [false, true] {
            let cut = match is_volume_copied {
                true => copy_of(&disk),
                false => disk.clone_with_identities(),
            };
            cut.put(Dir::Log, name, &disk.get(Dir::Log, name)[..length as usize]);
            let is_accepted = open(&cut).unwrap().1.untrusted.is_none();
            assert_eq!(is_accepted, starts[1..].contains(&length), "{length}");
        }
    }
}

#[test]
fn the_floor_is_lowered_before_a_truncation_at_every_crash_point() {
    for (at, seed) in (1..25).flat_map(|at| (0..4).map(move |seed| (at, seed))) {
        let disk = FaultyDisk::with_unique_device_id();
        let mut storage = open(&disk).unwrap().0;
        join(&mut storage, 1);
        log(&mut storage, 1, 1..=9);
        join(&mut storage, 2);

        disk.fail_from_nth_call(at, seed);
        let _interrupted = storage.truncate(zxid(1, 5));
        let recovered = open(&disk.copy_after_power_loss(seed)).unwrap().1;
        assert_eq!(recovered.untrusted, None, "call {at}, seed {seed}");
    }
}

/// The floor of an interrupted election has a later `acceptedEpoch`, which the damage must not reach.
#[test]
fn a_later_current_epoch_stands_only_if_the_history_has_reached_it() {
    for has_reached in [false, true] {
        let disk = FaultyDisk::with_unique_device_id();
        let mut storage = open(&disk).unwrap().0;
        join(&mut storage, 2);
        log(&mut storage, 2, 1..=3);
        storage.set_accepted_epoch(Epoch(3)).unwrap();
        if has_reached {
            log(&mut storage, 3, 1..=1);
        }

        disk.put(Dir::Snap, "currentEpoch", b"3");
        let expected = Epoch(2 + i64::from(has_reached));
        assert_eq!(open(&disk).unwrap().1.current_epoch, expected);
        assert_eq!(epoch::load(&disk, epoch::CURRENT).unwrap(), Some(expected));
    }
}

#[test]
fn a_later_log_of_another_server_needs_no_epoch_files() {
    let [disk, leader] = [1, 2].map(|last_epoch| {
        let disk = FaultyDisk::with_unique_device_id();
        let mut storage = open(&disk).unwrap().0;
        for epoch in 1..=last_epoch {
            join(&mut storage, epoch);
            log(&mut storage, epoch, 1..=3);
            storage.start_log_chain();
        }
        disk
    });

    disk.copy_files(&leader, |name| name == "log.200000001");
    disk.remove_files(|name| name.ends_with("Epoch"));
    assert_eq!(recover_clean(&disk).current_epoch, Epoch(2));
}

#[test]
fn a_write_needs_one_fsync_and_force_sync_off_keeps_no_floor() {
    let disk = FaultyDisk::with_unique_device_id();
    let mut storage = open(&disk).unwrap().0;
    join(&mut storage, 1);
    log(&mut storage, 1, 1..=1);
    let before = disk.sync_count();
    log(&mut storage, 1, 2..=11);
    assert_eq!(disk.sync_count() - before, 10);

    let unsynced = StorageOptions {
        force_sync: false,
        ..options()
    };
    let mut storage = Storage::open(disk.clone(), unsynced).unwrap().0;
    join(&mut storage, 2);
    storage.close().unwrap();
    assert!(disk.is_missing(Dir::Snap, floor::FILE));
}

/// Returns the files of Apache ZooKeeper, which have digests but no markers. One sector of the log
/// of epoch 1 is zero. The leader of epoch 2 has that epoch's transactions up to the hole, or all.
fn apache_files_with_a_hole(is_torn_write: bool) -> FaultyDisk {
    let disk = FaultyDisk::with_unique_device_id();
    let unmarked = StorageOptions {
        force_sync: false,
        ..options()
    };
    let mut storage = Storage::open(disk.clone(), unmarked).unwrap().0;
    let mut tree = DataTree::new();
    let mut append = |storage: &mut Storage<FaultyDisk>, zxid: Zxid, is_committed: bool| {
        let mut record = TxnRecord::from_slice(&txn(zxid.0)).unwrap();
        if is_committed {
            let _applied = tree.apply(&record, &mut ());
        }
        record.digest = Some(TxnDigest {
            version: 2,
            tree_digest: tree.digest(),
        });
        storage.append(zxid, &record.to_vec()).unwrap();
        storage.sync().unwrap();
    };

    join(&mut storage, 1);
    let mut end = 0;
    for counter in 1..=30 {
        end += len_with_digest(zxid(1, counter));
        let is_before_hole = 16 + end <= 1024;
        append(
            &mut storage,
            zxid(1, counter),
            is_before_hole || !is_torn_write,
        );
    }
    storage.start_log_chain();
    join(&mut storage, 2);
    append(&mut storage, zxid(2, 1), true);

    disk.edit(Dir::Log, "log.100000001", |log| log[1024..1536].fill(0));
    disk
}

/// Returns the length of the record of a transaction with a digest.
fn len_with_digest(zxid: Zxid) -> usize {
    txn(zxid.0).len() + 12 + log_format::RECORD_FRAMING_LEN
}

#[test]
fn a_hole_in_a_log_without_marker_is_damage_unless_a_later_digest_matches() {
    for is_torn_write in [false, true] {
        let disk = apache_files_with_a_hole(is_torn_write);
        let before = disk.get(Dir::Log, "log.100000001");
        let mut kept = Vec::new();
        let mut keep_log = |name: &str| {
            kept.push(disk.get(Dir::Log, name));
            Ok(())
        };
        let opened = Storage::open_with(disk.clone(), options(), false, &mut keep_log);

        let untrusted = opened.unwrap().1.untrusted;
        if is_torn_write {
            assert_eq!(untrusted, None);
            assert!(kept == [before], "the valid records are kept");
        } else {
            assert!(matches!(untrusted, Some(IntegrityError::Hole { .. })));
            assert!(disk.get(Dir::Log, "log.100000001") == before);
        }
    }
}
