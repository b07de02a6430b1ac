//! Networks of a lab: node addresses, and starting processes inside a node's network.
//!
//! Every node has its own IP address, so ports never conflict between labs or nodes. It uses
//! ZooKeeper's standard ports, unless another process has them on all addresses. Higher layers use
//! only the [`Network`] trait and do not depend on the backend.
//!
//! An *endpoint* is a node, an application, or the host's clients as a group. It is identified by
//! an index; nodes come first (see [`matrix`]).

pub mod capture;
mod checksum;
mod device;
pub mod dissect;
pub mod emulator;
mod forwarder;
pub(crate) mod gate;
pub mod link;
mod loopback;
pub mod matrix;
mod namespace;
mod namespaced;
pub mod open_sockets;
pub mod pcapng;
pub mod port_forward;
pub mod programs;
pub mod proxy;
mod rtnetlink;
mod sock_diag;
mod system;
mod tcp_state;
pub mod waits;

use std::io;
use std::net::{Ipv4Addr, SocketAddr};
use std::str::FromStr;
use std::sync::Arc;

use serde::{Deserialize, Serialize};
use tokio::net::TcpSocket;
use tokio::process::{Child, Command};
use zklab_base::error::{LabError, closest_match};
use zklab_base::id::NodeId;

use self::emulator::Emulator;
use self::link::LinkFaults;
pub use self::loopback::Loopback;
pub use self::namespace::{enter_user_namespace, is_in_own_user_namespace, needs_user_namespace};
pub use self::namespaced::{NamespacePaths, NamespacedNetwork};
pub use self::port_forward::ForwardState;
use self::port_forward::PortForwarder;
use self::programs::ProgramTable;
pub use self::system::mount_own_proc;

/// Port on which servers accept clients.
pub(crate) const CLIENT_PORT: u16 = 2181;
/// Port on which the leader accepts learners.
pub(crate) const QUORUM_PORT: u16 = 2888;
/// Port on which servers exchange votes.
pub(crate) const ELECTION_PORT: u16 = 3888;

/// Distance between the ports that are tried in place of one that is in use.
const PORT_STEP: usize = 100;

/// Returns `preferred`, and then the ports to try in its place.
fn port_candidates(preferred: u16) -> impl Iterator<Item = u16> {
    (preferred..=u16::MAX).step_by(PORT_STEP)
}

/// Network backend of a lab.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum NetKind {
    /// Addresses 127.0.N.i on the host's loopback interface.
    Loopback,
    /// A network namespace per node, with a TUN device and emulated links.
    Tun,
    /// Like `Tun`, but with veth pairs and packet sockets, which need no device file.
    Packet,
    /// Selects the first of tun, packet, proxy and loopback that works on this host.
    Auto,
    /// Loopback addresses, with the TCP connections carried over emulated links.
    Proxy,
}

impl NetKind {
    /// Returns true if the backend uses network namespaces.
    #[must_use]
    pub fn has_namespaces(self) -> bool {
        matches!(self, Self::Tun | Self::Packet)
    }

    /// Returns what this backend means for the user, as one line.
    pub fn description(self) -> &'static str {
        match self {
            Self::Tun | Self::Packet => "a network namespace per node; all network faults work",
            Self::Proxy => "no namespaces; all network faults work except corruption",
            Self::Loopback => "direct connections; network faults are unavailable",
            Self::Auto => "the best network that the host allows",
        }
    }

    /// Checks that the links of this backend can imitate these faults.
    pub fn check_faults(self, faults: &LinkFaults) -> Result<(), LabError> {
        if self == Self::Proxy && faults.corrupt > 0.0 {
            return Err(LabError::environment(
                "corrupting packets needs network namespaces, because the proxy network carries \
                 byte streams",
            )
            .hint(
                "use loss, since TCP discards a corrupt packet; `zklab doctor` checks namespaces",
            ));
        }
        Ok(())
    }

    /// Returns the backends to try for this selection, in order of preference.
    #[must_use]
    pub fn backends_to_try(self) -> &'static [Self] {
        match self {
            Self::Auto => &[Self::Tun, Self::Packet, Self::Proxy, Self::Loopback],
            Self::Tun => &[Self::Tun],
            Self::Packet => &[Self::Packet],
            Self::Proxy => &[Self::Proxy],
            Self::Loopback => &[Self::Loopback],
        }
    }
}

impl FromStr for NetKind {
    type Err = String;

    fn from_str(name: &str) -> Result<Self, String> {
        let all = [
            Self::Auto,
            Self::Tun,
            Self::Packet,
            Self::Proxy,
            Self::Loopback,
        ];
        let found = all.into_iter().find(|kind| kind.to_string() == name);
        found.ok_or_else(|| {
            let guess = closest_match(name, ["auto", "tun", "packet", "proxy", "loopback"])
                .map(|near| format!("; did you mean {near}?"))
                .unwrap_or_default();
            format!(
                "unknown network type {name:?} (expected auto, tun, packet, proxy or \
                 loopback){guess}"
            )
        })
    }
}

impl std::fmt::Display for NetKind {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        match self {
            Self::Loopback => f.write_str("loopback"),
            Self::Tun => f.write_str("tun"),
            Self::Packet => f.write_str("packet"),
            Self::Proxy => f.write_str("proxy"),
            Self::Auto => f.write_str("auto"),
        }
    }
}

/// Network of one lab. Dropping it releases all of its resources.
pub trait Network: Send + Sync {
    /// Returns the backend in use.
    fn kind(&self) -> NetKind;

    /// Returns the address at which the other nodes reach `node`.
    fn address(&self, node: NodeId) -> Ipv4Addr;

    /// Returns the port on which the nodes serve clients.
    fn client_port(&self) -> u16 {
        self.port_forwarder()
            .map_or(CLIENT_PORT, PortForwarder::client_port)
    }

    /// Returns the quorum port and the election port of the nodes.
    fn peer_ports(&self) -> (u16, u16) {
        (QUORUM_PORT, ELECTION_PORT)
    }

    /// Returns the address at which a client on this host reaches `node`.
    fn client(&self, node: NodeId) -> SocketAddr {
        let forwarder = self.port_forwarder();
        let chosen = forwarder.and_then(|ports| ports.user_chosen_address(node.index()));
        chosen.unwrap_or_else(|| (self.address(node), self.client_port()).into())
    }

    /// Returns an address at which any program of `endpoint` reaches `to` over its own link.
    ///
    /// # Errors
    /// Fails if a port cannot be opened.
    fn route(&self, _endpoint: usize, to: SocketAddr) -> io::Result<SocketAddr> {
        Ok(to)
    }

    /// Returns the address on which to listen for the connections that cross a link to `address`,
    /// which is in use on the host.
    fn address_behind_links(&self, address: SocketAddr) -> SocketAddr {
        address
    }

    /// Returns the table of the user's programs, if they share the host's network.
    fn programs(&self) -> Option<&Arc<ProgramTable>> {
        None
    }

    /// Makes the ports on which an application now listens reachable from the host, if they are not
    /// anyway. Returns the errors that are new. Must be called inside a tokio runtime.
    fn forward_app_ports(&self, _endpoint: usize) -> Vec<String> {
        Vec::new()
    }

    /// Returns the environment variables that make a process a part of `endpoint`.
    fn environment(&self, _endpoint: usize) -> Vec<(String, String)> {
        Vec::new()
    }

    /// Returns the fixed addresses on the host that only the lab may use, as patterns.
    fn internal_addresses(&self) -> Vec<String> {
        Vec::new()
    }

    /// Returns the forwarder of the host's ports, if clients do not reach the servers directly.
    fn port_forwarder(&self) -> Option<&PortForwarder> {
        None
    }

    /// Sets whether the server of `node` is running. If it is not, the node refuses connections.
    fn set_running(&self, node: NodeId, is_running: bool) {
        if let Some(forwarder) = self.port_forwarder() {
            forwarder.set_running(node.index(), is_running);
        }
    }

    /// Prepares a connection to `node` that bypasses all network faults, for the lab's own probes.
    ///
    /// # Errors
    /// Fails if the socket cannot be created.
    fn direct_socket(&self, node: NodeId) -> io::Result<UnconnectedSocket> {
        Ok(UnconnectedSocket {
            socket: TcpSocket::new_v4()?,
            to: self.client(node),
        })
    }

    /// Starts `command` in the network of the given endpoint.
    ///
    /// # Errors
    /// Fails if the network cannot be entered or the process cannot be started.
    fn spawn(&self, endpoint: usize, command: Command) -> io::Result<Child>;

    /// Like [`Self::spawn`], for a program of the user. It finds its own processes in `/proc`, and
    /// its connections count as those of the endpoint.
    ///
    /// # Errors
    /// Fails if the network cannot be entered or the process cannot be started.
    fn spawn_program(&self, endpoint: usize, mut command: Command) -> io::Result<Child> {
        command.envs([ProgramTable::marker(endpoint)]);
        let child = self.spawn(endpoint, command)?;
        if let Some((programs, pid)) = self.programs().zip(child.id()) {
            programs.register(pid, endpoint);
        }
        Ok(child)
    }

    /// Returns true if the kernel kills all processes of this network when the supervisor exits.
    fn ends_processes(&self) -> bool {
        false
    }

    /// Returns the link emulator, if this backend supports network faults.
    fn links(&self) -> Option<&Emulator> {
        None
    }

    /// Adds a node, with fault-free links. Must be called inside a tokio runtime.
    ///
    /// # Errors
    /// Fails, without changing anything, if the node's address or namespace cannot be set up.
    fn join(&self, node: NodeId) -> Result<(), LabError>;

    /// Removes a node and releases its resources. Its processes must have exited.
    fn leave(&self, node: NodeId);

    /// Adds an endpoint that is not a server, with fault-free links to all nodes. Does nothing on a
    /// backend without links.
    ///
    /// # Errors
    /// Fails if the endpoint's namespace cannot be created.
    fn admit(&self, _endpoint: usize) -> Result<(), LabError> {
        Ok(())
    }

    /// Returns the address of an endpoint that is not a server, if it has its own.
    fn endpoint_address(&self, _endpoint: usize) -> Option<Ipv4Addr> {
        None
    }

    /// Sets how connections from the host to `node` are forwarded, on backends that forward ports.
    fn set_gate(&self, node: NodeId, gate: ForwardState) {
        if let Some(forwarder) = self.port_forwarder() {
            forwarder.set_state(node.index(), gate);
        }
    }

    /// Forwards connections from the host to another port of `node`, and resets the existing ones.
    fn redirect_forwarded_ports(&self, node: NodeId, port: u16) {
        if let Some(forwarder) = self.port_forwarder() {
            forwarder.redirect(node.index(), port);
        }
    }

    /// Sets whether the link between outside clients and `node` delivers no packets, in which case
    /// connection attempts from the host get no response.
    fn set_client_link_cut(&self, node: NodeId, is_cut: bool) {
        if let Some(forwarder) = self.port_forwarder() {
            forwarder.set_link_cut(node.index(), is_cut);
        }
    }

    /// Destroys the TCP connections of `node`, as a host failure would. Does nothing on a backend
    /// without links.
    ///
    /// # Errors
    /// Fails if the kernel cannot destroy the sockets.
    fn forget(&self, _node: NodeId) -> io::Result<()> {
        Ok(())
    }

    /// Returns the paths of an endpoint's namespaces, if it has any.
    fn namespace_paths(&self, _endpoint: usize) -> Option<NamespacePaths> {
        None
    }
}

impl std::fmt::Debug for dyn Network + '_ {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "{} network", self.kind())
    }
}

/// Unconnected socket together with the server address to connect it to.
#[derive(Debug)]
pub struct UnconnectedSocket {
    /// The socket, created in the appropriate network namespace.
    pub socket: TcpSocket,
    /// Address of the server.
    pub to: SocketAddr,
}
