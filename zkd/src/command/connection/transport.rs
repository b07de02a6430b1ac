//! A plaintext or TLS connection to a server.

use std::io::{self, ErrorKind, Read, Write};
use std::net::{Shutdown, TcpStream, ToSocketAddrs};
use std::time::Duration;

use zkd_runtime::{SecureStream, TlsClient};

/// A plaintext or TLS socket. The session reads from one clone and writes to another.
#[derive(Debug)]
pub(super) enum Transport {
    Plain(TcpStream),
    Secure(SecureStream),
}

impl Transport {
    /// Connects to the first address of `host` that accepts the connection.
    pub(super) fn connect(
        host: &str,
        port: u16,
        tls: Option<&TlsClient>,
        timeout: Duration,
    ) -> io::Result<Self> {
        let mut last_error =
            io::Error::new(ErrorKind::NotFound, "the host name resolves to no address");
        for address in (host, port).to_socket_addrs()? {
            let stream = match TcpStream::connect_timeout(&address, timeout) {
                Ok(stream) => stream,
                Err(error) => {
                    last_error = error;
                    continue;
                }
            };
            stream.set_nodelay(true)?;
            stream.set_write_timeout(Some(timeout))?;

            let Some(connector) = tls else {
                return Ok(Self::Plain(stream));
            };
            stream.set_read_timeout(Some(timeout))?;
            match connector.connect(stream, host) {
                Ok(stream) => return Ok(Self::Secure(stream)),
                Err(error) => last_error = error,
            }
        }
        Err(last_error)
    }

    pub(super) fn is_secure(&self) -> bool {
        matches!(self, Self::Secure(_))
    }

    fn socket(&self) -> &TcpStream {
        match self {
            Self::Plain(stream) => stream,
            Self::Secure(stream) => stream.socket(),
        }
    }

    pub(super) fn try_clone(&self) -> io::Result<Self> {
        Ok(match self {
            Self::Plain(stream) => Self::Plain(stream.try_clone()?),
            Self::Secure(stream) => Self::Secure(stream.try_clone()?),
        })
    }

    /// Reads into `out`, waiting at most `timeout`.
    pub(super) fn read_within(&mut self, timeout: Duration, out: &mut [u8]) -> io::Result<usize> {
        self.socket().set_read_timeout(Some(timeout))?;
        match self {
            Self::Plain(stream) => stream.read(out),
            Self::Secure(stream) => stream.read(out),
        }
    }

    pub(super) fn send(&mut self, bytes: &[u8]) -> io::Result<()> {
        match self {
            Self::Plain(stream) => stream.write_all(bytes),
            Self::Secure(stream) => stream.write_all(bytes),
        }
    }

    pub(super) fn shutdown(&self) {
        // The connection may already be closed.
        let _ = self.socket().shutdown(Shutdown::Both);
    }
}
