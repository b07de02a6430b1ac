//! What all connections of a server share, and how committed txns reach them.
//!
//! Law kept here: [`ZkServer::apply`] is the only way into the tree while clients are served. It holds the
//! tree's write side for the whole batch: txn by txn first the tree, then the events, then the answer and
//! the reads that waited for it. Counterpart: `ZooKeeperServer`, `FinalRequestProcessor`,
//! `ServerCnxnFactory`.

mod batch;
mod gap;
mod handshake;
mod lease;
#[cfg(test)]
mod tests;

use std::collections::{BTreeMap, VecDeque};
use std::fmt;
use std::net::IpAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicI64, AtomicU8, AtomicUsize, Ordering};

use hashbrown::HashMap;
use parking_lot::{Mutex, RwLock};

use batch::Batch;

use super::audit::PendingWrites;
use super::connection::{Fault, ServerCnxn};
use super::lane::Phase;
use super::load::Load;
use super::stats::{ConnectionStats, Latency, ServerStats};
use super::throttle::ConnectionThrottle;
use super::{Delivery, ServerOptions, Waker};
use crate::auth::sasl::NonceKey;
use crate::event::ServerState;
use crate::ids::{ConnId, SessionId, Zxid};
use crate::metrics::Metrics;
use crate::planted::{self, Planted};
use crate::prng::Prng;
use crate::session::{Leases, LocalSessions, TouchTable, session_id_start};
use crate::time::{Instant, Now};
use crate::tree::DataTree;
use crate::watch::WatchManager;

/// A connection may be silent for so many ms longer than its session's timeout: who judges sessions counts in whole
/// ticks, and a client that speaks up before its session has expired keeps both.
const SILENCE_GRACE_MS: u64 = 2_000;

/// What a request has before its record: xid and opcode.
const REQUEST_HEAD: usize = 8;

/// Why a connection is not accepted: it is closed without a byte.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Refusal {
    /// Its address has `maxClientCnxns` connections.
    PerAddress(u32),
    /// The server has `maxCnxns` connections.
    Total(u32),
}

impl fmt::Display for Refusal {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::PerAddress(max) => write!(f, "the address has {max} connections already"),
            Self::Total(max) => write!(f, "the server has {max} connections already"),
        }
    }
}

/// Whether and how clients are served.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Mode {
    Stopped,
    Serving,
    ReadOnly,
    /// The ensemble is served, by others: `leaderServes=no`.
    Leading,
}

impl Mode {
    fn takes_clients(self) -> bool {
        matches!(self, Self::Serving | Self::ReadOnly)
    }
}

/// What one call counted: totals, added to the server's statistics at its end, and what goes to the metrics at once.
pub(super) struct Tally<'a> {
    pub(super) metrics: &'a Metrics,
    pub(super) received: u64,
    pub(super) sent: u64,
    pub(super) latency: Latency,
    /// Reads answered in place.
    pub(super) reads: u64,
    /// Reads that had to wait.
    pub(super) waited_reads: u64,
    /// Writes and syncs.
    pub(super) writes: u64,
}

impl<'a> Tally<'a> {
    pub(super) fn new(metrics: &'a Metrics) -> Self {
        Self {
            metrics,
            received: 0,
            sent: 0,
            latency: Latency::default(),
            reads: 0,
            waited_reads: 0,
            writes: 0,
        }
    }
}

/// All connections.
#[derive(Default)]
struct Registry {
    by_id: BTreeMap<ConnId, Arc<ServerCnxn>>,
    by_session: HashMap<SessionId, Arc<ServerCnxn>>,
    by_address: HashMap<IpAddr, u32>,
    /// Who asked whether its session lives, in the order in which the leader is asked and answers. Two connections can
    /// ask for one session, and it may end between the questions.
    revalidating: VecDeque<(SessionId, ConnId)>,
    /// Some of them may wait for the next leader.
    has_gap: bool,
    /// The last transaction that clients may have seen before the leader was lost.
    served_zxid: Zxid,
}

/// The part of a server that serves clients, shared by all connections and the core.
pub struct ZkServer {
    options: ServerOptions,
    tree: RwLock<DataTree>,
    watches: Mutex<WatchManager>,
    watch_bytes: Arc<AtomicUsize>,
    registry: Mutex<Registry>,
    touches: TouchTable,
    leases: Leases,
    /// A leaf of the lock order.
    pub(super) local: Mutex<LocalSessions>,
    stats: Mutex<ServerStats>,
    metrics: Arc<Metrics>,
    /// What waits in all lanes.
    load: Arc<Load>,
    next_session: AtomicI64,
    mode: AtomicU8,
    state: Mutex<ServerState>,
    /// `None` standalone.
    members: Mutex<Option<Members>>,
    /// A txn told another digest than the tree had after it.
    diverged: AtomicBool,
    /// The leader's own tree gives other digests here than there.
    incomparable: AtomicBool,
    /// How many may have a session at a time; `None` if nobody counts.
    throttle: Option<Mutex<ConnectionThrottle>>,
    /// There is no memory for more znodes.
    is_full: AtomicBool,
    nonce_key: NonceKey,
    /// Writes that the audit log has yet to record; `None` if auditing is off.
    pub(super) audit: Option<PendingWrites>,
}

/// What `/zookeeper/config` shows of an ensemble.
struct Members {
    text: String,
    version: i64,
    wall_ms: i64,
}

impl Members {
    fn show(&self, tree: &mut DataTree) {
        let node = tree.node(crate::path::CONFIG);
        // Without a version every server has a list of its own.
        // Restored data can hold another ensemble's list under the same version.
        let is_current = node.is_some_and(|node| {
            node.stat().mzxid.0 == self.version && node.data() == Some(self.text.as_bytes())
        });
        if self.version == 0 || !is_current {
            tree.set_config_node(self.text.as_bytes(), self.version, self.wall_ms);
        }
    }
}

impl fmt::Debug for ZkServer {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("ZkServer")
            .field("options", &self.options)
            .finish_non_exhaustive()
    }
}

impl ZkServer {
    /// A server with an empty tree that serves nobody yet. `start` makes its session ids differ from
    /// those of its earlier lives: wall-clock ms will do.
    #[must_use]
    pub fn new(options: ServerOptions, start: Instant) -> Self {
        let first = session_id_start(options.server_id, start);
        let watches = WatchManager::new();
        let chance = Prng::new(first.0.cast_unsigned());
        Self {
            throttle: ConnectionThrottle::new(&options.load, chance).map(Mutex::new),
            is_full: AtomicBool::new(false),
            audit: options.auth.audit.is_some().then(PendingWrites::default),
            options,
            tree: RwLock::new(DataTree::new()),
            watch_bytes: watches.gauge(),
            watches: Mutex::new(watches),
            registry: Mutex::default(),
            touches: TouchTable::default(),
            leases: Leases::default(),
            local: Mutex::default(),
            stats: Mutex::default(),
            metrics: Arc::default(),
            load: Arc::default(),
            next_session: AtomicI64::new(first.0),
            mode: AtomicU8::new(Mode::Stopped as u8),
            state: Mutex::new(ServerState::Looking),
            members: Mutex::default(),
            diverged: AtomicBool::new(false),
            incomparable: AtomicBool::new(false),
            nonce_key: NonceKey::default(),
        }
    }

    /// Makes the nonces of SASL from `nonce_key`. Without one everybody knows them beforehand.
    #[must_use]
    pub fn with_nonce_key(self, nonce_key: NonceKey) -> Self {
        Self { nonce_key, ..self }
    }

    pub(super) fn nonce_key(&self) -> &NonceKey {
        &self.nonce_key
    }

    /// Counts into `metrics` from now on, which others count into as well.
    #[must_use]
    pub fn with_metrics(self, metrics: Arc<Metrics>) -> Self {
        Self { metrics, ..self }
    }

    /// What is counted.
    #[must_use]
    pub fn metrics(&self) -> &Metrics {
        &self.metrics
    }

    /// What the operator configured.
    #[must_use]
    pub fn options(&self) -> &ServerOptions {
        &self.options
    }

    /// The tree. Only [`Self::apply`] may change it while clients are served.
    #[must_use]
    pub fn tree(&self) -> &RwLock<DataTree> {
        &self.tree
    }

    /// The watches of all connections; a leaf of the lock order.
    #[must_use]
    pub fn watches(&self) -> &Mutex<WatchManager> {
        &self.watches
    }

    /// How many sessions only this server knows.
    #[must_use]
    pub fn local_sessions(&self) -> usize {
        self.local.lock().count()
    }

    /// Who gave a sign of life.
    #[must_use]
    pub fn touches(&self) -> &TouchTable {
        &self.touches
    }

    /// Another tree, at start or after a SNAP or TRUNC. Nobody is served meanwhile.
    pub fn replace_tree(&self, tree: DataTree) {
        let last_zxid = tree.last_processed_zxid();
        *self.tree.write() = tree;
        self.on_truncated(last_zxid);
        self.diverged.store(false, Ordering::Relaxed);
        self.incomparable.store(false, Ordering::Relaxed);
    }

    /// This tree is the leader's own copy, and its digests differ all the same: they say nothing.
    pub fn disregard_digests(&self) {
        self.incomparable.store(true, Ordering::Relaxed);
    }

    /// This tree is what the others copy from now on, whatever spoke against it.
    pub fn accept_tree(&self) {
        self.diverged.store(false, Ordering::Relaxed);
    }

    /// Whether a txn told another digest than this tree had after it. Over when another tree takes its place.
    #[must_use]
    pub fn is_diverged(&self) -> bool {
        self.diverged.load(Ordering::Relaxed)
    }

    /// Whether there is memory for more znodes: without it nothing is created.
    pub fn set_full(&self, is_full: bool) {
        self.is_full.store(is_full, Ordering::Relaxed);
    }

    /// Whether nothing is created for want of memory.
    #[must_use]
    pub fn is_full(&self) -> bool {
        self.is_full.load(Ordering::Relaxed)
    }

    /// The ensemble that `/zookeeper/config` shows whenever serving begins: what stands there is the server's own
    /// configuration, not what another server or an older start left in the database. While clients are served only a txn
    /// changes it. `text` is the canonical one of `version`; `wall_ms` becomes the znode's mtime.
    pub fn show_members(&self, text: String, version: i64, wall_ms: i64) {
        *self.members.lock() = Some(Members {
            text,
            version,
            wall_ms,
        });
    }

    /// Serves clients from now on, as `state`.
    pub fn start_serving(&self, state: ServerState) {
        *self.state.lock() = state;
        self.set_mode(Mode::Serving);
    }

    /// Leads without clients of its own from now on (`leaderServes=no`).
    pub fn start_leading_only(&self) {
        *self.state.lock() = ServerState::Leading;
        self.set_mode(Mode::Leading);
    }

    /// Serves reads only, to clients that are content with that: there is no quorum. Sessions are local
    /// to this server and end with their connection.
    pub fn start_serving_read_only(&self) {
        self.set_mode(Mode::ReadOnly);
    }

    /// Closes every connection. Requests that are on their way are never answered.
    pub fn stop_serving(&self, state: ServerState) {
        self.pause_serving(state);
        let mut registry = self.registry.lock();
        registry.by_session.clear();
        registry.revalidating.clear();
        for cnxn in registry.by_id.values() {
            cnxn.shut();
            cnxn.wake();
        }
        self.flush_audit();
    }

    /// Records the writes in flight in the audit log; their results will not be known here.
    fn flush_audit(&self) {
        if let Some(audit) = &self.audit {
            audit.flush();
        }
    }

    /// Whether clients are served, if only with reads.
    #[must_use]
    pub fn is_serving(&self) -> bool {
        self.mode().takes_clients()
    }

    /// Whether every txn in the tree is committed, as it is while the ensemble is served. After a start the
    /// tree also has what the log has, and the leader that is found may cut some of that off; so long no
    /// snapshot may be taken but the one that a synchronization ends with, or the txns would come back.
    #[must_use]
    pub fn is_settled(&self) -> bool {
        matches!(self.mode(), Mode::Serving | Mode::Leading)
    }

    /// Whether a snapshot of the tree may be taken. One of a tree that is known to be wrong would outlive what is known of it:
    /// the next start finds nothing behind it that says so.
    #[must_use]
    pub fn is_worth_keeping(&self) -> bool {
        let is_wrong = self.is_diverged() && !self.incomparable.load(Ordering::Relaxed);
        self.is_settled() && !is_wrong
    }

    /// Whether only reads are served.
    #[must_use]
    pub fn is_read_only(&self) -> bool {
        self.mode() == Mode::ReadOnly
    }

    /// What the server is at the moment.
    #[must_use]
    pub fn state(&self) -> ServerState {
        *self.state.lock()
    }

    /// A session id nobody had before.
    pub fn allocate_session(&self) -> SessionId {
        loop {
            let id = self.next_session.fetch_add(1, Ordering::Relaxed);
            if id != i64::MIN && id != 0 {
                return SessionId(id);
            }
        }
    }

    /// A client has connected.
    ///
    /// # Errors
    /// If there are too many connections; the driver closes the socket.
    pub fn open(
        &self,
        conn: ConnId,
        peer: IpAddr,
        waker: Arc<dyn Waker>,
        now: Instant,
    ) -> Result<Arc<ServerCnxn>, Refusal> {
        let peer = peer.to_canonical();
        let mut registry = self.registry.lock();
        let (max, max_per_address) = (self.options.max_cnxns, self.options.max_client_cnxns);
        if max != 0 && registry.by_id.len() >= max as usize {
            self.metrics.connection_rejected.increment();
            return Err(Refusal::Total(max));
        }
        let from_there = registry.by_address.entry(peer).or_default();
        if max_per_address != 0 && *from_there >= max_per_address {
            self.metrics.connection_rejected.increment();
            return Err(Refusal::PerAddress(max_per_address));
        }
        *from_there += 1;
        let load = Arc::clone(&self.load);
        let cnxn = Arc::new(ServerCnxn::new(conn, peer, waker, load, now));
        if let Some(threshold) = self.options.load.large_request_threshold {
            cnxn.lane().lock().large_from = threshold.saturating_sub(REQUEST_HEAD);
        }
        registry.by_id.insert(conn, Arc::clone(&cnxn));
        Ok(cnxn)
    }

    /// The connection is gone. Its watches go with it, its session does not.
    pub fn close(&self, conn: ConnId) {
        let mut registry = self.registry.lock();
        let Some(cnxn) = registry.by_id.remove(&conn) else {
            return;
        };
        registry.forget_session(&cnxn);
        let from_there = registry.by_address.get_mut(&cnxn.peer());
        match from_there {
            Some(count) if *count > 1 => *count -= 1,
            _ => {
                registry.by_address.remove(&cnxn.peer());
            }
        }
        drop(registry);
        cnxn.shut();
        if !planted::is(Planted::WatcherStays) {
            self.watches.lock().remove_watcher(conn);
        }
        self.relieve();
    }

    /// Closes connections that should have a session by now, and those that were silent for the timeout of theirs:
    /// the session may live on through another server, and then nobody else would end them. Call it about once a
    /// second.
    pub fn sweep(&self, now: Instant) {
        let registry = self.registry.lock();
        for cnxn in registry.by_id.values() {
            let mut lane = cnxn.lane().lock();
            match lane.phase {
                Phase::Fresh => {
                    let age_ms = now.ms_since(cnxn.established());
                    if age_ms < self.options.sessionless_timeout_ms {
                        continue;
                    }
                    self.metrics.sessionless_connections_expired.increment();
                }
                Phase::Serving | Phase::Proving(_) => {
                    let heard = cnxn.touch().last().max(lane.served_since);
                    let silent_ms = now.ms_since(heard);
                    let grace_ms = if lane.read_only { 0 } else { SILENCE_GRACE_MS };
                    if silent_ms < timeout_ms(lane.timeout_ms) + grace_ms {
                        continue;
                    }
                    lane.fault = Some(Fault::Silent(silent_ms));
                }
                Phase::Waiting { .. } | Phase::Over => continue,
            }
            lane.shut();
            lane.count(&self.load);
            drop(lane);
            cnxn.wake();
        }
        self.local
            .lock()
            .expire(now, |session| registry.by_session.contains_key(&session));
        drop(registry);
        self.relieve();
    }

    /// Limits the memory that all connections together may take: unread answers and events, requests under way, and
    /// requests of which a part has come.
    pub fn limit_memory(&self, bytes: usize) {
        self.load.set_kept_max(bytes);
    }

    /// Tells that a connection's driver waits for a turn for something large, or that it has had it. Meanwhile no other
    /// connection answers anything large without one (`Flow::Large`).
    pub fn change_turns(&self, begins: bool) {
        self.load.change_turns(begins);
    }

    /// Beyond the limit of memory, gives up those who have most, until an eighth is free. Lets requests go on for which there
    /// is room now.
    #[inline]
    pub(super) fn relieve(&self) {
        let max = self.options.load.requests_max as usize;
        if max != 0 {
            let room = max.saturating_sub(self.load.outstanding());
            self.load.queue.wake(room);
        }
        if self.load.is_beyond(8) {
            self.give_up_largest();
        }
        if self.watch_bytes.load(Ordering::Relaxed) > self.load.kept_max() {
            self.give_up_largest_watcher();
        }
    }

    /// Watches that are about to go are removed first: nobody is cut off for their sake.
    #[cold]
    fn give_up_largest_watcher(&self) {
        let (mut watches, max) = (self.watches.lock(), self.load.kept_max());
        if watches.remove_more() || watches.bytes() <= max {
            return;
        }
        let Some((bytes, conn)) = watches.largest() else {
            return;
        };
        drop(watches);
        if let Some(cnxn) = self.registry.lock().by_id.get(&conn) {
            let mut lane = cnxn.lane().lock();
            lane.give_up(Fault::Watches(bytes, max));
            lane.count(&self.load);
            drop(lane);
            cnxn.wake();
        }
        // Only now: a client that is served must not lack a watch.
        self.watches.lock().remove_watcher(conn);
    }

    #[cold]
    fn give_up_largest(&self) {
        let registry = self.registry.lock();
        let mut holders: Vec<_> = registry
            .by_id
            .values()
            .map(|cnxn| (cnxn.lane().lock().counted.kept, cnxn))
            .filter(|(kept, _)| *kept > 0)
            .collect();
        holders.sort_by_key(|(kept, _)| std::cmp::Reverse(*kept));
        for (kept, cnxn) in holders {
            if !self.load.is_beyond(7) {
                return;
            }
            let mut lane = cnxn.lane().lock();
            lane.give_up(Fault::Memory(kept, self.load.kept_max()));
            lane.count(&self.load);
            drop(lane);
            cnxn.wake();
        }
    }

    /// Goes on removing the watches of connections that are gone: a few thousand at a time, for everybody else waits
    /// meanwhile. Says whether there are more.
    pub fn remove_more_watches(&self) -> bool {
        self.watches.lock().remove_more()
    }

    /// Closes the connection of a session, if it is here (the `kill` of an operator).
    pub fn close_session_connection(&self, session: SessionId) {
        let cnxn = self.registry.lock().by_session.remove(&session);
        self.replaced(cnxn);
    }

    /// Closes the connections that `is_chosen` says yes to, one by one; how many there were. Their sessions live on, and
    /// their clients find another server.
    pub fn shed_connections(&self, mut is_chosen: impl FnMut() -> bool) -> usize {
        let registry = self.registry.lock();
        let chosen: Vec<_> = registry.by_id.values().filter(|_| is_chosen()).collect();
        for cnxn in &chosen {
            cnxn.shut();
            cnxn.wake();
        }
        chosen.len()
    }

    /// A connection that has its session no more ends.
    fn replaced(&self, cnxn: Option<Arc<ServerCnxn>>) {
        if let Some(cnxn) = cnxn {
            cnxn.shut();
            cnxn.wake();
        }
    }

    /// Takes deliveries into the tree, in order, and tells the clients.
    pub fn apply(&self, deliveries: &[Delivery], now: Now) {
        let mut tree = self.or_wait(self.tree.try_write(), || self.tree.write());
        let mut batch = Batch::new(self, now.instant);
        for delivery in deliveries {
            match delivery {
                Delivery::Txn(record) => batch.txn(&mut tree, record),
                Delivery::GapBegins => {
                    batch.registry.served_zxid = tree.last_processed_zxid();
                    self.begin_gap(&mut batch.registry, now.instant);
                }
                Delivery::GapEnds { hands_on } => self.end_gap(&mut batch.registry, *hands_on),
                Delivery::SyncDone(conn) => batch.sync_done(&tree, *conn),
                Delivery::Revalidated { session, valid } => batch.revalidated(*session, *valid),
            }
        }
        let (woken, tally) = batch.finish();
        drop(tree);
        self.count(&tally);
        self.relieve();
        for cnxn in woken {
            cnxn.wake();
        }
    }

    /// Counts of the whole server.
    #[must_use]
    pub fn stats(&self) -> ServerStats {
        let connections = self.registry.lock().by_id.len() as u64;
        ServerStats {
            outstanding: self.load.outstanding() as u64,
            connections,
            ..*self.stats.lock()
        }
    }

    /// Starts counting anew (`srst`).
    pub fn reset_stats(&self) {
        *self.stats.lock() = ServerStats::default();
    }

    /// Starts counting anew for every connection (`crst`).
    pub fn reset_connection_stats(&self) {
        for cnxn in self.registry.lock().by_id.values() {
            cnxn.reset_stats();
        }
    }

    /// Every connection, oldest first.
    #[must_use]
    pub fn connections(&self) -> Vec<ConnectionStats> {
        let registry = self.registry.lock();
        registry.by_id.values().map(|cnxn| cnxn.stats()).collect()
    }

    /// Counts a packet that is no request: the first one of a connection, or a four-letter word.
    pub(super) fn count_packet(&self) {
        self.stats.lock().packets_received += 1;
    }

    pub(super) fn count(&self, tally: &Tally<'_>) {
        if tally.received == 0 && tally.sent == 0 {
            return;
        }
        let mut stats = self.or_wait(self.stats.try_lock(), || self.stats.lock());
        stats.packets_received += tally.received;
        stats.packets_sent += tally.sent;
        stats.latency.merge(&tally.latency);
        drop(stats);
        let metrics = &self.metrics;
        metrics.readlatency.record_us_times(0, tally.reads);
        if tally.writes > 0 {
            metrics.write_commit_proc_issued.record(tally.writes);
            metrics.read_commit_proc_issued.record(tally.waited_reads);
        }
    }

    /// A lock that was `free`, or the same after a wait, which is counted.
    #[inline]
    pub(super) fn or_wait<G>(&self, free: Option<G>, wait: impl FnOnce() -> G) -> G {
        free.unwrap_or_else(|| {
            self.metrics.lock_wait_count.increment();
            wait()
        })
    }

    fn mode(&self) -> Mode {
        match self.mode.load(Ordering::Acquire) {
            1 => Mode::Serving,
            2 => Mode::ReadOnly,
            3 => Mode::Leading,
            _ => Mode::Stopped,
        }
    }

    fn set_mode(&self, mode: Mode) {
        if mode != Mode::Stopped
            && let Some(members) = &*self.members.lock()
        {
            members.show(&mut self.tree.write());
        }
        self.mode.store(mode as u8, Ordering::Release);
    }
}

fn timeout_ms(timeout_ms: i32) -> u64 {
    u64::try_from(timeout_ms).unwrap_or(0)
}

impl Registry {
    /// The session of `cnxn` has no connection here any more, unless it has another one by now.
    fn forget_session(&mut self, cnxn: &ServerCnxn) {
        let session = cnxn.session();
        let ours = self
            .by_session
            .get(&session)
            .is_some_and(|current| current.id() == cnxn.id());
        if ours {
            self.by_session.remove(&session);
        }
    }
}
