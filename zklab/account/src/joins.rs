//! Follows each attempt of a learner to join its leader: the connection, the agreement on the epoch,
//! and the learner synchronization.
//!
//! An attempt can outlast `initLimit` while data arrives. A leader of Apache ZooKeeper gives up
//! after that time only if its quorum needs the learner (`Leader.waitForNewLeaderAck`).

use std::collections::BTreeMap;

use zkd_proto::event::SyncMode;
use zklab_base::event::{DeliveryStatus, LabEvent, LabEventKind, Role};
use zklab_base::id::NodeId;

use crate::model::{IncidentStep, JoinAttempt, JoinOutcome};
use crate::sources::Reading;
use crate::state::{EnsembleState, Obstacle};

/// An attempt that has not ended.
#[derive(Debug)]
struct OpenAttempt {
    step: usize,
    /// Position among the attempts of the step.
    index: usize,
    /// The leader, if it was already established when the attempt began.
    leader: Option<NodeId>,
}

/// The open attempt of each learner.
#[derive(Debug, Default)]
pub(crate) struct JoinTracker(BTreeMap<NodeId, OpenAttempt>);

impl JoinTracker {
    /// Processes an event that `state` has already applied. `step` is the step under which a new
    /// attempt of the event's server is listed.
    pub(crate) fn observe(
        &mut self,
        event: &LabEvent,
        reading: &Reading,
        state: &EnsembleState,
        step: Option<usize>,
        steps: &mut [IncidentStep],
    ) {
        if let Some((learner, mode)) = synchronization_of(&event.kind)
            && let Some(open) = self.0.get(&learner)
        {
            steps[open.step].joins[open.index].mode = Some(mode);
        }

        let Some(node) = event.node.filter(|_| !reading.is_repeated()) else {
            return;
        };

        let is_down = state.obstacle(node) == Some(Obstacle::Down);
        let outcome = if is_down {
            Some(JoinOutcome::Interrupted)
        } else {
            outcome_of(event, reading)
        };
        if let Some(mut outcome) = outcome
            && let Some(open) = self.0.remove(&node)
        {
            if let JoinOutcome::Abandoned(why) = &mut outcome
                && let Some(leader) = open.leader
                && state.obstacle(leader) == Some(Obstacle::Down)
            {
                *why = format!("the leader {leader} was down");
            }

            let attempt = &mut steps[open.step].joins[open.index];
            attempt.to_us = Some(event.t_us);
            attempt.outcome = outcome;
        }

        if let Some(step) = step.filter(|_| is_start(&event.kind) && !is_down) {
            let open = OpenAttempt {
                step,
                index: steps[step].joins.len(),
                leader: state.leader().filter(|_| state.has_quorum()),
            };
            self.0.insert(node, open);
            steps[step].joins.push(JoinAttempt {
                node,
                from_us: event.t_us,
                to_us: None,
                outcome: JoinOutcome::Pending,
                mode: None,
                init_limit_us: None,
            });
        }
    }
}

/// Returns true if the event shows that its server begins to join a leader.
fn is_start(kind: &LabEventKind) -> bool {
    match kind {
        LabEventKind::NodeRole { role, .. } => matches!(role, Role::Follower | Role::Observer),
        LabEventKind::WireMessage(message) => {
            message.fate == DeliveryStatus::Delivered
                && matches!(message.msg.as_str(), "FOLLOWERINFO" | "OBSERVERINFO")
        }
        _ => false,
    }
}

/// Returns how the event ends an attempt of its server, if it does.
fn outcome_of(event: &LabEvent, reading: &Reading) -> Option<JoinOutcome> {
    let why = match &event.kind {
        LabEventKind::NodeServing { .. } | LabEventKind::UpToDate { .. } => {
            return Some(JoinOutcome::Joined);
        }
        // A poll cannot tell an election from a synchronization.
        _ if reading.is_polled() => return None,
        LabEventKind::SteppedDown { why, .. } | LabEventKind::ElectionStarted { reason: why } => {
            why
        }
        kind if is_start(kind) => "it began another attempt",
        _ => return None,
    };
    Some(JoinOutcome::Abandoned(why.to_owned()))
}

/// Returns the learner and the kind of the synchronization that an event shows.
fn synchronization_of(kind: &LabEventKind) -> Option<(NodeId, SyncMode)> {
    match kind {
        LabEventKind::Sync { to, mode, .. } => Some((to.parse().ok()?, *mode)),
        // The packets yield a `sync` event only once the data has been sent.
        LabEventKind::WireMessage(message) => match message.msg.as_str() {
            "DIFF" => Some((message.to, SyncMode::Diff)),
            "TRUNC" => Some((message.to, SyncMode::Trunc)),
            "SNAP" => Some((message.to, SyncMode::Snap)),
            _ => None,
        },
        _ => None,
    }
}
