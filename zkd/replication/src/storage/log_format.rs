//! The names and the records of transaction logs. [`super::txn_log`] describes the format.

use std::io;

use bytes::Bytes;
use zkd_proto::ids::Zxid;

use super::StorageError;
use super::disk::{Dir, Disk, DiskFile, read_full};

/// Size in bytes of a record's framing: checksum, length and end-of-record byte.
pub(super) const RECORD_FRAMING_LEN: usize = 8 + 4 + 1;
/// The byte that ends every record.
pub(super) const END_OF_RECORD: u8 = b'B';
/// Minimum size in bytes of a transaction, which is that of its header.
pub(super) const TXN_MIN: usize = 32;
/// Size in bytes at which a batch is fsynced before the next record is appended. A torn write thus
/// spans at most this much plus one record, which lets recovery recognize longer runs as
/// corruption.
pub(super) const BATCH_MAX: u64 = 4 * 1024 * 1024;

/// One transaction read from a log.
#[derive(Clone, Debug)]
pub struct LogRecord {
    /// The zxid from the transaction's header.
    pub zxid: Zxid,
    /// The encoded `TxnHeader`, body and optional `TxnDigest`. It is a slice of a larger read
    /// buffer, so copy it to keep it for long.
    pub txn: Bytes,
    /// Offset of the record in its file.
    pub offset: u64,
}

impl LogRecord {
    /// Reads the record at `offset` of a log that has `size` bytes, and returns it with the offset of
    /// the next one. Returns `None` if no valid record is there. Unlike [`super::LogReader`], it does not
    /// then scan the log's padding for corruption, so it can poll a running server's log.
    ///
    /// # Errors
    /// If the file cannot be read.
    pub fn read_at(
        file: &impl DiskFile,
        size: u64,
        offset: u64,
    ) -> io::Result<Option<(Self, u64)>> {
        let mut length = [0; 4];
        read_full(file, offset + 8, &mut length)?;
        let record = valid_record_at(file, size, offset, i32::from_be_bytes(length))?;
        Ok(record.map(|record| {
            let next = offset + (record.txn.len() + RECORD_FRAMING_LEN) as u64;
            (record, next)
        }))
    }
}

/// Returns the file name of the log that starts with the transaction `first`.
pub(super) fn file_name(first: Zxid) -> String {
    format!("log.{:x}", first.0)
}

/// Parses the first zxid of a log from its file name.
pub(super) fn first_zxid(name: &str) -> Option<Zxid> {
    parse_hex(name.strip_prefix("log.")?)
}

/// Parses a zxid in the unsigned hexadecimal form of file names.
pub(super) fn parse_hex(text: &str) -> Option<Zxid> {
    if text.is_empty() || !text.bytes().all(|b| b.is_ascii_hexdigit()) {
        return None;
    }
    i64::from_str_radix(text, 16).ok().map(Zxid)
}

/// Lists the transaction logs with their first zxids, in ascending order.
pub(super) fn list<D: Disk>(disk: &D) -> Result<Vec<(Zxid, String)>, StorageError> {
    let names = disk
        .list(Dir::Log)
        .map_err(|e| StorageError::io("list", &disk.path(Dir::Log, ""), e))?;
    let mut logs: Vec<_> = names
        .into_iter()
        .filter_map(|name| first_zxid(&name).map(|zxid| (zxid, name)))
        .collect();
    logs.sort();
    Ok(logs)
}

/// Appends the record of a transaction to `out`.
#[inline]
pub(super) fn encode_record(txn: &[u8], out: &mut Vec<u8>) {
    let length = i32::try_from(txn.len())
        .expect("a transaction has passed a jute length limit far below 2 GiB");
    out.extend_from_slice(&i64::from(simd_adler32::adler32(&txn)).to_be_bytes());
    out.extend_from_slice(&length.to_be_bytes());
    out.extend_from_slice(txn);
    out.push(END_OF_RECORD);
}

/// Returns true if `zxid` continues a history that ends at `last`: it has the next counter, or is
/// the first transaction of a later epoch.
///
/// Counter 0 is accepted because an Apache leader gives it to an undecodable request that precedes
/// the first transaction of its epoch.
pub(super) fn continues_history(zxid: Zxid, last: Zxid) -> bool {
    zxid.is_valid_successor_of(last) && (zxid.epoch() == last.epoch() || zxid.counter() <= 1)
}

/// Returns the zxid of the record at `offset` if it is valid for a transaction of `length` bytes.
pub(super) fn valid_record_zxid_at(
    file: &impl DiskFile,
    size: u64,
    offset: u64,
    length: i32,
) -> io::Result<Option<Zxid>> {
    Ok(valid_record_at(file, size, offset, length)?.map(|record| record.zxid))
}

/// Returns the record at `offset` if it is valid for a transaction of `length` bytes.
fn valid_record_at(
    file: &impl DiskFile,
    size: u64,
    offset: u64,
    length: i32,
) -> io::Result<Option<LogRecord>> {
    let count = usize::try_from(length).unwrap_or(0);
    if count < TXN_MIN
        || offset + (count + RECORD_FRAMING_LEN) as u64 > size
        || byte_at(file, offset + 12 + count as u64)? != END_OF_RECORD
    {
        return Ok(None);
    }
    let mut record = vec![0; count + 12];
    read_full(file, offset, &mut record)?;
    let checksum = i64::from(simd_adler32::adler32(&&record[12..]));
    let zxid = i64::from_be_bytes(record[24..32].try_into().expect("the slice has 8 bytes"));
    Ok((record[..8] == checksum.to_be_bytes()).then(|| LogRecord {
        zxid: Zxid(zxid),
        txn: Bytes::from(record).slice(12..),
        offset,
    }))
}

pub(super) fn byte_at(file: &impl DiskFile, offset: u64) -> io::Result<u8> {
    let mut byte = [0];
    read_full(file, offset, &mut byte)?;
    Ok(byte[0])
}
