//! Invariant checks of the Zab simulation.

use super::{Role, Sim};
use crate::ids::ConnId;

impl Sim {
    /// Checks that the leader's tree and the committed history agree on their common prefix, and
    /// records new commits.
    pub(super) fn check_leader(&mut self, index: usize) {
        let tree = &self.nodes[index].tree;
        let shared = tree.len().min(self.committed.len());
        assert_eq!(
            tree[..shared],
            self.committed[..shared],
            "leader {} differs from the committed history",
            self.nodes[index].sid
        );
        if tree.len() > self.committed.len() {
            self.committed.clone_from(tree);
        }
    }

    /// Checks that after a `sync` request, a client sees everything that any leader committed
    /// before it.
    pub(super) fn check_sync(&mut self, index: usize, conn: ConnId) {
        let (seen, before) = (self.nodes[index].tree.len(), self.syncs[&conn]);
        assert!(
            seen >= before,
            "leader {} completed a sync with {seen} txns; {before} were committed when it arrived",
            self.nodes[index].sid
        );
        self.synced += 1;
    }

    /// Checks that a serving learner has applied only committed transactions.
    pub(super) fn check_prefix(&self, index: usize) {
        let tree = &self.nodes[index].tree;
        assert!(
            self.committed.starts_with(tree),
            "learner {} shows {tree:?}, committed is {:?}",
            self.nodes[index].sid,
            self.committed
        );
    }

    /// Runs without faults until all servers have the same history. Panics if they never converge.
    pub(super) fn converge(&mut self) {
        for round in 1..200 {
            self.run(400, false);
            // A server that has accepted a later epoch than the leader's may be able to join only
            // after an election, so force one periodically.
            if round % 20 == 0 {
                (0..self.nodes.len()).for_each(|node| self.step_down(node));
            }
            let done = self.nodes.iter().all(|node| node.tree == self.committed)
                && self.nodes.iter().all(|node| match &node.role {
                    Role::Leading(leader) => leader.is_established(),
                    Role::Learning(..) => true,
                    _ => false,
                });
            if done && self.links.len() == self.nodes.len() - 1 {
                return;
            }
        }
        for node in &self.nodes {
            let role = match &node.role {
                Role::Down => "down".to_owned(),
                Role::Looking(history) => format!("LOOKING with {history:?}"),
                Role::Reloading => "reloads".to_owned(),
                Role::Leading(leader) => {
                    format!("leads {}: {:?}", leader.epoch(), leader.learners())
                }
                Role::Learning(learner, link) => {
                    format!("follows epoch {} on {link:?}", learner.epoch())
                }
            };
            eprintln!("server {} {role}; {} txns", node.sid, node.tree.len());
        }
        panic!(
            "the servers did not converge: {} txns, {} links",
            self.committed.len(),
            self.links.len()
        );
    }
}
