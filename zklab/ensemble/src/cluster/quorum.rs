//! The rule for the quorum that every status uses: the voters that follow the current leader and
//! can reach it.
//!
//! A server reports its old role until a timeout expires, so its own report is not enough.

use zklab_base::id::{NodeId, VotingRole};
use zklab_net::links::link::LinkFaults;

use super::Ensemble;
use super::status::{NodeState, NodeStatus};

/// Returns the number of voters in the leader's quorum, and adds a note to each server that reports
/// a role that it cannot fill. `obstacle` returns what separates a learner from the leader.
pub(super) fn count_and_mark(
    nodes: &mut [NodeStatus],
    leader: Option<NodeId>,
    need: usize,
    obstacle: impl Fn(&NodeStatus, &NodeStatus) -> Option<String>,
) -> usize {
    let leader = nodes.iter().find(|node| Some(node.id) == leader).cloned();
    let mut have = usize::from(leader.is_some());
    for node in nodes.iter_mut() {
        let Some(role) = node.role.filter(|role| !role.leads()) else {
            continue;
        };
        let reason = match &leader {
            Some(leader) => obstacle(node, leader),
            None => Some("no leader responds".to_owned()),
        };
        match reason {
            Some(reason) => node.note = Some(format!("stale {role}: {reason}")),
            None => have += usize::from(node.membership == VotingRole::Voter),
        }
    }

    for node in nodes
        .iter_mut()
        .filter(|node| have < need && node.note.is_none())
    {
        node.note = node
            .role
            .map(|role| format!("stale {role}: its side has no quorum"));
    }
    have
}

/// Returns what separates a serving learner from the leader, if anything does.
pub(super) fn find_obstacle(
    lab: &Ensemble,
    node: &NodeStatus,
    leader: &NodeStatus,
) -> Option<String> {
    let one = node.id.index();
    let other = leader.id.index();
    let is_cut = lab.net.links().is_some_and(|emulator| {
        let matrix = emulator.matrix();
        let links = [matrix.link(one, other), matrix.link(other, one)];
        links.into_iter().any(LinkFaults::separates_servers)
    });
    if is_cut {
        return Some(format!("cut off from the leader {}", leader.id));
    }

    if node.epoch < leader.epoch {
        return Some(format!(
            "has not joined the epoch of the leader {}",
            leader.id
        ));
    }

    // A learner that has started to serve since then uses a new connection.
    let since_us = lab.reported_state(node.id).serving_us;
    let fault = lab.fault_blocking_connection([node.id, leader.id], since_us)?;
    Some(format!(
        "{fault} blocks its connection to the leader {}",
        leader.id
    ))
}

impl NodeStatus {
    /// Returns true if the server reports a role, but is not part of a working ensemble.
    #[must_use]
    pub fn is_stale(&self) -> bool {
        self.state == NodeState::Serving && self.note.is_some()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn node(number: u8, role: &str) -> NodeStatus {
        let membership = if role == "observer" {
            VotingRole::Observer
        } else {
            VotingRole::Voter
        };
        let value = serde_json::json!({
            "id": NodeId(number), "state": "serving", "role": role, "membership": membership, "addr": "",
        });
        serde_json::from_value(value).unwrap()
    }

    #[test]
    fn every_split_counts_the_voters_on_the_side_of_the_leader() {
        let roles = [
            "leader", "follower", "follower", "follower", "follower", "observer",
        ];
        for cut_off in (0..64_u32).step_by(2) {
            let mut nodes = Vec::from_iter((1..).zip(roles).map(|(id, role)| node(id, role)));
            let is_cut = |node: &NodeStatus| cut_off >> node.id.index() & 1 == 1;
            let have = count_and_mark(&mut nodes, Some(NodeId(1)), 3, |node, _| {
                is_cut(node).then(String::new)
            });
            assert_eq!(have, 5 - (cut_off & 0b1_1111).count_ones() as usize);
            assert!(
                nodes
                    .iter()
                    .all(|node| node.is_stale() == (is_cut(node) || have < 3))
            );
        }
    }

    #[test]
    fn followers_without_a_leader_are_no_quorum() {
        let mut nodes = [node(1, "follower"), node(2, "follower")];
        assert_eq!(count_and_mark(&mut nodes, None, 2, |_, _| None), 0);
        assert!(nodes.iter().all(NodeStatus::is_stale));
    }
}
