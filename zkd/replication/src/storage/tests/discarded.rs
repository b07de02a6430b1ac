//! Tests that a truncation keeps what it removes, on the host's file system.

use std::fs;
use std::path::Path;

use super::floors::zxid;
use super::*;

const TXN_COUNT: u32 = 6;

/// Returns a member with two logs of 3 transactions each, and a snapshot after the fifth.
fn member(root: &Path, force_sync: bool) -> Storage<RealDisk> {
    let disk = RealDisk::open(root, root, true).unwrap();
    let options = StorageOptions {
        force_sync,
        ..options()
    };
    let mut storage = Storage::open(disk, options).unwrap().0;
    for counter in 1..=TXN_COUNT {
        let zxid = zxid(1, counter);
        storage.append(zxid, &txn(zxid.0)).unwrap();
        if counter == 3 {
            storage.start_log_chain();
        }
    }
    storage.sync().unwrap();
    write_database(storage.disk(), &tree_at(5)).unwrap();
    storage
}

fn tree_at(counter: u32) -> DataTree {
    let mut tree = DataTree::new();
    tree.set_last_processed_zxid(zxid(1, counter));
    tree
}

/// Returns the counters of the transactions in the logs of `dir`, whose bytes must be intact.
fn logged_in(dir: &Path) -> Vec<u32> {
    let mut logs = LogReader::new(&ReadOnlyDisk::new(dir, dir), Zxid::ZERO).unwrap();
    let records = std::iter::from_fn(|| logs.next_record().unwrap());
    let records = records.inspect(|record| assert_eq!(record.txn, txn(record.zxid.0)));
    records.map(|record| record.zxid.counter()).collect()
}

#[test]
fn a_truncation_keeps_exactly_what_it_removes() {
    for last in 1..=TXN_COUNT {
        for (is_snap, force_sync) in [(false, false), (true, last % 2 == 0)] {
            let root = tempfile::tempdir().unwrap();
            let mut storage = member(root.path(), force_sync);
            match is_snap {
                true => drop(storage.write_snapshot(&tree_at(last)).unwrap()),
                false => drop(storage.truncate(zxid(1, last)).unwrap()),
            }

            let stayed = logged_in(&root.path().join("version-2"));
            assert_eq!(stayed, Vec::from_iter(1..=last));
            let kept = root.path().join("discarded.auto.1");
            assert_eq!(kept.exists(), last < TXN_COUNT);
            assert_eq!(kept.join("snapshot.100000005").exists(), last < 5);
            if last < TXN_COUNT {
                assert_eq!(logged_in(&kept), Vec::from_iter(last + 1..=TXN_COUNT));
            }
        }
    }
}

#[test]
fn each_truncation_has_its_own_directory() {
    let root = tempfile::tempdir().unwrap();
    let mut storage = member(root.path(), false);
    for last in [5, 4] {
        storage.truncate(zxid(1, last)).unwrap();
    }
    assert_eq!(logged_in(&root.path().join("discarded.auto.1")), [6]);
    assert_eq!(logged_in(&root.path().join("discarded.auto.2")), [5]);
}

#[test]
fn a_truncation_uses_the_inner_directory_or_none_if_it_cannot_create_one() {
    for blocked in [&[""][..], &["", "version-2"]] {
        let root = tempfile::tempdir().unwrap();
        let mut storage = member(root.path(), false);
        for parent in blocked {
            let last_name = format!("discarded.auto.{}", u64::MAX);
            fs::create_dir(root.path().join(parent).join(last_name)).unwrap();
        }

        storage.truncate(zxid(1, 2)).unwrap();
        assert_eq!(logged_in(&root.path().join("version-2")), [1, 2]);
        let inner = root.path().join("version-2/discarded.auto.1");
        let kept = inner.exists().then(|| logged_in(&inner));
        assert_eq!(kept, (blocked.len() == 1).then(|| vec![3, 4, 5, 6]));
    }
}
