//! Tests client connections during failover: which responses they receive and when they are closed.

use zkd::ids::{ServerId, Zxid};
use zkd::pipeline::{Delivery, PrepOptions, ServerOptions, moves};
use zkd::record::opcode::OpCode;
use zkd::tree::DataTree;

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

fn begin(s: &TestServer) {
    s.server.apply(&[Delivery::GapBegins], s.now);
}

fn end(s: &TestServer, hands_on: bool) {
    s.server.apply(&[Delivery::GapEnds { hands_on }], s.now);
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
    frame(xid, 9, &only_path("/"))
}

fn xids(s: &mut TestServer, c: Client) -> Vec<i32> {
    s.replies(c).iter().map(|reply| reply.xid).collect()
}

#[test]
fn what_is_applied_in_the_gap_is_told_at_its_end_or_never() {
    for goes_on in [true, false] {
        let (mut s, c) = follower(false);
        s.send(c, &[write(1), sync(2), write(3)].concat());
        s.commit(1);
        begin(&s);
        // The response to the `sync` request is lost with the leader.
        s.uncommitted.pop_front();
        s.commit(1);
        assert_eq!(xids(&mut s, c), [1]);
        if goes_on {
            end(&s, false);
            assert_eq!(xids(&mut s, c), [2, 3]);
        } else {
            s.wakes(c);
            s.server.close_waiting("the new leader sent a snapshot");
            assert_eq!(s.wakes(c), 1);
            assert!(s.replies(c).is_empty() && s.is_closed(c));
        }
    }
}

#[test]
fn a_write_under_way_is_asked_again_only_where_that_is_safe() {
    for (asked, is_audited, hands_on, stays) in [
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
        s.send(c, &asked);
        begin(&s);
        s.change_leader();
        end(&s, hands_on);
        assert_eq!(!s.is_closed(c), stays, "{asked:?} {is_audited} {hands_on}");
        assert_eq!(s.uncommitted.len(), usize::from(stays));
    }
}

#[test]
fn a_connection_that_has_not_taken_its_session_over_yet_is_closed() {
    let (mut s, c) = follower(false);
    let back = s.come_back(c);
    s.commit(1);
    s.connected(back);
    begin(&s);
    assert!(s.is_closed(back));
}

#[test]
fn a_session_that_has_moved_away_is_not_kept() {
    for (to, in_gap) in [(2, false), (2, true), (3, false), (3, true)] {
        let (mut s, c) = follower(false);
        let moved = moves::record(s.session(c), ServerId(to), s.zxid.next().unwrap(), 0);
        let mut order = [Delivery::Txn(moved), Delivery::GapBegins];
        order.rotate_left(in_gap.into());
        s.server.apply(&order, s.now);
        assert_eq!(s.is_closed(c), to != 2);
    }
}

#[test]
fn a_trunc_closes_those_that_it_concerns() {
    let (mut s, writer) = follower(false);
    s.release();
    let (watcher, idle) = (s.connect(), s.connect());
    // The watch is consumed by a change whose event the watcher has no permission to receive.
    assert_eq!(
        s.err(watcher, OpCode::Exists, &path_watch("/a", true)),
        -101
    );
    let mut nobody = zkd::record::data::Acl::open();
    nobody[0].perms = 0;
    s.hold = true;
    s.send(
        writer,
        &frame(1, 1, &create_acl("/a", b"", Some(&nobody), 0)),
    );
    let served = s.server.tree().read().last_processed_zxid();
    begin(&s);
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
    begin(&s);
    truncate(&s, Zxid(served.0 - 1));
    assert!(s.is_closed(idle));
}

#[test]
fn a_lost_request_is_resent_only_once() {
    let (mut s, c) = follower(false);
    s.send(c, &write(1));
    for is_resent in [true, false] {
        begin(&s);
        s.change_leader();
        end(&s, true);
        assert_eq!(s.is_closed(c), !is_resent);
        assert_eq!(s.uncommitted.len(), usize::from(is_resent));
    }
}

#[test]
fn the_wait_ends_after_a_fifth_of_the_session_timeout() {
    let (mut s, c) = follower(false);
    begin(&s);
    let until = s.now.instant + 2000;
    assert_eq!(s.server.close_overdue(s.now.instant + 1999), Some(until));
    assert!(!s.is_closed(c));
    assert_eq!(s.server.close_overdue(until), None);
    assert!(s.is_closed(c));
}
