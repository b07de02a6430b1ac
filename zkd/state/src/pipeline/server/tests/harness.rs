//! Server without I/O for the tests that need private items. Requests commit only when the test
//! commits them. `zkd/tests/client_protocol` has the harness for the public interface.

use bytes::BytesMut;
use zkd_proto::jute::Writer;
use zkd_proto::record::data::Acl;

use super::*;
use crate::pipeline::{DriverSubmission, Origin, Prep, PrepOptions, ReadInterest};
use crate::session::{Owner, SessionTracker};

pub(super) const EPHEMERAL: i32 = 1;
pub(super) const SEQUENTIAL: i32 = 2;

#[derive(Default)]
struct WakeFlag(AtomicBool);

impl Waker for WakeFlag {
    fn wake(&self) {
        self.0.store(true, Ordering::Relaxed);
    }
}

pub(super) struct Client {
    pub(super) cnxn: Arc<ServerCnxn>,
    waker: Arc<WakeFlag>,
}

impl Client {
    pub(super) fn is_closed(&self) -> bool {
        self.cnxn.state().is_output_finished()
    }

    /// Returns true if the connection was woken since the last call.
    pub(super) fn take_wakeup(&self) -> bool {
        self.waker.0.swap(false, Ordering::Relaxed)
    }

    /// Takes the output and returns its frames without their length prefixes.
    pub(super) fn take_frames(&self) -> Vec<Vec<u8>> {
        let mut output = Vec::new();
        self.cnxn.take_output(&mut output);
        let (mut rest, mut frames) = (&output[..], Vec::new());
        while let Some((length, tail)) = rest.split_first_chunk() {
            let (frame, tail) = tail.split_at(u32::from_be_bytes(*length) as usize);
            frames.push(frame.to_vec());
            rest = tail;
        }
        frames
    }
}

pub(super) struct TestServer {
    pub(super) server: ZkServer,
    pub(super) now: Now,
    /// Submissions that the leader has not processed yet, oldest first.
    pub(super) submitted: VecDeque<DriverSubmission>,
    prep: Prep,
    tracker: SessionTracker,
    last_conn: u64,
}

impl TestServer {
    pub(super) fn new() -> Self {
        Self::with(|_| ())
    }

    pub(super) fn with(configure: impl FnOnce(&mut ServerOptions)) -> Self {
        let mut options = ServerOptions::default();
        configure(&mut options);
        let server = ZkServer::new(options, Instant(0));
        server.start_serving(ServerState::Leading);
        Self {
            server,
            now: Now::default(),
            submitted: VecDeque::new(),
            prep: Prep::new(PrepOptions::default()),
            tracker: SessionTracker::new(2000),
            last_conn: 0,
        }
    }

    /// Opens a connection and sends its connect request.
    pub(super) fn start_handshake(&mut self, session: SessionId, timeout_ms: i32) -> Client {
        self.last_conn += 1;
        let (id, peer) = (ConnId(self.last_conn), IpAddr::from([127, 0, 0, 1]));
        let (waker, now) = (Arc::<WakeFlag>::default(), self.now.instant);
        let cnxn = self
            .server
            .register_connection(id, peer, waker.clone(), now)
            .unwrap();
        let client = Client { cnxn, waker };
        let request = encode(|out| {
            out.int(0);
            out.long(0);
            out.int(timeout_ms);
            out.long(session.0);
            out.buffer(Some(&crate::auth::session_password(session)[..]));
        });
        self.send(&client, &encode(|out| out.buffer(Some(&request[..]))));
        client
    }

    /// Establishes a new session with a timeout of 8 s.
    pub(super) fn connect(&mut self) -> Client {
        let client = self.start_handshake(SessionId::NONE, 8000);
        self.commit_all();
        assert_eq!(client.take_frames().len(), 1);
        client.take_wakeup();
        client
    }

    /// Runs the connection once on `bytes`, and discards the input that it does not process.
    pub(super) fn send(&mut self, client: &Client, bytes: &[u8]) -> ReadInterest {
        let input = &mut BytesMut::from(bytes);
        (client.cnxn).on_bytes(&self.server, input, self.now, &mut self.submitted)
    }

    /// Completes one request, which must succeed, and returns the body of its response.
    pub(super) fn call(&mut self, client: &Client, op: OpCode, body: &[u8]) -> Vec<u8> {
        self.send(client, &frame(op, body));
        self.commit_all();
        self.send(client, &[]);
        let mut response = client.take_frames().pop().expect("no response");
        assert_eq!(response[12..16], [0; 4], "error code of {op:?}");
        response.split_off(16)
    }

    pub(super) fn next_zxid(&self) -> Zxid {
        Zxid(self.server.tree().read().last_processed_zxid().0 + 1)
    }

    /// Completes the oldest submission.
    pub(super) fn commit_next(&mut self) {
        let (zxid, now) = (self.next_zxid(), self.now);
        let tracker = &mut self.tracker;
        let delivery = match self.submitted.pop_front().unwrap() {
            DriverSubmission::Request(request) => match (request.op, request.origin) {
                (OpCode::Sync, Origin::Local(conn)) => Delivery::SyncDone(conn),
                _ => {
                    let tree = self.server.tree().read();
                    let record = self.prep.prepare(&tree, tracker, &request, zxid, now);
                    self.prep.on_applied(&record.header, tracker);
                    Delivery::Txn((&record).into())
                }
            },
            DriverSubmission::Revalidate {
                session,
                timeout_ms,
            } => {
                let valid = tracker.reattach(session, timeout_ms, Owner::Local, now.instant);
                Delivery::Revalidated { session, valid }
            }
        };
        self.server.apply(&[delivery], now).unwrap();
    }

    pub(super) fn commit_all(&mut self) {
        while !self.submitted.is_empty() {
            self.commit_next();
        }
    }
}

pub(super) fn encode(write: impl FnOnce(&mut Writer<'_>)) -> Vec<u8> {
    let mut bytes = Vec::new();
    write(&mut Writer::new(&mut bytes));
    bytes
}

/// Builds a request with the xid 1.
pub(super) fn frame(op: OpCode, body: &[u8]) -> Vec<u8> {
    let header = [8 + body.len() as i32, 1, op.code()].map(i32::to_be_bytes);
    [header.as_flattened(), body].concat()
}

pub(super) fn path_watch(path: &str, watch: bool) -> Vec<u8> {
    encode(|out| {
        out.string(path);
        out.bool(watch);
    })
}

pub(super) fn create(path: &str, size: usize, flags: i32) -> Vec<u8> {
    encode(|out| {
        out.string(path);
        out.buffer(Some(&vec![7; size][..]));
        out.vector(Some(&Acl::open()[..]));
        out.int(flags);
    })
}

/// Builds the body of a multi or multiRead that has `count` equal operations.
pub(super) fn multi(code: i32, body: &[u8], count: usize) -> Vec<u8> {
    let header = |code: i32, done: u8| [&code.to_be_bytes()[..], &[done], &[0xff; 4]].concat();
    let operation = [&header(code, 0)[..], body].concat();
    [operation.repeat(count), header(-1, 1)].concat()
}

/// Builds a request that writes `size` bytes to the root znode.
pub(super) fn write_root(size: usize) -> Vec<u8> {
    let body = encode(|out| {
        out.string("/");
        out.buffer(Some(&vec![7; size][..]));
        out.int(-1);
    });
    frame(OpCode::SetData, &body)
}

pub(super) fn read_root() -> Vec<u8> {
    frame(OpCode::GetData, &path_watch("/", false))
}
