//! Tests of role changes: election, leader transfer, reconfiguration, the oracle and restore.

use zkd_proto::record::proto::ReconfigRequest;
use zkd_state::quorum::ReconfigRules;

use zkd_proto::record::txn::TxnRef;

use super::*;
use crate::peer::looking::NextRole;
use crate::storage::RecoveredData;
use crate::zab::learner::LearnerKind;

/// Returns an empty database that is newer than all others.
fn empty_database() -> RecoveredData {
    RecoveredData {
        tree: Default::default(),
        last_zxid: Zxid::new(Epoch(3), 1),
        committed: Vec::new(),
        accepted_epoch: Epoch(3),
        current_epoch: Epoch(3),
        snapshot_zxid: Zxid::ZERO,
        replayed: 0,
        untrusted: None,
        notes: Vec::new(),
    }
}

#[test]
fn a_listed_observer_uses_a_master_and_an_unlisted_server_follows() {
    let mut zk = Ensemble::with(5, |config, modes| {
        let text = format!("server.4=10.0.0.4:1:2:observer\n{}", config.view.text());
        config.view = View::parse(&text).unwrap();
        modes.observer_master_port = 2191;
    });
    zk.host(4).is_partitioned = true;
    zk.run(0);
    zk.host(4).is_partitioned = false;
    zk.run(500);
    let master = zk.peer(4).observer_master_id().unwrap();
    assert!(zk.peer(master.0).accepts_observers() && !zk.peer(3).accepts_observers());
    assert_eq!(zk.peer(5).state(), ServerState::Following);
    for peer in zk.peers.values() {
        assert_eq!((peer.leader(), peer.epoch()), (Some(ServerId(3)), Epoch(2)));
    }
}

/// Returns 3 voters and observer 4, which replicates from a follower.
fn with_observer_master() -> Ensemble {
    let mut zk = Ensemble::with(4, |config, modes| {
        let text = format!("server.4=10.0.0.4:1:2:observer\n{}", config.view.text());
        config.view = View::parse(&text).unwrap();
        modes.observer_master_port = 2191;
    });
    zk.host(4).is_partitioned = true;
    zk.run(0);
    zk.host(4).is_partitioned = false;
    zk.run(500);
    zk
}

#[test]
fn an_observer_with_a_master_holds_its_clients_while_a_silent_leader_is_replaced() {
    for master_choices in 0..2 {
        let mut zk = with_observer_master();
        zk.peer(4).core.master_choices = master_choices;
        let client = zk.connect(4, 30_000);
        zk.host(3).is_partitioned = true;
        zk.run(5000);
        assert_eq!(zk.peer(4).observer_master_id(), Some(ServerId(1)));
        assert!(zk.server(4).is_serving() && client.is_open());
    }
}

#[test]
fn an_observer_that_loses_its_master_under_the_same_leader_disconnects_its_clients() {
    for (master_failures, finds_master) in [(0, true), (2, false)] {
        let mut zk = with_observer_master();
        let client = zk.connect(4, 30_000);
        zk.disconnect(4);
        zk.peer(4).core.master_failures = master_failures;
        zk.host(4).is_partitioned = false;
        zk.run(500);
        assert_eq!(zk.peer(4).observer_master_id().is_some(), finds_master);
        assert!(zk.server(4).is_serving() && !client.is_open());
    }
}

#[test]
fn the_configured_notification_intervals_and_observer_delays_apply() {
    let mut zk = Ensemble::with(3, |config, _| {
        config.notification_interval_min_ms = 30;
        config.notification_interval_max_ms = 70;
        config.load.observer_reconnect_delay_ms = 5;
        config.load.observer_election_delay_ms = 3;
    });
    zk.host(1).is_partitioned = true;
    for interval_ms in [30, 60, 70] {
        assert_eq!(
            zk.peer(1).poll_timeout(),
            Some(zk.now.instant + interval_ms)
        );
        zk.run(interval_ms);
    }
    let config = &zk.peer(1).core.config;
    assert_eq!(config.connect_delay_max_ms(LearnerKind::Observer), 8);
}

#[test]
fn requests_that_arrive_before_the_epoch_is_established_are_dropped() {
    let mut zk = Ensemble::new();
    zk.host(3).stalls_after = Some(1);
    zk.run(0);
    let (session, timeout_ms) = (SESSION, TIMEOUT_MS);
    zk.step(3, Input::Request(Request::expire_session_request(session)));
    zk.step(
        3,
        Input::Revalidate {
            session,
            timeout_ms,
        },
    );
    zk.step(
        3,
        Input::LearnerPacket(LinkId(0), forwarded(OpCode::Delete)),
    );
    zk.host(3).stalls_after = None;
    zk.run(100);
    assert!(zk.server(3).is_serving() && zk.host(3).delivered.is_empty());
}

/// A diverged server must cast its own vote, which shows the others its defect.
#[test]
fn a_leader_stands_back_after_a_transfer_unless_it_has_diverged() {
    for defect in [HistoryDefect::None, HistoryDefect::Content] {
        let mut zk = Ensemble::new();
        zk.run(0);
        zk.peer(3).core.defect = defect;
        zk.step(3, Input::HandOver);
        zk.run(500);
        assert_eq!(zk.host(3).has_stood_back, defect == HistoryDefect::None);
        assert_eq!(zk.peer(3).leader(), Some(ServerId(2)));
    }
}

/// Proposes to remove a server, submits a write, and steps the leader with the ACKs of the removal.
/// The leader's output is not collected yet.
fn acknowledge_removal(sid: i64) -> Ensemble {
    let rules = ReconfigRules {
        standalone_enabled: false,
        multi_address_enabled: false,
    };
    let mut zk = Ensemble::with(3, |config, _| config.prep.reconfig = Some(rules));
    zk.run(0);
    zk.host(3).is_partitioned = true;
    let request = ReconfigRequest {
        joining: None,
        leaving: Some(sid.to_string()),
        new_members: None,
        config_id: -1,
    };
    let (now, zxid) = (zk.now, Zxid::new(Epoch(2), 1));
    zk.peer(3).propose_reconfig(now, &request).unwrap();
    zk.connect(3, TIMEOUT_MS);
    for link in [0, 1].map(LinkId) {
        let ack = QuorumPacket::without_payload(packet::ACK, zxid);
        zk.peer(3).step(now, Input::LearnerPacket(link, ack));
    }
    zk
}

#[test]
fn a_write_waits_exactly_until_the_reconfiguration_is_committed() {
    let ready = acknowledge_removal(1).peer(3).ready();
    assert_eq!(ready.batches.len(), 1);
    let [Delivery::Txn(txn)] = &ready.deliver[..] else {
        panic!("{:?}", ready.deliver);
    };
    // Apache ZooKeeper gives the config znode this version.
    assert!(matches!(
        txn.decode().unwrap().txn,
        TxnRef::SetData { version: -1, .. }
    ));
}

#[test]
fn a_removed_leader_skips_the_election_only_if_it_has_sent_the_commit() {
    for (is_sent, state) in [
        (true, ServerState::Following),
        (false, ServerState::Looking),
    ] {
        let mut zk = acknowledge_removal(3);
        if is_sent {
            zk.step(3, Input::Timeout);
        }
        zk.step(3, Input::LearnerClosed(LinkId(0)));
        assert_eq!(zk.peer(3).state(), state);
    }
}

#[test]
fn one_of_two_voters_serves_only_while_the_oracle_allows_it() {
    let view = View::parse("server.1=10.0.0.1:1:2\nserver.2=10.0.0.2:1:2").unwrap();
    let mut zk = Ensemble::with(2, |config, _| config.view = view.clone());
    zk.host(2).is_partitioned = true;
    for is_granted in [false, true, false] {
        zk.step(1, Input::Oracle(is_granted));
        zk.run(500);
        assert_eq!(zk.server(1).is_serving(), is_granted);
    }
}

#[test]
fn a_restore_disconnects_clients_and_commits_unless_another_server_leads_first() {
    use RestoreState::{Committed, Superseded};
    for (sid, outcome) in [(1, Committed), (3, Committed), (3, Superseded)] {
        let mut zk = Ensemble::with(sid, |_, _| {});
        let client = zk.connect(sid, 60_000);
        zk.run(200);
        assert_eq!(zk.peer(sid).restore_state(), None);
        zk.host(sid).is_partitioned = outcome == Superseded;
        let now = zk.now;
        zk.peer(sid).restore(now, empty_database());
        assert!(!client.is_open());
        zk.step(sid, Input::Timeout);
        zk.run(2500);
        zk.host(sid).is_partitioned = false;
        zk.host(sid).stalls_after = Some(0);
        zk.run(1000);
        assert_eq!(zk.peer(sid).restore_state(), Some(outcome));
        assert_eq!(zk.has_session(1, &client), outcome == Superseded);
    }
}

#[test]
fn a_restore_stops_a_leader_that_is_not_established() {
    let mut zk = Ensemble::new();
    zk.host(3).stalls_after = Some(0);
    zk.run(0);
    zk.peer(3).restore(Now::default(), empty_database());
    assert!(zk.peer(3).ready().exit.is_some());
}

#[test]
fn a_reload_has_its_own_batch_id_and_no_other_result_completes_it() {
    let mut zk = Ensemble::new();
    let peer = zk.peer(1);
    let [earlier, awaited] = [(); 2].map(|()| peer.core.allocate_batch_id());
    assert!(awaited < peer.core.next_batch, "the next role starts there");
    peer.role = Role::Reloading(awaited, NextRole::Election(String::new()));
    for id in [earlier, awaited] {
        peer.step(Now::default(), Input::Reloaded(id, empty_database().into()));
        assert_eq!(matches!(peer.role, Role::Looking(_)), id == awaited);
    }
}
