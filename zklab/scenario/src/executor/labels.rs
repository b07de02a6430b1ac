//! Assigns the labels of a run, such as `leader@A`, to nodes and applications.
//!
//! Invariant: no target has two labels. A role takes precedence over an earlier assignment: if a run
//! elects another leader than the steps assume, the two nodes exchange their labels.

use std::collections::BTreeMap;

use zklab_base::event::Role;
use zklab_base::id::{NodeId, VotingRole};
use zklab_ensemble::cluster::status::{NodeState, NodeStatus};
use zklab_ensemble::fault::label::Label;

/// The targets of the labels that the steps have used so far.
#[derive(Debug, Default)]
pub(super) struct LabelTable {
    nodes: BTreeMap<String, NodeId>,
    /// An application that is not listed has its own name as its label.
    apps: BTreeMap<String, String>,
    /// The application that the last `wait owner` step found, by path.
    awaited_owners: BTreeMap<String, String>,
}

impl LabelTable {
    /// Returns the target of each label among a step's names, or `None` if no node fits one of them.
    pub(crate) fn resolve(
        &mut self,
        names: &[String],
        apps: &[String],
        nodes: &[NodeStatus],
        leader: Option<NodeId>,
    ) -> Option<BTreeMap<String, String>> {
        // The leader comes first, because it may take its node from another label of this action.
        let mut labels = Vec::from_iter(names.iter().filter_map(|name| Label::parse(name, apps)));
        labels.sort_by_key(|label| !matches!(label, Label::Node(_, Some(Role::Leader))));

        let mut chosen = BTreeMap::new();
        for label in labels {
            let Label::Node(name, role) = label else {
                continue;
            };
            let is_free = |node: &&NodeStatus| {
                chosen
                    .iter()
                    .all(|(other, id)| *other == name || *id != node.id)
            };
            let candidates = Vec::from_iter(nodes.iter().filter(is_free));
            let node = self.choose(name, role, &candidates, leader)?;
            assign(&mut self.nodes, name, node);
            chosen.insert(name, node);
        }

        let target_of = |text: &str| match Label::parse(text, apps)? {
            Label::Node(name, _) => chosen.get(name).map(NodeId::to_string),
            Label::App(name) => Some(self.app(name)),
        };
        let targets = names
            .iter()
            .filter_map(|name| Some((name.clone(), target_of(name)?)));
        Some(targets.collect())
    }

    /// Returns the application that has this label.
    pub(crate) fn app(&self, label: &str) -> String {
        self.apps
            .get(label)
            .map_or(label, String::as_str)
            .to_owned()
    }

    /// Returns the label's node if that fits the role, and otherwise the best other voter.
    fn choose(
        &self,
        name: &str,
        role: Option<Role>,
        nodes: &[&NodeStatus],
        leader: Option<NodeId>,
    ) -> Option<NodeId> {
        let fits = |node: &&&NodeStatus| match role {
            _ if node.membership != VotingRole::Voter => false,
            Some(Role::Leader) => Some(node.id) == leader,
            Some(_) => Some(node.id) != leader && node.state != NodeState::Down,
            None => true,
        };
        let best = nodes.iter().filter(fits).min_by_key(|node| {
            let is_other = self.nodes.get(name) != Some(&node.id);
            let has_label = self.nodes.values().any(|id| *id == node.id);
            let follows = node.role == Some(Role::Follower) && !node.is_stale();
            (
                is_other,
                has_label,
                node.is_leader(),
                follows != role.is_some(),
            )
        });
        best.map(|node| node.id)
    }

    /// Records the owner that a `wait owner` step has found, and gives it the label. Returns false
    /// if the previous such step has found the same one.
    pub(super) fn accept_owner(&mut self, path: &str, app: &str, label: Option<&str>) -> bool {
        let previous = self.awaited_owners.insert(path.to_owned(), app.to_owned());
        if previous.as_deref() == Some(app) {
            return false;
        }

        if let Some(label) = label {
            for name in [label, app] {
                self.apps
                    .entry(name.to_owned())
                    .or_insert_with(|| name.to_owned());
            }
            assign(&mut self.apps, label, app.to_owned());
        }
        true
    }
}

/// Gives a label to a target. The target's previous label gets the label's previous target.
fn assign<T: PartialEq>(targets: &mut BTreeMap<String, T>, label: &str, target: T) {
    let previous_target = targets.remove(label);
    let previous_label = targets.iter().find(|(_, other)| **other == target);
    if let Some(previous_label) = previous_label.map(|(name, _)| name.clone()) {
        targets.remove(&previous_label);
        targets.extend(previous_target.map(|other| (previous_label, other)));
    }
    targets.insert(label.to_owned(), target);
}

#[cfg(test)]
mod tests {
    use zkd_proto::prng::Prng;
    use zklab_ensemble::fault::label::replace_names;

    use super::*;

    fn resolve(table: &mut LabelTable, action: &str, leader: u64) -> String {
        let node = |number| {
            let role = if number == leader {
                "leader"
            } else {
                "follower"
            };
            let value = serde_json::json!({
                "id": format!("n{number}"), "state": "serving", "role": role, "membership": "voter", "addr": "",
            });
            serde_json::from_value(value).unwrap()
        };
        let apps = ["a", "b", "c"].map(str::to_owned);
        let leader = NodeId::of_sid(leader.cast_signed());
        let names = Vec::from_iter(action.split([' ', ':']).map(str::to_owned));
        let targets = table
            .resolve(&names, &apps, &[1, 2, 3].map(node), leader)
            .unwrap();
        replace_names(action, |name| targets.get(name).cloned())
    }

    #[test]
    fn labels_fit_their_roles_and_stay_on_distinct_nodes() {
        for seed in 0..50 {
            let mut prng = Prng::new(seed);
            let mut table = LabelTable::default();
            for _ in 0..8 {
                let mut labels = ["A", "B", "C"];
                labels.rotate_left(usize::try_from(prng.below(3)).unwrap());
                let [first, second, third] = labels;
                let leader = 1 + prng.below(3);

                let named = resolve(
                    &mut table,
                    &format!("follower@{first}:leader@{second}"),
                    leader,
                );
                assert_eq!(named.find(&format!("n{leader}")), Some(3), "{named}");

                let later = 1 + prng.below(3);
                assert_eq!(
                    resolve(&mut table, &format!("@{first}:@{second}"), later),
                    named
                );
                assert!(!named.contains(&resolve(&mut table, &format!("@{third}"), later)));
            }
        }
    }

    #[test]
    fn applications_exchange_their_labels_with_each_new_owner() {
        let mut table = LabelTable::default();
        assert!(table.accept_owner("/l", "b", Some("a")));
        assert_eq!(resolve(&mut table, "@a @b @c", 1), "b a c");

        assert!(!table.accept_owner("/l", "b", Some("b")));
        assert!(table.accept_owner("/l", "c", Some("b")));
        assert_eq!(resolve(&mut table, "@a @b @c", 1), "b c a");
    }
}
