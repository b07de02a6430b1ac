//! Sends and receives notifications on one election connection until it closes.
//!
//! Counterpart: `QuorumCnxManager.SendWorker` and `RecvWorker`.

use std::io::{self, ErrorKind};
use std::net::SocketAddr;
use std::sync::Arc;

use tokio::io::{AsyncRead, AsyncReadExt, BufReader};
use tokio::sync::Notify;
use tokio::time::Instant;
use zkd_proto::ids::ServerId;
use zkd_proto::log::{debug, info, warn};
use zkd_replication::election::Notification;

use super::{ElectionEvent, PortState, REPLACED_DRAIN_TIMEOUT, Stream};
use crate::net::{ReadHalf, WriteHalf};

/// Maximum length of a notification, in bytes.
const FRAME_LENGTH_MAX: i32 = 524_288;
/// Size of the read buffer. A notification is typically a few hundred bytes.
const READ_BUFFER_LENGTH: usize = 1024;

/// The signals that the port sends to a connection's task. Their address identifies the connection.
#[derive(Debug, Default)]
pub(super) struct ConnectionSignals {
    /// Notified when there is a frame to send.
    pub(super) frame_ready: Notify,
    /// Notified when a newer connection has replaced this one.
    pub(super) replaced: Notify,
}

/// Why a connection ended.
#[derive(Debug, thiserror::Error)]
pub(super) enum CloseReason {
    #[error("the peer closed it")]
    Closed,
    /// An I/O error occurred, or the peer closed the connection in the middle of a notification.
    #[error(transparent)]
    Io(#[from] io::Error),
    #[error("invalid notification length {0}")]
    InvalidLength(i32),
    #[error("the peer belongs to another ensemble")]
    OtherEnsemble,
    #[error("replaced by a newer connection")]
    Replaced,
    #[error("this server is shutting down")]
    PortClosed,
}

/// Serves a connection until it closes. If it was the peer's current connection, reports the peer
/// as unreachable.
pub(super) async fn serve_connection(
    shared: Arc<PortState>,
    sid: ServerId,
    signals: Arc<ConnectionSignals>,
    stream: Stream,
) {
    let peer = stream.socket().peer_addr();
    let peer = peer.unwrap_or(([0; 4], 0).into());
    let (input, mut output) = stream.into_split();
    let mut closing = shared.closing.subscribe();

    // A replaced connection is read for a while, because notifications may be in flight.
    let replaced = async {
        signals.replaced.notified().await;
        tokio::time::sleep(REPLACED_DRAIN_TIMEOUT).await;
    };
    let reason = tokio::select! {
        reason = run_read_loop(&shared, sid, peer, input) => reason,
        reason = run_write_loop(&shared, sid, &signals, &mut output) => reason,
        () = replaced => CloseReason::Replaced,
        _ = closing.wait_for(|closing| *closing) => CloseReason::PortClosed,
    };

    let was_current = shared.remove_connection(sid, &signals);
    if let CloseReason::OtherEnsemble = reason {
        // A frame with only the identity lets the peer log the rejection too.
        let frame = shared.handshake.identity.sign_frame(&[]);
        let frame = frame.unwrap_or_default();
        let _ = tokio::time::timeout(REPLACED_DRAIN_TIMEOUT, output.send(&frame)).await;
    } else if let CloseReason::InvalidLength(_) = reason {
        warn!(%sid, reason = %reason, "Connection broken: closed an election connection after a protocol error");
    } else if matches!(reason, CloseReason::Closed | CloseReason::Io(_))
        && was_current
        && shared.is_failing(sid)
    {
        debug!(%sid, reason = %reason, "election connection closed without a notification");
        let reason = format!(
            "connections to {} are accepted, but end without a notification; if a proxy listens \
             there, check the server behind it",
            peer.ip()
        );
        shared.warn_unreachable(sid, reason);
    } else {
        info!(%sid, reason = %reason, "election connection closed");
    }
    drop(output);

    if was_current {
        let error = format!("the connection has ended: {reason}");
        (shared.handshake.identity.status.members()).record_closed(sid, error);
        shared.emit(ElectionEvent::Unreachable(sid)).await;
        if matches!(&reason, CloseReason::Io(error) if is_no_response(error)) {
            PortState::resend_last_frame(&shared, sid);
        } else {
            PortState::redial_if_looking(&shared, sid, Instant::now()).await;
        }
    }
}

/// Returns true if the error means that the peer did not respond. Unlike a reset, this does not
/// show that the server is down.
fn is_no_response(error: &io::Error) -> bool {
    use ErrorKind::{HostUnreachable, NetworkUnreachable, TimedOut};
    matches!(
        error.kind(),
        TimedOut | HostUnreachable | NetworkUnreachable
    )
}

async fn run_write_loop(
    shared: &PortState,
    sid: ServerId,
    signals: &Arc<ConnectionSignals>,
    output: &mut WriteHalf,
) -> CloseReason {
    loop {
        while let Some(frame) = shared.take_frame(sid, signals) {
            let signed = shared.handshake.identity.sign_frame(&frame);
            if let Err(error) = output.send(signed.as_deref().unwrap_or(&frame)).await {
                return error.into();
            }
        }
        signals.frame_ready.notified().await;
    }
}

async fn run_read_loop(
    shared: &PortState,
    from: ServerId,
    peer: SocketAddr,
    input: ReadHalf,
) -> CloseReason {
    let mut input = BufReader::with_capacity(READ_BUFFER_LENGTH, input);
    let mut payload = Vec::new();
    let mut has_warned = false;
    loop {
        if let Err(reason) = read_frame(&mut input, &mut payload).await {
            return reason;
        }
        if (shared.handshake.identity).rejects_frame(&payload, from, peer) {
            return CloseReason::OtherEnsemble;
        }

        match Notification::decode(&payload) {
            Ok(notification) => {
                shared.reset_back_off(from);
                let event = ElectionEvent::Notification { from, notification };
                shared.emit(event).await;
            }
            // Skip it, as Apache ZooKeeper does, and log only once per connection.
            Err(reason) if !has_warned => {
                has_warned = true;
                warn!(sid = %from, %reason, length = payload.len(), "Skipping the processing of a partial / malformed notification");
            }
            Err(_) => {}
        }
    }
}

pub(super) async fn read_frame(
    input: &mut (impl AsyncRead + Unpin),
    payload: &mut Vec<u8>,
) -> Result<(), CloseReason> {
    let mut length = [0; 4];
    if input.read(&mut length[..1]).await? == 0 {
        return Err(CloseReason::Closed);
    }
    input.read_exact(&mut length[1..]).await?;
    let length = i32::from_be_bytes(length);
    if !(1..=FRAME_LENGTH_MAX).contains(&length) {
        return Err(CloseReason::InvalidLength(length));
    }
    // The buffer grows with what arrives, not with what the length claims.
    payload.clear();
    let length = u64::try_from(length).expect("checked above");
    let got = input.take(length).read_to_end(payload).await?;
    if (got as u64) < length {
        return Err(CloseReason::Io(ErrorKind::UnexpectedEof.into()));
    }
    Ok(())
}
