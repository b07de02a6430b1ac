//! State of all links of a lab: one directed link between every two endpoints.
//!
//! A change copies the matrix and replaces it atomically, so that a partition starts and ends on
//! all links at once.

use zklab_base::id::NodeId;

use super::link::LinkFaults;

/// First endpoint index after those of the nodes. Endpoints from here on are clients and
/// applications.
pub const FIRST_NON_NODE_ENDPOINT: usize = NodeId::MAX as usize;
/// Endpoint index that all clients on the host share.
pub const HOST_CLIENTS_ENDPOINT: usize = FIRST_NON_NODE_ENDPOINT;

/// Faults of all directed links between the endpoints of a lab.
#[derive(Clone, Debug, PartialEq)]
pub struct LinkMatrix {
    /// Endpoints in the order in which they were added, which determines the link numbers.
    endpoints: Vec<usize>,
    /// For each endpoint index, its position in `endpoints`.
    positions: Vec<Option<usize>>,
    /// Indexed by link number.
    links: Vec<LinkFaults>,
}

impl LinkMatrix {
    /// Creates a matrix with fault-free links between the first `count` nodes.
    #[must_use]
    pub fn fault_free(count: usize) -> Self {
        let mut matrix = Self {
            endpoints: Vec::new(),
            positions: Vec::new(),
            links: Vec::new(),
        };
        (0..count).for_each(|endpoint| matrix.join(endpoint));
        matrix
    }

    /// Adds an endpoint with fault-free links, unless it is already present.
    pub fn join(&mut self, endpoint: usize) {
        if self.has(endpoint) {
            return;
        }
        if self.positions.len() <= endpoint {
            self.positions.resize(endpoint + 1, None);
        }
        self.positions[endpoint] = Some(self.endpoints.len());
        self.endpoints.push(endpoint);
        let count = self.endpoints.len();
        self.links.resize(count * count, LinkFaults::default());
    }

    /// Returns true if this endpoint has ever been added.
    #[must_use]
    pub fn has(&self, endpoint: usize) -> bool {
        self.positions.get(endpoint).is_some_and(Option::is_some)
    }

    /// Returns the number of links, including those from an endpoint to itself.
    #[must_use]
    pub(crate) fn link_count(&self) -> usize {
        self.links.len()
    }

    /// Returns the number of a link. Adding endpoints does not change it, because the links among
    /// the first `n` endpoints are numbered before those of the next.
    ///
    /// # Panics
    /// Panics if either endpoint has not been added.
    #[must_use]
    pub(crate) fn link_number(&self, from: usize, to: usize) -> usize {
        let position = |endpoint: usize| self.positions.get(endpoint).copied().flatten();
        let (from, to) = (position(from), position(to));
        let (from, to) = from
            .zip(to)
            .expect("both endpoints of a link have been added");
        if from >= to {
            from * from + to
        } else {
            to * to + to + 1 + from
        }
    }

    /// Returns the sending and the receiving endpoint of a link.
    ///
    /// # Panics
    /// Panics if there is no such link.
    #[must_use]
    pub fn ends(&self, number: usize) -> (usize, usize) {
        let newer = number.isqrt();
        let (from, to) = match number - newer * newer {
            to if to <= newer => (newer, to),
            from => (from - newer - 1, newer),
        };
        (self.endpoints[from], self.endpoints[to])
    }

    /// Returns the faults of a link.
    #[must_use]
    pub fn link(&self, from: usize, to: usize) -> &LinkFaults {
        &self.links[self.link_number(from, to)]
    }

    /// Returns the faults of a link for modification.
    pub fn link_mut(&mut self, from: usize, to: usize) -> &mut LinkFaults {
        let number = self.link_number(from, to);
        &mut self.links[number]
    }

    /// Iterates over all ordered pairs of distinct endpoints, sorted by index.
    pub fn pairs(&self) -> impl Iterator<Item = (usize, usize)> + use<> {
        let mut endpoints = self.endpoints.clone();
        endpoints.sort_unstable();
        let others = endpoints.clone();
        endpoints
            .into_iter()
            .flat_map(move |from| others.clone().into_iter().map(move |to| (from, to)))
            .filter(|(from, to)| from != to)
    }

    /// Returns true if a fault on an outgoing link requires this endpoint to disable segmentation
    /// offload.
    #[must_use]
    pub(crate) fn must_disable_offload(&self, from: usize) -> bool {
        let mut others = self.endpoints.iter();
        others.any(|to| self.link(from, *to).has_per_packet_faults())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn link_numbers_are_unique_and_stable() {
        let mut matrix = LinkMatrix::fault_free(3);
        let mut numbers: Vec<usize> = (0..9).map(|n| matrix.link_number(n / 3, n % 3)).collect();
        matrix.link_mut(2, 0).cut = true;
        for endpoint in [4, HOST_CLIENTS_ENDPOINT, 3] {
            matrix.join(endpoint);
        }
        for (number, index) in numbers.iter().zip(0..) {
            assert_eq!(*number, matrix.link_number(index / 3, index % 3));
            assert_eq!(matrix.ends(*number), (index / 3, index % 3));
        }
        assert!(matrix.link(2, 0).cut && matrix.link(4, HOST_CLIENTS_ENDPOINT).is_fault_free());
        let pairs: Vec<_> = matrix.pairs().collect();
        assert_eq!(
            (pairs.len(), pairs[0], pairs[29]),
            (30, (0, 1), (HOST_CLIENTS_ENDPOINT, 4))
        );
        numbers = pairs
            .iter()
            .map(|(a, b)| matrix.link_number(*a, *b))
            .collect();
        numbers.extend(
            [0, 1, 2, 3, 4, HOST_CLIENTS_ENDPOINT]
                .map(|endpoint| matrix.link_number(endpoint, endpoint)),
        );
        numbers.sort_unstable();
        assert_eq!(numbers, (0..36).collect::<Vec<_>>());
        matrix.join(4);
        assert!(matrix.link_count() == 36 && matrix.has(4) && !matrix.has(5));
    }

    #[test]
    fn fault_affects_one_direction_and_its_sender() {
        let mut matrix = LinkMatrix::fault_free(3);
        assert_eq!(matrix.pairs().count(), 6);
        matrix.link_mut(1, 2).loss = 0.5;
        matrix.link_mut(0, 2).cut = true;
        assert!(matrix.link(2, 1).is_fault_free());
        assert!(!matrix.link(1, 2).is_fault_free());
        assert!(matrix.must_disable_offload(1));
        assert!(
            !matrix.must_disable_offload(2) && !matrix.must_disable_offload(0),
            "a cut does not act on individual packets"
        );
    }
}
