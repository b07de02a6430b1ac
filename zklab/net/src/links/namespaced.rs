//! Network backend with a namespace per node, addresses 127.77.LAB.NODE, and links that support
//! faults.
//!
//! These are loopback addresses, and the host forwards the same ones on its own loopback interface.
//! An address therefore identifies the same node inside the lab, outside it, and in
//! `/zookeeper/config`, which some clients follow. No packet to it can leave the host.
//!
//! An application also has the address 198.18.LAB.N, because service registries skip loopback
//! addresses. That one exists only in the namespaces of the lab's applications and clients.

use std::collections::BTreeMap;
use std::collections::btree_map::Entry;
use std::fs::File;
use std::io;
use std::net::{Ipv4Addr, SocketAddrV4};
use std::os::fd::OwnedFd;
use std::os::unix::net::UnixListener;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex, PoisonError};

use nix::sys::socket::{AddressFamily, SockFlag, SockType, socket};
use serde::{Deserialize, Serialize};
use tokio::net::TcpSocket;
use tokio::process::{Child, Command};
use tokio::runtime::Handle;
use zklab_base::error::{ErrorContext, LabError};
use zklab_base::id::NodeId;

use super::emulator::Emulator;
use super::loopback::claim_name;
use super::matrix::{FIRST_NON_NODE_ENDPOINT, HOST_CLIENTS_ENDPOINT};
use super::namespace::{INTERFACE, NamespaceWorker};
use super::port_forward::apps::AppPorts;
use super::port_forward::{PortForwarder, PortRequest};
use super::rtnetlink::RouteSocket;
use super::sock_diag::{self, destroy_connections};
use super::{NetKind, Network, UnconnectedSocket, system};

/// First two octets of node addresses.
pub(super) const NODE_PREFIX: [u8; 2] = [127, 77];
/// First two octets of the addresses of applications and clients.
pub(super) const CLIENT_ADDRESS_PREFIX: [u8; 2] = [127, 76];
/// First two octets of their addresses outside 127.0.0.0/8. RFC 2544 reserves the range for tests,
/// so a program on the host that reads one from a registry does not reach a real network.
pub(super) const SERVICE_ADDRESS_PREFIX: [u8; 2] = [198, 18];

/// Paths of a node's namespaces, which any process of the same user can open while the lab runs.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct NamespacePaths {
    /// User namespace that owns the other namespaces, or `None` if root created the lab.
    pub user: Option<PathBuf>,
    /// Network namespace of the node.
    pub net: PathBuf,
    /// PID namespace of the lab. Processes in it are killed when the lab stops. It is the host's if
    /// a program could not mount a matching `/proc`.
    pub pid: PathBuf,
}

impl NamespacePaths {
    /// Returns true if the PID namespace is that of the calling process.
    #[must_use]
    pub fn has_host_pids(&self) -> bool {
        let name = |path: &Path| std::fs::read_link(path).ok();
        name(&self.pid) == name(Path::new("/proc/self/ns/pid"))
    }
}

/// Network of nodes in separate namespaces, connected by an [`Emulator`].
#[derive(Debug)]
pub struct NamespacedNetwork {
    kind: NetKind,
    nodes: Vec<NodeId>,
    port_forwarder: Option<PortForwarder>,
    /// The forwarded ports of the applications, by endpoint.
    app_ports: Mutex<BTreeMap<usize, AppPorts>>,
    emulator: Emulator,
    namespaces: Arc<NamespaceWorker>,
    runtime: Option<Handle>,
    /// Third octet of this lab's addresses.
    subnet: SubnetClaim,
}

/// Reservation of a lab number, the third octet of its addresses. It is unique on the host until
/// dropped.
#[derive(Debug)]
pub(super) struct SubnetClaim {
    lab_number: u8,
    _claim: UnixListener,
}

impl SubnetClaim {
    pub(super) fn claim() -> Result<Self, LabError> {
        for number in 1..=254 {
            if let Some(claim) = claim_name(&format!("zklab-net-127.77.{number}"))? {
                return Ok(Self {
                    lab_number: number,
                    _claim: claim,
                });
            }
        }
        Err(
            LabError::environment("all 254 networks 127.77.N.0 are in use by labs")
                .hint("stop some with `zklab down`; `zklab ls` lists them"),
        )
    }

    /// Returns the address of an endpoint.
    pub(super) fn address(&self, endpoint: usize) -> Ipv4Addr {
        let ([a, b], index) = match endpoint.checked_sub(FIRST_NON_NODE_ENDPOINT) {
            None => (NODE_PREFIX, endpoint),
            Some(offset) => (CLIENT_ADDRESS_PREFIX, offset),
        };
        let last = u8::try_from(index + 1).expect("a subnet has at most 254 endpoints");
        Ipv4Addr::new(a, b, self.lab_number, last)
    }
}

impl NamespacedNetwork {
    /// Creates the namespaces, with fault-free links between them. No ports are forwarded yet.
    ///
    /// # Errors
    /// Fails, with a hint, if the host does not allow it.
    ///
    /// # Panics
    /// Panics if `kind` has no namespaces, or the nodes are not n1, n2 and so on.
    pub fn create(kind: NetKind, nodes: &[NodeId], seed: u64) -> Result<Self, LabError> {
        assert!(
            kind.has_namespaces(),
            "{kind} is not an emulated network type"
        );
        let is_in_order = |(index, node): (usize, &NodeId)| node.index() == index;
        assert!(
            nodes.iter().enumerate().all(is_in_order),
            "nodes must be numbered n1, n2, …"
        );

        let subnet = SubnetClaim::claim()?;
        let addresses: Vec<Ipv4Addr> = nodes
            .iter()
            .map(|node| subnet.address(node.index()))
            .collect();
        let (namespaces, devices) = NamespaceWorker::start(kind, addresses.clone())?;

        Ok(Self {
            kind,
            nodes: nodes.to_vec(),
            port_forwarder: None,
            app_ports: Mutex::default(),
            emulator: Emulator::start(devices, &addresses, None, Arc::default(), seed)?,
            namespaces: Arc::new(namespaces),
            runtime: Handle::try_current().ok(),
            subnet,
        })
    }

    /// Forwards ports of 127.0.0.1 to the nodes' client ports. Must be called in a tokio runtime.
    ///
    /// # Errors
    /// Fails if a port is in use.
    pub fn forward(&mut self, ports: &PortRequest) -> Result<(), LabError> {
        let addresses: Vec<Ipv4Addr> = self
            .nodes
            .iter()
            .map(|node| self.subnet.address(node.index()))
            .collect();
        self.admit(HOST_CLIENTS_ENDPOINT)?;
        let namespaces = Arc::clone(&self.namespaces);
        let dial = move |from: usize, to: SocketAddrV4| {
            let socket = tcp_socket(&namespaces, from)?;
            Ok(UnconnectedSocket {
                socket,
                to: to.into(),
            })
        };
        let waits = Arc::clone(self.emulator.waits());
        let forwarder = PortForwarder::start(ports, &addresses, Arc::new(dial), None, waits)?;
        self.port_forwarder = Some(forwarder);
        Ok(())
    }

    /// Gives an endpoint that is not a server its address outside 127.0.0.0/8.
    fn add_service_address(&self, endpoint: usize) -> Result<(), LabError> {
        let [a, b] = SERVICE_ADDRESS_PREFIX;
        let [.., lab_number, last] = self.subnet.address(endpoint).octets();
        let address = Ipv4Addr::new(a, b, lab_number, last);

        let add = move || RouteSocket::open()?.add_address(INTERFACE, address);
        (self.namespaces.run_in(endpoint, add))
            .doing(|| format!("cannot add the address {address}"))
    }

    /// Creates a socket in the network namespace of `node`.
    ///
    /// # Errors
    /// Fails if the namespace cannot be entered or the socket cannot be created.
    pub fn socket(&self, node: NodeId, kind: SockType) -> io::Result<OwnedFd> {
        self.namespaces.run_in(node.index(), move || {
            let flags = SockFlag::SOCK_CLOEXEC;
            Ok(socket(AddressFamily::Inet, kind, flags, None)?)
        })
    }
}

impl Network for NamespacedNetwork {
    fn kind(&self) -> NetKind {
        self.kind
    }

    fn address(&self, node: NodeId) -> Ipv4Addr {
        self.subnet.address(node.index())
    }

    fn direct_socket(&self, node: NodeId) -> io::Result<UnconnectedSocket> {
        let socket = tcp_socket(&self.namespaces, node.index())?;
        let to = (self.address(node), self.client_port()).into();
        Ok(UnconnectedSocket { socket, to })
    }

    fn spawn(&self, endpoint: usize, mut command: Command) -> io::Result<Child> {
        let runtime = self
            .runtime
            .clone()
            .ok_or_else(|| io::Error::other("cannot start a process outside an async runtime"))?;
        self.namespaces.run_in(endpoint, move || {
            let _inside = runtime.enter();
            command.spawn()
        })
    }

    fn spawn_program(&self, endpoint: usize, mut command: Command) -> io::Result<Child> {
        if self.namespaces.can_mount_proc() {
            system::mount_own_proc(command.as_std_mut());
            return self.spawn(endpoint, command);
        }
        // The host's `/proc` is correct only for a process that stays in the host's PID namespace.
        let paths = self
            .namespace_paths(endpoint)
            .ok_or(io::ErrorKind::NotFound)?;
        system::start_in_netns(command.as_std_mut(), File::open(paths.net)?.into());
        command.spawn()
    }

    fn forward_app_ports(&self, endpoint: usize) -> Vec<String> {
        let Some(forwarder) = &self.port_forwarder else {
            return Vec::new();
        };
        let mut apps = (self.app_ports.lock()).unwrap_or_else(PoisonError::into_inner);
        let ports = match apps.entry(endpoint) {
            Entry::Occupied(known) => known.into_mut(),
            Entry::Vacant(new) => match self.namespaces.run_in(endpoint, sock_diag::open) {
                Ok(diag) => new.insert(AppPorts::new(self.subnet.address(endpoint), diag)),
                // The next call tries again.
                Err(_) => return Vec::new(),
            },
        };
        let (matrix, host) = (self.emulator.matrix(), HOST_CLIENTS_ENDPOINT);
        let is_cut = |(from, to): (usize, usize)| {
            matrix.has(from) && matrix.has(to) && matrix.link(from, to).is_blocked()
        };
        ports.update(
            forwarder,
            is_cut((host, endpoint)) || is_cut((endpoint, host)),
        )
    }

    fn ends_processes(&self) -> bool {
        true
    }

    fn links(&self) -> Option<&Emulator> {
        Some(&self.emulator)
    }

    fn port_forwarder(&self) -> Option<&PortForwarder> {
        self.port_forwarder.as_ref()
    }

    fn join(&self, node: NodeId) -> Result<(), LabError> {
        let Some(forwarder) = &self.port_forwarder else {
            return self.admit(node.index());
        };
        forwarder.join(node.index(), self.address(node))?;
        self.admit(node.index())
            .inspect_err(|_| forwarder.leave(node.index()))
    }

    fn leave(&self, node: NodeId) {
        if let Some(forwarder) = &self.port_forwarder {
            forwarder.leave(node.index());
        }
        drop(self.emulator.leave(node.index()));
        self.namespaces.leave(node.index());
    }

    fn admit(&self, endpoint: usize) -> Result<(), LabError> {
        let address = self.subnet.address(endpoint);
        let device = self.namespaces.join(endpoint, address)?;
        if endpoint >= FIRST_NON_NODE_ENDPOINT {
            self.add_service_address(endpoint)?;
        }

        // No need to wait: the change takes effect before the endpoint sends anything.
        drop(self.emulator.join(endpoint, Some(device), address));
        Ok(())
    }

    fn endpoint_address(&self, endpoint: usize) -> Option<Ipv4Addr> {
        Some(self.subnet.address(endpoint))
    }

    fn forget(&self, node: NodeId) -> io::Result<()> {
        self.namespaces.run_in(node.index(), destroy_connections)
    }

    fn namespace_paths(&self, endpoint: usize) -> Option<NamespacePaths> {
        let own_pid = std::process::id();
        let netns = self.namespaces.netns_fd(endpoint)?;
        let init = match self.namespaces.can_mount_proc() {
            true => self.namespaces.init_pid().to_string(),
            false => own_pid.to_string(),
        };
        // A privileged supervisor creates no user namespace.
        let is_rootless = super::is_in_own_user_namespace();
        Some(NamespacePaths {
            user: is_rootless.then(|| format!("/proc/{own_pid}/ns/user").into()),
            net: format!("/proc/{own_pid}/fd/{netns}").into(),
            pid: format!("/proc/{init}/ns/pid").into(),
        })
    }
}

/// Creates a TCP socket in an endpoint's network namespace.
fn tcp_socket(namespaces: &NamespaceWorker, endpoint: usize) -> io::Result<TcpSocket> {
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
