//! The client port, with one task per connection.
//!
//! The tasks run on the driver's thread, or on separate client threads if there are spare CPUs.
//! With two CPUs, the two context switches per request cost more than a second thread gains.
//!
//! [`connection`] implements the task, and [`super::os::memory_limit`] provides the basis for the
//! default client memory limit.

mod connection;
mod handshake;
mod input;
mod turns;
pub(crate) mod wakeup_limiter;

use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, AtomicUsize, Ordering};
use std::time::Duration;

use tokio::net::TcpStream;
use tokio::sync::{Notify, OwnedSemaphorePermit};
use tokio::time::MissedTickBehavior;
use zkd_proto::log;

use crate::ids::ConnId;
use crate::pipeline::{Waker, ZkServer};

use self::turns::TurnQueue;
use self::wakeup_limiter::WakeupLimiter;
use super::inbox::DriverSender;
use super::kerberos::KerberosHelperHandle;
use super::net;
use super::os::clock;
use super::os::memory_budget::MemoryBudget;
use super::status_source::StatusSource;
use super::tls::TlsMode;

pub(super) use self::handshake::ClientAcceptor;

/// Interval between checks for connections that have timed out without a session.
const SWEEP_INTERVAL: Duration = Duration::from_secs(1);

/// State shared by all client connections.
pub(super) struct ClientPort {
    pub(super) server: Arc<ZkServer>,
    pub(super) driver: DriverSender,
    pub(super) status: Arc<StatusSource>,
    pub(super) next_conn: AtomicU64,
    pub(super) threads: ClientThreads,
    pub(super) wakeup_limiter: Arc<WakeupLimiter>,
    pub(super) acceptor: ClientAcceptor,
    /// Verifies Kerberos tokens, if Kerberos authentication is enabled for clients.
    pub(super) kerberos: Option<KerberosHelperHandle>,
}

/// Pool of threads that serve clients. If it is empty, clients run on the driver's thread.
pub(super) struct ClientThreads {
    threads: Vec<ClientThread>,
    turns: TurnQueue,
}

struct ClientThread {
    handle: tokio::runtime::Handle,
    /// Number of connections that this thread serves.
    connections: Arc<AtomicUsize>,
}

impl ClientThreads {
    /// Starts `count` threads, which run until the process exits.
    ///
    /// # Errors
    /// If a thread cannot be created.
    pub(super) fn start(count: usize) -> std::io::Result<Self> {
        let start = |number| {
            let runtime = tokio::runtime::Builder::new_current_thread()
                .enable_all()
                .build()?;
            let handle = runtime.handle().clone();
            std::thread::Builder::new()
                .name("clients".to_owned())
                .spawn(move || {
                    crate::metrics::striped::select_stripe(number);
                    runtime.block_on(std::future::pending::<()>());
                })?;
            Ok(ClientThread {
                handle,
                connections: Arc::default(),
            })
        };
        let threads = (0..count).map(start).collect::<std::io::Result<_>>()?;
        Ok(Self {
            threads,
            turns: TurnQueue::new(count.max(1)),
        })
    }

    /// Spawns `serve(stream)` on the thread with the fewest connections.
    fn spawn<F>(&self, stream: TcpStream, serve: impl FnOnce(TcpStream) -> F + Send + 'static)
    where
        F: Future<Output = ()> + Send + 'static,
    {
        let load = |thread: &&ClientThread| thread.connections.load(Ordering::Relaxed);
        let Some(thread) = self.threads.iter().min_by_key(load) else {
            tokio::spawn(serve(stream));
            return;
        };
        let connections = Arc::clone(&thread.connections);
        connections.fetch_add(1, Ordering::Relaxed);
        thread.handle.spawn(async move {
            // Re-register the socket with the runtime of the thread that will poll it.
            match stream.into_std().and_then(TcpStream::from_std) {
                Ok(stream) => serve(stream).await,
                Err(error) => {
                    log::warn!(%error, "failed to move a connection to a client thread")
                }
            }
            connections.fetch_sub(1, Ordering::Relaxed);
        });
    }
}

/// Wakes the task of one connection.
struct TaskWaker(Notify);

impl Waker for TaskWaker {
    fn wake(&self) {
        self.0.notify_one();
    }
}

impl ClientPort {
    /// Sets the client memory limit, and spawns a task that periodically closes timed-out
    /// connections.
    pub(super) fn start_memory_limit_and_sweeper(self: &Arc<Self>) {
        let server = Arc::clone(&self.server);
        let configured = self.status.startup_config.client_memory_max_bytes;
        let budget = MemoryBudget::from_config(&server.options().load);
        let bytes = configured.unwrap_or(budget.default_client_memory_max());
        server.set_client_memory_max(usize::try_from(bytes).unwrap_or(usize::MAX));
        tokio::spawn(async move {
            let mut ticks = tokio::time::interval(SWEEP_INTERVAL);
            ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);
            let mut last = clock::monotonic_instant();
            loop {
                ticks.tick().await;
                let now = clock::monotonic_instant();
                // After a process stall, clients only appear idle: their data has not been read
                // yet.
                if u128::from(now.ms_since(last)) < 2 * SWEEP_INTERVAL.as_millis() {
                    server.close_timed_out(now);
                }
                last = now;
            }
        });
    }

    /// Starts serving an accepted connection, with TLS according to `tls_mode`. `fd_permit` is the
    /// socket's share of the file descriptor budget, and is released when the socket closes.
    pub(super) fn spawn_connection(
        self: &Arc<Self>,
        stream: TcpStream,
        peer: SocketAddr,
        tls_mode: Option<TlsMode>,
        fd_permit: Option<OwnedSemaphorePermit>,
    ) {
        let conn = ConnId(self.next_conn.fetch_add(1, Ordering::Relaxed));
        let waker = Arc::new(TaskWaker(Notify::new()));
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
        let port = Arc::clone(self);
        self.threads.spawn(stream, move |stream| async move {
            let _fd_permit = fd_permit;
            let accepted = port.acceptor.accept(stream, peer, tls_mode, &cnxn).await;
            let stream = match accepted {
                Ok(stream) => Some(connection::serve(&port, &cnxn, &waker, stream).await),
                Err(error) => {
                    net::log_rejected("client", peer, &error);
                    None
                }
            };
            if let Some(fault) = cnxn.take_close_reason() {
                if fault.is_ordinary() {
                    log::info!(%peer, "client connection closed: {fault}");
                } else {
                    log::warn!(%peer, "client connection closed: {fault}");
                }
            }
            port.server.unregister_connection(conn);
            // Closing the socket is the expensive part, so it is rate-limited. The connection is
            // already unregistered, so its client can reconnect meanwhile.
            port.wakeup_limiter.wait_until_may_resume().await;
            drop(stream);
            while port.server.remove_stale_watch_batch() {
                tokio::task::yield_now().await;
            }
            port.status.unregister_client(conn);
        });
    }
}
