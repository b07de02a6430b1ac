//! Replacement of an open database.
//!
//! Invariant: one rename performs a restore, so a crash leaves either the complete old database or
//! the complete new one. The old snapshots and logs stay until they are purged.
//!
//! In an ensemble, the restored tree takes the last zxid of the leader's current epoch, so Zab
//! treats it like an uncommitted transaction. It wins the next election, becomes durable on a
//! quorum through normal learner synchronization, and loses against any later epoch that was
//! established without it.

use zkd_proto::ids::Zxid;
use zkd_state::tree::DataTree;

use super::disk::Disk;
use super::snapshot::SalvagedSnapshot;
use super::{RecoveredData, Storage, StorageError};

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
