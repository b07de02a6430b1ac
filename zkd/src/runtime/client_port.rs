//! The client port: one task for each connection.
//!
//! The tasks run on the thread of the core, or where there are processors to spare on client threads beside it: on
//! two processors a request that changes threads twice costs more than the second thread brings.
//!
//! What one of them does is in [`connection`]; how much memory all may take together, if nobody says, in [`memory`].

mod connection;
mod entrance;
pub(super) mod memory;

use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, AtomicUsize, Ordering};
use std::time::Duration;

use tokio::net::TcpStream;
use tokio::sync::{Notify, OwnedSemaphorePermit, Semaphore};
use tokio::time::MissedTickBehavior;

use crate::ids::ConnId;
use crate::pipeline::{Waker, ZkServer};

use super::clock;
use super::core::CoreSender;
use super::kerberos::Kerberos;
use super::net;
use super::status::StatusSource;
use super::tls::Accepts;
use super::turnstile::Turnstile;

pub(super) use self::entrance::Entrance;

/// How often connections without a session are looked for.
const SWEEP_EVERY: Duration = Duration::from_secs(1);

/// Unless the configuration says more, what clients may keep waiting here is this part of what the process may have.
const CLIENTS_PART: u64 = 4;

/// The open client port.
pub(super) struct ClientPort {
    pub(super) server: Arc<ZkServer>,
    pub(super) core: CoreSender,
    pub(super) status: Arc<StatusSource>,
    pub(super) next_conn: AtomicU64,
    pub(super) threads: ClientThreads,
    pub(super) turnstile: Arc<Turnstile>,
    pub(super) entrance: Entrance,
    /// Judges tickets, if clients log in by Kerberos.
    pub(super) kerberos: Option<Kerberos>,
}

/// The threads that serve clients beside the core's own; there may be none.
pub(super) struct ClientThreads {
    threads: Vec<ClientThread>,
    /// As many connections as there are threads may make or send something large at a time.
    turns: Semaphore,
}

struct ClientThread {
    handle: tokio::runtime::Handle,
    /// Connections that it serves.
    serving: Arc<AtomicUsize>,
}

impl ClientThreads {
    /// Starts so many threads; they end with the process.
    ///
    /// # Errors
    /// If the system refuses a thread.
    pub(super) fn start(count: usize) -> std::io::Result<Self> {
        let start = |_| {
            let runtime = tokio::runtime::Builder::new_current_thread()
                .enable_all()
                .build()?;
            let handle = runtime.handle().clone();
            std::thread::Builder::new()
                .name("clients".to_owned())
                .spawn(move || runtime.block_on(std::future::pending::<()>()))?;
            Ok(ClientThread {
                handle,
                serving: Arc::default(),
            })
        };
        let threads = (0..count).map(start).collect::<std::io::Result<_>>()?;
        Ok(Self {
            threads,
            turns: Semaphore::new(count.max(1)),
        })
    }

    /// Runs what `serve` makes of the stream on the thread with the fewest connections.
    fn spawn<F>(&self, stream: TcpStream, serve: impl FnOnce(TcpStream) -> F + Send + 'static)
    where
        F: Future<Output = ()> + Send + 'static,
    {
        let load = |thread: &&ClientThread| thread.serving.load(Ordering::Relaxed);
        let Some(thread) = self.threads.iter().min_by_key(load) else {
            tokio::spawn(serve(stream));
            return;
        };
        let serving = Arc::clone(&thread.serving);
        serving.fetch_add(1, Ordering::Relaxed);
        thread.handle.spawn(async move {
            // A stream belongs to the thread that waits for it.
            match stream.into_std().and_then(TcpStream::from_std) {
                Ok(stream) => serve(stream).await,
                Err(error) => tracing::warn!(%error, "a connection could not change threads"),
            }
            serving.fetch_sub(1, Ordering::Relaxed);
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
    /// Ends connections whose time is over, for as long as the process lives.
    pub(super) fn sweep(self: &Arc<Self>) {
        let server = Arc::clone(&self.server);
        let configured = self.status.config.client_memory_max_bytes;
        let bytes = configured.unwrap_or_else(|| memory::of_process() / CLIENTS_PART);
        server.limit_memory(usize::try_from(bytes).unwrap_or(usize::MAX));
        tokio::spawn(async move {
            let mut ticks = tokio::time::interval(SWEEP_EVERY);
            ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);
            let mut last = clock::instant();
            loop {
                ticks.tick().await;
                let now = clock::instant();
                // After a stall of this process its clients only seem silent: what they sent is still to be read.
                if u128::from(now.ms_since(last)) < 2 * SWEEP_EVERY.as_millis() {
                    server.sweep(now);
                }
                last = now;
            }
        });
    }

    /// Serves a client that has connected, with TLS if its port `accepts` it. `place` is what its socket takes of the
    /// descriptors; it is given back when the socket is closed.
    pub(super) fn adopt(
        self: &Arc<Self>,
        stream: TcpStream,
        peer: SocketAddr,
        accepts: Option<Accepts>,
        place: Option<OwnedSemaphorePermit>,
    ) {
        let conn = ConnId(self.next_conn.fetch_add(1, Ordering::Relaxed));
        let waker = Arc::new(TaskWaker(Notify::new()));
        let opened = self.server.open(
            conn,
            peer.ip(),
            Arc::clone(&waker) as Arc<dyn Waker>,
            clock::instant(),
        );
        let cnxn = match opened {
            Ok(cnxn) => cnxn,
            Err(refusal) => {
                tracing::warn!(%peer, %refusal, "client refused; maxClientCnxns and maxCnxns set the limits");
                return;
            }
        };
        let is_secure = accepts == Some(Accepts::Secure);
        self.status.note_peer(conn, peer, is_secure);
        let port = Arc::clone(self);
        self.threads.spawn(stream, move |stream| async move {
            let _place = place;
            let entered = port.entrance.enter(stream, peer, accepts, &cnxn).await;
            let stream = match entered {
                Ok(stream) => Some(connection::serve(&port, &cnxn, &waker, stream).await),
                Err(error) => {
                    net::tell_refused("client", peer, &error);
                    None
                }
            };
            if let Some(fault) = cnxn.take_fault() {
                if fault.is_ordinary() {
                    tracing::info!(%peer, "client connection closed: {fault}");
                } else {
                    tracing::warn!(%peer, "client connection closed: {fault}");
                }
            }
            port.server.close(conn);
            // Closing the socket is the most of the work. Its client may come again meanwhile: it counts no more.
            port.turnstile.pass().await;
            drop(stream);
            while port.server.remove_more_watches() {
                tokio::task::yield_now().await;
            }
            port.status.forget_peer(conn);
        });
    }
}
