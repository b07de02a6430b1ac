//! Forwards ports on the host's loopback interface to the nodes, so that applications need not
//! enter a namespace.
//!
//! Each node's client port is reachable at the node's own address and port, and also at
//! 127.0.0.1:2181 for n1, 2182 for n2, and so on.
//!
//! The inner connection originates from the endpoint that all host clients share
//! ([`HOST_CLIENTS_ENDPOINT`]) and passes through the emulator, so link faults apply to it. Each
//! node also has a [`ForwardState`], which can block both directions entirely, including the close.
//! While the node is unreachable in either way, connection attempts get no response.

use std::io;
use std::net::{Ipv4Addr, SocketAddr, SocketAddrV4, TcpListener as StdListener};
use std::os::fd::OwnedFd;
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::Duration;

use nix::sys::socket::{
    AddressFamily, Backlog, SockFlag, SockType, listen as listen_again, setsockopt, socket, sockopt,
};
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt};
use tokio::net::{TcpListener, TcpSocket, TcpStream};
use tokio::sync::watch;
use tokio::task::JoinHandle;

use super::CLIENT_PORT;
use super::matrix::HOST_CLIENTS_ENDPOINT;
use super::namespace::NamespaceWorker;
use crate::error::{ErrorContext, LabError};

/// Distance between the base ports that are tried.
const BASE_PORT_STEP: u16 = 100;
/// Number of base ports to try. The highest still leaves room for the ports of all nodes.
const BASE_PORT_ATTEMPTS: u16 = 500;

/// Size of the copy buffer for each direction of a connection.
const BUFFER_BYTES: usize = 32 << 10;

/// Forwarding state of a node's client port on the host.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub enum ForwardState {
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
struct PortStatus {
    state: ForwardState,
    host_failure_count: u32,
    /// Whether the emulated link between the host's clients and the node delivers no packets.
    is_link_cut: bool,
    /// The node's port that receives the connections instead of its client port.
    redirected_to: Option<u16>,
}

impl PortStatus {
    fn is_reachable(&self) -> bool {
        self.state == ForwardState::Open && !self.is_link_cut
    }
}

/// Forwards host ports to the nodes of a lab.
#[derive(Debug)]
pub(super) struct PortForwarder {
    /// Port of n1 on 127.0.0.1.
    base_port: u16,
    /// True if the user chose `base_port`.
    is_base_port_user_chosen: bool,
    /// Client port at the nodes' own addresses, both in their namespaces and on the host.
    node_client_port: u16,
    namespaces: Arc<NamespaceWorker>,
    /// Indexed by node. `None` for an unused index.
    ports: Mutex<Vec<Option<ForwardedPort>>>,
}

/// Accept tasks and forwarding state of one node.
#[derive(Debug)]
struct ForwardedPort {
    status: watch::Sender<PortStatus>,
    tasks: Vec<JoinHandle<()>>,
}

/// The two listeners of one node: on 127.0.0.1 and on the node's own address.
pub(super) type NodeListeners = [StdListener; 2];

impl Drop for ForwardedPort {
    fn drop(&mut self) {
        self.tasks.iter().for_each(JoinHandle::abort);
    }
}

impl PortForwarder {
    /// Starts forwarding to each address. The ports on 127.0.0.1 start at `base_port`, or at the
    /// first free range.
    ///
    /// # Errors
    /// Fails if a requested port is in use or no free range exists.
    pub(super) fn start(
        base_port: Option<u16>,
        addresses: &[Ipv4Addr],
        namespaces: &Arc<NamespaceWorker>,
    ) -> Result<Self, LabError> {
        let (base, listeners) = bind_localhost(base_port, addresses.len())?;
        let (port, own) = bind_node_addresses(addresses)?;
        let mut ports = Vec::new();
        let nodes = listeners.into_iter().zip(own).zip(addresses);
        for ((listener, own), address) in nodes {
            let inside = SocketAddrV4::new(*address, port);
            ports.push(Some(start_forwarding([listener, own], inside, namespaces)?));
        }
        Ok(Self {
            base_port: base,
            is_base_port_user_chosen: base_port.is_some(),
            node_client_port: port,
            namespaces: Arc::clone(namespaces),
            ports: Mutex::new(ports),
        })
    }

    /// Binds the ports for an additional node.
    ///
    /// # Errors
    /// Fails if a port is in use.
    pub(super) fn bind_node(
        &self,
        index: usize,
        node_ip: Ipv4Addr,
    ) -> Result<NodeListeners, LabError> {
        if usize::from(self.base_port) + index > usize::from(u16::MAX) {
            let text = "cannot forward a port to the new node: it would be above 65535";
            return Err(LabError::usage(text).hint("start the lab with a lower --publish port"));
        }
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
        Ok([
            bind(self.localhost_address(index))?,
            bind((node_ip, self.node_client_port).into())?,
        ])
    }

    /// Returns the client port at the nodes' own addresses.
    pub(super) fn client_port(&self) -> u16 {
        self.node_client_port
    }

    /// Returns the node's address on 127.0.0.1, if the user chose the base port.
    pub(super) fn user_chosen_address(&self, index: usize) -> Option<SocketAddr> {
        self.is_base_port_user_chosen
            .then(|| self.localhost_address(index))
    }

    /// Starts forwarding to an additional node.
    ///
    /// # Errors
    /// Fails if a listener cannot be registered with the runtime.
    pub(super) fn join(
        &self,
        index: usize,
        listeners: NodeListeners,
        address: Ipv4Addr,
    ) -> Result<(), LabError> {
        let inside = SocketAddrV4::new(address, self.node_client_port);
        let port = start_forwarding(listeners, inside, &self.namespaces)?;
        let mut ports = self.ports();
        if ports.len() <= index {
            ports.resize_with(index + 1, || None);
        }
        ports[index] = Some(port);
        Ok(())
    }

    /// Stops forwarding to a node.
    pub(super) fn leave(&self, index: usize) {
        if let Some(port) = self.ports().get_mut(index) {
            *port = None;
        }
    }

    /// Sets the forwarding state of a node.
    pub(super) fn set_state(&self, index: usize, state: ForwardState) {
        if let Some(Some(port)) = self.ports().get(index) {
            port.status.send_if_modified(|now| {
                let changes = now.state != state;
                now.host_failure_count += u32::from(changes && state == ForwardState::Gone);
                now.state = state;
                changes
            });
        }
    }

    /// Sets whether the link between the host's clients and a node delivers no packets.
    pub(super) fn set_link_cut(&self, index: usize, is_cut: bool) {
        if let Some(Some(port)) = self.ports().get(index) {
            port.status
                .send_if_modified(|now| std::mem::replace(&mut now.is_link_cut, is_cut) != is_cut);
        }
    }

    /// Forwards new connections to another port of a node, and resets the existing ones.
    pub(super) fn redirect(&self, index: usize, to: u16) {
        if let Some(Some(port)) = self.ports().get(index) {
            port.status.send_modify(|now| now.redirected_to = Some(to));
        }
    }

    /// Returns the node's address on 127.0.0.1.
    fn localhost_address(&self, index: usize) -> SocketAddr {
        let port = self.base_port + u16::try_from(index).expect("there are at most 250 nodes");
        SocketAddr::V4(SocketAddrV4::new(Ipv4Addr::LOCALHOST, port))
    }

    fn ports(&self) -> MutexGuard<'_, Vec<Option<ForwardedPort>>> {
        self.ports
            .lock()
            .expect("the forwarded ports lock is not poisoned")
    }
}

/// Starts the accept tasks that forward to `target`, an address inside the lab.
fn start_forwarding(
    listeners: NodeListeners,
    target: SocketAddrV4,
    namespaces: &Arc<NamespaceWorker>,
) -> Result<ForwardedPort, LabError> {
    let context = || "cannot listen on a forwarded port".to_owned();
    let status = watch::Sender::new(PortStatus::default());
    let route = ForwardRoute {
        namespaces: Arc::clone(namespaces),
        target: SocketAddr::V4(target),
        status: status.subscribe(),
    };
    let mut tasks = Vec::new();
    for listener in listeners {
        listener.set_nonblocking(true).doing(context)?;
        let listener = TcpListener::from_std(listener).doing(context)?;
        tasks.push(tokio::spawn(run_accept_loop(listener, route.clone())));
    }
    Ok(ForwardedPort { status, tasks })
}

/// Binds `count` consecutive ports on 127.0.0.1. Returns the first port and the listeners.
fn bind_localhost(
    base_port: Option<u16>,
    count: usize,
) -> Result<(u16, Vec<StdListener>), LabError> {
    if let Some(base) = base_port {
        return bind_range(base, count)
            .map(|listeners| (base, listeners))
            .doing(|| format!("cannot forward {count} ports starting at 127.0.0.1:{base}"))
            .map_err(|failure| {
                failure
                    .hint("choose another port with --publish; `zklab ls` lists the running labs")
            });
    }
    (0..BASE_PORT_ATTEMPTS)
        .filter_map(|round| CLIENT_PORT.checked_add(round * BASE_PORT_STEP))
        .find_map(|base| Some((base, bind_range(base, count).ok()?)))
        .ok_or_else(|| LabError::environment("no free ports on 127.0.0.1 to forward to the nodes"))
}

/// Binds one common port at each of the nodes' own addresses. This is the standard client port,
/// unless a process listens on it at 0.0.0.0.
fn bind_node_addresses(addresses: &[Ipv4Addr]) -> Result<(u16, Vec<StdListener>), LabError> {
    let listen = |port: u16| -> io::Result<Vec<StdListener>> {
        let all = addresses.iter();
        all.map(|address| StdListener::bind((*address, port)))
            .collect()
    };
    (0..BASE_PORT_ATTEMPTS)
        .filter_map(|round| CLIENT_PORT.checked_add(round * BASE_PORT_STEP))
        .find_map(|port| Some((port, listen(port).ok()?)))
        .ok_or_else(|| {
            let first = addresses
                .first()
                .map(ToString::to_string)
                .unwrap_or_default();
            LabError::environment(format!("cannot listen on addresses from {first}"))
                .hint("`zklab doctor` checks the loopback interface")
        })
}

fn bind_range(base: u16, count: usize) -> io::Result<Vec<StdListener>> {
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
struct ForwardRoute {
    namespaces: Arc<NamespaceWorker>,
    target: SocketAddr,
    status: watch::Receiver<PortStatus>,
}

async fn run_accept_loop(listener: TcpListener, route: ForwardRoute) {
    let mut status = route.status.clone();
    loop {
        let accepted = tokio::select! {
            biased;
            accepted = listener.accept() => accepted,
            closed = async { status.wait_for(|now| !now.is_reachable()).await.is_err() } => {
                if closed {
                    return;
                }
                match drop_syns_until_reachable(&listener, &mut status).await {
                    Some(accepted) => Ok(accepted),
                    None => continue,
                }
            }
        };
        let Ok((client, _)) = accepted else {
            // Most likely out of file descriptors. Wait for a connection to close.
            tokio::time::sleep(Duration::from_millis(10)).await;
            continue;
        };
        tokio::spawn(forward_connection(client, route.clone()));
    }
}

/// Makes the kernel ignore connection attempts until the node is reachable again. A listener with a
/// full backlog drops SYNs, so this sets the backlog to 0 and fills it with one connection. Returns
/// the connection of a client that was queued before the filler, if any.
async fn drop_syns_until_reachable(
    listener: &TcpListener,
    status: &mut watch::Receiver<PortStatus>,
) -> Option<(TcpStream, SocketAddr)> {
    // If this fails, connections are established but nothing is forwarded.
    let _ = Backlog::new(0).and_then(|zero| listen_again(listener, zero));
    let mut filler = None;
    let fill = async {
        // This blocks if a client's connection has already filled the backlog.
        if let Ok(address) = listener.local_addr() {
            filler = TcpStream::connect(address).await.ok();
        }
        std::future::pending::<()>().await;
    };
    tokio::select! {
        () = fill => {}
        // This fails only if the network was dropped, which ends all forwarding.
        _ = status.wait_for(PortStatus::is_reachable) => {}
    }
    // If this fails, the backlog just stays small.
    let _ = listen_again(listener, Backlog::MAXCONN);
    let filler_address = filler.as_ref()?.local_addr().ok();
    let queued = tokio::time::timeout(Duration::ZERO, listener.accept()).await;
    let (stream, peer) = queued.ok()?.ok()?;
    (Some(peer) != filler_address).then_some((stream, peer))
}

/// Forwards one connection until both directions are closed.
async fn forward_connection(mut client: TcpStream, route: ForwardRoute) {
    let mut status = route.status;
    wait_until_open(&mut status).await;
    let generation = status.borrow().host_failure_count;
    let redirected_to = status.borrow().redirected_to;
    let port = redirected_to.unwrap_or(route.target.port());
    let connected = match tcp_socket(&route.namespaces, HOST_CLIENTS_ENDPOINT) {
        Ok(socket) => socket.connect((route.target.ip(), port).into()).await,
        Err(error) => Err(error),
    };
    let Ok(mut server) = connected else {
        wait_until_open(&mut status).await;
        return reset_on_close(&client);
    };
    // Setting TCP_NODELAY cannot fail on a connected socket.
    let _ = (client.set_nodelay(true), server.set_nodelay(true));
    let closed_cleanly = {
        let (from_client, to_client) = client.split();
        let (from_server, to_server) = server.split();
        let both = async {
            tokio::try_join!(
                copy_while_open(from_client, to_server, status.clone()),
                copy_while_open(from_server, to_client, status.clone())
            )
        };
        let mut status = status.clone();
        tokio::select! {
            done = both => done.is_ok(),
            // An error means that the network was dropped, which also ends the connection.
            _ = status.wait_for(|now| {
                let is_stale = now.host_failure_count != generation || now.redirected_to != redirected_to;
                now.state == ForwardState::Broken || is_stale && now.state == ForwardState::Open
            }) => false,
        }
    };
    if !closed_cleanly {
        reset_on_close(&client);
        reset_on_close(&server);
    }
}

async fn wait_until_open(status: &mut watch::Receiver<PortStatus>) {
    // This fails only if the network was dropped, which ends all forwarding.
    let _ = status.wait_for(|now| now.state == ForwardState::Open).await;
}

/// Copies one direction of a connection until end of file, pausing while the state is not `Open`.
async fn copy_while_open(
    mut from: impl AsyncRead + Unpin,
    mut to: impl AsyncWrite + Unpin,
    mut status: watch::Receiver<PortStatus>,
) -> io::Result<()> {
    let mut buffer = vec![0; BUFFER_BYTES];
    let generation = status.borrow().host_failure_count;
    loop {
        let read = from.read(&mut buffer).await;
        wait_until_open(&mut status).await;
        if status.borrow().host_failure_count != generation {
            return Err(io::ErrorKind::ConnectionReset.into());
        }
        match read? {
            0 => return to.shutdown().await,
            count => to.write_all(&buffer[..count]).await?,
        }
    }
}

/// Makes the socket send an RST instead of a FIN when it is closed.
fn reset_on_close(stream: &TcpStream) {
    let at_once = nix::libc::linger {
        l_onoff: 1,
        l_linger: 0,
    };
    // If this fails, the peer sees a normal close.
    let _ = setsockopt(stream, sockopt::Linger, &at_once);
}

/// Creates a TCP socket in an endpoint's network namespace.
pub(super) fn tcp_socket(namespaces: &NamespaceWorker, endpoint: usize) -> io::Result<TcpSocket> {
    let fd: OwnedFd = namespaces.run_in(endpoint, || {
        Ok(socket(
            AddressFamily::Inet,
            SockType::Stream,
            SockFlag::SOCK_CLOEXEC | SockFlag::SOCK_NONBLOCK,
            None,
        )?)
    })?;
    Ok(TcpSocket::from_std_stream(std::net::TcpStream::from(fd)))
}
