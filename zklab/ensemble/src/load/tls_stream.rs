//! Adapts zkd's blocking TLS client to the stream that a session needs.

use std::io::{self, Read, Write};
use std::net::{Shutdown, SocketAddr};
use std::pin::Pin;
use std::task::{Context, Poll, ready};
use std::time::Duration;

use bytes::Bytes;
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::net::TcpStream;
use tokio::sync::mpsc;
use zkd_runtime::{SecureStream, TlsClient};
use zklab_net::probe::session::ServerStream;

/// Capacity of the queue of received chunks. The reader waits while it is full.
const CHUNKS_MAX: usize = 1024;

/// TLS connection from which a thread reads. Writes do not block in practice, because the few small
/// requests in flight always fit into the socket's buffer.
#[derive(Debug)]
pub(super) struct TlsStream {
    writer: SecureStream,
    /// With TLS 1.3, a server rejects the client's certificate only after the handshake, so that
    /// error appears here.
    chunks: mpsc::Receiver<io::Result<Bytes>>,
    /// The rest of the current chunk.
    unread: Bytes,
}

impl TlsStream {
    /// Connects to `address`, whose certificate must name `host`.
    pub(super) async fn connect(
        tls: TlsClient,
        address: SocketAddr,
        host: String,
        timeout: Duration,
    ) -> io::Result<Self> {
        let socket = TcpStream::connect(address).await?.into_std()?;
        tokio::task::spawn_blocking(move || Self::start(&tls, socket, &host, timeout)).await?
    }

    fn start(
        tls: &TlsClient,
        socket: std::net::TcpStream,
        host: &str,
        timeout: Duration,
    ) -> io::Result<Self> {
        socket.set_nodelay(true)?;
        socket.set_nonblocking(false)?;
        socket.set_write_timeout(Some(timeout))?;
        socket.set_read_timeout(Some(timeout))?;
        // The error has its own advice, so it must not look like an ordinary closed connection.
        let writer = tls.connect(socket, host).map_err(io::Error::other)?;
        writer.socket().set_read_timeout(None)?;

        let reader = writer.try_clone()?;
        let (sender, chunks) = mpsc::channel(CHUNKS_MAX);
        std::thread::Builder::new().spawn(move || forward_chunks(reader, &sender))?;
        Ok(Self {
            writer,
            chunks,
            unread: Bytes::new(),
        })
    }

    /// Closes the socket, which ends the reader thread.
    fn close(&self) {
        // This fails only if the connection is already closed.
        let _ = self.writer.socket().shutdown(Shutdown::Both);
    }
}

impl Drop for TlsStream {
    fn drop(&mut self) {
        self.close();
    }
}

impl ServerStream for TlsStream {
    fn disable_delay(&self) -> io::Result<()> {
        self.writer.socket().set_nodelay(true)
    }
}

impl AsyncRead for TlsStream {
    fn poll_read(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        if self.unread.is_empty() {
            let chunk = ready!(self.chunks.poll_recv(context));
            self.unread = chunk.transpose()?.unwrap_or_default();
        }

        let count = self.unread.len().min(buffer.remaining());
        buffer.put_slice(&self.unread.split_to(count));
        Poll::Ready(Ok(()))
    }
}

impl AsyncWrite for TlsStream {
    fn poll_write(
        mut self: Pin<&mut Self>,
        _: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        let written = self.writer.write(bytes);
        if written.is_err() {
            self.close();
        }
        Poll::Ready(written)
    }

    fn poll_flush(self: Pin<&mut Self>, _: &mut Context<'_>) -> Poll<io::Result<()>> {
        Poll::Ready(Ok(()))
    }

    fn poll_shutdown(self: Pin<&mut Self>, _: &mut Context<'_>) -> Poll<io::Result<()>> {
        Poll::Ready(self.writer.socket().shutdown(Shutdown::Write))
    }
}

/// Forwards what the server sends, until the connection or the queue closes.
fn forward_chunks(mut stream: SecureStream, sender: &mpsc::Sender<io::Result<Bytes>>) {
    let mut buffer = [0; 4096];
    loop {
        let chunk = match stream.read(&mut buffer) {
            Ok(0) => return,
            read => read.map(|length| Bytes::copy_from_slice(&buffer[..length])),
        };
        let has_failed = chunk.is_err();
        if sender.blocking_send(chunk).is_err() || has_failed {
            return;
        }
    }
}
