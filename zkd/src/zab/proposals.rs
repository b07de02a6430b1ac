//! The leader's outstanding proposals, their ACKs, and the `sync` requests that wait for them.
//!
//! Invariants:
//! - Transactions commit strictly in zxid order, because each was prepared against the result of
//!   the earlier ones.
//! - Only the ACKs of voters count.
//!
//! A server receives and logs proposals in zxid order, so an ACK covers all earlier zxids, and one
//! zxid per voter is enough state. Apache counterparts: `Leader.outstandingProposals`,
//! `Leader.tryToCommit`, `pendingSyncs`.

use std::collections::VecDeque;

use super::Proposal;
use super::leader::SyncFrom;
use crate::ids::{ServerId, Zxid};
use crate::planted::{self, Planted};
use crate::quorum::QuorumVerifier;

/// The uncommitted proposals and pending `sync` requests of one leader.
#[derive(Debug)]
pub(super) struct Proposals {
    /// Uncommitted proposals, oldest first. Invariant: they follow `last_committed` without gaps.
    outstanding: VecDeque<Proposal>,
    /// Invariant: `last_committed <= last_proposed`.
    last_proposed: Zxid,
    last_committed: Zxid,
    /// The highest zxid that each voter has acknowledged, in the order of their first ACKs.
    acked: Vec<(ServerId, Zxid)>,
    /// Pending `sync` requests in arrival order, which is also the order of the zxids that they
    /// wait for.
    syncs: VecDeque<PendingSync>,
    /// The number of `sync` requests received so far.
    sync_count: u64,
    /// The number of the newest `sync` request after whose arrival a quorum has confirmed this
    /// leader. Invariant: `confirmed_syncs <= sync_count`.
    proven_syncs: u64,
}

/// A `sync` request that has not completed yet.
#[derive(Clone, Copy, Debug)]
struct PendingSync {
    /// Sequence number of the request, starting at 1.
    number: u64,
    /// The last zxid proposed before the request arrived, which must commit first.
    after: Zxid,
    from: SyncFrom,
}

impl Proposals {
    /// Creates an empty set of proposals. `last` is the last zxid of the leader's history.
    pub(super) fn new(last: Zxid) -> Self {
        Self {
            outstanding: VecDeque::new(),
            last_proposed: last,
            last_committed: last,
            acked: Vec::new(),
            syncs: VecDeque::new(),
            sync_count: 0,
            proven_syncs: 0,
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

    /// Returns the outstanding proposals after `zxid`, oldest first.
    pub(super) fn after(&self, zxid: Zxid) -> impl Iterator<Item = &Proposal> {
        self.outstanding
            .iter()
            .filter(move |proposal| proposal.zxid > zxid)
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
        match self.acked.iter_mut().find(|(known, _)| *known == sid) {
            Some((_, acked)) => *acked = zxid.max(*acked),
            None => self.acked.push((sid, zxid)),
        }
    }

    /// Discards the ACKs of a voter that synchronizes again, because its log may be truncated.
    pub(super) fn forget(&mut self, sid: ServerId) {
        self.acked.retain(|(known, _)| *known != sid);
    }

    /// Returns the highest zxid that a quorum has acknowledged, and at least `last_committed` (TLA+
    /// `LeaderTryToCommit`).
    pub(super) fn reach(&self, verifier: &QuorumVerifier) -> Zxid {
        let mut reach = self.last_committed;
        for &(_, candidate) in &self.acked {
            let has_quorum = planted::is(Planted::CommitWithoutQuorum)
                || verifier.is_quorum(|sid| self.has(sid, candidate));
            if candidate > reach && has_quorum {
                reach = candidate;
            }
        }
        reach
    }

    /// Commits and returns the oldest proposal if its zxid is at most `quorum_zxid`. Proposals
    /// commit one at a time, so that a `sync` request can complete between two of them.
    pub(super) fn commit_next(&mut self, reach: Zxid) -> Option<Proposal> {
        let proposal = self
            .outstanding
            .pop_front_if(|oldest| oldest.zxid <= reach)?;
        assert!(
            self.last_committed < proposal.zxid && proposal.zxid <= self.last_proposed,
            "txns commit in zxid order, and only after they were proposed"
        );
        self.last_committed = proposal.zxid;
        Some(proposal)
    }

    /// Returns true if the voter `sid` has acknowledged `zxid`.
    pub(super) fn has(&self, sid: ServerId, zxid: Zxid) -> bool {
        self.acked
            .iter()
            .any(|&(known, acked)| known == sid && acked >= zxid)
    }

    /// Queues a `sync` request. It completes when all earlier proposals are committed and
    /// [`Self::confirm_syncs`] has covered it.
    pub(super) fn sync(&mut self, from: SyncFrom) {
        self.sync_count += 1;
        self.syncs.push_back(PendingSync {
            number: self.sync_count,
            after: self.last_proposed,
            from,
        });
    }

    /// Returns the number of `sync` requests that have not completed.
    pub(super) fn pending_syncs(&self) -> usize {
        self.syncs.len()
    }

    /// Returns the number of the newest `sync` request if it still needs a quorum's confirmation.
    pub(super) fn unproven_syncs(&self) -> Option<u64> {
        let newest = self.syncs.back()?.number;
        (newest > self.proven_syncs).then_some(newest)
    }

    /// Records that a quorum has confirmed this leader after the `sync` request `number` arrived.
    pub(super) fn prove_syncs(&mut self, number: u64) {
        assert!(number <= self.sync_count, "only received sync requests are confirmed");
        self.proven_syncs = self.proven_syncs.max(number);
    }

    /// Removes and returns the oldest `sync` request if it is complete.
    pub(super) fn next_synced(&mut self) -> Option<SyncFrom> {
        let (committed, proven) = (self.last_committed, self.proven_syncs);
        self.syncs
            .pop_front_if(|sync| sync.after <= committed && sync.number <= proven)
            .map(|sync| sync.from)
    }

    /// Removes and returns the oldest `sync` request if it arrived before `zxid` was proposed. Call
    /// this when `zxid` commits: its ACKs were sent after the request arrived, so they confirm the
    /// leader as PING replies would.
    pub(super) fn synced_before(&mut self, zxid: Zxid) -> Option<SyncFrom> {
        self.syncs
            .pop_front_if(|sync| sync.after < zxid)
            .map(|sync| sync.from)
    }
}

#[cfg(test)]
mod tests {
    use bytes::Bytes;

    use super::*;
    use crate::ids::ConnId;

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
        let reach = proposals.reach(verifier);
        std::iter::from_fn(|| proposals.commit_next(reach))
            .map(|proposal| proposal.zxid)
            .collect()
    }

    #[test]
    fn leader_process_ack_commits_what_a_quorum_has_in_order() {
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
    fn a_voter_that_is_synchronized_anew_counts_again_only_after_its_next_ack() {
        let verifier = QuorumVerifier::majority([1, 2, 3].map(ServerId));
        let mut proposals = proposals(1);
        proposals.ack(&verifier, ServerId(2), z(1));
        proposals.forget(ServerId(2));
        proposals.ack(&verifier, ServerId(1), z(1));
        assert!(committed(&mut proposals, &verifier).is_empty());
        proposals.ack(&verifier, ServerId(2), z(1));
        assert_eq!(committed(&mut proposals, &verifier), [z(1)]);
    }

    #[test]
    fn syncs_wait_for_what_was_proposed_before_them() {
        let verifier = QuorumVerifier::majority([ServerId(1)]);
        let mut proposals = proposals(0);
        let sync = |conn| SyncFrom::Local(ConnId(conn));
        proposals.sync(sync(1));
        assert_eq!(proposals.next_synced(), None, "no quorum has confirmed the leader");
        assert_eq!(proposals.unproven_syncs(), Some(1));
        proposals.prove_syncs(1);
        assert_eq!(proposals.next_synced(), Some(sync(1)));
        proposals.propose(Proposal {
            zxid: z(1),
            txn: Bytes::new(),
        });
        proposals.sync(sync(2));
        proposals.prove_syncs(2);
        assert_eq!(proposals.unproven_syncs(), None);
        assert_eq!(proposals.next_synced(), None);
        proposals.ack(&verifier, ServerId(1), z(1));
        assert_eq!(committed(&mut proposals, &verifier), [z(1)]);
        assert_eq!(proposals.next_synced(), Some(sync(2)));
        assert_eq!(proposals.next_synced(), None);
    }

    /// The ACKs of a transaction confirm the leader just like replies to a PING sent at the same
    /// time.
    #[test]
    fn a_later_txn_that_is_committed_speaks_for_the_syncs_before_it() {
        let verifier = QuorumVerifier::majority([ServerId(1)]);
        let mut proposals = proposals(1);
        let sync = |cxid| SyncFrom::Local(ConnId(cxid));
        proposals.sync(sync(1));
        proposals.propose(Proposal {
            zxid: z(2),
            txn: Bytes::new(),
        });
        proposals.sync(sync(2));
        proposals.ack(&verifier, ServerId(1), z(2));
        assert_eq!(committed(&mut proposals, &verifier), [z(1), z(2)]);
        assert_eq!(proposals.synced_before(z(2)), Some(sync(1)));
        assert_eq!(proposals.synced_before(z(2)), None);
        assert_eq!(proposals.next_synced(), None);
    }
}
