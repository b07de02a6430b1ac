//! Backpressure from the storage thread to the link that receives the leader's transactions.
//!
//! A leader commits with the fastest quorum, so nothing else bounds what waits for a slower
//! learner's disk. While the backlog is full the link is not read, and the leader later sends the
//! rest from its transaction log.

use std::sync::atomic::{AtomicUsize, Ordering};

use tokio::sync::Notify;
use zkd_replication::zab::Write;

/// Gauge of the writes that wait for the storage thread.
pub(crate) struct DiskBacklog {
    bytes: AtomicUsize,
    bytes_max: usize,
    drained: Notify,
}

impl DiskBacklog {
    pub(crate) fn new(bytes_max: usize) -> Self {
        Self {
            bytes: AtomicUsize::new(0),
            bytes_max,
            drained: Notify::new(),
        }
    }

    /// Returns the backlog bytes that a batch accounts for. A step of learner synchronization
    /// fills the backlog by itself: until it is done, the learner can only hold received packets in memory.
    pub(crate) fn accounted_bytes(&self, writes: &[Write]) -> usize {
        let weight = |write: &Write| match write {
            Write::Txn(proposal) => proposal.txn.len(),
            Write::Snapshot(_)
            | Write::Truncate(_)
            | Write::TruncateLog(_)
            | Write::CurrentEpoch(_) => self.bytes_max,
            Write::AcceptedEpoch(_) => 0,
        };
        writes.iter().map(weight).sum()
    }

    pub(crate) fn add(&self, weight: usize) {
        self.bytes.fetch_add(weight, Ordering::SeqCst);
    }

    pub(crate) fn remove(&self, weight: usize) {
        if self.bytes.fetch_sub(weight, Ordering::SeqCst) >= self.bytes_max {
            self.drained.notify_waiters();
        }
    }

    pub(crate) fn is_full(&self) -> bool {
        self.bytes.load(Ordering::SeqCst) >= self.bytes_max
    }

    /// Waits until the backlog is not full.
    pub(crate) async fn wait_for_capacity(&self) {
        loop {
            let drained = self.drained.notified();
            if !self.is_full() {
                return;
            }
            drained.await;
        }
    }
}
