//! Quorum rules: which sets of servers may elect a leader or commit a transaction.
//!
//! A [`QuorumVerifier`] is the rule, an [`AckSet`] collects acknowledgements, and a [`View`] is a
//! member list with its rule. `election` and `zab` decide what is acknowledged.
//!
//! Invariants:
//! - Any two quorums of one verifier share a voter. Every new leader's quorum therefore includes a
//!   server that has each committed transaction.
//! - Only voters count. A quorum that included observers need not overlap with another one
//!   (ZOOKEEPER-2959).
//!
//! Apache counterparts: `QuorumMaj`, `QuorumHierarchical`, `SyncedLearnerTracker`.

mod coverage;
mod reconfig;
mod roster;
mod view;

use std::collections::{BTreeMap, BTreeSet};

pub use coverage::{Coverage, CoverageRule, MissingWitnesses, Responses, VoterFlags};
pub use reconfig::{ReconfigError, ReconfigRules};
pub use roster::Roster;
pub use view::{CommittedAndNextViews, View, ViewError};
use zkd_config::Membership;
use zkd_proto::ids::ServerId;

/// The voters of an ensemble, and the rule that determines which sets of them are a quorum.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct QuorumVerifier {
    voters: BTreeSet<ServerId>,
    rule: QuorumRule,
}

#[derive(Clone, Debug, PartialEq, Eq)]
enum QuorumRule {
    /// More than half of the voters.
    Majority,
    /// More than half of the groups, each with more than half of its weight.
    Hierarchical(Hierarchy),
    /// A quorum of both the old and the new configuration, during a reconfiguration.
    Joint(Box<[QuorumVerifier; 2]>),
    /// This voter by itself, because the oracle reports that the other one of two is dead.
    OracleGrantedVoter(ServerId),
}

/// Groups and weights. Every voter is in exactly one group; no weight is negative.
#[derive(Clone, Debug, PartialEq, Eq)]
struct Hierarchy {
    group_of: BTreeMap<ServerId, i64>,
    weight_of: BTreeMap<ServerId, i64>,
    /// Total weight of each group whose total is not zero.
    group_weights: BTreeMap<i64, i64>,
}

/// Reason why groups and weights do not form a valid quorum rule.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum QuorumError {
    /// A voter is in no group.
    #[error("server {0} is in no group")]
    NoGroup(ServerId),
    /// A server is in more than one group.
    #[error("server {0} is in more than one group")]
    TwoGroups(ServerId),
    /// A group or a weight names a server that is not a member.
    #[error("server {0} has a group or a weight but is not a member")]
    UnknownServer(ServerId),
    /// A weight is negative.
    #[error("server {0} has the negative weight {1}")]
    NegativeWeight(ServerId, i64),
    /// The total weight of this group overflows 64 bits.
    #[error("the total weight of group {0} overflows 64 bits")]
    WeightOverflow(i64),
}

impl QuorumVerifier {
    /// Creates a rule under which more than half of `voters` are a quorum.
    #[must_use]
    pub fn majority(voters: impl IntoIterator<Item = ServerId>) -> Self {
        Self {
            voters: voters.into_iter().collect(),
            rule: QuorumRule::Majority,
        }
    }

    /// Creates a hierarchical rule. A quorum needs more than half of the weight in more than half
    /// of the groups; groups without weight are ignored.
    ///
    /// A server without an entry in `weights` has weight 1. An observer in a group adds to the
    /// group's total weight, as in Apache, but never counts toward a quorum.
    ///
    /// # Errors
    /// Fails if a voter is in no group, a server is in two groups, a group or weight names a
    /// non-member, or a weight is negative or overflows.
    pub fn hierarchical(
        voters: impl IntoIterator<Item = ServerId>,
        observers: impl IntoIterator<Item = ServerId>,
        groups: &BTreeMap<i64, BTreeSet<ServerId>>,
        weights: &BTreeMap<ServerId, i64>,
    ) -> Result<Self, QuorumError> {
        let voters: BTreeSet<ServerId> = voters.into_iter().collect();
        let mut members: BTreeSet<ServerId> = observers.into_iter().collect();
        members.extend(&voters);

        let mut weight_of: BTreeMap<ServerId, i64> = members.iter().map(|&sid| (sid, 1)).collect();
        for (&sid, &weight) in weights {
            if weight < 0 {
                return Err(QuorumError::NegativeWeight(sid, weight));
            }
            *weight_of
                .get_mut(&sid)
                .ok_or(QuorumError::UnknownServer(sid))? = weight;
        }

        let mut group_of = BTreeMap::new();
        let mut group_weights = BTreeMap::new();
        for (&group, sids) in groups {
            let mut total = 0i64;
            for &sid in sids {
                let weight = weight_of.get(&sid).ok_or(QuorumError::UnknownServer(sid))?;
                if group_of.insert(sid, group).is_some() {
                    return Err(QuorumError::TwoGroups(sid));
                }
                total = total
                    .checked_add(*weight)
                    .ok_or(QuorumError::WeightOverflow(group))?;
            }
            if total > 0 {
                group_weights.insert(group, total);
            }
        }

        if let Some(&sid) = voters.iter().find(|sid| !group_of.contains_key(*sid)) {
            return Err(QuorumError::NoGroup(sid));
        }
        Ok(Self {
            voters,
            rule: QuorumRule::Hierarchical(Hierarchy {
                group_of,
                weight_of,
                group_weights,
            }),
        })
    }

    /// Creates the quorum rule of a member list.
    ///
    /// # Errors
    /// See [`Self::hierarchical`]. A list without groups never fails.
    pub(crate) fn from_membership(members: &Membership) -> Result<Self, QuorumError> {
        if members.is_hierarchical() {
            Self::hierarchical(
                members.voters(),
                members.observers(),
                &members.groups,
                &members.weights,
            )
        } else {
            Ok(Self::majority(members.voters()))
        }
    }

    /// Returns the rule for `sid` while it has the oracle's permission (Apache's
    /// `QuorumOracleMaj`): one of exactly two voters is a quorum by itself. Other rules are
    /// unchanged.
    ///
    /// Quorums then need not overlap, so safety depends on the oracle never permitting both servers
    /// at once.
    #[must_use]
    pub fn with_oracle_grant(&self, sid: ServerId) -> Self {
        let is_pair =
            self.rule == QuorumRule::Majority && self.voters.len() == 2 && self.is_voter(sid);
        Self {
            voters: self.voters.clone(),
            rule: if is_pair {
                QuorumRule::OracleGrantedVoter(sid)
            } else {
                self.rule.clone()
            },
        }
    }

    /// Returns the joint rule, which requires a quorum of both `self` and `other`.
    #[must_use]
    pub fn joint_with(&self, other: &Self) -> Self {
        Self {
            voters: &self.voters | &other.voters,
            rule: QuorumRule::Joint(Box::new([self.clone(), other.clone()])),
        }
    }

    /// Returns true if `servers` includes a quorum. Non-voters are ignored.
    #[must_use]
    pub fn contains_quorum(&self, servers: &BTreeSet<ServerId>) -> bool {
        self.is_quorum(|sid| servers.contains(&sid))
    }

    /// Returns true if the voters for which `agrees` returns true form a quorum.
    #[must_use]
    pub fn is_quorum(&self, mut agrees: impl FnMut(ServerId) -> bool) -> bool {
        match &self.rule {
            QuorumRule::Majority => {
                let count = self.voters.iter().filter(|&&sid| agrees(sid)).count();
                count > self.voters.len() / 2
            }
            QuorumRule::Hierarchical(hierarchy) => {
                let mut weight_by_group: BTreeMap<i64, i64> = BTreeMap::new();
                for &sid in self.voters.iter().filter(|&&sid| agrees(sid)) {
                    *weight_by_group.entry(hierarchy.group_of[&sid]).or_default() +=
                        hierarchy.weight_of[&sid];
                }

                let groups = weight_by_group
                    .iter()
                    .filter(|(group, weight)| {
                        hierarchy
                            .group_weights
                            .get(group)
                            .is_some_and(|total| **weight > total / 2)
                    })
                    .count();
                groups > hierarchy.group_weights.len() / 2
            }
            QuorumRule::OracleGrantedVoter(sid) => agrees(*sid),
            QuorumRule::Joint(both) => {
                let agreeing = self
                    .voters
                    .iter()
                    .copied()
                    .filter(|&sid| agrees(sid))
                    .collect();
                both.iter().all(|rule| rule.contains_quorum(&agreeing))
            }
        }
    }

    /// Returns false if each quorum of this rule is sure to share a voter with each of `other`.
    #[must_use]
    pub fn may_have_quorum_apart_from(&self, other: &Self) -> bool {
        if self.rule != QuorumRule::Majority || other.rule != QuorumRule::Majority {
            return self != other;
        }
        let shared = self.voters.intersection(&other.voters).count();
        let needed = |voters: usize| (voters / 2 + 1).saturating_sub(voters - shared);
        needed(self.voters.len()) + needed(other.voters.len()) <= shared
    }

    /// Returns a server's weight in elections; a server with weight 0 can never lead. Under a
    /// majority rule every id has weight 1. Under a hierarchical rule a non-member has weight 0.
    #[must_use]
    pub fn weight(&self, sid: ServerId) -> i64 {
        match &self.rule {
            QuorumRule::Majority | QuorumRule::OracleGrantedVoter(_) => 1,
            QuorumRule::Joint(both) => both[0].weight(sid),
            QuorumRule::Hierarchical(hierarchy) => {
                hierarchy.weight_of.get(&sid).copied().unwrap_or(0)
            }
        }
    }

    /// Returns the servers that count toward a quorum.
    #[must_use]
    pub fn voters(&self) -> &BTreeSet<ServerId> {
        &self.voters
    }

    /// Returns true if `sid` counts toward a quorum.
    #[must_use]
    pub fn is_voter(&self, sid: ServerId) -> bool {
        self.voters.contains(&sid)
    }
}

/// Set of the voters that have acknowledged one message.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct AckSet {
    acks: BTreeSet<ServerId>,
}

impl AckSet {
    /// Creates an empty set.
    #[must_use]
    pub fn new() -> Self {
        Self::default()
    }

    /// Adds the acknowledgement of `sid`, and returns true if it is new. Non-voters are ignored.
    pub fn add(&mut self, verifier: &QuorumVerifier, sid: ServerId) -> bool {
        verifier.is_voter(sid) && self.acks.insert(sid)
    }

    /// Removes the acknowledgement of `sid`, for example because it has reconnected.
    pub fn remove(&mut self, sid: ServerId) {
        self.acks.remove(&sid);
    }

    /// Returns true if the acknowledging voters form a quorum.
    #[must_use]
    pub fn has_quorum(&self, verifier: &QuorumVerifier) -> bool {
        verifier.contains_quorum(&self.acks)
    }

    /// Returns the voters that have acknowledged.
    #[must_use]
    pub fn servers(&self) -> &BTreeSet<ServerId> {
        &self.acks
    }
}

#[cfg(test)]
mod tests {
    use zkd_proto::prng::Prng;

    use super::*;

    fn sids(ids: &[i64]) -> BTreeSet<ServerId> {
        ids.iter().copied().map(ServerId).collect()
    }

    /// Returns a hierarchy with a zero-weight server: `group.1=1:2 group.2=3`, with weights 2, 1
    /// and 0.
    fn zero_weight() -> QuorumVerifier {
        let groups = BTreeMap::from([(1, sids(&[1, 2])), (2, sids(&[3]))]);
        let weights = BTreeMap::from([(ServerId(1), 2), (ServerId(2), 1), (ServerId(3), 0)]);
        QuorumVerifier::hierarchical(sids(&[1, 2, 3]), [], &groups, &weights).unwrap()
    }

    #[test]
    fn a_majority_is_more_than_half_of_the_voters() {
        let five = QuorumVerifier::majority(sids(&[1, 2, 3, 4, 5]));
        assert!(five.contains_quorum(&sids(&[1, 3, 5])));
        assert!(!five.contains_quorum(&sids(&[1, 3])));
        assert!(
            !five.contains_quorum(&sids(&[1, 3, 6, 7])),
            "non-members do not count"
        );
        let four = QuorumVerifier::majority(sids(&[1, 2, 3, 4]));
        assert!(
            !four.contains_quorum(&sids(&[1, 2])),
            "half is not more than half"
        );
        let none = QuorumVerifier::majority([]);
        assert!(
            !none.contains_quorum(&sids(&[])),
            "an empty ensemble decides nothing"
        );
    }

    #[test]
    fn zero_weight_group_is_ignored() {
        let verifier = zero_weight();
        assert!(
            verifier.contains_quorum(&sids(&[1])),
            "2 of 3 wins the only group"
        );
        assert!(
            !verifier.contains_quorum(&sids(&[2])),
            "1 is not more than 3/2 = 1"
        );
        assert!(!verifier.contains_quorum(&sids(&[2, 3])));
        assert_eq!(
            [1, 2, 3, 9].map(|s| verifier.weight(ServerId(s))),
            [2, 1, 0, 0]
        );
    }

    #[test]
    fn rule_is_derived_from_the_member_list() {
        let lines = "server.1=h1:1:2\nserver.2=h2:1:2\nserver.3=h3:1:2\nserver.4=h4:1:2:observer\n";
        let plain = Membership::parse_text(lines).unwrap();
        assert_eq!(
            QuorumVerifier::from_membership(&plain),
            Ok(QuorumVerifier::majority(sids(&[1, 2, 3])))
        );
        let text = format!("{lines}group.1=1:2\ngroup.2=3\nweight.1=2\nweight.3=0\n");
        let groups = Membership::parse_text(&text).unwrap();
        assert_eq!(
            QuorumVerifier::from_membership(&groups),
            Ok(zero_weight()).map(|mut v| {
                // The observer is in no group, but has a weight.
                if let QuorumRule::Hierarchical(hierarchy) = &mut v.rule {
                    hierarchy.weight_of.insert(ServerId(4), 1);
                }
                v
            })
        );
    }

    #[test]
    fn rejects_invalid_hierarchies() {
        let make = |groups: &[(i64, &[i64])], weights: &[(i64, i64)]| {
            let groups = groups.iter().map(|(g, s)| (*g, sids(s))).collect();
            let weights = weights.iter().map(|(s, w)| (ServerId(*s), *w)).collect();
            QuorumVerifier::hierarchical(sids(&[1, 2]), sids(&[3]), &groups, &weights).unwrap_err()
        };
        assert_eq!(make(&[(1, &[1])], &[]), QuorumError::NoGroup(ServerId(2)));
        assert_eq!(
            make(&[(1, &[1, 2]), (2, &[1])], &[]),
            QuorumError::TwoGroups(ServerId(1))
        );
        assert_eq!(
            make(&[(1, &[1, 2, 4])], &[]),
            QuorumError::UnknownServer(ServerId(4))
        );
        assert_eq!(
            make(&[(1, &[1, 2])], &[(4, 1)]),
            QuorumError::UnknownServer(ServerId(4))
        );
        assert_eq!(
            make(&[(1, &[1, 2])], &[(1, -1)]),
            QuorumError::NegativeWeight(ServerId(1), -1)
        );
        assert_eq!(
            make(&[(1, &[1, 2])], &[(1, i64::MAX), (2, 1)]),
            QuorumError::WeightOverflow(1)
        );
    }

    /// Reference implementation: a group is won with more than half of its weight, and a quorum
    /// wins more than half of the groups that have weight.
    fn naive_hierarchical(
        groups: &BTreeMap<i64, BTreeSet<ServerId>>,
        weights: &BTreeMap<ServerId, i64>,
        acks: &BTreeSet<ServerId>,
    ) -> bool {
        let weight = |s: &ServerId| weights.get(s).copied().unwrap_or(1);
        let (mut won, mut real) = (0, 0);
        for members in groups.values() {
            let total: i64 = members.iter().map(weight).sum();
            if total == 0 {
                continue;
            }
            real += 1;
            let yes: i64 = members
                .iter()
                .filter(|s| acks.contains(s))
                .map(weight)
                .sum();
            won += i64::from(yes > total / 2);
        }
        won > real / 2
    }

    #[test]
    fn hierarchical_quorums_match_the_reference_and_overlap() {
        for seed in 0..300 {
            let mut prng = Prng::new(seed);
            let count = prng.between(1, 9) as i64;
            let group_count = prng.between(1, 4) as i64;
            let mut groups: BTreeMap<i64, BTreeSet<ServerId>> = BTreeMap::new();
            let mut weights = BTreeMap::new();
            for sid in (1..=count).map(ServerId) {
                groups
                    .entry(prng.between(1, group_count as u64) as i64)
                    .or_default()
                    .insert(sid);
                if prng.one_in(2) {
                    weights.insert(sid, prng.below(4) as i64);
                }
            }
            let all: Vec<ServerId> = (1..=count).map(ServerId).collect();
            let verifier =
                QuorumVerifier::hierarchical(all.clone(), [], &groups, &weights).unwrap();
            for _ in 0..50 {
                let acks: BTreeSet<_> = all.iter().copied().filter(|_| prng.one_in(2)).collect();
                let quorum = verifier.contains_quorum(&acks);
                assert_eq!(
                    quorum,
                    naive_hierarchical(&groups, &weights, &acks),
                    "seed {seed}"
                );
                let rest: BTreeSet<_> = all.iter().copied().filter(|s| !acks.contains(s)).collect();
                assert!(
                    !(quorum && verifier.contains_quorum(&rest)),
                    "seed {seed}: two disjoint quorums {acks:?} and {rest:?}"
                );
            }
        }
    }

    #[test]
    fn ack_set_counts_only_voters_and_each_once() {
        let verifier = QuorumVerifier::majority(sids(&[1, 2, 3]));
        let mut acks = AckSet::new();
        assert!(acks.add(&verifier, ServerId(1)));
        assert!(!acks.add(&verifier, ServerId(1)), "a duplicate is not new");
        assert!(
            !acks.add(&verifier, ServerId(7)),
            "an observer's ACK does not count"
        );
        assert!(!acks.has_quorum(&verifier));
        assert!(acks.add(&verifier, ServerId(3)));
        assert!(acks.has_quorum(&verifier));
        acks.remove(ServerId(1));
        assert!(!acks.has_quorum(&verifier));
    }

    #[test]
    fn majorities_are_apart_exactly_if_some_servers_split_into_a_quorum_of_each() {
        let list = |set: u32| {
            let voters = (0..6).filter(|bit| set >> bit & 1 == 1);
            QuorumVerifier::majority(voters.map(ServerId))
        };
        for (ours, theirs) in (1..64).flat_map(|a| (1..64).map(move |b| (list(a), list(b)))) {
            let can_split = (0..64).any(|side: u32| {
                let is_ours = |sid: ServerId| side >> sid.0 & 1 == 1;
                ours.is_quorum(is_ours) && theirs.is_quorum(|sid| !is_ours(sid))
            });
            assert_eq!(ours.may_have_quorum_apart_from(&theirs), can_split);
        }
    }
}
