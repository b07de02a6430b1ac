//! Finds the step under which a finding is listed: one that has hit the servers concerned.
//!
//! A signal from outside, a crash and a removal count like the faults that have the same effect.

use std::collections::BTreeMap;

use zklab_base::event::fault_kind::FaultGroup;
use zklab_base::event::{FaultDetails, FaultKind};
use zklab_base::id::NodeId;

use super::state::{EnsembleState, Obstacle, parse_link};

/// Name of a [`Cause`].
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum CauseId {
    Fault(String),
    Signal(NodeId),
    Exit(NodeId),
    Removal(NodeId),
}

/// Something that is acting on servers, or from which they have not recovered yet.
#[derive(Clone, Debug)]
pub(super) struct Cause {
    pub(super) step: usize,
    pub(super) kind: FaultKind,
    nodes: Vec<NodeId>,
    pub(super) links: Vec<String>,
    /// When the cause began, or was last switched on.
    pub(super) from_us: u64,
    pub(super) is_active: bool,
}

impl Cause {
    pub(super) fn of_fault(fault: &FaultDetails, step: usize, from_us: u64) -> Self {
        Self {
            step,
            kind: fault.what,
            nodes: fault.nodes.clone(),
            links: fault.links.clone(),
            from_us,
            is_active: true,
        }
    }

    pub(super) fn on_node(kind: FaultKind, node: NodeId, step: usize, from_us: u64) -> Self {
        Self {
            step,
            kind,
            nodes: vec![node],
            links: Vec::new(),
            from_us,
            is_active: true,
        }
    }

    /// Returns true if the cause acts on a server, on its leader, or on a link between them. For
    /// the leader itself, any of its links to a server counts, and so does the disk of a learner.
    fn hits(&self, node: NodeId, leader: NodeId) -> bool {
        match self.kind.group() {
            FaultGroup::Client => false,
            FaultGroup::Disk if node == leader => true,
            FaultGroup::Network if !self.links.is_empty() => {
                let mut links = self.links.iter().filter_map(|name| parse_link(name));
                links.any(|(from, to)| [node, leader].iter().all(|end| [from, to].contains(end)))
            }
            _ => self.nodes.contains(&node) || self.nodes.contains(&leader),
        }
    }

    /// Returns a key by which the more likely of two causes is the greater. `suspect` is the group
    /// that fits the observation better than a later fault of another group does.
    fn rank(&self, suspect: FaultGroup) -> impl Ord + use<> {
        let is_likely = self.kind != FaultKind::Clock;
        let is_certain = self.kind.is_of_process();
        let is_suspect = self.kind.group() == suspect;
        (
            is_likely,
            self.is_active,
            is_certain,
            is_suspect,
            self.from_us,
            self.step,
        )
    }
}

/// The causes that can explain a new finding.
#[derive(Debug, Default)]
pub(super) struct Causes(BTreeMap<CauseId, Cause>);

impl Causes {
    pub(super) fn insert(&mut self, id: CauseId, cause: Cause) {
        self.0.insert(id, cause);
    }

    /// Returns a cause that has not ended.
    pub(super) fn active(&mut self, id: &CauseId) -> Option<&mut Cause> {
        self.0.get_mut(id).filter(|cause| cause.is_active)
    }

    /// Ends a cause, and returns its step if it was active.
    pub(super) fn end(&mut self, id: &CauseId) -> Option<usize> {
        let cause = self.active(id)?;
        cause.is_active = false;
        Some(cause.step)
    }

    /// Forgets the causes that have ended, because the servers have recovered.
    pub(super) fn forget_ended(&mut self) {
        self.0.retain(|_, cause| cause.is_active);
    }

    pub(super) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    pub(super) fn of_step(&self, step: usize) -> Option<&Cause> {
        self.0.values().find(|cause| cause.step == step)
    }

    /// Returns an active fault or removal that ends the node's process.
    pub(super) fn ending(&self, node: NodeId) -> Option<&Cause> {
        let faults = (self.0.iter()).filter(|(id, _)| !matches!(id, CauseId::Exit(_)));
        faults.map(|(_, cause)| cause).find(|cause| {
            cause.is_active && cause.kind.ends_processes() && cause.nodes.contains(&node)
        })
    }

    /// Returns what keeps a server away from the leader.
    pub(super) fn of_obstacle(&self, node: NodeId, obstacle: Obstacle) -> Option<&Cause> {
        let matching = self.0.values().filter(|cause| {
            cause.is_active
                && obstacle.may_be_caused_by(node, cause.kind, &cause.nodes, &cause.links)
        });
        // Most link faults let packets through.
        matching.max_by_key(|cause| {
            (
                cause.kind != FaultKind::Link,
                cause.rank(FaultGroup::Network),
            )
        })
    }

    /// Returns the latest of the causes that keep a voter away from the leader.
    pub(super) fn of_absent_voters(&self, state: &EnsembleState) -> Option<&Cause> {
        let voters = state.nodes().into_iter();
        let voters = voters.filter(|node| state.is_voter(*node));
        let causes = voters.filter_map(|node| self.of_obstacle(node, state.obstacle(node)?));
        causes.max_by_key(|cause| (cause.from_us, cause.step))
    }

    /// Returns the most likely of the faults that can have silenced a follower's link.
    pub(super) fn of_silence(&self, state: &EnsembleState) -> Option<&Cause> {
        let leader = state.leader()?;
        let matching = self.0.values().filter(|cause| {
            matches!(cause.kind.group(), FaultGroup::Network | FaultGroup::Disk)
                && state.silent_nodes().any(|node| cause.hits(node, leader))
        });
        matching.max_by_key(|cause| cause.rank(FaultGroup::Network))
    }

    /// Returns the most likely of the causes that have hit a server or its leader.
    pub(super) fn hitting(&self, node: NodeId, leader: Option<NodeId>) -> Option<&Cause> {
        let leader = leader.unwrap_or(node);
        let matching = self.0.values().filter(|cause| cause.hits(node, leader));
        matching.max_by_key(|cause| cause.rank(FaultGroup::Disk))
    }

    /// Returns the most likely of the disk faults on a server.
    pub(super) fn on_disk_of(&self, node: NodeId) -> Option<&Cause> {
        let matching = (self.0.values())
            .filter(|cause| cause.kind.group() == FaultGroup::Disk && cause.nodes.contains(&node));
        matching.max_by_key(|cause| cause.rank(FaultGroup::Disk))
    }
}
