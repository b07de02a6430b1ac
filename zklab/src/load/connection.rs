//! One client connection. Each received frame is timestamped when it is read.

use std::net::SocketAddr;
use std::time::Duration;

use tokio::io::AsyncWriteExt;
use tokio::net::tcp::OwnedWriteHalf;
use tokio::sync::mpsc;
use tokio::task::JoinHandle;
use zkd::client::{SessionState, request};
use zkd::ids::Xid;
use zkd::jute::Writer;
use zkd::record::opcode::OpCode;

use crate::clock::now_us;
use crate::probe::session::{SessionError, handshake, read_frame};

/// Capacity of the queue of received frames. The reader task waits while it is full.
const FRAMES_MAX: usize = 1024;

/// Client connection with an established session.
#[derive(Debug)]
pub(super) struct Connection {
    writer: OwnedWriteHalf,
    /// Received frames, each with the time at which its last byte was read. Closes with the
    /// connection.
    pub(super) frames: mpsc::Receiver<(u64, Vec<u8>)>,
    reader: JoinHandle<()>,
    /// Session timeout that the server negotiated.
    pub(super) negotiated_timeout: Duration,
}

impl Drop for Connection {
    fn drop(&mut self) {
        self.reader.abort();
    }
}

impl Connection {
    /// Connects and creates a session, or resumes the one in `session`.
    pub(super) async fn open(
        address: SocketAddr,
        session: &mut SessionState,
        session_timeout: Duration,
        connect_timeout: Duration,
    ) -> Result<Self, SessionError> {
        let (stream, response) =
            handshake(address, session, session_timeout, connect_timeout).await?;
        let (mut half, writer) = stream.into_split();
        let (sender, frames) = mpsc::channel(FRAMES_MAX);
        let reader = tokio::spawn(async move {
            while let Ok(bytes) = read_frame(&mut half).await {
                if sender.send((now_us(), bytes)).await.is_err() {
                    break;
                }
            }
        });
        Ok(Self {
            writer,
            frames,
            reader,
            negotiated_timeout: Duration::from_millis(response.timeout_ms.unsigned_abs().into()),
        })
    }

    /// Sends a request.
    pub(super) async fn send(
        &mut self,
        xid: Xid,
        op: OpCode,
        body: impl FnOnce(&mut Writer<'_>),
    ) -> Result<(), SessionError> {
        Ok(self.writer.write_all(&request(xid, op, body)).await?)
    }
}
