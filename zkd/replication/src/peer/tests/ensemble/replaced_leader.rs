//! Tests of a leader whose quorum is silent while a voter is in a later epoch. Either the leader was
//! replaced, or its followers are paused and that voter has missed a restore.

use super::*;

/// The last zxid of a history that would win any election.
const LATER_ZXID: Zxid = Zxid(0x7_0000_0009);

impl Ensemble {
    /// Commits a write in epoch 2, and waits for the first heartbeats.
    fn with_write(mut self, leader: i64) -> Self {
        let client = self.connect(leader, 60_000);
        self.set_data(&client, 1, 1);
        self.run(300);
        self
    }

    /// Delivers a LOOKING vote for `candidate`, whose history has the given epoch and zxid.
    fn deliver_vote(&mut self, from: i64, to: i64, candidate: i64, history: (i64, Zxid)) {
        let vote = Vote {
            leader: ServerId(candidate),
            zxid: history.1,
            election_epoch: 2,
            peer_epoch: Epoch(history.0),
        };
        let (from, text) = (ServerId(from), self.peer(to).core.config.view.text());
        let notification = Notification::new(ServerState::Looking, vote, Arc::clone(text));
        let input = election::Input::Notification { from, notification };
        self.step(to, Input::Election(input));
    }

    /// Connects server 1, which has accepted epoch 7, to `leader`.
    fn connect_late_voter(&mut self, leader: i64) {
        let link = LinkId(self.links.len() as u64);
        self.links.push((1, LinkId(u64::MAX), leader));
        let info = wire::learner_info(packet::FOLLOWERINFO, Epoch(7), ServerId(1), 0);
        self.step(leader, Input::LearnerConnected(link));
        self.step(leader, Input::LearnerPacket(link, info));
    }

    fn has_resigned_after(&mut self, leader: i64, duration_ms: u64) -> bool {
        self.run(duration_ms);
        self.host(leader).first_role_ended_at.is_some()
    }
}

/// Server 1 would win an election, and replace the quorum's writes with its own history.
#[test]
fn a_pause_starts_no_election_that_a_voter_with_other_data_would_win() {
    for has_followed in [false, true] {
        for (returns_during_pause, connects) in
            [(false, false), (false, true), (true, false), (true, true)]
        {
            let mut zk = Ensemble::new();
            zk.host(1).is_partitioned = !has_followed;
            zk.run(300);
            let mut zk = zk.with_write(3);
            zk.disconnect(1);
            zk.run(1500);
            zk.host(2).is_partitioned = returns_during_pause;
            zk.deliver_vote(1, 3, 1, (7, LATER_ZXID));
            if connects {
                zk.connect_late_voter(3);
            }
            zk.host(2).is_partitioned = true;
            let case = (has_followed, returns_during_pause, connects);
            assert!(!zk.has_resigned_after(3, 3000), "{case:?}");
        }
    }
}

#[test]
fn a_recent_follower_starts_no_election_that_a_voter_with_other_data_would_win() {
    // Each vote is a sender and its candidate. Server 1 has other data, and server 2 has just left.
    for (votes, resigns) in [
        (&[(2, 2)][..], true),
        (&[(2, 1)], false),
        (&[(2, 2), (1, 1)], false),
    ] {
        let mut zk = Ensemble::with_five_voters().with_write(5);
        zk.disconnect(1);
        zk.run(1500);
        zk.host(5).is_partitioned = true;
        zk.disconnect(2);
        for &(from, candidate) in votes {
            zk.deliver_vote(from, 5, candidate, (7, LATER_ZXID));
        }
        assert_eq!(zk.has_resigned_after(5, 3000), resigns, "{votes:?}");
    }
}

#[test]
fn a_follower_remembers_that_its_leader_has_left_until_that_leader_responds_again() {
    for (has_left, responds_again) in [(false, false), (true, false), (true, true)] {
        let mut zk = Ensemble::new();
        zk.host(1).is_partitioned = true;
        zk.run(300);
        let mut zk = zk.with_write(3);
        if has_left {
            zk.deliver_vote(3, 2, 3, (1, Zxid::ZERO));
        }
        if responds_again {
            zk.run(300);
        }
        zk.host(3).is_partitioned = true;
        let lost = election::Input::Unreachable(ServerId(3));
        zk.step(2, Input::Election(lost));
        zk.run(2_000);
        zk.deliver_vote(1, 2, 1, (7, LATER_ZXID));
        let leaves = has_left && !responds_again;
        assert_eq!(zk.has_resigned_after(2, 200), leaves, "{has_left}");
    }
}

#[test]
fn a_replaced_leader_helps_to_replace_its_successor() {
    let mut zk = Ensemble::new().with_write(3);
    zk.host(3).is_partitioned = true;
    zk.run(2500);
    assert_eq!(zk.peer(2).state(), ServerState::Leading);
    let earlier = zk.connect(2, 60_000);
    zk.host(2).is_partitioned = true;
    zk.host(3).is_partitioned = false;
    // The reset of a heartbeat link arrives, but not that of the main connection.
    let link = zk.links.iter().rposition(|it| (it.0, it.2) == (2, 3));
    zk.step(3, Input::LearnerClosed(LinkId(link.unwrap() as u64)));
    zk.run(2000);
    assert!(zk.server(1).is_serving());
    let later = zk.connect(1, 60_000);
    assert!(zk.has_session(3, &earlier) && zk.has_session(3, &later));
}

#[test]
fn a_replaced_leader_is_recognized_by_a_silent_quorum_and_a_follower_in_a_later_epoch() {
    let zxid = Zxid::new(Epoch(2), 9);
    for (candidate, history, connects, is_later) in [
        (1, (2, zxid), false, false),
        (1, (3, zxid), false, true),
        (1, (2, zxid), true, true),
        (1, (3, Zxid::NONE), false, false),
        (1, (3, Zxid::NONE), true, false),
        (ServerId::NONE.0, (3, Zxid::NONE), false, true),
    ] {
        for is_silent in [false, true] {
            let mut zk = Ensemble::new().with_write(3);
            zk.disconnect(1);
            zk.host(2).is_partitioned = is_silent;
            zk.deliver_vote(1, 3, candidate, history);
            if connects {
                zk.connect_late_voter(3);
            }
            assert!(!zk.has_resigned_after(3, 1000));
            let case = (candidate, history, connects, is_silent);
            assert_eq!(
                zk.has_resigned_after(3, 1000),
                is_silent && is_later,
                "{case:?}"
            );
        }
    }
}

#[test]
fn a_replaced_leader_does_not_count_a_voter_that_waits_for_a_later_epoch() {
    let mut zk = Ensemble::with_five_voters().with_write(5);
    (1..=2).for_each(|sid| zk.disconnect(sid));
    let input = election::Input::Unreachable(ServerId(2));
    zk.step(5, Input::Election(input));
    zk.run(1500);
    zk.host(3).is_partitioned = true;
    zk.deliver_vote(1, 5, 1, (2, Zxid::new(Epoch(2), 1)));
    zk.connect_late_voter(5);
    assert!(!zk.has_resigned_after(5, 3000));
    zk.disconnect(3);
    assert!(zk.has_resigned_after(5, 100));
}
