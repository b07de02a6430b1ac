//! Tests of the follower's heartbeat link: detection of a silent leader, and lease renewals.

use super::*;
use crate::zab::{Heartbeat, LeaseGrace};

const LEADER_TIMEOUT_MS: u64 = 1000;
const GRACE_MS: u32 = 1500;

impl Follower {
    /// Returns a serving follower and its heartbeat link, which is still connecting.
    fn dialing() -> (Self, LinkId) {
        let (mut follower, _) = Self::start_with(|setup| {
            setup.options.modes.leader_timeout_ms = LEADER_TIMEOUT_MS.try_into().unwrap();
        });
        follower.join(ZKD);
        let link = follower.heartbeat_link.unwrap();
        (follower, link)
    }

    /// Connects the heartbeat link, and echoes the first heartbeat at once.
    fn establish_heartbeats(&mut self, grace_ms: u32) -> Actions {
        self.step(Input::LeaderConnected(self.heartbeat_link.unwrap()));
        self.wait(0);
        self.echo(0, grace_ms)
    }

    fn echo(&mut self, round_trip_ms: u64, grace_ms: u32) -> Actions {
        let echo = Heartbeat {
            sent_at: Instant(self.now.instant.0.saturating_sub(round_trip_ms)),
            learner: ServerId(1),
            grace: LeaseGrace::from_wire(grace_ms),
            is_disk_stalled: false,
            is_lagging: false,
            is_unreachable: false,
            is_behind_quorum: false,
            quorum_silence_ms: 0,
            matches_digest: None,
        };
        let link = self.heartbeat_link.unwrap();
        self.step(Input::LeaderPacket(link, echo.encode()))
    }

    /// Advances the clock by `ms`, and only then fires the timers.
    fn pause(&mut self, ms: u64) -> Actions {
        self.now.instant = self.now.instant + ms;
        self.step(Input::Timeout)
    }
}

#[test]
fn leader_is_suspected_after_its_timeout_and_several_round_trips() {
    for (round_trip_ms, extra_ms) in [(0, 0..200), (300, 600..2400)] {
        let (mut follower, _) = Follower::dialing();
        follower.establish_heartbeats(GRACE_MS);
        for _ in 0..10 {
            follower.wait(100);
            follower.echo(round_trip_ms, GRACE_MS);
        }
        // The leader receives only the suspicions.
        let ms = follower.wait_for(|done| done.notifications.iter().any(|(to, _)| to.0 == 3));
        assert!(extra_ms.contains(&(ms - LEADER_TIMEOUT_MS)), "{ms}");
    }
}

#[test]
fn repeated_echoes_postpone_a_suspicion_without_raising_the_limit() {
    let (mut follower, _) = Follower::dialing();
    follower.establish_heartbeats(GRACE_MS);
    for age_ms in (1..=10).map(|count| count * 300) {
        follower.wait(300);
        follower.echo(age_ms, GRACE_MS);
    }
    let ms = follower.wait_for(|done| done.notifications.iter().any(|(to, _)| to.0 == 3));
    assert!((0..200).contains(&(ms - LEADER_TIMEOUT_MS)), "{ms}");
}

#[test]
fn pause_of_the_follower_is_not_silence_of_the_leader() {
    let (mut follower, _) = Follower::dialing();
    follower.establish_heartbeats(GRACE_MS);
    let done = follower.pause(5 * LEADER_TIMEOUT_MS);
    assert!(done.notifications.is_empty());
}

#[test]
fn early_election_needs_silence_a_quorum_and_a_lease_grace() {
    for (silence_ms, grace_ms, state) in [
        (2 * LEADER_TIMEOUT_MS, GRACE_MS, ServerState::Looking),
        (2 * LEADER_TIMEOUT_MS, 0, ServerState::Following),
        (LEADER_TIMEOUT_MS / 2, GRACE_MS, ServerState::Following),
    ] {
        let (mut follower, _) = Follower::dialing();
        follower.establish_heartbeats(grace_ms);
        follower.wait(silence_ms);
        assert!(follower.server.is_serving());
        follower.notify(2, ServerState::Looking, &text("0"));
        assert_eq!(follower.peer.state(), state, "{silence_ms} {grace_ms}");
    }
}

#[test]
fn joining_follower_shares_a_suspicion_only_of_a_silent_leader() {
    for (is_silent, state) in [
        (true, ServerState::Looking),
        (false, ServerState::Following),
    ] {
        let (mut follower, _) = Follower::start_with(|setup| {
            setup.options.modes.leader_timeout_ms = LEADER_TIMEOUT_MS.try_into().unwrap();
        });
        follower.elect();
        follower.run_discovery();
        let vote = follower.peer.core.election.as_ref().unwrap().vote();
        let text = config().view.text().to_string();
        let mut notification =
            Notification::new(ServerState::Following, vote, text.as_str().into());
        notification.version |= 1 << 16;
        for _ in 0..3 {
            if !is_silent {
                follower.step(Input::LeaderSending(follower.link));
            }
            follower.wait(LEADER_TIMEOUT_MS / 2);
            let (from, notification) = (ServerId(2), notification.clone());
            follower.step(Input::Election(election::Input::Notification {
                from,
                notification,
            }));
        }
        assert_eq!(follower.peer.state(), state);
    }
}

/// The main connection works, and the follower's timers fire slightly late.
#[test]
fn silent_heartbeat_link_disconnects_clients_after_sync_limit() {
    let (mut follower, _) = Follower::dialing();
    follower.establish_heartbeats(GRACE_MS);
    let limit = Instant(config().tick_time_ms * u64::from(config().sync_limit));
    while follower.server.is_serving() {
        assert!(follower.now.instant < limit + 500);
        follower.receive(bare(packet::PING));
        assert!(!follower.pause(140).delivered.contains(&Delivery::GapBegins));
    }
    assert!(follower.now.instant >= limit);
}

/// The last packets on the main connection may designate the next leader.
#[test]
fn closed_heartbeat_link_starts_a_failover_after_a_delay() {
    let (mut follower, link) = Follower::dialing();
    follower.establish_heartbeats(GRACE_MS);
    follower.close(link);
    let ms = follower.wait_for(|done| done.delivered == [Delivery::GapBegins]);
    assert!(ms > 200, "{ms}");
}

#[test]
fn heartbeat_link_is_dialed_again_only_after_a_connect_timeout() {
    for (is_accepted, ms, is_retried) in
        [(false, 1000, true), (false, 0, false), (true, 1000, false)]
    {
        let (mut follower, link) = Follower::dialing();
        follower.wait(ms);
        if is_accepted {
            follower.step(Input::LeaderConnected(link));
        }
        follower.close(link);
        assert_eq!(follower.heartbeat_link != Some(link), is_retried);
        assert!(follower.server.is_serving());
    }
}

#[test]
fn stale_link_is_not_taken_for_the_heartbeat_link() {
    let (mut follower, _) = Follower::dialing();
    follower.step(Input::LeaderConnected(STALE_LINK));
    assert_eq!(follower.wait(1000).sent_on_heartbeat_link, []);
    let ping = Input::LeaderPacket(STALE_LINK, bare(packet::PING));
    assert_eq!(follower.step(ping).sent, []);
    assert_eq!(follower.close(STALE_LINK).control, []);
}

#[test]
fn renewals_in_flight_move_to_the_heartbeat_link() {
    let (mut follower, link) = Follower::dialing();
    let server = Arc::clone(&follower.server);
    follower.resume_session();
    follower.wait_for(|done| kinds(&done.sent) == [packet::LEASE]);
    let first_sent = follower.now.instant;
    let done = follower.establish_heartbeats(GRACE_MS);
    assert_eq!(kinds(&done.sent_on_heartbeat_link), [packet::LEASE]);
    follower.wait_for(|done| kinds(&done.sent_on_heartbeat_link).contains(&packet::LEASE));
    follower.receive(wire::lease(&[]));
    assert!(!server.leases().is_leader_confirmed_since(Instant(0)));
    for is_second in [false, true] {
        follower.step(Input::LeaderPacket(link, wire::lease(&[])));
        assert!(server.leases().is_leader_confirmed_since(Instant(0)));
        assert_eq!(
            server.leases().is_leader_confirmed_since(first_sent),
            is_second
        );
    }
}

/// A leader that receives nothing still sends PINGs, but cannot commit.
#[test]
fn commits_show_that_the_leader_is_alive_and_pings_do_not() {
    for commits in [true, false] {
        let (mut follower, _) = Follower::dialing();
        follower.establish_heartbeats(GRACE_MS);
        for counter in 1..=4 {
            follower.wait(LEADER_TIMEOUT_MS / 2);
            follower.receive(bare(packet::PING));
            if commits {
                let zxid = Zxid::new(EPOCH, counter);
                let txn = zkd_state::pipeline::session_move::session_move_txn(
                    SessionId(9),
                    ServerId(2),
                    zxid,
                    0,
                );
                follower.receive(QuorumPacket::with_payload(
                    packet::PROPOSAL,
                    zxid,
                    txn.to_vec(),
                ));
                follower.receive(QuorumPacket::without_payload(packet::COMMIT, zxid));
            }
        }
        follower.notify(2, ServerState::Looking, &text("0"));
        assert_eq!(follower.server.is_serving(), commits);
    }
}
