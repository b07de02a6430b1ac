//! Tests the limits on client memory and on outstanding requests.

use super::harness::*;
use super::*;
use crate::pipeline::ReadInterest;
use crate::pipeline::admission::budget::Account;

#[test]
fn reads_that_another_client_has_grown_are_served_up_to_the_whole_budget() {
    for (size, reads, is_served) in [
        (1000, 400, true),
        (1000, 600, false),
        (15 << 10, 900, true),
        (64 << 10, 900, true),
    ] {
        let mut s = TestServer::new();
        s.server.set_client_memory_max(512 << 10);
        let (c, other) = (s.connect(), s.connect());
        s.send(&other, &write_root(size));
        let sync = frame(OpCode::Sync, crate::pipeline::SYNC_ROOT);
        s.send(
            &c,
            &[sync, read_root().repeat(reads), write_root(0)].concat(),
        );
        s.commit_all();
        let mut frames = c.take_frames();
        frames.retain(|frame| frame.len() > size);
        assert_eq!(c.cnxn.is_aborted(), !is_served, "{reads} of {size} bytes");
        assert_eq!(frames.len(), if is_served { reads } else { 0 });
    }
}

#[test]
fn reserved_read_is_served_beside_a_response_of_any_size() {
    for size in (300_000..=600_000).step_by(10_000) {
        let mut s = TestServer::new();
        let (c, large) = (s.connect(), s.connect());
        s.call(&large, OpCode::Create, &create("/a", size, 0));
        s.server.set_client_memory_max(400_000);
        s.server.budget().set_ceiling(1 << 30, 500_000);
        s.send(
            &c,
            &[write_root(20_000), read_root(), write_root(0)].concat(),
        );
        assert_eq!(s.submitted.len(), 2);
        s.send(&large, &frame(OpCode::GetData, &path_watch("/a", false)));
        s.send(&large, &[]);
        s.commit_all();
        assert_eq!(c.take_frames().len(), 3, "beside {size} bytes");
        assert!(size > 450_000 || large.take_frames().len() == 1);
    }
}

#[test]
fn large_read_waits_for_memory_and_only_its_stalled_holder_is_closed() {
    let mut s = TestServer::new();
    s.server.set_client_memory_max(1 << 20);
    let [holder, waiter, other] = [(); 3].map(|()| s.connect());
    for path in ["/a", "/b"] {
        s.call(&other, OpCode::Create, &create(path, 400_000, 0));
    }
    let is_closed =
        |s: &TestServer, c: &Client| s.server.close_if_blocking_others(&c.cnxn, 1, 1 << 20);
    for (c, path) in [(&holder, "/a"), (&waiter, "/b")] {
        assert!(!is_closed(&s, &holder), "no request waits");
        assert_eq!(
            s.send(c, &frame(OpCode::GetData, &path_watch(path, false))),
            ReadInterest::Large
        );
        s.send(c, &[]);
    }
    assert!(waiter.take_frames().is_empty() && !waiter.take_wakeup());
    // Small reads, shared values and writes do not wait.
    s.call(&other, OpCode::GetData, &path_watch("/", false));
    s.call(&other, OpCode::GetData, &path_watch("/a", false));
    assert!(other.cnxn.reserve_input(200_000, &mut None));
    assert!(!is_closed(&s, &other) && is_closed(&s, &holder));
    assert!(waiter.take_wakeup());
    assert_eq!(s.send(&waiter, &[]), ReadInterest::Large);
    s.send(&waiter, &[]);
    assert!(waiter.take_frames()[0].len() > 400_000);
}

#[test]
fn smaller_reads_pass_a_waiter_despite_cached_values_and_after_waiting() {
    let mut s = TestServer::new();
    s.server.set_client_memory_max(4 << 20);
    let [large, small] = [(); 2].map(|()| s.connect());
    for (path, size) in [("/large", 900_000), ("/a", 70_000), ("/b", 70_000)] {
        s.call(&small, OpCode::Create, &create(path, size, 0));
    }
    let get = |path| frame(OpCode::GetData, &path_watch(path, false));
    let mut slow_clients = s.server.budget().charge(Account::Responses, 3 << 20);
    for (c, path) in [(&large, "/large"), (&small, "/a")] {
        s.send(c, &get(path));
        assert_eq!(s.send(c, &[]), ReadInterest::Hold);
    }
    // The headroom holds one of the two smaller values.
    slow_clients.resize(2 << 20);
    for request in [vec![], get("/b")] {
        assert_eq!(s.send(&small, &request), ReadInterest::Large);
        s.send(&small, &[]);
        assert_eq!(small.take_frames().len(), 1);
    }
}

#[test]
fn read_that_has_passed_a_waiter_counts_until_it_is_sent() {
    let mut s = TestServer::new();
    s.server.set_client_memory_max(4 << 20);
    let [large, first, second] = [(); 3].map(|()| s.connect());
    let reads = [
        (&large, "/large", 900_000),
        (&first, "/a", 300_000),
        (&second, "/b", 300_000),
    ];
    for (c, path, size) in reads {
        s.call(c, OpCode::Create, &create(path, size, 0));
    }
    // Both smaller values fit into the share, but only one may pass at a time.
    let _slow_clients = s.server.budget().charge(Account::Responses, 1_400_000);
    for (c, path, _) in reads {
        s.send(c, &frame(OpCode::GetData, &path_watch(path, false)));
        s.send(c, &[]);
    }
    assert!(second.take_frames().is_empty());
    assert_eq!(first.take_frames().len(), 1);
    assert_eq!(s.send(&second, &[]), ReadInterest::Large);
    s.send(&second, &[]);
    assert_eq!(second.take_frames().len(), 1);
}

#[test]
fn idle_requests_keep_none_waiting_and_the_oldest_are_closed_beyond_the_budget() {
    let mut s = TestServer::new();
    s.server.set_client_memory_max(1 << 20);
    let clients = [(); 8].map(|()| s.connect());
    assert!(clients[0].cnxn.reserve_input(200_000, &mut None));
    for next in 1..clients.len() {
        let (waiter, mut ticket) = (&clients[next], None);
        assert!(!waiter.cnxn.reserve_input(200_000, &mut ticket));
        clients[next - 1]
            .cnxn
            .set_input_idle(Some(s.now.instant + next as u64));
        assert!(waiter.take_wakeup() && waiter.cnxn.reserve_input(200_000, &mut ticket));
        s.server.enforce_limits();
        for (at, c) in clients.iter().enumerate() {
            assert_eq!(c.cnxn.is_aborted(), at + 5 <= next);
        }
    }
    clients[3].cnxn.set_input_idle(None);
    assert_eq!(s.server.budget().used(Account::Requests), 400_000);
}

#[test]
fn response_larger_than_the_budget_is_served_if_the_process_has_the_memory() {
    for (free, max, is_served) in [
        (600_000, 500_000, true),
        (420_000, 500_000, false),
        (600_000, 390_000, false),
    ] {
        let mut s = TestServer::new();
        let c = s.connect();
        s.call(&c, OpCode::Create, &create("/a", 400_000, 0));
        s.server.set_client_memory_max(100_000);
        s.server.budget().set_ceiling(free, max);
        s.send(&c, &frame(OpCode::GetData, &path_watch("/a", false)));
        s.send(&c, &[]);
        assert_eq!(c.take_frames().len(), usize::from(is_served));
        assert_eq!(c.cnxn.is_aborted(), !is_served);
    }
}

/// Returns a server with 200 children of `/a`, and a client that watches all znodes.
fn server_with_long_list(ceiling: usize) -> (TestServer, Client) {
    let mut s = TestServer::new();
    let c = s.connect();
    s.call(&c, OpCode::Create, &create("/a", 0, 0));
    for n in 0..200 {
        let path = format!("/a/{n:x<0$}", 900 + n);
        s.call(&c, OpCode::Create, &create(&path, 0, 0));
    }
    s.call(&c, OpCode::AddWatch, b"\0\0\0\x01/\0\0\0\x01");
    s.server.set_client_memory_max(100_000);
    s.server.budget().set_ceiling(1 << 30, ceiling);
    (s, c)
}

/// Requests the list and a small read, lets another client create `path` once the response has
/// begun, and returns all output.
fn list_during_create(s: &mut TestServer, c: &Client, op: OpCode, path: &str) -> Vec<u8> {
    let (other, mut output) = (s.connect(), Vec::new());
    s.send(c, &frame(op, &path_watch("/a", false)));
    for turn in 0..100 {
        s.send(c, &[]);
        c.cnxn.take_output(&mut output);
        if turn == 3 {
            s.call(&other, OpCode::Create, &create(path, 0, 0));
        }
    }
    output
}

#[test]
fn list_above_the_ceiling_is_sent_in_parts_with_the_same_bytes() {
    for op in [OpCode::GetChildren, OpCode::GetChildren2] {
        let outputs = [300_000, 200_700, 200_699, 0].map(|ceiling| {
            let (mut s, c) = server_with_long_list(ceiling);
            let output = list_during_create(&mut s, &c, op, "/b");
            assert!(!c.cnxn.is_aborted() && output.ends_with(b"/b"), "{ceiling}");
            output
        });
        assert!(outputs[0].len() > 200_700 && outputs.iter().all(|it| *it == outputs[0]));
    }
}

#[test]
fn list_in_parts_is_whole_wherever_a_part_ends() {
    // With its length field, each name takes 1,024 bytes, so that 8 of them fill a part exactly.
    for (count, last_len) in (7..=9)
        .chain(15..=17)
        .flat_map(|n| [(n, 1_019), (n, 1_020)])
    {
        let outputs = [1 << 20, 0].map(|ceiling| {
            let mut s = TestServer::new();
            let c = s.connect();
            s.call(&c, OpCode::Create, &create("/a", 0, 0));
            for n in 100..212 + count {
                let len = if n == 211 + count { last_len } else { 1_020 };
                s.call(&c, OpCode::Create, &create(&format!("/a/{n:x<len$}"), 0, 0));
            }
            s.server.set_client_memory_max(100_000);
            s.server.budget().set_ceiling(1 << 30, ceiling);
            list_during_create(&mut s, &c, OpCode::GetChildren2, "/b")
        });
        assert!(outputs[0].len() > (112 + count) * 1_024 && outputs[0] == outputs[1]);
    }
}

#[test]
fn list_that_changes_between_its_parts_is_never_completed() {
    let (mut s, c) = server_with_long_list(0);
    let output = list_during_create(&mut s, &c, OpCode::GetChildren, "/a/b");
    assert!(c.cnxn.is_aborted() && output.len() < 50_000);
}

#[test]
fn client_that_waits_for_memory_gets_one_ping_response_per_interval() {
    let mut s = TestServer::new();
    let c = s.connect();
    let interval_ms = c.cnxn.stats().timeout_ms as u64 / 6;
    for (ms, count) in [(interval_ms - 1, 0), (interval_ms, 1), (interval_ms + 1, 0)] {
        s.server
            .keep_waiting_client_alive(&c.cnxn, s.now.instant + ms);
        assert_eq!(c.take_frames().len(), count);
    }
}

#[test]
fn output_of_a_closed_connection_is_kept_for_the_longest_session_timeout() {
    let mut s = TestServer::new();
    let c = s.connect();
    c.cnxn.shut_down();
    assert!(!s.server.close_if_blocking_others(&c.cnxn, 1, 59_000));
    assert!(s.server.close_if_blocking_others(&c.cnxn, 1, 60_000));
}

#[test]
fn watchers_share_their_events_which_delay_no_read() {
    let mut s = TestServer::new();
    s.server.set_client_memory_max(1 << 20);
    let (writer, watchers) = (s.connect(), [(); 20].map(|()| s.connect()));
    for c in &watchers {
        s.call(
            c,
            OpCode::AddWatch,
            &[crate::pipeline::SYNC_ROOT, &[0, 0, 0, 1]].concat(),
        );
    }
    let child = create(&format!("/{}", "n".repeat(600)), 0, SEQUENTIAL);
    for _ in 0..10 {
        s.call(
            &writer,
            OpCode::Multi,
            &multi(OpCode::Create.code(), &child, 100),
        );
    }
    assert!(s.server.budget().total() > 600_000);
    assert!(s.server.budget().has_capacity(Account::Responses));
    for c in &watchers {
        let events = c.take_frames();
        assert!(events.len() == 1000 && events.is_sorted_by(|a, b| a < b));
    }
    assert_eq!(s.server.budget().total(), 0);
}

#[test]
fn writes_in_flight_count_toward_the_memory_limit() {
    let mut s = TestServer::new();
    s.server.set_client_memory_max(256 << 10);
    let c = s.connect();
    s.send(&c, &write_root(128 << 10));
    assert!(!c.cnxn.reserve_input_ahead(1));
    s.commit_all();
    assert!(c.cnxn.reserve_input_ahead(1));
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
    let _others = s.server.budget().charge(Account::QueuedReads, 1 << 30);
    s.send(&c, &[write_root(0), read_root(), write_root(0)].concat());
    assert_eq!(s.submitted.len(), 2);
}

#[test]
fn large_read_is_queued_between_writes_only_within_the_working_set() {
    for (others, submitted) in [((16 << 20) - 1, 2), (16 << 20, 1)] {
        let mut s = TestServer::new();
        let c = s.connect();
        s.send(&c, &write_root(2000));
        s.commit_all();
        let _others = s.server.budget().charge(Account::QueuedReads, others);
        s.send(&c, &[write_root(0), read_root(), write_root(0)].concat());
        assert_eq!(s.submitted.len(), submitted);
    }
}

#[test]
fn open_connections_divide_the_input_allowances() {
    let mut s = TestServer::new();
    s.server.set_client_memory_max(256 << 10);
    for (count, bytes) in [
        (33, 1024),
        (31, 1057),
        (3, 10_922),
        (2, 16_384),
        (1, 16_384),
    ] {
        let clients = Vec::from_iter((0..count).map(|_| s.connect()));
        assert_eq!(s.server.budget().input_allowance(), bytes);
        for c in clients {
            s.server.unregister_connection(c.cnxn.id());
        }
    }
}

#[test]
fn pending_write_is_charged_unless_it_is_small() {
    let overhead = write_root(0).len() - frame(OpCode::SetData, &[]).len();
    for (bytes, charged) in [(1023, 0), (1024, 1024), (15 << 10, 15 << 10)] {
        let mut s = TestServer::new();
        let c = s.connect();
        s.send(&c, &write_root(bytes - overhead));
        assert_eq!(s.server.budget().total(), charged);
    }
}

#[test]
fn batch_encodes_one_turn_or_without_free_memory_one_allowance() {
    for (used, served) in [(0, 64), (600 << 20, 16)] {
        let mut s = TestServer::new();
        let c = s.connect();
        s.call(&c, OpCode::Create, &create("/a", 1024, 0));
        let _others = s.server.budget().charge(Account::Responses, used);
        s.send(
            &c,
            &frame(OpCode::GetData, &path_watch("/a", false)).repeat(100),
        );
        // Without free memory, the headers count too.
        assert_eq!(c.take_frames().len(), served - usize::from(used > 0));
    }
}

#[test]
fn requests_wait_behind_256_kib_of_responses_but_not_behind_events() {
    for (bytes, interest) in [
        ((256 << 10) - 1, ReadInterest::Read),
        (256 << 10, ReadInterest::Hold),
    ] {
        let mut s = TestServer::new();
        let c = s.connect();
        c.cnxn.state_mut().output.bytes.resize(bytes, 0);
        c.cnxn.state_mut().output.push_event(&vec![0; 1 << 20]);
        assert_eq!(s.send(&c, &read_root()), interest);
    }
}

#[test]
fn reads_between_writes_reserve_memory_until_the_last_write_completes() {
    for read in [
        read_root(),
        frame(OpCode::GetChildren, &path_watch("/", false)),
    ] {
        let mut s = TestServer::new();
        s.server.set_client_memory_max(1 << 20);
        let c = s.connect();
        s.send(
            &c,
            &[
                write_root(50_000),
                [read, write_root(0)].concat().repeat(20),
            ]
            .concat(),
        );
        assert_eq!(s.submitted.len(), 1 + 5);
        s.commit_all();
        let used = [Account::Reserved, Account::QueuedReads].map(|it| s.server.budget().used(it));
        assert_eq!(used, [0, 0]);
    }
}
