//! Forwards ports on the host's loopback interface to the nodes, so that applications need not
//! enter a namespace.
//!
//! Each node's client port is reachable at the node's own address and port, and also at
//! 127.0.0.1:2181 for n1, 2182 for n2, and so on.
//!
//! The inner connection originates from the endpoint that all host clients share ([`HOST_CLIENTS`])
//! and passes through the emulator, so link faults apply to it. Each node also has a
//! [`ForwardState`], which can block both directions entirely, including the close.

use std::io;
use std::net::{Ipv4Addr, SocketAddr, SocketAddrV4, TcpListener as StdListener};
use std::os::fd::OwnedFd;
use std::sync::{Arc, Mutex, MutexGuard};

use nix::sys::socket::{
    AddressFamily, Backlog, SockFlag, SockType, listen as listen_again, setsockopt, socket, sockopt,
};
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt};
use tokio::net::{TcpListener, TcpSocket, TcpStream};
use tokio::sync::watch;
use tokio::task::JoinHandle;

use super::CLIENT_PORT;
use super::matrix::CLIENTS;
use super::namespace::Keeper;
use crate::failure::{Context, Failure};

/// Distance between the base ports that are tried.
const STEP: u16 = 100;
/// Number of base ports to try. The highest still leaves room for the ports of all nodes.
const TRIES: u16 = 500;

/// Size of the copy buffer for each direction of a connection.
const BUFFER: usize = 32 << 10;

/// Forwarding state of a node's client port on the host.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub enum Gate {
    /// Traffic is forwarded.
    #[default]
    Open,
    /// Nothing is forwarded until the state is `Open` again.
    Shut,
    /// Existing connections are reset, and new ones wait until the state is `Open` again.
    Broken,
    /// The node's host is down: connection attempts get no response, and earlier connections are
    /// reset once the state is `Open` again.
    Gone,
}

/// Forwarding state of a node, with the number of host failures so far.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
struct Passage {
    gate: Gate,
    lives: u32,
}

/// Forwards host ports to the nodes of a lab.
#[derive(Debug)]
pub(super) struct Publisher {
    /// Port of n1 on 127.0.0.1.
    base: u16,
    /// True if the user chose `base_port`.
    is_wanted: bool,
    /// Client port at the nodes' own addresses, both in their namespaces and on the host.
    port: u16,
    keeper: Arc<Keeper>,
    /// Indexed by node. `None` for an unused index.
    doors: Mutex<Vec<Option<Open>>>,
}

/// Accept tasks and forwarding state of one node.
#[derive(Debug)]
struct Open {
    gate: watch::Sender<Passage>,
    tasks: Vec<JoinHandle<()>>,
}

/// The two listeners of one node: on 127.0.0.1 and on the node's own address.
pub(super) type Places = [StdListener; 2];

impl Drop for Open {
    fn drop(&mut self) {
        self.tasks.iter().for_each(JoinHandle::abort);
    }
}

impl Publisher {
    /// Starts forwarding to each address. The ports on 127.0.0.1 start at `base_port`, or at the
    /// first free range.
    ///
    /// # Errors
    /// Fails if a requested port is in use or no free range exists.
    pub(super) fn start(
        wanted: Option<u16>,
        addresses: &[Ipv4Addr],
        keeper: &Arc<Keeper>,
    ) -> Result<Self, Failure> {
        let (base, listeners) = claim(wanted, addresses.len())?;
        let (port, own) = claim_own(addresses)?;
        let mut doors = Vec::new();
        let places = listeners.into_iter().zip(own).zip(addresses);
        for ((listener, own), address) in places {
            let inside = SocketAddrV4::new(*address, port);
            doors.push(Some(open([listener, own], inside, keeper)?));
        }
        Ok(Self {
            base,
            is_wanted: wanted.is_some(),
            port,
            keeper: Arc::clone(keeper),
            doors: Mutex::new(doors),
        })
    }

    /// Binds the ports for an additional node.
    ///
    /// # Errors
    /// Fails if a port is in use.
    pub(super) fn claim(&self, place: usize, own: Ipv4Addr) -> Result<Places, Failure> {
        let bind = |address: SocketAddr| {
            StdListener::bind(address)
                .doing(|| format!("cannot forward {address} to the new node"))
                .map_err(|failure| {
                    failure.hint(
                        "stop the process that listens there; forwarded ports must be \
                        consecutive",
                    )
                })
        };
        Ok([bind(self.address(place))?, bind((own, self.port).into())?])
    }

    /// Returns the client port at the nodes' own addresses.
    pub(super) fn client_port(&self) -> u16 {
        self.port
    }

    /// Returns the node's address on 127.0.0.1, if the user chose the base port.
    pub(super) fn wanted(&self, index: usize) -> Option<SocketAddr> {
        self.is_wanted.then(|| self.address(index))
    }

    /// Starts forwarding to an additional node.
    ///
    /// # Errors
    /// Fails if a listener cannot be registered with the runtime.
    pub(super) fn join(
        &self,
        place: usize,
        listeners: Places,
        address: Ipv4Addr,
    ) -> Result<(), Failure> {
        let inside = SocketAddrV4::new(address, self.port);
        let door = open(listeners, inside, &self.keeper)?;
        let mut doors = self.doors();
        if doors.len() <= place {
            doors.resize_with(place + 1, || None);
        }
        doors[place] = Some(door);
        Ok(())
    }

    /// Stops forwarding to a node.
    pub(super) fn leave(&self, place: usize) {
        if let Some(door) = self.doors().get_mut(place) {
            *door = None;
        }
    }

    /// Sets the forwarding state of a node.
    pub(super) fn set_gate(&self, index: usize, gate: Gate) {
        if let Some(Some(door)) = self.doors().get(index) {
            door.gate.send_if_modified(|now| {
                let changes = now.gate != gate;
                now.lives += u32::from(changes && gate == Gate::Gone);
                now.gate = gate;
                changes
            });
        }
    }

    /// Returns the node's address on 127.0.0.1.
    fn address(&self, index: usize) -> SocketAddr {
        let port = self.base + u16::try_from(index).expect("there are at most 250 nodes");
        SocketAddr::V4(SocketAddrV4::new(Ipv4Addr::LOCALHOST, port))
    }

    fn doors(&self) -> MutexGuard<'_, Vec<Option<Open>>> {
        self.doors
            .lock()
            .expect("the forwarded ports lock is not poisoned")
    }
}

/// Starts the accept tasks that forward to `target`, an address inside the lab.
fn open(listeners: Places, inside: SocketAddrV4, keeper: &Arc<Keeper>) -> Result<Open, Failure> {
    let cannot = || "cannot listen on a forwarded port".to_owned();
    let gate = watch::Sender::new(Passage::default());
    let way = Way {
        keeper: Arc::clone(keeper),
        inside: SocketAddr::V4(inside),
        gate: gate.subscribe(),
    };
    let mut tasks = Vec::new();
    for listener in listeners {
        listener.set_nonblocking(true).doing(cannot)?;
        let listener = TcpListener::from_std(listener).doing(cannot)?;
        tasks.push(tokio::spawn(accept(listener, way.clone())));
    }
    Ok(Open { gate, tasks })
}

/// Binds `count` consecutive ports on 127.0.0.1. Returns the first port and the listeners.
fn claim(wanted: Option<u16>, count: usize) -> Result<(u16, Vec<StdListener>), Failure> {
    if let Some(base) = wanted {
        return listen(base, count)
            .map(|listeners| (base, listeners))
            .doing(|| format!("cannot forward {count} ports starting at 127.0.0.1:{base}"))
            .map_err(|failure| {
                failure
                    .hint("choose another port with --publish; `zklab ls` lists the running labs")
            });
    }
    (0..TRIES)
        .filter_map(|round| CLIENT_PORT.checked_add(round * STEP))
        .find_map(|base| Some((base, listen(base, count).ok()?)))
        .ok_or_else(|| Failure::environment("no free ports on 127.0.0.1 to forward to the nodes"))
}

/// Binds one common port at each of the nodes' own addresses. This is the standard client port,
/// unless a process listens on it at 0.0.0.0.
fn claim_own(addresses: &[Ipv4Addr]) -> Result<(u16, Vec<StdListener>), Failure> {
    let listen = |port: u16| -> io::Result<Vec<StdListener>> {
        let all = addresses.iter();
        all.map(|address| StdListener::bind((*address, port)))
            .collect()
    };
    (0..TRIES)
        .filter_map(|round| CLIENT_PORT.checked_add(round * STEP))
        .find_map(|port| Some((port, listen(port).ok()?)))
        .ok_or_else(|| {
            let first = addresses
                .first()
                .map(ToString::to_string)
                .unwrap_or_default();
            Failure::environment(format!("cannot listen on addresses from {first}"))
                .hint("`zklab doctor` checks the loopback interface")
        })
}

fn listen(base: u16, count: usize) -> io::Result<Vec<StdListener>> {
    (0..count)
        .map(|index| {
            let port = u16::try_from(index)
                .ok()
                .and_then(|index| base.checked_add(index))
                .ok_or(io::ErrorKind::AddrNotAvailable)?;
            StdListener::bind((Ipv4Addr::LOCALHOST, port))
        })
        .collect()
}

/// Everything that is needed to forward a connection to one node.
#[derive(Clone)]
struct Way {
    keeper: Arc<Keeper>,
    inside: SocketAddr,
    gate: watch::Receiver<Passage>,
}

async fn accept(listener: TcpListener, way: Way) {
    let mut gate = way.gate.clone();
    loop {
        let accepted = tokio::select! {
            accepted = listener.accept() => accepted,
            over = async { gate.wait_for(|now| now.gate == Gate::Gone).await.is_err() } => {
                if over {
                    return;
                }
                be_gone(&listener, &mut gate).await;
                continue;
            }
        };
        let Ok((client, _)) = accepted else {
            // Most likely out of file descriptors. Wait for a connection to close.
            tokio::time::sleep(std::time::Duration::from_millis(10)).await;
            continue;
        };
        tokio::spawn(carry(client, way.clone()));
    }
}

/// Makes the kernel ignore connection attempts while the state is `Gone`, like a host without
/// power. A listener with a full backlog drops SYNs, so this sets the backlog to 0 and fills it
/// with one connection.
async fn be_gone(listener: &TcpListener, gate: &mut watch::Receiver<Passage>) {
    // If this fails, connections are established but nothing is forwarded.
    let _ = Backlog::new(0).and_then(|nobody| listen_again(listener, nobody));
    let filler = match listener.local_addr() {
        Ok(address) => TcpStream::connect(address).await.ok(),
        Err(_) => None,
    };
    // This fails only if the network was dropped, which ends all forwarding.
    let _ = gate.wait_for(|now| now.gate != Gate::Gone).await;
    if filler.is_some() {
        // Discard the queued connection: the filler, or one that reached the host while it was
        // down.
        let _ = listener.accept().await;
    }
    // If this fails, the backlog just stays small.
    let _ = listen_again(listener, Backlog::MAXCONN);
}

/// Forwards one connection until both directions are closed.
async fn carry(mut client: TcpStream, way: Way) {
    let mut gate = way.gate;
    until_open(&mut gate).await;
    let life = gate.borrow().lives;
    let connected = match tcp_socket(&way.keeper, CLIENTS) {
        Ok(socket) => socket.connect(way.inside).await,
        Err(error) => Err(error),
    };
    let Ok(mut server) = connected else {
        until_open(&mut gate).await;
        return reset(&client);
    };
    // Setting TCP_NODELAY cannot fail on a connected socket.
    let _ = (client.set_nodelay(true), server.set_nodelay(true));
    let is_good = {
        let (from_client, to_client) = client.split();
        let (from_server, to_server) = server.split();
        let both = async {
            tokio::try_join!(
                pump(from_client, to_server, gate.clone()),
                pump(from_server, to_client, gate.clone())
            )
        };
        let mut gate = gate.clone();
        tokio::select! {
            done = both => done.is_ok(),
            // An error means that the network was dropped, which also ends the connection.
            _ = gate.wait_for(|now| {
                now.gate == Gate::Broken || now.lives != life && now.gate == Gate::Open
            }) => false,
        }
    };
    if !is_good {
        reset(&client);
        reset(&server);
    }
}

async fn until_open(gate: &mut watch::Receiver<Passage>) {
    // This fails only if the network was dropped, which ends all forwarding.
    let _ = gate.wait_for(|now| now.gate == Gate::Open).await;
}

/// Copies one direction of a connection until end of file, pausing while the state is not `Open`.
async fn pump(
    mut from: impl AsyncRead + Unpin,
    mut to: impl AsyncWrite + Unpin,
    mut gate: watch::Receiver<Passage>,
) -> io::Result<()> {
    let mut buffer = vec![0; BUFFER];
    let life = gate.borrow().lives;
    loop {
        let read = from.read(&mut buffer).await;
        until_open(&mut gate).await;
        if gate.borrow().lives != life {
            return Err(io::ErrorKind::ConnectionReset.into());
        }
        match read? {
            0 => return to.shutdown().await,
            count => to.write_all(&buffer[..count]).await?,
        }
    }
}

/// Makes the socket send an RST instead of a FIN when it is closed.
fn reset(stream: &TcpStream) {
    let at_once = nix::libc::linger {
        l_onoff: 1,
        l_linger: 0,
    };
    // If this fails, the peer sees a normal close.
    let _ = setsockopt(stream, sockopt::Linger, &at_once);
}

/// Creates a TCP socket in an endpoint's network namespace.
pub(super) fn tcp_socket(keeper: &Keeper, place: usize) -> io::Result<TcpSocket> {
    let fd: OwnedFd = keeper.within(place, || {
        Ok(socket(
            AddressFamily::Inet,
            SockType::Stream,
            SockFlag::SOCK_CLOEXEC | SockFlag::SOCK_NONBLOCK,
            None,
        )?)
    })?;
    Ok(TcpSocket::from_std_stream(std::net::TcpStream::from(fd)))
}
