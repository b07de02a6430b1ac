//! Test harness: a standalone server without I/O that is driven with raw client bytes.
//!
//! Submitted requests are prepared immediately. They also commit immediately, unless the test sets
//! [`TestServer::hold`]. Time advances only when the test advances it.

use std::collections::{BTreeMap, VecDeque};
use std::net::IpAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use bytes::{Bytes, BytesMut};
use zkd::event::ServerState;
use zkd::ids::{ConnId, SessionId, Xid, Zxid};
use zkd::jute::{Reader, Record, Writer};
use zkd::record::data::{Acl, Stat};
use zkd::record::opcode::OpCode;
use zkd::record::txn::TxnRecord;
use zkd_proto::time::{Instant, Now};
use zkd_state::auth::sasl::kerberos::GssOutcome;
use zkd_state::pipeline::{
    Delivery, DriverSubmission, Origin, Prep, PrepOptions, ReadInterest, Request, ServerCnxn,
    ServerOptions, Waker, ZkServer,
};
use zkd_state::session::{Owner, SessionTracker};

/// Waker that only counts its calls, because the harness polls every connection anyway.
#[derive(Default)]
struct WakeCounter(AtomicUsize);

impl Waker for WakeCounter {
    fn wake(&self) {
        self.0.fetch_add(1, Ordering::Relaxed);
    }
}

pub(crate) struct TestServer {
    pub(crate) server: ZkServer,
    pub(crate) prep: Prep,
    pub(crate) tracker: SessionTracker,
    pub(crate) zxid: Zxid,
    pub(crate) now: Now,
    /// Deliveries that are prepared but not yet committed.
    pub(crate) uncommitted: VecDeque<Delivery>,
    /// If true, deliveries stay in `uncommitted` until `commit` or `release` is called.
    pub(crate) hold: bool,
    /// All transactions prepared so far.
    pub(crate) log: Vec<TxnRecord>,
    clients: BTreeMap<u64, FakeSocket>,
    next_client: u64,
    /// Number of times that a connection yielded to others with work remaining.
    pub(crate) yields: usize,
}

struct FakeSocket {
    cnxn: Arc<ServerCnxn>,
    wakes: Arc<WakeCounter>,
    input: BytesMut,
    received: Vec<u8>,
    closed: bool,
    /// True if the client has stopped reading from the socket.
    is_stalled: bool,
    /// Number of input bytes that the server has already scanned while reading was paused.
    scanned: usize,
}

/// Handle of a client connection to the test server.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) struct Client(pub(crate) u64);

/// A response or watch event received after the handshake.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Reply {
    pub(crate) xid: i32,
    pub(crate) zxid: i64,
    pub(crate) err: i32,
    pub(crate) body: Vec<u8>,
}

/// A decoded connect response.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Connected {
    pub(crate) timeout_ms: i32,
    pub(crate) session: SessionId,
    pub(crate) password: Vec<u8>,
    pub(crate) read_only: Option<bool>,
}

impl TestServer {
    pub(crate) fn new() -> Self {
        Self::with(ServerOptions::default(), PrepOptions::default())
    }

    pub(crate) fn with(server: ServerOptions, prep: PrepOptions) -> Self {
        let server = ZkServer::new(server, Instant(0x11_9138));
        server.start_serving(ServerState::Standalone);
        Self {
            server,
            prep: Prep::new(prep),
            tracker: SessionTracker::new(2000),
            zxid: Zxid::ZERO,
            now: Now {
                instant: Instant(1_000_000),
                wall_ms: 1_700_000_000_000,
            },
            uncommitted: VecDeque::new(),
            hold: false,
            log: Vec::new(),
            clients: BTreeMap::new(),
            next_client: 0,
            yields: 0,
        }
    }

    /// Accepts a connection from `address`, or returns `None` if the server rejects it.
    pub(crate) fn accept_from(&mut self, address: &str) -> Option<Client> {
        self.next_client += 1;
        let id = self.next_client;
        let peer: IpAddr = address.parse().unwrap();
        let wakes = Arc::<WakeCounter>::default();
        let cnxn = self
            .server
            .register_connection(ConnId(id), peer, wakes.clone(), self.now.instant)
            .ok()?;
        self.clients.insert(
            id,
            FakeSocket {
                cnxn,
                wakes,
                input: BytesMut::new(),
                received: Vec::new(),
                closed: false,
                is_stalled: false,
                scanned: 0,
            },
        );
        Some(Client(id))
    }

    pub(crate) fn accept(&mut self) -> Client {
        self.accept_from("127.0.0.1").unwrap()
    }

    /// Opens a new connection and sends a request to resume the session of `lost`.
    pub(crate) fn reconnect(&mut self, lost: Client) -> Client {
        let session = self.session(lost);
        let client = self.accept();
        let connect = Connect {
            session,
            password: Some(zkd_state::auth::session_password(session).to_vec()),
            ..Connect::default()
        };
        self.send(client, &connect_frame(&connect));
        client
    }

    /// Opens a connection and establishes a new session.
    pub(crate) fn connect(&mut self) -> Client {
        let client = self.accept();
        self.send(client, &connect_frame(&Connect::default()));
        assert_ne!(self.connect_response(client).session, SessionId::NONE);
        client
    }

    /// Delivers bytes from the client and runs the server until it is idle.
    pub(crate) fn send(&mut self, client: Client, bytes: &[u8]) {
        let socket = self.clients.get_mut(&client.0).unwrap();
        if socket.closed {
            return;
        }
        socket.input.extend_from_slice(bytes);
        self.process_input(client);
        self.settle();
    }

    fn process_input(&mut self, client: Client) -> ReadInterest {
        let mut submits = Vec::new();
        let socket = self.clients.get_mut(&client.0).unwrap();
        let before = socket.input.len();
        let flow = socket
            .cnxn
            .on_bytes(&self.server, &mut socket.input, self.now, &mut submits);
        self.yields += usize::from(flow == ReadInterest::Large);
        if flow == ReadInterest::Hold {
            let served = before - socket.input.len();
            socket.scanned = socket.scanned.saturating_sub(served);
            let (input, now) = (&socket.input, self.now.instant);
            socket
                .cnxn
                .touch_if_request_waiting(&self.server, input, &mut socket.scanned, now);
        }
        for submit in submits {
            self.submit(submit);
        }
        flow
    }

    fn submit(&mut self, submit: DriverSubmission) {
        match submit {
            DriverSubmission::Request(request) if request.op == OpCode::Sync => {
                let Origin::Local(conn) = request.origin else {
                    panic!("a sync request must come from a local client");
                };
                self.uncommitted.push_back(Delivery::SyncDone(conn));
            }
            DriverSubmission::Request(request) => self.prepare(&request),
            DriverSubmission::Revalidate {
                session,
                timeout_ms,
            } => {
                let valid =
                    self.tracker
                        .reattach(session, timeout_ms, Owner::Local, self.now.instant);
                self.uncommitted
                    .push_back(Delivery::Revalidated { session, valid });
            }
        }
    }

    /// Prepares a request that has no local connection, such as one from a learner or the server
    /// itself.
    pub(crate) fn inject(&mut self, request: &Request) {
        self.prepare(request);
        self.settle();
    }

    fn prepare(&mut self, request: &Request) {
        self.zxid = self.zxid.next().unwrap();
        let tree = self.server.tree().read();
        let record = self
            .prep
            .prepare(&tree, &mut self.tracker, request, self.zxid, self.now);
        self.log.push(record.clone());
        self.uncommitted.push_back(Delivery::Txn((&record).into()));
    }

    /// Commits the oldest `count` uncommitted deliveries.
    pub(crate) fn commit(&mut self, count: usize) {
        let batch: Vec<_> = self.uncommitted.drain(..count).collect();
        self.server.apply(&batch, self.now).unwrap();
        for delivery in &batch {
            if let Delivery::Txn(txn) = delivery {
                let record = txn.decode().unwrap();
                self.prep.on_applied(&record.header, &mut self.tracker);
                if let Some(digest) = &record.digest {
                    let tree = self.server.tree().read();
                    if tree.last_processed_zxid() == record.header.zxid {
                        assert_eq!(digest.tree_digest, tree.digest(), "digest of {record:?}");
                    }
                }
            }
        }
        for request in self.prep.take_unfinished() {
            self.prepare(&request);
        }
    }

    /// Simulates a new leader that starts from the current tree. Uncommitted deliveries are lost.
    pub(crate) fn change_leader(&mut self) {
        self.uncommitted.clear();
        self.tracker = SessionTracker::new(2000);
        let tree = self.server.tree().read();
        self.prep
            .init_session_tracker(&tree, &mut self.tracker, self.now.instant);
        drop(tree);
        for request in self.prep.take_unfinished() {
            self.prepare(&request);
        }
    }

    /// Clears `hold` and commits everything that is pending.
    pub(crate) fn release(&mut self) {
        self.hold = false;
        self.settle();
    }

    /// Runs the server until it makes no more progress.
    fn settle(&mut self) {
        loop {
            while !self.hold && !self.uncommitted.is_empty() {
                // One by one, so that every predicted digest is checked.
                self.commit(1);
            }
            for id in self.clients.keys().copied().collect::<Vec<_>>() {
                self.flush_output(Client(id));
                while !self.clients[&id].closed {
                    let flow = self.process_input(Client(id));
                    let has_output = self.flush_output(Client(id));
                    if flow != ReadInterest::Large && (!has_output || flow != ReadInterest::Hold) {
                        break;
                    }
                }
            }
            if self.hold || self.uncommitted.is_empty() {
                return;
            }
        }
    }

    /// Moves pending output to the client. Returns false if there was none.
    fn flush_output(&mut self, client: Client) -> bool {
        let socket = self.clients.get_mut(&client.0).unwrap();
        if socket.closed || socket.is_stalled {
            return false;
        }
        let before = socket.received.len();
        let state = socket.cnxn.take_output(&mut socket.received);
        if state.close {
            socket.closed = true;
            self.server.unregister_connection(ConnId(client.0));
        }
        socket.received.len() > before
    }

    /// Completes the verification of the client's Kerberos token with the given result, and returns
    /// the token.
    pub(crate) fn finish_kerberos(
        &mut self,
        client: Client,
        outcome: Result<GssOutcome, String>,
    ) -> Option<Vec<u8>> {
        let cnxn = &self.clients[&client.0].cnxn;
        let token = cnxn.take_unverified_gss_token();
        cnxn.set_gss_outcome(outcome);
        self.settle();
        token
    }

    /// Sets whether the client reads from its socket.
    pub(crate) fn set_reading(&mut self, client: Client, reads: bool) {
        self.clients.get_mut(&client.0).unwrap().is_stalled = !reads;
        self.settle();
    }

    pub(crate) fn cnxn(&self, client: Client) -> &ServerCnxn {
        &self.clients[&client.0].cnxn
    }

    /// Returns the number of wake-ups of the connection since the last call.
    pub(crate) fn take_wakeups(&self, client: Client) -> usize {
        self.clients[&client.0].wakes.0.swap(0, Ordering::Relaxed)
    }

    /// Returns true if the server has dropped the client for exceeding a memory or read limit.
    pub(crate) fn is_evicted(&self, client: Client) -> bool {
        self.clients[&client.0].cnxn.is_aborted()
    }

    /// Returns true if the client's throttled requests would be dropped if it disconnected now.
    pub(crate) fn would_drop_throttled(&self, client: Client) -> bool {
        self.clients[&client.0]
            .cnxn
            .has_throttled_to_drop_on_eof(&self.server)
    }

    /// Simulates a broken socket.
    pub(crate) fn disconnect(&mut self, client: Client) {
        self.server.unregister_connection(ConnId(client.0));
        self.clients.get_mut(&client.0).unwrap().closed = true;
    }

    /// Runs the server until it is idle and returns true if the connection is closed.
    pub(crate) fn is_closed(&mut self, client: Client) -> bool {
        self.settle();
        self.clients[&client.0].closed
    }

    /// Takes the bytes that the client has received since the last call.
    pub(crate) fn received(&mut self, client: Client) -> Vec<u8> {
        self.settle();
        std::mem::take(&mut self.clients.get_mut(&client.0).unwrap().received)
    }

    pub(crate) fn connect_response(&mut self, client: Client) -> Connected {
        self.try_connect_response(client)
            .expect("no connect response received")
    }

    pub(crate) fn try_connect_response(&mut self, client: Client) -> Option<Connected> {
        let bytes = self.received(client);
        let mut frames = split_frames(&bytes);
        let rest: Vec<u8> = frames.split_off(1.min(frames.len())).concat();
        let first = frames.pop()?;
        let socket = self.clients.get_mut(&client.0).unwrap();
        socket.received = rest;
        let mut from = Reader::new(&first[4..]);
        assert_eq!(from.int("protocol").unwrap(), 0);
        let connected = Connected {
            timeout_ms: from.int("timeout").unwrap(),
            session: SessionId(from.long("session").unwrap()),
            password: from.buffer("password").unwrap().unwrap().to_vec(),
            read_only: (!from.is_empty()).then(|| from.bool("read only").unwrap()),
        };
        assert_eq!(
            first.len(),
            if connected.read_only.is_some() {
                41
            } else {
                40
            }
        );
        Some(connected)
    }

    /// Takes all received bytes and decodes them as replies.
    pub(crate) fn replies(&mut self, client: Client) -> Vec<Reply> {
        let bytes = self.received(client);
        split_frames(&bytes)
            .iter()
            .map(|f| parse_reply(f))
            .collect()
    }

    /// Sends one request and returns its response.
    pub(crate) fn call(&mut self, client: Client, op: OpCode, body: &[u8]) -> Reply {
        self.send(client, &frame(77, op.code(), body));
        let mut replies = self.replies(client);
        assert_eq!(replies.len(), 1, "{op:?}: {replies:?}");
        let reply = replies.remove(0);
        assert_eq!(reply.xid, 77);
        reply
    }

    /// Sends one request and returns the error code of its response.
    pub(crate) fn err(&mut self, client: Client, op: OpCode, body: &[u8]) -> i32 {
        self.call(client, op, body).err
    }

    /// Creates a persistent znode with an open ACL and returns its path.
    pub(crate) fn create(&mut self, client: Client, path: &str) -> String {
        let reply = self.call(client, OpCode::Create, &create(path, b"", 0));
        assert_eq!(reply.err, 0, "create {path}");
        Reader::new(&reply.body).string("path").unwrap()
    }

    pub(crate) fn stat(&mut self, client: Client, path: &str) -> Stat {
        let reply = self.call(client, OpCode::Exists, &path_watch(path, false));
        assert_eq!(reply.err, 0, "exists {path}");
        Stat::from_slice(&reply.body).unwrap()
    }

    pub(crate) fn session(&self, client: Client) -> SessionId {
        self.clients[&client.0].cnxn.session()
    }

    /// Advances time by `ms` and expires the sessions that time out.
    pub(crate) fn advance(&mut self, ms: u64) {
        self.now.instant = self.now.instant + ms;
        self.now.wall_ms += ms.cast_signed();
        let tracker = &mut self.tracker;
        self.server.touches().drain(|session, timeout_ms, at| {
            tracker.touch(session, timeout_ms, at);
        });
        for session in self.tracker.mark_expired_as_closing(self.now.instant) {
            self.prepare(&Request::expire_session_request(session));
        }
        self.server.close_timed_out(self.now.instant);
        self.settle();
    }
}

/// A connect request. The defaults are those of a typical client.
pub(crate) struct Connect {
    pub(crate) last_zxid: i64,
    pub(crate) timeout_ms: i32,
    pub(crate) session: SessionId,
    pub(crate) password: Option<Vec<u8>>,
    pub(crate) read_only: Option<bool>,
}

impl Default for Connect {
    fn default() -> Self {
        Self {
            last_zxid: 0,
            timeout_ms: 10_000,
            session: SessionId::NONE,
            password: Some(vec![0; 16]),
            read_only: Some(false),
        }
    }
}

pub(crate) fn connect_frame(connect: &Connect) -> Vec<u8> {
    let mut body = Vec::new();
    let mut out = Writer::new(&mut body);
    out.int(0);
    out.long(connect.last_zxid);
    out.int(connect.timeout_ms);
    out.long(connect.session.0);
    out.buffer(connect.password.as_deref());
    if let Some(read_only) = connect.read_only {
        out.bool(read_only);
    }
    length_prefixed(&body)
}

fn length_prefixed(body: &[u8]) -> Vec<u8> {
    let mut frame = u32::try_from(body.len()).unwrap().to_be_bytes().to_vec();
    frame.extend_from_slice(body);
    frame
}

pub(crate) fn frame(xid: i32, op: i32, body: &[u8]) -> Vec<u8> {
    let mut payload = xid.to_be_bytes().to_vec();
    payload.extend_from_slice(&op.to_be_bytes());
    payload.extend_from_slice(body);
    length_prefixed(&payload)
}

/// Splits a stream into frames, each with its length prefix.
pub(crate) fn split_frames(mut bytes: &[u8]) -> Vec<Vec<u8>> {
    let mut frames = Vec::new();
    while !bytes.is_empty() {
        let length = u32::from_be_bytes(bytes[..4].try_into().unwrap()) as usize;
        frames.push(bytes[..4 + length].to_vec());
        bytes = &bytes[4 + length..];
    }
    frames
}

pub(crate) fn parse_reply(frame: &[u8]) -> Reply {
    let mut from = Reader::new(&frame[4..]);
    Reply {
        xid: from.int("xid").unwrap(),
        zxid: from.long("zxid").unwrap(),
        err: from.int("err").unwrap(),
        body: from.rest().to_vec(),
    }
}

/// Builds a request body from the fields that `write` encodes.
pub(crate) fn body(write: impl FnOnce(&mut Writer<'_>)) -> Vec<u8> {
    let mut out = Vec::new();
    write(&mut Writer::new(&mut out));
    out
}

pub(crate) fn create(path: &str, data: &[u8], flags: i32) -> Vec<u8> {
    create_acl(path, data, Some(&Acl::open()), flags)
}

pub(crate) fn create_acl(path: &str, data: &[u8], acl: Option<&[Acl]>, flags: i32) -> Vec<u8> {
    body(|out| {
        out.string(path);
        out.buffer(Some(data));
        out.vector(acl);
        out.int(flags);
    })
}

pub(crate) fn create_ttl(path: &str, flags: i32, ttl: i64) -> Vec<u8> {
    let mut bytes = create(path, b"", flags);
    bytes.extend_from_slice(&ttl.to_be_bytes());
    bytes
}

pub(crate) fn path_version(path: &str, version: i32) -> Vec<u8> {
    body(|out| {
        out.string(path);
        out.int(version);
    })
}

pub(crate) fn set_data(path: &str, data: &[u8], version: i32) -> Vec<u8> {
    body(|out| {
        out.string(path);
        out.buffer(Some(data));
        out.int(version);
    })
}

pub(crate) fn set_acl(path: &str, acl: Option<&[Acl]>, version: i32) -> Vec<u8> {
    body(|out| {
        out.string(path);
        out.vector(acl);
        out.int(version);
    })
}

pub(crate) fn path_watch(path: &str, watch: bool) -> Vec<u8> {
    body(|out| {
        out.string(path);
        out.bool(watch);
    })
}

/// Builds a setWatches body that contains only data watches.
pub(crate) fn data_watches(since: Zxid, paths: &[String]) -> Vec<u8> {
    body(|out| {
        out.long(since.0);
        for list in [paths, &[], &[]] {
            out.vector(Some(list));
        }
    })
}

pub(crate) fn path_body(path: &str) -> Vec<u8> {
    body(|out| out.string(path))
}

pub(crate) fn auth(scheme: &str, data: Option<&[u8]>) -> Vec<u8> {
    body(|out| {
        out.int(0);
        out.string(scheme);
        out.buffer(data);
    })
}

/// Builds a multi or multiRead body from `(opcode, record)` pairs.
pub(crate) fn multi(ops: &[(OpCode, Vec<u8>)]) -> Vec<u8> {
    body(|out| {
        for (op, record) in ops {
            out.int(op.code());
            out.bool(false);
            out.int(-1);
            out.raw(record);
        }
        out.int(-1);
        out.bool(true);
        out.int(-1);
    })
}

/// Decodes the results of a multi as `(opcode, error, body)`.
pub(crate) fn multi_results(bytes: &[u8]) -> Vec<(i32, i32, Vec<u8>)> {
    let mut from = Reader::new(bytes);
    let mut results = Vec::new();
    loop {
        let kind = from.int("type").unwrap();
        let done = from.bool("done").unwrap();
        let err = from.int("err").unwrap();
        if done {
            assert_eq!((kind, err), (-1, -1));
            from.ensure_fully_read().unwrap();
            return results;
        }
        let before = from.rest();
        match kind {
            -1 => assert_eq!(from.int("err").unwrap(), err),
            1 => drop(from.string("path").unwrap()),
            15 => {
                from.string("path").unwrap();
                Stat::decode(&mut from).unwrap();
            }
            5 => drop(Stat::decode(&mut from).unwrap()),
            4 => {
                from.buffer("data").unwrap();
                Stat::decode(&mut from).unwrap();
            }
            8 => drop(from.vector::<String>("children").unwrap()),
            2 | 13 => {}
            other => panic!("result of type {other}"),
        }
        let used = before.len() - from.rest().len();
        results.push((kind, err, before[..used].to_vec()));
    }
}

/// Decodes a watch event as `(type, path)`.
pub(crate) fn event(reply: &Reply) -> (i32, String) {
    assert_eq!((reply.xid, reply.err), (-1, 0), "{reply:?}");
    let mut from = Reader::new(&reply.body);
    let kind = from.int("type").unwrap();
    assert_eq!(from.int("state").unwrap(), 3);
    let path = from.string("path").unwrap();
    from.ensure_fully_read().unwrap();
    (kind, path)
}

/// Builds a request with the given session and cxid that belongs to no open connection.
pub(crate) fn request(session: SessionId, cxid: i32, op: OpCode, payload: &[u8]) -> Request {
    Request {
        session,
        cxid: Xid(cxid),
        op,
        payload: Bytes::copy_from_slice(payload),
        ids: zkd_state::auth::initial_ids("127.0.0.1".parse().unwrap()),
        origin: Origin::Local(ConnId(0)),
    }
}
