//! Resolves selectors to pods and links from the nodes' current roles, or else statically.

use std::time::Duration;

use serde_json::{Value, json};
use zklab_base::id::NodeId;
use zklab_ensemble::cluster::select;
use zklab_ensemble::fault::links::partition::{self, LinkEnds};

use super::WorkflowBuilder;

/// Description of the Kubernetes deployment that a Workflow targets.
#[derive(Clone, Debug)]
pub struct KubernetesTarget {
    /// Namespace of the StatefulSet.
    pub namespace: String,
    /// Name of the StatefulSet. Its pods are named `NAME-ORDINAL`.
    pub stateful_set: String,
    /// Ordinal of the pod that corresponds to n1.
    pub first_ordinal: u16,
    /// Name of the server's container.
    pub container: String,
    /// Mount path of the volume that holds the transaction log.
    pub volume: String,
    /// The `tickTime` of the servers in the cluster.
    pub tick: Duration,
    /// The node that is assumed to be the leader.
    pub leader: Option<NodeId>,
}

impl KubernetesTarget {
    pub(super) fn selector(&self, pods: &[usize]) -> Value {
        let first = usize::from(self.first_ordinal);
        let name = |place| format!("{}-{}", self.stateful_set, first + place);
        json!({"pods": {&self.namespace: pods.iter().map(name).collect::<Vec<_>>()}})
    }
}

impl WorkflowBuilder<'_> {
    pub(super) fn all_pods(&self) -> Vec<usize> {
        (0..self.plan.total_nodes().into()).collect()
    }

    pub(super) fn pods(&mut self, selectors: &str) -> Result<Vec<usize>, String> {
        let mut places = Vec::new();
        for word in selectors.split(',').map(str::trim) {
            let named = self.resolve_selector(word)?;
            if named.is_empty()
                || named
                    .iter()
                    .any(|place| *place >= self.plan.total_nodes().into())
            {
                return Err(format!("{word} is not a pod of the StatefulSet"));
            }
            places.extend(named);
        }
        places.sort_unstable();
        places.dedup();
        Ok(places)
    }

    fn resolve_selector(&mut self, selector: &str) -> Result<Vec<usize>, String> {
        if let Some(status) = self.status.filter(|_| select::is_node_selector(selector)) {
            let nodes = select::nodes(status, &[selector.to_owned()]);
            let nodes = nodes.map_err(|failure| failure.cause)?;
            return Ok(nodes.into_iter().map(NodeId::index).collect());
        }

        if let Some(number) = select::parse_site(selector) {
            let sites = self.plan.sites(self.plan.total_nodes());
            let sites = sites.map_err(|failure| failure.cause)?;
            let nodes = select::nodes_of_site(&sites, number).map_err(|failure| failure.cause)?;
            return Ok(nodes.iter().copied().map(NodeId::index).collect());
        }

        let all = self.all_pods();
        let (voters, observers) = all.split_at(self.plan.lab.nodes.into());
        let (role, index) = selector.split_once('[').unwrap_or((selector, ""));
        let pods = match (role, selector.parse::<NodeId>()) {
            (_, Ok(id)) => vec![id.index()],
            _ if !select::is_node_selector(selector) => Vec::new(),
            ("all", _) => all,
            ("any", _) => vec![0],
            ("observer" | "observers", _) => observers.to_vec(),
            _ => {
                let unknown = "Chaos Mesh cannot look up the leader; specify it with --leader NODE";
                let leader = self.cluster.leader.ok_or(unknown)?;
                self.note_difference(&format!(
                    "{leader} is assumed to be the leader when this step runs"
                ));

                let leader = [leader.index()];
                let followers = partition::complement(voters, &leader);
                let first = |count| {
                    followers
                        .iter()
                        .chain(&leader)
                        .copied()
                        .take(count)
                        .collect()
                };
                match role {
                    "leader" => leader.to_vec(),
                    "not-leader" => partition::complement(&all, &leader),
                    "any-follower" => first(followers.len().min(1)),
                    "minority" => first(followers.len() / 2),
                    "majority" => first(voters.len() / 2 + 1),
                    _ => followers,
                }
            }
        };

        Ok(match index.trim_end_matches(']').parse::<usize>() {
            Ok(index) => Vec::from_iter(pods.get(index).copied()),
            Err(_) => pods,
        })
    }

    pub(super) fn links(&mut self, selectors: &[String]) -> Result<Vec<LinkEnds>, String> {
        let mut links = Vec::new();
        for word in selectors {
            let (one, other) = word.split_once(['>', ':']).unwrap_or((word, "all"));
            let (one, other) = (self.pods(one)?, self.pods(other)?);
            links.extend(match word.contains('>') {
                true => partition::one_way(&one, &other),
                false => partition::between(&one, &other),
            });
        }
        Ok(links)
    }

    /// Returns the links that a partition blocks.
    pub(super) fn partition_links(
        &mut self,
        kind: &str,
        rest: &[String],
    ) -> Result<Vec<LinkEnds>, String> {
        let all = self.all_pods();
        let group = match kind {
            "bridge" => return Ok(partition::bridge_partition_links(all.len(), &mut self.prng)),
            "ring" => return Ok(partition::ring_partition_links(all.len(), &mut self.prng)),
            "halves" => partition::random_half(all.len(), &mut self.prng),
            "majority" => self.pods("minority")?,
            "minority" => [self.pods("leader")?, self.pods("minority")?.split_off(1)].concat(),
            "leader" => self.pods("leader")?,
            _ if rest.concat().contains(['>', ':']) => return self.links(rest),
            _ => self.pods(&rest.join(","))?,
        };
        Ok(partition::between(
            &group,
            &partition::complement(&all, &group),
        ))
    }
}
