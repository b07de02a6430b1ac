//! Detects newly established epochs from whichever event shows them first.
//!
//! An epoch is established when a quorum follows its leader. The leader may be killed before it
//! reports this, but a follower serving in the epoch, a captured packet or an acknowledged write is
//! also evidence. Each epoch is reported once, even if its evidence arrives after that of a later
//! epoch.

use std::collections::BTreeSet;

use zkd_proto::ids::Zxid;

use crate::event::{EventSource, LabEventKind, Role};

/// Set of the epochs that have been reported.
#[derive(Debug, Default)]
pub struct EpochTracker(BTreeSet<i64>);

impl EpochTracker {
    /// Returns an `EpochBumped` event if `kind` shows an epoch that has not been reported yet.
    pub fn event_if_new_epoch(
        &mut self,
        src: EventSource,
        kind: &LabEventKind,
    ) -> Option<LabEventKind> {
        let to = established_epoch(kind).filter(|epoch| *epoch > 0)?;
        if src == EventSource::Probe && !self.is_probed_epoch_current(to, kind) {
            return None;
        }
        let from = self.0.range(..to).next_back().copied().unwrap_or(0);
        let bumped = LabEventKind::EpochBumped { from, to };
        self.0.insert(to).then_some(bumped)
    }

    /// Returns true if an epoch from a probe is current. A probe derives the epoch from the
    /// server's zxid, and until the first write a follower's zxid may predate this lab.
    fn is_probed_epoch_current(&self, epoch: i64, kind: &LabEventKind) -> bool {
        let leads = matches!(kind, LabEventKind::NodeServing { role, .. } if role.leads())
            || matches!(kind, LabEventKind::LeaderElected { .. });
        self.0.last().map_or(leads, |newest| epoch > *newest)
    }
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
    use super::*;
    use crate::event::HexZxid;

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
