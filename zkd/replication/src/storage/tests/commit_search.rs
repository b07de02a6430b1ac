//! Tests of the search for a learner's last commit in the leader's transaction logs.

use super::floors::{join, log, zxid};
use super::*;
use crate::storage::commit_search::CommitSearch;

const EPOCHS: i64 = 4;
const COUNTER_MAX: u32 = 4;

fn is_missing(storage: &Storage<FaultyDisk>, wanted: Zxid, until: Zxid) -> bool {
    let search = CommitSearch::for_storage(storage);
    let result = search.is_missing(storage.disk(), (wanted, until), || true);
    result.unwrap()
}

fn tree_at(zxid: Zxid) -> DataTree {
    let mut tree = DataTree::new();
    tree.set_last_processed_zxid(zxid);
    tree
}

/// Logs up to 3 transactions in each epoch, with rolls, snapshots and restarts that `prng` chooses.
/// Returns the storage and its zxids.
fn write_history(prng: &mut Prng) -> (Storage<FaultyDisk>, Vec<Zxid>) {
    let disk = FaultyDisk::with_unique_device_id();
    let mut storage = open(&disk).unwrap().0;
    let mut zxids = Vec::new();
    for epoch in 1..=EPOCHS {
        join(&mut storage, epoch);
        let count = prng.below(COUNTER_MAX.into()) as u32;
        for counter in 1..=count.max(u32::from(epoch == EPOCHS)) {
            log(&mut storage, epoch, counter..=counter);
            zxids.push(zxid(epoch, counter));
            match prng.below(6) {
                0 => storage.start_log_chain(),
                1 => drop(write_database(&disk, &tree_at(zxid(epoch, counter))).unwrap()),
                2 => storage = open(&disk).unwrap().0,
                _ => {}
            }
        }
    }
    (storage, zxids)
}

#[test]
fn a_commit_is_missing_exactly_if_gapless_logs_lack_it() {
    for seed in 0..60 {
        let (storage, zxids) = write_history(&mut Prng::new(seed));
        for epoch in 1..EPOCHS {
            for wanted in (1..=COUNTER_MAX).map(|counter| zxid(epoch, counter)) {
                let found = is_missing(&storage, wanted, zxid(EPOCHS, 1));
                assert_eq!(found, !zxids.contains(&wanted), "seed {seed}, {wanted}");
            }
        }
    }
}

/// The logs step from 1:3 to 2:1, but the leader's tree may since have come from a server with 1:9.
#[test]
fn logs_from_before_a_snap_or_a_restore_prove_nothing() {
    let restored = zxid(2, Zxid::COUNTER_MAX);
    for replaced_at in [None, Some(zxid(2, 7)), Some(zxid(3, 0)), Some(restored)] {
        let mut storage = open(&FaultyDisk::with_unique_device_id()).unwrap().0;
        log(&mut storage, 1, 1..=3);
        log(&mut storage, 2, 1..=3);
        if let Some(zxid) = replaced_at {
            storage.write_snapshot(&tree_at(zxid)).unwrap();
        }
        log(&mut storage, 3, 1..=3);

        let found = is_missing(&storage, zxid(1, 9), zxid(3, 2));
        assert_eq!(found, replaced_at.is_none(), "{replaced_at:?}");
    }
}

#[test]
fn the_snapshot_of_a_snap_shows_where_its_epoch_ended() {
    let mut storage = open(&FaultyDisk::with_unique_device_id()).unwrap().0;
    log(&mut storage, 1, 1..=3);
    storage.write_snapshot(&tree_at(zxid(2, 7))).unwrap();
    log(&mut storage, 3, 1..=3);

    let missing = [zxid(1, 9), zxid(2, 6), zxid(2, 7), zxid(2, 8)]
        .map(|wanted| is_missing(&storage, wanted, zxid(3, 2)));
    assert_eq!(missing, [false, false, false, true]);
}

#[test]
fn logs_prove_nothing_after_a_purge_or_without_sync_markers() {
    for removed in ["nothing", "snapshot.0", "synced."] {
        let disk = FaultyDisk::with_unique_device_id();
        let mut storage = open(&disk).unwrap().0;
        log(&mut storage, 1, 1..=3);
        log(&mut storage, 2, 1..=3);
        write_database(&disk, &tree_at(zxid(2, 2))).unwrap();
        disk.remove_files(|name| name.starts_with(removed));

        let found = is_missing(&storage, zxid(1, 9), zxid(2, 3));
        assert_eq!(found, removed == "nothing", "{removed}");
    }
}

#[test]
fn a_commit_that_a_sync_marker_covers_costs_no_read_of_a_log() {
    let disk = FaultyDisk::with_unique_device_id();
    let mut storage = open(&disk).unwrap().0;
    log(&mut storage, 1, 1..=50);
    storage.start_log_chain();
    log(&mut storage, 2, 1..=1);

    let before = disk.bytes_read();
    assert!(!is_missing(&storage, zxid(1, 40), zxid(2, 1)));
    assert!(disk.bytes_read() - before < 512);
}
