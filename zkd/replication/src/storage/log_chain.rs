//! Tracks which files a restart of the running server would need.
//!
//! Scripts for Apache ZooKeeper assume that the newest snapshot and the newest transaction log hold
//! all data. Every start, truncation and roll begins a new log, and so calls for a snapshot.

use zkd_proto::ids::Zxid;

use super::txn_log::LogChain;
use super::{Dir, Disk, Storage, StorageError, epoch};

impl<D: Disk> Storage<D> {
    /// Starts a new chain, and a new log file with the next transaction.
    pub(crate) fn start_log_chain(&mut self) {
        self.log.roll();
        self.log.chain = LogChain::after(self.log.last);
    }

    /// Sets whether the log allocates space ahead of its records, which a full volume cannot spare.
    pub fn set_log_fills_ahead(&mut self, fills_ahead: bool) {
        self.log.fills_ahead = fills_ahead;
    }

    /// Returns the links between the files of the transaction log.
    pub fn log_chain(&self) -> &LogChain {
        &self.log.chain
    }

    /// Returns the zxid of the last transaction in the log, whether or not it is durable.
    pub fn last_logged_zxid(&self) -> Zxid {
        self.log.last
    }

    /// Records in the sync marker that the history is committed up to `zxid`. This needs no fsync.
    pub(crate) fn record_committed(&mut self, zxid: Option<Zxid>) -> Result<(), StorageError> {
        self.log.record_committed(zxid)
    }

    /// Returns the number of logs that were replayed at startup, and 0 from then on.
    pub(crate) fn take_replayed_log_count(&mut self) -> usize {
        std::mem::take(&mut self.replayed_log_count)
    }

    /// Returns the bytes of transaction log that startup has read, and a reload would read again.
    pub fn replayed_log_bytes(&self) -> u64 {
        self.replayed_log_bytes
    }

    /// Resets the counters that make a snapshot due.
    pub(crate) fn restart_schedule(&mut self) {
        self.schedule.restart(&self.options);
    }

    /// Writes the epoch files again that `is_missing` selects.
    pub(crate) fn replace_epoch_files(
        &self,
        is_missing: impl Fn(Dir, &str) -> bool,
    ) -> Result<(), StorageError> {
        for (name, epoch) in [
            (epoch::ACCEPTED, self.accepted_epoch),
            (epoch::CURRENT, self.current_epoch),
        ] {
            if self.options.distributed && is_missing(Dir::Snap, name) {
                epoch::store(&self.disk, name, epoch)?;
            }
        }
        Ok(())
    }
}
