//! Defines which data loss an operator's action may cause, and rewinds the checkers after such a
//! loss.
//!
//! Every legitimate loss removes a suffix of the history. The checkers forget that suffix, and
//! still require everything before it and everything that is committed afterwards.

use std::collections::BTreeSet;
use std::ops::Range;
use std::sync::Arc;

use zkd_proto::ids::{Epoch, Zxid};

use super::{AckedWatermark, CheckerState, Violation};

/// A zxid counter at least this high identifies a restored database. No run has that many
/// transactions.
const RESTORED_COUNTER_MIN: u32 = 1 << 30;

/// A zxid in the history, with the tree digest at that point.
#[derive(Clone, Copy, Debug)]
pub(crate) struct HistoryPoint {
    pub(crate) zxid: Zxid,
    pub(crate) digest: i64,
}

/// The losses that the operator has caused or made possible.
#[derive(Clone, Debug, Default)]
pub(super) struct PermittedDataLosses {
    /// The backup that a leader was asked to restore, and that leader's epoch.
    requested_restore: Option<(HistoryPoint, Epoch)>,
    /// Transactions that a wiped server may have helped to commit: after `start`, up to and
    /// including `end`.
    zxids_at_risk_from_wipe: Option<Range<Zxid>>,
    /// Zxids that were removed from the history. A lagging server may still deliver them.
    removed: Vec<Range<Zxid>>,
    /// The zxids at which the history resumed after a loss.
    resumed_at: BTreeSet<Zxid>,
    /// The checkers' state before the latest loss, if a wipe caused it.
    before_wipe_loss: Option<Box<CheckerState>>,
}

impl PermittedDataLosses {
    pub(super) fn is_removed(&self, zxid: Zxid) -> bool {
        self.removed.iter().any(|range| range.contains(&zxid))
    }
}

impl CheckerState {
    /// Records that all servers were stopped and start again from `backup`. Zxids may be reused.
    pub(crate) fn on_offline_restore(&mut self, backup: HistoryPoint) {
        self.rewind(backup);
        self.permitted_losses.requested_restore = None;
        self.permitted_losses.zxids_at_risk_from_wipe = None;
        self.permitted_losses.removed.clear();
    }

    /// Records that the leader of `epoch` received a request to restore `backup`. The restore may
    /// take effect, but only until a later epoch commits a transaction without it.
    pub(crate) fn on_online_restore(&mut self, backup: HistoryPoint, epoch: Epoch) {
        self.permitted_losses.requested_restore = Some((backup, epoch));
    }

    /// Returns whether a restore was requested and no leader has started with it.
    pub(crate) fn has_pending_restore(&self) -> bool {
        self.permitted_losses.requested_restore.is_some()
    }

    /// Records that a voter's disk was wiped while all other voters had logged up to `safe`. The
    /// next leader may lack later transactions, unless one that is proposed from now on is
    /// committed first.
    pub(crate) fn on_voter_disk_wiped(&mut self, safe: Zxid) {
        self.permitted_losses.zxids_at_risk_from_wipe = Some(safe..self.last_proposed());
    }

    /// Returns true if `zxid` is that of a restored database, which no transaction has.
    pub(crate) fn is_restore_point(&self, zxid: Zxid) -> bool {
        self.permitted_losses.resumed_at.contains(&zxid)
    }

    /// Returns true if a legitimate loss has removed the transaction `zxid`, or may be about to.
    pub(crate) fn may_be_lost(&self, zxid: Zxid) -> bool {
        let at_risk = self.permitted_losses.zxids_at_risk_from_wipe.as_ref();
        self.permitted_losses.is_removed(zxid)
            || at_risk.is_some_and(|risk| risk.start < zxid && zxid <= risk.end)
    }

    /// Accepts a legitimate loss in the history with which the leader of `epoch` starts. Returns
    /// the zxids that it removes. Call this before [`Self::on_established`].
    pub(crate) fn accept_loss(&mut self, epoch: Epoch, start: HistoryPoint) -> Option<Range<Zxid>> {
        let at_risk = self.permitted_losses.zxids_at_risk_from_wipe.take();
        if let Some(interim) = self.undo_wipe_loss(epoch, start.zxid) {
            return Some(interim);
        }

        let newest = self.last_committed();
        let is_new_restore = start.zxid.counter() >= RESTORED_COUNTER_MIN
            && !self.permitted_losses.resumed_at.contains(&start.zxid);
        let kept = if is_new_restore
            && let Some((backup, requested_in)) = self.permitted_losses.requested_restore.take()
        {
            self.check_restore(start, backup, requested_in);
            self.permitted_losses.resumed_at.insert(start.zxid);
            self.permitted_losses.before_wipe_loss = None;
            backup
        } else if at_risk.is_some_and(|risk| {
            start.zxid < newest
                && newest <= risk.end
                && self.committed_between(start.zxid, risk.start).is_none()
        }) {
            self.coverage.lossy_wipes += 1;
            self.permitted_losses.before_wipe_loss = Some(Box::new(self.clone()));
            start
        } else {
            self.check_removed_not_resurrected(epoch, start.zxid);
            return None;
        };

        self.rewind(kept);
        let removed = Zxid(kept.zxid.0 + 1)..Zxid::new(epoch, 0);
        self.permitted_losses.removed.push(removed.clone());
        Some(removed)
    }

    /// Requires the writes that a wipe has lost again, if the leader of `epoch` brings them back: a
    /// quorum without any client write yields to a server that has some. Returns the zxids of that
    /// quorum's epochs, which are removed instead.
    fn undo_wipe_loss(&mut self, epoch: Epoch, end: Zxid) -> Option<Range<Zxid>> {
        let lost = self.permitted_losses.removed.last()?.clone();
        let is_undone = lost.contains(&end) && self.acked.is_empty();
        let before = (self.permitted_losses.before_wipe_loss).take_if(|_| is_undone)?;
        let replaced = std::mem::replace(self, *before);
        (self.violations, self.coverage) = (replaced.violations, replaced.coverage);
        let interim = lost.end..Zxid::new(epoch, 0);
        self.permitted_losses.removed.push(interim.clone());
        Some(interim)
    }

    /// Returns a committed zxid after `after`, up to and including `until`.
    fn committed_between(&self, after: Zxid, until: Zxid) -> Option<Zxid> {
        let (newest, _) = self.committed.range(..=until).next_back()?;
        (*newest > after).then_some(*newest)
    }

    fn check_restore(&mut self, start: HistoryPoint, backup: HistoryPoint, requested_in: Epoch) {
        let newest = self.last_committed();
        if newest.epoch() > requested_in {
            self.violations.push(Violation {
                rule: "AckedWriteLost",
                evidence: format!(
                    "a restore from epoch {requested_in} takes effect after {newest} was committed"
                ),
            });
        }
        if start.digest != backup.digest {
            self.violations.push(Violation {
                rule: "Restore",
                evidence: format!("{backup:?} was restored, but a leader starts with {start:?}"),
            });
        }
    }

    /// Checks that a removed history does not return through a server that still has it.
    fn check_removed_not_resurrected(&mut self, epoch: Epoch, end: Zxid) {
        let is_known = self.permitted_losses.resumed_at.is_empty()
            || self.permitted_losses.resumed_at.contains(&end)
            || self.proposed.contains_key(&end)
            || end.counter() == 0 && self.epoch_starts.contains_key(&end.epoch());
        if !is_known {
            self.violations.push(Violation {
                rule: "Restore",
                evidence: format!("epoch {epoch} starts at {end}, which is in a removed history"),
            });
        }
    }

    fn rewind(&mut self, to: HistoryPoint) {
        let end = to.zxid;
        self.committed.retain(|zxid, _| *zxid <= end);
        self.inherited_txns.retain(|zxid, _| *zxid <= end);
        self.proposed.retain(|zxid, _| *zxid <= end);
        self.leaders.retain(|epoch, _| *epoch <= end.epoch());
        self.epoch_starts.retain(|epoch, _| *epoch <= end.epoch());
        self.expiry_zxid_by_session.retain(|_, zxid| *zxid <= end);
        self.responded.retain(|zxid| *zxid <= end);
        self.acked.retain(|acked| acked.zxid <= end);
        self.reads_after_reconnect.retain(|read| read.zxid <= end);
        self.leader_initial_history_end = Some((end, to.digest));
        self.permitted_losses.resumed_at.insert(end);
        self.watermark = AckedWatermark::default();
        for acked in &self.acked {
            self.watermark.raise(acked);
        }
    }
}

impl AckedWatermark {
    /// Raises the watermark to include an acknowledged write.
    pub(super) fn raise(&mut self, acked: &super::AckedWrite) {
        self.zxid = self.zxid.max(acked.zxid);
        if let Some(path) = &acked.changed {
            let newest = Arc::make_mut(&mut self.zxid_by_path)
                .entry(path.as_str().into())
                .or_default();
            *newest = acked.zxid.max(*newest);
        }
    }
}

#[cfg(test)]
mod tests {
    use zkd_proto::error::ErrorCode;
    use zkd_proto::ids::{SessionId, Xid};
    use zkd_proto::record::opcode::OpCode;

    use super::*;
    use crate::check::{AckedWrite, WriteRequest};

    #[test]
    fn a_history_returns_only_after_a_wipe_and_before_any_write() {
        for (is_wipe, has_write) in [(true, false), (true, true), (false, false)] {
            let (kept, lost) = (Zxid::new(Epoch(1), 4), Zxid::new(Epoch(1), 5));
            let mut checks = CheckerState::default();
            checks.rewind(HistoryPoint {
                zxid: kept,
                digest: 0,
            });
            checks
                .permitted_losses
                .removed
                .push(lost..Zxid::new(Epoch(2), 0));
            checks.permitted_losses.before_wipe_loss = is_wipe.then(Box::default);
            checks.acked.extend(has_write.then(|| AckedWrite {
                zxid: Zxid::new(Epoch(2), 1),
                session: SessionId(1),
                xid: Xid(1),
                asked: WriteRequest {
                    op: OpCode::SetData,
                    path: "/".to_owned(),
                    data: None,
                },
                err: ErrorCode::Ok,
                created: None,
                changed: None,
            }));
            checks.accept_loss(
                Epoch(3),
                HistoryPoint {
                    zxid: lost,
                    digest: 0,
                },
            );
            assert_eq!(checks.is_safe(), is_wipe && !has_write);
        }
    }
}
