//! One client connection without its socket: decodes requests and produces responses.
//!
//! # Ordering
//!
//! - Responses are sent in the order of the requests. Clients match each response to their oldest
//!   pending request and drop the connection if the xids differ.
//! - A read is served immediately, unless an earlier write of the same session is in flight. It is
//!   then queued, and runs after that write is applied and before the session's next write. Running
//!   earlier would miss the session's own write; running later would show a write that the client
//!   sent after the read.
//! - Writes are submitted without waiting for earlier requests, so a client can pipeline them. The
//!   path to the leader is first in, first out, which keeps their order.
//!
//! A protocol violation closes the connection and affects nothing else. Counterpart:
//! `NIOServerCnxn` and the per-session queues of `CommitProcessor`.

mod credentials;
mod fault;
mod local;

pub use fault::Fault;

use std::net::IpAddr;
use std::sync::Arc;

use bytes::{Buf, Bytes, BytesMut};
use parking_lot::Mutex;

use super::guard::{Guard, Refused};
use super::lane::{Answer, Lane, OUTPUT_STEP, Pending, Phase, Scope};
use super::load::Load;
use super::read::{Question, Reads, is_read, takes_steps};
use super::server::{Tally, ZkServer};
use super::stats::ConnectionStats;
use super::{Origin, Prep, Request, Submit, Waker};
use crate::auth;
use crate::auth::sasl::kerberos::Proof;
use crate::config::FourLetterWord;
use crate::error::ErrorCode;
use crate::ids::{ConnId, SessionId, Xid, Zxid};
use crate::jute::{Reader, Record};
use crate::record::data::Id;
use crate::record::opcode::OpCode;
use crate::record::proto::{ConnectRequest, xid};
use crate::session::TouchCell;
use crate::time::{Instant, Now};

/// Size in bytes of a request's length prefix, xid and opcode.
const REQUEST_HEAD: usize = 4 + 8;

/// Size in bytes from which a response is large and must wait for a time slice.
const LARGE: usize = 64 << 10;
/// Estimated size in bytes of one child's name in a response.
const CHILD_BYTES: usize = 16;

/// Instruction to the connection's task on whether to keep reading the socket.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Flow {
    /// Keep reading.
    Read,
    /// Stop reading. Call [`ServerCnxn::on_bytes`] again, even without new bytes, after a wake-up
    /// and after taking output.
    Hold,
    /// The next response is large and needs a time slice ([`ZkServer::set_slice_demand`]). When the
    /// connection gets one, call [`ServerCnxn::grant_slice`] and then [`ServerCnxn::on_bytes`].
    Large,
    /// The client sent a Kerberos token. Get it with [`ServerCnxn::take_token`], verify it, pass
    /// the result to [`ServerCnxn::set_gss_outcome`], and call [`ServerCnxn::on_bytes`] again.
    Prove,
    /// The client sent a four-letter word instead of a connect request. Write the response, then
    /// close.
    FourLetter(FourLetterWord),
    /// Stop reading, and close the socket once [`OutputStatus::close`] is set and the output is
    /// sent.
    Close,
}

/// Status of a connection after [`ServerCnxn::take_output`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct OutState {
    /// No more output will follow: close the socket after sending these bytes.
    pub close: bool,
    /// The connection was aborted: close the socket immediately and discard unsent output.
    pub given_up: bool,
}

/// One client connection, shared by the task that owns its socket and the driver.
pub struct ServerCnxn {
    id: ConnId,
    peer: IpAddr,
    established: Instant,
    waker: Arc<dyn Waker>,
    touch: Arc<TouchCell>,
    /// The server-wide backpressure counters.
    load: Arc<Load>,
    lane: Mutex<Lane>,
}

/// Context for processing one batch of a connection's frames under the tree's read lock.
struct Service<'a, 'm> {
    reads: Reads<'a>,
    now: Now,
    submit: &'a mut Vec<Submit>,
    tally: Tally<'m>,
    server: &'a ZkServer,
    guard: Option<Guard<'a>>,
    touch: &'a TouchCell,
    peer: IpAddr,
}

impl ServerCnxn {
    pub(super) fn new(
        id: ConnId,
        peer: IpAddr,
        waker: Arc<dyn Waker>,
        load: Arc<Load>,
        now: Instant,
    ) -> Self {
        Self {
            id,
            peer,
            established: now,
            waker,
            touch: Arc::default(),
            load,
            lane: Mutex::new(Lane::new(auth::initial_ids(peer))),
        }
    }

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
        submit: &mut impl Extend<Submit>,
    ) -> Flow {
        let phase = self.lane.lock().phase;
        match phase {
            Phase::Fresh => self.first_frame(server, input, now, submit),
            Phase::Waiting { .. } => Flow::Hold,
            Phase::Serving | Phase::Proving(_) | Phase::Over => {
                self.serve(server, input, now, submit)
            }
        }
    }

    /// Adds identities that the client established before its first frame, for example with a TLS
    /// certificate.
    pub fn add_identities(&self, more: Vec<Id>) {
        let mut lane = self.lane.lock();
        lane.ids = auth::with_ids(&lane.ids, more);
    }

    /// Allows the next call of [`Self::on_bytes`] to produce large responses.
    pub fn take_turn(&self) {
        self.lane.lock().has_turn = true;
    }

    /// Takes the Kerberos token that awaits verification, if any.
    #[must_use]
    pub fn take_token(&self) -> Option<Vec<u8>> {
        self.lane.lock().sasl.take_token()
    }

    /// Supplies the result of verifying the token from [`Self::take_token`].
    pub fn prove(&self, proof: Result<Proof, String>) {
        self.lane.lock().sasl.prove(proof);
    }

    /// Touches the session if `input`, which cannot be processed yet, contains a new complete
    /// request. Otherwise backpressure could expire the session of an active client.
    ///
    /// `scanned` is the number of bytes of `input` that earlier calls have examined; this call
    /// advances it.
    pub fn on_waiting_bytes(
        &self,
        server: &ZkServer,
        input: &[u8],
        seen: &mut usize,
        now: Instant,
    ) {
        let before = *seen;
        let max = server.options().jute_max_buffer;
        while let Some(Length::Complete(length)) =
            input.get(*seen..).map(|rest| frame_length(rest, max))
        {
            *seen += 4 + length;
        }
        if *seen > before {
            self.on_sign_of_life(server, now);
        }
    }

    /// Touches the session because the client was active, although no request was processed.
    pub fn on_sign_of_life(&self, server: &ZkServer, now: Instant) {
        if self.lane.lock().phase == Phase::Serving {
            server.touches().touch(&self.touch, now);
        }
    }

    /// Records how many bytes the connection's task buffers: unprocessed input and unsent output.
    /// They count toward `clientMemoryMaxBytes`.
    pub fn note_driven(&self, server: &ZkServer, bytes: usize) {
        let mut lane = self.lane.lock();
        if !lane.given_up {
            lane.driven = bytes;
            lane.count(&self.load);
        }
        drop(lane);
        server.relieve();
    }

    /// Aborts the connection because the client has read none of the `bytes` that its task buffers
    /// for `ms` milliseconds.
    pub fn give_up(&self, bytes: usize, ms: u64) {
        let mut lane = self.lane.lock();
        let waiting = bytes + lane.out.len();
        lane.give_up(Fault::NotReading(waiting, ms));
        lane.count(&self.load);
    }

    /// Returns true if the connection has throttled requests that must be dropped when its client
    /// disconnects (`request_stale_connection_check`).
    #[must_use]
    pub fn drops_waiting(&self, server: &ZkServer) -> bool {
        let load = &server.options().load;
        load.drops_stale && load.stale_by_connection && self.lane.lock().waits.is_some()
    }

    /// Returns true if the connection was aborted, so that unsent output can be discarded.
    #[must_use]
    pub fn is_given_up(&self) -> bool {
        self.lane.lock().given_up
    }

    /// Moves the pending output to the end of `out`.
    pub fn take_output(&self, out: &mut Vec<u8>) -> OutState {
        let mut lane = self.lane.lock();
        let close = lane.take_output(out);
        lane.count(&self.load);
        OutState {
            close,
            given_up: lane.given_up,
        }
    }

    /// Takes the reason why the server closed the connection, so that it is logged once. Returns
    /// `None` if there is none.
    pub fn take_fault(&self) -> Option<Fault> {
        self.lane.lock().fault.take()
    }

    /// Returns the connection's id.
    #[must_use]
    pub fn id(&self) -> ConnId {
        self.id
    }

    /// Returns the client's address.
    #[must_use]
    pub fn peer(&self) -> IpAddr {
        self.peer
    }

    /// Returns the session id, or 0 before the handshake.
    #[must_use]
    pub fn session(&self) -> SessionId {
        self.lane.lock().session
    }

    /// Returns the time at which the connection was accepted.
    #[must_use]
    pub fn established(&self) -> Instant {
        self.established
    }

    /// Returns the statistics that the `cons` command reports.
    #[must_use]
    pub fn stats(&self) -> ConnectionStats {
        let lane = self.lane.lock();
        lane.stats(self.id, self.peer, self.established, self.touch.last())
    }

    pub(super) fn reset_stats(&self) {
        self.lane.lock().reset_stats();
    }

    pub(super) fn lane(&self) -> &Mutex<Lane> {
        &self.lane
    }

    pub(super) fn touch(&self) -> &Arc<TouchCell> {
        &self.touch
    }

    pub(super) fn wake(&self) {
        self.waker.wake();
    }

    fn first_frame(
        &self,
        server: &ZkServer,
        input: &mut BytesMut,
        now: Now,
        submit: &mut impl Extend<Submit>,
    ) -> Flow {
        let Some(word) = input.first_chunk::<4>().copied() else {
            return Flow::Read;
        };
        if let Some(word) = FourLetterWord::from_bytes(word) {
            // `stmk` is followed by the new trace mask; wait for all of it.
            if word == FourLetterWord::Stmk && input.len() < FourLetterWord::STMK_LENGTH {
                return Flow::Read;
            }
            let mut lane = self.lane.lock();
            lane.phase = Phase::Over;
            lane.received += 1;
            drop(lane);
            server.count_packet();
            return Flow::FourLetter(word);
        }
        let max = server.options().jute_max_buffer;
        let length = match frame_length(input, max) {
            Length::Incomplete => return Flow::Read,
            Length::Bad(length) => return self.break_off(Fault::Length(length, max)),
            Length::Complete(length) => length,
        };
        let request = ConnectRequest::decode(&mut Reader::new(&input[4..4 + length]));
        input.advance(4 + length);
        self.lane.lock().received += 1;
        server.count_packet();
        match request {
            Ok(request) => server.handshake(self, &request, now, submit),
            Err(error) => self.break_off(Fault::FirstFrame(error)),
        }
    }

    /// Closes the connection like [`Self::shut_down`], and records the reason for the server log.
    pub(super) fn break_off(&self, fault: Fault) -> Flow {
        self.lane.lock().fault = Some(fault);
        self.shut()
    }

    /// Stops processing requests and drops the pending ones. Output that is already encoded is
    /// still sent.
    pub(super) fn shut(&self) -> Flow {
        let mut lane = self.lane.lock();
        lane.shut();
        lane.count(&self.load);
        if let Some(waits) = lane.waits.take() {
            self.load.queue.leave(waits);
        }
        Flow::Close
    }

    /// Applies backpressure. Returns true if the next request, of `length` bytes, must wait for
    /// earlier requests or for the client to read its responses.
    fn holds_back(
        &self,
        server: &ZkServer,
        lane: &mut Lane,
        length: usize,
        waiting: usize,
        now: Instant,
    ) -> bool {
        let max = server.options().load.requests_max as usize;
        if max != 0 {
            let room = max.saturating_sub(self.load.outstanding_with(lane));
            let (queue, waits) = (&self.load.queue, &mut lane.waits);
            if !queue.admits(waits, room, waiting, &self.waker, now) {
                server.metrics().request_throttle_wait_count.increment();
                return true;
            }
        }
        if !lane.is_busy() {
            lane.held = false;
            return false;
        }
        let limit = server.options().global_outstanding_limit;
        lane.held = self
            .load
            .is_full_for(lane.load(), length, lane.counted, limit);
        lane.held || lane.is_full() || self.load.is_beyond(4)
    }

    fn serve(
        &self,
        server: &ZkServer,
        input: &mut BytesMut,
        now: Now,
        submit: &mut impl Extend<Submit>,
    ) -> Flow {
        let mut submits = Vec::new();
        let tree = server.or_wait(server.tree().try_read(), || server.tree().read());
        let mut lane = self.lane.lock();
        let mut service = Service {
            reads: Reads {
                tree: &tree,
                watches: server.watches(),
                auth: &server.options().auth,
                conn: self.id,
            },
            now,
            submit: &mut submits,
            tally: Tally::new(server.metrics()),
            server,
            guard: Guard::of(server, &self.load),
            peer: self.peer,
            touch: &self.touch,
        };
        let max = server.options().jute_max_buffer;
        if !service.may_serve(self, &mut lane, !input.is_empty()) {
            return Flow::Hold;
        }
        let in_turn = std::mem::take(&mut lane.has_turn) || !self.load.has_turns();
        if lane.owes() && in_turn {
            lane.run(&service.reads, OUTPUT_STEP, now.instant, &mut service.tally);
        }
        let flow = loop {
            if lane.owes() {
                // `Hold` resumes only after output is taken. Without output, ask for a slice.
                let has_output = in_turn && !lane.out.is_empty();
                break if has_output { Flow::Hold } else { Flow::Large };
            }
            if let Some(flow) = service.pause(&mut lane, input) {
                break flow;
            }
            match frame_length(input, max) {
                Length::Incomplete => break Flow::Read,
                Length::Complete(length) if length >= 8 => {
                    if self.holds_back(server, &mut lane, length, input.len(), now.instant) {
                        break Flow::Hold;
                    }
                    if !in_turn && lane.is_idle() && service.is_large(&input[4..4 + length]) {
                        break Flow::Large;
                    }
                    service.next(&mut lane, input, length);
                }
                Length::Complete(length) => {
                    lane.fault = Some(Fault::Short(length));
                    lane.shut();
                }
                Length::Bad(length) => {
                    lane.fault = Some(Fault::Length(length, max));
                    lane.shut();
                }
            }
        };
        lane.count(&self.load);
        let tally = service.tally;
        drop(tree);
        if !submits.is_empty() {
            submit.extend(submits);
        }
        drop(lane);
        if tally.received > 0 {
            server.touches().touch(&self.touch, now.instant);
        }
        server.count(&tally);
        server.relieve();
        flow
    }
}

enum Length {
    /// The frame has not arrived completely.
    Incomplete,
    /// A complete frame of this length follows the length prefix.
    Complete(usize),
    /// The length prefix is negative or exceeds the limit.
    Bad(i32),
}

fn frame_length(input: &[u8], max: usize) -> Length {
    let Some(word) = input.first_chunk::<4>() else {
        return Length::Incomplete;
    };
    let word = i32::from_be_bytes(*word);
    match usize::try_from(word) {
        Ok(length) if length <= max => {
            if input.len() - 4 < length {
                Length::Incomplete
            } else {
                Length::Complete(length)
            }
        }
        _ => Length::Bad(word),
    }
}

/// Removes the first frame from `input` and returns its body without copying.
fn split_body(input: &mut BytesMut, length: usize) -> Bytes {
    let mut frame = input.split_to(4 + length);
    frame.advance(REQUEST_HEAD);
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

impl Service<'_, '_> {
    /// Returns false while requests must wait for a lease renewal or for the next leader.
    #[inline]
    fn may_serve(&mut self, cnxn: &ServerCnxn, lane: &mut Lane, has_input: bool) -> bool {
        let now = self.now.instant;
        lane.held = false;
        let proven_until = self.server.leases().proven_until(self.touch);
        if proven_until.is_some_and(|until| until <= now)
            && self.server.holds_unleased(cnxn, lane, has_input, now)
        {
            return false;
        }
        lane.goes_on(cnxn.id, self.submit)
    }

    /// Removes the first frame from `input` and processes it, unless load shedding rejects it.
    #[inline]
    fn next(&mut self, lane: &mut Lane, input: &mut BytesMut, length: usize) {
        lane.received += 1;
        self.tally.received += 1;
        let frame = &input[4..4 + length];
        let guard = self.guard.as_ref();
        match guard.and_then(|guard| guard.refuses(lane, frame, self.now.instant)) {
            None => return self.frame(lane, input, length),
            Some(Refused::Closed(fault)) => {
                let count = match fault {
                    Fault::Large(..) => &self.server.metrics().large_requests_rejected,
                    _ => &self.server.metrics().stale_requests_dropped,
                };
                count.increment();
                lane.fault = Some(fault);
                lane.shut();
            }
            Some(Refused::Answered(err)) => {
                self.server.metrics().throttled_ops.increment();
                let mut head = Reader::new(frame);
                let (xid, code) = (head.int("xid"), head.int("type"));
                let answer = Answer::new(None, err);
                self.known(lane, Xid(xid.unwrap_or(0)), code.unwrap_or(0), answer);
            }
        }
        input.advance(4 + length);
    }

    /// Removes the first frame from `input` and dispatches it by opcode.
    fn frame(&mut self, lane: &mut Lane, input: &mut BytesMut, length: usize) {
        let word = |at: usize| {
            let bytes = input[at..].first_chunk::<4>();
            i32::from_be_bytes(*bytes.expect("a frame of 8 bytes has xid and opcode"))
        };
        let xid = Xid(word(4));
        let code = word(8);
        let body = &input[REQUEST_HEAD..4 + length];
        let op = OpCode::from_code(code);
        match op {
            Some(OpCode::Auth) => self.auth(lane, xid, body),
            Some(OpCode::Sasl) => self.sasl(lane, xid, body),
            _ if !self.reads.auth.admits(&lane.ids) => {
                let err = ErrorCode::SessionClosedRequireAuth;
                self.known(lane, xid, code, Answer::new(Some(Zxid::ZERO), err));
                lane.fault = Some(Fault::NoCredentials);
                lane.phase = Phase::Over;
            }
            Some(op) if is_read(op) => {
                let xid = if op == OpCode::Ping { xid::PING } else { xid };
                // A slow disk must not make a client that has just reconnected time out again.
                let is_unblocked = lane.is_idle() || op == OpCode::Ping && lane.is_only_attaching();
                if is_unblocked && !takes_steps(op, body.len()) {
                    self.read(lane, xid, op, body);
                } else {
                    let ids = Arc::clone(&lane.ids);
                    let body = split_body(input, length);
                    lane.push(Pending::Read {
                        xid,
                        op,
                        body,
                        ids,
                        received: self.now.instant,
                    });
                    self.see_queue(lane);
                    return;
                }
            }
            Some(OpCode::CloseSession) if lane.read_only || lane.scope == Scope::Local => {
                self.server.local.lock().remove(lane.session);
                self.known(lane, xid, code, Answer::new(None, ErrorCode::Ok));
                lane.phase = Phase::Over;
            }
            Some(op) if (op == OpCode::Sync || is_client_write(op)) && lane.read_only => {
                self.known(lane, xid, code, Answer::new(None, ErrorCode::NotReadOnly));
            }
            // Reject malformed requests locally. An Apache ZooKeeper 3.9 leader that receives one
            // stops committing.
            Some(op)
                if (op == OpCode::Sync || is_client_write(op)) && !Prep::can_read(op, body) =>
            {
                let answer = Answer::new(None, ErrorCode::MarshallingError);
                self.known(lane, xid, code, answer);
            }
            Some(op) if op == OpCode::Sync || is_client_write(op) => {
                let payload = split_body(input, length);
                if lane.scope != Scope::Local || self.admit_local(lane, xid, op, &payload) {
                    self.submit(lane, xid, op, payload);
                }
                return;
            }
            _ => {
                let answer = Answer::new(Some(Zxid::NONE), ErrorCode::Unimplemented);
                self.known(lane, xid, code, answer);
                lane.fault = Some(Fault::Opcode(code));
                lane.phase = Phase::Over;
            }
        }
        input.advance(4 + length);
    }

    /// Returns true if the request in `frame` has a large response or is expensive. Only called
    /// while other connections use time slices. A long setWatches is not covered, because it is
    /// processed in steps.
    fn is_large(&self, frame: &[u8]) -> bool {
        let mut from = Reader::new(frame);
        let (Ok(_), Ok(code)) = (from.int("xid"), from.int("type")) else {
            return false;
        };
        match OpCode::from_code(code) {
            Some(OpCode::GetData | OpCode::GetChildren | OpCode::GetChildren2) => {
                let node = from
                    .str("path")
                    .ok()
                    .and_then(|path| self.reads.tree.node(&path));
                node.is_some_and(|node| {
                    let children = usize::try_from(node.stat().num_children).unwrap_or(0);
                    node.data().map_or(0, <[u8]>::len) + children * CHILD_BYTES >= LARGE
                })
            }
            Some(OpCode::MultiRead | OpCode::GetEphemerals | OpCode::GetAllChildrenNumber) => true,
            _ => false,
        }
    }

    /// Serves a read immediately. The caller has checked that it need not wait for an earlier
    /// request.
    fn read(&mut self, lane: &mut Lane, xid: Xid, op: OpCode, body: &[u8]) {
        let question = Question {
            session: lane.session,
            ids: &lane.ids,
            xid,
            op,
            body,
        };
        let frames = self.reads.answer(&question, &mut lane.out);
        let zxid = self.reads.tree.last_processed_zxid();
        lane.answered(op.code(), xid, zxid, 0, self.now.instant);
        lane.sent += frames - 1;
        self.tally.sent += frames;
        self.tally.latency.add(0, 1);
        self.tally.reads += 1;
        self.server.metrics().operations.see(op);
    }

    fn see_queue(&self, lane: &Lane) {
        let queue = &self.server.metrics().requests_in_session_queue;
        queue.record(lane.load().pending as u64);
    }

    fn submit(&mut self, lane: &mut Lane, xid: Xid, op: OpCode, payload: Bytes) {
        lane.submitted(xid, op, &payload, self.now.instant);
        self.see_queue(lane);
        if op == OpCode::CloseSession {
            lane.phase = Phase::Over;
        }
        let request = Request {
            session: lane.session,
            cxid: xid,
            op,
            payload,
            ids: Arc::clone(&lane.ids),
            origin: Origin::Local(self.reads.conn),
        };
        if let Some(audit) = &self.server.audit {
            audit.on_submit(&request);
        }
        self.submit.push(Submit::Request(request));
    }

    /// Sends a response that is already known, or queues it after the pending requests to keep the
    /// order.
    fn known(&mut self, lane: &mut Lane, xid: Xid, op: i32, answer: Answer) {
        if lane.is_idle() {
            lane.answer(self.reads.tree, xid, op, answer, self.now.instant);
            self.tally.sent += 1;
        } else {
            lane.push(Pending::Known { xid, op, answer });
        }
    }
}
