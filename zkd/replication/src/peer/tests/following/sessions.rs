//! Tests of how the leader's features determine what a follower does for its clients.

use zkd_proto::jute::Writer;
use zkd_proto::record::keeper::KeeperOp;
use zkd_state::session::TouchCell;

use super::*;
use crate::peer::Role;
use crate::peer::failover::SESSION_MOVES_PROBE_ID;
use crate::peer::lease::SESSIONS_PER_PACKET;

#[test]
fn connections_are_held_only_if_the_leader_granted_leases_and_recorded_moves() {
    for responses in [ZKD, APACHE, &[true, false], &[false, true]] {
        let (mut follower, _) = Follower::start(HistoryDefect::None);
        follower.join(responses);
        let delivered = follower.close(follower.link).delivered;
        assert_eq!(delivered == [Delivery::GapBegins], responses == ZKD);
    }
}

/// Otherwise a write from the old connection could be submitted twice.
#[test]
fn connections_resume_under_the_same_leader_only_after_a_diff_and_a_sync_request() {
    let resumed = Delivery::GapEnds { hands_on: true };
    for (tree, expected) in [(None, vec![resumed]), (Some(DataTree::new()), vec![])] {
        let (mut follower, _) = Follower::start(HistoryDefect::None);
        follower.join(ZKD);
        follower.close(follower.link);
        assert_eq!(follower.join_with(tree, ZKD).delivered, []);
        assert_eq!(follower.receive(bare(packet::SYNC)).delivered, expected);
    }
}

/// Responses are matched by order, so each later one would go to the wrong requester.
#[test]
fn requests_before_uptodate_await_no_response() {
    let (mut follower, _) = Follower::start(HistoryDefect::None);
    follower.elect();
    assert!(!follower.submit(OpCode::Sync, Vec::new()));
    follower.resume_session();
    assert_eq!(follower.join(ZKD).delivered, []);
    assert_eq!(follower.receive(bare(packet::SYNC)).delivered, []);
}

#[test]
fn apache_leader_receives_touches_in_ping_replies_and_no_zkd_extensions() {
    for (responses, touched) in [(APACHE, &[(SESSION, 4000)][..]), (ZKD, &[])] {
        let (mut follower, _) = Follower::start(HistoryDefect::None);
        follower.join(responses);
        let cell = Arc::new(TouchCell::default());
        cell.bind_session(SESSION, 4000);
        follower.server.touches().touch(&cell, Instant(0));
        let reply = follower.receive(bare(packet::PING)).sent.remove(0);
        assert_eq!(wire::read_ping_reply(&reply).unwrap(), touched);
        assert_eq!(follower.heartbeat_link.is_some(), responses == ZKD);
        let result = follower.peer.end_session(follower.now, SESSION);
        assert_eq!(result.is_ok(), responses == ZKD);
    }
}

/// The second probe is the one for ClickHouse Keeper's writes.
#[test]
fn keeper_writes_are_forwarded_only_once_the_leader_confirms_its_support() {
    let mut multi = Vec::new();
    let mut out = Writer::new(&mut multi);
    out.int(KeeperOp::TryRemove as i32);
    out.bool(false);
    out.int(-1);
    out.string("/a");
    out.int(-1);
    // The header that ends the request.
    out.int(-1);
    out.bool(true);
    out.int(-1);
    for (responses, is_forwarded) in [
        (&[true][..], false),
        (&[true, false], false),
        (&[true, true], true),
    ] {
        let (mut follower, _) =
            Follower::start_with(|it| it.options.modes.keeper_extensions = true);
        follower.join(responses);
        assert_eq!(follower.submit(OpCode::Multi, multi.clone()), is_forwarded);
        assert!(follower.submit(OpCode::CloseSession, Vec::new()));
    }
}

/// Sessions in each packet, for totals on both sides of [`SESSIONS_PER_PACKET`].
const PACKET_SPLITS: [&[usize]; 4] = [
    &[SESSIONS_PER_PACKET - 1],
    &[SESSIONS_PER_PACKET],
    &[SESSIONS_PER_PACKET, 1],
    &[SESSIONS_PER_PACKET, SESSIONS_PER_PACKET, 1],
];

#[test]
fn a_renewal_is_split_only_above_the_packet_limit() {
    for sizes in PACKET_SPLITS {
        let (mut follower, _) = Follower::start(HistoryDefect::None);
        follower.join(ZKD);
        let ids: Vec<i64> = (1..).take(sizes.iter().sum()).collect();
        for &id in &ids {
            let cell = Arc::new(TouchCell::default());
            cell.bind_session(SessionId(id), 4000);
            follower.server.touches().touch(&cell, Instant(0));
        }

        let packets = follower.peer.core.begin_renewal();
        let actual_sizes: Vec<usize> = packets.iter().map(Vec::len).collect();
        assert_eq!(actual_sizes, sizes);

        let entries = packets.iter().flatten();
        let mut renewed: Vec<i64> = entries.map(|(session, _)| session.0).collect();
        renewed.sort_unstable();
        assert_eq!(renewed, ids);
    }
}

#[test]
fn detached_sessions_are_split_only_above_the_packet_limit() {
    for sizes in PACKET_SPLITS {
        let (mut follower, _) = Follower::start(HistoryDefect::None);
        follower.join(ZKD);
        follower.receive(wire::readable(SESSION_MOVES_PROBE_ID, Zxid::ZERO));
        let sessions: Vec<SessionId> = (1..).map(SessionId).take(sizes.iter().sum()).collect();

        let Role::Learner(role) = &mut follower.peer.role else {
            panic!("the server is not following");
        };
        role.report_detached(&sessions);
        let mut sent = follower.receive(bare(packet::PING)).sent;
        sent.retain(wire::is_session_notice);

        assert_eq!(sent.len(), sizes.len());
        let mut remaining = sessions.as_slice();
        for (notice, &size) in sent.iter().zip(sizes) {
            let (part, rest) = remaining.split_at(size);
            assert_eq!(notice.data, wire::detached(part).data);
            remaining = rest;
        }
    }
}
