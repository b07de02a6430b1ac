//! The leader's handling of extreme settings, configuration versions and stale servers.

use super::by_hand::*;
use super::*;
use crate::time::Instant;
use crate::zab::Mark;
use crate::zab::leader::Leader;

fn leader_with(config: LeaderConfig) -> Leader {
    Leader::new(config, history(1, 1, &[z(1, 1)]), Mark(1), NOW)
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
fn the_epoch_after_a_restore_is_above_that_of_the_configuration_version() {
    let leader = leader_with(LeaderConfig {
        is_dynamic: true,
        view: view(3).at_version(z(7, 3).0),
        ..leader_config(1, 3)
    });
    assert_eq!(leader.epoch(), Epoch(8));
}
