//! Tests of a single election state machine: which voters it waits for, when it abandons a role,
//! and its external inputs.

use super::*;
use crate::quorum::View;

const DECIDED: Instant = Instant(T0.0 + FINALIZE_WAIT_MS);

fn view(voters: i64) -> View {
    let lines = (1..=voters).map(|id| format!("server.{id}=10.0.0.{id}:2888:3888\n"));
    View::parse(&lines.collect::<String>()).unwrap()
}

/// Returns the election of server 2 or 3 after both have elected 3. The state of server 1 is
/// unknown.
fn elected(my_id: i64) -> Election {
    let mut election = machine(my_id, 3);
    let _ = hear(&mut election, T0, 5 - my_id, Looking, vote(3, 1, 0));
    election.step(DECIDED, Input::Timeout);
    assert!(election.ready().decided.is_some());
    election
}

#[test]
fn a_leader_gives_up_the_last_voter_that_could_come() {
    for (state, said, is_gone) in [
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
        let _ = hear(&mut election, DECIDED, 1, state, said);
        assert_eq!(
            election.quorum_is_gone(&BTreeSet::new()),
            is_gone,
            "{state:?} {said:?}"
        );
    }
}

#[test]
fn a_lonely_leader_stays_unless_somebody_looks_for_another() {
    for (state, said) in [(Looking, vote(3, 1, 0)), (Following, vote(2, 0, 0))] {
        let mut election = elected(3);
        let _ = hear(&mut election, DECIDED + 600, 1, state, said);
        assert!(!election.quorum_is_gone(&BTreeSet::new()), "{state:?}");
    }
}

#[test]
fn a_follower_gives_up_a_leader_that_follows() {
    let mut election = elected(2);
    assert!(!election.leader_is_gone());
    let _ = hear(&mut election, DECIDED, 3, Following, vote(1, 0, 0));
    assert!(election.leader_is_gone());
    for sid in [1, 3] {
        let _ = unreachable(&mut election, sid);
    }
    assert!(!election.quorum_is_gone(&BTreeSet::new()), "a follower needs no quorum");
    election.look(DECIDED, Zxid::ZERO, Epoch(0));
    let _ = unreachable(&mut election, 3);
    assert!(!election.leader_is_gone(), "a LOOKING server has no leader");
}

#[test]
fn only_the_follower_of_a_dead_leader_is_waited_for() {
    for lives in [true, false] {
        let mut election = machine(3, 5);
        election.stay_out();
        let _ = hear(&mut election, T0, 4, Following, vote(5, 0, 0));
        assert_eq!(
            hear(&mut election, T0, 5, Leading, vote(5, 0, 0)).decided,
            None
        );
        if !lives {
            let _ = unreachable(&mut election, 5);
        }
        let _ = hear(&mut election, T0, 1, Looking, vote(3, 1, 0));
        let ready = hear(&mut election, T0, 2, Looking, vote(3, 1, 0));
        assert_eq!(ready.decided.is_some(), lives);
    }
}

#[test]
fn what_was_said_of_the_last_reign_does_not_count_in_the_next_election() {
    let mut election = machine(1, 5);
    let _ = hear(&mut election, T0, 3, Leading, vote(3, 7, 2));
    election.look(T0, Zxid::ZERO, Epoch(0));
    assert_eq!(
        hear(&mut election, T0, 2, Following, vote(3, 7, 2)).decided,
        None
    );
}

/// ZOOKEEPER-1805.
#[test]
fn of_a_vote_in_the_old_format_only_the_leader_counts() {
    let mut election = machine(1, 5);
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
        hear(&mut election, T0, 3, Leading, vote(3, 7, 2))
            .decided
            .is_some()
    );
}

#[test]
fn a_lone_leader_is_joined_unless_it_knows_less_or_was_just_tried() {
    let last = |counter| Zxid::new(Epoch(2), counter);
    let mut election = machine(1, 3);
    for (at, counter, joins) in [(0, 4, false), (0, 5, true), (499, 5, false), (500, 5, true)] {
        election.look(T0 + at, last(5), Epoch(2));
        let reign = Vote {
            zxid: last(counter),
            ..vote(3, 0, 2)
        };
        assert_eq!(
            hear(&mut election, T0 + at, 3, Leading, reign)
                .decided
                .is_some(),
            joins,
            "{at} {counter}"
        );
    }
}

#[test]
fn a_stranger_is_answered_when_it_looks_and_not_too_often() {
    let mut election = machine(1, 3);
    for (at, state, answers) in [
        (0, Observing, 0),
        (0, Looking, 1),
        (19, Looking, 0),
        (20, Looking, 1),
    ] {
        assert_eq!(
            hear(&mut election, T0 + at, 9, state, vote(9, 1, 0))
                .send
                .len(),
            answers,
            "{at}"
        );
    }
}

#[test]
fn a_server_in_doubt_takes_no_better_vote_for_itself_and_names_who_is_missing() {
    let (mut election, zxid) = (machine(3, 3), Zxid::new(Epoch(2), 5));
    election.look_in_doubt(T0, zxid, Epoch(2));
    let _ = hear(
        &mut election,
        T0,
        2,
        Looking,
        Vote {
            zxid,
            ..vote(3, 2, 2)
        },
    );
    assert!(election.vote().is_doubted());
    let warnings = [0; 4].map(|_| {
        election.step(election.poll_timeout().unwrap(), Input::Timeout);
        election.ready().warnings.concat()
    });
    assert_eq!(warnings[..3], [""; 3]);
    assert!(
        warnings[3].contains("may have an intact copy (1)"),
        "{warnings:?}"
    );
    let _ = hear(
        &mut election,
        T0,
        1,
        Looking,
        Vote {
            zxid,
            ..vote(3, 2, 0)
        },
    );
    assert!(!election.may_win(), "2 does not agree");
}

#[test]
fn the_oracle_elects_one_of_two_if_it_has_a_database() {
    for (is_granted, last, leads) in [
        (true, Zxid::ZERO, true),
        (false, Zxid::ZERO, false),
        (true, Zxid::NONE, false),
    ] {
        let mut election = machine(1, 2);
        election.grant(&view(2), is_granted);
        election.look(T0, last, Epoch(0));
        assert_eq!(unreachable(&mut election, 2).decided.is_some(), leads);
    }
}

#[test]
fn a_leader_that_hands_over_votes_for_its_heir_and_tells_the_next_ensemble() {
    let mut election = elected(3);
    election.yield_to(ServerId(1));
    election.expect(Some(&view(4)));
    election.look(DECIDED, Zxid::ZERO, Epoch(0));
    let told = election.ready().send;
    let told: Vec<_> = told
        .iter()
        .map(|(to, told)| (to.0, told.vote.leader.0))
        .collect();
    assert_eq!(told, [(1, 1), (2, 1), (4, 1)]);
}

#[test]
fn an_appointed_leader_is_followed_whatever_was_known_of_it() {
    let mut election = elected(3);
    let _ = unreachable(&mut election, 1);
    assert_eq!(election.appoint(DECIDED, ServerId(1)), Following);
    assert_eq!(
        (election.state(), election.vote().leader),
        (Following, ServerId(1))
    );
    assert!(!election.leader_is_gone());
}

#[test]
fn a_joiner_tells_no_history_that_could_win() {
    let mut election = machine(4, 3);
    election.config.is_participant = true;
    election.look(T0, Zxid::new(Epoch(1), 5), Epoch(1));
    let told = election.vote();
    assert_eq!((told.leader, told.zxid), (ServerId::NONE, Zxid(i64::MIN)));
}

#[test]
fn followers_of_other_epochs_count_for_a_leader_only_in_the_own_round() {
    for (round, joins) in [(1, true), (7, false)] {
        let mut election = machine(1, 5);
        let _ = hear(&mut election, T0, 2, Following, vote(3, round, 0));
        let _ = hear(&mut election, T0, 4, Following, vote(3, round, 1));
        let ready = hear(&mut election, T0, 3, Leading, vote(3, round, 2));
        assert_eq!(ready.decided.is_some(), joins, "{round}");
    }
}

#[test]
fn a_server_without_txns_of_an_ensemble_is_never_in_doubt() {
    for (epoch, is_doubted) in [(0, false), (1, true)] {
        let said = Vote {
            zxid: Zxid::new(Epoch(epoch), 5),
            ..vote(1, 1, -1)
        };
        assert_eq!(said.is_doubted(), is_doubted);
    }
}

#[test]
fn that_the_leader_followed_on_an_earlier_connection_counts_unless_the_round_was_older() {
    for (round, is_gone) in [(0, false), (1, true)] {
        let mut election = elected(2);
        let _ = hear(&mut election, DECIDED, 3, Following, vote(1, round, 0));
        election.on_new_connection(ServerId(3));
        assert_eq!(election.leader_is_gone(), is_gone, "{round}");
    }
}

#[test]
fn an_appointed_leader_is_not_suspected_for_a_connection_of_the_reign_before() {
    let mut election = elected(2);
    election.on_new_connection(ServerId(3));
    election.appoint(DECIDED, ServerId(3));
    let _ = hear(&mut election, DECIDED, 3, Looking, vote(3, 1, 0));
    assert!(!election.leader_is_gone());
}
