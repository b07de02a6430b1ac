//! Binds the server's client, quorum and election ports, and starts their accept loops.

use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::AtomicU64;

use tokio::sync::{Semaphore, mpsc};

use super::client_port::{ClientPort, ClientThreads, Entrance};
use super::core::CoreSender;
use super::descriptors::{ClientPlaces, Shares};
use super::election_port::{ElectionEvent, ElectionPort};
use super::feed::Feed;
use super::kerberos::Kerberos;
use super::links::Links;
use super::net::{self, BindError, Gate, Place, Port, Reserved};
use super::setup::ServeError;
use super::status::StatusSource;
use super::tls::Accepts;
use super::turnstile::Turnstile;
use crate::config::{Config, Role, ServerAddress, ServerSpec};
use crate::event::{PeerEvent, ServerState};
use crate::ids::ServerId;

/// Upper bound on the default number of client threads. One driver feeds them all, so more threads
/// only cost memory.
const CLIENT_THREADS_MAX: usize = 8;
/// Default listen backlog.
const BACKLOG: i32 = 1024;

/// Maximum number of election events queued for the driver. Beyond it the port is not read.
const HEARD_MAX: usize = 1024;

/// Opens the election port and binds the quorum port, on which only a leader listens. A standalone
/// server has neither.
pub(super) async fn open_ensemble_ports(
    config: &Config,
    my_id: Option<ServerId>,
    gate: Gate,
    shares: Shares,
    links: &Arc<Links>,
    core: &CoreSender,
    feed: &mut Feed,
) -> Result<(Option<ElectionPort>, Option<Arc<Reserved>>), ServeError> {
    let Some(my_id) = my_id else {
        return Ok((None, None));
    };
    let spec = config.my_spec().ok_or_else(|| ServeError {
        code: 2,
        message: format!(
            "My id {my_id} not in the peer list: there is no server.{my_id} in {}; check myid",
            config.file
        ),
    })?;
    let quorum = reserve_quorum_port(config, spec, config.election_port_bind_retry).await?;
    let (election, heard) = ElectionPort::open_behind(gate, config, my_id, shares.servers).await?;
    tell_listening(feed, "election", election.local_addresses());
    hand_on(heard, core.clone(), Arc::clone(links));
    Ok((Some(election), Some(Arc::new(quorum))))
}

/// Returns the hosts of `server`, each with the port that `port` selects.
pub(super) fn places(server: &ServerSpec, port: impl Fn(&ServerAddress) -> u16) -> Vec<Place> {
    server
        .addresses
        .iter()
        .map(|at| (at.host.clone(), port(at)))
        .collect()
}

/// Returns the endpoints to bind so that other servers can reach this one at `advertised`.
pub(super) fn listening(config: &Config, places: Vec<Place>) -> Vec<Place> {
    if config.quorum_listen_on_all_ips {
        net::on_all_addresses(&places)
    } else {
        places
    }
}

/// Binds the quorum port without listening, with up to `attempts` attempts (0 means unlimited).
pub(super) async fn reserve_quorum_port(
    config: &Config,
    mine: &ServerSpec,
    attempts: u32,
) -> Result<Reserved, BindError> {
    let places = listening(config, places(mine, |at| at.quorum_port));
    if shares_quorum_port(config, mine) {
        Reserved::shared("quorum", &places, BACKLOG).await
    } else {
        Reserved::bind("quorum", &places, BACKLOG, attempts).await
    }
}

/// Prepares `observerMasterPort`, if it is set, on which this server accepts observers as a
/// follower.
pub(super) async fn reserve_master_port(
    config: &Config,
) -> Result<Option<Arc<Reserved>>, BindError> {
    let port = config.modes.observer_master_port;
    let Some(mine) = config.my_spec().filter(|_| port != 0) else {
        return Ok(None);
    };
    let places = listening(config, places(mine, |_| port));
    Ok(Some(Arc::new(
        Reserved::shared("observer master", &places, BACKLOG).await?,
    )))
}

/// Returns true if another server has the same quorum address. Servers on one host can share it,
/// because only the leader listens.
fn shares_quorum_port(config: &Config, mine: &ServerSpec) -> bool {
    let others = config.servers.servers.values();
    let others = others.filter(|other| other.id != mine.id);
    let mut theirs = others.flat_map(|other| &other.addresses);
    theirs.any(|theirs| {
        let mut mine = mine.addresses.iter();
        mine.any(|mine| mine.host == theirs.host && mine.quorum_port == theirs.quorum_port)
    })
}

/// Spawns a task that forwards the election port's events to the driver.
fn hand_on(mut heard: mpsc::Receiver<ElectionEvent>, core: CoreSender, links: Arc<Links>) {
    let room = Arc::new(Semaphore::new(HEARD_MAX));
    tokio::spawn(async move {
        while let Some(event) = heard.recv().await {
            let room = Arc::clone(&room).acquire_owned().await;
            let room = room.expect("the semaphore is never closed");
            let event = match event {
                ElectionEvent::Notification { from, notification } => {
                    if notification.state == ServerState::Leading {
                        links.on_leading();
                    }
                    crate::election::Input::Notification { from, notification }
                }
                ElectionEvent::Reachable(sid) => crate::election::Input::Reachable(sid),
                ElectionEvent::Unreachable(sid) => crate::election::Input::Unreachable(sid),
            };
            core.limited(crate::peer::Input::Election(event), room);
        }
    });
}

pub(super) fn tell_listening(feed: &mut Feed, port: &str, addresses: &[SocketAddr]) {
    for address in addresses {
        feed.tell(PeerEvent::Listening {
            port: port.to_owned(),
            address: address.to_string(),
        });
    }
}

pub(super) async fn open_client_port(
    status: &Arc<StatusSource>,
    feed: &mut Feed,
    places: usize,
    turnstile: Arc<Turnstile>,
) -> Result<(), ServeError> {
    let config = &status.config;
    let entrance = Entrance::of(config).map_err(ServeError::of_tls)?;
    let mut ports = Vec::new();
    for door in [Door::Plain, Door::Secure] {
        let port = door.open(config, 1).await?;
        if let Some(port) = &port {
            tell_listening(feed, door.name(), &port.addresses());
        }
        // Certificates are loaded at startup, so a reconfiguration can move a TLS port but not add
        // one.
        if port.is_some() || matches!(door, Door::Plain) {
            ports.push((door, port));
        }
    }
    if ports.iter().all(|(_, port)| port.is_none()) {
        feed.takes_no_clients();
    }
    let threads = config
        .client_threads
        .map_or_else(client_threads, |count| count as usize);
    let threads = ClientThreads::start(threads).map_err(|error| {
        ServeError::unexpected("failed to start a client thread", &error)
    })?;
    let clients = ClientPort {
        server: Arc::clone(&status.server),
        core: status.core.clone(),
        status: Arc::clone(status),
        next_conn: AtomicU64::new(1),
        threads,
        turnstile,
        entrance,
        kerberos: Kerberos::of(config, &config.auth.sasl_section, Role::Accepts),
    };
    let clients = Arc::new(clients);
    clients.sweep();
    let places = ClientPlaces::new(places);
    for (door, port) in ports {
        let (places, clients) = (places.clone(), Arc::clone(&clients));
        tokio::spawn(door.keep_open(port, places, clients));
    }
    Ok(())
}

/// Kind of client port: `clientPort`, or the TLS-only `secureClientPort`.
#[derive(Clone, Copy)]
enum Door {
    Plain,
    Secure,
}

impl Door {
    fn name(self) -> &'static str {
        match self {
            Self::Plain => "client",
            Self::Secure => "secure client",
        }
    }

    fn place(self, config: &Config) -> Option<Place> {
        let (host, port) = match self {
            Self::Plain => config.client_address()?,
            Self::Secure => (
                config.tls.client_port_address.as_deref(),
                config.tls.client_port?,
            ),
        };
        Some((host.unwrap_or("0.0.0.0").to_owned(), port))
    }

    async fn open(self, config: &Config, attempts: u32) -> Result<Option<Port>, BindError> {
        let Some(place) = self.place(config) else {
            return Ok(None);
        };
        let backlog = config
            .client_port_listen_backlog
            .map_or(BACKLOG, |n| i32::try_from(n).unwrap_or(BACKLOG));
        Port::open(self.name(), &[place], backlog, attempts)
            .await
            .map(Some)
    }

    /// Accepts clients, and rebinds whenever a reconfiguration changes this port's address.
    /// Existing connections stay open.
    async fn keep_open(
        self,
        mut port: Option<Port>,
        places: ClientPlaces,
        clients: Arc<ClientPort>,
    ) {
        let mut present = clients.status.present.subscribe();
        let mut config = Arc::clone(&clients.status.config);
        let accepts = match self {
            Self::Plain => config.tls.client_port_unification.then_some(Accepts::Both),
            Self::Secure => Some(Accepts::Secure),
        };
        loop {
            let taking = async {
                let port = match port.take() {
                    None => self.open(&config, 0).await.ok().flatten(),
                    open => open,
                };
                if let Some(port) = port {
                    take_clients(port, accepts, places.clone(), Arc::clone(&clients)).await;
                }
                std::future::pending().await
            };
            let moved = present.wait_for(|now| self.place(now) != self.place(&config));
            config = tokio::select! {
                Ok(now) = moved => Arc::clone(&now),
                never = taking => never,
            };
            if let Some((host, port)) = self.place(&config) {
                tracing::info!("reconfigured the {} port: binding to port {host}:{port}", self.name());
            }
        }
    }
}

/// Accepts connections whenever a client slot is free.
async fn take_clients(
    mut port: Port,
    accepts: Option<Accepts>,
    mut places: ClientPlaces,
    clients: Arc<ClientPort>,
) {
    loop {
        let place = places.next().await;
        let (stream, peer) = port.next().await;
        clients.adopt(stream, peer, accepts, Some(place));
    }
}

/// Returns the default number of client threads. With up to 2 CPUs it is 0: the driver, the storage
/// thread and the kernel already use both, and switching threads only slows a request down.
fn client_threads() -> usize {
    match std::thread::available_parallelism().map_or(1, usize::from) {
        0..=2 => 0,
        processors => (processors - 1).min(CLIENT_THREADS_MAX),
    }
}
