//! Keeps a server of another ensemble from taking the place of the member with its id.

use std::io;
use std::time::Duration;

use tokio::io::AsyncWriteExt;
use tokio::time::timeout;
use zkd_proto::ids::ServerId;
use zkd_replication::election::Notification;

use super::connection::read_frame;
use super::{ElectionEvent, PortState, Stream};

/// Time for which a new connection is screened if the peer sends nothing.
const FIRST_FRAME_WAIT: Duration = Duration::from_millis(500);

/// Exchanges one notification on a new connection, if it would replace an existing one and this
/// server has an identity to compare.
///
/// # Errors
/// If the peer belongs to another ensemble, or the connection fails.
pub(super) async fn screen_replacement(
    shared: &PortState,
    sid: ServerId,
    stream: &mut Stream,
) -> io::Result<()> {
    let identity = &shared.handshake.identity;
    let last_frame = {
        let peers = shared.peers.lock();
        let peer = peers.by_id.get(&sid).filter(|peer| peer.link.is_some());
        peer.and_then(|peer| peer.last_frame.clone())
    };
    let last_frame = last_frame.filter(|_| identity.has_identity());
    let Some(frame) = last_frame.and_then(|frame| identity.sign_frame(&frame)) else {
        return Ok(());
    };

    let mut payload = Vec::new();
    let exchange = async {
        stream.write_all(&frame).await?;
        stream.flush().await?;
        if timeout(FIRST_FRAME_WAIT, stream.peek_byte()).await.is_err() {
            return Ok(());
        }
        let read = read_frame(stream, &mut payload).await;
        read.map_err(|reason| io::Error::other(reason.to_string()))
    };
    timeout(shared.options.handshake_timeout, exchange).await??;

    if identity.rejects_frame(&payload, sid, stream.socket().peer_addr()?) {
        return Err(io::Error::other("the peer belongs to another ensemble"));
    }
    emit_notification(shared, sid, &payload).await;
    Ok(())
}

async fn emit_notification(shared: &PortState, from: ServerId, payload: &[u8]) {
    if let Ok(notification) = Notification::decode(payload) {
        let event = ElectionEvent::Notification { from, notification };
        shared.emit(event).await;
    }
}
