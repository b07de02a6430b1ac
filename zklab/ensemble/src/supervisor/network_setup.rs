//! Chooses and creates the network of a new lab, and lists the ports that it takes.

use std::net::SocketAddr;
use std::sync::Arc;

use zklab_base::error::LabError;
use zklab_base::id::NodeId;
use zklab_net::links::port_forward::{LocalhostPorts, PortRequest};
use zklab_net::links::proxy::ProxyNetwork;
use zklab_net::links::{self, Loopback, NamespacedNetwork, NetKind, Network};

use super::protocol::UpRequest;
use crate::cluster::Ensemble;
use crate::node::ServerKind;

/// Creates the best available network of the requested kind. If that has no links, also returns
/// the reason.
pub(super) fn create(
    request: &UpRequest,
    nodes: &[NodeId],
) -> Result<(Box<dyn Network>, Option<String>), LabError> {
    let ports = PortRequest {
        localhost: match request.lab.setup.publish {
            // The relay opens these ports itself.
            Some(_) if request.lab.setup.forces_relay => LocalhostPorts::None,
            Some(port) => LocalhostPorts::From(port),
            None => LocalhostPorts::FirstFree,
        },
        others: request.lab.setup.settings.opened_ports(),
    };

    let mut last_error = None;
    for &kind in request.lab.net.backends_to_try() {
        let failure = match kind {
            NetKind::Loopback => {
                let why = last_error.map(|failure: LabError| failure.cause);
                return Ok((Box::new(Loopback::claim(nodes)?), why));
            }
            NetKind::Proxy => match check_proxy_support(request) {
                Ok(()) => {
                    return Ok((
                        Box::new(ProxyNetwork::create(nodes, &ports, request.seed)?),
                        None,
                    ));
                }
                Err(failure) => failure,
            },
            // The attempt could be fatal, if a seccomp filter is what denied the privileges.
            _ if request.lab.net == NetKind::Auto && links::needs_user_namespace() => continue,
            _ => match NamespacedNetwork::create(kind, nodes, request.seed) {
                Ok(mut net) => {
                    net.forward(&ports)?;
                    return Ok((Box::new(net), None));
                }
                Err(failure) => failure,
            },
        };
        last_error = Some(failure);
    }
    Err(last_error.unwrap_or_else(|| LabError::usage("no network type was specified")))
}

fn check_proxy_support(request: &UpRequest) -> Result<(), LabError> {
    request
        .servers()
        .try_for_each(ServerKind::check_proxy_support)
}

/// Returns the addresses that the lab offers on the host, by purpose and in the order of the nodes.
pub(super) fn offered_ports(lab: &Arc<Ensemble>) -> Vec<(String, Vec<String>)> {
    let on_each_node = |(name, port): (&str, u16)| {
        let address = |node| SocketAddr::from((lab.net.address(node), port)).to_string();
        (
            name.to_owned(),
            lab.ids().into_iter().map(address).collect(),
        )
    };

    let mut ports: Vec<(String, Vec<String>)> = Vec::new();
    if let Some(forwarder) = lab.net.port_forwarder() {
        let forwarded = forwarder.node_ports().iter();
        ports.extend(forwarded.map(|port| on_each_node((port.name, port.host))));
        let localhost = lab
            .slots()
            .into_iter()
            .filter_map(|slot| forwarder.localhost_address(slot));
        let addresses = localhost.map(|address| address.to_string()).collect();
        ports.insert(1, ("client".to_owned(), addresses));
    } else {
        let (quorum, election) = lab.net.peer_ports();
        let own = [
            ("client", lab.net.client_port()),
            ("quorum", quorum),
            ("election", election),
        ];
        let count = if lab.ids().len() == 1 { 1 } else { own.len() };
        let all = own
            .into_iter()
            .take(count)
            .chain(lab.spec.settings.opened_ports());
        ports.extend(all.map(on_each_node));
    }

    ports.extend(
        lab.relay_info()
            .map(|relay| ("relay".to_owned(), relay.hosts)),
    );
    ports.push(("internal".to_owned(), lab.net.internal_addresses()));
    ports.retain(|(_, addresses)| !addresses.is_empty());
    ports
}
