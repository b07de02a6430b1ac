//! Searches a leader's transaction logs for a transaction that a learner has committed.
//!
//! Invariant: a transaction counts as missing only if the logs step over its zxid, and continue
//! without a gap from before that step into the current history. A SNAP or a restore leaves such a
//! gap, so the logs of a history that was replaced prove nothing.

use zkd_proto::ids::Zxid;

use super::catch_up::CatchUpReader;
use super::txn_log::{self, LogIndex};
use super::{Disk, LogReader, Storage, StorageError, snapshot, sync_marker};

/// A size limit that no range reaches. With any limit, [`CatchUpReader`] checks the whole range.
const WHOLE_RANGE_BYTES: u64 = u64::MAX - 1;
/// Number of records after which a search checks again whether its result is still wanted.
const CANCEL_CHECK_INTERVAL_RECORDS: usize = 256;

/// Searcher of one server's transaction logs.
#[derive(Clone, Debug)]
pub struct CommitSearch {
    index: LogIndex,
}

impl CommitSearch {
    /// Creates a searcher of the logs of `storage`.
    pub fn for_storage<D: Disk>(storage: &Storage<D>) -> Self {
        Self {
            index: storage.log.index.clone(),
        }
    }

    /// Returns true if the history that contains `until` provably lacks the earlier transaction
    /// `zxid`. Returns false soon after `is_wanted` has become false.
    ///
    /// # Errors
    /// If a file cannot be read or is corrupt.
    pub fn is_missing<D: Disk>(
        &self,
        disk: &D,
        (zxid, until): (Zxid, Zxid),
        is_wanted: impl Fn() -> bool,
    ) -> Result<bool, StorageError> {
        if is_search_futile(disk, zxid)? {
            return Ok(false);
        }
        let Some(before) = self.find_step_over(disk, zxid, &is_wanted)? else {
            return Ok(false);
        };

        let reader = CatchUpReader {
            chunk_bytes: 1,
            index: self.index.clone(),
        };
        let rest = reader.read_while(disk, (before, until), WHOLE_RANGE_BYTES, is_wanted)?;
        let next = rest.and_then(|txns| Some(txns.first()?.0));
        Ok(next.is_some_and(|next| next.epoch() > zxid.epoch()))
    }

    /// Returns the zxid from which the logs step over `zxid` into a later epoch, if they do.
    fn find_step_over<D: Disk>(
        &self,
        disk: &D,
        zxid: Zxid,
        is_wanted: impl Fn() -> bool,
    ) -> Result<Option<Zxid>, StorageError> {
        let mut logs = LogReader::with_index(disk, zxid, &self.index)?;
        let mut before = Zxid::NONE;
        while is_wanted() {
            for _ in 0..CANCEL_CHECK_INTERVAL_RECORDS {
                let Some(record) = logs.next_scanned_record()? else {
                    return Ok(None);
                };
                if record.zxid < zxid {
                    before = before.max(record.zxid);
                    continue;
                }

                // The first record of a log may follow a snapshot.
                let marker = logs.current_marker();
                let before = marker.map_or(before, |marker| marker.prev_zxid.max(before));
                let is_step = before < zxid && record.zxid.epoch() > zxid.epoch();
                return Ok(Some(before).filter(|before| is_step && *before != Zxid::NONE));
            }
        }
        Ok(None)
    }
}

/// Returns true if the file names and sync markers show that the logs cannot disprove `zxid`: its
/// epoch went at least that far, or the snapshots of its time were purged. A learner that is merely
/// behind then rarely costs a read of a log.
fn is_search_futile<D: Disk>(disk: &D, zxid: Zxid) -> Result<bool, StorageError> {
    let mut reached = Vec::from_iter(snapshot::list(disk)?.iter().map(|file| file.zxid));
    if reached.iter().all(|snapshot| *snapshot >= zxid) {
        return Ok(true);
    }

    let logs = txn_log::list(disk)?;
    let later = logs.partition_point(|(first, _)| *first < zxid);
    reached.extend(logs.get(later).map(|(first, _)| *first));
    if let Some((_, name)) = logs[..later].last() {
        reached.extend(sync_marker::read(disk, name)?.map(|marker| marker.last_fsynced_zxid));
    }
    let reaches_zxid = |known: &Zxid| *known >= zxid && known.epoch() == zxid.epoch();
    Ok(reached.iter().any(reaches_zxid))
}
