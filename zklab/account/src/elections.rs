//! Completes the account's elections: with the leader, why it won, and whether it lost history.

use std::collections::BTreeMap;

use zkd_proto::ids::{Epoch, Zxid};
use zklab_base::event::{HexZxid, LabEvent, LabEventKind, Role};
use zklab_base::id::NodeId;

use crate::election_recorder::ElectionRecorder;
use crate::model::{Election, LostHistory};
use crate::state::EnsembleState;

/// The reasons with which a leader of zkd steps down in favor of another server.
const TRANSFER_REASONS: [&str; 2] = [
    "a leader transfer was requested",
    "the new configuration has a different leader",
];

/// Returns true if the event shows that a leader has transferred its leadership.
pub fn is_transfer(kind: &LabEventKind) -> bool {
    matches!(kind, LabEventKind::SteppedDown { role: Role::Leader, why }
        if TRANSFER_REASONS.contains(&why.as_str()))
}

/// What the events show about the elections, apart from their votes.
#[derive(Debug, Default)]
pub(crate) struct ElectionFacts {
    /// When each leader was first seen to serve, with its epoch.
    leaders: Vec<(u64, i64, NodeId)>,
    /// The newest commit of each epoch since the last election.
    commits: BTreeMap<i64, HexZxid>,
    /// The leader that has transferred its leadership since the last election.
    transferred_by: Option<NodeId>,
}

impl ElectionFacts {
    /// Processes an event that `state` has already applied.
    pub(crate) fn observe(&mut self, event: &LabEvent, state: &EnsembleState) {
        if let Some((epoch, leader)) = state.epoch().zip(state.leader()) {
            let last = self.leaders.last();
            if last.is_none_or(|(_, known, node)| (*known, *node) != (epoch, leader)) {
                self.leaders.push((event.t_us, epoch, leader));
            }
        }

        match &event.kind {
            // A standalone server's zxids belong to no election.
            LabEventKind::NodeServing {
                role: Role::Standalone,
                ..
            } => {}
            LabEventKind::NodeServing { zxid, .. }
            | LabEventKind::LastCommit { zxid }
            | LabEventKind::FirstCommit { zxid }
            | LabEventKind::WriteAcked { zxid }
            | LabEventKind::CatchUpGoal { zxid }
            | LabEventKind::NodeZxid { zxid }
                if zxid.0 > 0 && Zxid(zxid.0).counter() > 0 =>
            {
                let known = self.commits.entry(Zxid(zxid.0).epoch().0).or_default();
                *known = (*known).max(*zxid);
            }
            // An election that needs a start is no longer the one of the transfer.
            LabEventKind::NodeSpawned { .. } => self.transferred_by = None,
            kind if is_transfer(kind) => self.transferred_by = event.node,
            _ => {}
        }
    }

    /// Returns the election that has replaced the epoch `from`. Until [`Self::explain`] has
    /// compared it with the votes, `lost_history` holds the last commit.
    pub(crate) fn on_new_epoch(&mut self, at_us: u64, from: i64, epoch: i64) -> Election {
        let mut earlier = std::mem::take(&mut self.commits);
        if epoch > from {
            self.commits = earlier.split_off(&epoch);
        }

        let start_of_previous = (epoch <= from).then(|| HexZxid(Zxid::new(Epoch(from), 0).0));
        let committed = earlier.into_values().next_back().max(start_of_previous);
        Election {
            at_us,
            epoch,
            leader: None,
            decided_by: None,
            transferred_by: self.transferred_by.take(),
            lost_history: committed.map(|committed| LostHistory {
                committed,
                leader_zxid: None,
            }),
        }
    }

    /// Fills in what was observed of an election only after its epoch.
    pub(crate) fn explain(&self, election: &mut Election, recorder: &ElectionRecorder) {
        let record = recorder.record_near(election.at_us, election.epoch);
        let leader = record.map(|record| record.leader);
        election.leader = leader.or_else(|| self.served_leader(election));
        election.decided_by = record.and_then(|record| record.decided_by);

        // The successor can fail, and the old leader win again.
        (election.transferred_by).take_if(|previous| Some(*previous) == election.leader);

        let leader_zxid = record.and_then(|record| record.candidates.first()?.zxid);
        let epoch = election.epoch;
        election.lost_history =
            election
                .lost_history
                .and_then(|LostHistory { committed, .. }| {
                    let is_lost = epoch <= Zxid(committed.0).epoch().0
                        || leader_zxid.is_some_and(|zxid| zxid < committed);
                    is_lost.then_some(LostHistory {
                        committed,
                        leader_zxid,
                    })
                });
    }

    /// Returns the last leader that was seen to serve in another epoch.
    pub(crate) fn leader_before(&self, epoch: i64) -> Option<NodeId> {
        let previous = self.leaders.iter().rfind(|(_, known, _)| *known != epoch);
        previous.map(|(.., leader)| *leader)
    }

    fn served_leader(&self, election: &Election) -> Option<NodeId> {
        let next = (self.leaders).partition_point(|(t_us, ..)| *t_us < election.at_us);
        let neighbors = self.leaders[next.saturating_sub(1)..].iter().take(3);
        let matching = neighbors.filter(|(_, epoch, _)| *epoch == election.epoch);
        let nearest = matching.min_by_key(|(t_us, ..)| t_us.abs_diff(election.at_us));
        nearest.map(|(.., leader)| *leader)
    }
}
