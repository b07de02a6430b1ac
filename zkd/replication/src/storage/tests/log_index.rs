//! Tests that the index of the transaction logs saves reads, and changes no result.

use std::cell::Cell;

use parking_lot::RwLock;

use super::*;
use crate::storage::catch_up::CatchUpReader;
use crate::storage::txn_log::LogIndex;
use crate::storage::worker::{Completion, Host, Worker};
use crate::zab::{BatchId, Write};

/// Upper bound on the bytes that finding a transaction may cost on the simulated disk.
const SEARCH_BYTES_MAX: u64 = 8 << 10;

/// Host of a worker that must not load the database.
#[derive(Default)]
struct HostWithoutReload(RwLock<DataTree>);

impl Host<FaultyDisk> for HostWithoutReload {
    fn tree(&self) -> &RwLock<DataTree> {
        &self.0
    }

    fn deliver_completion(&mut self, completion: Completion) {
        assert!(matches!(completion, Completion::BatchDurable(_)));
    }

    fn fsync(&mut self, storage: &mut Storage<FaultyDisk>, _: u64) -> Result<(), StorageError> {
        storage.sync()
    }
}

/// Returns a storage whose one log has the transactions 1 to `last`.
fn storage_with_log(last: i64, is_restarted: bool) -> (FaultyDisk, Storage<FaultyDisk>) {
    let disk = FaultyDisk::with_unique_device_id();
    let (mut storage, _) = open(&disk).unwrap();
    for zxid in 1..=last {
        storage.append(Zxid(zxid), &txn(zxid)).unwrap();
    }
    storage.sync().unwrap();
    if is_restarted {
        (storage, _) = open(&disk).unwrap();
    }
    (disk, storage)
}

fn cost_of(disk: &FaultyDisk, work: impl FnOnce()) -> u64 {
    let before = disk.bytes_read();
    work();
    disk.bytes_read() - before
}

/// Returns the zxid and offset of every record.
fn read_all(mut logs: LogReader<FaultyDisk>) -> Vec<(Zxid, u64)> {
    let records = std::iter::from_fn(|| logs.next_record().unwrap());
    records.map(|record| (record.zxid, record.offset)).collect()
}

fn assert_same_records(disk: &FaultyDisk, index: &LogIndex, from: Zxid) {
    let indexed = read_all(LogReader::with_index(disk, from, index).unwrap());
    let scanned = read_all(LogReader::new(disk, from).unwrap());
    assert_eq!(indexed, scanned, "from {from}");
}

#[test]
fn a_diff_a_trunc_and_a_snap_cost_the_same_in_any_log() {
    for (last, is_restarted) in [(300, false), (300, true), (3_000, false), (3_000, true)] {
        let (disk, storage) = storage_with_log(last, is_restarted);
        let reader = CatchUpReader::for_storage(&storage, 1 << 20);
        let mut worker = Worker::new(storage);

        let diff = cost_of(&disk, || {
            let txns = reader.read(&disk, (Zxid(last - 20), Zxid(last)), 1 << 20);
            assert_eq!(txns.unwrap().unwrap().len(), 20);
        });
        let trunc = cost_of(&disk, || {
            let writes = vec![Write::TruncateLog(Zxid(last - 5))];
            let host = &mut HostWithoutReload::default();
            worker.submit(writes, BatchId(1), host).unwrap();
        });
        assert_eq!(raw_records(&disk, "log.1").len() as i64, last - 5);
        let snap = cost_of(&disk, || {
            let storage = worker.storage_mut();
            storage.install_snapshot(Zxid(last + 100)).unwrap();
        });

        let costs = [diff, trunc, snap];
        assert!(
            costs.iter().all(|cost| *cost < SEARCH_BYTES_MAX),
            "{last}: {costs:?}"
        );
    }
}

#[test]
fn the_search_in_an_unindexed_log_is_limited_and_resumes() {
    let (disk, _) = storage_with_log(3_000, false);
    let reader = CatchUpReader::new(1 << 20);
    let bytes_max = 20_000;

    let mut results = Vec::new();
    for _ in 0..20 {
        let read = || results.push(reader.read(&disk, (Zxid(2_990), Zxid(3_000)), bytes_max));
        assert!(cost_of(&disk, read) < 2 * bytes_max);
    }
    assert!(matches!(results[0], Ok(None)));
    assert!(matches!(results[19], Ok(Some(_))));
}

#[test]
fn a_read_stops_when_it_is_no_longer_wanted() {
    let (disk, storage) = storage_with_log(5_000, false);
    let reader = CatchUpReader::for_storage(&storage, 1 << 20);
    let is_open = Cell::new(true);

    let cost = cost_of(&disk, || {
        let is_wanted = || is_open.replace(false);
        let txns = reader.read_while(&disk, (Zxid(1), Zxid(5_000)), 1 << 20, is_wanted);
        assert_eq!(txns.unwrap(), None);
    });
    assert!(
        cost < disk.get(Dir::Log, "log.1").len() as u64 / 4,
        "{cost}"
    );
}

/// The logs have repeated zxids and records of many sizes, and change after they were indexed.
#[test]
fn the_index_never_changes_what_is_read() {
    for seed in 0..20 {
        let mut prng = Prng::new(seed);
        let disk = FaultyDisk::with_unique_device_id();
        let mut writer = LogWriter::new(disk.clone(), 0, false, Zxid::ZERO);
        let mut append = |zxid: i64, prng: &mut Prng| {
            let mut bytes = txn(zxid);
            bytes.resize(bytes.len() + *prng.pick(&[0, 0, 100, 3_000]), 1);
            writer.append(Zxid(zxid), &bytes).unwrap();
        };
        for zxid in 1..=60 {
            append(zxid, &mut prng);
            if prng.one_in(5) {
                append(prng.between(1, zxid as u64) as i64, &mut prng);
            }
        }
        writer.close().unwrap();

        let by_readers = LogIndex::default();
        for _ in 0..3 {
            for _ in 0..20 {
                let from = Zxid(prng.below(63) as i64);
                assert_same_records(&disk, &writer.index, from);
                assert_same_records(&disk, &by_readers, from);
            }

            // The log is truncated, or loses a record so that all later ones move.
            let records = raw_records(&disk, "log.1");
            let record = prng.pick(&records[records.len() / 2..]);
            let start = record.offset as usize;
            let end = start + record.txn.len() + txn_log::RECORD_FRAMING_LEN;
            let is_truncated = prng.one_in(2);
            disk.edit(Dir::Log, "log.1", |bytes| match is_truncated {
                true => bytes.truncate(start),
                false => drop(bytes.drain(start..end)),
            });
        }
    }
}

#[test]
fn apaches_logs_are_read_alike_with_the_index() {
    for (name, last, ..) in APACHE_DIRS {
        let disk = captured_disk(name);
        let (storage, _) = open(&disk).unwrap();
        let zxids = read_all(LogReader::new(&disk, Zxid::ZERO).unwrap());
        for (from, _) in zxids.into_iter().rev().step_by(5) {
            assert_same_records(&disk, &storage.log.index, from);
        }
        assert_same_records(&disk, &storage.log.index, Zxid(last + 1));
    }
}

#[test]
fn damage_in_the_requested_range_is_still_an_error() {
    let (disk, storage) = storage_with_log(100, false);
    let reader = CatchUpReader::for_storage(&storage, 1 << 20);
    for record in &raw_records(&disk, "log.1")[70..] {
        let flip = |bytes: &mut Vec<u8>| bytes[record.offset as usize + 30] ^= 1;
        disk.edit(Dir::Log, "log.1", flip);
        assert!(reader.read(&disk, (Zxid(71), Zxid(100)), 1 << 20).is_err());
        disk.edit(Dir::Log, "log.1", flip);
    }
}
