//! Sends and receives notifications on one election connection until it closes.
//!
//! Counterpart: `QuorumCnxManager.SendWorker` and `RecvWorker`.

use std::fmt;
use std::io::{self, ErrorKind};
use std::net::SocketAddr;
use std::sync::Arc;

use tokio::io::{AsyncRead, AsyncReadExt, BufReader};
use tokio::sync::Notify;
use tokio::time::Instant;
use tracing::{info, warn};

use super::super::net::{ReadHalf, WriteHalf};
use super::{ElectionEvent, PortState, REPLACED_DRAIN_TIMEOUT, Stream};
use crate::election::Notification;
use crate::ids::ServerId;

/// Maximum length of a notification, in bytes.
const FRAME_LENGTH_MAX: i32 = 524_288;
/// Size of the read buffer. A notification is typically a few hundred bytes.
const READ_BUFFER_LENGTH: usize = 1024;

/// Identity of a connection, and the signals that the port sends to its task.
pub(super) struct ConnectionContext {
    pub(super) sid: ServerId,
    pub(super) generation: u64,
    pub(super) frame_ready: Arc<Notify>,
    pub(super) replaced: Arc<Notify>,
}

/// Why a connection ended.
pub(super) enum CloseReason {
    /// The peer closed it between two notifications.
    Closed,
    /// An I/O error occurred, or the peer closed the connection in the middle of a notification.
    Io(io::Error),
    /// The length prefix is out of range.
    InvalidLength(i32),
    /// The peer belongs to another ensemble.
    OtherEnsemble,
    /// A newer connection is in use.
    Replaced,
    /// This server is shutting down.
    PortClosed,
}

impl fmt::Display for CloseReason {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Closed => write!(f, "the peer closed it"),
            Self::Io(error) => write!(f, "{error}"),
            Self::InvalidLength(length) => write!(f, "invalid notification length {length}"),
            Self::OtherEnsemble => write!(f, "the peer belongs to another ensemble"),
            Self::Replaced => write!(f, "replaced by a newer connection"),
            Self::PortClosed => write!(f, "this server is shutting down"),
        }
    }
}

impl From<io::Error> for CloseReason {
    fn from(error: io::Error) -> Self {
        Self::Io(error)
    }
}

/// Serves a connection until it closes. If it was the peer's current connection, reports the peer
/// as unreachable.
pub(super) async fn serve_connection(
    shared: Arc<PortState>,
    context: ConnectionContext,
    stream: Stream,
) {
    let peer = stream.socket().peer_addr();
    let peer = peer.unwrap_or(([0; 4], 0).into());
    let (input, mut output) = stream.into_split();
    let sid = context.sid;
    let reason = tokio::select! {
        end = run_read_loop(&shared, sid, peer, input) => end,
        end = run_write_loop(&shared, &context, &mut output) => end,
        end = wait_until_replaced(&context) => end,
        end = wait_until_port_closed(&shared) => end,
    };
    let in_use = shared.remove_connection(sid, context.generation);
    if let CloseReason::OtherEnsemble = reason {
        // A frame with only the identity lets the peer log the rejection too.
        let frame = shared
            .handshake
            .identity
            .sign_frame(&[])
            .unwrap_or_default();
        let _ = tokio::time::timeout(REPLACED_DRAIN_TIMEOUT, output.send(&frame)).await;
    } else if let CloseReason::InvalidLength(_) = reason {
        warn!(%sid, reason = %reason, "Connection broken: closed an election connection after a protocol error");
    } else {
        info!(%sid, reason = %reason, "election connection closed");
    }
    drop(output);
    if in_use {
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
    matches!(
        error.kind(),
        ErrorKind::TimedOut | ErrorKind::HostUnreachable | ErrorKind::NetworkUnreachable
    )
}

/// Completes [`DRAIN_TIMEOUT`] after the connection was replaced, so that notifications in flight
/// are still read.
async fn wait_until_replaced(context: &ConnectionContext) -> CloseReason {
    context.replaced.notified().await;
    tokio::time::sleep(REPLACED_DRAIN_TIMEOUT).await;
    CloseReason::Replaced
}

/// Completes when the port is dropped, or at once if it already was.
async fn wait_until_port_closed(shared: &PortState) -> CloseReason {
    // The sender lives as long as `shared`: the wait cannot fail.
    let _ = shared
        .closing
        .subscribe()
        .wait_for(|closing| *closing)
        .await;
    CloseReason::PortClosed
}

async fn run_write_loop(
    shared: &PortState,
    context: &ConnectionContext,
    output: &mut WriteHalf,
) -> CloseReason {
    loop {
        while let Some(frame) = shared.take_frame(context.sid, context.generation) {
            let signed = shared.handshake.identity.sign_frame(&frame);
            if let Err(error) = output.send(signed.as_deref().unwrap_or(&frame)).await {
                return error.into();
            }
        }
        context.frame_ready.notified().await;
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
        if let Err(end) = read_frame(&mut input, &mut payload).await {
            return end;
        }
        if shared
            .handshake
            .identity
            .rejects_frame(&payload, from, peer)
        {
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
