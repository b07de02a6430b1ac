//! Ordering, matching and counting of votes.
//!
//! These rules must equal Apache's, including its special cases, or the servers of a mixed ensemble
//! would not converge. Apache counterparts: `Vote.equals`, and `totalOrderPredicate`,
//! `getVoteTracker` and `checkLeader` of `FastLeaderElection`.

use std::collections::BTreeMap;

use zkd_proto::event::ServerState;
use zkd_proto::ids::ServerId;
use zkd_state::quorum::QuorumVerifier;

use super::Vote;

/// Returns true if `new` is a better vote than `current`: its candidate has weight, and its (peer
/// epoch, zxid, id) is lexicographically greater (ZOOKEEPER-1419).
///
/// The epoch comes first because a longer log of an older epoch may end in transactions that a
/// later leader has discarded. The zxid then selects the most complete history, and the id breaks
/// ties so that all servers pick the same candidate.
pub(super) fn beats(verifier: &QuorumVerifier, new: &Vote, current: &Vote) -> bool {
    verifier.weight(new.leader) != 0
        && (new.peer_epoch, new.zxid, new.leader)
            > (current.peer_epoch, current.zxid, current.leader)
}

/// A vote, with the sender's state and format, which determine the votes that it matches.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Ballot {
    pub(super) vote: Vote,
    /// The state of the server that sent it.
    pub(super) state: ServerState,
    /// True if the vote is treated as having a format version above 0, that is, newer than 3.4's.
    pub(super) has_post_3_4_format: bool,
}

impl Ballot {
    /// Creates the ballot of a LOOKING server.
    pub(super) fn looking(vote: Vote) -> Self {
        Self {
            vote,
            state: ServerState::Looking,
            has_post_3_4_format: false,
        }
    }

    /// Returns true if both ballots support the same leader (Apache's `Vote.equals`).
    ///
    /// If either sender is LOOKING, all fields must be equal. Otherwise zxid and round are ignored:
    /// servers that joined one leader at different times report different values, and a restarted
    /// server would never see a quorum (ZOOKEEPER-1732, ZOOKEEPER-1805). Between the old and the
    /// new format only the leader id counts, because the two report different peer epochs.
    pub(super) fn matches(&self, other: &Self) -> bool {
        if self.state == ServerState::Looking || other.state == ServerState::Looking {
            self.vote == other.vote
        } else if self.has_post_3_4_format == other.has_post_3_4_format {
            self.vote.leader == other.vote.leader && self.vote.peer_epoch == other.vote.peer_epoch
        } else {
            self.vote.leader == other.vote.leader
        }
    }
}

/// The newest ballot of each voter.
#[derive(Clone, Debug, Default)]
pub(super) struct Ballots {
    by_voter: BTreeMap<ServerId, Ballot>,
}

impl Ballots {
    pub(super) fn insert(&mut self, voter: ServerId, ballot: Ballot) {
        self.by_voter.insert(voter, ballot);
    }

    pub(super) fn remove(&mut self, voter: ServerId) {
        self.by_voter.remove(&voter);
    }

    pub(super) fn clear(&mut self) {
        self.by_voter.clear();
    }

    pub(super) fn get(&self, voter: ServerId) -> Option<&Ballot> {
        self.by_voter.get(&voter)
    }

    /// Returns true if the ballots that match `candidate` form a quorum.
    pub(super) fn has_quorum(&self, verifier: &QuorumVerifier, candidate: &Ballot) -> bool {
        verifier.is_quorum(|voter| {
            self.get(voter)
                .is_some_and(|ballot| ballot.matches(candidate))
        })
    }

    /// Returns true if the ballot of `leader` itself has the state LEADING.
    pub(super) fn is_leading(&self, leader: ServerId) -> bool {
        self.get(leader)
            .is_some_and(|ballot| ballot.state == ServerState::Leading)
    }
}

#[cfg(test)]
mod tests {
    use zkd_proto::ids::{Epoch, Zxid};
    use zkd_proto::prng::Prng;

    use super::*;

    fn vote(leader: i64, zxid: i64, round: i64, epoch: i64) -> Vote {
        Vote {
            leader: ServerId(leader),
            zxid: Zxid(zxid),
            election_epoch: round,
            peer_epoch: Epoch(epoch),
        }
    }

    #[test]
    fn votes_are_ordered_by_epoch_then_zxid_then_id() {
        let verifier = QuorumVerifier::majority((1..=3).map(ServerId));
        let mut prng = Prng::new(1);
        for _ in 0..5_000 {
            let mut draw = || {
                vote(
                    prng.between(1, 3) as i64,
                    prng.between(0, 3) as i64,
                    prng.between(0, 3) as i64,
                    prng.between(0, 3) as i64,
                )
            };
            let (new, cur) = (draw(), draw());
            let naive = if new.peer_epoch != cur.peer_epoch {
                new.peer_epoch > cur.peer_epoch
            } else if new.zxid != cur.zxid {
                new.zxid > cur.zxid
            } else {
                new.leader > cur.leader
            };
            assert_eq!(
                beats(&verifier, &new, &cur),
                naive,
                "{new:?} against {cur:?}"
            );
        }
    }

    #[test]
    fn ids_compare_as_signed_and_observer_vote_is_lowest() {
        let verifier = QuorumVerifier::majority([ServerId(-5), ServerId(1)]);
        assert!(beats(&verifier, &vote(1, 0, 1, 0), &vote(-5, 0, 1, 0)));
        let observer = vote(i64::MIN, i64::MIN, 1, i64::MIN);
        assert!(beats(&verifier, &vote(-5, 0, 1, 0), &observer));
    }

    #[test]
    fn zero_weight_candidate_never_wins() {
        let groups = BTreeMap::from([(1, [ServerId(1), ServerId(2)].into())]);
        let weights = BTreeMap::from([(ServerId(2), 0)]);
        let verifier =
            QuorumVerifier::hierarchical([ServerId(1), ServerId(2)], [], &groups, &weights)
                .unwrap();
        assert!(!beats(&verifier, &vote(2, 9, 1, 9), &vote(1, 0, 1, 0)));
        // A zero-weight server still keeps its own vote, because a lower id does not beat it.
        assert!(!beats(&verifier, &vote(1, 0, 1, 0), &vote(2, 0, 1, 0)));
    }

    #[test]
    fn matching_depends_on_state_and_format() {
        let looking = Ballot::looking(vote(3, 7, 2, 1));
        assert!(looking.matches(&Ballot::looking(vote(3, 7, 2, 1))));
        for other in [
            vote(2, 7, 2, 1),
            vote(3, 8, 2, 1),
            vote(3, 7, 3, 1),
            vote(3, 7, 2, 2),
        ] {
            assert!(!looking.matches(&Ballot::looking(other)));
        }
        let decided = |vote, versioned| Ballot {
            vote,
            state: ServerState::Following,
            has_post_3_4_format: versioned,
        };
        let new = decided(vote(3, 7, 2, 5), true);
        assert!(
            new.matches(&decided(vote(3, 0, 9, 5), true)),
            "round and zxid do not count"
        );
        assert!(
            !new.matches(&decided(vote(3, 7, 2, 6), true)),
            "the epoch must match"
        );
        assert!(
            new.matches(&decided(vote(3, 7, 2, 6), false)),
            "the epoch is ignored against the old format"
        );
        assert!(!new.matches(&decided(vote(2, 7, 2, 5), false)));
        assert!(
            !new.matches(&looking),
            "one side is LOOKING, so all fields must match"
        );
    }
}
