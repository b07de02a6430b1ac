//! Reads committed transactions from the transaction log for learners that are behind, a chunk at
//! a time.
//!
//! Invariant: a result has no gap. Within an epoch the zxids show that. The first transaction of an
//! epoch may follow any zxid, and a SNAP may have replaced the history in between, so that step
//! needs proof. In zkd, a SNAP starts a new log, whose sync marker names its predecessor. But
//! recovery also creates markers, after a crash and for the logs of Apache ZooKeeper, which can
//! continue a log after a SNAP. So no snapshot may ever have lain between the two zxids either.

use bytes::Bytes;
use zkd_proto::ids::Zxid;

use super::log_format::continues_history;
use super::txn_log::LogIndex;
use super::{Disk, LogReader, Storage, StorageError, TXN_OVERHEAD, snapshot};

/// Bytes of log after which a read checks again whether its result is still wanted.
const CANCEL_CHECK_INTERVAL_BYTES: u64 = 64 << 10;

/// Reader of consecutive chunks of the transaction log.
#[derive(Clone, Debug)]
pub struct CatchUpReader {
    pub(super) chunk_bytes: u64,
    pub(super) index: LogIndex,
}

impl CatchUpReader {
    /// Creates a reader of the logs of `storage` that returns about `chunk_bytes` at a time.
    pub fn for_storage<D: Disk>(storage: &Storage<D>, chunk_bytes: usize) -> Self {
        Self {
            chunk_bytes: chunk_bytes as u64,
            index: storage.log.index.clone(),
        }
    }

    /// Creates a reader of logs that nothing has indexed yet.
    #[cfg(test)]
    pub(super) fn new(chunk_bytes: usize) -> Self {
        Self {
            chunk_bytes: chunk_bytes as u64,
            index: LogIndex::default(),
        }
    }

    /// Returns the first chunk of the transactions after `after`, up to and including `until`,
    /// which must have been written. Returns `None` if one of them is missing.
    ///
    /// Unless `bytes_max` is `u64::MAX`, the rest of the range is checked too, and `None` is also
    /// returned if the range is larger. A DIFF therefore starts only if it can finish. The same
    /// limit applies to the search for `after` in a log that this process has not indexed.
    pub fn read<D: Disk>(
        &self,
        disk: &D,
        range: (Zxid, Zxid),
        bytes_max: u64,
    ) -> Result<Option<Vec<(Zxid, Bytes)>>, StorageError> {
        self.read_while(disk, range, bytes_max, || true)
    }

    /// Works like [`Self::read`], but returns `None` soon after `is_wanted` has become false.
    pub fn read_while<D: Disk>(
        &self,
        disk: &D,
        (after, until): (Zxid, Zxid),
        bytes_max: u64,
        is_wanted: impl Fn() -> bool,
    ) -> Result<Option<Vec<(Zxid, Bytes)>>, StorageError> {
        let mut logs = LogReader::with_index(disk, after, &self.index)?;
        let mut chunk = Vec::new();
        let mut bytes = 0;
        let mut skipped_bytes = 0;
        let mut cancel_check_at_bytes = 0;
        let mut last = after;
        // The file that holds `last`; `None` if `after` was not found.
        let mut file_of_last = None::<String>;
        while last < until && (bytes < self.chunk_bytes || bytes_max < u64::MAX) {
            if bytes + skipped_bytes >= cancel_check_at_bytes {
                if !is_wanted() {
                    return Ok(None);
                }
                cancel_check_at_bytes = bytes + skipped_bytes + CANCEL_CHECK_INTERVAL_BYTES;
            }

            let Some(record) = logs.next_scanned_record()? else {
                // An observer master may not have logged the end of the range yet.
                return Ok(Some(chunk).filter(|chunk| bytes_max == u64::MAX && !chunk.is_empty()));
            };

            let zxid = record.zxid;
            let file = logs.file();
            let is_same_file = file_of_last.as_deref() == Some(file);
            if zxid == last && !is_same_file {
                file_of_last = Some(file.to_owned());
            }
            if zxid < after && skipped_bytes > bytes_max {
                return Ok(None);
            }
            if zxid <= last {
                skipped_bytes += record.txn.len() as u64;
                continue;
            }

            let is_proven = match logs.current_marker().map(|marker| marker.prev_zxid) {
                _ if zxid.epoch() == last.epoch() => true,
                Some(before) => {
                    (is_same_file || before == last) && !may_hide_snapshot(disk, last, zxid)?
                }
                None => false,
            };
            let is_in_chunk = bytes < self.chunk_bytes;
            bytes += record.txn.len() as u64 + TXN_OVERHEAD;
            if !is_proven || !continues_history(zxid, last) || zxid > until || bytes > bytes_max {
                return Ok(None);
            }

            last = zxid;
            if !is_same_file {
                file_of_last = Some(file.to_owned());
            }
            if is_in_chunk {
                chunk.push((zxid, record.txn));
            }
        }
        Ok(Some(chunk))
    }
}

/// Returns the zxid up to which a [`CatchUpReader::read`] can go without waiting for the disk, if the
/// log is fsynced up to `durable`. A range with a limit must be checked as a whole.
pub fn durable_end((after, until): (Zxid, Zxid), bytes_max: u64, durable: Zxid) -> Option<Zxid> {
    (until <= durable || bytes_max == u64::MAX && after < durable).then_some(until.min(durable))
}

/// Returns true if a snapshot lies between the two zxids, or if a purge may have deleted one there.
/// A purge deletes the oldest snapshots first.
fn may_hide_snapshot<D: Disk>(disk: &D, after: Zxid, before: Zxid) -> Result<bool, StorageError> {
    let snapshots = snapshot::list(disk)?;
    let mut zxids = snapshots.iter().map(|file| file.zxid);
    Ok(zxids.clone().min() > Some(after) || zxids.any(|zxid| after < zxid && zxid < before))
}
