//! The election port: one TCP connection to each peer, which carries the newest notification.
//! Counterpart: `QuorumCnxManager`. The `election` module interprets the notifications.
//!
//! Invariants:
//! - Of two servers, the one with the larger id dials the connection that is kept. The other one
//!   dials only to request a dial-back.
//! - A peer is dialed when there is something to send and no connection. At most one dial per peer
//!   is in progress. The peers' names are resolved in advance, and again by each dial.
//! - A peer at an address that its name has withdrawn must show this server's ensemble id.
//! - A newer notification replaces an unsent one. The last one sent is resent on a new connection.
//! - A peer whose connection times out may have missed the last notification, and is redialed at
//!   once. While this server is LOOKING, every other failure causes a redial with a back-off.
//! - Each notification submitted without a connection results in [`ElectionEvent::Reachable`] or
//!   [`ElectionEvent::Unreachable`]. A closed connection is reported at once.
//! - Invalid framing closes the connection and is logged once.
//! - A peer that stays unreachable while this server is LOOKING is logged with the error of each
//!   address, because an operator needs that first.
//!
//! Unlike in Apache ZooKeeper, a replaced connection is closed only after the new one is
//! established, so a peer never appears unreachable during a dial-back.

mod connection;
mod initial_message;
mod redial;
mod screen;
mod standalone;
#[cfg(test)]
mod tests;
mod withdrawn;

use std::collections::BTreeMap;
use std::io;
use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;
use std::sync::atomic::{AtomicI64, Ordering};
use std::time::Duration;

use bytes::Bytes;
use parking_lot::Mutex;
use socket2::{SockRef, TcpKeepalive};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;
use tokio::runtime::Handle;
use tokio::sync::{Notify, Semaphore, mpsc, watch};
use tokio::task::{AbortHandle, JoinHandle};
use tokio::time::{Instant, timeout};
use zkd_config::Config;
use zkd_proto::event::ServerState;
use zkd_proto::ids::{ServerId, Zxid};
use zkd_proto::log::{debug, error, info, warn};
use zkd_replication::election::Notification;
use zkd_state::data_state::Contact;

use self::connection::{ConnectionSignals, serve_connection};
use self::initial_message::InitialMessage;
pub(crate) use self::withdrawn::ElectionContact;
pub use crate::net::BindError;
use crate::net::{self, HostPort, PeerHandshake, PortListener, Stream};
use crate::resolver::Resolver;

/// Capacity of the event queue. Connections are not read while it is full.
const EVENTS_MAX: usize = 256;
/// Listen backlog.
const BACKLOG: i32 = 128;
/// Time to wait for a dial-back before requesting it once more.
const DIAL_BACK_WAIT: Duration = Duration::from_millis(50);
/// A peer must be unreachable this long before it is logged, so that a restart causes no warning.
const UNREACHABLE_WARN_DELAY: Duration = Duration::from_secs(2);
/// Interval between warnings about an unreachable peer while the reason stays the same.
const UNREACHABLE_WARN_INTERVAL: Duration = Duration::from_secs(60);
/// Minimum interval between warnings with different reasons. Some networks alternate between two.
const NEW_REASON_WARN_INTERVAL: Duration = Duration::from_secs(10);
/// Interval at which the peers' names are resolved, so that an election needs no name server.
const RESOLVE_INTERVAL: Duration = Duration::from_secs(10);
/// Maximum time for which a replaced connection is still read, until its peer closes it.
const REPLACED_DRAIN_TIMEOUT: Duration = Duration::from_secs(2);
/// Interval between unanswered TCP keepalive probes.
const KEEPALIVE_INTERVAL: Duration = Duration::from_secs(1);
/// Maximum idle time of a connection. A NAT or a firewall may forget it after a few minutes.
const KEEPALIVE_IDLE_MAX: Duration = Duration::from_secs(30);

/// Timeouts and limits of the election port.
#[derive(Clone, Debug)]
pub struct ElectionPortOptions {
    /// Connect timeout (`cnxTimeout`).
    pub connect_timeout: Duration,
    /// Time within which a new connection must send its initial message (`syncLimit` ticks).
    pub handshake_timeout: Duration,
    /// `TCP_USER_TIMEOUT`: a connection is closed if sent data stays unacknowledged this long.
    pub user_timeout: Duration,
    /// Whether TCP keepalive is enabled (`tcpKeepAlive`).
    pub keep_alive: bool,
    /// Maximum number of connections that have not yet identified themselves and, separately, of
    /// peers that are not in the configuration. Further connections are closed.
    pub strangers_max: usize,
    /// Number of bind attempts, 1 s apart (`electionPortBindRetry`); 0 means unlimited.
    pub bind_attempts: u32,
}

impl Default for ElectionPortOptions {
    fn default() -> Self {
        Self {
            connect_timeout: Duration::from_secs(5),
            handshake_timeout: Duration::from_secs(10),
            user_timeout: Duration::from_secs(10),
            keep_alive: true,
            strangers_max: 64,
            bind_attempts: 3,
        }
    }
}

/// Event that the election port reports to the election.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum ElectionEvent {
    /// A notification arrived.
    Notification {
        /// The sender.
        from: ServerId,
        /// The decoded notification.
        notification: Notification,
    },
    /// The peer is connected, or it accepted a dial-back request.
    Reachable(ServerId),
    /// The peer cannot be connected to, or its connection closed.
    Unreachable(ServerId),
}

/// Handle of the running election port. Dropping it closes the listener and all connections.
#[derive(Debug)]
pub struct ElectionPort {
    shared: Arc<PortState>,
    accept_task: JoinHandle<()>,
    local_addresses: Vec<SocketAddr>,
}

#[derive(Debug)]
struct PortState {
    my_id: ServerId,
    /// The encoded initial message that is sent on every outgoing connection.
    initial_message: Mutex<Vec<u8>>,
    options: ElectionPortOptions,
    /// TLS and SASL handshake for each connection.
    handshake: PeerHandshake,
    runtime: Handle,
    events: mpsc::Sender<ElectionEvent>,
    peers: Mutex<PeerTable>,
    /// Becomes true when the port is dropped.
    closing: watch::Sender<bool>,
    /// The next id to assign to an observer that has none: -1, -2, …
    next_anonymous_id: AtomicI64,
}

#[derive(Debug, Default)]
struct PeerTable {
    by_id: BTreeMap<ServerId, PeerEntry>,
}

#[derive(Debug, Default)]
struct PeerEntry {
    /// The configured election addresses; empty for a peer that is not in the configuration.
    addresses: Vec<HostPort>,
    /// The frame to send next; a newer one replaces it.
    next_frame: Option<Bytes>,
    /// The frame sent last.
    last_frame: Option<Bytes>,
    /// True if the newest frame is a notification in the LOOKING state.
    newest_frame_is_looking: bool,
    /// The newest frame is a vote for a server without data.
    votes_for_server_without_data: bool,
    /// Where the peer serves clients, if known.
    client_addresses: Vec<HostPort>,
    link: Option<ConnectionHandle>,
    /// Set while a dial is in progress, and notified when a connection is established.
    pending_dial: Option<Arc<Notify>>,
    /// Number of failed dials and lost connections since the peer's last notification.
    failures: u64,
    /// While the peer is needed but unreachable: the reason that was logged last and when, or since
    /// when it is unreachable.
    unreachable: Option<(Option<String>, Instant)>,
}

/// Handle of a peer's current connection.
#[derive(Debug)]
struct ConnectionHandle {
    signals: Arc<ConnectionSignals>,
    task: AbortHandle,
    /// The addresses that the peer's names had after this connection was opened.
    confirmed_ips: Vec<IpAddr>,
}

impl ElectionPort {
    /// Opens the configured election port, without TLS or SASL. `connections_max` limits the
    /// connections other than those of members.
    ///
    /// # Errors
    /// If the port cannot be bound.
    pub async fn open(
        config: &Config,
        my_id: ServerId,
        connections_max: usize,
    ) -> Result<(Self, mpsc::Receiver<ElectionEvent>), BindError> {
        Self::open_with_handshake(PeerHandshake::default(), config, my_id, connections_max).await
    }

    /// Like [`Self::open`], but every connection performs the given TLS and SASL handshake.
    pub(crate) async fn open_with_handshake(
        handshake: PeerHandshake,
        config: &Config,
        my_id: ServerId,
        connections_max: usize,
    ) -> Result<(Self, mpsc::Receiver<ElectionEvent>), BindError> {
        let addresses = |sid: &ServerId| -> Vec<HostPort> {
            let spec = config.servers.servers.get(sid);
            spec.map_or_else(Vec::new, |spec| {
                net::endpoints::of_server(spec, |at| at.election_port)
            })
        };
        let my_addresses = addresses(&my_id);
        let listen = net::endpoints::to_bind(config, my_addresses.clone());
        let others = config.servers.servers.keys().filter(|&&sid| sid != my_id);
        let peers = others.map(|sid| (*sid, addresses(sid))).collect();

        let sync_limit = Duration::from_millis(config.sync_limit_ms());
        let silence_ms = config.load.election_silence_ms;
        let options = ElectionPortOptions {
            connect_timeout: Duration::from_millis(config.cnx_timeout_ms),
            handshake_timeout: sync_limit,
            user_timeout: silence_ms.map_or(sync_limit, Duration::from_millis),
            keep_alive: config.load.election_keep_alive,
            strangers_max: connections_max / 2,
            bind_attempts: config.election_port_bind_retry,
        };

        let (port, events) =
            Self::start_with_handshake(handshake, my_id, &listen, peers, &my_addresses, options)
                .await?;
        for (sid, peer) in &mut port.shared.peers.lock().by_id {
            peer.client_addresses = standalone::client_addresses(config, *sid);
        }
        Ok((port, events))
    }

    /// Binds `listen` and starts the port for `peers`. `my_addresses` are advertised for
    /// dial-backs: a single address in the format that every version understands, several in the
    /// multi-address format.
    ///
    /// # Errors
    /// If an address cannot be bound within `options.bind_attempts`.
    pub async fn start(
        my_id: ServerId,
        listen: &[HostPort],
        peers: Vec<(ServerId, Vec<HostPort>)>,
        my_addresses: &[HostPort],
        options: ElectionPortOptions,
    ) -> Result<(Self, mpsc::Receiver<ElectionEvent>), BindError> {
        let handshake = PeerHandshake::default();
        Self::start_with_handshake(handshake, my_id, listen, peers, my_addresses, options).await
    }

    async fn start_with_handshake(
        handshake: PeerHandshake,
        my_id: ServerId,
        listen: &[HostPort],
        peers: Vec<(ServerId, Vec<HostPort>)>,
        my_addresses: &[HostPort],
        options: ElectionPortOptions,
    ) -> Result<(Self, mpsc::Receiver<ElectionEvent>), BindError> {
        let port = PortListener::open("election", listen, BACKLOG, options.bind_attempts).await?;
        let local_addresses = port.addresses();

        let (events, receiver) = mpsc::channel(EVENTS_MAX);
        let mut table = PeerTable::default();
        for (sid, addresses) in peers {
            table.by_id.entry(sid).or_default().addresses = addresses;
        }
        let shared = Arc::new(PortState {
            my_id,
            initial_message: Mutex::new(InitialMessage::encode(my_id, my_addresses)),
            options,
            handshake,
            runtime: Handle::current(),
            events,
            peers: Mutex::new(table),
            closing: watch::Sender::new(false),
            next_anonymous_id: AtomicI64::new(-1),
        });

        tokio::spawn(resolve_peers_periodically(Arc::clone(&shared)));
        let accept_task = tokio::spawn(run_accept_loop(Arc::clone(&shared), port));
        let port = Self {
            shared,
            accept_task,
            local_addresses,
        };
        Ok((port, receiver))
    }

    /// Queues a notification for `to`, replacing any unsent one, and dials if there is no
    /// connection.
    pub fn send(&self, to: ServerId, notification: &Notification) {
        if to == self.shared.my_id {
            return;
        }
        let mut frame = Vec::new();
        zkd_proto::jute::Writer::new(&mut frame).buffer(Some(&notification.encode()));

        let mut peers = self.shared.peers.lock();
        let peer = peers.by_id.entry(to).or_default();
        peer.next_frame = Some(frame.into());
        peer.newest_frame_is_looking = notification.state == ServerState::Looking;
        peer.votes_for_server_without_data =
            peer.newest_frame_is_looking && notification.vote.zxid == Zxid::ZERO;
        match &peer.link {
            Some(link) => link.signals.frame_ready.notify_one(),
            None => PortState::start_dial_unless_pending(&self.shared, to, peer, Vec::new()),
        }
    }

    /// Returns where the election port of the member `sid` is.
    pub(crate) fn contact(&self, sid: ServerId) -> ElectionContact {
        self.shared.contact(sid)
    }

    /// Stops redialing peers for the last election, because this server now serves. A server that
    /// later gets the address of a dead peer would otherwise receive an old vote and member list.
    pub(crate) fn stop_redialing(&self) {
        for peer in self.shared.peers.lock().by_id.values_mut() {
            peer.newest_frame_is_looking = false;
        }
    }

    /// Returns the addresses to which the port was initially bound.
    #[must_use]
    pub(crate) fn local_addresses(&self) -> &[SocketAddr] {
        &self.local_addresses
    }

    /// Rebinds the listener to `listen` and advertises `advertised` for dial-backs. Existing
    /// connections stay open.
    pub(crate) fn rebind_and_advertise(&mut self, listen: Vec<HostPort>, advertised: &[HostPort]) {
        *self.shared.initial_message.lock() = InitialMessage::encode(self.shared.my_id, advertised);
        self.accept_task.abort();
        let shared = Arc::clone(&self.shared);
        self.accept_task = tokio::spawn(async move {
            if let Ok(port) = PortListener::open("election", &listen, BACKLOG, 0).await {
                run_accept_loop(shared, port).await;
            }
        });
    }

    /// Sets the election addresses of a peer.
    pub(crate) fn set_addresses(&self, sid: ServerId, addresses: Vec<HostPort>) {
        if sid == self.shared.my_id {
            return;
        }
        for (host, _) in &addresses {
            self.shared.handshake.add_member_host(host);
            Resolver::default().refresh(host);
        }
        let mut peers = self.shared.peers.lock();
        peers.by_id.entry(sid).or_default().addresses = addresses;
    }
}

impl Drop for ElectionPort {
    fn drop(&mut self) {
        self.accept_task.abort();
        self.shared.closing.send_replace(true);
    }
}

impl PortState {
    async fn emit(&self, event: ElectionEvent) {
        // The receiver is dropped only during shutdown.
        let _ = self.events.send(event).await;
    }

    /// Starts a dial unless one is in progress. The addresses that the peer `advertised` are tried
    /// first.
    fn start_dial_unless_pending(
        shared: &Arc<Self>,
        sid: ServerId,
        peer: &mut PeerEntry,
        advertised: Vec<HostPort>,
    ) {
        if peer.pending_dial.is_some() {
            return;
        }
        let linked = Arc::new(Notify::new());
        peer.pending_dial = Some(Arc::clone(&linked));
        let mut addresses = advertised;
        for address in &peer.addresses {
            if !addresses.contains(address) {
                addresses.push(address.clone());
            }
        }
        (shared.runtime).spawn(dial(Arc::clone(shared), sid, addresses, linked));
    }

    /// Makes `stream` the peer's connection, replacing any older one. The side that dialed keeps
    /// the older connection open until the peer, having the new one, closes it. Returns false if
    /// there are too many unknown peers.
    fn register_connection(
        shared: &Arc<Self>,
        sid: ServerId,
        stream: Stream,
        is_outgoing: bool,
    ) -> bool {
        let mut peers = shared.peers.lock();
        let Some(peer) = peers.entry_within(sid, shared.options.strangers_max) else {
            return false;
        };

        if peer.next_frame.is_none() {
            peer.next_frame = peer.last_frame.clone();
        }
        if let Some(linked) = &peer.pending_dial {
            linked.notify_one();
        }

        let signals = Arc::<ConnectionSignals>::default();
        let confirming = confirm_addresses(Arc::clone(shared), sid, Arc::clone(&signals));
        shared.runtime.spawn(confirming);
        let serving = serve_connection(Arc::clone(shared), sid, Arc::clone(&signals), stream);
        let task = shared.runtime.spawn(serving).abort_handle();
        if let Some(old) = peer.link.replace(ConnectionHandle {
            signals,
            task,
            confirmed_ips: Vec::new(),
        }) {
            if is_outgoing {
                old.signals.replaced.notify_one();
            } else {
                old.task.abort();
            }
        }
        true
    }

    /// Takes the next frame to send, if `signals` are still those of the peer's current connection.
    fn take_frame(&self, sid: ServerId, signals: &Arc<ConnectionSignals>) -> Option<Bytes> {
        let mut peers = self.peers.lock();
        let peer = peers.by_id.get_mut(&sid).filter(|it| it.uses(signals))?;
        peer.last_frame = Some(peer.next_frame.take()?);
        peer.last_frame.clone()
    }

    /// Unregisters a closed connection. Returns true if it was the peer's current one.
    fn remove_connection(&self, sid: ServerId, signals: &Arc<ConnectionSignals>) -> bool {
        let mut peers = self.peers.lock();
        let peer = peers.by_id.get_mut(&sid).filter(|it| it.uses(signals));
        let was_current = peer.and_then(|peer| peer.link.take()).is_some();
        peers.remove_if_unused(sid);
        was_current
    }

    /// Marks the dial to `sid` as finished. Returns true if the peer now has a connection.
    fn finish_dial(&self, sid: ServerId) -> bool {
        let mut peers = self.peers.lock();
        (peers.by_id.entry(sid)).and_modify(|peer| peer.pending_dial = None);
        peers.remove_if_unused(sid);
        peers.by_id.get(&sid).is_some_and(|it| it.link.is_some())
    }

    /// Logs, with a rate limit, why a peer stays unreachable: an election may never finish without
    /// it. Logs nothing outside LOOKING, where a server that is down is not remarkable.
    fn warn_unreachable(&self, sid: ServerId, reason: String) {
        let mut peers = self.peers.lock();
        let peer = peers.by_id.get_mut(&sid);
        let Some(peer) = peer.filter(|peer| peer.newest_frame_is_looking) else {
            return;
        };
        let now = Instant::now();
        let (logged, at) = peer.unreachable.get_or_insert((None, now));
        let interval = match logged {
            None => UNREACHABLE_WARN_DELAY,
            Some(logged) if *logged == reason => UNREACHABLE_WARN_INTERVAL,
            Some(_) => NEW_REASON_WARN_INTERVAL,
        };
        if now - *at >= interval {
            warn!("Cannot open channel to {sid} at its election address: {reason}");
            (*logged, *at) = (Some(reason), now);
        }
    }

    /// Requeues the last frame for a peer that may have missed it, and dials if there is no
    /// connection.
    fn resend_last_frame(shared: &Arc<Self>, sid: ServerId) {
        let mut peers = shared.peers.lock();
        let Some(peer) = peers.by_id.get_mut(&sid) else {
            return;
        };
        if peer.next_frame.is_none() {
            peer.next_frame = peer.last_frame.clone();
        }
        if peer.link.is_none() && peer.next_frame.is_some() && !*shared.closing.borrow() {
            Self::start_dial_unless_pending(shared, sid, peer, Vec::new());
        }
    }

    /// Starts a lookup of each host of the peers that `is_wanted` selects.
    fn resolve_peers(&self, is_wanted: impl Fn(ServerId) -> bool) {
        let peers = self.peers.lock();
        let wanted = peers.by_id.iter().filter(|(sid, _)| is_wanted(**sid));
        for (host, _) in wanted.flat_map(|(_, peer)| &peer.addresses) {
            Resolver::default().refresh(host);
        }
    }

    fn contact(&self, sid: ServerId) -> ElectionContact {
        let facts = self.handshake.identity.status.facts();
        let can_compare_ids = facts.ensemble_id.is_some() && facts.servers_with_id.contains(&sid);
        drop(facts);

        let peers = self.peers.lock();
        let Some(peer) = peers.by_id.get(&sid) else {
            return ElectionContact::default();
        };
        let link = peer.link.as_ref().filter(|_| !can_compare_ids);
        ElectionContact {
            addresses: peer.addresses.clone(),
            confirmed_ips: link.map_or_else(Vec::new, |link| link.confirmed_ips.clone()),
        }
    }

    fn is_connected(&self, sid: ServerId) -> bool {
        let peers = self.peers.lock();
        peers.by_id.get(&sid).is_some_and(|it| it.link.is_some())
    }

    fn set_socket_options(&self, stream: &Stream) -> io::Result<()> {
        if self.options.keep_alive {
            // `user_timeout` includes the idle time; its other half allows for lost probes.
            let idle =
                (self.options.user_timeout / 2).clamp(KEEPALIVE_INTERVAL, KEEPALIVE_IDLE_MAX);
            let probes = TcpKeepalive::new().with_interval(KEEPALIVE_INTERVAL);
            SockRef::from(stream.socket()).set_tcp_keepalive(&probes.with_time(idle))?;
        }
        net::set_socket_options(stream.socket(), self.options.user_timeout)
    }
}

impl PeerEntry {
    fn uses(&self, signals: &Arc<ConnectionSignals>) -> bool {
        (self.link.as_ref()).is_some_and(|link| Arc::ptr_eq(&link.signals, signals))
    }
}

impl PeerTable {
    /// Returns the entry of `sid`, unless it would exceed the limit on unconfigured peers.
    fn entry_within(&mut self, sid: ServerId, strangers_max: usize) -> Option<&mut PeerEntry> {
        let strangers = self.by_id.values().filter(|it| it.addresses.is_empty());
        let fits = self.by_id.contains_key(&sid) || strangers.count() < strangers_max;
        fits.then(|| self.by_id.entry(sid).or_default())
    }

    /// Forgets an unconfigured peer that has neither a connection nor a dial in progress.
    fn remove_if_unused(&mut self, sid: ServerId) {
        self.by_id.retain(|&id, it| {
            id != sid || !it.addresses.is_empty() || it.link.is_some() || it.pending_dial.is_some()
        });
    }
}

/// Records the addresses that a peer's names have while the connection with `signals` is open.
async fn confirm_addresses(shared: Arc<PortState>, sid: ServerId, signals: Arc<ConnectionSignals>) {
    let found = withdrawn::look_up_afresh(&shared.contact(sid).addresses).await;

    let mut peers = shared.peers.lock();
    let peer = peers.by_id.get_mut(&sid).filter(|peer| peer.uses(&signals));
    if let Some(link) = peer.and_then(|peer| peer.link.as_mut()) {
        link.confirmed_ips = found;
    }
}

async fn resolve_peers_periodically(shared: Arc<PortState>) {
    let mut closing = shared.closing.subscribe();
    loop {
        shared.resolve_peers(|_| true);
        let closed = closing.wait_for(|closing| *closing);
        if timeout(RESOLVE_INTERVAL, closed).await.is_ok() {
            return;
        }
    }
}

async fn run_accept_loop(shared: Arc<PortState>, mut port: PortListener) {
    let handshakes = Arc::new(Semaphore::new(shared.options.strangers_max));
    loop {
        let (stream, peer) = port.next_connection().await;
        let Ok(permit) = Arc::clone(&handshakes).try_acquire_owned() else {
            warn!(%peer, "closed an election connection: too many connections have not sent their initial \
                 message");
            continue;
        };
        let shared = Arc::clone(&shared);
        tokio::spawn(async move {
            handle_incoming(&shared, stream, peer).await;
            drop(permit);
        });
    }
}

/// Reads the initial message of an incoming connection, then keeps the connection or dials back.
async fn handle_incoming(shared: &Arc<PortState>, stream: TcpStream, peer: SocketAddr) {
    let mut stream = match shared.handshake.accept_tls_if_enabled(stream, peer).await {
        Ok(stream) => stream,
        Err(error) => return net::log_rejected("election", peer, &error),
    };

    let reading = InitialMessage::read(&mut stream);
    let initial = match timeout(shared.options.handshake_timeout, reading).await {
        Ok(Ok(Some(initial))) => initial,
        Ok(Ok(None)) => return,
        Ok(Err(reason)) => {
            warn!(%peer, %reason, "Initial message parsing error; closed the election connection");
            return;
        }
        Err(_) => {
            warn!(%peer, "closed an election connection: timed out waiting for its initial message");
            return;
        }
    };

    if let Err(error) = shared.handshake.authenticate_peer(&mut stream).await {
        // The peer sent an initial message, so an early EOF is a failure and not a port probe.
        let error = io::Error::new(io::ErrorKind::PermissionDenied, error);
        return net::log_rejected("election", peer, &error);
    }

    // The peer may have restarted at another address, while a dial still waits for the old one.
    Resolver::default().request_pod_refresh();
    shared.resolve_peers(|sid| sid == initial.sid);

    let sid = match initial.sid {
        initial_message::ANONYMOUS => {
            ServerId(shared.next_anonymous_id.fetch_sub(1, Ordering::Relaxed))
        }
        sid => sid,
    };
    if sid == shared.my_id {
        error!(
            %peer,
            "We got a connection request from a server with our own ID ({sid}); closed the \
             election connection; check myid"
        );
    } else if sid < shared.my_id {
        drop(stream);
        debug!(%sid, %peer, "a server with a smaller id requested a dial-back");
        let mut peers = shared.peers.lock();
        if let Some(entry) = peers.entry_within(sid, shared.options.strangers_max) {
            PortState::start_dial_unless_pending(shared, sid, entry, initial.addresses);
        }
    } else if let Err(error) = shared.set_socket_options(&stream) {
        debug!(%sid, %error, "failed to set socket options: the connection is already closed");
    } else if let Err(error) = screen::screen_replacement(shared, sid, &mut stream).await {
        debug!(%sid, %peer, %error, "kept the existing election connection");
    } else {
        info!(%sid, %peer, "Received connection request on the election port");
        if PortState::register_connection(shared, sid, stream, false) {
            shared.emit(ElectionEvent::Reachable(sid)).await;
        }
    }
}

/// Dials a peer and reports whether it is reachable.
async fn dial(
    shared: Arc<PortState>,
    sid: ServerId,
    addresses: Vec<HostPort>,
    linked: Arc<Notify>,
) {
    let started = Instant::now();
    let mut outcome = connect_peer(&shared, sid, &addresses).await;
    if outcome.is_ok() && timeout(DIAL_BACK_WAIT, linked.notified()).await.is_err() {
        // The peer read the dial-back request but did not dial; it may have died in between.
        outcome = connect_peer(&shared, sid, &addresses).await;
    }
    if (outcome.as_ref()).is_err_and(|error| error.kind() == io::ErrorKind::ConnectionRefused) {
        standalone::report_if_standalone(&shared, sid).await;
    }

    if shared.finish_dial(sid) {
        return;
    }
    let status = &shared.handshake.identity.status;
    match outcome {
        Ok(()) => {
            let reason = "the peer accepts connections but does not dial back; check that it can reach \
                 this server's configured addresses";
            shared.warn_unreachable(sid, reason.to_owned());
            (status.members()).record_closed(sid, "it does not dial back".to_owned());
        }
        Err(error) => {
            debug!(%sid, ?addresses, %error, "failed to connect to a peer's election port");
            shared.warn_unreachable(sid, error.to_string());
            let contact = match error.kind() {
                io::ErrorKind::ConnectionRefused => Contact::Refused,
                _ => Contact::Failed(error.to_string()),
            };
            status.members().record(sid, contact);
            shared.emit(ElectionEvent::Unreachable(sid)).await;
        }
    }
    PortState::redial_if_looking(&shared, sid, started).await;
}

/// Connects to the first address that responds, and keeps the connection or requests a dial-back.
async fn connect_peer(
    shared: &Arc<PortState>,
    sid: ServerId,
    addresses: &[HostPort],
) -> io::Result<()> {
    let limit = shared.options.connect_timeout;
    let resolver = Resolver::default();
    let dialed = net::connect_any(addresses, &resolver, limit).await?;
    let host = dialed.host();

    let contact = ElectionContact {
        addresses: addresses.to_vec(),
        ..shared.contact(sid)
    };
    (contact.admit(&dialed, &resolver, &shared.handshake, limit)).await?;

    let stream = shared.handshake.connect_tls_if_enabled(dialed).await?;
    let dial_back = send_initial_message(shared, sid, stream, &host).await?;
    shared.emit(ElectionEvent::Reachable(sid)).await;
    match dial_back {
        Some(stream) => wait_for_close(shared, stream).await,
        None => Ok(()),
    }
}

/// Sends the initial message. Keeps the connection if this server has the larger id; otherwise
/// returns it as a pending dial-back request.
async fn send_initial_message(
    shared: &Arc<PortState>,
    sid: ServerId,
    mut stream: Stream,
    host: &str,
) -> io::Result<Option<Stream>> {
    shared.set_socket_options(&stream)?;
    let message = shared.initial_message.lock().clone();
    // No dial-back is needed if the peer has connected in the meantime.
    if sid > shared.my_id && shared.is_connected(sid) {
        return Ok(None);
    }

    stream.write_all(&message).await?;
    stream.flush().await?;
    let handshake = &shared.handshake;
    let has_authenticated = handshake.authenticate_self(&mut stream, host).await?;

    if sid > shared.my_id {
        if !has_authenticated {
            // Close the write side, so that a peer that expects SASL does not wait for it.
            stream.shutdown().await?;
        }
        return Ok(Some(stream));
    }

    screen::screen_replacement(shared, sid, &mut stream).await?;
    if !PortState::register_connection(shared, sid, stream, true) {
        return Err(io::Error::other(
            "too many connections with servers that are not in the configuration",
        ));
    }
    Ok(None)
}

/// Waits for the peer to close the connection, which shows that it has read the dial-back request.
/// If the connection breaks instead, only the peer's kernel had accepted it and the process died.
async fn wait_for_close(shared: &PortState, mut stream: Stream) -> io::Result<()> {
    let mut byte = [0];
    let closing = stream.read(&mut byte);
    match timeout(shared.options.handshake_timeout, closing).await {
        Ok(Err(error)) => Err(error),
        Ok(Ok(_)) | Err(_) => Ok(()),
    }
}
