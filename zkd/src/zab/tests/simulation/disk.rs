//! Disk model of the Zab simulation: the stored state, and its recovery at startup.

use bytes::Bytes;

use crate::ids::{Epoch, Zxid};
use crate::zab::committed_log::CommittedLog;
use crate::zab::{History, Proposal, Write};

/// A transaction: its zxid and a unique value.
pub(super) type Txn = (Zxid, u64);

pub(super) fn value(proposal: &Proposal) -> Txn {
    let bytes = proposal.txn[..8].try_into().unwrap();
    (proposal.zxid, u64::from_be_bytes(bytes))
}

/// The durable state of one server.
#[derive(Clone, Debug, Default)]
pub(super) struct Disk {
    pub(super) accepted: Epoch,
    pub(super) current: Epoch,
    /// The zxid and content of each snapshot.
    pub(super) snapshots: Vec<(Zxid, Vec<Txn>)>,
    pub(super) log: Vec<Txn>,
}

impl Disk {
    pub(super) fn write(&mut self, write: &Write, snapshot: &[Txn]) {
        match write {
            Write::Txn(proposal) => self.log.push(value(proposal)),
            Write::Truncate(zxid) if self.can_truncate_to(*zxid) => {
                self.log.retain(|txn| txn.0 <= *zxid);
                self.snapshots.retain(|(name, _)| name <= zxid);
            }
            Write::Truncate(_) => {}
            Write::Snapshot(zxid) => {
                self.log.retain(|txn| txn.0 <= *zxid);
                self.snapshots.retain(|(name, _)| name < zxid);
                self.snapshots.push((*zxid, snapshot.to_vec()));
                self.snapshots.sort();
            }
            Write::AcceptedEpoch(epoch) => self.accepted = *epoch,
            Write::CurrentEpoch(epoch) => {
                assert!(
                    *epoch <= self.accepted,
                    "currentEpoch exceeds acceptedEpoch"
                );
                self.current = *epoch;
            }
        }
    }

    /// Returns the logged transactions after `after` through `until`, if the log has them all.
    pub(super) fn read(&self, after: Zxid, until: Zxid) -> Option<Vec<Proposal>> {
        let first = self.log.iter().position(|txn| txn.0 == after)?;
        let mut last = after;
        let mut txns = Vec::new();
        for txn in &self.log[first + 1..] {
            // The real log shows a SNAP between two transactions in its sync marker.
            let skips_snap = (self.snapshots.iter()).any(|(name, _)| last < *name && *name < txn.0);
            if txn.0 > until || !txn.0.is_valid_successor_of(last) || skips_snap {
                return None;
            }
            last = txn.0;
            txns.push(proposal(*txn));
            if last == until {
                return Some(txns);
            }
        }
        None
    }

    /// Returns true if the history can be truncated to `zxid`.
    pub(super) fn can_truncate_to(&self, zxid: Zxid) -> bool {
        let base = self.snapshots.iter().rev().find(|(name, _)| *name <= zxid);
        let base = base.map_or(Zxid::ZERO, |(name, _)| *name);
        let mut last = base;
        for txn in &self.log {
            if txn.0 <= zxid && txn.0.is_valid_successor_of(last) {
                last = txn.0;
            }
        }
        last == zxid
    }

    /// Returns the tree and the history that recovery would load.
    pub(super) fn load(&self, capacity: usize) -> (Vec<Txn>, History) {
        let (name, mut tree) = self.snapshots.last().cloned().unwrap_or_default();
        let mut committed = CommittedLog::new(capacity);
        let mut last_zxid = name;
        for txn in self.log.iter().filter(|txn| txn.0 > name) {
            apply(&mut tree, *txn);
            if txn.0 > last_zxid {
                last_zxid = txn.0;
                committed.push(proposal(*txn));
            }
        }
        let history = History {
            accepted_epoch: self.accepted,
            current_epoch: self.current,
            last_zxid,
            committed,
        };
        (tree, history)
    }
}

pub(super) fn proposal(txn: Txn) -> Proposal {
    Proposal {
        zxid: txn.0,
        txn: Bytes::copy_from_slice(&txn.1.to_be_bytes()),
    }
}

/// Applies a transaction. As with real transactions, this is idempotent.
pub(super) fn apply(tree: &mut Vec<Txn>, txn: Txn) {
    match tree.iter().rev().find(|known| known.0 <= txn.0) {
        Some(known) if known.0 == txn.0 => {
            assert_eq!(known.1, txn.1, "two txns share the zxid {}", txn.0);
        }
        _ => {
            if let Some(last) = tree.last() {
                assert!(last.0 < txn.0, "{} is applied after {}", txn.0, last.0);
            }
            tree.push(txn);
        }
    }
}
