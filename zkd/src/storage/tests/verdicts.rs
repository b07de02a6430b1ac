//! Byte-level tests that distinguish torn writes from corruption. Torn writes are truncated
//! automatically, so a misclassification loses transactions.

use super::*;
use crate::storage::damage::{Verdict, find_record, is_zero, judge};
use crate::storage::synced::Synced;
use crate::storage::test_disk::TestFile;
use crate::storage::txn_log::{BATCH_MAX, END_OF_RECORD, TXN_MIN};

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

fn file(bytes: &[u8]) -> TestFile {
    let disk = TestDisk::new();
    disk.put(Dir::Log, "log", bytes);
    disk.open(Dir::Log, "log").unwrap()
}

/// Classifies a file that contains `rest` from `offset` on, with or without a sync marker before
/// that offset.
fn verdict(offset: usize, rest: &[u8], is_marked: bool) -> String {
    let file = file(&[&vec![1; offset], rest].concat());
    let length = i32::from_be_bytes(rest[8..12].try_into().unwrap());
    let mark = is_marked.then(|| Synced::begin(&file, Zxid::ZERO).unwrap());
    match judge(
        &file,
        file.size().unwrap(),
        offset as u64,
        Some(length),
        mark,
    )
    .unwrap()
    {
        Verdict::Corrupt(why) => why,
        other => format!("{other:?}"),
    }
}

#[test]
fn a_turned_bit_is_no_tear_even_beside_a_sector_of_zeros() {
    let whole = record(&[vec![7; TXN_MIN], vec![0; 1100]].concat());
    for at in (0..16).chain(whole.len() - 3..whole.len()) {
        for bit in 0..8 {
            let mut bytes = whole.clone();
            bytes[at] ^= 1 << bit;
            assert!(
                verdict(16, &bytes, false).starts_with("a record"),
                "{at} {bit}"
            );
        }
    }
}

#[test]
fn a_lost_sector_is_a_tear_though_it_held_little() {
    // The lost bytes change the byte sum as much as a single flipped bit would.
    let mut txn = vec![7; 1500];
    txn[484..996].fill(0);
    (txn[600], txn[701]) = (1, 1);
    let mut bytes = record(&txn);
    bytes[496..1008].fill(0);
    assert_eq!(verdict(16, &bytes, false), "Torn");
}

#[test]
fn damage_is_named_for_what_it_is() {
    let whole = record(&[7; 100]);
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
        let mut bytes = whole.repeat(1 + usize::from(is_followed));
        bytes[at] = byte;
        // At this offset, the 4 zero bytes that start every record end a sector.
        let found = verdict(508, &bytes, false);
        assert!(found.contains(expected), "{at}: {found}");
    }
}

#[test]
fn a_length_that_lies_across_two_sectors_is_torn_by_the_loss_of_either() {
    for (size, lost) in [(1024, 0..11), (200, 11..523)] {
        let mut bytes = record(&vec![7; size]).repeat(5);
        bytes[lost].fill(0);
        assert_eq!(verdict(512 + 501, &bytes, false), "Torn", "{size}");
    }
}

#[test]
fn no_tear_is_longer_than_a_batch() {
    let whole = record(&[7; 1000]);
    for (next, is_torn) in [(BATCH_MAX - 1, true), (BATCH_MAX, false)] {
        let mut bytes = whole[..496].to_vec();
        bytes.resize(next as usize, 0);
        bytes.extend(&whole);
        assert_eq!(verdict(16, &bytes, true) == "Torn", is_torn);
    }
}

#[test]
fn the_shortest_record_is_found_wherever_a_read_ends() {
    for at in (64 << 10) - 30..(64 << 10) + 5 {
        let file = file(&[vec![0; at], record(&[7; TXN_MIN])].concat());
        let size = file.size().unwrap();
        assert_eq!(find_record(&file, 0, size).unwrap(), Some(at as u64));
        assert!(is_zero(&file, 0, at as u64).unwrap() && !is_zero(&file, 0, size).unwrap());
    }
}

#[test]
fn the_zeros_behind_a_record_are_no_lost_sector_of_it() {
    let mut bytes = record(&[7; 512 - 16 - 13]);
    bytes[50] = 0xf8;
    bytes.resize(2048, 0);
    assert!(verdict(16, &bytes, false).contains("complete but has a wrong checksum"));
}

#[test]
fn what_is_too_short_for_a_txn_is_no_record_with_any_length() {
    let mut bytes = record(&[7; TXN_MIN - 2]);
    bytes[11] = 0x1c;
    assert_eq!(verdict(16, &bytes, false), "Torn");
}
