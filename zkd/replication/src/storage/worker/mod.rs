//! Executes the peer's write batches on any [`Disk`]. The runtime and the simulator both run it.
//!
//! Invariants:
//! - A batch is reported as written only after an fsync that covers it and every earlier batch. The
//!   peer sends its ACK on that report, so an earlier one could commit a write that a power failure
//!   then loses. Batches that are submitted before one [`Worker::flush`] share that fsync (group
//!   commit).
//! - The history is durable before an epoch file is replaced. Otherwise a crash could leave a
//!   server that claims the new epoch without its transactions, and wins an election with them
//!   missing (ZOOKEEPER-3911, 4643).
//! - After an error the server must stop: a failed fsync may have dropped the dirty pages, so a
//!   retry could succeed without the data (ZOOKEEPER-2247).
//!
//! Threads, clocks, pacing and metrics belong to the [`Host`]. Counterpart: `SyncRequestProcessor`.

mod fuzzy;
#[cfg(test)]
mod tests;

use std::vec;

pub use fuzzy::{FuzzySnapshot, SnapshotStep, WrittenSnapshot};
use parking_lot::RwLock;
use zkd_proto::ids::{Epoch, Zxid};
use zkd_proto::planted::{self, Planted};
use zkd_state::tree::DataTree;

use super::snapshot::unsynced_max_not_serving;
use super::truncation::TruncatePoint;
use super::{Disk, LogReader, RecoveredData, Storage, StorageError};
use crate::zab::{BatchId, Write};

/// The server that a [`Worker`] writes for.
pub trait Host<D: Disk> {
    /// Returns the data tree that the server applies transactions to.
    fn tree(&self) -> &RwLock<DataTree>;

    /// Returns the newest epoch in which the digests of a zkd leader bind this server.
    fn zkd_epoch(&self) -> Epoch {
        Epoch::NONE
    }

    /// Returns the newest transaction that a member knows to be committed.
    fn committed_zxid(&self) -> Option<Zxid> {
        None
    }

    /// Delivers a completion to the peer. Completions arrive in the order of their batches.
    fn deliver_completion(&mut self, completion: Completion);

    /// Makes the transaction log durable; `txns` were appended since the previous call.
    ///
    /// # Errors
    /// Returns the error of [`Storage::sync`].
    fn fsync(&mut self, storage: &mut Storage<D>, txns: u64) -> Result<(), StorageError>;

    /// Runs `load`, which builds a new data tree from the files. No earlier batch needs the current
    /// tree any more, and the peer will replace it with the result, so the host may free it first.
    ///
    /// # Errors
    /// Returns the error of `load`.
    fn run_database_load(
        &mut self,
        load: impl FnOnce() -> Result<RecoveredData, StorageError>,
    ) -> Result<RecoveredData, StorageError> {
        load()
    }
}

/// Result of a batch or a reload, for the peer.
#[derive(Debug)]
pub enum Completion {
    /// The batch is durable.
    BatchDurable(BatchId),
    /// The truncation or reload is done; this is the database that the disk now holds.
    Reloaded(BatchId, Box<RecoveredData>),
}

/// Executor of write batches; the only writer of the transaction log and the epoch files.
pub struct Worker<D: Disk> {
    storage: Storage<D>,
    /// Batches that are appended but not yet reported, oldest first.
    unreported: Vec<BatchId>,
    /// Transactions appended since the last fsync.
    unsynced_txns: u64,
    suspended: Option<Box<SuspendedBatch<D>>>,
}

/// A batch that waits for its [`Write::Snapshot`].
struct SuspendedBatch<D: Disk> {
    snapshot: FuzzySnapshot<D>,
    /// Bytes of the snapshot that may wait for an fsync.
    unsynced_max: u64,
    rest: vec::IntoIter<Write>,
    batch_id: BatchId,
}

impl<D: Disk> Worker<D> {
    /// Creates a worker that writes to `storage`.
    #[must_use]
    pub fn new(storage: Storage<D>) -> Self {
        Self {
            storage,
            unreported: Vec::new(),
            unsynced_txns: 0,
            suspended: None,
        }
    }

    /// Executes a batch up to its final fsync, which is left to [`Self::flush`]. A batch with a
    /// [`Write::Snapshot`] is suspended there: call [`Self::resume_suspended_batch`] while
    /// [`Self::is_suspended`].
    ///
    /// # Errors
    /// If the disk fails.
    ///
    /// # Panics
    /// If a batch is suspended, or a [`Write::Truncate`] is not alone in its batch.
    pub fn submit(
        &mut self,
        writes: Vec<Write>,
        batch_id: BatchId,
        host: &mut impl Host<D>,
    ) -> Result<(), StorageError> {
        assert!(!self.is_suspended(), "batches are executed in order");
        if let [Write::Truncate(to) | Write::TruncateLog(to)] = writes[..] {
            self.flush(host)?;
            if writes == [Write::TruncateLog(to)] && self.try_truncate_log(to)? {
                host.deliver_completion(Completion::BatchDurable(batch_id));
                return Ok(());
            }
            let recovered = host.run_database_load(|| self.storage.truncate(to))?;
            host.deliver_completion(Completion::Reloaded(batch_id, Box::new(recovered)));
            return Ok(());
        }
        self.execute(writes.into_iter(), batch_id, host)
    }

    /// Writes up to `max_nodes` znodes of the suspended batch's snapshot and, after the last one,
    /// the rest of the batch. Transactions may be applied to the tree between two calls; they are
    /// logged after the snapshot.
    ///
    /// # Errors
    /// If the disk fails.
    pub fn resume_suspended_batch(
        &mut self,
        max_nodes: usize,
        host: &mut impl Host<D>,
    ) -> Result<(), StorageError> {
        let Some(mut batch) = self.suspended.take() else {
            return Ok(());
        };
        match batch.snapshot.step(host.tree(), max_nodes, || true)? {
            SnapshotStep::InProgress => {
                batch.snapshot.write_back(batch.unsynced_max)?;
                self.suspended = Some(batch);
                return Ok(());
            }
            SnapshotStep::Written(written) => self.storage.install_snapshot(written.start_zxid)?,
            // The tree was replaced, and the new one does not change until this batch is reported.
            SnapshotStep::Abandoned => drop(self.storage.write_snapshot(&host.tree().read())?),
        }
        self.execute(batch.rest, batch.batch_id, host)
    }

    /// Makes all completely executed batches durable with one fsync, then reports them. Returns
    /// whether there were any.
    ///
    /// # Errors
    /// If the disk fails.
    pub fn flush(&mut self, host: &mut impl Host<D>) -> Result<bool, StorageError> {
        if self.unreported.is_empty() {
            return Ok(false);
        }
        if !planted::is(Planted::AckBeforeSync) {
            self.fsync(host)?;
        }
        for batch_id in self.unreported.drain(..) {
            host.deliver_completion(Completion::BatchDurable(batch_id));
        }
        if planted::is(Planted::AckBeforeSync) && self.unsynced_txns > 16 {
            self.fsync(host)?;
        }
        Ok(true)
    }

    /// Flushes, then loads the database from disk again and reports it with `batch_id`.
    ///
    /// # Errors
    /// If the disk fails or the history cannot be read.
    ///
    /// # Panics
    /// If a batch is suspended.
    pub fn reload(
        &mut self,
        batch_id: BatchId,
        host: &mut impl Host<D>,
    ) -> Result<(), StorageError> {
        assert!(!self.is_suspended(), "a reload follows all earlier batches");
        self.flush(host)?;
        let recovered = host.run_database_load(|| self.storage.reload())?;
        host.deliver_completion(Completion::Reloaded(batch_id, Box::new(recovered)));
        Ok(())
    }

    /// Returns the storage, for work other than batches. Call [`Self::flush`] first.
    pub fn storage_mut(&mut self) -> &mut Storage<D> {
        &mut self.storage
    }

    /// Returns the storage.
    #[must_use]
    pub fn storage(&self) -> &Storage<D> {
        &self.storage
    }

    /// Returns whether a batch waits for [`Self::resume_suspended_batch`].
    #[must_use]
    pub fn is_suspended(&self) -> bool {
        self.suspended.is_some()
    }

    /// Durably removes the logged transactions after `to`. Returns false, and changes nothing, if the
    /// first of them cannot be found: a cut at a corrupt record could remove earlier ones too.
    fn try_truncate_log(&mut self, to: Zxid) -> Result<bool, StorageError> {
        self.storage.unless_failed(|storage| {
            storage.log.sync()?;
            let mut logs =
                LogReader::with_index(&storage.disk, Zxid(to.0 + 1), &storage.log.index)?;
            let first = logs.next_record().ok().flatten();
            let Some(first) = first.filter(|record| record.zxid.is_valid_successor_of(to)) else {
                return Ok(false);
            };

            let point = TruncatePoint {
                name: logs.file().to_owned(),
                offset: first.offset,
            };
            // Every snapshot stays. One after `to` is named after the start of an epoch.
            storage.discard_after(Zxid(i64::MAX), to, Some(&point))?;
            Ok(true)
        })
    }

    fn execute(
        &mut self,
        mut writes: vec::IntoIter<Write>,
        batch_id: BatchId,
        host: &mut impl Host<D>,
    ) -> Result<(), StorageError> {
        while let Some(write) = writes.next() {
            match write {
                Write::Txn(proposal) => {
                    self.unsynced_txns += 1;
                    self.storage.log.is_digest_from_zkd = !self.storage.options.distributed
                        || host.zkd_epoch() == proposal.zxid.epoch();
                    self.storage.append(proposal.zxid, &proposal.txn)?;
                }
                Write::AcceptedEpoch(epoch) => {
                    self.fsync(host)?;
                    self.storage.set_accepted_epoch(epoch)?;
                }
                Write::CurrentEpoch(epoch) => {
                    self.fsync(host)?;
                    self.storage.set_current_epoch(epoch)?;
                }
                Write::Snapshot(zxid) => {
                    self.fsync(host)?;
                    let disk = self.storage.disk().clone();
                    let tree_bytes = host.tree().read().memory().used;
                    self.suspended = Some(Box::new(SuspendedBatch {
                        snapshot: FuzzySnapshot::with_options(disk, zxid, self.storage.options())?,
                        unsynced_max: unsynced_max_not_serving(tree_bytes),
                        rest: writes,
                        batch_id,
                    }));
                    return Ok(());
                }
                Write::Truncate(_) | Write::TruncateLog(_) => {
                    unreachable!("a truncation is alone in its batch")
                }
            }
        }

        self.unreported.push(batch_id);
        Ok(())
    }

    fn fsync(&mut self, host: &mut impl Host<D>) -> Result<(), StorageError> {
        self.storage.log.committed = host.committed_zxid();
        host.fsync(&mut self.storage, std::mem::take(&mut self.unsynced_txns))
    }
}
