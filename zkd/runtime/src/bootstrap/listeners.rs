//! Binds the server's client, quorum and election ports, and starts their accept loops.

use std::sync::Arc;
use std::sync::atomic::AtomicU64;

use tokio::sync::{Semaphore, mpsc};
use zkd_config::{Config, JaasRole};
use zkd_proto::event::ServerState;
use zkd_proto::ids::ServerId;
use zkd_proto::log;

use crate::client_port::wakeup_limiter::WakeupLimiter;
use crate::client_port::{ClientAcceptor, ClientPort, ClientThreads};
use crate::election_port::{ElectionEvent, ElectionPort};
use crate::error::ServeError;
use crate::event_log::EventLog;
use crate::inbox::DriverSender;
use crate::kerberos::KerberosHelperHandle;
use crate::net::endpoints::{own_address_warning, reserve_quorum_port};
use crate::net::{BindError, HostPort, PeerHandshake, PortListener, ReservedPort};
use crate::os::fd_budget::{ClientSlots, FdBudget};
use crate::quorum_port::QuorumLinks;
use crate::status_source::StatusSource;
use crate::tls::TlsMode;

/// Upper bound on the default number of client threads. One driver feeds them all, so more threads
/// only cost memory.
const DEFAULT_CLIENT_THREADS_MAX: usize = 8;
/// Default listen backlog of the client ports.
const BACKLOG: i32 = 1024;

/// Maximum number of election events queued for the driver. Beyond it the port is not read.
const ELECTION_EVENTS_MAX: usize = 1024;

/// Opens the election port and binds the quorum port, on which only a leader listens. A standalone
/// server has neither.
pub(crate) async fn open_ensemble_ports(
    config: &Config,
    my_id: Option<ServerId>,
    handshake: PeerHandshake,
    fd_budget: FdBudget,
    links: &Arc<QuorumLinks>,
    driver: &DriverSender,
    event_log: &mut EventLog,
) -> Result<(Option<ElectionPort>, Option<Arc<ReservedPort>>), ServeError> {
    let Some(my_id) = my_id else {
        return Ok((None, None));
    };
    let spec = config.my_spec().ok_or_else(|| {
        ServeError::invalid_config(format!(
            "My id {my_id} not in the peer list: there is no server.{my_id} in {}; check myid",
            config.file
        ))
    })?;

    // Slow name lookups must not delay the start.
    let copy = config.clone();
    tokio::task::spawn_blocking(move || {
        if let Some(warning) = own_address_warning(&copy) {
            log::warn!("{warning}");
        }
    });

    let quorum = reserve_quorum_port(config, spec, config.election_port_bind_retry).await?;
    let (election, events) = ElectionPort::open_with_handshake(
        handshake,
        config,
        my_id,
        fd_budget.connections_per_peer_port,
    )
    .await?;
    event_log.emit_listening("election", election.local_addresses());
    forward_election_events(events, driver.clone(), Arc::clone(links));
    Ok((Some(election), Some(Arc::new(quorum))))
}

/// Spawns a task that forwards the election port's events to the driver.
fn forward_election_events(
    mut events: mpsc::Receiver<ElectionEvent>,
    driver: DriverSender,
    links: Arc<QuorumLinks>,
) {
    let permits = Arc::new(Semaphore::new(ELECTION_EVENTS_MAX));
    tokio::spawn(async move {
        while let Some(event) = events.recv().await {
            let permit = Arc::clone(&permits).acquire_owned().await;
            let permit = permit.expect("the semaphore is never closed");
            let event = match event {
                ElectionEvent::Notification { from, notification } => {
                    if notification.state == ServerState::Leading {
                        links.on_leading();
                    }
                    zkd_replication::election::Input::Notification { from, notification }
                }
                ElectionEvent::Reachable(sid) => zkd_replication::election::Input::Reachable(sid),
                ElectionEvent::Unreachable(sid) => {
                    zkd_replication::election::Input::Unreachable(sid)
                }
            };
            driver.send_with_permit(zkd_replication::peer::Input::Election(event), permit);
        }
    });
}

pub(super) async fn open_client_port(
    status: &Arc<StatusSource>,
    event_log: &mut EventLog,
    connections_max: usize,
) -> Result<Arc<ClientPort>, ServeError> {
    let config = &status.startup_config;
    let acceptor = ClientAcceptor::from_config(config).map_err(ServeError::invalid_config)?;

    let mut ports = Vec::new();
    for kind in [ClientPortKind::Plain, ClientPortKind::Secure] {
        let port = kind.open(config, 1).await?;
        if let Some(port) = &port {
            event_log.emit_listening(kind.name(), &port.addresses());
        }
        // Certificates are loaded at startup, so a reconfiguration can move a TLS port but not add
        // one.
        if port.is_some() || matches!(kind, ClientPortKind::Plain) {
            ports.push((kind, port));
        }
    }
    if ports.iter().all(|(_, port)| port.is_none()) {
        event_log.set_no_client_port();
    }

    let thread_count = config
        .client_threads
        .map_or_else(default_client_threads, |count| count as usize);
    let threads = ClientThreads::start(thread_count)
        .map_err(|error| ServeError::unexpected("failed to start a client thread", &error))?;
    let clients = ClientPort {
        server: Arc::clone(&status.server),
        driver: status.driver.clone(),
        status: Arc::clone(status),
        next_conn: AtomicU64::new(1),
        threads,
        wakeup_limiter: WakeupLimiter::default(),
        acceptor,
        kerberos: KerberosHelperHandle::from_config(
            config,
            &config.auth.sasl_section,
            JaasRole::Accepts,
        ),
    };
    let clients = Arc::new(clients);
    clients.start_memory_limit_and_sweeper();

    let slots = ClientSlots::new(connections_max);
    for (kind, port) in ports {
        let slots = slots.clone();
        let clients = Arc::clone(&clients);
        tokio::spawn(kind.accept_and_rebind_loop(port, slots, clients));
    }
    Ok(clients)
}

/// Kind of client port: `clientPort`, or the TLS-only `secureClientPort`.
#[derive(Clone, Copy)]
enum ClientPortKind {
    Plain,
    Secure,
}

impl ClientPortKind {
    fn name(self) -> &'static str {
        match self {
            Self::Plain => "client",
            Self::Secure => "secure client",
        }
    }

    fn endpoint(self, config: &Config) -> Option<HostPort> {
        let (host, port) = match self {
            Self::Plain => config.client_address()?,
            Self::Secure => (
                config.tls.client_port_address.as_deref(),
                config.tls.client_port?,
            ),
        };
        Some((host.unwrap_or("0.0.0.0").to_owned(), port))
    }

    async fn open(self, config: &Config, attempts: u32) -> Result<Option<PortListener>, BindError> {
        let Some(endpoint) = self.endpoint(config) else {
            return Ok(None);
        };
        let backlog = config
            .client_port_listen_backlog
            .map_or(BACKLOG, |n| i32::try_from(n).unwrap_or(BACKLOG));
        // Test suites wait for this phrase, some with the address as Java formats it.
        let (host, port) = &endpoint;
        let name = if host == "0.0.0.0" { host.as_str() } else { "" };
        log::info!("binding to port {name}/{host}:{port}");
        PortListener::open(self.name(), &[endpoint], backlog, attempts)
            .await
            .map(Some)
    }

    /// Accepts clients, and rebinds whenever a reconfiguration changes this port's address.
    /// Existing connections stay open.
    async fn accept_and_rebind_loop(
        self,
        mut port: Option<PortListener>,
        slots: ClientSlots,
        clients: Arc<ClientPort>,
    ) {
        let mut current = clients.status.current_config.subscribe();
        let mut config = Arc::clone(&clients.status.startup_config);
        let tls_mode = match self {
            Self::Plain => config
                .tls
                .client_port_unification
                .then_some(TlsMode::TlsOrPlain),
            Self::Secure => Some(TlsMode::TlsOnly),
        };

        loop {
            let accepting = async {
                let port = match port.take() {
                    None => self.open(&config, 0).await.ok().flatten(),
                    open => open,
                };
                if let Some(port) = port {
                    run_accept_loop(port, tls_mode, slots.clone(), Arc::clone(&clients)).await;
                }
                std::future::pending().await
            };
            let moved = current.wait_for(|latest| self.endpoint(latest) != self.endpoint(&config));
            config = tokio::select! {
                Ok(latest) = moved => Arc::clone(&latest),
                never = accepting => never,
            };

            if let Some((host, port)) = self.endpoint(&config) {
                log::info!(
                    "reconfigured the {} port: binding to port {host}:{port}",
                    self.name()
                );
            }
        }
    }
}

/// Accepts connections whenever a client slot is free.
async fn run_accept_loop(
    mut port: PortListener,
    tls_mode: Option<TlsMode>,
    mut slots: ClientSlots,
    clients: Arc<ClientPort>,
) {
    loop {
        let permit = slots.acquire().await;
        let (stream, peer) = port.next_connection().await;
        clients.spawn_connection(stream, peer, tls_mode, Some(permit));
    }
}

/// Returns the default number of client threads. With up to 2 CPUs it is 0: the driver, the storage
/// thread and the kernel already use both, and switching threads only slows a request down.
fn default_client_threads() -> usize {
    match std::thread::available_parallelism().map_or(1, usize::from) {
        0..=2 => 0,
        processors => (processors - 1).min(DEFAULT_CLIENT_THREADS_MAX),
    }
}
