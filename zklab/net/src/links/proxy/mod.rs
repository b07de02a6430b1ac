//! Network backend that needs no privilege: the lab carries the nodes' TCP connections itself.
//!
//! ```text
//! n1 ──connect──► route n1>n2 ──► segments ──► emulator ──► bytes ──connect──► n2
//! ```
//!
//! Nodes have the same addresses and configuration as with namespaces. All servers must share one
//! member list for `reconfig`, so the list cannot name a proxy port per pair of servers. Instead, a
//! process asks the lab which address to use whenever it binds or connects (`routes`). zkd does
//! that itself, because it may be linked statically, and other programs do it through a preloaded
//! library (`preload`).
//!
//! The streams cross the emulator as TCP segments (`carrier`), so link faults, message rules,
//! counters and captures work as with namespaces.
//!
//! Invariant: the lab holds each node's client address. A server that bypasses the lookup therefore
//! fails to start, instead of running without faults.

mod carrier;
mod connection;
mod frame;
#[cfg(clippy)]
mod preload;
mod routes;
#[cfg(test)]
mod tests;

use std::fs::File;
use std::io::{self, Write};
use std::net::{Ipv4Addr, SocketAddr, SocketAddrV4};
use std::os::fd::AsRawFd;
use std::sync::Arc;

use nix::sys::memfd::{MFdFlags, memfd_create};
use tokio::net::TcpSocket;
use tokio::process::{Child, Command};
use zklab_base::error::{ErrorContext, LabError};
use zklab_base::id::NodeId;

pub(super) use self::carrier::StreamCarrier;
use self::routes::{Routes, has_listener, server_ip};
use super::emulator::Emulator;
use super::matrix::HOST_CLIENTS_ENDPOINT;
use super::namespaced::SubnetClaim;
use super::port_forward::{PortForwarder, PortRequest};
use super::programs::ProgramTable;
use super::{ELECTION_PORT, NetKind, Network, QUORUM_PORT, UnconnectedSocket, port_candidates};

/// Environment variable with the UDP port at which a process looks up addresses.
pub const LOOKUP_PORT_VAR: &str = "ZKLAB_PROXY_PORT";
const PRELOAD_VAR: &str = "LD_PRELOAD";
/// Repeats the library's `__asan_default_options` for a program that defines that function itself.
const ASAN_OPTIONS: (&str, &str) = ("ASAN_OPTIONS", "verify_asan_link_order=0");
const PRELOAD_LIBRARY: &[u8] = include_bytes!(concat!(env!("OUT_DIR"), "/libpreload.so"));

/// Network of nodes on the host's loopback interface, whose connections cross an [`Emulator`].
#[derive(Debug)]
pub struct ProxyNetwork {
    port_forwarder: PortForwarder,
    emulator: Emulator,
    routes: Arc<Routes>,
    programs: Arc<ProgramTable>,
    /// The preloaded library. It is in memory, because temporary directories may forbid execution.
    library: File,
    subnet: SubnetClaim,
}

impl ProxyNetwork {
    /// Creates the network, with fault-free links. Must be called inside a tokio runtime.
    pub fn create(nodes: &[NodeId], ports: &PortRequest, seed: u64) -> Result<Self, LabError> {
        let context = || "cannot start the proxy".to_owned();
        let subnet = SubnetClaim::claim()?;
        let routes = Arc::new(Routes::new().doing(context)?);

        let memfd = memfd_create("zklab-preload", MFdFlags::MFD_CLOEXEC).doing(context)?;
        let mut library = File::from(memfd);
        library.write_all(PRELOAD_LIBRARY).doing(context)?;

        let addresses = Vec::from_iter(nodes.iter().map(|node| subnet.address(node.index())));
        let client_routes = Arc::clone(&routes);
        let dial = move |from, to| unconnected(client_routes.route(from, to)?);
        let programs = Arc::<ProgramTable>::default();
        let waits = Arc::default();
        let port_forwarder = PortForwarder::start(
            ports,
            &addresses,
            Arc::new(dial),
            Some(Arc::clone(&programs)),
            Arc::clone(&waits),
        )?;

        for port in port_forwarder.node_ports() {
            routes.move_port(port.inside, port.host);
        }
        for port in [QUORUM_PORT, ELECTION_PORT] {
            let first_ip = server_ip(subnet.address(0));
            let is_free =
                |port: &u16| matches!(has_listener(SocketAddrV4::new(first_ip, *port)), Ok(false));
            let real_port = port_candidates(port).find(is_free).unwrap_or(port);
            routes.move_port(port, real_port);
        }

        let carrier = StreamCarrier::new(Arc::clone(&routes));
        let net = Self {
            port_forwarder,
            emulator: Emulator::start(Vec::new(), &[], Some(carrier), waits, seed)?,
            routes,
            programs,
            library,
            subnet,
        };

        let endpoints = nodes.iter().map(|node| node.index());
        for endpoint in endpoints.chain([HOST_CLIENTS_ENDPOINT]) {
            net.admit(endpoint)?;
        }
        Ok(net)
    }
}

fn unconnected(to: SocketAddrV4) -> io::Result<UnconnectedSocket> {
    Ok(UnconnectedSocket {
        socket: TcpSocket::new_v4()?,
        to: to.into(),
    })
}

/// Adds the variables of [`Network::environment`] to a command, and keeps the user's preloaded
/// libraries and sanitizer options.
pub fn extend_environment(command: &mut std::process::Command, variables: &[(String, String)]) {
    for (name, value) in variables {
        let own = command
            .get_envs()
            .find(|(other, _)| *other == name.as_str());
        let old = own.map_or_else(|| std::env::var_os(name), |(_, old)| old.map(Into::into));
        let is_list = [PRELOAD_VAR, ASAN_OPTIONS.0].contains(&name.as_str());
        let mut joined = old.filter(|_| is_list).unwrap_or_default();
        if !joined.is_empty() {
            joined.push(":");
        }
        joined.push(value);
        command.env(name, joined);
    }
}

impl Network for ProxyNetwork {
    fn kind(&self) -> NetKind {
        NetKind::Proxy
    }

    fn address(&self, node: NodeId) -> Ipv4Addr {
        self.subnet.address(node.index())
    }

    fn direct_socket(&self, node: NodeId) -> io::Result<UnconnectedSocket> {
        let address = SocketAddrV4::new(self.address(node), self.client_port());
        unconnected(self.routes.server_address(address))
    }

    fn spawn(&self, endpoint: usize, mut command: Command) -> io::Result<Child> {
        extend_environment(command.as_std_mut(), &self.environment(endpoint));
        command.spawn()
    }

    fn environment(&self, endpoint: usize) -> Vec<(String, String)> {
        let library = format!(
            "/proc/{}/fd/{}",
            std::process::id(),
            self.library.as_raw_fd()
        );
        let port = self.routes.lookup_port(endpoint).unwrap_or_default();
        vec![
            (PRELOAD_VAR.to_owned(), library),
            (ASAN_OPTIONS.0.to_owned(), ASAN_OPTIONS.1.to_owned()),
            (LOOKUP_PORT_VAR.to_owned(), port.to_string()),
        ]
    }

    fn route(&self, endpoint: usize, to: SocketAddr) -> io::Result<SocketAddr> {
        match to {
            SocketAddr::V4(to) => self.routes.route(endpoint, to).map(Into::into),
            SocketAddr::V6(_) => Ok(to),
        }
    }

    fn address_behind_links(&self, address: SocketAddr) -> SocketAddr {
        match address {
            SocketAddr::V4(address) => self.routes.move_address(address).into(),
            SocketAddr::V6(_) => address,
        }
    }

    fn programs(&self) -> Option<&Arc<ProgramTable>> {
        Some(&self.programs)
    }

    fn internal_addresses(&self) -> Vec<String> {
        let [first, second, lab, _] = server_ip(self.subnet.address(0)).octets();
        let pattern = |port| format!("{first}.{second}.{lab}.*:{port}");
        self.routes.real_ports().into_iter().map(pattern).collect()
    }

    fn links(&self) -> Option<&Emulator> {
        Some(&self.emulator)
    }

    fn port_forwarder(&self) -> Option<&PortForwarder> {
        Some(&self.port_forwarder)
    }

    fn join(&self, node: NodeId) -> Result<(), LabError> {
        self.port_forwarder.join(node.index(), self.address(node))?;
        self.admit(node.index())
            .inspect_err(|_| self.port_forwarder.leave(node.index()))
    }

    fn leave(&self, node: NodeId) {
        self.port_forwarder.leave(node.index());
        drop(self.emulator.leave(node.index()));
    }

    fn admit(&self, endpoint: usize) -> Result<(), LabError> {
        let address = self.subnet.address(endpoint);
        let joined = self.routes.join(endpoint, address);
        joined.doing(|| format!("cannot add {address} to the proxy"))?;
        // No need to wait: the change takes effect before the endpoint sends anything.
        drop(self.emulator.join(endpoint, None, address));
        Ok(())
    }

    fn endpoint_address(&self, endpoint: usize) -> Option<Ipv4Addr> {
        Some(self.subnet.address(endpoint))
    }

    fn set_running(&self, node: NodeId, is_running: bool) {
        self.routes.set_running(node.index(), is_running);
        self.port_forwarder.set_running(node.index(), is_running);
    }

    fn forget(&self, node: NodeId) -> io::Result<()> {
        self.emulator.discard_proxied_connections(node.index());
        Ok(())
    }
}
