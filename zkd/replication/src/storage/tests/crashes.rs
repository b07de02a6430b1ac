//! Tests with a disk that fails at every call, tears unsynced writes, fails an fsync, or is full.

use super::*;

/// What storage has reported as durable during a crash test.
#[derive(Debug, Default)]
struct Acknowledged {
    synced: i64,
    accepted: i64,
    current: i64,
    /// Target of a truncation in progress; later transactions may or may not survive.
    truncating: Option<i64>,
    /// The data size of the znode that each appended transaction created.
    sizes: BTreeMap<i64, usize>,
}

/// Appends, snapshots, truncates, purges and changes epochs until the disk fails or the workload
/// ends. Keeps `acked` up to date.
fn run_workload(
    disk: &FaultyDisk,
    seed: u64,
    acked: &mut Acknowledged,
) -> Result<(), StorageError> {
    let (mut storage, recovered) = Storage::open(disk.clone(), small_options())?;
    let mut tree = recovered.tree;
    let mut last = recovered.last_zxid;
    acked.synced = last.0;
    let mut prng = Prng::new(seed);
    for _ in 0..14 {
        for _ in 0..prng.between(1, 4) {
            last = last.next().unwrap();
            let size = usize::try_from(prng.below(1500)).unwrap();
            let bytes = create(last.0, &format!("/n{:x}", last.0), size);
            acked.sizes.insert(last.0, size);
            storage.append(last, &bytes)?;
            let _ = tree.apply(&TxnRecord::from_slice(&bytes).unwrap(), &mut ());
        }
        storage.sync()?;
        acked.synced = last.0;
        if storage.snapshot_due() {
            storage.write_snapshot(&tree)?;
        }
        match prng.below(8) {
            0 => {
                let epoch = storage.accepted_epoch().next();
                storage.set_accepted_epoch(epoch)?;
                acked.accepted = epoch.0;
                storage.set_current_epoch(epoch)?;
                acked.current = epoch.0;
                last = Zxid::new(epoch, 0);
            }
            1 if last.counter() > 3 => {
                let to = last.0 - 2;
                acked.truncating = Some(to);
                acked.sizes.split_off(&(to + 1));
                let recovered = storage.truncate(Zxid(to))?;
                assert_eq!(recovered.last_zxid, Zxid(to));
                (tree, last) = (recovered.tree, Zxid(to));
                acked.synced = to;
                acked.truncating = None;
            }
            2 => {
                purge(disk, 3)?;
            }
            _ => {}
        }
    }
    Ok(())
}

/// Fails the disk at every call of a workload, simulates a power failure, and checks that
/// everything reported as durable survives.
#[test]
fn crash_at_every_write() {
    let mut runs = 0;
    for seed in 0..6 {
        let mut at = 1;
        loop {
            let disk = FaultyDisk::with_unique_device_id();
            disk.fail_from_nth_call(at, seed);
            let mut acked = Acknowledged::default();
            let result = run_workload(&disk, seed, &mut acked);
            for crash in 0..3 {
                let after = disk.copy_after_power_loss(seed * 1000 + crash);
                let context = format!("seed {seed}, dies at {at}, crash {crash}, {acked:?}");
                let (_, recovered) = Storage::open(after.clone(), small_options())
                    .unwrap_or_else(|e| panic!("{context}: {e}"));
                let least = acked.truncating.unwrap_or(acked.synced);
                assert!(recovered.last_zxid.0 >= least, "{context}");
                assert!(recovered.accepted_epoch.0 >= acked.accepted, "{context}");
                assert!(recovered.current_epoch.0 >= acked.current, "{context}");
                for (zxid, size) in acked.sizes.range(..=least) {
                    let node = recovered.tree.node(&format!("/n{zxid:x}"));
                    let found = node.and_then(|node| node.data()).map(<[u8]>::len);
                    assert_eq!(found, Some(*size), "{context}: txn {zxid:#x}");
                }
                for note in &recovered.notes {
                    assert!(
                        matches!(
                            note,
                            RecoveryNote::TornTail { .. }
                                | RecoveryNote::UnfinishedLog { .. }
                                | RecoveryNote::TmpRemoved { .. }
                                | RecoveryNote::EpochFromTmp { .. }
                                | RecoveryNote::EpochFromFloor { .. }
                                | RecoveryNote::SyncCutOff { .. }
                        ),
                        "{context}: {note}"
                    );
                }
                // Repairs are permanent, and a second workload can continue from the result.
                let again = Storage::open(after.clone(), small_options()).unwrap().1;
                assert_eq!(again.notes, [], "{context}");
                assert_eq!(again.last_zxid, recovered.last_zxid, "{context}");
                assert_eq!(again.tree.digest(), recovered.tree.digest(), "{context}");
                run_workload(&after, seed + 77, &mut Acknowledged::default())
                    .unwrap_or_else(|e| panic!("{context}: second run: {e}"));
                runs += 1;
            }
            if result.is_ok() {
                break;
            }
            at += 1;
        }
    }
    assert!(runs > 1000, "only {runs} runs were executed");
}

/// Whichever sectors of an unsynced batch are lost, the fsynced transactions survive.
#[test]
fn torn_batches_lose_only_unsynced_txns() {
    let mut torn = 0;
    for seed in 0..300 {
        let disk = FaultyDisk::with_unique_device_id();
        let (mut storage, _) = Storage::open(disk.clone(), small_options()).unwrap();
        let mut prng = Prng::new(seed);
        let mut zxid = 0;
        let mut batch = |storage: &mut Storage<FaultyDisk>| {
            for _ in 0..prng.between(1, 20) {
                zxid += 1;
                let size = usize::try_from(prng.below(2000)).unwrap();
                let bytes = create(zxid, &format!("/n{zxid:x}"), size);
                storage.append(Zxid(zxid), &bytes).unwrap();
            }
            zxid
        };
        batch(&mut storage);
        storage.sync().unwrap();
        let synced = batch(&mut storage);
        storage.sync().unwrap();
        batch(&mut storage);
        // The write succeeds and its fsync fails.
        disk.fail_from_nth_call(2, seed);
        assert!(storage.sync().is_err());
        let after = disk.copy_after_power_loss(seed);
        let recovered = Storage::open(after, small_options())
            .unwrap_or_else(|e| panic!("seed {seed}: {e}"))
            .1;
        assert!(recovered.last_zxid >= Zxid(synced), "seed {seed}");
        torn += recovered.notes.len();
    }
    assert!(torn > 100, "only {torn} torn tails in 300 crashes");
}

/// Returns a storage with one fsynced transaction, and a second one whose write will succeed and
/// whose fsync will fail.
fn storage_with_failing_fsync() -> (FaultyDisk, Storage<FaultyDisk>) {
    let disk = FaultyDisk::with_unique_device_id();
    let (mut storage, _) = open(&disk).unwrap();
    storage.append(Zxid(1), &txn(1)).unwrap();
    storage.sync().unwrap();
    storage.append(Zxid(2), &txn(2)).unwrap();
    disk.fail_from_nth_call(2, 0);
    (disk, storage)
}

#[test]
fn failed_fsync_is_permanent() {
    let (_disk, mut storage) = storage_with_failing_fsync();
    let error = storage.sync().unwrap_err();
    assert!(
        error.to_string().starts_with("cannot fsync log/log.1"),
        "{error}"
    );
    for error in [
        storage.sync().unwrap_err(),
        storage.append(Zxid(3), &txn(3)).unwrap_err(),
        storage.set_accepted_epoch(Epoch(1)).unwrap_err(),
        storage.truncate(Zxid(1)).unwrap_err(),
    ] {
        assert!(matches!(error, StorageError::Failed), "{error}");
    }
}

/// A process that is killed between write and fsync leaves its transactions in the page cache. The
/// next process reads them and votes with them, so they must survive a power failure.
#[test]
fn recovered_txns_survive_power_failure() {
    let (disk, mut storage) = storage_with_failing_fsync();
    storage.sync().unwrap_err();
    drop(storage);
    disk.fail_from_nth_call(1_000_000, 0);
    let (_, recovered) = open(&disk).unwrap();
    assert_eq!(recovered.last_zxid, Zxid(2), "written but not fsynced");
    for seed in 0..50 {
        let (_, recovered) = open(&disk.copy_after_power_loss(seed)).unwrap();
        assert_eq!(recovered.last_zxid, Zxid(2), "seed {seed}");
    }
}

#[test]
fn full_disk_loses_no_fsynced_txn() {
    for free_bytes in (0..6000).step_by(37) {
        let disk = FaultyDisk::with_unique_device_id();
        let (mut storage, _) = Storage::open(disk.clone(), small_options()).unwrap();
        disk.set_free_space(free_bytes);
        let mut synced = 0;
        for zxid in 1..30 {
            let result = storage
                .append(Zxid(zxid), &txn(zxid))
                .and_then(|()| storage.sync());
            match result {
                Ok(()) => synced = zxid,
                Err(StorageError::Io { source, .. }) => {
                    assert_eq!(source.kind(), std::io::ErrorKind::StorageFull);
                    break;
                }
                Err(e) => panic!("{e}"),
            }
        }
        let recovered = Storage::open(disk.copy_after_power_loss(1), small_options())
            .unwrap()
            .1;
        assert!(
            recovered.last_zxid >= Zxid(synced),
            "{free_bytes} bytes free"
        );
    }
}

/// Old snapshots may fill their volume while the log is on another one. The server must still be
/// able to store an epoch, or the ensemble fails at its next election.
#[test]
fn epochs_are_stored_on_a_volume_that_is_full() {
    let disk = FaultyDisk::with_unique_device_id();
    let (mut storage, _) = open(&disk).unwrap();
    disk.set_free_space(0);
    for epoch in 1..10 {
        storage.set_accepted_epoch(Epoch(epoch)).unwrap();
        storage.set_current_epoch(Epoch(epoch)).unwrap();
        let recovered = open(&disk.copy_after_power_loss(1)).unwrap().1;
        assert_eq!(recovered.accepted_epoch, Epoch(epoch));
        assert_eq!(recovered.current_epoch, Epoch(epoch));
    }
    // A longer number needs free space, and must not be written partly.
    let error = storage.set_accepted_epoch(Epoch(10)).unwrap_err();
    assert!(error.to_string().contains("acceptedEpoch.tmp"), "{error}");
    assert_eq!(disk.get(Dir::Snap, "acceptedEpoch"), b"9");
}

#[test]
fn epochs_are_durable_without_force_sync() {
    let disk = FaultyDisk::with_unique_device_id();
    let options = StorageOptions {
        force_sync: false,
        ..options()
    };
    let (mut storage, _) = Storage::open(disk.clone(), options).unwrap();
    for value in (1..=21).map(Epoch) {
        storage.set_accepted_epoch(value).unwrap();
        storage.set_current_epoch(value).unwrap();
        assert_epochs_survive_power_loss(&disk, value);
    }
}

/// A server was killed between writing an epoch and the fsync. After its restart it uses the value.
#[test]
fn recovered_epochs_are_durable() {
    let disk = FaultyDisk::with_unique_device_id();
    drop(open(&disk).unwrap());
    for name in [epoch::ACCEPTED, epoch::CURRENT] {
        let file = disk.open(Dir::Snap, name).unwrap();
        file.write_at(0, b"7").unwrap();
    }
    assert_eq!(open(&disk).unwrap().1.current_epoch, Epoch(7));
    assert_epochs_survive_power_loss(&disk, Epoch(7));
}

fn assert_epochs_survive_power_loss(disk: &FaultyDisk, expected: Epoch) {
    for seed in 0..16 {
        let disk = disk.copy_after_power_loss(seed);
        for name in [epoch::ACCEPTED, epoch::CURRENT] {
            assert_eq!(epoch::load(&disk, name).unwrap(), Some(expected), "{name}");
        }
    }
}

/// Records after a lost header would look like corruption, and the server would not start.
#[test]
fn a_power_loss_in_the_first_large_batch_of_a_log_is_recoverable() {
    let disk = FaultyDisk::default();
    let (mut storage, _) = Storage::open(disk.clone(), small_options()).unwrap();
    storage.append(Zxid(1), &create(1, "/n", 2000)).unwrap();
    disk.lose_power_in_fsync();
    storage.sync().unwrap_err();
    for seed in 0..40 {
        let (_, recovered) = open(&disk.copy_after_power_loss(seed)).unwrap();
        assert_eq!(recovered.untrusted, None, "seed {seed}");
    }
}
