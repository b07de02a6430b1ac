//! Tests of the load generator against a mock server that records requests and returns scripted
//! error codes.

use std::io::{Read as _, Write as _};
use std::net::{SocketAddr, TcpListener, TcpStream};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex};
use std::thread;
use std::time::Duration;

use bytes::Bytes;
use zkd_proto::ids::{SessionId, Xid, Zxid};
use zkd_proto::jute::{Record, Writer};
use zkd_proto::record::opcode::OpCode;
use zkd_proto::record::proto::{ConnectResponse, ReplyHeader};

use crate::engine::{ClientEventLoop, ConnectionEvent};
use crate::run::{run, send_setup_requests_and_wait, time_first_read};
use crate::sessions::{await_write_response, measure_session_churn};
use crate::{BenchPlan, Workload};

/// Opcodes received on each connection, in order.
type ReceivedOps = Arc<Mutex<Vec<Vec<i32>>>>;

/// Opcode whose response the mock server withholds until the next request arrives.
const WITHHELD_OP: OpCode = OpCode::WhoAmI;

/// Starts a mock server that responds to each request with the error code `error_of(opcode)`.
fn server(error_of: fn(i32) -> i32) -> (SocketAddr, ReceivedOps) {
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let address = listener.local_addr().unwrap();
    let received = ReceivedOps::default();
    let all = Arc::clone(&received);
    thread::spawn(move || {
        for stream in listener.incoming() {
            let number = all.lock().unwrap().len();
            all.lock().unwrap().push(Vec::new());
            let all = Arc::clone(&all);
            thread::spawn(move || serve(stream.unwrap(), &all, number, error_of));
        }
    });
    (address, received)
}

/// Serves one connection until the client closes it or its session.
fn serve(mut stream: TcpStream, received: &ReceivedOps, number: usize, error_of: fn(i32) -> i32) {
    let mut has_session = false;
    let mut held = Vec::new();
    while let Some(frame) = frame(&mut stream) {
        let mut out = vec![0; 4];
        let mut withholds = false;
        let mut is_session_closed = false;
        if has_session {
            let op = i32::from_be_bytes(frame[4..8].try_into().unwrap());
            received.lock().unwrap()[number].push(op);
            withholds = op == WITHHELD_OP.code();
            is_session_closed = op == OpCode::CloseSession.code();
            let header = ReplyHeader {
                xid: Xid(i32::from_be_bytes(frame[..4].try_into().unwrap())),
                zxid: Zxid(1),
                err: error_of(op),
            };
            header.encode(&mut Writer::new(&mut out));
        } else {
            has_session = true;
            let answer = ConnectResponse {
                protocol_version: 0,
                timeout_ms: 30_000,
                session_id: SessionId(1),
                passwd: Some(Bytes::from_static(&[0; 16])),
                read_only: Some(false),
            };
            answer.encode(&mut Writer::new(&mut out));
        }
        let length = u32::try_from(out.len() - 4).unwrap();
        out[..4].copy_from_slice(&length.to_be_bytes());
        held.extend(out);
        if !withholds && stream.write_all(&std::mem::take(&mut held)).is_err() {
            return;
        }

        // A real server closes the connection now, and the load generator waits for that.
        if is_session_closed {
            return;
        }
    }
}

fn frame(stream: &mut TcpStream) -> Option<Vec<u8>> {
    let mut length = [0; 4];
    stream.read_exact(&mut length).ok()?;
    let mut frame = vec![0; u32::from_be_bytes(length) as usize];
    stream.read_exact(&mut frame).ok()?;
    Some(frame)
}

fn plan(server: SocketAddr, work: Workload) -> BenchPlan {
    BenchPlan {
        servers: vec![server],
        clients: 3,
        depth: 2,
        work,
        size: 10,
        keys: 5,
        warm_up: Duration::ZERO,
        // Only responses within this time are counted, so it must outlast scheduling delays.
        length: Duration::from_millis(500),
        rate: None,
        session_timeout: Duration::from_secs(30),
        seed: 1,
    }
}

fn session_at(server: SocketAddr) -> ClientEventLoop {
    let mut engine = ClientEventLoop::new().unwrap();
    engine
        .connect(server, None, Duration::from_secs(30))
        .unwrap();
    while !engine.is_open(0) {
        engine.poll(u64::MAX).unwrap();
    }
    engine
}

#[test]
fn every_session_syncs_before_it_measures() {
    let (server, received) = server(|_| 0);
    let outcome = run(&plan(server, Workload::Read), &mut |_| {}).unwrap();
    assert!(outcome.ops > 0 && outcome.failed == 0, "{outcome:?}");
    let received = received.lock().unwrap();
    assert_eq!(received.len(), 3);
    for ops in received.iter() {
        let first = |wanted: OpCode| ops.iter().position(|op| *op == wanted.code());
        let sync = first(OpCode::Sync).expect("a sync");
        let read = first(OpCode::GetData).expect("a read");
        let last_key = ops.iter().rposition(|op| *op == OpCode::Create.code());
        assert!(
            sync < read && last_key.is_none_or(|key| key < sync),
            "{ops:?}"
        );
    }
}

#[test]
fn first_read_is_retried_if_a_connection_gets_no_response() {
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let plan = plan(listener.local_addr().unwrap(), Workload::Read);
    let received = ReceivedOps::new(Mutex::new(vec![Vec::new()]));
    let all = Arc::clone(&received);
    thread::spawn(move || {
        let _ignored = listener.accept().unwrap();
        for stream in listener.incoming() {
            serve(stream.unwrap(), &all, 0, |_| 0);
        }
    });
    time_first_read(&plan, Duration::from_secs(60)).unwrap();
    assert!(received.lock().unwrap()[0].contains(&OpCode::GetData.code()));
}

#[test]
fn first_read_accepts_a_response_on_an_earlier_connection() {
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let plan = plan(listener.local_addr().unwrap(), Workload::Read);
    let received = ReceivedOps::new(Mutex::new(vec![Vec::new()]));
    let all = Arc::clone(&received);
    thread::spawn(move || {
        let (first, _) = listener.accept().unwrap();
        let _ignored = listener.accept().unwrap();
        serve(first, &all, 0, |_| 0);
    });
    time_first_read(&plan, Duration::from_secs(60)).unwrap();
    assert!(received.lock().unwrap()[0].contains(&OpCode::GetData.code()));
}

#[test]
fn late_response_is_not_counted_for_setup_request() {
    let (server, _) = server(|op| match op {
        op if op == OpCode::SetData.code() => -101,
        _ => 0,
    });
    let mut engine = session_at(server);
    engine.events.clear();
    engine.send(0, 7, |out| out.extend(OpCode::SetData.code().to_be_bytes()));
    let mut asked = 0;
    send_setup_requests_and_wait(&mut engine, "delete the keys", 3, |_, out| {
        asked += 1;
        out.extend(OpCode::Delete.code().to_be_bytes());
    })
    .unwrap();
    assert_eq!((asked, engine.outstanding(0)), (3, 0));
    assert!(engine.events.is_empty());
}

#[test]
fn withheld_response_is_released_by_ping() {
    let (server, received) = server(|_| 0);
    let mut engine = session_at(server);
    for op in [WITHHELD_OP, OpCode::Sync] {
        engine.send(0, 7, |out| out.extend(op.code().to_be_bytes()));
        engine.flush(0);
        while engine.outstanding(0) > 0 {
            engine.poll(u64::MAX).unwrap();
        }
    }
    let got: Vec<_> = engine.events.iter().map(|each| each.event).collect();
    assert_eq!(
        got,
        [
            ConnectionEvent::SessionOpened,
            ConnectionEvent::Response(0),
            ConnectionEvent::Response(0)
        ]
    );
    assert_eq!(received.lock().unwrap()[0][1], OpCode::Ping.code());
}

#[test]
fn failed_setup_request_names_server_and_error() {
    let (server, _) = server(|_| -101);
    let mut engine = session_at(server);
    assert!(
        engine
            .events
            .iter()
            .any(|got| got.event == ConnectionEvent::SessionOpened)
    );
    let failure = send_setup_requests_and_wait(&mut engine, "delete the keys", 1, |_, out| {
        out.extend(OpCode::Delete.code().to_be_bytes());
    })
    .unwrap_err();
    let wanted = format!("cannot delete the keys: {server} returned error -101");
    assert_eq!(failure.cause, wanted);
}

#[test]
fn session_churn_counts_failed_creates() {
    static HAS_ROOT: AtomicBool = AtomicBool::new(false);
    let (server, _) = server(|op| {
        let is_child = op == OpCode::Create.code() && HAS_ROOT.swap(true, Ordering::SeqCst);
        if is_child { -102 } else { 0 }
    });

    let outcome = measure_session_churn(&plan(server, Workload::Write), None, &mut |_| {}).unwrap();
    assert_eq!(outcome.failed, outcome.ops);
}

#[test]
fn wait_for_a_write_ends_at_the_deadline_or_with_the_connection() {
    let (server, _) = server(|_| 0);
    let mut engine = session_at(server);
    for op in [OpCode::CloseSession, OpCode::SetData] {
        engine.send(0, 7, |out| out.extend(op.code().to_be_bytes()));
    }
    engine.flush(0);

    assert!(await_write_response(&mut engine, 0, 0).is_err());
    assert!(await_write_response(&mut engine, 0, u64::MAX).is_err());
}
