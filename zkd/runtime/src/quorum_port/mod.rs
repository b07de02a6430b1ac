//! Quorum connections (*links*), accepted from learners or dialed to a leader.
//!
//! The port listens only while this server leads or is about to. Otherwise the kernel refuses a
//! learner's connection at once, even if this process is stalled, so no learner waits at the wrong
//! server. A learner that dials before its leader listens retries immediately.
//!
//! Each link has one task. Memory is bounded in both directions: the peer sends only as much as
//! the socket takes, and a link is not read while too much of its input waits for the event loop
//! or, on a learner, for the disk. TCP then slows the sender down.

mod echo_repeater;
mod outbox;
#[cfg(test)]
mod tests;

use std::collections::BTreeMap;
use std::io::ErrorKind;
use std::net::SocketAddr;
use std::os::fd::AsRawFd;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, Instant};

use bytes::BytesMut;
use parking_lot::Mutex;
use socket2::SockRef;
use tokio::io::AsyncReadExt;
use tokio::net::TcpStream;
use tokio::sync::{Notify, OwnedSemaphorePermit, Semaphore};
use tokio::task::AbortHandle;
use zkd_config::ServerSpec;
use zkd_proto::ids::{LinkId, ServerId, Zxid};
use zkd_proto::jute::{Record, Writer};
use zkd_proto::log;
use zkd_proto::record::quorum::{QuorumPacket, packet};
use zkd_proto::record::txn::TXN_LEN_MAX;
use zkd_replication::peer::{Input, LinkDecoder, LinkItem, PacketSource, SNAPSHOT_SIGNATURE};
use zkd_replication::zab::Outgoing;
use zkd_state::pipeline::ZkServer;
use zkd_state::tree::SnapshotCursor;

use self::echo_repeater::{EchoLink, EchoRepeater};
use self::outbox::{Outbox, OutboxWriter, Segment};
use crate::election_port::ElectionContact;
use crate::inbox::{DriverInput, DriverSender};
use crate::net::{
    self, CongestionCheck, DialedConnection, HostPort, PeerHandshake, PortListener, ReadHalf,
    ReservedPort, Stream, WriteHalf,
};
use crate::os::malloc_trim;
use crate::os::memory_budget::MemoryBudget;
use crate::resolver::Resolver;
use crate::storage::backlog::DiskBacklog;

/// The read buffer grows by `READ_BUFFER_GROWTH_BYTES` bytes whenever fewer than
/// `READ_BUFFER_FREE_MIN` are free. Packets are slices of the buffer, so space that they still
/// reference is not reused.
const READ_BUFFER_GROWTH_BYTES: usize = 64 << 10;
const READ_BUFFER_FREE_MIN: usize = 4 << 10;
/// Bytes of a SNAP that are loaded between two checks of the process's memory.
const SNAP_BYTES_PER_MEMORY_CHECK: usize = 256 << 10;
/// Bytes before the record in a learner's REQUEST (session, cxid, opcode and length), rounded up.
const REQUEST_HEADER_LEN: usize = 24;
/// Interval at which the driver is notified that a snapshot is still arriving. Far below any tick.
const SNAP_PROGRESS_NOTIFY_INTERVAL: Duration = Duration::from_millis(20);
/// Time allowed for flushing the send queue of a link that this server closes.
const CLOSE_GRACE: Duration = Duration::from_millis(500);
/// Number of znodes in a SNAP that are serialized per acquisition of the tree's read lock.
const SNAPSHOT_CHUNK_NODES: usize = 512;
/// Time after which the sender of a SNAP lets other tasks run. Its writes to a fast learner never
/// block, so it must yield.
const SNAPSHOT_TURN: Duration = Duration::from_millis(2);
/// Delays between attempts to dial a leader that is not listening yet, in ms. A learner is often
/// early by less than 1 ms.
const DIAL_PAUSES_MS: [u64; 10] = [1, 1, 1, 2, 2, 5, 10, 25, 50, 100];
/// How long a learner retries rejected connections. An elected leader listens within this time; one
/// that does not has hung since before the election, or does not consider itself the leader.
/// (Apache's learners give up after 5 refusals, 100 ms apart.)
const REFUSED_DIAL_RETRY_LIMIT: Duration = Duration::from_secs(1);
/// Time after which a port that does not respond to a probe counts as unreachable.
const PROBE_TIMEOUT: Duration = Duration::from_secs(4);
/// Delay before retrying to listen on the quorum port.
const OPEN_RETRY_DELAY: Duration = Duration::from_millis(100);

/// Limits that apply to quorum connections.
#[derive(Clone, Copy, Debug)]
pub(crate) struct LinkLimits {
    /// Maximum size of the record in a learner's packet, in bytes. Any host can claim to be a
    /// learner.
    pub(crate) learner_record_bytes_max: usize,
    /// Maximum number of open links.
    pub(crate) links_max: usize,
    /// `TCP_USER_TIMEOUT` of each link. It exceeds every configured timeout: the peer enforces
    /// those, and this one only closes connections that have been dead for longer.
    pub(crate) user_timeout: Duration,
}

/// Registry of the open quorum connections.
pub(crate) struct QuorumLinks {
    driver: DriverSender,
    server: Arc<ZkServer>,
    outboxes: Arc<Mutex<BTreeMap<LinkId, Arc<Outbox>>>>,
    /// TLS and SASL handshake that precedes a link's first packet.
    handshake: PeerHandshake,
    limits: LinkLimits,
    budget: MemoryBudget,
    backlog: Arc<DiskBacklog>,
    /// Notified when a server announces that it leads, which implies that its port is open.
    leader_announced: Notify,
    /// Id of the next accepted link.
    next_id: AtomicU64,
    /// The task that accepts learners; `None` while the port is closed.
    accept_task: Mutex<Option<AbortHandle>>,
    echo_repeater: EchoRepeater,
}

impl QuorumLinks {
    pub(crate) fn new(
        driver: DriverSender,
        server: Arc<ZkServer>,
        limits: LinkLimits,
        handshake: PeerHandshake,
    ) -> Self {
        let budget = MemoryBudget::from_config(&server.options().load);
        let leader_timeout = Duration::from_millis(server.options().modes.leader_timeout_ms.into());
        Self {
            echo_repeater: EchoRepeater::new(leader_timeout),
            budget,
            backlog: Arc::new(DiskBacklog::new(budget.disk_backlog_max())),
            driver,
            server,
            handshake,
            outboxes: Arc::default(),
            limits,
            leader_announced: Notify::new(),
            next_id: AtomicU64::new(0),
            accept_task: Mutex::default(),
        }
    }

    /// Returns the gauge through which the storage thread pauses the link to the leader.
    pub(crate) fn backlog(&self) -> Arc<DiskBacklog> {
        Arc::clone(&self.backlog)
    }

    /// Queues packets on their links. A packet is dropped if its link has ended, which is reported
    /// separately.
    pub(crate) fn send(&self, packets: impl IntoIterator<Item = (LinkId, Outgoing)>) {
        let outboxes = self.outboxes.lock();
        // Each queue is locked, and its task woken, only once.
        let mut writers: Vec<(LinkId, OutboxWriter<'_>)> = Vec::new();
        for (link, outgoing) in packets {
            let index = match writers.binary_search_by_key(&link, |(link, _)| *link) {
                Ok(index) => index,
                Err(index) => {
                    let Some(outbox) = outboxes.get(&link) else {
                        continue;
                    };
                    writers.insert(index, (link, outbox.writer()));
                    index
                }
            };
            writers[index].1.push(outgoing);
        }
    }

    /// Returns a check of whether a read of the transaction log for `link` is still wanted: the
    /// link is open and, if the read would start a DIFF, no SNAP has been sent instead.
    pub(crate) fn watch_read(
        &self,
        link: LinkId,
        starts_diff: bool,
    ) -> impl Fn() -> bool + Clone + Send + use<> {
        let outboxes = Arc::clone(&self.outboxes);
        move || {
            let outbox = outboxes.lock().get(&link).cloned();
            outbox.is_some_and(|outbox| !(starts_diff && outbox.has_queued_snapshot()))
        }
    }

    /// Closes a link after its queued packets have been written.
    pub(crate) fn close(&self, link: LinkId) {
        if let Some(outbox) = self.outboxes.lock().remove(&link) {
            outbox.close();
        }
    }

    /// Starts accepting learners on a bound port, and returns the addresses that are listening.
    pub(crate) fn open_port(self: &Arc<Self>, bound: &Arc<ReservedPort>) -> Vec<SocketAddr> {
        let opened = bound.listen();
        let addresses = (opened.as_ref()).map_or_else(|_| Vec::new(), PortListener::addresses);
        let (links, reserved) = (Arc::clone(self), Arc::clone(bound));
        let accepting = tokio::spawn(async move {
            let mut port = Self::retry_until_listening(&reserved, opened).await;
            loop {
                let (stream, peer) = port.next_connection().await;
                let link = LinkId(links.next_id.fetch_add(1, Ordering::Relaxed));
                links.spawn_accepted(link, stream, peer);
            }
        });
        if let Some(moved) = self.accept_task.lock().replace(accepting.abort_handle()) {
            moved.abort();
        }
        addresses
    }

    /// Returns the listener in `opened`, or retries until the port can be opened.
    async fn retry_until_listening(
        bound: &ReservedPort,
        mut opened: std::io::Result<PortListener>,
    ) -> PortListener {
        if let Err(error) = &opened {
            log::error!(%error, "Couldn't bind to the port for learners, so none can connect; retrying");
        }
        loop {
            if let Ok(port) = opened {
                return port;
            }
            tokio::time::sleep(OPEN_RETRY_DELAY).await;
            opened = bound.listen();
        }
    }

    /// Makes a pending dial retry at once, because a notification shows that its sender now leads.
    pub(crate) fn on_leading(&self) {
        self.leader_announced.notify_one();
    }

    /// Stops accepting learners, and closes every link that was accepted.
    pub(crate) fn close_port(&self) {
        if let Some(accepting) = self.accept_task.lock().take() {
            accepting.abort();
        }
        let mut outboxes = self.outboxes.lock();
        let accepted = outboxes.extract_if(.., |_, outbox| outbox.side == LinkRole::Leader);
        accepted.for_each(|(_, outbox)| outbox.close());
    }

    /// Dials the leader after `delay`, until it accepts, `timeout` elapses, or the link is closed.
    pub(crate) fn dial(
        self: &Arc<Self>,
        (link, role): (LinkId, LinkRole),
        (leader, contact): (ServerId, ElectionContact),
        addresses: Vec<HostPort>,
        timeout: Duration,
        delay: Duration,
    ) {
        let links = Arc::clone(self);
        let outbox = Arc::new(Outbox::new(role));
        links.outboxes.lock().insert(link, Arc::clone(&outbox));

        tokio::spawn(async move {
            let connecting = async {
                if !delay.is_zero() {
                    tokio::time::sleep(delay).await;
                }
                let dialed = dial_until(&addresses, timeout, &links.leader_announced).await?;
                let handshake = &links.handshake;
                (contact.admit(&dialed, &Resolver::default(), handshake, timeout)).await?;

                let address = dialed.address;
                let host = dialed.host();
                let mut stream = handshake.connect_tls_if_enabled(dialed).await?;
                handshake.authenticate_self(&mut stream, &host).await?;
                Ok::<_, std::io::Error>((stream, address))
            };
            let connected = tokio::select! {
                connected = connecting => connected,
                () = outbox.closing.notified() => return,
            };

            match connected {
                Ok((stream, peer)) => {
                    links.driver.send_input(Input::LeaderConnected(link));
                    links.run(link, stream, peer, outbox).await;
                }
                Err(error) => {
                    links.outboxes.lock().remove(&link);
                    let reason = format!("Failed connect to server {leader}: {error}");
                    if net::is_lookup_failure(&error) {
                        log::warn!("{reason}; check its server line and the name servers");
                    } else if error.kind() != ErrorKind::ConnectionRefused {
                        log::warn!("{reason}; check that its quorum port is open");
                    }
                    links.driver.send_input(Input::LeaderClosed(link, reason));
                }
            }
        });
    }

    /// Tries the ports that the server `sid` would need as the leader, and reports the result as
    /// [`Input::PortsProbed`]. The quorum port of a follower is closed, so a refusal is normal there.
    pub(crate) fn probe_ports(self: &Arc<Self>, sid: ServerId, spec: &ServerSpec) {
        let links = Arc::clone(self);
        let election = net::endpoints::of_server(spec, |at| at.election_port);
        let quorum = net::endpoints::of_server(spec, |at| at.quorum_port);
        tokio::spawn(async move {
            let resolver = Resolver::default();
            let try_port = async |addresses| {
                let connected = net::connect_any(addresses, &resolver, PROBE_TIMEOUT);
                connected.await.err()
            };
            let (election, quorum) = tokio::join!(try_port(&election), try_port(&quorum));
            let quorum = quorum.filter(|error| error.kind() != ErrorKind::ConnectionRefused);
            let error = quorum.or(election).map(|error| error.to_string());
            links.driver.send_input(Input::PortsProbed(sid, error));
        });
    }

    fn spawn_accepted(self: &Arc<Self>, link: LinkId, stream: TcpStream, peer: SocketAddr) {
        let outbox = Arc::new(Outbox::new(LinkRole::Leader));
        {
            let mut outboxes = self.outboxes.lock();
            if outboxes.len() >= self.limits.links_max {
                log::warn!(%peer, max = self.limits.links_max, "rejected a connection: too many connections on the quorum port");
                return;
            }
            outboxes.insert(link, Arc::clone(&outbox));
        }

        let links = Arc::clone(self);
        tokio::spawn(async move {
            let opening = async {
                let mut stream = links.handshake.accept_tls_if_enabled(stream, peer).await?;
                links.handshake.authenticate_peer(&mut stream).await?;
                Ok(stream)
            };
            let opened = tokio::select! {
                opened = opening => opened,
                () = outbox.closing.notified() => return,
            };

            match opened {
                Ok(stream) => {
                    links.driver.send_input(Input::LearnerConnected(link));
                    links.run(link, stream, peer, outbox).await;
                }
                Err(error) => {
                    links.outboxes.lock().remove(&link);
                    net::log_rejected("quorum", peer, &error);
                }
            }
        });
    }

    /// Serves a link until it closes.
    async fn run(&self, link: LinkId, mut stream: Stream, peer: SocketAddr, outbox: Arc<Outbox>) {
        let side = outbox.side;
        if let Err(error) = net::set_socket_options(stream.socket(), self.limits.user_timeout) {
            log::debug!(%peer, %error, "failed to set socket options");
        }

        let serving = async {
            let heartbeat = Some(packet::HEARTBEAT.to_be_bytes()[0]);
            let sends_echoes =
                side == LinkRole::Leader && stream.peek_byte().await.ok() == Some(heartbeat);
            if sends_echoes || side == LinkRole::Heartbeat {
                // Linux doubles the retransmission interval under BBR, whatever the other options.
                let _ = SockRef::from(stream.socket()).set_tcp_congestion(b"reno");
            }

            let socket = stream.socket().as_raw_fd();
            let congestion = CongestionCheck::new(stream.socket());
            let (read, write) = stream.into_split();
            let write = Arc::new(tokio::sync::Mutex::new(write));
            let _repeating = sends_echoes.then(|| {
                self.echo_repeater.watch(EchoLink {
                    socket,
                    write: Arc::clone(&write),
                    outbox: Arc::clone(&outbox),
                })
            });

            tokio::select! {
                end = self.run_read_loop(link, side, read) => end,
                end = self.run_write_loop(link, &outbox, &write, congestion) => end,
            }
        };

        // The watcher rarely wakes, so it gets its own task instead of a poll for each packet.
        let closing = Arc::clone(&outbox);
        let mut watcher = tokio::spawn(async move {
            closing.closing.notified().await;
            tokio::time::sleep(CLOSE_GRACE).await;
        });
        let end = tokio::select! {
            end = serving => end,
            _ = &mut watcher => CloseReason::ClosedLocally,
        };
        watcher.abort();

        self.outboxes.lock().remove(&link);
        self.driver.send_input(match side {
            LinkRole::Leader => Input::LearnerClosed(link),
            _ => Input::LeaderClosed(link, end.to_string()),
        });
        match end {
            CloseReason::ProtocolError(reason) => {
                log::warn!(%peer, "quorum connection closed: {reason}")
            }
            CloseReason::Lost(reason) => log::info!(%peer, "quorum connection lost: {reason}"),
            // The code that closed the link has logged the reason.
            CloseReason::ClosedLocally => log::debug!(%peer, "quorum connection closed"),
        }
    }

    async fn run_read_loop(&self, link: LinkId, side: LinkRole, mut read: ReadHalf) -> CloseReason {
        let mut decoder = LinkDecoder::new(match side {
            LinkRole::Leader => self.limits.learner_record_bytes_max + REQUEST_HEADER_LEN,
            // Accept any transaction size from the leader. The proposal is already in its log, so
            // disconnecting would only repeat the election.
            _ => TXN_LEN_MAX,
        });
        let input_limit = QueuedInputLimit::new(self.budget.link_input_max());
        // Bytes of a SNAP until the process's memory is checked; `None` once the old tree is freed.
        let mut until_memory_check = Some(0_usize);
        // Bytes read since a permit was last acquired.
        let mut uncharged = 0;
        let mut last_progress = Instant::now();

        loop {
            if side == LinkRole::Learner && self.backlog.is_full() {
                self.backlog.wait_for_capacity().await;
            }
            let count = match read.read_buf(with_free_space(decoder.buffer())).await {
                Ok(0) => return CloseReason::Lost("closed by the peer".to_owned()),
                Ok(count) => count,
                Err(error) => return CloseReason::Lost(format!("failed to read: {error}")),
            };
            uncharged += count;

            loop {
                if let Some(packets) = decoder.next_batch() {
                    let permit = input_limit.acquire(std::mem::take(&mut uncharged)).await;
                    let source = match side {
                        LinkRole::Leader => PacketSource::Learner(link),
                        _ => PacketSource::Leader(link),
                    };
                    self.driver
                        .send(DriverInput::Packets(source, packets, permit));
                }

                let item = decoder.next_item();
                let is_snapshot = decoder.in_snapshot() || matches!(item, Ok(Some(_)));
                let input = match item {
                    _ if is_snapshot && side == LinkRole::Leader => {
                        return CloseReason::ProtocolError("a learner sent a snapshot".to_owned());
                    }
                    Ok(Some(LinkItem::Snapshot(zxid, tree))) => {
                        Input::LeaderSnapshot(link, zxid, tree)
                    }
                    Ok(Some(LinkItem::Packet(_))) => unreachable!("the batch has taken them all"),
                    Ok(None)
                        if is_snapshot
                            && last_progress.elapsed() >= SNAP_PROGRESS_NOTIFY_INTERVAL =>
                    {
                        last_progress = Instant::now();
                        Input::LeaderSending(link)
                    }
                    Ok(None) => break,
                    Err(error) => {
                        return CloseReason::ProtocolError(format!(
                            "invalid quorum packet: {error}"
                        ));
                    }
                };
                let permit = input_limit.acquire(std::mem::take(&mut uncharged)).await;
                self.driver.send_with_permit(input, permit);
            }

            if decoder.in_snapshot()
                && let Some(left) = &mut until_memory_check
            {
                *left = left
                    .checked_sub(count)
                    .unwrap_or(SNAP_BYTES_PER_MEMORY_CHECK);
                if *left == SNAP_BYTES_PER_MEMORY_CHECK && !self.budget.is_below_soft_limit() {
                    until_memory_check = None;
                    self.ask_peer_to_free_old_tree(link, &input_limit).await;
                }
            }
        }
    }

    /// Asks the peer to drop its tree in favour of the one that is arriving, and waits for that.
    async fn ask_peer_to_free_old_tree(&self, link: LinkId, input_limit: &QueuedInputLimit) {
        let all = input_limit.acquire(usize::MAX).await;
        self.driver
            .send_with_permit(Input::SnapshotNeedsMemory(link), all);
        // The event loop runs on this thread, and handles an input before it yields again.
        drop(input_limit.acquire(1).await);
        let _ = tokio::task::spawn_blocking(malloc_trim::trim).await;
    }

    /// Writes the queued segments until the link is closed or fails.
    async fn run_write_loop(
        &self,
        link: LinkId,
        outbox: &Outbox,
        shared_write: &tokio::sync::Mutex<WriteHalf>,
        mut congestion: CongestionCheck,
    ) -> CloseReason {
        let mut write = shared_write.lock().await;
        loop {
            let (segment, closed) = outbox.pop_with_close_flag();
            let written = match segment {
                Some(Segment::Buffer(bytes)) => write.send(&bytes).await,
                Some(Segment::Shared(bytes)) => write.send(&bytes).await,
                Some(Segment::Flush) => {
                    self.driver.send_input(Input::Flushed(link));
                    Ok(())
                }
                Some(Segment::Snapshot(zxid)) => {
                    let written = write_snapshot(&self.server, outbox, zxid, &mut write).await;
                    written.map(|()| self.driver.send_input(Input::SnapshotSent(link)))
                }
                None if closed => return CloseReason::ClosedLocally,
                None => {
                    drop(write);
                    congestion.wait_after_write().await;
                    outbox.wake.notified().await;
                    write = shared_write.lock().await;
                    Ok(())
                }
            };
            if let Err(error) = written {
                return CloseReason::Lost(format!("failed to write: {error}"));
            }
        }
    }
}

/// Limit on the bytes of one link that wait for the event loop.
struct QueuedInputLimit {
    permits: Arc<Semaphore>,
    bytes_max: usize,
}

impl QueuedInputLimit {
    fn new(bytes_max: usize) -> Self {
        Self {
            permits: Arc::new(Semaphore::new(bytes_max)),
            bytes_max,
        }
    }

    /// Waits until `bytes` more may be queued. More than the limit waits for an empty queue.
    async fn acquire(&self, bytes: usize) -> OwnedSemaphorePermit {
        let count = u32::try_from(bytes.clamp(1, self.bytes_max)).expect("the limit fits");
        let permit = Arc::clone(&self.permits).acquire_many_owned(count).await;
        permit.expect("the semaphore is never closed")
    }
}

/// Why a link ended.
#[derive(Debug, thiserror::Error)]
enum CloseReason {
    /// The peer violated the protocol.
    #[error("the connection ended: {0}")]
    ProtocolError(String),
    /// The peer closed the connection, or an I/O error occurred.
    #[error("the connection ended: {0}")]
    Lost(String),
    #[error("the connection was closed by this server")]
    ClosedLocally,
}

/// Which side of the link this server is.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum LinkRole {
    Leader,
    Learner,
    /// The learner's side of a heartbeat link, which never waits for the disk.
    Heartbeat,
}

fn with_free_space(buffer: &mut BytesMut) -> &mut BytesMut {
    if buffer.capacity() - buffer.len() < READ_BUFFER_FREE_MIN {
        buffer.reserve(READ_BUFFER_GROWTH_BYTES);
    }
    buffer
}

async fn dial_until(
    addresses: &[HostPort],
    timeout: Duration,
    leader_announced: &Notify,
) -> std::io::Result<DialedConnection> {
    let deadline = tokio::time::Instant::now() + timeout;
    let mut pauses = DIAL_PAUSES_MS.iter();
    let mut pause_ms = DIAL_PAUSES_MS[0];
    let mut refused_since = None;
    loop {
        let left = deadline.saturating_duration_since(tokio::time::Instant::now());
        let error = match net::connect_any(addresses, &Resolver::default(), left).await {
            Ok(reached) => return Ok(reached),
            Err(error) => error,
        };

        pause_ms = *pauses.next().unwrap_or(&pause_ms);
        let now = tokio::time::Instant::now();
        refused_since = (error.kind() != ErrorKind::TimedOut).then(|| refused_since.unwrap_or(now));
        if refused_since.is_some_and(|since| now - since >= REFUSED_DIAL_RETRY_LIMIT)
            || now + Duration::from_millis(pause_ms) >= deadline
        {
            return Err(error);
        }

        let _ = tokio::time::timeout(Duration::from_millis(pause_ms), leader_announced.notified())
            .await;
    }
}

/// Sends a SNAP of the live tree. Stops if the link is closed: a role closes its links before
/// uncommitted transactions are applied to the tree, and those must not be sent.
async fn write_snapshot(
    server: &ZkServer,
    outbox: &Outbox,
    zxid: Zxid,
    write: &mut WriteHalf,
) -> std::io::Result<()> {
    let mut bytes = QuorumPacket::without_payload(packet::SNAP, zxid).to_vec();
    let mut cursor = SnapshotCursor::new();
    let mut turn_began = Instant::now();
    loop {
        if turn_began.elapsed() >= SNAPSHOT_TURN {
            tokio::task::yield_now().await;
            turn_began = Instant::now();
        }

        let is_complete = {
            let tree = server.tree().read();
            if outbox.is_closed() || !cursor.belongs_to(&tree) {
                return Err(std::io::Error::other("this server no longer leads"));
            }
            cursor.next_byte_limited_chunk(&tree, &mut bytes, SNAPSHOT_CHUNK_NODES)
        };
        write.send(&bytes).await?;
        bytes.clear();
        if is_complete {
            break;
        }
    }

    Writer::new(&mut bytes).string(SNAPSHOT_SIGNATURE);
    write.send(&bytes).await
}
