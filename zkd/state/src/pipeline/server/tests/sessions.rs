//! Tests when a connection loses its session: leases, session moves and leader changes.

use zkd_proto::ids::ServerId;
use zkd_proto::record::keeper::{FEATURE_FLAGS, KeeperOp};

use super::harness::*;
use super::*;
use crate::pipeline::session_move::session_move_txn;
use crate::pipeline::{DriverSubmission, ReadInterest};

const THIS_SERVER: ServerId = ServerId(1);
const OTHER_SERVER: ServerId = ServerId(2);

fn with_local_sessions() -> TestServer {
    TestServer::with(|it| (it.modes.local_sessions, it.modes.upgrades_sessions) = (true, true))
}

fn move_session(s: &TestServer, client: &Client, to: ServerId) {
    let record = session_move_txn(client.cnxn.session(), to, s.next_zxid(), 0);
    s.server
        .apply(&[Delivery::Txn((&record).into())], s.now)
        .unwrap();
}

#[test]
fn idle_connection_closes_when_its_own_lease_ends() {
    let mut s = TestServer::new();
    s.server.leases().set_enforced(true);
    let (long, short) = (s.start_handshake(SessionId::NONE, 16_000), s.connect());
    let mut remaining = s.server.close_lease_expired(Instant(0));
    for (client, timeout_ms) in [(short, 8000), (long, 16_000)] {
        let leases = remaining.unwrap();
        assert_eq!(leases.shortest_session_timeout_ms, timeout_ms);
        assert!(leases.earliest_expiry.0 < timeout_ms as u64 && !client.is_closed());
        client.take_wakeup();
        remaining = s.server.close_lease_expired(leases.earliest_expiry);
        assert!(client.is_closed() && client.take_wakeup());
    }
    assert!(remaining.is_none());
}

#[test]
fn lease_checks_start_when_a_local_session_starts_its_upgrade() {
    let mut s = with_local_sessions();
    s.server.leases().set_enforced(true);
    let c = s.connect();
    assert!(s.server.close_lease_expired(Instant(0)).is_none());
    s.send(&c, &frame(OpCode::Create, &create("/e", 0, EPHEMERAL)));
    let upgrading = s.server.close_lease_expired(Instant(0)).unwrap();
    s.commit_all();
    let upgraded = s.server.close_lease_expired(Instant(0)).unwrap();
    assert!(upgrading.earliest_expiry <= upgraded.earliest_expiry);
}

#[test]
fn only_a_successful_handshake_requests_a_lease_renewal() {
    for (session, touches) in [(SessionId::NONE, 1), (SessionId(7), 0)] {
        let mut s = TestServer::new();
        s.server.leases().set_enforced(true);
        s.start_handshake(session, 8000);
        s.commit_all();
        assert_eq!(s.server.touches().take().len(), touches);
    }
}

#[test]
fn ended_session_is_not_served_even_if_the_leader_confirmed_its_handshake() {
    let mut s = TestServer::new();
    s.server.leases().set_enforced(true);
    let c = s.connect();
    let session = c.cnxn.session();
    s.server.disconnect_ended(session);
    assert!(c.is_closed() && c.take_wakeup());
    let resuming = s.start_handshake(session, 8000);
    s.server.disconnect_ended(session);
    assert!(!resuming.is_closed(), "the leader may report the expiry");
    s.commit_all();
    assert!(resuming.is_closed() && resuming.take_frames().is_empty());
}

#[test]
fn only_a_local_session_ends_without_the_leader() {
    for (mut s, is_local) in [(with_local_sessions(), true), (TestServer::new(), false)] {
        let c = s.connect();
        assert_eq!(s.server.end_local_session(c.cnxn.session()), is_local);
        assert_eq!(s.server.has_connection(c.cnxn.session()), !is_local);
        assert_eq!((c.is_closed(), s.server.local_sessions()), (is_local, 0));
    }
}

#[test]
fn superseded_connection_gets_no_result_of_the_newer_connection() {
    for (to, is_closed, responses) in [(OTHER_SERVER, true, 0), (THIS_SERVER, false, 1)] {
        let mut s = TestServer::new();
        let c = s.connect();
        s.send(&c, &write_root(0));
        move_session(&s, &c, to);
        // A write of the newer connection with the same xid yields this transaction too.
        s.commit_all();
        assert_eq!(
            (c.is_closed(), c.take_frames().len()),
            (is_closed, responses)
        );
    }
}

#[test]
fn move_before_the_reconnect_sync_does_not_supersede_the_connection() {
    for is_revalidated in [false, true] {
        let mut s = TestServer::new();
        let session = s.connect().cnxn.session();
        let c = s.start_handshake(session, 8000);
        if is_revalidated {
            s.commit_next();
        }
        move_session(&s, &c, OTHER_SERVER);
        s.commit_all();
        c.take_frames();
        s.call(&c, OpCode::Create, &create("/a", 0, 0));
    }
}

#[test]
fn connection_closes_if_an_observer_master_drops_its_write() {
    for (to, writes_before, writes_after, is_closed) in [
        (OTHER_SERVER, 1, 0, true),
        (OTHER_SERVER, 0, 1, true),
        (OTHER_SERVER, 0, 0, false),
        (THIS_SERVER, 1, 1, false),
    ] {
        let mut s = TestServer::with(|it| it.modes.observer_master_port = 2191);
        let c = s.connect();
        s.send(&c, &write_root(0).repeat(writes_before));
        move_session(&s, &c, to);
        s.send(&c, &write_root(0).repeat(writes_after));
        s.submitted.drain(..writes_before + writes_after);
        s.commit_all();
        assert_eq!(c.is_closed(), is_closed, "{writes_before} {writes_after}");
    }
}

#[test]
fn session_move_does_not_evict_a_slow_reader_without_pending_writes() {
    let mut s = TestServer::new();
    s.server.set_client_memory_max(8 << 20);
    let c = s.connect();
    s.send(
        &c,
        &[write_root(15 << 10), read_root().repeat(120)].concat(),
    );
    s.commit_all();
    move_session(&s, &c, THIS_SERVER);
    assert!(!c.is_closed());
}

#[test]
fn requests_wait_for_the_keeper_probe_and_lost_support_closes_its_users() {
    for support in [KeeperSupport::Reads, KeeperSupport::ReadsAndWrites] {
        let mut s = TestServer::with(|it| it.modes.keeper_extensions = true);
        let (standard, keeper) = (s.connect(), s.connect());
        s.call(&keeper, OpCode::GetData, &path_watch(FEATURE_FLAGS, false));
        s.server.set_keeper_support(KeeperSupport::Unknown);
        assert_eq!(s.send(&standard, &write_root(0)), ReadInterest::Hold);
        assert!(s.submitted.is_empty() && !standard.take_wakeup());
        s.server.set_keeper_support(support);
        assert!(standard.take_wakeup() && !standard.is_closed());
        assert_eq!(keeper.is_closed(), support == KeeperSupport::Reads);
    }
}

#[test]
fn multis_are_pipelined_and_only_extensions_need_the_leaders_support() {
    let mut s = TestServer::with(|it| it.modes.keeper_extensions = true);
    let c = s.connect();
    for (code, is_extension) in [
        (KeeperOp::CreateIfNotExists.code(), true),
        (OpCode::Create.code(), false),
    ] {
        let body = multi(code, &create("/a", 0, 0), 1);
        s.send(&c, &frame(OpCode::Multi, &body));
        let Some(DriverSubmission::Request(request)) = s.submitted.pop_front() else {
            panic!("the multi with opcode {code} was not submitted");
        };
        assert_eq!(request.has_keeper_write(), is_extension);
    }
}
