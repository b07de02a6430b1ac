//! Zab's discovery phase: chooses the new epoch, and checks that no member of the leader's quorum
//! has a newer history.
//!
//! Every committed transaction is on a quorum, and all quorums overlap. A leader whose history is
//! at least as new as that of each member of a quorum therefore has all committed transactions.
//!
//! Invariants:
//! - Only voters count toward the quorum.
//! - A learner whose (`currentEpoch`, last zxid) is greater than the leader's never counts.
//! - An ACKEPOCH with epoch -1 is neither counted nor compared. Its sender had already accepted
//!   this epoch, possibly from another leader, and counting it twice could give one epoch two
//!   leaders.
//! - An ACKEPOCH with zxid -1 is not counted, because its sender has lost data.
//! - An ACKEPOCH counts only while its connection is open. Its sender may otherwise have lost the
//!   promise with its disk.
//!
//! This module only counts; the leader sends and writes. Apache counterparts:
//! `Leader.getEpochToPropose`, `Leader.waitForEpochAck`, `StateSummary`.

use std::collections::BTreeSet;

use zkd_proto::ids::{Epoch, ServerId, Zxid};
use zkd_state::quorum::{AckSet, QuorumVerifier};

/// Summary of a server's history. A greater value is a newer history: `currentEpoch` is compared
/// first, then the last zxid.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct StateSummary {
    pub(super) current_epoch: Epoch,
    pub(super) last_zxid: Zxid,
}

/// Result of checking an ACKEPOCH.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum AckEpochVerdict {
    /// The learner may follow this leader, whether or not it counts toward the quorum.
    Accepted,
    /// The learner has a newer history, which following this leader would discard.
    AheadOfLeader,
}

/// The leader's state during the discovery phase.
#[derive(Debug)]
pub(super) struct Discovery {
    /// The leader's own summary when it was elected.
    pub(super) leader_summary: StateSummary,
    /// The epoch to propose. It is greater than every `acceptedEpoch` received so far.
    proposed: Epoch,
    acks: AckSet,
    /// Servers that have sent ACKEPOCH and have not lost data, whether or not they count.
    responders: BTreeSet<ServerId>,
}

impl Discovery {
    pub(super) fn new(own: StateSummary, accepted: Epoch) -> Self {
        Self {
            leader_summary: own,
            proposed: accepted.next(),
            acks: AckSet::new(),
            responders: BTreeSet::new(),
        }
    }

    pub(super) fn epoch(&self) -> Epoch {
        self.proposed
    }

    /// Raises the proposed epoch above a learner's `acceptedEpoch` (TLA+
    /// `LeaderProcessFOLLOWERINFO`). Observers are included. The quorum overlaps that of every
    /// established epoch, so the result is higher than all of those.
    pub(super) fn raise_epoch_above(&mut self, accepted: Epoch) {
        self.proposed = self.proposed.max(accepted.next());
    }

    /// Checks and counts an ACKEPOCH that arrives before a quorum has accepted the epoch (TLA+
    /// `LeaderProcessACKEPOCH`).
    pub(super) fn on_ack(
        &mut self,
        verifier: &QuorumVerifier,
        sid: ServerId,
        summary: StateSummary,
    ) -> AckEpochVerdict {
        if summary.last_zxid != Zxid::NONE {
            self.responders.insert(sid);
        }
        if summary.current_epoch != Epoch::NONE && summary > self.leader_summary {
            return AckEpochVerdict::AheadOfLeader;
        }
        if summary.current_epoch != Epoch::NONE && summary.last_zxid != Zxid::NONE {
            self.acks.add(verifier, sid);
        }
        AckEpochVerdict::Accepted
    }

    /// Stops counting the ACKEPOCH of `sid`, whose connection has closed.
    pub(super) fn forget_ack(&mut self, sid: ServerId) {
        self.acks.remove(sid);
    }

    /// Returns true if an ACKEPOCH of `sid` counts.
    pub(super) fn has_ack(&self, sid: ServerId) -> bool {
        self.acks.servers().contains(&sid)
    }

    /// Returns true if `sid` has sent an ACKEPOCH that counts, or could count in another epoch.
    pub(super) fn has_responded(&self, sid: ServerId) -> bool {
        self.responders.contains(&sid)
    }

    /// Returns true if the leader `me` and the voters that have accepted the epoch form a quorum.
    pub(super) fn has_quorum(&self, verifier: &QuorumVerifier, me: ServerId) -> bool {
        verifier.is_quorum(|sid| sid == me || self.has_ack(sid))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn summary(epoch: i64, zxid: i64) -> StateSummary {
        StateSummary {
            current_epoch: Epoch(epoch),
            last_zxid: Zxid(zxid),
        }
    }

    #[test]
    fn proposed_epoch_exceeds_every_accepted_epoch() {
        let mut discovery = Discovery::new(summary(1, 5), Epoch(3));
        assert_eq!(discovery.epoch(), Epoch(4));
        discovery.raise_epoch_above(Epoch(2));
        assert_eq!(discovery.epoch(), Epoch(4));
        discovery.raise_epoch_above(Epoch(9));
        assert_eq!(discovery.epoch(), Epoch(10));
    }

    #[test]
    fn ackepoch_counts_only_voters_with_a_valid_summary() {
        let verifier = QuorumVerifier::majority([1, 2, 3].map(ServerId));
        let me = ServerId(1);
        let mut discovery = Discovery::new(summary(1, 5), Epoch(1));
        for (sid, sent) in [
            (2, summary(-1, 99)),
            (2, summary(1, -1)),
            (4, summary(1, 5)),
        ] {
            assert_eq!(
                discovery.on_ack(&verifier, ServerId(sid), sent),
                AckEpochVerdict::Accepted
            );
            assert!(!discovery.has_quorum(&verifier, me), "{sid} {sent:?}");
        }
        for better in [summary(1, 6), summary(2, 0)] {
            assert_eq!(
                discovery.on_ack(&verifier, ServerId(2), better),
                AckEpochVerdict::AheadOfLeader
            );
            assert!(!discovery.has_quorum(&verifier, me));
        }
        assert_eq!(
            discovery.on_ack(&verifier, ServerId(3), summary(0, 77)),
            AckEpochVerdict::Accepted,
            "an older epoch is not ahead, whatever its zxid"
        );
        assert!(discovery.has_quorum(&verifier, me));
    }

    #[test]
    fn voters_ahead_or_already_in_the_epoch_do_not_count() {
        let verifier = QuorumVerifier::majority([1, 2, 3, 4].map(ServerId));
        let mut discovery = Discovery::new(summary(3, 5), Epoch(3));
        let _ = discovery.on_ack(&verifier, ServerId(2), summary(4, 5));
        let _ = discovery.on_ack(&verifier, ServerId(3), summary(-1, 5));
        let _ = discovery.on_ack(&verifier, ServerId(4), summary(3, -1));
        assert!(!discovery.has_quorum(&verifier, ServerId(1)));
        let responded = [2, 3, 4].map(|sid| discovery.has_responded(ServerId(sid)));
        assert_eq!(responded, [true, true, false], "4 has lost data");
    }
}
