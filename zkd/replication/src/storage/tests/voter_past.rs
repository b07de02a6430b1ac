//! Tests of what a server's files show about its past: its last commit, a restore, or a loss.

use super::floors::{copy_of, join, log, zxid};
use super::*;

/// Returns a member that has logged 1 to 5 of epoch 1, and knew at the last fsync that 3 is committed.
fn member() -> (FaultyDisk, Storage<FaultyDisk>) {
    let disk = FaultyDisk::with_unique_device_id();
    let mut storage = open(&disk).unwrap().0;
    join(&mut storage, 1);
    log(&mut storage, 1, 1..=4);
    storage.log.committed = Some(zxid(1, 3));
    log(&mut storage, 1, 5..=5);
    (disk, storage)
}

fn past(disk: &FaultyDisk) -> StoredPast {
    open(disk).unwrap().0.past
}

#[test]
fn the_last_commit_needs_no_fsync_and_outlasts_restarts() {
    for (later, expected) in [(None, 3), (Some(4), 4), (Some(9), 5)] {
        let (disk, mut storage) = member();
        let fsyncs = disk.sync_count();
        if let Some(counter) = later {
            storage.record_committed(Some(zxid(1, counter))).unwrap();
        }
        assert_eq!(disk.sync_count(), fsyncs);

        for _ in 0..2 {
            assert_eq!(past(&disk).committed, Some(zxid(1, expected)));
        }
    }
}

/// Regression test for simulator seed 3883: without its roster, a server with a shortened member list
/// led a second ensemble.
#[test]
fn roster_and_last_commit_outlast_an_epoch_that_was_accepted_without_the_floor() {
    for (files, has_own_floor) in [
        (&[epoch::ACCEPTED][..], true),
        (&[epoch::ACCEPTED, epoch::CURRENT], false),
    ] {
        let (disk, _storage) = member();
        for name in files {
            epoch::store(&disk, name, Epoch(2)).unwrap();
        }
        let past = past(&disk);
        assert_eq!(past.has_own_floor, has_own_floor);
        assert_eq!(past.committed, has_own_floor.then_some(zxid(1, 3)));
    }
}

#[test]
fn the_last_commit_counts_in_a_copy_only_if_the_server_had_stopped() {
    for is_stopped in [false, true] {
        let (disk, mut storage) = member();
        if is_stopped {
            storage.close().unwrap();
        }

        let copy = copy_of(&disk);
        for _ in 0..2 {
            assert_eq!(past(&copy).committed, is_stopped.then_some(zxid(1, 3)));
        }
    }
}

#[test]
fn data_counts_as_apaches_unless_zkd_logged_its_end_or_there_is_none() {
    assert!(!past(&FaultyDisk::with_unique_device_id()).has_apache_data);
    assert!(!past(&member().0).has_apache_data);

    for (name, ..) in APACHE_DIRS {
        let disk = captured_disk(name);
        for _ in 0..2 {
            assert!(past(&disk).has_apache_data, "{name}");
        }
    }
}

#[test]
fn a_member_is_restored_from_a_shorter_copy_until_it_has_a_leader() {
    for is_shorter in [false, true] {
        let (disk, mut storage) = member();
        let backup = copy_of(&disk);
        if is_shorter {
            log(&mut storage, 1, 6..=9);
        }
        storage.close().unwrap();
        let is_history = |name: &str| name.starts_with("log.") || name.starts_with("snapshot.");
        disk.remove_files(is_history);
        disk.copy_files(&backup, is_history);

        for _ in 0..2 {
            assert_eq!(past(&disk).restored_epoch, is_shorter.then_some(Epoch(1)));
        }
        join(&mut open(&disk).unwrap().0, 2);
        assert_eq!(past(&disk).restored_epoch, None);
    }
}

#[test]
fn the_floor_rises_again_once_a_reload_finds_the_whole_history() {
    let (disk, mut storage) = member();
    let mut tree = DataTree::new();
    tree.set_last_processed_zxid(zxid(1, 50));
    let name = storage.write_snapshot(&tree).unwrap();
    join(&mut storage, 2);
    disk.rename(Dir::Snap, &name, "elsewhere").unwrap();
    assert!(storage.reload().unwrap().untrusted.is_some());

    disk.rename(Dir::Snap, "elsewhere", &name).unwrap();
    assert_eq!(storage.reload().unwrap().untrusted, None);
    log(&mut storage, 2, 1..=2);
    storage.close().unwrap();
    assert_eq!(floor::read(&disk).unwrap().floor.last_zxid, zxid(2, 2));
}
