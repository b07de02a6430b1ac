//! Finds in the packets the last transaction that a leader has committed before an election.

use zkd_proto::record::quorum::packet::{COMMIT, COMMITANDACTIVATE, INFORM, INFORMANDACTIVATE};
use zklab_base::event::HexZxid;
use zklab_base::id::NodeId;
use zklab_net::links::dissect::{Observation, ObservationKind};

/// The commits of the last elected leader.
#[derive(Debug, Default)]
pub(crate) struct LastCommit {
    leader: Option<NodeId>,
    committed: i64,
    reported: i64,
}

impl LastCommit {
    pub(crate) fn of_leader(leader: NodeId) -> Self {
        Self {
            leader: Some(leader),
            ..Self::default()
        }
    }

    /// Processes an observation. Returns the last commit at the first vote that follows it.
    pub(crate) fn observe(&mut self, observed: &Observation) -> Option<HexZxid> {
        let is_from_leader = self.leader == Some(NodeId::from_index(observed.from));
        match observed.what {
            ObservationKind::Packet {
                kind: COMMIT | COMMITANDACTIVATE | INFORM | INFORMANDACTIVATE,
                zxid,
                ..
            } if is_from_leader && observed.caught_by.is_none() => {
                self.committed = self.committed.max(zxid);
                None
            }
            ObservationKind::Vote(_) if self.committed > self.reported => {
                self.reported = self.committed;
                Some(HexZxid(self.committed))
            }
            _ => None,
        }
    }
}

#[cfg(test)]
mod tests {
    use zkd_proto::record::quorum::packet::PROPOSAL;
    use zklab_net::links::dissect::{Ballot, VoteState};

    use super::*;

    #[test]
    fn only_a_delivered_commit_of_the_leader_is_reported_and_only_once() {
        let observation = |from, what, caught_by| Observation {
            at_us: 0,
            from,
            to: 2,
            dials: false,
            election: false,
            what,
            bytes: 0,
            caught_by,
        };
        let mut last = LastCommit::of_leader(NodeId(1));
        for (from, kind, zxid, rule) in [
            (0, COMMIT, 5, None),
            (0, PROPOSAL, 6, None),
            (1, COMMIT, 7, None),
            (0, COMMIT, 8, Some(1)),
        ] {
            let packet = ObservationKind::Packet {
                kind,
                zxid,
                number: None,
            };
            assert_eq!(last.observe(&observation(from, packet, rule)), None);
        }

        let ballot = Ballot {
            claim: VoteState::Looking,
            leader: 2,
            zxid: 0,
            round: 1,
            epoch: 1,
        };
        let vote = observation(1, ObservationKind::Vote(ballot), None);
        assert_eq!(
            [last.observe(&vote), last.observe(&vote)],
            [Some(HexZxid(5)), None]
        );
    }
}
