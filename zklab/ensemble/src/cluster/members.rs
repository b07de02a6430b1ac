//! The current set of nodes. Nodes can be added and removed while the lab runs, so callers iterate
//! over an immutable snapshot.

use std::sync::{Arc, Mutex};

use zklab_base::id::NodeId;

use super::Ensemble;
use crate::node::{NodeSpec, ServerKind, Settings};

/// The nodes of a lab.
#[derive(Debug)]
pub(super) struct LabNodes(Mutex<MemberList>);

#[derive(Debug)]
struct MemberList {
    /// The current nodes, sorted by id.
    current: Arc<Vec<NodeSpec>>,
    /// Removed nodes, which operations still in flight may look up.
    removed: Vec<NodeSpec>,
    /// Whether all initial nodes ran a server that is known to support `reconfig`.
    can_reconfigure: bool,
}

impl LabNodes {
    pub(super) fn new(nodes: Vec<NodeSpec>) -> Self {
        let default_zkd = ServerKind::find(None).ok();
        let is_known = |node: &NodeSpec| {
            matches!(node.server, ServerKind::Apache(_))
                || Some(&node.server) == default_zkd.as_ref()
        };
        Self(Mutex::new(MemberList {
            can_reconfigure: nodes.iter().all(is_known),
            current: Arc::new(nodes),
            removed: Vec::new(),
        }))
    }

    fn with<T>(&self, work: impl FnOnce(&mut MemberList) -> T) -> T {
        work(
            &mut self
                .0
                .lock()
                .expect("the member list mutex is not poisoned"),
        )
    }
}

impl Ensemble {
    /// Returns the current nodes, sorted by id.
    #[must_use]
    pub fn nodes(&self) -> Arc<Vec<NodeSpec>> {
        self.members.with(|state| Arc::clone(&state.current))
    }

    /// Returns true if the lab changes membership with `reconfig`, which a custom server build may
    /// not support.
    #[must_use]
    pub(crate) fn uses_reconfig(&self) -> bool {
        !self.any_node_has(|settings| !self.allows_reconfig(settings))
    }

    /// Returns true if the lab may send `reconfig` to a server with these settings. An identity that
    /// the user has given stands for a super user of the user's own.
    pub(super) fn allows_reconfig(&self, settings: &Settings) -> bool {
        (settings.allows_lab_super_user() || !settings.auth.is_empty())
            && settings
                .reconfig_enabled()
                .unwrap_or_else(|| self.members.with(|state| state.can_reconfigure))
    }

    /// Returns the ids of the current nodes, sorted.
    #[must_use]
    pub fn ids(&self) -> Vec<NodeId> {
        self.nodes().iter().map(|node| node.id).collect()
    }

    /// Returns the network slots of the current nodes, sorted.
    #[must_use]
    pub(crate) fn slots(&self) -> Vec<usize> {
        self.nodes().iter().map(|node| node.id.index()).collect()
    }

    /// Returns true if the node is currently part of the lab.
    #[must_use]
    pub fn has_node(&self, id: NodeId) -> bool {
        self.nodes().iter().any(|node| node.id == id)
    }

    /// Returns the node's spec, even if the node has been removed.
    ///
    /// # Panics
    /// Panics if the lab never had this node. Names from the user are validated in `select`.
    #[must_use]
    pub fn node(&self, id: NodeId) -> NodeSpec {
        let found = self.members.with(|state| {
            let mut all = state.current.iter().chain(state.removed.iter().rev());
            all.find(|node| node.id == id).cloned()
        });
        found.expect("node names are validated on input")
    }

    /// Returns the ids of the voters.
    #[must_use]
    pub fn voters(&self) -> Vec<NodeId> {
        let nodes = self.nodes();
        let voters = nodes.iter().filter(|node| node.is_voter());
        voters.map(|node| node.id).collect()
    }

    /// Returns the number of voters needed for a quorum.
    #[must_use]
    pub fn quorum_size(&self) -> usize {
        self.voters().len() / 2 + 1
    }

    /// Returns the id for a new node, or `None` if all ids are in use.
    ///
    /// The id is one above the highest ever used, so that names are not reused. Once the maximum
    /// has been reached, it is the lowest free id.
    #[must_use]
    pub fn next_id(&self) -> Option<NodeId> {
        self.members.with(|state| {
            let ids = |nodes: &[NodeSpec]| nodes.iter().map(|node| node.id).collect::<Vec<_>>();
            next_id(&ids(&state.current), &ids(&state.removed))
        })
    }

    /// Adds a node to the lab without starting it.
    pub(crate) fn add_node(&self, node: NodeSpec) {
        self.members.with(|state| {
            let nodes = Arc::make_mut(&mut state.current);
            nodes.push(node);
            nodes.sort_by_key(|node| node.id);
        });
    }

    /// Removes a node from the lab. Its process must have exited.
    pub fn remove_node(&self, id: NodeId) {
        self.members.with(|state| {
            let nodes = Arc::make_mut(&mut state.current);
            let gone = nodes.extract_if(.., |node| node.id == id);
            state.removed.extend(gone);
        });
        self.forget_removed_node(id);
    }
}

fn next_id(taken: &[NodeId], former: &[NodeId]) -> Option<NodeId> {
    let ever = taken.iter().chain(former);
    let highest = ever.max().map_or(0, |id| id.0);
    let mut numbers = (1..=NodeId::MAX).map(NodeId);
    if highest < NodeId::MAX {
        return Some(NodeId(highest + 1));
    }
    numbers.find(|id| !taken.contains(id))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn reuses_id_only_after_maximum_is_reached() {
        assert_eq!(next_id(&[], &[]), Some(NodeId(1)));
        assert_eq!(next_id(&[NodeId(1), NodeId(3)], &[]), Some(NodeId(4)));
        assert_eq!(next_id(&[NodeId(1)], &[NodeId(3)]), Some(NodeId(4)));
        let mut all: Vec<NodeId> = (1..=NodeId::MAX).map(NodeId).collect();
        assert_eq!(next_id(&all, &[]), None);
        all.remove(6);
        assert_eq!(next_id(&all, &[NodeId(250)]), Some(NodeId(7)));
    }
}
