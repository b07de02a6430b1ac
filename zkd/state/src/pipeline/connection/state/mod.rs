//! Per-connection state that the connection's task and the driver share: the queue of pending
//! requests and the output buffer.
//!
//! # Response order
//!
//! When the leader completes the first queued request, the connection responds to it and then to
//! the following reads, up to the next request that still waits for the leader.
//!
//! These responses are produced about [`OUTPUT_PAUSE_BYTES`] bytes at a time; the rest stay queued
//! until the client has read the output. Otherwise a few small requests for large znodes could
//! exhaust the server's memory. Before the session's next transaction or `sync` request completes,
//! the driver flushes the remaining ones ([`ConnectionState::respond_before_write`]). Otherwise a
//! read could show a write that the client sent after it.
//!
//! # Matching transactions to requests
//!
//! A transaction names only its session and the client's xid. That is ambiguous after a reconnect:
//! clients restart xids on each connection, and requests from an earlier connection, possibly on
//! another server, may still be in flight. Matching by xid alone could report an old write's result
//! for a new write.
//!
//! A connection that takes over a session therefore starts with an internal `sync` request
//! ([`takeover`]). When it completes, all earlier requests of the session have been validated and
//! committed. Until then, no transaction is matched to a request. Afterwards only this connection's
//! requests can succeed: the leader rejects those of other connections with `SessionMoved`.

mod activity;
mod counters;
mod early_ping;
mod failover;
mod keeper;
mod large_read;
mod long_list;
mod queue;
mod session;
mod takeover;

use std::net::IpAddr;
use std::sync::Arc;

use bytes::Bytes;
use zkd_proto::error::ErrorCode;
use zkd_proto::ids::{ConnId, SessionId, Xid, Zxid};
use zkd_proto::jute::{Reader, Writer};
use zkd_proto::log;
use zkd_proto::planted::{self, Planted};
use zkd_proto::record::opcode::OpCode;
use zkd_proto::record::txn::TxnRecordRef;
use zkd_proto::time::Instant;

pub(crate) use self::activity::CompletedRequest;
pub(crate) use self::counters::ConnectionCounters;
use self::failover::FailoverState;
use self::keeper::KeeperUsage;
use self::long_list::LongList;
use self::queue::{PendingQueue, is_completed_by};
pub(crate) use self::queue::{PendingRequest, PreparedResponse};
use self::session::ClientSession;
pub(crate) use self::session::SessionScope;
use self::takeover::Takeover;
use crate::auth::{self, Ids};
use crate::metrics::activity::ConnectionActivity;
use crate::pipeline::admission::budget::ClientBudget;
use crate::pipeline::admission::flow_control::FlowControl;
use crate::pipeline::admission::outstanding::{ConnectionUsage, OutstandingTracker};
use crate::pipeline::close_reason::CloseReason;
use crate::pipeline::keeper::write::write_response;
use crate::pipeline::output::{OUTPUT_PAUSE_BYTES, Output};
use crate::pipeline::read::{ReadContext, ReadRequest, is_read};
use crate::pipeline::reply::{self, OpenReplyFrame};
use crate::pipeline::stats::{BatchStats, ConnectionStats};
use crate::pipeline::{Origin, Request, SYNC_ROOT};
use crate::tree::{DataTree, TxnResult};

/// Number of pending requests at which the server stops reading from a connection.
const PENDING_MAX: usize = 4096;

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
    VerifyingKerberosToken(Xid),
    /// Further input is ignored. The connection closes when no request is pending.
    Closing,
}

/// Mutable state of a connection, shared by its task and the driver.
pub(crate) struct ConnectionState {
    pub(crate) phase: ConnectionPhase,
    /// Why the server closed the connection. Cleared when it is logged.
    pub(crate) close_reason: Option<CloseReason>,
    pub(crate) session: ClientSession,
    /// Requests without a response, oldest first. The first one waits for the
    /// leader, unless its [response is ready](Self::has_ready_response).
    pending: PendingQueue,
    /// Responses and watch events that the connection's task has not taken yet.
    pub(crate) output: Output,
    /// The response that precedes `output`, if it is sent in parts.
    long_list: Option<Box<LongList>>,
    pub(crate) flow: FlowControl,
    failover: FailoverState,
    /// Set until the `sync` request that follows a reconnect has completed.
    takeover: Option<Takeover>,
    pub(crate) keeper: KeeperUsage,
    pub(crate) counters: ConnectionCounters,
    pub(crate) activity: ConnectionActivity,
}

impl ConnectionState {
    /// Creates the state of a newly accepted connection.
    pub(crate) fn new(ids: Ids) -> Self {
        Self {
            phase: ConnectionPhase::Accepted,
            close_reason: None,
            session: ClientSession::new(ids),
            pending: PendingQueue::new(),
            output: Output::default(),
            long_list: None,
            flow: FlowControl::default(),
            failover: FailoverState::default(),
            takeover: None,
            keeper: KeeperUsage::default(),
            counters: ConnectionCounters::default(),
            activity: ConnectionActivity::default(),
        }
    }

    /// Sets the body size in bytes above which a request is large. Call it before the first
    /// request.
    pub(crate) fn set_large_threshold(&mut self, bytes: usize) {
        self.pending.large_threshold = bytes;
    }

    /// Passes the output that may be sent to `take`, which must leave it empty.
    #[inline]
    pub(crate) fn take_output(
        &mut self,
        budget: &Arc<ClientBudget>,
        take: impl FnOnce(&mut Output),
    ) {
        self.flow.is_woken = false;
        let mut released;
        let output = match (&mut self.long_list, &mut self.failover.hold) {
            (Some(list), _) => {
                released = std::mem::take(&mut list.part);
                self.long_list.take_if(|list| list.cursor.is_finished());
                &mut released
            }
            (None, Some(hold)) => {
                released = hold.take_output(&mut self.output);
                &mut released
            }
            (None, None) => &mut self.output,
        };
        self.activity.record_output(output.len());
        output.update_charges(budget);
        take(output);
    }

    /// Returns the statistics that the `cons` command reports.
    pub(crate) fn stats(
        &self,
        id: ConnId,
        peer: IpAddr,
        established: Instant,
        last_touch: Instant,
    ) -> ConnectionStats {
        let last = self.counters.last_response;
        ConnectionStats {
            id,
            peer,
            session: self.session.id,
            timeout_ms: self.session.timeout_ms,
            established,
            last_touch: last_touch.max(established),
            received: self.counters.received,
            sent: self.counters.sent,
            queued: self.pending.len(),
            last_op: last.map(|last| last.op),
            last_cxid: last.map_or(Xid(0), |last| last.xid),
            last_zxid: last.map_or(Zxid::NONE, |last| last.zxid),
            last_response: last.map_or(established, |last| last.at),
            last_latency_ms: last.map_or(0, |last| last.latency_ms),
            latency: self.counters.latency,
        }
    }

    /// Returns when the last response was encoded, which may be the connect response.
    pub(crate) fn last_response_at(&self) -> Instant {
        (self.counters.last_response).map_or(self.session.served_since, |last| last.at)
    }

    pub(crate) fn is_upgrading(&self) -> bool {
        self.session.scope == SessionScope::Upgrading
    }

    /// Returns true if no request is pending, so that a read can be served immediately.
    pub(crate) fn has_no_pending_requests(&self) -> bool {
        self.pending.is_empty()
            || planted::is(Planted::ReadsDoNotWait)
                && matches!(self.pending.front(), Some(PendingRequest::Attaching { .. }))
    }

    /// Appends a request to the queue.
    pub(crate) fn push(&mut self, next: PendingRequest) {
        self.pending.push_back(next);
    }

    /// Returns true if the first queued request does not wait for the leader, so that its response
    /// only needs space in the output buffer.
    pub(crate) fn has_ready_response(&self) -> bool {
        self.pending
            .front()
            .is_some_and(|next| next.serial_if_awaiting_leader().is_none())
    }

    /// Frees the memory of an empty request queue.
    pub(crate) fn shrink_queue(&mut self) {
        self.pending.shrink_if_empty();
    }

    /// Returns true if a request for the leader follows a ready response, which must therefore be
    /// encoded before that request completes.
    pub(crate) fn has_ready_response_before_submitted(&self) -> bool {
        self.has_ready_response() && self.pending.submitted > 0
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
            (self.session.timeout_ms, auth::session_password(session))
        };
        let read_only = has_read_only.then_some(self.session.read_only);
        reply::append_connect_response(
            &mut self.output.bytes,
            session,
            timeout_ms,
            &password,
            read_only,
        );
        self.counters.sent += 1;

        self.phase = if session == SessionId::NONE {
            ConnectionPhase::Closing
        } else {
            log::debug!(target: "session", "Established session {session} with negotiated \
                 timeout {timeout_ms} for client {}", self.activity.address);
            ConnectionPhase::Serving
        };
        self.session.served_since = now;
    }

    /// Returns true if no more output will be produced.
    ///
    /// This is false while a closeSession request is in flight, so the connection still receives
    /// watch events. Otherwise a remaining response could show a change whose event was never sent.
    pub(crate) fn is_output_finished(&self) -> bool {
        self.phase == ConnectionPhase::Closing && self.pending.is_empty()
    }

    /// Handles an applied transaction of this session. If it completes the first pending request,
    /// responds to that request and to the reads queued after it.
    ///
    /// Returns true if the transaction matched, so that the connection's task must be woken.
    pub(crate) fn on_txn_applied(
        &mut self,
        read_ctx: &ReadContext<'_>,
        record: &TxnRecordRef<'_>,
        applied: &TxnResult,
        now: Instant,
        stats: &mut BatchStats<'_>,
    ) -> bool {
        let header = &record.header;
        if self.takeover.is_some() || !is_completed_by(self.pending.front(), header) {
            return false;
        }

        // After a move, the leader rejects this connection's writes. A transaction with any other
        // result belongs to the newer connection, which has used the same xid.
        if self.failover.is_superseded
            && applied.err != ErrorCode::SessionMoved
            && header.kind != OpCode::CloseSession.code()
        {
            self.shut_down();
            return true;
        }

        // `SessionMoved` is never sent to the client. The transaction may belong to an older
        // connection that used the same xid, so keep the request and check with a `sync` request.
        // If the request is still pending when that completes, the connection closes.
        if applied.err == ErrorCode::SessionMoved {
            if planted::is(Planted::MovedClosesNew) {
                self.shut_down();
            }
            self.failover.needs_move_check = true;
            return true;
        }

        let Some(PendingRequest::AwaitingLeader {
            serial,
            xid,
            op,
            request_body,
            received,
            ..
        }) = self.pending.pop_front()
        else {
            return false;
        };

        let is_first = self.output.is_empty();
        let completed = self.begin_response(op, &request_body);
        if op == OpCode::Reconfig {
            reply::reconfig_reply(&mut self.output.bytes, xid, record, applied);
        } else if op == OpCode::Multi
            && let Some(form) = self.keeper.take_write_form(serial)
        {
            let out = &mut self.output.bytes;
            write_response(out, (xid, header.zxid), form, &request_body, applied);
        } else {
            reply::append_txn_reply(&mut self.output.bytes, xid, header.zxid, op, applied);
        }
        self.record_completion(completed, xid, header.zxid, received, now, stats);
        if is_first {
            self.output.reserve_for_batch(1 + self.pending.len());
        }

        stats.write_bytes += request_body.len() as u64;
        activity::record_quota_error(completed, applied, stats.metrics);
        if applied.err == ErrorCode::Ok {
            stats.metrics.operations.record(op);
        }

        let before = stats.queued_reads;
        self.respond_ready(read_ctx, now, stats);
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
        let Some(synced) = self.pending.syncs.pop_front() else {
            return false;
        };
        // The `sync` request of a takeover is the connection's first.
        self.takeover = None;

        let front = self
            .pending
            .front()
            .and_then(PendingRequest::serial_if_awaiting_leader);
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

        let Some(PendingRequest::AwaitingLeader {
            xid,
            request_body,
            received,
            ..
        }) = self.pending.pop_front()
        else {
            self.respond_ready(read_ctx, now, stats);
            return true;
        };

        let zxid = read_ctx.tree.last_processed_zxid();
        let path = Reader::new(&request_body).opt_string("path");
        let completed = self.begin_response(OpCode::Sync, &request_body);
        let frame = OpenReplyFrame::open(&mut self.output.bytes, xid, zxid);
        Writer::new(&mut self.output.bytes).opt_string(path.unwrap_or_default().as_deref());
        frame.close(&mut self.output.bytes);
        self.record_completion(completed, xid, zxid, received, now, stats);
        stats.metrics.operations.record(OpCode::Sync);

        self.respond_ready(read_ctx, now, stats);
        true
    }

    /// Responds to queued requests, until one waits for the leader or is deferred, or the output is
    /// full.
    #[inline]
    pub(crate) fn respond_ready(
        &mut self,
        read_ctx: &ReadContext<'_>,
        now: Instant,
        stats: &mut BatchStats<'_>,
    ) {
        while self.has_ready_response()
            && !self.is_output_full()
            && self.respond_to_next(read_ctx, now, stats)
        {}
    }

    /// Responds to the first queued request, which must be ready. Returns false if it stays queued:
    /// it was deferred, or is a long setWatches with further steps.
    fn respond_to_next(
        &mut self,
        read_ctx: &ReadContext<'_>,
        now: Instant,
        stats: &mut BatchStats<'_>,
    ) -> bool {
        let mut next = self.pending.pop_front().expect("a response is ready");
        let is_done = match next {
            PendingRequest::Read {
                xid,
                op,
                ref mut body,
                ref ids,
                received,
            } => {
                let request = ReadRequest {
                    session: self.session.id,
                    ids,
                    xid,
                    op,
                    body,
                };

                let step = read_ctx.process_set_watches_step(&request, &mut self.output.bytes);
                let (events, is_done) = if let Some((events, rest)) = step {
                    rest.rewrite(body);
                    (events, false)
                } else {
                    let completed = self.begin_response(op, body);
                    let frames = read_ctx.respond(&request, &mut self.output);
                    if frames > 0 {
                        let zxid = read_ctx.tree.last_processed_zxid();
                        self.complete_read(completed, xid, zxid, received, now, stats);
                    }
                    (frames.saturating_sub(1), frames > 0)
                };

                self.counters.sent += events;
                stats.sent += events;
                is_done
            }
            PendingRequest::KeeperRead(ref read) => {
                self.respond_as_keeper(read_ctx, read, now, stats)
            }
            PendingRequest::Prepared { xid, op, response } => {
                self.send_prepared(read_ctx.tree, xid, op, response, now);
                stats.sent += 1;
                return true;
            }
            PendingRequest::AwaitingLeader { .. } | PendingRequest::Attaching { .. } => {
                unreachable!("the request is ready")
            }
        };

        if !is_done {
            self.pending.push_front(next);
        }
        is_done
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
        reply::append_reply_with_body(
            &mut self.output.bytes,
            xid,
            zxid,
            response.err,
            &response.body,
        );
        self.counters.record_response(op, xid, zxid, 0, now);
    }

    /// Records the response to a queued read. A deferred read has taken measurable time since `now`.
    fn complete_read(
        &mut self,
        mut read: CompletedRequest<'_>,
        xid: Xid,
        zxid: Zxid,
        received: Instant,
        mut now: Instant,
        stats: &mut BatchStats<'_>,
    ) {
        self.flow.response_ticket = None;
        read.is_deferred = std::mem::take(&mut self.flow.has_deferred_read);
        if read.is_deferred
            && let Some(clock) = stats.metrics.activity.clock.get()
        {
            now = now.max(clock());
        }
        self.record_completion(read, xid, zxid, received, now, stats);
        stats.metrics.operations.record(read.op);
    }

    /// Records the response to a queued request in the connection's and the server's statistics.
    fn record_completion(
        &mut self,
        request: CompletedRequest<'_>,
        xid: Xid,
        zxid: Zxid,
        received: Instant,
        now: Instant,
        stats: &mut BatchStats<'_>,
    ) {
        self.record_timed(request, zxid, received, stats.metrics, now);
        let latency_ms = now.ms_since(received);
        self.counters
            .record_response(request.op.code(), xid, zxid, latency_ms, now);
        stats.sent += 1;
        stats.latency.add(latency_ms, 1);
        if is_read(request.op) {
            stats.queued_reads += 1;
            stats.metrics.readlatency.record_us(latency_ms * 1000);
        } else {
            stats.add_write(latency_ms);
        }
    }

    /// Queues a request that is being sent to the leader.
    pub(crate) fn push_submitted(
        &mut self,
        xid: Xid,
        op: OpCode,
        payload: &Bytes,
        identity_bytes: usize,
        received: Instant,
    ) {
        let serial = self.pending.take_serial();

        if op == OpCode::Sync {
            self.pending.syncs.push_back(serial);
        } else {
            self.activity.counts_mut(received).writes += 1;
            self.failover.needs_move_check |= self.failover.may_lose_writes;
        }

        self.push(PendingRequest::AwaitingLeader {
            serial,
            xid,
            op,
            request_body: payload.clone(),
            ids: Arc::clone(&self.session.ids),
            identity_bytes: u32::try_from(identity_bytes).unwrap_or(u32::MAX),
            received,
        });
    }

    /// Returns the request that creates the session in the ensemble.
    pub(crate) fn create_session_request(&self, conn: ConnId) -> Request {
        Request {
            session: self.session.id,
            cxid: Xid(0),
            op: OpCode::CreateSession,
            payload: self.session.timeout_ms.to_be_bytes().to_vec().into(),
            ids: Arc::clone(&self.session.ids),
            origin: Origin::Local(conn),
        }
    }

    /// Registers and returns an internal `sync` request, for which the client gets no response.
    pub(crate) fn internal_sync(&mut self, conn: ConnId) -> Request {
        let serial = self.pending.take_serial();
        self.pending.syncs.push_back(serial);
        Request {
            session: self.session.id,
            cxid: Xid(0),
            op: OpCode::Sync,
            payload: Bytes::from_static(SYNC_ROOT),
            ids: Arc::clone(&self.session.ids),
            origin: Origin::Local(conn),
        }
    }

    /// Drops the pending requests and ignores further input. Encoded output is still sent, except
    /// what was held back during failover.
    pub(crate) fn shut_down(&mut self) {
        self.discard_held_output();
        if self.long_list.take().is_some() {
            // Nothing may follow an incomplete frame.
            self.output = Output::default();
        }
        self.phase = ConnectionPhase::Closing;
        self.pending.clear();
        self.flow.response_ticket = None;
        self.flow.is_blocked = false;
    }

    /// Closes the connection like [`Self::shut_down`], and also discards the encoded output to free
    /// its memory.
    pub(crate) fn abort(&mut self, reason: CloseReason) {
        self.shut_down();
        self.output = Output::default();
        self.flow.input_charge = None;
        self.flow.input_idle_since = None;
        self.close_reason = Some(reason);
        self.flow.is_aborted = true;
    }

    /// Marks the connection as woken. Returns false if it already was, so that one wake-up covers
    /// all new output.
    pub(crate) fn mark_woken(&mut self) -> bool {
        !std::mem::replace(&mut self.flow.is_woken, true)
    }

    pub(crate) fn usage(&self) -> ConnectionUsage {
        ConnectionUsage {
            pending: self.pending.len(),
            is_blocked: self.flow.is_blocked,
            has_ready_response: self.has_ready_response(),
            request_bytes: self.pending.bytes(),
            large_bytes: self.pending.large_bytes(),
        }
    }

    /// Reports changes in this connection's usage to the server-wide counters.
    #[inline]
    pub(super) fn report_usage(&mut self, load: &OutstandingTracker) {
        self.output.update_charges(&load.budget);
        let usage = self.usage();
        if usage.is_negligible() && self.flow.reported.is_negligible() {
            return; // Fast path, taken by every small read.
        }
        load.update(self.flow.reported, usage);
        self.flow.reported = usage;
    }

    /// Returns true if the server must stop reading from the connection, because its request queue
    /// or its output buffer is full.
    pub(crate) fn is_queue_or_output_full(&self) -> bool {
        self.pending.len() >= PENDING_MAX || self.is_output_full()
    }

    /// Returns true if no further response is encoded until the output is taken.
    pub(crate) fn is_output_full(&self) -> bool {
        self.output.response_len() >= OUTPUT_PAUSE_BYTES
    }

    /// Returns true if the connection has pending requests or buffered output.
    pub(crate) fn has_requests_or_output(&self) -> bool {
        !self.pending.is_empty() || !self.output.is_empty()
    }
}
