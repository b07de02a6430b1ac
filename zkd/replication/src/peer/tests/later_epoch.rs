//! Tests of the epoch that a server proposes after a voter with a later `acceptedEpoch` has ended
//! its leadership.

use zkd_proto::event::{PeerEvent, ServerState};
use zkd_proto::ids::{Epoch, LinkId, ServerId, Zxid};
use zkd_proto::record::quorum::packet;

use super::{FOLLOWER, TestLeader, config};
use crate::election::{self, Election, Notification, Vote};
use crate::peer::leading::Leading;
use crate::peer::{Input, Role, election_config};
use crate::zab::committed_log::CommittedLog;
use crate::zab::{History, wire};

const LATE_VOTER: ServerId = ServerId(3);
const LATE_LINK: LinkId = LinkId(8);

impl TestLeader {
    /// Starts a new leadership after `epoch`, in which server 2 connects first. Returns the
    /// proposed epoch.
    fn lead_again(&mut self, epoch: Epoch) -> Epoch {
        let history = History {
            accepted_epoch: epoch,
            current_epoch: Epoch(1),
            last_zxid: Zxid::new(Epoch(1), 1),
            committed: CommittedLog::new(20),
        };
        self.core.out = Default::default();
        self.leading = Some(Box::new(Leading::new(
            &mut self.core,
            history,
            Default::default(),
        )));
        self.step(Input::LearnerConnected(FOLLOWER));
        let info = wire::learner_info(packet::FOLLOWERINFO, epoch, ServerId(2), 0);
        self.receive(info);
        let leading = self.leading.take().unwrap();
        let (Role::Leading(leading), false) = leading.collect_output(&mut self.core) else {
            panic!("the leader stepped down");
        };
        self.leading = Some(leading);
        let proposed = self.core.out.events.iter().find_map(|event| match event {
            PeerEvent::EpochProposed { epoch } => Some(Epoch(*epoch)),
            _ => None,
        });
        proposed.expect("a quorum is connected")
    }

    /// Connects server 3, which has accepted epoch 6 and has a history from `history_epoch`.
    fn lose_leadership_to_late_voter(&mut self, history_epoch: Epoch) {
        let vote = Vote {
            leader: LATE_VOTER,
            zxid: Zxid::new(history_epoch, 0),
            election_epoch: 1,
            peer_epoch: history_epoch,
        };
        let config = config();
        let mut election = Election::new(election_config(ServerId(1), &config));
        let text = config.view.text().to_string();
        let input = election::Input::Notification {
            from: LATE_VOTER,
            notification: Notification::new(ServerState::Looking, vote, text.as_str().into()),
        };
        election.step(self.core.now.instant, input);
        self.core.election = Some(election);
        self.step(Input::LearnerConnected(LATE_LINK));
        let info = wire::learner_info(packet::FOLLOWERINFO, Epoch(6), LATE_VOTER, 0);
        self.step(Input::LearnerPacket(LATE_LINK, info));
        let leading = self.leading.take().unwrap();
        let (_, has_ended) = leading.collect_output(&mut self.core);
        assert!(has_ended);
    }
}

#[test]
fn next_epoch_exceeds_that_of_a_voter_that_connects_late() {
    let mut leader = TestLeader::new();
    leader.lose_leadership_to_late_voter(Epoch(1));
    assert_eq!(leader.lead_again(Epoch(1)), Epoch(7));
}

#[test]
fn voter_that_connects_during_discovery_also_raises_the_next_epoch() {
    let mut leader = TestLeader::new();
    assert_eq!(leader.lead_again(Epoch(1)), Epoch(2));
    leader.lose_leadership_to_late_voter(Epoch(1));
    assert_eq!(leader.lead_again(Epoch(2)), Epoch(7));
}

/// A higher epoch would let the quorum overwrite that voter's data instead of keeping it out.
#[test]
fn voter_with_a_later_history_does_not_raise_the_next_epoch() {
    let mut leader = TestLeader::new();
    leader.lose_leadership_to_late_voter(Epoch(6));
    assert_eq!(leader.lead_again(Epoch(1)), Epoch(2));
}
