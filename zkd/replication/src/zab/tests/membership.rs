//! The leader's handling of extreme settings, configuration versions and stale servers.

use zkd_proto::record::quorum::packet;
use zkd_proto::time::Instant;

use super::scripted_peer::*;
use super::*;
use crate::zab::leader::Leader;
use crate::zab::{BatchId, wire};

fn leader_with(config: LeaderConfig) -> Leader {
    Leader::new(config, history(1, 1, &[z(1, 1)]), BatchId(1), NOW)
}

#[test]
fn the_ping_interval_is_not_zero_with_a_tick_of_1_ms() {
    let mut leader = leader_with(LeaderConfig {
        tick_time_ms: 1,
        ..leader_config(1, 3)
    });
    establish(&mut leader, &[2, 3]);
    assert!(leader.is_established());
    assert_eq!(leader.poll_timeout(), Some(Instant(1)));
}

#[test]
fn a_leader_does_not_skip_to_the_epoch_of_the_configuration_version() {
    let leader = leader_with(LeaderConfig {
        is_dynamic: true,
        view: view(3).at_version(z(7, 3).0),
        ..leader_config(1, 3)
    });
    assert_eq!(leader.epoch(), Epoch(2));
}

#[test]
fn voter_of_a_later_epoch_gets_leaderinfo_after_a_quorum_check() {
    let mut leader = leader(3);
    establish(&mut leader, &[2]);
    let ready = connect(&mut leader, 3, info(3, 9));
    assert_eq!(sent(&ready.send, 3), []);
    let [(packet::PING, ping)] = sent(&ready.send, 2)[..] else {
        panic!("no PING in {:?}", ready.send);
    };
    let ready = send_to_leader(&mut leader, 2, wire::ping_reply(ping, &[]));
    assert_eq!(sent(&ready.send, 3), [(packet::LEADERINFO, z(2, 0))]);
}
