//! The nodes on the machine's own loopback: what connects to the address that a node has inside is connected to its client
//! port there, at the same port; so does 127.0.0.1:2181 for n1, 2182 for n2, and so on. An application under test needs no
//! namespace.
//!
//! The connection inside comes from a place that all clients of this machine share ([`CLIENTS`]) and passes the emulator
//! like any other, so that a node's link to its clients can be bad. Besides every node has a [`Gate`]: while it is shut
//! nothing passes in either direction, not even an end.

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

/// The distance between two tries.
const STEP: u16 = 100;
/// So many nodes at most, and all their ports fit.
const TRIES: u16 = 500;

/// What is read from one end before it is written to the other.
const BUFFER: usize = 32 << 10;

/// What becomes of the clients of a node.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub enum Gate {
    /// They reach it.
    #[default]
    Open,
    /// Nothing passes, until it is open again.
    Shut,
    /// Their connections are reset; new ones wait until it is open again.
    Broken,
    /// Its host is gone: nobody answers, and when it is open again all connections from before are unknown there.
    Gone,
}

/// A gate, and how often the host behind it has gone.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
struct Passage {
    gate: Gate,
    lives: u32,
}

/// Listens for the nodes of a lab.
#[derive(Debug)]
pub(super) struct Publisher {
    /// On 127.0.0.1, n1's.
    base: u16,
    /// Somebody asked for those.
    is_wanted: bool,
    /// At the nodes' own addresses, inside and outside.
    port: u16,
    keeper: Arc<Keeper>,
    /// By place; one without a node has none.
    doors: Mutex<Vec<Option<Open>>>,
}

/// What listens for one node.
#[derive(Debug)]
struct Open {
    gate: watch::Sender<Passage>,
    tasks: Vec<JoinHandle<()>>,
}

/// The places at which one node is reached.
pub(super) type Places = [StdListener; 2];

impl Drop for Open {
    fn drop(&mut self) {
        self.tasks.iter().for_each(JoinHandle::abort);
    }
}

impl Publisher {
    /// Listens on 127.0.0.1 at ports from `wanted` on, one for each address; without a wish at the first
    /// ports that are free.
    ///
    /// # Errors
    /// If a port that is wanted is taken; if there are none.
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

    /// The ports of one more node, at this place.
    ///
    /// # Errors
    /// If one is taken.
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

    /// The port of the nodes' own addresses.
    pub(super) fn client_port(&self) -> u16 {
        self.port
    }

    /// Where node number `index` is reached, if somebody has said where that shall be.
    pub(super) fn wanted(&self, index: usize) -> Option<SocketAddr> {
        self.is_wanted.then(|| self.address(index))
    }

    /// Listens for one more node, at this place.
    ///
    /// # Errors
    /// If the kernel refuses.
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

    /// Does not listen for this place any more.
    pub(super) fn leave(&self, place: usize) {
        if let Some(door) = self.doors().get_mut(place) {
            *door = None;
        }
    }

    /// Opens or shuts the gate of node number `index`.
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

    /// Where node number `index` is reached on 127.0.0.1.
    fn address(&self, index: usize) -> SocketAddr {
        let port = self.base + u16::try_from(index).expect("there are at most 250 nodes");
        SocketAddr::V4(SocketAddrV4::new(Ipv4Addr::LOCALHOST, port))
    }

    fn doors(&self) -> MutexGuard<'_, Vec<Option<Open>>> {
        self.doors
            .lock()
            .expect("nobody panics while holding the doors")
    }
}

/// Listens for the node with this address inside.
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

/// The first port and a listener for each node.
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

/// A port that is free at all of the nodes' own addresses, and a listener for each: the usual one, unless somebody listens
/// there on every address of the machine.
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

/// The way to a node.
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
            // Out of descriptors, most likely: some connection has to end first.
            tokio::time::sleep(std::time::Duration::from_millis(10)).await;
            continue;
        };
        tokio::spawn(carry(client, way.clone()));
    }
}

/// Lets the kernel answer nobody until the gate is another one. A listener whose queue is full drops what comes, as a
/// machine without power does; the one connection that fills it is our own.
async fn be_gone(listener: &TcpListener, gate: &mut watch::Receiver<Passage>) {
    // If it fails, connections are made and nothing passes.
    let _ = Backlog::new(0).and_then(|nobody| listen_again(listener, nobody));
    let filler = match listener.local_addr() {
        Ok(address) => TcpStream::connect(address).await.ok(),
        Err(_) => None,
    };
    // It fails when the network is gone, and then nothing passes any more.
    let _ = gate.wait_for(|now| now.gate != Gate::Gone).await;
    if filler.is_some() {
        // Whatever was in the queue before it, it came to a dead host.
        let _ = listener.accept().await;
    }
    // The same: then few can wait at a time.
    let _ = listen_again(listener, Backlog::MAXCONN);
}

/// Carries one connection until both directions have ended.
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
    // Neither has an option set that could fail on a connected socket.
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
            // If the network is gone, so are the connections.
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
    // It fails when the network is gone, and then nothing passes any more.
    let _ = gate.wait_for(|now| now.gate == Gate::Open).await;
}

/// Carries one direction to its end, through the gate.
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

/// Its end shall look like a refusal, not like an orderly end.
fn reset(stream: &TcpStream) {
    let at_once = nix::libc::linger {
        l_onoff: 1,
        l_linger: 0,
    };
    // If it fails the peer sees an orderly end.
    let _ = setsockopt(stream, sockopt::Linger, &at_once);
}

/// A socket in the network of whoever is at this place.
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
