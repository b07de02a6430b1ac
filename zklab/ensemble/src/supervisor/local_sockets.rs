//! Makes `zkd top` and `zkd end-session` work with the client addresses that the lab forwards.
//!
//! Those commands search their own network namespace for a Unix socket that is named after the
//! client address. The supervisor offers one for each forwarded address, in the lab's private
//! directory, and connects it to the socket of the node's current process.

use std::net::SocketAddr;
use std::sync::{Arc, Weak};
use std::{fs, io};

use tokio::net::{UnixListener, UnixStream};
use zkd_proto::log;
use zkd_runtime::local_socket_name;
use zklab_base::id::NodeId;

use super::lab::Lab;
use crate::cluster::Ensemble;

/// Offers the sockets of a node until the lab stops.
pub(super) fn forward(lab: &Lab, node: NodeId) {
    let net = &lab.ensemble.net;
    let own = SocketAddr::from((net.address(node), net.client_port()));
    let forwarder = net.port_forwarder();
    let localhost = forwarder.and_then(|ports| ports.localhost_address(node.index()));
    let hidden = net.kind().has_namespaces().then_some(own);
    for address in localhost.into_iter().chain(hidden) {
        let path = lab.dir.socket().with_file_name(local_socket_name(address));
        let created = path.parent().map_or(Ok(()), fs::create_dir_all);
        match created.and_then(|()| UnixListener::bind(&path)) {
            Ok(listener) => drop(tokio::spawn(accept(
                listener,
                Arc::downgrade(&lab.ensemble),
                node,
                own,
            ))),
            Err(error) => log::warn!(%error, ?path, "failed to create a socket for `zkd top`"),
        }
    }
}

async fn accept(listener: UnixListener, lab: Weak<Ensemble>, node: NodeId, own: SocketAddr) {
    while let Ok((client, _)) = listener.accept().await {
        if let Some(process) = lab
            .upgrade()
            .and_then(|lab| lab.reported_state(node).process)
        {
            tokio::spawn(forward_connection(client, process.pid(), own));
        }
    }
}

async fn forward_connection(mut client: UnixStream, pid: u32, own: SocketAddr) -> io::Result<()> {
    let table = fs::read(format!("/proc/{pid}/net/unix"))?;
    let name = local_socket_name(own);
    for line in String::from_utf8_lossy(&table).lines() {
        // The path is the last column, and the only one with a slash.
        if let Some(start) = line.find('/').filter(|_| line.ends_with(&name))
            && let Ok(mut server) = UnixStream::connect(&line[start..]).await
            && server.peer_cred()?.uid() == nix::unistd::geteuid().as_raw()
        {
            return tokio::io::copy_bidirectional(&mut client, &mut server)
                .await
                .map(drop);
        }
    }
    Ok(())
}
