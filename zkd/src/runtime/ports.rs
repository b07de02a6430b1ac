//! The ports of a server: where each is, and who takes what comes in.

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

/// Threads for clients at the most: one core feeds them all, and more threads than that cost memory.
const CLIENT_THREADS_MAX: usize = 8;
/// Listen backlog where none is configured.
const BACKLOG: i32 = 1024;

/// Notifications of the election port that may wait for the core; then the port is not read.
const HEARD_MAX: usize = 1024;

/// Opens the election port, and takes the place of the quorum port, which only a leader opens. Standalone there are none.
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
            "myid says {my_id}, but there is no server.{my_id} in {}",
            config.file
        ),
    })?;
    let quorum = reserve_quorum_port(config, spec, config.election_port_bind_retry).await?;
    let (election, heard) = ElectionPort::open_behind(gate, config, my_id, shares.servers).await?;
    tell_listening(feed, "election", election.local_addresses());
    hand_on(heard, core.clone(), Arc::clone(links));
    Ok((Some(election), Some(Arc::new(quorum))))
}

/// One port of a server, on each of its addresses.
pub(super) fn places(server: &ServerSpec, port: impl Fn(&ServerAddress) -> u16) -> Vec<Place> {
    server
        .addresses
        .iter()
        .map(|at| (at.host.clone(), port(at)))
        .collect()
}

/// Where this server listens so that other servers find it at `places`.
pub(super) fn listening(config: &Config, places: Vec<Place>) -> Vec<Place> {
    if config.quorum_listen_on_all_ips {
        net::on_all_addresses(&places)
    } else {
        places
    }
}

/// Takes the place of the quorum port, in so many attempts; 0 is for ever.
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

/// The place at which this server takes observers while it follows, if it is to.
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

/// Whether another server has the same place for its learners: those of one machine may, for only a leader opens it.
fn shares_quorum_port(config: &Config, mine: &ServerSpec) -> bool {
    let others = config.servers.servers.values();
    let others = others.filter(|other| other.id != mine.id);
    let mut theirs = others.flat_map(|other| &other.addresses);
    theirs.any(|theirs| {
        let mut mine = mine.addresses.iter();
        mine.any(|mine| mine.host == theirs.host && mine.quorum_port == theirs.quorum_port)
    })
}

/// Hands what the election port hears on to the core.
fn hand_on(mut heard: mpsc::Receiver<ElectionEvent>, core: CoreSender, links: Arc<Links>) {
    let room = Arc::new(Semaphore::new(HEARD_MAX));
    tokio::spawn(async move {
        while let Some(event) = heard.recv().await {
            let room = Arc::clone(&room).acquire_owned().await;
            let room = room.expect("nobody closes this semaphore");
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
        // Certificates are read at the start: a port for TLS can move, but not come about later.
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
        ServeError::unexpected("a thread for clients cannot be started", &error)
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

/// A port for clients: the one that `clientPort` names, or the one that only speaks TLS.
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

    /// Takes clients wherever the ensemble says that this server does. Those that are connected stay when it moves.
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
                tracing::info!("the {} port moves to {host}:{port}", self.name());
            }
        }
    }
}

/// Takes clients while there is a place for them.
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

/// How many threads serve clients beside the core's own, if the configuration does not say. Up to two processors there
/// is nothing to gain: the core, the storage thread and the kernel fill them, and a request that changes threads is
/// slower.
fn client_threads() -> usize {
    match std::thread::available_parallelism().map_or(1, usize::from) {
        0..=2 => 0,
        processors => (processors - 1).min(CLIENT_THREADS_MAX),
    }
}
