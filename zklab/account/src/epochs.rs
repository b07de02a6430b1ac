//! Detects newly established epochs from whichever event shows them first.
//!
//! An epoch is established when a quorum follows its leader. The leader may be killed before it
//! reports this, but a follower serving in the epoch, a captured packet or an acknowledged write is
//! also evidence. Each epoch is reported once, even if its evidence arrives after that of a later
//! epoch.
//!
//! A process can lead only an epoch that was established after its start. If it leads an earlier
//! one, the servers have lost their data, and the numbers from there on are in use again.

use std::collections::BTreeMap;

use zkd_proto::ids::Zxid;
use zklab_base::event::{EventSource, LabEventKind, Role};
use zklab_base::id::NodeId;

/// Set of the epochs that have been reported.
#[derive(Debug, Default)]
pub struct EpochTracker {
    /// The time at which each epoch was first observed.
    epochs: BTreeMap<i64, u64>,
    /// The start of each server's last process.
    starts_us: BTreeMap<NodeId, u64>,
}

impl EpochTracker {
    /// Like [`Self::event_if_new_epoch`], but also detects an epoch whose number is used again.
    pub fn observe(
        &mut self,
        at_us: u64,
        node: NodeId,
        src: EventSource,
        kind: &LabEventKind,
    ) -> Option<LabEventKind> {
        if matches!(kind, LabEventKind::NodeSpawned { .. }) {
            self.starts_us.insert(node, at_us);
        }
        let to = established_epoch(kind)?;

        // A packet of the previous process can be reported after the start.
        let newest = self.newest();
        let start_us = self.starts_us.get(&node).copied().unwrap_or(0);
        if to > 0 && is_of_leader(kind) && at_us > start_us {
            (self.epochs).retain(|epoch, seen_us| *epoch < to || *seen_us >= start_us);
        }
        let forgotten = newest.filter(|_| self.newest() != newest);

        let from = self.add_epoch(at_us, src, kind)?;
        let from = forgotten.unwrap_or(from);
        Some(LabEventKind::EpochBumped { from, to })
    }

    /// Returns an `EpochBumped` event if `kind` shows an epoch that has not been reported yet.
    pub fn event_if_new_epoch(
        &mut self,
        src: EventSource,
        kind: &LabEventKind,
    ) -> Option<LabEventKind> {
        let from = self.add_epoch(0, src, kind)?;
        let to = established_epoch(kind)?;
        Some(LabEventKind::EpochBumped { from, to })
    }

    /// Adds the epoch that `kind` shows. Returns the preceding epoch, or 0, if it is new.
    fn add_epoch(&mut self, at_us: u64, src: EventSource, kind: &LabEventKind) -> Option<i64> {
        let epoch = established_epoch(kind).filter(|epoch| *epoch > 0)?;

        // A probe derives the epoch from the server's zxid, and until the first write a follower's
        // zxid may predate this lab.
        let is_current = (self.newest()).map_or(is_of_leader(kind), |newest| epoch > newest);
        if src == EventSource::Probe && !is_current || self.epochs.contains_key(&epoch) {
            return None;
        }

        self.epochs.insert(epoch, at_us);
        let previous = self.epochs.range(..epoch).next_back();
        Some(previous.map_or(0, |(previous, _)| *previous))
    }

    fn newest(&self) -> Option<i64> {
        self.epochs.keys().next_back().copied()
    }
}

/// Returns true if the event shows that its node leads.
fn is_of_leader(kind: &LabEventKind) -> bool {
    matches!(kind, LabEventKind::NodeServing { role, .. } if role.leads())
        || matches!(kind, LabEventKind::LeaderElected { .. })
}

/// Returns the epoch that the event shows to be established, if any.
fn established_epoch(kind: &LabEventKind) -> Option<i64> {
    match kind {
        // A standalone server has no epoch.
        LabEventKind::NodeServing {
            role: Role::Standalone,
            ..
        } => None,
        LabEventKind::NodeServing { epoch, .. }
        | LabEventKind::LeaderElected { epoch }
        | LabEventKind::UpToDate { epoch, .. } => Some(*epoch),
        LabEventKind::FirstCommit { zxid } | LabEventKind::WriteAcked { zxid } => {
            Some(Zxid(zxid.0).epoch().0)
        }
        _ => None,
    }
}

#[cfg(test)]
mod tests {
    use zklab_base::event::HexZxid;

    use super::*;

    fn serving(role: Role, epoch: i64) -> LabEventKind {
        let zxid = HexZxid(epoch << 32);
        LabEventKind::NodeServing { role, epoch, zxid }
    }

    fn observe_bump(
        epochs: &mut EpochTracker,
        src: EventSource,
        kind: &LabEventKind,
    ) -> Option<(i64, i64)> {
        match epochs.event_if_new_epoch(src, kind)? {
            LabEventKind::EpochBumped { from, to } => Some((from, to)),
            other => panic!("{other:?}"),
        }
    }

    #[test]
    fn reports_each_epoch_once_from_any_source() {
        let elected = |epoch| LabEventKind::LeaderElected { epoch };
        let written = |zxid| LabEventKind::WriteAcked {
            zxid: HexZxid(zxid),
        };
        let committed = |zxid| LabEventKind::FirstCommit {
            zxid: HexZxid(zxid),
        };
        let mut epochs = EpochTracker::default();
        let mut observe = |src, kind: &_| observe_bump(&mut epochs, src, kind);
        // The leader of epoch 1 was killed before it reported that it is serving.
        assert_eq!(observe(EventSource::Wire, &elected(1)), Some((0, 1)));
        assert_eq!(observe(EventSource::Zkd, &serving(Role::Follower, 1)), None);
        assert_eq!(
            observe(EventSource::Zkd, &serving(Role::Observer, 2)),
            Some((1, 2))
        );
        assert_eq!(observe(EventSource::Wire, &committed(2 << 32 | 1)), None);
        assert_eq!(
            observe(EventSource::Client, &written(5 << 32 | 9)),
            Some((2, 5))
        );
        // Evidence of an intermediate epoch arrives late.
        assert_eq!(
            observe(EventSource::Zkd, &serving(Role::Leader, 3)),
            Some((2, 3))
        );
        assert_eq!(observe(EventSource::Zkd, &elected(5)), None);
        let proposed = LabEventKind::EpochProposed { epoch: 6 };
        assert_eq!(observe(EventSource::Zkd, &proposed), None);
        assert_eq!(
            observe(EventSource::Zkd, &serving(Role::Standalone, 6)),
            None
        );
    }

    #[test]
    fn epoch_counts_again_only_if_a_later_process_leads_it() {
        for src in [EventSource::Zkd, EventSource::Probe] {
            let mut epochs = EpochTracker::default();
            let mut observe = |at_us, kind| match epochs.observe(at_us, NodeId(1), src, &kind) {
                Some(LabEventKind::EpochBumped { from, to }) => Some((from, to)),
                _ => None,
            };
            assert_eq!(observe(1, serving(Role::Leader, 1)), Some((0, 1)));
            assert_eq!(observe(2, serving(Role::Leader, 2)), Some((1, 2)));
            assert_eq!(observe(3, serving(Role::Leader, 2)), None);

            observe(10, LabEventKind::NodeSpawned { pid: 1 });
            assert_eq!(observe(9, serving(Role::Leader, 2)), None);
            assert_eq!(observe(11, serving(Role::Follower, 2)), None);
            assert_eq!(observe(12, serving(Role::Leader, 1)), Some((2, 1)));
            assert_eq!(observe(13, serving(Role::Leader, 1)), None);
            assert_eq!(observe(14, serving(Role::Follower, 2)), Some((1, 2)));
        }
    }

    #[test]
    fn ignores_stale_epoch_of_probed_follower() {
        let mut epochs = EpochTracker::default();
        let mut observe =
            |role, epoch| observe_bump(&mut epochs, EventSource::Probe, &serving(role, epoch));
        assert_eq!(observe(Role::Follower, 6), None);
        assert_eq!(observe(Role::Leader, 7), Some((0, 7)));
        assert_eq!(observe(Role::Follower, 6), None);
        assert_eq!(observe(Role::Follower, 8), Some((7, 8)));
    }
}
