//! The leader's outstanding proposals and their ACKs.
//!
//! Invariants:
//! - Transactions commit strictly in zxid order, because each was prepared against the result of
//!   the earlier ones.
//! - Only the ACKs of voters count.
//!
//! A server receives and logs proposals in zxid order, so an ACK covers all earlier zxids, and one
//! zxid per voter is enough state. Apache counterparts: `Leader.outstandingProposals`,
//! `Leader.tryToCommit`.

use std::collections::VecDeque;

use zkd_proto::ids::{ServerId, Zxid};
use zkd_proto::planted::{self, Planted};
use zkd_state::quorum::QuorumVerifier;

use super::Proposal;

/// The uncommitted proposals of one leader.
#[derive(Debug)]
pub(super) struct Proposals {
    /// Uncommitted proposals, oldest first. Invariant: they follow `last_committed` without gaps.
    outstanding: VecDeque<Proposal>,
    /// Invariant: `last_committed <= last_proposed`.
    last_proposed: Zxid,
    last_committed: Zxid,
    /// The highest zxid that each voter has acknowledged, in the order of their first ACKs.
    highest_ack_by_voter: Vec<(ServerId, Zxid)>,
}

impl Proposals {
    /// Creates an empty set of proposals. `last` is the last zxid of the leader's history.
    pub(super) fn new(last: Zxid) -> Self {
        Self {
            outstanding: VecDeque::new(),
            last_proposed: last,
            last_committed: last,
            highest_ack_by_voter: Vec::new(),
        }
    }

    pub(super) fn last_proposed(&self) -> Zxid {
        self.last_proposed
    }

    pub(super) fn last_committed(&self) -> Zxid {
        self.last_committed
    }

    pub(super) fn is_empty(&self) -> bool {
        self.outstanding.is_empty()
    }

    /// Returns the uncommitted proposals, oldest first.
    pub(super) fn outstanding(&self) -> &VecDeque<Proposal> {
        &self.outstanding
    }

    /// Starts numbering after `first`, the new epoch's zxid with counter 0. All earlier
    /// transactions are treated as committed.
    pub(super) fn start_epoch(&mut self, first: Zxid) {
        assert!(
            self.is_empty(),
            "nothing is proposed before the epoch starts"
        );
        self.last_proposed = first;
        self.last_committed = first;
    }

    /// Adds an outstanding proposal, which must have the highest zxid so far.
    pub(super) fn propose(&mut self, proposal: Proposal) {
        assert!(
            proposal.zxid > self.last_proposed,
            "zxids of proposals increase"
        );
        self.last_proposed = proposal.zxid;
        self.outstanding.push_back(proposal);
    }

    /// Records that a voter has durably logged everything up to `zxid` (TLA+ `LeaderProcessACK`).
    /// Ignores non-voters, duplicates, and zxids that were never proposed.
    pub(super) fn ack(&mut self, verifier: &QuorumVerifier, sid: ServerId, zxid: Zxid) {
        if zxid > self.last_proposed || !verifier.is_voter(sid) {
            return;
        }
        let mut acks = self.highest_ack_by_voter.iter_mut();
        match acks.find(|(known, _)| *known == sid) {
            Some((_, acked)) => *acked = zxid.max(*acked),
            None => self.highest_ack_by_voter.push((sid, zxid)),
        }
    }

    /// Discards the ACKs of a voter that synchronizes again, because its log may be truncated.
    pub(super) fn discard_acks(&mut self, sid: ServerId) {
        self.highest_ack_by_voter.retain(|(known, _)| *known != sid);
    }

    /// Returns the highest zxid that a quorum has acknowledged, and at least `last_committed` (TLA+
    /// `LeaderTryToCommit`).
    pub(super) fn quorum_zxid(&self, verifier: &QuorumVerifier) -> Zxid {
        let mut highest = self.last_committed;
        for &(_, candidate) in &self.highest_ack_by_voter {
            let has_quorum = || {
                planted::is(Planted::CommitWithoutQuorum)
                    || verifier.is_quorum(|sid| self.has_acked(sid, candidate))
            };
            if candidate > highest && has_quorum() {
                highest = candidate;
            }
        }
        highest
    }

    /// Commits and returns the oldest proposal if its zxid is at most `quorum_zxid`. Proposals
    /// commit one at a time, so that a `sync` request can complete between two of them.
    pub(super) fn commit_next(&mut self, quorum_zxid: Zxid) -> Option<Proposal> {
        let proposal = self
            .outstanding
            .pop_front_if(|oldest| oldest.zxid <= quorum_zxid)?;
        assert!(
            self.last_committed < proposal.zxid && proposal.zxid <= self.last_proposed,
            "txns commit in zxid order, and only after they were proposed"
        );
        self.last_committed = proposal.zxid;
        Some(proposal)
    }

    /// Returns true if the voter `sid` has acknowledged `zxid`.
    pub(super) fn has_acked(&self, sid: ServerId, zxid: Zxid) -> bool {
        self.highest_ack_by_voter
            .iter()
            .any(|&(known, acked)| known == sid && acked >= zxid)
    }
}

#[cfg(test)]
mod tests {
    use bytes::Bytes;

    use super::*;

    fn z(counter: i64) -> Zxid {
        Zxid(0x1_0000_0000 + counter)
    }

    fn proposals(count: i64) -> Proposals {
        let mut proposals = Proposals::new(Zxid::ZERO);
        proposals.start_epoch(z(0));
        for counter in 1..=count {
            proposals.propose(Proposal {
                zxid: z(counter),
                txn: Bytes::new(),
            });
        }
        proposals
    }

    fn committed(proposals: &mut Proposals, verifier: &QuorumVerifier) -> Vec<Zxid> {
        let quorum_zxid = proposals.quorum_zxid(verifier);
        std::iter::from_fn(|| proposals.commit_next(quorum_zxid))
            .map(|proposal| proposal.zxid)
            .collect()
    }

    #[test]
    fn commits_in_order_what_a_quorum_has_acked() {
        let verifier = QuorumVerifier::majority([1, 2, 3].map(ServerId));
        let mut proposals = proposals(3);
        proposals.ack(&verifier, ServerId(1), z(3));
        assert!(committed(&mut proposals, &verifier).is_empty());
        proposals.ack(&verifier, ServerId(9), z(3));
        assert!(
            committed(&mut proposals, &verifier).is_empty(),
            "a non-voter does not count"
        );
        proposals.ack(&verifier, ServerId(2), z(4));
        assert!(
            committed(&mut proposals, &verifier).is_empty(),
            "never proposed"
        );
        proposals.ack(&verifier, ServerId(2), z(2));
        assert_eq!(committed(&mut proposals, &verifier), [z(1), z(2)]);
        proposals.ack(&verifier, ServerId(2), z(1));
        assert!(committed(&mut proposals, &verifier).is_empty());
        proposals.ack(&verifier, ServerId(3), z(3));
        assert_eq!(committed(&mut proposals, &verifier), [z(3)]);
        assert_eq!(proposals.last_committed(), z(3));
        assert!(proposals.is_empty());
    }

    #[test]
    fn resynchronized_voter_must_ack_again() {
        let verifier = QuorumVerifier::majority([1, 2, 3].map(ServerId));
        let mut proposals = proposals(1);
        proposals.ack(&verifier, ServerId(2), z(1));
        proposals.discard_acks(ServerId(2));
        proposals.ack(&verifier, ServerId(1), z(1));
        assert!(committed(&mut proposals, &verifier).is_empty());
        proposals.ack(&verifier, ServerId(2), z(1));
        assert_eq!(committed(&mut proposals, &verifier), [z(1)]);
    }
}
