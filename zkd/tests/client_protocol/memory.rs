//! Tests backpressure for large responses and slow clients: yielding, pausing reads and eviction.

use zkd::ids::Zxid;
use zkd::pipeline::{Fault, Flow};
use zkd::record::opcode::OpCode;

use crate::harness::*;

/// Returns a server and a client that has created the 64 KiB znode `/large`.
fn with_large() -> (TestServer, Client) {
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
fn only_large_answers_wait_for_a_turn_and_only_while_others_do() {
    let (mut s, c) = with_large();
    for (path, size) in [("/below", (64 << 10) - 33), ("/at", (64 << 10) - 32)] {
        assert_eq!(
            s.err(c, OpCode::Create, &create(path, &vec![7; size], 0)),
            0
        );
        for child in ["a", "b"] {
            s.create(c, &format!("{path}/{child}"));
        }
    }
    for others_wait in [true, false] {
        s.server.change_turns(others_wait);
        for (op, asked, is_large) in [
            (OpCode::GetData, path_watch("/large", false), true),
            (OpCode::Exists, path_watch("/large", false), false),
            (OpCode::GetChildren, path_watch("/below", false), false),
            (OpCode::GetChildren, path_watch("/at", false), true),
            (OpCode::GetEphemerals, only_path("/"), true),
            (OpCode::SetWatches, data_watches(Zxid::ZERO, &[]), false),
        ] {
            s.steps = 0;
            assert_eq!(s.err(c, op, &asked), 0);
            assert_eq!(s.steps > 0, is_large && others_wait, "{op:?}");
        }
    }
}

#[test]
fn a_client_that_takes_nothing_is_no_longer_read() {
    // Above 50 % of the memory limit, one pending response is enough to pause reading.
    for (others_have, served) in [(0, 4), (5 << 20, 1)] {
        let (mut s, c) = with_large();
        s.server.limit_memory(8 << 20);
        let other = s.connect();
        s.cnxn(other).note_driven(&s.server, others_have);
        s.server.reset_stats();
        s.set_reading(c, false);
        s.send(c, &reads(9));
        assert_eq!(s.server.stats().packets_received, served);
        s.set_reading(c, true);
        assert_eq!(s.replies(c).len(), 9);
    }
}

#[test]
fn reads_are_answered_before_a_later_write_or_their_client_is_given_up() {
    for (count, is_given_up) in [(10, false), (20, true)] {
        let (mut s, c) = with_large();
        s.server.limit_memory(8 << 20);
        s.set_reading(c, false);
        let write = |path| frame(2, 5, &set_data(path, b"", -1));
        s.send(c, &[write("/"), reads(count), write("/large")].concat());
        assert_eq!(s.is_given_up(c), is_given_up);
        s.set_reading(c, true);
        let whole = s
            .replies(c)
            .into_iter()
            .filter(|reply| reply.body.len() > 64 << 10);
        assert_eq!(whole.count(), if is_given_up { 0 } else { count });
    }
}

#[test]
fn only_a_whole_request_that_waits_is_a_sign_of_life() {
    let (mut s, c) = with_large();
    s.set_reading(c, false);
    s.send(c, &reads(9));
    let (ping, before) = (frame(-2, 11, b""), s.now.instant);
    s.pass(1000);
    for (part, heard) in [(&ping[..5], before), (&ping[5..], before + 1000)] {
        s.send(c, part);
        assert_eq!(s.server.connections()[0].last_touch, heard);
    }
    s.cnxn(c).give_up(0, 1000);
    assert!(s.is_given_up(c));
    let fault = s.cnxn(c).take_fault().unwrap();
    assert!(matches!(fault, Fault::NotReading(1.., 1000)));
    assert!(!fault.is_ordinary() && Fault::Silent(1000).is_ordinary());
}

#[test]
fn what_was_answered_takes_no_memory() {
    let (mut s, c) = with_large();
    s.server.limit_memory(256 << 10);
    for _ in 0..9 {
        assert_eq!(
            s.err(c, OpCode::SetData, &set_data("/large", &[7; 64 << 10], -1)),
            0
        );
    }
}

#[test]
fn nobody_is_cut_off_for_the_watches_of_a_client_that_has_gone() {
    let mut s = TestServer::new();
    let (gone, stays) = (s.connect(), s.connect());
    let paths: Vec<_> = (0..30_000).map(|n| format!("/{n}")).collect();
    let exist_watches = body(|out| {
        out.long(0);
        for list in [&[], &paths[..], &[]] {
            out.vector(Some(list));
        }
    });
    assert_eq!(s.err(stays, OpCode::SetWatches, &exist_watches), 0);
    let its_own = s.server.watches().lock().bytes();
    assert_eq!(s.err(gone, OpCode::SetWatches, &exist_watches), 0);
    s.server.limit_memory(its_own);
    s.disconnect(gone);
    while s.server.remove_more_watches() {}
    assert!(!s.is_given_up(stays));
    assert_eq!(s.server.watches().lock().bytes(), its_own);
}

#[test]
fn large_reads_behind_a_write_wait_for_turns_too() {
    let (mut s, c) = with_large();
    s.set_reading(c, false);
    s.send(
        c,
        &[frame(2, 5, &set_data("/", b"", -1)), reads(30)].concat(),
    );
    s.server.change_turns(true);
    let (cnxn, mut out) = (s.cnxn(c), Vec::new());
    cnxn.take_output(&mut Vec::new());
    let flow = cnxn.on_bytes(&s.server, &mut Default::default(), s.now, &mut Vec::new());
    cnxn.take_output(&mut out);
    assert_eq!((flow, out.len()), (Flow::Large, 0));
}
