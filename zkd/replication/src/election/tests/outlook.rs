//! Tests of a single election state machine: which voters it waits for, when it abandons a role,
//! and its external inputs.

use zkd_state::quorum::View;

use super::*;

const DECIDED: Instant = Instant(T0.0 + FINALIZE_WAIT_MS);

fn view(voters: i64) -> View {
    let lines = (1..=voters).map(|id| format!("server.{id}=10.0.0.{id}:2888:3888\n"));
    View::parse(&lines.collect::<String>()).unwrap()
}

/// Returns the election of server 2 or 3 after both have elected 3. The state of server 1 is
/// unknown.
fn elected(my_id: i64) -> Election {
    let mut election = looking_election(my_id, 3);
    let _ = receive(&mut election, T0, 5 - my_id, Looking, vote(3, 1, 0));
    election.step(DECIDED, Input::Timeout);
    assert!(election.ready().decided.is_some());
    election
}

#[test]
fn quorum_is_lost_when_the_last_voter_cannot_join() {
    for (state, peer_vote, is_gone) in [
        (Following, vote(3, 1, 0), false),
        (Following, vote(2, 0, 0), false),
        (Following, vote(2, 1, 0), true),
        (Following, vote(2, 2, 0), true),
        (Looking, vote(1, 0, 9), false),
        (Looking, vote(1, 1, 0), false),
        (Looking, vote(1, 1, 9), true),
        (Looking, vote(1, 2, 0), true),
    ] {
        let mut election = elected(3);
        let _ = unreachable(&mut election, 2);
        let _ = receive(&mut election, DECIDED, 1, state, peer_vote);
        assert_eq!(
            election.cannot_gather_quorum(&BTreeSet::new()),
            is_gone,
            "{state:?} {peer_vote:?}"
        );
    }
}

#[test]
fn leader_keeps_waiting_while_no_voter_looks_elsewhere() {
    for (state, peer_vote) in [(Looking, vote(3, 1, 0)), (Following, vote(2, 0, 0))] {
        let mut election = elected(3);
        let _ = receive(&mut election, DECIDED + 600, 1, state, peer_vote);
        assert!(
            !election.cannot_gather_quorum(&BTreeSet::new())
                && !election.is_waiting_elsewhere(ServerId(1)),
            "{state:?}"
        );
    }
}

#[test]
fn leader_reaches_a_quorum_only_through_a_reachable_or_joined_voter() {
    let (mut election, none) = (elected(3), BTreeSet::new());
    assert!(!election.reaches_no_quorum(&none));
    let _ = unreachable(&mut election, 2);
    assert!(election.reaches_no_quorum(&none));
    assert!(!election.reaches_no_quorum(&[ServerId(2)].into()));
}

#[test]
fn old_vote_for_this_server_does_not_mark_its_sender_as_empty() {
    for (candidate, may_stand_back) in [(3, true), (2, false), (1, false)] {
        let mut election = looking_election(3, 3);
        election.look_for_leader(T0, Zxid::new(Epoch(1), 3), Epoch(1));
        let _ = receive(&mut election, T0, 1, Looking, vote(candidate, 1, 0));
        assert_eq!(election.may_stand_back(), may_stand_back, "{candidate}");
    }
}

#[test]
fn a_second_leader_waits_for_another_election() {
    let mut election = elected(3);
    let _ = receive(&mut election, DECIDED, 1, Leading, vote(1, 0, 0));
    assert!(election.is_waiting_elsewhere(ServerId(1)));
}

#[test]
fn follower_abandons_a_leader_that_follows() {
    let mut election = elected(2);
    assert!(!election.is_elected_leader_gone());
    let _ = receive(&mut election, DECIDED, 3, Following, vote(1, 0, 0));
    assert!(election.is_elected_leader_gone());
    for sid in [1, 3] {
        let _ = unreachable(&mut election, sid);
    }
    assert!(
        !election.cannot_gather_quorum(&BTreeSet::new()),
        "a follower needs no quorum"
    );
    election.look_for_leader(DECIDED, Zxid::ZERO, Epoch(0));
    let _ = unreachable(&mut election, 3);
    assert!(
        !election.is_elected_leader_gone(),
        "a LOOKING server has no leader"
    );
}

#[test]
fn only_the_follower_of_a_dead_leader_is_waited_for() {
    for lives in [true, false] {
        let mut election = looking_election(3, 5);
        election.refuse_established_leader();
        let _ = receive(&mut election, T0, 4, Following, vote(5, 0, 0));
        assert_eq!(
            receive(&mut election, T0, 5, Leading, vote(5, 0, 0)).decided,
            None
        );
        if !lives {
            let _ = unreachable(&mut election, 5);
        }
        let _ = receive(&mut election, T0, 1, Looking, vote(3, 1, 0));
        let ready = receive(&mut election, T0, 2, Looking, vote(3, 1, 0));
        assert_eq!(ready.decided.is_some(), lives);
    }
}

#[test]
fn new_round_discards_old_leading_votes() {
    let mut election = looking_election(1, 5);
    let _ = receive(&mut election, T0, 3, Leading, vote(3, 7, 2));
    election.look_for_leader(T0, Zxid::ZERO, Epoch(0));
    assert_eq!(
        receive(&mut election, T0, 2, Following, vote(3, 7, 2)).decided,
        None
    );
}

/// ZOOKEEPER-1805.
#[test]
fn old_format_vote_matches_by_leader_only() {
    let mut election = looking_election(1, 5);
    let notification = Notification {
        version: 0,
        ..Notification::new(Following, vote(3, 7, 1), "".into())
    };
    election.step(
        T0,
        Input::Notification {
            from: ServerId(2),
            notification,
        },
    );
    assert!(
        receive(&mut election, T0, 3, Leading, vote(3, 7, 2))
            .decided
            .is_some()
    );
}

#[test]
fn joins_a_lone_leader_unless_behind_or_recently_tried() {
    let last = |counter| Zxid::new(Epoch(2), counter);
    let mut election = looking_election(1, 3);
    for (at, counter, joins) in [(0, 4, false), (0, 5, true), (499, 5, false), (500, 5, true)] {
        election.look_for_leader(T0 + at, last(5), Epoch(2));
        let leader_vote = Vote {
            zxid: last(counter),
            ..vote(3, 0, 2)
        };
        assert_eq!(
            receive(&mut election, T0 + at, 3, Leading, leader_vote)
                .decided
                .is_some(),
            joins,
            "{at} {counter}"
        );
    }
}

#[test]
fn replies_to_looking_non_voters_are_rate_limited() {
    let mut election = looking_election(1, 3);
    for (at, state, replies) in [
        (0, Observing, 0),
        (0, Looking, 1),
        (19, Looking, 0),
        (20, Looking, 1),
    ] {
        assert_eq!(
            receive(&mut election, T0 + at, 9, state, vote(9, 1, 0))
                .send
                .len(),
            replies,
            "{at}"
        );
    }
}

#[test]
fn diverged_server_keeps_its_vote_and_names_missing_voters() {
    let (mut election, zxid) = (looking_election(3, 3), Zxid::new(Epoch(2), 5));
    election.look_as_diverged(T0, zxid, Epoch(2));
    let _ = receive(
        &mut election,
        T0,
        2,
        Looking,
        Vote {
            zxid,
            ..vote(3, 2, 2)
        },
    );
    assert!(election.vote().is_diverged());
    let diverged = election.vote().leader;
    assert_eq!(election.wait(), Some(ElectionWait::IntactCopy(diverged)));
    let _ = receive(
        &mut election,
        T0,
        1,
        Looking,
        Vote {
            zxid,
            ..vote(3, 2, 0)
        },
    );
    assert!(!election.is_quorum_sufficient(), "2 does not agree");
}

#[test]
fn the_oracle_elects_one_of_two_if_it_has_a_database() {
    for (is_granted, last, leads) in [
        (true, Zxid::ZERO, true),
        (false, Zxid::ZERO, false),
        (true, Zxid::NONE, false),
    ] {
        let mut election = looking_election(1, 2);
        election.set_oracle_grant(&view(2), is_granted);
        election.look_for_leader(T0, last, Epoch(0));
        assert_eq!(unreachable(&mut election, 2).decided.is_some(), leads);
    }
}

#[test]
fn transfer_stands_back_and_notifies_next_voters() {
    let mut election = elected(3);
    election.yield_to(ServerId(1));
    election.set_next_view(Some(&view(4)));
    election.look_for_leader(DECIDED, Zxid::ZERO, Epoch(0));
    let sent = election.ready().send;
    let votes: Vec<_> = sent
        .iter()
        .map(|(to, told)| (to.0, told.vote.leader.0))
        .collect();
    assert_eq!(votes, [1, 2, 4].map(|to| (to, ServerId::NONE.0)));
}

#[test]
fn follows_an_appointed_leader_that_was_unreachable() {
    let mut election = elected(3);
    let _ = unreachable(&mut election, 1);
    assert_eq!(
        election.enter_role_without_election(DECIDED, ServerId(1)),
        Following
    );
    assert_eq!(
        (election.state(), election.vote().leader),
        (Following, ServerId(1))
    );
    assert!(!election.is_elected_leader_gone());
}

#[test]
fn joining_server_advertises_no_history() {
    let mut election = looking_election(4, 3);
    election.config.is_participant = true;
    election.look_for_leader(T0, Zxid::new(Epoch(1), 5), Epoch(1));
    let advertised = election.vote();
    assert_eq!(
        (advertised.leader, advertised.zxid),
        (ServerId::NONE, Zxid(i64::MIN))
    );
}

#[test]
fn epoch_mismatch_is_ignored_only_in_the_current_round() {
    for (round, joins) in [(1, true), (7, false)] {
        let mut election = looking_election(1, 5);
        let _ = receive(&mut election, T0, 2, Following, vote(3, round, 0));
        let _ = receive(&mut election, T0, 4, Following, vote(3, round, 1));
        let ready = receive(&mut election, T0, 3, Leading, vote(3, round, 2));
        assert_eq!(ready.decided.is_some(), joins, "{round}");
    }
}

#[test]
fn vote_with_an_epoch_zero_zxid_is_never_diverged() {
    for (epoch, is_diverged) in [(0, false), (1, true)] {
        let peer_vote = Vote {
            zxid: Zxid::new(Epoch(epoch), 5),
            ..vote(1, 1, -1)
        };
        assert_eq!(peer_vote.is_diverged(), is_diverged);
    }
}

#[test]
fn following_vote_from_an_old_connection_counts_unless_its_round_is_older() {
    for (round, is_gone) in [(0, false), (1, true)] {
        let mut election = elected(2);
        let _ = receive(&mut election, DECIDED, 3, Following, vote(1, round, 0));
        election.on_new_connection(ServerId(3));
        assert_eq!(election.is_elected_leader_gone(), is_gone, "{round}");
    }
}

#[test]
fn appointment_clears_earlier_reconnects() {
    let mut election = elected(2);
    election.on_new_connection(ServerId(3));
    election.enter_role_without_election(DECIDED, ServerId(3));
    let _ = receive(&mut election, DECIDED, 3, Looking, vote(3, 1, 0));
    assert!(!election.is_elected_leader_gone());
}
