//! Checks the samples behind `zkd top` and the metrics by namespace against clients' requests.

use std::sync::Arc;

use bytes::BytesMut;
use zkd_proto::event::ServerState;
use zkd_proto::ids::{ConnId, SessionId};
use zkd_proto::jute::{Record, Writer};
use zkd_proto::record::data::Acl;
use zkd_proto::record::opcode::OpCode;
use zkd_proto::record::proto::{CreateRequest, MultiHeader, PathVersionRequest};
use zkd_proto::time::{Instant, Now};

use super::WATCH_SAMPLES_MAX;
use crate::metrics::activity::{Counts, Sample};
use crate::pipeline::{
    Delivery, DriverSubmission, Prep, PrepOptions, ServerCnxn, ServerOptions, Waker, ZkServer,
};
use crate::session::SessionTracker;

const COMMIT_MS: u64 = 5;

struct NoopWaker;

impl Waker for NoopWaker {
    fn wake(&self) {}
}

/// Standalone server that commits each write after [`COMMIT_MS`].
struct TestServer {
    server: ZkServer,
    prep: Prep,
    sessions: SessionTracker,
    now: Now,
}

impl TestServer {
    fn new() -> Self {
        let now = Now {
            instant: Instant(1_000_000),
            wall_ms: 0,
        };
        let server = ZkServer::new(ServerOptions::default(), now.instant);
        server.start_serving(ServerState::Standalone);
        Self {
            server,
            prep: Prep::new(PrepOptions::default()),
            sessions: SessionTracker::new(2000),
            now,
        }
    }

    fn connect(&mut self, id: u64) -> Arc<ServerCnxn> {
        let (peer, waker) = ([127, 0, 0, 1].into(), Arc::new(NoopWaker));
        let cnxn = (self.server).register_connection(ConnId(id), peer, waker, self.now.instant);
        let cnxn = cnxn.unwrap();
        // A connect request whose fields are all 0 opens a new session.
        self.send(&cnxn, &[0; 29]);
        assert_ne!(cnxn.session(), SessionId::NONE);
        cnxn
    }

    /// Sends one frame, and returns its size and the size of the response in bytes.
    fn send(&mut self, cnxn: &ServerCnxn, payload: &[u8]) -> (u64, u64) {
        let (mut frame, mut submissions, mut out) = (Vec::new(), Vec::new(), Vec::new());
        Writer::new(&mut frame).buffer(Some(payload));
        let mut input = BytesMut::from(&frame[..]);
        cnxn.on_bytes(&self.server, &mut input, self.now, &mut submissions);
        if let Some(DriverSubmission::Request(request)) = submissions.pop() {
            let tree = self.server.tree().read();
            let zxid = tree.last_processed_zxid().next().unwrap();
            let record = (self.prep).prepare(&tree, &mut self.sessions, &request, zxid, self.now);
            drop(tree);
            self.now.instant = self.now.instant + COMMIT_MS;
            self.server
                .apply(&[Delivery::Txn((&record).into())], self.now)
                .unwrap();
        }
        cnxn.take_output(&mut out);
        (frame.len() as u64, out.len() as u64)
    }

    fn call(&mut self, cnxn: &ServerCnxn, op: OpCode, body: &[u8]) -> (u64, u64) {
        let header = [1, op.code()].map(i32::to_be_bytes).concat();
        self.send(cnxn, &[&header[..], body].concat())
    }

    fn samples_of(&self, op: OpCode) -> Vec<Sample> {
        let samples = self.server.activity(self.now.instant).samples;
        let samples = samples.into_iter().map(|(sample, _)| sample);
        samples.filter(|sample| sample.op == Some(op)).collect()
    }
}

fn create(path: &str) -> Vec<u8> {
    let request = CreateRequest {
        path: path.to_owned(),
        data: None,
        acl: Some(Acl::open()),
        flags: 0,
    };
    request.to_vec()
}

fn read(path: &str, watch: bool) -> Vec<u8> {
    let mut body = Vec::new();
    let mut out = Writer::new(&mut body);
    out.string(path);
    out.bool(watch);
    body
}

fn multi(ops: &[(OpCode, Vec<u8>)]) -> Vec<u8> {
    let parts = ops.iter().flat_map(|(op, body)| {
        let header = MultiHeader {
            kind: op.code(),
            done: false,
            err: -1,
        };
        [header.to_vec(), body.clone()].concat()
    });
    parts.chain(MultiHeader::END.to_vec()).collect()
}

fn path_of(sample: &Sample) -> &str {
    str::from_utf8(sample.path.as_deref().unwrap()).unwrap()
}

#[test]
fn the_sample_of_a_write_has_its_path_sizes_and_latency() {
    let mut s = TestServer::new();
    let c = s.connect(1);
    let (received_bytes, sent_bytes) = s.call(&c, OpCode::Create, &create("/a"));
    let mut expected = Counts {
        requests: 1,
        writes: 1,
        received_bytes,
        sent_bytes,
        ..Counts::default()
    };
    expected.add_latency(COMMIT_MS);
    let sample = &s.samples_of(OpCode::Create)[0];
    assert_eq!((path_of(sample), sample.counts), ("/a", expected));
}

#[test]
fn a_multi_is_sampled_under_each_of_its_paths_equally_often() {
    for (paths, has_other_paths) in [(["/a", "/b", "/c"], true), (["/a"; 3], false)] {
        let mut s = TestServer::new();
        let c = s.connect(1);
        let body = multi(&paths.map(|path| (OpCode::GetData, read(path, false))));
        for _ in 0..600 {
            s.call(&c, OpCode::MultiRead, &body);
        }
        let samples = s.samples_of(OpCode::MultiRead);
        assert!(
            samples
                .iter()
                .all(|it| it.has_other_paths == has_other_paths)
        );
        for path in paths {
            let count = samples.iter().filter(|it| path_of(it) == path).count();
            assert!(count > samples.len() / 4, "{path}: {count}");
        }
    }
}

#[test]
fn watch_samples_add_up_to_the_watches_of_each_session() {
    for (count, is_sampled) in [(3, false), (WATCH_SAMPLES_MAX + 1, true)] {
        let mut s = TestServer::new();
        let sessions = [1, 2].map(|id| {
            let c = s.connect(id);
            for n in 0..count {
                s.call(&c, OpCode::Exists, &read(&format!("/{id}/{n}"), true));
            }
            c.session()
        });
        // After an hour, no samples of requests are left. Each time selects other watches.
        for hours in 1..=8 {
            let snapshot = s.server.activity(s.now.instant + hours * 3_600_000);
            assert_eq!(snapshot.is_sampled, is_sampled);
            assert!(snapshot.samples.len() as u64 <= WATCH_SAMPLES_MAX);
            for session in sessions {
                let samples = snapshot.samples.iter();
                let own = samples.filter(|(it, _)| it.requester.unwrap().session == session);
                let estimate: f64 = own.map(|(_, weight)| weight).sum();
                assert!((estimate / count as f64 - 1.0).abs() < 0.01, "{estimate}");
            }
        }
    }
}

#[test]
fn a_quota_error_counts_in_the_namespace_of_the_rejected_operation() {
    let mut s = TestServer::new();
    let c = s.connect(1);
    s.call(&c, OpCode::Create, &create("/a"));
    s.prep.set_over_memory_limit(true);
    s.call(&c, OpCode::Create, &create("/b"));
    let check = PathVersionRequest {
        path: "/a".to_owned(),
        version: -1,
    };
    let ops = [
        (OpCode::Check, check.to_vec()),
        (OpCode::Create, create("/c")),
    ];
    s.call(&c, OpCode::Multi, &multi(&ops));
    let usage = s.server.metrics().namespaces.by_label(str::to_owned);
    assert_eq!(["a", "b", "c"].map(|it| usage[it].quota_errors), [0, 1, 1]);
}
