//! The mix within the `tree` operations, which differs for each seed.

use zkd_proto::prng::Prng;
use zklab_check::history::OpKind;

use super::TreeFeatures;

/// The kinds of requests with their usual weights.
const REQUESTS: [(OpKind, u64); 11] = [
    (OpKind::Create, 12),
    (OpKind::Delete, 8),
    (OpKind::Set, 6),
    (OpKind::SetAcl, 4),
    (OpKind::Multi, 8),
    (OpKind::Get, 6),
    (OpKind::Exists, 4),
    (OpKind::Children, 8),
    (OpKind::GetAcl, 4),
    (OpKind::Persistent, 1),
    (OpKind::Recursive, 1),
];

/// Lifetime of a created znode.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum CreateMode {
    Persistent,
    Ephemeral,
    Container,
    Ttl,
}

/// Relative frequencies of the requests and of the create modes.
#[derive(Debug)]
pub(super) struct TreeWeights {
    pub(super) requests: [(OpKind, u64); REQUESTS.len()],
    pub(super) create_modes: [(CreateMode, u64); 4],
}

impl TreeWeights {
    /// Multiplies each usual weight by 0.5, 1 or 2.
    pub(super) fn new(prng: &mut Prng, features: TreeFeatures) -> Self {
        let create_modes = [
            (CreateMode::Persistent, 6),
            (CreateMode::Ephemeral, 3),
            (CreateMode::Container, features.has_containers.into()),
            (CreateMode::Ttl, features.has_ttl_znodes.into()),
        ];

        let mut vary = |weight: u64| weight * prng.pick(&[1, 2, 4]);
        Self {
            requests: REQUESTS.map(|(kind, weight)| (kind, vary(weight))),
            create_modes: create_modes.map(|(mode, weight)| (mode, vary(weight))),
        }
    }
}
