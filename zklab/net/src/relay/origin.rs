//! Determines the application to which a client connection belongs.
//!
//! All of the user's programs connect to the same relay addresses. Behind the links, the source
//! address identifies the application. On the host, the process that holds the socket does.

use std::io;
use std::net::SocketAddr;

use tokio::net::TcpStream;
use zklab_base::id::NodeId;

use super::{ClientGroup, OTHER_CLIENTS_APP_NAME, Relay};

/// Returns the group of a connection that a port of `group` has accepted. A connection that has
/// bypassed its link is instead forwarded over that link until it closes, with the result `None`.
pub(super) async fn identify(
    relay: &Relay,
    client: &mut TcpStream,
    mut group: ClientGroup,
    node: NodeId,
) -> Option<ClientGroup> {
    if group.app != OTHER_CLIENTS_APP_NAME {
        return Some(group);
    }

    // Behind the links, the source address identifies the application. On the host, the process
    // that holds the socket does.
    let host = &relay.host;
    let app = if group.is_in_node_network {
        host.app_at(client.peer_addr().ok()?.ip())
    } else if let Some(programs) = host.programs()
        && let Some(endpoint) = programs.endpoint_of(client).await
    {
        let behind_links = ClientGroup {
            is_in_node_network: true,
            ..group.clone()
        };
        if let Some(to) = relay.address(&behind_links, node) {
            let route = host.route(endpoint, to).ok()?;
            // Errors only end this connection.
            let _ = forward(client, route).await;
            return None;
        }
        host.app_name(endpoint)
    } else {
        None
    };

    group.app = app.unwrap_or(group.app);
    Some(group)
}

async fn forward(client: &mut TcpStream, to: SocketAddr) -> io::Result<()> {
    let mut server = TcpStream::connect(to).await?;
    server.set_nodelay(true)?;
    (tokio::io::copy_bidirectional(client, &mut server).await).map(drop)
}
