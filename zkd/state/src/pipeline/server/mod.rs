//! State that all client connections share, and delivery of committed transactions to them.
//!
//! Invariant: while clients are served, only [`ZkServer::apply`] changes the data tree. Any other
//! change would fire no watch and would make this server's tree diverge.
//!
//! `apply` holds the tree's write lock for the whole batch. For each transaction it changes the
//! tree, queues the watch events, and then queues the response and the reads that waited for it. A
//! client therefore receives an event before any response that shows the change. Counterpart:
//! `ZooKeeperServer`, `FinalRequestProcessor`, `ServerCnxnFactory`.

mod activity;
mod commit;
mod detach;
mod events;
mod failover;
mod fan_out;
mod handshake;
mod lease;
mod memory;
mod resumed_session;
#[cfg(test)]
mod tests;

use std::cell::Cell;
use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::fmt;
use std::net::IpAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicI64, AtomicU8, AtomicUsize, Ordering};

use hashbrown::HashMap;
use parking_lot::{Mutex, RwLock};
use zkd_proto::event::ServerState;
use zkd_proto::ids::{ConnId, Epoch, SessionId, Zxid};
use zkd_proto::prng::Prng;
use zkd_proto::time::{Instant, Now};
use zkd_proto::watch::WatchManager;

use self::commit::CommitBatch;
pub use self::detach::DetachedSessions;
use super::admission::outstanding::OutstandingTracker;
use super::admission::throttle::ConnectionThrottle;
use super::audit::PendingWrites;
use super::close_reason::CloseReason;
use super::connection::ServerCnxn;
use super::connection::state::ConnectionPhase;
use super::keeper::{KeeperExtensions, KeeperSupport, warn_about_hidden_znodes};
use super::read::ReadContext;
use super::read::cache::ResponseCache;
use super::stats::{BatchStats, ConnectionStats, ServerStats};
use super::{Delivery, ServerOptions, TxnDecodeError, Waker};
use crate::auth::sasl::NonceKey;
use crate::data_state::DataStatus;
use crate::metrics::Metrics;
use crate::metrics::striped::Striped;
use crate::session::{Leases, LocalSessions, TouchTable, session_id_start};
use crate::tree::DataTree;

/// Time in ms for which a connection may stay silent beyond its session timeout. The leader rounds
/// expiry up to a tick, and a client that sends a request before its session expires must keep its
/// connection too.
const IDLE_PAST_TIMEOUT_GRACE_MS: u64 = 2_000;

/// Size in bytes of a request's xid and opcode.
const HEADER_LEN: usize = 8;

/// Reason why a new connection is rejected. It is closed without a response.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ConnectError {
    /// The client's address has reached `maxClientCnxns` connections.
    PerAddress(u32),
    /// The server has reached `maxCnxns` connections.
    Total(u32),
}

impl fmt::Display for ConnectError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::PerAddress(max) => write!(
                f,
                "Too many connections: the address has {max} connections already (maxClientCnxns)"
            ),
            Self::Total(max) => write!(
                f,
                "Too many connections: the server has {max} connections already (maxCnxns)"
            ),
        }
    }
}

/// Whether and how clients are served.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum ServingMode {
    Stopped,
    Serving,
    ReadOnly,
    /// The server leads but accepts no clients (`leaderServes=no`).
    LeadingWithoutClients,
}

impl ServingMode {
    fn accepts_clients(self) -> bool {
        matches!(self, Self::Serving | Self::ReadOnly)
    }
}

/// Index of all client connections.
#[derive(Default)]
struct ConnectionRegistry {
    by_id: BTreeMap<ConnId, Arc<ServerCnxn>>,
    by_session: HashMap<SessionId, Arc<ServerCnxn>>,
    by_address: HashMap<IpAddr, u32>,
    /// Connections that wait for session revalidation, in the order of the requests and of the
    /// leader's responses. Two connections can wait for the same session and get different results,
    /// because it may expire in between. The last field is the requested timeout in ms.
    revalidating: VecDeque<(SessionId, ConnId, i32)>,
    /// On a standalone server, the timeout in ms of each session that has been resumed.
    renegotiated_timeouts: HashMap<SessionId, i32>,
    /// Whether connections may be waiting for the next leader.
    in_failover: bool,
    /// The last transaction that clients may have seen before the leader was lost.
    last_zxid_before_failover: Zxid,
}

/// Client-facing state of a server, shared by all connections and the driver.
pub struct ZkServer {
    options: ServerOptions,
    tree: RwLock<DataTree>,
    watches: Mutex<WatchManager>,
    watch_bytes: Arc<AtomicUsize>,
    /// Basis of the limits that do not follow the free memory: those of watches and Keeper's reads.
    client_memory_max: AtomicUsize,
    registry: Mutex<ConnectionRegistry>,
    touches: TouchTable,
    leases: Leases,
    /// The connections whose pings wait for a renewal; a leaf of the lock order.
    conns_with_waiting_pings: Mutex<BTreeSet<ConnId>>,
    /// The local sessions; a leaf of the lock order.
    pub(super) local_sessions: Mutex<LocalSessions>,
    stats: Striped<Mutex<ServerStats>>,
    metrics: Arc<Metrics>,
    /// Backpressure counters of all connections.
    pub(super) outstanding_tracker: Arc<OutstandingTracker>,
    response_cache: ResponseCache,
    next_session: AtomicI64,
    mode: AtomicU8,
    state: Mutex<ServerState>,
    /// The member list for `/zookeeper/config`; `None` on a standalone server.
    config_node: Mutex<Option<ConfigNode>>,
    /// Epoch of the last transaction whose digest differed from the tree's, or [`Epoch::NONE`].
    digest_mismatch_epoch: AtomicI64,
    /// Epoch of the last transaction whose digest matched the tree's, or [`Epoch::NONE`].
    digest_match_epoch: AtomicI64,
    /// Newest epoch whose leader is known to be zkd, or [`Epoch::NONE`].
    zkd_epoch: AtomicI64,
    /// See [`Self::set_apache_data`].
    has_apache_data: AtomicBool,
    /// Whether digests are known to be incomparable: even a copy of the leader's tree gives a
    /// different digest on this server.
    ignores_digests: AtomicBool,
    /// Rate limiter for session requests; `None` if it is disabled.
    throttle: Option<Mutex<ConnectionThrottle>>,
    /// Whether the server is above its soft memory limit.
    is_over_memory_limit: AtomicBool,
    nonce_key: NonceKey,
    /// Writes that the audit log has yet to record; `None` if auditing is off.
    pub(super) unaudited_writes: Option<PendingWrites>,
    /// `None` if ClickHouse Keeper's extensions are off.
    pub(super) keeper: Option<KeeperExtensions>,
}

/// Content and metadata of the `/zookeeper/config` znode.
struct ConfigNode {
    text: String,
    version: i64,
    wall_ms: i64,
}

impl ConfigNode {
    fn write_to(&self, tree: &mut DataTree) {
        let node = tree.node(zkd_proto::path::CONFIG);
        // Version 0 is a static member list, which may differ between servers, so always write it.
        // Compare the data too, because restored data can hold another ensemble's list under the
        // same version.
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
    /// Creates a server with an empty tree that does not serve clients yet.
    ///
    /// `start` seeds the session ids so that they differ from those before a restart. The
    /// wall-clock time in ms is suitable.
    #[must_use]
    pub fn new(options: ServerOptions, start: Instant) -> Self {
        let first = session_id_start(options.server_id, start);
        let watches = WatchManager::new();
        let prng = Prng::new(first.0.cast_unsigned());
        let outstanding_tracker = Arc::<OutstandingTracker>::default();

        Self {
            throttle: ConnectionThrottle::new(&options.load, prng).map(Mutex::new),
            is_over_memory_limit: AtomicBool::new(false),
            unaudited_writes: options.auth.audit.is_some().then(PendingWrites::default),
            keeper: (options.modes.keeper_extensions)
                .then(|| KeeperExtensions::new(options.jute_max_buffer)),
            leases: Leases::new(options.modes.session_leases),
            options,
            tree: RwLock::new(DataTree::new()),
            watch_bytes: watches.memory_bytes_counter(),
            watches: Mutex::new(watches),
            registry: Mutex::default(),
            touches: TouchTable::default(),
            conns_with_waiting_pings: Mutex::default(),
            local_sessions: Mutex::default(),
            stats: Striped::default(),
            metrics: Arc::default(),
            response_cache: ResponseCache::new(Arc::clone(&outstanding_tracker.budget)),
            client_memory_max: AtomicUsize::new(outstanding_tracker.budget.limit()),
            outstanding_tracker,
            next_session: AtomicI64::new(first.0),
            mode: AtomicU8::new(ServingMode::Stopped as u8),
            state: Mutex::new(ServerState::Looking),
            config_node: Mutex::default(),
            digest_mismatch_epoch: AtomicI64::new(Epoch::NONE.0),
            digest_match_epoch: AtomicI64::new(Epoch::NONE.0),
            zkd_epoch: AtomicI64::new(Epoch::NONE.0),
            has_apache_data: AtomicBool::new(false),
            ignores_digests: AtomicBool::new(false),
            nonce_key: NonceKey::default(),
        }
    }

    /// Sets the secret from which SASL nonces are derived. Without it, the nonces are predictable.
    #[must_use]
    pub fn with_nonce_key(self, nonce_key: NonceKey) -> Self {
        Self { nonce_key, ..self }
    }

    pub(super) fn nonce_key(&self) -> &NonceKey {
        &self.nonce_key
    }

    /// Sets the metrics registry, which the server shares with other components.
    #[must_use]
    pub fn with_metrics(self, metrics: Arc<Metrics>) -> Self {
        Self { metrics, ..self }
    }

    /// Returns the state of the server's data, on which replication bases decisions that protect
    /// writes. The metrics share it only to report it.
    #[must_use]
    pub fn data_status(&self) -> &Arc<DataStatus> {
        &self.metrics.data
    }

    /// Returns the server's metrics.
    #[must_use]
    pub fn metrics(&self) -> &Metrics {
        &self.metrics
    }

    /// Returns the server's configuration.
    #[must_use]
    pub fn options(&self) -> &ServerOptions {
        &self.options
    }

    /// Returns the data tree. Only [`Self::apply`] may change it while clients are served.
    #[must_use]
    pub fn tree(&self) -> &RwLock<DataTree> {
        &self.tree
    }

    /// Returns the watches of all connections; a leaf of the lock order.
    #[must_use]
    pub fn watches(&self) -> &Mutex<WatchManager> {
        &self.watches
    }

    /// Returns the context for one batch of reads of `conn` from `tree`.
    #[inline]
    pub(super) fn read_context<'a>(&'a self, tree: &'a DataTree, conn: ConnId) -> ReadContext<'a> {
        ReadContext {
            tree,
            watches: &self.watches,
            auth: &self.options.auth,
            keeper: self.keeper.as_ref(),
            cache: &self.response_cache,
            conn,
            spent: Cell::new(Some(0)),
            omits_child_names: false,
        }
    }

    /// Returns the number of requests that wait for a response.
    pub fn outstanding_requests(&self) -> usize {
        self.outstanding_tracker.outstanding()
    }

    /// Returns the number of local sessions.
    #[must_use]
    pub fn local_sessions(&self) -> usize {
        self.local_sessions.lock().count()
    }

    /// Returns the table of recently active sessions.
    #[must_use]
    pub fn touches(&self) -> &TouchTable {
        &self.touches
    }

    /// Replaces the data tree at startup or after a SNAP or TRUNC. Clients must not be served
    /// meanwhile.
    pub fn replace_tree(&self, tree: DataTree) {
        let last_zxid = tree.last_processed_zxid();
        let mut current = self.tree.write();
        *current = tree;
        self.response_cache.clear();
        drop(current);
        self.registry.lock().renegotiated_timeouts.clear();
        self.on_truncated(last_zxid);
        self.clear_digest_mismatch();
        self.digest_match_epoch
            .store(Epoch::NONE.0, Ordering::Relaxed);
        self.ignores_digests.store(false, Ordering::Relaxed);
    }

    /// Marks digest mismatches as meaningless, because they occur although this tree is a copy of
    /// the leader's.
    pub fn disregard_digests(&self) {
        self.ignores_digests.store(true, Ordering::Relaxed);
    }

    /// Clears a digest mismatch, because this tree is now the authoritative copy for the other
    /// servers.
    pub fn clear_digest_mismatch(&self) {
        self.digest_mismatch_epoch
            .store(Epoch::NONE.0, Ordering::Relaxed);
    }

    /// Lets clients that pipeline exceed `globalOutstandingLimit` while no other client writes.
    pub fn allow_wide_window(&self) {
        self.outstanding_tracker.window.allow_growth();
    }

    /// Records that zkd computes the digests of `epoch`.
    pub fn set_zkd_epoch(&self, epoch: Epoch) {
        self.zkd_epoch.store(epoch.0, Ordering::Relaxed);
    }

    /// Returns the newest epoch whose digests bind this server: its leader is known to be zkd, and
    /// the tree is not [Apache's data](Self::set_apache_data).
    pub fn zkd_epoch(&self) -> Epoch {
        match self.has_apache_data() {
            true => Epoch::NONE,
            false => Epoch(self.zkd_epoch.load(Ordering::Relaxed)),
        }
    }

    /// Sets whether the tree may have grown under an Apache leader, and no quorum has matched a zkd
    /// leader's digest since. Any server may have diverged unnoticed in that time, including the
    /// leader, so a mismatch is only logged and counted.
    pub fn set_apache_data(&self, has_apache_data: bool) {
        self.has_apache_data
            .store(has_apache_data, Ordering::Relaxed);
    }

    /// Returns the value of [`Self::set_apache_data`].
    pub fn has_apache_data(&self) -> bool {
        self.has_apache_data.load(Ordering::Relaxed)
    }

    /// Returns whether the tree has matched the digests of `epoch`, or `None` if it was compared
    /// with none of them.
    pub fn matches_digests_of(&self, epoch: Epoch) -> Option<bool> {
        if self.digest_mismatch_epoch.load(Ordering::Relaxed) == epoch.0 {
            return Some(false);
        }
        (self.digest_match_epoch.load(Ordering::Relaxed) == epoch.0).then_some(true)
    }

    /// Returns true if the tree's digest has differed from one that zkd computed; Apache's can
    /// differ for intact data. Replacing or accepting the tree clears this.
    #[must_use]
    pub fn is_diverged(&self) -> bool {
        let epoch = Epoch(self.digest_mismatch_epoch.load(Ordering::Relaxed));
        epoch != Epoch::NONE && epoch == self.zkd_epoch()
    }

    /// Sets whether the server is above its soft memory limit, in which case creates are rejected.
    pub fn set_over_memory_limit(&self, is_full: bool) {
        self.is_over_memory_limit.store(is_full, Ordering::Relaxed);
    }

    /// Returns true if the server is above its soft memory limit.
    #[must_use]
    pub fn is_over_memory_limit(&self) -> bool {
        self.is_over_memory_limit.load(Ordering::Relaxed)
    }

    /// Sets the member list that is written to `/zookeeper/config` whenever serving starts.
    ///
    /// The znode then shows this server's configuration, and not one that another server or an
    /// earlier run left in the data. While clients are served, only a transaction changes it.
    /// `text` is the canonical form of `version`, and `wall_ms` becomes the znode's mtime.
    pub fn set_config_node(&self, text: String, version: i64, wall_ms: i64) {
        *self.config_node.lock() = Some(ConfigNode {
            text,
            version,
            wall_ms,
        });
    }

    /// Starts serving clients in the role `state`.
    pub fn start_serving(&self, state: ServerState) {
        if matches!(state, ServerState::Leading | ServerState::Standalone) {
            self.set_keeper_support(KeeperSupport::ReadsAndWrites);
        }
        *self.state.lock() = state;
        self.set_mode(ServingMode::Serving);
    }

    /// Starts leading without accepting clients (`leaderServes=no`).
    pub fn start_leading_without_clients(&self) {
        *self.state.lock() = ServerState::Leading;
        self.set_mode(ServingMode::LeadingWithoutClients);
    }

    /// Starts read-only mode, for clients that allow it, while there is no quorum. Sessions are
    /// local to this server and end with their connection.
    pub fn start_serving_read_only(&self) {
        self.set_keeper_support(KeeperSupport::Reads);
        self.set_mode(ServingMode::ReadOnly);
    }

    /// Stops serving and closes every connection. Requests in flight get no response.
    pub fn stop_serving(&self, state: ServerState) {
        self.stop_accepting_sessions(state);
        let mut registry = self.registry.lock();
        registry.by_session.clear();
        registry.revalidating.clear();
        for cnxn in registry.by_id.values() {
            cnxn.shut_down();
            cnxn.wake();
        }
        self.flush_audit();
    }

    /// Records the writes in flight in the audit log; their results will not be known here.
    fn flush_audit(&self) {
        if let Some(audit) = &self.unaudited_writes {
            audit.record_all_without_result();
        }
    }

    /// Returns true if the server accepts clients, including in read-only mode.
    #[must_use]
    pub fn is_serving(&self) -> bool {
        self.mode().accepts_clients()
    }

    /// Returns true if every transaction in the tree is known to be committed, which holds while
    /// the server leads or follows.
    ///
    /// After a restart, the tree also contains logged transactions that the next leader may
    /// truncate. Until then, the only snapshot allowed is the one that ends learner
    /// synchronization. Any other would bring the truncated transactions back at the next recovery.
    #[must_use]
    pub fn is_tree_committed(&self) -> bool {
        matches!(
            self.mode(),
            ServingMode::Serving | ServingMode::LeadingWithoutClients
        )
    }

    /// Returns true if a snapshot of the tree may be taken.
    ///
    /// A diverged tree must not be snapshotted. Recovery would replay no transaction that reveals
    /// the mismatch, and would trust the wrong data.
    #[must_use]
    pub fn can_snapshot(&self) -> bool {
        let is_wrong = self.is_diverged() && !self.ignores_digests.load(Ordering::Relaxed);
        self.is_tree_committed() && !is_wrong
    }

    /// Returns true if the server is in read-only mode.
    #[must_use]
    pub fn is_read_only(&self) -> bool {
        self.mode() == ServingMode::ReadOnly
    }

    /// Returns the server's current role.
    #[must_use]
    pub fn state(&self) -> ServerState {
        *self.state.lock()
    }

    /// Allocates a new session id. It skips 0, which means no session, and `i64::MIN`, which marks
    /// container znodes.
    pub fn allocate_session(&self) -> SessionId {
        loop {
            let id = self.next_session.fetch_add(1, Ordering::Relaxed);
            if id != i64::MIN && id != 0 {
                return SessionId(id);
            }
        }
    }

    /// Registers a new client connection.
    ///
    /// # Errors
    /// If a connection limit is reached. The caller must then close the socket.
    pub fn register_connection(
        &self,
        conn: ConnId,
        peer: IpAddr,
        waker: Arc<dyn Waker>,
        now: Instant,
    ) -> Result<Arc<ServerCnxn>, ConnectError> {
        let peer = peer.to_canonical();
        let mut registry = self.registry.lock();

        let max = self.options.max_cnxns;
        let max_per_address = self.options.max_client_cnxns;
        if max != 0 && registry.by_id.len() >= max as usize {
            self.metrics.connection_rejected.increment();
            return Err(ConnectError::Total(max));
        }
        let address_count = registry.by_address.entry(peer).or_default();
        if max_per_address != 0 && *address_count >= max_per_address {
            self.metrics.connection_rejected.increment();
            return Err(ConnectError::PerAddress(max_per_address));
        }

        *address_count += 1;
        let load = Arc::clone(&self.outstanding_tracker);
        let cnxn = Arc::new(ServerCnxn::new(conn, peer, waker, load, now));
        if let Some(threshold) = self.options.load.large_request_threshold {
            cnxn.state_mut()
                .set_large_threshold(threshold.saturating_sub(HEADER_LEN));
        }
        registry.by_id.insert(conn, Arc::clone(&cnxn));
        Ok(cnxn)
    }

    /// Removes a closed connection and its watches. Its session stays alive.
    pub fn unregister_connection(&self, conn: ConnId) {
        let mut registry = self.registry.lock();
        let Some(cnxn) = registry.by_id.remove(&conn) else {
            return;
        };
        registry.unbind_session(&cnxn);
        self.retain_activity(&cnxn);
        let address_count = registry.by_address.get_mut(&cnxn.peer());
        match address_count {
            Some(count) if *count > 1 => *count -= 1,
            _ => {
                registry.by_address.remove(&cnxn.peer());
            }
        }
        // Memory of a connection that is not in the registry would get another one closed.
        cnxn.shut_down();
        cnxn.sending.lock().clear();
        let mut state = cnxn.state_mut();
        state.flow.input_charge = None;
        state.session.ids_charge = None;
        state.output.clear();
        drop((state, registry));
        self.watches.lock().start_removing_watcher(conn);
        self.enforce_limits();
    }

    /// Closes connections that sent no connect request in time, or that were silent for their
    /// session timeout, and expires local sessions and cached responses. Call it about once per
    /// second.
    ///
    /// Session expiry alone would not close a silent connection, because its session may live on
    /// through another server.
    pub fn close_timed_out(&self, now: Instant) {
        let registry = self.registry.lock();
        for cnxn in registry.by_id.values() {
            let mut state = cnxn.state_mut();
            state.shrink_queue();
            match state.phase {
                ConnectionPhase::Accepted => {
                    let age_ms = now.ms_since(cnxn.accepted_at());
                    if age_ms < self.options.sessionless_timeout_ms {
                        continue;
                    }
                    self.metrics.sessionless_connections_expired.increment();
                }
                ConnectionPhase::Serving | ConnectionPhase::VerifyingKerberosToken(_) => {
                    let last_active = cnxn.touch().last().max(state.session.served_since);
                    let silent_ms = now.ms_since(last_active);
                    let grace_ms = if state.session.read_only {
                        0
                    } else {
                        IDLE_PAST_TIMEOUT_GRACE_MS
                    };
                    if silent_ms < timeout_ms(state.session.timeout_ms) + grace_ms {
                        continue;
                    }
                    state.close_reason = Some(CloseReason::Silent(silent_ms));
                }
                ConnectionPhase::Handshaking { .. } | ConnectionPhase::Closing => continue,
            }

            state.shut_down();
            drop(state);
            cnxn.wake();
        }

        self.local_sessions
            .lock()
            .expire(now, |session| registry.by_session.contains_key(&session));
        drop(registry);
        self.response_cache.expire();
        self.watches.lock().shrink_index();
        self.enforce_limits();
    }

    /// Removes the next few thousand watches of closed connections. The batch is limited because
    /// other clients wait for the lock. Returns true if more remain.
    pub fn remove_stale_watch_batch(&self) -> bool {
        self.watches.lock().remove_stale_watch_batch()
    }

    /// Closes the connection of `session`, if it is on this server.
    pub fn close_session_connection(&self, session: SessionId) {
        let cnxn = self.registry.lock().by_session.remove(&session);
        self.close_replaced(cnxn);
    }

    /// Closes the connections for which `is_chosen` returns true, and returns their number. The
    /// sessions stay alive, and the clients reconnect to another server.
    pub fn shed_connections(&self, mut is_chosen: impl FnMut() -> bool) -> usize {
        let registry = self.registry.lock();
        let chosen: Vec<_> = registry.by_id.values().filter(|_| is_chosen()).collect();
        for cnxn in &chosen {
            cnxn.shut_down();
            cnxn.wake();
        }
        chosen.len()
    }

    /// Closes a connection that has lost its session to another connection.
    fn close_replaced(&self, cnxn: Option<Arc<ServerCnxn>>) {
        if let Some(cnxn) = cnxn {
            cnxn.shut_down();
            cnxn.wake();
        }
    }

    /// Applies `deliveries` to the tree in order, and queues the watch events and responses for
    /// clients.
    ///
    /// # Errors
    /// If a transaction cannot be decoded. Only the deliveries before it are then applied.
    pub fn apply(&self, deliveries: &[Delivery], now: Now) -> Result<(), TxnDecodeError> {
        let mut tree = self.lock_counting_contention(self.tree.try_write(), || self.tree.write());
        let mut batch = CommitBatch::new(self, now.instant);
        let result = deliveries.iter().try_for_each(|delivery| {
            match delivery {
                Delivery::Txn(txn) => batch.apply_txn(&mut tree, &txn.decode()?, &txn.bytes),
                Delivery::GapBegins => {
                    // Events that are held back must not extend a reference that may be sent.
                    batch.events.seal();
                    batch.registry.last_zxid_before_failover = tree.last_processed_zxid();
                    self.begin_failover(&mut batch.registry, now.instant);
                }
                Delivery::GapEnds { hands_on } => self.end_failover(&mut batch.registry, *hands_on),
                Delivery::SyncDone(conn) => batch.on_sync_done(&tree, *conn),
                Delivery::Revalidated { session, valid } => batch.on_revalidated(*session, *valid),
                Delivery::Readable { session, after } => batch.on_readable(&tree, *session, *after),
            }
            Ok(())
        });

        let (to_wake, stats) = batch.finish();
        (self.outstanding_tracker.window).record_completed(
            stats.writes,
            stats.write_bytes,
            now.instant,
        );
        drop(tree);

        self.record_batch(&stats);
        self.enforce_limits();
        for cnxn in to_wake {
            cnxn.wake();
        }
        result
    }

    /// Returns the server-wide statistics.
    #[must_use]
    pub fn stats(&self) -> ServerStats {
        let connections = self.registry.lock().by_id.len() as u64;
        let mut sum = ServerStats {
            outstanding: self.outstanding_tracker.outstanding() as u64,
            connections,
            ..ServerStats::default()
        };
        for stripe in self.stats.iter().map(Mutex::lock) {
            sum.packets_received += stripe.packets_received;
            sum.packets_sent += stripe.packets_sent;
            sum.latency.merge(&stripe.latency);
        }
        sum
    }

    /// Resets the server-wide statistics (`srst`).
    pub fn reset_stats(&self) {
        for stripe in self.stats.iter() {
            *stripe.lock() = ServerStats::default();
        }
    }

    /// Resets the statistics of every connection (`crst`).
    pub fn reset_connection_stats(&self) {
        for cnxn in self.registry.lock().by_id.values() {
            cnxn.reset_stats();
        }
    }

    /// Returns the statistics of every connection, oldest first.
    #[must_use]
    pub fn connection_stats(&self) -> Vec<ConnectionStats> {
        let registry = self.registry.lock();
        registry.by_id.values().map(|cnxn| cnxn.stats()).collect()
    }

    /// Returns the session of every connection.
    #[must_use]
    pub fn connection_sessions(&self) -> HashMap<ConnId, SessionId> {
        let registry = self.registry.lock();
        let connections = registry.by_id.iter();
        connections
            .map(|(id, cnxn)| (*id, cnxn.session()))
            .collect()
    }

    /// Counts a connection's first packet: a connect request or a four-letter word.
    pub(super) fn count_first_packet(&self) {
        self.stats.local().lock().packets_received += 1;
    }

    pub(super) fn record_batch(&self, batch: &BatchStats<'_>) {
        if batch.received == 0 && batch.sent == 0 {
            return;
        }
        let mut stats = self.stats.local().lock();
        stats.packets_received += batch.received;
        stats.packets_sent += batch.sent;
        stats.latency.merge(&batch.latency);
        drop(stats);
        let metrics = &self.metrics;
        metrics
            .readlatency
            .record_us_repeated(0, batch.immediate_reads);
        if batch.writes > 0 {
            batch.record_latest_writes();
            metrics.write_commit_proc_issued.record(batch.writes);
            metrics.read_commit_proc_issued.record(batch.queued_reads);
        }
    }

    /// Returns the guard from a successful `try_lock`, or else counts the contention and blocks in
    /// `wait`.
    #[inline]
    pub(super) fn lock_counting_contention<G>(
        &self,
        acquired: Option<G>,
        wait: impl FnOnce() -> G,
    ) -> G {
        acquired.unwrap_or_else(|| {
            self.metrics.lock_wait_count.increment();
            wait()
        })
    }

    fn mode(&self) -> ServingMode {
        match self.mode.load(Ordering::Acquire) {
            1 => ServingMode::Serving,
            2 => ServingMode::ReadOnly,
            3 => ServingMode::LeadingWithoutClients,
            _ => ServingMode::Stopped,
        }
    }

    fn set_mode(&self, mode: ServingMode) {
        if mode != ServingMode::Stopped
            && let Some(members) = &*self.config_node.lock()
        {
            members.write_to(&mut self.tree.write());
        }
        if self.keeper.is_some() && mode.accepts_clients() {
            warn_about_hidden_znodes(&self.tree.read());
        }
        self.mode.store(mode as u8, Ordering::Release);
    }
}

fn timeout_ms(timeout_ms: i32) -> u64 {
    u64::try_from(timeout_ms).unwrap_or(0)
}

impl ConnectionRegistry {
    /// Removes the mapping from the session of `cnxn` to `cnxn`. A newer connection of the same
    /// session is left in place.
    fn unbind_session(&mut self, cnxn: &ServerCnxn) {
        let session = cnxn.session();
        let is_current = self
            .by_session
            .get(&session)
            .is_some_and(|current| current.id() == cnxn.id());
        if is_current {
            self.by_session.remove(&session);
        }
    }
}
