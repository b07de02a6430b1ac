//! Keeps a server from using a stranger at an address that a member's name no longer has.
//!
//! The election port and the quorum port apply the same rule before they send anything: the server at
//! such an address must show this ensemble's id. It is asked on a separate election connection, as by
//! an unlisted observer, so a stranger sees nothing that could disturb its own ensemble.

use std::io;
use std::net::IpAddr;
use std::time::Duration;

use tokio::io::AsyncWriteExt;
use tokio::time::timeout;
use zkd_proto::event::ServerState;
use zkd_proto::ids::{Epoch, ServerId, Zxid};
use zkd_proto::jute::Writer;
use zkd_replication::election::{Notification, Vote};

use super::connection::read_frame;
use super::initial_message::{ANONYMOUS, InitialMessage};
use crate::net::{self, DialedConnection, HostPort, PeerHandshake};
use crate::os::clock;
use crate::resolver::Resolver;

/// Length in bytes of a notification in the format of ZooKeeper 3.4, which has no list to compare.
const LEN_WITHOUT_MEMBER_LIST: usize = 40;

/// Where the election port of a member is.
#[derive(Clone, Debug, Default)]
pub(crate) struct ElectionContact {
    /// The member's configured election addresses.
    pub(super) addresses: Vec<HostPort>,
    /// For a member without an id to show, such as Apache ZooKeeper: the addresses that its names
    /// had while its current election connection was open. The member cannot have moved since.
    pub(super) confirmed_ips: Vec<IpAddr>,
}

impl ElectionContact {
    /// Checks that `dialed` may be used as a connection to the member.
    ///
    /// # Errors
    /// If its address is withdrawn, and the server there does not show this ensemble's id within
    /// `limit`.
    pub(crate) async fn admit(
        &self,
        dialed: &DialedConnection,
        resolver: &Resolver,
        handshake: &PeerHandshake,
        limit: Duration,
    ) -> io::Result<()> {
        let host = dialed.host();
        let ip = dialed.address.ip().to_canonical();
        if !resolver.is_withdrawn(&host, dialed.address.ip()) || self.confirmed_ips.contains(&ip) {
            return Ok(());
        }

        let has_own_id = handshake.identity.status.facts().ensemble_id.is_some();
        let port = self.addresses.iter().find(|(name, _)| *name == host);
        if let Some((_, port)) = port.filter(|_| has_own_id) {
            let asking = request_notification((ip, *port), &host, resolver, handshake, limit);
            if let Ok(Ok(payload)) = timeout(limit, Box::pin(asking)).await
                && handshake.identity.has_own_ensemble_id(&payload)
            {
                return Ok(());
            }
        }

        Err(io::Error::other(format!(
            "the name {host} no longer exists, and the server at its last address has not shown \
             this ensemble's id"
        )))
    }
}

/// Returns the addresses that a new lookup finds for the hosts of `addresses`.
pub(super) async fn look_up_afresh(addresses: &[HostPort]) -> Vec<IpAddr> {
    let resolver = Resolver::default();
    let mut found = Vec::new();
    for (host, _) in addresses {
        resolver.refresh(host);
        let known = resolver.wait(host).await;
        if resolver.state(host).error.is_none() {
            found.extend(known.iter().map(|address| address.ip().to_canonical()));
        }
    }
    found
}

/// Returns the notification with which the election port at this address responds to an observer.
async fn request_notification(
    (ip, port): (IpAddr, u16),
    host: &str,
    resolver: &Resolver,
    handshake: &PeerHandshake,
    limit: Duration,
) -> io::Result<Vec<u8>> {
    let mut dialed = net::connect_any(&[(ip.to_string(), port)], resolver, limit).await?;
    dialed.name = Some(host.to_owned());
    let mut stream = handshake.connect_tls_if_enabled(dialed).await?;

    // A server keeps the connection of a larger id, and limits its responses to each id. A wildcard
    // address is never dialed back.
    let unused_id = ServerId(ANONYMOUS.0 - 1 - i64::from(clock::monotonic_us() as u32));
    let initial_message = InitialMessage::encode(unused_id, &[("0.0.0.0".to_owned(), port)]);
    stream.write_all(&initial_message).await?;
    stream.flush().await?;
    handshake.authenticate_self(&mut stream, host).await?;

    let no_vote = Vote {
        leader: ServerId::NONE,
        zxid: Zxid(i64::MIN),
        election_epoch: 0,
        peer_epoch: Epoch(i64::MIN),
    };
    let notification = Notification::new(ServerState::Looking, no_vote, "".into());
    let mut frame = Vec::new();
    Writer::new(&mut frame).buffer(Some(&notification.encode()[..LEN_WITHOUT_MEMBER_LIST]));
    stream.write_all(&frame).await?;
    stream.flush().await?;

    let mut payload = Vec::new();
    let read = read_frame(&mut stream, &mut payload).await;
    read.map_err(io::Error::other)?;
    Ok(payload)
}
