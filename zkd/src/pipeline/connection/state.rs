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

mod failover;

use std::collections::VecDeque;
use std::net::IpAddr;
use std::sync::Arc;

use bytes::Bytes;

use self::failover::FailoverHold;
use super::CloseReason;
use crate::auth::sasl::Exchange;
use crate::auth::{self, Ids};
use crate::error::ErrorCode;
use crate::ids::{ConnId, SessionId, Xid, Zxid};
use crate::jute::{Reader, Writer};
use crate::pipeline::admission::outstanding::{ConnectionUsage, OutstandingTracker};
use crate::pipeline::admission::throttle::ThrottleEntry;
use crate::pipeline::read::{ReadContext, ReadRequest, is_read};
use crate::pipeline::reply::{self, Frame};
use crate::pipeline::server::BatchStats;
use crate::pipeline::stats::{ConnectionStats, Latency};
use crate::pipeline::{Origin, Request, SYNC_ROOT};
use crate::planted::{self, Planted};
use crate::record::opcode::OpCode;
use crate::record::txn::{TxnHeader, TxnRecord};
use crate::time::Instant;
use crate::tree::{DataTree, TxnResult};

/// Number of pending requests at which the server stops reading from a connection.
const PENDING_MAX: usize = 4096;
/// Size in bytes of buffered output at which a connection stops producing responses, until the
/// client has read them and other connections have run.
pub(crate) const OUTPUT_STEP: usize = 256 << 10;

/// Lifecycle phase of a connection.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum ConnectionPhase {
    /// The first frame has not arrived completely.
    Accepted,
    /// The session is being created or revalidated. Nothing is sent to the client until that is
    /// done.
    Handshaking {
        /// Whether the client is resuming an existing session.
        reattach: bool,
        /// Whether the connect request had the `readOnly` byte, so that the response must have it
        /// too.
        has_read_only: bool,
    },
    /// Requests are served.
    Serving,
    /// Serving is paused until the Kerberos token in the request with this xid has been verified.
    Verifying(Xid),
    /// Further input is ignored. The connection closes when no request is pending.
    Closing,
}

/// Whether a session is global or local.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum SessionScope {
    /// The whole ensemble knows the session.
    Global,
    /// Only this server knows the session.
    Local,
    /// The createSession transaction that makes the session global is in flight.
    Upgrading,
}

/// Mutable state of a connection, shared by its task and the driver.
pub(crate) struct ConnectionState {
    pub(crate) phase: ConnectionPhase,
    pub(crate) session: SessionId,
    pub(crate) timeout_ms: i32,
    /// Whether a server without a quorum serves the connection. The session is then local, and
    /// writes are rejected.
    pub(crate) read_only: bool,
    pub(crate) scope: SessionScope,
    pub(crate) ids: Ids,
    pub(crate) sasl: Exchange,
    /// Encoded responses and watch events that the connection's task has not taken yet.
    pub(crate) out: Vec<u8>,
    /// Requests without a response, oldest first. The first one [waits for the
    /// leader](PendingRequest::serial), unless its [response is ready](Self::has_ready_response).
    pending: VecDeque<PendingRequest>,
    /// Total size in bytes of the requests in `pending`.
    request_bytes: usize,
    /// Total size in bytes of the large requests in `pending`.
    large_bytes: usize,
    /// Body size in bytes above which a request is large (`largeRequestThreshold`).
    pub(crate) large_threshold: usize,
    /// Set while requests are throttled by `request_throttle_max_requests`.
    pub(crate) throttled: Option<ThrottleEntry>,
    /// Bytes that the connection's task buffers: unprocessed input and unsent output.
    pub(crate) task_bytes: usize,
    /// The usage last reported to the server's [`OutstandingTracker`].
    pub(crate) reported: ConnectionUsage,
    /// Serial number for the next request that is sent to the leader, including internal `sync`
    /// requests.
    next_serial: u64,
    /// Serial numbers of the `sync` requests in flight. They complete in this order.
    syncs: VecDeque<u64>,
    /// Whether a `SessionMoved` transaction matched the first pending request. It may belong to
    /// another connection, so an internal `sync` request must be sent to find out.
    needs_move_check: bool,
    /// Set while the connection waits for the next leader.
    failover: Option<FailoverHold>,
    /// Whether the requests in flight were lost in a failover and must be sent to the new leader.
    needs_resend: bool,
    /// Requests with a lower serial number have been sent a second time.
    resent_below: u64,
    /// Whether the session's latest move was to another server.
    has_moved_away: bool,
    /// Whether further requests have arrived and are blocked by `globalOutstandingLimit`.
    pub(crate) is_blocked: bool,
    /// The waker was called and the output has not been taken since.
    woken: bool,
    pub(crate) received: u64,
    pub(crate) sent: u64,
    last_response: Option<LastResponse>,
    latency: Latency,
    /// Why the server closed the connection. Cleared when it is logged.
    pub(crate) close_reason: Option<CloseReason>,
    /// Whether the connection has been granted a time slice for large responses.
    pub(crate) has_slice: bool,
    /// Whether the connection was aborted. Nothing more is sent, not even encoded output.
    pub(crate) is_aborted: bool,
    /// Time at which the handshake completed.
    pub(crate) served_since: Instant,
}

/// Statistics about a connection's most recent response.
#[derive(Clone, Copy)]
struct LastResponse {
    op: i32,
    xid: Xid,
    zxid: Zxid,
    at: Instant,
    latency_ms: u64,
}

/// Request whose response has not been encoded yet.
pub(crate) enum PendingRequest {
    /// The internal `sync` request after a reconnect. Until it completes, requests of the session's
    /// earlier connections may still be in flight.
    Attaching { serial: u64 },
    /// A write or `sync` request that waits for the leader.
    Submitted {
        serial: u64,
        xid: Xid,
        op: OpCode,
        /// The request body, kept for resending and for the response to a `sync` request.
        request_body: Bytes,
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
    Prepared {
        xid: Xid,
        op: i32,
        response: PreparedResponse,
    },
}

impl PendingRequest {
    /// Returns the serial number if the request waits for the leader.
    fn serial(&self) -> Option<u64> {
        match self {
            Self::Attaching { serial } | Self::Submitted { serial, .. } => Some(*serial),
            Self::Read { .. } | Self::Prepared { .. } => None,
        }
    }

    /// Returns the size of the request body in bytes.
    fn bytes(&self) -> usize {
        match self {
            Self::Submitted {
                request_body: echo, ..
            } => echo.len(),
            Self::Read { body, .. } => body.len(),
            Self::Attaching { .. } | Self::Prepared { .. } => 0,
        }
    }
}

/// Response that needs no access to the data tree, except possibly for its last zxid.
pub(crate) struct PreparedResponse {
    /// The zxid for the response header. `None` means the last processed zxid at the time of
    /// encoding.
    pub(crate) zxid: Option<Zxid>,
    pub(crate) err: ErrorCode,
    /// The response body: a SASL token or the results of a rejected multi. Otherwise empty.
    pub(crate) body: Bytes,
}

impl PreparedResponse {
    pub(crate) fn new(zxid: Option<Zxid>, err: ErrorCode) -> Self {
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
fn is_completed_by(front: Option<&PendingRequest>, header: &TxnHeader) -> bool {
    let Some(PendingRequest::Submitted { xid, op, .. }) = front else {
        return false;
    };
    match op {
        OpCode::Sync => false,
        OpCode::CloseSession => header.kind == op.code(),
        _ => *xid == header.cxid && header.kind != OpCode::CloseSession.code(),
    }
}

impl ConnectionState {
    /// Creates the state of a newly accepted connection.
    pub(crate) fn new(ids: Ids) -> Self {
        Self {
            phase: ConnectionPhase::Accepted,
            session: SessionId::NONE,
            timeout_ms: 0,
            read_only: false,
            scope: SessionScope::Global,
            ids,
            sasl: Exchange::default(),
            out: Vec::new(),
            pending: VecDeque::new(),
            request_bytes: 0,
            large_bytes: 0,
            large_threshold: usize::MAX,
            throttled: None,
            task_bytes: 0,
            reported: ConnectionUsage::default(),
            next_serial: 0,
            syncs: VecDeque::new(),
            needs_move_check: false,
            failover: None,
            needs_resend: false,
            resent_below: 0,
            has_moved_away: false,
            is_blocked: false,
            woken: false,
            received: 0,
            sent: 0,
            last_response: None,
            latency: Latency::default(),
            close_reason: None,
            has_slice: false,
            is_aborted: false,
            served_since: Instant::default(),
        }
    }

    /// Moves the output that may be sent to the end of `out`. Returns true if no more output will
    /// follow.
    pub(crate) fn take_output(&mut self, out: &mut Vec<u8>) -> bool {
        self.woken = false;
        if let Some(failover) = &mut self.failover {
            failover.take_output(&mut self.out, out);
        } else if out.is_empty() {
            std::mem::swap(out, &mut self.out);
        } else {
            out.append(&mut self.out);
        }
        self.is_done()
    }

    /// Returns the statistics that the `cons` command reports.
    pub(crate) fn stats(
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
            last_op: self.last_response.map(|last| last.op),
            last_cxid: self.last_response.map_or(Xid(0), |last| last.xid),
            last_zxid: self.last_response.map_or(Zxid::NONE, |last| last.zxid),
            last_response: self.last_response.map_or(established, |last| last.at),
            last_latency_ms: self.last_response.map_or(0, |last| last.latency_ms),
            latency: self.latency,
        }
    }

    /// Resets the connection's statistics.
    pub(crate) fn reset_stats(&mut self) {
        self.received = 0;
        self.sent = 0;
        self.last_response = None;
        self.latency = Latency::default();
    }

    /// Returns true if only the `sync` request that follows a reconnect is pending.
    pub(crate) fn is_only_attaching(&self) -> bool {
        self.pending.len() == 1 && matches!(self.pending[0], PendingRequest::Attaching { .. })
    }

    pub(crate) fn is_upgrading(&self) -> bool {
        self.scope == SessionScope::Upgrading
    }

    /// Returns true if no request is pending, so that a read can be served immediately.
    pub(crate) fn is_idle(&self) -> bool {
        self.pending.is_empty()
            || planted::is(Planted::ReadsDoNotWait)
                && matches!(self.pending.front(), Some(PendingRequest::Attaching { .. }))
    }

    /// Appends a request to the queue.
    pub(crate) fn push(&mut self, next: PendingRequest) {
        self.add_request_bytes(next.bytes());
        self.pending.push_back(next);
    }

    fn pop(&mut self) -> Option<PendingRequest> {
        let front = self.pending.pop_front()?;
        let bytes = front.bytes();
        self.request_bytes -= bytes;
        if bytes > self.large_threshold {
            self.large_bytes -= bytes;
        }
        Some(front)
    }

    fn add_request_bytes(&mut self, bytes: usize) {
        self.request_bytes += bytes;
        if bytes > self.large_threshold {
            self.large_bytes += bytes;
        }
    }

    /// Returns true if the first queued request does not wait for the leader, so that its response
    /// only needs space in the output buffer.
    pub(crate) fn has_ready_response(&self) -> bool {
        self.pending
            .front()
            .is_some_and(|next| next.serial().is_none())
    }

    /// Encodes the connect response. `session` is [`SessionId::NONE`] if the session has expired,
    /// which also closes the connection.
    pub(crate) fn send_connect_response(
        &mut self,
        session: SessionId,
        has_read_only: bool,
        now: Instant,
    ) {
        let (timeout_ms, password) = if session == SessionId::NONE {
            (0, [0; 16])
        } else {
            (self.timeout_ms, auth::session_password(session))
        };
        let read_only = has_read_only.then_some(self.read_only);
        reply::connect_response(&mut self.out, session, timeout_ms, &password, read_only);
        self.sent += 1;
        self.phase = if session == SessionId::NONE {
            ConnectionPhase::Closing
        } else {
            ConnectionPhase::Serving
        };
        self.served_since = now;
    }

    /// Returns true if no more output will be produced.
    ///
    /// This is false while a closeSession request is in flight, so the connection still receives
    /// watch events. Otherwise a remaining response could show a change whose event was never sent.
    pub(crate) fn is_done(&self) -> bool {
        self.phase == ConnectionPhase::Closing && self.pending.is_empty()
    }

    /// Appends a watch event.
    pub(crate) fn push_event(&mut self, write: impl FnOnce(&mut Vec<u8>)) {
        write(&mut self.out);
        self.sent += 1;
    }

    /// Handles an applied transaction of this session. If it completes the first pending request,
    /// responds to that request and to the reads queued after it.
    ///
    /// Returns true if the transaction matched, so that the connection's task must be woken.
    pub(crate) fn on_txn_applied(
        &mut self,
        read_ctx: &ReadContext<'_>,
        record: &TxnRecord,
        applied: &TxnResult,
        now: Instant,
        stats: &mut BatchStats<'_>,
    ) -> bool {
        let header = &record.header;
        if !is_completed_by(self.pending.front(), header) {
            return false;
        }
        // `SessionMoved` is never sent to the client. The transaction may belong to an older
        // connection that used the same xid, so keep the request and check with a `sync` request.
        // If the request is still pending when that completes, the connection closes.
        if applied.err == ErrorCode::SessionMoved {
            if planted::is(Planted::MovedClosesNew) {
                self.shut_down();
            }
            self.needs_move_check = true;
            return true;
        }
        let Some(PendingRequest::Submitted {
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
        self.record_completion(op.code(), xid, header.zxid, received, now, stats);
        if applied.err == ErrorCode::Ok {
            stats.metrics.operations.record(op);
        }
        let before = stats.queued_reads;
        self.respond_ready(read_ctx, OUTPUT_STEP, now, stats);
        let released = stats.queued_reads - before;
        if released > 0 {
            stats
                .metrics
                .reads_issued_from_session_queue
                .record(released);
        }
        true
    }

    /// Handles the completion of the oldest `sync` request. Returns true if a request left the
    /// queue.
    pub(crate) fn on_sync_done(
        &mut self,
        read_ctx: &ReadContext<'_>,
        now: Instant,
        stats: &mut BatchStats<'_>,
    ) -> bool {
        let Some(synced) = self.syncs.pop_front() else {
            return false;
        };
        let front = self.pending.front().and_then(PendingRequest::serial);
        let synced = match front {
            Some(front) if planted::is(Planted::SyncByNumber) => front,
            _ => synced,
        };
        if front.is_some_and(|serial| serial < synced) {
            // An earlier write is still pending although a later `sync` request has completed. The
            // leader therefore rejected it: the session has moved to another server.
            self.shut_down();
            return true;
        }
        if front != Some(synced) {
            return false;
        }
        let Some(PendingRequest::Submitted {
            xid,
            request_body: echo,
            received,
            ..
        }) = self.pop()
        else {
            self.respond_ready(read_ctx, OUTPUT_STEP, now, stats);
            return true;
        };
        let zxid = read_ctx.tree.last_processed_zxid();
        let path = Reader::new(&echo).opt_string("path");
        let frame = Frame::open(&mut self.out, xid, zxid);
        Writer::new(&mut self.out).opt_string(path.unwrap_or_default().as_deref());
        frame.close(&mut self.out);
        self.record_completion(OpCode::Sync.code(), xid, zxid, received, now, stats);
        stats.metrics.operations.record(OpCode::Sync);
        self.respond_ready(read_ctx, OUTPUT_STEP, now, stats);
        true
    }

    /// Responds to queued requests, up to the first one that waits for the leader or until `max`
    /// bytes are buffered. Also returns after one step of a long setWatches.
    pub(crate) fn respond_ready(
        &mut self,
        read_ctx: &ReadContext<'_>,
        max: usize,
        now: Instant,
        stats: &mut BatchStats<'_>,
    ) {
        while self.has_ready_response() && self.out.len() < max {
            match self.pop() {
                Some(PendingRequest::Read {
                    xid,
                    op,
                    body,
                    ids,
                    received,
                }) => {
                    let request = ReadRequest {
                        session: self.session,
                        ids: &ids,
                        xid,
                        op,
                        body: &body,
                    };
                    if let Some((events, rest)) = read_ctx.process_step(&request, &mut self.out) {
                        self.sent += events;
                        stats.sent += events;
                        self.add_request_bytes(rest.len());
                        self.pending.push_front(PendingRequest::Read {
                            xid,
                            op,
                            body: rest.into(),
                            ids,
                            received,
                        });
                        return;
                    }
                    let frames = read_ctx.respond(&request, &mut self.out);
                    self.sent += frames - 1;
                    stats.sent += frames - 1;
                    let zxid = read_ctx.tree.last_processed_zxid();
                    self.record_completion(op.code(), xid, zxid, received, now, stats);
                    stats.metrics.operations.record(op);
                }
                Some(PendingRequest::Prepared {
                    xid,
                    op,
                    response: answer,
                }) => {
                    self.send_prepared(read_ctx.tree, xid, op, answer, now);
                    stats.sent += 1;
                }
                Some(PendingRequest::Submitted { .. } | PendingRequest::Attaching { .. })
                | None => {}
            }
        }
    }

    pub(crate) fn send_prepared(
        &mut self,
        tree: &DataTree,
        xid: Xid,
        op: i32,
        response: PreparedResponse,
        now: Instant,
    ) {
        let zxid = response.zxid.unwrap_or(tree.last_processed_zxid());
        reply::with_body(&mut self.out, xid, zxid, response.err, &response.body);
        self.record_response(op, xid, zxid, 0, now);
    }

    /// Records the response to a queued request in the connection's and the server's statistics.
    fn record_completion(
        &mut self,
        op: i32,
        xid: Xid,
        zxid: Zxid,
        received: Instant,
        now: Instant,
        stats: &mut BatchStats<'_>,
    ) {
        let latency_ms = now.ms_since(received);
        self.record_response(op, xid, zxid, latency_ms, now);
        stats.sent += 1;
        stats.latency.add(latency_ms, 1);
        if OpCode::from_code(op).is_some_and(is_read) {
            stats.queued_reads += 1;
            stats.metrics.readlatency.record_us(latency_ms * 1000);
        } else {
            stats.writes += 1;
            stats.metrics.updatelatency.record_us(latency_ms * 1000);
        }
    }

    pub(crate) fn record_response(
        &mut self,
        op: i32,
        xid: Xid,
        zxid: Zxid,
        latency_ms: u64,
        at: Instant,
    ) {
        self.sent += 1;
        self.latency.add(latency_ms, 1);
        self.last_response = Some(LastResponse {
            op,
            xid,
            zxid,
            at,
            latency_ms,
        });
    }

    /// Queues a request that is being sent to the leader.
    pub(crate) fn push_submitted(
        &mut self,
        xid: Xid,
        op: OpCode,
        payload: &Bytes,
        received: Instant,
    ) {
        let serial = self.take_serial();

        if op == OpCode::Sync {
            self.syncs.push_back(serial);
        }

        self.push(PendingRequest::Submitted {
            serial,
            xid,
            op,
            request_body: payload.clone(),
            ids: Arc::clone(&self.ids),
            received,
        });
    }

    /// Starts taking over a session from another connection. Returns the internal `sync` request
    /// for which all further requests wait.
    pub(crate) fn attach(&mut self, conn: ConnId) -> Request {
        let serial = self.next_serial;
        if !planted::is(Planted::AnswerByNumber) && !planted::is(Planted::SyncByNumber) {
            self.push(PendingRequest::Attaching { serial });
        }
        self.internal_sync(conn)
    }

    /// Returns the request that creates the session in the ensemble.
    pub(crate) fn create_session(&self, conn: ConnId) -> Request {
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
    pub(crate) fn internal_sync(&mut self, conn: ConnId) -> Request {
        let serial = self.take_serial();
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

    fn take_serial(&mut self) -> u64 {
        self.next_serial += 1;
        self.next_serial - 1
    }

    /// Drops the pending requests and ignores further input. Encoded output is still sent, except
    /// what was held back during failover.
    pub(crate) fn shut_down(&mut self) {
        self.discard_held_output();
        self.phase = ConnectionPhase::Closing;
        self.pending.clear();
        self.request_bytes = 0;
        self.large_bytes = 0;
        self.is_blocked = false;
    }

    /// Closes the connection like [`Self::shut_down`], and also discards the encoded output to free
    /// its memory.
    pub(crate) fn abort(&mut self, reason: CloseReason) {
        self.shut_down();
        self.out = Vec::new();
        self.task_bytes = 0;
        self.close_reason = Some(reason);
        self.is_aborted = true;
    }

    /// Marks the connection as woken. Returns false if it already was, so that one wake-up covers
    /// all new output.
    pub(crate) fn mark_woken(&mut self) -> bool {
        !std::mem::replace(&mut self.woken, true)
    }

    pub(crate) fn usage(&self) -> ConnectionUsage {
        ConnectionUsage {
            pending: self.pending.len(),
            is_blocked: self.is_blocked,
            has_ready_response: self.has_ready_response(),
            request_bytes: self.request_bytes,
            total_bytes: self.request_bytes + self.out.len() + self.task_bytes,
            large_bytes: self.large_bytes,
        }
    }

    /// Reports changes in this connection's usage to the server-wide counters.
    #[inline]
    pub(crate) fn report_usage(&mut self, load: &OutstandingTracker) {
        let usage = self.usage();
        if usage.is_negligible() && self.reported.is_negligible() {
            return; // Fast path, taken by every small read.
        }
        load.update(self.reported, usage);
        self.reported = usage;
    }

    /// Returns true if the server must stop reading from the connection, because its request queue
    /// or its output buffer is full.
    pub(crate) fn is_full(&self) -> bool {
        self.pending.len() >= PENDING_MAX || self.out.len() >= OUTPUT_STEP
    }

    /// Returns true if the connection has pending requests or buffered output.
    pub(crate) fn is_busy(&self) -> bool {
        !self.pending.is_empty() || !self.out.is_empty()
    }
}
