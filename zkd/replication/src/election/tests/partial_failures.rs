//! Tests of the rules for a silent leader and for a server that stands back.

use super::*;

const LAST: Zxid = Zxid(0x1_0000_0005);

fn candidate(leader: i64, zxid: Zxid) -> Vote {
    Vote {
        zxid,
        ..vote(leader, 2, 1)
    }
}

/// Returns the election of server 3 of three, which stands back in round 2.
fn standing_back() -> Election {
    let mut election = looking_election(3, 3);
    election.stand_back(1_000);
    election.look_for_leader(T0, LAST, Epoch(1));
    assert!(election.vote().is_standing_back());
    election
}

#[test]
fn a_server_that_stands_back_supports_a_candidate_with_its_history() {
    let mut election = standing_back();
    let _ = receive(&mut election, T0, 1, Looking, candidate(1, LAST));
    let ready = unreachable(&mut election, 2);
    assert_eq!(ready.decided, Some((Following, candidate(1, LAST))));
}

#[test]
fn a_server_that_is_ahead_stands_back_until_the_time_is_up() {
    let behind = candidate(1, Zxid(LAST.0 - 1));
    let mut election = standing_back();
    let _ = receive(&mut election, T0, 1, Looking, behind);
    // Server 1 may still reach server 2.
    let _ = unreachable(&mut election, 2);
    election.step(T0 + 999, Input::Timeout);
    assert!(election.vote().is_standing_back());
    election.step(T0 + 1_000, Input::Timeout);
    assert_eq!(election.vote(), candidate(3, LAST), "the time is up");
}

#[test]
fn servers_that_all_stand_back_elect_the_best_one() {
    let mut election = standing_back();
    let none = election.vote();
    for from in [1, 2] {
        assert_eq!(
            receive(&mut election, T0, from, Looking, none).decided,
            None
        );
    }
    election.step(T0 + 1_000, Input::Timeout);
    assert_eq!(election.vote(), candidate(3, LAST));
}

#[test]
fn a_candidate_stands_back_once_its_voter_has_tried_to_follow_it() {
    for (delay_ms, stands_back) in [(10, false), (1_000, true)] {
        let mut election = looking_election(3, 5);
        election.look_for_leader(T0, LAST, Epoch(1));
        let _ = receive(&mut election, T0, 1, Looking, candidate(3, LAST));
        let next = Vote {
            election_epoch: 3,
            ..candidate(1, Zxid(LAST.0 - 1))
        };
        let _ = receive(&mut election, T0 + delay_ms, 1, Looking, next);
        assert_eq!(election.vote().is_standing_back(), stands_back);
    }
}

#[test]
fn a_server_with_data_does_not_stand_back_for_an_empty_one() {
    let mut election = standing_back();
    let _ = receive(&mut election, T0, 1, Looking, vote(1, 2, 0));
    assert_eq!(election.vote(), candidate(3, LAST));
    assert!(!election.may_stand_back());
}

/// Returns a silence of `duration_ms`, in which server 1 was first heard after `contact_ms`.
fn silence(contact_ms: u64, duration_ms: u64) -> LeaderSilence {
    let mut silence = LeaderSilence::default();
    (silence.limit_ms, silence.duration_ms) = (1_400, contact_ms);
    silence.record_contact(ServerId(1));
    silence.duration_ms = duration_ms;
    silence
}

#[test]
fn a_leader_is_opposed_only_by_a_quorum_of_fresh_suspicions() {
    let following = |my_id| {
        let mut election = looking_election(my_id, 3);
        let ready = receive(&mut election, T0, 3, Leading, vote(3, 1, 0));
        assert!(ready.decided.is_some());
        election
    };
    let (mut first, mut second) = (following(1), following(2));
    let rule = QuorumVerifier::majority((1..=3).map(ServerId));
    let _ = receive(&mut second, T0, 1, Following, vote(3, 1, 0));
    assert!(!second.is_leader_opposed(T0, &rule, &silence(0, 1_400)));

    first.announce_suspicion();
    let [(ServerId(2), sent), (ServerId(3), _)] = &first.ready().send[..] else {
        panic!("both other voters are notified");
    };
    let notification = Notification::decode(&sent.encode()).unwrap();
    let from = ServerId(1);
    second.step(T0, Input::Notification { from, notification });
    assert!(second.is_leader_opposed(T0, &rule, &silence(0, 1_400)));
    assert!(!second.is_leader_opposed(T0 + 1_000, &rule, &silence(0, 1_400)));
    for (contact_ms, counts_at_ms) in [(500, 1_400), (1_000, 2_000), (3_000, 4_400)] {
        let is_opposed = |ms| second.is_leader_opposed(T0, &rule, &silence(contact_ms, ms));
        assert!(is_opposed(counts_at_ms) && !is_opposed(counts_at_ms - 1));
    }
}

#[test]
fn a_leader_that_has_restarted_counts_against_itself() {
    let mut election = looking_election(1, 3);
    let rule = QuorumVerifier::majority((1..=3).map(ServerId));
    let _ = receive(&mut election, T0, 3, Leading, vote(3, 1, 0));
    assert!(!election.is_leader_opposed(T0, &rule, &silence(0, 1_400)));
    let _ = receive(&mut election, T0, 3, Looking, vote(3, 1, 0));
    assert!(election.is_leader_opposed(T0, &rule, &silence(0, 1_400)));

    // An old notification counts only if it arrived during this silence.
    assert!(!election.is_leader_opposed(T0 + 1_000, &rule, &silence(0, 1_400)));
    let mut since_restart = silence(0, 400);
    since_restart.record_contact(ServerId(3));
    since_restart.duration_ms = 1_400;
    assert!(election.is_leader_opposed(T0 + 1_000, &rule, &since_restart));
    let _ = receive(&mut election, T0, 3, Leading, vote(3, 1, 0));
    assert!(!election.is_leader_opposed(T0 + 1_000, &rule, &since_restart));
}

/// Returns the election of one of three servers, which has joined `leader` in round 1.
fn follower_of(my_id: i64, leader: i64) -> Election {
    let mut election = looking_election(my_id, 3);
    let _ = receive(&mut election, T0, leader, Leading, vote(leader, 1, 0));
    assert_eq!(election.state(), Following);
    election
}

#[test]
fn a_voter_of_a_later_epoch_replaces_a_silent_leader_only_if_it_was_seen_before() {
    let rule = QuorumVerifier::majority((1..=3).map(ServerId));
    for (earlier_epoch, has_leader_left, is_opposed) in [
        (None, false, false),
        (Some(7), false, false),
        (Some(0), false, true),
        (None, true, true),
    ] {
        let (mut election, mut silence) = (follower_of(2, 3), silence(0, 1_400));
        if let Some(epoch) = earlier_epoch {
            let _ = receive(&mut election, T0, 1, Looking, vote(1, 1, epoch));
        }
        election.record_recent_voters(&mut silence);
        let _ = receive(&mut election, T0, 1, Looking, vote(1, 1, 7));
        silence.has_leader_left = has_leader_left;
        assert_eq!(election.is_leader_opposed(T0, &rule, &silence), is_opposed);
    }
}

#[test]
fn a_follower_replies_only_to_a_suspicion_of_another_leader() {
    for (suspected, replies) in [(3, 0), (1, 1)] {
        let (mut election, mut sender) = (follower_of(1, 3), follower_of(2, suspected));
        assert_eq!(
            receive(&mut election, T0, 2, Following, sender.vote()).send,
            []
        );
        sender.announce_suspicion();
        let (from, notification) = (ServerId(2), sender.ready().send.remove(0).1);
        election.step(T0, Input::Notification { from, notification });
        assert_eq!(election.ready().send.len(), replies);
    }
}

#[test]
fn an_avoided_leader_is_joined_only_after_a_delay() {
    let mut election = follower_of(1, 3);
    election.avoid_leader(T0);
    election.forget_unfit_voters(|_| true);
    election.look_for_leader(T0, Zxid::ZERO, Epoch(0));
    for (now, state) in [(T0 + 10, Looking), (T0 + 5_000, Following)] {
        let _ = receive(&mut election, now, 2, Following, vote(3, 1, 0));
        let _ = receive(&mut election, now, 3, Leading, vote(3, 1, 0));
        assert_eq!(election.state(), state);
    }
}

#[test]
fn a_server_that_stands_back_supports_neither_itself_nor_a_diverged_candidate() {
    let diverged = Vote {
        peer_epoch: Epoch(0),
        ..candidate(1, LAST)
    };
    for offered in [candidate(3, LAST), diverged] {
        let mut election = standing_back();
        let _ = receive(&mut election, T0, 1, Looking, offered);
        assert!(election.vote().is_standing_back(), "{offered:?}");
    }
}

#[test]
fn a_voter_with_lost_data_replaces_no_leader_until_it_has_a_history_again() {
    let mut election = standing_back();
    assert!(election.has_quorum_of_faster_disks());
    let behind = Zxid(LAST.0 - 1);
    for (sent, is_fit) in [
        (candidate(1, Zxid::NONE), false),
        (candidate(2, behind), false),
        (candidate(1, behind), true),
        (candidate(1, Zxid::NONE), false),
    ] {
        let _ = receive(&mut election, T0, 1, Looking, sent);
        assert_eq!(election.has_quorum_of_faster_disks(), is_fit, "{sent:?}");
    }
    for (synced, is_fit) in [(2, false), (1, true)] {
        election.forget_unfit_voters(|sid| sid == ServerId(synced));
        assert_eq!(election.has_quorum_of_faster_disks(), is_fit);
    }
}

#[test]
fn a_voter_that_stood_back_for_its_disk_is_unfit_until_it_has_stored_the_history() {
    let mut election = standing_back();
    let _ = receive(
        &mut election,
        T0,
        1,
        Looking,
        candidate(1, LAST).standing_back(),
    );
    for (synced, is_fit) in [(2, false), (1, true)] {
        election.forget_unfit_voters(|sid| sid == ServerId(synced));
        assert_eq!(election.has_quorum_of_faster_disks(), is_fit);
    }
}

#[test]
fn a_repeated_vote_does_not_make_its_candidate_stand_back() {
    let mut election = looking_election(3, 5);
    election.look_for_leader(T0, LAST, Epoch(1));
    for now in [T0, T0 + 5_000] {
        let _ = receive(&mut election, now, 1, Looking, candidate(3, LAST));
    }
    let _ = receive(&mut election, T0 + 5_000, 2, Looking, vote(2, 3, 1));
    assert_eq!((election.round(), election.vote().leader), (3, ServerId(3)));
}

#[test]
fn a_later_round_shows_that_a_voter_has_left_the_elected_leader() {
    let mut election = looking_election(3, 3);
    for from in [1, 2] {
        let _ = receive(&mut election, T0, from, Looking, vote(3, 1, 0));
    }
    assert_eq!(election.state(), Leading);
    assert!(!election.is_waiting_elsewhere(ServerId(1)));
    let _ = receive(&mut election, T0, 1, Looking, vote(1, 2, 0));
    assert!(election.is_waiting_elsewhere(ServerId(1)));
}

#[test]
fn empty_servers_wait_for_a_voter_with_data_that_stood_back_and_failed() {
    let mut election = looking_election(1, 3);
    for sent in [candidate(3, LAST), standing_back().vote()] {
        let _ = receive(&mut election, T0, 3, Looking, sent);
    }
    let _ = unreachable(&mut election, 3);
    let _ = receive(&mut election, T0, 2, Looking, vote(2, 3, 0));
    for _ in 0..10 {
        election.step(election.poll_timeout().unwrap(), Input::Timeout);
        assert_eq!(election.state(), Looking);
    }
    let wait = ElectionWait::VoterWithData(ServerId(3));
    assert_eq!(election.wait(), Some(wait));
}

#[test]
fn a_voter_whose_list_lacks_the_elected_leader_waits_elsewhere() {
    for (voters, is_waiting) in [([1, 2, 3], false), ([1, 2, 4], true)] {
        let mut election = looking_election(3, 3);
        let lines = voters.map(|sid| format!("server.{sid}=h{sid}:1:2\n"));
        let notification = Notification::new(Looking, vote(1, 1, 0), lines.concat().into());
        let from = ServerId(1);
        election.step(T0, Input::Notification { from, notification });
        let _ = receive(&mut election, T0, 2, Looking, vote(3, 1, 0));
        election.step(T0 + FINALIZE_WAIT_MS, Input::Timeout);

        assert_eq!(election.state(), Leading);
        assert_eq!(election.is_waiting_elsewhere(from), is_waiting);
    }
}
