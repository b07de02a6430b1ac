//! The states of each node over time, as the lanes of a timeline draw them.

use zklab_base::event::{LabEventKind, Role};
use zklab_base::id::NodeId;

use super::fault_spans::FaultSpan;
use crate::interpretation::Interpretation;
use crate::transition::Stage;

/// State of a node, as a timeline lane displays it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub enum NodeDisplayState {
    /// The node is serving as the leader.
    Leader,
    /// The node is serving as a follower.
    Follower,
    /// The node is serving as an observer.
    Observer,
    /// The node takes part in an election.
    Looking,
    /// The node is not serving yet: it is recovering, establishing its leadership or synchronizing.
    Joining,
    /// The process is suspended with SIGSTOP.
    Paused,
    /// The process is not running.
    Down,
}

impl NodeDisplayState {
    /// All states, in the order of the legend.
    pub const ALL: [Self; 7] = [
        Self::Leader,
        Self::Follower,
        Self::Observer,
        Self::Looking,
        Self::Joining,
        Self::Paused,
        Self::Down,
    ];

    /// Returns the state's name, which is also its CSS class.
    #[must_use]
    pub fn as_str(self) -> &'static str {
        match self {
            Self::Leader => "leader",
            Self::Follower => "follower",
            Self::Observer => "observer",
            Self::Looking => "looking",
            Self::Joining => "joining",
            Self::Paused => "paused",
            Self::Down => "down",
        }
    }

    /// Returns a short explanation for the legend.
    #[must_use]
    pub fn description(self) -> &'static str {
        match self {
            Self::Leader => "orders all writes",
            Self::Follower => "votes and serves clients",
            Self::Observer => "serves clients but does not vote",
            Self::Looking => "in leader election",
            Self::Joining => "starting or synchronizing; not serving yet",
            Self::Paused => "suspended with SIGSTOP",
            Self::Down => "not running",
        }
    }

    /// Returns the state of a node whose process is in this stage.
    #[must_use]
    pub fn of_stage(stage: Stage) -> Self {
        match stage {
            Stage::Starting | Stage::NotServing => Self::Joining,
            Stage::Looking => Self::Looking,
            Stage::Serving(role) => Self::of_role(role),
            Stage::Exited => Self::Down,
        }
    }

    /// Returns the state of a node that reports this role.
    #[must_use]
    pub fn of_role(role: Role) -> Self {
        match role {
            Role::Leader | Role::Standalone => Self::Leader,
            Role::Observer => Self::Observer,
            Role::Looking => Self::Looking,
            Role::Follower => Self::Follower,
        }
    }
}

/// Interval during which a node was in one state. Times are in microseconds since the start of the
/// lab.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct StateSpan {
    /// Start of the interval.
    pub from_us: u64,
    /// End of the interval.
    pub to_us: u64,
    /// State of the node.
    pub state: NodeDisplayState,
}

/// The states of one node over time.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct TimelineLane {
    /// Name of the node.
    pub node: String,
    /// The node's states in time order, without gaps.
    pub spans: Vec<StateSpan>,
}

impl TimelineLane {
    /// Builds a node's lane until `end_us`. The periodic `samples` of its state, each with its
    /// time, complete the transitions of a process that has no feed.
    pub fn of(
        interpretation: &Interpretation<'_>,
        node: NodeId,
        samples: impl Iterator<Item = (u64, NodeDisplayState)>,
        faults: &[FaultSpan],
        end_us: u64,
    ) -> Self {
        let mut changes: Vec<_> = (interpretation.transitions())
            .filter(|transition| transition.node == node)
            .map(|transition| {
                (
                    transition.t_us,
                    NodeDisplayState::of_stage(transition.stage),
                )
            })
            .collect();
        changes.extend(samples.filter(|(t_us, _)| !interpretation.has_feed_at(node, *t_us)));
        changes.sort_by_key(|(t_us, _)| *t_us);

        let pauses = pauses(interpretation, faults, node);
        Self {
            node: node.to_string(),
            spans: spans(changes, pauses, end_us),
        }
    }

    /// Returns the node's state at `t_us`.
    #[must_use]
    pub fn at(&self, t_us: u64) -> Option<NodeDisplayState> {
        let span = self
            .spans
            .iter()
            .find(|span| span.from_us <= t_us && t_us < span.to_us);
        span.map(|span| span.state)
    }
}

/// Converts changes of the state to spans, in which the pauses take precedence.
fn spans(
    mut changes: Vec<(u64, NodeDisplayState)>,
    mut pauses: Vec<(u64, u64)>,
    end_us: u64,
) -> Vec<StateSpan> {
    let mut spans: Vec<StateSpan> = Vec::new();
    let mut add = |from_us: u64, to_us: u64, state: NodeDisplayState| {
        if from_us >= to_us {
            return;
        }
        match spans.last_mut() {
            Some(last) if last.state == state && last.to_us == from_us => last.to_us = to_us,
            _ => spans.push(StateSpan {
                from_us,
                to_us,
                state,
            }),
        }
    };

    changes.push((end_us, NodeDisplayState::Down));
    for pair in changes.windows(2) {
        let (mut from, state) = pair[0];
        let to = pair[1].0.min(end_us);
        while let Some((begin, end)) = pauses.first().copied().filter(|pause| pause.0 < to) {
            add(from, begin.max(from), state);
            add(begin.max(from), end.min(to), NodeDisplayState::Paused);
            from = end.min(to).max(from);
            if end > to {
                break;
            }
            pauses.remove(0);
        }
        add(from, to, state);
    }

    spans
}

/// Returns the intervals during which a fault or a signal from outside had paused `node`.
fn pauses(
    interpretation: &Interpretation<'_>,
    faults: &[FaultSpan],
    node: NodeId,
) -> Vec<(u64, u64)> {
    let name = node.to_string();
    let of_faults = faults.iter().filter(|fault| fault.pauses(&name));
    let mut pauses = Vec::from_iter(of_faults.map(|fault| (fault.from_us, fault.to_us)));

    let mut suspended_us = None;
    let events = interpretation.readings().iter().map(|(event, _)| event);
    for event in events.filter(|event| event.node == Some(node)) {
        match event.kind {
            LabEventKind::NodeSuspended => suspended_us = Some(event.t_us),
            LabEventKind::NodeContinued | LabEventKind::NodeExited { .. } => {
                pauses.extend(suspended_us.take().map(|from_us| (from_us, event.t_us)));
            }
            _ => {}
        }
    }
    pauses.extend(suspended_us.map(|from_us| (from_us, u64::MAX)));

    pauses.sort_unstable();
    pauses
}
