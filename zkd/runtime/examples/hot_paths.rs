//! Runs one hot path of the server a given number of times, for instruction counting. The
//! difference between two runs with different round counts excludes the setup cost.
//!
//! ```text
//! cargo run --release -p zkd-runtime --example hot_paths -- PATH ROUNDS
//! ```
//!
//! `scripts/instructions` measures all paths and compares them with the recorded counts. The
//! example is in this crate so that it is optimized like the code that it stands in for.

use std::hint::black_box;
use std::net::{IpAddr, Ipv4Addr};
use std::process::ExitCode;
use std::sync::Arc;

use bytes::{Bytes, BytesMut};
use zkd_proto::client::{SessionState, request};
use zkd_proto::event::ServerState;
use zkd_proto::ids::{ConnId, SessionId, Xid, Zxid};
use zkd_proto::jute::{Record, Writer};
use zkd_proto::record::data::Acl;
use zkd_proto::record::opcode::OpCode;
use zkd_proto::record::quorum::{QuorumPacket, packet};
use zkd_proto::record::txn::{
    CreateTxn, DeleteTxn, SetDataTxn, Txn, TxnHeader, TxnRecord, TxnRecordRef,
};
use zkd_proto::time::{Instant, Now};
use zkd_proto::watch::{EventKind, WatchManager, WatchMode};
use zkd_replication::peer::LinkDecoder;
use zkd_replication::storage::{RealDisk, Storage, StorageOptions};
use zkd_replication::zab::PacketRun;
use zkd_state::pipeline::{
    Delivery, DriverSubmission, EncodedTxn, Prep, PrepOptions, ServerCnxn, ServerOptions, Waker,
    ZkServer,
};
use zkd_state::session::SessionTracker;
use zkd_state::tree::{DataTree, SnapshotCursor, SnapshotLoader, StreamLoader};

/// Number of znodes in each test tree.
const ZNODES: usize = 1000;
/// Transactions per write batch, as with many concurrent writers.
const BATCH: usize = 32;
/// Number of watchers per znode.
const WATCHERS: usize = 100;
/// Number of paths in a request or response, which then needs no share of the clients' memory.
const LISTED_PATHS: usize = 500;
/// Flags of a create request.
const PERSISTENT: i32 = 0;
const EPHEMERAL: i32 = 1;

/// Name of a hot path and the function that runs it for a number of rounds.
type HotPath = (&'static str, fn(usize));

const PATHS: [HotPath; 14] = [
    ("read", read),
    ("write", write),
    ("list-changed", list_changed),
    ("get-ephemerals", get_ephemerals),
    ("set-watches", set_watches),
    ("replay", replay),
    ("apply-set", apply_set),
    ("apply-create-delete", apply_create_delete),
    ("watch-trigger", watch_trigger),
    ("packet-encode", packet_encode),
    ("packet-decode", packet_decode),
    ("log-append", log_append),
    ("snapshot", snapshot),
    ("snap-load", snap_load),
];

fn main() -> ExitCode {
    let args: Vec<String> = std::env::args().skip(1).collect();
    let path = args
        .first()
        .and_then(|name| PATHS.iter().find(|(path, _)| path == name));
    let rounds = args.get(1).and_then(|count| count.parse().ok());
    if let (Some((_, run)), Some(rounds)) = (path, rounds) {
        run(rounds);
        return ExitCode::SUCCESS;
    }
    let names: Vec<&str> = PATHS.iter().map(|(name, _)| *name).collect();
    eprintln!(
        "usage: hot_paths PATH ROUNDS, where PATH is one of {}",
        names.join(" ")
    );
    ExitCode::from(2)
}

/// A standalone server with one client, driven as the runtime drives it.
struct BenchServer {
    server: ZkServer,
    prep: Prep,
    tracker: SessionTracker,
    cnxn: Arc<ServerCnxn>,
    zxid: Zxid,
    input: BytesMut,
    output: Vec<u8>,
    submits: Vec<DriverSubmission>,
    txn: Vec<u8>,
}

/// Waker that does nothing, because the output is polled after every request.
struct NoopWaker;

impl Waker for NoopWaker {
    fn wake(&self) {}
}

const NOW: Now = Now {
    instant: Instant(1_000_000),
    wall_ms: 1_700_000_000_000,
};

impl BenchServer {
    fn new() -> Self {
        let server = ZkServer::new(ServerOptions::default(), Instant(1));
        server.replace_tree(tree());
        server.start_serving(ServerState::Standalone);
        let cnxn = server.register_connection(
            ConnId(1),
            IpAddr::V4(Ipv4Addr::LOCALHOST),
            Arc::new(NoopWaker),
            NOW.instant,
        );
        let mut bench = Self {
            cnxn: cnxn.expect("the first connection is always accepted"),
            server,
            prep: Prep::new(PrepOptions::default()),
            tracker: SessionTracker::new(2000),
            zxid: Zxid(1 << 32),
            input: BytesMut::new(),
            output: Vec::new(),
            submits: Vec::new(),
            txn: Vec::new(),
        };
        bench.round_trip(&SessionState::default().connect_frame(30_000));
        bench
    }

    /// Processes one encoded request, and returns the length of the response.
    fn round_trip(&mut self, request: &[u8]) -> usize {
        self.input.extend_from_slice(request);
        self.cnxn
            .on_bytes(&self.server, &mut self.input, NOW, &mut self.submits);
        for submit in std::mem::take(&mut self.submits) {
            let DriverSubmission::Request(request) = submit else {
                continue;
            };
            self.zxid = Zxid(self.zxid.0 + 1);
            let record = {
                let tree = self.server.tree().read();
                self.prep
                    .prepare(&tree, &mut self.tracker, &request, self.zxid, NOW)
            };
            self.txn.clear();
            record.encode(&mut Writer::new(&mut self.txn));
            let header = record.header;
            let bytes = Bytes::copy_from_slice(&self.txn);
            let applied = self
                .server
                .apply(&[Delivery::Txn(EncodedTxn { header, bytes })], NOW);
            applied.expect("the transaction is valid");
            self.prep.on_applied(&header, &mut self.tracker);
        }
        self.cnxn.take_output(&mut self.output);
        let length = black_box(&self.output).len();
        self.output.clear();
        length
    }
}

/// Includes the counters and the sampling for `zkd top`, which are always on. Rounds 20,000 to
/// 40,000 put 2.5 % of the reads into the sample, as a server does at 20,000 reads per second.
fn read(rounds: usize) {
    let mut bench = BenchServer::new();
    let requests: Vec<_> = (0..ZNODES)
        .map(|at| {
            request(Xid(1), OpCode::GetData, |out| {
                out.string(&path(at));
                out.bool(false);
            })
        })
        .collect();
    for request in requests.iter().cycle().take(rounds) {
        bench.round_trip(request);
    }
}

fn write(rounds: usize) {
    let mut bench = BenchServer::new();
    let requests: Vec<_> = (0..ZNODES)
        .map(|at| {
            request(Xid(1), OpCode::SetData, |out| {
                out.string(&path(at));
                out.buffer(Some(&[b'y'; 100]));
                out.int(-1);
            })
        })
        .collect();
    for request in requests.iter().cycle().take(rounds) {
        bench.round_trip(request);
    }
}

/// In each round, one name of a parent that has just changed is listed.
fn list_changed(rounds: usize) {
    let mut bench = BenchServer::new();
    let list = request(Xid(1), OpCode::GetChildren, |out| {
        out.string("/p");
        out.bool(false);
    });
    for at in 0..rounds / ZNODES {
        bench.round_trip(&create_request(&path(ZNODES + at), PERSISTENT));
        assert!(bench.round_trip(&list) > ZNODES, "the list must be sent");
    }
}

/// In each round, one ephemeral is listed.
fn get_ephemerals(rounds: usize) {
    let mut bench = BenchServer::new();
    for at in 0..LISTED_PATHS {
        bench.round_trip(&create_request(&path(ZNODES + at), EPHEMERAL));
    }
    let list = request(Xid(1), OpCode::GetEphemerals, |out| out.string("/"));
    for _ in 0..rounds / LISTED_PATHS {
        assert!(
            bench.round_trip(&list) > LISTED_PATHS,
            "the list must be sent"
        );
    }
}

/// In each round, one watch is restored.
fn set_watches(rounds: usize) {
    let mut bench = BenchServer::new();
    let paths = Vec::from_iter((0..LISTED_PATHS).map(path));
    let restore = request(Xid(1), OpCode::SetWatches, |out| {
        out.long(i64::MAX);
        for list in [&paths[..], &[], &[]] {
            out.vector(Some(list));
        }
    });
    for _ in 0..rounds / LISTED_PATHS {
        assert!(bench.round_trip(&restore) > 0, "the server must respond");
    }
}

/// In each round, one create is decoded and applied, as from the transaction log.
fn replay(rounds: usize) {
    let log = (0..ZNODES).map(|at| record(at + 1, OpCode::Create, create(&path(at))).to_vec());
    let log = Vec::from_iter(log);
    for _ in 0..rounds / ZNODES {
        let mut tree = DataTree::new();
        tree.apply(&record(0, OpCode::Create, create("/p")), &mut ());
        for txn in &log {
            tree.replay(&TxnRecordRef::from_slice(txn).expect("the transaction is valid"));
        }
        black_box(tree);
    }
}

fn apply_set(rounds: usize) {
    let mut tree = tree();
    let sets: Vec<_> = (0..ZNODES)
        .map(|at| {
            Txn::SetData(SetDataTxn {
                path: path(at),
                data: data(),
                version: 1,
            })
        })
        .collect();
    for (round, txn) in sets.iter().cycle().take(rounds).enumerate() {
        tree.apply(&record(round, OpCode::SetData, txn.clone()), &mut ());
    }
}

fn apply_create_delete(rounds: usize) {
    let mut tree = tree();
    for round in 0..rounds {
        let path = format!("/p/new-{}", round % ZNODES);
        tree.apply(&record(2 * round, OpCode::Create, create(&path)), &mut ());
        let delete = Txn::Delete(DeleteTxn { path });
        tree.apply(&record(2 * round + 1, OpCode::Delete, delete), &mut ());
    }
}

/// In each round, one watcher sets a watch and is notified.
fn watch_trigger(rounds: usize) {
    let mut watches = WatchManager::new();
    let mut notified = Vec::new();
    for round in 0..rounds / WATCHERS {
        let path = path(round % ZNODES);
        for watcher in 0..WATCHERS {
            watches.add(&path, ConnId(watcher as u64), WatchMode::Data);
        }
        watches.trigger(EventKind::DataChanged, &path, &mut notified);
        assert_eq!(
            black_box(&notified).len(),
            WATCHERS,
            "every watcher must be notified"
        );
        notified.clear();
    }
}

fn packet_encode(rounds: usize) {
    let txn = txn_bytes();
    for _ in 0..rounds / BATCH {
        let mut run = PacketRun::default();
        for _ in 0..BATCH {
            run.push(packet::PROPOSAL, Zxid(1 << 32), Some(&[&txn]), None);
        }
        black_box(run.into_bytes());
    }
}

fn packet_decode(rounds: usize) {
    let proposal = QuorumPacket {
        kind: packet::PROPOSAL,
        zxid: Zxid(1 << 32),
        data: Some(Bytes::from(txn_bytes())),
        authinfo: None,
    };
    let mut bytes = Vec::new();
    for _ in 0..BATCH {
        proposal.encode(&mut Writer::new(&mut bytes));
    }
    let mut decoder = LinkDecoder::new(1 << 20);
    for _ in 0..rounds / BATCH {
        decoder.buffer().extend_from_slice(&bytes);
        let batch = decoder.next_batch().expect("the packets are valid");
        for packet in batch.packets() {
            black_box(packet);
        }
    }
}

fn log_append(rounds: usize) {
    let dir = tempfile::tempdir().expect("failed to create a temporary directory");
    let disk =
        RealDisk::open(dir.path(), dir.path(), true).expect("failed to open the empty directory");
    let options = StorageOptions {
        force_sync: false,
        ..StorageOptions::default()
    };
    let (mut storage, _) = Storage::open(disk, options).expect("failed to open empty storage");
    let txn = txn_bytes();
    for round in 0..rounds {
        let zxid =
            Zxid((1 << 32) + i64::try_from(round).expect("the round number fits in i64") + 1);
        storage
            .append(zxid, &txn)
            .expect("failed to append to the transaction log");
        if round % BATCH == BATCH - 1 {
            storage.sync().expect("failed to fsync the transaction log");
        }
    }
}

/// In each round, one znode is written to a snapshot and loaded from it.
fn snapshot(rounds: usize) {
    let tree = tree();
    let mut body = Vec::new();
    for _ in 0..rounds / ZNODES {
        body.clear();
        let mut cursor = SnapshotCursor::new();
        while !cursor.next_chunk(&tree, &mut body, 256) {}
        let mut loader = SnapshotLoader::new();
        loader.feed(&body).expect("the snapshot body is valid");
        black_box(loader.finish().expect("the snapshot is complete"));
    }
}

/// In each round, one znode is loaded as from a SNAP.
fn snap_load(rounds: usize) {
    let tree = tree();
    let mut body = Vec::new();
    let mut cursor = SnapshotCursor::new();
    while !cursor.next_chunk(&tree, &mut body, 256) {}

    for _ in 0..rounds / ZNODES {
        let mut loader = StreamLoader::default();
        loader.feed(&body).expect("the snapshot body is valid");
        black_box(loader.finish().expect("the snapshot is complete"));
    }
}

fn create_request(path: &str, flags: i32) -> Vec<u8> {
    request(Xid(1), OpCode::Create, |out| {
        out.string(path);
        out.buffer(None);
        out.vector(Some(&Acl::open()));
        out.int(flags);
    })
}

fn tree() -> DataTree {
    let mut tree = DataTree::new();
    tree.apply(&record(0, OpCode::Create, create("/p")), &mut ());
    for at in 0..ZNODES {
        tree.apply(&record(at + 1, OpCode::Create, create(&path(at))), &mut ());
    }
    tree
}

fn path(index: usize) -> String {
    format!("/p/n{index:08}")
}

fn data() -> Option<Bytes> {
    Some(Bytes::from_static(&[b'x'; 100]))
}

fn create(path: &str) -> Txn {
    Txn::Create(CreateTxn {
        path: path.to_owned(),
        data: data(),
        acl: Some(Acl::open()),
        ephemeral: false,
        parent_cversion: 1,
    })
}

fn record(number: usize, kind: OpCode, txn: Txn) -> TxnRecord {
    let number = i64::try_from(number).expect("the number fits in i64");
    TxnRecord {
        header: TxnHeader {
            client_id: SessionId(1),
            cxid: Xid(1),
            zxid: Zxid(number + 1),
            time: number,
            kind: kind.code(),
        },
        txn,
        digest: None,
    }
}

fn txn_bytes() -> Vec<u8> {
    let mut bytes = Vec::new();
    record(0, OpCode::Create, create("/p/n00000000")).encode(&mut Writer::new(&mut bytes));
    bytes
}
