//! Tests backpressure for large responses and slow clients: pausing reads and eviction.

use zkd::record::opcode::OpCode;
use zkd_state::pipeline::CloseReason;

use crate::harness::*;

/// Returns a server and a client that has created the 64 KiB znode `/large`.
fn with_large_znode() -> (TestServer, Client) {
    let mut s = TestServer::new();
    let c = s.connect();
    assert_eq!(
        s.err(c, OpCode::Create, &create("/large", &[7; 64 << 10], 0)),
        0
    );
    (s, c)
}

fn reads(count: usize) -> Vec<u8> {
    frame(1, 4, &path_watch("/large", false)).repeat(count)
}

#[test]
fn server_stops_reading_from_stalled_client() {
    // Another client's input takes no memory from responses.
    for other_bytes in [0, 5 << 20] {
        let (mut s, c) = with_large_znode();
        s.server.set_client_memory_max(8 << 20);
        let other = s.connect();
        s.cnxn(other).set_buffered_bytes(&s.server, other_bytes);
        s.server.reset_stats();
        s.set_reading(c, false);
        s.send(c, &reads(9));
        assert_eq!(s.server.stats().packets_received, 4);
        s.set_reading(c, true);
        assert_eq!(s.replies(c).len(), 9);
    }
}

#[test]
fn queued_reads_finish_before_later_write() {
    // The znode grows after its reads are queued. Values below 1 KiB are never shared.
    for (size, count) in [(1000, 400), (1000, 8000), (15_000, 800)] {
        let (mut s, c) = with_large_znode();
        s.server.set_client_memory_max(4 << 20);
        let write = |size| frame(2, 5, &set_data("/large", &vec![7; size], -1));
        s.send(c, &write(0));
        s.set_reading(c, false);
        s.send(c, &[write(size), reads(count), write(0)].concat());
        assert!(!s.is_evicted(c));
        s.set_reading(c, true);
        let full_replies = s
            .replies(c)
            .into_iter()
            .filter(|reply| reply.body.len() > size);
        assert_eq!(full_replies.count(), count);
    }
}

#[test]
fn only_complete_unread_request_touches_session() {
    let (mut s, c) = with_large_znode();
    s.set_reading(c, false);
    s.send(c, &reads(9));
    let (ping, before) = (frame(-2, 11, b""), s.now.instant);
    s.advance(1000);
    for (part, last_touch) in [(&ping[..5], before), (&ping[5..], before + 1000)] {
        s.send(c, part);
        assert_eq!(s.server.connection_stats()[0].last_touch, last_touch);
    }
    s.cnxn(c).abort_stalled(0, 1000);
    assert!(s.is_evicted(c));
    let reason = s.cnxn(c).take_close_reason().unwrap();
    assert!(matches!(reason, CloseReason::NotReading(1.., 1000)));
    assert!(!reason.is_ordinary() && CloseReason::Silent(1000).is_ordinary());
}

#[test]
fn buffers_of_an_unregistered_connection_cause_no_eviction() {
    let (mut s, c) = with_large_znode();
    s.server.set_client_memory_max(8 << 20);
    let closed = s.connect();
    s.cnxn(closed).set_buffered_bytes(&s.server, 6 << 20);
    s.server.unregister_connection(s.cnxn(closed).id());
    s.cnxn(c).set_buffered_bytes(&s.server, 6 << 20);
    assert!(!s.is_evicted(c));
}

#[test]
fn completed_requests_release_their_memory() {
    let (mut s, c) = with_large_znode();
    s.server.set_client_memory_max(256 << 10);
    for _ in 0..9 {
        assert_eq!(
            s.err(c, OpCode::SetData, &set_data("/large", &[7; 64 << 10], -1)),
            0
        );
    }
}

#[test]
fn watches_of_disconnected_client_cause_no_eviction() {
    let mut s = TestServer::new();
    let (leaving, remaining) = (s.connect(), s.connect());
    let paths: Vec<_> = (0..30_000).map(|n| format!("/{n}")).collect();
    let exist_watches = body(|out| {
        out.long(0);
        for list in [&[], &paths[..], &[]] {
            out.vector(Some(list));
        }
    });
    assert_eq!(s.err(remaining, OpCode::SetWatches, &exist_watches), 0);
    let remaining_bytes = s.server.watches().lock().memory_bytes();
    assert_eq!(s.err(leaving, OpCode::SetWatches, &exist_watches), 0);
    s.server.set_client_memory_max(remaining_bytes);
    s.disconnect(leaving);
    while s.server.remove_stale_watch_batch() {}
    assert!(!s.is_evicted(remaining));
    assert_eq!(s.server.watches().lock().memory_bytes(), remaining_bytes);
}
