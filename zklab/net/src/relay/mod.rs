//! The client relay: a proxy in front of the client ports that records requests and injects faults
//! into them.
//!
//! The relay needs no privileges and works with any server. At every node, it has one address for
//! all of the user's programs (see `origin`), and one for the lab's workload. The servers' own
//! client ports stay open, and the lab's probes use those.

mod actions;
mod clients;
mod connection;
mod decode;
mod origin;
pub mod owners;
mod pipe;
mod process;
mod record;
mod rules;
mod sessions;
pub mod spec;
pub mod trace;

use std::collections::BTreeMap;
use std::io;
use std::net::{IpAddr, SocketAddr};
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, OnceLock, PoisonError};

use serde::{Deserialize, Serialize};
use socket2::SockRef;
use tokio::sync::watch;
use tokio::task::JoinHandle;
use zklab_base::clock::now_us;
use zklab_base::id::NodeId;

use self::clients::ClientTable;
use self::process::ProcessPause;
pub use self::record::{HexSessionId, TraceKind, TraceOp, TraceRecord};
pub use self::rules::RuleStatus;
use self::rules::RuleTable;
pub use self::sessions::SessionStatus;
pub use self::spec::{ClientAction, ClientFault};
use self::trace::TraceWriter;
pub use self::trace::read_trace;
use crate::links::UnconnectedSocket;
use crate::links::gate::{GatedListener, host_socket};
use crate::links::port_forward::PortStatus;
use crate::links::programs::ProgramTable;
use crate::links::waits::WaitMeter;
use crate::probe::login::Login;

/// Name of the trace file in a lab directory and in a run directory.
pub const TRACE_FILE: &str = "traffic.ndjson";
/// Application name of the clients that are not an application of the lab.
pub const OTHER_CLIENTS_APP_NAME: &str = "clients";
/// Application name of the lab's own workload.
pub const WORKLOAD_APP_NAME: &str = "workload";

/// Addresses of a lab's relay, with one entry per node in each list.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct RelayInfo {
    /// Addresses for clients on the host.
    pub hosts: Vec<String>,
    /// Addresses for programs that run in the lab's network.
    pub inside: Vec<String>,
    /// Addresses for the lab's own workload.
    pub load: Vec<String>,
    /// Path of the trace file.
    pub trace: PathBuf,
}

/// Services that the relay needs from its lab.
pub trait RelayHost: Send + Sync + std::fmt::Debug {
    /// Returns the current nodes.
    fn nodes(&self) -> Vec<NodeId>;

    /// Prepares a connection to a node's client port, from inside the node's network or from the
    /// host. No network fault applies inside.
    fn dial(&self, node: NodeId, is_inside: bool) -> io::Result<UnconnectedSocket>;

    /// Returns a receiver of whether a node is running and reachable, if its network tracks that.
    fn watch_status(&self, node: NodeId) -> Option<watch::Receiver<PortStatus>>;

    /// Returns the address on which to listen for the connections that cross a link to `address`.
    fn address_behind_links(&self, address: SocketAddr) -> SocketAddr;

    /// Returns the address through which an endpoint reaches `to` over its own link.
    fn route(&self, endpoint: usize, to: SocketAddr) -> io::Result<SocketAddr>;

    /// Returns the table of the user's programs, if they share the host's network.
    fn programs(&self) -> Option<Arc<ProgramTable>>;

    /// Returns the meter of the clients' waits, if the lab's network has one.
    fn waits(&self) -> Option<Arc<WaitMeter>>;

    /// Returns the name of the application that is this endpoint.
    fn app_name(&self, endpoint: usize) -> Option<String>;

    /// Returns the name of the application that has this address.
    fn app_at(&self, address: IpAddr) -> Option<String>;

    /// Returns the name of the application that is connected to `node` from this address.
    fn app_of_connection(&self, node: NodeId, source: SocketAddr) -> Option<String>;

    /// Returns the process id of a running application of the lab.
    fn app_pid(&self, app: &str) -> Option<u32>;

    /// Returns the process groups of the applications that a `pause` fault holds.
    fn paused_process_groups(&self) -> Vec<u32>;

    /// Reports that a rule is no longer active.
    fn on_rule_finished(&self, id: &str);
}

/// Clients that share their relay ports.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct ClientGroup {
    /// The application name in rules and trace records.
    pub app: String,
    /// Whether the ports are in the nodes' networks instead of on the host.
    pub is_in_node_network: bool,
}

/// Listening relay port. Dropping it closes the port.
#[derive(Debug)]
struct RelayPort {
    address: SocketAddr,
    task: JoinHandle<()>,
}

impl Drop for RelayPort {
    fn drop(&mut self) {
        self.task.abort();
    }
}

/// The relay of one lab. Listing and expiring sessions also works while it has no ports.
#[derive(Debug)]
pub struct Relay {
    host: Box<dyn RelayHost>,
    /// Origin of the event timeline on the system clock, in microseconds.
    start_us: u64,
    trace: OnceLock<Arc<TraceWriter>>,
    ports: Mutex<BTreeMap<(ClientGroup, NodeId), Vec<RelayPort>>>,
    rules: Mutex<RuleTable>,
    rules_changed: watch::Sender<()>,
    clients: Mutex<ClientTable>,
    /// Processes whose descendants may be paused, each with its start time.
    pausable_process_roots: Mutex<Vec<(u32, u64)>>,
    /// The pauses that are in effect.
    active_pauses: Mutex<Vec<Arc<ProcessPause>>>,
    tls_connections: AtomicU64,
    /// Port of the first node on 127.0.0.1, if the user's programs need a fixed address.
    pub published_port: OnceLock<u16>,
    /// The identity with which the relay takes over a session in order to end it.
    pub login: OnceLock<Login>,
    /// Port at each node's own address, because some programs take several hosts and one port.
    pub shared_port: OnceLock<u16>,
    /// Whether clients reach the relay at the servers' addresses, which the network forwards to it.
    pub is_transparent: AtomicBool,
}

impl Relay {
    /// Creates a relay without listeners. `start_us` is the start of the lab's timeline.
    pub fn new(host: Box<dyn RelayHost>, start_us: u64) -> Arc<Self> {
        Arc::new(Self {
            host,
            start_us,
            trace: OnceLock::new(),
            ports: Mutex::default(),
            rules: Mutex::default(),
            rules_changed: watch::Sender::default(),
            clients: Mutex::default(),
            pausable_process_roots: Mutex::default(),
            active_pauses: Mutex::default(),
            tls_connections: AtomicU64::new(0),
            published_port: OnceLock::new(),
            login: OnceLock::new(),
            shared_port: OnceLock::new(),
            is_transparent: AtomicBool::new(false),
        })
    }

    /// Starts recording to a new trace file.
    pub fn start_recording(&self, trace: &Path) -> io::Result<()> {
        // A second call keeps the first file.
        let _ = self.trace.set(TraceWriter::start(trace)?);
        Ok(())
    }

    /// Returns the path of the trace file, or `None` if the relay is not enabled.
    pub fn trace_path(&self) -> Option<&Path> {
        self.trace.get().map(|trace| trace.path.as_path())
    }

    /// Writes all records so far to the trace file.
    pub fn flush(&self) {
        if let Some(trace) = self.trace.get() {
            trace.flush();
        }
    }

    /// Opens a port that relays the group's connections to `node`, and returns its address. Port 0
    /// selects a free one. A port in a node's network may have the address of one on the host.
    pub fn listen(
        self: &Arc<Self>,
        group: ClientGroup,
        node: NodeId,
        address: SocketAddr,
    ) -> io::Result<SocketAddr> {
        let is_inside = group.is_in_node_network;
        let new_socket = || {
            if is_inside {
                SockRef::from(&self.host.dial(node, true)?.socket).try_clone()
            } else {
                host_socket()
            }
        };
        let real_address = if is_inside && address.port() != 0 {
            self.host.address_behind_links(address)
        } else {
            address
        };
        let listener = GatedListener::bind_with(new_socket, real_address)?;
        let address = SocketAddr::new(address.ip(), listener.address().port());

        let always_open = || watch::channel(PortStatus::default()).1;
        let status = self.host.watch_status(node).unwrap_or_else(always_open);
        let gate = if is_inside {
            PortStatus::gate_behind_links
        } else {
            PortStatus::gate_on_host
        };

        let relay = Arc::clone(self);
        let port_group = group.clone();
        let on_accept = move |client| {
            let serve = connection::serve(Arc::clone(&relay), client, port_group.clone(), node);
            tokio::spawn(serve);
        };
        let task = tokio::spawn(listener.serve(status, gate, on_accept));

        let port = RelayPort { address, task };
        lock(&self.ports)
            .entry((group, node))
            .or_default()
            .push(port);
        Ok(address)
    }

    /// Closes the ports of a node.
    pub fn remove_node(&self, node: NodeId) {
        lock(&self.ports).retain(|(_, other), _| *other != node);
    }

    /// Returns the first address at which the group reaches a node.
    pub fn address(&self, group: &ClientGroup, node: NodeId) -> Option<SocketAddr> {
        let ports = lock(&self.ports);
        Some(ports.get(&(group.clone(), node))?.first()?.address)
    }

    /// Returns the number of TLS connections that were forwarded without decoding.
    pub fn tls_connections(&self) -> u64 {
        self.tls_connections.load(Ordering::Relaxed)
    }

    /// Returns the current time on the event timeline, in microseconds.
    fn timeline_now_us(&self) -> u64 {
        now_us().saturating_sub(self.start_us)
    }

    /// Adds a record to the trace, with the current time.
    fn record(&self, mut record: TraceRecord) {
        if let Some(trace) = self.trace.get() {
            record.t_us = self.timeline_now_us();
            trace.push(record);
        }
    }
}

fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}
