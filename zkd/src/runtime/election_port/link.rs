//! Sends and receives notifications on one election connection until it closes.
//!
//! Counterpart: `QuorumCnxManager.SendWorker` and `RecvWorker`.

use std::fmt;
use std::io;
use std::sync::Arc;

use tokio::io::{AsyncReadExt, BufReader};
use tokio::sync::Notify;
use tracing::{info, warn};

use super::super::net::{ReadHalf, WriteHalf};
use super::{ElectionEvent, RETIREMENT, Shared, Stream, is_silence};
use crate::election::Notification;
use crate::ids::ServerId;

/// Maximum length of a notification, in bytes.
const FRAME_LENGTH_MAX: i32 = 524_288;
/// Size of the read buffer. A notification is typically a few hundred bytes.
const READ_BUFFER_LENGTH: usize = 1024;

/// Identity of a connection, and the signals that the port sends to its task.
pub(super) struct Ends {
    pub(super) sid: ServerId,
    pub(super) generation: u64,
    pub(super) wake: Arc<Notify>,
    pub(super) retire: Arc<Notify>,
}

/// Why a connection ended.
enum End {
    /// The peer closed it between two notifications.
    Closed,
    /// An I/O error occurred, or the peer closed the connection in the middle of a notification.
    Io(io::Error),
    /// The length prefix is out of range.
    Length(i32),
    /// A newer connection is in use.
    Replaced,
    /// This server is shutting down.
    PortClosed,
}

impl fmt::Display for End {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Closed => write!(f, "the peer closed it"),
            Self::Io(error) => write!(f, "{error}"),
            Self::Length(length) => write!(f, "invalid notification length {length}"),
            Self::Replaced => write!(f, "replaced by a newer connection"),
            Self::PortClosed => write!(f, "this server is shutting down"),
        }
    }
}

impl From<io::Error> for End {
    fn from(error: io::Error) -> Self {
        Self::Io(error)
    }
}

/// Serves a connection until it closes. If it was the peer's current connection, reports the peer
/// as unreachable.
pub(super) async fn run(shared: Arc<Shared>, ends: Ends, stream: Stream) {
    let (input, output) = stream.into_split();
    let sid = ends.sid;
    let end = tokio::select! {
        end = read(&shared, sid, input) => end,
        end = write(&shared, &ends, output) => end,
        end = retired(&ends) => end,
        end = closed(&shared) => end,
    };
    let in_use = shared.forget(sid, ends.generation);
    if let End::Length(_) = end {
        warn!(%sid, reason = %end, "Connection broken: closed an election connection after a protocol error");
    } else {
        info!(%sid, reason = %end, "election connection closed");
    }
    if in_use {
        shared.tell(ElectionEvent::Unreachable(sid)).await;
        if matches!(&end, End::Io(error) if is_silence(error)) {
            Shared::on_silence(&shared, sid);
        } else {
            Shared::on_loss(&shared, sid).await;
        }
    }
}

/// Completes [`DRAIN_TIMEOUT`] after the connection was replaced, so that notifications in flight
/// are still read.
async fn retired(ends: &Ends) -> End {
    ends.retire.notified().await;
    tokio::time::sleep(RETIREMENT).await;
    End::Replaced
}

/// Completes when the port is dropped, or at once if it already was.
async fn closed(shared: &Shared) -> End {
    // The sender lives as long as `shared`: the wait cannot fail.
    let _ = shared
        .closing
        .subscribe()
        .wait_for(|closing| *closing)
        .await;
    End::PortClosed
}

async fn write(shared: &Shared, ends: &Ends, mut output: WriteHalf) -> End {
    loop {
        while let Some(frame) = shared.take_frame(ends.sid, ends.generation) {
            if let Err(error) = output.send(&frame).await {
                return error.into();
            }
        }
        ends.wake.notified().await;
    }
}

async fn read(shared: &Shared, from: ServerId, input: ReadHalf) -> End {
    let mut input = BufReader::with_capacity(READ_BUFFER_LENGTH, input);
    let mut payload = Vec::new();
    let mut complained = false;
    loop {
        if let Err(end) = read_frame(&mut input, &mut payload).await {
            return end;
        }
        match Notification::decode(&payload) {
            Ok(notification) => {
                let event = ElectionEvent::Notification { from, notification };
                shared.tell(event).await;
            }
            // Skip it, as Apache ZooKeeper does, and log only once per connection.
            Err(reason) if !complained => {
                complained = true;
                warn!(sid = %from, %reason, length = payload.len(), "Skipping the processing of a partial / malformed notification");
            }
            Err(_) => {}
        }
    }
}

async fn read_frame(input: &mut BufReader<ReadHalf>, payload: &mut Vec<u8>) -> Result<(), End> {
    let mut length = [0; 4];
    if input.read(&mut length[..1]).await? == 0 {
        return Err(End::Closed);
    }
    input.read_exact(&mut length[1..]).await?;
    let length = i32::from_be_bytes(length);
    if !(1..=FRAME_LENGTH_MAX).contains(&length) {
        return Err(End::Length(length));
    }
    // The buffer grows with what arrives, not with what the length claims.
    payload.clear();
    let length = u64::try_from(length).expect("checked above");
    let got = input.take(length).read_to_end(payload).await?;
    if (got as u64) < length {
        return Err(End::Io(io::ErrorKind::UnexpectedEof.into()));
    }
    Ok(())
}
