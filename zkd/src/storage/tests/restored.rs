//! Data directories that an operator has copied or restored.

use super::*;

/// Starts the server and logs `zxids`. Each call begins a new log.
fn log_txns(disk: &TestDisk, zxids: std::ops::RangeInclusive<i64>) {
    let (mut storage, _) = Storage::open(disk.clone(), small()).unwrap();
    for zxid in zxids {
        storage.append(Zxid(zxid), &txn(zxid)).unwrap();
    }
    storage.sync().unwrap();
    storage.close().unwrap();
}

fn remove_files(disk: &TestDisk, prefix: &str) {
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
        let disk = TestDisk::new();
        log_txns(&disk, 1..=5);
        remove_files(&disk, "snapshot.");
        let options = |trust_empty_snapshot| StorageOptions {
            distributed,
            trust_empty_snapshot,
            ..small()
        };
        Storage::open(disk.clone(), options(false)).unwrap_err();
        Storage::open(disk.clone(), options(true)).unwrap();
        let (mut storage, recovered) = Storage::open(disk.after_crash(1), options(false)).unwrap();
        assert_eq!(recovered.last_zxid, Zxid(5));
        // A follower can still drop transactions that turn out to be uncommitted.
        assert_eq!(storage.truncate(Zxid(3)).unwrap().last_zxid, Zxid(3));
    }
}
