//! Point-in-time copies of a running server's database, and replacement of an open database.
//!
//! Invariant: one rename performs a restore, so a crash leaves either the complete old database or
//! the complete new one. The old snapshots and logs stay until they are purged.
//!
//! In an ensemble, the restored tree takes the last zxid of the leader's current epoch, so Zab
//! treats it like an uncommitted transaction. It wins the next election, becomes durable on a
//! quorum through normal learner synchronization, and loses against any later epoch that was
//! established without it.

use zkd_proto::ids::Zxid;
use zkd_proto::record::txn::TxnRecord;
use zkd_state::tree::{DataTree, digest};

use super::disk::{Dir, Disk};
use super::log_format::continues_history;
use super::snapshot::{SalvagedSnapshot, read_snapshot};
use super::{LogReader, LogRecord, RecoveredData, Storage, StorageError, TXN_OVERHEAD};

/// The zxid counter of a standalone server's restored database, in a new epoch.
const STANDALONE_RESTORE_COUNTER: u32 = 1 << 30;

impl SalvagedSnapshot {
    /// Returns the newest zxid that appears in the snapshot. In a fuzzy snapshot, it is later than
    /// the zxid in the file name.
    #[must_use]
    pub fn newest_zxid(&self) -> Zxid {
        let stats = self.tree.znodes().map(|(_, node)| node.stat_persisted());
        let zxids = stats.map(|stat| stat.czxid.max(stat.mzxid).max(stat.pzxid));
        let digest_zxid = self.digest.map(|(zxid, _)| zxid);
        zxids.chain(digest_zxid).max().unwrap_or_default()
    }
}

/// Rebuilds the tree as of `last`, from a fuzzy snapshot started at `begun` and the logged
/// transactions in between, which must have been fsynced.
///
/// Returns `None` if the log lacks some of those transactions or they exceed `bytes_max`.
///
/// # Errors
/// If a file cannot be read, or the tree's digest differs from the one in the log.
pub fn rebuild_tree_at<D: Disk>(
    disk: &D,
    snapshot: &str,
    begun: Zxid,
    last: Zxid,
    bytes_max: u64,
) -> Result<Option<DataTree>, StorageError> {
    let layout_error = |what| StorageError::Layout {
        path: disk.path(Dir::Snap, snapshot),
        what,
    };

    let mut logs = LogReader::new(disk, begun)?;
    let read = read_snapshot(disk, snapshot)?;
    if let Some((offset, what)) = read.damage {
        return Err(layout_error(format!("corrupt at offset {offset}: {what}")));
    }

    let mut tree = read.tree;
    let mut expected_digest = None;
    // The log has no record for `begun` if that is the zxid of a new epoch or of a SNAP.
    let mut applied = begun;
    let mut bytes = 0;
    while applied != last {
        let Some(LogRecord { zxid, txn, .. }) = logs.next_record()? else {
            return Ok(None);
        };
        if zxid <= applied {
            continue;
        }

        bytes += txn.len() as u64 + TXN_OVERHEAD;
        if !continues_history(zxid, applied) || zxid > last || bytes > bytes_max {
            return Ok(None);
        }
        applied = zxid;

        let record = TxnRecord::from_bytes(&txn);
        let record = record.map_err(|error| {
            layout_error(format!("failed to decode transaction {zxid}: {error}"))
        })?;
        let _applied = tree.apply(&record, &mut ());
        expected_digest = record.digest;
    }

    let expected_digest = expected_digest.filter(|digest| digest.version == digest::VERSION);
    if expected_digest.is_some_and(|digest| digest.tree_digest != tree.digest()) {
        let what = format!(
            "digest mismatch: after replaying the log, the tree differs from the digest in \
             transaction {last}"
        );
        return Err(layout_error(what));
    }
    Ok(Some(tree))
}

impl<D: Disk> Storage<D> {
    /// Durably replaces the database with `tree`. In an ensemble, call this only on the established
    /// leader of the current epoch.
    ///
    /// `last` is the newest transaction of the old database. Transactions of the old history that
    /// are appended later are ignored.
    ///
    /// # Errors
    /// If the disk fails. The server must then stop; the next start finds one complete database.
    pub fn restore(
        &mut self,
        mut tree: DataTree,
        last: Zxid,
    ) -> Result<RecoveredData, StorageError> {
        // Later transactions must have higher zxids than the restored znodes and the old history.
        let highest_epoch = tree.last_processed_zxid().max(last).epoch();
        let highest_epoch = highest_epoch
            .max(self.accepted_epoch)
            .max(self.current_epoch);
        let (zxid, accepted_epoch, current_epoch) = if self.options.distributed {
            (
                Zxid::new(self.current_epoch, Zxid::COUNTER_MAX),
                highest_epoch,
                self.current_epoch,
            )
        } else {
            let epoch = highest_epoch.next();
            (Zxid::new(epoch, STANDALONE_RESTORE_COUNTER), epoch, epoch)
        };

        tree.set_last_processed_zxid(zxid);
        // Drop the source's member list. Each server fills in its own when it starts to serve.
        tree.set_config_node(b"", 0, 0);

        self.sync()?;
        if self.options.distributed && accepted_epoch > self.accepted_epoch {
            self.set_accepted_epoch(accepted_epoch)?;
        }
        self.write_snapshot(&tree)?;
        self.unless_failed(|storage| storage.store_floor(storage.floor_at_end_of_log()))?;

        Ok(RecoveredData {
            tree,
            last_zxid: zxid,
            committed: Vec::new(),
            accepted_epoch,
            current_epoch,
            snapshot_zxid: zxid,
            replayed: 0,
            untrusted: None,
            notes: Vec::new(),
        })
    }
}
