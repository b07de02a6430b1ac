//! Tests client connections during failover: which responses they receive and when they are closed.

use zkd::ids::{ServerId, Zxid};
use zkd::record::opcode::OpCode;
use zkd_state::pipeline::{Delivery, PrepOptions, ServerOptions, session_move};
use zkd_state::tree::DataTree;

use crate::harness::*;

/// Returns server 2 with one connected client. Transactions commit only when the test requests it.
fn follower(is_audited: bool) -> (TestServer, Client) {
    let mut options = ServerOptions {
        server_id: ServerId(2),
        ..ServerOptions::default()
    };
    options.modes.leader_gap_max_ms = 3000;
    options.auth.audit = is_audited.then(|| "zookeeper".into());
    let mut s = TestServer::with(options, PrepOptions::default());
    let c = s.connect();
    s.hold = true;
    (s, c)
}

fn begin_failover(s: &TestServer) {
    s.server.apply(&[Delivery::GapBegins], s.now).unwrap();
}

fn end_failover(s: &TestServer, resends: bool) {
    s.server
        .apply(&[Delivery::GapEnds { hands_on: resends }], s.now)
        .unwrap();
}

fn truncate(s: &TestServer, last: Zxid) {
    let mut tree = DataTree::new();
    tree.set_last_processed_zxid(last);
    s.server.replace_tree(tree);
}

fn write(xid: i32) -> Vec<u8> {
    frame(xid, 5, &set_data("/", b"", -1))
}

fn sync(xid: i32) -> Vec<u8> {
    frame(xid, 9, &path_body("/"))
}

fn xids(s: &mut TestServer, c: Client) -> Vec<i32> {
    s.replies(c).iter().map(|reply| reply.xid).collect()
}

#[test]
fn responses_are_held_until_failover_ends() {
    for resumes in [true, false] {
        let (mut s, c) = follower(false);
        s.send(c, &[write(1), sync(2), write(3)].concat());
        s.commit(1);
        begin_failover(&s);
        // The response to the `sync` request is lost with the leader.
        s.uncommitted.pop_front();
        s.commit(1);
        assert_eq!(xids(&mut s, c), [1]);
        if resumes {
            end_failover(&s, false);
            assert_eq!(xids(&mut s, c), [2, 3]);
        } else {
            s.take_wakeups(c);
            s.server
                .close_held_connections("the new leader sent a snapshot");
            assert_eq!(s.take_wakeups(c), 1);
            assert!(s.replies(c).is_empty() && s.is_closed(c));
        }
    }
}

#[test]
fn in_flight_request_is_resent_only_if_safe() {
    for (in_flight, is_audited, resends, stays_open) in [
        (write(1), false, true, true),
        (write(1), false, false, false),
        (write(1), true, true, false),
        (sync(1), true, false, true),
        (
            frame(1, OpCode::Reconfig.code(), &[0xff; 20]),
            false,
            true,
            false,
        ),
    ] {
        let (mut s, c) = follower(is_audited);
        s.send(c, &in_flight);
        begin_failover(&s);
        s.change_leader();
        end_failover(&s, resends);
        assert_eq!(
            !s.is_closed(c),
            stays_open,
            "{in_flight:?} {is_audited} {resends}"
        );
        assert_eq!(s.uncommitted.len(), usize::from(stays_open));
    }
}

#[test]
fn failover_closes_connection_with_pending_session_takeover() {
    let (mut s, c) = follower(false);
    let resumed = s.reconnect(c);
    s.commit(1);
    s.connect_response(resumed);
    begin_failover(&s);
    assert!(s.is_closed(resumed));
}

#[test]
fn a_session_that_has_moved_away_is_not_kept() {
    for (to, in_failover) in [(2, false), (2, true), (3, false), (3, true)] {
        let (mut s, c) = follower(false);
        let moved =
            session_move::session_move_txn(s.session(c), ServerId(to), s.zxid.next().unwrap(), 0);
        let mut order = [Delivery::Txn((&moved).into()), Delivery::GapBegins];
        order.rotate_left(in_failover.into());
        s.server.apply(&order, s.now).unwrap();
        assert_eq!(s.is_closed(c), to != 2);
    }
}

#[test]
fn trunc_closes_only_affected_connections() {
    let (mut s, writer) = follower(false);
    s.release();
    let (watcher, idle) = (s.connect(), s.connect());
    // The watch is consumed by a change whose event the watcher has no permission to receive.
    assert_eq!(
        s.err(watcher, OpCode::Exists, &path_watch("/a", true)),
        -101
    );
    let mut deny_all = zkd::record::data::Acl::open();
    deny_all[0].perms = 0;
    s.hold = true;
    s.send(
        writer,
        &frame(1, 1, &create_acl("/a", b"", Some(&deny_all), 0)),
    );
    let served = s.server.tree().read().last_processed_zxid();
    begin_failover(&s);
    s.commit(1);
    truncate(&s, served);
    assert_eq!(
        [writer, watcher, idle].map(|c| s.is_closed(c)),
        [true, true, false]
    );
}

#[test]
fn truncating_a_transaction_that_was_served_closes_every_connection() {
    let (mut s, idle) = follower(false);
    let served = s.server.tree().read().last_processed_zxid();
    begin_failover(&s);
    truncate(&s, Zxid(served.0 - 1));
    assert!(s.is_closed(idle));
}

#[test]
fn a_lost_request_is_resent_only_once() {
    let (mut s, c) = follower(false);
    s.send(c, &write(1));
    for is_resent in [true, false] {
        begin_failover(&s);
        s.change_leader();
        end_failover(&s, true);
        assert_eq!(s.is_closed(c), !is_resent);
        assert_eq!(s.uncommitted.len(), usize::from(is_resent));
    }
}

#[test]
fn failover_wait_ends_after_20_percent_of_session_timeout() {
    let (mut s, c) = follower(false);
    begin_failover(&s);
    let until = s.now.instant + 2000;
    assert_eq!(
        s.server.close_past_failover_deadline(s.now.instant + 1999),
        Some(until)
    );
    assert!(!s.is_closed(c));
    assert_eq!(s.server.close_past_failover_deadline(until), None);
    assert!(s.is_closed(c));
}
