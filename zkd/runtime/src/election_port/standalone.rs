//! Detects a member that still runs standalone, and therefore has no election port.
//!
//! When a list grows from 1 server to 3, the two new servers are a quorum without any data. While a
//! server votes for an empty history, it sends `srvr` to the client port of each member whose
//! election port refuses connections. `peer::newcomer` acts on the result.

use std::io;
use std::time::Duration;

use tokio::io::{AsyncReadExt, AsyncWriteExt};
use zkd_config::Config;
use zkd_proto::event::ServerState;
use zkd_proto::ids::{Epoch, ServerId, Zxid};
use zkd_replication::election::{Notification, Vote};

use super::{ElectionEvent, PortState};
use crate::net::{self, HostPort};
use crate::resolver::Resolver;

/// Must be shorter than the time for which a quorum of empty servers waits for a member.
const PROBE_TIMEOUT: Duration = Duration::from_millis(800);
const RESPONSE_BYTES_MAX: u64 = 4096;

/// Returns the client addresses of a member: its hosts, with the client port of its server line or,
/// if the line has none, this server's `clientPort`.
pub(super) fn client_addresses(config: &Config, sid: ServerId) -> Vec<HostPort> {
    let Some(server) = config.servers.server(sid) else {
        return Vec::new();
    };
    let port = server.client.as_ref().map(|(_, port)| *port);
    let port = port.or(config.client_port);
    let hosts = server.addresses.iter().map(|address| address.host.clone());
    hosts.filter_map(|host| Some((host, port?))).collect()
}

/// Reports `sid` with a notification in the state `Standalone`, which does not exist on the wire,
/// if that server runs standalone and this server votes for an empty history.
pub(super) async fn report_if_standalone(shared: &PortState, sid: ServerId) {
    let addresses = match shared.peers.lock().by_id.get(&sid) {
        Some(peer) if peer.votes_for_server_without_data && !peer.client_addresses.is_empty() => {
            peer.client_addresses.clone()
        }
        _ => return,
    };

    let result = tokio::time::timeout(PROBE_TIMEOUT, is_standalone(&addresses)).await;
    if !matches!(result, Ok(Ok(true))) {
        return;
    }

    let notification = Notification {
        state: ServerState::Standalone,
        vote: Vote {
            leader: sid,
            zxid: Zxid::NONE,
            election_epoch: 0,
            peer_epoch: Epoch::NONE,
        },
        version: 0,
        config: None,
    };
    let event = ElectionEvent::Notification {
        from: sid,
        notification,
    };
    shared.emit(event).await;
}

async fn is_standalone(addresses: &[HostPort]) -> io::Result<bool> {
    let mut stream = net::connect_any(addresses, &Resolver::default(), PROBE_TIMEOUT)
        .await?
        .stream;
    stream.write_all(b"srvr").await?;
    let mut response = String::new();
    stream
        .take(RESPONSE_BYTES_MAX)
        .read_to_string(&mut response)
        .await?;
    Ok(response.lines().any(|line| line == "Mode: standalone"))
}
