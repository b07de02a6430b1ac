//! Tests the wait tracker on constructed messages.

use zkd_proto::prng::Prng;
use zklab_base::event::{LabEventKind, NOTABLE_WAIT_US};

use super::absent::{EXPECTED_MIN_US, WAITING_MAX};
use super::recent::{RECENT_SESSIONS, RecentSessions};
use super::*;

const GET_DATA: i32 = 4;
const SET_DATA: i32 = 5;
const PING: i32 = 11;
const SASL: i32 = 102;
const CLOSE_SESSION: i32 = -11;
const SESSION_EXPIRED: i32 = -112;
const TIMEOUT_MS: u64 = 4000;
const PROCESS: OwnerId = OwnerId::Process(7, 1);

/// A wait's node, start and end in milliseconds, and whether it is a lower bound.
type WaitRow = (u8, u64, u64, bool);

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

fn handshake(session: i64, password: &[u8; 16]) -> Vec<u8> {
    let timeout = (TIMEOUT_MS as i32).to_be_bytes();
    framed(&[
        &[0; 12],
        &timeout,
        &session.to_be_bytes(),
        &16_i32.to_be_bytes(),
        password,
    ])
}

fn rows(reports: &ClientReports) -> Vec<WaitRow> {
    Vec::from_iter(reports.waits().map(|wait| {
        (
            wait.node.0,
            wait.from_us / 1000,
            wait.to_us / 1000,
            wait.is_lower_bound,
        )
    }))
}

fn session_changes(reports: &ClientReports) -> Vec<String> {
    Vec::from_iter(
        reports
            .sessions
            .iter()
            .filter_map(|(at_us, kind)| match kind {
                LabEventKind::SessionLost {
                    session, silent_us, ..
                } => Some(format!("lost {session} at {}", (at_us - silent_us) / 1000)),
                LabEventKind::SessionResumed { session, .. } => Some(format!("resumed {session}")),
                _ => None,
            }),
    )
}

/// Times are in milliseconds.
impl WaitTracker {
    fn greet_as(&mut self, owner: Option<Owner>, node: u8, session: i64, ms: u64) -> ConnectionId {
        let id = self.open(None, NodeId(node), ms * 1000);
        if self.on_sent(id, &handshake(session, &[0; 16]), ms * 1000) {
            self.set_owner(id, owner, ms * 1000);
        }
        id
    }

    fn greet(&mut self, node: u8, session: i64, ms: u64) -> ConnectionId {
        self.greet_as(Some(Owner::of_user(PROCESS, "java")), node, session, ms)
    }

    fn grant_for(&mut self, id: ConnectionId, session: i64, timeout_ms: u64, ms: u64) {
        let timeout = (timeout_ms as i32).to_be_bytes();
        let bytes = framed(&[&[0; 4], &timeout, &session.to_be_bytes(), &[0; 21]]);
        self.on_received(id, &bytes, ms * 1000);
    }

    fn grant(&mut self, id: ConnectionId, session: i64, ms: u64) {
        self.grant_for(id, session, TIMEOUT_MS, ms);
    }

    /// Runs a handshake with node 2 that takes no time.
    fn reconnect(&mut self, requested: i64, granted: i64, ms: u64) -> ConnectionId {
        let id = self.greet(2, requested, ms);
        self.grant(id, granted, ms);
        id
    }

    fn connect(&mut self, node: u8, session: i64) -> ConnectionId {
        let id = self.greet(node, 0, 0);
        self.grant(id, session, 0);
        id
    }

    fn call(&mut self, id: ConnectionId, xid: i32, op: i32, from_ms: u64, to_ms: u64) {
        self.on_sent(id, &request(xid, op, 0), from_ms * 1000);
        self.on_received(id, &response(xid, 0), to_ms * 1000);
    }

    fn ended(&mut self) -> Vec<WaitRow> {
        rows(&self.take_reports())
    }

    fn open_waits(&self, ms: u64) -> Vec<WaitRow> {
        rows(&self.pending(ms * 1000))
    }
}

/// Returns a tracker whose client has sent this request on node 1 at 100 ms, and has lost its
/// connection and session 9 at 400 ms.
fn after_lost_request(xid: i32, op: i32) -> WaitTracker {
    let mut tracker = WaitTracker::default();
    let id = tracker.connect(1, 9);
    tracker.on_sent(id, &request(xid, op, 0), 100_000);
    tracker.close(id, 400_000);
    tracker
}

#[test]
fn wait_is_reported_from_its_notable_length() {
    for (length_us, count) in [(NOTABLE_WAIT_US - 1, 0), (NOTABLE_WAIT_US, 1)] {
        let mut tracker = WaitTracker::default();
        let id = tracker.connect(1, 9);
        tracker.on_sent(id, &request(1, SET_DATA, 0), 0);
        assert_eq!(tracker.pending(length_us).waits().count(), count);

        tracker.on_received(id, &response(1, 0), length_us);
        assert_eq!(tracker.ended().len(), count);
        assert_eq!(tracker.open_waits(9000), []);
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
        tracker.on_sent(id, &request(-2, PING, 0), 290_000);
        tracker.on_received(id, &[response(-1, 30), response(-2, 0)].concat(), 291_000);

        let mut now_ms = 300;
        for (xid, ms) in (1..).zip(&sent_ms) {
            let bytes = response(xid, prng.below(60) as usize);
            for part in bytes.chunks(prng.between(1, 40) as usize) {
                now_ms += 1;
                tracker.on_received(id, part, now_ms * 1000);
            }
            assert_eq!(tracker.ended(), [(2, *ms, now_ms, false)]);
        }
    }
}

#[test]
fn wait_lasts_until_the_client_has_its_session_or_a_new_one() {
    for (is_told_expired, requested, granted) in [(false, 9, 9), (true, 0, 10), (false, 0, 10)] {
        let mut tracker = after_lost_request(1, SET_DATA);
        let rejected = tracker.greet(2, requested, 900);
        tracker.close(rejected, 901_000);
        if is_told_expired {
            tracker.reconnect(9, 0, 1500);
        }
        assert_eq!(tracker.open_waits(2000), [(1, 100, 2000, false)]);

        tracker.reconnect(requested, granted, 2100);
        tracker.review(TIMEOUT_MS * 1000, &[], false);
        let reports = tracker.take_reports();
        let losses = Vec::from_iter((granted != 9).then_some("lost 0x9 at 0"));
        assert_eq!(rows(&reports), [(1, 100, 2100, false)]);
        assert_eq!(session_changes(&reports), losses);
        assert_eq!(tracker.open_waits(9000), []);
    }
}

#[test]
fn new_session_continues_only_a_client_of_the_same_known_owner() {
    let other = Owner::of_user(OwnerId::Process(7, 2), "java");
    for (first, second) in [
        (Owner::of_user(PROCESS, "java"), other),
        (Owner::unknown(), Owner::unknown()),
    ] {
        let is_known = first.id.is_some();
        let mut tracker = WaitTracker::default();
        let id = tracker.greet_as(Some(first), 1, 0, 0);
        tracker.grant(id, 9, 0);
        tracker.close(id, 400_000);

        let id = tracker.greet_as(Some(second), 2, 0, 2000);
        tracker.grant(id, 10, 2000);
        let reports = tracker.take_reports();
        assert!(rows(&reports).is_empty() && session_changes(&reports).is_empty());

        let expected = if is_known {
            (1, 400, 3000, false)
        } else {
            (1, 400, 400, true)
        };
        assert_eq!(tracker.open_waits(3000), [expected]);
    }
}

#[test]
fn clients_of_one_owner_lose_exactly_the_sessions_that_they_replace() {
    let mut prng = Prng::new(3);
    for _ in 0..300 {
        let mut tracker = WaitTracker::default();
        let ids = Vec::from_iter((1..=5).map(|session| tracker.connect(1, session)));
        for id in ids {
            tracker.close(id, prng.between(1, 400) * 1000);
        }

        // Each client resumes its session, is told that it has expired, or gives it up.
        let mut expected = HashSet::new();
        let mut scripts = Vec::from_iter((1..=5).map(|session| match prng.below(3) {
            0 => vec![(session, session)],
            how => {
                expected.insert(format!("{session:#x}"));
                [(0, session + 10), (session, 0)][..how as usize].to_vec()
            }
        }));
        while !scripts.is_empty() {
            let index = prng.below(scripts.len() as u64) as usize;
            let (requested, granted) = scripts[index].pop().unwrap();
            tracker.reconnect(requested, granted, 5000);
            scripts.retain(|script| !script.is_empty());
        }

        let mut lost = HashSet::new();
        for (_, kind) in tracker.take_reports().sessions {
            match kind {
                LabEventKind::SessionLost { session, .. } => assert!(lost.insert(session)),
                LabEventKind::SessionResumed { session, .. } => assert!(lost.remove(&session)),
                _ => {}
            }
        }
        assert_eq!(lost, expected);
        assert_eq!(tracker.open_waits(9000), []);
    }
}

#[test]
fn next_wait_continues_one_that_lost_a_request_if_it_is_longer_than_the_pause() {
    for (xid, op, to_ms, from_ms) in [
        (1, SET_DATA, 1201, 100),
        (1, SET_DATA, 1200, 1100),
        (1, GET_DATA, 1201, 100),
        (-2, PING, 1201, 1100),
        (1, SASL, 1201, 1100),
    ] {
        let mut tracker = after_lost_request(xid, op);
        let id = tracker.reconnect(9, 9, 1000);
        assert_eq!(tracker.ended(), [(1, 100, 1000, false)]);

        tracker.call(id, 2, SET_DATA, 1100, to_ms);
        let node = if from_ms == 100 { 1 } else { 2 };
        assert_eq!(tracker.ended(), [(node, from_ms, to_ms, false)]);
    }
}

#[test]
fn answered_request_prevents_the_continuation_unless_it_is_less_than_the_lost_one() {
    for (lost, xid, answered, is_continued) in [
        (SET_DATA, 2, SET_DATA, false),
        (SET_DATA, 2, GET_DATA, true),
        (GET_DATA, 2, GET_DATA, false),
        (GET_DATA, 2, SET_DATA, false),
        (GET_DATA, -2, PING, true),
        (GET_DATA, 2, SASL, true),
    ] {
        let mut tracker = after_lost_request(1, lost);
        let id = tracker.reconnect(9, 9, 1000);
        tracker.call(id, xid, answered, 1010, 1011);
        tracker.ended();

        tracker.on_sent(id, &request(3, lost, 0), 1_100_000);
        tracker.close(id, 1_100_000);
        tracker.reconnect(9, 9, 3000);
        let expected = if is_continued {
            (1, 100, 3000, false)
        } else {
            (2, 1100, 3000, false)
        };
        assert_eq!(tracker.ended(), [expected]);
    }
}

#[test]
fn idle_time_on_a_live_connection_is_no_part_of_a_wait() {
    for (pause_us, is_continued) in [(NOTABLE_WAIT_US - 1, true), (NOTABLE_WAIT_US, false)] {
        let mut tracker = after_lost_request(1, SET_DATA);
        let id = tracker.reconnect(9, 9, 1000);
        tracker.ended();

        tracker.close(id, 1_000_000 + pause_us);
        tracker.reconnect(9, 9, 3000);
        assert_eq!(tracker.ended()[0].1 == 100, is_continued);
    }
}

#[test]
fn client_that_closes_before_it_has_waited_has_left() {
    for (age_us, has_left) in [(NOTABLE_WAIT_US - 1, true), (NOTABLE_WAIT_US, false)] {
        let mut tracker = WaitTracker::default();
        let id = tracker.connect(1, 9);
        tracker.on_sent(id, &request(1, SET_DATA, 0), 0);
        tracker.on_client_closed(id, age_us);

        tracker.reconnect(0, 10, 9000);
        let reports = tracker.take_reports();
        assert_eq!(rows(&reports).is_empty(), has_left);
        assert_eq!(session_changes(&reports).is_empty(), has_left);
    }
}

#[test]
fn steady_reads_after_a_lost_write_do_not_extend_the_wait() {
    let mut tracker = after_lost_request(1, SET_DATA);
    let id = tracker.reconnect(9, 9, 1000);
    for xid in 0..100 {
        let from_ms = 1001 + 10 * xid as u64;
        tracker.call(id, xid, GET_DATA, from_ms, from_ms + 9);
    }
    assert_eq!(tracker.ended(), [(1, 100, 1010, false)]);

    // A later fault holds up the next read for longer than the reads have gone on.
    tracker.call(id, 100, GET_DATA, 2001, 9000);
    assert_eq!(tracker.ended(), [(2, 2001, 9000, false)]);
}

#[test]
fn other_session_of_the_owner_neither_shortens_a_wait_nor_loses_a_session() {
    for (resumed_ms, changes) in [
        (TIMEOUT_MS - 1, &[][..]),
        (TIMEOUT_MS, &["lost 0x9 at 0", "resumed 0x9"]),
    ] {
        let mut tracker = after_lost_request(1, SET_DATA);
        tracker.reconnect(0, 10, 500);
        tracker.reconnect(0, 11, 1000);
        assert_eq!(tracker.ended(), [(1, 100, 500, false)]);

        tracker.review(resumed_ms * 1000, &[], true);
        assert_eq!(tracker.expected_for_us().is_some(), changes.is_empty());

        tracker.reconnect(9, 9, resumed_ms);
        let reports = tracker.take_reports();
        assert_eq!(rows(&reports), [(1, 100, resumed_ms, false)]);
        assert_eq!(session_changes(&reports), changes);
    }
}

#[test]
fn replaced_session_is_lost_without_a_further_wait_if_it_never_resumes() {
    for (now_us, exited) in [(600_000, &[PROCESS][..]), (60_000_000, &[])] {
        let mut tracker = after_lost_request(1, SET_DATA);
        tracker.reconnect(0, 10, 500);
        tracker.ended();

        tracker.review(now_us, exited, false);
        let reports = tracker.take_reports();
        assert_eq!(session_changes(&reports), ["lost 0x9 at 0"]);
        assert!(rows(&reports).is_empty() && tracker.expected_for_us().is_none());
    }
}

#[test]
fn only_a_request_from_a_disturbance_is_awaited_and_becomes_a_lower_bound() {
    for (sent_ms, is_disturbed) in [(1000, true), (1001, false)] {
        let mut tracker = WaitTracker::default();
        let id = tracker.connect(1, 9);
        tracker.review(1_000_000, &[], true);
        tracker.on_sent(id, &request(1, SET_DATA, 0), sent_ms * 1000);

        assert_eq!(tracker.expected_for_us().is_some(), is_disturbed);
        let reports = tracker.unfinished(1_200_000);
        assert_eq!(rows(&reports), [(1, sent_ms, 1200, is_disturbed)]);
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
        assert_eq!(tracker.ended(), [(1, 100, 1010, false)]);

        tracker.close(second, 6_000_000);
        tracker.reconnect(9, 9, 6002);
        assert_eq!(tracker.ended(), []);
    }
}

#[test]
fn closed_session_neither_waits_nor_is_lost() {
    for is_answered in [false, true] {
        let mut tracker = WaitTracker::default();
        let id = tracker.connect(1, 9);
        tracker.on_sent(id, &request(1, CLOSE_SESSION, 0), 0);
        if is_answered {
            tracker.on_received(id, &response(1, 0), 500);
        }
        tracker.close(id, 1000);

        tracker.reconnect(0, 10, 9000);
        let reports = tracker.take_reports();
        assert!(rows(&reports).is_empty() && session_changes(&reports).is_empty());
    }
}

#[test]
fn rejected_session_is_lost_unless_its_client_has_asked_to_close_it() {
    for (code, loss_count) in [(CLOSE_SESSION, 0), (SET_DATA, 1)] {
        let mut tracker = WaitTracker::default();
        let id = tracker.connect(1, 9);
        tracker.on_sent(id, &request(1, code, 0), 0);
        tracker.close(id, 1000);

        let rejected = tracker.greet(1, 9, 900);
        tracker.grant(rejected, 0, 901);
        assert_eq!(session_changes(&tracker.take_reports()).len(), loss_count);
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
        assert_eq!(tracker.expected_for_us(), None);
        tracker.on_client_closed(first, 3_000_000);
        assert_eq!(tracker.expected_for_us().is_some(), has_server_closed);

        let second = tracker.greet(1, 9, 4000);
        tracker.grant(second, 9, 4100);
        assert_eq!(tracker.ended(), [(1, from_ms, 4100, false)]);
    }
}

#[test]
fn expired_response_loses_the_session_and_does_not_end_the_wait() {
    let mut tracker = WaitTracker::default();
    let id = tracker.connect(1, 9);
    tracker.on_sent(id, &request(1, SET_DATA, 0), 100_000);
    let expired = framed(&[
        &1_i32.to_be_bytes(),
        &[0; 8],
        &SESSION_EXPIRED.to_be_bytes(),
    ]);
    tracker.on_received(id, &expired, 200_000);
    tracker.on_client_closed(id, 200_000);

    tracker.reconnect(0, 10, 700);
    let reports = tracker.take_reports();
    assert_eq!(rows(&reports), [(1, 100, 700, false)]);
    assert_eq!(session_changes(&reports), ["lost 0x9 at 0"]);
}

#[test]
fn exit_ends_the_wait_and_loses_only_an_overdue_session() {
    for (seen_ms, is_lost) in [(TIMEOUT_MS - 1, false), (TIMEOUT_MS, true)] {
        let mut tracker = after_lost_request(1, SET_DATA);
        tracker.review(seen_ms * 1000, &[OwnerId::Process(8, 1)], true);
        tracker.review((seen_ms + 50) * 1000, &[PROCESS], true);

        let reports = tracker.take_reports();
        assert_eq!(rows(&reports), [(1, 100, seen_ms, false)]);
        assert_eq!(session_changes(&reports).len(), usize::from(is_lost));
        assert_eq!(tracker.open_waits(9000), []);
    }
}

#[test]
fn wait_ends_when_its_own_application_exits() {
    for (endpoint, has_ended) in [(20, true), (21, false)] {
        let mut tracker = WaitTracker::default();
        let id = tracker.open(Some(Owner::of_user(OwnerId::App(20), "web")), NodeId(1), 0);
        assert!(!tracker.on_sent(id, &handshake(0, &[0; 16]), 0));
        tracker.grant(id, 9, 0);
        tracker.on_sent(id, &request(1, SET_DATA, 0), 0);

        tracker.on_app_exited(endpoint, 1_000_000);
        assert_eq!(
            tracker.ended(),
            Vec::from_iter(has_ended.then_some((1, 0, 1000, false)))
        );
        assert_eq!(tracker.open_waits(9000).is_empty(), has_ended);
    }
}

/// Connections of the application on endpoint 20. Times are in milliseconds.
impl WaitTracker {
    fn send_syn(&mut self, node: u8, ms: u64) -> ConnectionId {
        let owner = Owner::of_user(OwnerId::App(20), "web");
        self.open_from_app(owner, (20, [9, 2181]), NodeId(node), ms * 1000)
    }

    /// Finds that [`PROCESS`] holds the sockets `open`, and that all others are gone.
    fn inspect(&mut self, open: &[ConnectionId], ms: u64) {
        for query in self.socket_queries(20, ms * 1000) {
            if open.contains(&query.id) {
                self.set_app_process(query.id, Some(PROCESS), ms * 1000);
            } else {
                self.on_socket_gone(query.id, ms * 1000);
            }
        }
    }

    fn open_app_session(&mut self, session: i64, ms: u64) -> ConnectionId {
        let id = self.send_syn(2, ms);
        self.on_established(id);
        self.on_sent(id, &handshake(0, &[0; 16]), ms * 1000);
        self.grant(id, session, ms);
        id
    }
}

#[test]
fn new_session_waits_from_the_first_unanswered_syn() {
    for is_end_seen_first in [true, false] {
        let mut tracker = WaitTracker::default();
        let first = tracker.send_syn(1, 100);
        tracker.inspect(&[first], 200);
        let second = tracker.send_syn(3, 2000);
        tracker.inspect(&[second], 2100);
        assert_eq!(tracker.open_waits(3000)[0], (1, 100, 3000, false));

        if is_end_seen_first {
            tracker.inspect(&[], 4990);
        }
        let served = tracker.open_app_session(9, 5000);
        tracker.inspect(&[served], 5040);
        assert_eq!(tracker.ended(), [(1, 100, 5000, false)]);
        assert_eq!(tracker.open_waits(9000), []);
    }
}

#[test]
fn syn_of_another_client_waits_on_after_a_session_is_granted() {
    let mut tracker = WaitTracker::default();
    let other = tracker.send_syn(1, 100);
    tracker.inspect(&[other], 200);
    let served = tracker.open_app_session(9, 1000);
    tracker.inspect(&[other, served], 1040);
    assert_eq!(tracker.open_waits(3000), [(1, 100, 3000, false)]);
}

#[test]
fn syn_counts_once_it_is_notable_unless_the_application_checks_the_servers() {
    let notable_ms = NOTABLE_WAIT_US / 1000;
    for (check, seen_ms, count) in [
        (None, notable_ms, 1),
        (None, notable_ms - 1, 0),
        (Some(&b"ruok"[..]), notable_ms, 0),
        (Some(b""), notable_ms, 0),
    ] {
        let mut tracker = WaitTracker::default();
        if let Some(bytes) = check {
            let id = tracker.send_syn(1, 0);
            tracker.on_established(id);
            tracker.on_sent(id, bytes, 0);
            tracker.on_client_closed(id, 0);
        }

        let id = tracker.send_syn(1, 0);
        tracker.inspect(&[id], seen_ms);
        tracker.inspect(&[], 2000);
        tracker.review(2_000_000, &[PROCESS], true);
        assert_eq!(tracker.ended().len(), count);
        assert_eq!(tracker.open_waits(9000), []);
    }
}

#[test]
fn exit_of_a_script_ends_its_client_although_its_application_runs() {
    let mut tracker = WaitTracker::default();
    let id = tracker.open_app_session(9, 0);
    tracker.on_sent(id, &request(1, SET_DATA, 0), 0);
    tracker.inspect(&[id], 100);
    tracker.on_client_closed(id, 500_000);
    assert!(tracker.absent_owners().contains(&PROCESS));

    tracker.on_owners_exited(&[PROCESS]);
    tracker.open_app_session(10, 9000);
    let reports = tracker.take_reports();
    assert_eq!(rows(&reports), [(2, 0, 500, false)]);
    assert!(session_changes(&reports).is_empty());
}

#[test]
fn new_session_continues_a_client_whose_close_arrives_later() {
    for (granted_ms, is_continued) in [(TIMEOUT_MS, true), (TIMEOUT_MS - 1, false)] {
        let mut tracker = WaitTracker::default();
        let old = tracker.open_app_session(9, 0);
        tracker.on_sent(old, &request(1, SET_DATA, 0), 100_000);
        tracker.open_app_session(10, granted_ms);
        tracker.on_client_closed(old, 4_100_000);

        let reports = tracker.take_reports();
        let expected = is_continued.then_some((2, 100, granted_ms, false));
        assert_eq!(rows(&reports), Vec::from_iter(expected));
        assert_eq!(session_changes(&reports).len(), usize::from(is_continued));
        assert_eq!(tracker.open_waits(9000).is_empty(), is_continued);
    }
}

#[test]
fn socket_that_outlives_its_process_gets_its_next_holder() {
    let child = OwnerId::Process(8, 1);
    let mut tracker = WaitTracker::default();
    let id = tracker.open_app_session(9, 0);
    tracker.set_app_process(id, Some(child), 100_000);

    tracker.search_again(child, 200_000);
    tracker.inspect(&[id], 200);
    assert_eq!(Vec::from_iter(tracker.app_processes(20)), [PROCESS]);
}

#[test]
fn session_of_another_process_costs_an_exiting_one_nothing() {
    let mut tracker = WaitTracker::default();
    let id = tracker.open_app_session(9, 0);
    tracker.inspect(&[id], 100);
    tracker.close(id, 500_000);

    tracker.open_app_session(10, 1000);
    tracker.review(1_100_000, &[PROCESS], false);
    assert!(session_changes(&tracker.take_reports()).is_empty());
}

#[test]
fn client_is_expected_for_its_timeout_and_10_s_without_a_disturbance() {
    for (timeout_ms, expected_us) in [(9_999, EXPECTED_MIN_US), (10_001, 10_001_000)] {
        let mut tracker = WaitTracker::default();
        let id = tracker.greet(1, 0, 0);
        tracker.grant_for(id, 9, timeout_ms, 0);
        tracker.close(id, 400_000);
        let rejected = tracker.greet(2, 9, 900);
        tracker.close(rejected, 900_000);

        tracker.review(60_000_000, &[], true);
        tracker.review(60_000_000 + expected_us - 1, &[], false);
        assert_eq!(tracker.expected_for_us(), Some(expected_us));

        tracker.review(60_000_000 + expected_us, &[], false);
        let reports = tracker.take_reports();
        assert_eq!(rows(&reports), [(1, 400, 900, true)]);
        assert_eq!(session_changes(&reports), ["lost 0x9 at 0"]);

        tracker.reconnect(9, 9, 80_000);
        assert_eq!(session_changes(&tracker.take_reports()), ["resumed 0x9"]);
    }
}

#[test]
fn end_of_a_run_makes_an_open_wait_a_lower_bound() {
    let tracker = after_lost_request(1, SET_DATA);
    for (end_ms, losses) in [(TIMEOUT_MS - 1, 0), (TIMEOUT_MS, 1)] {
        let reports = tracker.unfinished(end_ms * 1000);
        assert_eq!(rows(&reports), [(1, 100, end_ms, true)]);
        assert_eq!(session_changes(&reports).len(), losses);
    }
}

#[test]
fn failed_first_handshake_waits_on_unless_its_owner_is_unknown_or_gone() {
    for (owner, ended, open) in [
        (
            Some(Owner::of_user(PROCESS, "java")),
            None,
            Some((1, 0, 3000, false)),
        ),
        (Some(Owner::unknown()), Some((1, 0, 2000, true)), None),
        (None, None, None),
    ] {
        let mut tracker = WaitTracker::default();
        let id = tracker.greet_as(owner, 1, 0, 0);
        tracker.on_client_closed(id, 2_000_000);
        assert_eq!(tracker.ended(), Vec::from_iter(ended));
        assert_eq!(tracker.open_waits(3000), Vec::from_iter(open));
    }
}

#[test]
fn first_session_of_a_name_is_reported_once_even_if_the_owner_is_found_late() {
    let mut tracker = WaitTracker::default();
    for session in [9, 10] {
        let id = tracker.open(None, NodeId(1), 0);
        assert!(tracker.on_sent(id, &handshake(0, &[0; 16]), 0));
        tracker.grant(id, session, 1);
        tracker.set_owner(id, Some(Owner::of_user(PROCESS, "workload")), 2000);
    }

    let client = "app workload".to_owned();
    assert_eq!(
        tracker.take_reports().sessions,
        [(2000, LabEventKind::FirstSession { client })]
    );
}

#[test]
fn new_session_continues_its_client_even_if_the_owner_is_found_late() {
    let mut tracker = after_lost_request(1, SET_DATA);
    let id = tracker.open(None, NodeId(2), 5_000_000);
    assert!(tracker.on_sent(id, &handshake(0, &[0; 16]), 5_000_000));
    tracker.grant(id, 10, 5100);
    tracker.set_owner(id, Some(Owner::of_user(PROCESS, "java")), 5_300_000);

    // The handshake's own wait was reported before its owner was known.
    let reports = tracker.take_reports();
    let expected = [(1, 100, 5100, false), (2, 5000, 5100, false)];
    assert_eq!(rows(&reports), expected);
    assert_eq!(session_changes(&reports), ["lost 0x9 at 0"]);
    assert_eq!(tracker.open_waits(9000), []);
}

#[test]
fn probe_and_its_reconnects_are_ignored() {
    let mut tracker = WaitTracker::default();
    let id = tracker.open(None, NodeId(1), 0);
    assert!(!tracker.on_sent(id, &handshake(0, PROBE_PASSWORD), 0));
    assert_eq!(tracker.open_waits(500), []);
    tracker.grant(id, 9, 500);

    let id = tracker.greet(1, 9, 1000);
    tracker.close(id, 2_000_000);
    let id = tracker.greet(1, 9, 3000);
    tracker.grant(id, 0, 9000);

    let reports = tracker.take_reports();
    assert!(rows(&reports).is_empty() && reports.sessions.is_empty());
    assert_eq!(tracker.open_waits(9500), []);
}

#[test]
fn other_protocols_are_not_timed_and_only_tls_is_noted() {
    for (bytes, is_tls) in [
        (&b"srvr"[..], false),
        (b"GET / HTTP/1.1", false),
        (b"\x16\x03\x01", true),
    ] {
        let mut tracker = WaitTracker::default();
        let id = tracker.open(Some(Owner::unknown()), NodeId(1), 0);
        tracker.on_sent(id, bytes, 0);
        tracker.on_sent(id, &request(1, SET_DATA, 40), 0);
        tracker.close(id, 9_000_000);
        assert_eq!(tracker.ended(), []);
        assert_eq!(tracker.hidden.contains(&HiddenWaits::Tls), is_tls);
    }
}

#[test]
fn client_beyond_the_maximum_is_reported_as_a_lower_bound() {
    let mut tracker = WaitTracker::default();
    let ids = Vec::from_iter((0..=WAITING_MAX as i64).map(|index| tracker.connect(1, index + 1)));
    for id in &ids[1..] {
        tracker.close(*id, 0);
    }
    assert_eq!(tracker.ended(), []);

    tracker.close(ids[0], 0);
    assert_eq!(tracker.ended(), [(1, 0, 0, true)]);
}

#[test]
fn only_old_sessions_are_forgotten() {
    let mut sessions = RecentSessions::default();
    let count = 2 * RECENT_SESSIONS as i64;
    (0..count).for_each(|session| sessions.insert(session, ()));
    assert!(sessions.contains(0));

    sessions.insert(count, ());
    assert!(!sessions.contains(count / 2 - 1) && sessions.contains(count / 2));
}

#[test]
fn arbitrary_bytes_cause_no_panic() {
    let mut prng = Prng::new(2);
    let mut tracker = WaitTracker::default();
    for round in 0..2000 {
        let id = tracker.open(Some(Owner::of_user(PROCESS, "java")), NodeId(1), round);
        for _ in 0..6 {
            let bytes = (0..prng.below(50)).map(|_| *prng.pick(&[0, 0, 0, 0, 0, 0, 1, 9, 255]));
            let bytes = Vec::from_iter(bytes);
            match prng.below(2) {
                0 => _ = tracker.on_sent(id, &bytes, round),
                _ => tracker.on_received(id, &bytes, round),
            }
        }
        tracker.close(id, round);
    }
    tracker.review(2000, &[PROCESS], false);
    assert_eq!(tracker.open_waits(9000), []);
}
