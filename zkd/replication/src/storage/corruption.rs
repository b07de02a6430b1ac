//! Classifies the point at which a transaction log stops having valid records: a clean end, a torn
//! write, or corruption.
//!
//! Both mistakes are costly. Truncating corruption as if it were a torn write silently drops
//! acknowledged transactions. Treating a torn write as corruption keeps a server down after an
//! ordinary power failure.
//!
//! # Without a sync marker
//!
//! A crash loses unsynced writes in 512-byte sectors, in any order. Lost sectors read as zeros,
//! because the writer only overwrites zeros. A torn write therefore has one of two forms:
//!
//! - The record's end is missing and no valid record follows. This is also Apache ZooKeeper's rule.
//! - A whole sector of the record, or the rest of the sector with its length, is zero. Valid
//!   records may follow; they belong to the same unsynced batch.
//!
//! Anything else is corruption: a wrong checksum on a complete record, a negative length, or a
//! missing end-of-record byte followed by valid records. Apache ZooKeeper 3.9 agrees except in the
//! last case, where it silently drops the rest of the file.
//!
//! # With a sync marker
//!
//! Corruption in an fsynced record that contains a long run of zeros looks like the second form.
//! The sync marker ([`super::sync_marker`]) resolves this: no write before the recorded offset can
//! be torn, and a torn write after it spans at most one batch.
//!
//! There is one exception. If the last fsynced batch lacks its end, the disk acknowledged the fsync
//! too early, and the rest of that batch is truncated like a torn write.

use std::io;

use zkd_proto::planted::{self, Planted};

use super::disk::{DiskFile, read_full};
use super::log_format::{
    BATCH_MAX, END_OF_RECORD, RECORD_FRAMING_LEN, TXN_MIN, byte_at, valid_record_zxid_at,
};
use super::sync_marker::SyncMarker;

/// Size in bytes of the unit in which a crash loses data.
pub(super) const SECTOR: u64 = 512;
/// Number of bytes after an apparently clean end that are checked for leftovers. A torn batch that
/// left data further out has also left data within this range.
const TAIL_LOOK_AHEAD_BYTES: u64 = 4 * 1024 * 1024;
/// Size in bytes of one read.
const CHUNK: usize = 64 * 1024;
/// Maximum record length that the scan for valid records after corruption accepts.
const RESCAN_RECORD_BYTES_MAX: usize = 64 * 1024 * 1024;

/// Maximum transaction length in which a single flipped bit is searched for. In longer ones, false
/// matches of the checksum become too likely.
const BIT_FLIP_SEARCH_TXN_BYTES_MAX: usize = 32 * 1024;

/// What a transaction log contains at an offset that has no valid record.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum TailKind {
    /// A clean end: zeros or the end of the file.
    End,
    /// Zeros or the end of the file, although the log had been fsynced beyond this offset.
    EndsBeforeFsyncedOffset,
    /// A write that a crash interrupted.
    Torn,
    /// Corruption of data that had been written, with a description.
    Corrupt(String),
}

/// Classifies `offset`, at which a file of `size` bytes has no valid record.
///
/// `length` is the value of the record's length field, if the file is long enough to have one.
/// `marker` is the log's sync marker, if any.
pub(super) fn classify_tail(
    file: &impl DiskFile,
    size: u64,
    offset: u64,
    length: Option<i32>,
    marker: Option<SyncMarker>,
) -> io::Result<TailKind> {
    let marker = marker.filter(|_| !planted::is(Planted::DamageIsTear));
    let Some(SyncMarker {
        last_batch_offset: batch,
        end,
        ..
    }) = marker
    else {
        return classify_by_content(file, size, offset, length);
    };

    if offset < end {
        return Ok(if offset >= batch && is_zero(file, end - 1, end)? {
            TailKind::Torn
        } else if is_zero(file, offset, end)? {
            TailKind::EndsBeforeFsyncedOffset
        } else {
            TailKind::Corrupt(format!(
                "a corrupt record that no crash explains: the log was fsynced up to offset {end}"
            ))
        });
    }

    let kind = classify_by_content(file, size, offset, length)?;
    if kind == TailKind::Torn
        && let Some(next) = find_next_valid_record(file, offset + BATCH_MAX, size)?
    {
        return Ok(TailKind::Corrupt(format!(
            "a corrupt record that no crash explains: valid records follow at offset {next}, but \
             at most {BATCH_MAX} bytes are written between fsyncs"
        )));
    }
    Ok(kind)
}

/// Classifies `offset` from the file's contents alone, for a log that Apache ZooKeeper wrote or
/// that has no applicable sync marker.
///
/// A flipped bit next to a run of zeros resembles a torn write. The checksum distinguishes the two,
/// because it locates a single flipped bit.
fn classify_by_content(
    file: &impl DiskFile,
    size: u64,
    offset: u64,
    length: Option<i32>,
) -> io::Result<TailKind> {
    let Some(length) = length else {
        // Too short for an empty record.
        let zero = is_zero(file, offset, size)?;
        return Ok(if zero { TailKind::End } else { TailKind::Torn });
    };
    let Ok(count) = u64::try_from(length) else {
        return Ok(TailKind::Corrupt(format!(
            "a record length of {length}; expected 1 or more, or 0 at the end"
        )));
    };

    if has_single_bit_flip(file, size, offset, length)? {
        return Ok(TailKind::Corrupt(
            "a record with a single flipped bit".to_owned(),
        ));
    }
    if count == 0 {
        return classify_zero_length(file, size, offset);
    }

    let end = offset + count + RECORD_FRAMING_LEN as u64;
    let next = find_next_valid_record(file, offset + 1, size)?;
    // Records never overlap, so a valid record inside this one means that the length is corrupt. A
    // torn write can only make the length smaller.
    let overlaps = next.is_some_and(|next| next < end);
    if !overlaps && has_all_zero_sector(file, size, offset, end)? {
        return Ok(TailKind::Torn);
    }

    if let Some(next) = next {
        let what = if end > size {
            format!("a record of {count} bytes, which would extend past the end of the file")
        } else {
            "a record with a wrong checksum or end-of-record byte".to_owned()
        };
        return Ok(TailKind::Corrupt(format!(
            "{what}, followed by valid records from offset {next}"
        )));
    }

    if end <= size && byte_at(file, end - 1)? == END_OF_RECORD {
        return Ok(TailKind::Corrupt(
            "a record that is complete but has a wrong checksum".to_owned(),
        ));
    }
    Ok(TailKind::Torn)
}

/// Returns true if flipping one bit would make the record at `offset` valid. The bit may be in the
/// framing, or in a transaction of up to [`BIT_FLIP_SEARCH_TXN_BYTES_MAX`] bytes. About 1 in
/// 100,000 torn records matches by accident.
fn has_single_bit_flip(
    file: &impl DiskFile,
    size: u64,
    offset: u64,
    length: i32,
) -> io::Result<bool> {
    // Try each bit of the length field, except the sign.
    for bit in 0..31 {
        if valid_record_zxid_at(file, size, offset, length ^ 1 << bit)?.is_some() {
            return Ok(true);
        }
    }

    let count = usize::try_from(length).unwrap_or(0);
    if !(TXN_MIN..=BIT_FLIP_SEARCH_TXN_BYTES_MAX).contains(&count) {
        return Ok(false);
    }
    let mut record = vec![0; count + RECORD_FRAMING_LEN];
    if read_full(file, offset, &mut record)? < record.len() {
        return Ok(false);
    }

    let sum = u64::from_be_bytes(record[..8].try_into().expect("the slice has 8 bytes"));
    let txn = &record[12..12 + count];
    let found = simd_adler32::adler32(&txn);
    let off_by =
        (u64::from(found) ^ sum).count_ones() + (record[12 + count] ^ END_OF_RECORD).count_ones();
    Ok(off_by == 1
        || (record[12 + count] == END_OF_RECORD
            && u32::try_from(sum).is_ok_and(|sum| bit_flip_explains(txn, found, sum))))
}

/// Returns true if flipping one bit of `txn` would change its Adler-32 from `found` to `sum`.
///
/// The low half of the checksum is the sum of all bytes, which identifies the bit. The high half
/// weights each byte by its distance from the end, which identifies the byte.
fn bit_flip_explains(txn: &[u8], found: u32, sum: u32) -> bool {
    const MODULUS: u32 = 65_521;
    let sub_mod = |a: u32, b: u32| (a % MODULUS + MODULUS - b % MODULUS) % MODULUS;
    let low = sub_mod(found & 0xffff, sum & 0xffff);
    let high = sub_mod(found >> 16, sum >> 16);
    (0..8).map(|bit| 1 << bit).any(|value: u8| {
        let is_set = low == u32::from(value);
        let was_set = low == MODULUS - u32::from(value);
        (is_set || was_set)
            && txn.iter().rev().zip(1..).any(|(byte, distance): (_, u64)| {
                (byte & value != 0) == is_set
                    && u64::from(low) * distance % u64::from(MODULUS) == u64::from(high)
            })
    })
}

/// Classifies a record whose length field is 0. It is a clean end if only zeros follow, and a torn
/// write if the field lies in a lost sector or no valid record follows.
fn classify_zero_length(file: &impl DiskFile, size: u64, offset: u64) -> io::Result<TailKind> {
    if is_zero(file, offset, size.min(offset + TAIL_LOOK_AHEAD_BYTES))? {
        return Ok(TailKind::End);
    }
    // The length is at offset + 8; it may lie across two sectors.
    for byte in [offset + 8, offset + 11] {
        let sector = byte - byte % SECTOR;
        if is_zero(file, sector.max(offset), size.min(sector + SECTOR))? {
            return Ok(TailKind::Torn);
        }
    }
    Ok(match find_next_valid_record(file, offset + 1, size)? {
        Some(next) => TailKind::Corrupt(format!(
            "a record length of 0, followed by valid records from offset {next}"
        )),
        None => TailKind::Torn,
    })
}

/// Returns true if a sector that overlaps `offset..end` is all zeros. Bytes before `offset` in the
/// first sector were written earlier and are ignored.
fn has_all_zero_sector(file: &impl DiskFile, size: u64, offset: u64, end: u64) -> io::Result<bool> {
    let mut sector = offset - offset % SECTOR;
    while sector < end.min(size) {
        let from = sector.max(offset);
        let to = sector + SECTOR;
        // The first 4 bytes of every record are zero, so they are no evidence.
        if to - from > 4 && is_zero(file, from, size.min(to))? {
            return Ok(true);
        }
        sector = to;
    }
    Ok(false)
}

/// Returns true if `from..to` contains only zeros.
pub(super) fn is_zero(file: &impl DiskFile, mut from: u64, to: u64) -> io::Result<bool> {
    static ZEROS: [u8; CHUNK] = [0; CHUNK];
    let mut chunk = [0; CHUNK];
    while from < to {
        let want = usize::try_from(to - from).map_or(CHUNK, |left| left.min(CHUNK));
        let count = read_full(file, from, &mut chunk[..want])?;
        // A comparison of slices is a `memcmp`, which is many times faster than a loop over bytes.
        if chunk[..count] != ZEROS[..count] {
            return Ok(false);
        }
        if count < want {
            break;
        }
        from += count as u64;
    }
    Ok(true)
}

/// Returns the offset of the first valid record at or after `from`.
pub(super) fn find_next_valid_record(
    file: &impl DiskFile,
    from: u64,
    size: u64,
) -> io::Result<Option<u64>> {
    let mut window = vec![0; CHUNK];
    let mut start = from;
    while start < size {
        let count = read_full(file, start, &mut window)?;
        let Some(last) = count.checked_sub(RECORD_FRAMING_LEN) else {
            return Ok(None);
        };

        let mut at = 0;
        while at <= last {
            // Skip runs of zeros, which are common after a torn write: a record's length field is
            // non-zero.
            let Some(zeros) = window[at..count].iter().position(|byte| *byte != 0) else {
                break;
            };
            at = at.max((at + zeros).saturating_sub(11));
            if at > last {
                break;
            }

            let head = &window[at..at + 12];
            let length = i32::from_be_bytes(head[8..12].try_into().expect("the slice has 4 bytes"));
            let plausible = head[..4] == [0; 4]
                && usize::try_from(length)
                    .is_ok_and(|n| (TXN_MIN..RESCAN_RECORD_BYTES_MAX).contains(&n));
            if plausible && valid_record_zxid_at(file, size, start + at as u64, length)?.is_some() {
                return Ok(Some(start + at as u64));
            }
            at += 1;
        }
        start += last as u64 + 1;
    }
    Ok(None)
}
