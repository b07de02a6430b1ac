//! Makes the TCP ports of an application that has its own network namespace reachable from the
//! host, at the application's address.
//!
//! The lab cannot know these ports in advance, so it lists the application's listening sockets
//! periodically. A port stays bound once it was seen, and refuses connections while the application
//! does not listen. As on a real host, a port on the application's 127.0.0.1 stays private.

use std::collections::{BTreeMap, BTreeSet};
use std::net::{Ipv4Addr, SocketAddrV4};
use std::os::fd::OwnedFd;
use std::sync::Arc;

use super::{ForwardRoute, ForwardedNode, PortForwarder, PortStatus};
use crate::links::gate::GatedListener;
use crate::links::sock_diag::listening_addresses;

/// The forwarded ports of one application.
#[derive(Debug)]
pub(in crate::links) struct AppPorts {
    address: Ipv4Addr,
    /// Socket that lists the sockets of the application's namespace.
    diag: OwnedFd,
    ports: BTreeMap<u16, ForwardedNode>,
    /// The errors that [`Self::update`] has returned.
    reported: BTreeSet<String>,
}

impl AppPorts {
    pub(in crate::links) fn new(address: Ipv4Addr, diag: OwnedFd) -> Self {
        Self {
            address,
            diag,
            ports: BTreeMap::new(),
            reported: BTreeSet::new(),
        }
    }

    /// Forwards the ports on which the application now listens. Returns the errors that are new.
    pub(in crate::links) fn update(
        &mut self,
        forwarder: &PortForwarder,
        is_link_cut: bool,
    ) -> Vec<String> {
        let mut errors = Vec::new();
        let addresses = listening_addresses(&self.diag).unwrap_or_else(|error| {
            errors.push(format!(
                "failed to list the application's ports, so the host cannot reach them: {error}; \
                 use --net proxy"
            ));
            Vec::new()
        });

        // As on a real host, a port on the application's 127.0.0.1 stays private.
        let listening: BTreeSet<u16> = addresses
            .iter()
            .filter(|address| address.ip().is_unspecified() || address.ip() == self.address)
            .map(|address| address.port())
            .collect();

        let forwarded = BTreeSet::from_iter(self.ports.keys().copied());
        for &port in listening.difference(&forwarded) {
            let target = SocketAddrV4::new(self.address, port);
            match GatedListener::bind(target.into()) {
                Ok(listener) => {
                    let forwarding = forward(forwarder, listener, target);
                    self.ports.insert(port, forwarding);
                }
                Err(error) => errors.push(format!(
                    "programs outside the lab cannot reach {target}: {error}; use another port, \
                     or run them with `zklab exec`"
                )),
            }
        }

        // A port stays bound, and refuses connections while the application does not listen.
        for (port, forwarding) in &self.ports {
            let status = PortStatus {
                is_down: !listening.contains(port),
                is_link_cut,
                ..PortStatus::default()
            };
            forwarding
                .status
                .send_if_modified(|old| std::mem::replace(old, status) != status);
        }

        errors.retain(|error| self.reported.insert(error.clone()));
        errors
    }
}

fn forward(
    forwarder: &PortForwarder,
    listener: GatedListener,
    target: SocketAddrV4,
) -> ForwardedNode {
    let mut port = ForwardedNode::default();
    let route = ForwardRoute {
        dial: Arc::clone(&forwarder.dial),
        programs: None,
        server: None,
        target,
        is_client_port: false,
        status: port.status.subscribe(),
    };
    port.tasks.push(route.serve(listener));
    port
}
