//! The steps that are acting on servers now.
//!
//! A signal from outside, a crash and a removal count like the faults that have the same effect.

use std::collections::BTreeMap;

use zklab_base::event::{FaultDetails, FaultKind};
use zklab_base::id::NodeId;

use crate::state::{EnsembleState, Obstacle};

/// Name of an [`ActiveStep`].
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum ActiveId {
    Fault(String),
    Signal(NodeId),
    Exit(NodeId),
    Removal(NodeId),
}

/// A step whose effect on servers has not ended.
#[derive(Clone, Debug)]
pub(crate) struct ActiveStep {
    pub(crate) step: usize,
    pub(crate) kind: FaultKind,
    nodes: Vec<NodeId>,
    pub(crate) links: Vec<String>,
    /// When the effect began, or was last switched on.
    pub(crate) from_us: u64,
}

impl ActiveStep {
    pub(crate) fn of_fault(fault: &FaultDetails, step: usize, from_us: u64) -> Self {
        Self {
            step,
            kind: fault.what,
            nodes: fault.nodes.clone(),
            links: fault.links.clone(),
            from_us,
        }
    }

    pub(crate) fn on_node(kind: FaultKind, node: NodeId, step: usize, from_us: u64) -> Self {
        Self {
            step,
            kind,
            nodes: vec![node],
            links: Vec::new(),
            from_us,
        }
    }
}

/// All active steps.
#[derive(Debug, Default)]
pub(crate) struct ActiveSteps(BTreeMap<ActiveId, ActiveStep>);

impl ActiveSteps {
    pub(crate) fn insert(&mut self, id: ActiveId, active: ActiveStep) {
        self.0.insert(id, active);
    }

    pub(crate) fn get(&mut self, id: &ActiveId) -> Option<&mut ActiveStep> {
        self.0.get_mut(id)
    }

    /// Ends an effect, and returns its step if it was active.
    pub(crate) fn end(&mut self, id: &ActiveId) -> Option<usize> {
        Some(self.0.remove(id)?.step)
    }

    /// Returns since when some step has been active, if one is.
    pub(crate) fn since_us(&self) -> Option<u64> {
        self.0.values().map(|active| active.from_us).min()
    }

    /// Returns the fault or the removal that ends the node's process.
    pub(crate) fn ending(&self, node: NodeId) -> Option<&ActiveStep> {
        let faults = (self.0.iter()).filter(|(id, _)| !matches!(id, ActiveId::Exit(_)));
        let mut faults = faults.map(|(_, active)| active);
        faults.find(|active| active.kind.ends_processes() && active.nodes.contains(&node))
    }

    /// Returns the step that keeps a server away from the leader.
    pub(crate) fn of_obstacle(&self, node: NodeId, obstacle: Obstacle) -> Option<&ActiveStep> {
        let matching = (self.0.values()).filter(|active| {
            obstacle.may_be_caused_by(node, active.kind, &active.nodes, &active.links)
        });
        // A link fault cuts a link only if it loses every packet.
        matching.max_by_key(|active| (active.kind != FaultKind::Link, active.from_us, active.step))
    }

    /// Returns the latest of the steps that keep a voter away from the leader.
    pub(crate) fn of_absent_voters(&self, state: &EnsembleState) -> Option<&ActiveStep> {
        let voters = state.nodes().into_iter();
        let voters = voters.filter(|node| state.is_voter(*node));
        let steps = voters.filter_map(|node| self.of_obstacle(node, state.obstacle(node)?));
        steps.max_by_key(|active| (active.from_us, active.step))
    }
}
