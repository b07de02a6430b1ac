//! Tracks the writes that a role has queued or submitted to storage.
//!
//! Invariant: the [`History`] reflects exactly the submitted writes, in order. A write that is
//! still queued when its role ends is dropped. A submitted write completes before anything that the
//! next role writes. The next role can therefore use the history without waiting for the disk.

use std::collections::VecDeque;

use zkd_proto::ids::Zxid;
use zkd_proto::planted::{self, Planted};

use super::{BatchId, History, Proposal, UnappliedTail, Write};

/// A role's queued and submitted writes, and the history that results from them.
#[derive(Debug)]
pub(super) struct PendingWrites {
    history: History,
    /// Writes for the next batch.
    queued: Vec<Write>,
    /// Transactions submitted to the transaction log but not yet delivered as committed, oldest
    /// first.
    logged_uncommitted: VecDeque<Proposal>,
    /// The newest zxid delivered to the tree. The driver applies it before the next step.
    last_delivered_zxid: Zxid,
    next_batch: BatchId,
}

impl PendingWrites {
    pub(super) fn new(history: History, first_batch: BatchId) -> Self {
        Self {
            last_delivered_zxid: history.last_zxid,
            history,
            queued: Vec::new(),
            logged_uncommitted: VecDeque::new(),
            next_batch: first_batch,
        }
    }

    /// Records that the tree lacks the end of the history. This reverses [`Self::into_parts`].
    pub(super) fn resume(&mut self, tail: UnappliedTail) {
        self.history.committed.truncate_after(tail.applied);
        self.last_delivered_zxid = tail.applied;
        self.logged_uncommitted = tail.txns.into();
    }

    /// Returns the logged transactions that have not been delivered to the tree, oldest first.
    pub(super) fn unapplied(&self) -> &VecDeque<Proposal> {
        &self.logged_uncommitted
    }

    pub(super) fn history(&self) -> &History {
        &self.history
    }

    /// Returns the newest zxid delivered to the tree.
    pub(super) fn last_delivered_zxid(&self) -> Zxid {
        self.last_delivered_zxid
    }

    /// Returns the zxid of the newest committed transaction, delivered or not.
    pub(super) fn last_txn(&self) -> Zxid {
        self.history
            .committed
            .newest_zxid()
            .unwrap_or(self.last_delivered_zxid)
    }

    /// Returns the id that the next batch will have.
    pub(super) fn next_batch(&self) -> BatchId {
        self.next_batch
    }

    pub(super) fn write(&mut self, write: Write) {
        self.queued.push(write);
    }

    /// See [`super::committed_log::CommittedLog::retain`].
    pub(super) fn retain_committed(&mut self, from: Option<Zxid>, logged_until: Zxid) {
        self.history.committed.retain(from, Some(logged_until));
    }

    /// Adds a transaction to the committed log, before it is delivered to the tree.
    pub(super) fn add_to_committed_log(&mut self, proposal: Proposal) {
        self.history.committed.push(proposal);
    }

    /// Records that a snapshot with this zxid has replaced the database.
    pub(super) fn on_snapshot(&mut self, zxid: Zxid) {
        self.history.last_zxid = zxid;
        self.history.committed.clear();
        self.last_delivered_zxid = zxid;
        self.logged_uncommitted.clear();
    }

    /// Records that the transaction log was truncated after `zxid` and the database reloaded.
    pub(super) fn on_truncated(&mut self, zxid: Zxid) {
        self.history.last_zxid = zxid;
        self.history.committed.truncate_after(zxid);
        self.last_delivered_zxid = zxid;
        self.logged_uncommitted.clear();
    }

    /// Returns the queued writes as one batch and records them in the history. A truncation is a
    /// batch of its own, because it may end with a reload; later writes stay queued.
    pub(super) fn take_batch(&mut self) -> (Vec<Write>, Option<BatchId>) {
        if self.queued.is_empty() {
            return (Vec::new(), None);
        }

        let is_truncation =
            |write: &Write| matches!(write, Write::Truncate(_) | Write::TruncateLog(_));
        let batch = match self.queued.iter().position(is_truncation) {
            None => std::mem::take(&mut self.queued),
            Some(index) => self.queued.drain(..index.max(1)).collect(),
        };

        for write in &batch {
            match write {
                Write::Txn(proposal) => {
                    self.history.last_zxid = proposal.zxid;
                    self.logged_uncommitted.push_back(proposal.clone());
                }
                Write::Truncate(zxid) | Write::TruncateLog(zxid) => {
                    self.logged_uncommitted.retain(|txn| txn.zxid <= *zxid);
                    self.history.last_zxid = *zxid;
                    self.history.committed.truncate_after(*zxid);
                }
                Write::Snapshot(zxid) => self.history.last_zxid = *zxid,
                Write::AcceptedEpoch(epoch) => {
                    assert!(
                        *epoch >= self.history.accepted_epoch,
                        "acceptedEpoch never decreases"
                    );
                    self.history.accepted_epoch = *epoch;
                }
                Write::CurrentEpoch(epoch) => {
                    assert!(
                        *epoch <= self.history.accepted_epoch,
                        "an epoch is accepted before it is current"
                    );
                    self.history.current_epoch = *epoch;
                }
            }
        }

        let batch_id = self.next_batch;
        self.next_batch = BatchId(batch_id.0 + 1);
        (batch, Some(batch_id))
    }

    /// Records that `committed` was delivered to the tree. Call this after [`Self::take_batch`].
    pub(super) fn on_delivered(&mut self, committed: &[Proposal]) {
        let Some(last) = committed.last() else { return };
        debug_assert!(
            committed.is_sorted_by(|earlier, later| earlier.zxid < later.zxid),
            "transactions are delivered once, in zxid order"
        );
        self.last_delivered_zxid = self.last_delivered_zxid.max(last.zxid);
        let logged = &mut self.logged_uncommitted;
        while logged.pop_front_if(|txn| txn.zxid <= last.zxid).is_some() {}
    }

    /// Drops the unsubmitted writes and undelivered commits of a role that has ended.
    pub(super) fn drop_unsubmitted(&mut self) {
        self.queued.clear();
        self.history.committed.retain_from(None);
        self.history
            .committed
            .truncate_after(self.last_delivered_zxid);
    }

    /// Returns the history as it will be on disk, the logged transactions that the tree still
    /// lacks, and the next unused batch id.
    pub(super) fn into_parts(mut self) -> (History, Vec<Proposal>, BatchId) {
        self.drop_unsubmitted();
        for proposal in &self.logged_uncommitted {
            self.history.committed.push(proposal.clone());
        }
        if planted::is(Planted::TailNotApplied) {
            self.logged_uncommitted.clear();
        }
        let uncommitted = self.logged_uncommitted.into();
        (self.history, uncommitted, self.next_batch)
    }
}
