//! Forwards ports on the host's loopback interface to the nodes, so that applications need not
//! enter a namespace.
//!
//! Each node's ports are reachable at the node's own address. Its client port is also at
//! 127.0.0.1:2181 for n1, 2182 for n2, and so on.
//!
//! The inner connection originates from the endpoint that all host clients share
//! (`HOST_CLIENTS_ENDPOINT`), or from that of the program that connected, and passes through the
//! emulator, so link faults apply to it. Each node also has a [`ForwardState`], which can block
//! both directions entirely, including the close.
//! While the node is unreachable in either way, connection attempts get no response. While its
//! server is not running, they are refused.

pub(super) mod apps;

use std::collections::BTreeMap;
use std::net::{Ipv4Addr, SocketAddr, SocketAddrV4};
use std::sync::{Arc, Mutex, MutexGuard};
use std::{fmt, io};

use nix::sys::socket::{setsockopt, sockopt};
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt};
use tokio::net::TcpStream;
use tokio::sync::watch;
use tokio::task::JoinHandle;
use zklab_base::error::{ErrorContext, LabError};
use zklab_base::id::NodeId;

use super::gate::{GateState, GatedListener};
use super::matrix::HOST_CLIENTS_ENDPOINT;
use super::programs::ProgramTable;
use super::waits::{OwnerSearch, WaitMeter};
use super::{CLIENT_PORT, UnconnectedSocket, port_candidates};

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
pub struct PortStatus {
    state: ForwardState,
    /// Whether the node's server has exited.
    is_down: bool,
    host_failure_count: u32,
    /// Whether the emulated link between the host's clients and the node delivers no packets.
    is_link_cut: bool,
    /// The node's port that receives the connections instead of its client port.
    redirected_to: Option<u16>,
}

impl PortStatus {
    /// Returns how the node responds to connection attempts from the host.
    pub(crate) fn gate_on_host(&self) -> GateState {
        let is_reachable = self.state == ForwardState::Open && !self.is_link_cut;
        GateState::of(is_reachable, !self.is_down)
    }

    /// Returns how the node responds to connection attempts that have already crossed a link.
    pub(crate) fn gate_behind_links(&self) -> GateState {
        GateState::of(true, !self.is_down)
    }
}

/// The ports to forward, besides the client port at each node's address.
#[derive(Clone, Debug, Default)]
pub struct PortRequest {
    /// The ports on 127.0.0.1.
    pub localhost: LocalhostPorts,
    /// Names and numbers of further ports that every server opens.
    pub others: Vec<(&'static str, u16)>,
}

/// Choice of the consecutive client ports on 127.0.0.1.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum LocalhostPorts {
    /// No ports are opened there.
    None,
    /// The first free range, from 2181 on.
    #[default]
    FirstFree,
    /// The range that starts at this port.
    From(u16),
}

/// Port that every node has at its own address.
#[derive(Clone, Copy, Debug)]
pub struct NodePort {
    /// Purpose of the port, such as `admin`.
    pub name: &'static str,
    /// The port in the server's configuration.
    pub(crate) inside: u16,
    /// The port on the host. It differs if another process has `inside` on all addresses.
    pub host: u16,
}

/// Function that prepares a connection from an endpoint to an address inside the lab.
type Dialer = Arc<dyn Fn(usize, SocketAddrV4) -> io::Result<UnconnectedSocket> + Send + Sync>;

/// Forwards host ports to the nodes of a lab.
pub struct PortForwarder {
    /// Port of n1 on 127.0.0.1.
    base_port: Option<u16>,
    /// True if the user chose `base_port`.
    is_base_port_user_chosen: bool,
    /// The client port comes first.
    node_ports: Vec<NodePort>,
    dial: Dialer,
    /// The programs that run on the host, but belong to another endpoint.
    programs: Option<Arc<ProgramTable>>,
    waits: Arc<WaitMeter>,
    /// By node index.
    nodes: Mutex<BTreeMap<usize, ForwardedNode>>,
}

impl fmt::Debug for PortForwarder {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "forwarder of {:?}", self.node_ports)
    }
}

/// Accept tasks and forwarding state of one node.
#[derive(Debug, Default)]
struct ForwardedNode {
    status: watch::Sender<PortStatus>,
    localhost: Option<SocketAddr>,
    tasks: Vec<JoinHandle<()>>,
}

impl Drop for ForwardedNode {
    fn drop(&mut self) {
        self.tasks.iter().for_each(JoinHandle::abort);
    }
}

impl PortForwarder {
    /// Starts forwarding to each address. Must be called inside a tokio runtime.
    ///
    /// # Errors
    /// Fails if a requested port is in use or no free range exists.
    pub(super) fn start(
        request: &PortRequest,
        addresses: &[Ipv4Addr],
        dial: Dialer,
        programs: Option<Arc<ProgramTable>>,
        waits: Arc<WaitMeter>,
    ) -> Result<Self, LabError> {
        let localhost = bind_localhost(request.localhost, addresses.len())?;
        let mut forwarder = Self {
            base_port: localhost.first().map(|first| first.address().port()),
            is_base_port_user_chosen: matches!(request.localhost, LocalhostPorts::From(_)),
            node_ports: Vec::new(),
            dial,
            programs,
            waits,
            nodes: Mutex::default(),
        };

        // The configured ports come first, so that the search for the client port avoids them.
        let mut listeners = Vec::new();
        for &(name, inside) in &request.others {
            let (host, bound) = bind_node_addresses(addresses, inside)?;
            forwarder.node_ports.push(NodePort { name, inside, host });
            listeners.push((inside, bound));
        }

        let (client_port, bound) = bind_node_addresses(addresses, CLIENT_PORT)?;
        let client = NodePort {
            name: "client",
            inside: client_port,
            host: client_port,
        };
        forwarder.node_ports.insert(0, client);
        listeners.push((client_port, bound));
        listeners.push((client_port, localhost));

        for (port, bound) in listeners {
            for (index, listener) in bound.into_iter().enumerate() {
                forwarder.forward(index, listener, SocketAddrV4::new(addresses[index], port));
            }
        }
        Ok(forwarder)
    }

    /// Starts forwarding to an additional node. Its port on 127.0.0.1 is left out if it is in use,
    /// unless the user chose those ports.
    ///
    /// # Errors
    /// Fails, without changing anything, if a port is in use.
    pub(super) fn join(&self, index: usize, node_ip: Ipv4Addr) -> Result<(), LabError> {
        // Bind every port before forwarding any, so that a failure changes nothing.
        let mut listeners = Vec::new();
        for port in &self.node_ports {
            let listener = GatedListener::bind((node_ip, port.host).into())
                .doing(|| format!("cannot forward {node_ip}:{} to the new node", port.host))
                .map_err(|failure| failure.hint("stop the process that listens there"))?;
            listeners.push((port.inside, listener));
        }

        if let Some(base) = self.base_port {
            let port = usize::from(base) + index;
            match bind_localhost_port(port) {
                Ok(listener) => listeners.push((self.client_port(), listener)),
                Err(error) if self.is_base_port_user_chosen => {
                    let text = format!("cannot forward 127.0.0.1:{port} to the new node: {error}");
                    return Err(LabError::environment(text)
                        .hint("free that port, or start the lab with another --publish port"));
                }
                Err(_) => {}
            }
        }

        for (port, listener) in listeners {
            self.forward(index, listener, SocketAddrV4::new(node_ip, port));
        }
        Ok(())
    }

    /// Starts the task that forwards the connections of a listener to an address inside the lab.
    fn forward(&self, index: usize, listener: GatedListener, target: SocketAddrV4) {
        let mut nodes = self.nodes();
        let node = nodes.entry(index).or_default();
        if listener.address().ip() == Ipv4Addr::LOCALHOST {
            node.localhost = Some(listener.address());
        }
        let route = ForwardRoute {
            dial: Arc::clone(&self.dial),
            programs: self.programs.clone(),
            server: Some((NodeId::from_index(index), Arc::clone(&self.waits))),
            target,
            is_client_port: target.port() == self.client_port(),
            status: node.status.subscribe(),
        };
        node.tasks.push(route.serve(listener));
    }

    /// Stops forwarding to a node.
    pub(super) fn leave(&self, index: usize) {
        self.nodes().remove(&index);
    }

    /// Sets the forwarding state of a node.
    pub(super) fn set_state(&self, index: usize, state: ForwardState) {
        self.change_status(index, |now| {
            now.host_failure_count += u32::from(now.state != state && state == ForwardState::Gone);
            now.state = state;
        });
    }

    /// Sets whether the link between the host's clients and a node delivers no packets.
    pub(super) fn set_link_cut(&self, index: usize, is_cut: bool) {
        self.change_status(index, |now| now.is_link_cut = is_cut);
    }

    /// Sets whether the server of a node is running.
    pub(super) fn set_running(&self, index: usize, is_running: bool) {
        self.change_status(index, |now| now.is_down = !is_running);
    }

    /// Forwards new client connections to another port of a node, and resets the existing ones.
    pub(super) fn redirect(&self, index: usize, to: u16) {
        self.change_status(index, |now| now.redirected_to = Some(to));
    }

    fn change_status(&self, index: usize, change: impl FnOnce(&mut PortStatus)) {
        if let Some(node) = self.nodes().get(&index) {
            node.status.send_if_modified(|now| {
                let before = *now;
                change(now);
                *now != before
            });
        }
    }

    /// Returns a receiver of the node's status, for other ports that stand for the node.
    pub fn watch_status(&self, index: usize) -> Option<watch::Receiver<PortStatus>> {
        Some(self.nodes().get(&index)?.status.subscribe())
    }

    /// Returns the ports at the nodes' own addresses, the client port first.
    pub fn node_ports(&self) -> &[NodePort] {
        &self.node_ports
    }

    /// Returns the client port at the nodes' own addresses.
    pub(super) fn client_port(&self) -> u16 {
        self.node_ports[0].host
    }

    /// Returns the node's address on 127.0.0.1, if it has one.
    pub fn localhost_address(&self, index: usize) -> Option<SocketAddr> {
        self.nodes().get(&index)?.localhost
    }

    /// Returns the node's address on 127.0.0.1, if the user chose the base port.
    pub(super) fn user_chosen_address(&self, index: usize) -> Option<SocketAddr> {
        self.localhost_address(index)
            .filter(|_| self.is_base_port_user_chosen)
    }

    fn nodes(&self) -> MutexGuard<'_, BTreeMap<usize, ForwardedNode>> {
        self.nodes
            .lock()
            .expect("the forwarded ports lock is not poisoned")
    }
}

/// Binds `count` consecutive ports on 127.0.0.1.
fn bind_localhost(ports: LocalhostPorts, count: usize) -> Result<Vec<GatedListener>, LabError> {
    let bind_range = |base: u16| -> io::Result<Vec<GatedListener>> {
        (usize::from(base)..)
            .take(count)
            .map(bind_localhost_port)
            .collect()
    };
    match ports {
        LocalhostPorts::None => Ok(Vec::new()),
        LocalhostPorts::From(base) => bind_range(base)
            .doing(|| format!("cannot forward {count} ports starting at 127.0.0.1:{base}"))
            .map_err(|failure| {
                failure
                    .hint("choose another port with --publish; `zklab ls` lists the running labs")
            }),
        LocalhostPorts::FirstFree => port_candidates(CLIENT_PORT)
            .find_map(|base| bind_range(base).ok())
            .ok_or_else(|| {
                LabError::environment("no free ports on 127.0.0.1 to forward to the nodes")
            }),
    }
}

fn bind_localhost_port(port: usize) -> io::Result<GatedListener> {
    let port = u16::try_from(port).map_err(|_| io::Error::other("the port is above 65535"))?;
    GatedListener::bind((Ipv4Addr::LOCALHOST, port).into())
}

/// Binds one common port at each of the nodes' own addresses. This is `preferred`, unless a process
/// listens on it at 0.0.0.0.
fn bind_node_addresses(
    addresses: &[Ipv4Addr],
    preferred: u16,
) -> Result<(u16, Vec<GatedListener>), LabError> {
    let listen = |port: u16| -> io::Result<Vec<GatedListener>> {
        let all = addresses.iter();
        all.map(|address| GatedListener::bind((*address, port).into()))
            .collect()
    };
    port_candidates(preferred)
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

/// Everything that is needed to forward a connection to one port of a node.
#[derive(Clone)]
struct ForwardRoute {
    dial: Dialer,
    programs: Option<Arc<ProgramTable>>,
    /// The server that has the port, and the meter of its clients' waits.
    server: Option<(NodeId, Arc<WaitMeter>)>,
    target: SocketAddrV4,
    is_client_port: bool,
    status: watch::Receiver<PortStatus>,
}

impl ForwardRoute {
    /// Starts the task that forwards the connections of a listener.
    fn serve(self, listener: GatedListener) -> JoinHandle<()> {
        let status = self.status.clone();
        let forward = move |client| drop(tokio::spawn(forward_connection(client, self.clone())));
        tokio::spawn(listener.serve(status, PortStatus::gate_on_host, forward))
    }
}

/// Forwards one connection until both directions are closed.
async fn forward_connection(mut client: TcpStream, route: ForwardRoute) {
    let from = match &route.programs {
        Some(programs) => programs.endpoint_of(&client).await,
        None => None,
    };

    // The emulator measures the connections of the lab's applications.
    let server = route.server.as_ref().filter(|_| from.is_none());
    let metered = server.and_then(|(node, waits)| waits.open_on_host(&client, *node));
    let from = from.unwrap_or(HOST_CLIENTS_ENDPOINT);

    let mut status = route.status;
    wait_until_open(&mut status).await;
    let host_failures = status.borrow().host_failure_count;
    let redirect_of = |now: &PortStatus| now.redirected_to.filter(|_| route.is_client_port);
    let redirected_to = redirect_of(&status.borrow());

    let port = redirected_to.unwrap_or(route.target.port());
    let connected = match (route.dial)(from, SocketAddrV4::new(*route.target.ip(), port)) {
        Ok(dial) => dial.socket.connect(dial.to).await,
        Err(error) => Err(error),
    };
    let Ok(mut server) = connected else {
        wait_until_open(&mut status).await;
        return reset_on_close(&client);
    };
    // Setting TCP_NODELAY cannot fail on a connected socket.
    let _ = (client.set_nodelay(true), server.set_nodelay(true));

    // A connection from before a host failure or a redirection is reset once the port is open.
    let must_reset = |now: &PortStatus| {
        let is_stale = now.host_failure_count != host_failures || redirect_of(now) != redirected_to;
        now.state == ForwardState::Broken || (is_stale && now.state == ForwardState::Open)
    };
    let on_sent = |bytes: &[u8]| {
        let metered = metered.as_ref()?;
        if bytes.is_empty() {
            metered.on_client_closed();
            return None;
        }
        metered.on_sent(bytes)
    };
    let on_received = |bytes: &[u8]| match &metered {
        Some(metered) if bytes.is_empty() => metered.on_server_closed(),
        Some(metered) => metered.on_received(bytes),
        None => {}
    };

    let closed_cleanly = {
        let (from_client, to_client) = client.split();
        let (from_server, to_server) = server.split();
        let both = async {
            tokio::try_join!(
                copy_while_open(from_client, to_server, status.clone(), on_sent, |_| {}),
                copy_while_open(
                    from_server,
                    to_client,
                    status.clone(),
                    |_| None,
                    on_received
                )
            )
        };
        let mut status = status.clone();
        tokio::select! {
            done = both => done.is_ok(),
            // An error means that the network was dropped, which also ends the connection.
            _ = status.wait_for(must_reset) => false,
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
/// `on_read` gets the bytes before that pause, and `on_passed` after it. No bytes stand for the end.
async fn copy_while_open(
    mut from: impl AsyncRead + Unpin,
    mut to: impl AsyncWrite + Unpin,
    mut status: watch::Receiver<PortStatus>,
    on_read: impl Fn(&[u8]) -> Option<OwnerSearch>,
    on_passed: impl Fn(&[u8]),
) -> io::Result<()> {
    let mut buffer = vec![0; BUFFER_BYTES];
    let generation = status.borrow().host_failure_count;
    let mut end = None;
    loop {
        // Keep reading during a pause, to notice when the sender gives up.
        let mut filled = 0;
        loop {
            let is_due = filled > 0 || end.is_some();
            let can_read = filled < BUFFER_BYTES && end.is_none();
            let read = tokio::select! {
                biased;
                () = wait_until_open(&mut status), if is_due => break,
                read = from.read(&mut buffer[filled..]), if can_read => read,
            };

            let count = *read.as_ref().unwrap_or(&0);
            if let Some(search) = on_read(&buffer[filled..filled + count]) {
                search.wait().await;
            }
            filled += count;
            if count == 0 {
                end = Some(read);
            }
        }

        if status.borrow().host_failure_count != generation {
            return Err(io::ErrorKind::ConnectionReset.into());
        }
        on_passed(&buffer[..filled]);
        if filled > 0 {
            to.write_all(&buffer[..filled]).await?;
        } else if let Some(end) = end {
            end?;
            return to.shutdown().await;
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
