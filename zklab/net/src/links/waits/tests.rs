//! Tests the wait tracker on constructed messages.

use zkd_proto::prng::Prng;

use super::tracker::LOST_SESSIONS_MAX;
use super::*;

const SET_DATA: i32 = 5;
const CLOSE_SESSION: i32 = -11;

fn framed(parts: &[&[u8]]) -> Vec<u8> {
    let body = parts.concat();
    [&(body.len() as u32).to_be_bytes()[..], &body].concat()
}

fn request(xid: i32, op: i32, size: usize) -> Vec<u8> {
    framed(&[&xid.to_be_bytes(), &op.to_be_bytes(), &vec![7; size]])
}

fn response(xid: i32, size: usize) -> Vec<u8> {
    framed(&[&xid.to_be_bytes(), &vec![7; 12 + size]])
}

/// Times are in milliseconds.
impl WaitTracker {
    fn greet(&mut self, node: u8, session: i64, ms: u64) -> ConnectionId {
        let id = self.open(0, NodeId(node), ms * 1000);
        self.on_sent(
            id,
            &framed(&[&[0; 16], &session.to_be_bytes(), &[0; 21]]),
            ms * 1000,
        );
        id
    }

    fn grant(&mut self, id: ConnectionId, session: i64, ms: u64) {
        self.on_received(
            id,
            &framed(&[&[0; 8], &session.to_be_bytes(), &[0; 21]]),
            ms * 1000,
        );
    }

    fn connect(&mut self, node: u8, session: i64) -> ConnectionId {
        let id = self.greet(node, 0, 0);
        self.grant(id, session, 0);
        id
    }

    fn ended_ms(&mut self) -> Vec<(u8, u64, u64)> {
        let waits = self.take_ended().into_iter();
        Vec::from_iter(waits.map(|wait| (wait.node.0, wait.from_us / 1000, wait.to_us / 1000)))
    }
}

#[test]
fn wait_is_reported_from_its_notable_length() {
    for (length_us, count) in [(NOTABLE_WAIT_US - 1, 0), (NOTABLE_WAIT_US, 1)] {
        let mut tracker = WaitTracker::default();
        let id = tracker.connect(1, 9);
        tracker.on_sent(id, &request(1, SET_DATA, 0), 0);
        assert_eq!(tracker.pending(length_us).len(), count);

        tracker.on_received(id, &response(1, 0), length_us);
        assert_eq!(tracker.take_ended().len(), count);
        assert_eq!(tracker.pending(u64::MAX), []);
    }
}

#[test]
fn pipelined_requests_are_timed_however_their_bytes_are_split() {
    let mut prng = Prng::new(1);
    for _ in 0..300 {
        let mut tracker = WaitTracker::default();
        let id = tracker.connect(2, 9);
        let count = prng.between(1, 8) as i32;
        let sent_ms = Vec::from_iter((0..count).map(|xid| xid as u64 * 30));
        for (xid, ms) in (1..).zip(&sent_ms) {
            let bytes = request(xid, SET_DATA, prng.below(60) as usize);
            for part in bytes.chunks(prng.between(1, 40) as usize) {
                tracker.on_sent(id, part, ms * 1000);
            }
        }

        // Neither a watch event nor the response to a later ping ends a wait.
        tracker.on_sent(id, &request(-2, 11, 0), 290_000);
        tracker.on_received(id, &[response(-1, 30), response(-2, 0)].concat(), 291_000);

        let mut now_ms = 300;
        for (xid, ms) in (1..).zip(&sent_ms) {
            let bytes = response(xid, prng.below(60) as usize);
            for part in bytes.chunks(prng.between(1, 40) as usize) {
                now_ms += 1;
                tracker.on_received(id, part, now_ms * 1000);
            }
            assert_eq!(tracker.ended_ms(), [(2, *ms, now_ms)]);
        }
    }
}

#[test]
fn wait_of_a_lost_connection_lasts_until_any_server_answers_the_session() {
    for (has_request, granted) in [(false, 9), (true, 9), (true, 0)] {
        let mut tracker = WaitTracker::default();
        let first = tracker.connect(1, 9);
        if has_request {
            tracker.on_sent(first, &request(1, SET_DATA, 0), 100_000);
        }
        tracker.close(first, 400_000);
        let from_ms = if has_request { 100 } else { 400 };
        assert_eq!(
            tracker.ended_ms(),
            Vec::from_iter(has_request.then_some((1, 100, 400)))
        );
        assert_eq!(
            tracker.pending(u64::MAX),
            [],
            "the session may never return"
        );

        let rejected = tracker.greet(2, 9, 900);
        tracker.close(rejected, 901_000);
        let accepted = tracker.greet(3, 9, 2000);
        tracker.grant(accepted, granted, 2100);
        assert_eq!(tracker.ended_ms(), [(1, from_ms, 2100)]);
    }
}

#[test]
fn new_handshake_ends_the_wait_on_a_connection_whose_end_is_late() {
    for closed_ms in [1005, 5000] {
        let mut tracker = WaitTracker::default();
        let first = tracker.connect(1, 9);
        tracker.on_sent(first, &request(1, SET_DATA, 0), 100_000);

        let second = tracker.greet(2, 9, 1000);
        if closed_ms < 1010 {
            tracker.close(first, closed_ms * 1000);
        }
        tracker.grant(second, 9, 1010);
        tracker.close(first, closed_ms * 1000);
        assert_eq!(tracker.ended_ms(), [(1, 100, 1010)]);

        tracker.close(second, 6_000_000);
        let third = tracker.greet(3, 9, 6001);
        tracker.grant(third, 9, 6002);
        assert_eq!(tracker.ended_ms(), []);
    }
}

#[test]
fn closed_session_does_not_wait_and_a_new_one_waits_for_its_handshake() {
    let mut tracker = WaitTracker::default();
    let first = tracker.connect(1, 9);
    tracker.on_sent(first, &request(1, CLOSE_SESSION, 0), 0);
    tracker.close(first, 1000);

    for (node, session) in [(2, 9), (3, 0)] {
        let next = tracker.greet(node, session, 5000);
        tracker.grant(next, 0, 5200);
        assert_eq!(tracker.ended_ms(), [(node, 5000, 5200)]);
    }
}

#[test]
fn idle_client_waits_only_from_noticing_that_the_server_has_closed() {
    for (has_server_closed, from_ms) in [(true, 3000), (false, 4000)] {
        let mut tracker = WaitTracker::default();
        let first = tracker.connect(1, 9);
        if has_server_closed {
            tracker.on_server_closed(first, 1_000_000);
        }
        assert!(!tracker.has_lost_sessions());
        tracker.on_client_closed(first, 3_000_000);
        assert_eq!(tracker.has_lost_sessions(), has_server_closed);

        let second = tracker.greet(1, 9, 4000);
        tracker.grant(second, 0, 4100);
        assert_eq!(tracker.ended_ms(), [(1, from_ms, 4100)]);
        assert!(!tracker.has_lost_sessions());
    }
}

#[test]
fn wait_ends_when_the_clients_of_its_own_endpoint_exit() {
    for (endpoint, has_ended) in [(0, true), (1, false)] {
        let mut tracker = WaitTracker::default();
        let id = tracker.connect(1, 9);
        tracker.on_sent(id, &request(1, SET_DATA, 0), 0);
        tracker.on_clients_exited(endpoint, 1_000_000);
        assert_eq!(
            tracker.ended_ms(),
            Vec::from_iter(has_ended.then_some((1, 0, 1000)))
        );
        assert_eq!(tracker.pending(u64::MAX).is_empty(), has_ended);
    }
}

#[test]
fn failed_handshake_is_timed_and_noted_unless_it_is_a_probe() {
    for (password, count) in [(PROBE_PASSWORD, 0), (&[0; 16], 1)] {
        let mut tracker = WaitTracker::default();
        let id = tracker.open(0, NodeId(1), 0);
        tracker.on_sent(id, &framed(&[&[0; 24], &16_i32.to_be_bytes(), password]), 0);
        tracker.on_client_closed(id, 2_000_000);
        assert_eq!(
            (tracker.ended_ms().len(), tracker.hidden.len()),
            (count, count)
        );
    }
}

#[test]
fn other_protocols_are_not_timed_and_only_tls_is_noted() {
    for (bytes, is_tls) in [
        (&b"srvr"[..], false),
        (b"GET / HTTP/1.1", false),
        (b"\x16\x03\x01", true),
    ] {
        let mut tracker = WaitTracker::default();
        let id = tracker.open(0, NodeId(1), 0);
        tracker.on_sent(id, bytes, 0);
        tracker.on_sent(id, &request(1, SET_DATA, 40), 0);
        tracker.close(id, 9_000_000);
        assert_eq!(tracker.ended_ms(), []);
        assert_eq!(tracker.hidden.contains(&HiddenWaits::Tls), is_tls);
    }
}

#[test]
fn only_the_oldest_lost_sessions_are_forgotten() {
    for (count, is_remembered) in [(LOST_SESSIONS_MAX, true), (LOST_SESSIONS_MAX + 1, false)] {
        let mut tracker = WaitTracker::default();
        for session in 1..=count as i64 {
            let id = tracker.connect(1, session);
            tracker.close(id, session as u64);
        }

        for (session, waits) in [(1, is_remembered), (count as i64 - 1, true)] {
            let id = tracker.greet(2, session, 9000);
            tracker.grant(id, session, 9000);
            assert_eq!(tracker.take_ended().len(), usize::from(waits));
        }
    }
}

#[test]
fn arbitrary_bytes_cause_no_panic() {
    let mut prng = Prng::new(2);
    let mut tracker = WaitTracker::default();
    for round in 0..2000 {
        let id = tracker.open(0, NodeId(1), round);
        for _ in 0..6 {
            let bytes = (0..prng.below(50)).map(|_| *prng.pick(&[0, 0, 0, 0, 0, 0, 1, 9, 255]));
            let bytes = Vec::from_iter(bytes);
            match prng.below(2) {
                0 => tracker.on_sent(id, &bytes, round),
                _ => tracker.on_received(id, &bytes, round),
            }
        }
        tracker.close(id, round);
    }
    assert_eq!(tracker.pending(u64::MAX), []);
}
