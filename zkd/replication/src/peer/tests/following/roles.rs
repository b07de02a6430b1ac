//! Tests of the timers of the LOOKING role, and of role changes in elections and reconfigurations.

use zkd_proto::event::ServerState::{Following, Leading, Looking};
use zkd_state::metrics::Problem;

use super::*;

impl Follower {
    fn win_election(&mut self) {
        for from in [2, 3] {
            self.notify(from, Looking, &text("0"));
        }
        assert_eq!(self.peer.state(), Leading);
    }
}

#[test]
fn read_only_mode_starts_after_a_delay_and_only_with_intact_data() {
    for (is_enabled, defect, is_read_only) in [
        (true, HistoryDefect::None, true),
        (true, HistoryDefect::Content, false),
        (true, HistoryDefect::Loss, false),
        (false, HistoryDefect::None, false),
    ] {
        let (mut server, _) = Follower::start_with(|setup| {
            setup.options.modes.read_only = is_enabled;
            setup.recovered.defect = defect;
        });
        server.wait(config().tick_time_ms - 1);
        assert!(!server.server.is_read_only());
        server.wait(config().tick_time_ms);
        assert_eq!(server.server.is_read_only(), is_read_only, "{defect:?}");
    }
}

#[test]
fn early_learners_share_the_deadline_of_the_first_unless_it_has_left() {
    let [shared_ms, own_ms] = [Input::Timeout, Input::LearnerClosed(LinkId(2))].map(|input| {
        let (mut server, _) = Follower::start(HistoryDefect::None);
        server.step(Input::LearnerConnected(LinkId(2)));
        server.wait(50);
        server.step(input);
        server.step(Input::LearnerConnected(LinkId(3)));
        let close = DriverCommand::CloseLearner(LinkId(3));
        server.wait_for(|done| done.control.contains(&close))
    });
    assert_eq!(shared_ms + 50, own_ms);
}

#[test]
fn empty_server_waits_longer_for_a_missing_voter_and_keeps_its_early_learners() {
    for (epoch, state) in [(Epoch(0), Looking), (Epoch(4), Leading)] {
        let (mut server, _) = Follower::start_with(|it| it.set_history(epoch, Zxid::ZERO));
        server.notify(2, Looking, &text("0"));
        server.step(Input::LearnerConnected(LinkId(2)));
        server.wait(election::FINALIZE_WAIT_MS);
        assert_eq!(server.peer.state(), state);
        let info = wire::learner_info(packet::FOLLOWERINFO, epoch, ServerId(2), 0);
        server.actions = server.step(Input::LearnerPacket(LinkId(2), info));
        server.wait_for(|done| kinds(&done.sent_to_learners) == [packet::LEADERINFO]);
    }
}

#[test]
fn unreachable_elected_leader_is_abandoned_before_leaderinfo() {
    let (mut server, _) = Follower::start(HistoryDefect::None);
    server.elect();
    server.step(Input::LeaderConnected(server.link));
    server.step(Input::Election(election::Input::Unreachable(LEADER)));
    assert_eq!(server.peer.state(), Looking);
}

#[test]
fn leader_is_avoided_only_after_a_connect_timeout() {
    for (is_connected, state) in [(false, Looking), (true, Following)] {
        let (mut server, _) = Follower::start(HistoryDefect::None);
        server.elect();
        if is_connected {
            server.run_discovery();
        }
        server.wait(server.peer.dial_limit_ms());
        server.close(server.link);
        server.elect();
        assert_eq!(server.peer.state(), state);
    }
}

#[test]
fn role_change_clears_only_the_problems_of_other_servers() {
    let (mut follower, _) = Follower::start(HistoryDefect::None);
    follower.join(ZKD);
    let server = Arc::clone(&follower.server);
    let problems = &server.metrics().problems;
    for sid in [1, 2] {
        let core = &mut follower.peer.core;
        core.report(Problem::DiskStalled, ServerId(sid), true, None);
    }
    follower.close(follower.link);
    assert_eq!(problems.servers_with(Problem::DiskStalled), [ServerId(1)]);
}

/// Server 2 announces the new list first, and the old leader disconnects right after the commit.
#[test]
fn designated_leader_takes_over_without_an_election_if_it_is_a_voter() {
    let list = text("500000001").replace("server.2", "server.4");
    for (designated, state) in [(4, Following), (1, Leading), (2, Looking)] {
        let (mut server, _) = Follower::start(HistoryDefect::None);
        server.join(ZKD);
        let stored = server.propose_reconfig(&list).next_view;
        assert_eq!(stored, Some(View::parse(&list).unwrap()));
        server.notify(2, Following, &list);
        let commit = Input::LeaderPacket(server.link, activation(ServerId(designated)));
        server.peer.step(server.now, commit);
        server.close(server.link);
        let leader = (state != Looking).then_some(ServerId(designated));
        assert_eq!((server.peer.state(), server.peer.leader()), (state, leader));
    }
}

#[test]
fn uptodate_does_not_activate_an_uncommitted_configuration() {
    for (version, active) in [("500000000", 5 << 32), ("500000001", 0)] {
        let (mut server, _) = Follower::start(HistoryDefect::None);
        server.elect();
        server.run_discovery();
        server.synchronize(None, &text(version));
        assert_eq!(server.peer.view().version(), active);
    }
}

#[test]
fn leader_drops_a_pending_configuration_only_if_it_never_acknowledged_it() {
    for (epoch, version, is_kept) in [
        (4, "400000001", true),
        (4, "400000002", false),
        (5, "400000002", true),
    ] {
        let (mut server, _) = Follower::start_with(|setup| {
            setup.set_history(Epoch(epoch), Zxid::new(Epoch(4), 1));
            setup.config.next_view = Some(View::parse(&text(version)).unwrap());
        });
        server.win_election();
        let pending = server.peer.core.config.next_view;
        assert_eq!(pending.is_some(), is_kept, "{epoch} {version}");
    }
}

#[test]
fn newer_configuration_ends_only_the_current_attempt_to_lead() {
    let (mut server, _) = Follower::start(HistoryDefect::None);
    server.win_election();
    server.notify(2, Following, &text("400000002"));
    assert_eq!(server.peer.state(), Looking);
    server.win_election();
}
