//! Tests throttling under overload: which requests wait, which are rejected, and the effect on
//! other clients.

use zkd::ids::SessionId;
use zkd::record::opcode::OpCode;
use zkd_config::ThrottleConfig;
use zkd_state::pipeline::{PrepOptions, ServerOptions};

use crate::harness::*;

const THROTTLED_OP: i32 = -127;
const QUOTA_EXCEEDED: i32 = -125;

fn throttled_server(load: ThrottleConfig) -> TestServer {
    let options = ServerOptions {
        load,
        ..ServerOptions::default()
    };
    TestServer::with(options, PrepOptions::default())
}

fn errors(s: &mut TestServer, client: Client) -> Vec<(i32, i32)> {
    let replies = s.replies(client);
    replies.iter().map(|reply| (reply.xid, reply.err)).collect()
}

fn write(xid: i32, size: usize) -> Vec<u8> {
    frame(xid, 5, &set_data("/", &vec![0; size], -1))
}

/// Returns true if a new client gets a session.
fn gets_session(s: &mut TestServer) -> bool {
    let client = s.accept();
    s.send(client, &connect_frame(&Connect::default()));
    let connected = s.try_connect_response(client);
    assert_eq!(connected.is_none(), s.is_closed(client));
    connected.is_some_and(|connected| connected.session != SessionId::NONE)
}

#[test]
fn new_sessions_consume_connection_tokens() {
    let mut s = throttled_server(ThrottleConfig {
        connection_tokens: 2,
        connection_fill_time_ms: 1000,
        connection_fill_count: 1,
        ..ThrottleConfig::default()
    });
    let first = s.connect();
    assert!(gets_session(&mut s));
    assert!(!gets_session(&mut s));
    assert_eq!(s.server.metrics().connection_rejected.count(), 1);
    // Established sessions are not affected.
    s.create(first, "/a");
    s.advance(1001);
    assert!(gets_session(&mut s));
    assert!(!gets_session(&mut s));
}

#[test]
fn requests_wait_for_in_flight_limit() {
    let mut s = throttled_server(ThrottleConfig {
        requests_max: 2,
        ..ThrottleConfig::default()
    });
    let clients = [0; 5].map(|_| s.connect());
    s.hold = true;
    for client in clients {
        s.send(client, &[write(1, 0), write(2, 0)].concat());
    }
    assert_eq!(s.uncommitted.len(), 2);
    s.release();
    for client in clients {
        assert_eq!(errors(&mut s, client), [(1, 0), (2, 0)]);
    }
    assert_eq!(s.log.len(), 5 + 10);
}

#[test]
fn long_throttled_request_fails_with_throttled_op() {
    let mut s = throttled_server(ThrottleConfig {
        requests_max: 1,
        throttled_op_wait_ms: 300,
        ..ThrottleConfig::default()
    });
    let (first, second) = (s.connect(), s.connect());
    s.hold = true;
    s.send(first, &write(1, 0));
    s.send(
        second,
        &[write(1, 0), write(2, 0), frame(-2, 11, b"")].concat(),
    );
    s.advance(301);
    s.release();
    assert_eq!(errors(&mut s, first), [(1, 0)]);
    let expected = [(1, THROTTLED_OP), (2, THROTTLED_OP), (-2, 0)];
    assert_eq!(errors(&mut s, second), expected);
    s.send(second, &write(3, 0));
    assert_eq!(
        errors(&mut s, second),
        [(3, 0)],
        "this request did not wait"
    );
    assert_eq!(s.server.metrics().throttled_ops.count(), 2);
}

#[test]
fn throttled_request_is_dropped_on_disconnect() {
    for (stale_by_connection, is_dropped) in [(false, false), (true, true)] {
        let mut s = throttled_server(ThrottleConfig {
            requests_max: 1,
            stale_by_connection,
            ..ThrottleConfig::default()
        });
        let (first, second) = (s.connect(), s.connect());
        s.hold = true;
        s.send(first, &write(1, 0));
        s.send(second, &write(1, 0));
        assert!(
            !s.would_drop_throttled(first),
            "the request is already in flight"
        );
        assert_eq!(s.would_drop_throttled(second), is_dropped);
        s.release();
        assert!(!s.would_drop_throttled(second), "the request has completed");
    }
}

#[test]
fn request_throttled_beyond_session_timeout_is_dropped() {
    for (stale_by_latency, is_closed) in [(false, false), (true, true)] {
        let mut s = throttled_server(ThrottleConfig {
            requests_max: 1,
            stale_by_latency,
            ..ThrottleConfig::default()
        });
        let (first, second) = (s.connect(), s.connect());
        s.hold = true;
        s.send(first, &write(1, 0));
        s.send(second, &write(1, 0));
        // Both clients keep their sessions alive while their requests wait.
        for xid in [2, 3] {
            s.advance(9_000);
            s.send(first, &write(xid, 0));
            s.send(second, &write(xid, 0));
        }
        s.release();
        assert_eq!(s.is_closed(second), is_closed);
        assert!(!s.is_closed(first) || is_closed);
    }
}

#[test]
fn large_requests_share_a_byte_budget() {
    let mut s = throttled_server(ThrottleConfig {
        large_request_threshold: Some(1000),
        large_request_max_bytes: 5000,
        ..ThrottleConfig::default()
    });
    let (first, second, third) = (s.connect(), s.connect(), s.connect());
    s.hold = true;
    s.send(first, &write(1, 2000));
    s.send(first, &write(2, 2000));
    s.send(second, &write(1, 2000));
    s.send(third, &write(1, 900));
    assert!(s.is_closed(second));
    s.release();
    assert_eq!(errors(&mut s, first), [(1, 0), (2, 0)]);
    assert_eq!(errors(&mut s, third), [(1, 0)]);
    // The byte budget is free again.
    s.send(third, &write(2, 4000));
    assert_eq!(errors(&mut s, third), [(2, 0)]);
    s.send(third, &write(3, 5001));
    assert!(s.is_closed(third));
    assert_eq!(s.server.metrics().large_requests_rejected.count(), 2);
}

#[test]
fn creates_are_rejected_above_soft_memory_limit() {
    let mut s = TestServer::new();
    let c = s.connect();
    s.create(c, "/a");
    s.prep.set_over_memory_limit(true);
    let create = create("/b", b"", 0);
    assert_eq!(s.err(c, OpCode::Create, &create), QUOTA_EXCEEDED);
    assert_eq!(s.err(c, OpCode::SetData, &set_data("/a", b"1", -1)), 0);
    assert_eq!(s.err(c, OpCode::Delete, &path_version("/a", -1)), 0);
    s.prep.set_over_memory_limit(false);
    assert_eq!(s.err(c, OpCode::Create, &create), 0);
}

#[test]
fn request_may_wait_exactly_the_throttle_limit() {
    let mut s = throttled_server(ThrottleConfig {
        requests_max: 1,
        throttled_op_wait_ms: 10_000,
        stale_by_latency: true,
        ..ThrottleConfig::default()
    });
    let c = s.connect();
    s.hold = true;
    s.send(c, &[write(1, 0), write(2, 0)].concat());
    s.advance(10_000);
    s.release();
    assert_eq!(errors(&mut s, c), [(1, 0), (2, 0)]);
    let waited = s
        .server
        .metrics()
        .request_throttle_queue_time_ms
        .summary_ms();
    assert_eq!((waited.cnt, waited.sum), (1, 10_000));
}

#[test]
fn large_request_limits_are_exact() {
    let length = |size| write(0, size).len() - 4;
    let mut s = throttled_server(ThrottleConfig {
        large_request_threshold: Some(length(100)),
        large_request_max_bytes: length(101),
        ..ThrottleConfig::default()
    });
    let c = s.connect();
    for _ in 0..2 {
        s.hold = true;
        s.send(c, &[write(1, 100), write(2, 101), write(3, 100)].concat());
        s.release();
        assert_eq!(errors(&mut s, c), [(1, 0), (2, 0), (3, 0)]);
    }
}

#[test]
fn resumed_session_costs_fewer_tokens() {
    let mut s = throttled_server(ThrottleConfig {
        connection_tokens: 9,
        connection_weights: true,
        ..ThrottleConfig::default()
    });
    let c = s.connect();
    s.reconnect(c);
    let deficit = s.server.metrics().connection_token_deficit.summary();
    assert_eq!((deficit.min, deficit.max), (3, 5));
}

#[test]
fn each_in_flight_request_takes_one_slot() {
    let mut s = throttled_server(ThrottleConfig {
        requests_max: 2,
        ..ThrottleConfig::default()
    });
    let c = s.connect();
    s.hold = true;
    (1..=3).for_each(|xid| s.send(c, &write(xid, 0)));
    assert_eq!(s.uncommitted.len(), 2);
}
