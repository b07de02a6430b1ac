//! The election port: one TCP connection to every peer, and the newest notification on it.
//!
//! Laws kept here: of two servers the one with the larger id dials the connection that stays (the other
//! may dial to ask for that); a peer is dialled when there is something to send and no connection, at
//! most once at a time, its name resolved anew each time; a notification that was not sent yet is
//! replaced by the next; what was sent last is sent again on a new connection. A peer that falls silent has not got
//! what was sent last: it is dialled for that at once, and again and again while this server looks for a leader, because
//! the election repeats itself ever more seldom. So is one whose connection is lost meanwhile, a moment later. Every
//! notification handed over without a connection is answered by [`ElectionEvent::Reachable`] or
//! [`ElectionEvent::Unreachable`], and a connection that closes is told at once. Garbage costs its sender
//! the connection and is logged once. Whoever is out of reach for a while although this server looks for a leader is named in
//! the log with each address and its reason: it is the first thing that an operator has to know.
//!
//! Other than Apache, a connection that is replaced by a newer one is only closed once the newer one
//! stands, so that a peer never seems to be gone while it is being dialled back.
//!
//! Left to others: what notifications mean (`election`). Counterpart: `QuorumCnxManager`.

mod link;
mod opening;
mod standalone;
#[cfg(test)]
mod tests;

use std::collections::BTreeMap;
use std::io;
use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicI64, Ordering};
use std::time::Duration;

use bytes::Bytes;
use parking_lot::Mutex;
use socket2::SockRef;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;
use tokio::runtime::Handle;
use tokio::sync::{Notify, Semaphore, mpsc, watch};
use tokio::task::{AbortHandle, JoinHandle};
use tokio::time::Instant;
use tracing::{debug, error, info, warn};

use self::opening::Opening;
pub use super::net::BindError;
use super::net::{self, Gate, Place, Port, Stream};
use crate::config::Config;
use crate::election::Notification;
use crate::event::ServerState;
use crate::ids::{ServerId, Zxid};

/// Events that wait for the election; beyond them connections are not read.
const EVENTS_MAX: usize = 256;
/// Connections that wait to be accepted.
const BACKLOG: i32 = 128;
/// A peer that was asked to dial back and does not is asked once more after this time.
const DIAL_BACK_WAIT: Duration = Duration::from_millis(50);
/// Pause after a dial that nobody answered, or a connection that was lost.
const SILENCE_PAUSE: Duration = Duration::from_millis(200);
/// A peer that is out of reach for longer is told to people: one that is only being started again is not.
const UNREACHED_TOLD_AFTER: Duration = Duration::from_secs(2);
/// The same reason is told again after this time.
const UNREACHED_TOLD_EVERY: Duration = Duration::from_secs(60);
/// Another reason is told after this time: some networks give two in turns.
const UNREACHED_CHANGED_AFTER: Duration = Duration::from_secs(10);
/// A replaced connection is read until its peer closes it, for this long at most.
const RETIREMENT: Duration = Duration::from_secs(2);

/// How the port behaves.
#[derive(Clone, Debug)]
pub struct ElectionPortOptions {
    /// Time for a connect (`cnxTimeout`).
    pub connect_timeout: Duration,
    /// Time for a new connection to say who it is (`syncLimit` ticks).
    pub handshake_timeout: Duration,
    /// Bytes sent and not acknowledged for this long mean that the other host is gone.
    pub user_timeout: Duration,
    /// Whether the system asks if the other end of an idle connection lives (`tcpKeepAlive`).
    pub keep_alive: bool,
    /// So many connections have not said who they are, and so many are of servers outside the configuration; beyond that a
    /// new one is closed.
    pub strangers_max: usize,
    /// Attempts to bind, a second apart (`electionPortBindRetry`); 0 is for ever.
    pub bind_attempts: u32,
}

impl Default for ElectionPortOptions {
    fn default() -> Self {
        Self {
            connect_timeout: Duration::from_secs(5),
            handshake_timeout: Duration::from_secs(10),
            user_timeout: Duration::from_secs(10),
            keep_alive: false,
            strangers_max: 64,
            bind_attempts: 3,
        }
    }
}

/// What the port tells the election.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum ElectionEvent {
    /// A notification arrived.
    Notification {
        /// Its sender.
        from: ServerId,
        /// What it says.
        notification: Notification,
    },
    /// There is a connection to this server, or it accepted one that asks it to dial back.
    Reachable(ServerId),
    /// It cannot be connected to, or its connection closed.
    Unreachable(ServerId),
}

/// The open port. Dropping it closes everything.
#[derive(Debug)]
pub struct ElectionPort {
    shared: Arc<Shared>,
    listener: JoinHandle<()>,
    local_addresses: Vec<SocketAddr>,
}

#[derive(Debug)]
struct Shared {
    my_id: ServerId,
    /// The opening message of every connection dialled from here.
    opening: Mutex<Vec<u8>>,
    options: ElectionPortOptions,
    /// What a connection passes through before it says who it is.
    gate: Gate,
    runtime: Handle,
    events: mpsc::Sender<ElectionEvent>,
    peers: Mutex<Peers>,
    /// Becomes true when the port is dropped.
    closing: watch::Sender<bool>,
    /// The next number for an observer without an id: -1, -2, …
    anonymous: AtomicI64,
}

#[derive(Debug, Default)]
struct Peers {
    by_id: BTreeMap<ServerId, Peer>,
    /// Number of the last connection.
    generation: u64,
}

#[derive(Debug, Default)]
struct Peer {
    /// Where the configuration says it is; empty for a stranger.
    addresses: Vec<Place>,
    /// The frame to send next; a newer one replaces it.
    next: Option<Bytes>,
    /// The frame sent last.
    last: Option<Bytes>,
    /// The newest frame says that this server looks for a leader.
    is_looking: bool,
    /// The newest frame is a vote for a server without data.
    is_empty_vote: bool,
    /// Where the peer serves clients, if known.
    client_addresses: Vec<Place>,
    link: Option<Link>,
    /// A dial is under way; it wants to know when there is a link.
    dialling: Option<Arc<Notify>>,
    /// Since when there is no connection although one is wanted.
    unreached: Option<Unreached>,
}

/// A peer that cannot be reached.
#[derive(Debug)]
struct Unreached {
    since: Instant,
    /// What was last said of it to people, and when.
    told: Option<(String, Instant)>,
}

/// A connection in use.
#[derive(Debug)]
struct Link {
    generation: u64,
    /// Something to send.
    wake: Arc<Notify>,
    /// Another connection has taken its place.
    retire: Arc<Notify>,
    task: AbortHandle,
}

impl ElectionPort {
    /// Opens the port that the configuration names, for so many connections beside those of the members, all of them plain.
    ///
    /// # Errors
    /// If it cannot be bound.
    pub async fn open(
        config: &Config,
        my_id: ServerId,
        connections_max: usize,
    ) -> Result<(Self, mpsc::Receiver<ElectionEvent>), BindError> {
        Self::open_behind(Gate::default(), config, my_id, connections_max).await
    }

    /// As [`Self::open`], with what connections pass through.
    pub(super) async fn open_behind(
        gate: Gate,
        config: &Config,
        my_id: ServerId,
        connections_max: usize,
    ) -> Result<(Self, mpsc::Receiver<ElectionEvent>), BindError> {
        let addresses = |sid: &ServerId| -> Vec<Place> {
            let spec = config.servers.servers.get(sid);
            let all = spec.into_iter().flat_map(|spec| &spec.addresses);
            all.map(|address| (address.host.clone(), address.election_port))
                .collect()
        };
        let mine = addresses(&my_id);
        let listen = if config.quorum_listen_on_all_ips {
            net::on_all_addresses(&mine)
        } else {
            mine.clone()
        };
        let peers = config.servers.servers.keys();
        let peers = peers
            .filter(|&&sid| sid != my_id)
            .map(|&sid| (sid, addresses(&sid)))
            .collect();
        let patience = Duration::from_millis(config.sync_limit_ms());
        let silence = config.load.election_silence_ms;
        let options = ElectionPortOptions {
            connect_timeout: Duration::from_millis(config.cnx_timeout_ms),
            handshake_timeout: patience,
            user_timeout: silence.map_or(patience, Duration::from_millis),
            keep_alive: config.load.election_keep_alive,
            strangers_max: connections_max / 2,
            bind_attempts: config.election_port_bind_retry,
        };
        let (port, events) =
            Self::start_behind(gate, my_id, &listen, peers, &mine, options).await?;
        for (sid, peer) in &mut port.shared.peers.lock().by_id {
            peer.client_addresses = standalone::client_addresses(config, *sid);
        }
        Ok((port, events))
    }

    /// Binds `listen` and is ready to send to `peers`. `my_addresses` are what peers are told to dial
    /// back to: one is told in the form every version understands, several in the form of
    /// multi-address ensembles.
    ///
    /// # Errors
    /// If an address cannot be bound within the attempts of `options`.
    pub async fn start(
        my_id: ServerId,
        listen: &[Place],
        peers: Vec<(ServerId, Vec<Place>)>,
        my_addresses: &[Place],
        options: ElectionPortOptions,
    ) -> Result<(Self, mpsc::Receiver<ElectionEvent>), BindError> {
        let gate = Gate::default();
        Self::start_behind(gate, my_id, listen, peers, my_addresses, options).await
    }

    async fn start_behind(
        gate: Gate,
        my_id: ServerId,
        listen: &[Place],
        peers: Vec<(ServerId, Vec<Place>)>,
        my_addresses: &[Place],
        options: ElectionPortOptions,
    ) -> Result<(Self, mpsc::Receiver<ElectionEvent>), BindError> {
        let port = Port::open("election", listen, BACKLOG, options.bind_attempts).await?;
        let local_addresses = port.addresses();
        let (events, receiver) = mpsc::channel(EVENTS_MAX);
        let by_id = peers.into_iter().map(|(sid, addresses)| {
            let peer = Peer {
                addresses,
                ..Peer::default()
            };
            (sid, peer)
        });
        let shared = Arc::new(Shared {
            my_id,
            opening: Mutex::new(Opening::encode(my_id, my_addresses)),
            options,
            gate,
            runtime: Handle::current(),
            events,
            peers: Mutex::new(Peers {
                by_id: by_id.collect(),
                ..Peers::default()
            }),
            closing: watch::Sender::new(false),
            anonymous: AtomicI64::new(-1),
        });
        let listener = tokio::spawn(accept(Arc::clone(&shared), port));
        let port = Self {
            shared,
            listener,
            local_addresses,
        };
        Ok((port, receiver))
    }

    /// Hands over a notification. It replaces one that is still waiting for its connection, and
    /// dials if there is none.
    pub fn send(&self, to: ServerId, notification: &Notification) {
        if to == self.shared.my_id {
            return;
        }
        let payload = notification.encode();
        let length = i32::try_from(payload.len()).expect("a notification is far below 2 GiB");
        let mut frame = Vec::with_capacity(4 + payload.len());
        frame.extend_from_slice(&length.to_be_bytes());
        frame.extend_from_slice(&payload);

        let mut peers = self.shared.peers.lock();
        let peer = peers.by_id.entry(to).or_default();
        peer.next = Some(frame.into());
        peer.is_looking = notification.state == ServerState::Looking;
        peer.is_empty_vote = peer.is_looking && notification.vote.zxid == Zxid::ZERO;
        match &peer.link {
            Some(link) => link.wake.notify_one(),
            None => Shared::dial_once(&self.shared, to, peer, Vec::new()),
        }
    }

    /// Stops redialing peers for the last election, because this server now serves. A server that
    /// later gets the address of a dead peer would otherwise receive an old vote and member list.
    pub fn stop_redialing(&self) {
        for peer in self.shared.peers.lock().by_id.values_mut() {
            peer.is_looking = false;
        }
    }

    /// Where the port was opened.
    #[must_use]
    pub fn local_addresses(&self) -> &[SocketAddr] {
        &self.local_addresses
    }

    /// Listens at `listen` from now on, and tells others to dial `mine`. Connections that stand stay.
    pub fn move_to(&mut self, listen: Vec<Place>, mine: &[Place]) {
        *self.shared.opening.lock() = Opening::encode(self.shared.my_id, mine);
        self.listener.abort();
        let shared = Arc::clone(&self.shared);
        self.listener = tokio::spawn(async move {
            if let Ok(port) = Port::open("election", &listen, BACKLOG, 0).await {
                accept(shared, port).await;
            }
        });
    }

    /// Tells where a server is from now on.
    pub fn set_addresses(&self, sid: ServerId, addresses: Vec<Place>) {
        if sid == self.shared.my_id {
            return;
        }
        for (host, _) in &addresses {
            self.shared.gate.know(host);
        }
        let mut peers = self.shared.peers.lock();
        peers.by_id.entry(sid).or_default().addresses = addresses;
    }
}

impl Drop for ElectionPort {
    fn drop(&mut self) {
        self.listener.abort();
        self.shared.closing.send_replace(true);
    }
}

impl Shared {
    async fn tell(&self, event: ElectionEvent) {
        // Nobody listens any more only while the server goes down.
        let _ = self.events.send(event).await;
    }

    /// Starts a dial unless one is under way. `told` are addresses from the peer itself, tried first.
    fn dial_once(shared: &Arc<Self>, sid: ServerId, peer: &mut Peer, told: Vec<Place>) {
        if peer.dialling.is_some() {
            return;
        }
        let linked = Arc::new(Notify::new());
        peer.dialling = Some(Arc::clone(&linked));
        let mut addresses = told;
        for address in &peer.addresses {
            if !addresses.contains(address) {
                addresses.push(address.clone());
            }
        }
        shared
            .runtime
            .spawn(dial(Arc::clone(shared), sid, addresses, linked));
    }

    /// Takes a connection into use, in place of an older one. The side that dialled it leaves the
    /// older one open until its peer, which closes it, has the new one.
    fn adopt(shared: &Arc<Self>, sid: ServerId, stream: Stream, dialled: bool) -> bool {
        let mut peers = shared.peers.lock();
        if !peers.by_id.contains_key(&sid) && peers.strangers() >= shared.options.strangers_max {
            return false;
        }
        peers.generation += 1;
        let generation = peers.generation;
        let peer = peers.by_id.entry(sid).or_default();
        if peer.next.is_none() {
            peer.next = peer.last.clone();
        }
        if let Some(linked) = &peer.dialling {
            linked.notify_one();
        }
        peer.unreached = None;
        let wake = Arc::new(Notify::new());
        let retire = Arc::new(Notify::new());
        let ends = link::Ends {
            sid,
            generation,
            wake: Arc::clone(&wake),
            retire: Arc::clone(&retire),
        };
        let task = shared
            .runtime
            .spawn(link::run(Arc::clone(shared), ends, stream))
            .abort_handle();
        let link = Link {
            generation,
            wake,
            retire,
            task,
        };
        if let Some(old) = peer.link.replace(link) {
            if dialled {
                old.retire.notify_one();
            } else {
                old.task.abort();
            }
        }
        true
    }

    /// The next frame for the connection of this generation, if it is still the one in use.
    fn take_frame(&self, sid: ServerId, generation: u64) -> Option<Bytes> {
        let mut peers = self.peers.lock();
        let peer = peers.by_id.get_mut(&sid)?;
        peer.link
            .as_ref()
            .filter(|link| link.generation == generation)?;
        let frame = peer.next.take()?;
        peer.last = Some(frame.clone());
        Some(frame)
    }

    /// A connection has ended: whether it was the one in use.
    fn forget(&self, sid: ServerId, generation: u64) -> bool {
        let mut peers = self.peers.lock();
        let Some(peer) = peers.by_id.get_mut(&sid) else {
            return false;
        };
        let in_use = peer
            .link
            .as_ref()
            .is_some_and(|link| link.generation == generation);
        if in_use {
            peer.link = None;
            if peer.addresses.is_empty() && peer.dialling.is_none() {
                peers.by_id.remove(&sid);
            }
        }
        in_use
    }

    /// A dial has come to its end: whether the peer has a connection all the same.
    fn dialled(&self, sid: ServerId) -> bool {
        let mut peers = self.peers.lock();
        let Some(peer) = peers.by_id.get_mut(&sid) else {
            return false;
        };
        peer.dialling = None;
        let linked = peer.link.is_some();
        if !linked && peer.addresses.is_empty() {
            peers.by_id.remove(&sid);
        }
        linked
    }

    /// Says why a peer is out of reach, once that has lasted: an election without it may never end. In a role nobody is dialled
    /// without need, and a server that is down is no news.
    fn note_unreached(&self, sid: ServerId, reason: String) {
        let mut peers = self.peers.lock();
        let Some(peer) = peers.by_id.get_mut(&sid).filter(|peer| peer.is_looking) else {
            return;
        };
        let now = Instant::now();
        let unreached = peer.unreached.get_or_insert(Unreached {
            since: now,
            told: None,
        });
        let is_news = match &unreached.told {
            None => now - unreached.since >= UNREACHED_TOLD_AFTER,
            Some((told, at)) if *told == reason => now - *at >= UNREACHED_TOLD_EVERY,
            Some((_, at)) => now - *at >= UNREACHED_CHANGED_AFTER,
        };
        if is_news {
            warn!("server {sid} cannot be reached on its election port: {reason}");
            unreached.told = Some((reason, now));
        }
    }

    /// A peer has fallen silent: what it was sent last is still to be sent.
    fn on_silence(shared: &Arc<Self>, sid: ServerId) {
        let mut peers = shared.peers.lock();
        let Some(peer) = peers.by_id.get_mut(&sid) else {
            return;
        };
        if peer.next.is_none() {
            peer.next = peer.last.clone();
        }
        if peer.link.is_none() && peer.next.is_some() && !*shared.closing.borrow() {
            Self::dial_once(shared, sid, peer, Vec::new());
        }
    }

    /// A connection was closed or has broken, and what was sent last perhaps with it. While this server looks for a leader it
    /// dials for that: the peer may look too, and neither would say anything for as long as the election repeats itself.
    async fn on_loss(shared: &Arc<Self>, sid: ServerId) {
        tokio::time::sleep(SILENCE_PAUSE).await;
        let is_looking = {
            let peers = shared.peers.lock();
            peers.by_id.get(&sid).is_some_and(|peer| peer.is_looking)
        };
        if is_looking {
            Self::on_silence(shared, sid);
        }
    }

    /// Nobody has answered: while this server looks for a leader, it goes on dialling.
    async fn dial_on(shared: &Arc<Self>, sid: ServerId) {
        let is_looking = || {
            let peers = shared.peers.lock();
            let peer = peers.by_id.get(&sid);
            peer.is_some_and(|peer| peer.is_looking && peer.next.is_some())
        };
        if is_looking() {
            tokio::time::sleep(SILENCE_PAUSE).await;
            if is_looking() {
                Self::on_silence(shared, sid);
            }
        }
    }

    fn has_link(&self, sid: ServerId) -> bool {
        let peers = self.peers.lock();
        peers
            .by_id
            .get(&sid)
            .is_some_and(|peer| peer.link.is_some())
    }

    fn tune(&self, stream: &Stream) -> io::Result<()> {
        if self.options.keep_alive {
            SockRef::from(stream.socket()).set_keepalive(true)?;
        }
        net::tune(stream.socket(), self.options.user_timeout)
    }
}

impl Peers {
    fn strangers(&self) -> usize {
        let peers = self.by_id.values();
        peers.filter(|peer| peer.addresses.is_empty()).count()
    }
}

async fn accept(shared: Arc<Shared>, mut port: Port) {
    let handshakes = Arc::new(Semaphore::new(shared.options.strangers_max));
    loop {
        let (stream, peer) = port.next().await;
        let Ok(permit) = Arc::clone(&handshakes).try_acquire_owned() else {
            warn!(%peer, "closed: too many election connections have not said who they are");
            continue;
        };
        let shared = Arc::clone(&shared);
        tokio::spawn(async move {
            receive(&shared, stream, peer).await;
            drop(permit);
        });
    }
}

/// Reads who dials, and decides which of the two sides' connections is to stay.
async fn receive(shared: &Arc<Shared>, stream: TcpStream, peer: SocketAddr) {
    let mut stream = match shared.gate.accept(stream, peer).await {
        Ok(stream) => stream,
        Err(error) => {
            net::tell_refused("election", peer, &error);
            return;
        }
    };
    let reading = Opening::read(&mut stream);
    let opening = match tokio::time::timeout(shared.options.handshake_timeout, reading).await {
        Ok(Ok(Some(opening))) => opening,
        Ok(Ok(None)) => return,
        Ok(Err(reason)) => {
            warn!(%peer, %reason, "election connection closed");
            return;
        }
        Err(_) => {
            warn!(%peer, "election connection closed: it did not say who it is in time");
            return;
        }
    };
    if let Err(error) = shared.gate.admit(&mut stream).await {
        // It has said who it is, so this is no probe.
        let error = io::Error::new(io::ErrorKind::PermissionDenied, error);
        net::tell_refused("election", peer, &error);
        return;
    }
    let sid = match opening.sid {
        opening::ANONYMOUS => ServerId(shared.anonymous.fetch_sub(1, Ordering::Relaxed)),
        sid => sid,
    };
    if sid == shared.my_id {
        error!(
            %peer,
            "election connection closed: another server says it is server {sid}, as this one; check myid"
        );
    } else if sid < shared.my_id {
        drop(stream);
        debug!(%sid, %peer, "a smaller id asks to be dialled");
        let mut peers = shared.peers.lock();
        let known = peers.by_id.contains_key(&sid);
        if !known && peers.strangers() >= shared.options.strangers_max {
            return;
        }
        let asking = peers.by_id.entry(sid).or_default();
        Shared::dial_once(shared, sid, asking, opening.addresses);
    } else if let Err(error) = shared.tune(&stream) {
        debug!(%sid, %error, "the connection is gone already");
    } else {
        info!(%sid, %peer, "election connection");
        if Shared::adopt(shared, sid, stream, false) {
            shared.tell(ElectionEvent::Reachable(sid)).await;
        }
    }
}

/// Dials a peer, and tells what came of it.
async fn dial(shared: Arc<Shared>, sid: ServerId, addresses: Vec<Place>, linked: Arc<Notify>) {
    let mut outcome = ask(&shared, sid, &addresses).await;
    if outcome.is_ok()
        && tokio::time::timeout(DIAL_BACK_WAIT, linked.notified())
            .await
            .is_err()
    {
        // It has read that it is to dial back, and did not: it may have died in between.
        outcome = ask(&shared, sid, &addresses).await;
    }
    if outcome
        .as_ref()
        .is_err_and(|error| error.kind() == io::ErrorKind::ConnectionRefused)
    {
        standalone::probe(&shared, sid).await;
    }
    if shared.dialled(sid) {
        return;
    }
    match outcome {
        Ok(()) => {
            let reason = "it takes connections and was asked to connect to this server, but does not; can it reach the \
                          addresses that this server has in the configuration?";
            shared.note_unreached(sid, reason.to_owned());
        }
        Err(error) => {
            debug!(%sid, ?addresses, %error, "cannot connect to the election port");
            shared.note_unreached(sid, error.to_string());
            shared.tell(ElectionEvent::Unreachable(sid)).await;
            if is_silence(&error) {
                Shared::dial_on(&shared, sid).await;
            }
        }
    }
}

/// Does the error mean that nobody answers? Then nobody has said that there is nobody either.
fn is_silence(error: &io::Error) -> bool {
    matches!(
        error.kind(),
        io::ErrorKind::TimedOut
            | io::ErrorKind::HostUnreachable
            | io::ErrorKind::NetworkUnreachable
    )
}

/// Connects to whichever of the addresses answers first, and makes that a link or asks for one.
async fn ask(shared: &Arc<Shared>, sid: ServerId, addresses: &[Place]) -> io::Result<()> {
    let reached = net::connect_any(addresses, shared.options.connect_timeout).await?;
    let host = reached.host();
    let stream = shared.gate.dial(reached).await?;
    let asked = open(shared, sid, stream, &host).await?;
    shared.tell(ElectionEvent::Reachable(sid)).await;
    match asked {
        Some(asked) => answered(shared, asked).await,
        None => Ok(()),
    }
}

/// Says who dials; keeps the connection if it is this side's to keep, or returns it if the peer was
/// asked to dial back.
async fn open(
    shared: &Arc<Shared>,
    sid: ServerId,
    mut stream: Stream,
    host: &str,
) -> io::Result<Option<Stream>> {
    shared.tune(&stream)?;
    let message = shared.opening.lock().clone();
    if sid > shared.my_id {
        // If the peer has dialled in the meantime there is nothing to ask it for.
        if shared.has_link(sid) {
            return Ok(None);
        }
        opening::write(&mut stream, &message).await?;
        if !shared.gate.log_in(&mut stream, host).await? {
            // Whoever would let this server log in must not wait for that.
            stream.shutdown().await?;
        }
        return Ok(Some(stream));
    }
    opening::write(&mut stream, &message).await?;
    shared.gate.log_in(&mut stream, host).await?;
    if Shared::adopt(shared, sid, stream, true) {
        Ok(None)
    } else {
        Err(io::Error::other("too many strangers"))
    }
}

/// Waits for the peer to close the connection on which it was asked to dial back, as it does when it
/// has read that. If the connection breaks instead, the peer died before: its system had accepted
/// in its place.
async fn answered(shared: &Shared, mut asked: Stream) -> io::Result<()> {
    let mut nothing = [0];
    let closing = asked.read(&mut nothing);
    match tokio::time::timeout(shared.options.handshake_timeout, closing).await {
        Ok(Err(error)) => Err(error),
        Ok(Ok(_)) | Err(_) => Ok(()),
    }
}
