//! Network backend with a namespace per node, addresses 127.77.LAB.NODE, and links that support
//! faults.
//!
//! These are loopback addresses, and the host forwards the same ones on its own loopback interface.
//! An address therefore identifies the same node inside the lab, outside it, and in
//! `/zookeeper/config`, which some clients follow. No packet to it can leave the host.

use std::io;
use std::net::{Ipv4Addr, SocketAddr};
use std::os::fd::OwnedFd;
use std::os::unix::net::UnixListener;
use std::path::PathBuf;
use std::sync::Arc;

use nix::sys::socket::{AddressFamily, SockFlag, SockType, socket};
use serde::{Deserialize, Serialize};
use tokio::process::{Child, Command};
use tokio::runtime::Handle;

use super::emulator::Emulator;
use super::loopback::claim_name;
use super::matrix::{CLIENTS, GUESTS};
use super::namespace::Keeper;
use super::publish::{Publisher, tcp_socket};
use super::sockets::forget_connections;
use super::{Gate, NetKind, Network, Way};
use crate::failure::Failure;
use crate::id::NodeId;

/// First two octets of node addresses.
pub(super) const NODES: [u8; 2] = [127, 77];
/// First two octets of the addresses of applications and clients.
pub(super) const OTHERS: [u8; 2] = [127, 76];

/// Paths of a node's namespaces, which any process of the same user can open while the lab runs.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Door {
    /// User namespace that owns the other namespaces, or `None` if root created the lab.
    pub user: Option<PathBuf>,
    /// Network namespace of the node.
    pub net: PathBuf,
    /// PID namespace of the lab. Processes in it are killed when the lab stops.
    pub pid: PathBuf,
}

/// Network of nodes in separate namespaces, connected by an [`Emulator`].
#[derive(Debug)]
pub struct Emulated {
    kind: NetKind,
    nodes: Vec<NodeId>,
    publisher: Option<Publisher>,
    emulator: Emulator,
    keeper: Arc<Keeper>,
    runtime: Option<Handle>,
    /// Third octet of this lab's addresses.
    number: Number,
}

/// Reservation of a lab number, the third octet of its addresses. It is unique on the host until
/// dropped.
#[derive(Debug)]
struct Number {
    number: u8,
    _claim: UnixListener,
}

impl Number {
    fn claim() -> Result<Self, Failure> {
        for number in 1..=254 {
            if let Some(claim) = claim_name(&format!("zklab-net-127.77.{number}"))? {
                return Ok(Self {
                    number,
                    _claim: claim,
                });
            }
        }
        Err(
            Failure::environment("all 254 networks 127.77.N.0 are in use by labs")
                .hint("stop some with `zklab down`; `zklab ls` lists them"),
        )
    }

    /// Returns the address of an endpoint.
    fn address(&self, place: usize) -> Ipv4Addr {
        let ([a, b], index) = match place.checked_sub(GUESTS) {
            None => (NODES, place),
            Some(guest) => (OTHERS, guest),
        };
        let last = u8::try_from(index + 1).expect("a subnet has at most 254 endpoints");
        Ipv4Addr::new(a, b, self.number, last)
    }
}

impl Emulated {
    /// Creates the namespaces, with fault-free links between them. No ports are forwarded yet.
    ///
    /// # Errors
    /// Fails, with a hint, if the host does not allow it.
    ///
    /// # Panics
    /// Panics if `kind` has no namespaces, or the nodes are not n1, n2 and so on.
    pub fn create(kind: NetKind, nodes: &[NodeId], seed: u64) -> Result<Self, Failure> {
        assert!(
            kind.has_namespaces(),
            "{kind} is not an emulated network type"
        );
        let is_in_place = |(place, node): (usize, &NodeId)| node.place() == place;
        assert!(
            nodes.iter().enumerate().all(is_in_place),
            "nodes must be numbered n1, n2, …"
        );
        let number = Number::claim()?;
        let addresses = nodes.iter().map(|node| number.address(node.place()));
        let addresses: Vec<Ipv4Addr> = addresses.collect();
        let (keeper, devices) = Keeper::start(kind, addresses.clone())?;
        Ok(Self {
            kind,
            nodes: nodes.to_vec(),
            publisher: None,
            emulator: Emulator::start(devices, &addresses, seed)?,
            keeper: Arc::new(keeper),
            runtime: Handle::try_current().ok(),
            number,
        })
    }

    /// Makes the nodes reachable from the host, at their own addresses and on consecutive ports of
    /// 127.0.0.1. These start at `base_port`, or at the first free range. Must be called inside a
    /// tokio runtime.
    ///
    /// # Errors
    /// Fails if a port is in use.
    pub fn publish(&mut self, wanted: Option<u16>) -> Result<(), Failure> {
        let addresses: Vec<Ipv4Addr> = self
            .nodes
            .iter()
            .map(|node| self.number.address(node.place()))
            .collect();
        self.admit(CLIENTS)?;
        self.publisher = Some(Publisher::start(wanted, &addresses, &self.keeper)?);
        Ok(())
    }

    /// Creates a socket in the network namespace of `node`.
    ///
    /// # Errors
    /// Fails if the namespace cannot be entered or the socket cannot be created.
    pub fn socket(&self, node: NodeId, kind: SockType) -> io::Result<OwnedFd> {
        self.keeper.within(node.place(), move || {
            let flags = SockFlag::SOCK_CLOEXEC;
            Ok(socket(AddressFamily::Inet, kind, flags, None)?)
        })
    }
}

impl Network for Emulated {
    fn kind(&self) -> NetKind {
        self.kind
    }

    fn address(&self, node: NodeId) -> Ipv4Addr {
        self.number.address(node.place())
    }

    fn client_port(&self) -> u16 {
        let publisher = self.publisher.as_ref();
        publisher.map_or(super::CLIENT_PORT, Publisher::client_port)
    }

    fn client(&self, node: NodeId) -> SocketAddr {
        let wanted = self
            .publisher
            .as_ref()
            .and_then(|all| all.wanted(node.place()));
        wanted.unwrap_or_else(|| (self.address(node), self.client_port()).into())
    }

    fn way(&self, node: NodeId) -> io::Result<Way> {
        let socket = tcp_socket(&self.keeper, node.place())?;
        let to = (self.address(node), self.client_port()).into();
        Ok(Way { socket, to })
    }

    fn spawn(&self, place: usize, mut command: Command) -> io::Result<Child> {
        let runtime = self
            .runtime
            .clone()
            .ok_or_else(|| io::Error::other("cannot start a process outside an async runtime"))?;
        self.keeper.within(place, move || {
            let _inside = runtime.enter();
            command.spawn()
        })
    }

    fn ends_processes(&self) -> bool {
        true
    }

    fn links(&self) -> Option<&Emulator> {
        Some(&self.emulator)
    }

    fn join(&self, node: NodeId) -> Result<(), Failure> {
        let (place, address) = (node.place(), self.address(node));
        // Bind the ports first, because that is the step most likely to fail.
        let publisher = self.publisher.as_ref();
        let listener = publisher
            .map(|known| known.claim(place, address))
            .transpose()?;
        let device = self.keeper.join(place, address)?;
        if let (Some(publisher), Some(listener)) = (publisher, listener)
            && let Err(failure) = publisher.join(place, listener, address)
        {
            self.keeper.leave(place);
            return Err(failure);
        }
        // No need to wait: the change takes effect before the node's server starts.
        drop(self.emulator.join(place, device, address));
        Ok(())
    }

    fn leave(&self, node: NodeId) {
        if let Some(publisher) = &self.publisher {
            publisher.leave(node.place());
        }
        drop(self.emulator.leave(node.place()));
        self.keeper.leave(node.place());
    }

    fn admit(&self, place: usize) -> Result<(), Failure> {
        let address = self.number.address(place);
        let device = self.keeper.join(place, address)?;
        // No need to wait: the change takes effect before the endpoint sends anything.
        drop(self.emulator.join(place, device, address));
        Ok(())
    }

    fn guest(&self, place: usize) -> Option<Ipv4Addr> {
        Some(self.number.address(place))
    }

    fn set_gate(&self, node: NodeId, gate: Gate) {
        if let Some(publisher) = &self.publisher {
            publisher.set_gate(node.place(), gate);
        }
    }

    fn forget(&self, node: NodeId) -> io::Result<()> {
        self.keeper.within(node.place(), forget_connections)
    }

    fn door(&self, place: usize) -> Option<Door> {
        let me = std::process::id();
        let space = self.keeper.space(place)?;
        let first = self.keeper.first_process();
        // A privileged supervisor creates no user namespace.
        let is_rootless = super::is_in_own_user_namespace();
        Some(Door {
            user: is_rootless.then(|| format!("/proc/{me}/ns/user").into()),
            net: format!("/proc/{me}/fd/{space}").into(),
            pid: format!("/proc/{first}/ns/pid").into(),
        })
    }
}
