//! The client port, with one task per connection.
//!
//! The tasks run on the driver's thread, or on separate [client threads](threads) if there are spare CPUs.
//! With two CPUs, the two context switches per request cost more than a second thread gains.
//!
//! [`connection`] implements the task, and [`crate::os::memory_limit`] provides the basis for the
//! default client memory limit.

mod connection;
mod handshake;
mod input;
mod threads;
mod turns;
pub(crate) mod wakeup_limiter;

use std::io;
use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use tokio::net::TcpStream;
use tokio::sync::OwnedSemaphorePermit;
use tokio::time::MissedTickBehavior;
use zkd_proto::ids::ConnId;
use zkd_proto::log;
use zkd_proto::time::Instant;
use zkd_replication::peer::Input;
use zkd_state::pipeline::{ServerCnxn, Waker, ZkServer};

use self::connection::TaskEnd;
pub(crate) use self::handshake::ClientAcceptor;
pub(crate) use self::threads::ClientThreads;
use self::threads::{Place, TaskWaker};
use self::wakeup_limiter::WakeupLimiter;
use crate::inbox::DriverSender;
use crate::kerberos::KerberosHelperHandle;
use crate::net;
use crate::os::clock;
use crate::os::memory_budget::MemoryBudget;
use crate::status_source::StatusSource;
use crate::tls::TlsMode;

/// Interval between checks for connections that have timed out without a session.
const SWEEP_INTERVAL: Duration = Duration::from_secs(1);
/// Time that the kernel gets to deliver what it has held back during a pause of the whole host.
const DELIVERY_TIME: Duration = Duration::from_millis(5);
/// Maximum number of rounds in which waiting connections are accepted and read. One accepts at least
/// 32, so these empty a backlog of 4,096, but new connections cannot delay a timeout for ever.
const ACCEPT_ROUNDS_MAX: usize = 128;

/// State shared by all client connections.
pub(crate) struct ClientPort {
    pub(crate) server: Arc<ZkServer>,
    pub(crate) driver: DriverSender,
    pub(crate) status: Arc<StatusSource>,
    pub(crate) next_conn: AtomicU64,
    pub(crate) threads: ClientThreads,
    pub(crate) wakeup_limiter: WakeupLimiter,
    pub(crate) acceptor: ClientAcceptor,
    /// Verifies Kerberos tokens, if Kerberos authentication is enabled for clients.
    pub(crate) kerberos: Option<KerberosHelperHandle>,
}

/// One registered connection, without its socket.
struct Client {
    port: Arc<ClientPort>,
    cnxn: Arc<ServerCnxn>,
    waker: Arc<TaskWaker>,
    peer: SocketAddr,
    /// The socket's share of the file descriptor budget.
    _fd_permit: Option<OwnedSemaphorePermit>,
}

impl ClientPort {
    /// Sets the client memory limit, and spawns a task that periodically closes timed-out
    /// connections.
    pub(crate) fn start_memory_limit_and_sweeper(self: &Arc<Self>) {
        let server = Arc::clone(&self.server);
        let configured = self.status.startup_config.client_memory_max_bytes;
        let budget = MemoryBudget::from_config(&server.options().load);
        let bytes = configured.unwrap_or(budget.default_client_memory_max());
        server.set_client_memory_max(usize::try_from(bytes).unwrap_or(usize::MAX));

        let port = Arc::clone(self);
        tokio::spawn(async move {
            let mut ticks = tokio::time::interval(SWEEP_INTERVAL);
            ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);
            loop {
                ticks.tick().await;
                server.close_timed_out(port.read_arrivals().await);
            }
        });
    }

    /// Waits until the connections have read what has arrived so far, including those that have yet
    /// to be accepted. Returns the time of the call, up to which a client's silence is then known.
    pub(crate) async fn read_arrivals(&self) -> Instant {
        let began = clock::monotonic_instant();
        tokio::time::sleep(DELIVERY_TIME).await;

        for _ in 0..ACCEPT_ROUNDS_MAX {
            let accepted = self.next_conn.load(Ordering::Relaxed);
            // One poll reports at most 1,024 sockets. The first pass takes many polls if there are
            // that many, and the second one queues behind all of them.
            for _ in 0..2 {
                self.threads.poll_sockets().await;
                self.wakeup_limiter.wait_until_may_resume().await;
            }
            self.threads.poll_sockets().await;
            if self.next_conn.load(Ordering::Relaxed) == accepted {
                break;
            }
        }
        began
    }

    /// Starts serving an accepted connection, with TLS according to `tls_mode`. `fd_permit` is the
    /// socket's share of the file descriptor budget, and is released when the socket closes.
    pub(crate) fn spawn_connection(
        self: &Arc<Self>,
        stream: TcpStream,
        peer: SocketAddr,
        tls_mode: Option<TlsMode>,
        fd_permit: Option<OwnedSemaphorePermit>,
    ) {
        let conn = ConnId(self.next_conn.fetch_add(1, Ordering::Relaxed));
        let waker = Arc::<TaskWaker>::default();
        let opened = self.server.register_connection(
            conn,
            peer.ip(),
            Arc::clone(&waker) as Arc<dyn Waker>,
            clock::monotonic_instant(),
        );
        let cnxn = match opened {
            Ok(cnxn) => cnxn,
            Err(refusal) => {
                let activity = &self.server.metrics().activity;
                activity.record_rejected(peer.ip(), clock::monotonic_instant());
                log::warn!(%peer, %refusal, "Too many connections: rejected a client; maxClientCnxns and maxCnxns set the \
                     limits");
                return;
            }
        };

        let is_secure = tls_mode == Some(TlsMode::TlsOnly);
        self.status.register_client(conn, peer, is_secure);
        let client = Client {
            port: Arc::clone(self),
            cnxn,
            waker,
            peer,
            _fd_permit: fd_permit,
        };
        client.spawn(Place::ClientThread, stream, tls_mode);
    }
}

impl Client {
    /// Starts the connection's task at `place`.
    fn spawn(self, place: Place, socket: TcpStream, tls_mode: Option<TlsMode>) {
        let (port, waker) = (Arc::clone(&self.port), Arc::clone(&self.waker));
        let serve = move |socket| self.run(place, socket, tls_mode);
        port.threads.spawn(place, (socket, &waker), serve);
    }

    async fn run(self, place: Place, socket: io::Result<TcpStream>, tls_mode: Option<TlsMode>) {
        let port = &self.port;
        let cnxn = &self.cnxn;
        let peer = self.peer;
        let socket = socket.inspect_err(
            |error| log::warn!(%peer, %error, "failed to move a connection to another thread"),
        );

        let mut stream = None;
        if let Ok(socket) = socket {
            match port.acceptor.accept(socket, peer, tls_mode, cnxn).await {
                Ok(accepted) => {
                    match connection::serve(port, cnxn, &self.waker, accepted, place).await {
                        TaskEnd::Move(place, socket) => return self.spawn(place, socket, None),
                        TaskEnd::Close(ended) => stream = Some(ended),
                    }
                }
                Err(error) => net::log_rejected("client", peer, &error),
            }
        }

        if let Some(reason) = cnxn.take_close_reason() {
            if reason.is_ordinary() {
                log::info!(%peer, "client connection closed: {reason}");
            } else {
                log::warn!(%peer, "client connection closed: {reason}");
            }
        }
        if let Some(detached) = port.server.detach_connection(cnxn.id()) {
            port.driver.send_input(Input::Detached(detached));
        }

        // Closing the socket is the expensive part, so it is rate-limited. The connection is
        // already unregistered, so its client can reconnect meanwhile.
        port.wakeup_limiter.wait_until_may_resume().await;
        drop(stream);

        while port.server.remove_stale_watch_batch() {
            tokio::task::yield_now().await;
        }
        port.status.unregister_client(cnxn.id());
    }
}
