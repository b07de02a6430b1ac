//! The effective settings of a lab's links over time, whether a profile or a fault has set them.

use std::collections::{BTreeMap, VecDeque};

use serde::{Deserialize, Serialize};
use zklab_base::id::NodeId;
use zklab_net::links::ForwardState;
use zklab_net::links::link::LinkFaults;
use zklab_net::links::matrix::{HOST_CLIENTS_ENDPOINT, LinkMatrix};

use super::partition::LinkEnds;

/// Maximum number of states kept. The oldest are evicted first.
const STATES_MAX: usize = 20_000;

/// Settings of all links between the servers and the lab's own clients.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct LinkState {
    /// When the links got these settings, in microseconds.
    pub t_us: u64,
    /// Each distinct setting with the directed links that have it, given by the indexes of their
    /// endpoints. Other links have none. Of two entries for one link, the later applies.
    pub settings: Vec<(LinkFaults, Vec<LinkEnds>)>,
}

/// The recent states, with times on the monotonic clock.
#[derive(Debug, Default)]
pub(super) struct LinkHistory(VecDeque<LinkState>);

impl LinkHistory {
    /// Records the state of the links, and of the ports that forward the clients to the nodes.
    pub(super) fn record(
        &mut self,
        t_us: u64,
        matrix: &LinkMatrix,
        ports: &BTreeMap<NodeId, ForwardState>,
    ) {
        let mut settings: Vec<(LinkFaults, Vec<LinkEnds>)> = Vec::new();
        for (from, to) in matrix.pairs() {
            let link = matrix.link(from, to);
            let is_of_application = from.max(to) > HOST_CLIENTS_ENDPOINT;
            if is_of_application || link.is_fault_free() {
                continue;
            }
            match settings.iter_mut().find(|(known, _)| known == link) {
                Some((_, links)) => links.push((from, to)),
                None => settings.push((*link, vec![(from, to)])),
            }
        }

        let cut = LinkFaults {
            cut: true,
            ..LinkFaults::default()
        };
        for (node, state) in ports {
            if *state != ForwardState::Open {
                settings.push((cut, vec![(HOST_CLIENTS_ENDPOINT, node.index())]));
            }
        }

        if self.0.len() == STATES_MAX {
            self.0.pop_front();
        }
        self.0.push_back(LinkState { t_us, settings });
    }

    /// Returns the state at `origin_us` and the later ones, with times relative to it.
    pub(super) fn since(&self, origin_us: u64) -> Vec<LinkState> {
        let earlier = self.0.partition_point(|state| state.t_us <= origin_us);
        let mut states = Vec::from_iter(self.0.range(earlier.saturating_sub(1)..).cloned());
        for state in &mut states {
            state.t_us = state.t_us.saturating_sub(origin_us);
        }
        states
    }
}
