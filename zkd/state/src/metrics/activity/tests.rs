//! Tests that abusive clients are named, that estimates hold and that memory is bounded.

use std::net::{IpAddr, Ipv4Addr};

use zkd_proto::ids::ConnId;
use zkd_proto::jute::{Record, Writer};
use zkd_proto::record::proto::MultiHeader;

use super::heavy_hitters::KEYS_MAX;
use super::sample::SAMPLES_MAX;
use super::*;

/// The last millisecond of a time slot.
const NOW: Instant = Instant(101_999);

fn address(number: u32) -> IpAddr {
    Ipv4Addr::from(0x0a00_0000 + number).into()
}

/// Client that reads like a connection of the server does.
struct Reader {
    session: SessionId,
    connection: ConnectionActivity,
}

impl Reader {
    fn new(number: u32) -> Self {
        Self {
            session: SessionId(number.into()),
            connection: ConnectionActivity::new(address(number), number.into(), NOW),
        }
    }

    fn read(&mut self, activity: &Activity, path: &str, bytes: u64, now: Instant) {
        let counts = Counts {
            requests: 1,
            sent_bytes: bytes,
            ..Counts::default()
        };
        self.connection.counts_mut(now).add(&counts);
        let ticket = SampleTicket::new(counts.cost(), self.connection.next_random());
        if activity.sampler.may_accept(ticket, now) {
            let requester = Requester {
                address: self.connection.address,
                session: self.session,
            };
            let sample = Sample {
                op: Some(OpCode::GetData),
                ..Sample::without_request(path, Some(requester), counts)
            };
            activity.sampler.offer(ticket, sample, now);
        }
    }
}

fn report(activity: &Activity, readers: &[Reader], sort: SortKey, now: Instant) -> ActivityReport {
    let mut snapshot = activity.snapshot(now);
    assert!(snapshot.samples.len() <= 2 * SAMPLES_MAX);
    let open = readers.iter().map(|reader| OpenConnection {
        id: ConnId(0),
        peer: (reader.connection.address, 0).into(),
        session: reader.session,
        counts: reader.connection.recent(now),
    });
    snapshot.connections = open.collect();
    snapshot.report(1, sort, 5)
}

fn names(table: &Table) -> Vec<&str> {
    table.rows.iter().map(|row| row.name.as_str()).collect()
}

/// Returns how many requests the row has in the report's window.
fn requests(row: &Row, report: &ActivityReport) -> f64 {
    row.load.requests_per_s * report.window_ms as f64 / 1000.0
}

#[test]
fn names_a_client_that_spreads_its_reads_below_one_prefix() {
    let activity = Activity::default();
    let mut readers: Vec<Reader> = (1..=1000).map(Reader::new).collect();
    for round in 0..20_000 {
        readers[round % 1000].read(&activity, &format!("/app/{}", round % 1000), 100, NOW);
        for job in [2 * round, 2 * round + 1] {
            readers[6].read(&activity, &format!("/jobs/queue/{job}/state"), 100, NOW);
        }
    }
    let report = report(&activity, &readers, SortKey::Requests, NOW);
    let (client, session) = (&report.clients.rows[0], &report.sessions.rows[0]);
    assert_eq!(
        (client.name.as_str(), session.name.as_str()),
        ("10.0.0.7", "0x7")
    );
    assert_eq!(requests(client, &report).round(), 40_021.0);
    assert!(!client.is_estimate && !client.is_lower_bound && report.clients.is_truncated);
    assert_eq!(client.mostly.as_deref(), Some("getData /jobs/queue/*"));
    assert_eq!(report.clients.rows[1].mostly, None, "too few samples");
    assert_eq!(names(&report.paths), ["/jobs/queue/*", "/app/*"]);
    let path = &report.paths.rows[0];
    assert_eq!(path.mostly.as_deref(), Some("getData from 10.0.0.7 0x7"));
    assert!(path.is_estimate && path.margin_percent < 15.0);
}

#[test]
fn the_margin_of_an_estimate_holds_about_19_times_in_20() {
    let mut misses = 0;
    for seed in 1..=40 {
        let (activity, mut reader) = (Activity::default(), Reader::new(seed));
        // The period of 4 requests would defeat sampling at fixed intervals.
        for round in 0..6000 {
            reader.read(&activity, if round % 4 == 0 { "/a" } else { "/b" }, 0, NOW);
        }
        let report = report(&activity, &[], SortKey::Requests, NOW);
        let row = &report.paths.rows[1];
        let error_percent = 100.0 * (1500.0 / requests(row, &report) - 1.0).abs();
        misses += usize::from(error_percent > row.margin_percent);
    }
    assert!(misses <= 5, "{misses}");
}

#[test]
fn rare_large_responses_are_found_among_many_small_ones() {
    let (activity, mut reader) = (Activity::default(), Reader::new(1));
    for round in 0..50_000 {
        let (path, bytes) = if round % 5000 == 0 {
            ("/big", 1_000_000)
        } else {
            ("/small", 100)
        };
        reader.read(&activity, path, bytes, NOW);
    }
    let report = report(&activity, &[reader], SortKey::Bytes, NOW);
    assert_eq!(names(&report.paths), ["/big", "/small"]);
}

#[test]
fn a_request_that_is_always_sampled_is_not_taken_for_most_of_its_clients_load() {
    let (activity, mut readers) = (Activity::default(), [Reader::new(1), Reader::new(2)]);
    for _ in 0..100_000 {
        readers[0].read(&activity, "/busy", 0, NOW);
    }
    for (path, bytes) in [("/big", 1_000_000), ("/small", 0), ("/small", 0)] {
        readers[1].read(&activity, path, bytes, NOW);
    }
    let report = report(&activity, &readers, SortKey::Requests, NOW);
    assert_eq!(report.clients.rows[1].mostly, None);
}

#[test]
fn a_low_load_is_exact_again_after_a_burst_and_leaves_the_window() {
    let (activity, mut readers) = (Activity::default(), [Reader::new(1)]);
    for _ in 0..10_000 {
        readers[0].read(&activity, "/burst", 0, NOW);
    }
    let later = NOW + 4000;
    readers[0].read(&activity, "/\u{1b}[2J\u{202e}", 0, later);
    let found = report(&activity, &readers, SortKey::Requests, later + 2000);
    assert_eq!(names(&found.paths), [r"/\u{1b}[2J\u{202e}"]);
    assert!(!found.paths.rows[0].is_estimate);
    assert_eq!(requests(&found.clients.rows[0], &found).round(), 1.0);
    let found = report(&activity, &readers, SortKey::Requests, later + 2001);
    assert_eq!((found.total, found.paths.rows.len()), (Load::default(), 0));
}

#[test]
fn names_a_client_that_reconnects_among_more_addresses_than_the_sketch_holds() {
    let activity = Activity::default();
    for number in 0..5000 {
        activity.record_rejected(address(100 + number), NOW);
        if number % 10 == 0 {
            let connection = ConnectionActivity::new(address(7), 0, NOW);
            activity.record_closed(&connection, SessionId(9));
        }
    }
    let closed = activity.closed.lock();
    assert!(
        closed
            .recent(NOW)
            .all(|slot| slot.by_address.iter().count() <= KEYS_MAX)
    );
    drop(closed);
    let report = report(&activity, &[], SortKey::Requests, NOW);
    let client = &report.clients.rows[0];
    assert_eq!(
        (client.name.as_str(), client.is_lower_bound),
        ("10.0.0.7", true)
    );
    assert_eq!(client.mostly.as_deref(), Some("connect"));
    assert_eq!(requests(client, &report).round(), 500.0);
    assert_eq!(names(&report.sessions), ["0x9"]);
    assert_eq!((report.total.connects_per_s * 3.999).round(), 5500.0);
}

#[test]
fn a_merged_row_is_a_lower_bound_if_another_server_may_hide_a_part_of_it() {
    let server = |paths: &[String]| {
        let (activity, mut reader) = (Activity::default(), Reader::new(1));
        paths
            .iter()
            .for_each(|path| reader.read(&activity, path, 0, NOW));
        report(&activity, &[reader], SortKey::Requests, NOW)
    };
    let one = server(&["/a/1", "/a/1", "/b"].map(str::to_owned));
    let other = server(&(0..100).map(|at| format!("/a/{at}")).collect::<Vec<_>>());
    let merged = ActivityReport::merge(&[&one, &other], SortKey::Requests, 5);
    assert_eq!(names(&merged.paths), ["/a/*", "/a/1", "/b"]);
    let bounds: Vec<bool> = merged
        .paths
        .rows
        .iter()
        .map(|it| it.is_lower_bound)
        .collect();
    assert_eq!(bounds, [false, true, false]);
    assert_eq!(requests(&merged.clients.rows[0], &merged).round(), 105.0);
}

#[test]
fn finds_the_paths_of_a_multi_and_accepts_every_truncation() {
    let mut body = Vec::new();
    let mut out = Writer::new(&mut body);
    for (op, path) in [
        (OpCode::Check, "/a"),
        (OpCode::SetData, "/b"),
        (OpCode::Delete, "/c"),
    ] {
        let (kind, done, err) = (op.code(), false, -1);
        MultiHeader { kind, done, err }.encode(&mut out);
        out.string(path);
        if op == OpCode::SetData {
            out.buffer(None);
        }
        out.int(-1);
    }
    MultiHeader::END.encode(&mut out);
    let paths = |body| {
        operations(OpCode::Multi, body)
            .map(|(_, path)| path_text(path))
            .collect::<Vec<_>>()
    };
    assert_eq!(paths(&body), ["/a", "/b", "/c"]);
    for length in 0..body.len() {
        assert!(paths(&body).starts_with(&paths(&body[..length])));
    }
    assert_eq!(
        path_text(&Sample::shorten(&[b'x'; 100_000])),
        "x".repeat(256) + "..."
    );
}

#[test]
fn busy_session_leaves_room_for_the_slow_requests_of_others() {
    let activity = Activity::default();
    for session in std::iter::repeat_n(1, 5000).chain([2]).map(SessionId) {
        let address = address(1);
        activity.record_slow(SlowRequest {
            requester: Requester { address, session },
            op: OpCode::SetData,
            path: None,
            zxid: Zxid::NONE,
            received: NOW,
            completed: NOW,
            was_queued: true,
        });
    }
    let slow = activity.take_slow().unwrap();
    assert_eq!(
        slow.requests.last().unwrap().requester.session,
        SessionId(2)
    );
    assert_eq!(slow.requests.len() as u64 + slow.omitted, 5001);
}
