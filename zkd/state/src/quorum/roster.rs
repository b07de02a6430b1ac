//! [`Roster`]: the quorum rule under which a server last served.

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};
use zkd_proto::ids::ServerId;

use super::{QuorumVerifier, View};

/// The voters, groups and weights of a member list, as the `identity` files store them. A roster
/// has no addresses, so it outlasts a move of the servers.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Roster {
    /// The version of the member list.
    version: i64,
    voters: BTreeSet<i64>,
    /// The weight of each server in each group. Empty under a majority rule.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    groups: BTreeMap<i64, BTreeMap<i64, i64>>,
}

impl Roster {
    /// Creates the roster of a member list.
    pub fn from_view(view: &View) -> Self {
        let members = view.members();
        let weights = |sids: &BTreeSet<ServerId>| {
            let sids = sids.iter();
            sids.map(|sid| (sid.0, members.weight(*sid))).collect()
        };
        let groups = members.groups.iter();

        Self {
            version: view.version(),
            voters: members.voters().iter().map(|sid| sid.0).collect(),
            groups: groups.map(|(id, sids)| (*id, weights(sids))).collect(),
        }
    }

    /// Replaces this roster with that of the committed dynamic list `view`, if that is newer.
    pub fn advance_to(&mut self, view: &View) {
        if view.version() > self.version {
            *self = Self::from_view(view);
        }
    }

    /// Returns true if every quorum contains the server `sid`.
    pub fn is_covered_by(&self, sid: ServerId) -> bool {
        !self.verifier().is_quorum(|voter| voter != sid)
    }

    /// Returns the quorum rule. Groups that form no valid rule, which only an edited file can have,
    /// are ignored.
    pub fn verifier(&self) -> QuorumVerifier {
        let voters = || self.voters.iter().copied().map(ServerId);
        if self.groups.is_empty() {
            return QuorumVerifier::majority(voters());
        }

        let mut groups = BTreeMap::new();
        let mut weights = BTreeMap::new();
        for (id, members) in &self.groups {
            groups.insert(*id, members.keys().copied().map(ServerId).collect());
            weights.extend(
                members
                    .iter()
                    .map(|(sid, weight)| (ServerId(*sid), *weight)),
            );
        }
        QuorumVerifier::hierarchical(voters(), weights.keys().copied(), &groups, &weights)
            .unwrap_or_else(|_| QuorumVerifier::majority(voters()))
    }
}
