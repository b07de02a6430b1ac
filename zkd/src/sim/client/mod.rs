//! Simulated clients: real bytes in, real bytes out, and a sharp eye on the answers.
//!
//! A client works through a random mix of operations, several at a time, re-attaches its session to another
//! server when its connection ends, registers its watches again there, and opens a new session when the old
//! one is over. It checks by itself what only the order of its own answers can show: FIFO order, reads that
//! never go back, its own writes and ephemerals visible to it, reads after a sync that are fresh, and a
//! watch event, just once, in front of every answer that shows the change.
//!
//! Most of the clients number their requests anew on every connection, as kazoo does, so that the number alone
//! names no request of a session.

mod answers;
mod belief;
mod requests;
mod watches;

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::ops::Range;

use bytes::Bytes;

use self::belief::SessionTimes;
use self::watches::WatchBook;
use super::check::{Checks, Floor, OwnRead};
use super::manners::{Manners, Mode};
use crate::client::{Frames, Ticket};
use crate::ids::{ConnId, ServerId, Xid, Zxid};
use crate::jute::Record;
use crate::prng::Prng;
use crate::record::opcode::OpCode;
use crate::record::proto::ConnectResponse;

/// A standing connection.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Connection {
    pub(super) server: ServerId,
    pub(super) conn: ConnId,
}

/// What a client waits for.
#[derive(Debug)]
struct Pending {
    xid: Xid,
    op: OpCode,
    path: String,
    /// For reads: arms a watch. For creates: ephemeral. For addWatch: recursive.
    watch: bool,
    /// For writes: the value.
    data: Option<Bytes>,
    /// For syncs: what was acknowledged to anybody when it was sent.
    floor: Option<Floor>,
}

/// One client.
pub(super) struct Client {
    pub(super) connection: Option<Connection>,
    /// Names the connection for messages that may arrive after its end.
    pub(super) serial: u64,
    /// When the last bytes on their way to this client arrive.
    pub(super) tail_us: u64,
    /// When the last bytes on their way from this client arrive.
    pub(super) upstream_us: u64,
    pub(super) times: SessionTimes,
    /// Whether the client only pings and competes for the lock.
    pub(super) is_idle: bool,
    /// The zxids that the operator has removed from the history during this connection.
    removed_history: Option<Range<Zxid>>,
    number: usize,
    prng: Prng,
    /// Counts its requests from 1 on each connection.
    counts_anew: bool,
    /// Says the first things right behind its connect request, without waiting for the answer.
    is_hasty: bool,
    /// Changes its connection every few turns, so that the numbers of its requests meet again soon.
    is_restless: bool,
    /// Hardly writes, and asks again and again whether it sees everything.
    is_reader: bool,
    /// Its sessions are known to one server only, until their first ephemeral.
    begins_local: bool,
    /// Requests under way at once.
    depth: usize,
    /// One request in so many is the last of a turn.
    pause: u64,
    timeout_ms: i32,
    ticket: Ticket,
    attached: bool,
    /// When it last heard of its server, or began to wait for it.
    heard_us: u64,
    /// A connection of this session was given up before the server had answered: it may still take the session over.
    left_unanswered: bool,
    /// The server this session was last attached to.
    home: Option<ServerId>,
    /// Writes that were under way on connections that were lost, until a read has shown them.
    adrift: Vec<Bytes>,
    inbox: Frames,
    outbox: Vec<u8>,
    next_xid: i32,
    names: u64,
    pending: VecDeque<Pending>,
    watches: WatchBook,
    /// The newest mzxid seen of each path, also from own writes: no read may show an older one.
    seen: BTreeMap<String, Zxid>,
    /// What a sync has promised at least.
    fresh: Floor,
    /// The version of each path as the last read showed it.
    versions: BTreeMap<String, i32>,
    /// Acknowledged ephemerals of this session that nobody asked to delete.
    ephemerals: BTreeSet<String>,
}

impl Client {
    pub(super) fn new(number: usize, mut prng: Prng, manners: &Manners) -> Self {
        let timeout_ms = *prng.pick(&[2_000, 4_000, 6_000, 20_000]);
        let is_restless = manners.hurry && prng.one_in(4);
        let (depth, pause) = *prng.pick(&[(1, 2), (4, 3), (4, 3), (4, 3), (30, 12)]);
        Self {
            connection: None,
            serial: 0,
            tail_us: 0,
            upstream_us: 0,
            times: SessionTimes::default(),
            is_idle: false,
            removed_history: None,
            number,
            counts_anew: manners.count_anew && (is_restless || prng.one_in(2)),
            is_hasty: manners.hurry && prng.one_in(4),
            is_restless,
            is_reader: manners.hurry && !is_restless && prng.one_in(3),
            begins_local: manners.has(Mode::LocalSessions),
            prng,
            depth,
            pause,
            timeout_ms,
            ticket: Ticket::default(),
            attached: false,
            heard_us: 0,
            left_unanswered: false,
            home: None,
            adrift: Vec::new(),
            inbox: Frames::default(),
            outbox: Vec::new(),
            next_xid: 1,
            names: 0,
            pending: VecDeque::new(),
            watches: WatchBook::default(),
            seen: BTreeMap::new(),
            fresh: Floor::default(),
            versions: BTreeMap::new(),
            ephemerals: BTreeSet::new(),
        }
    }

    /// A connection stands: the first bytes to send.
    pub(super) fn connected(&mut self, connection: Connection, now_us: u64) -> Vec<u8> {
        self.connection = Some(connection);
        self.heard_us = now_us;
        self.times.connect_us = now_us;
        if self.counts_anew {
            self.next_xid = 1;
        }
        let mut bytes = self.ticket.hello(self.timeout_ms);
        if self.is_hasty {
            // Watches first, as always: what is answered before them would count as known.
            if let Some(request) = self.watches.registration(self.ticket.last_zxid) {
                bytes.extend(self.set_watches(&request));
            }
            bytes.extend(self.burst());
        }
        bytes
    }

    /// The connection ended: what was under way has an unknown outcome, the watches must be registered
    /// again.
    pub(super) fn closed(&mut self) {
        let was_attached = std::mem::take(&mut self.attached);
        self.left_unanswered |= !was_attached;
        self.connection = None;
        self.serial += 1;
        self.inbox.clear();
        self.outbox.clear();
        let lost = std::mem::take(&mut self.pending);
        // What was said on a connection that nobody had answered comes later if that still takes the session over.
        let lost = lost.into_iter().filter(|_| was_attached);
        self.adrift.extend(lost.filter_map(|pending| pending.data));
        self.watches.disconnected();
        if self.removed_history.take().is_some() {
            self.forget_session();
        }
    }

    /// Discards the session and all that was seen in it. The next connection asks for a new one.
    pub(super) fn forget_session(&mut self) {
        self.ticket = Ticket::default();
        self.times = SessionTimes::default();
        self.seen.clear();
        self.ephemerals.clear();
        self.versions.clear();
        self.adrift.clear();
        self.home = None;
        self.watches = WatchBook::default();
        self.fresh = Floor::default();
    }

    /// The server that this client was last attached to.
    pub(super) fn home(&self) -> Option<ServerId> {
        self.home
    }

    pub(super) fn is_attached(&self) -> bool {
        self.attached
    }

    /// One turn in so many is the last on its connection.
    pub(super) fn turns_on_one(&self) -> u64 {
        match (self.is_idle, self.is_restless) {
            (true, _) => 400,
            (false, true) => 3,
            (false, false) => 80,
        }
    }

    /// Whether a server that serves on has no reason to end the connection with this serial: it is the newest one of its
    /// session, which nobody has asked to end.
    pub(super) fn relies_on(&self, serial: u64) -> bool {
        let closes = |pending: &Pending| pending.op == OpCode::CloseSession;
        self.serial == serial
            && self.attached
            && !self.left_unanswered
            && self.removed_history.is_none()
            && !self.pending.iter().any(closes)
    }

    /// Whether the client has waited for its server for so long that it tries another connection.
    pub(super) fn is_impatient(&self, now_us: u64) -> bool {
        let patience_us = if self.attached {
            self.times.granted_us * 2 / 3
        } else {
            u64::from(self.timeout_ms.unsigned_abs()) * 1_000 / 3
        };
        self.connection.is_some() && now_us > self.heard_us + patience_us
    }

    /// What leaves this client now: the syncs among it remember what had been acknowledged by then.
    pub(super) fn leaving(&mut self, checks: &Checks) {
        let syncs = self.pending.iter_mut().rev();
        for sync in syncs.take_while(|p| p.op != OpCode::Sync || p.floor.is_none()) {
            if sync.op == OpCode::Sync {
                sync.floor = Some(checks.floor());
            }
        }
    }

    /// What the client has to say by itself.
    pub(super) fn take_outbox(&mut self) -> Vec<u8> {
        std::mem::take(&mut self.outbox)
    }

    /// Takes bytes from the server. False if the server said that the session is over or ended it.
    pub(super) fn on_bytes(&mut self, bytes: &[u8], now_us: u64, checks: &mut Checks) -> bool {
        self.heard_us = now_us;
        self.inbox.push(bytes);
        while let Some(frame) = self.inbox.take().expect("a server sends frames") {
            let goes_on = if self.attached {
                self.on_frame(&frame, checks)
            } else {
                self.on_connected(&frame, checks)
            };
            if !goes_on {
                return false;
            }
        }
        true
    }

    fn on_connected(&mut self, frame: &[u8], checks: &mut Checks) -> bool {
        let response =
            ConnectResponse::from_slice(frame).expect("the server answers with a ConnectResponse");
        if response.read_only == Some(true) {
            let evidence = "a read-only server has answered, though it was not asked to".to_owned();
            self.violated(checks, "ReadOnly", evidence);
        }
        let before = self.ticket.id;
        if !self.ticket.accept(&response) {
            self.forget_session();
            checks.coverage.expired_sessions += 1;
            return false;
        }
        let here = self.connection.map(|connection| connection.server);
        if before == response.session_id {
            checks.coverage.reattached_sessions += 1;
            checks.coverage.moved_sessions += u64::from(self.home != here);
        }
        self.left_unanswered &= before == response.session_id;
        self.home = here;
        self.attached = true;
        self.times.granted_us = u64::from(response.timeout_ms.unsigned_abs()) * 1_000;
        self.times.granted_at_us = self.times.connect_us;
        let registration = self.watches.registration(self.ticket.last_zxid);
        if let Some(request) = registration.filter(|_| !self.is_hasty) {
            checks.coverage.set_watches += 1;
            self.outbox = self.set_watches(&request);
        }
        true
    }

    /// A read was answered at `zxid`: by now everything must be visible that was under way on the connections
    /// before this one.
    fn sees_own_writes(&mut self, zxid: Zxid, checks: &mut Checks) {
        let Some(server) = self.home.filter(|_| !self.adrift.is_empty()) else {
            return;
        };
        checks.on_own_read(OwnRead {
            zxid,
            session: self.ticket.id,
            server,
            written: std::mem::take(&mut self.adrift),
        });
    }
}
