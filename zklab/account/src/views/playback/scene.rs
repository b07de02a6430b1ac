//! The part of a run that one playback covers, and its steps.

use std::collections::BTreeSet;

use zklab_base::event::election::ElectionRecord;
use zklab_base::event::{LabEvent, LabEventKind, WireMessageDetails};
use zklab_base::id::NodeId;

use super::state::{Action, SceneState, Topic};
use crate::views::elections::{Election, ElectionOutcome};

/// Consecutive actions on one topic, and the messages that arrived since the previous step.
pub(super) struct Step<'e> {
    pub(super) topic: Topic,
    pub(super) actions: Vec<Action>,
    pub(super) messages: Vec<(u64, &'e WireMessageDetails)>,
    /// Time of the last action.
    pub(super) t_us: u64,
    /// The state after the last action.
    pub(super) state: SceneState<'e>,
}

impl Step<'_> {
    pub(super) fn actors(&self) -> BTreeSet<NodeId> {
        self.actions
            .iter()
            .filter_map(|action| action.actor)
            .collect()
    }
}

/// An election, and the interval of the run that its playback covers.
pub(super) struct Scene<'e> {
    pub(super) election: &'e Election,
    pub(super) record: Option<&'e ElectionRecord>,
    pub(super) from_us: u64,
    pub(super) to_us: u64,
}

impl<'e> Scene<'e> {
    /// Starts at the leader's fault. Like the record, the scene includes the first synchronization
    /// of each server that missed the election, unless another fault or a new server comes first.
    pub(super) fn of(
        election: &'e Election,
        all: &[Election],
        records: &'e [ElectionRecord],
        events: &[LabEvent],
    ) -> Self {
        let record = election.record_in(records);
        let next = all
            .iter()
            .find(|other| other.is_won() && other.from_us > election.from_us);
        let later = &events[events.partition_point(|event| event.t_us <= election.to_us)..];
        let interruption = later.iter().find(|event| {
            matches!(
                event.kind,
                LabEventKind::FaultOn(_) | LabEventKind::NodeAdded { .. }
            )
        });

        let rejoin_end_us = |node: String| {
            let joins = all
                .iter()
                .filter(|join| join.end == ElectionOutcome::Joined);
            let own = joins.filter(|join| join.looking.contains(&node));
            own.map(|join| join.to_us)
                .find(|us| *us > election.from_us && next.is_none_or(|next| *us < next.from_us))
        };
        let late = record.into_iter().flat_map(|record| {
            let absent = record.absent.iter().map(|(id, _)| id);
            absent.chain(&record.observers).map(ToString::to_string)
        });
        let ends = late
            .filter(|node| !election.looking.contains(node))
            .filter_map(rejoin_end_us)
            .chain(record.and_then(|record| record.caught_up_us))
            .filter(|us| interruption.is_none_or(|event| *us < event.t_us));

        Self {
            election,
            record,
            from_us: (record.and_then(|record| record.fault_us)).unwrap_or(election.from_us),
            to_us: ends.fold(election.to_us, u64::max),
        }
    }

    /// Returns true for all servers in an election, and otherwise for the LOOKING one.
    pub(super) fn is_about(&self, id: NodeId) -> bool {
        self.record.is_some() || self.election.looking.contains(&id.to_string())
    }
}
