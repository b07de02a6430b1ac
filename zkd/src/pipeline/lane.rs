//! Per-connection state that the connection's task and the driver share: the queue of pending
//! requests and the output buffer.
//!
//! # Response order
//!
//! When the leader completes the first queued request, the connection responds to it and then to
//! the following reads, up to the next request that still waits for the leader.
//!
//! These responses are produced about [`OUTPUT_STEP`] bytes at a time; the rest stay queued until
//! the client has read the output. Otherwise a few small requests for large znodes could exhaust
//! the server's memory. Before the session's next transaction or `sync` request completes, the
//! driver flushes the remaining ones ([`ConnectionState::respond_ready`]). Otherwise a read could
//! show a write that the client sent after it.
//!
//! # Matching transactions to requests
//!
//! A transaction names only its session and the client's xid. That is ambiguous after a reconnect:
//! clients restart xids on each connection, and requests from an earlier connection, possibly on
//! another server, may still be in flight. Matching by xid alone could report an old write's result
//! for a new write.
//!
//! A connection that takes over a session therefore starts with an internal `sync` request
//! ([`PendingRequest::Attaching`]). When it completes, all earlier requests of the session have
//! been validated and committed. Until then, no transaction is matched to a request, and reads wait
//! so that the session sees its earlier writes. Afterwards only this connection's requests can
//! succeed: the leader rejects those of other connections with `SessionMoved`.

mod gap;

use std::collections::VecDeque;
use std::net::IpAddr;
use std::sync::Arc;

use bytes::Bytes;

use self::gap::Gap;
use super::connection::Fault;
use super::load::{LaneLoad, Load};
use super::read::{Question, Reads, is_read};
use super::reply::{self, Frame};
use super::server::Tally;
use super::stats::{ConnectionStats, Latency};
use super::throttle::Waits;
use super::{Origin, Request, SYNC_ROOT};
use crate::auth::sasl::Exchange;
use crate::auth::{self, Ids};
use crate::error::ErrorCode;
use crate::ids::{ConnId, SessionId, Xid, Zxid};
use crate::jute::{Reader, Writer};
use crate::planted::{self, Planted};
use crate::record::opcode::OpCode;
use crate::record::txn::{TxnHeader, TxnRecord};
use crate::time::Instant;
use crate::tree::{Applied, DataTree};

/// Number of pending requests at which the server stops reading from a connection.
const LANE_MAX: usize = 4096;
/// Size in bytes of buffered output at which a connection stops producing responses, until the
/// client has read them and other connections have run.
pub(super) const OUTPUT_STEP: usize = 256 << 10;

/// Lifecycle phase of a connection.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Phase {
    /// The first frame has not arrived completely.
    Fresh,
    /// The session is being created or revalidated. Nothing is sent to the client until that is
    /// done.
    Waiting {
        /// Whether the client is resuming an existing session.
        reattach: bool,
        /// Whether the connect request had the `readOnly` byte, so that the response must have it
        /// too.
        says_read_only: bool,
    },
    /// Requests are served.
    Serving,
    /// Serving is paused until the Kerberos token in the request with this xid has been verified.
    Proving(Xid),
    /// Further input is ignored. The connection closes when no request is pending.
    Over,
}

/// Whether a session is global or local.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Scope {
    /// The whole ensemble knows the session.
    Global,
    /// Only this server knows the session.
    Local,
    /// The createSession transaction that makes the session global is in flight.
    Upgrading,
}

/// Mutable state of a connection, shared by its task and the driver.
pub(super) struct Lane {
    pub(super) phase: Phase,
    pub(super) session: SessionId,
    pub(super) timeout_ms: i32,
    /// Whether a server without a quorum serves the connection. The session is then local, and
    /// writes are rejected.
    pub(super) read_only: bool,
    pub(super) scope: Scope,
    pub(super) ids: Ids,
    pub(super) sasl: Exchange,
    /// Encoded responses and watch events that the connection's task has not taken yet.
    pub(super) out: Vec<u8>,
    /// Requests without a response, oldest first. The first one [waits for the
    /// leader](PendingRequest::serial), unless its [response is ready](Self::has_ready_response).
    pending: VecDeque<Pending>,
    /// Total size in bytes of the requests in `pending`.
    asked: usize,
    /// Total size in bytes of the large requests in `pending`.
    large: usize,
    /// Body size in bytes above which a request is large (`largeRequestThreshold`).
    pub(super) large_from: usize,
    /// Set while requests are throttled by `request_throttle_max_requests`.
    pub(super) waits: Option<Waits>,
    /// Bytes that the connection's task buffers: unprocessed input and unsent output.
    pub(super) driven: usize,
    /// The usage last reported to the server's [`OutstandingTracker`].
    pub(super) counted: LaneLoad,
    /// Serial number for the next request that is sent to the leader, including internal `sync`
    /// requests.
    next_serial: u64,
    /// Serial numbers of the `sync` requests in flight. They complete in this order.
    syncs: VecDeque<u64>,
    /// Whether a `SessionMoved` transaction matched the first pending request. It may belong to
    /// another connection, so an internal `sync` request must be sent to find out.
    doubt: bool,
    /// Set while the connection waits for the next leader.
    gap: Option<Gap>,
    /// Whether the requests in flight were lost in a failover and must be sent to the new leader.
    asks_again: bool,
    /// Requests with a lower serial number have been sent a second time.
    resent_below: u64,
    /// Whether the session's latest move was to another server.
    is_left: bool,
    /// Whether further requests have arrived and are blocked by `globalOutstandingLimit`.
    pub(super) held: bool,
    /// The waker was called and the output has not been taken since.
    woken: bool,
    pub(super) received: u64,
    pub(super) sent: u64,
    last: Option<Last>,
    latency: Latency,
    /// Why the server closed the connection. Cleared when it is logged.
    pub(super) fault: Option<Fault>,
    /// Whether the connection has been granted a time slice for large responses.
    pub(super) has_turn: bool,
    /// Whether the connection was aborted. Nothing more is sent, not even encoded output.
    pub(super) given_up: bool,
    /// Time at which the handshake completed.
    pub(super) served_since: Instant,
}

/// Statistics about a connection's most recent response.
#[derive(Clone, Copy)]
struct Last {
    op: i32,
    xid: Xid,
    zxid: Zxid,
    at: Instant,
    latency_ms: u64,
}

/// Request whose response has not been encoded yet.
pub(super) enum Pending {
    /// The internal `sync` request after a reconnect. Until it completes, requests of the session's
    /// earlier connections may still be in flight.
    Attaching { serial: u64 },
    /// A write or `sync` request that waits for the leader.
    Submitted {
        serial: u64,
        xid: Xid,
        op: OpCode,
        /// The request body, kept for resending and for the response to a `sync` request.
        echo: Bytes,
        ids: Ids,
        received: Instant,
    },
    /// A read that waits for earlier requests, or a long setWatches that is processed in steps.
    Read {
        xid: Xid,
        op: OpCode,
        body: Bytes,
        ids: Ids,
        received: Instant,
    },
    /// A response that is already known and waits for earlier requests.
    Known { xid: Xid, op: i32, answer: Answer },
}

impl Pending {
    /// Returns the serial number if the request waits for the leader.
    fn serial(&self) -> Option<u64> {
        match self {
            Self::Attaching { serial } | Self::Submitted { serial, .. } => Some(*serial),
            Self::Read { .. } | Self::Known { .. } => None,
        }
    }

    /// Returns the size of the request body in bytes.
    fn bytes(&self) -> usize {
        match self {
            Self::Submitted { echo, .. } => echo.len(),
            Self::Read { body, .. } => body.len(),
            Self::Attaching { .. } | Self::Known { .. } => 0,
        }
    }
}

/// Response that needs no access to the data tree, except possibly for its last zxid.
pub(super) struct Answer {
    /// The zxid for the response header. `None` means the last processed zxid at the time of
    /// encoding.
    pub(super) zxid: Option<Zxid>,
    pub(super) err: ErrorCode,
    /// The response body: a SASL token or the results of a rejected multi. Otherwise empty.
    pub(super) body: Bytes,
}

impl Answer {
    pub(super) fn new(zxid: Option<Zxid>, err: ErrorCode) -> Self {
        Self {
            zxid,
            err,
            body: Bytes::new(),
        }
    }
}

/// Returns true if the transaction with `header` completes the request `front`.
///
/// A closeSession request matches any closeSession transaction, regardless of xid. A session closes
/// only once, and the transaction may come from its expiry instead.
fn is_answered_by(front: Option<&Pending>, header: &TxnHeader) -> bool {
    let Some(Pending::Submitted { xid, op, .. }) = front else {
        return false;
    };
    match op {
        OpCode::Sync => false,
        OpCode::CloseSession => header.kind == op.code(),
        _ => *xid == header.cxid && header.kind != OpCode::CloseSession.code(),
    }
}

impl Lane {
    /// Creates the state of a newly accepted connection.
    pub(super) fn new(ids: Ids) -> Self {
        Self {
            phase: Phase::Fresh,
            session: SessionId::NONE,
            timeout_ms: 0,
            read_only: false,
            scope: Scope::Global,
            ids,
            sasl: Exchange::default(),
            out: Vec::new(),
            pending: VecDeque::new(),
            asked: 0,
            large: 0,
            large_from: usize::MAX,
            waits: None,
            driven: 0,
            counted: LaneLoad::default(),
            next_serial: 0,
            syncs: VecDeque::new(),
            doubt: false,
            gap: None,
            asks_again: false,
            resent_below: 0,
            is_left: false,
            held: false,
            woken: false,
            received: 0,
            sent: 0,
            last: None,
            latency: Latency::default(),
            fault: None,
            has_turn: false,
            given_up: false,
            served_since: Instant::default(),
        }
    }

    /// Moves the output that may be sent to the end of `out`. Returns true if no more output will
    /// follow.
    pub(super) fn take_output(&mut self, out: &mut Vec<u8>) -> bool {
        self.woken = false;
        if let Some(gap) = &mut self.gap {
            gap.take_output(&mut self.out, out);
        } else if out.is_empty() {
            std::mem::swap(out, &mut self.out);
        } else {
            out.append(&mut self.out);
        }
        self.is_done()
    }

    /// Returns the statistics that the `cons` command reports.
    pub(super) fn stats(
        &self,
        id: ConnId,
        peer: IpAddr,
        established: Instant,
        last_touch: Instant,
    ) -> ConnectionStats {
        ConnectionStats {
            id,
            peer,
            session: self.session,
            timeout_ms: self.timeout_ms,
            established,
            last_touch: last_touch.max(established),
            received: self.received,
            sent: self.sent,
            queued: self.pending.len(),
            last_op: self.last.map(|last| last.op),
            last_cxid: self.last.map_or(Xid(0), |last| last.xid),
            last_zxid: self.last.map_or(Zxid::NONE, |last| last.zxid),
            last_response: self.last.map_or(established, |last| last.at),
            last_latency_ms: self.last.map_or(0, |last| last.latency_ms),
            latency: self.latency,
        }
    }

    /// Resets the connection's statistics.
    pub(super) fn reset_stats(&mut self) {
        self.received = 0;
        self.sent = 0;
        self.last = None;
        self.latency = Latency::default();
    }

    /// Returns true if only the `sync` request that follows a reconnect is pending.
    pub(super) fn is_only_attaching(&self) -> bool {
        self.pending.len() == 1 && matches!(self.pending[0], Pending::Attaching { .. })
    }

    pub(super) fn is_upgrading(&self) -> bool {
        self.scope == Scope::Upgrading
    }

    /// Returns true if no request is pending, so that a read can be served immediately.
    pub(super) fn is_idle(&self) -> bool {
        self.pending.is_empty()
            || planted::is(Planted::ReadsDoNotWait)
                && matches!(self.pending.front(), Some(Pending::Attaching { .. }))
    }

    /// Appends a request to the queue.
    pub(super) fn push(&mut self, next: Pending) {
        self.add_asked(next.bytes());
        self.pending.push_back(next);
    }

    fn pop(&mut self) -> Option<Pending> {
        let front = self.pending.pop_front()?;
        let bytes = front.bytes();
        self.asked -= bytes;
        if bytes > self.large_from {
            self.large -= bytes;
        }
        Some(front)
    }

    fn add_asked(&mut self, bytes: usize) {
        self.asked += bytes;
        if bytes > self.large_from {
            self.large += bytes;
        }
    }

    /// Returns true if the first queued request does not wait for the leader, so that its response
    /// only needs space in the output buffer.
    pub(super) fn owes(&self) -> bool {
        self.pending
            .front()
            .is_some_and(|next| next.serial().is_none())
    }

    /// Encodes the connect response. `session` is [`SessionId::NONE`] if the session has expired,
    /// which also closes the connection.
    pub(super) fn connected(&mut self, session: SessionId, says_read_only: bool, now: Instant) {
        let (timeout_ms, password) = if session == SessionId::NONE {
            (0, [0; 16])
        } else {
            (self.timeout_ms, auth::session_password(session))
        };
        let read_only = says_read_only.then_some(self.read_only);
        reply::connect_response(&mut self.out, session, timeout_ms, &password, read_only);
        self.sent += 1;
        self.phase = if session == SessionId::NONE {
            Phase::Over
        } else {
            Phase::Serving
        };
        self.served_since = now;
    }

    /// Returns true if no more output will be produced.
    ///
    /// This is false while a closeSession request is in flight, so the connection still receives
    /// watch events. Otherwise a remaining response could show a change whose event was never sent.
    pub(super) fn is_done(&self) -> bool {
        self.phase == Phase::Over && self.pending.is_empty()
    }

    /// Appends a watch event.
    pub(super) fn event(&mut self, write: impl FnOnce(&mut Vec<u8>)) {
        write(&mut self.out);
        self.sent += 1;
    }

    /// Handles an applied transaction of this session. If it completes the first pending request,
    /// responds to that request and to the reads queued after it.
    ///
    /// Returns true if the transaction matched, so that the connection's task must be woken.
    pub(super) fn txn_applied(
        &mut self,
        reads: &Reads<'_>,
        record: &TxnRecord,
        applied: &Applied,
        now: Instant,
        tally: &mut Tally<'_>,
    ) -> bool {
        let header = &record.header;
        if !is_answered_by(self.pending.front(), header) {
            return false;
        }
        // `SessionMoved` is never sent to the client. The transaction may belong to an older
        // connection that used the same xid, so keep the request and check with a `sync` request.
        // If the request is still pending when that completes, the connection closes.
        if applied.err == ErrorCode::SessionMoved {
            if planted::is(Planted::MovedClosesNew) {
                self.shut();
            }
            self.doubt = true;
            return true;
        }
        let Some(Pending::Submitted {
            xid, op, received, ..
        }) = self.pop()
        else {
            return false;
        };
        if op == OpCode::Reconfig {
            reply::reconfig_reply(&mut self.out, xid, record, applied);
        } else {
            reply::write_reply(&mut self.out, xid, header.zxid, op, applied);
        }
        self.note(op.code(), xid, header.zxid, received, now, tally);
        if applied.err == ErrorCode::Ok {
            tally.metrics.operations.see(op);
        }
        let before = tally.waited_reads;
        self.run(reads, OUTPUT_STEP, now, tally);
        let released = tally.waited_reads - before;
        if released > 0 {
            tally
                .metrics
                .reads_issued_from_session_queue
                .record(released);
        }
        true
    }

    /// Handles the completion of the oldest `sync` request. Returns true if a request left the
    /// queue.
    pub(super) fn sync_done(
        &mut self,
        reads: &Reads<'_>,
        now: Instant,
        tally: &mut Tally<'_>,
    ) -> bool {
        let Some(synced) = self.syncs.pop_front() else {
            return false;
        };
        let front = self.pending.front().and_then(Pending::serial);
        let synced = match front {
            Some(front) if planted::is(Planted::SyncByNumber) => front,
            _ => synced,
        };
        if front.is_some_and(|serial| serial < synced) {
            // An earlier write is still pending although a later `sync` request has completed. The
            // leader therefore rejected it: the session has moved to another server.
            self.shut();
            return true;
        }
        if front != Some(synced) {
            return false;
        }
        let Some(Pending::Submitted {
            xid,
            echo,
            received,
            ..
        }) = self.pop()
        else {
            self.run(reads, OUTPUT_STEP, now, tally);
            return true;
        };
        let zxid = reads.tree.last_processed_zxid();
        let path = Reader::new(&echo).opt_string("path");
        let frame = Frame::open(&mut self.out, xid, zxid);
        Writer::new(&mut self.out).opt_string(path.unwrap_or_default().as_deref());
        frame.close(&mut self.out);
        self.note(OpCode::Sync.code(), xid, zxid, received, now, tally);
        tally.metrics.operations.see(OpCode::Sync);
        self.run(reads, OUTPUT_STEP, now, tally);
        true
    }

    /// Responds to queued requests, up to the first one that waits for the leader or until `max`
    /// bytes are buffered. Also returns after one step of a long setWatches.
    pub(super) fn run(
        &mut self,
        reads: &Reads<'_>,
        max: usize,
        now: Instant,
        tally: &mut Tally<'_>,
    ) {
        while self.owes() && self.out.len() < max {
            match self.pop() {
                Some(Pending::Read {
                    xid,
                    op,
                    body,
                    ids,
                    received,
                }) => {
                    let question = Question {
                        session: self.session,
                        ids: &ids,
                        xid,
                        op,
                        body: &body,
                    };
                    if let Some((events, rest)) = reads.begin(&question, &mut self.out) {
                        self.sent += events;
                        tally.sent += events;
                        self.add_asked(rest.len());
                        self.pending.push_front(Pending::Read {
                            xid,
                            op,
                            body: rest.into(),
                            ids,
                            received,
                        });
                        return;
                    }
                    let frames = reads.answer(&question, &mut self.out);
                    self.sent += frames - 1;
                    tally.sent += frames - 1;
                    let zxid = reads.tree.last_processed_zxid();
                    self.note(op.code(), xid, zxid, received, now, tally);
                    tally.metrics.operations.see(op);
                }
                Some(Pending::Known { xid, op, answer }) => {
                    self.answer(reads.tree, xid, op, answer, now);
                    tally.sent += 1;
                }
                Some(Pending::Submitted { .. } | Pending::Attaching { .. }) | None => {}
            }
        }
    }

    pub(super) fn answer(
        &mut self,
        tree: &DataTree,
        xid: Xid,
        op: i32,
        answer: Answer,
        now: Instant,
    ) {
        let zxid = answer.zxid.unwrap_or(tree.last_processed_zxid());
        reply::with_body(&mut self.out, xid, zxid, answer.err, &answer.body);
        self.answered(op, xid, zxid, 0, now);
    }

    /// Records the response to a queued request in the connection's and the server's statistics.
    fn note(
        &mut self,
        op: i32,
        xid: Xid,
        zxid: Zxid,
        received: Instant,
        now: Instant,
        tally: &mut Tally<'_>,
    ) {
        let took = now.ms_since(received);
        self.answered(op, xid, zxid, took, now);
        tally.sent += 1;
        tally.latency.add(took, 1);
        if OpCode::from_code(op).is_some_and(is_read) {
            tally.waited_reads += 1;
            tally.metrics.readlatency.record_us(took * 1000);
        } else {
            tally.writes += 1;
            tally.metrics.updatelatency.record_us(took * 1000);
        }
    }

    pub(super) fn answered(&mut self, op: i32, xid: Xid, zxid: Zxid, latency_ms: u64, at: Instant) {
        self.sent += 1;
        self.latency.add(latency_ms, 1);
        self.last = Some(Last {
            op,
            xid,
            zxid,
            at,
            latency_ms,
        });
    }

    /// Queues a request that is being sent to the leader.
    pub(super) fn submitted(&mut self, xid: Xid, op: OpCode, payload: &Bytes, received: Instant) {
        let serial = self.number();

        if op == OpCode::Sync {
            self.syncs.push_back(serial);
        }

        self.push(Pending::Submitted {
            serial,
            xid,
            op,
            echo: payload.clone(),
            ids: Arc::clone(&self.ids),
            received,
        });
    }

    /// Starts taking over a session from another connection. Returns the internal `sync` request
    /// for which all further requests wait.
    pub(super) fn attach(&mut self, conn: ConnId) -> Request {
        let serial = self.next_serial;
        if !planted::is(Planted::AnswerByNumber) && !planted::is(Planted::SyncByNumber) {
            self.push(Pending::Attaching { serial });
        }
        self.sync(conn)
    }

    /// Returns the request that creates the session in the ensemble.
    pub(super) fn create_session(&self, conn: ConnId) -> Request {
        Request {
            session: self.session,
            cxid: Xid(0),
            op: OpCode::CreateSession,
            payload: self.timeout_ms.to_be_bytes().to_vec().into(),
            ids: Arc::clone(&self.ids),
            origin: Origin::Local(conn),
        }
    }

    /// Registers and returns an internal `sync` request, for which the client gets no response.
    pub(super) fn sync(&mut self, conn: ConnId) -> Request {
        let serial = self.number();
        self.syncs.push_back(serial);
        Request {
            session: self.session,
            cxid: Xid(0),
            op: OpCode::Sync,
            payload: Bytes::from_static(SYNC_ROOT),
            ids: Arc::clone(&self.ids),
            origin: Origin::Local(conn),
        }
    }

    fn number(&mut self) -> u64 {
        self.next_serial += 1;
        self.next_serial - 1
    }

    /// Drops the pending requests and ignores further input. Encoded output is still sent, except
    /// what was held back during failover.
    pub(super) fn shut(&mut self) {
        self.forget_gap();
        self.phase = Phase::Over;
        self.pending.clear();
        self.asked = 0;
        self.large = 0;
        self.held = false;
    }

    /// Closes the connection like [`Self::shut_down`], and also discards the encoded output to free
    /// its memory.
    pub(super) fn give_up(&mut self, fault: Fault) {
        self.shut();
        self.out = Vec::new();
        self.driven = 0;
        self.fault = Some(fault);
        self.given_up = true;
    }

    /// Marks the connection as woken. Returns false if it already was, so that one wake-up covers
    /// all new output.
    pub(super) fn needs_wake(&mut self) -> bool {
        !std::mem::replace(&mut self.woken, true)
    }

    pub(super) fn load(&self) -> LaneLoad {
        LaneLoad {
            pending: self.pending.len(),
            held: self.held,
            owes: self.owes(),
            asked: self.asked,
            kept: self.asked + self.out.len() + self.driven,
            large: self.large,
        }
    }

    /// Reports changes in this connection's usage to the server-wide counters.
    #[inline]
    pub(super) fn count(&mut self, load: &Load) {
        let now = self.load();
        if now.is_none() && self.counted.is_none() {
            return; // Fast path, taken by every small read.
        }
        load.change(self.counted, now);
        self.counted = now;
    }

    /// Returns true if the server must stop reading from the connection, because its request queue
    /// or its output buffer is full.
    pub(super) fn is_full(&self) -> bool {
        self.pending.len() >= LANE_MAX || self.out.len() >= OUTPUT_STEP
    }

    /// Returns true if the connection has pending requests or buffered output.
    pub(super) fn is_busy(&self) -> bool {
        !self.pending.is_empty() || !self.out.is_empty()
    }
}
