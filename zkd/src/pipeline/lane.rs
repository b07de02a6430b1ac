//! What a connection's task and the core share: the queue of what waits and the bytes to send.
//!
//! Laws kept here: when a request has come through the leader it is answered, and with it everything up to the next
//! one that is on its way. Of large answers only as much as [`OUTPUT_STEP`] at a time: the lane then owes the others,
//! and gives them when the client has taken those. A txn or sync of its own finds a lane that owes nothing, so a read
//! never shows what its session wrote later ([`Lane::run`] is called before).
//!
//! An answer belongs to the request that was asked, though a txn names only its session and the number that the
//! client gave: clients count anew on each connection, and a session may have left requests on another connection or
//! another server. So a connection that takes a session over begins with a sync of its own ([`Pending::Attaching`]).
//! Whatever was asked for the session before is judged and committed by the time that sync is answered; until then no
//! txn answers anything here, and reads wait, so that a session sees what it wrote before. Behind it only this
//! connection's requests can come to anything: what another connection still asks says `SessionMoved`.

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

/// Requests of one connection that may wait before it is no longer read from.
const LANE_MAX: usize = 4096;
/// Bytes of answers after which the client takes them, and others have their turn, before there are more.
pub(super) const OUTPUT_STEP: usize = 256 << 10;

/// How far a connection has come.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Phase {
    /// Nothing but parts of the first frame yet.
    Fresh,
    /// The session is being opened or validated; the client hears nothing until that is done.
    Waiting {
        /// Whether the client came back with a session.
        reattach: bool,
        /// Whether it sent the `readOnly` byte and so expects one.
        says_read_only: bool,
    },
    /// Requests are served.
    Serving,
    /// As before, once it is known what the token in this request proves.
    Proving(Xid),
    /// No more input counts; the connection closes when the lane is empty.
    Over,
}

/// Who knows of a session.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Scope {
    /// The ensemble.
    Global,
    /// This server alone.
    Local,
    /// The txn that tells the ensemble is on its way.
    Upgrading,
}

/// The part of a connection that its task and the core share.
pub(super) struct Lane {
    pub(super) phase: Phase,
    pub(super) session: SessionId,
    pub(super) timeout_ms: i32,
    /// Served by a server without a quorum: the session is local, writes are refused.
    pub(super) read_only: bool,
    pub(super) scope: Scope,
    pub(super) ids: Ids,
    pub(super) sasl: Exchange,
    pub(super) out: Vec<u8>,
    /// In the order of the requests. Unless answers are [owed](Self::owes), the front [is under way](Pending::serial).
    pending: VecDeque<Pending>,
    /// Bytes of the requests in it.
    asked: usize,
    /// Those of the large ones among them.
    large: usize,
    /// From more bytes on a request is large.
    pub(super) large_from: usize,
    /// The next request waits for `request_throttle_max_requests`.
    pub(super) waits: Option<Waits>,
    /// Bytes that the driver has: read and not served, taken and not sent.
    pub(super) driven: usize,
    /// What is counted of it in the load of the server.
    pub(super) counted: LaneLoad,
    /// Numbers what was sent to the leader, the syncs among it.
    next_serial: u64,
    /// The syncs among it that are not answered: they are answered in order.
    syncs: VecDeque<u64>,
    /// A txn that says `SessionMoved` fits the front. It can be another connection's; a sync will tell.
    doubt: bool,
    /// It waits for the next leader.
    gap: Option<Gap>,
    /// What is under way was lost with a leader, and is to be sent to this one.
    asks_again: bool,
    /// Requests with a lower serial number have been sent a second time.
    resent_below: u64,
    /// The last move of its session was to another server.
    is_left: bool,
    /// Requests have come that are not read for the sake of `globalOutstandingLimit`.
    pub(super) held: bool,
    /// The waker was called and the output has not been taken since.
    woken: bool,
    pub(super) received: u64,
    pub(super) sent: u64,
    last: Option<Last>,
    latency: Latency,
    /// Why this side broke the connection off, until it is told.
    pub(super) fault: Option<Fault>,
    /// The driver has a turn for something large.
    pub(super) has_turn: bool,
    /// Nothing more is sent, not even what is ready.
    pub(super) given_up: bool,
    /// Since when requests are served.
    pub(super) served_since: Instant,
}

/// The last request answered.
#[derive(Clone, Copy)]
struct Last {
    op: i32,
    xid: Xid,
    zxid: Zxid,
    at: Instant,
    latency_ms: u64,
}

/// A request whose answer has not been written.
pub(super) enum Pending {
    /// The session was taken over: what was asked for it before is still on its way.
    Attaching { serial: u64 },
    /// On its way through the leader.
    Submitted {
        serial: u64,
        xid: Xid,
        op: OpCode,
        /// The request as it came.
        echo: Bytes,
        ids: Ids,
        received: Instant,
    },
    /// A read behind such a request.
    Read {
        xid: Xid,
        op: OpCode,
        body: Bytes,
        ids: Ids,
        received: Instant,
    },
    /// An answer that is known already, behind such a request.
    Known { xid: Xid, op: i32, answer: Answer },
}

impl Pending {
    /// Its number if it is on its way through the leader.
    fn serial(&self) -> Option<u64> {
        match self {
            Self::Attaching { serial } | Self::Submitted { serial, .. } => Some(*serial),
            Self::Read { .. } | Self::Known { .. } => None,
        }
    }

    /// Bytes of the request.
    fn bytes(&self) -> usize {
        match self {
            Self::Submitted { echo, .. } => echo.len(),
            Self::Read { body, .. } => body.len(),
            Self::Attaching { .. } | Self::Known { .. } => 0,
        }
    }
}

/// An answer that asks nothing of the tree but perhaps its zxid.
pub(super) struct Answer {
    /// `None`: the last processed zxid at that time.
    pub(super) zxid: Option<Zxid>,
    pub(super) err: ErrorCode,
    /// Of sasl: the token. Empty otherwise.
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

/// Whether a committed txn answers the request at the front of the lane. A session ends once: whoever asked for that,
/// a client that asks for it too has its answer.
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
    /// Of a connection that has said nothing yet.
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

    /// Moves what is to be sent to the end of `out`; says whether nothing will follow.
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

    /// What `cons` tells of the connection.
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

    /// Starts counting anew.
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

    /// Whether nothing waits, so that a read can be answered at once.
    pub(super) fn is_idle(&self) -> bool {
        self.pending.is_empty()
            || planted::is(Planted::ReadsDoNotWait)
                && matches!(self.pending.front(), Some(Pending::Attaching { .. }))
    }

    /// Something waits behind all the others.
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

    /// Whether there are answers that need nothing but room.
    pub(super) fn owes(&self) -> bool {
        self.pending
            .front()
            .is_some_and(|next| next.serial().is_none())
    }

    /// Appends the answer to the first frame. `session` is [`SessionId::NONE`] if there is none.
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

    /// Nothing more will be said. A connection whose closeSession is under way still hears of everything that
    /// happens before it: no reply may show a change whose event was kept back.
    pub(super) fn is_done(&self) -> bool {
        self.phase == Phase::Over && self.pending.is_empty()
    }

    /// Appends a watch event.
    pub(super) fn event(&mut self, write: impl FnOnce(&mut Vec<u8>)) {
        write(&mut self.out);
        self.sent += 1;
    }

    /// A txn of this session was applied: answers the request it came from, if that was asked here, and
    /// whatever waited behind it. Says whether any request left the lane.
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
        // The session talks through another server now: it is never told so, only the connection closes.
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

    /// The oldest sync has come through. Says whether anything left the lane.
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
            // Its txn has gone by, and was not for it: the session talks through another server now.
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

    /// Answers what stands before the next request that is still on its way, until `max` bytes wait to be sent.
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

    /// A request is on its way to the leader.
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

    /// The session comes from another connection: everything waits for the sync that is returned.
    pub(super) fn attach(&mut self, conn: ConnId) -> Request {
        let serial = self.next_serial;
        if !planted::is(Planted::AnswerByNumber) && !planted::is(Planted::SyncByNumber) {
            self.push(Pending::Attaching { serial });
        }
        self.sync(conn)
    }

    /// The request that makes its session known to the ensemble.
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

    /// A sync that no client asked for.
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

    /// No more input counts and nothing more is answered.
    pub(super) fn shut(&mut self) {
        self.forget_gap();
        self.phase = Phase::Over;
        self.pending.clear();
        self.asked = 0;
        self.large = 0;
        self.held = false;
    }

    /// As [`Self::shut`], and what is ready is not sent either: the client does not take it.
    pub(super) fn give_up(&mut self, fault: Fault) {
        self.shut();
        self.out = Vec::new();
        self.driven = 0;
        self.fault = Some(fault);
        self.given_up = true;
    }

    /// Notes that the driver has to look; false if it was told already.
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

    /// Brings what is counted of it up to date.
    #[inline]
    pub(super) fn count(&mut self, load: &Load) {
        let now = self.load();
        if now.is_none() && self.counted.is_none() {
            return; // as with every small read
        }
        load.change(self.counted, now);
        self.counted = now;
    }

    /// Whether the connection must not be read from: it asks for more than this side keeps for one, or does not
    /// take its answers.
    pub(super) fn is_full(&self) -> bool {
        self.pending.len() >= LANE_MAX || self.out.len() >= OUTPUT_STEP
    }

    /// Whether the client has anything on its way here.
    pub(super) fn is_busy(&self) -> bool {
        !self.pending.is_empty() || !self.out.is_empty()
    }
}
