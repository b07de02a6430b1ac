//! Tests of reading the transaction log in chunks for learners that are behind.

use super::*;
use crate::storage::catch_up::CatchUpReader;

/// The value of `bytes_max` for every chunk after the first.
const UNLIMITED: u64 = u64::MAX;
/// A chunk size that exceeds every log in these tests.
const LARGE_CHUNK_BYTES: usize = 1 << 20;
/// The first zxid of epoch 1.
const NEXT_EPOCH: i64 = 0x1_0000_0001;

/// Returns a disk with one log file for each list of zxids.
fn disk_with_logs(logs: &[&[i64]]) -> FaultyDisk {
    let disk = FaultyDisk::with_unique_device_id();
    let mut writer = LogWriter::new(disk.clone(), 0, true, Zxid::ZERO);
    for &log in logs {
        writer.roll();
        for &zxid in log {
            writer.append(Zxid(zxid), &txn(zxid)).unwrap();
        }
    }
    writer.close().unwrap();
    disk
}

fn read_zxids(
    reader: &CatchUpReader,
    disk: &FaultyDisk,
    (after, until): (i64, i64),
    bytes_max: u64,
) -> Option<Vec<i64>> {
    let chunk = reader.read(disk, (Zxid(after), Zxid(until)), bytes_max);
    Some(chunk.unwrap()?.iter().map(|(zxid, _)| zxid.0).collect())
}

#[test]
fn a_diff_starts_only_if_it_can_finish_and_never_skips_a_txn() {
    let disk = disk_with_logs(&[&[1, 2, 3, 5, 6]]);
    for (range, chunk_bytes, first, later) in [
        ((1, 3), 1, Some(vec![2]), Some(vec![2])),
        // Transaction 4 is missing.
        ((1, 6), 1, None, Some(vec![2])),
        ((1, 6), LARGE_CHUNK_BYTES, None, None),
        ((3, 6), 1, None, None),
        // Transaction 7 is not logged yet.
        ((5, 7), LARGE_CHUNK_BYTES, None, Some(vec![6])),
        ((6, 7), LARGE_CHUNK_BYTES, None, None),
    ] {
        let read = |max| read_zxids(&CatchUpReader::new(chunk_bytes), &disk, range, max);
        assert_eq!(read(1 << 20), first, "first chunk of {range:?}");
        assert_eq!(read(UNLIMITED), later, "later chunk of {range:?}");
    }
}

#[test]
fn an_epoch_change_within_a_log_is_read_only_for_a_range_of_this_history() {
    let disk = disk_with_logs(&[&[1], &[2, NEXT_EPOCH]]);
    for (range, expected) in [
        ((1, NEXT_EPOCH), Some(vec![2, NEXT_EPOCH])),
        ((2, NEXT_EPOCH), Some(vec![NEXT_EPOCH])),
        ((3, NEXT_EPOCH), None),
        ((1, 3), None),
    ] {
        let reader = CatchUpReader::new(LARGE_CHUNK_BYTES);
        let zxids = read_zxids(&reader, &disk, range, UNLIMITED);
        assert_eq!(zxids, expected, "{range:x?}");
    }
}

#[test]
fn a_snapshot_at_a_logged_txn_does_not_prevent_a_diff_across_epochs() {
    let disk = disk_with_logs(&[&[1, 2], &[NEXT_EPOCH, NEXT_EPOCH + 1]]);
    for zxid in [1, 2, NEXT_EPOCH, NEXT_EPOCH + 1] {
        disk.put(Dir::Snap, &format!("snapshot.{zxid:x}"), b"");
    }
    let reader = CatchUpReader::new(1);
    let zxids = read_zxids(&reader, &disk, (2, NEXT_EPOCH), UNLIMITED);
    assert_eq!(zxids, Some(vec![NEXT_EPOCH]));
}

/// The first record is corrupted between two reads, so a scan from the start would fail.
#[test]
fn each_learner_resumes_without_scanning_the_log_again() {
    // A chunk ends because it is full, or because the range ends.
    for (chunk_bytes, range_len) in [(1, 2), (LARGE_CHUNK_BYTES, 1)] {
        let disk = disk_with_logs(&[&(1..=80).collect::<Vec<_>>()]);
        let reader = CatchUpReader::new(chunk_bytes);
        for learners in [[20, 50], [21, 51]] {
            for after in learners {
                let zxids = read_zxids(&reader, &disk, (after, after + range_len), UNLIMITED);
                assert_eq!(zxids, Some(vec![after + 1]));
            }
            disk.edit(Dir::Log, "log.1", |bytes| bytes[40] = 0xff);
        }
        assert!(reader.read(&disk, (Zxid(2), Zxid(3)), UNLIMITED).is_err());
    }
}

#[test]
fn an_older_duplicate_txn_does_not_hide_a_snap_between_two_logs() {
    let disk = disk_with_logs(&[&[1, 2, 3]]);
    let mut writer = LogWriter::new(disk.clone(), 0, true, Zxid(9));
    for zxid in [2, NEXT_EPOCH] {
        writer.append(Zxid(zxid), &txn(zxid)).unwrap();
    }
    writer.close().unwrap();
    let reader = CatchUpReader::new(LARGE_CHUNK_BYTES);
    assert_eq!(read_zxids(&reader, &disk, (1, NEXT_EPOCH), UNLIMITED), None);
}

#[test]
fn a_log_that_apache_continued_after_a_snap_gives_no_diff_across_it() {
    let (old, new) = (0x1_0000_0001, 0x2_0000_0001);
    // The snapshot of the SNAP exists, was purged, or has never existed.
    for (snapshots, is_gapless) in [
        ([old, old + 8], false),
        ([new, new + 1], false),
        ([old + 1, new], true),
    ] {
        let disk = disk_with_logs(&[&[old, old + 1, new, new + 1]]);
        disk.remove(Dir::Log, "synced.100000001").unwrap();
        for zxid in snapshots {
            let mut tree = DataTree::new();
            tree.set_last_processed_zxid(Zxid(zxid));
            write_database(&disk, &tree).unwrap();
        }
        recover_clean(&disk);
        let diff = read_zxids(&CatchUpReader::new(1 << 20), &disk, (old, new), 1 << 20);
        assert_eq!(
            diff,
            is_gapless.then(|| vec![old + 1, new]),
            "{snapshots:x?}"
        );
    }
}

#[test]
fn an_unreadable_snapshot_between_epochs_means_a_gap_unless_a_digest_matches() {
    let mut tree = DataTree::new();
    let [_, mut record] = [1, NEXT_EPOCH].map(|zxid| {
        let record = TxnRecord::from_bytes(&txn(zxid).into()).unwrap();
        let _ = tree.apply(&record, &mut ());
        record
    });
    for (snapshot, digest, is_gap) in [
        (NEXT_EPOCH - 1, Some(tree.digest()), false),
        (NEXT_EPOCH - 1, Some(tree.digest() + 1), true),
        (NEXT_EPOCH - 1, None, true),
        (1, None, false),
        (NEXT_EPOCH, None, false),
    ] {
        record.digest = digest.map(|tree_digest| zkd_proto::record::txn::TxnDigest {
            version: 2,
            tree_digest,
        });
        let disk = FaultyDisk::with_unique_device_id();
        write_database(&disk, &DataTree::new()).unwrap();
        let mut writer = LogWriter::new(disk.clone(), 0, true, Zxid::ZERO);
        writer.append(Zxid(1), &txn(1)).unwrap();
        writer.append(Zxid(NEXT_EPOCH), &record.to_vec()).unwrap();
        writer.close().unwrap();
        disk.put(Dir::Snap, &format!("snapshot.{snapshot:x}"), b"truncated");
        let untrusted = open(&disk).unwrap().1.untrusted;
        assert_eq!(untrusted.is_some(), is_gap, "{snapshot:x}, {digest:?}");
    }
}
