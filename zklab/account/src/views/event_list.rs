//! Selects the events of a list in which each step of an election occurs once.

use std::collections::{BTreeMap, BTreeSet};

use zklab_base::event::{HexZxid, LabEvent, LabEventKind};
use zklab_base::id::NodeId;

use crate::state::EnsembleState;

/// Filter for the steps of an election, which both a server and its decoded packets report.
#[derive(Debug, Default)]
pub struct DuplicateFilter {
    state: EnsembleState,
    elected: BTreeSet<(NodeId, i64)>,
    /// For each learner, the target of the synchronization that one end has reported.
    reported_syncs: BTreeMap<String, HexZxid>,
}

impl DuplicateFilter {
    /// Records the event, and returns false if another source reports the same step.
    pub fn admit(&mut self, event: &LabEvent) -> bool {
        use LabEventKind as K;
        let reading = self.state.observe(event);
        let Some(node) = event.node else { return true };

        match event.kind {
            K::Sync { .. } if reading.has_packets => reading.is_best_for_sync(),
            K::Sync {
                ref to, to_zxid, ..
            } => {
                let is_new = self.reported_syncs.remove(to) != Some(to_zxid);
                if is_new {
                    self.reported_syncs.insert(to.clone(), to_zxid);
                }
                is_new
            }
            // A leader can be killed before it reports its election, so the first source counts.
            K::LeaderElected { epoch } => self.elected.insert((node, epoch)),
            K::ElectionStarted { .. }
            | K::ElectionVote { .. }
            | K::ElectionEnded { .. }
            | K::EpochProposed { .. }
            | K::EpochAcked { .. }
            | K::FirstCommit { .. } => !reading.is_repeated(),
            _ => true,
        }
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;
    use zklab_base::event::EventSource;

    use super::*;

    #[test]
    fn each_step_of_an_election_is_admitted_once() {
        let mut filter = DuplicateFilter::default();
        let mut admit = |src, kind| {
            filter.admit(&LabEvent {
                v: 1,
                seq: 1,
                t_us: 0,
                lab: String::new(),
                node: Some(NodeId(1)),
                src,
                kind,
            })
        };
        let packet = json!({"kind": "wire.message", "from": "n1", "to": "n2", "msg": "VOTE",
            "fate": "delivered"});
        assert!(admit(
            EventSource::Wire,
            serde_json::from_value(packet).unwrap()
        ));

        let acked = || LabEventKind::EpochAcked { epoch: 2 };
        let elected = || LabEventKind::LeaderElected { epoch: 2 };
        assert!(admit(EventSource::Zkd, acked()) && !admit(EventSource::Wire, acked()));
        assert!(admit(EventSource::Wire, elected()) && !admit(EventSource::Zkd, elected()));
        let sync = || LabEventKind::Sync {
            to: "n2".to_owned(),
            mode: zkd_proto::event::SyncMode::Diff,
            from_zxid: HexZxid(1),
            to_zxid: HexZxid(2),
            txns: None,
            bytes: None,
            took_us: None,
        };
        let sources = [EventSource::Zkd, EventSource::Zkd, EventSource::Wire];
        assert_eq!(sources.map(|src| admit(src, sync())), [false, false, true]);
        // The node restarts as Apache ZooKeeper, which has no feed.
        assert!(admit(
            EventSource::Proc,
            LabEventKind::NodeSpawned { pid: 2 }
        ));
        assert!(admit(EventSource::Wire, acked()));
    }
}
