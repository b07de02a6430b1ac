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
    assert!((32 << 10..64 << 10).contains(&cost), "{cost}");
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

/// Flips a bit in the record of the transaction `zxid`.
fn corrupt_record(disk: &FaultyDisk, records: &[LogRecord], zxid: i64, prng: &mut Prng) {
    let record = &records[zxid as usize - 1];
    let length = (record.txn.len() + txn_log::RECORD_FRAMING_LEN) as u64;
    let at = (record.offset + prng.below(length)) as usize;
    let bit = 1 << prng.below(8);
    disk.edit(Dir::Log, "log.1", |bytes| bytes[at] ^= bit);
}

/// Returns the tree after the transactions 1 to `last`.
fn tree_at(last: i64) -> DataTree {
    let (disk, _) = storage_with_log(last, false);
    recover_clean(&disk).tree
}

/// The SNAP lies within the log, at its end, or after it. Any record may be corrupt.
#[test]
fn a_server_restarts_after_a_snap_whatever_its_old_log_contains() {
    let mut prng = Prng::new(1);
    let mut skipped_count = 0;
    for snap in (24..=31).chain([40]) {
        let tree = tree_at(snap);
        for corrupt in 1..=30 {
            let (disk, mut storage) = storage_with_log(30, false);
            corrupt_record(&disk, &raw_records(&disk, "log.1"), corrupt, &mut prng);
            storage.write_snapshot(&tree).unwrap();

            let (_, recovered) = open(&disk).unwrap();
            assert_eq!(recovered.untrusted, None, "{snap} {corrupt}");
            assert_eq!(recovered.last_zxid, Zxid(snap), "{corrupt}");
            assert_eq!(recovered.tree.digest(), tree.digest());
            skipped_count += recovered.notes.len();
        }
    }
    assert!(skipped_count > 0);
}

#[test]
fn recovery_skips_corruption_only_if_the_snapshot_contains_those_transactions() {
    const SNAPSHOT: i64 = 12;
    const LAST: i64 = 20;
    let mut prng = Prng::new(2);
    for first in 1..LAST {
        for last in first..LAST.min(first + 3) {
            let (disk, _) = storage_with_log(LAST, false);
            snapshot::write_tree(&disk, &tree_at(SNAPSHOT), Zxid(SNAPSHOT), &options()).unwrap();
            let records = raw_records(&disk, "log.1");
            for zxid in first..=last {
                corrupt_record(&disk, &records, zxid, &mut prng);
            }

            let opened = open(&disk);
            if last > SNAPSHOT {
                let is_rejected = matches!(opened, Err(StorageError::Corrupt { .. }));
                assert!(is_rejected, "{first} {last}");
                continue;
            }
            let (_, recovered) = opened.unwrap();
            let note = RecoveryNote::CorruptionSkipped {
                path: disk.path(Dir::Log, "log.1"),
                offset: records[first as usize - 1].offset,
            };
            assert_eq!(recovered.notes, [note]);
            assert_eq!(recovered.tree.digest(), tree_at(LAST).digest());
        }
    }
}

#[test]
fn a_repeated_zxid_does_not_excuse_the_corruption_before_it() {
    let disk = FaultyDisk::with_unique_device_id();
    snapshot::write_tree(&disk, &tree_at(5), Zxid(5), &options()).unwrap();
    let mut writer = LogWriter::new(disk.clone(), 0, true, Zxid::ZERO);
    for zxid in [1, 2, 3, 4, 5, 6, 4, 5] {
        writer.append(Zxid(zxid), &txn(zxid)).unwrap();
    }
    writer.close().unwrap();

    corrupt_record(&disk, &raw_records(&disk, "log.1"), 6, &mut Prng::new(3));
    assert!(matches!(open(&disk), Err(StorageError::Corrupt { .. })));
}

#[test]
fn only_the_newest_logs_keep_their_index() {
    const TXNS_PER_LOG: i64 = 200;
    for (log_count, is_indexed) in [(32, true), (33, false)] {
        let (disk, mut storage) = storage_with_log(TXNS_PER_LOG, false);
        for zxid in TXNS_PER_LOG + 1..TXNS_PER_LOG + log_count {
            storage.start_log_chain();
            storage.append(Zxid(zxid), &txn(zxid)).unwrap();
        }
        storage.sync().unwrap();

        let reader = CatchUpReader::for_storage(&storage, 1 << 20);
        let cost = cost_of(&disk, || {
            let range = (Zxid(TXNS_PER_LOG - 5), Zxid(TXNS_PER_LOG));
            let txns = reader.read(&disk, range, 1 << 20);
            assert_eq!(txns.unwrap().unwrap().len(), 5);
        });
        assert_eq!(cost < SEARCH_BYTES_MAX, is_indexed, "{log_count}: {cost}");
    }
}
