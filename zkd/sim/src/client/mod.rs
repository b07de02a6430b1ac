//! Simulated clients, which use the real wire protocol and check every response.
//!
//! A client pipelines a random mix of operations. When its connection ends, it reattaches its
//! session to a server and re-registers its watches. When its session has ended, it opens a new
//! one.
//!
//! Each client checks the properties that depend on the order of its own responses: FIFO order,
//! monotonic reads, visibility of its own writes and ephemerals, fresh reads after a `sync`
//! request, and exactly one watch event before any response that shows the change.
//!
//! Most clients restart their xids on every connection, as kazoo does, so an xid alone does not
//! identify a request within a session.

mod answers;
mod belief;
mod keeper;
mod requests;
mod watches;

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::ops::Range;

use bytes::Bytes;
use zkd_proto::client::{FrameDecoder, SessionState};
use zkd_proto::ids::{ConnId, ServerId, Xid, Zxid};
use zkd_proto::jute::Record;
use zkd_proto::prng::Prng;
use zkd_proto::record::opcode::OpCode;
use zkd_proto::record::proto::ConnectResponse;

use self::belief::ClientConnectionTimes;
use self::keeper::{KeeperClient, KeeperWrite};
use self::watches::WatchTracker;
use crate::check::{AckedWatermark, CheckerState, ReadAfterReconnect};
use crate::profile::{NoQuorumFeature, RunProfile};

/// Identifies a client's open connection to a server.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Connection {
    pub(crate) server: ServerId,
    pub(crate) conn: ConnId,
}

/// Request that is waiting for its response.
#[derive(Debug)]
struct PendingRequest {
    xid: Xid,
    op: OpCode,
    /// Whether the request exceeds the smaller of the servers' `jute.maxbuffer` values.
    may_be_oversized: bool,
    path: String,
    /// For a read, whether it sets a watch; for a create, whether the znode is ephemeral; for
    /// addWatch, whether the watch is recursive.
    flag: bool,
    /// For a write, the value.
    data: Option<Bytes>,
    /// For a `sync` request, the writes that had been acknowledged to any client when it was sent.
    watermark: Option<AckedWatermark>,
    /// For ClickHouse Keeper's writes, the operations.
    keeper_write: Option<KeeperWrite>,
}

/// State of one simulated client.
pub(crate) struct Client {
    pub(crate) connection: Option<Connection>,
    /// Sequence number of the current connection, used to discard messages of earlier ones.
    pub(crate) connection_serial: u64,
    /// Arrival time of the last bytes in flight to this client.
    pub(crate) last_arrival_at_client_us: u64,
    /// Arrival time of the last bytes in flight from this client.
    pub(crate) last_arrival_at_server_us: u64,
    pub(crate) times: ClientConnectionTimes,
    /// Whether the client only pings and competes for the lock.
    pub(crate) only_pings_and_locks: bool,
    /// The zxids that the operator has removed from the history during this connection.
    removed_history: Option<Range<Zxid>>,
    number: usize,
    prng: Prng,
    /// Whether the xids restart at 1 on each connection.
    resets_xid: bool,
    /// Whether the first requests follow the connect request without waiting for its response.
    sends_before_connect_response: bool,
    /// Whether the client reconnects every few turns, so that its xids repeat soon.
    reconnects_often: bool,
    /// Whether bursts include invalid writes.
    sends_invalid: bool,
    /// Whether the client mostly sends `sync` requests and reads, and rarely writes.
    mostly_reads: bool,
    /// Whether sessions start as local sessions, until they create their first ephemeral.
    starts_with_local_session: bool,
    /// Maximum number of requests in flight.
    pipeline_depth: usize,
    /// Before each request, the client ends its turn with probability 1 in this many.
    end_turn_one_in: u64,
    pub(crate) timeout_ms: i32,
    session_state: SessionState,
    attached: bool,
    /// When the client last received data from its server, or started to connect.
    last_received_us: u64,
    /// True if the client abandoned a connect request that may still take over the session.
    has_abandoned_connect: bool,
    /// The server to which this session was last attached.
    last_server: Option<ServerId>,
    /// Values of the writes that were in flight on lost connections. The next read checks them.
    unknown_outcome_values: Vec<Bytes>,
    inbox: FrameDecoder,
    outbox: Vec<u8>,
    next_xid: i32,
    name_counter: u64,
    pending: VecDeque<PendingRequest>,
    watches: WatchTracker,
    /// The newest mzxid seen for each path, including own writes. No read may show an older one.
    seen_mzxids: BTreeMap<String, Zxid>,
    /// The writes that reads must reflect since the last `sync` request.
    sync_watermark: AckedWatermark,
    /// The version of each path, as of the last read.
    versions: BTreeMap<String, i32>,
    /// Acknowledged ephemerals of this session that the client has not requested to delete.
    ephemerals: BTreeSet<String>,
    /// Set if the client uses ClickHouse Keeper's extensions.
    keeper: Option<KeeperClient>,
}

impl Client {
    pub(crate) fn new(number: usize, mut prng: Prng, profile: &RunProfile) -> Self {
        let timeout_ms = *prng.pick(&[2_000, 4_000, 6_000, 20_000]);
        let reconnects_often = profile.has_eager_clients && prng.one_in(4);
        let (depth, pause) = *prng.pick(&[(1, 2), (4, 3), (4, 3), (4, 3), (30, 12)]);
        Self {
            connection: None,
            connection_serial: 0,
            last_arrival_at_client_us: 0,
            last_arrival_at_server_us: 0,
            times: ClientConnectionTimes::default(),
            only_pings_and_locks: false,
            removed_history: None,
            number,
            resets_xid: profile.resets_xids && (reconnects_often || prng.one_in(2)),
            sends_before_connect_response: profile.has_eager_clients && prng.one_in(4),
            reconnects_often,
            sends_invalid: profile.invalid_writes,
            mostly_reads: profile.has_eager_clients && !reconnects_often && prng.one_in(3),
            starts_with_local_session: profile.has(NoQuorumFeature::LocalSessions),
            prng,
            pipeline_depth: depth,
            end_turn_one_in: pause,
            timeout_ms,
            session_state: SessionState::default(),
            attached: false,
            last_received_us: 0,
            has_abandoned_connect: false,
            last_server: None,
            unknown_outcome_values: Vec::new(),
            inbox: FrameDecoder::default(),
            outbox: Vec::new(),
            next_xid: 1,
            name_counter: 0,
            pending: VecDeque::new(),
            watches: WatchTracker::default(),
            seen_mzxids: BTreeMap::new(),
            sync_watermark: AckedWatermark::default(),
            versions: BTreeMap::new(),
            ephemerals: BTreeSet::new(),
            keeper: (profile.keeper)
                .map(|run| KeeperClient::new(Prng::new(run.seed ^ ((number as u64) << 48)))),
        }
    }

    /// Records a new connection, and returns the first bytes to send on it.
    pub(crate) fn on_connect(&mut self, connection: Connection, now_us: u64) -> Vec<u8> {
        self.connection = Some(connection);
        self.last_received_us = now_us;
        self.times.last_connect_sent_us = now_us;
        if self.resets_xid {
            self.next_xid = 1;
        }
        let mut bytes = self.session_state.connect_frame(self.timeout_ms);
        if self.sends_before_connect_response {
            // Re-register the watches first. The client treats every change up to its last response
            // as seen.
            if let Some(request) = self
                .watches
                .reregistration_request(self.session_state.last_zxid)
            {
                bytes.extend(self.set_watches(&request));
            }
            bytes.extend(self.write_burst_requests());
        }
        bytes
    }

    /// Records the end of the connection. Requests in flight have an unknown outcome, and the
    /// watches must be re-registered.
    pub(crate) fn on_disconnect(&mut self) {
        let was_attached = std::mem::take(&mut self.attached);
        self.has_abandoned_connect |= !was_attached;
        self.connection = None;
        self.connection_serial += 1;
        self.inbox.clear();
        self.outbox.clear();
        let lost = std::mem::take(&mut self.pending);
        // Writes on a connection that was never attached may still be committed later, if its
        // connect request takes over the session. They are therefore not checked.
        let lost = lost.into_iter().filter(|_| was_attached);
        self.unknown_outcome_values
            .extend(lost.filter_map(|pending| pending.data));
        self.watches.on_disconnect();
        if let Some(keeper) = &mut self.keeper {
            keeper.forget_flags();
        }
        if self.removed_history.take().is_some() {
            self.forget_session();
        }
    }

    /// Discards the session and everything observed in it. The next connection requests a new
    /// session.
    pub(crate) fn forget_session(&mut self) {
        self.session_state = SessionState::default();
        self.times = ClientConnectionTimes::default();
        self.seen_mzxids.clear();
        self.ephemerals.clear();
        self.versions.clear();
        self.unknown_outcome_values.clear();
        self.last_server = None;
        self.watches = WatchTracker::default();
        self.sync_watermark = AckedWatermark::default();
    }

    /// Returns the server to which this client was last attached.
    pub(crate) fn last_server(&self) -> Option<ServerId> {
        self.last_server
    }

    pub(crate) fn is_attached(&self) -> bool {
        self.attached
    }

    /// Returns true if the client has a session and waits for no response.
    #[cfg(test)]
    pub(crate) fn is_idle(&self) -> bool {
        self.attached && self.pending.is_empty()
    }

    /// Returns the average number of turns after which the client switches to a new connection.
    pub(crate) fn turns_per_connection(&self) -> u64 {
        match (self.only_pings_and_locks, self.reconnects_often) {
            (true, _) => 400,
            (false, true) => 3,
            (false, false) => 80,
        }
    }

    /// Returns true if a serving server has no reason to close the connection `serial`: it is the
    /// session's newest connection, and the client has not requested to close the session.
    pub(crate) fn expects_connection_open(&self, serial: u64) -> bool {
        let closes = |pending: &PendingRequest| pending.op == OpCode::CloseSession;
        self.connection_serial == serial
            && self.attached
            && !self.has_abandoned_connect
            && self.removed_history.is_none()
            && !self.pending.iter().any(closes)
    }

    /// Returns true if the client has waited so long for its server that it should reconnect.
    pub(crate) fn has_timed_out(&self, now_us: u64) -> bool {
        let timeout_us = if self.attached {
            self.times.granted_timeout_us * 2 / 3
        } else {
            u64::from(self.timeout_ms.unsigned_abs()) * 1_000 / 3
        };
        self.connection.is_some() && now_us > self.last_received_us + timeout_us
    }

    /// Records the current acknowledged watermark in each `sync` request that is about to be sent.
    pub(crate) fn set_sync_request_watermarks(&mut self, checks: &CheckerState) {
        let syncs = self.pending.iter_mut().rev();
        for sync in syncs.take_while(|p| p.op != OpCode::Sync || p.watermark.is_none()) {
            if sync.op == OpCode::Sync {
                sync.watermark = Some(checks.watermark());
            }
        }
    }

    /// Takes the bytes that the client queued in reaction to a response.
    pub(crate) fn take_outbox(&mut self) -> Vec<u8> {
        std::mem::take(&mut self.outbox)
    }

    /// Processes bytes from the server. Returns false if the session has expired or ended.
    pub(crate) fn on_bytes(
        &mut self,
        bytes: &[u8],
        now_us: u64,
        checks: &mut CheckerState,
    ) -> bool {
        self.last_received_us = now_us;
        self.inbox.push(bytes);
        while let Some(frame) = self
            .inbox
            .take_frame()
            .expect("the server sends valid frames")
        {
            let is_open = if self.attached {
                self.on_frame(&frame, checks)
            } else {
                self.on_connect_response(&frame, checks)
            };
            if !is_open {
                return false;
            }
        }
        true
    }

    fn on_connect_response(&mut self, frame: &[u8], checks: &mut CheckerState) -> bool {
        let response =
            ConnectResponse::from_slice(frame).expect("the server responds with a ConnectResponse");
        if response.read_only == Some(true) {
            let evidence = "received a read-only session without requesting one".to_owned();
            self.report_violation(checks, "ReadOnly", evidence);
        }

        let before = self.session_state.id;
        if !self.session_state.apply_connect_response(&response) {
            self.forget_session();
            checks.coverage.expired_sessions += 1;
            return false;
        }

        let here = self.connection.map(|connection| connection.server);
        if before == response.session_id {
            checks.coverage.reattached_sessions += 1;
            checks.coverage.moved_sessions += u64::from(self.last_server != here);
        }

        self.has_abandoned_connect &= before == response.session_id;
        self.last_server = here;
        self.attached = true;
        self.times.granted_timeout_us = u64::from(response.timeout_ms.unsigned_abs()) * 1_000;
        self.times.granted_request_sent_us = self.times.last_connect_sent_us;

        let registration = self
            .watches
            .reregistration_request(self.session_state.last_zxid);
        if let Some(request) = registration.filter(|_| !self.sends_before_connect_response) {
            checks.coverage.set_watches += 1;
            self.outbox = self.set_watches(&request);
        }
        let flags_request = self.request_keeper_flags();
        self.outbox.extend(flags_request);
        true
    }

    /// Records a read at `zxid`, which must reflect every write from earlier connections that is
    /// ever committed.
    fn record_read_after_reconnect(&mut self, zxid: Zxid, checks: &mut CheckerState) {
        let Some(server) = self
            .last_server
            .filter(|_| !self.unknown_outcome_values.is_empty())
        else {
            return;
        };
        checks.on_read_after_reconnect(ReadAfterReconnect {
            zxid,
            session: self.session_state.id,
            server,
            in_flight_values: std::mem::take(&mut self.unknown_outcome_values),
        });
    }
}
