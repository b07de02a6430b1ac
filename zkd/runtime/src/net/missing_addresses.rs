//! The addresses of a port that this host does not have yet, for example before DHCP has finished.

use std::net::SocketAddr;

use socket2::Socket;

use super::HostPort;
use crate::resolver::{Resolver, with_port};

/// The parts of a port's endpoints that could not be bound.
#[derive(Clone, Debug, Default)]
pub(super) struct MissingAddresses {
    pub(super) addresses: Vec<SocketAddr>,
    /// The endpoints whose names did not resolve.
    pub(super) names: Vec<HostPort>,
}

impl MissingAddresses {
    pub(super) fn is_empty(&self) -> bool {
        self.addresses.is_empty() && self.names.is_empty()
    }

    /// Tries each address with `bind`, and returns the sockets of those that are no longer missing.
    /// Does not wait for lookups: the next call uses their results.
    pub(super) fn bind_arrived(
        &mut self,
        bind: impl Fn(SocketAddr) -> Option<Socket>,
    ) -> Vec<Socket> {
        self.names.retain(|(host, port)| {
            let resolver = Resolver::default();
            let Some(found) = resolver.state(host).value else {
                resolver.refresh(host);
                return true;
            };
            let found = found.into_iter().map(|address| with_port(address, *port));
            self.addresses.extend(found);
            false
        });

        let mut sockets = Vec::new();
        self.addresses.retain(|address| {
            let socket = bind(*address);
            let is_missing = socket.is_none();
            sockets.extend(socket);
            is_missing
        });
        sockets
    }
}
