//! Tests when the response to a ping overtakes a pending write.

use zkd_proto::record::proto::xid;

use super::harness::*;
use super::*;

/// The harness's session timeout.
const TIMEOUT_MS: u64 = 8000;

fn with_pending_write(configure: impl FnOnce(&mut ServerOptions)) -> (TestServer, Client) {
    let mut s = TestServer::with(configure);
    s.server.leases().set_enforced(true);
    let client = s.connect();
    s.call(&client, OpCode::Exists, &path_watch("/", false));
    s.send(&client, &write_root(0));
    (s, client)
}

/// Sends a ping at `at_ms`, and returns the responses that are ready.
fn ping_at(s: &mut TestServer, client: &Client, at_ms: u64) -> Vec<Vec<u8>> {
    s.now.instant = Instant(at_ms);
    s.send(client, &frame(OpCode::Ping, &[]));
    client.take_frames()
}

#[test]
fn ping_overtakes_a_write_while_the_lease_is_being_renewed() {
    // The write is sent at 0 ms.
    let contact_ms = TIMEOUT_MS / 10;
    for (renewed_ms, ping_ms, is_early) in [
        (0, 0, true),
        (0, contact_ms - 1, true),
        (0, contact_ms, false),
        (1, contact_ms, true),
        (1, contact_ms + 1, false),
        (7900, TIMEOUT_MS - 1, true),
        (7900, TIMEOUT_MS, false),
    ] {
        let (mut s, client) = with_pending_write(|_| ());
        s.server.leases().renew_all(Instant(renewed_ms));
        s.server.on_leases_renewed(Instant(renewed_ms));
        let early = ping_at(&mut s, &client, ping_ms).len();
        assert_eq!(early, usize::from(is_early), "{renewed_ms} {ping_ms}");

        s.commit_all();
        assert_eq!(early + client.take_frames().len(), 2);
    }
}

#[test]
fn queued_ping_is_answered_once_after_the_next_renewal() {
    let (mut s, client) = with_pending_write(|_| ());
    assert!(ping_at(&mut s, &client, TIMEOUT_MS / 3).is_empty());
    client.take_wakeup();

    for (is_behind, count) in [(true, 0), (false, 1), (false, 0)] {
        s.server.leases().set_behind_quorum(is_behind);
        s.server.on_leases_renewed(s.now.instant);
        assert_eq!(client.take_wakeup(), count > 0);
        assert_eq!(client.take_frames().len(), count);
    }
    s.commit_all();
    assert_eq!(client.take_frames().len(), 1);
}

#[test]
fn ping_waits_on_a_connection_without_a_lease() {
    let (mut s, client) = with_pending_write(|_| ());
    s.server.leases().set_enforced(false);
    assert!(ping_at(&mut s, &client, 0).is_empty());

    let (mut s, client) = with_pending_write(|options| options.modes.session_leases = false);
    assert!(ping_at(&mut s, &client, 0).is_empty());
}

#[test]
fn ping_waits_on_a_server_that_is_behind_the_quorum() {
    let (mut s, client) = with_pending_write(|_| ());
    s.server.leases().set_behind_quorum(true);
    assert!(ping_at(&mut s, &client, 0).is_empty());
}

#[test]
fn early_ping_response_does_not_advance_the_zxid() {
    let (mut s, client) = with_pending_write(|_| ());
    let seen = s.server.tree().read().last_processed_zxid();

    // Another session is created while the write is still pending.
    let write = s.submitted.pop_front().unwrap();
    s.connect();
    s.submitted.push_back(write);
    assert!(s.server.tree().read().last_processed_zxid() > seen);

    let response = &ping_at(&mut s, &client, 0)[0];
    assert_eq!(response[..4], xid::PING.0.to_be_bytes());
    assert_eq!(response[4..12], seen.0.to_be_bytes());
}
