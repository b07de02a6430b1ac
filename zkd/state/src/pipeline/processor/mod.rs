//! Processes a connection's input: decodes requests, serves reads and submits writes.
//!
//! # Ordering
//!
//! - Responses are sent in the order of the requests. Clients match each response to their oldest
//!   pending request and drop the connection if the xids differ. Only the response to a ping can
//!   overtake others, because clients recognize it by its xid.
//! - A read is served immediately, unless an earlier write of the same session is in flight. It is
//!   then queued, and runs after that write is applied and before the session's next write. Running
//!   earlier would miss the session's own write; running later would show a write that the client
//!   sent after the read.
//! - The driver may have to run such a read between two transactions, so its memory is reserved
//!   when it is queued. If none is to spare, the read stays in the input, with everything behind it,
//!   until the earlier requests are complete. No later write is in flight then, so it can wait.
//! - Writes are submitted without waiting for earlier requests, so a client can pipeline them. The
//!   path to the leader is first in, first out, which keeps their order.
//!
//! A protocol violation closes the connection and affects nothing else. Counterpart:
//! `NIOServerCnxn` and the per-session queues of `CommitProcessor`.

mod credentials;
mod keeper;
mod session_upgrade;

use std::net::IpAddr;
use std::sync::Arc;

use bytes::{Buf, Bytes, BytesMut};
use zkd_config::FourLetterWord;
use zkd_proto::error::ErrorCode;
use zkd_proto::ids::{Xid, Zxid};
use zkd_proto::jute::{Reader, Record};
use zkd_proto::record::keeper::KeeperOp;
use zkd_proto::record::opcode::OpCode;
use zkd_proto::record::proto::{ConnectRequest, xid};
use zkd_proto::time::{Instant, Now};

use super::admission::budget::{ALLOWANCE_BYTES, Account, SMALL_BYTES, WORKING_SET_BYTES};
use super::admission::shedding::{LoadShedder, Rejection};
use super::close_reason::CloseReason;
use super::connection::state::{
    ConnectionPhase, ConnectionState, PendingRequest, PreparedResponse, SessionScope,
};
use super::connection::{ReadInterest, ServerCnxn};
use super::read::{ReadContext, ReadRequest, is_read};
use super::server::ZkServer;
use super::stats::BatchStats;
use super::{DriverSubmission, Origin, Prep, Request, prep};
use crate::auth::{self, Ids};
use crate::session::TouchCell;

/// Size in bytes of a request's length prefix, xid and opcode.
const HEADER_LEN: usize = 4 + 8;

/// Context for processing one batch of a connection's frames under the tree's read lock.
struct FrameProcessor<'a, 'm> {
    read_ctx: ReadContext<'a>,
    now: Now,
    submit: &'a mut Vec<DriverSubmission>,
    stats: BatchStats<'m>,
    server: &'a ZkServer,
    shedder: Option<LoadShedder<'a>>,
    touch: &'a TouchCell,
    peer: IpAddr,
}

impl ServerCnxn {
    /// Removes complete frames from the front of `input` and processes them. The caller must call
    /// [`Self::take_output`] afterwards.
    ///
    /// Requests for the leader are appended to `submit` in order, while the connection's state is
    /// still locked. Another connection therefore cannot take over the session in between and get
    /// its requests ahead of these.
    pub fn on_bytes(
        &self,
        server: &ZkServer,
        input: &mut BytesMut,
        now: Now,
        submit: &mut impl Extend<DriverSubmission>,
    ) -> ReadInterest {
        let phase = self.state().phase;
        match phase {
            ConnectionPhase::Accepted => self.handle_first_frame(server, input, now, submit),
            ConnectionPhase::Handshaking { .. } => ReadInterest::Hold,
            ConnectionPhase::Serving
            | ConnectionPhase::VerifyingKerberosToken(_)
            | ConnectionPhase::Closing => self.process_input(server, input, now, submit),
        }
    }

    /// Touches the session if `input`, which cannot be processed yet, contains a new complete
    /// request. Otherwise backpressure could expire the session of an active client.
    ///
    /// `scanned` is the number of bytes of `input` that earlier calls have examined; this call
    /// advances it.
    pub fn touch_if_request_waiting(
        &self,
        server: &ZkServer,
        input: &[u8],
        scanned: &mut usize,
        now: Instant,
    ) {
        let before = *scanned;
        let max = frame_bytes_max(server, true);
        while let Some(FrameLength::Complete(length)) =
            input.get(*scanned..).map(|rest| frame_length(rest, max))
        {
            *scanned += 4 + length;
        }
        if *scanned > before {
            self.touch_session(server, now);
        }
    }

    /// Touches the session because the client was active, although no request was processed.
    pub fn touch_session(&self, server: &ZkServer, now: Instant) {
        if self.state().phase == ConnectionPhase::Serving {
            server.touches().touch(self.touch(), now);
        }
    }

    /// Records how many bytes of input the connection's task buffers. They count toward
    /// `clientMemoryMaxBytes`.
    pub fn set_buffered_bytes(&self, server: &ZkServer, bytes: usize) {
        let mut state = self.state_mut();
        if !state.flow.is_aborted {
            let empty = || server.budget().charge(Account::Requests, 0);
            state
                .flow
                .input_charge
                .get_or_insert_with(empty)
                .resize(bytes);
        }
        drop(state);
        server.enforce_limits();
    }

    /// Returns true if the connection has throttled requests that must be dropped when its client
    /// disconnects (`request_stale_connection_check`).
    #[must_use]
    pub fn has_throttled_to_drop_on_eof(&self, server: &ZkServer) -> bool {
        let load = &server.options().load;
        load.drops_stale && load.stale_by_connection && self.state().flow.throttled.is_some()
    }

    fn handle_first_frame(
        &self,
        server: &ZkServer,
        input: &mut BytesMut,
        now: Now,
        submit: &mut impl Extend<DriverSubmission>,
    ) -> ReadInterest {
        let Some(prefix) = input.first_chunk::<4>().copied() else {
            return ReadInterest::Read;
        };

        if let Some(word) = FourLetterWord::from_bytes(prefix) {
            // `stmk` is followed by the new trace mask; wait for all of it.
            if word == FourLetterWord::Stmk && input.len() < FourLetterWord::STMK_LENGTH {
                return ReadInterest::Read;
            }
            let mut state = self.state_mut();
            state.phase = ConnectionPhase::Closing;
            state.counters.received += 1;
            drop(state);
            server.count_first_packet();
            return ReadInterest::FourLetter(word);
        }

        let max = server.options().jute_max_buffer;
        let length = match frame_length(input, max) {
            FrameLength::Incomplete => return ReadInterest::Read,
            FrameLength::Invalid(length) => {
                return self.close_with(CloseReason::Length(length, max));
            }
            FrameLength::Complete(length) => length,
        };

        let request = ConnectRequest::decode(&mut Reader::new(&input[4..4 + length]));
        input.advance(4 + length);
        self.state_mut().counters.received += 1;
        server.count_first_packet();

        match request {
            Ok(request) => server.handshake(self, &request, now, submit),
            Err(error) => self.close_with(CloseReason::FirstFrame(error)),
        }
    }

    /// Applies backpressure. Returns true if the next request, of `length` bytes, must wait for
    /// earlier requests or for the client to read its responses.
    fn apply_backpressure(
        &self,
        server: &ZkServer,
        state: &mut ConnectionState,
        length: usize,
        input_len: usize,
        now: Instant,
    ) -> bool {
        let max = server.options().load.requests_max as usize;
        if max != 0 {
            let capacity = max.saturating_sub(
                self.outstanding_tracker
                    .outstanding_with_own_usage(state.usage(), state.flow.reported),
            );
            let queue = &self.outstanding_tracker.throttled_connections;
            let entry = &mut state.flow.throttled;
            if !queue.admit_or_enqueue(entry, capacity, input_len, &self.waker, now) {
                server.metrics().request_throttle_wait_count.increment();
                return true;
            }
        }

        if !state.has_requests_or_output() {
            state.flow.is_blocked = false;
            return false;
        }

        let limit = server.options().global_outstanding_limit;
        state.flow.is_blocked = self.outstanding_tracker.must_wait(
            state.usage(),
            length,
            state.flow.reported,
            limit,
            now,
        );
        state.flow.is_blocked
            || state.is_queue_or_output_full()
            || state.output.bytes.len().min(state.output.response_len()) >= ALLOWANCE_BYTES
                && !server.budget().has_capacity(Account::Responses)
    }

    fn process_input(
        &self,
        server: &ZkServer,
        input: &mut BytesMut,
        now: Now,
        submit: &mut impl Extend<DriverSubmission>,
    ) -> ReadInterest {
        let mut submits = Vec::new();
        let tree =
            server.lock_counting_contention(server.tree().try_read(), || server.tree().read());
        let mut state = self.state_mut();
        let mut processor = FrameProcessor {
            read_ctx: server.read_context(&tree, self.id()),
            now,
            submit: &mut submits,
            stats: BatchStats::new(server.metrics()),
            server,
            shedder: LoadShedder::if_enabled(
                &server.options().load,
                &self.outstanding_tracker,
                server.metrics(),
            ),
            peer: self.peer(),
            touch: self.touch(),
        };

        if !processor.check_lease_and_leader(self, &mut state) {
            return ReadInterest::Hold;
        }

        let read_ctx = &processor.read_ctx;
        let stats = &mut processor.stats;
        if std::mem::take(&mut state.flow.has_requested_turn) && state.has_ready_response() {
            state.respond_in_turn(read_ctx, &self.waker, now.instant, stats);
        }
        if state.flow.response_ticket.is_none() {
            state.respond_ready(read_ctx, now.instant, stats);
        }

        let input_len = input.len();
        let interest = match state.continue_long_list(&processor.read_ctx) {
            Some(interest) => interest,
            None => self.serve_frames(&mut processor, &mut state, input),
        };
        state.submit_move_check(self.id(), processor.submit);

        let requests = processor.stats.received;
        let bytes = input_len - input.len();
        state.activity.record_input(requests, bytes, now.instant);
        let stats = processor.stats;

        // The next commit looks for ready responses in the counters, so they are updated while the
        // tree is locked. The driver is woken only once it can lock the tree.
        if submits.is_empty() {
            drop(state);
            drop(tree);
        } else {
            state.report_now();
            drop(tree);
            if !state.flow.pipelines() {
                self.outstanding_tracker.window.narrow(now.instant);
            }
            submit.extend(submits);
            drop(state);
        }

        if stats.received > 0 {
            server.touches().touch(self.touch(), now.instant);
        }
        server.record_batch(&stats);
        server.enforce_limits();
        interest
    }

    /// Admits the complete frames in `input`, until one has to wait.
    #[inline(always)]
    fn serve_frames(
        &self,
        processor: &mut FrameProcessor<'_, '_>,
        state: &mut ConnectionState,
        input: &mut BytesMut,
    ) -> ReadInterest {
        let server = processor.server;
        let now = processor.now;
        loop {
            if state.has_ready_response() {
                let ticket = state.flow.response_ticket.as_ref();
                if state.is_output_full() || ticket.is_some_and(|ticket| !ticket.is_due()) {
                    break ReadInterest::Hold;
                }
                state.flow.has_requested_turn = true;
                break ReadInterest::Large;
            }
            if let Some(interest) = processor.read_interest_if_not_serving(state, input) {
                break interest;
            }

            let max = frame_bytes_max(server, state.keeper.has_read_flags);
            match frame_length(input, max) {
                FrameLength::Incomplete => break ReadInterest::Read,
                FrameLength::Complete(length) if length >= 8 => {
                    if self.apply_backpressure(server, state, length, input.len(), now.instant)
                        || !state.has_no_pending_requests()
                            && !processor.reserve_for_queue(state, input, length)
                    {
                        break ReadInterest::Hold;
                    }
                    processor.admit_frame(state, input, length);
                    if processor.stats.received == 1 && processor.stats.immediate_reads == 1 {
                        state
                            .output
                            .reserve_for_batch(1 + input.len() / (4 + length));
                    }
                }
                FrameLength::Complete(length) => {
                    state.close_reason = Some(CloseReason::Short(length));
                    state.shut_down();
                }
                FrameLength::Invalid(length) => {
                    state.close_reason = Some(CloseReason::Length(length, max));
                    state.shut_down();
                }
            }
        }
    }
}

impl ZkServer {
    /// Returns the size in bytes of the frame at the start of `input`, with its length prefix. It is
    /// 0 if the prefix is incomplete or invalid.
    pub fn announced_frame_bytes(&self, input: &[u8]) -> usize {
        let length = input
            .first_chunk()
            .map(|it| u32::from_be_bytes(*it) as usize);
        length
            .filter(|it| *it <= frame_bytes_max(self, true))
            .map_or(0, |it| 4 + it)
    }
}

enum FrameLength {
    /// The frame has not arrived completely.
    Incomplete,
    /// A complete frame of this length follows the length prefix.
    Complete(usize),
    /// The length prefix is negative or exceeds the limit.
    Invalid(i32),
}

/// Returns the maximum length of a frame. For a client of ClickHouse Keeper's extensions it exceeds
/// `jute.maxbuffer`, and `dispatch_keeper` rejects every such frame that is not a multiRead.
#[inline]
fn frame_bytes_max(server: &ZkServer, is_keeper_client: bool) -> usize {
    match &server.keeper {
        Some(extensions) if is_keeper_client => extensions.request_bytes_max,
        _ => server.options().jute_max_buffer,
    }
}

fn frame_length(input: &[u8], max: usize) -> FrameLength {
    let Some(prefix) = input.first_chunk::<4>() else {
        return FrameLength::Incomplete;
    };
    let prefix = i32::from_be_bytes(*prefix);
    match usize::try_from(prefix) {
        Ok(length) if length <= max => {
            if input.len() - 4 < length {
                FrameLength::Incomplete
            } else {
                FrameLength::Complete(length)
            }
        }
        _ => FrameLength::Invalid(prefix),
    }
}

/// Removes the first frame from `input` and returns its body without copying.
fn take_frame_body(input: &mut BytesMut, length: usize) -> Bytes {
    let mut frame = input.split_to(4 + length);
    frame.advance(HEADER_LEN);
    frame.freeze()
}

/// Returns true if `op` is a write that clients may send. This excludes operations reserved for
/// servers, and `check` outside a multi (as in Apache ZooKeeper since 3.9.3).
fn is_client_write(op: OpCode) -> bool {
    op.is_write()
        && !matches!(
            op,
            OpCode::Check | OpCode::DeleteContainer | OpCode::CreateSession
        )
}

impl FrameProcessor<'_, '_> {
    /// Closes the connection if its lease has ended. Returns false while requests must wait for the
    /// next leader, or for its response to the probe for Keeper's extensions.
    #[inline]
    fn check_lease_and_leader(&mut self, cnxn: &ServerCnxn, state: &mut ConnectionState) -> bool {
        state.flow.is_blocked = false;
        // The timer that checks leases may be late, for example after the process was paused.
        if self.server.leases().has_ended(self.touch, self.now.instant) {
            self.server.end_lease(cnxn, state);
        }
        !self.server.awaits_keeper_support()
            && state.resubmit_unless_in_failover(cnxn.id(), self.submit)
    }

    /// Removes the first frame from `input` and processes it, unless load shedding rejects it.
    #[inline]
    fn admit_frame(&mut self, state: &mut ConnectionState, input: &mut BytesMut, length: usize) {
        state.counters.received += 1;
        self.stats.received += 1;

        let frame = &input[4..4 + length];
        let rejection = self.shedder.as_ref().and_then(|shedder| {
            let usage = state.usage();
            let timeout_ms = state.session.timeout_ms;
            shedder.check(&mut state.flow, usage, timeout_ms, frame, self.now.instant)
        });

        match rejection {
            None => {
                if let Some(extensions) = &self.server.keeper
                    && self.dispatch_keeper(extensions, state, input, length)
                {
                    return;
                }
                return self.dispatch(state, input, length);
            }
            Some(Rejection::Close(reason)) => {
                let count = match reason {
                    CloseReason::Large(..) => &self.server.metrics().large_requests_rejected,
                    _ => &self.server.metrics().stale_requests_dropped,
                };
                count.increment();
                state.close_reason = Some(reason);
                state.shut_down();
            }
            Some(Rejection::Respond(err)) => {
                self.server.metrics().throttled_ops.increment();
                let mut head = Reader::new(frame);
                let xid = head.int("xid");
                let code = head.int("type");
                let response = PreparedResponse::new(None, err);
                self.send_or_queue_response(
                    state,
                    Xid(xid.unwrap_or(0)),
                    code.unwrap_or(0),
                    response,
                );
            }
        }
        input.advance(4 + length);
    }

    /// Removes the first frame from `input` and dispatches it by opcode.
    fn dispatch(&mut self, state: &mut ConnectionState, input: &mut BytesMut, length: usize) {
        let int_at = |at: usize| {
            let bytes = input[at..].first_chunk::<4>();
            i32::from_be_bytes(*bytes.expect("a frame of 8 bytes has xid and opcode"))
        };
        let xid = Xid(int_at(4));
        let code = int_at(8);
        let body = &input[HEADER_LEN..4 + length];
        let op = OpCode::from_code(code);

        match op {
            Some(OpCode::Auth) => self.handle_auth(state, xid, body),
            Some(OpCode::Sasl) => self.handle_sasl(state, xid, body),
            _ if !self
                .read_ctx
                .auth
                .meets_enforced_schemes(&state.session.ids) =>
            {
                let err = ErrorCode::SessionClosedRequireAuth;
                let response = PreparedResponse::new(Some(Zxid::ZERO), err);
                self.send_or_queue_response(state, xid, code, response);
                state.close_reason = Some(CloseReason::NoCredentials);
                state.phase = ConnectionPhase::Closing;
            }
            Some(OpCode::Ping)
                if state.can_answer_ping_early(
                    self.server.leases(),
                    self.touch,
                    self.now.instant,
                ) =>
            {
                state.send_early_ping_response(self.now.instant);
                self.stats.sent += 1;
                self.server.metrics().operations.record(OpCode::Ping);
            }
            Some(op) if is_read(op) => {
                let xid = if op == OpCode::Ping { xid::PING } else { xid };
                if !state.has_no_pending_requests() {
                    if op == OpCode::Ping {
                        self.server.on_ping_queued(self.read_ctx.conn);
                    }
                    return self.queue_read(state, xid, op, take_frame_body(input, length));
                }
                self.serve_read(state, xid, op, body);
            }
            Some(OpCode::CloseSession)
                if state.session.read_only || state.session.scope == SessionScope::Local =>
            {
                self.server.local_sessions.lock().remove(state.session.id);
                let response = PreparedResponse::new(None, ErrorCode::Ok);
                self.send_or_queue_response(state, xid, code, response);
                state.phase = ConnectionPhase::Closing;
            }
            Some(OpCode::CloseSession) if !self.can_close_session(state) => {
                let response = PreparedResponse::new(None, ErrorCode::Ok);
                self.send_or_queue_response(state, xid, code, response);
                state.close_reason = Some(CloseReason::CloseNotPermitted(state.session.id));
                state.phase = ConnectionPhase::Closing;
            }
            Some(op) if (op == OpCode::Sync || is_client_write(op)) && state.session.read_only => {
                let response = PreparedResponse::new(None, ErrorCode::NotReadOnly);
                self.send_or_queue_response(state, xid, code, response);
            }
            // Reject malformed requests locally. An Apache ZooKeeper 3.9 leader that receives one
            // stops committing.
            Some(op)
                if (op == OpCode::Sync || is_client_write(op)) && !Prep::can_decode(op, body) =>
            {
                let response = PreparedResponse::new(None, ErrorCode::MarshallingError);
                self.send_or_queue_response(state, xid, code, response);
            }
            Some(op) if op == OpCode::Sync || is_client_write(op) => {
                let payload = take_frame_body(input, length);
                if state.session.scope != SessionScope::Local
                    || self.admit_local_session_write(state, xid, op, &payload)
                {
                    self.submit(state, xid, op, payload);
                }
                return;
            }
            _ => {
                let response = PreparedResponse::new(Some(Zxid::NONE), ErrorCode::Unimplemented);
                self.send_or_queue_response(state, xid, code, response);
                state.close_reason = Some(CloseReason::Opcode(code));
                state.phase = ConnectionPhase::Closing;
            }
        }

        input.advance(4 + length);
    }

    /// Returns true if a closeSession request of the connection takes effect.
    fn can_close_session(&self, state: &ConnectionState) -> bool {
        let session = &state.session;
        !session.is_resumed
            || (self.server).can_delete_ephemerals(self.read_ctx.tree, session.id, &session.ids)
    }

    /// Queues a read behind the connection's earlier requests.
    fn queue_read(&mut self, state: &mut ConnectionState, xid: Xid, op: OpCode, body: Bytes) {
        let ids = Arc::clone(&state.session.ids);
        state.push(PendingRequest::Read {
            xid,
            op,
            body,
            ids,
            received: self.now.instant,
        });
        self.record_queue_len(state);
    }

    /// Prepares to queue the first frame of `input` behind requests for the leader. Returns false if
    /// it must wait in the input instead.
    #[inline]
    fn reserve_for_queue(&self, state: &mut ConnectionState, input: &[u8], length: usize) -> bool {
        let code = i32::from_be_bytes([input[8], input[9], input[10], input[11]]);
        let (body, rest) = input[HEADER_LEN..].split_at(length - 8);
        match OpCode::from_code(code) {
            Some(OpCode::Multi) if self.server.keeper.is_some() => {
                !self.removes_large_subtree(state, body)
            }
            // The permission to close depends on the ephemerals that the earlier writes create.
            Some(OpCode::CloseSession) if state.session.is_resumed => false,
            Some(OpCode::SetWatches | OpCode::SetWatches2) if body.len() > ALLOWANCE_BYTES => false,
            Some(op) if !is_read(op) || matches!(op, OpCode::Ping | OpCode::Exists) => true,
            None if KeeperOp::from_code(code).is_some_and(KeeperOp::is_write) => {
                self.read_ctx
                    .measure(state.session.id, code, body, ALLOWANCE_BYTES)
                    .bytes
                    <= ALLOWANCE_BYTES
            }
            _ => self.reserve_queued_read(state, code, body, rest.is_empty()),
        }
    }

    /// Reserves the memory that a read may need after the writes in flight, or returns false.
    fn reserve_queued_read(
        &self,
        state: &mut ConnectionState,
        code: i32,
        body: &[u8],
        is_last: bool,
    ) -> bool {
        let budget = self.server.budget();
        // A large read without a request behind it loses nothing by waiting.
        let may_be_large = !is_last && budget.used(Account::QueuedReads) < WORKING_SET_BYTES;
        let max = if may_be_large {
            WORKING_SET_BYTES
        } else {
            SMALL_BYTES
        };

        let size = self.read_ctx.measure(state.session.id, code, body, max);
        let bytes = size.bytes + size.shared_list_bytes;
        if bytes > max && !may_be_large {
            return false;
        }

        // Each write may add to a list, but replaces a znode's data.
        let growth = if size.has_list {
            let tracker = &self.server.outstanding_tracker;
            tracker.request_bytes_with_own_usage(state.usage(), state.flow.reported)
        } else {
            state.largest_write_bytes()
        };
        if bytes + growth <= SMALL_BYTES {
            return true;
        }

        let reserve = || budget.reserve_ahead(Account::Reserved, bytes + growth);
        let reserve_from_cache = || {
            self.read_ctx.cache.release();
            reserve()
        };
        let memory = (bytes <= max)
            .then(|| reserve().or_else(reserve_from_cache))
            .flatten();

        let is_reserved = memory.is_some();
        // A read that must wait counts too, because measuring it has taken as long.
        state.hold_for_queued_read(budget.charge(Account::QueuedReads, bytes));
        if let Some(memory) = memory {
            state.hold_for_queued_read(memory);
        }
        is_reserved
    }

    /// Serves a read immediately, or defers it because of its size. The caller has checked that it
    /// need not wait for an earlier request.
    fn serve_read(&mut self, state: &mut ConnectionState, xid: Xid, op: OpCode, body: &[u8]) {
        let request = ReadRequest {
            session: state.session.id,
            ids: &state.session.ids,
            xid,
            op,
            body,
        };
        let completed = state.begin_response(op, body);
        let frames = self.read_ctx.respond(&request, &mut state.output);
        if frames == 0 {
            return self.defer_read(state, xid, op, body);
        }
        state.record_immediate(completed, self.stats.metrics, self.now.instant);
        let zxid = self.read_ctx.tree.last_processed_zxid();
        state
            .counters
            .record_response(op.code(), xid, zxid, 0, self.now.instant);
        state.counters.sent += frames - 1;
        self.stats.sent += frames;
        self.stats.latency.add(0, 1);
        self.stats.immediate_reads += 1;
        self.server.metrics().operations.record(op);
    }

    /// Queues a copy of the read, so that a waiting connection does not keep its input buffer.
    #[cold]
    fn defer_read(&mut self, state: &mut ConnectionState, xid: Xid, op: OpCode, body: &[u8]) {
        state.flow.has_deferred_read = true;
        self.queue_read(state, xid, op, Bytes::copy_from_slice(body));
    }

    fn record_queue_len(&self, state: &ConnectionState) {
        let queue = &self.server.metrics().requests_in_session_queue;
        queue.record(state.usage().pending as u64);
    }

    /// Returns the bytes that `ids` add to a write: one copy travels with the request, and each
    /// `auth` entry of its ACLs expands to another, up to the size of a transaction.
    #[inline]
    fn identity_bytes_of_write(&self, ids: &Ids, op: OpCode, body: &[u8]) -> usize {
        let bytes = auth::identity_bytes(ids);
        if bytes == 0 {
            return 0;
        }
        let entries = prep::auth_entry_count(op.code(), body).unwrap_or(0);
        let txn_max = 2 * self.server.options().jute_max_buffer;
        bytes + (entries * bytes).min(txn_max)
    }

    fn submit(&mut self, state: &mut ConnectionState, xid: Xid, op: OpCode, payload: Bytes) {
        let identity_bytes = self.identity_bytes_of_write(&state.session.ids, op, &payload);
        state.push_submitted(xid, op, &payload, identity_bytes, self.now.instant);
        self.record_queue_len(state);
        if op == OpCode::CloseSession {
            state.phase = ConnectionPhase::Closing;
        }
        let request = Request {
            session: state.session.id,
            cxid: xid,
            op,
            payload,
            ids: Arc::clone(&state.session.ids),
            origin: Origin::Local(self.read_ctx.conn),
        };
        if let Some(audit) = &self.server.unaudited_writes {
            audit.on_submit(&request);
        }
        self.submit.push(DriverSubmission::Request(request));
    }

    /// Sends a response that is already known, or queues it after the pending requests to keep the
    /// order.
    fn send_or_queue_response(
        &mut self,
        state: &mut ConnectionState,
        xid: Xid,
        op: i32,
        response: PreparedResponse,
    ) {
        if state.has_no_pending_requests() {
            state.send_prepared(self.read_ctx.tree, xid, op, response, self.now.instant);
            self.stats.sent += 1;
        } else {
            state.push(PendingRequest::Prepared { xid, op, response });
        }
    }
}
