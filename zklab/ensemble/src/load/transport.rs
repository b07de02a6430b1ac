//! Plaintext or TLS socket that delivers each received frame with the time at which it was read.

use std::io::{self, Read, Write};
use std::net::{Shutdown, SocketAddr};
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use tokio::io::AsyncWriteExt;
use tokio::net::TcpStream;
use tokio::net::tcp::OwnedWriteHalf;
use tokio::sync::mpsc;
use tokio::task::JoinHandle;
use zkd_proto::client::FrameDecoder;
use zkd_runtime::{SecureStream, TlsClient};
use zklab_base::clock::now_us;
use zklab_net::probe::session::read_frame;

use super::access::ConnectionSettings;

/// Capacity of the queue of received frames. The reader waits while it is full.
const FRAMES_MAX: usize = 1024;

/// Body of a received frame, with the time at which its last byte was read.
pub(super) type TimedFrame = (u64, Vec<u8>);

/// Sending side of a socket. Dropping it closes the socket.
#[derive(Debug)]
pub(super) enum Transport {
    Plain {
        writer: OwnedWriteHalf,
        reader: JoinHandle<()>,
    },
    /// zkd's TLS client is blocking, so a thread reads from it. Writes do not block in practice,
    /// because the few small requests in flight always fit into the socket's buffer.
    Secure {
        writer: SecureStream,
        read_error: Arc<OnceLock<String>>,
    },
}

impl Transport {
    /// Connects to `address`. The returned queue of frames closes with the connection.
    pub(super) async fn connect(
        address: SocketAddr,
        access: &ConnectionSettings,
        timeout: Duration,
    ) -> io::Result<(Self, mpsc::Receiver<TimedFrame>)> {
        let stream = TcpStream::connect(address).await?;
        stream.set_nodelay(true)?;
        let (sender, frames) = mpsc::channel(FRAMES_MAX);
        if let Some(tls) = access.tls.clone() {
            let (socket, host) = (stream.into_std()?, access.host_name(address));
            let start = move || Self::start_tls(&tls, socket, &host, timeout, sender);
            return Ok((tokio::task::spawn_blocking(start).await??, frames));
        }
        let (mut half, writer) = stream.into_split();
        let reader = tokio::spawn(async move {
            while let Ok(bytes) = read_frame(&mut half).await {
                if sender.send((now_us(), bytes)).await.is_err() {
                    break;
                }
            }
        });
        Ok((Self::Plain { writer, reader }, frames))
    }

    fn start_tls(
        tls: &TlsClient,
        socket: std::net::TcpStream,
        host: &str,
        timeout: Duration,
        sender: mpsc::Sender<TimedFrame>,
    ) -> io::Result<Self> {
        socket.set_nonblocking(false)?;
        socket.set_write_timeout(Some(timeout))?;
        socket.set_read_timeout(Some(timeout))?;
        let writer = tls.connect(socket, host)?;
        writer.socket().set_read_timeout(None)?;
        let reader = writer.try_clone()?;
        let read_error = Arc::new(OnceLock::new());
        let error_slot = Arc::clone(&read_error);
        std::thread::Builder::new().spawn(move || {
            if let Err(error) = read_frames(reader, &sender) {
                error_slot.get_or_init(|| error.to_string());
            }
        })?;
        Ok(Self::Secure { writer, read_error })
    }

    pub(super) async fn send(&mut self, bytes: &[u8]) -> io::Result<()> {
        match self {
            Self::Plain { writer, .. } => writer.write_all(bytes).await,
            Self::Secure { writer, .. } => writer.write_all(bytes),
        }
    }

    /// Returns the reason why the queue of frames has closed. With TLS 1.3, a server rejects the
    /// client's certificate only after the handshake, so that error appears here.
    pub(super) fn close_reason(&self) -> io::Error {
        let reason = match self {
            Self::Plain { .. } => {
                "the server closed the connection; it may have no quorum, or require TLS"
            }
            Self::Secure { read_error, .. } => read_error.get().map_or(
                "the server closed the connection; it may have no quorum",
                String::as_str,
            ),
        };
        io::Error::other(reason)
    }
}

impl Drop for Transport {
    fn drop(&mut self) {
        match self {
            Self::Plain { reader, .. } => reader.abort(),
            // This ends the reader thread. It fails only if the connection is already closed.
            Self::Secure { writer, .. } => drop(writer.socket().shutdown(Shutdown::Both)),
        }
    }
}

/// Forwards frames until the connection or the queue closes.
fn read_frames(mut stream: SecureStream, sender: &mpsc::Sender<TimedFrame>) -> io::Result<()> {
    let mut decoder = FrameDecoder::default();
    let mut buffer = [0; 4096];
    loop {
        let length = stream.read(&mut buffer)?;
        if length == 0 {
            return Ok(());
        }
        decoder.push(&buffer[..length]);
        while let Some(frame) = decoder.take_frame().map_err(io::Error::other)? {
            if sender.blocking_send((now_us(), frame.to_vec())).is_err() {
                return Ok(());
            }
        }
    }
}
