//! Checks the statistics behind `srvr`, `cons` and `mntr` against a client's actual traffic.

use zkd::ids::{SessionId, Zxid};
use zkd::record::opcode::OpCode;
use zkd_state::metrics::Value;
use zkd_state::pipeline::{Latency, PrepOptions, ServerOptions};

use crate::harness::*;

fn write() -> Vec<u8> {
    frame(1, 5, &set_data("/", b"", -1))
}

fn read() -> Vec<u8> {
    frame(2, 4, &path_watch("/", true))
}

fn packets(s: &TestServer) -> (u64, u64) {
    let stats = s.server.stats();
    (stats.packets_received, stats.packets_sent)
}

#[test]
fn every_frame_is_counted_once() {
    let stale_watches = |count: usize| {
        let missing_paths: Vec<_> = (0..count).map(|n| format!("/{n:0999}")).collect();
        frame(-8, 101, &data_watches(Zxid::ZERO, &missing_paths))
    };
    let login = frame(-4, 100, &auth("digest", Some(b"a:b")));
    // Each request type runs once immediately and once queued after a write. The 200 watches are
    // set in several steps.
    let frames = [
        read(),
        login.clone(),
        stale_watches(2),
        write(),
        read(),
        login,
        stale_watches(2),
        stale_watches(200),
    ];
    let mut s = TestServer::new();
    let c = s.connect();
    s.send(c, &frames.concat());
    let received = s.replies(c).len() as u64;
    assert_eq!(received, 8 + 205);
    assert_eq!(packets(&s), (1 + 8, 1 + received));
    let connection = &s.server.connection_stats()[0];
    assert_eq!((connection.received, connection.sent), packets(&s));
    assert_eq!(s.server.metrics().watch_bytes.count(), 4 + 16 + 8 + 5);
    s.server.reset_stats();
    assert_eq!((packets(&s), s.server.stats().connections), ((0, 0), 1));
}

#[test]
fn every_connect_response_is_counted() {
    for local_sessions in [false, true] {
        let mut options = ServerOptions::default();
        options.modes.local_sessions = local_sessions;
        let mut s = TestServer::with(options, PrepOptions::default());
        let c = s.connect();
        s.reconnect(c);
        assert_eq!(packets(&s), (2, 2));
        s.server.start_serving_read_only();
        assert!(s.server.is_read_only());
        for session in [SessionId::NONE, SessionId(9)] {
            let c = s.accept();
            s.send(
                c,
                &connect_frame(&Connect {
                    session,
                    read_only: Some(true),
                    ..Connect::default()
                }),
            );
            s.connect_response(c);
        }
        assert_eq!(packets(&s), (4, 4));
    }
}

#[test]
fn latency_is_measured_from_arrival_to_response() {
    let mut s = TestServer::new();
    let c = s.connect();
    assert_eq!(s.server.stats().latency.avg_ms(), 0.0);
    for (frames, ms) in [([write(), read(), read()].concat(), 4), (write(), 10)] {
        s.hold = true;
        s.send(c, &frames);
        s.advance(ms);
        s.release();
    }
    let latency = Latency {
        min_ms: 4,
        max_ms: 10,
        total_ms: 22,
        count: 4,
    };
    assert_eq!((s.server.stats().latency, latency.avg_ms()), (latency, 5.5));
    assert_eq!(s.server.connection_stats()[0].latency, latency);
    s.send(c, &read());
    let metrics = s.server.metrics();
    let summaries = [
        metrics.updatelatency.summary_ms(),
        metrics.readlatency.summary_ms(),
        metrics.write_commit_proc_issued.summary(),
        metrics.read_commit_proc_issued.summary(),
        metrics.reads_issued_from_session_queue.summary(),
    ];
    assert_eq!(
        summaries.map(|of| (of.cnt, of.sum)),
        [(2, 14), (3, 8), (2, 2), (2, 2), (1, 2)]
    );
    assert_eq!(metrics.requests_in_session_queue.summary().max, 3);
}

#[test]
fn only_successful_writes_are_counted() {
    let prep = PrepOptions {
        extended_types_enabled: true,
        ..PrepOptions::default()
    };
    let mut s = TestServer::with(ServerOptions::default(), prep);
    let c = s.connect();
    for err in [0, -110, -110] {
        assert_eq!(s.err(c, OpCode::CreateTtl, &create_ttl("/a", 5, 9)), err);
    }
    let mut all = Vec::new();
    s.server
        .metrics()
        .visit(|name, value| all.push((name, value)));
    assert!(
        all.contains(&("op_count_total", Value::Counter(2))),
        "expected the createSession and one successful create"
    );
    assert_eq!(s.server.metrics().ttl_node_created_count.count(), 1);
}

#[test]
fn requests_and_four_letter_words_are_counted_on_arrival() {
    let mut s = TestServer::new();
    let (c, monitor) = (s.connect(), s.accept());
    s.hold = true;
    s.send(c, &write());
    assert_eq!(packets(&s), (2, 1));
    s.set_reading(monitor, false);
    s.send(monitor, b"cons");
    assert_eq!(s.server.connection_stats()[1].received, 1);
}

#[test]
fn queued_reads_are_counted_per_preceding_write() {
    let mut s = TestServer::new();
    let c = s.connect();
    s.hold = true;
    s.send(c, &[write(), read()].concat().repeat(2));
    s.commit(2);
    let released = s.server.metrics().reads_issued_from_session_queue.summary();
    assert_eq!((released.cnt, released.sum), (2, 2));
}
