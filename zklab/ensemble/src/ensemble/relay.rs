//! Connects the client relay to an ensemble: its ports, addresses and fault registry.

use std::io;
use std::net::{Ipv4Addr, SocketAddr};
use std::path::Path;
use std::sync::atomic::Ordering;
use std::sync::{Arc, Weak};

use nix::sys::signal::Signal;
use tokio::net::{TcpSocket, TcpStream};
use tokio::sync::watch;

use super::Ensemble;
use super::target::Target;
use crate::clock::now_us;
use crate::error::{ErrorContext, LabError};
use crate::event::FaultKind;
use crate::id::NodeId;
use crate::net::UnconnectedSocket;
use crate::net::port_forward::PortStatus;
use crate::relay::{
    ClientGroup, OTHER_CLIENTS_APP_NAME, Relay, RelayHost, RelayInfo, WORKLOAD_APP_NAME,
};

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
            return lab.net.way(node);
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
        let dial = self.net.way(node)?;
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
        if self.has_transparent_relay() {
            let listen = |app, is_inside| {
                let group = self.client_group(app, is_inside);
                (relay.listen(group, node, (self.net.address(node), 0).into()))
                    .doing(|| format!("cannot open a relay port for {node}"))
            };
            listen(WORKLOAD_APP_NAME, false)?;
            let address = listen(OTHER_CLIENTS_APP_NAME, true)?;
            self.net.redirect_forwarded_ports(node, address.port());
            return Ok(());
        }
        let on_host =
            [OTHER_CLIENTS_APP_NAME, WORKLOAD_APP_NAME].map(|app| self.client_group(app, false));
        let apps = self.apps.iter().map(|app| app.request.name.as_str());
        let inside = (apps.chain([OTHER_CLIENTS_APP_NAME])).map(|app| self.client_group(app, true));
        for group in on_host.into_iter().chain(inside) {
            // Without links, a group on the host is also the group inside.
            if relay.address(&group, node).is_some() {
                continue;
            }
            let address = match relay.published_port.get() {
                Some(first) if group.app == OTHER_CLIENTS_APP_NAME && !group.is_in_node_network => {
                    let port = first.saturating_add(u16::from(node.0) - 1);
                    SocketAddr::from((Ipv4Addr::LOCALHOST, port))
                }
                _ => SocketAddr::from((self.net.address(node), 0)),
            };
            (relay.listen(group, node, address))
                .doing(|| format!("cannot open the relay port {address} for {node}"))?;
        }
        Ok(())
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

    /// Returns `ZK_HOSTS` for the programs of an endpoint, which the relay knows as `app`.
    pub(crate) fn connect_string(
        self: &Arc<Self>,
        endpoint: usize,
        app: &str,
    ) -> Result<String, LabError> {
        let group = self.client_group(app, true);
        let address = |node| {
            let relay = self
                .relay()
                .address(&group, node)
                .filter(|_| !self.has_transparent_relay());
            let server = (self.net.address(node), self.net.client_port()).into();
            let routed = self.net.route(endpoint, relay.unwrap_or(server));
            Ok(routed
                .doing(|| format!("cannot open a route to {node}"))?
                .to_string())
        };
        let hosts: Result<Vec<String>, LabError> = self.ids().into_iter().map(address).collect();
        Ok(hosts?.join(","))
    }

    pub(crate) fn relay_info(self: &Arc<Self>) -> Option<RelayInfo> {
        let trace = self.relay().trace_path()?.to_owned();
        let addresses = |is_inside| {
            let of_server = |node| {
                let inside = SocketAddr::from((self.net.address(node), self.net.client_port()));
                (if is_inside {
                    inside
                } else {
                    self.net.client(node)
                })
                .to_string()
            };
            (self.relay_addresses(OTHER_CLIENTS_APP_NAME, is_inside))
                .unwrap_or_else(|| self.ids().into_iter().map(of_server).collect())
        };
        Some(RelayInfo {
            hosts: addresses(false),
            inside: addresses(true),
            load: self.relay_addresses(WORKLOAD_APP_NAME, false)?,
            trace,
        })
    }

    fn client_group(&self, app: &str, is_inside: bool) -> ClientGroup {
        ClientGroup {
            app: app.to_owned(),
            is_in_node_network: is_inside && self.net.links().is_some(),
        }
    }
}
