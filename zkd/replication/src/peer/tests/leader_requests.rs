//! Tests of the leader's responses to probes, reconnects and misdirected requests.

use zkd_proto::record::proto::MultiHeader;

use super::*;
use crate::peer::lease::LEASE_PROBE_SESSION_ID;

/// The arguments are literals, because other releases send them.
#[test]
fn a_probe_succeeds_only_with_the_id_of_its_sender() {
    for (argument, has_extensions, is_valid) in [
        (2, false, true),
        (4, true, false),
        (!2, true, true),
        (!2, false, false),
    ] {
        let mut leader = TestLeader::new();
        leader.core.config.prep.keeper_extensions = has_extensions;
        leader.receive(wire::revalidate(LEASE_PROBE_SESSION_ID, argument));
        leader.run_until_idle();
        let response = wire::revalidated(LEASE_PROBE_SESSION_ID, is_valid);
        assert_eq!(leader.sent.pop(), Some(response), "{argument}");
    }
}

/// Apache ZooKeeper sends no probe, and zkd up to 0.6.0 sends the argument 0.
#[test]
fn only_a_learner_that_requests_readable_packets_gets_them() {
    for (argument, expected_count) in [(None, 0), (Some(0), 0), (Some(1), 2)] {
        let mut leader = TestLeader::new();
        if let Some(argument) = argument {
            leader.receive(wire::revalidate(SessionId::NONE, argument));
        }
        leader.move_to_follower();
        leader.move_to_follower();
        leader.run_until_idle();

        let readable = leader
            .sent
            .iter()
            .filter(|sent| wire::is_session_notice(sent));
        assert_eq!(readable.count(), expected_count, "{argument:?}");
    }
}

#[test]
fn a_forwarded_read_becomes_no_transaction() {
    let mut leader = TestLeader::new();
    leader.receive(forwarded(OpCode::GetData));
    leader.run_until_idle();
    assert_eq!(leader.outcomes(), []);
}

#[test]
fn a_waiting_reconnect_delays_later_ones_of_its_server_but_no_earlier_one() {
    let mut leader = TestLeader::new();
    leader.move_to_leader();
    // The response for an unknown session waits for the outstanding proposal.
    leader.receive(wire::revalidate(SessionId(9), TIMEOUT_MS));
    leader.move_to_follower();
    assert!(!leader.respond_to_pings().contains(&packet::REVALIDATE));
    let (session, valid) = (SESSION, true);
    let after = leader.proposed[0].header.zxid;
    assert_eq!(
        leader.delivered,
        [
            Delivery::Revalidated { session, valid },
            Delivery::Readable { session, after }
        ]
    );
}

#[test]
fn a_reconnect_to_the_leader_passes_congestion() {
    let mut leader = TestLeader::new();
    leader.leading.as_mut().unwrap().zab.limits.unsettled_max = 1;
    leader.move_to_leader();
    leader.respond_to_pings();
    assert!(matches!(
        leader.delivered[..],
        [Delivery::Revalidated { .. }, Delivery::Readable { .. }]
    ));
}

#[test]
fn a_reconnect_is_recorded_only_if_it_may_be_a_move_and_connections_are_held() {
    for (gap_max_ms, master_port, moves) in [(2000, 0, 1), (2000, 2191, 3), (0, 0, 0)] {
        let (mut leader, mut options) = (TestLeader::new(), ServerOptions::default());
        options.modes.leader_gap_max_ms = gap_max_ms;
        options.modes.observer_master_port = master_port;
        leader.core.server = Arc::new(ZkServer::new(options, Instant(0)));
        leader.move_to_leader();
        (0..3).for_each(|_| leader.move_to_follower());
        leader.run_until_idle();
        assert_eq!(leader.proposed.len(), 1 + moves);
    }
}

#[test]
fn only_failures_on_a_server_that_the_session_has_left_become_session_moved() {
    let header = |kind, done| {
        MultiHeader {
            kind,
            done,
            err: -1,
        }
        .to_vec()
    };
    let (first, end) = (header(OpCode::Delete.code(), false), header(-1, true));
    let mut leader = TestLeader::new();
    leader.move_to_follower();
    leader.submit(OpCode::Delete, Xid(1), "malformed");
    leader.submit(
        OpCode::Multi,
        Xid(2),
        [&first[..], &delete()[..], &end[..]].concat(),
    );
    leader.submit(OpCode::Multi, Xid(3), end);
    leader.run_until_idle();
    assert!(matches!(leader.proposed.pop().unwrap().txn, Txn::Multi(_)));
    assert_eq!(leader.outcomes(), [(Xid(1), MOVED), (Xid(2), MOVED)]);
}
