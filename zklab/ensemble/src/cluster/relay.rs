//! Connects the client relay to an ensemble: its ports, addresses and fault registry.

use std::cell::LazyCell;
use std::io;
use std::net::{IpAddr, Ipv4Addr, SocketAddr, TcpListener};
use std::path::Path;
use std::sync::atomic::Ordering;
use std::sync::{Arc, Weak};

use nix::sys::signal::Signal;
use tokio::net::{TcpSocket, TcpStream};
use tokio::sync::watch;
use zklab_base::clock::now_us;
use zklab_base::error::{ErrorContext, LabError};
use zklab_base::event::FaultKind;
use zklab_base::id::NodeId;
use zklab_net::links::UnconnectedSocket;
use zklab_net::links::port_forward::PortStatus;
use zklab_net::links::programs::ProgramTable;
use zklab_net::links::waits::WaitMeter;
use zklab_net::relay::{
    ClientGroup, OTHER_CLIENTS_APP_NAME, Relay, RelayHost, RelayInfo, WORKLOAD_APP_NAME,
};

use super::Ensemble;
use super::target::Target;

/// Number of ports that are tried to find one that is free at all nodes.
const SHARED_PORT_ATTEMPTS: usize = 100;

#[derive(Debug)]
struct RelayHostAdapter(Weak<Ensemble>);

impl RelayHost for RelayHostAdapter {
    fn nodes(&self) -> Vec<NodeId> {
        self.0.upgrade().map(|lab| lab.ids()).unwrap_or_default()
    }

    fn dial(&self, node: NodeId, is_inside: bool) -> io::Result<UnconnectedSocket> {
        let lab = self.0.upgrade().filter(|lab| lab.has_node(node));
        let lab = lab.ok_or(io::ErrorKind::HostUnreachable)?;
        if is_inside || lab.has_transparent_relay() {
            return lab.net.direct_socket(node);
        }
        Ok(UnconnectedSocket {
            socket: TcpSocket::new_v4()?,
            to: lab.net.client(node),
        })
    }

    fn watch_status(&self, node: NodeId) -> Option<watch::Receiver<PortStatus>> {
        self.0
            .upgrade()?
            .net
            .port_forwarder()?
            .watch_status(node.index())
    }

    fn address_behind_links(&self, address: SocketAddr) -> SocketAddr {
        (self.0.upgrade()).map_or(address, |lab| lab.net.address_behind_links(address))
    }

    fn route(&self, endpoint: usize, to: SocketAddr) -> io::Result<SocketAddr> {
        let lab = self.0.upgrade().ok_or(io::ErrorKind::HostUnreachable)?;
        lab.net.route(endpoint, to)
    }

    fn programs(&self) -> Option<Arc<ProgramTable>> {
        self.0.upgrade()?.net.programs().cloned()
    }

    fn waits(&self) -> Option<Arc<WaitMeter>> {
        self.0.upgrade()?.wait_meter.get().cloned()
    }

    fn app_name(&self, endpoint: usize) -> Option<String> {
        let lab = self.0.upgrade()?;
        let app = lab.apps.iter().find(|app| app.place == endpoint)?;
        Some(app.request.name.clone())
    }

    fn app_at(&self, address: IpAddr) -> Option<String> {
        let lab = self.0.upgrade()?;
        let mut slots = lab.apps.iter().map(|app| app.place);
        self.app_name(slots.find(|slot| {
            lab.net
                .endpoint_address(*slot)
                .is_some_and(|own| own == address)
        })?)
    }

    fn app_of_connection(&self, node: NodeId, source: SocketAddr) -> Option<String> {
        let lab = self.0.upgrade().filter(|lab| lab.has_node(node))?;
        lab.app_of_connection(node, source)
    }

    fn app_pid(&self, app: &str) -> Option<u32> {
        Some(self.0.upgrade()?.app(app)?.state_snapshot().process?.pid())
    }

    fn paused_process_groups(&self) -> Vec<u32> {
        let Some(lab) = self.0.upgrade() else {
            return Vec::new();
        };
        let apps = (0..lab.apps.len()).map(Target::App);
        apps.filter(|app| {
            !lab.effects_on(*app, |what| what == FaultKind::Pause)
                .is_empty()
        })
        .filter_map(|app| Some(lab.process_of(app)?.pid()))
        .collect()
    }

    fn on_rule_finished(&self, id: &str) {
        if let Some(lab) = self.0.upgrade() {
            lab.mark_fault_healed(now_us(), id);
        }
    }
}

impl Ensemble {
    /// Returns the application that has the source address of a connection to `node`, or else the
    /// connection's socket.
    pub(crate) fn app_of_connection(&self, node: NodeId, source: SocketAddr) -> Option<String> {
        let server = (self.net.address(node), self.net.client_port()).into();
        let holder = LazyCell::new(|| self.net.programs()?.endpoint_of_socket([source, server]));
        let app = self
            .apps
            .iter()
            .find(|app| match self.net.endpoint_address(app.place) {
                Some(address) => source.ip() == address,
                None => *holder == Some(app.place),
            });
        app.map(|app| app.request.name.clone())
    }

    /// Returns the relay. It has no ports unless [`Self::enable_relay`] was called.
    pub(crate) fn relay(self: &Arc<Self>) -> &Arc<Relay> {
        let host = || Box::new(RelayHostAdapter(Arc::downgrade(self)));
        self.relay.get_or_init(|| Relay::new(host(), self.start_us))
    }

    /// Returns true if the servers' addresses on the host lead to the relay.
    fn has_transparent_relay(&self) -> bool {
        (self.relay.get()).is_some_and(|relay| relay.is_transparent.load(Ordering::Relaxed))
    }

    /// Connects one of the lab's own clients to a node. Such a client must not use up a request
    /// fault that is meant for the user's program.
    pub(crate) async fn connect_without_relay(&self, node: NodeId) -> io::Result<TcpStream> {
        if !self.has_transparent_relay() {
            return TcpStream::connect(self.net.client(node)).await;
        }
        let dial = self.net.direct_socket(node)?;
        dial.socket.connect(dial.to).await
    }

    /// Returns the relay if `pause-client` holds a process of the target.
    fn relay_if_client_paused(&self, target: Target) -> Option<&Arc<Relay>> {
        let relay = self
            .relay
            .get()
            .filter(|_| matches!(target, Target::App(_)));
        relay.filter(|relay| relay.has_pause(&self.target_name(target)))
    }

    /// Returns true if `pause-client` holds a process of the target.
    pub(crate) fn has_client_pause(&self, target: Target) -> bool {
        self.relay_if_client_paused(target).is_some()
    }

    /// Ends the pauses of the target's processes by `pause-client`.
    pub(crate) fn end_client_pauses(&self, target: Target) {
        if let Some(relay) = self.relay_if_client_paused(target) {
            relay.end_pauses(&self.target_name(target));
        }
    }

    /// Sends SIGCONT to the target's processes, except to those that `pause-client` holds.
    pub(crate) fn resume_processes(&self, target: Target) {
        match self
            .relay_if_client_paused(target)
            .zip(self.process_of(target))
        {
            Some((relay, process)) => relay.resume_group(process.pid()),
            // Ignore the error: a process that has exited is no longer paused.
            None => drop(self.signal_target(target, Signal::SIGCONT)),
        }
    }

    /// Opens the relay's ports at all nodes and starts recording to `trace`.
    pub(crate) fn enable_relay(self: &Arc<Self>, trace: &Path) -> Result<(), LabError> {
        (self.relay().start_recording(trace))
            .doing(|| format!("cannot write {}", trace.display()))?;
        (self.ids().into_iter()).try_for_each(|node| self.open_relay_ports(node))
    }

    /// Like [`Self::enable_relay`], but puts the relay between the forwarded ports and the servers,
    /// so that the clients on the host keep their addresses. It closes their connections.
    pub(crate) fn enable_relay_behind_forwarded_ports(
        self: &Arc<Self>,
        trace: &Path,
    ) -> Result<(), LabError> {
        self.relay().is_transparent.store(true, Ordering::Relaxed);
        self.enable_relay(trace)
    }

    /// Opens the relay's ports at a node, if the relay is enabled.
    pub(crate) fn open_relay_ports(self: &Arc<Self>, node: NodeId) -> Result<(), LabError> {
        let relay = self.relay();
        if relay.trace_path().is_none() {
            return Ok(());
        }

        let free_port = SocketAddr::from((self.net.address(node), 0));
        let listen = |app, is_inside, address| {
            (relay.listen(self.client_group(app, is_inside), node, address))
                .doing(|| format!("cannot open the relay port {address} for {node}"))
        };

        if self.has_transparent_relay() {
            listen(WORKLOAD_APP_NAME, false, free_port)?;
            let address = listen(OTHER_CLIENTS_APP_NAME, true, free_port)?;
            self.net.redirect_forwarded_ports(node, address.port());
            return Ok(());
        }

        if let Some(first) = relay.published_port.get() {
            let port = first.saturating_add(u16::from(node.0) - 1);
            listen(
                OTHER_CLIENTS_APP_NAME,
                false,
                (Ipv4Addr::LOCALHOST, port).into(),
            )?;
        }

        // Another program can have taken the port, especially at a node that is added later.
        let port = *relay.shared_port.get_or_init(|| self.find_shared_port());
        let common = listen(OTHER_CLIENTS_APP_NAME, false, (free_port.ip(), port).into())
            .or_else(|_| listen(OTHER_CLIENTS_APP_NAME, false, free_port))?;
        if self.net.links().is_some() {
            listen(OTHER_CLIENTS_APP_NAME, true, common)?;
        }
        listen(WORKLOAD_APP_NAME, false, free_port).map(drop)
    }

    /// Returns a port that is free at the addresses of all nodes, or 0 if none was found.
    fn find_shared_port(&self) -> u16 {
        let addresses = Vec::from_iter(self.ids().into_iter().map(|node| self.net.address(node)));
        let try_port = || {
            let (first, others) = addresses.split_first()?;
            let port = TcpListener::bind((*first, 0))
                .ok()?
                .local_addr()
                .ok()?
                .port();
            let is_free = |address: &Ipv4Addr| TcpListener::bind((*address, port)).is_ok();
            others.iter().all(is_free).then_some(port)
        };
        (0..SHARED_PORT_ATTEMPTS)
            .find_map(|_| try_port())
            .unwrap_or(0)
    }

    /// Returns the relay addresses of an application, or `None` if it uses those of the servers.
    pub(crate) fn relay_addresses(
        self: &Arc<Self>,
        app: &str,
        is_inside: bool,
    ) -> Option<Vec<String>> {
        let (relay, group) = (self.relay(), self.client_group(app, is_inside));
        (relay.trace_path())
            .filter(|_| app == WORKLOAD_APP_NAME || !self.has_transparent_relay())?;
        let addresses = (self.ids().into_iter()).filter_map(|node| relay.address(&group, node));
        Some(addresses.map(|address| address.to_string()).collect())
    }

    /// Returns the addresses of the servers for the user's programs, on the host or `inside` the
    /// lab's network. The latter are valid on the host too.
    pub(crate) fn addresses_for_programs(self: &Arc<Self>, is_inside: bool) -> Vec<String> {
        let of_server = |node| match is_inside {
            true => SocketAddr::from((self.net.address(node), self.net.client_port())).to_string(),
            false => self.net.client(node).to_string(),
        };
        (self.relay_addresses(OTHER_CLIENTS_APP_NAME, is_inside))
            .unwrap_or_else(|| self.ids().into_iter().map(of_server).collect())
    }

    pub(crate) fn relay_info(self: &Arc<Self>) -> Option<RelayInfo> {
        Some(RelayInfo {
            trace: self.relay().trace_path()?.to_owned(),
            hosts: self.addresses_for_programs(false),
            inside: self.addresses_for_programs(true),
            load: self.relay_addresses(WORKLOAD_APP_NAME, false)?,
        })
    }

    fn client_group(&self, app: &str, is_inside: bool) -> ClientGroup {
        ClientGroup {
            app: app.to_owned(),
            is_in_node_network: is_inside && self.net.links().is_some(),
        }
    }
}
