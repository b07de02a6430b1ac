//! Runs connections on their own threads, concurrently with the driver. Checks that nothing
//! deadlocks, that responses stay in order, and that a watch event precedes every response that
//! shows its change.

use std::sync::Arc;
use std::sync::mpsc::{Receiver, Sender, channel};
use std::thread;
use std::time::Duration;

use bytes::BytesMut;
use zkd::event::ServerState;
use zkd::ids::{ConnId, Zxid};
use zkd::jute::{Reader, Record};
use zkd::record::data::Stat;
use zkd::record::opcode::OpCode;
use zkd_proto::time::{Instant, Now};
use zkd_state::pipeline::{
    Delivery, DriverSubmission, Prep, PrepOptions, ServerCnxn, ServerOptions, Waker, ZkServer,
};
use zkd_state::session::SessionTracker;

use crate::harness::*;

const CLIENTS: u64 = 4;
/// Number of requests per client.
const REQUESTS: i32 = 1500;
/// Maximum number of outstanding requests per client.
const WINDOW: i32 = 40;
const NOW: Now = Now {
    instant: Instant(1),
    wall_ms: 1,
};

struct ChannelWaker(Sender<()>);

impl Waker for ChannelWaker {
    fn wake(&self) {
        // The client may already have finished.
        let _ = self.0.send(());
    }
}

/// Prepares and commits submitted requests in batches until the channel closes.
fn run_driver(server: &ZkServer, submits: &Receiver<DriverSubmission>) {
    let mut prep = Prep::new(PrepOptions::default());
    let mut tracker = SessionTracker::new(1000);
    let mut zxid = Zxid::ZERO;
    while let Ok(first) = submits.recv() {
        let mut batch = Vec::new();
        for submit in std::iter::once(first).chain(submits.try_iter()) {
            let DriverSubmission::Request(request) = submit else {
                panic!("no client resumes a session here");
            };
            zxid = zxid.next().unwrap();
            let tree = server.tree().read();
            let record = prep.prepare(&tree, &mut tracker, &request, zxid, NOW);
            batch.push(Delivery::Txn((&record).into()));
        }
        server.apply(&batch, NOW).unwrap();
        for delivery in &batch {
            if let Delivery::Txn(record) = delivery {
                prep.on_applied(&record.header, &mut tracker);
            }
        }
    }
}

struct TestClient<'a> {
    server: &'a ZkServer,
    cnxn: Arc<ServerCnxn>,
    wakeups: Receiver<()>,
    submits: Sender<DriverSubmission>,
    input: BytesMut,
}

impl TestClient<'_> {
    /// Blocks until the connection has output, and returns it as frames.
    fn frames(&mut self) -> Vec<Vec<u8>> {
        loop {
            let mut submits = Vec::new();
            self.cnxn
                .on_bytes(self.server, &mut self.input, NOW, &mut submits);
            for submit in submits {
                self.submits.send(submit).unwrap();
            }
            let mut out = Vec::new();
            self.cnxn.take_output(&mut out);
            if !out.is_empty() {
                return split_frames(&out);
            }
            self.wakeups.recv().unwrap();
        }
    }

    /// Writes and reads the root znode, concurrently with all other clients.
    fn run(mut self) {
        self.input
            .extend_from_slice(&connect_frame(&Connect::default()));
        assert_eq!(self.frames().len(), 1);
        let watch = path_version("/", 0);
        self.input
            .extend_from_slice(&frame(0, OpCode::AddWatch.code(), &watch));
        let (mut sent, mut completed) = (0, -1);
        // The zxid of the latest watch event.
        let mut event_zxid = 0;
        while completed < REQUESTS {
            while sent < REQUESTS && sent - completed < WINDOW {
                sent += 1;
                let (op, body) = match sent % 3 {
                    0 => (OpCode::SetData, set_data("/", b"x", -1)),
                    _ => (OpCode::GetData, path_watch("/", false)),
                };
                self.input.extend_from_slice(&frame(sent, op.code(), &body));
            }
            for bytes in self.frames() {
                let reply = parse_reply(&bytes);
                if reply.xid == -1 {
                    assert!(reply.zxid > event_zxid, "events must arrive in zxid order");
                    event_zxid = reply.zxid;
                    continue;
                }
                completed += 1;
                assert_eq!((reply.xid, reply.err), (completed, 0));
                if completed > 0 && completed % 3 != 0 {
                    let mut from = Reader::new(&reply.body);
                    from.buffer("data").unwrap();
                    let read_zxid = Stat::decode(&mut from).unwrap().mzxid.0;
                    assert!(
                        read_zxid == event_zxid || event_zxid == 0,
                        "read zxid {read_zxid}, last event zxid {event_zxid}"
                    );
                }
            }
        }
    }
}

#[test]
fn concurrent_clients_get_ordered_responses_and_events() {
    let server = ZkServer::new(ServerOptions::default(), Instant(1));
    server.start_serving(ServerState::Standalone);
    let (submits, submitted) = channel();
    thread::scope(|scope| {
        let server = &server;
        scope.spawn(move || run_driver(server, &submitted));
        for id in 0..CLIENTS {
            let (sender, wakeups) = channel();
            let cnxn = server
                .register_connection(
                    ConnId(id),
                    "127.0.0.1".parse().unwrap(),
                    Arc::new(ChannelWaker(sender)),
                    NOW.instant,
                )
                .unwrap();
            let client = TestClient {
                server,
                cnxn,
                wakeups,
                submits: submits.clone(),
                input: BytesMut::new(),
            };
            scope.spawn(move || {
                client.run();
                server.unregister_connection(ConnId(id));
            });
        }
        drop(submits);
    });
    assert_eq!(server.stats().outstanding, 0);
    assert_eq!(server.stats().connections, 0);
    assert_eq!(server.watches().lock().counts().connections, 0);
}

/// Sink for submitted requests that calls a hook while it receives them.
struct HookedSink<F>(Vec<DriverSubmission>, F);

impl<F: FnMut()> Extend<DriverSubmission> for HookedSink<F> {
    fn extend<T: IntoIterator<Item = DriverSubmission>>(&mut self, submits: T) {
        self.0.extend(submits);
        (self.1)();
    }
}

#[test]
fn takeover_waits_until_old_requests_are_submitted() {
    let server = ZkServer::new(ServerOptions::default(), Instant(1));
    server.start_serving(ServerState::Standalone);
    let [old, new] = [1, 2].map(|id| {
        let (sender, _) = channel();
        let address = "127.0.0.1".parse().unwrap();
        let cnxn = server.register_connection(
            ConnId(id),
            address,
            Arc::new(ChannelWaker(sender)),
            NOW.instant,
        );
        cnxn.unwrap()
    });
    let mut input = BytesMut::from(&connect_frame(&Connect::default())[..]);
    let mut submits = Vec::new();
    old.on_bytes(&server, &mut input, NOW, &mut submits);
    let (sender, receiver) = channel();
    sender.send(submits.remove(0)).unwrap();
    drop(sender);
    run_driver(&server, &receiver);
    let session = old.session();
    let resume = connect_frame(&Connect {
        session,
        password: Some(zkd_state::auth::session_password(session).to_vec()),
        ..Connect::default()
    });
    thread::scope(|scope| {
        let (server, new, resume) = (&server, &new, &resume[..]);
        let (done, taken_over) = channel();
        let mut done = Some(done);
        let mut sink = HookedSink(Vec::new(), || {
            let done = done.take().expect("the write is submitted only once");
            scope.spawn(move || {
                let mut submits = Vec::new();
                let mut input = BytesMut::from(resume);
                new.on_bytes(server, &mut input, NOW, &mut submits);
                assert!(matches!(submits[0], DriverSubmission::Revalidate { .. }));
                done.send(()).unwrap();
            });
            let early = taken_over.recv_timeout(Duration::from_millis(100));
            assert!(
                early.is_err(),
                "the session was taken over before the write was submitted"
            );
        });
        let write = frame(1, OpCode::SetData.code(), &set_data("/", b"x", -1));
        old.on_bytes(server, &mut BytesMut::from(&write[..]), NOW, &mut sink);
        assert_eq!(sink.0.len(), 1);
        drop(sink);
        taken_over.recv().unwrap();
    });
}
