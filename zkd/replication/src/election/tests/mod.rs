//! Tests of the election: transcripts, randomized ensembles, and a single state machine with
//! scripted input.

mod outlook;
mod partial_failures;
mod transcripts;

use std::collections::BTreeSet;

use zkd_proto::prng::Prng;
use zkd_state::data_state::ElectionWait;

use super::test_network::{NetworkProfile, TestNetwork};
use super::*;

// ---- randomized ensembles ----

fn ensemble(prng: &mut Prng, seed: u64) -> (TestNetwork, Vec<ServerId>) {
    let voters: Vec<ServerId> = (1..=prng.between(1, 7) as i64).map(ServerId).collect();
    let observers = (101..101 + prng.below(3) as i64).map(ServerId);
    let network = TestNetwork::new(QuorumVerifier::majority(voters.iter().copied()), seed);
    (network, voters.into_iter().chain(observers).collect())
}

fn start_with_random_history(network: &mut TestNetwork, prng: &mut Prng, sid: ServerId) {
    let epoch = Epoch(prng.below(3) as i64);
    let (zxid, epoch) = match network.servers.get(&sid) {
        Some(server) => (server.zxid, server.epoch),
        None => (Zxid::new(epoch, prng.below(4) as u32), epoch),
    };
    network.start(sid, zxid, epoch);
}

/// After any sequence of faults, once the network is reliable and all servers run, they agree on
/// one leader within bounded time and a bounded number of messages.
#[test]
fn ensemble_converges_after_random_faults() {
    for seed in 0..400 {
        let mut prng = Prng::new(seed);
        let (mut network, all) = ensemble(&mut prng, seed);
        network.profile = NetworkProfile {
            delay_max_ms: prng.between(1, 60),
            loss_one_in: *prng.pick(&[0, 3, 10]),
            duplicate_one_in: *prng.pick(&[0, 2, 10]),
            reorders: prng.one_in(2),
        };
        for _ in 0..prng.between(5, 60) {
            let sid = *prng.pick(&all);
            let other = *prng.pick(&all);
            let known = network.servers.contains_key(&sid);
            let alive = network.servers.get(&sid).is_some_and(|server| server.alive);
            match prng.below(10) {
                0..4 if !alive => start_with_random_history(&mut network, &mut prng, sid),
                4 if alive => network.kill(sid),
                5 if alive => network.pause(sid),
                6 if known => network.resume(sid),
                7 if sid != other => network.partition(sid, other),
                8 if sid != other => network.heal(sid, other),
                _ => {}
            }
            let ms = *prng.pick(&[0, 1, 5, 50, 500]);
            network.run_for_ms(ms);
        }
        network.profile.loss_one_in = 0;
        network.profile.reorders = false;
        for &sid in &all {
            for &other in &all {
                network.heal(sid, other);
            }
        }
        for &sid in &all {
            if network.servers.get(&sid).is_some_and(|server| server.alive) {
                network.resume(sid);
            } else {
                start_with_random_history(&mut network, &mut prng, sid);
            }
        }
        let (messages, elections) = (network.messages, total_elections(&network));
        network.run_for_ms(60_000);
        assert!(
            network.agreed_leader().is_some(),
            "seed {seed}: no agreement:\n{}",
            network.log.join("\n")
        );
        let (messages, elections) = (
            network.messages - messages,
            total_elections(&network) - elections,
        );
        assert!(
            messages < 5_000 && elections < 200,
            "seed {seed}: {messages} messages, {elections} elections"
        );
    }
}

fn total_elections(network: &TestNetwork) -> u64 {
    network
        .servers
        .values()
        .map(|server| server.elections)
        .sum()
}

/// On a reliable network, neither a near-simultaneous start nor the leader's death incurs the 200
/// ms wait, in whatever order the servers detect it.
#[test]
fn startup_and_failover_skip_the_finalize_wait() {
    let mut slow = Vec::new();
    for seed in 0..300 {
        let mut prng = Prng::new(seed);
        let voters: Vec<ServerId> = (1..=*prng.pick(&[3, 5, 7])).map(ServerId).collect();
        let mut network = TestNetwork::new(QuorumVerifier::majority(voters.iter().copied()), seed);
        network.profile.delay_max_ms = prng.between(1, 4);
        let mut order = voters.clone();
        while !order.is_empty() {
            let next = order.remove(prng.below(order.len() as u64) as usize);
            network.start(next, Zxid::ZERO, Epoch(0));
            let pause = prng.below(4);
            network.run_for_ms(pause);
        }
        for round in 0..4 {
            network.run_for_ms(60);
            if network.agreed_leader().is_none() {
                slow.push((seed, round));
                network.run_for_ms(5_000);
            }
            let leader = network.agreed_leader().expect("an agreement in the end");
            network.kill(leader);
            network.run_for_ms(60);
            if network.agreed_leader().is_none() {
                slow.push((seed, round));
                network.run_for_ms(5_000);
            }
            network.start(leader, Zxid::ZERO, Epoch(0));
        }
    }
    assert!(
        slow.is_empty(),
        "{} of 2400 were slow: {slow:?}",
        slow.len()
    );
}

// ---- one state machine with scripted input ----

const T0: Instant = Instant(1_000);

fn looking_election(my_id: i64, voters: i64) -> Election {
    let verifier = QuorumVerifier::majority((1..=voters).map(ServerId));
    let config = ElectionConfig::new(ServerId(my_id), verifier, "version=0".into());
    let mut election = Election::new(config);
    election.look_for_leader(T0, Zxid::ZERO, Epoch(0));
    let _ = election.ready();
    election
}

fn vote(leader: i64, round: i64, epoch: i64) -> Vote {
    Vote {
        leader: ServerId(leader),
        zxid: Zxid::ZERO,
        election_epoch: round,
        peer_epoch: Epoch(epoch),
    }
}

fn receive(
    election: &mut Election,
    now: Instant,
    from: i64,
    state: ServerState,
    vote: Vote,
) -> ElectionReady {
    let notification = Notification::new(state, vote, "version=0".into());
    let from = ServerId(from);
    election.step(now, Input::Notification { from, notification });
    election.ready()
}

fn unreachable(election: &mut Election, sid: i64) -> ElectionReady {
    election.step(T0, Input::Unreachable(ServerId(sid)));
    election.ready()
}

use ServerState::{Following, Leading, Looking, Observing};

#[test]
fn joins_only_after_the_leader_reports_leading() {
    let mut election = looking_election(1, 3);
    let leader_vote = vote(3, 7, 2);
    assert_eq!(
        receive(&mut election, T0, 2, Following, leader_vote).decided,
        None
    );
    let ready = receive(&mut election, T0, 3, Leading, leader_vote);
    assert_eq!(ready.decided, Some((Following, leader_vote)));
    assert_eq!(election.round(), 7, "this server adopts the leader's round");
    // A quorum of followers is not enough without the leader's own notification.
    let mut election = looking_election(1, 5);
    for from in 2..=4 {
        assert_eq!(
            receive(&mut election, T0, from, Following, vote(5, 7, 2)).decided,
            None
        );
    }
    assert_eq!(
        receive(&mut election, T0, 4, Observing, leader_vote).decided,
        None
    );
}

#[test]
fn decided_votes_of_other_rounds_must_match_in_epoch() {
    let mut election = looking_election(1, 5);
    let _ = receive(&mut election, T0, 2, Following, vote(3, 7, 2));
    // The leader is already in a later epoch, so the vote of server 2 is stale.
    assert_eq!(
        receive(&mut election, T0, 3, Leading, vote(3, 7, 3)).decided,
        None
    );
    assert!(
        receive(&mut election, T0, 2, Following, vote(3, 8, 3))
            .decided
            .is_some()
    );
    // In the same round only the leader counts.
    let mut election = looking_election(1, 3);
    let _ = receive(&mut election, T0, 2, Following, vote(3, 1, 2));
    assert!(
        receive(&mut election, T0, 3, Leading, vote(3, 1, 3))
            .decided
            .is_some()
    );
}

#[test]
fn accepts_leadership_only_in_the_current_round() {
    let mut election = looking_election(3, 3);
    for from in [1, 2] {
        assert_eq!(
            receive(&mut election, T0, from, Following, vote(3, 7, 2)).decided,
            None
        );
    }
    let mut election = looking_election(3, 3);
    let ready = receive(&mut election, T0, 1, Following, vote(3, 1, 0));
    assert_eq!(ready.decided, Some((Leading, vote(3, 1, 0))));
}

#[test]
fn server_with_lost_data_ignores_stale_votes_for_itself() {
    let mut election = looking_election(3, 3);
    election.look_for_leader(T0, Zxid::NONE, Epoch(1));
    for from in [1, 2] {
        let stale = vote(3, election.round, 1);
        let decided = receive(&mut election, T0, from, Following, stale).decided;
        assert_eq!(decided, None);
    }
}

/// Server 1 has the newest transactions but has diverged. Server 2 is empty. Server 3 is offline
/// and may have an intact copy.
#[test]
fn diverged_server_leads_only_after_all_voters_respond() {
    let (last, epoch) = (Zxid::new(Epoch(5), 9), Epoch(5));
    let diverged = || {
        let mut election = looking_election(1, 3);
        election.look_as_diverged(T0, last, epoch);
        let wrong = election.vote();
        let _ = unreachable(&mut election, 3);
        let ready = receive(&mut election, T0, 2, Looking, wrong);
        assert_eq!(ready.decided, None);
        (election, wrong)
    };
    let (mut election, wrong) = diverged();
    assert!(!election.is_about_to_be_elected());
    for _ in 0..4 {
        let at = election.poll_timeout().unwrap();
        election.step(at, Input::Timeout);
        assert_eq!(election.ready().decided, None, "no leader is elected");
    }
    assert_eq!(election.wait(), Some(ElectionWait::IntactCopy(ServerId(1))));
    // A server that votes for the diverged candidate does not decide either.
    let mut empty = looking_election(2, 3);
    let _ = unreachable(&mut empty, 3);
    let ready = receive(&mut empty, T0, 1, Looking, wrong);
    assert_eq!((ready.decided, empty.vote()), (None, wrong));
    // Stale FOLLOWING notifications do not count as votes for the diverged server.
    for from in [2, 3] {
        let before = vote(1, wrong.election_epoch, 5);
        let ready = receive(&mut election, T0, from, Following, before);
        assert_eq!(ready.decided, None);
    }
    // Server 3 has nothing better: it is empty like server 2, or has lost its data.
    let lost = Vote {
        zxid: Zxid::NONE,
        ..vote(3, wrong.election_epoch, 5)
    };
    for third in [wrong, lost] {
        let (mut election, _) = diverged();
        let ready = receive(&mut election, T0, 3, Looking, third);
        assert_eq!(ready.decided, Some((Leading, wrong)));
    }
}

#[test]
fn diverged_server_votes_for_a_candidate_with_all_its_txns() {
    let mut election = looking_election(1, 3);
    election.look_as_diverged(T0, Zxid::new(Epoch(5), 9), Epoch(5));
    let theirs = |counter| Vote {
        zxid: Zxid::new(Epoch(5), counter),
        ..vote(2, 2, 5)
    };
    let _ = receive(&mut election, T0, 2, Looking, theirs(8));
    assert_eq!(
        election.vote().leader,
        ServerId(1),
        "Zab would reject this server as ahead"
    );
    let _ = receive(&mut election, T0, 2, Looking, theirs(9));
    let ready = unreachable(&mut election, 3);
    assert_eq!(ready.decided, Some((Following, theirs(9))));
}

#[test]
fn silent_voter_delays_the_decision_by_the_finalize_wait() {
    let mut election = looking_election(1, 3);
    let ready = receive(&mut election, T0, 2, Looking, vote(2, 1, 0));
    assert_eq!(
        ready.decided, None,
        "3 was not dialled yet and may be running"
    );
    election.step(T0 + 10, Input::Reachable(ServerId(3)));
    assert_eq!(
        election.ready().decided,
        None,
        "3 is reachable and has not voted"
    );
    // Repeated votes do not prolong the wait.
    assert_eq!(
        receive(&mut election, T0 + 150, 2, Looking, vote(2, 1, 0)).decided,
        None
    );
    election.step(T0 + 199, Input::Timeout);
    assert_eq!(election.ready().decided, None);
    election.step(T0 + 200, Input::Timeout);
    assert_eq!(election.ready().decided, Some((Following, vote(2, 1, 0))));
}

#[test]
fn wait_ends_when_the_last_awaited_voter_is_unreachable() {
    let mut election = looking_election(1, 3);
    let _ = receive(&mut election, T0, 2, Looking, vote(2, 1, 0));
    let ready = unreachable(&mut election, 3);
    assert_eq!(ready.decided, Some((Following, vote(2, 1, 0))));
    // An unreachable winner does not end the wait, because the election would repeat at once.
    let mut election = looking_election(1, 3);
    let _ = receive(&mut election, T0, 2, Looking, vote(3, 1, 0));
    assert_eq!(unreachable(&mut election, 3).decided, None);
}

#[test]
fn better_vote_restarts_the_finalize_wait() {
    let mut election = looking_election(1, 5);
    for from in [2, 3] {
        let _ = receive(&mut election, T0, from, Looking, vote(3, 1, 0));
    }
    assert_eq!(election.poll_timeout(), Some(T0 + 200));
    let ready = receive(&mut election, T0 + 50, 4, Looking, vote(4, 1, 0));
    assert!(ready.send.iter().all(|(_, n)| n.vote == vote(4, 1, 0)));
    election.step(T0 + 200, Input::Timeout);
    assert_eq!(election.ready().decided, None, "only two votes for 4");
    let _ = receive(&mut election, T0 + 210, 3, Looking, vote(4, 1, 0));
    election.step(T0 + 409, Input::Timeout);
    assert_eq!(election.ready().decided, None);
    election.step(T0 + 410, Input::Timeout);
    assert_eq!(election.ready().decided, Some((Following, vote(4, 1, 0))));
}

#[test]
fn replies_to_earlier_rounds_and_adopts_later_ones() {
    let mut election = looking_election(2, 3);
    let ready = receive(&mut election, T0, 1, Looking, vote(1, 9, 0));
    assert_eq!(election.round(), 9);
    assert!(
        ready.send.iter().all(|(_, n)| n.vote == vote(2, 9, 0)),
        "its own vote is better"
    );
    let ready = receive(&mut election, T0, 3, Looking, vote(3, 8, 0));
    let sent: Vec<_> = ready.send.iter().map(|(to, n)| (*to, n.vote)).collect();
    assert_eq!(
        sent,
        [(ServerId(3), vote(2, 9, 0))],
        "a vote of an earlier round does not count"
    );
}

#[test]
fn decided_server_replies_only_to_looking_voters() {
    let mut election = looking_election(2, 3);
    let _ = unreachable(&mut election, 3);
    assert!(
        receive(&mut election, T0, 1, Looking, vote(2, 1, 0))
            .decided
            .is_some()
    );
    election.set_peer_epoch(Epoch(4));
    let ready = receive(&mut election, T0, 3, Looking, vote(3, 1, 0));
    let expected = Notification::new(Leading, vote(2, 1, 4), "version=0".into());
    assert_eq!(ready.send, [(ServerId(3), expected)]);
    assert_eq!(ready.observed.len(), 1);
    let ready = receive(&mut election, T0, 1, Following, vote(2, 1, 0));
    assert_eq!(
        (ready.send.len(), ready.observed.len()),
        (0, 1),
        "a FOLLOWING sender gets no reply"
    );
}

#[test]
fn resends_back_off_exponentially() {
    let mut election = looking_election(1, 3);
    let mut at = T0;
    for wait_ms in [
        200, 400, 800, 1600, 3200, 6400, 12_800, 25_600, 51_200, 60_000, 60_000,
    ] {
        assert_eq!(election.poll_timeout(), Some(at + wait_ms));
        at = at + wait_ms;
        election.step(at, Input::Timeout);
        assert_eq!(election.ready().send.len(), 2);
    }
}

#[test]
fn vote_received_just_before_looking_counts() {
    for (age_ms, counts) in [(5, true), (5_000, false)] {
        let mut election = looking_election(1, 3);
        let _ = receive(&mut election, T0, 3, Looking, vote(3, 1, 0));
        assert!(unreachable(&mut election, 2).decided.is_some());
        // Server 2 returns and is the first to detect that the leader is gone.
        let _ = receive(&mut election, T0 + 10, 2, Looking, vote(2, 2, 1));
        let _ = unreachable(&mut election, 3);
        election.look_for_leader(T0 + 10 + age_ms, Zxid::ZERO, Epoch(1));
        let _ = election.ready();
        assert_eq!(election.vote().leader, ServerId(if counts { 2 } else { 1 }));
    }
}

#[test]
fn a_voter_that_dropped_this_servers_vote_is_sent_it_again() {
    let mut election = looking_election(3, 5);
    // Server 1 was still following when it received this server's vote, and enters LOOKING only
    // now.
    let _ = receive(&mut election, T0, 1, Following, vote(5, 7, 2));
    let ready = receive(&mut election, T0, 1, Looking, vote(1, 1, 0));
    assert_eq!(
        ready.send.len(),
        1,
        "its vote is worse, so nothing else would trigger a resend"
    );
    assert_eq!(
        receive(&mut election, T0, 1, Looking, vote(1, 1, 0)).send,
        []
    );
}

#[test]
fn detects_a_decision_that_cannot_succeed() {
    // Server 1 follows 3, and then 3 votes for 5.
    let mut election = looking_election(1, 5);
    for from in [2, 3] {
        let _ = receive(&mut election, T0, from, Looking, vote(3, 1, 0));
    }
    let _ = unreachable(&mut election, 4);
    assert!(unreachable(&mut election, 5).decided.is_some());
    assert!(!election.is_elected_leader_gone());
    let _ = receive(&mut election, T0, 3, Looking, vote(3, 1, 0));
    assert!(
        !election.is_elected_leader_gone(),
        "the leader merely has not decided yet"
    );
    election.step(T0, Input::Reachable(ServerId(3)));
    assert!(!election.is_elected_leader_gone());
    let _ = receive(&mut election, T0, 3, Looking, vote(3, 1, 0));
    assert!(
        election.is_elected_leader_gone(),
        "the leader has restarted after a power loss"
    );
    let _ = receive(&mut election, T0, 3, Looking, vote(5, 1, 0));
    assert!(election.is_elected_leader_gone());

    // Server 3 leads with the votes of 1 and 2. Then 1 votes for 5, and too few voters remain.
    let mut election = looking_election(3, 5);
    for sid in [4, 5] {
        let _ = unreachable(&mut election, sid);
    }
    for from in [1, 2] {
        let _ = receive(&mut election, T0, from, Looking, vote(3, 1, 0));
    }
    let none_joined = BTreeSet::new();
    assert!(!election.cannot_gather_quorum(&none_joined));
    let _ = receive(&mut election, T0, 4, Looking, vote(4, 1, 0));
    assert!(
        !election.cannot_gather_quorum(&none_joined),
        "1 and 2 may still join"
    );
    let _ = receive(&mut election, T0, 1, Looking, vote(5, 1, 0));
    assert!(election.cannot_gather_quorum(&none_joined));
    assert!(
        !election.cannot_gather_quorum(&[1, 2].map(ServerId).into()),
        "1 and 2 have joined after all"
    );
}

/// Server 3 leads, but its follower 2 hangs and cannot confirm that. Server 1 restores the quorum
/// by joining.
#[test]
fn joins_a_leader_whose_quorum_it_completes() {
    let mut election = looking_election(1, 3);
    let ready = receive(&mut election, T0, 3, Leading, vote(3, 7, 2));
    assert_eq!(ready.decided.unwrap().0, Following);
    let mut election = looking_election(1, 5);
    let ready = receive(&mut election, T0, 3, Leading, vote(3, 7, 2));
    assert_eq!(ready.decided, None, "two of five");
    // The leader has led for a while, but its vote still has the zxid of its election.
    let mut election = looking_election(1, 3);
    election.look_for_leader(T0, Zxid::new(Epoch(2), 9), Epoch(2));
    let mut leader_vote = vote(3, 7, 2);
    leader_vote.zxid = Zxid::new(Epoch(1), 5);
    let ready = receive(&mut election, T0, 3, Leading, leader_vote);
    assert_eq!(ready.decided.unwrap().0, Following);
    election.look_for_leader(T0 + 1, Zxid::new(Epoch(2), 9), Epoch(2));
    let ready = receive(&mut election, T0 + 1, 3, Leading, leader_vote);
    assert_eq!(
        ready.decided, None,
        "the leader has just rejected this server"
    );
    let ready = receive(&mut election, T0 + 501, 3, Leading, leader_vote);
    assert!(ready.decided.is_some());
    // A leader with an older history would reject this server every time.
    let mut election = looking_election(1, 3);
    election.look_for_leader(T0, Zxid::new(Epoch(3), 1), Epoch(3));
    let ready = receive(&mut election, T0, 3, Leading, vote(3, 7, 2));
    assert_eq!(ready.decided, None);
}

/// A winning server opens its quorum port, because its voters connect at once.
#[test]
fn best_candidate_of_a_quorum_is_winning() {
    let mut election = looking_election(5, 5);
    let _ = receive(&mut election, T0, 1, Looking, vote(1, 1, 0));
    assert!(!election.is_about_to_be_elected(), "two of five");
    let _ = receive(&mut election, T0, 2, Looking, vote(2, 1, 0));
    assert!(election.is_about_to_be_elected());
    let _ = receive(&mut election, T0, 3, Looking, vote(3, 1, 4));
    assert!(!election.is_about_to_be_elected(), "3 has the later epoch");
}

#[test]
fn leader_announces_its_epoch_to_a_voter_that_was_ahead() {
    let mut election = looking_election(3, 3);
    let _ = receive(&mut election, T0, 2, Looking, vote(3, 1, 0));
    let _ = unreachable(&mut election, 1);
    let _ = receive(&mut election, T0, 1, Looking, vote(1, 1, 1));
    election.set_peer_epoch(Epoch(2));
    let announcement = Notification::new(Leading, vote(3, 1, 2), "version=0".into());
    assert_eq!(election.ready().send, [(ServerId(1), announcement)]);
}

#[test]
fn notifications_from_itself_are_ignored() {
    let mut election = looking_election(1, 3);
    let ready = receive(&mut election, T0, 1, Looking, vote(3, 9, 9));
    assert_eq!((ready.send.len(), election.round()), (0, 1));
}

#[test]
fn random_payloads_never_panic() {
    let mut prng = Prng::new(11);
    for _ in 0..20_000 {
        let length = prng.below(80) as usize;
        let mut payload: Vec<u8> = (0..length).map(|_| prng.next_u64() as u8).collect();
        if prng.one_in(2) {
            // Small numbers in the fields, so that decoding gets further.
            for byte in &mut payload {
                *byte = if prng.one_in(4) { 1 } else { 0 };
            }
        }
        if let Ok(notification) = Notification::decode(&payload) {
            let again = notification.encode();
            assert_eq!(
                Notification::decode(&again),
                Ok(Notification {
                    version: if notification.version > 1 {
                        notification.version
                    } else {
                        0
                    },
                    ..notification
                })
            );
        }
    }
}

#[test]
fn an_observing_voter_does_not_confirm_a_leader() {
    for (sender, result) in [(Following, Following), (Observing, Looking)] {
        let mut election = looking_election(1, 5);
        let _ = receive(&mut election, T0, 3, Leading, vote(3, 1, 0));
        let _ = receive(&mut election, T0, 2, sender, vote(3, 1, 0));
        assert_eq!(election.state(), result);
    }
}

#[test]
fn voters_added_by_a_reconfiguration_count() {
    let lines = [1, 4, 5].map(|id| format!("server.{id}=10.0.0.{id}:2888:3888\n"));
    let mut election = looking_election(1, 3);
    election.reconfigure(&zkd_state::quorum::View::parse(&lines.concat()).unwrap());
    election.look_for_leader(T0, Zxid::ZERO, Epoch(0));
    for from in [4, 5] {
        let _ = receive(&mut election, T0, from, Looking, vote(5, 2, 0));
    }
    assert_eq!(election.state(), Following);
}

#[test]
fn a_better_vote_for_this_server_is_adopted_unless_it_hides_a_divergence() {
    let zxid = Zxid::new(Epoch(1), 5);
    let better = Vote {
        zxid,
        ..vote(3, 2, 2)
    };
    let (mut intact, mut diverged) = (looking_election(3, 3), looking_election(3, 3));
    intact.look_for_leader(T0, zxid, Epoch(1));
    diverged.look_as_diverged(T0, zxid, Epoch(1));
    for election in [&mut intact, &mut diverged] {
        let _ = receive(election, T0, 1, Looking, better);
    }
    assert_eq!(intact.vote(), better);
    assert!(diverged.vote().is_diverged());
}

#[test]
fn the_wait_for_data_applies_only_while_the_candidate_has_none() {
    for (zxid, wait_ms) in [(Zxid::ZERO, 700), (Zxid(5), FINALIZE_WAIT_MS)] {
        let mut election = looking_election(1, 3);
        election.set_wait_for_data(Some(700));
        let _ = receive(
            &mut election,
            T0,
            3,
            Looking,
            Vote {
                zxid,
                ..vote(3, 1, 0)
            },
        );
        for (elapsed_ms, state) in [(wait_ms - 1, Looking), (wait_ms, Following)] {
            election.step(T0 + elapsed_ms, Input::Timeout);
            assert_eq!(election.state(), state);
        }
    }
}

#[test]
fn silent_voters_do_not_count_as_empty() {
    let mut election = looking_election(1, 3);
    assert!(!election.has_quorum_of_empty_peers());
    let _ = receive(&mut election, T0, 2, Looking, vote(2, 1, 0));
    assert!(election.has_quorum_of_empty_peers());
}
