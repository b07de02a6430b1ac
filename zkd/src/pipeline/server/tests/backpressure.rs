//! Tests the limits on client memory and on outstanding requests.

use super::harness::*;

#[test]
fn reads_between_two_writes_are_served_only_within_the_memory_limit() {
    const MAX: usize = 4 << 20;
    // Values below 1 KiB are never shared between responses.
    for (size, reads, sending, is_reading, is_served) in [
        (1000, 400, 0, false, true),
        (1000, 600, 0, false, false),
        (1000, 600, 0, true, true),
        (15 << 10, 78, 0, false, true),
        (64 << 10, 60, 0, false, true),
        (64 << 10, 6, 2 * MAX, false, true),
        (64 << 10, 14, 2 * MAX, false, false),
    ] {
        let mut s = TestServer::new();
        s.server.set_client_memory_max(MAX);
        let (c, other) = (s.connect(), s.connect());
        let _sending = other.cnxn.charge_sending(sending);
        s.send(&c, &write_root(size));
        s.send(&c, &[read_root().repeat(reads), write_root(0)].concat());
        s.commit_next();
        let mut frames = Vec::new();
        if is_reading {
            frames = c.take_frames();
        }
        s.commit_next();
        frames.extend(c.take_frames());
        frames.retain(|frame| frame.len() > size);
        assert_eq!(c.cnxn.is_aborted(), !is_served, "{reads} of {size} bytes");
        assert_eq!(frames.len(), if is_served { reads } else { 0 });
    }
}

#[test]
fn writes_in_flight_count_toward_the_memory_limit() {
    let mut s = TestServer::new();
    s.server.set_client_memory_max(256 << 10);
    let c = s.connect();
    s.send(&c, &write_root(128 << 10));
    assert!(!s.server.can_read_ahead(0));
    s.commit_all();
    assert!(s.server.can_read_ahead(0));
    s.send(&c, &write_root(512 << 10));
    assert!(c.cnxn.is_aborted());
}

#[test]
fn idle_client_is_not_evicted_for_the_memory_of_a_closed_connection() {
    let mut s = TestServer::new();
    s.server.set_client_memory_max(1 << 20);
    let (idle, closed) = (s.connect(), s.connect());
    s.server.unregister_connection(closed.cnxn.id());
    closed.cnxn.set_buffered_bytes(&s.server, 2 << 20);
    assert!(!idle.is_closed());
}

#[test]
fn outstanding_limit_grows_only_if_every_writer_has_pipelined() {
    for has_other_writer in [false, true] {
        let mut s = TestServer::with(|it| it.global_outstanding_limit = 20);
        s.server.allow_wide_window();
        let (c, other) = (s.connect(), s.connect());
        let burst = write_root(2000).repeat(40);
        for _ in 0..10 {
            s.send(&c, &burst);
            s.now.instant = s.now.instant + 40;
            s.commit_all();
        }
        s.send(if has_other_writer { &other } else { &c }, &write_root(0));
        s.commit_all();
        s.send(&c, &burst);
        assert_eq!(s.submitted.len() < 40, has_other_writer);
    }
}

#[test]
fn small_read_is_queued_even_if_other_queued_reads_exceed_their_limit() {
    let mut s = TestServer::new();
    let c = s.connect();
    let _others = (s.server.outstanding_tracker.queued_read_cost).charge(1 << 30);
    s.send(&c, &[write_root(0), read_root(), write_root(0)].concat());
    assert_eq!(s.submitted.len(), 2);
}

#[test]
fn commit_does_not_hang_if_responses_fill_their_memory_exactly() {
    let mut s = TestServer::new();
    let c = s.connect();
    let requests = [write_root(15 << 10), read_root().repeat(60), write_root(0)];
    s.send(&c, &requests.concat());
    s.commit_next();
    let encoded = c.cnxn.state().output.len();
    s.server.set_client_memory_max(8 * encoded);
    s.commit_next();
    assert!(c.cnxn.is_aborted());
}
