//! Byte-level tests that distinguish torn writes from corruption. Torn writes are truncated
//! automatically, so a misclassification loses transactions.

use super::*;
use crate::storage::corruption::{TailKind, classify_tail, find_next_valid_record, is_zero};
use crate::storage::faulty_disk::FaultyFile;
use crate::storage::log_format::{BATCH_MAX, END_OF_RECORD, TXN_MIN};
use crate::storage::sync_marker::SyncMarker;

fn record(txn: &[u8]) -> Vec<u8> {
    let (sum, length) = (
        u64::from(simd_adler32::adler32(&txn)),
        i32::try_from(txn.len()).unwrap(),
    );
    [
        &sum.to_be_bytes()[..],
        &length.to_be_bytes(),
        txn,
        &[END_OF_RECORD],
    ]
    .concat()
}

fn file(bytes: &[u8]) -> FaultyFile {
    let disk = FaultyDisk::with_unique_device_id();
    disk.put(Dir::Log, "log", bytes);
    disk.open(Dir::Log, "log").unwrap()
}

/// Classifies a file that contains `rest` from `offset` on, with or without a sync marker before
/// that offset.
fn classify(offset: usize, rest: &[u8], has_marker: bool) -> String {
    let file = file(&[&vec![1; offset], rest].concat());
    let length = i32::from_be_bytes(rest[8..12].try_into().unwrap());
    let marker = has_marker.then(|| SyncMarker::for_new_log(&file, Zxid::ZERO).unwrap());
    match classify_tail(
        &file,
        file.size().unwrap(),
        offset as u64,
        Some(length),
        marker,
    )
    .unwrap()
    {
        TailKind::Corrupt(why) => why,
        other => format!("{other:?}"),
    }
}

#[test]
fn bit_flip_next_to_a_zero_sector_is_corruption() {
    let intact = record(&[vec![7; TXN_MIN], vec![0; 1100]].concat());
    for at in (0..16).chain(intact.len() - 3..intact.len()) {
        for bit in 0..8 {
            let mut bytes = intact.clone();
            bytes[at] ^= 1 << bit;
            assert!(
                classify(16, &bytes, false).starts_with("a record"),
                "{at} {bit}"
            );
        }
    }
}

#[test]
fn lost_sector_with_few_set_bits_is_a_torn_write() {
    // The lost bytes change the byte sum as much as a single flipped bit would.
    let mut txn = vec![7; 1500];
    txn[484..996].fill(0);
    (txn[600], txn[701]) = (1, 1);
    let mut bytes = record(&txn);
    bytes[496..1008].fill(0);
    assert_eq!(classify(16, &bytes, false), "Torn");
}

#[test]
fn corruption_is_described_precisely() {
    let intact = record(&[7; 100]);
    for (at, byte, is_followed, expected) in [
        (50, 0xf8, false, "complete but has a wrong checksum"),
        (112, 0, false, "Torn"),
        (
            50,
            0xf8,
            true,
            "end-of-record byte, followed by valid records from offset 621",
        ),
        (10, 0x33, true, "past the end of the file"),
        (
            11,
            0,
            true,
            "length of 0, followed by valid records from offset 621",
        ),
    ] {
        let mut bytes = intact.repeat(1 + usize::from(is_followed));
        bytes[at] = byte;
        // At this offset, the 4 zero bytes that start every record end a sector.
        let found = classify(508, &bytes, false);
        assert!(found.contains(expected), "{at}: {found}");
    }
}

#[test]
fn length_spanning_two_sectors_is_torn_if_either_is_lost() {
    for (size, lost) in [(1024, 0..11), (200, 11..523)] {
        let mut bytes = record(&vec![7; size]).repeat(5);
        bytes[lost].fill(0);
        assert_eq!(classify(512 + 501, &bytes, false), "Torn", "{size}");
    }
}

#[test]
fn torn_write_spans_at_most_one_batch() {
    let intact = record(&[7; 1000]);
    for (next, is_torn) in [(BATCH_MAX - 1, true), (BATCH_MAX, false)] {
        let mut bytes = intact[..496].to_vec();
        bytes.resize(next as usize, 0);
        bytes.extend(&intact);
        assert_eq!(classify(16, &bytes, true) == "Torn", is_torn);
    }
}

#[test]
fn shortest_record_is_found_across_chunk_boundaries() {
    for at in (64 << 10) - 30..(64 << 10) + 5 {
        let file = file(&[vec![0; at], record(&[7; TXN_MIN])].concat());
        let size = file.size().unwrap();
        assert_eq!(
            find_next_valid_record(&file, 0, size).unwrap(),
            Some(at as u64)
        );
        assert!(is_zero(&file, 0, at as u64).unwrap() && !is_zero(&file, 0, size).unwrap());
    }
}

#[test]
fn zeros_after_a_record_are_not_a_lost_sector() {
    let mut bytes = record(&[7; 512 - 16 - 13]);
    bytes[50] = 0xf8;
    bytes.resize(2048, 0);
    assert!(classify(16, &bytes, false).contains("complete but has a wrong checksum"));
}

#[test]
fn record_too_short_for_a_txn_is_not_a_bit_flip() {
    let mut bytes = record(&[7; TXN_MIN - 2]);
    bytes[11] = 0x1c;
    assert_eq!(classify(16, &bytes, false), "Torn");
}
