//! Reads all events of a run at once, and answers what only later events show.

use std::collections::{BTreeMap, BTreeSet};

use zklab_base::event::{LabEvent, LabEventKind};
use zklab_base::id::NodeId;

use crate::sources::Reading;
use crate::state::EnsembleState;
use crate::transition::Transition;

/// One process of a server.
#[derive(Clone, Copy, Debug)]
struct Process {
    /// The start of the process, or else the time of its first report.
    from_us: u64,
    has_feed: bool,
}

/// The events of a run, each with its [`Reading`].
#[derive(Debug, Default)]
pub struct Interpretation<'e> {
    readings: Vec<(&'e LabEvent, Reading)>,
    /// The processes of each server, in the order of their starts.
    processes: BTreeMap<NodeId, Vec<Process>>,
    /// The leaders that have reported their election in their feed, each with its epoch.
    reported_elections: BTreeSet<(NodeId, i64)>,
}

impl<'e> Interpretation<'e> {
    /// Interprets events that are in the order of their times.
    pub fn of(events: &'e [LabEvent]) -> Self {
        let mut state = EnsembleState::default();
        let mut interpretation = Self::default();
        for event in events {
            interpretation.add(event, state.observe(event));
        }
        interpretation
    }

    fn add(&mut self, event: &'e LabEvent, reading: Reading) {
        self.readings.push((event, reading));
        let Some(node) = event.node else {
            return;
        };

        let processes = self.processes.entry(node).or_default();
        let is_start = matches!(event.kind, LabEventKind::NodeSpawned { .. });
        if is_start || processes.is_empty() && (reading.has_feed || reading.transition.is_some()) {
            processes.push(Process {
                from_us: event.t_us,
                has_feed: false,
            });
        }
        if let Some(process) = processes.last_mut() {
            process.has_feed = reading.has_feed;
        }

        if let LabEventKind::LeaderElected { epoch } = event.kind
            && reading.is_own_report()
        {
            self.reported_elections.insert((node, epoch));
        }
    }

    /// Returns the events with their readings, in the order of their times.
    pub fn readings(&self) -> &[(&'e LabEvent, Reading)] {
        &self.readings
    }

    /// Returns the transitions of all servers, in the order of their times.
    pub fn transitions(&self) -> impl Iterator<Item = &Transition> {
        (self.readings.iter()).filter_map(|(_, reading)| reading.transition.as_ref())
    }

    /// Returns true if the process that a server had at `t_us` has a feed. The first process stands
    /// for the time before it.
    pub fn has_feed_at(&self, node: NodeId, t_us: u64) -> bool {
        let processes = self.processes_of(node);
        let started = processes.partition_point(|process| process.from_us <= t_us);
        (processes.get(started.saturating_sub(1))).is_some_and(|process| process.has_feed)
    }

    /// Returns true if any process of a server has a feed.
    pub fn has_ever_had_feed(&self, node: NodeId) -> bool {
        (self.processes_of(node).iter()).any(|process| process.has_feed)
    }

    fn processes_of(&self, node: NodeId) -> &[Process] {
        self.processes.get(&node).map_or(&[], Vec::as_slice)
    }

    /// Returns false if another source reports the same election or learner synchronization better.
    ///
    /// A leader's own report is exact, but the leader can be killed before it sends one.
    pub fn is_best_report(&self, event: &LabEvent, reading: &Reading) -> bool {
        match (&event.kind, event.node) {
            (LabEventKind::LeaderElected { epoch }, Some(node)) => {
                reading.is_own_report() || !self.reported_elections.contains(&(node, *epoch))
            }
            (LabEventKind::Sync { .. }, _) => {
                reading.is_best_for_sync() && !event.is_learners_own_sync()
            }
            _ => true,
        }
    }
}
