//! Loopback backend: node `i` of lab `N` has the address 127.0.N.i. It works everywhere without
//! privileges, but supports no network faults.
//!
//! A lab number is reserved by binding an abstract Unix socket named after it. That is atomic, is
//! scoped to the network namespace like the addresses themselves, and is released however the
//! process exits.

use std::io;
use std::net::{IpAddr, Ipv4Addr, SocketAddr, TcpListener};
use std::os::linux::net::SocketAddrExt;
use std::os::unix::net::{SocketAddr as UnixAddr, UnixListener};
use std::sync::Arc;

use tokio::process::{Child, Command};
use zklab_base::error::LabError;
use zklab_base::id::NodeId;

use super::programs::ProgramTable;
use super::{CLIENT_PORT, ELECTION_PORT, NetKind, Network, QUORUM_PORT, port_candidates};

/// Network that uses the loopback addresses 127.0.N.1 and up.
#[derive(Debug)]
pub struct Loopback {
    /// Lab number, the `N` in the addresses.
    lab_number: u8,
    /// The client, quorum and election port.
    ports: [u16; 3],
    programs: Arc<ProgramTable>,
    /// Socket that reserves the lab number.
    _claim: UnixListener,
}

impl Loopback {
    /// Reserves the first lab number whose addresses are free for `nodes`.
    ///
    /// # Errors
    /// Fails if no number is available, and names the first address that is in use.
    pub fn claim(nodes: &[NodeId]) -> Result<Self, LabError> {
        let mut first_conflict = None;
        for number in 1..=254 {
            let Some(claim) = claim_name(&format!("zklab-net-127.0.{number}"))? else {
                continue;
            };

            let ports = [CLIENT_PORT, QUORUM_PORT, ELECTION_PORT].map(|port| {
                // No node has the address that ends in 0, so only a listener on 0.0.0.0 conflicts.
                let is_free =
                    |port: &u16| TcpListener::bind((address(number, NodeId(0)), *port)).is_ok();
                port_candidates(port).find(is_free).unwrap_or(port)
            });

            if let Some(in_use) = find_address_in_use(number, ports, nodes) {
                first_conflict.get_or_insert(in_use);
                continue;
            }
            return Ok(Self {
                lab_number: number,
                ports,
                programs: Arc::default(),
                _claim: claim,
            });
        }

        Err(match first_conflict {
            Some((address, error)) => {
                LabError::environment(format!("no loopback network is free: {address}: {error}"))
                    .hint("`zklab doctor` checks the loopback interface")
            }
            None => LabError::environment("all 254 loopback networks are in use by labs")
                .hint("stop some with `zklab down`; `zklab ls` lists them"),
        })
    }

    /// Returns the lab number, the `N` in 127.0.N.i.
    #[must_use]
    pub fn lab_number(&self) -> u8 {
        self.lab_number
    }
}

/// Reserves a name by binding an abstract Unix socket. Returns `None` if another lab holds it.
pub(super) fn claim_name(name: &str) -> Result<Option<UnixListener>, LabError> {
    let bound = UnixAddr::from_abstract_name(name).and_then(|a| UnixListener::bind_addr(&a));
    match bound {
        Ok(claim) => Ok(Some(claim)),
        Err(error) if error.kind() == io::ErrorKind::AddrInUse => Ok(None),
        Err(error) => Err(LabError::environment(format!(
            "cannot reserve a loopback network: {error}"
        ))),
    }
}

/// Returns the first address of these nodes that cannot be bound, with the error.
fn find_address_in_use(
    number: u8,
    ports: [u16; 3],
    nodes: &[NodeId],
) -> Option<(SocketAddr, io::Error)> {
    nodes
        .iter()
        .flat_map(|node| ports.map(|port| SocketAddr::new(address(number, *node), port)))
        .find_map(|address| TcpListener::bind(address).err().map(|e| (address, e)))
}

fn address(number: u8, node: NodeId) -> IpAddr {
    IpAddr::V4(Ipv4Addr::new(127, 0, number, node.0))
}

impl Network for Loopback {
    fn kind(&self) -> NetKind {
        NetKind::Loopback
    }

    fn address(&self, node: NodeId) -> Ipv4Addr {
        Ipv4Addr::new(127, 0, self.lab_number, node.0)
    }

    fn client_port(&self) -> u16 {
        self.ports[0]
    }

    fn peer_ports(&self) -> (u16, u16) {
        (self.ports[1], self.ports[2])
    }

    fn programs(&self) -> Option<&Arc<ProgramTable>> {
        Some(&self.programs)
    }

    fn spawn(&self, _endpoint: usize, mut command: Command) -> io::Result<Child> {
        command.spawn()
    }

    fn join(&self, node: NodeId) -> Result<(), LabError> {
        match find_address_in_use(self.lab_number, self.ports, &[node]) {
            None => Ok(()),
            Some((address, error)) => Err(LabError::environment(format!(
                "cannot use {address} for {node}: {error}"
            ))
            .hint("stop the process that listens there; nothing was changed")),
        }
    }

    fn leave(&self, _node: NodeId) {}
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn join_fails_if_port_is_in_use() {
        let net = Loopback::claim(&[NodeId(1)]).unwrap();
        net.join(NodeId(2)).unwrap();
        let (_, port) = net.peer_ports();
        let _other = TcpListener::bind((net.address(NodeId(2)), port)).unwrap();
        let failure = net.join(NodeId(2)).unwrap_err();
        assert!(failure.cause.contains(&format!(":{port}")), "{failure}");
    }

    #[test]
    fn two_labs_never_share_a_network() {
        let nodes = [NodeId(1), NodeId(2)];
        let one = Loopback::claim(&nodes).unwrap();
        let two = Loopback::claim(&nodes).unwrap();
        assert_ne!(one.address(NodeId(1)), two.address(NodeId(1)));
    }
}
