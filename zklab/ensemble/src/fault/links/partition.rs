//! Pure functions that compute which links each kind of partition blocks. Nodes are identified by
//! their network slots.

use serde::{Deserialize, Serialize};
use zkd_proto::prng::Prng;
use zklab_net::links::ForwardState;
use zklab_net::links::link::LinkFaults;

/// Delay that the `slow` style adds to a link, in microseconds.
const SLOW_STYLE_DELAY_US: u64 = 500_000;

/// How a partition treats the packets on its links.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum PartitionStyle {
    /// Packets are dropped.
    #[default]
    Drop,
    /// Packets are held, and delivered when the partition heals.
    Jam,
    /// Packets are delayed by 500 ms.
    Slow,
    /// TCP connections are reset at both ends, and then packets are dropped.
    Reset,
}

/// Whether a partition also affects client traffic.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum ClientScope {
    /// All traffic between the nodes is affected. Outside clients still reach every node.
    #[default]
    Between,
    /// Outside clients also lose access to the isolated nodes.
    Include,
    /// Only traffic on the servers' quorum and election ports is affected.
    Exclude,
}

impl PartitionStyle {
    /// Applies this style to a link, or with `Exclude` only to its server-to-server traffic.
    pub fn apply(self, clients: ClientScope, link: &mut LinkFaults) {
        let only_servers = clients == ClientScope::Exclude;
        match self {
            Self::Drop | Self::Reset if only_servers => link.cut_servers = true,
            Self::Jam if only_servers => link.jam_servers = true,
            Self::Drop | Self::Reset => link.cut = true,
            Self::Jam => link.jam = true,
            Self::Slow => link.delay_us = link.delay_us.saturating_add(SLOW_STYLE_DELAY_US),
        }
        link.reset |= self == Self::Reset;
    }

    /// Returns the port forwarding state for outside clients that the partition includes.
    #[must_use]
    pub(crate) fn forward_state(self) -> ForwardState {
        match self {
            Self::Drop | Self::Jam => ForwardState::Shut,
            Self::Slow => ForwardState::Open,
            Self::Reset => ForwardState::Broken,
        }
    }

    /// Returns the past participle that reports use for this style, such as `cut`.
    #[must_use]
    pub(crate) fn past_tense(self) -> &'static str {
        match self {
            Self::Drop => "cut",
            Self::Jam => "jammed",
            Self::Slow => "slowed",
            Self::Reset => "reset and cut",
        }
    }
}

/// Names of the partition kinds that choose their nodes themselves.
pub(crate) const PARTITION_KIND_NAMES: [&str; 7] = [
    "majority", "minority", "halves", "isolate", "leader", "bridge", "ring",
];

/// Draws the time until a flapping partition next toggles, in milliseconds. The mean is half the
/// period.
#[must_use]
pub fn draw_flap_delay_ms(period_ms: u64, prng: &mut Prng) -> u64 {
    let half = (period_ms / 2).max(1);
    half / 2 + prng.below(half + 1)
}

/// A directed link, as the network slots of its source and destination.
pub type LinkEnds = (usize, usize);

/// Slot that stands for every node that is added while a fault is active.
pub(crate) const LATER_NODE: usize = usize::MAX;

/// Returns the links to block so that a node added later is cut off like the node `model`.
pub(crate) fn later_links_like(model: usize, links: &[LinkEnds]) -> Vec<LinkEnds> {
    let peers = links.iter().filter(|(from, _)| *from == model);
    between(&[LATER_NODE], &Vec::from_iter(peers.map(|(_, to)| *to)))
}

/// Returns all links between the two groups, in both directions.
#[must_use]
pub fn between(one: &[usize], other: &[usize]) -> Vec<LinkEnds> {
    let mut links = Vec::new();
    for a in one {
        for b in other {
            if a != b {
                links.extend([(*a, *b), (*b, *a)]);
            }
        }
    }
    links
}

/// Returns all links from one group to the other.
#[must_use]
pub fn one_way(from: &[usize], to: &[usize]) -> Vec<LinkEnds> {
    let all = from.iter().flat_map(|a| to.iter().map(|b| (*a, *b)));
    all.filter(|(a, b)| a != b).collect()
}

/// Returns all links among these nodes.
#[must_use]
pub(crate) fn between_all(nodes: &[usize]) -> Vec<LinkEnds> {
    one_way(nodes, nodes)
}

/// Returns the nodes that are not in `group`.
#[must_use]
pub fn complement(nodes: &[usize], group: &[usize]) -> Vec<usize> {
    let others = nodes.iter().filter(|node| !group.contains(node));
    others.copied().collect()
}

/// Converts links between indices into `nodes` to links between the slots at those indices.
#[must_use]
pub(crate) fn map_to_slots(nodes: &[usize], links: Vec<LinkEnds>) -> Vec<LinkEnds> {
    let links = links.into_iter();
    links.map(|(a, b)| (nodes[a], nodes[b])).collect()
}

/// Draws a random half of `count` nodes, rounded down.
#[must_use]
pub fn random_half(count: usize, prng: &mut Prng) -> Vec<usize> {
    let mut nodes = shuffled(count, prng);
    nodes.truncate(count / 2);
    nodes.sort_unstable();
    nodes
}

/// Returns the links to block for two random halves that are partitioned from each other, while one
/// node reaches both.
#[must_use]
pub fn bridge_partition_links(count: usize, prng: &mut Prng) -> Vec<LinkEnds> {
    let mut nodes = shuffled(count, prng);
    nodes.pop();
    let other = nodes.split_off(nodes.len() / 2);
    between(&nodes, &other)
}

/// Returns the links to block so that every node reaches a different majority: its nearest
/// neighbors on a random ring.
#[must_use]
pub fn ring_partition_links(count: usize, prng: &mut Prng) -> Vec<LinkEnds> {
    let circle = shuffled(count, prng);
    // Each node reaches 2 * reach + 1 nodes, including itself.
    let reach = (count / 2).div_ceil(2);
    let mut links = Vec::new();
    for (a, from) in circle.iter().enumerate() {
        for (b, to) in circle.iter().enumerate() {
            let apart = a.abs_diff(b);
            if apart.min(count - apart) > reach {
                links.push((*from, *to));
            }
        }
    }
    links
}

fn shuffled(count: usize, prng: &mut Prng) -> Vec<usize> {
    let mut nodes: Vec<usize> = (0..count).collect();
    for last in (1..count).rev() {
        let other = prng.below(last as u64 + 1);
        nodes.swap(
            last,
            usize::try_from(other).expect("below the number of nodes"),
        );
    }
    nodes
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns how many nodes each node reaches, including itself.
    fn reachable(count: usize, cut: &[LinkEnds]) -> Vec<usize> {
        (0..count)
            .map(|a| count - (0..count).filter(|b| cut.contains(&(a, *b))).count())
            .collect()
    }

    #[test]
    fn every_ring_node_reaches_a_majority() {
        for count in 1..10 {
            let cut = ring_partition_links(count, &mut Prng::new(3));
            assert!(reachable(count, &cut).iter().all(|seen| *seen > count / 2));
        }
        assert_eq!(
            reachable(5, &ring_partition_links(5, &mut Prng::new(3))),
            [3; 5]
        );
        assert_eq!(ring_partition_links(5, &mut Prng::new(3)).len(), 10);
    }

    #[test]
    fn halves_and_bridge_split_evenly() {
        let half = random_half(5, &mut Prng::new(1));
        let mut halves = reachable(5, &between(&half, &complement(&[0, 1, 2, 3, 4], &half)));
        halves.sort_unstable();
        assert_eq!(halves, [2, 2, 3, 3, 3]);
        let mut bridge = reachable(5, &bridge_partition_links(5, &mut Prng::new(1)));
        bridge.sort_unstable();
        assert_eq!(bridge, [3, 3, 3, 3, 5]);
    }

    #[test]
    fn drawn_links_map_to_existing_nodes() {
        let nodes = [0, 2, 3];
        assert_eq!(complement(&nodes, &[2]), [0, 3]);
        assert_eq!(map_to_slots(&nodes, vec![(0, 1), (2, 0)]), [(0, 2), (3, 0)]);
        assert_eq!(between_all(&nodes).len(), 6);
    }

    #[test]
    fn flap_intervals_average_half_the_period() {
        let mut prng = Prng::new(9);
        let times: Vec<u64> = (0..2000)
            .map(|_| draw_flap_delay_ms(1000, &mut prng))
            .collect();
        assert!(times.iter().all(|ms| (250..=750).contains(ms)));
        let mean = times.iter().sum::<u64>() / 2000;
        assert!((480..520).contains(&mean), "{mean}");
        assert!(draw_flap_delay_ms(1, &mut prng) <= 1);
    }

    #[test]
    fn partition_can_exclude_clients() {
        for (style, clients) in [
            (PartitionStyle::Drop, ClientScope::Exclude),
            (PartitionStyle::Jam, ClientScope::Exclude),
        ] {
            let mut link = LinkFaults::default();
            style.apply(clients, &mut link);
            assert!(link.is_blocked() && !link.cut && !link.jam, "{link:?}");
        }
        let mut link = LinkFaults::default();
        PartitionStyle::Reset.apply(ClientScope::Include, &mut link);
        assert!(link.cut && link.reset);
    }

    #[test]
    fn one_way_keeps_reverse_direction_open() {
        assert_eq!(one_way(&[0], &[0, 1, 2]), [(0, 1), (0, 2)]);
        assert_eq!(between(&[0], &complement(&[0, 1, 2], &[0])).len(), 4);
        assert!(between(&[0], &[]).is_empty());
    }
}
